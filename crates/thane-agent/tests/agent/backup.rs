//! `thane backup`, and exports, with real agents.

use std::fs;
use std::io::{BufRead as _, BufReader, Read as _};
use std::process::{Command, Stdio};

use serde_json::Value;

use crate::support::commands::{output_of, refused, try_command, wait_for_output};
use crate::support::{Agent, agent};
use crate::voters::Folders;

fn voter(folders: &Folders, name: &str) -> Agent {
    let flags = [
        format!("-voters={name}"),
        format!("-data-dir={}", folders.of(name)),
    ];
    let voter = agent(name, None, &[&flags[0], &flags[1]]);
    wait_for_output(
        &voter,
        &["voters", "status", "-format=json"],
        r#""works": true"#,
    );
    voter
}

/// Runs a command that must succeed, and returns its standard output.
fn run(agent: &Agent, command: &str) -> String {
    let output = output_of(agent, &command.split(' ').collect::<Vec<_>>());
    assert!(output.status.success(), "{command}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn fails(agent: &Agent, command: &str, reason: &str) {
    let (succeeded, text) = try_command(agent, &command.split(' ').collect::<Vec<_>>());
    assert!(!succeeded && text.contains(reason), "{command}: {text}");
}

fn json(agent: &Agent, command: &str) -> Value {
    serde_json::from_str(&run(agent, &format!("{command} -format=json"))).unwrap()
}

fn import(agent: &Agent, folders: &Folders, flags: &str, text: &str) {
    fs::write(folders.of("import"), text).unwrap();
    run(agent, &format!("kv import {flags}{}", folders.of("import")));
}

fn fencing_token(agent: &Agent) -> u64 {
    run(agent, "lock probe printenv THANE_FENCE")
        .trim()
        .parse()
        .unwrap()
}

#[test]
fn a_restore_rolls_back_a_running_cluster_without_taking_a_lock_away() {
    let folders = Folders::new();
    let a = voter(&folders, "a");
    let b = agent("b", Some(&a), &[]);
    // Together these need more than one log entry.
    let large = |key| {
        format!(
            r#"{{"key":"{key}","value":"{}","flags":"42"}}"#,
            "x".repeat(300 << 10)
        ) + "\n"
    };
    let keys = large("first") + &large("second");
    import(&a, &folders, "-consistent ", &keys);
    run(&b, "kv put color blue");
    let file = folders.of("backup");
    run(&b, &format!("backup save {file}"));

    for change in [
        "kv -consistent delete first",
        "kv -consistent put added 1",
        "kv put color red",
        "kv put added 1",
    ] {
        run(&b, change);
    }
    let mut holder = Command::new(env!("CARGO_BIN_EXE_thane"));
    holder.args([
        "lock",
        "job",
        "sh",
        "-c",
        "echo $THANE_FENCE; read line; true",
    ]);
    holder
        .env("SERF_RPC_ADDR", b.address("RPC addr"))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped());
    let mut holder = holder.spawn().unwrap();
    let token = BufReader::new(holder.stdout.as_mut().unwrap())
        .lines()
        .next()
        .unwrap()
        .unwrap();

    run(&b, &format!("backup restore {file}"));
    assert_eq!(
        output_of(&a, &["lock", "-wait=100ms", "job", "true"])
            .status
            .code(),
        Some(75)
    );
    assert!(holder.wait().unwrap().success());
    assert!(fencing_token(&b) > token.parse().unwrap());
    for member in [&a, &b] {
        assert!(
            run(member, "kv -consistent export") == keys,
            "{}",
            run(member, "kv -consistent list")
        );
    }
    assert_eq!(
        run(&b, "kv export"),
        "{\"key\":\"color\",\"value\":\"blue\"}\n"
    );

    drop(a);
    let a = voter(&folders, "a");
    assert!(
        run(&a, "kv -consistent export") == keys,
        "the restore did not survive a restart"
    );
}

