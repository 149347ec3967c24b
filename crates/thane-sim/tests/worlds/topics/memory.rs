//! The memory budget, and the age that travels with a message.

use thane_sim::Crash;

use super::flood::{BUSY, Flood, SECOND};

const BUDGET: u64 = 1_000_000;
const UNREAD: &str = "unread";

/// A cluster with disks, in which these members have a small budget.
fn cluster(members: usize, small: &[usize], settings: &str) -> Flood {
    let mut flood = Flood::new(0, members, |_, _| ());
    for at in 0..members {
        flood.world.add_disk(flood.hosts[at], false);
        if small.contains(&at) {
            flood.world.set_topic_memory(flood.hosts[at], BUDGET);
        }
    }
    flood.start(settings);
    flood.create(UNREAD, settings);
    flood
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn unread_topics_are_evicted_first_and_never_sent_again() {
    let mut flood = cluster(3, &[2], "");
    flood.publish(BUSY, 35, 20_000);
    flood.run_for(SECOND);
    flood.publish(UNREAD, 150, 20_000);
    flood.run_for(10 * SECOND);
    assert!(flood.pressure(2).memory_bytes <= BUDGET);
    assert_eq!(flood.retained(2, BUSY), 35);
    assert_eq!(
        flood.retained(2, UNREAD) + flood.counters(2).topic_messages_evicted,
        150
    );

    flood.world.crash(flood.hosts[2], Crash::Process);
    flood.restart(2, 0);
    flood.run_for(70 * SECOND);
    assert!(flood.counters(2).stream_bytes_received < 20_000);
    assert_eq!(flood.retained(1, UNREAD), 150);
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn an_eviction_makes_no_other_member_skip_anything() {
    let mut flood = cluster(8, &[0, 1, 2, 3, 4, 5], "");
    flood.world.crash(flood.hosts[7], Crash::Process);
    flood.publish(UNREAD, 150, 20_000);
    flood.run_for(10 * SECOND);
    flood.world.crash(flood.hosts[1], Crash::Process);
    flood.restart(1, 0);
    flood.world.pause(flood.hosts[6], 3 * SECOND);
    flood.restart(7, 1);
    flood.wait_until(30 * SECOND, |flood| flood.retained(7, UNREAD) == 150);
}

#[test]
fn messages_that_every_member_has_evicted_become_a_gap() {
    let mut flood = cluster(3, &[0, 1], "");
    flood.run_for(SECOND);
    flood.world.crash(flood.hosts[2], Crash::Process);
    flood.publish(BUSY, 150, 20_000);
    flood.run_for(10 * SECOND);
    flood.restart(2, 0);
    flood.wait_until(40 * SECOND, |flood| {
        flood.subscribers[2].messages + flood.subscribers[2].skipped == 150
    });
    assert!(flood.subscribers[2].messages >= flood.retained(1, BUSY));
}

#[test]
fn unconfirmed_messages_are_kept_and_publishing_fails_instead() {
    let mut flood = cluster(2, &[0], "");
    flood.world.crash(flood.hosts[1], Crash::Process);
    flood.wait_until(20 * SECOND, |flood| {
        flood.try_publish(0, BUSY, 20_000).is_err()
    });
    flood.world.crash(flood.hosts[0], Crash::Process);
    flood.restart(0, 1);
    assert!(flood.pressure(0).is_full);
    assert_eq!(flood.retained(0, BUSY), flood.published);

    flood.restart(1, 0);
    flood.delivered_to([1], 30 * SECOND);
    flood.wait_until(5 * SECOND, |flood| {
        flood.try_publish(0, BUSY, 20_000) == Ok(true)
    });
}

#[test]
fn a_smaller_budget_applies_to_the_stored_messages() {
    let mut flood = cluster(2, &[], "");
    flood.publish(UNREAD, 150, 20_000);
    flood.run_for(10 * SECOND);
    flood.world.crash(flood.hosts[1], Crash::Process);
    flood.world.set_topic_memory(flood.hosts[1], BUDGET);
    flood.restart(1, 0);
    assert!(flood.pressure(1).memory_bytes <= BUDGET);
    flood.run_for(10 * SECOND);
    assert!(flood.world.rows(flood.hosts[1]).bytes() <= BUDGET);
}

#[test]
fn a_message_expires_at_the_same_age_on_a_member_that_got_it_late() {
    for bytes in [10, 20_000] {
        let mut flood = cluster(2, &[], "keep-seconds=60");
        flood.world.crash(flood.hosts[1], Crash::Process);
        flood.publish(UNREAD, 1, bytes);
        flood.world.run_for(40 * SECOND);
        flood.world.set_wall_clock(flood.hosts[1], -86_400_000);
        flood.restart(1, 0);
        // The old message ends up behind this one in the log.
        assert!(flood.try_publish(1, UNREAD, 10).unwrap());
        flood.world.run_for(5 * SECOND);
        flood.world.crash(flood.hosts[1], Crash::Process);
        flood.restart(1, 0);
        assert_eq!(flood.retained(1, UNREAD), 2);
        flood.world.run_for(22 * SECOND);
        assert_eq!([0, 1].map(|at| flood.retained(at, UNREAD)), [1, 1]);
    }
}
