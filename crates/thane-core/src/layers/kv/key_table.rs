//! The writes of every key, indexed by name and by hash.
//!
//! Nearly all keys have one small write. Such a key is packed into one record of an [`Arena`], and
//! costs about 40 bytes more than its name and value. The record of any other key has only the
//! name, and its writes are stored separately.
//!
//! A key can also have a [`PackedCounter`]. Its other writes are then called *loose*.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::{Bound, RangeInclusive};

use thane_wire::wire::{self, Reader, Wire, Writer};

use super::limits::KEY_BYTES_MAX;
use super::lineage::Lineage;
use super::packed_counter::{PackedCounter, Subtotal};
use super::write::{Dot, Payload, Write};
use crate::migrate::v0_1_1::{Period, Stamp};
use crate::util::arena::{Arena, RECORD_BYTES_MAX, RecordId};
use crate::util::digest::mix;
use crate::util::interner::Interner;
use crate::util::packed_table::PackedTable;
use crate::util::sorted_list::SortedList;
use crate::util::varint;

/// Identifies a key for as long as the key has writes.
pub(super) type KeyId = RecordId;

/// Maximum size of a packed value, in bytes. A packed value is copied whenever it is read.
const PACKED_BYTES_MAX: usize = 4096;
const INTACT: &str = "invariant: the table can decode its own records";

const _: () = assert!(2 * (KEY_BYTES_MAX + PACKED_BYTES_MAX) < RECORD_BYTES_MAX);

/// The position of a key in the hash tree.
pub(crate) fn hash_of(key: &str) -> u64 {
    mix(thane_wire::gossip::digest(key.as_bytes()))
}

#[derive(Debug, Clone, Default)]
pub(super) struct KeyTable {
    records: Arena,
    by_name: SortedList<KeyId>,
    /// Ordered by hash and then by name. The upper half of the hash decides nearly all comparisons
    /// without a record.
    by_hash: SortedList<(u32, KeyId)>,
    unpacked: BTreeMap<KeyId, Vec<Write>>,
    pub(super) counters: BTreeMap<KeyId, PackedCounter>,
    /// The writers and branches of packed writes.
    interner: Interner,
}

/// A key in the table.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Key<'a> {
    pub(crate) name: &'a str,
    pub(super) id: KeyId,
    /// The key's only write, or nothing if the key is not packed.
    packed: &'a [u8],
    table: &'a KeyTable,
}

impl<'a> Key<'a> {
    pub(crate) fn hash(self) -> u64 {
        hash_of(self.name)
    }

    /// The number of writes.
    pub(crate) fn len(self) -> usize {
        let loose = if self.packed.is_empty() {
            self.unpacked().len()
        } else {
            1
        };
        loose + self.subtotals().map_or(0, PackedTable::len)
    }

    /// The sum of the digests of the key's dots.
    pub(crate) fn digest(self) -> u64 {
        let packed = self.subtotals().map_or(0, PackedTable::digest);
        self.loose_dots()
            .map(Dot::digest)
            .fold(packed, u64::wrapping_add)
    }

