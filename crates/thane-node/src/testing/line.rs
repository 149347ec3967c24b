//! The line that connects one machine to the network.

use std::time::Duration;

use tokio::time::Instant;

/// The bytes that a queue holds however short it is. With less, an idle line would drop the second
/// of two full packets.
const BURST_BYTES: u64 = 3200;

/// The properties of a machine's connection to the network. See
/// [`Network::set_line`](super::Network::set_line).
///
/// ```
/// use std::time::Duration;
/// use thane::testing::Line;
///
/// let mobile = Line::kilobits(256)
///     .upload_kilobits(64)
///     .queue(Duration::from_secs(1))
///     .delay(Duration::from_millis(80))
///     .loss(0.01);
/// ```
#[derive(Debug, Clone, Copy, PartialEq)]
#[must_use]
pub struct Line {
    pub(super) download: Rate,
    pub(super) upload: Rate,
    pub(super) queue: Duration,
    pub(super) delay: Duration,
    pub(super) jitter: Duration,
    pub(super) loss: f64,
}

impl Line {
    /// A line of 1 Gbit/s, as in a data center.
    pub const LAN: Self = Self::kilobits(1_000_000);

    /// A line that carries this many kilobits per second in each direction, including IP headers.
    /// It has a queue of 300 ms, and adds no delay or loss.
    ///
    /// # Panics
    /// If the rate is zero.
    #[track_caller]
    pub const fn kilobits(per_second: u64) -> Self {
        let rate = Rate::kilobits(per_second);
        Self {
            download: rate,
            upload: rate,
            queue: Duration::from_millis(300),
            delay: Duration::ZERO,
            jitter: Duration::ZERO,
            loss: 0.0,
        }
    }

    /// Sets a different rate for the traffic that the machine sends.
    ///
    /// # Panics
    /// If the rate is zero.
    #[track_caller]
    pub const fn upload_kilobits(mut self, per_second: u64) -> Self {
        self.upload = Rate::kilobits(per_second);
        self
    }

    /// Sets the maximum time that a packet waits for the line. A packet that finds a longer queue
    /// is dropped. Each direction has its own queue.
    pub const fn queue(mut self, wait_max: Duration) -> Self {
        self.queue = wait_max;
        self
    }

    /// Adds this delay in each direction.
    pub const fn delay(mut self, delay: Duration) -> Self {
        self.delay = delay;
        self
    }

    /// Adds a random delay of up to this much to each packet. Packets keep their order, as on a
    /// mobile network.
    pub const fn jitter(mut self, jitter: Duration) -> Self {
        self.jitter = jitter;
        self
    }

    /// Drops this fraction of the packets in each direction, from 0 to 1. Connections send lost
    /// data again, and slow down.
    ///
    /// # Panics
    /// If the fraction is out of range.
    #[track_caller]
    pub fn loss(mut self, fraction: f64) -> Self {
        self.loss = checked_loss(fraction);
        self
    }
}

#[track_caller]
pub(super) fn checked_loss(fraction: f64) -> f64 {
    assert!(
        (0.0..=1.0).contains(&fraction),
        "invalid loss {fraction}: it must be from 0 to 1"
    );
    fraction
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rate {
    bytes_per_second: u64,
}

impl Rate {
    #[track_caller]
    const fn kilobits(per_second: u64) -> Self {
        assert!(per_second > 0, "invalid rate 0: use a partition instead");
        Self {
            bytes_per_second: per_second.saturating_mul(1000 / 8),
        }
    }

    pub(super) const fn bytes_per_millisecond(self) -> u64 {
        self.bytes_per_second / 1000
    }

    fn time_for(self, bytes: u64) -> Duration {
        Duration::from_nanos(bytes * 1_000_000_000 / self.bytes_per_second)
    }
}

/// The packets that wait for one direction of a line.
#[derive(Debug, Default)]
pub(super) struct Queue {
    /// When the last packet will have left.
    busy_until: Option<Instant>,
    /// When the last packet with jitter will have arrived.
    last_arrival: Option<Instant>,
}

impl Queue {
    /// Adds a packet, and returns how long it takes to leave. Returns `None` if the queue is full.
    pub(super) fn admit(
        &mut self,
        now: Instant,
        bytes: u64,
        rate: Rate,
        wait_max: Duration,
    ) -> Option<Duration> {
        let starts = self.busy_until.map_or(now, |until| until.max(now));
        if starts - now > wait_max + rate.time_for(BURST_BYTES) {
            return None;
        }
        let leaves = starts + rate.time_for(bytes);
        self.busy_until = Some(leaves);
        // Tokio would round up to whole milliseconds, which makes every fast line a slow one. The
        // queue itself keeps the exact time, so the error does not accumulate.
        Some(Duration::from_millis(crate::milliseconds(leaves - now)))
    }

    /// Returns the time that a packet needs if it must not overtake the one before.
    pub(super) fn keep_order(&mut self, now: Instant, time: Duration) -> Duration {
        let arrival = (now + time).max(self.last_arrival.unwrap_or(now));
        self.last_arrival = Some(arrival);
        arrival - now
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_queue_delays_packets_until_it_is_full_and_then_drops_them() {
        let now = Instant::now();
        let line = Line::kilobits(64).queue(Duration::from_millis(100));
        let mut queue = Queue::default();
        let mut admit = |now| queue.admit(now, 2000, line.upload, line.queue);

        let waits = [(); 4].map(|()| admit(now).map(|wait| wait.as_millis()));
        assert_eq!(waits, [Some(250), Some(500), Some(750), None]);
        let later = now + Duration::from_secs(1);
        assert_eq!(admit(later), Some(Duration::from_millis(250)));
    }
}
