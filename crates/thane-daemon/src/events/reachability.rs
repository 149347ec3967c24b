//! Pairs each `member-unreachable` event with a `member-reachable` event.
//!
//! The node reports no end of the mark if the member fails. If the member then returns quickly,
//! coalescing hides both the failure and the join, and a script that has disabled the member would
//! never enable it again.

use std::collections::BTreeSet;
use std::sync::Arc;

use thane::{Cause, Change, Event, Member, Status};

/// Maximum number of members that are remembered after they were reaped, in case they return.
const REAPED_MAX: usize = 4096;

/// The members that subscribers consider unreachable.
#[derive(Debug, Default)]
pub(super) struct Reachability {
    reported: BTreeSet<Arc<str>>,
}

impl Reachability {
    /// Returns the additional events to deliver after this one.
    pub(super) fn follow_ups(&mut self, event: &Event) -> Vec<Event> {
        match event {
            Event::Unreachable(change) => _ = self.reported.insert(Arc::clone(&change.member.name)),
            Event::Reachable(change) => _ = self.reported.remove(&change.member.name),
            Event::Reaped(change) if self.reported.len() > REAPED_MAX => {
                _ = self.reported.remove(&change.member.name);
            }
            Event::Joined(change) if self.reported.remove(&change.member.name) => {
                return vec![Event::Reachable(change.clone())];
            }
            Event::Missed(missed) => return self.catch_up(&missed.members, &missed.unreachable),
            _ => {}
        }
        Vec::new()
    }

    /// Returns the changes that were missed. `unreachable` is sorted.
    fn catch_up(&mut self, members: &[Member], unreachable: &[Arc<str>]) -> Vec<Event> {
        let before = std::mem::take(&mut self.reported);
        let mut events = Vec::new();
        for member in members {
            let was_reported = before.contains(&member.name);
            let is_gone = matches!(member.status, Status::Failed | Status::Left);
            let is_reported =
                unreachable.binary_search(&member.name).is_ok() || (was_reported && is_gone);
            if is_reported {
                self.reported.insert(Arc::clone(&member.name));
            }
            if is_reported != was_reported {
                let change = Change {
                    member: member.clone(),
                    cause: Cause::Missed,
                };
                events.push(if is_reported {
                    Event::Unreachable(change)
                } else {
                    Event::Reachable(change)
                });
            }
        }
        events
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::events::event::tests::member;

    fn change(name: &str) -> Change {
        Change {
            member: member(name, "10.0.0.2", &[]),
            cause: Cause::Missed,
        }
    }

    #[test]
    fn a_member_that_failed_while_unreachable_is_reachable_once_it_rejoins() {
        let mut reachability = Reachability::default();
        for (event, is_followed) in [
            (Event::Joined as fn(Change) -> Event, false),
            (Event::Unreachable, false),
            (Event::Failed, false),
            (Event::Joined, true),
            (Event::Failed, false),
            (Event::Joined, false),
            (Event::Unreachable, false),
            (Event::Reaped, false),
            (Event::Joined, true),
        ] {
            let event = event(change("a"));
            let expected = Vec::from_iter(is_followed.then(|| Event::Reachable(change("a"))));
            assert_eq!(reachability.follow_ups(&event), expected, "{event:?}");
        }
    }

    #[test]
    fn missed_changes_are_delivered_late() {
        let mut reachability = Reachability {
            reported: ["a", "c", "d", "reaped"].map(Arc::from).into(),
        };
        let mut members = ["a", "b", "c", "d"].map(|name| change(name).member);
        members[3].status = Status::Failed;
        let events = reachability.catch_up(&members, &["b".into(), "c".into()]);
        assert_eq!(
            events,
            [
                Event::Reachable(change("a")),
                Event::Unreachable(change("b"))
            ]
        );
        assert_eq!(reachability.reported, ["b", "c", "d"].map(Arc::from).into());
    }
}
