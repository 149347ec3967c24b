//! The agent's files, when the disk is full and when the agent is killed.

use std::fs;
use std::process::Command;
use std::time::Duration;

use serde_json::json;
use tempfile::tempdir;
use thane_test_support::TempDirExt as _;
use thane_wire::rpc::Request;

#[cfg(target_os = "linux")]
use crate::support::commands::output_of;
use crate::support::{Agent, DEADLINE};

const KEYS: [&str; 2] = ["MDEyMzQ1Njc4OWFiY2RlZg==", "ZmVkY2JhOTg3NjU0MzIxMA=="];

/// Builds a request that sets one tag.
fn set(key: &str, value: &str) -> Request {
    Request::Tags {
        tags: Some([(key.to_owned(), value.to_owned())].into()),
        delete: None,
    }
}

fn count(text: &str, part: &str) -> usize {
    text.matches(part).count()
}

/// An agent that cannot grow any file, as on a full disk. `release` lifts the limit.
#[cfg(target_os = "linux")]
struct OnFullDisk(Agent);

#[cfg(target_os = "linux")]
impl OnFullDisk {
    fn start(flags: &[&str]) -> Self {
        Self::with_limit("0", flags)
    }

    fn with_limit(blocks: &str, flags: &[&str]) -> Self {
        let agent = Agent::command(flags);
        let mut command = Command::new("sh");
        command.args([
            "-c",
            &format!("trap '' XFSZ; ulimit -S -f {blocks}; exec \"$0\" \"$@\""),
        ]);
        command.arg(agent.get_program()).args(agent.get_args());
        let agent = Agent::run(command);
        agent.wait_for("==> Log data will now stream in as it occurs:");
        Self(agent)
    }

    fn release(&self) {
        self.limit("unlimited");
    }

    fn limit(&self, bytes: &str) {
        let status = Command::new("prlimit")
            .args([
                &format!("--fsize={bytes}:"),
                "--pid",
                &self.0.id().to_string(),
            ])
            .status()
            .unwrap();
        assert!(status.success(), "the limit cannot be changed");
    }
}

/// Each write failure is logged once with a remedy, and so is the recovery. Requests that need the
/// disk are rejected, as in Serf. The agent keeps running, and previously saved data is preserved.
#[cfg(target_os = "linux")]
#[test]
fn a_full_disk_logs_one_line_per_file_and_loses_no_saved_data() {
    let directory = tempdir().unwrap();
    let [snapshot, ring, tags] = ["snapshot", "ring", "tags"].map(|name| directory.file(name));
    let before = [
        "event-clock: 7\nclock: 4\n",
        &format!("[\"{}\"]", KEYS[0]),
        "{\"a\": \"1\"}",
    ];
    for (path, content) in [&snapshot, &ring, &tags].into_iter().zip(before) {
        fs::write(path, content).unwrap();
    }
    let contents = || [&snapshot, &ring, &tags].map(|path| fs::read_to_string(path).unwrap());
    let agent = OnFullDisk::start(&[
        "-node=a",
        &format!("-snapshot={snapshot}"),
        &format!("-keyring-file={ring}"),
        &format!("-tags-file={tags}"),
    ]);
    let told = format!(
        "[ERR] serf: the snapshot {snapshot} cannot be written: file too large; free some disk \
         space"
    );
    agent.0.wait_for(&told);

    let mut client = agent.0.client();
    let refused = client.ask(2, &set("b", "2"), 1)[0]["Error"]
        .as_str()
        .unwrap()
        .to_owned();
    let expected =
        format!("Failed to write tags file: open {tags}: file too large; the tags are unchanged");
    assert!(refused.starts_with(&expected), "{refused}");
    let members = client.ask(3, &Request::Members, 2);
    assert_eq!(
        members[1]["Members"][0]["Tags"],
        json!({"a": "1"}),
        "{members:?}"
    );

    let installed = client.ask(
        4,
        &Request::InstallKey {
            key: KEYS[1].to_owned(),
        },
        2,
    );
    assert_eq!(installed[0]["Error"], "1/1 nodes reported failure");
    let why = installed[1]["Messages"]["a"].as_str().unwrap();
    assert_eq!(
        why,
        format!("Failed to write keyring file: open {ring}: file too large")
    );
    let told_ring = format!(
        "[ERR] serf: Failed to write keyring file: open {ring}: file too large; free some disk \
         space"
    );
    agent.0.wait_for(&told_ring);
    // As in Serf, the key is installed anyway. Otherwise the next step would lock the agent out.
    let list = client.ask(5, &Request::ListKeys, 2);
    assert_eq!(list[1]["Keys"].as_object().unwrap().len(), 2, "{list:?}");
    assert_eq!(contents(), before, "previously saved data is preserved");

    agent.release();
    agent
        .0
        .wait_for(&format!("the snapshot {snapshot} is writable again"));
    agent
        .0
        .wait_for(&format!("the keyring file {ring} is writable again"));
    assert_eq!(
        client.ask(6, &set("b", "2"), 1),
        [json!({"Error": "", "Seq": 6})]
    );
    let [snapshot_now, ring_now, tags_now] = contents();
    assert!(
        snapshot_now.starts_with(before[0]) && snapshot_now.contains("alive: a 127.0.0.1:"),
        "{snapshot_now}"
    );
    assert!(KEYS.iter().all(|key| ring_now.contains(key)), "{ring_now}");
    assert_eq!(tags_now, "{\n  \"a\": \"1\",\n  \"b\": \"2\"\n}");
    let printed = agent.0.output();
    assert_eq!(
        (count(&printed, &told), count(&printed, &told_ring)),
        (1, 1),
        "each problem is logged once:\n{printed}"
    );
}

