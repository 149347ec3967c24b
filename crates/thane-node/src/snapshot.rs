//! The snapshot file, which is read at startup and appended to while the node runs.
//!
//! A dedicated thread does the writing. The driver sends it records through a bounded queue and
//! never blocks. When the queue is full, records are counted and dropped, and the full state is
//! sent as soon as there is space. If the disk is full or the file is unwritable, one error is
//! logged, and the unwritten data is buffered up to a limit and retried.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use thane_core::snapshot::{
    LedgerEntry, Marks, Peer, Record, Restored, SeenEvent, SnapshotLog, is_snapshot,
};
use thane_core::{Event, Measure, Measurements};
use thane_wire::CollectExt;
use tokio::sync::oneshot;

use crate::Backoff;
use crate::blocking::Background;
use crate::error::{StartError, file_error};
use crate::files::{self, Claim, foreign};
use crate::sync::lock;

/// Maximum number of records queued for the disk. Additional records are dropped, and the full
/// state is sent later.
const RECORDS_MAX: usize = 2048;
/// Maximum time that a line is buffered before it is written. (Serf: `snapshot.go`,
/// `flushInterval`, but without a timer.)
const FLUSH_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum backoff between attempts to write to a failing disk. (Serf: `snapshot.go`,
/// `snapshotErrorRecoveryInterval`.)
const RETRY_MAX: Duration = Duration::from_secs(30);
/// Maximum size of a snapshot. A larger file must be something else.
const FILE_BYTES_MAX: u64 = 256 << 20;
/// Advice for when the file is not a snapshot.
const OWN_FILE: &str = "give the snapshot its own file, which is created if it does not exist";
/// Maximum time that shutdown waits for the disk.
const FINISH_MAX: Duration = Duration::from_secs(5);
/// The time after a start at which the members of the previous run are expected to be in the member
/// list.
const REJOIN_TIME: Duration = Duration::from_secs(30);

/// A file that has been opened and read.
#[derive(Debug)]
pub(crate) struct Opened {
    path: PathBuf,
    file: File,
    is_writable: bool,
    log: SnapshotLog,
    /// The length of the file, which ends with a complete line.
    bytes: u64,
    claim: Claim,
}

/// Opens or creates the file, and reads it. A file that is not a snapshot, or that another node is
/// using, is rejected and left unchanged.
///
/// A truncated last line is removed. If the file is missing but an interrupted compaction left its
/// replacement behind, the replacement is used.
pub(crate) fn open(path: PathBuf, rejoin_after_leave: bool) -> Result<Opened, StartError> {
    let mut opened = open_with(path, rejoin_after_leave, &appending())?;
    opened.is_writable = true;
    Ok(opened)
}

/// Like [`open`], for a file that cannot be written. It still tells the node which members it misses.
pub(crate) fn open_read_only(
    path: PathBuf,
    rejoin_after_leave: bool,
) -> Result<Opened, StartError> {
    open_with(path, rejoin_after_leave, OpenOptions::new().read(true))
}

fn appending() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.read(true).append(true).create(true);
    files::set_mode(&mut options, 0o644);
    options
}

