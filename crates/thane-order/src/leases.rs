//! The timers for sessions, lock delays and absent members. They use no wall clock, and a lease never
//! expires early.
//!
//! Only a leader expires sessions, so one with a quorum can extend a lease without a log entry. Its
//! successor does not know of those extensions, and therefore restarts all leases. If leaders changed
//! often, no lease would ever end. A leader therefore *marks* a session that is overdue: it tells the
//! other voters how much of the lease is left, and from then on renews that session only through the
//! log. A mark holds for the next leader in the log, unless the log also has a later renewal. While
//! leaders last less than a session's lease, each of them marks it immediately.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use thane::CollectExt;
use thane::consistent::{Command, ConsistentStore, Session, SessionId};
use thane_wire::wire::wire;
use tokio::time::Instant;

use crate::member::Absence;
use crate::types::LeaderId;

/// A gap this long between checks means that this process stalled. Renewals may be waiting in its
/// sockets.
const STOOD_STILL: Duration = Duration::from_secs(1);
/// Minimum time that a client gets after an interruption. It covers one call to a voter that times out.
const RETRY_GRACE: Duration = Duration::from_secs(2);
/// A session is first marked when this share (1/n) of its lease is left. Clients renew before that.
const FIRST_MARK_SHARE: u32 = 2;
/// It is marked again whenever this share (1/n) has passed, which limits what an election adds.
const MARK_STEP_SHARE: u32 = 8;
/// It is also marked again whenever this share (1/n) of a tenure has passed, so that most of a short
/// tenure counts toward a long lease.
const TENURE_STEP_SHARE: u32 = 4;
/// How long a failed member keeps its sessions. Gossip declares a failure within a second or two,
/// but an agent restart or a live migration takes longer.
const FAILED_GRACE: Duration = Duration::from_secs(8);
/// How long an unknown member keeps its sessions. After a restart of the voters, live members need
/// time to find them again.
const UNKNOWN_GRACE: Duration = Duration::from_secs(30);

/// A leader's statement that a session is overdue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Mark {
    session: SessionId,
    /// The last renewal in the log.
    renewed: u64,
    /// The time that is left of the lease, rounded up.
    left_ms: u64,
}

wire! {
    struct Mark { session, renewed, left_ms }
}

/// The leader whose timers these are, and the one before it in the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Tenure {
    pub(crate) leader: LeaderId,
    pub(crate) previous: Option<LeaderId>,
}

/// A leader's next task.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Due {
    pub(crate) commands: Vec<Command>,
    /// For the other voters.
    pub(crate) marks: Vec<Mark>,
}

#[derive(Debug, Clone, Copy)]
struct Timer {
    /// The session's last renewal in the log.
    renewed: u64,
    deadline: Instant,
    /// The time that was left at this leader's last mark, or zero if it has proposed the expiry.
    marked: Option<Duration>,
    /// Whether to mark the session however much of its lease is left.
    is_overdue: bool,
}

/// The latest changes of the leader, as this voter has seen them.
#[derive(Debug, Default)]
struct Elections {
    /// The leader before the current one.
    previous: Option<LeaderId>,
    /// When the current one has replaced it.
    latest: Option<Instant>,
    /// How long it had led, if this voter has seen its whole tenure.
    last_tenure: Option<Duration>,
}

impl Elections {
    fn note(&mut self, previous: Option<LeaderId>, now: Instant) {
        if previous > self.previous {
            self.previous = previous;
            self.last_tenure = self.latest.replace(now).map(|began| now - began);
        }
    }

    /// Returns how long a leader can be expected to last, or `None` if there was at most one change.
    fn expected_tenure(&self, now: Instant) -> Option<Duration> {
        Some(self.last_tenure?.max(now - self.latest?))
    }
}

#[derive(Debug, Default)]
pub(crate) struct Leases {
    /// The leader of `sessions`, which is or was this voter.
    leader: Option<LeaderId>,
    sessions: BTreeMap<SessionId, Timer>,
    /// The latest leader that has marked sessions.
    marked_by: Option<LeaderId>,
    /// Its marks, and when each arrived.
    marks: BTreeMap<SessionId, (Mark, Instant)>,
    /// The start of each lock delay, and when this voter first saw it.
    delays: BTreeMap<Arc<str>, (u64, Instant)>,
    /// When each member with a session was first seen to be absent.
    absent: BTreeMap<String, Instant>,
    elections: Elections,
    looked: Option<Instant>,
    is_interrupted: bool,
}

