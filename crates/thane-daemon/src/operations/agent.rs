//! The running agent: its state, and the operations on the agent itself. Log lines and messages
//! match Serf's agent.

mod operations;
mod tags;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use thane::access::Authorizer;
use thane::blocking::spawn_blocking;
use thane::sync::lock;
use thane::{
    CollectExt, Error, ErrorCode, LeaveError, Network, Node, Replay, SetTagsError, Tags,
    announced_tags,
};
use thane_api::exposure::{Exposure, Surface};
use thane_api::key_space::KeySpace;
use thane_http::admission::Admission;
use thane_services::Registry;
use thane_wire::rpc;
use tokio::sync::{mpsc, oneshot, watch};
use tracing::{error, info, warn};

pub(crate) use self::operations::{
    ChangeTags, Join, Leave, ReadMetrics, ReadStats, ReadStatsAfterJoin, ReadTags,
};
use super::identity::Roster;
use crate::events::hub::Hub;
use crate::handler_list::{Detail, HandlerList};
use crate::history::Journal;
use crate::logging::Log;
use crate::metrics::Metrics;
use crate::plain::Safeguards;

/// Maximum size in bytes of a node's metadata, which holds its encoded tags.
const TAGS_BYTES_MAX: usize = thane_wire::limits::META_BYTES_MAX;

/// The latest protocol version, which is also the default.
pub(crate) const PROTOCOL_MAX: u8 = 5;

/// A callback that persists tags across restarts.
#[derive(Clone)]
pub(crate) struct PersistTags(Arc<SaveTags>);

type SaveTags = dyn Fn(&Tags) -> anyhow::Result<()> + Send + Sync;

/// Receives the result of a reload.
type ReloadReply = oneshot::Sender<anyhow::Result<rpc::Reloaded>>;

impl PersistTags {
    pub(crate) fn new(save: impl Fn(&Tags) -> anyhow::Result<()> + Send + Sync + 'static) -> Self {
        Self(Arc::new(save))
    }
}

impl fmt::Debug for PersistTags {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("KeepTags(..)")
    }
}

/// A running agent, shared by all of its tasks.
#[derive(Debug)]
pub(crate) struct Agent {
    pub(crate) node: Node,
    pub(crate) log: Log,
    /// Restricts the agent's clients. By default, every client may do everything.
    pub(crate) authorizer: Authorizer,
    /// Distributes the agent's events.
    pub(crate) hub: Arc<Hub>,
    /// The handler scripts by event, for the stats.
    handlers: Mutex<HandlerList>,
    pub(crate) safeguards: Safeguards,
    /// `None` in tests.
    pub(crate) metrics: Option<Metrics>,
    /// Persists changed tags, provided that they fit the limit of the protocol version.
    pub(crate) persist_tags: Option<PersistTags>,
    /// The node's protocol version, which limits its tags.
    pub(crate) protocol: u8,
    /// The configured tags that are in effect, or `None` until the tags first change. Locked while
    /// they change, so that no concurrent change is lost.
    configured_tags: tokio::sync::Mutex<Option<Tags>>,
    /// The writes of RPC and HTTP clients, which finish before the node stops.
    pub(crate) drain: thane_http::Drain,
    pub(crate) admission: Admission,
    leaving: watch::Sender<Leaving>,
    shutdown: watch::Sender<bool>,
    /// Reload requests, sent to the task that performs reloads.
    reloads: mpsc::Sender<ReloadReply>,
    reload_requests: tokio::sync::Mutex<mpsc::Receiver<ReloadReply>>,
    /// This member's services, if services are enabled.
    registry: OnceLock<Registry>,
    /// Whether clients have registered services that would be lost on a restart.
    pub(crate) loses_services: AtomicBool,
    /// Whether `-retry-join` is still trying to reach a seed.
    pub(crate) is_joining: AtomicBool,
    /// The base URL if HTTP is enabled, such as `http://127.0.0.1:8500`.
    pub(crate) http: OnceLock<String>,
    /// The backend of `/v1/kv`, if the agent serves that route to clients or to other cells.
    pub(crate) http_kv: OnceLock<thane_http::KeysFrom>,
    /// The `kv` setting: the key space of clients that do not choose one.
    pub(crate) key_space: Option<KeySpace>,
    /// Whether the key space has changed since an earlier run, which may have left keys behind.
    pub(crate) has_switched_space: AtomicBool,
    /// Where the data of former Raft logs goes, if there is a data directory.
    pub(crate) replaced_directory: OnceLock<std::path::PathBuf>,
    pub(crate) dns_counts: OnceLock<thane_dns::RequestCounts>,
    pub(crate) lock_waiters: super::locks::waiters::Waiters,
    pub(crate) roster: Roster,
    pub(crate) journal: Arc<Mutex<Journal>>,
    pub(crate) host_token: OnceLock<HostToken>,
    /// The settings that decide who can reach this agent. A reload replaces them.
    pub(crate) surface: watch::Sender<Surface>,
}

