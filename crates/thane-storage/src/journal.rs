//! A database behind a write-ahead log (journal), so that a commit costs one short fsync.
//!
//! On its own, the database syncs several pages for each commit, so changes are appended to a
//! preallocated journal instead. The journal has two halves: when one is full, a checkpoint applies
//! it to the database in the background, while the other half receives new records.
//!
//! At every start, including after a crash, the records that are missing from the database are
//! replayed. A power loss can leave the last record incomplete, so an invalid last record is
//! dropped. That would also hide damage, so a journal that is closed cleanly ends with a *closing
//! record*, which states the number of the last record.

use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};
use std::{fmt, io};

use redb::{
    BackendError, Builder, CompactionMode, Database, DatabaseError, ReadableDatabase as _,
    ReadableTable as _, StorageBackend as _, TableDefinition, TableError, WriteTransaction,
};
use thiserror::Error;

use crate::directory::DiskDirectory;
use crate::durable_file::{DurableFile, Files, UNSYNCED_BYTES_MAX, io_error};

/// The magic bytes at the start of the journal.
const MARK: [u8; 8] = *b"thanejnl";
const VERSION: u32 = 1;
/// Records are aligned to blocks, so that appending a record never rewrites a durable one. The
/// first block is the header.
const BLOCK: usize = 4096;
/// The size of a record header: the journal's ID, the record's number, length and checksum, and a
/// checksum of the header.
const HEAD: usize = 28;
/// A closing record is a header without contents, whose journal ID has this mark's bits flipped. It is
/// therefore never replayed. The last byte is the version of its format.
const CLOSING: u64 = u64::from_le_bytes(*b"closed/1");

/// The table in which the database tracks its journal.
const JOURNAL: TableDefinition<'_, &str, u64> = TableDefinition::new("journal");
/// The key of the journal's ID, which is also in the journal's header.
const ID: &str = "id";
/// The key of the last record that a checkpoint has applied.
const LAST: &str = "last";

/// Approximate maximum number of bytes that a checkpoint applies in one transaction. Larger
/// transactions would delay other users of the disk.
const CHECKPOINT_BYTES: usize = 256 << 10;
/// The same limit while commits are catching up with the checkpoint. Larger transactions need fewer
/// syncs.
const URGENT_CHECKPOINT_BYTES: usize = 2 << 20;
/// The pause after each transaction, as a multiple of its duration.
const PAUSE_FACTOR: u32 = 3;
/// A database is compacted when it opens if it has at least this size, and less than this share of
/// it is in use.
const COMPACTED_BYTES_MIN: u64 = 16 << 20;
const COMPACTED_SHARE: u64 = 8;
/// Maximum size of a database whose creation was interrupted.
const UNFINISHED_MAX: u64 = 64 << 20;

/// Applies records to the database, in order.
pub type Checkpoint =
    Arc<dyn Fn(&WriteTransaction, &[&[u8]]) -> Result<(), redb::Error> + Send + Sync>;

/// A database with a write-ahead log.
///
/// # When the disk fails
///
/// After an error, all calls fail. Drop the journal and [open](Journal::open) it again in the same
/// process, retrying as often as necessary. Any data that a failed fsync may have lost is still in
/// this process's memory. Reopening writes that data to new files that replace the old ones, after
/// which the database has everything that was committed. While there is not enough space for that,
/// opening fails and leaves the old files unchanged.
///
/// The change whose commit failed may or may not be present afterward. Callers that keep their
/// state in memory, as a Raft voter does with its log, commit it again.
///
/// If the process exits first, the disk still has everything that was committed. The page cache may
/// differ, so it is dropped when the files are opened.
#[derive(Debug)]
pub struct Journal {
    shared: Arc<Shared>,
    /// The number of the last record.
    last: u64,
    half: usize,
    /// The records in the current half that no checkpoint has been given yet. The next record
    /// follows them.
    fresh: Range<usize>,
    /// The latest checkpoint, which runs after all earlier ones.
    checkpointing: Option<JoinHandle<Result<(), redb::Error>>>,
    /// See [`Journal::delay_checkpoints`].
    checkpoint_delay: Duration,
    /// Whether commits wait for checkpoints.
    pub(crate) waits: bool,
    /// Set if the disk accepts no writes. The journal is left unchanged, and commits fail with this
    /// error.
    read_only: Option<io::Error>,
    /// Whether a commit or checkpoint has failed, in which case neither half may be overwritten.
    has_failed: bool,
    /// Dropped last, since the database writes when it is closed.
    _files: Files,
}

