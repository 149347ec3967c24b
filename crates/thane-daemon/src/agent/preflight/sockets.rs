//! The listening sockets of the running agent and of the other processes, from `/proc`.

use std::collections::BTreeSet;
use std::fs;
use std::net::{IpAddr, SocketAddr};

/// The state of a listening socket in `/proc/net/tcp`.
const LISTENING: &str = "0A";

#[derive(Debug)]
pub(super) struct Sockets(Vec<Socket>);

#[derive(Debug)]
struct Socket {
    address: SocketAddr,
    is_udp: bool,
    is_agents: bool,
}

impl Sockets {
    /// Returns `None` if the system does not show the agent's sockets.
    pub(super) fn read(agent: u32) -> Option<Self> {
        let descriptors = fs::read_dir(format!("/proc/{agent}/fd")).ok()?;
        let targets = descriptors.filter_map(|entry| fs::read_link(entry.ok()?.path()).ok());
        let targets: BTreeSet<_> = targets
            .filter_map(|target| Some(target.to_str()?.to_owned()))
            .collect();

        let mut sockets = Vec::new();
        for table in ["tcp", "tcp6", "udp", "udp6"] {
            let is_udp = table.starts_with("udp");
            // A system without IPv6 has no tables for it.
            let text = fs::read_to_string(format!("/proc/{agent}/net/{table}")).unwrap_or_default();
            sockets.extend(text.lines().filter_map(|line| {
                let fields: Vec<_> = line.split_whitespace().collect();
                let [_, local, _, state, _, _, _, _, _, inode, ..] = fields[..] else {
                    return None;
                };
                (is_udp || state == LISTENING).then_some(Socket {
                    address: parse_address(local)?,
                    is_udp,
                    is_agents: targets.contains(&format!("socket:[{inode}]")),
                })
            }));
        }
        let is_shown = sockets.iter().any(|socket| socket.is_agents);
        is_shown.then_some(Self(sockets))
    }

    /// Whether the agent, and no other process, is in the way of listening on an address.
    pub(super) fn is_only_agents(&self, address: SocketAddr, needs_udp: bool) -> bool {
        let in_the_way = |it: &&Socket| (needs_udp || !it.is_udp) && overlap(it.address, address);
        let (agents, others): (Vec<_>, Vec<_>) =
            (self.0.iter().filter(in_the_way)).partition(|it: &&Socket| it.is_agents);
        // The tables do not show that a socket is for IPv6 only, but its neighbors do.
        let is_harmless = |other: &&Socket| {
            let coexists = |own: &&Socket| own.is_udp == other.is_udp && own.address.is_ipv4();
            address.is_ipv4() && other.address.is_ipv6() && agents.iter().any(coexists)
        };
        !agents.is_empty() && others.iter().all(is_harmless)
    }
}

fn overlap(a: SocketAddr, b: SocketAddr) -> bool {
    let covers = |wide: IpAddr, other: IpAddr| {
        wide == other || wide.is_unspecified() && (wide.is_ipv6() || other.is_ipv4())
    };
    let (first, second) = (a.ip().to_canonical(), b.ip().to_canonical());
    a.port() == b.port() && (covers(first, second) || covers(second, first))
}

/// Parses `IP:PORT` in hexadecimal. The IP address consists of words in the machine's byte order.
#[expect(clippy::host_endian_bytes, reason = "the kernel prints its own order")]
fn parse_address(text: &str) -> Option<SocketAddr> {
    let (words, port) = text.split_once(':')?;
    let mut bytes = Vec::new();
    for start in (0..words.len()).step_by(8) {
        let word = u32::from_str_radix(words.get(start..start + 8)?, 16).ok()?;
        bytes.extend(word.to_ne_bytes());
    }
    let ip = match <[u8; 4]>::try_from(&bytes[..]) {
        Ok(ipv4) => IpAddr::from(ipv4),
        Err(_longer) => IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?),
    };
    Some(SocketAddr::new(ip, u16::from_str_radix(port, 16).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_free_only_if_no_other_process_overlaps_it() {
        let socket = |address: &str, is_udp, is_agents| Socket {
            address: address.parse().unwrap(),
            is_udp,
            is_agents,
        };
        for (other, is_udp, wanted, is_free) in [
            ("127.0.0.53:53", false, "127.0.0.1:53", true),
            ("127.0.0.53:53", false, "0.0.0.0:53", false),
            ("127.0.0.53:53", true, "0.0.0.0:53", false),
            ("127.0.0.53:53", true, "[::]:53", false),
            ("127.0.0.53:53", false, "127.0.0.53:53", false),
            ("127.0.0.53:54", false, "0.0.0.0:53", true),
            ("[::1]:53", false, "0.0.0.0:53", true),
            ("[::]:53", false, "0.0.0.0:53", true),
            ("[::]:53", false, "[::]:53", false),
        ] {
            let sockets = Sockets(vec![
                socket("127.0.0.1:53", false, true),
                socket("127.0.0.1:53", true, true),
                socket(other, is_udp, false),
            ]);
            let found = sockets.is_only_agents(wanted.parse().unwrap(), true);
            assert_eq!(found, is_free, "{wanted} next to {other}");
        }
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn the_tables_show_a_socket_of_this_process() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let sockets = Sockets::read(std::process::id()).unwrap();
        assert!(sockets.is_only_agents(listener.local_addr().unwrap(), false));
    }
}
