//! The state machine that keeps a member's replica current: it chooses a voter, follows it, and
//! judges freshness.
//!
//! It owns no socket or clock. [`View`](super::View) drives it, both in an agent and in the Raft
//! simulation. Applications on a voter use it too: they prefer the local voter, and follow another
//! voter while the local voter is catching up or after it has been removed. While the replica
//! mirrors the local voter's, polls only establish freshness.
//!
//! Two requests can be in flight to that voter:
//!
//! * A **poll** returns the next commands or a snapshot, or an excerpt if the replica is
//!   [partial](holding). The voter holds it until there is something new.
//! * A **confirmation** makes the voter ask the leader for the last committed revision, which the
//!   leader checks with a quorum (Raft's read index). A confirmation ends [`Freshness::Loading`],
//!   serves all linearizable reads that were waiting when it was sent, and tells a slow voter from
//!   a dead one.
//!
//! A third request may [try](balance) a voter that this member prefers.

mod balance;
mod deadlines;
mod download;
mod failures;
mod holding;
#[cfg(test)]
mod tests;

use std::mem;
use std::time::Duration;

use bytes::Bytes;
use thane_core::consistent::ConsistentStore;
use thane_core::{Error, ErrorKind, Freshness};
use thane_wire::serf_errors::voter_refusal;
use tokio::time::Instant;

use self::balance::Balance;
use self::deadlines::POLL_TIMEOUT;
use self::download::{Download, Progress};
use self::failures::{Failures, PAUSE};
use self::holding::Holding;
use super::Replica;
use super::partial::Excerpt;
use super::replica::WeakReplica;
use crate::Backoff;
use crate::calls::CallError;
use crate::driver::events::Marks;
use crate::topics::authority::last_write::LastWrite;
use crate::topics::authority::{
    Answer, Assurance, Decided, Hints, KEYS_TOPIC, Question, WriteMark,
};

/// Maximum time that a voter holds a poll. The empty response renews the replica's freshness.
const POLL_WAIT: Duration = Duration::from_millis(1500);
/// The same on metered lines. It is the longest wait that voters accept.
const METERED_POLL_WAIT: Duration = Duration::from_secs(2);
/// The pause between polls while nothing on this member is waiting for changes. Each poll then
/// returns several commands, which saves the member and its voter most of the work.
const POLL_GAP: Duration = Duration::from_millis(5);
/// The pause between polls while the replica mirrors its source, and so already has their commands.
const MIRROR_POLL_GAP: Duration = Duration::from_millis(50);
/// A response larger than this suggests that more commands are waiting, so no pause follows it.
const PACED_BYTES_MAX: usize = 32 << 10;
/// After a write or a linearizable read, the member expects more of them for this long, and polls
/// without a pause.
const ACTIVE_FOR: Duration = Duration::from_millis(100);
/// How late a poll may be before a confirmation checks the voter.
const POLL_GRACE: Duration = Duration::from_millis(300);
/// How far the replica's age may exceed the wait of a poll before the follower requests a confirmation.
const CONFIRM_MARGIN: Duration = Duration::from_secs(1);
/// The age at which the replica becomes stale. An election or a switch to another voter takes less
/// time.
const STALE_AFTER: Duration = Duration::from_secs(5);
/// Minimum time between two attempts to return to the local voter. If that voter cannot reach the
/// leader, each attempt stalls this member's writes.
const LOCAL_BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(600));
/// How often the list of voters is refreshed when there are no failures.
const REVIEW_INTERVAL: Duration = Duration::from_secs(10);
/// How long an idle follower sleeps. Any request wakes it.
const IDLE_WAIT: Duration = Duration::from_secs(3600);

/// One of the concurrent requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lane {
    /// Commands and snapshots, which can be large.
    Poll,
    /// Confirmations, which must not queue behind polls.
    Confirm,
    /// Confirmations that compare the speed of two voters.
    Trial,
}

