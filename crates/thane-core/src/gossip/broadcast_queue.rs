//! Messages waiting to be gossiped, each a limited number of times.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Deref;
use std::sync::Arc;

use crate::api::output::OpId;
use crate::util::member_id::MemberId;
use crate::util::name_index::NameIndex;
use crate::util::rng::Seed;

/// Maximum number of slots that an empty queue retains.
const SLOTS_RETAINED: usize = 64;

/// Overhead of each part of a compound message, in bytes.
pub(crate) const PART_BYTES: usize = 2;

/// A queued message, shared by all nodes in a process that queue it.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Message {
    /// The subject of a statement, which replaces any older statement about the same member. `None`
    /// for a message that replaces nothing.
    about: Option<Arc<str>>,
    bytes: Box<[u8]>,
}

impl Message {
    pub(crate) fn new(about: Option<&Arc<str>>, bytes: &[u8]) -> Arc<Self> {
        Arc::new(Self {
            about: about.cloned(),
            bytes: bytes.into(),
        })
    }

    /// Returns whether this message has the given kind and bytes. Statements with equal bytes are
    /// about the same member.
    pub(crate) fn is(&self, is_statement: bool, bytes: &[u8]) -> bool {
        self.about.is_some() == is_statement && *self.bytes == *bytes
    }
}

impl Deref for Message {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.bytes
    }
}

impl AsRef<[u8]> for Message {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// A queue that returns its messages least transmitted first, then longest first, then newest
/// first. (memberlist: `queue.go`, `TransmitLimitedQueue`. Unlike in memberlist, the numbers that
/// order messages by age are never reset.)
///
/// A member that joins a large cluster queues a message about each member, so entries are kept
/// small: 24 bytes, plus four in the ordering.
#[derive(Debug)]
pub(crate) struct BroadcastQueue {
    /// Entries by their slot.
    entries: Vec<Option<Entry>>,
    free: Vec<u32>,
    /// The slots of messages with the same transmit count and length, oldest first. No list is
    /// empty.
    order: BTreeMap<Rank, VecDeque<u32>>,
    /// Maps names to the slots of statements, which stand in for member IDs.
    by_name: NameIndex,
    next_number: u64,
    /// The slot of the newest message, until copies of it are reserved.
    latest: Option<u32>,
    /// Commands waiting for a message, by message number. Usually small.
    ops: BTreeMap<u64, OpId>,
    /// Escorts, by message number. An escort is sent before and after its message in the same
    /// packet. Usually small.
    escorts: BTreeMap<u64, Arc<Message>>,
    /// The numbers of messages that originated on this node. Usually small.
    ours: BTreeSet<u64>,
    /// Commands whose message reached its transmit limit, was replaced or was pruned, in the order
    /// that happened.
    finished: Vec<OpId>,
    /// The slots in the packet being filled. Empty between packets.
    taken: Vec<u32>,
}

/// Selects messages by origin.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Whose {
    /// Only messages that originated on this node.
    Ours,
    /// All messages.
    Anybodys,
}

/// The rank of a message. Messages of equal rank are ordered by age.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    transmits: u32,
    length: Reverse<usize>,
}

#[derive(Debug)]
struct Entry {
    message: Arc<Message>,
    /// A sequence number, counted from the queue's first message.
    number: u64,
    transmits: u32,
    /// The size in bytes of all parts, excluding the packet overhead of the first part.
    length: u32,
}

const _: () = assert!(size_of::<Option<Entry>>() <= 24);

impl Entry {
    fn rank(&self) -> Rank {
        Rank {
            transmits: self.transmits,
            length: Reverse(self.length as usize),
        }
    }

    fn parts(&self) -> usize {
        if self.length as usize > self.message.len() {
            3
        } else {
            1
        }
    }
}

impl BroadcastQueue {
    /// Creates an empty queue. `seed` keys the name hash.
    pub(crate) fn new(seed: Seed) -> Self {
        Self {
            entries: Vec::new(),
            free: Vec::new(),
            order: BTreeMap::new(),
            by_name: NameIndex::new(seed),
            next_number: 0,
            latest: None,
            ops: BTreeMap::new(),
            escorts: BTreeMap::new(),
            ours: BTreeSet::new(),
            finished: Vec::new(),
            taken: Vec::new(),
        }
    }

