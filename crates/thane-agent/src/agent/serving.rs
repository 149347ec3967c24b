//! Starts the service registry, and the HTTP and DNS servers through which clients discover services.

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use thane::kv::WriteError;
use thane_http::{Api, KeysFrom, Listener, Tls};
use thane_services::Registry;
use thane_services::definition::Specs;
use tokio::task::JoinSet;
use tracing::warn;

use super::config::Layer;
use super::dns_thread::DnsThread;
use super::file_limit::FileLimit;
use super::settings::Settings;
use crate::api::{Agent, Backend, doctor};
use crate::hostport;
use crate::http::{self, ConsulControl};
use crate::listen::listen;
use crate::page::Page;
use crate::page::agent::AgentSource;
use crate::unix_socket::{self, SocketFile};

/// Maximum time that a DNS query waits while the catalog is loading. Most resolvers give up after 5 s.
const DNS_LOADING_WAIT_MAX: Duration = Duration::from_secs(2);

/// Settings of services, HTTP and DNS.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct ServingSettings {
    is_enabled: bool,
    http_addr: Option<String>,
    http_hosts: Vec<String>,
    keys: KeysFrom,
    /// Certificate and private key for HTTPS.
    tls: Option<(PathBuf, PathBuf)>,
    dns_addr: Option<String>,
    domain: String,
    datacenter: String,
    dns_ttl: Duration,
    dns_only_passing: bool,
    recursors: Vec<SocketAddr>,
}

impl ServingSettings {
    /// Reads the settings from the configuration.
    ///
    /// # Errors
    /// If the settings conflict.
    pub(super) fn read(config: &Layer) -> Result<Self, String> {
        let text = |key: &str| config.text(key).filter(|text| !text.is_empty()).map(str::to_owned);
        let tls = match (text("http_cert_file"), text("http_key_file")) {
            (Some(cert), Some(key)) => Some((cert.into(), key.into())),
            (None, None) => None,
            _ => return Err("HTTPS needs both http_cert_file and http_key_file".to_owned()),
        };
        let keys = match config.text("http_kv").unwrap_or_default() {
            "" | "store" => KeysFrom::Store,
            "order" => KeysFrom::Order,
            other => return Err(format!("Invalid http_kv: '{other}' is neither store nor order")),
        };
        let dns_ttl = config.duration("dns_ttl").unwrap_or_default();
        let dns_ttl =
            dns_ttl.to_std().ok_or("Invalid dns_ttl: the value is negative; use a duration such as 10s")?;
        let recursors =
            config.list("recursors").iter().map(|text| recursor(text)).collect::<Result<_, _>>()?;
        Ok(Self {
            is_enabled: config.bool("enable_services"),
            http_addr: text("http_addr"),
            http_hosts: config.list("http_hosts").to_vec(),
            keys,
            tls,
            dns_addr: text("dns_addr"),
            domain: text("domain").unwrap_or_default(),
            datacenter: text("datacenter").unwrap_or_default(),
            dns_ttl,
            dns_only_passing: config.bool("dns_only_passing"),
            recursors,
        })
    }

    /// The name and address of each server, for the banner.
    pub(super) fn addresses(&self) -> impl Iterator<Item = (&'static str, &str)> {
        let addresses = [("HTTP addr", &self.http_addr), ("DNS addr", &self.dns_addr)];
        addresses.into_iter().filter_map(|(name, address)| Some((name, address.as_deref()?)))
    }

    /// Consul clients see a cell as a datacenter.
    fn datacenter(&self, agent: &Agent) -> String {
        agent.node.cells().own().map_or(&self.datacenter, |cell| &cell.name).clone()
    }

    fn dns(&self, agent: &Agent) -> thane_dns::Settings {
        thane_dns::Settings {
            node: agent.node.name().to_owned(),
            domain: self.domain.clone(),
            datacenter: self.datacenter(agent),
            ttl: self.dns_ttl,
            only_passing: self.dns_only_passing,
            recursors: self.recursors.clone(),
            patience: DNS_LOADING_WAIT_MAX,
        }
    }

    /// Returns the HTTP address if it is a non-loopback IP address, and therefore needs a token. Host names are not resolved.
    pub(super) fn exposed_http_addr(&self) -> Option<&str> {
        let address = self.http_addr.as_deref().filter(|address| unix_socket::path(address).is_none())?;
        let (host, _port) = host_and_port("http-addr", address).ok()?;
        (host.is_empty() || host.parse().is_ok_and(|ip| !is_loopback(ip))).then_some(address)
    }

