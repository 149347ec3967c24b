//! Temporary directories for tests.

use std::fs;
use std::path::PathBuf;

/// A directory for one test, removed when the test ends.
pub(crate) struct Directory(PathBuf);

impl Directory {
    /// `name` must be unique to the test.
    pub(crate) fn new(name: &str) -> Self {
        let path = std::env::temp_dir().join(format!("thane-nodes-{name}-{}", std::process::id()));
        drop(fs::remove_dir_all(&path));
        fs::create_dir_all(&path).unwrap();
        Self(path)
    }

    /// The path of a file in the directory.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        drop(fs::remove_dir_all(&self.0));
    }
}