/// The secret with which users who can read the data directory authenticate.
pub(crate) struct HostToken {
    pub(crate) secret: String,
    /// The absolute path of its file.
    pub(crate) file: String,
}

/// Hides the secret from logs.
impl fmt::Debug for HostToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("HostToken(..)")
    }
}

/// The progress of the agent's own leave.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Leaving {
    /// The agent is a member.
    NotYet,
    /// The leave is being announced.
    UnderWay,
    /// The agent has left.
    Done,
}

impl Agent {
    pub(crate) fn new(node: Node, log: Log, handlers: HandlerList) -> Self {
        let (reloads, reload_requests) = mpsc::channel(1);
        node.drop_abandoned_writes();
        Self {
            admission: Admission::new(node.clone()),
            drain: thane_http::Drain::of(&node),
            node,
            log,
            authorizer: Authorizer::default(),
            hub: Arc::default(),
            handlers: Mutex::new(handlers),
            safeguards: Safeguards::default(),
            metrics: None,
            persist_tags: None,
            protocol: PROTOCOL_MAX,
            configured_tags: tokio::sync::Mutex::default(),
            leaving: watch::Sender::new(Leaving::NotYet),
            shutdown: watch::Sender::new(false),
            reloads,
            reload_requests: reload_requests.into(),
            registry: OnceLock::new(),
            loses_services: AtomicBool::new(false),
            is_joining: AtomicBool::new(false),
            http: OnceLock::new(),
            http_kv: OnceLock::new(),
            key_space: None,
            has_switched_space: AtomicBool::new(false),
            replaced_directory: OnceLock::new(),
            dns_counts: OnceLock::new(),
            lock_waiters: super::locks::waiters::Waiters::default(),
            roster: Roster::default(),
            journal: Arc::new(Mutex::new(Journal::new(thane_term::local_time::unix_ms()))),
            host_token: OnceLock::new(),
            surface: watch::Sender::default(),
        }
    }

    /// Lists the ways in which this agent is currently exposed. Returns an empty list if the disk
    /// does not respond in time.
    pub(crate) async fn exposures(&self) -> Vec<Exposure> {
        const DISK_TIMEOUT: Duration = Duration::from_secs(2);
        let surface = self.surface.borrow().clone();
        if surface.secret_files.is_empty() {
            // There are no files to inspect, so most agents avoid starting a blocking thread.
            return surface.exposures();
        }
        let listing = spawn_blocking(move || surface.exposures());
        tokio::time::timeout(DISK_TIMEOUT, listing)
            .await
            .ok()
            .and_then(Result::ok)
            .unwrap_or_default()
    }

    /// Replaces the handlers listed in the stats.
    pub(crate) fn list_handlers(&self, handlers: HandlerList) {
        *lock(&self.handlers) = handlers;
    }

