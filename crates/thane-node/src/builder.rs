//! Configures and starts a node.

#[cfg_attr(not(feature = "layers"), path = "builder/without_layers.rs")]
mod built_in;
mod own_thread;
mod renamed;
#[cfg(feature = "testing")]
mod test_network;

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::panic::AssertUnwindSafe;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use thane_core::{Config, Delegate, Error, Key, Keyring, Network, Seed, Tags};
use tokio::runtime::Handle;

use self::built_in::BuiltIn;
use crate::address_watch::{AddressWatch, Choice};
use crate::addresses::{OwnAddress, PeerAddresses};
use crate::disk_writer::Keep;
use crate::driver::events::Events;
use crate::driver::{Files, Names, Transport};
use crate::error::StartError;
use crate::host::Host;
use crate::layer::{Layer, Record};
use crate::node::Node;
use crate::resolve::Resolver;
use crate::{addr, advertise, keyring_file, recorder, snapshot};

/// The name of the snapshot in a data directory.
const SNAPSHOT_IN_DATA_DIR: &str = "members.snapshot";

/// memberlist's timing presets for gossip and failure detection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Profile {
    /// For members in one datacenter: [`Config::lan`].
    #[default]
    Lan,
    /// For members on a wide area network: [`Config::wan`].
    Wan,
    /// For members on one machine: [`Config::local`].
    Local,
}

/// Settings for a node. Every setting has a default, so `Node::builder().start()` works on most
/// machines.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), thane::Error> {
/// use std::time::Duration;
///
/// let node = thane::Node::builder()
///     .name("web-1")
///     .bind("127.0.0.1:0")
///     .tag("role", "web")
///     .profile(thane::Profile::Local)
///     .configure(|config| config.reconnect_timeout = Duration::from_secs(3600))
///     .start()
///     .await?;
/// assert_eq!(node.tags().await["role"], "web");
/// # Ok(())
/// # }
/// ```
#[derive(Default)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "each bool is a separate setting"
)]
#[must_use = "a builder does nothing until it is started"]
pub struct Builder {
    name: Option<String>,
    bind: Option<String>,
    advertise: Option<String>,
    interface: Option<String>,
    networks: Vec<(String, Option<String>)>,
    tags: Tags,
    profile: Profile,
    keyring: Keyring,
    keyring_file: Option<PathBuf>,
    snapshot_path: Option<PathBuf>,
    rejoin_after_leave: bool,
    record: Option<PathBuf>,
    record_limit: Option<u64>,
    seeds: Vec<String>,
    expected_seeds: Vec<String>,
    dns_servers: Vec<String>,
    label: String,
    protocol: Option<u8>,
    compression: Option<bool>,
    delegate: Option<Arc<dyn Delegate>>,
    layers: Vec<Box<dyn Layer>>,
    keep: Option<Keep>,
    join_timeout: Option<Duration>,
    /// Whether the first join is known to skip earlier user events.
    skips_earlier_events: bool,
    hides_run: bool,
    built_in: BuiltIn,
    own_thread: bool,
    host: Host,
    #[cfg(feature = "testing")]
    test_network: Option<crate::testing::Network>,
    configure: Vec<Configure>,
}

type Configure = Box<dyn FnOnce(&mut Config) + Send>;

impl Node {
    /// Returns a builder for a new node. Start it with [`Builder::start`].
    pub fn builder() -> Builder {
        Builder::default()
    }
}

