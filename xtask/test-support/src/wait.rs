//! Waiting for a condition. Everything is built on [`poll`] and [`poll_async`].

use std::thread;
use std::time::{Duration, Instant};

use tokio::time::error::Elapsed;

/// Long enough for a busy machine. Most conditions hold in well under a second.
const TIMEOUT: Duration = Duration::from_secs(180);

const PAUSE_MIN: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_millis(50);

/// Returns the formatted message as an error unless the condition holds. Use it in the closure of
/// [`wait_for`] as you would use `assert!`.
#[macro_export]
macro_rules! ensure {
    ($condition:expr, $($message:tt)+) => {
        let holds: bool = $condition;
        if !holds {
            return Err(format!($($message)+));
        }
    };
}

/// Repeats `attempt` until it succeeds.
///
/// # Errors
/// The error of the first attempt that starts after `timeout` has passed.
pub fn poll<T, E>(timeout: Duration, mut attempt: impl FnMut() -> Result<T, E>) -> Result<T, E> {
    let started = Instant::now();
    loop {
        let is_last = started.elapsed() >= timeout;
        match attempt() {
            Err(_not_yet) if !is_last => {}
            result => return result,
        }
        thread::sleep(pause(started.elapsed()));
    }
}

/// Like [`poll`], but on tokio's clock, which may be paused.
///
/// # Errors
/// The error of the first attempt that starts after `timeout` has passed.
pub async fn poll_async<T, E>(
    timeout: Duration,
    mut attempt: impl AsyncFnMut() -> Result<T, E>,
) -> Result<T, E> {
    let started = tokio::time::Instant::now();
    loop {
        let is_last = started.elapsed() >= timeout;
        match attempt().await {
            Err(_not_yet) if !is_last => {}
            result => return result,
        }
        tokio::time::sleep(pause(started.elapsed())).await;
    }
}

/// The pause grows, so that a short wait ends promptly and a long wait costs little CPU time.
fn pause(elapsed: Duration) -> Duration {
    (elapsed / 4).clamp(PAUSE_MIN, PAUSE_MAX)
}

/// Waits until `attempt` returns a value. Its error describes what it found instead.
///
/// # Panics
/// After three minutes, with the last error.
#[track_caller]
pub fn wait_for<T>(what: &str, attempt: impl FnMut() -> Result<T, String>) -> T {
    match poll(TIMEOUT, attempt) {
        Ok(value) => value,
        Err(found) => panic!("timed out waiting for {what}: {found}"),
    }
}

/// Like [`wait_for`], but on tokio's clock.
///
/// # Panics
/// After three minutes, with the last error, or after six if an attempt hangs.
pub async fn wait_for_async<T>(what: &str, attempt: impl AsyncFnMut() -> Result<T, String>) -> T {
    match tokio::time::timeout(2 * TIMEOUT, poll_async(TIMEOUT, attempt)).await {
        Ok(Ok(value)) => value,
        Ok(Err(found)) => panic!("timed out waiting for {what}: {found}"),
        Err(Elapsed { .. }) => panic!("timed out waiting for {what}: an attempt did not return"),
    }
}

/// Like [`wait_for`], for a condition that has nothing more to report.
#[track_caller]
pub fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    wait_for(what, || require(condition()));
}

/// Like [`wait_until`], but on tokio's clock.
pub async fn wait_until_async(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    wait_for_async(what, async || require(condition().await)).await;
}

fn require(holds: bool) -> Result<(), String> {
    ensure!(holds, "the condition is still false");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn polling_returns_the_first_value() {
        let mut results = [Err(1), Err(2), Ok(3), Ok(4)].into_iter();
        assert_eq!(poll(TIMEOUT, || results.next().unwrap()), Ok(3));
    }

    #[test]
    fn an_attempt_that_stalls_past_the_timeout_is_not_the_last() {
        let timeout = Duration::from_millis(500);
        let mut attempts = 0;
        let result: Result<(), u32> = poll(timeout, || {
            attempts += 1;
            thread::sleep(timeout);
            Err(attempts)
        });
        assert_eq!(result, Err(2));
    }

    #[tokio::test(start_paused = true)]
    #[should_panic(expected = "timed out waiting for a leader: none after 180 s")]
    async fn a_timeout_reports_the_last_error() {
        let started = tokio::time::Instant::now();
        wait_for_async::<()>("a leader", async || {
            Err(format!("none after {} s", started.elapsed().as_secs()))
        })
        .await;
    }

    #[tokio::test(start_paused = true)]
    #[should_panic(expected = "an attempt did not return")]
    async fn an_attempt_that_hangs_fails_the_wait() {
        wait_until_async("a leader", async || std::future::pending().await).await;
    }
}
