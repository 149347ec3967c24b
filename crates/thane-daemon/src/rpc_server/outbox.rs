//! The queue of messages to one client.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::net::SocketAddr;
use std::sync::{Mutex, MutexGuard};
use std::time::Instant;

use bytes::Bytes;
use thane::sync::lock;
use tokio::sync::Notify;

use crate::drop_counters::{self, NoticeLimit};
use crate::logging::RING_LINES;

/// Maximum number of queued records per stream or monitor. Beyond this, the newest are dropped.
/// (Serf: `ipc.go`, 512 for both.)
const RECORDS_MAX: usize = 512;

/// Maximum number of bytes queued for one client. Beyond this, records are dropped. Responses are
/// never dropped, but the client's next request has to wait.
const BYTES_MAX: usize = 4 << 20;

/// Maximum number of bytes batched into one write.
const BATCH_BYTES: usize = 64 << 10;

/// The entry capacity that is retained when the queue is empty.
const ENTRIES_RETAINED: usize = 16;

/// The buffer capacity that is retained when the queue is empty.
const BUFFER_RETAINED: usize = 8 << 10;

// A monitor's initial backlog must fit into its queue.
const _: () = assert!(RING_LINES <= RECORDS_MAX);

/// Identifies the stream or monitor that a record belongs to. Unlike sequence numbers, these IDs
/// are never reused within a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Source(pub(super) u64);

/// The result of adding a record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Pushed {
    /// The record was queued.
    Queued,
    /// The record was dropped.
    Dropped,
    /// The record was dropped, and it is time to log the total number of drops.
    DroppedAndDue(u64),
    /// The client is gone.
    Gone,
}

/// The queue of one client. Any task can add to it without blocking, and the task that owns the
/// socket drains it.
pub(super) struct Outbox {
    /// The client's address, for the log.
    pub(super) client: SocketAddr,
    queue: Mutex<Queue>,
    /// Notified when an entry is added, or the outbox is ended.
    filled: Notify,
    /// Notified when a batch has been written, or the socket is gone.
    emptied: Notify,
}

#[derive(Default)]
struct Queue {
    entries: VecDeque<Entry>,
    bytes: usize,
    /// Records in the queue, by source.
    waiting: BTreeMap<Source, usize>,
    /// The number of responses that have not been written yet.
    responses: usize,
    /// How many of those responses are in the batch being written.
    responses_in_batch: usize,
    /// Whether a batch is being written.
    is_writing: bool,
    state: State,
    dropped: u64,
    notices: NoticeLimit,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum State {
    #[default]
    Open,
    /// Queued entries are still written, but no more are accepted.
    Ending,
    /// The socket is gone.
    Gone,
}

struct Entry {
    /// `None` for a response or a part of one.
    source: Option<Source>,
    bytes: Bytes,
}

/// The next batch to write.
#[derive(Debug, Default)]
pub(super) struct Batch {
    /// Consecutive small entries. The buffer is reused.
    small: Vec<u8>,
    /// A single large entry.
    large: Option<Bytes>,
}

impl Batch {
    pub(super) fn bytes(&self) -> &[u8] {
        self.large.as_ref().map_or(&self.small, |large| large)
    }
}

/// The state of an outbox.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Supply {
    Batch,
    Nothing,
    /// The outbox is empty and has ended.
    End,
}

impl fmt::Debug for Outbox {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Outbox")
            .field("client", &self.client)
            .finish_non_exhaustive()
    }
}

impl Outbox {
    pub(super) fn new(client: SocketAddr) -> Self {
        Self {
            client,
            queue: Mutex::default(),
            filled: Notify::new(),
            emptied: Notify::new(),
        }
    }

    /// Adds a response, in one or more parts. Responses are never dropped;
    /// [`responses_written`](Self::responses_written) instead throttles a client that does not
    /// read. The caller must flush the response.
    pub(super) fn respond(&self, parts: impl IntoIterator<Item = Bytes>) {
        let mut queue = self.lock();
        if queue.state == State::Open {
            for part in parts {
                queue.responses += 1;
                queue.push(None, part);
            }
        }
    }

    /// Whether enough is queued that the client should read before we handle more of its requests.
    pub(super) fn is_filling(&self) -> bool {
        self.lock().bytes >= BATCH_BYTES
    }

    /// Queues a record, or drops it if its source or the outbox is at its limit.
    pub(super) fn record(&self, source: Source, bytes: impl Into<Bytes>) -> Pushed {
        let bytes: Bytes = bytes.into();
        let mut queue = self.lock();
        if queue.state != State::Open {
            return Pushed::Gone;
        }
        if !queue.has_room(source, bytes.len()) {
            return queue.count_drop(Instant::now());
        }
        queue.push(Some(source), bytes);
        drop(queue);
        self.filled.notify_one();
        Pushed::Queued
    }

