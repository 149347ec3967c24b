//! Convergence time when many members join through one seed.

use std::time::Duration;

use thane_core::{Config, Replay, Status};
use thane_sim::{HostId, Quality, World};

fn knows_all(world: &World, host: HostId, size: usize) -> bool {
    world
        .node(host)
        .unwrap()
        .members()
        .filter(|member| member.status == Status::Alive)
        .count()
        == size
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn members_that_start_together_know_each_other_after_a_moment() {
    for (size, seeds) in [(3, 30), (5, 30), (20, 10), (50, 10), (100, 3)] {
        for seed in 0..seeds {
            let mut world = World::new(seed, Quality::good());
            let hosts: Vec<HostId> = (0..size)
                .map(|number| {
                    let config = Config::lan(format!("n{number}"), world.next_addr());
                    world.add_host(config)
                })
                .collect();
            let first = world.addr(hosts[0]);
            for host in &hosts {
                world.start(*host);
                world.command(*host, |node, now| {
                    node.join(now, &[first], Replay::Ignore).unwrap()
                });
                world.run_for(Duration::from_millis(3));
            }
            let all_know = |world: &World| hosts.iter().all(|host| knows_all(world, *host, size));
            // A twentieth of the time until the next state exchange.
            let is_soon = world.run_until(Duration::from_millis(1500), all_know);
            assert!(is_soon, "{size} members, seed {seed}");
        }
    }
}
