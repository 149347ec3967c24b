//! Pseudorandom values that are identical on every machine. Tests pin message encodings by hashing
//! many of them.

use std::fmt::Debug;
use std::sync::Arc;

use bytes::Bytes;
use thane_wire::DecodeError;

use crate::util::digest::mix;
use crate::util::interval_set::IntervalSet;

/// Number of values encoded for each type.
const VALUES: usize = 4_000;

#[derive(Debug)]
pub(crate) struct Drawn(u64);

impl Drawn {
    /// Favors small numbers, which are the common case and take fewer bytes.
    pub(crate) fn number(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let number = mix(self.0);
        number >> (number % 64)
    }

    pub(crate) fn below(&mut self, end: u64) -> u64 {
        self.number() % end
    }

    pub(crate) fn flag(&mut self) -> bool {
        self.below(2) == 0
    }

    pub(crate) fn one_of<T: Clone>(&mut self, all: &[T]) -> T {
        all[self.below(all.len() as u64) as usize].clone()
    }

    pub(crate) fn text(&mut self) -> String {
        let count = if self.below(50) == 0 {
            80
        } else {
            self.below(9)
        };
        (0..=count)
            .map(|_| self.one_of(&['a', 'Z', '0', '-', 'é', '漢']))
            .collect()
    }

    pub(crate) fn name(&mut self) -> Arc<str> {
        self.text().into()
    }

    pub(crate) fn bytes(&mut self) -> Bytes {
        let count = if self.below(50) == 0 {
            300
        } else {
            self.below(9)
        };
        (0..count).map(|_| self.number() as u8).collect()
    }

    pub(crate) fn array<const N: usize>(&mut self) -> [u8; N] {
        std::array::from_fn(|_| self.number() as u8)
    }

    pub(crate) fn list<T>(&mut self, mut one: impl FnMut(&mut Self) -> T) -> Vec<T> {
        (0..self.below(4)).map(|_| one(self)).collect()
    }

    pub(crate) fn option<T>(&mut self, one: impl FnOnce(&mut Self) -> T) -> Option<T> {
        self.flag().then(|| one(self))
    }

    pub(crate) fn intervals(&mut self) -> IntervalSet {
        let starts = self.list(|drawn| 1 + drawn.below(1 << 50));
        starts
            .into_iter()
            .map(|start| start..start + 1 + self.below(99))
            .collect()
    }
}

/// Returns the FNV-1a hash of many encoded values, and asserts that each value round-trips.
pub(crate) fn hash_of<T: Debug + PartialEq>(
    draw: impl Fn(&mut Drawn) -> T,
    write: impl Fn(&T) -> Bytes,
    read: impl Fn(&Bytes) -> Result<T, DecodeError>,
) -> u64 {
    let mut drawn = Drawn(1);
    (0..VALUES).fold(0xcbf2_9ce4_8422_2325, |sum, _| {
        let value = draw(&mut drawn);
        let bytes = write(&value);
        let sum = bytes.iter().fold(sum, |sum, byte| {
            (sum ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
        });
        assert_eq!(read(&bytes), Ok(value));
        sum
    })
}
