//! Agent shutdown: signals, leaves over RPC, and exit codes.

use serde_json::json;
use tempfile::tempdir;
use thane::recording::{End, Recording};
use thane_wire::rpc::Request;

use crate::support::commands::thane;
use crate::support::{Agent, agent};

/// With this profile a leave takes about five seconds, which is enough for the concurrent steps
/// even on a busy machine.
const SLOW_LEAVE: &str = "-profile=wan";

#[test]
fn an_interrupt_leaves_and_exits_with_0() {
    let agent = Agent::start(&["-node=alone"]);
    agent.signal("INT");
    let (status, output) = agent.wait();
    assert_eq!(status.code(), Some(0), "{output}");
    let mut rest = output.as_str();
    for text in [
        "==> Caught signal: interrupt\n",
        "==> Gracefully shutting down agent...\n",
        "[INFO] agent: requesting graceful leave from Serf\n",
        "[INFO] serf: EventMemberLeave: alone 127.0.0.1\n",
        "[INFO] agent: requesting serf shutdown\n",
        "[INFO] agent: shutdown complete\n",
    ] {
        rest = rest
            .split_once(text)
            .unwrap_or_else(|| panic!("{text:?} is missing or misplaced:\n{output}"))
            .1;
    }
    assert!(!output.contains("Shutdown without a Leave"), "{output}");
}

#[test]
fn a_terminated_agent_does_not_leave_and_exits_with_1() {
    let agent = Agent::start(&["-node=alone"]);
    agent.signal("TERM");
    let (status, output) = agent.wait();
    assert_eq!(status.code(), Some(1), "{output}");
    assert!(
        output.contains("==> Caught signal: terminated\n"),
        "{output}"
    );
    assert!(
        output.contains("[WARN] serf: Shutdown without a Leave\n"),
        "{output}"
    );
    assert!(!output.contains("graceful leave"), "{output}");
}

#[test]
fn a_second_signal_ends_a_leave_with_1() {
    let first = Agent::start(&["-node=first", SLOW_LEAVE]);
    let second = Agent::start(&[
        "-node=second",
        SLOW_LEAVE,
        &format!("-join={}", first.address("Bind addr")),
    ]);
    second.signal("INT");
    second.wait_for("requesting graceful leave from Serf");
    second.signal("TERM");
    let (status, output) = second.wait();
    assert_eq!(status.code(), Some(1), "{output}");
}

#[test]
fn sighup_reloads_and_keeps_tags_set_over_rpc() {
    let agent = Agent::start(&["-node=alone", "-tag=a=1"]);
    let mut client = agent.client();
    let tags = Some([("b".to_owned(), "2".to_owned())].into());
    assert_eq!(
        client.ask(2, &Request::Tags { tags, delete: None }, 1),
        [json!({"Error": "", "Seq": 2})]
    );
    agent.signal("HUP");
    agent.wait_for("==> Caught signal: hangup\n==> Reloading configuration...\n");
    agent.wait_for("agent: configuration reloaded");
    let stats = client.ask(3, &Request::Stats, 2);
    assert_eq!(stats[1]["tags"], json!({"a": "1", "b": "2"}));
}

#[test]
fn a_leave_over_rpc_is_answered_before_the_agent_ends_with_0() {
    let agent = Agent::start(&["-node=alone"]);
    let mut client = agent.client();
    assert_eq!(
        client.ask(2, &Request::Leave, 1),
        [json!({"Error": "", "Seq": 2})]
    );
    assert_eq!(client.until_closed(), Vec::<serde_json::Value>::new());
    let (status, output) = agent.wait();
    assert_eq!(status.code(), Some(0), "{output}");
    assert!(
        output.contains("[INFO] agent.ipc: Graceful leave triggered\n"),
        "{output}"
    );
}

#[test]
fn a_second_leave_is_refused_and_the_first_one_completes() {
    let first = Agent::start(&["-node=first", SLOW_LEAVE]);
    let second = Agent::start(&[
        "-node=second",
        SLOW_LEAVE,
        &format!("-join={}", first.address("Bind addr")),
    ]);
    first.wait_for("EventMemberJoin: second");
    let mut one = second.client();
    let mut other = second.client();
    let mut bytes = Vec::new();
    Request::Leave.encode(2, &mut bytes);
    one.send(&bytes);
    second.wait_for("requesting graceful leave from Serf");
    let refused = other.ask(2, &Request::Leave, 1);
    assert_eq!(
        refused,
        [json!({"Error": "Leave already in progress", "Seq": 2})]
    );
    assert_eq!(one.take(1), [json!({"Error": "", "Seq": 2})]);
    let (status, output) = second.wait();
    assert_eq!(status.code(), Some(0), "{output}");
    first.wait_for("EventMemberLeave: second 127.0.0.1");
}

