//! Deletions that expect a revision. The voters accept one for a missing key, as Consul does, so two
//! clients could both believe that they have deleted it. A check before each deletion prevents that.

use std::sync::Arc;

use thane_core::consistent::{Check, Step, Why};

use super::ConsistentError;

/// The positions of the added checks, in ascending order.
#[derive(Debug)]
pub(super) struct AddedChecks(Vec<usize>);

pub(super) const fn is_versioned(step: &Step) -> bool {
    matches!(
        step,
        Step::Delete {
            expects: Some(1..),
            ..
        }
    )
}

pub(super) fn add_checks(steps: Vec<Step>) -> (Vec<Step>, AddedChecks) {
    let (mut all, mut added) = (Vec::new(), Vec::new());
    for step in steps {
        if let Step::Delete {
            key,
            expects: Some(revision @ 1..),
        } = &step
        {
            added.push(all.len());
            all.push(Step::Check {
                key: Arc::clone(key),
                is: Check::Modified(*revision),
            });
        }
        all.push(step);
    }
    (all, AddedChecks(added))
}

impl AddedChecks {
    /// Makes a refusal name the caller's steps.
    pub(super) fn attribute(&self, mut error: ConsistentError) -> ConsistentError {
        if let ConsistentError::Refused(refusals) = &mut error {
            for refusal in &mut *refusals {
                let step = refusal.step;
                if self.0.contains(&step) {
                    refusal.why = Why::Changed;
                }
                refusal.step -= self.0.partition_point(|check| *check < step);
            }
            refusals.dedup_by_key(|refusal| refusal.step);
        }
        error
    }
}
