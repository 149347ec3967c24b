//! Counters that many processes have changed. Their parts take about 14 bytes each, and their value
//! is cached.

use std::sync::Arc;

use thane_wire::DecodeError;

use super::contents::Contents;
use super::counters::Reset;
use super::key_table::{Key, KeyId, hash_of};
use super::lineage::Lineage;
use super::write::{Dot, Payload, TIME_MAX, Write};
use crate::migrate::v0_1_1::{DAY, FOLD_PREFIX};
use crate::util::interval_set::NUMBER_MAX;
use crate::util::packed_table::{PackedRows, PackedTable, Row};
use crate::util::varint;

/// A key with more writes than this has its subtotals packed.
const UNPACKED_MAX: usize = 256;
/// The size that a packed subtotal counts as, in bytes.
const SUBTOTAL_COST: u64 = 16;

/// A write to a counter that has no lease, and nothing that only Thane 0.1.1 creates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Subtotal {
    pub(super) dot: Dot,
    pub(super) time: u64,
    continued_at: u64,
    amount: i64,
}

impl Subtotal {
    /// Returns `None` if packing would lose anything.
    fn of(write: &Write) -> Option<Self> {
        let Write { dot, time, .. } = *write;
        let subtotal = Self {
            dot,
            time,
            continued_at: write.lineage.continued_at,
            amount: write.payload.count(),
        };
        (dot.writer < FOLD_PREFIX && Write::from(subtotal) == *write).then_some(subtotal)
    }
}

impl From<Subtotal> for Write {
    fn from(
        Subtotal {
            dot,
            time,
            continued_at,
            amount,
        }: Subtotal,
    ) -> Self {
        let lineage = Lineage {
            continued_at,
            ancestors: Vec::new(),
        };
        Self {
            lineage,
            ..Self::new(dot, time, 0, Payload::counter(amount))
        }
    }
}

/// Noon of the day on which a writer started, in microseconds since 1970. Most of its timestamps
/// are close to that.
fn noon(writer: u64) -> u64 {
    ((writer >> 48) * DAY + DAY / 2) * 1000
}

fn read_time(base: u64, bytes: &mut &[u8]) -> Option<u64> {
    base.checked_add_signed(varint::read_signed(bytes)?)
        .filter(|time| *time <= TIME_MAX)
}

impl Row for Subtotal {
    fn key(&self) -> u64 {
        self.dot.writer
    }

    fn digest(&self) -> u64 {
        self.dot.digest()
    }

    fn time(&self) -> u64 {
        self.time.max(self.continued_at)
    }

    fn write(&self, out: &mut Vec<u8>) {
        let is_continued = self.continued_at > 0;
        varint::write(self.dot.number << 1 | u64::from(is_continued), out);
        varint::write_signed(self.amount, out);
        varint::write_signed(self.time.wrapping_sub(noon(self.dot.writer)) as i64, out);
        if is_continued {
            varint::write_signed(self.continued_at.wrapping_sub(self.time) as i64, out);
        }
    }

    fn read(writer: u64, bytes: &mut &[u8]) -> Option<Self> {
        let number =
            varint::read(bytes).filter(|number| (1..NUMBER_MAX).contains(&(number >> 1)))?;
        let amount = varint::read_signed(bytes)?;
        let time = read_time(noon(writer), bytes)?;
        let continued_at = if number & 1 == 1 {
            read_time(time, bytes)?
        } else {
            0
        };
        Some(Self {
            dot: Dot {
                writer,
                number: number >> 1,
            },
            time,
            continued_at,
            amount,
        })
    }
}

#[derive(Debug, Clone, Default)]
pub(super) struct PackedCounter {
    /// In the order of their dots.
    pub(super) subtotals: PackedTable<Subtotal>,
    /// The value of the subtotals, less their resets.
    pub(super) total: i128,
}

/// What one writer contributes to a packed counter, before a change that may affect it.
#[derive(Debug, Clone, Copy)]
pub(super) struct Share {
    counter: KeyId,
    writer: u64,
    amount: i128,
    conflicts: usize,
}

