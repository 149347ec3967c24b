//! Lists and reads the documents in a directory.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use super::Format;

/// Maximum size of a file. Typical files are a few kilobytes.
pub const FILE_BYTES_MAX: u64 = 1024 * 1024;

/// Maximum number of documents in a directory.
const FILES_MAX: usize = 1024;

/// Lists the documents in a directory, including hidden ones, sorted bytewise by name.
///
/// # Errors
/// If the directory cannot be listed, or has too many documents.
pub fn documents(folder: &Path) -> io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(folder)? {
        let file = entry?.path();
        if is_document(&file) && !file.is_dir() {
            files.push(file);
        }
        if files.len() > FILES_MAX {
            return Err(io::Error::other(format!(
                "more than {FILES_MAX} configuration files"
            )));
        }
    }
    files.sort_unstable_by(|a, b| {
        a.as_os_str()
            .as_encoded_bytes()
            .cmp(b.as_os_str().as_encoded_bytes())
    });
    Ok(files)
}

/// Whether a file should be read, judging by its name. The auxiliary files of Emacs (`.#NAME`) and
/// macOS (`._NAME`) keep the original's extension, so they are excluded explicitly. Backups from
/// other editors and package managers have different suffixes (`~`, `.swp`, `.bak`, `.dpkg-old`).
fn is_document(file: &Path) -> bool {
    let name = file.file_name().unwrap_or_default().as_encoded_bytes();
    let is_leftover = name.starts_with(b".#") || name.starts_with(b"._");
    !is_leftover && Format::of(file).is_some()
}

/// Reads a file of at most this many bytes.
///
/// # Errors
/// If the file cannot be read or is too large.
pub fn contents(path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
    let mut text = Vec::new();
    // Read one extra byte to detect an oversized file.
    File::open(path)?
        .take(bytes_max + 1)
        .read_to_end(&mut text)?;
    if text.len() as u64 > bytes_max {
        return Err(io::Error::other(format!(
            "the file is larger than {bytes_max} bytes"
        )));
    }
    Ok(text)
}
