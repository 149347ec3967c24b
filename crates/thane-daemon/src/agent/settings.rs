//! The agent's settings: flags and files, validated. (Serf: `config.go` and `command.go`,
//! readConfig and setupAgent.)
//!
//! [`Settings::read`] runs at startup and on every reload. [`Settings::place`] runs only at
//! startup, to resolve addresses and decode keys.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{anyhow, bail};
use thane::access::OperatorPublicKey;
use thane::access::limits::KEYS_MAX;
use thane::{
    CollectExt, Detector, NAME_BYTES_MAX, NETWORKS_MAX, Network, Profile, Tags,
    USER_EVENT_BYTES_MAX,
};
use thane_api::exposure::Exposure;
use thane_services::definition::Definitions;
use thane_term::goflags::{FlagSet, GoDuration, Parsed};
use thane_term::{host, hostport, unix_socket};
use thane_wire::limits::LABEL_BYTES_MAX;

use super::access::AccessSettings;
use super::address;
use super::config::keys::{TypedKey, value_type};
use super::config::{self, Layer, keys};
use super::identity::IdentitySettings;
use super::own_files::OwnFiles;
use super::seeds::{Seeds, bracketed};
use super::serving::ServingSettings;
use super::tags_file::TagsFile;
use crate::base64_key;
use crate::handlers::HandlerSpec;
use crate::machine::Machine;
use crate::metrics::MetricsConfig;
use crate::plain::Safeguards;

/// Minimum for the join retry interval and the broadcast timeout.
const DURATION_MIN: Duration = Duration::from_secs(1);

/// Maximum length in bytes of a name that `validate_node_names` accepts. (Serf: `serf.go`,
/// `MaxNodeNameLength`.)
const VALID_NAME_BYTES_MAX: usize = 128;

/// The agent's settings.
#[expect(
    clippy::struct_excessive_bools,
    reason = "each bool is a separate configuration key"
)]
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Settings {
    /// Whether `-dev` was given.
    pub(super) is_dev: bool,
    /// `None` to use the host name.
    pub(super) node_name: Option<String>,
    pub(super) bind: String,
    pub(super) interface: Option<String>,
    pub(super) advertise: Option<String>,
    /// The name of each network, and its address if that differs from the advertised address. The
    /// node resolves these addresses itself, because they use the port that the node listens on.
    pub(super) networks: Vec<(String, Option<String>)>,
    pub(super) encrypt_key: Option<String>,
    pub(super) profile: String,
    pub(super) keyring_file: Option<PathBuf>,
    pub(super) snapshot_path: Option<PathBuf>,
    /// The directory in which topics are persisted.
    pub(super) data_dir: Option<PathBuf>,
    /// The voters of the total order, and the number of groups.
    pub(super) order: (Vec<String>, u32),
    pub(super) rejoin_after_leave: bool,
    /// The path of the recording, and its size limit in bytes if that is not the default.
    pub(super) record: Option<(PathBuf, Option<u64>)>,
    /// The memory budget of the topics in bytes, if that is not the default.
    pub(super) topic_memory: Option<u64>,
    /// `None` if the first use of consistent keys loads all of them.
    pub(super) keep_prefixes: Option<Vec<String>>,
    pub(super) handlers: Vec<HandlerSpec>,
    /// Maximum run time of a handler script, or `None` for no limit.
    pub(super) handler_timeout: Option<Duration>,
    pub(super) start_join: Seeds,
    pub(super) retry_join: Seeds,
    pub(super) dns_servers: Vec<String>,
    pub(super) replay_on_join: bool,
    pub(super) retry_interval: Duration,
    /// Maximum number of retries after the first attempt, or 0 for no limit.
    pub(super) retry_max: u64,
    /// Not validated yet: that happens after the warnings are printed.
    pub(super) log_level: String,
    pub(super) logs_json: bool,
    /// The syslog facility, if logs also go to syslog.
    pub(super) syslog: Option<String>,
    pub(super) protocol: i64,
    pub(super) tags: Tags,
    pub(super) tags_file: Option<TagsFile>,
    pub(super) rpc_addr: String,
    pub(super) rpc_auth: Option<String>,
    /// The keys whose policies and tokens this agent accepts. If there are no keys, the agent does
    /// not replicate policies and tokens.
    pub(super) operator_keys: Vec<OperatorPublicKey>,
    pub(super) access: AccessSettings,
    pub(super) identity: IdentitySettings,
    pub(super) compression: bool,
    pub(super) broadcast_timeout: Duration,
    pub(super) leave_on_terminate: bool,
    pub(super) skip_leave_on_interrupt: bool,
    pub(super) discovery: Option<Discovery>,
    pub(super) tuning: Tuning,
    pub(super) metrics: MetricsConfig,
    pub(super) serving: ServingSettings,
    /// The services and checks from the definition files.
    pub(super) definitions: Definitions,
    pub(super) config: Layer,
    /// Printed before the agent starts and on each reload.
    pub(super) warnings: Vec<String>,
}