impl Builder {
    /// Sets the node's name, which identifies it in the cluster. The name must be unique, and
    /// stable across restarts. Default: the host name.
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.name = Some(name.into());
        self
    }

    /// Sets the address to listen on: `host`, `host:port`, `[v6]`, `[v6]:port` or a [`SocketAddr`].
    /// Port 0 picks a port that is free for both UDP and TCP. The host may also be a network or an
    /// interface, as in [`Builder::advertise`]. Default: `0.0.0.0:7946`, which includes IPv6 if the
    /// node advertises an IPv6 address.
    pub fn bind<Kind>(mut self, addr: impl OwnAddress<Kind>) -> Self {
        self.bind = Some(addr.into_text());
        self
    }

    /// Sets the address that the node advertises, in the same forms as `bind`. The port defaults to
    /// the bound port. `10.0.0.0/8` selects the machine's address in that network, and `eth1` the
    /// address of that interface. Default: the bound address, or a private address of the machine
    /// if the node is bound to `0.0.0.0`.
    ///
    /// If the machine loses an address that the node selected itself, the node selects again and
    /// announces the result. It reports the loss of any other address with [`Node::lost_address`].
    pub fn advertise<Kind>(mut self, addr: impl OwnAddress<Kind>) -> Self {
        self.advertise = Some(addr.into_text());
        self
    }

    /// Adds a named network to this node. Members on a network of the same name use this address to
    /// reach the node. All other members, including Serf agents, use the advertised address. `addr`
    /// takes the same forms as [`Builder::advertise`]; `None` means the advertised address, for a
    /// node that has only one. If two members share several networks, the first in this node's list
    /// is used. A node can have up to [`crate::NETWORKS_MAX`] networks, which it publishes in a tag
    /// ([`crate::NETWORKS_TAG`]).
    ///
    /// To be reachable on all its networks, the node must listen on `0.0.0.0`, or their addresses
    /// must be mapped to the bound address.
    pub fn network(mut self, name: impl Into<String>, addr: Option<String>) -> Self {
        self.networks.push((name.into(), addr));
        self
    }

    /// Listens on this network interface. If `bind` is `0.0.0.0`, the interface's first address is
    /// used. Otherwise `bind` must be one of its addresses.
    pub fn interface(mut self, name: impl Into<String>) -> Self {
        self.interface = Some(name.into());
        self
    }

    /// Adds or replaces a tag.
    pub fn tag(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.tags.insert(key.into(), value.into());
        self
    }

    /// Replaces all tags. Their encoded size is limited to 512 bytes.
    pub fn tags(mut self, tags: Tags) -> Self {
        self.tags = tags;
        self
    }

    /// Sets the timing preset. All members of a cluster should use the same preset. Default:
    /// [`Profile::Lan`].
    pub fn profile(mut self, profile: Profile) -> Self {
        self.profile = profile;
        self
    }

    /// Encrypts with this key and accepts no other key. Replaces any keyring set earlier.
    pub fn key(mut self, key: Key) -> Self {
        self.keyring = Keyring::new([key]);
        self
    }

    /// Encrypts with the keyring's primary key and accepts all its keys. An empty keyring, the
    /// default, disables encryption.
    pub fn keyring(mut self, keyring: Keyring) -> Self {
        self.keyring = keyring;
        self
    }

    /// Loads the keyring from this file. As in Serf, the file is a JSON array of base64 keys with
    /// the primary key first. It must exist and contain at least one key. The node rewrites it
    /// whenever a member changes the cluster's keys ([`Node::install_key`]). Cannot be combined
    /// with [`Builder::key`] or [`Builder::keyring`].
    pub fn keyring_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.keyring_file = Some(path.into());
        self
    }

    /// Persists the live members and the Lamport clocks to this snapshot file, in Serf's format.
    /// After a restart, the node contacts these members until one responds, does not redeliver
    /// events or queries, and immediately refutes claims that it is dead. After a [`Node::leave`],
    /// it restarts alone. The file is created if it does not exist. Default: a file in the
    /// data directory, if the node has one.
    ///
    /// A file that is not a snapshot, or that another node is using, is rejected and left
    /// unchanged. Write failures while the node is running are logged and retried.
    pub fn snapshot_path(mut self, path: impl Into<PathBuf>) -> Self {
        self.snapshot_path = Some(path.into());
        self
    }

    /// Whether to rejoin the members in the snapshot even after a graceful leave. Default: no.
    pub fn rejoin_after_leave(mut self, on: bool) -> Self {
        self.rejoin_after_leave = on;
        self
    }

    /// Records all of the node's inputs, with timestamps, to this file. A replay reproduces the
    /// node's decisions and explains them ([`crate::recording`], `thane sim replay`). The file is
    /// readable only by its owner. Keep it that way: it contains the keys, the seed for all nonces,
    /// and every message. An existing recording is renamed with the suffix `.1`. Default: none.
    ///
    /// The node never blocks on the disk. If the disk is too slow or fails, or the file reaches its
    /// size limit, the node logs a message, stops recording and keeps running. A node with a
    /// [`Builder::delegate`] cannot be recorded.
    pub fn record(mut self, path: impl Into<PathBuf>) -> Self {
        self.record = Some(path.into());
        self
    }

    /// Maximum size of a recording, in bytes. Default: 256 MiB, which lasts for days in a quiet
    /// cluster of 100 members.
    pub fn record_limit(mut self, bytes: u64) -> Self {
        self.record_limit = Some(bytes);
        self
    }

    /// Sets the seed addresses for discovery, in the same forms as [`Node::join`]. The node tries
    /// them at startup until a member responds, and again whenever it knows no other live member.
    /// It retries indefinitely, with a backoff of 1 s to 2 min. Every attempt re-resolves the
    /// names, so an isolated node can find a cluster that has moved. In a cluster, the members take
    /// turns to try the seeds that are not members, so groups with the same seeds merge. Default:
    /// none.
    pub fn seeds<I, Kind>(mut self, names: I) -> Self
    where
        I: PeerAddresses<Kind>,
    {
        self.seeds = names.into_texts();
        self
    }

    /// Announces that the application is about to call [`Node::join`] instead of using
    /// [`Builder::seeds`]. Topics, the store and the catalog then report
    /// [`Freshness::Loading`](crate::Freshness::Loading) from the start, rather than claiming to be
    /// current and empty. If the join fails or has not ended within `timeout`, they are stale until
    /// the node reaches another member. Events and queries wait for the join too, as they do for
    /// seeds.
    pub fn expect_join(mut self, timeout: Duration) -> Self {
        self.join_timeout = Some(timeout);
        self
    }

    /// Names the addresses that the application is about to join, which helps to choose the address
    /// to advertise.
    #[doc(hidden)]
    pub fn expect_seeds(mut self, names: Vec<String>) -> Self {
        self.expected_seeds = names;
        self
    }

    /// Announces that the join of [`Builder::expect_join`] skips earlier user events, so that the node
    /// also skips them if another member starts the first state exchange.
    #[doc(hidden)]
    pub fn skip_earlier_events(mut self, on: bool) -> Self {
        self.skips_earlier_events = on;
        self
    }

    /// Announces no [run](crate::Member::run).
    #[doc(hidden)]
    pub fn hide_run(mut self) -> Self {
        self.hides_run = true;
        self
    }

    /// Resolves member addresses with these DNS servers instead of the system's. Takes up to 8 IP
    /// addresses, each with a port unless it is 53, such as Consul's `127.0.0.1:8600`. The first
    /// server is queried first, and the rest are fallbacks. Names without a dot (`localhost`) are
    /// not sent to these servers. All other names bypass the system's hosts file and search
    /// domains.
    ///
    /// Default: none, so host names go to the system resolver and service lookups go to the servers
    /// in `/etc/resolv.conf`. Without the `dns` feature, [`Builder::start`] rejects a nonempty
    /// list.
    pub fn dns_servers<I, Kind>(mut self, servers: I) -> Self
    where
        I: PeerAddresses<Kind>,
    {
        self.dns_servers = servers.into_texts();
        self
    }

    /// Sets the cluster label. Packets with a different label are rejected. Default: none.
    pub fn label(mut self, label: impl Into<String>) -> Self {
        self.label = label.into();
        self
    }

    /// The Serf protocol version, 2 to 5. Default: 5.
    pub fn protocol(mut self, version: u8) -> Self {
        self.protocol = Some(version);
        self
    }

    /// Whether to compress outgoing messages. Default: yes.
    pub fn compression(mut self, on: bool) -> Self {
        self.compression = Some(on);
        self
    }

    /// Sets application hooks that decide which members may join the cluster, handle name
    /// conflicts, and control how long failed or departed members are remembered. (Serf:
    /// `MergeDelegate` and `ReconnectTimeoutOverride`.) Default: none.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), thane::Error> {
    /// use std::time::Duration;
    /// use thane::{Candidate, Delegate, Member, Node, Veto};
    ///
    /// #[derive(Debug)]
    /// struct Production;
    ///
    /// impl Delegate for Production {
    ///     // Prevent a join to the wrong address from merging in the test cluster.
    ///     fn admit_member(&self, member: &Candidate<'_>) -> Result<(), Veto> {
    ///         if member.tags().get("env").is_some_and(|env| env == "production") {
    ///             return Ok(());
    ///         }
    ///         Err(Veto::new(format!("{} is not a production member", member.name)))
    ///     }
    ///
    ///     // Spot instances do not come back.
    ///     fn forget_after(&self, member: &Member, default: Duration) -> Duration {
    ///         if member.tags().contains_key("spot") { Duration::from_secs(600) } else { default }
    ///     }
    /// }
    ///
    /// let builder = |name: &str, env: &str| Node::builder().name(name).bind("127.0.0.1:0").tag("env", env);
    /// let node = builder("db-1", "production").delegate(Production).start().await?;
    /// let test = builder("db-test", "test").start().await?;
    /// let refused = node.join([test.local_addr().to_string()]).await.unwrap_err();
    /// assert!(refused.to_string().contains("db-test is not a production member"), "{refused}");
    /// assert_eq!(node.members().await.len(), 1);
    /// # Ok(())
    /// # }
    /// ```
    pub fn delegate(mut self, delegate: impl Delegate + 'static) -> Self {
        self.delegate = Some(Arc::new(delegate));
        self
    }

    /// Adds a layer: an application-defined state machine that gossips messages, compares state
    /// with other members, and persists records. See [`crate::layer`]. Each layer has a unique
    /// number, which must be the same on all members. Default: none.
    ///
    /// The node does not read records back, so the application should rebuild the layer from any
    /// records that it persisted earlier.
    pub fn layer(mut self, layer: impl Layer + 'static) -> Self {
        self.layers.push(Box::new(layer));
        self
    }

    /// Sets the callback that persists layer records ([`crate::layer::LayerContext::keep`]). It
    /// runs on a dedicated thread, so it may block on disk I/O. Each call receives all pending
    /// records in order, so that it can write and flush them as a batch, and its result applies to
    /// the whole batch. On shutdown, the node waits up to 5 s for the callback. Default: none, so
    /// every record is rejected.
    ///
    /// ```no_run
    /// # async fn run() -> Result<(), Box<dyn std::error::Error>> {
    /// use std::io::Write;
    ///
    /// let mut file = std::fs::File::options().create(true).append(true).open("records")?;
    /// let builder = thane::Node::builder().keep_records(move |records| {
    ///     for record in records {
    ///         let length = u32::try_from(record.bytes.len()).map_err(|error| error.to_string())?;
    ///         let whole = [&[record.layer], &length.to_be_bytes()[..], &record.bytes].concat();
    ///         file.write_all(&whole).map_err(|error| error.to_string())?;
    ///     }
    ///     file.sync_data().map_err(|error| error.to_string())
    /// });
    /// # builder.start().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn keep_records(
        mut self,
        mut store: impl FnMut(&[Record]) -> Result<(), String> + Send + 'static,
    ) -> Self {
        self.keep = Some(Box::new(move |records| {
            store(records).map_err(Error::internal)
        }));
        self
    }

    /// Runs the node on a dedicated thread with its own tokio runtime, instead of on the caller's
    /// runtime. An application that is busy or blocks its runtime then cannot delay gossip and be
    /// declared failed. The thread and runtime exit when the node stops. Default: no.
    ///
    /// ```
    /// # fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// // Works with any executor.
    /// let runtime = tokio::runtime::Builder::new_current_thread().build()?;
    /// let node = runtime.block_on(thane::Node::builder().name("web").bind("127.0.0.1:0").own_thread().start())?;
    /// drop(runtime);
    /// assert_eq!(node.name(), "web");
    /// # Ok(())
    /// # }
    /// ```
    pub fn own_thread(mut self) -> Self {
        self.own_thread = true;
        self
    }

    /// Modifies any other setting. These callbacks run in the order given, after all other settings
    /// have been applied.
    pub fn configure(mut self, change: impl FnOnce(&mut Config) + Send + 'static) -> Self {
        self.configure.push(Box::new(change));
        self
    }

    /// Opens the sockets and starts the node as a single-member cluster. The node runs on the
    /// current tokio runtime, which must have its time and I/O drivers enabled, and stops with that
    /// runtime. (Use [`Builder::own_thread`] for a separate runtime.)
    ///
    /// Dropping the future releases all resources.
    ///
    /// # Errors
    /// If a setting is invalid, if an address or the data directory is in use, or outside a tokio
    /// runtime. The error names the problem and the fix. Nothing is left running.
    pub async fn start(self) -> Result<Node, Error> {
        // The caller does not need the initial subscription.
        self.start_with_events().await.map(|(node, _events)| node)
    }

    /// Like [`Builder::start`], but also returns a subscription to all events, starting with the
    /// node's own join.
    ///
    /// # Errors
    /// See [`Builder::start`].
    pub async fn start_with_events(mut self) -> Result<(Node, Events), Error> {
        let pending = self.built_in.prepare()?;
        let (node, events) = Box::pin(self.start_node()).await?;
        if let Err(error) = pending.start(&node) {
            node.abort().await;
            return Err(error);
        }
        Ok((node, events))
    }

    async fn start_node(self) -> Result<(Node, Events), StartError> {
        #[cfg(feature = "testing")]
        if let Some(network) = self.test_network.clone() {
            return self.start_on(&network).await;
        }
        if self.own_thread {
            own_thread::start(self).await
        } else {
            self.start_here().await
        }
    }

    /// Starts the node on the current runtime.
    async fn start_here(mut self) -> Result<(Node, Events), StartError> {
        check_runtime()?;
        let host = self.host.clone();
        let name = match self.name.take() {
            Some(name) => name,
            None => addr::host_name()?,
        };
        let bind = addr::resolve_listen(
            addr::BIND,
            self.bind.as_deref().unwrap_or("0.0.0.0"),
            addr::DEFAULT_PORT,
        )
        .await?;
        let bind_selector = match &self.interface {
            Some(interface) if bind.ip().is_unspecified() => Some(interface.clone()),
            _ => self.bind.as_deref().and_then(addr::selector_in),
        };
        let mut bind = match &self.interface {
            Some(interface) => advertise::on_interface(interface, bind)?,
            None => bind,
        };
        if bind.is_ipv4() && bind.ip().is_unspecified() {
            bind.set_ip(advertise::wildcard_for(
                self.advertise_addr(bind).await?.ip(),
            ));
        }
        let resolver = Resolver::new(host.clone(), &self.dns_servers)?;
        let keyring_age = self.load_keyring().await?;
        let sockets = with_drivers(|| host.listen(bind))??;
        let mut advertise = self.advertise_addr(sockets.addr).await?;
        if self.advertise.is_none() && sockets.addr.ip().is_unspecified() {
            advertise.set_ip(
                self.avoid_bridge(advertise, sockets.addr.ip(), &resolver)
                    .await?,
            );
        }
        let advertise_choice = self
            .advertise
            .as_deref()
            .map(|text| Choice::from(addr::selector_in(text)));
        let watch = AddressWatch::new(
            (sockets.addr, bind_selector.into()),
            (advertise, advertise_choice),
        );
        let networks = self
            .resolve_networks(advertise, sockets.addr.port())
            .await?;
        let snapshot = self.open_snapshot(&name).await?;
        let keyring = self.keyring_file.take();
        let record = self.record.take();
        let record_limit = self.record_limit;
        let seeds = std::mem::take(&mut self.seeds);
        // A join through seeds never replays, but one that the application has announced might.
        self.skips_earlier_events |= !seeds.is_empty() && self.join_timeout.is_none();
        let mut config = self.config(name, advertise, networks, sockets.addr.port())?;
        config.persist_keyring |= keyring.is_some();
        if !host.is_simulated() {
            self.built_in.ensure_protected(&config, sockets.addr)?;
        }
        // Validate first, so that a failed start does not rename an earlier recording.
        config.validate().map_err(StartError::Config)?;
        if let Some(path) = &record {
            recorder::check(path, &config)?;
        }
        let recording = open_recording(&host, record, record_limit).await?;
        let files = Files {
            keyring,
            keyring_age,
            snapshot,
            records: self.keep.take(),
        };
        let seed = Seed(
            host.random()
                .map_err(|_unavailable| StartError::NoRandomness)?,
        );
        if !self.hides_run {
            let run = host
                .random()
                .map_err(|_unavailable| StartError::NoRandomness)?;
            config.run = u64::from_be_bytes(run);
        }
        // Restoring persisted state may take a while. A node without files skips the blocking
        // thread, because that thread's stack and allocator arena would stay resident after it has
        // exited.
        let uses_disk = self.built_in.uses_disk() || recording.is_some();
        let restore = move || self.restore(config, seed, recording);
        let restored = if uses_disk {
            host.offload(restore).await
        } else {
            restore()
        }?;
        let transport = Transport {
            sockets,
            address_watch: watch,
            names: Names {
                resolver,
                seeds,
                source: None,
            },
        };
        built_in::start(restored, transport, files)
    }

    /// Loads the keyring file, if one is configured. Returns the age of the file.
    async fn load_keyring(&mut self) -> Result<Duration, StartError> {
        let Some(path) = self.keyring_file.clone() else {
            return Ok(Duration::ZERO);
        };
        if !self.keyring.is_empty() {
            return Err(StartError::KeyringFile {
                path,
                problem: "Encryption key not allowed while using a keyring".to_owned(),
            });
        }
        let (keyring, age) = self
            .host
            .offload(move || {
                let written = std::fs::metadata(&path).and_then(|it| it.modified());
                let age = written
                    .ok()
                    .and_then(|at| at.elapsed().ok())
                    .unwrap_or_default();
                (keyring_file::load(&path), age)
            })
            .await;
        self.keyring = keyring?;
        Ok(age)
    }

    async fn open_snapshot(&mut self, name: &str) -> Result<Option<snapshot::Opened>, StartError> {
        let is_required = self.snapshot_path.is_some();
        let rejoin_after_leave = self.rejoin_after_leave;
        let in_data_dir = self
            .built_in
            .directory()
            .map(|it| it.join(SNAPSHOT_IN_DATA_DIR));
        let Some(path) = self.snapshot_path.take().or(in_data_dir) else {
            return Ok(None);
        };
        let (writable, name) = (path.clone(), name.to_owned());
        let open = move || {
            if !is_required {
                renamed::forget_members(&writable, &name);
            }
            snapshot::open(writable, rejoin_after_leave)
        };
        match self.host.offload(open).await {
            Err(error) if !is_required => {
                let open = move || snapshot::open_read_only(path, rejoin_after_leave);
                let opened = self.host.offload(open).await.ok();
                // Overwriting a file that could not be read would lose its members.
                let step = if opened.is_some() {
                    ""
                } else {
                    " and the node is restarted"
                };
                tracing::error!(target: "thane::serf", kind = "snapshot_error", "{error}; until that is fixed{step}, this node does not remember its cluster \
                     across restarts");
                Ok(opened)
            }
            opened => opened.map(Some),
        }
    }

    /// Returns the address to advertise, given the bound address.
    async fn advertise_addr(&self, listening: SocketAddr) -> Result<SocketAddr, StartError> {
        match &self.advertise {
            Some(text) => addr::resolve_listen("advertise", text, listening.port()).await,
            None => Ok(SocketAddr::new(
                advertise::ip_for(listening.ip())?,
                listening.port(),
            )),
        }
    }

    /// Returns the IP address to advertise, which is `chosen` unless that is on a bridge that does
    /// not lead to the seeds.
    async fn avoid_bridge(
        &self,
        chosen: SocketAddr,
        bind: IpAddr,
        resolver: &Resolver,
    ) -> Result<IpAddr, StartError> {
        let Some(bridge) = advertise::bridge_with(chosen.ip()) else {
            return Ok(chosen.ip());
        };
        let names = [&self.seeds[..], &self.expected_seeds].concat();
        let (seeds, _unresolved) = addr::resolve_join(resolver, &names, chosen.port()).await;
        let remote = seeds
            .iter()
            .map(|seed| seed.addr)
            .filter(|seed| !seed.ip().is_loopback());
        let mut sources: Vec<_> = remote
            .filter_map(|seed| advertise::source_for(seed).filter(|source| *source != seed.ip()))
            .collect();
        // Seeds that are not known yet, such as those from a command, are most likely on other
        // machines.
        if seeds.is_empty() && (!names.is_empty() || self.join_timeout.is_some()) {
            sources.extend(advertise::default_route_ip().map(IpAddr::V4));
        }
        advertise::instead_of_bridge(&bridge, chosen.ip(), &sources)
            .map_err(|problem| StartError::NoAdvertiseAddress { bind, problem })
    }

    async fn resolve_networks(
        &self,
        advertise: SocketAddr,
        port: u16,
    ) -> Result<Vec<Network>, StartError> {
        let mut networks = Vec::with_capacity(self.networks.len());
        for (name, addr) in &self.networks {
            let addr = match addr {
                Some(text) => addr::resolve_listen("network", text, port).await?,
                None => advertise,
            };
            networks.push(Network {
                name: name.clone(),
                addr,
            });
        }
        Ok(networks)
    }

    fn config(
        &mut self,
        name: String,
        advertise: SocketAddr,
        networks: Vec<Network>,
        bind_port: u16,
    ) -> Result<Config, StartError> {
        let preset = match self.profile {
            Profile::Lan => Config::lan,
            Profile::Wan => Config::wan,
            Profile::Local => Config::local,
        };
        let mut config = preset(name, advertise);
        config.networks = networks;
        config.bind_port = bind_port;
        config.tags = std::mem::take(&mut self.tags);
        config.keyring = std::mem::take(&mut self.keyring);
        config.label = std::mem::take(&mut self.label);
        config.protocol = self.protocol.unwrap_or(config.protocol);
        config.compression = self.compression.unwrap_or(config.compression);
        config.delegate = self.delegate.take();
        self.built_in.configure(&mut config)?;
        for change in self.configure.drain(..) {
            change(&mut config);
        }
        Ok(config)
    }
}

