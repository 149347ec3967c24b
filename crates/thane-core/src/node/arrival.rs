//! This node's arrival at an address, at startup or while it runs.
//!
//! The address may have belonged to a member of another cluster, possibly under the same name. That
//! cluster keeps sending gossip and reconnection attempts to the address, and this node must not
//! mistake them for its own cluster's.

use std::net::SocketAddr;
use std::time::Duration;

use super::Node;
use super::detector::claims::Holder;
use crate::api::notice::{Level, Subsystem};
use crate::context::Context;
use crate::context::search::Attempt;
use crate::node::detector::FailureDetector;
use crate::util::time::Time;

/// Maximum time after startup for which a node that is contacting its seeds ignores unknown peers.
const SEEDS_FIRST: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(super) struct Arrival {
    started: Time,
    /// The address that this node had before, in this run or the previous one.
    former_addr: Option<SocketAddr>,
    /// Whether this node has moved, and no other member has confirmed the new address since.
    is_unlisted: bool,
}

impl Arrival {
    pub(super) fn new(started: Time) -> Self {
        Self {
            started,
            former_addr: None,
            is_unlisted: false,
        }
    }

    pub(super) fn former_addr(&self) -> Option<SocketAddr> {
        self.former_addr
    }

    /// Records that another member has received this node's address.
    pub(super) fn listed(&mut self) {
        self.is_unlisted = false;
    }
}

impl Node {
    /// Announces that this node now has a different address. Networks that used the old address
    /// change with it. Other members see a leave that is immediately followed by a join. An invalid
    /// address is logged and ignored.
    pub fn handle_address_changed(&mut self, now: Time, addr: SocketAddr) {
        self.advance(now);
        if addr != self.cx.config.advertise && !self.detector.sent_leave {
            self.change_address(addr);
        }
        self.settle();
    }

    fn change_address(&mut self, addr: SocketAddr) {
        let mut config = self.cx.config.clone();
        let former = std::mem::replace(&mut config.advertise, addr);
        for network in config
            .networks
            .iter_mut()
            .filter(|network| network.addr == former)
        {
            network.addr = addr;
        }
        if let Some(error) = config.validate().err().into_iter().flatten().next() {
            return self.cx.notice(
                Level::Error,
                Subsystem::Serf,
                "address_invalid",
                None,
                || format!("cannot advertise {addr} instead of {former}: {error}"),
            );
        }
        let own = &self.cx.table[self.cx.own];
        let holder = Holder::new(
            own.addr(),
            own.incarnation,
            (!own.meta.is_empty()).then_some(&own.meta[..]),
        );
        self.detector.own_meta = config.encode_meta(&config.tags).into();
        self.cx.config = config;
        self.cx.counters.address_changes += 1;
        self.detector.announce_move(&mut self.cx, holder);
        self.arrival
            .moved_from(&mut self.cx, &mut self.detector, former);
        // The other members were unreachable while this node had no address, and they retry only
        // its old one.
        self.rejoin_failed_members();
    }
}

impl Arrival {
    /// Records that this node had a different address until now.
    pub(super) fn moved_from(
        &mut self,
        cx: &mut Context,
        detector: &mut FailureDetector,
        former: SocketAddr,
    ) {
        self.former_addr = Some(former);
        self.is_unlisted = true;
        // A cell's members find each other through the directory, so a peer that this node does not
        // know is expected.
        if cx.config.cell.is_none() {
            detector.last_misdirected_ping = Some(cx.now);
        }
    }

    /// Whether this node is alone, but should not let an unknown peer reconnect to it. The peer
    /// would take it for a restarted member that knows no one. If this node has moved, its own
    /// cluster does not have this address yet. If it has just started, its seeds are about to show
    /// which cluster it belongs to.
    pub(super) fn avoids_strangers(&self, cx: &Context) -> bool {
        let awaits_seeds = matches!(cx.search.seeds, Attempt::Pending { .. })
            && cx.now.since(self.started) < SEEDS_FIRST;
        cx.guards_reconnects()
            && cx.config.cell.is_none()
            && !cx.detector_has_peers()
            && (self.is_unlisted || awaits_seeds)
    }
}
