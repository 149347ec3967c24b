//! Members whose release is [too old](crate::Capabilities::is_outdated) to exchange data with.
//!
//! Such a member stays a member, and counts as a replica that cannot be reached, so an unfinished
//! upgrade looks like a partition. It does not know that, and keeps sending. Its data is recognized
//! by the sender's name if a message has one, and otherwise by its address.

use std::net::SocketAddr;

use super::Context;
use crate::api::notice::{Level, Subsystem};
use crate::membership::capabilities::OUTDATED_REMEDY;

impl Context {
    #[cfg(feature = "layers")]
    pub(crate) fn is_outdated(&self, name: &str) -> bool {
        self.table.outdated().any(|entry| *entry.name == *name)
    }

    /// Whether an outdated member sends its packets from this address.
    pub(crate) fn is_outdated_address(&self, addr: SocketAddr) -> bool {
        let mut outdated = self.table.outdated();
        outdated.any(|entry| [entry.addr(), entry.reached_at()].contains(&addr))
    }

    /// Whether a connection from this address may be an outdated member's. Its port says nothing.
    pub(crate) fn may_be_outdated(&self, peer: SocketAddr) -> bool {
        let mut outdated = self.table.outdated();
        outdated.any(|entry| entry.reached_at().ip() == peer.ip())
    }

    /// Like [`Context::may_be_outdated`], but only if no other replica shares that machine.
    pub(crate) fn must_be_outdated(&self, peer: SocketAddr) -> bool {
        let mut neighbors = self
            .live_members()
            .filter(|(_, entry)| entry.reached_at().ip() == peer.ip());
        self.may_be_outdated(peer) && neighbors.all(|(_, entry)| entry.abilities.is_outdated())
    }

    /// Logs the outdated members that have appeared since the last call.
    pub(crate) fn report_outdated(&mut self) {
        for name in self.table.take_newly_outdated() {
            let member = Some(name.clone());
            self.notice(
                Level::Warn,
                Subsystem::Serf,
                "release_too_old",
                member,
                || {
                    format!(
                        "{name} runs a release before 0.1.4, so this member exchanges no data with \
                     it; {OUTDATED_REMEDY}"
                    )
                },
            );
        }
    }
}
