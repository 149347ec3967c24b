//! Stable storage: one database and one writer thread for all groups of a voter, with group commit.
//! Writes that arrive while the disk is busy share the next flush.

mod snapshot_keys;

use std::collections::{BTreeMap, VecDeque, btree_map};
use std::ops::Range;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use redb::{
    Key, ReadTransaction, ReadableDatabase as _, ReadableTable as _, TableDefinition, TableError,
    WriteTransaction,
};
use thane::Host;
use thane::consistent::Pairs;
use thane::sync::lock;
use thane_storage::journal::{Checkpoint, Journal, JournalError};
use thane_wire::DecodeError;
use thane_wire::wire::{Reader, SHORT_MESSAGE_BYTES, Writer};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use crate::disk_error::DiskError;
use crate::forms::decode;
use crate::state_machine::SNAPSHOT;
use crate::types::LogId;

/// The name of the database file in the data directory.
pub(crate) const FILE: &str = thane_storage::VOTER_FILE;
/// The size of the database's cache. It can be small, because voters keep their log in memory.
const CACHE_BYTES: usize = 8 << 20;
/// The size of each half of the journal, which is enough for a few seconds of messages.
const JOURNAL_BYTES: usize = if cfg!(test) { 32 << 10 } else { 16 << 20 };
/// The same size on a test network, where preallocating the journal would take most of a test's
/// time.
const SIMULATED_JOURNAL_BYTES: usize = 256 << 10;
/// Larger snapshots bypass the journal, where they would hold up the log entries behind them.
pub(crate) const JOURNALED_BYTES_MAX: usize = JOURNAL_BYTES / 4;
/// How long a full half of the journal waits for its checkpoint. Under load, most of its entries
/// are purged by then.
const CHECKPOINT_DELAY: Duration = Duration::from_secs(1);
/// Maximum number of writes that share one flush.
const BATCH_MAX: usize = 1024;
/// The window for write latency statistics.
const MINUTE: Duration = Duration::from_secs(60);
/// Maximum number of write latencies retained.
const TIMES_MAX: usize = 1024;

const LOG: TableDefinition<'_, (u32, u64), &[u8]> = TableDefinition::new("log");
const STATE: TableDefinition<'_, (u32, &str), &[u8]> = TableDefinition::new("state");

/// A change to the stored data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Write {
    /// Appends an entry to a group's log.
    Entry {
        group: u32,
        index: u64,
        entry: Bytes,
    },
    /// Removes the entries of a group in `from..until`.
    Remove { group: u32, from: u64, until: u64 },
    /// Sets a value of a group, such as its vote.
    Set {
        group: u32,
        name: &'static str,
        value: Bytes,
    },
    /// Adds the keys to the snapshot that the previous write has set.
    SnapshotKeys { group: u32, pairs: Pairs },
}

impl Write {
    /// The approximate size of its encoding.
    fn size_hint(&self) -> usize {
        SHORT_MESSAGE_BYTES
            + match self {
                Self::Entry { entry: bytes, .. } | Self::Set { value: bytes, .. } => bytes.len(),
                Self::Remove { .. } | Self::SnapshotKeys { .. } => 0,
            }
    }

    const fn bypasses_journal(&self) -> bool {
        matches!(self, Self::SnapshotKeys { .. })
    }
}

/// The full contents of the disk.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(crate) struct Content {
    pub(crate) log: BTreeMap<(u32, u64), Bytes>,
    pub(crate) state: BTreeMap<(u32, String), Bytes>,
    pub(crate) snapshot_keys: BTreeMap<u32, Pairs>,
}

impl Content {
    /// A named row of a group's state.
    pub(crate) fn get(&self, group: u32, name: &str) -> Option<&Bytes> {
        self.state.get(&(group, name.to_owned()))
    }

    /// A row that holds a log ID, or none.
    pub(crate) fn log_id(&self, group: u32, name: &str) -> Result<Option<LogId>, DecodeError> {
        self.get(group, name).map_or(Ok(None), decode)
    }