#[expect(
    clippy::needless_pass_by_value,
    reason = "the thread that runs this function must own its arguments"
)]
fn open_with(
    path: PathBuf,
    rejoin_after_leave: bool,
    options: &OpenOptions,
) -> Result<Opened, StartError> {
    let wrong = |problem: String| StartError::Snapshot {
        path: path.clone(),
        problem,
    };
    let failed =
        |error: &io::Error| wrong(format!("open {}: {}", path.display(), file_error(error)));
    // Compaction must not replace a link with a file.
    let target = files::target(&path);
    if fs::metadata(&target).is_ok_and(|found| !found.is_file() && !found.is_dir()) {
        // Opening a pipe could block forever.
        return Err(wrong(format!(
            "{} is not a regular file; {OWN_FILE}",
            path.display()
        )));
    }
    let claim = Claim::take(&path).map_err(|taken| wrong(taken.to_string()))?;
    let compact = files::with_suffix(&target, ".compact");
    if matches!(target.try_exists(), Ok(false))
        && fs::read(&compact).is_ok_and(|found| is_snapshot(&found))
    {
        files::rename(&compact, &target).map_err(|error| failed(&error))?;
        tracing::warn!(target: "thane::serf", kind = "snapshot_recovered", "the snapshot {} is missing; using {}, left by an interrupted compaction", path.display(), compact.display());
    }
    let mut file = options.open(&target).map_err(|error| failed(&error))?;
    let size = file.metadata().map_err(|error| failed(&error))?.len();
    if size > FILE_BYTES_MAX {
        return Err(wrong(format!(
            "{} has {size} bytes, too many for a snapshot, and was left unchanged; {OWN_FILE}",
            path.display()
        )));
    }
    let mut content = Vec::new();
    // The file may have grown since the size check, so bound the read.
    (&mut file)
        .take(FILE_BYTES_MAX)
        .read_to_end(&mut content)
        .map_err(|error| failed(&error))?;
    if !is_snapshot(&content) {
        return Err(wrong(format!(
            "{} is not a snapshot but {}, and was left unchanged; {OWN_FILE}",
            path.display(),
            foreign::kind_of(&content)
        )));
    }
    let found = SnapshotLog::replay(&content, rejoin_after_leave);
    warn_of(&path, &found);
    if found.ignored_leave {
        tracing::info!(target: "thane::serf", kind = "snapshot_leave", "Ignoring previous leave in snapshot");
    }
    let bytes = found.whole_bytes as u64;
    if bytes < size {
        // If the file is read-only, the first append tries again.
        _ = file.set_len(bytes);
    }
    Ok(Opened {
        path: target,
        file,
        is_writable: false,
        log: found.log,
        bytes,
        claim,
    })
}

fn warn_of(path: &Path, found: &thane_core::snapshot::Found) {
    for line in &found.skipped {
        tracing::warn!(target: "thane::serf", kind = "snapshot_line", "skipping line {} of the snapshot {}: {}", line.number, path.display(), line.error);
    }
    let more = found.skipped_count.saturating_sub(found.skipped.len());
    if more > 0 {
        tracing::warn!(target: "thane::serf", kind = "snapshot_line", "skipping {more} more lines of the snapshot {}", path.display());
    }
    for line in &found.absurd {
        tracing::warn!(target: "thane::serf", kind = "snapshot_line", "the snapshot {} contains the implausible line {line:?}, which is ignored", path.display());
    }
}

impl Opened {
    /// The state to restore for the node with this name.
    pub(crate) fn restored(&self, own_name: &str) -> Restored {
        self.log.restored_with_self(own_name)
    }

    /// The record of the user events that the previous run has received, if there is one.
    pub(crate) fn ledger_text(&self) -> Option<String> {
        self.log.ledger_text()
    }

    /// Starts the writer thread.
    pub(crate) fn start(self) -> Result<SnapshotWriter, StartError> {
        let (records, received) = sync_channel(RECORDS_MAX);
        let (done, finished) = oneshot::channel();
        let path = self.path.clone();
        let measured = Measured::default();
        let previous = PreviousRun {
            members: self.log.restored("").alive,
            until: tokio::time::Instant::now() + REJOIN_TIME,
        };
        let writer = Writer {
            path: self.path,
            file: self.file,
            is_writable: self.is_writable,
            log: self.log,
            bytes: self.bytes,
            backoff: Backoff::new(FLUSH_INTERVAL, RETRY_MAX),
            retry_at: None,
            compact_after: None,
            unwritable_logged: 0,
            measured: Arc::clone(&measured),
            _claim: self.claim,
        };
        let body = move || {
            writer.run(&received);
            // The receiver is gone if the runtime has shut down.
            _ = done.send(());
        };
        let thread = std::thread::Builder::new()
            .name("thane-snapshot".to_owned())
            .spawn(body)
            .map_err(|error| StartError::Snapshot {
                path,
                problem: format!("cannot start the writer thread: {error}"),
            })?;
        Ok(SnapshotWriter {
            records,
            thread: thread.into(),
            finished,
            marks: Marks::default(),
            skipped_version: 0,
            ledger_version: 0,
            given_up: 0,
            lost: 0,
            left: false,
            behind: None,
            previous: Some(previous),
            measured,
        })
    }
}

