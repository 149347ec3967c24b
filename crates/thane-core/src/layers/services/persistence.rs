//! Persists this member's own records, one row per record.

use std::sync::Arc;

use bytes::Bytes;
use thane_wire::wire::{self, wire};
use thane_wire::{DecodeError, Error};

use super::contents::{Contents, OwnEntry};
use super::owner::Dot;
use super::replica::Replica;
use crate::api::notice::Level;
use crate::layer::LayerContext;
use crate::layer::rows::Changes;
use crate::layers::replication::{Notices, VERSION_ROW};

const NOTICES: Notices = Notices {
    what: "services",
    failed: "services_disk",
    recovered: "services_disk_again",
};
/// The prefix of a record's row key, which is followed by the record's name.
const RECORD: u8 = b'r';

/// The value of a record's row.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Row {
    /// The dot under which this record was published, or `None` if it has not been published yet.
    dot: Option<Dot>,
    record: Bytes,
    private: Bytes,
}

wire! {
    struct Row { dot, record, private }
}

/// Whether a row has a service or a check.
pub(crate) fn is_registration_row(key: &[u8]) -> bool {
    key.first() == Some(&RECORD)
}

/// Removes the records that this member holds for machines without an agent. Records about the
/// member itself stay; their names start with a zero byte.
pub(crate) fn remove_external_records() -> Changes {
    let mut changes = Changes::default();
    changes.remove(&[RECORD, 1], &[RECORD + 1]);
    changes
}

impl Replica {
    /// Starts the next record of the journal, unless one is in flight.
    pub(super) fn persist(&mut self, cx: &mut LayerContext<'_>, contents: &Contents) {
        self.journal.flush(cx, |id, changes| {
            let key = [&[RECORD], id.as_bytes()].concat();
            let Some(OwnEntry { record, private }) = contents.own.get(id) else {
                changes.remove_one(&key);
                return true;
            };
            let published = contents
                .published()
                .filter(|owner| owner.get(id) == Some(record));
            let record = record.clone();
            let private = private.clone();
            let row = Row {
                dot: published.and_then(|owner| owner.dot(id)),
                record,
                private,
            };
            changes.put(&key, &wire::encode(&row));
            true
        });
    }

    pub(super) fn on_persisted(&mut self, cx: &mut LayerContext<'_>, result: Result<(), Error>) {
        if self.journal.written(cx, result, &NOTICES).is_none() {
            cx.counters().services_disk_failures += 1;
        }
        cx.tell(&self.journal.progress().encode());
    }

    /// Restores persisted rows.
    pub(super) fn restore(
        &mut self,
        cx: &mut LayerContext<'_>,
        contents: &mut Contents,
        rows: &[(Bytes, Bytes)],
    ) -> Result<(), Error> {
        contents.set_own_name(cx.own_name());
        for (key, value) in rows {
            let restored = match key.split_first() {
                Some((&VERSION_ROW, _)) => self.journal.restore_version(value, NOTICES.what)?,
                Some((&RECORD, id)) => restore_record(&cx.own_name(), contents, id, value),
                // A row from a later release, which this release can ignore.
                _ => Ok(()),
            };
            if let Err(damaged) = restored {
                let row = String::from_utf8_lossy(key);
                cx.notice(Level::Warn, "services_row_damaged", || {
                    format!(
                        "skipped the damaged row {row:?} of this member's persisted services: \
                             {damaged}; register the service again"
                    )
                });
            }
        }
        Ok(())
    }
}

fn restore_record(
    own: &Arc<str>,
    contents: &mut Contents,
    id: &[u8],
    value: &Bytes,
) -> Result<(), DecodeError> {
    let Row {
        dot,
        record,
        private,
    } = wire::decode(value)?;
    let id = Arc::from(
        str::from_utf8(id).or(Err(DecodeError::Malformed("its name is not valid UTF-8")))?,
    );
    if let Some(dot) = dot {
        contents.change(own, |owner| owner.restore(&id, dot, record.clone()));
    }
    contents.own.insert(id, OwnEntry { record, private });
    Ok(())
}