    /// Reads the certificate and the key for HTTPS, if the agent serves it.
    ///
    /// # Errors
    /// A message for the user.
    pub(super) fn read_tls(&self) -> Result<Option<Tls>, String> {
        let files = self.tls.as_ref().filter(|_| self.http_addr.is_some());
        let tls = files.map(|(certificate, key)| Tls::read(certificate, key));
        tls.transpose().map_err(|reason| format!("Error loading the HTTPS certificate: {reason}"))
    }

    /// The file with the private key for HTTPS, if the agent serves it.
    pub(super) fn tls_key_file(&self) -> Option<&Path> {
        self.tls.as_ref().filter(|_| self.http_addr.is_some()).map(|(_certificate, key)| key.as_path())
    }

    /// Whether the settings enable services.
    pub(super) fn is_on(&self) -> bool {
        self.is_enabled || self.http_addr.is_some() || self.dns_addr.is_some()
    }
}

/// The running servers. Dropping this stops them.
#[derive(Debug, Default)]
pub(super) struct Serving {
    _servers: JoinSet<()>,
    _dns: Option<DnsThread>,
    /// Serves the HTTP requests and DNS queries that other cells forward.
    _for_cells: Vec<thane::cells::Serving>,
    _socket_file: Option<SocketFile>,
    /// The certificate in use, which a reload replaces.
    pub(super) tls: Option<Tls>,
}

impl Serving {
    /// Starts the registry and whichever servers are configured.
    ///
    /// # Errors
    /// A message for the user.
    pub(super) async fn start(
        settings: &Settings,
        agent: &Arc<Agent>,
        backend: &Arc<Backend>,
        files: FileLimit,
    ) -> Result<Self, String> {
        let (serving, token) = (&settings.serving, settings.rpc_auth.as_deref());
        let mut servers = JoinSet::new();
        let has_cell = agent.node.cells().own().is_some();
        let serves_http = settings.has_services() && (has_cell || serving.http_addr.is_some());
        if serves_http {
            // This is the only place that sets the value, so it cannot fail.
            _ = agent.http_kv.set(serving.keys);
        }
        // A voter has a data directory. Other agents without HTTP have nothing to report.
        if serves_http || settings.data_dir.is_some() {
            servers.spawn(doctor::respond_to_surveys(Arc::clone(agent)));
        }
        if !settings.has_services() {
            return Ok(Self { _servers: servers, ..Self::default() });
        }
        let registry = Registry::start(&agent.node).await;
        let registry = registry.map_err(|reason| format!("Error restoring services: {reason}"))?;
        register(&registry, settings.definitions.clone()).await?;
        agent.set_registry(registry.clone());
        servers.spawn(thane_http::answer_members(agent.node.clone(), registry.clone()));
        if settings.data_dir.is_none() {
            let (registry, agent) = (registry.clone(), Arc::clone(agent));
            servers.spawn(async move {
                registry.registered_by_program().await;
                agent.loses_services.store(true, Ordering::Relaxed);
                warn!(target: "agent", "services registered by clients will be lost when this agent exits; set -data-dir to \
                    persist them");
            });
        }
        let dns = match &serving.dns_addr {
            Some(address) => Some(start_dns(address, serving, agent).await?),
            None => None,
        };
        let http = thane_http::Settings {
            datacenter: serving.datacenter(agent),
            domain: serving.domain.clone(),
            dns_addr: dns.as_ref().map(DnsThread::addr),
            hosts: serving.http_hosts.clone(),
            page: Some("/ui/"),
            keys: serving.keys,
            ..thane_http::Settings::default()
        };
        if let Some(metrics) = &agent.metrics {
            metrics.report_services(&registry, dns.as_ref().map(DnsThread::request_counts));
        }
        let (control, authorizer) = (Arc::new(ConsulControl::new(backend)), &agent.authorizer);
        let api = serves_http
            .then(|| Api::with_authorizer(agent.node.clone(), registry, control, http, authorizer.clone()));
        let mut for_cells = Vec::new();
        if let Some(api) = api.as_ref().filter(|_| has_cell) {
            let dns = thane_dns::answer_cells_with(&agent.node, serving.dns(agent), authorizer.clone());
            for_cells =
                vec![api.answer_cells(), dns.map_err(|reason| format!("Error starting DNS: {reason}"))?];
        }
        let (mut api_addr, mut socket_file, tls) = (None, None, serving.read_tls()?);
        if let (Some(address), Some(api)) = (&serving.http_addr, api) {
            let listener;
            (listener, socket_file) = bind("http-addr", address, token).await?;
            if let Some(mut local) = listener.tcp_addr() {
                if local.ip().is_unspecified() {
                    local.set_ip(agent.node.advertise_addr().ip());
                }
                let scheme = if tls.is_some() { "https" } else { "http" };
                // This is the only place that sets the value, so it cannot fail.
                _ = agent.http.set(format!("{scheme}://{local}"));
                api_addr = Some((scheme, local));
            }
            let (source, follows) = AgentSource::new(backend, &agent.node);
            servers.spawn(follows);
            let page = Page::new(Arc::new(source), Arc::clone(&backend.places));
            let routes = http::routes(backend).merge(page.routes());
            let mut site = api
                .guard(api.router_with(http::openapi::describe).merge(routes))
                .declaring(http::DECLARATIONS);
            if let Some(metrics) = &agent.metrics {
                site = site.observed_by(metrics.http_observer());
            }
            servers.spawn(thane_http::serve(listener, site, files.http_limits(), tls.clone()));
        }
        servers.spawn(announce_api(agent.node.clone(), api_addr));
        Ok(Self { _servers: servers, _dns: dns, _for_cells: for_cells, _socket_file: socket_file, tls })
    }
}