/// The state shared with the checkpoint thread.
struct Shared {
    database: Database,
    file: DurableFile,
    checkpoint: Checkpoint,
    id: u64,
    /// The size of each half, in bytes.
    size: usize,
    /// Set if a commit is waiting for the checkpoint or soon will be. The checkpoint then skips its
    /// pauses.
    is_urgent: AtomicBool,
}

impl fmt::Debug for Shared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Shared")
            .field("database", &self.database)
            .finish_non_exhaustive()
    }
}

/// Why a database or its journal cannot be used.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum JournalError {
    /// Another process has locked it.
    #[error("it is in use by another process")]
    InUse,
    /// An operating system error.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// It is damaged, or was not written by Thane.
    #[error("{0}")]
    Damaged(String),
}

impl From<DatabaseError> for JournalError {
    fn from(error: DatabaseError) -> Self {
        redb::Error::from(error).into()
    }
}

impl From<redb::Error> for JournalError {
    /// Only invalid contents count as damage. Other errors may be temporary.
    fn from(error: redb::Error) -> Self {
        match error {
            redb::Error::DatabaseAlreadyOpen | redb::Error::LockProtocolMismatch => Self::InUse,
            redb::Error::Io(error) => match error.kind() {
                io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof => {
                    Self::Damaged(error.to_string())
                }
                _ => Self::Io(error),
            },
            redb::Error::PreviousIo
            | redb::Error::DatabaseClosed
            | redb::Error::Backend(_)
            | redb::Error::Unsupported
            | redb::Error::LockPoisoned(_) => Self::Io(io::Error::other(error.to_string())),
            other => Self::Damaged(other.to_string()),
        }
    }
}

fn failed(error: BackendError) -> redb::Error {
    redb::Error::Io(io_error(error))
}

/// Clones an I/O error for another caller.
fn again(error: &io::Error) -> io::Error {
    match error.raw_os_error() {
        Some(code) => io::Error::from_raw_os_error(code),
        None => io::Error::new(error.kind(), error.to_string()),
    }
}

/// Catches panics in the database, which does not validate all of its pages.
pub(crate) fn contain<R, E: From<redb::Error>>(
    work: impl FnOnce() -> Result<R, E>,
) -> Result<R, E> {
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|_panic| {
        Err(redb::Error::Corrupted("its pages are inconsistent".to_owned()).into())
    })
}

/// The offset of each half.
fn begin_of(half: usize, size: usize) -> usize {
    BLOCK + half * size
}

impl Shared {
    /// Applies records to the database in one transaction. `last` is the number of the last one.
    fn transact(&self, records: &[&[u8]], last: u64) -> Result<(), redb::Error> {
        let transaction = self.database.begin_write()?;
        (self.checkpoint)(&transaction, records)?;
        transaction.open_table(JOURNAL)?.insert(LAST, last)?;
        transaction.commit()?;
        Ok(())
    }

