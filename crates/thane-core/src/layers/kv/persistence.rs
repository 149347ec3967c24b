//! Persistence of a replica: a row for each write, for each entry of the version vector, and for
//! each range in its overflow.
//!
//! A store with a long history switches to [`BLOCKS_VERSION`], in which gapless entries and packed
//! counters have a row for each block instead.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use thane_wire::wire::{Flat, Form, Reader, Wire, Writer};
use thane_wire::{DecodeError, Error};

use super::contents::Contents;
use super::key_table::{Key, hash_of};
use super::limits::KEY_BYTES_MAX;
use super::lineage::Lineage;
use super::replica::Replica;
use super::steps::STEPS_MAX;
use super::timer;
use super::version_vector::VersionVector;
use super::write::{Dot, Write};
use crate::api::notice::Level;
use crate::layer::LayerContext;
use crate::layer::rows::Changes;
use crate::layers::replication::{Journal, Notices, VERSION_ROW};
use crate::migrate::v0_1_1::{Base, Horizons, Legacy, Period, Stamp};
use crate::util::interval_set::{IntervalSet, NUMBER_MAX};
use crate::util::packed_table::{PackedRows, PackedTable, Row};
use crate::util::time::Time;

/// With more unwritten changes than this, anti-entropy waits for the disk, unless the disk has
/// failed. A longer backlog would make larger records, whose memory the allocator keeps.
const BACKLOG_MAX: usize = 2048;
/// Maximum number of individual writes in the backlog. Rewriting a whole key costs the database
/// more, so this leaves room for the message that makes anti-entropy wait.
const SINGLE_WRITES_MAX: usize = BACKLOG_MAX + STEPS_MAX;
/// How long the changes of other members wait for the disk with the `wan` profile. Each write wears out
/// a whole page of flash memory, and a comparison replaces what a crash loses.
const DEFERRAL: Duration = Duration::from_secs(10);
/// The backlog at which they are written anyway. It fills many pages, and holds up no comparison.
const DEFERRED_MAX: usize = BACKLOG_MAX / 4;
/// The format version that has blocks.
const BLOCKS_VERSION: u32 = 2;
/// Maximum number of writers, or parts of one counter, with a row each. Blocks take less space and load
/// faster, but every write then rewrites a whole block.
const SINGLE_ROWS_MAX: usize = 1 << 15;
const NOTICES: Notices = Notices {
    what: "the store",
    failed: "kv_disk",
    recovered: "kv_disk_again",
};

/// The first byte of each row's key. Rows are restored in this order, after the version.
mod row {
    /// The [horizons](crate::migrate::v0_1_1).
    pub(super) const BRANCHES: u8 = b'b';
    /// One range in the overflow of the version vector.
    pub(super) const OVERFLOW: u8 = b'o';
    /// A block of gapless entries of the version vector.
    pub(super) const SEEN_BLOCK: u8 = b'p';
    /// A block of a packed counter.
    pub(super) const COUNTER_BLOCK: u8 = b'r';
    /// The entry of one writer in the version vector.
    pub(super) const SEEN: u8 = b's';
    pub(super) const WRITE: u8 = b'w';
}

/// Whether a row has a key's value.
pub(crate) fn is_write_row(key: &[u8]) -> bool {
    matches!(key.first(), Some(&(row::WRITE | row::COUNTER_BLOCK)))
}

/// The version vector and the branches are written after all writes that they cover,
/// so a replica that crashed never mistakes an
/// unpersisted write for a deleted write.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Item {
    Key(Arc<str>, KeyItem),
    /// The range in the overflow that begins with this dot.
    Overflow(Dot),
    Seen(SeenItem),
    Branches,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum KeyItem {
    /// All writes. Individual writes would pile up in the backlog if a key changes often while the
    /// disk fails.
    All,
    /// One write, which may since have been removed. A set may have thousands of other, unchanged
    /// writes.
    Write(Dot),
    Block(u64),
}

/// A part of the version vector.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum SeenItem {
    All,
    Writer(u64),
    Block(u64),
}

