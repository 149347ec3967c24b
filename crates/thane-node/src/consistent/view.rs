//! A member's view of the consistent keys: one replica for the life of the process, and the task
//! that keeps it current.

use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use thane_core::consistent::{Outcome, Part};
use thane_core::{CommandError, Error, Freshness};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use super::Replica;
use super::follower::{Action, Follower, Lane, Tickets};
use super::partial::{Hold, Linger};
use crate::calls::{CallError, Patience};
use crate::driver::events::Marks;
use crate::sync::lock;

/// The network operations that a [`View`] needs. The Raft simulation has its own implementation.
pub trait Link: Send + Sync {
    /// Returns the names of the voters, or `None` if the member has stopped.
    fn voters(&self) -> impl Future<Output = Option<Vec<String>>> + Send;

    /// Sends a request to a voter. The view enforces the timeout.
    fn call(
        &self,
        lane: Lane,
        voter: String,
        request: Bytes,
    ) -> impl Future<Output = Result<Bytes, CallError>> + Send;

    /// Examines the connection that a lane uses to a voter. By default, the line is fast.
    fn patience(&self, _lane: Lane, _voter: &str) -> impl Future<Output = Patience> + Send {
        std::future::ready(Patience::default())
    }

    /// Starts rejoining unreachable voters.
    fn reconnect(&self, voters: Vec<String>) -> impl Future<Output = ()> + Send;

    /// Watches the members that are marked as unreachable. By default, there are none.
    fn marks(&self) -> watch::Receiver<Marks> {
        watch::channel(Marks::default()).1
    }
}

/// [`Freshness`] without the age, so that watchers wake only on a real change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// The replica is partial, and nothing uses it.
    Idle,
    Loading,
    /// Loading, and the voter that was tried last runs a release without consistent keys.
    Refused,
    Current,
    Stale,
    Stopped,
}

/// A replica with its freshness. Applications use [`ConsistentKv`](super::ConsistentKv).
#[derive(Debug, Clone)]
pub struct View(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    replica: Replica,
    follower: Mutex<Follower>,
    wake: Notify,
    tickets: watch::Sender<Tickets>,
    abandoned_revision: watch::Sender<u64>,
    phase: watch::Sender<Phase>,
    /// See [`Follower::progress`].
    progress: watch::Sender<u64>,
}

type Response<'a> = Option<Pin<Box<dyn Future<Output = Result<Bytes, CallError>> + Send + 'a>>>;

async fn response(call: &mut Response<'_>) -> Result<Bytes, CallError> {
    let Some(future) = call else {
        return std::future::pending().await;
    };
    let result = future.await;
    *call = None;
    result
}

impl View {
    /// Creates the empty view of the member with this name. It loads once [`View::run`] is polled.
    pub fn new(member: &str) -> Self {
        Self::of(member, Replica::default(), Instant::now())
    }

    /// Like [`View::new`], but the view loads only the parts that are [held](View::hold). `started`
    /// is when the member started.
    pub fn partial(member: &str, started: Instant) -> Self {
        Self::of(member, Replica::partial(), started)
    }

    fn of(member: &str, replica: Replica, started: Instant) -> Self {
        Self(Arc::new(Shared {
            follower: Mutex::new(Follower::new(member, replica.clone(), started)),
            progress: watch::Sender::default(),
            replica,
            wake: Notify::new(),
            tickets: watch::Sender::default(),
            abandoned_revision: watch::Sender::default(),
            phase: watch::Sender::new(Phase::Loading),
        }))
    }

