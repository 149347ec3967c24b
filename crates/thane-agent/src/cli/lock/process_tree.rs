//! A command with its descendants: a script's children must not go on without the lock either.
//!
//! A process group of its own would take the terminal away from the command. Without `/proc` only the command is known.

use std::collections::BTreeMap;
use std::fs;

use rustix::process::{Pid, Signal, kill_process};

pub(super) struct ProcessTree(Vec<Pid>);

impl ProcessTree {
    pub(super) fn of(command: Pid) -> Self {
        Self(vec![command])
    }

    /// Descendants are remembered, since they get another parent when theirs ends.
    pub(super) fn signal(&mut self, signal: Signal) {
        let mut others = parents();
        others.retain(|pid, _| self.0.iter().all(|it| it.as_raw_pid() != *pid));
        let mut next = 0;
        while let Some(&process) = self.0.get(next) {
            let children = others.iter().filter(|(_, parent)| **parent == process.as_raw_pid());
            self.0.extend(children.filter_map(|(pid, _)| Pid::from_raw(*pid)));
            // It may have ended by now.
            _ = kill_process(process, signal);
            next += 1;
        }
    }

    /// Forgets the processes that have ended. True if none is left.
    pub(super) fn has_ended(&mut self) -> bool {
        self.0.retain(|pid| parent_of(pid.as_raw_pid()).is_some());
        self.0.is_empty()
    }
}

/// The parent of each running process.
fn parents() -> BTreeMap<i32, i32> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    pids.filter_map(|pid| Some((pid, parent_of(pid)?))).collect()
}

/// From `ID (NAME) STATE PARENT ...`, where the name may contain any character.
fn parent_of(pid: i32) -> Option<i32> {
    let stat = fs::read(format!("/proc/{pid}/stat")).ok()?;
    let stat = String::from_utf8_lossy(&stat);
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace();
    fields.next().filter(|state| *state != "Z")?;
    fields.next()?.parse().ok()
}
