//! Makes the numbers of topics jump above those of another recovery of this log. Its members bring
//! their messages along when they return, and every member would then ignore lower numbers.

use std::sync::atomic::Ordering;

use thane::Error;
use thane::topics::authority::{Reply, Request};

use super::RaftGroup;
use super::versions::Support;
use crate::member::Member;
use crate::revisions::topic_floor;
use crate::types::{JUMPS, LogCommand};

impl<M: Member> RaftGroup<M> {
    /// Returns a number above those of a recovery that an operator has discarded in favor of this log.
    /// Messages that were ordered before its members return would not reach them. A log that has jumped
    /// before cannot tell whether it has done so since, and relies on those members' numbers.
    async fn expected_number(&self) -> Option<u64> {
        let log = self.member.cluster_log().await?;
        let recoveries = log.replaces.iter().map(|id| id.recoveries).max()?;
        let is_due = recoveries > log.id.recoveries && !self.shared.sequencer().has_jumped();
        is_due.then(|| topic_floor(self.member.clock(), recoveries + 1))
    }

    /// Makes the next leadership of this voter order no message before that jump.
    pub(super) async fn expect_jump(&self) {
        let is_expected = self.expected_number().await.is_some();
        self.is_jump_expected.store(is_expected, Ordering::Relaxed);
    }

    pub(super) fn awaits_jump(&self) -> bool {
        self.is_jump_expected.load(Ordering::Relaxed)
            && !self.shared.sequencer().has_jumped()
            && self.common_version().is_none_or(|version| version >= JUMPS)
    }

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
        let Some(above) = self
            .foreign_number()
            .await
            .max(self.expected_number().await)
        else {
            return Ok(());
        };
        match self.support_for(JUMPS).await {
            // If this fails, the next round retries.
            Support::Complete => _ = self.write(LogCommand::Jump { above }).await,
            Support::Unknown => {}
            Support::MissingOn(name) => {
                return Err(Error::unavailable(format!(
                    "totally ordered topics cannot continue above the numbers of another log, \
                     because {name} runs 0.1.4; upgrade it"
                )));
            }
        }
        Ok(())
    }
}
