//! Enforces the [rules of succession](crate::cluster_log).
//!
//! Packets and streams with data name their sender's log, and are dropped if it differs. That leads
//! to a *meeting*: a full state exchange, in which each side decides whether it moves to the other's
//! log. If neither does, both list the other as failed and ignore its gossip. They keep meeting, so
//! the refusal ends by itself once an operator has resolved it.

mod moves;

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use thane_wire::gossip::{Alive, Message};
use thane_wire::packet::Checksum;
use thane_wire::stream::{LOG_LAYER, PushPull};
use thane_wire::{DecodeError, wire};

use super::raft_log::{LogTrailer, TWO_CLUSTERS};
use crate::api::delegate::{Candidate, Veto};
use crate::api::member::State;
use crate::api::output::StreamId;
use crate::cluster_log::meeting::{Meeting, Side};
use crate::cluster_log::rules::{Refusal, Succession, Verdict};
use crate::cluster_log::{ClusterLog, LogCommand, LogHistory, LogId, LogRefusal};
use crate::context::Context;
use crate::context::log::{Introduction, LogMessage};
use crate::context::packets::Receiver;
use crate::layer::registry::Layers;
use crate::node::anti_entropy::{AntiEntropy, digests, raft_log};
use crate::node::serf::seeds;

use crate::membership::capabilities::Capabilities;
use crate::node::Node;
use crate::node::detector::FailureDetector;
use crate::node::detector::claims::Holder;
use crate::trust::grant::Role;

/// Maximum number of refused peers that a node remembers.
const REFUSALS_MAX: usize = 1024;
/// How long after its start a member that is listed as a voter waits for that voter to start. It
/// takes a moment, unless the application runs without one.
const VOTER_STARTS_WITHIN: Duration = Duration::from_secs(10);
/// Maximum number of refused peers that a node calls to get a new verdict. This covers the
/// voters of most clusters, and the other peers follow those.
const MEETINGS_MAX: usize = 5;
/// How long a refusal is reported after the last meeting.
const REPORTED_FOR: Duration = Duration::from_secs(300);

impl Node {
    /// Returns the log that this node belongs to, once it knows one.
    pub fn cluster_log(&self) -> Option<&ClusterLog> {
        self.cx.log.own.as_ref()
    }

    /// Returns the peers that this node has recently refused because of their logs, oldest first.
    pub fn log_refusals(&self) -> Vec<LogRefusal> {
        let recent = self
            .cx
            .log
            .refusals
            .values()
            .filter(|(at, _)| self.cx.now.since(*at) < REPORTED_FOR);
        let mut recent: Vec<_> = recent.collect();
        recent.sort_by_key(|(at, _)| *at);
        recent.into_iter().map(|(_, it)| it.clone()).collect()
    }

    /// Returns whether this node has arrived in a cluster in which another running node has its name.
    pub fn is_duplicate(&self) -> bool {
        self.cx.log.withholds_data && self.detector.is_voting()
    }

    pub(crate) fn command_log(&mut self, command: LogCommand) {
        let own = self.cx.log.own.clone();
        match (command, own) {
            (LogCommand::ExpectVoters(names), _) => self.cx.log.expected_voters = names,
            (LogCommand::VoterHasLog(has_log), _) => self.voter_reported(has_log),
            (LogCommand::MeetAwaited, _) => {
                let awaited = self.cx.log.awaited;
                self.meet_refused(awaited.as_slice());
            }
            (LogCommand::VoterReleased(to), _) => self.voter_released(to),
            (LogCommand::VoterKeptLog { to, writes }, _) => self.voter_kept_log(to, writes),
            (LogCommand::VotersResponded { refused, voters }, _) => {
                self.voters_responded(refused, voters);
            }
            (LogCommand::MarkUsed, Some(log)) => self.update_log(ClusterLog {
                is_used: true,
                ..log
            }),
            (LogCommand::Replace(ids), Some(mut log)) => {
                log.add_replaced(&ids);
                self.update_log(log);
            }
            (LogCommand::Adopt(ids), Some(mut log)) => {
                let mut history = self.cx.log.history.clone();
                for id in &ids {
                    history.add_adoption(*id, log.id);
                }
                log.add_replaced(&ids);
                self.update_log_and_history(log, &history);
                self.meet_refused(&ids);
            }
            (LogCommand::Surrender(to), Some(log)) => {
                let mut history = LogHistory::default();
                history.choices.surrendered_to = Some(to);
                self.update_log_and_history(log, &history);
            }
            (LogCommand::Confirm { raft, is_used }, own) => {
                let id = LogId::of_raft(raft);
                let mut log = own.unwrap_or(ClusterLog {
                    id,
                    birth: id.origin,
                    ..ClusterLog::default()
                });
                if id.recoveries > log.id.recoveries {
                    log = log.recovered(String::new(), id.recoveries, 0);
                    log.birth = id.origin;
                }
                log.is_used |= is_used;
                self.update_log(log);
            }
            (_, None) => {}
        }
    }

