//! Direct checks of members that are accused, or that have refused a connection.
//!
//! When a process dies and its machine lives, its port is closed, and the next connection is refused. That is
//! evidence, unlike silence: a process that is stopped, starved or swapped out still has a kernel that accepts
//! connections. So a refusal is followed up at once, and a member that receives an accusation checks the accused
//! itself, instead of waiting for its turn in the probe ring.
//!
//! A check is a ping over UDP and one over TCP at the same time. Any sign of life ends it. The ping carries the
//! accusation, so that the accused can refute within one round trip. If the connection is refused, relays are asked
//! too, and after a short time for their answers the refusal counts. The first one that counts makes an accusation,
//! which is sent to several members directly, so that they check too. The second one, a quarter of a probe interval
//! later, makes a verdict if enough others accuse the member. `docs/concepts/failure-detection.md` explains why that is safe.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use thane_wire::gossip::{Dead, Suspect};

use crate::context::Context;
use crate::context::streams::Purpose;
use crate::entry::Answered;
use crate::event::{AnswerWay, Cause, Path, ProbeFailure, Relay, TcpProbe};
use crate::member::State;
use crate::member_id::MemberId;
use crate::node::detector::FailureDetector;
use crate::node::detector::probe::TCP_PING_PROTOCOL_MIN;
use crate::notice::{Level, Subsystem};
use crate::output::StreamId;
use crate::time::Time;
use crate::timers::{Timer, TimerKey};

/// Most members that are looked at at one time.
pub(in crate::node) const LOOKS_MAX: usize = 32;
/// The most connections of checks at one time. An open one outlives its check, like any stream, so that a member that
/// was paused can still answer. More than this can only come from a member that accuses others over and over.
pub(in crate::node) const LOOK_STREAMS_MAX: usize = 4 * LOOKS_MAX;
/// How often one look tries, at most.
const TRIES_MAX: u32 = 6;
/// Time from a refusal to the next try, as a part of the probe interval: a process that is restarted within it is never declared failed.
const SPACING: f64 = 0.275;
/// The number of members that are told of an accusation directly.
const WITNESSES: usize = 6;
/// The number of other members that must get no answer either.
const SILENT_WITNESSES: usize = 3;
/// Shortest time between two pings out of turn, as a part of the probe interval.
const GLANCE_GAP: f64 = 0.5;
/// If an accusation is still open after this many probe intervals, a member that has received it checks the accused
/// itself, where silence counts.
const LATE_LOOK: u32 = 3;
/// The expected number of members in the whole cluster that check a member after they heard of its accusation by
/// gossip.
const HEARSAY_LOOKERS: f64 = 3.0;

/// The looks under way, by their sequence numbers.
pub(in crate::node) type Looks = BTreeMap<u32, Look>;

/// A check of one member, from the first attempt to the last.
#[derive(Debug)]
pub(in crate::node) struct Look {
    target: Arc<str>,
    addr: SocketAddr,
    begun: Time,
    /// When the last ping left.
    asked: Time,
    stage: Stage,
    /// Ends the stage.
    timer: TimerKey,
    tries: u32,
    /// Refusals that no answer has contradicted.
    refusals: u32,
    /// When the first of them was.
    refused_since: Time,
    /// The number of pings that were sent under this sequence number.
    pings: u32,
    relays: Vec<Relay>,
    /// The connection of its last try, which may be over. None if too many were open then.
    stream: Option<StreamId>,
    /// Nothing answered: it is not tried again.
    silent: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// A ping is under way; only if it stays unanswered, the rest follows.
    Glancing,
    /// Until the next try.
    Waiting,
    /// A ping and a connection are under way.
    Asking,
    /// The connection was refused; an answer by packet, direct or through others, may still come.
    Refused,
}

impl Look {
    pub(in crate::node) fn check_invariants(&self) {
        assert!(self.refusals <= self.tries && self.tries <= TRIES_MAX, "{self:?}");
    }
}

impl FailureDetector {
    /// How long an answer of this member is awaited before its absence is worth a look: a few of its usual round trips.
    pub(in crate::node) fn look_after(cx: &Context, id: MemberId) -> Duration {
        let longest = cx.config.probe_timeout;
        match cx.table[id].answered().and_then(Answered::usual_rtt) {
            Some(rtt) => (rtt * 4).max(longest / 20).min(longest),
            None => longest / 4,
        }
    }

