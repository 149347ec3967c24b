//! The event ledger: which user events of each sender a member has received, however old they are.
//!
//! Lamport times cannot tell that. Both sides of a partition use the same times, and a member forgets
//! the events of a time once 512 later ones have passed. Each Thane member therefore numbers its events,
//! and the ledger has the highest number of each sender and the gaps below it. It also has the newest
//! time of each event name, so that a late event cannot replace a newer one.
//!
//! The node and the snapshot each have a ledger. The snapshot's follows the node's through
//! [`LedgerEntry`] values, and stores each as a comment.

use std::collections::BTreeMap;
use std::fmt::{self, Write as _};
use std::ops::Range;

use thane_wire::gossip::digest;
use thane_wire::wire::wire;

use crate::gossip::lamport::LAMPORT_JUMP_MAX;

/// Maximum number of origins. They take about 0.5 MB, and evictions normally affect only past runs.
const ORIGINS_MAX: usize = 4096;
/// Maximum number of gaps per origin: every second one of 512 recent events.
const GAPS_MAX: usize = 256;
/// Maximum number of names of events that coalesce.
const COALESCING_NAMES_MAX: usize = 1024;
/// Maximum number of other names. They are kept apart, because they often contain a counter, and a
/// stream of those must not evict the names that matter.
const OTHER_NAMES_MAX: usize = 256;
/// Maximum number of an event. A sender at the highest rate reaches it after 27 years.
const NUMBER_MAX: u64 = 1 << 40;
/// The approximate size of an entry in the file, and of each of its gaps.
const ENTRY_BYTES: u64 = 64;
const GAP_BYTES: u64 = 16;
/// The start of an entry's comment, with the version of the format. Earlier releases know the first
/// word, and so still recognize the file.
pub(super) const PREFIX: &str = " seen: v1 ";

/// One run of a member that sends events.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Origin {
    /// The Lamport time of its first event.
    pub(crate) since: u64,
    /// Distinguishes the runs that began at the same time.
    pub(crate) run: u32,
}

/// The position of an event among those of its origin.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Serial {
    pub(crate) origin: Origin,
    /// Starts at 1.
    pub(crate) number: u64,
}

/// Consecutive events of one origin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Span {
    pub(crate) origin: Origin,
    pub(crate) numbers: Range<u64>,
}

wire! {
    struct Origin { since, run }
    struct Serial[3] { origin, number } => is_plausible
    struct Span[4] { origin, numbers } => is_plausible
}

impl Serial {
    fn is_plausible(&self) -> bool {
        (1..=NUMBER_MAX).contains(&self.number)
    }
}

impl Span {
    fn is_plausible(&self) -> bool {
        self.numbers.start > 0 && !self.numbers.is_empty() && self.numbers.end <= NUMBER_MAX
    }

    pub(crate) fn serials(&self) -> Range<Serial> {
        let origin = self.origin;
        let serial = |number| Serial { origin, number };
        serial(self.numbers.start)..serial(self.numbers.end)
    }

    pub(crate) fn contains(&self, serial: Serial) -> bool {
        self.origin == serial.origin && self.numbers.contains(&serial.number)
    }
}

/// What a member has of one origin's events.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct Progress {
    /// The highest number that is known to exist.
    head: u64,
    /// The gaps up to this number have been reported as missed.
    reported: u64,
    /// The numbers that have not arrived, in ascending order.
    gaps: Vec<Range<u64>>,
}

impl Progress {
    fn is_missing(&self, number: u64) -> bool {
        number > self.head || self.gaps.iter().any(|gap| gap.contains(&number))
    }

    fn extend_to(&mut self, head: u64) {
        if head <= self.head {
            return;
        }
        match self.gaps.last_mut() {
            Some(gap) if gap.end == self.head + 1 => gap.end = head + 1,
            _ => self.gaps.push(self.head + 1..head + 1),
        }
        self.head = head;
    }

    fn fill(&mut self, numbers: &Range<u64>) {
        self.extend_to(numbers.end - 1);
        let remains = |gap: &Range<u64>| {
            [
                gap.start..gap.end.min(numbers.start),
                gap.start.max(numbers.end)..gap.end,
            ]
        };
        let gaps = self.gaps.iter().flat_map(remains);
        self.gaps = gaps.filter(|gap| !gap.is_empty()).collect();
    }