#[test]
fn a_new_cluster_gets_all_sections_and_higher_fencing_tokens_than_a_clock_would_give() {
    let folders = Folders::new();
    let old = voter(&folders, "old");
    let file = folders.of("backup");
    for command in [
        "kv -consistent put limit 100",
        "kv count visits",
        "topics create ledger -order=total",
        "publish ledger first",
        "publish ledger second",
        &format!("backup save {file}"),
        // This has the same effect as a leader whose clock is decades ahead.
        &format!("backup restore -above=5000000000000000 {file}"),
        &format!("backup save {file}"),
    ] {
        run(&old, command);
    }
    let last_token = fencing_token(&old);
    assert!(last_token > 5_000_000_000_000_000, "{last_token}");

    let new = voter(&folders, "new");
    assert_eq!(json(&new, &format!("backup restore {file}"))["messages"], 2);
    let rebuilt_token = fencing_token(&new);
    assert!(rebuilt_token > last_token);
    let rebuilt_again = voter(&folders, "again");
    run(&rebuilt_again, &format!("backup restore {file}"));
    assert!(fencing_token(&rebuilt_again) > rebuilt_token);
    assert_eq!(
        [
            run(&new, "kv -consistent get limit"),
            run(&new, "kv get visits")
        ],
        ["100\n", "1\n"]
    );
    assert_eq!(json(&new, &format!("backup restore {file}"))["messages"], 0);
    run(&new, "publish ledger third");
    assert_eq!(
        json(&new, &format!("backup restore -only=topics {file}"))["kept_topics"][0],
        "ledger"
    );
    let history = run(&new, "subscribe ledger -from=oldest -count=3");
    assert_eq!(
        history
            .lines()
            .filter_map(|line| line.split(' ').next_back())
            .collect::<Vec<_>>(),
        ["first", "second", "third"]
    );
}

#[test]
fn a_member_that_missed_a_rebuild_archives_its_topics() {
    let folders = Folders::new();
    let file = folders.of("backup");
    let data_dir = format!("-data-dir={}", folders.of("away"));
    let history = |topic| ["subscribe", topic, "-from=oldest", "-until-now"];
    let old = voter(&folders, "a");
    let away = agent("away", Some(&old), &[&data_dir]);
    for command in [
        "topics create ledger -order=total",
        // A topic that was created twice has a higher version than a new one.
        "topics create jobs",
        "topics delete jobs",
        "topics create jobs",
        "topics create alerts",
        "publish ledger saved",
        &format!("backup save {file}"),
        "topics delete alerts",
        "topics create late -order=total",
        "publish late unsaved",
        "publish ledger unsaved",
    ] {
        run(&old, command);
    }
    wait_for_output(&away, &history("ledger"), "unsaved");
    wait_for_output(&away, &history("late"), "unsaved");
    // This returns once everything before it is on disk.
    run(&away, "topics create synced");
    drop((away, old));
    fs::remove_dir_all(folders.of("a")).unwrap();

    let new = voter(&folders, "a");
    run(&new, &format!("backup restore {file}"));
    run(&new, "publish jobs rebuilt");
    run(&new, "publish alerts rebuilt");
    let returned = agent("away", Some(&new), &[&data_dir]);
    wait_for_output(&returned, &["topics", "list"], "ledger.old1");
    wait_for_output(&new, &["topics", "list"], "synced");

    run(&new, "publish ledger later");
    let ledger = run(&new, &history("ledger").join(" "));
    assert!(
        ledger.contains("later") && !ledger.contains("unsaved"),
        "{ledger}"
    );
    wait_for_output(&new, &history("jobs"), "rebuilt");
    wait_for_output(&returned, &history("alerts"), "rebuilt");
    wait_for_output(&returned, &history("ledger.old1"), "unsaved");
    wait_for_output(&returned, &history("late.old1"), "unsaved");
    fails(&returned, "publish ledger.old1 more", "archived");

    let file = folders.of("with-archive");
    run(&returned, &format!("backup save -stale {file}"));
    let other = voter(&folders, "other");
    run(&other, "topics create early");
    run(&other, "publish early first");
    let restore = output_of(&other, &["backup", "restore", "-only=topics", &file]);
    let warning = String::from_utf8_lossy(&restore.stderr);
    assert!(warning.contains("before the restore: early."), "{warning}");
    wait_for_output(&other, &history("ledger.old1"), "unsaved");
}

