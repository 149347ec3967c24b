//! Whether a member that has just started knows enough to speak for its cell, and to list the
//! fleet.
//!
//! Two mistakes look like success. A member that has not found the rest of its cell would accept an
//! event on behalf of the whole cell, and report that the cell's services do not exist. A seed that
//! has lost its data would mistake its cell for the whole fleet. Both are prevented by waiting for
//! the members or cells that may still turn up, for a bounded time.

use std::time::Duration;

use super::directory::{Listing, Summary};
use super::{Cells, directory, store};
use crate::layer::LayerContext;
use crate::layers::kv::Kv;
use crate::util::time::Time;

/// How long a cell that knows no other cell waits to be contacted. It is longer than the period in
/// `root_watch`.
const LISTEN_TIME: Duration = Duration::from_secs(5);
/// Maximum time for the directory to arrive from a cell that has made contact.
const IMPORT_TIME_MAX: Duration = Duration::from_secs(12);
/// If the directory arrives after the cell has formed, it counts as complete once it has been
/// unchanged for this long. The directory spreads within the cell one summary at a time.
const IMPORT_QUIET_TIME: Duration = Duration::from_millis(2500);
/// How long the summary of a replaced cell must have existed, so that all new members have found
/// its contacts.
const GATHER_TIME: Duration = Duration::from_secs(5);
/// Maximum time to wait for the rest of the cell. Its members try to reach a lost contact every 10
/// to 30 seconds.
const WHOLE_TIME_MAX: Duration = Duration::from_secs(45);

#[derive(Debug, Default)]
pub(super) struct Readiness {
    started: Option<Time>,
    cell: CellState,
    /// Whether the directory has listed another cell since the start.
    has_seen_fleet: bool,
    /// Until when the directory of another cell is expected.
    expects_fleet_until: Time,
    /// Set if this member has been in a cell that knew no other cell.
    import: Option<Import>,
    is_loaded: bool,
}

/// The growth of a directory that arrives after the cell has formed.
#[derive(Debug)]
struct Import {
    size: usize,
    changed: Time,
    /// The directory of a fleet that is just being founded keeps growing.
    deadline: Time,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum CellState {
    #[default]
    Searching,
    /// This member is a contact, and only the missing members know how to reach each other.
    AwaitingMembers,
    /// The summary has listed only unreachable contacts, so there may be several new parts of the
    /// cell. The time is when this member's part got into the summary.
    Replacing(Option<Time>),
    Whole,
}

/// The local cell's summary, compared with the member list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Evidence {
    /// This member may still find a summary, or has just begun to join the contacts that it is
    /// missing.
    Pending,
    /// Nothing suggests that the cell has other members.
    Complete { age: Duration },
    /// None of the contacts is a member.
    Strangers,
    /// Another part of the cell has written a summary concurrently.
    Contested,
    /// This member is a contact, but its member list has at most half of the cell, and the summary
    /// counts more members than contacts.
    Minority,
}

impl Evidence {
    fn of(cx: &LayerContext<'_>, listing: Option<&Listing>, is_placed: bool) -> Self {
        let Some(Listing {
            summary,
            age,
            is_contested,
            ..
        }) = listing
        else {
            return if is_placed {
                Self::Complete {
                    age: Duration::ZERO,
                }
            } else {
                Self::Pending
            };
        };
        let contacts = &summary.contacts;
        let own = cx.own_name();
        let present = contacts
            .iter()
            .filter(|contact| cx.is_present_at(contact))
            .count();
        let is_contact = contacts
            .iter()
            .any(|contact| contact.name == own && cx.is_present_at(contact));
        let is_only_member =
            summary.live <= 1 && contacts.iter().all(|contact| contact.name == own);
        if is_only_member {
            Self::Complete { age: *age }
        } else if present == 0 {
            Self::Strangers
        } else if *is_contested && present < contacts.len() {
            Self::Contested
        } else if present < contacts.len() && !cx.may_join() {
            Self::Pending
        } else if is_contact
            && 2 * cx.listed() as u64 <= summary.live
            && summary.live > contacts.len() as u64
        {
            Self::Minority
        } else {
            Self::Complete { age: *age }
        }
    }
}

impl CellState {
    fn next(self, evidence: Evidence, now: Time) -> Self {
        match (self, evidence) {
            (_, Evidence::Strangers) => Self::Replacing(None),
            (Self::Replacing(since), Evidence::Complete { age }) => {
                let since = since.unwrap_or(now);
                if age.max(now.since(since)) >= GATHER_TIME {
                    Self::Whole
                } else {
                    Self::Replacing(Some(since))
                }
            }
            (Self::Replacing(_), _) => self,
            (_, Evidence::Complete { .. }) => Self::Whole,
            (_, Evidence::Minority) => Self::AwaitingMembers,
            (_, Evidence::Pending | Evidence::Contested) => Self::Searching,
        }
    }
}

impl Readiness {
    /// Whether this member has found the rest of its cell, or has given up waiting for it.
    pub(super) fn is_cell_whole(&self) -> bool {
        self.cell == CellState::Whole
    }

    /// Whether the summary must stay as it is. Other cells reject a contact that knows far fewer
    /// members than the summary reports.
    pub(super) fn is_awaiting_members(&self) -> bool {
        self.cell == CellState::AwaitingMembers
    }

    /// Notes the size of the directory, and returns whether more summaries may be on their way.
    fn is_importing(&mut self, size: usize, is_alone: bool, now: Time) -> bool {
        if is_alone {
            self.import = Some(Import {
                size,
                changed: now,
                deadline: now + IMPORT_TIME_MAX,
            });
        }
        let Some(import) = &mut self.import else {
            return false;
        };
        if std::mem::replace(&mut import.size, size) != size {
            import.changed = now;
        }
        now < import.deadline && now.since(import.changed) < IMPORT_QUIET_TIME
    }