    pub(super) fn follower(&self) -> MutexGuard<'_, Follower> {
        lock(&self.0.follower)
    }

    /// Returns the replica. It is incomplete while the view is loading.
    pub fn replica(&self) -> &Replica {
        &self.0.replica
    }

    /// Lets the view share the replica of the voter on this member while it follows that voter.
    pub fn mirror(&self, replica: &Replica) {
        self.follower().set_local(replica);
        self.0.wake.notify_one();
    }

    /// Makes the replica full, permanently.
    pub fn load_all(&self) {
        self.follower().load_all();
        self.0.wake.notify_one();
    }

    /// Holds these parts from now on.
    pub fn keep(&self, parts: &[Part]) {
        self.follower().keep(parts, Instant::now());
        self.0.wake.notify_one();
    }

    /// Starts to load these parts. Also returns whether they may already be read.
    pub fn hold(&self, parts: &[Part], linger: Linger) -> (Hold, bool) {
        let mut follower = self.follower();
        let hold = follower.hold(parts, linger, Instant::now());
        let is_covered = follower.covers(parts);
        drop(follower);
        if !is_covered {
            self.0.wake.notify_one();
        }
        (hold, is_covered)
    }

    /// Whether these parts, which the caller holds, may be read.
    pub fn covers(&self, parts: &[Part]) -> bool {
        self.follower().covers(parts)
    }

    /// Whether these parts have loaded, or will not load.
    pub(super) fn is_settled(&self, parts: &[Part]) -> bool {
        let follower = self.follower();
        follower.covers(parts) || follower.oversized(parts).is_some()
    }

    /// Waits until [`View::is_settled`] is true, a part has loaded further, or the member has stopped.
    /// With `ends_if_refused`, it also returns if the voters are too old to serve consistent keys.
    pub(super) async fn progresses(&self, parts: &[Part], ends_if_refused: bool) {
        let mut phase = self.0.phase.subscribe();
        let mut progress = self.0.progress.subscribe();
        loop {
            let current = *phase.borrow_and_update();
            let is_refused = ends_if_refused && current == Phase::Refused;
            if is_refused || current == Phase::Stopped || self.is_settled(parts) {
                return;
            }
            tokio::select! {
                biased;
                _ = progress.changed() => return,
                _ = phase.changed() => {}
            }
        }
    }

    /// Waits until these parts have loaded or turned out to be too large, or the member has stopped.
    pub async fn covered(&self, parts: &[Part]) {
        while !self.is_settled(parts) && !self.is_stopped() {
            self.progresses(parts, false).await;
        }
    }

    /// Waits until the replica is full and loaded, or the member has stopped.
    pub(super) async fn full(&self) {
        let mut progress = self.0.progress.subscribe();
        _ = progress
            .wait_for(|progress| *progress == Follower::FULL)
            .await;
        self.loaded().await;
    }

    /// Lets a voter without a quorum load the replica, for a stale read.
    pub fn accept_stale(&self) {
        self.follower().accept_stale(Instant::now());
        self.hurry();
    }

    /// See [`Follower::reported_freshness`].
    pub(super) fn reported_freshness(&self) -> Option<Freshness> {
        self.follower().reported_freshness(Instant::now())
    }

    pub(super) fn is_full(&self) -> bool {
        self.follower().is_full()
    }

    /// Returns how current the replica is.
    pub fn freshness(&self) -> Freshness {
        self.follower().freshness(Instant::now())
    }

    /// Returns the time since a leader with a quorum last confirmed the replica, or `None` while it
    /// is loading.
    pub fn age(&self) -> Option<Duration> {
        self.follower().age(Instant::now())
    }

    /// Returns the leader, if one is known to have a quorum.
    pub fn leader(&self) -> Option<String> {
        self.follower().leader(Instant::now()).map(str::to_owned)
    }

    /// Returns the voter that the replica polls.
    pub(crate) fn source(&self) -> Option<String> {
        self.follower().source().map(str::to_owned)
    }

    /// Returns the highest revision that this member has seen, even if the voters have lost it
    /// since.
    pub fn highest_revision(&self) -> u64 {
        self.follower().highest_revision()
    }

    /// Returns why the replica is not current.
    pub fn problem(&self) -> Error {
        if self.is_stopped() {
            CommandError::Stopped.into()
        } else {
            self.follower().problem()
        }
    }

    pub(super) fn is_stopped(&self) -> bool {
        *self.0.phase.borrow() == Phase::Stopped
    }

    pub(super) fn hurry(&self) {
        self.follower().hurry();
        self.0.wake.notify_one();
    }

    /// Waits until the view has finished loading, or the member has stopped.
    pub async fn loaded(&self) {
        _ = self
            .0
            .phase
            .subscribe()
            .wait_for(|phase| !matches!(phase, Phase::Idle | Phase::Loading | Phase::Refused))
            .await;
    }

    /// Waits until the view is stale.
    pub(super) async fn stale(&self) {
        let mut phase = self.0.phase.subscribe();
        _ = phase.wait_for(|phase| *phase == Phase::Stale).await;
    }

    /// Waits until the view is no longer current.
    pub async fn not_current(&self) {
        _ = self
            .0
            .phase
            .subscribe()
            .wait_for(|phase| *phase != Phase::Current)
            .await;
    }

    /// Waits until the replica has every command that was committed before the call. Concurrent
    /// calls share one request.
    ///
    /// # Errors
    /// If no leader with a quorum confirms the replica in time.
    pub async fn catch_up(&self) -> Result<(), Error> {
        let ticket = self.follower().start_read(Instant::now());
        self.0.wake.notify_one();
        let mut tickets = self.0.tickets.subscribe();
        let ended = tickets
            .wait_for(|progress| progress.confirmed.max(progress.failed) >= ticket)
            .await
            .map(|it| *it);
        if ended.is_ok_and(|progress| progress.confirmed >= ticket) {
            Ok(())
        } else {
            Err(self.problem())
        }
    }

    /// Waits until the replica reaches a revision that the voters have acknowledged. The view
    /// switches away from a voter that is slow to deliver it, and gives up after 10 s without
    /// progress.
    pub async fn reaches(&self, revision: u64) {
        if self.follower().expect(revision, Instant::now()) {
            self.0.wake.notify_one();
        }
        if self.0.replica.revision() >= revision {
            return;
        }
        let mut abandoned = self.0.abandoned_revision.subscribe();
        tokio::select! {
            biased;
            () = self.0.replica.reaches(revision) => {}
            _ = abandoned.wait_for(|abandoned| *abandoned >= revision) => {}
        }
    }

    /// Makes sure that no later read of these parts shows a state before this revision. It waits only if
    /// the replica holds any of them, and returns false if that [fails](View::reaches).
    pub(super) async fn show(&self, parts: &[Part], revision: u64) -> bool {
        if !self.follower().note_seen(parts, revision) {
            return true;
        }
        self.reaches(revision).await;
        self.0.replica.revision() >= revision
    }

    /// Waits until the replica shows a command that the voters have acknowledged, and returns its
    /// outcome. Returns `None` if that is no longer known, or after 10 s without progress.
    pub async fn outcome(&self, revision: u64) -> Option<Outcome> {
        let requested = self.follower().await_outcome(revision, Instant::now());
        if let Some(requested) = requested {
            self.0.wake.notify_one();
            // The channel closes if the replica becomes full meanwhile.
            if let Ok(outcome) = requested.await {
                return outcome;
            }
        }
        self.reaches(revision).await;
        self.0.replica.outcome(revision)
    }

    /// Follows the voters until the member stops.
    pub async fn run(self, link: impl Link) {
        let _stopped = Stopped(&self);
        let mut poll: Response<'_> = None;
        let mut confirm: Response<'_> = None;
        let mut trial: Response<'_> = None;
        let mut timer = std::pin::pin!(tokio::time::sleep(Duration::ZERO));
        let mut marks = link.marks();
        self.follower()
            .set_marks(marks.borrow().clone(), Instant::now());
        loop {
            let action = {
                let mut follower = self.follower();
                let now = Instant::now();
                let action = follower
                    .examination(now)
                    .unwrap_or_else(|| follower.next(now));
                poll.take_if(|_| !follower.is_in_flight(Lane::Poll));
                confirm.take_if(|_| !follower.is_in_flight(Lane::Confirm));
                trial.take_if(|_| !follower.is_in_flight(Lane::Trial));
                self.publish(&follower, now);
                action
            };
            match action {
                Action::Call {
                    lane,
                    voter,
                    request,
                } => {
                    let slot = match lane {
                        Lane::Poll => &mut poll,
                        Lane::Confirm => &mut confirm,
                        Lane::Trial => &mut trial,
                    };
                    *slot = Some(Box::pin(link.call(lane, voter, request)));
                }
                Action::FetchVoters => {
                    let Some(voters) = link.voters().await else {
                        return;
                    };
                    self.follower().set_voters(voters, Instant::now());
                }
                Action::Examine(voter) => {
                    let now = Instant::now();
                    let polls = link.patience(Lane::Poll, &voter).await;
                    let confirmations = link.patience(Lane::Confirm, &voter).await;
                    self.follower().extend([polls, confirmations], now);
                }
                Action::Reconnect(voters) => link.reconnect(voters).await,
                Action::Wait(until) => {
                    timer.as_mut().reset(until);
                    // Poll in a fixed order, so that simulations are reproducible.
                    let (lane, result) = tokio::select! {
                        biased;
                        result = response(&mut confirm) => (Lane::Confirm, result),
                        result = response(&mut poll) => (Lane::Poll, result),
                        result = response(&mut trial) => (Lane::Trial, result),
                        Ok(()) = marks.changed() => {
                            let marks = marks.borrow_and_update().clone();
                            self.follower().set_marks(marks, Instant::now());
                            continue;
                        }
                        () = self.0.wake.notified() => continue,
                        () = &mut timer => continue,
                    };
                    self.follower().receive(lane, result, Instant::now());
                }
            }
        }
    }

    fn publish(&self, follower: &Follower, now: Instant) {
        let phase = match follower.freshness(now) {
            _ if follower.is_idle() => Phase::Idle,
            Freshness::Loading if follower.is_voter_too_old() => Phase::Refused,
            Freshness::Loading | Freshness::Disabled => Phase::Loading,
            Freshness::Current => Phase::Current,
            Freshness::Stale { .. } => Phase::Stale,
        };
        let before = *self.0.phase.borrow();
        if before != phase {
            self.0.phase.send_replace(phase);
            log_change(before, phase, follower);
        }
        let progress = follower.progress();
        self.0
            .progress
            .send_if_modified(|current| std::mem::replace(current, progress) != progress);
        let tickets = follower.tickets();
        let abandoned = follower.abandoned_revision();
        self.0
            .abandoned_revision
            .send_if_modified(|current| std::mem::replace(current, abandoned) != abandoned);
        self.0
            .tickets
            .send_if_modified(|current| std::mem::replace(current, tickets) != tickets);
    }
}

fn log_change(before: Phase, now: Phase, follower: &Follower) {
    match (before, now) {
        (_, Phase::Stale) => {
            let problem = follower.problem();
            tracing::warn!(target: "thane::order", kind = "consistent_stale", "the local replica of the consistent keys is stale: {problem}");
        }
        (Phase::Stale, Phase::Current) => {
            tracing::info!(target: "thane::order", kind = "consistent_current", "the local replica of the consistent keys is current again");
        }
        (Phase::Current | Phase::Stale, Phase::Loading) => {
            tracing::warn!(target: "thane::order", kind = "consistent_reloaded", "reloaded the consistent keys, because the voters' history no longer contains the \
                 local replica; this is expected after a restore");
        }
        _ => {}
    }
}

/// Releases all waiters when the task ends, which also happens if the runtime drops it.
struct Stopped<'a>(&'a View);

impl Drop for Stopped<'_> {
    fn drop(&mut self) {
        let Shared {
            phase,
            tickets,
            abandoned_revision,
            ..
        } = &*self.0.0;
        self.0.follower().stop();
        phase.send_replace(Phase::Stopped);
        abandoned_revision.send_replace(u64::MAX);
        tickets.send_modify(|progress| progress.failed = u64::MAX);
    }
}
