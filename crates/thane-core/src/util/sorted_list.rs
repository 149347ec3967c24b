//! A sorted list for indexes whose sort keys are stored elsewhere.
//!
//! A `BTreeSet` would need its own copy of each key, and leaves up to half of its memory empty.

use std::iter::{Chain, Copied, Flatten};
use std::slice;

pub(crate) type Iter<'a, T> = Copied<Chain<slice::Iter<'a, T>, Flatten<slice::Iter<'a, Vec<T>>>>>;

/// Maximum length of a chunk. Chunks have this capacity, because allocations of one size do not fragment the heap.
const CHUNK_MAX: usize = 256;

/// Each method finds its position with `is_before`, which must be true for a prefix of the list and false for the rest.
#[derive(Debug, Clone, Default)]
pub(crate) struct SortedList<T> {
    /// No chunk is empty.
    chunks: Vec<Vec<T>>,
    /// The last element of each chunk except the last chunk. Searching these touches far less memory than the chunks.
    bounds: Vec<T>,
    len: usize,
}

impl<T: Copy> SortedList<T> {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Iterates from the position to the end of the list.
    pub(crate) fn from(&self, is_before: impl Fn(T) -> bool) -> Iter<'_, T> {
        let (chunk, at) = self.position(is_before);
        let first = self.chunks.get(chunk).map(|chunk| &chunk[at..]).unwrap_or_default();
        first.iter().chain(self.chunks.get(chunk + 1..).unwrap_or_default().iter().flatten()).copied()
    }

    pub(crate) fn insert(&mut self, element: T, is_before: impl Fn(T) -> bool) {
        self.len += 1;
        let (index, at) = self.position(is_before);
        match self.chunks.get_mut(index) {
            Some(chunk) if chunk.len() < CHUNK_MAX => chunk.insert(at, element),
            Some(chunk) => {
                // A list that is built in order leaves full chunks behind.
                let mut second = Vec::with_capacity(CHUNK_MAX);
                second.extend(chunk.drain(if at == CHUNK_MAX { at } else { CHUNK_MAX / 2 }..));
                match at.checked_sub(chunk.len()) {
                    Some(at) => second.insert(at, element),
                    None => chunk.insert(at, element),
                }
                self.bounds.insert(index, chunk[chunk.len() - 1]);
                self.chunks.insert(index + 1, second);
            }
            None => self.chunks.push(vec![element]),
        }
    }

    /// Removes the element at the position, which must exist.
    pub(crate) fn remove(&mut self, is_before: impl Fn(T) -> bool) -> T {
        self.len -= 1;
        let (index, at) = self.position(is_before);
        let chunk = &mut self.chunks[index];
        let element = chunk.remove(at);
        if chunk.len() < chunk.capacity() / 8 {
            chunk.shrink_to(chunk.capacity() / 4);
        }
        match (chunk.last(), self.bounds.get_mut(index)) {
            (Some(last), Some(bound)) => *bound = *last,
            (Some(_), None) => {}
            (None, Some(_)) => _ = (self.chunks.remove(index), self.bounds.remove(index)),
            (None, None) => _ = (self.chunks.pop(), self.bounds.pop()),
        }
        element
    }

    /// Returns the index of a chunk and an index within it. The end of the list is in the last chunk.
    fn position(&self, is_before: impl Fn(T) -> bool) -> (usize, usize) {
        let Some(last) = self.chunks.last() else { return (0, 0) };
        // Lists are often built in order.
        if is_before(last[last.len() - 1]) {
            return (self.bounds.len(), last.len());
        }
        let index = self.bounds.partition_point(|bound| is_before(*bound));
        (index, self.chunks[index].partition_point(|element| is_before(*element)))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::util::digest::mix;

    #[test]
    fn the_list_agrees_with_a_set() {
        let (mut list, mut model) = (SortedList::default(), BTreeSet::new());
        for step in 0..20_000 {
            let number = mix(step) % 5000;
            if model.insert(number) {
                list.insert(number, |other| other < number);
            } else {
                assert_eq!(Some(list.remove(|other| other < number)), model.take(&number));
            }
            let start = mix(!step) % 5100;
            assert!(list.from(|other| other < start).take(3).eq(model.range(start..).take(3).copied()));
        }
        assert!(list.chunks.len() > 1 && list.len() == model.len());
        assert!(list.from(|_| false).eq(model.iter().copied()));
        for number in model {
            list.remove(|other| other < number);
        }
        assert!(list.chunks.is_empty());
    }
}