impl Item {
    /// The writes of a key share a record. Otherwise a crash could persist the removal of a value
    /// without its replacement. The same goes for entries of the version vector, which move between
    /// rows.
    fn shares_record(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Key(ours, _), Self::Key(theirs, _)) => ours == theirs,
            (Self::Seen(_), Self::Seen(_)) => true,
            _ => false,
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Persistence {
    pub(super) journal: Journal<Item>,
    /// A damaged row had unknown dots, so the persisted version vector must not be restored.
    has_lost_dots: bool,
    deferral: Deferral,
}

/// Whether the backlog waits for more changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum Deferral {
    /// There is no backlog.
    #[default]
    Idle,
    Waiting,
    /// The backlog is being written.
    Over,
}

impl Persistence {
    /// Returns whether the backlog may wait. It must not if a watch or a handler has been told of a change,
    /// which would otherwise seem to be undone after a crash.
    fn defers(&mut self, cx: &mut LayerContext<'_>, is_observed: bool) -> bool {
        let backlog = self.journal.backlog();
        let is_urgent = is_observed || self.journal.is_awaited() || backlog > DEFERRED_MAX;
        self.deferral = match self.deferral {
            _ if backlog == 0 => Deferral::Idle,
            _ if is_urgent || !cx.config().is_wide_area() => Deferral::Over,
            Deferral::Idle if cx.is_voter() => Deferral::Over,
            Deferral::Idle => {
                // The number of timers is far below the limit.
                _ = cx.set_timer(timer::DEFERRAL, DEFERRAL);
                Deferral::Waiting
            }
            unchanged => unchanged,
        };
        self.deferral == Deferral::Waiting
    }

    /// Lets the next record contain the changes that are waiting.
    pub(super) fn stop_deferring(&mut self) {
        self.deferral = Deferral::Over;
    }

    fn has_blocks(&self) -> bool {
        self.journal.version() == BLOCKS_VERSION
    }

    pub(crate) fn write_changed(&mut self, key: &str, dot: Dot) {
        let is_backed_up = !self.journal.is_healthy() || self.journal.backlog() > SINGLE_WRITES_MAX;
        let item = if is_backed_up {
            KeyItem::All
        } else {
            KeyItem::Write(dot)
        };
        self.journal.changed(|| Item::Key(key.into(), item));
    }

    /// Writes all rows of a key in one record.
    pub(crate) fn key_changed(&mut self, key: &str) {
        self.journal.changed(|| Item::Key(key.into(), KeyItem::All));
    }

    pub(crate) fn horizons_changed(&mut self) {
        self.journal.changed(|| Item::Branches);
    }

    /// Marks a restored row as obsolete.
    pub(super) fn mark_obsolete(&mut self, key: &str, dot: Dot) {
        self.journal
            .restored_outdated(Item::Key(key.into(), KeyItem::All));
        self.journal
            .restored_outdated(Item::Seen(SeenItem::Writer(dot.writer)));
    }

    pub(crate) fn writer_changed(&mut self, writer: u64) {
        self.journal
            .changed(|| Item::Seen(SeenItem::Writer(writer)));
    }

    pub(super) fn is_behind(&self) -> bool {
        self.journal.is_healthy() && self.journal.backlog() > BACKLOG_MAX
    }
}

/// The prefix of the rows of a key's writes. Keys contain no control characters, so a zero byte
/// terminates them.
fn writes_prefix(key: &str) -> Vec<u8> {
    [&[row::WRITE], key.as_bytes(), &[0]].concat()
}

fn blocks_prefix(key: &str) -> Vec<u8> {
    [&[row::COUNTER_BLOCK], key.as_bytes(), &[0]].concat()
}

fn with_number(prefix: &[u8], number: u64) -> Vec<u8> {
    [prefix, &number.to_be_bytes()].concat()
}

fn read_number(row: &[u8]) -> Result<u64, DecodeError> {
    row.try_into()
        .map(u64::from_be_bytes)
        .or(Err(DecodeError::Truncated))
}

fn with_dot(prefix: &[u8], Dot { writer, number }: Dot) -> Vec<u8> {
    [prefix, &writer.to_be_bytes(), &number.to_be_bytes()].concat()
}

