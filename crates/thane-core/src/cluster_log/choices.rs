//! What operators have decided about a log with `thane voters adopt`.

use std::cmp::Reverse;

use thane_wire::wire;
use thane_wire::wire::Most;

use super::LogId;

/// Maximum number of adoptions, and of declined ones, that a log remembers. They travel in packets.
/// A voter whose adoption was dropped keeps its log until the operator repeats the command.
const REMEMBERED_MAX: usize = 8;

/// Tells the runs of `thane voters adopt` apart, so that a cluster which has declined one can still
/// be adopted by the next.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct AdoptionId {
    /// Counts the adoptions in the adopting log. It is 0 for the restore of a backup.
    number: u64,
    /// The tie break of the adopting log.
    by: u32,
}

impl AdoptionId {
    /// Stands for a log that lists another without an operator's adoption.
    pub(super) const fn of_restore(by: LogId) -> Self {
        Self {
            number: 0,
            by: by.tie_break,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Adoption {
    log: LogId,
    id: AdoptionId,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Choices {
    /// The logs whose voters may give up their writes for this log, newest first.
    adoptions: Vec<Adoption>,
    /// The adoptions of this log that have met a working quorum, and so have lapsed.
    declined: Vec<AdoptionId>,
    /// The log for which an operator has given up this log.
    pub(crate) surrendered_to: Option<LogId>,
}

impl Choices {
    pub(crate) fn adopt(&mut self, log: LogId, by: LogId) {
        let newest = self.adoptions.first().map_or(0, |it| it.id.number);
        let id = AdoptionId {
            number: newest.saturating_add(1),
            by: by.tie_break,
        };
        self.add_adoptions(&[Adoption { log, id }]);
    }

    /// Returns the latest adoption of a log by the log `by`, which has these choices.
    pub(super) fn adoption_of(&self, log: LogId, by: LogId) -> Option<AdoptionId> {
        let adoption = self.adoptions.iter().find(|it| it.log.names(log, by))?;
        Some(adoption.id)
    }

    pub(crate) fn decline(&mut self, id: AdoptionId) {
        self.add_declined(&[id]);
    }

    pub(super) fn has_declined(&self, id: AdoptionId) -> bool {
        self.declined.contains(&id)
    }

    /// Every member must keep the same entries, in whichever order they arrive.
    pub(super) fn merge(&mut self, other: &Self) {
        self.add_adoptions(&other.adoptions);
        self.add_declined(&other.declined);
        self.surrendered_to = self.surrendered_to.max(other.surrendered_to);
    }

    fn add_adoptions(&mut self, more: &[Adoption]) {
        let adoptions = &mut self.adoptions;
        adoptions.extend(more);
        adoptions.sort_unstable_by_key(|it| (it.log, Reverse(it.id)));
        adoptions.dedup_by_key(|it| it.log);
        adoptions.sort_unstable_by_key(|it| (Reverse(it.id), it.log));
        adoptions.truncate(REMEMBERED_MAX);
    }

    fn add_declined(&mut self, more: &[AdoptionId]) {
        self.declined.extend(more);
        self.declined.sort_unstable_by_key(|id| Reverse(*id));
        self.declined.dedup();
        self.declined.truncate(REMEMBERED_MAX);
    }
}

wire! {
    struct AdoptionId[2] { number, by }
    struct Adoption[2] { log, id }
    struct Choices[3] { adoptions: Most<REMEMBERED_MAX>, declined: Most<REMEMBERED_MAX>, surrendered_to }
}
