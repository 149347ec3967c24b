//! A script and its descendants, as a process group that can be signaled together.
//!
//! The standard library has no safe wrapper for signaling a group, so we use the shell's `kill`.

use std::process::{Command, Stdio};

use tracing::debug;

use super::children;

/// The processes of one run. Dropping this before [`Group::is_over`] sends them SIGTERM, so that an
/// agent with a handler timeout leaves no scripts behind.
#[derive(Debug)]
pub(crate) struct Group {
    /// The process group ID, which is the PID of the first process. `None` once there is nothing to
    /// signal.
    id: Option<u32>,
}

impl Group {
    /// Tracks the group whose first process is `id`.
    pub(crate) fn new(id: Option<u32>) -> Self {
        Self { id }
    }

    /// Stops tracking the group, so that dropping it sends no signal.
    pub(crate) fn is_over(&mut self) {
        self.id = None;
    }

    /// Sends SIGTERM to the group.
    pub(super) async fn terminate(&self) {
        self.signal("TERM").await;
    }

    /// Whether any process in the group is left.
    pub(super) async fn is_alive(&self) -> bool {
        self.signal("0").await
    }

    /// Sends SIGKILL to the group.
    pub(crate) async fn kill(&self) {
        self.signal("KILL").await;
    }

    /// Returns whether there was a process to signal.
    async fn signal(&self, signal: &str) -> bool {
        let Some(id) = self.id else { return false };
        // It is not an error if the processes are already gone.
        let mut command = tokio::process::Command::from(kill_command(id, signal));
        let status = async {
            let (mut child, _ours) = children::spawn(&mut command)?;
            child.wait().await
        };
        match status.await {
            Ok(status) => status.success(),
            Err(error) => {
                debug!(target: "agent", "Failed to signal process group {id}: {error}");
                false
            }
        }
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        if let Some(id) = self.id {
            // An error cannot be reported here.
            _ = kill_command(id, "TERM").status();
        }
    }
}

fn kill_command(group: u32, signal: &str) -> Command {
    let mut command = Command::new("/bin/sh");
    command.args([
        "-c",
        "kill -s \"$0\" -- \"-$1\"",
        signal,
        &group.to_string(),
    ]);
    command
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    command
}