/// What the driver sends to the writer thread.
#[derive(Debug, PartialEq, Eq)]
enum Change {
    Record(Record),
    Skipped(Vec<SeenEvent>),
    Ledger(Vec<LedgerEntry>),
}

impl From<Record> for Change {
    fn from(record: Record) -> Self {
        Self::Record(record)
    }
}

/// The driver's handle to the writer thread.
#[derive(Debug)]
pub(crate) struct SnapshotWriter {
    records: SyncSender<Change>,
    /// Dropped after `records`, which makes it exit.
    thread: Background,
    finished: oneshot::Receiver<()>,
    /// The marks most recently sent to the thread.
    marks: Marks,
    /// The version of the skipped events most recently sent to the thread.
    skipped_version: u64,
    /// The same for the event ledger.
    ledger_version: u64,
    /// The number of lost members that the node had given up on at the last check.
    given_up: u64,
    lost: u64,
    left: bool,
    /// When records were first dropped, if the full state has not been sent since.
    behind: Option<Instant>,
    previous: Option<PreviousRun>,
    measured: Measured,
}

/// The members that the file listed as alive at the start. No event reports those that departed
/// while this node was down, so they would accumulate with every restart.
#[derive(Debug)]
struct PreviousRun {
    members: Vec<Peer>,
    /// After this time, the members that have not been found are recorded as lost, of which the
    /// file keeps a limited number.
    until: tokio::time::Instant,
}

impl SnapshotWriter {
    /// Records an event.
    pub(crate) fn event(&mut self, event: &Event) {
        if let Some(record) = Record::of(event) {
            self.hand_over(record);
        }
    }

    /// Records the node's progress, and resends the full state if records were dropped.
    pub(crate) fn catch_up(&mut self, core: &thane_core::Node) {
        let (entries, version) = core.event_ledger_since(self.ledger_version);
        if !entries.is_empty() && self.hand_over(Change::Ledger(entries)) {
            self.ledger_version = version;
        }
        let marks = core.marks();
        if marks != self.marks && self.hand_over(Record::Marks(marks)) {
            self.marks = marks;
        }
        let skipped_version = core.skipped_events_version();
        if skipped_version != self.skipped_version {
            self.skipped_version = skipped_version;
            self.hand_over(Change::Skipped(core.skipped_events()));
        }
        let given_up = core.counters().lost_given_up;
        if given_up != self.given_up {
            // Lost members are not in the member list, so giving up on them produces no events.
            self.given_up = given_up;
            self.hand_over(Record::Everything(core.to_restore()));
        }
        // A node that is still alone needs all of these members to rejoin.
        let is_due = |previous: &mut PreviousRun| {
            previous.until <= tokio::time::Instant::now() && core.members().nth(1).is_some()
        };
        if let Some(PreviousRun { members, .. }) = self.previous.take_if(is_due) {
            let mut state = core.to_restore();
            state.alive.retain(|peer| core.member(&peer.name).is_some());
            let failed = state.failed.iter().map(|peer| &peer.name).collect_set();
            let is_missing = |peer: &Peer| {
                core.member(&peer.name).is_none()
                    && !failed.contains(&peer.name)
                    && state.alive.iter().all(|it| it.addr != peer.addr)
            };
            state.lost.extend(members.into_iter().filter(is_missing));
            self.hand_over(Record::Everything(state));
        }
        if self
            .behind
            .is_some_and(|since| since.elapsed() >= FLUSH_INTERVAL)
        {
            self.behind = None;
            if self.hand_over(Record::Everything(core.to_restore())) && self.left {
                self.hand_over(Record::Leave);
            }
        }
    }