    /// A group's encoded log entries, by group and index.
    pub(crate) fn entries(&self, group: u32) -> btree_map::Range<'_, (u32, u64), Bytes> {
        self.log.range((group, 0)..(group + 1, 0))
    }

    pub(crate) fn apply(&mut self, write: &Write) {
        match write {
            Write::Entry {
                group,
                index,
                entry,
            } => _ = self.log.insert((*group, *index), entry.clone()),
            Write::Remove { group, from, until } => {
                self.log
                    .retain(|(of, index), _| of != group || !(from..until).contains(&index));
            }
            Write::SnapshotKeys { group, pairs } => {
                self.snapshot_keys.insert(*group, pairs.clone());
            }
            Write::Set { group, name, value } => {
                if *name == SNAPSHOT {
                    self.snapshot_keys.remove(group);
                }
                self.state
                    .insert((*group, (*name).to_owned()), value.clone());
            }
        }
    }
}

/// The storage behind a [`Disk`].
pub(crate) trait Store: Send + 'static {
    /// Commits these writes atomically and durably.
    fn commit(&mut self, writes: &[Write]) -> Result<(), DiskError>;

    /// Like [`Store::commit`], but may return early, and let later commits become durable first.
    fn commit_in_background(&mut self, writes: Vec<Write>, done: Done) {
        done(self.commit(&writes));
    }
}

/// A database with a write-ahead journal.
#[derive(Debug)]
pub(crate) struct File {
    journal: Journal,
    /// The first index of each group's log, after purges.
    gone: Arc<Mutex<BTreeMap<u32, u64>>>,
    /// Whether time is virtual, and would not wait for another thread.
    is_simulated: bool,
}

impl File {
    pub(crate) fn open(folder: &Path) -> Result<Self, DiskError> {
        Self::open_on(&Host::default(), folder)
    }

    pub(crate) fn open_on(host: &Host, folder: &Path) -> Result<Self, DiskError> {
        let path = folder.join(FILE);
        let gone: Arc<Mutex<BTreeMap<u32, u64>>> = Arc::default();
        let known = Arc::clone(&gone);
        let checkpoint: Checkpoint = Arc::new(move |transaction, records| {
            let gone = lock(&known).clone();
            merge_journal(transaction, records, &gone)
        });
        let half = if host.is_simulated() {
            SIMULATED_JOURNAL_BYTES
        } else {
            JOURNAL_BYTES
        };
        let mut journal =
            Journal::open(&path, CACHE_BYTES, half, &checkpoint).map_err(|error| match error {
                JournalError::InUse => DiskError::InUse(path),
                JournalError::Io(error) => DiskError::Io(path.display().to_string(), error.into()),
                other => DiskError::Unreadable(path, other.into()),
            })?;
        journal.delay_checkpoints(CHECKPOINT_DELAY);
        Ok(Self {
            journal,
            gone,
            is_simulated: host.is_simulated(),
        })
    }

    fn commit_to_database(&mut self, writes: Vec<Write>, done: Done) {
        let change = move |transaction: &WriteTransaction| {
            let mut record = Vec::new();
            write_writes(&mut Writer::rpc(&mut record), &writes);
            merge_journal(transaction, &[&record], &BTreeMap::new())?;
            writes.iter().try_for_each(|write| match write {
                Write::SnapshotKeys { group, pairs } => {
                    snapshot_keys::replace(transaction, *group, pairs)
                }
                _ => Ok(()),
            })
        };
        self.journal
            .commit_in_background(change, |result| done(result.map_err(DiskError::from)));
    }

    pub(crate) fn read(&mut self) -> Result<Content, DiskError> {
        Ok(self.try_read()?)
    }

    fn try_read(&mut self) -> Result<Content, redb::Error> {
        let mut content = Content::default();
        let transaction = self.journal.database()?.begin_read()?;
        for_each_row(&transaction, LOG, |key, entry| {
            _ = content.log.insert(key, entry);
        })?;
        for_each_row(&transaction, STATE, |(group, name), value| {
            content.state.insert((group, name.to_owned()), value);
        })?;
        content.snapshot_keys = snapshot_keys::read(&transaction)?;
        Ok(content)
    }
}

/// Visits the rows of a table. A table that does not exist has none.
fn for_each_row<K: Key + 'static>(
    transaction: &ReadTransaction,
    table: TableDefinition<'_, K, &'static [u8]>,
    mut visit: impl FnMut(K::SelfType<'_>, Bytes),
) -> Result<(), redb::Error> {
    let table = match transaction.open_table(table) {
        Err(TableError::TableDoesNotExist(_)) => return Ok(()),
        table => table?,
    };
    for row in table.iter()? {
        let (key, value) = row?;
        visit(key.value(), Bytes::copy_from_slice(value.value()));
    }
    Ok(())
}

