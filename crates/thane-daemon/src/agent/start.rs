//! Starts an agent from its settings, in the same order as Serf.

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{anyhow, bail, ensure};
use thane::blocking::spawn_blocking;
use thane::files::Claim;
use thane::presence;
use thane::task::boxed;
use thane::{Events, Key, Node, StartError, Tags};
use thane_order::Raft;
use thane_storage::{DataDir, VOTER_FILE};
use thane_term::output::agent_title;
use thane_term::{host, hostport};
use tokio::task::JoinSet;
use tracing::{info, warn};

use super::access::{AccessControl, issue_host_token};
use super::banner::{self, Row};
use super::config::keys;
use super::file_limit::FileLimit;
use super::serving::Serving;
use super::settings::{Place, Settings};
use super::{address, dev, keyring_file};
use crate::events::deliver_events;
use crate::events::hub::Timing;
use crate::handlers::{HandlerSpec, Handling};
use crate::history::Recording;
use crate::logging::{Console, Log};
use crate::mdns::{self, MdnsConfig, MdnsHandle};
use crate::metrics::Metrics;
use crate::operations::Backend;
use crate::operations::agent::{Agent, PROTOCOL_MAX, PersistTags, check_tags};
use crate::plain::Safeguards;
use crate::rpc_server::RpcServer;

/// Slack added to the time that the node itself may need to leave.
const LEAVE_MARGIN: Duration = Duration::from_secs(2);
/// Maximum time that the store and the catalog wait for the first attempt to join, before they
/// serve their local copies.
const JOIN_TIMEOUT: Duration = Duration::from_secs(15);
/// The equivalent limit for multicast DNS, where silence is the only sign that there is no other
/// agent.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(1);

/// A running agent and its background tasks.
pub(super) struct Running {
    pub(super) agent: Arc<Agent>,
    pub(super) access: AccessControl,
    /// Maximum time that a leave can legitimately take.
    pub(super) leave_limit: Duration,
    /// The RPC server and its connections. Stops when dropped.
    pub(super) server: JoinSet<()>,
    /// Discovery by multicast DNS. Stops when dropped.
    pub(super) discovery: Option<MdnsHandle>,
    /// Event delivery. Finishes once the node has stopped.
    pub(super) events: JoinSet<()>,
    /// The event handlers. They stop when dropped.
    pub(super) handling: Handling,
    /// The HTTP and DNS servers. They stop when dropped.
    pub(super) serving: Serving,
    pub(super) history: Recording,
    /// The RPC's address, unless it is a Unix socket.
    pub(super) rpc_addr: Option<SocketAddr>,
    /// An exclusive claim on the tags file, so that no other agent writes it.
    _tags_claim: Option<Claim>,
}

