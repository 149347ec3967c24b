//! Storage for the state that a node persists across restarts.
//!
//! The `thane-storage` crate provides a directory-backed implementation. An application that already has a database can
//! use that instead. A node needs only ordered rows of bytes, and atomic batches of changes.

use std::sync::Arc;

use bytes::Bytes;
use thane_core::identity::{IdentityInput, Mode};
use thane_core::kv::command::KvCommand;
use thane_core::kv::{self, Kv, View};
pub use thane_core::layer::rows::Change;
use thane_core::layer::rows::changes;
use thane_core::operator::command::OperatorCommand;
use thane_core::operator::{self, Operator};
use thane_core::relocation::{Origin, Plan};
use thane_core::services::command::ServicesCommand;
use thane_core::services::{self, Services};
use thane_core::topics::command::TopicCommand;
use thane_core::{Answer, Capabilities, Config, ConfigError, Input, Seed, Time, calls, topics};

use crate::access::{Access, OperatorPublicKey};
use crate::error::StartError;
use crate::identity::{self, Own};
use crate::layer::{Keep, Layers, Record};
use crate::recorded_node::RecordedNode;
use crate::recorder::Opened;
use crate::secure::Tls;

/// A key and a value.
pub type Row = (Bytes, Bytes);

/// Changes to the rows of one layer.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Changes {
    /// The number of the layer. Each layer has a separate set of rows.
    pub layer: u8,
    /// The changes, in the order in which to apply them.
    pub changes: Vec<Change>,
}

impl Changes {
    /// Creates a set of changes for this layer.
    pub fn new(layer: u8, changes: Vec<Change>) -> Self {
        Self { layer, changes }
    }
}

/// Durable, ordered rows of bytes; see [`Builder::storage`](crate::Builder::storage). The methods may block on disk
/// I/O.
pub trait Storage: Send + 'static {
    /// Returns all rows of a layer, sorted bytewise by key.
    ///
    /// # Errors
    /// A human-readable reason. The node then fails to start.
    fn rows(&mut self, layer: u8) -> Result<Vec<Row>, String>;

    /// Returns a layer's rows in the same order, starting at the key `from`: about `bytes` bytes of rows, or a single
    /// larger row. An empty result means that there are no more. The default implementation reads all rows on every
    /// call, so a large storage should override it.
    ///
    /// # Errors
    /// See [`Storage::rows`].
    fn rows_from(&mut self, layer: u8, from: &[u8], bytes: usize) -> Result<Vec<Row>, String> {
        let rows = self.rows(layer)?.into_iter().skip_while(|(key, _): &Row| key[..] < *from);
        Ok(up_to(rows, bytes))
    }

    /// Applies all these changes atomically and syncs them to disk.
    ///
    /// # Errors
    /// A human-readable reason. The node keeps running and retries later.
    fn write(&mut self, changes: &[Changes]) -> Result<(), String>;

    /// Saves a durable copy of all rows, and returns where it is. A node calls this when it starts in a different
    /// [cell](crate::cells), before it deletes the rows of the previous one. `label` names the origin of the data.
    ///
    /// # Errors
    /// A human-readable reason. The node then fails to start. The default implementation always fails.
    fn set_aside(&mut self, _label: &str) -> Result<String, String> {
        Err("this storage cannot make a copy of its rows".to_owned())
    }
}

/// Collects rows up to and including the first that takes their total size over `bytes`.
pub fn up_to(rows: impl Iterator<Item = Row>, bytes: usize) -> Vec<Row> {
    let mut left: Option<usize> = Some(bytes);
    let is_in = |(key, value): &Row| {
        let has_room: bool = left.is_some();
        left = left.and_then(|left: usize| left.checked_sub(key.len() + value.len()));
        has_room
    };
    rows.take_while(is_in).collect()
}

/// Approximate maximum size of the rows in one restore command.
const COMMAND_BYTES: usize = 1 << 20;

/// A core with its persisted state restored, and the other parts that the driver needs.
pub(crate) struct Begun {
    pub(crate) core: RecordedNode,
    pub(crate) view: View,
    /// A view of the store that all cells share.
    pub(crate) shared: View,
    pub(crate) system: View,
    pub(crate) services: services::View,
    pub(crate) operator: Option<operator::View>,
    /// The application's store for the records of its layers.
    pub(crate) keep: Option<Keep>,
    pub(crate) storage: Option<Box<dyn Storage>>,
    pub(crate) identity: Option<(Arc<Own>, Tls)>,
}

