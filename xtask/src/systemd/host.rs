//! Containers that boot systemd.

use crate::{image::docker, process::output_of, steps::eventually};
use anyhow::{Result, ensure};
use std::path::Path;

/// The packages of the image, beyond a minimal Debian.
pub(super) const PACKAGES: &str = "adduser,systemd,systemd-sysv,dbus,iproute2,procps";

/// Docker mounts the container's own cgroups read-only, but systemd has to create groups below them.
const BOOT: &str = "for mount in /sys/fs/cgroup /sys/fs/cgroup/*; do mount -o remount,bind,rw $mount; done 2>/dev/null; \
                    exec /sbin/init";

/// A private network, on which the hosts resolve each other's names. Dropping it removes them all.
pub(super) struct Network {
    name: String,
    image: String,
    is_kept: bool,
}

impl Network {
    pub(super) fn create(image: String, is_kept: bool) -> Result<Self> {
        let name = format!("thane-systemd-{}", std::process::id());
        output_of(docker("network create --internal")?.arg(&name))?;
        Ok(Self {
            name,
            image,
            is_kept,
        })
    }

    /// Boots a host. Its `/var/lib/thane` is a mount point, as on a host with a data disk.
    pub(super) fn boot(&self, name: &str) -> Result<Host> {
        let container = format!("{}-{name}", self.name);
        // The unit's sandbox needs mount namespaces. A privileged container would also let systemd
        // reach this machine's devices and kernel settings.
        let mut run = docker(
            "run --detach --cap-add=SYS_ADMIN --security-opt=apparmor=unconfined --cgroupns=private \
             --tmpfs=/run --tmpfs=/run/lock --volume=/var/lib/thane --stop-signal=SIGRTMIN+3 \
             --env=container=docker",
        )?;
        run.args([
            "--name",
            &container,
            "--hostname",
            name,
            "--label",
            &self.name,
        ]);
        run.args(["--network", &self.name, "--network-alias", name]);
        output_of(run.args([&self.image, "sh", "-c", BOOT]))?;
        let host = Host { container };
        host.wait_for_boot()?;
        Ok(host)
    }

    fn remove(&self) -> Result<()> {
        let filter = format!("--filter=label={}", self.name);
        for container in output_of(docker("ps --all --quiet")?.arg(filter))?.lines() {
            output_of(docker("rm --force --volumes")?.arg(container))?;
        }
        output_of(docker("network rm")?.arg(&self.name)).map(drop)
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        if self.is_kept {
            println!("The containers {}-* are still running.", self.name);
        } else if let Err(error) = self.remove() {
            println!("Cannot remove the containers {}-*: {error:#}", self.name);
        }
    }
}

pub(super) struct Host {
    container: String,
}

impl Host {
    /// Runs a script as root, and fails at its first command that does.
    pub(super) fn run(&self, script: &str) -> Result<String> {
        let output = output_of(docker("exec")?.args([&self.container, "sh", "-ec", script]))?;
        Ok(output.trim().to_owned())
    }

    /// Checks that a script prints a text, whatever its exit status.
    pub(super) fn expect(&self, script: &str, text: &str) -> Result<()> {
        let output = self.run(&format!("({script}) 2>&1 || true"))?;
        ensure!(
            output.contains(text),
            "`{script}` on {} did not print `{text}`:\n{output}",
            self.container
        );
        Ok(())
    }

    /// Like [`Host::expect`], but retries.
    pub(super) fn await_output(&self, script: &str, text: &str) -> Result<()> {
        eventually(|| self.expect(script, text))
    }

    /// Returns a property of a unit.
    pub(super) fn show(&self, unit: &str, property: &str) -> Result<String> {
        self.run(&format!(
            "systemctl show --value --property={property} {unit}"
        ))
    }

    /// Copies a file with its mode, as `scp` would for root.
    pub(super) fn copy(&self, file: &Path, to: &str) -> Result<()> {
        output_of(
            docker("cp")?
                .arg(file)
                .arg(format!("{}:{to}", self.container)),
        )
        .map(drop)
    }

    pub(super) fn write(&self, path: &str, text: &str) -> Result<()> {
        let script = r#"mkdir -p "${1%/*}"; printf %s "$2" > "$1""#;
        output_of(docker("exec")?.args([&self.container, "sh", "-ec", script, "sh", path, text]))
            .map(drop)
    }

    pub(super) fn install(&self, package: &Path) -> Result<String> {
        self.copy(package, "/srv/thane.deb")?;
        self.run("dpkg --install /srv/thane.deb")
    }

    pub(super) fn reboot(&self) -> Result<()> {
        output_of(docker("restart --time=60")?.arg(&self.container))?;
        self.wait_for_boot()
    }

    fn wait_for_boot(&self) -> Result<()> {
        // A container has units that cannot work, so the system may count as degraded.
        eventually(|| self.run("systemctl is-system-running --wait | grep -E 'running|degraded'"))
            .map(drop)
    }
}