#[cfg(target_os = "linux")]
#[test]
fn doctor_and_the_history_follow_a_disk_that_fails_and_recovers() {
    let directory = tempdir().unwrap();
    let disk = OnFullDisk::with_limit(
        "unlimited",
        &["-node=a", &format!("-data-dir={}", directory.file("data"))],
    );
    let agent = &disk.0;
    disk.limit("0");
    agent.until_shown(&["kv", "put", "-store", "color", "blue"], "too large");
    agent.until_shown(
        &["history"],
        "a could not write to its disk (still failing)",
    );
    agent.until_shown(&["doctor"], "Free space in -data-dir");
    agent.until_shown(&["doctor"], "history.jsonl");

    disk.release();
    agent.until_shown(&["doctor", "-format=json"], "the disk works again");
    agent.until_shown(&["history"], "(failing for");
    let findings = output_of(agent, &["doctor"]).stdout;
    assert!(!String::from_utf8_lossy(&findings).contains("history.jsonl"));
}

#[cfg(target_os = "linux")]
#[test]
fn the_history_shows_when_and_why_a_voter_stopped() {
    let directory = tempdir().unwrap();
    let data = format!("-data-dir={}", directory.file("data"));
    let disk = OnFullDisk::with_limit("unlimited", &["-node=a", "-voters=a", &data]);
    let agent = &disk.0;
    agent.until_shown(&["voters"], "a      leader");
    disk.limit("0");
    std::thread::scope(|scope| {
        scope.spawn(|| output_of(agent, &["kv", "put", "-consistent", "color", "blue"]));
        agent.until_shown(&["history"], "a stopped voting (still inactive): ");
        agent.until_shown(&["voters"], "GiB");
        disk.release();
    });
    agent.until_shown(&["history"], "a stopped voting (inactive for");

    let other = crate::support::agent("b", Some(agent), &["-voters=a"]);
    other.until_shown(&["history"], "messages: its storage has failed: ");
    other.until_shown(&["explain", "a"], "a stopped voting");
}

/// If a path is unusable, startup fails with the path and the reason, and nothing is left running.
#[test]
fn files_that_cannot_be_used_are_named_at_the_start() {
    let directory = tempdir().unwrap();
    let here = directory.path().to_str().unwrap();
    for (flag, reason) in [
        (
            "-snapshot",
            format!(
                "Failed to setup snapshot: failed to open snapshot: open {here}: is a directory"
            ),
        ),
        ("-keyring-file", format!("{here}: is a directory")),
        (
            "-tags-file",
            format!("Failed to read tags file: open {here}: is a directory"),
        ),
    ] {
        let (status, printed) = Agent::spawn(&[&format!("{flag}={here}")]).wait();
        assert_eq!(status.code(), Some(1), "{printed}");
        assert!(printed.contains(&reason), "{reason:?} is not in {printed}");
    }
}

