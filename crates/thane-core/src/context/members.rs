//! Status changes of members, and their events.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use thane_wire::CollectExt;
use thane_wire::gossip::{NodeState, ip_from_bytes};
use thane_wire::serf::{Leave, SerfMessage};

use super::Context;
use super::queues::frame;
use super::recent_intents::IntentKind;
use crate::api::event::{Cause, Event};
use crate::api::member::{State, Status};
use crate::gossip::broadcast_queue::Message;
use crate::membership::capabilities::Capabilities;
use crate::membership::entry::Entry;
use crate::util::member_id::MemberId;

impl Context {
    /// Decides at random whether this node acts on a report about a member, so that about `wanted`
    /// nodes do, not counting that member and its accuser.
    pub(crate) fn volunteers(&mut self, wanted: f64) -> bool {
        let others = self.table.live().saturating_sub(2).max(1);
        self.rng.unit() < wanted / others as f64
    }

    /// Whether a member with these version bytes (at least six) is compatible with this node.
    /// (memberlist: `state.go`, verifyProtocol, for one pair.)
    pub(crate) fn versions_fit(&self, theirs: &[u8]) -> bool {
        let ours = self.config.version_bytes();
        let fits = |min: u8, max: u8, current: u8| min <= current && current <= max;
        theirs[0] > 0
            && fits(theirs[0], theirs[1], theirs[2])
            && fits(theirs[0], theirs[1], ours[2])
            && fits(ours[0], ours[1], theirs[2])
            && fits(theirs[3], theirs[4], theirs[5])
            && fits(theirs[3], theirs[4], ours[5])
            && fits(ours[3], ours[4], theirs[5])
    }

    pub(crate) fn port_of(&self, port: u16) -> u16 {
        if port == 0 {
            self.config.bind_port
        } else {
            port
        }
    }

    /// The address in a record of a state exchange, in the canonical form that the table uses.
    pub(crate) fn address_in(&self, record: &NodeState<'_>) -> Option<SocketAddr> {
        let ip = ip_from_bytes(record.addr)?.to_canonical();
        Some(SocketAddr::new(ip, self.port_of(record.port)))
    }

    // ---- hooks from the detector ----

    /// Handles a member that the detector found alive after it was dead, left or unknown.
    pub(crate) fn member_joined(&mut self, id: MemberId, cause: Cause) {
        let now = self.now;
        let flap = self.config.flap_timeout;
        let entry = &self.table[id];
        let mut status = Status::Alive;
        match entry.status {
            None => {
                if let Some(intent) = self.recent_intents.get(&entry.name) {
                    if intent.kind == IntentKind::Leave {
                        status = Status::Leaving;
                    }
                    let ltime = intent.ltime;
                    self.table[id].status_ltime = ltime;
                } else {
                    self.table[id].status_ltime = 0;
                }
            }
            Some(Status::Failed) if now.since(entry.gone_since()) < flap => {
                self.counters.member_flaps += 1;
            }
            Some(_) => {}
        }
        self.set_status(id, Some(status));
        self.record(id, &cause);
        self.emit(id, Event::Joined, cause);
    }

    /// Handles a member that was declared dead or sent a leave message. Its leave intent determines
    /// whether it has failed or left.
    ///
    /// Differs from Serf: only a leaving member sends a leave message, so that counts as a leave
    /// even before the intent arrives. Serf reports a failure first, and a leave once the intent
    /// arrives.
    pub(crate) fn member_gone(&mut self, id: MemberId, cause: Cause) {
        let sent_leave = matches!(cause, Cause::SaidGoodbye { .. });
        match self.table[id].status {
            Some(Status::Leaving) => self.member_left(id, cause),
            Some(Status::Alive) if sent_leave => self.member_left(id, cause),
            Some(Status::Alive) => {
                self.set_status(id, Some(Status::Failed));
                self.record(id, &cause);
                self.emit(id, Event::Failed, cause);
            }
            Some(Status::Left | Status::Failed) | None => self.record(id, &cause),
        }
        self.gone.push(self.table[id].name.clone());
    }

    pub(crate) fn member_left(&mut self, id: MemberId, cause: Cause) {
        self.counters.member_leaves += 1;
        self.set_status(id, Some(Status::Left));
        self.record(id, &cause);
        self.emit(id, Event::Left, cause);
    }

    /// Returns the leave intent to send with a member's leave message, framed as a packet part.
    /// Returns `None` if the name is so long that it would crowd out other messages, or if the
    /// member is being pruned, since the original intent must then reach every member.
    pub(crate) fn leave_intent_held(&self, id: MemberId) -> Option<Arc<Message>> {
        let entry = &self.table[id];
        if self.awaiting_prune.contains(&entry.name) {
            return None;
        }
        let mut message = Vec::new();
        SerfMessage::Leave(Leave {
            ltime: entry.status_ltime,
            node: &entry.name,
            prune: false,
        })
        .encode(&mut message);
        let framed = Some(frame(&message)).filter(|intent| intent.len() <= self.packet_room() / 8);
        framed.map(|intent| self.shared(None, &intent))
    }

    pub(crate) fn member_updated(&mut self, id: MemberId, cause: Cause) {
        self.emit(id, Event::Updated, cause);
    }

    /// Returns whether another member is alive in Serf's view. If not, there is no need to wait for
    /// broadcasts.
    pub(crate) fn has_peers(&self) -> bool {
        let own_is_alive = self.table[self.own].status == Some(Status::Alive);
        self.table.status_alive() > usize::from(own_is_alive)
    }

    /// Returns whether another member is alive or suspect in the detector's view.
    pub(crate) fn detector_has_peers(&self) -> bool {
        let own_is_live = matches!(self.table[self.own].state, State::Alive | State::Suspect);
        self.table.live() > usize::from(own_is_live)
    }

    pub(crate) fn guards_reconnects(&self) -> bool {
        self.config.abilities.has(Capabilities::RECONNECT_GUARD)
    }

    /// Whether this is an address of this node, on any network.
    pub(crate) fn is_own_address(&self, addr: SocketAddr) -> bool {
        addr == self.config.advertise
            || self
                .config
                .networks
                .iter()
                .any(|network| network.addr == addr)
    }

    /// The address that this node announces.
    pub(crate) fn own_addr(&self) -> SocketAddr {
        self.table[self.own].addr()
    }

    /// Whether there is a member of this name, in any status.
    pub(crate) fn is_listed(&self, name: &str) -> bool {
        self.table
            .find(name)
            .is_some_and(|id| self.table[id].status.is_some())
    }

    /// The currently live members, including this node.
    pub(crate) fn live_members(&self) -> impl Iterator<Item = (MemberId, &Entry)> {
        let alive = |status| matches!(status, Some(Status::Alive | Status::Leaving));
        self.table
            .iter()
            .filter(move |(_, entry)| entry.is_live() && alive(entry.status))
    }

    /// The names of the live members.
    pub(crate) fn live_names(&self) -> BTreeSet<Arc<str>> {
        self.live_members()
            .map(|(_, entry)| entry.name.clone())
            .collect_set()
    }
}
