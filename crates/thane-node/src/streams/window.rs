//! The state machine that limits how much of a paced stream is in flight.
//!
//! The sender divides its data into *chunks*, and the receiver acknowledges each. The window grows
//! until a queue builds on the path, and then shrinks, as in LEDBAT (RFC 6817). Probes and renewals
//! share that queue, so this bounds their delay.
//!
//! A late acknowledgment alone does not show a queue, because the peer may have been busy. A full line
//! delivers chunks one by one, whereas a busy peer acknowledges several together.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

/// The smallest usual chunk, which still fits into one packet on mobile networks.
const CHUNK_BYTES_MIN: usize = 1200;
/// The number of chunks into which a window is divided.
const CHUNKS: usize = 4;
/// The smallest usual window. Two chunks keep a line busy, and take a third of a second at 64 kbit/s.
const BYTES_MIN: usize = 2 * CHUNK_BYTES_MIN;
/// The smallest window behind a [long](CROWDED) queue. Five streams with the usual minimum would
/// overflow the queue of a line of 64 kbit/s that also carries gossip.
const CROWDED_BYTES_MIN: usize = BYTES_MIN / 2;
/// The delay from which a line counts as crowded. It leaves a renewal most of its 5 s.
const CROWDED: Duration = Duration::from_millis(1500);
/// The first window. It takes less than the `lan` profile's probe interval at 64 kbit/s.
const BYTES_AT_START: usize = CHUNKS * CHUNK_BYTES_MIN;
/// A router may pass a few kilobytes at full speed before it limits the rate. Up to this size, the window
/// therefore grows at most by what has been acknowledged.
const BURST_BYTES: usize = 2 * BYTES_AT_START;
/// The largest window, which is also Linux's default limit for a send buffer.
const BYTES_MAX: usize = 4 << 20;
/// The queueing delay that the window aims at. It grows only below half of this, because one more
/// round trip of growth can double the delay.
const QUEUEING: Duration = Duration::from_millis(100);
/// Acknowledgments have arrived together if they are less than this fraction (1/n) of their delay
/// apart. On a full line, the fraction is 1/[`CHUNKS`].
const TOGETHER: u32 = 4 * CHUNKS as u32;
/// At this delay the window shrinks even if the delay has never been shorter, unless whole windows are
/// acknowledged together. A stream that begins behind a full queue would otherwise take that queue for the
/// path's delay.
const DELAY_MAX: Duration = Duration::from_millis(1200);
/// A message up to this size may be sent beyond the window, unless it would end a chunk. Renewals then
/// wait for no acknowledgment.
const SMALL_BYTES_MAX: usize = CHUNK_BYTES_MIN / 2;
/// After this long without a chunk, the line may be a different one, so the window starts over.
const MEMORY: Duration = Duration::from_secs(5);

/// The part of the waiting data that may be sent now.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Allowance {
    pub(super) bytes: usize,
    /// Whether these bytes end a chunk, which the peer must acknowledge.
    pub(super) ends_chunk: bool,
}

/// The peer has acknowledged a chunk that was never sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct UnknownChunk;

#[derive(Debug)]
pub(super) struct Window {
    size: usize,
    /// The unacknowledged chunks: the size of each, and when its end was sent.
    flight: VecDeque<(usize, Instant)>,
    flight_bytes: usize,
    /// The size of the unfinished chunk. Small messages share one, so they cost few acknowledgments.
    begun_bytes: usize,
    /// The shortest delay so far, which estimates the path's delay without a queue.
    base: Duration,
    acknowledged_at: Instant,
}