fn split_dot(row: &[u8]) -> Option<(&[u8], Dot)> {
    let (row, number) = row.split_last_chunk()?;
    let (prefix, writer) = row.split_last_chunk()?;
    Some((
        prefix,
        Dot {
            writer: u64::from_be_bytes(*writer),
            number: u64::from_be_bytes(*number),
        },
    ))
}

fn write_key(key: &str, dot: Dot) -> Vec<u8> {
    with_dot(&writes_prefix(key), dot)
}

fn read_write_key(key: &[u8]) -> Option<(&str, Dot)> {
    let ([key @ .., 0], dot) = split_dot(key)? else {
        return None;
    };
    Some((
        str::from_utf8(key)
            .ok()
            .filter(|key| key.len() <= KEY_BYTES_MAX)?,
        dot,
    ))
}

/// Writes the value of a write's row. A lease is followed by its expiry time on this member's
/// clock, because the writer's clock may differ. The stamp, the period, and the base or the lineage
/// come last, because stored rows may lack them.
fn write_row(contents: &Contents, legacy: &Legacy, key: &str, write: &Write, w: &mut Writer<'_>) {
    write.write(w);
    let ends = (write.until > 0)
        .then(|| contents.local_expiry(key, write.dot))
        .flatten();
    let base = legacy.bases.get(&write.dot);
    if write.stamp == Stamp::NONE && base.is_none() && write.lineage.is_empty() {
        ends.inspect(|ends| _ = w.uint(*ends));
        return;
    }
    let stamp = if base.is_some() {
        Stamp::PENDING
    } else {
        write.stamp
    };
    stamp.write(w.uint(ends.unwrap_or(write.until)));
    write.period.write(w);
    if let Some((_, base)) = base {
        base.write(w);
    } else if !write.lineage.is_empty() {
        write.lineage.write(w);
    }
}

/// Removes a replica's contents.
pub(crate) fn remove_all() -> Changes {
    let mut changes = Changes::default();
    for kind in [
        row::BRANCHES,
        row::OVERFLOW,
        row::SEEN_BLOCK,
        row::COUNTER_BLOCK,
        row::SEEN,
        row::WRITE,
    ] {
        changes.remove_all(&[kind]);
    }
    changes
}

/// Returns the keys and values in a replica's rows. A key with concurrent values appears once for
/// each.
pub(crate) fn persisted_values(rows: &[(Bytes, Bytes)]) -> impl Iterator<Item = (&str, Bytes)> {
    rows.iter().filter_map(|(key, value)| {
        let (key, _) = read_write_key(key.strip_prefix(&[row::WRITE])?)?;
        Some((
            key,
            Write::read(&mut Reader::new(value), "write")
                .ok()?
                .payload
                .value(),
        ))
    })
}

fn write_block<R: Row>(
    prefix: &[u8],
    table: Option<&PackedTable<R>>,
    start: u64,
    changes: &mut Changes,
) {
    let row = with_number(prefix, start);
    match table.and_then(|table| table.block(start)) {
        Some(rows) => changes.put_with(&row, |w| rows.write(w)),
        None => changes.remove_one(&row),
    }
}

fn write_all_blocks<R: Row>(prefix: &[u8], table: Option<&PackedTable<R>>, changes: &mut Changes) {
    changes.remove_all(prefix);
    for start in table.into_iter().flat_map(PackedTable::block_starts) {
        write_block(prefix, table, start, changes);
    }
}

/// The state that a record is written from.
struct Source<'a> {
    contents: &'a Contents,
    seen: &'a VersionVector,
    legacy: &'a Legacy,
    has_blocks: bool,
}

