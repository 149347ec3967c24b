//! Configuration files and reloads, on a running agent.

use std::fs;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use serde_json::json;
use tempfile::tempdir;
use thane_test_support::{TempDirExt as _, wait_until};
use thane_wire::rpc::{Request, error_text};

use crate::support::{Agent, DEADLINE};

#[test]
fn a_token_from_a_file_is_required() {
    let directory = tempdir().unwrap();
    let file = directory.write("c.toml", "rpc_auth = \"sesame\"\nnode_name = \"guarded\"\n");
    let agent = Agent::start(&[&format!("-config-file={file}")]);
    let mut client = agent.client();
    let refused = client.ask(2, &Request::Members, 1);
    assert_eq!(
        refused,
        [json!({"Error": error_text::AUTH_REQUIRED, "Seq": 2})]
    );
    let accepted = client.ask(
        3,
        &Request::Auth {
            key: "sesame".to_owned(),
        },
        1,
    );
    assert_eq!(accepted, [json!({"Error": "", "Seq": 3})]);
    assert_eq!(
        client.ask(4, &Request::Members, 2)[1]["Members"][0]["Name"],
        "guarded"
    );
}

#[test]
fn a_readiness_probe_is_not_logged_as_a_failed_login() {
    let directory = tempdir().unwrap();
    let file = directory.write("c.toml", "rpc_auth = \"sesame\"\n");
    for (command, is_logged) in [("ready", false), ("members", true)] {
        let agent = Agent::start(&[&format!("-config-file={file}")]);
        crate::support::commands::try_command(&agent, &[command]);
        agent.signal("INT");
        let (_, log) = agent.wait();
        assert_eq!(log.contains(error_text::AUTH_REQUIRED), is_logged, "{log}");
    }
}

#[test]
fn a_reload_replaces_handlers_level_and_tags_and_names_what_needs_a_restart() {
    let directory = tempdir().unwrap();
    let old = directory.path().join("old");
    let new = directory.path().join("new");
    let handler = |file: &PathBuf| format!("user:go=echo ran >> {}", file.display());
    let config = |handler: &str, tag: &str, more: &str| {
        format!(
            r#"{{"event_handlers": ["{handler}"], "tags": {{"v": "{tag}"}}, "node_name": "first"{more}}}"#
        )
    };
    let file = directory.write("c.json", &config(&handler(&old), "1", ""));
    let agent = Agent::start(&[&format!("-config-file={file}")]);
    let mut client = agent.client();
    let mut event = |seq| {
        let payload = Vec::new().into();
        let sent = client.ask(
            seq,
            &Request::Event {
                name: "go".into(),
                payload,
                coalesce: false,
            },
            1,
        );
        assert_eq!(sent, [json!({"Error": "", "Seq": seq})]);
    };
    event(2);

    wait_until("the old handler", || old.exists());
    directory.write(
        "c.json",
        &config(
            &handler(&new),
            "2",
            r#", "log_level": "debug", "retry_interval": "9s", "leave_on_terminate": true"#,
        ),
    );
    agent.signal("HUP");
    agent.wait_for(
        "[INFO] agent: configuration reloaded; restart the agent to apply changes to \
         retry_interval",
    );
    event(3);
    wait_until("the new handler", || new.exists());
    assert_eq!(
        fs::read_to_string(&old).unwrap(),
        "ran\n",
        "the old handler is gone"
    );
    agent.wait_for("[DEBUG]");
    let stats = agent.client().ask(2, &Request::Stats, 2);
    assert_eq!(stats[1]["tags"], json!({"v": "2"}));
    assert_eq!(
        stats[1]["event_handlers"],
        json!({"user:go": handler(&new).split_once('=').unwrap().1})
    );
    // The reloaded setting takes effect: the agent now leaves on SIGTERM.
    agent.signal("TERM");
    let (status, output) = agent.wait();
    assert_eq!(status.code(), Some(0), "{output}");
    assert!(
        output.contains("==> Gracefully shutting down agent...\n"),
        "{output}"
    );
}

