//! A sorted list for indexes whose sort keys are stored elsewhere.
//!
//! A `BTreeSet` would need its own copy of each key, and leaves up to half of its memory empty.

use std::ops::Range;

/// Maximum length of a chunk.
const CHUNK_MAX: usize = 256;
/// The distance between the elements that [`SortedList::tagged`] samples.
const STRIDE: usize = 16;

/// Each method finds its position with `is_before`, which must be true for a prefix of the list and
/// false for the rest.
#[derive(Debug, Clone, Default)]
pub(crate) struct SortedList<T> {
    /// A slot of [`CHUNK_MAX`] elements for each chunk, in any order. The last slot may be shorter.
    /// Unlike thousands of small buffers, one large buffer is returned to the operating system when
    /// it shrinks.
    slots: Vec<T>,
    /// The used part of each slot, in the order of the list. No chunk is empty.
    chunks: Vec<Range<usize>>,
    /// The last element of each chunk. Searching these touches far less memory than the chunks.
    bounds: Vec<T>,
    len: usize,
}

impl<T: Copy> SortedList<T> {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Iterates from the position to the end of the list.
    pub(crate) fn from(&self, is_before: impl Fn(T) -> bool) -> Iter<'_, T> {
        let Some((index, at)) = self.position(is_before) else {
            return Iter {
                list: self,
                index: 0,
                rest: 0..0,
            };
        };
        Iter {
            list: self,
            index,
            rest: at..self.chunks[index].end,
        }
    }

    pub(crate) fn insert(&mut self, element: T, is_before: impl Fn(T) -> bool) {
        match self.position(&is_before) {
            Some((index, at)) if self.chunks[index].len() < CHUNK_MAX => {
                let end = self.chunks[index].end;
                self.copy(at..end, at + 1);
                self.slots[at] = element;
                self.set_end(index, end + 1);
            }
            Some((index, at)) if at < self.chunks[index].end => {
                self.split(index);
                return self.insert(element, is_before);
            }
            // A list that is built in order leaves full chunks behind.
            _ => {
                let start = self.slots_end();
                self.slots.resize(start + 1, element);
                self.chunks.push(start..start + 1);
                self.bounds.push(element);
            }
        }
        self.len += 1;
    }

    /// Removes the element at the position, which must exist.
    pub(crate) fn remove(&mut self, is_before: impl Fn(T) -> bool) -> T {
        let (index, at) = self
            .position(is_before)
            .expect("invariant: the element exists");
        let element = self.slots[at];
        let Range { start, end } = self.chunks[index].clone();
        self.len -= 1;
        if end - start == 1 {
            self.release(index);
        } else {
            self.copy(at + 1..end, at);
            self.set_end(index, end - 1);
        }
        self.merge_if_sparse(index);
        self.merge_if_sparse(index.saturating_sub(1));
        element
    }

    /// Returns the index of a chunk and an index into the slots, unless the list is empty. The end
    /// of the list is in the last chunk.
    fn position(&self, is_before: impl Fn(T) -> bool) -> Option<(usize, usize)> {
        // Lists are often built in order.
        if is_before(*self.bounds.last()?) {
            return Some((self.chunks.len() - 1, self.chunks.last()?.end));
        }
        let index = self.bounds.partition_point(|bound| is_before(*bound));
        let chunk = self.chunks[index].clone();
        Some((
            index,
            chunk.start + self.slots[chunk].partition_point(|element| is_before(*element)),
        ))
    }

    fn split(&mut self, index: usize) {
        let end = self.chunks[index].end;
        let start = self.slots_end();
        self.copy(end - CHUNK_MAX / 2..end, start);
        self.chunks.insert(index + 1, start..start + CHUNK_MAX / 2);
        self.bounds.insert(index + 1, self.bounds[index]);
        self.set_end(index, end - CHUNK_MAX / 2);
    }

    /// Appends the next chunk to this chunk if together they fill at most half a slot.
    fn merge_if_sparse(&mut self, index: usize) {
        if let Some([first, second]) = self.chunks.get(index..index + 2)
            && first.len() + second.len() <= CHUNK_MAX / 2
        {
            let end = first.end + second.len();
            self.copy(second.clone(), first.end);
            self.set_end(index, end);
            self.release(index + 1);
        }
    }

    /// Drops a chunk, and moves the contents of the last slot into the vacant one.
    fn release(&mut self, index: usize) {
        self.bounds.remove(index);
        let vacant = self.chunks.remove(index).start;
        let last = self.slots_end();
        if let Some(chunk) = self.chunks.iter_mut().rfind(|chunk| chunk.start == last) {
            self.slots.copy_within(chunk.clone(), vacant);
            *chunk = vacant..vacant + chunk.len();
        }
        self.slots.truncate(last);
        if last < self.slots.capacity() / 4 {
            self.slots.shrink_to(2 * last);
        }
    }

    fn slots_end(&self) -> usize {
        self.chunks.len() * CHUNK_MAX
    }

    /// Copies elements, and extends the slots if necessary.
    fn copy(&mut self, source: Range<usize>, to: usize) {
        self.slots
            .resize(self.slots.len().max(to + source.len()), self.slots[0]);
        self.slots.copy_within(source, to);
    }

    fn set_end(&mut self, index: usize, end: usize) {
        self.chunks[index].end = end;
        self.bounds[index] = self.slots[end - 1];
    }
}

