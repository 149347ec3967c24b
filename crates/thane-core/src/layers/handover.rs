//! The handover: a stopping member passes on the data that no other member is known to have.
//!
//! Each replicated layer tracks which of its changes a peer has confirmed. When the member stops,
//! this layer picks a receiver for each replica, lets the layer's own anti-entropy carry the data
//! there, and waits until the receiver has it on disk (`transfer`). On every other member, it
//! responds to those requests (`messages`), and remembers who has announced a stop (`peers`).
//!
//! The layer also remembers which replicas have ever caught up (`caught_up`) and which members a
//! leave has left behind (`left_behind`), and stores the user
//! events that wait for the end of an outage (`events`).
//!
//! The application sends [`Command::Advance`] until the [`Status`] has an outcome. Turn the layer on
//! with [`enable`].

mod caught_up;
mod events;
mod left_behind;
mod messages;
mod peers;
mod transfer;

use std::any::Any;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use thane_wire::wire::{self, Most, Unbounded, wire};

use self::caught_up::CaughtUp;
use self::events::EventRows;
use self::left_behind::LeftBehind;
use self::messages::{Message, Request, Response, State};
use self::peers::{HAS_DISK, Peers};
use self::transfer::Transfer;
use crate::api::event::{Cause, Event};
use crate::config::Config;
use crate::layer::rows::Changes;
use crate::layer::{Heard, Layer, LayerContext};
use crate::layers::kv::{self, Kv};
use crate::layers::operator::{self, Operator};
use crate::layers::replication::{Custodian, Durability, HANDOVER_LAYER, SAVE_TIMER};
use crate::layers::topics::{self, Topics};
use crate::membership::capabilities::Capabilities;

/// The layer's number on the wire.
pub const NUMBER: u8 = HANDOVER_LAYER;

/// The layers whose replicas are handed over. Service records are not, because they end with their
/// owner.
const LAYERS: [u8; 5] = [
    kv::NUMBER,
    kv::SHARED_NUMBER,
    kv::SYSTEM_NUMBER,
    topics::NUMBER,
    operator::NUMBER,
];

/// The key of the row that has the [`LastStop`]. It ends in the version of that format.
const LAST_STOP_ROW: &[u8] = b"stop1";
/// The delay before a failed write is repeated, or a replica's disk is checked again.
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// Adds the layer to a node's settings. Stopping members prefer a receiver that `has_disk`.
pub fn enable(config: &mut Config, has_disk: bool) {
    config.abilities = config.abilities | Capabilities::layer(NUMBER);
    if has_disk {
        config.abilities = config.abilities | HAS_DISK;
    }
}

/// Removes the layer from the settings of a node that has neither replicas nor a disk.
pub fn disable(config: &mut Config) {
    config.abilities = config.abilities.without(peers::RESPONDS | HAS_DISK);
}

/// Whether [`enable`] was told of a disk.
pub fn has_disk(config: &Config) -> bool {
    config.abilities.has(HAS_DISK)
}

/// The changes to the layer's rows for a member that moves to another cell.
pub(crate) fn forget_cell() -> Changes {
    let mut changes = Changes::default();
    changes.remove_one(LAST_STOP_ROW);
    events::remove_all(&mut changes);
    caught_up::reset(&mut changes);
    left_behind::forget(&mut changes);
    changes
}

/// A command from the application to the layer.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Command {
    /// Follows the restore of all other layers, on a member with a disk.
    Restore {
        /// The rows that the previous run persisted.
        rows: Vec<(Bytes, Bytes)>,
        /// Whether the other layers have restored any rows.
        has_replicas: bool,
    },
    /// Reports operator records that the application has just submitted. That layer cannot tell
    /// them from those of the configuration, or of another cell.
    Submitted {
        /// The number of new records.
        records: u64,
    },
    /// Begins a stop. The member no longer takes the data of others.
    Begin,
    /// Starts or continues the handover, and returns the [`Status`]. Send it once the application
    /// makes no more changes, and repeat it after short pauses.
    Advance,
    /// Abandons the stop.
    Resume,
    /// Returns the changes that no other member has confirmed as a [`Status`], and hands over nothing.
    Count,
}

