//! The time for a user event to reach all members, as reported over RPC.

use super::{Cluster, Part};
use crate::bench::{
    figures::{Figures, What},
    rpc::{Ears, Link},
};
use anyhow::Result;
use std::{
    collections::BTreeMap,
    thread,
    time::{Duration, Instant},
};
use thane_wire::rpc::{Record, Request};

const HALF: What = What {
    part: Part::Event,
    name: "half have it after",
    unit: "ms",
    more_is_better: false,
};
pub(in crate::bench) const LAST: What = What {
    part: Part::Event,
    name: "all have it after",
    unit: "ms",
    more_is_better: false,
};
/// The number of events per cluster, each sent by a different member.
const EVENTS: usize = 8;
/// An event that has not reached every member after this long counts as lost.
const PATIENCE: Duration = Duration::from_secs(12);
/// The delay between convergence and the first event.
const SETTLE: Duration = Duration::from_secs(3);
/// The pause between events. It grows slightly each time, so that events fall at different points
/// between gossip rounds.
const REST: Duration = Duration::from_millis(400);

pub(in crate::bench) fn measure(cluster: &Cluster, figures: &mut Figures) -> Result<()> {
    let herd = &cluster.herd;
    let agents = cluster.herd.len();
    let ears = Ears::of(herd, "user")?;
    cluster.settle(SETTLE);
    for number in 0..EVENTS {
        let mut sender = Link::to(herd, number * agents / EVENTS)?;
        thread::sleep(REST + Duration::from_millis(number as u64 * 27));
        let name = format!("event-{number}");
        let event = Request::Event {
            name: name.clone(),
            payload: Some(vec![b'x'; 64]),
            coalesce: false,
        };
        let since = Instant::now();
        sender.ask(&event)?;
        let mut told: BTreeMap<usize, Instant> = BTreeMap::new();
        while told.len() < agents {
            let Some(next) = ears.next(since + PATIENCE) else {
                break;
            };
            if matches!(next.record, Record::User(event) if event.name == name) {
                told.entry(next.agent).or_insert(next.at);
            }
        }
        if told.len() < agents {
            println!(
                "==> {}: {name} reached only {} of {agents} members",
                cluster.kind.name(),
                told.len()
            );
            continue;
        }
        let mut after: Vec<Duration> = told.values().map(|at| at.duration_since(since)).collect();
        after.sort_unstable();
        for (what, after) in [(HALF, after[(agents - 1) / 2]), (LAST, after[agents - 1])] {
            figures.add(what, agents, cluster.kind, after.as_secs_f64() * 1e3);
        }
    }
    Ok(())
}
