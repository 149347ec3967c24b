//! Direct checks of members that are accused, or that have refused a connection.
//!
//! When a process dies but its host stays up, its port closes and the next connection is refused.
//! Unlike silence, that is real evidence: the kernel still accepts connections for a process that
//! is stopped, starved or swapped out. A refusal is therefore followed up immediately, and a member
//! that receives an accusation checks the accused itself instead of waiting for its turn in the
//! probe ring.
//!
//! A check pings the member over UDP and TCP concurrently. Any sign
//! of life ends it. The ping carries the accusation, so that the accused can refute within one
//! round trip. If the connection is refused, relays are tried too, and the refusal counts unless
//! one of them gets an ack shortly afterward. The first refusal that counts triggers an accusation,
//! which is sent directly to several members so that they check too. After a second refusal, about
//! a quarter of a probe interval later, the member is declared failed if enough other members
//! accuse it. `design/failure-detection.md` explains why this is safe.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use thane_wire::gossip::{Dead, Suspect};

use crate::api::event::{AnswerWay, Cause, Path, ProbeFailure, Relay, TcpProbe};
use crate::api::member::State;
use crate::api::notice::{Level, Subsystem};
use crate::api::output::StreamId;
use crate::context::Context;
use crate::context::packets::Receiver;
use crate::context::streams::Purpose;
use crate::membership::entry::Answered;
use crate::node::detector::FailureDetector;
use crate::node::detector::observers::observers_of;
use crate::node::detector::probe::TCP_PING_PROTOCOL_MIN;
use crate::timers::{Timer, TimerKey};
use crate::util::encoded;
use crate::util::member_id::MemberId;
use crate::util::time::Time;

/// Maximum number of concurrent checks.
pub(in crate::node) const CHECKS_MAX: usize = 32;
/// Maximum number of concurrent connections for checks. An open connection outlives its check, like
/// any stream, so that a paused member can still respond. This limit is reached only if a member
/// accuses other members repeatedly.
pub(in crate::node) const CHECK_STREAMS_MAX: usize = 4 * CHECKS_MAX;
/// Maximum number of attempts per check.
const ATTEMPTS_MAX: u32 = 6;
/// Delay between a refusal and the next attempt, as a fraction of the probe interval. A process
/// that restarts within this time is never declared failed.
const RETRY_DELAY_SHARE: f64 = 0.275;
/// Number of members that are sent an accusation directly.
const WITNESSES: usize = 6;
/// Maximum number of members that may refuse connections at the same time, in a large cluster.
pub(super) const REFUSING_MAX: usize = CHECKS_MAX / 2;
/// Number of probe intervals without any response after which this node may be cut off.
pub(super) const QUIET_INTERVALS: u32 = 3;
/// Expected number of members across the cluster that check a member after learning of its
/// accusation by gossip.
const GOSSIP_CHECKERS: f64 = 3.0;

/// The checks in progress, by sequence number.
pub(in crate::node) type Checks = BTreeMap<u32, Check>;

/// A check of one member, from the first attempt to the last.
#[derive(Debug)]
pub(in crate::node) struct Check {
    target: Arc<str>,
    addr: SocketAddr,
    begun: Time,
    /// When the last ping was sent.
    last_ping: Time,
    stage: Stage,
    /// The timer that ends the current stage.
    timer: TimerKey,
    attempts: u32,
    /// The number of refusals that no ack has contradicted.
    refusals: u32,
    /// When the first refusal occurred.
    refused_since: Time,
    /// The number of pings that were sent under this sequence number.
    pings: u32,
    relays: Vec<Relay>,
    /// The connection of the latest attempt, which may have closed. `None` if too many connections
    /// were open.
    stream: Option<StreamId>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// Waiting for the next attempt.
    Waiting,
    /// A ping and a connection attempt are in flight.
    InFlight,
    /// The connection was refused, but a direct or relayed ack may still arrive.
    Refused,
}

impl Check {
    pub(in crate::node) fn check_invariants(&self) {
        assert!(
            self.refusals <= self.attempts && self.attempts <= ATTEMPTS_MAX,
            "{self:?}"
        );
    }
}

impl FailureDetector {
    /// Returns how long to wait for this member's ack before starting a check: a few of its usual
    /// round trips.
    pub(in crate::node) fn check_delay(cx: &Context, id: MemberId) -> Duration {
        let longest = cx.config.probe_timeout;
        let usual = match cx.table[id].answered().and_then(Answered::usual_rtt) {
            Some(rtt) => (rtt * 4).max(longest / 20),
            None => longest / 4,
        };
        usual.max(cx.allowed_delay(id)).min(longest)
    }

