//! Keeps a write of the value that a key already has from changing its revision and waking its
//! watchers.
//!
//! A member *requests* that with a byte after its transaction, which has no effect by itself. Once all
//! voters can apply it, the leader *marks* the transaction with that byte in place of its first. A
//! replica of 0.1.4 gets a plain transaction with the same effect.

use bytes::Bytes;
use thane_wire::wire::{self, Form as _, Most, Reader};

use super::command::TRANSACT;
use super::limits::LARGE_STEPS_MAX;
use super::{Command, ConsistentStore, Outcome, Pair, Step};

/// Whether a compare-and-set of the current value counts as a change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IdenticalCas {
    /// It raises the key's revision, so only one of several concurrent attempts succeeds.
    Writes = 9,
    /// It succeeds without a change, as in Consul.
    IsSkipped = 10,
}

impl IdenticalCas {
    fn of_byte(byte: u8) -> Option<Self> {
        let mut all = [Self::Writes, Self::IsSkipped].into_iter();
        all.find(|cas| *cas as u8 == byte)
    }
}

/// The indexes of the steps that a transaction has skipped.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Skipped([u64; LARGE_STEPS_MAX / 64]);

impl Skipped {
    pub(super) const fn insert(&mut self, step: usize) {
        self.0[step / 64] |= 1 << (step % 64);
    }

    const fn contains(self, step: usize) -> bool {
        self.0[step / 64] & (1 << (step % 64)) != 0
    }
}

#[doc(hidden)]
impl Command {
    /// Encodes a command, with the request to skip the steps that change nothing.
    pub fn encode_skipping(&self, cas: IdenticalCas) -> Bytes {
        let may_repeat = |step: &Step| matches!(step, Step::Put { .. } | Step::Acquire { .. });
        let mut bytes = wire::encode(self);
        if matches!(self, Self::Transact(steps) if steps.iter().any(may_repeat)) {
            bytes.push(cas as u8);
        }
        bytes.into()
    }

    /// Marks an encoded transaction if it has that request. The mark also [admits](Command::admit) it.
    pub fn allow_skipping(encoded: &mut Bytes) {
        let last = encoded.last().copied().and_then(IdenticalCas::of_byte);
        let Some(cas) = last.filter(|_| encoded.first() == Some(&TRANSACT)) else {
            return;
        };
        let steps = encoded.slice(1..encoded.len() - 1);
        let read: Result<Vec<Step>, _> =
            <Most<LARGE_STEPS_MAX>>::read(&mut Reader::of(&steps), "steps");
        // Otherwise the last byte belongs to the last step.
        if read.is_ok() {
            *encoded = [&[cas as u8], &steps[..]].concat().into();
        }
    }

    /// Returns the mark of [`Command::allow_skipping`].
    pub fn skipping_in(encoded: &[u8]) -> Option<IdenticalCas> {
        IdenticalCas::of_byte(*encoded.first()?)
    }

    /// Returns a command without that mark, which changes the keys as the applied one has.
    pub fn without_skipping(encoded: &Bytes, outcome: &Outcome, skipped: Skipped) -> Bytes {
        if Self::skipping_in(encoded).is_none() {
            return encoded.clone();
        }
        let steps = match (Self::decode(encoded), outcome) {
            (Ok(Self::Transact(steps)), Outcome::Done(_)) => steps,
            _ => Vec::new(),
        };
        let applied = steps.into_iter().enumerate();
        let applied = applied.filter_map(|(at, step)| (!skipped.contains(at)).then_some(step));
        let mut plain = Self::Transact(applied.collect()).encode();
        Self::admit(&mut plain);
        plain
    }
}

