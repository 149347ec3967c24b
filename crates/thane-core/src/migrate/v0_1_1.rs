//! What remains of the data of Thane 0.1.1, which forgets old writers and folds old parts of
//! counters.
//!
//! That release gives each write a [`Stamp`], and treats writes that are older than a *horizon* as
//! seen. This release creates neither, but keeps and forwards both, because its version vector may
//! be missing the writers behind a horizon. An unseen write from behind a horizon is ambiguous: it
//! was either deleted long ago, or made during a long partition. It is therefore moved to a key
//! under [`SET_ASIDE_PREFIX`], where the operator can decide.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use thane_wire::wire::wire;

use crate::api::notice::Level;
use crate::layer::LayerContext;
use crate::layers::kv::command::Action;
use crate::layers::kv::contents::Contents;
use crate::layers::kv::key_table::hash_of;
use crate::layers::kv::limits::KEY_BYTES_MAX;
use crate::layers::kv::messages::{Message, Part, WriteRef};
use crate::layers::kv::replica::Replica;
use crate::layers::kv::write::{Dot, Write};
use crate::util::digest::mix;
use crate::util::interval_set::NUMBER_MAX;

/// Keys with this prefix hold writes that may have been deleted. The rest of the key is the
/// original key.
pub const SET_ASIDE_PREFIX: &str = ".thane/set-aside/";

pub(crate) const DAY: u64 = 86_400_000;
/// The distance between a branch's age and its horizon, in milliseconds.
pub(crate) const RETENTION: u64 = 14 * DAY;
/// Maximum number of branches that a replica keeps.
const BRANCHES_MAX: usize = 32;
/// The high bits of the writer ID of a fold. No process has such an ID.
pub(crate) const FOLD_PREFIX: u64 = 0xffff << 48;

/// The moment at which a write first reached a second replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Stamp {
    /// The period of uninterrupted operation, or 0 if the write has no stamp.
    pub(crate) branch: u64,
    /// Milliseconds since the branch began.
    pub(crate) time: u64,
}

impl Stamp {
    /// No stamp. Thane 0.1.1 never forgets the writer of such a write.
    pub(crate) const NONE: Self = Self { branch: 0, time: 0 };
    /// The stamp with which Thane 0.1.1 marks a write that no other replica is known to have.
    pub(crate) const PENDING: Self = Self { branch: 0, time: 1 };
}

/// The hour in which a counter part was written. Replicas of Thane 0.1.1 need it to compute equal
/// folds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Period {
    pub(crate) bits: u32,
}

/// A replica's progress on one branch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Branch {
    /// The replica claims to have seen every write that was stamped before this time.
    pub(crate) complete: u64,
    /// Milliseconds of running time since the branch began.
    pub(crate) age: u64,
}

impl Branch {
    fn horizon(self) -> u64 {
        self.complete.min(self.age.saturating_sub(RETENTION))
    }
}

/// Branches by ID.
pub(crate) type Branches = Vec<(u64, Branch)>;

/// The last subtotal that another replica is known to have, for a counter part that is still
/// pending.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Base {
    /// The sequence number of that subtotal's write.
    pub(crate) number: u64,
    pub(crate) sum: i64,
    pub(crate) stamp: Stamp,
}

impl Base {
    fn is_valid(&self) -> bool {
        self.number < NUMBER_MAX
    }
}

wire! {
    struct Stamp[2] { branch, time }
    struct Period { bits }
    struct Branch[2] { complete, age }
    struct Base[3] { number, sum, stamp } => is_valid
}

/// The branches that have a horizon.
#[derive(Debug, Clone, Default)]
pub(crate) struct Horizons(BTreeMap<u64, Branch>);

impl Horizons {
    pub(crate) fn branches(&self) -> Branches {
        self.0.iter().map(|(id, branch)| (*id, *branch)).collect()
    }

    fn covers(&self, stamp: Stamp) -> bool {
        self.0
            .get(&stamp.branch)
            .is_some_and(|branch| stamp.time < branch.horizon())
    }