    /// Queues a record, waiting for room if necessary. Returns `false` if the client is gone.
    pub(super) async fn record_when_room(&self, source: Source, bytes: impl Into<Bytes>) -> bool {
        let bytes: Bytes = bytes.into();
        loop {
            // Create this before the check, so that a notification in between is not lost.
            let emptied = self.emptied.notified();
            {
                let mut queue = self.lock();
                if queue.state != State::Open {
                    return false;
                }
                if queue.has_room(source, bytes.len()) {
                    queue.push(Some(source), bytes);
                    break;
                }
            }
            emptied.await;
        }
        self.filled.notify_one();
        true
    }

    /// Waits until every response is written, or the client is gone.
    pub(super) async fn responses_written(&self) {
        loop {
            // Create this before the check, so that a notification in between is not lost.
            let emptied = self.emptied.notified();
            {
                let queue = self.lock();
                if queue.responses == 0 || queue.state == State::Gone {
                    return;
                }
            }
            emptied.await;
        }
    }

    /// Marks the previous batch as written, and fills `batch` with the next one.
    pub(super) fn next(&self, batch: &mut Batch) -> Supply {
        let mut queue = self.lock();
        let is_written = queue.count_written();
        let supply = queue.take_batch(batch);
        drop(queue);
        if is_written {
            self.emptied.notify_waiters();
        }
        supply
    }

    /// Waits until an entry is added, or the outbox is ended.
    pub(super) async fn filled(&self) {
        self.filled.notified().await;
    }

    /// Wakes the writer.
    pub(super) fn wake_writer(&self) {
        self.filled.notify_one();
    }

    /// Stops accepting entries. Queued entries are still written.
    pub(super) fn end(&self) {
        let mut queue = self.lock();
        if queue.state == State::Open {
            queue.state = State::Ending;
        }
        drop(queue);
        self.filled.notify_one();
    }

    /// Discards all queued entries, because the socket is gone.
    pub(super) fn abandon(&self) {
        let mut queue = self.lock();
        *queue = Queue {
            state: State::Gone,
            ..Queue::default()
        };
        drop(queue);
        self.filled.notify_one();
        self.emptied.notify_waiters();
    }

    fn lock(&self) -> MutexGuard<'_, Queue> {
        lock(&self.queue)
    }
}

impl Queue {
    fn has_room(&self, source: Source, bytes: usize) -> bool {
        let waiting = self.waiting.get(&source).copied().unwrap_or(0);
        waiting < RECORDS_MAX && self.bytes + bytes <= BYTES_MAX
    }

    fn push(&mut self, source: Option<Source>, bytes: Bytes) {
        self.bytes += bytes.len();
        if let Some(source) = source {
            *self.waiting.entry(source).or_default() += 1;
        }
        self.entries.push_back(Entry { source, bytes });
    }

    /// Accounts for the batch that was just written, and returns whether there was one.
    fn count_written(&mut self) -> bool {
        self.responses -= self.responses_in_batch;
        self.responses_in_batch = 0;
        std::mem::take(&mut self.is_writing)
    }

    fn take_batch(&mut self, batch: &mut Batch) -> Supply {
        batch.small.clear();
        batch.large = None;
        while let Some(entry) = self.entries.pop_front() {
            if batch.small.len() + entry.bytes.len() > BATCH_BYTES {
                if !batch.small.is_empty() {
                    self.entries.push_front(entry);
                    break;
                }
                self.take(&entry);
                batch.large = Some(entry.bytes);
                break;
            }
            self.take(&entry);
            batch.small.extend_from_slice(&entry.bytes);
        }
        if self.entries.is_empty() {
            self.entries.shrink_to(ENTRIES_RETAINED);
        }
        self.is_writing = !batch.bytes().is_empty();
        match self.state {
            _ if self.is_writing => Supply::Batch,
            State::Open => {
                batch.small.shrink_to(BUFFER_RETAINED);
                Supply::Nothing
            }
            State::Ending | State::Gone => Supply::End,
        }
    }

    fn take(&mut self, entry: &Entry) {
        self.bytes -= entry.bytes.len();
        match entry.source {
            Some(source) => self.count_taken(source),
            None => self.responses_in_batch += 1,
        }
    }

