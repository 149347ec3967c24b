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
    /// The events that are not known to be on disk.
    pub(crate) unconfirmed: BTreeMap<Serial, Unconfirmed>,
    /// Whether the layers have yet to be notified of a change.
    pub(crate) has_changed: bool,
    /// Whether `events` has the previous run's events, which this run does not offer yet.
    pub(crate) is_restored: bool,
}

#[derive(Debug)]
pub(crate) struct Unconfirmed {
    pub(crate) ltime: u64,
    /// The number of the record that writes the event, once there is one.
    #[cfg_attr(
        not(feature = "layers"),
        expect(dead_code, reason = "only a layer writes records")
    )]
    pub(crate) record: Option<u64>,
    /// Whether an attempt to write it has failed.
    pub(crate) has_failed: bool,
}

impl SavedEvents {
    pub(crate) fn insert(&mut self, serial: Serial, ltime: u64, encode: impl FnOnce() -> Bytes) {
        if self.has_disk && !self.events.contains_key(&serial) {
            self.events.insert(serial, encode());
            let event = Unconfirmed {
                ltime,
                record: None,
                has_failed: false,
            };
            self.unconfirmed.insert(serial, event);
            self.unwritten.insert(serial);
            self.has_changed = true;
        }
    }

    pub(crate) fn retain(&mut self, is_kept: impl Fn(Serial) -> bool) {
        for (serial, _) in self.events.extract_if(.., |serial, _| !is_kept(*serial)) {
            self.unconfirmed.remove(&serial);
            self.unwritten.insert(serial);
            self.has_changed = true;
        }
    }

    pub(crate) fn clear(&mut self) {
        self.retain(|_| false);
    }

    /// Notes that this record has all events that no earlier record has.
    #[cfg(feature = "layers")]
    pub(crate) fn write_started(&mut self, record: u64) {
        for event in self.unconfirmed.values_mut() {
            event.record.get_or_insert(record);
        }
    }

    #[cfg(feature = "layers")]
    pub(crate) fn write_succeeded(&mut self, record: u64) {
        self.unconfirmed.retain(|_, it| it.record != Some(record));
    }

    #[cfg(feature = "layers")]
    pub(crate) fn write_failed(&mut self) {
        for event in self.unconfirmed.values_mut() {
            event.record = None;
            event.has_failed = true;
        }
    }
}