/// The driver's next action.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Action {
    /// Send a request, and pass the result to [`Follower::receive`].
    Call {
        lane: Lane,
        voter: String,
        request: Bytes,
    },
    /// Pass the current voters to [`Follower::set_voters`].
    FetchVoters,
    /// Pass the state of the connections to this voter to [`Follower::extend`].
    Examine(String),
    /// Rejoin these voters. After a restart they may not know this member, and gossip would take
    /// half a minute to retry.
    Reconnect(Vec<String>),
    /// Wait for a response or a new request, until this time.
    Wait(Instant),
}

/// The progress of linearizable reads. Each read holds a ticket, and completes when one of these
/// numbers reaches it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Tickets {
    pub(super) confirmed: u64,
    pub(super) failed: u64,
}

#[derive(Debug, Clone, Copy)]
struct Poll {
    /// The deadline for the voter's response.
    due: Instant,
    /// Whether the voter may wait for a change.
    is_held: bool,
    /// See [`Hints::accepts_stale`].
    accepts_stale: bool,
    is_probed: bool,
    /// The revision of the replica when the poll was sent.
    after: u64,
    /// How much later than usual the poll times out, because the line is slow.
    extension: Duration,
}

#[derive(Debug, Clone, Copy)]
struct Confirmation {
    ticket: u64,
    sent: Instant,
    /// The write that the request has reported.
    reported: Option<WriteMark>,
    /// See [`Poll::extension`].
    extension: Duration,
}

#[derive(Debug)]
pub(super) struct Follower {
    name: String,
    /// When this member started.
    started: Instant,
    replica: Replica,
    holding: Holding,
    poll_wait: Duration,
    /// When a partial replica last stopped being idle.
    woken: Instant,
    /// Until when a stale read waits for the replica to load.
    stale_until: Option<Instant>,
    /// The replica of the voter on this member.
    local: WeakReplica,
    /// Receives the replica before a snapshot of another history replaces it.
    pub(super) displaced: tokio::sync::watch::Sender<Option<ConsistentStore>>,
    local_backoff: Backoff,
    local_retry_at: Instant,
    /// In the order in which this member [prefers](balance) them.
    voters: Vec<String>,
    /// When to read the list of voters again.
    review_at: Instant,
    /// The members that the failure detector has marked as unreachable.
    marks: Marks,
    source: Option<String>,
    /// The position in `voters` at which the search for the next source begins.
    next_voter: usize,
    balance: Balance,
    failures: Failures,
    paused_since: Option<Instant>,
    wants_reconnect: bool,
    problem: Error,

    poll: Option<Poll>,
    /// The end of the [pause](POLL_GAP) before the next poll.
    next_poll: Option<Instant>,
    active_until: Instant,
    poll_timeout: Backoff,
    /// How long the voters have recently needed to confirm that they have a quorum.
    quorum_time: Duration,
    download: Option<Download>,
    /// Whether the source has reported that the replica contains commands that the voters no longer
    /// have. Confirmations are meaningless until a snapshot replaces it.
    is_diverged: bool,
    /// The highest revision that is known to be committed. A poll is due immediately while the
    /// replica is behind it.
    wanted_revision: u64,
    highest_revision: u64,
    pub(super) last_write: LastWrite,
    /// The time since which the replica has been behind `wanted_revision` without making progress.
    stuck_since: Option<Instant>,
    abandoned_revision: u64,

    confirming: Option<Confirmation>,
    /// A confirmation that has succeeded, and the revision that the replica has yet to reach.
    confirmed: Option<(Confirmation, u64)>,
    /// The ticket of the last confirmation that was sent, and the highest ticket that a read holds.
    issued: u64,
    requested: u64,
    waiting_since: Option<Instant>,
    tickets: Tickets,

    /// The last time at which the replica is known to have had every committed command. `None`
    /// while it is loading.
    current_as_of: Option<Instant>,
    leader: Option<String>,
}

