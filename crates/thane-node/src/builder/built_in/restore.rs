//! Creates the core with its layers, and restores their persisted state before any other input.

use thane_core::identity::{IdentityInput, Mode};
use thane_core::kv::command::KvCommand;
use thane_core::kv::{self, Kv};
use thane_core::operator::command::OperatorCommand;
use thane_core::operator::{self, Operator};
use thane_core::relocation::{Origin, Plan};
use thane_core::services::command::ServicesCommand;
use thane_core::services::{self, Services};
use thane_core::topics::command::TopicCommand;
use thane_core::{Answer, Capabilities, Config, ConfigError, Input, Seed, Time, calls, topics};

use crate::access::{Access, OperatorPublicKey};
use crate::driver::Admission;
use crate::error::StartError;
use crate::recorded_node::RecordedNode;
use crate::recorder::Opened;
use crate::secure::Tls;
use crate::storage::{Changes, Row, Storage};
use crate::{Builder, identity};

/// Approximate maximum size of the rows in one restore command.
const COMMAND_BYTES: usize = 256 << 10;

/// A core with its persisted state, and the views of its built-in layers.
pub(in crate::builder) struct Restored {
    pub(super) core: RecordedNode,
    /// The node's own store, the store that all cells share, and the system store.
    pub(super) stores: [kv::View; 3],
    pub(super) services: services::View,
    pub(super) operator: Option<operator::View>,
    pub(super) storage: Option<Box<dyn Storage>>,
    pub(super) identity: Option<(Admission, Tls)>,
}

impl Builder {
    pub(in crate::builder) fn restore(
        self,
        mut config: Config,
        seed: Seed,
        recording: Option<Opened>,
    ) -> Result<Restored, StartError> {
        let mut settings = self.built_in;
        let mut layers = self.layers;
        if let Some(storage) = &mut settings.storage {
            claim_for_cell(&mut **storage, &config, settings.voters.as_deref())?;
        }
        let has_topics = config.topics;
        let has_kv = config.kv;
        let has_services = config.services;
        let has_cell = config.cell.is_some();
        let has_operator = !settings.operator_keys.is_empty();
        let store = Kv::default();
        let shared = Kv::shared();
        let system = Kv::system();
        let stores = [&store, &shared, &system].map(Kv::view);
        let directory = Services::default();
        let records = has_operator.then(Operator::default);
        let services = directory.view();
        let operator = records.as_ref().map(Operator::view);
        if has_kv {
            layers.push(Box::new(store));
        }
        if has_cell {
            layers.push(Box::new(shared));
        }
        if has_services {
            layers.push(Box::new(directory));
            layers.push(Box::new(system));
            config.abilities = config.abilities | Capabilities::layer(kv::SYSTEM_NUMBER);
        }
        if let Some(records) = records {
            layers.push(Box::new(records));
            config.abilities = config.abilities | Capabilities::layer(operator::NUMBER);
        }
        let epoch = self.host.unix_ms();
        let mut core = RecordedNode::new(self.host, config, seed, layers, recording)?;
        if self.has_typed_errors {
            core.use_typed_errors();
        }
        let mut loader = Loader {
            core,
            storage: settings.storage,
            epoch,
        };
        if has_topics {
            loader.load_topics()?;
        }
        if has_kv {
            loader.load_store(kv::NUMBER)?;
        }
        if has_services {
            loader.load_services()?;
        }
        if has_cell {
            loader.load_store(kv::SHARED_NUMBER)?;
        }
        if has_operator {
            loader.load_operator_records(&settings.operator_keys)?;
        }
        let Loader {
            mut core, storage, ..
        } = loader;
        let identity = begin_identity(&mut core, &settings.identity, has_operator)?;
        let replicas = [
            (has_kv, kv::NUMBER),
            (has_cell, kv::SHARED_NUMBER),
            (has_services, services::NUMBER),
            (has_operator, operator::NUMBER),
            (has_topics, topics::NUMBER),
        ];
        let replica = replicas
            .into_iter()
            .find_map(|(is_on, layer)| is_on.then_some(layer));
        if let (Some(layer), Some(timeout)) = (replica, self.join_timeout) {
            apply(
                &mut core,
                Input::Layer {
                    layer,
                    command: kv::expect_join(timeout),
                },
            )?;
        }
        Ok(Restored {
            core,
            stores,
            services,
            operator,
            storage,
            identity,
        })
    }
}

/// Starts the built-in layers, and passes them their persisted rows.
struct Loader {
    core: RecordedNode,
    storage: Option<Box<dyn Storage>>,
    /// The start of this run, in milliseconds since 1970.
    epoch: u64,
}

impl Loader {
    fn load_topics(&mut self) -> Result<(), StartError> {
        use TopicCommand::{Begin, Keep, Key, Restore};
        let epoch = self.epoch;
        let command = calls::DEFER_TO_VOTERS.into();
        apply(
            &mut self.core,
            Input::Layer {
                layer: calls::NUMBER,
                command,
            },
        )?;
        let command = topics::TRACK_FRESHNESS.into();
        apply(
            &mut self.core,
            Input::Layer {
                layer: topics::NUMBER,
                command,
            },
        )?;
        self.load(
            topics::NUMBER,
            Input::Topics,
            Begin { epoch },
            |rows| Restore { rows },
            Keep,
        )?;
        let seed = self
            .core
            .host
            .random()
            .map_err(|_unavailable| StartError::NoRandomness)?;
        apply(
            &mut self.core,
            Input::Topics(Key {
                seed,
                made: epoch,
                renews: false,
            }),
        )
    }

