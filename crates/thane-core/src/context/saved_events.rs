//! The user events that a member keeps on disk, because it may stop before others have received them.
//!
//! The component for user events decides which those are, and the `handover` layer writes them.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::snapshot::ledger::Serial;

#[derive(Debug, Default)]
pub(crate) struct SavedEvents {
    pub(crate) has_disk: bool,
    /// The encoded events.
    pub(crate) events: BTreeMap<Serial, Bytes>,
    /// The events that have been added or removed since the last write.
    pub(crate) unwritten: BTreeSet<Serial>,
    /// Whether the layers have yet to be notified of a change.
    pub(crate) has_changed: bool,
    /// Whether `events` has those of the previous run, which this run does not offer yet.
    pub(crate) is_restored: bool,
}

impl SavedEvents {
    pub(crate) fn insert(&mut self, serial: Serial, encode: impl FnOnce() -> Bytes) {
        if self.has_disk && !self.events.contains_key(&serial) {
            self.events.insert(serial, encode());
            self.unwritten.insert(serial);
            self.has_changed = true;
        }
    }

    pub(crate) fn retain(&mut self, is_kept: impl Fn(Serial) -> bool) {
        for (serial, _) in self.events.extract_if(.., |serial, _| !is_kept(*serial)) {
            self.unwritten.insert(serial);
            self.has_changed = true;
        }
    }

    pub(crate) fn clear(&mut self) {
        self.retain(|_| false);
    }
}
