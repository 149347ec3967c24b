//! Joining, migrating, revoking, and the failures that a member with an identity survives.

use thane_core::identity::{JoinToken, Mode, Refusal, Role, Standing, close_token, revoke_member};
use thane_core::operator::checkpoint::{Plan, Scope};
use thane_core::operator::command::OperatorCommand;
use thane_core::operator::{self, SigningKey};
use thane_core::topics::command::{TopicAnswer, TopicCommand};
use thane_core::topics::keys::Trust;
use thane_core::{Cause, Config, Event, Output, Status};
use thane_sim::{Crash, Latency, Quality, World};

use super::cluster::{Cluster, Log, SECOND, host, name, with_gossip_key, with_topics};

pub(super) fn has_failures(cluster: &Cluster) -> bool {
    cluster
        .world
        .observer()
        .0
        .iter()
        .any(|(_, output)| matches!(output, Output::Event(Event::Failed(_))))
}

fn last_refusal(cluster: &Cluster, at: usize) -> Option<Refusal> {
    cluster
        .node(at)
        .identity_report()
        .unwrap()
        .last_refusal
        .map(|refusal| refusal.reason)
}

/// Checks that packets get through for a while, so that no probe needs TCP.
pub(super) fn expect_datagrams(cluster: &mut Cluster) {
    let dials = |cluster: &Cluster| {
        let nodes = cluster
            .world
            .hosts()
            .filter_map(|host| cluster.world.node(host));
        nodes
            .map(|node| node.counters().probes_answered_by_tcp_only + node.counters().probes_failed)
            .sum::<u64>()
    };
    let before = dials(cluster);
    cluster.world.run_for(10 * SECOND);
    assert_eq!(dials(cluster), before, "{}", cluster.describe());
}

#[test]
fn every_member_learns_the_key_token_and_role_of_every_other() {
    let mut cluster = Cluster::new(&[Mode::Required; 4], |_| ());
    expect_datagrams(&mut cluster);
    for at in 0..4 {
        let report = cluster.node(at).identity_report().unwrap();
        let expected = cluster.identities.iter().map(|identity| {
            let credential = identity.credential();
            Standing::Valid {
                key: credential.key(),
                token: credential.token(),
                role: credential.grant().role(),
            }
        });
        assert!(
            report
                .members
                .iter()
                .map(|member| member.standing)
                .eq(expected),
            "{report:?}"
        );
        assert_eq!(
            (
                report.tokens.len(),
                report.own_refusal,
                cluster.node(at).role_of("m1")
            ),
            (4, None, Some(Role::Locks))
        );
        assert!(
            !cluster
                .outputs(at)
                .any(|output| matches!(output, Output::Dial { .. }))
        );
    }
}

#[test]
fn a_join_ends_with_the_whole_member_list_although_every_token_is_new() {
    let mut cluster = Cluster::new(&[Mode::Required; 6], |_| ());
    let new = cluster.add("new", Role::Member);
    cluster.start(new, Mode::Required);
    cluster.join(new, 3);
    while !cluster
        .outputs(new)
        .any(|output| matches!(output, Output::Done { .. }))
    {
        cluster.world.step();
    }
    assert_eq!(cluster.node(new).roles().count(), 7);
    cluster.expect_whole(2 * SECOND);
}

#[test]
fn a_migration_and_its_reversal_fail_no_member() {
    let mut cluster = Cluster::new(&[Mode::Off; 4], with_gossip_key);
    for (mode, needs_restart) in [
        (Mode::Optional, true),
        (Mode::Required, false),
        (Mode::Optional, false),
        (Mode::Off, true),
    ] {
        for at in 0..4 {
            if needs_restart {
                cluster.start(at, mode);
            } else {
                cluster.world.set_identity_mode(host(at), mode);
            }
            cluster.world.run_for(3 * SECOND);
            let event = format!("{mode} {needs_restart} {at}");
            cluster.send_event(at, &event);
            expect_datagrams(&mut cluster);
            assert!(
                (0..4).all(|other| cluster.has_event(other, &event)),
                "{event}"
            );
        }
    }
    assert!(!has_failures(&cluster), "{}", cluster.describe());
}