    /// Joins a cluster, and returns the number of addresses that responded. One is enough.
    ///
    /// # Errors
    /// If no address responded. The error lists every failure, as Serf does.
    async fn join(&self, addresses: &[String], replay: bool) -> Result<usize, Error> {
        info!(target: "agent", "joining: [{}] replay: {replay}", addresses.join(" "));
        let replay = if replay { Replay::Old } else { Replay::Ignore };
        match self.node.join_with(addresses, replay).await {
            Ok(report) => {
                info!(target: "agent", "joined: {} nodes", report.contacted);
                for (_address, reason) in &report.failed {
                    warn!(target: "agent", "error joining: {reason}");
                }
                Ok(report.contacted)
            }
            Err(failure) => {
                warn!(target: "agent", "error joining: {failure}");
                Err(failure.into())
            }
        }
    }

    /// Like [`Self::join`], but also accepts a seed in another cell, through which the node finds
    /// its own cell.
    pub(crate) async fn join_seeds(
        &self,
        addresses: &[String],
        replay: bool,
    ) -> Result<usize, Error> {
        let cells = self.node.cells();
        if cells.own().is_none() {
            return self.join(addresses, replay).await;
        }
        match self
            .node
            .join_with(addresses, if replay { Replay::Old } else { Replay::Ignore })
            .await
        {
            Ok(report) => Ok(report.contacted),
            Err(_refused) if cells.has_met_other_cell().await => Ok(1),
            Err(failure) => Err(failure.into()),
        }
    }

    /// Leaves the cluster. The node cannot rejoin, so follow this with
    /// [`request_shutdown`](Self::request_shutdown).
    ///
    /// # Errors
    /// If a leave is already in progress, the node has stopped, or no member takes its data and
    /// `force` is not set.
    async fn leave(&self, force: bool) -> Result<(), Error> {
        if self.begins_to_leave() {
            self.leave_now(force).await
        } else {
            Err(LeaveError::InProgress.into())
        }
    }

    /// Marks the start of a leave. Returns false if one is already in progress or complete.
    fn begins_to_leave(&self) -> bool {
        self.leaving.send_if_modified(|leaving| {
            let begins = *leaving == Leaving::NotYet;
            if begins {
                *leaving = Leaving::UnderWay;
            }
            begins
        })
    }

    async fn leave_now(&self, force: bool) -> Result<(), Error> {
        info!(target: "agent", "requesting graceful leave from Serf");
        let left = if force {
            self.node.leave_anyway().await.map(drop)
        } else {
            self.node.leave().await
        };
        let state = if left.is_ok() {
            Leaving::Done
        } else {
            Leaving::NotYet
        };
        self.leaving.send_replace(state);
        left.map_err(|error| match error {
            LeaveError::NotHandedOver(_) => Error::unreachable(format!(
                "{error}, or run 'thane leave -force' to discard that data"
            )),
            other => other.into(),
        })
    }

    /// Leaves the cluster, or waits for the leave that is already in progress.
    ///
    /// # Errors
    /// If the node has stopped.
    pub(crate) async fn leave_or_wait(&self) -> Result<(), Error> {
        while !self.begins_to_leave() {
            let mut leaving = self.leaving.subscribe();
            match leaving
                .wait_for(|leaving| *leaving != Leaving::UnderWay)
                .await
                .map(|state| *state)
            {
                Ok(Leaving::Done) => return Ok(()),
                Ok(_failed) => {}
                Err(_closed) => return Err(stopping()),
            }
        }
        self.leave_now(false).await
    }

    /// Whether the agent has left, or is about to.
    pub(crate) fn leaving(&self) -> Leaving {
        *self.leaving.borrow()
    }

    /// Asks the agent to shut down, and returns immediately.
    fn request_shutdown(&self) {
        self.shutdown.send_replace(true);
    }

