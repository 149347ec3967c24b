//! The store's own measure of time, which decides what a replica may forget.
//!
//! Wall clocks can be wrong, and they keep running while a cluster is switched off. The store therefore counts the time
//! for which replicas have been running *together*. An uninterrupted stretch of that time is a [`Branch`]. A replica
//! leaves its branch when it restarts or is cut off, and rejoins it when it meets a replica that is still
//! on it. Replicas that cannot rejoin start a new branch, so two groups that are apart do not share one.

use std::collections::BTreeMap;

use thane_wire::wire::wire;

use super::limits::{BRANCHES_MAX, RETENTION};
use crate::util::digest::mix;
use crate::util::time::{Time, milliseconds};

const HOUR: u64 = 3_600_000;
pub(super) const DAY: u64 = 24 * HOUR;
/// How long a write may take to reach every replica on its branch.
const SPREAD: u64 = HOUR;
/// Maximum time that counts between two comparisons. A longer gap means that the replica was alone or paused.
const STEP_MAX: u64 = 3 * DAY;

/// A moment on a branch. The stamp of a write records when the write first reached a second replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Stamp {
    pub(super) branch: u64,
    /// Milliseconds since the branch began.
    pub(super) time: u64,
}

impl Stamp {
    /// Marks data that a replica without stamps may hold. Only the version vector can recognize such a write, so its
    /// writer is never forgotten.
    pub(crate) const PINNED: Self = Self { branch: 0, time: 0 };
    /// Marks data that is not known to have reached another replica on any branch.
    pub(crate) const PENDING: Self = Self { branch: 0, time: 1 };

    pub(super) fn is_dated(self) -> bool {
        self.branch != 0
    }
}

/// The hour in which a counter part was written: a 14-bit tag of the branch, and 18 bits for the hour on that branch.
/// Replicas can disagree on a write's stamp, but never on its period, which only the author sets.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Period {
    pub(super) bits: u32,
}

impl Period {
    /// The period of a write whose author was on no branch.
    pub(crate) const NONE: Self = Self { bits: 0 };
    const HOUR_BITS: u32 = 18;

    pub(super) fn of(stamp: Stamp) -> Self {
        let tag = 1 + mix(stamp.branch) % ((1 << (32 - Self::HOUR_BITS)) - 1);
        let (hour, bits) = (stamp.time / HOUR, (tag as u32) << Self::HOUR_BITS);
        if stamp.is_dated() && hour < 1 << Self::HOUR_BITS {
            Self { bits: bits | hour as u32 }
        } else {
            Self::NONE
        }
    }

    pub(super) fn tag(self) -> u32 {
        self.bits >> Self::HOUR_BITS
    }

    pub(super) fn hour(self) -> u32 {
        self.bits % (1 << Self::HOUR_BITS)
    }
}

/// A replica's progress on one branch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Branch {
    /// The replica has seen every write that was stamped before this time.
    pub(super) complete: u64,
    /// Milliseconds of shared running time since the branch began, including the time on later branches.
    pub(super) age: u64,
}

impl Branch {
    /// Writes from before this time count as seen, even if the version vector does not list them.
    fn horizon(self) -> u64 {
        self.complete.min(self.age.saturating_sub(milliseconds(RETENTION)))
    }

    /// Records from before this time are dropped. It moves in whole days, so that replicas agree on it, and it trails
    /// the horizon, because two replicas may have slightly different stamps for one write.
    fn expiry(self) -> u64 {
        self.complete.min((self.age - self.age % DAY).saturating_sub(milliseconds(RETENTION) + DAY))
    }
}

/// Branches by ID. A branch has a higher ID than every branch that its founder knew.
pub(crate) type Branches = Vec<(u64, Branch)>;

wire! {
    struct Stamp[2] { branch, time }
    struct Period { bits }
    struct Branch[2] { complete, age }
}

#[derive(Debug, Clone, Default)]
pub(super) struct Timeline {
    branches: BTreeMap<u64, Branch>,
    /// The current branch, and its time at `compared_at`.
    current: Option<Stamp>,
    compared_at: Time,
    /// The time of the input that is being handled.
    pub(super) input_at: Time,
}

impl Timeline {
    fn step(&self) -> u64 {
        milliseconds(self.input_at.since(self.compared_at)).min(STEP_MAX)
    }

    /// The present moment, or [`Stamp::PENDING`] if this replica is on no branch.
    pub(super) fn now(&self) -> Stamp {
        self.current.map_or(Stamp::PENDING, |at| Stamp { time: at.time.saturating_add(self.step()), ..at })
    }

    pub(super) fn branches(&self) -> Branches {
        self.branches.iter().map(|(id, branch)| (*id, *branch)).collect()
    }

    fn of(&self, stamp: Stamp) -> Branch {
        self.branches.get(&stamp.branch).copied().unwrap_or_default()
    }

    fn newest(&self) -> u64 {
        self.branches.last_key_value().map_or(0, |(id, _)| *id)
    }

    /// Whether a stamp is on the current branch, and less than a day from the present.
    pub(super) fn is_recent(&self, stamp: Stamp) -> bool {
        let now = self.now();
        stamp.is_dated() && stamp.branch == now.branch && stamp.time.abs_diff(now.time) < DAY
    }

    /// Whether a stamp is behind the horizon: this replica has seen its write, and may have forgotten that.
    pub(super) fn is_behind_horizon(&self, stamp: Stamp) -> bool {
        stamp.time < self.of(stamp).horizon()
    }

    pub(super) fn has_expired(&self, stamp: Stamp) -> bool {
        stamp.time < self.of(stamp).expiry()
    }

