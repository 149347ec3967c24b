//! Creates several files in a directory. Either all of them are written, or none, and no file is
//! ever replaced.

use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _, fchown};
use std::path::Path;

use anyhow::anyhow;
use thane_term::hostport::error_text;

/// A file to create.
pub(crate) struct NewFile {
    pub(crate) name: String,
    pub(crate) contents: Vec<u8>,
    pub(crate) access: Access,
}

/// The users that may read a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    Shared,
    /// Only the agent that reads its configuration from the directory.
    Private,
    /// Only the user who runs the command.
    Owner,
}

/// Creates the directory if necessary, and then the files in order. After an error, it removes
/// whatever it has created.
///
/// # Errors
/// A message for the user.
pub(crate) fn create(directory: &Path, files: &[NewFile]) -> anyhow::Result<()> {
    let missing = directory
        .ancestors()
        .take_while(|path| !path.as_os_str().is_empty() && !path.exists());
    let directories: Vec<_> = missing.collect();
    let mut created = Vec::new();
    let failed = |path: &Path, error: io::Error| {
        anyhow!("Cannot write {}: {}", path.display(), error_text(&error))
    };
    let mut write_all = || {
        fs::create_dir_all(directory).map_err(|error| failed(directory, error))?;
        for file in files {
            let path = directory.join(&file.name);
            let opened = OpenOptions::new()
                .write(true)
                .create_new(true)
                .mode(0o600)
                .open(&path);
            let opened = opened.map_err(|error| failed(&path, error))?;
            created.push(path.clone());
            fill(opened, directory, file).map_err(|error| failed(&path, error))?;
        }
        Ok(())
    };
    let written = write_all();
    if written.is_err() {
        // The first error is the one to report.
        for path in &created {
            drop(fs::remove_file(path));
        }
        for path in &directories {
            drop(fs::remove_dir(path));
        }
    }
    written
}

fn fill(mut opened: File, directory: &Path, file: &NewFile) -> io::Result<()> {
    match file.access {
        // A strict umask would hide the file from an agent that runs as another user.
        Access::Shared => opened.set_permissions(Permissions::from_mode(0o644))?,
        Access::Private if rustix::process::geteuid().is_root() => {
            grant_to_agent(&opened, directory)?;
        }
        Access::Private | Access::Owner => {}
    }
    opened.write_all(&file.contents)?;
    opened.sync_all()
}

/// Root usually writes the configuration of an agent that runs as another user. Either that user
/// owns the directory or, as in the packaged setup, the user is in the directory's group and other
/// users have no access.
fn grant_to_agent(file: &File, directory: &Path) -> io::Result<()> {
    const OTHERS: u32 = 0o007;
    let directory = fs::metadata(directory)?;
    if directory.uid() != 0 {
        fchown(file, Some(directory.uid()), None)
    } else if directory.gid() != 0 && directory.mode() & OTHERS == 0 {
        fchown(file, None, Some(directory.gid()))?;
        file.set_permissions(Permissions::from_mode(0o640))
    } else {
        Ok(())
    }
}
