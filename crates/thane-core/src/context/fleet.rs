//! State that the node shares with the cells layer.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use super::Context;
use super::streams::Purpose;
use crate::api::output::{OpId, StreamId};
use crate::membership::cell;
use crate::membership::entry::Entry;
use crate::snapshot::Peer;
use crate::util::time::Time;

/// Unused without a cell.
#[derive(Debug, Default)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "the flags are independent of each other"
)]
pub(crate) struct Fleet {
    /// Gossip from unknown addresses is ignored until this time, because another cell may still
    /// list this address.
    pub(crate) quarantine_until: Time,
    /// Whether the current packet is quarantined, in which case replies carry no gossip.
    pub(crate) withholds_gossip: bool,
    /// The sender of the last quarantined packet.
    pub(crate) last_stranger: Option<SocketAddr>,
    /// Whether a seed or a join has led to another cell in the fleet.
    pub(crate) has_met_other_cell: bool,
    /// Whether the other cell that this node has met has responded to the request for the local
    /// cell's contacts.
    pub(crate) has_looked_up_cell: bool,
    /// Whether the local cell's summary counts members that this node has not found through the
    /// cell's contacts, but that may still appear.
    pub(crate) expects_members: bool,
    /// Whether this member has found or created its cell, and has the directory.
    pub(crate) is_placed: bool,
    /// Whether this member knows of another cell, or has given other cells enough time to contact
    /// it.
    pub(crate) has_listened: bool,
    /// Whether a leave has to wait, because the other cells have not learned yet that this cell is
    /// closed.
    pub(crate) is_closing_cell: bool,
    /// Requests from the layer, which the node carries out at the end of the input.
    pub(crate) layer_requests: Vec<LayerRequest>,
    /// The joins in progress for [`LayerRequest::Join`], each with its targets.
    pub(crate) joins: BTreeMap<OpId, Vec<Peer>>,
    /// When the latest join in `joins` was requested.
    pub(crate) last_join: Time,
    /// A digest of the operator records, which subscribed cells compare.
    pub(crate) records_digest: u64,
    /// Whether this member has a working subscription at another cell.
    pub(crate) has_subscription: bool,
    /// Since when none of this member's subscriptions has worked, once that counts as an outage.
    pub(crate) lost_since: Option<Time>,
    /// The stream that failed last, and why.
    pub(crate) last_fault: Option<(StreamId, StreamFault)>,
}

/// Why a stream failed, ordered from the least to the most informative.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum StreamFault {
    Silent,
    Broken,
    PortClosed,
    WrongKey,
    IdentityRefused,
}

#[derive(Debug)]
pub(crate) enum LayerRequest {
    /// Join these members, if they are still at their addresses.
    Join(Vec<Peer>, History),
    /// Join the member at this address, if it is in the local cell.
    JoinStranger(SocketAddr),
    /// Exchange state with a random member.
    Exchange,
}

/// How a member that is alone treats the user events of the members that it joins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum History {
    Skip,
    Deliver,
}

impl Context {
    /// The first exchange of a join or a reconnect.
    pub(crate) fn join_purpose(&self, op: Option<OpId>) -> Purpose {
        match self.config.cell {
            Some(_) => Purpose::Survey { joins: true, op },
            None => Purpose::PushPull { join: true, op },
        }
    }

    /// Whether this member relies on gateways to connect to other cells.
    pub(crate) fn is_behind_gateways(&self) -> bool {
        self.config.cell.as_ref().is_some_and(|own| !own.is_gateway)
            && self
                .live_with_cell()
                .any(|entry| cell::is_gateway(&entry.meta))
    }

    /// The live members that run the cells layer.
    pub(crate) fn live_with_cell(&self) -> impl Iterator<Item = &Entry> {
        self.live_members()
            .map(|(_, entry)| entry)
            .filter(|entry| entry.abilities.shares_layer(cell::LAYER))
    }

    /// Starts or extends the quarantine. It lasts as long as other members take to declare a member
    /// dead and then stop gossiping to it.
    pub(crate) fn quarantine(&mut self) {
        if self.config.cell.is_some() {
            self.fleet.quarantine_until = self.now + self.config.gossip_to_the_dead_time * 2;
        }
    }
}

impl Fleet {
    /// Returns whether a join requested by the cells layer is pending.
    pub(crate) fn is_joining(&self) -> bool {
        !self.joins.is_empty()
            || self.layer_requests.iter().any(|request| {
                matches!(
                    request,
                    LayerRequest::Join(..) | LayerRequest::JoinStranger(_)
                )
            })
    }
}