/// Two agents that shared a file would overwrite each other's data.
#[test]
fn two_agents_cannot_share_a_file() {
    let directory = tempdir().unwrap();
    let [snapshot, tags] = ["snapshot", "tags"].map(|name| directory.file(name));
    let flags = [
        format!("-snapshot={snapshot}"),
        format!("-tags-file={tags}"),
    ];
    let first = Agent::start(&["-node=first", &flags[0], &flags[1]]);
    let seconds = flags
        .each_ref()
        .map(|flag| Agent::spawn(&["-node=second", flag]));
    for (second, path) in seconds.into_iter().zip([&snapshot, &tags]) {
        let (status, printed) = second.wait();
        assert_eq!(status.code(), Some(1), "{printed}");
        let reason = format!(
            "{path} is in use by another agent or node on this machine; give each its own file"
        );
        assert!(printed.contains(&reason), "{printed}");
    }
    // However an agent exits, the next agent can claim its files.
    first.signal("KILL");
    first.wait();
    Agent::start(&["-node=first", &flags[0], &flags[1]]);
}

/// No matter when an agent is killed, the file holds either the last confirmed tags or the tags
/// that were being set.
#[test]
fn a_tags_file_is_replaced_whole_even_by_an_agent_that_is_killed() {
    let directory = tempdir().unwrap();
    let path = directory.file("tags");
    let pad = "x".repeat(300);
    let mut last = 0;
    for round in 0..6 {
        let agent = Agent::start(&["-node=a", &format!("-tags-file={path}")]);
        let mut client = agent.client();
        let answered = std::thread::spawn({
            let pad = pad.clone();
            move || {
                let mut answered = last;
                // Keep setting tags until the agent is killed.
                for step in last + 1.. {
                    let tags = [
                        ("step".to_owned(), step.to_string()),
                        ("pad".to_owned(), pad.clone()),
                    ];
                    let mut bytes = Vec::new();
                    Request::Tags {
                        tags: Some(tags.into()),
                        delete: None,
                    }
                    .encode(step + 2, &mut bytes);
                    client.send(&bytes);
                    match client.first() {
                        Some(answer) => assert_eq!(answer["Error"], "", "{answer}"),
                        None => break,
                    }
                    answered = step;
                }
                answered
            }
        });
        // Kill the agent after it has started writing, at a different moment in each round.
        let begun = std::time::Instant::now();
        while step_in(&path).is_none_or(|step| step <= last) {
            assert!(begun.elapsed() < DEADLINE, "no tags were set");
            std::thread::sleep(Duration::from_millis(1));
        }
        std::thread::sleep(Duration::from_micros(1_337 * round));
        agent.signal("KILL");
        let answered = answered.join().unwrap();
        let step = step_in(&path).unwrap();
        assert!(fs::read_to_string(&path).unwrap().contains(&pad));
        assert!(
            step == answered || step == answered + 1,
            "the file has step {step}, but {answered} were confirmed"
        );
        last = step;
    }
}

/// Returns the step that wrote the tags file, or `None` if there is no file yet. The file must
/// always be complete.
fn step_in(path: &str) -> Option<u64> {
    let text = fs::read_to_string(path).ok()?;
    let tags: serde_json::Value = serde_json::from_str(&text).unwrap();
    Some(tags["step"].as_str().unwrap().parse().unwrap())
}

/// Checks the log lines that Serf users look for after a restart.
#[test]
fn a_restart_with_a_snapshot_logs_serfs_messages() {
    let directory = tempdir().unwrap();
    let snapshot = format!("-snapshot={}", directory.file("snapshot"));
    let a = Agent::start(&["-node=a"]);
    let address = a.address("Bind addr");
    let b = Agent::start(&["-node=b", &snapshot, "-rejoin", &format!("-join={address}")]);
    a.wait_for("EventMemberJoin: b");
    b.signal("INT");
    assert_eq!(b.wait().0.code(), Some(0));
    let b = Agent::start(&["-node=b", &snapshot, "-rejoin"]);
    for line in [
        "[INFO] serf: Ignoring previous leave in snapshot".to_owned(),
        format!("[INFO] serf: Attempting re-join to previously known node: a: {address}"),
        format!("[INFO] serf: Re-joined to previously known node: a: {address}"),
    ] {
        b.wait_for(&line);
    }
    // Restart again, this time with no other member running.
    drop((a, b));
    let b = Agent::start(&["-node=b", &snapshot, "-rejoin"]);
    b.wait_for("[WARN] serf: Failed to re-join any previously known node");
}
