//! The key-value store across real agents: commands, files, handlers, and recovery from kills.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Child, Command, Output, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use tempfile::tempdir;
use thane_test_support::ensure;

use crate::handlers::Scratch;
use crate::support::{Agent, DEADLINE, agent};
use crate::topics_kept::data_dir_flag;

/// The number of times that an agent is killed, and the number of clients that write to it
/// meanwhile.
const KILLS: u64 = 10;
const WRITERS: usize = 2;

pub(crate) fn command(agent: &Agent, words: &[&str]) -> Command {
    let mut command: Command = Command::new(env!("CARGO_BIN_EXE_thane"));
    command
        .arg("kv")
        .args(words)
        .env("SERF_RPC_ADDR", agent.address("RPC addr"));
    command
}

/// Runs `thane kv`, and returns its exit code, standard output and standard error.
pub(crate) fn kv(agent: &Agent, words: &[&str]) -> (i32, String, String) {
    let Output {
        status,
        stdout,
        stderr,
    } = command(agent, words).output().unwrap();
    (
        status.code().unwrap(),
        String::from_utf8(stdout).unwrap(),
        String::from_utf8(stderr).unwrap(),
    )
}

pub(crate) fn done(text: &str) -> (i32, String, String) {
    (0, text.to_owned(), String::new())
}

pub(crate) fn wait_for(agent: &Agent, words: &[&str], expected: &str) {
    thane_test_support::wait_for(&format!("{words:?} to print {expected:?}"), || {
        let found = kv(agent, words);
        ensure!(found.1 == expected, "{found:?}");
        Ok(())
    });
}

#[test]
fn keys_reach_all_members_their_watchers_and_handlers() {
    let handled: Scratch = Scratch::new();
    let script: String = format!(
        "-event-handler=kv:config/*=echo \"$SERF_EVENT $SERF_KV_ACTION $SERF_KV_KEY $(cat)\" >> {}",
        handled.path()
    );
    let first: Agent = agent("first", None, &[]);
    let second: Agent = agent("second", Some(&first), &[&script]);
    let mut watch: Child = command(&second, &["watch", "config/"])
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(watch.stdout.take().unwrap())
        .lines()
        .map(Result::unwrap);
    assert_eq!(kv(&first, &["put", "config/color", "blue"]), done(""));
    assert_eq!(lines.next().unwrap(), "config/color = blue");
    assert_eq!(kv(&second, &["get", "config/color"]), done("blue\n"));
    assert_eq!(kv(&second, &["get", "-raw", "config/color"]), done("blue"));
    assert_eq!(kv(&second, &["delete", "config/color"]), done(""));
    assert_eq!(lines.next().unwrap(), "config/color is gone");
    watch.kill().unwrap();
    watch.wait().unwrap();
    assert_eq!(
        kv(&second, &["get", "config/color"]),
        (
            1,
            String::new(),
            "There is no key 'config/color'.\n".to_owned()
        )
    );
    let expected = "kv put config/color blue\nkv delete config/color \n";
    assert_eq!(handled.wait_for(expected), expected);
}

/// A change made just before an agent starts is still being gossiped, so the agent receives it
/// twice: by gossip and in its initial copy.
#[test]
fn an_agent_that_starts_handles_only_what_changes_after_that() {
    let first = agent("first", None, &[]);
    for round in 0..3 {
        let before = format!("before{round}");
        let after = format!("after{round}");
        let handled = Scratch::new();
        let script = format!("-event-handler=kv:config=cat >> {}", handled.path());
        assert_eq!(kv(&first, &["put", "config", &before]), done(""));
        let second = agent("second", Some(&first), &[&script]);
        wait_for(&second, &["get", "config"], &format!("{before}\n"));
        assert_eq!(kv(&first, &["put", "config", &after]), done(""));
        assert_eq!(handled.wait_for(&after).trim_end(), after);
    }
}

#[test]
fn an_export_round_trips_through_import() {
    let file: Scratch = Scratch::new();
    let from: Agent = agent("from", None, &[]);
    let mut put: Child = command(&from, &["put", "bytes", "-"])
        .stdin(Stdio::piped())
        .spawn()
        .unwrap();
    put.stdin.take().unwrap().write_all(b"\xff\0\n").unwrap();
    assert!(put.wait().unwrap().success());
    for words in [
        &["put", "text", "two\nlines"][..],
        &["put", "-element=web-1", "hosts"],
        &["put", "-element=web-2", "hosts"],
        &["put", "-field=size", "limits", "9"],
    ] {
        assert_eq!(kv(&from, words), done(""));
    }
    assert_eq!(kv(&from, &["count", "visits", "-by=-3"]), done("-3\n"));
    let (code, exported, _): (i32, String, String) = kv(&from, &["export"]);
    assert_eq!((code, exported.lines().count()), (0, 5), "{exported}");
    fs::write(file.path(), &exported).unwrap();
    let to: Agent = agent("to", None, &[]);
    assert_eq!(
        kv(&to, &["import", &file.path()]),
        done("Imported 5 keys.\n")
    );
    assert_eq!(kv(&to, &["export"]), done(&exported));
    assert_eq!(
        kv(&to, &["list"]),
        done("bytes\nhosts\nlimits\ntext\nvisits\n")
    );
    fs::write(
        file.path(),
        "{\"key\":\"a\",\"value\":\"1\"}\n{\"key\":\"b\"}\n",
    )
    .unwrap();
    let (code, _, text): (i32, String, String) = kv(&to, &["import", &file.path()]);
    assert!(
        code == 1 && text.starts_with("Line 2 is not a valid key: it must have one of"),
        "{text}"
    );
    assert!(text.contains("Line 1 was imported."), "{text}");
}

