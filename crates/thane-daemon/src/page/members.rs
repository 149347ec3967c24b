//! Converts member events into changes for the web UI.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use thane::recording::MemberChange;
use thane::{Change, CollectExt, Event, Member, State, Status};
use thane_api::places::Spot;

use super::changes::{Batch, ChangeLog, Kind, MemberEntry, What};
use crate::history::{Reason, accusers};
use crate::operations::explain::Clock;

const UNREACHABLE: &str = "unreachable";

/// Returns the state that the page shows for a member. `unreachable` is sorted.
fn state(member: &Member, unreachable: &[Arc<str>]) -> &'static str {
    match (member.status, member.state) {
        (Status::Failed, _) => "failed",
        (Status::Left, _) => "left",
        _ if unreachable.binary_search(&member.name).is_ok() => UNREACHABLE,
        (Status::Alive | Status::Leaving, State::Suspect) => "suspect",
        (Status::Alive | Status::Leaving, _) => "alive",
    }
}

/// Converts Unix nanoseconds to milliseconds.
pub(super) fn millis(unix_ns: i64) -> u64 {
    u64::try_from(unix_ns / 1_000_000).unwrap_or_default()
}

pub(super) fn entry<T>(
    member: &Member,
    unreachable: &[Arc<str>],
    spot: Spot,
    tags: T,
    clock: &Clock,
) -> MemberEntry<T> {
    MemberEntry {
        name: Arc::clone(&member.name),
        addr: member.addr.to_string(),
        state: Some(state(member, unreachable)).filter(|state| *state != "alive"),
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
        matches!(self.state, "alive" | "suspect" | UNREACHABLE)
    }
}

/// Returns the kind and details of a member event, or `None` for other events.
pub(super) fn member_change(event: &Event) -> Option<(Kind, &Change)> {
    Some(match event {
        Event::Joined(change) => (Kind::Joined, change),
        Event::Left(change) => (Kind::Left, change),
        Event::Failed(change) => (Kind::Failed, change),
        Event::Updated(change) => (Kind::Updated, change),
        Event::Reaped(change) => (Kind::Forgotten, change),
        Event::Suspected(change) => (Kind::Suspect, change),
        Event::Refuted(change) => (Kind::Cleared, change),
        Event::Unreachable(change) => (Kind::Unreachable, change),
        Event::Reachable(change) => (Kind::Reachable, change),
        _ => return None,
    })
}

pub(super) fn member_event(what: MemberChange, change: Change) -> Event {
    match what {
        MemberChange::Joined => Event::Joined(change),
        MemberChange::Left => Event::Left(change),
        MemberChange::Failed => Event::Failed(change),
        MemberChange::Updated => Event::Updated(change),
        MemberChange::Reaped => Event::Reaped(change),
        MemberChange::Suspected => Event::Suspected(change),
        MemberChange::Refuted => Event::Refuted(change),
    }
}

/// A member's services arrive within this time after it joins.
const ARRIVAL: Duration = Duration::from_secs(5);

impl Follower {
    /// Records the current members as already known.
    pub(crate) fn catch_up(&mut self, members: &[Member], unreachable: &[Arc<str>]) {
        self.known = members
            .iter()
            .map(|member| {
                (
                    Arc::clone(&member.name),
                    Known {
                        state: state(member, unreachable),
                        changed: None,
                    },
                )
            })
            .collect_map();
    }

    /// Whether a member has just arrived or is gone, in which case its services appear or disappear
    /// with it.
    pub(super) fn is_moving(&self, name: &str) -> bool {
        !self.known.get(name).is_some_and(|known| {
            known.is_there() && known.changed.is_none_or(|at| at.elapsed() > ARRIVAL)
        })
    }

