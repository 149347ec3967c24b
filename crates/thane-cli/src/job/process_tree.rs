//! Finds the descendants of a process in `/proc`.
//!
//! A separate process group would be simpler, but it takes the terminal away from the command, and
//! a process can leave it. It is therefore only the fallback for systems without `/proc`. As in
//! `kill(2)`, a negative ID stands for a process group.

use std::collections::BTreeMap;
use std::{fs, process};

use rustix::io::Errno;
use rustix::process::{
    Pid, RawPid, Signal, kill_process, kill_process_group, test_kill_process_group,
};
use thane::CollectExt;

/// The processes of this machine at one moment.
pub(super) struct ProcessTree(BTreeMap<RawPid, Process>);

struct Process {
    parent: RawPid,
    is_zombie: bool,
}

impl ProcessTree {
    /// Whether `/proc` exists, and belongs to this process's PID namespace.
    pub(super) fn is_available() -> bool {
        let own = process::id();
        fs::read_link("/proc/self").is_ok_and(|link| link.as_os_str() == &*own.to_string())
            && Process::read(own as RawPid).is_some()
    }

    /// Returns an empty tree if `/proc` is not available.
    pub(super) fn read() -> Self {
        let entries = fs::read_dir("/proc")
            .into_iter()
            .filter(|_| Self::is_available())
            .flatten()
            .flatten();
        let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        Self(
            pids.filter_map(|pid| Some((pid, Process::read(pid)?)))
                .collect_map(),
        )
    }

    pub(super) fn running(&self) -> impl Iterator<Item = RawPid> {
        self.0
            .iter()
            .filter(|(_, process)| !process.is_zombie)
            .map(|(pid, _)| *pid)
    }

    /// The children of a process, including those that it has not reaped yet.
    pub(super) fn children(&self, parent: RawPid) -> impl Iterator<Item = RawPid> {
        self.0
            .iter()
            .filter(move |(_, process)| process.parent == parent)
            .map(|(pid, _)| *pid)
    }

    /// These processes and all their descendants, parents first.
    pub(super) fn with_descendants(&self, roots: impl IntoIterator<Item = RawPid>) -> Vec<RawPid> {
        let mut seen = roots.into_iter().collect_set();
        let mut all: Vec<_> = seen.iter().copied().collect();
        let mut next = 0;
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
        Some(Self {
            parent: fields.next()?.parse().ok()?,
            is_zombie,
        })
    }
}

/// Whether this ID stands for a process group that still has processes.
pub(super) fn is_live_group(id: RawPid) -> bool {
    id < 0
        && Pid::from_raw(-id)
            .is_some_and(|group| test_kill_process_group(group) != Err(Errno::SRCH))
}

pub(super) fn send(signal: Signal, processes: impl IntoIterator<Item = RawPid>) {
    for id in processes {
        let Some(pid) = Pid::from_raw(id.abs()) else {
            continue;
        };
        // The process may have exited by now.
        _ = if id > 0 {
            kill_process(pid, signal)
        } else {
            // A group that has tried to use the terminal is stopped, and handles no signal until it
            // continues.
            kill_process_group(pid, signal).and_then(|()| kill_process_group(pid, Signal::CONT))
        };
    }
}
