//! What a state exchange says about user events, in two keys that Serf and Thane 0.1.4 ignore.

use std::sync::Arc;

use bytes::Bytes;
use thane_wire::serf::UserEvent;
use thane_wire::wire::{Most, Reader, Unbounded, Wire, Writer, wire};

use crate::snapshot::ledger::{Serial, Span};

/// Maximum number of origins or spans in a list, which then takes up to 4 kB: half a second of the
/// slowest supported line.
pub(super) const LISTED_MAX: usize = 256;
/// Maximum number of events in a summary. They fit in the queues of subscribers.
pub(super) const EVENTS_MAX: usize = 128;

const LABELS_KEY: &str = "Serials";
const SUMMARY_KEY: &str = "Ledger";

/// An event with its serial.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Numbered {
    pub(super) serial: Serial,
    pub(super) ltime: u64,
    pub(super) name: Arc<str>,
    pub(super) payload: Bytes,
    pub(super) coalesce: bool,
}

/// What Serf's format has no field for, about one event of a state.
#[derive(Debug, Clone, Copy)]
pub(super) struct Label {
    /// The position among all events of the state. Labels are in this order.
    pub(super) position: u64,
    pub(super) serial: Serial,
    pub(super) coalesce: bool,
}

#[derive(Debug, Default)]
pub(super) struct Labels {
    pub(super) labels: Vec<Label>,
}

/// A member's [ledger](crate::snapshot::ledger), and its part in passing on late events.
#[derive(Debug, Default)]
pub(crate) struct Summary {
    /// The last event of each origin.
    pub(super) heads: Vec<Serial>,
    /// Origins that began up to this Lamport time may be missing from `heads`.
    pub(super) horizon: u64,
    /// The late events that the sender holds.
    pub(super) offered: Vec<Span>,
    /// The events that the sender is missing.
    pub(super) wanted: Vec<Span>,
    /// Events that the receiver has asked for.
    pub(super) events: Vec<Numbered>,
}

wire! {
    struct Numbered[5] { serial, ltime, name, payload, coalesce }
    struct Label[3] { position, serial, coalesce }
    struct Labels { labels: Unbounded }
    struct Summary[5..] {
        heads: Most<LISTED_MAX>, horizon, offered: Most<LISTED_MAX>, wanted: Most<LISTED_MAX>,
        events: Most<EVENTS_MAX>
    }
}

impl Numbered {
    pub(super) fn new(serial: Serial, event: &UserEvent<'_>) -> Self {
        Self {
            serial,
            ltime: event.ltime,
            name: event.name.into(),
            payload: Bytes::copy_from_slice(event.payload.unwrap_or_default()),
            coalesce: event.coalesce,
        }
    }

    pub(super) fn message(&self) -> UserEvent<'_> {
        UserEvent {
            ltime: self.ltime,
            name: &self.name,
            payload: Some(&self.payload),
            coalesce: self.coalesce,
        }
    }

    pub(super) fn bytes(&self) -> usize {
        self.name.len() + self.payload.len()
    }
}

impl Labels {
    pub(super) fn read_from(state: &[u8]) -> Self {
        read(state, LABELS_KEY).unwrap_or_default()
    }

    pub(super) fn add_to(&self, state: &mut Vec<u8>) {
        if !self.labels.is_empty() {
            add(state, LABELS_KEY, self);
        }
    }
}

impl Summary {
    pub(crate) fn read_from(state: &[u8]) -> Option<Self> {
        read(state, SUMMARY_KEY)
    }

    pub(crate) fn add_to(&self, state: &mut Vec<u8>) {
        add(state, SUMMARY_KEY, self);
    }
}

/// Reads a key of Serf's encoded state. A malformed value counts as absent.
fn read<T: Wire>(state: &[u8], key: &'static str) -> Option<T> {
    let mut value = None;
    _ = Reader::new(state.get(1..)?).fields("push/pull state", &[key], |_, reader| {
        value = Some(T::read(reader, key)?);
        Ok(())
    });
    value
}

/// Adds a key to Serf's encoded state, which is a map with a one-byte header after its type.
fn add(state: &mut Vec<u8>, key: &str, value: &impl Wire) {
    state[1] += 1;
    value.write(Writer::gossip(state).str(key));
}
