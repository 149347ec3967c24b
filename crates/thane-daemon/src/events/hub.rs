//! The hub that distributes the agent's events: to the streams of RPC clients, to handlers, and to
//! metrics.

use std::cell::OnceCell;
use std::fmt;
use std::sync::{Arc, Mutex};

use thane::sync::lock;
use thane_wire::rpc::Record;
use tokio::sync::Notify;

use super::event::AgentEvent;

/// When a subscriber receives an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Timing {
    /// Coalesced after a delay, as in Serf.
    Coalesced,
    /// Individually, as soon as the agent learns of it.
    Immediate,
}

/// A receiver of events. It buffers events that it cannot handle immediately in a bounded queue,
/// and counts what it drops.
pub(crate) trait Subscriber: Send + Sync {
    /// Accepts an event if the subscriber wants it. Must not block.
    fn take(&self, news: &News);

    /// Offers a subscriber to coalesced events each event before it is held. Must not block.
    fn take_early(&self, _news: &News) {}

    /// Announces a user event that this agent is about to send. Must not block.
    fn will_send(&self, _name: &str, _payload: &[u8]) {}

    /// Whether the receiver is gone, in which case the hub removes it.
    fn is_gone(&self) -> bool {
        false
    }
}

/// An event that is being delivered.
#[derive(Debug)]
pub(crate) struct News {
    pub(crate) event: Arc<AgentEvent>,
    record: OnceCell<Record>,
}

impl News {
    pub(crate) fn new(event: AgentEvent) -> Self {
        Self {
            event: Arc::new(event),
            record: OnceCell::new(),
        }
    }

    /// Returns the record for RPC clients, which is built once for all of them. A query's record
    /// does not yet have the ID needed to respond.
    pub(crate) fn record(&self) -> &Record {
        self.record.get_or_init(|| self.event.to_record(0))
    }
}

/// All subscribers. Callers limit their number: the RPC server limits its clients and the streams
/// per client.
#[derive(Default)]
pub(crate) struct Hub {
    subscribers: Mutex<Subscribers>,
    /// Notified when a subscriber to coalesced events is added, or is about to be.
    begun: Notify,
}

struct Succession {
    former: Arc<dyn Subscriber>,
    successor: Arc<dyn Subscriber>,
}

#[derive(Default)]
struct Subscribers {
    active: Vec<(Timing, Arc<dyn Subscriber>)>,
    /// Subscribers that replace others once all held events have been delivered.
    successors: Vec<Succession>,
    has_ended: bool,
}

impl fmt::Debug for Hub {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Hub")
            .field("subscribers", &lock(&self.subscribers).active.len())
            .finish_non_exhaustive()
    }
}

impl Hub {
    /// Adds a subscriber. Adding one for coalesced events triggers delivery of the events that are
    /// currently held.
    pub(crate) fn subscribe(&self, timing: Timing, subscriber: Arc<dyn Subscriber>) {
        let mut subscribers = lock(&self.subscribers);
        if subscribers.has_ended {
            return;
        }
        subscribers.active.push((timing, subscriber));
        drop(subscribers);
        if timing == Timing::Coalesced {
            self.begun.notify_one();
        }
    }

    /// Removes subscribers that are gone. The next event would do this too, but there may never be
    /// one.
    pub(crate) fn forget_gone(&self) {
        lock(&self.subscribers)
            .active
            .retain(|(_timing, subscriber)| !subscriber.is_gone());
    }

    /// Replaces `former` with `successor` for coalesced events. Events that are already held still
    /// go to `former`.
    pub(crate) fn succeed(&self, former: Arc<dyn Subscriber>, successor: Arc<dyn Subscriber>) {
        let mut subscribers = lock(&self.subscribers);
        if !subscribers.has_ended {
            subscribers
                .successors
                .push(Succession { former, successor });
        }
        drop(subscribers);
        self.begun.notify_one();
    }

    /// Waits for a new subscriber that requires the held events to be flushed. Cancel-safe.
    pub(super) async fn begun(&self) {
        self.begun.notified().await;
    }

