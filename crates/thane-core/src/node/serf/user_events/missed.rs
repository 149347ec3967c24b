//! Finding out which user events will never arrive, and reporting them.
//!
//! There are two kinds of evidence. A gap in the [ledger](crate::snapshot::ledger) is exact, but only
//! Thane members number their events. A Lamport time without an event covers all senders, but shows
//! nothing if both sides of a partition have used that time.

use std::collections::BTreeSet;
use std::mem;
use std::time::Duration;

use thane_wire::serf::UserEvent;

use crate::api::notice::{Level, Subsystem};
use crate::context::Context;
use crate::snapshot::SeenEvent;
use crate::snapshot::ledger::{Ledger, Serial};
use crate::util::time::Time;

/// How long a gap is left to gossip before a peer is asked. The wait doubles with each request.
const FIRST_REQUEST_AFTER: Duration = Duration::from_secs(2);
/// A gap is reported once none of its events has arrived for this long. Four peers have been asked by
/// then, and a slow line has carried several batches.
const REPORT_AFTER: Duration = Duration::from_secs(30);
/// The Lamport times of a reported gap are counted within this time, and are then not logged again.
const SAME_LOSS_WITHIN: Duration = Duration::from_secs(60);
/// Maximum number of remembered events that have arrived without a serial: those of two full state
/// exchanges.
const UNLABELED_MAX: usize = 1024;

/// The events that a state exchange has brought without a serial. Serf and Thane 0.1.4 drop the serial
/// there, so the ledger may list these events as missing.
#[derive(Debug, Default)]
struct Unlabeled {
    events: BTreeSet<SeenEvent>,
    /// Events up to this time may have been evicted.
    evicted_up_to: u64,
    /// How many of them may still account for gaps.
    unmatched: u64,
}

#[derive(Debug, Default)]
pub(super) struct Missed {
    unlabeled: Unlabeled,
    /// The end of each gap that is being watched, one per origin.
    watched: Vec<Serial>,
    /// The number of events in those gaps, and when it last changed.
    awaited: (u64, Time),
    requests: u32,
    /// The number of missed events according to the ledger, and the part of it that is not reported yet.
    by_serial: (u64, u64),
    /// How many events the last report of a gap had, and until when empty times may be the same loss.
    last_gap: (u64, Time),
    /// The number of missed events according to Lamport times.
    by_time: u64,
    /// The number of times without an event at the last report.
    empty_times: u64,
    /// The number of late events since then, each of which may have filled such a time.
    late_events: u64,
}

impl Missed {
    pub(super) fn note_unlabeled(&mut self, event: SeenEvent) {
        let unlabeled = &mut self.unlabeled;
        unlabeled.unmatched += 1;
        unlabeled.events.insert(event);
        if unlabeled.events.len() > UNLABELED_MAX
            && let Some(oldest) = unlabeled.events.pop_first()
        {
            unlabeled.evicted_up_to = unlabeled.evicted_up_to.max(oldest.ltime);
        }
    }

    /// Handles an event whose serial was missing. Returns whether it has arrived without one before.
    pub(super) fn matches_unlabeled(&mut self, event: &UserEvent<'_>) -> bool {
        let events = &mut self.unlabeled.events;
        let is_match = !events.is_empty() && events.remove(&super::seen(event));
        self.unlabeled.unmatched = self.unlabeled.unmatched.saturating_sub(is_match.into());
        is_match
    }

    /// Whether a late event that matches no unlabeled event is certainly new. If not, it counts as
    /// missed, because no event may be handled twice.
    pub(super) fn admits_late(&mut self, ltime: u64) -> bool {
        let is_new = ltime > self.unlabeled.evicted_up_to;
        self.by_serial.1 += u64::from(!is_new);
        is_new
    }

    pub(super) fn note_late(&mut self) {
        self.late_events += 1;
    }

    /// Follows the gaps in the ledger, and gives up those that stay open. Returns whether a peer should
    /// be asked for their events.
    pub(super) fn watch(
        &mut self,
        cx: &mut Context,
        ledger: &mut Ledger,
        empty_times: u64,
    ) -> bool {
        let count = |watched: &[Serial], ledger: &Ledger| {
            let counts = watched.iter().map(|last| ledger.awaited(*last));
            counts.fold(0, u64::saturating_add)
        };
        let mut awaited = count(&self.watched, ledger);
        let is_new = awaited == 0;
        if is_new {
            self.watched = ends_of_gaps(ledger);
            awaited = count(&self.watched, ledger);
        }
        if is_new || awaited != self.awaited.0 || !cx.detector_has_peers() {
            self.awaited = (awaited, cx.now);
            self.requests = 0;
            return false;
        }
        // On a slow line, the exchange in progress may be bringing the events.
        if cx.defers_state_exchange() {
            return false;
        }
        let waited = cx.now.since(self.awaited.1);
        if waited >= REPORT_AFTER {
            for last in mem::take(&mut self.watched) {
                ledger.give_up(last);
            }
            self.by_serial.1 = self.by_serial.1.saturating_add(awaited);
            self.report(cx, ledger, empty_times);
            return false;
        }
        let is_due = waited >= FIRST_REQUEST_AFTER * (1 << self.requests);
        self.requests += u32::from(is_due);
        is_due
    }

    /// Logs the events that were missed since the last report. `empty_times` is the total number of
    /// Lamport times that have passed without an event.
    pub(super) fn report(&mut self, cx: &mut Context, ledger: &mut Ledger, empty_times: u64) {
        // Late events may still fill those times.
        let by_time = if ledger.open_gaps().next().is_none() {
            let new = empty_times - mem::replace(&mut self.empty_times, empty_times);
            new.saturating_sub(mem::take(&mut self.late_events))
        } else {
            0
        };
        let in_gaps = mem::take(&mut self.by_serial.1).saturating_add(ledger.take_dropped());
        let explained = in_gaps.min(self.unlabeled.unmatched);
        self.unlabeled.unmatched -= explained;
        let by_serial = in_gaps - explained;

        // Both kinds of evidence usually show the same events.
        self.by_time += by_time;
        self.by_serial.0 = self.by_serial.0.saturating_add(by_serial);
        cx.counters.user_events_missed = self.by_time.max(self.by_serial.0);
        let (logged, until) = self.last_gap;
        let logged = if cx.now < until { logged } else { 0 };
        let missed = by_serial.max(by_time.saturating_sub(logged));
        if by_serial > 0 {
            self.last_gap = (by_serial.saturating_sub(by_time), cx.now + SAME_LOSS_WITHIN);
        }
        if missed > 0 {
            let text = || {
                format!(
                    "missed user events (about {missed}) that other members no longer remember; \
                     this node or their sender was down, stalled, cut off or on a line too slow for \
                     them"
                )
            };
            let kind = "user_events_missed";
            cx.notice(Level::Warn, Subsystem::Serf, kind, None, text);
        } else if explained > 0 {
            let text = || {
                format!(
                    "may have missed user events (up to {explained}); they probably arrived through \
                     a member that runs Serf, and so could not be identified"
                )
            };
            let kind = "user_events_unidentified";
            cx.notice(Level::Info, Subsystem::Serf, kind, None, text);
        }
    }
}

/// The last missing event of each origin that has an open gap.
fn ends_of_gaps(ledger: &Ledger) -> Vec<Serial> {
    let mut ends: Vec<Serial> = Vec::new();
    for gap in ledger.open_gaps() {
        ends.pop_if(|last| last.origin == gap.origin);
        ends.push(Serial {
            origin: gap.origin,
            number: gap.numbers.end - 1,
        });
    }
    ends
}
