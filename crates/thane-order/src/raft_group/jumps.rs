//! Makes the numbers of topics jump after this log has adopted one of its recoveries. The members that
//! return bring that log's higher numbers, and every member would then ignore lower ones.

use thane::Error;
use thane::sync::lock;

use super::RaftGroup;
use super::versions::Support;
use crate::member::Member;
use crate::types::{JUMPS, LogCommand};

impl<M: Member> RaftGroup<M> {
    /// Returns the jump that must precede the next message, if there is one.
    pub(super) fn due_jump(&self) -> Option<LogCommand> {
        let adopted = (*lock(&self.adopted_recovery))?;
        let is_due = adopted.number > self.shared.sequencer().last_adoption();
        is_due.then(|| LogCommand::Jump {
            time: self.member.clock(),
            recoveries: adopted.recoveries.saturating_add(1),
            adoption: adopted.number,
        })
    }

    pub(super) async fn jump_if_due(&self) -> Result<(), Error> {
        let Some(jump) = self.due_jump() else {
            return Ok(());
        };
        match self.support_for(JUMPS).await {
            // If this fails, the next round retries.
            Support::Complete => _ = self.write(jump).await,
            Support::Unknown => {}
            Support::MissingOn(name) => {
                return Err(Error::unavailable(format!(
                    "totally ordered topics cannot continue above the numbers of an adopted log, \
                     because {name} runs an earlier release; upgrade it"
                )));
            }
        }
        Ok(())
    }
}
