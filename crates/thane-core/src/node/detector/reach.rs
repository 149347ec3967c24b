//! Whether other members can reach this node at its advertised address.
//!
//! Behind NAT, a node can join a cluster although nothing arrives at the address that it
//! advertises. It misses acks and refutations, so it would declare healthy members failed. Until it
//! has been reached once, it therefore neither raises nor adopts suspicions.

use std::net::SocketAddr;

use thane_wire::DecodeError;
use thane_wire::gossip::Message;

use crate::api::event::{Cause, TcpProbe};
use crate::api::notice::{Level, Subsystem};
use crate::context::Context;
use crate::membership::capabilities::Capabilities;
use crate::node::detector::FailureDetector;

/// Number of consecutive probes without any response after which a node accuses members even if it
/// was never reached. Its peers may all have died right after the join.
const SILENT_PROBES_MAX: u32 = 60;
/// The warning is repeated after this many probes.
const PROBES_PER_WARNING: u64 = 60;

#[derive(Debug, Default)]
pub(in crate::node) struct Reach {
    pub(in crate::node) is_reached: bool,
    /// The number of probes since the last one with a response, even over TCP.
    silent_probes: u32,
    /// The number of probes without an ack over UDP.
    unacked_probes: u64,
}

impl Reach {
    /// Scans for a message that a peer has sent to the advertised address, rather than to the
    /// source of an earlier packet.
    pub(in crate::node) fn packet_arrived(
        &mut self,
        cx: &Context,
        from: SocketAddr,
        messages: &[Result<Message<'_>, DecodeError>],
    ) {
        if self.is_reached || from == cx.config.advertise {
            return;
        }

        self.is_reached = !messages
            .iter()
            .flatten()
            .any(|message| is_reply_to_source(cx, message))
            && messages
                .iter()
                .flatten()
                .any(|message| !matches!(message, Message::Layer(_)));
    }
}

impl FailureDetector {
    /// Whether this node still waits to be reached. Its pings then ask for the ack at the
    /// advertised address.
    pub(in crate::node) fn awaits_reach(&self, cx: &Context) -> bool {
        cx.config.detector.pause_doubt
            && cx.config.abilities.has(Capabilities::REACH_CHECK)
            && !self.reach.is_reached
    }

    /// Whether to ignore a suspicion of another member. A refused connection counts, because it
    /// arrives over this node's own connection.
    pub(in crate::node) fn withholds_suspicion(&self, cx: &Context, cause: Option<&Cause>) -> bool {
        let is_refusal =
            matches!(cause, Some(Cause::ProbeFailed(failure)) if failure.tcp == TcpProbe::Refused);
        self.awaits_reach(cx) && self.reach.silent_probes < SILENT_PROBES_MAX && !is_refusal
    }

    /// Handles a probe that got no ack over UDP. Returns true if no member has ever reached this
    /// node, in which case the missing ack says nothing about the target.
    pub(in crate::node) fn blames_own_address(
        &mut self,
        cx: &mut Context,
        is_tcp_acked: bool,
    ) -> bool {
        if !self.awaits_reach(cx) {
            return false;
        }
        self.reach.silent_probes = if is_tcp_acked {
            0
        } else {
            self.reach.silent_probes.saturating_add(1)
        };
        if self.reach.unacked_probes.is_multiple_of(PROBES_PER_WARNING) {
            let addr = cx.config.advertise;
            cx.notice(Level::Warn, Subsystem::Memberlist, "not_reached", None, || {
            format!(
                "no member has reached this node at its advertised address {addr}; if it is behind \
                 NAT or a firewall, forward TCP and UDP port {} to it, and advertise an address \
                 that the other members can reach",
                addr.port()
            )
        });
        }
        self.reach.unacked_probes += 1;
        self.withholds_suspicion(cx, None)
    }
}

/// Whether a peer has sent this message to the source of an earlier packet.
fn is_reply_to_source(cx: &Context, message: &Message<'_>) -> bool {
    match message {
        Message::ShortAck(_) => true,
        // With several networks, pings name no reply address.
        Message::Ack(_) => !cx.config.networks.is_empty(),
        _ => false,
    }
}
