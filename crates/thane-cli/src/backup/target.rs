//! The file that a backup is written to. It gets its final name only once it is complete and synced
//! to disk.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Seek as _, Write as _};
use std::path::{Path, PathBuf};

/// A temporary file next to the final one. It is removed unless it is committed.
#[derive(Debug)]
pub(super) struct Target {
    file: File,
    temporary: PathBuf,
    path: PathBuf,
}

impl Target {
    pub(super) fn create(path: &Path) -> io::Result<Self> {
        // A rename would replace a device or a pipe instead of writing to it.
        if fs::metadata(path).is_ok_and(|found| !found.is_file()) {
            return Err(io::Error::other(
                "it is not a regular file; use - to write to standard output",
            ));
        }
        // If the path is a symbolic link, write to its target so that the link is preserved.
        let path = fs::canonicalize(path).unwrap_or_else(|_new| path.to_owned());
        let mut temporary = path.clone().into_os_string();
        temporary.push(format!(
            ".{:08x}.tmp",
            getrandom::u32().map_err(|error| io::Error::other(error.to_string()))?
        ));
        let mut options = thane::files::private_options();
        options.read(true).write(true).create_new(true);
        Ok(Self {
            file: options.open(&temporary)?,
            temporary: temporary.into(),
            path,
        })
    }

    pub(super) fn append(&mut self, data: &[u8]) -> io::Result<()> {
        self.file.write_all(data)
    }

    /// Syncs the file, and returns a reader for everything that was written.
    pub(super) fn read_back(&mut self) -> io::Result<impl BufRead> {
        self.file.sync_all()?;
        self.file.rewind()?;
        Ok(BufReader::new(&self.file))
    }

    pub(super) fn commit(self) -> io::Result<()> {
        fs::rename(&self.temporary, &self.path)?;
        let directory = self
            .path
            .parent()
            .filter(|parent| !parent.as_os_str().is_empty());
        // Ignore errors: not every file system can sync a directory, and the file itself is
        // complete.
        _ = File::open(directory.unwrap_or(Path::new(".")))
            .and_then(|directory| directory.sync_all());
        Ok(())
    }
}

impl Drop for Target {
    fn drop(&mut self) {
        // After a commit, there is nothing to remove.
        _ = fs::remove_file(&self.temporary);
    }
}