    /// The number of whole hours that have expired on the branch with this [tag](Period::tag).
    pub(super) fn expired_hours(&self, tag: u32) -> u64 {
        let tagged =
            self.branches.iter().filter(|(id, _)| Period::of(Stamp { branch: **id, time: 0 }).tag() == tag);
        tagged.map(|(_, branch)| branch.expiry() / HOUR).min().unwrap_or_default()
    }

    /// Whether the horizon will never reach a stamp, because its branch ended too soon afterward or is unknown.
    pub(super) fn is_stranded(&self, stamp: Stamp) -> bool {
        stamp.is_dated() && stamp.branch != self.now().branch && stamp.time >= self.of(stamp).complete
    }

    /// Returns the stamp that expires later, as far as two stamps can be compared.
    pub(super) fn later(&self, ours: Stamp, other: Stamp) -> Stamp {
        let is_earlier = (other.branch, other.time) < (ours.branch, ours.time);
        if ours == Stamp::PINNED || other != Stamp::PINNED && is_earlier && !self.has_expired(ours) {
            ours
        } else {
            other
        }
    }

    /// A number that changes whenever more records expire, or the current branch changes.
    pub(super) fn expiry_mark(&self) -> u64 {
        self.branches.values().map(|branch| branch.expiry()).fold(self.now().branch, u64::wrapping_add)
    }

    /// A number that changes about once an hour.
    pub(super) fn hour_mark(&self) -> u64 {
        self.branches.last_key_value().map_or(0, |(id, branch)| id.wrapping_add(branch.age / HOUR))
    }

    /// Whether the branch of a peer's present moment supersedes the current branch.
    pub(super) fn prefers(&self, theirs: Stamp) -> bool {
        theirs.branch > self.now().branch && theirs.branch >= self.newest()
    }

    pub(super) fn join(&mut self, theirs: Stamp) {
        (self.current, self.compared_at) = (Some(theirs), self.input_at);
        // The peer's clock is behind if the peer was paused.
        self.observe(Stamp { time: self.of(theirs).age, ..theirs });
    }

    pub(super) fn found_branch(&mut self, random: u32) {
        self.join(Stamp { branch: self.newest().saturating_add(1 + u64::from(random)), time: 0 });
    }

    pub(super) fn leave(&mut self) {
        self.current = None;
    }

    /// Advances the clock to a peer's present moment on the same branch.
    pub(super) fn observe(&mut self, theirs: Stamp) {
        let ahead = theirs.time.saturating_sub(self.now().time);
        if let Some(at) = self.current.as_mut().filter(|at| at.branch == theirs.branch) {
            at.time += ahead;
        }
    }

    /// Counts the time since the last comparison. Call this only after a complete comparison.
    pub(super) fn advance(&mut self) {
        let (now, step) = (self.now(), self.step());
        if !now.is_dated() {
            return;
        }
        (self.current, self.compared_at) = (Some(now), self.input_at);
        // A replica that has just returned knows the present time, but does not have the writes that lead up to it.
        let Branch { complete, .. } = self.branches.entry(now.branch).or_default();
        *complete = complete.saturating_add(step).min(now.time.saturating_sub(SPREAD)).max(*complete);
        for branch in self.branches.values_mut() {
            branch.age = branch.age.saturating_add(step);
        }
    }

    /// Adopts the progress of a replica whose writes this replica has all seen.
    pub(super) fn merge(&mut self, theirs: &[(u64, Branch)]) {
        for (id, theirs) in theirs.iter().filter(|(id, _)| *id != 0) {
            let ours = self.branches.entry(*id).or_default();
            *ours = Branch { complete: ours.complete.max(theirs.complete), age: ours.age.max(theirs.age) };
        }
        while self.branches.len() > BRANCHES_MAX {
            self.branches.pop_first();
        }
        let now = self.now();
        if now.branch < self.newest() {
            self.leave();
        }
        self.observe(Stamp { time: self.of(now).age, ..now });
    }

    /// Discards all progress, because this replica has lost a write and must be able to receive it again.
    pub(super) fn reset(&mut self) {
        self.branches.clear();
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn run(timeline: &mut Timeline, days: u64) {
        for _ in 0..days {
            timeline.input_at += Duration::from_millis(DAY);
            timeline.advance();
        }
    }

    #[test]
    fn records_expire_only_after_the_horizon_has_passed_them() {
        let mut timeline = Timeline::default();
        timeline.found_branch(7);
        run(&mut timeline, 1);
        let stamp = timeline.now();
        for (days, is_behind, has_expired) in [(14, false, false), (1, true, false), (1, true, true)] {
            run(&mut timeline, days);
            let found = (timeline.is_behind_horizon(stamp), timeline.has_expired(stamp));
            assert_eq!(found, (is_behind, has_expired));
        }
        assert!(!timeline.is_behind_horizon(Stamp::PINNED) && !timeline.is_behind_horizon(Stamp::PENDING));
    }

    #[test]
    fn learning_the_present_time_does_not_move_the_horizon() {
        let mut timeline = Timeline::default();
        timeline.join(Stamp { branch: 5, time: 100 * DAY });
        run(&mut timeline, 1);
        assert!(!timeline.is_behind_horizon(Stamp { branch: 5, time: 0 }));
    }

    #[test]
    fn a_branch_that_was_left_is_not_continued() {
        let mut timeline = Timeline::default();
        timeline.found_branch(7);
        run(&mut timeline, 2);
        let last = timeline.now();
        timeline.found_branch(0);
        run(&mut timeline, 40);
        assert!(timeline.has_expired(Stamp { time: DAY, ..last }));
        assert!(timeline.is_stranded(last) && !timeline.is_behind_horizon(last));
        timeline.leave();
        assert!(!timeline.prefers(last));
    }
}
