//! A host's disk: the snapshot and keyring that survive a restart, and write faults.
//!
//! Writes follow the same schedule as in the `thane` crate (`snapshot.rs`): lines are buffered for
//! up to half a second, failed writes are retried with backoff, and a file that grows too long is
//! compacted.
//!
//! A process crash preserves everything that was written. A machine crash loses data that the
//! kernel had not yet flushed, which can leave a partial line or trailing zeros.

use std::collections::VecDeque;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use thane_core::snapshot::{Marks, Record, SnapshotLog};
use thane_core::{Keyring, Node, Output, Time};
use thane_wire::keyring_file;

use crate::rng::SimRng;
use crate::rows::Rows;
use crate::world::{Crash, Ending, Engine, Happening, HostId, Observer, ProcessId, World};

/// How long a line may wait before it is written.
const FLUSH_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum delay between write attempts.
const RETRY_MAX: Duration = Duration::from_secs(30);
/// The age at which the kernel writes dirty pages back. (Linux: `vm.dirty_expire_centisecs`.)
const WRITE_BACK: Duration = Duration::from_secs(30);
/// Upper bound on the free space of a full disk. The last write is truncated at that point.
const LAST_ROOM_BYTES: usize = 40;

/// A disk fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DiskFault {
    /// No space left: one write is cut short, and later ones write nothing.
    Full,
    /// Half of all writes fail, possibly after writing some of their bytes.
    Failing,
}

/// A failed write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct WriteError;

impl From<WriteError> for String {
    fn from(_: WriteError) -> Self {
        "no space left on device".to_owned()
    }
}

/// A host's disk, and the process's writer for it.
#[derive(Debug)]
pub(crate) struct Disk {
    rejoin_after_leave: bool,
    fault: Option<DiskFault>,
    /// The number of faults so far. Only the timer of the latest fault takes effect.
    faults: u64,
    room: usize,
    snapshot: Vec<u8>,
    keyring: Option<Vec<u8>>,
    /// The rows of the built-in layers. They are always written with fsync.
    pub(crate) rows: Rows,
    /// The time of each append that may not be on disk yet, and the snapshot's length after it.
    /// Everything before the first of these appends is on disk.
    unsynced: VecDeque<(Time, usize)>,
    /// The length that is known to be on disk.
    synced: usize,
    rng: SimRng,
    writer: Option<Writer>,
}

/// The running process's view of its files.
#[derive(Debug)]
struct Writer {
    log: SnapshotLog,
    /// The length of the file, excluding the remains of a failed write.
    bytes: usize,
    marks: Marks,
    skipped_version: u64,
    ledger_version: u64,
    trouble: Option<Duration>,
    retry_at: Time,
    last_flush: Option<Time>,
    /// When the next flush is scheduled.
    due: Option<Time>,
}

impl Disk {
    fn new(rejoin_after_leave: bool, rng: SimRng) -> Self {
        Self {
            rejoin_after_leave,
            fault: None,
            faults: 0,
            room: 0,
            snapshot: Vec::new(),
            keyring: None,
            rows: Rows::default(),
            unsynced: VecDeque::new(),
            synced: 0,
            rng,
            writer: None,
        }
    }

    /// Attempts to write this many bytes. On failure, returns how many were written.
    fn takes(&mut self, bytes: usize) -> Result<(), (usize, WriteError)> {
        match self.fault {
            None => Ok(()),
            Some(DiskFault::Full) if bytes <= self.room => {
                self.room -= bytes;
                Ok(())
            }
            Some(DiskFault::Full) => Err((std::mem::take(&mut self.room), WriteError)),
            Some(DiskFault::Failing) if self.rng.chance(0.5) => Ok(()),
            Some(DiskFault::Failing) => Err((self.rng.between(0, bytes), WriteError)),
        }
    }