    /// Calls the refused members of these logs that this node has met last.
    fn meet_refused(&mut self, logs: &[LogId]) {
        let refusals = self.cx.log.refusals.values();
        let peers = refusals.filter(|(_, it)| logs.contains(&it.log));
        let mut peers: Vec<_> = peers.map(|(at, it)| (*at, it.addr)).collect();
        peers.sort_unstable();
        for (_, addr) in peers.into_iter().rev().take(MEETINGS_MAX) {
            self.meet_again(addr);
        }
    }

    fn update_log(&mut self, log: ClusterLog) {
        self.update_log_and_history(log, &LogHistory::default());
    }

    /// Merges what another member of this node's log knows.
    fn merge_log(&mut self, mut own: ClusterLog, theirs: &ClusterLog, history: &LogHistory) {
        own.merge(theirs);
        self.update_log_and_history(own, history);
    }

    /// Stores a change, and passes it on. `learned` adds to the history that the node has of this log.
    fn update_log_and_history(&mut self, log: ClusterLog, learned: &LogHistory) {
        let has_moved = self.cluster_log().is_some_and(|own| own.id != log.id);
        let mut history = if has_moved {
            LogHistory::default()
        } else {
            self.cx.log.history.clone()
        };
        history.merge(learned);
        let is_unchanged = self.cluster_log() == Some(&log) && self.cx.log.history == history;
        if is_unchanged || !self.cx.config.abilities.has(Capabilities::CHECKS_LOGS) {
            return;
        }

        let known = self.cx.log.history.choices.surrendered_to;
        let surrender = history
            .choices
            .surrendered_to
            .filter(|to| Some(*to) != known);
        self.cx.log.set(Some(log));
        self.cx.log.history = history;
        if has_moved {
            self.cx.log.refusals.clear();
            let conversations = self
                .cx
                .streams
                .iter()
                .filter(|(_, stream)| stream.talk.is_some());
            for id in conversations.map(|(id, _)| *id).collect::<Vec<_>>() {
                self.withhold(id);
            }
        }

        let own = self.cx.own;
        let mut peers = self.cx.successors().to_vec();
        peers.extend(
            self.cx
                .choose_with_keys(self.cx.config.gossip_nodes, |id, it| {
                    id != own && it.is_live() && !peers.contains(&id)
                }),
        );
        for id in peers {
            let to = self.cx.table[id].reached_at();
            if self.cx.checks_logs(to, Receiver::Member(id)) {
                introduce(&mut self.cx, to, Receiver::Member(id));
            }
        }
        if let Some(to) = surrender {
            self.meet_refused(&[to]);
        }
    }

    /// Closes a stream that must carry no data.
    pub(in crate::node) fn withhold(&mut self, id: StreamId) {
        self.abort_stream(
            id,
            Veto::new("the name or the Raft log of one side is in dispute").into(),
        );
    }

