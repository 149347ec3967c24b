//! Byte records in one buffer.
//!
//! A million separate allocations waste tens of megabytes on headers, and the allocator rarely
//! returns their memory once they are freed. One large buffer has neither problem. Gaps are closed
//! a little with every change, so no call takes long.

/// Identifies a record until the record is removed.
pub(crate) type RecordId = u32;

/// Maximum size of a record, in bytes.
pub(crate) const RECORD_BYTES_MAX: usize = u16::MAX as usize;
/// Each record is preceded by its ID and its length.
const HEADER: usize = 6;
/// Compaction starts when gaps exceed this fraction of the buffer, as a divisor.
const GAPS_DIVISOR: usize = 16;
/// The number of bytes that compaction advances for each byte that is added or removed.
const PACE: usize = 4 * GAPS_DIVISOR;
/// Maximum number of records.
const RECORDS_MAX: u32 = 1 << 24;
/// Offsets from this value upward mark an ID that has no record.
const VACANT: u32 = u32::MAX - RECORDS_MAX;

#[derive(Debug, Clone, Default)]
pub(crate) struct Arena {
    bytes: Vec<u8>,
    /// The offset of each record's header, by ID. Unused IDs form a list: each holds [`VACANT`]
    /// plus the next unused ID.
    offsets: Vec<u32>,
    /// The first unused ID, which may be the one after the last offset.
    vacant: RecordId,
    /// The size of all records, with their headers.
    live: usize,
    compaction: Option<Compaction>,
}

/// A pass that moves records toward the start of the buffer. The bytes between the two offsets are
/// unused.
#[derive(Debug, Clone, Copy, Default)]
struct Compaction {
    write_at: usize,
    read_at: usize,
}

impl Arena {
    pub(crate) fn get(&self, id: RecordId) -> &[u8] {
        let at = self.offsets[id as usize] as usize;
        &self.bytes[at + HEADER..at + self.header(at).1]
    }

    pub(crate) fn insert(&mut self, record: &[u8]) -> RecordId {
        let id = self.vacant;
        if id as usize == self.offsets.len() {
            self.offsets.push(VACANT + id + 1);
        }
        self.vacant = self.offsets[id as usize] - VACANT;
        self.append(id, record);
        id
    }

    pub(crate) fn replace(&mut self, id: RecordId, record: &[u8]) {
        self.release(id);
        self.append(id, record);
    }

    pub(crate) fn remove(&mut self, id: RecordId) {
        self.release(id);
        self.offsets[id as usize] = VACANT + std::mem::replace(&mut self.vacant, id);
        if self.live == 0 {
            *self = Self::default();
        }
    }

    /// Returns the ID of the record at an offset, and its size including the header.
    fn header(&self, at: usize) -> (RecordId, usize) {
        let header = self.bytes[at..]
            .first_chunk()
            .expect("invariant: every record has a header");
        let [id @ .., low, high]: [u8; HEADER] = *header;
        (
            RecordId::from_le_bytes(id),
            HEADER + usize::from(u16::from_le_bytes([low, high])),
        )
    }

    fn append(&mut self, id: RecordId, record: &[u8]) {
        let length =
            u16::try_from(record.len()).expect("invariant: callers limit the size of a record");
        let at = u32::try_from(self.bytes.len())
            .ok()
            .filter(|at| *at < VACANT);
        let at = at.expect("invariant: callers store well under 4 GiB");
        let size = HEADER + record.len();
        if self.bytes.capacity() - self.bytes.len() < size {
            // Doubling would exhaust a 32-bit address space long before the memory is used.
            self.bytes.reserve_exact(size + self.bytes.len() / 4);
        }
        self.bytes
            .extend(id.to_le_bytes().into_iter().chain(length.to_le_bytes()));
        self.bytes.extend_from_slice(record);
        self.offsets[id as usize] = at;
        self.live += size;
        self.compact(PACE * size);
    }

    fn release(&mut self, id: RecordId) {
        let at = std::mem::replace(&mut self.offsets[id as usize], VACANT);
        let (_, size) = self.header(at as usize);
        self.live -= size;
        self.compact(PACE * size);
    }

    /// Continues or starts a pass over about `budget` bytes. At the end of a pass, the buffer
    /// shrinks.
    fn compact(&mut self, budget: usize) {
        let is_due = self.bytes.len() - self.live > self.bytes.len() / GAPS_DIVISOR;
        let Some(mut pass) = self.compaction.take().or(is_due.then(Compaction::default)) else {
            return;
        };
        let end = self.bytes.len().min(pass.read_at.saturating_add(budget));
        while pass.read_at < end {
            let (id, size) = self.header(pass.read_at);
            let offset = &mut self.offsets[id as usize];
            if *offset as usize == pass.read_at {
                self.bytes
                    .copy_within(pass.read_at..pass.read_at + size, pass.write_at);
                *offset = pass.write_at as u32;
                pass.write_at += size;
            }
            pass.read_at += size;
        }
        if pass.read_at < self.bytes.len() {
            self.compaction = Some(pass);
        } else {
            self.bytes.truncate(pass.write_at);
            self.bytes.shrink_to_fit();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::util::digest::mix;

    #[test]
    fn records_survive_churn_and_the_buffer_follows_their_size() {
        let mut arena = Arena::default();
        let mut model = BTreeMap::new();
        for step in 0..30_000_u64 {
            let drawn = mix(step);
            let record = vec![step as u8; (drawn >> 32) as usize % 300];
            let existing = model
                .range((drawn >> 8) as u32 % 2000..)
                .next()
                .map(|(id, _)| *id);
            // The arena grows in the first half of the run, and shrinks in the second.
            match (existing, drawn % 8, step < 15_000) {
                (Some(id), 0..2, _) => {
                    arena.replace(id, &record);
                    model.insert(id, record);
                }
                (Some(id), 2..4, _) | (Some(id), 4..7, false) => {
                    assert_eq!(arena.get(id), model.remove(&id).unwrap());
                    arena.remove(id);
                }
                _ => assert_eq!(model.insert(arena.insert(&record), record), None),
            }
            assert!(
                arena.bytes.len() <= arena.live + arena.live / 8 + 1024,
                "step {step}"
            );
        }
        for (id, record) in model {
            assert_eq!(arena.get(id), record);
            arena.remove(id);
            assert!(arena.bytes.len() <= arena.live + arena.live / 8 + 1024);
        }
        assert_eq!(arena.bytes.capacity() + arena.offsets.capacity(), 0);
    }
}
