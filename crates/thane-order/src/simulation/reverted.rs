//! Scenarios in which a voter's disk is restored from an older copy, or a voter breaks the rules.

use std::sync::Arc;
use std::time::Duration;

use openraft::entry::EntryPayload;
use openraft::raft::{AppendEntriesRequest, VoteRequest};
use thane_sim::SimRng;
use thane_sim::check::order::one_order;
use tokio::time::sleep;

use super::hosts::{Bug, World};
use super::intruder::{disk_of, send};
use super::{PEACE, in_virtual_time, lead, leader, start, three_voters};
use crate::disk::Content;
use crate::member::PlantedBug;
use crate::recovery::sole_member;
use crate::sequencer::Sequencer;
use crate::types::{
    Entry, LogId, SnapshotMeta, StoredMembership, Vote, VoterRequest, VoterResponse, leader_id,
};

const SECOND: Duration = Duration::from_secs(1);

/// Restores a disk to its current state after a while, and gives the voters time to notice before
/// anything else fails.
pub(super) async fn revert_after(world: &Arc<World>, name: &str, duration: Duration) {
    let image = world.disk(name).backup();
    sleep(duration).await;
    revert(world, name, image);
    sleep(4 * SECOND).await;
}

fn revert(world: &Arc<World>, name: &str, image: Content) {
    world.crash(name);
    world.disk(name).restore(image);
    world.start(name);
}

#[test]
fn a_reverted_follower_rejoins_under_a_new_id() {
    in_virtual_time(async {
        let (world, mut publisher) = three_voters(Bug::None).await;
        lead(&world, "a").await;
        let image = world.disk("b").backup();
        let old_id = disk_of(&world, "b").await.unwrap();
        world.crash("c");
        assert!(publisher.commits("only on a and b").await);
        revert(&world, "b", image);
        sleep(4 * SECOND).await;
        world.start("c");
        sleep(PEACE).await;

        assert!(publisher.commits("last").await);
        assert_ne!(disk_of(&world, "b").await.unwrap(), old_id);
        assert!(has_three_working_voters(&world).await);
        sleep(SECOND).await;
        assert_eq!(one_order(&publisher.wanted, &world.delivered()), [""; 0]);
    });
}

async fn replace_disk(world: &Arc<World>, name: &str) {
    world.crash(name);
    world.disk(name).replace();
    world.start(name);
    sleep(PEACE).await;
    assert!(has_three_working_voters(world).await);
}

async fn has_three_working_voters(world: &Arc<World>) -> bool {
    let (_, voters) = leader(world).await.unwrap();
    voters.len() == 3 && voters.iter().all(|it| it.has_vote && it.is_reached)
}

#[test]
fn a_disk_that_was_replaced_regains_its_vote_every_time_it_returns() {
    for name in ["a", "b"] {
        in_virtual_time(async {
            let (world, mut publisher) = three_voters(Bug::None).await;
            lead(&world, "a").await;
            let image = world.disk(name).backup();
            replace_disk(&world, name).await;
            for round in 0..3 {
                revert(&world, name, image.clone());
                sleep(PEACE).await;
                assert!(has_three_working_voters(&world).await, "{name}, {round}");
                assert!(publisher.commits(&format!("round {round}")).await);
                sleep(SECOND).await;
            }
            world.crash("c");
            sleep(PEACE).await;
            assert!(publisher.commits("with its vote").await);
            world.start("c");
            sleep(PEACE).await;
            assert_eq!(one_order(&publisher.wanted, &world.delivered()), [""; 0]);
        });
    }
}

#[test]
fn a_disk_with_the_log_of_another_cluster_is_left_unchanged() {
    in_virtual_time(async {
        let names = &["a", "b", "c"];
        let (other, mut publisher) =
            start(World::new(1 << 32, Bug::None, names, names), names).await;
        assert!(publisher.commits("elsewhere").await);
        sleep(SECOND).await;

        let (world, mut publisher) = three_voters(Bug::None).await;
        // Only its identity shows that the other log is not an earlier state of this one.
        for name in ["c", "a", "c", "a"] {
            lead(&world, name).await;
        }
        replace_disk(&world, "b").await;
        revert(&world, "b", other.disk("b").backup());
        sleep(PEACE).await;
        assert!(publisher.commits("last").await);
        let (_, voters) = leader(&world).await.unwrap();
        assert!(voters.len() == 3 && !voters[1].is_reached, "{voters:?}");
        assert!(world.disk("b").has_message("elsewhere"));
    });
}

#[test]
fn a_voter_that_starts_with_a_copy_of_a_peer_keeps_its_seat() {
    in_virtual_time(async {
        let (world, _publisher) = three_voters(Bug::None).await;
        lead(&world, "a").await;
        revert(&world, "b", world.disk("c").backup());
        sleep(PEACE).await;
        assert!(!has_three_working_voters(&world).await);
        replace_disk(&world, "b").await;
    });
}

