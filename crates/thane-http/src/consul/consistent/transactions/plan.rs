//! Translates a write transaction into steps for the replicated state machine, and translates the
//! outcome back.
//!
//! The state machine has no `get-or-empty`, and adding it would break replicas of 0.1.4.
//! The plan therefore predicts whether the key will exist, and either reads it or checks that it is
//! missing. If a prediction is wrong, the whole transaction is rejected and then retried.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use thane::consistent::{Check, ConsistentStore, Pair, Refusal, Step, limits};

use super::operation::{Failure, Operation, empty_pair, without_value};

#[derive(Debug)]
pub(super) struct Plan<'a> {
    operations: &'a [Operation],
    /// Each step with the position of its operation.
    steps: Vec<(usize, Step)>,
}

/// The keys that earlier steps of a transaction have written or deleted.
#[derive(Debug, Default)]
struct Effects {
    /// The size of each written value that a later step has not deleted.
    written: BTreeMap<Arc<str>, usize>,
    deleted: BTreeSet<Arc<str>>,
    deleted_trees: Vec<Arc<str>>,
}

impl Effects {
    fn record(&mut self, step: &Step) {
        match step {
            Step::Put { key, value, .. }
            | Step::Acquire { key, value, .. }
            | Step::Release { key, value, .. } => {
                self.written.insert(Arc::clone(key), value.len());
            }
            Step::Delete { key, .. } => {
                self.written.remove(key);
                self.deleted.insert(Arc::clone(key));
            }
            Step::DeleteTree(prefix) => {
                self.written.retain(|key, _| !key.starts_with(&**prefix));
                self.deleted_trees.push(Arc::clone(prefix));
            }
            Step::Get(_) | Step::GetTree(_) | Step::Check { .. } => {}
        }
    }

    fn exists(&self, store: &ConsistentStore, key: &str) -> bool {
        let is_deleted = self.deleted.contains(key)
            || self
                .deleted_trees
                .iter()
                .any(|tree| key.starts_with(&**tree));
        self.written.contains_key(key) || !is_deleted && store.get(key).is_some()
    }
}

const fn is_write(step: &Step) -> bool {
    matches!(
        step,
        Step::Put { .. } | Step::Acquire { .. } | Step::Release { .. }
    )
}

fn read_or_miss(key: &Arc<str>, exists: bool) -> Step {
    let key = Arc::clone(key);
    if exists {
        Step::Get(key)
    } else {
        Step::Check {
            key,
            is: Check::Missing,
        }
    }
}

impl<'a> Plan<'a> {
    pub(super) fn new(operations: &'a [Operation], store: &ConsistentStore) -> Self {
        // A check step returns no result, so an additional step must read the checked pair. These
        // extra steps must not turn a small transaction into a large one.
        let steps_max = if operations.len() > limits::STEPS_MAX {
            limits::LARGE_STEPS_MAX
        } else {
            limits::STEPS_MAX
        };
        let mut spare = steps_max.saturating_sub(operations.len());
        let mut steps = Vec::new();
        let mut effects = Effects::default();
        for (at, operation) in operations.iter().enumerate() {
            let step = match operation {
                Operation::Step(step) => step.clone(),
                Operation::GetOrEmpty(key) => read_or_miss(key, effects.exists(store, key)),
            };
            effects.record(&step);
            steps.push((at, step));
            if let Some(key) = operation.checked_key().filter(|_| spare > 0) {
                spare -= 1;
                steps.push((at, Step::Get(Arc::clone(key))));
            }
        }
        Self { operations, steps }
    }

    pub(super) fn steps(&self) -> Vec<Step> {
        self.steps.iter().map(|(_, step)| step.clone()).collect()
    }

    /// The total size of the values that the transaction writes and then reads back in later steps.
    pub(super) fn bytes_read_back(&self) -> usize {
        let mut bytes = 0;
        let mut effects = Effects::default();
        for (_, step) in &self.steps {
            let is_read = |key: &str| match step {
                Step::Get(read) => key == &**read,
                Step::GetTree(prefix) => key.starts_with(&**prefix),
                _ => false,
            };
            let read = effects.written.iter().filter(|(key, _)| is_read(key));
            bytes += read
                .map(|(key, size)| key.len() + size + limits::PAIR_COST)
                .sum::<usize>();
            effects.record(step);
        }
        bytes
    }

    /// Corrects the wrong predictions, and returns the remaining rejections. If there are none, the
    /// plan can be retried.
    pub(super) fn revise(&mut self, refusals: &[Refusal]) -> Vec<Failure> {
        let mut failures = Vec::new();
        for refusal in refusals {
            let Some((at, step)) = self.steps.get_mut(refusal.step) else {
                continue;
            };
            match &self.operations[*at] {
                Operation::GetOrEmpty(key) => {
                    *step = read_or_miss(key, !matches!(step, Step::Get(_)));
                }
                operation @ Operation::Step(_) => {
                    failures.push(operation.failure(*at, refusal.why));
                }
            }
        }
        failures.dedup_by_key(|failure| failure.op_index);
        failures
    }

