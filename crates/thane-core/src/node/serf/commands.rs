//! Asynchronous commands: join, leave, force-leave and setting tags. Each is an [`Op`] that
//! completes with [`Output::Done`].

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use thane_wire::CollectExt;
use thane_wire::gossip::NodeStateKind;
use thane_wire::limits::META_BYTES_MAX;
use thane_wire::serf::{Leave, SerfMessage};
use thane_wire::stream::PushPull;
use thane_wire::tags::Tags;

use crate::api::event::Path;
use crate::api::member::Status;
use crate::api::notice::{Level, Subsystem};
use crate::api::output::{
    BroadcastTimeout, CommandError, ExchangeError, JoinFailure, OpId, Outcome, Output,
};
use crate::context::LifeState;
use crate::context::fleet::History;
use crate::context::packets::Receiver;
use crate::context::queues::Queue;
use crate::context::streams::{Purpose, Requirement};
use crate::membership::entry::Entry;
use crate::membership::networks;
use crate::node::serf::seeds;
use crate::node::{Node, Prune, Replay};
use crate::snapshot::Peer;
use crate::timers::{Timer, TimerKey};
use crate::util::encoded;

/// Maximum number of addresses that one join tries concurrently.
const JOIN_PARALLEL_MAX: usize = 8;

/// Interval at which a leave checks whether its cell has been closed.
const CLOSING_CHECK: Duration = Duration::from_millis(100);

/// A command in progress.
#[derive(Debug)]
pub(in crate::node) struct Op {
    stage: Stage,
    timer: Option<TimerKey>,
}

/// The stage of a command.
#[derive(Debug)]
enum Stage {
    /// Exchanging state with the addresses of a join.
    Joining(Joining),
    /// Waiting for the leave intent to spread.
    LeaveIntent,
    /// Waiting for the leave message to spread.
    LeaveMessage,
    /// The final stage of a leave, in which the node still acknowledges probes.
    Lingering,
    /// Waiting for a force-leave's intent to spread.
    ForceLeave,
    /// Waiting for the announcement of new tags to spread.
    SetTags,
    /// Waiting for all members to respond to a key query.
    Keys,
}

/// An address to join.
#[derive(Debug)]
struct Target {
    addr: SocketAddr,
    expected: Expected,
}

/// The node that a join accepts at an address.
#[derive(Debug)]
enum Expected {
    /// Any node, because a user supplied the address.
    Anyone,
    /// Any node whose member list meets the requirement.
    SameCluster(Requirement),
    Member(Arc<str>),
}

impl From<&Peer> for Target {
    fn from(peer: &Peer) -> Self {
        Self {
            addr: peer.addr,
            expected: Expected::Member(peer.name.clone()),
        }
    }
}

#[derive(Debug)]
struct Joining {
    waiting: VecDeque<Target>,
    open: usize,
    contacted: usize,
    failed: Vec<JoinFailure>,
    past: Past,
}

/// How a join treats user events that were sent before it.
#[derive(Debug)]
enum Past {
    Wanted,
    /// The joined cluster's earlier events are skipped.
    Declined {
        /// Whether this node was already in a cluster. Events from that cluster's members are not
        /// history.
        has_cluster: bool,
        /// Members discovered since the join began, other than through a member of the original
        /// cluster.
        met: BTreeSet<Arc<str>>,
        /// The join's addresses, and whether each belongs to a cluster whose history has already
        /// been skipped.
        skipped: BTreeMap<SocketAddr, bool>,
    },
}

impl Node {
    fn new_op(&mut self, stage: Stage) -> OpId {
        let id = OpId(self.next_op);
        self.next_op += 1;
        self.ops.insert(id, Op { stage, timer: None });
        id
    }

