//! Keeps an automatic reconnection from merging two clusters.
//!
//! Addresses are reassigned, and two installations of the same software often use the same member
//! names, so a node with the expected name at the expected address may still belong to another
//! cluster. A reconnection therefore has three steps:
//!
//! 1. The node pings the member by name over TCP. A peer that remembers the sender, by name and
//!    address, says so in its ack.
//! 2. Any other peer is *inspected*: the node fetches the peer's member list without sending its
//!    own, because a peer merges whatever it receives.
//! 3. The node joins the peer, unless the list shows a different cluster.
//!
//! A visit to a seed starts at the second step. The seed appends the addresses of its own seeds to
//! the list, because two groups that have never met have nothing else in common.
//!
//! A join that the application requests is never checked.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use thane_wire::CollectExt;
use thane_wire::gossip::{Ping, ip_from_bytes};
use thane_wire::serf::{PushPullState, SerfMessage};
use thane_wire::stream::{PushPull, Role};
use thane_wire::wire::{Most, wire};

use super::Node;
use super::anti_entropy::event_history::EventHistory;
use super::anti_entropy::trailer::{self, Trailer};
use super::serf::seeds::PLACES_MAX;
use crate::api::delegate::{Candidate, Veto};
use crate::api::member::{State, Status};
use crate::api::notice::{Level, Subsystem};
use crate::api::output::{ExchangeError, OpId, StreamId};
use crate::context::Context;
use crate::context::packets::Receiver;
use crate::context::streams::{Purpose, Requirement};
use crate::layer::VOTERS_MAX;
use crate::membership::networks;
use crate::node::anti_entropy::raft_log;
use crate::node::cell_guard;
use crate::util::encoded;

/// The payload of a TCP ack whose sender remembers the node that sent the ping. Serf ignores it.
pub(super) const REMEMBERED: &[u8] = &[1];

/// The result of comparing a peer's member list with this node's. The peer's own record is not
/// counted.
#[derive(Debug, Default)]
struct Overlap<'a> {
    /// The number of members that both sides know at the same address.
    shared: usize,
    /// The members that are live on both sides, but at different addresses.
    namesakes: Vec<Candidate<'a>>,
    /// The number of members that are live on the peer's side.
    live: usize,
    /// Whether this node remembers the peer itself, by name and address.
    knows_peer: bool,
    has_peer_left: bool,
    /// The addresses of the peer and of its live members.
    addrs: BTreeSet<SocketAddr>,
}

/// The seeds and the voters of a node that is visited.
#[derive(Debug, Default)]
struct PeerSeeds {
    is_resolving: bool,
    addrs: Vec<String>,
    voters: Vec<String>,
}

wire! {
    struct PeerSeeds { is_resolving, addrs: Most<PLACES_MAX>, voters: Most<VOTERS_MAX> }
}

impl Node {
    /// Continues a reconnection after the node at `peer` has responded to the name `target`.
    pub(super) fn found_by_name(
        &mut self,
        peer: SocketAddr,
        target: &str,
        payload: Option<&[u8]>,
        op: Option<OpId>,
    ) {
        // The search for former members is over, and its other exchanges would only repeat the first.
        let is_superfluous = self.cx.detector_has_peers() && self.cx.defers_state_exchange();
        if let Some(op) = op.filter(|op| is_superfluous && self.rejoin.is_rejoining(*op)) {
            return self.join_exchange_finished(op, peer, Ok(()));
        }
        // A cell's contacts come from the directory. This node need not have met them before.
        let is_contact = op.is_some_and(|op| self.cx.fleet.joins.contains_key(&op));
        let purpose = if !self.cx.guards_reconnects() || is_contact || payload == Some(REMEMBERED) {
            self.cx.join_purpose(op)
        } else {
            Purpose::Inspect {
                required: self.requirement_for(peer, target),
                op,
            }
        };
        self.cx.dial(peer, Receiver::Sender, purpose);
    }

    fn requirement_for(&self, peer: SocketAddr, target: &str) -> Requirement {
        let is_live = self
            .cx
            .table
            .find(target)
            .is_some_and(|id| self.cx.table[id].is_live());
        let listed = self.cx.table.iter().map(|(_, entry)| &entry.name);
        let knows_others = listed
            .chain(self.rejoin.previous_run_names())
            .any(|name| **name != *target && **name != *self.cx.config.name);
        // A seed that restarts without its disk may meet new members before it meets the old ones.
        if is_live || !knows_others || self.seeds.was_joined_through(&self.cx, peer) {
            Requirement::NoNamesakes
        } else {
            Requirement::SharedMember
        }
    }

