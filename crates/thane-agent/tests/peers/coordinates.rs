//! Round-trip estimates between Thane and Serf members, from both kinds of agent.

use std::collections::BTreeMap;

use crate::harness::{Agent, BOTH, Kind, Profile, with_cluster};

/// Returns this agent's `serf rtt` estimate for two members, in milliseconds.
fn estimate(agent: &Agent, a: &str, b: &str) -> Result<f64, String> {
    let answer = agent.cli(Kind::Serf, &["rtt", a, b]);
    let milliseconds = answer
        .stdout
        .strip_prefix(&format!("Estimated {a} <-> {b} rtt: "))
        .and_then(|rest| rest.trim_end().strip_suffix(" ms"))
        .and_then(|number| number.parse().ok());
    milliseconds.ok_or_else(|| format!("queried {} for {a} and {b}: {answer:?}", agent.name()))
}

/// Each agent probes one member per second, so all pairs are measured within a few seconds. Serf
/// and Thane accept each other's coordinates without logging anything, and both give estimates for
/// every pair.
#[test]
fn every_agent_estimates_every_round_trip() {
    with_cluster(Profile::Local, |cluster| {
        let seed = cluster.agent(Kind::Serf).start();
        let mut agents = vec![seed.clone()];
        let others = [Kind::Thane, Kind::Serf, Kind::Thane];
        agents.extend(others.map(|kind| cluster.agent(kind).joining(&seed).start()));
        cluster.wait_until_all_alive(&agents.iter().collect::<Vec<_>>());
        let estimates = cluster.wait_for("all round trips at all agents", || {
            let mut estimates = BTreeMap::new();
            for asked in &agents {
                for (n, a) in agents.iter().enumerate() {
                    for b in &agents[n + 1..] {
                        let rtt = estimate(asked, a.name(), b.name())?;
                        estimates.insert((asked.name(), a.name(), b.name()), rtt);
                    }
                }
            }
            Ok(estimates)
        });
        assert_eq!(estimates.len(), 4 * 6);
        for (pair, rtt) in &estimates {
            assert!(
                (0.0..1000.0).contains(rtt),
                "{rtt} ms for {pair:?} on one machine"
            );
        }
        for agent in &agents {
            for program in BOTH {
                let stats = agent.cli(program, &["info"]).succeeded().stdout;
                assert!(
                    stats.contains("coordinate_resets = 0"),
                    "{}: {stats}",
                    agent.name()
                );
            }
            let log = agent.log();
            // Neither agent logs anything about the coordinates that it accepts.
            let refused = |line: &&str| line.contains("oordinate") || line.contains("ping version");
            assert_eq!(log.lines().find(refused), None, "{}", agent.name());
        }
    });
}