    fn load_store(&mut self, layer: u8) -> Result<(), StartError> {
        use KvCommand::{Begin, Keep, Restore};
        let input = |command: KvCommand| match layer {
            kv::NUMBER => Input::Kv(command),
            _ => Input::Layer {
                layer,
                command: command.encode(),
            },
        };
        self.load(
            layer,
            input,
            Begin { epoch: self.epoch },
            |rows| Restore { rows },
            Keep,
        )
    }

    fn load_services(&mut self) -> Result<(), StartError> {
        use ServicesCommand::{Begin, Keep, Restore};
        let epoch = self.epoch;
        self.load(
            services::NUMBER,
            Input::Services,
            Begin { epoch },
            |rows| Restore { rows },
            Keep,
        )?;
        self.load_store(kv::SYSTEM_NUMBER)
    }

    fn load_operator_records(&mut self, keys: &[OperatorPublicKey]) -> Result<(), StartError> {
        use OperatorCommand::{Keep, Restore};
        let trust = Access::trust_command(keys).map_err(|_too_many| {
            let value = format!("{} keys", keys.len());
            let rule = "must have at most 16 keys";
            StartError::Config(vec![ConfigError {
                field: "operator_keys",
                value,
                rule,
            }])
        })?;
        let layer = operator::NUMBER;
        let input = |command: OperatorCommand| Input::Layer {
            layer,
            command: command.encode(),
        };
        self.load(layer, input, trust, |rows| Restore { rows }, Keep)
    }

    /// Sends a layer its `begin` command. With storage, then sends all its rows in batches, and
    /// finally `keep`, which makes the layer persist its changes.
    fn load<Command>(
        &mut self,
        layer: u8,
        input: impl Fn(Command) -> Input,
        begin: Command,
        restore: fn(Vec<Row>) -> Command,
        keep: Command,
    ) -> Result<(), StartError> {
        let mut send = |command| apply(&mut self.core, input(command));
        send(begin)?;
        let Some(storage) = &mut self.storage else {
            return Ok(());
        };
        let mut from = Vec::new();
        loop {
            let rows = storage
                .rows_from(layer, &from, COMMAND_BYTES)
                .map_err(unreadable)?;
            let Some((last, _)) = rows.last() else {
                return send(keep);
            };
            from = [&last[..], &[0]].concat();
            send(restore(rows))?;
        }
    }
}

fn apply(core: &mut RecordedNode, command: Input) -> Result<(), StartError> {
    match core.handle(Time::ZERO, command) {
        Answer::Topics(Err(refused))
        | Answer::Kv(Err(refused))
        | Answer::Services(Err(refused))
        | Answer::Layer(Err(refused)) => Err(unreadable(refused.to_string())),
        _ => Ok(()),
    }
}

fn unreadable(problem: String) -> StartError {
    StartError::Storage { problem }
}

/// Gives the core the member's identity, unless identities are off.
fn begin_identity(
    core: &mut RecordedNode,
    settings: &identity::Settings,
    has_operator_keys: bool,
) -> Result<Option<(Admission, Tls)>, StartError> {
    let mode = settings.mode;
    let failed = |problem| StartError::Identity { problem };
    if mode == Mode::Off {
        return Ok(None);
    }
    if !has_operator_keys {
        return Err(failed(
            "identities require at least one operator key".to_owned(),
        ));
    }
    let identity = settings.load(&core.config().name)?;
    let tls = Tls::new(identity.seed()).map_err(|error| failed(error.to_string()))?;
    let admission = Admission::new(identity.credential().clone(), mode);
    match core.handle(
        Time::ZERO,
        Input::Identity(IdentityInput::Start { identity, mode }),
    ) {
        Answer::Identity(Err(error)) => Err(failed(error.to_string())),
        _ => Ok(Some((admission, tls))),
    }
}

/// Records the storage's fleet and cell, and sets aside the data that must not enter that cell.
fn claim_for_cell(
    storage: &mut dyn Storage,
    config: &Config,
    voters: Option<&[String]>,
) -> Result<(), StartError> {
    let Plan {
        set_aside, changes, ..
    } = Plan::new(config, voters, |layer| storage.rows(layer)).map_err(unreadable)?;
    let changes: Vec<_> = changes
        .into_iter()
        .map(|(layer, changes)| Changes::new(layer, changes))
        .collect();
    let Some(origin) = set_aside else {
        if !changes.is_empty() {
            // A member must start even on a full disk, which the store reports. The next start
            // retries this write.
            _ = storage.write(&changes);
        }
        return Ok(());
    };
    let what = match &origin {
        Origin::Cell(name) => format!("the store, topics and external services of cell {name}"),
        Origin::FormerVoters => {
            "the totally ordered messages of the undivided cluster's voters".to_owned()
        }
        _ => "the store, topics and external services of another cell".to_owned(),
    };
    let cell = config.cell.as_ref().map_or("", |cell| &cell.name);
    let copy = storage
        .set_aside(origin.label())
        .and_then(|copy| storage.write(&changes).map(|()| copy));
    let copy = copy.map_err(|problem| {
        unreadable(format!(
            "it contains {what}, which must be set aside before this member starts in cell {cell}, \
             but {problem}; use a new data directory, or the previous cell setting"
        ))
    })?;
    tracing::warn!(target: "thane::serf", kind = "cell_data_set_aside", "this member is now in cell {cell}; {what} were set aside in {copy}");
    Ok(())
}
