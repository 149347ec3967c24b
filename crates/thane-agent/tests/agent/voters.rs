//! Total order with real voters, from an operator's point of view.

use std::fs;

use serde_json::Value;
use tempfile::{TempDir, tempdir};
use thane_test_support::{TempDirExt as _, ensure, wait_for};

use crate::handlers::Scratch;
use crate::support::commands::{output_of, thane, try_command, wait_for_output};
use crate::support::{Agent, agent};
use crate::topics::wait_for_topic;

/// The agents' temporary data directories, which are removed on drop.
pub(crate) struct Folders(TempDir);

impl Folders {
    pub(crate) fn new() -> Self {
        Self(tempdir().unwrap())
    }

    pub(crate) fn of(&self, agent: &str) -> String {
        self.0.file(agent)
    }

    fn start(&self, name: &str, seed: Option<&Agent>) -> Agent {
        agent(
            name,
            seed,
            &["-voters=a,b,c", &format!("-data-dir={}", self.of(name))],
        )
    }
}

/// Waits until the voters are in the expected state.
fn wait_for_status(agent: &Agent, wanted: impl Fn(&Value) -> bool) {
    wait_for("the status of the voters", || {
        let output = output_of(agent, &["voters", "status", "-format=json"]);
        let status = serde_json::from_slice::<Value>(&output.stdout);
        ensure!(status.is_ok_and(|status| wanted(&status)), "{output:?}");
        Ok(())
    });
}

fn state<'a>(status: &'a Value, member: &str) -> Option<&'a str> {
    status["voters"]
        .as_array()?
        .iter()
        .find(|voter: &&Value| voter["member"] == member)?["state"]
        .as_str()
}

#[test]
fn voters_are_set_up_with_one_flag_and_managed_with_commands() {
    let folders: Folders = Folders::new();
    let a: Agent = folders.start("a", None);
    let [mut b, c] = ["b", "c"].map(|name: &str| folders.start(name, Some(&a)));
    let handled: Scratch = Scratch::new();
    let handler: String = format!(
        "-event-handler=topic:ledger=echo \"$SERF_TOPIC_ORDER $SERF_TOPIC_ID $(cat)\" >> {}",
        handled.path()
    );
    let d: Agent = agent("d", Some(&a), &["-voters=a,b,c", &handler]);
    wait_for_status(&d, |status: &Value| {
        status["works"] == true && status["may_fail"] == 1
    });
    assert!(thane(&d, &["topics", "create", "ledger", "-order=total"]).0);
    for (agent, text) in [(&d, "one"), (&a, "two"), (&c, "three")] {
        wait_for_topic(agent, "ledger");
        assert!(thane(agent, &["publish", "ledger", text]).0);
    }
    for agent in [&a, &b, &c, &d] {
        let read: (bool, String) = thane(
            agent,
            &["subscribe", "ledger", "-from=oldest", "-until-now"],
        );
        assert_eq!(read, (true, "one\ntwo\nthree\n".to_owned()));
    }
    handled.wait_for("2 (order)/2 two\n3 (order)/3 three\n");

    assert_eq!(
        thane(&d, &["voters", "transfer", "b"]),
        (true, "Transferred leadership to 'b'.\n".to_owned())
    );
    wait_for_status(&d, |status: &Value| state(status, "b") == Some("leads"));
    b.kill();
    assert!(
        thane(&d, &["publish", "ledger", "four"]).0,
        "the other voters keep working"
    );
    wait_for_status(&d, |status: &Value| {
        state(status, "b") == Some("unreachable") && status["may_fail"] == 0
    });
    let (is_well, printed): (bool, String) = thane(&d, &["doctor", "-format=json"]);
    assert!(!is_well && printed.contains("\"order-voter\""), "{printed}");
    assert_eq!(
        thane(&d, &["voters", "remove", "b"]),
        (true, "Removed voter 'b'.\n".to_owned())
    );
    let (_, printed): (bool, String) = thane(&d, &["voters", "add", "d"]);
    assert!(
        printed.contains("is it a live member with a -data-dir?"),
        "{printed}"
    );
    let b: Agent = folders.start("b", Some(&a));
    assert_eq!(
        thane(&b, &["voters", "add", "b"]),
        (true, "Added voter 'b'.\n".to_owned())
    );
    wait_for_status(&b, |status: &Value| status["may_fail"] == 1);
}

