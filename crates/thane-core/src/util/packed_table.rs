//! A sorted table for history that can never be forgotten, at a few bytes for each row.
//!
//! Rows are stored in blocks, and each key is encoded as its distance from the previous key. The
//! blocks that changed last stay decoded, so a row that changes often costs no encoding. Each block
//! has a digest, which lets two tables find their differences without reading most rows.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::Debug;
use std::marker::PhantomData;
use std::ops::RangeInclusive;

use thane_wire::DecodeError;
use thane_wire::wire::{Reader, Wire, Writer};

use super::varint;

/// Maximum number of rows in a block, unless they all have the same key.
const BLOCK_ROWS_MAX: usize = 256;
/// One block in this many may stay decoded.
const BLOCKS_PER_DECODED: usize = 128;
/// The number of ranges into which [`PackedTable::split`] divides a range.
pub(crate) const FANOUT: usize = 16;
/// A range with at most this many rows is not worth dividing.
const UNDIVIDED_ROWS_MAX: usize = 64;

pub(crate) trait Row: Copy + PartialEq + Debug {
    /// The sort key. Several rows can have the same key.
    fn key(&self) -> u64;

    /// The row's share of [`PackedTable::digest`].
    fn digest(&self) -> u64 {
        0
    }

    /// The row's candidate for [`PackedTable::latest`].
    fn time(&self) -> u64 {
        0
    }

    /// Appends everything except the key.
    fn write(&self, out: &mut Vec<u8>);

    /// Removes a row from the front of `bytes`. Returns `None` if it is invalid.
    fn read(key: u64, bytes: &mut &[u8]) -> Option<Self>;
}

/// Encoded rows in the order of their keys, as they are in memory, on disk and on the wire.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PackedRows<R> {
    bytes: Box<[u8]>,
    row: PhantomData<R>,
}

fn read_row<R: Row>(key: &mut u64, bytes: &mut &[u8]) -> Option<R> {
    *key = key.checked_add(varint::read(bytes)?)?;
    R::read(*key, bytes)
}

fn read_rows<R: Row>(mut bytes: &[u8]) -> impl Iterator<Item = R> {
    let mut key = 0;
    std::iter::from_fn(move || read_row(&mut key, &mut bytes))
}

impl<R: Row> PackedRows<R> {
    pub(crate) fn iter(&self) -> impl Iterator<Item = R> {
        read_rows(&self.bytes)
    }
}

impl<R: Row> FromIterator<R> for PackedRows<R> {
    fn from_iter<T: IntoIterator<Item = R>>(rows: T) -> Self {
        let mut bytes = Vec::new();
        let mut previous = 0;
        for row in rows {
            varint::write(row.key() - previous, &mut bytes);
            row.write(&mut bytes);
            previous = row.key();
        }
        // Shrinking the buffer in place would leave the heap full of holes.
        Self {
            bytes: bytes.as_slice().into(),
            row: PhantomData,
        }
    }
}

impl<R: Row> Wire for PackedRows<R> {
    fn write(&self, w: &mut Writer<'_>) {
        w.bytes(&self.bytes);
    }

    fn read(r: &mut Reader<'_>, field: &'static str) -> Result<Self, DecodeError> {
        let bytes = r.bytes(field)?.unwrap_or_default();
        let mut rest = bytes;
        let mut key = 0;
        while !rest.is_empty() {
            read_row::<R>(&mut key, &mut rest)
                .ok_or(DecodeError::Malformed("a packed row is invalid"))?;
        }
        Ok(Self {
            bytes: bytes.into(),
            row: PhantomData,
        })
    }
}

#[derive(Debug, Clone)]
struct Block<R> {
    /// One of these two has the rows, and the other is empty.
    packed: PackedRows<R>,
    decoded: Vec<R>,
    digest: u64,
    latest: u64,
}

fn digest_of<R: Row>(rows: impl Iterator<Item = R>) -> u64 {
    rows.fold(0, |sum, row| sum.wrapping_add(row.digest()))
}

impl<R: Row> Block<R> {
    fn new(rows: Vec<R>) -> Self {
        let digest = digest_of(rows.iter().copied());
        let latest = rows.iter().map(R::time).max().unwrap_or_default();
        Self {
            packed: PackedRows::from_iter([]),
            decoded: rows,
            digest,
            latest,
        }
    }