impl Contents {
    /// Returns the share that depends on a write to this key, if there is one. Pass it to
    /// [`Self::recount`] after the change.
    pub(super) fn share(&self, key: &str, dot: Dot) -> Option<Share> {
        if self.keys.counters.is_empty() {
            return None;
        }
        match Reset::parse(key) {
            Some(reset) => self.share_of(self.with_hash(reset.counter)?.id, reset.writer),
            None => self.share_of(self.find(key)?.id, dot.writer),
        }
    }

    fn share_of(&self, counter: KeyId, writer: u64) -> Option<Share> {
        let writes: Vec<_> = self
            .keys
            .counters
            .get(&counter)?
            .subtotals
            .get(writer)
            .map(Write::from)
            .collect();
        let key = self.keys.key(counter);
        Some(Share {
            counter,
            writer,
            amount: self.sum(key.name, &writes),
            conflicts: key.is_mixed().into(),
        })
    }

    /// Updates what is cached about a counter, after a change that affects one share.
    pub(super) fn recount(&mut self, before: Option<Share>) {
        let Some(before) = before else { return };
        let after = self.share_of(before.counter, before.writer);
        self.conflicts =
            self.conflicts + after.map_or(0, |after| after.conflicts) - before.conflicts;
        if let Some((after, counter)) = after.zip(self.keys.counters.get_mut(&before.counter)) {
            counter.total += after.amount - before.amount;
        }
    }

    /// Adds a write to the key's packed counter. Returns false if there is none, or if the write
    /// cannot be packed.
    pub(super) fn add_packed(&mut self, id: KeyId, write: &Write) -> bool {
        let Some(counter) = self.keys.counters.get(&id) else {
            return false;
        };
        let Some(subtotal) = Subtotal::of(write) else {
            return false;
        };
        let mut subtotals: Vec<_> = counter
            .subtotals
            .get(write.dot.writer)
            .chain([subtotal])
            .collect();
        subtotals.sort_by_key(|subtotal| subtotal.dot);
        self.set_subtotals(id, write.dot.writer, &subtotals);
        self.bytes += SUBTOTAL_COST;
        true
    }

    /// Removes a write from the key's packed counter, if it is there.
    pub(super) fn remove_packed(&mut self, id: KeyId, dot: Dot) -> Option<Write> {
        let mut subtotals: Vec<_> = self
            .keys
            .counters
            .get(&id)?
            .subtotals
            .get(dot.writer)
            .collect();
        let removed = subtotals.remove(subtotals.iter().position(|subtotal| subtotal.dot == dot)?);
        self.set_subtotals(id, dot.writer, &subtotals);
        self.bytes -= SUBTOTAL_COST;
        Some(removed.into())
    }

    fn set_subtotals(&mut self, id: KeyId, writer: u64, subtotals: &[Subtotal]) {
        let key = Arc::<str>::from(self.keys.key(id).name);
        let table = &mut self.keys.counters.entry(id).or_default().subtotals;
        let changed = table.set(writer, subtotals);
        self.changed_blocks
            .extend(changed.into_iter().map(|start| (Arc::clone(&key), start)));
        if table.len() == 0 {
            self.keys.counters.remove(&id);
            // This removes the key, unless it has other writes.
            self.keys.update(id, |_| ());
        }
    }

    /// Packs the subtotals of a key, once it has many writes. `added` is its newest write.
    pub(super) fn pack_if_large(&mut self, id: KeyId, added: Dot) {
        let key = self.keys.key(id);
        if key.len() <= UNPACKED_MAX || key.subtotals().is_some() {
            return;
        }
        if key.write(added).as_ref().and_then(Subtotal::of).is_none() {
            return;
        }
        let name = key.name.to_owned();
        let mut writes = key.loose().into_owned();
        writes.retain(|write| Subtotal::of(write).is_some());
        let total = self.sum(&name, &writes);
        self.keys.counters.insert(
            id,
            PackedCounter {
                subtotals: PackedTable::default(),
                total,
            },
        );
        for write in &writes {
            self.add_packed(id, write);
            self.remove_loose(id, &name, write.dot);
        }
        self.conflicts += usize::from(self.keys.key(id).is_mixed());
    }

