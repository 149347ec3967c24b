//! Permissions of files that contain secrets.

use std::path::Path;

/// Returns whether every user of this machine can read a file. Access for a group is taken to be
/// deliberate, and a directory that others cannot enter protects the files in it.
#[cfg(unix)]
pub fn is_readable_by_others(file: &Path) -> bool {
    use std::os::unix::fs::PermissionsExt as _;

    const READ: u32 = 0o004;
    const ENTER: u32 = 0o001;
    let allows = |path: &Path, bit| {
        path.metadata()
            .is_ok_and(|found| found.permissions().mode() & bit != 0)
    };
    file.canonicalize().is_ok_and(|file| {
        file.is_file()
            && allows(&file, READ)
            && file
                .ancestors()
                .skip(1)
                .all(|directory| allows(directory, ENTER))
    })
}

/// Other systems use access control lists, which Thane does not inspect.
#[cfg(not(unix))]
pub fn is_readable_by_others(_file: &Path) -> bool {
    false
}
