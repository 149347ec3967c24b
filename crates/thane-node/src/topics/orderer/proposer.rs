//! The state machine that gets a member's writes committed: it chooses a voter, retries, and
//! decides whether a failed write is in doubt.
//!
//! It owns no socket, clock or source of randomness. Agents and the Raft simulation run the same
//! code.
//!
//! One batch is in flight at a time, so a retry after a lost response or a leader change never
//! overtakes an earlier request. Request numbers make requests idempotent. A virtual machine that
//! is rolled back to a memory snapshot would reuse them, and its messages would be mistaken for
//! duplicates. Each number is therefore a random step above the previous one. After a rollback, the
//! authority has already seen a higher number, and this member continues as a new publisher.

use std::collections::VecDeque;
use std::mem;
use std::time::Duration;

use bytes::Bytes;
use thane_core::consistent::Command;
use thane_core::topics::settings::Authority;
use thane_core::{Error, ErrorKind};
use tokio::time::Instant;

use super::leader_route::{Failed, LeaderRoute};
use crate::calls::CallError;
use crate::driver::events::Marks;
use crate::topics::Sender;
use crate::topics::authority::last_write::LastWrite;
use crate::topics::authority::{Answer, Item, KEYS_TOPIC, Question, SessionReport, Standing};

/// How long a proposal is retried.
pub(super) const TIMEOUT: Duration = Duration::from_secs(10);
/// How long a proposal is retried without a quorum. An election takes less time, so messages are
/// sent unordered only during a real outage.
pub(super) const OUTAGE_TIMEOUT: Duration = Duration::from_secs(3);
/// The timeout for a call to one voter on a fast line.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// The delay before a retry.
pub const RETRY_DELAY: Duration = Duration::from_millis(25);
/// The delay before a renewal's retry doubles up to this, because thousands of members retry during
/// an election, on the thread that the voters need for it.
const RENEWAL_RETRY_DELAY_MAX: Duration = Duration::from_millis(200);
/// The round trip from which renewals are sent twice. A renewal of the default lease has 5 s, and TCP
/// needs up to three round trips if it has to repeat a packet.
const COPY_ROUND_TRIP_MIN: Duration = Duration::from_secs(1);
/// Maximum number of consecutive redirects to a different leader.
const REDIRECTS_MAX: u32 = 3;

pub(super) const NO_LEADER: &str = "the voters have no leader at the moment";

pub(super) fn no_quorum(reached: u32, voters: u32) -> Error {
    Error::unavailable(format!("no quorum: {reached} of {voters} voters reachable"))
}

/// Marks an error as in doubt if an earlier attempt at the same request may have been executed.
pub(super) fn in_doubt_if(is_in_doubt: bool, error: Error) -> Error {
    if is_in_doubt {
        error.with_kind(ErrorKind::InDoubt)
    } else {
        error
    }
}

/// The messages of one caller, or its command for the consistent keys.
#[derive(Debug, Clone)]
pub struct Proposal<T> {
    /// The messages and their topic.
    pub item: Item,
    /// Whether the messages may be sent unordered during an outage.
    pub authority: Authority,
    /// When the caller submitted them.
    pub since: Instant,
    /// The driver's handle for the caller.
    pub caller: T,
}

/// Splits a batch into runs of proposals that travel as one item, which every voter handles much
/// faster.
fn runs<T>(batch: &[Proposal<T>]) -> impl Iterator<Item = &[Proposal<T>]> {
    batch.chunk_by(|a, b| a.item.topic == b.item.topic && a.item.ahead == 0 && b.item.ahead == 0)
}

/// The driver's next action.
#[derive(Debug, Clone)]
pub enum Action<T> {
    /// Send this request to this voter, and pass the result to [`Proposer::receive`] within
    /// [`CALL_TIMEOUT`], unless the line is slow.
    Call(String, Bytes),
    /// Replace this publisher identity, and pass the result to [`Proposer::continue_as`].
    ReplaceSender(Sender),
    /// Rejoin these voters. After a restart they may not know this member.
    Reconnect(Vec<String>),
    /// Wait for the [delay](Proposer::retry_delay), and then pass the current voters to [`Proposer::set_voters`].
    Pause,
    /// These proposals of this publisher were committed, each starting at this sequence number.
    Commit(Sender, Vec<(Proposal<T>, u64)>),
    /// Publish these messages unordered. The authority has not accepted them, and never will.
    PublishUnordered(Vec<Proposal<T>>),
    /// These proposals failed. Unless the error's kind is [`ErrorKind::InDoubt`], they are never
    /// committed.
    Fail(Vec<Proposal<T>>, Error),
}

