//! A helper process that stops the job if `thane lock` cannot, because it was killed or is
//! suspended. It does the same for `thane services run`.
//!
//! The helper is this binary, reading a pipe whose other end only `thane lock` has. The pipe closes
//! no matter how `thane lock` dies. Until then, it carries one line per lease renewal, with the
//! number of milliseconds that the job may keep running and, while the command runs, its process
//! ID. A job with a separate process group has that group's negated ID instead.

use std::collections::BTreeSet;
use std::io::Write as _;
use std::os::unix::process::{CommandExt as _, parent_id};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};
use std::{env, fs, io, thread};

use rustix::process::{RawPid, Signal};
use serde::{Deserialize, Serialize};
use thane::CollectExt;

use super::lease_time;
use super::process_tree::{ProcessTree, is_live_group, send};

/// The environment variable that makes `thane lock` run as a watchdog. It has the [`Settings`].
const WATCHDOG_VARIABLE: &str = "THANE_LOCK_WATCHDOG";
/// How often the watchdog checks whether the job has ended.
const SCAN: Duration = Duration::from_millis(50);
/// How often the watchdog records the children of `thane lock`, which include the job's orphans.
const SAMPLE: Duration = Duration::from_millis(200);
/// How long the watchdog repeats SIGKILL. A process that survives this belongs to another user, or
/// is stuck in the kernel.
const KILLING_MAX: Duration = Duration::from_secs(5);

pub(super) struct Watchdog(Child);

impl Watchdog {
    /// Returns `None` if the helper cannot be started. The job then runs without one.
    pub(super) fn start(
        variables: &[(&str, String)],
        kill_grace: Duration,
        unrelated: &BTreeSet<RawPid>,
    ) -> Option<Self> {
        let settings = Settings {
            parent: std::process::id(),
            markers: variables
                .iter()
                .map(|(name, value)| format!("{name}={value}"))
                .collect(),
            kill_grace,
            unrelated: unrelated.clone(),
        };
        let program = if ProcessTree::is_available() {
            // Unlike the binary's path, this still works after an upgrade.
            "/proc/self/exe".into()
        } else {
            env::current_exe()
                .map(Into::into)
                .ok()
                .or_else(|| env::args_os().next())?
        };
        let mut helper = Command::new(program);
        helper
            .arg0("thane")
            .args(["lock", "watchdog"])
            .env(WATCHDOG_VARIABLE, serde_json::to_string(&settings).ok()?);
        // A separate process group shields the helper from the terminal's signals.
        helper
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        helper.spawn().ok().map(Self)
    }

    pub(super) fn pid(&self) -> RawPid {
        self.0.id() as RawPid
    }

    /// Makes the helper kill the job at this time, unless a later call sets a new time.
    pub(super) fn allow(&mut self, until: Instant, command: Option<RawPid>) {
        let time = until.saturating_duration_since(lease_time());
        let command = command.map_or_default(|pid| pid.to_string());
        if let Some(pipe) = &mut self.0.stdin {
            // The write fails only if the helper was killed.
            _ = pipe.write_all(format!("{} {command}\n", time.as_millis()).as_bytes());
        }
    }

    /// Stops the helper without affecting the job.
    pub(super) fn dismiss(mut self) {
        // `wait` closes the pipe, so it must not run unless the helper is dead.
        _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

/// Acts as the watchdog if this process was started as one, and returns whether it was.
pub(crate) fn run_if_requested() -> bool {
    let Some(Settings {
        parent,
        markers,
        kill_grace,
        mut unrelated,
    }) = env::var(WATCHDOG_VARIABLE)
        .ok()
        .and_then(|value| serde_json::from_str(&value).ok())
    else {
        return false;
    };
    unrelated.insert(std::process::id() as RawPid);
    let (mut job, deadline) = watch_parent(parent, &unrelated);
    let kill_at = deadline
        .into_iter()
        .fold(lease_time() + kill_grace, Instant::min);

    for scan in 0_u32.. {
        let tree = ProcessTree::read();
        let roots = tree
            .running()
            .filter(|pid| job.contains(pid) || has_variables(*pid, &markers));
        let processes =
            tree.with_descendants(roots.chain(job.iter().copied().filter(|id| is_live_group(*id))));
        let now = lease_time();
        if processes.is_empty() || now >= kill_at + KILLING_MAX {
            break;
        }
        job = processes.iter().copied().collect_set();
        if now >= kill_at {
            send(Signal::KILL, processes);
        } else if scan == 0 {
            send(Signal::TERM, processes);
        }
        thread::sleep(SCAN);
    }
    true
}

/// Waits until `thane lock` dies or lets its deadline pass. Returns its last known children that
/// belong to the job, and that deadline.
fn watch_parent(parent: u32, unrelated: &BTreeSet<RawPid>) -> (BTreeSet<RawPid>, Option<Instant>) {
    let (sender, deadlines) = mpsc::channel();
    thread::spawn(move || {
        io::stdin()
            .lines()
            .map_while(Result::ok)
            .map_while(|line| {
                let (time_ms, command) = line.split_once(' ')?;
                Some((
                    lease_time() + Duration::from_millis(time_ms.parse().ok()?),
                    command.parse::<RawPid>().ok(),
                ))
            })
            .try_for_each(|limit| sender.send(limit))
    });
    let path = format!("/proc/{parent}/task/{parent}/children");
    let mut children = BTreeSet::new();
    let mut deadline = None::<Instant>;
    let mut command = None;
    loop {
        // The parent may have died even before this process started. In that case, the process ID
        // may now belong to another process, whose children are not part of the job.
        if let Some(list) = fs::read_to_string(&path)
            .ok()
            .filter(|list| !list.is_empty() && parent_id() == parent)
        {
            children = list
                .split_whitespace()
                .filter_map(|pid| pid.parse().ok())
                .filter(|pid| !unrelated.contains(pid))
                .collect_set();
        }
        let left = deadline.map_or(SAMPLE, |at| at.saturating_duration_since(lease_time()));
        match deadlines.recv_timeout(left.min(SAMPLE)) {
            Ok((until, pid)) => (deadline, command) = (Some(until), pid),
            Err(RecvTimeoutError::Timeout) if !left.is_zero() => {}
            Err(_) => return (children.into_iter().chain(command).collect_set(), deadline),
        }
    }
}

#[derive(Serialize, Deserialize)]
struct Settings {
    parent: u32,
    /// The job's environment variables. An orphan created since the last sample cannot be traced to
    /// the job, but has usually inherited them.
    markers: Vec<String>,
    kill_grace: Duration,
    unrelated: BTreeSet<RawPid>,
}

fn has_variables(pid: RawPid, variables: &[String]) -> bool {
    let environment = fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
    variables.iter().all(|variable| {
        environment
            .split(|byte| *byte == 0)
            .any(|entry| entry == variable.as_bytes())
    })
}
