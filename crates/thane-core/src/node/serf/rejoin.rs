//! Finding the cluster again after a restart, or after a partition that lasted longer than members
//! are remembered.
//!
//! Source: Serf `serf.go` (handleRejoin). Differs from Serf: it tries each known member once and
//! gives up.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use thane_wire::CollectExt;
use thane_wire::gossip::Alive;

use crate::Path;
use crate::api::delegate::Candidate;
use crate::api::member::Status;
use crate::api::notice::{Level, Subsystem};
use crate::api::output::{OpId, Outcome};
use crate::context::packets::Receiver;
use crate::context::search::{Attempt, SEARCH_MAX};
use crate::context::{Context, LifeState};
use crate::gossip::lamport::LAMPORT_JUMP_MAX;
use crate::node::Node;
use crate::node::arrival::Arrival;
use crate::snapshot::{Marks, Peer, Restored, SeenEvent};
use crate::timers::Timer;
use crate::util::formulas::backoff;
use crate::util::time::Time;

/// Number of members that are tried concurrently.
const PEERS_PER_ATTEMPT: usize = 4;
/// Initial and maximum backoff after every member has been tried without success.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(120);
/// The search for members known from a previous run.
#[derive(Debug, Default)]
pub(in crate::node) struct Rejoin {
    /// The members from the previous run, with those that were alive first. Cleared once another
    /// member is found.
    known: Vec<Peer>,
    failed_from: usize,
    /// The names and addresses from the previous run, kept for this entire run. A peer that knows
    /// one of them belongs to this node's cluster.
    earlier: BTreeMap<Arc<str>, SocketAddr>,
    next: usize,
    pause: Duration,
    trying: Option<OpId>,
    /// Until this time, events that this node missed are not skipped as history.
    missed_until: Time,
    /// The members that are being tried.
    tried: Vec<Peer>,
    /// Former members that have appeared at other addresses, and when that is believed.
    doubted: BTreeMap<String, SocketAddr>,
    doubted_until: Option<Time>,
}

impl Node {
    /// Restores a previous run's state into a newly started node. The clocks and incarnation
    /// continue where they left off, known events are not delivered again, and the node retries its
    /// former members until it reaches one.
    ///
    /// Implausibly large Lamport times are ignored, with a notice.
    pub fn restore(&mut self, now: Time, restored: Restored) {
        self.advance(now);
        self.restore_marks(restored.marks, restored.seen);
        let own = self.cx.own_name();
        let mut alive = restored.alive;
        let mut failed = restored.failed;
        if let Some(former) = alive
            .iter()
            .find(|peer| peer.name == own && !self.cx.is_own_address(peer.addr))
        {
            self.arrival
                .moved_from(&mut self.cx, &mut self.detector, former.addr);
        }
        // A member at this node's address was this node under a different name.
        let is_other = |peer: &Peer| peer.name != own && !self.cx.is_own_address(peer.addr);
        alive.retain(is_other);
        failed.retain(is_other);
        for peer in restored
            .lost
            .iter()
            .filter(|peer| peer.name != own)
            .chain(&failed)
        {
            self.serf
                .lost
                .remember(&mut self.cx, Arc::clone(&peer.name), peer.addr);
        }
        self.rejoin.failed_from = alive.len();
        self.rejoin.known = alive;
        self.rejoin.known.append(&mut failed);
        if !self.rejoin.known.is_empty() {
            self.serf.user_events.resume_membership();
            self.rejoin.missed_until = Time::NEVER;
            self.cx.search.rejoin.begin(self.cx.now + SEARCH_MAX);
        }
        let earlier = self
            .rejoin
            .known
            .iter()
            .map(|peer| (Arc::clone(&peer.name), peer.addr));
        self.rejoin.earlier = earlier.collect_map();
        let former = self.rejoin.previous_run_names().cloned();
        self.cx.search.former.extend(former);
        self.cx.has_cluster |= !self.rejoin.known.is_empty();
        self.rejoin.shuffle_known(&mut self.cx);
        self.rejoin_step();
        self.settle();
    }

