//! The order of an agent's writes, and its consequence for a session that is reused.

use crate::{
    history::{History, Tenure, Write},
    name,
};
use std::collections::BTreeMap;

/// A write that took effect, with the version that it gave its key.
type Landed<'a> = (&'a Write, u64);

/// Finds writes that took effect after a later write through the same process had succeeded.
///
/// A write is *later* if it was sent after the agent had received the other one. Versions are
/// positions in the voters' log, so they show which write took effect first.
pub(super) fn overtaken_writes(history: &History) -> Vec<String> {
    let mut by_process = BTreeMap::<_, Vec<Landed<'_>>>::new();
    for landing in &history.landings {
        let write = &history.writes[landing.write];
        if let Some(process) = write.delivery.process {
            let landed = by_process.entry((write.source.agent, process)).or_default();
            landed.push((write, landing.version));
        }
    }

    let mut violations = Vec::new();
    for mut landed in by_process.into_values() {
        landed.sort_by_key(|(_, version)| *version);
        // Of the successful writes with a lower version, the one that was sent last.
        let mut newest = None::<Landed<'_>>;
        for simultaneous in landed.chunk_by(|one, other| one.1 == other.1) {
            let overtaken = simultaneous.iter().filter_map(|it| describe(*it, newest?));
            violations.extend(overtaken);
            let successes = simultaneous.iter().copied();
            let successes = successes.filter(|(write, _)| write.delivery.has_succeeded);
            newest = successes
                .chain(newest)
                .max_by_key(|(write, _)| write.delivery.called);
        }
    }
    violations
}

/// Describes the violation if the agent had received `write` before `applied_first` was sent.
fn describe((write, version): Landed<'_>, applied_first: Landed<'_>) -> Option<String> {
    let (later, later_version) = applied_first;
    let received = write.delivery.received?;
    (received <= later.delivery.called).then(|| {
        format!(
            "a write of {} bytes that {} had received by {received:.2?} got version {version}, but \
             a write from {:.2?} had succeeded with version {later_version}",
            write.bytes, write.source, later.delivery.called,
        )
    })
}

/// Finds sessions that acquired a lock while another session was holding it.
pub(super) fn shared_locks(tenures: &[Tenure]) -> Vec<String> {
    let mut tenures: Vec<_> = tenures.iter().collect();
    tenures.sort_by_key(|tenure| tenure.began);
    let mut holders = BTreeMap::<&str, &Tenure>::new();
    let mut violations = Vec::new();
    for tenure in tenures {
        let holder = holders.entry(&tenure.lock).or_insert(tenure);
        if holder.session != tenure.session && tenure.began <= holder.ended {
            violations.push(format!(
                "at {:.2?}, a session at {} got the lock {}, which a session at {} had held since \
                 {:.2?}",
                tenure.began,
                name(tenure.agent),
                tenure.lock,
                name(holder.agent),
                holder.began,
            ));
        }
        if tenure.ended > holder.ended {
            *holder = tenure;
        }
    }
    violations
}
