//! Prepares the register's history for the simulator's linearizability checker, and locates a
//! violation.
//!
//! The checker's search is exponential in the number of concurrent operations, and a write without
//! a response is concurrent with everything after it. An outage leaves hundreds of those. Because
//! no value is written twice, each of them can be removed or given an end without changing the
//! verdict.

use crate::history::{Action, Operation};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use thane_sim::check::linearizability::{self as register, is_linearizable};

/// Describes the first response that no order of the operations can explain.
pub(super) fn first_violation(operations: &[Operation]) -> Option<String> {
    if is_linearizable(known_at(operations, Duration::MAX)) {
        return None;
    }
    let mut responses: Vec<_> = operations
        .iter()
        .filter_map(|operation| Some((operation.returned?, operation)))
        .collect();
    responses.sort_by_key(|(returned, _)| *returned);
    let first =
        responses.partition_point(|(returned, _)| is_linearizable(known_at(operations, *returned)));
    let (
        returned,
        Operation {
            source,
            called,
            action,
            ..
        },
    ) = responses[first.min(responses.len() - 1)];
    Some(format!(
        "no order explains {action:?} at {source}, from {called:.3?} to {returned:.3?}"
    ))
}

/// The history as it was known at time `now`, in the checker's terms.
fn known_at(operations: &[Operation], now: Duration) -> Vec<register::Operation> {
    let begun = operations
        .iter()
        .filter(|operation| operation.called <= now);
    let operations: Vec<_> = begun
        .map(|operation| Operation {
            returned: operation.returned.filter(|time| *time <= now),
            ..*operation
        })
        .collect();
    let mut first_reads = BTreeMap::new();
    for operation in &operations {
        if let (Action::Read(Some(value)), Some(returned)) = (operation.action, operation.returned)
        {
            let first = first_reads.entry(value).or_insert(returned);
            *first = returned.min(*first);
        }
    }
    let mut deleted = BTreeSet::new();
    let translate = |(index, operation): (usize, &Operation)| {
        let returned = match (operation.returned, operation.action) {
            (Some(returned), _) => Some(returned),
            // The write took effect before its value was first read. If no client read it, nothing
            // depends on it.
            (None, Action::Put(new) | Action::Swap { new, .. }) => {
                Some(operation.called.max(*first_reads.get(&new)?))
            }
            (None, Action::Delete { expected }) => {
                let end = end_of_deletion(&operations[index..]);
                // Only one deletion of a value can take effect, and the first has the most time.
                let is_first = deleted.insert(expected);
                if !is_first || !sees_absence(&operations, operation.called, end) {
                    return None;
                }
                end
            }
            (None, Action::Read(_) | Action::Rejected) => return None,
        };
        let action = match operation.action {
            Action::Read(value) => register::Action::Read(value),
            Action::Put(value) => register::Action::Write(Some(value)),
            Action::Swap { expected, new } => register::Action::CompareAndSet {
                expected,
                new: Some(new),
                is_done: Some(true),
            },
            // Consul's API also reports success if the key is already gone, so the response says
            // nothing.
            Action::Delete { expected } => register::Action::CompareAndSet {
                expected: Some(expected),
                new: None,
                is_done: None,
            },
            // A removed write may be the reason for a rejection. If the rejected value is read, it
            // appears as never written.
            Action::Rejected => return None,
        };
        let nanos = |time: Duration| time.as_nanos() as u64;
        Some(register::Operation {
            called: nanos(operation.called),
            returned: returned.map(nanos),
            action,
        })
    };
    operations
        .iter()
        .enumerate()
        .filter_map(translate)
        .collect()
}

/// A deletion has no effect once a later write has replaced the value that it expects.
fn end_of_deletion(later: &[Operation]) -> Option<Duration> {
    let puts = later
        .iter()
        .filter(|it| matches!(it.action, Action::Put(_)));
    puts.filter_map(|it| it.returned).min()
}

/// Whether any operation in this span may depend on the key being absent.
fn sees_absence(operations: &[Operation], from: Duration, to: Option<Duration>) -> bool {
    let overlaps = |operation: &Operation| {
        let ends_in_time = operation.returned.is_none_or(|returned| returned >= from);
        ends_in_time && to.is_none_or(|to| operation.called <= to)
    };
    let needs_absence = |operation: &&Operation| match operation.action {
        Action::Read(None) => operation.returned.is_some(),
        Action::Swap { expected, .. } => expected.is_none(),
        _ => false,
    };
    operations.iter().filter(needs_absence).any(overlaps)
}
