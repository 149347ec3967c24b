//! An open-addressed hash table from member names to member IDs.
//!
//! A node looks up a name for every message, so a lookup should touch as little memory as possible.
//! Each four-byte slot holds a member ID and eleven bits of the name's hash, which rule out nearly
//! all other names without reading them. Linear probing usually keeps a lookup within one cache
//! line. The names themselves are stored with the members.
//!
//! The hash is keyed by the node's seed, so an attacker who does not know the seed cannot choose
//! colliding names. Slot order is never exposed, so the key does not affect behavior.

use crate::util::member_id::MemberId;
use crate::util::rng::Seed;

/// Number of bits in a slot for the member ID, which is stored plus one so that zero means empty.
/// Large enough for [`crate::util::member_id::MEMBERS_MAX`].
const ID_BITS: u32 = 21;
const ID_MASK: u32 = (1 << ID_BITS) - 1;
/// Minimum number of slots in a non-empty index.
const SLOTS_MIN: usize = 16;

const _: () = assert!(crate::util::member_id::MEMBERS_MAX < ID_MASK as usize);

/// A map from names to members. The caller supplies a function that returns a member's name.
#[derive(Debug)]
pub(crate) struct NameIndex {
    key: [u64; 2],
    /// The length is zero or a power of two, and at least a quarter of the slots are empty.
    slots: Vec<u32>,
    len: usize,
}

impl NameIndex {
    /// Creates an empty index whose hash key is derived from `seed`.
    pub(crate) fn new(seed: Seed) -> Self {
        let (words, _) = seed.0.as_chunks::<8>();
        let [a, b, c, d] = [0, 1, 2, 3].map(|at| u64::from_le_bytes(words[at]));
        // An odd multiplier loses no bits, and the constants keep a mostly zero seed from producing
        // a weak key.
        let key = [
            a ^ c.rotate_left(32) ^ 0x9e37_79b9_7f4a_7c15,
            (b ^ d ^ 0xa076_1d64_78bd_642f) | 1,
        ];
        Self {
            key,
            slots: Vec::new(),
            len: 0,
        }
    }

    pub(crate) fn find<'a>(
        &self,
        name: &str,
        name_of: impl Fn(MemberId) -> &'a str,
    ) -> Option<MemberId> {
        if self.len == 0 {
            return None;
        }
        let hash = self.hash(name.as_bytes());
        let mask = self.slots.len() - 1;
        let mut at = self.home(hash);
        loop {
            let slot = self.slots[at];
            if slot == 0 {
                return None;
            }
            if slot & !ID_MASK == tag(hash) {
                let id = member(slot);
                if name_of(id) == name {
                    return Some(id);
                }
            }
            at = (at + 1) & mask;
        }
    }

    /// Returns the members that these names most likely refer to.
    ///
    /// The lookups are independent of each other, so their memory accesses can overlap.
    pub(crate) fn likely<'a>(&self, names: impl Iterator<Item = &'a str>) -> Vec<MemberId> {
        if self.len == 0 {
            Vec::new()
        } else {
            names
                .filter_map(|name| {
                    let hash = self.hash(name.as_bytes());
                    let slot = self.slots[self.home(hash)];
                    (slot != 0 && slot & !ID_MASK == tag(hash)).then(|| member(slot))
                })
                .collect()
        }
    }

    /// Adds a member whose name is not yet in the index. `name_of` must already know the member.
    pub(crate) fn insert<'a>(
        &mut self,
        name: &str,
        id: MemberId,
        name_of: impl Fn(MemberId) -> &'a str,
    ) {
        if (self.len + 1) * 4 > self.slots.len() * 3 {
            self.grow(self.slots.len() * 2, name_of);
        }
        self.put(name, id);
        self.len += 1;
    }

    /// Reserves capacity for `members` in total, to avoid growing repeatedly.
    pub(crate) fn expect<'a>(&mut self, members: usize, name_of: impl Fn(MemberId) -> &'a str) {
        let slots = (members * 4).div_ceil(3).next_power_of_two();
        if slots > self.slots.len() && slots > SLOTS_MIN {
            self.grow(slots, name_of);
        }
    }

    fn put(&mut self, name: &str, id: MemberId) {
        let hash = self.hash(name.as_bytes());
        let mask = self.slots.len() - 1;
        let mut at = self.home(hash);
        while self.slots[at] != 0 {
            at = (at + 1) & mask;
        }
        self.slots[at] = tag(hash) | (id.0 + 1);
    }

    fn grow<'a>(&mut self, slots: usize, name_of: impl Fn(MemberId) -> &'a str) {
        let slots = slots.max(SLOTS_MIN);
        let old = std::mem::replace(&mut self.slots, vec![0; slots]);
        for slot in old.into_iter().filter(|slot| *slot != 0) {
            self.put(name_of(member(slot)), member(slot));
        }
    }

    /// Removes a member. `name_of` must still know every member, including this one.
    pub(crate) fn remove<'a>(&mut self, id: MemberId, name_of: impl Fn(MemberId) -> &'a str) {
        let mask = self.slots.len() - 1;
        let mut hole = self.home(self.hash(name_of(id).as_bytes()));
        while member(self.slots[hole]) != id {
            assert_ne!(
                self.slots[hole], 0,
                "invariant: the member being removed is in the index"
            );
            hole = (hole + 1) & mask;
        }
        // Backward-shift deletion: move later entries into the hole, unless the hole is before
        // their home slot.
        let mut at = hole;
        loop {
            at = (at + 1) & mask;
            let slot = self.slots[at];
            if slot == 0 {
                break;
            }
            let home = self.home(self.hash(name_of(member(slot)).as_bytes()));
            if at.wrapping_sub(home) & mask >= at.wrapping_sub(hole) & mask {
                self.slots[hole] = slot;
                hole = at;
            }
        }
        self.slots[hole] = 0;
        self.len -= 1;
    }

    /// Removes all members and frees the memory.
    pub(crate) fn clear(&mut self) {
        self.slots = Vec::new();
        self.len = 0;
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// The first slot to probe.
    fn home(&self, hash: u64) -> usize {
        (hash >> 32) as usize & (self.slots.len() - 1)
    }

    /// The keyed hash that the index uses.
    pub(crate) fn hash(&self, bytes: &[u8]) -> u64 {
        let [start, factor] = self.key;
        let mut hash = start ^ bytes.len() as u64;
        let (words, rest) = bytes.as_chunks::<8>();
        for word in words {
            hash = fold(hash ^ u64::from_le_bytes(*word), factor);
        }
        let mut last = [0; 8];
        last[..rest.len()].copy_from_slice(rest);
        fold(fold(hash ^ u64::from_le_bytes(last), factor), start | 1)
    }
}