#[test]
fn a_leave_continues_after_its_client_disconnects_and_joins_are_refused_meanwhile() {
    let first = Agent::start(&["-node=first", SLOW_LEAVE]);
    let address = first.address("Bind addr");
    let second = Agent::start(&["-node=second", SLOW_LEAVE, &format!("-join={address}")]);
    let mut one = second.client();
    let mut other = second.client();
    let mut bytes = Vec::new();
    Request::Leave.encode(2, &mut bytes);
    one.send(&bytes);
    second.wait_for("requesting graceful leave from Serf");
    drop(one);
    let refused = other.ask(
        2,
        &Request::Join {
            existing: Some(vec![address]),
            replay: false,
        },
        2,
    );
    assert_eq!(
        refused,
        [
            json!({"Error": "Serf can't Join after Leave or Shutdown", "Seq": 2}),
            json!({"Num": 0})
        ]
    );
    let (status, output) = second.wait();
    assert_eq!(status.code(), Some(0), "{output}");
}

/// Starts an agent whose only peer has crashed, and writes two keys to it.
fn with_unshared_writes(flags: &[&str]) -> Agent {
    let mut peer = agent("peer", None, &[]);
    let writer = agent("writer", Some(&peer), flags);
    assert!(thane(&writer, &["ready", "-wait=20s"]).0);
    peer.kill();
    for key in ["a", "b"] {
        assert!(thane(&writer, &["kv", "-store", "put", key, "1"]).0);
    }
    writer
}

#[test]
fn a_leave_fails_unless_it_is_forced_if_no_member_takes_the_writes() {
    let writer = with_unshared_writes(&[]);
    let (has_left, printed) = thane(&writer, &["leave"]);
    assert!(!has_left, "{printed}");
    for text in ["has taken 2 store writes", "thane leave -force"] {
        assert!(printed.contains(text), "{printed}");
    }
    assert!(thane(&writer, &["kv", "-store", "put", "c", "1"]).0);

    let forced = thane(&writer, &["leave", "-force"]);
    assert_eq!(forced, (true, "Graceful leave complete\n".to_owned()));
    let (status, output) = writer.wait();
    assert_eq!(status.code(), Some(0), "{output}");
    assert!(output.contains("discarding 3 store writes"), "{output}");
}

#[test]
fn a_signal_exits_with_1_and_counts_the_writes_that_only_the_disk_has() {
    let directory = tempdir().unwrap();
    let writer = with_unshared_writes(&[&format!("-data-dir={}", directory.path().display())]);
    writer.signal("INT");
    let (status, output) = writer.wait();
    assert_eq!(status.code(), Some(1), "{output}");
    let count = "has taken 2 store writes; only this member's disk has";
    assert!(output.contains(count), "{output}");
    assert!(!output.contains("EventMemberLeave"), "{output}");
}

/// Operators often quit an agent to see what it did, so the recording must be complete.
#[test]
fn an_agent_that_quits_ends_its_recording_first() {
    let directory = tempdir().unwrap();
    let path = directory.path().join("recording");
    let agent = Agent::start(&["-node=alone", &format!("-record={}", path.display())]);
    agent.signal("QUIT");
    let (status, output) = agent.wait();
    assert_eq!(status.code(), Some(2), "{output}");
    let file = std::fs::read(&path).unwrap();
    let mut recording = Recording::open(&file).unwrap();
    while recording.next_entry().unwrap().is_some() {}
    assert_eq!(recording.end(), Some(End::Stopped));
}

/// Name conflicts are common among containers that share a host name and machines cloned from one
/// image. The exit code must be nonzero, so that a supervisor restarts the agent.
#[test]
fn an_agent_with_a_duplicate_name_exits_with_1_and_prints_a_fix() {
    let first = Agent::start(&["-node=box"]);
    let join = format!("-join={}", first.address("Bind addr"));
    // The witness votes for the agent that it already knows.
    let _witness = Agent::start(&["-node=witness", &join]);
    first.wait_for("EventMemberJoin: witness");
    let second = Agent::start(&["-node=box", &join]);
    let (status, output) = second.wait();
    assert_eq!(status.code(), Some(1), "{output}");
    let own = first.address("Bind addr");
    for text in [
        &format!("the name box belongs to {own}; stopping this node"),
        "-node=NAME",
        "docker run --hostname",
    ] {
        assert!(output.contains(text), "{text:?} is missing:\n{output}");
    }
    assert!(
        !first.output().contains("stopping this node"),
        "{}",
        first.output()
    );
}