    /// Whether a refused connection to this member is evidence.
    pub(in crate::node) fn supports_tcp_pings(cx: &Context, id: MemberId) -> bool {
        cx.config.tcp_pings && cx.table[id].protocol_max() >= TCP_PING_PROTOCOL_MIN
    }

    // ---- starting a check ----

    /// Decides whether to check a member that a peer has accused. Members that received the
    /// accusation directly from the accuser always check. Of the members that receive the
    /// accusation later, only a few check, so that a large cluster does not overwhelm one member.
    pub(in crate::node) fn maybe_check_accused(
        &mut self,
        cx: &mut Context,
        id: MemberId,
        accuser: &str,
        via: Path,
    ) {
        // A check would end before the response could arrive.
        if !cx.config.detector.look_for_yourself || !cx.allowed_delay(id).is_zero() {
            return;
        }
        let is_from_accuser = match via {
            Path::Packet(from) => Self::is_address_of(cx, accuser, from),
            Path::PushPull(_) => true,
            Path::Local => return,
        };
        if is_from_accuser || cx.volunteers(GOSSIP_CHECKERS) {
            // Add jitter, so that members do not all check at the same instant.
            let delay = (cx.config.probe_timeout / 20).mul_f64(cx.rng.unit());
            self.begin_check(cx, id, Stage::Waiting, delay);
        }
    }

    /// Checks whether a member still responds after another node has claimed its name. In a large
    /// cluster, only a few nodes check.
    pub(in crate::node) fn maybe_check_name_holder(&mut self, cx: &mut Context, id: MemberId) {
        if cx.config.detector.look_for_yourself && cx.volunteers(GOSSIP_CHECKERS) {
            self.begin_check(cx, id, Stage::Waiting, cx.config.probe_timeout / 20);
        }
    }

    /// Returns whether `from` is the address of the named member.
    pub(super) fn is_address_of(cx: &Context, name: &str, from: SocketAddr) -> bool {
        cx.table
            .find(name)
            .is_some_and(|id| cx.table[id].reached_at() == from)
    }

    /// Sends a death notice to a peer that accuses a member already known to be dead. The peer
    /// missed the original notice, which is gossiped only a limited number of times.
    pub(in crate::node) fn send_death_notice(
        cx: &mut Context,
        id: MemberId,
        accuser: &str,
        via: Path,
    ) {
        let Path::Packet(from) = via else { return };
        if cx.config.detector.look_for_yourself && Self::is_address_of(cx, accuser, from) {
            let name = cx.table[id].name.clone();
            let incarnation = cx.table[id].incarnation;
            let own = cx.own_name();
            let message = encoded(|out| {
                Dead {
                    incarnation,
                    node: &name,
                    from: &own,
                }
                .encode(out);
            });
            let checksum = cx.checksum_by_name(accuser);
            cx.send(from, Receiver::Sender, checksum, &[message]);
        }
    }

    /// Starts a check because a probe's connection was refused while its ping was outstanding.
    pub(in crate::node) fn probe_was_refused(&mut self, cx: &mut Context, id: MemberId) {
        if cx.config.detector.refusals
            && !cx.is_stopping(id)
            && let Some(seq) = self.begin_check(cx, id, Stage::Refused, Self::check_delay(cx, id))
        {
            self.send_indirect_pings(cx, seq, id);
        }
    }

    fn begin_check(
        &mut self,
        cx: &mut Context,
        id: MemberId,
        stage: Stage,
        duration: Duration,
    ) -> Option<u32> {
        let entry = &cx.table[id];
        let target = entry.name.clone();
        let addr = entry.reached_at();
        let fits = id != cx.own && entry.is_live() && Self::supports_tcp_pings(cx, id);
        if !fits || cx.held.is_some() {
            return None;
        }
        // Replace a check that has not started, since the caller may already have a refusal.
        let begun = |check: &Check| check.attempts > 0 || check.stage != Stage::Waiting;
        if let Some((seq, check)) = self.checks.iter().find(|(_, check)| check.target == target) {
            if begun(check) {
                return None;
            }
            let seq = *seq;
            cx.timers.cancel(check.timer);
            self.checks.remove(&seq);
        }
        if self.checks.len() >= CHECKS_MAX {
            cx.counters.looks_over_limit += 1;
            return None;
        }
        // A waiting check may be canceled before it starts.
        cx.counters.looks += u64::from(stage != Stage::Waiting);
        let seq = cx.next_seq();
        let timer = cx.timers.set(cx.now + duration, Timer::CheckStep { seq });
        let check = Check {
            target,
            addr,
            begun: cx.now,
            last_ping: cx.now,
            stage,
            timer,
            attempts: u32::from(stage == Stage::Refused),
            refusals: 0,
            refused_since: cx.now,
            pings: 0,
            relays: Vec::new(),
            stream: None,
        };
        self.checks.insert(seq, check);
        Some(seq)
    }

