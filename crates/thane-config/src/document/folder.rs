//! Documents in a folder, and their contents.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use super::Format;

/// Largest file. Those of people have a few kilobytes.
pub const FILE_BYTES_MAX: u64 = 1024 * 1024;

/// Most files in a folder.
const FILES_MAX: usize = 1024;

/// The documents of a folder, hidden ones as well, in the order of the bytes of their names.
///
/// # Errors
/// If it cannot be listed, or has too many.
pub fn documents(folder: &Path) -> io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(folder)? {
        let file = entry?.path();
        if is_document(&file) && !file.is_dir() {
            files.push(file);
        }
        if files.len() > FILES_MAX {
            return Err(io::Error::other(format!("more than {FILES_MAX} configuration files")));
        }
    }
    files.sort_unstable_by(|a, b| a.as_os_str().as_encoded_bytes().cmp(b.as_os_str().as_encoded_bytes()));
    Ok(files)
}

/// Whether a file of a folder is meant to be read, by its name. What Emacs (`.#NAME`) and macOS (`._NAME`) leave beside a file ends
/// as that does, and is none; copies of other editors and of package managers end in another way (`~`, `.swp`, `.bak`, `.dpkg-old`).
fn is_document(file: &Path) -> bool {
    let name = file.file_name().unwrap_or_default().as_encoded_bytes();
    let is_leftover = name.starts_with(b".#") || name.starts_with(b"._");
    !is_leftover && Format::of(file).is_some()
}

/// Reads a file of at most this many bytes.
///
/// # Errors
/// If it cannot be read, or is larger.
pub fn contents(path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
    let mut text = Vec::new();
    // One byte more shows that a file is too large.
    File::open(path)?.take(bytes_max + 1).read_to_end(&mut text)?;
    if text.len() as u64 > bytes_max {
        return Err(io::Error::other(format!("the file has more than {bytes_max} bytes")));
    }
    Ok(text)
}