/// Starts the node and the RPC server, and prints the banner.
///
/// # Errors
/// A message formatted for display. Nothing is left running after an error.
pub(super) async fn start(
    console: &Console,
    log: &Log,
    metrics: &Metrics,
    settings: &Settings,
    place: &Place,
) -> anyhow::Result<Running> {
    let title = agent_title();
    console.output(&format!("Starting {title}..."));
    let files = FileLimit::raise();
    let mut safeguards = settings.safeguards(place.ips());
    safeguards.is_plain &= !place.machine.is_simulated();
    let failed = |reason| anyhow!("Failed to start the {title}: {reason}");
    settings
        .ensure_features_are_on(safeguards)
        .map_err(failed)?;
    let protocol = checked_protocol(settings.protocol);
    let (tags, tags_claim) =
        set_up(settings).map_err(|reason| anyhow!("Failed to setup the {title}: {reason}"))?;
    // A script may start a client at the same time as a `-dev` agent. Listen early, so that the
    // client's first request waits instead of being refused.
    let token = settings.rpc_auth.as_deref();
    let bound = if settings.is_dev {
        Some(settings.serving.bind_http(&place.machine).await?)
    } else {
        None
    };
    info!(target: "agent", "{title} starting");
    let started = start_node(settings, place, tags, safeguards).await;
    let (node, events) = started.map_err(failed)?;
    safeguards.apply(&node);
    node.allow_callers(files.for_members(0)).await;
    if let Some(prefixes) = &settings.keep_prefixes {
        node.keep_consistent_prefixes(prefixes);
    }
    let access = or_shut_down(
        &node,
        AccessControl::start(&settings.access, token, &node).await,
    )
    .await?;
    if !settings.order.0.is_empty() {
        tokio::spawn(boxed(watch_beginning(node.clone())));
    }
    metrics.report_access(&access.authorizer);
    let mut agent = Agent::new(node, log.clone(), HandlerSpec::list(&settings.handlers));
    agent.protocol = protocol.ok().flatten().unwrap_or(PROTOCOL_MAX);
    agent.persist_tags = settings
        .tags_file
        .clone()
        .map(|file| PersistTags::new(move |tags| file.save(tags)));
    agent.safeguards = safeguards;
    agent.key_space = settings.serving.key_space;
    agent.metrics = Some(metrics.clone());
    agent.authorizer = access.authorizer.clone();
    let agent = Arc::new(agent);
    let backend = Arc::new(Backend::new(Arc::clone(&agent)));
    let listening = async {
        let discovery = discover(settings, &agent)
            .map_err(|reason| anyhow!("Error starting mDNS listener: {reason}"))?;
        let server = RpcServer::bind(&place.machine, &settings.rpc_addr).await;
        let server = server.map_err(|reason| anyhow!("Error starting RPC listener: {reason}"))?;
        if settings.is_dev && settings.order.0 == [agent.node.name()] {
            dev::wait_for_leader(&agent.node).await;
        }
        Ok((
            discovery,
            server,
            Serving::start(settings, &place.machine, &agent, &backend, files, bound).await?,
        ))
    };
    let (discovery, server, serving) = or_shut_down(&agent.node, listening.await).await?;
    let history = Recording::start(&agent.node, &agent.journal, settings.data_dir.as_deref()).await;
    console.output(&format!("Starting {title} RPC..."));
    agent
        .hub
        .subscribe(Timing::Immediate, Arc::new(metrics.clone()));
    let handling = Handling::start(
        &settings.handlers,
        settings.handler_timeout,
        settings.data_dir.as_deref(),
        &agent,
    )
    .await;
    let mut delivery = JoinSet::new();
    let own_name = agent.node.name().to_owned();
    let catalog = agent.node.services().catalog().clone();
    let delivering = deliver_events(events, Arc::clone(&agent.hub), own_name, catalog);
    let machine = agent.node.host().clone();
    delivery.spawn(boxed(async move {
        machine.assign_task();
        delivering.await;
    }));
    let rpc_addr = server.local_addr();
    let shown_rpc_addr = shown_rpc_addr(&settings.rpc_addr, &server);
    if let Some(directory) = settings
        .data_dir
        .as_deref()
        .filter(|_| agent.authorizer.is_enforcing())
    {
        let address = rpc_addr.map_or_else(|| settings.rpc_addr.clone(), |addr| addr.to_string());
        match issue_host_token(directory, &address).await {
            Ok(token) => _ = agent.host_token.set(token),
            Err(reason) => {
                warn!(target: "agent", "cannot write the host token, so 'thane doctor' needs an ACL token: {reason}");
            }
        }
    }
    let mut clients = JoinSet::new();
    clients.spawn(boxed(server.run(backend, files.for_rpc())));
    console.output(&format!("{} running!", agent_title()));
    banner::show(console, &rows(settings, &agent, shown_rpc_addr));
    notify_service_manager();
    if let Some(warning) = &place.warning {
        warn!(target: "agent", "{warning}");
    }
    let leave_limit = leave_limit(settings, place);
    Ok(Running {
        agent,
        access,
        leave_limit,
        server: clients,
        discovery,
        events: delivery,
        handling,
        serving,
        history,
        rpc_addr,
        _tags_claim: tags_claim,
    })
}

/// Stops the node if a step of the startup has failed.
async fn or_shut_down<T>(node: &Node, result: anyhow::Result<T>) -> anyhow::Result<T> {
    if result.is_err() {
        node.shutdown().await;
    }
    result
}

