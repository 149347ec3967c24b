//! Fault injection: a simulated disk with power losses and failed fsyncs.
//!
//! After a power loss, each sector that was written since the last fsync has either its old or its
//! new contents. After a failed fsync some sectors never reach the disk, whatever is written and
//! synced later, but readers still see them until the page cache is dropped. Linux behaves like
//! this with ext4.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use redb::{BackendError, StorageBackend};
use thane::storage::{Change, Changes, Row, Storage as _};
use thane::sync::lock;
use thane_sim::SimRng;
use thane_wire::msgpack::Writer;

use crate::directory::{Directory, FileId, Opened, Which};
use crate::{DataDir, OpenError, write_changes};

/// The size of an atomic write.
const SECTOR: usize = 512;
const LAYER: u8 = 16;
const SEEDS: u64 = 20;

#[derive(Debug, Default, Clone)]
struct Content {
    now: Vec<u8>,
    synced: Vec<u8>,
    /// Sectors that were written since the last fsync.
    written: BTreeSet<usize>,
    /// Sectors that a failed fsync has lost.
    lost: BTreeSet<usize>,
    /// Allocated sectors.
    has_room: BTreeSet<usize>,
}

impl Content {
    /// Writes the selected sectors to disk. The rest keep their old contents.
    fn bring(&mut self, is_brought: impl FnMut(&usize) -> bool) {
        self.synced.resize(self.now.len(), 0);
        for start in self
            .written
            .iter()
            .copied()
            .filter(is_brought)
            .map(|sector| sector * SECTOR)
        {
            let end = (start + SECTOR).min(self.now.len());
            if start < end {
                self.synced[start..end].copy_from_slice(&self.now[start..end]);
            }
        }
        self.written.clear();
    }

    fn sync(&mut self) {
        let lost = self.lost.clone();
        self.bring(|sector| !lost.contains(sector));
    }

    fn fail_to_sync(&mut self, rng: &mut SimRng) {
        let lost: BTreeSet<usize> = self
            .written
            .iter()
            .copied()
            .filter(|_| rng.chance(0.5))
            .collect();
        self.lost.extend(lost);
        self.sync();
        if rng.chance(0.3) {
            // The kernel has evicted the pages.
            self.forget();
        }
    }

    /// Drops the page cache.
    fn forget(&mut self) {
        self.now.clone_from(&self.synced);
    }

    /// The contents after a power loss.
    fn lose_power(&mut self, rng: &mut SimRng) {
        let lost = std::mem::take(&mut self.lost);
        if self.now.len() < self.synced.len() && rng.chance(0.5) {
            self.now.resize(self.synced.len(), 0);
        }
        self.bring(|sector| !lost.contains(sector) && rng.chance(0.5));
        self.forget();
    }
}

/// The names in the directory: the database, the journal, and their replacements.
type Names = [Option<usize>; 4];

#[derive(Debug)]
struct Contents {
    files: Vec<Content>,
    names: Names,
    synced_names: Names,
    /// The number of writes until the power fails.
    left: usize,
    is_full: bool,
    /// The probability that an fsync fails.
    failing: f64,
    rng: SimRng,
}

/// The disk as one process sees it.
#[derive(Debug, Clone)]
struct Disk {
    contents: Arc<Mutex<Contents>>,
    process: u64,
}

#[derive(Debug)]
struct File {
    disk: Disk,
    number: usize,
}

fn name(which: Which, is_replacement: bool) -> usize {
    usize::from(which == Which::Journal) + 2 * usize::from(is_replacement)
}

impl Disk {
    fn new(seed: u64) -> Self {
        let contents = Contents {
            files: Vec::new(),
            names: Names::default(),
            synced_names: Names::default(),
            left: usize::MAX,
            is_full: false,
            failing: 0.0,
            rng: SimRng::new(seed, "disk", 0),
        };
        Self {
            contents: Arc::new(Mutex::new(contents)),
            process: 0,
        }
        .restarted()
    }