    fn enter_stage(&mut self, id: OpId, stage: Stage, limit: Option<Duration>) {
        let timer = limit.map(|limit| {
            self.cx
                .timers
                .set(self.cx.now + limit, Timer::OpStage { op: id })
        });
        if let Some(old) = self.ops.insert(id, Op { stage, timer })
            && let Some(old) = old.timer
        {
            self.cx.timers.cancel(old);
        }
    }

    /// Starts a command that completes when the members have responded to a key query.
    pub(in crate::node) fn new_keys_op(&mut self) -> OpId {
        self.new_op(Stage::Keys)
    }

    pub(in crate::node) fn finish(&mut self, id: OpId, outcome: Outcome) {
        if let Some(op) = self.ops.remove(&id) {
            if let Some(timer) = op.timer {
                self.cx.timers.cancel(timer);
            }
            let is_for_layer = self.cx.fleet.joins.remove(&id).is_some();
            if is_for_layer || self.rejoin_finished(id, &outcome) {
                return;
            }
            seeds::note_attempt(&mut self.cx, &outcome);
            if self
                .seeds
                .join_finished(&mut self.cx, &self.detector, id, &outcome)
            {
                return;
            }
            self.cx.outputs.push_back(Output::Done { op: id, outcome });
        }
    }

    /// Advances a command whose broadcast has reached its transmit limit or was replaced.
    pub(in crate::node) fn op_broadcast_finished(&mut self, id: OpId) {
        match self.ops.get(&id).map(|op| &op.stage) {
            Some(Stage::LeaveIntent) => self.send_leave_message(id),
            Some(Stage::LeaveMessage) => self.linger(id),
            Some(Stage::ForceLeave) => self.finish(id, Outcome::ForceLeave(Ok(()))),
            Some(Stage::SetTags) => self.finish(id, Outcome::SetTags(Ok(()))),
            Some(Stage::Joining(_) | Stage::Lingering | Stage::Keys) | None => {}
        }
    }

    /// Stops waiting for broadcasts if no other member is left to receive them.
    ///
    /// Differs from Serf: there, when a whole cluster leaves together, the last member waits for
    /// the full broadcast timeout.
    pub(in crate::node) fn finish_broadcasts_if_alone(&mut self) {
        if self.ops.is_empty() || self.cx.detector_has_peers() {
            return;
        }
        let waiting =
            |op: &Op| !matches!(op.stage, Stage::Joining(_) | Stage::Lingering | Stage::Keys);
        let alone: Vec<_> = self
            .ops
            .iter()
            .filter(|(_, op)| waiting(op))
            .map(|(id, _)| *id)
            .collect();
        for id in alone {
            self.op_broadcast_finished(id);
        }
    }

    /// Advances a command whose current stage has timed out.
    pub(in crate::node) fn op_stage_ended(&mut self, id: OpId) {
        let limit = self.cx.config.broadcast_timeout;
        match self.ops.get(&id).map(|op| &op.stage) {
            Some(Stage::LeaveIntent) => {
                self.leave_late("intent");
                self.send_leave_message(id);
            }
            Some(Stage::LeaveMessage) => {
                self.leave_late("goodbye");
                self.linger(id);
            }
            Some(Stage::Lingering) if self.cx.fleet.is_closing_cell => {
                self.enter_stage(id, Stage::Lingering, Some(CLOSING_CHECK));
            }
            Some(Stage::Lingering) => {
                self.cx.life = LifeState::Left;
                self.finish(id, Outcome::Leave);
            }
            Some(Stage::ForceLeave) => {
                self.finish(id, Outcome::ForceLeave(Err(BroadcastTimeout(limit))));
            }
            Some(Stage::SetTags) => self.finish(id, Outcome::SetTags(Err(BroadcastTimeout(limit)))),
            Some(Stage::Joining(_) | Stage::Keys) | None => {}
        }
    }

    // ---- join ----

    pub(in crate::node) fn start_join(
        &mut self,
        addrs: &[SocketAddr],
        replay: Replay,
    ) -> Result<OpId, CommandError> {
        self.cx.log.invited = addrs.iter().copied().collect();
        let targets = addrs.iter().map(|addr| Target {
            addr: *addr,
            expected: Expected::Anyone,
        });
        self.begin_join(targets.collect(), replay)
    }

