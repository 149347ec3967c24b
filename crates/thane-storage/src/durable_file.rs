//! Files that survive a failed fsync.
//!
//! After a failed fsync, the kernel may mark dirty pages as clean. Readers still see them, but
//! neither another fsync nor rewriting the same data is guaranteed to persist them. These files
//! therefore keep everything written since the last successful fsync in memory. After a failed
//! fsync, a file is never written again: its complete contents are copied to a new file, which
//! replaces it.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::{fmt, io};

use bytes::Bytes;
use redb::{BackendError, StorageBackend};
use thane::sync::lock;

use crate::directory::{Directory, FileId, Opened, Which};

/// The granularity of the blocks that are kept in memory.
const BLOCK: usize = 4096;
/// The number of bytes copied at a time.
const COPY_BYTES: usize = 1 << 20;
/// Maximum number of bytes that a long write adds between two fsyncs. A larger backlog would hold
/// up the fsyncs of other files.
pub(crate) const UNSYNCED_BYTES_MAX: usize = if cfg!(test) { 64 << 10 } else { 4 << 20 };
/// Free disk space that must remain after a file is copied.
const SPARE: u64 = 16 << 20;

type LockRange = (Bound<u64>, Bound<u64>);

/// A file that keeps unsynced blocks in memory. Clones share the file.
#[derive(Debug, Clone)]
pub(crate) struct DurableFile {
    open: Arc<Open>,
    memory: Arc<Mutex<Memory>>,
}

/// An open file with its locks. The locks are held for as long as the file is in use, so that no
/// other process opens it before it is replaced.
#[derive(Debug)]
struct Open {
    file: Box<dyn StorageBackend>,
    id: FileId,
    is_read_only: bool,
    locks: Mutex<Vec<LockRange>>,
}

impl Drop for Open {
    fn drop(&mut self) {
        // Unlock explicitly: a child process that was just forked may have inherited the file.
        _ = self.file.close();
    }
}

#[derive(Clone, Default)]
struct Memory {
    /// Blocks that were written since the last successful fsync, by their index.
    blocks: BTreeMap<u64, Bytes>,
    /// Whether an fsync has failed.
    has_lost: bool,
    /// Set if the file is frozen, so that writes stay in memory.
    detached: Option<Detached>,
    /// The last replacement of this file, if its name may not be durable yet.
    heir: Option<Arc<Open>>,
}

#[derive(Debug, Clone, Copy)]
struct Detached {
    length: u64,
    /// Bytes of the underlying file that are still valid.
    counts: u64,
}

impl fmt::Debug for Memory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Memory")
            .field("has_lost", &self.has_lost)
            .finish_non_exhaustive()
    }
}

pub(crate) fn io_error(error: BackendError) -> io::Error {
    match error {
        BackendError::Io(error) => error,
        other => io::Error::other(other.to_string()),
    }
}

impl Open {
    fn new(
        Opened {
            file,
            id,
            is_read_only,
        }: Opened,
    ) -> Arc<Self> {
        Arc::new(Self {
            file,
            id,
            is_read_only,
            locks: Mutex::default(),
        })
    }
}

impl Memory {
    /// Overlays the unsynced blocks on data that was read from the file.
    fn lay_over(&self, offset: u64, out: &mut [u8]) {
        let end = offset + out.len() as u64;
        let blocks = offset / BLOCK as u64..end.div_ceil(BLOCK as u64);
        for (number, block) in self.blocks.range(blocks) {
            let begin = number * BLOCK as u64;
            let from = begin.max(offset);
            let until = (begin + BLOCK as u64).min(end);
            out[(from - offset) as usize..(until - offset) as usize]
                .copy_from_slice(&block[(from - begin) as usize..(until - begin) as usize]);
        }
    }

    /// Drops the blocks past the end of the file.
    fn cut(&mut self, length: u64) {
        self.blocks.split_off(&length.div_ceil(BLOCK as u64));
        let rest = (length % BLOCK as u64) as usize;
        if rest > 0
            && let Some(last) = self.blocks.get_mut(&(length / BLOCK as u64))
        {
            *last = [&last[..rest], &[0; BLOCK][rest..]].concat().into();
        }
    }
}

