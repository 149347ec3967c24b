//! Backpressure: a writer waits once it is a few seconds ahead of its fastest peer.
//!
//! Otherwise it could acknowledge more than a stop can hand over. As in TCP, a *window* limits the
//! size of the writes that no peer has confirmed, and follows the rate of the confirmations. A member
//! that fills half of its window [offers](super::handover) its replica to a peer, and to more peers
//! if that one takes long.
//!
//! The window applies only while such a peer is responding, so a member that is cut off stays
//! writable. Peers on slow lines, and those that are catching up, get no offers.

use std::sync::Arc;
use std::time::Duration;

use super::contents::Contents;
use super::limits::WRITE_COST;
use super::messages::Change;
use super::replica::Replica;
use super::timer;
use super::write::Write;
use crate::layer::LayerContext;
use crate::layers::replication::HANDOVER_LAYER;
use crate::membership::capabilities::Capabilities;
use crate::util::time::Time;

/// How far a writer may be ahead. A stop has to send this much, and has 20 s under systemd.
const LEAD: Duration = Duration::from_secs(4);
/// The smallest window, which takes that long at 2 Mbit/s. Ordinary writers never fill half of it
/// between two comparisons, so they cause no offers.
const WINDOW_MIN: u64 = 1 << 20;
/// The same for a member that has announced a slow line. It takes 16 s at 64 kbit/s.
const SLOW_WINDOW_MIN: u64 = 128 << 10;
/// How long a measured rate is used. The line may have changed since.
const RATE_AGE_MAX: Duration = Duration::from_secs(10);
/// How long a writer waits for a peer's first response, beyond the round trips.
const GRACE: Duration = Duration::from_millis(250);
/// Time without progress after which a peer no longer counts as responding.
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// A handshake with TLS, and a response.
const ROUND_TRIPS: u32 = 4;
/// Time after which another peer gets an offer, because it may be faster.
const RACE_AFTER: Duration = Duration::from_secs(1);
const OFFERS_MAX: usize = 3;
/// How often the state is reviewed while a writer is ahead.
const TICK: Duration = Duration::from_millis(100);

#[derive(Debug, Default)]
pub(super) struct Pace {
    /// The measured window, and when it was measured.
    window: Option<(u64, Time)>,
    /// When the oldest write without a confirmation was made.
    behind_since: Time,
    written_at: Time,
    /// The number of the first write since the last offer or confirmation.
    first_unsent: Option<u64>,
    /// The backlog after the last write. Only a confirmation changes it.
    counted_backlog: u64,
    offered_at: Option<Time>,
    /// When a peer last responded to an offer.
    heard_at: Option<Time>,
    /// Until when a peer that has not responded yet is expected to.
    expected_until: Time,
    /// Whether no peer has responded since the last offer.
    is_ignored: bool,
    /// The peer that completed the last offer.
    fastest: Option<Arc<str>>,
    pub(super) must_wait: bool,
}

impl Pace {
    pub(super) fn heard(&mut self, now: Time) {
        self.heard_at = Some(now);
        self.is_ignored = false;
    }

    /// Handles a completed offer that `began` at this time, and has confirmed `bytes` more.
    pub(super) fn confirmed(&mut self, peer: Arc<str>, bytes: u64, began: Time, now: Time) {
        // Counted from the oldest write, because gossip may have delivered most before the offer.
        let time = now.since(self.behind_since).max(TICK / 10);
        self.window = Some(((bytes as f64 * LEAD.div_duration_f64(time)) as u64, now));
        self.behind_since = began;
        self.offered_at = None;
        self.fastest = Some(peer);
    }

    fn window(&self, now: Time, minimum: u64) -> u64 {
        let measured = self.window.filter(|(_, at)| now.since(*at) < RATE_AGE_MAX);
        measured.map_or(0, |(bytes, _)| bytes).max(minimum)
    }
}

