//! The records of one owner, as a replica knows them.
//!
//! Only the owner creates dots, and it creates them in order. A replica's history is therefore one
//! dot, plus a few later dots that gossip delivered out of order. Deletions need no tombstones: if
//! a replica has seen a record's dot but does not have the record, the record was removed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use thane_wire::wire::wire;
use thane_wire::{CollectExt, gossip};

use crate::util::digest::mix;
use crate::util::interval_set::NUMBER_MAX;

/// Maximum number of dots remembered beyond a gap. Forgetting the rest only makes anti-entropy copy
/// a record twice.
const AHEAD_MAX: usize = 1024;

/// Identifies a change that an owner has made. Later changes have greater dots.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(crate) struct Dot {
    /// The start time of the owner's process, in milliseconds since 1970. It increases with each
    /// run.
    pub(crate) life: u64,
    /// The sequence number of the change within this life. In a life that began without records,
    /// the first change is 1.
    pub(crate) number: u64,
}

/// A change of one record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Change {
    pub(crate) id: Arc<str>,
    pub(crate) dot: Dot,
    /// `None` if the record was removed.
    pub(crate) record: Option<Bytes>,
}

/// A replica's state for one owner, without the records themselves.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Summary {
    /// All changes up to and including this dot were seen.
    pub(crate) seen: Dot,
    /// [`Owner::digest`].
    pub(crate) digest: u64,
    /// The dots of all records.
    pub(crate) dots: Vec<Dot>,
}

wire! {
    struct Dot { life, number } => is_valid
    struct Change { id, dot, record }
}

impl Dot {
    fn is_valid(&self) -> bool {
        // The default dot is valid: a replica that has received only a later change has no gap-free
        // prefix yet.
        *self == Self::default() || (1..NUMBER_MAX).contains(&self.life) && self.number < NUMBER_MAX
    }

    pub(crate) fn next(self) -> Self {
        Self {
            number: self.number + 1,
            ..self
        }
    }

    fn digest(self) -> u64 {
        mix(mix(self.life) ^ self.number)
    }
}

#[derive(Debug, Clone)]
struct Record {
    dot: Dot,
    bytes: Bytes,
    hash: u64,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Owner {
    /// All changes up to and including this dot were seen.
    seen: Dot,
    /// Changes beyond `seen` that were seen too, each with the name of the record that it removed.
    ahead: BTreeMap<Dot, Option<Arc<str>>>,
    records: BTreeMap<Arc<str>, Record>,
    /// The sum of the hashes of all records.
    sum: u64,
    /// The total size of all records.
    bytes: usize,
}

impl Owner {
    // ---- reading ----

    pub(crate) fn seen(&self) -> Dot {
        self.seen
    }

