//! Checks the linearizability of a register: each operation must appear to take effect at one
//! instant between its call and its return.
//!
//! This is Wing and Gong's search with Lowe's memoization ("Testing for linearizability", 2017).
//! Keys are independent, so each key's history is checked separately.
//!
//! An operation with an unknown outcome stays open forever, and trying every subset of such
//! operations would take exponential time on a history that is not linearizable. Such an operation
//! can always be postponed, so the search uses one only when a completed operation needs it, and
//! treats operations with indistinguishable effects as a single choice.

use std::collections::{BTreeMap, BTreeSet};
use thane_wire::CollectExt;

/// An operation on one key. All times come from the same clock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Operation {
    /// When the client made the call.
    pub called: u64,
    /// When the call returned, or `None` if the outcome is unknown. In that case, the operation may
    /// take effect at any later time, or never.
    pub returned: Option<u64>,
    /// The operation and its result.
    pub action: Action,
}

/// An operation and its result. The state of the register is `None` before the first write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Action {
    /// Sets the value, or deletes it.
    Write(Option<u64>),
    /// Returned this value.
    Read(Option<u64>),
    /// Compare-and-set: sets `new` if the value was `expected`.
    CompareAndSet {
        /// The expected value.
        expected: Option<u64>,
        /// The new value.
        new: Option<u64>,
        /// Whether it was set; `None` if the outcome is unknown.
        is_done: Option<bool>,
    },
}

impl Action {
    /// Returns the next state, or `None` if the result is impossible in this state.
    #[expect(
        clippy::option_option,
        reason = "the inner `None` is the state of an empty register"
    )]
    fn apply(self, state: Option<u64>) -> Option<Option<u64>> {
        match self {
            Self::Write(value) => Some(value),
            Self::Read(value) => (value == state).then_some(state),
            Self::CompareAndSet {
                expected,
                new,
                is_done,
            } => {
                let fits = expected == state;
                (is_done.unwrap_or(fits) == fits).then_some(if fits { new } else { state })
            }
        }
    }

    /// The value that this action compares the register with.
    const fn observed(self) -> Option<u64> {
        match self {
            Self::Write(_) => None,
            Self::Read(expected) | Self::CompareAndSet { expected, .. } => expected,
        }
    }

    fn map_written(self, map: impl FnOnce(u64) -> u64) -> Self {
        match self {
            Self::Write(value) => Self::Write(value.map(map)),
            Self::Read(_) => self,
            Self::CompareAndSet {
                expected,
                new,
                is_done,
            } => Self::CompareAndSet {
                expected,
                new: new.map(map),
                is_done,
            },
        }
    }
}

/// Returns whether some order of the operations explains all their results. The register starts
/// without a value.
pub fn is_linearizable(history: Vec<Operation>) -> bool {
    let search = Search::new(history);
    let mut stack = vec![State::default()];
    let mut seen = BTreeSet::new();
    while let Some(state) = stack.pop() {
        if state.first_open == search.completed.len() {
            return true;
        }
        // In reverse, so that the earliest call is tried first.
        stack.extend(
            search
                .successors(&state)
                .into_iter()
                .rev()
                .filter(|next| seen.insert(next.clone())),
        );
    }
    false
}

/// A prefix of a linearization.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
struct State {
    /// All completed operations before this one have taken effect.
    first_open: usize,
    /// The later operations that have taken effect.
    applied: BTreeSet<usize>,
    /// How many operations with an unknown outcome have taken effect, counted per action.
    spent: BTreeMap<Action, usize>,
    value: Option<u64>,
}

impl State {
    fn after(&self, index: usize, value: Option<u64>) -> Self {
        let mut next = Self {
            value,
            ..self.clone()
        };
        next.applied.insert(index);
        while next.applied.remove(&next.first_open) {
            next.first_open += 1;
        }
        next
    }
}

struct Search {
    /// The operations that returned, in the order of their calls.
    completed: Vec<Operation>,
    /// The call times of the operations with an unknown outcome, sorted and grouped by action.
    unknown: BTreeMap<Action, Vec<u64>>,
}

impl Search {
    fn new(mut history: Vec<Operation>) -> Self {
        history.sort_by_key(|operation| operation.called);
        // Values that no operation reads or compares with are interchangeable, so replace them all
        // with the first such value.
        let observed = history
            .iter()
            .filter_map(|operation| operation.action.observed())
            .collect_set();
        let mut unobserved = None;
        let mut search = Self {
            completed: Vec::new(),
            unknown: BTreeMap::new(),
        };
        for operation in history {
            let action = operation.action.map_written(|value| {
                if observed.contains(&value) {
                    value
                } else {
                    *unobserved.get_or_insert(value)
                }
            });
            match operation.returned {
                Some(_) => search.completed.push(Operation {
                    action,
                    ..operation
                }),
                None => search
                    .unknown
                    .entry(action)
                    .or_default()
                    .push(operation.called),
            }
        }
        search
    }

    /// Returns the states in which one more completed operation has taken effect.
    fn successors(&self, state: &State) -> Vec<State> {
        let operations = self.completed.iter().enumerate().skip(state.first_open);
        let mut candidates = Vec::new();
        // An operation that is called after a pending operation has returned cannot take effect
        // before that pending operation.
        let mut deadline = u64::MAX;
        for (index, operation) in operations.filter(|(index, _)| !state.applied.contains(index)) {
            if operation.called > deadline {
                break;
            }
            deadline = deadline.min(operation.returned.unwrap_or(u64::MAX));
            candidates.push(index);
        }
        let mut successors = Vec::new();
        for index in candidates {
            self.explain(index, state, deadline, false, &mut successors);
        }
        successors.sort_by_key(|next| next.spent.values().sum::<usize>());
        successors
    }