    /// Returns this node's current Lamport times and incarnation.
    pub fn marks(&self) -> Marks {
        Marks {
            member: self.serf.clock.time().saturating_sub(1),
            event: self.serf.user_events.buffer().newest(),
            declined: self.serf.user_events.buffer().declined(),
            query: self.serf.queries.newest(),
            incarnation: self.detector.own_incarnation,
        }
    }

    /// Returns the recent user events up to [`Marks::declined`] that this node has skipped or delivered,
    /// for [`SnapshotLog::record_skipped`](crate::snapshot::SnapshotLog::record_skipped).
    pub fn skipped_events(&self) -> Vec<SeenEvent> {
        let buffer = self.serf.user_events.buffer();
        let mut events = buffer.seen();
        events.retain(|event| event.ltime <= buffer.declined());
        events
    }

    /// Returns a number that starts at 0, and increases when [`Node::skipped_events`] should be recorded
    /// again.
    pub fn skipped_events_version(&self) -> u64 {
        self.serf.user_events.buffer().listed_version()
    }

    /// Returns the state to store in a Serf snapshot.
    pub fn to_restore(&self) -> Restored {
        let peers = |wanted: fn(Status) -> bool| {
            let members = self
                .cx
                .table
                .iter()
                .filter(|(_, entry)| entry.status.is_some_and(wanted));
            members
                .map(|(_, entry)| Peer {
                    name: entry.name.clone(),
                    addr: entry.reached_at(),
                })
                .collect::<Vec<Peer>>()
        };
        let mut alive = peers(Status::is_live);
        // Members from the previous run that have not been found yet must stay in the next
        // snapshot. (The members that had failed are among the lost members.)
        let sought = &self.rejoin.known[..self.rejoin.failed_from.min(self.rejoin.known.len())];
        alive.extend(
            sought
                .iter()
                .filter(|peer| !self.cx.is_listed(&peer.name))
                .cloned(),
        );
        // So must those that it is cut off from, or another restart would make it current.
        let search = &self.cx.search;
        let known = alive.iter().map(|peer| &peer.name).collect_set();
        let is_cut_off = !search.missing_former.is_empty();
        let is_recorded = |name: &Arc<str>| self.cx.is_listed(name) || known.contains(name);
        let is_missed =
            |name: &Arc<str>| is_cut_off && search.former.contains(name) && !is_recorded(name);
        let missed = self
            .rejoin
            .earlier
            .iter()
            .filter(|(name, _)| is_missed(name));
        let mut failed = peers(|status| status == Status::Failed);
        failed.extend(missed.map(|(name, addr)| Peer {
            name: Arc::clone(name),
            addr: *addr,
        }));
        let lost = self.lost_members().filter(|peer| !is_missed(&peer.name));
        let lost = lost.collect();
        Restored {
            marks: self.marks(),
            alive,
            failed,
            lost,
            seen: self.serf.user_events.buffer().seen(),
        }
    }

    fn restore_marks(&mut self, marks: Marks, seen: Vec<SeenEvent>) {
        let Marks {
            member,
            event,
            declined,
            query,
            incarnation,
        } = marks;
        if [member, event, declined, query]
            .into_iter()
            .any(|mark| mark > LAMPORT_JUMP_MAX)
        {
            self.cx.notice(
                Level::Warn,
                Subsystem::Serf,
                "restored_absurd",
                None,
                || {
                    format!(
                        "ignoring the snapshot's clocks ({member}, {event}, {query}): they are \
                     implausibly large"
                    )
                },
            );
        } else {
            // These cannot fail, since they repeat the check above.
            _ = self.serf.clock.witness(member);
            _ = self.serf.user_events.clock().witness(event);
            _ = self.serf.queries.clock().witness(query);
            self.serf.user_events.restore(event, declined, seen);
            self.serf.queries.ignore_before(query + 1);
        }
        if incarnation >= self.detector.own_incarnation {
            // The new incarnation overrides every statement about the previous run, so no member
            // keeps treating this node as dead.
            self.detector.own_incarnation = incarnation;
            self.detector.announce_update(&mut self.cx, None);
        }
    }

