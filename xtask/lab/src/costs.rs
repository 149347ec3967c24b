//! The resource usage of processes, as reported by the kernel.

use crate::process::output_of;
use anyhow::{Context as _, Result};
use std::{fs, process::Command, time::Duration};

/// The proportional set size of a process in KiB: its private memory, plus its share of shared
/// memory.
pub(crate) fn pss_kib(pid: u32) -> Result<u64> {
    read_kib(pid, "smaps_rollup", "Pss:")
}

/// The anonymous memory of a process in KiB. This excludes its code, which the kernel can reload
/// from disk.
pub(crate) fn own_memory_kib(pid: u32) -> Result<u64> {
    read_kib(pid, "smaps_rollup", "Pss_Anon:")
}

/// The highest resident set size that a process has had, in KiB.
pub(crate) fn peak_rss_kib(pid: u32) -> Result<u64> {
    read_kib(pid, "status", "VmHWM:")
}

fn read_kib(pid: u32, file: &str, field: &str) -> Result<u64> {
    let path = format!("/proc/{pid}/{file}");
    let text = fs::read_to_string(&path).with_context(|| format!("cannot read {path}"))?;
    kib_in(&text, field).with_context(|| format!("{path} has no line `{field}`"))
}

/// The CPU time that these processes have used so far.
pub(crate) fn cpu_time(pids: impl Iterator<Item = u32>) -> Result<Duration> {
    let per_second: u64 = output_of(Command::new("getconf").arg("CLK_TCK"))?
        .trim()
        .parse()?;
    let mut ticks = 0;
    for pid in pids {
        let path = format!("/proc/{pid}/stat");
        let text = fs::read_to_string(&path).with_context(|| format!("cannot read {path}"))?;
        ticks += ticks_in(&text).with_context(|| format!("no times in {path}"))?;
    }
    Ok(Duration::from_millis(ticks * 1000 / per_second))
}

/// Like [`cpu_time`], in nanoseconds instead of clock ticks, for processes that are nearly idle. It
/// omits the threads that have ended.
pub(crate) fn precise_cpu_time(pids: impl Iterator<Item = u32>) -> Result<Duration> {
    let mut nanos = 0;
    for pid in pids {
        for thread in fs::read_dir(format!("/proc/{pid}/task"))? {
            let Ok(text) = fs::read_to_string(thread?.path().join("schedstat")) else {
                continue;
            };
            nanos += text.split(' ').next().unwrap_or_default().parse::<u64>()?;
        }
    }
    Ok(Duration::from_nanos(nanos))
}

/// Reads one field of `/proc/PID/smaps_rollup` or `status`.
fn kib_in(text: &str, name: &str) -> Option<u64> {
    text.lines()
        .find_map(|line| line.strip_prefix(name))?
        .trim()
        .strip_suffix(" kB")?
        .parse()
        .ok()
}

/// User and system time in `/proc/PID/stat`: the 12th and 13th field after the name in parentheses.
fn ticks_in(text: &str) -> Option<u64> {
    let (_, fields) = text.rsplit_once(") ")?;
    let mut fields = fields.split(' ').skip(11).map(str::parse::<u64>);
    Some(fields.next()?.ok()? + fields.next()?.ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_and_times_are_read_as_the_kernel_writes_them() {
        assert_eq!(
            kib_in(
                "Rss:   9000 kB\nPss:            1234 kB\nPss_Dirty: 5 kB\n",
                "Pss:"
            ),
            Some(1234)
        );
        let stat = "77 (a) b) S 1 77 77 0 -1 4194560 100 0 0 0 25 17 0 0 20 0 3 0 1 1 1";
        assert_eq!(ticks_in(stat), Some(42));
    }
}