    /// Whether a refused connection to this member is evidence.
    pub(in crate::node) fn answers_over_tcp(cx: &Context, id: MemberId) -> bool {
        cx.config.tcp_pings && cx.table[id].protocol_max() >= TCP_PING_PROTOCOL_MIN
    }

    // ---- why a look begins ----

    /// Decides whether to check a member that another one accuses. Members that received the accusation from the
    /// accuser do. Of the many that receive it later only a few do, so that a large cluster does not turn to one
    /// member at the same time.
    pub(in crate::node) fn consider_looking(
        &mut self,
        cx: &mut Context,
        id: MemberId,
        accuser: &str,
        via: Path,
    ) {
        if !cx.config.detector.look_for_yourself {
            return;
        }
        let first_hand = match via {
            Path::Packet(from) => Self::speaks_from(cx, accuser, from),
            Path::PushPull(_) => true,
            Path::Local => return,
        };
        let others = cx.table.live().saturating_sub(2).max(1);
        if first_hand || cx.rng.unit() < HEARSAY_LOOKERS / others as f64 {
            // Not all in the same instant.
            let delay = (cx.config.probe_timeout / 20).mul_f64(cx.rng.unit());
            self.begin_look(cx, id, Stage::Waiting, delay);
        } else if cx.config.detector.silent_witnesses
            && self.looks.len() < LOOKS_MAX / 2
            && !self.is_to_be_looked_at(cx, id)
        {
            self.begin_look(cx, id, Stage::Waiting, cx.config.probe_interval * LATE_LOOK);
        }
    }

    /// Another node claims this member's name: check whether the member still answers. In a large cluster, only a few
    /// nodes do.
    pub(in crate::node) fn look_at_holder(&mut self, cx: &mut Context, id: MemberId) {
        let others = cx.table.live().saturating_sub(2).max(1);
        if cx.config.detector.look_for_yourself && cx.rng.unit() < HEARSAY_LOOKERS / others as f64 {
            self.begin_look(cx, id, Stage::Waiting, cx.config.probe_timeout / 20);
        }
    }

    /// Whether there is a look at this member, begun or not.
    fn is_to_be_looked_at(&self, cx: &Context, id: MemberId) -> bool {
        let name = &cx.table[id].name;
        self.looks.values().any(|look| look.target == *name)
    }

    /// Whether this is the address of the member of this name.
    fn speaks_from(cx: &Context, name: &str, from: SocketAddr) -> bool {
        cx.table.find(name).is_some_and(|id| cx.table[id].reached_at() == from)
    }

    /// A member accuses one that is known to be dead here: it has missed the death, which is gossiped only so many
    /// times.
    pub(in crate::node) fn tell_of_death(cx: &mut Context, id: MemberId, accuser: &str, via: Path) {
        let Path::Packet(from) = via else { return };
        if cx.config.detector.look_for_yourself && Self::speaks_from(cx, accuser, from) {
            let (name, incarnation) = (cx.table[id].name.clone(), cx.table[id].incarnation);
            let own = cx.own_name();
            let mut message = Vec::new();
            Dead { incarnation, node: &name, from: &own }.encode(&mut message);
            let checksum = cx.checksum_by_name(accuser);
            cx.send(from, checksum, &[message]);
        }
    }

    /// A probe's connection was refused while its ping is unanswered.
    pub(in crate::node) fn probe_was_refused(&mut self, cx: &mut Context, id: MemberId) {
        if cx.config.detector.refusals
            && let Some(seq) = self.begin_look(cx, id, Stage::Refused, Self::look_after(cx, id))
        {
            self.ask_relays(cx, seq, id);
        }
    }

    /// Machines often fail together. So after an accusation, one other member is pinged at once, if silence counts.
    pub(in crate::node) fn glance_around(&mut self, cx: &mut Context) {
        let next =
            self.last_glance.map_or(cx.now, |last| last + cx.config.probe_interval.mul_f64(GLANCE_GAP));
        if !cx.config.detector.silent_witnesses || cx.now < next {
            return;
        }
        let own = cx.own;
        let chosen = cx.table.choose(&mut cx.rng, 1, |id, entry| id != own && entry.state == State::Alive);
        let Some(id) = chosen.first().copied() else { return };
        if let Some(seq) = self.begin_look(cx, id, Stage::Glancing, Self::look_after(cx, id)) {
            self.last_glance = Some(cx.now);
            if let Some(look) = self.looks.get_mut(&seq) {
                look.pings = 1;
            }
            let entry = &cx.table[id];
            let (to, ping) = (entry.reached_at(), cx.encode_ping(seq, &entry.name));
            let checksum = cx.checksum_for(id);
            cx.send_with_gossip(to, checksum, ping);
        }
    }

