//! Random numbers, all derived from one seed.

use std::time::Duration;

use rand_chacha::ChaCha8Rng;
use rand_core::{Rng as _, SeedableRng as _};
use thane_core::{Entropy, Seed};

/// A seeded random number generator. Each purpose has a separate stream, so drawing more numbers
/// for the network, for example, does not change the fault plan.
#[derive(Debug, Clone)]
pub struct SimRng(ChaCha8Rng);

impl SimRng {
    /// Creates the stream for one purpose. `index` distinguishes streams with the same purpose.
    pub fn new(seed: u64, purpose: &'static str, index: u64) -> Self {
        Self(ChaCha8Rng::from_seed(derive(seed, purpose, index)))
    }

    /// A uniformly distributed integer.
    pub fn u64(&mut self) -> u64 {
        self.0.next_u64()
    }

    /// Entropy for a node's next input.
    pub(crate) fn entropy(&mut self) -> Entropy {
        let mut bytes = [0; 16];
        self.0.fill_bytes(&mut bytes);
        Entropy(bytes)
    }

    /// Uniform in `0..n`; 0 for an empty range.
    pub fn below(&mut self, n: usize) -> usize {
        self.below_u64(n as u64) as usize
    }

    fn below_u64(&mut self, n: u64) -> u64 {
        ((u128::from(self.u64()) * u128::from(n)) >> 64) as u64
    }

    /// Uniform in `low..=high`.
    pub fn between(&mut self, low: usize, high: usize) -> usize {
        low + self.below(high.saturating_sub(low) + 1)
    }

    /// A number below `n` that is not `own`.
    pub(crate) fn other_than(&mut self, own: usize, n: usize) -> usize {
        let drawn = self.below(n - 1);
        if drawn < own { drawn } else { drawn + 1 }
    }

    /// Uniform in `[0, 1)`.
    pub fn unit(&mut self) -> f64 {
        (self.u64() >> 11) as f64 / (1u64 << 53) as f64
    }

    /// A sample from the standard normal distribution, using Marsaglia's polar method.
    pub fn normal(&mut self) -> f64 {
        loop {
            let x = 2.0 * self.unit() - 1.0;
            let y = 2.0 * self.unit() - 1.0;
            let square = x * x + y * y;
            if square > 0.0 && square < 1.0 {
                return x * (-2.0 * crate::portable::ln(square) / square).sqrt();
            }
        }
    }

    /// Returns true with this probability. Consumes no randomness for 0 and 1, so disabled faults
    /// cost nothing.
    pub fn chance(&mut self, probability: f64) -> bool {
        if probability <= 0.0 {
            false
        } else if probability >= 1.0 {
            true
        } else {
            self.unit() < probability
        }
    }

    /// A uniformly distributed duration between `low` and `high`.
    pub fn span(&mut self, low: Duration, high: Duration) -> Duration {
        let width = high.saturating_sub(low);
        if width.is_zero() {
            return low;
        }
        low + Duration::from_nanos(self.below_u64(width.as_nanos() as u64))
    }

    /// A random item, or `None` if there are none.
    pub fn pick<'a, T>(&mut self, items: &'a [T]) -> Option<&'a T> {
        items.get(self.below(items.len()))
    }

    /// Picks one of `items`, which must not be empty.
    pub(crate) fn one_of<T: Copy>(&mut self, items: &[T]) -> T {
        items[self.below(items.len())]
    }

    /// Returns `first` with the given probability, and otherwise `second`.
    pub(crate) fn either<T>(&mut self, probability: f64, first: T, second: T) -> T {
        if self.chance(probability) {
            first
        } else {
            second
        }
    }

    /// Draws a duration below `limit`.
    pub(crate) fn up_to(&mut self, limit: Duration) -> Duration {
        self.span(Duration::ZERO, limit)
    }

    /// Keeps `count` random items, in random order.
    pub(crate) fn sample<T>(&mut self, mut items: Vec<T>, count: usize) -> Vec<T> {
        for index in 0..count.min(items.len()) {
            let other = index + self.below(items.len() - index);
            items.swap(index, other);
        }
        items.truncate(count);
        items
    }
}

/// Derives a node's seed from its host and its process number.
pub(crate) fn node_seed(seed: u64, host: u32, life: u32) -> Seed {
    Seed(derive(
        seed,
        "node",
        u64::from(host) << 32 | u64::from(life),
    ))
}

/// Concatenates the seed, index and purpose. The generator does the mixing.
fn derive(seed: u64, purpose: &'static str, index: u64) -> [u8; 32] {
    let mut bytes = [0; 32];
    bytes[..8].copy_from_slice(&seed.to_le_bytes());
    bytes[8..16].copy_from_slice(&index.to_le_bytes());
    let name = purpose.as_bytes();
    assert!(
        name.len() <= 16,
        "the purpose {purpose:?} is longer than 16 bytes"
    );
    bytes[16..16 + name.len()].copy_from_slice(name);
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn streams_repeat_and_differ_by_purpose_and_index() {
        let draw = |purpose, index| SimRng::new(7, purpose, index).u64();
        assert_eq!(draw("network", 0), draw("network", 0));
        assert_ne!(draw("network", 0), draw("plan", 0));
        assert_ne!(draw("network", 0), draw("network", 1));
        assert_ne!(SimRng::new(8, "network", 0).u64(), draw("network", 0));
    }

    #[test]
    fn draws_stay_in_their_ranges() {
        let mut rng = SimRng::new(1, "test", 0);
        let low = Duration::from_millis(3);
        let high = Duration::from_millis(9);
        for _ in 0..1000 {
            assert!((2..=5).contains(&rng.between(2, 5)));
            assert!((low..=high).contains(&rng.span(low, high)));
            assert!((0.0..1.0).contains(&rng.unit()));
        }
        assert_eq!(rng.span(low, low), low);
        assert_eq!(rng.below(0), 0);
        assert!(rng.pick::<u8>(&[]).is_none());
        assert!(!rng.chance(0.0) && rng.chance(1.0));
    }
}
