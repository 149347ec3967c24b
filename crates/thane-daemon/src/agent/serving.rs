//! Starts the service registry, and the HTTP and DNS servers through which clients discover
//! services.

use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{anyhow, bail};
use thane::kv::WriteError;
use thane::task::boxed;
use thane_api::exposure::is_loopback;
use thane_api::key_space::KeySpace;
use thane_dns::{ResponseLimits, Zone};
use thane_http::{Api, KeysFrom, Site, Tls};
use thane_services::definition::Definitions;
use thane_services::{CheckTls, Registry};
use tokio::task::JoinSet;
use tracing::warn;

use super::config::Layer;
use super::config::keys::{
    ACL, CHECK_CA_FILE, CHECK_CERT_FILE, CHECK_KEY_FILE, DATACENTER, DISABLE_KV, DISABLE_TOPICS,
    DNS_ADDR, DNS_ADDRESS_LIMIT, DNS_OMIT_TRUNCATION, DNS_ONLY_PASSING,
    DNS_SMALL_UDP_ADDRESS_LIMIT, DNS_TTL, DOMAIN, ENABLE_SERVICES, HTTP_ADDR, HTTP_CERT_FILE,
    HTTP_HOSTS, HTTP_KEY_FILE, HTTP_KV, HTTP_TRUSTED_NETWORK, KV, RECURSORS, RPC_AUTH,
};
use super::dns_thread::DnsThread;
use super::file_limit::FileLimit;
use super::listeners::{self, HttpAddress, HttpListener, Reach};
use super::settings::Settings;
use crate::http::{self, ConsulControl};
use crate::machine::Machine;
use crate::operations::{Agent, Backend, backup, doctor};
use crate::page::Page;
use crate::page::agent::AgentSource;
use crate::unix_listener::SocketFile;

/// Maximum time that a DNS query waits while the catalog is loading. Most resolvers give up after 5
/// s.
const DNS_LOADING_WAIT_MAX: Duration = Duration::from_secs(2);

/// Settings of services, HTTP and DNS.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct ServingSettings {
    is_enabled: bool,
    pub(super) http_addrs: Vec<HttpAddress>,
    /// Where HTTP may be served.
    pub(super) reach: Reach,
    http_hosts: Vec<String>,
    /// The `kv` setting.
    pub(super) key_space: Option<KeySpace>,
    /// The backend of `/v1/kv`.
    keys: KeysFrom,
    /// Certificate and private key for HTTPS.
    tls: Option<(PathBuf, PathBuf)>,
    pub(super) dns_addrs: Vec<String>,
    domain: String,
    datacenter: String,
    dns_ttl: Duration,
    dns_only_passing: bool,
    dns_limits: ResponseLimits,
    check_tls: CheckTls,
    pub(super) recursors: Vec<SocketAddr>,
}

impl ServingSettings {
    /// Reads the settings from the configuration.
    ///
    /// # Errors
    /// If the settings conflict.
    pub(super) fn read(config: &Layer) -> anyhow::Result<Self> {
        let text = |key| config.text(key).map(str::to_owned);
        let tls = match (text(HTTP_CERT_FILE), text(HTTP_KEY_FILE)) {
            (Some(cert), Some(key)) => Some((cert.into(), key.into())),
            (None, None) => None,
            _ => bail!("HTTPS needs both http_cert_file and http_key_file"),
        };
        let (key_space, keys) = key_spaces(config)?;
        let dns_ttl = config.duration(DNS_TTL).unwrap_or_default();
        let dns_ttl = dns_ttl.to_std().ok_or_else(|| {
            anyhow!("Invalid dns_ttl: the value is negative; use a duration such as 10s")
        })?;
        let recursors = config
            .list(RECURSORS)
            .iter()
            .map(|text| recursor(text))
            .collect::<Result<_, _>>()?;
        let has_tokens = config.text(RPC_AUTH).is_some() || config.bool(ACL);
        Ok(Self {
            is_enabled: config.bool(ENABLE_SERVICES),
            http_addrs: HttpAddress::parse_all(
                config.text(HTTP_ADDR).unwrap_or_default(),
                tls.is_some(),
            )?,
            reach: if has_tokens || config.bool(HTTP_TRUSTED_NETWORK) {
                Reach::Anywhere
            } else {
                Reach::Loopback
            },
            http_hosts: config.list(HTTP_HOSTS).to_vec(),
            key_space,
            keys,
            tls,
            dns_addrs: listeners::split("dns_addr", config.text(DNS_ADDR).unwrap_or_default())?,
            domain: text(DOMAIN).unwrap_or_default(),
            datacenter: text(DATACENTER).unwrap_or_default(),
            dns_ttl,
            dns_only_passing: config.bool(DNS_ONLY_PASSING),
            dns_limits: dns_limits(config)?,
            check_tls: check_tls(config)?,
            recursors,
        })
    }

