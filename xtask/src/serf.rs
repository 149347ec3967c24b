//! Finds or installs the real Serf, which Thane is tested against.

use crate::process;
use anyhow::Result;
use std::{
    path::{Path, PathBuf},
    process::Command,
};

/// The Debian package that provides the `serf` binary.
const PACKAGE: &str = "serf";

/// Finds `serf`, installing the Debian package if necessary. On failure, prints the reason and
/// returns `None`.
pub fn find_or_install() -> Result<Option<PathBuf>> {
    if let Some(path) = process::find("serf") {
        println!("    found {}", path.display());
        return Ok(Some(path));
    }
    println!("    `serf` is not on PATH; installing the Debian package `{PACKAGE}` with apt-get");
    if process::find("apt-get").is_none() {
        println!("    apt-get is not available; install Serf 0.9 or newer manually");
        return Ok(None);
    }
    let found = if install(PACKAGE)? {
        process::find("serf")
    } else {
        None
    };
    if found.is_none() {
        println!(
            "    the package `{PACKAGE}` could not be installed; try `apt-get install {PACKAGE}` \
             as root"
        );
    } else {
        // The service would occupy the port that the tests use.
        stop_service(PACKAGE)?;
    }
    Ok(found)
}

/// Stops the service that a Debian package has started, if it has one.
pub fn stop_service(package: &str) -> Result<()> {
    let has_service = Path::new("/lib/systemd/system")
        .join(format!("{package}.service"))
        .exists();
    if has_service && Path::new("/run/systemd/system").exists() {
        println!("    stopping the service that the package has started");
        process::succeeds(as_root()?.args(["systemctl", "disable", "--now", package]))?;
    }
    Ok(())
}

/// Installs a Debian package, and returns whether that succeeded.
pub fn install(package: &str) -> Result<bool> {
    if process::find("apt-get").is_none() {
        return Ok(false);
    }
    let install = ["install", "-y", "--no-install-recommends", package];
    // A fresh machine may have no package lists yet.
    Ok(apt_get(&install)? || (apt_get(&["update"])? && apt_get(&install)?))
}

fn apt_get(arguments: &[&str]) -> Result<bool> {
    let mut command = as_root()?;
    command
        .args(["DEBIAN_FRONTEND=noninteractive", "apt-get", "-q"])
        .args(arguments);
    process::succeeds(&mut command)
}

/// An `env` command that runs as root, either directly or through passwordless `sudo`. If neither
/// is available, it runs as the current user, and commands that need root report their own errors.
pub fn as_root() -> Result<Command> {
    if is_root()? || process::find("sudo").is_none() {
        return Ok(Command::new("env"));
    }
    let mut command = Command::new("sudo");
    command.args(["-n", "env"]);
    Ok(command)
}

/// Whether this process runs as root.
pub fn is_root() -> Result<bool> {
    Ok(process::output_of(Command::new("id").arg("-u"))?.trim() == "0")
}