    /// Queues a message. A statement replaces any older statement about the same member.
    ///
    /// An `escort` is a second message that receivers need in order to interpret this message
    /// correctly. The escort is sent both before and after the message in every packet, because
    /// memberlist may process a packet's parts in reverse order.
    pub(crate) fn queue(
        &mut self,
        message: Arc<Message>,
        escort: Option<Arc<Message>>,
        op: Option<OpId>,
    ) {
        let Some(name) = message.about.clone() else {
            self.insert(message, escort, op);
            return;
        };
        if let Some(old) = self
            .by_name
            .find(&name, |slot| name_in(&self.entries, slot))
        {
            self.remove(old.0);
        }
        let slot = self.insert(message, escort, op);
        let entries = &self.entries;
        self.by_name
            .insert(&name, MemberId(slot), |slot| name_in(entries, slot));
    }

    /// Queues a message that originates on this node.
    pub(crate) fn queue_ours(&mut self, message: Arc<Message>) {
        let slot = self.insert(message, None, None);
        let number = self.entry(slot).number;
        self.ours.insert(number);
    }

    /// The number of queued messages that originated on this node.
    pub(crate) fn ours(&self) -> usize {
        self.ours.len()
    }

    /// Removes the messages that originated on this node.
    pub(crate) fn remove_ours(&mut self) {
        self.take_oldest(Whose::Ours, usize::MAX, self.ours());
    }

    /// The size of this node's messages, in bytes. It visits every queued message.
    pub(crate) fn our_bytes(&self) -> u64 {
        let entries = self.entries.iter().flatten();
        let ours = entries.filter(|entry| self.ours.contains(&entry.number));
        ours.map(|entry| u64::from(entry.length)).sum()
    }

    /// Removes the queued statement about `name`, if any.
    pub(crate) fn withdraw(&mut self, name: &str) {
        if let Some(slot) = self.by_name.find(name, |slot| name_in(&self.entries, slot)) {
            self.remove(slot.0);
        }
    }

    /// Attaches an escort to the queued statement about `name`, if there is one and it has no
    /// escort yet.
    pub(crate) fn escort(&mut self, name: &str, escort: Arc<Message>) {
        let Some(slot) = self.by_name.find(name, |slot| name_in(&self.entries, slot)) else {
            return;
        };
        if self.entry(slot.0).parts() > 1 {
            return;
        }
        self.leave_order(slot.0);
        let Some(entry) = self.entries[slot.0 as usize].as_mut() else {
            return;
        };
        entry.length += escort_bytes(&escort);
        let number = entry.number;
        let rank = entry.rank();
        self.escorts.insert(number, escort);
        self.enter_order(slot.0, number, rank);
    }

    /// Returns the parts of the newest message if it is unsent, and counts `copies` transmissions.
    pub(crate) fn reserve_latest(&mut self, copies: u32) -> Option<Vec<Arc<Message>>> {
        let slot = self.latest.take()?;
        self.entries
            .get(slot as usize)?
            .as_ref()
            .filter(|entry| entry.transmits == 0)?;
        self.leave_order(slot);
        self.entries[slot as usize].as_mut()?.transmits = copies;
        let entry = self.entry(slot);
        let escort = self.escorts.get(&entry.number);
        let parts = escort
            .into_iter()
            .chain([&entry.message])
            .chain(escort)
            .cloned()
            .collect();
        self.enter_order(slot, entry.number, entry.rank());
        Some(parts)
    }

    fn entry(&self, slot: u32) -> &Entry {
        self.entries[slot as usize]
            .as_ref()
            .expect("invariant: every ordered slot has an entry")
    }

    fn insert(
        &mut self,
        message: Arc<Message>,
        escort: Option<Arc<Message>>,
        op: Option<OpId>,
    ) -> u32 {
        let number = self.next_number;
        self.next_number += 1;
        if let Some(op) = op {
            self.ops.insert(number, op);
        }
        let mut length = message.len() as u32;
        if let Some(escort) = escort {
            length += escort_bytes(&escort);
            self.escorts.insert(number, escort);
        }
        let entry = Entry {
            message,
            number,
            transmits: 0,
            length,
        };
        let rank = entry.rank();
        let slot = self.free.pop().unwrap_or_else(|| {
            if self.entries.len() == self.entries.capacity() {
                // Grow by less than double, because a large cluster fills many of these at the same
                // time.
                self.entries.reserve_exact(self.entries.len() / 4 + 4);
            }
            self.entries.push(None);
            (self.entries.len() - 1) as u32
        });
        self.entries[slot as usize] = Some(entry);
        self.latest = Some(slot);
        self.enter_order(slot, number, rank);
        slot
    }

    fn enter_order(&mut self, slot: u32, number: u64, rank: Rank) {
        let list = self.order.entry(rank).or_default();
        // The message is usually the newest or oldest of its rank, and a binary search would cause
        // cache misses.
        let is_older = |other: &u32| number_in(&self.entries, *other) < number;
        if list.back().is_none_or(is_older) {
            list.push_back(slot);
        } else if !list.front().is_some_and(is_older) {
            list.push_front(slot);
        } else {
            list.insert(list.partition_point(is_older), slot);
        }
    }

