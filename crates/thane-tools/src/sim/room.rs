//! Checks that a run fits into this machine's memory and will finish in reasonable time.
//!
//! We check up front because the system would otherwise kill the process partway through.

use std::fs;
use std::num::NonZeroUsize;
use std::path::Path;
use std::time::Duration;

use thane::memory::{control_groups, kilobytes};
use thane_sim::lab::Setup;
use thane_term::output::{CommandResult, Failure, complain};

/// Runs that need less memory than this are not checked.
const SMALL_BYTES: u64 = 64 << 20;
/// Address space that threads reserve and never use.
const RESERVED_BYTES: u64 = 160 << 20;
/// Runs estimated to take longer than this get a warning.
const LONG: Duration = Duration::from_mins(20);
/// Runs estimated to take longer than this are rejected.
const ENDLESS: Duration = Duration::from_hours(60 * 24);

/// The memory still available to this process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Room {
    pub(super) bytes: u64,
    /// The name of the limit.
    pub(super) limit: &'static str,
}

/// Returns the tightest memory limit, or `None` if the system reports none.
pub(super) fn of_this_process() -> Option<Room> {
    below(Path::new("/"))
}

/// Returns how many runs of a setup fit into memory concurrently, up to `wanted`.
pub(super) fn runs_at_once(setup: &Setup, wanted: NonZeroUsize) -> Result<NonZeroUsize, Failure> {
    let needed = setup.memory_bytes();
    let Some(room) = of_this_process().filter(|_| needed > SMALL_BYTES) else {
        return Ok(wanted);
    };
    match NonZeroUsize::new(usize::try_from(room.bytes / needed).unwrap_or(usize::MAX)) {
        Some(fitting) => Ok(wanted.min(fitting)),
        None => Err(too_large(
            setup.nodes,
            needed,
            room,
            setup.nodes_within(room.bytes),
        )),
    }
}

/// Builds the failure for a cluster that does not fit into memory. `fitting` is a size that would
/// fit.
fn too_large(nodes: usize, needed: u64, room: Room, fitting: usize) -> Failure {
    // The estimate is only good to two significant digits.
    let scale = 10_usize.pow(fitting.checked_ilog10().unwrap_or(0).saturating_sub(1));
    let fitting = fitting / scale * scale;
    Failure::with_hint(
        format!(
            "{nodes} members need about {} of memory, but {} leaves only {}; {fitting} members \
             would fit",
            size_text(needed),
            room.limit,
            size_text(room.bytes)
        ),
        format!(
            "Try -nodes {fitting}, or a machine with more memory. Memory use grows with the square \
             of the cluster size."
        ),
    )
}

/// Warns about long runs, and rejects runs that would practically never finish. `what` names the
/// parameters to reduce.
pub(super) fn check_run_time(work: Duration, what: &str) -> CommandResult {
    if work > ENDLESS {
        return Err(Failure::with_hint(
            format!(
                "This simulation would take {} or more of CPU time",
                lasting(work)
            ),
            format!("Try {what}."),
        ));
    }
    if work > LONG {
        complain(&format!(
            "This may take {} of CPU time. Press Ctrl-C to stop.\n",
            lasting(work)
        ));
    }
    Ok(())
}

/// Formats a size in MB or GB.
pub(super) fn size_text(bytes: u64) -> String {
    match bytes {
        1_000_000_000.. => format!("{:.1} GB", bytes as f64 / 1e9),
        _ => format!("{:.0} MB", bytes as f64 / 1e6),
    }
}

fn lasting(span: Duration) -> String {
    let seconds = span.as_secs();
    match seconds / 3600 {
        0 => format!("{} minutes", seconds / 60),
        hours @ 1..=72 => format!("{hours} hours"),
        hours if hours < 24 * 365 * 2 => format!("{} days", hours / 24),
        hours if hours < 24 * 365 * 1000 => format!("{} years", hours / 24 / 365),
        _ => "a thousand years".to_owned(),
    }
}

