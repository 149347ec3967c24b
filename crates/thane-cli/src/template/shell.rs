//! Runs the check and the command of a file, with a time limit.

use std::io;
use std::process::{Child, Command, ExitStatus};
use std::thread;
use std::time::{Duration, Instant};

use thane::Backoff;

/// The initial and maximum interval at which to poll for a command's exit.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(1);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(50);

/// Why a command failed. Each message is printed after the name of the command.
#[derive(Debug, thiserror::Error)]
pub(super) enum ShellError {
    #[error("could not be run: {0}")]
    Io(#[from] io::Error),
    #[error("ended with {0}")]
    Status(ExitStatus),
    #[error("was killed after {0:?}; raise -timeout if it needs longer")]
    TimedOut(Duration),
}

pub(super) fn run(command: &str, timeout: Option<Duration>) -> Result<(), ShellError> {
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", command]);
    let status = match timeout {
        Some(limit) => run_within(shell, limit)?,
        None => shell.status()?,
    };
    if status.success() {
        Ok(())
    } else {
        Err(ShellError::Status(status))
    }
}

fn run_within(mut shell: Command, limit: Duration) -> Result<ExitStatus, ShellError> {
    // The hung process is usually a child of the shell, so kill the whole process group.
    #[cfg(unix)]
    std::os::unix::process::CommandExt::process_group(&mut shell, 0);
    let mut child = shell.spawn()?;
    let started = Instant::now();
    let mut interval = Backoff::new(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX);
    loop {
        if let Some(status) = child.try_wait()? {
            return Ok(status);
        }
        if started.elapsed() >= limit {
            kill_group(&mut child)?;
            child.wait()?;
            return Err(ShellError::TimedOut(limit));
        }
        thread::sleep(interval.advance());
    }
}

#[cfg(unix)]
fn kill_group(leader: &mut Child) -> io::Result<()> {
    use rustix::process::{Pid, Signal, kill_process_group};
    Ok(kill_process_group(Pid::from_child(leader), Signal::KILL)?)
}

#[cfg(not(unix))]
fn kill_group(leader: &mut Child) -> io::Result<()> {
    leader.kill()
}