#[test]
fn a_member_without_an_identity_never_sees_tls() {
    let mut cluster = Cluster::new(
        &[Mode::Off, Mode::Optional, Mode::Optional, Mode::Optional],
        with_gossip_key,
    );
    cluster.start(2, Mode::Optional);
    cluster.world.run_for(180 * SECOND);
    let counters = cluster.node(0).counters();
    assert_eq!(
        (
            counters.packets_dropped,
            counters.streams_failed,
            counters.messages_dropped
        ),
        (0, 0, 0)
    );
    for at in 1..4 {
        let members = cluster.node(at).identity_report().unwrap().members;
        assert_eq!(members[0].standing, Standing::Missing);
        // The first member dropped the signatures in its state exchanges.
        assert!(
            members[1..]
                .iter()
                .all(|member| matches!(member.standing, Standing::Valid { .. })),
            "{members:?}"
        );
    }
}

#[test]
fn an_optional_member_retries_a_seed_with_tls_with_or_without_a_gossip_key() {
    let keys: [fn(&mut Config); 3] = [
        |_| (),
        with_gossip_key,
        |config| {
            if config.name == "new" {
                with_gossip_key(config);
            }
        },
    ];
    for configure in keys {
        let mut cluster = Cluster::new(&[Mode::Required; 2], configure);
        cluster.world.network_mut().quality.stream_splits = 0.0;
        let new = cluster.add("new", Role::Member);
        cluster.start(new, Mode::Optional);
        cluster.join(new, 0);
        cluster.expect_whole(SECOND);
        assert_eq!(
            (
                cluster.counters(new).fallbacks,
                cluster.counters(0).plain_streams_refused
            ),
            (1, 1)
        );
    }
}

#[test]
fn members_find_a_peer_that_has_turned_its_identity_off_and_forgotten_them() {
    let mut cluster = Cluster::new(&[Mode::Optional; 3], with_gossip_key);
    cluster.reinstall(0, Mode::Off);
    cluster.expect_whole(90 * SECOND);
    assert!(cluster.counters(1).fallbacks + cluster.counters(2).fallbacks > 0);
}

#[test]
fn a_member_comes_back_after_a_restart_a_move_or_the_loss_of_its_disk() {
    let mut cluster = Cluster::new(&[Mode::Required; 4], |_| ());
    for (moves, loses_disk, downtime) in [
        (false, false, 0),
        (false, true, 0),
        (true, false, 0),
        (true, true, 20),
        (false, true, 100),
    ] {
        cluster.world.crash(host(2), Crash::Machine);
        cluster.world.run_for(downtime * SECOND);
        if moves {
            cluster.world.move_host(host(2));
        }
        if loses_disk {
            cluster.reinstall(2, Mode::Required);
        } else {
            cluster.start(2, Mode::Required);
        }
        cluster.join(2, 0);
        cluster.world.run_for(10 * SECOND);
        cluster.expect_whole(SECOND);
        expect_datagrams(&mut cluster);
        let standing = cluster.node(3).identity_report().unwrap().members[2].standing;
        assert!(
            matches!(standing, Standing::Valid { key, .. } if key == cluster.identities[2].credential().key())
        );
    }
}

/// A revocation names the key that other members list, so that key must not be an earlier one.
#[test]
fn a_member_that_missed_a_new_key_with_the_same_incarnation_learns_it() {
    let mut cluster = Cluster::new(&[Mode::Required; 2], |_| ());
    let incarnation = cluster.node(1).local().incarnation;
    cluster.reinstall(1, Mode::Required);
    // The member has no seeds, so that all of its exchanges begin with a digest.
    assert_eq!(cluster.node(1).local().incarnation, incarnation);
    cluster.world.run_for(3 * SECOND);
    let standing = cluster.node(0).identity_report().unwrap().members[1].standing;
    assert!(
        matches!(standing, Standing::Valid { key, .. } if key == cluster.identities[1].credential().key())
    );
}

