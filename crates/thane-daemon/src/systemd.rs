//! Running under systemd, and the restrictions of the packaged unit.

use std::path::{Path, PathBuf};
use std::{env, fs};

use rustix::fs::{StatVfsMountFlags, statvfs};
use rustix::io::Errno;

/// The directories that the packaged unit can write to.
pub const UNIT_WRITES: [&str; 2] = ["/var/lib/thane", "/run/thane"];
/// The directories whose contents the packaged unit cannot see.
pub const UNIT_HIDES: [&str; 5] = ["/home", "/root", "/run/user", "/tmp", "/var/tmp"];

/// The file in the runtime directory that makes the packaged unit restart an agent that has exited by
/// itself with status 0. That status is the same after `thane leave`, which must end the service.
const TERMINATED: &str = "terminated";

/// Whether systemd supervises this process.
pub(crate) fn is_supervising() -> bool {
    env::var_os("NOTIFY_SOCKET").is_some_and(|socket| !socket.is_empty())
        || thane_term::systemd::is_parent()
}

/// The unit's first `RuntimeDirectory`.
pub(crate) fn runtime_directory() -> Option<PathBuf> {
    let directories = env::var_os("RUNTIME_DIRECTORY").filter(|_| is_supervising())?;
    env::split_paths(&directories).next()
}

/// Tells the unit that this run is ending because of SIGTERM.
pub(crate) fn record_termination() {
    // If this fails, the agent stays stopped, as its exit status asks for.
    _ = runtime_directory().map(|directory| fs::write(directory.join(TERMINATED), ""));
}

/// Removes the record of a previous run. The directory survives a restart.
pub(crate) fn forget_termination() {
    _ = runtime_directory().map(|directory| fs::remove_file(directory.join(TERMINATED)));
}

/// Whether a directory is on a read-only mount, or would be created on one.
pub(crate) fn is_read_only(directory: &Path) -> bool {
    let mut results = directory.ancestors().map(statvfs);
    let mount = results.find(|result| !matches!(result, Err(Errno::NOENT)));
    matches!(mount, Some(Ok(mount)) if mount.f_flag.contains(StatVfsMountFlags::RDONLY))
}

/// Explains how to let the service write to a directory.
pub fn write_remedy(directory: &Path) -> String {
    format!(
        "Use a path in {}, or create the directory for the service's user and add \
         ReadWritePaths={} with 'systemctl edit thane'.",
        UNIT_WRITES.join(" or "),
        directory.display()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_unit_permits_what_the_manual_recommends() {
        let unit = include_str!("../../thane-agent/packaging/thane.service");
        let values = |key: &'static str| {
            unit.lines()
                .filter_map(move |line| line.strip_prefix(key)?.strip_prefix('='))
                .flat_map(str::split_whitespace)
        };
        let state = values("StateDirectory").map(|name| format!("/var/lib/{name}"));
        let runtime = values("RuntimeDirectory").map(|name| format!("/run/{name}"));
        assert_eq!(state.chain(runtime).collect::<Vec<_>>(), UNIT_WRITES);
        assert!(unit.contains(&format!("/run/thane/{TERMINATED}")));
        for key in ["CapabilityBoundingSet", "AmbientCapabilities"] {
            assert_eq!(
                values(key).collect::<Vec<_>>(),
                ["CAP_NET_BIND_SERVICE", "CAP_NET_RAW"],
                "{key}"
            );
        }
    }
}