impl DurableFile {
    pub(crate) fn new(opened: Opened) -> Self {
        Self {
            open: Open::new(opened),
            memory: Arc::default(),
        }
    }

    /// Returns a frozen copy of the file. Later writes to it stay in memory.
    pub(crate) fn detached(&self) -> io::Result<Self> {
        let length = self.len().map_err(io_error)?;
        let mut memory = lock(&self.memory).clone();
        memory.detached = Some(Detached {
            length,
            counts: length,
        });
        Ok(Self {
            open: Arc::clone(&self.open),
            memory: Arc::new(Mutex::new(memory)),
        })
    }

    /// Whether the name still refers to this file.
    fn is_at(&self, directory: &dyn Directory, which: Which) -> bool {
        let heir = lock(&self.memory).heir.as_ref().map(|it| it.id);
        directory
            .id(which)
            .is_some_and(|id| id == self.open.id || Some(id) == heir)
    }

    /// Whether some data may not be on disk.
    fn is_unsure(&self) -> bool {
        let memory = lock(&self.memory);
        // A write may have failed for lack of space. If all other writes are synced, the file is in
        // the same state as after a crash.
        let is_settled = !memory.has_lost && memory.blocks.is_empty();
        drop(memory);
        !is_settled && self.sync_data().is_err()
    }

    /// Makes all contents durable, in a new file if necessary. Then the file can be used again.
    fn settle(&mut self, directory: &dyn Directory, which: Which) -> io::Result<()> {
        if self.is_unsure() {
            *self = self.renewed(directory, which)?;
        }
        Ok(())
    }

    /// Replaces the file with a new copy of its contents. The old file stays unchanged until that
    /// has succeeded.
    fn renewed(&self, directory: &dyn Directory, which: Which) -> io::Result<Self> {
        let length = self.len().map_err(io_error)?;
        let needed = length + SPARE;
        if directory.free() < needed {
            let room = needed.div_ceil(1 << 20);
            let problem = format!(
                "a sync failed, and there is not enough space to rewrite the file; free {room} MiB"
            );
            return Err(io::Error::new(io::ErrorKind::StorageFull, problem));
        }
        let new = Self::new(directory.create_replacement(which)?);
        let copied = self.copy_to(&new, length).and_then(|()| {
            // Keep the new file open and locked, so that any process that opens this name finds it
            // in use.
            lock(&self.memory).heir = Some(Arc::clone(&new.open));
            directory.replace(which)
        });
        if copied.is_err() {
            directory.remove_replacement(which);
        }
        copied.map(|()| new)
    }

    fn copy_to(&self, new: &Self, length: u64) -> io::Result<()> {
        for (start, end) in lock(&self.open.locks).iter() {
            if !new.try_lock_range(*start, *end).map_err(io_error)? {
                return Err(io::Error::new(
                    io::ErrorKind::ResourceBusy,
                    "another process has locked the new file",
                ));
            }
        }
        new.open.file.set_len(length).map_err(io_error)?;
        let mut piece = vec![0; COPY_BYTES];
        for at in (0..length).step_by(COPY_BYTES) {
            let piece = &mut piece[..COPY_BYTES.min((length - at) as usize)];
            self.read(at, piece).map_err(io_error)?;
            new.open.file.write(at, piece).map_err(io_error)?;
            if at == 0 {
                // Fail early if the disk is still broken.
                new.open.file.sync_data().map_err(io_error)?;
            }
        }
        new.open.file.sync_data().map_err(io_error)
    }
}

impl StorageBackend for DurableFile {
    fn len(&self) -> Result<u64, BackendError> {
        match lock(&self.memory).detached {
            Some(Detached { length, .. }) => Ok(length),
            None => self.open.file.len(),
        }
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        let memory = lock(&self.memory);
        if memory.detached.is_some() || memory.has_lost {
            return self.read_with(&memory, offset, out);
        }
        drop(memory);
        self.open.file.read(offset, out)
    }