impl<T: Copy> SortedList<(u32, T)> {
    /// Iterates over the values with this tag, in a list that is ordered by tag first.
    pub(crate) fn tagged(&self, tag: u32) -> impl Iterator<Item = T> {
        let index = self.bounds.partition_point(|(other, _)| *other < tag);
        let Range { start, end } = self.chunks.get(index).cloned().unwrap_or_default();
        // A chunk is rarely cached. A binary search would wait for one cache line after another,
        // whereas these loads overlap.
        let (strides, _) = self.slots[start..end].as_chunks::<STRIDE>();
        let earlier = strides.iter().filter(|stride| stride[STRIDE - 1].0 < tag);
        let skipped = STRIDE * earlier.count();
        let rest = Iter {
            list: self,
            index,
            rest: start + skipped..end,
        };
        rest.skip_while(move |(other, _)| *other < tag)
            .map_while(move |(other, value)| (other == tag).then_some(value))
    }
}

#[derive(Debug)]
pub(crate) struct Iter<'a, T> {
    list: &'a SortedList<T>,
    index: usize,
    /// The remainder of the chunk at `index`.
    rest: Range<usize>,
}

impl<T: Copy> Iterator for Iter<'_, T> {
    type Item = T;

    fn next(&mut self) -> Option<T> {
        if self.rest.is_empty() {
            self.rest = self.list.chunks.get(self.index + 1)?.clone();
            self.index += 1;
        }
        self.rest.next().map(|at| self.list.slots[at])
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::util::digest::mix;

    #[test]
    fn the_list_agrees_with_a_set() {
        let mut list = SortedList::default();
        let mut model = BTreeSet::new();
        for step in 0..20_000 {
            let number = mix(step) % 5000;
            if model.insert(number) {
                list.insert(number, |other| other < number);
            } else {
                assert_eq!(
                    Some(list.remove(|other| other < number)),
                    model.take(&number)
                );
            }
            let start = mix(!step) % 5100;
            assert!(
                list.from(|other| other < start)
                    .take(3)
                    .eq(model.range(start..).take(3).copied())
            );
        }
        assert!(list.chunks.len() > 1 && list.len() == model.len());
        assert!(list.from(|_| false).eq(model.iter().copied()));
    }

    #[test]
    fn a_tag_finds_all_its_values_even_across_chunks() {
        for tags in [3, 40, 5000] {
            let mut list = SortedList::default();
            let mut model = BTreeSet::new();
            assert_eq!(list.tagged(0).next(), None);
            for entry in (0..3000).map(|value| ((mix(value) % tags) as u32 * 2, value)) {
                list.insert(entry, |other| other < entry);
                model.insert(entry);
            }
            for tag in 0..=2 * tags as u32 {
                assert!(
                    list.tagged(tag)
                        .eq(model.range((tag, 0)..(tag + 1, 0)).map(|(_, value)| *value))
                );
            }
        }
    }

    #[test]
    fn memory_follows_the_length_whatever_the_order_of_changes() {
        let orders: [fn(u64) -> u64; 3] = [|number| number, |number| !number, mix];
        for (inserted, removed) in orders
            .into_iter()
            .flat_map(|first| orders.map(|second| (first, second)))
        {
            let mut list = SortedList::default();
            let mut numbers = (0..5000).collect::<Vec<_>>();
            numbers.sort_by_key(|number| inserted(*number));
            for &number in &numbers {
                list.insert(number, |other| other < number);
            }
            assert!(list.from(|_| false).eq(0..5000));
            numbers.sort_by_key(|number| removed(*number));
            for number in numbers {
                assert_eq!(list.remove(|other| other < number), number);
                assert!(list.slots.len() <= 4 * list.len() + CHUNK_MAX);
            }
            assert_eq!(list.slots.capacity(), 0);
        }
    }
}