fn write_writes(w: &mut Writer<'_>, writes: &[Write]) {
    w.reserve(writes.iter().map(Write::size_hint).sum())
        .array(writes.iter().filter(|it| !it.bypasses_journal()).count());
    for write in writes {
        match write {
            Write::Entry {
                group,
                index,
                entry,
            } => {
                w.uint(kind::ENTRY).uint(*group).uint(*index).bytes(entry);
            }
            Write::Remove { group, from, until } => {
                w.uint(kind::REMOVE).uint(*group).uint(*from).uint(*until);
            }
            Write::Set { group, name, value } => {
                w.uint(kind::SET).uint(*group).str(name).bytes(value);
            }
            Write::SnapshotKeys { .. } => {}
        }
    }
}

mod kind {
    pub(super) const ENTRY: u8 = 0;
    pub(super) const REMOVE: u8 = 1;
    pub(super) const SET: u8 = 2;
}

/// Moves journal records to the database. Skips entries that have since been purged, which is most
/// of them.
fn merge_journal(
    transaction: &WriteTransaction,
    records: &[&[u8]],
    gone: &BTreeMap<u32, u64>,
) -> Result<(), redb::Error> {
    let net = NetChanges::of(records)
        .map_err(|error| redb::Error::Corrupted(format!("a record of the journal: {error}")))?;
    let mut log = transaction.open_table(LOG)?;
    for (group, entries) in net.removed {
        log.retain_in((group, entries.start)..(group, entries.end), |_, _| false)?;
    }
    for ((group, index), entry) in net.log {
        if gone.get(&group).is_none_or(|first| index >= *first) {
            log.insert((group, index), entry)?;
        }
    }
    net.state
        .into_iter()
        .try_for_each(|(name, value)| set(transaction, name, value))
}

fn set(transaction: &WriteTransaction, name: (u32, &str), value: &[u8]) -> Result<(), redb::Error> {
    if let (group, SNAPSHOT) = name {
        snapshot_keys::replace(transaction, group, &Pairs::default())?;
    }
    let mut state = transaction.open_table(STATE)?;
    // A small row may share its page with a snapshot of many megabytes, which each transaction
    // would then copy. The database splits such a page only when the size of a row changes.
    state.insert(name, &[][..])?;
    state.insert(name, value)?;
    Ok(())
}

/// The net effect of a sequence of records.
#[derive(Debug, Default)]
struct NetChanges<'a> {
    /// Entries to remove from the database, by group.
    removed: Vec<(u32, Range<u64>)>,
    log: BTreeMap<(u32, u64), &'a [u8]>,
    state: BTreeMap<(u32, &'a str), &'a [u8]>,
}

impl<'a> NetChanges<'a> {
    fn of(records: &[&'a [u8]]) -> Result<Self, DecodeError> {
        let mut net = Self::default();
        for record in records {
            let r = &mut Reader::new(record);
            for _ in 0..r.array("writes")?.unwrap_or_default() {
                net.add(r)?;
            }
        }
        Ok(net)
    }

    fn add(&mut self, r: &mut Reader<'a>) -> Result<(), DecodeError> {
        let kind = r.u8("kind")?;
        let group = r.u32("group")?;
        match kind {
            kind::ENTRY => {
                let index = r.u64("index")?;
                self.log
                    .insert((group, index), r.bytes("entry")?.unwrap_or_default());
            }
            kind::REMOVE => {
                let gone = r.u64("from")?..r.u64("until")?;
                self.log
                    .retain(|(of, index), _| *of != group || !gone.contains(index));
                self.removed.push((group, gone));
            }
            kind::SET => {
                let name = r.str("name")?;
                self.state
                    .insert((group, name), r.bytes("value")?.unwrap_or_default());
            }
            _ => return Err(DecodeError::Malformed("unknown kind of write")),
        }
        Ok(())
    }
}

impl Store for File {
    fn commit(&mut self, writes: &[Write]) -> Result<(), DiskError> {
        if writes.iter().any(Write::bypasses_journal) {
            let (done, result) = std::sync::mpsc::channel();
            self.commit_to_database(writes.to_vec(), Box::new(move |it| _ = done.send(it)));
            result.recv().unwrap_or(Err(DiskError::Stopped))?;
        } else {
            self.journal
                .commit(|out| write_writes(&mut Writer::rpc(out), writes))?;
        }
        for write in writes {
            if let Write::Remove {
                group,
                from: 0,
                until,
            } = write
            {
                let mut gone = lock(&self.gone);
                // An open-ended removal is a truncation, after which these indexes are reused.
                if *until < u64::MAX {
                    gone.insert(*group, *until)
                } else {
                    gone.remove(group)
                };
            }
        }
        Ok(())
    }

