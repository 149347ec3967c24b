//! Deciding whether this node's line is [slow](crate::context::slow_lines), and announcing that.

use std::ops::Range;
use std::time::Duration;

use super::Node;
use crate::api::notice::{Level, Subsystem};
use crate::context::{Context, LifeState};
use crate::membership::capabilities::Capabilities;
use crate::util::time::Time;

/// The number of consecutive tests that must find a queue. A single one may follow a short burst.
const QUEUED_TESTS_MIN: u32 = 2;
/// The traffic at which a queue is this node's own doing, in bytes per second and direction. Below, it
/// is little more than an idle node's. Above, the line can carry gossip.
const SLOW_RATES: Range<u64> = 2_000..256_000;
/// How long a line counts as slow. Afterward only a new queue shows that it still is, so each
/// recurrence doubles the time.
const SLOW_FOR: Duration = Duration::from_secs(600);
const DOUBLINGS_MAX: u32 = 5;
/// The approximate size of a handshake in each direction, which the node does not see.
const HANDSHAKE_BYTES: u64 = 1500;
/// A queue counts as this node's own for this long after its traffic has ended.
const DRAINING: Duration = Duration::from_secs(15);
/// How long a queue is reported after the last test that has found it.
const REPORTED_FOR: Duration = Duration::from_secs(300);

#[derive(Debug, Default)]
pub(super) struct OwnLine {
    /// The bytes that had been sent and received at the last measurement, and its time.
    counted: ([u64; 2], Time),
    /// The traffic before that measurement in the busier direction, in bytes per second.
    rate: u64,
    /// Until when a queue may be this node's own.
    busy_until: Time,
    slow_until: Time,
    doublings: u32,
    /// The last queue that this node's traffic does not explain, and when it was found.
    foreign_queue: Option<(Duration, Time)>,
}

/// What a node has found out about its line.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct LineReport {
    /// Whether the node announces [`Capabilities::SLOW_LINE`].
    pub is_slow: bool,
    /// The delay that the traffic of other programs has caused within the last five minutes.
    pub foreign_queue: Option<Duration>,
}

impl OwnLine {
    fn measure_rate(&mut self, cx: &Context) {
        let counters = &cx.counters;
        // A stream's message counts as sent when it is queued, which says nothing about the line.
        let handshakes = cx
            .identities
            .as_ref()
            .map_or(0, |it| it.counters.handshakes)
            * HANDSHAKE_BYTES;
        let totals = [
            handshakes + counters.packet_bytes_sent,
            handshakes + counters.packet_bytes_received + counters.stream_bytes_received,
        ];
        let (before, since) = self.counted;
        // A shorter period could fall between two bursts.
        let elapsed = cx.now.since(since);
        if elapsed >= Duration::from_secs(1) {
            let bytes = totals[0]
                .saturating_sub(before[0])
                .max(totals[1].saturating_sub(before[1]));
            self.rate = (bytes as f64 / elapsed.as_secs_f64()) as u64;
            self.counted = (totals, cx.now);
        }
    }
}

impl Node {
    /// Returns what this node has found out about its line.
    pub fn line_report(&self) -> LineReport {
        let is_recent = |(_, at): &(Duration, Time)| self.cx.now.since(*at) < REPORTED_FOR;
        let foreign_queue = self.own_line.foreign_queue.filter(is_recent);
        LineReport {
            is_slow: self.cx.is_own_line_slow(),
            foreign_queue: foreign_queue.map(|(delay, _)| delay),
        }
    }

    /// Runs with every probe and every test of the line.
    pub(super) fn review_line(&mut self) {
        let cx = &mut self.cx;
        let line = &mut self.own_line;
        cx.forget_idle_lines();
        line.measure_rate(cx);
        let has_queue = cx.line.queued_tests >= QUEUED_TESTS_MIN && cx.is_line_delayed();
        let is_recent = |at: Time| cx.now.since(at) < DRAINING;
        let has_transfer = || {
            cx.streams
                .values()
                .any(|it| it.moved_at.is_some_and(is_recent))
        };
        if line.rate >= SLOW_RATES.start {
            line.busy_until = cx.now + DRAINING;
        }
        if has_queue && cx.now >= line.busy_until && !has_transfer() {
            line.foreign_queue = cx.line.last_queue;
        }

        let has_layers = !self.layers.is_empty();
        let is_filled = has_queue && has_layers && SLOW_RATES.contains(&line.rate);
        if is_filled {
            line.slow_until = cx.now + SLOW_FOR * (1 << line.doublings);
        } else if line.rate >= SLOW_RATES.end && !cx.is_line_delayed() {
            line.slow_until = cx.now;
        }
        let is_slow = cx.now < line.slow_until;
        if is_slow == cx.is_own_line_slow() || cx.life != LifeState::Alive {
            return;
        }

        let abilities = cx.config.abilities;
        let text = if is_slow {
            cx.config.abilities = abilities | Capabilities::SLOW_LINE;
            "this member's line is full, so one other member will send it the updates that all \
             would otherwise gossip"
        } else {
            line.doublings = (line.doublings + 1).min(DOUBLINGS_MAX);
            cx.config.abilities = abilities.without(Capabilities::SLOW_LINE);
            "this member takes part in all gossip again"
        };
        let subsystem = Subsystem::Memberlist;
        cx.notice(Level::Info, subsystem, "slow_line", None, || {
            text.to_owned()
        });
        self.announce_again();
    }
}
