//! Finds the leader of a group, and routes around voters that do not respond.

use std::time::Duration;

use thane_core::Error;
use tokio::time::Instant;

use crate::calls::CallError;
use crate::node::Node;
use crate::topics::authority::{Answer, Card, Hints, Question, service};

/// How long an unreachable voter is avoided. If it is the leader, another voter relays this member's requests meanwhile.
const AVOID_FOR: Duration = Duration::from_secs(30);

/// One member's route to the leader of a group.
#[derive(Debug)]
pub(super) struct Way {
    pub(super) group: u32,
    /// The voter that last handled a request, or that another voter named as the leader.
    leader: Option<String>,
    /// The position of the last voter that was tried without a hint.
    rotation: usize,
    /// The last voter that did not respond, and when.
    unreachable: Option<(String, Instant)>,
}

/// Why a request to a voter failed.
#[derive(Debug)]
pub(super) enum Failed {
    Refused(Error),
    /// No usable response arrived.
    Silent {
        problem: String,
        may_have_arrived: bool,
    },
}

impl Way {
    pub(super) const fn new(group: u32) -> Self {
        Self { group, leader: None, rotation: 0, unreachable: None }
    }

    /// Sends a question to the leader, or to a voter that may know it.
    ///
    /// A voter without a quorum may be the only one that is cut off, or may have been removed while it was down. That
    /// response is therefore accepted only after all other voters have been tried.
    pub(super) async fn ask(
        &mut self,
        node: &Node,
        card: &Card,
        question: &Question,
        patience: Duration,
    ) -> Result<Answer, Failed> {
        let mut answer = self.ask_one(node, card, question, patience).await;
        for _ in 1..card.voters.len() {
            let Ok(Answer::NoQuorum { .. }) = answer else { break };
            match self.ask_one(node, card, question, patience).await {
                Err(Failed::Silent { may_have_arrived: false, .. }) => {}
                other => answer = other,
            }
        }
        answer
    }

    async fn ask_one(
        &mut self,
        node: &Node,
        card: &Card,
        question: &Question,
        patience: Duration,
    ) -> Result<Answer, Failed> {
        let voter = self.choose(&card.voters, Instant::now());
        let hints = Hints {
            highest_revision: node.inner.replicas.highest_revision(),
            unreachable: self.unreachable.as_ref().map(|(name, _)| name.clone()),
            ..Hints::default()
        };
        let answer = match node.call(&voter, service(self.group), hints.after(question), patience).await {
            Ok(answer) => answer,
            Err(CallError::Busy(_)) => return Ok(Answer::Busy),
            Err(error) => {
                self.unreachable = Some((voter, Instant::now()));
                return Err(Failed::Silent {
                    problem: error.to_string(),
                    may_have_arrived: !error.is_certain(),
                });
            }
        };
        let answer = Answer::decode_or_refusal(&answer).map_err(|error| Failed::Silent {
            problem: format!("{voter}: {error}"),
            may_have_arrived: true,
        })?;
        self.responded(voter, answer.as_ref().ok());
        answer.map_err(Failed::Refused)
    }

    fn choose(&mut self, voters: &[String], now: Instant) -> String {
        self.unreachable.take_if(|(_, since)| now.saturating_duration_since(*since) > AVOID_FOR);
        self.leader.take().unwrap_or_else(|| {
            self.rotation += 1;
            let is_avoided =
                |voter: &String| self.unreachable.as_ref().is_some_and(|(name, _)| name == voter);
            // If the avoided voter is the leader and has recovered, the others relay to it or name it.
            self.rotation += usize::from(is_avoided(&voters[self.rotation % voters.len()]));
            voters[self.rotation % voters.len()].clone()
        })
    }

    fn responded(&mut self, voter: String, answer: Option<&Answer>) {
        self.unreachable.take_if(|(name, _)| *name == voter);
        match answer {
            Some(Answer::Led(leader)) => self.leader.clone_from(leader),
            Some(Answer::NoQuorum { .. }) => {}
            _ => self.leader = Some(voter),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_voter_that_hangs_is_only_tried_again_after_a_hint_or_a_while() {
        let (voters, now) = (["a", "b", "c"].map(str::to_owned), Instant::now());
        let mut way = Way::new(0);
        way.unreachable = Some(("b".into(), now));
        assert_eq!([(); 4].map(|()| way.choose(&voters, now)), ["c", "a", "c", "a"]);
        way.responded("a".into(), Some(&Answer::Led(Some("b".into()))));
        assert_eq!(way.choose(&voters, now), "b");
        assert_eq!(way.choose(&voters, now + 2 * AVOID_FOR), "b");
        way.unreachable = Some(("a".into(), now));
        assert_eq!(way.choose(&voters[..1], now), "a", "a single voter has no substitute");
    }
}