#[test]
fn consuls_entries_need_neither_flags_nor_a_value() {
    let (file, a) = (Scratch::new(), agent("a", None, &[]));
    let entries = r#"[{"key": "shop/"}, {"key": "shop/color", "value": "Ymx1ZQ=="}]"#;
    fs::write(file.path(), entries).unwrap();
    assert_eq!(
        kv(&a, &["import", &file.path()]),
        done("Imported 2 keys.\n")
    );
    assert_eq!(kv(&a, &["get", "shop/color"]), done("blue\n"));
}

/// The largest keys that the store accepts need more than one request.
#[test]
fn an_export_of_large_keys_is_imported() {
    let file = Scratch::new();
    let from = agent("from", None, &[]);
    let elements = (0..4096)
        .map(|number| format!("\"web-{number}\""))
        .collect::<Vec<_>>()
        .join(",");
    let field = "x".repeat(600_000);
    let lines = format!(
        "{{\"key\":\"hosts\",\"set\":[{elements}]}}\n\
         {{\"key\":\"pages\",\"map\":{{\"a\":\"{field}\",\"b\":\"{field}\"}}}}\n\
         {{\"key\":\"zone\",\"value\":\"eu\"}}\n"
    );
    fs::write(file.path(), &lines).unwrap();
    assert_eq!(
        kv(&from, &["import", &file.path()]),
        done("Imported 3 keys.\n")
    );
    let (_, exported, _) = kv(&from, &["export"]);
    assert_eq!(exported.len(), lines.len());
    fs::write(file.path(), &exported).unwrap();
    assert_eq!(
        kv(&from, &["import", &file.path()]),
        done("Imported 3 keys.\n")
    );
    assert_eq!(kv(&from, &["export"]).1, exported);
    // The error names the rejected line, even though it was sent in a batch.
    let long = "k".repeat(600);
    let lines = ["a", &long, "b"].map(|key| format!("{{\"key\":\"{key}\",\"value\":\"1\"}}\n"));
    fs::write(file.path(), lines.concat()).unwrap();
    let (code, out, err) = kv(&from, &["import", &file.path()]);
    let text = out + &err;
    assert!(
        code == 1 && text.contains("line 2") && text.contains("Line 1 was imported."),
        "{text}"
    );
    assert_eq!(kv(&from, &["list"]), done("a\nhosts\npages\nzone\n"));
}

/// As with `rm -f`, a script can delete a key whether or not it exists.
#[test]
fn deleting_a_missing_key_returns_immediately() {
    let folder = Scratch::new();
    let agent = agent("deletes", None, &[&format!("-data-dir={}", folder.path())]);
    assert_eq!(kv(&agent, &["put", "job", "x"]), done(""));
    for _ in 0..3 {
        assert_eq!(kv(&agent, &["delete", "job"]), done(""));
    }
}

#[test]
fn a_lease_of_no_time_is_refused() {
    let agent = agent("leases", None, &[]);
    for ttl in ["0s", "-5s", "1ns", "100us"] {
        let (code, out, err) = kv(&agent, &["put", &format!("-ttl={ttl}"), "lease", "x"]);
        assert!(
            code == 1 && (out + &err).contains("nothing was written"),
            "{ttl}"
        );
    }
    assert_eq!(kv(&agent, &["list"]), done(""));
}

/// An acknowledged write survives, even if the agent is killed. `THANE_KILLS` sets the number of
/// kills.
#[test]
fn nothing_that_was_acknowledged_is_lost_when_an_agent_is_killed() {
    let kills: u64 =
        std::env::var("THANE_KILLS").map_or(KILLS, |number: String| number.parse().unwrap());
    let folder: Scratch = Scratch::new();
    let flag: String = format!("-data-dir={}", folder.path());
    let mut written: [usize; WRITERS] = [0; WRITERS];
    for round in 0..=kills {
        let mut agent: Agent = agent("kept", None, &[&flag]);
        let address: String = agent.address("RPC addr").clone();
        for (writer, written) in written.iter_mut().enumerate() {
            let found: usize = kv(&agent, &["list", &format!("{writer}/")])
                .1
                .lines()
                .count();
            // The last write may have been applied without being acknowledged.
            assert!(
                (*written..=*written + 1).contains(&found),
                "round {round}: {found} of {written}"
            );
            *written = found;
        }
        let has_written = [const { AtomicBool::new(false) }; WRITERS];
        std::thread::scope(|scope| {
            for (writer, written) in written.iter_mut().enumerate() {
                let address = &address;
                let has_written = &has_written[writer];
                scope.spawn(move || {
                    while writes(address, &format!("{writer}/{written:06}")) {
                        *written += 1;
                        has_written.store(true, Ordering::Relaxed);
                    }
                });
            }
            // On a busy machine, starting a command takes longer than the pause below.
            let start = Instant::now();
            while !has_written.iter().all(|done| done.load(Ordering::Relaxed))
                && start.elapsed() < DEADLINE
            {
                std::thread::sleep(Duration::from_millis(1));
            }
            std::thread::sleep(Duration::from_millis(10 + round * 7 % 50));
            agent.kill();
        });
    }
    assert!(
        written
            .iter()
            .all(|written: &usize| *written as u64 > kills / 4),
        "{written:?}"
    );
}

