//! The cell directory, stored under the keys `cells/NAME` in the shared store.

use std::fmt;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use thane_wire::SortExt;

use crate::api::freshness::Freshness;
use crate::layers::kv::{self, DIRECTORY_PREFIX, Entry, View};
use crate::membership::cell::is_name;
use crate::membership::networks::is_reachable;
use crate::snapshot::Peer;
use crate::util::time::Time;

/// Maximum number of contacts per cell. If 80% of a cell fails at the same time, at least one
/// contact survives in five cases out of six.
pub(super) const CONTACTS_MAX: usize = 8;
/// How long a cell stays in the directory after its last summary. A cell expires 30 days after it
/// is first considered silent.
pub const LEASE: Duration = Duration::from_secs(30 * 86_400 + SILENT_AFTER.as_secs());
/// Age at which a summary is rewritten.
pub const RENEW_AFTER: Duration = Duration::from_secs(3600);
/// Age beyond which a summary has missed its renewal.
pub const SILENT_AFTER: Duration = Duration::from_secs(RENEW_AFTER.as_secs() + 300);
const VERSION: &str = "v1";
/// The word that marks the summary of a root.
const ROOT: &str = "root";
/// The word that marks the summary of a cell with a subscription.
const SUBSCRIBER: &str = "subscriber";

/// Everything that other cells know about a cell.
///
/// It is stored as text so that handlers can read it: `v1 live=200 failed=1`, followed by a line
/// `ADDRESS NAME` for each contact. Later releases may append words to the first line.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Summary {
    /// The number of live members, accurate to within about an eighth.
    pub live: u64,
    /// The number of failed members.
    pub failed: u64,
    /// The members that accept calls from other cells.
    pub contacts: Vec<Peer>,
    /// Whether the cell has no seed in any other cell, so that other cells must contact it if it
    /// loses its data.
    pub is_root: bool,
    /// Whether the cell gets the changes of the shared store over a lasting connection, so that the
    /// roots need not contact it.
    pub is_subscriber: bool,
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{VERSION} live={} failed={}", self.live, self.failed)?;
        if self.is_root {
            write!(f, " {ROOT}")?;
        }
        if self.is_subscriber {
            write!(f, " {SUBSCRIBER}")?;
        }
        self.contacts
            .iter()
            .try_for_each(|Peer { name, addr }| write!(f, "\n{addr} {name}"))
    }
}

impl Summary {
    /// Returns the name and the summary of each cell in the rows of a shared store.
    pub(crate) fn persisted(rows: &[(Bytes, Bytes)]) -> Vec<(String, Self)> {
        let summaries = kv::persisted_values(rows).filter_map(|(key, value)| {
            let name = key
                .strip_prefix(DIRECTORY_PREFIX)
                .filter(|name| is_name(name))?;
            Some((name.to_owned(), Self::parse(&value)?))
        });
        summaries.collect()
    }

    pub(crate) fn parse(text: &[u8]) -> Option<Self> {
        let mut lines = str::from_utf8(text).ok()?.lines();
        let mut words = lines
            .next()?
            .strip_prefix(VERSION)?
            .strip_prefix(' ')?
            .split(' ');
        let mut number = |name| {
            words
                .next()?
                .strip_prefix(name)?
                .parse::<u32>()
                .ok()
                .map(u64::from)
        };
        let live = number("live=")?;
        let failed = number("failed=")?;
        let is_root = words.clone().any(|word| word == ROOT);
        let is_subscriber = words.any(|word| word == SUBSCRIBER);
        let contact = |line: &str| {
            let (addr, name) = line.split_once(' ')?;
            Some(Peer {
                name: name.into(),
                addr: addr.parse().ok().filter(|addr| is_reachable(*addr))?,
            })
        };
        Some(Self {
            live,
            failed,
            contacts: lines.filter_map(contact).take(CONTACTS_MAX).collect(),
            is_root,
            is_subscriber,
        })
    }
}

/// A cell in the directory.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Listing {
    /// The name of the cell.
    pub name: String,
    /// The cell's summary. Concurrent summaries are merged: the result has the counts of the
    /// largest summary and the contacts of all of them.
    pub summary: Summary,
    /// The age of the summary. It is derived from the lease, so clocks do not need to agree.
    pub age: Duration,
    /// Changes with each write.
    pub(super) version: u64,
    pub(super) is_contested: bool,
    is_silent: bool,
}

impl Listing {
    /// Whether the cell has missed the hourly renewal of its summary while this member was running.
    /// Only a wall clock can measure the time before this member started, and a wrong clock must
    /// not make a live cell look abandoned.
    pub fn is_silent(&self) -> bool {
        self.is_silent
    }
}

/// Read access to the directory, from any thread.
#[derive(Debug, Clone, Default)]
pub struct Directory(View);

impl Directory {
    /// Creates a directory backed by a view of the shared store.
    pub fn new(shared: View) -> Self {
        Self(shared)
    }

    /// Returns a cell's key in the shared store.
    pub fn key(cell: &str) -> String {
        format!("{DIRECTORY_PREFIX}{cell}")
    }

    /// Returns the cell with this name.
    pub fn get(&self, cell: &str, now: Time) -> Option<Listing> {
        self.listing(&self.0.get(&Self::key(cell))?, now)
    }