/// A reload keeps the tags from a tags file, and oversized tags are never written to it.
#[test]
fn a_tags_file_survives_reloads_and_tags_that_do_not_fit() {
    let directory = tempdir().unwrap();
    let file = directory.write("t.json", "{\"a\":\"1\"}");
    let agent = Agent::start(&[&format!("-tags-file={file}")]);
    let mut client = agent.client();
    let mut set = |seq, value: &str| {
        let tags = Some([("b".to_owned(), value.to_owned())].into());
        client.ask(seq, &Request::Tags { tags, delete: None }, 1)
    };
    assert_eq!(set(2, "2"), [json!({"Error": "", "Seq": 2})]);
    let kept = "{\n  \"a\": \"1\",\n  \"b\": \"2\"\n}";
    assert_eq!(fs::read_to_string(&file).unwrap(), kept);
    let refused = "Encoded length of tags exceeds limit of 512 bytes";
    assert_eq!(
        set(3, &"y".repeat(600)),
        [json!({"Error": refused, "Seq": 3})]
    );
    agent.signal("HUP");
    agent.wait_for("agent: configuration reloaded");
    assert_eq!(fs::read_to_string(&file).unwrap(), kept);
    assert_eq!(
        agent.client().ask(2, &Request::Stats, 2)[1]["tags"],
        json!({"a": "1", "b": "2"})
    );
}