    /// Records that the node is leaving.
    pub(crate) fn leave(&mut self) {
        self.left = true;
        self.hand_over(Record::Leave);
    }

    /// The number of records that were dropped because the disk was slow.
    pub(crate) fn lost(&self) -> u64 {
        self.lost
    }

    /// Takes the write timings collected since the last call. Collection starts with the first
    /// call.
    pub(crate) fn take_measurements(&self) -> Measurements {
        let mut measured = lock(&self.measured);
        std::mem::take(measured.get_or_insert_default())
    }

    fn hand_over(&mut self, change: impl Into<Change>) -> bool {
        // The thread can exit only through a bug in Thane. The node keeps running without it.
        let is_sent = self.records.try_send(change.into()).is_ok();
        if !is_sent {
            self.lost += 1;
            self.behind.get_or_insert_with(Instant::now);
        }
        is_sent
    }

    /// Waits until everything is on disk, within a time limit.
    pub(crate) async fn finish(self) {
        drop(self.records);
        drop(self.thread);
        if tokio::time::timeout(FINISH_MAX, self.finished)
            .await
            .is_err()
        {
            tracing::error!(target: "thane::serf", kind = "snapshot_error", "the snapshot was not flushed to disk within {FINISH_MAX:?}; its last lines may be \
                 missing");
        }
    }
}

/// The thread's measurements; `None` until the first request.
type Measured = Arc<Mutex<Option<Measurements>>>;

/// The state of the writer thread.
struct Writer {
    path: PathBuf,
    file: File,
    is_writable: bool,
    log: SnapshotLog,
    /// The length of the file, excluding the remains of a failed write.
    bytes: u64,
    backoff: Backoff,
    /// The time of the next attempt, while writes are failing.
    retry_at: Option<Instant>,
    /// The earliest time to retry a failed compaction.
    compact_after: Option<Instant>,
    unwritable_logged: u64,
    measured: Measured,
    /// Held for as long as this thread may write.
    _claim: Claim,
}