#[test]
fn a_member_that_is_left_over_from_a_drill_is_refused() {
    for (write, read) in [
        ("publish jobs", "subscribe jobs -from=oldest -until-now"),
        ("kv put color", "kv get color"),
    ] {
        let folders = Folders::new();
        let file = folders.of("backup");
        let data_dir = format!("-data-dir={}", folders.of("spare"));
        let production = voter(&folders, "a");
        fencing_token(&production);
        run(&production, "topics create jobs");
        run(&production, &format!("{write} saved"));
        run(&production, &format!("backup save {file}"));
        run(&production, &format!("{write} current"));

        let drill = voter(&folders, "a-drill");
        let spare = agent("spare", Some(&drill), &[&data_dir]);
        wait_for_output(&spare, &["voters"], "a-drill");
        run(&spare, &format!("backup restore {file}"));
        drop((spare, drill));

        let spare = agent("spare", None, &[&data_dir]);
        for (from, to) in [(&spare, &production), (&production, &spare)] {
            let join = format!("join {}", to.address("Bind addr"));
            fails(from, &join, "move its data directory aside");
        }
        assert!(!run(&production, "members").contains("spare"));
        let doctor = output_of(&production, &["doctor", "-format=json"]);
        let findings = String::from_utf8_lossy(&doctor.stdout);
        assert!(findings.contains("thane voters adopt"), "{findings}");
        assert!(run(&production, read).contains("current"));
    }
}

#[test]
fn a_restore_without_a_quorum_does_not_guess_that_the_cluster_was_rebuilt() {
    let folders = Folders::new();
    let file = folders.of("backup");
    let voter = voter(&folders, "a");
    let members = ["b", "c"].map(|name| agent(name, Some(&voter), &[]));
    fencing_token(&members[0]);
    run(&voter, "topics create jobs");
    run(&voter, &format!("backup save {file}"));
    drop(voter);
    let restore = output_of(&members[0], &["backup", "restore", "-only=topics", &file]);
    let warning = String::from_utf8_lossy(&restore.stderr);
    assert!(warning.contains("the voters did not respond"), "{warning}");
}

#[test]
fn a_backup_that_cannot_be_restored_changes_nothing() {
    let folders = Folders::new();
    let a = voter(&folders, "a");
    let file = folders.of("backup");
    let damaged = folders.of("damaged");
    for command in [
        "kv -consistent put limit 100",
        "kv put color blue",
        &format!("backup save {file}"),
        "kv put color red",
    ] {
        run(&a, command);
    }
    let bytes = fs::read(&file).unwrap();
    fs::write(&damaged, &bytes[..bytes.len() - 1]).unwrap();
    fails(
        &a,
        &format!("backup inspect {damaged}"),
        "damaged or incomplete",
    );
    fails(
        &a,
        &format!("backup restore {damaged}"),
        "Nothing was changed",
    );
    fails(
        &a,
        &format!("backup restore -only=keys {file}"),
        "unknown section",
    );
    fails(
        &a,
        &format!("backup restore -above={} {file}", i64::MAX),
        "must be below",
    );
    assert_eq!(run(&a, "kv get color"), "red\n");

    let without_voters = agent("b", None, &[]);
    fails(
        &without_voters,
        &format!("backup restore {file}"),
        "no voters",
    );
    assert_eq!(run(&without_voters, "kv list"), "");
    run(
        &without_voters,
        &format!("backup restore -only=store {file}"),
    );
    assert_eq!(run(&without_voters, "kv get color"), "blue\n");
}

#[test]
#[cfg(unix)]
fn a_backup_is_private_and_a_failed_save_keeps_the_previous_one() {
    let folders = Folders::new();
    let a = agent("a", None, &[]);
    let file = folders.of("backup");
    assert_eq!(
        json(&a, &format!("backup save {file}"))["consistent"],
        Value::Null
    );
    assert_eq!(
        std::os::unix::fs::MetadataExt::mode(&fs::metadata(&file).unwrap()) & 0o777,
        0o600
    );
    let previous = fs::read(&file).unwrap();

    run(&a, "kv put .thane/restore-in-progress now");
    fails(&a, &format!("backup save {file}"), "was interrupted");
    assert!(
        try_command(&a, &["doctor", "-format=json"])
            .1
            .contains("restore-incomplete")
    );
    assert_eq!(
        (
            fs::read(&file).unwrap(),
            fs::read_dir(folders.of("")).unwrap().count()
        ),
        (previous, 1)
    );
}