/// Returns the settings of the agent's voter, unless it cannot have one.
fn raft(settings: &Settings, safeguards: Safeguards) -> anyhow::Result<Option<Raft>> {
    let (voters, groups) = &settings.order;
    if settings.tuning.disable_topics || safeguards.is_plain {
        ensure!(
            voters.is_empty(),
            "-voters needs topics, but disable_topics is set"
        );
        return Ok(None);
    }
    Ok(Some(Raft::voters(voters).groups(*groups)))
}

/// Until the voters can order messages, logs the reason why they cannot.
async fn watch_beginning(node: Node) {
    /// Voters that have just started need a moment to find each other.
    const POLL_INTERVAL: Duration = Duration::from_secs(5);
    let mut last_logged = None;
    while tokio::time::timeout(POLL_INTERVAL, node.stopped())
        .await
        .is_err()
    {
        let missing = node.missing_authority().await;
        let Some(why) = &missing else { return };
        if last_logged != missing {
            warn!(target: "agent", "total order is not available yet: {why}");
            last_logged = missing;
        }
    }
}

/// Notifies systemd that the agent is listening. Joining can take a long time, and should not hold
/// up the unit's start.
fn notify_service_manager() {
    #[cfg(target_os = "linux")]
    if let Err(reason) = sd_notify::notify(&[sd_notify::NotifyState::Ready]) {
        warn!(target: "agent", "cannot notify the service manager that the agent is ready: {reason}");
    }
}

/// Starts discovery by multicast DNS, if it is enabled.
pub(super) fn discover(
    settings: &Settings,
    agent: &Arc<Agent>,
) -> anyhow::Result<Option<MdnsHandle>> {
    let Some(wanted) = settings.discovery.clone() else {
        return Ok(None);
    };
    if let Some(interface) = &wanted.interface {
        info!(target: "agent", "Starting mDNS listener on interface {interface}");
    }
    let config = MdnsConfig {
        cluster: wanted.cluster,
        node: agent.node.name().to_owned(),
        host: host::name(),
        advertise: agent.node.advertise_addr(),
        interface: wanted.interface,
        disable_ipv4: wanted.disable_ipv4,
        disable_ipv6: wanted.disable_ipv6,
        may_begin_cluster: settings.start_join.is_empty() && settings.retry_join.is_empty(),
    };
    let agent = Arc::clone(agent);
    let replay = settings.replay_on_join;
    let join = move |addresses: Vec<String>| {
        let agent = Arc::clone(&agent);
        async move { agent.join_seeds(&addresses, replay).await }
    };
    mdns::start(config, join).map(Some).map_err(Into::into)
}

/// Reads the tags file and validates the keyring file. Returns the initial tags and the claim on
/// the tags file.
fn set_up(settings: &Settings) -> anyhow::Result<(Tags, Option<Claim>)> {
    check_conflicts(settings)?;
    let mut tags = settings.tags.clone();
    let mut claim = None;
    if let Some(file) = &settings.tags_file {
        let claimed = Claim::take(file.path());
        claim = Some(claimed.map_err(|taken| anyhow!("Failed to read tags file: {taken}"))?);
        if let Some(restored) = file.load()? {
            info!(target: "agent", "Restored {} tag(s) from {}", restored.len(), file.path().display());
            tags = restored;
        }
    }
    if let Some(file) = &settings.keyring_file {
        let keys = keyring_file::count(file)?;
        info!(target: "agent", "Restored keyring with {keys} keys from {}", file.display());
    }
    Ok((tags, claim))
}

/// Rejects tags and keys that are given both directly and in a file.
pub(super) fn check_conflicts(settings: &Settings) -> anyhow::Result<()> {
    if settings.tags_file.is_some() && !settings.tags.is_empty() {
        bail!(
            "Tags config not allowed while using tag files; remove either -tags-file, or -tag, \
             -role and the tags in configuration files"
        );
    }
    if settings.keyring_file.is_some() && settings.encrypt_key.is_some() {
        bail!(
            "Encryption key not allowed while using a keyring; remove either -encrypt or \
             -keyring-file"
        );
    }
    Ok(())
}