impl Source<'_> {
    fn write_key(&self, name: &str, item: KeyItem, changes: &mut Changes) {
        let key = self.contents.find(name);
        let blocks = key.and_then(Key::subtotals).filter(|_| self.has_blocks);
        match item {
            KeyItem::All => {
                changes.remove_all(&writes_prefix(name));
                let writes = if blocks.is_some() {
                    key.map(Key::loose)
                } else {
                    key.map(Key::writes)
                };
                for write in &*writes.unwrap_or_default() {
                    self.put_write(name, write, changes);
                }
                if self.has_blocks {
                    write_all_blocks(&blocks_prefix(name), blocks, changes);
                }
            }
            KeyItem::Write(dot) => {
                let key = key.filter(|key| blocks.is_none() || key.subtotal(dot).is_none());
                match key.and_then(|key| key.write(dot)) {
                    Some(write) => self.put_write(name, &write, changes),
                    None => changes.remove_one(&write_key(name, dot)),
                }
            }
            KeyItem::Block(start) => write_block(&blocks_prefix(name), blocks, start, changes),
        }
    }

    fn put_write(&self, key: &str, write: &Write, changes: &mut Changes) {
        changes.put_with(&write_key(key, write.dot), |w| {
            write_row(self.contents, self.legacy, key, write, w);
        });
    }

    fn write_seen(&self, item: SeenItem, changes: &mut Changes) {
        let blocks = Some(self.seen.gapless());
        match item {
            SeenItem::All => {
                changes.remove_all(&[row::SEEN]);
                for writer in self.seen.with_gaps().keys() {
                    self.write_seen(SeenItem::Writer(*writer), changes);
                }
                write_all_blocks(&[row::SEEN_BLOCK], blocks, changes);
            }
            SeenItem::Writer(writer) => {
                let row = with_number(&[row::SEEN], writer);
                let has_row = !self.has_blocks || self.seen.with_gaps().contains_key(&writer);
                match self.seen.of(writer).filter(|_| has_row) {
                    Some(numbers) => changes.put_with(&row, |w| numbers.write(w)),
                    None => changes.remove_one(&row),
                }
            }
            SeenItem::Block(start) => write_block(&[row::SEEN_BLOCK], blocks, start, changes),
        }
    }
}

impl Replica {
    /// Whether a writer's entry is persisted outside the blocks.
    pub(super) fn has_own_row(&self, writer: u64) -> bool {
        self.seen.writers() <= SINGLE_ROWS_MAX || self.seen.with_gaps().contains_key(&writer)
    }

    fn switch_to_blocks_if_due(&mut self, cx: &mut LayerContext<'_>, contents: &Contents) {
        if self.persistence.has_blocks() || !self.persistence.journal.is_on() {
            return;
        }
        let mut changed = contents
            .changed_blocks
            .iter()
            .filter_map(|(key, _)| contents.find(key));
        if self.seen.writers() <= SINGLE_ROWS_MAX && changed.all(|key| key.len() <= SINGLE_ROWS_MAX)
        {
            return;
        }
        self.persistence.journal.raise_version(BLOCKS_VERSION);
        self.persistence
            .journal
            .changed(|| Item::Seen(SeenItem::All));
        for key in contents.packed_keys() {
            self.persistence.key_changed(key.name);
        }
        let store = self.scope.parameters().name;
        cx.notice(Level::Info, "kv_packed", || {
            format!(
                "{store} has more than {SINGLE_ROWS_MAX} writers, so it now uses a compact \
                 format on disk"
            )
        });
    }

    /// Returns the blocks that have changed since the last call, if the format has blocks.
    fn take_changed_blocks(&mut self, contents: &mut Contents) -> Vec<Item> {
        let counters = std::mem::take(&mut contents.changed_blocks).into_iter();
        let counters = counters.map(|(key, start)| Item::Key(key, KeyItem::Block(start)));
        let seen = std::mem::take(&mut self.seen.changed_blocks).into_iter();
        let seen = seen.map(|start| Item::Seen(SeenItem::Block(start)));
        counters
            .chain(seen)
            .filter(|_| self.persistence.has_blocks())
            .collect()
    }