    /// Returns whether a horizon has moved.
    pub(crate) fn merge(&mut self, theirs: &[(u64, Branch)]) -> bool {
        let mut has_moved = false;
        for (id, branch) in theirs.iter().filter(|(id, _)| *id != 0) {
            if branch.horizon() > self.0.get(id).map_or(0, |ours| ours.horizon()) {
                self.0.insert(*id, *branch);
                has_moved |= self.0.len() <= BRANCHES_MAX
                    || self.0.pop_first().is_some_and(|(first, _)| first != *id);
            }
        }
        has_moved
    }
}

#[derive(Debug, Default)]
pub(crate) struct Legacy {
    /// The horizons behind which this replica's version vector may be missing writers.
    pub(crate) horizons: Horizons,
    /// Writes that this replica dropped while loading, and that are not ambiguous when a peer sends
    /// them again.
    pub(crate) awaited: BTreeSet<Dot>,
    /// Restored counter parts that continue a subtotal which peers may have folded, with their
    /// keys.
    pub(crate) bases: BTreeMap<Dot, (Arc<str>, Base)>,
}

impl Legacy {
    pub(crate) fn is_ambiguous(&self, write: &Write) -> bool {
        self.horizons.covers(write.stamp) && !self.awaited.contains(&write.dot)
    }

    pub(crate) fn report(&self, message: &mut Message) {
        if !self.horizons.0.is_empty() {
            message.push(&Part::Timeline {
                now: Stamp::PENDING,
                branches: self.horizons.branches(),
            });
        }
    }
}

/// Returns the branches that the sender of a message reports.
pub(crate) fn reported_branches(parts: &[Part]) -> Branches {
    let reported = parts.iter().find_map(|part| match part {
        Part::Timeline { branches, .. } => Some(branches.clone()),
        _ => None,
    });
    reported.unwrap_or_default()
}

/// Returns the tag of the branch whose parts a fold contains, or `None` if the write is not a fold.
fn fold_tag(write: &Write) -> Option<u32> {
    let Dot { writer, number } = write.dot;
    let is_fold = writer >= FOLD_PREFIX && number >> 32 > 0 && write.is_subtotal();
    is_fold.then_some(number as u32 >> 18)
}

fn set_aside_key(key: &str) -> String {
    let mut whole = format!("{SET_ASIDE_PREFIX}{key}");
    if whole.len() <= KEY_BYTES_MAX {
        return whole;
    }
    let suffix = format!("~{:016x}", hash_of(key));
    while whole.len() + suffix.len() > KEY_BYTES_MAX {
        whole.pop();
    }
    whole + &suffix
}

impl Replica {
    /// Adopts the horizons of a peer whose writes this replica has all seen.
    pub(crate) fn adopt_horizons(&mut self, theirs: &[(u64, Branch)]) {
        if self.legacy.horizons.merge(theirs) {
            self.persistence.horizons_changed();
        }
    }

    /// Copies an ambiguous write to a key under [`SET_ASIDE_PREFIX`]. Returns the copy, or `None`
    /// if the store is full.
    pub(crate) fn set_aside(
        &mut self,
        cx: &mut LayerContext<'_>,
        contents: &mut Contents,
        key: &str,
        write: &Write,
        left: Option<Duration>,
    ) -> Option<WriteRef> {
        // All replicas derive the same dot, so a write is set aside only once.
        let dot = Dot {
            writer: mix(write.dot.writer) >> 1,
            number: write.dot.number,
        };
        let copy = Write::new(dot, write.time, write.until, write.payload.clone());
        let aside = set_aside_key(key);
        if self.add(cx, contents, &aside, copy, false, left) {
            cx.counters().kv_writes_outdated += 1;
            let store = self.scope.parameters().name;
            cx.notice(Level::Warn, "kv_set_aside", || {
                format!(
                    "moved a value of {key:?} in {store} to {aside:?}: Thane 0.1.1 did not record \
                     whether it was deleted"
                )
            });
            self.restart_comparisons(cx);
        }
        self.has_seen(contents, &aside, dot).then(|| WriteRef {
            hash: hash_of(&aside),
            dot,
        })
    }

