//! Folding of counters: the parts that no writer changes any more are replaced by one part with their sum.
//!
//! A fold is not a new decision that could conflict with another one. Every replica computes it from the same input: the
//! parts of one branch whose [periods](Period) have expired. Its dot is derived from that input, so equal folds are the same write,
//! and a later fold contains every earlier one. A counter keeps only the largest fold of each branch.
//!
//! A writer continues a part only while the part is recent, so it never changes a part that a peer is folding. The
//! exception is a writer that was cut off right after it counted: see [`Replica::split_pending_counts`].

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use super::command::Action;
use super::contents::Contents;
use super::key_table::hash_of;
use super::limits::RETENTION;
use super::replica::Replica;
use super::retention::Retention;
use super::timeline::{Branch, DAY, Period, Stamp};
use super::write::{Base, Dot, Kind, Payload, Write};
use crate::layer::LayerContext;
use crate::util::digest::mix;
use crate::util::interval_set::NUMBER_MAX;
use crate::util::time::milliseconds;

/// Minimum number of parts on one branch for a first fold.
const PARTS_MIN: usize = 16;
/// Like [`PARTS_MIN`], but for pinned parts. Their writers keep no [`Base`], so a part is counted twice if its writer
/// returns with a later subtotal. They are therefore folded only in a counter that is filling up.
const PINNED_PARTS_MIN: usize = 4096;
/// The number of comparisons before a fold, in which a fold that a peer has already made can arrive.
const COMPARISONS: u8 = 3;
/// The high bits of the writer ID of a fold. No process has such an ID.
pub(super) const WRITER_PREFIX: u64 = 0xffff << 48;

/// The fields of a fold's sequence number. A fold with more parts has a higher number.
#[derive(Debug, Clone, Copy)]
struct FoldNumber {
    parts: u64,
    /// The period of the newest part.
    last: Period,
}

impl FoldNumber {
    fn of(write: &Write) -> Option<Self> {
        let Dot { writer, number } = write.dot;
        let fields = Self { parts: number >> 32, last: Period { bits: number as u32 } };
        (writer >= WRITER_PREFIX && fields.parts > 0 && write.what.kind() == Some(Kind::Counter))
            .then_some(fields)
    }

    /// Returns `None` if there are too many parts.
    fn encode(self) -> Option<u64> {
        Some(self.parts << 32 | u64::from(self.last.bits)).filter(|number| *number < NUMBER_MAX)
    }
}

/// The parts of a counter that were written on one branch, oldest first, and their fold so far.
#[derive(Debug, Default)]
struct Group<'a> {
    fold: Option<&'a Write>,
    parts: Vec<&'a Write>,
}

impl Group<'_> {
    /// The group of the pinned parts.
    const PINNED: u32 = 0;

    fn parts_min(id: u32) -> usize {
        if id == Self::PINNED { PINNED_PARTS_MIN } else { PARTS_MIN }
    }

    /// The writer ID of this group's folds. `None` if there is no fold, and there are fewer than `parts_min` parts.
    fn writer(&self, key: &str, parts_min: usize) -> Option<u64> {
        let oldest = self.parts.first().filter(|_| self.parts.len() >= parts_min);
        let derived = oldest.map(|part| WRITER_PREFIX | mix(hash_of(key) ^ part.dot.digest()) >> 16);
        self.fold.map(|fold| fold.dot.writer).or(derived)
    }
}

fn groups(writes: &[Write]) -> BTreeMap<u32, Group<'_>> {
    let mut groups = BTreeMap::<u32, Group<'_>>::new();
    for write in writes.iter().filter(|write| write.what.kind() == Some(Kind::Counter) && write.until == 0) {
        if let Some(number) = FoldNumber::of(write) {
            groups.entry(number.last.tag()).or_default().fold = Some(write);
        } else if write.stamp == Stamp::PINNED {
            groups.entry(Group::PINNED).or_default().parts.push(write);
        } else if write.period != Period::NONE {
            groups.entry(write.period.tag()).or_default().parts.push(write);
        }
    }
    groups
}

/// The countdown to the next fold.
#[derive(Debug, Default)]
pub(super) struct Folding {
    comparisons_left: u8,
}

impl Folding {
    pub(super) fn schedule(&mut self) {
        self.comparisons_left = COMPARISONS;
    }
}

