//! Atomic file replacement, used for the node's keyring and snapshot.

mod claim;
pub(crate) mod foreign;

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read as _, Seek as _, Write as _};
use std::path::{Path, PathBuf};

pub use claim::{Claim, Taken};

/// Maximum size of a file that Thane overwrites in place.
const OVERWRITTEN_BYTES_MAX: u64 = 1 << 20;

/// Maximum length of a chain of symbolic links, the same as the system's limit.
const LINKS_MAX: usize = 40;

/// Atomically replaces the contents of a file: writes a temporary file next to it (with the suffix
/// `.thane.tmp`), syncs it to disk, and renames it over the original. Readers see either the old or
/// the new contents, even after a power failure. The mode and symbolic links are preserved, as is
/// the owner where permitted. A new file is accessible only to its owner.
///
/// If the directory does not allow this, as with a single file mounted into a container, the file
/// is overwritten in place.
///
/// # Errors
/// Any I/O error. The old contents remain in that case.
///
/// ```
/// let path = std::env::temp_dir().join(format!("thane-replaced-{}", std::process::id()));
/// thane::files::replace(&path, b"first")?;
/// thane::files::replace(&path, b"second")?;
/// assert_eq!(std::fs::read(&path)?, b"second");
/// std::fs::remove_file(&path)?;
/// # Ok::<(), std::io::Error>(())
/// ```
pub fn replace(path: &Path, content: &[u8]) -> io::Result<()> {
    let path = target(path);
    // The rename would replace a device or pipe with a regular file.
    if fs::metadata(&path).is_ok_and(|found| !found.is_file() && !found.is_dir()) {
        return Err(io::Error::new(
            io::ErrorKind::InvalidInput,
            "it is not a regular file",
        ));
    }
    // Only Thane uses this name, so an existing file can be removed.
    let temporary = with_suffix(&path, ".thane.tmp");
    match write_temporary(&temporary, &path, content, 0o600)
        .and_then(|()| rename(&temporary, &path))
    {
        Err(error) if is_about_the_directory(&error) => {
            drop(fs::remove_file(&temporary));
            // If there is nothing to overwrite, the directory is the problem.
            overwrite(&path, content).map_err(|later| {
                if later.kind() == io::ErrorKind::NotFound {
                    error
                } else {
                    later
                }
            })
        }
        Err(error) => {
            // The file may be incomplete. The next attempt would remove it too.
            drop(fs::remove_file(&temporary));
            Err(error)
        }
        Ok(()) => Ok(()),
    }
}

/// Overwrites a file in place. On failure, usually because the disk is full, restores the old
/// contents, which still fit.
fn overwrite(path: &Path, content: &[u8]) -> io::Result<()> {
    let mut file = OpenOptions::new().read(true).write(true).open(path)?;
    let mut old = Vec::new();
    (&mut file)
        .take(OVERWRITTEN_BYTES_MAX)
        .read_to_end(&mut old)?;
    let mut put = |content: &[u8]| {
        file.rewind()?;
        file.write_all(content)?;
        file.set_len(content.len() as u64)?;
        file.sync_all()
    };
    put(content).inspect_err(|_reason| {
        // Best effort: there is no other fallback.
        drop(put(&old));
    })
}

/// Creates `temporary` and syncs it to disk. It gets the mode and owner of `model`, if that file
/// exists.
pub(crate) fn write_temporary(
    temporary: &Path,
    model: &Path,
    content: &[u8],
    mode: u32,
) -> io::Result<()> {
    match fs::remove_file(temporary) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let mut options = OpenOptions::new();
    options.write(true).create_new(true);
    set_mode(&mut options, mode);
    let mut file = options.open(temporary)?;
    if let Ok(model) = fs::metadata(model) {
        file.set_permissions(with_owner(&file, &model)?)?;
    }
    file.write_all(content)?;
    file.sync_all()
}

/// Renames a file and syncs its directory.
pub(crate) fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    sync_directory(to);
    Ok(())
}

/// Follows symbolic links to the file's real path, which need not exist yet. A replacement must go
/// there, or it would replace the link.
pub(crate) fn target(path: &Path) -> PathBuf {
    let mut path = path.to_owned();
    for _link in 0..LINKS_MAX {
        let Ok(next) = fs::read_link(&path) else {
            break;
        };
        path = path.parent().unwrap_or(Path::new("")).join(next);
    }
    path
}

/// Appends a suffix to a path.
pub fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

/// Returns the directory that contains a path, which is `.` for a bare file name.
pub fn parent_of(path: &Path) -> &Path {
    path.parent()
        .filter(|parent| !parent.as_os_str().is_empty())
        .unwrap_or(Path::new("."))
}

/// Syncs the parent directory. Errors are only logged, because not all file systems support this
/// and the rename has already happened.
fn sync_directory(path: &Path) {
    let directory = parent_of(path);
    if let Err(error) = File::open(directory).and_then(|directory| directory.sync_all()) {
        tracing::debug!(target: "thane::driver", kind = "sync_directory", %error, "cannot sync {}", directory.display());
    }
}

fn is_about_the_directory(error: &io::Error) -> bool {
    use io::ErrorKind::{CrossesDevices, PermissionDenied, ReadOnlyFilesystem, ResourceBusy};
    matches!(
        error.kind(),
        PermissionDenied | ReadOnlyFilesystem | ResourceBusy | CrossesDevices
    )
}

