//! Deciding whether this node's line is [slow](crate::context::slow_lines), and announcing that.

mod overflow;

use std::net::SocketAddr;
use std::time::Duration;

use self::overflow::OverflowWatch;
use super::Node;
use crate::api::notice::{Level, Subsystem};
use crate::context::send_window::SendWindow;
use crate::context::{Context, LifeState};
use crate::membership::capabilities::Capabilities;
use crate::util::time::Time;

/// The number of consecutive tests that must find a queue. A single one may follow a short burst.
const QUEUED_TESTS_MIN: u32 = 2;
/// The traffic from which less gossip would shorten a queue, in bytes per second in either direction.
/// Below, it is little more than an idle node's.
const BUSY_RATE: u64 = 2_000;
/// Below this traffic, a lasting queue is another program's. The slowest supported line carries twice as
/// much, and headers take less than half.
const FILLING_RATE: u64 = 4_000;
/// A line that delivers this many bytes per second can carry gossip. What the node sends proves nothing,
/// because the line may drop it.
const FAST_RATE: u64 = 256_000;
/// How long a line counts as slow. Afterward only a new queue shows that it still is, so each
/// recurrence doubles the time.
const SLOW_FOR: Duration = Duration::from_secs(600);
/// The same after an [overflow](overflow) that no test confirms. Missing acks are weaker evidence than
/// late ones, so a mistake should not last long.
const OVERFLOWED_FOR: Duration = Duration::from_secs(20);
/// Both periods double each time that they end, so that a line that is always slow is rarely flooded
/// to find out. The limit lets a line that has become fast return within about five hours.
const DOUBLINGS_MAX: u32 = 5;
/// The approximate size of a handshake in each direction, which the node does not see.
const HANDSHAKE_BYTES: u64 = 1500;
/// A queue counts as this node's own for this long after its traffic has ended.
const DRAINING: Duration = Duration::from_secs(15);
/// How long a queue is reported after the last test that has found it.
const REPORTED_FOR: Duration = Duration::from_secs(300);

#[derive(Debug, Default)]
pub(super) struct OwnLine {
    /// The traffic up to the last measurement, and its time.
    counted: (Traffic, Time),
    /// The traffic before that measurement in the busier direction, in bytes per second.
    rate: u64,
    /// Whether the node received at least [`FAST_RATE`] in that time.
    is_fast: bool,
    overflow: OverflowWatch,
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
    /// For how long this node has had no contact with other cells. Only the member that holds a site's
    /// subscriptions finds that out.
    pub fleet_lost_for: Option<Duration>,
}

impl LineReport {
    /// Whether this node's traffic or another program's has recently filled the line.
    pub const fn is_full(&self) -> bool {
        self.is_slow || self.foreign_queue.is_some()
    }
}

impl OwnLine {
    /// Handles an ack. Returns whether it shows that the line does not overflow.
    pub(super) fn acked(&mut self, seq: u32) -> bool {
        self.overflow.acked(seq)
    }

    /// Forgets the pings in flight, because this node was too busy to read their acks in time.
    pub(super) fn distrust_pings(&mut self, cx: &mut Context) {
        cx.line.distrust_tests();
        self.overflow.abandon_check();
    }

    fn measure_rate(&mut self, cx: &Context) {
        let (before, since) = self.counted;
        let elapsed = cx.now.since(since);
        // A shorter period could fall between two bursts.
        if elapsed < Duration::from_secs(1) {
            return;
        }
        let total = Traffic::of(cx);
        let traffic = total.since(before);
        let rate_of = |bytes: u64| (bytes as f64 / elapsed.as_secs_f64()) as u64;
        self.rate = rate_of(traffic.busier_direction());
        self.is_fast = rate_of(traffic.received) >= FAST_RATE;
        self.counted = (total, cx.now);
    }
}

/// Bytes on this node's line.
#[derive(Debug, Clone, Copy, Default)]
struct Traffic {
    sent: u64,
    received: u64,
}

impl Traffic {
    /// The traffic since the node started.
    fn of(cx: &Context) -> Self {
        let counters = &cx.counters;
        let identities = cx.identities.as_ref();
        let handshakes = identities.map_or(0, |it| it.counters.handshakes) * HANDSHAKE_BYTES;
        Self {
            // A stream's message counts as sent when it is queued, which says nothing about the line.
            sent: handshakes + counters.packet_bytes_sent,
            received: handshakes + counters.packet_bytes_received + counters.stream_bytes_received,
        }
    }

    const fn since(self, earlier: Self) -> Self {
        Self {
            sent: self.sent.saturating_sub(earlier.sent),
            received: self.received.saturating_sub(earlier.received),
        }
    }

    fn busier_direction(self) -> u64 {
        self.sent.max(self.received)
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
            fleet_lost_for: self.cx.fleet.lost_since.map(|at| self.cx.now.since(at)),
        }
    }

    /// Runs after every packet.
    pub(super) fn watch_for_overflow(&mut self, from: SocketAddr) {
        let cx = &mut self.cx;
        let line = &mut self.own_line;
        let may_announce = cx.observes() && !self.layers.is_empty() && !cx.is_own_line_slow();
        // A packet that has come through TCP does not show that acks could arrive.
        if cx.tunnels.sender.is_some() {
            return;
        }
        if !may_announce || line.is_fast || !line.overflow.packet_arrived(cx, from) {
            return;
        }
        line.slow_until = cx.now + OVERFLOWED_FOR * (1 << line.doublings);
        cx.note_overflow();
        self.review_line();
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
        if line.rate >= FILLING_RATE {
            line.busy_until = cx.now + DRAINING;
        }
        if has_queue && cx.now >= line.busy_until && !has_transfer() {
            line.foreign_queue = cx.line.last_queue;
        }

        let is_busy = line.rate >= BUSY_RATE || cx.line.last_backlog.is_some_and(is_recent);
        let is_filled = has_queue && is_busy && !line.is_fast;
        if is_filled && !self.layers.is_empty() {
            line.slow_until = cx.now + SLOW_FOR * (1 << line.doublings);
        } else if line.is_fast && !cx.is_line_delayed() {
            line.slow_until = cx.now;
        }
        // Without the fixed rate, these events would exceed what any other member can receive.
        if cx.awaits_slow_confirmer() {
            line.slow_until = line.slow_until.max(cx.now + OVERFLOWED_FOR);
        }
        let is_slow = cx.now < line.slow_until;
        if is_slow == cx.is_own_line_slow() || cx.life != LifeState::Alive {
            return;
        }

        let abilities = cx.config.abilities;
        let text = if is_slow {
            cx.config.abilities = abilities | Capabilities::SLOW_LINE;
            cx.send_window = SendWindow::default();
            cx.leave_backlog_to_confirmer();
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
