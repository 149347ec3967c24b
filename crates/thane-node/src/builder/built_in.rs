//! The settings of the built-in layers. `without_layers.rs` replaces this module in a build without
//! the `layers` feature.

mod assemble;
mod restore;
mod topic_budget;

use std::fmt;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use thane_core::cells::Cell;
use thane_core::{Capabilities, Config, ConfigError, Error};

pub(super) use self::assemble::start;
use super::Builder;
use crate::access::OperatorPublicKey;
use crate::consensus::Consensus;
use crate::error::StartError;
use crate::identity::{self, JoinToken, Mode};
use crate::node::Node;
use crate::storage::Storage;

#[derive(Default)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "each bool is a separate setting"
)]
pub(super) struct BuiltIn {
    topics: bool,
    topic_memory: Option<u64>,
    calls: bool,
    locks: bool,
    kv: bool,
    services: bool,
    skips_port_tests: bool,
    cell: Option<String>,
    fleet: String,
    cell_gateway: bool,
    is_insecure: bool,
    voters: Option<Vec<String>>,
    expected_voters: Vec<String>,
    consensus: Option<Box<dyn Consensus>>,
    operator_keys: Vec<OperatorPublicKey>,
    identity: identity::Settings,
    storage: Option<Box<dyn Storage>>,
}

impl Builder {
    /// Enables [topics](crate::topics), which are named streams of messages. Default: disabled,
    /// with no overhead.
    pub fn topics(mut self, on: bool) -> Self {
        self.built_in.topics = on;
        self
    }

    /// Maximum memory for the messages of all topics, in bytes. Beyond it, the node evicts old
    /// messages. Default: on Linux, a quarter of the machine's memory or of the container's limit.
    pub fn topic_memory(mut self, bytes: u64) -> Self {
        self.built_in.topic_memory = Some(bytes);
        self
    }

    /// Enables [calls](crate::calls) to and from other members. [`Builder::topics`] and
    /// [`Builder::locks`] enable them too. Default: disabled, with no overhead.
    pub fn calls(mut self, on: bool) -> Self {
        self.built_in.calls = on;
        self
    }

    /// Enables [locks, elections and consistent keys](crate::consistent).
    /// Members find the voters through the topics layer, so the
    /// node also replicates topics. Default: disabled, with no overhead.
    pub fn locks(mut self, on: bool) -> Self {
        self.built_in.locks = on;
        self
    }

    /// Enables the cluster's [service catalog](crate::services), in which the node also lists its
    /// own services. Default: disabled, with no overhead.
    pub fn services(mut self, on: bool) -> Self {
        self.built_in.services = on;
        self
    }

    /// Whether a node that is cut off connects to a few of the lost instances, and keeps returning all
    /// of them if they accept. This is on by default.
    pub fn service_port_tests(mut self, on: bool) -> Self {
        self.built_in.skips_port_tests = !on;
        self
    }

    /// Replicates the policies and tokens that one of these keys has signed: see
    /// [`access`](crate::access). Without any key, which is the default, the node does not take
    /// part. With [`Builder::storage`], the records survive restarts.
    pub fn operator_keys(mut self, keys: impl IntoIterator<Item = OperatorPublicKey>) -> Self {
        self.built_in.operator_keys = keys.into_iter().collect();
        self
    }

    /// Gives the node an [identity](crate::identity), which it keeps in the file at `path`. The
    /// file contains a private key, and only its owner can read it. Requires
    /// [`Builder::operator_keys`] and the `identity` Cargo feature. Without [`Builder::storage`], a
    /// restarted node learns of revocations only from other members. Default: [`Mode::Off`].
    pub fn identity(mut self, mode: Mode, path: impl Into<PathBuf>) -> Self {
        self.built_in.identity.mode = mode;
        self.built_in.identity.path = path.into();
        self
    }

    /// Sets the token with which the node creates its [identity](Builder::identity), unless the
    /// identity file already has an identity for this name and token. A replaced identity of the
    /// same name is kept with the suffix `.previous`.
    pub fn join_token(mut self, token: JoinToken) -> Self {
        self.built_in.identity.token = Some(token);
        self
    }

    /// Enables the [key-value store](crate::kv) that all members share. Default: disabled, with no
    /// overhead.
    pub fn kv(mut self, on: bool) -> Self {
        self.built_in.kv = on;
        self
    }

    /// Assigns the node to a [cell](crate::cells): either a name such as `eu-1`, or `edge/200` to
    /// pick one of 200 cells based on the node's name. Its [seeds](Self::seeds) may then be in any
    /// cell of the fleet. Default: none.
    pub fn cell(mut self, spec: impl Into<String>) -> Self {
        self.built_in.cell = Some(spec.into());
        self
    }

    /// Sets the fleet of the node's cell. Cells in different fleets never communicate. Default: the
    /// unnamed fleet.
    pub fn fleet(mut self, name: impl Into<String>) -> Self {
        self.built_in.fleet = name.into();
        self
    }

    /// Names the voters in the node's cell. The list may be empty. It matters only the first time
    /// that the node starts in a cell with data from a cluster without cells. If neither this node
    /// nor a listed member was a voter of that cluster, the node forgets the old voters and the
    /// messages that they ordered. The new cell can then have its own voters. Default: the node
    /// keeps both.
    pub fn cell_voters(mut self, names: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.built_in.voters = Some(names.into_iter().map(Into::into).collect());
        self
    }