    fn begin_look(&mut self, cx: &mut Context, id: MemberId, stage: Stage, lasts: Duration) -> Option<u32> {
        let entry = &cx.table[id];
        let (target, addr) = (entry.name.clone(), entry.reached_at());
        let fits = id != cx.own && entry.is_live() && Self::answers_over_tcp(cx, id);
        if !fits || cx.held.is_some() {
            return None;
        }
        // A check that has not begun gives way, since it may be scheduled for much later.
        let begun = |look: &Look| look.tries > 0 || look.stage != Stage::Waiting;
        if let Some((seq, look)) = self.looks.iter().find(|(_, look)| look.target == target) {
            if begun(look) {
                return None;
            }
            let (seq, timer) = (*seq, look.timer);
            cx.timers.cancel(timer);
            self.looks.remove(&seq);
        }
        if self.looks.len() >= LOOKS_MAX {
            cx.counters.looks_over_limit += 1;
            return None;
        }
        // A check that waits may be cancelled before it begins.
        cx.counters.looks += u64::from(stage != Stage::Waiting);
        let seq = cx.next_seq();
        let timer = cx.timers.set(cx.now + lasts, Timer::LookStep { seq });
        let look = Look {
            target,
            addr,
            begun: cx.now,
            asked: cx.now,
            stage,
            timer,
            tries: u32::from(stage == Stage::Refused),
            refusals: 0,
            refused_since: cx.now,
            pings: 0,
            relays: Vec::new(),
            stream: None,
            silent: false,
        };
        self.looks.insert(seq, look);
        Some(seq)
    }

    // ---- how it goes on ----

    /// A stage of a look is over.
    pub(in crate::node) fn look_step(&mut self, cx: &mut Context, seq: u32) {
        let Some(look) = self.looks.get(&seq) else { return };
        let Some(id) = cx.table.find(&look.target).filter(|id| cx.table[*id].is_live()) else {
            self.end_look(cx, seq);
            return;
        };
        match look.stage {
            Stage::Glancing => self.look_once(cx, seq, id),
            Stage::Waiting if look.tries < TRIES_MAX => self.look_once(cx, seq, id),
            // Without an attempt over TCP, there is no silence over TCP.
            Stage::Asking
                if cx.config.detector.silent_witnesses
                    && look.stream.is_some()
                    && Self::hears_well(cx, &look.relays) =>
            {
                self.silence_counts(cx, seq, id);
            }
            // Neither a word nor a refusal: that is for the probes and the suspicion to judge.
            Stage::Waiting | Stage::Asking => {
                self.end_look(cx, seq);
            }
            Stage::Refused => self.refusal_counts(cx, seq, id),
        }
    }

    fn enter(&mut self, cx: &mut Context, seq: u32, stage: Stage, lasts: Duration) {
        if let Some(look) = self.looks.get_mut(&seq) {
            look.stage = stage;
            cx.timers.cancel(look.timer);
            look.timer = cx.timers.set(cx.now + lasts, Timer::LookStep { seq });
        }
    }

    fn look_once(&mut self, cx: &mut Context, seq: u32, id: MemberId) {
        self.enter(cx, seq, Stage::Asking, cx.config.probe_timeout);
        let Some(look) = self.looks.get_mut(&seq) else { return };
        cx.counters.looks += u64::from(look.tries == 0 && look.pings == 0);
        look.tries += 1;
        look.pings += 1;
        look.asked = cx.now;
        let (addr, target) = (look.addr, look.target.clone());
        let ping = Bytes::from(cx.encode_ping(seq, &target));
        let checksum = cx.checksum_for(id);
        let entry = &cx.table[id];
        if let Some(suspicion) = entry.suspicion() {
            let (incarnation, from) = (entry.incarnation, &suspicion.accusers()[0]);
            let mut accusation = Vec::new();
            Suspect { incarnation, node: &target, from }.encode(&mut accusation);
            // The accusation comes first: then the answer to the ping can carry the refutation.
            cx.send(addr, checksum, &[accusation.into(), ping]);
        } else {
            cx.send(addr, checksum, &[ping]);
        }
        if cx.config.detector.silent_witnesses {
            self.ask_relays(cx, seq, id);
        }
        self.ask_elsewhere(cx, id);
        let stream = if cx.look_streams() < LOOK_STREAMS_MAX {
            Some(cx.dial(addr, Purpose::Look { seq, target }, cx.config.tcp_timeout))
        } else {
            cx.counters.looks_over_limit += 1;
            None
        };
        if let Some(look) = self.looks.get_mut(&seq) {
            look.stream = stream;
        }
    }