    fn count_taken(&mut self, source: Source) {
        if let Some(waiting) = self.waiting.get_mut(&source) {
            *waiting -= 1;
            if *waiting == 0 {
                self.waiting.remove(&source);
            }
        }
    }

    fn count_drop(&mut self, now: Instant) -> Pushed {
        self.dropped += 1;
        drop_counters::RPC_RECORDS.count();
        if self.notices.is_due(now) {
            Pushed::DroppedAndDue(self.dropped)
        } else {
            Pushed::Dropped
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    fn outbox() -> Outbox {
        Outbox::new("127.0.0.1:1".parse().unwrap())
    }

    fn batch(outbox: &Outbox) -> Vec<u8> {
        let mut batch = Batch::default();
        assert_eq!(outbox.next(&mut batch), Supply::Batch);
        batch.bytes().to_vec()
    }

    #[tokio::test]
    async fn each_source_has_its_share_and_the_newest_are_dropped() {
        let outbox = outbox();
        for number in 0..RECORDS_MAX {
            assert_eq!(outbox.record(Source(1), vec![number as u8]), Pushed::Queued);
        }
        assert_eq!(outbox.record(Source(1), vec![1]), Pushed::DroppedAndDue(1));
        assert_eq!(
            outbox.record(Source(1), vec![2]),
            Pushed::Dropped,
            "the warning is rate-limited"
        );
        assert_eq!(
            outbox.record(Source(2), vec![3]),
            Pushed::Queued,
            "other sources are not affected"
        );
        outbox.respond([vec![4].into()]);
        let batch = batch(&outbox);
        assert_eq!(
            (batch.len(), batch[0], &batch[RECORDS_MAX..]),
            (RECORDS_MAX + 2, 0, &[3, 4][..])
        );
    }

    #[test]
    fn a_client_that_never_reads_costs_its_queue_and_a_notice_a_minute() {
        let outbox = outbox();
        let start = Instant::now();
        for _record in 0..RECORDS_MAX {
            assert_eq!(outbox.record(Source(1), vec![0; 100]), Pushed::Queued);
        }
        let before = drop_counters::RPC_RECORDS.total();
        let mut queue = outbox.lock();
        // Ten minutes with a record every ten milliseconds.
        let notices: Vec<Pushed> = (0..60_000)
            .map(|tick| queue.count_drop(start + std::time::Duration::from_millis(10) * tick))
            .filter(|pushed| *pushed != Pushed::Dropped)
            .collect();
        let expected: Vec<Pushed> = (0..10)
            .map(|minute| Pushed::DroppedAndDue(minute * 6000 + 1))
            .collect();
        assert_eq!(
            notices, expected,
            "each notice reports the total dropped so far"
        );
        assert_eq!(
            (queue.entries.len(), queue.bytes),
            (RECORDS_MAX, RECORDS_MAX * 100)
        );
        assert!(
            drop_counters::RPC_RECORDS.total() >= before + 60_000,
            "the drops are counted for doctor"
        );
    }

    #[tokio::test]
    async fn bytes_are_bounded_whatever_the_source() {
        let outbox = outbox();
        let large = vec![0; BYTES_MAX / 4];
        for source in 0..4 {
            assert_eq!(outbox.record(Source(source), large.clone()), Pushed::Queued);
        }
        assert_eq!(outbox.record(Source(9), vec![0]), Pushed::DroppedAndDue(1));
        assert_eq!(
            batch(&outbox).len(),
            large.len(),
            "an entry larger than a batch is written separately"
        );
        assert_eq!(outbox.record(Source(9), vec![0]), Pushed::Queued);
    }

    #[tokio::test]
    async fn queued_entries_are_written_before_the_end() {
        let outbox = outbox();
        outbox.respond([vec![1].into()]);
        outbox.end();
        assert_eq!(outbox.record(Source(1), vec![2]), Pushed::Gone);
        assert_eq!(batch(&outbox), [1]);
        assert_eq!(outbox.next(&mut Batch::default()), Supply::End);
    }

    #[tokio::test]
    async fn responses_are_awaited_until_written_or_hopeless() {
        for is_written in [true, false] {
            let outbox = Arc::new(outbox());
            outbox.respond([vec![1].into()]);
            let waiting = tokio::spawn({
                let outbox = Arc::clone(&outbox);
                async move { outbox.responses_written().await }
            });
            batch(&outbox);
            tokio::task::yield_now().await;
            assert!(!waiting.is_finished());
            if is_written {
                assert_eq!(outbox.next(&mut Batch::default()), Supply::Nothing);
            } else {
                outbox.abandon();
            }
            waiting.await.unwrap();
        }
    }
}
