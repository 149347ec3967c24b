//! File operations on the database and its journal, with the durability that they need.

use std::fmt;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};

use redb::StorageBackend;
use redb::backends::FileBackend;
use thane::files::{parent_of, private_options, with_suffix};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Which {
    Database,
    Journal,
}

/// An open file.
#[derive(Debug)]
pub(crate) struct Opened {
    pub(crate) file: Box<dyn StorageBackend>,
    /// Distinguishes the file from a later replacement.
    pub(crate) id: FileId,
    /// Whether the file is on a read-only file system.
    pub(crate) is_read_only: bool,
}

/// The device and the inode.
pub(crate) type FileId = (u64, u64);

/// The directory of a database. Tests use a simulated directory.
pub(crate) trait Directory: fmt::Debug + Send + Sync {
    /// Identifies the directory within this process.
    fn key(&self) -> PathBuf;

    /// Opens or creates a file, and drops it from the page cache, so that reads show what is on
    /// disk.
    fn open(&self, which: Which) -> io::Result<Opened>;

    /// Creates an empty file that will replace this one.
    fn create_replacement(&self, which: Which) -> io::Result<Opened>;

    /// Renames the new file over the old one, and syncs the directory.
    fn replace(&self, which: Which) -> io::Result<()>;

    /// Removes the new file, if there is one.
    fn remove_replacement(&self, which: Which);

    /// Syncs the directory, so that new files survive a crash.
    fn sync_names(&self) -> io::Result<()>;

    /// The ID of the file that currently has this name.
    fn id(&self, which: Which) -> Option<FileId>;

    /// Free space, in bytes.
    fn free(&self) -> u64;
}

/// A directory in the real file system.
#[derive(Debug)]
pub(crate) struct DiskDirectory {
    database: PathBuf,
    journal: PathBuf,
}

impl DiskDirectory {
    /// `database` is the path of the database. The journal is stored next to it.
    pub(crate) fn of(database: &Path) -> Self {
        // Follow symbolic links, so that a new file does not replace the link.
        let database = fs::canonicalize(database).unwrap_or_else(|_new| {
            let parent = parent_of(database)
                .canonicalize()
                .unwrap_or_else(|_error| parent_of(database).into());
            parent.join(database.file_name().unwrap_or_default())
        });
        Self {
            journal: database.with_extension("journal"),
            database,
        }
    }

    fn path(&self, which: Which) -> &Path {
        match which {
            Which::Database => &self.database,
            Which::Journal => &self.journal,
        }
    }

    fn replacement_path(&self, which: Which) -> PathBuf {
        with_suffix(self.path(which), ".new")
    }
}

/// Makes the names in a directory durable.
pub(crate) fn sync_directory(path: &Path) -> io::Result<()> {
    if !cfg!(unix) {
        return Ok(());
    }
    match File::open(path)?.sync_all() {
        // Some network file systems cannot sync directories, and need not.
        Err(error)
            if matches!(
                error.kind(),
                io::ErrorKind::InvalidInput | io::ErrorKind::Unsupported
            ) =>
        {
            Ok(())
        }
        synced => synced,
    }
}

impl Directory for DiskDirectory {
    fn key(&self) -> PathBuf {
        self.database.clone()
    }

    fn open(&self, which: Which) -> io::Result<Opened> {
        let path = self.path(which);
        let (file, is_read_only) = match options().create(true).truncate(false).open(path) {
            Err(error) if error.kind() == io::ErrorKind::ReadOnlyFilesystem => {
                (File::open(path).map_err(|_missing| error)?, true)
            }
            opened => (opened?, false),
        };
        forget_pages(&file);
        opened(file, is_read_only)
    }

    fn create_replacement(&self, which: Which) -> io::Result<Opened> {
        self.remove_replacement(which);
        let file = options()
            .create_new(true)
            .open(self.replacement_path(which))?;
        if let Ok(old) = fs::metadata(self.path(which)) {
            take_after(&file, &old)?;
        }
        opened(file, false)
    }

    fn replace(&self, which: Which) -> io::Result<()> {
        fs::rename(self.replacement_path(which), self.path(which))?;
        self.sync_names()
    }

    fn remove_replacement(&self, which: Which) {
        // The file may not exist. If it exists and cannot be removed, the next attempt to create it
        // reports the error.
        _ = fs::remove_file(self.replacement_path(which));
    }

    fn sync_names(&self) -> io::Result<()> {
        sync_directory(parent_of(&self.database))
    }

    fn id(&self, which: Which) -> Option<FileId> {
        fs::metadata(self.path(which))
            .ok()
            .map(|metadata| id_of(&metadata))
    }

    #[cfg(unix)]
    fn free(&self) -> u64 {
        rustix::fs::statvfs(parent_of(&self.database))
            .map_or(u64::MAX, |stats| stats.f_bavail * stats.f_frsize)
    }

    #[cfg(not(unix))]
    fn free(&self) -> u64 {
        u64::MAX
    }
}

/// Only the owner can read the files, since they hold the member's private key.
fn options() -> OpenOptions {
    let mut options = private_options();
    options.read(true).write(true);
    options
}

fn opened(file: File, is_read_only: bool) -> io::Result<Opened> {
    let id = id_of(&file.metadata()?);
    Ok(Opened {
        file: Box::new(FileBackend::new(file)),
        id,
        is_read_only,
    })
}

#[cfg(unix)]
fn id_of(file: &fs::Metadata) -> FileId {
    use std::os::unix::fs::MetadataExt as _;

    (file.dev(), file.ino())
}

#[cfg(not(unix))]
fn id_of(_file: &fs::Metadata) -> FileId {
    (0, 0)
}

/// Copies the mode of the old file, and its owner if that is allowed.
#[cfg(unix)]
fn take_after(file: &File, old: &fs::Metadata) -> io::Result<()> {
    use std::os::unix::fs::{MetadataExt as _, fchown};

    let new = file.metadata()?;
    if (new.uid(), new.gid()) != (old.uid(), old.gid()) {
        // Only root may change the owner, and only root needs to: after a run as root, the node may
        // run as its usual user again.
        _ = fchown(file, Some(old.uid()), Some(old.gid()));
    }
    file.set_permissions(old.permissions())
}

#[cfg(not(unix))]
fn take_after(_file: &File, _old: &fs::Metadata) -> io::Result<()> {
    Ok(())
}

/// Drops the file from the page cache.
///
/// After a failed fsync, the page cache may hold data that is not on disk but is marked clean. An
/// earlier process may have left such pages. Anything built on them would be lost at the next
/// reboot.
fn forget_pages(file: &File) {
    // Write back dirty pages first. If that fails they are lost, as after a power loss.
    _ = file.sync_data();
    #[cfg(any(target_os = "linux", target_os = "android", target_os = "freebsd"))]
    {
        // This fails on in-memory file systems, which have nothing to drop.
        _ = rustix::fs::fadvise(file, 0, None, rustix::fs::Advice::DontNeed);
    }
}
