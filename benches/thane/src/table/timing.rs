//! Times short operations on a machine that is also doing other work.

use std::time::{Duration, Instant};

/// Minimum duration of a batch. It is long enough to make the cost of reading the clock negligible,
/// and short enough that most batches are not preempted.
const BATCH_MIN: Duration = Duration::from_micros(250);
/// The number of timed batches per operation.
const ROUNDS: usize = 101;

/// The only place that reads the clock.
pub(crate) fn clock() -> Instant {
    Instant::now()
}

/// An operation to time.
pub(crate) type Work<'a> = Box<dyn FnMut() + 'a>;

/// The timing of one operation.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Timing {
    /// Median of the rounds, in nanoseconds.
    pub(crate) median_ns: f64,
    /// The interquartile range, as a fraction of the median.
    pub(crate) spread: f64,
}

/// Times all operations. Each round runs one batch of each, so a disturbance of a few seconds
/// affects a few rounds of every operation rather than all rounds of one, and the median ignores
/// it.
pub(crate) fn measure(works: &mut [Work<'_>]) -> Vec<Timing> {
    let batches: Vec<u32> = works.iter_mut().map(calibrate).collect();
    let mut samples = vec![Vec::with_capacity(ROUNDS); works.len()];
    for _round in 0..ROUNDS {
        for ((work, batch), samples) in works.iter_mut().zip(&batches).zip(&mut samples) {
            // Warm up the caches, which other operations have used since the last round.
            work();
            samples.push(run(work, *batch).as_secs_f64() * 1e9 / f64::from(*batch));
        }
    }
    samples.into_iter().map(summarise).collect()
}

/// Finds the batch size that takes at least [`BATCH_MIN`]. This also serves as a warm-up.
fn calibrate(work: &mut Work<'_>) -> u32 {
    let mut batch = 1;
    while run(work, batch) < BATCH_MIN {
        batch *= 2;
    }
    batch
}

fn run(work: &mut Work<'_>, batch: u32) -> Duration {
    let start = clock();
    for _ in 0..batch {
        work();
    }
    start.elapsed()
}

fn summarise(mut samples: Vec<f64>) -> Timing {
    samples.sort_by(f64::total_cmp);
    let at = |share: usize| samples[(samples.len() - 1) * share / 4];
    Timing {
        median_ns: at(2),
        spread: (at(3) - at(1)) / at(2),
    }
}
