//! Submits commands to the voters in this member's order of writes, and waits for their outcomes.

use std::sync::Arc;
use std::time::Duration;

use thane_core::CommandError;
use thane_core::consistent::{
    Check, Command, ConsistentStore, Outcome, Pair, Part, SessionId, Step,
};

use super::{ConsistentError, ConsistentKv, IdenticalCas, handover};
use crate::topics::Ticket;
use crate::topics::orderer::{Committed, KeysWrite, Patience, fits_one_batch};

type Decided = Result<Vec<Pair>, ConsistentError>;

/// A command that is ready to be sent.
struct Prepared {
    write: KeysWrite,
    /// The parts that it reads or may change, if the replica is partial.
    parts: Vec<Part>,
}

impl ConsistentKv {
    /// Submits a command, and waits for its outcome.
    pub(super) async fn decide(&self, command: Command) -> Decided {
        self.decide_with_slack(command, Duration::ZERO).await
    }

    /// Like [`ConsistentKv::decide`], but the command may wait this long for another write to share
    /// its log entry.
    pub(super) async fn decide_with_slack(&self, command: Command, slack: Duration) -> Decided {
        let mut prepared = self.prepare(command, None);
        prepared.write.slack = slack;
        let (_revision, pairs) = self.submit(prepared).await?;
        Ok(pairs)
    }

    /// Like [`ConsistentKv::decide`], for a transaction whose writes of unchanged values are skipped.
    /// Also returns its revision.
    pub(super) async fn decide_skipping(
        &self,
        steps: Vec<Step>,
        cas: IdenticalCas,
    ) -> Result<(u64, Vec<Pair>), ConsistentError> {
        let prepared = self.prepare(Command::Transact(steps), Some(cas));
        self.submit(prepared).await
    }

    async fn submit(
        &self,
        Prepared { write, parts }: Prepared,
    ) -> Result<(u64, Vec<Pair>), ConsistentError> {
        let ticket = self.ticket();
        wait_for_room(&ticket, &write).await?;
        let committed = self.node().decide(&ticket, write)?.await?;
        Ok((committed.revision, self.outcome(committed, &parts).await?))
    }

    /// Like [`ConsistentKv::decide_skipping`], but queues the transaction before it returns. Returns
    /// `None` if that is not possible.
    pub(super) fn try_decide(
        &self,
        steps: Vec<Step>,
    ) -> Option<impl Future<Output = Decided> + Send + use<>> {
        let command = Command::Transact(steps);
        let Prepared { mut write, parts } = self.prepare(command, Some(IdenticalCas::Writes));
        if write.patience == Patience::Deadline {
            write.patience = Patience::Pipelined;
        }
        let ticket = self.ticket();
        if !fits_one_batch(&write.commands) || ticket.is_crowded() {
            return None;
        }
        let committed = self.node().decide(&ticket, write).ok()?;
        let kv = self.clone();
        Some(async move { kv.outcome(committed.await?, &parts).await })
    }

    /// Encodes a command, followed by the [`handover`] of the lock that it frees.
    #[expect(
        clippy::needless_pass_by_value,
        reason = "a large value must be freed once it is encoded"
    )]
    fn prepare(&self, command: Command, skipping: Option<IdenticalCas>) -> Prepared {
        let first = skipping.map_or_else(|| command.encode(), |cas| command.encode_skipping(cas));
        self.replica().read_with_time(|store, time| {
            let handover = handover::after(&command, store, time);
            let released = releasing_sessions(&command, store);
            let patience = if released.is_empty() {
                Patience::Deadline
            } else {
                Patience::Release
            };
            let is_partial = store.coverage().is_some();
            let write = KeysWrite {
                commands: [first]
                    .into_iter()
                    .chain(handover.map(|it| it.encode()))
                    .collect(),
                only_reads: only_reads(&command),
                wants_outcome: is_partial,
                slack: Duration::ZERO,
                patience,
                released,
            };
            let parts = if is_partial {
                parts_of(&command)
            } else {
                Vec::new()
            };
            Prepared { write, parts }
        })
    }

    /// Returns the outcome of a command, once local reads of these parts show its effects.
    async fn outcome(&self, committed: Committed, parts: &[Part]) -> Decided {
        let view = self.node().view();
        let outcome = match committed.outcome {
            Some(outcome) => view
                .show(parts, committed.revision)
                .await
                .then_some(outcome),
            None => view.outcome(committed.revision).await,
        };
        match outcome {
            Some(Outcome::Done(pairs)) => Ok(pairs),
            Some(Outcome::Refused(refusals)) => Err(ConsistentError::Refused(refusals)),
            None => Err(ConsistentError::OutcomeUnknown),
        }
    }
}

fn only_reads(command: &Command) -> bool {
    let reads = |step: &Step| matches!(step, Step::Get(_) | Step::GetTree(_) | Step::Check { .. });
    matches!(command, Command::Transact(steps) if steps.iter().all(reads))
}

/// Returns the parts that a command reads or may change.
fn parts_of(command: &Command) -> Vec<Part> {
    let Command::Transact(steps) = command else {
        // The end of a session changes whichever keys it holds, and every replica has this part.
        return vec![Part::Summary];
    };
    let part = |step: &Step| match step {
        Step::DeleteTree(prefix) | Step::GetTree(prefix) => Part::Prefix(Arc::clone(prefix)),
        Step::Put { key, .. }
        | Step::Acquire { key, .. }
        | Step::Release { key, .. }
        | Step::Delete { key, .. }
        | Step::Get(key)
        | Step::Check { key, .. } => Part::Key(Arc::clone(key)),
    };
    let changes_locks = |step: &Step| {
        matches!(
            step,
            Step::Acquire { .. } | Step::Release { .. } | Step::DeleteTree(_)
        )
    };
    let sessions = steps.iter().any(changes_locks).then_some(Part::Sessions);
    steps.iter().map(part).chain(sessions).collect()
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
fn released_by(steps: &[Step], store: &ConsistentStore) -> Vec<SessionId> {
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
