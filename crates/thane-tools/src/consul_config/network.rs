//! Addresses, ports and seeds.

use std::net::IpAddr;
use std::path::Path;

use anyhow::bail;
use thane_api::cloud_join::{self, Equivalent};
use thane_api::exposure::is_loopback;
use thane_daemon::agent::seeds::{EXEC, bracketed};
use thane_term::{hostport, unix_socket};

use super::{InvalidInput, Outcome, Translation, template};

const GOSSIP_PORT: u16 = 8301;
const HTTP_PORT: u16 = 8500;
const DNS_PORT: u16 = 8600;
const RPC_PORT: u16 = 7373;

/// The settings that hold seeds.
const SEEDS: &[&str] = &["retry_join", "start_join"];

/// How Consul served HTTP, which decides how the result must be protected.
#[derive(Debug)]
pub(super) struct Http {
    pub(super) is_served: bool,
    pub(super) uses_tls: bool,
    /// Whether other hosts can reach one of the addresses.
    pub(super) is_exposed: bool,
}

impl Translation<'_> {
    pub(super) fn gossip(&mut self) -> Result<(), InvalidInput> {
        let source = self.source;
        let options = self.options;
        let consuls_port = self.port("ports.serf_lan", Some(GOSSIP_PORT))?;
        let port = options.gossip_port.or(consuls_port).unwrap_or(GOSSIP_PORT);
        if Some(port) == consuls_port {
            self.report.warn(format!(
                "Gossip uses Consul's port, {port}, so stop Consul on this host and on the seeds \
                 first. To run both side by side, pass -gossip-port=7946."
            ));
        }
        let from = if source.is_on("serf_lan") {
            "serf_lan"
        } else {
            "bind_addr"
        };
        let bind = self.hosts(from, options.bind.as_deref(), "-bind=ADDRESS")?;
        let bind = bind.first().map_or("0.0.0.0", String::as_str);
        self.set(
            "bind",
            hostport::join(bind, port),
            &[from, "ports.serf_lan"],
        );
        let advertise = self.hosts(
            "advertise_addr",
            options.advertise.as_deref(),
            "-advertise=ADDRESS",
        )?;
        if let Some(host) = advertise.first() {
            self.set("advertise", hostport::join(host, port), &["advertise_addr"]);
        } else if bind == "::" {
            self.report.require(
                "The agent listens on every IPv6 address, and must advertise one. Pass \
                 -advertise=ADDRESS.",
            );
        }
        for name in ["retry_interval", "reconnect_timeout"] {
            if let Some(duration) = source.duration(name)? {
                self.set(name, duration, &[name]);
            }
        }
        if let Some(attempts) = source.int("retry_max")? {
            self.set("retry_max_attempts", attempts, &["retry_max"]);
        }
        self.seeds()
    }

    /// `start_join` also becomes `retry_join`, because the other hosts may not run Thane yet.
    fn seeds(&mut self) -> Result<(), InvalidInput> {
        let mut seeds = self.options.retry_join.clone();
        if seeds.is_empty() {
            for name in SEEDS {
                for seed in self.source.texts(name)? {
                    match self.seed(seed) {
                        Ok(seed) if seeds.contains(&seed) => {}
                        Ok(seed) => seeds.push(seed),
                        Err(reason) => {
                            let problem = format!("A seed cannot be translated: {reason}.");
                            self.explain(&[name], Outcome::Unsupported, &problem);
                            self.report.require(format!(
                                "{problem} Pass all seeds as -retry-join=ADDRESS or \
                                 -retry-join='{EXEC}COMMAND'."
                            ));
                        }
                    }
                }
            }
        }
        if !seeds.is_empty() {
            self.set("retry_join", seeds, SEEDS);
        } else if self.options.voters.len() > 1 || !self.source.is_on("server") {
            self.report.warn(
                "The files name no seeds. If Consul got them as flags, pass them as \
                 -retry-join=ADDRESS.",
            );
        }
        Ok(())
    }

    /// Translates one seed. As in Consul, a seed without a port uses the agent's own port.
    fn seed(&mut self, seed: &str) -> anyhow::Result<String> {
        if cloud_join::is_provider(seed) {
            let Equivalent { command, omitted } = cloud_join::equivalent(seed)?;
            let program = command.split(' ').next().unwrap_or_default();
            self.report.warn(format!(
                "Cloud auto-join became a command. Install '{program}', and check that the agent's \
                 user can run it."
            ));
            if !omitted.is_empty() {
                let omitted = omitted.join(", ");
                self.report.warn(format!(
                    "Credentials were not copied ({omitted}). Configure them for '{program}' \
                     instead."
                ));
            }
            return Ok(format!("{EXEC}{command}"));
        }
        if seed.contains("{{") {
            bail!("it is an address template");
        }
        let seed = bracketed(seed);
        Ok(match (hostport::split(&seed)?, self.options.gossip_port) {
            ((host, Some(_consuls)), Some(port)) => hostport::join(host, port),
            _ => seed,
        })
    }

    /// Translates the addresses of HTTP, HTTPS and DNS, and chooses one for the RPC.
    pub(super) fn client_interfaces(&mut self) -> Result<Http, InvalidInput> {
        let dns = self.listeners("addresses.dns", "ports.dns", Some(DNS_PORT))?;
        let plain = self.listeners("addresses.http", "ports.http", Some(HTTP_PORT))?;
        let secure = self.listeners("addresses.https", "ports.https", None)?;
        let is_exposed = plain
            .iter()
            .chain(&secure)
            .any(|address| is_exposed(address));
        let http = Http {
            is_served: !plain.is_empty() || !secure.is_empty(),
            uses_tls: !secure.is_empty(),
            is_exposed,
        };
        if let Some(address) = rpc_address(if plain.is_empty() { &secure } else { &plain }) {
            self.report.warn(format!(
                "The thane command reaches this agent with -rpc-addr={address}."
            ));
            self.set("rpc_addr", address, &[]);
        }
        if http.is_served {
            let secure = secure.iter().map(|address| format!("https://{address}"));
            let addresses = plain
                .iter()
                .cloned()
                .chain(secure)
                .collect::<Vec<_>>()
                .join(",");
            let from = [
                "client_addr",
                "addresses.http",
                "ports.http",
                "addresses.https",
                "ports.https",
            ];
            self.set("http_addr", addresses, &from);
        }
        if dns.is_empty() {
            // Without HTTP and DNS, the agent would not publish its services.
            self.set("enable_services", true, &[]);
        } else {
            self.set(
                "dns_addr",
                dns.join(","),
                &["client_addr", "addresses.dns", "ports.dns"],
            );
        }
        self.explain(
            &["client_addr"],
            Outcome::NotNeeded,
            "HTTP and DNS are off.",
        );
        Ok(http)
    }

    /// Returns the addresses of one interface, or none if its port is disabled.
    fn listeners(
        &mut self,
        addresses: &str,
        port: &str,
        default: Option<u16>,
    ) -> Result<Vec<String>, InvalidInput> {
        let Some(number) = self.port(port, default)? else {
            self.explain(
                &[addresses, port],
                Outcome::NotNeeded,
                "This listener is off.",
            );
            return Ok(Vec::new());
        };
        let from = if self.source.is_on(addresses) {
            addresses
        } else {
            "client_addr"
        };
        let mut hosts = self.hosts(
            from,
            self.options.client_addr.as_deref(),
            "-client-addr='ADDRESS ...'",
        )?;
        if hosts.is_empty() {
            hosts.push("127.0.0.1".to_owned());
        }
        let address = |host: String| {
            if unix_socket::path(&host).is_some() {
                host
            } else {
                hostport::join(&host, number)
            }
        };
        Ok(hosts.into_iter().map(address).collect())
    }

    /// Returns a port, or `None` if it is disabled.
    fn port(&self, name: &str, default: Option<u16>) -> Result<Option<u16>, InvalidInput> {
        match self.source.int(name)? {
            None => Ok(default),
            Some(..=0) => Ok(None),
            Some(number) => u16::try_from(number)
                .map(Some)
                .map_err(|_too_large| self.source.invalid(name, "the maximum port is 65535")),
        }
    }

    /// Returns the hosts in a flag, or else in a Consul setting. `flag` shows how to write the
    /// flag.
    fn hosts(
        &mut self,
        name: &str,
        given: Option<&str>,
        flag: &str,
    ) -> Result<Vec<String>, InvalidInput> {
        let Some(text) = given.or(self.source.text(name)?) else {
            return Ok(Vec::new());
        };
        let hosts = match template::hosts(text) {
            Ok(hosts) => hosts,
            Err(reason) => {
                let problem = format!("{name} cannot be translated: {reason}.");
                self.explain(&[name], Outcome::Unsupported, &problem);
                self.report.require(format!(
                    "{problem} Pass {flag}, with an IP address, an interface or a network."
                ));
                return Ok(Vec::new());
            }
        };
        for host in hosts
            .iter()
            .filter(|host| unix_socket::path(host).is_none() && host.parse::<IpAddr>().is_err())
        {
            if host.contains(':') && !host.contains('/') {
                self.report.require(format!(
                    "'{host}' is not a valid address for {name}. Pass {flag}, without a port."
                ));
            } else if host != "localhost" && !matches!(thane::machine_ip(host), Ok(Some(_))) {
                self.report.warn(format!(
                    "This machine has no interface or network '{host}', which {name} refers to."
                ));
            }
        }
        Ok(hosts)
    }
}

