//! Nonces that never repeat, and usage counters for each key.
//!
//! AES-GCM is safe only if no two plaintexts share a nonce under the same key. The node's generator
//! cannot guarantee that on its own: a virtual machine that is resumed twice from the same memory
//! image has the same generator state both times. A nonce therefore combines three parts, and is
//! unique if any one of them is:
//!
//! * The generator's next bytes, which differ from one packet to the next.
//! * [`Entropy`], which the driver reads from the operating system for each input, after the input
//!   is fixed. Two clones with the same entropy therefore had the same input, and encrypt the same
//!   plaintext.
//! * A keyed hash of the plaintext, for an operating system that does not notice that it was
//!   resumed and repeats its own random numbers for up to a minute. (The hypervisor notifies Linux
//!   only from version 5.18, and only with `vmgenid`.)

use std::fmt;

use thane_wire::Key;

use crate::api::output_hash::OutputHash;
use crate::util::rng::{Drawn, Seed};
use crate::util::time::Time;

/// Fresh randomness from the operating system, for one input. See [`crate::Node::handle_entropy`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Entropy(pub [u8; 16]);

impl fmt::Debug for Entropy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Entropy(..)")
    }
}

/// Usage counters for one key since the node started.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeyUse {
    /// The key.
    pub key: Key,
    /// The number of packets encrypted with the key.
    pub packets: u64,
    /// The number of streams encrypted with the key.
    pub streams: u64,
    /// When the key was first used.
    pub since: Time,
}

/// Maximum number of keys whose usage is tracked. The least recently used key is evicted first.
const KEYS_MAX: usize = 16;

/// The kind of message being encrypted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Sealed {
    /// A packet, with or without an inner checksum.
    Packet { checksum: bool },
    /// A message on a stream.
    Stream,
}

#[derive(Debug)]
pub(crate) struct Sealing {
    /// The key for hashing plaintexts.
    secret: Seed,
    /// The entropy for the current input.
    entropy: Option<Entropy>,
    /// Whether the driver has ever supplied entropy. If not, the node is running in a simulation or
    /// replaying a recording that predates entropy.
    is_supplied: bool,
    /// The key in use comes last.
    uses: Vec<KeyUse>,
}

impl Sealing {
    pub(crate) fn new(seed: Seed) -> Self {
        Self {
            secret: seed,
            entropy: None,
            is_supplied: false,
            uses: Vec::new(),
        }
    }

    pub(crate) fn supply(&mut self, entropy: Entropy) {
        self.entropy = Some(entropy);
        self.is_supplied = true;
    }

    /// Discards the entropy at the end of an input, since two clones that were identical so far may
    /// diverge from here.
    pub(crate) fn input_over(&mut self) {
        self.entropy = None;
    }

    /// Returns the nonce for a message that is about to be encrypted.
    ///
    /// # Panics
    /// In debug builds, if the driver normally supplies entropy but omitted it for this input.
    pub(crate) fn nonce(&self, drawn: Drawn, what: Sealed, parts: &[impl AsRef<[u8]>]) -> [u8; 12] {
        let Drawn(mut nonce) = drawn;
        let Some(Entropy(entropy)) = self.entropy else {
            debug_assert!(
                !self.is_supplied,
                "a message was encrypted without fresh entropy"
            );
            return nonce;
        };
        let mut hash = OutputHash::default();
        hash.bytes(&self.secret.0);
        hash.word(match what {
            Sealed::Packet { checksum } => u64::from(checksum),
            Sealed::Stream => 2,
        });
        for part in parts {
            hash.bytes(part.as_ref());
        }
        let hash = hash.value().to_le_bytes();
        for (byte, fresh) in nonce.iter_mut().zip(entropy) {
            *byte ^= fresh;
        }
        for (byte, hashed) in nonce.iter_mut().zip(hash) {
            *byte ^= hashed;
        }
        nonce
    }

    /// Mixes entropy into a generated number, so that it differs between clones.
    pub(crate) fn freshen(&self, number: u32) -> u32 {
        number ^ self.fresh().unwrap_or_default()
    }