    // ---- running a check ----

    /// Advances a check at the end of a stage.
    pub(in crate::node) fn check_step(&mut self, cx: &mut Context, seq: u32) {
        let Some(check) = self.checks.get(&seq) else {
            return;
        };
        let Some(id) = cx
            .table
            .find(&check.target)
            .filter(|id| cx.table[*id].is_live())
        else {
            self.end_check(cx, seq);
            return;
        };
        match check.stage {
            Stage::Waiting if check.attempts < ATTEMPTS_MAX => self.attempt_check(cx, seq, id),
            // There was neither an ack nor a refusal, so leave the decision to probes and the
            // suspicion timeout.
            Stage::Waiting | Stage::InFlight => {
                self.end_check(cx, seq);
            }
            Stage::Refused => self.count_refusal(cx, seq, id),
        }
    }

    fn enter_stage(&mut self, cx: &mut Context, seq: u32, stage: Stage, duration: Duration) {
        if let Some(check) = self.checks.get_mut(&seq) {
            check.stage = stage;
            cx.timers.cancel(check.timer);
            check.timer = cx.timers.set(cx.now + duration, Timer::CheckStep { seq });
        }
    }

    fn attempt_check(&mut self, cx: &mut Context, seq: u32, id: MemberId) {
        self.enter_stage(cx, seq, Stage::InFlight, cx.config.probe_timeout);
        let Some(check) = self.checks.get_mut(&seq) else {
            return;
        };
        cx.counters.looks += u64::from(check.attempts == 0 && check.pings == 0);
        check.attempts += 1;
        check.pings += 1;
        check.last_ping = cx.now;
        let addr = check.addr;
        let target = check.target.clone();
        let ping = Bytes::from(cx.encode_ping(seq, &target));
        let entry = &cx.table[id];
        if let Some(suspicion) = entry.suspicion() {
            let incarnation = entry.incarnation;
            let from = &suspicion.accusers()[0];
            let accusation = encoded(|out| {
                Suspect {
                    incarnation,
                    node: &target,
                    from,
                }
                .encode(out);
            });
            // Put the accusation first, so that the ack to the ping can carry the refutation.
            cx.send_to_member(id, addr, &[accusation.into(), ping]);
        } else {
            cx.send_to_member(id, addr, &[ping]);
        }
        self.ping_alternate_address(cx, id);
        let stream = if cx.check_streams() >= CHECK_STREAMS_MAX {
            cx.counters.looks_over_limit += 1;
            None
        } else if cx.uses_datagram_keys(id) && !cx.responds_only_over_tcp(id) {
            // Several members check at once, and their handshakes would fill a slow line.
            Some(cx.dial_bare(addr, Purpose::RefusalTest { seq }, cx.config.tcp_timeout))
        } else {
            Some(cx.dial(addr, Receiver::Member(id), Purpose::Check { seq, target }))
        };
        if let Some(check) = self.checks.get_mut(&seq) {
            check.stream = stream;
        }
    }

    /// Handles a refused connection. The host is responding, so an ack has had time to arrive too,
    /// but it gets a short grace period anyway.
    pub(in crate::node) fn check_refused(&mut self, cx: &mut Context, seq: u32) {
        let Some(check) = self
            .checks
            .get(&seq)
            .filter(|check| check.stage == Stage::InFlight)
        else {
            return;
        };
        if !cx.config.detector.refusals {
            self.end_check(cx, seq);
            return;
        }
        let Some(id) = cx.table.find(&check.target) else {
            return;
        };
        self.enter_stage(cx, seq, Stage::Refused, Self::check_delay(cx, id));
        self.send_indirect_pings(cx, seq, id);
    }