async fn start_node(
    settings: &Settings,
    place: &Place,
    tags: Tags,
    safeguards: Safeguards,
) -> anyhow::Result<(Node, Events)> {
    let protocol = checked_protocol(settings.protocol)?;
    check_tags(protocol.unwrap_or(PROTOCOL_MAX), &tags, &[]).map_err(|reason| {
        anyhow!(
            "Error creating Serf: {reason}; the limit covers all tags together, so shorten or \
             remove some -tag values"
        )
    })?;
    settings
        .tuning
        .check()
        .map_err(|reason| anyhow!("Error creating Serf: {reason}"))?;
    // A dedicated thread keeps gossip running however busy clients and scripts keep the agent.
    let mut builder = Node::builder()
        .own_thread()
        .insecure(settings.config.bool(keys::INSECURE))
        .rejoin_after_leave(settings.rejoin_after_leave)
        .tags(tags)
        .profile(place.profile)
        .compression(settings.compression)
        .hide_run()
        .operator_keys(settings.operator_keys.iter().copied())
        .dns_servers(&settings.dns_servers);
    if let Some(name) = &settings.node_name {
        builder = builder.name(name);
    }
    builder = match &place.interface {
        Some(interface) => builder
            .interface(interface)
            .bind(format!("0.0.0.0:{}", place.bind.port())),
        None => builder.bind(address::for_node(&settings.bind, place.bind)),
    };
    if let Some((text, resolved)) = settings.advertise.as_deref().zip(place.advertise) {
        builder = builder.advertise(address::for_node(text, resolved));
    }
    for (name, addr) in &settings.networks {
        builder = builder.network(name, addr.clone());
    }
    if let Some(protocol) = protocol {
        builder = builder.protocol(protocol);
    }
    if let Some(file) = &settings.keyring_file {
        builder = builder.keyring_file(file);
    }
    if let Some(path) = &settings.snapshot_path {
        builder = builder.snapshot_path(path);
    }
    if let Some(folder) = settings.data_dir.clone() {
        // Open the directory on a blocking thread, because it may need a repair after a power
        // failure.
        let opened = spawn_blocking(move || open_data_dir(&folder, safeguards)).await?;
        builder = builder.storage(opened?);
    }
    if let Some(raft) = raft(settings, safeguards)? {
        builder = builder.consensus(raft);
    }
    if !settings.operator_keys.is_empty() {
        let enforcement = settings.access.enforcement();
        builder = builder.configure(move |config| enforcement.announce(config));
    }
    settings
        .identity
        .ensure_not_a_voters_name(&super::validation::node_name(settings), settings)?;
    builder = settings.identity.apply(builder)?;
    builder = builder.service_port_tests(!settings.tuning.disable_port_tests);
    if let Some(bytes) = settings.topic_memory {
        builder = builder.topic_memory(bytes);
    }
    if let Some((path, limit)) = &settings.record {
        builder = builder.record(path);
        if let Some(limit) = limit {
            builder = builder.record_limit(*limit);
        }
    }
    if let Some(bytes) = &place.encrypt_key {
        let key = Key::new(bytes).map_err(|reason| {
            let found = bytes.len();
            anyhow!(
                "Error creating Serf: Failed to create memberlist: {reason}; the -encrypt key is \
                 {found} bytes long: generate a key with 'thane keygen'"
            )
        })?;
        builder = match settings
            .data_dir
            .as_deref()
            .map(|directory| keyring_file::in_data_dir(directory, &key))
        {
            Some(Ok(file)) => builder.keyring_file(file),
            Some(Err(reason)) => {
                warn!(target: "agent", "cannot keep the keyring in the data directory: {reason}; using encrypt_key");
                builder.key(key)
            }
            None => builder.key(key),
        };
    }
    if settings.has_cell() && !settings.replay_on_join {
        // Set the seeds from the start, so that an early command to all cells waits for the fleet.
        builder = builder.seeds(
            settings
                .start_join
                .fixed
                .iter()
                .chain(&settings.retry_join.fixed),
        );
    }
    let has_seeds = !(settings.start_join.is_empty() && settings.retry_join.is_empty());
    let will_join = has_seeds || settings.discovery.is_some();
    builder = builder.skip_earlier_events(will_join && !settings.replay_on_join);
    if has_seeds {
        let seeds = [&settings.start_join.fixed[..], &settings.retry_join.fixed].concat();
        builder = builder.expect_join(JOIN_TIMEOUT).expect_seeds(seeds);
    } else if settings.discovery.is_some() {
        builder = builder.expect_join(DISCOVERY_TIMEOUT);
    }
    let broadcast_timeout = settings.broadcast_timeout;
    let tuning = settings.tuning.clone();
    builder = settings
        .with_cell(builder)
        .cell_voters(&settings.order.0)
        .services(settings.has_services() && !safeguards.is_plain);
    builder = builder.configure(move |config| {
        config.broadcast_timeout = broadcast_timeout;
        thane::failures::enable(config);
        tuning.apply(config);
        config.topics &= !safeguards.is_plain;
        config.kv &= !safeguards.is_plain;
    });
    let started = place.machine.host(builder).start_with_events().await;
    started.map_err(|error| match error.downcast_ref() {
        Some(failure) => anyhow!("Error creating Serf: {}", describe(failure)),
        None => anyhow!("{error}"),
    })
}

