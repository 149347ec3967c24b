//! Fencing of the voters that return with their old disks after another voter was [recovered](crate::recover).
//!
//! Two of them would form a quorum, learn the recovered voter's term from its responses, and overwrite its log. A recovery
//! skips so many terms that both sides can tell its log from the old one.

use thane::topics::authority::{Answer, Question, service};
use tokio::task::JoinSet;

use super::{RPC_TIMEOUT, RaftGroup};
use crate::member::Member;
use crate::recovery::RECOVERED_TERM_MIN;

/// Whether a recovery lies between two terms.
pub(super) const fn is_superseded(term: u64, by: u64) -> bool {
    by.saturating_sub(term) > RECOVERED_TERM_MIN / 2
}

impl<M: Member> RaftGroup<M> {
    /// Stops this voter if one of these voters has been recovered without it. Returns whether it did.
    pub(super) async fn stops_if_superseded(&self, voters: impl Iterator<Item = String>) -> bool {
        let mut terms = JoinSet::new();
        for name in voters {
            let (member, group) = (self.member.clone(), self.group);
            terms.spawn(Box::pin(async move {
                let response =
                    member.call(&name, service(group), Question::Status.encode(), RPC_TIMEOUT).await;
                let Ok(Answer::Status(status)) = Answer::decode(&response.ok()?) else { return None };
                Some((name, status.term))
            }));
        }
        let mut terms = terms.join_all().await.into_iter().flatten();
        let own = self.metrics().current_term;
        let Some((name, _)) = terms.find(|(_, term)| is_superseded(own, *term)) else { return false };
        self.give_up(format!(
            "its log is obsolete, because the voters were recovered without it and now include {name}; stop this agent, \
             delete {} from its data directory, start it, and run 'thane voters add {}'",
            crate::disk::FILE,
            self.member.name()
        ));
        true
    }
}
