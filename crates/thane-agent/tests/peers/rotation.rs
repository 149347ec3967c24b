//! Key rotation in a running mixed cluster. No live member is locked out, and a member that was
//! down can rejoin.

use crate::encryption::tolerate_refusals;
use crate::harness::{
    Agent, Answer, BOTH, Cluster, Kind, Load, Profile, statuses_through, with_cluster,
};
use crate::moving::wait_for_events;

/// Keys of 32 bytes, in base64.
pub(crate) const KEYS: [&str; 5] = [
    "dGhpcnR5LXR3byBieXRlcyBmb3IgdGhlc2UgdGVzdHM=",
    "YW4gb3RoZXIga2V5IG9mIHRoaXJ0eS10d28gYnl0ZXM=",
    "YSB0aGlyZCBrZXkgb2YgdGhpcnR5LXR3byBieXRlcyE=",
    "Zm91cnRoIGtleSBvZiAzMiBieXRlcyBmb3IgdGVzdHM=",
    "ZmlmdGgga2V5IHRoYXQgaGFzIDMyIGJ5dGVzIGFzIHQ=",
];

/// Starts two machines of each kind in one cluster, all with this key in their keyrings.
fn mixed_cluster(cluster: &Cluster, key: &str) -> Vec<Agent> {
    cluster.tolerate_lost_members();
    // A client that has all responses disconnects before the query ends.
    cluster.tolerate("[ERR] agent.ipc: Failed to stream ");
    let machines: Vec<Agent> = (0..4)
        .map(|number| {
            let kind = BOTH[number % 2];
            let machine = cluster.machine(kind, &format!("{}-{number}", kind.word()));
            machine.keyring(&[key]).snapshot().start()
        })
        .collect();
    for machine in &machines[1..] {
        machine.join(&machines[0]);
    }
    cluster.wait_until_settled(&machines.iter().collect::<Vec<_>>());
    machines
}

/// Runs one step of a rotation. Like an operator, it retries if a busy member did not respond in
/// time.
pub(crate) fn step(
    cluster: &Cluster,
    agent: &Agent,
    program: Kind,
    flags: &str,
    key: &str,
) -> Answer {
    let arguments: Vec<&str> = ["keys"]
        .into_iter()
        .chain(flags.split(' '))
        .chain([key])
        .collect();
    cluster.wait_for("the key to change on all members", || {
        let answer = agent.cli(program, &arguments);
        if answer.code == Some(0) {
            Ok(answer)
        } else {
            Err(format!("{answer:?}"))
        }
    })
}

/// Waits until each of `machines` has exactly these keys in its file, with the primary key first.
pub(crate) fn wait_for_keys(cluster: &Cluster, machines: &[&Agent], keys: &[&str]) {
    for machine in machines {
        cluster.wait_for("the keyring file", || {
            let found = machine.keyring();
            if found == keys {
                Ok(())
            } else {
                Err(format!("{} has {found:?}", machine.name()))
            }
        });
    }
}

/// Crashes the machine's agent once its snapshot lists the other members, so that it can rejoin
/// them after a restart. Waits until they have detected the failure.
///
/// Queries are paused in the meantime. In a cluster this small, Serf sends only four copies of a
/// message, including those that go to dead members.
fn crash(cluster: &Cluster, load: &Load, machine: &Agent, others: &[&Agent]) {
    cluster.wait_for("the snapshot to list all members", || {
        machine.remembers(others)
    });
    load.expect_answers(None);
    cluster.wait_until_told("query_queue", others);
    machine.kill();
    cluster.wait_for_members(others, &members_without(machine, others));
    load.expect_answers(Some(others.len()));
}

/// Returns the member list that `others` should have once this machine has failed.
fn members_without<'a>(machine: &'a Agent, others: &[&'a Agent]) -> Vec<(&'a str, &'static str)> {
    let live = others.iter().map(|other| (other.name(), "alive"));
    live.chain([(machine.name(), "failed")]).collect()
}

/// Waits until all members have responded to `count` more queries.
fn wait_for_queries(cluster: &Cluster, load: &Load, count: usize) {
    let enough = load.queries() + count;
    cluster.wait_for("all members to respond to queries", || {
        load.check();
        if load.queries() >= enough {
            Ok(())
        } else {
            Err(format!("{} of {enough}", load.queries()))
        }
    });
}

/// Checks that no handler ever saw one of `machines` fail.
#[track_caller]
fn check_nobody_failed(machines: &[&Agent]) {
    for watcher in machines {
        for (event, name) in watcher.noted_member_events() {
            let is_live = machines.iter().any(|machine| machine.name() == name);
            assert!(
                !is_live || event != "member-failed",
                "{name} failed for {}",
                watcher.name()
            );
        }
    }
}

