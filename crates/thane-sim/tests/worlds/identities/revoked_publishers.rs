//! What becomes of a publisher's messages after it is revoked.

use bytes::Bytes;
use thane_core::identity::{Mode, Refusal, Role, close_token_keeping_messages};
use thane_core::topics::command::{StartAt, TopicAnswer, TopicCommand};
use thane_core::topics::limits::{TURN_BYTES_MAX, TURN_ENDORSEMENTS_MAX};
use thane_core::topics::{Delivery, GapReason};
use thane_sim::{Crash, Quality};

use super::cluster::{Cluster, SECOND, TOPIC, host, name, with_topics};

const REVOKED: usize = 2;
/// Enough messages to fill several anti-entropy messages.
const LARGE_MESSAGES: u64 = 12;

/// Returns the payloads of the messages, and the number of messages in gaps by the revoked
/// publisher.
fn read(cluster: &mut Cluster, at: usize) -> (Vec<Bytes>, u64) {
    let read = TopicCommand::Read {
        topic: TOPIC.to_owned(),
        from: StartAt::Oldest,
        count: 1000,
        bytes: 8 << 20,
    };
    let TopicAnswer::Read { items, .. } = cluster.topics(at, read) else {
        panic!("a read has another result")
    };
    let mut payloads = Vec::new();
    let mut lost = 0;
    for item in items {
        match item {
            Delivery::Message { payload, .. } => payloads.push(payload),
            Delivery::Gap {
                sender: Some(sender),
                count,
                why: GapReason::Lost,
            } if *sender.member == name(REVOKED) => {
                lost += count;
            }
            other @ Delivery::Gap { .. } => panic!("unexpected: {other:?}"),
        }
    }
    (payloads, lost)
}

