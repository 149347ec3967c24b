//! The check that members' requests must pass until the log is first used. See
//! [`crate::predecessor`].

use std::sync::atomic::Ordering;
use std::time::Duration;

use thane::topics::authority::{Answer, Question, Request};
use tokio::time::{Instant, sleep};

use super::RaftGroup;
use crate::member::{Lineage, Member};
use crate::predecessor::SUPERSEDED;

/// Maximum time that a request waits while this voter compares signing keys with the sender, which
/// takes one round trip. After that, the sender has to retry.
const COMPARISON_WAIT: Duration = Duration::from_millis(100);
const COMPARISON_CHECK_INTERVAL: Duration = Duration::from_millis(2);

impl<M: Member> RaftGroup<M> {
    pub(crate) fn is_unused(&self) -> bool {
        self.shared.sequencer().is_unused()
    }

    pub(crate) async fn lineage(&self) -> Lineage {
        if !self.has_shared_keys.load(Ordering::Relaxed) {
            let keys = self.shared.sequencer().keys().to_vec();
            if keys.is_empty() {
                // Without a key, the group accepts no requests.
                return Lineage::First;
            }
            // The state machine does this too, but possibly later. Until then, the group's key
            // would look like a predecessor's.
            if self
                .member
                .tell_topics(Request::Keys {
                    group: self.group,
                    keys,
                })
                .await
                .is_err()
            {
                return Lineage::Unknown;
            }
            self.has_shared_keys.store(true, Ordering::Relaxed);
        }
        let has_adopted = self
            .member
            .cluster_log()
            .await
            .is_some_and(|log| !log.replaces.is_empty());
        match (
            self.member.lineage(self.group).await,
            self.is_replaced().await,
        ) {
            (Lineage::First, true) => Lineage::Unknown,
            // The members of a replaced log bring its key along.
            (Lineage::HasPredecessor, false) if has_adopted && self.group == 0 => Lineage::First,
            (lineage, _) => lineage,
        }
    }

    /// Returns the response to a member's request if the log must not serve it.
    pub(super) async fn check_first_use(&self, question: &Question) -> Option<Answer> {
        if !self.is_unused() || matches!(question, Question::Status) {
            return None;
        }
        let deadline = Instant::now() + COMPARISON_WAIT;
        loop {
            match self.lineage().await {
                Lineage::First => {
                    if let Question::Publish { items, .. } = question
                        && !items.is_empty()
                        && self.cannot_lead().is_none()
                    {
                        self.announce_first_use().await;
                    }
                    return None;
                }
                // A follower may simply be behind, so the leader decides.
                Lineage::HasPredecessor if self.cannot_lead().is_none() => {
                    return Some(Answer::Refused(SUPERSEDED.to_owned()));
                }
                Lineage::Unknown if Instant::now() < deadline => {
                    sleep(COMPARISON_CHECK_INTERVAL).await;
                }
                Lineage::HasPredecessor | Lineage::Unknown => return Some(Answer::Led(None)),
            }
        }
    }
}
