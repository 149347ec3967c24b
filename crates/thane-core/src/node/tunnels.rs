//! Receiving packets through [tunnels](crate::context::tunnels), and asking other members to use
//! them.

use bytes::Bytes;
use thane_wire::packet::OpenedPacket;
use thane_wire::stream::StreamError;
use thane_wire::wire;

use super::Node;
use super::streams::INBOUND_STREAMS_MAX;
use crate::api::notice::{Level, Subsystem};
use crate::api::output::StreamId;
use crate::context::LifeState;
use crate::context::tunnels::TunneledPacket;
use crate::membership::capabilities::Capabilities;

/// Number of inbound streams above which a tunnel is closed after one packet, to leave room for
/// probes and joins.
const KEPT_STREAMS_MAX: usize = INBOUND_STREAMS_MAX / 2;

impl Node {
    pub(super) fn tunneled_packet_arrived(&mut self, stream: StreamId, packet: &Bytes) {
        let TunneledPacket { from, to, messages } = match wire::decode(packet) {
            Ok(packet) => packet,
            Err(error) => return self.abort_stream(stream, StreamError::from(error).into()),
        };
        let Some(peer) = self.cx.streams.get(&stream).map(|stream| stream.peer) else {
            return;
        };
        if to != self.cx.own_name() || self.cx.is_impersonation(&from, "a packet") {
            return self.cx.drop_stream(stream);
        }
        // The source port of the connection is not the one that the member listens on.
        let sender = self.cx.table.find(&from);
        let source = sender.map_or(peer, |id| self.cx.table[id].reached_at());
        self.cx.tunnels.sender = sender;
        self.handle_messages(
            source,
            &OpenedPacket {
                messages,
                dropped: Vec::new(),
            },
        );
        self.cx.tunnels.sender = None;
        if self.cx.inbound_streams > KEPT_STREAMS_MAX + self.cx.extra_streams {
            self.cx.drop_stream(stream);
        }
    }

    /// Announces whether this node receives UDP. In a large cluster, other members would need
    /// minutes to find out by probing.
    pub(super) fn review_udp(&mut self) {
        let abilities = self.cx.config.abilities;
        let is_blocked = self.cx.receives_no_udp() && abilities.has(Capabilities::TUNNELS);
        if is_blocked == abilities.has(Capabilities::NO_UDP) || self.cx.life != LifeState::Alive {
            return;
        }
        self.cx.config.abilities = if is_blocked {
            abilities | Capabilities::NO_UDP
        } else {
            abilities.without(Capabilities::NO_UDP)
        };
        self.cx.notice(
            Level::Info,
            Subsystem::Memberlist,
            "udp_changed",
            None,
            || {
                let text = if is_blocked {
                    "no UDP packets arrive here, so other members will send their gossip over TCP"
                } else {
                    "UDP packets arrive again"
                };
                text.to_owned()
            },
        );
        self.announce_again();
    }
}