    /// Reads the record with this number, which must start at `part.start`, and removes it from
    /// `part`.
    fn read_next(&self, part: &mut Range<usize>, number: u64) -> Result<Vec<u8>, redb::Error> {
        let differs = || {
            redb::Error::Corrupted(
                "the data read back from the disk differs from what was written".to_owned(),
            )
        };
        let mut head = [0; HEAD];
        self.file
            .read(part.start as u64, &mut head)
            .map_err(failed)?;
        let head = Head::read(&head, self.id)
            .filter(|head| head.number == number && head.length <= part.len().saturating_sub(HEAD))
            .ok_or_else(differs)?;
        let mut record = vec![0; head.length];
        self.file
            .read((part.start + HEAD) as u64, &mut record)
            .map_err(failed)?;
        part.start += (HEAD + head.length).next_multiple_of(BLOCK);
        if crc32fast::hash(&record) == head.checksum {
            Ok(record)
        } else {
            Err(differs())
        }
    }

    /// Applies the records in a part of the journal. They are read one at a time, because the
    /// allocator would keep a buffer for the whole part long after it was freed.
    fn take(&self, mut part: Range<usize>, last: u64) -> Result<(), redb::Error> {
        let applied = known(&self.database)?.map_or(0, |(_, applied)| applied);
        let mut piece = Vec::new();
        let mut size = 0;
        for number in applied + 1..=last {
            let record = self.read_next(&mut part, number)?;
            size += record.len();
            piece.push(record);
            let is_urgent = self.is_urgent.load(Ordering::Relaxed);
            let limit = if is_urgent {
                URGENT_CHECKPOINT_BYTES
            } else {
                CHECKPOINT_BYTES
            };
            if size > limit || number == last {
                let begun = Instant::now();
                self.transact(&piece.iter().map(Vec::as_slice).collect::<Vec<_>>(), number)?;
                piece = Vec::new();
                size = 0;
                if number < last && !is_urgent {
                    thread::park_timeout(begun.elapsed() * PAUSE_FACTOR);
                }
            }
        }
        Ok(())
    }
}

impl Journal {
    /// Opens or creates the database at this path. The journal is stored next to it with the
    /// extension `journal`, and each of its halves has `half` bytes. Both files are readable only
    /// by their owner. The database caches up to `cache` bytes.
    ///
    /// If the disk accepts no writes, reads still work but commits fail.
    ///
    /// # Errors
    /// If either file cannot be used. Both are then left unchanged.
    pub fn open(
        path: &Path,
        cache: usize,
        half: usize,
        checkpoint: &Checkpoint,
    ) -> Result<Self, JournalError> {
        Self::with(
            Files::open(Arc::new(DiskDirectory::of(path)))?,
            cache,
            half,
            checkpoint,
        )
    }

    /// Like [`Journal::open`], but works with any directory implementation.
    pub(crate) fn with(
        files: Files,
        cache: usize,
        half: usize,
        checkpoint: &Checkpoint,
    ) -> Result<Self, JournalError> {
        let is_empty = files.database.len().map_err(failed)? == 0;
        if is_empty && !files.are_new && files.journal.len().map_err(failed)? > 0 {
            return Err(JournalError::Damaged(
                "it is empty, though its journal is not".to_owned(),
            ));
        }
        let start = |database, journal| {
            contain(|| {
                Shared::start(
                    database,
                    journal,
                    cache,
                    half,
                    Arc::clone(checkpoint),
                    is_empty,
                )
            })
        };
        let open = || {
            // An earlier process may have created or replaced a file, and crashed before the
            // directory was synced.
            files.sync_names()?;
            start(files.database.clone(), files.journal.clone())
        };
        let mut opened = open();
        if matches!(opened, Err(JournalError::Damaged(_))) && is_unfinished(&files)? {
            files.database.set_len(0).map_err(failed)?;
            opened = open();
        }
        let (shared, last, read_only) = match opened {
            // The disk accepts no writes, so replay the journal in memory.
            Err(JournalError::Io(error)) if !is_empty => {
                let in_memory = files
                    .database
                    .detached()
                    .and_then(|database| Ok((database, files.journal.detached()?)));
                let read = in_memory
                    .map_err(JournalError::Io)
                    .and_then(|(database, journal)| start(database, journal));
                let Ok((shared, last)) = read else {
                    return Err(JournalError::Io(error));
                };
                (shared, last, Some(error))
            }
            opened => {
                let (shared, last) = opened?;
                files.clean();
                (shared, last, None)
            }
        };
        let at = begin_of(0, shared.size);
        Ok(Self {
            shared: Arc::new(shared),
            last,
            half: 0,
            fresh: at..at,
            checkpointing: None,
            checkpoint_delay: Duration::ZERO,
            waits: false,
            read_only,
            has_failed: false,
            _files: files,
        })
    }