/// Creates the core, and restores its layers' persisted state before any other input.
pub(crate) fn begin(
    mut config: Config,
    seed: Seed,
    mut layers: Layers,
    recording: Option<Opened>,
) -> Result<Begun, StartError> {
    if let Some(storage) = &mut layers.storage {
        claim_for_cell(&mut **storage, &config, layers.voters.as_deref())
            .map_err(|problem| StartError::Storage { problem })?;
    }
    let (has_topics, has_kv, has_services) = (config.topics, config.kv, config.services);
    let kv: Kv = Kv::default();
    let view: View = kv.view();
    if has_kv {
        layers.all.push(Box::new(kv));
    }
    let (has_cell, shared_store) = (config.cell.is_some(), Kv::shared());
    let shared = shared_store.view();
    if has_cell {
        layers.all.push(Box::new(shared_store));
    }
    let services = Services::default();
    let directory = services.view();
    let system_store = Kv::system();
    let system = system_store.view();
    if has_services {
        layers.all.push(Box::new(services));
        layers.all.push(Box::new(system_store));
        config.abilities = config.abilities | Capabilities::layer(kv::SYSTEM_NUMBER);
    }
    let operator = (!layers.operator_keys.is_empty()).then(|| {
        let records = Operator::default();
        let view = records.view();
        layers.all.push(Box::new(records));
        config.abilities = config.abilities | Capabilities::layer(operator::NUMBER);
        view
    });
    let mut core: RecordedNode = RecordedNode::new(config, seed, layers.all, recording)?;
    if layers.has_typed_errors {
        core.use_typed_errors();
    }
    let mut storage: Option<Box<dyn Storage>> = layers.storage;
    let now: u64 = crate::topics::now();
    if has_topics {
        tell(&mut core, Input::Layer { layer: calls::NUMBER, command: calls::DEFER_TO_VOTERS.into() })?;
        let mut tell = |command| tell(&mut core, Input::Topics(command));
        tell(TopicCommand::Begin { epoch: now })?;
        if let Some(storage) = &mut storage {
            restore(&mut **storage, topics::NUMBER, |rows| tell(TopicCommand::Restore { rows }))?;
            tell(TopicCommand::Keep)?;
        }
        let mut seed = [0; 32];
        getrandom::fill(&mut seed).map_err(|_error| StartError::NoRandomness)?;
        tell(TopicCommand::Key { seed, made: now, renews: false })?;
    }
    if has_kv {
        let mut tell = |command| tell(&mut core, Input::Kv(command));
        tell(KvCommand::Begin { epoch: now })?;
        if let Some(storage) = &mut storage {
            restore(&mut **storage, kv::NUMBER, |rows| tell(KvCommand::Restore { rows }))?;
            tell(KvCommand::Keep)?;
        }
    }
    if has_services {
        let mut tell = |command| tell(&mut core, Input::Services(command));
        tell(ServicesCommand::Begin { epoch: now })?;
        if let Some(storage) = &mut storage {
            restore(&mut **storage, services::NUMBER, |rows| tell(ServicesCommand::Restore { rows }))?;
            tell(ServicesCommand::Keep)?;
        }
        begin_store(&mut core, kv::SYSTEM_NUMBER, now, &mut storage)?;
    }
    if has_cell {
        begin_store(&mut core, kv::SHARED_NUMBER, now, &mut storage)?;
    }
    if operator.is_some() {
        begin_operator_records(&mut core, &layers.operator_keys, &mut storage)?;
    }
    let identity = begin_identity(&mut core, &layers.identity, operator.is_some())?;
    let replicas = [
        (has_kv, kv::NUMBER),
        (has_cell, kv::SHARED_NUMBER),
        (has_services, services::NUMBER),
        (operator.is_some(), operator::NUMBER),
    ];
    let replica = replicas.into_iter().find_map(|(is_on, layer)| is_on.then_some(layer));
    if let (Some(layer), Some(patience)) = (replica, layers.join_patience) {
        tell(&mut core, Input::Layer { layer, command: kv::expect_join(patience) })?;
    }
    Ok(Begun {
        core,
        view,
        shared,
        system,
        services: directory,
        operator,
        keep: layers.keep,
        storage,
        identity,
    })
}

/// Starts the shared store or the system store, and restores its persisted rows.
fn begin_store(
    core: &mut RecordedNode,
    layer: u8,
    epoch: u64,
    storage: &mut Option<Box<dyn Storage>>,
) -> Result<(), StartError> {
    let mut tell = |command: KvCommand| tell(core, Input::Layer { layer, command: command.encode() });
    tell(KvCommand::Begin { epoch })?;
    if let Some(storage) = storage {
        restore(&mut **storage, layer, |rows| tell(KvCommand::Restore { rows }))?;
        tell(KvCommand::Keep)?;
    }
    Ok(())
}