    /// Joins the peers that are still at their known addresses, and delivers the events missed in
    /// the meantime.
    pub(in crate::node) fn start_rejoin(&mut self, peers: &[Peer]) -> Result<OpId, CommandError> {
        self.begin_join(peers.iter().map(Target::from).collect(), Replay::Old)
    }

    /// Joins the cluster again through its seeds, and delivers the events missed in the meantime.
    pub(in crate::node) fn start_rejoin_through(
        &mut self,
        seeds: &[SocketAddr],
        required: Requirement,
    ) -> Result<OpId, CommandError> {
        let targets = seeds.iter().map(|addr| Target {
            addr: *addr,
            expected: Expected::SameCluster(required),
        });
        self.begin_join(targets.collect(), Replay::Old)
    }

    /// Joins the local cell's contacts by name. Earlier events are always delivered if this node
    /// already knows other members.
    pub(in crate::node) fn start_join_by_name(
        &mut self,
        peers: &[Peer],
        history: History,
    ) -> Result<OpId, CommandError> {
        let targets = peers.iter().map(Target::from).collect();
        if history == History::Skip && self.cx.table.with_status() <= 1 {
            return self.begin_join(targets, Replay::Ignore);
        }
        // A stalled join that skips earlier events would also skip them in this join's exchanges.
        for (id, op) in &mut self.ops {
            if let Stage::Joining(joining) = &mut op.stage
                && self.cx.fleet.joins.contains_key(id)
            {
                joining.past = Past::Wanted;
            }
        }
        self.begin_join(targets, Replay::Old)
    }

    fn begin_join(
        &mut self,
        waiting: VecDeque<Target>,
        replay: Replay,
    ) -> Result<OpId, CommandError> {
        if self.cx.life != LifeState::Alive {
            return Err(CommandError::JoinAfterLeave);
        }
        if replay == Replay::Old {
            self.serf.first_join.allow_replay();
        }
        let past = match replay {
            Replay::Ignore => Past::Declined {
                has_cluster: self.cx.has_cluster,
                met: BTreeSet::new(),
                skipped: waiting.iter().map(|it| (it.addr, false)).collect_map(),
            },
            Replay::Old => Past::Wanted,
        };
        let joining = Joining {
            waiting,
            open: 0,
            contacted: 0,
            failed: Vec::new(),
            past,
        };
        let id = self.new_op(Stage::Joining(joining));
        self.join_step(id);
        Ok(id)
    }

    /// Opens more exchanges for a join, or completes it.
    fn join_step(&mut self, id: OpId) {
        loop {
            let Some(Op {
                stage: Stage::Joining(joining),
                ..
            }) = self.ops.get_mut(&id)
            else {
                return;
            };
            if joining.open < JOIN_PARALLEL_MAX
                && let Some(Target { addr, expected }) = joining.waiting.pop_front()
            {
                joining.open += 1;
                let op = Some(id);
                let (receiver, purpose) = match &expected {
                    Expected::Anyone => (Receiver::Anyone, self.cx.join_purpose(op)),
                    Expected::SameCluster(required) => (
                        Receiver::Anyone,
                        Purpose::Inspect {
                            required: *required,
                            op,
                        },
                    ),
                    Expected::Member(name) => (
                        Receiver::Named(name),
                        Purpose::Ask {
                            seq: self.cx.next_seq(),
                            target: name.clone(),
                            op,
                        },
                    ),
                };
                self.cx.dial(addr, receiver, purpose);
                continue;
            }
            if joining.open > 0 {
                return;
            }
            let contacted = joining.contacted;
            let failed = std::mem::take(&mut joining.failed);
            if contacted > 0 {
                self.serf.send_join_intent(&mut self.cx);
            }
            self.finish(id, Outcome::Join { contacted, failed });
            if contacted > 0 && !self.layers.is_empty() {
                // Only an exchange that begins with a digest includes the layers.
                match self.next_comparison_peer() {
                    _ if self.cx.defers_state_exchange() => self.exchange_soon(),
                    Some(id) => self.exchange_state_with(id),
                    None => self.push_pull_with_random_peer(),
                }
            }
            return;
        }
    }

