//! Decoding incoming packets and dispatching their messages.

use std::net::SocketAddr;

use bytes::Bytes;
use thane_wire::DecodeError;
use thane_wire::gossip::{Ack, Alive, IndirectPing, LayerMessage, Message, Ping, short_name};
use thane_wire::packet::{OpenedPacket, PacketError};
use thane_wire::secure::SPOT_CHECK_LAYER;
use thane_wire::serf::{self, SerfMessage};

use super::Node;
use crate::api::event::{AnswerWay, Cause, Path};
use crate::api::measure::Measure;
use crate::api::notice::Subsystem;
use crate::node::anti_entropy::log_guard;
use crate::node::detector::FailureDetector;
use crate::node::{cell_guard, identities};

impl Node {
    pub(super) fn packet_arrived(&mut self, from: SocketAddr, packet: Bytes) {
        self.cx.counters.packets_received += 1;
        self.cx.counters.packet_bytes_received += packet.len() as u64;
        if !identities::refuses_plain_packet(&mut self.cx, from) {
            self.packet_opened(from, self.cx.codec.open_packet(packet));
        }
    }

    pub(super) fn packet_opened(
        &mut self,
        from: SocketAddr,
        opened: Result<OpenedPacket, PacketError>,
    ) {
        match opened {
            Ok(opened) => {
                self.cx.tunnels.last_datagram = self.cx.now;
                self.handle_messages(from, &opened);
            }
            Err(error) => self.cx.packet_dropped(from, &error),
        }
    }

    pub(super) fn handle_messages(&mut self, from: SocketAddr, opened: &OpenedPacket) {
        self.cx.last_packet = self.cx.now;
        if self
            .anti_entropy
            .is_refused_leftover(&mut self.cx, &self.layers)
        {
            self.cx.counters.messages_dropped += opened.messages.len() as u64;
            return;
        }
        for error in &opened.dropped {
            self.cx.packet_dropped(from, error);
        }
        let messages: Vec<_> = opened
            .messages
            .iter()
            .map(|message| Message::decode(message))
            .collect();
        if messages.len() > 1 {
            self.cx
                .table
                .fetch(messages.iter().flatten().filter_map(missing));
        }
        self.cx.fleet.withholds_gossip = cell_guard::is_quarantined(&mut self.cx, from, &messages)
            || self.is_from_other_log(from, &messages);
        let is_for_another = self.is_for_another(from, &messages)
            || self.cx.fleet.withholds_gossip
            || self.is_from_lost_member(&messages);
        if !is_for_another {
            self.detector
                .reach
                .packet_arrived(&self.cx, from, &messages);
            if messages
                .iter()
                .flatten()
                .any(|message| names_target(message).is_some())
            {
                self.detector.remind_failed_sender(&mut self.cx, from);
            }
        }
        for message in messages {
            if !is_for_another || message.as_ref().is_ok_and(|message| !is_gossip(message)) {
                self.message_arrived(from, message);
            }
        }
        self.cx.fleet.withholds_gossip = false;
        self.detector.packet_received_from(&mut self.cx, from);
        self.detector.note_packet_from(&mut self.cx, from);
        self.cx.received_from(from);
        self.watch_for_overflow(from);
    }