/// Gives the operator records their trusted keys, and restores their persisted rows.
fn begin_operator_records(
    core: &mut RecordedNode,
    keys: &[OperatorPublicKey],
    storage: &mut Option<Box<dyn Storage>>,
) -> Result<(), StartError> {
    let layer = operator::NUMBER;
    let mut tell = |command: OperatorCommand| tell(core, Input::Layer { layer, command: command.encode() });
    tell(Access::trust_command(keys).map_err(|_too_many| {
        let value = format!("{} keys", keys.len());
        StartError::Config(vec![ConfigError {
            field: "operator_keys",
            value,
            rule: "must have at most 16 keys",
        }])
    })?)?;
    if let Some(storage) = storage {
        restore(&mut **storage, layer, |rows| tell(OperatorCommand::Restore { rows }))?;
        tell(OperatorCommand::Keep)?;
    }
    Ok(())
}

/// Gives the core the member's identity, unless identities are off.
fn begin_identity(
    core: &mut RecordedNode,
    settings: &identity::Settings,
    has_operator_keys: bool,
) -> Result<Option<(Arc<Own>, Tls)>, StartError> {
    let (mode, failed) = (settings.mode, |problem| StartError::Identity { problem });
    if mode == Mode::Off {
        return Ok(None);
    }
    if !has_operator_keys {
        return Err(failed("identities require at least one operator key".to_owned()));
    }
    let identity = settings.load(&core.config().name)?;
    let tls = Tls::new(identity.seed()).map_err(|error| failed(error.to_string()))?;
    let own = Own::new(identity.credential().clone(), mode);
    match core.handle(Time::ZERO, Input::Identity(IdentityInput::Start { identity, mode })) {
        Answer::Identity(Err(error)) => Err(failed(error.to_string())),
        _ => Ok(Some((Arc::new(own), tls))),
    }
}

/// Records the storage's fleet and cell, and sets aside the data that must not enter that cell.
fn claim_for_cell(
    storage: &mut dyn Storage,
    config: &Config,
    voters: Option<&[String]>,
) -> Result<(), String> {
    let Plan { set_aside, changes, .. } = Plan::new(config, voters, |layer| storage.rows(layer))?;
    let changes: Vec<_> = changes.into_iter().map(|(layer, changes)| Changes::new(layer, changes)).collect();
    let Some(origin) = set_aside else {
        if !changes.is_empty() {
            // A member must start even on a full disk, which the store reports. The next start retries this write.
            _ = storage.write(&changes);
        }
        return Ok(());
    };
    let what = match &origin {
        Origin::Cell(name) => format!("the store, topics and external services of cell {name}"),
        Origin::FormerVoters => "the totally ordered messages of the undivided cluster's voters".to_owned(),
        _ => "the store, topics and external services of another cell".to_owned(),
    };
    let cell = config.cell.as_ref().map_or("", |cell| &cell.name);
    let copy = storage.set_aside(origin.label()).and_then(|copy| storage.write(&changes).map(|()| copy));
    let copy = copy.map_err(|problem| {
        format!(
            "it contains {what}, which must be set aside before this member starts in cell {cell}, but {problem}; \
             use a new data directory, or the previous cell setting"
        )
    })?;
    tracing::warn!(target: "thane::serf", kind = "cell_data_set_aside", "this member is now in cell {cell}; {what} were set aside in {copy}");
    Ok(())
}

fn tell(core: &mut RecordedNode, command: Input) -> Result<(), StartError> {
    match core.handle(Time::ZERO, command) {
        Answer::Topics(Err(refused))
        | Answer::Kv(Err(refused))
        | Answer::Services(Err(refused))
        | Answer::Layer(Err(refused)) => Err(StartError::Storage { problem: refused.to_string() }),
        _ => Ok(()),
    }
}

/// Passes all rows of a layer to `take`, in batches.
fn restore(
    storage: &mut dyn Storage,
    layer: u8,
    mut take: impl FnMut(Vec<Row>) -> Result<(), StartError>,
) -> Result<(), StartError> {
    let mut from: Vec<u8> = Vec::new();
    loop {
        let rows: Vec<Row> = storage
            .rows_from(layer, &from, COMMAND_BYTES)
            .map_err(|problem| StartError::Storage { problem })?;
        let Some((last, _)) = rows.last() else { return Ok(()) };
        from = [&last[..], &[0]].concat();
        take(rows)?;
    }
}

/// Writes the records of Thane's own layers to the storage.
pub(crate) fn write(storage: &mut dyn Storage, records: &[Record]) -> Result<(), String> {
    let read = |record: &Record| {
        let changes: Vec<Change> = changes(&record.bytes).map_err(|error| error.to_string())?;
        Ok(Changes { layer: record.layer, changes })
    };
    storage.write(&records.iter().map(read).collect::<Result<Vec<Changes>, String>>()?)
}