impl Follower {
    pub(super) fn new(name: &str, replica: Replica, now: Instant) -> Self {
        Self {
            name: name.to_owned(),
            started: now,
            woken: now,
            holding: if replica.read(|store| store.coverage().is_some()) {
                Holding::Partial(Box::default())
            } else {
                Holding::Full
            },
            replica,
            poll_wait: POLL_WAIT,
            stale_until: None,
            local: WeakReplica::default(),
            displaced: tokio::sync::watch::Sender::default(),
            local_backoff: LOCAL_BACKOFF,
            local_retry_at: now,
            voters: Vec::new(),
            review_at: now,
            marks: Marks::default(),
            source: None,
            next_voter: 0,
            balance: Balance::new(name),
            failures: Failures::default(),
            paused_since: None,
            wants_reconnect: false,
            problem: Error::unavailable("no voter has responded yet"),
            poll: None,
            next_poll: None,
            active_until: now,
            poll_timeout: POLL_TIMEOUT,
            quorum_time: Duration::ZERO,
            download: None,
            is_diverged: false,
            wanted_revision: 0,
            highest_revision: 0,
            last_write: LastWrite::default(),
            stuck_since: None,
            abandoned_revision: 0,
            confirming: None,
            confirmed: None,
            issued: 0,
            requested: 0,
            waiting_since: None,
            tickets: Tickets::default(),
            current_as_of: None,
            leader: None,
        }
    }

    pub(super) fn set_local(&mut self, replica: &Replica) {
        self.local = replica.downgrade();
        self.load_all();
    }

    pub(super) fn local(&self) -> Option<Replica> {
        self.local.upgrade()
    }

    fn follows_local_voter(&self) -> bool {
        self.source.as_ref() == Some(&self.name)
    }

    fn can_share(&self) -> bool {
        self.follows_local_voter() && self.replica.revision() == 0
    }

    fn mirrors_source(&self) -> bool {
        self.follows_local_voter() && self.replica.is_mirror()
    }

    pub(super) fn freshness(&self, now: Instant) -> Freshness {
        match self.age(now) {
            None => Freshness::Loading,
            Some(age) if age < STALE_AFTER => Freshness::Current,
            Some(age) => Freshness::Stale { age },
        }
    }

    /// The time since the replica was last known to be complete.
    pub(super) fn age(&self, now: Instant) -> Option<Duration> {
        self.current_as_of
            .map(|as_of| now.saturating_duration_since(as_of))
    }

    /// The leader, unless the replica is not current or every voter has failed since the last
    /// confirmation.
    pub(super) fn leader(&self, now: Instant) -> Option<&str> {
        let is_known = self.freshness(now) == Freshness::Current && self.failures.rounds == 0;
        self.leader.as_deref().filter(|_| is_known)
    }

    /// Why the replica is not current.
    pub(super) fn problem(&self) -> Error {
        match (&self.download, &self.source) {
            (Some(download), Some(voter)) => {
                Error::unavailable(format!("still loading from {voter} ({download})"))
            }
            _ => self.problem.clone(),
        }
    }

    /// Whether the last failure came from a voter whose release has no consistent keys.
    pub(super) fn is_voter_too_old(&self) -> bool {
        self.download.is_none() && self.problem.kind() == ErrorKind::Disabled
    }

    pub(super) const fn tickets(&self) -> Tickets {
        self.tickets
    }

    pub(super) const fn highest_revision(&self) -> u64 {
        self.highest_revision
    }

    /// Writes up to this revision have waited too long for their result. One deadline here is much
    /// cheaper than a timer per write.
    pub(super) const fn abandoned_revision(&self) -> u64 {
        self.abandoned_revision
    }

    pub(super) fn is_in_flight(&self, lane: Lane) -> bool {
        match lane {
            Lane::Poll => self.poll.is_some(),
            Lane::Confirm => self.confirming.is_some(),
            Lane::Trial => self.balance.is_in_flight(),
        }
    }

