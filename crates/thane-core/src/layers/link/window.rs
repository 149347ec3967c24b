//! The limit on a link's unacknowledged bytes.
//!
//! TCP fills every buffer on the path, and a new call would wait behind all of that. This window
//! instead follows the delay of acknowledgments, like LEDBAT (RFC 6817): it grows until a queue
//! starts to build, and then shrinks.

use std::collections::VecDeque;
use std::time::Duration;

use crate::util::time::Time;

/// The window's default bounds. The maximum stays below what the driver queues for one stream.
const BYTES_MIN: u64 = 64 << 10;
const BYTES_MAX: u64 = 4 << 20;
/// The queueing delay that is always tolerated. On a slow path, up to half of the round-trip time
/// is tolerated.
const QUEUEING: Duration = Duration::from_millis(25);

#[derive(Debug)]
pub(super) struct Window {
    size: u64,
    size_min: u64,
    sent: u64,
    acknowledged: u64,
    /// The value of `sent` after each unacknowledged message, and when that message was sent.
    flight: VecDeque<(u64, Time)>,
    /// The shortest delay so far, which estimates the path's delay without queueing.
    base: Duration,
}

impl Default for Window {
    fn default() -> Self {
        Self::at_least(BYTES_MIN)
    }
}

impl Window {
    pub(super) fn at_least(size_min: u64) -> Self {
        Self {
            size: 2 * size_min,
            size_min,
            sent: 0,
            acknowledged: 0,
            flight: VecDeque::new(),
            base: Duration::MAX,
        }
    }

    pub(super) fn size(&self) -> u64 {
        self.size
    }

    pub(super) fn is_open(&self) -> bool {
        self.sent - self.acknowledged < self.size
    }

    pub(super) fn spend(&mut self, now: Time, bytes: u64) {
        if bytes > 0 {
            self.sent += bytes;
            self.flight.push_back((self.sent, now));
        }
    }

    pub(super) fn acknowledge(&mut self, now: Time, total: u64) {
        let covered = self.flight.partition_point(|(sent, _)| *sent <= total);
        let Some((sent, at)) = self.flight.drain(..covered).next_back() else {
            return;
        };
        let bytes = sent - self.acknowledged;
        let delay = now.since(at);
        // A window that is mostly unused says nothing about the path.
        let is_used = 2 * (self.sent - self.acknowledged) >= self.size;
        self.acknowledged = sent;
        self.base = self.base.min(delay);
        if delay > self.base + QUEUEING.max(self.base / 2) {
            self.size = self.size.saturating_sub(bytes / 2).max(self.size_min);
        } else if is_used {
            self.size = (self.size + bytes).min(BYTES_MAX);
        }
    }
}