/// Multiplies, then XORs the two halves of the product.
fn fold(a: u64, b: u64) -> u64 {
    let wide = u128::from(a) * u128::from(b);
    (wide >> 64) as u64 ^ wide as u64
}

/// The bits of a slot that distinguish names.
fn tag(hash: u64) -> u32 {
    (hash as u32) << ID_BITS
}

/// The member in a slot. An empty slot yields an ID that no member has.
fn member(slot: u32) -> MemberId {
    MemberId((slot & ID_MASK).wrapping_sub(1))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::util::rng::Rng;

    #[test]
    fn the_index_behaves_like_a_map() {
        let mut rng = Rng::new(Seed::from(4));
        let mut index = NameIndex::new(Seed::from(3));
        let names: Vec<String> = (0..300).map(|number| format!("node-{number}")).collect();
        let name_of = |id: MemberId| names[id.0 as usize].as_str();
        let mut model: BTreeMap<&str, MemberId> = BTreeMap::new();
        for _ in 0..20_000 {
            let number = rng.below(names.len());
            let name = names[number].as_str();
            let id = MemberId(number as u32);
            assert_eq!(index.find(name, name_of), model.get(name).copied());
            // Alternate between a mostly full and a mostly empty index.
            if model.contains_key(name) {
                model.remove(name);
                index.remove(id, name_of);
            } else {
                model.insert(name, id);
                index.insert(name, id, name_of);
            }
            assert_eq!(index.len(), model.len());
        }
        for (number, name) in names.iter().enumerate() {
            let expected = model.get(name.as_str()).map(|_| MemberId(number as u32));
            assert_eq!(index.find(name, name_of), expected, "{name}");
        }
    }

    #[test]
    fn the_key_decides_which_names_collide() {
        let hashes = |seed: u64| {
            let index = NameIndex::new(Seed::from(seed));
            ["a", "b", "node-1", "node-10", "", "\0"].map(|name| index.hash(name.as_bytes()))
        };
        let one = hashes(1);
        let other = hashes(2);
        assert_eq!(one, hashes(1));
        for at in 0..one.len() {
            assert_ne!(one[at], other[at]);
            assert!(
                one[at + 1..].iter().all(|hash| *hash != one[at]),
                "a small set of names has no collisions"
            );
        }
    }
}
