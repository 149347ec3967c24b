//! Child processes whose exit codes are needed, whether started by script checks or by the host
//! application.

use std::collections::BTreeSet;
use std::io;
use std::sync::{Mutex, MutexGuard};

use thane::sync::lock;
use tokio::process::{Child, Command};

static RUNNING: Mutex<BTreeSet<u32>> = Mutex::new(BTreeSet::new());

/// Returns the IDs of the processes whose exit codes are awaited. An application that reaps
/// orphans, as PID 1 in a container must, has to skip these processes and hold the guard while
/// reaping. Otherwise it may consume the exit code of a check that has just started.
pub fn running() -> MutexGuard<'static, BTreeSet<u32>> {
    lock(&RUNNING)
}

/// Lists a process for as long as its exit code is needed.
#[derive(Debug)]
pub struct Listed(Option<u32>);

impl Drop for Listed {
    fn drop(&mut self) {
        if let Some(id) = self.0 {
            running().remove(&id);
        }
    }
}

/// Starts a listed process.
///
/// # Errors
/// If the operating system cannot start the process.
pub fn spawn(command: &mut Command) -> io::Result<(Child, Listed)> {
    // Lock before spawning, so that a process that exits immediately is still listed.
    let mut running = running();
    let child = command.spawn()?;
    let id = child.id();
    running.extend(id);
    Ok((child, Listed(id)))
}