    /// Starts a linearizable read. It gets the next confirmation's ticket, because a confirmation
    /// in flight may predate the read.
    pub(super) fn start_read(&mut self, now: Instant) -> u64 {
        self.requested = self.issued + 1;
        if self.subscriptions().is_none() {
            self.next_poll = None;
        }
        self.waiting_since.get_or_insert(now);
        self.requested
    }

    /// Records that this revision is committed. Returns whether that changes a deadline.
    pub(super) fn expect(&mut self, revision: u64, now: Instant) -> bool {
        self.highest_revision = self.highest_revision.max(revision);
        self.wanted_revision = self.wanted_revision.max(revision);
        let is_behind = self.replica.revision() < revision;
        if is_behind {
            self.stuck_since.get_or_insert(now);
        }
        self.active_until = now + ACTIVE_FOR;
        if self.subscriptions().is_some() {
            if is_behind {
                self.poll_at_once();
            }
            return is_behind;
        }
        match &mut self.poll {
            Some(poll) if is_behind && poll.due > now => {
                poll.due = now;
                true
            }
            Some(_) => false,
            None => {
                self.paused_since.take().is_some()
                    || !self.mirrors_source() && self.next_poll.take().is_some()
            }
        }
    }

    pub(super) fn set_voters(&mut self, mut voters: Vec<String>, now: Instant) {
        if voters.contains(&self.name) {
            // A voter's applications share its keys, which costs nothing.
            self.load_all();
        }
        balance::rank(&self.name, &mut voters);
        self.voters = voters;
        self.review_at = now + REVIEW_INTERVAL;
        let is_settled =
            self.failures.rounds == 0 && self.failures.in_round == 0 && self.download.is_none();
        if is_settled && self.voters.contains(&self.name) {
            if self.follows_local_voter() {
                self.local_backoff.reset();
            } else if now >= self.local_retry_at {
                self.switch_to(Some(self.name.clone()));
                self.local_retry_at = now + self.local_backoff.advance();
            }
        } else if self.voters.is_empty() {
            let problem = "there are no voters; start agents with -voters and a -data-dir, or \
                           embed voters with Builder::consensus";
            self.fail(Error::unavailable(problem), None, now);
            self.review_at = now + PAUSE;
        }
    }

    /// Replaces the members that are marked as unreachable. If the source has just been marked,
    /// this cancels its requests and switches to a voter that is not marked. Both requests only
    /// read, so they are safe to repeat.
    pub(super) fn set_marks(&mut self, marks: Marks, now: Instant) {
        let before = mem::replace(&mut self.marks, marks);
        let Some(source) = self.source.as_deref() else {
            return;
        };
        let has_choice = self
            .voters
            .iter()
            .any(|voter| !self.marks.contains(voter.as_str()));
        if has_choice && self.marks.contains(source) && !before.contains(source) {
            self.fail(
                Error::unavailable(format!("voter {source} is unreachable")),
                None,
                now,
            );
        }
    }

    /// Returns the next voter in this member's order. Marked voters are skipped until a voter fails
    /// to respond in this round.
    fn choose_voter(&self) -> String {
        let count = self.voters.len();
        let mut following = (0..count).map(|step| &self.voters[(self.next_voter + step) % count]);
        let is_usable =
            |voter: &&String| self.failures.has_unreachable || !self.marks.contains(voter.as_str());
        let first = &self.voters[self.next_voter % count];
        following.find(is_usable).unwrap_or(first).clone()
    }

    /// Returns the voter to which the trial of a better source sends its next request.
    fn next_trial(&mut self, source: &str, now: Instant) -> Option<String> {
        let is_settled = self.freshness(now) == Freshness::Current
            && self.download.is_none()
            && !self.voters.contains(&self.name);
        let mut above = self.voters.iter().take_while(|voter| *voter != source);
        let better = above.find(|voter| is_settled && !self.marks.contains(voter.as_str()));
        self.balance.next(source, better.map(String::as_str), now)
    }

