//! Repair: fetching the user events that gossip has not delivered during a burst.
//!
//! A cursor follows the newest event at a short distance. Each range of Lamport times that it passes
//! is compared with a random member, by digest. If a time still has no event, other members are
//! queried too. A Serf member can only send its full state, so it is queried only for such a gap.
//!
//! Gaps that the cursor leaves behind, as it does after a stall, are left to [`CatchUp`].

use std::ops::Range;

use super::buffer::EventBuffer;
use super::catch_up::CatchUp;
use crate::api::member::State;
use crate::context::Context;
use crate::context::packets::Receiver;
use crate::context::slow_lines::is_slow;
use crate::context::streams::Purpose;
use crate::membership::entry::Entry;
use crate::timers::Timer;
use crate::util::member_id::MemberId;

/// How long a missing event may still be in flight, as a fraction of the gossip interval.
const IN_FLIGHT_SHARE: f64 = 0.5;
/// Maximum number of members queried for missing events before giving up.
const ASKED_MAX: u32 = 3;
/// During a sustained burst, events are compared each time this fraction (1/n) of the recent range
/// has arrived.
const COMPARED_SHARE: u64 = 4;
/// The oldest fraction (1/n) of the recent range is left out of a comparison, because the clock of
/// a member that retains nothing may already have passed it.
const MARGIN_SHARE: u64 = 8;

/// The state of the search for missing events.
#[derive(Debug, Default)]
pub(super) struct Repair {
    /// The cursor: the time up to which the recent events have been searched.
    from: u64,
    /// The last time that the next search may cover, or `None` if no burst is in progress.
    until: Option<u64>,
    /// The number of members queried since the cursor has moved.
    asked: u32,
    catch_up: CatchUp,
    /// Whether a timer is set for the next search.
    is_scheduled: bool,
}

impl Repair {
    /// Schedules a search if a new event arrives during a burst.
    pub(super) fn note_event(&mut self, cx: &mut Context, ltime: u64) {
        if cx.hurries() {
            self.start(cx, ltime);
        }
    }

    /// Schedules a search if a peer's clock shows that this node has missed the end of a burst.
    pub(super) fn note_clock(&mut self, cx: &mut Context, buffer: &EventBuffer, clock: u64) {
        let last = clock.saturating_sub(1);
        if cx.expects_late_copies() && last > self.from.max(buffer.newest()) {
            self.start(cx, last);
        }
    }

    fn start(&mut self, cx: &mut Context, until: u64) {
        self.until.get_or_insert(until);
        if !self.is_scheduled {
            self.is_scheduled = true;
            schedule_search(cx);
        }
    }

    /// Runs the searches that are due, and schedules the next ones.
    pub(super) fn search(
        &mut self,
        cx: &mut Context,
        buffer: &EventBuffer,
        clock: u64,
        may_compare: bool,
    ) {
        if cx.defers_state_exchange() {
            return schedule_search(cx);
        }
        if let Some(until) = self.until {
            self.until = self.search_recent(cx, buffer, clock, until, may_compare);
        }
        let passed = buffer.first_retained(clock)..self.from;
        let is_catching_up = may_compare && self.catch_up.step(cx, buffer, passed);
        self.is_scheduled = self.until.is_some() || is_catching_up;
        if self.is_scheduled {
            schedule_search(cx);
        }
    }

    /// Compares the recent events up to `until`, if that is due. Returns the next value of `until`.
    fn search_recent(
        &mut self,
        cx: &mut Context,
        buffer: &EventBuffer,
        clock: u64,
        until: u64,
        may_compare: bool,
    ) -> Option<u64> {
        let recent = cx.config.event_buffer_size as u64;
        let oldest = clock.saturating_sub(recent - recent / MARGIN_SHARE);
        let from = self.from.max(oldest);
        let newest = clock.saturating_sub(1);
        let has_burst_ended = newest <= until;
        if has_burst_ended || until.saturating_sub(from) >= recent / COMPARED_SHARE {
            // The previous peer may have missed the same events, so earlier times are compared again.
            let times = oldest..until.saturating_add(1);
            let has_gap = buffer.first_gap(from..times.end).is_some();
            let is_asked = self.ask(cx, times, has_gap, may_compare);
            if is_asked && has_gap {
                return Some(until);
            }
            self.from = self.from.max(until);
            self.asked = 0;
        }
        (!has_burst_ended).then_some(newest)
    }

    /// Requests the events of these times from a member. Several events can share a time, so a member
    /// that supports digests is queried once even without a gap. Returns whether a request was sent.
    fn ask(
        &mut self,
        cx: &mut Context,
        times: Range<u64>,
        has_gap: bool,
        may_compare: bool,
    ) -> bool {
        // Not every Lamport time has an event, so a gap that persists is not a real loss.
        if self.asked == ASKED_MAX {
            return false;
        }
        let Some(id) = choose_peer(cx) else {
            return false;
        };
        let purpose = match cx.exchange_with(id, may_compare) {
            Purpose::Compare { target, .. } if has_gap || self.asked == 0 => Purpose::Compare {
                target,
                events: times,
            },
            whole if has_gap => whole,
            _ => return false,
        };
        self.asked += 1;
        cx.counters.missing_events_asked_for += 1;
        cx.dial(cx.table[id].reached_at(), Receiver::Member(id), purpose);
        true
    }
}

/// Chooses a random live member, with a fast line if possible.
fn choose_peer(cx: &mut Context) -> Option<MemberId> {
    let own = cx.own;
    let is_peer = |id, entry: &Entry| id != own && entry.state == State::Alive;
    let is_fast_peer = |id, entry: &Entry| is_peer(id, entry) && !is_slow(entry);
    let mut chosen = cx.table.choose(&mut cx.rng, 1, is_fast_peer);
    if chosen.is_empty() {
        chosen = cx.table.choose(&mut cx.rng, 1, is_peer);
    }
    chosen.first().copied()
}

/// Schedules [`Repair::search`] for when events in flight should have arrived.
fn schedule_search(cx: &mut Context) {
    let wait = cx.config.gossip_interval.mul_f64(IN_FLIGHT_SHARE);
    cx.timers.set(cx.now + wait, Timer::MissingEvents);
}