    /// Tries the next few members, or backs off before starting over. The search ends once another
    /// member is live.
    pub(in crate::node) fn rejoin_step(&mut self) {
        self.rejoin.join_doubted_members(&mut self.cx);
        if self.cx.life != LifeState::Alive || self.cx.detector_has_peers() {
            self.rejoin.known = Vec::new();
            self.cx.search.rejoin.succeed();
        }
        if self.rejoin.known.is_empty() || self.rejoin.trying.is_some() {
            return;
        }
        let some: Vec<_> = self
            .rejoin
            .known
            .iter()
            .skip(self.rejoin.next)
            .take(PEERS_PER_ATTEMPT)
            .cloned()
            .collect();
        if some.is_empty() {
            self.rejoin.back_off(&mut self.cx);
            return;
        }
        self.rejoin.next += some.len();
        for peer in &some {
            self.cx.notice(
                Level::Info,
                Subsystem::Serf,
                "rejoin",
                Some(Arc::clone(&peer.name)),
                || {
                    format!(
                        "Attempting re-join to previously known node: {}: {}",
                        peer.name, peer.addr
                    )
                },
            );
        }
        // Missed events are delivered, and `restore` has marked the events that were already seen.
        if let Ok(op) = self.start_rejoin(&some) {
            self.rejoin.trying = Some(op);
            self.rejoin.tried = some;
        }
    }

    /// Restarts the search immediately, with the members that have failed if no others are being
    /// sought.
    pub(in crate::node) fn rejoin_failed_members(&mut self) {
        if self.rejoin.known.is_empty() {
            self.rejoin.known = self.to_restore().failed;
            self.rejoin.failed_from = 0;
        }
        self.rejoin.next = 0;
        self.rejoin.pause = Duration::ZERO;
        self.rejoin.shuffle_known(&mut self.cx);
        self.rejoin_step();
    }

    /// Handles the completion of a join. Returns whether this search started it.
    pub(in crate::node) fn rejoin_finished(&mut self, op: OpId, outcome: &Outcome) -> bool {
        if self.rejoin.trying != Some(op) {
            return false;
        }
        self.rejoin.trying = None;
        let tried = std::mem::take(&mut self.rejoin.tried);
        match outcome {
            // This node may have taken over another member's former address, and exchanged state
            // only with itself.
            Outcome::Join {
                contacted: 1..,
                failed,
            } if self.cx.detector_has_peers() => {
                self.rejoin.known = Vec::new();
                self.cx.search.rejoin.succeed();
                let has_failed =
                    |peer: &Peer| failed.iter().any(|failure| failure.addr == peer.addr);
                if let Some(peer) = tried.into_iter().find(|peer| !has_failed(peer)) {
                    self.cx.notice(
                        Level::Info,
                        Subsystem::Serf,
                        "rejoined",
                        Some(peer.name.clone()),
                        || {
                            format!(
                                "Re-joined to previously known node: {}: {}",
                                peer.name, peer.addr
                            )
                        },
                    );
                }
            }
            _ => self.rejoin_step(),
        }
        true
    }

    /// Returns the members that failed and were reaped, but are still being retried.
    pub fn lost_members(&self) -> impl Iterator<Item = Peer> {
        self.serf.lost.iter(&self.cx)
    }
}

impl Rejoin {
    /// Returns whether the previous run knew a member with this name at this address.
    pub(in crate::node) fn knew_in_previous_run(&self, name: &str, addr: SocketAddr) -> bool {
        self.previous_run_addr(name) == Some(addr)
    }

    /// Returns the address at which the previous run knew a member.
    pub(in crate::node) fn previous_run_addr(&self, name: &str) -> Option<SocketAddr> {
        self.earlier.get(name).copied()
    }

    pub(in crate::node) fn previous_run_names(&self) -> impl Iterator<Item = &Arc<str>> {
        self.earlier.keys()
    }

    /// Whether this node is still looking for the members of its previous run.
    pub(in crate::node) fn is_searching(&self) -> bool {
        !self.known.is_empty()
    }

    /// Returns whether the previous run knew any member at this address.
    pub(in crate::node) fn knew_member_at(&self, addr: SocketAddr) -> bool {
        self.earlier.values().any(|at| *at == addr)
    }