    /// Appends the buffered lines, or replaces the whole file. Returns false on failure.
    fn flush(&mut self, now: Time) -> bool {
        let Some(mut writer) = self.writer.take() else {
            return true;
        };
        writer.last_flush = Some(now);
        let done = if writer.log.must_compact() {
            self.compact(&mut writer)
        } else {
            self.append(&mut writer, now)
        };
        if done.is_ok() {
            writer.trouble = None;
            if writer.log.wants_compaction() {
                // A failed compaction only wastes space.
                _ = self.compact(&mut writer);
            }
        } else {
            let pause = writer
                .trouble
                .map_or(FLUSH_INTERVAL, |pause| (pause * 2).min(RETRY_MAX));
            writer.trouble = Some(pause);
            writer.retry_at = now + pause;
        }
        self.writer = Some(writer);
        done.is_ok()
    }

    fn append(&mut self, writer: &mut Writer, now: Time) -> Result<(), WriteError> {
        // Remove the remains of a failed write, so that the next line is not appended to them.
        self.snapshot.truncate(writer.bytes);
        let text = writer.log.to_append().to_vec();
        if let Err((part, error)) = self.takes(text.len()) {
            self.snapshot.extend_from_slice(&text[..part]);
            return Err(error);
        }
        self.snapshot.extend_from_slice(&text);
        writer.bytes = self.snapshot.len();
        writer.log.appended();
        self.unsynced.push_back((now, writer.bytes));
        self.write_back(now);
        Ok(())
    }

    /// Makes durable what the operating system has written back on its own by `now`.
    fn write_back(&mut self, now: Time) {
        while let Some(&(since, bytes)) = self.unsynced.front()
            && now.since(since) >= WRITE_BACK
        {
            self.synced = bytes;
            self.unsynced.pop_front();
        }
    }

    fn compact(&mut self, writer: &mut Writer) -> Result<(), WriteError> {
        let text = writer.log.compacted();
        self.takes_whole(text.len())?;
        writer.bytes = text.len();
        writer.log.replaced(text.len() as u64);
        self.snapshot = text;
        self.sync();
        Ok(())
    }

    fn sync(&mut self) {
        self.unsynced.clear();
        self.synced = self.snapshot.len();
    }

    /// Drops the data that a machine crash loses. Returns whether there was any.
    fn lose_unsynced(&mut self, now: Time) -> bool {
        self.write_back(now);
        self.unsynced.clear();
        let length = self.snapshot.len();
        let survived = self.rng.between(self.synced.min(length), length);
        self.snapshot.truncate(survived);
        if survived < length && self.rng.chance(0.2) {
            // The file's new length reached the disk, but its contents did not.
            self.snapshot.resize(length, 0);
        }
        self.synced = self.snapshot.len();
        survived < length
    }

    fn empty(&mut self) {
        self.snapshot.clear();
        self.keyring = None;
        self.rows.clear();
        self.sync();
    }

    /// Reads the snapshot as a starting process does, and opens it for writing.
    fn open(&mut self, name: &str) -> thane_core::snapshot::Restored {
        let found = SnapshotLog::replay(&self.snapshot, self.rejoin_after_leave);
        self.snapshot.truncate(found.whole_bytes);
        self.synced = self.synced.min(found.whole_bytes);
        self.unsynced.retain_mut(|(_, bytes)| {
            *bytes = (*bytes).min(found.whole_bytes);
            *bytes > 0
        });
        let restored = found.log.restored_with_self(name);
        self.writer = Some(Writer {
            log: found.log,
            bytes: found.whole_bytes,
            marks: Marks::default(),
            skipped_version: 0,
            ledger_version: 0,
            trouble: None,
            retry_at: Time::ZERO,
            last_flush: None,
            due: None,
        });
        restored
    }

    fn keyring(&self) -> Option<Keyring> {
        keyring_file::parse(self.keyring.as_deref()?).ok()
    }

