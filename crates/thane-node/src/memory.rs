//! The limits on this process's memory, on Linux. `root` is the root of the file system.

use std::fs;
use std::path::Path;
use std::sync::LazyLock;

/// A cgroup with a memory limit.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct ControlGroup {
    /// The limit in bytes.
    pub limit: u64,
    /// The bytes in use, without cached files that the kernel can drop.
    pub used: u64,
}

/// The names of the memory controller's files and statistics, which differ between versions.
struct Layout {
    mount: &'static str,
    limits: &'static [&'static str],
    used: &'static str,
    cached: [&'static str; 2],
}

const V1: Layout = Layout {
    mount: "sys/fs/cgroup/memory",
    limits: &["memory.limit_in_bytes"],
    used: "memory.usage_in_bytes",
    cached: ["total_inactive_file", "total_active_file"],
};
const V2: Layout = Layout {
    mount: "sys/fs/cgroup",
    // Above `memory.high`, the kernel throttles a process almost to a standstill.
    limits: &["memory.max", "memory.high"],
    used: "memory.current",
    cached: ["inactive_file", "active_file"],
};

/// Returns the least of the machine's memory, the cgroups' limits and the limit of `ulimit -d`.
pub fn limit(root: &Path) -> Option<u64> {
    let machine = fs::read_to_string(root.join("proc/meminfo")).unwrap_or_default();
    let limits = control_groups(root).into_iter().chain(data_segment(root));
    limits
        .map(|group| group.limit)
        .chain(kilobytes(&machine, "MemTotal:"))
        .min()
}

/// Returns a share (1/n) of this process's [`limit`], in bytes.
pub fn share(n: u64) -> usize {
    static LIMIT: LazyLock<Option<u64>> = LazyLock::new(|| limit(Path::new("/")));
    let bytes = LIMIT.and_then(|limit| usize::try_from(limit / n).ok());
    bytes.unwrap_or(usize::MAX)
}

/// Returns the limit of a cgroup or of `ulimit -d` that has the least room left.
pub fn fullest_limit(root: &Path) -> Option<ControlGroup> {
    let limits = control_groups(root).into_iter().chain(data_segment(root));
    limits.min_by_key(|group| group.limit.saturating_sub(group.used))
}

/// Returns the limit of `ulimit -d`, if there is one, in the form of a cgroup.
fn data_segment(root: &Path) -> Option<ControlGroup> {
    let limits = fs::read_to_string(root.join("proc/self/limits")).ok()?;
    let status = fs::read_to_string(root.join("proc/self/status")).unwrap_or_default();
    Some(ControlGroup {
        limit: number_after(&limits, "Max data size")?,
        used: kilobytes(&status, "VmData:").unwrap_or(0),
    })
}

/// Parses a line such as `MemAvailable:   12345 kB` into bytes.
pub fn kilobytes(text: &str, name: &str) -> Option<u64> {
    number_after(text, name)?.checked_mul(1024)
}

/// Returns the first number in the line that starts with `name`.
fn number_after(text: &str, name: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix(name))?;
    line.split_whitespace().next()?.parse().ok()
}

/// Returns this process's cgroups (v1 or v2) and their ancestors, if they have a limit.
pub fn control_groups(root: &Path) -> Vec<ControlGroup> {
    let own = fs::read_to_string(root.join("proc/self/cgroup")).unwrap_or_default();
    let mut groups = Vec::new();
    for line in own.lines() {
        let mut parts = line.splitn(3, ':');
        let (Some(_), Some(kind), Some(path)) = (parts.next(), parts.next(), parts.next()) else {
            continue;
        };
        let layout = match kind {
            "" => &V2,
            kind if kind.split(',').any(|one| one == "memory") => &V1,
            _ => continue,
        };
        // In a container, the path may be the host's. Only the root group exists then, and it is
        // the container's own.
        let ancestors = Path::new(path.trim_start_matches('/')).ancestors();
        groups.extend(
            ancestors.filter_map(|group| layout.read(&root.join(layout.mount).join(group))),
        );
    }
    groups
}

impl Layout {
    fn read(&self, directory: &Path) -> Option<ControlGroup> {
        let text = |name: &str| fs::read_to_string(directory.join(name)).unwrap_or_default();
        let number = |name: &str| text(name).trim().parse::<u64>().ok();
        let statistics = text("memory.stat");
        // Version 1 reports the limits of ancestors that a container cannot see.
        let inherited = number_after(&statistics, "hierarchical_memory_limit");
        let limit = self
            .limits
            .iter()
            .filter_map(|name| number(name))
            .chain(inherited)
            .min()?;
        let cached = self
            .cached
            .iter()
            .filter_map(|name| number_after(&statistics, name));
        let used = cached.fold(number(self.used).unwrap_or(0), u64::saturating_sub);
        Some(ControlGroup { limit, used })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tightest_limit_applies() {
        let root = tempfile::tempdir().unwrap();
        for (file, text, expected) in [
            ("proc/self/cgroup", "0::/pod/agent", None),
            ("proc/meminfo", "MemTotal: 8 kB", Some(8192)),
            ("sys/fs/cgroup/pod/agent/memory.max", "max", Some(8192)),
            ("sys/fs/cgroup/pod/memory.max", "4096", Some(4096)),
            ("sys/fs/cgroup/pod/agent/memory.high", "3000", Some(3000)),
            ("proc/self/cgroup", "4:memory:/hidden", Some(8192)),
            (
                "sys/fs/cgroup/memory/memory.stat",
                "hierarchical_memory_limit 2000",
                Some(2000),
            ),
            (
                "proc/self/limits",
                "Max data size  1000  unlimited  bytes",
                Some(1000),
            ),
        ] {
            let path = root.path().join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
            assert_eq!(limit(root.path()), expected, "{file}");
        }

        let group = root.path().join("sys/fs/cgroup/memory");
        let statistics =
            "hierarchical_memory_limit 2000\ntotal_active_file 50\ntotal_inactive_file 50";
        fs::write(group.join("memory.stat"), statistics).unwrap();
        fs::write(group.join("memory.usage_in_bytes"), "1900").unwrap();
        let fullest = fullest_limit(root.path()).unwrap();
        assert_eq!((fullest.used, fullest.limit), (1800, 2000));
    }
}