    /// Joins an inspected peer, unless it belongs to another cluster.
    pub(super) fn inspected(
        &mut self,
        peer: SocketAddr,
        remote: &PushPull,
        required: Requirement,
        op: Option<OpId>,
    ) {
        // Serf members report no seeds.
        let seeds: PeerSeeds = trailer::read(remote, Trailer::Seeds).unwrap_or_default();
        // The cell guard rejects a peer in another cell, and learns from the attempt that the peer
        // has moved there.
        let difference = self
            .difference_from(peer, remote, &seeds, required)
            .filter(|_| cell_guard::veto_for(&self.cx, remote).is_none());
        let Some(difference) = difference else {
            self.cx
                .dial(peer, Receiver::Sender, self.cx.join_purpose(op));
            return;
        };
        if let Some(op) = op.filter(|_| seeds.is_resolving) {
            return self.join_exchange_finished(op, peer, Err(ExchangeError::Resolving));
        }
        let reason = format!("it belongs to another cluster: {difference}");
        let is_visit = op.is_some_and(|op| self.seeds.is_visit(op));
        // A lone seed may be about to join. Until it does, it is listed as a foreign seed.
        if !is_visit || remote.header.nodes > 1 {
            self.cx.counters.reconnects_refused += 1;
        }
        // A visit logs each seed only once.
        if !is_visit {
            self.cx
                .notice(Level::Warn, Subsystem::Serf, "other_cluster", None, || {
                    format!(
                        "not reconnecting to {peer}, because {reason}; if the two clusters should \
                         be one, join that address"
                    )
                });
        }
        if let Some(op) = op {
            self.join_exchange_finished(op, peer, Err(Veto::new(reason).into()));
        }
    }

    /// Describes the evidence that a peer belongs to another cluster, if there is any.
    fn difference_from(
        &self,
        peer: SocketAddr,
        remote: &PushPull,
        seeds: &PeerSeeds,
        required: Requirement,
    ) -> Option<String> {
        let overlap = self.overlap_with(peer, remote);
        // A member that has just moved is a namesake for a moment, and a second reassigned address
        // looks like a shared member. A tie counts as a different cluster, because a reconnection
        // is retried and a merge cannot be undone.
        if let Some(namesake) = overlap
            .namesakes
            .first()
            .filter(|_| overlap.namesakes.len() >= overlap.shared)
        {
            return Some(format!(
                "it knows a different {}, at {}",
                namesake.name, namesake.addr
            ));
        }
        if overlap.shared > 0 {
            return None;
        }
        // A join would refuse these too, but only once both logs have been used.
        let voters = raft_log::active_voters(&self.cx, &self.layers);
        if !voters.is_empty()
            && !seeds.voters.is_empty()
            && !voters.iter().any(|name| seeds.voters.contains(name))
        {
            return Some(format!("it has other voters: {}", seeds.voters.join(", ")));
        }
        let has_no_seeds = seeds.addrs.is_empty() && !seeds.is_resolving;
        let is_seed = self
            .seeds
            .resolved()
            .any(|addr| self.cx.is_own_address(addr));
        let difference = match required {
            Requirement::NoNamesakes | Requirement::Rival => return None,
            Requirement::SharedMember if overlap.live == 0 || is_named_in(&self.cx, remote) => {
                return None;
            }
            Requirement::SharedMember => "this node knows none of its other members",
            Requirement::CommonSeeds { .. } if self.shares_seeds(peer, seeds, &overlap) => {
                return None;
            }
            Requirement::CommonSeeds { has_live_seed }
                if overlap.has_peer_left && (has_live_seed || is_seed) =>
            {
                "it has left this one"
            }
            // The first member of a cluster often has no seeds, and may have restarted without its
            // disk.
            Requirement::CommonSeeds {
                has_live_seed: false,
            } if is_named_in(&self.cx, remote)
                || has_no_seeds && (overlap.live == 0 || overlap.knows_peer) =>
            {
                return None;
            }
            Requirement::CommonSeeds { .. }
                if has_no_seeds && overlap.live == 0 && overlap.knows_peer =>
            {
                return None;
            }
            Requirement::CommonSeeds { .. } if has_no_seeds => {
                "it reports no seeds, and shares no member with this node"
            }
            Requirement::CommonSeeds { .. } => {
                "it has other seeds, and shares no member with this node"
            }
        };
        Some(difference.to_owned())
    }

    /// Whether the seeds of both sides lead to the same cluster.
    ///
    /// A common address inside the peer's cluster is not enough by itself: the other cluster may
    /// have taken that address over from one of this node's seeds.
    fn shares_seeds(&self, peer: SocketAddr, seeds: &PeerSeeds, overlap: &Overlap<'_>) -> bool {
        let theirs: BTreeSet<SocketAddr> = seeds
            .addrs
            .iter()
            .filter_map(|addr| addr.parse().ok())
            .collect_set();
        let (common, only_ours): (Vec<_>, Vec<_>) = self
            .seeds
            .resolved()
            .partition(|addr| theirs.contains(addr));
        // Some lists name all seeds except the node itself.
        let has_all = !common.is_empty() && only_ours.iter().all(|addr| *addr == peer);
        // Another member had this address, so a longer list more likely belongs to another cluster.
        let is_suspicious =
            !overlap.knows_peer && self.knew_address(peer) && theirs.len() > common.len();
        has_all && !is_suspicious
            || common
                .iter()
                .any(|addr| *addr != peer && !overlap.addrs.contains(addr))
    }