/// The state of a handover.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Status {
    /// Whether a transfer is in progress.
    pub is_moving: bool,
    /// The number of writes to the stores that no member has taken.
    pub writes: u64,
    /// The same for messages, and changes to topics.
    pub messages: u64,
    /// The same for operator records.
    pub records: u64,
    /// Whether every other member has left or announced its stop.
    pub is_last_member: bool,
    /// Whether a user event is waiting for its first round of gossip.
    pub is_forwarding_events: bool,
    /// If the only members that remain have failed, the milliseconds since the last of them did.
    /// Otherwise 0. None of them has the user events of that period.
    pub alone_for_ms: u64,
}

/// The number of unshared changes of each layer when the member last stopped. The row exists only
/// while the member is not running. Without it, nothing is known about the restored data.
#[derive(Debug, Clone, PartialEq, Eq)]
struct LastStop {
    unshared: Vec<(u32, u64)>,
}

impl Status {
    fn add(&mut self, layer: u8, unshared: u64) {
        let count = match layer {
            topics::NUMBER => &mut self.messages,
            operator::NUMBER => &mut self.records,
            _ => &mut self.writes,
        };
        *count = count.saturating_add(unshared);
    }
}

wire! {
    enum Command { 1 Restore { rows: Unbounded, has_replicas }, 2 Submitted { records }, 3 Begin, 4 Advance, 5 Resume, 6 Count }
    struct Status { is_moving, writes, messages, records, is_last_member, is_forwarding_events, alone_for_ms }
    struct LastStop { unshared: Most<64> }
}

impl Command {
    /// Encodes the command for [`crate::Node::command_layer`].
    pub fn encode(&self) -> Bytes {
        wire::encode(self).into()
    }
}

#[derive(Debug, Default)]
pub(crate) struct Handover {
    /// Tells this process from others with the same name. Chosen with the first response.
    run: u32,
    has_disk: bool,
    /// The row of the previous run, until it has been removed from the disk.
    last_stop: Option<LastStop>,
    caught_up: CaughtUp,
    left_behind: LeftBehind,
    event_rows: EventRows,
    peers: Peers,
    stop: Option<Stop>,
}

#[derive(Debug, Default)]
struct Stop {
    /// `None` until the application has made its last change.
    transfers: Option<Vec<Transfer>>,
    /// The members that have reported their own stop since this one began.
    stopping: BTreeSet<Arc<str>>,
}

