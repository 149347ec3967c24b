//! Passes layer records to the application's store, on a thread that may block on disk I/O.

use std::collections::BTreeSet;
use std::panic::{self, AssertUnwindSafe};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{fmt, io};

use bytes::Bytes;
use thane_core::layer::APPLICATIONS;
use thane_core::layer::limits::KEEPING_MAX;
use thane_core::{Error, Input};
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::error::StartError;
use crate::host::Host;
use crate::layer::Record;
use crate::sync::lock;
use crate::write_pacer::WritePacer;

/// The application's store: it persists all of these records, in this order, or returns an error.
pub(crate) type Keep = Box<dyn FnMut(&[Record]) -> Result<(), Error> + Send>;

/// Maximum number of pending records. The core limits each layer to its share.
const WAITING_MAX: usize = KEEPING_MAX * (*APPLICATIONS.end() - *APPLICATIONS.start() + 1) as usize;
/// Maximum number of records passed to the store in one batch, which it can write and flush
/// together.
const AT_ONCE_MAX: usize = KEEPING_MAX;
/// Maximum time that shutdown waits for the store.
const FINISH_MAX: Duration = Duration::from_secs(5);

/// The error for a layer without a store.
const NO_STORE: &str = "this node has no record store; set one with Builder::keep_records";

/// The result of persisting a record.
#[derive(Debug)]
pub(crate) struct Persisted {
    pub(crate) layer: u8,
    /// The number that the core assigned to the record.
    pub(crate) record: u64,
    pub(crate) result: Result<(), Error>,
}

impl From<Persisted> for Input {
    fn from(
        Persisted {
            layer,
            record,
            result,
        }: Persisted,
    ) -> Self {
        Self::Kept {
            layer,
            record,
            result: result.map_err(|error| error.to_string()),
        }
    }
}

/// Measures the latest write, whether or not it has finished.
#[derive(Debug, Default)]
pub(crate) struct WriteTimer(Mutex<Timing>);

#[derive(Debug, Default)]
struct Timing {
    running_since: Option<Instant>,
    /// When the previous write finished, and how long it took.
    previous: Option<(Instant, Duration)>,
}

impl WriteTimer {
    /// For how long a finished write says something about the disk.
    const RECENT: Duration = Duration::from_secs(60);

    /// Returns when the current write began, which is now unless it has begun already.
    fn begin(&self) -> Instant {
        *lock(&self.0).running_since.get_or_insert_with(Instant::now)
    }

    fn measure(&self, write: impl FnOnce()) {
        let began = self.begin();
        write();
        *lock(&self.0) = Timing {
            running_since: None,
            previous: Some((Instant::now(), began.elapsed())),
        };
    }

    pub(crate) fn latest(&self) -> Duration {
        let Timing {
            running_since,
            previous,
        } = *lock(&self.0);
        let previous = previous
            .filter(|(finished, _)| finished.elapsed() < Self::RECENT)
            .map(|(_, took)| took);
        running_since
            .map(|since| since.elapsed())
            .max(previous)
            .unwrap_or_default()
    }
}

/// The channels to and from the store's thread. Without a store, every record is rejected.
pub(crate) struct DiskWriter {
    waiting: Option<mpsc::UnboundedSender<(u64, Record)>>,
    persisted: mpsc::UnboundedReceiver<Persisted>,
    /// The number of records still awaiting a result, which bounds both channels.
    unanswered: usize,
    has_refused: bool,
    /// The number of records that were not persisted.
    pub(crate) lost: u64,
    /// Layers whose latest record could not be persisted.
    behind: BTreeSet<u8>,
    /// Whether `behind` is nonempty.
    pub(crate) is_behind: Arc<AtomicBool>,
    pub(crate) timer: Arc<WriteTimer>,
}

impl fmt::Debug for DiskWriter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DiskWriter")
            .field("lost", &self.lost)
            .finish_non_exhaustive()
    }
}

