//! The most recent events, and which of them are new to a client.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

use thane::sync::lock;
use thane::task::boxed;
use thane::{Event, UserEvent};
use tokio::sync::watch;

use super::Fired;
use super::id::ltime_of;
use super::target::{event_for, fired};

/// Maximum number of events that are kept, as in Consul.
const EVENTS_MAX: usize = 256;
/// Maximum total size of the names and payloads of the kept events.
const BYTES_MAX: usize = 1 << 20;
/// The index of an empty list. It cannot be 0, because a client with index 0 would not block.
const EMPTY: u64 = 1;

/// The last events that this member has received. Clones are cheap.
#[derive(Debug, Clone, Default)]
pub(crate) struct Recent(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    log: Mutex<Log>,
    /// The index of the last event.
    changed: watch::Sender<u64>,
}

/// Events in the order of their arrival.
#[derive(Debug, Default)]
struct Log {
    events: VecDeque<Logged>,
    bytes: usize,
    /// The highest index so far.
    last: u64,
}

#[derive(Debug)]
struct Logged {
    /// The index that is derived from the event's ID. If gossip delivered the event out of order,
    /// this is just above the previous event's index instead.
    index: u64,
    event: Fired,
}

/// How a list compares with the index that a client has sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Progress {
    /// The list has events that are new to the client, or the client has sent no index.
    Advanced,
    Unchanged,
    /// The index is from an event that has not reached this member, or from before a restart.
    Unknown,
}

/// The response to a request for the list.
#[derive(Debug)]
pub(super) struct Listing {
    pub(super) events: Vec<Fired>,
    pub(super) index: u64,
    pub(super) progress: Progress,
}

fn size(event: &Fired) -> usize {
    event.name.len() + event.payload.as_ref().map_or(0, String::len)
}

impl Log {
    /// Appends an event, and returns its index.
    fn add(&mut self, event: Fired) -> u64 {
        self.last = event.id.index().max(self.last.max(EMPTY) + 1);
        self.bytes += size(&event);
        self.events.push_back(Logged {
            index: self.last,
            event,
        });
        while self.events.len() > EVENTS_MAX || self.bytes > BYTES_MAX {
            let Some(oldest) = self.events.pop_front() else {
                break;
            };
            self.bytes -= size(&oldest.event);
        }
        self.last
    }

    fn list(&self, is_wanted: impl Fn(&str) -> bool, known: u64) -> Listing {
        let named = || {
            self.events
                .iter()
                .filter(|logged| is_wanted(&logged.event.name))
        };
        let last = named().next_back().map_or(EMPTY, |logged| logged.index);
        let (progress, index) = if ltime_of(known) > ltime_of(self.last) {
            (Progress::Unknown, last)
        } else if last > known {
            (Progress::Advanced, last)
        } else {
            (Progress::Unchanged, known)
        };
        // A client skips the events that it has already handled only if one of the listed IDs
        // matches its index. If no ID matches, we must omit those events here.
        let omits_handled = progress == Progress::Advanced
            && named().all(|logged| logged.event.id.index() != known);
        let events = named().filter(|logged| !omits_handled || logged.index > known);
        Listing {
            events: events.map(|logged| logged.event.clone()).collect(),
            index,
            progress,
        }
    }
}

impl Recent {
    /// Records the events of a node from now on, until it stops.
    pub(crate) fn follow(node: &thane::Node) -> Self {
        let recent = Self::default();
        let mut events = node.events();
        let name = node.name().to_owned();
        let catalog = node.services().catalog().clone();
        let shared = Arc::downgrade(&recent.0);
        tokio::spawn(boxed(async move {
            while let Some(event) = events.next().await {
                let Some(shared) = shared.upgrade() else {
                    return;
                };
                if let Event::User(event) = event
                    && event_for(&name, &catalog, event.clone()).is_some()
                {
                    Self(shared).add(&event);
                }
            }
        }));
        recent
    }