    /// Whether no further review is needed.
    pub(super) fn is_settled(&self) -> bool {
        self.is_loaded
    }
}

impl Cells {
    /// Notes that another cell exists. If the directory lists no other cell, it goes back to
    /// loading.
    pub(super) fn expect_fleet(&mut self, cx: &mut LayerContext<'_>) {
        if !self.readiness.has_seen_fleet && !self.knows_other_cell(cx) {
            self.readiness.expects_fleet_until = cx.now() + IMPORT_TIME_MAX;
            self.readiness.is_loaded = false;
            directory(cx).set_loaded(false);
            self.placement.review_soon(cx);
        }
    }

    /// Keeps the local replicas loading if the summary from a seed counts more members than
    /// contacts. A gateway that has restarted may find only itself listed, and has to wait until
    /// the others reach it.
    pub(super) fn expect_members(&self, cx: &mut LayerContext<'_>, summary: &Summary) {
        cx.fleet().expects_members |=
            !self.readiness.is_cell_whole() && summary.live > summary.contacts.len() as u64;
    }

    pub(super) fn review_readiness(
        &mut self,
        cx: &mut LayerContext<'_>,
        listing: Option<&Listing>,
    ) {
        let now = cx.now();
        let is_placed = self.placement.is_placed();
        self.readiness.has_seen_fleet = self.readiness.has_seen_fleet || self.knows_other_cell(cx);
        let readiness = &mut self.readiness;
        if readiness.is_settled() {
            return;
        }
        let size = directory(cx).len();
        let is_alone = is_placed && !readiness.has_seen_fleet;
        let is_importing = readiness.is_importing(size, is_alone, now);
        let uptime = now.since(*readiness.started.get_or_insert(now));
        // Old summaries are not gossiped, so a member that only waited could miss the directory
        // that its cell has received.
        if is_importing && uptime < WHOLE_TIME_MAX && cx.listed() > 1 {
            store(cx, Kv::pull);
        }
        // The directory may bring an earlier summary of this cell, so even a cell that seems
        // complete is checked again until the directory has loaded.
        readiness.cell = if uptime >= WHOLE_TIME_MAX {
            CellState::Whole
        } else {
            readiness
                .cell
                .next(Evidence::of(cx, listing, is_placed), now)
        };
        let fleet = cx.fleet();
        fleet.expects_members |= fleet.has_met_other_cell && readiness.is_awaiting_members();
        fleet.expects_members &= !readiness.is_cell_whole();

        // A summary of that age shows that an earlier run, or another member, has already waited
        // for other cells to make contact.
        let has_listened = uptime.max(listing.map_or_default(|listing| listing.age)) >= LISTEN_TIME
            && now >= readiness.expects_fleet_until;
        cx.fleet().has_listened |= has_listened || readiness.has_seen_fleet;
        let is_only_cell = has_listened && !cx.fleet().has_met_other_cell && !cx.misses_seeds();
        let knows_fleet = if readiness.has_seen_fleet {
            !is_importing
        } else {
            is_only_cell
        };
        readiness.is_loaded |= is_placed && readiness.is_cell_whole() && knows_fleet;
        directory(cx).set_loaded(readiness.is_loaded);
    }

    fn knows_other_cell(&self, cx: &mut LayerContext<'_>) -> bool {
        let directory = directory(cx);
        (0..2)
            .filter_map(|index| directory.nth(index, cx.now()))
            .any(|listing| listing.name != self.own.name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_directory_is_trusted_once_it_stops_growing() {
        let at = |seconds| Time::from_start(Duration::from_secs(seconds));
        let mut late = Readiness::default();
        late.is_importing(1, true, at(0));
        let importing = [(2, 1), (19, 3), (20, 5), (20, 7), (20, 8)]
            .map(|(size, second)| late.is_importing(size, false, at(second)));
        assert_eq!(importing, [true, true, true, true, false]);
        assert!(!late.is_importing(21, false, at(12)), "the wait is bounded");
        assert!(
            !Readiness::default().is_importing(20, false, at(0)),
            "a member of a known fleet does not wait"
        );
    }

    #[test]
    fn a_cell_is_whole_once_no_other_part_can_be_expected() {
        use CellState::{AwaitingMembers, Replacing, Searching, Whole};
        use Evidence::{Contested, Minority, Pending, Strangers};
        let at = |seconds| Time::from_start(Duration::from_secs(seconds));
        let complete = |seconds| Evidence::Complete {
            age: Duration::from_secs(seconds),
        };
        for (name, steps) in [
            (
                "a new cell",
                vec![(0, Pending, Searching), (2, complete(0), Whole)],
            ),
            (
                "a slow join",
                vec![(0, Strangers, Replacing(None)), (1, complete(600), Whole)],
            ),
            (
                "a gateway restarts",
                vec![(0, Minority, AwaitingMembers), (9, complete(600), Whole)],
            ),
            (
                "all machines are replaced",
                vec![
                    (0, Strangers, Replacing(None)),
                    (10, complete(0), Replacing(Some(at(10)))),
                    (15, Contested, Replacing(Some(at(10)))),
                    (16, complete(0), Whole),
                ],
            ),
        ] {
            let mut state = CellState::default();
            for (second, evidence, expected) in steps {
                state = state.next(evidence, at(second));
                assert_eq!(state, expected, "{name}, after {second} s");
            }
        }
    }
}