    fn shuffle_known(&mut self, cx: &mut Context) {
        let (alive, failed) = self.known.split_at_mut(self.failed_from);
        cx.rng.shuffle(alive);
        cx.rng.shuffle(failed);
    }

    /// Returns whether the events that a join would skip as history were sent while this node was a
    /// member, and must therefore be delivered. Events that it has already seen fall before the
    /// time set by `restore`.
    ///
    /// Differs from Serf: there, a join at startup skips them if it happens before the rejoin.
    pub(in crate::node) fn is_owed_events(&self, cx: &Context) -> bool {
        cx.now < self.missed_until
    }

    /// Notes that a peer has sent its full state. Another peer may still know more, such as an
    /// event that is just spreading.
    pub(in crate::node) fn caught_up(&mut self, cx: &mut Context) {
        if self.missed_until == Time::NEVER {
            self.missed_until = cx.now + cx.config.broadcast_timeout;
        }
    }

    /// Returns whether to postpone the announcement of a former member at a new address. It may come
    /// from a copy, and the members that this node is rejoining know where the original is.
    pub(in crate::node) fn doubts_move(
        &mut self,
        cx: &mut Context,
        arrival: &Arrival,
        alive: &Alive<'_>,
        via: Path,
    ) -> bool {
        let is_early = matches!(cx.search.rejoin, Attempt::Pending { .. })
            && self.doubted_until.is_none_or(|until| cx.now < until);
        if !is_early
            || cx.log.own.is_none()
            || arrival.former_addr().is_some()
            || cx.table.find(alive.node).is_some()
        {
            return false;
        }
        let Some((former, announced)) = self
            .previous_run_addr(alive.node)
            .zip(Candidate::announced(alive, cx.config.bind_port))
        else {
            return false;
        };
        if former == announced.addr
            || matches!(via, Path::PushPull(peer) if cx.log.invited.contains(&peer) || self.knew_member_at(peer))
        {
            return false;
        }
        if self.doubted_until.is_none() {
            let until = cx.now + cx.config.probe_interval;
            self.doubted_until = Some(until);
            cx.timers.set(until, Timer::RejoinTick);
        }
        self.doubted.insert(alive.node.to_owned(), announced.addr);
        true
    }

    fn join_doubted_members(&mut self, cx: &mut Context) {
        if self.doubted_until.is_some_and(|until| cx.now < until) {
            return;
        }
        for (name, addr) in std::mem::take(&mut self.doubted) {
            if !cx.is_listed(&name) && cx.life == LifeState::Alive {
                cx.dial(addr, Receiver::Anyone, cx.join_purpose(None));
            }
        }
    }

    /// Stops looking for a member that was removed on purpose. Without this, the last member of a
    /// cluster would stay stale.
    pub(in crate::node) fn stop_retrying(&mut self, cx: &mut Context, name: &str) {
        let was_missed = cx.search.former.remove(name) && !cx.search.missing_former.is_empty();
        let Some(at) = self.known.iter().position(|peer| *peer.name == *name) else {
            cx.counters.lost_given_up += u64::from(was_missed);
            return;
        };
        self.known.remove(at);
        self.failed_from -= usize::from(at < self.failed_from);
        cx.counters.lost_given_up += 1;
        if self.known.is_empty() {
            cx.search.rejoin.succeed();
        }
    }

    fn back_off(&mut self, cx: &mut Context) {
        cx.search.rejoin.fail();
        self.next = 0;
        self.shuffle_known(cx);
        self.pause = backoff(self.pause, PAUSE_MIN, PAUSE_MAX);
        let pause = cx.rng.jitter(self.pause);
        cx.notice(Level::Warn, Subsystem::Serf, "rejoin_failed", None, || {
            format!(
                "Failed to re-join any previously known node; the next attempt is in {} s",
                pause.as_secs().max(1)
            )
        });
        cx.timers.set(cx.now + pause, Timer::RejoinTick);
    }

    /// Returns whether this join is retrying members from the previous run.
    pub(in crate::node) fn is_rejoining(&self, op: OpId) -> bool {
        self.trying == Some(op)
    }
}
