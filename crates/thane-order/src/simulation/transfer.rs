//! The pause in writes during a leadership transfer.

use std::time::Duration;

use thane::topics::Authority;
use thane::topics::authority::Change;
use tokio::time::Instant;

use super::hosts::{Bug, World};
use super::publishers::Publisher;
use super::{FIVE_VOTERS, VOTERS, change, in_virtual_time, leader};

#[test]
fn a_transfer_fails_no_write_and_pauses_them_only_briefly() {
    // Three voters do not wait for the leader lease.
    for (voters, pause_max_ms) in [(&VOTERS[..], 350), (&FIVE_VOTERS, 2000)] {
        in_virtual_time(async {
            let world = World::new(1, Bug::None, voters, voters);
            for name in voters {
                world.start(name);
            }
            let mut publisher = Publisher::new(&world, "publisher");
            assert!(publisher.commits("first").await);
            for successor in voters.iter().chain(voters.iter().rev()) {
                let transfer = async {
                    tokio::time::sleep(Duration::from_secs(1)).await;
                    change(&world, Change::Lead((*successor).to_owned())).await;
                };
                let writes = async {
                    let until = Instant::now() + Duration::from_secs(2);
                    while Instant::now() < until {
                        let (began, text) = (Instant::now(), world.now().to_string());
                        assert!(publisher.publish(vec![(text, Authority::Required)]).await);
                        assert!(
                            began.elapsed() < Duration::from_millis(pause_max_ms),
                            "{successor} of {voters:?}: {:?}",
                            began.elapsed()
                        );
                    }
                };
                tokio::join!(transfer, writes);
                assert_eq!(leader(&world).await.map(|it| it.0).as_deref(), Some(*successor));
            }
        });
    }
}
