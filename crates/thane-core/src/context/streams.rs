//! Open streams, and writing to them.

use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use thane_wire::packet::Codec;
use thane_wire::stream::{self, Role, StreamDecoder};

use super::Context;
use crate::api::output::{OpId, Output, StreamId};
use crate::context::packets::Receiver;
use crate::gossip::nonces::Sealed;
use crate::membership::capabilities::Capabilities;
use crate::membership::shared_state::SharedMessage;
use crate::timers::{Timer, TimerKey};
use crate::util::encoded;
use crate::util::member_id::MemberId;
use crate::util::time::Time;

/// A stream's timeout starts again whenever this many bytes have arrived. A peer that trickles less
/// cannot keep the stream open.
pub(crate) const PROGRESS_BYTES: usize = 4096;

/// The purpose of a stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// A request from another member.
    Inbound,
    /// An outgoing full state exchange: part of a join, part of a reconnect (`join` without `op`),
    /// or routine.
    PushPull { join: bool, op: Option<OpId> },
    /// Fetches a peer's list without sending this node's list (see `cell_guard`). With `joins`, a
    /// join follows if the list is acceptable.
    Survey { joins: bool, op: Option<OpId> },
    /// Verifies that the named member is at this address. If so, a state exchange follows as part
    /// of a join or reconnect.
    Ask {
        seq: u32,
        target: Arc<str>,
        op: Option<OpId>,
    },
    /// Fetches a peer's full list without sending this node's list (see `reconnect_guard`). A join
    /// follows if the list meets the requirement.
    Inspect {
        required: Requirement,
        op: Option<OpId>,
    },
    /// The TCP half of a probe.
    Ping { seq: u32, target: Arc<str> },
    /// The TCP half of a direct check.
    Check { seq: u32, target: Arc<str> },
    /// Replaces a [`Purpose::Ping`] or a [`Purpose::Check`] that would need TLS. It only shows whether
    /// the port is open.
    RefusalTest { seq: u32 },
    /// Notifies a member that this node's name has moved to this node's address.
    HandOver,
    /// A state exchange that begins with a digest (see `digests`). It includes the user events in
    /// this range of Lamport times.
    Compare {
        target: Arc<str>,
        events: Range<u64>,
    },
    /// A conversation that this node opens for a layer, with its first message.
    Talk { layer: u8, first: Bytes },
    /// A handshake that is made only for its datagram keys.
    Handshake,
    /// A TCP ping that asks to keep the connection, so that this node can observe the target (see
    /// `observers`).
    Observe { target: Arc<str> },
    /// The established connection between an observer and its subject, on either side.
    Idle,
    /// Carries packets to a member that UDP does not reach (see `tunnels`).
    Tunnel { target: Arc<str> },
    /// Shows whether a member's kernel completes a handshake (see `verification`).
    PortTest { member: MemberId },
}

impl Purpose {
    /// Whether the stream is an exchange of member lists that this node has begun.
    pub(crate) const fn exchanges_state(&self) -> bool {
        matches!(
            self,
            Self::PushPull { .. }
                | Self::Survey { .. }
                | Self::Inspect { .. }
                | Self::Compare { .. }
        )
    }
}

/// The condition that a peer's member list must meet before this node reconnects to the peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Requirement {
    /// The list does not give the names of this cluster's live members to other machines.
    NoNamesakes,
    /// In addition, the list has something in common with this cluster, or the peer is alone.
    SharedMember,
    /// The list has no namesakes, and the peer has a member or its seeds in common with this
    /// cluster.
    CommonSeeds { has_live_seed: bool },
    /// The peer has this node's name, and is never joined. Its list shows whether it has another log.
    Rival,
}

