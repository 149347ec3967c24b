//! Upper bounds on how long a cluster takes to converge once faults stop, derived from its
//! settings.
//!
//! Serf's recovery is randomized: a node picks at random which member to retry and which to
//! exchange state with. The bounds are therefore probabilistic, and each term is so large that it
//! is exceeded in fewer than one in 10^9 runs. Most clusters converge much sooner; see
//! [`typical_healing`].

use std::time::Duration;

use thane_core::Config;

use crate::healing::Division;
use crate::portable::{exp, ln};

/// −ln(10⁻⁹). A step that succeeds with probability p per round takes at most `LN_FAILURE_ODDS / p`
/// rounds.
const LN_FAILURE_ODDS: f64 = 20.8;

/// Maximum time from the end of the last fault until all views agree, in a cluster of up to `n`
/// members.
///
/// This is the sum of the steps that may have to happen in sequence:
///
/// 1. **Old streams time out.** A stream that was already hanging can take `tcp_timeout` in each of
///    its three stages.
/// 2. **Detection.** A permanently dead member is probed within one pass of the probe ring. That is
///    `n` probes, each of which takes up to `probe_interval × awareness_max_multiplier` on a node
///    that considers itself unhealthy. The longest suspicion follows: `suspicion_max_timeout_mult ×
///    suspicion_mult × max(1, log10 n) × probe_interval`. A failure reported in a state exchange
///    also starts a suspicion, so this term counts twice.
/// 3. **Reconnection.** Every `reconnect_interval`, with probability `min(1, failed / alive)`, a
///    node retries one of its failed members, chosen uniformly. Any given member is therefore
///    retried with probability `≥ 1 / n`. If both sides consider each other dead, the first contact
///    only raises their incarnations, and the second delivers the update. Each of the two contacts
///    takes at most `n × LN_FAILURE_ODDS` rounds.
/// 4. **Anti-entropy.** Updates that are no longer gossiped spread by push/pull. Once half of the
///    members have an update, at least half of the rest receive it in each round. That gives
///    `log2 n` doublings followed by `LN_FAILURE_ODDS / ln 2` halvings, each taking one (scaled)
///    `push_pull_interval`.
/// 5. **Gossip** of the resulting updates: twice the time for which a message is retransmitted.
/// 6. **Steadiness**, if [`thane_core::Detector::unsteady`] is enabled. The last trials (tests of a
///    member that responds only intermittently) finish. The resulting complaints stay valid for 60
///    probe intervals, and another 60 intervals must pass without two complaints. (thane-core:
///    `node/detector/steady.rs`.)
pub fn convergence_bound(config: &Config, n: usize) -> Duration {
    let names = n.max(2) as f64;
    let streams = config.tcp_timeout * 3;
    let ring = config
        .probe_interval
        .mul_f64(names * f64::from(config.awareness_max_multiplier));
    let reconnection = config
        .reconnect_interval
        .mul_f64(2.0 * names * LN_FAILURE_ODDS);
    streams
        + ring
        + suspicion_max(config, n) * 2
        + reconnection
        + anti_entropy(config, n)
        + gossip_time(config, n) * 2
        + if config.detector.unsteady {
            config.probe_interval * UNSTEADY_INTERVALS
        } else {
            Duration::ZERO
        }
}

/// The number of probe intervals until an unsteady member that responds again is considered steady
/// everywhere: one trial, plus twice the lifetime of a complaint.
const UNSTEADY_INTERVALS: u32 = 10 + 2 * 60;
/// The number of reconnect intervals between attempts to reach failed members that were reaped.
/// (thane-core: `node/serf/rejoin.rs`.)
const LOST_INTERVALS: f64 = 4.0;
/// Maximum number of reaped members that a node contacts per attempt. (thane-core:
/// `node/serf/rejoin.rs`.)
const LOST_PER_ROUND_MAX: f64 = 8.0;