    fn contents(&self) -> MutexGuard<'_, Contents> {
        lock(&self.contents)
    }

    /// Starts a new process.
    fn restarted(&self) -> Self {
        static PROCESSES: AtomicU64 = AtomicU64::new(0);
        Self {
            contents: Arc::clone(&self.contents),
            process: PROCESSES.fetch_add(1, Ordering::Relaxed),
        }
    }

    /// Restores the power.
    fn after_loss(&self) -> Self {
        let contents = &mut *self.contents();
        contents
            .files
            .iter_mut()
            .for_each(|file| file.lose_power(&mut contents.rng));
        if contents.rng.chance(0.5) {
            contents.names = contents.synced_names;
        }
        contents.synced_names = contents.names;
        contents.left = usize::MAX;
        self.restarted()
    }

    fn try_open(&self) -> Result<DataDir, OpenError> {
        DataDir::at(Arc::new(self.clone()), "thane.redb".into())
    }

    fn open(&self) -> DataDir {
        self.try_open().unwrap()
    }

    fn opened(&self, number: usize) -> Opened {
        let file = Box::new(File {
            disk: self.clone(),
            number,
        });
        Opened {
            file,
            id: (0, number as u64),
            is_read_only: false,
        }
    }

    fn create(&self, name: usize) -> Opened {
        let mut contents = self.contents();
        contents.files.push(Content::default());
        let number = contents.files.len() - 1;
        contents.names[name] = Some(number);
        drop(contents);
        self.opened(number)
    }
}

impl Directory for Disk {
    fn key(&self) -> PathBuf {
        format!("simulated disk of process {}", self.process).into()
    }

    fn open(&self, which: Which) -> io::Result<Opened> {
        let found = self.contents().names[name(which, false)];
        let Some(number) = found else {
            return Ok(self.create(name(which, false)));
        };
        let opened = self.opened(number);
        _ = opened.file.sync_data();
        let file = &mut self.contents().files[number];
        file.forget();
        file.lost.clear();
        Ok(opened)
    }

    fn create_replacement(&self, which: Which) -> io::Result<Opened> {
        Ok(self.create(name(which, true)))
    }

    fn replace(&self, which: Which) -> io::Result<()> {
        let mut contents = self.contents();
        contents.names[name(which, false)] = contents.names[name(which, true)].take();
        drop(contents);
        self.sync_names()
    }

    fn remove_replacement(&self, which: Which) {
        self.contents().names[name(which, true)] = None;
    }

    fn sync_names(&self) -> io::Result<()> {
        let contents = &mut *self.contents();
        if contents.left == 0 || contents.rng.chance(contents.failing) {
            return Err(io::Error::other("the names are not synced"));
        }
        contents.synced_names = contents.names;
        Ok(())
    }

    fn id(&self, which: Which) -> Option<FileId> {
        self.contents().names[name(which, false)].map(|number| (0, number as u64))
    }

    fn free(&self) -> u64 {
        if self.contents().is_full { 0 } else { u64::MAX }
    }
}

impl File {
    fn while_on<R>(&self, work: impl FnOnce(&mut Content) -> R) -> Result<R, BackendError> {
        let mut contents = self.disk.contents();
        if contents.left == 0 {
            return Err(BackendError::Other("the power is off".into()));
        }
        Ok(work(&mut contents.files[self.number]))
    }
}

impl StorageBackend for File {
    fn len(&self) -> Result<u64, BackendError> {
        self.while_on(|content| content.now.len() as u64)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        let found = |content: &mut Content| {
            content
                .now
                .get(offset as usize..)?
                .get(..out.len())
                .map(|bytes| out.copy_from_slice(bytes))
        };
        self.while_on(found)?
            .ok_or(BackendError::Io(io::ErrorKind::UnexpectedEof.into()))
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.while_on(|content| content.now.resize(len as usize, 0))
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        self.while_on(|_| ())?;
        let Contents {
            files,
            rng,
            failing,
            ..
        } = &mut *self.disk.contents();
        let file = &mut files[self.number];
        if !file.written.is_empty() && rng.chance(*failing) {
            file.fail_to_sync(rng);
            return Err(BackendError::Io(io::Error::from_raw_os_error(5)));
        }
        file.sync();
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        let is_full = self.disk.contents().is_full;
        self.while_on(|content| {
            let offset = offset as usize;
            let sectors = || offset / SECTOR..(offset + data.len()).div_ceil(SECTOR);
            if is_full && !sectors().all(|sector| content.has_room.contains(&sector)) {
                return Err(BackendError::Io(io::ErrorKind::StorageFull.into()));
            }
            content.now[offset..][..data.len()].copy_from_slice(data);
            content.written.extend(sectors());
            content.has_room.extend(sectors());
            Ok(())
        })??;
        self.disk.contents().left -= 1;
        Ok(())
    }
}