impl Writer {
    fn run(mut self, records: &Receiver<Change>) {
        let mut last_flush = None;
        loop {
            let next = match self.flush_due(last_flush) {
                None => records
                    .recv()
                    .map_err(|_gone| RecvTimeoutError::Disconnected),
                Some(at) => records.recv_timeout(at.saturating_duration_since(Instant::now())),
            };
            match next {
                Ok(change) => {
                    let is_leave = change == Change::Record(Record::Leave);
                    match change {
                        Change::Record(record) => self.log.record(record),
                        Change::Skipped(events) => self.log.record_skipped(&events),
                        Change::Ledger(entries) => self.log.record_ledger(entries),
                    }
                    self.log_unwritable();
                    if is_leave {
                        self.flush();
                        self.sync();
                        last_flush = Some(Instant::now());
                    }
                    if self
                        .flush_due(last_flush)
                        .is_none_or(|at| at > Instant::now())
                    {
                        continue;
                    }
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => break,
            }
            self.flush();
            last_flush = Some(Instant::now());
        }
        self.retry_at = None;
        self.flush();
        self.sync();
    }

    /// When the next flush is due: half a second after the last one, or later during backoff.
    /// `None` if nothing is buffered.
    fn flush_due(&self, last: Option<Instant>) -> Option<Instant> {
        if !self.log.is_dirty() {
            return None;
        }
        let due = last.map_or_else(Instant::now, |last| last + FLUSH_INTERVAL);
        Some(self.retry_at.map_or(due, |at| at.max(due)))
    }

    /// Appends the buffered lines. Rewrites the whole file if it has grown too long or is missing,
    /// or if too much is buffered.
    fn flush(&mut self) {
        if self.retry_at.is_some_and(|at| at > Instant::now()) {
            return;
        }
        let is_gone = matches!(self.path.try_exists(), Ok(false));
        let result = if is_gone || self.log.must_compact() {
            self.compact()
        } else {
            self.append()
        };
        match result {
            Ok(()) => {
                self.shorten();
                if self.retry_at.take().is_some() {
                    tracing::info!(target: "thane::serf", kind = "snapshot_recovered", "the snapshot {} is writable again", self.path.display());
                }
            }
            Err(error) => self.failed(&error),
        }
    }

    /// Records the duration of a write.
    fn measure(&self, measure: Measure, begun: Instant) {
        let mut measured = lock(&self.measured);
        if let Some(measurements) = &mut *measured {
            measurements.add_time(measure, begun.elapsed());
        }
    }

    fn append(&mut self) -> io::Result<()> {
        let begun = Instant::now();
        if !self.is_writable {
            self.file = appending().open(&self.path)?;
            self.is_writable = true;
        }
        let length = self.file.metadata()?.len();
        if length > self.bytes {
            // Remove the remains of a failed write, so that they do not corrupt the next line.
            self.file.set_len(self.bytes)?;
        }
        // Another process may have truncated the file.
        self.bytes = self.bytes.min(length);
        let text = self.log.to_append();
        self.file.write_all(text)?;
        self.bytes += text.len() as u64;
        self.log.appended();
        self.measure(Measure::SnapshotAppend, begun);
        Ok(())
    }

    /// Compacts the file if it has grown too long. A failure only costs disk space, and is retried
    /// later.
    fn shorten(&mut self) {
        let may = self
            .compact_after
            .is_none_or(|after| after <= Instant::now());
        if !may || !self.log.wants_compaction() {
            return;
        }
        match self.compact() {
            Ok(()) => {
                if self.compact_after.take().is_some() {
                    tracing::info!(target: "thane::serf", kind = "snapshot_recovered", "the snapshot {} can be compacted again", self.path.display());
                }
            }
            Err(error) => {
                if self.compact_after.is_none() {
                    tracing::error!(target: "thane::serf", kind = "snapshot_error", "the snapshot {} cannot be compacted: {}; it will keep growing. Make sure \
                         that its directory is writable", self.path.display(), file_error(&error));
                }
                self.compact_after = Some(Instant::now() + RETRY_MAX);
            }
        }
    }

    /// Replaces the file with a compacted one. On failure, the existing file stays in use.
    fn compact(&mut self) -> io::Result<()> {
        let begun = Instant::now();
        let text = self.log.compacted();
        let temporary = files::with_suffix(&self.path, ".compact");
        if fs::read(&temporary).is_ok_and(|found| !is_snapshot(&found)) {
            let problem = format!(
                "{} is in the way and is not a snapshot; move or delete it",
                temporary.display()
            );
            return Err(io::Error::other(problem));
        }
        files::write_temporary(&temporary, &self.path, &text, 0o644)?;
        let file = OpenOptions::new()
            .read(true)
            .append(true)
            .open(&temporary)?;
        files::rename(&temporary, &self.path)?;
        self.file = file;
        self.bytes = text.len() as u64;
        self.log.replaced(self.bytes);
        self.measure(Measure::SnapshotCompact, begun);
        Ok(())
    }

    fn failed(&mut self, error: &io::Error) {
        if self.retry_at.is_none() {
            self.backoff.reset();
            tracing::error!(target: "thane::serf", kind = "snapshot_error", "the snapshot {} cannot be written: {}; free some disk space, or make the file and \
                 its directory writable. The node keeps running and will retry; if it stops before \
                 a write succeeds, it may not rejoin its cluster automatically, and may deliver \
                 events again", self.path.display(), file_error(error));
        }
        self.retry_at = Some(Instant::now() + self.backoff.advance());
    }

    fn sync(&mut self) {
        if let Err(error) = self.file.sync_all() {
            self.failed(&error);
        }
    }

    fn log_unwritable(&mut self) {
        let count = self.log.unwritable();
        if count > 0 && self.unwritable_logged == 0 {
            tracing::warn!(target: "thane::serf", kind = "snapshot_name", "a member was omitted from the snapshot because its name contains a line break; \
                 rename the member");
        }
        self.unwritable_logged = count;
    }
}

#[cfg(test)]
mod tests;
