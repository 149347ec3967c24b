//! The events that a member holds for others, because they were sent on one side of a partition.

use std::collections::BTreeMap;

use super::summary::{LISTED_MAX, Numbered};
use crate::context::receipts::CUT_OFF_EVENTS_MAX;
use crate::snapshot::ledger::{Origin, Serial, Span};

/// Maximum number of events in total: those of 16 senders that have each used their limit.
const EVENTS_MAX: usize = 16 * CUT_OFF_EVENTS_MAX;
/// Maximum bytes of names and payloads. It fits that many events of the default size.
const BYTES_MAX: usize = 4 << 20;

/// Who else is known to have an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Custody {
    /// No member that this node can reach, so the event is lost if this node stops.
    OnlyHere,
    /// Members that are cut off together with this node.
    ThisSide,
    /// The rest of the cluster, as far as this node can tell.
    Shared,
}

#[derive(Debug, Default)]
pub(super) struct Backlog {
    events: BTreeMap<Serial, (Numbered, Custody)>,
    bytes: usize,
}

impl Backlog {
    pub(super) fn is_empty(&self) -> bool {
        self.events.is_empty()
    }

    pub(super) fn len(&self) -> usize {
        self.events.len()
    }

    pub(super) fn contains(&self, serial: Serial) -> bool {
        self.events.contains_key(&serial)
    }

    pub(super) fn custody(&self, serial: Serial) -> Option<Custody> {
        self.events.get(&serial).map(|(_, custody)| *custody)
    }

    /// Adds an event, and returns whether it is new. The limits never evict events of the `own` origin
    /// in favor of others.
    pub(super) fn insert(
        &mut self,
        event: Numbered,
        custody: Custody,
        own: Option<Origin>,
    ) -> bool {
        let serial = event.serial;
        if self.contains(serial) {
            return false;
        }
        self.bytes += event.bytes();
        self.events.insert(serial, (event, custody));

        let superseded = Serial {
            number: serial.number.saturating_sub(CUT_OFF_EVENTS_MAX as u64),
            ..serial
        };
        let first = Serial {
            number: 0,
            ..serial
        };
        while let Some((&oldest, _)) = self.events.range(first..=superseded).next() {
            self.remove(oldest);
        }
        while (self.events.len() > EVENTS_MAX || self.bytes > BYTES_MAX)
            && let Some(&oldest) = self.events.keys().find(|it| Some(it.origin) != own)
        {
            self.remove(oldest);
        }
        self.contains(serial)
    }

    pub(super) fn remove(&mut self, serial: Serial) {
        if let Some((event, _)) = self.events.remove(&serial) {
            self.bytes -= event.bytes();
        }
    }

    /// The events that would be lost if this node stopped.
    pub(super) fn only_here(&self) -> impl Iterator<Item = Serial> {
        let events = self.events.iter();
        events.filter_map(|(serial, (_, it))| (*it == Custody::OnlyHere).then_some(*serial))
    }

    /// The events that the rest of the cluster is not known to have.
    pub(super) fn unshared(&self) -> impl Iterator<Item = &Numbered> {
        let events = self.events.values();
        events.filter_map(|(event, it)| (*it != Custody::Shared).then_some(event))
    }

    pub(super) fn change_custody(&mut self, from: Custody, to: Custody) {
        for (_, custody) in self.events.values_mut().filter(|(_, it)| *it == from) {
            *custody = to;
        }
    }

    pub(super) fn events_in(&self, span: &Span) -> impl Iterator<Item = &Numbered> + use<'_> {
        self.events
            .range(span.serials())
            .map(|(_, (event, _))| event)
    }

    /// The events as spans, as many as a summary can list.
    pub(super) fn spans(&self) -> Vec<Span> {
        let mut spans: Vec<Span> = Vec::new();
        for &Serial { origin, number } in self.events.keys() {
            match spans.last_mut() {
                Some(span) if span.origin == origin && span.numbers.end == number => {
                    span.numbers.end += 1;
                }
                _ => spans.push(Span {
                    origin,
                    numbers: number..number + 1,
                }),
            }
        }
        spans.truncate(LISTED_MAX);
        spans
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn other_senders_cannot_evict_a_members_own_events() {
        let origin = |run| Origin { since: 1, run };
        let mut backlog = Backlog::default();
        for run in 0..20 {
            for number in 1..=600 {
                let event = Numbered {
                    serial: Serial {
                        origin: origin(run),
                        number,
                    },
                    ltime: number,
                    name: "reading".into(),
                    payload: Bytes::new(),
                    coalesce: false,
                };
                backlog.insert(event, Custody::ThisSide, Some(origin(0)));
            }
        }
        assert_eq!(backlog.events.len(), EVENTS_MAX);
        let own = Span {
            origin: origin(0),
            numbers: 89..601,
        };
        assert_eq!(backlog.spans()[0], own);
    }
}