fn join_late(cluster: &mut Cluster) -> usize {
    let late = cluster.add("late", Role::Member);
    cluster.start(late, Mode::Required);
    cluster.join(late, 0);
    late
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_new_member_reports_them_as_a_gap_and_gets_all_later_messages() {
    for order in ["none", "sender", "causal"] {
        let mut cluster = Cluster::new(&[Mode::Required; 3], with_topics);
        let settings =
            [("token", "ed25519"), ("order", order)].map(|(key, value)| (key.into(), value.into()));
        cluster.topics(
            0,
            TopicCommand::Create {
                name: TOPIC.to_owned(),
                settings: settings.into(),
            },
        );
        cluster.world.run_for(5 * SECOND);
        for _ in 0..LARGE_MESSAGES {
            cluster.publish(REVOKED, vec![7; TURN_BYTES_MAX / 4]);
            cluster.world.run_for(SECOND);
        }
        cluster.revoke(REVOKED);
        cluster.publish(1, "later");
        cluster.world.run_for(5 * SECOND);

        let late = join_late(&mut cluster);
        cluster.world.run_for(20 * SECOND);
        let expected = (vec![Bytes::from("later")], LARGE_MESSAGES);
        assert_eq!(read(&mut cluster, late), expected, "{order}");
        assert_eq!(
            read(&mut cluster, 0).0.len() as u64,
            LARGE_MESSAGES + 1,
            "the others keep their copies"
        );

        // The difference is settled, even across a restart.
        cluster.world.crash(host(late), Crash::Process);
        cluster.start(late, Mode::Required);
        cluster.join(late, 0);
        cluster.world.run_for(120 * SECOND);
        assert_eq!(
            cluster.node(late).counters().topic_posts_doubted,
            0,
            "{order}"
        );
        assert_eq!(read(&mut cluster, late), expected, "{order}");
    }
}

#[test]
fn a_member_that_has_skipped_them_does_not_hide_them_from_the_next() {
    let mut cluster = Cluster::new(&[Mode::Required; 3], with_topics);
    cluster.create_topic("token", "ed25519");
    cluster.publish(REVOKED, "unverifiable");
    cluster.world.run_for(2 * SECOND);
    cluster.revoke(REVOKED);
    for number in 0..6 {
        let late = cluster.add(&format!("late-{number}"), Role::Member);
        cluster.start(late, Mode::Required);
        cluster.join(late, if number == 0 { 0 } else { late - 1 });
        cluster.world.run_for(40 * SECOND);
        assert_eq!(read(&mut cluster, late), (Vec::new(), 1), "late-{number}");
    }
}

#[test]
fn a_new_holder_of_the_name_publishes_as_usual() {
    let mut cluster = Cluster::new(&[Mode::Required; 3], with_topics);
    cluster.create_topic("token", "ed25519");
    cluster.publish(REVOKED, "with the revoked key");
    cluster.world.run_for(2 * SECOND);
    cluster.revoke(REVOKED);
    cluster.world.run_for(2 * SECOND);
    cluster.world.crash(host(REVOKED), Crash::Process);
    cluster.reinstall(REVOKED, Mode::Required);
    cluster.join(REVOKED, 0);
    cluster.world.run_for(5 * SECOND);
    cluster.publish(REVOKED, "with the new key");

    let late = join_late(&mut cluster);
    cluster.world.run_for(20 * SECOND);
    assert_eq!(read(&mut cluster, late).0, ["with the new key"]);
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn publishers_that_are_merely_down_are_not_skipped() {
    const PUBLISHERS: usize = TURN_ENDORSEMENTS_MAX + 6;
    let mut cluster = Cluster::empty(1, Quality::good(), with_topics);
    let token = cluster.token("m*", Role::Member);
    for at in 0..PUBLISHERS {
        cluster.add_with(&name(at), token.clone());
        cluster.start(at, Mode::Required);
        cluster.join(at, 0);
    }
    cluster.expect_whole(10 * SECOND);
    cluster.create_topic("token", "ed25519");
    (0..PUBLISHERS).for_each(|at| cluster.publish(at, "hello"));
    cluster.world.run_for(5 * SECOND);
    (1..PUBLISHERS).for_each(|at| cluster.world.crash(host(at), Crash::Process));
    cluster.world.run_for(180 * SECOND);

    let late = join_late(&mut cluster);
    cluster.world.run_for(20 * SECOND);
    assert_eq!(
        read(&mut cluster, late),
        (vec![Bytes::from("hello"); PUBLISHERS], 0)
    );
}

#[test]
fn a_closed_token_keeps_only_the_messages_of_its_listed_publishers_that_are_not_revoked() {
    for (is_listed, is_revoked) in [(true, false), (false, false), (true, true)] {
        let mut cluster = Cluster::new(&[Mode::Required; 3], with_topics);
        cluster.create_topic("token", "ed25519");
        cluster.publish(REVOKED, "before");
        cluster.world.run_for(2 * SECOND);
        cluster.world.crash(host(REVOKED), Crash::Process);
        let publishers = cluster.node(0).publisher_identities();
        let [publisher] = &publishers[..] else {
            panic!("{publishers:?}")
        };
        let listed = is_listed.then_some((publisher.name.as_str(), &publisher.key));
        let closing =
            close_token_keeping_messages(&cluster.operator, &publisher.token, [], listed, 1);
        cluster.submit(0, vec![closing.unwrap()]);
        if is_revoked {
            cluster.revoke(REVOKED);
        }

        let late = join_late(&mut cluster);
        cluster.world.run_for(20 * SECOND);
        let expected = if is_listed && !is_revoked {
            (vec![Bytes::from("before")], 0)
        } else {
            (Vec::new(), 1)
        };
        assert_eq!(
            read(&mut cluster, late),
            expected,
            "listed: {is_listed}, revoked: {is_revoked}"
        );

        cluster.start(REVOKED, Mode::Required);
        cluster.join(REVOKED, 0);
        cluster.world.run_for(SECOND);
        let reason = if is_revoked {
            Refusal::Revoked
        } else {
            Refusal::TokenClosed
        };
        assert_eq!(
            cluster.node(REVOKED).exclusion().map(|it| it.reason),
            Some(reason)
        );
    }
}
