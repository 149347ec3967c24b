//! Helpers for running child processes.

use anyhow::{Context as _, Result, bail, ensure};
use std::{
    collections::BTreeMap,
    env,
    ffi::OsString,
    io::Write as _,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::{Mutex, PoisonError},
};

/// A command for the `cargo` that started this binary.
pub fn cargo() -> Command {
    Command::new(env::var_os("CARGO").unwrap_or_else(|| OsString::from("cargo")))
}

/// Cargo's target directory.
pub fn target_folder() -> PathBuf {
    env::var_os("CARGO_TARGET_DIR").map_or_else(|| Path::new("target").to_owned(), PathBuf::from)
}

/// The Cargo configuration that optimizes the protocol and its simulators.
pub const OPTIMIZED: &str = "--config=.cargo/optimized.toml";

/// Builds the agent with a Cargo profile other than `dev`, and returns the path of the binary.
///
/// Selecting only the agent's package keeps test-only features out of the build, which
/// `cargo xtask tidy` checks.
pub fn build_agent(profile: &str) -> Result<PathBuf> {
    println!("==> building the agent with the `{profile}` profile");
    if !succeeds(cargo().args([
        "build",
        "--locked",
        "--profile",
        profile,
        "--package=thane-agent",
    ]))? {
        bail!("the agent does not compile");
    }
    Ok(crate::root()
        .join(target_folder())
        .join(profile)
        .join("thane"))
}

/// Runs a command with inherited output, and returns whether it succeeded.
pub fn succeeds(command: &mut Command) -> Result<bool> {
    println!("    {}", line_of(command));
    let status = command
        .status()
        .with_context(|| format!("cannot start `{}`", line_of(command)))?;
    Ok(status.success())
}

/// Runs a command with inherited output, and fails if the command does.
pub fn run(command: &mut Command) -> Result<()> {
    ensure!(succeeds(command)?, "`{}` failed", line_of(command));
    Ok(())
}

/// Runs a command and discards its output.
pub fn succeeds_quietly(command: &mut Command) -> Result<()> {
    output_of(command).map(|_nothing| ())
}

/// Runs a command to completion, and returns its standard output.
pub fn output_of(command: &mut Command) -> Result<String> {
    let output = command
        .output()
        .with_context(|| format!("cannot start `{}`", line_of(command)))?;
    if !output.status.success() {
        // Serf's commands print their errors on standard output.
        let both = [output.stdout, output.stderr].concat();
        let errors = String::from_utf8_lossy(&both);
        bail!(
            "`{}` failed with {}: {}",
            line_of(command),
            output.status,
            errors.trim()
        );
    }
    String::from_utf8(output.stdout)
        .with_context(|| format!("the output of `{}` is not UTF-8", line_of(command)))
}

/// Formats a command as it would be typed.
pub fn line_of(command: &Command) -> String {
    let program = Path::new(command.get_program())
        .file_name()
        .unwrap_or(command.get_program());
    let words = [program].into_iter().chain(command.get_args());
    words
        .map(|word| word.to_string_lossy())
        .collect::<Vec<_>>()
        .join(" ")
}

/// The file that the shell would run for `program`.
pub fn find(program: &str) -> Option<PathBuf> {
    if program.contains('/') {
        return Path::new(program).is_file().then(|| PathBuf::from(program));
    }
    env::split_paths(&env::var_os("PATH")?)
        .map(|directory| directory.join(program))
        .find(|candidate| candidate.is_file())
}

/// A command whose process is killed when this process exits for any reason, if the system supports
/// that.
///
/// The kernel treats the spawning thread as the parent, so spawn it from the main thread.
pub fn tied_to_us(program: &Path) -> Command {
    if find("setpriv").is_some() {
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "KILL"]).arg(program);
        command
    } else {
        Command::new(program)
    }
}

/// The flags with which an agent replicates without a key or a data directory. Serf and Thane 0.1.4 do
/// not have them.
pub fn trusting_flags(program: &Path) -> &'static [&'static str] {
    static KNOWN: Mutex<BTreeMap<PathBuf, bool>> = Mutex::new(BTreeMap::new());
    let mut known = KNOWN.lock().unwrap_or_else(PoisonError::into_inner);
    let has_flags = known.entry(program.to_owned()).or_insert_with(|| {
        let help = Command::new(program).args(["agent", "-h"]).output();
        let text = help.map_or_default(|help| [help.stdout, help.stderr].concat());
        String::from_utf8_lossy(&text).contains("-ephemeral")
    });
    if *has_flags {
        &["-insecure", "-ephemeral"]
    } else {
        &[]
    }
}

/// A child process that is killed on drop.
#[derive(Debug)]
pub struct Killed(pub Child);

impl Drop for Killed {
    fn drop(&mut self) {
        // Both fail only if the process has already exited.
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

/// Sends signals through one long-running shell, to avoid spawning a process for each.
#[derive(Debug)]
pub struct Signals(Killed);

impl Signals {
    /// Starts the shell.
    pub fn start() -> Result<Self> {
        let mut shell = Command::new("sh");
        shell
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        Ok(Self(Killed(shell.spawn().context("cannot start a shell")?)))
    }

    /// Sends a signal, such as STOP. Does not report whether the processes exist.
    pub fn send(&mut self, signal: &str, to: impl Iterator<Item = u32>) -> Result<()> {
        let to: Vec<String> = to.map(|pid| pid.to_string()).collect();
        let shell = self
            .0
            .0
            .stdin
            .as_mut()
            .context("cannot write to the shell")?;
        writeln!(shell, "kill -{signal} {}", to.join(" ")).context("cannot send a signal")
    }
}