#[test]
fn the_data_of_another_cluster_replaces_neither_a_backup_nor_a_store() {
    let folders = Folders::new();
    let (a, other, file) = (
        agent("a", None, &[]),
        agent("a", None, &[]),
        folders.of("backup"),
    );
    run(&a, "kv put color blue");
    run(&a, &format!("backup save {file}"));
    refused(&other, &["backup", "save", &file], "has none of its keys");
    run(&other, "kv put size 1");
    refused(&other, &["backup", "save", &file], "has none of its keys");
    fails(
        &other,
        &format!("backup restore {file}"),
        r#"every key of this one (1 in all, such as "size")"#,
    );
    run(&a, &format!("backup restore {file}"));
    let earlier = fs::read(&file).unwrap();
    run(&other, &format!("backup save -force {file}"));
    assert_ne!(fs::read(&file).unwrap(), earlier);
}

#[test]
fn one_shared_key_does_not_let_another_cluster_replace_a_backup() {
    let folders = Folders::new();
    let [production, staging] = ["a", "b"].map(|name| voter(&folders, name));
    for key in ["color", "size", "shape"] {
        run(&production, &format!("kv -consistent put {key} 1"));
    }
    run(&staging, "kv -consistent put color 2");
    let save = format!("backup save {}", folders.of("backup"));
    run(&production, &save);
    fails(&staging, &save, "another Raft log");
}

#[test]
fn an_agent_that_cannot_reach_its_cluster_saves_only_with_stale() {
    let folders = Folders::new();
    let seed = agent("seed", None, &[]);
    let join = format!("-retry-join={}", seed.address("Bind addr"));
    let data_dir = format!("-data-dir={}", folders.of("a"));
    let a = agent("a", None, &[&join, &data_dir]);
    run(&a, "ready -wait=1m");
    drop(seed);
    a.signal("TERM");
    a.wait();
    let a = agent("a", None, &[&join, &data_dir]);
    wait_for_output(&a, &["kv", "status"], "stale");
    let file = folders.of("backup");
    fails(&a, &format!("backup save {file}"), "-stale");
    assert_eq!(
        json(&a, &format!("backup save -stale {file}"))["stale"],
        true
    );
    fails(&a, &format!("backup restore {file}"), "cut off");
    let export = output_of(&a, &["kv", "export"]);
    assert!(
        export.status.success() && String::from_utf8_lossy(&export.stderr).contains("cut off"),
        "{export:?}"
    );
}

#[test]
fn an_agent_without_services_does_not_omit_the_external_services_of_its_cluster() {
    let folders = Folders::new();
    let http = format!("-http-addr={}", crate::support::http::own_address(113));
    let full = agent("full", None, &[&http]);
    let bare = agent("bare", Some(&full), &[]);
    run(&bare, "kv put color blue");
    run(&full, "ready -wait=1m");
    let save = format!("backup save {}", folders.of("backup"));
    run(&bare, &save);

    let node = r#"{"Node": "hosted", "Address": "192.0.2.7", "Service": {"Service": "db"}}"#;
    let registered = full.ask_with("PUT", "/v1/catalog/register", "", node);
    assert_eq!(registered.status, 200, "{registered:?}");
    fails(&bare, &save, "such as 'full'");
    run(&bare, &format!("{save} -stale"));
    run(&full, &save);
}

#[test]
fn flags_survive_the_way_from_consul_through_the_store_to_the_consistent_keys() {
    let folders = Folders::new();
    let a = voter(&folders, "a");
    let of_consul = "[\n\t{\"key\": \"app/lock\", \"flags\": 3304740253564472344, \"value\": \
                     \"aGVsbG8=\"},\n\t{\"key\": \"app/\", \"flags\": 0, \"value\": \"\"}\n]";
    let exported = "{\"key\":\"app/\",\"value\":\"\"}\n\
                    {\"key\":\"app/lock\",\"value\":\"hello\",\"flags\":\"3304740253564472344\"}\n";
    import(&a, &folders, "", of_consul);
    assert_eq!(
        [run(&a, "kv export"), run(&a, "kv export app/")],
        [exported; 2]
    );
    import(&a, &folders, "-consistent ", exported);
    assert_eq!(run(&a, "kv -consistent export"), exported);
}