    /// Adds a change to the log. `spot` looks up the member's location.
    pub(crate) fn take(
        &mut self,
        kind: Kind,
        Change { member, cause }: &Change,
        log: &ChangeLog,
        clock: &Clock,
        spot: impl FnOnce(&str) -> Spot,
    ) {
        let before = self.known.get(&member.name);
        let was_marked = before.is_some_and(|known| known.state == UNREACHABLE);
        let kind = match (kind, before) {
            // The agent's own join event arrives after we have already listed its members.
            (Kind::Joined, Some(known)) if known.is_there() => return,
            (Kind::Joined, Some(_)) => Kind::Back,
            // The page shows one state for each member, and the mark takes precedence.
            (Kind::Suspect | Kind::Cleared, _) if was_marked => return,
            _ => kind,
        };
        let is_marked = kind == Kind::Unreachable || (was_marked && kind == Kind::Updated);
        let unreachable = if is_marked {
            std::slice::from_ref(&member.name)
        } else {
            &[]
        };
        if kind == Kind::Forgotten {
            self.known.remove(&member.name);
        } else {
            let known = Known {
                state: state(member, unreachable),
                changed: Some(Instant::now()),
            };
            self.known.insert(Arc::clone(&member.name), known);
        }
        let is_needed = matches!(kind, Kind::Joined | Kind::Back | Kind::Updated);
        let present = is_needed.then(|| {
            entry(
                member,
                unreachable,
                spot(&member.name),
                member.tags(),
                clock,
            )
        });
        let what = Batch {
            members: vec![Arc::clone(&member.name)],
            why: match Reason::of(cause).map_or("", Reason::text) {
                "" if matches!(kind, Kind::Back | Kind::Reachable) => "responding again",
                reason => reason,
            },
            by: accusers(cause).iter().cloned().collect_set(),
            present: present.into_iter().collect(),
        };
        log.add(millis(clock.unix_now_ns), kind, What::Members(what));
    }
}

#[cfg(test)]
mod tests {
    use thane::Cause;
    use thane::{Path, Time};

    use super::*;
    use crate::events::event::tests::member;

    #[test]
    fn a_known_member_is_shown_as_returning() {
        let log = ChangeLog::new(0);
        let start = log.end();
        let mut follower = Follower::default();
        let clock = Clock::at(Time::ZERO, 7_000_000);
        let via = Path::Local;
        let of = |status: Status, cause: Cause| Change {
            member: Member {
                status,
                ..member("b", "10.0.0.2", &[])
            },
            cause,
        };
        let announced = || {
            of(
                Status::Alive,
                Cause::Announced {
                    incarnation: 1,
                    via,
                },
            )
        };
        let died = Cause::DeclaredDead {
            by: "c".into(),
            incarnation: 1,
            via,
        };
        for (what, change) in [
            (Kind::Joined, announced()),
            (Kind::Joined, announced()),
            (Kind::Failed, of(Status::Failed, died)),
            (Kind::Joined, announced()),
            (Kind::Forgotten, of(Status::Failed, Cause::Pruned)),
            (Kind::Joined, announced()),
        ] {
            follower.take(what, &change, &log, &clock, |_name| Spot::default());
        }
        let (changes, _) = log.after(start).unwrap();
        let kinds: Vec<_> = changes.iter().map(|change| change.kind).collect();
        assert_eq!(
            kinds,
            [
                Kind::Joined,
                Kind::Failed,
                Kind::Back,
                Kind::Forgotten,
                Kind::Joined
            ]
        );
        let failed = serde_json::to_value(&changes[1]).unwrap();
        let wanted = serde_json::json!({
            "number": 2, "at": 7, "kind": "failed", "members": ["b"], "why": "no response to probes from any member", "by": ["c"],
        });
        assert_eq!(failed, wanted);
    }

    #[test]
    fn the_mark_takes_precedence_over_a_suspicion_until_it_is_lifted() {
        let log = ChangeLog::new(0);
        let start = log.end();
        let clock = Clock::at(Time::ZERO, 0);
        let cause = Cause::Silent {
            observers: vec!["c".into()],
            via: Path::Local,
        };
        let change = Change {
            member: member("b", "10.0.0.2", &[]),
            cause,
        };
        let mut follower = Follower::default();
        for kind in [
            Kind::Unreachable,
            Kind::Suspect,
            Kind::Updated,
            Kind::Cleared,
            Kind::Reachable,
            Kind::Suspect,
        ] {
            follower.take(kind, &change, &log, &clock, |_name| Spot::default());
        }
        let (changes, _) = log.after(start).unwrap();
        let kinds: Vec<_> = changes.iter().map(|change| change.kind).collect();
        assert_eq!(
            kinds,
            [
                Kind::Unreachable,
                Kind::Updated,
                Kind::Reachable,
                Kind::Suspect
            ]
        );
        let changes = serde_json::to_value(&changes).unwrap();
        assert_eq!(changes[0]["by"][0], "c");
        assert_eq!(changes[1]["new"][0]["state"], "unreachable");
    }
}
