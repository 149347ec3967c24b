//! This node's own announcements, and its refutation of accusations.
//!
//! Source: memberlist `state.go` (refute).

use std::net::SocketAddr;

use thane_wire::gossip::Report;
use thane_wire::packet::Checksum;

use super::membership::encode_alive;
use crate::api::event::{Cause, Path};
use crate::api::member::State;
use crate::api::notice::{Level, Subsystem};
use crate::api::output::OpId;
use crate::context::Context;
use crate::context::packets::Receiver;
use crate::membership::identity::Announced;
use crate::node::detector::FailureDetector;
use crate::util::member_id::MemberId;

/// Maximum unsigned incarnation that this node refutes if identities are required. Its name may
/// have been used without an identity before, so some unsigned claims are genuine. The limit keeps
/// a false claim from using up the billions of incarnations that this node needs for later
/// refutations.
const UNSIGNED_INCARNATION_MAX: u32 = 1 << 24;

impl FailureDetector {
    /// Announces this node with the next incarnation, at startup and whenever its tags change.
    pub(in crate::node) fn announce_self(
        &mut self,
        cx: &mut Context,
        cause: Cause,
        op: Option<OpId>,
    ) {
        self.own_incarnation = self.own_incarnation.saturating_add(1);
        let own = cx.own;
        let entry = &cx.table[own];
        let before = entry.state;
        let name = entry.name.clone();
        let ip = entry.ip;
        let port = entry.port;
        let changed = entry.meta != self.own_meta;
        let versions = cx.config.version_bytes();
        let abilities = cx.config.abilities;
        let meta = &self.own_meta;
        cx.table.identify(
            own,
            &Announced {
                name: &name,
                ip,
                port,
                meta,
                versions,
                abilities,
            },
        );
        cx.table[own].incarnation = self.own_incarnation;
        cx.sign_announcement();
        let versions = cx.announced_versions(own);
        Self::broadcast_alive(cx, own, &versions, op);
        cx.spread_at_once();
        if before == State::Alive {
            if changed {
                cx.member_updated(own, cause);
            }
        } else {
            cx.table.set_state(own, State::Alive, cx.now);
            cx.member_joined(own, cause);
        }
    }

    /// Announces the local node again, with the next incarnation.
    pub(in crate::node) fn announce_update(&mut self, cx: &mut Context, op: Option<OpId>) {
        let incarnation = self.own_incarnation.saturating_add(1);
        self.announce_self(
            cx,
            Cause::Announced {
                incarnation,
                via: Path::Local,
            },
            op,
        );
    }

    /// Refutes a false claim about this node by announcing a higher incarnation.
    pub(super) fn refute(
        &mut self,
        cx: &mut Context,
        accused: u32,
        what: &str,
        by: Option<&str>,
        via: Path,
    ) {
        let what = by.map_or_else(|| what.to_owned(), |by| format!("{what} by {by}"));
        cx.counters.refutations += 1;
        let before = self.own_incarnation;
        self.own_incarnation = before.max(accused).saturating_add(1);
        if self.own_incarnation == before || accused == u32::MAX {
            // Incarnations are exhausted, so this node can no longer refute.
            cx.notice(
                Level::Error,
                Subsystem::Memberlist,
                "incarnation_exhausted",
                None,
                || {
                    format!(
                        "cannot refute {what}: incarnation {accused} is the maximum; restart under \
                     another name"
                    )
                },
            );
        }
        cx.table[cx.own].incarnation = self.own_incarnation;
        cx.awareness.apply(1);
        let from = match via {
            Path::Packet(addr) | Path::PushPull(addr) => addr.to_string(),
            Path::Local => "ourselves".into(),
        };
        let incarnation = self.own_incarnation;
        cx.notice(Level::Warn, Subsystem::Memberlist, "refuted", None, || {
            format!("refuting {what} (received from {from}) with incarnation {incarnation}")
        });
        let by = by.map(|by| cx.table.intern(by));
        cx.record(
            cx.own,
            &Cause::Refuted {
                by: by.clone(),
                incarnation: accused,
                via,
            },
        );
        self.spread_incarnation(cx);
        if let Path::Packet(from) = via
            && by.is_some_and(|by| Self::is_considered_dead(cx, &by))
        {
            // The accuser is considered dead here, so it does not receive this node's gossip.
            let message = encode_alive(&cx.table[cx.own], &cx.announced_versions(cx.own));
            cx.send(from, Receiver::Sender, Checksum::Omit, &[message]);
        }
    }

