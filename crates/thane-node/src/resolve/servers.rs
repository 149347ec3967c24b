//! Chooses which DNS servers to query, and which fully qualified names to try.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use domain::resolv::stub::conf::ResolvConf;
use thane_wire::SortExt;

use super::system;

/// The system's list of DNS servers.
const SYSTEM_CONFIGURATION: &str = "/etc/resolv.conf";
/// Maximum number of servers and search domains taken from the system's configuration. (glibc: 3
/// servers. Kubernetes: 32 domains.)
const SYSTEM_SERVERS_MAX: usize = 3;
const SUFFIXES_MAX: usize = 32;
/// The timeout for a configured server.
const SERVER_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum timeout for a server, regardless of the system's configuration.
const SERVER_TIMEOUT_MAX: Duration = Duration::from_secs(10);

/// DNS servers and the options for querying them.
#[derive(Debug, Clone)]
pub(super) struct Servers {
    pub(super) addrs: Vec<SocketAddr>,
    /// A bit for each server that was unresponsive during this lookup. Shared by all queries of the
    /// lookup.
    late: Arc<AtomicU32>,
    /// The timeout for each server.
    pub(super) timeout: Duration,
    /// The search domains for short names.
    suffixes: Vec<String>,
    /// A name with at least this many dots is tried as is before the search domains.
    dots_min: usize,
}

impl Servers {
    /// Uses the given servers, without search domains.
    pub(super) fn named(addrs: Vec<SocketAddr>) -> Self {
        Self {
            addrs,
            late: Arc::default(),
            timeout: SERVER_TIMEOUT,
            suffixes: Vec::new(),
            dots_min: 0,
        }
    }

    /// Uses the servers in the system's current configuration.
    pub(super) async fn of_the_system() -> Self {
        let read = system::in_a_thread(|| {
            configured(&std::fs::read_to_string(SYSTEM_CONFIGURATION).unwrap_or_default())
        })
        .await;
        // Without a configuration, fall back to the server that the C library assumes.
        Self::of(&read.unwrap_or_else(|_no_thread| ResolvConf::new()))
    }

    fn of(conf: &ResolvConf) -> Self {
        let suffixes = conf
            .options
            .search
            .as_slice()
            .iter()
            .filter(|suffix| !suffix.is_root());
        Self {
            addrs: conf
                .servers
                .iter()
                .map(|server| server.addr)
                .take(SYSTEM_SERVERS_MAX)
                .collect(),
            late: Arc::default(),
            timeout: conf
                .options
                .timeout
                .clamp(Duration::from_secs(1), SERVER_TIMEOUT_MAX),
            suffixes: suffixes
                .take(SUFFIXES_MAX)
                .map(ToString::to_string)
                .collect(),
            dots_min: conf.options.ndots,
        }
    }

    /// The servers in query order, with unresponsive servers last.
    pub(super) fn in_order(&self) -> Vec<SocketAddr> {
        let late = self.late.load(Ordering::Relaxed);
        let is_late = |at: usize| late >> at & 1;
        let mut order: Vec<_> = (0..self.addrs.len()).collect();
        order.sort_indirect_by_key(|at| is_late(*at));
        order.into_iter().map(|at| self.addrs[at]).collect()
    }

    /// Marks a server as unresponsive for the rest of this lookup.
    pub(super) fn mark_slow(&self, server: SocketAddr) {
        if let Some(at) = self.addrs.iter().position(|addr| *addr == server) {
            self.late.fetch_or(1 << at, Ordering::Relaxed);
        }
    }

    /// The fully qualified forms of a name, in the order in which they are tried.
    pub(super) fn full_names(&self, name: &str) -> Vec<String> {
        let as_it_is = name.trim_end_matches('.').to_owned();
        if name.ends_with('.') || self.suffixes.is_empty() {
            return vec![as_it_is];
        }
        let dots = as_it_is.matches('.').count();
        let mut names: Vec<_> = self
            .suffixes
            .iter()
            .map(|suffix| format!("{as_it_is}.{}", suffix.trim_end_matches('.')))
            .collect();
        names.insert(
            if dots >= self.dots_min {
                0
            } else {
                names.len()
            },
            as_it_is,
        );
        names
    }
}

/// Parses the system's configuration as the C library does, skipping invalid lines.
fn configured(text: &str) -> ResolvConf {
    let mut conf = ResolvConf::new();
    for line in text.lines() {
        let line = line.split(['#', ';']).next().unwrap_or_default();
        if let Err(error) = conf.parse(&mut line.as_bytes()) {
            tracing::debug!(target: "thane::driver", kind = "resolv_conf", %error, "ignoring a line of {SYSTEM_CONFIGURATION}");
        }
    }
    conf.finalize();
    conf
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unresponsive_server_is_queried_last() {
        let addrs: Vec<SocketAddr> = [1, 2, 3]
            .map(|last| SocketAddr::from(([192, 0, 2, last], 53)))
            .to_vec();
        let servers = Servers::named(addrs.clone());
        assert_eq!(servers.in_order(), addrs);
        servers.clone().mark_slow(addrs[0]);
        assert_eq!(servers.in_order(), [addrs[1], addrs[2], addrs[0]]);
    }

    #[test]
    fn a_line_that_cannot_be_read_hides_no_other() {
        let conf = configured(
            "lookup file bind\nnameserver 192.0.2.1 # office\nnameserver nonsense\nnameserver \
             192.0.2.2\n",
        );
        assert_eq!(
            Servers::of(&conf).addrs,
            ["192.0.2.1:53", "192.0.2.2:53"].map(|addr| addr.parse().unwrap())
        );
    }

    #[test]
    fn the_systems_search_domains_and_limits_are_kept() {
        let mut conf = ResolvConf::new();
        let text =
            "nameserver 192.0.2.1\nsearch one.example two.example\noptions ndots:2 timeout:30\n";
        conf.parse(&mut text.as_bytes()).unwrap();
        conf.finalize();
        let servers = Servers::of(&conf);
        assert_eq!(servers.addrs, ["192.0.2.1:53".parse().unwrap()]);
        assert_eq!(servers.timeout, SERVER_TIMEOUT_MAX);
        assert_eq!(
            servers.full_names("_serf"),
            ["_serf.one.example", "_serf.two.example", "_serf"]
        );
        assert_eq!(
            servers.full_names("_a._b.c"),
            ["_a._b.c", "_a._b.c.one.example", "_a._b.c.two.example"]
        );
        assert_eq!(servers.full_names("_a._b.c."), ["_a._b.c"]);
        assert_eq!(Servers::named(Vec::new()).full_names("_serf"), ["_serf"]);
    }
}