    fn write_keyring(&mut self, keyring: &Keyring) -> Result<(), WriteError> {
        let text = keyring_file::encode(keyring).into_bytes();
        // The new file is written next to the old file and then renamed, so the write is atomic.
        self.takes_whole(text.len())?;
        self.keyring = Some(text);
        Ok(())
    }

    pub(crate) fn takes_whole(&mut self, bytes: usize) -> Result<(), WriteError> {
        self.takes(bytes).map_err(|(_, error)| error)
    }
}

impl<O: Observer> World<O> {
    /// Adds a disk on which the host's processes persist a snapshot and their keyring. Only
    /// [`World::restart`] passes these files to the next process.
    pub fn add_disk(&mut self, host: HostId, rejoin_after_leave: bool) {
        let rng = SimRng::new(self.seed, "disk", u64::from(host.0));
        let it = &mut self.hosts[host];
        it.disk = Some(Box::new(Disk::new(rejoin_after_leave, rng)));
        it.config.persist_keyring = true;
    }

    /// Starts a process with the previous process's files. It loads the keyring file and rejoins
    /// the members in the snapshot. Equivalent to [`World::start`] if the host has no disk or the
    /// disk is empty.
    ///
    /// # Panics
    /// If a process is already running on the host.
    pub fn restart(&mut self, host: HostId) -> ProcessId {
        let on_disk = self.hosts[host].disk.as_ref();
        if on_disk.is_some_and(|disk| !disk.snapshot.is_empty() || disk.keyring.is_some()) {
            self.tally.restores += 1;
        }
        self.engine().start_process(host)
    }

    /// Injects a disk fault for `span`. A later call replaces an earlier call. Has no effect on a
    /// host without a disk.
    pub fn break_disk(&mut self, host: HostId, fault: DiskFault, span: Duration) {
        let Some(disk) = &mut self.hosts[host].disk else {
            return;
        };
        disk.faults += 1;
        disk.fault = Some(fault);
        disk.room = disk.rng.below(LAST_ROOM_BYTES);
        let number = disk.faults;
        self.tally.disk_faults += 1;
        self.schedule_in(span, Happening::DiskRepaired { host, number });
    }

    /// The current contents of the snapshot file on a host's disk.
    pub fn snapshot(&self, host: HostId) -> Option<&[u8]> {
        self.hosts[host]
            .disk
            .as_ref()
            .map(|disk| disk.snapshot.as_slice())
    }
}