#[test]
fn a_member_that_was_pushed_to_a_high_incarnation_learns_it_from_its_own_signature() {
    let mut cluster = Cluster::new(&[Mode::Required; 3], |_| ());
    let mut accusation = Vec::new();
    thane_wire::gossip::Suspect {
        incarnation: 1 << 24,
        node: "m1",
        from: "m2",
    }
    .encode(&mut accusation);
    cluster.world.forge_packet(host(2), host(1), &accusation);
    cluster.world.run_for(SECOND);
    cluster.world.crash(host(1), Crash::Process);
    cluster.world.run_for(10 * SECOND);
    cluster.reinstall(1, Mode::Required);
    cluster.join(1, 0);
    cluster.expect_whole(2 * SECOND);
    assert_eq!(cluster.node(1).local().incarnation, (1 << 24) + 2);
}

#[test]
fn of_two_machines_with_one_name_the_newcomer_stops() {
    let mut cluster = Cluster::new(&[Mode::Required; 4], |_| ());
    let twin = cluster.add_with("m2", cluster.tokens[2].clone());
    cluster.identities[twin] = cluster.identities[2].clone();
    cluster.start(twin, Mode::Required);
    cluster.join(twin, 0);
    cluster.world.run_for(30 * SECOND);
    assert!(cluster.world.was_stopped(host(twin)));
    cluster.expect_whole(SECOND);
    assert!(!has_failures(&cluster));
}

fn revocation_spreads(members: usize) {
    let mut cluster = Cluster::new(&vec![Mode::Required; members], |_| ());
    let last = members - 1;
    cluster.revoke(last);
    cluster.world.run_for(2 * SECOND);
    let is_expelled = |output: &Output| matches!(output, Output::Event(Event::Left(it)) if it.cause == Cause::Revoked);
    assert!((0..last).all(|at| cluster.status(at, &name(last)) == Some(Status::Left)));
    assert!(cluster.outputs(0).any(is_expelled));
    cluster.send_event(last, "from outside");
    cluster.send_event(0, "from inside");
    cluster.world.run_for(20 * SECOND);
    assert!(
        (0..last).all(|at| !cluster.has_event(at, "from outside"))
            && !cluster.has_event(last, "from inside")
    );
    assert_eq!(last_refusal(&cluster, last), Some(Refusal::Revoked));
    assert_eq!(
        cluster.node(last).exclusion().map(|it| it.reason),
        Some(Refusal::Revoked)
    );
    assert!((0..last).all(|at| cluster.node(at).exclusion().is_none()));
}