    fn spread_incarnation(&self, cx: &mut Context) {
        cx.table[cx.own].incarnation = self.own_incarnation;
        cx.sign_announcement();
        let versions = cx.announced_versions(cx.own);
        Self::broadcast_alive(cx, cx.own, &versions, None);
        cx.spread_at_once();
    }

    /// Refutes an unreachable mark. The sender always gets the announcement directly, since it may
    /// have missed an earlier refutation.
    pub(super) fn refute_mark(&mut self, cx: &mut Context, from: SocketAddr, mark: &Report<'_>) {
        if self.sent_leave || self.is_unannounced() {
            return;
        }
        if mark.incarnation >= self.own_incarnation && mark.from == mark.node {
            // The previous run announced its shutdown, which says nothing about this run's health.
            self.own_incarnation = mark.incarnation.saturating_add(1);
            self.spread_incarnation(cx);
        } else if mark.incarnation >= self.own_incarnation {
            self.refute(
                cx,
                mark.incarnation,
                "an unreachable mark",
                Some(mark.from),
                Path::Packet(from),
            );
        }
        Self::repeat_announcement(cx, from);
    }

    /// Sends this node's announcement to the sender of a packet. On a slow line, gossip has to do.
    fn repeat_announcement(cx: &mut Context, to: SocketAddr) {
        if !cx.must_save_gossip() {
            let message = encode_alive(&cx.table[cx.own], &cx.announced_versions(cx.own));
            cx.count_gossip(message.len());
            cx.send(to, Receiver::Sender, Checksum::Omit, &[message]);
        }
    }

    /// Repeats this node's announcement to a member that accuses an earlier incarnation.
    ///
    /// A member can miss every copy of an announcement while it is cut off or, after a restart,
    /// lacks its keys. It would then declare this node failed, and learn better only from a state
    /// exchange.
    pub(super) fn correct_outdated_accusation(
        &self,
        cx: &mut Context,
        accused: MemberId,
        accuser: &str,
        via: Path,
    ) {
        let is_running = !self.sent_leave && !self.is_unannounced();
        if let Path::Packet(from) = via
            && accused == cx.own
            && is_running
            && (cx.sender().is_some() || cx.observes() && Self::is_address_of(cx, accuser, from))
        {
            Self::repeat_announcement(cx, from);
        }
    }

    fn is_considered_dead(cx: &Context, name: &str) -> bool {
        cx.table
            .find(name)
            .is_some_and(|id| cx.table[id].state == State::Dead)
    }

    /// Returns whether this node would refute a statement about itself with this incarnation.
    pub(in crate::node) fn may_refute(&self, incarnation: u32) -> bool {
        incarnation
            <= self
                .own_incarnation
                .max(self.signed_incarnation)
                .max(UNSIGNED_INCARNATION_MAX)
    }

    /// Returns whether identities are required, and the member is not known to have reached this
    /// incarnation.
    pub(super) fn is_unannounced_incarnation(
        &self,
        cx: &Context,
        id: MemberId,
        incarnation: u32,
    ) -> bool {
        let is_known = if id == cx.own {
            self.may_refute(incarnation)
        } else {
            incarnation <= cx.table[id].incarnation
        };
        !is_known && cx.requires_identities()
    }

    pub(super) fn ignore_accusation(cx: &mut Context, name: &str, incarnation: u32) {
        cx.count_identity(|counters| &mut counters.accusations_ignored);
        // Gossip often delivers an accusation ahead of the announcement that it refers to.
        cx.notice(Level::Debug, Subsystem::Memberlist, "accusation_ignored", None, || {
            format!("ignored an accusation of {name}: it has not announced incarnation {incarnation}")
        });
    }
}
