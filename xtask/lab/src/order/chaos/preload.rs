//! Faults that need a library inside the agent's process: a hung disk, and a monotonic clock that
//! misses a suspension.

use anyhow::Result;
use std::{
    fs::{self, File, Permissions},
    os::unix::fs::{FileExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
    process::Command,
};

use crate::process::succeeds_quietly;

const SOURCE: &str = include_str!("../../../../../crates/thane-agent/tests/support/faults.c");

/// The fields of the library's `struct faults`.
#[derive(Debug, Clone, Copy)]
pub(super) enum Field {
    SuspendedSeconds,
    IsDiskHung,
    HungSyncs,
}

/// Builds the library, and returns a script that runs `program` with it.
pub(super) fn wrap(program: &Path, directory: &Path) -> Result<PathBuf> {
    let source = directory.join("faults.c");
    let library = directory.join("faults.so");
    fs::write(&source, SOURCE)?;
    succeeds_quietly(
        Command::new("cc")
            .args(["-shared", "-fPIC", "-O1", "-o"])
            .args([&library, &source]),
    )?;
    let script = directory.join("thane");
    let text = format!(
        "#!/bin/sh\n[ \"$1\" = agent ] && export LD_PRELOAD='{}' THANE_FAULTS='{}/faults-'$$\nexec \
         '{}' \"$@\"\n",
        library.display(),
        directory.display(),
        std::path::absolute(program)?.display(),
    );
    fs::write(&script, text)?;
    fs::set_permissions(&script, Permissions::from_mode(0o755))?;
    Ok(script)
}

/// The state of the library in one process.
pub(super) struct Control(File);

impl Control {
    pub(super) fn open(directory: &Path, pid: u32) -> Result<Self> {
        Ok(Self(
            File::options()
                .read(true)
                .write(true)
                .open(directory.join(format!("faults-{pid}")))?,
        ))
    }

    pub(super) fn get(&self, field: Field) -> Result<u64> {
        let mut bytes = [0; 8];
        self.0.read_exact_at(&mut bytes, 8 * field as u64)?;
        Ok(u64::from_le_bytes(bytes))
    }

    pub(super) fn set(&self, field: Field, value: u64) -> Result<()> {
        Ok(self
            .0
            .write_all_at(&value.to_le_bytes(), 8 * field as u64)?)
    }
}
