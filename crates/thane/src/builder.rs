//! From settings to a running node.

use std::fmt;
use std::net::SocketAddr;
use std::panic::AssertUnwindSafe;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use thane_core::ConfigError;
use thane_core::cells::Cell;
use thane_core::{Config, Delegate, Key, Keyring, Network, Seed, Tags};
use tokio::runtime::Handle;

use crate::addr;
use crate::addresses::{OwnAddress, PeerAddresses};
use crate::advertise;
use crate::driver::{self, Files, Names};
use crate::error::StartError;
use crate::events::Events;
use crate::keyring_file;
use crate::layer::{Layer, Layers, Record};
use crate::node::Node;
use crate::own_thread;
use crate::recorder;
use crate::resolve::{Resolver, SERVERS_MAX, parse_server};
use crate::snapshot;
use crate::sockets;
use crate::storage::{self, Begun, Storage};

/// memberlist's presets: how fast, and how patient.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Profile {
    /// Members in one data centre: [`Config::lan`].
    #[default]
    Lan,
    /// Members far apart: [`Config::wan`].
    Wan,
    /// Members on one machine: [`Config::local`].
    Local,
}

/// Settings for a node. Everything has a default; in most machines `Node::builder().start()` works.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), thane::StartError> {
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
#[must_use = "a builder does nothing until it is started"]
#[expect(clippy::struct_excessive_bools, reason = "each is a setting of its own")]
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
    dns_servers: Vec<String>,
    label: String,
    protocol: Option<u8>,
    compression: Option<bool>,
    delegate: Option<Arc<dyn Delegate>>,
    layers: Layers,
    topics: bool,
    kv: bool,
    services: bool,
    cell: Option<String>,
    fleet: String,
    cell_gateway: bool,
    own_thread: bool,
    configure: Vec<Configure>,
}

type Configure = Box<dyn FnOnce(&mut Config) + Send>;

