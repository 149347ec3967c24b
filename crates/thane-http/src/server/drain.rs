//! Stops servers without leaving a client in doubt about a write.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// The time that a busy client gets to send its next request, and to learn from the response that
/// the server is stopping.
const NOTICE: Duration = Duration::from_millis(100);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum Stage {
    #[default]
    Serving,
    /// The listeners are closed, and each HTTP connection closes after its next response.
    Closing,
    /// New writes are rejected too.
    Rejecting,
}

/// Tracks the writes in flight on any number of servers, so that they can finish before the node
/// stops. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct Drain(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    stage: watch::Sender<Stage>,
    /// Each write in flight holds a receiver.
    writes: watch::Sender<()>,
    has_had_writes: AtomicBool,
    requests: thane::Requests,
}

/// Counts a write as in flight until it is dropped.
#[derive(Debug)]
pub struct InFlight {
    _counted: watch::Receiver<()>,
}

impl Drain {
    /// Creates a drain whose HTTP writes can still finish once this node has begun to stop.
    pub fn of(node: &thane::Node) -> Self {
        Self(Arc::new(Shared {
            requests: node.requests(),
            ..Shared::default()
        }))
    }

    pub(super) fn requests(&self) -> &thane::Requests {
        &self.0.requests
    }

    /// Admits a write.
    ///
    /// # Errors
    /// If the write might not finish before the node stops.
    pub fn admit(&self) -> Result<InFlight, thane::Error> {
        // Count the write before the check, so that `run` cannot miss it.
        let write = InFlight {
            _counted: self.0.writes.subscribe(),
        };
        self.0.has_had_writes.store(true, Ordering::Relaxed);
        if *self.0.stage.borrow() == Stage::Rejecting {
            // Earlier clients recognize the first words, and wait for the restart.
            let problem = "the node has shut down, so this write was not started; retry at another \
                           agent or after the restart";
            return Err(thane::Error::coded(thane::ErrorCode::Stopped, problem));
        }
        Ok(write)
    }

    pub(super) fn has_started(&self) -> bool {
        *self.0.stage.borrow() != Stage::Serving
    }

    /// Waits until servers must close their listeners.
    pub async fn started(&self) {
        // This value holds the sender, so waiting cannot fail.
        _ = self
            .0
            .stage
            .subscribe()
            .wait_for(|stage| *stage != Stage::Serving)
            .await;
    }

    /// Turns clients away, and waits up to `limit` for the writes in flight. Returns the number
    /// that did not finish.
    pub async fn run(&self, limit: Duration) -> usize {
        let Shared {
            stage,
            writes,
            has_had_writes,
            ..
        } = &*self.0;
        let notice = if has_had_writes.load(Ordering::Relaxed) {
            NOTICE
        } else {
            Duration::ZERO
        };
        stage.send_replace(Stage::Closing);
        sleep(notice).await;
        stage.send_replace(Stage::Rejecting);
        _ = timeout(limit, writes.closed()).await;
        sleep(notice).await;
        writes.receiver_count()
    }
}

#[cfg(test)]
mod tests {
    use thane::{ErrorCode, ErrorKind};
    use tokio::time::Instant;

    use super::*;

    const LIMIT: Duration = Duration::from_secs(3);

    #[tokio::test(start_paused = true)]
    async fn a_drain_waits_for_earlier_writes_and_rejects_later_ones() {
        let drain = Drain::default();
        let start = Instant::now();
        let write = drain.admit().unwrap();
        let client = async {
            drain.started().await;
            assert!(
                drain.admit().is_ok(),
                "a request that was already on its way is served"
            );
            sleep(LIMIT / 2).await;
            let error = drain.admit().unwrap_err();
            assert_eq!(
                (error.kind(), error.code()),
                (ErrorKind::Unavailable, Some(ErrorCode::Stopped))
            );
            drop(write);
        };
        assert_eq!(tokio::join!(drain.run(LIMIT), client).0, 0);
        assert_eq!(start.elapsed(), LIMIT / 2 + NOTICE);
    }

    #[tokio::test(start_paused = true)]
    async fn a_write_that_hangs_does_not_prevent_the_stop() {
        let drain = Drain::default();
        let _write = drain.admit().unwrap();
        assert_eq!(drain.run(LIMIT).await, 1);
    }
}
