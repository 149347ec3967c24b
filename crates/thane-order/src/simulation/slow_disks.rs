//! Scenarios in which disks are slow or hang.

use std::sync::Arc;
use std::time::Duration;

use thane::consistent::{Command, Session, SessionId};
use thane::topics::Authority;
use thane::topics::authority::{KEYS_TOPIC, Standing};
use thane::topics::proposer::Renewal;
use tokio::time::{Instant, sleep};

use super::hosts::{Bug, World};
use super::keys::Client;
use super::proposers::{Verdict, Writes};
use super::publishers::Publisher;
use super::{VOTERS, assert_leader, in_virtual_time, lead, leader, three_voters};

const SECOND: Duration = Duration::from_secs(1);

pub(super) async fn hang_leader(world: &Arc<World>, duration: Duration) {
    if let Some((leader, _)) = leader(world).await {
        world.disk(&leader).slow(duration);
        sleep(duration).await;
        world.disk(&leader).slow(Duration::ZERO);
    }
}

/// Writes for a while, and returns the duration of the slowest write.
async fn write_for(publisher: &mut Publisher, duration: Duration) -> Duration {
    let start = Instant::now();
    let mut slowest = Duration::ZERO;
    while start.elapsed() < duration {
        let began = Instant::now();
        assert!(publisher.commits(&format!("{began:?}")).await);
        slowest = slowest.max(began.elapsed());
        sleep(SECOND / 4).await;
    }
    slowest
}

#[test]
fn a_leader_with_a_slow_or_hung_disk_hands_over_without_a_long_pause() {
    for sync in [3 * SECOND, 1000 * SECOND] {
        in_virtual_time(async {
            let (world, mut publisher) = three_voters(Bug::None).await;
            lead(&world, "a").await;
            world.disk("a").slow(sync);
            let slowest = write_for(&mut publisher, 40 * SECOND).await;
            assert!(
                slowest < SECOND,
                "a write took {slowest:?} with syncs of {sync:?}"
            );
            assert!(leader(&world).await.is_some_and(|(name, _)| name != "a"));
        });
    }
}

#[test]
fn the_leadership_stays_when_all_disks_are_slow_and_moves_when_the_leader_fails() {
    in_virtual_time(async {
        let (world, mut publisher) = three_voters(Bug::None).await;
        lead(&world, "a").await;
        for name in VOTERS {
            world.disk(name).slow(3 * SECOND);
        }
        for _ in 0..10 {
            // A write may time out, which is not the point here.
            publisher.commits(&world.now().to_string()).await;
            assert_leader(&world, "a").await;
        }
        world.crash("a");
        sleep(60 * SECOND).await;
        assert!(leader(&world).await.is_some());
    });
}

#[test]
fn a_lease_that_is_shorter_than_a_sync_lasts_only_while_it_is_renewed() {
    in_virtual_time(async {
        let (world, _) = three_voters(Bug::None).await;
        let mut client = Client::new(&world, "b", "holder");
        let id = SessionId::default();
        let session = Session {
            lease_ms: 1000,
            ..Session::default()
        };
        client.decide(&Command::Open { id, session }).await.unwrap();
        for name in VOTERS {
            world.disk(name).slow(SECOND * 3 / 2);
        }
        let renewals = Writes::for_renewals(&world, "b", "renewals");
        let is_renewed = async || {
            let renewal = Command::Renew(id).encode();
            let verdict = renewals.submit(KEYS_TOPIC, renewal, Authority::Required);
            matches!(
                verdict.await,
                Verdict::Renewed(Renewal {
                    standing: Standing::Live(_),
                    ..
                })
            )
        };
        for _ in 0..20 {
            assert_eq!(tokio::time::timeout(SECOND, is_renewed()).await, Ok(true));
            sleep(SECOND / 3).await;
        }

        sleep(20 * SECOND).await;
        assert!(!is_renewed().await);
    });
}

#[test]
fn an_ended_session_does_not_keep_the_leader_from_extending_another() {
    in_virtual_time(async {
        let (world, _) = three_voters(Bug::None).await;
        let mut client = Client::new(&world, "b", "holder");
        let [id, ended] = [1, 2].map(|byte| SessionId::from_bytes([byte; 16]));
        let session = Session {
            lease_ms: 1000,
            ..Session::default()
        };
        client.decide(&Command::Open { id, session }).await.unwrap();
        for name in VOTERS {
            world.disk(name).slow(3 * SECOND);
        }

        let renewals = Writes::for_renewals(&world, "b", "renewals");
        let renew =
            |id| renewals.submit(KEYS_TOPIC, Command::Renew(id).encode(), Authority::Required);
        let standing = |verdict| match verdict {
            Verdict::Renewed(Renewal { standing, .. }) => standing,
            other => panic!("{other:?}"),
        };
        for _ in 0..20 {
            let began = Instant::now();
            let (live, gone) = tokio::join!(renew(id), renew(ended));
            assert!(matches!(standing(live), Standing::Live(_)));
            assert_eq!(standing(gone), Standing::Ended);
            assert!(began.elapsed() < SECOND);
        }

        // The expiry is in the log now, but not committed yet.
        sleep(SECOND * 3 / 2).await;
        assert_eq!(standing(renew(id).await), Standing::Expiring);
    });
}
