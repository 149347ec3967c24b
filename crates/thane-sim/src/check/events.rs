//! Invariants about user events.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use thane_core::{Event, Time, UserEvent};

use super::{Checker, Observation};
use crate::world::ProcessId;

/// The identity of a user event in Serf: Lamport time, name and payload.
pub type EventKey = (u64, String, Bytes);

fn key_of(event: &UserEvent) -> EventKey {
    (event.ltime, event.name.to_string(), event.payload.clone())
}

/// **Each process delivers each user event at most once.**
#[derive(Debug, Default)]
pub struct DeliveredAtMostOnce {
    seen: BTreeSet<(ProcessId, EventKey)>,
}

impl Checker for DeliveredAtMostOnce {
    fn rule(&self) -> &'static str {
        "each process delivers each user event at most once"
    }

    fn see(&mut self, _: Time, process: ProcessId, seen: &Observation) -> Result<(), String> {
        if let Observation::Told(Event::User(event)) = seen
            && !self.seen.insert((process, key_of(event)))
        {
            return Err(format!(
                "user event {:?} with Lamport time {} was delivered twice",
                event.name, event.ltime
            ));
        }
        Ok(())
    }
}

/// **Every delivered user event was sent**: an application sent that name and payload earlier, and
/// the event has the same Lamport time everywhere. Simulated applications never send the same name
/// and payload twice.
#[derive(Debug, Default)]
pub struct EventsAreGenuine {
    /// Each event that was sent, with the Lamport time of its first delivery.
    sent: BTreeMap<(String, Bytes), Option<u64>>,
}

impl Checker for EventsAreGenuine {
    fn rule(&self) -> &'static str {
        "every delivered user event matches one that was sent"
    }

    fn see(&mut self, _: Time, _: ProcessId, seen: &Observation) -> Result<(), String> {
        match seen {
            Observation::Sending { name, payload } => {
                self.sent
                    .entry((name.clone(), payload.clone()))
                    .or_insert(None);
                Ok(())
            }
            Observation::Told(Event::User(event)) => {
                let (ltime, name, payload) = key_of(event);
                match self.sent.get_mut(&(name, payload)) {
                    None => Err(format!(
                        "user event {:?} with Lamport time {ltime} was delivered, but never sent",
                        event.name
                    )),
                    Some(known) => match *known.get_or_insert(ltime) {
                        first if first == ltime => Ok(()),
                        first => Err(format!(
                            "user event {:?} was delivered with two Lamport times, {first} and \
                             {ltime}",
                            event.name
                        )),
                    },
                }
            }
            _ => Ok(()),
        }
    }

    fn survives_forgery(&mut self, _: usize) -> bool {
        false
    }
}

/// The processes that delivered each user event, for [`super::agreement::events_agree`].
#[derive(Debug, Default)]
pub struct Delivered {
    by: BTreeMap<EventKey, BTreeSet<ProcessId>>,
}

impl Delivered {
    pub(super) fn see(&mut self, process: ProcessId, seen: &Observation) {
        if let Observation::Told(Event::User(event)) = seen {
            self.by.entry(key_of(event)).or_default().insert(process);
        }
    }

    /// Iterates over all delivered user events, with the processes that delivered each.
    pub fn iter(&self) -> impl Iterator<Item = (&EventKey, &BTreeSet<ProcessId>)> {
        self.by.iter()
    }

    /// Groups the deliveries by name and payload, with the latest Lamport time of each group.
    pub(super) fn by_contents(&self) -> BTreeMap<(&str, &Bytes), (u64, BTreeSet<ProcessId>)> {
        let mut contents: BTreeMap<_, (u64, BTreeSet<ProcessId>)> = BTreeMap::new();
        for ((ltime, name, payload), by) in &self.by {
            let (newest, all) = contents.entry((&**name, payload)).or_default();
            *newest = (*newest).max(*ltime);
            all.extend(by);
        }
        contents
    }

    /// Whether a process delivered the event with this Lamport time, name and payload.
    pub fn has(&self, process: ProcessId, ltime: u64, name: &str, payload: &Bytes) -> bool {
        self.by
            .get(&(ltime, name.to_owned(), payload.clone()))
            .is_some_and(|by| by.contains(&process))
    }
}