    /// Lets the node run a voter, and enables [locks](Builder::locks). Pass a `thane_order::Raft`. Every
    /// member can use the same settings: one that they do not name becomes a voter only if it is
    /// [added](crate::voters::Voters::add). The voter stops with the node. Default: none.
    pub fn consensus(mut self, consensus: impl Consensus) -> Self {
        self.built_in.expected_voters = consensus.first_voters().to_vec();
        self.built_in.consensus = Some(Box::new(consensus));
        self.locks(true)
    }

    /// Makes the node a gateway. If a cell has gateways, only they connect to other cells, and they
    /// relay calls for the other members.
    pub fn cell_gateway(mut self, on: bool) -> Self {
        self.built_in.cell_gateway = on;
        self
    }

    /// Lets the node run the store, topics, services and locks without a [gossip key](Builder::key)
    /// or required [identities](Builder::identity). **Any host that reaches the node can then join,
    /// and read and change all data.** A node on loopback or on the test network needs neither.
    /// Default: disabled, so that such a node fails to start.
    pub fn insecure(mut self, on: bool) -> Self {
        self.built_in.is_insecure = on;
        self
    }

    /// Sets where the node persists its topics, its store and its signing key across restarts. In a
    /// `thane_storage::DataDir`, it also remembers its members. Default: in memory, so members that
    /// verify signing keys see each restart as a different member.
    pub fn storage(mut self, storage: impl Storage) -> Self {
        self.built_in.storage = Some(Box::new(storage));
        self
    }
}

/// What remains to be started once the node runs.
pub(super) struct Pending {
    consensus: Option<Box<dyn Consensus>>,
    directory: Option<PathBuf>,
}

impl Pending {
    pub(super) fn start(self, node: &Node) -> Result<(), Error> {
        let Some(consensus) = self.consensus else {
            return Ok(());
        };
        node.expect_voters(consensus.first_voters());
        let closed = consensus.attach(&node.downgrade(), self.directory.as_deref())?;
        if let Ok(mut slot) = node.inner.voter_closed.try_lock() {
            *slot = Some(closed);
        }
        Ok(())
    }
}

impl BuiltIn {
    /// Opens the storage that the voter's settings name, and takes those settings.
    pub(super) fn prepare(&mut self) -> Result<Pending, Error> {
        let consensus = self.consensus.take();
        if let Some(consensus) = consensus.as_ref().filter(|_| self.storage.is_none()) {
            self.storage = consensus.open_storage()?;
        }
        let directory = self.directory().map(Path::to_owned);
        Ok(Pending {
            consensus,
            directory,
        })
    }

    pub(super) fn directory(&self) -> Option<&Path> {
        self.storage.as_ref()?.directory()
    }

    pub(super) fn uses_disk(&self) -> bool {
        self.storage.is_some() || self.identity.mode != Mode::Off
    }

    pub(super) fn configure(&self, config: &mut Config) -> Result<(), StartError> {
        config.topics = self.topics || self.locks;
        if self.calls {
            config.abilities = config.abilities | Capabilities::layer(thane_core::calls::NUMBER);
        }
        config.kv = self.kv;
        config.services = self.services;
        if config.topics || config.kv || config.services || self.calls {
            config.abilities = config.abilities | Capabilities::PACED_STREAMS;
        }
        config.cell = self
            .assign_cell(&config.name)
            .map_err(|wrong| StartError::Config(vec![wrong]))?;
        thane_core::handover::enable(config, self.storage.is_some());
        Ok(())
    }

    /// Fails if any host could join the node, and read what it replicates.
    pub(super) fn ensure_protected(
        &self,
        config: &Config,
        bound: SocketAddr,
    ) -> Result<(), StartError> {
        let has_data = config.kv || config.topics || config.services || config.cell.is_some();
        let replicates = has_data || !self.operator_keys.is_empty();
        let requires_key = !config.keyring.is_empty() && config.verify_incoming;
        let is_protected = requires_key || self.identity.mode == Mode::Required;
        let is_reachable = |addr: &SocketAddr| !addr.ip().to_canonical().is_loopback();
        match [bound, config.advertise].into_iter().find(is_reachable) {
            Some(addr) if replicates && !is_protected && !self.is_insecure => {
                Err(StartError::Unprotected { addr })
            }
            _ => Ok(()),
        }
    }

    fn assign_cell(&self, member: &str) -> Result<Option<Cell>, ConfigError> {
        let wrong = |value, rule| ConfigError {
            field: "cell",
            value,
            rule,
        };
        match &self.cell {
            None if self.fleet.is_empty() && !self.cell_gateway => Ok(None),
            None => Err(wrong(
                "not set".to_owned(),
                "must be set for a fleet or a gateway",
            )),
            Some(spec) => {
                let mut cell = Cell::assign(spec, member)
                    .map_err(|error| wrong(format!("{spec:?}"), error.rule))?;
                cell.fleet.clone_from(&self.fleet);
                cell.is_gateway = self.cell_gateway;
                Ok(Some(cell))
            }
        }
    }
}

impl fmt::Debug for BuiltIn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BuiltIn")
            .field("identity", &self.identity)
            .field("topics", &self.topics)
            .field("calls", &self.calls)
            .field("locks", &self.locks)
            .field("kv", &self.kv)
            .field("services", &self.services)
            .field("cell", &self.cell)
            .field("fleet", &self.fleet)
            .field("cell_gateway", &self.cell_gateway)
            .finish_non_exhaustive()
    }
}