    /// Postpones each checkpoint by this long, unless commits are about to need the space. This
    /// saves work if records soon become obsolete.
    pub fn delay_checkpoints(&mut self, delay: Duration) {
        self.checkpoint_delay = delay;
    }

    /// The ID that the journal shares with its database, or `None` if it is not durable yet.
    pub(crate) fn id(&self) -> Option<u64> {
        self.read_only.is_none().then_some(self.shared.id)
    }

    /// Makes a record durable. `write` appends it to the buffer.
    ///
    /// # Errors
    /// If the disk fails. All later calls then fail too, so reopen the journal.
    pub fn commit(&mut self, write: impl FnOnce(&mut Vec<u8>)) -> Result<(), redb::Error> {
        self.ensure_writable()?;
        self.unless_failed(|journal| journal.write(write))
    }

    /// Applies a large change straight to the database, without delaying later commits. It takes
    /// effect in order, but until `done` receives the result, a crash may lose it and keep later
    /// records.
    pub fn commit_in_background(
        &mut self,
        change: impl FnOnce(&WriteTransaction) -> Result<(), redb::Error> + Send + 'static,
        done: impl FnOnce(Result<(), redb::Error>) + Send + 'static,
    ) {
        // Switching halves leaves the most room for later commits, but must not wait for the other
        // half.
        let turns = self
            .checkpointing
            .as_ref()
            .is_none_or(JoinHandle::is_finished);
        let prepare = |journal: &mut Self| if turns { journal.wait() } else { Ok(()) };
        if let Err(error) = self
            .ensure_writable()
            .and_then(|()| self.unless_failed(prepare))
        {
            return done(Err(error));
        }
        let finish = move |shared: &Shared, checkpointed: Result<(), redb::Error>| {
            let result = checkpointed.and_then(|()| {
                let transaction = shared.database.begin_write()?;
                change(&transaction)?;
                Ok(transaction.commit()?)
            });
            let outcome = if result.is_ok() {
                Ok(())
            } else {
                Err(redb::Error::PreviousIo)
            };
            done(result);
            outcome
        };
        // The new checkpoint runs after the current one.
        self.hurry();
        // If the thread cannot start, `done` is dropped, and all later commits fail.
        _ = self.unless_failed(|journal| {
            if turns {
                journal.turn(finish)
            } else {
                journal.spawn_checkpoint(finish)
            }
        });
        self.hurry();
    }

    fn ensure_writable(&self) -> Result<(), redb::Error> {
        self.read_only
            .as_ref()
            .map_or(Ok(()), |error| Err(redb::Error::Io(again(error))))
    }

    fn unless_failed(
        &mut self,
        work: impl FnOnce(&mut Self) -> Result<(), redb::Error>,
    ) -> Result<(), redb::Error> {
        if self.has_failed {
            return Err(redb::Error::PreviousIo);
        }
        let result = contain(|| work(self));
        self.has_failed = result.is_err();
        result
    }

