//! The leader's side of a restore: checks each step, and appends it to the log.

use std::sync::Arc;

use thane::Error;
use thane::consistent::{ConsistentStore, RestoreReply, RestoreStep, Why};
use thane::topics::authority::Answer;
use thane_wire::wire;

use super::{RaftGroup, Respond};
use crate::member::Member;
use crate::revisions::restore_floor;
use crate::types::LogCommand;

/// Maximum revision that a restore can skip to. It leaves headroom below 2^53, where JavaScript
/// loses precision.
const REVISION_MAX: u64 = 9_000_000_000_000_000;

impl<M: Member> RaftGroup<M> {
    /// Executes a step of a restore, and responds once it is committed.
    pub(super) async fn serve_restore(self: Arc<Self>, step: RestoreStep, respond: Respond) {
        let reply = self.restore(step).await.unwrap_or_else(RestoreReply::from);
        respond(wire::encode(&reply).into());
    }

    async fn restore(self: &Arc<Self>, mut step: RestoreStep) -> Result<RestoreReply, Error> {
        match self.cannot_lead().or_else(|| self.cannot_decide()) {
            Some(Answer::Refused(reason)) => return Err(Error::unavailable(reason)),
            Some(answer) => return Ok(RestoreReply::General(answer)),
            None => {}
        }
        if let RestoreStep::Commit {
            above: above @ REVISION_MAX..,
            ..
        } = step
        {
            return Err(Error::invalid(format!(
                "revisions cannot continue above {above}: the number must be below {REVISION_MAX}"
            )));
        }
        if let RestoreStep::Commit { above, .. } = &mut step {
            *above = restore_floor(self.member.clock(), self.shared.replica.revision(), *above);
        }
        if self
            .write(LogCommand::Restore {
                time: self.member.clock(),
                step: step.clone(),
            })
            .await
            .is_err()
        {
            return Ok(RestoreReply::General(Answer::Led(None)));
        }
        match step {
            RestoreStep::Part { id, offset, .. } if self.shared.upload().received(id) > offset => {
                Ok(RestoreReply::Accepted)
            }
            RestoreStep::Part { offset, bytes, .. }
                if offset.saturating_add(bytes.len() as u64) > self.capacity() =>
            {
                Err(Error::invalid(format!(
                    "the backup's consistent keys exceed the capacity of {} MiB; run 'thane voters \
                     resize' first",
                    self.capacity() >> 20
                )))
            }
            RestoreStep::Part { .. } => Err(self.restore_failure(None)),
            RestoreStep::Commit { id, .. } => {
                let revision = self.shared.replica.read(|keys| keys.start_of_epoch(id));
                revision
                    .map(RestoreReply::Restored)
                    .ok_or_else(|| self.restore_failure(self.shared.refusal_of_restore(id)))
            }
        }
    }

    fn capacity(&self) -> u64 {
        self.shared.replica.read(ConsistentStore::bytes_max) as u64
    }

    /// The error for a step that had no effect.
    fn restore_failure(&self, refusal: Option<Why>) -> Error {
        match refusal {
            Some(Why::Full) => Error::overloaded(format!(
                "the backup and the keys that are held as locks exceed the capacity of {} MiB; \
                 release some locks, or run 'thane voters resize'",
                self.capacity() >> 20
            )),
            Some(_) => Error::invalid("the backup contains an invalid key"),
            None => Error::conflict(
                "the voters discarded the upload, because it stalled or another restore has \
                 started",
            ),
        }
    }
}
