//! The stop sequence, which the agent uses too.
//!
//! 1. Refuse new writes and calls, and report this process's locks as lost.
//! 2. Let the running writes and calls finish.
//! 3. Hand over the data that no other member is known to have.
//! 4. Hand over the leadership.
//!
//! It has two ends: [`Node::leave`] retires the member, and [`Node::shutdown`] is for a restart. Reads
//! and renewals work throughout.

#[cfg_attr(not(feature = "layers"), path = "stop/without_layers.rs")]
mod replicas;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use thane_core::{CommandError, Input, Member, Node as Core, Outcome, Status};
use tokio::sync::OwnedMutexGuard;
use tokio::time::{Instant, sleep, timeout};

use crate::error::LeaveError;
use crate::node::Node;
use crate::stop_gate::{Activities, Phase, exempt_current_call};
use crate::unshared::{Unshared, fate};

/// Maximum time for the running calls, each of which also ends with its caller's timeout.
const CALLS_LIMIT: Duration = Duration::from_secs(30);
/// Maximum time for the running writes. One that takes longer is waiting for a quorum.
const WRITES_LIMIT: Duration = Duration::from_secs(3);
/// Time without a receipt after which the user events count as not taken. The replicas have the same
/// limit.
const EVENTS_STALL_MAX: Duration = Duration::from_secs(5);
/// The same once a peer has begun to take the events of an outage. It responds only after each batch
/// of 16 KiB, which shares a slow line with gossip.
const BATCH_STALL_MAX: Duration = Duration::from_secs(20);
/// Maximum time for the first gossip of other members' user events. It covers two rounds on a WAN.
const FORWARDING_LIMIT: Duration = Duration::from_secs(1);
/// The pause between the steps of a handover is a quarter of its age, but at least this long. A
/// handover on a LAN then takes milliseconds, and a long one sends few requests.
const PAUSE_MIN: Duration = Duration::from_millis(1);
/// Maximum pause. A lost request is then repeated twice before the handover tries other members.
const PAUSE_MAX: Duration = Duration::from_millis(200);
/// How long an application gets to drop a lock that it has been told is lost.
const LOCKS_LIMIT: Duration = Duration::from_millis(500);
/// Maximum time for the release of dropped locks. It outlasts an election.
const RELEASES_LIMIT: Duration = Duration::from_secs(2);

/// The right to run the sequence, and the result of its last run.
type Turn = OwnedMutexGuard<Option<Unshared>>;

/// The state of the replicas after one step of their handover.
#[derive(Debug, Default)]
struct Step {
    is_moving: bool,
    unshared: Unshared,
    is_last_member: bool,
    is_forwarding_events: bool,
    /// For how long every member that is not stopping has been failed.
    alone_for: Duration,
}

/// The progress of the user events that no other member has yet.
#[derive(Debug)]
struct PendingEvents {
    count: usize,
    fewest: usize,
    /// The lowest number of events that a peer has asked for.
    fewest_left: Option<usize>,
    progressed_at: Instant,
}

impl PendingEvents {
    fn new() -> Self {
        Self {
            count: 0,
            fewest: usize::MAX,
            fewest_left: None,
            progressed_at: Instant::now(),
        }
    }

    async fn update(&mut self, node: &Node, alone_for: Duration) {
        let missed = node.read(move |core| core.user_events_within(alone_for));
        let missed = missed.await.unwrap_or(0);
        self.count = node.count_unshared_events().await.max(missed);
        let left = node.read(Core::user_events_left_to_send).await.flatten();
        let fewest_left = [left, self.fewest_left].into_iter().flatten().min();
        if self.count < self.fewest || fewest_left != self.fewest_left {
            self.progressed_at = Instant::now();
        }
        self.fewest = self.fewest.min(self.count);
        self.fewest_left = fewest_left;
    }

    fn are_moving(&self) -> bool {
        let limit = match self.fewest_left {
            Some(_) => BATCH_STALL_MAX,
            None => EVENTS_STALL_MAX,
        };
        self.count > 0 && self.progressed_at.elapsed() < limit
    }
}

async fn pause(began: Instant) {
    sleep((began.elapsed() / 4).clamp(PAUSE_MIN, PAUSE_MAX)).await;
}

/// What a leave does about data that no member takes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum IfUnshared {
    Fail,
    Discard,
}

impl Node {
    /// Retires this member: hands over its data, announces the leave, and waits until that has
    /// propagated. Follow it with [`Node::shutdown`]. The node cannot join again.
    ///
    /// From the start of the call, the node refuses new writes and incoming calls, and
    /// `Lock::lost` completes. Running calls finish first. Another member then receives the user
    /// events, store writes, messages and records that only this one has, which takes as long as
    /// there is progress. The last replica of a cluster leaves without that. Finally, a leading voter
    /// hands over its leadership. Reads, renewals and releases of locks keep working.
    ///
    /// Does nothing if the node has already left. If the future is dropped, the leave continues.
    ///
    /// # Errors
    /// [`LeaveError::NotHandedOver`] if no member takes the data within about 5 s. The node then keeps
    /// working: try again later, or call [`Node::leave_anyway`]. Also [`LeaveError::InProgress`] while
    /// another leave is in progress, or [`LeaveError::Stopped`].
    pub async fn leave(&self) -> Result<(), LeaveError> {
        self.start_leave(IfUnshared::Fail).await.map(drop)
    }