/// Fails if a plain agent would stop replicating the directory's data.
fn open_data_dir(path: &Path, safeguards: Safeguards) -> anyhow::Result<DataDir> {
    let mut directory = DataDir::open(path)?;
    if safeguards.is_plain
        && (path.join(VOTER_FILE).exists()
            || presence::has_data(&mut directory).map_err(anyhow::Error::msg)?)
    {
        bail!(safeguards.explain(&format!("the data in {}", path.display())));
    }
    Ok(directory)
}

/// Explains why the node failed to start, using Serf's message where there is one and naming the
/// flag to change.
fn describe(failure: &StartError) -> String {
    match failure {
        StartError::Listen {
            addr,
            protocol,
            error,
        } => {
            let ip = addr.ip();
            let port = addr.port();
            let remedy = match error.kind() {
                io::ErrorKind::AddrInUse => {
                    "is another agent running? choose another port with -bind=HOST:PORT".to_owned()
                }
                io::ErrorKind::AddrNotAvailable => {
                    format!("{ip} is not an address of this machine; choose one with -bind")
                }
                io::ErrorKind::PermissionDenied => {
                    "choose a port from 1024 up with -bind=HOST:PORT".to_owned()
                }
                _ => "choose another address with -bind".to_owned(),
            };
            format!(
                "Failed to create memberlist: Could not set up network transport: failed to obtain \
                 an address: Failed to start {protocol} listener on \"{ip}\" port {port}: listen \
                 {} {addr}: bind: {}; {remedy}",
                protocol.to_lowercase(),
                hostport::error_text(error)
            )
        }
        StartError::NoAdvertiseAddress { bind, problem } => format!(
            "Failed to create memberlist: Failed to get final advertise address: {problem}; the \
             agent listens on {bind}, so set -advertise to an address that other members can \
             reach, or -bind to a single address"
        ),
        StartError::Address {
            field: "DNS server",
            value,
            problem,
        } => {
            format!("Invalid DNS server '{value}': {problem}; write -dns-server=ADDR:PORT")
        }
        StartError::NoName { problem } => {
            format!(
                "cannot determine this machine's hostname ({problem}); name the node with -node"
            )
        }
        StartError::NoJoinToken { .. } => {
            format!(
                "{failure}; create one with 'thane identity token', and pass it with \
                 -join-token-file"
            )
        }
        StartError::Recording { problem, .. } => format!("{problem} (-record)"),
        other => other.to_string(),
    }
}

/// Zero or a negative number selects the default, as in Serf.
pub(super) fn checked_protocol(given: i64) -> anyhow::Result<Option<u8>> {
    let refused = |word: &str| {
        Err(anyhow!(
            "Error creating Serf: Protocol version '{given}' too {word}. Must be in range: [2, 5]"
        ))
    };
    match given {
        ..=0 => Ok(None),
        1 => refused("low"),
        2..=5 => Ok(Some(given as u8)),
        6.. => refused("high"),
    }
}

/// Returns the address as given, with port 0 replaced by the port that was actually bound.
fn shown_rpc_addr(given: &str, server: &RpcServer) -> String {
    match (given.strip_suffix(":0"), server.local_addr()) {
        (Some(host), Some(found)) => format!("{host}:{}", found.port()),
        _ => given.to_owned(),
    }
}