    /// Returns whether a packet is meant for the previous owner of this node's address, in which
    /// case its gossip may belong to another cluster. Such a packet comes from an unknown sender,
    /// and either pings a different name, or contains no ping but follows other recent packets that
    /// pinged a different name.
    fn is_for_another(
        &mut self,
        from: SocketAddr,
        messages: &[Result<Message<'_>, DecodeError>],
    ) -> bool {
        let own = short_name(&self.cx.table[self.cx.own].name);
        let targets: Vec<_> = messages.iter().flatten().filter_map(names_target).collect();
        let names_another = targets.iter().any(|target| *target != own);
        let is_doubtful =
            names_another || targets.is_empty() && self.detector.has_reused_address(self.cx.now);
        if !is_doubtful
            || self
                .cx
                .table
                .iter()
                .any(|(_, entry)| entry.is_live() && entry.reached_at() == from)
        {
            return false;
        }
        if names_another {
            self.detector.last_misdirected_ping = Some(self.cx.now);
        }
        true
    }

    /// Returns whether a packet responds to a ping of a reaped member. Its sender may be a namesake
    /// in another cluster.
    fn is_from_lost_member(&self, messages: &[Result<Message<'_>, DecodeError>]) -> bool {
        let is_awaited = |message: &Message<'_>| matches!(message, Message::Ack(ack) if self.serf.lost.awaits(ack.seq));
        self.cx.guards_reconnects() && messages.iter().flatten().any(is_awaited)
    }

    fn message_arrived(&mut self, from: SocketAddr, message: Result<Message<'_>, DecodeError>) {
        let via = Path::Packet(from);
        let decoded = match message {
            Ok(decoded) => decoded,
            Err(error) => {
                self.cx
                    .drop_message(Subsystem::Memberlist, "message_dropped", || {
                        format!("dropped a message from {from}: {error}")
                    });
                return;
            }
        };
        match decoded {
            Message::Ping(Ping { source_node, .. })
            | Message::IndirectPing(IndirectPing { source_node, .. })
                if self.cx.is_impersonation(source_node, "a ping") => {}
            Message::Ping(ping) => self.detector.ping_arrived(&mut self.cx, from, &ping),
            // The relayed ack would carry gossip.
            Message::IndirectPing(_) if self.cx.fleet.withholds_gossip => {}
            Message::IndirectPing(request) => {
                self.detector
                    .indirect_ping_arrived(&mut self.cx, from, &request);
            }
            Message::Ack(ack) => self.ack_arrived(&ack),
            Message::Nack(nack) => self.detector.nack_arrived(from, nack.seq),
            Message::Alive(alive) => self.announced(&alive, via),
            Message::Suspect(suspect)
                if self.detector.is_complaint(&mut self.cx, &suspect, &via) => {}
            Message::Suspect(suspect) => {
                let cause = Cause::Accused {
                    by: self.cx.table.intern(suspect.from),
                    incarnation: suspect.incarnation,
                    via,
                };
                self.detector.suspect(&mut self.cx, &suspect, cause, via);
            }
            Message::Crashed(dead) if dead.node != dead.from => {
                let cause = Cause::Crashed {
                    by: self.cx.table.intern(dead.from),
                    incarnation: dead.incarnation,
                    via,
                };
                self.detector.dead(&mut self.cx, &dead, cause, via);
            }
            Message::Dead(dead) | Message::Crashed(dead) => {
                let cause = if dead.node == dead.from {
                    Cause::SaidGoodbye { via }
                } else {
                    let by = self.cx.table.intern(dead.from);
                    Cause::DeclaredDead {
                        by,
                        incarnation: dead.incarnation,
                        via,
                    }
                };
                self.detector.dead(&mut self.cx, &dead, cause, via);
            }
            Message::Layer(message)
                if message.layer == thane_wire::stream::LOG_LAYER || !self.cx.accepts_data() => {}
            Message::Layer(LayerMessage {
                layer: SPOT_CHECK_LAYER,
                message,
            }) if self.cx.sender().is_some() => {
                self.spot_check_arrived(from, message);
            }
            Message::Layer(message) => self.layers.message_arrived(&mut self.cx, from, message),
            Message::ShortPing(ping) => {
                FailureDetector::short_ping_arrived(&mut self.cx, from, ping);
            }
            Message::ShortAck(ack) => self.short_ack_arrived(ack),
            Message::Heartbeat(heartbeat) => {
                self.detector.heartbeat_arrived(&mut self.cx, heartbeat);
            }
            Message::Report(report) => self.detector.report_arrived(&mut self.cx, from, &report),
            Message::User(payload) => {
                self.cx
                    .measure(Measure::MessageReceived, payload.len() as f64);
                self.serf_message(payload, via);
            }
            other => self
                .cx
                .drop_message(Subsystem::Memberlist, "message_dropped", || {
                    format!("dropped a message from {from}: {other:?} does not belong in a packet")
                }),
        }
    }

    /// Handles an announcement that a member is alive.
    pub(super) fn announced(&mut self, alive: &Alive<'_>, via: Path) {
        if cell_guard::refuses_announcement(&mut self.cx, &mut self.detector, alive, via)
            || log_guard::refuses_announcement(&mut self.cx, alive)
            || self
                .rejoin
                .doubts_move(&mut self.cx, &self.arrival, alive, via)
        {
            return;
        }
        let Some(provenance) =
            self.gatekeeper
                .verify_announcement(&mut self.cx, &mut self.detector, alive, via)
        else {
            return;
        };
        let announcement = self.detector.alive(&mut self.cx, alive, provenance, via);
        if announcement.is_first {
            self.joins_meet(alive.node, via);
        }
        if announcement.is_new {
            self.newcomer(matches!(via, Path::PushPull(_)));
            self.gatekeeper
                .greet_newcomer(&mut self.cx, &self.detector, alive.node, via);
        }
        self.contest_name();
    }

    pub(super) fn ack_arrived(&mut self, ack: &Ack<'_>) {
        if self.detector.relay_acked(&mut self.cx, ack.seq)
            || self.cx.partition_check_acked(ack.seq)
            || self.cx.line_test_acked(ack.seq)
            || self.cx.window_ping_acked(ack.seq)
            || self.cx.receipts.acked(ack.seq, self.cx.now)
            || self.own_line.acked(ack.seq)
        {
            return;
        }
        if self.detector.holder_acked(&mut self.cx, ack.seq) {
            self.contest_name();
        } else if !self.serf.lost.answered(&mut self.cx, ack.seq)
            && !self
                .detector
                .check_acked(&mut self.cx, ack.seq, AnswerWay::Direct)
            && !self.detector.verification_acked(&mut self.cx, ack.seq)
            && !self.detector.trial_acked(&mut self.cx, ack.seq)
            && !self.detector.alternate_address_acked(&mut self.cx, ack.seq)
        {
            self.detector.probe_acked(&mut self.cx, ack);
        }
    }
}

/// Returns whether a message carries an update, as opposed to being part of a probe.
fn is_gossip(message: &Message<'_>) -> bool {
    matches!(
        message,
        Message::Alive(_)
            | Message::Suspect(_)
            | Message::Dead(_)
            | Message::Crashed(_)
            | Message::Report(_)
            | Message::Layer(_)
            | Message::User(_)
    )
}

/// The target of a ping, if the ping names it.
fn names_target(message: &Message<'_>) -> Option<u32> {
    match message {
        Message::Ping(ping) if !ping.node.is_empty() => Some(short_name(ping.node)),
        Message::ShortPing(ping) => Some(ping.target),
        _ => None,
    }
}

/// The member whose entry this message will access.
fn missing<'a>(message: &Message<'a>) -> Option<&'a str> {
    let Message::User(payload) = message else {
        return message.about();
    };
    if !matches!(
        payload.first(),
        Some(&(serf::kind::JOIN | serf::kind::LEAVE))
    ) {
        return None;
    }
    match SerfMessage::decode(payload) {
        Ok(SerfMessage::Join(join)) => Some(join.node),
        Ok(SerfMessage::Leave(leave)) => Some(leave.node),
        _ => None,
    }
}
