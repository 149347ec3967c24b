//! Whether the member list describes the cluster, or only this node's corner of it.

use crate::api::member::Status;
use crate::context::search::Attempt;
use crate::membership::entry::Entry;
use crate::membership::side::{Quorum, lost_together};
use crate::node::Node;

/// The search for the members of the previous run, while none of them has responded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rejoining {
    /// The first attempt is in progress.
    FirstAttempt,
    /// It has failed, and the node keeps trying.
    Retrying,
}

impl Node {
    /// Returns how far the search for the members of the previous run is, unless it is over.
    pub fn rejoining(&self) -> Option<Rejoining> {
        match self.cx.search.rejoin {
            _ if self.has_met_somebody() => None,
            Attempt::NotConfigured | Attempt::Succeeded => None,
            Attempt::Pending { deadline } if self.cx.now < deadline => {
                Some(Rejoining::FirstAttempt)
            }
            Attempt::Pending { .. } | Attempt::Failed => Some(Rejoining::Retrying),
        }
    }

    /// Returns whether this node is on the losing side of what may be a partition. The members of the
    /// previous run that it has not found count as failed.
    pub fn is_cut_off(&self, voters: &[String]) -> bool {
        let cx = &self.cx;
        let remembers = cx.now.since_start() < cx.config.reconnect_timeout;
        let is_missing =
            |name: &str| remembers && cx.search.former.contains(name) && !cx.is_listed(name);
        let status = |name: &str| cx.table[cx.table.find(name)?].status;
        let is_alive = |name: &str| status(name).is_some_and(Status::is_live);
        let is_failed = |name: &str| status(name) == Some(Status::Failed) || is_missing(name);
        match Quorum::count(voters, is_alive, is_failed) {
            Quorum::Alive => false,
            Quorum::Failed => true,
            Quorum::Nowhere => {
                let entries = || {
                    cx.table
                        .iter()
                        .filter(|(id, _)| *id != cx.own)
                        .map(|(_, it)| it)
                };
                let failed = entries().filter(|it| it.status == Some(Status::Failed));
                let failures: Vec<_> = failed.map(Entry::state_since).collect();
                let missing = cx.search.former.iter().filter(|name| is_missing(name));
                let peers = entries().filter(|it| it.status.is_some_and(Status::is_live));
                lost_together(&failures) + missing.count() > peers.count()
            }
        }
    }
}
