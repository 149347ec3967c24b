//! The ranges of dots that do not fit in the version vector.
//!
//! A writer that fails in the middle of a burst leaves its peers with a scattered subset of its
//! dots, and the gaps stay open until it returns. An entry of the version vector has a limited
//! number of gaps. If the remaining ranges were forgotten, the writer would bring back values that
//! have been deleted in the meantime.

use std::collections::BTreeMap;
use std::ops::Range;

use super::write::Dot;
use crate::util::copy_on_write::CopyOnWrite;

/// A set of dots, as disjoint ranges.
#[derive(Debug, Clone, Default)]
pub(crate) struct Overflow {
    /// The end of each range, by its first dot.
    ends: CopyOnWrite<BTreeMap<Dot, u64>>,
    /// The first dots of the ranges that were added, changed or removed since the last
    /// [`Self::take_changed`].
    changed: Vec<Dot>,
}

impl Overflow {
    /// The number of ranges.
    pub(crate) fn len(&self) -> usize {
        self.ends.len()
    }

    /// Iterates over the first dot and the end of each range, in order.
    pub(crate) fn ranges(&self) -> impl Iterator<Item = (Dot, u64)> {
        self.ends.iter().map(|(first, end)| (*first, *end))
    }

    pub(crate) fn has(&self, dot: Dot) -> bool {
        self.last_below(dot.writer, dot.number + 1)
            .is_some_and(|range| dot.number < range.end)
    }

    /// The end of the range that begins with this dot.
    pub(crate) fn end_of(&self, first: Dot) -> Option<u64> {
        self.ends.get(&first).copied()
    }

    /// The ranges of one writer that begin at this dot or later.
    pub(crate) fn from(&self, dot: Dot) -> impl Iterator<Item = Range<u64>> {
        self.ends
            .range(
                dot..=Dot {
                    number: u64::MAX,
                    ..dot
                },
            )
            .map(|(first, end)| first.number..*end)
    }

    /// The last range of a writer that begins below `number`.
    fn last_below(&self, writer: u64, number: u64) -> Option<Range<u64>> {
        let (first, end) = self.ends.range(..Dot { writer, number }).next_back()?;
        (first.writer == writer).then_some(first.number..*end)
    }

    pub(crate) fn add(&mut self, writer: u64, mut numbers: Range<u64>) {
        while let Some(other) = self
            .last_below(writer, numbers.end + 1)
            .filter(|it| it.end >= numbers.start)
        {
            if other.start <= numbers.start && numbers.end <= other.end {
                return;
            }
            numbers = numbers.start.min(other.start)..numbers.end.max(other.end);
            self.set(writer, other.start..other.start);
        }
        self.set(writer, numbers);
    }

    pub(crate) fn remove(&mut self, writer: u64, numbers: &Range<u64>) {
        while let Some(other) = self
            .last_below(writer, numbers.end)
            .filter(|it| it.end > numbers.start)
            && !numbers.is_empty()
        {
            self.set(writer, other.start..numbers.start);
            if other.end > numbers.end {
                self.set(writer, numbers.end..other.end);
            }
        }
    }

    /// Replaces the range that has the same start. An empty range removes it.
    fn set(&mut self, writer: u64, numbers: Range<u64>) {
        let first = Dot {
            writer,
            number: numbers.start,
        };
        if numbers.is_empty() {
            self.ends.remove(&first);
        } else {
            self.ends.insert(first, numbers.end);
        }
        self.changed.push(first);
    }

    /// Adds a persisted range.
    pub(crate) fn restore(&mut self, first: Dot, end: u64) {
        self.ends.insert(first, end);
    }

    pub(crate) fn clear(&mut self) {
        self.changed.extend(std::mem::take(&mut self.ends).keys());
    }

    pub(crate) fn take_changed(&mut self) -> Vec<Dot> {
        std::mem::take(&mut self.changed)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn the_overflow_and_its_persisted_copy_behave_like_a_set(
            edits in prop::collection::vec((any::<bool>(), 0_u64..2, 1_u64..50, 0_u64..9), 0..40),
        ) {
            let mut overflow = Overflow::default();
            let mut rows = BTreeMap::new();
            let mut model = BTreeSet::new();
            for (adds, writer, start, count) in edits {
                let dots = (start..start + count).map(|number| Dot { writer, number });
                if adds {
                    overflow.add(writer, start..start + count);
                    model.extend(dots);
                } else {
                    overflow.remove(writer, &(start..start + count));
                    dots.for_each(|dot| _ = model.remove(&dot));
                }
                for first in overflow.take_changed() {
                    rows.remove(&first);
                    rows.extend(overflow.end_of(first).map(|end| (first, end)));
                }
            }
            prop_assert_eq!(&rows, &*overflow.ends);
            for dot in (0..2).flat_map(|writer| (1..60).map(move |number| Dot { writer, number })) {
                prop_assert_eq!(overflow.has(dot), model.contains(&dot), "{:?}", dot);
            }
        }
    }
}
