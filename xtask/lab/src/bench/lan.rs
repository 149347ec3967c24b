//! A private switch with one network namespace on each port.

use crate::{
    herd::{Place, host_namespace},
    process::succeeds_quietly,
};
use anyhow::{Context as _, Result};
use std::{fmt::Write as _, fs, ops::RangeInclusive, path::Path, process::Command};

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

    /// Drops UDP packets as they arrive at any host, so that no sender gets an error.
    pub(super) fn drop_udp(self) -> Result<()> {
        const RULES: &str = "add table inet lan; \
            add chain inet lan input { type filter hook input priority 0; }; \
            add rule inet lan input iifname eth0 meta l4proto udp drop";

        (0..self.hosts).try_for_each(|host| {
            let mut nft = self.place().command(host, Path::new("nft"), false);
            succeeds_quietly(nft.arg(RULES))
        })
    }

    /// Delays each packet to and from a host by a random number of milliseconds. Not every kernel has
    /// `netem`, so the packets pass through VDE's `wirefilter`.
    pub(super) fn delay(self, host: usize, range: &RangeInclusive<u32>) -> Result<()> {
        let port = self.port(host);
        let lan = self.number;
        let spread = (range.end() - range.start()) / 2;
        let mean = range.start() + spread;
        shell(&format!(
            "ip link add {port}x type bridge
            for tap in {port}a {port}b; do ip tuntap add $tap mode tap; done
            for link in {port}x {port}a {port}b; do ip link set $link addrgenmode none up; done
            ip link set {port} master {port}x
            ip link set {port}a master {port}x
            ip link set {port}b master lan{lan}
            exec < /dev/null > /dev/null 2>&1
            vde_switch --daemon --hub --tap {port}a --sock {DIRECTORY}/{port}
            setsid -f sh -c 'sleep infinity | wirefilter -v {DIRECTORY}/{port}:tap://{port}b -d {mean}+{spread}'"
        ))
    }

    /// The number of bytes that all hosts have sent, including Ethernet, IP and transport headers.
    pub(super) fn bytes_sent(self) -> Result<u64> {
        let sent = (0..self.hosts).map(|host| Ok(self.counters(host)?.from_host.0));
        sent.sum()
    }

    /// The bytes that a carrier would bill for a host: both directions, with IP headers.
    pub(super) fn bytes_billed(self, host: usize) -> Result<u64> {
        const ETHERNET_HEADER: u64 = 14;

        let Counters { from_host, to_host } = self.counters(host)?;
        let billed = |(bytes, packets)| bytes - packets * ETHERNET_HEADER;
        Ok([from_host, to_host].map(billed).iter().sum())
    }

    fn counters(self, host: usize) -> Result<Counters> {
        let label = format!("{}:", self.port(host));
        let interfaces = fs::read_to_string("/proc/self/net/dev")?;
        let row = interfaces
            .lines()
            .find_map(|line| line.trim_start().strip_prefix(&label));
        let columns = row.context("a port has no counters")?.split_whitespace();
        let columns: Vec<u64> = columns.map(str::parse).collect::<Result<_, _>>()?;
        // Eight columns count what the port has received, and eight what it has sent.
        Ok(Counters {
            from_host: (columns[0], columns[1]),
            to_host: (columns[8], columns[9]),
        })
    }
}

/// The bytes and packets that have passed a port.
#[derive(Debug)]
struct Counters {
    from_host: (u64, u64),
    to_host: (u64, u64),
}

fn mac(host: usize) -> String {
    format!("02:00:00:00:00:{:02x}", host + 1)
}

fn shell(script: &str) -> Result<()> {
    succeeds_quietly(Command::new("sh").args(["-ec", script]))
}