impl ConsistentStore {
    /// Returns the current pair if the step would write it again.
    pub(super) fn rewritten(&self, step: &Step, cas: IdenticalCas) -> Option<&Pair> {
        let (Step::Put {
            key, value, flags, ..
        }
        | Step::Acquire {
            key, value, flags, ..
        }) = step
        else {
            return None;
        };
        let pair = self.pairs.get(key)?;
        let is_permitted = match step {
            Step::Put {
                expects: Some(expected),
                ..
            } => cas == IdenticalCas::IsSkipped && *expected == pair.modified,
            Step::Acquire { session, .. } => pair.holder.is_some_and(|it| it.session == *session),
            _ => true,
        };
        (is_permitted && pair.flags == *flags && pair.value == *value).then_some(pair)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::consistent::Check;

    fn put(key: &str, value: u8, flags: u64, expects: Option<u64>) -> Step {
        Step::Put {
            key: key.into(),
            value: vec![value].into(),
            flags,
            expects,
        }
    }

    fn marked(steps: Vec<Step>, cas: IdenticalCas) -> Bytes {
        let mut encoded = Command::Transact(steps).encode_skipping(cas);
        Command::allow_skipping(&mut encoded);
        encoded
    }

    fn store() -> ConsistentStore {
        let mut store = ConsistentStore::default();
        store.apply(1, 0, &Command::Transact(vec![put("a", 1, 0, None)]));
        store
    }

    #[test]
    fn only_a_marked_write_that_changes_nothing_is_skipped() {
        for (step, cas, is_skipped) in [
            (put("a", 1, 0, None), IdenticalCas::Writes, true),
            (put("a", 2, 0, None), IdenticalCas::Writes, false),
            (put("a", 1, 7, None), IdenticalCas::Writes, false),
            (put("a", 1, 0, Some(1)), IdenticalCas::Writes, false),
            (put("a", 1, 0, Some(1)), IdenticalCas::IsSkipped, true),
        ] {
            let applied = store().apply_encoded(2, 0, &marked(vec![step.clone()], cas));
            assert_eq!(applied.changed.is_empty(), is_skipped, "{step:?}, {cas:?}");
            let modified = if is_skipped { 1 } else { 2 };
            assert!(matches!(applied.outcome, Outcome::Done(it) if it[0].modified == modified));

            let requested = Command::Transact(vec![step]).encode_skipping(cas);
            assert_eq!(store().apply_encoded(2, 0, &requested).changed.len(), 1);
        }
    }

    #[test]
    fn a_step_that_ends_like_a_request_is_not_one() {
        let encoded = Command::Transact(vec![put("a", 1, 0, Some(9))]).encode();
        let mut examined = encoded.clone();
        Command::allow_skipping(&mut examined);
        assert_eq!((encoded.last(), &examined), (Some(&9), &encoded));
    }

    /// Raft logs store these bytes.
    #[test]
    fn the_first_format_of_the_mark_keeps_its_meaning() {
        let steps = [0x91, 1, 0xa1, b'a', 0xa1, 1, 0, 1];
        for (mark, changes) in [(9, 1), (10, 0)] {
            let stored = Bytes::from([&[mark], &steps[..]].concat());
            let applied = store().apply_encoded(2, 0, &stored);
            assert!(matches!(applied.outcome, Outcome::Done(_)));
            assert_eq!(applied.changed.len(), changes);
        }
    }

    proptest! {
        #[test]
        fn a_replica_without_skipping_reaches_the_same_state(
            transactions in prop::collection::vec(
                prop::collection::vec(("[ab]", 0..2_u8, 0..6_u8, 0..4_u64), 1..4),
                1..12,
            ),
        ) {
            let (mut voter, mut member) = (store(), store());
            for (steps, revision) in transactions.into_iter().zip(2..) {
                let steps = steps.into_iter().map(|(key, value, kind, expected)| match kind {
                    0 => put(&key, value, 0, Some(expected)),
                    1 => Step::Check { key: key.into(), is: Check::Modified(expected) },
                    2 => Step::Delete { key: key.into(), expects: None },
                    _ => put(&key, value, 0, None),
                });
                let encoded = marked(steps.collect(), IdenticalCas::IsSkipped);
                let applied = voter.apply_encoded(revision, 0, &encoded);
                let plain = Command::without_skipping(&encoded, &applied.outcome, applied.skipped);
                prop_assert_eq!(plain[0], TRANSACT);
                member.apply_encoded(revision, 0, &plain);
                prop_assert_eq!(&member, &voter);
            }
        }
    }
}
