//! The recoveries that led to a log, the ones that its members have refused, and its removed voters.

use std::cmp::Reverse;

use thane_wire::DecodeError;
use thane_wire::wire::{self, Form as _, Most, Reader, Wire, Writer, wire};

use super::choices::Choices;
use super::{ClusterLog, Cover, LogId};

/// Maximum number of recoveries that a log remembers. They travel in packets, and a member that has
/// missed more of them decides from the last recovered voter's name.
pub(super) const RECOVERIES_MAX: usize = 8;
/// Maximum number of refusals that a log remembers, for the same reason. The oldest is dropped, and
/// its log stays out because it has [marked itself](ClusterLog::is_copy).
pub(super) const REFUSED_MAX: usize = 16;
/// Maximum number of removals that a list of voters remembers, which is enough to replace the most
/// voters that a cluster can have. An older removal shows in the list's version.
#[cfg(any(test, feature = "layers"))]
const REMOVALS_MAX: usize = 9;

/// The gossiped list of a log's voters, as one member has it.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct VoterList {
    /// Increases with every change of the voters.
    pub(crate) version: u32,
    pub(crate) voters: Vec<String>,
    /// The latest removals, oldest first. The names may have become voters again since.
    pub(crate) removals: Vec<Removal>,
}

/// The last time that a name has left a [`VoterList`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Removal {
    pub(crate) voter: String,
    /// The first version without the voter.
    pub(crate) version: u32,
}

impl VoterList {
    /// Returns a member's status in this list.
    pub fn standing_of(&self, name: &str) -> Standing {
        if self.voters.iter().any(|voter| voter == name) {
            Standing::Listed(self.version)
        } else if self.removals.iter().any(|it| it.voter == name) {
            Standing::Removed
        } else {
            Standing::Unknown
        }
    }

    /// Whether a voter of an earlier version has been removed, even if another machine has taken
    /// its name since.
    pub(crate) fn has_removed_since(&self, version: u32, name: &str) -> bool {
        let is_gone = self.version >= version && !self.voters.iter().any(|voter| voter == name);
        let is_later = |removal: &Removal| removal.voter == name && removal.version > version;
        is_gone || self.removals.iter().any(is_later)
    }

    /// Returns the next version of this list.
    #[cfg(any(test, feature = "layers"))]
    pub(crate) fn changed_to(mut self, voters: Vec<String>) -> Self {
        self.version = self.version.saturating_add(1);
        for voter in std::mem::replace(&mut self.voters, voters) {
            if !self.voters.contains(&voter) {
                let version = self.version;
                self.removals.retain(|it| it.voter != voter);
                self.removals.push(Removal { voter, version });
            }
        }
        let excess = self.removals.len().saturating_sub(REMOVALS_MAX);
        self.removals.drain(..excess);
        self
    }
}

/// A member's status in a [`VoterList`].
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Standing {
    /// The list does not name the member. It may be older than the member's addition.
    Unknown,
    /// The member is a voter in this version of the list.
    Listed(u32),
    /// The member was a voter, and has been removed.
    Removed,
}

/// One run of `thane voters recover`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Recovery {
    /// The log that was recovered.
    pub(crate) from: LogId,
    /// The voter's name in that log.
    pub(crate) voter: String,
    /// The voter's status in its own list.
    pub(crate) standing: Standing,
}

/// A log that a working cluster has refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct RefusedLog {
    /// Counts the refusals, so that every member drops the same one.
    number: u64,
    id: LogId,
    /// Tells apart two recoveries without a tie break, if one of them has started over.
    birth: u64,
}

/// The recoveries that led to a log, and the ones that its members have refused.
///
/// Thane 0.1.3 hashes and stores a [`ClusterLog`] as a whole, so this is sent and stored separately.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LogHistory {
    /// Oldest first. Recoveries by earlier releases are missing.
    recoveries: Vec<Recovery>,
    /// Newest first.
    refused: Vec<RefusedLog>,
    /// For each recovered log, the entries that its voter had. Recoveries by 0.1.4 have none.
    covers: Vec<(LogId, Cover)>,
    pub(crate) choices: Choices,
}

impl LogHistory {
    /// Records that a voter of the log `from` is being recovered.
    pub fn add_recovery(&mut self, from: LogId, voter: String, standing: Standing) {
        self.choices.surrendered_to = None;
        if self.recoveries.len() >= RECOVERIES_MAX {
            self.recoveries.remove(0);
        }
        self.recoveries.push(Recovery {
            from,
            voter,
            standing,
        });
    }

    /// Records the entries that the voter of the log `from` had when it was recovered.
    pub fn add_cover(&mut self, from: LogId, cover: Cover) {
        if self.covers.len() >= RECOVERIES_MAX {
            self.covers.remove(0);
        }
        self.covers.push((from, cover));
    }

    /// Returns the entries of another log that this one has taken over, if they were recorded.
    pub fn cover_of(&self, log: LogId) -> Option<Cover> {
        let (_, cover) = self.covers.iter().rfind(|(from, _)| *from == log)?;
        Some(cover.clone())
    }

    /// Records that an operator has chosen the log `own`, which has this history, over another.
    pub fn add_adoption(&mut self, adopted: LogId, own: LogId) {
        self.choices.adopt(adopted, own);
    }

