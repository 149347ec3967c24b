//! Makes the numbers of topics jump above those of another recovery of this log. Its members bring
//! their messages along when they return, and every member would then ignore lower numbers.

use thane::Error;
use thane::topics::authority::{Reply, Request};

use super::RaftGroup;
use super::versions::Support;
use crate::member::Member;
use crate::types::{JUMPS, LogCommand};

impl<M: Member> RaftGroup<M> {
    /// Returns the highest number that this member has, if it comes from a jump that this log has not made.
    async fn foreign_number(&self) -> Option<u64> {
        let log = self.member.cluster_log().await?;
        if log.id.recoveries == 0 && log.replaces.is_empty() {
            return None;
        }
        let Ok(Reply::Past(past)) = self.member.tell_topics(Request::Past(self.group)).await else {
            return None;
        };
        Some(past.highest).filter(|number| self.shared.sequencer().is_overtaken_by(*number))
    }

    pub(super) async fn jump_if_overtaken(&self) -> Result<(), Error> {
        let Some(above) = self.foreign_number().await else {
            return Ok(());
        };
        match self.support_for(JUMPS).await {
            // If this fails, the next round retries.
            Support::Complete => _ = self.write(LogCommand::Jump { above }).await,
            Support::Unknown => {}
            Support::MissingOn(name) => {
                return Err(Error::unavailable(format!(
                    "totally ordered topics cannot continue above the numbers of another log, \
                     because {name} runs an earlier release; upgrade it"
                )));
            }
        }
        Ok(())
    }
}
