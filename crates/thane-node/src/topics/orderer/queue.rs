//! Drives the [`Line`]: callers put their writes into it with a [`Ticket`], and the task that routes
//! them takes them out.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};

use thane_core::{CommandError, Error};
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, timeout, timeout_at};

use super::line::{Claim, IfOvertaken, Line, Overtaken, Turn};
use super::proposer::{RETRY_DELAY, TIMEOUT};
use super::routing::route_all;
use super::{Orderer, Patience, SWEEP_INTERVAL, WAITING_MAX, Waiting};
use crate::node::{Inner, Node};
use crate::sync::lock;
use crate::task::boxed;

#[derive(Debug, Default)]
pub(super) struct Queue {
    state: Mutex<State>,
    /// Notified when writes have left the line.
    room: Notify,
}

#[derive(Debug, Default)]
struct State {
    line: Line<Waiting>,
    /// Wakes the task that routes the writes. It is closed if that task's runtime has stopped.
    doorbell: Option<mpsc::Sender<()>>,
}

/// A request's place among this member's writes to the voters. Later writes wait until the request
/// has submitted its write, or has given the place up. Clones share the place, and dropping the last
/// one gives it up.
#[derive(Debug, Clone)]
pub struct Ticket(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    node: Node,
    claim: Mutex<Claim>,
    /// See [`Ticket::keep_for_retries`].
    is_kept: AtomicBool,
    /// See [`Ticket::restrict_to_release`].
    is_restricted: AtomicBool,
}

impl Node {
    /// Takes the last place among this member's writes to the voters.
    #[doc(hidden)]
    pub fn ticket(&self) -> Ticket {
        let claim = lock(&self.queue().state).line.claim(Instant::now());
        Ticket(Arc::new(Shared {
            node: self.clone(),
            claim: Mutex::new(claim),
            is_kept: AtomicBool::new(false),
            is_restricted: AtomicBool::new(false),
        }))
    }

    fn queue(&self) -> &Queue {
        &self.feature::<Orderer>().queue
    }

    /// Starts the task that routes the writes. It runs on the caller's runtime if possible, because
    /// waking another thread would dominate the cost.
    fn start_routing(&self) -> mpsc::Sender<()> {
        let (doorbell, rung) = mpsc::channel(1);
        let own = &self.inner.runtime;
        // An application's current-thread runtime only runs tasks while the application is inside
        // `block_on`.
        let is_driven = |handle: &Handle| {
            handle.id() == own.id() || handle.runtime_flavor() != RuntimeFlavor::CurrentThread
        };
        let runtime = Handle::try_current()
            .ok()
            .filter(is_driven)
            .unwrap_or_else(|| own.clone());
        let node = Arc::downgrade(&self.inner);
        runtime.spawn(boxed(route_all(
            Weak::clone(&node),
            Departures::new(node, rung),
        )));
        doorbell
    }
}

impl Shared {
    /// Changes the line, and wakes the routing task if a write may be free to leave.
    fn update<T>(&self, change: impl FnOnce(&mut Line<Waiting>, &mut Claim) -> T) -> T {
        let mut state = lock(&self.node.queue().state);
        let result = change(&mut state.line, &mut lock(&self.claim));
        if state.line.has_writes() {
            state.doorbell.take_if(|doorbell| doorbell.is_closed());
            let doorbell = state
                .doorbell
                .get_or_insert_with(|| self.node.start_routing());
            // If the channel is full, the task is about to wake anyway.
            _ = doorbell.try_send(());
        }
        result
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        if !lock(&self.claim).is_spent() {
            self.update(Line::give_up);
        }
    }
}

impl Ticket {
    /// The position of this ticket. Later tickets have higher numbers.
    pub fn number(&self) -> u64 {
        lock(&self.0.claim).number()
    }

    /// Makes sure that the request has a place, and that it does not precede the ticket with this
    /// number. If necessary, the request moves to the end of the line.
    pub fn stand_behind(&self, number: u64) {
        self.0
            .update(|line, claim| line.stand_behind(claim, number, Instant::now()));
    }

    /// Lets later writes pass while the request waits for something that must not delay them.
    pub fn step_aside(&self, if_overtaken: IfOvertaken) {
        self.0
            .update(|line, claim| line.step_aside(claim, if_overtaken));
    }

    /// Takes the place back after [`Ticket::step_aside`].
    pub fn return_to_place(&self) {
        // A request that was overtaken learns of that when it submits its write.
        _ = self
            .0
            .update(|line, claim| line.return_to_place(claim, Instant::now()));
    }

    /// Gives up the place, because no write follows soon. A later write goes to the end of the line.
    pub fn give_up(&self) {
        self.0.is_kept.store(false, Ordering::Relaxed);
        self.0.update(Line::give_up);
    }

    /// Keeps the place after a write, until [`Ticket::give_up`], so that a corrected attempt still
    /// precedes all later writes.
    pub fn keep_for_retries(&self) {
        self.0.is_kept.store(true, Ordering::Relaxed);
    }

    /// Lets a write that was refused as overloaded be repeated in its original position.
    pub fn revive(&self) {
        lock(&self.0.claim).revive();
    }