    pub(in crate::node) fn join_exchange_finished(
        &mut self,
        id: OpId,
        addr: SocketAddr,
        result: Result<(), ExchangeError>,
    ) {
        self.seeds
            .visited(&mut self.cx, id, addr, result.as_ref().err());
        let Some(Op {
            stage: Stage::Joining(joining),
            ..
        }) = self.ops.get_mut(&id)
        else {
            return;
        };
        joining.open -= 1;
        match result {
            Ok(()) => {
                joining.contacted += 1;
                if !self.rejoin.is_rejoining(id) && !self.cx.fleet.joins.contains_key(&id) {
                    self.seeds.joined_through(&mut self.cx, addr);
                }
            }
            Err(error) => joining.failed.push(JoinFailure { addr, error }),
        }
        self.join_step(id);
    }

    /// Returns whether a peer's events are history that a join should skip. `part_of` is the command
    /// that started the exchange, if any.
    ///
    /// A join can keep running long after it has found the cluster, because another address does
    /// not respond. During that time, events in exchanges with members it has already found are not
    /// history.
    ///
    /// Differs from Serf: there, every exchange that is part of a join skips events, even with a
    /// member of this node's own cluster, so that member's latest event is never delivered. An
    /// exchange that the peer starts does not skip them.
    pub(in crate::node) fn declines_history_of(
        &self,
        peer: SocketAddr,
        remote: &PushPull,
        part_of: Option<OpId>,
    ) -> bool {
        let own = self.cx.own_name();
        // An exchange with this node itself brings nothing. It can happen when all machines have
        // the same seed list.
        let mut names = remote
            .nodes()
            .flatten()
            .map(|record| *record.name == *own)
            .peekable();
        // An exchange of digests lists no members if both sides have the same, and so the same cluster.
        let is_familiar =
            (names.peek().is_some() || self.cx.has_cluster) && names.all(|is_own| is_own);
        if is_familiar || self.rejoin.is_owed_events(&self.cx) {
            return false;
        }
        if self.serf.first_join.skips_history(&self.cx) {
            return true;
        }
        self.ops.iter().any(|(id, op)| {
            let Stage::Joining(joining) = &op.stage else {
                return false;
            };
            let Past::Declined {
                has_cluster,
                met,
                skipped,
            } = &joining.past
            else {
                return false;
            };
            if skipped.get(&peer) == Some(&true) {
                return false;
            }
            let has_found_cluster = joining.contacted > 0 || skipped.values().any(|it| *it);
            if has_found_cluster && part_of != Some(*id) {
                return !self.shares_member(remote, &BTreeSet::new());
            }
            !(*has_cluster && self.shares_member(remote, met))
        })
    }

    /// Notes which addresses of the joins in progress belong to a peer's cluster, whose history has
    /// been skipped. A later response from one of them may have events from after the join.
    ///
    /// Only the peer's own list counts. Gossip could introduce a member of another cluster before
    /// its response arrives.
    pub(in crate::node) fn note_skipped_history(&mut self, peer: SocketAddr, remote: &PushPull) {
        // This node's own list may come from gossip alone.
        if self.cx.is_own_address(peer) {
            return;
        }
        for op in self.ops.values_mut() {
            let Stage::Joining(Joining {
                past: Past::Declined { skipped, .. },
                ..
            }) = &mut op.stage
            else {
                continue;
            };
            let records = remote.nodes().flatten();
            for record in records.filter(|it| it.state == NodeStateKind::Alive) {
                let addr = self.cx.address_in(&record);
                if let Some(is_skipped) = addr.and_then(|addr| skipped.get_mut(&addr)) {
                    *is_skipped = true;
                }
            }
        }
    }

