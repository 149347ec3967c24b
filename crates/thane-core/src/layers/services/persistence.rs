//! Persists this member's own records, one row per record.

use std::sync::Arc;

use bytes::Bytes;
use thane_wire::DecodeError;
use thane_wire::wire::{self, wire};

use super::contents::{Contents, OwnEntry};
use super::owner::Dot;
use super::replica::Replica;
use crate::api::notice::{Level, Subsystem};
use crate::layer::LayerContext;
use crate::layer::rows::Changes;
use crate::layers::replication::{Commits, Journal, Notices, VERSION_ROW};

const NOTICES: Notices =
    Notices { what: "services", failed: "services_disk", recovered: "services_disk_again" };
/// The prefix of a record's row key, which is followed by the record's name.
const RECORD: u8 = b'r';

#[derive(Debug, Default)]
pub(super) struct Persistence {
    /// The names of the records that have changed.
    journal: Journal<Arc<str>>,
    commits: Commits,
}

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

/// Removes the records that this member holds for machines without an agent. Records about the member itself stay;
/// their names start with a zero byte.
pub(crate) fn remove_external_records() -> Changes {
    let mut changes = Changes::default();
    changes.remove(&[RECORD, 1], &[RECORD + 1]);
    changes
}

impl Persistence {
    pub(super) fn turn_on(&mut self) {
        self.journal.turn_on();
    }

    pub(super) fn is_healthy(&self) -> bool {
        self.journal.is_healthy()
    }

    pub(super) fn record_changed(&mut self, id: &Arc<str>) {
        self.journal.changed(|| Arc::clone(id));
    }

    /// Returns the record number at which a command is durable.
    pub(super) fn number_of(&mut self, cx: &mut LayerContext<'_>, has_changed: bool) -> u64 {
        let number = self.commits.number_of(self.journal.is_on() && has_changed);
        if let Some(failure) = self.journal.failure() {
            cx.tell(&self.commits.progress(Some(failure)).encode());
        }
        number
    }

    /// Starts the next record of the journal, unless one is in flight.
    pub(super) fn flush(&mut self, cx: &mut LayerContext<'_>, contents: &Contents) {
        let has_all = self.journal.flush(cx, |id, changes| {
            let key = [&[RECORD], id.as_bytes()].concat();
            let Some(OwnEntry { record, private }) = contents.own.get(id) else {
                changes.remove_one(&key);
                return true;
            };
            let published = contents.published().filter(|owner| owner.get(id) == Some(record));
            let (record, private) = (record.clone(), private.clone());
            let row = Row { dot: published.and_then(|owner| owner.dot(id)), record, private };
            changes.put(&key, &wire::encode(&row));
            true
        });
        if has_all {
            self.commits.flushed();
        }
    }

    pub(super) fn written(&mut self, cx: &mut LayerContext<'_>, result: Result<(), String>) {
        if self.journal.written(cx, result, &NOTICES).is_some() {
            self.commits.written();
        } else {
            cx.counters().services_disk_failures += 1;
        }
        cx.tell(&self.commits.progress(self.journal.failure()).encode());
    }

    pub(super) fn retry(&mut self) {
        self.journal.retry();
    }
}

impl Replica {
    /// Restores persisted rows.
    pub(super) fn restore(
        &mut self,
        cx: &mut LayerContext<'_>,
        contents: &mut Contents,
        rows: &[(Bytes, Bytes)],
    ) -> Result<(), String> {
        contents.set_own_name(cx.own_name());
        rows.iter().try_for_each(|(key, value)| self.restore_row(cx, contents, key, value))
    }

    fn restore_row(
        &mut self,
        cx: &mut LayerContext<'_>,
        contents: &mut Contents,
        key: &[u8],
        value: &Bytes,
    ) -> Result<(), String> {
        let damaged = match key.split_first() {
            Some((&VERSION_ROW, _)) => {
                match self.persistence.journal.restore_version(value, NOTICES.what)? {
                    Ok(()) => return Ok(()),
                    Err(damaged) => damaged,
                }
            }
            Some((&RECORD, id)) => match (str::from_utf8(id), wire::decode::<Row>(value)) {
                (Ok(id), Ok(Row { dot, record, private })) => {
                    let id = Arc::from(id);
                    if let Some(dot) = dot {
                        let own = cx.own_name();
                        contents.change(&own, |owner| owner.restore(&id, dot, record.clone()));
                    }
                    contents.own.insert(id, OwnEntry { record, private });
                    return Ok(());
                }
                (_, row) => row.err().unwrap_or(DecodeError::Malformed("its name is not valid UTF-8")),
            },
            // A row from a later release, which this release can ignore.
            _ => return Ok(()),
        };
        let row = String::from_utf8_lossy(key).into_owned();
        cx.notice(Level::Warn, Subsystem::Serf, "services_row_damaged", || {
            format!("skipped the damaged row {row:?} of this member's persisted services: {damaged}; register the service again")
        });
        Ok(())
    }
}
