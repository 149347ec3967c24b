//! Limits the number of concurrent probes, without letting hung probes starve the others.
//!
//! Slow probes get three quarters of the slots. A probe that turns out to be slow may borrow a slot
//! outside that share, as long as at least one other slot is free. Otherwise it is canceled, and
//! queued with the slow probes.

use std::pin::pin;
use std::time::Duration;

use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, sleep, timeout, timeout_at};

/// A probe that takes longer than this is slow.
const QUICK_TIME_MAX: Duration = Duration::from_secs(1);
/// Maximum time that a probe waits for a slot.
const QUEUE_TIME_MAX: Duration = Duration::from_secs(30);
/// How often a slow probe in a borrowed slot checks whether it must release the slot.
const PREEMPTION_INTERVAL: Duration = Duration::from_millis(100);
/// The minimum number of slots that can be split into shares.
const SLOTS_MIN: usize = 4;

/// How fast the latest probe of a check was.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Pace {
    Unknown,
    Quick,
    Slow,
}

/// The slots for one kind of probe.
#[derive(Debug)]
pub(super) struct Slots {
    /// Every running probe holds one of these permits.
    all: Semaphore,
    /// The share of slow probes.
    slow: Semaphore,
    /// The share of first probes, so that a flood of new checks does not queue ahead of those that
    /// are known to be quick.
    unknown: Semaphore,
}

impl Slots {
    pub(super) fn new(count: usize) -> Self {
        let count = count.max(SLOTS_MIN);
        Self {
            all: Semaphore::new(count),
            slow: Semaphore::new(count - count / 4),
            unknown: Semaphore::new(count / 2),
        }
    }

    /// Runs a probe in a slot, and updates its `pace`. Returns `None` if no slot became free in
    /// time.
    pub(super) async fn run<F: Future>(
        &self,
        pace: &mut Pace,
        probe: impl Fn() -> F,
    ) -> Option<F::Output> {
        let deadline = Instant::now() + QUEUE_TIME_MAX;
        if *pace != Pace::Slow {
            let share = match pace {
                Pace::Unknown => Some(acquire(&self.unknown, deadline).await?),
                _ => None,
            };
            let _slot = acquire(&self.all, deadline).await?;
            let mut running = pin!(probe());
            if let Ok(output) = timeout(QUICK_TIME_MAX, &mut running).await {
                *pace = Pace::Quick;
                return Some(output);
            }
            *pace = Pace::Slow;
            drop(share);
            tokio::select! {
                biased;
                output = &mut running => return Some(output),
                _share = self.slow.acquire() => return Some(running.await),
                () = self.exhausted() => {}
            }
        }
        let _share = acquire(&self.slow, deadline).await?;
        let _slot = acquire(&self.all, deadline).await?;
        let began = Instant::now();
        let output = probe().await;
        if began.elapsed() <= QUICK_TIME_MAX {
            *pace = Pace::Quick;
        }
        Some(output)
    }

    /// Waits until no slot is free.
    async fn exhausted(&self) {
        while self.all.available_permits() > 0 {
            sleep(PREEMPTION_INTERVAL).await;
        }
    }
}

async fn acquire(permits: &Semaphore, deadline: Instant) -> Option<SemaphorePermit<'_>> {
    timeout_at(deadline, permits.acquire()).await.ok()?.ok()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio::task::JoinSet;

    use super::*;

    /// Starts probes that each take `time`. Each task returns whether its probe ran to the end.
    async fn start(
        slots: &Arc<Slots>,
        count: usize,
        mut pace: Pace,
        time: Duration,
    ) -> JoinSet<bool> {
        let mut probes = JoinSet::new();
        for _ in 0..count {
            let slots = Arc::clone(slots);
            probes.spawn(async move { slots.run(&mut pace, || sleep(time)).await.is_some() });
        }
        sleep(Duration::from_millis(1)).await;
        probes
    }

    #[tokio::test(start_paused = true)]
    async fn hanging_probes_do_not_starve_a_quick_one() {
        for (pace, count, seconds) in [
            (Pace::Slow, 1000, 0),
            (Pace::Unknown, 1000, 2),
            (Pace::Quick, 70, 5),
        ] {
            let slots = Arc::new(Slots::new(32));
            let _hanging = start(&slots, count, pace, Duration::from_secs(3600)).await;
            for _ in 0..20 {
                let began = Instant::now();
                assert_eq!(slots.run(&mut Pace::Quick, || async {}).await, Some(()));
                assert!(
                    began.elapsed() <= Duration::from_secs(seconds),
                    "{pace:?}: {:?}",
                    began.elapsed()
                );
                sleep(Duration::from_secs(1)).await;
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn slow_probes_take_turns() {
        let slots = Arc::new(Slots::new(32));
        let probes = start(&slots, 100, Pace::Unknown, Duration::from_secs(3)).await;
        assert_eq!(probes.join_all().await, [true; 100]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_probe_does_not_wait_forever() {
        let slots = Arc::new(Slots::new(4));
        let _hanging = start(&slots, 3, Pace::Slow, Duration::from_secs(3600)).await;
        assert_eq!(slots.run(&mut Pace::Slow, || async {}).await, None);
    }

    #[tokio::test(start_paused = true)]
    async fn the_pace_follows_the_latest_probe() {
        let slots = Slots::new(4);
        let mut pace = Pace::Unknown;
        for (seconds, expected) in [
            (0, Pace::Quick),
            (2, Pace::Slow),
            (2, Pace::Slow),
            (0, Pace::Quick),
        ] {
            slots
                .run(&mut pace, || sleep(Duration::from_secs(seconds)))
                .await
                .unwrap();
            assert_eq!(pace, expected);
        }
    }
}