    /// Waits until a shutdown is requested.
    pub(crate) async fn shutdown_requested(&self) {
        // `self` owns the sender, so the channel cannot close.
        _ = self
            .shutdown
            .subscribe()
            .wait_for(|requested| *requested)
            .await;
    }

    /// Waits until a shutdown is requested, or the node has stopped, as it does after a signal.
    pub(crate) async fn stopping(&self) {
        tokio::select! {
            _reason = self.node.stopped() => {}
            () = self.shutdown_requested() => {}
        }
    }

    /// Requests a configuration reload, and waits for the result.
    ///
    /// # Errors
    /// If the configuration is invalid, in which case nothing changes.
    async fn reload(&self) -> Result<rpc::Reloaded, Error> {
        let (reply, reloaded) = oneshot::channel();
        self.reloads
            .send(reply)
            .await
            .map_err(|_closed| stopping())?;
        reloaded
            .await
            .map_err(|_dropped| stopping())?
            .map_err(|reason| Error::invalid(reason.to_string()))
    }

    /// Waits for the next reload request. Only one task may call this.
    pub(crate) async fn next_reload(&self) -> ReloadReply {
        match self.reload_requests.lock().await.recv().await {
            Some(reply) => reply,
            // `self` owns the sender, so the channel cannot close.
            None => std::future::pending().await,
        }
    }

    /// Returns the registry of this member's services.
    ///
    /// # Errors
    /// If services are disabled.
    pub(crate) fn registry(&self) -> Result<&Registry, Error> {
        self.registry.get().ok_or_else(|| {
            Error::disabled(
                "services are disabled on this agent: start it with -http-addr, -dns-addr or \
                 -services",
            )
        })
    }

    /// Sets the registry, once it has started.
    pub(crate) fn set_registry(&self, registry: Registry) {
        // This is called only once, at startup.
        _ = self.registry.set(registry);
    }

    /// Deletes tags and then sets tags, so a tag that appears in both lists ends up set.
    ///
    /// # Errors
    /// Serf's message, if the tags are too large or could not be announced.
    async fn change_tags(&self, set: Tags, delete: &[String]) -> Result<(), Error> {
        let mut configured = self.configured_tags.lock().await;
        let mut tags = self.node.tags().await;
        configured.get_or_insert_with(|| tags.clone());
        tags.retain(|key, _value| !delete.contains(key));
        tags.extend(set);
        self.replace_tags(tags).await
    }

    /// Replaces the configured tags, and keeps the changes that clients have made.
    ///
    /// # Errors
    /// Same as [`change_tags`](Self::change_tags).
    pub(crate) async fn set_tags(&self, new: Tags) -> Result<(), Error> {
        let mut configured = self.configured_tags.lock().await;
        let current = self.node.tags().await;
        let before = configured.get_or_insert_with(|| current.clone());
        let tags = tags::reconfigured(&current, before, &new);
        let mut result = Ok(());
        if tags != current {
            result = self.replace_tags(tags.clone()).await;
        }
        // Tags that could not be announced in time are in effect anyway.
        if result.is_ok() || self.node.tags().await == tags {
            *before = new;
        }
        result
    }

    /// Persists the tags and announces them. Tags that are too large are neither persisted nor
    /// announced.
    async fn replace_tags(&self, tags: Tags) -> Result<(), Error> {
        if let Some(keep) = self.persist_tags.clone() {
            let mut announced = tags.clone();
            if let Some(cell) = self.node.cells().own() {
                cell.announce(&mut announced);
            }
            if let Err(reason) = check_tags(self.protocol, &announced, self.node.networks()) {
                error!(target: "agent", "Failed to set tags: {reason}");
                return Err(reason);
            }
            let saved = tags.clone();
            let saved = spawn_blocking(move || keep.0(&saved)).await;
            if let Err(reason) = saved.unwrap_or_else(|failure| Err(failure.into())) {
                error!(target: "agent", "{reason}");
                return Err(Error::internal(reason.to_string()));
            }
        }
        self.node.set_tags(tags).await.map_err(|failure| {
            let reason = match failure {
                SetTagsError::NotSpread(_) => {
                    Error::from(failure).with_message("timeout waiting for update broadcast")
                }
                refused => refused.into(),
            };
            error!(target: "agent", "Failed to set tags: {reason}");
            reason
        })
    }

