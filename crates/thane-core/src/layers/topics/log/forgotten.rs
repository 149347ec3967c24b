//! The sequence numbers of the publishers that members no longer compare.

use std::ops::Range;

use crate::util::interval_set::IntervalSet;
use crate::util::packed_table::{PackedTable, Row};
use crate::util::varint;

/// A range of one publisher's numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Known {
    publisher: u64,
    start: u64,
    end: u64,
}

impl Row for Known {
    fn key(&self) -> u64 {
        self.publisher
    }

    fn write(&self, out: &mut Vec<u8>) {
        varint::write(self.start, out);
        varint::write(self.end, out);
    }

    fn read(publisher: u64, bytes: &mut &[u8]) -> Option<Self> {
        Some(Self {
            publisher,
            start: varint::read(bytes)?,
            end: varint::read(bytes)?,
        })
    }
}

/// The known numbers of each forgotten publisher, by its digest.
#[derive(Debug, Clone, Default)]
pub(super) struct Forgotten(PackedTable<Known>);

impl Forgotten {
    pub(super) fn get(&self, publisher: u64) -> Option<IntervalSet> {
        let mut rows = self.0.get(publisher).peekable();
        rows.peek()?;
        Some(rows.map(|known| known.start..known.end).collect())
    }

    pub(super) fn insert(&mut self, publisher: u64, known: &IntervalSet) {
        let mut rows: Vec<_> = known
            .ranges()
            .iter()
            .map(|&Range { start, end }| Known {
                publisher,
                start,
                end,
            })
            .collect();
        if rows.is_empty() {
            rows.push(Known {
                publisher,
                start: 1,
                end: 1,
            });
        }
        self.0.set(publisher, &rows);
    }

    pub(super) fn publishers(&self) -> impl Iterator<Item = u64> {
        self.0.iter().map(|known| known.publisher)
    }
}
