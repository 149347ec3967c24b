//! The `kv` setting, and the commands and findings that connect the store with the consistent keys.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};

use serde_json::Value;
use thane_test_support::wait_until;

use crate::handlers::Scratch;
use crate::kv::{command, done, kv};
use crate::support::commands::output_of;
use crate::support::{Agent, agent};
use crate::voters::Folders;

fn voter(folders: &Folders, flags: &[&str]) -> Agent {
    let data = format!("-data-dir={}", folders.of("a"));
    let voter = agent("a", None, &[&["-voters=a", &data], flags].concat());
    wait_until("a leader", || kv(&voter, &["-consistent", "list"]).0 == 0);
    voter
}

/// The severity of the finding about hidden keys, if there is one.
fn hidden_keys(agent: &Agent) -> Option<String> {
    let report: Value =
        serde_json::from_slice(&output_of(agent, &["doctor", "-format=json"]).stdout).unwrap();
    let finding = report["findings"]
        .as_array()
        .unwrap()
        .iter()
        .find(|it| it["kind"] == "kv-hidden")?;
    Some(finding["severity"].as_str().unwrap().to_owned())
}

#[test]
fn the_everyday_commands_work_in_the_agents_key_space_and_leave_the_other_alone() {
    for (space, other) in [("consistent", "-store"), ("store", "-consistent")] {
        let folders = Folders::new();
        let file = Scratch::new();
        let a = voter(&folders, &[&format!("-kv={space}")]);
        fs::write(file.path(), "1\n").unwrap();
        assert_eq!(
            kv(&a, &["put", &format!("-file={}", file.path()), "app/a"]),
            done("")
        );
        assert_eq!(
            kv(&a, &[&format!("-{space}"), "get", "-raw", "app/a"]),
            done("1\n")
        );
        assert_eq!(kv(&a, &[other, "list"]).1, "");
        assert!(
            kv(&a, &["status", "-format=json"])
                .1
                .contains(r#""keys": 1"#)
        );

        let mut watch = command(&a, &["watch", "app/"])
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut lines = BufReader::new(watch.stdout.take().unwrap())
            .lines()
            .map(Result::unwrap);
        assert_eq!(lines.next().unwrap(), "app/a = 1 ");
        fs::write(file.path(), kv(&a, &["export"]).1).unwrap();
        assert_eq!(kv(&a, &["put", "apple", "2"]), done(""));
        assert!(kv(&a, &["delete", "-recurse", ""]).2.contains("-force"));
        assert_eq!(kv(&a, &["delete", "-recurse", "app/"]), done(""));
        assert_eq!(lines.next().unwrap(), "app/a is gone");
        watch.kill().unwrap();
        watch.wait().unwrap();
        assert_eq!(kv(&a, &["import", &file.path()]), done("Imported 1 key.\n"));
        assert_eq!(kv(&a, &["list"]), done("app/a\napple\n"));

        fs::write(
            file.path(),
            "{{ key('apple') }} {{ keys('app/') | length }}",
        )
        .unwrap();
        let rendered = output_of(
            &a,
            &[
                "template",
                "-once",
                &format!("{}:{}/out", file.path(), folders.of("")),
            ],
        );
        assert_eq!(
            fs::read_to_string(folders.of("out")).unwrap(),
            "2 1",
            "{rendered:?}"
        );
        assert_eq!(
            kv(&a, &["count", "visits"]).2.contains("-store"),
            space == "consistent"
        );
    }
}

#[test]
fn a_miss_names_the_key_space_that_has_the_key() {
    let folders = Folders::new();
    let a = voter(&folders, &[]);
    assert_eq!(kv(&a, &["-consistent", "put", "db/limit", "1"]), done(""));
    assert_eq!(kv(&a, &["put", "color", "blue"]), done(""));
    for (words, status, flag) in [
        (&["get", "db/limit"][..], 1, "add -consistent"),
        (&["list", "db/"], 0, "add -consistent"),
        (&["export", "db/"], 0, "add -consistent"),
        (&["delete", "db/limit"], 0, "add -consistent"),
        (&["-consistent", "get", "color"], 1, "add -store"),
    ] {
        let (code, stdout, stderr) = kv(&a, words);
        assert!(
            code == status && stdout.is_empty() && stderr.contains(flag),
            "{words:?}: {stderr}"
        );
    }
    assert_eq!(kv(&a, &["get", "db/"]).2, "There is no key 'db/'.\n");
    assert_eq!(hidden_keys(&a), None, "the default setting hides nothing");
}

#[test]
fn keys_that_a_new_setting_hides_are_reported_until_they_are_moved() {
    let folders = Folders::new();
    let file = Scratch::new();
    let mut a = voter(&folders, &[]);
    let flagged = "{\"key\":\"app/db\",\"value\":\"primary\",\"flags\":\"7\"}\n";
    fs::write(
        file.path(),
        format!(r#"{flagged}{{"key":"both","value":"old"}}"#),
    )
    .unwrap();
    assert_eq!(kv(&a, &["import", &file.path()]).0, 0);
    assert_eq!(kv(&a, &["count", "visits"]).0, 0);
    assert_eq!(kv(&a, &["-consistent", "put", "both", "new"]), done(""));
    assert_eq!(kv(&a, &["put", "early", "1"]), done(""));
    let (code, _, refusal) = kv(&a, &["move", "-to=consistent"]);
    assert!(
        code == 1 && refusal.contains("still serves the store"),
        "{refusal}"
    );
    assert_eq!(
        kv(&a, &["put", "early", &format!("-file={}", file.path())]).0,
        1
    );
    assert_eq!(
        kv(&a, &["move", "-copy", "-to=consistent", "early"]).1,
        "Copied 1 key to the consistent keys.\n"
    );
    assert_eq!(
        kv(&a, &["get", "early"]),
        done("1\n"),
        "keys that are still served stay"
    );
    a.kill();

    let a = voter(&folders, &["-kv=consistent"]);
    a.wait_for("1 key exists only in the store");
    assert_eq!(hidden_keys(&a).as_deref(), Some("warning"));
    let b = agent("b", Some(&a), &["-kv=store"]);
    wait_until("the move keeps the keys that b serves", || {
        kv(&a, &["move", "-to=consistent", "none/"])
            .2
            .contains("still serve the store: b")
    });
    assert_eq!(
        kv(&a, &["move", "-to=consistent"]).1,
        "Copied 2 keys to the consistent keys.\n"
    );
    b.signal("STOP");
    let (_, output, reason) = kv(&a, &["move", "-to=consistent"]);
    assert!(
        output.starts_with("Copied") && reason.contains("did not report"),
        "{output}{reason}"
    );
    b.signal("CONT");
    b.signal("INT");
    b.wait();
    wait_until("b has left", || {
        kv(&a, &["move", "-to=consistent", "none/"]).2.is_empty()
    });
    let (code, moved, stayed) = kv(&a, &["move", "-to=consistent"]);
    assert_eq!(
        (code, moved.as_str(), stayed.lines().count()),
        (0, "Moved 2 keys to the consistent keys.\n", 2)
    );
    assert_eq!(kv(&a, &["export", "app/"]), done(flagged));
    assert_eq!(kv(&a, &["get", "both"]), done("new\n"));
    assert_eq!(kv(&a, &["-store", "list"]), done("both\nvisits\n"));
    assert_eq!(hidden_keys(&a), None);
}

#[test]
fn handlers_run_for_consistent_keys_and_catch_up_after_a_restart() {
    let folders = Folders::new();
    let log = Scratch::new();
    let a = voter(&folders, &[]);
    let put =
        |key: &str, value: &str| assert_eq!(kv(&a, &["-consistent", "put", key, value]), done(""));
    put("c/old", "0");
    put("c/same", "0");
    let script = format!(
        "-event-handler=kv:c/*=echo \"$SERF_KV_ACTION $SERF_KV_KEY $(cat)\" >> {}",
        log.path()
    );
    let data = format!("-data-dir={}", folders.of("b"));
    let start = || agent("b", Some(&a), &["-kv=consistent", &script, &data]);
    let handled = |expected: &str| {
        wait_until(expected, || {
            fs::read_to_string(log.path()).unwrap_or_default() == expected
        });
    };

    let b = start();
    wait_until("the first listing", || {
        fs::read_dir(folders.of("b/handlers")).is_ok_and(|mut it| it.next().is_some())
    });
    assert_eq!(kv(&b, &["-store", "put", "c/store", "1"]), done(""));
    put("c/new", "1");
    handled("put c/new 1\n");
    b.signal("TERM");
    b.wait();

    put("c/new", "2");
    assert_eq!(kv(&a, &["-consistent", "delete", "c/old"]), done(""));
    let _b = start();
    handled("put c/new 1\nput c/new 2\ndelete c/old \n");
}

#[test]
fn a_return_to_the_store_is_reported_too_and_the_move_leaves_locks_alone() {
    let folders = Folders::new();
    let mut a = voter(&folders, &["-kv=consistent"]);
    assert_eq!(kv(&a, &["put", "color", "blue"]), done(""));
    wait_until("the record of the key space", || {
        fs::exists(folders.of("a/key-space")).unwrap()
    });
    a.kill();

    let a = voter(&folders, &[]);
    a.wait_for("thane kv move -to=store");
    let moved = output_of(
        &a,
        &[
            "lock",
            "job",
            env!("CARGO_BIN_EXE_thane"),
            "kv",
            "move",
            "-to=store",
        ],
    );
    assert_eq!(moved.stdout, b"Moved 1 key to the store.\n", "{moved:?}");
    assert!(
        String::from_utf8_lossy(&moved.stderr).contains("held as a lock"),
        "{moved:?}"
    );
    assert_eq!(
        (kv(&a, &["list"]), hidden_keys(&a)),
        (done("color\n"), None)
    );
}

#[test]
fn a_template_follows_the_keys_that_it_reads() {
    for space in ["consistent", "store"] {
        let folders = Folders::new();
        let file = Scratch::new();
        let a = voter(&folders, &[&format!("-kv={space}")]);
        fs::write(
            file.path(),
            "{{ keys(key('live') | default('none/')) | join }}",
        )
        .unwrap();
        let target = format!("{}:{}", file.path(), folders.of("out"));
        let mut template = Command::new(env!("CARGO_BIN_EXE_thane"))
            .args(["template", &target])
            .env("SERF_RPC_ADDR", a.address("RPC addr"))
            .stdout(Stdio::null())
            .spawn()
            .unwrap();
        for (key, value, expected) in [
            ("blue/1", "v", ""),
            ("live", "blue/", "blue/1"),
            ("blue/2", "v", "blue/1blue/2"),
            ("live", "green/", ""),
            ("green/1", "v", "green/1"),
        ] {
            assert_eq!(kv(&a, &["put", key, value]), done(""));
            wait_until(key, || {
                fs::read_to_string(folders.of("out")).is_ok_and(|text| text == expected)
            });
        }
        template.kill().unwrap();
        template.wait().unwrap();
    }
}
