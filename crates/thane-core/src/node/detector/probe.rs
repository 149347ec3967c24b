//! SWIM's probes.
//!
//! Each interval probes one member from a ring that is shuffled after every round (SWIM, section
//! 4.3). A probe starts with a ping. If no ack arrives in time, the node sends indirect pings
//! through relays and another ping over TCP. A member that stays silent until the deadline becomes
//! suspect. Lifeguard extends the deadline if this node's own health is poor, and has relays send
//! nacks. Source: memberlist `state.go`, probeNode.
//!
//! With identities, a ping over TCP needs a handshake, so a bare connection comes first. It passes
//! the same queues as the ping. If it connects before the ack arrives, the ping was therefore lost and
//! not merely delayed, and only then can a handshake help.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use thane_wire::gossip::{Ack, Suspect};

use crate::api::event::{AnswerWay, Cause, Path, ProbeFailure, Relay, TcpProbe};
use crate::api::measure::Measure;
use crate::api::member::State;
use crate::api::notice::{Level, Subsystem};
use crate::context::Context;
use crate::context::packets::Receiver;
use crate::context::streams::Purpose;
use crate::node::detector::FailureDetector;
use crate::node::detector::tls_budget::TlsBudget;
use crate::timers::{Timer, TimerKey};
use crate::util::encoded;
use crate::util::member_id::MemberId;
use crate::util::time::Time;

/// Minimum memberlist protocol version that supports TCP pings.
pub(in crate::node) const TCP_PING_PROTOCOL_MIN: u8 = 3;
/// Minimum memberlist protocol version that supports nacks.
const NACK_PROTOCOL_MIN: u8 = 4;

/// The current probe, if any, and the position in the ring.
#[derive(Debug, Default)]
pub(in crate::node) struct Prober {
    ring_index: usize,
    /// Whether a tick came due during the current probe. At most one tick is remembered.
    tick_pending: bool,
    pub(in crate::node) current: Option<Probe>,
    tls_budget: TlsBudget,
}

/// The state of a probe's ping over TLS.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TlsPing {
    /// Nothing shows that it could succeed.
    Useless,
    /// The target's port is open.
    Possible,
    /// It was paid for from the budget.
    Sent,
}

/// A probe in progress.
#[derive(Debug)]
#[allow(
    clippy::struct_excessive_bools,
    reason = "these facts about a probe are independent"
)]
pub(in crate::node) struct Probe {
    seq: u32,
    target: Arc<str>,
    addr: SocketAddr,
    /// The target's incarnation at the start of the probe. A failed probe accuses that incarnation.
    incarnation: u32,
    sent: Time,
    /// How long the direct ping may take.
    timeout: Duration,
    deadline: Time,
    /// Whether indirect pings have been sent.
    indirect: bool,
    /// The ping itself could not be sent, so success proves nothing about this node's own health.
    unsendable: bool,
    /// The ping had to wait for a handshake, or was repeated, so its ack does not measure the round
    /// trip.
    waited: bool,
    relays: Vec<(SocketAddr, Relay)>,
    nacks_expected: u32,
    tcp: TcpProbe,
    tcp_acked: bool,
    tls_ping: TlsPing,
    /// The timers for both stages, kept so that an ack can cancel them and avoid a wake-up.
    timers: [TimerKey; 2],
}

impl Probe {
    /// The number of relays that have sent a nack.
    fn nacks(&self) -> u32 {
        self.relays.iter().filter(|(_, relay)| relay.nacked).count() as u32
    }

    fn ping_over_tcp(&self, cx: &mut Context, id: MemberId) {
        let purpose = Purpose::Ping {
            seq: self.seq,
            target: self.target.clone(),
        };
        let allowed = self.deadline.since(cx.now);
        cx.dial_within(self.addr, Receiver::Member(id), purpose, allowed);
    }

    pub(in crate::node) fn check_invariants(&self) {
        assert!(
            self.nacks_expected as usize <= self.relays.len(),
            "nacks are expected only of relays"
        );
        assert!(self.sent <= self.deadline, "a probe ends after it began");
        assert!(
            self.indirect || self.relays.is_empty(),
            "relays are asked only in the second stage"
        );
    }
}