    fn commit_in_background(&mut self, writes: Vec<Write>, done: Done) {
        if self.is_simulated {
            done(self.commit(&writes));
        } else {
            self.commit_to_database(writes, done);
        }
    }
}

/// Receives the result of a write, on the thread that has made it.
type Done = Box<dyn FnOnce(Result<(), DiskError>) + Send>;
/// A token that is held while the file is open. The receiver waits until all clones are dropped.
pub(crate) type OpenToken = mpsc::Sender<()>;

/// A handle to the writer thread.
#[derive(Debug, Clone)]
pub(crate) struct Disk {
    /// Unbounded, because the log that these writes belong to is bounded, and is not compacted
    /// until they are done.
    writes: mpsc::UnboundedSender<(Vec<Write>, Done)>,
    times: Arc<Mutex<WriteTimes>>,
    folder: Option<Arc<Path>>,
}

/// Recent write latencies.
#[derive(Debug, Default)]
struct WriteTimes {
    /// When the current write began.
    since: Option<Instant>,
    last: VecDeque<(Instant, Duration)>,
}

impl Disk {
    /// Spawns the writer thread. When the last handle is dropped, the thread closes the file and
    /// drops `open`.
    pub(crate) fn start(
        host: &Host,
        store: impl Store,
        folder: &Path,
        open: OpenToken,
    ) -> std::io::Result<Self> {
        let times = Arc::<Mutex<WriteTimes>>::default();
        let recorded = Arc::clone(&times);
        let mut store = Latching::new(store);
        let write = move |batch: &mut Vec<_>| commit(&mut store, batch, &recorded);
        let begun = Arc::clone(&times);
        let begin = move |_: &[_]| {
            lock(&begun).since = Some(Instant::now());
            async {}
        };
        let writes = host.spawn_writer("thane-order-disk", BATCH_MAX, begin, write, open)?;
        Ok(Self {
            writes,
            times,
            folder: Some(folder.into()),
        })
    }

    /// Uses a task instead of a thread, and delays each write in virtual time.
    #[cfg(test)]
    pub(crate) fn simulate(
        store: impl Store,
        mut delay: impl FnMut() -> Duration + Send + 'static,
    ) -> Self {
        let (writes, mut waiting) = mpsc::unbounded_channel::<(Vec<Write>, Done)>();
        let disk = Self {
            writes,
            times: Arc::default(),
            folder: None,
        };
        let times = Arc::clone(&disk.times);
        tokio::spawn(async move {
            let mut store = Latching::new(store);
            let mut batch = Vec::new();
            while waiting.recv_many(&mut batch, BATCH_MAX).await > 0 {
                lock(&times).since = Some(Instant::now());
                tokio::time::sleep(delay()).await;
                commit(&mut store, &mut batch, &times);
            }
        });
        disk
    }

    /// Queues writes. `done` gets the result when they are durable, and is dropped if the writer
    /// has exited.
    pub(crate) fn write(
        &self,
        writes: Vec<Write>,
        done: impl FnOnce(Result<(), DiskError>) + Send + 'static,
    ) {
        _ = self.writes.send((writes, Box::new(done)));
    }

    pub(crate) async fn write_and_wait(&self, writes: Vec<Write>) -> Result<(), DiskError> {
        let (done, result) = oneshot::channel();
        self.write(writes, |result| _ = done.send(result));
        result.await.unwrap_or(Err(DiskError::Stopped))
    }

    /// How long the current write has been running, or zero if there is none.
    pub(crate) fn busy_for(&self) -> Duration {
        lock(&self.times)
            .since
            .map_or_default(|since| since.elapsed())
    }

