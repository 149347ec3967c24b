//! Writes that take effect only while a session holds a lock.

use std::sync::Arc;

use thane_core::consistent::{Check, Pair, Refusal, SessionId, Step, Why};

use super::{ConsistentError, ConsistentKv};

impl ConsistentKv {
    /// Like [`ConsistentKv::transact`], but reports a failed [`Check::HeldBy`] as a lost lock.
    ///
    /// # Errors
    /// [`ConsistentError::LockLost`] in that case.
    #[doc(hidden)]
    pub async fn transact_fenced(&self, steps: Vec<Step>) -> Result<Vec<Pair>, ConsistentError> {
        let is_fence = |step: &Step| {
            matches!(
                step,
                Step::Check {
                    is: Check::HeldBy(_),
                    ..
                }
            )
        };
        let fences: Vec<_> = steps.iter().map(is_fence).collect();
        let is_lost = |it: &Refusal| fences.get(it.step) == Some(&true) && denies_holding(it.why);
        self.transact(steps).await.map_err(|error| match error {
            ConsistentError::Refused(refusals) if refusals.iter().any(is_lost) => {
                ConsistentError::LockLost
            }
            error => error,
        })
    }

    /// Applies the steps only if the session holds the lock with this key.
    pub(super) async fn transact_holding(
        &self,
        key: Arc<str>,
        session: SessionId,
        mut steps: Vec<Step>,
    ) -> Result<Vec<Pair>, ConsistentError> {
        let is = Check::HeldBy(session);
        steps.insert(0, Step::Check { key, is });
        let mut result = self.transact_fenced(steps).await;
        if let Err(ConsistentError::Refused(refusals)) = &mut result {
            for refusal in refusals {
                refusal.step = refusal.step.saturating_sub(1);
            }
        }
        result
    }
}

/// A refusal of the whole transaction, for example of its size, also names the first step.
const fn denies_holding(why: Why) -> bool {
    matches!(why, Why::NotHeld | Why::Missing | Why::NoSession(_))
}