#[test]
fn the_next_voter_can_be_stopped_as_soon_as_the_status_says_so() {
    let folders = Folders::new();
    let mut a = folders.start("a", None);
    let [b, mut c] = ["b", "c"].map(|name| folders.start(name, Some(&a)));
    wait_for_status(&b, |status| {
        status["works"] == true && status["may_fail"] == 1
    });
    assert!(thane(&b, &["voters", "transfer", "a"]).0);
    c.kill();
    let (_, status) = try_command(&b, &["voters", "status"]);
    assert!(
        !status.contains("can tolerate"),
        "the leader has not noticed yet, but c is gone: {status}"
    );

    fs::remove_dir_all(folders.of("c")).unwrap();
    let _c = folders.start("c", Some(&a));
    wait_for_status(&b, |status| {
        assert_eq!(
            status["voters"].as_array().map(Vec::len),
            Some(3),
            "{status}"
        );
        status["may_fail"] == 1
    });
    a.kill();
    wait_for_status(&b, |status| {
        status["works"] == true && state(status, "a") == Some("unreachable")
    });
}

#[test]
fn a_voter_without_a_data_directory_reports_it_at_startup() {
    let without: Agent = Agent::spawn(&["-node=a", "-voters=a,b,c"]);
    without.wait_for("a is one of the voters, but has no data directory; set data_dir");
    let unordered: Agent = agent("e", None, &[]);
    assert!(thane(&unordered, &["topics", "create", "ledger", "-order=total"]).0);
    let (is_done, printed): (bool, String) = thane(&unordered, &["publish", "ledger", "one"]);
    assert!(
        !is_done && printed.contains("total order is not available yet"),
        "{printed}"
    );
    assert!(!thane(&unordered, &["voters", "status"]).0);
}

#[test]
fn a_lost_quorum_is_reported_with_a_fix() {
    let folders = Folders::new();
    let a = folders.start("a", None);
    let [b, c] = ["b", "c"].map(|name| folders.start(name, Some(&a)));
    wait_for_status(&a, |status| {
        status["works"] == true && status["may_fail"] == 1
    });
    let (is_done, all) = try_command(&a, &["voters", "transfer", "d"]);
    assert!(!is_done && all.contains("d is no voter"), "{all}");
    for _ in 0..2 {
        for name in ["c", "b"] {
            assert_eq!(
                thane(&a, &["voters", "transfer", name]),
                (true, format!("Transferred leadership to '{name}'.\n"))
            );
            let (_, status) = thane(&a, &["voters", "status", "-format=json"]);
            assert_eq!(
                state(&serde_json::from_str(&status).unwrap(), name),
                Some("leads"),
                "at once"
            );
        }
    }
    assert!(thane(&a, &["voters", "transfer", "a"]).0);
    for mut agent in [b, c] {
        agent.kill();
    }
    wait_for_status(&a, |status| {
        status["works"] == false
            && status["missing"]
                .as_array()
                .is_some_and(|missing| missing.len() == 2)
    });
    let (is_well, all) = wait_for_output(&a, &["voters", "status"], "b has been unreachable for");
    assert!(!is_well, "{all}");
    assert!(
        all.contains("1 of 3 voters are available, and 2 are required"),
        "{all}"
    );
    assert!(
        all.contains("restart b, c with the same -data-dir"),
        "{all}"
    );
    let (is_well, all) = try_command(&a, &["doctor"]);
    assert!(
        !is_well && all.contains("no quorum (1 of the 2 required voters available)"),
        "{all}"
    );
    assert!(
        !all.contains("remove the voter"),
        "removing a voter needs a majority: {all}"
    );
}

