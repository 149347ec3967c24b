//! Topics that survive agent restarts, and members that lose their signing keys.

use serde_json::Value;
use tempfile::{TempDir, tempdir};
use thane_test_support::{TempDirExt as _, ensure, wait_for};

use crate::support::commands::thane;
use crate::support::{Agent, agent};
use crate::topics::wait_for_topic;

/// Returns the flag for a data directory inside `directory`.
pub(crate) fn data_dir_flag(directory: &TempDir) -> String {
    format!("-data-dir={}", directory.file("data"))
}

fn keys_of(agent: &Agent, member: &str) -> Vec<(String, String)> {
    let (is_done, printed): (bool, String) = thane(agent, &["topics", "keys", "-format=json"]);
    assert!(is_done, "{printed}");
    let keys: Value = serde_json::from_str(&printed).unwrap();
    let own = keys
        .as_array()
        .unwrap()
        .iter()
        .filter(|key: &&Value| key["member"] == member);
    let text = |key: &Value, name: &str| key[name].as_str().unwrap().to_owned();
    own.map(|key: &Value| (text(key, "key"), text(key, "trust")))
        .collect()
}

fn wait_for_keys(agent: &Agent, member: &str, count: usize) -> Vec<(String, String)> {
    wait_for(&format!("{count} keys of {member}"), || {
        let keys = keys_of(agent, member);
        ensure!(keys.len() == count, "{keys:?}");
        Ok(keys)
    })
}

#[test]
fn topics_survive_when_all_agents_are_killed() {
    let here = tempdir().unwrap();
    let there = tempdir().unwrap();
    let mut first: Agent = agent("first", None, &[&data_dir_flag(&here)]);
    let mut second: Agent = agent("second", Some(&first), &[&data_dir_flag(&there)]);
    assert!(thane(&first, &["topics", "create", "deploys", "-token=ed25519"]).0);
    wait_for_topic(&second, "deploys");
    assert!(thane(&second, &["publish", "deploys", "v1"]).0);
    assert!(
        thane(
            &first,
            &["subscribe", "deploys", "-from=oldest", "-count=1"]
        )
        .0
    );
    assert!(thane(&first, &["publish", "deploys", "v2"]).0);
    let (_, place): (bool, String) = thane(
        &second,
        &[
            "subscribe",
            "deploys",
            "-from=oldest",
            "-count=1",
            "-format=json",
            "-portable=false",
        ],
    );
    let place: Value = serde_json::from_str(&place).unwrap();
    let (_, portable) = thane(
        &second,
        &[
            "subscribe",
            "deploys",
            "-from=oldest",
            "-count=1",
            "-format=json",
        ],
    );
    assert!(
        portable.contains("\"cursor\":\"v3."),
        "even the first cursor has room for 1,024 publishers: {portable}"
    );
    let keys: Vec<(String, String)> = wait_for_keys(&first, "second", 1);
    first.kill();
    second.kill();

    let second: Agent = agent("second", None, &[&data_dir_flag(&there)]);
    let first: Agent = agent("first", Some(&second), &[&data_dir_flag(&here)]);
    assert!(thane(&second, &["publish", "deploys", "v3"]).0);
    let from: String = format!("-from={}", place["cursor"].as_str().unwrap());
    assert_eq!(
        thane(&second, &["subscribe", "deploys", &from, "-count=2"]),
        (true, "v2\nv3\n".to_owned()),
        "the cursor is still valid after the restart"
    );
    assert_eq!(
        thane(
            &first,
            &["subscribe", "deploys", "-from=oldest", "-count=3"]
        ),
        (true, "v1\nv2\nv3\n".to_owned())
    );
    assert_eq!(
        wait_for_keys(&first, "second", 1),
        keys,
        "the restarted agent signs with the same key"
    );
    let taken: Agent = Agent::spawn(&["-node=third", &data_dir_flag(&here)]);
    taken.wait_for("is in use by another member; give each member its own data directory");
}

#[test]
fn a_member_that_lost_its_key_is_untrusted_until_an_operator_trusts_it() {
    let first: Agent = agent("first", None, &[]);
    let mut second: Agent = agent("second", Some(&first), &[]);
    assert!(thane(&first, &["topics", "create", "deploys", "-token=ed25519"]).0);
    wait_for_topic(&second, "deploys");
    wait_for_keys(&first, "second", 1);
    second.kill();
    let second: Agent = agent("second", Some(&first), &[]);
    wait_for_topic(&second, "deploys");
    let (is_taken, complaint) = thane(&second, &["publish", "deploys", "v1"]);
    assert!(
        !is_taken && complaint.starts_with("Rejected by first: "),
        "{complaint}"
    );
    first.wait_for("run 'thane topics trust second'");
    second.wait_for("first does not trust this member's key");
    let states = |keys: &[(String, String)]| {
        keys.iter()
            .map(|(_, trust)| trust.clone())
            .collect::<Vec<_>>()
    };
    assert_eq!(
        states(&wait_for_keys(&first, "second", 2)),
        ["doubted", "trusted"]
    );
    let (_, findings): (bool, String) = thane(&first, &["doctor", "-format=json"]);
    assert!(findings.contains("\"member-key\""), "{findings}");
    assert!(thane(&first, &["topics", "trust", "second"]).0);
    assert_eq!(
        thane(
            &first,
            &[
                "subscribe",
                "deploys",
                "-from=oldest",
                "-count=1",
                "-timeout=30s"
            ]
        ),
        (true, "v1\n".to_owned())
    );
    // Distrust a key, as if it had been stolen.
    let stolen: String = keys_of(&first, "second").swap_remove(1).0;
    assert!(thane(&first, &["topics", "distrust", "second", &stolen]).0);
    assert_eq!(
        states(&keys_of(&first, "second")),
        ["trusted", "distrusted"]
    );
    // A key that is signed by its predecessor is trusted without an operator.
    assert!(thane(&second, &["topics", "renew-key"]).0);
    assert!(thane(&second, &["publish", "deploys", "v2"]).0);
    assert_eq!(
        thane(
            &first,
            &[
                "subscribe",
                "deploys",
                "-from=oldest",
                "-count=2",
                "-timeout=30s"
            ]
        ),
        (true, "v1\nv2\n".to_owned())
    );
}