/// Gives a new file the owner and group of `model`, as far as permitted. Returns the mode to use:
/// `model`'s mode, without the group permissions if the groups differ.
#[cfg(unix)]
fn with_owner(file: &File, model: &fs::Metadata) -> io::Result<fs::Permissions> {
    use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown};

    let new = file.metadata()?;
    // Use the file descriptor, because the path may have become a link by now. This needs superuser
    // rights; otherwise the file stays with the current user.
    if new.gid() != model.gid() {
        drop(fchown(file, None, Some(model.gid())));
    }
    if new.uid() != model.uid() {
        drop(fchown(file, Some(model.uid()), None));
    }
    let mask = if file.metadata()?.gid() == model.gid() {
        0o7777
    } else {
        0o7707
    };
    Ok(fs::Permissions::from_mode(model.mode() & mask))
}

/// Other systems have no Unix file owners.
#[cfg(not(unix))]
fn with_owner(_file: &File, model: &fs::Metadata) -> io::Result<fs::Permissions> {
    Ok(model.permissions())
}

/// Returns options with which a new file is accessible only to its owner.
pub fn private_options() -> OpenOptions {
    let mut options = OpenOptions::new();
    set_mode(&mut options, 0o600);
    options
}

/// Sets the mode for a new file, before the umask is applied.
#[cfg(unix)]
pub(crate) fn set_mode(options: &mut OpenOptions, mode: u32) {
    std::os::unix::fs::OpenOptionsExt::mode(options, mode);
}

/// Other systems have no Unix file modes.
#[cfg(not(unix))]
pub(crate) fn set_mode(_options: &mut OpenOptions, _mode: u32) {}

#[cfg(test)]
#[cfg(unix)]
mod tests {
    use std::process::{Command, Stdio};

    use tempfile::tempdir;

    use super::*;

    const OVERWRITTEN: &str = "THANE_TEST_OVERWRITTEN";

    #[test]
    fn a_file_is_overwritten_with_less_and_with_more() {
        let directory = tempdir().unwrap();
        let path = directory.path().join("file");
        for content in ["first", "a longer second", "3"] {
            fs::write(&path, "before").unwrap();
            overwrite(&path, content.as_bytes()).unwrap();
            assert_eq!(fs::read_to_string(&path).unwrap(), content);
        }
    }

    /// Runs only in the other test's child process, where files are limited to 1 KiB.
    #[test]
    fn on_a_full_disk() {
        let Some(path) = std::env::var_os(OVERWRITTEN) else {
            return;
        };
        let error = overwrite(Path::new(&path), &[b'n'; 5000]).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::FileTooLarge, "{error}");
    }

    #[test]
    fn a_full_disk_preserves_the_old_contents() {
        let directory = tempdir().unwrap();
        let path = directory.path().join("file");
        let old = vec![b'o'; 300];
        fs::write(&path, &old).unwrap();
        let child = Command::new("sh")
            .args(["-c", "trap '' XFSZ; ulimit -S -f 1; exec \"$0\" \"$@\""])
            .arg(std::env::current_exe().unwrap())
            .args(["--exact", "files::tests::on_a_full_disk"])
            .env(OVERWRITTEN, &path)
            .stdin(Stdio::null())
            .output()
            .unwrap();
        let said = String::from_utf8_lossy(&child.stdout);
        assert!(
            child.status.success() && said.contains("1 passed"),
            "{said}"
        );
        assert_eq!(fs::read(&path).unwrap(), old);
    }

    #[test]
    fn a_link_is_preserved_even_if_its_target_is_missing() {
        let temporary = tempdir().unwrap();
        let directory = temporary.path();
        fs::create_dir_all(directory.join("real")).unwrap();
        let link = directory.join("link");
        std::os::unix::fs::symlink("real/file", &link).unwrap();
        for content in ["first", "second"] {
            replace(&link, content.as_bytes()).unwrap();
            assert_eq!(
                fs::read_to_string(directory.join("real/file")).unwrap(),
                content
            );
            assert!(fs::symlink_metadata(&link).unwrap().is_symlink());
        }
    }

    #[test]
    fn a_device_is_left_alone() {
        assert_eq!(
            replace(Path::new("/dev/null"), b"x")
                .unwrap_err()
                .to_string(),
            "it is not a regular file"
        );
    }

    /// A writable file in a read-only directory. (For the superuser, this exercises the normal path
    /// instead.)
    #[test]
    fn where_the_directory_cannot_be_written_the_file_is_overwritten() {
        use std::os::unix::fs::PermissionsExt as _;
        let temporary = tempdir().unwrap();
        let directory = temporary.path();
        let path = directory.join("file");
        fs::write(&path, "before").unwrap();
        fs::set_permissions(directory, fs::Permissions::from_mode(0o555)).unwrap();
        let replaced = replace(&path, b"after");
        fs::set_permissions(directory, fs::Permissions::from_mode(0o755)).unwrap();
        replaced.unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "after");
        assert_eq!(
            fs::read_dir(directory).unwrap().count(),
            1,
            "no temporary file is left behind"
        );
    }
}
