//! TCP exchanges: one request and at most one reply, from dial or accept to close.

mod completion;
mod conversations;

use std::net::{IpAddr, SocketAddr};

use bytes::Bytes;
use thane_wire::exchange::Turn;
use thane_wire::gossip::{ACCEPT_OBSERVER_SEQ, Ack, OBSERVE_SEQ, Ping};
use thane_wire::secure::RECORDS_LAYER;
use thane_wire::stream::{self, PushPull, Role, StreamError, StreamMessage};

use self::conversations::framed_turn;
use super::Node;
use super::reconnect_guard::{self, REMEMBERED};
use crate::api::event::{AnswerWay, Path};
use crate::api::measure::Measure;
use crate::api::notice::{Level, Subsystem};
use crate::api::output::{ExchangeError, OpId, StreamId};
use crate::context::packets::Receiver;
use crate::context::streams::{PROGRESS_BYTES, Purpose, Requirement, Stream};
use crate::node::anti_entropy::event_history::EventHistory;
use crate::node::anti_entropy::{log_guard, push_pull, raft_log};
use crate::node::cell_guard;
use crate::node::detector::verification::Ending;
use crate::node::identities::handshake;

use crate::util::encoded;

/// Maximum number of concurrent inbound streams. memberlist rejects the 128th, but the seed of a
/// large cluster that starts all at once sees more than that, and streams are cheap here.
/// [`Node::extra_streams`] raises it.
pub(crate) const INBOUND_STREAMS_MAX: usize = 512;
/// Streams beyond that limit that only the voters' addresses may open. Five voters with eight groups
/// use 64.
const VOTERS_RESERVE: usize = 64;
/// How an HTTP request can begin. HTTP/2 begins with `PRI`.
const HTTP_METHODS: &str = "GET HEAD POST PUT DELETE OPTIONS PATCH CONNECT PRI ";

impl Node {
    pub(super) fn stream_connected(&mut self, id: StreamId) {
        let Some(stream) = self.cx.streams.get_mut(&id) else {
            return;
        };
        if std::mem::replace(&mut stream.connected, true) {
            return;
        }
        let purpose = stream.purpose.clone();
        let begun = stream.begun;
        let peer = stream.peer;
        self.cx.note_connected(id, begun);
        let is_probe = matches!(
            purpose,
            Purpose::Ping { .. } | Purpose::Check { .. } | Purpose::PortTest { .. }
        );
        // Connecting does not extend a probe's deadline.
        let keeps_deadline = matches!(
            purpose,
            Purpose::HandOver | Purpose::Handshake | Purpose::Inbound | Purpose::Tunnel { .. }
        );
        if !is_probe && !keeps_deadline {
            self.cx.rearm(id, self.cx.config.tcp_timeout);
        }
        let message = match &purpose {
            Purpose::PushPull {
                join: true,
                op: Some(_),
            } => return self.begin_join_exchange(id),
            Purpose::PushPull { join, .. } => return self.write_state(id, Role::Dialer, *join),
            Purpose::Survey { .. } => empty_state(),
            Purpose::Inspect { required, .. } => reconnect_guard::inspection(*required),
            Purpose::Ask { seq, target, .. }
            | Purpose::Ping { seq, target }
            | Purpose::Check { seq, target } => self.cx.encode_ping(*seq, target),
            Purpose::HandOver => {
                handshake::send_records_first(&mut self.cx, id);
                self.detector.encode_name_transfer(&self.cx)
            }
            Purpose::Handshake => return handshake::finish_handshake(&mut self.cx, id),
            Purpose::Compare { .. } | Purpose::Talk { .. } if self.cx.log.withholds_data => {
                return self.withhold(id);
            }
            Purpose::Compare { target, events } => {
                handshake::send_records_first(&mut self.cx, id);
                let body = self.digest_request(events.clone());
                let mut sections = self.layers.open_sections(&mut self.cx, peer);
                if !sections.is_empty() {
                    sections.push(Turn::receiver(target));
                }
                framed_turn(&Turn { body, sections })
            }
            Purpose::Talk { layer, first } => {
                encoded(|out| stream::encode_talk(*layer, first, out))
            }
            Purpose::Observe { target } => self.cx.encode_ping(OBSERVE_SEQ, target),
            Purpose::PortTest { member } if *member == self.cx.own => {
                self.detector.holder_is_listening();
                return self.cx.drop_stream(id);
            }
            Purpose::PortTest { member } => {
                return self.detector.port_is_open(&mut self.cx, id, *member);
            }
            Purpose::RefusalTest { seq } => {
                self.cx.drop_stream(id);
                return self.detector.probed_port_is_open(&mut self.cx, *seq);
            }
            Purpose::Tunnel { target } => return self.cx.tunnel_connected(id, target),
            Purpose::Inbound | Purpose::Idle => return,
        };
        self.cx.write_first(id, &message);
    }

