//! Converts member events into changes for the web UI.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use thane::recording::MemberChange;
use thane::{Cause, Change, Event, Member, State, Status};
use thane_api::places::Spot;

use super::changes::{Batch, ChangeLog, Kind, MemberEntry, What};
use crate::operations::explain::Clock;

/// Returns the state that the page shows for a member.
pub(super) fn state(member: &Member) -> &'static str {
    match (member.status, member.state) {
        (Status::Failed, _) => "failed",
        (Status::Left, _) => "left",
        (Status::Alive | Status::Leaving, State::Suspect) => "suspect",
        (Status::Alive | Status::Leaving, _) => "alive",
    }
}

/// Converts Unix nanoseconds to milliseconds.
pub(super) fn millis(unix_ns: i64) -> u64 {
    u64::try_from(unix_ns / 1_000_000).unwrap_or_default()
}

pub(super) fn entry<T>(member: &Member, spot: Spot, tags: T, clock: &Clock) -> MemberEntry<T> {
    MemberEntry {
        name: Arc::clone(&member.name),
        addr: member.addr.to_string(),
        state: Some(state(member)).filter(|state| *state != "alive"),
        since: millis(clock.unix_ns(member.state_since)),
        spot,
        tags,
    }
}

/// Tracks the members, to tell new members from returning ones.
#[derive(Debug, Default)]
pub(crate) struct Follower {
    known: BTreeMap<Arc<str>, Known>,
}

/// The last state of a member.
#[derive(Debug)]
struct Known {
    state: &'static str,
    /// When the state changed, if we saw it change.
    changed: Option<Instant>,
}

impl Known {
    fn is_there(&self) -> bool {
        matches!(self.state, "alive" | "suspect")
    }
}

/// Returns the kind and details of a member event, or `None` for other events.
pub(super) fn member_change(event: &Event) -> Option<(MemberChange, &Change)> {
    Some(match event {
        Event::Joined(change) => (MemberChange::Joined, change),
        Event::Left(change) => (MemberChange::Left, change),
        Event::Failed(change) => (MemberChange::Failed, change),
        Event::Updated(change) => (MemberChange::Updated, change),
        Event::Reaped(change) => (MemberChange::Reaped, change),
        Event::Suspected(change) => (MemberChange::Suspected, change),
        Event::Refuted(change) => (MemberChange::Refuted, change),
        _ => return None,
    })
}

/// A member's services arrive within this time after it joins.
const ARRIVAL: Duration = Duration::from_secs(5);

impl Follower {
    /// Records the current members as already known.
    pub(crate) fn catch_up(&mut self, members: &[Member]) {
        let known =
            |member: &Member| (Arc::clone(&member.name), Known { state: state(member), changed: None });
        self.known = members.iter().map(known).collect();
    }

    /// Whether a member has just arrived or is gone, in which case its services appear or disappear with it.
    pub(super) fn is_moving(&self, name: &str) -> bool {
        !self
            .known
            .get(name)
            .is_some_and(|known| known.is_there() && known.changed.is_none_or(|at| at.elapsed() > ARRIVAL))
    }

    /// Adds a change to the log. `spot` looks up the member's location.
    pub(crate) fn take(
        &mut self,
        what: MemberChange,
        Change { member, cause }: &Change,
        log: &ChangeLog,
        clock: &Clock,
        spot: impl FnOnce(&str) -> Spot,
    ) {
        let kind = match (what, self.known.get(&member.name)) {
            // The agent's own join event arrives after we have already listed its members.
            (MemberChange::Joined, Some(known)) if known.is_there() => return,
            (MemberChange::Joined, Some(_)) => Kind::Back,
            (MemberChange::Joined, None) => Kind::Joined,
            (MemberChange::Left, _) => Kind::Left,
            (MemberChange::Failed, _) => Kind::Failed,
            (MemberChange::Updated, _) => Kind::Updated,
            (MemberChange::Reaped, _) => Kind::Forgotten,
            (MemberChange::Suspected, _) => Kind::Suspect,
            (MemberChange::Refuted, _) => Kind::Cleared,
        };
        if kind == Kind::Forgotten {
            self.known.remove(&member.name);
        } else {
            let known = Known { state: state(member), changed: Some(Instant::now()) };
            self.known.insert(Arc::clone(&member.name), known);
        }
        let is_needed = matches!(kind, Kind::Joined | Kind::Back | Kind::Updated);
        let present = is_needed.then(|| entry(member, spot(&member.name), member.tags(), clock));
        let what = Batch {
            members: vec![Arc::clone(&member.name)],
            why: reason(kind, cause),
            by: accusers(cause).iter().cloned().collect(),
            present: present.into_iter().collect(),
        };
        log.add(millis(clock.unix_now_ns), kind, What::Members(what));
    }
}