/// Settings that are passed to the node unchanged. `None` keeps the node's default.
#[derive(Debug, Clone, PartialEq, Default)]
#[allow(
    clippy::struct_excessive_bools,
    reason = "each bool is a separate configuration key"
)]
pub(super) struct Tuning {
    pub(super) label: String,
    pub(super) detector: Detector,
    pub(super) reconnect_interval: Option<Duration>,
    pub(super) reconnect_timeout: Option<Duration>,
    pub(super) tombstone_timeout: Option<Duration>,
    pub(super) dead_node_reclaim_time: Option<Duration>,
    pub(super) user_event_size_limit: Option<usize>,
    pub(super) query_size_limit: Option<usize>,
    pub(super) query_response_size_limit: Option<usize>,
    pub(super) disable_name_resolution: bool,
    pub(super) disable_coordinates: bool,
    pub(super) disable_near_first: bool,
    pub(super) disable_port_tests: bool,
    pub(super) disable_topics: bool,
    pub(super) disable_kv: bool,
}

/// Settings for discovery by multicast DNS.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Discovery {
    /// The cluster's name.
    pub(super) cluster: String,
    /// The interface to use, if not the system's choice.
    pub(super) interface: Option<String>,
    pub(super) disable_ipv4: bool,
    pub(super) disable_ipv6: bool,
}

/// Addresses and protocol settings that are read only at startup.
#[derive(Debug)]
pub(super) struct Place {
    pub(super) machine: Machine,
    pub(super) bind: SocketAddr,
    /// The interface, if it determined the address in `bind`.
    pub(super) interface: Option<String>,
    pub(super) advertise: Option<SocketAddr>,
    /// The key, decoded from base64. Its length is checked when the node starts, as in Serf.
    pub(super) encrypt_key: Option<Vec<u8>>,
    pub(super) profile: Profile,
    /// A warning to log once logging is set up.
    pub(super) warning: Option<String>,
}

impl Place {
    /// The addresses at which other members reach the agent.
    pub(super) fn ips(&self) -> impl Iterator<Item = IpAddr> {
        let addrs = [self.bind].into_iter().chain(self.advertise);
        addrs.map(|addr| addr.ip())
    }
}

/// The flags of `thane agent`.
pub fn flags() -> FlagSet {
    let set = FlagSet::new(
        "agent [flags]",
        "Run an agent as a member of a cluster",
        "Runs an agent: the process that is a member of the cluster and serves the other commands. \
         It runs until it is interrupted, and then leaves the cluster. SIGHUP or 'thane reload' \
         reloads its configuration files.\n\
         \n\
         'thane init' writes the configuration of a secured cluster.",
    );
    config::add_flags(set)
        .example("thane agent -dev")
        .example("thane agent -config-file=prod/a.toml")
        .example("thane agent -node=web-1 -bind=10.0.0.1 -join=10.0.0.2 -tag role=web")
        .example("thane agent -event-handler='member-failed=./page-oncall.sh'")
        .example("thane agent -config-dir=/etc/serf.d")
}

impl Settings {
    /// Reads and validates flags and files, in Serf's order.
    ///
    /// # Errors
    /// The first error, formatted for display.
    pub(super) fn read(given: &Parsed) -> anyhow::Result<Self> {
        let (config, definitions) = config::read(given)?;
        Self::interpret(given, config, definitions)
    }