    /// The name and address of each server, for the banner.
    pub(super) fn addresses(&self) -> impl Iterator<Item = (&'static str, &str)> {
        let http = self
            .http_addrs
            .iter()
            .map(|http| ("HTTP addr", http.address.as_str()));
        http.chain(
            self.dns_addrs
                .iter()
                .map(|address| ("DNS addr", address.as_str())),
        )
    }

    /// Consul clients see a cell as a datacenter.
    fn datacenter(&self, agent: &Agent) -> String {
        agent
            .node
            .cells()
            .own()
            .map_or(&self.datacenter, |cell| &cell.name)
            .clone()
    }

    fn dns(&self, agent: &Agent) -> anyhow::Result<Zone> {
        let settings = thane_dns::Settings {
            datacenter: self.datacenter(agent),
            ..self.dns_of(agent.node.name())
        };
        let zone = Zone::new(settings).map_err(|reason| anyhow!("Error starting DNS: {reason}"))?;
        Ok(zone.with_limits(self.dns_limits))
    }

    /// The settings of the DNS server for a node that is not in a cell.
    pub(super) fn dns_of(&self, node: &str) -> thane_dns::Settings {
        thane_dns::Settings {
            node: node.to_owned(),
            domain: self.domain.clone(),
            datacenter: self.datacenter.clone(),
            ttl: self.dns_ttl,
            only_passing: self.dns_only_passing,
            recursors: self.recursors.clone(),
            loading_timeout: DNS_LOADING_WAIT_MAX,
        }
    }

    /// Opens the sockets of the HTTP server. Clients can connect, and wait until the server starts.
    ///
    /// # Errors
    /// A message for the user.
    pub(super) async fn bind_http(&self, machine: &Machine) -> anyhow::Result<Vec<HttpListener>> {
        let mut listeners = Vec::new();
        for address in &self.http_addrs {
            listeners.push(address.bind(machine, self.reach).await?);
        }
        Ok(listeners)
    }

    /// Validates the certificates that health checks use.
    pub(super) fn validate_check_files(&self) -> anyhow::Result<()> {
        self.check_tls
            .validate()
            .map_err(|reason| anyhow!("Error loading the certificates for checks: {reason}"))
    }

    /// Reads the certificate and the key for HTTPS, if the agent serves it. Also validates the files
    /// for checks.
    ///
    /// # Errors
    /// A message for the user.
    pub(super) fn read_tls(&self) -> anyhow::Result<Option<Tls>> {
        self.validate_check_files()?;
        let files = self.tls.as_ref().filter(|_| self.serves_http());
        let tls = files.map(|(certificate, key)| Tls::read(certificate, key));
        tls.transpose()
            .map_err(|reason| anyhow!("Error loading the HTTPS certificate: {reason}"))
    }

    /// The file with the private key for HTTPS, if the agent serves it.
    pub(super) fn tls_key_file(&self) -> Option<&Path> {
        self.tls
            .as_ref()
            .filter(|_| self.serves_http())
            .map(|(_certificate, key)| key.as_path())
    }

    pub(super) fn needs_services(&self) -> bool {
        self.is_enabled || !self.dns_addrs.is_empty()
    }

    pub(super) fn serves_http(&self) -> bool {
        !self.http_addrs.is_empty()
    }
}

fn dns_limits(config: &Layer) -> anyhow::Result<ResponseLimits> {
    let [all, small] = [DNS_ADDRESS_LIMIT, DNS_SMALL_UDP_ADDRESS_LIMIT].map(|key| {
        usize::try_from(config.int(key)).map_err(|_negative| {
            anyhow!(
                "Invalid {}: the value is negative; use 0 for no limit",
                key.name
            )
        })
    });
    let mut limits = ResponseLimits::default();
    limits.omits_truncation = config.bool(DNS_OMIT_TRUNCATION);
    limits.addresses = NonZeroUsize::new(all?);
    limits.small_udp_addresses = NonZeroUsize::new(small?);
    Ok(limits)
}

