//! The last events, as long as there is room for them.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use thane::{Event, UserEvent};
use tokio::sync::watch;

use super::Fired;
use super::target::{event_for, fired};
use crate::consul::blocking;
use crate::consul::fingerprint::Fingerprint;

/// Events that are kept, as in Consul.
const EVENTS_MAX: usize = 256;
/// Their bytes.
const BYTES_MAX: usize = 1 << 20;

/// The last events that this member has seen. Clones are cheap.
#[derive(Debug, Clone)]
pub(crate) struct Recent(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    seen: Mutex<Seen>,
    /// When the last one came.
    changed: watch::Sender<u64>,
    begun: u64,
}

#[derive(Debug, Default)]
struct Seen {
    /// Each with the time at which it came, in milliseconds since 1970 and strictly rising. The oldest is the
    /// first.
    events: VecDeque<(u64, Fired)>,
    bytes: usize,
}

/// The events with a name.
#[derive(Debug)]
pub(super) struct Found {
    pub(super) events: Vec<Fired>,
    /// A hash of the last one.
    pub(super) last: u64,
    /// When it came.
    pub(super) changed: u64,
}

fn size(event: &Fired) -> usize {
    event.name.len() + event.payload.as_ref().map_or(0, String::len)
}

impl Recent {
    fn new() -> Self {
        let begun = blocking::now();
        Self(Arc::new(Shared { seen: Mutex::default(), changed: watch::Sender::new(begun), begun }))
    }

    /// Keeps the events of a node from now on, until it stops.
    pub(crate) fn follow(node: &thane::Node) -> Self {
        let recent = Self::new();
        let mut events = node.events();
        let (name, catalog) = (node.name().to_owned(), node.services().catalog().clone());
        let shared = Arc::downgrade(&recent.0);
        tokio::spawn(async move {
            while let Some(event) = events.next().await {
                let Some(shared) = shared.upgrade() else { return };
                if let Event::User(event) = event
                    && event_for(&name, &catalog, event.clone()).is_some()
                {
                    Self(shared).add(&event);
                }
            }
        });
        recent
    }

    fn lock(&self) -> MutexGuard<'_, Seen> {
        self.0.seen.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn add(&self, UserEvent { name, payload, ltime, .. }: &UserEvent) {
        let Some(event) = fired(name, payload, *ltime) else { return };
        let mut seen = self.lock();
        let now = blocking::now().max(*self.0.changed.borrow() + 1);
        seen.bytes += size(&event);
        seen.events.push_back((now, event));
        while seen.events.len() > EVENTS_MAX || seen.bytes > BYTES_MAX {
            let Some((_, oldest)) = seen.events.pop_front() else { break };
            seen.bytes -= size(&oldest);
        }
        drop(seen);
        self.0.changed.send_replace(now);
    }

    /// The events with this name; empty: all.
    pub(super) fn read(&self, name: &str) -> Found {
        let seen = self.lock();
        let found: Vec<_> = seen.events.iter().filter(|(_, it)| name.is_empty() || it.name == name).collect();
        let (changed, last) = match found.last() {
            Some((at, event)) => (*at, Fingerprint::new().text(&event.id).finish()),
            None => (self.0.begun, 0),
        };
        Found { events: found.into_iter().map(|(_, it)| it.clone()).collect(), last, changed }
    }

    pub(super) fn watch(&self) -> watch::Receiver<u64> {
        self.0.changed.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_events_make_room_for_new_ones() {
        let recent = Recent::new();
        let add = |name: &str, bytes: usize, ltime: u64| {
            let payload = vec![0; bytes].into();
            recent.add(&UserEvent { ltime, name: name.into(), payload, coalesce: false });
        };
        add("deploy", 0, 0);
        let before = recent.read("deploy");
        (1..=EVENTS_MAX as u64).for_each(|ltime| add("other", 1, ltime));
        assert_eq!((before.events.len(), recent.read("deploy").events.len()), (1, 0));
        let all = recent.read("").events;
        assert_eq!((all.len(), all[0].ltime, all[EVENTS_MAX - 1].ltime), (EVENTS_MAX, 1, EVENTS_MAX as u64));
        (1000..1004).for_each(|ltime| add("large", BYTES_MAX / 4, ltime));
        assert!((1..4).contains(&recent.read("large").events.len()), "the limit of bytes");
        assert!(recent.lock().bytes <= BYTES_MAX);
    }
}