    /// Returns whether a join is skipping a cluster's history but does not yet know where that
    /// history ends. Gossip can overtake the state exchange that would show it.
    pub(in crate::node) fn awaits_history(&self) -> bool {
        let waits = |op: &Op| {
            matches!(
                op.stage,
                Stage::Joining(Joining {
                    past: Past::Declined {
                        has_cluster: false,
                        ..
                    },
                    contacted: 0,
                    ..
                })
            )
        };
        if self.cx.has_cluster || self.rejoin.is_owed_events(&self.cx) {
            return false;
        }
        self.serf.first_join.may_hold(self.cx.now) && self.ops.values().any(waits)
    }

    /// Returns whether the peer belongs to this node's cluster: it lists a member that this node
    /// knows, from this run or a previous run, and that is not in `met`.
    pub(in crate::node) fn shares_member(
        &self,
        remote: &PushPull,
        met: &BTreeSet<Arc<str>>,
    ) -> bool {
        let own = self.cx.own_name();
        remote
            .nodes()
            .flatten()
            .filter(|record| *record.name != *own)
            .any(|record| {
                let Some(addr) = self.cx.address_in(&record) else {
                    return false;
                };
                let entry = self.cx.table.find(record.name).map(|id| &self.cx.table[id]);
                let is_ours = entry.is_some_and(|entry| {
                    entry.status.is_some_and(|status| status != Status::Left)
                        && entry.addr() == addr
                        && !met.contains(record.name)
                });
                // A Serf snapshot stores the addresses at which members were reached, which may
                // differ from the announced addresses.
                let route =
                    networks::route(&self.cx.config.networks, record.meta.unwrap_or_default());
                is_ours
                    || self.rejoin.knew_in_previous_run(record.name, addr)
                    || route.is_some_and(|(_network, at)| {
                        self.rejoin.knew_in_previous_run(record.name, at)
                    })
            })
    }

    /// Records a newly discovered member during a join. If a member of this node's cluster
    /// introduced it, it belongs to that cluster rather than the one being joined, so its events
    /// are not history.
    pub(in crate::node) fn joins_meet(&mut self, name: &str, via: Path) {
        let joins_others = |op: &Op| {
            matches!(
                op.stage,
                Stage::Joining(Joining {
                    past: Past::Declined {
                        has_cluster: true,
                        ..
                    },
                    ..
                })
            )
        };
        // A node that had no cluster does not need to distinguish its own cluster's members from
        // the joined cluster's members.
        if !self.ops.values().any(joins_others) {
            return;
        }
        let (Path::Packet(from) | Path::PushPull(from)) = via else {
            return;
        };
        let knew_introducer = self.rejoin.knew_member_at(from);
        // The newcomer is already in the table, and may have introduced itself.
        let is_introducer =
            |entry: &Entry| *entry.name != *name && entry.is_live() && entry.reached_at() == from;
        let at_its_address = self
            .cx
            .table
            .iter()
            .filter(|(_, entry)| is_introducer(entry));
        let introducer = at_its_address.map(|(_, entry)| entry.name.clone()).next();
        for op in self.ops.values_mut() {
            let Stage::Joining(Joining {
                past:
                    Past::Declined {
                        has_cluster: true,
                        met,
                        ..
                    },
                ..
            }) = &mut op.stage
            else {
                continue;
            };
            let is_introduced = introducer
                .as_ref()
                .is_some_and(|introducer| !met.contains(introducer));
            if !knew_introducer && !is_introduced {
                met.insert(name.into());
            }
        }
    }

    // ---- leave ----

