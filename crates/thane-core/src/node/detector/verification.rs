//! Verification: how an observer finds out what a closed connection or a missing heartbeat means.
//!
//! The observer works in rounds. In each round it pings the subject, opens a new connection, and
//! asks some *witnesses* to do the same. There are three results:
//!
//! | Evidence | Result |
//! | --- | --- |
//! | Any response, even a handshake that only the subject's kernel completed | The process is at worst paused. |
//! | The subject closed its connection, and now refuses this node and a witness | The subject has failed. |
//! | Six rounds in which a witness responded, but the subject did not | The subject is [marked](super::marks). |
//!
//! Rounds count only if a witness responds, so an observer that is paused or isolated concludes
//! nothing.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use thane_wire::CollectExt;
use thane_wire::gossip::{Dead, Finding, Message, Report};

use crate::api::event::{Cause, Path};
use crate::api::notice::{Level, Subsystem};
use crate::api::output::StreamId;
use crate::context::Context;
use crate::node::detector::FailureDetector;
use crate::node::detector::check::QUIET_INTERVALS;
use crate::timers::{Timer, TimerKey};
use crate::util::member_id::MemberId;
use crate::util::time::Time;

/// Maximum number of concurrent verifications, apart from those of this node's own subjects.
pub(in crate::node) const VERIFICATIONS_MAX: usize = 32;
/// Number of silent rounds that make a subject unreachable.
const SILENT_ROUNDS: u32 = 6;
/// The length of a round, as a fraction of the probe interval. The last silent round begins just
/// over one interval after the missing heartbeat, so a shorter outage raises no mark.
const ROUND_SHARE: f64 = 0.185;
/// Maximum number of rounds. The next missing heartbeat starts a new verification.
const ROUNDS_MAX: u32 = 12;
/// Maximum number of witnesses of one verification, and of observers that wait for one witness.
const WITNESSES_MAX: usize = 5;
/// Maximum number of connections that a dying process may accept and reset before the observer
/// waits for the next round.
const REDIALS_MAX: u32 = 4;

/// How a connection ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::node) enum Ending {
    /// The peer closed it, as its kernel does when the process dies.
    Closed,
    /// The peer sent a shutdown notice.
    Announced,
    /// It was reset or timed out, which a firewall can cause too.
    Broken,
    /// It was never accepted, because the port is closed.
    Refused,
}

/// The verifications in progress, by subject.
pub(in crate::node) type Verifications = BTreeMap<MemberId, Verification>;

#[derive(Debug)]
pub(in crate::node) struct Verification {
    seq: u32,
    timer: TimerKey,
    /// When the latest connection attempt began.
    dialed: Option<Time>,
    /// Whether the subject has refused a connection.
    is_refused: bool,
    /// The observers that have asked this node to be a witness.
    requesters: Vec<MemberId>,
    /// `None` if this node is only a witness.
    rounds: Option<Rounds>,
}

/// The state that only an observer needs.
#[derive(Debug)]
struct Rounds {
    begun: Time,
    /// How the idle connection ended, or `None` if only a heartbeat is missing.
    ending: Option<Ending>,
    redials: u32,
    started: u32,
    silent: u32,
    /// Whether a witness has responded in the current round.
    is_witnessed: bool,
    /// Each witness, with its latest finding.
    witnesses: BTreeMap<MemberId, Option<Finding>>,
}

impl Verification {
    fn new(cx: &mut Context, id: MemberId) -> Self {
        let timer = cx.timers.set(cx.now, Timer::Verification { member: id });
        Self {
            seq: cx.next_seq(),
            timer,
            dialed: None,
            is_refused: false,
            requesters: Vec::new(),
            rounds: None,
        }
    }

    fn wait(&mut self, cx: &mut Context, id: MemberId, span: Duration) {
        cx.timers.cancel(self.timer);
        self.timer = cx
            .timers
            .set(cx.now + span, Timer::Verification { member: id });
    }

    fn ping(&self, cx: &mut Context, id: MemberId) {
        let ping = cx.encode_ping(self.seq, &cx.table[id].name);
        cx.send_to_member(id, cx.table[id].reached_at(), &[ping]);
    }

    /// Always opens a new connection, because the kernel repeats a lost SYN only after a second.
    fn dial(&mut self, cx: &mut Context, id: MemberId) {
        self.dialed = Some(cx.now);
        cx.test_port(id);
    }