impl FailureDetector {
    pub(in crate::node) fn probe_tick(&mut self, cx: &mut Context) {
        cx.timers
            .set(cx.now + cx.config.probe_interval, Timer::ProbeTick);
        if self.prober.current.is_some() {
            self.prober.tick_pending = true;
        } else {
            self.probe_next(cx);
        }
    }

    /// Probes the next live member in the ring, skipping this node.
    fn probe_next(&mut self, cx: &mut Context) {
        for _ in 0..=cx.table.ring().len() {
            if self.prober.ring_index >= cx.table.ring().len() {
                let window = cx.config.gossip_to_the_dead_time;
                cx.table
                    .forget_and_shuffle(cx.now, window, cx.own, &mut cx.rng);
                self.prober.ring_index = 0;
            }
            let id = cx.table.ring()[self.prober.ring_index];
            self.prober.ring_index += 1;
            if id != cx.own && cx.table[id].is_live() && !cx.skips_probe_of(id) {
                self.probe(cx, id);
                return;
            }
        }
    }

    fn probe(&mut self, cx: &mut Context, id: MemberId) {
        cx.counters.probes += 1;
        let seq = cx.next_seq();
        let delay = cx.allowed_delay(id);
        let timeout = cx.config.probe_timeout.max(delay);
        let span = cx.awareness.scale(cx.config.probe_interval).max(2 * delay);
        let entry = &cx.table[id];
        let name = entry.name.clone();
        let addr = entry.reached_at();
        let incarnation = entry.incarnation;
        let state = entry.state;
        let deadline = cx.now + span;
        // If a check comes first, its timer sets the probe timeout when it fires.
        let check_delay = Self::check_delay(cx, id);
        let checks = cx.config.detector.refusals
            && Self::supports_tcp_pings(cx, id)
            && check_delay < cx.config.probe_timeout;
        let first = if checks {
            cx.timers
                .set(cx.now + check_delay, Timer::ProbeOverTcp { seq })
        } else {
            cx.timers.set(cx.now + timeout, Timer::ProbeTimeout { seq })
        };
        let timers = [first, cx.timers.set(deadline, Timer::ProbeDeadline { seq })];
        self.prober.current = Some(Probe {
            seq,
            target: name.clone(),
            addr,
            incarnation,
            sent: cx.now,
            timeout,
            deadline,
            indirect: false,
            unsendable: false,
            waited: cx.lacks_keys(id),
            relays: Vec::new(),
            nacks_expected: 0,
            tcp: TcpProbe::NotTried,
            tcp_acked: false,
            tls_ping: TlsPing::Useless,
            timers,
        });
        let is_short = cx.has_short_pings(id) && !self.awaits_reach(cx);
        let ping = if is_short {
            cx.encode_short_ping(seq, id)
        } else {
            cx.encode_ping(seq, &name)
        };
        let checksum = cx.checksum_for(id);
        if state == State::Suspect && cx.config.detector.buddy {
            // Lifeguard's Buddy System: send the accusation with the ping, so that the suspect can
            // refute immediately.
            let own = cx.own_name();
            let accusation = encoded(|out| {
                Suspect {
                    incarnation,
                    node: &name,
                    from: &own,
                }
                .encode(out);
            });
            cx.send(addr, Receiver::Member(id), checksum, &[ping, accusation]);
        } else {
            cx.send_with_gossip(addr, Receiver::Member(id), checksum, ping);
        }
    }

    /// Tries TCP once the ack has taken more than a few round trips. A connection shows immediately
    /// if the process is gone.
    pub(in crate::node) fn probe_ack_is_late(&mut self, cx: &mut Context, seq: u32) {
        let Some(probe) = self
            .prober
            .current
            .as_mut()
            .filter(|probe| probe.seq == seq)
        else {
            return;
        };
        let timeout = probe.sent + probe.timeout;
        probe.timers[0] = cx.timers.set(timeout, Timer::ProbeTimeout { seq });
        if cx.held.is_none()
            && let Some(id) = cx.table.find(&probe.target)
        {
            self.probe_over_tcp(cx, id);
        }
    }