    /// Like [`Node::leave`], but leaves even if no member takes the data. Returns the data that the
    /// cluster may have lost.
    ///
    /// # Errors
    /// [`LeaveError::InProgress`] or [`LeaveError::Stopped`].
    pub async fn leave_anyway(&self) -> Result<Unshared, LeaveError> {
        self.start_leave(IfUnshared::Discard).await
    }

    /// Stops the node, for example for a restart. Other members will see it fail unless it returns, or
    /// [`Node::leave`] was called first. When this returns, all of the node's tasks have exited and
    /// its ports and its data directory are free. Calling it again does nothing.
    ///
    /// The node first hands over its data and its leadership, as [`Node::leave`] does. If no member
    /// takes the data, it logs an error and stops anyway; its storage then has the only copy. It also
    /// finishes releasing the locks that were dropped. A lock that is still held is not released.
    ///
    /// If the future is dropped, the node still stops.
    pub async fn shutdown(&self) {
        let handed_over = self.start_final_handover();
        let node = self.clone();
        self.inner.runtime.spawn(async move {
            handed_over.await;
            let gate = node.stop_gate();
            node.wait_for(&gate.locks, LOCKS_LIMIT).await;
            node.wait_for(&gate.releases, RELEASES_LIMIT).await;
            node.inner.request_stop();
        });
        self.closed().await;
    }

    /// Stops the node immediately, and hands over nothing. Acknowledged writes that no other member
    /// has received stay only in this node's storage. Otherwise like [`Node::shutdown`].
    pub async fn abort(&self) {
        self.inner.request_stop();
        self.closed().await;
    }

    /// Waits until the node has stopped, and its data directory is free.
    async fn closed(&self) {
        self.stopped().await;
        let mut voter = self.inner.voter_closed.lock().await;
        if let Some(closed) = &mut *voter {
            closed.await;
        }
        *voter = None;
    }

    /// Runs the steps that [`Node::leave`] and [`Node::shutdown`] share, for a process that exits
    /// whatever their result is. Returns the data that no member has taken, and logs it.
    #[doc(hidden)]
    pub async fn hand_over(&self) -> Unshared {
        self.start_final_handover().await
    }

    /// Whether a leave or a shutdown has begun.
    #[doc(hidden)]
    pub fn is_stopping(&self) -> bool {
        *self.stop_gate().phase.borrow() != Phase::Working
    }

    fn start_final_handover(&self) -> impl Future<Output = Unshared> + use<> {
        exempt_current_call();
        let was_final = self.stop_gate().is_final.swap(true, Ordering::Relaxed);
        let turn = self.take_turn();
        let node = self.clone();
        let task = self.inner.runtime.spawn(async move {
            let mut turn = turn.await;
            let unshared = Box::pin(node.run_sequence(&mut turn)).await;
            if !was_final {
                if !unshared.is_empty() {
                    node.report_unshared(unshared).await;
                }
                // Even after a leave, because this node may have won an election since.
                node.hand_over_groups().await;
            }
            unshared
        });
        async { task.await.unwrap_or_default() }
    }

    /// Queues for the turn before any task is spawned, so that a stop follows the leave that was
    /// requested before it.
    fn take_turn(&self) -> impl Future<Output = Turn> + use<> {
        let turn = Arc::clone(&self.stop_gate().turn);
        let free = Arc::clone(&turn).try_lock_owned();
        if free.is_ok() {
            self.refuse_new_work();
        }
        async move {
            match free {
                Ok(turn) => turn,
                Err(_taken) => turn.lock_owned().await,
            }
        }
    }

    fn refuse_new_work(&self) {
        self.stop_gate().phase.send_modify(|phase| {
            if *phase == Phase::Working {
                *phase = Phase::Finishing;
            }
        });
    }

    async fn start_leave(&self, if_unshared: IfUnshared) -> Result<Unshared, LeaveError> {
        if self.stop_gate().is_leaving.swap(true, Ordering::Relaxed) {
            return Err(LeaveError::InProgress);
        }
        exempt_current_call();
        let turn = self.take_turn();
        let node = self.clone();
        let task = self.inner.runtime.spawn(async move {
            let result = Box::pin(node.run_leave(turn.await, if_unshared)).await;
            node.stop_gate().is_leaving.store(false, Ordering::Relaxed);
            result
        });
        task.await.unwrap_or_else(|_runtime_ended| {
            self.stop_gate().is_leaving.store(false, Ordering::Relaxed);
            Err(LeaveError::Stopped)
        })
    }