    fn gaps_within(&self, numbers: Range<u64>) -> impl Iterator<Item = Range<u64>> {
        let within = move |gap: &Range<u64>| gap.start.max(numbers.start)..gap.end.min(numbers.end);
        self.gaps.iter().map(within).filter(|gap| !gap.is_empty())
    }

    /// The number of missing events up to `last` that have not been reported.
    fn awaited(&self, last: u64) -> u64 {
        let gaps = self.gaps_within(self.reported + 1..last + 1);
        gaps.map(|gap| gap.end - gap.start).sum()
    }
}

/// A map that evicts the entry which has gone unchanged for longest.
#[derive(Debug)]
struct Table<K, V, const MAX: usize> {
    entries: BTreeMap<K, (V, u64)>,
    /// The keys, by the ledger's version at their last change.
    changes: BTreeMap<u64, K>,
}

impl<K, V, const MAX: usize> Default for Table<K, V, MAX> {
    fn default() -> Self {
        Self {
            entries: BTreeMap::new(),
            changes: BTreeMap::new(),
        }
    }
}

impl<K: Ord + Copy, V: PartialEq, const MAX: usize> Table<K, V, MAX> {
    fn get(&self, key: K) -> Option<&V> {
        self.entries.get(&key).map(|(value, _)| value)
    }

    /// Stores a value, and increases the version if that is a change. Returns the evicted entry.
    fn set(&mut self, key: K, value: V, version: &mut u64) -> Option<(K, V)> {
        if self.get(key) == Some(&value) {
            return None;
        }
        *version += 1;
        if let Some((_, changed)) = self.entries.insert(key, (value, *version)) {
            self.changes.remove(&changed);
        }
        self.changes.insert(*version, key);
        if self.entries.len() <= MAX {
            return None;
        }
        let (_, oldest) = self.changes.pop_first()?;
        let (value, _) = self.entries.remove(&oldest)?;
        Some((oldest, value))
    }

    /// The entries that have changed after this version, in the order of their changes.
    fn since(&self, version: u64) -> impl DoubleEndedIterator<Item = (K, &V)> {
        let keys = self.changes.range(version.saturating_add(1)..);
        keys.map(|(_, key)| (*key, &self.entries[key].0))
    }
}

/// A part of a node's record of the user events that it has received. See
/// [`Node::event_ledger_since`](crate::Node::event_ledger_since).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LedgerEntry(Fact);

#[derive(Debug, Clone, PartialEq, Eq)]
enum Fact {
    Horizon(u64),
    Origin(Origin, Progress),
    Name {
        digest: u64,
        ltime: u64,
        coalesces: bool,
    },
}

impl fmt::Display for LedgerEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Fact::Horizon(ltime) => write!(f, "horizon {ltime}")?,
            Fact::Origin(Origin { since, run }, progress) => {
                let Progress { head, reported, .. } = progress;
                write!(f, "origin {since} {run} {head} {reported}")?;
                for gap in &progress.gaps {
                    write!(f, " {} {}", gap.start, gap.end)?;
                }
            }
            Fact::Name {
                digest,
                ltime,
                coalesces,
            } => write!(f, "name {digest} {ltime} {}", u8::from(*coalesces))?,
        }
        Ok(())
    }
}