    pub(super) fn counter(self) -> Option<&'a PackedCounter> {
        self.table.counters.get(&self.id)
    }

    pub(super) fn subtotals(self) -> Option<&'a PackedTable<Subtotal>> {
        self.counter().map(|counter| &counter.subtotals)
    }

    /// The writes outside the packed counter, ordered by slot and then by age.
    pub(crate) fn loose(self) -> Cow<'a, [Write]> {
        if self.packed.is_empty() {
            Cow::Borrowed(self.unpacked())
        } else {
            Cow::Owned(vec![self.unpack()])
        }
    }

    fn loose_and(self, subtotals: impl IntoIterator<Item = Subtotal>) -> Cow<'a, [Write]> {
        let mut writes = self.loose();
        for subtotal in subtotals {
            writes.to_mut().push(subtotal.into());
        }
        writes
    }

    /// All writes. This is slow for a packed counter.
    pub(crate) fn writes(self) -> Cow<'a, [Write]> {
        self.loose_and(self.subtotals().into_iter().flat_map(PackedTable::iter))
    }

    /// The loose writes, and the packed subtotals of one writer.
    pub(crate) fn writes_around(self, writer: u64) -> Cow<'a, [Write]> {
        self.loose_and(
            self.subtotals()
                .into_iter()
                .flat_map(|subtotals| subtotals.get(writer)),
        )
    }

    /// The loose writes, and a subtotal that stands for the packed counter. The newest of them has
    /// the key's type.
    pub(crate) fn summary(self) -> Cow<'a, [Write]> {
        let Some(subtotals) = self.subtotals() else {
            return self.loose();
        };
        if self.loose().iter().all(Write::is_subtotal) {
            return self.loose_and(subtotals.iter().next());
        }
        self.loose_and(
            subtotals
                .iter()
                .max_by_key(|subtotal| (subtotal.time, subtotal.dot)),
        )
    }

    /// Whether there are loose writes, none of which belongs to a counter.
    pub(super) fn is_mixed(self) -> bool {
        let loose = self.loose();
        !loose.is_empty() && loose.iter().all(|write| !write.is_subtotal())
    }

    /// Unlike [`Self::loose`], this copies no value.
    pub(super) fn loose_dots(self) -> impl Iterator<Item = Dot> + use<'a> {
        let packed = (!self.packed.is_empty()).then(|| {
            let ([writer, number], _) = unpack_numbers(self.packed);
            Dot {
                writer: self.table.interner.value(writer as u32),
                number,
            }
        });
        packed
            .into_iter()
            .chain(self.unpacked().iter().map(|write| write.dot))
    }

    pub(crate) fn dots(self) -> impl Iterator<Item = Dot> + use<'a> {
        self.dots_of(0..=u64::MAX)
    }

    pub(super) fn dots_of(
        self,
        writers: RangeInclusive<u64>,
    ) -> impl Iterator<Item = Dot> + use<'a> {
        // The iterator of a table is large, and most keys have none.
        let packed = self
            .subtotals()
            .map(|subtotals| Box::new(subtotals.range(writers.clone())));
        let loose = self
            .loose_dots()
            .filter(move |dot| writers.contains(&dot.writer));
        loose.chain(packed.into_iter().flatten().map(|subtotal| subtotal.dot))
    }

    pub(crate) fn has(self, dot: Dot) -> bool {
        self.loose_dots().any(|other| other == dot) || self.subtotal(dot).is_some()
    }

    pub(crate) fn write(self, dot: Dot) -> Option<Write> {
        let loose = if self.packed.is_empty() {
            self.unpacked()
                .iter()
                .find(|write| write.dot == dot)
                .cloned()
        } else {
            Some(self.unpack()).filter(|write| write.dot == dot)
        };
        loose.or_else(|| self.subtotal(dot).map(Write::from))
    }

    pub(super) fn subtotal(self, dot: Dot) -> Option<Subtotal> {
        self.subtotals()?
            .get(dot.writer)
            .find(|subtotal| subtotal.dot == dot)
    }

    fn unpacked(self) -> &'a [Write] {
        if self.packed.is_empty() {
            &self.table.unpacked[&self.id]
        } else {
            &[]
        }
    }

    fn unpack(self) -> Write {
        let (
            [
                writer,
                number,
                time,
                until,
                branch,
                stamp,
                period,
                lineage_bytes,
            ],
            rest,
        ) = unpack_numbers(self.packed);
        let (lineage, value) = rest.split_at(lineage_bytes as usize);
        let lineage = (!lineage.is_empty())
            .then(|| Lineage::read(&mut Reader::new(lineage), "lineage").expect(INTACT));
        Write {
            dot: Dot {
                writer: self.table.interner.value(writer as u32),
                number,
            },
            time,
            until,
            lineage: lineage.unwrap_or_default(),
            stamp: Stamp {
                branch: self.table.interner.value(branch as u32),
                time: stamp,
            },
            period: Period {
                bits: period as u32,
            },
            payload: Payload::from_encoded(value),
        }
    }
}

impl KeyTable {
    pub(super) fn len(&self) -> usize {
        self.by_name.len()
    }