    fn leave_order(&mut self, slot: u32) {
        let rank = self.entry(slot).rank();
        let number = self.entry(slot).number;
        if let Some(list) = self.order.get_mut(&rank) {
            let at = list.partition_point(|other| number_in(&self.entries, *other) < number);
            debug_assert_eq!(list.get(at), Some(&slot), "every entry is in the ordering");
            list.remove(at);
            if list.is_empty() {
                self.order.remove(&rank);
            }
        }
    }

    fn remove(&mut self, slot: u32) {
        self.leave_order(slot);
        self.drop_entry(slot);
    }

    /// Removes an entry that is no longer in the ordering.
    fn drop_entry(&mut self, slot: u32) {
        if self.entries[slot as usize]
            .as_ref()
            .is_some_and(|entry| entry.message.about.is_some())
        {
            let entries = &self.entries;
            self.by_name
                .remove(MemberId(slot), |slot| name_in(entries, slot));
        }
        if let Some(entry) = self.entries[slot as usize].take() {
            self.free.push(slot);
            if !self.ops.is_empty() {
                self.finished.extend(self.ops.remove(&entry.number));
            }
            if entry.parts() > 1 {
                self.escorts.remove(&entry.number);
            }
            if !self.ours.is_empty() {
                self.ours.remove(&entry.number);
            }
        }
        if self.is_empty() && self.entries.len() > SLOTS_RETAINED {
            // Release the memory used by a burst of updates.
            self.entries = Vec::new();
            self.free = Vec::new();
            self.order = BTreeMap::new();
            self.by_name.clear();
        }
    }

    /// Appends messages to `out` until it reaches `room` bytes or `parts_max` messages, charging
    /// `overhead` bytes per message. Each counts as one transmission. Returns the number of bytes
    /// used.
    pub(crate) fn take(
        &mut self,
        overhead: usize,
        room: usize,
        transmit_limit: u32,
        parts_max: usize,
        out: &mut Vec<Arc<Message>>,
    ) -> usize {
        let mut used = 0;
        let last_tier = self
            .order
            .last_key_value()
            .map_or(0, |(rank, _)| rank.transmits);
        let mut tier = self
            .order
            .first_key_value()
            .map_or(u32::MAX, |(rank, _)| rank.transmits);
        while tier <= last_tier && out.len() < parts_max {
            let free = room.saturating_sub(used + overhead);
            if free == 0 {
                break;
            }
            // Take the longest messages in this tier that still fit, newest first. Longer messages
            // cannot fit later either.
            let from = Rank {
                transmits: tier,
                length: Reverse(free),
            };
            let Some((rank, list)) = self
                .order
                .range_mut(from..)
                .next()
                .filter(|(rank, _)| rank.transmits == tier)
            else {
                // Nothing in this tier fits, so skip to the next non-empty tier.
                let beyond = Rank {
                    transmits: tier + 1,
                    length: Reverse(usize::MAX),
                };
                match self.order.range(beyond..).next() {
                    Some((rank, _)) => tier = rank.transmits,
                    None => break,
                }
                continue;
            };
            let (rank, length) = (*rank, rank.length.0);
            let mut is_full = false;
            while used + overhead + length <= room
                && out.len() < parts_max
                && let Some(&slot) = list.back()
            {
                let entry = self.entries[slot as usize].as_ref();
                let entry = entry.expect("invariant: every ordered slot has an entry");
                is_full = out.len() + entry.parts() > parts_max;
                if is_full {
                    break;
                }
                list.pop_back();
                used += overhead + length;
                let escort = if entry.parts() > 1 {
                    self.escorts.get(&entry.number)
                } else {
                    None
                };
                out.extend(escort.cloned());
                out.push(entry.message.clone());
                out.extend(escort.cloned());
                self.taken.push(slot);
            }
            if list.is_empty() {
                self.order.remove(&rank);
            }
            if is_full {
                break;
            }
        }
        let mut taken = std::mem::take(&mut self.taken);
        for slot in taken.drain(..) {
            let entry = self.entries[slot as usize].as_mut();
            let entry = entry.expect("invariant: entries in the current packet are still queued");
            entry.transmits += 1;
            if entry.transmits >= transmit_limit {
                self.drop_entry(slot);
            } else {
                let number = entry.number;
                let rank = entry.rank();
                self.enter_order(slot, number, rank);
            }
        }
        self.taken = taken;
        used
    }