    /// Whether the process may be dying. Its listener can then outlive its connections and its last
    /// packets, so only a response to this verification is a sign of life.
    fn expects_crash(&self) -> bool {
        self.rounds
            .as_ref()
            .is_some_and(|rounds| rounds.ending.is_some() && rounds.started == 0)
    }

    /// Returns the names of this node and of the witnesses whose finding is `wanted`.
    fn reporters(&self, cx: &Context, wanted: impl Fn(Finding) -> bool) -> Vec<Arc<str>> {
        let witnesses = self.rounds.iter().flat_map(|rounds| &rounds.witnesses);
        let agreeing =
            witnesses.filter(|(id, finding)| cx.is_observer(**id) && finding.is_some_and(&wanted));
        let names = agreeing.map(|(id, _)| cx.table[*id].name.clone());
        std::iter::once(cx.own_name()).chain(names).collect()
    }
}

impl FailureDetector {
    /// How late a heartbeat or a response may be.
    pub(super) fn grace(cx: &Context) -> Duration {
        cx.config.probe_interval / 20
    }

    fn round_time(cx: &Context) -> Duration {
        cx.config.probe_interval.mul_f64(ROUND_SHARE)
    }

    /// How long a live subject has to contradict the refusals.
    fn proof_time(&self, cx: &Context, id: MemberId) -> Duration {
        self.observation
            .response_time(cx, id, cx.config.probe_interval / 100)
    }

    // ---- as an observer ----

    /// Starts to verify a subject, because its connection has ended or, without `ending`, its
    /// heartbeat is missing.
    pub(super) fn verify(&mut self, cx: &mut Context, id: MemberId, ending: Option<Ending>) {
        let is_running = self
            .verifications
            .get(&id)
            .is_some_and(|it| it.rounds.is_some());
        if cx.held.is_some() || is_running && ending.is_none() {
            return;
        }
        let wait = match ending {
            Some(_) => self.proof_time(cx, id),
            None => self.observation.silence_time(cx, id, Self::grace(cx)),
        };
        let witnesses = self
            .observation
            .other_observers(cx, id)
            .into_iter()
            .map(|id| (id, None))
            .collect_map();
        let verification = self
            .verifications
            .entry(id)
            .or_insert_with(|| Verification::new(cx, id));
        verification.is_refused = false;
        verification.rounds = Some(Rounds {
            begun: cx.now,
            ending,
            redials: 0,
            started: 0,
            silent: 0,
            is_witnessed: false,
            witnesses,
        });
        verification.wait(cx, id, wait);
        verification.ping(cx, id);
        if ending.is_some() {
            verification.dial(cx, id);
        }
    }

    /// Verifies a member whose probe has failed, in case it has no observers yet or they have
    /// failed with it. On a slow line, that would only add to the queue.
    pub(super) fn verify_probed(&mut self, cx: &mut Context, name: &str) {
        if let Some(id) = cx.table.find(name) {
            cx.check_for_partition(id);
        }
        let has_room = cx.observes() && self.verifications.len() < VERIFICATIONS_MAX;
        let target = cx
            .table
            .find(name)
            .filter(|id| cx.is_observer(*id) && !cx.marks.contains_key(id))
            .filter(|id| cx.allowed_delay(*id).is_zero());
        if let Some(id) = target.filter(|_| has_room) {
            self.verify(cx, id, None);
        }
    }

    pub(in crate::node) fn verification_step(&mut self, cx: &mut Context, id: MemberId) {
        self.judge_crash(cx, id);
        let Some(verification) = self.verifications.get_mut(&id) else {
            return;
        };
        let expects_crash = verification.expects_crash();
        let Some(rounds) = verification
            .rounds
            .as_mut()
            .filter(|rounds| rounds.started < ROUNDS_MAX)
        else {
            self.end_verification(cx, id);
            return;
        };
        let remaining = Self::round_time(cx).saturating_sub(cx.now.since(rounds.begun));
        if expects_crash && !remaining.is_zero() {
            return verification.wait(cx, id, remaining);
        }

        if std::mem::take(&mut rounds.is_witnessed) && rounds.started > 0 {
            rounds.silent += 1;
        }
        if rounds.silent < SILENT_ROUNDS {
            return self.start_round(cx, id);
        }
        let observers = verification.reporters(cx, |_| true);
        self.conclude_silence(cx, id, observers);
    }