impl Builder {
    /// The node's name, its identity in the cluster: unique, and the same after a restart. Default: the host name.
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.name = Some(name.into());
        self
    }

    /// Where to listen: `host`, `host:port`, `[v6]` or `[v6]:port`. Port 0 takes a port that is free for both UDP and TCP.
    /// A [`SocketAddr`] will do as well. Default: `0.0.0.0:7946`.
    pub fn bind<Kind>(mut self, addr: impl OwnAddress<Kind>) -> Self {
        self.bind = Some(addr.into_text());
        self
    }

    /// The address that the node announces, in the same forms. The port defaults to the bound one. `10.0.0.0/8` is
    /// the machine's address in that network, `eth1` that of this interface. Default: the address that the node
    /// listens on, or a private address of the machine if that is `0.0.0.0`.
    pub fn advertise<Kind>(mut self, addr: impl OwnAddress<Kind>) -> Self {
        self.advertise = Some(addr.into_text());
        self
    }

    /// Adds a network of this node. Members that have a network of the same name send to this address. All others,
    /// Serf's agents among them, send to the advertised one. `addr` has the forms of [`Builder::advertise`]; `None`
    /// is the advertised address, for a node that has no other. If two members share several networks, the first one
    /// that this node names is used. At most [`crate::NETWORKS_MAX`]; they are announced in a tag
    /// ([`crate::NETWORKS_TAG`]).
    ///
    /// To be reachable on all of them, the node listens on `0.0.0.0`, or the addresses are mapped to the one that it
    /// listens on.
    pub fn network(mut self, name: impl Into<String>, addr: Option<String>) -> Self {
        self.networks.push((name.into(), addr));
        self
    }

    /// Listens on this network interface: on its first address if `bind` is `0.0.0.0`, else `bind` must be one of its
    /// addresses.
    pub fn interface(mut self, name: impl Into<String>) -> Self {
        self.interface = Some(name.into());
        self
    }

    /// Adds a tag, or replaces it.
    pub fn tag(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.tags.insert(key.into(), value.into());
        self
    }

    /// Replaces all tags. Encoded they may have 512 bytes.
    pub fn tags(mut self, tags: Tags) -> Self {
        self.tags = tags;
        self
    }

    /// The preset to begin with. All members of a cluster should use the same. Default: [`Profile::Lan`].
    pub fn profile(mut self, profile: Profile) -> Self {
        self.profile = profile;
        self
    }

    /// Encrypts with this key and accepts nothing else. Replaces a keyring given before.
    pub fn key(mut self, key: Key) -> Self {
        self.keyring = Keyring::new([key]);
        self
    }

    /// Encrypts with the ring's primary key and accepts all its keys. An empty ring turns encryption off, the default.
    pub fn keyring(mut self, keyring: Keyring) -> Self {
        self.keyring = keyring;
        self
    }

    /// Encrypts with the keys in this file, of which the first one is the primary. The node rewrites the file
    /// whenever a member changes the cluster's keys ([`Node::install_key`]). It is a JSON array of keys in base64, as
    /// in Serf, and must exist and have a key. It replaces [`Builder::key`] and [`Builder::keyring`], and cannot be
    /// combined with them.
    pub fn keyring_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.keyring_file = Some(path.into());
        self
    }

    /// Writes a snapshot to this file, in Serf's format: the live members, and the Lamport clocks. After a restart
    /// the node looks for these members until it finds one, delivers no event or query twice, and refutes at once
    /// that it is dead. After a [`Node::leave`] it starts alone. The file is created if there is none. Default: none.
    ///
    /// A file that is no snapshot is refused and not changed, and so is one that another node uses. If the file
    /// cannot be written while the node runs, that is logged, and tried again.
    pub fn snapshot_path(mut self, path: impl Into<PathBuf>) -> Self {
        self.snapshot_path = Some(path.into());
        self
    }

    /// Whether to look for the members in the snapshot even if the node left them on purpose. Default: no.
    pub fn rejoin_after_leave(mut self, on: bool) -> Self {
        self.rejoin_after_leave = on;
        self
    }

    /// Records all inputs of this node with their times in this file. A replay makes the same decisions again, and
    /// shows why ([`crate::recording`], `thane sim replay`). Only the owner can read the file, and it should stay so:
    /// it has the keys, the seed of all nonces, and every message. An existing recording is renamed, with `.1` at the
    /// end. Default: none.
    ///
    /// The node never waits for the disk. If the disk is too slow, or fails, or the file has reached its limit, the
    /// recording ends with a line in the log, and the node goes on. A node with a [`Builder::delegate`] cannot be
    /// recorded.
    pub fn record(mut self, path: impl Into<PathBuf>) -> Self {
        self.record = Some(path.into());
        self
    }

    /// The size in bytes at which a recording ends. Default: 256 MiB, which lasts a quiet cluster of a hundred for days.
    pub fn record_limit(mut self, bytes: u64) -> Self {
        self.record_limit = Some(bytes);
        self
    }

    /// Names for discovery, in the forms of [`Node::join`]. They are tried from the start until a member answers, and
    /// again whenever the node knows no other live member. Each time they are resolved again, with pauses from 1 s to
    /// 2 min, without an end. So a node that was cut off finds a cluster that has moved. Default: none.
    pub fn seeds<I, Kind>(mut self, names: I) -> Self
    where
        I: PeerAddresses<Kind>,
    {
        self.seeds = names.into_texts();
        self
    }

    /// Announces that the application is about to call [`Node::join`] instead of using [`Builder::seeds`]. The store and the
    /// catalog then report [`Freshness::Loading`](crate::Freshness::Loading) from the start, rather than claiming to be current
    /// and empty. If the join fails or has not ended within `patience`, they are stale until the node reaches another member.
    pub fn expect_join(mut self, patience: Duration) -> Self {
        self.layers.join_patience = Some(patience);
        self
    }

    /// DNS servers for the names of members, instead of the system's: IP addresses, with a port if it is not 53, such as
    /// Consul's `127.0.0.1:8600`; at most 8. The first is asked first, the others if it does not help. They are not asked for names
    /// without a dot (`localhost`), and the system's hosts file and search domains do not count for the others.
    ///
    /// Default: none, which leaves host names to the system's resolver, and asks the servers in `/etc/resolv.conf` for
    /// services. Without the `dns` feature, [`Builder::start`] rejects a list that is not empty.
    pub fn dns_servers<I, Kind>(mut self, servers: I) -> Self
    where
        I: PeerAddresses<Kind>,
    {
        self.dns_servers = servers.into_texts();
        self
    }

    /// The cluster's label: packets of clusters with another one are refused. Default: none.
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

    /// Whether topics, the store, services and consistent keys report their failures as
    /// [`CommandError::Typed`](crate::CommandError::Typed), which has a [kind](crate::ErrorKind). Otherwise they report
    /// [`CommandError::Layer`](crate::CommandError::Layer), which has only a message.
    ///
    /// New programs should turn this on. Default: no, so that programs that match on `Layer` keep working.
    ///
    /// ```
    /// use thane::{ErrorKind, Node};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let node = Node::builder().bind("127.0.0.1:0").topics(true).typed_errors(true).start().await?;
    /// let error = node.topic("deploys").publish("v42").await.unwrap_err();
    /// assert_eq!(error.kind(), ErrorKind::NotFound);
    /// # Ok(())
    /// # }
    /// ```
    pub fn typed_errors(mut self, on: bool) -> Self {
        self.layers.has_typed_errors = on;
        self
    }

    /// Whether the node takes part in [topics](crate::topics): named streams of messages. Default: no, and it costs nothing.
    pub fn topics(mut self, on: bool) -> Self {
        self.topics = on;
        self
    }

    /// Whether the node has the [catalog of services](crate::services) of the cluster, and lists its own there. Default: no, and it
    /// costs nothing.
    pub fn services(mut self, on: bool) -> Self {
        self.services = on;
        self
    }

    /// Whether the node has the [store](crate::kv) of keys and values that all members share. Default: no, and it costs nothing.
    pub fn kv(mut self, on: bool) -> Self {
        self.kv = on;
        self
    }

    /// Puts the node into a [cell](crate::cells): `eu-1`, or `edge/200` for one of 200 that its name chooses. Its
    /// [seeds](Self::seeds) may then be in any cell of the fleet. Default: none.
    pub fn cell(mut self, spec: impl Into<String>) -> Self {
        self.cell = Some(spec.into());
        self
    }

    /// The fleet of the node's cell. Cells of different fleets never talk. Default: the one without a name.
    pub fn fleet(mut self, name: impl Into<String>) -> Self {
        self.fleet = name.into();
        self
    }

    /// Makes the node a gateway. If a cell has any, only they connect to other cells, and relay the calls of the rest.
    pub fn cell_gateway(mut self, on: bool) -> Self {
        self.cell_gateway = on;
        self
    }

    /// Where the node keeps its topics, their messages, its store of keys and values, and its key, so that they are there again after a restart. The crate `thane-storage` has one for
    /// a folder. Default: in memory, and each start is that of another member to those who check keys.
    pub fn storage(mut self, storage: impl Storage) -> Self {
        self.layers.storage = Some(Box::new(storage));
        self
    }

    /// Gives the application a say: who may be in one cluster with us, who is told of a name that two claim, how long members that
    /// failed or left are remembered. (Serf: `MergeDelegate` and `ReconnectTimeoutOverride`.) Default: none.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), thane::StartError> {
    /// use std::time::Duration;
    /// use thane::{Candidate, Delegate, Member, Node, Veto};
    ///
    /// #[derive(Debug)]
    /// struct Production;
    ///
    /// impl Delegate for Production {
    ///     // Nobody merges the test cluster into this one by joining a wrong address.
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

    /// Puts a layer on the node: a state machine of the application's own that spreads messages, compares state with other members, and
    /// keeps records. See [`crate::layer`]. Each layer has a number of its own, the same on all members. Default: none.
    ///
    /// A layer that has kept records before should be made from them: the node gives none back.
    pub fn layer(mut self, layer: impl Layer + 'static) -> Self {
        self.layers.all.push(Box::new(layer));
        self
    }

    /// Where layers have their records kept ([`crate::layer::LayerContext::keep`]). The store is called on a thread of its own, so it may wait for a
    /// disk. It gets all records that wait, in order, and can write and flush them together; what it gives back counts for all of them.
    /// When the node stops, it waits for the store for 5 s at most. Default: none, and each record is refused.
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
        store: impl FnMut(&[Record]) -> Result<(), String> + Send + 'static,
    ) -> Self {
        self.layers.keep = Some(Box::new(store));
        self
    }

    /// Runs the node on a thread of its own, with a tokio runtime of its own, instead of the caller's runtime. Then an application that is
    /// busy, or blocks its runtime, holds up no gossip, and is not taken for failed. Both end when the node stops. Default: no.
    ///
    /// ```
    /// # fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// // Any executor will do.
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

    /// Changes anything else of the settings. This is applied last, in the order given, when all the rest is known.
    pub fn configure(mut self, change: impl FnOnce(&mut Config) + Send + 'static) -> Self {
        self.configure.push(Box::new(change));
        self
    }

    /// Opens the sockets and starts the node, alone in a cluster of its own. It runs on the present tokio runtime,
    /// which needs its time and I/O drivers enabled, and stops with it. ([`Builder::own_thread`] gives it another
    /// one.)
    ///
    /// If the future is dropped, nothing is left behind.
    ///
    /// # Errors
    /// If a setting is invalid, or an address is in use. The error says which, and what to do. Outside a tokio
    /// runtime [`StartError::Runtime`].
    pub async fn start(self) -> Result<Node, StartError> {
        // The first subscription ends here, before it could be read.
        self.start_with_events().await.map(|(node, _events)| node)
    }

    /// As [`Builder::start`], with a subscription that misses nothing: it begins with the node's own join.
    ///
    /// # Errors
    /// As [`Builder::start`].
    pub async fn start_with_events(self) -> Result<(Node, Events), StartError> {
        if self.own_thread { own_thread::start(self).await } else { self.start_here().await }
    }

    /// Starts the node on the runtime that this is called in.
    pub(crate) async fn start_here(mut self) -> Result<(Node, Events), StartError> {
        check_runtime()?;
        let name = match self.name.take() {
            Some(name) => name,
            None => addr::host_name()?,
        };
        let bind =
            addr::resolve_listen(addr::BIND, self.bind.as_deref().unwrap_or("0.0.0.0"), addr::DEFAULT_PORT)
                .await?;
        let bind = match &self.interface {
            Some(interface) => advertise::on_interface(interface, bind)?,
            None => bind,
        };
        let resolver = self.resolver()?;
        let keyring_age = self.load_keyring().await?;
        let sockets = with_drivers(|| sockets::listen(bind))??;
        let advertise = self.advertise_addr(sockets.addr).await?;
        let networks = self.resolve_networks(advertise, sockets.addr.port()).await?;
        let snapshot = self.open_snapshot().await?;
        let keyring = self.keyring_file.take();
        let (record, record_limit) = (self.record.take(), self.record_limit);
        let seeds = std::mem::take(&mut self.seeds);
        let layers = std::mem::take(&mut self.layers);
        let cell = self.assign_cell(&name).map_err(|wrong| StartError::Config(vec![wrong]))?;
        self.configure.insert(0, Box::new(|config| config.cell = cell));
        let mut config = self.config(name, advertise, networks, sockets.addr.port());
        config.persist_keyring |= keyring.is_some();
        // Before an earlier recording is moved out of the way for nothing.
        config.validate().map_err(StartError::Config)?;
        if let Some(path) = &record {
            recorder::check(path, &config)?;
        }
        let recording = open_recording(record, record_limit).await?;
        let files = Files { keyring, keyring_age, snapshot };
        let seed: Seed = seed()?;
        // Restoring persisted state may take a while. A node without files needs no thread for it: the thread's stack and
        // allocator arena would stay resident after it has exited.
        let uses_disk = layers.storage.is_some() || recording.is_some();
        let begin = move || storage::begin(config, seed, layers, recording);
        let begun: Begun = if uses_disk { blocking(begin).await } else { begin() }?;
        driver::start(begun, sockets, files, Names { resolver, seeds })
    }

    fn assign_cell(&self, member: &str) -> Result<Option<Cell>, ConfigError> {
        let wrong = |value, rule| ConfigError { field: "cell", value, rule };
        match &self.cell {
            None if self.fleet.is_empty() && !self.cell_gateway => Ok(None),
            None => Err(wrong("not set".to_owned(), "must be, for a fleet or a gateway")),
            Some(spec) => {
                let mut cell =
                    Cell::assign(spec, member).map_err(|error| wrong(format!("{spec:?}"), error.rule))?;
                (cell.fleet, cell.is_gateway) = (self.fleet.clone(), self.cell_gateway);
                Ok(Some(cell))
            }
        }
    }

    fn resolver(&mut self) -> Result<Resolver, StartError> {
        let given = std::mem::take(&mut self.dns_servers);
        if given.len() > SERVERS_MAX {
            let problem = format!("there are {}, and {SERVERS_MAX} is the most", given.len());
            return Err(StartError::Address {
                field: "DNS server",
                value: given[SERVERS_MAX].clone(),
                problem,
            });
        }
        let servers = given.into_iter().map(|text| {
            parse_server(&text).map_err(|problem| StartError::Address {
                field: "DNS server",
                value: text,
                problem,
            })
        });
        servers.collect::<Result<_, _>>().map(Resolver::new)
    }

    /// Reads the key ring from its file, if there is one. Returns the age of the file.
    async fn load_keyring(&mut self) -> Result<Duration, StartError> {
        let Some(path) = self.keyring_file.clone() else { return Ok(Duration::ZERO) };
        if !self.keyring.is_empty() {
            let problem = "Encryption key not allowed while using a keyring".to_owned();
            return Err(StartError::KeyringFile { path, problem });
        }
        let (keyring, age) = blocking(move || {
            let written = std::fs::metadata(&path).and_then(|it| it.modified());
            let age = written.ok().and_then(|at| at.elapsed().ok()).unwrap_or_default();
            (keyring_file::load(&path), age)
        })
        .await;
        self.keyring = keyring?;
        Ok(age)
    }

    async fn open_snapshot(&mut self) -> Result<Option<snapshot::Opened>, StartError> {
        let Some(path) = self.snapshot_path.take() else { return Ok(None) };
        let rejoin_after_leave = self.rejoin_after_leave;
        blocking(move || snapshot::open(path, rejoin_after_leave)).await.map(Some)
    }

    /// The address to announce, given the one that the node listens on.
    async fn advertise_addr(&self, listening: SocketAddr) -> Result<SocketAddr, StartError> {
        match &self.advertise {
            Some(text) => addr::resolve_listen("advertise", text, listening.port()).await,
            None => Ok(SocketAddr::new(advertise::ip_for(listening.ip())?, listening.port())),
        }
    }

    async fn resolve_networks(&self, advertise: SocketAddr, port: u16) -> Result<Vec<Network>, StartError> {
        let mut networks = Vec::with_capacity(self.networks.len());
        for (name, addr) in &self.networks {
            let addr = match addr {
                Some(text) => addr::resolve_listen("network", text, port).await?,
                None => advertise,
            };
            networks.push(Network { name: name.clone(), addr });
        }
        Ok(networks)
    }

    fn config(self, name: String, advertise: SocketAddr, networks: Vec<Network>, bind_port: u16) -> Config {
        let preset = match self.profile {
            Profile::Lan => Config::lan,
            Profile::Wan => Config::wan,
            Profile::Local => Config::local,
        };
        let mut config = preset(name, advertise);
        config.networks = networks;
        config.bind_port = bind_port;
        config.tags = self.tags;
        config.keyring = self.keyring;
        config.label = self.label;
        config.protocol = self.protocol.unwrap_or(config.protocol);
        config.compression = self.compression.unwrap_or(config.compression);
        config.delegate = self.delegate;
        config.topics = self.topics;
        config.kv = self.kv;
        config.services = self.services;
        for change in self.configure {
            change(&mut config);
        }
        config
    }
}

