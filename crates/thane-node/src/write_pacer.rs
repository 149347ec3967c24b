//! Spaces out the disk writes of topic records, so that a busy topic does not monopolize the disk.
//!
//! Subscribers receive a message only once it is on disk, so a write does not pause while any of them
//! reads, unless the topic is busy. Without them, each sync would only wear the disk, and compete with
//! those of the Raft log. A write that a caller waits for ends the gap.

use std::sync::{Condvar, Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

use crate::sync::lock;

/// The interval between two writes.
const GAP: Duration = Duration::from_millis(10);
/// The interval once records have kept arriving for [`UNREAD_AFTER`] without a subscriber or a
/// waiting caller.
const UNREAD_GAP: Duration = Duration::from_millis(50);
const UNREAD_AFTER: Duration = Duration::from_secs(1);
/// While a subscriber reads, writes skip the gap as long as they are this far apart on average. Above
/// that rate, a sync for each message would cost more time than the messages gain.
const READ_INTERVAL: Duration = Duration::from_millis(2);
/// How far such writes may be ahead of that rate. Messages seldom arrive evenly.
const READ_BURST: Duration = Duration::from_millis(8);

/// Shared by the disk's thread and the callers that can end its pause.
#[derive(Debug, Default)]
pub(crate) struct WritePacer {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct State {
    is_awaited: bool,
    is_pausing: bool,
    last_write: Option<Instant>,
    /// Since when records have kept arriving without a subscriber or a waiting caller.
    unread_since: Option<Instant>,
    last_read: Option<Instant>,
    /// The time by which the recent writes would have been made at [`READ_INTERVAL`].
    owed_until: Option<Instant>,
}

impl State {
    /// Records that a write is ready, and returns whether it pauses first.
    fn begin(&mut self, now: Instant) -> bool {
        if self.last_write.is_none_or(|last| now - last > UNREAD_GAP) {
            self.unread_since = None;
        }
        self.unread_since.get_or_insert(now);
        let is_awaited = std::mem::take(&mut self.is_awaited);
        !is_awaited && !self.hurries_for_reader(now)
    }

    fn hurries_for_reader(&mut self, now: Instant) -> bool {
        if self.last_read.is_none_or(|read| now - read >= UNREAD_AFTER) {
            return false;
        }
        let owed_until = self.owed_until.map_or(now, |until| until.max(now));
        let is_within_rate = owed_until - now <= READ_BURST;
        // A busy topic must not earn another burst during each gap, so the debt then covers the gap.
        let cost = if is_within_rate { READ_INTERVAL } else { GAP };
        self.owed_until = Some((owed_until + cost).min(now + READ_BURST + 2 * GAP));
        is_within_rate
    }

    fn is_unread(&self, now: Instant) -> bool {
        self.unread_since
            .is_some_and(|since| now - since >= UNREAD_AFTER)
    }

    /// The rest of the pause. A caller that ends it waits for a later write, so that write skips
    /// its pause too.
    fn remaining(&self, now: Instant) -> Option<Duration> {
        let gap = if self.is_unread(now) { UNREAD_GAP } else { GAP };
        gap.checked_sub(now - self.last_write?)
            .filter(|_| !self.is_awaited)
    }
}

impl WritePacer {
    /// Whether a layer's writes are spaced out. Callers wait for every write of the other layers.
    pub(crate) const fn paces(layer: u8) -> bool {
        #[cfg(feature = "layers")]
        return layer == thane_core::topics::NUMBER;
        #[cfg(not(feature = "layers"))]
        return {
            _ = layer;
            false
        };
    }

    /// Makes the next write skip its pause. Call this before the change, since its write can begin
    /// immediately.
    pub(crate) fn expedite(&self) {
        let mut state = lock(&self.state);
        state.is_awaited = true;
        state.unread_since = None;
        if state.is_pausing {
            self.changed.notify_one();
        }
    }

    /// Keeps the gap short, because a subscriber is reading. Returns whether the gap was long until
    /// now.
    pub(crate) fn note_read(&self) -> bool {
        let mut state = lock(&self.state);
        let now = Instant::now();
        let was_unread = state.is_unread(now);
        state.last_read = Some(now);
        if was_unread {
            self.changed.notify_one();
        }
        state.unread_since = None;
        was_unread
    }

    /// Blocks until a write is due, and runs it.
    pub(crate) fn pace<T>(&self, can_wait: bool, write: impl FnOnce() -> T) -> T {
        let mut state = lock(&self.state);
        state.is_pausing = state.begin(Instant::now()) && can_wait;
        while let Some(remaining) = state.remaining(Instant::now()).filter(|_| state.is_pausing) {
            state = self
                .changed
                .wait_timeout(state, remaining)
                .unwrap_or_else(PoisonError::into_inner)
                .0;
        }
        state.is_pausing = false;
        drop(state);
        self.run(write)
    }

    /// Waits until a write is due on a test network, where no task may block.
    pub(crate) async fn pause(&self, can_wait: bool) {
        /// The resolution of Tokio's timers, so polling is as exact as a notification.
        const TICK: Duration = Duration::from_millis(1);

        let pauses = lock(&self.state).begin(Instant::now()) && can_wait;
        let is_early = || lock(&self.state).remaining(Instant::now()) > Some(Duration::ZERO);
        while pauses && is_early() {
            tokio::time::sleep(TICK).await;
        }
    }

    /// Runs a write whose pause is over.
    pub(crate) fn run<T>(&self, write: impl FnOnce() -> T) -> T {
        let result = write();
        lock(&self.state).last_write = Some(Instant::now());
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Makes a write that is ready at `now`, and returns its pause.
    fn write(pacer: &WritePacer, now: &mut Instant) -> Duration {
        let mut state = lock(&pacer.state);
        let pause = state
            .begin(*now)
            .then(|| state.remaining(*now))
            .flatten()
            .unwrap_or_default();
        *now += pause;
        state.last_write = Some(*now);
        pause
    }

    #[test]
    fn the_gap_grows_only_during_a_long_burst_that_has_no_reader() {
        let pacer = WritePacer::default();
        let mut now = Instant::now();
        assert_eq!(write(&pacer, &mut now), Duration::ZERO);
        let burst = |now: &mut Instant| {
            let pauses: Vec<_> = (0..200).map(|_| write(&pacer, now)).collect();
            assert_eq!(pauses, [[GAP; 100], [UNREAD_GAP; 100]].concat());
        };
        burst(&mut now);
        lock(&pacer.state).unread_since = None;
        burst(&mut now);
        pacer.expedite();
        assert_eq!(write(&pacer, &mut now), Duration::ZERO);
        burst(&mut now);
        now += 2 * UNREAD_GAP;
        assert_eq!(write(&pacer, &mut now), Duration::ZERO);
        burst(&mut now);
    }

    /// Makes each write ready this long after the previous one, and returns how many have paused.
    fn pauses_with_reader(pacer: &WritePacer, now: &mut Instant, interval: Duration) -> usize {
        let pauses = (0..100).map(|_| {
            *now += interval;
            let mut state = lock(&pacer.state);
            state.last_read = Some(*now);
            state.unread_since = None;
            drop(state);
            write(pacer, now)
        });
        pauses.filter(|pause| !pause.is_zero()).count()
    }

    #[test]
    fn a_subscriber_waits_for_a_gap_only_while_the_topic_is_busy() {
        let pacer = WritePacer::default();
        let now = &mut Instant::now();
        let steady = Duration::from_millis(4);
        assert_eq!(pauses_with_reader(&pacer, now, steady), 0);
        assert!(pauses_with_reader(&pacer, now, Duration::ZERO) >= 90);
        *now += 3 * GAP;
        assert_eq!(pauses_with_reader(&pacer, now, steady), 0);

        *now += UNREAD_AFTER;
        write(&pacer, now);
        assert_eq!(write(&pacer, now), GAP, "the subscriber is gone");
    }

    #[test]
    fn a_caller_ends_the_current_pause_and_skips_the_next() {
        let pacer = WritePacer::default();
        let mut now = Instant::now();
        write(&pacer, &mut now);
        assert!(lock(&pacer.state).begin(now));
        pacer.expedite();
        assert_eq!(lock(&pacer.state).remaining(now), None);
        assert_eq!(
            [write(&pacer, &mut now), write(&pacer, &mut now)],
            [Duration::ZERO, GAP]
        );
    }
}