#[test]
fn unknown_voter_names_are_reported() {
    let folders = Folders::new();
    let flags = |name: &str| {
        [
            "-voters=A,b:7946,c".to_owned(),
            format!("-data-dir={}", folders.of(name)),
        ]
    };
    let start = |name: &str, seed: Option<&Agent>| {
        agent(name, seed, &flags(name).each_ref().map(String::as_str))
    };
    let a = start("a", None);
    let [b, _c] = ["b", "c"].map(|name| start(name, Some(&a)));
    let wanted = "\"A\" (did you mean \"a\"?), \"b:7946\" (did you mean \"b\"?), but no member has \
                  such a name";
    let (is_done, _) = wait_for_output(&b, &["voters", "status"], wanted);
    assert!(!is_done);
    let (is_done, all) = try_command(&b, &["kv", "-consistent", "put", "color", "blue"]);
    assert!(!is_done && all.contains(wanted), "{all}");
    let (is_well, all) = try_command(&b, &["doctor", "-format=json"]);
    assert!(!is_well && all.contains("order-not-begun"), "{all}");
    b.wait_for("total order is not available yet: the voters include");
}

#[test]
fn messages_get_their_place_while_another_voter_is_elected() {
    let folders = Folders::new();
    let a = folders.start("a", None);
    let [b, c] = ["b", "c"].map(|name| folders.start(name, Some(&a)));
    let d = agent("d", Some(&a), &[]);
    wait_for_status(&d, |status| {
        status["works"] == true && status["may_fail"] == 1
    });
    assert!(
        thane(
            &d,
            &[
                "topics",
                "create",
                "trades",
                "-order=total",
                "-authority=preferred"
            ]
        )
        .0
    );
    let (_, status) = thane(&d, &["voters", "status", "-format=json"]);
    let status: Value = serde_json::from_str(&status).unwrap();
    for number in 0..12 {
        if number == 4 {
            let leads = |(name, _): &(&str, &Agent)| state(&status, name) == Some("leads");
            [("a", &a), ("b", &b), ("c", &c)]
                .into_iter()
                .find(leads)
                .unwrap()
                .1
                .signal("KILL");
        }
        let (is_done, all) = try_command(&d, &["publish", "trades", &number.to_string()]);
        assert!(is_done, "{all}");
    }
    let (_, all) = thane(
        &d,
        &[
            "subscribe",
            "trades",
            "-from=oldest",
            "-until-now",
            "-format=json",
        ],
    );
    assert_eq!(all.matches("\"ordered_by\"").count(), 12, "{all}");
}

#[test]
fn losing_the_only_voters_disk_needs_an_operator_and_numbers_keep_increasing() {
    let fence = recover_lost_disk("-above=2000000");
    assert!(
        fence > 10_u64.pow(15),
        "the lost tokens may have had 16 digits: {fence}"
    );
}

#[test]
fn a_recovery_above_a_backups_revision_keeps_fencing_tokens_short() {
    let fence = recover_lost_disk("-above=20000000000000");
    assert!(
        (20_000_000_000_001..10_u64.pow(14)).contains(&fence),
        "{fence}"
    );
}

