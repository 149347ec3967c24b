//! The coalescing stage for membership events.
//!
//! The stage remembers what it last reported about each member: whether the member is present, and
//! its address and tags. When the delay ends, it reports the differences. A listener that applies
//! every event therefore ends up with the correct member list, and nothing is reported twice.
//!
//! | Last reported | What happened since | Reported now |
//! | --- | --- | --- |
//! | nothing, or gone | joined, and possibly changed | a join with the current state |
//! | present | changed | an update |
//! | present | departed and came back unchanged | nothing, as in Serf |
//! | present | departed and came back changed | the departure, then a join |
//! | present | departed, and was possibly reaped | the departure, then the reap |
//!
//! An update is not enough for a member that came back changed, because many scripts maintain a
//! list from joins and leaves alone, removing the old address when the member departs. For the same
//! reason, a departure is reported with the previously reported address and tags.

use std::collections::BTreeMap;
use std::sync::Arc;

use thane_wire::CollectExt;

use super::{MemberEventKind, Room};
use crate::api::event::{Cause, Change};
use crate::api::member::{Member, Status};

/// Maximum number of members with delayed events. Reaching it ends the delay immediately.
pub(super) const HELD_MAX: usize = 1 << 16;
/// Maximum number of members whose last delivered event is remembered. An evicted member's event
/// may be delivered twice.
const DELIVERED_MAX: usize = 1 << 17;

/// Delayed membership events, and the last event delivered for each member.
#[derive(Debug, Default)]
pub(super) struct MemberStage {
    /// The changes since the last flush.
    held: BTreeMap<Arc<str>, Held>,
    /// The last event delivered for each member. Reaped members are omitted, since their next event
    /// can only be a join.
    delivered: BTreeMap<Arc<str>, Delivered>,
}

/// The changes to one member since the last flush.
#[derive(Debug)]
struct Held {
    /// The last event.
    kind: MemberEventKind,
    change: Change,
    /// The member's last departure, if any.
    went: Option<(MemberEventKind, Change)>,
    /// Whether the member joined.
    came: bool,
}

/// The last event delivered for a member.
#[derive(Debug)]
struct Delivered {
    /// The kind of departure, or `None` while the member is present.
    gone: Option<MemberEventKind>,
    /// The member as it was delivered.
    member: Member,
}

/// The delivery order. All events with [`Turn::First`] come before those with [`Turn::Usual`].
/// Within a turn, events are ordered by kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Turn {
    /// The member is gone, and a joining member now has its name or address.
    First,
    Usual,
}

impl MemberStage {
    pub(super) fn hold(&mut self, kind: MemberEventKind, change: Change) -> Room {
        let went = matches!(kind, MemberEventKind::Leave | MemberEventKind::Failed)
            .then(|| (kind, change.clone()));
        let came = kind == MemberEventKind::Join;
        let before = self.held.remove(&change.member.name);
        let (went_before, came_before) =
            before.map_or((None, false), |held| (held.went, held.came));
        let held = Held {
            kind,
            went: went.or(went_before),
            came: came || came_before,
            change,
        };
        self.held.insert(held.change.member.name.clone(), held);
        if self.held.len() < HELD_MAX {
            Room::Some
        } else {
            Room::Full
        }
    }

    /// Delays the differences between the current member list and the delivered events, after
    /// events were missed.
    pub(super) fn catch_up(&mut self, members: &[Member]) {
        // Delayed events are older than the list.
        self.held.clear();
        let found = members.iter().map(|member| &*member.name).collect_set();
        let forgotten = self
            .delivered
            .values()
            .filter(|reported| !found.contains(&*reported.member.name));
        let forgotten: Vec<_> = forgotten.map(|reported| reported.member.clone()).collect();
        for member in forgotten {
            // Report a failure before the reap.
            self.hold(
                MemberEventKind::Failed,
                Change {
                    member: member.clone(),
                    cause: Cause::Missed,
                },
            );
            self.hold(
                MemberEventKind::Reap,
                Change {
                    member,
                    cause: Cause::Missed,
                },
            );
        }
        for member in members {
            let change = |member: &Member| Change {
                member: member.clone(),
                cause: Cause::Missed,
            };
            let reported = self.delivered.get(&member.name);
            let kind = match member.status {
                Status::Alive | Status::Leaving => MemberEventKind::Join,
                // The join was never delivered, so no listener needs the departure.
                Status::Left | Status::Failed if reported.is_none() => continue,
                Status::Left => MemberEventKind::Leave,
                Status::Failed => MemberEventKind::Failed,
            };
            // A member can only have moved if it was gone in between.
            let moved = reported.filter(|reported| {
                kind == MemberEventKind::Join && reported.member.addr != member.addr
            });
            if let Some(before) = moved.map(|reported| change(&reported.member)) {
                self.hold(MemberEventKind::Failed, before);
            }
            self.hold(kind, change(member));
        }
    }

