//! Whether many agents of one program count each other as alive, and what they cost. [`Herd`] runs them.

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

/// Agents of one program.
#[derive(Debug)]
pub(crate) struct Fleet {
    herd: Herd,
    logs: Logs,
}

/// The folder of their logs, which goes with this value.
#[derive(Debug)]
struct Logs(PathBuf);

impl Drop for Logs {
    fn drop(&mut self) {
        // What is left in the temporary folder harms nobody.
        fs::remove_dir_all(&self.0).ok();
    }
}

/// The members that an agent counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Counts {
    members: usize,
    failed: usize,
    left: usize,
}

impl Fleet {
    /// Starts `count` agents of `program` with the default timing. All but the first join the first.
    pub(crate) fn start(program: &Path, count: usize) -> Result<Self> {
        let logs = Logs(env::temp_dir().join(format!("thane-fleet-{}", process::id())));
        let herd = Herd::start(&vec![program; count], Place::crowd(), Some(&logs.0))?;
        Ok(Self { herd, logs })
    }

    pub(crate) fn len(&self) -> usize {
        self.herd.len()
    }

    /// Fails if an agent has ended, with the end of its log.
    pub(crate) fn all_run(&mut self) -> Result<()> {
        self.herd.all_run()
    }

    /// Waits until each agent counts all as alive; how long that took. `progress` is told how many do.
    pub(crate) fn wait_for_full_membership(
        &mut self,
        patience: Duration,
        mut progress: impl FnMut(usize),
    ) -> Result<Duration> {
        let started = Instant::now();
        let full = Counts { members: self.len(), failed: 0, left: 0 };
        // An agent that knows all is not asked again: watching for losses comes later.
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
                bail!("after {patience:?} {} still counts {counts:?} of {}", name(known_by), self.len());
            }
            thread::sleep(Duration::from_millis(100));
        }
    }

    /// What the agent of this number counts.
    fn counts(&self, agent: usize) -> Result<Counts> {
        let text = self.herd.ask(agent, &["info"])?;
        counts_in(&text).with_context(|| format!("no counts of members in {text:?}"))
    }

    /// Name and counts of each agent that does not count all as alive.
    pub(crate) fn dissenters(&self) -> Result<Vec<String>> {
        let full = Counts { members: self.len(), failed: 0, left: 0 };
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
            Ok(String::from_utf8_lossy(&log).lines().filter(|line| line.contains(text)).count())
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

    /// Processor time that all agents have used so far.
    pub(crate) fn cpu_time(&self) -> Result<Duration> {
        cpu_time(self.pids())
    }
}

/// The counts in the text that `info` prints.
fn counts_in(text: &str) -> Option<Counts> {
    let number = |key: &str| {
        let line = text.lines().find_map(|line| line.trim().strip_prefix(key)?.strip_prefix(" = "))?;
        line.parse().ok()
    };
    Some(Counts { members: number("members")?, failed: number("failed")?, left: number("left")? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_are_read_from_the_text_of_info() {
        let text =
            "serf:\n\tencrypted = false\n\tfailed = 1\n\tleft = 2\n\tmember_time = 9\n\tmembers = 50\n";
        assert_eq!(counts_in(text), Some(Counts { members: 50, failed: 1, left: 2 }));
        assert_eq!(counts_in("serf:\n"), None);
    }
}