    /// Starts the next record, unless one is in flight.
    pub(super) fn persist(&mut self, cx: &mut LayerContext<'_>, contents: &mut Contents) {
        self.switch_to_blocks_if_due(cx, contents);
        for block in self.take_changed_blocks(contents) {
            self.persistence.journal.changed(|| block);
        }
        let Self {
            persistence,
            seen,
            legacy,
            ..
        } = self;
        for first in seen.overflow.take_changed() {
            persistence.journal.changed(|| Item::Overflow(first));
        }
        if persistence.defers(cx, std::mem::take(&mut contents.watches.has_notified)) {
            return;
        }
        let source = Source {
            contents,
            seen,
            legacy,
            has_blocks: persistence.has_blocks(),
        };
        persistence
            .journal
            .flush_in_groups(cx, Item::shares_record, |item, changes| {
                match item {
                    Item::Key(key, item) => source.write_key(key, *item, changes),
                    Item::Overflow(first) => {
                        let row = with_dot(&[row::OVERFLOW], *first);
                        match seen.overflow.end_of(*first) {
                            Some(end) => changes.put_with(&row, |w| _ = w.uint(end)),
                            None => changes.remove_one(&row),
                        }
                    }
                    Item::Seen(item) => source.write_seen(*item, changes),
                    Item::Branches => {
                        changes.put_with(&[row::BRANCHES], |w| {
                            Flat::<2>::write(&legacy.horizons.branches(), w);
                        });
                    }
                }
                true
            });
        if persistence.journal.backlog() == 0 {
            persistence.deferral = Deferral::Idle;
        }
    }

    /// Handles the result of writing a record.
    pub(super) fn on_persisted(&mut self, cx: &mut LayerContext<'_>, result: Result<(), Error>) {
        if self
            .persistence
            .journal
            .written(cx, result, &NOTICES)
            .is_none()
        {
            cx.counters().kv_disk_failures += 1;
        }
        cx.tell(&self.persistence.journal.progress().encode());
    }

    /// Restores persisted rows.
    pub(super) fn restore(
        &mut self,
        cx: &mut LayerContext<'_>,
        contents: &mut Contents,
        rows: &[(Bytes, Bytes)],
    ) -> Result<(), Error> {
        for (key, value) in rows {
            let r = &mut Reader::new(value);
            let restored = match key.split_first() {
                Some((&VERSION_ROW, _)) => self.persistence.journal.restore_version_up_to(
                    BLOCKS_VERSION,
                    value,
                    NOTICES.what,
                )?,
                Some((&row::BRANCHES, _)) => Flat::<2>::read(r, "branches")
                    .map(|branches| _ = self.legacy.horizons.merge(&branches)),
                Some((&row::OVERFLOW, first)) => self.restore_overflow(first, r),
                Some((&row::SEEN_BLOCK, start)) => self.restore_seen_block(start, r),
                Some((&row::COUNTER_BLOCK, rest)) => self
                    .restore_counter_block(cx.now(), contents, rest, r)
                    .inspect_err(|_| self.lose_dots()),
                Some((&row::SEEN, _)) if self.persistence.has_lost_dots => Ok(()),
                Some((&row::SEEN, writer)) => self.restore_seen(writer, r),
                Some((&row::WRITE, rest)) => self.restore_write_row(cx.now(), contents, rest, r),
                // A row from a later release, which this release can ignore.
                _ => Ok(()),
            };
            if let Err(damaged) = restored {
                let row = String::from_utf8_lossy(key);
                cx.notice(Level::Warn, "kv_row_damaged", || {
                    format!(
                        "skipped the damaged row {row:?} of the persisted store: {damaged}; \
                             other members may still have it"
                    )
                });
            }
        }
        for block in self.take_changed_blocks(contents) {
            self.persistence.journal.restored_outdated(block);
        }
        Ok(())
    }

    /// Empties the version vector, because it may cover the writes of a damaged row.
    fn lose_dots(&mut self) {
        self.seen.clear();
        self.legacy.horizons = Horizons::default();
        self.persistence.has_lost_dots = true;
        if self.persistence.has_blocks() {
            self.persistence
                .journal
                .restored_outdated(Item::Seen(SeenItem::All));
        }
    }

    fn restore_seen_block(&mut self, start: &[u8], r: &mut Reader<'_>) -> Result<(), DecodeError> {
        self.persistence.journal.raise_version(BLOCKS_VERSION);
        self.seen
            .restore_block(read_number(start)?, &PackedRows::read(r, "entries")?)
    }

