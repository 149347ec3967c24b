//! Evidence for operators: why a member is in its state, when it last responded, how long a suspect
//! has left, and which packets were dropped.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use thane_wire::CollectExt;
use thane_wire::stream::PushPull;

use super::Node;
use crate::api::delegate::Candidate;
use crate::api::event::{Comparison, DroppedPacket, Evidence, LastAnswer};
use crate::util::time::Time;

/// With 20% packet loss, this many probes in a row need a relay for about one member in 3,500.
const RELAYED_IN_A_ROW_MIN: u8 = 8;

impl Node {
    /// Returns a member's most recent state changes, oldest first. At most eight are kept.
    pub fn evidence(&self, name: &str) -> Vec<Evidence> {
        if let Some(failure) = self.cx.inherited.get(name) {
            return vec![failure.evidence()];
        }
        self.cx
            .table
            .find(name)
            .map_or_default(|id| self.cx.table[id].evidence())
    }

    /// Returns the listed members that failed before this node could see it, each with the time
    /// since its failure.
    pub fn inherited_failures(&self) -> BTreeMap<Arc<str>, Duration> {
        let failures = self
            .cx
            .inherited
            .failures
            .iter()
            .filter(|(_, it)| !it.is_suspect());
        failures
            .map(|(name, it)| (Arc::clone(name), it.failed.age(self.cx.now)))
            .collect_map()
    }

    /// Returns a member's most recent response to a probe by this node, if any.
    pub fn last_answer(&self, name: &str) -> Option<LastAnswer> {
        let answered = self.cx.table[self.cx.table.find(name)?].answered()?;
        Some(LastAnswer {
            at: answered.at,
            rtt: answered.rtt(),
            way: answered.way,
        })
    }

    /// Whether a member's recent responses to probes all arrived through other members, or late.
    /// Packets between the two hosts are then probably dropped in at least one direction.
    pub fn is_reached_only_indirectly(&self, name: &str) -> bool {
        let answered = self
            .cx
            .table
            .find(name)
            .and_then(|id| self.cx.table[id].answered());
        answered.is_some_and(|answered| answered.relayed_in_a_row >= RELAYED_IN_A_ROW_MIN)
    }

    /// Returns the address from which a member joined this node, if the member advertises a
    /// different address and has never responded there. Such a member is usually behind NAT.
    pub fn joined_from_elsewhere(&self, name: &str) -> Option<IpAddr> {
        let entry = &self.cx.table[self.cx.table.find(name)?];
        entry.joined_from().filter(|_| entry.answered().is_none())
    }

    /// Records the source of a join. A state exchange does not name its sender, so the list must
    /// have only one member.
    pub(super) fn note_join_source(&mut self, peer: SocketAddr, remote: &PushPull) {
        let sender = remote
            .nodes()
            .flatten()
            .next()
            .filter(|_| remote.header.join && remote.header.nodes == 1);
        let Some(sender) =
            sender.and_then(|record| Candidate::recorded(&record, self.cx.config.bind_port))
        else {
            return;
        };
        let Some(id) = self
            .cx
            .table
            .find(sender.name)
            .filter(|id| *id != self.cx.own)
        else {
            return;
        };
        let entry = &self.cx.table[id];
        let is_announced = [entry.addr().ip(), entry.reached_at().ip()].contains(&peer.ip());
        // On loopback, the system uses the same source address for every member.
        if entry.addr() == sender.addr && !is_announced && !peer.ip().is_loopback() {
            self.cx.table.aside(id).set_joined_from(peer.ip());
        }
    }

    /// Returns when a suspect will be declared dead, unless it refutes or more members accuse it.
    /// Returns `None` if the member is not suspect.
    pub fn suspicion_ends(&self, name: &str) -> Option<Time> {
        let entry = &self.cx.table[self.cx.table.find(name)?];
        Some(entry.suspicion()?.ends())
    }

    /// Returns a suspect's accusers, earliest first. The list is empty if the member is not
    /// suspect.
    pub fn accusers(&self, name: &str) -> Vec<Arc<str>> {
        let suspicion = self
            .cx
            .table
            .find(name)
            .and_then(|id| self.cx.table[id].suspicion());
        suspicion.map_or_default(|suspicion| suspicion.accusers().to_vec())
    }

    /// Returns the result of the last digest comparison with another member. Returns `None` if
    /// there has been none, which is always the case if all other members run Serf.
    pub fn last_comparison(&self) -> Option<Comparison> {
        self.anti_entropy.last_comparison
    }

    /// Returns the last packet that was dropped as unusable.
    pub fn last_dropped_packet(&self) -> Option<&DroppedPacket> {
        self.cx.last_dropped_packet.as_ref()
    }
}