/// Whether a node can live here.
fn check_runtime() -> Result<(), StartError> {
    if Handle::try_current().is_err() {
        let problem = "there is no tokio runtime here: await this in a function under #[tokio::main], or in the block_on of a runtime \
                       of your own";
        return Err(StartError::Runtime { problem: problem.to_owned() });
    }
    with_drivers(|| drop(tokio::time::sleep(Duration::ZERO)))
}

/// Runs something that needs the runtime's drivers. tokio only reports a missing one by a panic, which it also prints
/// on standard error.
fn with_drivers<T>(act: impl FnOnce() -> T) -> Result<T, StartError> {
    std::panic::catch_unwind(AssertUnwindSafe(act)).map_err(|_panic| {
        let problem = "this tokio runtime cannot run a node, as it has no I/O or no time: call enable_all() on the runtime's builder";
        StartError::Runtime { problem: problem.to_owned() }
    })
}

async fn open_recording(
    path: Option<PathBuf>,
    limit: Option<u64>,
) -> Result<Option<recorder::Opened>, StartError> {
    let Some(path) = path else { return Ok(None) };
    let limit = limit.unwrap_or(recorder::LIMIT_DEFAULT);
    blocking(move || recorder::open(path, limit)).await.map(Some)
}

/// Runs file operations on a thread for blocking work.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match tokio::task::spawn_blocking(work).await {
        Ok(done) => done,
        Err(error) => match error.try_into_panic() {
            Ok(panic) => std::panic::resume_unwind(panic),
            // Only the end of the runtime cancels the task, and then nothing polls this future any more.
            Err(_cancelled) => std::future::pending().await,
        },
    }
}

fn seed() -> Result<Seed, StartError> {
    let mut bytes = [0; 32];
    // The system's own: a library's generator would first gather chance of its own, for longer than all the rest of a start.
    getrandom::fill(&mut bytes).map_err(|_unavailable| StartError::NoRandomness)?;
    Ok(Seed(bytes))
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
            .field("layers", &self.layers.all)
            .field("topics", &self.topics)
            .field("kv", &self.kv)
            .field("services", &self.services)
            .field("cell", &self.cell)
            .field("fleet", &self.fleet)
            .field("cell_gateway", &self.cell_gateway)
            .field("own_thread", &self.own_thread)
            .finish_non_exhaustive()
    }
}