fn is_exposed(address: &str) -> bool {
    let is_local = |host: &str| {
        let ip = host.split('/').next().and_then(|ip| ip.parse().ok());
        matches!(host, "lo" | "localhost") || ip.is_some_and(is_loopback)
    };
    unix_socket::path(address).is_none()
        && !hostport::split(address).is_ok_and(|(host, _port)| is_local(host))
}

/// Returns an address for the RPC if the default does not suit these HTTP addresses.
fn rpc_address(http: &[String]) -> Option<String> {
    let sockets: Option<Vec<&Path>> = http
        .iter()
        .map(|address| unix_socket::path(address))
        .collect();
    // A TCP port would admit the local users that the socket's permissions keep out.
    if let Some([first, ..]) = sockets.as_deref() {
        return Some(format!(
            "unix://{}",
            first.with_file_name("thane-rpc.sock").display()
        ));
    }
    // Agents that share a machine each have their own loopback address, so the RPC uses the same
    // one as HTTP.
    let [only] = http else { return None };
    let ip: IpAddr = hostport::split(only).ok()?.0.parse().ok()?;
    (ip.is_ipv4() && ip.is_loopback() && ip != IpAddr::from([127, 0, 0, 1]))
        .then(|| format!("{ip}:{RPC_PORT}"))
}
