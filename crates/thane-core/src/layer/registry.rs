//! A node's layers: dispatching to them, and tracking their queues, timers and streams.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use thane_wire::SortExt;
use thane_wire::gossip::LayerMessage;
use thane_wire::limits::COMPOUND_PARTS_MAX;

use super::limits::{PACKET_SHARE, SECTION_BYTES_MAX, SPREADING_MAX};
use super::{Heard, Layer, LayerContext, Talk};
use crate::api::notice::Subsystem;
use crate::api::output::StreamId;
use crate::context::Context;
use crate::gossip::broadcast_queue::{BroadcastQueue, Message, PART_BYTES};
use crate::membership::entry::Entry;
use crate::timers::TimerKey;
use crate::util::formulas::retransmit_limit;
use crate::util::member_id::MemberId;
use crate::util::rng::Seed;

/// Size of the header that precedes a layer's message in a packet.
pub(super) const HEADER_BYTES: usize = 2;

/// All layers of a node, ordered by their numbers.
#[derive(Debug, Default)]
pub(crate) struct Layers {
    slots: Vec<Slot>,
    /// The number of packets that were filled while layers had messages to send.
    packets: u32,
}

/// A layer with its queue, timers and records.
#[derive(Debug)]
pub(super) struct Slot {
    number: u8,
    /// `None` while the layer is running.
    layer: Option<Box<dyn Layer>>,
    spreading: BroadcastQueue,
    pub(super) timers: BTreeMap<u64, TimerKey>,
    pub(super) keeping: BTreeSet<u64>,
    pub(super) next_record: u64,
    /// The last input in which the layer sent to individual members, and the number of packets it
    /// sent.
    pub(super) sends: (u64, usize),
}

impl Slot {
    fn is_silent(&self) -> bool {
        self.spreading.is_empty()
            && !self
                .layer
                .as_ref()
                .is_some_and(|layer| layer.wants_piggyback())
    }
}

