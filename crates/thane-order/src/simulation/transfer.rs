//! The pause in writes during a leadership transfer.

use std::time::Duration;

use thane::topics::Authority;
use thane::topics::authority::Change;
use tokio::time::Instant;

use super::hosts::{Bug, World};
use super::publishers::Publisher;
use super::{FIVE_VOTERS, VOTERS, change, in_virtual_time, leader};

/// Less than the leader lease, which the transfer must not wait for.
const PAUSE_MAX: Duration = Duration::from_millis(350);

#[test]
fn a_transfer_fails_no_write_and_does_not_wait_for_the_lease() {
    for seed in 1..=3 {
        transfer_under_writes(seed, &VOTERS);
        transfer_under_writes(seed, &FIVE_VOTERS);
    }
}

fn transfer_under_writes(seed: u64, voters: &'static [&str]) {
    in_virtual_time(async {
        let world = World::new(seed, Bug::None, voters, voters);
        for name in voters {
            world.start(name);
        }
        let mut publisher = Publisher::new(&world, "publisher");
        assert!(publisher.commits("first").await);
        for &successor in voters.iter().chain(voters.iter().rev()) {
            let transfer = async {
                tokio::time::sleep(Duration::from_secs(1)).await;
                change(&world, Change::Lead(successor.to_owned())).await;
            };
            let writes = async {
                let until = Instant::now() + Duration::from_secs(2);
                while Instant::now() < until {
                    let (began, text) = (Instant::now(), world.now().to_string());
                    assert!(publisher.publish(vec![(text, Authority::Required)]).await);
                    assert!(began.elapsed() < PAUSE_MAX, "{successor}: {:?}", began.elapsed());
                }
            };
            tokio::join!(transfer, writes);
            assert_eq!(leader(&world).await.map(|it| it.0).as_deref(), Some(successor));
        }
    });
}
