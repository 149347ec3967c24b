//! An operator key and join tokens, for agents that require identities.

use crate::process::output_of;
use anyhow::{Context as _, Result};
use std::{
    fs,
    io::Write as _,
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
    process::Command,
};

#[derive(Debug)]
pub(crate) struct Operator {
    program: PathBuf,
    directory: PathBuf,
    public_key: String,
}

impl Operator {
    /// Creates the key in a directory that has none yet.
    pub(crate) fn new(program: &Path, directory: &Path) -> Result<Self> {
        let keygen = output_of(
            Command::new(program)
                .args(["operator", "keygen"])
                .arg(directory.join("operator.key")),
        )?;
        Ok(Self {
            program: program.to_owned(),
            directory: directory.to_owned(),
            public_key: keygen.trim().to_owned(),
        })
    }

    /// The flag for commands that sign something.
    pub(crate) fn key_flag(&self) -> String {
        format!(
            "-operator-key={}",
            self.directory.join("operator.key").display()
        )
    }

    /// Creates a token, and returns the flags of an agent that joins with it. The agent also needs
    /// `-data-dir`.
    pub(crate) fn flags(&self, names: &str, role: &str) -> Result<Vec<String>> {
        let arguments = [
            "identity",
            "token",
            &self.key_flag(),
            &format!("-role={role}"),
            names,
        ];
        let token = output_of(Command::new(&self.program).args(arguments))?;
        let path = self
            .directory
            .join(format!("{}.token", names.trim_end_matches('*')));
        let file = fs::File::options()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&path);
        file.and_then(|mut file| file.write_all(token.as_bytes()))
            .with_context(|| format!("cannot write {}", path.display()))?;
        Ok(vec![
            "-identity=required".to_owned(),
            format!("-operator-public-keys={}", self.public_key),
            format!("-join-token-file={}", path.display()),
        ])
    }
}
