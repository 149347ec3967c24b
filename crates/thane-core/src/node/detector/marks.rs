//! The unreachable mark: a live member whose host does not respond to its observers.
//!
//! Silence does not prove that a member has failed, so the mark starts no suspicion and is cheap to
//! undo. It refers to an incarnation, and the member refutes it like an accusation. Only members
//! that observe receive marks.

use std::net::SocketAddr;
use std::ops::Bound;
use std::sync::Arc;

use thane_wire::gossip::{Dead, Finding, Message, Report};

use crate::api::event::{Cause, Event, Path};
use crate::api::member::State;
use crate::api::notice::{Level, Subsystem};
use crate::context::Context;
use crate::context::observers::Mark;
use crate::node::Node;
use crate::node::detector::FailureDetector;
use crate::util::encoded;
use crate::util::member_id::MemberId;

/// Number of probe intervals after which the mark of a member that is not suspect expires. Probes
/// still reach such a member, for example over TCP, so it has missed the mark or this node has
/// missed the refutation.
const MARK_INTERVALS_MAX: u32 = 30;

impl FailureDetector {
    /// Acts on a verification that found only silence, or a closed port after a shutdown notice.
    pub(super) fn conclude_silence(
        &mut self,
        cx: &mut Context,
        id: MemberId,
        observers: Vec<Arc<str>>,
    ) {
        let name = cx.table[id].name.clone();
        let incarnation = cx.table[id].incarnation;
        if self.observation.is_stopping(id) {
            // As in a leave message, the member itself is the author.
            let report = Report {
                finding: Finding::Unreachable,
                incarnation,
                node: &name,
                from: &name,
            };
            return self.mark(cx, id, &report, Cause::Stopping);
        }
        let own = cx.own_name();
        let is_eager = cx.config.detector.silent_witnesses;
        cx.notice(
            Level::Info,
            Subsystem::Memberlist,
            "silent_verdict",
            Some(name.clone()),
            || {
                let verdict = if is_eager { "failed" } else { "unreachable" };
                format!(
                    "declaring {name} {verdict}: its host does not respond to {}",
                    observers.join(", ")
                )
            },
        );
        let cause = Cause::Silent {
            observers,
            via: Path::Local,
        };
        if is_eager {
            let dead = Dead {
                incarnation,
                node: &name,
                from: &own,
            };
            cx.counters.verdicts_by_silence += 1;
            cx.announce_verdict(id, &Message::Dead(dead));
            self.dead(cx, &dead, cause, Path::Local);
        } else {
            let report = Report {
                finding: Finding::Unreachable,
                incarnation,
                node: &name,
                from: &own,
            };
            cx.announce_verdict(id, &Message::Report(report));
            self.mark(cx, id, &report, cause);
        }
    }

    pub(super) fn mark_arrived(
        &mut self,
        cx: &mut Context,
        from: SocketAddr,
        id: MemberId,
        report: &Report<'_>,
    ) {
        if self.is_unannounced_incarnation(cx, id, report.incarnation) {
            return;
        }
        if id == cx.own {
            return self.refute_mark(cx, from, report);
        }
        if cx.is_observer(id) && report.incarnation >= cx.table[id].incarnation {
            let cause = if report.from == report.node {
                Cause::Stopping
            } else {
                Cause::Silent {
                    observers: vec![cx.table.intern(report.from)],
                    via: Path::Packet(from),
                }
            };
            self.mark(cx, id, report, cause);
        }
    }

    fn mark(&mut self, cx: &mut Context, id: MemberId, report: &Report<'_>, cause: Cause) {
        self.end_verification(cx, id);
        if cx
            .marks
            .get(&id)
            .is_some_and(|mark| mark.incarnation >= report.incarnation)
        {
            return;
        }
        let message = cx.shared(Some(&cx.table[id].name), &encoded(|out| report.encode(out)));
        cx.mark_queue.queue(message, None, None);
        cx.spread_urgently();
        if cause != Cause::Stopping {
            cx.check_for_partition(id);
        }
        let mark = Mark {
            incarnation: report.incarnation,
            by: cx.table.intern(report.from),
            since: cx.now,
        };
        if cx.marks.insert(id, mark).is_none() {
            // A rolling restart must raise no alert.
            cx.counters.members_marked_unreachable += u64::from(cause != Cause::Stopping);
            cx.record(id, &cause);
            cx.emit(id, Event::Unreachable, cause);
        }
    }

    /// Lifts a mark that an announcement has refuted. Returns whether there was such a mark.
    pub(super) fn lift_refuted_mark(cx: &mut Context, id: MemberId) -> bool {
        cx.marks
            .get(&id)
            .is_some_and(|mark| mark.incarnation < cx.table[id].incarnation)
            && cx.unmark(id)
    }

    /// Sends a member its mark, if it has one, so that the member can refute it.
    pub(super) fn remind_of_mark(cx: &mut Context, id: MemberId) {
        let Some(Mark {
            incarnation, by, ..
        }) = cx.marks.get(&id)
        else {
            return;
        };
        let entry = &cx.table[id];
        let report = Report {
            finding: Finding::Unreachable,
            incarnation: *incarnation,
            node: &entry.name,
            from: by,
        };
        let message = encoded(|out| report.encode(out));
        cx.send_to_member(id, entry.reached_at(), &[message]);
    }

    /// Expires old marks, and reminds one marked member in turn, in case its refutation was lost.
    pub(super) fn review_marks(&mut self, cx: &mut Context) {
        let lifetime = cx.config.probe_interval * MARK_INTERVALS_MAX;
        let old = cx
            .marks
            .iter()
            .filter(|(_, mark)| cx.now.since(mark.since) > lifetime)
            .map(|(id, _)| *id);
        for id in old
            .filter(|id| cx.table[*id].state == State::Alive)
            .collect::<Vec<_>>()
        {
            cx.unmark(id);
            cx.counters.marks_expired += 1;
            cx.record(id, &Cause::MarkExpired);
            cx.emit(id, Event::Reachable, Cause::MarkExpired);
        }

        let after = self.last_reminded.map_or(Bound::Unbounded, Bound::Excluded);
        self.last_reminded = cx
            .marks
            .range((after, Bound::Unbounded))
            .chain(&cx.marks)
            .next()
            .map(|(id, _)| *id);
        if let Some(id) = self.last_reminded {
            Self::remind_of_mark(cx, id);
        }
    }
}

impl Node {
    /// Returns whether a member is marked unreachable. It is still alive, but its host does not
    /// respond to its observers.
    pub fn is_unreachable(&self, name: &str) -> bool {
        self.cx.is_unreachable(name)
    }

    /// Returns the names of the members that are marked unreachable, in alphabetical order.
    pub fn unreachable_members(&self) -> Vec<Arc<str>> {
        let listed = self
            .cx
            .marks
            .keys()
            .map(|id| &self.cx.table[*id])
            .filter(|entry| entry.status.is_some());
        let mut names: Vec<_> = listed.map(|entry| entry.name.clone()).collect();
        names.sort_unstable();
        names
    }
}
