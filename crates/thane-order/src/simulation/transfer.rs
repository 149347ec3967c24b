//! The effect of a leadership transfer on writes and on other changes.

use std::time::Duration;

use thane::topics::Authority;
use thane::topics::authority::{Answer, Change, Question, service};
use tokio::time::{Instant, sleep};

use super::hosts::{Bug, World};
use super::{
    FIVE_VOTERS, VOTERS, assert_leader, in_virtual_time, lead, leader, start, three_voters,
};

/// Less than the leader lease, which the transfer must not wait for.
const PAUSE_MAX: Duration = Duration::from_millis(350);
const STEP_DOWN_MAX: Duration = Duration::from_secs(7);
const ADD_TIMEOUT: Duration = Duration::from_secs(30);

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_transfer_fails_no_write_and_does_not_wait_for_the_lease() {
    for seed in 1..=3 {
        transfer_under_writes(seed, &VOTERS);
        transfer_under_writes(seed, &FIVE_VOTERS);
    }
}

fn transfer_under_writes(seed: u64, voters: &'static [&str]) {
    in_virtual_time(async {
        let (world, mut publisher) =
            start(World::new(seed, Bug::None, voters, voters), voters).await;
        for &successor in voters.iter().chain(voters.iter().rev()) {
            let transfer = async {
                sleep(Duration::from_secs(1)).await;
                lead(&world, successor).await;
            };
            let writes = async {
                let until = Instant::now() + Duration::from_secs(2);
                while Instant::now() < until {
                    let began = Instant::now();
                    let text = world.now().to_string();
                    assert!(publisher.publish(vec![(text, Authority::Required)]).await);
                    assert!(
                        began.elapsed() < PAUSE_MAX,
                        "{successor}: {:?}",
                        began.elapsed()
                    );
                }
            };
            tokio::join!(transfer, writes);
            assert_leader(&world, successor).await;
        }
    });
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_leader_that_accepts_no_connections_hands_over_unless_a_follower_can_relay() {
    for (seed, voters) in (1..=10).zip([&VOTERS[..], &FIVE_VOTERS].into_iter().cycle()) {
        in_virtual_time(async {
            let (world, mut publisher) =
                start(World::new(seed, Bug::None, voters, voters), voters).await;
            lead(&world, "a").await;

            world.firewall(&["publisher", "b", "d", "e"], "a");
            // Long enough for the publisher to try the leader again several times.
            for number in 0..100 {
                assert!(
                    publisher.commits(&format!("relayed {number}")).await,
                    "seed {seed}, write {number}"
                );
                sleep(Duration::from_secs(1)).await;
            }
            assert_eq!(
                leader(&world).await.map(|it| it.0).as_deref(),
                Some("a"),
                "seed {seed}"
            );

            world.firewall(&["c"], "a");
            sleep(STEP_DOWN_MAX).await;
            for number in 0..20 {
                assert!(
                    leader(&world).await.is_some_and(|it| it.0 != "a"),
                    "seed {seed}"
                );
                assert!(publisher.commits(&number.to_string()).await, "seed {seed}");
                sleep(Duration::from_secs(1)).await;
            }
        });
    }
}

#[test]
fn a_voter_is_added_even_if_the_leadership_moves_meanwhile() {
    for delay in (0..200).step_by(10).map(Duration::from_millis) {
        in_virtual_time(async {
            let (world, _publisher) = three_voters(Bug::None).await;
            world.start("d");
            lead(&world, "a").await;
            let transfer = async {
                sleep(delay).await;
                lead(&world, "b").await;
            };
            let add = async {
                let request = Question::Change(Change::Add("d".to_owned())).encode();
                for voter in VOTERS.into_iter().cycle().take(100) {
                    let response = world
                        .ask("operator", voter, service(0), request.clone(), ADD_TIMEOUT)
                        .await;
                    match Answer::decode(&response.unwrap()).unwrap() {
                        Answer::Led(_) => {}
                        answer => return assert_eq!(answer, Answer::Done, "after {delay:?}"),
                    }
                }
            };
            tokio::join!(transfer, add);
            let (leader, voters) = leader(&world).await.unwrap();
            assert_eq!(
                (&*leader, voters.iter().filter(|it| it.has_vote).count()),
                ("b", 4),
                "after {delay:?}"
            );
        });
    }
}
