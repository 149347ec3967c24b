//! Comparisons of tables that have a row for every writer in the cluster's history.
//!
//! The version vector and large counters are sorted by writer. Two replicas repeatedly divide the
//! ranges of writers whose hashes differ. Writer IDs begin with the day, so recent changes are
//! close together, and cost a few kilobytes to find.

use std::ops::RangeInclusive;

use thane_wire::SortExt;
use thane_wire::wire::wire;

use super::contents::Contents;
use super::hash_tree::HashRange;
use super::key_table::Key;
use super::messages::{Message, Part, SHORT_HASH_MASK, WriteRef};
use super::version_vector::{Gapless, VersionVector};
use super::write::Dot;
use crate::util::packed_table::PackedTable;

/// Maximum number of entries in one part.
const PAGE_ENTRIES_MAX: usize = 1 << 15;

/// An inclusive range of writer IDs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Writers {
    first: u64,
    last: u64,
}

/// The writes of some writers to the keys in a range of hashes. The range is so small that it has
/// only one key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Slice {
    pub(super) span: HashRange,
    pub(super) writers: Writers,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RangeHash {
    writers: Writers,
    hash: u64,
}

wire! {
    struct Writers { first, last } => is_valid
    struct Slice { span, writers } => is_valid
    struct RangeHash[3] { writers, hash }
}

impl Writers {
    pub(super) const ALL: Self = Self {
        first: 0,
        last: u64::MAX,
    };

    fn is_valid(self) -> bool {
        self.first <= self.last
    }

    pub(super) fn ids(self) -> RangeInclusive<u64> {
        self.first..=self.last
    }

    /// The writers up to and including `last`, and the remaining ones.
    pub(super) fn split_after(self, last: u64) -> (Self, Option<Self>) {
        (
            Self { last, ..self },
            (last < self.last).then(|| Self {
                first: last + 1,
                ..self
            }),
        )
    }
}

fn hash_ranges(
    ranges: Vec<RangeInclusive<u64>>,
    digest: impl Fn(Writers) -> u64,
) -> Vec<RangeHash> {
    let ranges = ranges.into_iter().map(|ids| Writers {
        first: *ids.start(),
        last: *ids.end(),
    });
    ranges
        .map(|writers| RangeHash {
            writers,
            hash: digest(writers) & SHORT_HASH_MASK,
        })
        .collect()
}

fn differing(
    theirs: &[RangeHash],
    digest: impl Fn(Writers) -> u64,
) -> impl Iterator<Item = Writers> {
    theirs
        .iter()
        .filter(move |range| digest(range.writers) & SHORT_HASH_MASK != range.hash)
        .map(|range| range.writers)
}

impl Slice {
    pub(super) fn whole(key: Key<'_>) -> Self {
        Self {
            span: HashRange::around(key.hash()),
            writers: Writers::ALL,
        }
    }

    fn is_valid(self) -> bool {
        self.span.is_smallest()
    }

    pub(super) fn refs(self, contents: &Contents) -> impl Iterator<Item = WriteRef> {
        contents.within(self.span.hashes()).flat_map(move |key| {
            let hash = key.hash();
            key.dots_of(self.writers.ids())
                .map(move |dot| WriteRef { hash, dot })
        })
    }

    fn digest(self, contents: &Contents) -> u64 {
        let mut sum = 0_u64;
        for key in contents.within(self.span.hashes()) {
            let packed = key
                .subtotals()
                .map_or(0, |subtotals| subtotals.digest_of(self.writers.ids()));
            let loose = key
                .loose_dots()
                .filter(|dot| self.writers.ids().contains(&dot.writer));
            sum = loose
                .map(Dot::digest)
                .fold(sum.wrapping_add(packed), u64::wrapping_add);
        }
        sum
    }

    /// Divides the slice. Returns `None` if it has only a few packed writes.
    pub(super) fn hashes(self, contents: &Contents) -> Option<Part> {
        let mut keys = contents.within(self.span.hashes());
        let ranges = keys.find_map(|key| key.subtotals()?.split(self.writers.ids()))?;
        let hashes = hash_ranges(ranges, |writers| Self { writers, ..self }.digest(contents));
        Some(Part::SliceHashes {
            span: self.span,
            hashes,
        })
    }

    /// Returns the slices whose hashes differ from the peer's.
    pub(super) fn differing(
        contents: &Contents,
        span: HashRange,
        theirs: &[RangeHash],
    ) -> Vec<Self> {
        let writers = differing(theirs, |writers| Self { span, writers }.digest(contents));
        writers.map(|writers| Self { span, writers }).collect()
    }
}

impl VersionVector {
    /// Returns the hashes of smaller ranges, unless this range has only a few gapless entries.
    pub(super) fn entry_hashes(&self, writers: Writers) -> Option<Part> {
        let ranges = self.gapless().split(writers.ids())?;
        Some(Part::EntryHashes(hash_ranges(ranges, |writers| {
            self.gapless().digest_of(writers.ids())
        })))
    }

    /// Responds to a [`Part::WantEntries`].
    pub(super) fn report_entries(&self, writers: Writers, has_some: bool, message: &mut Message) {
        if message.is_full() {
            return message.push(&Part::WantEntries { writers, has_some });
        }
        if let Some(hashes) = has_some.then(|| self.entry_hashes(writers)).flatten() {
            return message.push(&hashes);
        }
        let (entries, last) = self.gapless().page(writers.ids(), PAGE_ENTRIES_MAX);
        let is_sent = message.try_push(&Part::PackedEntries(entries));
        let rest = if is_sent {
            writers.split_after(last).1
        } else {
            Some(writers)
        };
        if let Some(writers) = rest {
            message.push(&Part::WantEntries { writers, has_some });
        }
    }
}

/// The gapless entries that a session has fetched from its peer's version vector.
#[derive(Debug, Default)]
pub(super) struct FetchedEntries {
    pub(super) entries: PackedTable<Gapless>,
    /// The ranges that differ, and whether this replica has entries in them.
    wanted: Vec<(Writers, bool)>,
}

impl FetchedEntries {
    /// Maximum number of requests in one message.
    const REQUESTS_MAX: usize = 1024;

    pub(super) fn is_complete(&self) -> bool {
        self.wanted.is_empty()
    }

    /// The number of entries and pending requests.
    pub(super) fn len(&self) -> usize {
        self.entries.len() + self.wanted.len()
    }

    pub(super) fn receive(&mut self, ours: &VersionVector, part: &Part) {
        let ours = ours.gapless();
        let wanted = match part {
            Part::EntryHashes(theirs) => {
                differing(theirs, |writers| ours.digest_of(writers.ids())).collect()
            }
            Part::WantEntries { writers, .. } => vec![*writers],
            _ => Vec::new(),
        };
        self.wanted.extend(
            wanted
                .into_iter()
                .map(|writers| (writers, ours.range(writers.ids()).next().is_some())),
        );
        if let Part::PackedEntries(entries) = part {
            for entry in entries.iter() {
                self.entries.set(entry.writer, &[entry]);
            }
        }
    }

    pub(super) fn request(&mut self, message: &mut Message) {
        self.wanted
            .sort_indirect_by_key(|(writers, _)| writers.first);
        for (writers, has_some) in self
            .wanted
            .drain(..self.wanted.len().min(Self::REQUESTS_MAX))
        {
            message.push(&Part::WantEntries { writers, has_some });
        }
    }
}
