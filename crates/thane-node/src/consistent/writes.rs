//! Submits commands to the voters in this member's order of writes, and waits for their outcomes.

use std::sync::Arc;
use std::time::Duration;

use thane_core::CommandError;
use thane_core::consistent::{Check, Command, ConsistentStore, Outcome, Pair, SessionId, Step};

use super::unchanged::Reduced;
use super::{ConsistentError, ConsistentKv, handover};
use crate::topics::orderer::line::Turn;
use crate::topics::orderer::{KeysWrite, Patience, fits_one_batch};
use crate::topics::{IfOvertaken, Ticket};

/// How long later writes wait for the replica to show the result of a committed check. A replica
/// that takes longer is far behind, and may take minutes.
const CHECK_RESULT_WAIT: Duration = Duration::from_secs(1);

type Decided = Result<Vec<Pair>, ConsistentError>;

impl ConsistentKv {
    /// Submits a command, and waits for its outcome.
    pub(super) async fn decide(&self, command: Command) -> Decided {
        self.decide_with_slack(command, Duration::ZERO).await
    }

    /// Like [`ConsistentKv::decide`], but the command may wait this long for another write to share
    /// its log entry.
    pub(super) async fn decide_with_slack(&self, command: Command, slack: Duration) -> Decided {
        let write = KeysWrite {
            slack,
            ..self.prepare(command)
        };
        let ticket = self.ticket();
        wait_for_room(&ticket, &write).await?;
        let revision = self.node().decide(&ticket, write)?;
        self.outcome(revision.await?).await
    }

    /// Like [`ConsistentKv::decide`], but queues the command before it returns. Returns `None` if
    /// that is not possible.
    pub(super) fn try_decide(
        &self,
        command: Command,
    ) -> Option<impl Future<Output = Decided> + Send + use<>> {
        let mut write = self.prepare(command);
        if write.patience == Patience::Deadline {
            write.patience = Patience::Pipelined;
        }
        let ticket = self.ticket();
        if !fits_one_batch(&write.commands) || ticket.is_crowded() {
            return None;
        }
        let revision = self.node().decide(&ticket, write).ok()?;
        let kv = self.clone();
        Some(async move { kv.outcome(revision.await?).await })
    }

    /// Submits the reduced form of a transaction, or else the original, in one place of the order.
    pub(super) async fn decide_reduced(&self, reduced: Reduced, original: Vec<Step>) -> Decided {
        let original = self.prepare(Command::Transact(original));
        let is_release = original.patience == Patience::Release;
        let attempts = Box::pin(self.clone().try_both(self.ticket(), reduced, original));
        if !is_release {
            return attempts.await;
        }

        // The second attempt must be made even if the caller gives up.
        let task = self.node().inner.runtime.spawn(attempts);
        task.await.unwrap_or(Err(CommandError::Stopped.into()))
    }

    async fn try_both(self, ticket: Ticket, reduced: Reduced, original: KeysWrite) -> Decided {
        let node = self.node();
        let reduced_write = |turn| KeysWrite {
            effect: Arc::clone(&original.effect),
            turn,
            ..self.prepare(Command::Transact(reduced.steps.clone()))
        };
        let first_turn = if reduced.changes_nothing() {
            Turn::Probe
        } else {
            Turn::More
        };
        wait_for_room(&ticket, &original).await?;
        let revision = node.decide(&ticket, reduced_write(first_turn))?.await?;

        let mut outcome = std::pin::pin!(self.outcome(revision));
        let prompt = node.within(CHECK_RESULT_WAIT, &mut outcome).await;
        let outcome = if let Some(outcome) = prompt {
            outcome
        } else {
            ticket.step_aside(IfOvertaken::Refuse);
            outcome.await
        };

        match outcome {
            Err(ConsistentError::Refused(_)) => {
                let revision = node.decide(&ticket, original)?;
                self.outcome(revision.await?).await
            }
            Ok(pairs) if first_turn == Turn::Probe => {
                node.decide(&ticket, reduced_write(Turn::Confirm))?.await?;
                Ok(reduced.results(pairs))
            }
            outcome => {
                ticket.finish_write();
                outcome.map(|pairs| reduced.results(pairs))
            }
        }
    }

    /// Encodes a command, followed by the [`handover`] of the lock that it frees.
    fn prepare(&self, command: Command) -> KeysWrite {
        let (handover, released) = self.replica().read_with_time(|store, time| {
            let handover = handover::after(&command, store, time);
            (handover, releasing_sessions(&command, store))
        });
        let commands = [&command].into_iter().chain(&handover);
        let patience = if released.is_empty() {
            Patience::Deadline
        } else {
            Patience::Release
        };
        KeysWrite {
            commands: commands.map(Command::encode).collect(),
            effect: Arc::new(command),
            turn: Turn::Last,
            slack: Duration::ZERO,
            patience,
            released,
        }
    }

    pub(super) async fn outcome(&self, revision: u64) -> Decided {
        match self.node().view().outcome(revision).await {
            Some(Outcome::Done(pairs)) => Ok(pairs),
            Some(Outcome::Refused(refusals)) => Err(ConsistentError::Refused(refusals)),
            None => Err(ConsistentError::OutcomeUnknown),
        }
    }
}

/// A release does not wait, because it would be lost if its caller gave up meanwhile.
async fn wait_for_room(ticket: &Ticket, write: &KeysWrite) -> Result<(), CommandError> {
    if write.patience == Patience::Release || !ticket.is_crowded() {
        return Ok(());
    }
    // Boxed, so that the future of every write stays small.
    Box::pin(ticket.wait_for_room("commands")).await
}

/// Returns the sessions whose locks this command may free.
fn releasing_sessions(command: &Command, store: &ConsistentStore) -> Vec<SessionId> {
    match command {
        Command::End(session) => vec![*session],
        Command::Transact(steps) => released_by(steps, store),
        _ => Vec::new(),
    }
}

/// Like [`releasing_sessions`], for a transaction. A partial replica has the locks of the sessions
/// that are renewed through its member, and those are the ones that matter.
pub(super) fn released_by(steps: &[Step], store: &ConsistentStore) -> Vec<SessionId> {
    let checked_holder = |deleted: &Arc<str>| {
        steps.iter().find_map(|step| match step {
            Step::Check {
                key,
                is: Check::HeldBy(session),
            } if key == deleted => Some(*session),
            _ => None,
        })
    };
    let mut sessions = Vec::new();
    for step in steps {
        match step {
            Step::Release { session, .. } => sessions.push(*session),
            Step::Delete { key, .. } => {
                let holder = store.cached_pairs().get(key).and_then(|pair| pair.holder);
                let holder = holder.map(|holder| holder.session);
                sessions.extend(holder.or_else(|| checked_holder(key)));
            }
            Step::DeleteTree(prefix) => {
                let locks = store.cached_locks();
                let deleted = locks.filter(|(_, key)| key.starts_with(&**prefix));
                sessions.extend(deleted.map(|(session, _)| *session));
                sessions.dedup();
            }
            _ => {}
        }
    }
    sessions
}