/// What a leader has responded to a renewal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Renewal {
    /// The revision at which the session had this standing.
    pub revision: u64,
    /// The state of the session.
    pub standing: Standing,
}

/// One member's client of one Raft group.
#[derive(Debug, Clone)]
pub struct Proposer<T> {
    route: LeaderRoute,
    voters: Vec<String>,
    sender: Sender,
    /// Whether the authority has committed a request from `sender`.
    is_registered: bool,
    /// The number of the last request, and whether the next request needs a new one.
    number: u64,
    needs_number: bool,
    /// When an outage started, and when it was last observed.
    outage: Option<[Instant; 2]>,
    batch: Vec<Proposal<T>>,
    attempts: Attempts,
    actions: VecDeque<Action<T>>,
    purpose: Purpose,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Writes,
    /// Every proposal is one renewal. Requests ask for a [`SessionReport`], and may be committed
    /// twice, so earlier attempts leave no doubt.
    Renewals,
    /// See [`Proposer::forget_doubt`].
    WritesWithoutDoubt,
}

/// The history of the current batch.
#[derive(Debug, Clone, Default)]
struct Attempts {
    /// When the oldest proposal was submitted.
    since: Option<Instant>,
    /// Whether any attempt may have reached the log. Only the batch's commit removes this doubt: a
    /// voter that rejects a retry does not know whether a deposed leader has appended the original.
    is_in_doubt: bool,
    /// The number of calls without a response.
    failures: usize,
    redirects: u32,
    pauses: u32,
}

impl<T> Proposer<T> {
    /// Creates a client that has sent nothing yet.
    pub fn new(sender: Sender) -> Self {
        Self {
            route: LeaderRoute::default(),
            voters: Vec::new(),
            sender,
            is_registered: false,
            number: 0,
            needs_number: true,
            outage: None,
            batch: Vec::new(),
            attempts: Attempts::default(),
            actions: VecDeque::new(),
            purpose: Purpose::Writes,
        }
    }

    /// Like [`Proposer::new`], but for renewals under a random identity. They are safe to repeat, so
    /// the identity needs no registration, which would wait for the log.
    pub fn for_renewals(sender: Sender) -> Self {
        Self {
            is_registered: true,
            purpose: Purpose::Renewals,
            ..Self::new(sender)
        }
    }

    /// Plants a bug for the simulation: ordinary writes count as safe to repeat.
    pub fn forget_doubt(&mut self) {
        if self.purpose == Purpose::Writes {
            self.purpose = Purpose::WritesWithoutDoubt;
        }
    }

    /// Starts a batch. `voters` must not be empty.
    ///
    /// # Panics
    /// If a proposal of the previous batch has no outcome yet.
    pub fn propose(&mut self, sender: Sender, voters: Vec<String>, batch: Vec<Proposal<T>>) {
        assert!(self.batch.is_empty(), "a batch is still in progress");
        self.set_sender(sender);
        self.attempts = Attempts {
            since: batch.iter().map(|it| it.since).min(),
            ..Attempts::default()
        };
        self.voters = voters;
        self.batch = batch;
    }

    /// See [`LeaderRoute::share_last_write`].
    pub(super) fn share_last_write(&mut self, last_write: LastWrite) {
        self.route.share_last_write(last_write);
    }

    /// Replaces the voters for the remaining attempts.
    pub fn set_voters(&mut self, voters: Vec<String>) {
        self.voters = voters;
    }

    /// Replaces the members that are marked as unreachable. They are avoided while another voter is
    /// available.
    pub fn set_marks(&mut self, marks: Marks) {
        self.route.set_marks(marks);
    }

    /// Tells the proposer about a leader that this member's replica knows. That saves a connection to
    /// a voter that would only redirect.
    pub fn suggest_leader(&mut self, leader: Option<String>, now: Instant) {
        if let Some(leader) = leader {
            self.route.suggest(leader, now);
        }
    }