    fn rows_from(&self, key: u64) -> impl Iterator<Item = R> {
        let first = self.decoded.partition_point(|row| row.key() < key);
        let packed = self.packed.iter().skip_while(move |row| row.key() < key);
        packed.chain(self.decoded[first..].iter().copied())
    }

    fn pack(&mut self) {
        if !self.decoded.is_empty() {
            self.packed = std::mem::take(&mut self.decoded).into_iter().collect();
        }
    }

    /// Replaces the decoded rows of a key, and returns how many there were.
    fn replace(&mut self, key: u64, rows: &[R]) -> usize {
        let start = self.decoded.partition_point(|row| row.key() < key);
        let end = self.decoded.partition_point(|row| row.key() <= key);
        let mut loses_latest = false;
        for old in self.decoded.splice(start..end, rows.iter().copied()) {
            self.digest = self.digest.wrapping_sub(old.digest());
            loses_latest |= old.time() > 0 && old.time() == self.latest;
        }
        self.digest = self.digest.wrapping_add(digest_of(rows.iter().copied()));
        self.latest = if loses_latest {
            self.decoded.iter().map(R::time).max().unwrap_or_default()
        } else {
            rows.iter().map(R::time).fold(self.latest, u64::max)
        };
        end - start
    }
}

#[derive(Debug, Clone)]
pub(crate) struct PackedTable<R> {
    /// By the lowest key that the block may hold, which identifies it on disk. No block is empty.
    blocks: BTreeMap<u64, Block<R>>,
    /// The blocks that were decoded, oldest first.
    decoded: VecDeque<u64>,
    len: usize,
    digest: u64,
}

impl<R> Default for PackedTable<R> {
    fn default() -> Self {
        Self {
            blocks: BTreeMap::new(),
            decoded: VecDeque::new(),
            len: 0,
            digest: 0,
        }
    }
}

impl<R: Row> PackedTable<R> {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// The sum of the digests of all rows.
    pub(crate) fn digest(&self) -> u64 {
        self.digest
    }

