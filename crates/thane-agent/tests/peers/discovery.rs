//! Multicast DNS discovery between Thane and Serf, in both directions.

use std::process;
use std::time::Duration;

use crate::harness::{BOTH, Profile, with_cluster};

/// More than two query rounds, which are a minute apart. On a busy machine, either side may miss
/// the one-second response window.
const ROUNDS: Duration = Duration::from_secs(150);

/// The first agent is already up when the second sends its query, so the second finds and joins the
/// first. (The first does not query again for a minute.) Both advertise loopback addresses, which
/// they accept because they are on the same machine.
#[test]
fn the_second_agent_discovers_the_first() {
    for second in BOTH {
        with_cluster(Profile::Local, |cluster| {
            // Serf logs this if it finds only itself, or an agent that is not up yet.
            cluster.tolerate("[ERR] agent.mdns: Failed to join");
            let name = format!("found-by-{}-{}", second.word(), process::id());
            let start = |kind| {
                cluster
                    .agent(kind)
                    .flag(format!("-discover={name}"))
                    .start()
            };
            let first = start(second.other());
            let found = start(second);
            let both = [(first.name(), "alive"), (found.name(), "alive")];
            cluster.wait_for_members_within(ROUNDS, &[&first, &found], &both);
            assert!(
                found.log().contains(&format!("mDNS cluster: {name}")),
                "{}",
                found.log()
            );
            cluster.wait_within(ROUNDS, "the log line about the join", || {
                let log = found.log();
                if log.contains("[INFO] agent.mdns: Joined ") {
                    Ok(())
                } else {
                    Err(log)
                }
            });
        });
    }
}