    /// Sets whether the next requests ask for the outcomes of their commands.
    pub(super) const fn want_outcomes(&mut self, wants_outcomes: bool) {
        self.route.wants_outcomes = wants_outcomes;
    }

    /// Whether a call that has timed out may still [end the batch](Proposer::take_renewed).
    pub(super) fn accepts_late_responses(&self) -> bool {
        self.purpose == Purpose::Renewals
    }

    /// Whether every proposal has left the batch.
    pub(super) fn is_idle(&self) -> bool {
        self.batch.is_empty()
    }

    /// Replaces [`Proposer::receive`] if such a call has ended the batch.
    pub(super) fn responded_late(&mut self, voter: &str) {
        self.route.responded_late(voter);
    }

    /// The time until the batch fails.
    pub(super) fn time_left(&self, now: Instant) -> Duration {
        TIMEOUT.saturating_sub(self.waited(now))
    }

    /// The length of an [`Action::Pause`].
    pub fn retry_delay(&self) -> Duration {
        if self.purpose != Purpose::Renewals {
            return RETRY_DELAY;
        }
        let factor = 2_u32.saturating_pow(self.attempts.pauses.saturating_sub(1));
        RENEWAL_RETRY_DELAY_MAX.min(RETRY_DELAY.saturating_mul(factor))
    }

    /// Ends a batch of renewals if this response says what has become of their sessions. Call it
    /// before [`Proposer::receive`].
    pub fn take_renewed(
        &mut self,
        response: &Result<Bytes, CallError>,
    ) -> Vec<(Proposal<T>, Renewal)> {
        let Ok(response) = response else {
            return Vec::new();
        };
        let Some(SessionReport { revision, sessions }) =
            SessionReport::in_response(response, self.batch.len())
        else {
            return Vec::new();
        };
        let renewals = (sessions.into_iter()).map(|standing| Renewal { revision, standing });
        self.outage = None;
        self.batch.drain(..).zip(renewals).collect()
    }

    pub(super) fn sender(&self) -> Sender {
        self.sender.clone()
    }

    fn set_sender(&mut self, sender: Sender) {
        self.is_registered &= sender == self.sender;
        self.sender = sender;
        self.needs_number = true;
    }

    /// Returns the next action, or `None` once every proposal has an outcome.
    ///
    /// `highest_revision` is the highest that this member has seen. `entropy` must return a value
    /// that is different after a rollback of the process's memory.
    pub fn poll(
        &mut self,
        now: Instant,
        highest_revision: u64,
        entropy: impl FnOnce() -> u32,
    ) -> Option<Action<T>> {
        if !self.actions.is_empty() || self.batch.is_empty() {
            return self.actions.pop_front();
        }
        if mem::take(&mut self.needs_number) {
            self.number = self.number.wrapping_add(1 + u64::from(entropy()));
        }
        let question = self.question();
        if self.purpose == Purpose::Renewals {
            let commands = self.batch.iter().flat_map(|it| &it.item.payloads);
            self.route
                .ask_about(commands.filter_map(Command::renewal_in).collect());
        }
        let (voter, request) = self
            .route
            .request(now, &self.voters, &question, highest_revision);
        Some(Action::Call(voter, request))
    }

    /// Returns a copy of the last [`Action::Call`], which went to `voter`, if the line is so slow that
    /// one lost packet would cost the lock. Send it over another connection, to any voter.
    pub(super) fn copy(
        &self,
        voter: &str,
        round_trip: Duration,
        highest_revision: u64,
    ) -> Option<Bytes> {
        let is_at_risk = self.may_need_copy() && round_trip >= COPY_ROUND_TRIP_MIN;
        is_at_risk.then(|| {
            let relay_to = Some(voter.to_owned());
            self.route
                .encode(&self.question(), relay_to, highest_revision)
        })
    }

    /// Whether the last [`Action::Call`] can have a [copy](Proposer::copy). Only renewals are safe to
    /// repeat.
    pub(super) fn may_need_copy(&self) -> bool {
        self.purpose == Purpose::Renewals
    }