    fn set_len(&self, length: u64) -> Result<(), BackendError> {
        let mut memory = lock(&self.memory);
        memory.cut(length);
        if let Some(it) = &mut memory.detached {
            *it = Detached {
                length,
                counts: it.counts.min(length),
            };
            return Ok(());
        }
        self.writable()?.set_len(length)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        let mut memory = lock(&self.memory);
        if memory.detached.is_some() {
            return Ok(());
        }
        if memory.has_lost {
            return Err(BackendError::Other("an earlier sync failed".into()));
        }
        let synced = self.open.file.sync_data();
        if synced.is_ok() {
            memory.blocks.clear();
        }
        memory.has_lost = synced.is_err();
        synced
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.write_in_parts(
            offset,
            data.chunks(UNSYNCED_BYTES_MAX).map(Bytes::copy_from_slice),
        )
    }

    /// Does nothing, so that this process keeps the locks.
    fn close(&self) -> Result<(), BackendError> {
        Ok(())
    }

    fn try_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        let mut locks = lock(&self.open.locks);
        // Read-only files cannot be locked, but no other process can write to them either.
        if locks.contains(&(start, end)) || self.open.is_read_only {
            return Ok(true);
        }
        let is_locked = self.open.file.try_lock_range(start, end)?;
        if is_locked {
            locks.push((start, end));
        }
        Ok(is_locked)
    }

    fn unlock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        let mut locks = lock(&self.open.locks);
        locks.retain(|range| *range != (start, end));
        if self.open.is_read_only {
            Ok(())
        } else {
            self.open.file.unlock_range(start, end)
        }
    }
}

impl DurableFile {
    /// Like [`StorageBackend::write`], but keeps `data` itself until the next sync, instead of a
    /// copy.
    pub(crate) fn write_owned(&self, offset: u64, data: &Bytes) -> Result<(), BackendError> {
        self.write_in_parts(
            offset,
            data.chunks(UNSYNCED_BYTES_MAX)
                .map(|part| data.slice_ref(part)),
        )
    }

    /// Writes consecutive parts, with a sync between them.
    fn write_in_parts(
        &self,
        offset: u64,
        parts: impl Iterator<Item = Bytes>,
    ) -> Result<(), BackendError> {
        for (at, part) in (offset..).step_by(UNSYNCED_BYTES_MAX).zip(parts) {
            if at > offset {
                self.sync_data()?;
            }
            self.write_part(at, &part)?;
        }
        Ok(())
    }

    fn write_part(&self, offset: u64, data: &Bytes) -> Result<(), BackendError> {
        let mut memory = lock(&self.memory);
        let mut at = offset;
        let mut rest = data.clone();
        while !rest.is_empty() {
            let number = at / BLOCK as u64;
            let begin = (at % BLOCK as u64) as usize;
            let part = rest.split_to((BLOCK - begin).min(rest.len()));
            at += part.len() as u64;
            let block = if part.len() == BLOCK {
                part
            } else {
                self.patched(&memory, number, begin, &part)?
            };
            memory.blocks.insert(number, block);
        }
        if let Some(it) = &mut memory.detached {
            it.length = it.length.max(at);
            return Ok(());
        }
        self.writable()?.write(offset, data)
    }

    fn writable(&self) -> Result<&dyn StorageBackend, BackendError> {
        if self.open.is_read_only {
            return Err(BackendError::Io(io::ErrorKind::ReadOnlyFilesystem.into()));
        }
        Ok(&*self.open.file)
    }

    /// Reads the current contents, including unsynced blocks.
    fn read_with(&self, memory: &Memory, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        if let Some(Detached { length, counts }) = memory.detached {
            if offset + out.len() as u64 > length {
                return Err(BackendError::Io(io::ErrorKind::UnexpectedEof.into()));
            }
            let (there, rest) =
                out.split_at_mut((counts.saturating_sub(offset) as usize).min(out.len()));
            self.open.file.read(offset, there)?;
            rest.fill(0);
        } else {
            self.open.file.read(offset, out)?;
        }
        memory.lay_over(offset, out);
        Ok(())
    }