    /// A peer that has just restarted cannot tell a copy that its original is running, so a node that
    /// has moved checks its former address itself.
    pub(in crate::node) fn check_former_address(&mut self, peer: SocketAddr, remote: &PushPull) {
        let Some(former) = self.arrival.former_addr() else {
            return;
        };
        let has_peer_restarted = remote.header.nodes == 1 && self.rejoin.knew_member_at(peer);
        let may_be_copy = self.cx.log.own.is_some() && !self.detector.has_taken_name();
        if has_peer_restarted && may_be_copy {
            let holder = Holder::new(former, self.detector.own_incarnation, None);
            self.cx.log.withholds_data |= self.detector.name_is_held(&mut self.cx, holder);
        }
    }

    pub(in crate::node) fn is_from_other_log(
        &mut self,
        from: SocketAddr,
        messages: &[Result<Message<'_>, DecodeError>],
    ) -> bool {
        let named = messages.iter().flatten().find_map(|message| match message {
            Message::Layer(part) if part.layer == LOG_LAYER => Some(part.message),
            _ => None,
        });
        match named {
            Some(message) => !self.accepts_log(from, message),
            None => self.cx.log.refusals.contains_key(&from),
        }
    }

    pub(in crate::node) fn stream_named_log(&mut self, id: StreamId, message: &[u8]) {
        if self
            .cx
            .streams
            .get(&id)
            .map(|stream| stream.peer)
            .is_some_and(|from| !self.accepts_log(from, message))
        {
            self.withhold(id);
        }
    }

    fn accepts_log(&mut self, from: SocketAddr, message: &[u8]) -> bool {
        if self.cx.log.is_own_stamp(message) {
            self.cx.log.refusals.remove(&from);
            return true;
        }
        let own = self.cx.log.own.clone();
        let (addr, theirs) = match (
            wire::decode(&Bytes::copy_from_slice(message)),
            own.as_ref().map(LogMessage::stamp),
        ) {
            (Ok(LogMessage::Stamp { id, .. }), Some(LogMessage::Stamp { id: own, .. }))
                if id == own =>
            {
                introduce(&mut self.cx, from, Receiver::Sender);
                return true;
            }
            (Ok(LogMessage::Stamp { .. }), _) => (from, None),
            (Ok(LogMessage::Full(peer, history)), _) => (
                address_of(&self.cx, &peer).unwrap_or(from),
                Some((peer.log, history)),
            ),
            (Err(_), _) => return false,
        };

        match (own, theirs) {
            (Some(own), Some((theirs, history))) if own.id == theirs.id => {
                self.merge_log(own, &theirs, &history);
                self.cx.log.refusals.remove(&addr);
            }
            (Some(_), _) => {
                meet(&mut self.cx, addr);
                return false;
            }
            // Only a full state exchange shows whether an operator means this log.
            (None, Some((theirs, _))) if self.doubts(&theirs) => return false,
            (None, _) if self.cx.log.refusals.contains_key(&addr) => return false,
            // This node may have taken over the address of one of the sender's members.
            (None, _) if !seeds::is_member_at(&self.cx, addr) => {
                return !self.cx.detector_has_peers() && !self.arrival.avoids_strangers(&self.cx);
            }
            (None, Some((theirs, history))) if fits_voters(&self.layers, &theirs) => {
                self.update_log_and_history(theirs, &history);
            }
            (None, _) => meet(&mut self.cx, addr),
        }
        true
    }

    pub(in crate::node) fn rival_inspected(&mut self, addr: SocketAddr, remote: &PushPull) {
        if let Some(((peer, voters), own)) =
            LogTrailer::of(remote).sender.zip(self.cx.log.own.clone())
            && peer.log.id != own.id
        {
            let meeting = self.meeting(&own, (&peer, &voters), remote, None);
            let refusal = match meeting.verdict() {
                // An inspection merges nothing, so it never makes this node move.
                Verdict::Same | Verdict::Follow(_) => Refusal::Separate,
                Verdict::Refuse(Refusal::HasQuorum) => return,
                Verdict::Refuse(refusal) => refusal,
            };
            self.refuse(meeting, refusal, addr);
        }
    }

    /// Decides whether to merge a peer's state. `dialed` is its address, if this node has called it.
    pub(super) fn admit_log(
        &mut self,
        remote: &PushPull,
        dialed: Option<SocketAddr>,
    ) -> Result<(), Veto> {
        let trailer = LogTrailer::of(remote);
        // A voter gives up its Raft log when it moves, so no lesser role may announce a successor.
        let is_trusted = !self.cx.requires_identities()
            || self
                .cx
                .sender()
                .is_some_and(|peer| peer.role == Role::Voter);
        let (Some(own), Some((peer, voters))) = (self.cx.log.own.clone(), &trailer.sender) else {
            return self.admit_without_id(remote, trailer, dialed, is_trusted);
        };
        let addr = address_of(&self.cx, peer).filter(|_| !self.cx.is_from_another(&peer.name));
        let addr = addr.ok_or_else(|| Veto::new("the peer's name or address is invalid"))?;

        let meeting = self.meeting(&own, (peer, voters), remote, dialed);
        let is_reliable = is_trusted && !meeting.needs_cover_from_voter();
        match meeting.verdict() {
            Verdict::Same => {
                self.merge_log(own, &peer.log, &meeting.peer.history);
                self.cx.log.refusals.remove(&addr);
                Ok(())
            }
            Verdict::Follow(why) if is_reliable || why == Succession::Unused => {
                if !self.follow(meeting, why, addr) {
                    return Err(self.veto_for_now(addr));
                }
                if let Some(addr) = dialed {
                    // The peer has not merged this node's state.
                    self.cx
                        .dial(addr, Receiver::Sender, self.cx.join_purpose(None));
                }
                Ok(())
            }
            Verdict::Refuse(Refusal::HasQuorum) if is_reliable => {
                Err(self.refuse(meeting, Refusal::HasQuorum, addr))
            }
            Verdict::Follow(_) | Verdict::Refuse(Refusal::HasQuorum) => {
                let voter =
                    live_in(&self.cx, remote).find(|it| voters.iter().any(|name| name == it.name));
                if let Some(addr) = voter.map(|it| it.addr).filter(|addr| Some(*addr) != dialed) {
                    self.cx.log.invited = [addr].into();
                    self.meet_again(addr);
                }
                Err(Veto::new(
                    "only a voter can confirm that the Raft log was replaced; join a voter instead",
                ))
            }
            Verdict::Refuse(Refusal::PeerIsBehind) => {
                // A peer without a history stores no refusal, so its member list has to do.
                let is_older_original = trailer.history.is_none()
                    && peer.name == own.recovered_voter
                    && meeting.peer.lists_quorum;
                if meeting.is_refused_by_source() || is_older_original {
                    self.update_log(ClusterLog {
                        is_copy: true,
                        ..own
                    });
                } else if meeting.newer_writes_of_peer() == 0 && !meeting.is_adopted() {
                    return Err(Veto::new(format!(
                        "{} has not followed the recovery of the voters yet; if that lasts, run 'thane doctor' there",
                        peer.name
                    )));
                }
                Err(self.refuse(meeting, Refusal::Separate, addr))
            }
            Verdict::Refuse(refusal) => Err(self.refuse(meeting, refusal, addr)),
        }
    }

    fn admit_without_id(
        &mut self,
        remote: &PushPull,
        trailer: LogTrailer,
        dialed: Option<SocketAddr>,
        is_trusted: bool,
    ) -> Result<(), Veto> {
        if let Some((peer, voters)) = &trailer.sender {
            self.admit_first_log(peer, voters)?;
        }
        let has_voter = self.anti_entropy.raft_log(&self.cx, &self.layers).is_some();
        self.anti_entropy
            .admit_raft_log(&mut self.cx, &self.layers, remote)?;
        if let Some(addr) = dialed {
            self.cx.log.refusals.remove(&addr);
        }
        let may_follow = is_trusted && dialed.is_some() && !has_voter;
        match (trailer.sender, trailer.log.zip(self.cluster_log())) {
            (Some((peer, _)), _) if is_trusted || fits_voters(&self.layers, &peer.log) => {
                self.update_log_and_history(peer.log, &trailer.history.unwrap_or_default());
            }
            // The cluster was rebuilt, and no leader has confirmed its log ID yet.
            (None, Some((theirs, own)))
                if may_follow && LogId::of_raft(theirs.id).origin != own.birth =>
            {
                self.cx.log.set(None);
            }
            _ => {}
        }
        Ok(())
    }

    /// Keeps a node without a log out of one that was recovered by mistake. Such a voter is often
    /// still among the seeds, and the first log that a node meets becomes its own.
    fn admit_first_log(&mut self, peer: &Introduction, voters: &[String]) -> Result<(), Veto> {
        if !self.doubts(&peer.log) || self.cx.log.expected_voters == voters {
            return Ok(());
        }
        let name = &peer.name;
        let reason = format!(
            "{TWO_CLUSTERS}, each with its own voters ({}; {}): {name} has Raft log {}, which was \
             recovered from a removed voter or from a copy. If that was a mistake or a drill, stop \
             {name}, and move its data directory aside. To join that log anyway, give this agent \
             its -voters",
            voters.join(", "),
            self.cx.log.expected_voters.join(", "),
            peer.log.id,
        );
        self.cx.counters.merges_refused += 1;
        if let Some(addr) = address_of(&self.cx, peer) {
            self.keep_out(LogRefusal {
                name: name.clone(),
                addr,
                reason: reason.clone(),
                log: peer.log.id,
                newer_writes: 0,
                has_quorum: false,
                is_successor: false,
            });
        }
        Err(Veto::new(reason))
    }

    /// Whether this node, which has no log, must compare its settings with a log before it joins.
    fn doubts(&self, log: &ClusterLog) -> bool {
        log.is_mistaken() && !self.cx.log.expected_voters.is_empty()
    }

    fn meeting(
        &self,
        own: &ClusterLog,
        (peer, their_voters): (&Introduction, &[String]),
        remote: &PushPull,
        dialed: Option<SocketAddr>,
    ) -> Meeting {
        let cx = &self.cx;
        let trailer = LogTrailer::of(remote);
        let listed: Vec<_> = live_in(cx, remote).collect();

        let our_voters = self.anti_entropy.known_voters(cx, &self.layers);
        let their_history = trailer.history.unwrap_or_default();
        let first_recovered = their_history.recovery_of(own.id).map(|it| &it.voter);
        let recovered = first_recovered
            .into_iter()
            .chain([&peer.log.recovered_voter]);
        let candidates = our_voters.iter().chain(recovered);
        let running_here = candidates.filter(|name| runs_only_here(cx, name, &listed));
        let data_origin = self.anti_entropy.data_origin(cx, &self.layers);
        let voter_list = self.layers.iter().find_map(|layer| layer.voter_list(own));
        let own = Side {
            name: cx.config.name.clone(),
            log: own.clone(),
            history: cx.log.history.clone(),
            running: running_here.cloned().collect(),
            voters: our_voters,
            lists_quorum: data_origin.has_quorum,
            restore: data_origin.restore,
            newer_writes: None,
        };

        let running_there = their_voters.iter().filter(|name| {
            let mut namesakes = listed.iter().filter(|it| it.name == **name);
            namesakes.any(|it| !seeds::is_member_at(cx, it.addr))
        });
        let their_side = Side {
            name: peer.name.clone(),
            log: peer.log.clone(),
            history: their_history,
            running: running_there.cloned().collect(),
            voters: their_voters.to_vec(),
            lists_quorum: trailer.data_origin.has_quorum,
            restore: trailer.data_origin.restore,
            newer_writes: trailer.newer_writes,
        };

        let expects_voter =
            own.voters.contains(&own.name) && cx.now.since_start() < VOTER_STARTS_WITHIN;
        Meeting {
            own,
            peer: their_side,
            voter_list,
            lacks_raft_log: !cx.log.voter_has_log.unwrap_or(expects_voter),
            configured_voters: cx.log.expected_voters.clone(),
            is_fellow_member: raft_log::live_entry(cx, &peer.name)
                .is_some_and(|entry| Some(entry.reached_at()) == address_of(cx, peer)),
            is_sought: dialed.is_some_and(|addr| self.seeks(addr)),
            are_voters_checked: false,
        }
    }

    /// Whether an operator has pointed this node to an address. Without seeds, the addresses that it
    /// remembers are all that it has.
    fn seeks(&self, addr: SocketAddr) -> bool {
        let has_seeds = self.cx.has_seeds || self.cx.misses_seeds();
        !has_seeds
            || self.cx.log.invited.contains(&addr)
            || self.seeds.resolved().any(|seed| seed == addr)
    }
}

impl AntiEntropy {
    pub(super) fn known_voters(&self, cx: &Context, layers: &Layers) -> Vec<String> {
        layers
            .raft_log()
            .or_else(|| self.raft_log(cx, layers))
            .map_or_default(|log| log.voters)
    }
}

fn introduce(cx: &mut Context, to: SocketAddr, receiver: Receiver<'_>) {
    if let Some(message) = cx.full_log_message() {
        cx.send(to, receiver, Checksum::Omit, &[message.framed()]);
    }
}

pub(in crate::node) fn withhold_if_disputed(
    cx: &mut Context,
    detector: &mut FailureDetector,
    remote: &PushPull,
) {
    let is_held = || {
        remote
            .nodes()
            .flatten()
            .any(|record| FailureDetector::holder_in(cx, &record).is_some())
    };
    cx.log.withholds_data |= detector.name_is_disputed() && is_held();
}

/// Whether the list of voters that this node has, if any, belongs to this log.
fn fits_voters(layers: &Layers, log: &ClusterLog) -> bool {
    let listed = LogId::of_raft(layers.raft_log().map_or(0, |log| log.id));
    listed == LogId::UNKNOWN || (listed.origin, listed.recoveries) == (log.birth, log.id.recoveries)
}

fn address_of(cx: &Context, peer: &Introduction) -> Option<SocketAddr> {
    let announced = cx
        .sender()
        .map(|sender| sender.addr)
        .or_else(|| peer.addr.parse().ok())?;
    Some(cx.address_of(&peer.name, announced))
}

/// Rejects the announcement of a refused peer, which a Serf member may have forwarded. The
/// machine may have been reinstalled since, so this node checks again.
pub(in crate::node) fn refuses_announcement(cx: &mut Context, alive: &Alive<'_>) -> bool {
    if cx.log.refusals.is_empty() {
        return false;
    }
    let addr = Candidate::announced(alive, cx.config.bind_port).map(|it| it.addr);
    let Some(addr) = addr.filter(|addr| cx.log.refusals.contains_key(addr)) else {
        return false;
    };
    if cx.may_meet(addr) {
        digests::rejoin_without_digest(cx, &alive.node.into(), addr);
    }
    true
}

fn meet(cx: &mut Context, addr: SocketAddr) {
    if cx.config.abilities.has(Capabilities::CHECKS_LOGS) && cx.may_meet(addr) {
        cx.dial(addr, Receiver::Anyone, cx.join_purpose(None));
    }
}

/// Whether a member runs in this node's cluster, and is not among the peer's live members.
fn runs_only_here(cx: &Context, name: &str, listed: &[Candidate<'_>]) -> bool {
    let entry = raft_log::live_entry(cx, name).filter(|_| !cx.is_unreachable(name));
    name == cx.config.name
        || entry.is_some_and(|entry| listed.iter().all(|it| it.addr != entry.addr()))
}

fn live_in<'a>(cx: &Context, remote: &'a PushPull) -> impl Iterator<Item = Candidate<'a>> {
    let listed = remote
        .nodes()
        .flatten()
        .filter_map(|record| Candidate::recorded(&record, cx.config.bind_port));
    listed.filter(|it| matches!(it.state, State::Alive | State::Suspect))
}