    /// Refuses the write as overloaded, unless it releases a lock.
    pub fn restrict_to_release(&self) {
        self.0.is_restricted.store(true, Ordering::Relaxed);
    }

    /// Makes the next write follow even if the place expires, because it completes an earlier one.
    pub(super) fn insist(&self) {
        lock(&self.0.claim).set_if_overtaken(IfOvertaken::Send);
    }

    /// Whether too many writes are waiting ahead of this one.
    pub(crate) fn is_crowded(&self) -> bool {
        let state = lock(&self.0.node.queue().state);
        state.line.is_crowded(&lock(&self.0.claim), WAITING_MAX)
    }

    /// Waits until the line is no longer [crowded](Self::is_crowded). `what` names the write.
    pub(crate) async fn wait_for_room(&self, what: &'static str) -> Result<(), CommandError> {
        let node = &self.0.node;
        let room = async {
            while self.is_crowded() {
                let room = node.queue().room.notified();
                if self.is_crowded() {
                    room.await;
                }
            }
        };
        if node.within(TIMEOUT, room).await.is_some() {
            return Ok(());
        }
        node.ensure_running()?;
        Err(CommandError::NotYet {
            what,
            retry_after: RETRY_DELAY,
        })
    }

    /// Puts a write into this ticket's place. It stays there even if the caller goes away.
    pub(super) fn submit(&self, write: Waiting, turn: Turn) -> Result<(), CommandError> {
        let Shared {
            node,
            is_kept,
            is_restricted,
            ..
        } = &*self.0;
        node.ensure_running()?;
        if is_restricted.load(Ordering::Relaxed) && write.patience != Patience::Release {
            return Err(CommandError::Typed(Error::overloaded(
                "this member is overloaded: too many writes are waiting for the voters; this one \
                 was not sent, so it is safe to retry",
            )));
        }
        let turn = match turn {
            Turn::Last if is_kept.load(Ordering::Relaxed) => Turn::More,
            turn => turn,
        };

        let now = write.since;
        let filled = self
            .0
            .update(|line, claim| line.fill(claim, write, turn, now));
        filled.map_err(|Overtaken| {
            node.count_dropped_write();
            CommandError::Typed(Error::overloaded(
                "this member is overloaded: the write was delayed until later writes had overtaken \
                 it; it was not sent, so it is safe to retry",
            ))
        })
    }
}

/// The routing task's end of the line.
pub(super) struct Departures {
    node: Weak<Inner>,
    rung: mpsc::Receiver<()>,
    sweep_at: Instant,
}

impl Departures {
    fn new(node: Weak<Inner>, rung: mpsc::Receiver<()>) -> Self {
        Self {
            node,
            rung,
            sweep_at: Instant::now(),
        }
    }

    /// Waits for writes that may leave, and appends them. Returns `None` once the node is gone.
    pub(super) async fn wait(&mut self, writes: &mut Vec<Waiting>) -> Option<()> {
        loop {
            let is_blocked = self.take(writes)?;
            if is_blocked && Instant::now() >= self.sweep_at {
                self.sweep();
                self.sweep_at = Instant::now() + SWEEP_INTERVAL;
            } else if !writes.is_empty() {
                return Some(());
            } else if is_blocked {
                _ = timeout_at(self.sweep_at, self.rung.recv()).await;
            } else {
                self.rung.recv().await?;
            }
        }
    }

    /// Appends the writes that may leave now. Returns whether others remain, or `None` once the node
    /// is gone.
    pub(super) fn take(&self, writes: &mut Vec<Waiting>) -> Option<bool> {
        let node = Node::upgrade(&self.node)?;
        let queue = node.queue();
        let line = &mut lock(&queue.state).line;
        let now = Instant::now();
        let before = writes.len();
        while writes.len() < WAITING_MAX
            && let Some(write) = line.pop(now)
        {
            // The wait behind earlier writes starts now.
            writes.push(Waiting {
                since: now,
                ..write
            });
        }
        if writes.len() > before {
            queue.room.notify_waiters();
        }
        Some(line.has_writes())
    }

    /// Runs `work`, and enforces the deadlines in the line meanwhile.
    pub(super) async fn while_sweeping(&self, work: impl Future) {
        let mut work = std::pin::pin!(work);
        while timeout(SWEEP_INTERVAL, &mut work).await.is_err() {
            self.sweep();
        }
    }

    /// Frees the places that have expired, or else refuses the writes that are obsolete.
    fn sweep(&self) {
        let Some(node) = Node::upgrade(&self.node) else {
            return;
        };
        let now = Instant::now();
        let obsolete = {
            let line = &mut lock(&node.queue().state).line;
            // A write that has waited for an expired place is free to leave, so it is not late.
            let has_moved = line.expire(now);
            let is_late = |write: &Waiting| !has_moved && write.is_late(now);
            line.extract(now, |write| write.is_obsolete(&node, is_late(write)))
        };
        node.queue().room.notify_waiters();
        for write in obsolete {
            write.refuse(&node);
        }
    }
}