    /// Returns a copy of a block with `part` written into it.
    fn patched(
        &self,
        memory: &Memory,
        number: u64,
        begin: usize,
        part: &[u8],
    ) -> Result<Bytes, BackendError> {
        let mut block = vec![0; BLOCK];
        let offset = number * BLOCK as u64;
        let length = match memory.detached {
            Some(Detached { length, .. }) => length,
            None => self.open.file.len()?,
        };
        let there = length.saturating_sub(offset).min(BLOCK as u64) as usize;
        self.read_with(memory, offset, &mut block[..there])?;
        block[begin..begin + part.len()].copy_from_slice(part);
        Ok(block.into())
    }
}

/// The files of a database. If this value is dropped while some data may not be on disk, the
/// process keeps the files and that data in memory, and the next open reuses them.
#[derive(Debug)]
pub(crate) struct Files {
    directory: Arc<dyn Directory>,
    /// Whether the database was just created.
    pub(crate) are_new: bool,
    pub(crate) database: DurableFile,
    pub(crate) journal: DurableFile,
}

/// Closed files whose data may not all be on disk.
static LEFT: Mutex<BTreeMap<PathBuf, [DurableFile; 2]>> = Mutex::new(BTreeMap::new());

impl Files {
    /// Opens or creates both files.
    pub(crate) fn open(directory: Arc<dyn Directory>) -> io::Result<Self> {
        let left = lock(&LEFT).remove(&directory.key());
        // Another process may have replaced the files.
        if let Some([database, journal]) = left
            && database.is_at(&*directory, Which::Database)
            && journal.is_at(&*directory, Which::Journal)
        {
            let mut files = Self {
                directory,
                are_new: false,
                database,
                journal,
            };
            files.settle()?;
            return Ok(files);
        }
        let are_new = directory.id(Which::Database).is_none();
        let database = DurableFile::new(directory.open(Which::Database)?);
        let journal = DurableFile::new(directory.open(Which::Journal)?);
        Ok(Self {
            directory,
            are_new,
            database,
            journal,
        })
    }

    fn settle(&mut self) -> io::Result<()> {
        self.database.settle(&*self.directory, Which::Database)?;
        self.journal.settle(&*self.directory, Which::Journal)
    }

    /// Syncs the directory.
    pub(crate) fn sync_names(&self) -> io::Result<()> {
        self.directory.sync_names()
    }

    /// Removes unfinished replacements left by an earlier process. The caller must hold the locks.
    pub(crate) fn clean(&self) {
        self.directory.remove_replacement(Which::Database);
        self.directory.remove_replacement(Which::Journal);
    }
}

impl Drop for Files {
    fn drop(&mut self) {
        if self.database.is_unsure() || self.journal.is_unsure() {
            let files = [self.database.clone(), self.journal.clone()];
            lock(&LEFT).insert(self.directory.key(), files);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use tempfile::tempdir;

    use super::*;
    use crate::directory::DiskDirectory;

    #[test]
    fn after_a_failed_sync_a_new_file_has_all_that_was_written() {
        let parent = tempdir().unwrap();
        let directory = DiskDirectory::of(&parent.path().join("a.redb"));
        let open =
            || Files::open(Arc::new(DiskDirectory::of(&parent.path().join("a.redb")))).unwrap();
        let whole = (Bound::Unbounded, Bound::Unbounded);
        let files = open();
        assert!(files.database.try_lock_range(whole.0, whole.1).unwrap());
        files.database.write(0, &[1; 9000]).unwrap();
        files.database.sync_data().unwrap();
        files.database.write(4090, &[2; 20]).unwrap();
        lock(&files.database.memory).has_lost = true;
        // Simulate the system returning the old contents.
        files.database.open.file.write(4090, &[1; 20]).unwrap();
        let old = directory.id(Which::Database);
        drop(files);

        let files = open();
        assert_ne!(directory.id(Which::Database), old);
        let mut expected = vec![1; 9000];
        expected[4090..4110].fill(2);
        assert!(fs::read(parent.path().join("a.redb")).unwrap() == expected);
        let names = fs::read_dir(parent.path()).unwrap().count();
        assert_eq!(names, 2, "only the database and its journal are left");
        let other = DurableFile::new(directory.open(Which::Database).unwrap());
        assert!(
            !other.try_lock_range(whole.0, whole.1).unwrap(),
            "the new file is unlocked"
        );
        drop(files);
        assert!(other.try_lock_range(whole.0, whole.1).unwrap());
    }
}
