//! Recent refusals in both directions: whether the cluster has shut this node out, and which hosts
//! this node refuses.
//!
//! A refusal is not authenticated, and may come from any host that has taken a member's address.
//! Only the signed records that follow a refusal can exclude this node lastingly.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Duration;

use thane_wire::secure::Refusal;

use super::LastRefusal;
use crate::config::NAME_BYTES_MAX;
use crate::util::time::Time;

/// Maximum number of refused hosts that are remembered. The least recent one is forgotten first.
const PEERS_MAX: usize = 64;
/// How long a refusal counts unless it is repeated. Agents retry a join every 30 s by default.
const MEMORY: Duration = Duration::from_secs(120);

/// The reason that a node's changes cannot reach its cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Exclusion {
    /// Why its identity is not accepted.
    pub reason: Refusal,
    /// The peer that gave this reason, or `None` if the node has the operator's record itself.
    pub by: Option<SocketAddr>,
}

/// A host whose credential a node has recently refused.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct RefusedPeer {
    /// The name that the host claimed.
    pub name: String,
    /// The address of its connection.
    pub addr: SocketAddr,
    /// Why it was refused.
    pub reason: Refusal,
    /// When it was last refused.
    pub at: Time,
}

#[derive(Debug, Default)]
pub(crate) struct Refusals {
    /// The reason for which this node's own records ban it.
    pub(crate) own_ban: Option<Refusal>,
    /// The latest refusal of this node, unless a member has shown since then that it admits the
    /// node.
    pub(crate) unresolved: Option<LastRefusal>,
    /// Oldest first.
    peers: VecDeque<RefusedPeer>,
}

/// Returns whether the operator has excluded the member, as opposed to a mismatch of two
/// configurations.
pub(crate) fn is_ban(reason: Refusal) -> bool {
    matches!(reason, Refusal::Revoked | Refusal::TokenClosed)
}

impl Refusals {
    /// A bare refusal counts only while it is recent and the node has no live peer.
    pub(crate) fn exclusion(&self, now: Time, live_peers: usize) -> Option<Exclusion> {
        let by_peer = self
            .unresolved
            .filter(|it| live_peers == 0 && now.since(it.at) < MEMORY)
            .map(|it| Exclusion {
                reason: it.reason,
                by: Some(it.by),
            });
        self.own_ban
            .map(|reason| Exclusion { reason, by: None })
            .or(by_peer)
    }

    pub(crate) fn peer_refused(&mut self, name: &str, addr: SocketAddr, reason: Refusal, at: Time) {
        let name: String = name.chars().take(NAME_BYTES_MAX).collect();
        self.peer_admitted(&name);
        if self.peers.len() == PEERS_MAX {
            self.peers.pop_front();
        }
        self.peers.push_back(RefusedPeer {
            name,
            addr,
            reason,
            at,
        });
    }

    pub(crate) fn peer_admitted(&mut self, name: &str) {
        self.peers.retain(|peer| peer.name != name);
    }

    pub(crate) fn recent_peers(&self, now: Time) -> Vec<RefusedPeer> {
        self.peers
            .iter()
            .filter(|peer| now.since(peer.at) < MEMORY)
            .cloned()
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: SocketAddr =
        SocketAddr::new(std::net::IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), 7946);

    #[test]
    fn a_bare_refusal_neither_shuts_out_a_node_that_has_peers_nor_lasts() {
        let soon = Time::ZERO + MEMORY / 2;
        let late = Time::ZERO + MEMORY;
        for (reason, now, live_peers, expected) in [
            (Refusal::Revoked, soon, 3, false),
            (Refusal::Revoked, soon, 0, true),
            (Refusal::TokenClosed, late, 0, false),
            (Refusal::UntrustedOperator, soon, 0, true),
            (Refusal::UntrustedOperator, soon, 1, false),
            (Refusal::OtherLabel, late, 0, false),
        ] {
            let unresolved = Some(LastRefusal {
                by: PEER,
                at: Time::ZERO,
                reason,
            });
            let exclusion = Refusals {
                unresolved,
                ..Refusals::default()
            }
            .exclusion(now, live_peers);
            assert_eq!(
                exclusion.is_some(),
                expected,
                "{reason:?} with {live_peers} peers at {now:?}"
            );
        }
    }

    #[test]
    fn refused_hosts_are_bounded_and_forgotten() {
        let mut refusals = Refusals::default();
        for number in (0..100).chain([99]) {
            refusals.peer_refused(
                &format!("web-{number}"),
                PEER,
                Refusal::TokenClosed,
                Time::ZERO,
            );
        }
        refusals.peer_admitted("web-98");
        let recent = refusals.recent_peers(Time::ZERO);
        assert_eq!((recent.len(), &*recent[0].name), (PEERS_MAX - 1, "web-36"));
        assert_eq!(refusals.recent_peers(Time::ZERO + MEMORY), []);
    }
}