    pub(super) fn key(&self, id: KeyId) -> Key<'_> {
        let mut r = Reader::new(self.records.get(id));
        Key {
            name: r.str("name").expect(INTACT),
            id,
            packed: r.rest(),
            table: self,
        }
    }

    pub(super) fn find(&self, name: &str) -> Option<Key<'_>> {
        self.by_hash
            .tagged(upper_half(hash_of(name)))
            .map(|id| self.key(id))
            .find(|key| key.name == name)
    }

    /// Iterates over the keys in the order of their names, beginning at `start`.
    pub(super) fn from<'a>(
        &'a self,
        start: Bound<&str>,
    ) -> impl Iterator<Item = Key<'a>> + use<'a> {
        let is_before = |id| match start {
            Bound::Included(start) => name(&self.records, id) < start.as_bytes(),
            Bound::Excluded(start) => name(&self.records, id) <= start.as_bytes(),
            Bound::Unbounded => false,
        };
        self.by_name.from(is_before).map(|id| self.key(id))
    }

    /// Iterates over the keys in a range of hashes, in the order of their hashes.
    pub(super) fn within(&self, hashes: RangeInclusive<u64>) -> impl Iterator<Item = Key<'_>> {
        let (first, last) = hashes.into_inner();
        let entries = self
            .by_hash
            .from(|entry| precedes(&self.records, entry, first, ""));
        let entries = entries.take_while(move |(upper, id)| {
            *upper < upper_half(last) || *upper == upper_half(last) && self.key(*id).hash() <= last
        });
        entries.map(|(_, id)| self.key(id))
    }

    /// Adds a key that is not in the table.
    pub(super) fn insert(&mut self, key: &str, writes: Vec<Write>) -> KeyId {
        let (record, unpacked) = self.pack(key, writes);
        let id = self.records.insert(&record);
        let hash = hash_of(key);
        self.unpacked.extend(unpacked.map(|writes| (id, writes)));
        self.by_name
            .insert(id, |other| name(&self.records, other) < key.as_bytes());
        self.by_hash.insert((upper_half(hash), id), |other| {
            precedes(&self.records, other, hash, key)
        });
        id
    }

    /// Changes the loose writes of a key, and removes the key if it has no writes left.
    pub(super) fn update<R>(&mut self, id: KeyId, change: impl FnOnce(&mut Vec<Write>) -> R) -> R {
        let key = self.key(id).name.to_owned();
        let mut writes = self.unpacked.remove(&id).unwrap_or_else(|| {
            let write = self.key(id).unpack();
            self.interner.release(write.dot.writer);
            self.interner.release(write.stamp.branch);
            vec![write]
        });
        let result = change(&mut writes);
        if writes.is_empty() && !self.counters.contains_key(&id) {
            let hash = hash_of(&key);
            self.by_name
                .remove(|other| name(&self.records, other) < key.as_bytes());
            self.by_hash
                .remove(|other| precedes(&self.records, other, hash, &key));
            self.records.remove(id);
        } else {
            let (record, unpacked) = self.pack(&key, writes);
            self.records.replace(id, &record);
            self.unpacked.extend(unpacked.map(|writes| (id, writes)));
        }
        result
    }

    /// Encodes the record of a key. Returns the writes too, unless the record contains them.
    fn pack(&mut self, key: &str, writes: Vec<Write>) -> (Vec<u8>, Option<Vec<Write>>) {
        let packed = writes
            .first()
            .filter(|write| writes.len() == 1 && write.payload.len() <= PACKED_BYTES_MAX);
        let mut record =
            Vec::with_capacity(64 + key.len() + packed.map_or(0, |write| write.payload.len()));
        Writer::rpc(&mut record).str(key);
        let Some(Write {
            dot,
            time,
            until,
            payload,
            lineage,
            stamp,
            period,
        }) = packed
        else {
            return (record, Some(writes));
        };
        let [writer, branch] =
            [dot.writer, stamp.branch].map(|value| self.interner.acquire(value).into());
        let lineage = if lineage.is_empty() {
            Vec::new()
        } else {
            wire::encode(lineage)
        };
        pack_numbers(
            [
                writer,
                dot.number,
                *time,
                *until,
                branch,
                stamp.time,
                period.bits.into(),
                lineage.len() as u64,
            ],
            &mut record,
        );
        record.extend_from_slice(&lineage);
        record.extend_from_slice(payload.bytes());
        (record, None)
    }
}

/// Writes a byte that marks the nonzero numbers, followed by those numbers.
fn pack_numbers(numbers: [u64; 8], record: &mut Vec<u8>) {
    record.push(
        numbers
            .iter()
            .rfold(0, |mask, number| mask << 1 | u8::from(*number != 0)),
    );
    for number in numbers.into_iter().filter(|number| *number != 0) {
        varint::write(number, record);
    }
}