/// Calls a replicated layer. Returns `None` if it does not run here.
fn with_replica<R>(
    cx: &mut LayerContext<'_>,
    layer: u8,
    run: impl FnOnce(&mut dyn Custodian, &mut LayerContext<'_>) -> R,
) -> Option<R> {
    cx.call(layer, |replica, cx| {
        let replica: &mut dyn Any = replica;
        let replica: &mut dyn Custodian = match layer {
            topics::NUMBER => replica.downcast_mut::<Topics>()?,
            operator::NUMBER => replica.downcast_mut::<Operator>()?,
            _ => replica.downcast_mut::<Kv>()?,
        };
        Some(run(replica, cx))
    })
    .flatten()
}

fn for_each_replica(
    cx: &mut LayerContext<'_>,
    mut run: impl FnMut(&mut dyn Custodian, &mut LayerContext<'_>),
) {
    for layer in LAYERS {
        with_replica(cx, layer, &mut run);
    }
}

fn save_after(cx: &mut LayerContext<'_>, delay: Duration) {
    // The layer has no other timer.
    _ = cx.set_timer(SAVE_TIMER, delay);
}

fn seek_missing_receipts(cx: &mut LayerContext<'_>) {
    for_each_replica(cx, |replica, cx| {
        if replica.custody().unshared() > 0 {
            replica.seek_receipt(cx);
        }
    });
}

fn peer_departs(cx: &mut LayerContext<'_>, peer: &str) {
    for_each_replica(cx, |replica, _| replica.custody().peer_departs(peer));
    seek_missing_receipts(cx);
}

impl Handover {
    /// Takes the responsibility for restored data that no peer was known to have.
    fn resume_custody(&mut self, cx: &mut LayerContext<'_>) {
        self.has_disk = true;
        let known = self.last_stop.iter().flat_map(|it| &it.unshared);
        for layer in LAYERS {
            let known = known.clone().find(|(it, _)| *it == u32::from(layer));
            with_replica(cx, layer, |replica, _| {
                let size = replica.size();
                let unshared = known.filter(|_| size > 0).map_or(size, |(_, count)| *count);
                replica.custody().count_taken(size.saturating_sub(unshared));
                replica.custody().count_own(unshared);
            });
        }
        // Records are written in order, so the row is gone before any new write is acknowledged.
        self.write_rows(cx, false);
        // By then, the members of the previous run have been restored too.
        save_after(cx, Duration::ZERO);
    }

    /// Removes the row of the last stop, and updates the other rows.
    fn write_rows(&mut self, cx: &mut LayerContext<'_>, is_writing: bool) {
        let mut changes = Changes::default();
        if self.last_stop.is_some() {
            changes.remove_one(LAST_STOP_ROW);
        }
        self.caught_up.write(&mut changes);
        self.event_rows.write(&mut cx.cx.saved_events, &mut changes);
        if is_writing {
            save_after(cx, RETRY_DELAY);
        }
        if changes.is_empty() {
            return;
        }
        match cx.keep(changes.record()) {
            Ok(record) => cx.cx.saved_events.write_started(record),
            Err(_) => self.retry_write(cx),
        }
    }

    fn retry_write(&mut self, cx: &mut LayerContext<'_>) {
        save_after(cx, RETRY_DELAY);
        cx.cx.saved_events.write_failed();
        self.caught_up.write_failed();
        self.event_rows.write_failed();
    }

    fn save(&mut self, cx: &mut LayerContext<'_>, is_last_step: bool) {
        if self.has_disk {
            let is_writing = self.caught_up.update(cx, is_last_step);
            self.write_rows(cx, is_writing);
            let mut changes = Changes::default();
            self.left_behind.write(cx, &mut changes);
            if is_last_step {
                left_behind::remember(cx, &mut changes);
            }
            if !changes.is_empty() {
                // A disk that refuses this record has no current data either.
                _ = cx.keep(changes.record());
            }
        }
    }

    fn count(&self, cx: &mut LayerContext<'_>) -> Status {
        let none = BTreeSet::new();
        let mut status = Status {
            is_last_member: self
                .peers
                .except(&none)
                .are_all_gone(cx.cx, Capabilities::NONE),
            ..Status::default()
        };
        for layer in LAYERS {
            let unshared = with_replica(cx, layer, |replica, _| replica.custody().unshared());
            status.add(layer, unshared.unwrap_or(0));
        }
        status
    }

    fn begin(&mut self, cx: &mut LayerContext<'_>) -> &mut Stop {
        if self.stop.is_none() {
            self.void_late_receipts(cx);
            for_each_replica(cx, |replica, _| replica.custody().set_stopping(true));
        }
        self.stop.get_or_insert_default()
    }

    /// A member still takes part in comparisons for a moment after its departure.
    fn void_late_receipts(&self, cx: &mut LayerContext<'_>) {
        let none = BTreeSet::new();
        let peers = self.peers.except(&none);
        for_each_replica(cx, |replica, cx| {
            let table = &cx.cx.table;
            let remains = |name: &str| table.find(name).is_some_and(|id| peers.has(&table[id]));
            replica.custody().retain_holders(remains);
        });
    }

    fn resume(&mut self, cx: &mut LayerContext<'_>) {
        self.stop = None;
        for_each_replica(cx, |replica, cx| {
            transfer::withdraw(replica, cx);
            replica.custody().set_stopping(false);
        });
        seek_missing_receipts(cx);
    }

    fn advance(&mut self, cx: &mut LayerContext<'_>) -> Status {
        let now = cx.now();
        let transfers = &mut self.begin(cx).transfers;
        transfers.get_or_insert_with(|| LAYERS.map(|layer| Transfer::new(layer, now)).into());
        let mut status = Status {
            is_forwarding_events: cx.cx.events.fewest_transmits() == Some(0) && cx.cx.has_peers(),
            ..Status::default()
        };
        let Some(Stop {
            transfers,
            stopping,
        }) = &mut self.stop
        else {
            return status;
        };
        let peers = self.peers.except(stopping);
        status.is_last_member = peers.are_all_gone(cx.cx, Capabilities::NONE);
        let alone_for = peers.alone_since(cx.cx).map_or_default(|at| now.since(at));
        status.alone_for_ms = alone_for.as_millis().try_into().unwrap_or(u64::MAX);
        for transfer in transfers.iter_mut().flatten() {
            let Some(unshared) = transfer.advance(cx, peers) else {
                status.is_moving = true;
                continue;
            };
            status.add(transfer.layer, unshared);
        }
        status
    }

    fn peer_stops(&mut self, cx: &mut LayerContext<'_>, peer: &Arc<str>) {
        // Names from the network must not fill the set.
        if cx.cx.table.find(peer).is_none() {
            return;
        }
        if let Some(stop) = &mut self.stop {
            stop.stopping.insert(Arc::clone(peer));
        }
        peer_departs(cx, peer);
    }

    fn respond(&mut self, cx: &mut LayerContext<'_>, request: &Request) {
        self.peer_stops(cx, &request.by);
        while self.run == 0 {
            self.run = cx.random();
        }
        let state = if self.stop.is_some() {
            Some(State::Stopping)
        } else {
            with_replica(cx, request.layer, |replica, cx| {
                let barrier = match request {
                    Request { round: 0, .. } => 0,
                    Request { barrier: 0, .. } => replica.raise_barrier(cx),
                    Request { barrier, .. } => *barrier,
                };
                match replica.durability(barrier) {
                    Durability::Stored => State::Ready,
                    Durability::Writing(backlog) => State::Writing { barrier, backlog },
                    Durability::Failing => State::Unable,
                }
            })
        };
        let response = Message::Response(Response {
            by: cx.own_name(),
            layer: request.layer,
            round: request.round,
            run: self.run,
            state: state.unwrap_or(State::Unable),
        });
        // The peer repeats its request.
        _ = cx.send(&request.by, &wire::encode(&response));
    }

    fn handle_response(&mut self, cx: &mut LayerContext<'_>, response: &Response) {
        match response.state {
            State::Stopping => self.peer_stops(cx, &response.by),
            // That member's receipts only show what it has in memory.
            State::Unable => {
                with_replica(cx, response.layer, |replica, _| {
                    replica.custody().retain_holders(|it| *it != *response.by);
                });
            }
            State::Ready | State::Writing { .. } => {}
        }
        let transfers = self.stop.iter_mut().flat_map(|it| &mut it.transfers);
        for transfer in transfers.flatten().filter(|it| it.layer == response.layer) {
            transfer.handle_response(cx, response);
        }
    }
}

impl Layer for Handover {
    fn number(&self) -> u8 {
        NUMBER
    }

    fn on_message(&mut self, cx: &mut LayerContext<'_>, _: SocketAddr, message: &[u8]) -> Heard {
        match wire::decode(&Bytes::copy_from_slice(message)) {
            Ok(Message::Request(Request { by, .. }) | Message::Response(Response { by, .. }))
                if cx.refuses_sender(&by) => {}
            Ok(Message::Request(request)) => self.respond(cx, &request),
            Ok(Message::Response(response)) => self.handle_response(cx, &response),
            Err(wire::UNKNOWN) => {}
            Err(_) => return Heard::Malformed,
        }
        Heard::ForUsAlone
    }

    fn command(&mut self, cx: &mut LayerContext<'_>, command: &[u8]) -> Result<Bytes, String> {
        match wire::decode(&Bytes::copy_from_slice(command)).map_err(|error| error.to_string())? {
            Command::Restore { rows, has_replicas } => {
                // A damaged row counts as a missing one, which assumes the least.
                let row = rows.iter().find(|(key, _)| key == LAST_STOP_ROW);
                if let Some((_, value)) = row {
                    let unshared = Vec::new();
                    self.last_stop = Some(wire::decode(value).unwrap_or(LastStop { unshared }));
                }
                self.caught_up = CaughtUp::restore(cx, &rows, has_replicas);
                self.left_behind = LeftBehind::restore(cx, &rows);
                EventRows::restore(&mut cx.cx.saved_events, &rows);
                self.resume_custody(cx);
            }
            Command::Submitted { records } => {
                with_replica(cx, operator::NUMBER, |replica, cx| {
                    replica.custody().count_own(records);
                    replica.seek_receipt(cx);
                });
            }
            Command::Begin => _ = self.begin(cx),
            Command::Advance => return Ok(wire::encode(&self.advance(cx)).into()),
            Command::Resume => self.resume(cx),
            Command::Count => return Ok(wire::encode(&self.count(cx)).into()),
        }
        Ok(Bytes::new())
    }

    fn member_changed(&mut self, cx: &mut LayerContext<'_>, event: &Event) {
        let is_return = self.peers.member_changed(cx.cx, event);
        match event {
            Event::Left(change) => peer_departs(cx, &change.member.name),
            Event::Unreachable(change) if change.cause == Cause::Stopping => {
                peer_departs(cx, &change.member.name);
            }
            Event::Joined(change) | Event::Reachable(change) if is_return => {
                if let Some(stop) = &mut self.stop {
                    stop.stopping.remove(&change.member.name);
                }
                seek_missing_receipts(cx);
            }
            _ => {}
        }
    }

    fn on_persisted(&mut self, cx: &mut LayerContext<'_>, record: u64, result: Result<(), String>) {
        if result.is_ok() {
            self.last_stop = None;
            cx.cx.saved_events.write_succeeded(record);
        } else {
            self.retry_write(cx);
        }
    }

    fn timer(&mut self, cx: &mut LayerContext<'_>, _timer: u64) {
        self.save(cx, false);
    }

    fn saved_events_changed(&mut self, cx: &mut LayerContext<'_>) {
        // After a failure, the timer is set already.
        if !self.event_rows.has_failed() {
            save_after(cx, Duration::ZERO);
        }
    }

    fn stopping(&mut self, cx: &mut LayerContext<'_>) {
        self.save(cx, true);
        // A later retry must not remove the row that follows.
        self.last_stop = None;
        self.void_late_receipts(cx);
        let stopping = self.stop.as_ref().map_or_default(|it| it.stopping.clone());
        let peers = self.peers.except(&stopping);
        let mut unshared = Vec::new();
        for_each_replica(cx, |replica, cx| {
            if replica.size() == 0 {
                return;
            }
            // When a whole cluster stops, the disks of the other members still have what they confirmed.
            let is_last = peers.are_all_gone(cx.cx, Capabilities::layer(cx.number));
            let is_on_disk = |name: &str| is_last && peers::keeps_disk(cx.cx, name);
            let count = replica.custody().unshared_given(is_on_disk);
            unshared.push((u32::from(cx.number), count));
        });
        if self.has_disk && !unshared.is_empty() {
            let mut changes = Changes::default();
            changes.put(LAST_STOP_ROW, &wire::encode(&LastStop { unshared }));
            // Without the row, the next run is only more careful.
            _ = cx.keep(changes.record());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_format_of_the_last_stop_is_read() {
        let row = Bytes::from_static(&[0x92, 18, 25, 16, 0]);
        let unshared = vec![(18, 25), (16, 0)];
        assert_eq!(wire::decode(&row), Ok(LastStop { unshared }));
        assert_eq!(LAST_STOP_ROW, b"stop1");
    }
}