    fn restore_counter_block(
        &mut self,
        now: Time,
        contents: &mut Contents,
        row: &[u8],
        r: &mut Reader<'_>,
    ) -> Result<(), DecodeError> {
        self.persistence.journal.raise_version(BLOCKS_VERSION);
        let Some(([key @ .., 0], start)) = row.split_last_chunk() else {
            return Err(DecodeError::Truncated);
        };
        let key = str::from_utf8(key)
            .ok()
            .filter(|key| key.len() <= KEY_BYTES_MAX);
        let key = key.ok_or(DecodeError::Malformed("invalid key"))?;
        let subtotals = PackedRows::read(r, "subtotals")?;
        contents.restore_block(key, u64::from_be_bytes(*start), &subtotals)?;
        for write in subtotals.iter().map(Write::from) {
            self.witness(now, &write);
            self.identity.restored(hash_of(key), &write);
        }
        Ok(())
    }

    fn restore_overflow(&mut self, first: &[u8], r: &mut Reader<'_>) -> Result<(), DecodeError> {
        match (split_dot(first), r.u64("end")?) {
            (Some(([], first)), end)
                if first.number > 0 && first.number < end && end <= NUMBER_MAX =>
            {
                self.seen.overflow.restore(first, end);
                Ok(())
            }
            _ => Err(DecodeError::Malformed("invalid range")),
        }
    }

    fn restore_seen(&mut self, writer: &[u8], r: &mut Reader<'_>) -> Result<(), DecodeError> {
        let numbers = IntervalSet::read(r, "numbers")?;
        let writer = read_number(writer)?;
        self.seen.add_all(writer, &numbers);
        // The switch to blocks was interrupted.
        if self.persistence.has_blocks() && !self.seen.with_gaps().contains_key(&writer) {
            self.persistence
                .journal
                .restored_outdated(Item::Seen(SeenItem::All));
        }
        Ok(())
    }