    /// Handles the timeout of the direct ping. Relays cannot be contacted while packets cannot be
    /// sent, and a ping that was sent late gets its full timeout.
    pub(in crate::node) fn probe_timeout(&mut self, cx: &mut Context, seq: u32) {
        if let Some(probe) = &self.prober.current
            && probe.seq == seq
            && !probe.indirect
            && cx.held.is_none()
            && cx.now.since(probe.sent) >= probe.timeout
        {
            if let Some(id) = cx.table.find(&probe.target) {
                self.ping_timed_out(cx, id);
            }
            cx.test_line();
            self.probe_indirectly(cx);
        }
    }

    /// Whether there is a probe whose deadline has passed.
    pub(in crate::node) fn probe_is_overdue(&self, cx: &Context) -> bool {
        self.prober
            .current
            .as_ref()
            .is_some_and(|probe| probe.deadline <= cx.now)
    }

    /// Resumes the current probe once packets can be sent again. Sending has been blocked since
    /// `held`. The wait does not extend the probe's deadline.
    pub(in crate::node) fn resume_probe(&mut self, cx: &mut Context, held: Time) {
        let now = cx.now;
        let Some(probe) = &mut self.prober.current else {
            return;
        };
        let seq = probe.seq;
        let deadline = probe.deadline;
        if now < deadline && probe.sent >= held {
            // The ping itself is only being sent now.
            probe.sent = now;
            probe.timers[0] = cx
                .timers
                .set(now + probe.timeout, Timer::ProbeTimeout { seq });
            return;
        }
        if now >= deadline && !probe.indirect {
            self.probe_indirectly(cx);
        } else {
            self.probe_timeout(cx, seq);
        }
        if now >= deadline {
            self.probe_deadline(cx, seq);
        }
    }

    /// Sends the ping over TCP as well, once per probe, if there is time left.
    fn probe_over_tcp(&mut self, cx: &mut Context, id: MemberId) {
        let Some(probe) = &mut self.prober.current else {
            return;
        };
        if !Self::supports_tcp_pings(cx, id) || probe.tcp != TcpProbe::NotTried {
            return;
        }
        probe.tcp = TcpProbe::NoAnswer;
        if cx.now >= probe.deadline {
            return;
        }
        if cx.uses_datagram_keys(id) && !cx.responds_only_over_tcp(id) {
            let purpose = Purpose::RefusalTest { seq: probe.seq };
            cx.dial_bare(probe.addr, purpose, probe.deadline.since(cx.now));
        } else {
            probe.ping_over_tcp(cx, id);
        }
    }

    /// Handles a bare connection that has overtaken the ack.
    pub(in crate::node) fn probed_port_is_open(&mut self, cx: &mut Context, seq: u32) {
        let Some(probe) = self.prober.current.as_mut().filter(|it| it.seq == seq) else {
            return;
        };
        let Some(id) = cx.table.find(&probe.target) else {
            return;
        };
        probe.tls_ping = TlsPing::Possible;
        if probe.indirect || cx.keeps_needing_relays(id) {
            self.ping_over_tls(cx, id);
        } else if !probe.waited {
            probe.waited = true;
            let ping = cx.encode_ping(seq, &probe.target);
            cx.send_to_member(id, probe.addr, &[ping]);
        }
    }

    /// Pings over TLS, if that can help and the budget allows it. This also replaces datagram keys
    /// that the target has lost.
    fn ping_over_tls(&mut self, cx: &mut Context, id: MemberId) {
        let Some(probe) = &mut self.prober.current else {
            return;
        };
        let can_help = probe.tls_ping == TlsPing::Possible && cx.now < probe.deadline;
        if can_help && !cx.awaits_keys(id) && self.prober.tls_budget.spend(cx.now) {
            probe.tls_ping = TlsPing::Sent;
            probe.ping_over_tcp(cx, id);
        }
    }

