//! Shorthands for the files in a temporary directory.

use std::fs;

use tempfile::TempDir;

/// Access to the files in a [`TempDir`]. Paths are strings, because most end up in a command line.
pub trait TempDirExt {
    /// Returns the path of a file, which need not exist.
    fn file(&self, name: &str) -> String;

    /// Writes a file, and returns its path.
    fn write(&self, name: &str, text: &str) -> String {
        let path = self.file(name);
        fs::write(&path, text).unwrap_or_else(|error| panic!("cannot write {path}: {error}"));
        path
    }

    /// Returns the text of a file, which is empty if the file cannot be read.
    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.file(name)).unwrap_or_default()
    }
}

impl TempDirExt for TempDir {
    fn file(&self, name: &str) -> String {
        self.path().join(name).display().to_string()
    }
}