    /// All cells, ordered by name.
    pub fn all(&self, now: Time) -> impl Iterator<Item = Listing> {
        self.0
            .all(DIRECTORY_PREFIX)
            .filter_map(move |entry| self.listing(&entry, now))
    }

    /// Whether the directory lists the whole fleet. Until then, a cell that is missing from it may
    /// still exist.
    pub fn is_loaded(&self) -> bool {
        self.0.has_directory.load(Ordering::Acquire)
    }

    /// Returns the freshness of the directory, as seen from the cell `own`. The directory is stale
    /// if the shared store is stale, or if all other cells are silent.
    pub fn freshness(&self, own: &str, now: Time) -> Freshness {
        if !self.is_loaded() {
            return Freshness::Loading;
        }
        let others = self.all(now).filter(|listing| listing.name != own);
        match (
            others.min_by_key(|listing| listing.age),
            self.0.freshness(now),
        ) {
            (Some(latest), _) if latest.is_silent() => Freshness::Stale { age: latest.age },
            (_, stale @ Freshness::Stale { .. }) => stale,
            _ => Freshness::Current,
        }
    }

    pub(super) fn set_loaded(&self, is_loaded: bool) {
        self.0.has_directory.store(is_loaded, Ordering::Release);
    }

    /// The cells that are roots. The summaries of the others are not parsed.
    pub(super) fn roots(&self, now: Time) -> impl Iterator<Item = Listing> {
        self.0
            .all(DIRECTORY_PREFIX)
            .filter(|entry| is_marked(entry, ROOT))
            .filter_map(move |entry| self.listing(&entry, now))
    }

    /// The cells that are not subscribers.
    pub(super) fn unsubscribed(&self, now: Time) -> impl Iterator<Item = Listing> {
        self.0
            .all(DIRECTORY_PREFIX)
            .filter(|entry| !is_marked(entry, SUBSCRIBER))
            .filter_map(move |entry| self.listing(&entry, now))
    }

    pub(super) fn has_subscribers(&self) -> bool {
        let mut all = self.0.all(DIRECTORY_PREFIX);
        all.any(|entry| is_marked(&entry, SUBSCRIBER))
    }

    pub(super) fn len(&self) -> usize {
        self.0.count(DIRECTORY_PREFIX)
    }

    pub(super) fn nth(&self, index: usize, now: Time) -> Option<Listing> {
        self.listing(&self.0.nth(DIRECTORY_PREFIX, index)?, now)
    }

    fn listing(&self, entry: &Entry, now: Time) -> Option<Listing> {
        let name = entry
            .key
            .strip_prefix(DIRECTORY_PREFIX)
            .filter(|name| is_name(name))?
            .to_owned();
        let values = entry.all_values();
        let mut summaries: Vec<_> = values
            .filter_map(|value| Summary::parse(value.bytes()?))
            .collect();
        summaries.sort_indirect_by_key(|summary| summary.live);
        let mut summary = summaries.pop()?;
        for contact in summaries.into_iter().flat_map(|other| other.contacts) {
            if !summary.contacts.contains(&contact) {
                summary.contacts.push(contact);
            }
        }
        let age = LEASE.saturating_sub(self.0.lease_left(&entry.key, now));
        let is_silent = age.min(now.since_start()) > SILENT_AFTER;
        Some(Listing {
            name,
            summary,
            age,
            version: entry.version,
            is_contested: !entry.others.is_empty(),
            is_silent,
        })
    }
}

/// Whether the first line of a summary has this word.
fn is_marked(entry: &Entry, mark: &str) -> bool {
    let text = entry.value.bytes();
    let head = text.and_then(|text| text.split(|byte| *byte == b'\n').next());
    head.is_some_and(|head| {
        head.split(|byte| *byte == b' ')
            .any(|word| word == mark.as_bytes())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_summary_of_the_first_version_is_read_and_written_alike() {
        let text = "v1 live=200 failed=1\n10.0.0.7:7946 web 7\n[fd00::1]:7946 db";
        let summary = Summary::parse(text.as_bytes()).unwrap();
        assert_eq!(
            (summary.live, summary.failed, &*summary.contacts[0].name),
            (200, 1, "web 7")
        );
        assert_eq!(summary.to_string(), text);
    }

    #[test]
    fn a_root_is_marked_by_a_word_on_the_first_line() {
        let text = "v1 live=1 failed=0 root\n10.0.0.7:7946 seed";
        let summary = Summary::parse(text.as_bytes()).unwrap();
        assert!(summary.is_root);
        assert_eq!(summary.to_string(), text);
        assert!(
            !Summary::parse(b"v1 live=1 failed=0\n10.0.0.7:7946 root")
                .unwrap()
                .is_root
        );
    }

    #[test]
    fn later_additions_are_skipped_and_other_versions_refused() {
        let later =
            Summary::parse(b"v1 live=2 failed=0 zone=x\nnonsense\n0.0.0.0:1 a\n10.0.0.1:1 b")
                .unwrap();
        assert_eq!(later.to_string(), "v1 live=2 failed=0\n10.0.0.1:1 b");
        for text in [
            &b""[..],
            b"v10 live=1 failed=0",
            b"v1 live=-1 failed=0",
            b"v1 live=1",
            b"\xff",
        ] {
            assert_eq!(Summary::parse(text), None);
        }
    }
}
