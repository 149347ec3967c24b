//! The rows of the [saved user events](crate::context::saved_events).

use bytes::Bytes;
use thane_wire::wire;

use crate::context::saved_events::SavedEvents;
use crate::layer::rows::Changes;
use crate::snapshot::ledger::Serial;

/// The start of each row's key, which ends in the version of the format. The event's serial follows.
const PREFIX: &[u8] = b"event1";

#[derive(Debug, Default)]
pub(super) struct EventRows {
    /// Whether a write has failed, so that any row may be outdated.
    must_rewrite: bool,
}

impl EventRows {
    pub(super) fn restore(saved: &mut SavedEvents, rows: &[(Bytes, Bytes)]) {
        let events = rows.iter().filter_map(|(key, event)| {
            let serial = key.slice_ref(key.strip_prefix(PREFIX)?);
            Some((wire::decode(&serial).ok()?, event.clone()))
        });
        saved.events = events.collect();
        saved.is_restored = true;
        saved.has_disk = true;
    }

    /// Adds the rows that have changed to a record.
    pub(super) fn write(&mut self, saved: &mut SavedEvents, changes: &mut Changes) {
        if std::mem::take(&mut self.must_rewrite) {
            remove_all(changes);
            saved.unwritten = saved.events.keys().copied().collect();
        }
        for serial in std::mem::take(&mut saved.unwritten) {
            match saved.events.get(&serial) {
                Some(event) => changes.put(&key(serial), event),
                None => changes.remove_one(&key(serial)),
            }
        }
    }

    pub(super) fn has_failed(&self) -> bool {
        self.must_rewrite
    }

    pub(super) fn write_failed(&mut self) {
        self.must_rewrite = true;
    }
}

pub(super) fn remove_all(changes: &mut Changes) {
    changes.remove_all(PREFIX);
}

fn key(serial: Serial) -> Vec<u8> {
    [PREFIX, &wire::encode(&serial)].concat()
}