    /// Delivers the changes, kind by kind.
    ///
    /// A member that takes over a name or an address joins after the former holder is gone.
    /// Otherwise, scripts that keep a list by name or address would remove the new member.
    pub(super) fn flush(&mut self) -> impl Iterator<Item = (MemberEventKind, Vec<Change>)> + use<> {
        let mut news = Vec::new();
        for held in std::mem::take(&mut self.held).into_values() {
            self.compare(held, &mut news);
        }
        while self.delivered.len() > DELIVERED_MAX {
            self.delivered.pop_first();
        }
        let joins = news
            .iter()
            .filter(|(kind, _)| *kind == MemberEventKind::Join);
        let joined = joins
            .map(|(_, change)| (change.member.name.clone(), change.member.addr.ip()))
            .collect_set();
        let names = joined.iter().map(|(name, _)| &**name).collect_set();
        let addresses = joined.iter().map(|(_, address)| *address).collect_set();
        let mut ordered: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (kind, change) in news {
            let goes = !matches!(kind, MemberEventKind::Join | MemberEventKind::Update);
            let member = &change.member;
            let is_followed =
                names.contains(&*member.name) || addresses.contains(&member.addr.ip());
            let turn = if goes && is_followed {
                Turn::First
            } else {
                Turn::Usual
            };
            ordered.entry((turn, kind)).or_default().push(change);
        }
        ordered
            .into_iter()
            .map(|((_turn, kind), changes)| (kind, changes))
    }

    /// Appends the member's events to `news`, if there are any, and remembers them as delivered.
    fn compare(&mut self, held: Held, news: &mut Vec<(MemberEventKind, Change)>) {
        let Held {
            kind,
            change,
            went,
            came,
        } = held;
        let name = change.member.name.clone();
        let before = self.delivered.remove(&name);
        let was_there = before
            .as_ref()
            .filter(|reported| reported.gone.is_none())
            .map(|reported| &reported.member);
        // A listener looks for a departed member under the address that was last reported.
        let as_reported = |mut change: Change| {
            if let Some(reported) = was_there {
                change.member.addr = reported.addr;
                change.member.meta = reported.meta.clone();
            }
            change
        };
        let gone = match kind {
            MemberEventKind::Join | MemberEventKind::Update => {
                let kind = match (was_there, went) {
                    (Some(reported), _) if is_same(reported, &change.member) => None,
                    (Some(_), Some((kind, went))) => {
                        news.push((kind, as_reported(went)));
                        Some(MemberEventKind::Join)
                    }
                    (Some(_), None) => Some(MemberEventKind::Update),
                    // The member was present before the first delivery.
                    (None, _) if before.is_none() && !came => Some(MemberEventKind::Update),
                    (None, _) => Some(MemberEventKind::Join),
                };
                news.extend(kind.map(|kind| (kind, change.clone())));
                None
            }
            MemberEventKind::Leave | MemberEventKind::Failed => {
                if before.as_ref().and_then(|reported| reported.gone) != Some(kind) {
                    news.push((kind, as_reported(change.clone())));
                }
                Some(kind)
            }
            MemberEventKind::Reap => {
                if let (Some(_), Some((kind, went))) = (was_there, went) {
                    news.push((kind, as_reported(went)));
                }
                // A member that joined and was reaped within one window is not reported.
                if before.is_some() || !came {
                    news.push((kind, as_reported(change)));
                }
                return;
            }
        };
        self.delivered.insert(
            name,
            Delivered {
                gone,
                member: change.member,
            },
        );
    }

    #[cfg(test)]
    pub(super) fn remembered(&self) -> usize {
        self.held.len() + self.delivered.len()
    }
}

/// Returns whether a listener that received `reported` has an up-to-date view of `now`.
fn is_same(delivered: &Member, now: &Member) -> bool {
    delivered.addr == now.addr && delivered.meta == now.meta
}