    /// Validates a configuration that has already been read.
    ///
    /// # Errors
    /// The first error, formatted for display.
    pub(super) fn interpret(
        given: &Parsed,
        config: Layer,
        definitions: Definitions,
    ) -> anyhow::Result<Self> {
        if let Some(place) = config.missing_key() {
            bail!(
                "Error: {place} is empty, so traffic would not be encrypted; check for an empty \
                 file or variable, and pass a key from 'thane keygen', or omit the setting to run \
                 without encryption"
            );
        }
        let handlers = config
            .list(keys::EVENT_HANDLERS)
            .iter()
            .zip(1..)
            .map(|(spec, position)| HandlerSpec::parse(spec, position));
        let handlers = handlers.collect::<Result<_, _>>()?;
        let discovery = discovery(&config)?;

        let mut warnings = config.warnings.clone();
        let mut tags = config.map(keys::TAGS);
        if let Some(role) = config.text(keys::ROLE) {
            warnings.push("Deprecation warning: 'Role' has been replaced with 'Tags'".to_owned());
            tags.insert("role".to_owned(), role.to_owned());
        }
        let mut raised = |key, serfs_name: &str| {
            let (duration, is_low) = at_least_the_minimum(config.duration(key).unwrap_or_default());
            if is_low {
                warnings.push(format!("Warning: '{serfs_name}' is too low. Setting to 1s"));
            }
            duration
        };
        let retry_interval = raised(keys::RETRY_INTERVAL, "RetryInterval");
        let broadcast_timeout = raised(keys::BROADCAST_TIMEOUT, "BroadcastTimeout");
        let own_files = OwnFiles::read(&config, &given[config::CONFIG_FILE], &mut warnings)?;
        let snapshot_path = own_files.snapshot;
        let rejoin_after_leave = config.bool(keys::REJOIN_AFTER_LEAVE);
        if rejoin_after_leave && snapshot_path.is_none() && own_files.data_dir.is_none() {
            warnings.push("Warning: 'RejoinAfterLeave' enabled without snapshot file".to_owned());
        }
        // Serf silently ignores positional arguments, although they are often flags with a missing
        // dash.
        if let Some(first) = given.args().first() {
            warnings.push(format!(
                "Warning: ignoring '{first}' and the arguments after it: the agent takes only flags"
            ));
        }
        let node_name = owned(config.text(keys::NODE_NAME));
        if config.bool(keys::VALIDATE_NODE_NAMES) {
            validate_name(node_name.as_deref())?;
        }
        let facility = config.text(keys::SYSLOG_FACILITY).unwrap_or_default();
        Ok(Self {
            is_dev: given[config::DEV],
            node_name,
            bind: bracketed(config.text(keys::BIND).unwrap_or_default()),
            interface: owned(config.text(keys::INTERFACE)),
            advertise: config.text(keys::ADVERTISE).map(bracketed),
            networks: networks(config.list(keys::ADVERTISE_NETWORKS))?,
            encrypt_key: owned(config.text(keys::ENCRYPT_KEY)),
            profile: config.text(keys::PROFILE).unwrap_or_default().to_owned(),
            keyring_file: own_files.keyring,
            snapshot_path,
            identity: IdentitySettings::read(
                &config,
                own_files.data_dir.as_deref(),
                &mut warnings,
            )?,
            data_dir: own_files.data_dir,
            order: order(&config)?,
            rejoin_after_leave,
            record: own_files
                .record
                .map(|path| (path, mebibytes(config.int(keys::RECORD_LIMIT)))),
            keep_prefixes: keep_prefixes(&config, &mut warnings),
            topic_memory: mebibytes(config.int(keys::TOPIC_MEMORY)),
            handlers,
            handler_timeout: span(&config, keys::EVENT_HANDLER_TIMEOUT)?
                .filter(|limit| !limit.is_zero()),
            start_join: Seeds::parse("join", config.list(keys::START_JOIN))?,
            retry_join: Seeds::parse("retry-join", config.list(keys::RETRY_JOIN))?,
            dns_servers: config.list(keys::DNS_SERVERS).to_vec(),
            replay_on_join: config.bool(keys::REPLAY_ON_JOIN),
            retry_interval,
            retry_max: u64::try_from(config.int(keys::RETRY_MAX_ATTEMPTS)).unwrap_or(0),
            log_level: config.text(keys::LOG_LEVEL).unwrap_or_default().to_owned(),
            logs_json: logs_json(&config)?,
            syslog: config
                .bool(keys::ENABLE_SYSLOG)
                .then(|| facility.to_owned()),
            protocol: config.int(keys::PROTOCOL),
            tags,
            tags_file: own_files.tags.map(TagsFile::new),
            rpc_addr: config.text(keys::RPC_ADDR).unwrap_or_default().to_owned(),
            rpc_auth: owned(config.text(keys::RPC_AUTH)),
            operator_keys: operator_keys(&config)?,
            access: AccessSettings::read(&config)?,
            compression: config.bool(keys::ENABLE_COMPRESSION),
            broadcast_timeout,
            leave_on_terminate: config.bool(keys::LEAVE_ON_TERMINATE),
            skip_leave_on_interrupt: config.bool(keys::SKIP_LEAVE_ON_INTERRUPT),
            discovery,
            tuning: tuning(&config)?,
            metrics: MetricsConfig {
                host: host::name(),
                statsd_addr: owned(config.text(keys::STATSD_ADDR)),
                statsite_addr: owned(config.text(keys::STATSITE_ADDR)),
                metrics_addr: owned(config.text(keys::METRICS_ADDR)),
                names_services: config.bool(keys::METRICS_SERVICE_NAMES),
            },
            serving: ServingSettings::read(&config)?,
            warnings,
            definitions,
            config,
        })
    }

