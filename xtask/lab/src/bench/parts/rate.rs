//! The highest rate at which one member can send user events without any member missing one.
//!
//! The rate doubles until events are lost, or until the agent accepts no more. If events were lost,
//! two more rates between the last two are tried.

use super::{Cluster, Part};
use crate::bench::{
    figures::{Figures, What},
    rpc::{Ears, Link},
};
use anyhow::Result;
use std::{
    thread,
    time::{Duration, Instant},
};
use thane_wire::rpc::{Record, Request};

const NONE_LOST: What = What {
    part: Part::Rate,
    name: "events of one member, none lost",
    unit: "1/s",
    more_is_better: true,
};
/// How long each rate is sustained. This is long enough to reveal a backlog.
const SPAN: Duration = Duration::from_secs(10);
/// Gossip is considered finished after this long without a delivery.
const SILENCE: Duration = Duration::from_secs(3);
/// Time for the next state exchange to repair what gossip missed, if only a few events are missing.
const REPAIR: Duration = Duration::from_secs(33);
const REPAIRED: f64 = 0.01;
/// The initial rate, which any cluster can sustain.
const SLOWEST: f64 = 64.0;
/// An agent that accepts less than this fraction of the target rate is throttling its sender.
const KEPT: f64 = 0.8;
/// The number of rates to try between one that works and one that is too fast.
const STEPS: usize = 2;
const SETTLE: Duration = Duration::from_secs(3);

/// The result of sending events at one rate.
#[derive(Clone, Copy, Debug)]
struct Trial {
    /// The rate from the first send until nearly all events were delivered.
    a_second: f64,
    lost: usize,
    sent: usize,
}

/// Starts a new cluster after any loss, because the old cluster is still busy with the lost events.
pub(in crate::bench) fn measure(
    start: impl Fn() -> Result<Cluster>,
    figures: &mut Figures,
) -> Result<()> {
    let mut cluster = start()?;
    let agents = cluster.herd.len();
    let kind = cluster.kind;
    let mut slow = 0.0;
    let mut fast = f64::INFINITY;
    let mut best = 0.0_f64;
    let mut steps = 0;
    while steps < STEPS {
        let pace = match (slow > 0.0, fast.is_finite()) {
            (false, false) => SLOWEST,
            (true, false) => slow * 2.0,
            (false, true) => fast / 2.0,
            (true, true) => {
                steps += 1;
                (slow * fast).sqrt()
            }
        };
        let trial = trial(&cluster, pace)?;
        println!(
            "    target {pace:.0}/s: {} sent at {:.0}/s, {} lost",
            trial.sent, trial.a_second, trial.lost
        );
        if trial.lost == 0 {
            slow = pace;
            best = best.max(trial.a_second);
            if (trial.sent as f64) < KEPT * pace * SPAN.as_secs_f64() {
                break;
            }
        } else {
            fast = pace;
            drop(cluster);
            cluster = start()?;
        }
    }
    figures.add(NONE_LOST, agents, kind, best);
    Ok(())
}

/// Sends events at this rate, or as fast as the agent accepts them, and waits until all are
/// delivered or deliveries stop.
fn trial(cluster: &Cluster, pace: f64) -> Result<Trial> {
    let agents = cluster.herd.len();
    let name = format!("rate-{pace:.0}");
    let ears = Ears::of(&cluster.herd, "user")?;
    let mut sender = Link::to(&cluster.herd, 0)?;
    cluster.settle(SETTLE);
    let since = Instant::now();
    let mut sent = 0;
    while since.elapsed() < SPAN {
        let event = Request::Event {
            name: name.clone(),
            payload: Some(vec![b'x'; 64]),
            coalesce: false,
        };
        sender.ask(&event)?;
        sent += 1;
        let next = since + Duration::from_secs_f64(sent as f64 / pace);
        thread::sleep(next.saturating_duration_since(Instant::now()));
    }
    let all = sent * agents;
    let mut delivered: Vec<Instant> = Vec::with_capacity(all);
    while delivered.len() < all {
        let few_are_missing = delivered.len() as f64 > (1.0 - REPAIRED) * all as f64;
        let patience = if few_are_missing { REPAIR } else { SILENCE };
        let Some(told) = ears.next(Instant::now() + patience) else {
            break;
        };
        if matches!(told.record, Record::User(event) if event.name == name) {
            delivered.push(told.at);
        }
    }
    delivered.sort_unstable();
    let nearly_all = delivered.len() - (delivered.len() as f64 * REPAIRED) as usize;
    let until = delivered
        .get(nearly_all.saturating_sub(1))
        .copied()
        .unwrap_or(since);
    let a_second = sent as f64 / until.duration_since(since).as_secs_f64();
    Ok(Trial {
        a_second,
        sent,
        lost: all - delivered.len(),
    })
}