fn writes(address: &str, key: &str) -> bool {
    let mut put: Command = Command::new(env!("CARGO_BIN_EXE_thane"));
    put.args(["kv", "put", key, "value"])
        .env("SERF_RPC_ADDR", address)
        .output()
        .unwrap()
        .status
        .success()
}

#[test]
fn a_write_compares_and_sets_only_when_it_asks_for_a_local_comparison() {
    let agent: Agent = agent("alone", None, &[]);
    let (code, _, text) = kv(&agent, &["put", "-cas=0", "lock", "me"]);
    assert!(code == 1 && text.contains("-local-cas"), "{text}");
    assert_eq!(kv(&agent, &["put", "-local-cas=0", "lock", "me"]), done(""));
    let (code, _, text): (i32, String, String) =
        kv(&agent, &["put", "-local-cas=0", "lock", "you"]);
    assert!(
        code == 1 && text.contains("has changed since it was read"),
        "{text}"
    );
    assert_eq!(kv(&agent, &["put", "-ttl=300ms", "lease", "me"]), done(""));
    wait_for(&agent, &["list"], "lock\n");
    let (code, _, text): (i32, String, String) = kv(&agent, &["count", "lock"]);
    assert!(
        code == 1 && text.contains("is a value, not a counter"),
        "{text}"
    );
}

#[test]
fn a_handler_runs_for_the_changes_that_its_agent_missed_and_for_no_others() {
    let handled = Scratch::new();
    let data = tempdir().unwrap();
    let script = format!(
        "-event-handler=kv:config/*=echo \"$SERF_KV_ACTION $SERF_KV_KEY $(cat)\" >> {}",
        handled.path()
    );
    let first = agent("first", None, &[]);
    for key in ["config/changed", "config/deleted", "config/same"] {
        assert_eq!(kv(&first, &["put", key, "old"]), done(""));
    }
    let second = agent("second", Some(&first), &[&script, &data_dir_flag(&data)]);
    assert_eq!(kv(&second, &["put", "config/live", "1"]), done(""));
    handled.wait_for("config/live");
    assert!(crate::support::commands::thane(&second, &["leave"]).0);
    second.wait();
    for words in [
        &["put", "config/changed", "new"][..],
        &["put", "config/added", "new"],
        &["delete", "config/deleted"],
    ] {
        assert_eq!(kv(&first, words), done(""));
    }
    let second = agent("second", Some(&first), &[&script, &data_dir_flag(&data)]);
    handled.wait_for("delete");
    assert_eq!(kv(&second, &["put", "config/last", "1"]), done(""));
    assert_eq!(
        handled.wait_for("config/last").lines().collect::<Vec<_>>(),
        [
            "put config/live 1",
            "put config/added new",
            "put config/changed new",
            "delete config/deleted ",
            "put config/last 1"
        ]
    );
}

#[test]
fn a_handler_can_ask_for_the_exact_bytes() {
    let handled = Scratch::new();
    let script = format!(
        "-event-handler=raw-input,kv:key=(cat; echo '|') >> {}",
        handled.path()
    );
    let agent = agent("first", None, &[&script]);
    assert_eq!(kv(&agent, &["put", "key", "value"]), done(""));
    assert_eq!(handled.wait_for("|"), "value|\n");
}

#[test]
fn keys_are_unavailable_until_the_agent_has_reached_its_cluster() {
    // The seed accepts the connection and never responds.
    let seed = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let agent = agent(
        "first",
        None,
        &[&format!("-retry-join={}", seed.local_addr().unwrap())],
    );
    assert!(
        kv(&agent, &["status", "-format=json"])
            .1
            .contains("\"complete\": false")
    );
    let (code, _, error) = kv(&agent, &["list"]);
    assert!(
        code != 0 && error.contains("still loading"),
        "{code}: {error}"
    );
    drop(seed);
    let (code, _, error) = kv(&agent, &["put", "key", "value"]);
    assert!(code != 0 && error.contains("still loading"), "{error}");

    let founder = crate::support::agent("founder", None, &[]);
    agent.until_shown(
        &["join", &founder.address("Bind addr")],
        "Successfully joined",
    );
    assert_eq!(kv(&agent, &["put", "key", "value"]), done(""));
}