    async fn run_leave(
        &self,
        mut turn: Turn,
        if_unshared: IfUnshared,
    ) -> Result<Unshared, LeaveError> {
        let unshared = self.run_sequence(&mut turn).await;
        if !unshared.is_empty() {
            if if_unshared == IfUnshared::Fail {
                if !self.stop_gate().is_final.load(Ordering::Relaxed) {
                    *turn = None;
                    self.resume_replicas().await;
                    self.stop_gate().phase.send_replace(Phase::Working);
                }
                return Err(LeaveError::NotHandedOver(unshared));
            }
            tracing::warn!(target: "thane::driver", kind = "handover_discarded", "leaving anyway, and discarding {unshared} that no other member has taken");
            *turn = Some(Unshared::default());
        }
        self.hand_over_groups().await;

        let is_announcing = &self.stop_gate().is_announcing;
        is_announcing.store(true, Ordering::Relaxed);
        let left = self.carry_out(Input::Leave, |outcome| match outcome {
            Outcome::Leave => Ok(()),
            other => Err(other),
        });
        // Commands are handled in order. A shutdown may cut the leave short once it has been announced.
        let announced = async move {
            self.read(|_| ()).await;
            drop(turn);
        };
        let (left, ()) = tokio::join!(biased; left, announced);
        is_announcing.store(false, Ordering::Relaxed);
        if left.is_ok() && unshared.events == 0 {
            let events = self.send_user_events().await;
            if events > 0 {
                tracing::warn!(target: "thane::driver", kind = "handover_failed", "{events} user events that were sent during the leave may not reach every member");
            }
        }
        left.map(|()| unshared).map_err(|refused| match refused {
            CommandError::LeaveInProgress => LeaveError::InProgress,
            _ => LeaveError::Stopped,
        })
    }

    /// Runs the steps up to the handover of the data, unless they have run already.
    async fn run_sequence(&self, turn: &mut Turn) -> Unshared {
        if let Some(unshared) = **turn {
            return unshared;
        }
        let gate = self.stop_gate();
        self.refuse_new_work();
        self.stop_taking_replicas().await;
        let calls = self.wait_for(&gate.calls, CALLS_LIMIT).await;
        let writes = self.wait_for(&gate.writes, WRITES_LIMIT).await;
        if calls + writes > 0 {
            tracing::warn!(target: "thane::driver", kind = "stop_interrupts", "the stop is no longer waiting for {calls} calls and {writes} writes that are still running");
        }
        gate.phase.send_replace(Phase::Closed);
        *turn.insert(self.hand_over_data().await)
    }

    /// Waits up to `limit` for these activities, and returns the number that are left.
    async fn wait_for(&self, activities: &Activities, limit: Duration) -> usize {
        tokio::select! {
            biased;
            _ = self.watch_stopped() => 0,
            _ = timeout(limit, activities.ended()) => activities.count(),
        }
    }

    async fn hand_over_data(&self) -> Unshared {
        let began = Instant::now();
        let mut events = PendingEvents::new();
        loop {
            let step = self.advance_replicas().await;
            if self.inner.stopped.borrow().is_some() {
                return Unshared::default();
            }
            if step.is_last_member {
                events.count = 0;
            } else {
                events.update(self, step.alone_for).await;
            }
            let is_forwarding = step.is_forwarding_events && began.elapsed() < FORWARDING_LIMIT;
            if !step.is_moving && !events.are_moving() && !is_forwarding {
                return Unshared {
                    events: events.count as u64,
                    ..step.unshared
                };
            }
            pause(began).await;
        }
    }

    /// Waits for the user events alone, and returns the number that no member has taken.
    async fn send_user_events(&self) -> usize {
        let began = Instant::now();
        let mut events = PendingEvents::new();
        while self.inner.stopped.borrow().is_none() {
            events.update(self, Duration::ZERO).await;
            if !events.are_moving() {
                break;
            }
            pause(began).await;
        }
        events.count
    }

    async fn count_unshared_events(&self) -> usize {
        match self.read(Core::user_events_being_sent).await {
            Some(count) if count > 0 && !self.have_all_others_left().await => count,
            _ => 0,
        }
    }

    async fn have_all_others_left(&self) -> bool {
        let members = self.members().await;
        let mut others = members.iter().filter(|it| *it.name != *self.name());
        let has_left = |member: &Member| matches!(member.status, Status::Leaving | Status::Left);
        // A node that lists no other member may still be looking for them.
        members.len() > 1 && others.all(has_left)
    }

    async fn report_unshared(&self, unshared: Unshared) {
        let fate = self.read(fate).await.unwrap_or_default();
        tracing::error!(target: "thane::driver", kind = "handover_failed", "stopping although no other member has taken {unshared}; {fate}");
    }
}