    /// The highest time of any row.
    pub(crate) fn latest(&self) -> u64 {
        self.blocks
            .values()
            .map(|block| block.latest)
            .max()
            .unwrap_or_default()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = R> {
        self.range(0..=u64::MAX)
    }

    pub(crate) fn get(&self, key: u64) -> impl Iterator<Item = R> {
        let block = self.blocks.range(..=key).next_back();
        let rows = block
            .into_iter()
            .flat_map(move |(_, block)| block.rows_from(key));
        rows.take_while(move |row| row.key() == key)
    }

    pub(crate) fn range(&self, keys: RangeInclusive<u64>) -> impl Iterator<Item = R> {
        let (first, last) = keys.clone().into_inner();
        let rows = self
            .blocks_in(keys)
            .flat_map(move |(_, block)| block.rows_from(first));
        rows.take_while(move |row| row.key() <= last)
    }

    fn block_start(&self, key: u64) -> u64 {
        self.blocks
            .range(..=key)
            .next_back()
            .map_or(0, |(start, _)| *start)
    }

    fn blocks_in(
        &self,
        keys: RangeInclusive<u64>,
    ) -> impl DoubleEndedIterator<Item = (&u64, &Block<R>)> {
        self.blocks
            .range(self.block_start(*keys.start())..=*keys.end())
    }

    /// Replaces the rows of a key. Returns the starts of the blocks that were changed, added or
    /// removed.
    pub(crate) fn set(&mut self, key: u64, rows: &[R]) -> Vec<u64> {
        if self.get(key).eq(rows.iter().copied()) {
            return Vec::new();
        }
        let start = self.block_start(key);
        let is_last = self
            .blocks
            .last_key_value()
            .is_none_or(|(last, _)| *last == start);
        let block = self
            .blocks
            .entry(start)
            .or_insert_with(|| Block::new(Vec::new()));
        if block.decoded.is_empty() {
            *block = Block {
                decoded: block.packed.iter().collect(),
                packed: PackedRows::from_iter([]),
                ..*block
            };
            self.decoded.push_back(start);
        }
        self.digest = self.digest.wrapping_sub(block.digest);
        self.len = self.len - block.replace(key, rows) + rows.len();
        self.digest = self.digest.wrapping_add(block.digest);

        let mut changed = vec![start];
        if block.decoded.is_empty() {
            self.blocks.remove(&start);
        } else if block.decoded.len() > BLOCK_ROWS_MAX {
            // A table that is built in order leaves full blocks behind.
            let is_appended = is_last && block.decoded.last().is_some_and(|last| last.key() == key);
            let middle = if is_appended {
                key
            } else {
                block.decoded[BLOCK_ROWS_MAX / 2].key()
            };
            changed.extend(self.split_block(start, middle));
        }
        while self.decoded.len() > 2 + self.blocks.len() / BLOCKS_PER_DECODED {
            if let Some(block) = self
                .decoded
                .pop_front()
                .and_then(|oldest| self.blocks.get_mut(&oldest))
            {
                block.pack();
            }
        }
        changed
    }

    /// Moves the rows from `middle` on to a new block, unless that would leave none behind. Returns
    /// the new start.
    fn split_block(&mut self, start: u64, middle: u64) -> Option<u64> {
        let block = self
            .blocks
            .get_mut(&start)
            .filter(|block| block.decoded[0].key() < middle)?;
        let mut lower = std::mem::take(&mut block.decoded);
        let upper = lower.split_off(lower.partition_point(|row| row.key() < middle));
        *block = Block::new(lower);
        self.blocks.insert(middle, Block::new(upper));
        self.decoded.push_back(middle);
        Some(middle)
    }

    // ---- comparisons ----

    /// The sum of the digests of the rows in a range.
    pub(crate) fn digest_of(&self, keys: RangeInclusive<u64>) -> u64 {
        let mut blocks = self.blocks_in(keys.clone()).map(|(_, block)| block);
        let edges = [blocks.next(), blocks.next_back()].into_iter().flatten();
        let edge_rows = edges
            .flat_map(|block| block.rows_from(0))
            .filter(|row| keys.contains(&row.key()));
        blocks
            .map(|block| block.digest)
            .fold(digest_of(edge_rows), u64::wrapping_add)
    }

    /// Divides a range into 2 to [`FANOUT`] ranges with similar numbers of rows. Returns `None` if
    /// it has only a few rows.
    pub(crate) fn split(&self, keys: RangeInclusive<u64>) -> Option<Vec<RangeInclusive<u64>>> {
        let (first, last) = keys.clone().into_inner();
        let mut candidates: Vec<_> = self
            .blocks_in(keys.clone())
            .map(|(start, _)| *start)
            .collect();
        if candidates.len() < FANOUT {
            candidates = self.range(keys).map(|row| row.key()).collect();
            candidates.dedup();
            if candidates.len() <= UNDIVIDED_ROWS_MAX {
                return None;
            }
        }
        let step = candidates.len().div_ceil(FANOUT);
        let starts: Vec<_> = std::iter::once(first)
            .chain(candidates.into_iter().step_by(step).skip(1))
            .collect();
        let ends = starts[1..].iter().map(|next| next - 1).chain([last]);
        Some(
            starts
                .iter()
                .zip(ends)
                .map(|(start, end)| *start..=end)
                .collect(),
        )
    }

    /// Returns about `count` rows from the start of a range, and the last key that they account
    /// for.
    pub(crate) fn page(&self, keys: RangeInclusive<u64>, count: usize) -> (PackedRows<R>, u64) {
        let last = self
            .range(keys.clone())
            .nth(count)
            .map_or(*keys.end(), |row| row.key());
        (self.range(*keys.start()..=last).collect(), last)
    }

    // ---- persistence ----

    pub(crate) fn block_starts(&self) -> impl Iterator<Item = u64> {
        self.blocks.keys().copied()
    }

    pub(crate) fn block(&self, start: u64) -> Option<PackedRows<R>> {
        Some(self.blocks.get(&start)?.rows_from(0).collect())
    }

    /// Appends a persisted block.
    pub(crate) fn restore(&mut self, start: u64, rows: &PackedRows<R>) -> Result<(), DecodeError> {
        let mut block = Block::new(rows.iter().collect());
        let is_in_order = block.decoded.first().is_some_and(|row| row.key() >= start)
            && self.range(start..=u64::MAX).next().is_none();
        if !is_in_order {
            return Err(DecodeError::Malformed("the block is empty or out of order"));
        }
        self.len += block.decoded.len();
        self.digest = self.digest.wrapping_add(block.digest);
        block.pack();
        self.blocks.insert(start, block);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use thane_wire::wire;

    use super::*;
    use crate::util::digest::mix;

    impl Row for (u64, u64) {
        fn key(&self) -> u64 {
            self.0
        }

        fn digest(&self) -> u64 {
            mix(mix(self.0) ^ self.1)
        }

        fn time(&self) -> u64 {
            self.1
        }

        fn write(&self, out: &mut Vec<u8>) {
            varint::write(self.1, out);
        }

        fn read(key: u64, bytes: &mut &[u8]) -> Option<Self> {
            Some((key, varint::read(bytes)?))
        }
    }

    #[test]
    fn the_table_and_its_persisted_blocks_agree_with_a_map() {
        let mut table = PackedTable::default();
        let mut disk = BTreeMap::new();
        let mut model = BTreeMap::new();
        for step in 0..24_000 {
            let key = mix(mix(step) % 5000);
            // The table grows first. Then its lower half is emptied.
            let count = if step > 9000 && key < 1 << 63 {
                0
            } else {
                mix(!step) % 3
            };
            let rows: Vec<_> = (0..count).map(|at| (key, mix(step + at) >> 40)).collect();
            for start in table.set(key, &rows) {
                disk.insert(start, table.block(start));
            }
            assert!(table.get(key).eq(rows.iter().copied()));
            model.insert(key, rows);
            if step % 3000 == 2999 {
                let all: Vec<_> = model.values().flatten().copied().collect();
                check(&table, &all);
                let mut restored = PackedTable::default();
                for (start, rows) in disk
                    .iter()
                    .filter_map(|(start, rows)| Some((*start, rows.clone()?)))
                {
                    restored
                        .restore(start, &wire::decode(&wire::encode(&rows).into()).unwrap())
                        .unwrap();
                }
                check(&restored, &all);
            }
        }
    }

    fn check(table: &PackedTable<(u64, u64)>, all: &[(u64, u64)]) {
        assert_eq!(table.iter().collect::<Vec<_>>(), all);
        assert_eq!(table.len(), all.len());
        assert_eq!(table.digest(), digest_of(all.iter().copied()));
        assert_eq!(Some(table.latest()), all.iter().map(Row::time).max());

        let mut keys = 0..=u64::MAX;
        while let Some(ranges) = table.split(keys.clone()) {
            assert!((2..=FANOUT).contains(&ranges.len()));
            assert_eq!(
                ranges
                    .iter()
                    .flat_map(|range| table.range(range.clone()))
                    .count(),
                table.range(keys).count()
            );
            for range in &ranges {
                let expected =
                    digest_of(all.iter().copied().filter(|(key, _)| range.contains(key)));
                assert_eq!(table.digest_of(range.clone()), expected);
            }
            keys = ranges[1].clone();
        }

        let (page, last) = table.page(0..=u64::MAX, 100);
        assert!(
            page.iter()
                .chain(table.range(last + 1..=u64::MAX))
                .eq(all.iter().copied())
        );
    }

    #[test]
    fn damaged_blocks_are_rejected() {
        let truncated = [0xa1, 5];
        let overflowing = [&[0xad][..], &[0xff; 9], &[1, 0, 1, 0]].concat();
        for bytes in [&truncated[..], &overflowing] {
            assert!(PackedRows::<(u64, u64)>::read(&mut Reader::new(bytes), "rows").is_err());
        }
        let mut table = PackedTable::default();
        let rows = PackedRows::from_iter([(5, 0), (9, 0)]);
        assert!(
            table.restore(6, &rows).is_err()
                && table.restore(0, &rows).is_ok()
                && table.restore(5, &rows).is_err()
        );
    }
}