    /// Whether a successor is waiting for [`install_successors`](Self::install_successors).
    pub(super) fn has_successors(&self) -> bool {
        !lock(&self.subscribers).successors.is_empty()
    }

    /// Replaces subscribers with their successors. Call this once all held events have been
    /// delivered.
    pub(super) fn install_successors(&self) {
        let mut subscribers = lock(&self.subscribers);
        for Succession { former, successor } in std::mem::take(&mut subscribers.successors) {
            subscribers
                .active
                .retain(|(_timing, subscriber)| !Arc::ptr_eq(subscriber, &former));
            subscribers.active.push((Timing::Coalesced, successor));
        }
    }

    /// Delivers an event to all subscribers with this timing, without blocking.
    pub(crate) fn publish(&self, news: &News, timing: Timing) {
        lock(&self.subscribers)
            .active
            .retain(|(wanted, subscriber)| {
                if subscriber.is_gone() {
                    return false;
                }
                if *wanted == timing {
                    subscriber.take(news);
                } else if timing == Timing::Immediate {
                    subscriber.take_early(news);
                }
                true
            });
    }

    /// Announces a user event that this agent is about to send.
    pub(crate) fn will_send(&self, name: &str, payload: &[u8]) {
        for (_timing, subscriber) in &lock(&self.subscribers).active {
            subscriber.will_send(name, payload);
        }
    }

    /// Ends event delivery: removes all subscribers and rejects new ones.
    pub(super) fn end(&self) {
        *lock(&self.subscribers) = Subscribers {
            has_ended: true,
            ..Subscribers::default()
        };
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use bytes::Bytes;
    use thane::UserEvent;

    use super::*;

    #[derive(Default)]
    struct Listener {
        heard: Mutex<Vec<u64>>,
        is_gone: AtomicBool,
    }

    impl Subscriber for Listener {
        fn take(&self, news: &News) {
            let AgentEvent::User(event) = &*news.event else {
                panic!("{news:?}")
            };
            self.heard.lock().unwrap().push(event.ltime);
        }

        fn is_gone(&self) -> bool {
            self.is_gone.load(Ordering::Relaxed)
        }
    }

    impl Listener {
        fn heard(&self) -> Vec<u64> {
            self.heard.lock().unwrap().clone()
        }
    }

    fn event(ltime: u64) -> News {
        let name = "deploy".into();
        News::new(AgentEvent::User(UserEvent {
            ltime,
            name,
            payload: Bytes::new(),
            coalesce: false,
        }))
    }

    #[test]
    fn each_subscriber_receives_events_with_its_timing_until_it_is_gone() {
        let hub = Hub::default();
        let quick = Arc::new(Listener::default());
        let calm = Arc::new(Listener::default());
        hub.subscribe(Timing::Immediate, quick.clone());
        hub.subscribe(Timing::Coalesced, calm.clone());
        hub.publish(&event(1), Timing::Immediate);
        hub.publish(&event(2), Timing::Coalesced);
        quick.is_gone.store(true, Ordering::Relaxed);
        hub.publish(&event(3), Timing::Immediate);
        assert_eq!((quick.heard(), calm.heard()), (vec![1], vec![2]));
        assert_eq!(
            lock(&hub.subscribers).active.len(),
            1,
            "closed subscribers are removed"
        );
    }

    #[test]
    fn held_events_go_to_the_former_subscriber_and_later_events_to_its_successor() {
        let hub = Hub::default();
        let former = Arc::new(Listener::default());
        let next = Arc::new(Listener::default());
        hub.subscribe(Timing::Coalesced, former.clone());
        hub.succeed(former.clone(), next.clone());
        assert!(hub.has_successors());
        hub.publish(&event(1), Timing::Coalesced);
        hub.install_successors();
        hub.publish(&event(2), Timing::Coalesced);
        hub.end();
        hub.subscribe(Timing::Coalesced, former.clone());
        hub.publish(&event(3), Timing::Coalesced);
        assert_eq!((former.heard(), next.heard()), (vec![1], vec![2]));
    }
}