/// Maximum time from the end of a partition of any length until its two sides merge, under constant
/// packet loss.
///
/// This is the sum of the steps that may have to happen in sequence:
///
/// 1. **Old streams time out**, and probes in progress finish: `3 × tcp_timeout` plus the longest
///    possible probe.
/// 2. **Contact.** Let one side have `a` live members and the other `b`, and let `d` be the number
///    of dead members that both remember. Every `reconnect_interval`, with probability
///    `min(1, (b + d) / a)`, each member of the first side retries one of the `b + d` members that
///    it considers failed. Together they reach the other side `min(a, b + d) × b / (b + d)` times
///    per interval, and likewise in the other direction. Each contact takes two streams, one to
///    identify the peer and one for the exchange, and a stream succeeds despite packet loss with a
///    probability of at least `(1 - loss)²`. Two contacts are needed, because the first only raises
///    the incarnations of the members that are considered dead. Each contact takes
///    `LN_FAILURE_ODDS` divided by the contact rate. If the partition lasted `reconnect_timeout`,
///    the two sides have reaped each other. Every fourth interval, each member then pings
///    `(b + d) / a` of the reaped members, up to eight. One contact is enough in that case, because
///    no member is still considered dead.
/// 3. **The longest suspicion**, because a failure reported in a state exchange starts a suspicion.
///    This counts twice, since one second-hand report may follow another.
/// 4. **Gossip** of the updates from the contact, counted twice and slowed by loss.
/// 5. **Anti-entropy** for the fraction of members that gossip misses. That fraction is
///    `q = e^(-R (1 - q))` if each recipient forwards a message `R = (1 - loss) × retransmit limit`
///    times (the final size of an epidemic). A member that missed the message exchanges state with
///    a member that has it within `1 + LN_FAILURE_ODDS / ln(1 / q)` push/pull intervals.
///
/// With the LAN profile, no loss and an even split, the bound is 16 min for two nodes, 7 min for 50
/// and 11 min for 500. After a three-day partition with 30% loss, it is 96 min for two nodes and 16
/// min for 500.
pub fn healing_bound(config: &Config, division: &Division) -> Duration {
    let n = division.hosts;
    let delivered = (1.0 - division.loss).max(0.1);
    let dead = division.dead_seeds as f64;
    let here = (division.here as f64 - dead).max(1.0);
    let there = (n - division.here) as f64;
    let met = |a: f64, b: f64, most: f64| a * ((b + dead) / a).min(most) * b / (b + dead);
    let rate = (met(here, there, 1.0) + met(there, here, 1.0)) * delivered.powi(4);
    let mut meetings = config
        .reconnect_interval
        .mul_f64(2.0 * LN_FAILURE_ODDS / rate + 2.0);
    let found = suspicion_max(config, n) * 2 + config.probe_interval * n as u32;
    if division.lasting + found >= config.reconnect_timeout {
        // A contact needs a ping, its ack and the following stream to succeed.
        let rate = (met(here, there, LOST_PER_ROUND_MAX) + met(there, here, LOST_PER_ROUND_MAX))
            * delivered.powi(4);
        let interval = config.reconnect_interval.mul_f64(LOST_INTERVALS);
        meetings = meetings.max(interval.mul_f64(LN_FAILURE_ODDS / rate + 2.0));
    }
    let sick = config.probe_interval * config.awareness_max_multiplier;
    config.tcp_timeout * 3
        + sick
        + meetings
        + suspicion_max(config, n) * 2
        + gossip_time(config, n).mul_f64(2.0 / delivered)
        + anti_entropy_after_gossip(config, n, delivered)
}

/// The time that anti-entropy needs to reach the members that gossip missed. `delivered` is the
/// packet delivery rate.
fn anti_entropy_after_gossip(config: &Config, n: usize, delivered: f64) -> Duration {
    let passed_on = delivered * transmits(config, n);
    // Iterate toward the final size of an epidemic, from above.
    let missed = (0..50).fold(0.5, |missed: f64, _| exp(-passed_on * (1.0 - missed)));
    let rounds = 1.0 + LN_FAILURE_ODDS / ln(1.0 / missed.clamp(1e-9, 0.9));
    push_pull_interval(config, n).mul_f64(rounds)
}