    /// Converts the pairs of the transaction with this revision into the results of its operations.
    pub(super) fn results(&self, revision: u64, pairs: Vec<Pair>) -> Vec<Pair> {
        let mut results = Vec::with_capacity(pairs.len());
        let mut effects = Effects::default();
        let mut pairs = pairs.into_iter().peekable();
        for (at, step) in &self.steps {
            match (&self.operations[*at], step) {
                (Operation::GetOrEmpty(key), Step::Check { .. }) => results.push(empty_pair(key)),
                (Operation::Step(Step::Check { .. }), Step::Get(_)) => {
                    results.extend(pairs.next().map(without_value));
                }
                (_, Step::GetTree(prefix)) => {
                    // The results of a prefix read end where the keys stop ascending, or at a key
                    // that a later step creates.
                    let start = results.len();
                    while let Some(pair) = pairs.next_if(|pair| {
                        pair.key.starts_with(&**prefix)
                            && results[start..]
                                .last()
                                .is_none_or(|previous| previous.key < pair.key)
                            && (pair.modified != revision
                                || effects.written.contains_key(&pair.key))
                    }) {
                        results.push(pair);
                    }
                }
                _ if is_write(step) || matches!(step, Step::Get(_)) => results.extend(pairs.next()),
                _ => {}
            }
            effects.record(step);
        }
        results
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use proptest::prelude::*;
    use thane::consistent::{Command, IdenticalCas, Outcome};

    use super::*;

    fn put(key: &str) -> Step {
        Step::Put {
            key: key.into(),
            value: Bytes::from_static(b"v"),
            flags: 0,
            expects: None,
        }
    }

    fn store_with(keys: &[&str]) -> ConsistentStore {
        let mut store = ConsistentStore::default();
        store.apply(
            1,
            0,
            &Command::Transact(keys.iter().copied().map(put).collect()),
        );
        store
    }

    fn any_key() -> impl Strategy<Value = &'static str> {
        proptest::sample::select(&["a", "a/1", "a/2", "a/3", "b"][..])
    }

    fn any_operation() -> impl Strategy<Value = Operation> {
        (0..6, any_key()).prop_map(|(verb, key)| match verb {
            0 => Operation::Step(put(key)),
            1 => Operation::Step(Step::Delete {
                key: key.into(),
                expects: None,
            }),
            2 => Operation::Step(Step::DeleteTree(key.into())),
            3 => Operation::Step(Step::GetTree(key[..1].into())),
            _ => Operation::GetOrEmpty(key.into()),
        })
    }

    /// Applies the operations one by one, and returns the key and the value of each result.
    fn one_by_one(mut store: ConsistentStore, operations: &[Operation]) -> Vec<(Arc<str>, Bytes)> {
        let mut results = Vec::new();
        for (revision, operation) in (2..).zip(operations) {
            match operation {
                Operation::GetOrEmpty(key) => {
                    results.push(store.get(key).cloned().unwrap_or_else(|| empty_pair(key)));
                }
                Operation::Step(step) => {
                    match store
                        .apply(revision, 0, &Command::Transact(vec![step.clone()]))
                        .outcome
                    {
                        Outcome::Done(pairs) => results.extend(pairs),
                        refused @ Outcome::Refused(_) => panic!("{refused:?}"),
                    }
                }
            }
        }
        results
            .into_iter()
            .map(|pair| (pair.key, pair.value))
            .collect()
    }

    /// Applies a plan as the voters do. All values are equal, so they skip each write of an existing key.
    fn apply(store: &mut ConsistentStore, plan: &Plan<'_>) -> Outcome {
        let mut encoded = Command::Transact(plan.steps()).encode_skipping(IdenticalCas::IsSkipped);
        Command::allow_skipping(&mut encoded);
        let revision = store.revision() + 1;
        store.apply_encoded(revision, 0, &encoded).outcome
    }

    proptest! {
        #[test]
        fn results_match_the_operations_even_if_the_plan_was_made_from_a_stale_replica(
            stale in proptest::collection::vec(any_key(), 0..4),
            current in proptest::collection::vec(any_key(), 0..4),
            operations in proptest::collection::vec(any_operation(), 1..9),
        ) {
            let mut store = store_with(&current);
            let expected = one_by_one(store.clone(), &operations);
            let mut plan = Plan::new(&operations, &store_with(&stale));
            let mut outcome = apply(&mut store, &plan);
            if let Outcome::Refused(refusals) = &outcome {
                prop_assert!(stale != current && plan.revise(refusals).is_empty());
                outcome = apply(&mut store, &plan);
            }
            let Outcome::Done(pairs) = outcome else { panic!("{outcome:?}") };
            let results = plan.results(store.revision(), pairs);
            let results: Vec<_> = results.into_iter().map(|pair| (pair.key, pair.value)).collect();
            prop_assert_eq!(results, expected);
        }
    }

    #[test]
    fn the_results_of_checks_never_make_a_transaction_large() {
        let check = Operation::Step(Step::Check {
            key: "a".into(),
            is: Check::Modified(1),
        });
        for (operations, steps) in [
            (2, 4),
            (40, limits::STEPS_MAX),
            (100, limits::LARGE_STEPS_MAX),
        ] {
            let operations = vec![check.clone(); operations];
            assert_eq!(
                Plan::new(&operations, &store_with(&["a"])).steps().len(),
                steps
            );
        }
    }
}