    fn start_round(&mut self, cx: &mut Context, id: MemberId) {
        let Some(verification) = self.verifications.get_mut(&id) else {
            return;
        };
        let Some(rounds) = &mut verification.rounds else {
            return;
        };
        if rounds.started > 0 {
            cx.check_for_partition(id);
            // The subject's other observers may have failed with it, or be behind the same broken
            // link.
            if rounds.witnesses.len() >= WITNESSES_MAX {
                rounds.witnesses.retain(|_, finding| finding.is_some());
            }
            let wanted = WITNESSES_MAX.saturating_sub(rounds.witnesses.len()).min(1);
            let chosen = cx.choose_observers(wanted, |other| {
                other != id && !rounds.witnesses.contains_key(&other)
            });
            rounds
                .witnesses
                .extend(chosen.into_iter().map(|witness| (witness, None)));
        }
        rounds.started += 1;
        for witness in rounds.witnesses.keys() {
            cx.report(*witness, id, Finding::Missing);
        }

        // The last round only has to wait for its own responses.
        let minimum = if rounds.silent + 1 == SILENT_ROUNDS {
            Self::grace(cx)
        } else {
            Self::round_time(cx)
        };
        verification.wait(cx, id, self.observation.silence_time(cx, id, minimum));
        verification.ping(cx, id);
        verification.dial(cx, id);
    }

    /// Declares a subject failed if its process is proven to be gone.
    fn judge_crash(&mut self, cx: &mut Context, id: MemberId) {
        let Some(verification) = self.verifications.get(&id).filter(|it| it.is_refused) else {
            return;
        };
        let Some(Rounds {
            ending: Some(Ending::Closed),
            begun: since,
            ..
        }) = verification.rounds
        else {
            return;
        };
        let accusers = verification.reporters(cx, |finding| finding == Finding::Refused);
        // A peer behind a rejecting firewall closes the connection too, once it has declared this
        // node failed. But then its responses have stopped well before.
        let was_quiet = since.since(cx.last_response) > cx.config.probe_interval * QUIET_INTERVALS;
        let is_confirmed = accusers.len() > 1 || cx.table.live() == 2 && !was_quiet;
        if !is_confirmed || cx.now.since(since) < self.proof_time(cx, id) || self.too_many_crash(cx)
        {
            return;
        }
        let name = cx.table[id].name.clone();
        cx.counters.verdicts_by_refusal += 1;
        cx.notice(Level::Info, Subsystem::Memberlist, "refused_verdict", Some(name.clone()), || {
            format!(
                "declaring {name} failed: it closed its connection, and its port now refuses {}",
                accusers.join(", ")
            )
        });
        let cause = Cause::Refused {
            refusals: accusers.len() as u32,
            since,
            accusers,
        };
        let dead = Dead {
            incarnation: cx.table[id].incarnation,
            node: &name,
            from: &cx.own_name(),
        };
        cx.announce_verdict(id, &Message::Crashed(dead));
        self.dead(cx, &dead, cause, Path::Local);
    }

    /// Applies the guard against mass refusals. An observer sees only three members itself, so the
    /// crashes that other observers have just reported count too.
    fn too_many_crash(&self, cx: &Context) -> bool {
        let refusing = self
            .verifications
            .values()
            .filter(|it| it.is_refused)
            .count();
        let recent = self
            .recent_crashes
            .iter()
            .filter(|at| cx.now.since(**at) < cx.config.probe_interval);
        refusing + recent.count() > Self::refusing_max(cx) || self.too_many_refuse(cx)
    }

    // ---- reports ----

    pub(in crate::node) fn report_arrived(
        &mut self,
        cx: &mut Context,
        from: SocketAddr,
        report: &Report<'_>,
    ) {
        let Some(id) = cx.table.find(report.node).filter(|_| cx.observes()) else {
            return;
        };
        if report.finding == Finding::Unreachable {
            return self.mark_arrived(cx, from, id, report);
        }
        let Some(sender) = cx
            .table
            .find(report.from)
            .filter(|sender| cx.is_observer(*sender))
        else {
            return;
        };
        if cx.is_impersonation(report.from, "a report") || !cx.is_observer(id) {
            return;
        }
        let rounds = self
            .verifications
            .get_mut(&id)
            .and_then(|it| it.rounds.as_mut());
        match (report.finding, rounds) {
            (Finding::Missing, _) => self.witness(cx, id, sender),
            (Finding::Responded, Some(_)) => self.subject_responded(cx, id),
            (Finding::Silent | Finding::Refused, Some(rounds)) => {
                let Some(finding) = rounds.witnesses.get_mut(&sender) else {
                    return;
                };
                if *finding != Some(Finding::Refused) {
                    *finding = Some(report.finding);
                }
                rounds.is_witnessed = true;
                self.judge_crash(cx, id);
            }
            _ => {}
        }
    }