impl Engine<'_> {
    pub(crate) fn disk_repaired(&mut self, host: HostId, number: u64) {
        if let Some(disk) = self.hosts[host]
            .disk
            .as_mut()
            .filter(|disk| disk.faults == number)
        {
            disk.fault = None;
        }
    }

    /// Erases a host's files, so that the next process starts without state.
    pub(crate) fn empty_disk(&mut self, host: HostId) {
        if let Some(disk) = &mut self.hosts[host].disk {
            disk.empty();
        }
    }

    /// The keys in the host's keyring file, if it has one.
    pub(crate) fn keys_on_disk(&self, host: HostId) -> Option<Keyring> {
        self.hosts[host]
            .disk
            .as_ref()
            .and_then(|disk| disk.keyring())
    }

    /// Loads the snapshot into a new node, before its first input.
    pub(crate) fn read_disk(&mut self, host: HostId, node: &mut Node, now: Time) {
        let it = &mut self.hosts[host];
        if let Some(disk) = &mut it.disk {
            let restored = disk.open(&it.config.name);
            node.restore(now, restored);
            if let Some(text) = disk.writer.as_ref().and_then(|it| it.log.ledger_text()) {
                let input = thane_core::Input::RestoreEventLedger { text };
                node.handle(now, input);
            }
        }
    }

    /// Records the parts of an output that must be persisted.
    pub(crate) fn note_on_disk(&mut self, process: ProcessId, output: &Output) {
        let Some(disk) = &mut self.hosts[process.host].disk else {
            return;
        };
        match output {
            Output::Event(event) => {
                if let (Some(writer), Some(record)) = (&mut disk.writer, Record::of(event)) {
                    writer.log.record(record);
                }
            }
            Output::PersistKeyring { token, keyring } => {
                let result = disk.write_keyring(keyring);
                self.tally.disk_errors += u64::from(result.is_err());
                let took = self
                    .rng
                    .span(Duration::from_micros(100), Duration::from_millis(20));
                self.schedule_in(
                    took,
                    Happening::KeyringWritten {
                        process,
                        token: *token,
                        result,
                    },
                );
            }
            _ => {}
        }
    }

    /// Records the node's progress marks after an input.
    pub(crate) fn catch_up_on_disk(&mut self, process: ProcessId, node: &Node) {
        let Some(disk) = &mut self.hosts[process.host].disk else {
            return;
        };
        let Some(writer) = &mut disk.writer else {
            return;
        };
        let (entries, version) = node.event_ledger_since(writer.ledger_version);
        writer.log.record_ledger(entries);
        writer.ledger_version = version;
        let marks = node.marks();
        if marks != writer.marks {
            writer.log.record(Record::Marks(marks));
            writer.marks = marks;
        }
        let skipped_version = node.skipped_events_version();
        if skipped_version != writer.skipped_version {
            writer.log.record_skipped(&node.skipped_events());
            writer.skipped_version = skipped_version;
        }
        self.schedule_flush(process);
    }

    fn schedule_flush(&mut self, process: ProcessId) {
        let now = self.now;
        let disk = self.hosts[process.host].disk.as_mut();
        let Some(writer) = disk.and_then(|disk| disk.writer.as_mut()) else {
            return;
        };
        if writer.due.is_some() || !writer.log.is_dirty() {
            return;
        }
        let due = writer
            .last_flush
            .map_or(now, |last| last + FLUSH_INTERVAL)
            .max(now);
        let due = if writer.trouble.is_some() {
            due.max(writer.retry_at)
        } else {
            due
        };
        writer.due = Some(due);
        self.schedule(due, Happening::Flush { process, due });
    }

    /// Writes the buffered lines. A paused process writes nothing.
    pub(crate) fn flush(&mut self, process: ProcessId, due: Time) {
        if !self.is_current(process) {
            return;
        }
        let it = &mut self.hosts[process.host];
        let paused_until = it.paused_until;
        let Some(disk) = &mut it.disk else { return };
        let Some(writer) = disk
            .writer
            .as_mut()
            .filter(|writer| writer.due == Some(due))
        else {
            return;
        };
        if let Some(until) = paused_until {
            writer.due = Some(until);
            self.schedule(
                until,
                Happening::Flush {
                    process,
                    due: until,
                },
            );
            return;
        }
        writer.due = None;
        self.tally.disk_writes += 1;
        if !disk.flush(self.now) {
            self.tally.disk_errors += 1;
        }
        self.schedule_flush(process);
    }

    /// Records the start of a leave, and syncs it to disk immediately.
    pub(crate) fn leave_on_disk(&mut self, host: HostId) {
        let now = self.now;
        let Some(disk) = &mut self.hosts[host].disk else {
            return;
        };
        if let Some(writer) = &mut disk.writer {
            writer.log.record(Record::Leave);
            if disk.flush(now) {
                disk.sync();
            }
        }
    }

    /// Determines what remains on the disk after the process exits.
    pub(crate) fn close_disk(&mut self, host: HostId, ending: Ending) {
        let now = self.now;
        let Some(disk) = &mut self.hosts[host].disk else {
            return;
        };
        match ending {
            Ending::Left | Ending::Stopped => {
                if disk.flush(now) {
                    disk.sync();
                }
            }
            Ending::Crashed(Crash::Process) => {}
            Ending::Crashed(Crash::Machine) => {
                let torn = disk.lose_unsynced(now);
                self.tally.snapshots_torn += u64::from(torn);
            }
        }
        disk.writer = None;
    }
}
