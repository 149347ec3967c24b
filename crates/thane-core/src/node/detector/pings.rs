//! Acknowledging pings, and relaying them for members that get no ack.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use thane_wire::gossip::{Ack, IndirectPing, Nack, Ping, ip_from_bytes};
use thane_wire::packet::Checksum;

use crate::api::notice::Subsystem;
use crate::context::Context;
use crate::context::packets::Receiver;
use crate::node::detector::FailureDetector;
use crate::timers::Timer;
use crate::util::encoded;

/// Maximum number of pings relayed concurrently for other members.
pub(in crate::node) const RELAYED_PINGS_MAX: usize = 4096;

/// Fraction of the probe timeout after which a relay sends a nack (Lifeguard, section 4.1: 80%).
///
/// Differs from Serf: it waits for the full timeout. With typical settings, the requester has used
/// half of the probe's time before it contacts a relay. A nack sent after the full timeout uses up
/// the other half and is always too late, so every failed probe counts against the requester's own
/// health.
const NACK_AFTER: f64 = 0.8;

/// A ping that is relayed for another member.
#[derive(Debug)]
pub(crate) struct RelayedPing {
    requester: SocketAddr,
    /// The requester's name, if it has authenticated.
    name: Option<Arc<str>>,
    /// The requester's sequence number.
    seq: u32,
    wants_nack: bool,
    /// Whether the nack is due or has been sent. The ack may still arrive.
    overdue: bool,
}

impl RelayedPing {
    fn reply(&self, cx: &mut Context, message: Vec<u8>) {
        let receiver = self
            .name
            .as_deref()
            .map_or(Receiver::Anyone, Receiver::Named);
        cx.send_with_gossip(self.requester, receiver, Checksum::Omit, message);
    }
}

impl FailureDetector {
    // ---- pings ----

    pub(in crate::node) fn ping_arrived(
        &mut self,
        cx: &mut Context,
        from: SocketAddr,
        ping: &Ping<'_>,
    ) {
        if !ping.node.is_empty() && *ping.node != *cx.table[cx.own].name {
            let node = ping.node.to_owned();
            let own = cx.own_name();
            cx.drop_message(Subsystem::Memberlist, "ping_for_another", || {
                format!(
                    "{from} pinged {node} at the address of {own}; is an old address still in use?"
                )
            });
            return;
        }
        if self.is_own_holder_check(cx, ping) {
            return;
        }
        let to = Self::reply_address(
            cx,
            ping.source_node,
            ping.source_addr,
            ping.source_port,
            from,
        );
        let mut message = Vec::new();
        let payload = cx.ack_payload();
        Ack {
            seq: ping.seq,
            payload: payload.as_deref(),
        }
        .encode(&mut message);
        let checksum = cx.checksum_by_name(ping.source_node);
        cx.send_with_gossip(to, Receiver::Sender, checksum, message);
    }

    pub(in crate::node) fn indirect_ping_arrived(
        &mut self,
        cx: &mut Context,
        from: SocketAddr,
        request: &IndirectPing<'_>,
    ) {
        let Some(target) = ip_from_bytes(request.target) else {
            cx.drop_message(Subsystem::Memberlist, "message_dropped", || {
                format!("{from} requested a probe of an address that is not 4 or 16 bytes long")
            });
            return;
        };
        if self.relayed_pings.len() >= RELAYED_PINGS_MAX {
            cx.drop_message(Subsystem::Memberlist, "relay_limit", || {
                format!(
                    "{from} requested a probe, but {RELAYED_PINGS_MAX} relayed probes are already \
                     in progress"
                )
            });
            return;
        }
        cx.counters.indirect_probes_relayed += 1;
        let port = if request.port == 0 {
            cx.config.bind_port
        } else {
            request.port
        };
        let to = cx.address_of(request.node, SocketAddr::new(target.to_canonical(), port));
        let seq = cx.next_seq();
        let requester = Self::reply_address(
            cx,
            request.source_node,
            request.source_addr,
            request.source_port,
            from,
        );
        let name = cx.sender().map(|peer| peer.name.clone());
        self.relayed_pings.insert(
            seq,
            RelayedPing {
                requester,
                name,
                seq: request.seq,
                wants_nack: request.nack,
                overdue: false,
            },
        );
        cx.timers
            .set(cx.now + Self::nack_after(cx), Timer::RelayExpired { seq });
        let checksum = cx.checksum_by_name(request.node);
        let message = cx.encode_ping(seq, request.node);
        cx.send_with_gossip(to, Receiver::Named(request.node), checksum, message);
    }

    /// The time after which a relay sends a nack.
    fn nack_after(cx: &Context) -> Duration {
        if cx.config.detector.early_nacks {
            cx.config.probe_timeout.mul_f64(NACK_AFTER)
        } else {
            cx.config.probe_timeout
        }
    }

    /// Sends the nack while it can still arrive in time, then keeps waiting for the ack until the
    /// full probe timeout.
    pub(in crate::node) fn relay_expired(&mut self, cx: &mut Context, seq: u32) {
        let Some(relayed) = self.relayed_pings.get_mut(&seq) else {
            return;
        };
        if std::mem::replace(&mut relayed.overdue, true) {
            self.relayed_pings.remove(&seq);
            return;
        }
        let rest = cx.config.probe_timeout.saturating_sub(Self::nack_after(cx));
        cx.timers.set(cx.now + rest, Timer::RelayExpired { seq });
        if relayed.wants_nack {
            let message = encoded(|out| Nack { seq: relayed.seq }.encode(out));
            relayed.reply(cx, message);
        }
    }

    /// Returns the reply address: the member and address named in the request if present, otherwise
    /// the packet's source, which is known to work.
    fn reply_address(
        cx: &Context,
        name: &str,
        addr: &[u8],
        port: u16,
        from: SocketAddr,
    ) -> SocketAddr {
        match ip_from_bytes(addr).map(|ip| ip.to_canonical()) {
            Some(ip) if port != 0 => cx.address_of(name, SocketAddr::new(ip, port)),
            _ => from,
        }
    }

    /// Forwards an ack to the requester. Returns whether the ack belongs to a relayed ping.
    pub(in crate::node) fn relay_acked(&mut self, cx: &mut Context, seq: u32) -> bool {
        let Some(relayed) = self.relayed_pings.remove(&seq) else {
            return false;
        };
        let message = encoded(|out| {
            Ack {
                seq: relayed.seq,
                payload: None,
            }
            .encode(out);
        });
        relayed.reply(cx, message);
        true
    }
}
