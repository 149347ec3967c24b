//! Runs a task again inside new network, mount and PID namespaces.
//!
//! The task can then create interfaces, firewall rules and file systems without affecting the
//! machine. The kernel removes all of them, and kills every process that the task started, when the
//! task exits.

use crate::{
    Outcome,
    process::{find, succeeds_quietly, tied_to_us},
    serf,
};
use anyhow::{Context as _, Result, ensure};
use std::{
    env,
    path::{Path, PathBuf},
    process::Command,
};

/// Passes the paths of the binaries under test to the task inside the namespaces.
const PROGRAMS: &str = "THANE_CHAOS_PROGRAMS";

/// Uses each kernel feature that the tasks need.
const PROBE: &str = "mount -t tmpfs tmpfs /run && ip link add bridge type bridge && ip link add port type veth \
     peer name eth0 && tc qdisc add dev port root tbf rate 1mbit burst 32k latency 1s && nft add \
     table inet probe";

/// The binaries under test if this process is inside the namespaces, and otherwise `None`.
pub(crate) fn programs() -> Option<Vec<PathBuf>> {
    env::var_os(PROGRAMS).map(|paths| env::split_paths(&paths).collect())
}

/// Installs the tools for namespaces, and prints the reason if this machine cannot use them.
pub(crate) fn are_available() -> bool {
    probe()
        .inspect_err(|reason| println!("{}", format!("{reason:#}").replace('\n', " ")))
        .is_ok()
}

fn probe() -> Result<()> {
    for (tool, package) in [
        ("ip", "iproute2"),
        ("nft", "nftables"),
        ("unshare", "util-linux"),
    ] {
        ensure!(
            find(tool).is_some() || serf::install(package)?,
            "`{tool}` is missing; install the package `{package}`"
        );
    }
    succeeds_quietly(unshare()?.args(["sh", "-c", PROBE]))
        .context("network namespaces require root, or a kernel that allows user namespaces")
}

/// Runs this binary with these arguments inside the namespaces.
pub(crate) fn run(
    programs: &[PathBuf],
    arguments: impl IntoIterator<Item = String>,
) -> Result<Outcome> {
    let mut command = unshare()?;
    // The first process of a PID namespace inherits all orphans. A shell reaps them, as `init`
    // would.
    command.args(["sh", "-c", r#""$@"; exit $?"#, "sh"]);
    command
        .arg(env::current_exe()?)
        .args(arguments)
        .env(PROGRAMS, env::join_paths(programs)?);
    Ok(Outcome::held_if(
        command
            .status()
            .context("cannot start `unshare`")?
            .success(),
    ))
}

fn unshare() -> Result<Command> {
    let mut command = tied_to_us(Path::new("unshare"));
    if !serf::is_root()? {
        command.args(["--user", "--map-root-user"]);
    }
    command.args([
        "--net",
        "--mount",
        "--pid",
        "--fork",
        "--mount-proc",
        "--kill-child",
        "--",
    ]);
    Ok(command)
}