    fn question(&self) -> Question {
        // A publisher's first request has no messages, so nothing is lost if its request number was
        // used before.
        let proposals = if self.is_registered {
            &self.batch[..]
        } else {
            &[]
        };
        let items: Vec<_> = runs(proposals)
            .map(|run| {
                let mut payloads = Vec::with_capacity(run.len());
                payloads.extend(
                    run.iter()
                        .flat_map(|proposal| &proposal.item.payloads)
                        .cloned(),
                );
                Item {
                    payloads,
                    ..run[0].item
                }
            })
            .collect();
        let sender = self.sender.clone();
        let number = self.number;
        let is_again = self.attempts.is_in_doubt;
        if items.iter().any(|item| item.topic == KEYS_TOPIC) {
            Question::Decide {
                sender,
                number,
                is_again,
                items,
            }
        } else {
            Question::Publish {
                sender,
                number,
                is_again,
                items,
            }
        }
    }

    /// Handles the result of [`Action::Call`].
    pub fn receive(&mut self, now: Instant, voter: String, response: Result<Bytes, CallError>) {
        let Some(result) = self.route.receive(now, &self.voters, voter, response) else {
            return;
        };
        if self.batch.is_empty() {
            // `take_renewed` has ended the batch.
            return;
        }
        self.attempts.is_in_doubt &= self.purpose == Purpose::Writes;
        match result {
            Ok(Answer::Published { .. }) if !self.is_registered => {
                self.is_registered = true;
                self.needs_number = true;
            }
            Ok(Answer::Published { firsts, .. }) if firsts.len() == runs(&self.batch).count() => {
                self.outage = None;
                let mut numbers = Vec::with_capacity(self.batch.len());
                for (run, mut next) in runs(&self.batch).zip(firsts) {
                    for proposal in run {
                        numbers.push(next);
                        next = next.saturating_add(proposal.item.payloads.len() as u64);
                    }
                }
                let numbered = self.batch.drain(..).zip(numbers).collect();
                self.actions.push_back(Action::Commit(self.sender.clone(), numbered));
            }
            Ok(Answer::Forgotten) if self.attempts.is_in_doubt => self.fail(Error::in_doubt(
                "nobody knows any more whether the messages were published; check the topic before \
                 you send them again",
            )),
            // The authority has seen later requests, which this member sent before its memory was
            // rolled back.
            Ok(Answer::Forgotten) => self.actions.push_back(Action::ReplaceSender(self.sender.clone())),
            Ok(Answer::NoQuorum { reached, voters }) => self.retry_in_outage(now, &no_quorum(reached, voters)),
            Ok(Answer::Led(Some(_))) if self.attempts.redirects < REDIRECTS_MAX => self.attempts.redirects += 1,
            Ok(Answer::Busy) => {
                self.retry(now, &Error::overloaded("busy: the voters have too many messages to order"));
            }
            Ok(_) => self.retry(now, &Error::unavailable(NO_LEADER)),
            Err(Failed::Refused(error)) if error.kind() == ErrorKind::Disabled => self.fail(error.with_message(
                "the voters run a version of thane without locks and consistent keys; upgrade them",
            )),
            Err(Failed::Refused(error)) => self.fail(error),
            Err(Failed::Silent { problem, may_have_arrived }) => {
                self.attempts.is_in_doubt |= may_have_arrived && self.is_registered;
                self.attempts.failures += 1;
                let error = Error::unavailable(format!("no voter can be reached; last error: {problem}"));
                if self.has_every_voter_failed() {
                    self.retry_in_outage(now, &error);
                } else {
                    self.retry(now, &error);
                }
            }
        }
    }

    /// Handles the result of [`Action::ReplaceSender`].
    pub fn continue_as(&mut self, now: Instant, sender: Result<Sender, Error>) {
        match sender {
            Ok(sender) => {
                self.set_sender(sender);
                self.retry(
                    now,
                    &Error::unavailable("this member has switched to a new publisher identity"),
                );
            }
            Err(error) => self.fail(error),
        }
    }

    fn has_every_voter_failed(&self) -> bool {
        self.attempts.failures >= self.voters.len()
    }

    fn waited(&self, now: Instant) -> Duration {
        self.attempts
            .since
            .map_or(Duration::ZERO, |since| now - since)
    }