/// An open stream, or one that is being opened.
#[derive(Debug)]
pub(crate) struct Stream {
    pub(crate) peer: SocketAddr,
    pub(crate) purpose: Purpose,
    pub(crate) decoder: StreamDecoder,
    pub(crate) connected: bool,
    /// Whether the first message must name this node's log.
    names_log: bool,
    /// See [`Node::may_pace`](crate::Node::may_pace).
    pub(crate) may_pace: bool,
    pub(crate) deadline: TimerKey,
    /// The timeout of the current stage, for the error message.
    pub(crate) allowed: Duration,
    /// The minimum timeout of every stage, for a stream whose layer detects failures itself.
    pub(crate) idle_timeout: Duration,
    pub(crate) begun: Time,
    pub(crate) bytes_received: usize,
    /// When another [`PROGRESS_BYTES`] last arrived.
    pub(crate) progressed_at: Time,
    /// When a message that takes more than one step, in either direction, last made progress.
    pub(crate) moved_at: Option<Time>,
    /// The cached message that matches the data received so far, if the sender is a node in the
    /// same process, together with the number of bytes received.
    pub(crate) followed: Option<(Arc<SharedMessage>, usize)>,
    /// The state of the conversation, if more than one message may arrive.
    pub(crate) talk: Option<Conversation>,
}

/// A multi-message exchange on one stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Conversation {
    /// The layer that owns the conversation, or 0 for the core's state exchange.
    pub(crate) layer: u8,
    /// The layer that has lent the conversation to `layer`, and that the peer's messages may return to.
    pub(crate) lender: Option<u8>,
    /// The number of messages received from the peer.
    pub(crate) turns: u32,
    /// Whether the conversation could end now without missing anything.
    pub(crate) is_complete: bool,
}

impl Stream {
    /// Returns whether the stream is a conversation of this layer.
    pub(crate) fn is_conversation_of(&self, number: u8) -> bool {
        self.talk.is_some_and(|talk| talk.layer == number)
    }

    /// Whether this stream is the first step of a visit to a seed.
    pub(crate) fn is_visit(&self) -> bool {
        matches!(
            self.purpose,
            Purpose::Inspect {
                required: Requirement::CommonSeeds { .. },
                ..
            }
        )
    }

    /// Whether data has been arriving for a while, at less than a megabyte per second.
    #[cfg(feature = "layers")]
    pub(crate) fn is_slow(&self) -> bool {
        let time = self.progressed_at.since(self.begun);
        !matches!(self.purpose, Purpose::Tunnel { .. })
            && time >= Duration::from_millis(250)
            && (self.bytes_received as u128) < time.as_micros()
    }

    pub(crate) fn compares(&self) -> bool {
        matches!(self.purpose, Purpose::Compare { .. })
    }

    pub(crate) fn check_invariants(&self) {
        assert!(
            self.connected || self.purpose != Purpose::Inbound,
            "an accepted stream is connected"
        );
    }
}

impl Context {
    pub(crate) fn dial(
        &mut self,
        to: SocketAddr,
        receiver: Receiver<'_>,
        purpose: Purpose,
    ) -> StreamId {
        self.dial_within(to, receiver, purpose, self.config.tcp_timeout)
    }

    /// Like [`Self::dial`], with another time limit than the TCP timeout.
    pub(crate) fn dial_within(
        &mut self,
        to: SocketAddr,
        receiver: Receiver<'_>,
        purpose: Purpose,
        allowed: Duration,
    ) -> StreamId {
        let is_deferred = self.log.withholds_data && matches!(purpose, Purpose::Talk { .. });
        self.counters.streams_dialed += 1;
        let id = self.add_stream(to, purpose, Role::Dialer, allowed);
        let checks_logs = self.checks_logs(to, receiver);
        let paces = |abilities: Capabilities| abilities.has(Capabilities::PACED_STREAMS);
        let both_pace = matches!(receiver, Receiver::Member(id) if paces(self.table[id].abilities))
            && paces(self.config.abilities);
        if let Some(stream) = self.streams.get_mut(&id) {
            stream.names_log = checks_logs && stream.talk.is_some();
            // Other streams must reach whatever has replaced the member, even a Serf agent.
            stream.may_pace = both_pace && matches!(stream.purpose, Purpose::Talk { .. });
        }
        self.choose_transport(id, to, receiver);
        if is_deferred {
            self.log.deferred.retain(|id| self.streams.contains_key(id));
            self.log.deferred.push(id);
        } else {
            self.connect(id);
        }
        id
    }

    /// Rejoins a member. Its name is checked first, because the address may belong to a different
    /// cluster by now.
    pub(crate) fn rejoin(&mut self, id: MemberId, connect_timeout: Duration) {
        let purpose = Purpose::Ask {
            seq: self.next_seq(),
            target: self.table[id].name.clone(),
            op: None,
        };
        self.dial_within(
            self.table[id].reached_at(),
            Receiver::Member(id),
            purpose,
            connect_timeout,
        );
    }