    /// Whether an operator has chosen the log `own`, which has this history, over another.
    pub fn has_adopted(&self, adopted: LogId, own: LogId) -> bool {
        self.choices.adoption_of(adopted, own).is_some()
    }

    /// Returns the part that fits into a packet. Covers travel only in full state exchanges.
    pub(crate) fn without_covers(&self) -> Self {
        Self {
            covers: Vec::new(),
            ..self.clone()
        }
    }

    /// Returns the recovery with which this history has left another log.
    pub(crate) fn recovery_of(&self, log: LogId) -> Option<&Recovery> {
        self.recoveries.iter().rfind(|it| it.from == log)
    }

    /// Whether this history has left any log that had this number of recoveries.
    pub(crate) fn has_recovery_at(&self, recoveries: u64) -> bool {
        self.recoveries
            .iter()
            .any(|it| it.from.recoveries == recoveries)
    }

    pub(crate) fn add_refusal(&mut self, log: &ClusterLog) {
        let newest = self.refused.first().map_or(0, |it| it.number);
        self.add_refusals(&[RefusedLog {
            number: newest.saturating_add(1),
            id: log.id,
            birth: log.birth,
        }]);
    }

    pub(crate) fn has_refused(&self, log: LogId) -> bool {
        self.refused.iter().any(|it| it.id == log)
    }

    /// Whether a log was refused, or was recovered from a log that was. Repeating a mistake does not
    /// make the log any less stale.
    pub(crate) fn refuses(&self, log: &ClusterLog, its_history: &Self) -> bool {
        self.refused.iter().any(|refused| {
            let is_same = refused.id == log.id && refused.birth == log.birth;
            let is_unique = refused.id.tie_break != 0;
            is_same || is_unique && its_history.recovery_of(refused.id).is_some()
        })
    }

    /// Merges what another member of the same log knows.
    pub(crate) fn merge(&mut self, other: &Self) {
        // The lists differ only if a member has learned of the log from an earlier release.
        if other.recoveries > self.recoveries {
            self.recoveries.clone_from(&other.recoveries);
        }
        if other.covers.len() > self.covers.len() {
            self.covers.clone_from(&other.covers);
        }
        self.add_refusals(&other.refused);
        self.choices.merge(&other.choices);
    }

    /// Every member must keep the same entries, in whichever order they arrive.
    fn add_refusals(&mut self, more: &[RefusedLog]) {
        let refused = &mut self.refused;
        refused.extend(more);
        refused.sort_unstable_by_key(|it| (it.id, it.birth, Reverse(it.number)));
        refused.dedup_by_key(|it| (it.id, it.birth));
        refused.sort_unstable_by_key(|it| (Reverse(it.number), it.id, it.birth));
        refused.truncate(REFUSED_MAX);
    }
}

/// The row of the topics layer that stores the history of a member's log.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HistoryRow {
    /// An earlier release may have moved the member since, and left this row as it was.
    log: LogId,
    history: LogHistory,
}

impl HistoryRow {
    /// The row's key, which includes the version of its format. It sorts after
    /// [`LogRow::KEY`](super::LogRow::KEY), so that it is restored later.
    pub const KEY: &[u8] = b"log v1/history v1";

    /// Creates the row for a log.
    pub const fn new(log: LogId, history: LogHistory) -> Self {
        Self { log, history }
    }

    /// Returns the history, if it belongs to this log.
    pub fn into_history_of(self, log: LogId) -> Option<LogHistory> {
        (self.log == log).then_some(self.history)
    }
}

wire! {
    enum Standing { 0 Unknown, 1 Listed(version), 2 Removed }
    struct Recovery { from, voter, standing }
    struct RefusedLog { number, id, birth }
    struct HistoryRow { log, history }
}

/// The number of fields in version 1 of the encoding, and in version 2, which appends the covers and
/// the choices. The version is the length of the array.
const FIELDS: [usize; 2] = [2, 4];

impl Wire for LogHistory {
    fn write(&self, w: &mut Writer<'_>) {
        let needs_version_2 = wire::is_set(&self.covers) || wire::is_set(&self.choices);
        w.array(FIELDS[usize::from(needs_version_2)]);
        Most::<RECOVERIES_MAX>::write(&self.recoveries, w);
        Most::<REFUSED_MAX>::write(&self.refused, w);
        if needs_version_2 {
            Most::<RECOVERIES_MAX>::write(&self.covers, w);
            self.choices.write(w);
        }
    }

    fn read(r: &mut Reader<'_>, field: &'static str) -> Result<Self, DecodeError> {
        let fields = r.array(field)?.filter(|count| *count >= FIELDS[0]);
        let fields = fields.ok_or(DecodeError::Malformed("a log's history has too few fields"))?;
        let mut history = Self {
            recoveries: Most::<RECOVERIES_MAX>::read(r, "recoveries")?,
            refused: Most::<REFUSED_MAX>::read(r, "refused")?,
            ..Self::default()
        };
        if fields >= FIELDS[1] {
            history.covers = Most::<RECOVERIES_MAX>::read(r, "covers")?;
            history.choices = Wire::read(r, "choices")?;
        }
        Ok(history)
    }
}