impl LedgerEntry {
    pub(super) fn parse(text: &str) -> Option<Self> {
        let (kind, numbers) = text.split_once(' ')?;
        let numbers = numbers.split(' ').map(|number| number.parse().ok());
        let numbers: Vec<u64> = numbers.collect::<Option<_>>()?;
        let fact = match (kind, &numbers[..]) {
            ("horizon", &[ltime]) if ltime <= LAMPORT_JUMP_MAX => Fact::Horizon(ltime),
            ("name", &[digest, ltime, coalesces]) if ltime <= LAMPORT_JUMP_MAX => Fact::Name {
                digest,
                ltime,
                coalesces: coalesces == 1,
            },
            ("origin", &[since, run, head, reported, ref bounds @ ..]) => {
                let (gaps, []) = bounds.as_chunks::<2>() else {
                    return None;
                };
                let is_valid = (1..=NUMBER_MAX).contains(&head)
                    && reported <= head
                    && gaps.len() <= GAPS_MAX
                    && bounds.is_sorted_by(|a, b| a < b)
                    && bounds.iter().all(|bound| (1..=head + 1).contains(bound));
                let progress = Progress {
                    head,
                    reported,
                    gaps: gaps.iter().map(|[start, end]| *start..*end).collect(),
                };
                let run = run.try_into().ok().filter(|_| is_valid)?;
                Fact::Origin(Origin { since, run }, progress)
            }
            _ => return None,
        };
        Some(Self(fact))
    }
}

/// The record of the user events that a member has received.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    origins: Table<Origin, Progress, ORIGINS_MAX>,
    coalescing_names: Table<u64, u64, COALESCING_NAMES_MAX>,
    other_names: Table<u64, u64, OTHER_NAMES_MAX>,
    /// An origin that began up to this Lamport time and is not in the table may have sent events that
    /// this member has handled or skipped. Only its future events are expected.
    horizon: u64,
    horizon_version: u64,
    /// Increases with every change.
    version: u64,
    /// The number of missing events that were dropped from the ledger before they were reported.
    dropped: u64,
}

impl Ledger {
    /// Parses the result of [`Ledger::to_text`]. Malformed lines are skipped.
    pub(crate) fn from_text(text: &str) -> Self {
        let mut ledger = Self::default();
        for entry in text.lines().filter_map(LedgerEntry::parse) {
            ledger.apply(entry);
        }
        ledger
    }

    pub(super) fn to_text(&self) -> String {
        let mut text = String::new();
        for entry in self.since(0) {
            _ = writeln!(text, "{entry}");
        }
        text
    }

    pub(crate) fn version(&self) -> u64 {
        self.version
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.version == 0
    }

    /// The approximate size of all entries in the file.
    pub(super) fn bytes(&self) -> u64 {
        let origins = self.origins.entries.values();
        let gaps: usize = origins.map(|(progress, _)| progress.gaps.len()).sum();
        let names = self.coalescing_names.entries.len() + self.other_names.entries.len();
        ENTRY_BYTES * (self.origins.entries.len() + names) as u64 + GAP_BYTES * gaps as u64
    }

    /// The entries that have changed after this version.
    pub(crate) fn since(&self, version: u64) -> Vec<LedgerEntry> {
        let name = |coalesces| {
            move |(digest, ltime): (u64, &u64)| Fact::Name {
                digest,
                ltime: *ltime,
                coalesces,
            }
        };
        let horizon = (self.horizon_version > version).then_some(Fact::Horizon(self.horizon));
        let origins = self.origins.since(version);
        horizon
            .into_iter()
            .chain(origins.map(|(origin, progress)| Fact::Origin(origin, progress.clone())))
            .chain(self.coalescing_names.since(version).map(name(true)))
            .chain(self.other_names.since(version).map(name(false)))
            .map(LedgerEntry)
            .collect()
    }

    pub(super) fn apply(&mut self, entry: LedgerEntry) {
        match entry.0 {
            Fact::Horizon(ltime) if self.is_empty() => self.set_horizon(ltime),
            Fact::Horizon(ltime) => self.raise_horizon(ltime),
            Fact::Origin(origin, progress) => self.store(origin, progress),
            Fact::Name {
                digest,
                ltime,
                coalesces,
            } => self.store_name(digest, ltime, coalesces),
        }
    }

    pub(crate) fn raise_horizon(&mut self, ltime: u64) {
        if ltime > self.horizon {
            self.set_horizon(ltime);
        }
    }

    /// Unlike [`Ledger::raise_horizon`], this makes an entry even for 0.
    pub(super) fn set_horizon(&mut self, ltime: u64) {
        self.horizon = ltime;
        self.version += 1;
        self.horizon_version = self.version;
    }