    /// Tries to reach a member on behalf of one of its observers, and reports what is known so far.
    fn witness(&mut self, cx: &mut Context, id: MemberId, requester: MemberId) {
        if !self.verifications.contains_key(&id) && self.verifications.len() >= VERIFICATIONS_MAX {
            cx.counters.looks_over_limit += 1;
            return;
        }
        let verification = self
            .verifications
            .entry(id)
            .or_insert_with(|| Verification::new(cx, id));
        if !verification.requesters.contains(&requester)
            && verification.requesters.len() < WITNESSES_MAX
        {
            verification.requesters.push(requester);
        }
        if verification.rounds.is_none() {
            verification.wait(cx, id, cx.config.probe_timeout);
        }
        if verification
            .dialed
            .is_none_or(|at| cx.now.since(at) >= Self::round_time(cx) / 2)
        {
            verification.ping(cx, id);
            verification.dial(cx, id);
        }
        cx.report(
            requester,
            id,
            if verification.is_refused {
                Finding::Refused
            } else {
                Finding::Silent
            },
        );
    }

    // ---- responses of the subject ----

    /// Handles a completed handshake.
    pub(in crate::node) fn port_is_open(
        &mut self,
        cx: &mut Context,
        stream: StreamId,
        id: MemberId,
    ) {
        // A dying process resets this connection as soon as it closes its listener.
        if !self
            .verifications
            .get(&id)
            .is_some_and(Verification::expects_crash)
        {
            cx.drop_stream(stream);
            self.subject_responded(cx, id);
        }
    }

    pub(in crate::node) fn port_test_ended(
        &mut self,
        cx: &mut Context,
        id: MemberId,
        ending: Ending,
    ) {
        let Some(verification) = self.verifications.get_mut(&id) else {
            return;
        };
        let expects_crash = verification.expects_crash();
        if ending != Ending::Refused {
            if let Some(rounds) = verification
                .rounds
                .as_mut()
                .filter(|it| expects_crash && it.redials < REDIALS_MAX)
            {
                rounds.redials += 1;
                verification.dial(cx, id);
            }
            return;
        }
        if self.observation.is_stopping(id) {
            return self.conclude_silence(cx, id, Vec::new());
        }
        if std::mem::replace(&mut verification.is_refused, true) {
            return;
        }
        for requester in &verification.requesters {
            cx.report(*requester, id, Finding::Refused);
        }
        if let Some(rounds) = verification
            .rounds
            .as_ref()
            .filter(|rounds| rounds.ending.is_some())
        {
            for witness in rounds.witnesses.keys() {
                cx.report(*witness, id, Finding::Missing);
            }
            // The slower rule needs no witness with this capability.
            self.probe_was_refused(cx, id);
            self.judge_crash(cx, id);
        }
    }

    /// Handles an ack. Returns whether it belongs to a verification.
    pub(in crate::node) fn verification_acked(&mut self, cx: &mut Context, seq: u32) -> bool {
        let Some((&id, _)) = self.verifications.iter().find(|(_, it)| it.seq == seq) else {
            return false;
        };
        self.subject_responded(cx, id);
        true
    }

    /// Ends the verification of the member that has sent a packet from this address.
    pub(super) fn subject_sent_packet(&mut self, cx: &mut Context, from: SocketAddr) {
        let mut verifications = self.verifications.iter();
        let sender = verifications
            .find(|(id, it)| cx.table[**id].reached_at() == from && !it.expects_crash());
        if let Some((&id, _)) = sender {
            self.subject_responded(cx, id);
        }
    }

    fn subject_responded(&mut self, cx: &mut Context, id: MemberId) {
        for requester in self.end_verification(cx, id) {
            cx.report(requester, id, Finding::Responded);
        }
    }

    /// Ends a verification. Returns the observers that were waiting for its result.
    pub(super) fn end_verification(&mut self, cx: &mut Context, id: MemberId) -> Vec<MemberId> {
        let Some(verification) = self.verifications.remove(&id) else {
            return Vec::new();
        };
        cx.timers.cancel(verification.timer);
        cx.end_port_tests(id);
        verification.requesters
    }
}