    fn knew_address(&self, addr: SocketAddr) -> bool {
        self.rejoin.knew_member_at(addr)
            || self
                .cx
                .table
                .iter()
                .any(|(_, entry)| entry.reached_at() == addr)
    }

    fn overlap_with<'a>(&self, peer: SocketAddr, remote: &'a PushPull) -> Overlap<'a> {
        let mut overlap = Overlap::default();
        let records = remote.nodes().flatten();
        for member in
            records.filter_map(|record| Candidate::recorded(&record, self.cx.config.bind_port))
        {
            let route =
                networks::route(&self.cx.config.networks, member.meta).map(|(_network, addr)| addr);
            let is_at = |addr: SocketAddr| addr == member.addr || Some(addr) == route;
            let is_live = matches!(member.state, State::Alive | State::Suspect);
            overlap
                .addrs
                .extend(route.into_iter().chain([member.addr]).filter(|_| is_live));
            if is_at(peer) {
                let status = self
                    .cx
                    .table
                    .find(member.name)
                    .and_then(|id| self.cx.table[id].status);
                overlap.knows_peer |= self.remembers(member.name, is_at);
                overlap.has_peer_left |= status == Some(Status::Left);
                continue;
            }
            let is_live_here = self
                .cx
                .table
                .find(member.name)
                .is_some_and(|id| self.cx.table[id].is_live());
            overlap.live += usize::from(is_live);
            if self.remembers(member.name, is_at) {
                overlap.shared += 1;
            } else if is_live && is_live_here {
                overlap.namesakes.push(member);
            }
        }
        overlap
    }

    /// Whether the last address that this node has for a member matches. For this node's own name,
    /// the address before the last move matches too.
    fn remembers(&self, name: &str, matches: impl Fn(SocketAddr) -> bool) -> bool {
        match self.cx.table.find(name).map(|id| &self.cx.table[id]) {
            Some(entry) => {
                let former = self
                    .arrival
                    .former_addr()
                    .filter(|_| name == self.cx.config.name);
                [entry.addr(), entry.reached_at()]
                    .into_iter()
                    .chain(former)
                    .any(matches)
            }
            None => self
                .rejoin
                .previous_run_addr(name)
                .into_iter()
                .chain(self.serf.lost.addr_of(name))
                .any(matches),
        }
    }

    /// Whether this node remembers the sender of a TCP ping.
    pub(super) fn remembers_sender(&self, peer: SocketAddr, ping: &Ping<'_>) -> bool {
        // A member with several networks sends no address.
        let source = ip_from_bytes(ping.source_addr)
            .map(|ip| SocketAddr::new(ip.to_canonical(), ping.source_port));
        let matches =
            |addr: SocketAddr| source.map_or(addr.ip() == peer.ip(), |source| addr == source);
        self.cx.guards_reconnects()
            && ping.source_node != self.cx.config.name
            && self.remembers(ping.source_node, matches)
    }

    /// Responds to a visit with this node's members and seeds.
    pub(super) fn answer_visit(&mut self, id: StreamId) {
        let current = self.seeds.refresh(&mut self.cx);
        let addrs = current
            .iter()
            .flatten()
            .map(SocketAddr::to_string)
            .collect();
        let seeds = PeerSeeds {
            is_resolving: current.is_none(),
            addrs,
            voters: raft_log::active_voters(&self.cx, &self.layers),
        };
        let message = self.state_with(
            false,
            EventHistory::EVENTS,
            &trailer::encode(Trailer::Seeds, &seeds),
        );
        self.cx.write_records(id, Role::Acceptor, &message);
    }
}

/// Whether a peer lists this node's name in any status. A state exchange has no address for a
/// member that failed more than a few seconds ago.
fn is_named_in(cx: &Context, remote: &PushPull) -> bool {
    let Ok(SerfMessage::PushPull(state)) = SerfMessage::decode(&remote.user_state) else {
        return false;
    };
    state
        .status_ltimes
        .iter()
        .any(|(name, _)| *name == cx.config.name)
}

/// Whether a state exchange is an inspection, which must not count as contact with a cluster.
pub(super) fn is_inspection(cx: &Context, remote: &PushPull) -> bool {
    cx.guards_reconnects() && remote.header.nodes == 0 && remote.user_state == empty_serf_state()
}

/// Encodes the request of an inspection: a state exchange without members. Serf's part
/// distinguishes it from the survey of a cell, to which a member responds with only its own record.
/// A visit sets the join flag.
pub(super) fn inspection(required: Requirement) -> Vec<u8> {
    let is_visit = matches!(required, Requirement::CommonSeeds { .. });
    encoded(|out| PushPull::encode(is_visit, 0, &[], &empty_serf_state(), out))
}

fn empty_serf_state() -> Vec<u8> {
    encoded(|out| SerfMessage::PushPull(PushPullState::default()).encode(out))
}