    /// Returns the [`space`] of this disk's directory.
    pub(crate) fn space(&self) -> (u64, u64) {
        self.folder.as_ref().map_or((0, 0), |folder| space(folder))
    }

    /// The median and maximum write latency in the last minute, including the write that is still
    /// running.
    pub(crate) fn times(&self) -> (Duration, Duration) {
        let mut times: Vec<Duration> = {
            let times = lock(&self.times);
            let recent = times
                .last
                .iter()
                .filter(|(at, _)| at.elapsed() < MINUTE)
                .map(|(_, took)| *took);
            recent
                .chain(times.since.map(|since| since.elapsed()))
                .collect()
        };
        times.sort_unstable();
        (
            times.get(times.len() / 2).copied().unwrap_or_default(),
            times.last().copied().unwrap_or_default(),
        )
    }
}

/// The size of the voter's files in a directory, and the free space there, in bytes.
pub(crate) fn space(folder: &Path) -> (u64, u64) {
    let size = |path| std::fs::metadata(path).map_or(0, |it| it.len());
    let used = size(folder.join(FILE)) + size(folder.join(FILE).with_extension("journal"));
    #[cfg(unix)]
    let free = rustix::fs::statvfs(folder).map_or(0, |stats| stats.f_bavail * stats.f_frsize);
    #[cfg(not(unix))]
    let free = 0;
    (used, free)
}

/// Rejects all writes after a failed one. Those are often queued already, and would leave a hole in
/// the log.
struct Latching<S> {
    store: S,
    health: Result<(), DiskError>,
}

impl<S> Latching<S> {
    const fn new(store: S) -> Self {
        Self {
            store,
            health: Ok(()),
        }
    }
}

impl<S: Store> Store for Latching<S> {
    fn commit(&mut self, writes: &[Write]) -> Result<(), DiskError> {
        self.health = self.health.clone().and_then(|()| self.store.commit(writes));
        self.health.clone()
    }

    fn commit_in_background(&mut self, writes: Vec<Write>, done: Done) {
        match &self.health {
            Ok(()) => self.store.commit_in_background(writes, done),
            Err(error) => done(Err(error.clone())),
        }
    }
}

fn commit(store: &mut impl Store, batch: &mut Vec<(Vec<Write>, Done)>, times: &Mutex<WriteTimes>) {
    let begun = *lock(times).since.get_or_insert_with(Instant::now);
    let is_large_snapshot = |(writes, _): &mut (Vec<Write>, Done)| match &writes[..] {
        [Write::Set { value, .. }] => value.len() > JOURNALED_BYTES_MAX,
        [Write::Set { .. }, Write::SnapshotKeys { .. }] => true,
        _ => false,
    };
    let snapshots: Vec<_> = batch.extract_if(.., is_large_snapshot).collect();
    let (writes, done): (Vec<Vec<Write>>, Vec<Done>) = batch.drain(..).unzip();
    let result = if writes.is_empty() {
        Ok(())
    } else {
        store.commit(&writes.concat())
    };
    // A snapshot must not become durable before the truncations that preceded it.
    for (writes, done) in snapshots {
        store.commit_in_background(writes, done);
    }
    {
        let mut times = lock(times);
        times.since = None;
        times.last.push_back((begun, begun.elapsed()));
        if times.last.len() > TIMES_MAX {
            times.last.pop_front();
        }
    }
    for done in done {
        done(result.clone());
    }
}

#[cfg(test)]
mod tests {
    use tempfile::tempdir;
    use thane_sim::SimRng;

    use super::*;
    use crate::log::{COMMITTED, VOTE};