    /// Starts a leave, which has three stages: intent, leave message, lingering (Serf `serf.go`,
    /// Leave). If a stage times out, that is logged and the leave continues.
    pub(in crate::node) fn start_leave(&mut self) -> Result<OpId, CommandError> {
        match self.cx.life {
            LifeState::Alive => {}
            LifeState::Leaving => return Err(CommandError::LeaveInProgress),
            LifeState::Left => {
                let id = self.new_op(Stage::Lingering);
                self.finish(id, Outcome::Leave);
                return Ok(id);
            }
        }
        self.cx.life = LifeState::Leaving;
        let own = self.cx.own_name();
        let message = self.own_leave_intent(&own, false);
        let id = self.new_op(Stage::LeaveIntent);
        if self.cx.has_peers() {
            self.cx.queue_serf(Queue::Intents, &message, Some(id));
            self.enter_stage(
                id,
                Stage::LeaveIntent,
                Some(self.cx.config.broadcast_timeout),
            );
        } else {
            self.send_leave_message(id);
        }
        Ok(id)
    }

    /// Creates a leave intent with the next Lamport time, applies it locally, and returns the
    /// encoded message.
    fn own_leave_intent(&mut self, node: &str, prune: bool) -> Vec<u8> {
        let leave = Leave {
            ltime: self.serf.clock.time(),
            node,
            prune,
        };
        self.serf.clock.increment();
        self.serf.leave_intent(&mut self.cx, &leave, Path::Local);
        encoded(|out| SerfMessage::Leave(leave).encode(out))
    }

    fn send_leave_message(&mut self, id: OpId) {
        self.enter_stage(
            id,
            Stage::LeaveMessage,
            Some(self.cx.config.broadcast_timeout),
        );
        self.detector.send_leave(&mut self.cx, id);
        if !self.cx.detector_has_peers() {
            self.linger(id);
        }
    }

    fn linger(&mut self, id: OpId) {
        self.enter_stage(
            id,
            Stage::Lingering,
            Some(self.cx.config.leave_propagate_delay),
        );
    }

    fn leave_late(&mut self, what: &str) {
        let limit = self.cx.config.broadcast_timeout;
        self.cx.notice(Level::Warn, Subsystem::Serf, "leave_late", None, || {
            format!("the leave's {what} was not gossiped often enough within {limit:?}; leaving anyway")
        });
    }

    // ---- force-leave and tags ----

    pub(in crate::node) fn start_force_leave(
        &mut self,
        name: &str,
        prune: Prune,
    ) -> Result<OpId, CommandError> {
        if self.cx.life == LifeState::Left {
            return Err(CommandError::Stopped);
        }
        if self.cx.guards_reconnects() {
            self.rejoin.stop_retrying(&mut self.cx, name);
        }
        let message = self.own_leave_intent(name, prune == Prune::Erase);
        let id = self.new_op(Stage::ForceLeave);
        if self.cx.has_peers() {
            self.cx.queue_serf(Queue::Intents, &message, Some(id));
            self.enter_stage(
                id,
                Stage::ForceLeave,
                Some(self.cx.config.broadcast_timeout),
            );
        } else {
            self.finish(id, Outcome::ForceLeave(Ok(())));
        }
        Ok(id)
    }

    pub(in crate::node) fn start_set_tags(&mut self, tags: Tags) -> Result<OpId, CommandError> {
        if self.detector.sent_leave {
            return Err(CommandError::Stopped);
        }
        let meta = self.cx.config.encode_meta(&tags);
        if meta.len() > META_BYTES_MAX {
            return Err(CommandError::TagsTooLarge);
        }
        self.cx.config.tags = tags;
        self.detector.own_meta = Bytes::from(meta);
        let id = self.new_op(Stage::SetTags);
        self.detector.announce_update(&mut self.cx, Some(id));
        if self.cx.detector_has_peers() {
            self.enter_stage(id, Stage::SetTags, Some(self.cx.config.broadcast_timeout));
        } else {
            self.finish(id, Outcome::SetTags(Ok(())));
        }
        Ok(id)
    }
}