impl Layers {
    pub(crate) fn new(mut layers: Vec<Box<dyn Layer>>, seed: Seed) -> Self {
        layers.sort_indirect_by_key(|layer| layer.number());
        let slot = |layer: Box<dyn Layer>| Slot {
            number: layer.number(),
            layer: Some(layer),
            spreading: BroadcastQueue::new(seed),
            timers: BTreeMap::new(),
            keeping: BTreeSet::new(),
            next_record: 0,
            sends: (0, 0),
        };
        Self {
            slots: layers.into_iter().map(slot).collect(),
            packets: 0,
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    pub(super) fn slot(&mut self, number: u8) -> Option<&mut Slot> {
        self.slots.iter_mut().find(|slot| slot.number == number)
    }

    /// Returns the layer of this type, if it runs here.
    #[cfg(feature = "layers")]
    pub(crate) fn find<L: Layer>(&self) -> Option<&L> {
        self.slots
            .iter()
            .find_map(|slot| (slot.layer.as_deref()? as &dyn std::any::Any).downcast_ref())
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &dyn Layer> {
        self.slots.iter().filter_map(|slot| slot.layer.as_deref())
    }

    pub(crate) fn raft_log(&self) -> Option<super::RaftLog> {
        self.iter().find_map(Layer::raft_log)
    }

    fn numbers(&self) -> Vec<u8> {
        self.slots.iter().map(|slot| slot.number).collect()
    }

    /// Returns whether no layer has anything to gossip.
    pub(crate) fn are_silent(&self) -> bool {
        self.slots.iter().all(Slot::is_silent)
    }

    /// The lowest transmit count of any queued message.
    pub(crate) fn fewest_transmits(&self) -> Option<u32> {
        self.slots
            .iter()
            .filter_map(|slot| slot.spreading.fewest_transmits())
            .min()
    }

    /// The highest number of queued messages, pending timers and unwritten records in any one
    /// layer.
    pub(crate) fn held(&self) -> [usize; 3] {
        let most = |count: fn(&Slot) -> usize| self.slots.iter().map(count).max().unwrap_or(0);
        [
            most(|slot| slot.spreading.len()),
            most(|slot| slot.timers.len()),
            most(|slot| slot.keeping.len()),
        ]
    }

    // ---- dispatch ----

    /// Calls a layer, or returns `None` if it does not exist or is already running. The layer is
    /// taken out of its slot for the call, so that its context can reach the other layers.
    pub(crate) fn call<R>(
        &mut self,
        cx: &mut Context,
        number: u8,
        run: impl FnOnce(&mut dyn Layer, &mut LayerContext<'_>) -> R,
    ) -> Option<R> {
        let mut layer = self.slot(number)?.layer.take()?;
        let result = run(
            &mut *layer,
            &mut LayerContext {
                cx,
                layers: self,
                number,
            },
        );
        if let Some(slot) = self.slot(number) {
            slot.layer = Some(layer);
        }
        Some(result)
    }

    pub(crate) fn message_arrived(
        &mut self,
        cx: &mut Context,
        from: SocketAddr,
        heard: LayerMessage<'_>,
    ) {
        if cx.is_outdated_address(from) {
            return;
        }
        let LayerMessage { layer, message } = heard;
        match self.call(cx, layer, |layer, cx| layer.on_message(cx, from, message)) {
            Some(Heard::News) => {
                cx.counters.layer_messages += 1;
                // Such a backlog would take minutes to send, long after the other members have it.
                if !(cx.is_own_line_slow() && cx.must_save_gossip()) {
                    self.queue(cx, layer, message);
                }
            }
            Some(Heard::Again) => cx.counters.layer_messages_again += 1,
            Some(Heard::ForUsAlone) => cx.counters.layer_messages += 1,
            Some(Heard::Malformed) => {
                cx.drop_message(Subsystem::Memberlist, "layer_message", || {
                    format!("layer {layer} cannot read a message from {from}")
                });
            }
            None => cx.drop_message(Subsystem::Memberlist, "layer_unknown", || {
                format!(
                    "dropped a message from {from} for layer {layer}, which this node does not run"
                )
            }),
        }
    }

    pub(crate) fn timer_fired(&mut self, cx: &mut Context, number: u8, timer: u64) {
        if self
            .slot(number)
            .is_some_and(|slot| slot.timers.remove(&timer).is_some())
        {
            self.call(cx, number, |layer, cx| layer.timer(cx, timer));
        }
    }

    /// Removes a record from a layer's pending writes, and returns whether it was pending.
    pub(crate) fn finish_record(&mut self, number: u8, record: u64) -> bool {
        self.slot(number)
            .is_some_and(|slot| slot.keeping.remove(&record))
    }

    pub(crate) fn talk(&mut self, cx: &mut Context, number: u8, stream: StreamId, what: Talk<'_>) {
        self.call(cx, number, |layer, cx| layer.on_stream(cx, stream, what));
    }

    pub(crate) fn tell_stopping(&mut self, cx: &mut Context) {
        for number in self.numbers() {
            self.call(cx, number, Layer::stopping);
        }
    }

    /// Runs at the end of every input, and notifies the layers of changes to membership and to the
    /// search for the cluster.
    pub(crate) fn tell_changes(&mut self, cx: &mut Context) {
        for event in cx.changes.as_mut().map_or_default(std::mem::take) {
            for number in self.numbers() {
                self.call(cx, number, |layer, cx| layer.member_changed(cx, &event));
            }
        }
        if std::mem::take(&mut cx.log.has_changed) {
            for number in self.numbers() {
                self.call(cx, number, Layer::log_changed);
            }
        }
        if std::mem::take(&mut cx.saved_events.has_changed) {
            for number in self.numbers() {
                self.call(cx, number, Layer::saved_events_changed);
            }
        }
        let progress = cx.search_progress();
        let has_partition_check = std::mem::take(&mut cx.partition_check.has_result);
        let has_inherited = std::mem::take(&mut cx.inherited.has_changed);
        if std::mem::replace(&mut cx.search.reported, progress) != progress
            || has_partition_check
            || has_inherited
        {
            for number in self.numbers() {
                self.call(cx, number, Layer::search_changed);
            }
        }
    }

    pub(crate) fn tell_identities_required(&mut self, cx: &mut Context) {
        for number in self.numbers() {
            self.call(cx, number, Layer::identities_required);
        }
    }

    // ---- gossip ----

    /// Adds receivers for a layer's messages if too few of the chosen members run that layer. If no
    /// live member does, the layer's queue is dropped, since members that join later catch up by
    /// anti-entropy.
    pub(crate) fn add_listeners(&mut self, cx: &mut Context, receivers: &mut Vec<MemberId>) {
        let own = cx.own;
        for slot in self.slots.iter_mut().filter(|slot| !slot.is_silent()) {
            let number = slot.number;
            let listening = receivers
                .iter()
                .filter(|id| has_layer(&cx.table[**id], number))
                .count();
            let missing = cx.config.gossip_nodes.saturating_sub(listening);
            let others = cx.table.choose(&mut cx.rng, missing, |id, entry| {
                id != own && entry.is_live() && has_layer(entry, number) && !receivers.contains(&id)
            });
            if listening + others.len() == 0 {
                slot.spreading.prune(0);
            }
            receivers.extend(others);
        }
    }

    /// Returns whether layer messages go first in the packet to this member, or `None` if no layer
    /// has messages for it.
    pub(crate) fn speak_to(&mut self, cx: &Context, to: MemberId) -> Option<bool> {
        let entry = &cx.table[to];
        let speaks = |slot: &Slot| !slot.is_silent() && has_layer(entry, slot.number);
        if !entry.is_live() || !self.slots.iter().any(speaks) {
            return None;
        }
        self.packets = self.packets.wrapping_add(1);
        Some(self.packets.is_multiple_of(PACKET_SHARE))
    }

    /// Fills up to `room` bytes of a packet to this member.
    pub(crate) fn take_gossip(
        &mut self,
        cx: &mut Context,
        to: MemberId,
        mut room: usize,
        out: &mut Vec<Arc<Message>>,
    ) {
        let limit = retransmit_limit(cx.config.retransmit_mult, cx.table.with_status());
        for number in self.numbers() {
            if !has_layer(&cx.table[to], number) {
                continue;
            }
            let Some(slot) = self.slot(number) else {
                continue;
            };
            room -= slot
                .spreading
                .take(PART_BYTES, room, limit, COMPOUND_PARTS_MAX, out);
            let wants_to_speak = slot
                .layer
                .as_ref()
                .is_some_and(|layer| layer.wants_piggyback());
            let free = room.saturating_sub(PART_BYTES + HEADER_BYTES);
            if !wants_to_speak || free == 0 || out.len() >= COMPOUND_PARTS_MAX {
                continue;
            }
            let member = cx.table[to].view();
            let said = self
                .call(cx, number, |layer, cx| layer.piggyback(cx, &member, free))
                .flatten();
            if let Some(said) = said.filter(|said| said.len() <= free) {
                let framed = frame(number, &said);
                room -= PART_BYTES + framed.len();
                out.push(Message::new(None, &framed));
            }
        }
    }

    /// Queues a message for all members with this layer.
    pub(super) fn queue(&mut self, cx: &mut Context, number: u8, message: &[u8]) {
        let message = cx.shared(None, &frame(number, message));
        let Some(slot) = self.slot(number) else {
            return;
        };
        slot.spreading.queue(message, None, None);
        cx.counters.broadcasts_pruned += slot.spreading.prune(SPREADING_MAX) as u64;
        cx.spread_at_once();
    }

    // ---- state exchanges ----

    /// The first messages of all layers in a state exchange.
    pub(crate) fn open_sections(&mut self, cx: &mut Context, peer: SocketAddr) -> Vec<(u8, Bytes)> {
        if cx.is_outdated_address(peer) {
            return Vec::new();
        }
        self.numbers()
            .into_iter()
            .filter_map(|number| self.section(cx, number, None))
            .collect()
    }

    /// The layers' replies to the peer's messages.
    pub(crate) fn answer_sections(
        &mut self,
        cx: &mut Context,
        peer: SocketAddr,
        heard: &[(u8, Bytes)],
    ) -> Vec<(u8, Bytes)> {
        // If the peer only shares an outdated member's machine, the layers' own comparisons remain.
        if cx.may_be_outdated(peer) {
            return Vec::new();
        }
        heard
            .iter()
            .filter_map(|(number, said)| self.section(cx, *number, Some(said)))
            .collect()
    }

    fn section(
        &mut self,
        cx: &mut Context,
        number: u8,
        heard: Option<&[u8]>,
    ) -> Option<(u8, Bytes)> {
        let said = self
            .call(cx, number, |layer, cx| layer.exchange(cx, heard))
            .flatten()?;
        if said.len() > SECTION_BYTES_MAX {
            cx.drop_message(Subsystem::Memberlist, "layer_section", || {
                let size = said.len();
                format!(
                    "layer {number} wrote {size} bytes in one section of a state exchange, but the \
                     limit is {SECTION_BYTES_MAX}"
                )
            });
            return None;
        }
        Some((number, said.into()))
    }
}

/// Whether a member exchanges data on this layer.
pub(super) fn has_layer(entry: &Entry, number: u8) -> bool {
    entry.abilities.shares_layer(number)
}

/// Frames a layer's message as a packet part.
pub(super) fn frame(layer: u8, message: &[u8]) -> Vec<u8> {
    let mut framed = Vec::with_capacity(HEADER_BYTES + message.len());
    LayerMessage { layer, message }.encode(&mut framed);
    framed
}
