//! Sends session renewals past the queue of writes.
//!
//! The voters accept one request at a time from each publisher, so renewals use a second publisher
//! identity. Their order relative to writes does not matter.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use thane_core::consistent::limits::SESSIONS_MAX;
use thane_core::consistent::{Command, SessionId};
use thane_core::topics::settings::Authority;
use thane_core::{CommandError, Error};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use super::Orderer;
use super::exchange::Callers;
use super::proposer::{Proposal, Proposer, Renewal};
use crate::calls::CallError;
use crate::node::{Inner, Node};
use crate::task::boxed;
use crate::topics::Sender;
use crate::topics::authority::{Item, KEYS_TOPIC, SessionReport};

pub(super) type Reply = oneshot::Sender<Result<Renewal, CommandError>>;

impl Node {
    pub(crate) async fn renew(&self, session: SessionId) -> Result<Renewal, CommandError> {
        self.ensure_admitted()?;
        let outcome = self.start_renewal(session).await;
        outcome.await.map_err(|_dropped| CommandError::Stopped)?
    }

    pub(super) async fn start_renewal(
        &self,
        session: SessionId,
    ) -> oneshot::Receiver<Result<Renewal, CommandError>> {
        let queue = self.feature::<Orderer>().renewals.get_or_init(|| {
            let (queue, waiting) = mpsc::channel(SESSIONS_MAX);
            self.inner
                .runtime
                .spawn(boxed(renew_all(Arc::downgrade(&self.inner), waiting)));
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
        outcome
    }
}

async fn renew_all(node: Weak<Inner>, mut waiting: mpsc::Receiver<Proposal<Reply>>) {
    let mut proposer = None;
    let mut batch = Vec::new();
    while waiting
        .recv_many(&mut batch, SessionReport::SESSIONS_MAX)
        .await
        > 0
        && let Some(node) = Node::upgrade(&node)
    {
        let batch = std::mem::take(&mut batch);
        let mut holders = Holders(&node);
        match node.authority().await {
            Ok(Some(card)) => {
                let proposer =
                    proposer.get_or_insert_with(|| Proposer::for_renewals(holders.new_sender()));
                proposer.suggest_leader(node.consistent_leader(), Instant::now());
                proposer.propose(proposer.sender(), card.voters.clone(), batch);
                node.finish_batch(proposer, 0, &card.voters, &mut holders)
                    .await;
            }
            Ok(None) => holders.fail(batch, &node.no_authority().await),
            Err(error) => holders.fail(batch, &error),
        }
    }
}

/// The callers of one batch of renewals.
struct Holders<'a>(&'a Node);

impl Holders<'_> {
    fn new_sender(&self) -> Sender {
        Sender {
            member: self.0.name().into(),
            life: self.0.entropy().max(1),
        }
    }
}

impl Callers<Reply> for Holders<'_> {
    fn inspect(&mut self, proposer: &mut Proposer<Reply>, response: &Result<Bytes, CallError>) {
        for (proposal, renewal) in proposer.take_renewed(response) {
            _ = proposal.caller.send(Ok(renewal));
        }
    }

    async fn replace_sender(&mut self, _before: Sender) -> Result<Sender, CommandError> {
        Ok(self.new_sender())
    }

    /// A leader reports on the sessions, so a response without a report is malformed.
    async fn commit(&mut self, _sender: Sender, numbered: Vec<(Proposal<Reply>, u64)>) {
        let error = Error::in_doubt("the leader has not reported on the renewed sessions; retry");
        let proposals = numbered.into_iter().map(|(proposal, _)| proposal);
        self.fail(proposals.collect(), &CommandError::Typed(error));
    }

    async fn publish_unordered(&mut self, _proposals: Vec<Proposal<Reply>>) {
        unreachable!("renewals require the voters");
    }

    fn fail(&mut self, proposals: Vec<Proposal<Reply>>, error: &CommandError) {
        for proposal in proposals {
            _ = proposal.caller.send(Err(error.clone()));
        }
    }
}
