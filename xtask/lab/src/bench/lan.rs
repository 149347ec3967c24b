//! A private switch with one network namespace on each port.

use crate::{
    herd::{Place, host_namespace},
    process::succeeds_quietly,
};
use anyhow::{Context as _, Result};
use std::{fmt::Write as _, fs, process::Command};

/// A file system in memory, which only this task's namespace has.
pub(super) const DIRECTORY: &str = "/run";

/// Prepares this task's namespace for networks.
pub(super) fn prepare() -> Result<()> {
    shell(&format!(
        "mount -t tmpfs tmpfs {DIRECTORY}\nmkdir {DIRECTORY}/netns\nip link set lo up"
    ))
}

/// A network. This task's own namespace is connected to it too.
#[derive(Clone, Copy, Debug)]
pub(super) struct Lan {
    pub(super) number: u8,
    pub(super) hosts: usize,
}

impl Lan {
    pub(super) fn build(number: u8, hosts: usize) -> Result<Self> {
        let lan = Self { number, hosts };
        let place = lan.place();
        let mut script =
            format!("ip link add lan{number} type bridge\nip link set lan{number} up\n");
        _ = writeln!(script, "ip addr add {}/24 dev lan{number}", place.ip(hosts));
        for host in 0..hosts {
            let namespace = host_namespace(number, host);
            let port = lan.port(host);
            _ = writeln!(script, "ip netns add {namespace}");
            _ = writeln!(
                script,
                "ip link add {port} type veth peer name eth0 netns {namespace}"
            );
            _ = writeln!(
                script,
                "ip link set {port} master lan{number} up\nip -n {namespace} -batch - <<END"
            );
            _ = writeln!(
                script,
                "link set lo up\nlink set eth0 address {} addrgenmode none",
                mac(host)
            );
            _ = writeln!(
                script,
                "link set eth0 up\naddr add {}/24 dev eth0",
                place.ip(host)
            );
            // Without ARP, a lost host stays silent as it does behind a router, and all counted
            // bytes are the agent's.
            for other in (0..hosts).filter(|other| *other != host) {
                _ = writeln!(
                    script,
                    "neigh add {} lladdr {} dev eth0",
                    place.ip(other),
                    mac(other)
                );
            }
            script.push_str("END\n");
        }
        shell(&script).context("cannot build the network")?;
        Ok(lan)
    }

    pub(super) fn place(self) -> Place {
        Place::Hosts(self.number)
    }

    fn port(self, host: usize) -> String {
        format!("lan{}p{host}", self.number)
    }

    /// Drops all packets to and from a host. Its link stays up, so no sender gets an error.
    pub(super) fn disconnect(self, host: usize) -> Result<()> {
        succeeds_quietly(Command::new("ip").args(["link", "set", &self.port(host), "nomaster"]))
    }

    pub(super) fn connect(self, host: usize) -> Result<()> {
        let bridge = format!("lan{}", self.number);
        succeeds_quietly(Command::new("ip").args([
            "link",
            "set",
            &self.port(host),
            "master",
            &bridge,
        ]))
    }

    /// The number of bytes that all hosts have sent, including Ethernet, IP and transport headers.
    pub(super) fn bytes_sent(self) -> Result<u64> {
        let prefix = format!("lan{}p", self.number);
        let interfaces = fs::read_to_string("/proc/self/net/dev")?;
        let ports = interfaces
            .lines()
            .filter(|line| line.trim_start().starts_with(&prefix));
        // The first column counts the bytes that the port has received.
        let counts = ports.map(|line| {
            line.split_once(':')?
                .1
                .split_whitespace()
                .next()?
                .parse::<u64>()
                .ok()
        });
        counts
            .sum::<Option<u64>>()
            .context("a port has no counters")
    }
}

fn mac(host: usize) -> String {
    format!("02:00:00:00:00:{:02x}", host + 1)
}

fn shell(script: &str) -> Result<()> {
    succeeds_quietly(Command::new("sh").args(["-ec", script]))
}