    fn write(&mut self, write: impl FnOnce(&mut Vec<u8>)) -> Result<(), redb::Error> {
        let mut block = Vec::with_capacity(BLOCK);
        block.resize(HEAD, 0);
        write(&mut block);
        if block.len() > self.shared.size || u32::try_from(block.len()).is_err() {
            self.checkpoint()?;
            self.shared.transact(&[&block[HEAD..]], self.last + 1)?;
            self.last += 1;
            return Ok(());
        }
        let length = block.len() - HEAD;
        let checksum = crc32fast::hash(&block[HEAD..]);
        let head = Head {
            number: self.last + 1,
            length,
            checksum,
        };
        block[..HEAD].copy_from_slice(&head.bytes(self.shared.id));
        let size = block.len().next_multiple_of(BLOCK);
        block.reserve_exact(size - block.len());
        block.resize(size, 0);
        let room = begin_of(self.half + 1, self.shared.size) - self.fresh.end;
        if size > room {
            self.turn(|_, checkpointed| checkpointed)?;
        } else if room < self.shared.size / 2 {
            self.hurry();
        }
        self.shared
            .file
            .write_owned(self.fresh.end as u64, &block.into())
            .map_err(failed)?;
        self.shared.file.sync_data().map_err(failed)?;
        self.fresh.end += size;
        self.last += 1;
        Ok(())
    }

    /// Switches to the other half, and starts a checkpoint of this one.
    fn turn(&mut self, finish: impl Finish) -> Result<(), redb::Error> {
        self.wait()?;
        self.shared.is_urgent.store(false, Ordering::Relaxed);
        self.spawn_checkpoint(finish)?;
        self.begin_half(1 - self.half);
        if self.waits { self.wait() } else { Ok(()) }
    }

    fn begin_half(&mut self, half: usize) {
        let begin = begin_of(half, self.shared.size);
        self.half = half;
        self.fresh = begin..begin;
    }

    /// Starts a checkpoint of the fresh records, after any checkpoint that is still running.
    fn spawn_checkpoint(&mut self, finish: impl Finish) -> Result<(), redb::Error> {
        let shared = Arc::clone(&self.shared);
        let last = self.last;
        let part = self.fresh.clone();
        // If the thread cannot start, this journal must keep the handle of the earlier one.
        let (hand_over, earlier) = mpsc::channel();
        let delay = self.checkpoint_delay;
        let run = move || {
            if !shared.is_urgent.load(Ordering::Relaxed) {
                thread::park_timeout(delay);
            }
            let earlier = earlier.recv().map_or(Ok(()), join);
            finish(&shared, earlier.and_then(|()| shared.take(part, last)))
        };
        let thread = thread::Builder::new()
            .name("thane-journal".to_owned())
            .spawn(run)
            .map_err(redb::Error::Io)?;
        if let Some(earlier) = self.checkpointing.replace(thread) {
            _ = hand_over.send(earlier);
        }
        self.fresh.start = self.fresh.end;
        Ok(())
    }

    /// Waits for all checkpoints.
    fn wait(&mut self) -> Result<(), redb::Error> {
        self.hurry();
        self.checkpointing.take().map_or(Ok(()), join)
    }

    /// Makes checkpoints skip their delay and their pauses, until the next switch of halves.
    fn hurry(&self) {
        self.shared.is_urgent.store(true, Ordering::Relaxed);
        self.checkpointing
            .iter()
            .for_each(|checkpoint| checkpoint.thread().unpark());
    }

    /// Applies all committed records to the database.
    fn checkpoint(&mut self) -> Result<(), redb::Error> {
        self.wait()?;
        if !self.fresh.is_empty() {
            self.shared.take(self.fresh.clone(), self.last)?;
        }
        // The next record may skip a number, and a replay reads only consecutive numbers from the
        // start of a half.
        self.begin_half(self.half);
        Ok(())
    }

    /// Returns the database, with all committed records applied.
    ///
    /// # Errors
    /// See [`Journal::commit`].
    pub fn database(&mut self) -> Result<&Database, redb::Error> {
        self.unless_failed(Self::checkpoint)?;
        Ok(&self.shared.database)
    }