impl Replica {
    /// Counts the size of one of this member's changes. A write that it replaces before any peer has
    /// confirmed that write no longer has to be sent.
    pub(super) fn count_written(&mut self, now: Time, change: &Change, replaced: &[Write]) {
        let writer = self.writer();
        let backlog = self.custody().unconfirmed_bytes();
        let pace = &mut self.anti_entropy.pace;
        if backlog == 0 {
            pace.behind_since = now;
        }
        if backlog != pace.counted_backlog {
            pace.first_unsent = None;
        }
        let cost = |write: Option<&Write>| {
            (change.key.len() + write.map_or(0, |it| it.payload.len())) as u64 + WRITE_COST
        };
        let is_unsent = |write: &&Write| {
            write.dot.writer == writer && pace.first_unsent.is_some_and(|it| write.dot.number >= it)
        };
        let saved = replaced.iter().filter(is_unsent).map(|it| cost(Some(it)));
        let bytes = cost(change.write.as_ref()).saturating_sub(saved.sum());
        let number = change.write.as_ref().map(|write| write.dot.number);
        pace.first_unsent = pace.first_unsent.or(number);
        pace.counted_backlog = backlog + bytes;
        pace.written_at = now;
        self.custody().count_bytes(bytes);
    }

    /// Decides whether writers must wait, and makes the offers that this takes.
    pub(super) fn review_pace(&mut self, cx: &mut LayerContext<'_>, contents: &Contents) {
        let now = cx.now();
        let backlog = self.custody().unconfirmed_bytes();
        let minimum = if cx.cx.is_own_line_slow() {
            SLOW_WINDOW_MIN
        } else {
            WINDOW_MIN
        };
        let hands_over = cx
            .config()
            .abilities
            .has(Capabilities::layer(HANDOVER_LAYER));
        let is_stopping = self.custody().is_stopping();
        let pace = &mut self.anti_entropy.pace;
        let is_writing = std::mem::take(&mut pace.must_wait) || now.since(pace.written_at) < LEAD;
        if backlog < minimum / 2 || !is_writing || !hands_over || is_stopping {
            return;
        }

        let window = pace.window(now, minimum);
        let lag = now.since(pace.behind_since);
        let allowance = ROUND_TRIPS * cx.cx.usual_round_trip().max(cx.cx.line_delay());
        // A slow line has no room for an offer that may not be needed.
        let is_early = backlog < minimum && cx.cx.is_own_line_slow();
        if !is_early && (backlog >= window / 2 || lag >= LEAD / 2) {
            self.make_offer_if_due(cx, contents, allowance);
        }
        let streams = self.offers().filter_map(|(it, _)| cx.cx.streams.get(&it));
        let moved_at = streams.filter_map(|stream| stream.moved_at).max();
        let pace = &mut self.anti_entropy.pace;
        let is_responding = now < pace.expected_until
            || (pace.heard_at.max(moved_at))
                .is_some_and(|at| now.since(at) < PAUSE_MAX + allowance);
        pace.must_wait = is_responding && backlog >= minimum && (backlog >= window || lag >= LEAD);
        // The number of timers is far below the limit.
        _ = cx.set_timer(timer::PACE, TICK);
    }

    fn make_offer_if_due(
        &mut self,
        cx: &mut LayerContext<'_>,
        contents: &Contents,
        allowance: Duration,
    ) {
        let now = cx.now();
        let offered_at = self.anti_entropy.pace.offered_at;
        if offered_at.is_some_and(|at| now.since(at) < RACE_AFTER) {
            return;
        }
        let busy: Vec<_> = self.offers().map(|(_, peer)| Arc::clone(peer)).collect();
        // No other peer would be faster if the narrow line is this member's.
        let is_racing = busy.is_empty() || !cx.is_own_line_limited();
        let pace = &mut self.anti_entropy.pace;
        pace.offered_at = Some(now);
        let candidates = cx.choose_fast(OFFERS_MAX);
        let is_suitable = |peer: &Arc<str>| {
            !busy.contains(peer)
                && cx.is_live(peer)
                && !cx.is_unreachable(peer)
                && !cx.has_slow_line(peer)
        };
        let mut candidates = pace.fastest.take().into_iter().chain(candidates);
        if let Some(peer) = candidates.find(is_suitable)
            && busy.len() < OFFERS_MAX
            && is_racing
        {
            pace.first_unsent = None;
            if !std::mem::replace(&mut pace.is_ignored, true) {
                pace.expected_until = now + GRACE + allowance;
            }
            self.open_offer(cx, contents, &peer);
        }
    }
}
