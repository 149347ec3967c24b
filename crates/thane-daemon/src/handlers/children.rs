//! Child processes: the agent's own, and adopted orphans.
//!
//! An orphaned process becomes a child of PID 1 or of the nearest subreaper. In a container, that
//! is often the agent. It must reap orphans, or zombies accumulate until no process can be started.
//! Reaping consumes the exit status, though, so the agent's own children are
//! [listed](thane_services::children) and left alone.

pub(super) use thane_services::children::spawn;

/// How often to check for exited children, in case a signal was missed.
#[cfg(target_os = "linux")]
const POLL_INTERVAL: std::time::Duration = std::time::Duration::from_secs(30);

/// Reaps orphans forever if this process adopts them, and otherwise returns immediately.
#[cfg(target_os = "linux")]
pub(crate) async fn reap_orphans() {
    use rustix::process::{child_subreaper, getpid};
    use tokio::signal::unix::{SignalKind, signal};
    use tokio::time::timeout;

    let adopts = getpid().is_init() || child_subreaper().is_ok_and(|reaper| reaper.is_some());
    if !adopts {
        return;
    }
    let Ok(mut ended) = signal(SignalKind::child()) else {
        return;
    };
    loop {
        orphans::reap();
        _ = timeout(POLL_INTERVAL, ended.recv()).await;
    }
}

/// Does nothing: on other systems, the agent does not run as PID 1 of a container.
#[cfg(not(target_os = "linux"))]
pub(crate) async fn reap_orphans() {}

#[cfg(target_os = "linux")]
mod orphans {
    use std::fs;

    use rustix::process::{Pid, WaitId, WaitIdOptions, waitid};
    use tracing::debug;

    /// Reaps all exited children that are not registered.
    pub(super) fn reap() {
        // Usually no child has exited, so check that before scanning `/proc`.
        let look = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        if !matches!(waitid(WaitId::All, look), Ok(Some(_))) {
            return;
        }
        let ours = thane_services::children::running();
        let Ok(processes) = fs::read_dir("/proc") else {
            return;
        };
        let ids = processes
            .flatten()
            .filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        for id in ids.filter(|id| !ours.contains(id)) {
            let is_zombie = fs::read_to_string(format!("/proc/{id}/stat"))
                .is_ok_and(|stat| has_ended(&stat, std::process::id()));
            if is_zombie && let Some(pid) = i32::try_from(id).ok().and_then(Pid::from_raw) {
                let taken = waitid(
                    WaitId::Pid(pid),
                    WaitIdOptions::EXITED | WaitIdOptions::NOHANG,
                );
                debug!(target: "agent", "Reaped orphaned process {id}: {taken:?}");
            }
        }
    }

    /// Whether `stat` describes an exited child of `parent`. The format is
    /// `ID (NAME) STATE PARENT ...`, where the name may contain any character.
    pub(super) fn has_ended(stat: &str, parent: u32) -> bool {
        let Some((_, fields)) = stat.rsplit_once(')') else {
            return false;
        };
        let mut fields = fields.split_whitespace();
        fields.next() == Some("Z") && fields.next().and_then(|id| id.parse().ok()) == Some(parent)
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::time::Duration;

    use tokio::process::Command;

    use super::*;

    #[test]
    fn the_state_of_a_process_follows_its_name() {
        for (stat, ended) in [
            ("7 (sleep) Z 1 7 7 0 -1", true),
            ("7 (a) Z 2 (b) Z 1 7", true),
            ("7 (sleep) S 1 7 7 0 -1", false),
            ("7 (sleep) Z 12 7 7 0 -1", false),
            ("", false),
        ] {
            assert_eq!(orphans::has_ended(stat, 1), ended, "{stat}");
        }
    }

    #[tokio::test]
    async fn our_own_children_keep_their_exit_codes() {
        let (mut child, ours) = spawn(Command::new("/bin/sh").args(["-c", "exit 7"])).unwrap();
        let stat = format!("/proc/{}/stat", child.id().unwrap());
        while !orphans::has_ended(&std::fs::read_to_string(&stat).unwrap(), std::process::id()) {
            std::thread::sleep(Duration::from_millis(5));
        }
        orphans::reap();
        assert_eq!(child.wait().await.unwrap().code(), Some(7));
        drop(ours);
    }
}
