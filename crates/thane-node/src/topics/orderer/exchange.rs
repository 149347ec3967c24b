//! Carries out a [`Proposer`]'s calls to the voters, for writes and for renewals.

use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use thane_core::CommandError;
use tokio::time::Instant;

use super::proposer::{Action, CALL_TIMEOUT, Proposal, Proposer};
use crate::calls::{BULK_LINES, CallError, Pending, out_of_band_line};
use crate::driver::events::Marks;
use crate::node::Node;
use crate::topics::Sender;
use crate::topics::authority::service;

/// A larger request uses a separate connection, so that renewals and reads do not wait behind it.
const SMALL_REQUEST_BYTES_MAX: usize = 32 << 10;
/// The lowest expected share of a busy link to the voters, in bytes per second. Only a paced stream
/// shows whether a request is moving.
const BANDWIDTH_MIN: u32 = 40_000;
/// The time from a renewal to its copy. A queue that overflows drops packets for seconds, so the copy
/// is as late as a round trip of 3 s allows within a renewal's 5 s.
const COPY_DELAY: Duration = Duration::from_millis(1500);

/// The voters of one Raft group.
#[derive(Debug, Clone, Copy)]
pub(super) struct Voters<'a> {
    pub(super) group: u32,
    pub(super) names: &'a [String],
}

/// A renewal that has timed out, or the copy of one that is late. On a line whose queue has just
/// grown, its response still comes long before that of a new connection.
struct Overdue<'a> {
    call: Pending<'a>,
    /// The voter that the proposer has chosen, which a copy reaches through another voter.
    voter: String,
}

/// The callers of a batch. Writes and renewals treat their outcomes differently.
pub(super) trait Callers<T> {
    /// Sees each response before the proposer does.
    fn inspect(&mut self, proposer: &mut Proposer<T>, response: &Result<Bytes, CallError>);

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
        let voters = Voters {
            group,
            names: voters,
        };
        let mut overdue = Vec::new();
        proposer.share_last_write(self.last_write(group));
        loop {
            proposer.set_marks(self.marks());
            let action = proposer.poll(Instant::now(), self.highest_revision(), || self.entropy());
            match action {
                None => return,
                Some(Action::Call(voter, request)) => {
                    self.exchange(proposer, voters, (voter, request), &mut overdue, callers)
                        .await;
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
                    callers.fail(proposals, &CommandError::Typed(error));
                }
            }
        }
    }

    /// Makes one of a proposer's calls, and passes it the result.
    async fn exchange<'a, T>(
        &'a self,
        proposer: &mut Proposer<T>,
        voters: Voters<'_>,
        (voter, request): (String, Bytes),
        overdue: &mut Vec<Overdue<'a>>,
        callers: &mut impl Callers<T>,
    ) {
        let service = service(voters.group);
        let line = line_for(service, &request);
        let timeout = timeout_for(&request, CALL_TIMEOUT);
        let silence_max = proposer.time_left(Instant::now());
        let mut call = match self.start_call(line, &voter, service, request).await {
            Ok(call) => call,
            Err(error) => return proposer.receive(Instant::now(), voter, Err(error)),
        };

        let response = tokio::select! {
            biased;
            response = call.patient_response(timeout, silence_max) => response,
            () = self.marked(&voter, voters.names) => None,
            () = self.other_success(&voter, overdue, proposer, callers) => return,
        };
        if let Some(response) = response {
            callers.inspect(proposer, &response);
            return proposer.receive(Instant::now(), voter, response);
        }
        proposer.receive(Instant::now(), voter.clone(), Err(call.timed_out()));
        if proposer.accepts_late_responses() {
            overdue.push(Overdue { call, voter });
        }
    }

    /// Completes when an earlier call, or a copy of the current call to `voter`, has ended the batch.
    async fn other_success<'a, T>(
        &'a self,
        voter: &str,
        overdue: &mut Vec<Overdue<'a>>,
        proposer: &mut Proposer<T>,
        callers: &mut impl Callers<T>,
    ) {
        if proposer.may_need_copy() {
            let earlier = late_success(overdue, proposer, callers);
            if self.within(COPY_DELAY, earlier).await.is_some() {
                return;
            }
            overdue.extend(Box::pin(self.send_copy(voter, proposer)).await);
        }
        late_success(overdue, proposer, callers).await;
    }

    /// Repeats a renewal on the connection of the replica's polls, if the line is slow. That
    /// connection must be open, because a handshake would take longer than the renewal may.
    async fn send_copy<T>(&self, voter: &str, proposer: &mut Proposer<T>) -> Option<Overdue<'_>> {
        let relay = self.replica_source().filter(|it| it != self.name())?;
        // Sessions are in the first group.
        let service = service(0);
        let line = out_of_band_line(service);
        let polls = self.patience(&relay, line).await;
        if !polls.is_connected {
            return None;
        }
        let request = proposer.copy(voter, polls.round_trip, self.highest_revision())?;
        let call = self.start_call(line, &relay, service, request).await.ok()?;
        Some(Overdue {
            call,
            voter: voter.to_owned(),
        })
    }

    /// Sends a request to one voter, outside any batch.
    pub(super) async fn call_voter(
        &self,
        voter: &str,
        voters: Voters<'_>,
        request: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, CallError> {
        let service = service(voters.group);
        let line = line_for(service, &request);
        let timeout = timeout_for(&request, timeout);
        tokio::select! {
            biased;
            response = self.call_patiently(line, voter, service, request, timeout) => response,
            () = self.marked(voter, voters.names) => Err(CallError::NoAnswer(voter.to_owned())),
        }
    }

    /// Completes when a voter is marked as unreachable while another is not. Ending its call then is as
    /// safe as any other timeout, since the caller must assume that the request has arrived. A voter
    /// that is already marked was the last resort, so it gets its full time.
    async fn marked(&self, voter: &str, voters: &[String]) {
        let mut marks = self.inner.hub.marks();
        let is_last_resort = marks.borrow().contains(voter);
        let is_replaceable = |marks: &Marks| {
            marks.contains(voter) && voters.iter().any(|other| !marks.contains(other.as_str()))
        };
        if is_last_resort || marks.wait_for(is_replaceable).await.is_err() {
            std::future::pending::<()>().await;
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

fn line_for(service: u8, request: &[u8]) -> u8 {
    let is_bulk = request.len() > SMALL_REQUEST_BYTES_MAX;
    service + if is_bulk { BULK_LINES } else { 0 }
}

/// Adds the time that a request needs to leave. A retry would only add to the bytes that are still on
/// their way.
fn timeout_for(request: &[u8], timeout: Duration) -> Duration {
    timeout + Duration::from_secs(request.len() as u64) / BANDWIDTH_MIN
}

/// Completes when the response to an overdue call has ended the batch.
async fn late_success<T>(
    overdue: &mut Vec<Overdue<'_>>,
    proposer: &mut Proposer<T>,
    callers: &mut impl Callers<T>,
) {
    while !overdue.is_empty() {
        let first_response = std::future::poll_fn(|context| {
            for (position, it) in overdue.iter_mut().enumerate() {
                if let Poll::Ready(response) = pin!(it.call.response()).poll(context) {
                    return Poll::Ready((position, response));
                }
            }
            Poll::Pending
        });
        let (position, response) = first_response.await;
        let late = overdue.swap_remove(position);
        callers.inspect(proposer, &response);
        if proposer.is_idle() {
            return proposer.responded_late(&late.voter);
        }
    }
    std::future::pending::<()>().await;
}
