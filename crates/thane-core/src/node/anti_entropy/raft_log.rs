//! Keeps apart clusters that each have a Raft log. Merged, they would grant every lock twice.
//!
//! A full state exchange names the sender's log in its [trailer](super::trailer). A log counts only
//! while one of its voters is alive, so a member whose voters were replaced while it was away still
//! gets in.

use thane_wire::gossip::{NodeState, NodeStateKind, ip_from_bytes};
use thane_wire::stream::PushPull;

use super::trailer::{self, Trailer};
use crate::api::delegate::Veto;
use crate::layer::RaftLog;
use crate::membership::entry::Entry;
use crate::node::Node;

impl Node {
    /// Encodes this cluster's log, if it has one.
    pub(super) fn raft_log_trailer(&self) -> Vec<u8> {
        self.raft_log()
            .map(|log| trailer::encode(Trailer::RaftLog, &log))
            .unwrap_or_default()
    }

    /// Refuses a peer whose cluster has another log. Otherwise remembers the peer's log, because
    /// the topics that define it arrive only later.
    pub(super) fn admit_raft_log(&mut self, remote: &PushPull) -> Result<(), Veto> {
        let Some(theirs) = trailer::read::<RaftLog>(remote, Trailer::RaftLog) else {
            return Ok(());
        };
        // A log gets a new identity if its voters start over, and members learn of that at
        // different times.
        let is_foreign = |ours: &RaftLog| ours.id != theirs.id && !self.lists_a_voter(remote, ours);
        let Some(ours) = self.raft_log().filter(is_foreign) else {
            self.anti_entropy.heard_log = Some(theirs);
            return Ok(());
        };
        self.cx.counters.merges_refused += 1;
        Err(Veto::new(format!(
            "these are two clusters, each with its own voters ({}; {}), so merging them would give \
             locks two holders. To combine them, copy the keys of one to the other, stop its \
             agents, and start them with empty data directories and the other's -voters",
            ours.voters.join(", "),
            theirs.voters.join(", "),
        )))
    }

    pub(super) fn raft_log(&self) -> Option<RaftLog> {
        let mut logs = self
            .layers
            .raft_log()
            .into_iter()
            .chain(self.anti_entropy.heard_log.clone());
        logs.find(|log| log.id != 0 && self.has_live_voter(log))
    }

    /// Returns this cluster's voters if one of them is alive, even if their log has no identity
    /// yet.
    pub(in crate::node) fn active_voters(&self) -> Vec<String> {
        self.layers
            .raft_log()
            .filter(|log| self.has_live_voter(log))
            .map(|log| log.voters)
            .unwrap_or_default()
    }

    fn has_live_voter(&self, log: &RaftLog) -> bool {
        log.voters
            .iter()
            .any(|name| self.live_entry(name).is_some())
    }

    fn live_entry(&self, name: &str) -> Option<&Entry> {
        self.cx
            .table
            .find(name)
            .map(|id| &self.cx.table[id])
            .filter(|entry| entry.is_live())
    }

    /// Whether a peer lists one of a log's voters as alive, at the address that it has here.
    fn lists_a_voter(&self, remote: &PushPull, log: &RaftLog) -> bool {
        let is_voter = |record: &NodeState<'_>| {
            matches!(record.state, NodeStateKind::Alive | NodeStateKind::Suspect)
                && log.voters.iter().any(|name| name == record.name)
        };
        remote.nodes().flatten().filter(is_voter).any(|record| {
            let ip = ip_from_bytes(record.addr).map(|ip| ip.to_canonical());
            let port = self.cx.port_of(record.port);
            self.live_entry(record.name)
                .is_some_and(|entry| Some(entry.addr().ip()) == ip && entry.port == port)
        })
    }
}
