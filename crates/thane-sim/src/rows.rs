//! The rows that the built-in layers persist on a host's disk. As in a database, each record is
//! written atomically.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use thane_core::Config;
use thane_core::layer::rows::{Change, changes};
use thane_core::relocation::Plan;

use crate::drive::Input;
use crate::world::{Engine, Happening, HostId, Observer, ProcessId, World};

/// The range of write latencies, from a fast disk to a busy disk.
const WRITING: (Duration, Duration) = (Duration::from_micros(200), Duration::from_millis(20));

/// Rows grouped by layer number and ordered by key. A clone serves as a backup.
#[derive(Debug, Clone, Default)]
pub struct Rows(BTreeMap<u8, BTreeMap<Bytes, Bytes>>);

impl Rows {
    pub(crate) fn clear(&mut self) {
        self.0.clear();
    }

    /// The rows of one layer.
    pub fn of(&mut self, layer: u8) -> &mut BTreeMap<Bytes, Bytes> {
        self.0.entry(layer).or_default()
    }

    /// The total size of all keys and values.
    pub fn bytes(&self) -> u64 {
        self.0
            .values()
            .flatten()
            .map(|(key, value)| (key.len() + value.len()) as u64)
            .sum()
    }

    pub(crate) fn starting_at(
        &self,
        layer: u8,
        key: &[u8],
    ) -> impl Iterator<Item = (Bytes, Bytes)> {
        let rows = self
            .0
            .get(&layer)
            .map(|rows| rows.range(Bytes::copy_from_slice(key)..));
        rows.into_iter()
            .flatten()
            .map(|(key, value)| (key.clone(), value.clone()))
    }

    fn apply(&mut self, layer: u8, record: &Bytes) {
        self.change(layer, changes(record).unwrap_or_default());
    }

    /// Prepares the rows for the cell in which a process is starting, as the library does. Rows
    /// that belong to another fleet are left unchanged.
    pub(crate) fn claim_for_cell(&mut self, config: &Config) {
        let plan = Plan::new(config, None, |layer| {
            Ok(self.starting_at(layer, &[]).collect())
        })
        .unwrap_or_default();
        for (layer, changes) in plan.changes {
            self.change(layer, changes);
        }
    }

    fn change(&mut self, layer: u8, changes: Vec<Change>) {
        let rows = self.of(layer);
        for change in changes {
            match change {
                // Copied, so that a row does not keep its whole record in memory.
                Change::Put { key, value } => {
                    rows.insert(Bytes::copy_from_slice(&key), Bytes::copy_from_slice(&value));
                }
                Change::Remove { from, until } => {
                    let removed = rows
                        .range(from..)
                        .map(|(key, _)| key)
                        .take_while(|key| **key < until);
                    for key in removed.cloned().collect::<Vec<_>>() {
                        rows.remove(&key);
                    }
                }
            }
        }
    }
}

impl<O: Observer> World<O> {
    /// The rows on a host's disk. Use this to take a backup, or to restore one while no process is
    /// running.
    ///
    /// # Panics
    /// If the host has no disk.
    pub fn rows(&mut self, host: HostId) -> &mut Rows {
        let disk = self.hosts[host].disk.as_mut();
        &mut disk.unwrap_or_else(|| panic!("{host:?} has no disk")).rows
    }
}

impl Engine<'_> {
    /// Starts writing a layer's record.
    pub(crate) fn keep_rows(&mut self, process: ProcessId, layer: u8, record: u64, bytes: Bytes) {
        let took = self.rng.span(WRITING.0, WRITING.1);
        self.schedule_in(
            took,
            Happening::RowsPersisted {
                process,
                layer,
                record,
                bytes,
            },
        );
    }

    /// Completes the write of a record, which may fail. Nothing is written if the process has
    /// exited.
    pub(crate) fn rows_persisted(
        &mut self,
        process: ProcessId,
        layer: u8,
        record: u64,
        bytes: &Bytes,
    ) {
        if !self.is_current(process) {
            return;
        }
        let Some(disk) = &mut self.hosts[process.host].disk else {
            return;
        };
        let result = disk.takes_whole(bytes.len());
        if result.is_ok() {
            disk.rows.apply(layer, bytes);
        }
        self.tally.disk_errors += u64::from(result.is_err());
        self.give(
            process.host,
            Input::RowsPersisted {
                layer,
                record,
                result,
            },
        );
    }
}