fn check_tls(config: &Layer) -> anyhow::Result<CheckTls> {
    let mut tls = CheckTls::default();
    tls.authorities = config.text(CHECK_CA_FILE).map(PathBuf::from);
    tls.identity = match (config.text(CHECK_CERT_FILE), config.text(CHECK_KEY_FILE)) {
        (Some(cert), Some(key)) => Some((cert.into(), key.into())),
        (None, None) => None,
        _ => bail!("A client certificate needs both check_cert_file and check_key_file"),
    };
    Ok(tls)
}

/// Returns the `kv` setting, and the backend of `/v1/kv`, which follows that setting.
fn key_spaces(config: &Layer) -> anyhow::Result<(Option<KeySpace>, KeysFrom)> {
    let chosen = config.text(KV).map(|name| {
        KeySpace::named(name)
            .ok_or_else(|| anyhow!("Invalid kv: '{name}' is neither consistent nor store"))
    });
    let chosen = chosen.transpose()?;
    let served = match config.text(HTTP_KV) {
        None => chosen.unwrap_or(KeySpace::Store),
        Some("store") => KeySpace::Store,
        Some("order") => KeySpace::Consistent,
        Some(other) => bail!("Invalid http_kv: '{other}' is neither store nor order"),
    };
    let (keys, opposite) = match served {
        KeySpace::Store => (KeysFrom::Store, DISABLE_KV),
        KeySpace::Consistent => (KeysFrom::Order, DISABLE_TOPICS),
    };
    match chosen.map(KeySpace::name) {
        Some(name) if chosen != Some(served) => {
            bail!(
                "Invalid http_kv: it contradicts kv = \"{name}\", which also applies to /v1/kv; \
                 remove http_kv"
            )
        }
        Some(name) if config.bool(opposite) => {
            bail!(
                "Invalid kv: {} turns off the key space '{name}'; remove one of the two \
                 settings",
                opposite.name
            )
        }
        _ => Ok((chosen, keys)),
    }
}

/// The running servers. Dropping this stops them.
#[derive(Debug, Default)]
pub(super) struct Serving {
    _servers: JoinSet<()>,
    _dns: Option<DnsThread>,
    /// Serves the HTTP requests and DNS queries that other cells forward.
    _for_cells: Vec<thane::cells::Serving>,
    _socket_files: Vec<SocketFile>,
    /// The TCP addresses of the HTTP server.
    pub(super) http_addrs: Vec<SocketAddr>,
    /// The certificate in use, which a reload replaces.
    pub(super) tls: Option<Tls>,
}

