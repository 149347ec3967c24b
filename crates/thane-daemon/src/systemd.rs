//! Running under systemd, and the restrictions of the packaged unit.

use std::env;
use std::path::Path;

use rustix::fs::{StatVfsMountFlags, statvfs};
use rustix::io::Errno;

/// The directories that the packaged unit can write to.
pub const UNIT_WRITES: [&str; 2] = ["/var/lib/thane", "/run/thane"];
/// The directories whose contents the packaged unit cannot see.
pub const UNIT_HIDES: [&str; 5] = ["/home", "/root", "/run/user", "/tmp", "/var/tmp"];

/// Whether systemd supervises this process. `INVOCATION_ID` does not show that, because every
/// process inherits it from the terminal or the CI runner that systemd has started.
pub(crate) fn is_supervising() -> bool {
    env::var_os("NOTIFY_SOCKET").is_some_and(|socket| !socket.is_empty())
        || env::var("SYSTEMD_EXEC_PID").is_ok_and(|pid| pid.parse() == Ok(std::process::id()))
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
        for key in ["CapabilityBoundingSet", "AmbientCapabilities"] {
            assert_eq!(
                values(key).collect::<Vec<_>>(),
                ["CAP_NET_BIND_SERVICE", "CAP_NET_RAW"],
                "{key}"
            );
        }
    }
}