fn lease_of(session: &Session) -> Duration {
    Duration::from_millis(session.lease_ms)
}

/// Returns the time that a lease has after an interruption, given what was `left` before it. Clients
/// back off, so they get at least as long as the interruption has lasted.
fn resumed(session: &Session, left: Duration, interruption: Duration) -> Duration {
    let grace = interruption.max(RETRY_GRACE);
    left.max(grace).min(lease_of(session))
}

impl Leases {
    /// Records a leader's marks. That leader may be this voter.
    pub(crate) fn note_marks(
        &mut self,
        store: &ConsistentStore,
        leader: LeaderId,
        marks: &[Mark],
        now: Instant,
    ) {
        if Some(leader) > self.marked_by {
            self.marked_by = Some(leader);
            self.marks.clear();
        }
        if Some(leader) == self.marked_by {
            let marks = marks.iter().map(|mark| (mark.session, (*mark, now)));
            self.marks.extend(marks);
            self.marks.retain(|id, _| store.session(*id).is_some());
        }
    }

    /// Records the leader before the current one. Every voter must call this several times per second.
    pub(crate) fn note_previous_leader(&mut self, previous: Option<LeaderId>, now: Instant) {
        self.elections.note(previous, now);
    }

    /// Starts the timers of a new leader. Returns false if this voter has had a later tenure.
    fn enter(&mut self, store: &ConsistentStore, tenure: Tenure, now: Instant) -> bool {
        if Some(tenure.leader) > self.leader {
            self.leader = Some(tenure.leader);
            self.sessions.clear();
            self.absent.clear();
            self.looked = None;
            // Any leader in between may have extended the marked leases.
            if self.marked_by == tenure.previous {
                self.inherit_marks(store, now);
            }
            self.elections.note(tenure.previous, now);
            self.mark_long_leases(store, now);
        }
        Some(tenure.leader) == self.leader
    }

    fn inherit_marks(&mut self, store: &ConsistentStore, now: Instant) {
        for (id, (mark, arrived)) in &self.marks {
            if let Some(session) = store.session(*id) {
                let left = resumed(session, Duration::from_millis(mark.left_ms), now - *arrived);
                let timer = Timer {
                    renewed: mark.renewed,
                    deadline: now + left,
                    marked: None,
                    is_overdue: true,
                };
                self.sessions.insert(*id, timer);
            }
        }
    }

    /// Makes the sessions overdue whose leases exceed the last tenure, because this leader may not last
    /// until their first regular mark either.
    fn mark_long_leases(&mut self, store: &ConsistentStore, now: Instant) {
        let Some(tenure) = self.elections.last_tenure else {
            return;
        };
        for (id, session) in store.sessions().filter(|(_, it)| lease_of(it) > tenure) {
            self.timer(id, session, now).is_overdue = true;
        }
    }

    /// Returns a session's timer, which restarts with each renewal in the log.
    fn timer(&mut self, id: SessionId, session: &Session, now: Instant) -> &mut Timer {
        let restarted = Timer {
            renewed: session.renewed,
            deadline: now + lease_of(session),
            marked: None,
            is_overdue: false,
        };
        let timer = self.sessions.entry(id).or_insert(restarted);
        if timer.renewed != session.renewed {
            *timer = restarted;
        }
        timer
    }

    /// Restarts a lease without the log. Returns false if the session has ended, or is marked.
    pub(crate) fn extend(
        &mut self,
        store: &ConsistentStore,
        tenure: Tenure,
        id: SessionId,
        now: Instant,
    ) -> bool {
        let Some(session) = store.session(id).filter(|_| self.enter(store, tenure, now)) else {
            return false;
        };
        let timer = self.timer(id, session, now);
        if timer.marked.is_none() {
            timer.deadline = now + lease_of(session);
            timer.is_overdue = false;
        }
        timer.marked.is_none()
    }