    /// The connection was refused. Its machine answers, so that packets have had their chance as well; yet they get a little more time.
    pub(in crate::node) fn look_refused(&mut self, cx: &mut Context, seq: u32) {
        let Some(look) = self.looks.get(&seq).filter(|look| look.stage == Stage::Asking) else { return };
        if !cx.config.detector.refusals {
            self.end_look(cx, seq);
            return;
        }
        let Some(id) = cx.table.find(&look.target) else { return };
        self.enter(cx, seq, Stage::Refused, Self::look_after(cx, id));
        self.ask_relays(cx, seq, id);
    }

    /// Indirect pings: other members may reach the target.
    fn ask_relays(&mut self, cx: &mut Context, seq: u32, id: MemberId) {
        let own = cx.own;
        let relays = cx.table.choose(&mut cx.rng, cx.config.indirect_checks, |other, entry| {
            other != own && other != id && entry.state == State::Alive
        });
        let mut named = Vec::with_capacity(relays.len());
        for relay in &relays {
            // Where silence counts, relays are also asked for nacks: they confirm that this node is reachable, and
            // that the target is silent.
            let nack = cx.config.detector.silent_witnesses && Self::sends_nacks(cx, *relay);
            let message = Self::encode_indirect_ping(cx, seq, id, nack);
            let (to, checksum) = (cx.table[*relay].reached_at(), cx.checksum_for(*relay));
            cx.send(to, checksum, &[message]);
            named.push(Relay { name: cx.table[*relay].name.clone(), asked_to_nack: nack, nacked: false });
        }
        if let Some(look) = self.looks.get_mut(&seq) {
            look.relays = named;
        }
    }

    /// The refusal stands: no member has contradicted it.
    fn refusal_counts(&mut self, cx: &mut Context, seq: u32, id: MemberId) {
        self.enter(cx, seq, Stage::Waiting, cx.config.probe_interval.mul_f64(SPACING));
        let Some(look) = self.looks.get_mut(&seq) else { return };
        look.refusals += 1;
        if look.refusals == 1 {
            look.refused_since = cx.now;
            self.accuse_by_look(cx, seq, id, TcpProbe::Refused);
        }
        self.judge(cx, id);
    }

    /// Whether this node can trust its own observation: its health is good, or a relay has just answered that the
    /// target is silent for it too. Many relays that are silent themselves are evidence against this node.
    fn hears_well(cx: &Context, relays: &[Relay]) -> bool {
        cx.awareness.score() == 0 || relays.iter().any(|relay| relay.nacked)
    }

    /// A relay of a check gets no answer either.
    pub(in crate::node) fn look_nacked(&mut self, cx: &mut Context, from: SocketAddr, seq: u32) {
        if let Some(look) = self.looks.get_mut(&seq) {
            let from_there = |relay: &&mut Relay| {
                cx.table.find(&relay.name).is_some_and(|id| cx.table[id].reached_at() == from)
            };
            if let Some(relay) = look.relays.iter_mut().find(from_there) {
                relay.nacked = true;
            }
        }
    }

    /// Nothing has answered, and this node has no reason to doubt itself.
    fn silence_counts(&mut self, cx: &mut Context, seq: u32, id: MemberId) {
        self.enter(cx, seq, Stage::Waiting, cx.config.probe_interval);
        let Some(look) = self.looks.get_mut(&seq) else { return };
        (look.silent, look.tries) = (true, TRIES_MAX);
        let relays = look.relays.clone();
        self.accuse_by_look(cx, seq, id, TcpProbe::NoAnswer);
        self.look_at_silent_relays(cx, &relays);
        self.judge(cx, id);
    }

    /// A relay that sends neither ack nor nack, while another one does, may have failed too. If all are silent, the
    /// fault is rather here. Relays that cannot send nacks are always silent.
    fn look_at_silent_relays(&mut self, cx: &mut Context, relays: &[Relay]) {
        if !relays.iter().any(|relay| relay.nacked) {
            return;
        }
        for relay in relays.iter().filter(|relay| relay.asked_to_nack && !relay.nacked) {
            if let Some(id) = cx.table.find(&relay.name).filter(|id| cx.table[*id].state == State::Alive) {
                self.begin_look(cx, id, Stage::Waiting, cx.config.probe_timeout / 20);
            }
        }
    }

