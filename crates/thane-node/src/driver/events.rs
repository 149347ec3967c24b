//! Event subscriptions, with bounded queues that never slow down the node.
//!
//! The [`Hub`] connects the driver, which publishes, to any number of [`Events`] subscribers. A
//! full queue counts the events that it drops. Once the subscriber has drained the queue, it
//! requests a marker. The driver adds the marker, because only the driver knows the current member
//! list. A queue therefore holds at most one marker, and every event after the marker is newer than
//! the state in it.

use std::collections::{BTreeSet, VecDeque};
use std::fmt;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use futures_core::Stream;
use thane_core::{Change, Coalescable, Member, MemberEventKind, UserEvent};
use tokio::sync::{Notify, mpsc, watch};

use super::Command;
use super::query::IncomingQuery;
use crate::layer::Notification;
use crate::sync::lock;

/// Maximum number of events queued for one subscriber. Additional events are counted and dropped.
pub const EVENT_QUEUE_MAX: usize = 1024;
/// Minimum interval between warnings about subscribers that are not reading.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The names of the members that are marked as unreachable.
pub(crate) type Marks = Arc<BTreeSet<Arc<str>>>;

/// A cluster event. Events are delivered in the order in which this node observed them.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub enum Event {
    /// A member joined or rejoined. The very first event is the node's own join.
    Joined(Change),
    /// A member left, either gracefully or through a force-leave.
    Left(Change),
    /// A member failed.
    Failed(Change),
    /// A member's tags, address or versions changed.
    Updated(Change),
    /// A member was removed from the member list.
    Reaped(Change),
    /// A member is suspected of having failed. It has a few seconds to refute the suspicion.
    Suspected(Change),
    /// A suspect member refuted the suspicion.
    Refuted(Change),
    /// A member's observers get no response from its host. Its status stays
    /// [`Alive`](crate::Status::Alive), because the silence may be brief: prefer other members, but
    /// do nothing that is expensive to undo. The mark ends with [`Event::Reachable`],
    /// [`Event::Failed`] or [`Event::Left`].
    Unreachable(Change),
    /// A live member is no longer [unreachable](Event::Unreachable).
    Reachable(Change),
    /// A user event.
    User(UserEvent),
    /// A query. Respond with [`IncomingQuery::respond`]. Several subscribers may receive it, but
    /// only the first response is sent.
    Query(IncomingQuery),
    /// A message from one of this node's layers: see [`crate::Builder::layer`].
    Told(Notification),
    /// This subscriber fell behind and missed events.
    Missed(Missed),
}

impl Event {
    /// Converts a core event for the application. Returns `None` for a kind that this version of
    /// the library does not know. Query responses are sent to the driver through `commands`.
    pub(crate) fn from_core(
        event: thane_core::Event,
        commands: &mpsc::Sender<Command>,
    ) -> Option<Self> {
        use thane_core::Event as Core;
        Some(match event {
            Core::Joined(change) => Self::Joined(change),
            Core::Left(change) => Self::Left(change),
            Core::Failed(change) => Self::Failed(change),
            Core::Updated(change) => Self::Updated(change),
            Core::Reaped(change) => Self::Reaped(change),
            Core::Suspected(change) => Self::Suspected(change),
            Core::Refuted(change) => Self::Refuted(change),
            Core::Unreachable(change) => Self::Unreachable(change),
            Core::Reachable(change) => Self::Reachable(change),
            Core::User(event) => Self::User(event),
            Core::Query(event) => Self::Query(IncomingQuery::new(event, commands.clone())),
            _ => return None,
        })
    }
}

/// Delays events so that several can be merged into one; see [`thane_core::Coalescer`]. It never
/// delays [`Event::Unreachable`] and [`Event::Reachable`].
pub type Coalescer = thane_core::Coalescer<Event>;

/// An output of a [`Coalescer`].
pub type CoalescedEvent = thane_core::CoalescedEvent<Event>;

impl From<Event> for Coalescable<Event> {
    fn from(event: Event) -> Self {
        match event {
            Event::Joined(change) => Self::Member(MemberEventKind::Join, change),
            Event::Left(change) => Self::Member(MemberEventKind::Leave, change),
            Event::Failed(change) => Self::Member(MemberEventKind::Failed, change),
            Event::Updated(change) => Self::Member(MemberEventKind::Update, change),
            Event::Reaped(change) => Self::Member(MemberEventKind::Reap, change),
            Event::User(event) => Self::User(event),
            other => Self::Other(other),
        }
    }
}