    fn end_trial(&mut self, result: &Result<Bytes, CallError>, now: Instant) {
        let answer = result.as_ref().ok().map(Assurance::split);
        let is_confirmed = matches!(answer, Some(Ok((Answer::Ends(_), Some(_)))));
        if let Some(voter) = self.balance.receive(is_confirmed, now) {
            self.switch_to(Some(voter));
        }
    }

    /// Returns the next action. The caller must then cancel requests that are no longer [in
    /// flight](Self::is_in_flight).
    pub(super) fn next(&mut self, now: Instant) -> Action {
        self.expire(now);
        self.evict(now);
        if self.is_idle() {
            return Action::Wait(now + IDLE_WAIT);
        }
        if mem::take(&mut self.wants_reconnect) {
            return Action::Reconnect(self.voters.clone());
        }
        if let Some(until) = self.paused_until().filter(|until| now < *until) {
            return Action::Wait(
                self.next_deadline(now)
                    .map_or(until, |deadline| deadline.min(until)),
            );
        }
        self.paused_since = None;
        if now >= self.review_at || self.voters.is_empty() {
            return Action::FetchVoters;
        }
        let voter = self.source.take().unwrap_or_else(|| self.choose_voter());
        self.source = Some(voter.clone());
        self.next_poll.take_if(|due| *due <= now);
        let may_poll = !self.only_confirms() || self.wants_stale(now);
        if self.poll.is_none() && self.next_poll.is_none() && may_poll {
            return Action::Call {
                lane: Lane::Poll,
                voter,
                request: self.start_poll(now),
            };
        }
        if self.needs_confirmation(now) {
            return Action::Call {
                lane: Lane::Confirm,
                voter,
                request: self.start_confirmation(now),
            };
        }
        if let Some(voter) = self.next_trial(&voter, now) {
            return Action::Call {
                lane: Lane::Trial,
                voter,
                request: self.confirmation_request(),
            };
        }
        Action::Wait(
            self.next_deadline(now)
                .map_or(self.review_at, |deadline| deadline.min(self.review_at)),
        )
    }

    /// Handles the result of the request that is in flight on a lane.
    pub(super) fn receive(&mut self, lane: Lane, result: Result<Bytes, CallError>, now: Instant) {
        if !self.is_in_flight(lane) {
            return;
        }
        if lane == Lane::Trial {
            return self.end_trial(&result, now);
        }
        let response = match result {
            Ok(response) => response,
            Err(
                error @ (CallError::Busy(_)
                | CallError::UnknownName { .. }
                | CallError::Failed(_)
                | CallError::Rejected(_)),
            ) => {
                return self.fail(Error::unavailable(error.to_string()), None, now);
            }
            Err(CallError::NoAnswer(_)) => return self.fail_unreachable("did not respond", now),
            Err(CallError::NoService(_)) => {
                return self.fail_unreachable("is not running as a voter", now);
            }
            Err(CallError::NotSent(reason)) => {
                return self.fail_unreachable(&format!("is unreachable: {reason}"), now);
            }
        };
        let voter = self.source.clone().unwrap_or_default();
        if let (Lane::Poll, Some(Ok((assurance, excerpt)))) =
            (lane, Excerpt::in_response(&response))
        {
            return self.receive_excerpt(excerpt, assurance, now);
        }
        let mut hint = None;
        let problem = match (lane, Assurance::split(&response)) {
            (Lane::Poll, Ok((Answer::Commands(_) | Answer::Snapshot { .. }, _)))
                if self.subscriptions().is_some() =>
            {
                // The parts do not fit into a response.
                return self.load_all();
            }
            (Lane::Confirm, Ok((Answer::Ends(ends), assurance))) if !ends.is_empty() => {
                if let Some(mark) = WriteMark::after::<(Answer, Assurance)>(&response) {
                    let reported = self.confirming.and_then(|it| it.reported);
                    self.last_write.learn(reported, mark);
                }
                return self.confirm(ends[0].saturating_sub(1), assurance, now);
            }
            (Lane::Poll, Ok((Answer::Commands(commands), assurance))) => {
                self.apply(commands, response.len(), now);
                return self.end_poll(assurance, now);
            }
            (Lane::Poll, Ok((Answer::Snapshot { size: 0, .. }, Some(_)))) if self.can_share() => {
                if let Some(local) = self.local.upgrade() {
                    self.replica.adopt(&local);
                    return self.end_poll(None, now);
                }
                Error::unavailable(format!("{voter} is still starting"))
            }
            (
                Lane::Poll,
                Ok((
                    Answer::Snapshot {
                        revision,
                        offset,
                        size,
                        part,
                    },
                    assurance,
                )),
            ) => {
                let progress = Download::add(
                    self.download.take(),
                    (revision, offset, size),
                    (
                        &part,
                        self.poll.map_or(Duration::ZERO, |poll| now - poll.due),
                    ),
                    assurance.as_ref(),
                );
                match progress.and_then(|progress| self.advance(progress, now)) {
                    Ok(()) => return,
                    Err(problem) => Error::unavailable(format!("{voter}: {problem}")),
                }
            }
            (_, Ok((Answer::Refused(reason), _))) => voter_refusal(&format!("{voter}: {reason}")),
            (_, Ok((Answer::NoQuorum { reached, voters }, _))) => {
                Error::unavailable(format!("no quorum: {reached} of {voters} voters reachable"))
            }
            (_, Ok((Answer::Led(leader), _))) => {
                hint = leader;
                Error::unavailable("the voters have no leader at the moment")
            }
            (_, Ok(_)) => Error::unavailable(format!("{voter} sent an unexpected response")),
            (_, Err(error)) => Error::unavailable(format!("{voter}: {error}")),
        };
        self.failures.has_response = true;
        self.fail(problem, hint, now);
    }