    /// A probe of this node has failed. If silence counts, the probe counts as a check, and the members that shall
    /// check too are told directly.
    pub(in crate::node) fn probe_was_silent(
        &mut self,
        cx: &mut Context,
        id: MemberId,
        accusation: &Suspect<'_>,
        relays: &[Relay],
    ) {
        if !cx.config.detector.silent_witnesses || !Self::hears_well(cx, relays) {
            return;
        }
        let lasts = cx.config.probe_interval;
        if let Some(look) =
            self.begin_look(cx, id, Stage::Waiting, lasts).and_then(|seq| self.looks.get_mut(&seq))
        {
            (look.silent, look.tries) = (true, TRIES_MAX);
            look.relays = relays.to_vec();
            Self::tell_witnesses(cx, id, accusation);
            self.look_at_silent_relays(cx, relays);
            self.judge(cx, id);
        }
    }

    fn accuse_by_look(&mut self, cx: &mut Context, seq: u32, id: MemberId, tcp: TcpProbe) {
        let Some(look) = self.looks.get(&seq) else { return };
        let mut relays = look.relays.clone();
        if tcp == TcpProbe::Refused {
            // A nack would come long after the refusal counts.
            for relay in &mut relays {
                relay.asked_to_nack = false;
            }
        }
        let failure = ProbeFailure {
            sent: look.begun,
            nacks: relays.iter().filter(|relay| relay.nacked).count() as u32,
            relays,
            tcp,
            health: cx.awareness.score(),
        };
        let (target, addr) = (look.target.clone(), look.addr);
        cx.notice(Level::Info, Subsystem::Memberlist, "probe_failed", Some(target.clone()), || {
            let what =
                if tcp == TcpProbe::Refused { "refuses connections and" } else { "is silent over TCP and" };
            format!("suspecting {target}: {addr} {what} answers no ping")
        });
        let own = cx.own_name();
        let accusation = Suspect { incarnation: cx.table[id].incarnation, node: &target, from: &own };
        self.suspect(cx, &accusation, Cause::ProbeFailed(failure), Path::Local);
        Self::tell_witnesses(cx, id, &accusation);
    }

    /// Sends the accusation to the other accusers and to some more members, so that they check too.
    fn tell_witnesses(cx: &mut Context, id: MemberId, accusation: &Suspect<'_>) {
        let own = cx.own;
        let Some(suspicion) = cx.table[id].suspicion() else { return };
        if cx.config.detector.silent_witnesses && suspicion.accusers().len() > SILENT_WITNESSES {
            // Enough members check already.
            return;
        }
        let alive = |it: &MemberId| *it != own && *it != id && cx.table[*it].state == State::Alive;
        let mut told: Vec<MemberId> =
            suspicion.accusers().iter().filter_map(|name| cx.table.find(name)).filter(alive).collect();
        told.truncate(WITNESSES);
        let more = cx.table.choose(&mut cx.rng, WITNESSES - told.len(), |other, entry| {
            other != own && other != id && entry.state == State::Alive && !told.contains(&other)
        });
        told.extend(more);
        let mut message = Vec::new();
        accusation.encode(&mut message);
        let message = Bytes::from(message);
        for witness in told {
            let (to, checksum) = (cx.table[witness].reached_at(), cx.checksum_for(witness));
            cx.send(to, checksum, std::slice::from_ref(&message));
        }
    }

    // ---- how it ends ----

    /// Handles an ack to a check, over UDP or TCP. Returns whether it was one.
    pub(in crate::node) fn look_answered(&mut self, cx: &mut Context, seq: u32, way: AnswerWay) -> bool {
        let Some(look) = self.end_look(cx, seq) else { return false };
        cx.counters.looks_answered += 1;
        // Once relays were asked, an ack does not show whether it came directly, nor which of two pings it answers.
        let is_direct = look.pings == 1 && look.relays.is_empty();
        let way = if way == AnswerWay::Direct && !is_direct { AnswerWay::Relayed } else { way };
        cx.note_answer(&look.target, look.asked, way);
        true
    }

    /// The member is gone, or has spoken: there is nothing to look for.
    pub(in crate::node) fn look_over(&mut self, cx: &mut Context, name: &str) {
        self.end_looks(cx, |look| *look.target == *name);
    }

    /// A packet from this address proves that its member is alive.
    pub(in crate::node) fn heard_from(&mut self, cx: &mut Context, from: SocketAddr) {
        self.end_looks(cx, |look| look.addr == from);
    }