    pub(crate) fn len(&self) -> usize {
        self.records.len()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn ids(&self) -> impl Iterator<Item = &Arc<str>> {
        self.records.keys()
    }

    pub(crate) fn get(&self, id: &str) -> Option<&Bytes> {
        self.records.get(id).map(|record| &record.bytes)
    }

    /// Returns the dot of the change that wrote the current record with this name.
    pub(crate) fn dot(&self, id: &str) -> Option<Dot> {
        self.records.get(id).map(|record| record.dot)
    }

    /// Replicas with the same records have the same digest. It is 0 without records.
    pub(crate) fn digest(&self) -> u64 {
        if self.records.is_empty() {
            0
        } else {
            mix(self.sum ^ self.seen.digest()).max(1)
        }
    }

    pub(crate) fn summary(&self) -> Summary {
        let dots = self.records.values().map(|record| record.dot).collect();
        Summary {
            seen: self.seen,
            digest: self.digest(),
            dots,
        }
    }

    /// The changes that wrote the records with these dots. Some may have been replaced.
    pub(crate) fn changes(&self, dots: &[Dot]) -> Vec<Change> {
        let wanted = dots.iter().collect_set();
        let found = self
            .records
            .iter()
            .filter(|(_, record)| wanted.contains(&record.dot));
        found
            .map(|(id, record)| Change {
                id: Arc::clone(id),
                dot: record.dot,
                record: Some(record.bytes.clone()),
            })
            .collect()
    }

    pub(crate) fn has_seen(&self, dot: Dot) -> bool {
        dot <= self.seen || self.ahead.contains_key(&dot)
    }

    /// Whether the owner has reused a dot: this replica has already seen it with a different
    /// change.
    pub(crate) fn contradicts(&self, change: &Change) -> bool {
        match self.records.get(&change.id) {
            Some(here) if here.dot == change.dot => Some(&here.bytes) != change.record.as_ref(),
            Some(here) => here.dot < change.dot,
            None => change.record.is_some(),
        }
    }

    // ---- gossip ----

    /// Applies a change received by gossip. Returns false if it was seen before.
    pub(crate) fn apply(&mut self, change: &Change) -> bool {
        let Change { id, dot, record } = change;
        if self.has_seen(*dot) {
            return false;
        }
        if !self.has_later(id, *dot) {
            self.remove(id);
            if let Some(bytes) = record {
                self.insert(id, *dot, bytes.clone());
            }
        }
        self.note(*dot, record.is_none().then(|| Arc::clone(id)));
        self.advance();
        true
    }

    /// Whether a later change of this record was seen.
    fn has_later(&self, id: &Arc<str>, dot: Dot) -> bool {
        self.dot(id).is_some_and(|here| here > dot)
            || self
                .ahead
                .range(dot..)
                .any(|(_, removed)| removed.as_ref() == Some(id))
    }

    fn note(&mut self, dot: Dot, removed: Option<Arc<str>>) {
        self.ahead.insert(dot, removed);
        if self.ahead.len() > AHEAD_MAX {
            self.ahead.pop_last();
        }
    }

    /// Advances `seen` over the consecutive changes that have arrived.
    fn advance(&mut self) {
        while let Some((first, _)) = self.ahead.first_key_value() {
            let is_next = *first == self.seen.next()
                || first.number == 1
                    && self
                        .records
                        .values()
                        .all(|record| record.dot.life == first.life);
            if !is_next {
                break;
            }
            self.seen = *first;
            self.ahead.pop_first();
        }
    }

    fn insert(&mut self, id: &Arc<str>, dot: Dot, bytes: Bytes) {
        let hash = mix(gossip::digest(&bytes) ^ mix(gossip::digest(id.as_bytes()) ^ dot.digest()));
        self.sum = self.sum.wrapping_add(hash);
        self.bytes += bytes.len();
        self.records
            .insert(Arc::clone(id), Record { dot, bytes, hash });
    }

    fn remove(&mut self, id: &str) {
        if let Some(Record { bytes, hash, .. }) = self.records.remove(id) {
            self.sum = self.sum.wrapping_sub(hash);
            self.bytes -= bytes.len();
        }
    }

    // ---- anti-entropy ----

    /// Returns the dots of the records that another replica has and this replica is missing.
    pub(crate) fn lacks(&self, theirs: &Summary) -> BTreeSet<Dot> {
        let ours = self.records.values().map(|record| record.dot).collect_set();
        let is_wanted = |dot: &&Dot| {
            // A replica that has seen more may still have an older record, if the owner was rolled
            // back.
            let is_news = **dot > self.seen || theirs.seen > self.seen;
            is_news && !ours.contains(dot) && !self.ahead.contains_key(dot)
        };
        theirs.dots.iter().filter(is_wanted).copied().collect_set()
    }

    /// Merges the state of another replica. `changes` are the records that this replica [was
    /// missing](Self::lacks).
    pub(crate) fn merge(&mut self, theirs: &Summary, changes: Vec<Change>) {
        let has_seen_more = theirs.seen >= self.seen;
        if has_seen_more {
            let dots = theirs.dots.iter().collect_set();
            let is_removed =
                |record: &Record| record.dot <= theirs.seen && !dots.contains(&record.dot);
            let removed = self.records.iter().filter(|(_, record)| is_removed(record));
            for id in removed.map(|(id, _)| Arc::clone(id)).collect::<Vec<_>>() {
                self.remove(&id);
            }
        }
        for Change { id, dot, record } in changes {
            let is_news = has_seen_more || !self.has_seen(dot);
            if let Some(bytes) = record.filter(|_| is_news && !self.has_later(&id, dot)) {
                self.remove(&id);
                self.insert(&id, dot, bytes);
            }
            if dot > theirs.seen.max(self.seen) {
                self.note(dot, None);
            }
        }
        if has_seen_more {
            self.seen = theirs.seen;
            self.ahead = self.ahead.split_off(&self.seen.next());
        }
        self.advance();
    }

    // ---- the owner itself ----

    /// Begins a new life, numbered higher than all previous lives. The records are unchanged.
    pub(crate) fn begin_life(&mut self, now: u64) {
        let latest = self
            .records
            .values()
            .map(|record| record.dot)
            .fold(self.seen, Dot::max);
        let life = now.max(latest.life + 1);
        // A peer may have claimed the highest possible life. In that case, continue that life's
        // sequence numbers.
        self.seen = if life < NUMBER_MAX {
            Dot {
                life,
                number: u64::from(!self.records.is_empty()),
            }
        } else {
            latest.next()
        };
        self.ahead.clear();
    }

    /// Writes or removes a record.
    pub(crate) fn write(&mut self, id: &Arc<str>, record: Option<Bytes>) -> Change {
        let change = Change {
            id: Arc::clone(id),
            dot: self.seen.next(),
            record,
        };
        self.apply(&change);
        change
    }

    /// Restores a record from a previous run.
    pub(crate) fn restore(&mut self, id: &Arc<str>, dot: Dot, bytes: Bytes) {
        self.remove(id);
        self.insert(id, dot, bytes);
    }

    /// Gives all records new dots in a life that is higher than `heard`, so that they replace the
    /// copies on other members.
    pub(crate) fn renew(&mut self, now: u64, heard: Dot) {
        self.seen = self.seen.max(heard);
        self.begin_life(now);
        for (id, Record { bytes, .. }) in std::mem::take(&mut self.records) {
            self.bytes -= bytes.len();
            self.seen = self.seen.next();
            self.insert(&id, self.seen, bytes);
        }
        self.sum = self
            .records
            .values()
            .fold(0, |sum, record| sum.wrapping_add(record.hash));
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// An action of the owner.
    #[derive(Debug, Clone)]
    enum Deed {
        Write(u8, u8),
        Remove(u8),
        /// Restart with the persisted records.
        Restart,
        /// Restart without a disk.
        Forget,
        Renew,
    }

    fn deed() -> impl Strategy<Value = Deed> {
        prop_oneof![
            6 => (0..4_u8, any::<u8>()).prop_map(|(id, value)| Deed::Write(id, value)),
            3 => (0..4_u8).prop_map(Deed::Remove),
            1 => Just(Deed::Restart),
            1 => Just(Deed::Forget),
            1 => Just(Deed::Renew),
        ]
    }

    fn contents(owner: &Owner) -> Vec<(Arc<str>, Bytes)> {
        owner
            .records
            .iter()
            .map(|(id, record)| (Arc::clone(id), record.bytes.clone()))
            .collect()
    }

    fn copy(from: &Owner, to: &mut Owner) {
        let theirs = from.summary();
        let missing: Vec<_> = to.lacks(&theirs).into_iter().collect();
        to.merge(&theirs, from.changes(&missing));
    }

    proptest! {
        /// Replicas converge regardless of lost or reordered gossip, and of the order of
        /// comparisons.
        #[test]
        fn replicas_converge_to_the_records_of_the_owner(
            deeds in prop::collection::vec(deed(), 1..40),
            heard in prop::collection::vec((0..3_usize, 0..40_usize), 0..80),
            compared in prop::collection::vec((0..3_usize, 0..3_usize, 0..40_usize), 0..20),
        ) {
            let mut owner = Owner::default();
            let mut changes = Vec::new();
            let mut replicas = [Owner::default(), Owner::default(), Owner::default()];
            owner.begin_life(1);
            for (at, deed) in deeds.iter().enumerate() {
                let id = |id: u8| Arc::from(id.to_string());
                match deed {
                    Deed::Write(name, value) => {
                        changes.push(owner.write(&id(*name), Some(vec![*value].into())));
                    }
                    Deed::Remove(name) if owner.get(&name.to_string()).is_some() => {
                        changes.push(owner.write(&id(*name), None));
                    }
                    Deed::Remove(_) => {}
                    Deed::Restart => owner.begin_life(1),
                    Deed::Forget => {
                        let life = owner.seen.life;
                        owner = Owner::default();
                        owner.begin_life(life + 1);
                    }
                    Deed::Renew => owner.renew(1, owner.seen),
                }
                for (replica, change) in heard.iter().filter(|(_, change)| change % deeds.len() == at) {
                    if let Some(change) = changes.get(change % changes.len().max(1)) {
                        replicas[*replica].apply(change);
                    }
                }
                for (from, to, _) in compared.iter().filter(|(_, _, when)| when % deeds.len() == at) {
                    let from = replicas[*from].clone();
                    copy(&from, &mut replicas[*to]);
                }
            }
            copy(&owner, &mut replicas[0]);
            prop_assert_eq!(contents(&replicas[0]), contents(&owner));
            for at in 1..3 {
                let from = replicas[at - 1].clone();
                copy(&from, &mut replicas[at]);
                prop_assert_eq!(contents(&replicas[at]), contents(&owner));
                prop_assert_eq!(replicas[at].digest(), owner.digest());
            }
        }
    }

    #[test]
    fn a_record_that_was_removed_does_not_come_back_with_late_gossip() {
        let mut owner = Owner::default();
        let mut replica = Owner::default();
        owner.begin_life(7);
        let id = Arc::from("web");
        let changes = [Some(Bytes::from("1")), Some(Bytes::from("2")), None]
            .map(|record| owner.write(&id, record));
        for change in changes.iter().rev() {
            assert!(replica.apply(change) && replica.len() == 0);
            assert!(!replica.apply(change));
        }
        assert_eq!((replica.seen, replica.ahead.len()), (owner.seen, 0));
    }
}
