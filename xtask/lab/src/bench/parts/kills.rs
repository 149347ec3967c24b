//! The time until all members report a killed member over RPC.
//!
//! The clusters run concurrently, since detection depends on timers rather than CPU time.

use super::{Cluster, Part};
use crate::{
    bench::{
        figures::{Figures, What},
        rpc::Ears,
    },
    herd::{joined, name},
};
use anyhow::{Context as _, Result};
use std::{
    collections::BTreeMap,
    thread,
    time::{Duration, Instant},
};
use thane_wire::rpc::{EventName, Record};

const FIRST: What = What {
    part: Part::Kills,
    name: "the first member tells after",
    unit: "s",
    more_is_better: false,
};
pub(in crate::bench) const ALL: What = What {
    part: Part::Kills,
    name: "all members tell after",
    unit: "s",
    more_is_better: false,
};
const PATIENCE: Duration = Duration::from_secs(120);
/// Agents coalesce member events for a few seconds. Wait this long before a kill, so that no events
/// are pending.
const REST: Duration = Duration::from_secs(4);

/// Kills and restarts one member after another in each cluster.
pub(in crate::bench) fn measure(
    clusters: &mut [Cluster],
    kills: usize,
    figures: &mut Figures,
) -> Result<()> {
    let ears: Result<Vec<Ears>> = clusters
        .iter()
        .map(|cluster| Ears::of(&cluster.herd, "member-failed"))
        .collect();
    let mut ears = ears?;
    for number in 0..kills {
        // Members probe once per second. Vary the delay, so that kills fall at different points
        // between probes.
        thread::sleep(REST + Duration::from_millis(number as u64 * 170 % 1000));
        // Never kill the seed.
        let victim = 1 + number * 7 % (clusters[0].herd.len() - 1);
        let mut since = Vec::new();
        for cluster in clusters.iter_mut() {
            cluster.herd.take_news();
            since.push(Instant::now());
            cluster.herd.kill(victim);
        }
        for ((cluster, ears), since) in clusters.iter_mut().zip(&mut ears).zip(since) {
            let others = cluster.herd.len() - 1;
            let mut told: BTreeMap<usize, f64> = BTreeMap::new();
            while told.len() < others {
                let next = ears.next(since + PATIENCE).with_context(|| {
                    format!(
                        "only {} of {others} members reported that {} failed",
                        told.len(),
                        name(victim)
                    )
                })?;
                if tells(&next.record, victim) {
                    told.entry(next.agent)
                        .or_insert(next.at.duration_since(since).as_secs_f64());
                }
            }
            let spans = || told.values().copied();
            figures.add(
                FIRST,
                others + 1,
                cluster.kind,
                spans().fold(f64::INFINITY, f64::min),
            );
            figures.add(ALL, others + 1, cluster.kind, spans().fold(0.0, f64::max));
        }
        for (cluster, ears) in clusters.iter_mut().zip(&mut ears) {
            cluster.herd.revive(victim)?;
            cluster
                .herd
                .wait_for_others(victim, &joined(victim), PATIENCE)?;
            ears.listen(&cluster.herd, victim, "member-failed")?;
        }
    }
    Ok(())
}

fn tells(record: &Record, victim: usize) -> bool {
    let Record::Members(event) = record else {
        return false;
    };
    event.event == EventName::MemberFailed
        && event
            .members
            .iter()
            .any(|member| member.name == name(victim))
}
