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
pub(in crate::node) const ASKED_ELSEWHERE_MAX: usize = 64;
/// Maximum number of members whose current address is tracked as unreliable.
pub(in crate::node) const DOUBTED_MAX: usize = 256;

/// The state of the search for a working address.
#[derive(Debug, Default)]
pub(in crate::node) struct Ways {
    /// Pings to other addresses: the member and its address, by sequence number.
    asked: BTreeMap<u32, (Arc<str>, SocketAddr)>,
    /// The number of consecutive probes that were answered only at the other address.
    missed: BTreeMap<Arc<str>, u32>,
}

impl Ways {
    pub(in crate::node) fn held(&self) -> (usize, usize) {
        (self.asked.len(), self.missed.len())
    }
}

impl FailureDetector {
    /// Returns the member's other address, if it has two.
    pub(in crate::node) fn other_way(cx: &Context, id: MemberId) -> Option<SocketAddr> {
        let entry = &cx.table[id];
        let (_network, there) = networks::route(&cx.config.networks, &entry.meta)?;
        let announced = entry.addr();
        let used = entry.reached_at();
        [there, announced].into_iter().find(|addr| *addr != used)
    }

    /// Records that the member responded at the address in use.
    pub(in crate::node) fn way_works(&mut self, cx: &mut Context, name: &str) {
        if !cx.config.networks.is_empty()
            && let Some(id) = cx.table.find(name)
        {
            cx.table[id].prove_way();
            self.ways.missed.remove(name);
        }
    }

    /// Pings a member at its other address, because it is silent at the address in use.
    pub(in crate::node) fn ask_elsewhere(&mut self, cx: &mut Context, id: MemberId) {
        let Some(to) = Self::other_way(cx, id) else {
            return;
        };
        let name = cx.table[id].name.clone();
        let seq = cx.next_seq();
        let ping = cx.encode_ping(seq, &name);
        if self.ways.asked.len() >= ASKED_ELSEWHERE_MAX {
            self.ways.asked.pop_first();
        }
        self.ways.asked.insert(seq, (name, to));
        cx.send_to_member(id, to, &[ping]);
    }

    /// Returns whether an ack belongs to a ping to a member's other address. If so, the member is
    /// alive regardless of the probe's result.
    pub(in crate::node) fn answered_elsewhere(&mut self, cx: &mut Context, seq: u32) -> bool {
        let Some((name, there)) = self.ways.asked.remove(&seq) else {
            return false;
        };
        let Some(id) = cx
            .table
            .find(&name)
            .filter(|id| Self::other_way(cx, *id) == Some(there))
        else {
            return true;
        };
        if self.ways.missed.len() >= DOUBTED_MAX {
            self.ways
                .missed
                .retain(|name, _| cx.table.find(name).is_some_and(|id| cx.table[id].is_live()));
        }
        let missed = self.ways.missed.get(&name).map_or(1, |missed| missed + 1);
        if missed >= MISSED_MAX || !cx.table[id].way_works() {
            self.ways.missed.remove(&name);
            Self::change_way(cx, id, there);
        } else if missed > 1 || self.ways.missed.len() < DOUBTED_MAX {
            self.ways.missed.insert(name.clone(), missed);
        }
        self.look_over(cx, &name);
        if self.probed(cx) == Some(id)
            && let Some(seq) = self.probe_seq()
        {
            self.probe_acked(cx, &Ack { seq, payload: None });
        }
        true
    }

    fn change_way(cx: &mut Context, id: MemberId, to: SocketAddr) {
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
            Self::say_what_is_held(cx, id, to);
        }
    }
}