    /// Resolves the addresses, then reads the key and the profile, in the same order as Serf.
    ///
    /// # Errors
    /// The first problem, formatted for display.
    pub(super) async fn place(&self) -> anyhow::Result<Place> {
        let bind = address::resolve_own(&self.bind).await.map_err(|reason| {
            anyhow!(
                "Invalid bind address: {reason}; write -bind=HOST:PORT with an address of this \
                     machine"
            )
        })?;
        let (bind, interface) = match &self.interface {
            None => (bind, None),
            Some(interface) => {
                let (bind, chose) = address::on_interface(interface, bind)?;
                (bind, chose.then(|| interface.clone()))
            }
        };
        let advertise = match &self.advertise {
            None => None,
            Some(text) => {
                let resolved = address::resolve_own(text).await;
                Some(resolved.map_err(|reason| {
                    anyhow!(
                        "Invalid advertise address: {reason}; write -advertise=HOST:PORT with an \
                         address that other members can reach"
                    )
                })?)
            }
        };
        let (encrypt_key, profile) = self.key_and_profile()?;
        let warning = advertise.and_then(|advertise| self.port_warning(bind, advertise));
        Ok(Place {
            machine: Machine::default(),
            bind,
            interface,
            advertise,
            encrypt_key,
            profile,
            warning,
        })
    }

    /// Decodes the encryption key and the name of the profile.
    ///
    /// # Errors
    /// The message for the first one that is invalid.
    pub(super) fn key_and_profile(&self) -> anyhow::Result<(Option<Vec<u8>>, Profile)> {
        // Key files end with a newline, and on Windows they may start with a byte order mark.
        let key = self.encrypt_key.as_deref().map(|text| {
            base64_key::decode(text.trim_matches(|c: char| c.is_whitespace() || c == '\u{feff}'))
        });
        let key = key.transpose().map_err(|reason| {
            anyhow!(
                "Invalid encryption key: {reason}; -encrypt and encrypt_key take 16, 24 or 32 \
                 bytes in base64: generate a key with 'thane keygen'"
            )
        })?;
        Ok((key, read_profile(&self.profile)?))
    }

    /// Warns if the advertise address has no port. It then gets Serf's default port rather than the
    /// bind port, which is seldom what the user meant.
    fn port_warning(&self, bind: SocketAddr, advertise: SocketAddr) -> Option<String> {
        let (_host, port) = hostport::split(self.advertise.as_deref()?).ok()?;
        (port.is_none() && bind.port() != advertise.port()).then(|| {
            format!(
                "this agent advertises port {} but listens on {}; if that is unintended, write \
                 -advertise={}",
                advertise.port(),
                bind.port(),
                SocketAddr::new(advertise.ip(), bind.port())
            )
        })
    }

    /// The name of the failure detector if it is not the default, for the banner.
    pub(super) fn other_detector(&self) -> Option<&str> {
        self.config
            .text(keys::DETECTOR)
            .filter(|_| self.tuning.detector != Detector::default())
    }

