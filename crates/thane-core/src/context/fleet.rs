//! The state that the node shares with its layer of cells.

use super::Context;
use super::streams::Purpose;
use crate::capabilities::Capabilities;
use crate::cell;
use crate::entry::Entry;
use crate::output::OpId;
use crate::snapshot::Peer;
use crate::time::Time;

/// Unused without a cell.
#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent of each other")]
pub(crate) struct Fleet {
    /// Until then gossip from unknown addresses is ignored: another cell may still list this address.
    pub(crate) quarantine_until: Time,
    /// The packet that is being handled falls under the quarantine, so replies carry no gossip.
    pub(crate) withholds_gossip: bool,
    /// A seed or a join has led to another cell of the fleet.
    pub(crate) has_met_other_cell: bool,
    /// That cell has responded to the request for the contacts of the local cell.
    pub(crate) has_looked_up_cell: bool,
    /// This member has found or founded its cell, and has the directory.
    pub(crate) is_placed: bool,
    /// Requests of the layer, which the node carries out at the end of the input.
    pub(crate) errands: Vec<Errand>,
    /// The running join of an [`Errand::Join`].
    pub(crate) joining: Option<OpId>,
}

#[derive(Debug)]
pub(crate) enum Errand {
    /// Join these members, if they still have their addresses.
    Join(Vec<Peer>),
    /// Exchange state with a random member.
    Exchange,
}

impl Context {
    /// The first exchange of a join or a reconnect.
    pub(crate) fn join_purpose(&self, op: Option<OpId>) -> Purpose {
        match self.config.cell {
            Some(_) => Purpose::Survey { joins: true, op },
            None => Purpose::PushPull { join: true, op },
        }
    }

    /// Whether other members connect to other cells on behalf of this one.
    pub(crate) fn is_behind_gateways(&self) -> bool {
        self.config.cell.as_ref().is_some_and(|own| !own.is_gateway)
            && self.live_with_cell().any(|entry| cell::is_gateway(&entry.meta))
    }

    /// The live members that run the layer of cells.
    pub(crate) fn live_with_cell(&self) -> impl Iterator<Item = &Entry> {
        self.live_members()
            .map(|(_, entry)| entry)
            .filter(|entry| entry.abilities.has(Capabilities::layer(cell::LAYER)))
    }

    /// Begins or extends the quarantine: for as long as others take to give up a member, and gossip to it afterwards.
    pub(crate) fn quarantine(&mut self) {
        if self.config.cell.is_some() {
            self.fleet.quarantine_until = self.now + self.config.gossip_to_the_dead_time * 2;
        }
    }
}

impl Fleet {
    /// Whether a join that the layer of cells has requested is pending.
    pub(crate) fn is_joining(&self) -> bool {
        self.joining.is_some() || self.errands.iter().any(|errand| matches!(errand, Errand::Join(_)))
    }
}