#[test]
fn an_export_of_consistent_keys_is_from_one_revision_however_slowly_it_is_read() {
    let folders = Folders::new();
    let a = voter(&folders, "a");
    let line = |key: &str, value: &str| format!("{{\"key\":\"{key}\",\"value\":\"{value}\"}}\n");
    // The first page is larger than a pipe's buffer, so the command waits for the reader before it
    // requests the second.
    let keys = line("a", &"x".repeat(300 << 10)) + &line("z", "before");
    import(&a, &folders, "-consistent ", &keys);
    let mut export = Command::new(env!("CARGO_BIN_EXE_thane"));
    export
        .args(["kv", "-consistent", "export"])
        .env("SERF_RPC_ADDR", a.address("RPC addr"));
    let mut export = export.stdout(Stdio::piped()).spawn().unwrap();
    let mut output = BufReader::new(export.stdout.take().unwrap());
    output.fill_buf().unwrap();
    run(&a, "kv -consistent put z after");
    let mut text = String::new();
    output.read_to_string(&mut text).unwrap();
    assert!(
        export.wait().unwrap().success() && text == keys,
        "{:?}",
        text.lines().last()
    );
}

#[test]
fn an_export_warns_if_it_omits_the_keys_of_consul_clients() {
    let folders = Folders::new();
    let data = format!("-data-dir={}", folders.of("a"));
    let a = Agent::with_http(231, &["-node=a", "-voters=a", "-http-kv=order", &data]);
    let (succeeded, warning) = try_command(&a, &["kv", "export"]);
    assert!(
        succeeded && warning.contains("omits the keys behind /v1/kv"),
        "{warning}"
    );
    assert_eq!(run(&a, "kv export"), "");
    assert_eq!(
        try_command(&a, &["kv", "-consistent", "export"]),
        (true, String::new())
    );
}

#[test]
fn an_agent_that_has_evicted_messages_neither_saves_nor_restores_them() {
    let folders = Folders::new();
    let a = agent("a", None, &[]);
    let small = agent("small", Some(&a), &["-topic-memory=1"]);
    run(&a, "topics create large");
    for _ in 0..12 {
        run(&a, &format!("publish large {}", "x".repeat(100_000)));
    }
    wait_for_output(&small, &["doctor", "-format=json"], "topic-evicted");

    let file = folders.of("backup");
    fails(&small, &format!("backup save {file}"), "has evicted");
    run(&small, &format!("backup save -stale {file}.partial"));
    run(&a, &format!("backup save {file}"));
    fails(&small, &format!("backup restore {file}"), "has evicted");
}

#[test]
fn shared_keys_are_restored_but_rolled_back_for_other_cells_only_on_request() {
    let folders = Folders::new();
    let file = folders.of("backup");
    let eu = agent("a", None, &["-cell=eu"]);
    let us = agent("b", Some(&eu), &["-cell=us"]);
    run(&eu, "kv -shared put color blue");
    run(&eu, "kv -shared count visits");
    wait_for_output(&eu, &["kv", "-shared", "list"], "cells/us");
    assert_eq!(
        json(&eu, &format!("backup save {file}"))["shared"]["keys"],
        2
    );
    wait_for_output(&us, &["kv", "-shared", "get", "color"], "blue");
    run(&us, "kv -shared put added later");
    run(&us, "kv -shared put color red");
    wait_for_output(&eu, &["kv", "-shared", "get", "added"], "later");
    wait_for_output(&eu, &["kv", "-shared", "get", "color"], "red");

    let restore = format!("backup restore {file}");
    assert!(run(&eu, &restore).contains("Kept the later changes to 1 key"));
    assert_eq!(run(&eu, "kv -shared get color"), "red\n");
    run(&eu, &format!("backup restore -only=shared {file}"));
    wait_for_output(&us, &["kv", "-shared", "get", "color"], "blue");
    let keys = run(&eu, "kv -shared list");
    assert!(
        keys.contains("cells/us") && !keys.contains("added"),
        "{keys}"
    );

    let rebuilt = agent("a", None, &["-cell=eu"]);
    for _ in 0..2 {
        run(&rebuilt, &restore);
        assert_eq!(run(&rebuilt, "kv -shared get color"), "blue\n");
        assert_eq!(run(&rebuilt, "kv -shared get visits"), "1\n");
        assert!(!run(&rebuilt, "kv -shared list").contains("cells/us"));
        run(&rebuilt, "kv -shared delete color");
    }
}
