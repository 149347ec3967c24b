//! Finds the descendants of a process in `/proc`. On systems without it, no descendants are found.
//!
//! A separate process group would be simpler, but it would take the terminal away from the command, and a process can leave it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use rustix::process::{Pid, RawPid, Signal, kill_process};

/// The processes of this machine at one moment.
pub(super) struct ProcessTree(BTreeMap<RawPid, Process>);

struct Process {
    parent: RawPid,
    is_zombie: bool,
}

impl ProcessTree {
    pub(super) fn read() -> Self {
        let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
        let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        Self(pids.filter_map(|pid| Some((pid, Process::read(pid)?))).collect())
    }

    pub(super) fn running(&self) -> impl Iterator<Item = RawPid> {
        self.0.iter().filter(|(_, process)| !process.is_zombie).map(|(pid, _)| *pid)
    }

    /// The children of a process, including those that it has not reaped yet.
    pub(super) fn children(&self, parent: RawPid) -> impl Iterator<Item = RawPid> {
        self.0.iter().filter(move |(_, process)| process.parent == parent).map(|(pid, _)| *pid)
    }

    /// These processes and all their descendants, parents first.
    pub(super) fn with_descendants(&self, roots: impl IntoIterator<Item = RawPid>) -> Vec<RawPid> {
        let mut seen: BTreeSet<RawPid> = roots.into_iter().collect();
        let (mut all, mut next) = (seen.iter().copied().collect::<Vec<_>>(), 0);
        while let Some(&parent) = all.get(next) {
            all.extend(self.children(parent).filter(|child| seen.insert(*child)));
            next += 1;
        }
        all
    }
}

impl Process {
    /// Parses `PID (NAME) STATE PARENT ...`, where the name may contain any character.
    fn read(pid: RawPid) -> Option<Self> {
        let stat = fs::read(format!("/proc/{pid}/stat")).ok()?;
        let stat = String::from_utf8_lossy(&stat);
        let mut fields = stat.rsplit_once(')')?.1.split_whitespace();
        let is_zombie = fields.next()? == "Z";
        Some(Self { parent: fields.next()?.parse().ok()?, is_zombie })
    }
}

pub(super) fn send(signal: Signal, processes: impl IntoIterator<Item = RawPid>) {
    for pid in processes.into_iter().filter_map(Pid::from_raw) {
        // The process may have exited by now.
        _ = kill_process(pid, signal);
    }
}
