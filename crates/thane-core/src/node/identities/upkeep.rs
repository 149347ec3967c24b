//! Handshakes in the background, so that packets rarely wait for keys, and the removal of state
//! that is no longer needed.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use crate::api::event::Path;
use crate::api::member::Status;
use crate::context::identities::keys::KeyPair;
use crate::context::identities::transport::{HANDSHAKES_MAX, Transport};
use crate::context::packets::Receiver;
use crate::context::streams::Purpose;
use crate::context::{Context, LifeState};
use crate::node::Node;
use crate::node::detector::FailureDetector;
use crate::node::identities::Gatekeeper;
use crate::timers::Timer;
use crate::util::member_id::MEMBERS_MAX;

/// Time between two background handshakes.
const GREETING_GAP: Duration = Duration::from_millis(20);
/// Maximum number of recent handshakes in progress at which the next one starts. Slow peers thus
/// slow down the rest.
const CONCURRENT_GREETINGS_MAX: usize = 2;
/// The number of probe intervals after another member's join during which only one handshake starts
/// per interval.
const QUIET_INTERVALS: u32 = 2;
/// The number of probe intervals after a crowd without background handshakes, since other members
/// may still be completing their lists.
const CROWD_INTERVALS: u32 = 5;
/// Time between two passes over all members.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(60);
/// The age at which datagram keys are replaced. Stolen keys then open about a day of traffic, and each
/// pair of members needs only one handshake a day.
const KEYS_RENEWED: Duration = Duration::from_hours(24);
/// The age at which they are dropped even without a replacement. The extra hour lets a failed handshake
/// be retried while the old keys still carry probes.
const KEYS_EXPIRED: Duration = Duration::from_hours(25);
/// Minimum time between two state exchanges for missing signatures. One exchange usually brings all
/// of the signatures.
const REPAIR_GAP: Duration = Duration::from_secs(1);
/// Minimum age of a member's keys before a packet with an unknown key causes them to be replaced.
/// Such a packet is unauthenticated, and may simply be late.
const SUSPECT_KEYS_AGE: Duration = Duration::from_secs(2);

impl Node {
    pub(in crate::node) fn identity_upkeep(&mut self) {
        schedule_upkeep(&mut self.cx);
        self.release_held_announcements();
        let (Some(identities), table, now) = (&mut self.cx.identities, &self.cx.table, self.cx.now)
        else {
            return;
        };
        identities.is_starting = false;
        let proofs = identities.proofs.len();
        identities
            .proofs
            .retain(|name, _| table.find(name).is_some());
        identities.revision += u64::from(identities.proofs.len() < proofs);
        // A busy member may have closed a stream before its handshake, which looks as if the member
        // did not support TLS.
        identities
            .hints
            .retain(|_, transport| *transport == Transport::Secure);
        let is_useless = |pair: &&KeyPair| {
            let status = table.find(&pair.peer.name).and_then(|id| table[id].status);
            let is_gone = matches!(status, None | Some(Status::Left));
            now.since(pair.since)
                > if is_gone {
                    UPKEEP_INTERVAL
                } else {
                    KEYS_EXPIRED
                }
        };
        for keys in identities
            .keys
            .iter()
            .filter(is_useless)
            .map(|pair| pair.id)
            .collect::<Vec<_>>()
        {
            self.cx.drop_keys(keys);
        }
        if self.gatekeeper.to_greet.is_empty() {
            self.gatekeeper.greet_all(&mut self.cx);
        }
    }
}

impl Gatekeeper {
    pub(super) fn greet_all(&mut self, cx: &mut Context) {
        for name in cx.live_names() {
            self.greet_soon(cx, name);
        }
    }

    /// Queues a member for a handshake, which is skipped if it has fresh keys by then.
    pub(in crate::node) fn greet_soon(&mut self, cx: &mut Context, name: Arc<str>) {
        if self.to_greet.len() < MEMBERS_MAX {
            self.to_greet.push_back(name);
        }
        if !std::mem::replace(&mut self.is_greeting, true) {
            cx.timers.set(cx.now + GREETING_GAP, Timer::Greet);
        }
    }