    /// Sends the whole state.
    pub(super) fn write_state(&mut self, id: StreamId, role: Role, join: bool) {
        self.write_state_with(id, role, join, EventHistory::EVENTS);
    }

    fn write_state_with(&mut self, id: StreamId, role: Role, join: bool, history: EventHistory) {
        if self.cx.is_secure(id) {
            handshake::send_records_first(&mut self.cx, id);
            let message = self.whole_state(join, history);
            self.anti_entropy.local_state_bytes = message.len();
            return self.cx.write_records(id, role, &message);
        }
        let drawn = self.cx.rng.nonce();
        let bytes = self.sealed_state(role, join, history, drawn);
        self.anti_entropy.local_state_bytes = bytes.len();
        self.cx.write_sealed(id, bytes);
    }

    /// Whether a stream without TLS that the driver is asked to dial may be
    /// [paced](thane_wire::paced), because both sides announce [`PACED_STREAMS`](crate::Capabilities::PACED_STREAMS).
    pub fn may_pace(&self, stream: StreamId) -> bool {
        self.cx.streams.get(&stream).is_some_and(|it| it.may_pace)
    }

    // ---- inbound ----

    /// How many inbound streams this node accepts beyond its usual limit. The number grows as
    /// members use the [additional connections](crate::Input::AllowCallers) for their calls,
    /// so strangers cannot raise it. It never falls.
    pub const fn extra_streams(&self) -> usize {
        self.cx.extra_streams
    }

    /// Maximum number of inbound streams, including the reserve.
    pub(super) const fn inbound_streams_max(&self) -> usize {
        INBOUND_STREAMS_MAX + self.cx.extra_streams + VOTERS_RESERVE
    }

    fn has_room_for(&self, from: SocketAddr) -> bool {
        let room = self
            .inbound_streams_max()
            .saturating_sub(self.cx.inbound_streams);
        room > VOTERS_RESERVE || room > 0 && self.is_address_of_voter(from.ip().to_canonical())
    }

    fn is_address_of_voter(&self, ip: IpAddr) -> bool {
        let voters = raft_log::active_voters(&self.cx, &self.layers);
        let mut listed = voters.iter().filter_map(|name| self.cx.table.find(name));
        listed.any(|id| id != self.cx.own && self.cx.table[id].reached_at().ip() == ip)
    }

    pub(super) fn stream_accepted(&mut self, from: SocketAddr) -> Option<StreamId> {
        if !self.has_room_for(from) {
            let open = self.cx.inbound_streams;
            self.cx.counters.streams_refused += 1;
            self.cx.notice(
                Level::Warn,
                Subsystem::Memberlist,
                "stream_refused",
                None,
                || format!("refused a stream from {from}: {open} are already open"),
            );
            return None;
        }
        self.cx.counters.streams_accepted += 1;
        Some(self.cx.add_stream(
            from,
            Purpose::Inbound,
            Role::Acceptor,
            self.cx.config.tcp_timeout,
        ))
    }