impl DiskWriter {
    /// Starts the store's thread, if there is a store.
    pub(crate) fn start(
        host: &Host,
        keep: Option<Keep>,
        pacer: Option<Arc<WritePacer>>,
    ) -> Result<Self, StartError> {
        let (results, persisted) = mpsc::unbounded_channel();
        let timer = Arc::<WriteTimer>::default();
        let waiting = keep.map(|keep| spawn(host, keep, results, Arc::clone(&timer), pacer));
        let waiting = waiting.transpose().map_err(|error| StartError::Runtime {
            problem: format!("cannot start the record store's thread: {error}"),
        })?;
        Ok(Self {
            waiting,
            persisted,
            unanswered: 0,
            has_refused: false,
            lost: 0,
            behind: BTreeSet::new(),
            is_behind: Arc::default(),
            timer,
        })
    }

    /// Queues a record for persisting. [`DiskWriter::persisted`] returns the result.
    ///
    /// # Errors
    /// If there is no store, or it is not accepting records.
    pub(crate) fn keep(&mut self, layer: u8, record: u64, bytes: Bytes) -> Result<(), Persisted> {
        let refused = match &self.waiting {
            Some(waiting) => {
                if self.unanswered < WAITING_MAX
                    && waiting.send((record, Record { layer, bytes })).is_ok()
                {
                    self.unanswered += 1;
                    return Ok(());
                }
                "the record store is not responding"
            }
            None => NO_STORE,
        };
        self.lost += 1;
        if !std::mem::replace(&mut self.has_refused, true) {
            tracing::error!(target: "thane::driver", kind = "record_refused", "layer {layer} cannot save a record: {refused}");
        }
        Err(Persisted {
            layer,
            record,
            result: Err(Error::unavailable(refused)),
        })
    }

    /// Waits for the next record's result. Cancel-safe. Never completes if there is no store.
    pub(crate) async fn persisted(&mut self) -> Persisted {
        match self.persisted.recv().await {
            Some(persisted) => self.count(persisted),
            None => std::future::pending().await,
        }
    }

    /// Like [`DiskWriter::persisted`], but does not wait.
    pub(crate) fn try_persisted(&mut self) -> Option<Persisted> {
        let persisted = self.persisted.try_recv().ok()?;
        Some(self.count(persisted))
    }

    fn count(&mut self, persisted: Persisted) -> Persisted {
        self.lost += u64::from(persisted.result.is_err());
        self.unanswered -= 1;
        if persisted.result.is_ok() {
            self.behind.remove(&persisted.layer);
        } else {
            self.behind.insert(persisted.layer);
        }
        self.is_behind
            .store(!self.behind.is_empty(), Ordering::Relaxed);
        persisted
    }

    /// Whether any records are still awaiting a result.
    pub(crate) fn is_busy(&self) -> bool {
        self.unanswered > 0
    }

    /// Waits for the store to finish, within a time limit. Returns the number of records that were
    /// not persisted.
    pub(crate) async fn finish(mut self) -> u64 {
        drop(self.waiting.take());
        let answered = async {
            while let Some(persisted) = self.persisted.recv().await {
                self.lost += u64::from(persisted.result.is_err());
            }
        };
        if tokio::time::timeout(FINISH_MAX, answered).await.is_err() {
            tracing::error!(target: "thane::driver", kind = "records_unfinished", "the record store did not finish writing within {FINISH_MAX:?}; the latest records \
                 may be missing");
        }
        self.lost
    }
}