#[test]
fn a_former_leader_gets_a_new_id_only_if_it_was_reverted() {
    let keeps_its_id = async |is_reverted: bool| {
        let (world, mut publisher) = three_voters(Bug::None).await;
        lead(&world, "a").await;
        let image = world.disk("a").backup();
        let old_id = disk_of(&world, "a").await.unwrap();
        assert!(publisher.commits("after the image").await);
        sleep(SECOND).await;
        world.crash("a");
        sleep(2 * SECOND).await;
        if is_reverted {
            world.disk("a").restore(image);
        }
        world.start("a");
        sleep(PEACE).await;

        assert!(publisher.commits("last").await);
        let (_, voters) = leader(&world).await.unwrap();
        assert_eq!(voters.iter().filter(|voter| voter.has_vote).count(), 3);
        sleep(SECOND).await;
        assert_eq!(one_order(&publisher.wanted, &world.delivered()), [""; 0]);
        disk_of(&world, "a").await.unwrap() == old_id
    };
    assert!(in_virtual_time(keeps_its_id(false)));
    assert!(!in_virtual_time(keeps_its_id(true)));
}

/// No leader remembers what the reverted voter has acknowledged, and the only voter with the entry
/// cannot campaign yet.
#[test]
fn two_stale_voters_do_not_elect_each_other_while_a_third_has_more() {
    let findings = async |bug| {
        let (world, mut publisher) = three_voters(bug).await;
        lead(&world, "a").await;
        sleep(SECOND).await;
        let image = world.disk("a").backup();
        world.crash("c");
        for text in ["only on a and b", "this too"] {
            assert!(publisher.commits(text).await);
        }
        world.firewall(&["b"], "a");
        world.firewall(&["b"], "c");
        revert(&world, "a", image);
        world.start("c");
        sleep(PEACE).await;
        let has_leader = leader(&world).await.is_some();
        world.heal();
        sleep(PEACE).await;
        (has_leader, publisher.commits("last").await)
    };
    assert_eq!(in_virtual_time(findings(Bug::None)), (false, true));
    assert!(in_virtual_time(findings(Bug::InVoters(PlantedBug::TrustsItsDisk))).0);
}

#[test]
fn a_voter_with_a_lost_commit_and_a_later_term_does_not_stop_the_majority() {
    in_virtual_time(async {
        let (world, mut publisher) = three_voters(Bug::None).await;
        lead(&world, "a").await;
        sleep(SECOND).await;
        let image = world.disk("b").backup();
        world.crash("c");
        for name in ["b", "a", "b", "a"] {
            lead(&world, name).await;
        }
        for text in ["only on a and b", "this too"] {
            assert!(publisher.commits(text).await);
        }
        world.crash("a");
        revert(&world, "b", image);
        world.start("c");
        sleep(PEACE).await;
        assert!(publisher.commits("only on b and c").await);

        world.start("a");
        sleep(PEACE).await;
        assert!(publisher.commits("last").await);
        let (_, voters) = leader(&world).await.unwrap();
        let reached: Vec<_> = voters.iter().map(|it| it.is_reached).collect();
        assert_eq!(reached, [false, true, true]);
    });
}

fn number(rng: &mut SimRng) -> u64 {
    if rng.chance(0.05) {
        u64::MAX - rng.below(2) as u64
    } else {
        rng.below(9) as u64
    }
}

fn random_request(rng: &mut SimRng, disk: u64) -> VoterRequest {
    let vote = Vote {
        leader_id: leader_id(number(rng), disk),
        committed: rng.chance(0.9),
    };
    let [prev_log_id, leader_commit, third] = [(); 3].map(|()| {
        let id = LogId::new(leader_id(number(rng), disk), number(rng));
        rng.chance(0.9).then_some(id)
    });
    match rng.below(4) {
        0 => VoterRequest::Vote(VoteRequest::new(vote, third)),
        1 => {
            let last_membership = StoredMembership::new(third, sole_member(disk, "b"));
            let meta = SnapshotMeta {
                last_log_id: prev_log_id,
                last_membership,
                snapshot_id: String::new(),
            };
            let state = if rng.chance(0.8) {
                Sequencer::default().encode()
            } else {
                "damaged".into()
            };
            VoterRequest::InstallSnapshot { vote, meta, state }
        }
        _ => {
            let next =
                prev_log_id.map(|prev| LogId::new(vote.leader_id, prev.index.wrapping_add(1)));
            let log_id = if rng.chance(0.8) { next } else { third };
            let entries = log_id
                .map(|log_id| Entry {
                    log_id,
                    payload: EntryPayload::Blank,
                })
                .into_iter()
                .collect();
            VoterRequest::AppendEntries(AppendEntriesRequest {
                vote,
                prev_log_id,
                leader_commit,
                entries,
            })
        }
    }
}

#[test]
fn no_request_from_another_voter_causes_a_panic() {
    for seed in 0..10 {
        in_virtual_time(async {
            let (world, _publisher) = three_voters(Bug::None).await;
            let disk = disk_of(&world, "b").await.unwrap();
            world.crash("a");
            world.crash("b");
            let mut rng = SimRng::new(seed, "requests", 0);
            for _ in 0..100 {
                let request = random_request(&mut rng, disk);
                if let Some(VoterResponse::Failed(why)) = send(&world, "b", "c", &request).await {
                    assert!(!why.contains("panic"), "seed {seed}: {request:?}: {why}");
                }
            }
            assert!(
                !world
                    .problems()
                    .iter()
                    .any(|problem| problem.contains("panic")),
                "seed {seed}"
            );
        });
    }
}
