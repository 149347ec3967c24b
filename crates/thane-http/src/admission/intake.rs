//! Drives the [`Reception`] of one request.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use thane::Error;
use thane::sync::lock;
use thane::topics::Ticket;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use super::Admission;
use super::class::{Class, Lane};
use super::reception::{Action, Reception, WAIT_MAX};
use super::space::{Space, Waiter};

/// On a slow link, the queue to the voters gets long before the lane is full. A write that takes
/// this long is reported like one that was held back.
const SLOW_WRITE: Duration = Duration::from_secs(WAIT_MAX.as_secs() / 3);

/// The state that the requests of one lane share.
#[derive(Debug, Default)]
pub(super) struct LaneState {
    pub(super) space: Space,
    wakers: BTreeMap<Waiter, Arc<Notify>>,
    /// The highest ticket that has asked for space. A request must not wait for space while it
    /// precedes a ticket that has some, because each would wait for the other.
    last_ticket: u64,
}

impl LaneState {
    fn wake_granted(&mut self) {
        while let Some(waiter) = self.space.poll_granted() {
            if let Some(waker) = self.wakers.remove(&waiter) {
                waker.notify_one();
            }
        }
    }
}

/// The admission of one request. Drop it when the response is ready.
#[derive(Debug)]
pub struct Intake {
    admission: Admission,
    lane: Lane,
    is_ordered: bool,
    client: String,
    reception: Reception,
    /// The lane's state, once the request needs space.
    shared: Option<Arc<Mutex<LaneState>>>,
    /// The request's last wait, and what ends it.
    waiting: Option<(Waiter, Arc<Notify>)>,
    ticket: Option<Ticket>,
}

impl Intake {
    pub(super) fn new(
        admission: Admission,
        class: Class,
        topic: &str,
        client: String,
        size: Option<usize>,
    ) -> Self {
        Self {
            admission,
            lane: class.lane(topic),
            is_ordered: class.is_ordered(),
            client,
            reception: Reception::new(size, Instant::now()),
            shared: None,
            waiting: None,
            ticket: None,
        }
    }

    /// Changes how long the request may wait.
    pub fn wait_up_to(&mut self, wait_max: Duration) {
        self.reception.wait_max = wait_max;
    }

    /// Returns the request's place among the writes to the voters, if it is such a write. The place
    /// is taken by the first call, or else when the request needs space.
    pub fn ticket(&mut self) -> Option<&Ticket> {
        let new = || self.admission.node.ticket();
        self.is_ordered
            .then(|| &*self.ticket.get_or_insert_with(new))
    }

    /// Runs `read` once there is space for more than the `received` bytes. Not cancel-safe.
    ///
    /// # Errors
    /// If the request is refused. The server must not execute it.
    pub async fn read<T>(
        &mut self,
        received: usize,
        read: impl Future<Output = T>,
    ) -> Result<T, Error> {
        let mut read = pin!(read);
        self.reception.begin_read(received);
        loop {
            match self.next_action() {
                Action::Read(None) => return Ok(read.await),
                Action::Read(Some(until)) => match timeout_at(until, &mut read).await {
                    Ok(result) => return Ok(result),
                    Err(_elapsed) => self.reception.timed_out(Instant::now()),
                },
                Action::Wait(_, until) => {
                    if let Some((_, granted)) = &self.waiting {
                        _ = timeout_at(until, granted.notified()).await;
                    }
                }
                Action::Admitted | Action::Hold => {}
                Action::StepAside(if_overtaken) => {
                    if let Some(ticket) = &self.ticket {
                        ticket.step_aside(if_overtaken);
                    }
                }
                Action::Report => self.admission.report(&self.client),
                Action::Refuse => {
                    self.end();
                    return Err(self.admission.refuse());
                }
            }
        }
    }

    /// Advances the state machine, and does the part of its action that needs the lane's lock.
    fn next_action(&mut self) -> Action {
        let now = Instant::now();
        if !self.reception.needs_space() {
            return self.reception.next(None, now);
        }
        let new = || self.admission.lane_state(&self.lane);
        let shared = Arc::clone(self.shared.get_or_insert_with(new));
        let mut shared = lock(&shared);

        let action = self.reception.next(Some(&mut shared.space), now);
        match action {
            Action::Admitted | Action::Hold => {
                if let Some(ticket) = self.ticket() {
                    if action == Action::Hold {
                        ticket.stand_behind(shared.last_ticket);
                    }
                    shared.last_ticket = shared.last_ticket.max(ticket.number());
                }
            }
            Action::Wait(waiter, _) => {
                self.waiting.take_if(|(earlier, _)| *earlier != waiter);
                let (_, waker) = self.waiting.get_or_insert_with(|| (waiter, Arc::default()));
                shared.wakers.insert(waiter, Arc::clone(waker));
            }
            _ => {}
        }
        shared.wake_granted();
        action
    }

    /// Records that the whole request has arrived, with this size.
    pub fn complete(&mut self, size: usize) {
        if let Some(shared) = &self.shared {
            let mut shared = lock(shared);
            self.reception.complete(&mut shared.space, size);
            shared.wake_granted();
        }
        if let Some(ticket) = &self.ticket {
            ticket.return_to_place();
        }
    }

    fn end(&mut self) {
        if let Some(ticket) = self.ticket.take() {
            ticket.give_up();
        }
        let Some(shared) = self.shared.take() else {
            return;
        };
        let mut shared = lock(&shared);
        self.reception.end(&mut shared.space);
        if let Some((waiter, _)) = self.waiting.take() {
            shared.wakers.remove(&waiter);
        }
        shared.wake_granted();
    }
}

impl Drop for Intake {
    fn drop(&mut self) {
        let admitted = self.reception.fast_since();
        if self.lane == Lane::Voters && admitted.is_some_and(|at| at.elapsed() > SLOW_WRITE) {
            self.admission.report(&self.client);
        }
        // A release that is still being submitted has its own clone of the ticket.
        self.ticket = None;
        self.end();
    }
}
