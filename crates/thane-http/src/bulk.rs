//! Keeps large responses from delaying the small requests on the same thread.

use thane::Host;
use thane::task::boxed;
use tokio::sync::{Mutex, MutexGuard};

/// Maximum size of the data from which a response is built on the server's thread.
pub(crate) const INLINE_BYTES_MAX: usize = 256 << 10;

/// The right to build a large response. There is one, which bounds the memory and the threads that
/// such responses take, and lets identical requests share the first one's result.
#[derive(Debug)]
pub struct Worker {
    _exclusive: MutexGuard<'static, ()>,
}

impl Worker {
    /// Waits for earlier responses.
    pub async fn acquire() -> Self {
        static WORKER: Mutex<()> = Mutex::const_new(());
        Self {
            _exclusive: WORKER.lock().await,
        }
    }

    /// Runs the work on another thread.
    pub async fn run<T: Send + 'static>(self, work: impl FnOnce() -> T + Send + 'static) -> T {
        Host::default()
            .offload(move || {
                let _worker = self;
                work()
            })
            .await
    }
}

/// Lets every small request run before a stream continues with a large batch. Yielding is not
/// enough, because each request would still wait for one batch of every other stream.
pub async fn take_turn() {
    static TURN: Mutex<()> = Mutex::const_new(());
    // A stream whose client stops reading is not polled, so it must not hold the lock itself.
    _ = tokio::spawn(boxed(async {
        let _turn = TURN.lock().await;
        tokio::task::yield_now().await;
    }))
    .await;
}