    /// Observations from before a pause of this node prove nothing after it.
    pub(in crate::node) fn abandon_looks(&mut self, cx: &mut Context) {
        self.end_looks(cx, |_look| true);
    }

    fn end_looks(&mut self, cx: &mut Context, is_over: impl Fn(&Look) -> bool) {
        if !self.looks.is_empty() {
            let over = self.looks.iter().filter(|(_, look)| is_over(look));
            let over: Vec<u32> = over.map(|(seq, _)| *seq).collect();
            for seq in over {
                self.end_look(cx, seq);
            }
        }
    }

    /// A connection that is not open yet is given up with the look.
    fn end_look(&mut self, cx: &mut Context, seq: u32) -> Option<Look> {
        let look = self.looks.remove(&seq)?;
        cx.timers.cancel(look.timer);
        if let Some(stream) = look.stream {
            cx.give_up_dialing(stream);
        }
        Some(look)
    }

    /// Declares a member failed that has refused enough connections, given the number of other accusers.
    pub(in crate::node) fn judge(&mut self, cx: &mut Context, id: MemberId) {
        let entry = &cx.table[id];
        let (name, incarnation) = (entry.name.clone(), entry.incarnation);
        let Some(look) = self.looks.values().find(|look| look.target == name) else { return };
        let Some(suspicion) = entry.suspicion() else { return };
        let own = cx.own_name();
        let others = suspicion.accusers().iter().filter(|accuser| **accuser != own).count();
        let (refusals, since) = (look.refusals, look.refused_since);
        if look.silent {
            if Self::hears_well(cx, &look.relays) {
                self.judge_silent(cx, id, others);
            }
            return;
        }
        if refusals < Self::refusals_needed(cx, id, others) || self.too_many_refuse(cx) {
            return;
        }
        let accusers = suspicion.accusers().to_vec();
        cx.counters.verdicts_by_refusal += 1;
        cx.notice(Level::Info, Subsystem::Memberlist, "refused_verdict", Some(name.clone()), || {
            format!("{name} has refused {refusals} connections, {others} others accuse it too; it is failed")
        });
        let cause = Cause::Refused { refusals, since, accusers };
        self.dead(cx, &Dead { incarnation, node: &name, from: &own }, cause, Path::Local);
    }

    /// Declares a silent member failed when three others accuse it too, or all that could.
    fn judge_silent(&mut self, cx: &mut Context, id: MemberId, others: usize) {
        let possible = Self::able_witnesses(cx, id, SILENT_WITNESSES);
        let Some(suspicion) = cx.table[id].suspicion() else { return };
        if possible == 0 || others < possible {
            return;
        }
        let (since, accusers) = (suspicion.since(), suspicion.accusers().to_vec());
        let timeout = cx.now.since(since);
        let (name, incarnation, own) = (cx.table[id].name.clone(), cx.table[id].incarnation, cx.own_name());
        cx.counters.verdicts_by_silence += 1;
        cx.notice(Level::Info, Subsystem::Memberlist, "silent_verdict", Some(name.clone()), || {
            format!("{name} answers neither us nor {others} others; it is failed")
        });
        let cause = Cause::SuspicionExpired { accusers, since, timeout };
        self.dead(cx, &Dead { incarnation, node: &name, from: &own }, cause, Path::Local);
    }

    /// The number of members that could report the target as silent, up to `most`.
    fn able_witnesses(cx: &Context, id: MemberId, most: usize) -> usize {
        let able = |it: &&MemberId| **it != cx.own && **it != id && cx.table[**it].state == State::Alive;
        cx.table.ring().iter().filter(able).take(most).count()
    }

    /// The number of refused connections that it takes: more of them if fewer members could contradict, and three if
    /// none could.
    fn refusals_needed(cx: &Context, id: MemberId, others: usize) -> u32 {
        let possible = Self::able_witnesses(cx, id, 2);
        let needed = match others {
            _ if possible == 0 => 3,
            _ if others >= possible => 2,
            1.. => 4,
            0 => TRIES_MAX,
        };
        // A node in poor health needs more proof.
        if cx.awareness.score() > 0 { needed + 2 } else { needed }
    }

    /// Many at the same time: that is rather a network that refuses than so many processes that died.
    fn too_many_refuse(&self, cx: &Context) -> bool {
        let refusing = self.looks.values().filter(|look| look.refusals > 0).count();
        refusing > (cx.table.known() / 3).clamp(2, LOOKS_MAX / 2)
    }
}