/// A marker that replaces the events that did not fit in a subscriber's queue.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct Missed {
    /// The number of missed events.
    pub count: u64,
    /// The current members, ordered by name. Subsequent events are relative to this list. Empty if
    /// the node has failed ([`crate::Stopped::Failed`]).
    pub members: Vec<Member>,
    /// The names of the members that are currently [unreachable](Event::Unreachable), in order.
    pub unreachable: Vec<Arc<str>>,
}

/// An event subscription, which is also a stream. Drop it to unsubscribe. It does not keep the node running.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), thane::Error> {
/// use thane::Event;
///
/// let (node, mut events) = thane::Node::builder().name("web-1").bind("127.0.0.1:0").start_with_events().await?;
/// let Some(Event::Joined(change)) = events.next().await else { panic!("our own join comes first") };
/// assert_eq!(&*change.member.name, "web-1");
/// node.shutdown().await;
/// assert_eq!(events.next().await, None);
/// # Ok(())
/// # }
/// ```
pub struct Events {
    queue: Arc<Queue>,
    hub: Arc<Hub>,
}

impl Events {
    /// Waits for the next event. Returns `None` once the node has stopped and all events have been
    /// read.
    ///
    /// Cancel-safe: dropping the future loses no event.
    pub async fn next(&mut self) -> Option<Event> {
        poll_fn(|cx| Pin::new(&mut *self).poll_next(cx)).await
    }
}

impl Stream for Events {
    type Item = Event;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Event>> {
        match self.queue.take(cx.waker()) {
            Taken::Event(event) => return Poll::Ready(Some(event)),
            Taken::Ended => return Poll::Ready(None),
            Taken::Nothing => {}
            // The driver responds by adding a marker to this queue.
            Taken::MarkerWanted => self.hub.marker_wanted.notify_one(),
        }
        Poll::Pending
    }
}

impl Drop for Events {
    fn drop(&mut self) {
        lock(&self.hub.inner)
            .queues
            .retain(|queue| !Arc::ptr_eq(queue, &self.queue));
    }
}

impl fmt::Debug for Events {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = lock(&self.queue.state);
        f.debug_struct("Events")
            .field("waiting", &state.events.len())
            .field("missed", &state.missed)
            .finish_non_exhaustive()
    }
}

/// The queue of one subscriber.
#[derive(Debug, Default)]
struct Queue {
    state: Mutex<QueueState>,
}

#[derive(Debug, Default)]
struct QueueState {
    events: VecDeque<Event>,
    /// The number of events dropped since the queue filled up.
    missed: u64,
    marker_wanted: bool,
    ended: bool,
    /// The subscriber, while it waits.
    reader: Option<Waker>,
}

enum Taken {
    Event(Event),
    Nothing,
    MarkerWanted,
    Ended,
}

fn wake_reader(mut state: MutexGuard<'_, QueueState>) {
    let reader = state.reader.take();
    drop(state);
    if let Some(reader) = reader {
        reader.wake();
    }
}

impl Queue {
    fn take(&self, reader: &Waker) -> Taken {
        let mut state = lock(&self.state);
        if state.events.is_empty() {
            state.reader = Some(reader.clone());
        }
        match state.events.pop_front() {
            Some(event) => Taken::Event(event),
            None if state.ended => Taken::Ended,
            None if state.missed > 0 => {
                state.marker_wanted = true;
                Taken::MarkerWanted
            }
            None => Taken::Nothing,
        }
    }

    /// Queues an event. Returns false if it was dropped.
    fn publish(&self, event: Event) -> bool {
        let mut state = lock(&self.state);
        // After one event is dropped, drop all events until the marker, or the subscriber would see
        // an unmarked gap.
        if state.missed > 0 || state.events.len() >= EVENT_QUEUE_MAX {
            state.missed += 1;
            return false;
        }
        state.events.push_back(event);
        wake_reader(state);
        true
    }

    /// Adds a marker for missed events if the subscriber has requested one, or if the subscription
    /// is ending.
    fn mark(&self, members: &mut dyn FnMut() -> Vec<Member>, marks: &Marks, at_the_end: bool) {
        let mut state = lock(&self.state);
        if state.missed > 0 && (state.marker_wanted || at_the_end) {
            let unreachable = marks.iter().cloned().collect();
            let missed = Missed {
                count: std::mem::take(&mut state.missed),
                members: members(),
                unreachable,
            };
            state.events.push_back(Event::Missed(missed));
            state.marker_wanted = false;
        } else if !at_the_end {
            return;
        }
        state.ended |= at_the_end;
        wake_reader(state);
    }
}