#[test]
fn leaving_on_interrupt_can_be_disabled() {
    let directory = tempdir().unwrap();
    let file = directory.write("c.json", r#"{"skip_leave_on_interrupt": true}"#);
    let agent = Agent::start(&[&format!("-config-file={file}")]);
    agent.signal("INT");
    let (status, output) = agent.wait();
    assert_eq!(status.code(), Some(1), "{output}");
    assert!(!output.contains("requesting graceful leave"), "{output}");
}

#[test]
fn a_keyring_file_enables_encryption() {
    let directory = tempdir().unwrap();
    let keys = "[\"ZWTL+bgjHyQPhJRKcFe3ccirc2SFHmc/Nw67l8NQfdk=\", \"MDEyMzQ1Njc4OWFiY2RlZg==\"]";
    let file = directory.write("k.json", keys);
    let first = Agent::start(&["-node=first", &format!("-keyring-file={file}")]);
    let output = first.wait_for("[INFO] agent: Restored keyring with 2 keys from ");
    assert!(
        output.contains("                      Encrypted: true\n"),
        "{output}"
    );
    let join = format!("-join={}", first.address("Bind addr"));
    Agent::start(&[
        "-node=second",
        "-encrypt=ZWTL+bgjHyQPhJRKcFe3ccirc2SFHmc/Nw67l8NQfdk=",
        &join,
    ])
    .wait_for("Synced with 1");
    let (status, _output) = Agent::spawn(&["-node=third", &join]).wait();
    assert_eq!(
        status.code(),
        Some(1),
        "an agent without the key cannot join"
    );
    assert_eq!(
        fs::read_to_string(&file).unwrap(),
        keys,
        "an unchanged file is not rewritten"
    );
}

#[test]
fn metrics_go_to_statsd_and_are_served_to_prometheus() {
    let directory = tempdir().unwrap();
    let statsd = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    statsd.set_read_timeout(Some(DEADLINE)).unwrap();
    // The port was free a moment ago, and no other test uses this address.
    let free = std::net::TcpListener::bind("127.0.0.9:0")
        .unwrap()
        .local_addr()
        .unwrap();
    let text = format!(
        r#"{{"statsd_addr": "{}", "metrics_addr": "{free}"}}"#,
        statsd.local_addr().unwrap()
    );
    let file = directory.write("c.json", &text);
    let agent = Agent::start(&[&format!("-config-file={file}")]);
    drop(agent.client());
    let deadline = Instant::now() + DEADLINE;
    let mut received = String::new();
    while !received.contains("serf-agent.agent.ipc.accept:1") {
        assert!(Instant::now() < deadline, "{received}");
        let mut datagram = [0; 2048];
        match statsd.recv(&mut datagram) {
            Ok(bytes) => received.push_str(&String::from_utf8_lossy(&datagram[..bytes])),
            // Suspending the machine interrupts a call that has a timeout.
            Err(error) => assert_eq!(error.kind(), std::io::ErrorKind::Interrupted),
        }
    }
    let (status, answer) = crate::support::get(&free.to_string(), "x", "/metrics").unwrap();
    assert!(
        status == 200 && answer.contains("thane_metrics_lost_total{sink=\"statsd\"} 0\n"),
        "{answer}"
    );
}

/// Only completed ten-second intervals are shown, so this test takes about that long.
#[test]
fn sigusr1_writes_the_last_minute_to_standard_error() {
    let directory = tempdir().unwrap();
    let errors = directory.path().join("stderr");
    let agent = Agent::command(&["-event-handler=user=true"]);
    let command_line: Vec<_> = agent.get_args().map(std::ffi::OsStr::to_owned).collect();
    // The harness captures standard output, so use a shell to redirect standard error to a file.
    let mut command = std::process::Command::new("/bin/sh");
    command
        .args(["-c", "exec 2>\"$0\"; exec \"$@\""])
        .arg(&errors)
        .arg(env!("CARGO_BIN_EXE_thane"))
        .args(command_line);
    let agent = Agent::run(command);
    agent.wait_for("Log data will now stream in");
    let payload = Vec::new().into();
    agent.client().ask(
        2,
        &Request::Event {
            name: "deploy now".into(),
            payload,
            coalesce: false,
        },
        1,
    );
    let deadline = Instant::now() + DEADLINE;
    let wanted = [
        "[C] 'serf-agent.agent.ipc.accept': Count: 1 Sum: 1.000 LastUpdated: ",
        "[C] 'serf-agent.serf.events.deploy_now': Count: 1 Sum: 1.000 LastUpdated: ",
        "[S] 'serf-agent.agent.invoke.user#1': Count: 1 Sum: ",
        "[S] 'serf-agent.memberlist.gossip': Count: ",
        // The health score depends on the machine's load.
        "[G] 'serf-agent.memberlist.health.score': ",
    ];
    loop {
        agent.signal("USR1");
        std::thread::sleep(Duration::from_millis(250));
        let dump = fs::read_to_string(&errors).unwrap();
        if wanted.iter().all(|line| dump.contains(line)) {
            return;
        }
        assert!(Instant::now() < deadline, "{dump}");
    }
}

#[test]
fn the_banner_names_the_cluster_to_discover() {
    let agent = Agent::start(&["-discover=a cluster of its own"]);
    let banner = agent.wait_for("mDNS cluster");
    assert!(
        banner.contains("\n                   mDNS cluster: a cluster of its own\n"),
        "{banner}"
    );
    let (status, output) = Agent::spawn(&["-discover=x", "-mdns-iface=nosuch0"]).wait();
    assert_eq!(status.code(), Some(1), "{output}");
    assert!(
        output.starts_with(
            "==> Invalid mDNS network interface: route ip+net: no such network interface"
        ),
        "{output}"
    );
}

/// Like a keyring file and a tags file, a snapshot carries state from one run to the next.
#[test]
fn a_snapshot_finds_the_cluster_again() {
    let directory = tempdir().unwrap();
    let snapshot = format!("-snapshot={}", directory.path().join("snap").display());
    let first = Agent::start(&["-node=first"]);
    let join = format!("-join={}", first.address("Bind addr"));
    let second = Agent::start(&["-node=second", &snapshot, &join]);
    assert!(
        second
            .output()
            .contains("                       Snapshot: true\n"),
        "{}",
        second.output()
    );
    first.wait_for("EventMemberJoin: second");
    second.signal("TERM");
    assert_eq!(second.wait().0.code(), Some(1));
    let again = Agent::start(&["-node=second", &snapshot]);
    again.wait_for("EventMemberJoin: first");
}
