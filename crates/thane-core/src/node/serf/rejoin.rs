//! Finding the cluster again: after a restart, and after a partition that lasted longer than members are remembered.
//!
//! Source: Serf `serf.go` (handleRejoin). Differs from Serf: it tries each known member once and gives up.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use crate::context::LifeState;
use crate::context::search::SEARCH_MAX;
use crate::event::{Cause, Path};
use crate::lamport::LAMPORT_JUMP_MAX;
use crate::member::Status;
use crate::node::Node;
use crate::notice::{Level, Subsystem};
use crate::output::{OpId, Outcome};
use crate::snapshot::{Marks, Peer, Restored, SeenEvent};
use crate::time::Time;
use crate::timers::Timer;

/// The number of members that are tried at the same time.
const TRIED_AT_ONCE: usize = 4;
/// First and longest pause after all were tried in vain.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(120);
/// The search for the members of an earlier life.
#[derive(Debug, Default)]
pub(in crate::node) struct Rejoin {
    /// The members of the earlier life, until another member is found. Those that were alive come first.
    known: Vec<Peer>,
    failed_from: usize,
    /// The members of the earlier life with their addresses, for the whole of this life. A peer that knows one of
    /// them belongs to this node's cluster.
    earlier: BTreeMap<Arc<str>, SocketAddr>,
    next: usize,
    pause: Duration,
    trying: Option<OpId>,
    /// Until then, events that this node has missed are not skipped as history.
    missed_until: Time,
    /// The members that are being tried.
    tried: Vec<Peer>,
}

impl Node {
    /// Restores the state of an earlier life in a node that has just started. The clocks and the incarnation continue
    /// from there, known events are not delivered again, and the node looks for the members that it knew until it
    /// finds one.
    ///
    /// Times that are absurdly large are ignored, with a notice.
    pub fn restore(&mut self, now: Time, restored: Restored) {
        self.advance(now);
        self.restore_marks(restored.marks, restored.seen);
        let own = self.cx.own_name();
        let (mut alive, mut failed) = (restored.alive, restored.failed);
        // A member at this node's own address was this node itself, under another name.
        let is_other = |peer: &Peer| peer.name != own && !self.cx.is_own_address(peer.addr);
        alive.retain(is_other);
        failed.retain(is_other);
        for peer in restored.lost.iter().filter(|peer| peer.name != own).chain(&failed) {
            self.serf.lost.remember(&mut self.cx, Arc::clone(&peer.name), peer.addr);
        }
        self.rejoin.failed_from = alive.len();
        self.rejoin.known = alive;
        self.rejoin.known.append(&mut failed);
        if !self.rejoin.known.is_empty() {
            self.rejoin.missed_until = Time::NEVER;
            self.cx.search.rejoin.begin(self.cx.now + SEARCH_MAX);
        }
        let earlier = self.rejoin.known.iter().map(|peer| (Arc::clone(&peer.name), peer.addr));
        self.rejoin.earlier = earlier.collect();
        self.cx.has_cluster |= !self.rejoin.known.is_empty();
        self.shuffle_known();
        self.rejoin_step();
        self.settle();
    }

    /// How far this node has come.
    pub fn marks(&self) -> Marks {
        Marks {
            member: self.serf.clock.time().saturating_sub(1),
            event: self.serf.user_events.buffer().newest(),
            declined: self.serf.user_events.buffer().declined(),
            query: self.serf.queries.newest(),
            incarnation: self.detector.own_incarnation,
        }
    }

    /// The state that a snapshot has of this node.
    pub fn to_restore(&self) -> Restored {
        let peers = |wanted: fn(Status) -> bool| {
            let members = self.cx.table.iter().filter(|(_, entry)| entry.status.is_some_and(wanted));
            members
                .map(|(_, entry)| Peer { name: entry.name.clone(), addr: entry.reached_at() })
                .collect::<Vec<Peer>>()
        };
        let mut alive = peers(|status| matches!(status, Status::Alive | Status::Leaving));
        // Members of the earlier life that were not found yet must stay in the next snapshot. (Those that had failed
        // are among the lost ones.)
        let sought = &self.rejoin.known[..self.rejoin.failed_from.min(self.rejoin.known.len())];
        alive.extend(sought.iter().filter(|peer| !self.cx.is_listed(&peer.name)).cloned());
        Restored {
            marks: self.marks(),
            alive,
            failed: peers(|status| status == Status::Failed),
            lost: self.lost_members().collect(),
            seen: self.serf.user_events.buffer().seen(),
        }
    }

    /// Whether the earlier life knew a member of this name, there.
    pub(in crate::node) fn knew_earlier(&self, name: &str, addr: SocketAddr) -> bool {
        self.rejoin.earlier.get(name) == Some(&addr)
    }

    /// Whether the earlier life knew a member there.
    pub(in crate::node) fn knew_somebody_at(&self, addr: SocketAddr) -> bool {
        self.rejoin.earlier.values().any(|at| *at == addr)
    }