    pub(super) fn stream_data(&mut self, id: StreamId, bytes: &[u8]) {
        self.cx.counters.stream_bytes_received += bytes.len() as u64;
        if self.rejects_http(id, bytes) || !self.admits_data(id, bytes) {
            return;
        }
        if self
            .cx
            .streams
            .get(&id)
            .is_some_and(|stream| stream.purpose == Purpose::Idle)
        {
            self.cx.drop_stream(id);
            return self
                .detector
                .idle_stream_ended(&mut self.cx, id, Ending::Announced);
        }
        if let Some(stream) = self.cx.streams.get_mut(&id)
            && stream.bytes_received % PROGRESS_BYTES + bytes.len() >= PROGRESS_BYTES
        {
            stream.progressed_at = self.cx.now;
            self.cx.extend_transfer(id);
        }
        let mut pushed = self.buffer_input(id, bytes);
        if handshake::retries_with_tls(&mut self.cx, id, &pushed, bytes) {
            return;
        }
        while let Ok(Some(StreamMessage::Talk { layer, message })) = pushed {
            if layer == RECORDS_LAYER && self.cx.is_secure(id) {
                self.records_arrived(id, &message);
            } else if layer == stream::LOG_LAYER {
                self.stream_named_log(id, &message);
            } else {
                self.conversation_message(id, layer, &message);
            }
            // The buffer may already contain the next message, if the stream is still open.
            let Some((decoder, codec)) = self.cx.decoder_of(id) else {
                return;
            };
            decoder.go_on();
            pushed = decoder.push(codec, &[]);
        }
        match pushed {
            Ok(None) => {
                if self
                    .cx
                    .streams
                    .get(&id)
                    .is_some_and(|it| it.decoder.has_begun())
                {
                    self.cx.note_movement(id);
                }
            }
            Ok(Some(message)) if self.becomes_idle(id, &message) => {}
            Ok(Some(message)) => {
                if let Some(stream) = self.cx.take_stream(id) {
                    self.stream_message(id, &stream, message);
                }
            }
            Err(error) => self.stream_invalid(id, error),
        }
    }

    /// Closes an inbound stream that starts like an HTTP request, which would otherwise look like a
    /// peer without the key.
    fn rejects_http(&mut self, id: StreamId, bytes: &[u8]) -> bool {
        let Some(peer) = self
            .cx
            .streams
            .get(&id)
            .filter(|stream| stream.purpose == Purpose::Inbound && stream.bytes_received == 0)
            .map(|stream| stream.peer)
        else {
            return false;
        };
        if !HTTP_METHODS
            .split_inclusive(' ')
            .any(|method| bytes.starts_with(method.as_bytes()))
        {
            return false;
        }
        self.cx.drop_stream(id);
        self.cx.counters.streams_http += 1;
        self.cx.last_http_client = Some(peer.ip());
        self.cx.notice(
            Level::Warn,
            Subsystem::Memberlist,
            "http_request",
            None,
            || {
                format!(
                    "{} sent an HTTP request to the gossip port; point it at the HTTP or metrics \
                 address instead",
                    peer.ip()
                )
            },
        );
        true
    }

    /// Returns the last address that sent an HTTP request to the gossip port.
    pub fn last_http_client(&self) -> Option<IpAddr> {
        self.cx.last_http_client
    }

    /// Returns whether this message establishes the connection between an observer and its subject.
    fn becomes_idle(&mut self, id: StreamId, message: &StreamMessage) -> bool {
        match (
            self.cx.streams.get(&id).map(|stream| &stream.purpose),
            message,
        ) {
            (Some(Purpose::Observe { .. }), StreamMessage::Ack(body))
                if is_ack_of(ACCEPT_OBSERVER_SEQ, body) =>
            {
                self.detector.observation.connected(&mut self.cx, id);
                true
            }
            (Some(Purpose::Inbound), StreamMessage::Ping(body)) => {
                let Ok(Ping {
                    seq: OBSERVE_SEQ,
                    node,
                    source_node,
                    ..
                }) = Ping::decode(body)
                else {
                    return false;
                };
                let is_genuine =
                    *node == *self.cx.own_name() && !self.cx.is_from_another(source_node);
                let observer = self.detector.observation.admissible(&self.cx, source_node);
                let Some(observer) = observer.filter(|_| is_genuine) else {
                    return false;
                };
                let ack = encoded(|out| {
                    Ack {
                        seq: ACCEPT_OBSERVER_SEQ,
                        payload: None,
                    }
                    .encode(out);
                });
                self.cx.write(id, Role::Acceptor, &ack);
                self.detector.observation.admit(&mut self.cx, observer, id);
                true
            }
            _ => false,
        }
    }

    // ---- received messages ----