    /// Applies the commands in a response of this size, and schedules the next poll.
    fn apply(&mut self, commands: Vec<Decided>, bytes: usize, now: Instant) {
        let has_commands = !commands.is_empty();
        let before = self.replica.read(ConsistentStore::position);
        // A mirror may have advanced since the poll was sent, and the commands are only known to
        // follow its position then.
        if self.poll.is_some_and(|poll| poll.after == before.revision) {
            self.replica.apply(commands);
        }
        match self.local.upgrade() {
            Some(local) if self.follows_local_voter() => {
                self.replica.mirror(&local);
                // The attempt has worked. A later failure is probably due to load, and does not
                // deserve a long delay.
                self.local_retry_at = self.local_retry_at.min(now + REVIEW_INTERVAL);
            }
            // The local voter is keeping up again, and is much cheaper to follow.
            Some(local)
                if self.voters.contains(&self.name)
                    && local.read(|store| store.includes(before)) =>
            {
                self.review_at = self.review_at.min(self.local_retry_at);
            }
            _ => {}
        }
        if !has_commands {
            return;
        }
        self.stuck_since = None;
        let is_needed =
            || now < self.active_until || self.waiting_since.is_some() || self.replica.is_watched();
        if self.mirrors_source() {
            self.next_poll = Some(now + MIRROR_POLL_GAP);
        } else if bytes <= PACED_BYTES_MAX && !is_needed() {
            self.next_poll = Some(now + POLL_GAP);
        }
    }

    /// Polls a little less often, which saves a quarter of an idle watch's traffic.
    pub(super) fn spare_line(&mut self) {
        self.poll_wait = METERED_POLL_WAIT;
    }

    /// The replica's age at which polls have failed to provide a confirmation.
    fn confirm_after(&self) -> Duration {
        self.poll_wait + CONFIRM_MARGIN
    }

    fn hints(&self) -> Hints {
        let replica = Some(self.replica.read(ConsistentStore::position));
        Hints {
            replica,
            highest_revision: self.highest_revision,
            last_write: self.last_write.get(),
            applies_skipping: true,
            can_share: self.can_share(),
            ..Hints::default()
        }
    }

