//! Telling members directly that they are accused, so that they can refute.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use thane_wire::gossip::{Dead, Suspect};

use crate::api::member::{State, Status};
use crate::context::Context;
use crate::context::slow_lines::is_slow;
use crate::membership::capabilities::Capabilities;
use crate::node::detector::FailureDetector;
use crate::util::member_id::MemberId;

/// Maximum number of members notified of an accusation per probe interval (see `remind`).
pub(in crate::node) const REMINDED_MAX: usize = 1024;

/// Maximum number of suspects that receive their accusation again per probe interval.
const SUSPECTS_REMINDED_MAX: usize = 8;

/// Number of probe intervals after which every member repeats an accusation, and not only the
/// accusers.
const LINGERING_INTERVALS: u32 = 3;

impl FailureDetector {
    /// Responds to a stale announcement from a member that this node considers suspect, dead or
    /// left. Either the announcement is a late copy from the member's previous run, or the member
    /// has restarted and is unaware of its state. The member is notified directly at its announced
    /// address, so that it can refute. Otherwise this node would list a restarted member as failed
    /// until the next state exchange with it.
    pub(super) fn remind(&mut self, cx: &mut Context, id: MemberId, ip: IpAddr, port: u16) {
        if cx.table[id].state == State::Alive || !self.may_remind(cx, id) {
            return;
        }
        let announced = SocketAddr::new(ip.to_canonical(), cx.port_of(port));
        let entry = &cx.table[id];
        let to = if announced == entry.addr() {
            entry.reached_at()
        } else {
            announced
        };
        if entry.state == State::Forgotten && entry.status == Some(Status::Failed) {
            // State exchanges no longer list the member, and it may be unreachable from here. If it
            // is alive, other members forward the accusation to it.
            let name = entry.name.clone();
            let from = cx.own_name();
            let suspect = Suspect {
                incarnation: entry.incarnation,
                node: &name,
                from: &from,
            };
            Self::gossip_suspect(cx, id, &suspect);
        }
        Self::send_accusation(cx, id, to);
    }

    /// Notifies the failed member at this address, if there is one, because it is evidently alive.
    pub(in crate::node) fn remind_failed_sender(&mut self, cx: &mut Context, from: SocketAddr) {
        let sender = cx.table.failed().iter().copied().find(|id| {
            let entry = &cx.table[*id];
            entry.reached_at() == from && !entry.is_live() && !cx.is_from_another(&entry.name)
        });
        if let Some(id) = sender
            && cx.observes()
            && self.may_remind(cx, id)
        {
            Self::send_accusation(cx, id, from);
        }
    }

    /// Like [`Self::remind_failed_sender`], for a member that no packet would reach.
    pub(in crate::node) fn rejoin_without_udp(&mut self, cx: &mut Context, name: &str) {
        if let Some(id) = cx.table.find(name)
            && cx.table[id].state == State::Dead
            && cx.table[id].status == Some(Status::Failed)
            && cx.table[id].abilities.has(Capabilities::NO_UDP)
            && self.may_remind(cx, id)
        {
            cx.rejoin(id, cx.config.tcp_timeout);
        }
    }

    /// Notifies a member that this node considers it suspect, dead or left.
    pub(in crate::node) fn send_accusation(cx: &mut Context, id: MemberId, to: SocketAddr) {
        let entry = &cx.table[id];
        let from = &cx.table[cx.own].name;
        let incarnation = entry.incarnation;
        let node = &*entry.name;
        let mut message = Vec::new();
        if entry.state == State::Suspect {
            Suspect {
                incarnation,
                node,
                from,
            }
            .encode(&mut message);
        } else {
            Dead {
                incarnation,
                node,
                from,
            }
            .encode(&mut message);
        }
        cx.send_to_member(id, to, &[message]);
    }

    /// Repeats accusations directly to the accused.
    ///
    /// Gossip sends an accusation only a few times, and an outage can swallow all of them, or the
    /// refutation. The suspicion then lingers for up to half a minute. A confirmation shortens its
    /// timeout as measured from its start, so the suspect's next brief stall would make it expire
    /// immediately.
    pub(super) fn remind_suspects(cx: &mut Context) {
        if cx.table.suspect() == 0 || cx.held.is_some() {
            return;
        }
        let own = cx.own_name();
        let lingering = cx.config.probe_interval * LINGERING_INTERVALS;
        let suspects = cx
            .table
            .choose(&mut cx.rng, SUSPECTS_REMINDED_MAX, |_, entry| {
                entry.suspicion().is_some_and(|it| {
                    // A reminder from every member would fill a slow line.
                    let lingers = cx.now.since(it.since()) >= lingering && !is_slow(entry);
                    it.accusers().contains(&own) || lingers
                })
            });
        for id in suspects {
            Self::send_accusation(cx, id, cx.table[id].reached_at());
        }
    }

    /// Rate-limits work that peers can trigger at will: once per member per interval, for a bounded
    /// number of members.
    pub(super) fn may_remind(&mut self, cx: &mut Context, id: MemberId) -> bool {
        let now = cx.now;
        let interval = cx.config.probe_interval.max(Duration::from_secs(1));
        self.reminded.retain(|_, at| now.since(*at) < interval);
        if self.reminded.contains_key(&id) || self.reminded.len() >= REMINDED_MAX {
            return false;
        }
        self.reminded.insert(id, now);
        true
    }
}
