//! The two directions of one end of a simulated connection, as state machines.
//!
//! They model what decides a connection's speed and cost on Linux: segments, acknowledgments, a
//! congestion window, and retransmissions. Unlike a real sender, this one is told which segments
//! were lost, so it never sends one again by mistake.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::time::Instant;

/// The data in a packet of 1,500 bytes.
pub(super) const SEGMENT_BYTES: u64 = 1448;
/// Maximum time for which a receiver holds back an acknowledgment.
pub(super) const ACK_DELAY: Duration = Duration::from_millis(40);

const INITIAL_WINDOW: u64 = 10 * SEGMENT_BYTES;
const WINDOW_MIN: u64 = 2 * SEGMENT_BYTES;
/// The share of its window that a sender keeps after a loss, as with CUBIC.
const WINDOW_KEPT_PERCENT: u64 = 70;
/// The data that must follow a lost segment, so that its acknowledgments reveal the loss before a
/// timeout does.
const FAST_RETRANSMIT_BYTES: u64 = 3 * SEGMENT_BYTES;
/// The time that the retransmission timeout adds to the round trip.
const TIMEOUT_MARGIN: Duration = Duration::from_millis(200);
/// Maximum retransmission timeout, as on Linux.
const TIMEOUT_MAX: Duration = Duration::from_secs(120);
/// The number of packets that a new or idle connection acknowledges one by one.
const QUICK_ACKS: u32 = 16;

/// A part of a stream. On a fast line, it stands for several packets.
#[derive(Debug, Clone)]
pub(super) struct Segment {
    pub(super) offset: u64,
    /// Empty for the end of the stream.
    pub(super) data: Bytes,
    /// The number of times that it was lost.
    losses: u32,
}

impl Segment {
    pub(super) fn bytes(&self) -> u64 {
        self.data.len() as u64
    }