/// Returns the first `N` packed numbers, and the bytes that follow them.
fn unpack_numbers<const N: usize>(packed: &[u8]) -> ([u64; N], &[u8]) {
    let (mask, mut rest) = packed.split_first().expect(INTACT);
    let number = |at| {
        if mask >> at & 1 == 0 {
            0
        } else {
            varint::read(&mut rest).expect(INTACT)
        }
    };
    (std::array::from_fn(number), rest)
}

fn upper_half(hash: u64) -> u32 {
    (hash >> 32) as u32
}

/// The name of a key as bytes, which spares a search the validation of UTF-8.
fn name(records: &Arena, id: KeyId) -> &[u8] {
    Reader::new(records.get(id)).text("name").expect(INTACT)
}

/// Whether an entry of the index by hash comes before the given key.
fn precedes(records: &Arena, (upper, id): (u32, KeyId), hash: u64, key: &str) -> bool {
    if upper != upper_half(hash) {
        return upper < upper_half(hash);
    }
    let other = Reader::new(records.get(id)).str("name").expect(INTACT);
    (hash_of(other), other) < (hash, key)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn drawn_write(step: u64) -> Write {
        let drawn = mix(step);
        let value = vec![
            step as u8;
            if drawn.is_multiple_of(9) {
                PACKED_BYTES_MAX
            } else {
                step as usize % 40
            }
        ];
        Write {
            dot: Dot {
                writer: mix(step / 50),
                number: drawn >> (step % 64),
            },
            time: mix(drawn) >> 8,
            until: step % 2 * drawn,
            payload: Payload::register(&value),
            lineage: Lineage {
                continued_at: step % 3,
                ancestors: Vec::new(),
            },
            stamp: Stamp {
                branch: mix(step / 70),
                time: step,
            },
            period: Period { bits: drawn as u32 },
        }
    }

    #[test]
    fn the_table_agrees_with_a_map() {
        let mut table = KeyTable::default();
        let mut model = BTreeMap::<String, Vec<Write>>::new();
        for step in 0..12_000 {
            let name = format!("é/{}", mix(!step) % 2000);
            let change = |writes: &mut Vec<Write>| match mix(step ^ 0x55) % 2 {
                0 if !writes.is_empty() => _ = writes.remove(0),
                _ => writes.push(drawn_write(step)),
            };
            match table.find(&name) {
                Some(Key { id, .. }) => table.update(id, change),
                None => _ = table.insert(&name, vec![drawn_write(step)]),
            }
            change(model.entry(name.clone()).or_default());
            model.retain(|other, writes| *other != name || !writes.is_empty());
            assert_eq!(
                table
                    .find(&name)
                    .map(|key| key.writes().into_owned())
                    .as_ref(),
                model.get(&name)
            );
        }
        assert_eq!(table.len(), model.len());
        for (key, (name, writes)) in table.from(Bound::Unbounded).zip(&model) {
            assert_eq!(
                (key.name, &*key.writes()),
                (name.as_str(), writes.as_slice())
            );
            assert!(key.dots().eq(writes.iter().map(|write| write.dot)));
            assert_eq!(key.write(writes[0].dot).as_ref(), writes.first());
            assert_eq!(table.from(Bound::Included(name)).next().unwrap().name, name);
            assert_ne!(
                table.from(Bound::Excluded(name)).next().map(|key| key.name),
                Some(key.name)
            );
        }
    }

    #[test]
    fn keys_that_share_half_of_their_hash_stay_in_order() {
        let mut by_upper_half = BTreeMap::new();
        let collides = |name: String| {
            Some([
                by_upper_half.insert(upper_half(hash_of(&name)), name.clone())?,
                name,
            ])
        };
        let mut names = (0..1 << 20)
            .map(|number| format!("key {number}"))
            .find_map(collides)
            .unwrap();
        names.sort_by_key(|name| hash_of(name));
        let [low, high] = [0, 1].map(|at| hash_of(&names[at]));
        for order in [[0, 1], [1, 0]] {
            let mut table = KeyTable::default();
            let ids = order.map(|at| table.insert(&names[at], vec![drawn_write(1)]));
            let within = |hashes| table.within(hashes).map(|key| key.name).collect::<Vec<_>>();
            assert_eq!(within(low..=high), names);
            assert_eq!(within(low + 1..=u64::MAX), names[1..]);
            assert_eq!(within(0..=high - 1), names[..1]);
            table.update(ids[0], Vec::clear);
            assert!(
                table.find(&names[order[0]]).is_none() && table.find(&names[order[1]]).is_some()
            );
        }
    }
}