/// Returns the tightest limit found in Linux's `proc` and `sys` files under `root`.
fn below(root: &Path) -> Option<Room> {
    let read = |path: &str| fs::read_to_string(root.join(path)).unwrap_or_default();
    let status = read("proc/self/status");
    let limits = read("proc/self/limits");
    let memory = read("proc/meminfo");
    let used = |name| kilobytes(&status, name).unwrap_or(0);
    let soft_limit = |name: &str| {
        let line = limits.lines().find_map(|line| line.strip_prefix(name))?;
        line.split_whitespace().next()?.parse::<u64>().ok()
    };
    let left = |limit: Option<u64>, used: u64| {
        limit.map(|limit| limit.saturating_sub(used + RESERVED_BYTES))
    };
    let swap = kilobytes(&memory, "SwapFree:").unwrap_or(0);
    let limits = [
        (
            left(soft_limit("Max address space"), used("VmSize:")),
            "the address space limit (ulimit -v)",
        ),
        (
            left(soft_limit("Max data size"), used("VmData:")),
            "the data size limit (ulimit -d)",
        ),
        (
            control_groups(root)
                .iter()
                .map(|group| group.limit.saturating_sub(group.used))
                .min(),
            "the cgroup or container limit",
        ),
        (
            kilobytes(&memory, "MemAvailable:").map(|free| free + swap),
            "other memory use on this machine",
        ),
    ];
    let rooms = limits.into_iter().filter_map(|(bytes, limit)| {
        Some(Room {
            bytes: bytes?,
            limit,
        })
    });
    rooms.min_by_key(|room| room.bytes)
}

#[cfg(test)]
mod tests {
    use tempfile::{TempDir, tempdir};

    use super::*;

    /// Creates the root directory of a machine that has these files.
    fn machine(files: &[(&str, &str)]) -> TempDir {
        let root = tempdir().unwrap();
        for (path, text) in files {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        root
    }

    #[test]
    fn the_tightest_limit_counts() {
        const GIB: u64 = 1 << 30;
        let memory = (
            "proc/meminfo",
            "MemTotal: 8388608 kB\nMemAvailable: 4194304 kB\nSwapFree: 1048576 kB\n",
        );
        let free = machine(&[
            memory,
            (
                "proc/self/limits",
                "Max address space  unlimited  unlimited  bytes\n",
            ),
        ]);
        assert_eq!(
            below(free.path()),
            Some(Room {
                bytes: 5 * GIB,
                limit: "other memory use on this machine"
            })
        );
        let limits = "Limit  Soft Limit  Hard Limit  Units\nMax address space    2147483648    \
                      2147483648    bytes\n";
        let narrow = machine(&[
            memory,
            ("proc/self/limits", limits),
            ("proc/self/status", "VmSize: 1024 kB\n"),
        ]);
        let room = below(narrow.path()).unwrap();
        assert_eq!(
            (room.bytes, room.limit),
            (
                2 * GIB - 1024 * 1024 - RESERVED_BYTES,
                "the address space limit (ulimit -v)"
            )
        );
        for (name, own, folder, files) in [
            (
                "v2",
                "0::/a/b\n",
                "sys/fs/cgroup/a",
                ["memory.max", "memory.current", "inactive_file"],
            ),
            (
                "container",
                "5:cpu:/x\n4:memory:/docker/1\n",
                "sys/fs/cgroup/memory",
                [
                    "memory.limit_in_bytes",
                    "memory.usage_in_bytes",
                    "total_inactive_file",
                ],
            ),
        ] {
            let [limit, used, cached] = files;
            let path = |file: &str| format!("{folder}/{file}");
            let machine = machine(&[
                memory,
                ("proc/self/cgroup", own),
                (&path(limit), "1073741824\n"),
                (&path(used), "536870912\n"),
                (
                    &path("memory.stat"),
                    &format!("anon 1\n{cached} 268435456\n"),
                ),
            ]);
            let limit = "the cgroup or container limit";
            assert_eq!(
                below(machine.path()),
                Some(Room {
                    bytes: GIB * 3 / 4,
                    limit
                }),
                "{name}"
            );
        }
        assert_eq!(below(Path::new("/nowhere")), None);
    }
}