    /// Sends indirect pings, in case other members can reach the target.
    fn send_indirect_pings(&mut self, cx: &mut Context, seq: u32, id: MemberId) {
        let own = cx.own;
        let relays = cx.choose_with_keys(cx.config.indirect_checks, |other, entry| {
            other != own && other != id && entry.state == State::Alive
        });
        let mut named = Vec::with_capacity(relays.len());
        for relay in &relays {
            let target = &cx.table[id];
            let message =
                cx.encode_indirect_ping(seq, &target.name, (target.ip, target.port).into(), false);
            cx.send_to_member(*relay, cx.table[*relay].reached_at(), &[message]);
            // A refusal counts long before a nack could arrive.
            named.push(Relay {
                name: cx.table[*relay].name.clone(),
                asked_to_nack: false,
                nacked: false,
            });
        }
        if let Some(check) = self.checks.get_mut(&seq) {
            check.relays = named;
        }
    }

    /// Counts a refusal that no member has contradicted.
    fn count_refusal(&mut self, cx: &mut Context, seq: u32, id: MemberId) {
        self.enter_stage(
            cx,
            seq,
            Stage::Waiting,
            cx.config.probe_interval.mul_f64(RETRY_DELAY_SHARE),
        );
        let Some(check) = self.checks.get_mut(&seq) else {
            return;
        };
        check.refusals += 1;
        if check.refusals == 1 {
            check.refused_since = cx.now;
            self.accuse_after_refusal(cx, seq, id);
        }
        self.judge_refusals(cx, id);
    }

    fn accuse_after_refusal(&mut self, cx: &mut Context, seq: u32, id: MemberId) {
        let Some(check) = self.checks.get(&seq) else {
            return;
        };
        let failure = ProbeFailure {
            sent: check.begun,
            nacks: 0,
            relays: check.relays.clone(),
            tcp: TcpProbe::Refused,
            health: cx.awareness.score(),
        };
        let target = check.target.clone();
        cx.notice(
            Level::Info,
            Subsystem::Memberlist,
            "probe_failed",
            Some(target.clone()),
            || {
                format!(
                    "suspecting {target}: {} refuses connections and does not respond to pings",
                    check.addr
                )
            },
        );
        let own = cx.own_name();
        let accusation = Suspect {
            incarnation: cx.table[id].incarnation,
            node: &target,
            from: &own,
        };
        self.suspect(cx, &accusation, Cause::ProbeFailed(failure), Path::Local);
        Self::notify_witnesses(cx, id, &accusation);
    }

    /// Sends the accusation to the member's observers, its other accusers and some more members, so
    /// that they check too.
    fn notify_witnesses(cx: &mut Context, id: MemberId, accusation: &Suspect<'_>) {
        let own = cx.own;
        let Some(suspicion) = cx.table[id].suspicion() else {
            return;
        };
        let observers = observers_of(cx, id);
        let accusers = suspicion
            .accusers()
            .iter()
            .filter_map(|name| cx.table.find(name));
        let accusers = accusers.filter(|accuser| !observers.contains(accuser));
        let mut notified: Vec<_> = observers
            .iter()
            .copied()
            .chain(accusers)
            .filter(|other| *other != own && *other != id && cx.table[*other].state == State::Alive)
            .collect();
        notified.truncate(WITNESSES);
        let more = cx.choose_with_keys(WITNESSES - notified.len(), |other, entry| {
            other != own && other != id && entry.state == State::Alive && !notified.contains(&other)
        });
        notified.extend(more);
        let message = encoded(|out| accusation.encode(out));
        for witness in notified {
            cx.send_to_member(witness, cx.table[witness].reached_at(), &[&message]);
        }
    }

    // ---- finishing a check ----

    /// Handles an ack over UDP or TCP. Returns whether it belongs to a check.
    pub(in crate::node) fn check_acked(
        &mut self,
        cx: &mut Context,
        seq: u32,
        way: AnswerWay,
    ) -> bool {
        let Some(check) = self.end_check(cx, seq) else {
            return false;
        };
        cx.counters.looks_answered += 1;
        // After relays or a second ping, an ack does not show whether it came directly or which
        // ping it belongs to.
        let is_direct = check.pings == 1 && check.relays.is_empty();
        let way = if way == AnswerWay::Direct && !is_direct {
            AnswerWay::Relayed
        } else {
            way
        };
        cx.note_answer(&check.target, check.last_ping, way);
        true
    }

    /// Ends any check of a member that is gone or has shown a sign of life.
    pub(in crate::node) fn end_check_of(&mut self, cx: &mut Context, name: &str) {
        self.end_checks_where(cx, |check| *check.target == *name);
    }

    /// Ends any check of the member at this address, since a packet from it proves that it is
    /// alive.
    pub(in crate::node) fn packet_received_from(&mut self, cx: &mut Context, from: SocketAddr) {
        self.end_checks_where(cx, |check| check.addr == from);
        self.subject_sent_packet(cx, from);
    }