/// Returns the changes of the numbered write, which stores its number under a few keys, and removes
/// older keys.
fn change(number: u64) -> Changes {
    let key = |number: u64| Bytes::copy_from_slice(&number.to_be_bytes());
    let value = vec![number as u8; 10 + (number as usize * 37) % 3000].into();
    Changes::new(
        LAYER,
        vec![
            Change::Put {
                key: key(0),
                value: key(number),
            },
            Change::Put {
                key: key(number + 1),
                value,
            },
            Change::Remove {
                from: key(1),
                until: key(number.saturating_sub(20).max(1)),
            },
        ],
    )
}

fn rows_after(number: u64) -> Vec<Row> {
    let mut rows = BTreeMap::new();
    for change in (1..=number).flat_map(|number| change(number).changes) {
        match change {
            Change::Put { key, value } => _ = rows.insert(key, value),
            Change::Remove { from, until } => rows.retain(|key, _| !(&from..&until).contains(&key)),
        }
    }
    rows.into_iter().collect()
}

/// Returns the number of the last write that is present, and checks that writes were atomic.
fn newest(storage: &mut DataDir, seed: u64) -> u64 {
    let found = storage.rows(LAYER).unwrap();
    let newest = found
        .first()
        .map(|(_, value)| u64::from_be_bytes(value[..].try_into().unwrap()));
    assert_eq!(found, rows_after(newest.unwrap_or_default()), "seed {seed}");
    newest.unwrap_or_default()
}

/// Checks that every acknowledged write is present. One more may be present too.
fn check(storage: &mut DataDir, last: u64, seed: u64) -> u64 {
    let newest = newest(storage, seed);
    assert!(
        (last..=last + 1).contains(&newest),
        "seed {seed}: {newest} of {last}"
    );
    newest
}

#[test]
fn acknowledged_writes_survive_a_power_loss_and_are_atomic() {
    for seed in 0..30 {
        let mut rng = SimRng::new(seed, "power", 0);
        let mut disk = Disk::new(seed);
        let mut last = 0;
        drop(disk.open());
        for _loss in 0..3 {
            let mut storage = disk.open();
            disk.contents().left = rng.between(1, 400);
            while storage.write(&[change(last + 1)]).is_ok() {
                last += 1;
            }
            drop(storage);
            disk = disk.after_loss();
            // The power may fail again during recovery.
            disk.contents().left = rng.between(1, 60);
            drop(disk.try_open());
            disk = disk.after_loss();
            last = check(&mut disk.open(), last, seed);
        }
    }
}

#[test]
fn acknowledged_writes_survive_failed_syncs_full_disks_restarts_and_power_losses() {
    let mut failures = 0;
    let mut mended = 0;
    for seed in 0..SEEDS {
        let mut rng = SimRng::new(seed, "failures", 0);
        let mut disk = Disk::new(seed);
        let mut storage = Some(disk.open());
        let mut last = 0;
        for _phase in 0..12 {
            // The disk works, fails intermittently, or always fails.
            let failing = [0.0, 0.0, 0.05, 0.5, 1.0][rng.between(0, 4)];
            let is_full = rng.chance(0.2);
            disk.contents().failing = failing;
            disk.contents().is_full = is_full;
            let mut has_failed = false;
            for _ in 0..rng.between(1, 40) {
                let Some(open) = &mut storage else { break };
                match open.write(&[change(last + 1)]) {
                    Ok(()) => {
                        last += 1;
                        mended += u64::from(std::mem::take(&mut has_failed));
                    }
                    Err(problem) => {
                        assert!(
                            !problem.contains("cannot be read"),
                            "seed {seed}: {problem}"
                        );
                        has_failed = true;
                        failures += 1;
                    }
                }
            }
            match rng.between(0, 5) {
                // The process and the machine keep running.
                0 | 1 => {}
                2 => {
                    storage = None;
                    disk = disk.restarted();
                }
                _ => {
                    if rng.chance(0.5) {
                        disk.contents().left = rng.between(1, 60);
                        _ = storage
                            .as_mut()
                            .map(|storage| storage.write(&[change(last + 1)]).map(|()| last += 1));
                    }
                    storage = None;
                    disk = disk.after_loss();
                }
            }
            if storage.is_none() {
                match disk.try_open() {
                    Ok(mut open) => {
                        last = check(&mut open, last, seed);
                        storage = Some(open);
                    }
                    Err(OpenError::Folder { .. }) => {}
                    Err(other) => panic!("seed {seed}: {other}"),
                }
            }
            assert!(
                storage.is_some() || failing > 0.0 || is_full,
                "seed {seed}: a healthy disk was rejected"
            );
        }
        disk.contents().failing = 0.0;
        disk.contents().is_full = false;
        let mut open = storage.take().unwrap_or_else(|| disk.open());
        // The first write after a failure may still report it.
        let written = (0..2).any(|_| open.write(&[change(last + 1)]).is_ok());
        assert!(written, "seed {seed}: a write to a healthy disk failed");
        last = check(&mut open, last + 1, seed);
        drop(open);
        check(&mut disk.after_loss().open(), last, seed);
    }
    assert!(
        failures > 10 * SEEDS && mended > SEEDS / 2,
        "{failures} failures, {mended} recoveries"
    );
}

