//! Checks the membership and resource usage of many agents that run the same binary. [`Herd`] runs
//! them.

use crate::{
    costs::{cpu_time, pss_kib},
    herd::{Herd, Place, name},
};
use anyhow::{Context as _, Result, bail};
use std::{
    env, fs,
    path::{Path, PathBuf},
    process, thread,
    time::{Duration, Instant},
};

/// A set of agents that run the same binary.
#[derive(Debug)]
pub(crate) struct Fleet {
    herd: Herd,
    logs: Logs,
}

/// The log directory, which is removed on drop.
#[derive(Debug)]
struct Logs(PathBuf);

impl Drop for Logs {
    fn drop(&mut self) {
        // A leftover temporary directory is harmless.
        fs::remove_dir_all(&self.0).ok();
    }
}

/// The member counts that an agent reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Counts {
    members: usize,
    failed: usize,
    left: usize,
}

impl Fleet {
    /// Starts `count` agents of `program` with the default timing. All but the first join the
    /// first.
    pub(crate) fn start(program: &Path, count: usize) -> Result<Self> {
        let logs = Logs(env::temp_dir().join(format!("thane-fleet-{}", process::id())));
        let herd = Herd::start(&vec![program; count], Place::crowd(), Some(&logs.0))?;
        Ok(Self { herd, logs })
    }

    pub(crate) fn len(&self) -> usize {
        self.herd.len()
    }

    /// Fails with the tail of an agent's log if that agent has exited.
    pub(crate) fn all_run(&mut self) -> Result<()> {
        self.herd.all_run()
    }

    /// Waits until every agent counts all agents as alive, and returns how long that took.
    /// `progress` receives the number that do.
    pub(crate) fn wait_for_full_membership(
        &mut self,
        patience: Duration,
        mut progress: impl FnMut(usize),
    ) -> Result<Duration> {
        let started = Instant::now();
        let full = Counts {
            members: self.len(),
            failed: 0,
            left: 0,
        };
        // Do not poll an agent again once it knows all members. A later step checks for losses.
        let mut known_by = 0;
        loop {
            self.all_run()?;
            while known_by < self.len() && self.counts(known_by).ok() == Some(full) {
                known_by += 1;
                progress(known_by);
            }
            if known_by == self.len() {
                return Ok(started.elapsed());
            }
            if started.elapsed() > patience {
                let counts = self.counts(known_by);
                bail!(
                    "after {patience:?} {} still counts {counts:?} of {}",
                    name(known_by),
                    self.len()
                );
            }
            thread::sleep(Duration::from_millis(100));
        }
    }

    /// Fetches an agent's member counts.
    fn counts(&self, agent: usize) -> Result<Counts> {
        let text = self.herd.ask(agent, &["info"])?;
        counts_in(&text).with_context(|| format!("no counts of members in {text:?}"))
    }

    /// The name and counts of each agent that does not count all agents as alive.
    pub(crate) fn dissenters(&self) -> Result<Vec<String>> {
        let full = Counts {
            members: self.len(),
            failed: 0,
            left: 0,
        };
        let mut dissenters = Vec::new();
        for agent in 0..self.len() {
            let counts = self.counts(agent)?;
            if counts != full {
                dissenters.push(format!("{} counts {counts:?}", name(agent)));
            }
        }
        Ok(dissenters)
    }

    /// How many log lines of all agents contain `text`.
    pub(crate) fn log_lines_with(&self, text: &str) -> Result<usize> {
        let count = |agent| {
            let path = self.logs.0.join(name(agent));
            let log = fs::read(&path).with_context(|| format!("cannot read {}", path.display()))?;
            Ok(String::from_utf8_lossy(&log)
                .lines()
                .filter(|line| line.contains(text))
                .count())
        };
        (0..self.len()).map(count).sum()
    }

    fn pids(&self) -> impl Iterator<Item = u32> {
        (0..self.len()).filter_map(|agent| self.herd.pid(agent))
    }

    /// Proportional set size of each agent in KiB, sorted.
    pub(crate) fn pss_kib(&self) -> Result<Vec<u64>> {
        let mut sizes = self.pids().map(pss_kib).collect::<Result<Vec<_>>>()?;
        sizes.sort_unstable();
        Ok(sizes)
    }

    /// The CPU time that all agents have used so far.
    pub(crate) fn cpu_time(&self) -> Result<Duration> {
        cpu_time(self.pids())
    }
}

/// Parses the counts from the output of `info`.
fn counts_in(text: &str) -> Option<Counts> {
    let number = |key: &str| {
        let line = text
            .lines()
            .find_map(|line| line.trim().strip_prefix(key)?.strip_prefix(" = "))?;
        line.parse().ok()
    };
    Some(Counts {
        members: number("members")?,
        failed: number("failed")?,
        left: number("left")?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_are_read_from_the_text_of_info() {
        let text = "serf:\n\tencrypted = false\n\tfailed = 1\n\tleft = 2\n\tmember_time = 9\n\
                    \tmembers = 50\n";
        assert_eq!(
            counts_in(text),
            Some(Counts {
                members: 50,
                failed: 1,
                left: 2
            })
        );
        assert_eq!(counts_in("serf:\n"), None);
    }
}
