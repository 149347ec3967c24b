//! Carries out a [`Proposer`]'s calls to the voters, for writes and for renewals.

use bytes::Bytes;
use thane_core::CommandError;
use tokio::time::Instant;

use super::proposer::{Action, CALL_TIMEOUT, Proposal, Proposer};
use crate::calls::{CallError, out_of_band_line};
use crate::node::Node;
use crate::topics::Sender;
use crate::topics::authority::service;

/// The callers of a batch. Writes and renewals treat their outcomes differently.
pub(super) trait Callers<T> {
    /// Sees each response before the proposer does.
    fn inspect(&mut self, _proposer: &mut Proposer<T>, _response: &Result<Bytes, CallError>) {}

    /// Returns the publisher identity that replaces this one.
    async fn replace_sender(&mut self, before: Sender) -> Result<Sender, CommandError>;

    async fn commit(&mut self, sender: Sender, numbered: Vec<(Proposal<T>, u64)>);

    async fn publish_unordered(&mut self, proposals: Vec<Proposal<T>>);

    fn fail(&mut self, proposals: Vec<Proposal<T>>, error: &CommandError);
}

impl Node {
    /// Drives a proposer until every proposal of its batch has an outcome.
    pub(super) async fn finish_batch<T>(
        &self,
        proposer: &mut Proposer<T>,
        group: u32,
        voters: &[String],
        callers: &mut impl Callers<T>,
    ) {
        loop {
            proposer.set_marks(self.marks());
            let action = proposer.poll(Instant::now(), self.highest_revision(), || self.entropy());
            match action {
                None => return,
                Some(Action::Call(voter, request)) => {
                    let response = if proposer.is_on_detour() {
                        let line = out_of_band_line(service(group));
                        self.call_voter_on(line, &voter, voters, group, request, CALL_TIMEOUT)
                            .await
                    } else {
                        self.call_voter(&voter, voters, group, request, CALL_TIMEOUT)
                            .await
                    };
                    callers.inspect(proposer, &response);
                    proposer.receive(Instant::now(), voter, response);
                }
                Some(Action::ReplaceSender(before)) => {
                    let sender = callers.replace_sender(before).await;
                    proposer.continue_as(Instant::now(), sender.map_err(Into::into));
                }
                Some(Action::Reconnect(voters)) => self.reconnect(voters).await,
                Some(Action::Pause) => {
                    self.pause(proposer.retry_delay()).await;
                    if let Ok(Some(card)) = self.authority().await {
                        proposer.set_voters(card.voters);
                    }
                }
                Some(Action::Commit(sender, numbered)) => callers.commit(sender, numbered).await,
                Some(Action::PublishUnordered(proposals)) => {
                    callers.publish_unordered(proposals).await;
                }
                Some(Action::Fail(proposals, error)) => {
                    callers.fail(proposals, &self.layer_error(error));
                }
            }
        }
    }

    /// A random value that a process does not repeat after its memory was rolled back.
    pub(super) fn entropy(&self) -> u32 {
        // If this fails, the clock is the only source of randomness.
        let random = self.host().random::<8>().unwrap_or_default();
        let now = self.host().unix_ms().to_le_bytes();
        (thane_wire::gossip::digest(&[&random[..], &now[..]].concat()) >> 32) as u32
    }
}
