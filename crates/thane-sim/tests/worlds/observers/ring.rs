//! The tail of gossip, and the traffic of members that have lost their voters.

use thane_core::QueryParams;
use thane_core::calls::{self, Command};

use super::*;

/// Returns how many events and queries have missed a member after 2 s, without state exchanges.
fn misses(size: usize, loss: f64, updates: usize) -> usize {
    let mut world = cluster_with(1, size, |_, config| {
        config.push_pull_interval = Duration::ZERO;
    });
    set_loss(&mut world, loss);
    let mut missed = 0;
    for number in 0..updates + 20 {
        if let Some(due) = number.checked_sub(20) {
            missed += usize::from(world.observer().deliveries[&due.to_string()] < size);
        }
        let name = number.to_string();
        world.command(host(number * 7 % size), |node, now| {
            if number % 2 == 0 {
                node.user_event(now, &name, &[], false).unwrap();
            } else {
                node.query(now, &name, &[], &QueryParams::default())
                    .unwrap();
            }
        });
        world.run_for(ms(100));
    }
    println!("{size} members, loss {loss}: {missed} of {updates} updates missed a member");
    missed
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn no_update_misses_one_of_nine_members() {
    assert_eq!(misses(9, 0.0, 500), 0);
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn updates_miss_no_member_without_loss_and_rarely_with_it() {
    // The samples that the manual reports take several minutes.
    let scale = if cfg!(debug_assertions) { 1 } else { 10 };
    for (size, updates) in [(9, 10_000), (99, 1_000 * scale), (999, 100 * scale)] {
        assert_eq!(misses(size, 0.0, updates), 0);
        assert!(misses(size, 0.05, updates) <= updates / 1000);
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn members_that_look_for_their_voters_send_at_most_twice_their_idle_traffic() {
    for size in [50, 500] {
        let mut world = cluster_with(1, size, |_, config| config.topics = true);
        let members: Vec<_> = world.hosts().skip(3).collect();
        let sent = |world: &Cluster| -> u64 {
            let counters = members
                .iter()
                .map(|host| world.node(*host).unwrap().counters());
            // With the headers of a datagram, and of a SYN.
            counters
                .map(|it| {
                    it.packet_bytes_sent
                        + it.stream_bytes_sent
                        + 28 * it.packets_sent
                        + 60 * it.streams_dialed
                })
                .sum()
        };
        let start = sent(&world);
        world.run_for(ms(30_000));
        let idle = sent(&world) - start;

        world.crash(host(1), Crash::Process);
        world.crash(host(2), Crash::Process);
        let reconnect = Command::Reconnect {
            members: ["n0", "n1", "n2"].map(str::to_owned).into(),
        }
        .encode();
        for _ in 0..60 {
            for host in &members {
                world.command(*host, |node, now| {
                    node.command_layer(now, calls::NUMBER, &reconnect).unwrap()
                });
            }
            world.run_for(ms(500));
        }
        let outage = sent(&world) - start - idle;
        println!("{size} members: {idle} bytes while idle, and {outage} in the outage");
        assert!(outage <= 2 * idle);
    }
}