    /// The gossip addresses, each with the name of its flag.
    pub(super) fn gossip_addresses(&self) -> impl Iterator<Item = (&'static str, &str)> {
        [("bind", self.bind.as_str())]
            .into_iter()
            .chain(self.advertise.as_deref().map(|it| ("advertise", it)))
    }

    pub(super) fn has_cell(&self) -> bool {
        self.config.text(keys::CELL).is_some()
    }

    /// Applies the cell and fleet settings to `builder`.
    pub(super) fn with_cell(&self, builder: thane::Builder) -> thane::Builder {
        let builder = builder
            .fleet(self.config.text(keys::FLEET).unwrap_or_default())
            .cell_gateway(self.config.bool(keys::CELL_GATEWAY));
        match self.config.text(keys::CELL) {
            Some(cell) => builder.cell(cell),
            None => builder,
        }
    }

    /// Whether this member publishes its services and keeps a copy of the catalog, unless it is plain.
    pub(super) fn has_services(&self) -> bool {
        self.needs_services() || self.serving.serves_http()
    }

    /// Whether a setting is useless without services. HTTP also serves members, events and queries.
    pub(super) fn needs_services(&self) -> bool {
        let Definitions {
            services, checks, ..
        } = &self.definitions;
        self.serving.needs_services() || !services.is_empty() || !checks.is_empty()
    }

    /// The safeguards for an agent that listens on, and advertises, these addresses.
    pub(super) fn safeguards(&self, addrs: impl IntoIterator<Item = IpAddr>) -> Safeguards {
        let is_reachable = addrs.into_iter().any(|ip| !ip.to_canonical().is_loopback());
        let has_key = self.encrypt_key.is_some() || self.keyring_file.is_some();
        let is_protected = has_key || self.config.text(keys::IDENTITY) == Some("required");
        Safeguards {
            serves_http: self.serving.serves_http(),
            is_plain: is_reachable && !is_protected && !self.config.bool(keys::INSECURE),
            is_read_only: self.data_dir.is_none() && !self.config.bool(keys::EPHEMERAL),
        }
    }

    /// Names a setting that needs the store, topics, services or Raft.
    pub(super) fn replicated_feature(&self) -> Option<&'static str> {
        let has = |key| self.config.text(key).is_some();
        let features = [
            ("voters", !self.order.0.is_empty()),
            ("a cell", self.has_cell()),
            ("operator keys", !self.operator_keys.is_empty()),
            ("services or DNS", self.needs_services()),
            ("keys", has(keys::KV) || has(keys::HTTP_KV)),
            ("keep_prefixes", self.keep_prefixes.is_some()),
            ("topic_memory", self.topic_memory.is_some()),
            (
                "a handler for keys or topics",
                self.handlers.iter().any(HandlerSpec::needs_replica),
            ),
        ];
        let mut used = features.into_iter().filter(|(_, is_used)| *is_used);
        used.next().map(|(name, _)| name)
    }

    /// Fails if the agent would be plain, although its settings need more.
    pub(super) fn ensure_features_are_on(&self, safeguards: Safeguards) -> anyhow::Result<()> {
        match self.replicated_feature().filter(|_| safeguards.is_plain) {
            Some(feature) => bail!("{}", safeguards.explain(feature)),
            None => Ok(()),
        }
    }

    /// Fails if a file has one of Consul's security settings, which would protect nothing here.
    pub(super) fn ensure_no_protection_is_lost(&self) -> anyhow::Result<()> {
        let lost = self.config.lost_protections();
        if lost.is_empty() {
            return Ok(());
        }
        bail!("Error: {}. {}", lost.join("; "), Exposure::CONSUL_REMEDY)
    }

    /// The files that contain keys or tokens.
    pub(super) fn secret_files(&self) -> Vec<PathBuf> {
        let keys = self
            .keyring_file
            .as_deref()
            .into_iter()
            .chain(self.serving.tls_key_file());
        let keys = keys.chain(self.identity.secret_files());
        keys.map(PathBuf::from)
            .chain(self.config.secret_files.iter().cloned())
            .collect()
    }

    /// The directories in which the agent creates or replaces files.
    pub(super) fn written_directories(&self) -> BTreeSet<&Path> {
        let addresses = self
            .serving
            .http_addrs
            .iter()
            .map(|http| &http.address)
            .chain([&self.rpc_addr]);
        let files = [
            &self.keyring_file,
            &self.snapshot_path,
            &self.access.audit_log,
        ]
        .map(Option::as_deref);
        let others = [
            self.tags_file.as_ref().map(TagsFile::path),
            self.record.as_ref().map(|(path, _)| &**path),
        ];
        let files = files
            .into_iter()
            .chain(others)
            .chain(addresses.map(|address| unix_socket::path(address)));
        // A device such as /dev/stdout is writable on a read-only mount.
        let directories = files
            .filter_map(|file| file?.parent())
            .filter(|path| !path.starts_with("/dev"));
        directories.chain(self.data_dir.as_deref()).collect_set()
    }

    /// Whether the settings neither lead to a cluster nor protect the agent, like those that the
    /// package installs.
    pub(super) fn is_unconfigured(&self) -> bool {
        let has_cluster =
            !(self.start_join.is_empty() && self.retry_join.is_empty() && self.order.0.is_empty());
        let is_protected =
            self.is_encrypted() || self.rpc_auth.is_some() || !self.operator_keys.is_empty();
        !(has_cluster || is_protected || self.discovery.is_some() || self.is_dev)
    }

    /// Whether traffic is encrypted.
    pub(super) fn is_encrypted(&self) -> bool {
        self.encrypt_key.is_some() || self.keyring_file.is_some()
    }
}

