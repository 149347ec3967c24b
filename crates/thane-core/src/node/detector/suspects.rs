//! Suspect members: starting, confirming and ending a suspicion.
//!
//! Source: memberlist `state.go` (suspectNode). The order of the guards is part of the protocol.

use std::time::Duration;

use thane_wire::gossip::{Dead, Suspect};

use crate::api::event::{Cause, Event, Path};
use crate::api::member::State;
use crate::api::notice::{Level, Subsystem};
use crate::context::Context;
use crate::membership::suspicion::{Suspicion, SuspicionTerms};
use crate::node::detector::FailureDetector;
use crate::timers::Timer;
use crate::util::encoded;
use crate::util::member_id::MemberId;

impl FailureDetector {
    /// Handles an accusation. `cause` is either a failed local probe or another member's message.
    pub(in crate::node) fn suspect(
        &mut self,
        cx: &mut Context,
        suspect: &Suspect<'_>,
        cause: Cause,
        via: Path,
    ) {
        if suspect.incarnation == 0 {
            // No member has incarnation 0. This can only be a complaint (see `steady`), and
            // complaints in a state exchange do not count.
            return;
        }
        let Some(id) = cx.table.find(suspect.node) else {
            return;
        };
        let entry = &cx.table[id];
        if entry.state == State::Forgotten || suspect.incarnation < entry.incarnation {
            return self.correct_outdated_accusation(cx, id, suspect.from, via);
        }
        if self.is_unannounced_incarnation(cx, id, suspect.incarnation) {
            return Self::ignore_accusation(cx, suspect.node, suspect.incarnation);
        }
        if id != cx.own && self.withholds_suspicion(cx, Some(&cause)) {
            return;
        }
        if entry.suspicion().is_some() {
            self.confirm(cx, id, suspect, &cause);
            return;
        }
        // The accuser knows a later incarnation than this node.
        if entry.state == State::Dead && suspect.incarnation == entry.incarnation {
            Self::send_death_notice(cx, id, suspect.from, via);
        }
        if cx.table[id].state != State::Alive {
            return;
        }
        if id == cx.own {
            if !self.is_unannounced() {
                self.refute(
                    cx,
                    suspect.incarnation,
                    "a suspicion",
                    Some(suspect.from),
                    via,
                );
            }
            return;
        }
        cx.counters.suspect_accepted += 1;
        Self::gossip_suspect(cx, id, suspect);
        cx.table[id].incarnation = suspect.incarnation;
        cx.table.set_state(id, State::Suspect, cx.now);
        // A node that does not probe still receives accusations. Differs from Serf: there, such a
        // suspicion expires immediately.
        let interval = if cx.config.probe_interval.is_zero() {
            Duration::from_secs(1)
        } else {
            cx.config.probe_interval
        };
        let terms = SuspicionTerms::new(
            cx.config.suspicion_mult,
            cx.config.suspicion_max_timeout_mult,
            interval,
            cx.table.known(),
        );
        let terms = if cx.config.detector.lha_suspicion {
            terms
        } else {
            terms.fixed()
        };
        let serial = self.next_suspicion;
        self.next_suspicion += 1;
        let timer = cx.timers.set(
            cx.now + terms.longest(),
            Timer::SuspicionEnd { member: id, serial },
        );
        let accuser = cx.table.intern(suspect.from);
        cx.table[id].set_suspicion(Suspicion::new(serial, accuser, terms, cx.now, timer));
        cx.record(id, &cause);
        cx.emit(id, Event::Suspected, cause);
        self.maybe_check_accused(cx, id, suspect.from, via);
        self.watch_accused(cx, id);
    }

    /// Handles a further accusation of a suspect. A new accuser shortens the timeout and is
    /// gossiped.
    fn confirm(&mut self, cx: &mut Context, id: MemberId, suspect: &Suspect<'_>, cause: &Cause) {
        let accuser = cx.table.intern(suspect.from);
        let Some(suspicion) = cx.table[id].suspicion_mut() else {
            return;
        };
        if !suspicion.confirm(&accuser) {
            self.judge_refusals(cx, id);
            return;
        }
        Self::reschedule_suspicion(cx, id);
        cx.record(id, cause);
        Self::gossip_suspect(cx, id, suspect);
        self.judge_refusals(cx, id);
    }

