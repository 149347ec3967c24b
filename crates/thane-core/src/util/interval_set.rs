//! Sets of sequence numbers stored as ranges, such as the numbers received from one publisher or
//! writer.

use std::ops::Range;

use thane_wire::DecodeError;
use thane_wire::wire::{Reader, Wire, Writer};

/// Maximum sequence number. No member runs long enough to reach it.
pub(crate) const NUMBER_MAX: u64 = 1 << 56;
/// Maximum number of gaps in one sender's sequence numbers.
pub(crate) const GAPS_MAX: usize = 1024;

/// A sorted list of ranges. Numbers arrive nearly in order, so it stays short.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct IntervalSet(Vec<Range<u64>>);

impl IntervalSet {
    pub(crate) const NONE: Self = Self(Vec::new());

    /// The ranges in ascending order. No two of them touch.
    pub(crate) fn ranges(&self) -> &[Range<u64>] {
        &self.0
    }

    /// One above the highest number; 1 if the set is empty.
    pub(crate) fn end(&self) -> u64 {
        self.0.last().map_or(1, |range| range.end)
    }

    /// The lowest missing number, counting from 1.
    pub(crate) fn first_missing(&self) -> u64 {
        match self.0.first() {
            Some(range) if range.start <= 1 => range.end,
            _ => 1,
        }
    }

    pub(crate) fn has_all(&self, wanted: &Range<u64>) -> bool {
        let range = self.0.get(self.first_beyond(wanted.start));
        wanted.is_empty()
            || range.is_some_and(|range| range.start <= wanted.start && wanted.end <= range.end)
    }

    pub(crate) fn has_any(&self, wanted: &Range<u64>) -> bool {
        let range = self.0.get(self.first_beyond(wanted.start));
        !wanted.is_empty() && range.is_some_and(|range| range.start < wanted.end)
    }

    /// The index of the first range that ends above `number`.
    fn first_beyond(&self, number: u64) -> usize {
        self.0
            .partition_point(|range: &Range<u64>| range.end <= number)
    }

    pub(crate) fn add(&mut self, new: Range<u64>) {
        if new.is_empty() {
            return;
        }
        let from = self
            .0
            .partition_point(|range: &Range<u64>| range.end < new.start);
        let until = self
            .0
            .partition_point(|range: &Range<u64>| range.start <= new.end);
        let mut whole = new;
        for range in &self.0[from..until] {
            whole = whole.start.min(range.start)..whole.end.max(range.end);
        }
        self.0.splice(from..until, [whole]);
    }

    /// Removes the lowest range.
    pub(crate) fn remove_first(&mut self) -> Option<Range<u64>> {
        (!self.0.is_empty()).then(|| self.0.remove(0))
    }

    /// Removes the lowest ranges until at most `count` remain, and returns them.
    pub(crate) fn keep_last(&mut self, count: usize) -> Vec<Range<u64>> {
        let kept = self.0.split_off(self.0.len().saturating_sub(count));
        std::mem::replace(&mut self.0, kept)
    }

    /// Returns the numbers in this set that are not in `other`.
    pub(crate) fn without(&self, other: &Self) -> Vec<Range<u64>> {
        let mut left = Vec::new();
        for range in &self.0 {
            let mut at = range.start;
            let taken = other.0[other.first_beyond(range.start)..].iter();
            for taken in taken.take_while(|taken| taken.start < range.end) {
                if taken.start > at {
                    left.push(at..taken.start);
                }
                at = at.max(taken.end);
            }
            if at < range.end {
                left.push(at..range.end);
            }
        }
        left
    }
}

/// Encoded as a flat list with the start and end of each range.
impl Wire for IntervalSet {
    fn write(&self, w: &mut Writer<'_>) {
        w.array(2 * self.0.len());
        for range in &self.0 {
            w.uint(range.start).uint(range.end);
        }
    }

    fn read(r: &mut Reader<'_>, field: &'static str) -> Result<Self, DecodeError> {
        let count = r.array(field)?.unwrap_or_default();
        if count > 2 * GAPS_MAX + 2 {
            let found = count as u64;
            let limit = 2 * GAPS_MAX as u64 + 2;
            return Err(DecodeError::TooLarge {
                what: "message numbers",
                found,
                limit,
            });
        }
        let bounds: Vec<u64> = (0..count)
            .map(|_| r.u64(field))
            .collect::<Result<_, DecodeError>>()?;
        let (pairs, rest): (&[[u64; 2]], &[u64]) = bounds.as_chunks::<2>();
        let is_in_order: bool = bounds.windows(2).all(|pair| pair[0] < pair[1]);
        let is_too_high = bounds.last().is_some_and(|end| *end > NUMBER_MAX);
        if !rest.is_empty() || !is_in_order || is_too_high || bounds.first() == Some(&0) {
            return Err(DecodeError::Malformed(
                "message numbers are not valid ranges",
            ));
        }
        Ok(pairs.iter().map(|[start, end]| *start..*end).collect())
    }
}

impl FromIterator<Range<u64>> for IntervalSet {
    fn from_iter<T: IntoIterator<Item = Range<u64>>>(ranges: T) -> Self {
        let mut numbers = Self::default();
        for range in ranges {
            numbers.add(range);
        }
        numbers
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn an_interval_set_behaves_like_a_set(
            ours in prop::collection::vec((1_u64..60, 0_u64..9), 0..12),
            theirs in prop::collection::vec((1_u64..60, 0_u64..9), 0..12),
        ) {
            let ranges = |pairs: &[(u64, u64)]| pairs.iter().map(|(at, count)| *at..at + count).collect::<Vec<_>>();
            let ours = ranges(&ours);
            let theirs = ranges(&theirs);
            let set = |ranges: &[Range<u64>]| ranges.iter().cloned().flatten().collect::<BTreeSet<u64>>();
            let numbers: IntervalSet = ours.iter().cloned().collect();
            let others: IntervalSet = theirs.iter().cloned().collect();
            prop_assert_eq!(set(numbers.ranges()), set(&ours));
            prop_assert!(numbers.ranges().windows(2).all(|pair| pair[0].end < pair[1].start));
            let left = set(&ours).difference(&set(&theirs)).copied().collect();
            prop_assert_eq!(set(&numbers.without(&others)), left);
            prop_assert_eq!(numbers.first_missing(), (1..100).find(|number| !set(&ours).contains(number)).unwrap());
            for range in &theirs {
                prop_assert_eq!(numbers.has_all(range), range.clone().all(|number| set(&ours).contains(&number)));
                prop_assert_eq!(numbers.has_any(range), range.clone().any(|number| set(&ours).contains(&number)));
            }
        }
    }
}
