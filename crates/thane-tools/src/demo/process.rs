//! The agents' child processes, and the directory for their logs.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};

use super::world::Plan;

/// A running agent. It is killed on drop, so that it does not outlive the demo.
#[derive(Debug)]
pub(super) struct AgentProcess {
    child: Child,
    ended: Option<ExitStatus>,
    is_released: bool,
}

impl AgentProcess {
    /// Starts this binary as the agent that `plan` describes, with extra `flags`. Its output is
    /// appended to its log.
    pub(super) fn start(plan: &Plan, scratch: &Scratch, flags: &[String]) -> io::Result<Self> {
        let log = File::options()
            .create(true)
            .append(true)
            .open(scratch.log(plan.name))?;
        let mut command = Command::new(std::env::current_exe()?);
        command
            .arg("agent")
            .arg(format!("-node={}", plan.name))
            .arg(format!("-bind={}", plan.gossip_address()))
            .arg(format!("-rpc-addr={}", plan.rpc_address()))
            .args(["-profile=local", "-ephemeral"])
            .args(
                plan.tags
                    .iter()
                    .map(|(key, value)| format!("-tag={key}={value}")),
            )
            .args(flags)
            .stdin(Stdio::null())
            .stderr(log.try_clone()?)
            .stdout(log);
        // Use a separate process group, so that Ctrl-C reaches only the demo, which then decides
        // what to do with its agents.
        #[cfg(unix)]
        std::os::unix::process::CommandExt::process_group(&mut command, 0);
        Ok(Self {
            child: command.spawn()?,
            ended: None,
            is_released: false,
        })
    }

    pub(super) fn id(&self) -> u32 {
        self.child.id()
    }

    /// Returns the exit status, if the process has exited.
    pub(super) fn ended(&mut self) -> Option<ExitStatus> {
        if self.ended.is_none() {
            self.ended = self.child.try_wait().ok().flatten();
        }
        self.ended
    }

    /// Kills the process without letting it leave, and waits for it to exit.
    pub(super) fn kill(&mut self) -> io::Result<()> {
        self.child.kill()?;
        self.ended = Some(self.child.wait()?);
        Ok(())
    }

    /// Lets the process outlive the demo.
    pub(super) fn release(mut self) {
        self.is_released = true;
    }
}

impl Drop for AgentProcess {
    fn drop(&mut self) {
        if !self.is_released && self.ended().is_none() {
            // There is no way to report an error here.
            let _unkillable = self.kill();
        }
    }
}

/// The log directory. It is removed on drop unless `keep` was called.
#[derive(Debug)]
pub(super) struct Scratch {
    path: PathBuf,
    is_retained: bool,
}

impl Scratch {
    /// Creates a unique directory.
    pub(super) fn new() -> io::Result<Self> {
        let base = std::env::temp_dir();
        let mut attempt = 0;
        loop {
            let path = base.join(format!("thane-demo-{}-{attempt}", std::process::id()));
            match fs::create_dir(&path) {
                Ok(()) => {
                    return Ok(Self {
                        path,
                        is_retained: false,
                    });
                }
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists && attempt < 100 => {
                    attempt += 1;
                }
                Err(error) => {
                    return Err(io::Error::new(
                        error.kind(),
                        format!("{}: {error}", path.display()),
                    ));
                }
            }
        }
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Keeps the directory after the demo, so that the user can read the logs.
    pub(super) fn keep(&mut self) {
        self.is_retained = true;
    }

    fn log(&self, name: &str) -> PathBuf {
        self.path.join(format!("{name}.log"))
    }

    /// Returns the last lines of each agent's log.
    pub(super) fn log_tails(&self, lines: usize) -> Vec<(String, Vec<String>)> {
        let mut logs: Vec<_> = fs::read_dir(&self.path)
            .into_iter()
            .flatten()
            .flatten()
            .map(|entry| entry.path())
            .collect();
        logs.sort();
        let tail = |path: &PathBuf| {
            let text = String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned();
            let all: Vec<_> = text.lines().collect();
            let last = all[all.len().saturating_sub(lines)..]
                .iter()
                .map(|line| (*line).to_owned())
                .collect();
            (
                path.file_stem()
                    .unwrap_or_default()
                    .to_string_lossy()
                    .into_owned(),
                last,
            )
        };
        logs.iter().map(tail).collect()
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        if !self.is_retained {
            // At worst, a few log lines are left in the system's temporary directory.
            let _left_behind = fs::remove_dir_all(&self.path);
        }
    }
}
