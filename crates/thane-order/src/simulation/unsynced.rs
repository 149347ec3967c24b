//! Scenarios in which a voter is still syncing an entry that another voter already has.

use std::sync::Arc;
use std::time::Duration;

use thane_sim::check::order::one_order;
use tokio::time::{Instant, sleep};

use super::hosts::{Bug, World};
use super::keys::Client;
use super::publishers::Publisher;
use super::{PEACE, VOTERS, assert_leader, in_virtual_time, lead, three_voters};
use crate::member::PlantedBug;

/// Lets `a` send an entry while its disk hangs, calls `before_restart`, restarts `a` without the
/// entry, and publishes another message. Returns the checker's findings.
async fn lose_power(
    bug: Bug,
    down: &[&str],
    before_restart: impl FnOnce(&Arc<World>),
) -> Vec<String> {
    let (world, mut publisher) = three_voters(bug).await;
    lead(&world, "a").await;
    let mut other = Publisher::new(&world, "other");
    assert!(publisher.commits("second").await && other.commits("third").await);
    assert_leader(&world, "a").await;
    for name in down {
        world.crash(name);
    }
    world.disk("a").slow(Duration::from_secs(3));
    let restart = async {
        sleep(Duration::from_millis(100)).await;
        assert!(
            world.disk("b").has_message("unsynced") && !world.disk("a").has_message("unsynced")
        );
        world.crash("a");
        before_restart(&world);
        world.disk("a").slow(Duration::ZERO);
        world.start("a");
        other.commits("after the restart").await
    };
    assert_eq!(
        tokio::join!(publisher.commits("unsynced"), restart),
        (true, true)
    );
    for name in VOTERS {
        world.start(name);
    }
    sleep(PEACE).await;
    publisher.wanted.append(&mut other.wanted);
    one_order(&publisher.wanted, &world.delivered())
}

#[test]
fn an_entry_that_only_one_follower_has_synced_is_not_acknowledged() {
    let swap_followers = |world: &Arc<World>| {
        world.crash("b");
        world.start("c");
    };
    let findings = |bug| in_virtual_time(lose_power(bug, &["c"], swap_followers));
    assert_eq!(findings(Bug::None), [""; 0]);
    assert_ne!(findings(Bug::InVoters(PlantedBug::CountsUnsynced)), [""; 0]);
}

#[test]
fn a_leader_that_restarts_does_not_reuse_the_id_of_an_entry_that_it_lost() {
    assert_eq!(in_virtual_time(lose_power(Bug::None, &[], |_| ())), [""; 0]);
}

#[test]
fn an_entry_that_only_the_leader_has_synced_is_not_acknowledged() {
    let findings = async |bug| {
        let (world, mut publisher) = three_voters(bug).await;
        lead(&world, "a").await;
        assert!(publisher.commits("second").await);
        world.crash("c");
        world.disk("b").slow(Duration::from_secs(3));
        let fail_over = async {
            sleep(Duration::from_millis(100)).await;
            assert!(
                world.disk("a").has_message("unsynced") && !world.disk("b").has_message("unsynced")
            );
            world.crash("a");
            world.crash("b");
            world.disk("b").slow(Duration::ZERO);
            world.start("b");
            world.start("c");
        };
        assert!(
            tokio::join!(publisher.commits("unsynced"), fail_over).0
                && publisher.commits("last").await
        );
        world.start("a");
        sleep(PEACE).await;
        one_order(&publisher.wanted, &world.delivered())
    };
    assert_eq!(in_virtual_time(findings(Bug::None)), [""; 0]);
    assert_ne!(
        in_virtual_time(findings(Bug::InVoters(PlantedBug::CountsUnsynced))),
        [""; 0]
    );
}

#[test]
fn a_write_at_a_follower_does_not_wait_for_that_followers_disk() {
    in_virtual_time(async {
        let (world, _publisher) = three_voters(Bug::None).await;
        lead(&world, "a").await;
        let mut client = Client::new(&world, "b", "b");
        sleep(PEACE).await;
        assert!(client.write(1).await);
        sleep(PEACE).await;
        world.disk("b").slow(Duration::from_secs(1));
        let began = Instant::now();
        assert!(client.write(2).await);
        assert!(
            began.elapsed() < Duration::from_millis(200),
            "{:?}",
            began.elapsed()
        );
    });
}