async fn start_dns(address: &str, serving: &ServingSettings, agent: &Agent) -> Result<DnsThread, String> {
    let failed = |reason: String| format!("Error starting DNS on {address}: {reason}");
    let (host, port) = host_and_port("dns-addr", address).map_err(failed)?;
    let host = if host.is_empty() { "0.0.0.0" } else { host };
    let found = thane::look_up(host, port).await.map_err(failed)?;
    let ipv4 = found.iter().find(|addr| addr.is_ipv4());
    let addr = ipv4.or(found.first()).ok_or_else(|| failed(format!("'{host}' has no address")))?;
    DnsThread::start(*addr, serving.dns(agent), agent.node.clone(), agent.authorizer.clone())
        .await
        .map_err(failed)
}

/// Announces the HTTP API as the service `consul`, or withdraws the announcement of a previous run.
async fn announce_api(node: thane::Node, api: Option<(&'static str, SocketAddr)>) {
    // A loopback address would send clients on other machines to themselves.
    let is_local_cluster = is_loopback(node.advertise_addr().ip());
    let reachable = api.filter(|(_, addr)| is_local_cluster || !is_loopback(addr.ip()));
    // The API is announced again on every start, so the announcement need not reach the disk.
    if let Err(WriteError::Refused(error)) = node.services().announce_api(reachable).await {
        warn!(target: "agent", "cannot announce the HTTP API as the service 'consul': {error}");
    }
}

/// Parses `ADDR` or `ADDR:PORT`.
fn recursor(text: &str) -> Result<SocketAddr, String> {
    const PORT: u16 = 53;
    let plain = text.parse::<IpAddr>().map(|ip| SocketAddr::new(ip, PORT));
    plain.or_else(|_with_port| text.parse()).map_err(|_neither| {
        format!("Invalid recursor: '{text}' is not a valid DNS server address; write -recursor=ADDR:PORT")
    })
}

/// Updates the file-based services and checks to match the definition files.
///
/// # Errors
/// A message for the user. Nothing has changed in that case.
pub(super) async fn register(registry: &Registry, definitions: Specs) -> Result<(), String> {
    let registered = registry.load(definitions).await;
    registered.map_err(|reason| format!("Error registering services from definition files: {reason}"))
}

/// Listens on the address given by a flag. A non-loopback address requires a token.
async fn bind(
    flag: &str,
    address: &str,
    token: Option<&str>,
) -> Result<(Listener, Option<SocketFile>), String> {
    let failed = |reason: String| format!("Error starting the -{flag} listener on {address}: {reason}");
    if let Some(path) = unix_socket::path(address) {
        return unix_socket::listen(path).map(|(listener, file)| (listener, Some(file))).map_err(failed);
    }
    let (host, port) = host_and_port(flag, address).map_err(failed)?;
    let listener = listen(host, port).await.map_err(|error| failed(error.to_string()))?;
    let ip = listener.local_addr().map_err(|error| failed(error.to_string()))?.ip();
    if token.is_none_or(str::is_empty) && !is_loopback(ip) {
        return Err(failed(
            "this address is reachable from other hosts, so it requires a token; set rpc_auth, or listen on 127.0.0.1"
                .to_owned(),
        ));
    }
    Ok((listener.into(), None))
}

fn host_and_port<'a>(flag: &str, address: &'a str) -> Result<(&'a str, u16), String> {
    let parts = hostport::split_with_port(address)
        .and_then(|(host, port)| hostport::port(port).map(|port| (host, port)));
    parts.map_err(|problem| format!("{problem}; write -{flag}=HOST:PORT"))
}

fn is_loopback(ip: IpAddr) -> bool {
    ip.to_canonical().is_loopback()
}
