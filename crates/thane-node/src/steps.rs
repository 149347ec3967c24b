//! The longest recent step on the threads that answer pings and renew locks, in the whole process.
//!
//! A step is measured in CPU time, so that a pause of the machine is not blamed on whatever was
//! running. Reading that clock takes a system call, which most steps avoid.

use std::cell::Cell;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use crate::sync::lock;

/// Shorter steps are ignored.
const RESOLUTION: Duration = Duration::from_millis(10);
/// How long a step is remembered.
const WINDOW: Duration = Duration::from_secs(600);

/// The steps that no later step has exceeded, longest first.
static LONGEST: Mutex<VecDeque<(Instant, Duration, String)>> = Mutex::new(VecDeque::new());

thread_local! {
    /// When this thread last read its CPU time, and the result.
    static SAMPLE: Cell<Option<(Instant, Duration)>> = const { Cell::new(None) };
}

/// Measures a step until it is dropped. Do not hold it across an `await`.
#[derive(Debug)]
pub struct Step<'a> {
    cause: &'a str,
    began: Instant,
    cpu: Option<Duration>,
}

/// Starts to measure a step.
pub fn begin(cause: &str) -> Step<'_> {
    let began = Instant::now();
    if SAMPLE.get().is_none_or(|(at, _)| began - at > RESOLUTION) {
        SAMPLE.set(cpu_time().map(|cpu| (began, cpu)));
    }
    Step {
        cause,
        began,
        cpu: SAMPLE.get().map(|(_, cpu)| cpu),
    }
}

/// Measures each poll of a future.
pub async fn measure<F: Future>(cause: &str, mut future: Pin<&mut F>) -> F::Output {
    poll_fn(|context| {
        let _step = begin(cause);
        future.as_mut().poll(context)
    })
    .await
}

/// Returns the longest step of the last ten minutes, and its cause.
pub fn longest() -> Option<(Duration, String)> {
    let steps = lock(&LONGEST);
    let (_, took, cause) = steps.iter().find(|(at, ..)| at.elapsed() < WINDOW)?;
    Some((*took, cause.clone()))
}

impl Drop for Step<'_> {
    fn drop(&mut self) {
        let mut took = self.began.elapsed();
        if took < RESOLUTION {
            return;
        }
        if let Some((before, after)) = self.cpu.zip(cpu_time()) {
            took = took.min(after.saturating_sub(before));
        }
        let mut steps = lock(&LONGEST);
        steps.retain(|(at, earlier, _)| *earlier > took && at.elapsed() < WINDOW);
        steps.push_back((self.began, took, self.cause.to_owned()));
    }
}

#[cfg(target_os = "linux")]
fn cpu_time() -> Option<Duration> {
    rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime)
        .try_into()
        .ok()
}

#[cfg(not(target_os = "linux"))]
const fn cpu_time() -> Option<Duration> {
    None
}