fn owned(text: Option<&str>) -> Option<String> {
    text.map(str::to_owned)
}

/// Returns the voters and the number of groups. One string may hold several comma-separated names,
/// as in the flag.
fn order(config: &Layer) -> anyhow::Result<(Vec<String>, u32)> {
    let [names, older] = [keys::VOTERS, keys::ORDER_VOTERS].map(|key| {
        let names = config
            .list(key)
            .iter()
            .flat_map(|names| names.split(','))
            .map(str::trim);
        names
            .filter(|name| !name.is_empty())
            .map(str::to_owned)
            .collect::<Vec<_>>()
    });
    if !names.is_empty()
        && !older.is_empty()
        && BTreeSet::from_iter(&names) != BTreeSet::from_iter(&older)
    {
        bail!(
            "Error: voters and order_voters are two names for one setting, but differ; remove \
             order_voters"
        );
    }
    let groups = u32::try_from(config.int(keys::ORDER_GROUPS)).unwrap_or(u32::MAX);
    Ok((if names.is_empty() { older } else { names }, groups.max(1)))
}

/// Returns the trusted operator keys. One string may hold several comma-separated keys, as in the
/// flag.
fn operator_keys(config: &Layer) -> anyhow::Result<Vec<OperatorPublicKey>> {
    let given = config
        .list(keys::OPERATOR_PUBLIC_KEYS)
        .iter()
        .flat_map(|keys| keys.split(','));
    let keys: Result<BTreeSet<_>, thane::Error> = given.map(str::parse).collect();
    let keys = keys.map_err(|reason| anyhow!("Invalid operator_public_keys: {reason}"))?;
    if keys.len() > KEYS_MAX {
        bail!(
            "Invalid operator_public_keys: {} are listed, but the maximum is {KEYS_MAX}",
            keys.len()
        );
    }
    Ok(keys.into_iter().collect())
}

/// Warns of a prefix that looks like a pattern or a path, because it would keep nothing.
fn keep_prefixes(config: &Layer, warnings: &mut Vec<String>) -> Option<Vec<String>> {
    let prefixes = config.list_if_set(keys::KEEP_PREFIXES)?;
    for prefix in prefixes {
        let meant = prefix.trim_start_matches('/').trim_end_matches('*');
        if meant != prefix {
            warnings.push(format!(
                "keep_prefixes matches {prefix:?} literally; you probably mean {meant:?}"
            ));
        }
    }
    Some(prefixes.to_vec())
}

/// Converts a limit in MiB to bytes, or to `None` if it is not set.
fn mebibytes(limit: i64) -> Option<u64> {
    let limit = u64::try_from(limit).ok()?;
    (limit > 0).then(|| limit.saturating_mul(1 << 20))
}