    fn probe_indirectly(&mut self, cx: &mut Context) {
        let Some(probe) = &mut self.prober.current else {
            return;
        };
        probe.indirect = true;
        let seq = probe.seq;
        let Some(target_id) = cx.table.find(&probe.target) else {
            return;
        };
        let relays = cx.choose_relays(target_id);
        let mut nacks_expected = 0;
        let mut asked = Vec::with_capacity(relays.len());
        for relay in &relays {
            let nack = cx.config.detector.lha_probe && Self::sends_nacks(cx, *relay);
            nacks_expected += u32::from(nack);
            let target = &cx.table[target_id];
            let message =
                cx.encode_indirect_ping(seq, &target.name, (target.ip, target.port).into(), nack);
            let to = cx.table[*relay].reached_at();
            let checksum = cx.checksum_for(*relay);
            cx.send_with_gossip(to, Receiver::Member(*relay), checksum, message);
            let name = cx.table[*relay].name.clone();
            asked.push((
                to,
                Relay {
                    name,
                    asked_to_nack: nack,
                    nacked: false,
                },
            ));
        }
        if let Some(probe) = &mut self.prober.current {
            probe.relays = asked;
            probe.nacks_expected = nacks_expected;
        }
        self.probe_over_tcp(cx, target_id);
        self.ping_over_tls(cx, target_id);
        if !Self::supports_tcp_pings(cx, target_id) {
            // Otherwise the ping over TCP replaces any keys that the target has lost.
            cx.renew_keys(target_id);
        }
        self.ping_alternate_address(cx, target_id);
    }

    /// Whether this member can send nacks as a relay.
    fn sends_nacks(cx: &Context, relay: MemberId) -> bool {
        cx.table[relay].protocol_max() >= NACK_PROTOCOL_MIN
    }

    /// The target of the current probe.
    pub(in crate::node) fn probed(&self, cx: &Context) -> Option<MemberId> {
        cx.table.find(&self.prober.current.as_ref()?.target)
    }

    /// The sequence number of the current probe.
    pub(in crate::node) fn probe_seq(&self) -> Option<u32> {
        self.prober.current.as_ref().map(|probe| probe.seq)
    }

    /// Handles an ack. Direct and relayed acks are indistinguishable.
    pub(in crate::node) fn probe_acked(&mut self, cx: &mut Context, ack: &Ack<'_>) {
        let Some(probe) = self.prober.current.take_if(|probe| probe.seq == ack.seq) else {
            return;
        };
        cx.counters.probes_answered += 1;
        self.end_check_of(cx, &probe.target);
        let rtt = cx.now.since(probe.sent);
        if !probe.indirect && !probe.waited && rtt <= probe.timeout {
            // No relay was involved, so this is a true round trip.
            cx.round_trip_measured(&probe.target, rtt, ack.payload.unwrap_or_default());
            cx.note_round_trip(rtt);
        }
        let way = if probe.indirect {
            AnswerWay::Relayed
        } else {
            AnswerWay::Direct
        };
        if probe.indirect || !probe.waited {
            cx.note_answer(&probe.target, probe.sent, way);
            cx.note_tcp_result(&probe.target, probe.tcp_acked);
        }
        self.ping_acked(cx, way == AnswerWay::Direct, &probe.target);
        if way == AnswerWay::Direct {
            self.note_route_works(cx, &probe.target);
        }
        if !probe.unsendable {
            cx.awareness.apply(-1);
        }
        self.finish_probe(cx, &probe);
    }

    /// Handles a nack, which shows that this node's own network works. Only the probe's relays
    /// count, and each only once.
    pub(in crate::node) fn nack_arrived(&mut self, from: SocketAddr, seq: u32) {
        if let Some(probe) = &mut self.prober.current
            && probe.seq == seq
        {
            let asked = |(at, relay): &&mut (SocketAddr, Relay)| *at == from && relay.asked_to_nack;
            if let Some((_, relay)) = probe.relays.iter_mut().find(asked) {
                relay.nacked = true;
            }
        }
    }

    pub(in crate::node) fn tcp_ping_acked(&mut self, cx: &mut Context, seq: u32) {
        if let Some(probe) = &mut self.prober.current
            && probe.seq == seq
        {
            probe.tcp_acked = true;
            let target = probe.target.clone();
            self.end_check_of(cx, &target);
            self.ping_acked(cx, false, &target);
        }
    }

    pub(in crate::node) fn tcp_ping_refused(&mut self, cx: &mut Context, seq: u32) {
        if let Some(probe) = &mut self.prober.current
            && probe.seq == seq
        {
            probe.tcp = TcpProbe::Refused;
            if let Some(id) = cx.table.find(&probe.target) {
                self.probe_was_refused(cx, id);
            }
        }
    }

    /// Handles a report that the operating system could not deliver a packet to this address.
    pub(in crate::node) fn send_failed(&mut self, cx: &mut Context, to: SocketAddr, error: &str) {
        cx.notice(
            Level::Debug,
            Subsystem::Memberlist,
            "send_failed",
            None,
            || format!("a packet to {to} could not be sent: {error}"),
        );
        if let Some(probe) = &mut self.prober.current
            && probe.addr == to
            && !probe.indirect
        {
            probe.unsendable = true;
            self.probe_indirectly(cx);
        }
    }