/// The subscribers of one node.
#[derive(Debug, Default)]
pub(crate) struct Hub {
    inner: Mutex<HubInner>,
    /// Notified when a subscriber has drained its queue and is waiting for a marker.
    pub(crate) marker_wanted: Notify,
    /// The unreachable members according to the events so far, for tasks that cannot wait for the
    /// driver.
    marks: watch::Sender<Marks>,
}

#[derive(Debug, Default)]
struct HubInner {
    queues: Vec<Arc<Queue>>,
    ended: bool,
    /// The total number of events missed by all subscribers, and how many of those have been
    /// logged.
    missed: u64,
    missed_logged: u64,
    /// When missed events were last logged.
    logged_at: Option<Instant>,
}

impl HubInner {
    /// Counts missed events. Returns the number to log, if a warning is due.
    fn count_missed(&mut self, count: u64, now: Instant) -> Option<u64> {
        self.missed += count;
        if self
            .logged_at
            .is_some_and(|logged| now.duration_since(logged) < WARNING_INTERVAL)
        {
            return None;
        }
        self.logged_at = Some(now);
        Some(self.missed - std::mem::replace(&mut self.missed_logged, self.missed))
    }
}

impl Hub {
    /// Subscribes to all future events.
    pub(crate) fn subscribe(self: &Arc<Self>) -> Events {
        let queue = Arc::new(Queue::default());
        let mut inner = lock(&self.inner);
        if inner.ended {
            lock(&queue.state).ended = true;
        } else {
            inner.queues.push(Arc::clone(&queue));
        }
        drop(inner);
        Events {
            queue,
            hub: Arc::clone(self),
        }
    }

    /// Watches the unreachable members.
    #[cfg(feature = "layers")]
    pub(crate) fn marks(&self) -> watch::Receiver<Marks> {
        self.marks.subscribe()
    }

    fn update_marks(&self, event: &Event) {
        self.marks.send_if_modified(|marks| match event {
            Event::Unreachable(change) => {
                Arc::make_mut(marks).insert(Arc::clone(&change.member.name))
            }
            Event::Reachable(change)
            | Event::Failed(change)
            | Event::Left(change)
            | Event::Reaped(change) => {
                marks.contains(&change.member.name)
                    && Arc::make_mut(marks).remove(&change.member.name)
            }
            _ => false,
        });
    }

    /// Sends an event to every subscriber.
    pub(crate) fn publish(&self, event: Event) {
        self.update_marks(&event);
        let mut inner = lock(&self.inner);
        // Move the event into the last queue, so that the common case of one subscriber needs no
        // clone.
        let Some((last, others)) = inner.queues.split_last() else {
            return;
        };
        let full = others
            .iter()
            .filter(|queue| !queue.publish(event.clone()))
            .count();
        let full = full + usize::from(!last.publish(event));
        if full == 0 {
            return;
        }
        let logged = inner.count_missed(full as u64, Instant::now());
        drop(inner);
        if let Some(count) = logged {
            tracing::warn!(target: "thane::driver", kind = "events_missed", "a subscriber is not reading its events: {count} were dropped since the last \
                 warning; it will receive the current member list when it resumes");
        }
    }

    /// Whether a queue is about to overflow for the first time.
    pub(crate) fn is_crowded(&self) -> bool {
        lock(&self.inner).queues.iter().any(|queue| {
            let state = lock(&queue.state);
            state.missed == 0 && state.events.len() >= EVENT_QUEUE_MAX / 2
        })
    }

    /// The total number of events missed by all subscribers.
    pub(crate) fn missed(&self) -> u64 {
        lock(&self.inner).missed
    }

    /// Adds a marker for each subscriber that is waiting for one. Calls `members` only when needed.
    pub(crate) fn mark(&self, members: &mut dyn FnMut() -> Vec<Member>) {
        for queue in &lock(&self.inner).queues {
            queue.mark(members, &self.marks.borrow(), false);
        }
    }

    /// Ends all current and future subscriptions. Queued events can still be read. Repeated calls
    /// have no effect.
    pub(crate) fn end(&self, members: &mut dyn FnMut() -> Vec<Member>) {
        let mut inner = lock(&self.inner);
        inner.ended = true;
        for queue in std::mem::take(&mut inner.queues) {
            queue.mark(members, &self.marks.borrow(), true);
        }
    }
}

#[cfg(test)]
mod tests;
