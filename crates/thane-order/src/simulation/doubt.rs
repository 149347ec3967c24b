//! Scenarios in which a leader appends a proposal and loses its leadership before the proposal is
//! committed. The member must report such a write as in doubt, because a later leader can still
//! commit it.

use std::sync::Arc;
use std::time::Duration;

use thane::topics::Authority;
use thane::topics::authority::service;
use thane_sim::check::order::one_order;
use tokio::time::sleep;

use super::hosts::{Bug, World};
use super::publishers::Publisher;
use super::{FIVE_VOTERS, PEACE, assert_leader, in_virtual_time, lead, start};
use crate::member::PlantedBug;

/// Starts five voters, of which `a` is the leader.
async fn five_voters(bug: Bug) -> (Arc<World>, Publisher) {
    let (world, mut publisher) =
        start(World::new(1, bug, &FIVE_VOTERS, &FIVE_VOTERS), &FIVE_VOTERS).await;
    lead(&world, "a").await;
    assert!(publisher.commits("second").await);
    assert_leader(&world, "a").await;
    (world, publisher)
}

/// Lets only `b`, `c` and `d` run, so that `b` wins the election with its longer log. Returns the
/// checker's findings.
async fn commit_at_b(world: &Arc<World>, publisher: &Publisher) -> Vec<String> {
    for name in ["a", "e"] {
        world.crash(name);
    }
    for name in ["b", "c", "d"] {
        world.start(name);
    }
    sleep(PEACE).await;
    let delivered = world.delivered();
    assert!(
        delivered["c"].iter().any(|it| it.text == "appended"),
        "b did not commit the proposal"
    );
    one_order(&publisher.wanted, &delivered)
}

fn assert_is_caught(findings: &[String]) {
    assert_eq!(
        findings,
        ["\"appended\" was delivered, but never published"]
    );
}

#[test]
fn a_write_stays_in_doubt_when_the_deposed_leader_rejects_the_retries() {
    let findings = async |bug, authority| {
        let (world, mut publisher) = five_voters(bug).await;
        for name in ["c", "d", "e"] {
            world.crash(name);
        }
        assert!(
            !publisher
                .publish(vec![("appended".to_owned(), authority)])
                .await
        );
        commit_at_b(&world, &publisher).await
    };
    for authority in [Authority::Required, Authority::Preferred] {
        assert_eq!(in_virtual_time(findings(Bug::None, authority)), [""; 0]);
        assert_is_caught(&in_virtual_time(findings(Bug::ForgetsDoubt, authority)));
    }
}

#[test]
fn a_write_is_in_doubt_when_the_disk_of_the_leader_fails_after_the_append() {
    let findings = async |bug| {
        let (world, mut publisher) = five_voters(bug).await;
        for name in ["c", "d", "e"] {
            world.crash(name);
        }
        let fail = async {
            sleep(Duration::from_millis(100)).await;
            world.crash("b");
            world.disk("a").full(true);
            // Another write runs into the full disk.
            let mut other = Publisher::new(&world, "other");
            tokio::spawn(async move { other.commits("other").await });
            sleep(Duration::from_millis(500)).await;
            assert!(!world.serves("a", service(0)));
            world.crash("a");
        };
        let (is_acknowledged, ()) = tokio::join!(
            publisher.publish(vec![("appended".to_owned(), Authority::Required)]),
            fail
        );
        assert!(!is_acknowledged);
        sleep(PEACE).await;
        commit_at_b(&world, &publisher).await
    };
    assert_eq!(in_virtual_time(findings(Bug::None)), [""; 0]);
    assert_is_caught(&in_virtual_time(findings(Bug::InVoters(
        PlantedBug::RejectsAppended,
    ))));
}