    pub(in crate::node) fn probe_deadline(&mut self, cx: &mut Context, seq: u32) {
        if cx.held.is_some() {
            // Defer the verdict until packets can be sent again: the ping may not have left, and no
            // relay could be contacted.
            return;
        }
        let Some(probe) = self.prober.current.take_if(|probe| probe.seq == seq) else {
            return;
        };
        let target = probe.target.clone();
        if probe.tcp != TcpProbe::Refused && self.blames_own_address(cx, probe.tcp_acked) {
            cx.counters.probes_answered += u64::from(probe.tcp_acked);
            cx.counters.probes_failed += u64::from(!probe.tcp_acked);
        } else if probe.tcp_acked {
            cx.counters.probes_answered += 1;
            cx.counters.probes_answered_by_tcp_only += 1;
            cx.note_answer(&target, probe.sent, AnswerWay::TcpOnly);
            cx.notice(Level::Warn, Subsystem::Memberlist, "udp_failing", Some(target.clone()), || {
                format!(
                    "{target} responds over TCP but not over UDP; check that UDP port {} is open \
                     in both directions",
                    probe.addr.port()
                )
            });
            if !probe.unsendable {
                cx.awareness.apply(-1);
            }
        } else {
            self.probe_failed(cx, &probe);
        }
        self.finish_probe(cx, &probe);
    }

    fn probe_failed(&mut self, cx: &mut Context, probe: &Probe) {
        cx.counters.probes_failed += 1;
        let nacks = probe.nacks();
        let refused = probe.tcp == TcpProbe::Refused && cx.config.detector.refusals;
        let missing = if refused {
            // The target's host responded, so this node's own network works.
            0
        } else if probe.nacks_expected > 0 {
            (probe.nacks_expected - nacks) as i32
        } else {
            1
        };
        cx.awareness.apply(missing);
        let health = cx.awareness.score();
        let relays: Vec<_> = probe
            .relays
            .iter()
            .map(|(_, relay)| relay.clone())
            .collect();
        let failure = ProbeFailure {
            sent: probe.sent,
            relays,
            nacks,
            tcp: probe.tcp,
            health,
        };
        let target = probe.target.clone();
        if cx
            .table
            .find(&target)
            .is_some_and(|id| cx.table[id].is_live())
        {
            cx.notice(
                Level::Info,
                Subsystem::Memberlist,
                "probe_failed",
                Some(target.clone()),
                || {
                    format!(
                        "suspecting {target}: no response, directly or through {} other members",
                        failure.relays.len()
                    )
                },
            );
        }
        let own = cx.own_name();
        let accusation = Suspect {
            incarnation: probe.incarnation,
            node: &target,
            from: &own,
        };
        self.suspect(cx, &accusation, Cause::ProbeFailed(failure), Path::Local);
        self.verify_probed(cx, &target);
    }

    /// Drops the current probe without a verdict.
    pub(in crate::node) fn abandon_probe(&mut self, cx: &mut Context) {
        if let Some(probe) = self.prober.current.take() {
            for timer in probe.timers {
                cx.timers.cancel(timer);
            }
            self.prober.tick_pending = false;
        }
    }

    /// Ends the probe of a member that has been declared failed in the meantime.
    pub(in crate::node) fn end_probe_of(&mut self, cx: &mut Context, name: &str) {
        if cx.config.detector.refusals
            && let Some(probe) = self.prober.current.take_if(|probe| *probe.target == *name)
        {
            self.finish_probe(cx, &probe);
        }
    }

    fn finish_probe(&mut self, cx: &mut Context, probe: &Probe) {
        for timer in probe.timers {
            cx.timers.cancel(timer);
        }
        if probe.tls_ping == TlsPing::Sent && probe.tcp_acked && probe.indirect {
            self.prober.tls_budget.refund(cx.now);
        }
        cx.measure(Measure::Probe, cx.now.since(probe.sent).as_secs_f64());
        if std::mem::take(&mut self.prober.tick_pending) {
            self.probe_next(cx);
        }
    }
}
