//! Network coordinates on the wire. This node sends its coordinate in acks, and learns a peer's
//! coordinate from the ack to a direct probe. Source: Serf `ping_delegate.go`.

use std::net::SocketAddr;

use thane_wire::coordinate::Coordinate;
use thane_wire::gossip::{Ack, ShortAck, ShortPing, fingerprint, short_name};
use thane_wire::packet::Checksum;

use crate::api::notice::Subsystem;
use crate::context::Context;
use crate::context::coordinates::payload_of;
use crate::context::packets::Receiver;
use crate::node::Node;
use crate::node::detector::FailureDetector;
use crate::util::encoded;

impl Node {
    /// Returns this node's network coordinate, or `None` if coordinates are disabled.
    pub fn coordinate(&self) -> Option<Coordinate> {
        self.cx
            .vivaldi
            .as_ref()
            .map(|vivaldi| vivaldi.coordinate().clone())
    }

    /// Returns the coordinate from a member's last ack, or this node's own coordinate. Returns
    /// `None` if the member is unknown or has not been measured, or if coordinates are disabled.
    ///
    /// Use [`crate::vivaldi::distance`] to estimate the round-trip time between two coordinates.
    pub fn cached_coordinate(&self, name: &str) -> Option<Coordinate> {
        let id = self.cx.table.find(name)?;
        if id == self.cx.own {
            return self.coordinate();
        }
        self.cx.table[id]
            .measured()
            .map(|measured| measured.coordinate.clone())
    }

    pub(in crate::node) fn short_ack_arrived(&mut self, ack: ShortAck<'_>) {
        // An ack without a coordinate confirms the coordinate that this node already has.
        let held = match ack.payload {
            None => self
                .detector
                .probed(&self.cx)
                .and_then(|id| self.cx.table[id].measured())
                .map(|measured| payload_of(&measured.coordinate)),
            Some(_) => None,
        };
        self.ack_arrived(&Ack {
            seq: ack.seq,
            payload: ack.payload.or(held.as_deref()),
        });
    }
}

impl FailureDetector {
    pub(in crate::node) fn short_ping_arrived(cx: &mut Context, from: SocketAddr, ping: ShortPing) {
        let own = cx.own_name();
        if ping.target != short_name(&own) {
            cx.drop_message(Subsystem::Memberlist, "ping_for_another", || {
                format!(
                    "{from} pinged a different member at the address of {own}; is an old address \
                     still in use?"
                )
            });
            return;
        }
        let payload = cx
            .advertised_coordinate()
            .filter(|payload| fingerprint(payload) != ping.coordinate);
        let message = encoded(|out| {
            ShortAck {
                seq: ping.seq,
                payload: payload.as_deref(),
            }
            .encode(out);
        });
        cx.send_with_gossip(from, Receiver::Sender, Checksum::Omit, message);
    }
}