impl Window {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            size: BYTES_AT_START,
            flight: VecDeque::new(),
            flight_bytes: 0,
            begun_bytes: 0,
            base: Duration::MAX,
            acknowledged_at: now,
        }
    }

    /// Whether any chunk is unacknowledged.
    pub(super) fn is_waiting(&self) -> bool {
        !self.flight.is_empty()
    }

    /// Takes as much of this many waiting bytes as may be sent in one frame.
    pub(super) fn take(&mut self, waiting: usize, now: Instant) -> Allowance {
        if self.flight.is_empty() && now - self.acknowledged_at >= MEMORY {
            self.size = self.size.clamp(BYTES_MIN, BYTES_AT_START);
            self.begun_bytes = 0;
            self.acknowledged_at = now;
        }
        // A window needs two chunks, so that their acknowledgments can arrive together.
        let least = CHUNK_BYTES_MIN.min(self.size / 2);
        let chunk_bytes = (self.size / CHUNKS).max(least);
        // The window may have shrunk since this chunk began.
        let missing = chunk_bytes.saturating_sub(self.begun_bytes).max(1);
        let is_full = self.flight_bytes + chunk_bytes > self.size;
        let is_small = waiting <= SMALL_BYTES_MAX && waiting < missing;
        if waiting == 0 || is_full && !is_small {
            return Allowance::default();
        }

        let bytes = waiting.min(missing);
        self.begun_bytes += bytes;
        let ends_chunk = bytes == missing;
        if ends_chunk {
            let chunk = std::mem::take(&mut self.begun_bytes);
            self.flight.push_back((chunk, now));
            self.flight_bytes += chunk;
        }
        Allowance { bytes, ends_chunk }
    }

    /// Handles the acknowledgment of the oldest chunk.
    pub(super) fn acknowledge(&mut self, now: Instant) -> Result<(), UnknownChunk> {
        let (bytes, sent_at) = self.flight.pop_front().ok_or(UnknownChunk)?;
        let delay = now - sent_at;
        let gap = now - std::mem::replace(&mut self.acknowledged_at, now);
        self.base = self.base.min(delay);
        let queueing = delay.saturating_sub(self.base);
        // A window that is mostly unused says nothing about the line, unless the chunks follow each
        // other so quickly that the line must be fast.
        let is_used = 2 * self.flight_bytes >= self.size || gap < QUEUEING / 2;
        self.flight_bytes -= bytes;

        let is_clear = queueing < QUEUEING / 2;
        let is_together = gap < delay / TOGETHER;
        let is_long = delay >= DELAY_MAX;
        // After a loss, acknowledgments arrive together too, so a long delay needs both signs.
        let has_room = if is_long {
            is_clear && is_together
        } else {
            is_clear || is_together
        };
        if has_room {
            // If both hold, the whole window has passed in a quarter of the round trip.
            let growth = if is_clear && is_together && self.size > BURST_BYTES {
                3 * bytes
            } else {
                bytes
            };
            if is_used {
                self.size = (self.size + growth).min(BYTES_MAX);
            }
        } else if queueing > QUEUEING || is_long {
            let least = if delay >= CROWDED {
                CROWDED_BYTES_MIN
            } else {
                BYTES_MIN
            };
            self.size = self.size.saturating_sub(bytes / 2).max(least);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MILLISECOND: Duration = Duration::from_millis(1);

    /// A path on which a sender always has more to send.
    struct Path {
        kilobits: u32,
        round_trip: Duration,
        /// The receiver runs only once in this period.
        period: Duration,
    }

    impl Path {
        /// Returns the share of the line's capacity that was used, and the longest queue in the second
        /// half of the time.
        fn run(&self, window: &mut Window, start: Instant, time: Duration) -> (f64, Duration) {
            let time_for = |bytes: usize| MILLISECOND * 8 * bytes as u32 / self.kilobits;
            let mut acks = VecDeque::new();
            let mut now = start;
            let mut line_is_free = start;
            let mut busy = Duration::ZERO;
            let mut longest_queue = Duration::ZERO;
            while now < start + time {
                while let Allowance {
                    bytes: bytes @ 1.., ..
                } = window.take(usize::MAX, now)
                {
                    line_is_free = line_is_free.max(now) + time_for(bytes);
                    busy += time_for(bytes);
                    let arrival = line_is_free + self.round_trip - start;
                    let periods = arrival.as_nanos().div_ceil(self.period.as_nanos());
                    let read = self.period.as_nanos() * periods;
                    acks.push_back(start + Duration::from_nanos(read as u64));
                }
                if now > start + time / 2 {
                    longest_queue = longest_queue.max(line_is_free - now);
                }
                now = acks.pop_front().unwrap();
                window.acknowledge(now).unwrap();
            }
            (busy.div_duration_f64(time), longest_queue)
        }
    }

    fn path(kilobits: u32, round_trip_ms: u32) -> Path {
        Path {
            kilobits,
            round_trip: MILLISECOND * round_trip_ms,
            period: Duration::from_micros(10),
        }
    }

    #[test]
    fn a_transfer_uses_its_line_and_keeps_the_queue_short() {
        for kilobits in [64, 256, 2000, 20_000, 100_000] {
            for round_trip_ms in [1, 30, 150] {
                let start = Instant::now();
                let path = path(kilobits, round_trip_ms);
                let (used, queue) = path.run(&mut Window::new(start), start, 60_000 * MILLISECOND);
                let case = format!("{kilobits} kbit/s, {round_trip_ms} ms: {used:.2}, {queue:?}");
                assert!(used > 0.85 && queue < 550 * MILLISECOND, "{case}");
            }
        }
    }

    #[test]
    fn a_busy_peer_is_not_mistaken_for_a_slow_line() {
        let start = Instant::now();
        let mut window = Window::new(start);
        // The base delay is that of an idle peer.
        window.take(CHUNK_BYTES_MIN, start);
        window.acknowledge(start).unwrap();
        let busy = Path {
            period: 300 * MILLISECOND,
            ..path(1_000_000, 1)
        };
        busy.run(&mut window, start, 10_000 * MILLISECOND);
        assert!(window.size > BYTES_MAX / 2, "{}", window.size);
    }

    #[test]
    fn a_stream_that_begins_behind_a_full_queue_adds_little_to_it() {
        let start = Instant::now();
        let mut window = Window::new(start);
        // Other streams take three quarters of a line of 64 kbit/s.
        path(16, 2000).run(&mut window, start, 20_000 * MILLISECOND);
        assert_eq!(window.size, CROWDED_BYTES_MIN);

        let now = window.acknowledged_at;
        while window.take(usize::MAX, now).bytes > 0 {}
        assert_eq!(window.take(200, now).bytes, 200, "a renewal does not wait");
    }

    #[test]
    fn a_window_grows_on_a_long_path() {
        let start = Instant::now();
        let mut window = Window::new(start);
        let (_, queue) = path(2000, 2000).run(&mut window, start, 120_000 * MILLISECOND);
        assert!(window.size > 5 * BYTES_AT_START, "{}", window.size);
        assert!(queue < 550 * MILLISECOND, "{queue:?}");
    }

    #[test]
    fn a_pause_makes_the_window_small_again() {
        let start = Instant::now();
        let mut window = Window::new(start);
        for _ in 0..100 {
            window.take(usize::MAX, start);
            window.acknowledge(start).unwrap();
        }
        assert_eq!(window.take(usize::MAX, start).bytes, BYTES_MAX / CHUNKS);
        window.acknowledge(start).unwrap();
        let later = start + MEMORY;
        let sent: usize = (0..100).map(|_| window.take(usize::MAX, later).bytes).sum();
        assert_eq!(sent, BYTES_AT_START);
    }

    #[test]
    fn small_messages_share_an_acknowledgment() {
        let now = Instant::now();
        let mut window = Window::new(now);
        let ends = [(); 4].map(|()| window.take(300, now).ends_chunk);
        assert_eq!(ends, [false, false, false, true]);
        assert_eq!(window.acknowledge(now), Ok(()));
        assert_eq!(window.acknowledge(now), Err(UnknownChunk));
    }
}