/// Checks that the current runtime can run a node.
fn check_runtime() -> Result<(), StartError> {
    if Handle::try_current().is_err() {
        let problem = "no tokio runtime is running; await this under #[tokio::main], or inside a \
                       runtime's block_on";
        return Err(StartError::Runtime {
            problem: problem.to_owned(),
        });
    }
    with_drivers(|| drop(tokio::time::sleep(Duration::ZERO)))
}

/// Runs a closure that needs the runtime's drivers. tokio reports a missing driver only by
/// panicking, which also prints to standard error.
fn with_drivers<T>(act: impl FnOnce() -> T) -> Result<T, StartError> {
    std::panic::catch_unwind(AssertUnwindSafe(act)).map_err(|_panic| {
        let problem = "this tokio runtime has I/O or timers disabled, so it cannot run a node; \
                       call enable_all() on the runtime's builder";
        StartError::Runtime {
            problem: problem.to_owned(),
        }
    })
}

async fn open_recording(
    host: &Host,
    path: Option<PathBuf>,
    limit: Option<u64>,
) -> Result<Option<recorder::Opened>, StartError> {
    let Some(path) = path else { return Ok(None) };
    let limit = limit.unwrap_or(recorder::LIMIT_DEFAULT);
    host.offload(move || recorder::open(path, limit))
        .await
        .map(Some)
}

impl fmt::Debug for Builder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Builder")
            .field("name", &self.name)
            .field("bind", &self.bind)
            .field("advertise", &self.advertise)
            .field("interface", &self.interface)
            .field("networks", &self.networks)
            .field("tags", &self.tags)
            .field("profile", &self.profile)
            .field("keyring", &self.keyring)
            .field("keyring_file", &self.keyring_file)
            .field("snapshot_path", &self.snapshot_path)
            .field("rejoin_after_leave", &self.rejoin_after_leave)
            .field("record", &self.record)
            .field("record_limit", &self.record_limit)
            .field("seeds", &self.seeds)
            .field("dns_servers", &self.dns_servers)
            .field("label", &self.label)
            .field("protocol", &self.protocol)
            .field("compression", &self.compression)
            .field("delegate", &self.delegate)
            .field("layers", &self.layers)
            .field("built_in", &self.built_in)
            .field("own_thread", &self.own_thread)
            .finish_non_exhaustive()
    }
}