fn rows(settings: &Settings, agent: &Agent, rpc_addr: String) -> Vec<Row> {
    let node = &agent.node;
    let mut rows = vec![
        Row::quoted("Node name", node.name()),
        Row::quoted("Bind addr", node.local_addr()),
    ];
    if settings.advertise.is_some() {
        rows.push(Row::quoted("Advertise addr", node.advertise_addr()));
    }
    if let Some(cell) = node.cells().own() {
        rows.push(Row::quoted("Cell", &cell.name));
        rows.extend((!cell.fleet.is_empty()).then(|| Row::quoted("Fleet", &cell.fleet)));
    }
    if !node.networks().is_empty() {
        let networks = node
            .networks()
            .iter()
            .map(|network| format!("{}={}", network.name, network.addr));
        rows.push(Row::new(
            "Networks",
            networks.collect::<Vec<_>>().join(", "),
        ));
    }
    rows.extend([
        Row::quoted("RPC addr", rpc_addr),
        Row::new(
            "Encrypted",
            (settings.is_encrypted() || node.requires_identities()).to_string(),
        ),
        Row::new("Snapshot", settings.snapshot_path.is_some().to_string()),
        Row::new("Profile", &settings.profile),
    ]);
    if let Some(identities) = node.identities() {
        let role = identities.credential().grant().role();
        rows.push(Row::new(
            "Identity",
            format!("{}, with the role {role}", identities.mode()),
        ));
    }
    rows.extend(
        settings
            .serving
            .addresses()
            .map(|(name, address)| Row::quoted(name, address)),
    );
    if settings.is_dev {
        rows.extend(
            agent
                .http
                .get()
                .map(|url| Row::new("Web UI", format!("{url}/ui/"))),
        );
        rows.extend(
            settings
                .data_dir
                .as_ref()
                .map(|path| Row::quoted("Data dir", path.display())),
        );
    }
    if let Some(detector) = settings.other_detector() {
        rows.push(Row::new("Detector", detector));
    }
    rows.extend([Row::new(
        "Message Compression Enabled",
        settings.compression.to_string(),
    )]);
    if let Some(discovery) = &settings.discovery {
        rows.push(Row::new("mDNS cluster", &discovery.cluster));
    }
    rows
}

/// Returns the time limit for a leave: two broadcasts plus the time they need to propagate. Differs
/// from Serf, which gives up after 3 s, before its own broadcasts time out.
fn leave_limit(settings: &Settings, place: &Place) -> Duration {
    // Only the propagation delay is needed, so the address is irrelevant.
    let config = thane::Config::lan("", place.bind);
    2 * settings.broadcast_timeout + config.leave_propagate_delay + LEAVE_MARGIN
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::agent::settings::flags;

    #[test]
    fn protocols_out_of_range_are_refused_in_serfs_words() {
        for (given, expected) in [
            (-1, Ok(None)),
            (0, Ok(None)),
            (
                1,
                Err("Error creating Serf: Protocol version '1' too low. Must be in range: [2, 5]"),
            ),
            (2, Ok(Some(2))),
            (5, Ok(Some(5))),
            (
                6,
                Err("Error creating Serf: Protocol version '6' too high. Must be in range: [2, 5]"),
            ),
        ] {
            assert_eq!(
                checked_protocol(given).map_err(|error| error.to_string()),
                expected.map_err(str::to_owned),
                "{given}"
            );
        }
    }

    #[tokio::test]
    async fn a_leave_is_given_two_broadcasts_the_time_to_spread_and_a_margin() {
        // The propagation delay is 1 s, and the margin is 2 s.
        for (argument, seconds) in [
            ("", 13),
            ("-broadcast-timeout=1s", 5),
            ("-broadcast-timeout=1m", 123),
        ] {
            let arguments: Vec<String> = [argument]
                .map(String::from)
                .into_iter()
                .filter(|a| !a.is_empty())
                .collect();
            let settings = Settings::read(&flags().parse(&arguments).unwrap()).unwrap();
            let place = settings.place().await.unwrap();
            assert_eq!(
                leave_limit(&settings, &place),
                Duration::from_secs(seconds),
                "{argument}"
            );
        }
    }
}