impl Serving {
    /// Starts the registry and whichever servers are configured. `bound` has the HTTP sockets if
    /// they are already open.
    ///
    /// # Errors
    /// A message for the user.
    pub(super) async fn start(
        settings: &Settings,
        machine: &Machine,
        agent: &Arc<Agent>,
        backend: &Arc<Backend>,
        files: FileLimit,
        bound: Option<Vec<HttpListener>>,
    ) -> anyhow::Result<Self> {
        let serving = &settings.serving;
        let has_cell = agent.node.cells().own().is_some();
        let serves_http = settings.has_services() && (has_cell || serving.serves_http());
        if serves_http && !agent.safeguards.is_plain {
            // This is the only place that sets the value, so it cannot fail.
            _ = agent.http_kv.set(serving.keys);
        }
        let mut servers = start_upkeep(settings, agent, backend);
        if !settings.has_services() {
            return Ok(Self {
                _servers: servers,
                ..Self::default()
            });
        }
        let registry = Registry::start_with(&agent.node, serving.check_tls.clone()).await;
        let registry = registry.map_err(|reason| anyhow!("Error restoring services: {reason}"))?;
        if !agent.safeguards.is_plain {
            register(&registry, settings.definitions.clone()).await?;
            let has_sessions = serves_http && serving.keys == KeysFrom::Order;
            start_services(settings, agent, &registry, has_sessions, &mut servers);
        }
        let dns = start_dns(serving, agent).await?;
        if let Some(dns) = &dns {
            _ = agent.dns_counts.set(dns.counts.clone());
        }
        let http = thane_http::Settings {
            datacenter: serving.datacenter(agent),
            domain: serving.domain.clone(),
            dns_addr: dns.as_ref().map(|dns| dns.addr),
            hosts: serving.http_hosts.clone(),
            page: Some("/ui/"),
            keys: serving.keys,
            ..thane_http::Settings::default()
        };
        if let Some(metrics) = &agent.metrics {
            metrics.report_services(&registry, dns.as_ref().map(|dns| dns.counts.clone()));
        }
        let control = Arc::new(ConsulControl::new(backend));
        let authorizer = &agent.authorizer;
        let api = serves_http.then(|| {
            Api::with_authorizer(
                agent.node.clone(),
                registry,
                control,
                http,
                authorizer.clone(),
            )
        });
        let mut for_cells = Vec::new();
        if let Some(api) = api.as_ref().filter(|_| has_cell) {
            let dns =
                thane_dns::answer_cells_in(&agent.node, serving.dns(agent)?, authorizer.clone());
            for_cells = vec![api.answer_cells(), dns];
        }
        let tls = serving.read_tls()?;
        if let Some((metrics, tls)) = agent.metrics.as_ref().zip(tls.as_ref()) {
            metrics.report_certificate(tls);
        }
        let listeners = match bound {
            Some(listeners) => listeners,
            None => serving.bind_http(machine).await?,
        };
        let http_addrs = listeners
            .iter()
            .filter_map(|http| http.listener.tcp_addr())
            .collect();
        let urls = urls(&listeners, agent);
        if let Some((scheme, addr)) = urls.first() {
            // This is the only place that sets the value, so it cannot fail.
            _ = agent.http.set(format!("{scheme}://{addr}"));
        }
        servers.spawn(boxed(announce_api(agent.node.clone(), urls)));
        let mut sockets = Vec::new();
        let mut socket_files = Vec::new();
        for HttpListener {
            listener,
            uses_tls,
            socket_file,
        } in listeners
        {
            sockets.push((listener, tls.clone().filter(|_| uses_tls)));
            socket_files.extend(socket_file);
        }
        if let Some(api) = api.filter(|_| !sockets.is_empty()) {
            let site = site(&api, agent, backend, &mut servers);
            servers.spawn(boxed(
                files.share(agent.node.clone(), site.open_connections()),
            ));
            servers.spawn(boxed(thane_http::serve_any(
                sockets,
                site,
                files.http_limits(),
            )));
        }
        Ok(Self {
            _servers: servers,
            _dns: dns,
            _for_cells: for_cells,
            _socket_files: socket_files,
            http_addrs,
            tls,
        })
    }
}

/// Makes the registry available to clients and to other members.
fn start_services(
    settings: &Settings,
    agent: &Arc<Agent>,
    registry: &Registry,
    has_sessions: bool,
    tasks: &mut JoinSet<()>,
) {
    let node = &agent.node;
    agent.set_registry(registry.clone());
    tasks.spawn(boxed(thane_http::answer_members(
        node.clone(),
        registry.clone(),
    )));
    tasks.spawn(boxed(backup::report_catalog_records(node.clone())));
    // Consul's API does this itself if it has sessions. Voters must do it in any case, because
    // other agents may not have a full replica.
    if !has_sessions {
        let queries = node.services().prepared_queries();
        tasks.spawn(boxed(queries.run_upkeep_with_full_replica()));
    }
    if settings.data_dir.is_none() {
        let registry = registry.clone();
        let agent = Arc::clone(agent);
        tasks.spawn(boxed(async move {
            registry.registered_by_program().await;
            agent.loses_services.store(true, Ordering::Relaxed);
            warn!(target: "agent", "services registered by clients will be lost when this agent exits; set \
                 -data-dir to persist them");
        }));
    }
}

/// Starts the tasks that an agent needs even without services.
fn start_upkeep(settings: &Settings, agent: &Arc<Agent>, backend: &Arc<Backend>) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    // Only agents that select a key space or have a data directory (as every voter does) have
    // anything to report in a survey.
    if agent.served_space().is_some() || settings.data_dir.is_some() {
        tasks.spawn(boxed(doctor::respond_to_surveys(Arc::clone(agent))));
    }
    tasks.spawn(boxed(doctor::warn_of_hidden_keys(
        Arc::clone(agent),
        settings.data_dir.clone(),
    )));
    if let Some(directory) = &settings.data_dir {
        tasks.spawn(boxed(doctor::keep_displaced_keys(
            Arc::clone(agent),
            directory.clone(),
        )));
    }
    tasks.spawn(boxed(doctor::respond_to_examinations(Arc::clone(backend))));
    if agent.authorizer.is_enforcing() {
        tasks.spawn(boxed(doctor::follow_clocks(agent.node.clone())));
    } else {
        tasks.spawn(boxed(doctor::warn_if_open(agent.node.clone())));
    }
    if let Some(directory) = settings
        .data_dir
        .clone()
        .filter(|_| agent.node.identities().is_some())
    {
        tasks.spawn(boxed(agent.roster.open(agent.node.clone(), directory)));
    }
    if let Some(directory) = &settings.data_dir {
        tasks.spawn(boxed(super::operator_keys::keep_signers(
            agent.node.clone(),
            directory.clone(),
        )));
    }
    if let Some(path) = settings.identity.token_record_file() {
        tasks.spawn(boxed(super::operator_keys::keep_token_record(
            agent.node.clone(),
            path,
        )));
    }
    tasks
}