fn discovery(config: &Layer) -> anyhow::Result<Option<Discovery>> {
    let interface = owned(config.text(keys::MDNS_INTERFACE));
    let disable_ipv4 = config.bool(keys::MDNS_DISABLE_IPV4);
    let disable_ipv6 = config.bool(keys::MDNS_DISABLE_IPV6);
    let Some(cluster) = config.text(keys::DISCOVER) else {
        return match interface {
            Some(_) => Err(anyhow!(
                "mDNS interface specified without enabling mDNS discovery; name the cluster with \
                 -discover, or omit -mdns-iface"
            )),
            None => Ok(None),
        };
    };
    if let Some(interface) = &interface {
        address::addresses_of(interface)
            .map_err(|reason| anyhow!("Invalid mDNS network interface: {reason}"))?;
    }
    if disable_ipv4 && disable_ipv6 {
        bail!(
            "Invalid mDNS configuration: both IPv4 and IPv6 are disabled; omit -mdns-disable-ipv4, \
             -mdns-disable-ipv6 or -discover"
        );
    }
    // Default to the interface that the agent listens on.
    let interface = interface.or_else(|| owned(config.text(keys::INTERFACE)));
    Ok(Some(Discovery {
        cluster: cluster.to_owned(),
        interface,
        disable_ipv4,
        disable_ipv6,
    }))
}

fn networks(given: &[String]) -> anyhow::Result<Vec<(String, Option<String>)>> {
    let mut networks = Vec::new();
    for text in given {
        let (name, addr) = match text.split_once('=') {
            Some((name, addr)) => (name, Some(addr.to_owned())),
            None => (text.as_str(), None),
        };
        if !Network::is_name(name) || addr.as_deref() == Some("") {
            bail!(
                "Invalid network: '{text}'; write -advertise-network=NAME=ADDRESS, with a name of \
                 letters, digits, '.', '-' and '_'"
            );
        }
        if networks.iter().any(|(other, _addr)| other == name) {
            bail!("Invalid network: '{name}' is listed twice; a node has one address per network");
        }
        networks.push((name.to_owned(), addr));
    }
    if networks.len() > NETWORKS_MAX {
        bail!(
            "Invalid networks: {} are listed, but the maximum is {NETWORKS_MAX}",
            networks.len()
        );
    }
    Ok(networks)
}

/// Reads an optional duration, rejecting negative values.
fn span(config: &Layer, key: TypedKey<value_type::Duration>) -> anyhow::Result<Option<Duration>> {
    match config.duration(key) {
        None => Ok(None),
        Some(duration) => duration.to_std().map(Some).ok_or_else(|| {
            anyhow!(
                "Invalid {}: {duration} is negative; use a duration such as 30s or 24h",
                key.name
            )
        }),
    }
}

fn logs_json(config: &Layer) -> anyhow::Result<bool> {
    match config.text(keys::LOG_FORMAT) {
        None | Some("text") => Ok(false),
        Some("json") => Ok(true),
        Some(other) => bail!("Invalid log format {other:?}: use 'text' or 'json'"),
    }
}

fn tuning(config: &Layer) -> anyhow::Result<Tuning> {
    // Serf accepts negative durations, and then forgets members immediately or never pauses.
    let span = |key| span(config, key);
    let size = |key| match config.int(key) {
        0 => Ok(None),
        number => usize::try_from(number).map(Some).map_err(|_negative| {
            anyhow!(
                "Invalid {}: {number} is negative; write a number of bytes",
                key.name
            )
        }),
    };
    let detector = config.text(keys::DETECTOR).unwrap_or_default();
    let detector = detector
        .parse()
        .map_err(|unknown| anyhow!("Invalid detector: {unknown} (-detector)"))?;
    Ok(Tuning {
        label: config.text(keys::LABEL).unwrap_or_default().to_owned(),
        detector,
        reconnect_interval: span(keys::RECONNECT_INTERVAL)?,
        reconnect_timeout: span(keys::RECONNECT_TIMEOUT)?,
        tombstone_timeout: span(keys::TOMBSTONE_TIMEOUT)?,
        dead_node_reclaim_time: span(keys::DEAD_NODE_RECLAIM_TIME)?,
        user_event_size_limit: size(keys::USER_EVENT_SIZE_LIMIT)?,
        query_size_limit: size(keys::QUERY_SIZE_LIMIT)?,
        query_response_size_limit: size(keys::QUERY_RESPONSE_SIZE_LIMIT)?,
        disable_name_resolution: config.bool(keys::DISABLE_NAME_RESOLUTION),
        disable_coordinates: config.bool(keys::DISABLE_COORDINATES),
        disable_near_first: config.bool(keys::DISABLE_NEAR_FIRST),
        disable_port_tests: config.bool(keys::DISABLE_PORT_TESTS),
        disable_topics: config.bool(keys::DISABLE_TOPICS),
        disable_kv: config.bool(keys::DISABLE_KV),
    })
}

