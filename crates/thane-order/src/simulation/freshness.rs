//! Scenarios for the members' views: how quickly they abandon an unusable voter, and what survives
//! a restore.

use std::sync::Arc;
use std::time::Duration;

use thane::Freshness;
use thane::topics::authority::Change;
use tokio::time::{Instant, sleep};

use super::hosts::{Bug, World};
use super::keys::{Client, fence};
use super::views::NON_VOTERS;
use super::{PEACE, VOTERS, change, in_virtual_time, leader, three_voters};
use crate::member::PlantedBug;

/// A lease of 10 s is renewed after a third of it, and the holder gives up after two thirds.
const RENEWAL_BUDGET: Duration = Duration::from_millis(3300);

/// Writes and reads on a member. Returns how long that took.
async fn round_trip(client: &mut Client, value: u64) -> Duration {
    let began = Instant::now();
    assert!(client.write(value).await, "the write of {value} failed");
    assert_eq!(client.read().await, Some(Some(value)));
    began.elapsed()
}

#[test]
fn a_member_leaves_a_useless_voter_before_a_lease_suffers() {
    type Fault = fn(&World, &str);
    let faults: [(&str, Fault); 4] = [
        ("powered off", |world, voter| world.cut_off(Some(voter))),
        ("cut from the other voters", |world, voter| {
            world.cut(&[voter], &VOTERS);
            world.cut(&VOTERS, &[voter]);
        }),
        ("cut from the members", |world, voter| {
            world.cut(&NON_VOTERS, &[voter]);
        }),
        ("unable to respond to the members", |world, voter| {
            world.cut(&[voter], &NON_VOTERS);
        }),
    ];
    for ((what, fault), voter) in faults
        .into_iter()
        .flat_map(|fault| VOTERS.map(|voter| (fault, voter)))
    {
        in_virtual_time(async {
            let (world, _) = three_voters(Bug::None).await;
            let [mut x, mut y] = NON_VOTERS.map(|home| Client::new(&world, home, home));
            round_trip(&mut x, 1).await;
            round_trip(&mut y, 2).await;
            fault(&world, voter);
            for (client, value) in [(&mut x, 3), (&mut y, 4)] {
                let took = round_trip(client, value).await;
                assert!(took < RENEWAL_BUDGET, "{took:?} with {voter} {what}");
            }
        });
    }
}

#[test]
fn a_view_is_stale_without_a_quorum_and_loading_after_a_restart() {
    in_virtual_time(async {
        let (world, _) = three_voters(Bug::None).await;
        let mut client = Client::new(&world, "x", "client");
        round_trip(&mut client, 1).await;
        let (leader, _) = leader(&world).await.expect("there is a leader");
        let followers = VOTERS.into_iter().filter(|name| *name != leader);
        followers
            .clone()
            .chain(["y"])
            .for_each(|name| world.crash(name));
        world.start("y");
        sleep(Duration::from_secs(6)).await;
        for member in [&*leader, "x"] {
            let view = world.views.get(member).expect("the process is running");
            assert!(
                matches!(view.freshness(), Freshness::Stale { age } if age >= Duration::from_secs(6)),
                "{member}"
            );
            assert_eq!(view.leader(), None);
        }
        assert_eq!(
            world
                .views
                .get("y")
                .expect("the process is running")
                .freshness(),
            Freshness::Loading
        );
        assert_eq!(client.read().await, None);
        followers.for_each(|name| world.start(name));
        sleep(Duration::from_secs(5)).await;
        assert_eq!(world.views.lagging(), [""; 0]);
    });
}

#[test]
fn a_removed_voter_becomes_an_ordinary_follower() {
    for voter in VOTERS {
        in_virtual_time(async {
            let (world, _) = three_voters(Bug::None).await;
            let mut client = Client::new(&world, voter, "client");
            round_trip(&mut client, 1).await;
            change(&world, Change::Remove(voter.to_owned())).await;
            assert!(round_trip(&mut client, 2).await < RENEWAL_BUDGET, "{voter}");
            sleep(PEACE).await;
            assert_eq!(world.views.lagging(), [""; 0]);
        });
    }
}

async fn restart_voters(world: &Arc<World>, while_down: impl Fn(&str)) {
    for voter in VOTERS {
        world.crash(voter);
    }
    for voter in VOTERS {
        while_down(voter);
        world.start(voter);
    }
    sleep(PEACE).await;
}

#[test]
fn fencing_tokens_rise_and_views_follow_after_a_restore() {
    let fences = async |bug, clock_error| {
        let (world, _) = three_voters(bug).await;
        let mut client = Client::new(&world, "x", "client");
        let mut fences = vec![fence(&world, "a", "first").await.expect("the lock is free")];
        round_trip(&mut client, 1).await;
        let backups = VOTERS.map(|name| (name, world.disk(name).backup()));
        restart_voters(&world, |voter| world.set_clock(voter, clock_error)).await;
        fences.push(
            fence(&world, "a", "second")
                .await
                .expect("the lock is free"),
        );
        round_trip(&mut client, 2).await;
        restart_voters(&world, |voter| {
            world.set_clock(voter, Duration::ZERO);
            let (_, backup) = backups
                .iter()
                .find(|(name, _)| *name == voter)
                .expect("each has a backup");
            world.disk(voter).restore(backup.clone());
        })
        .await;
        // On a restored voter, which has not seen the higher tokens itself.
        fences.push(fence(&world, "a", "third").await.expect("the lock is free"));
        assert_eq!(
            client.read().await,
            Some(Some(1)),
            "the member must drop the lost write"
        );
        fences
    };
    for clock_error in [Duration::ZERO, Duration::from_secs(3600)] {
        let rising = in_virtual_time(fences(Bug::None, clock_error));
        assert!(
            rising.is_sorted_by(|a, b| a < b),
            "{rising:?} with a clock {clock_error:?} ahead"
        );
    }
    let falling = in_virtual_time(fences(
        Bug::InVoters(PlantedBug::FencesFall),
        Duration::ZERO,
    ));
    assert!(
        !falling.is_sorted_by(|a, b| a < b),
        "the planted bug was not caught: {falling:?}"
    );
}