    /// Closes an outgoing stream if it has not connected yet. A connected stream stays open.
    pub(crate) fn give_up_dialing(&mut self, id: StreamId) {
        if self
            .streams
            .get(&id)
            .is_some_and(|stream| !stream.connected)
        {
            self.drop_stream(id);
        }
    }

    pub(crate) fn add_stream(
        &mut self,
        peer: SocketAddr,
        purpose: Purpose,
        role: Role,
        allowed: Duration,
    ) -> StreamId {
        let id = StreamId(self.next_stream);
        self.next_stream += 1;
        let deadline = self
            .timers
            .set(self.now + allowed, Timer::StreamDeadline { stream: id });
        let connected = role == Role::Acceptor;
        let decoder = StreamDecoder::new(role);
        let talk = match &purpose {
            Purpose::Compare { .. } => Some(Conversation {
                layer: 0,
                lender: None,
                turns: 0,
                is_complete: false,
            }),
            Purpose::Talk { layer, .. } => Some(Conversation {
                layer: *layer,
                lender: None,
                turns: 0,
                is_complete: true,
            }),
            _ => None,
        };
        self.inbound_streams += usize::from(purpose == Purpose::Inbound);
        let stream = Stream {
            peer,
            purpose,
            decoder,
            connected,
            names_log: false,
            may_pace: false,
            deadline,
            allowed,
            idle_timeout: Duration::ZERO,
            begun: self.now,
            bytes_received: 0,
            progressed_at: self.now,
            moved_at: None,
            followed: None,
            talk,
        };
        self.streams.insert(id, stream);
        id
    }

    pub(crate) fn take_stream(&mut self, id: StreamId) -> Option<Stream> {
        let stream = self.streams.remove(&id)?;
        self.inbound_streams -= usize::from(stream.purpose == Purpose::Inbound);
        if self.streams.is_empty() {
            // An emptied map keeps its 5 kB root node, which is an eighth of a simulated member's
            // memory.
            self.streams.clear();
        }
        self.timers.cancel(stream.deadline);
        Some(stream)
    }

    pub(crate) fn close(&mut self, id: StreamId) {
        let stream = self.release_stream(id);
        self.outputs.push_back(Output::Close { stream });
    }

    /// The number of connections opened by checks, including checks that have ended.
    pub(crate) fn check_streams(&self) -> usize {
        let is_check = |stream: &&Stream| {
            matches!(
                stream.purpose,
                Purpose::Check { .. } | Purpose::RefusalTest { .. }
            )
        };
        self.streams.values().filter(is_check).count()
    }

    /// Opens a connection that carries no data, and so needs no TLS.
    pub(crate) fn dial_bare(
        &mut self,
        to: SocketAddr,
        purpose: Purpose,
        allowed: Duration,
    ) -> StreamId {
        self.counters.streams_dialed += 1;
        let stream = self.add_stream(to, purpose, Role::Dialer, allowed);
        self.connect(stream);
        stream
    }

    pub(crate) fn note_movement(&mut self, id: StreamId) {
        if let Some(stream) = self.streams.get_mut(&id) {
            stream.moved_at = Some(self.now);
        }
    }

    /// Restarts the timeout of a transfer that is making progress. A probe keeps its deadline.
    pub(crate) fn extend_transfer(&mut self, id: StreamId) {
        if let Some(stream) = self.streams.get(&id)
            && !matches!(
                stream.purpose,
                Purpose::Ping { .. }
                    | Purpose::Check { .. }
                    | Purpose::Idle
                    | Purpose::Tunnel { .. }
            )
        {
            self.rearm(id, stream.allowed);
        }
    }

    pub(crate) fn rearm(&mut self, id: StreamId, allowed: Duration) {
        if let Some(stream) = self.streams.get_mut(&id) {
            let allowed = allowed.max(stream.idle_timeout);
            self.timers.cancel(stream.deadline);
            stream.deadline = self
                .timers
                .set(self.now + allowed, Timer::StreamDeadline { stream: id });
            stream.allowed = allowed;
        }
    }