/// Recovers a cluster whose only voter has lost its disk, and returns the next fencing token.
fn recover_lost_disk(above: &str) -> u64 {
    let folders = Folders::new();
    let data_dir = format!("-data-dir={}", folders.of("a"));
    let flags = ["-voters=a", &data_dir];
    let voter = |seed: Option<&Agent>| agent("a", seed, &flags);
    let mut a = voter(None);
    let b = agent("b", Some(&a), &["-voters=a"]);
    wait_for_status(&b, |status| status["works"] == true);
    assert!(thane(&b, &["topics", "create", "ledger", "-order=total"]).0);
    for number in ["one", "two"] {
        assert!(thane(&b, &["publish", "ledger", number]).0);
    }
    // When a publish is acknowledged, only the voter is guaranteed to have the message, and its
    // disk is about to be lost.
    assert_eq!(
        thane(&b, &["subscribe", "ledger", "-from=oldest", "-until-now"]).1,
        "one\ntwo\n"
    );
    a.kill();
    fs::remove_dir_all(folders.of("a")).unwrap();
    let mut a = voter(Some(&b));
    wait_for_topic(&a, "ledger");
    let lost = "the voters have lost their disks";
    for agent in [&a, &b] {
        // The error has no number until the voter has discarded the log that it had just started.
        let publish = ["publish", "ledger", "three"];
        let (is_done, all) = wait_for_output(agent, &publish, "-above=2000000");
        assert!(!is_done && all.contains(lost), "{all}");
        assert!(!try_command(agent, &["voters", "status"]).0);
        assert!(try_command(agent, &["doctor"]).1.contains(lost));
    }
    assert_eq!(
        wait_for_output(
            &a,
            &[
                "subscribe",
                "ledger",
                "-from=oldest",
                "-count=2",
                "-timeout=10s"
            ],
            "two"
        )
        .1,
        "one\ntwo\n"
    );

    a.kill();
    let folder = folders.of("a");
    let (is_done, all) = try_command(&b, &["voters", "recover", "-node=a", above, &folder]);
    assert!(
        is_done && all.contains("thane topics trust \"(order)\""),
        "{all}"
    );
    // A join fails until b has followed the recovery, so a single attempt is not enough.
    let seed = format!("-retry-join={}", b.address("Bind addr"));
    let a = agent(
        "a",
        None,
        &[flags[0], flags[1], &seed, "-retry-interval=1s"],
    );
    wait_for_status(&a, |status| status["works"] == true);
    // No other member trusts the voter's new key yet, and publishers on those members are warned
    // about it.
    let (is_done, all) = wait_for_output(
        &b,
        &["publish", "ledger", "unheard"],
        "does not trust their new key",
    );
    assert!(!is_done, "{all}");
    assert!(try_command(&b, &["topics", "trust", "(order)"]).0);
    let (is_done, all) = try_command(&b, &["publish", "ledger", "three"]);
    assert!(is_done, "{all}");
    wait_for("the same messages at a and b", || {
        let [at_a, at_b] = [&a, &b].map(|agent| {
            thane(
                agent,
                &["subscribe", "ledger", "-from=oldest", "-until-now"],
            )
            .1
        });
        let is_complete = at_a.starts_with("one\ntwo\nunheard\n") && at_a.ends_with("\nthree\n");
        ensure!(
            is_complete && at_a == at_b,
            "a has {at_a:?}, and b has {at_b:?}"
        );
        Ok(())
    });
    assert!(
        !try_command(&a, &["voters", "recover", "-node=a", "-above=7", &folder]).0,
        "total order is available now"
    );
    let (_, fence) = thane(
        &a,
        &["lock", "-wait=30s", "job", "--", "printenv", "THANE_FENCE"],
    );
    fence.trim().parse().unwrap()
}

#[test]
fn a_voter_that_was_left_out_of_a_rebuild_is_recovered_only_by_force() {
    let start = |folders: &Folders| {
        let a = folders.start("a", None);
        let others = ["b", "c"].map(|name| folders.start(name, Some(&a)));
        wait_for_status(&a, |status| status["works"] == true);
        thane(&a, &["lock", "-wait=30s", "job", "--", "true"]);
        (a, others)
    };
    let [old, new] = [Folders::new(), Folders::new()];
    let original = start(&old);
    let (rebuilt, _others) = start(&new);
    drop(original);

    let mut left_out = old.start("a", None);
    let (is_joined, all) = try_command(&left_out, &["join", &rebuilt.address("Bind addr")]);
    assert!(!is_joined && all.contains("two clusters"), "{all}");
    left_out.wait_for("has met another cluster");
    left_out.kill();

    let folder = old.of("a");
    let recover =
        |flags: &[&str]| try_command(&rebuilt, &[&["voters", "recover", &folder], flags].concat());
    let before = recover(&["-look"]);
    let (is_done, all) = recover(&["-node=a"]);
    assert!(!is_done && all.contains("two holders"), "{all}");
    assert_eq!(recover(&["-look"]), before, "the log is unchanged");
    assert!(recover(&["-node=a", "-force"]).0);
}