#[test]
fn a_background_commit_is_atomic_and_loses_nothing_when_the_disk_or_the_power_fails() {
    const LARGE: u8 = LAYER + 1;
    let mut failures = 0;
    for seed in 0..2 * SEEDS {
        let mut rng = SimRng::new(seed, "background", 0);
        let disk = Disk::new(seed);
        let mut storage = disk.open();
        if rng.chance(0.5) {
            disk.contents().left = rng.between(1, 200);
        } else {
            disk.contents().failing = 0.02;
        }
        let journal = storage.database.as_mut().unwrap();
        journal.waits = false;
        let (done, saved) = std::sync::mpsc::channel();
        let mut last = 0;
        loop {
            // Some records are too large for the journal.
            let padding = Change::Put {
                key: Bytes::new(),
                value: vec![0; if rng.chance(0.1) { 100_000 } else { 0 }].into(),
            };
            let changes = [change(last + 1), Changes::new(LARGE + 1, vec![padding])];
            if journal
                .commit(|out| write_changes(&mut Writer::rpc(out), &changes))
                .is_err()
            {
                break;
            }
            last += 1;
            if rng.chance(0.2) {
                let key = Bytes::copy_from_slice(&last.to_be_bytes());
                let value = vec![7; 100_000].into();
                let mut record = Vec::new();
                let done = done.clone();
                write_changes(
                    &mut Writer::rpc(&mut record),
                    &[Changes::new(LARGE, vec![Change::Put { key, value }])],
                );
                let apply = move |transaction: &_| crate::checkpoint(transaction, &[&record]);
                journal.commit_in_background(apply, move |result| {
                    _ = done.send((last, result.is_ok()));
                });
            }
        }
        drop((storage, done));
        disk.contents().failing = 0.0;
        let mut storage = disk.after_loss().open();
        check(&mut storage, last, seed);
        let rows = storage.rows(LARGE).unwrap();
        assert!(
            rows.iter().all(|(_, value)| *value == vec![7; 100_000]),
            "seed {seed}"
        );
        for (number, is_saved) in saved {
            failures += u64::from(!is_saved);
            assert!(
                !is_saved || rows.iter().any(|(key, _)| **key == number.to_be_bytes()),
                "seed {seed}: {number}"
            );
        }
    }
    assert!(failures > SEEDS / 4, "{failures} failures");
}

/// Corrupts a file, as a failing disk or a careless copy would.
fn damage(file: &mut Content, rng: &mut SimRng) {
    let length = file.now.len();
    // Prefer the start of the file, which has the most metadata.
    let part = [400, 20_000, usize::MAX][rng.between(0, 2)];
    let at = rng.between(0, length.min(part).saturating_sub(1));
    let end = (at + rng.between(1, 30_000)).min(length);
    match rng.between(0, 6) {
        0 => file.now.truncate(at),
        1 => file.now.resize(length + rng.between(1, 9000), 0),
        2 => file.now[at..end].fill(0),
        3 => file.now[at..end]
            .iter_mut()
            .for_each(|byte| *byte = rng.between(0, 255) as u8),
        4 => file.now = vec![b'?'; rng.between(0, 9000)],
        _ => file.now[at] ^= 1 << rng.between(0, 7),
    }
    file.synced.clone_from(&file.now);
}

/// Maximum number of records that damage at the end of the journal can hide. Each record takes at
/// least a block.
const LOST_MAX: u64 = 9;