    fn restore_marks(&mut self, marks: Marks, seen: Vec<SeenEvent>) {
        let Marks { member, event, declined, query, incarnation } = marks;
        if [member, event, declined, query].into_iter().any(|mark| mark > LAMPORT_JUMP_MAX) {
            self.cx.notice(Level::Warn, Subsystem::Serf, "restored_absurd", None, || {
                format!(
                    "ignoring the clocks of the snapshot ({member}, {event}, {query}): too large to be true"
                )
            });
        } else {
            // The check above is the one that they make.
            _ = self.serf.clock.witness(member);
            _ = self.serf.user_events.clock().witness(event);
            _ = self.serf.queries.clock().witness(query);
            self.serf.user_events.restore(event, declined, seen);
            self.serf.queries.ignore_before(query + 1);
        }
        if incarnation >= self.detector.own_incarnation {
            // The new incarnation exceeds that of every statement about the earlier life, so that no member goes on
            // treating this node as dead.
            self.detector.own_incarnation = incarnation;
            let next = incarnation.saturating_add(1);
            self.detector.announce_ourselves(
                &mut self.cx,
                Cause::Announced { incarnation: next, via: Path::Local },
                None,
            );
        }
    }

    fn shuffle_known(&mut self) {
        let (alive, failed) = self.rejoin.known.split_at_mut(self.rejoin.failed_from);
        self.cx.rng.shuffle(alive);
        self.cx.rng.shuffle(failed);
    }

    /// Whether events that a join would skip as history are those that this node has missed: it was a member when
    /// they were sent. Events that it has seen are before the time that `restore` has set.
    ///
    /// Differs from Serf: there a join at the start skips them, if it comes before the rejoin.
    pub(in crate::node) fn is_owed_events(&self) -> bool {
        self.cx.now < self.rejoin.missed_until
    }

    /// A peer has sent its whole state. Another one may know more, such as an event that is just spreading.
    pub(in crate::node) fn caught_up(&mut self) {
        if self.rejoin.missed_until == Time::NEVER {
            self.rejoin.missed_until = self.cx.now + self.cx.config.broadcast_timeout;
        }
    }

    // ---- the members of the earlier life ----

    /// Tries the next few members, or pauses before all of them are tried again. With another live member, the
    /// cluster is found.
    pub(in crate::node) fn rejoin_step(&mut self) {
        if self.cx.life != LifeState::Alive || self.cx.detector_has_company() {
            self.rejoin.known = Vec::new();
            self.cx.search.rejoin.succeed();
        }
        if self.rejoin.known.is_empty() || self.rejoin.trying.is_some() {
            return;
        }
        let some: Vec<Peer> =
            self.rejoin.known.iter().skip(self.rejoin.next).take(TRIED_AT_ONCE).cloned().collect();
        if some.is_empty() {
            self.rejoin_pause();
            return;
        }
        self.rejoin.next += some.len();
        for peer in &some {
            self.cx.notice(Level::Info, Subsystem::Serf, "rejoin", Some(Arc::clone(&peer.name)), || {
                format!("Attempting re-join to previously known node: {}: {}", peer.name, peer.addr)
            });
        }
        // Missed events are delivered, and `restore` has marked those that were seen.
        if let Ok(op) = self.start_rejoin(&some) {
            self.rejoin.trying = Some(op);
            self.rejoin.tried = some;
        }
    }

    fn rejoin_pause(&mut self) {
        self.cx.search.rejoin.fail();
        self.rejoin.next = 0;
        self.shuffle_known();
        self.rejoin.pause = (self.rejoin.pause * 2).clamp(PAUSE_MIN, PAUSE_MAX);
        // Nodes that were started together do not knock together.
        let pause = self.rejoin.pause.mul_f64(0.75 + 0.5 * self.cx.rng.unit());
        self.cx.notice(Level::Warn, Subsystem::Serf, "rejoin_failed", None, || {
            format!(
                "Failed to re-join any previously known node; the next attempt is in {} s",
                pause.as_secs().max(1)
            )
        });
        self.cx.timers.set(self.cx.now + pause, Timer::RejoinTick);
    }

    /// Whether this join tries members of the earlier life.
    pub(in crate::node) fn is_rejoining(&self, op: OpId) -> bool {
        self.rejoin.trying == Some(op)
    }

    /// Handles the end of a join that this search has begun. Returns whether it was one.
    pub(in crate::node) fn rejoin_over(&mut self, op: OpId, outcome: &Outcome) -> bool {
        if self.rejoin.trying != Some(op) {
            return false;
        }
        self.rejoin.trying = None;
        let tried = std::mem::take(&mut self.rejoin.tried);
        match outcome {
            // A former address of another member may have become this node's own. Then the exchange was with this
            // node itself.
            Outcome::Join { contacted: 1.., failed } if self.cx.detector_has_company() => {
                self.rejoin.known = Vec::new();
                self.cx.search.rejoin.succeed();
                let has_failed = |peer: &Peer| failed.iter().any(|failure| failure.addr == peer.addr);
                if let Some(peer) = tried.into_iter().find(|peer| !has_failed(peer)) {
                    self.cx.notice(
                        Level::Info,
                        Subsystem::Serf,
                        "rejoined",
                        Some(Arc::clone(&peer.name)),
                        || format!("Re-joined to previously known node: {}: {}", peer.name, peer.addr),
                    );
                }
            }
            _ => self.rejoin_step(),
        }
        true
    }

    // ---- members that were forgotten ----

    /// Members that failed, were forgotten and are still looked for.
    pub fn lost_members(&self) -> impl Iterator<Item = Peer> {
        self.serf.lost.iter(&self.cx)
    }
}