#[test]
fn a_voter_that_has_lost_its_name_is_not_recovered() {
    let folders = Folders::new();
    let a = folders.start("a", None);
    let others = ["b", "c"].map(|name| folders.start(name, Some(&a)));
    wait_for_status(&a, |status| status["works"] == true);
    let namesake = agent("a", None, &[]);
    let witness = agent("witness", Some(&namesake), &[]);
    namesake.wait_for("EventMemberJoin: witness");
    drop(others);

    try_command(&a, &["join", &namesake.address("Bind addr")]);
    let (_, log) = a.wait();
    assert!(log.contains("already has this name"), "{log}");
    let (is_done, all) = try_command(
        &witness,
        &["voters", "recover", "-node=a", &folders.of("a")],
    );
    assert!(!is_done && all.contains("two holders"), "{all}");
}

#[test]
fn a_recovery_under_another_name_must_be_deliberate() {
    let folders = Folders::new();
    let folder = folders.of("a");
    let mut a = agent("a", None, &["-voters=a", &format!("-data-dir={folder}")]);
    let b = agent("b", Some(&a), &["-voters=a"]);
    wait_for_status(&a, |status| status["works"] == true);
    let recover =
        |flags: &[&str]| try_command(&b, &[&["voters", "recover", &folder], flags].concat());
    assert!(recover(&["-look"]).1.contains("stop that agent"));
    a.kill();

    let before = recover(&["-look"]);
    let (is_done, all) = recover(&["-node=aa"]);
    assert!(
        !is_done && all.contains("belongs to voter 'a', not 'aa'"),
        "{all}"
    );
    assert_eq!(recover(&["-look"]), before, "the log is unchanged");
    assert!(recover(&["-node=a"]).0);
    assert!(recover(&["-node=aa", "-rename"]).0);
    assert!(recover(&["-node=a"]).1.contains("belongs to voter 'aa'"));
}

#[test]
fn doctor_reports_a_log_from_before_a_recovery() {
    let folders = Folders::new();
    let mut a = folders.start("a", None);
    let others = ["b", "c"].map(|name| folders.start(name, Some(&a)));
    wait_for_output(&others[0], &["lock", "job", "--", "echo", "ran"], "ran\n");
    wait_for_output(&a, &["lock", "job", "--", "echo", "ran"], "ran\n");
    for mut other in others {
        other.kill();
    }
    a.kill();
    let (is_done, output) = try_command(&a, &["voters", "recover", "-node=a", &folders.of("a")]);
    assert!(is_done, "{output}");

    let a = folders.start("a", None);
    let b = folders.start("b", Some(&a));
    wait_for_output(&b, &["doctor"], "replaced/log.1");
    thane(&a, &["voters", "add", "b"]);
}