    /// Returns a number that differs between clones, if there is entropy. The number comes from the
    /// entropy bytes that nonces leave unused.
    pub(crate) fn fresh(&self) -> Option<u32> {
        self.entropy
            .map(|Entropy([.., a, b, c, d])| u32::from_le_bytes([a, b, c, d]))
    }

    pub(crate) fn count(&mut self, key: &Key, what: Sealed, now: Time) {
        if self.uses.last().is_none_or(|last| last.key != *key) {
            self.bring_last(key, now);
        }
        if let Some(used) = self.uses.last_mut() {
            match what {
                Sealed::Packet { .. } => used.packets += 1,
                Sealed::Stream => used.streams += 1,
            }
        }
    }

    /// Makes `key` the most recently used key.
    fn bring_last(&mut self, key: &Key, now: Time) {
        let known = self
            .uses
            .iter()
            .position(|used| used.key == *key)
            .map(|at| self.uses.remove(at));
        if known.is_none() && self.uses.len() == KEYS_MAX {
            self.uses.remove(0);
        }
        self.uses.push(known.unwrap_or_else(|| KeyUse {
            key: key.clone(),
            packets: 0,
            streams: 0,
            since: now,
        }));
    }

    pub(crate) fn uses(&self) -> &[KeyUse] {
        &self.uses
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(number: u8) -> Key {
        Key::new(&[number; 16]).unwrap()
    }

    #[test]
    fn each_part_of_a_nonce_is_enough_to_tell_it_from_another() {
        let sealing = |entropy: u8| {
            let mut sealing = Sealing::new(Seed::from(1));
            sealing.supply(Entropy([entropy; 16]));
            sealing
        };
        let packet = Sealed::Packet { checksum: true };
        let base = sealing(1).nonce(Drawn([0; 12]), packet, &[b"ping"]);
        assert_eq!(base, sealing(1).nonce(Drawn([0; 12]), packet, &[b"ping"]));
        for other in [
            sealing(1).nonce(Drawn([1; 12]), packet, &[b"ping"]),
            sealing(2).nonce(Drawn([0; 12]), packet, &[b"ping"]),
            sealing(1).nonce(Drawn([0; 12]), packet, &[b"pong"]),
            sealing(1).nonce(Drawn([0; 12]), packet, &[b"pi", b"ng"]),
            sealing(1).nonce(
                Drawn([0; 12]),
                Sealed::Packet { checksum: false },
                &[b"ping"],
            ),
            sealing(1).nonce(Drawn([0; 12]), Sealed::Stream, &[b"ping"]),
        ] {
            assert_ne!(base, other);
        }
    }

    #[test]
    #[should_panic(expected = "without fresh entropy")]
    #[cfg(debug_assertions)]
    fn omitting_entropy_panics_in_debug_builds() {
        let mut sealing = Sealing::new(Seed::from(1));
        sealing.supply(Entropy([1; 16]));
        sealing.input_over();
        sealing.nonce(Drawn([0; 12]), Sealed::Stream, &[b"state"]);
    }

    #[test]
    fn a_reused_key_keeps_its_counters_and_the_oldest_key_is_evicted() {
        let mut sealing = Sealing::new(Seed::from(1));
        let packet = Sealed::Packet { checksum: true };
        for number in [1, 1, 2, 1] {
            sealing.count(&key(number), packet, Time::ZERO);
        }
        sealing.count(&key(1), Sealed::Stream, Time::ZERO);
        let counts = |sealing: &Sealing| -> Vec<(Key, u64, u64)> {
            sealing
                .uses()
                .iter()
                .map(|used| (used.key.clone(), used.packets, used.streams))
                .collect()
        };
        assert_eq!(counts(&sealing), [(key(2), 1, 0), (key(1), 3, 1)]);
        for number in 10..10 + KEYS_MAX as u8 {
            sealing.count(&key(number), packet, Time::ZERO);
        }
        assert_eq!(sealing.uses().len(), KEYS_MAX);
        assert!(
            counts(&sealing)
                .iter()
                .all(|(key, ..)| key.as_bytes()[0] >= 10)
        );
    }
}
