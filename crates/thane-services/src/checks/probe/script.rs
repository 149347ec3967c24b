//! Script checks: commands that inherit the environment and the working directory of this process.

use std::io;
use std::os::unix::process::ExitStatusExt as _;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process_group};
use thane::services::Health;
use tokio::io::AsyncReadExt as _;
use tokio::net::unix::pipe;
use tokio::process::Command;
use tokio::time::timeout;

use super::connect::Problem;
use crate::checks::children;
use crate::checks::output::Tail;

/// Maximum time to wait for the output to close after a script has exited. Only a background
/// process that the script started can keep it open.
const OUTPUT_GRACE: Duration = Duration::from_millis(200);

/// The processes of a script, which are all killed unless the script exits in time.
#[derive(Debug)]
struct Group(Option<Pid>);

impl Drop for Group {
    fn drop(&mut self) {
        if let Some(id) = self.0 {
            // The group may already be gone.
            _ = kill_process_group(id, Signal::KILL);
        }
    }
}

pub(super) async fn run(args: &[String], limit: Duration) -> Result<(Health, String), Problem> {
    let Some((program, args)) = args.split_first() else {
        return Err(Problem::Service(
            "the check has no command to run".to_owned(),
        ));
    };
    let mut tail = Tail::default();
    let mut command = Command::new(program);
    let run = execute(command.args(args), &mut tail);
    let Ok(ended) = timeout(limit, run).await else {
        return Err(failure(
            &format!("Timed out ({limit:?}) running check"),
            &tail.text(),
        ));
    };
    let status = ended.map_err(|error| Problem::of_io(&format!("fork/exec {program}"), &error))?;
    if let Some(signal) = status.signal() {
        return Err(failure(
            &format!("The command was killed by signal {signal}"),
            &tail.text(),
        ));
    }
    let health = match status.code() {
        Some(0) => Health::Passing,
        Some(1) => Health::Warning,
        _ => Health::Critical,
    };
    Ok((health, tail.text()))
}

/// Explains why a script did not exit, followed by its output.
fn failure(reason: &str, output: &str) -> Problem {
    let separator = if output.is_empty() { "" } else { ": " };
    Problem::Service(format!("{reason}{separator}{output}"))
}

async fn execute(command: &mut Command, tail: &mut Tail) -> io::Result<ExitStatus> {
    // Use one pipe for both streams, so that their order is preserved.
    let (output, writer) = io::pipe()?;
    let mut output = pipe::Receiver::from_owned_fd(output.into())?;
    command
        .stdin(Stdio::null())
        .stdout(writer.try_clone()?)
        .stderr(writer)
        .process_group(0);
    let (mut child, _listed) = children::spawn(command)?;
    let id = child.id().and_then(|id| i32::try_from(id).ok());
    let mut group = Group(id.and_then(Pid::from_raw));
    // The command holds copies of the pipe's write end, which would prevent end-of-file.
    command.stdout(Stdio::null()).stderr(Stdio::null());
    let mut read = std::pin::pin!(async {
        let mut buffer = vec![0; 4096];
        while let Ok(length @ 1..) = output.read(&mut buffer).await {
            tail.extend(&buffer[..length]);
        }
    });
    let status = tokio::select! {
        () = &mut read => child.wait().await,
        status = child.wait() => {
            _ = timeout(OUTPUT_GRACE, &mut read).await;
            status
        }
    };
    // Background processes that the script started deliberately keep running.
    group.0 = None;
    status
}