    /// Buffers bytes and returns a message once it is complete. Messages from a node in the same
    /// process skip decoding (see `shared_state`).
    fn buffer_input(
        &mut self,
        id: StreamId,
        bytes: &[u8],
    ) -> Result<Option<StreamMessage>, StreamError> {
        let Some(stream) = self.cx.streams.get_mut(&id) else {
            return Ok(None);
        };
        let followed = stream.followed.take();
        let is_first = stream.bytes_received == 0;
        stream.bytes_received += bytes.len();
        let role = if stream.purpose == Purpose::Inbound {
            Role::Acceptor
        } else {
            Role::Dialer
        };
        // An inspection needs the records that both sides have, too.
        let is_inspection = matches!(stream.purpose, Purpose::Inspect { .. });
        let known = if is_first {
            push_pull::shared_message(&self.cx, role, bytes).map(|message| (message, 0))
        } else {
            followed
        };
        let mut before: &[u8] = &[];
        if let Some((message, at)) = &known {
            let end = at + bytes.len();
            if message.has_at(*at, bytes) {
                if end < message.bytes.len()
                    && let Some(stream) = self.cx.streams.get_mut(&id)
                {
                    stream.followed = Some((message.clone(), end));
                    return Ok(None);
                }
                if let Some(state) = self.changed_records(message).filter(|_| !is_inspection) {
                    return Ok(Some(StreamMessage::PushPull(state)));
                }
            }
            before = &message.bytes[..*at];
        }
        let Some((decoder, codec)) = self.cx.decoder_of(id) else {
            return Ok(None);
        };
        if !before.is_empty()
            && let Some(message) = decoder.push(codec, before)?
        {
            return Ok(Some(message));
        }
        decoder.push(codec, bytes)
    }

    pub(super) fn stream_ended(&mut self, id: StreamId) {
        if self.ends_in_refusal(id) {
            return;
        }
        let Some(stream) = self.cx.streams.get(&id) else {
            return;
        };
        // The side that opened a conversation may end it for its own reasons, such as a pause.
        let is_theirs = stream.purpose == Purpose::Inbound;
        if stream
            .talk
            .is_some_and(|talk| talk.is_complete || is_theirs)
        {
            if let Some(stream) = self.cx.take_stream(id) {
                self.cx.close(id);
                self.conversation_ended(id, &stream, Ok(()));
            }
        } else {
            let error = StreamError::Ended(stream.bytes_received);
            self.stream_invalid(id, error);
        }
    }

    /// Handles a complete message. The peer sends only one message per stream, so this ends the
    /// stream.
    fn stream_message(&mut self, id: StreamId, stream: &Stream, message: StreamMessage) {
        if matches!(message, StreamMessage::PushPull(_)) {
            self.cx
                .measure(Measure::RemoteState, stream.bytes_received as f64);
        }
        match (&stream.purpose, message) {
            (Purpose::Inbound, StreamMessage::PushPull(remote))
                if reconnect_guard::is_inspection(&self.cx, &remote) =>
            {
                if remote.header.join {
                    self.answer_visit(id);
                } else {
                    self.write_state(id, Role::Acceptor, false);
                }
                self.cx.close(id);
            }
            (Purpose::Inbound, StreamMessage::PushPull(remote))
                if cell_guard::respond(&mut self.cx, id, stream.peer, &remote) => {}
            (Purpose::Inbound, StreamMessage::PushPull(remote))
                if self.is_meant_for_another(stream.peer, &remote) =>
            {
                // Reply with an empty list, which reveals nothing. An error reply would show up in
                // the peer's log.
                self.cx.write(id, Role::Acceptor, &empty_state());
                self.cx.close(id);
            }
            (Purpose::Inbound, StreamMessage::PushPull(remote)) => {
                self.respond_to_exchange(id, stream.peer, &remote);
            }
            (Purpose::Inbound, StreamMessage::Ping(body)) => {
                self.stream_ping(id, stream.peer, &body);
            }
            (_, message) => {
                self.cx.close(id);
                self.last_message(id, stream, message);
            }
        }
    }

