//! Sends session renewals past the queue of writes.
//!
//! The voters accept one request at a time from each publisher, so renewals use a second publisher
//! identity. Their order relative to writes does not matter.

use std::sync::{Arc, Weak};

use thane_core::CommandError;
use thane_core::consistent::limits::SESSIONS_MAX;
use thane_core::consistent::{Command, SessionId};
use thane_core::topics::limits::BATCH_MESSAGES_MAX;
use thane_core::topics::settings::Authority;
use thane_wire::wire;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use super::Orderer;
use super::group::entropy;
use super::proposer::{Action, CALL_TIMEOUT, Proposal, Proposer, RETRY_DELAY};
use crate::node::{Inner, Node};
use crate::topics::Sender;
use crate::topics::authority::{Answer, Item, KEYS_TOPIC};

pub(super) type Reply = oneshot::Sender<Result<Renewed, CommandError>>;

/// The result of a renewal.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Renewed {
    /// 0 if the leader has extended the lease without waiting for its log.
    pub(crate) revision: u64,
    /// Whether the leader has reported that the session exists. Otherwise, only a replica can tell.
    pub(crate) is_confirmed: bool,
}

impl Node {
    pub(crate) async fn renew(&self, session: SessionId) -> Result<Renewed, CommandError> {
        self.ensure_admitted()?;
        let queue = self.feature::<Orderer>().renewals.get_or_init(|| {
            let (queue, waiting) = mpsc::channel(SESSIONS_MAX);
            self.inner
                .runtime
                .spawn(renew_all(Arc::downgrade(&self.inner), waiting));
            queue
        });
        let (caller, outcome) = oneshot::channel();
        let item = Item {
            topic: KEYS_TOPIC,
            ahead: 0,
            payloads: vec![Command::Renew(session).encode()],
        };
        let proposal = Proposal {
            item,
            authority: Authority::Required,
            since: Instant::now(),
            caller,
        };
        // A closed queue drops the reply.
        _ = queue.send(proposal).await;
        outcome.await.map_err(|_dropped| CommandError::Stopped)?
    }
}

fn new_sender(node: &Node) -> Sender {
    Sender {
        member: node.name().into(),
        life: entropy(node).max(1),
    }
}

fn fail(proposals: Vec<Proposal<Reply>>, error: &CommandError) {
    for proposal in proposals {
        _ = proposal.caller.send(Err(error.clone()));
    }
}

async fn renew_all(node: Weak<Inner>, mut waiting: mpsc::Receiver<Proposal<Reply>>) {
    let mut proposer = None;
    let mut batch = Vec::new();
    while waiting.recv_many(&mut batch, BATCH_MESSAGES_MAX).await > 0
        && let Some(node) = Node::upgrade(&node)
    {
        let batch = std::mem::take(&mut batch);
        match node.authority().await {
            Ok(Some(card)) => {
                let proposer = proposer.get_or_insert_with(|| Proposer::fresh(new_sender(&node)));
                proposer.propose(proposer.sender(), card.voters.clone(), batch);
                commit(&node, proposer, &card.voters).await;
            }
            Ok(None) => fail(batch, &node.no_authority().await),
            Err(error) => fail(batch, &error),
        }
    }
}

async fn commit(node: &Node, proposer: &mut Proposer<Reply>, voters: &[String]) {
    let mut is_confirmed = false;
    loop {
        proposer.set_marks(node.marks());
        match proposer.poll(Instant::now(), node.highest_revision(), || entropy(node)) {
            Some(Action::Call(voter, request)) => {
                let response = node
                    .call_voter(&voter, voters, 0, request, CALL_TIMEOUT)
                    .await;
                let flagged = response.as_ref().map(wire::decode::<(Answer, bool)>);
                is_confirmed = matches!(flagged, Ok(Ok((_, true))));
                for proposal in proposer.take_extended(&response) {
                    _ = proposal.caller.send(Ok(Renewed {
                        revision: 0,
                        is_confirmed,
                    }));
                }
                proposer.receive(Instant::now(), voter, response);
            }
            Some(Action::ReplaceSender(_)) => {
                proposer.continue_as(Instant::now(), Ok(new_sender(node)));
            }
            Some(Action::Reconnect(voters)) => node.reconnect(voters).await,
            Some(Action::Pause) => {
                node.pause(RETRY_DELAY).await;
                if let Ok(Some(card)) = node.authority().await {
                    proposer.set_voters(card.voters);
                }
            }
            Some(Action::Commit(_, numbered)) => {
                for (proposal, revision) in numbered {
                    _ = proposal.caller.send(Ok(Renewed {
                        revision,
                        is_confirmed,
                    }));
                }
            }
            Some(Action::Fail(proposals, error)) => fail(proposals, &node.layer_error(error)),
            Some(Action::PublishUnordered(_)) => unreachable!("renewals require the voters"),
            None => return,
        }
    }
}