/// Starts the thread, and returns its queue.
fn spawn(
    host: &Host,
    mut keep: Keep,
    results: mpsc::UnboundedSender<Persisted>,
    timer: Arc<WriteTimer>,
    pacer: Option<Arc<WritePacer>>,
) -> io::Result<mpsc::UnboundedSender<(u64, Record)>> {
    let can_wait =
        |batch: &[(u64, Record)]| batch.iter().all(|(_, it)| WritePacer::paces(it.layer));
    let begin = {
        let (timer, pacer) = (Arc::clone(&timer), pacer.clone());
        move |batch: &[_]| {
            timer.begin();
            let (pacer, can_wait) = (pacer.clone(), can_wait(batch));
            async move {
                if let Some(pacer) = pacer {
                    pacer.pause(can_wait).await;
                }
            }
        }
    };

    let is_simulated = host.is_simulated();
    let open = results.clone();
    let write = move |batch: &mut Vec<_>| {
        let can_wait = can_wait(batch);
        let mut keep = |records: &[Record]| match &pacer {
            None => keep(records),
            Some(pacer) if is_simulated => pacer.run(|| keep(records)),
            Some(pacer) => pacer.pace(can_wait, || keep(records)),
        };
        timer.measure(|| write(&mut keep, batch, &results));
    };
    host.spawn_writer("thane-records", AT_ONCE_MAX, begin, write, open)
}

/// Passes a batch of records to the store, and reports the result of each.
fn write(
    keep: &mut impl FnMut(&[Record]) -> Result<(), Error>,
    batch: &mut Vec<(u64, Record)>,
    results: &mpsc::UnboundedSender<Persisted>,
) {
    let (numbers, records): (Vec<u64>, Vec<Record>) = batch.drain(..).unzip();
    let result = panic::catch_unwind(AssertUnwindSafe(|| keep(&records)))
        .unwrap_or_else(|_panic| Err(Error::internal("the record store panicked")));
    for (record, Record { layer, .. }) in numbers.into_iter().zip(records) {
        // Once the node has stopped, the result is not needed.
        _ = results.send(Persisted {
            layer,
            record,
            result: result.clone(),
        });
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use super::*;

    async fn answer(writer: &mut DiskWriter) -> (u64, Result<(), Error>) {
        let Persisted { record, result, .. } = writer.persisted().await;
        (record, result)
    }

    #[tokio::test]
    async fn a_store_gets_records_in_order_and_answers_for_each() {
        let (seen, stored) = channel();
        let keep = move |records: &[Record]| {
            for record in records {
                assert_ne!(record.bytes, "panic", "planted");
                seen.send(record.bytes.clone()).unwrap();
            }
            Ok(())
        };
        let mut writer: DiskWriter =
            DiskWriter::start(&Host::default(), Some(Box::new(keep)), None).unwrap();
        writer.keep(40, 0, "a".into()).unwrap();
        assert_eq!(answer(&mut writer).await, (0, Ok(())));
        writer.keep(40, 1, "panic".into()).unwrap();
        let (record, result) = answer(&mut writer).await;
        assert_eq!(
            (
                record,
                result.unwrap_err().message().contains("panicked"),
                writer.lost
            ),
            (1, true, 1)
        );
        writer.keep(40, 2, "b".into()).unwrap();
        writer.keep(41, 0, "c".into()).unwrap();
        assert_eq!(writer.finish().await, 1);
        assert_eq!(stored.iter().collect::<Vec<_>>(), ["a", "b", "c"]);
    }

    #[test]
    fn a_write_counts_while_it_runs_and_after_it_has_finished() {
        let timer = WriteTimer::default();
        assert_eq!(timer.latest(), Duration::ZERO);
        let long = Duration::from_millis(5);
        timer.measure(|| {
            std::thread::sleep(long);
            assert!(timer.latest() >= long);
        });
        assert!(timer.latest() >= long);
    }

    #[tokio::test]
    async fn without_a_store_a_record_is_rejected_with_a_fix() {
        let mut writer: DiskWriter = DiskWriter::start(&Host::default(), None, None).unwrap();
        let Persisted {
            layer,
            record,
            result,
        } = writer.keep(40, 7, "a".into()).unwrap_err();
        assert_eq!((layer, record, writer.lost), (40, 7, 1));
        assert!(
            result
                .unwrap_err()
                .message()
                .contains("Builder::keep_records")
        );
        assert_eq!(writer.finish().await, 1);
    }
}