    /// Waits for all checkpoints, and writes a closing record if some records are only in the
    /// journal. It takes no number, and stays true after the journal is opened again.
    fn close(&mut self) -> Result<(), redb::Error> {
        self.wait()?;
        if self.has_failed || self.fresh.is_empty() {
            return Ok(());
        }
        let is_full = self.fresh.end == begin_of(self.half + 1, self.shared.size);
        let at = if is_full {
            // The database has all records of the other half by now.
            begin_of(1 - self.half, self.shared.size)
        } else {
            self.fresh.end
        };
        let head = Head {
            number: self.last,
            length: 0,
            checksum: 0,
        };
        let mut block = [0; BLOCK];
        block[..HEAD].copy_from_slice(&head.bytes(self.shared.id ^ CLOSING));
        self.shared.file.write(at as u64, &block).map_err(failed)?;
        self.shared.file.sync_data().map_err(failed)
    }
}

/// Runs on a checkpoint's thread after the checkpoint, and receives its result.
trait Finish:
    FnOnce(&Shared, Result<(), redb::Error>) -> Result<(), redb::Error> + Send + 'static
{
}

impl<F: FnOnce(&Shared, Result<(), redb::Error>) -> Result<(), redb::Error> + Send + 'static> Finish
    for F
{
}

fn join(checkpoint: JoinHandle<Result<(), redb::Error>>) -> Result<(), redb::Error> {
    checkpoint
        .join()
        .unwrap_or_else(|_panic| Err(redb::Error::PreviousIo))
}

impl Drop for Journal {
    /// Waits until no thread uses the files.
    fn drop(&mut self) {
        // Records that were not checkpointed stay in the journal. If this fails, the files are left
        // as after a crash.
        _ = self.close();
    }
}

/// Reads the journal's ID and the last applied record from the database.
fn known(database: &Database) -> Result<Option<(u64, u64)>, redb::Error> {
    let transaction = database.begin_read()?;
    let table = match transaction.open_table(JOURNAL) {
        Ok(table) => table,
        Err(TableError::TableDoesNotExist(_)) => return Ok(None),
        Err(error) => return Err(error.into()),
    };
    let number = |name: &str| Ok::<_, redb::Error>(table.get(name)?.map(|it| it.value()));
    Ok(number(ID)?.zip(number(LAST)?))
}

/// Whether a power loss or a full disk interrupted the creation of the database. In that case,
/// everything except its first page is empty, and it has no journal.
fn is_unfinished(files: &Files) -> Result<bool, JournalError> {
    let length = files.database.len().map_err(failed)?;
    if length > UNFINISHED_MAX || files.journal.len().map_err(failed)? > 0 {
        return Ok(false);
    }
    let mut content = vec![0; length as usize];
    files.database.read(0, &mut content).map_err(failed)?;
    let mark = content.len().min(MARK.len());
    let rest = content.len().min(BLOCK);
    Ok(content[..mark]
        .iter()
        .chain(&content[rest..])
        .all(|byte| *byte == 0))
}

impl Shared {
    /// Opens a database and replays its journal. Also returns the number of the last record.
    fn start(
        database: DurableFile,
        file: DurableFile,
        cache: usize,
        half: usize,
        checkpoint: Checkpoint,
        is_new: bool,
    ) -> Result<(Self, u64), JournalError> {
        // Without this check, reading a damaged page would abort the process.
        let mut builder = Builder::new();
        builder
            .set_cache_size(cache)
            .set_check_integrity_on_open(true);
        let length = database.len().map_err(failed)?;
        let database = builder.create_with_backend(database)?;
        let size = half.next_multiple_of(BLOCK);
        let mut shared = Self {
            database,
            file,
            checkpoint,
            id: 0,
            size,
            is_urgent: AtomicBool::new(false),
        };
        let mut last = 0;
        if let Some((id, taken)) = known(&shared.database)? {
            shared.id = id;
            last = shared.checkpoint_all(taken)?;
            shared.compact_if_sparse(length)?;
        } else if !is_new && shared.has_records()? {
            // A damaged database may fall back to its initial, empty state.
            return Err(JournalError::Damaged(
                "it has no reference to its journal, although the journal contains records"
                    .to_owned(),
            ));
        } else {
            shared.begin()?;
        }
        Ok((shared, last))
    }