fn accusers(cause: &Cause) -> &[Arc<str>] {
    match cause {
        Cause::Accused { by, .. } | Cause::DeclaredDead { by, .. } => std::slice::from_ref(by),
        Cause::SuspicionExpired { accusers, .. } | Cause::Refused { accusers, .. } => accusers,
        Cause::Unsteady { by } => by,
        _ => &[],
    }
}

/// Describes the cause in a few words. `thane explain` has the full sentence.
fn reason(kind: Kind, cause: &Cause) -> &'static str {
    match cause {
        Cause::Refused { .. } => "connection refused: the host is up, but the agent is not running",
        Cause::SuspicionExpired { .. } => "no response to probes from any member",
        Cause::Unsteady { .. } => "most pings to it are lost",
        Cause::DeclaredDead { .. } => "reported by other members",
        Cause::ProbeFailed(_) | Cause::Accused { .. } => "no response to a probe",
        Cause::Steady { .. } => "responding again",
        Cause::Announced { .. } | Cause::JoinIntent { .. } if kind == Kind::Back => "responding again",
        Cause::SaidGoodbye { .. } => "left gracefully",
        Cause::LeaveIntent { .. } => "removed with force-leave",
        Cause::Pruned => "removed with force-leave -prune",
        Cause::Revoked => "revoked by the operator",
        Cause::TimedOut { .. } => "expired after a long absence",
        _ => "",
    }
}

#[cfg(test)]
mod tests {
    use thane::{Path, Time};

    use super::*;
    use crate::events::event::tests::member;

    #[test]
    fn a_known_member_is_shown_as_returning() {
        let log = ChangeLog::new(0);
        let (start, mut follower) = (log.end(), Follower::default());
        let clock = Clock::at(Time::ZERO, 7_000_000);
        let via = Path::Local;
        let of = |status: Status, cause: Cause| Change {
            member: Member { status, ..member("b", "10.0.0.2", &[]) },
            cause,
        };
        let announced = || of(Status::Alive, Cause::Announced { incarnation: 1, via });
        let died = Cause::DeclaredDead { by: "c".into(), incarnation: 1, via };
        for (what, change) in [
            (MemberChange::Joined, announced()),
            (MemberChange::Joined, announced()),
            (MemberChange::Failed, of(Status::Failed, died)),
            (MemberChange::Joined, announced()),
            (MemberChange::Reaped, of(Status::Failed, Cause::Pruned)),
            (MemberChange::Joined, announced()),
        ] {
            follower.take(what, &change, &log, &clock, |_name| Spot::default());
        }
        let (changes, _) = log.after(start).unwrap();
        let kinds: Vec<_> = changes.iter().map(|change| change.kind).collect();
        assert_eq!(kinds, [Kind::Joined, Kind::Failed, Kind::Back, Kind::Forgotten, Kind::Joined]);
        let failed = serde_json::to_value(&changes[1]).unwrap();
        let wanted = serde_json::json!({
            "number": 2, "at": 7, "kind": "failed", "members": ["b"], "why": "reported by other members", "by": ["c"],
        });
        assert_eq!(failed, wanted);
    }
}