    /// Applies a completed operation. First applies any operations with an unknown outcome that are
    /// needed to explain its result.
    fn explain(
        &self,
        index: usize,
        state: &State,
        deadline: u64,
        is_chained: bool,
        successors: &mut Vec<State>,
    ) {
        let action = self.completed[index].action;
        if let Some(value) = action.apply(state.value) {
            successors.push(state.after(index, value));
            if !matches!(action, Action::CompareAndSet { is_done: None, .. }) {
                return;
            }
        }
        for (unknown, calls) in &self.unknown {
            let spent = state.spent.get(unknown).copied().unwrap_or_default();
            let is_available = calls.get(spent).is_some_and(|called| *called <= deadline);
            // A write would erase the effect of the operations that were just applied, so a write
            // can only come first.
            if !is_available || is_chained && matches!(unknown, Action::Write(_)) {
                continue;
            }
            if let Some(value) = unknown
                .apply(state.value)
                .filter(|value| *value != state.value)
            {
                let mut next = State {
                    value,
                    ..state.clone()
                };
                next.spent.insert(*unknown, spent + 1);
                self.explain(index, &next, deadline, true, successors);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn operation(called: u64, returned: impl Into<Option<u64>>, action: Action) -> Operation {
        Operation {
            called,
            returned: returned.into(),
            action,
        }
    }

    #[test]
    fn histories_are_judged_as_in_the_literature() {
        use Action::{Read, Write};
        let cas = |expected, new, is_done| Action::CompareAndSet {
            expected,
            new,
            is_done,
        };
        for (what, history, is_correct) in [
            (
                "a read of the last write",
                vec![
                    operation(1, 2, Write(Some(1))),
                    operation(3, 4, Read(Some(1))),
                ],
                true,
            ),
            (
                "a stale read",
                vec![operation(1, 2, Write(Some(1))), operation(3, 4, Read(None))],
                false,
            ),
            (
                "a read concurrent with a write",
                vec![operation(1, 9, Write(Some(1))), operation(3, 4, Read(None))],
                true,
            ),
            (
                "two reads concurrent with a write, the new value first",
                vec![
                    operation(1, 9, Write(Some(1))),
                    operation(2, 3, Read(Some(1))),
                    operation(4, 5, Read(None)),
                ],
                false,
            ),
            (
                "a lock with two holders",
                vec![
                    operation(1, 2, cas(None, Some(1), Some(true))),
                    operation(3, 4, cas(None, Some(2), Some(true))),
                ],
                false,
            ),
            (
                "a write of unknown outcome that is seen late",
                vec![
                    operation(1, None, Write(Some(1))),
                    operation(2, 3, Read(None)),
                    operation(4, 5, Read(Some(1))),
                ],
                true,
            ),
            (
                "a write of unknown outcome that is seen and then disappears",
                vec![
                    operation(1, None, Write(Some(1))),
                    operation(2, 3, Read(Some(1))),
                    operation(4, 5, Read(None)),
                ],
                false,
            ),
        ] {
            assert_eq!(is_linearizable(history), is_correct, "{what}");
        }
    }

    #[test]
    fn many_unknown_outcomes_do_not_hide_a_stale_read() {
        let mut history = Vec::new();
        for round in 1..=100 {
            let at = round * 10;
            let lost = Some(1000 + round);
            let timed_out = [
                Action::Write(lost),
                Action::Write(None),
                Action::CompareAndSet {
                    expected: None,
                    new: lost,
                    is_done: None,
                },
            ];
            history.push(operation(at, None, timed_out[round as usize % 3]));
            history.push(operation(at + 1, at + 2, Action::Write(Some(round))));
            history.push(operation(at + 3, at + 4, Action::Read(Some(round))));
        }
        assert!(is_linearizable(history.clone()));
        history.push(operation(2000, 2001, Action::Read(Some(99))));
        assert!(!is_linearizable(history));
    }

    /// Tries all orders, which is feasible only for short histories.
    fn by_brute_force(history: &[Operation], done: u32, state: Option<u64>) -> bool {
        let open = || (0..history.len()).filter(|index| done & 1 << index == 0);
        if open().all(|index| history[index].returned.is_none()) {
            return true;
        }
        let until = open()
            .filter_map(|index| history[index].returned)
            .min()
            .unwrap_or(u64::MAX);
        open()
            .filter(|index| history[*index].called <= until)
            .any(|index| {
                let next = history[index].action.apply(state);
                next.is_some_and(|next| by_brute_force(history, done | 1 << index, next))
            })
    }

    proptest! {
        #[test]
        fn the_search_agrees_with_brute_force(
            drawn in proptest::collection::vec((0_u64..12, 1_u64..6, 0_u8..8, 0_u64..5, 0_u64..3), 0..8)
        ) {
            let value = |number: u64| (number > 0).then_some(number);
            let history: Vec<_> = drawn.iter().map(|(called, lasts, kind, one, other)| {
                let expected = value(*one);
                let new = value(*other);
                let is_known = *kind % 4 > 0;
                let action = match kind {
                    0..3 => Action::Write(new),
                    3..6 => Action::CompareAndSet { expected, new, is_done: is_known.then_some(*kind == 5) },
                    _ => Action::Read(new),
                };
                operation(*called, is_known.then_some(called + lasts), action)
            }).collect();
            prop_assert_eq!(is_linearizable(history.clone()), by_brute_force(&history, 0, None), "{:?}", history);
        }
    }
}
