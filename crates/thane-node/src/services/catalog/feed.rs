//! The catalog's subscription to the system store.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};

use thane_core::kv::{Update, View, Watch};
use tokio::sync::Notify;

use crate::Time;
use crate::sync::lock;

/// Any thread may take the updates, but only the task that follows the node waits for them.
#[derive(Debug, Default)]
pub(super) struct Feed {
    view: View,
    watch: Mutex<Option<Watch>>,
    signal: Arc<Signal>,
    /// The value of [`View::loads`] that the index has caught up with.
    loads_applied: AtomicU64,
}

#[derive(Debug, Default)]
struct Signal(Notify);

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.0.notify_one();
    }
}

impl Feed {
    pub(super) fn new(view: View) -> Self {
        Self {
            watch: Mutex::new(view.watch("")),
            view,
            ..Self::default()
        }
    }

    /// Returns the pending updates, and the number to pass to [`Feed::applied`] once they are in
    /// the index.
    pub(super) fn take(&self) -> (Vec<Update>, u64) {
        let loads = self.view.loads();
        let mut updates = Vec::new();
        let waker = Waker::from(Arc::clone(&self.signal));
        if let Some(watch) = &mut *lock(&self.watch) {
            while let Poll::Ready(Some(update)) = watch.poll(&mut Context::from_waker(&waker)) {
                updates.push(update);
            }
        }
        if self.view.loads() != loads {
            // Loading finished before the waker was registered.
            waker.wake();
        }
        (updates, loads)
    }

    pub(super) fn applied(&self, loads: u64) {
        self.loads_applied.store(loads, Ordering::Release);
    }

    /// Whether the store has loaded, and the index has everything that the store had at that
    /// moment.
    pub(super) fn is_loaded(&self) -> bool {
        self.view.freshness(Time::ZERO).is_loaded()
            && self.loads_applied.load(Ordering::Acquire) == self.view.loads()
    }

    /// Waits until there may be pending updates.
    pub(super) async fn changed(&self) {
        self.signal.0.notified().await;
    }
}
