//! Deduplication of user events across restarts.
//!
//! Serf persists only the latest Lamport time. But the events in a burst arrive in any order, and
//! two nodes may use the same time, so a node that stops mid-burst would lose the events that
//! arrive later.

use std::collections::BTreeSet;

/// Maximum number of delivered events recorded individually. Older events are covered by the time
/// up to which all were delivered.
pub(crate) const SEEN_MAX: usize = 1024;

/// A delivered user event, as stored in the snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SeenEvent {
    /// The event's Lamport time.
    pub ltime: u64,
    /// A digest of the event's name and payload: 64-bit FNV-1a over the name, a byte `ff`, and the
    /// payload.
    pub digest: u64,
}

impl SeenEvent {
    /// Creates the entry for an event.
    pub fn of(ltime: u64, name: &str, payload: &[u8]) -> Self {
        // Names are UTF-8, so they never contain this byte.
        let bytes = name.bytes().chain([0xff]).chain(payload.iter().copied());
        let digest = bytes.fold(0xcbf2_9ce4_8422_2325, |digest: u64, byte| {
            (digest ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3)
        });
        Self { ltime, digest }
    }

    /// Parses the format of the comment: `12 9f86d081884c7d65`.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let (ltime, digest) = text.split_once(' ')?;
        Some(Self {
            ltime: ltime.parse().ok()?,
            digest: u64::from_str_radix(digest, 16).ok()?,
        })
    }

    pub(super) fn remark(self) -> String {
        format!(" seen: {} {:016x}", self.ltime, self.digest)
    }
}

/// The delivered events that are recorded individually.
#[derive(Debug, Default)]
pub(super) struct Seen {
    events: BTreeSet<SeenEvent>,
    /// The events that are not in the file yet.
    unwritten: BTreeSet<SeenEvent>,
    /// Whether events were evicted and the file does not have the new cutoff yet.
    given_up: bool,
}

impl Seen {
    /// Adds an event. If that exceeds the limit, returns the time up to which events were evicted.
    pub(super) fn insert(&mut self, event: SeenEvent) -> Option<u64> {
        if self.events.insert(event) {
            self.unwritten.insert(event);
        }
        if self.events.len() <= SEEN_MAX {
            return None;
        }
        let oldest = self.events.first()?.ltime;
        self.forget_up_to(oldest);
        self.given_up = true;
        Some(oldest)
    }

    /// Removes events up to this time.
    pub(super) fn forget_up_to(&mut self, ltime: u64) {
        for set in [&mut self.events, &mut self.unwritten] {
            while set.first().is_some_and(|event| event.ltime <= ltime) {
                set.pop_first();
            }
        }
    }

    pub(super) fn clear(&mut self) {
        self.events.clear();
        self.unwritten.clear();
    }

    pub(super) fn is_empty(&self) -> bool {
        self.events.is_empty()
    }

    /// The latest time.
    pub(super) fn newest(&self) -> Option<u64> {
        self.events.last().map(|event| event.ltime)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = SeenEvent> {
        self.events.iter().copied()
    }

    pub(super) fn has_unwritten(&self) -> bool {
        !self.unwritten.is_empty()
    }

    /// Takes the events that are not in the file yet.
    pub(super) fn take_unwritten(&mut self) -> BTreeSet<SeenEvent> {
        std::mem::take(&mut self.unwritten)
    }

    /// Returns and clears the flag that events were evicted.
    pub(super) fn take_given_up(&mut self) -> bool {
        std::mem::take(&mut self.given_up)
    }
}
