//! Evidence for operators: why a member is in its state, when it last responded, how long a suspect has left, and which
//! packets were dropped.

use std::sync::Arc;

use super::Node;
use crate::api::event::{Comparison, DroppedPacket, Evidence, LastAnswer};
use crate::util::time::Time;

impl Node {
    /// Returns a member's most recent state changes, oldest first. At most eight are kept.
    pub fn evidence(&self, name: &str) -> Vec<Evidence> {
        self.cx.table.find(name).map(|id| self.cx.table[id].evidence()).unwrap_or_default()
    }

    /// Returns a member's most recent response to a probe by this node, if any.
    pub fn last_answer(&self, name: &str) -> Option<LastAnswer> {
        let answered = self.cx.table[self.cx.table.find(name)?].answered()?;
        Some(LastAnswer { at: answered.at, rtt: answered.rtt(), way: answered.way })
    }

    /// Returns when a suspect will be declared dead, unless it refutes or more members accuse it. Returns `None` if the
    /// member is not suspect.
    pub fn suspicion_ends(&self, name: &str) -> Option<Time> {
        let entry = &self.cx.table[self.cx.table.find(name)?];
        Some(entry.suspicion()?.ends())
    }

    /// Returns a suspect's accusers, earliest first. The list is empty if the member is not suspect.
    pub fn accusers(&self, name: &str) -> Vec<Arc<str>> {
        let suspicion = self.cx.table.find(name).and_then(|id| self.cx.table[id].suspicion());
        suspicion.map(|suspicion| suspicion.accusers().to_vec()).unwrap_or_default()
    }

    /// Returns the result of the last digest comparison with another member. Returns `None` if there has been none,
    /// which is always the case if all other members run Serf.
    pub fn last_comparison(&self) -> Option<Comparison> {
        self.anti_entropy.last_comparison
    }

    /// Returns the last packet that was dropped as unusable.
    pub fn last_dropped_packet(&self) -> Option<&DroppedPacket> {
        self.cx.last_dropped_packet.as_ref()
    }
}