    /// Starts the next background handshake. Half of the handshake limit is reserved for packets
    /// that are waiting for keys.
    pub(in crate::node) fn greet_next(&mut self, cx: &mut Context) {
        let now = cx.now;
        let interval = cx.config.probe_interval;
        if cx.is_in_crowd() && self.last_newcomer.is_some() {
            self.last_crowd = Some(now);
        }
        let is_paused = cx.is_in_crowd()
            || self
                .last_crowd
                .is_some_and(|at| now.since(at) < interval * CROWD_INTERVALS);
        let may_greet = cx.identities.as_ref().is_some_and(|identities| {
            // An older handshake is probably with a host that is down.
            let recent = identities
                .handshakes()
                .filter(|since| now.since(*since) < interval);
            recent.count() < CONCURRENT_GREETINGS_MAX
                && identities.handshakes().count() < HANDSHAKES_MAX / 2
        });
        if may_greet && !is_paused && !cx.defers_handshakes() {
            while self
                .to_greet
                .pop_front()
                .is_some_and(|name| !self.greet(cx, &name))
            {}
        }
        self.is_greeting = !self.to_greet.is_empty();
        if self.is_greeting {
            // When many members start together, completing their member lists is more urgent than
            // keys for every pair.
            let is_busy = self
                .last_newcomer
                .is_some_and(|at| is_paused || now.since(at) < interval * QUIET_INTERVALS);
            cx.timers.set(
                now + if is_busy { interval } else { GREETING_GAP },
                Timer::Greet,
            );
        }
    }

    /// Handles a member that this node did not know before.
    pub(in crate::node) fn greet_newcomer(
        &mut self,
        cx: &mut Context,
        detector: &FailureDetector,
        name: &str,
        via: Path,
    ) {
        if cx.identities.is_none() {
            return;
        }
        if !detector.catching_up {
            self.last_newcomer = Some(cx.now);
        }
        // A member that arrives by gossip has just joined, and starts the handshake itself.
        if matches!(via, Path::PushPull(_)) {
            self.greet_soon(cx, cx.table.intern(name));
        }
    }

    /// Returns whether the member needed a handshake.
    fn greet(&mut self, cx: &mut Context, name: &Arc<str>) -> bool {
        let Some(id) = cx
            .table
            .find(name)
            .filter(|id| *id != cx.own && cx.table[*id].is_live() && cx.uses_datagram_keys(*id))
            .filter(|_| cx.life == LifeState::Alive)
        else {
            return false;
        };
        let to = cx.table[id].reached_at();
        let may_repair = self
            .last_repair
            .is_none_or(|last| cx.now.since(last) >= REPAIR_GAP)
            && !cx.defers_state_exchange();
        if may_repair && cx.is_proof_outdated(id) {
            // The member sends its signature, or refutes an announcement that it made with a
            // previous key.
            self.last_repair = Some(cx.now);
            cx.dial(
                to,
                Receiver::Member(id),
                Purpose::PushPull {
                    join: false,
                    op: None,
                },
            );
        } else if cx
            .keys_for(name, to)
            .is_none_or(|(_, age)| age >= KEYS_RENEWED)
        {
            cx.start_handshake(name, to);
        } else {
            return false;
        }
        true
    }

    /// Starts a handshake with the member at this address, because it uses keys that this node does
    /// not have.
    pub(super) fn replace_unknown_keys(&mut self, cx: &mut Context, from: SocketAddr) {
        if self
            .last_trace
            .is_some_and(|last| cx.now.since(last) < GREETING_GAP)
        {
            return;
        }
        self.last_trace = Some(cx.now);
        let Some((id, entry)) = cx
            .table
            .iter()
            .find(|(id, entry)| *id != cx.own && entry.reached_at() == from)
        else {
            return;
        };
        let keys = cx.keys_for(&entry.name, from);
        // The background handshakes of a node that has just started will reach this member.
        let can_wait = keys.is_none() && self.is_greeting && cx.defers_handshakes();
        if !can_wait && keys.is_none_or(|(_, age)| age >= SUSPECT_KEYS_AGE) {
            cx.renew_keys(id);
        }
    }
}

pub(super) fn schedule_upkeep(cx: &mut Context) {
    cx.timers
        .set(cx.now + UPKEEP_INTERVAL, Timer::IdentityUpkeep);
}
