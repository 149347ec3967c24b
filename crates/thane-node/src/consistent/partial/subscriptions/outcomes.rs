//! Fetches the outcomes that did not fit into the responses to their writes.

use thane_core::consistent::{Outcome, Pair};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::Subscriptions;
use crate::consistent::REPLICA_TIMEOUT;
use crate::consistent::partial::messages::OutcomePage;
use crate::topics::authority::wanted::OUTCOMES_MAX;

/// A writer that waits for its outcome.
#[derive(Debug)]
pub(super) struct Awaited {
    revision: u64,
    /// The pairs from the pages before the last.
    pairs: Vec<Pair>,
    /// The last page.
    last: Option<OutcomePage>,
    deadline: Instant,
    reply: oneshot::Sender<Option<Outcome>>,
}

impl Awaited {
    fn resolve(mut self) {
        let mut outcome = self.last.and_then(|page| page.outcome);
        if let Some(Outcome::Done(pairs)) = &mut outcome {
            self.pairs.append(pairs);
            *pairs = self.pairs;
        }
        // The send fails if the writer has given up.
        _ = self.reply.send(outcome);
    }
}

impl Subscriptions {
    /// Returns the outcome of a command once the replica shows its effects, or `None` if it is
    /// unknown.
    pub(in crate::consistent) fn await_outcome(
        &mut self,
        revision: u64,
        now: Instant,
    ) -> oneshot::Receiver<Option<Outcome>> {
        let (reply, outcome) = oneshot::channel();
        self.awaited.push(Awaited {
            revision,
            pairs: Vec::new(),
            last: None,
            deadline: now + REPLICA_TIMEOUT,
            reply,
        });
        outcome
    }

    /// When the first writer stops waiting.
    pub(in crate::consistent) fn deadline(&self) -> Option<Instant> {
        self.awaited.first().map(|it| it.deadline)
    }

    pub(in crate::consistent) fn expire(&mut self, now: Instant) {
        let late = self.awaited.partition_point(|it| it.deadline <= now);
        self.give_up_outcomes(late);
    }

    /// Tells this many writers that their outcomes are unknown.
    pub(super) fn give_up_outcomes(&mut self, count: usize) {
        for awaited in self.awaited.drain(..count) {
            _ = awaited.reply.send(None);
        }
    }

    /// See [`Wanted::outcomes`](crate::topics::authority::Wanted::outcomes).
    pub(super) fn missing_outcomes(&mut self) -> Vec<(u64, u64)> {
        self.awaited.retain(|it| !it.reply.is_closed());
        let missing = self.awaited.iter().filter(|it| it.last.is_none());
        let outcomes = missing.map(|it| (it.revision, it.pairs.len() as u64));
        outcomes.take(OUTCOMES_MAX).collect()
    }

    pub(super) fn receive_outcomes(&mut self, pages: Vec<OutcomePage>, now: Instant) {
        // Both lists are in the order of the request.
        let mut waiting = self.awaited.iter_mut().filter(|it| it.last.is_none());
        for page in pages {
            let Some(awaited) = waiting.find(|it| it.revision == page.revision) else {
                break;
            };
            match page.outcome {
                Some(Outcome::Done(pairs)) if !page.is_last => {
                    awaited.pairs.extend(pairs);
                    awaited.deadline = now + REPLICA_TIMEOUT;
                }
                _ => awaited.last = Some(page),
            }
        }
        self.awaited.sort_by_key(|it| it.deadline);
    }

    /// Responds to the writers whose outcomes are complete.
    pub(super) fn resolve_outcomes(&mut self) {
        let arrived = self.awaited.extract_if(.., |it| it.last.is_some());
        arrived.for_each(Awaited::resolve);
    }
}