    /// Moves the timer of a suspicion whose end has changed.
    fn reschedule_suspicion(cx: &mut Context, id: MemberId) {
        let Some(suspicion) = cx.table[id].suspicion() else {
            return;
        };
        let ends = suspicion.ends();
        let timer = suspicion.timer;
        let serial = suspicion.serial;
        cx.timers.cancel(timer);
        let timer = cx
            .timers
            .set(ends.max(cx.now), Timer::SuspicionEnd { member: id, serial });
        if let Some(suspicion) = cx.table[id].suspicion_mut() {
            suspicion.timer = timer;
        }
    }

    pub(super) fn gossip_suspect(cx: &mut Context, id: MemberId, suspect: &Suspect<'_>) {
        let message = encoded(|out| suspect.encode(out));
        let message = cx.shared(Some(&cx.table[id].name), &message);
        cx.queue_statement(message, None, None);
    }

    pub(super) fn clear_suspicion(cx: &mut Context, id: MemberId) {
        if let Some(suspicion) = cx.table[id].take_suspicion() {
            cx.timers.cancel(suspicion.timer);
        }
    }

    /// A suspect did not refute in time. (memberlist: `state.go`, the timer of suspectNode.)
    pub(in crate::node) fn suspicion_ended(&mut self, cx: &mut Context, id: MemberId, serial: u64) {
        // The entry may have been removed or reused since. The timer must only end the suspicion
        // that set it.
        let Some(suspicion) = cx.table.get(id).and_then(|entry| entry.suspicion()) else {
            return;
        };
        // A suspicion cannot expire while packets cannot be sent. When sending resumes, it is
        // extended by the lost time and its timer is reset.
        if suspicion.serial != serial || cx.are_suspicions_paused() {
            return;
        }
        // This node may wake long after the suspicion expired, so measure the grace period from
        // now.
        let late = cx.now.since(suspicion.ends());
        if self.accusers_are_unsteady(cx, id) {
            Self::extend_suspicion(cx, id, late + Self::suspect_grace_period(cx));
            return;
        }
        let Some(suspicion) = cx.table.get(id).and_then(|entry| entry.suspicion()) else {
            return;
        };
        cx.counters.suspicions_expired += 1;
        if suspicion.confirmations() < suspicion.expected_confirmations() {
            cx.counters.suspicions_expired_unconfirmed += 1;
        }
        let cause = Cause::SuspicionExpired {
            accusers: suspicion.accusers().to_vec(),
            since: suspicion.since(),
            timeout: suspicion.total(),
        };
        let name = cx.table[id].name.clone();
        let incarnation = cx.table[id].incarnation;
        let confirmations = suspicion.confirmations();
        cx.notice(Level::Info, Subsystem::Memberlist, "suspicion_expired", Some(name.clone()), || {
            format!(
                "declaring {name} failed: it did not refute the suspicion in time ({confirmations} \
                 confirmations)"
            )
        });
        let own_name = cx.own_name();
        self.dead(
            cx,
            &Dead {
                incarnation,
                node: &name,
                from: &own_name,
            },
            cause,
            Path::Local,
        );
    }

    /// Extends every suspicion, after a pause of this node.
    pub(in crate::node) fn extend_suspicions(cx: &mut Context, span: Duration) {
        let suspects: Vec<_> = cx
            .table
            .ring()
            .iter()
            .copied()
            .filter(|id| cx.table[*id].state == State::Suspect)
            .collect();
        for id in suspects {
            let Some(suspicion) = cx.table[id].suspicion() else {
                continue;
            };
            Self::extend_suspicion(cx, id, span.min(cx.now.since(suspicion.since())));
        }
    }

    fn extend_suspicion(cx: &mut Context, id: MemberId, span: Duration) {
        let Some(suspicion) = cx.table[id].suspicion_mut() else {
            return;
        };
        suspicion.extend(span);
        Self::reschedule_suspicion(cx, id);
    }
}