    /// Returns the space of deleted rows to the file system, if most of a large file is free.
    fn compact_if_sparse(&mut self, file_bytes: u64) -> Result<(), redb::Error> {
        if file_bytes < COMPACTED_BYTES_MIN {
            return Ok(());
        }
        let transaction = self.database.begin_write()?;
        let stats = transaction.stats()?;
        transaction.abort()?;
        if stats.stored_bytes() + stats.metadata_bytes() < file_bytes / COMPACTED_SHARE {
            self.database.compact(CompactionMode::Balanced)?;
        }
        Ok(())
    }

    /// Whether the journal contains any record with its own ID.
    fn has_records(&self) -> Result<bool, redb::Error> {
        let length = self.file.len().map_err(failed)? as usize;
        let mut content = vec![0; length];
        self.file.read(0, &mut content).map_err(failed)?;
        let mut blocks = content.chunks(BLOCK);
        let id = blocks
            .next()
            .filter(|block| block.starts_with(&MARK))
            .and_then(|block| block.get(12..20)?.try_into().ok());
        Ok(id.is_some_and(|id| {
            blocks.any(|block| Head::read(block, u64::from_le_bytes(id)).is_some())
        }))
    }

    /// Preallocates a new journal.
    fn begin(&mut self) -> Result<(), redb::Error> {
        let mut id = [0; 8];
        getrandom::fill(&mut id)
            .map_err(|error| redb::Error::Io(io::Error::other(error.to_string())))?;
        self.id = u64::from_le_bytes(id);
        let mut first = [0; BLOCK];
        first[..8].copy_from_slice(&MARK);
        first[8..12].copy_from_slice(&VERSION.to_le_bytes());
        first[12..20].copy_from_slice(&id);
        first[20..28].copy_from_slice(&(self.size as u64).to_le_bytes());
        let end = begin_of(2, self.size);
        self.file.set_len(end as u64).map_err(failed)?;
        self.file.write(0, &first).map_err(failed)?;
        let zeros = vec![0; CHECKPOINT_BYTES];
        for at in (BLOCK..end).step_by(CHECKPOINT_BYTES) {
            self.file
                .write(at as u64, &zeros[..CHECKPOINT_BYTES.min(end - at)])
                .map_err(failed)?;
            if (at - BLOCK + CHECKPOINT_BYTES).is_multiple_of(UNSYNCED_BYTES_MAX) {
                self.file.sync_data().map_err(failed)?;
            }
        }
        self.file.sync_data().map_err(failed)?;
        let transaction = self.database.begin_write()?;
        transaction.open_table(JOURNAL)?.insert(ID, self.id)?;
        transaction.open_table(JOURNAL)?.insert(LAST, 0)?;
        transaction.commit()?;
        Ok(())
    }

    /// Replays the records after `last`. Returns the number of the last record.
    fn checkpoint_all(&mut self, last: u64) -> Result<u64, JournalError> {
        let damaged = |problem: &str| Err(JournalError::Damaged(problem.to_owned()));
        let length = self.file.len().map_err(failed)?;
        let mut first = [0; BLOCK];
        if length >= BLOCK as u64 {
            self.file.read(0, &mut first).map_err(failed)?;
        }
        if first[..8] != MARK || first[12..20] != self.id.to_le_bytes() {
            return damaged(
                "its journal, which holds the latest writes, is missing or belongs to a different \
                 database",
            );
        }
        if first[8..12] != VERSION.to_le_bytes() {
            return damaged("its journal was written by a later version");
        }
        let size = u64::from_le_bytes(first[20..28].try_into().unwrap_or_default());
        if !size.is_multiple_of(BLOCK as u64) || size > length || BLOCK as u64 + 2 * size != length
        {
            return damaged("its journal has the wrong length");
        }
        self.size = size as usize;
        let mut halves = vec![0; 2 * self.size];
        self.file.read(BLOCK as u64, &mut halves).map_err(failed)?;
        let new = new_records(&halves, self.id, last)?;
        if !new.is_empty() {
            self.transact(&new, last + new.len() as u64)?;
        }
        let last = last + new.len() as u64;
        // Once glibc has seen a large buffer freed, it keeps twice that much unused memory for each
        // thread. A buffer that shrinks first does not have that effect.
        halves.clear();
        halves.shrink_to(1);
        Ok(last)
    }
}

