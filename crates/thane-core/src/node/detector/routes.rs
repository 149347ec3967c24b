//! Members with two addresses: the announced address, and an address on a network that this node is
//! also on by name.
//!
//! Two sites may give their networks the same name, for example by copying a configuration. The
//! address on that network then leads nowhere or to the wrong machine, while the announced address
//! works. A member that is silent at the address in use is therefore pinged at its other address
//! before it is accused, and an ack from there counts as a sign of life. If the address in use has
//! never worked, or has failed for several probes, the other address replaces it for as long as it
//! works.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use thane_wire::gossip::Ack;

use crate::api::event::Cause;
use crate::api::member::State;
use crate::api::notice::{Level, Subsystem};
use crate::context::Context;
use crate::membership::networks;
use crate::node::detector::FailureDetector;
use crate::util::member_id::MemberId;

/// Number of consecutive probes acknowledged only at the other address before a previously working
/// address is abandoned. It is more than one to tolerate packet loss.
const MISSED_MAX: u32 = 3;
/// Maximum number of outstanding pings to alternate addresses.
pub(in crate::node) const ALTERNATE_PINGS_MAX: usize = 64;
/// Maximum number of members whose current address is tracked as unreliable.
pub(in crate::node) const UNRELIABLE_ROUTES_MAX: usize = 256;

/// The state of the search for a working address.
#[derive(Debug, Default)]
pub(in crate::node) struct Routes {
    /// Pings to other addresses: the member and its address, by sequence number.
    pings: BTreeMap<u32, (Arc<str>, SocketAddr)>,
    /// The number of consecutive probes that were answered only at the other address.
    missed: BTreeMap<Arc<str>, u32>,
}

impl Routes {
    pub(in crate::node) fn held(&self) -> (usize, usize) {
        (self.pings.len(), self.missed.len())
    }
}

impl FailureDetector {
    /// Returns the member's other address, if it has two.
    pub(in crate::node) fn alternate_address(cx: &Context, id: MemberId) -> Option<SocketAddr> {
        let entry = &cx.table[id];
        let (_network, alternate) = networks::route(&cx.config.networks, &entry.meta)?;
        let announced = entry.addr();
        let used = entry.reached_at();
        [alternate, announced]
            .into_iter()
            .find(|addr| *addr != used)
    }

    /// Records that the member responded at the address in use.
    pub(in crate::node) fn note_route_works(&mut self, cx: &mut Context, name: &str) {
        if !cx.config.networks.is_empty()
            && let Some(id) = cx.table.find(name)
        {
            cx.table[id].confirm_route();
            self.routes.missed.remove(name);
        }
    }

    /// Pings a member at its other address, because it is silent at the address in use.
    pub(in crate::node) fn ping_alternate_address(&mut self, cx: &mut Context, id: MemberId) {
        let Some(to) = Self::alternate_address(cx, id) else {
            return;
        };
        let name = cx.table[id].name.clone();
        let seq = cx.next_seq();
        let ping = cx.encode_ping(seq, &name);
        if self.routes.pings.len() >= ALTERNATE_PINGS_MAX {
            self.routes.pings.pop_first();
        }
        self.routes.pings.insert(seq, (name, to));
        cx.send_to_member(id, to, &[ping]);
    }

    /// Returns whether an ack belongs to a ping to a member's other address. If so, the member is
    /// alive regardless of the probe's result.
    pub(in crate::node) fn alternate_address_acked(&mut self, cx: &mut Context, seq: u32) -> bool {
        let Some((name, alternate)) = self.routes.pings.remove(&seq) else {
            return false;
        };
        let Some(id) = cx
            .table
            .find(&name)
            .filter(|id| Self::alternate_address(cx, *id) == Some(alternate))
        else {
            return true;
        };
        if self.routes.missed.len() >= UNRELIABLE_ROUTES_MAX {
            self.routes
                .missed
                .retain(|name, _| cx.table.find(name).is_some_and(|id| cx.table[id].is_live()));
        }
        let missed = self.routes.missed.get(&name).map_or(1, |missed| missed + 1);
        if missed >= MISSED_MAX || !cx.table[id].route_works() {
            self.routes.missed.remove(&name);
            Self::switch_address(cx, id, alternate);
        } else if missed > 1 || self.routes.missed.len() < UNRELIABLE_ROUTES_MAX {
            self.routes.missed.insert(name.clone(), missed);
        }
        self.end_check_of(cx, &name);
        if self.probed(cx) == Some(id)
            && let Some(seq) = self.probe_seq()
        {
            self.probe_acked(cx, &Ack { seq, payload: None });
        }
        true
    }

    fn switch_address(cx: &mut Context, id: MemberId, to: SocketAddr) {
        let entry = &mut cx.table[id];
        let silent = entry.reached_at();
        entry.avoid(silent);
        entry.reach_at(Some(to));
        let name = entry.name.clone();
        cx.counters.ways_changed += 1;
        cx.notice(Level::Warn, Subsystem::Memberlist, "member_route", Some(name.clone()), || {
            format!(
                "reaching {name} at {to} because it does not respond at {silent}; do two networks \
                 have the same name?"
            )
        });
        cx.record(id, &Cause::Rerouted { silent, to });
        if cx.table[id].state == State::Suspect {
            // The accusation was sent to an address that does not reach the member.
            Self::send_accusation(cx, id, to);
        }
    }
}
