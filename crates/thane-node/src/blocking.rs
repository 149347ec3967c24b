//! Blocking work and threads, which a test network runs in a reproducible order.

use std::thread;

use tokio::task::JoinHandle;

/// Whether this thread runs a test network, whose virtual time does not wait for other threads.
pub fn is_simulated() -> bool {
    cfg_select! {
        feature = "testing" => crate::testing::thread::has_network(),
        _ => false,
    }
}

/// Like [`tokio::task::spawn_blocking`], but uses an ordinary task on a test network.
pub fn spawn_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> JoinHandle<T> {
    #[cfg(feature = "testing")]
    if is_simulated() {
        return tokio::spawn(async { work() });
    }
    tokio::task::spawn_blocking(work)
}

/// A thread that exits once its owner has closed its queue. Dropping this detaches the thread,
/// except on a test network, where it waits for the thread.
#[derive(Debug)]
pub struct Background(Option<thread::JoinHandle<()>>);

impl From<thread::JoinHandle<()>> for Background {
    fn from(thread: thread::JoinHandle<()>) -> Self {
        Self(Some(thread))
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        if let Some(thread) = self.0.take().filter(|_| is_simulated()) {
            // A panic has been reported already.
            _ = thread.join();
        }
    }
}