#[test]
fn a_revoked_member_is_cut_off_and_told_why() {
    revocation_spreads(5);
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_revocation_reaches_fifty_members_within_two_seconds() {
    revocation_spreads(50);
}

#[test]
fn a_member_that_missed_a_revocation_learns_of_it_in_its_first_exchange() {
    let mut cluster = Cluster::new(&[Mode::Required; 4], |_| ());
    cluster.world.partition(&[host(2), host(3)]);
    cluster.revoke(3);
    cluster.world.run_for(60 * SECOND);
    assert_eq!(cluster.status(2, "m3"), Some(Status::Alive));
    cluster.world.network_mut().heal();
    cluster.join(2, 0);
    cluster.world.run_for(SECOND / 10);
    assert_eq!(
        [0, 2].map(|at| cluster.status(at, "m3")),
        [Some(Status::Left); 2]
    );
}

#[test]
fn members_that_were_banned_while_away_learn_of_it_from_the_refusal_and_refuse_each_other() {
    let mut cluster = Cluster::new(&[Mode::Required; 4], |_| ());
    for away in [2, 3] {
        cluster.world.crash(host(away), Crash::Machine);
        cluster.revoke(away);
    }
    cluster.world.run_for(60 * SECOND);
    cluster.start(2, Mode::Required);
    cluster.join(2, 0);
    cluster.world.run_for(SECOND);
    let report = cluster.node(2).identity_report().unwrap();
    assert_eq!(
        (report.own_refusal, report.revoked.len()),
        (Some(Refusal::Revoked), 2)
    );

    cluster.start(3, Mode::Required);
    cluster.join(3, 2);
    cluster.world.run_for(SECOND);
    assert_eq!(cluster.status(2, "m3"), None);
    assert_eq!(
        cluster.node(3).identity_report().unwrap().own_refusal,
        Some(Refusal::Revoked)
    );
}

#[test]
fn a_revoked_member_stays_out_after_a_checkpoint_has_forgotten_it() {
    const SERIAL: u64 = 1 << 41;
    let mut cluster = Cluster::new(&[Mode::Required; 4], |_| ());
    cluster.world.crash(host(2), Crash::Machine);
    let key = cluster.identities[3].credential().key();
    let operator = &cluster.operator;
    let revocation = revoke_member(operator, &key, "m3", SERIAL).unwrap();
    let mut known: Vec<_> = cluster
        .tokens
        .iter()
        .map(|token| token.record().clone())
        .collect();
    known.extend((0..65).map(|id| operator.sign("activity", &[id], SERIAL, b"").unwrap()));
    known.push(revocation.clone());
    let in_use = cluster.tokens[..3].iter().map(JoinToken::id).collect();
    let plan = Plan::new(
        &[operator.public_key()],
        &known,
        Scope::Identities { in_use: &in_use },
        SERIAL,
    );
    for records in [vec![revocation], plan.sign(operator).unwrap()] {
        cluster.submit(0, records);
        cluster.world.run_for(2 * SECOND);
    }
    // The member that was away has neither record, and the revoked member still has its identity.
    cluster.start(2, Mode::Required);
    cluster.join(2, 0);
    cluster.world.run_for(SECOND / 10);
    for at in 0..3 {
        cluster.start(3, Mode::Required);
        cluster.join(3, at);
        cluster.world.run_for(SECOND);
        assert_eq!(last_refusal(&cluster, 3), Some(Refusal::TokenClosed));
        let report = cluster.node(at).identity_report().unwrap();
        assert_eq!(
            (
                report.revoked.len(),
                report.tokens.len(),
                report.own_refusal
            ),
            (0, 3, None)
        );
    }
}

#[test]
fn the_name_of_a_revoked_member_is_free_whatever_its_incarnation() {
    let mut cluster = Cluster::new(&[Mode::Required; 4], |_| ());
    for round in 0..20 {
        cluster.world.command(host(3), |node, now| {
            node.set_tags(now, [("round".into(), round.to_string())].into())
        });
    }
    cluster.world.run_for(SECOND);
    cluster.revoke(3);
    cluster.world.run_for(SECOND);
    cluster.world.crash(host(3), Crash::Machine);
    let successor = cluster.add("m3", Role::Locks);
    cluster.start(successor, Mode::Required);
    cluster.join(successor, 1);
    cluster.expect_whole(10 * SECOND);
    cluster.world.run_for(90 * SECOND);
    assert_eq!(
        (cluster.status(0, "m3"), cluster.node(0).role_of("m3")),
        (Some(Status::Alive), Some(Role::Locks))
    );
}

#[test]
fn a_closed_token_keeps_its_members_and_admits_no_others() {
    let mut cluster = Cluster::new(&[Mode::Required; 2], |_| ());
    let token = cluster.token("web-*", Role::Member);
    let [stays, forgotten, late] =
        ["web-1", "web-2", "web-3"].map(|name| cluster.add_with(name, token.clone()));
    for at in [stays, forgotten] {
        cluster.start(at, Mode::Required);
        cluster.join(at, 0);
    }
    cluster.expect_whole(5 * SECOND);
    let key = cluster.identities[stays].credential().key();
    cluster.submit(
        0,
        vec![close_token(&cluster.operator, &token.id(), [("web-1", &key)], 1).unwrap()],
    );
    cluster.world.run_for(2 * SECOND);
    for at in [stays, late] {
        cluster.start(at, Mode::Required);
        cluster.join(at, 1);
    }
    cluster.world.run_for(10 * SECOND);
    let statuses = ["web-1", "web-2", "web-3"].map(|name| cluster.status(1, name));
    assert_eq!(statuses, [Some(Status::Alive), Some(Status::Left), None]);
    assert_eq!(
        [stays, late].map(|at| last_refusal(&cluster, at)),
        [None, Some(Refusal::TokenClosed)]
    );
    let refused = cluster.node(1).identity_report().unwrap().refused_peers;
    assert!(
        refused
            .iter()
            .any(|it| it.name == "web-3" && it.reason == Refusal::TokenClosed),
        "{refused:?}"
    );
}

#[test]
fn a_join_to_the_wrong_cluster_does_not_shut_a_member_out_of_its_own() {
    let mut cluster = Cluster::new(&[Mode::Required; 2], |_| ());
    cluster.operator = SigningKey::from_seed(&[200; 32]).unwrap();
    let stranger = cluster.add("stranger", Role::Member);
    cluster.start(stranger, Mode::Required);
    cluster.join(0, stranger);
    cluster.join(stranger, 0);
    cluster.world.run_for(SECOND / 10);
    assert_eq!(last_refusal(&cluster, 0), Some(Refusal::UntrustedOperator));
    let is_excluded =
        |cluster: &Cluster| [0, stranger].map(|at| cluster.node(at).exclusion().is_some());
    assert_eq!(
        is_excluded(&cluster),
        [false, true],
        "only the member without peers may be the misconfigured one"
    );
    cluster.world.run_for(130 * SECOND);
    assert_eq!(is_excluded(&cluster), [false; 2]);
}

#[test]
fn members_keep_their_credentials_when_the_operator_key_is_replaced() {
    let mut cluster = Cluster::new(&[Mode::Required; 3], |_| ());
    cluster.world.crash(host(2), Crash::Process);
    let old = std::mem::replace(
        &mut cluster.operator,
        SigningKey::from_seed(&[200; 32]).unwrap(),
    );
    let new = cluster.operator.public_key();
    let trust = |cluster: &mut Cluster, keys: &[[u8; 32]]| {
        let command = OperatorCommand::Trust {
            keys: keys.to_vec(),
        }
        .encode();
        for at in 0..2 {
            cluster.world.command(host(at), |node, now| {
                node.command_layer(now, operator::NUMBER, &command)
            });
        }
    };
    trust(&mut cluster, &[old.public_key(), new]);
    let records = cluster.tokens.iter().map(JoinToken::record);
    let signed_again = records
        .map(|it| {
            cluster
                .operator
                .sign(it.kind(), it.id(), 2, it.body())
                .unwrap()
        })
        .collect();
    cluster.submit(0, signed_again);
    cluster.world.run_for(2 * SECOND);
    trust(&mut cluster, &[new]);
    // One member has been down all along, and another has never seen the old key.
    let newcomer = cluster.add("new", Role::Member);
    for at in [2, newcomer] {
        cluster.start(at, Mode::Required);
        cluster.join(at, 1);
    }
    cluster.expect_whole(5 * SECOND);
    expect_datagrams(&mut cluster);
    assert_eq!(cluster.node(2).identity_report().unwrap().own_refusal, None);
}

#[test]
fn members_with_another_label_are_refused() {
    let mut cluster = Cluster::new(&[Mode::Required], |config| {
        config.label.clone_from(&config.name);
    });
    let other = cluster.add("other", Role::Member);
    cluster.start(other, Mode::Required);
    cluster.join(other, 0);
    cluster.world.run_for(SECOND);
    assert_eq!(
        (cluster.status(0, "other"), last_refusal(&cluster, other)),
        (None, Some(Refusal::OtherLabel))
    );
}

#[test]
fn datagram_keys_are_renewed_every_day() {
    let mut cluster = Cluster::new(&[Mode::Required; 2], |config| {
        config.probe_interval = 600 * SECOND;
        config.push_pull_interval = 36_000 * SECOND;
    });
    let kept = |cluster: &Cluster| {
        cluster
            .outputs(0)
            .filter(|it| matches!(it, Output::KeepKeys { .. }))
            .count()
    };
    cluster.world.observer_mut().0.clear();
    cluster.world.run_for(23 * 3600 * SECOND);
    assert_eq!(kept(&cluster), 0);
    cluster.world.run_for(3 * 3600 * SECOND);
    let held = cluster
        .node(0)
        .occupancy()
        .find(|it| it.what == "datagram keys")
        .unwrap()
        .held;
    assert!(
        held > 0 && held == kept(&cluster),
        "only the new keys remain"
    );
    assert_eq!(cluster.node(0).counters().probes_failed, 0);
}

#[test]
fn a_ping_that_waits_for_keys_measures_no_round_trip() {
    let latency = Latency::Uniform {
        from: SECOND / 50,
        to: SECOND / 50,
    };
    let mut cluster = Cluster::empty(
        3,
        Quality {
            latency,
            ..Quality::good()
        },
        |config| {
            config.probe_interval = SECOND / 2;
            config.probe_timeout = SECOND * 2 / 5;
        },
    );
    for at in 0..12 {
        cluster.add(&name(at), Role::Member);
        cluster.start(at, Mode::Required);
        cluster.join(at, 0);
    }
    for _ in 0..100 {
        cluster.world.run_for(SECOND / 20);
        for (at, other) in (0..12).flat_map(|at| (0..12).map(move |other| (at, other))) {
            let round_trip = cluster
                .node(at)
                .last_answer(&name(other))
                .and_then(|answer| answer.rtt);
            assert!(
                round_trip.is_none_or(|rtt| rtt < SECOND / 20),
                "m{at} measured {round_trip:?} to m{other}"
            );
        }
    }
}

#[test]
fn topic_keys_need_no_trust_command_and_reach_late_members() {
    let mut cluster = Cluster::new(&[Mode::Optional; 3], with_topics);
    cluster.create_topic("token", "ed25519");
    cluster.publish(1, "before the switch");
    cluster.world.run_for(5 * SECOND);
    (0..3).for_each(|at| cluster.world.set_identity_mode(host(at), Mode::Required));
    cluster.reinstall(1, Mode::Required);
    cluster.join(1, 0);
    cluster.world.run_for(5 * SECOND);
    cluster.publish(1, "with a new key");
    cluster.world.run_for(5 * SECOND);
    // The only member that remains has to take the endorsements from its disk.
    (0..3).for_each(|at| cluster.world.crash(host(at), Crash::Process));
    let late = cluster.add("late", Role::Member);
    cluster.start(0, Mode::Required);
    cluster.start(late, Mode::Required);
    cluster.join(late, 0);
    cluster.world.run_for(10 * SECOND);
    assert!(
        cluster.has_message(late, "before the switch")
            && cluster.has_message(late, "with a new key")
    );
    let trust = TopicCommand::Trust {
        member: "m1".into(),
        key: Some([9; 32]),
    };
    let refused = cluster
        .world
        .command(host(0), |node, now| node.command_topics(now, trust))
        .unwrap()
        .unwrap_err();
    assert!(
        refused.to_string().starts_with("identities are required"),
        "{refused}"
    );
}

#[test]
fn keys_from_before_a_migration_are_trusted_after_it_without_a_message() {
    let mut cluster = Cluster::new(&[Mode::Off; 3], with_topics);
    cluster.create_topic("token", "ed25519");
    for at in 0..3 {
        cluster.start(at, Mode::Optional);
        cluster.world.run_for(5 * SECOND);
    }
    (0..3).for_each(|at| cluster.world.set_identity_mode(host(at), Mode::Required));
    cluster.world.run_for(2 * SECOND);
    for at in 0..3 {
        let TopicAnswer::Keys(keys) = cluster.topics(at, TopicCommand::Keys) else {
            panic!("there are no keys")
        };
        assert!(
            keys.len() == 3 && keys.iter().all(|key| key.trust == Trust::Trusted),
            "{keys:?}"
        );
    }
}

#[test]
fn a_member_that_missed_an_announcement_is_corrected_when_it_accuses() {
    let mut cluster = Cluster::new(&[Mode::Optional; 2], |config| {
        config.push_pull_interval = 3600 * SECOND;
    });
    cluster.world.partition(&[host(1)]);
    // The switch raises the incarnation, and every copy of that announcement is lost.
    cluster.world.set_identity_mode(host(1), Mode::Required);
    let is_suspected =
        |world: &World<Log>| {
            world.observer().0.iter().any(|(at, output)| {
                *at == 0 && matches!(output, Output::Event(Event::Suspected(_)))
            })
        };
    assert!(cluster.world.run_until(10 * SECOND, is_suspected));
    cluster.world.network_mut().heal();
    cluster.world.run_for(30 * SECOND);
    assert!(!has_failures(&cluster), "{}", cluster.describe());
}
