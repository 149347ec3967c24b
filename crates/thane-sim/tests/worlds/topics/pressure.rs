//! Fast publishers and slow lines.

use thane_core::kv::command::{Action, Edit};
use thane_sim::{Crash, SimRng};

use super::flood::{BUSY, Flood, SECOND};

/// A small retention, so that a few megabytes exceed it several times.
const SMALL: &str = "keep-bytes=500000";

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_publisher_waits_for_its_own_line() {
    for (seed, settings) in [
        SMALL,
        "keep=20",
        "keep-seconds=4",
        "keep-bytes=500000 stop=push-pull",
    ]
    .into_iter()
    .enumerate()
    {
        let mut flood = Flood::started(seed as u64, 3, settings);
        flood.limit(0, 250_000);
        flood.publish(BUSY, 200, 20_000);
        flood.delivered_to(0..3, 10 * SECOND);
        let received = flood.counters(1).stream_bytes_received;
        assert!(received < 4_400_000, "{settings}: {received}");
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_member_at_half_the_speed_loses_nothing() {
    let mut flood = Flood::started(0, 3, SMALL);
    flood.limit(1, 1_000_000);
    flood.limit(2, 500_000);
    flood.publish(BUSY, 500, 20_000);
    flood.delivered_to(0..3, 5 * SECOND);
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn slow_and_stalled_members_hold_up_no_one() {
    let mut flood = Flood::new(0, 4, |_, _| {});
    flood.start(SMALL);
    flood.limit(1, 1_000_000);
    flood.limit(2, 50_000);
    flood.limit(3, 1_000_000);
    flood.publish(BUSY, 50, 20_000);
    flood.world.pause(flood.hosts[3], 20 * SECOND);
    let took = flood.publish(BUSY, 500, 20_000);
    assert!(took < 14 * SECOND, "{took:?}");
    flood.delivered_to(0..2, 2 * SECOND);
    flood.wait_until(120 * SECOND, |flood| {
        flood
            .subscribers
            .iter()
            .all(|it| it.messages + it.skipped == flood.published)
    });
    assert!(flood.subscribers[2].skipped > 0);
}

#[test]
fn a_slow_member_is_named_and_catches_up_at_the_rate_of_its_line() {
    let mut flood = Flood::started(0, 3, "");
    flood.limit(2, 50_000);
    // Each message takes longer than the timeout of a stream.
    let took = flood.publish(BUSY, 4, 750_000);
    assert!(took < SECOND / 10, "{took:?}");
    flood.run_for(20 * SECOND);
    for at in 0..3 {
        let lags = flood.pressure(at).lags;
        assert!(
            matches!(&lags[..], [lag] if &*lag.member == "n2" && lag.messages == 3),
            "n{at}: {lags:?}"
        );
    }
    flood.delivered_to(0..3, 50 * SECOND);
    assert!(flood.counters(2).stream_bytes_received < 3_100_000);
    flood.run_for(15 * SECOND);
    assert_eq!(flood.pressure(0).lags, []);
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn members_relay_for_a_publisher_whose_line_cannot_carry_a_copy_for_each() {
    let mut flood = Flood::started(1, 9, "");
    flood.limit(0, 250_000);
    for _ in 0..30 {
        flood.publish(BUSY, 1, 100_000);
        flood.run_for(SECOND);
    }
    flood.delivered_to(0..9, 5 * SECOND);
}

#[test]
fn a_partitioned_publisher_keeps_publishing() {
    let mut flood = Flood::started(0, 3, SMALL);
    flood.publish(BUSY, 50, 20_000);
    flood.world.partition(&flood.hosts[..1]);
    assert!(flood.publish(BUSY, 200, 20_000) < 6 * SECOND);
}

#[test]
fn a_busy_topic_does_not_delay_a_quiet_one() {
    for (settings, bytes) in [("", 500_000), ("stop=saturation", 900)] {
        let mut flood = Flood::started(0, 3, settings);
        flood.create("quiet", "");
        flood.limit(0, 4_000_000);
        for count in 1..=5 {
            while flood.try_publish(0, BUSY, bytes).unwrap() {}
            assert!(flood.try_publish(0, "quiet", 100).unwrap(), "{settings}");
            flood.wait_until(SECOND / 8, |flood| flood.retained(2, "quiet") == count);
        }
    }
}

#[test]
fn small_messages_arrive_once_and_an_idle_topic_keeps_no_connection() {
    let mut flood = Flood::started(0, 6, "");
    let streams = |flood: &Flood| {
        let mut held = flood.world.node(flood.hosts[0]).unwrap().occupancy();
        held.find(|it| it.what == "inbound streams").unwrap().held
    };
    let idle = streams(&flood);
    for _ in 0..200 {
        flood.publish(BUSY, 1, 500);
        flood.run_for(SECOND / 50);
    }
    flood.delivered_to(0..6, SECOND);
    assert!(flood.counters(5).topic_posts_again < 10);
    assert_ne!(streams(&flood), idle);
    flood.wait_until(10 * SECOND, |flood| streams(flood) == idle);
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn large_values_of_the_store_cross_a_slow_line_about_once() {
    for slow in [0, 3] {
        let mut flood = Flood::new(0, 4, |_, config| config.kv = true);
        flood.start("");
        flood.limit(slow, 50_000);
        for key in 0..6 {
            let action = Action::Put(vec![key; 400_000].into());
            let edit = Edit {
                key: key.to_string(),
                action,
                expects: None,
                lasts: None,
            };
            flood
                .world
                .write_store(flood.hosts[0], vec![edit])
                .unwrap()
                .unwrap();
        }
        flood.wait_until(200 * SECOND, |flood| {
            flood.world.store(flood.hosts[3]).unwrap().len() == 6
        });
        let received = flood.counters(3).stream_bytes_received;
        assert!(
            received < 3_600_000,
            "{received} bytes with n{slow} on the slow line"
        );
    }
}

/// Members are slow, stall and die during a flood. Slow and stalled ones may skip only what is
/// beyond the retention, and all others get everything.
fn flood_with_faults(seed: u64, members: usize, settings: &str) {
    let mut rng = SimRng::new(seed, "flood", 0);
    let order = ["none", "sender", "causal"][rng.below(3)];
    let mut flood = Flood::started(seed, members, &format!("{settings} order={order}"));
    flood.world.network_mut().quality.bandwidth = Some(thane_sim::Bandwidth {
        bytes_per_second: 5_000_000,
        queue_bytes: 1_000_000,
    });
    let mut healthy: Vec<_> = (0..members).collect();
    let mut troubled = Vec::new();
    for _ in 0..8 {
        for _ in 0..members.div_ceil(200) {
            let at = healthy.swap_remove(1 + rng.below(healthy.len() - 1));
            match rng.below(4) {
                0 => flood.limit(at, 25_000),
                1 => flood
                    .world
                    .pause(flood.hosts[at], rng.span(SECOND, 6 * SECOND)),
                2 => flood.world.crash(flood.hosts[at], Crash::Process),
                _ => flood.world.crash(flood.hosts[at], Crash::Machine),
            }
            troubled.extend(flood.world.node(flood.hosts[at]).map(|_| at));
        }
        flood.publish(BUSY, if members > 100 { 6 } else { 40 }, 8000);
        flood.run_for(SECOND / 5);
    }
    flood.delivered_to(healthy, 10 * SECOND);
    flood.wait_until(120 * SECOND, |flood| {
        let mut subscribers = troubled.iter().map(|at| flood.subscribers[*at]);
        subscribers.all(|it| {
            it.messages + it.skipped == flood.published && (it.skipped == 0 || settings == SMALL)
        })
    });
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn healthy_members_lose_nothing_in_a_flood_with_faults() {
    for seed in 0..12 {
        flood_with_faults(seed, 12 + 4 * seed as usize, SMALL);
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_thousand_members_lose_nothing_within_the_retention() {
    flood_with_faults(0, 1000, "");
}
