//! Which thread serves a topic stream.
//!
//! For a small batch, waking the node's thread and being woken in return costs more than all other work.
//! A stream of small batches therefore moves to that thread. It moves back for a large batch, and only a
//! few streams are there at a time, so clients cannot delay the node's probes and renewals.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Poll;
use std::time::Duration;

use thane::task::Task;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinSet;
use tokio::time::sleep;

/// Maximum number of streams on the node's thread. One batch from each takes under a millisecond in all.
const SEATS: usize = 8;
/// Maximum size of a small batch. Copying it takes about as long as waking a thread.
const SMALL_BYTES_MAX: usize = 64 << 10;
/// The number of consecutive small batches after which a stream moves, so that one with mixed sizes does
/// not move for each.
const STREAK_MIN: u64 = 8;
/// A stream without a batch for this long leaves its seat to another.
const IDLE_MAX: Duration = Duration::from_secs(5);

/// The places for streams on the node's thread.
#[derive(Debug, Clone)]
pub(in crate::http) struct Seats(Arc<Semaphore>);

impl Default for Seats {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(SEATS)))
    }
}

/// The number of small batches that a stream has carried since its last large one, or its last pause.
#[derive(Debug, Default)]
pub(super) struct Streak(AtomicU64);

impl Streak {
    /// Counts a batch in either direction.
    pub(super) fn count(&self, bytes: usize) {
        if bytes <= SMALL_BYTES_MAX {
            self.0.fetch_add(1, Ordering::Relaxed);
        } else {
            self.end();
        }
    }

    fn end(&self) {
        self.0.store(0, Ordering::Relaxed);
    }

    fn length(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    async fn end_when_idle(&self) {
        loop {
            let before = self.length();
            sleep(IDLE_MAX).await;
            if self.length() == before {
                return self.end();
            }
        }
    }
}

impl Seats {
    /// Runs a stream to its end, on the current runtime or on the node's.
    pub(super) async fn run(self, mut stream: Task, streak: Arc<Streak>, node: Handle) {
        while let Some(_seat) = run_until(&mut stream, || self.take(&streak)).await {
            // The set ends the stream if the server is dropped.
            let mut seated = JoinSet::new();
            seated.spawn_on(run_seated(stream, Arc::clone(&streak)), &node);
            match seated.join_next().await {
                Some(Ok(Some(unfinished))) => stream = unfinished,
                _ => return,
            }
        }
    }

    fn take(&self, streak: &Streak) -> Option<OwnedSemaphorePermit> {
        if streak.length() < STREAK_MIN {
            return None;
        }
        Arc::clone(&self.0).try_acquire_owned().ok()
    }
}

/// Runs a stream until its streak ends. Returns it unless it has finished.
async fn run_seated(mut stream: Task, streak: Arc<Streak>) -> Option<Task> {
    let has_ended = || (streak.length() < STREAK_MIN).then_some(());
    tokio::select! {
        biased;
        paused = run_until(&mut stream, has_ended) => paused?,
        () = streak.end_when_idle() => {}
    }
    Some(stream)
}

/// Runs a stream until `check` returns a value, or returns `None` once the stream has finished. The
/// outcome of the check changes only while the stream runs, so it needs no waker.
async fn run_until<T>(stream: &mut Task, check: impl Fn() -> Option<T>) -> Option<T> {
    poll_fn(|context| match stream.as_mut().poll(context) {
        Poll::Ready(()) => Poll::Ready(None),
        Poll::Pending => check().map_or(Poll::Pending, |value| Poll::Ready(Some(value))),
    })
    .await
}

#[cfg(test)]
mod tests {
    use std::thread::{self, ThreadId};

    use thane::task::boxed;
    use tokio::sync::{mpsc, oneshot};

    use super::*;

    /// A stream that counts the batches that it is sent, and reports the thread on which it runs.
    struct Probe(mpsc::Sender<(usize, oneshot::Sender<ThreadId>)>);

    impl Probe {
        fn start(seats: &Seats, node: &Handle) -> Self {
            let (sender, mut batches) = mpsc::channel::<(_, oneshot::Sender<_>)>(1);
            let streak = Arc::new(Streak::default());
            let counted = Arc::clone(&streak);
            let stream = boxed(async move {
                while let Some((bytes, reply)) = batches.recv().await {
                    counted.count(bytes);
                    reply.send(thread::current().id()).unwrap();
                    tokio::task::yield_now().await;
                }
            });
            tokio::spawn(seats.clone().run(stream, streak, node.clone()));
            Self(sender)
        }

        /// Sends batches, and returns whether the last one ran on the node's thread.
        async fn is_seated_after(&self, count: u64, bytes: usize) -> bool {
            let mut last = thread::current().id();
            for _ in 0..count {
                let (reply, thread) = oneshot::channel();
                self.0.send((bytes, reply)).await.unwrap();
                last = thread.await.unwrap();
            }
            last != thread::current().id()
        }
    }

    #[tokio::test]
    async fn only_a_few_streams_of_small_batches_run_on_the_nodes_thread() {
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        let node = builder.worker_threads(1).enable_time().build().unwrap();
        let seats = Seats::default();
        let start = |_| Probe::start(&seats, node.handle());
        let probes: Vec<_> = (0..=SEATS).map(start).collect();
        for probe in &probes[..SEATS] {
            assert!(!probe.is_seated_after(STREAK_MIN, 100).await);
            assert!(probe.is_seated_after(1, 100).await);
        }
        let (first, waiting) = (&probes[0], &probes[SEATS]);
        assert!(!waiting.is_seated_after(3 * STREAK_MIN, 100).await);

        assert!(!first.is_seated_after(2, SMALL_BYTES_MAX + 1).await);
        assert!(waiting.is_seated_after(2, 100).await);
        node.shutdown_background();
    }
}