    /// Returns the five sections of Serf's stats, with every value as a string. (Serf: `agent.go`,
    /// Stats, and `serf.go`, Stats.)
    pub(crate) async fn stats(&self, detail: Detail) -> rpc::Stats {
        let node = self.node.stats().await;
        let handlers = lock(&self.handlers).show(detail);
        let mut serf = section([
            ("members", node.members.to_string()),
            ("failed", node.failed.to_string()),
            ("left", node.left.to_string()),
            ("health_score", node.health_score.to_string()),
            ("member_time", node.member_time.to_string()),
            ("event_time", node.event_time.to_string()),
            ("query_time", node.query_time.to_string()),
            ("intent_queue", node.intent_queue.to_string()),
            ("event_queue", node.event_queue.to_string()),
            ("query_queue", node.query_queue.to_string()),
            (
                "encrypted",
                (node.encrypted || self.node.requires_identities()).to_string(),
            ),
        ]);
        if let Some(resets) = node.coordinate_resets {
            serf.insert("coordinate_resets".to_owned(), resets.to_string());
        }
        let mut agent = section([("name", self.node.name().to_owned())]);
        if let Some(cell) = self.node.cells().own() {
            agent.extend(section([
                ("cell", cell.name.clone()),
                ("fleet", cell.fleet.clone()),
            ]));
        }
        BTreeMap::from([
            ("agent".to_owned(), agent),
            ("runtime".to_owned(), runtime_section()),
            ("serf".to_owned(), serf),
            ("tags".to_owned(), self.node.tags().await),
            ("event_handlers".to_owned(), handlers),
        ])
    }
}

fn stopping() -> Error {
    Error::coded(ErrorCode::Stopped, "the agent is stopping")
}

/// Checks that the tags fit into a member's announcement. Protocol 2 announces only the role.
///
/// # Errors
/// Serf's message, if the encoded tags are too large.
pub(crate) fn check_tags(protocol: u8, tags: &Tags, networks: &[Network]) -> Result<(), Error> {
    let bytes = match protocol {
        2 => tags.get("role").map_or(0, String::len),
        _ => thane_wire::tags::encode(&announced_tags(tags, networks)).len(),
    };
    if bytes > TAGS_BYTES_MAX {
        return Err(Error::coded(
            ErrorCode::TagsTooLarge,
            format!("Encoded length of tags exceeds limit of {TAGS_BYTES_MAX} bytes"),
        ));
    }
    Ok(())
}

fn section<const N: usize>(entries: [(&str, String); N]) -> BTreeMap<String, String> {
    entries
        .into_iter()
        .map(|(key, value)| (key.to_owned(), value))
        .collect_map()
}

/// Builds the section in which Serf describes the Go runtime. We report tasks as goroutines, and
/// count the two threads that run tasks: the agent's and the node's.
fn runtime_section() -> BTreeMap<String, String> {
    let arch = match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "x86" => "386",
        "aarch64" => "arm64",
        other => other,
    };
    let os = match std::env::consts::OS {
        "macos" => "darwin",
        other => other,
    };
    let cpus = std::thread::available_parallelism().map_or(1, usize::from);
    let tasks = tokio::runtime::Handle::current()
        .metrics()
        .num_alive_tasks();
    section([
        ("os", os.to_owned()),
        ("arch", arch.to_owned()),
        (
            "version",
            concat!("thane-", env!("CARGO_PKG_VERSION")).to_owned(),
        ),
        ("max_procs", "2".to_owned()),
        ("goroutines", tasks.to_string()),
        ("cpu_count", cpus.to_string()),
    ])
}
