//! The limits on this process's memory, on Linux. `root` is the root of the file system.

use std::fs;
use std::path::Path;

/// A cgroup with a memory limit.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct ControlGroup {
    /// The limit in bytes.
    pub limit: u64,
    /// The bytes in use, without cached files that the kernel can drop.
    pub used: u64,
}

/// Returns the least of the machine's memory, the cgroups' limits and the limit of `ulimit -d`.
pub fn limit(root: &Path) -> Option<u64> {
    let machine = fs::read_to_string(root.join("proc/meminfo")).unwrap_or_default();
    let limits = control_groups(root).into_iter().map(|group| group.limit);
    let own = fs::read_to_string(root.join("proc/self/limits")).unwrap_or_default();
    let data = own.lines().find_map(|line| {
        line.strip_prefix("Max data size")?
            .split_whitespace()
            .next()?
            .parse()
            .ok()
    });
    limits
        .chain(data)
        .chain(kilobytes(&machine, "MemTotal:"))
        .min()
}

/// Parses a line such as `MemAvailable:   12345 kB` into bytes.
pub fn kilobytes(text: &str, name: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix(name))?;
    line.split_whitespace()
        .next()?
        .parse::<u64>()
        .ok()?
        .checked_mul(1024)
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
        let (top, limit, used, cached) = match kind {
            "" => (
                "sys/fs/cgroup",
                "memory.max",
                "memory.current",
                "inactive_file ",
            ),
            kind if kind.split(',').any(|one| one == "memory") => (
                "sys/fs/cgroup/memory",
                "memory.limit_in_bytes",
                "memory.usage_in_bytes",
                "total_inactive_file ",
            ),
            _ => continue,
        };
        // In a container, the path may be the host's. Only the root group exists then, and it is
        // the container's own.
        for group in Path::new(path.trim_start_matches('/')).ancestors() {
            let folder = root.join(top).join(group);
            let text = |name: &str| fs::read_to_string(folder.join(name)).unwrap_or_default();
            let number = |name: &str| text(name).trim().parse::<u64>().ok();
            let Some(limit) = number(limit) else { continue };
            let stat = text("memory.stat");
            let cached = stat
                .lines()
                .find_map(|line| line.strip_prefix(cached)?.trim().parse::<u64>().ok());
            let used = number(used)
                .unwrap_or(0)
                .saturating_sub(cached.unwrap_or(0));
            groups.push(ControlGroup { limit, used });
        }
    }
    groups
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
        ] {
            let path = root.path().join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
            assert_eq!(limit(root.path()), expected, "{file}");
        }
    }
}
