//! The combined results of many runs with one rule.

use serde::Serialize;
use thane_core::topics::stop::Rule;

use super::{Cluster, Round, Run, spread};
use crate::estimate::Estimate;
use crate::papers::for_each;

/// Statistics for one rule over many runs. Traffic is counted per member.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Figures {
    /// The rule.
    pub rule: &'static str,
    /// The fraction of members that gossip does not reach.
    pub missed: Estimate,
    /// Copies sent by gossip and anti-entropy until every member has the message.
    pub copies: Estimate,
    /// Offers sent.
    pub offers: Estimate,
    /// Requests sent.
    pub requests: Estimate,
    /// The round of the last delivery by gossip.
    pub last_round: Estimate,
    /// Anti-entropy periods until every member has the message, in the fastest run. `None` if no
    /// run finished.
    pub periods_min: Option<u32>,
    /// The number of periods in the slowest run. `None` if any run did not finish.
    pub periods_max: Option<u32>,
    /// The fraction of members that have the message after each gossip round. The first entry
    /// counts only the sender.
    pub reached: Vec<f64>,
}

/// Runs a rule once per seed, on `threads` threads. `done` receives the number of finished runs.
pub fn measure(
    rule: &dyn Rule,
    cluster: &Cluster,
    seeds: &[u64],
    threads: usize,
    done: impl Fn(usize) + Sync,
) -> Figures {
    let runs = for_each(seeds, threads, |seed| spread(rule, cluster, *seed), done);
    let members = cluster.members.max(1) as f64;
    let for_each_member =
        |of: fn(&Round) -> u64| Estimate::over(&runs, |run| run.total(of) as f64 / members);
    let periods = || runs.iter().map(|run| run.periods);
    Figures {
        rule: rule.name(),
        missed: Estimate::over(&runs, |run| run.missed as f64 / members),
        copies: Estimate::over(&runs, |run| {
            (run.total(|round| round.sent) + run.compared) as f64 / members
        }),
        offers: for_each_member(|round| round.offered),
        requests: for_each_member(|round| round.asked),
        last_round: Estimate::over(&runs, |run| run.last_round() as f64),
        periods_min: periods().flatten().min(),
        periods_max: periods()
            .max_by_key(|count| count.unwrap_or(u32::MAX))
            .flatten(),
        reached: reached(&runs, members),
    }
}

/// The mean fraction of members that have the message after each round.
fn reached(runs: &[Run], members: f64) -> Vec<f64> {
    let rounds = runs.iter().map(Run::last_round).max().unwrap_or(0);
    let mut has = runs.len() as f64;
    let mut shares = vec![1.0 / members];
    for at in 0..rounds {
        has += runs
            .iter()
            .filter_map(|run| run.rounds.get(at))
            .map(|round| round.reached as f64)
            .sum::<f64>();
        shares.push(has / runs.len() as f64 / members);
    }
    shares
}