    fn store(&mut self, origin: Origin, mut progress: Progress) {
        if progress.gaps.len() > GAPS_MAX {
            let count = progress.awaited(progress.gaps[0].end - 1);
            self.dropped = self.dropped.saturating_add(count);
            progress.gaps.remove(0);
        }
        if let Some((origin, progress)) = self.origins.set(origin, progress, &mut self.version) {
            self.dropped = self.dropped.saturating_add(progress.awaited(progress.head));
            self.raise_horizon(origin.since);
        }
    }

    /// The progress of an origin. `known` is the number up to which its events may predate the ledger.
    fn progress(&self, origin: Origin, known: u64) -> Progress {
        let new = || Progress {
            head: if origin.since > self.horizon {
                0
            } else {
                known
            },
            ..Progress::default()
        };
        self.origins.get(origin).cloned().unwrap_or_else(new)
    }

    /// Whether this member has neither handled nor skipped the event, unless it [predates](Self::may_predate)
    /// the ledger.
    pub(crate) fn is_missing(&self, serial: Serial) -> bool {
        match self.origins.get(serial.origin) {
            Some(progress) => progress.is_missing(serial.number),
            None => serial.origin.since > self.horizon,
        }
    }

    /// Whether an event with this time may have arrived before the ledger knew its origin.
    pub(crate) fn may_predate(&self, ltime: u64) -> bool {
        ltime <= self.horizon
    }

    /// Records that an event has arrived.
    pub(crate) fn received(&mut self, Serial { origin, number }: Serial) {
        let mut progress = self.progress(origin, number);
        progress.fill(&(number..number + 1));
        self.store(origin, progress);
    }

    /// Records that an event exists, and so do the earlier events of its origin.
    pub(crate) fn learn_of(&mut self, Serial { origin, number }: Serial) {
        let mut progress = self.progress(origin, number);
        progress.extend_to(number);
        self.store(origin, progress);
    }

    /// Records that an event and the earlier events of its origin predate this member's join.
    pub(crate) fn skip_up_to(&mut self, Serial { origin, number }: Serial) {
        let mut progress = self.progress(origin, number);
        progress.fill(&(1..number + 1));
        self.store(origin, progress);
    }

    /// Returns the last events of up to `limit` origins that were active most recently, and the horizon
    /// of a member that knows only these.
    pub(crate) fn heads(&self, limit: usize) -> (Vec<Serial>, u64) {
        let mut origins = self.origins.since(0).rev();
        let head = |(origin, progress): (Origin, &Progress)| Serial {
            origin,
            number: progress.head,
        };
        let mut heads: Vec<_> = origins.by_ref().take(limit).map(head).collect();
        heads.sort_unstable();
        let omitted = origins.map(|(origin, _)| origin.since);
        (heads, omitted.fold(self.horizon, u64::max))
    }

    /// The parts of a span that have not arrived, even if they have been reported as missed.
    pub(crate) fn gaps_in(&self, span: &Span) -> impl Iterator<Item = Span> {
        let origin = span.origin;
        let progress = self.origins.get(origin).into_iter();
        let gaps = progress.flat_map(|it| it.gaps_within(span.numbers.clone()));
        gaps.map(move |numbers| Span { origin, numbers })
    }

    /// The gaps that have not been reported as missed.
    pub(crate) fn open_gaps(&self) -> impl Iterator<Item = Span> {
        let origins = self.origins.entries.iter();
        origins.flat_map(|(&origin, (progress, _))| {
            let gaps = progress.gaps_within(progress.reported + 1..progress.head + 1);
            gaps.map(move |numbers| Span { origin, numbers })
        })
    }

    /// The number of events in the open gaps of an origin, up to `last`.
    pub(crate) fn awaited(&self, last: Serial) -> u64 {
        let progress = self.origins.get(last.origin);
        progress.map_or(0, |progress| progress.awaited(last.number))
    }

    /// Closes the gaps of an origin up to `last`. Their events are still accepted.
    pub(crate) fn give_up(&mut self, last: Serial) {
        if let Some(mut progress) = self.origins.get(last.origin).cloned() {
            progress.reported = progress.reported.max(last.number.min(progress.head));
            self.store(last.origin, progress);
        }
    }

    /// Returns and resets the number of missing events for which the ledger had no room.
    pub(crate) fn take_dropped(&mut self) -> u64 {
        std::mem::take(&mut self.dropped)
    }