#[test]
fn a_working_quorum_gives_up_newer_writes_only_by_force() {
    let folders = Folders::new();
    let a = folders.start("a", None);
    let [b, mut c] = ["b", "c"].map(|name| folders.start(name, Some(&a)));
    let put = |agent, value| {
        wait_for("a write", || {
            let (is_done, all) = thane(agent, &["kv", "-consistent", "put", "color", value]);
            ensure!(is_done, "{all}");
            Ok(())
        });
    };
    let get = ["kv", "-consistent", "get", "color"];
    wait_for_status(&a, |status| status["works"] == true);
    put(&a, "old");
    // A voter can apply a write before it has synced it, so c may lose the second.
    put(&a, "old");
    wait_for_output(&c, &get, "old");
    c.kill();
    wait_for_status(&a, |status| state(status, "c") == Some("unreachable"));
    put(&a, "newer");
    thane(&a, &["voters", "recover", "-node=c", &folders.of("c")]);
    let c = folders.start("c", None);

    // Returns the word after this command in the doctor's advice.
    let advice = |agent: &Agent, command: &str| {
        wait_for(command, || {
            try_command(&c, &["join", &a.address("Bind addr")]);
            let (_, report) = try_command(agent, &["doctor", "-format=json"]);
            ensure!(report.contains(command), "{report}");
            let rest = report.split(command).nth(1).unwrap_or_default();
            Ok(rest
                .split(['\'', ','])
                .next()
                .unwrap_or_default()
                .to_owned())
        })
    };
    let recovered = advice(&c, "voters adopt -force ");
    let old = advice(&c, "a has Raft log ");
    let (_, report) = thane(&c, &["voters", "adopt", &old]);
    assert!(report.contains("have a quorum"), "{report}");
    // Only the first voter to refuse the recovery announces it. The other copies the refusal.
    a.wait_until("a stored refusal", |log| {
        log.contains("does not follow c's recovered") || log.contains("has refused it before")
    });
    wait_for_output(&b, &get, "newer");

    assert_eq!(advice(&a, "voters adopt -force "), recovered);
    let (_, report) = thane(&a, &["voters", "adopt", "-force", &recovered]);
    assert!(report.contains("Voter 'a' has at least"), "{report}");
    for agent in [&a, &b] {
        wait_for_output(agent, &get, "old");
    }
}

#[test]
fn a_copy_of_a_running_member_changes_nothing() {
    let folders = Folders::new();
    let a = agent("a", None, &[]);
    let original = agent("m", Some(&a), &[]);
    thane(&original, &["kv", "put", "color", "blue"]);
    let copy = agent("m", None, &[&format!("-data-dir={}", folders.of("copy"))]);
    thane(&copy, &["kv", "put", "color", "red"]);

    try_command(&copy, &["join", &a.address("Bind addr")]);
    assert!(copy.wait().1.contains("already has this name"));
    for agent in [&a, &original] {
        assert_eq!(try_command(agent, &["kv", "get", "color"]).1.trim(), "blue");
    }
}

#[test]
fn topics_stay_current_on_the_side_with_the_quorum() {
    let folders = Folders::new();
    let data = format!("-data-dir={}", folders.of("a"));
    let a = agent("a", None, &["-voters=a", &data]);
    wait_for_output(&a, &["voters"], "leader");
    let mut b = agent("b", Some(&a), &[]);
    thane(&a, &["topics", "create", "news"]);
    wait_for_topic(&b, "news");
    b.kill();
    let log = a.wait_for("EventMemberFailed: b");
    assert!(!log.contains("topics is stale"), "{log}");
}

#[test]
fn a_stalled_member_keeps_its_name() {
    let folders = Folders::new();
    let data = format!("-data-dir={}", folders.of("a"));
    let a = agent("a", None, &["-voters=a", &data]);
    wait_for_output(&a, &["voters"], "leader");
    // The log has its ID by the first write.
    thane(&a, &["kv", "put", "-consistent", "color", "blue"]);
    let original = agent("b", Some(&a), &[]);
    original.signal("STOP");
    let copy = Agent::start(&["-node=b", &format!("-join={}", a.address("Bind addr"))]);
    copy.wait_for("checking whether it is still running");
    // Longer than a host that has moved must be silent.
    std::thread::sleep(std::time::Duration::from_secs(3));
    original.signal("CONT");
    let (status, log) = copy.wait();
    assert!(
        !status.success() && !log.contains("no longer responds"),
        "{log}"
    );
}