#[test]
fn keys_are_rotated_from_every_side_under_load_without_disruption() {
    with_cluster(Profile::Lan, |cluster| {
        let machines = mixed_cluster(cluster, KEYS[0]);
        let all: Vec<&Agent> = machines.iter().collect();
        let load = Load::start(&all);
        load.expect_answers(Some(4));
        let drivers = [
            (&machines[0], Kind::Thane),
            (&machines[1], Kind::Serf),
            (&machines[2], Kind::Serf),
            (&machines[3], Kind::Thane),
        ];
        for ((agent, program), keys) in drivers.into_iter().zip(KEYS.windows(2)) {
            let old = keys[0];
            let new = keys[1];
            step(cluster, agent, program, "-install", new);
            wait_for_keys(cluster, &all, &[old, new]);
            step(cluster, agent, program, "-use", new);
            wait_for_keys(cluster, &all, &[new, old]);
            wait_for_queries(cluster, &load, 1);
            step(cluster, agent, program, "-remove", old);
            wait_for_keys(cluster, &all, &[new]);
        }
        wait_for_queries(cluster, &load, 1);
        wait_for_events(cluster, &all, &load.finish());
        check_nobody_failed(&all);
        cluster.wait_until_all_alive(&all);
    });
}

/// A member that has only the old key is down while the others rotate to a new key, and then
/// returns.
fn sf_579_a_member_returns(kind: Kind) {
    with_cluster(Profile::Lan, |cluster| {
        tolerate_refusals(cluster);
        for text in [
            "[WARN] serf: Failed to re-join",
            "have missed the key change",
            // While the agent is alone, its gossip queue fills up because it has no peers to send
            // to.
            "the event queue holds",
            "[WARN] memberlist: dropped a packet from ",
            "[WARN] memberlist: Refuting an alive message for ",
            "[WARN] memberlist: refuting an announcement that this node did not make",
        ] {
            cluster.tolerate(text);
        }
        let machines = mixed_cluster(cluster, KEYS[0]);
        let (away, live): (Vec<&Agent>, Vec<&Agent>) = {
            let at = machines
                .iter()
                .rposition(|machine| machine.kind() == kind)
                .expect("one of each kind");
            let is_away = |machine: &&Agent| machine.name() == machines[at].name();
            machines.iter().partition(is_away)
        };
        let away = away[0];
        let all: Vec<&Agent> = machines.iter().collect();
        let load = Load::start(&live);
        crash(cluster, &load, away, &live);

        // The live members rotate the key. Each step names the members that were skipped.
        let [old, new] = [KEYS[0], KEYS[1]];
        for flag in ["-install", "-use"] {
            let answer = step(cluster, live[0], Kind::Thane, flag, new);
            assert!(
                answer
                    .stderr
                    .contains(&format!("Skipped failed members: {}. ", away.name())),
                "{answer:#?}"
            );
        }
        wait_for_keys(cluster, &live, &[new, old]);
        wait_for_keys(cluster, &[away], &[old]);

        // With only the old key, the member cannot rejoin, and does not disturb the others.
        away.start();
        wait_for_queries(cluster, &load, 2);
        assert_eq!(
            statuses_through(Kind::Thane, away),
            Ok(vec![(away.name().to_owned(), "alive".to_owned())])
        );
        cluster.wait_for_members(&live, &members_without(away, &live));

        // First remedy: add the new key to the member's keyring before it starts.
        away.signal("TERM");
        away.wait_for_end();
        away.write_keyring(&[new, old]);
        away.start();
        cluster.wait_until_all_alive(&all);
        step(cluster, away, kind.other(), "-remove", old);
        wait_for_keys(cluster, &all, &[new]);

        // The member misses a whole rotation, including the removal of the old key.
        let [old, new] = [KEYS[1], KEYS[2]];
        crash(cluster, &load, away, &live);
        for (flag, key) in [("-install", new), ("-use", new), ("-remove", old)] {
            step(cluster, live[1], live[1].kind(), flag, key);
        }
        wait_for_keys(cluster, &live, &[new]);

        // Second remedy, which leaves the member's files alone: the others switch back to the old
        // key until it has rejoined.
        for flag in ["-install", "-force -use"] {
            step(cluster, live[0], Kind::Thane, flag, old);
        }
        // Serf would obey a key removal that is still being gossiped when it returns.
        cluster.wait_until_told("query_queue", &live);
        away.start();
        cluster.wait_until_all_alive(&all);
        for (flag, key) in [("-install", new), ("-use", new), ("-remove", old)] {
            step(cluster, live[2], Kind::Thane, flag, key);
        }
        wait_for_keys(cluster, &all, &[new]);

        cluster.wait_until_all_alive(&all);
        wait_for_queries(cluster, &load, 1);
        let sent = load.finish();
        wait_for_events(cluster, &live, &sent);
        check_nobody_failed(&live);
    });
}

#[test]
fn sf_579_a_thane_member_that_was_down_during_a_rotation_gets_back_in() {
    sf_579_a_member_returns(Kind::Thane);
}

#[test]
fn sf_579_a_serf_member_that_was_down_during_a_rotation_gets_back_in() {
    sf_579_a_member_returns(Kind::Serf);
}