impl Replica {
    /// The part that this process adds to when it counts, unless it must begin a new part.
    pub(super) fn own_part<'a>(&self, present: &'a [Write]) -> Option<&'a Write> {
        let own = present.iter().filter(|write| write.dot.writer == self.identity.author.writer);
        own.max_by_key(|write| write.dot).filter(|part| {
            let is_never_folded = part.until > 0 || part.stamp == Stamp::PENDING;
            let is_pinned = part.stamp == Stamp::PINNED && self.retention != Retention::On;
            let now = Period::of(self.timeline.now());
            let is_recent = now.tag() == part.period.tag() && now.hour().abs_diff(part.period.hour()) < 24;
            is_never_folded || is_pinned || is_recent && self.timeline.is_recent(part.stamp)
        })
    }

    /// Handles a completed comparison.
    pub(super) fn fold_if_due(&mut self, cx: &mut LayerContext<'_>, contents: &mut Contents) {
        let left = self.folding.comparisons_left;
        self.folding.comparisons_left = left.saturating_sub(1);
        if left > 1 {
            self.comparisons.schedule.extend(cx);
        }
        if left != 1 || !self.timeline.now().is_dated() {
            return;
        }
        let shared = contents.from(Bound::Unbounded).filter(|key| key.dots().nth(1).is_some());
        let folds = shared.flat_map(|key| {
            let writes = key.writes();
            let folds =
                groups(&writes).into_iter().filter_map(|(id, group)| self.next_fold(key.name, id, &group));
            folds.map(|(fold, parts)| (key.name.to_owned(), fold, parts)).collect::<Vec<_>>()
        });
        for (key, fold, parts) in folds.collect::<Vec<_>>() {
            if self.add(cx, contents, &key, fold, false, None) {
                // Removing the last part first moves the least memory.
                for part in parts.iter().rev() {
                    self.discard(contents, &key, *part);
                    self.forget_if_expired(cx, contents, part.writer);
                }
                self.persistence.key_changed(&key);
                cx.counters().kv_parts_folded += parts.len() as u64;
                self.has_news(cx);
            }
        }
    }

    /// Returns the next fold of a group, and the parts that it adds.
    fn next_fold(&self, key: &str, id: u32, group: &Group<'_>) -> Option<(Write, Vec<Dot>)> {
        let writer = group.writer(key, Group::parts_min(id))?;
        let (before, expired) = (group.fold.and_then(FoldNumber::of), self.timeline.expired_hours(id));
        // A peer's fold can arrive before the removal of its parts, which must not be added a second time.
        let is_due = |part: &&Write| {
            if id == Group::PINNED {
                // No pinned part has been written since the current branch began.
                let began = Stamp { time: 0, ..self.timeline.now() };
                self.timeline.has_expired(began) && group.fold.is_none_or(|fold| part.time > fold.time)
            } else {
                let hour = part.period.hour();
                u64::from(hour) < expired && before.is_none_or(|before| hour > before.last.hour())
            }
        };
        let parts: Vec<_> = group.parts.iter().copied().filter(is_due).collect();
        let last = parts.iter().map(|part| part.period).max_by_key(|period| period.hour())?;
        let all = || parts.iter().copied().chain(group.fold);
        let sum = all().try_fold(0_i64, |sum, part| sum.checked_add(part.what.count()))?;
        let number =
            FoldNumber { parts: before.map_or(0, |it| it.parts) + parts.len() as u64, last }.encode()?;
        let (dot, time) = (Dot { writer, number }, all().map(|part| part.time).max()?);
        let fold = Write { stamp: self.stamp(), ..Write::new(dot, time, 0, Payload::counter(sum)) };
        Some((fold, parts.iter().map(|part| part.dot).collect()))
    }

    /// If `write` is a fold, keeps only the larger of it and the present fold of its group. Returns false if `write`
    /// loses.
    pub(super) fn admit_fold(&mut self, contents: &mut Contents, key: &str, write: &Write) -> bool {
        let Some(FoldNumber { last, .. }) =
            FoldNumber::of(write).filter(|_| self.retention != Retention::Off)
        else {
            return true;
        };
        // The gaps between the numbers of successive folds would accumulate in the version vector.
        let numbers = std::iter::once(1..write.dot.number + 1).collect();
        self.mark_all_seen(write.dot.writer, &numbers, write.stamp);
        let is_rival =
            |other: &&Write| FoldNumber::of(other).is_some_and(|other| other.last.tag() == last.tag());
        let Some(rival) = contents.get(key).iter().find(is_rival).map(|rival| rival.dot) else { return true };
        let is_larger = (write.dot.number, write.dot.writer) > (rival.number, rival.writer);
        if is_larger {
            self.remove(contents, key, rival);
        }
        is_larger
    }

    /// Marks every fold of a counter as seen when the counter is deleted, including the folds that other replicas are
    /// making concurrently.
    pub(super) fn delete_folds(&mut self, key: &str, present: &[Write]) {
        if self.retention == Retention::Off {
            return;
        }
        for (id, group) in groups(present) {
            // Other replicas may already have more parts.
            if let Some(writer) = group.writer(key, Group::parts_min(id) / 2) {
                self.mark_all_seen(writer, &std::iter::once(1..NUMBER_MAX).collect(), self.stamp());
            }
        }
    }

    /// Delays the next fold if a peer has removed a part by folding it, since that fold may not have arrived yet.
    pub(super) fn note_removed(&mut self, removed: &Write) {
        if self.folding.comparisons_left > 0 && removed.what.kind() == Some(Kind::Counter) {
            let is_foldable = removed.stamp == Stamp::PINNED
                || u64::from(removed.period.hour()) < self.timeline.expired_hours(removed.period.tag());
            if is_foldable {
                self.folding.schedule();
            }
        }
    }

    /// Handles the receipt for a subtotal that this process has already replaced. Returns the part whose base changed.
    pub(super) fn confirm_replaced_count(
        &self,
        contents: &mut Contents,
        dot: Dot,
        stamp: Stamp,
    ) -> Option<(Arc<str>, Dot)> {
        let key = self.identity.key_of(dot)?;
        let part = self.own_part(&contents.get(key)).filter(|part| part.stamp == Stamp::PENDING)?.dot;
        let sum = self.identity.subtotal_before(part.number, dot.number)?;
        contents.base(part).is_none_or(|base| base.number < dot.number).then(|| {
            contents.set_base(part, Base { number: dot.number, sum, stamp });
            (Arc::clone(key), part)
        })
    }

    /// Separates pending increments from the subtotal that they continue, if the peer's timeline shows that the
    /// subtotal may have been folded. The increments become a new part, and the subtotal comes back from the peer, folded or not.
    pub(super) fn split_pending_counts(
        &mut self,
        cx: &mut LayerContext<'_>,
        contents: &mut Contents,
        now: Stamp,
        theirs: &[(u64, Branch)],
    ) {
        let is_old = |Stamp { branch, time }| {
            let due = time.saturating_add(milliseconds(RETENTION) - DAY);
            let mut ages =
                theirs.iter().map(|(id, theirs)| (*id, theirs.age)).chain([(now.branch, now.time)]);
            ages.any(|(id, age)| id == branch && age > due)
        };
        for (key, dot, base) in contents.bases(is_old) {
            let Some(part) = contents.remove(&key, dot) else { continue };
            self.persistence.key_changed(&key);
            for number in [base.number, dot.number] {
                self.seen.forget(dot.writer, number..number + 1);
            }
            self.persistence.writer_changed(dot.writer);
            let increments = Action::Count(part.what.count().saturating_sub(base.sum));
            self.perform(cx, contents, &key, increments, None);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A replica that has followed branch 1 for this many days.
    fn replica(days: u64) -> Replica {
        let mut replica = Replica { retention: Retention::On, ..Replica::default() };
        replica.timeline.join(Stamp { branch: 1, time: days * DAY });
        replica.timeline.merge(&[(1, Branch { complete: days * DAY, age: days * DAY })]);
        replica
    }

    /// One part with a subtotal of 1 for each of 20 days.
    fn parts() -> Vec<Write> {
        let part = |day| Write {
            stamp: Stamp { branch: 1, time: day * DAY },
            period: Period::of(Stamp { branch: 1, time: day * DAY }),
            ..Write::new(Dot { writer: day + 1, number: 1 }, day, 0, Payload::counter(1))
        };
        (0..20).map(part).collect()
    }

    fn fold(days: u64, writes: &[Write]) -> Option<Write> {
        let (id, group) = groups(writes).pop_first()?;
        replica(days).next_fold("key", id, &group).map(|(fold, _)| fold)
    }

    #[test]
    fn a_fold_does_not_depend_on_the_folds_before_it() {
        let (first, direct) = (fold(18, &parts()).unwrap(), fold(22, &parts()).unwrap());
        assert_eq!((first.what.count(), direct.what.count()), (3, 7));
        assert_eq!(fold(22, &[&parts()[3..], std::slice::from_ref(&first)].concat()), Some(direct.clone()));
        assert!(direct.dot > first.dot);
    }

    #[test]
    fn parts_whose_removal_is_still_on_its_way_are_not_folded_again() {
        let writes = [parts(), vec![fold(18, &parts()).unwrap()]].concat();
        assert_eq!(fold(18, &writes), None);
        assert_eq!(fold(22, &writes), fold(22, &parts()));
    }

    #[test]
    fn a_fold_does_not_depend_on_stamps() {
        let mut writes = parts();
        writes[1].stamp = Stamp { branch: 2, time: 0 };
        assert_eq!(fold(22, &writes), fold(22, &parts()));
    }

    #[test]
    fn fold_numbers_keep_their_bits() {
        let last = Period { bits: 3 };
        assert_eq!(FoldNumber { parts: 2, last }.encode(), Some(0x2_0000_0003));
        assert_eq!(FoldNumber { parts: 1 << 24, last }.encode(), None);
    }
}