    /// Handles a message that needs no reply, after its stream has been closed.
    fn last_message(&mut self, id: StreamId, stream: &Stream, message: StreamMessage) {
        match (&stream.purpose, message) {
            (Purpose::Inbound, StreamMessage::User(payload)) => {
                if !payload.is_empty() {
                    self.cx
                        .measure(Measure::MessageReceived, payload.len() as f64);
                    self.serf_message(&payload, Path::PushPull(stream.peer));
                }
            }
            (Purpose::Inbound, _) => self.exchange_failed(stream.peer, &ExchangeError::Unexpected),
            (
                Purpose::Inspect {
                    required: Requirement::Rival,
                    ..
                },
                StreamMessage::PushPull(remote),
            ) => self.rival_inspected(stream.peer, &remote),
            (Purpose::Inspect { required, op }, StreamMessage::PushPull(remote)) => {
                self.inspected(stream.peer, &remote, *required, *op);
            }
            (Purpose::Survey { joins, op }, StreamMessage::PushPull(remote)) => {
                self.survey_finished(stream, &remote, *joins, *op);
            }
            (Purpose::PushPull { op, .. }, StreamMessage::PushPull(remote)) => {
                let merged = self.merge_reply(stream, &remote);
                self.exchange_finished(stream, *op, merged);
            }
            (Purpose::Ask { seq, target, op }, StreamMessage::Ack(body))
                if is_ack_of(*seq, &body) =>
            {
                let member = Some(target.clone());
                self.cx.notice(
                    Level::Debug,
                    Subsystem::Memberlist,
                    "found_by_name",
                    member,
                    || format!("{target} responds at {}", stream.peer),
                );
                let payload = Ack::decode(&body).ok().and_then(|ack| ack.payload);
                self.found_by_name(stream.peer, target, payload, *op);
            }
            // Ignore the reply, since the peer's state predates the move.
            (Purpose::HandOver, StreamMessage::PushPull(_)) => self.arrival.listed(),
            (
                Purpose::HandOver
                | Purpose::Handshake
                | Purpose::Observe { .. }
                | Purpose::Tunnel { .. },
                _,
            ) => {}
            (Purpose::Ping { seq, .. } | Purpose::Check { seq, .. }, answer) => {
                self.tcp_ping_finished(stream, *seq, &answer);
            }
            (_, StreamMessage::Error(text)) => {
                raft_log::note_remote_error(&mut self.cx, &text);
                self.report_stream_failure(id, stream, ExchangeError::Remote(text));
            }
            _ => self.report_stream_failure(id, stream, ExchangeError::Unexpected),
        }
    }

    /// Responds to a full state exchange that a peer started, and merges the peer's state.
    fn respond_to_exchange(&mut self, id: StreamId, peer: SocketAddr, remote: &PushPull) {
        if let Err(veto) = self.admit_exchange(remote, remote.header.join, None) {
            if self
                .anti_entropy
                .needs_own_verdict(&self.cx, &self.layers, remote)
            {
                self.write_state(id, Role::Acceptor, remote.header.join);
            } else {
                // Differs from Serf: it replies with its state anyway, so the peer believes that
                // the join succeeded.
                let message = encoded(|out| stream::encode_error(veto.reason(), out));
                self.cx.write(id, Role::Acceptor, &message);
            }
            self.cx.close(id);
            return self.exchange_failed(peer, &veto.into());
        }
        // A join may arrive at any of this node's addresses, but members send other exchanges to
        // the advertised address.
        self.detector.reach.is_reached |= !remote.header.join;
        // Reply first, so that the peer gets the table as it was before the merge, as in
        // memberlist.
        let history = self.history_for(remote);
        self.write_state_with(id, Role::Acceptor, remote.header.join, history);
        self.cx.close(id);
        match self.merge(peer, remote, None) {
            Ok(()) => self.note_join_source(peer, remote),
            Err(error) => self.exchange_failed(peer, &error),
        }
    }

    fn survey_finished(
        &mut self,
        stream: &Stream,
        remote: &PushPull,
        joins: bool,
        op: Option<OpId>,
    ) {
        let verdict = self
            .surveyed(stream.peer, remote, joins)
            .and_then(|()| cell_guard::check_contact(&self.cx, remote, op));
        match (verdict, op) {
            (Ok(()), _) if joins => {
                self.cx.dial(
                    stream.peer,
                    Receiver::Sender,
                    Purpose::PushPull { join: true, op },
                );
            }
            // A seed in another cell is not a network failure, so do not count it as one.
            (Err(veto), Some(op)) => self.join_exchange_finished(op, stream.peer, Err(veto.into())),
            _ => {}
        }
    }