/// How many times a recipient forwards a message. (memberlist: `util.go`, retransmitLimit.)
fn transmits(config: &Config, n: usize) -> f64 {
    f64::from(config.retransmit_mult) * ((n + 1) as f64).log10().ceil()
}

/// The time within which most clusters converge once faults stop. At least half of all runs must
/// meet it.
///
/// If each side considers the other dead, the smaller side retries at every reconnect interval, and
/// two contacts are needed. A suspicion and two state exchanges follow.
pub fn typical_healing(config: &Config, n: usize) -> Duration {
    config.reconnect_interval * 3 + suspicion_max(config, n) + push_pull_interval(config, n) * 2
}

/// Maximum time until every member has delivered a user event, in a converged cluster without
/// faults. Gossip reaches all or nearly all members, and anti-entropy reaches the rest (see
/// [`convergence_bound`]).
pub fn event_spread_bound(config: &Config, n: usize) -> Duration {
    gossip_time(config, n) * 2 + anti_entropy(config, n)
}

/// Maximum duration of a suspicion in a cluster of `n`. (memberlist: `state.go`, suspectNode.)
pub fn suspicion_max(config: &Config, n: usize) -> Duration {
    let stretch = (n.max(1) as f64).log10().max(1.0);
    config.probe_interval.mul_f64(
        f64::from(config.suspicion_mult) * f64::from(config.suspicion_max_timeout_mult) * stretch,
    )
}

/// Time between state exchanges in a cluster of `n`. (memberlist: `util.go`, pushPullScale.)
pub fn push_pull_interval(config: &Config, n: usize) -> Duration {
    let stretch = if n <= 32 {
        1.0
    } else {
        ((n as f64).log2() - 5.0).ceil() + 1.0
    };
    config.push_pull_interval.mul_f64(stretch)
}

/// How long a message keeps being gossiped: one round per retransmission, for each of the `log2 n`
/// generations of recipients.
fn gossip_time(config: &Config, n: usize) -> Duration {
    config
        .gossip_interval
        .mul_f64(transmits(config, n) * (n.max(2) as f64).log2().ceil())
}

fn anti_entropy(config: &Config, n: usize) -> Duration {
    let rounds = (n.max(2) as f64).log2().ceil() + LN_FAILURE_ODDS / std::f64::consts::LN_2;
    push_pull_interval(config, n).mul_f64(rounds)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lan() -> Config {
        Config::lan("a", "10.0.0.1:7946".parse().unwrap())
    }

    #[test]
    fn suspicion_and_push_pull_follow_the_published_tables() {
        // memberlist's numbers: 24 s up to 10 members, 48 s at 100, 72 s at 1000.
        for (n, seconds) in [(1, 24), (10, 24), (100, 48), (1000, 72)] {
            assert_eq!(
                suspicion_max(&lan(), n),
                Duration::from_secs(seconds),
                "{n} members"
            );
        }
        for (n, stretch) in [
            (2, 1),
            (32, 1),
            (33, 2),
            (64, 2),
            (65, 3),
            (128, 3),
            (129, 4),
        ] {
            assert_eq!(
                push_pull_interval(&lan(), n),
                Duration::from_secs(30) * stretch,
                "{n} members"
            );
        }
    }

    #[test]
    fn bounds_grow_with_the_cluster_and_with_the_settings() {
        let mut slow = lan();
        slow.reconnect_interval *= 2;
        assert!(convergence_bound(&slow, 10) > convergence_bound(&lan(), 10));
        assert!(convergence_bound(&lan(), 20) > convergence_bound(&lan(), 10));
        assert!(typical_healing(&lan(), 10) < convergence_bound(&lan(), 3));
        assert!(event_spread_bound(&lan(), 10) < convergence_bound(&lan(), 3));
    }
}
