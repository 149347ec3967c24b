//! A helper process that stops the job if `thane lock` is killed, for example by the OOM killer. It needs `/proc`.
//!
//! The helper is this binary, blocked on a pipe whose other end only `thane lock` has. The pipe closes however `thane lock` dies.

use std::collections::BTreeSet;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use std::{env, fs, io, thread};

use rustix::process::{RawPid, Signal};

use super::process_tree::{ProcessTree, send};

/// The job's environment variables.
pub(super) const LOCK_VARIABLE: &str = "THANE_LOCK";
pub(super) const FENCE_VARIABLE: &str = "THANE_FENCE";
/// Makes `thane lock` a watchdog. The value is the command's process ID, the fencing token, and the grace period in milliseconds.
const WATCHDOG_VARIABLE: &str = "THANE_LOCK_WATCHDOG";
/// How often the watchdog checks whether the job has ended.
const SCAN: Duration = Duration::from_millis(50);
/// How long it repeats SIGKILL. A process that survives this belongs to another user, or is stuck in the kernel.
const KILLING_MAX: Duration = Duration::from_secs(5);

pub(super) struct Watchdog(Child);

impl Watchdog {
    /// Returns `None` if the helper cannot be started. The job then runs without one.
    pub(super) fn start(command: RawPid, lock: &str, fence: u64, kill_grace: Duration) -> Option<Self> {
        let mut helper = Command::new("/proc/self/exe");
        helper.arg0("thane").args(["lock", "watchdog"]).env(LOCK_VARIABLE, lock);
        helper.env(WATCHDOG_VARIABLE, format!("{command} {fence} {}", kill_grace.as_millis()));
        // A separate process group keeps the terminal's signals away from it.
        helper.process_group(0).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        helper.spawn().ok().map(Self)
    }

    pub(super) fn pid(&self) -> RawPid {
        self.0.id() as RawPid
    }

    /// Ends the helper without affecting the job.
    pub(super) fn dismiss(mut self) {
        // `wait` closes the pipe, so it must not run unless the helper is dead.
        _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

/// Acts as the watchdog if this process was started as one, and returns whether it was.
pub(super) fn run_if_requested() -> bool {
    let Some((command, fence, kill_grace)) = env::var(WATCHDOG_VARIABLE).ok().and_then(|value| parse(&value))
    else {
        return false;
    };
    _ = io::copy(&mut io::stdin(), &mut io::sink());
    let kill_at = Instant::now() + kill_grace;
    // Orphans of the job have lost their link to it along with `thane lock`, but they inherited its environment.
    let lock = env::var(LOCK_VARIABLE).unwrap_or_default();
    let markers = [format!("{LOCK_VARIABLE}={lock}"), format!("{FENCE_VARIABLE}={fence}")];
    let mut job = BTreeSet::from([command]);
    for scan in 0_u32.. {
        let tree = ProcessTree::read();
        let roots = tree.running().filter(|pid| job.contains(pid) || has_variables(*pid, &markers));
        let processes = tree.with_descendants(roots);
        let now = Instant::now();
        if processes.is_empty() || now >= kill_at + KILLING_MAX {
            break;
        }
        job = processes.iter().copied().collect();
        if scan == 0 {
            send(Signal::TERM, processes);
        } else if now >= kill_at {
            send(Signal::KILL, processes);
        }
        thread::sleep(SCAN);
    }
    true
}

fn parse(value: &str) -> Option<(RawPid, u64, Duration)> {
    let [command, fence, grace_ms] = value.split(' ').collect::<Vec<_>>()[..] else { return None };
    Some((command.parse().ok()?, fence.parse().ok()?, Duration::from_millis(grace_ms.parse().ok()?)))
}

fn has_variables(pid: RawPid, variables: &[String]) -> bool {
    let environment = fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
    let has =
        |variable: &String| environment.split(|byte| *byte == 0).any(|entry| entry == variable.as_bytes());
    variables.iter().all(has)
}