impl Tuning {
    /// Checks that the node supports these values.
    ///
    /// # Errors
    /// If the label is too long, or Serf's message if the user event size limit is too large.
    pub(super) fn check(&self) -> anyhow::Result<()> {
        if self.label.len() > LABEL_BYTES_MAX {
            let length = self.label.len();
            bail!(
                "the label has {length} bytes, but the maximum is {LABEL_BYTES_MAX}; shorten -label"
            );
        }
        if self
            .user_event_size_limit
            .is_some_and(|limit| limit > USER_EVENT_BYTES_MAX)
        {
            bail!(
                "user event size limit exceeds limit of {USER_EVENT_BYTES_MAX} bytes; lower \
                 user_event_size_limit"
            );
        }
        Ok(())
    }

    /// Copies the values that were set into `config`.
    pub(super) fn apply(&self, config: &mut thane::Config) {
        fn set<T: Copy>(field: &mut T, given: Option<T>) {
            *field = given.unwrap_or(*field);
        }
        set(&mut config.reconnect_interval, self.reconnect_interval);
        set(&mut config.reconnect_timeout, self.reconnect_timeout);
        set(&mut config.tombstone_timeout, self.tombstone_timeout);
        set(
            &mut config.dead_node_reclaim_time,
            self.dead_node_reclaim_time,
        );
        set(
            &mut config.user_event_size_limit,
            self.user_event_size_limit,
        );
        set(&mut config.query_size_limit, self.query_size_limit);
        set(
            &mut config.query_response_size_limit,
            self.query_response_size_limit,
        );
        config.label.clone_from(&self.label);
        config.detector = self.detector;
        config.name_conflict_resolution = !self.disable_name_resolution;
        config.coordinates = !self.disable_coordinates;
        config.near_first = !self.disable_near_first;
        config.topics = !self.disable_topics;
        config.kv = !self.disable_kv;
    }
}

/// Checks a name for `validate_node_names`: it may contain only letters, digits, dashes and dots,
/// and its length is limited. A name that defaults to the host name is not checked. (Serf:
/// `serf.go`, `ValidateNodeName`; its agent accepts the key but ignores it.)
fn validate_name(name: Option<&str>) -> anyhow::Result<()> {
    const {
        assert!(
            VALID_NAME_BYTES_MAX <= NAME_BYTES_MAX,
            "every valid name must fit into an announcement"
        );
    }
    let Some(name) = name else { return Ok(()) };
    if name.len() > VALID_NAME_BYTES_MAX {
        bail!(
            "Invalid node name: '{name}' has {} characters. Valid length is between 1 and \
             {VALID_NAME_BYTES_MAX}; choose a different -node, or turn off validate_node_names",
            name.len()
        );
    }
    if name
        .chars()
        .any(|character| !(character.is_ascii_alphanumeric() || matches!(character, '-' | '.')))
    {
        bail!(
            "Invalid node name: '{name}' contains invalid characters: only letters, digits, '-' \
             and '.' are valid; choose a different -node, or turn off validate_node_names"
        );
    }
    Ok(())
}

fn read_profile(name: &str) -> anyhow::Result<Profile> {
    match name {
        "lan" => Ok(Profile::Lan),
        "wan" => Ok(Profile::Wan),
        "local" => Ok(Profile::Local),
        other => Err(anyhow!(
            "Unknown profile: {other}; -profile must be lan, wan or local"
        )),
    }
}

/// Clamps a duration to at least [`DURATION_MIN`], and returns whether it had to be raised.
fn at_least_the_minimum(duration: GoDuration) -> (Duration, bool) {
    match duration.to_std() {
        Some(long_enough) if long_enough >= DURATION_MIN => (long_enough, false),
        Some(_) | None => (DURATION_MIN, true),
    }
}

#[cfg(test)]
mod tests;
