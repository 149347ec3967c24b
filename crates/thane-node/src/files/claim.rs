//! Exclusive use of a file: a process claims a file for as long as it runs, and a second process
//! gets an error.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use super::{target, with_suffix};

/// How long to wait for a holder that may be exiting. A stopping node takes at most this long to
/// flush its files.
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);

/// The interval between attempts to take the lock.
const LOOK_INTERVAL: Duration = Duration::from_millis(50);

/// An exclusive claim on a file. It lasts until it is dropped or the process exits for any reason.
///
/// The claim locks a sibling file with the suffix `.lock`, because the file itself is replaced from
/// time to time. It only excludes processes that also claim the file. If locks are unsupported
/// (some network file systems) or the lock file cannot be created (a single file mounted into a
/// container), every claim succeeds.
#[derive(Debug)]
pub struct Claim {
    lock: Option<(PathBuf, File)>,
}

/// Another process has claimed the file.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{path} is in use by another agent or node on this machine; give each its own file")]
#[non_exhaustive]
pub struct Taken {
    /// The path of the file.
    pub path: PathBuf,
}

impl Claim {
    /// Claims a file, which need not exist yet. Blocks for up to five seconds while another process
    /// holds the claim.
    ///
    /// # Errors
    /// If the file is still claimed after that.
    ///
    /// ```
    /// use thane::files::Claim;
    ///
    /// let path = std::env::temp_dir().join(format!("thane-claimed-{}", std::process::id()));
    /// let claim = Claim::take(&path)?;
    /// assert!(Claim::take_at_once(&path).is_err());
    /// drop(claim);
    /// assert!(Claim::take_at_once(&path).is_ok());
    /// # Ok::<(), thane::files::Taken>(())
    /// ```
    pub fn take(path: &Path) -> Result<Self, Taken> {
        Self::take_within(path, LOCK_TIMEOUT)
    }

    /// Like [`Claim::take`], but does not wait.
    ///
    /// # Errors
    /// If another process holds the claim.
    pub fn take_at_once(path: &Path) -> Result<Self, Taken> {
        Self::take_within(path, Duration::ZERO)
    }

    fn take_within(path: &Path, timeout: Duration) -> Result<Self, Taken> {
        let lock_path = with_suffix(&target(path), ".lock");
        let begun = Instant::now();
        loop {
            let locked = open(&lock_path)
                .map_err(TryLockError::Error)
                .and_then(|file| {
                    file.try_lock()?;
                    Ok(file)
                });
            match locked {
                // The previous holder may have removed the file before we locked it. Such a lock
                // would not exclude later processes.
                Ok(file) if !is_at(&file, &lock_path) => {}
                Ok(file) => {
                    return Ok(Self {
                        lock: Some((lock_path, file)),
                    });
                }
                Err(TryLockError::WouldBlock) if begun.elapsed() >= timeout => {
                    return Err(Taken {
                        path: path.to_owned(),
                    });
                }
                Err(TryLockError::WouldBlock) => std::thread::sleep(LOOK_INTERVAL),
                Err(TryLockError::Error(error)) => {
                    tracing::debug!(target: "thane::driver", kind = "no_lock", %error, "cannot lock {}, so cannot check whether another node is using {}", lock_path.display(), path.display());
                    return Ok(Self { lock: None });
                }
            }
        }
    }
}

/// Removes the lock file while it is still locked, so that a process waiting for the lock sees that
/// the file is gone.
impl Drop for Claim {
    fn drop(&mut self) {
        if let Some((path, file)) = &self.lock {
            // A nonempty file was not created by Thane.
            let is_ours = file
                .metadata()
                .is_ok_and(|found| found.is_file() && found.len() == 0);
            if is_ours && is_at(file, path) {
                // A lock file that cannot be removed does no harm.
                drop(fs::remove_file(path));
            }
        }
    }
}

/// Opens or creates the lock file. If another user created it, it may be read-only.
fn open(path: &Path) -> io::Result<File> {
    // Opening anything but a regular file could block.
    if fs::symlink_metadata(path).is_ok_and(|found| !found.is_file()) {
        return Err(io::Error::other(
            "the path exists and is not a regular file",
        ));
    }
    // Windows cannot lock a file that is only open for appending.
    match OpenOptions::new()
        .read(true)
        .append(true)
        .create(true)
        .open(path)
    {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => File::open(path),
        opened => opened,
    }
}

/// Whether `path` still refers to the open file.
#[cfg(unix)]
fn is_at(file: &File, path: &Path) -> bool {
    use std::os::unix::fs::MetadataExt as _;

    match (file.metadata(), fs::metadata(path)) {
        (Ok(open), Ok(named)) => (open.dev(), open.ino()) == (named.dev(), named.ino()),
        _ => false,
    }
}

/// On other systems an open file cannot be removed.
#[cfg(not(unix))]
fn is_at(_file: &File, path: &Path) -> bool {
    path.exists()
}

#[cfg(test)]
#[cfg(unix)]
mod tests {
    use tempfile::tempdir;

    use super::*;

    #[test]
    fn a_file_has_one_owner_by_whichever_name() {
        let directory = tempdir().unwrap();
        let file = directory.path().join("file");
        let link = directory.path().join("link");
        std::os::unix::fs::symlink("file", &link).unwrap();
        let claim = Claim::take(&file).unwrap();
        assert_eq!(
            Claim::take_at_once(&link).unwrap_err(),
            Taken { path: link.clone() }
        );
        // Replace the file, as compaction does.
        fs::write(directory.path().join("new"), "new").unwrap();
        fs::rename(directory.path().join("new"), &file).unwrap();
        assert!(
            Claim::take_at_once(&file).is_err(),
            "a file that is replaced stays claimed"
        );
        assert!(Claim::take_at_once(&directory.path().join("other")).is_ok());
        drop(claim);
        drop(Claim::take_at_once(&link).unwrap());
        assert_eq!(
            fs::read_dir(&directory).unwrap().count(),
            2,
            "no lock file is left"
        );
    }

    #[test]
    fn competing_claims_never_overlap() {
        let directory = tempdir().unwrap();
        let file = directory.path().join("file");
        let busy = directory.path().join("busy");
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| {
                    for _ in 0..20 {
                        let Ok(claim) = Claim::take(&file) else {
                            continue;
                        };
                        fs::create_dir(&busy).expect("no other process holds the claim");
                        fs::remove_dir(&busy).unwrap();
                        drop(claim);
                    }
                });
            }
        });
    }

    #[test]
    fn every_claim_succeeds_if_locking_is_impossible() {
        let directory = tempdir().unwrap();
        fs::create_dir(directory.path().join("file.lock")).unwrap();
        let _first = Claim::take_at_once(&directory.path().join("file")).unwrap();
        Claim::take_at_once(&directory.path().join("file")).unwrap();
        Claim::take_at_once(Path::new("/no/such/directory/file")).unwrap();
    }
}