    /// Handles the response to a TCP ping.
    fn tcp_ping_finished(&mut self, stream: &Stream, seq: u32, answer: &StreamMessage) {
        if !matches!(answer, StreamMessage::Ack(body) if is_ack_of(seq, body)) {
            self.cx.counters.tcp_pings_failed += 1;
            let what = match answer {
                StreamMessage::Error(text) => text,
                _ => "a message other than its ack",
            };
            let peer = stream.peer;
            self.cx
                .drop_message(Subsystem::Memberlist, "message_dropped", || {
                    format!("{peer} responded to a TCP ping with: {what}")
                });
        } else if matches!(stream.purpose, Purpose::Check { .. }) {
            if self.detector.holder_acked(&mut self.cx, seq) {
                self.contest_name();
            } else {
                self.detector.check_acked(&mut self.cx, seq, AnswerWay::Tcp);
            }
        } else if !self.cx.partition_check_acked(seq) {
            self.detector.tcp_ping_acked(&mut self.cx, seq);
        }
    }

    fn stream_ping(&mut self, id: StreamId, peer: SocketAddr, body: &Bytes) {
        match Ping::decode(body) {
            Ok(ping) if self.cx.is_impersonation(ping.source_node, "a ping") => {}
            Ok(ping) if self.detector.is_own_holder_check(&mut self.cx, &ping) => {}
            Ok(ping) if ping.node.is_empty() || *ping.node == *self.cx.own_name() => {
                self.ack_stream_ping(id, peer, &ping);
            }
            Ok(ping) => {
                let node = ping.node.to_owned();
                self.cx
                    .drop_message(Subsystem::Memberlist, "ping_for_another", || {
                        format!(
                            "{peer} pinged {node} over TCP at this node's address; is an old \
                             address still in use?"
                        )
                    });
            }
            Err(error) => self
                .cx
                .drop_message(Subsystem::Memberlist, "message_dropped", || {
                    format!("dropped a ping over TCP from {peer}: {error}")
                }),
        }
        self.cx.close(id);
    }

    fn ack_stream_ping(&mut self, id: StreamId, peer: SocketAddr, ping: &Ping<'_>) {
        let is_remembered = self.remembers_sender(peer, ping);
        // Another node with this node's name must find out that the name is in use.
        if !is_remembered
            && ping.source_node != self.cx.config.name
            && self.arrival.avoids_strangers(&self.cx)
        {
            return self.cx.notice(
                Level::Info,
                Subsystem::Memberlist,
                "ping_from_stranger",
                None,
                || {
                    format!(
                        "ignored a TCP ping from {peer}: this node has not found its cluster yet, \
                         and does not know the sender"
                    )
                },
            );
        }
        if is_remembered {
            self.detector
                .rejoin_without_udp(&mut self.cx, ping.source_node);
        }
        self.detector.reach.is_reached = true;
        let mut message = Vec::new();
        Ack {
            seq: ping.seq,
            payload: is_remembered.then_some(REMEMBERED),
        }
        .encode(&mut message);
        self.cx.write(id, Role::Acceptor, &message);
    }

    fn merge_reply(&mut self, stream: &Stream, remote: &PushPull) -> Result<(), ExchangeError> {
        let Purpose::PushPull { join, op } = &stream.purpose else {
            return Ok(());
        };
        cell_guard::admit_list(&mut self.cx, remote, *join)?;
        self.admit_exchange(remote, *join, Some(stream.peer))?;
        if *join {
            self.expect_history(stream.peer, remote, *op);
        }
        self.merge(stream.peer, remote, *op)?;
        if *join {
            log_guard::withhold_if_disputed(&mut self.cx, &mut self.detector, remote);
        }
        if self.detector.lists_former_address(&self.cx, remote) {
            self.cx
                .dial(stream.peer, Receiver::Sender, Purpose::HandOver);
        }
        Ok(())
    }
}

fn is_ack_of(seq: u32, body: &Bytes) -> bool {
    Ack::decode(body).is_ok_and(|ack| ack.seq == seq)
}

/// A state exchange that lists no members.
fn empty_state() -> Vec<u8> {
    encoded(|out| PushPull::encode(false, 0, &[], &[], out))
}