#[test]
fn any_damage_is_an_error_that_names_the_file_or_does_no_harm() {
    let mut refused = 0;
    let mut harmless = 0;
    for seed in 0..10 * SEEDS {
        let mut rng = SimRng::new(seed, "damage", 0);
        let mut disk = Disk::new(seed);
        let mut storage = disk.open();
        // With few and with many checkpoints.
        let most = [10, 100][rng.between(0, 1)];
        let last = rng.between(1, most) as u64;
        (1..=last).for_each(|number| storage.write(&[change(number)]).unwrap());
        if rng.chance(0.5) {
            disk.contents().left = 0;
        }
        drop(storage);
        disk = disk.after_loss();
        {
            let mut contents = disk.contents();
            let number = contents.names[rng.between(0, 1)].unwrap();
            damage(&mut contents.files[number], &mut rng);
        }
        match disk.try_open() {
            Ok(mut storage) => {
                // Damage at the end of the journal looks like records that were incomplete at a
                // power loss.
                assert!(
                    (last.saturating_sub(LOST_MAX)..=last).contains(&newest(&mut storage, seed)),
                    "seed {seed}"
                );
                storage.write(&[change(last + 1)]).unwrap();
                harmless += 1;
            }
            Err(OpenError::Damaged { path, .. }) => {
                assert_eq!(path, PathBuf::from("thane.redb"));
                refused += 1;
            }
            Err(other) => panic!("seed {seed}: {other}"),
        }
    }
    assert!(
        refused > SEEDS && harmless > SEEDS,
        "{refused} refused, {harmless} harmless"
    );
}

#[test]
fn without_room_for_a_new_file_the_old_one_stays_as_it_is() {
    let disk = Disk::new(0);
    let mut storage = disk.open();
    (1..=20).for_each(|number| storage.write(&[change(number)]).unwrap());
    disk.contents().failing = 1.0;
    storage.write(&[change(21)]).unwrap_err();
    disk.contents().failing = 0.0;
    disk.contents().is_full = true;
    let before = disk.contents().names;
    for _ in 0..3 {
        let problem = storage.write(&[change(21)]).unwrap_err();
        assert!(
            problem.contains("not enough space to rewrite the file"),
            "{problem}"
        );
    }
    assert_eq!(disk.contents().names, before);
    let disk = disk.after_loss();
    storage = disk.open();
    check(&mut storage, 20, 0);
    disk.contents().is_full = false;
    assert!((0..2).any(|_| storage.write(&[change(21)]).is_ok()));
    check(&mut storage, 21, 0);
}

#[test]
fn acknowledged_writes_are_readable_on_a_full_disk_and_kept_once_it_has_space() {
    let disk = Disk::new(0);
    let mut storage = disk.open();
    let last = std::cell::Cell::new(0_u64);
    let write = |storage: &mut DataDir| {
        // These rows stay, so that the database grows.
        let value = vec![last.get() as u8; 3000].into();
        let key = Bytes::copy_from_slice(&(last.get() + 1).to_be_bytes());
        storage.write(&[Changes::new(LAYER, vec![Change::Put { key, value }])])?;
        last.set(last.get() + 1);
        Ok::<(), String>(())
    };
    let count = |storage: &mut DataDir| storage.rows(LAYER).unwrap().len() as u64;
    write(&mut storage).unwrap();
    disk.contents().is_full = true;
    while write(&mut storage).is_ok() {}
    for is_full in [true, true, false] {
        disk.contents().is_full = is_full;
        drop(storage);
        storage = disk.open();
        assert_eq!(count(&mut storage), last.get());
        assert_eq!(write(&mut storage).is_err(), is_full);
    }
    assert_eq!(count(&mut storage), last.get());
    assert!(last.get() > 5, "there was no room for {}", last.get());
}

#[test]
fn after_a_failure_unapplied_records_are_never_overwritten() {
    let disk = Disk::new(0);
    let mut storage = disk.open();
    disk.contents().is_full = true;
    let journal = storage.database.as_mut().unwrap();
    let mut commit = |number: u64| {
        let key = Bytes::copy_from_slice(&number.to_be_bytes());
        let put = Change::Put {
            key,
            value: vec![1; 3000].into(),
        };
        journal.commit(|out| {
            write_changes(&mut Writer::rpc(out), &[Changes::new(LAYER, vec![put])]);
        })
    };
    let written = (0..999)
        .take_while(|number| commit(*number).is_ok())
        .count() as u64;
    assert!((written..written + 99).all(|number: u64| commit(number).is_err()));
    assert!(journal.database().is_err());
    drop(storage);
    disk.contents().is_full = false;
    assert_eq!(disk.open().rows(LAYER).unwrap().len() as u64, written);
}
