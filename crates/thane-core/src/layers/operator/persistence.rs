//! Persists the records, one row per slot.

use bytes::Bytes;
use thane_wire::Error;

use super::command::Notification;
use super::contents::Contents;
use crate::api::notice::Level;
use crate::layer::LayerContext;
use crate::layers::replication::{Journal, Notices, VERSION_ROW};
use crate::trust::record::Record;

const NOTICES: Notices = Notices {
    what: "operator records",
    failed: "operator_disk",
    recovered: "operator_disk_again",
};
/// The prefix of a record's row key, which is followed by its slot. The value is the encoded
/// record.
const RECORD: u8 = b'r';

#[derive(Debug, Default)]
pub(super) struct Persistence {
    /// The slots that have changed. A checkpoint sorts before the records that it forgets, so it is
    /// written first.
    pub(super) journal: Journal<Bytes>,
    has_restored: bool,
}

impl Persistence {
    /// Records from peers are numbered too, because a command that submits one of them again must
    /// wait for its write.
    pub(super) fn record_changed(&mut self, record: &Record) {
        self.journal.changed(|| record.slot());
        self.journal.commit(true);
    }

    /// Removes a forgotten record's row. A restored row can be one, if a crash or an earlier
    /// release left it behind.
    pub(super) fn record_forgotten(&mut self, record: &Record) {
        if self.journal.is_on() || self.has_restored {
            self.journal.restored_outdated(record.slot());
        }
    }

    /// Returns the number to wait for until all records so far are durable, or `None` without a
    /// disk.
    pub(super) fn number(&mut self) -> Option<u64> {
        self.journal.is_on().then(|| self.journal.commit(false))
    }

    /// Starts the next write, unless one is in flight.
    pub(super) fn flush(&mut self, cx: &mut LayerContext<'_>, contents: &Contents) {
        self.journal.flush(cx, |slot, changes| {
            let key = [&[RECORD], &slot[..]].concat();
            match contents.in_slot(slot) {
                Some(record) => changes.put(&key, record.as_bytes()),
                None => changes.remove_one(&key),
            }
            true
        });
    }

    pub(super) fn written(&mut self, cx: &mut LayerContext<'_>, result: Result<(), Error>) {
        self.journal.written(cx, result, &NOTICES);
        Notification::Disk(self.journal.progress()).send(cx);
    }

    /// Restores persisted rows. Their signatures were verified before they were written.
    pub(super) fn restore(
        &mut self,
        cx: &mut LayerContext<'_>,
        contents: &mut Contents,
        rows: &[(Bytes, Bytes)],
    ) -> Result<(), Error> {
        self.has_restored = true;
        for (key, value) in rows {
            let restored = match key.first() {
                Some(&VERSION_ROW) => self.journal.restore_version(value, NOTICES.what)?,
                Some(&RECORD) => Record::decode(value).map(|record| contents.restore(record)),
                // A row of a later version, which this version can ignore.
                _ => Ok(()),
            };
            if let Err(damaged) = restored {
                cx.notice(Level::Warn, "operator_row_damaged", || {
                    format!(
                        "skipped the damaged row \"{}\" of the persisted operator records: \
                         {damaged}; it will be copied from another member",
                        key.escape_ascii()
                    )
                });
            }
        }
        Ok(())
    }
}