    /// If `write` is a fold, keeps only the larger of it and the present fold of its branch,
    /// because a later fold contains every earlier one. Returns false if `write` loses.
    pub(crate) fn admit_fold(&mut self, contents: &mut Contents, key: &str, write: &Write) -> bool {
        let Some(tag) = fold_tag(write) else {
            return true;
        };
        // The gaps between the numbers of successive folds would accumulate in the version vector.
        self.mark_all_seen(
            write.dot.writer,
            &std::iter::once(1..write.dot.number + 1).collect(),
        );
        let rival = contents
            .loose(key)
            .iter()
            .find(|other| fold_tag(other) == Some(tag))
            .map(|rival| rival.dot);
        let Some(rival) = rival else { return true };
        let is_larger = (write.dot.number, write.dot.writer) > (rival.number, rival.writer);
        if is_larger {
            self.remove(contents, key, rival);
        }
        is_larger
    }

    /// Marks the successors of a deleted fold as seen, since other replicas may already have made
    /// them.
    pub(crate) fn delete_fold(&mut self, write: &Write) {
        if fold_tag(write).is_some() {
            self.mark_all_seen(write.dot.writer, &std::iter::once(1..NUMBER_MAX).collect());
        }
    }

    /// Handles the branches in a message, and splits each pending counter part whose base may have
    /// been folded. Its later increments become a new part. The base comes back from the peer,
    /// folded or not.
    pub(crate) fn read_branches(
        &mut self,
        cx: &mut LayerContext<'_>,
        contents: &mut Contents,
        parts: &[Part],
    ) {
        let branches = reported_branches(parts);
        let may_be_folded = |Stamp { branch, time }| {
            let due = time.saturating_add(RETENTION - DAY);
            branches
                .iter()
                .any(|(id, theirs)| *id == branch && theirs.age > due)
        };
        let split: Vec<_> = self
            .legacy
            .bases
            .iter()
            .filter(|(_, (_, base))| may_be_folded(base.stamp))
            .map(|(dot, _)| *dot)
            .collect();
        for dot in split {
            let Some((key, base)) = self.legacy.bases.remove(&dot) else {
                continue;
            };
            let Some(part) = contents.remove(&key, dot) else {
                continue;
            };
            self.persistence.key_changed(&key);
            for number in [base.number, dot.number] {
                self.seen.forget(dot.writer, number..number + 1);
            }
            self.persistence.writer_changed(dot.writer);
            let increments = Action::Count(part.payload.count().saturating_sub(base.sum));
            self.perform(cx, contents, &key, increments, None);
        }
    }

    /// Drops the bases, because another replica has the parts that continue them.
    pub(crate) fn confirm_bases(&mut self) {
        for (dot, (key, _)) in std::mem::take(&mut self.legacy.bases) {
            self.persistence.write_changed(&key, dot);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::layers::kv::messages::is_key;

    #[test]
    fn only_branches_that_have_forgotten_something_are_kept() {
        let branch = |days| Branch {
            complete: days * DAY,
            age: days * DAY,
        };
        let mut horizons = Horizons::default();
        assert!(!horizons.merge(&[(5, branch(14))]));
        assert!(horizons.merge(&[(5, branch(20))]) && !horizons.merge(&[(5, branch(19))]));
        let stamps = [(5, 5), (5, 6), (6, 5), (0, 0)].map(|(branch, days)| Stamp {
            branch,
            time: days * DAY,
        });
        assert_eq!(
            stamps.map(|stamp| horizons.covers(stamp)),
            [true, false, false, false]
        );
    }

    #[test]
    fn long_keys_stay_distinct_when_they_are_set_aside() {
        let [first, second] = ["a", "b"].map(|end| set_aside_key(&("é".repeat(255) + end)));
        assert!(is_key(&first) && is_key(&second) && first != second);
    }
}