    /// Returns a stream's decoder and the codec for its messages. Inside TLS, the codec uses
    /// neither the label nor the gossip key.
    pub(crate) fn decoder_of(&mut self, id: StreamId) -> Option<(&mut StreamDecoder, &Codec)> {
        let secure = self.identities.as_ref().filter(|_| self.is_secure(id));
        let codec = secure.map_or(&self.codec, |identities| &identities.codec);
        Some((&mut self.streams.get_mut(&id)?.decoder, codec))
    }

    pub(crate) fn write(&mut self, id: StreamId, role: Role, message: &[u8]) {
        let bytes = self.seal_for(id, role, message);
        self.write_sealed(id, bytes.into());
    }

    /// Writes the first message of an outgoing stream.
    pub(crate) fn write_first(&mut self, id: StreamId, message: &[u8]) {
        let names_log = self.streams.get(&id).is_some_and(|stream| stream.names_log);
        let Some(introduction) = names_log.then(|| self.full_log_message()).flatten() else {
            return self.write(id, Role::Dialer, message);
        };
        let introduction = thane_wire::wire::encode(&introduction);
        let framed = encoded(|out| stream::encode_talk(stream::LOG_LAYER, &introduction, out));
        let mut bytes = self.seal_for(id, Role::Dialer, &framed);
        bytes.extend(self.seal_for(id, Role::Acceptor, message));
        self.write_sealed(id, bytes.into());
    }

    fn seal_for(&mut self, id: StreamId, role: Role, message: &[u8]) -> Vec<u8> {
        let (codec, nonce) = self.codec_and_nonce(id, message);
        codec.seal_stream(role, message, nonce)
    }

    /// A stream with TLS is not encrypted a second time, so it needs no nonce.
    fn codec_and_nonce(&mut self, id: StreamId, message: &[u8]) -> (&Codec, [u8; 12]) {
        let is_secure = self.identities.is_some() && self.is_secure(id);
        let nonce = if is_secure {
            [0; 12]
        } else {
            let drawn = self.rng.nonce();
            self.nonce(drawn, Sealed::Stream, &[message])
        };
        let secure = self.identities.as_ref().filter(|_| is_secure);
        (
            secure.map_or(&self.codec, |identities| &identities.codec),
            nonce,
        )
    }

    /// Writes member records. Their signatures do not compress, so TLS streams carry them as they
    /// are.
    pub(crate) fn write_records(&mut self, id: StreamId, role: Role, message: &[u8]) {
        match self.identities.as_ref().filter(|_| self.is_secure(id)) {
            Some(identities) => {
                self.write_sealed(
                    id,
                    identities
                        .uncompressed
                        .seal_stream(role, message, [0; 12])
                        .into(),
                );
            }
            None => self.write(id, role, message),
        }
    }

    pub(crate) fn write_sealed(&mut self, id: StreamId, bytes: Bytes) {
        self.counters.stream_bytes_sent += bytes.len() as u64;
        let stream = self.stream_state_mut(id).map_or(id, |state| {
            state.writes = state.writes.saturating_add(1);
            state.driver_id
        });
        self.outputs.push_back(Output::Write { stream, bytes });
    }

    /// Sends a layer's message on a stream.
    pub(crate) fn write_conversation(&mut self, id: StreamId, layer: u8, message: &[u8]) {
        self.write_framed(id, encoded(|out| stream::encode_talk(layer, message, out)));
    }

    /// Like [`Context::write_conversation`], for a message that already has its header.
    pub(crate) fn write_framed(&mut self, id: StreamId, framed: Vec<u8>) {
        self.rearm(id, self.config.tcp_timeout);
        let (codec, nonce) = self.codec_and_nonce(id, &framed);
        // The label is sent only at the start of a stream.
        let bytes = codec.seal_owned_stream(Role::Acceptor, framed, nonce);
        self.write_sealed(id, bytes.into());
    }

    /// Chooses how to exchange state with a member. `may_compare` allows an exchange that begins
    /// with a digest.
    pub(crate) fn exchange_with(&self, id: MemberId, may_compare: bool) -> Purpose {
        if may_compare && self.table[id].abilities.has(Capabilities::DIGESTS) {
            Purpose::Compare {
                target: self.table[id].name.clone(),
                events: 0..u64::MAX,
            }
        } else {
            Purpose::PushPull {
                join: false,
                op: None,
            }
        }
    }
}
