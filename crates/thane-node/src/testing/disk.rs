//! The speed of a machine's disk. The files themselves are real.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::timeout;

#[derive(Debug, Default)]
pub(crate) struct Disk {
    commit_time: watch::Sender<Duration>,
    commits: AtomicU64,
}

impl Disk {
    pub(super) fn set_commit_time(&self, time: Duration) {
        self.commit_time.send_replace(time);
    }

    pub(super) fn commits(&self) -> u64 {
        self.commits.load(Ordering::Relaxed)
    }

    /// Waits for as long as one write takes, and counts it. A new speed also applies to a write in
    /// progress, so that a test can end a hang.
    pub(crate) async fn commit(&self) {
        let began = tokio::time::Instant::now();
        let mut commit_time = self.commit_time.subscribe();
        loop {
            let left = commit_time
                .borrow_and_update()
                .saturating_sub(began.elapsed());
            if left.is_zero() {
                break;
            }
            // Both outcomes lead to the check above.
            _ = timeout(left, commit_time.changed()).await;
        }
        self.commits.fetch_add(1, Ordering::Relaxed);
    }
}