    /// Records that the application has received an event.
    pub(crate) fn handled(&mut self, name: &str, ltime: u64, coalesces: bool) {
        if ltime >= self.newest_of(name) {
            self.store_name(digest(name.as_bytes()), ltime, coalesces);
        }
    }

    fn store_name(&mut self, digest: u64, ltime: u64, coalesces: bool) {
        if coalesces || self.coalescing_names.get(digest).is_some() {
            self.coalescing_names.set(digest, ltime, &mut self.version);
        } else {
            self.other_names.set(digest, ltime, &mut self.version);
        }
    }

    /// The time of the newest event with this name that the application has received, or 0.
    pub(crate) fn newest_of(&self, name: &str) -> u64 {
        let digest = digest(name.as_bytes());
        let coalescing = self.coalescing_names.get(digest);
        coalescing
            .max(self.other_names.get(digest))
            .map_or(0, |ltime| *ltime)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn serial(since: u64, number: u64) -> Serial {
        let origin = Origin { since, run: 7 };
        Serial { origin, number }
    }

    fn open_gaps(ledger: &Ledger) -> Vec<(u64, u64)> {
        let gaps = ledger.open_gaps();
        gaps.map(|it| (it.numbers.start, it.numbers.end)).collect()
    }

    #[test]
    fn an_event_is_missing_until_it_arrives_even_after_it_was_reported() {
        let mut ledger = Ledger::default();
        ledger.received(serial(1, 3));
        ledger.learn_of(serial(1, 9));
        ledger.received(serial(1, 6));
        assert_eq!(open_gaps(&ledger), [(1, 3), (4, 6), (7, 10)]);
        assert_eq!(ledger.awaited(serial(1, 7)), 5);

        ledger.give_up(serial(1, 7));
        assert_eq!(open_gaps(&ledger), [(8, 10)]);
        let missing = (1..=10).filter(|number| ledger.is_missing(serial(1, *number)));
        assert_eq!(missing.collect::<Vec<_>>(), [1, 2, 4, 5, 7, 8, 9, 10]);
    }

    #[test]
    fn the_events_of_an_evicted_origin_never_count_as_missing() {
        let mut ledger = Ledger::default();
        for since in 1..=ORIGINS_MAX as u64 + 1 {
            ledger.received(serial(since, 1));
        }
        assert_eq!(ledger.origins.entries.len(), ORIGINS_MAX);
        assert!(!ledger.is_missing(serial(1, 1)));
        ledger.learn_of(serial(1, 5));
        assert!(!ledger.is_missing(serial(1, 1)) && ledger.is_missing(serial(1, 6)));
    }

    #[test]
    fn gaps_beyond_the_limit_are_counted() {
        let mut ledger = Ledger::default();
        for gap in 1..=GAPS_MAX as u64 + 10 {
            ledger.received(serial(1, 2 * gap));
        }
        assert_eq!(ledger.open_gaps().count(), GAPS_MAX);
        assert_eq!(ledger.take_dropped(), 10);
    }

    #[test]
    fn a_stream_of_unique_names_does_not_evict_a_coalescing_name() {
        let mut ledger = Ledger::default();
        ledger.handled("deploy", 5, true);
        ledger.handled("deploy", 4, true);
        for ltime in 6..5000 {
            ledger.handled(&format!("tick-{ltime}"), ltime, false);
        }
        assert_eq!(ledger.newest_of("deploy"), 5);
        assert_eq!(ledger.other_names.entries.len(), OTHER_NAMES_MAX);
    }

    #[test]
    fn malformed_entries_are_skipped() {
        let lines = [
            "origin 1 7 9",
            "origin 1 7 0 0",
            "origin 1 7 9 10",
            "origin 1 7 9 0 4",
            "origin 1 7 9 0 6 4",
            "origin 1 7 9 0 0 4",
            "origin 1 7 9 0 4 11",
            "origin 1 7 18446744073709551615 0",
            "horizon 18446744073709551615",
            "name 1 x 1",
        ];
        assert!(Ledger::from_text(&lines.join("\n")).is_empty());
    }
}