    /// Records that this voter cannot renew sessions at the moment.
    pub(crate) fn interrupt(&mut self) {
        self.is_interrupted = true;
    }

    fn resume(&mut self, store: &ConsistentStore, began: Instant, now: Instant) {
        self.absent.clear();
        for (id, timer) in &mut self.sessions {
            if let Some(session) = store.session(*id) {
                timer.deadline = now + resumed(session, timer.deadline - began, now - began);
            }
        }
    }

    /// Returns the expiries and marks of sessions. A leader must call this several times per second.
    pub(crate) fn due(&mut self, store: &ConsistentStore, tenure: Tenure, now: Instant) -> Due {
        let mut due = Due::default();
        if !self.enter(store, tenure, now) {
            return due;
        }
        let was_interrupted = std::mem::take(&mut self.is_interrupted);
        if let Some(looked) = self.looked.replace(now)
            && (was_interrupted || now - looked > STOOD_STILL)
        {
            self.resume(store, looked, now);
        }
        self.sessions.retain(|id, _| store.session(*id).is_some());
        let expected = self.elections.expected_tenure(now);
        let step_max = expected.map_or(Duration::MAX, |tenure| tenure / TENURE_STEP_SHARE);
        for (id, session) in store.sessions().filter(|(_, session)| session.lease_ms > 0) {
            self.timer(id, session, now)
                .review(id, session, step_max, now, &mut due);
        }
        if !due.marks.is_empty() {
            self.note_marks(store, tenure.leader, &due.marks, now);
        }
        due
    }

    /// Returns the commands that end lock delays. Nothing extends a delay, so followers time them too,
    /// and an election adds nothing.
    pub(crate) fn ended_delays(&mut self, store: &ConsistentStore, now: Instant) -> Vec<Command> {
        let mut ended = Vec::new();
        let mut delays = BTreeMap::new();
        for (key, delay) in store.delays() {
            let known = self
                .delays
                .get(key)
                .filter(|(since, _)| *since == delay.since);
            let (revision, since) = known.copied().unwrap_or((delay.since, now));
            delays.insert(Arc::clone(key), (revision, since));
            if now - since > Duration::from_millis(delay.lasts_ms) {
                ended.push(Command::EndDelay {
                    key: Arc::clone(key),
                    since: revision,
                });
            }
        }
        self.delays = delays;
        ended
    }

    /// Given the currently absent members, returns those that have been absent long enough to lose
    /// their sessions.
    pub(crate) fn gone(
        &mut self,
        absent: BTreeMap<String, Absence>,
        now: Instant,
    ) -> BTreeSet<String> {
        self.absent.retain(|member, _| absent.contains_key(member));
        let is_gone = |(member, absence): &(String, Absence)| {
            let grace = match absence {
                Absence::Left => Duration::ZERO,
                Absence::Failed => FAILED_GRACE,
                Absence::Unknown => UNKNOWN_GRACE,
            };
            now - *self.absent.entry(member.clone()).or_insert(now) >= grace
        };
        absent
            .into_iter()
            .filter(is_gone)
            .map(|(member, _)| member)
            .collect_set()
    }
}

impl Timer {
    fn review(
        &mut self,
        id: SessionId,
        session: &Session,
        step_max: Duration,
        now: Instant,
        due: &mut Due,
    ) {
        let lease = lease_of(session);
        let left = self.deadline - now;
        let is_mark_due = match self.marked {
            None => self.is_overdue || left < lease / FIRST_MARK_SHARE,
            Some(marked) => left + step_max.min(lease / MARK_STEP_SHARE) < marked,
        };
        if now > self.deadline {
            self.marked = Some(Duration::ZERO);
            due.commands.push(Command::Expire {
                session: id,
                renewed: self.renewed,
            });
        } else if is_mark_due {
            self.marked = Some(left);
            due.marks.push(Mark {
                session: id,
                renewed: self.renewed,
                left_ms: left.as_millis() as u64 + 1,
            });
        }
    }
}

#[cfg(test)]
mod tests;
