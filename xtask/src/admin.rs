//! Sets up and administers a secured cluster with the `thane` command, as an operator would.

use crate::process::output_of;
use anyhow::{Context as _, Result, ensure};
use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

pub(crate) struct Admin {
    program: PathBuf,
    /// The directory that `thane init` wrote.
    pub(crate) files: PathBuf,
    pub(crate) token: String,
}

impl Admin {
    /// Runs `thane init`, which creates the directory `files` or adds hosts to it.
    pub(crate) fn init(program: &Path, flags: &str, files: &Path) -> Result<Self> {
        output_of(
            Command::new(program)
                .arg("init")
                .args(flags.split(' '))
                .arg(files),
        )?;
        let env = fs::read_to_string(files.join("env"))?;
        let token = env
            .lines()
            .find_map(|line| line.strip_prefix("export THANE_TOKEN="));
        let token = token.context("`thane init` wrote no token")?.to_owned();
        Ok(Self {
            program: program.to_owned(),
            files: files.to_owned(),
            token,
        })
    }

    /// A command for the agent at an RPC address. Spaces separate the arguments in `line`.
    pub(crate) fn command(&self, address: &str, line: &str) -> Command {
        let mut command = Command::new(&self.program);
        command
            .args(line.split(' '))
            .env("SERF_RPC_ADDR", address)
            .env("SERF_RPC_AUTH", &self.token);
        command
    }

    pub(crate) fn run(&self, address: &str, line: &str) -> Result<String> {
        Ok(output_of(&mut self.command(address, line))?
            .trim()
            .to_owned())
    }

    /// Checks that a command's output contains a string.
    pub(crate) fn expect(&self, address: &str, line: &str, expected: &str) -> Result<()> {
        let output = self.run(address, line)?;
        ensure!(
            output.contains(expected),
            "`thane {line}` at {address} did not print `{expected}`:\n{output}"
        );
        Ok(())
    }

    pub(crate) fn expect_alive(&self, address: &str, count: usize) -> Result<()> {
        let members = self.run(address, "members -status=alive")?;
        ensure!(
            members.lines().count() == count,
            "expected {count} live members at {address}:\n{members}"
        );
        Ok(())
    }
}