    /// Ends all checks, since observations from before a pause prove nothing after it.
    pub(in crate::node) fn abandon_checks(&mut self, cx: &mut Context) {
        self.end_checks_where(cx, |_look| true);
        while let Some(&id) = self.verifications.keys().next() {
            self.end_verification(cx, id);
        }
    }

    fn end_checks_where(&mut self, cx: &mut Context, should_end: impl Fn(&Check) -> bool) {
        if !self.checks.is_empty() {
            let over = self.checks.iter().filter(|(_, check)| should_end(check));
            let over: Vec<_> = over.map(|(seq, _)| *seq).collect();
            for seq in over {
                self.end_check(cx, seq);
            }
        }
    }

    /// Ends a check, and abandons its connection if that is not yet established.
    fn end_check(&mut self, cx: &mut Context, seq: u32) -> Option<Check> {
        let check = self.checks.remove(&seq)?;
        cx.timers.cancel(check.timer);
        if let Some(stream) = check.stream {
            cx.give_up_dialing(stream);
        }
        Some(check)
    }

    /// Declares a member failed if it has refused enough connections, given the number of other
    /// accusers.
    pub(in crate::node) fn judge_refusals(&mut self, cx: &mut Context, id: MemberId) {
        let entry = &cx.table[id];
        let name = entry.name.clone();
        let incarnation = entry.incarnation;
        let Some(check) = self.checks.values().find(|check| check.target == name) else {
            return;
        };
        let Some(suspicion) = entry.suspicion() else {
            return;
        };
        let own = cx.own_name();
        let others = suspicion
            .accusers()
            .iter()
            .filter(|accuser| **accuser != own)
            .count();
        let refusals = check.refusals;
        let since = check.refused_since;
        if refusals < Self::refusals_needed(cx, id, others)
            || self.too_many_refuse(cx)
            || others == 0 && Self::may_be_cut_off(cx, since)
            || !self.observation.trusts_refusals(cx, id)
        {
            return;
        }
        let accusers = suspicion.accusers().to_vec();
        cx.counters.verdicts_by_refusal += 1;
        cx.notice(
            Level::Info,
            Subsystem::Memberlist,
            "refused_verdict",
            Some(name.clone()),
            || {
                format!(
                    "declaring {name} failed: it refused {refusals} connections, and {others} \
                     other members also accuse it"
                )
            },
        );
        let cause = Cause::Refused {
            refusals,
            since,
            accusers,
        };
        self.dead(
            cx,
            &Dead {
                incarnation,
                node: &name,
                from: &own,
            },
            cause,
            Path::Local,
        );
    }

    /// Returns whether the refusals of a member that began at `since` may come from a firewall that
    /// rejects all of this node's traffic. They are then no better than silence.
    fn may_be_cut_off(cx: &Context, since: Time) -> bool {
        if !cx.observes() || cx.last_response >= since {
            return false;
        }
        // No response can arrive if this is the only other member. But its responses would have
        // lasted until it crashed.
        let was_quiet = since.since(cx.last_response) > cx.config.probe_interval * QUIET_INTERVALS;
        cx.table.live() > 2 || was_quiet
    }

    /// The number of members that could confirm a refusal, up to `most`.
    fn possible_witnesses(cx: &Context, id: MemberId, limit: usize) -> usize {
        cx.table
            .ring()
            .iter()
            .filter(|other| {
                **other != cx.own && **other != id && cx.table[**other].state == State::Alive
            })
            .take(limit)
            .count()
    }

    /// Returns the number of refused connections needed for a verdict. Fewer accusers mean more
    /// refusals, and three are needed if there are no possible witnesses.
    fn refusals_needed(cx: &Context, id: MemberId, others: usize) -> u32 {
        let possible = Self::possible_witnesses(cx, id, 2);
        let needed = match others {
            _ if possible == 0 => 3,
            _ if others >= possible => 2,
            1.. => 4,
            0 => ATTEMPTS_MAX,
        };
        // A node in poor health needs more proof.
        if cx.awareness.score() > 0 {
            needed + 2
        } else {
            needed
        }
    }

    /// Returns whether so many members refuse connections that a network problem is more likely
    /// than dead processes.
    pub(super) fn too_many_refuse(&self, cx: &Context) -> bool {
        let refusing = self
            .checks
            .values()
            .filter(|check| check.refusals > 0)
            .count();
        refusing > Self::refusing_max(cx)
    }

    pub(super) fn refusing_max(cx: &Context) -> usize {
        (cx.table.known() / 3).clamp(2, REFUSING_MAX)
    }
}
