//! A user event on its way to all members, as their RPC tells of it.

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

const HALF: What = What { part: Part::Event, name: "half have it after", unit: "ms", more_is_better: false };
const LAST: What = What { part: Part::Event, name: "all have it after", unit: "ms", more_is_better: false };
/// How many are sent in each cluster, each by another member.
const EVENTS: usize = 8;
/// An event that is still missing somewhere after this is lost.
const PATIENCE: Duration = Duration::from_secs(12);
/// Between full membership and the first event.
const SETTLE: Duration = Duration::from_secs(3);
/// Between two events. A little is added each time, so that they fall everywhere between two rounds of gossip.
const REST: Duration = Duration::from_millis(400);

pub(super) fn measure(cluster: &Cluster, figures: &mut Figures) -> Result<()> {
    let (herd, agents) = (&cluster.herd, cluster.herd.len());
    let ears = Ears::of(herd, "user")?;
    cluster.settle(SETTLE);
    for number in 0..EVENTS {
        let mut sender = Link::to(herd.place().rpc(number * agents / EVENTS))?;
        thread::sleep(REST + Duration::from_millis(number as u64 * 27));
        let name = format!("event-{number}");
        let event = Request::Event { name: name.clone(), payload: Some(vec![b'x'; 64]), coalesce: false };
        let since = Instant::now();
        sender.ask(&event)?;
        let mut told: BTreeMap<usize, Instant> = BTreeMap::new();
        while told.len() < agents {
            let Some(next) = ears.next(since + PATIENCE) else { break };
            if matches!(next.record, Record::User(event) if event.name == name) {
                told.entry(next.agent).or_insert(next.at);
            }
        }
        if told.len() < agents {
            println!("==> {}: {name} has reached {} of {agents} members", cluster.kind.name(), told.len());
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