    /// Appends a persisted block to a counter. All blocks must be restored before the counter's
    /// other writes.
    pub(super) fn restore_block(
        &mut self,
        key: &str,
        start: u64,
        subtotals: &PackedRows<Subtotal>,
    ) -> Result<(), DecodeError> {
        let id = self.find(key).map(|key| key.id);
        let mut counter = id
            .and_then(|id| self.keys.counters.remove(&id))
            .unwrap_or_default();
        let result = counter.subtotals.restore(start, subtotals);
        if result.is_ok() {
            let writes: Vec<_> = subtotals.iter().map(Write::from).collect();
            counter.total += self.sum(key, &writes);
            self.bytes += SUBTOTAL_COST * writes.len() as u64;
            for write in &writes {
                self.sums.add(hash_of(key), write.dot.digest());
            }
        }
        if counter.subtotals.len() > 0 {
            let id = id.unwrap_or_else(|| self.add_key(key, Vec::new()));
            self.keys.counters.insert(id, counter);
        }
        result
    }

    /// Iterates over the keys that have a packed counter.
    pub(super) fn packed_keys(&self) -> impl Iterator<Item = Key<'_>> {
        self.keys.counters.keys().map(|id| self.keys.key(*id))
    }
}

#[cfg(test)]
mod tests {
    use thane_wire::wire;

    use super::*;
    use crate::layers::kv::entry::Entry;
    use crate::util::digest::mix;

    fn subtotal(writer: u64, number: u64, amount: i64) -> Write {
        let time = noon(writer) + (mix(writer) >> 30 << 10) + number;
        Subtotal {
            dot: Dot { writer, number },
            time,
            continued_at: (number - 1) * time / 9,
            amount,
        }
        .into()
    }

    #[test]
    fn the_first_format_of_a_block_is_read() {
        let bytes = vec![0xc4, 11, 5, 2, 1, 4, 1, 7, 0x90, 3, 1, 0xc8, 1];
        let subtotals: PackedRows<Subtotal> = wire::decode(&bytes.clone().into()).unwrap();
        let noon = 43_200_000_000;
        let expected = [
            Subtotal {
                dot: Dot {
                    writer: 5,
                    number: 1,
                },
                time: noon + 2,
                continued_at: 0,
                amount: -1,
            },
            Subtotal {
                dot: Dot {
                    writer: 6,
                    number: 3,
                },
                time: noon - 1,
                continued_at: noon + 99,
                amount: 200,
            },
        ];
        assert!(subtotals.iter().eq(expected));
        assert_eq!(wire::encode(&PackedRows::from_iter(expected)), bytes);
    }

    /// The model is the entry that the same writes give without any cache.
    #[test]
    fn a_packed_counter_reads_like_a_list_of_its_writes() {
        let mut contents = Contents::default();
        let mut present = Vec::new();
        for step in 0..4000 {
            let writer = (mix(step) % 300) << 44;
            let mut write = subtotal(writer, 1 + mix(!step) % 3, mix(step) as i64 >> 40);
            let mut key = "hits".to_owned();
            match mix(step ^ 7) % 200 {
                0 => write.payload = Payload::register(b"concurrent"),
                1..20 => {
                    key = Reset::of("hits", &write).key();
                    write.dot.writer += 1;
                }
                _ => {}
            }
            if let Some(at) = present.iter().position(|(_, dot)| *dot == write.dot) {
                let (key, dot): (String, Dot) = present.swap_remove(at);
                assert_eq!(contents.remove(&key, dot).map(|write| write.dot), Some(dot));
            } else {
                present.push((key.clone(), write.dot));
                contents.add(&key, write);
            }
            if let Some(key) = contents.find("hits").filter(|_| step % 20 == 0) {
                let mut writes = key.writes().into_owned();
                writes.sort_by_key(|write| (write.payload.slot().to_vec(), write.age()));
                let expected = Entry::new(
                    "hits",
                    &writes,
                    || contents.sum("hits", &writes) as i64,
                    |_| None,
                );
                assert_eq!(contents.to_entry(key), expected, "step {step}");
            }
        }
        assert_eq!(contents.packed_keys().count(), 1);

        for (key, dot) in present {
            contents.remove(&key, dot).unwrap();
        }
        assert_eq!(
            (
                contents.len(),
                contents.bytes,
                contents.digest(),
                contents.conflicts
            ),
            (0, 0, 0, 0)
        );
    }
}