    /// Removes and returns the oldest messages that fit in a packet of `room` bytes and `parts_max`
    /// parts.
    pub(crate) fn take_oldest(
        &mut self,
        whose: Whose,
        room: usize,
        parts_max: usize,
    ) -> Vec<Arc<Message>> {
        let numbered = self
            .entries
            .iter()
            .zip(0..)
            .filter_map(|(entry, slot)| Some((entry.as_ref()?.number, slot)));
        let mut waiting: Vec<(u64, u32)> = match whose {
            Whose::Ours if self.ours.is_empty() => return Vec::new(),
            Whose::Ours => numbered
                .filter(|(number, _)| self.ours.contains(number))
                .collect(),
            Whose::Anybodys => numbered.collect(),
        };
        if waiting.len() > parts_max {
            waiting.select_nth_unstable(parts_max);
            waiting.truncate(parts_max);
        }
        waiting.sort_unstable();
        let mut taken = Vec::new();
        let mut used = 0;
        for (_, slot) in waiting {
            let entry = self.entry(slot);
            used += PART_BYTES + entry.length as usize;
            if used > room {
                break;
            }
            taken.push(entry.message.clone());
            self.remove(slot);
        }
        taken
    }

    /// Drops the most transmitted, then shortest, then oldest messages until at most `depth_max`
    /// remain. Returns the number dropped.
    pub(crate) fn prune(&mut self, depth_max: usize) -> usize {
        let mut dropped = 0;
        while self.len() > depth_max
            && let Some(slot) = self
                .order
                .last_key_value()
                .and_then(|(_, list)| list.front().copied())
        {
            self.remove(slot);
            dropped += 1;
        }
        dropped
    }

    /// The lowest transmit count of any queued message, or `None` if the queue is empty.
    pub(crate) fn fewest_transmits(&self) -> Option<u32> {
        self.order.first_key_value().map(|(rank, _)| rank.transmits)
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.len() - self.free.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Commands that were waiting for a message that has now left the queue.
    pub(crate) fn take_finished(&mut self) -> Vec<OpId> {
        std::mem::take(&mut self.finished)
    }

    pub(crate) fn check_invariants(&self) {
        let places: usize = self.order.values().map(VecDeque::len).sum();
        assert_eq!(
            places,
            self.len(),
            "every entry is in the ordering exactly once"
        );
        for (rank, list) in &self.order {
            assert!(!list.is_empty(), "no entry has rank {rank:?}");
            assert!(
                list.iter()
                    .is_sorted_by_key(|slot| number_in(&self.entries, *slot)),
                "each rank is ordered oldest first"
            );
            let mut ranks = list
                .iter()
                .map(|slot| self.entries[*slot as usize].as_ref().map(Entry::rank));
            assert!(
                ranks.all(|other| other == Some(*rank)),
                "each entry is listed under its rank"
            );
        }
        let mut named = 0;
        for (slot, entry) in self.entries.iter().enumerate() {
            if let Some(name) = entry
                .as_ref()
                .and_then(|entry| entry.message.about.as_ref())
            {
                let found = self.by_name.find(name, |slot| name_in(&self.entries, slot));
                assert_eq!(
                    found,
                    Some(MemberId(slot as u32)),
                    "the name {name} maps to its entry"
                );
                named += 1;
            }
        }
        assert_eq!(self.by_name.len(), named, "the index has no other names");
        assert!(self.taken.is_empty(), "each slot is either used or free");
        let escorted = self
            .entries
            .iter()
            .flatten()
            .filter(|entry| entry.parts() > 1);
        let escorted: Vec<_> = escorted.map(|entry| entry.number).collect();
        assert!(
            escorted
                .iter()
                .all(|number| self.escorts.contains_key(number)),
            "every escort belongs to a queued message"
        );
        assert_eq!(
            self.escorts.len(),
            escorted.len(),
            "the escort count matches"
        );
        let there = self
            .entries
            .iter()
            .flatten()
            .filter(|entry| self.ours.contains(&entry.number));
        assert_eq!(
            there.count(),
            self.ours.len(),
            "every local message is queued"
        );
    }
}

/// The name of the statement in a slot that is in use.
fn name_in(entries: &[Option<Entry>], slot: MemberId) -> &str {
    let entry = entries[slot.0 as usize].as_ref();
    let name = entry.and_then(|entry| entry.message.about.as_deref());
    name.expect("invariant: the index refers only to queued statements")
}

/// The number of bytes that an escort adds to a message. It is sent twice.
fn escort_bytes(escort: &[u8]) -> u32 {
    2 * (escort.len() + PART_BYTES) as u32
}

fn number_in(entries: &[Option<Entry>], slot: u32) -> u64 {
    entries[slot as usize]
        .as_ref()
        .expect("invariant: every ordered slot has an entry")
        .number
}

#[cfg(test)]
mod tests;