    /// Covers everything that Raft does to a log: append, truncate and purge.
    #[test]
    #[cfg_attr(debug_assertions, ignore = "long")]
    fn any_sequence_of_log_operations_survives_a_restart() {
        for seed in 0..5 {
            let folder = tempdir().unwrap();
            let mut rng = SimRng::new(seed, "log", 0);
            let mut file = File::open(folder.path()).unwrap();
            let mut expected = Content::default();
            let mut logs = [0..0, 0..0];
            for step in 0..300 {
                let mut writes = Vec::new();
                for _ in 0..rng.between(1, 5) {
                    let group = u32::from(rng.chance(0.5));
                    let log = &mut logs[group as usize];
                    writes.push(match rng.between(0, 9) {
                        0 => {
                            log.end = rng.between(log.start as usize, log.end as usize) as u64;
                            Write::Remove {
                                group,
                                from: log.end,
                                until: u64::MAX,
                            }
                        }
                        1 => {
                            log.start = rng.between(log.start as usize, log.end as usize) as u64;
                            Write::Remove {
                                group,
                                from: 0,
                                until: log.start,
                            }
                        }
                        2 => Write::Set {
                            group,
                            name: "vote",
                            value: format!("{seed} {step}").into(),
                        },
                        _ => {
                            log.end += 1;
                            let entry = vec![step as u8; rng.between(0, 3000)].into();
                            Write::Entry {
                                group,
                                index: log.end - 1,
                                entry,
                            }
                        }
                    });
                }
                file.commit(&writes).unwrap();
                for write in &writes {
                    expected.apply(write);
                }
                if rng.chance(0.1) {
                    // This shares its name with the writes above, so it shows that the order is
                    // kept.
                    let write = Write::Set {
                        group: 0,
                        name: "vote",
                        value: vec![step as u8; 50_000].into(),
                    };
                    expected.apply(&write);
                    file.commit_in_background(vec![write], Box::new(drop));
                }
                if rng.chance(0.05) {
                    drop(file);
                    file = File::open(folder.path()).unwrap();
                    assert_eq!(file.read().unwrap(), expected, "seed {seed}, step {step}");
                }
            }
            drop(file);
        }
    }

    #[test]
    fn the_commit_index_does_not_share_a_page_with_the_snapshot() {
        use redb::ReadableTableMetadata as _;

        let database = redb::Builder::new()
            .create_with_backend(redb::backends::InMemoryBackend::new())
            .unwrap();
        let set = |name, bytes| {
            let mut record = Vec::new();
            let transaction = database.begin_write().unwrap();
            write_writes(
                &mut Writer::rpc(&mut record),
                &[Write::Set {
                    group: 0,
                    name,
                    value: vec![1; bytes].into(),
                }],
            );
            merge_journal(&transaction, &[&record], &BTreeMap::new()).unwrap();
            transaction.commit().unwrap();
        };
        set(VOTE, 8);
        set(COMMITTED, 8);
        for snapshot_bytes in [1 << 20, 1 << 20, 2 << 20] {
            set(SNAPSHOT, snapshot_bytes);
            set(COMMITTED, 8);
            let state = database.begin_read().unwrap().open_table(STATE).unwrap();
            assert_eq!(
                state.stats().unwrap().leaf_pages(),
                3,
                "the snapshot sorts between the other two rows"
            );
        }
    }

    #[test]
    fn a_file_has_what_was_written_in_order() {
        let folder = tempdir().unwrap();
        let entry = |index| Write::Entry {
            group: 1,
            index,
            entry: format!("{index}").into(),
        };
        let writes = vec![
            entry(1),
            entry(2),
            entry(3),
            entry(4),
            Write::Remove {
                group: 1,
                from: 3,
                until: u64::MAX,
            },
            entry(3),
            Write::Remove {
                group: 1,
                from: 0,
                until: 2,
            },
            Write::Set {
                group: 0,
                name: "vote",
                value: "old".into(),
            },
            Write::Set {
                group: 0,
                name: "vote",
                value: "new".into(),
            },
        ];
        let mut expected = Content::default();
        for write in &writes {
            expected.apply(write);
        }
        assert_eq!(expected.log.len(), 2);
        let mut file = File::open(folder.path()).unwrap();
        assert_eq!(file.read().unwrap(), Content::default());
        file.commit(&writes).unwrap();
        assert!(matches!(
            File::open(folder.path()),
            Err(DiskError::InUse(_))
        ));
        drop(file);
        let mut file = File::open(folder.path()).unwrap();
        assert_eq!(file.read().unwrap(), expected);
        // A truncation may remove the whole log.
        let remove = |until| Write::Remove {
            group: 1,
            from: 0,
            until,
        };
        let again = [remove(3), remove(u64::MAX), entry(0)];
        for write in again {
            file.commit(std::slice::from_ref(&write)).unwrap();
            expected.apply(&write);
        }
        assert_eq!(file.read().unwrap(), expected);
    }
}