    fn fail(&mut self, error: Error) {
        let error = in_doubt_if(self.attempts.is_in_doubt, error);
        self.actions
            .push_back(Action::Fail(mem::take(&mut self.batch), error));
    }

    /// Like [`Proposer::retry`], after an attempt that found no quorum or no voter.
    fn retry_in_outage(&mut self, now: Instant, error: &Error) {
        let began = match self.outage {
            // An outage that was last observed long ago may have ended in between.
            Some([began, last]) if now - last < OUTAGE_TIMEOUT => began,
            _ => now,
        };
        self.outage = Some([began, now]);
        if now - began >= OUTAGE_TIMEOUT {
            self.fall_back();
        }
        if self.waited(now) > OUTAGE_TIMEOUT {
            // Messages that can be sent unordered wait until it is certain that this is not just an
            // election.
            let is_in_doubt = self.attempts.is_in_doubt;
            self.expire(
                |it| is_in_doubt || it.authority != Authority::Preferred,
                error,
            );
        }
        self.retry(now, error);
    }

    /// Schedules the next attempt, or fails the batch with this error if its time is up.
    fn retry(&mut self, now: Instant, error: &Error) {
        if self.waited(now) > TIMEOUT {
            self.fall_back();
            self.expire(|_| true, error);
        }
        if self.batch.is_empty() {
            return;
        }
        if self.has_every_voter_failed() {
            self.actions
                .push_back(Action::Reconnect(self.voters.clone()));
        }
        self.attempts.redirects = 0;
        self.attempts.pauses += 1;
        self.actions.push_back(Action::Pause);
    }

    /// Gives up on the order of the messages whose topic allows that, unless they might then be
    /// delivered twice.
    fn fall_back(&mut self) {
        let is_in_doubt = self.attempts.is_in_doubt;
        let unordered: Vec<_> = self
            .batch
            .extract_if(.., |it| {
                !is_in_doubt && it.authority == Authority::Preferred
            })
            .collect();
        if !unordered.is_empty() {
            self.actions.push_back(Action::PublishUnordered(unordered));
        }
    }

    fn expire(&mut self, is_late: impl Fn(&Proposal<T>) -> bool, error: &Error) {
        let late: Vec<_> = self.batch.extract_if(.., |it| is_late(it)).collect();
        if late.is_empty() {
            return;
        }
        let error = if self.attempts.is_in_doubt {
            Error::in_doubt(format!("{error}; the request may still take effect"))
        } else {
            error.clone()
        };
        self.actions.push_back(Action::Fail(late, error));
    }
}

#[cfg(test)]
mod tests {
    use thane_core::consistent::SessionId;

    use super::*;
    use crate::topics::authority::Hints;

    /// Starts a renewal, and returns its call.
    fn renew(proposer: &mut Proposer<()>) -> (String, Bytes) {
        let now = Instant::now();
        let proposal = Proposal {
            item: Item {
                topic: KEYS_TOPIC,
                ahead: 0,
                payloads: vec![Command::Renew(SessionId::default()).encode()],
            },
            authority: Authority::Required,
            since: now,
            caller: (),
        };
        proposer.propose(proposer.sender(), vec!["a".to_owned()], vec![proposal]);
        match proposer.poll(now, 0, || 7) {
            Some(Action::Call(voter, request)) => (voter, request),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn only_a_renewal_on_a_slow_line_has_a_copy_and_any_voter_can_relay_it() {
        let sender = Sender {
            member: "till".into(),
            life: 1,
        };
        let mut renewals = Proposer::for_renewals(sender.clone());
        let (voter, request) = renew(&mut renewals);
        assert_eq!(renewals.copy(&voter, Duration::from_millis(400), 0), None);

        let copy = renewals.copy(&voter, Duration::from_secs(3), 0).unwrap();
        let (question, hints) = Hints::split(&request).unwrap();
        let (copied_question, copied_hints) = Hints::split(&copy).unwrap();
        assert_eq!(copied_question, question);
        assert_eq!(copied_hints.sessions, hints.sessions);
        assert_eq!(copied_hints.unreachable.as_ref(), Some(&voter));

        let mut writes = Proposer::new(sender);
        let (voter, _) = renew(&mut writes);
        assert_eq!(writes.copy(&voter, Duration::from_secs(3), 0), None);
    }
}
