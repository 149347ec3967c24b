//! Keeps writes of identical values from changing a key's revision and waking its watchers.
//!
//! The state machine cannot skip such a write, because replicas on earlier releases would still
//! apply it. Instead, the writer replaces the step with a check that the key still matches its
//! replica. If that check fails, the writer submits the original transaction, in the same place
//! among this member's writes.

use std::sync::Arc;

use thane_core::consistent::{Check, ConsistentStore, Pair, Step};

/// Whether a compare-and-set of the current value counts as a change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IdenticalCas {
    /// It raises the key's revision, so only one of several concurrent attempts succeeds.
    Writes,
    /// It succeeds without a change, as in Consul.
    IsSkipped,
}

/// A transaction in which some writes are replaced by checks.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Reduced {
    pub(super) steps: Vec<Step>,
    /// For each result of the original transaction, the current pair if that step was replaced by a
    /// check.
    results: Vec<Option<Pair>>,
}

/// The keys whose current values decide whether the steps change them.
pub(super) fn written_keys(steps: &[Step]) -> impl Iterator<Item = &Arc<str>> {
    steps.iter().filter_map(|step| match step {
        Step::Put { key, .. } | Step::Acquire { key, .. } => Some(key),
        _ => None,
    })
}

/// Returns the current pair if the step would write it again.
fn rewritten<'a>(store: &'a ConsistentStore, step: &Step, cas: IdenticalCas) -> Option<&'a Pair> {
    let (Step::Put {
        key, value, flags, ..
    }
    | Step::Acquire {
        key, value, flags, ..
    }) = step
    else {
        return None;
    };
    if !store.covers_key(key) {
        return None;
    }
    let pair = store
        .get(key)
        .filter(|pair| pair.flags == *flags && pair.value == *value)?;
    let is_same = match step {
        Step::Put {
            expects: Some(expected),
            ..
        } => cas == IdenticalCas::IsSkipped && *expected == pair.modified,
        Step::Acquire { session, .. } => {
            pair.holder.is_some_and(|holder| holder.session == *session)
        }
        _ => true,
    };
    is_same.then_some(pair)
}

impl Reduced {
    /// Returns `None` if there is nothing to replace.
    pub(super) fn of(store: &ConsistentStore, steps: &[Step], cas: IdenticalCas) -> Option<Self> {
        // The results of a transaction that reads a tree cannot be matched to its steps.
        if steps.iter().any(|step| matches!(step, Step::GetTree(_)))
            || steps
                .iter()
                .all(|step| rewritten(store, step, cas).is_none())
        {
            return None;
        }
        let mut reduced = Self {
            steps: Vec::new(),
            results: Vec::new(),
        };
        for step in steps {
            let pair = rewritten(store, step, cas);
            let check = pair.map(|pair| Step::Check {
                key: pair.key.clone(),
                is: Check::Modified(pair.modified),
            });
            reduced.steps.push(check.unwrap_or_else(|| step.clone()));
            if matches!(
                step,
                Step::Put { .. } | Step::Acquire { .. } | Step::Release { .. } | Step::Get(_)
            ) {
                reduced.results.push(pair.map(|pair| Pair {
                    value: bytes::Bytes::new(),
                    ..pair.clone()
                }));
            }
        }
        Some(reduced)
    }

    /// Whether every step was replaced.
    pub(super) fn changes_nothing(&self) -> bool {
        self.results.iter().flatten().count() == self.steps.len()
    }

    /// Returns the results that the original transaction would have had.
    pub(super) fn results(self, decided: Vec<Pair>) -> Vec<Pair> {
        let mut decided = decided.into_iter();
        self.results
            .into_iter()
            .filter_map(|skipped| skipped.or_else(|| decided.next()))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use thane_core::consistent::{Command, Outcome};

    use super::*;

    fn put(key: &str, value: &'static str, flags: u64, expects: Option<u64>) -> Step {
        Step::Put {
            key: key.into(),
            value: value.into(),
            flags,
            expects,
        }
    }

    fn store() -> ConsistentStore {
        let mut store = ConsistentStore::default();
        store.apply(
            1,
            0,
            &Command::Transact(vec![put("a", "1", 0, None), put("b", "1", 0, None)]),
        );
        store
    }

    #[test]
    fn only_a_write_that_changes_nothing_is_replaced() {
        for (step, cas, is_replaced) in [
            (put("a", "1", 0, None), IdenticalCas::Writes, true),
            (put("a", "2", 0, None), IdenticalCas::Writes, false),
            (put("a", "1", 7, None), IdenticalCas::Writes, false),
            (put("a", "1", 0, Some(1)), IdenticalCas::Writes, false),
            (put("a", "1", 0, Some(1)), IdenticalCas::IsSkipped, true),
            (put("a", "1", 0, Some(0)), IdenticalCas::IsSkipped, false),
        ] {
            let steps = [step];
            assert_eq!(
                Reduced::of(&store(), &steps, cas).is_some(),
                is_replaced,
                "{steps:?}, {cas:?}"
            );
        }
    }

    #[test]
    fn results_keep_the_order_of_the_steps() {
        let mut store = store();
        let steps = [
            put("c", "1", 0, None),
            put("a", "1", 0, None),
            Step::Get("b".into()),
        ];
        let reduced = Reduced::of(&store, &steps, IdenticalCas::Writes).unwrap();
        let applied = store.apply(2, 0, &Command::Transact(reduced.steps.clone()));
        assert_eq!(applied.changed, ["c".into()]);
        let Outcome::Done(pairs) = applied.outcome else {
            panic!("{applied:?}")
        };
        let results: Vec<_> = reduced
            .results(pairs)
            .iter()
            .map(|pair| (pair.key.to_string(), pair.modified))
            .collect();
        assert_eq!(results, [("c".into(), 2), ("a".into(), 1), ("b".into(), 1)]);
    }

    #[test]
    fn a_write_after_a_change_in_the_same_transaction_is_not_lost() {
        let mut store = store();
        let steps = [put("a", "2", 0, None), put("a", "1", 0, None)];
        let reduced = Reduced::of(&store, &steps, IdenticalCas::Writes).unwrap();
        let outcome = store.apply(2, 0, &Command::Transact(reduced.steps)).outcome;
        assert!(
            matches!(outcome, Outcome::Refused(_)),
            "the writer must fall back to the original"
        );
    }
}