    fn start_poll(&mut self, now: Instant) -> Bytes {
        let mut hints = self.hints();
        hints.accepts_stale = self.wants_stale(now);
        hints.part_bytes = self.download.as_ref().and_then(|it| it.part_bytes);
        let mut position = self.replica.read(ConsistentStore::position);
        let mut is_due = self.download.is_some()
            || position.revision < self.wanted_revision
            || hints.accepts_stale;
        let mut wait = self.poll_wait;
        if let Holding::Partial(subscriptions) = &mut self.holding {
            subscriptions.request(self.source.as_deref().unwrap_or_default(), &mut hints, now);
            if let Some(wanted) = &mut hints.wanted {
                wanted.reader = thane_wire::gossip::digest(self.name.as_bytes()) >> 32;
                wanted.revision = wanted.revision.max(self.wanted_revision);
            }
            position = subscriptions.position();
            is_due |= subscriptions.is_urgent();
            if is_due {
                wait = Duration::ZERO;
            }
        }
        self.poll = Some(Poll {
            due: if is_due { now } else { now + self.poll_wait },
            is_held: !is_due,
            accepts_stale: hints.accepts_stale,
            is_probed: false,
            after: position.revision,
            extension: Duration::ZERO,
        });
        let follow = || Question::Follow {
            position,
            wait_ms: wait.as_millis() as u64,
        };
        let download = self.download.as_ref();
        hints.after(&download.map_or_else(follow, Download::next_question))
    }

    fn end_poll(&mut self, assurance: Option<Assurance>, now: Instant) {
        let Some(poll) = self.poll.take() else {
            return;
        };
        if now <= poll.due + POLL_GRACE {
            self.poll_timeout.reset();
        }
        self.is_diverged = false;
        self.finish_replacing(false);
        let revision = self.replica.revision();
        self.highest_revision = self.highest_revision.max(revision);
        self.stuck_since =
            (revision < self.wanted_revision).then(|| self.stuck_since.unwrap_or(now));
        let is_replacing = matches!(self.holding, Holding::Replacing(_));
        if let Some(assurance) = assurance.filter(|it| it.revision <= revision && !is_replacing) {
            self.assure(assurance, poll, now);
        }
        self.complete_confirmation(now);
    }

    /// Updates the freshness with an assurance whose revision the replica has reached.
    fn assure(&mut self, assurance: Assurance, poll: Poll, now: Instant) {
        // The response may have waited in a socket while this process was paused.
        let as_of = now
            .min(poll.due)
            .checked_sub(Duration::from_millis(assurance.age_ms));
        if self.current_as_of.is_none() {
            // Loading normally ends with a confirmation. A stale read can do without, unless the
            // assurance may be older than the data that this member served before it restarted.
            if !poll.accepts_stale {
                return;
            }
            if as_of < Some(self.started) {
                let problem = "no voter has had a quorum since this agent started";
                return self.fail(Error::unavailable(problem), None, now);
            }
        }
        if as_of > self.current_as_of {
            self.current_as_of = as_of;
            self.leader = Some(assurance.leader);
            if !poll.accepts_stale {
                self.failures = Failures::default();
            }
        }
    }

    /// Forgets the earlier confirmations, because the voters were restored to a different history.
    fn start_new_history(&mut self) {
        self.current_as_of = None;
        self.confirming = None;
        self.confirmed = None;
        self.abandoned_revision = mem::take(&mut self.wanted_revision);
    }