    fn restore_write_row(
        &mut self,
        now: Time,
        contents: &mut Contents,
        key: &[u8],
        r: &mut Reader<'_>,
    ) -> Result<(), DecodeError> {
        match (read_write_key(key), Write::read(r, "write")) {
            (Some((key, dot)), Ok(write)) if write.dot == dot => {
                let ends = if r.is_empty() {
                    None
                } else {
                    r.u64("expiry").ok()
                };
                let stamp = Stamp::read(r, "stamp")
                    .ok()
                    .filter(|stamp| stamp.branch != 0)
                    .unwrap_or_default();
                let period = Period::read(r, "period").unwrap_or_default();
                if let Ok(base) = Base::read(&mut r.clone(), "base") {
                    self.legacy.bases.insert(dot, (key.into(), base));
                }
                let lineage = Lineage::read(r, "lineage").unwrap_or_default();
                self.restore_write(
                    now,
                    contents,
                    key,
                    Write {
                        lineage,
                        stamp,
                        period,
                        ..write
                    },
                    ends,
                );
                Ok(())
            }
            (found, write) => {
                // Forget the write's dot. Otherwise this replica would report the write as deleted,
                // and its peers would delete it too.
                if let Some((_, dot)) = found {
                    self.seen.forget(dot.writer, dot.number..dot.number + 1);
                    self.legacy.awaited.insert(dot);
                } else {
                    self.lose_dots();
                }
                write.and(Err(DecodeError::Malformed(
                    "its key does not match its row",
                )))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::layers::kv::lineage::Ancestor;
    use crate::layers::kv::write::Payload;

    #[test]
    fn rows_are_found_by_key_and_write() {
        let dot = Dot {
            writer: 5,
            number: u64::MAX,
        };
        for key in ["a", "config/color", "é"] {
            let row = write_key(key, dot);
            assert_eq!(read_write_key(&row[1..]), Some((key, dot)));
        }
        assert_eq!(read_write_key(b"short"), None);
    }

    #[test]
    fn the_first_format_of_an_overflow_row_is_restored() {
        let mut replica = Replica::default();
        let first = b"\0\0\0\0\0\0\0\x05\0\0\0\0\0\0\0\x07";
        assert!(
            replica
                .restore_overflow(first, &mut Reader::new(&[7]))
                .is_err()
        );
        assert!(
            replica
                .restore_overflow(first, &mut Reader::new(&[9]))
                .is_ok()
        );
        let has = |number| replica.seen.has(Dot { writer: 5, number });
        assert_eq!([6, 7, 8, 9].map(has), [false, true, true, false]);
    }

    #[test]
    fn the_first_format_of_a_block_of_entries_is_restored() {
        let mut replica = Replica::default();
        replica
            .restore_seen_block(&[0; 8], &mut Reader::new(&[0xa4, 5, 3, 2, 2]))
            .unwrap();
        let seen = [(5, 2), (5, 3), (7, 1), (2, 1)]
            .map(|(writer, number)| replica.seen.has(Dot { writer, number }));
        assert_eq!(seen, [true, false, true, false]);
        assert!(replica.persistence.has_blocks());
    }

    #[test]
    fn the_row_of_a_lease_ends_with_its_local_expiry_time() {
        let mut contents = Contents::default();
        let dot = Dot {
            writer: 1,
            number: 2,
        };
        let write = Write::new(dot, 3, 4, Payload::register(b"x"));
        contents.add("key", write.clone());
        contents.set_expiry("key", dot, Time::from_start(Duration::from_millis(9)));
        contents.epoch = 100;
        let mut row = Vec::new();
        write_row(
            &contents,
            &Legacy::default(),
            "key",
            &write,
            &mut Writer::rpc(&mut row),
        );
        assert_eq!(
            row,
            [&thane_wire::wire::encode(&write)[..], &[109]].concat()
        );
    }

    /// Restores a counter's row that ends with these bytes, and checks that it is written back
    /// unchanged.
    fn restore_row(by_expiry: &[u8]) -> (Legacy, Write) {
        let dot = Dot {
            writer: 1,
            number: 2,
        };
        let row = [
            &thane_wire::wire::encode(&Write::new(dot, 3, 0, Payload::counter(8)))[..],
            by_expiry,
        ]
        .concat();
        let mut replica = Replica::default();
        let mut contents = Contents::default();
        let key = write_key("key", dot);
        replica
            .restore_write_row(Time::ZERO, &mut contents, &key[1..], &mut Reader::new(&row))
            .unwrap();

        let write = contents.write("key", dot).unwrap();
        let mut again = Vec::new();
        write_row(
            &contents,
            &replica.legacy,
            "key",
            &write,
            &mut Writer::rpc(&mut again),
        );
        assert_eq!(again, row);
        (replica.legacy, write)
    }

    #[test]
    fn the_first_format_of_a_base_is_restored() {
        let (legacy, write) = restore_row(&[0, 0x92, 0, 1, 0, 0x93, 1, 5, 0x92, 6, 7]);
        assert_eq!(
            legacy.bases[&write.dot].1,
            Base {
                number: 1,
                sum: 5,
                stamp: Stamp { branch: 6, time: 7 }
            }
        );
    }

    #[test]
    fn the_first_format_of_a_lineage_is_restored() {
        let (_, write) = restore_row(&[0, 0x92, 0, 0, 0, 0x92, 9, 0x91, 0x93, 4, 5, 6]);
        let ancestors = vec![Ancestor {
            dot: Dot {
                writer: 4,
                number: 5,
            },
            fingerprint: 6,
        }];
        assert_eq!(
            write.lineage,
            Lineage {
                continued_at: 9,
                ancestors
            }
        );
    }

    #[test]
    fn a_key_that_changes_often_while_the_disk_fails_is_written_once() {
        let mut persistence = Persistence::default();
        persistence.journal.turn_on();
        for number in 0..2 * SINGLE_WRITES_MAX as u64 {
            persistence.write_changed("counter", Dot { writer: 1, number });
        }
        assert_eq!(persistence.journal.backlog(), SINGLE_WRITES_MAX + 2);
    }
}
