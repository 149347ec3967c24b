//! Linearizability of a register: a history is correct if each operation could have taken effect atomically between its
//! call and its return.
//!
//! The search is Wing and Gong's, with Lowe's memoization of visited states ("Testing for linearizability", 2017). Keys
//! are independent, so each key's history is checked separately.

use std::collections::BTreeSet;

/// An operation on one key. All times come from the same clock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Operation {
    /// When the client made the call.
    pub called: u64,
    /// When the call returned, or `None` if the outcome is unknown. In that case, the operation may take effect at any
    /// later time, or never.
    pub returned: Option<u64>,
    /// The operation and its result.
    pub action: Action,
}

/// An operation and its result. The register holds `None` before the first write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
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
    #[expect(clippy::option_option, reason = "a register without a value is a state too")]
    fn apply(self, state: Option<u64>) -> Option<Option<u64>> {
        match self {
            Self::Write(value) => Some(value),
            Self::Read(value) => (value == state).then_some(state),
            Self::CompareAndSet { expected, new, is_done } => {
                let fits = expected == state;
                (is_done.unwrap_or(fits) == fits).then_some(if fits { new } else { state })
            }
        }
    }
}

/// The operations that have taken effect: all before `first`, plus `others`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default)]
struct Done {
    first: usize,
    others: BTreeSet<usize>,
}

impl Done {
    fn has(&self, at: usize) -> bool {
        at < self.first || self.others.contains(&at)
    }

    fn add(&mut self, at: usize) {
        self.others.insert(at);
        while self.others.remove(&self.first) {
            self.first += 1;
        }
    }
}

/// Whether some order of the operations explains their results. The register starts empty.
pub fn is_linearizable(mut history: Vec<Operation>) -> bool {
    history.sort_by_key(|it| it.called);
    let known = history.iter().filter(|it| it.returned.is_some()).count();
    let (mut done, mut state, mut from) = (Done::default(), None, 0);
    let (mut seen, mut path, mut explained) = (BTreeSet::new(), Vec::new(), 0);
    loop {
        if explained == known {
            return true;
        }
        let open = || history.iter().enumerate().skip(done.first).filter(|(at, _)| !done.has(*at));
        // An operation cannot take effect after one that was called later than its return.
        let mut until = u64::MAX;
        for (_, it) in open() {
            if it.called > until {
                break;
            }
            until = until.min(it.returned.unwrap_or(u64::MAX));
        }
        let candidates = open().filter(|(at, _)| *at >= from).take_while(|(_, it)| it.called <= until);
        let next =
            candidates.filter_map(|(at, it)| Some((at, it.action.apply(state)?))).find_map(|(at, next)| {
                let mut with = done.clone();
                with.add(at);
                seen.insert((with.clone(), next)).then_some((at, with, next))
            });
        if let Some((at, with, next)) = next {
            explained += usize::from(history[at].returned.is_some());
            path.push((at, std::mem::replace(&mut done, with), std::mem::replace(&mut state, next)));
            from = 0;
        } else {
            let Some((at, before, former)) = path.pop() else { return false };
            explained -= usize::from(history[at].returned.is_some());
            (done, state, from) = (before, former, at + 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn operation(called: u64, returned: impl Into<Option<u64>>, action: Action) -> Operation {
        Operation { called, returned: returned.into(), action }
    }

    #[test]
    fn histories_are_judged_as_in_the_literature() {
        use Action::{Read, Write};
        let cas = |expected, new, is_done| Action::CompareAndSet { expected, new, is_done };
        for (what, history, is_correct) in [
            (
                "a read of the last write",
                vec![operation(1, 2, Write(Some(1))), operation(3, 4, Read(Some(1)))],
                true,
            ),
            ("a stale read", vec![operation(1, 2, Write(Some(1))), operation(3, 4, Read(None))], false),
            (
                "a read beside a write",
                vec![operation(1, 9, Write(Some(1))), operation(3, 4, Read(None))],
                true,
            ),
            (
                "two reads beside a write, the new value first",
                vec![
                    operation(1, 9, Write(Some(1))),
                    operation(2, 3, Read(Some(1))),
                    operation(4, 5, Read(None)),
                ],
                false,
            ),
            (
                "a lock that two have",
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
                "a write of unknown outcome that comes and goes",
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

    /// Tries every order, which is feasible only for short histories.
    fn by_brute_force(history: &[Operation], done: u32, state: Option<u64>) -> bool {
        let open = || (0..history.len()).filter(|it| done & 1 << it == 0);
        if open().all(|it| history[it].returned.is_none()) {
            return true;
        }
        let until = open().filter_map(|it| history[it].returned).min().unwrap_or(u64::MAX);
        open().filter(|it| history[*it].called <= until).any(|it| {
            let next = history[it].action.apply(state);
            next.is_some_and(|next| by_brute_force(history, done | 1 << it, next))
        })
    }

    proptest! {
        #[test]
        fn the_search_finds_what_trying_all_orders_finds(
            drawn in proptest::collection::vec((0_u64..12, 1_u64..6, 0_u8..8, 0_u64..3, 0_u64..3), 0..7)
        ) {
            let value = |it: u64| (it > 0).then_some(it);
            let history: Vec<_> = drawn.iter().map(|(called, lasts, kind, one, other)| {
                let (expected, new) = (value(*one), value(*other));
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
