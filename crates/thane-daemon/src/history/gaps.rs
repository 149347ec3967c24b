//! The periods in which this agent could not see changes, which make an entry's times uncertain.

use super::entry::{Entry, Kind};

/// Milliseconds after a gap within which an agent notices the periods that have begun or ended.
const CATCH_UP: u64 = 15_000;

pub(super) struct Gaps<'a>(Vec<&'a Entry>);

impl<'a> Gaps<'a> {
    /// The entries must be sorted by their start.
    pub(super) fn among(entries: &'a [Entry]) -> Self {
        let gaps = entries.iter().filter(|it| {
            it.count == 1 && (it.is_gap() || matches!(it.kind, Kind::Failed | Kind::Restarted))
        });
        Self(gaps.collect())
    }

    /// Whether a check may have started to fail long before this agent noticed.
    pub(super) fn hide_start_of(&self, entry: &Entry) -> bool {
        Kind::ILLNESSES.contains(&entry.kind) && self.unseen_since(entry.at, entry).is_some()
    }

    /// Returns the minimum length of a period that may have ended during a gap.
    pub(super) fn shortest_length(&self, entry: &Entry) -> Option<u64> {
        self.unseen_since(entry.until, entry)?.checked_sub(entry.at)
    }

    /// Returns the earliest time at which a change could have happened that the agent noticed at `seen`,
    /// if a long gap came just before.
    fn unseen_since(&self, seen: u64, entry: &Entry) -> Option<u64> {
        let mut since = seen;
        let mut missed = 0;
        for gap in self.0.iter().rev() {
            if gap.at < since
                && since <= gap.until.saturating_add(CATCH_UP)
                && gap.hides(entry, since)
            {
                missed += gap.until.min(since).saturating_sub(gap.at);
                since = gap.at;
            }
        }
        (missed > CATCH_UP).then_some(since)
    }
}

impl Entry {
    /// Whether the agent may have missed changes on any member during this period.
    pub(super) fn is_gap(&self) -> bool {
        matches!(self.kind, Kind::AgentDown | Kind::CutOff)
    }

    /// Whether this period could have delayed the change of `other` that was noticed at `seen`.
    fn hides(&self, other: &Self, seen: u64) -> bool {
        let is_check = Kind::ILLNESSES.contains(&other.kind);
        match self.kind {
            Kind::AgentDown => !other.kind.is_about_agent(),
            // An agent that is cut off still sees its own checks, and judges members and Raft by itself.
            Kind::CutOff => is_check && seen.abs_diff(self.until) <= CATCH_UP,
            // No checks run on a member whose agent is down.
            _ => is_check && self.first_member() == other.first_member(),
        }
    }

    fn first_member(&self) -> Option<&str> {
        self.subjects.first().map(|it| &*it.member)
    }
}