    fn advance(&mut self, progress: Progress, now: Instant) -> Result<(), Error> {
        let (store, is_assured) = match progress {
            Progress::Partial(download) => {
                // Send no other requests during the download, so that an election cannot abort it.
                self.download = Some(download);
                self.poll = None;
                self.confirming = None;
                return Ok(());
            }
            Progress::Complete { store, is_assured } => (*store, is_assured),
        };
        let position = self.replica.read(ConsistentStore::position);
        if !is_assured && store.revision() <= position.revision {
            return Err(Error::invalid(
                "its snapshot is older than the local replica",
            ));
        }
        if self.replica.is_mirror()
            && self.replica.read(|own| own.includes(store.position()))
            && store.revision() > 0
        {
            // The local voter has overtaken the download.
            self.end_poll(None, now);
            return Ok(());
        }
        let is_successor = matches!(self.holding, Holding::Replacing(_)) && position.revision == 0;
        if !store.includes(position) && !is_successor {
            if !self.replica.read(ConsistentStore::is_empty) {
                _ = self.displaced.send(Some(self.replica.read(Clone::clone)));
            }
            self.start_new_history();
        }
        self.replica.install(store);
        self.end_poll(None, now);
        Ok(())
    }

    const fn can_confirm(&self) -> bool {
        self.confirming.is_none()
            && self.confirmed.is_none()
            && self.download.is_none()
            && !self.is_diverged
    }

    fn needs_confirmation(&self, now: Instant) -> bool {
        let is_poll_late = self
            .poll
            .is_some_and(|poll| !poll.is_probed && now >= poll.due + POLL_GRACE);
        let is_old = self.age(now).is_none_or(|age| age >= self.confirm_after());
        // A failed confirmation would cancel the poll.
        let is_poll_stale = self.poll.is_some_and(|poll| poll.accepts_stale);
        self.can_confirm()
            && !is_poll_stale
            && (self.waiting_since.is_some() || is_old || is_poll_late || self.only_confirms())
    }

    fn start_confirmation(&mut self, now: Instant) -> Bytes {
        if let Some(poll) = &mut self.poll {
            poll.is_probed |= now >= poll.due + POLL_GRACE;
        }
        self.issued += 1;
        self.failures.first_ticket.get_or_insert(self.issued);
        self.confirming = Some(Confirmation {
            ticket: self.issued,
            sent: now,
            reported: self.last_write.get(),
            extension: Duration::ZERO,
        });
        self.confirmation_request()
    }

    fn confirmation_request(&self) -> Bytes {
        self.hints().after(&Question::Ends(vec![KEYS_TOPIC]))
    }

    fn confirm(&mut self, revision: u64, assurance: Option<Assurance>, now: Instant) {
        let Some(confirmation) = self.confirming.take() else {
            return;
        };
        self.failures = Failures::default();
        if let Some(assurance) = &assurance {
            self.note_quorum_time(Duration::from_millis(assurance.age_ms));
        }
        if assurance.as_ref().is_some_and(|it| it.is_diverged) {
            self.is_diverged = true;
            return self.poll_at_once();
        }
        self.leader = assurance
            .map(|it| it.leader)
            .or_else(|| self.source.clone());
        self.problem = Error::unavailable("the local replica is still catching up");
        self.confirmed = Some((confirmation, revision));
        self.expect(revision, now);
        self.complete_confirmation(now);
    }

    fn complete_confirmation(&mut self, now: Instant) {
        let reached = self.replica.revision();
        let Some((confirmation, _)) = self.confirmed.take_if(|(_, revision)| *revision <= reached)
        else {
            return;
        };
        self.finish_replacing(true);
        self.current_as_of = self.current_as_of.max(Some(confirmation.sent));
        self.tickets.confirmed = confirmation.ticket;
        self.restart_waiting(now);
    }

    /// Starts the timeout of the reads that are still waiting.
    fn restart_waiting(&mut self, now: Instant) {
        let ended = self.tickets.confirmed.max(self.tickets.failed);
        self.waiting_since = (self.requested > ended).then_some(now);
    }

    fn switch_to(&mut self, voter: Option<String>) {
        self.source = voter;
        self.balance.reset();
        self.next_poll = None;
        self.poll = None;
        self.download = None;
        self.confirming = None;
        self.confirmed = None;
        self.is_diverged = false;
    }
}