    fn add(
        &self,
        UserEvent {
            name,
            payload,
            ltime,
            ..
        }: &UserEvent,
    ) {
        let Some(event) = fired(name, payload, *ltime) else {
            return;
        };
        let index = lock(&self.0.log).add(event);
        self.0.changed.send_replace(index);
    }

    /// Lists the events whose names satisfy `is_wanted`, for a client whose last index is `known`.
    pub(super) fn list(&self, is_wanted: impl Fn(&str) -> bool, known: u64) -> Listing {
        lock(&self.0.log).list(is_wanted, known)
    }

    pub(super) fn watch(&self) -> watch::Receiver<u64> {
        self.0.changed.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn event(name: &str, payload: impl Into<Vec<u8>>, ltime: u64) -> Fired {
        fired(name, &payload.into().into(), ltime).unwrap()
    }

    /// Polls as `consul watch` does, and returns the events that its handler gets.
    fn poll(log: &Log, known: &mut u64) -> Vec<Fired> {
        let Listing {
            mut events, index, ..
        } = log.list(|name| name == "deploy", *known);
        let folded = |event: &Fired| {
            let id = u128::from_str_radix(&event.id.to_string().replace('-', ""), 16).unwrap();
            (id >> 64) as u64 ^ id as u64
        };
        if let Some(handled) = events.iter().position(|event| folded(event) == *known) {
            events.drain(..=handled);
        }
        assert!(
            (*known..10_u64.pow(14)).contains(&index),
            "{index} after {known}"
        );
        if std::mem::replace(known, index) == index {
            Vec::new()
        } else {
            events
        }
    }

    proptest! {
        #[test]
        fn a_watch_gets_each_event_once_in_any_order_of_arrival(
            arrivals in proptest::collection::vec((1..6_u64, any::<bool>(), any::<bool>()), 1..20),
        ) {
            let mut log = Log::default();
            let mut known = 0;
            let mut expected = Vec::new();
            let mut handled = poll(&log, &mut known);
            for (number, (ltime, is_deploy, polls)) in arrivals.into_iter().enumerate() {
                let event = event(if is_deploy { "deploy" } else { "other" }, number.to_string(), ltime);
                expected.extend(is_deploy.then_some(event.id));
                log.add(event);
                if polls {
                    handled.extend(poll(&log, &mut known));
                }
            }
            handled.extend(poll(&log, &mut known));
            prop_assert_eq!(handled.iter().map(|event| event.id).collect::<Vec<_>>(), expected);
        }
    }

    #[test]
    fn a_client_can_block_at_members_that_received_concurrent_events_in_different_orders() {
        let mut a = Log::default();
        let mut b = Log::default();
        for (at_a, at_b) in [("x", "y"), ("y", "x")] {
            a.add(event("deploy", at_a, 7));
            b.add(event("deploy", at_b, 7));
        }
        let known = a.last.max(b.last);
        assert_eq!(
            [&a, &b].map(|log| log.list(|_| true, known).progress),
            [Progress::Unchanged; 2]
        );
        let ahead = event("deploy", "z", 8).id.index();
        assert_eq!(a.list(|_| true, ahead).progress, Progress::Unknown);
    }

    #[test]
    fn old_events_are_evicted_without_waking_their_watchers() {
        let mut log = Log::default();
        let known = log.add(event("deploy", "", 1));
        for ltime in 2..EVENTS_MAX as u64 + 2 {
            log.add(event("other", "x", ltime));
        }
        let after = log.list(|name| name == "deploy", known);
        assert_eq!(
            (after.events.len(), after.index, after.progress),
            (0, known, Progress::Unchanged)
        );
        let all = log.list(|_| true, 0).events;
        assert_eq!((all.len(), all[0].ltime), (EVENTS_MAX, 2));
        for ltime in 1000..1004 {
            log.add(event("large", vec![0; BYTES_MAX / 4], ltime));
        }
        assert!(
            (1..4).contains(&log.list(|name| name == "large", 0).events.len())
                && log.bytes <= BYTES_MAX
        );
    }
}