/// Combines Consul's API, Thane's API and the web UI, and starts the task that feeds the web UI.
fn site(api: &Api, agent: &Agent, backend: &Arc<Backend>, tasks: &mut JoinSet<()>) -> Site {
    let (source, follows) = AgentSource::new(backend, &agent.node);
    tasks.spawn(boxed(follows));
    let page = Page::new(Arc::new(source), Arc::clone(&backend.places));
    let routes = http::routes(backend).merge(page.routes());
    let consul = api.router_with(http::openapi::describe);
    let site = api.guard(agent.safeguards.restrict(consul).merge(routes));
    let site = site
        .declaring(&http::DECLARATIONS)
        .admitted_by(agent.admission.clone())
        .drained_by(agent.drain.clone());
    match &agent.metrics {
        Some(metrics) => site.observed_by(metrics.http_observer()),
        None => site,
    }
}

/// Returns the scheme and the address at which clients reach each TCP listener.
fn urls(listeners: &[HttpListener], agent: &Agent) -> Vec<(&'static str, SocketAddr)> {
    listeners
        .iter()
        .filter_map(|http| {
            let mut addr = http.listener.tcp_addr()?;
            if addr.ip().is_unspecified() {
                addr.set_ip(agent.node.advertise_addr().ip());
            }
            Some((if http.uses_tls { "https" } else { "http" }, addr))
        })
        .collect()
}

async fn start_dns(serving: &ServingSettings, agent: &Agent) -> anyhow::Result<Option<DnsThread>> {
    let Some((first, rest)) = serving.dns_addrs.split_first() else {
        return Ok(None);
    };
    let addr = listeners::resolve_dns(first).await?;
    let mut others = Vec::new();
    for address in rest {
        others.push(listeners::resolve_dns(address).await?);
    }
    let node = agent.node.clone();
    let authorizer = agent.authorizer.clone();
    let started = DnsThread::start(addr, others, serving.dns(agent)?, node, authorizer).await;
    started.map(Some).map_err(|reason| {
        anyhow!(
            "Error starting DNS on {}: {reason}",
            serving.dns_addrs.join(",")
        )
    })
}

/// Announces the HTTP API as the service `consul`, or withdraws the announcement of a previous run.
async fn announce_api(node: thane::Node, urls: Vec<(&'static str, SocketAddr)>) {
    // Given a loopback address, a client on another machine would connect to its own machine.
    let is_local_cluster = is_loopback(node.advertise_addr().ip());
    let reachable = urls
        .into_iter()
        .find(|(_, addr)| is_local_cluster || !is_loopback(addr.ip()));
    // The API is announced again on every start, so the announcement need not reach the disk.
    if let Err(WriteError::Refused(error)) = node.services().announce_api(reachable).await {
        warn!(target: "agent", "cannot announce the HTTP API as the service 'consul': {error}");
    }
}

/// Parses `ADDR` or `ADDR:PORT`.
fn recursor(text: &str) -> anyhow::Result<SocketAddr> {
    const PORT: u16 = 53;
    let plain = text.parse::<IpAddr>().map(|ip| SocketAddr::new(ip, PORT));
    plain
        .or_else(|_with_port| text.parse())
        .map_err(|_neither| {
            anyhow!(
                "Invalid recursor: '{text}' is not a valid DNS server address; write \
                 -recursor=ADDR:PORT"
            )
        })
}

/// Updates the file-based services and checks to match the definition files.
///
/// # Errors
/// A message for the user. Nothing has changed in that case.
pub(super) async fn register(registry: &Registry, definitions: Definitions) -> anyhow::Result<()> {
    let registered = registry.load(definitions).await;
    registered
        .map_err(|reason| anyhow!("Error registering services from definition files: {reason}"))
}