    pub(super) fn packets(&self) -> u64 {
        self.bytes().div_ceil(SEGMENT_BYTES).max(1)
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Ack {
    /// All bytes that have arrived, even those after a gap.
    received: u64,
    /// When the oldest segment that this acknowledges was sent.
    echo: Option<Instant>,
}

/// The current limits of a sender.
#[derive(Debug, Clone, Copy)]
pub(super) struct Allowance {
    pub(super) segment_bytes: u64,
    /// The offset up to which the receiver has room.
    pub(super) until: u64,
    pub(super) obeys_window: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum Ending {
    #[default]
    Open,
    /// The end of the stream follows the unsent data.
    Pending,
    Sent,
}

#[derive(Debug)]
pub(super) struct Sender {
    unsent: BytesMut,
    /// The offset of the first unsent byte.
    next: u64,
    /// Segments to send again, by offset.
    lost: BTreeMap<u64, Segment>,
    ending: Ending,
    in_flight: u64,
    confirmed: u64,
    window: u64,
    /// The window at which slow start ends.
    threshold: u64,
    /// Losses below this offset belong to congestion that has already shrunk the window.
    recovery_end: u64,
    /// Whether the window has held data back. Only then does it grow.
    is_limited: bool,
    round_trip: Duration,
    last_sent: Option<Instant>,
}

impl Default for Sender {
    fn default() -> Self {
        Self {
            unsent: BytesMut::new(),
            next: 0,
            lost: BTreeMap::new(),
            ending: Ending::Open,
            in_flight: 0,
            confirmed: 0,
            window: INITIAL_WINDOW,
            threshold: u64::MAX,
            recovery_end: 0,
            is_limited: false,
            round_trip: Duration::ZERO,
            last_sent: None,
        }
    }
}

impl Sender {
    pub(super) fn unsent_bytes(&self) -> usize {
        self.unsent.len()
    }

    /// The number of bytes that the program has written.
    pub(super) fn written(&self) -> u64 {
        self.next + self.unsent.len() as u64
    }

    pub(super) fn is_shut_down(&self) -> bool {
        self.ending != Ending::Open
    }

    pub(super) fn write(&mut self, bytes: &[u8]) {
        self.unsent.extend_from_slice(bytes);
    }

    pub(super) fn shut_down(&mut self) {
        if self.ending == Ending::Open {
            self.ending = Ending::Pending;
        }
    }

    /// Returns the next segment to send, if there is one and it may be sent.
    pub(super) fn poll_segment(&mut self, now: Instant, allowance: Allowance) -> Option<Segment> {
        let has_work =
            !self.lost.is_empty() || !self.unsent.is_empty() || self.ending == Ending::Pending;
        if !has_work {
            return None;
        }
        let was_idle = self
            .last_sent
            .is_some_and(|sent| now - sent > self.timeout(0));
        if was_idle && self.in_flight == 0 {
            self.window = self.window.min(INITIAL_WINDOW);
        }

        let mut bytes_max = allowance.segment_bytes;
        if allowance.obeys_window {
            let whole_segments = self.window.saturating_sub(self.in_flight) / SEGMENT_BYTES;
            self.is_limited = whole_segments == 0;
            if self.is_limited {
                return None;
            }
            bytes_max = bytes_max.min(whole_segments * SEGMENT_BYTES);
        }
        let segment = self
            .take_lost(bytes_max)
            .or_else(|| self.take_unsent(bytes_max, allowance.until))?;
        self.in_flight += segment.bytes();
        self.last_sent = Some(now);
        Some(segment)
    }

    fn take_lost(&mut self, bytes_max: u64) -> Option<Segment> {
        let (_, mut segment) = self.lost.pop_first()?;
        if segment.bytes() > bytes_max {
            let rest = Segment {
                offset: segment.offset + bytes_max,
                data: segment.data.split_off(bytes_max as usize),
                losses: segment.losses,
            };
            self.lost.insert(rest.offset, rest);
        }
        Some(segment)
    }

    fn take_unsent(&mut self, bytes_max: u64, until: u64) -> Option<Segment> {
        let room = until.saturating_sub(self.next);
        let bytes = (self.unsent.len() as u64).min(bytes_max).min(room);
        if self.unsent.is_empty() && self.ending == Ending::Pending {
            self.ending = Ending::Sent;
        } else if bytes == 0 {
            return None;
        }
        let segment = Segment {
            offset: self.next,
            data: self.unsent.split_to(bytes as usize).freeze(),
            losses: 0,
        };
        self.next += bytes;
        Some(segment)
    }

    pub(super) fn handle_ack(&mut self, now: Instant, ack: Ack) {
        if let Some(sent) = ack.echo {
            self.measure(now - sent);
        }
        let newly = ack.received.saturating_sub(self.confirmed);
        self.confirmed += newly;
        self.in_flight -= newly;
        if !self.is_limited {
            return;
        }
        if self.window < self.threshold {
            self.window += newly;
        } else {
            self.window += (newly * SEGMENT_BYTES).div_ceil(self.window);
        }
    }

    /// Adds a sample to the smoothed round trip, with the weight that TCP gives it.
    pub(super) fn measure(&mut self, sample: Duration) {
        self.round_trip = if self.round_trip.is_zero() {
            sample
        } else {
            (self.round_trip * 7 + sample) / 8
        };
    }

    /// The time that a real sender would need to notice the loss of this segment.
    pub(super) fn time_to_notice(&self, lost: &Segment) -> Duration {
        let is_followed = self.written() >= lost.offset + lost.bytes() + FAST_RETRANSMIT_BYTES;
        if is_followed && lost.losses == 0 {
            self.round_trip
        } else {
            self.timeout(lost.losses)
        }
    }

    /// The retransmission timeout, which doubles with each loss.
    pub(super) fn timeout(&self, losses: u32) -> Duration {
        let doubled = (self.round_trip + TIMEOUT_MARGIN).saturating_mul(1 << losses.min(10));
        doubled.min(TIMEOUT_MAX)
    }

    pub(super) fn handle_loss(&mut self, mut segment: Segment) {
        self.in_flight -= segment.bytes();
        if segment.offset >= self.recovery_end || segment.losses > 0 {
            self.recovery_end = self.next;
            self.window = (self.window * WINDOW_KEPT_PERCENT / 100).max(WINDOW_MIN);
            self.threshold = self.window;
        }
        segment.losses += 1;
        self.lost.insert(segment.offset, segment);
    }
}

/// When a receiver acknowledges a segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AckTiming {
    Now,
    /// After [`ACK_DELAY`], unless a response carries the acknowledgment first.
    Delayed,
}

#[derive(Debug, Default)]
pub(super) struct Receiver {
    /// Segments that wait for an earlier one, by offset.
    early: BTreeMap<u64, Segment>,
    /// The offset of the first byte that has not arrived.
    expected: u64,
    ready: VecDeque<Bytes>,
    /// The number of bytes that the program has read.
    read: u64,
    has_ended: bool,
    received: u64,
    unacknowledged_packets: u64,
    echo: Option<Instant>,
    last_arrival: Option<Instant>,
    quick_acks: u32,
    /// Whether the program responds quickly enough for its responses to carry the acknowledgments.
    is_interactive: bool,
}

impl Receiver {
    pub(super) fn read_bytes(&self) -> u64 {
        self.read
    }

    pub(super) fn arrived_bytes(&self) -> u64 {
        self.expected
    }

    pub(super) fn has_ended(&self) -> bool {
        self.has_ended
    }

    /// The next bytes that the program can read.
    pub(super) fn unread(&self) -> Option<&Bytes> {
        self.ready.front()
    }

    /// Removes up to this many of the [`Self::unread`] bytes.
    pub(super) fn take(&mut self, bytes_max: usize) -> Option<Bytes> {
        let first = self.ready.front_mut()?;
        let taken = first.split_to(first.len().min(bytes_max));
        if first.is_empty() {
            self.ready.pop_front();
        }
        self.read += taken.len() as u64;
        Some(taken)
    }

    pub(super) fn handle_segment(
        &mut self,
        now: Instant,
        segment: Segment,
        sent: Instant,
    ) -> AckTiming {
        let previous = self.last_arrival.replace(now);
        if previous.is_none_or(|previous| now - previous > TIMEOUT_MARGIN) {
            self.quick_acks = QUICK_ACKS;
        }
        self.received += segment.bytes();
        self.unacknowledged_packets += segment.packets();
        self.echo.get_or_insert(sent);
        let is_out_of_order = segment.offset != self.expected || !self.early.is_empty();
        self.early.insert(segment.offset, segment);
        while let Some(segment) = self.early.remove(&self.expected) {
            self.expected += segment.bytes();
            if segment.data.is_empty() {
                self.has_ended = true;
            } else {
                self.ready.push_back(segment.data);
            }
        }

        if is_out_of_order || self.unacknowledged_packets >= 2 {
            AckTiming::Now
        } else if self.quick_acks > 0 && !self.is_interactive {
            self.quick_acks -= 1;
            AckTiming::Now
        } else {
            AckTiming::Delayed
        }
    }

    /// Returns whether an acknowledgment is still due after its delay.
    pub(super) fn handle_ack_timeout(&mut self, now: Instant) -> bool {
        let is_due = self.unacknowledged_packets > 0 && !self.has_just_received(now);
        if is_due {
            self.is_interactive = false;
        }
        is_due
    }

    /// Returns the acknowledgment that a segment in the other direction carries.
    pub(super) fn ack_in_response(&mut self, now: Instant) -> Ack {
        self.is_interactive |= self.has_just_received(now);
        self.ack().0
    }

    /// Returns an acknowledgment, and the number of packets that a real receiver would send for it.
    pub(super) fn ack(&mut self) -> (Ack, u64) {
        let packets = std::mem::take(&mut self.unacknowledged_packets);
        let ack = Ack {
            received: self.received,
            echo: self.echo.take(),
        };
        (ack, (packets / 2).max(1))
    }

    fn has_just_received(&self, now: Instant) -> bool {
        self.last_arrival
            .is_some_and(|arrival| now - arrival < ACK_DELAY)
    }
}