/// The records in both halves that come after `last`.
fn new_records(halves: &[u8], id: u64, last: u64) -> Result<Vec<&[u8]>, JournalError> {
    let (first, second) = halves.split_at(halves.len() / 2);
    let mut found = [records(first, id), records(second, id)].concat();
    found.retain(|(number, _)| *number > last);
    found.sort_unstable_by_key(|(number, _)| *number);
    if found.first().is_some_and(|(number, _)| *number > last + 1) {
        return Err(JournalError::Damaged(
            "it is older than its journal; restore both files from the same backup".to_owned(),
        ));
    }
    // After a power loss, the last record may be incomplete, but no record can follow it.
    let next = last + found.len() as u64 + 1;
    let is_later = |block: &[u8]| Head::read(block, id).is_some_and(|head| head.number > next);
    let was_complete =
        |block: &[u8]| Head::read(block, id ^ CLOSING).is_some_and(|head| head.number >= next);
    if halves
        .chunks(BLOCK)
        .any(|block| is_later(block) || was_complete(block))
        || found.last().is_some_and(|(number, _)| *number >= next)
    {
        return Err(JournalError::Damaged(format!(
            "its journal is damaged: record {next} is missing"
        )));
    }
    Ok(found.into_iter().map(|(_, record)| record).collect())
}

/// The valid records at the start of a half. Older or incomplete records may follow.
fn records(half: &[u8], id: u64) -> Vec<(u64, &[u8])> {
    let mut at = 0;
    let mut records = Vec::new();
    while let Some(head) = half.get(at..).and_then(|rest| Head::read(rest, id))
        && records
            .last()
            .is_none_or(|(number, _)| number + 1 == head.number)
        && let Some(record) = half.get(at + HEAD..(at + HEAD).saturating_add(head.length))
        && crc32fast::hash(record) == head.checksum
    {
        records.push((head.number, record));
        at += (HEAD + head.length).next_multiple_of(BLOCK);
    }
    records
}

/// The header of a record.
#[derive(Debug, Clone, Copy)]
struct Head {
    number: u64,
    length: usize,
    checksum: u32,
}

impl Head {
    fn bytes(&self, journal: u64) -> [u8; HEAD] {
        let mut bytes = [0; HEAD];
        bytes[..8].copy_from_slice(&journal.to_le_bytes());
        bytes[8..16].copy_from_slice(&self.number.to_le_bytes());
        bytes[16..20].copy_from_slice(&(self.length as u32).to_le_bytes());
        bytes[20..24].copy_from_slice(&self.checksum.to_le_bytes());
        let checksum = crc32fast::hash(&bytes[..24]);
        bytes[24..].copy_from_slice(&checksum.to_le_bytes());
        bytes
    }

    /// Reads a header, if it belongs to this journal.
    fn read(from: &[u8], journal: u64) -> Option<Self> {
        let bytes = from.first_chunk()?;
        let head = Self {
            number: u64::from_le_bytes(bytes[8..16].try_into().ok()?),
            length: u32::from_le_bytes(bytes[16..20].try_into().ok()?) as usize,
            checksum: u32::from_le_bytes(bytes[20..24].try_into().ok()?),
        };
        (*bytes == head.bytes(journal)).then_some(head)
    }
}

#[cfg(test)]
mod tests;
