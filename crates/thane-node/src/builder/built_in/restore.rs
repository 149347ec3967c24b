//! Creates the core with its layers, and restores their persisted state before any other input.

use std::path::Path;

use thane_core::cluster_log::LogCommand;
use thane_core::identity::Mode;
use thane_core::kv::{self, Kv};
use thane_core::operator::{self, Operator, Record};
use thane_core::relocation::{Origin, Plan};
use thane_core::services::{self, Services};
use thane_core::{Capabilities, Config, ConfigError, Input, Seed, Startup, StartupError, Time};

use super::topic_budget;
use crate::access::{Access, OperatorPublicKey};
use crate::driver::AdmissionState;
use crate::error::StartError;
use crate::recorded_node::RecordedNode;
use crate::recorder::Opened;
use crate::secure::Tls;
use crate::storage::{Changes, Storage};
use crate::{Builder, identity, memory};

/// Approximate maximum size of the rows in one restore command.
pub(super) const COMMAND_BYTES: usize = 256 << 10;

/// A core with its persisted state, and the views of its built-in layers.
pub(in crate::builder) struct Restored {
    pub(super) core: RecordedNode,
    /// The node's own store, the store that all cells share, and the system store.
    pub(super) stores: [kv::View; 3],
    pub(super) services: services::View,
    pub(super) tests_ports: bool,
    pub(super) operator: Option<operator::View>,
    pub(super) storage: Option<Box<dyn Storage>>,
    pub(super) identity: Option<(AdmissionState, Tls)>,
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
        let has_operator = !settings.operator_keys.is_empty();
        // Decided only now, because `Builder::configure` can turn layers on too.
        let has_replicas =
            config.kv || config.topics || config.services || config.cell.is_some() || has_operator;
        if !has_replicas && settings.storage.is_none() {
            thane_core::handover::disable(&mut config);
        }
        let store = Kv::default();
        let shared = Kv::shared();
        let system = Kv::system();
        let stores = [&store, &shared, &system].map(Kv::view);
        let directory = Services::default();
        let records = has_operator.then(Operator::default);
        let services = directory.view();
        let operator = records.as_ref().map(Operator::view);
        if config.kv {
            layers.push(Box::new(store));
        }
        if config.cell.is_some() {
            layers.push(Box::new(shared));
        }
        if config.services {
            layers.push(Box::new(directory));
            layers.push(Box::new(system));
        }
        if let Some(records) = records {
            layers.push(Box::new(records));
            config.abilities = config.abilities | Capabilities::layer(operator::NUMBER);
        }

        let key_seed = self
            .host
            .random()
            .map_err(|_unavailable| StartError::NoRandomness)?;
        let mut startup = Startup::new(&config, Time::ZERO, self.host.unix_ms(), key_seed);
        let mut budget_after_restore = None;
        startup.topic_memory = settings.topic_memory;
        if config.topics
            && settings.topic_memory.is_none()
            && let Some(limit) = memory::limit(Path::new("/"))
        {
            if let Some(storage) = &mut settings.storage
                && topic_budget::can_load_all(&mut **storage, limit).map_err(unreadable)?
            {
                budget_after_restore = Some(limit / 4);
            } else {
                startup.topic_memory = Some(limit / 4);
            }
        }
        startup.join_timeout = self.join_timeout;
        startup.skips_earlier_events = self.skips_earlier_events;
        startup.operator_keys =
            Access::checked_keys(&settings.operator_keys).map_err(|_too_many| {
                StartError::Config(vec![ConfigError {
                    field: "operator_keys",
                    value: format!("{} keys", settings.operator_keys.len()),
                    rule: "must have at most 16 keys",
                }])
            })?;
        let mut core = RecordedNode::new(self.host, config, seed, layers, recording)?;
        if !settings.expected_voters.is_empty() {
            let voters = LogCommand::ExpectVoters(settings.expected_voters);
            core.handle(Time::ZERO, Input::Log(voters));
        }
        let mut storage = settings.storage;
        let name = &core.config().name;
        let identity = load_identity(&mut startup, &settings.identity, name, storage.as_mut())?;

        let started = startup.run(
            |layer, from| match &mut storage {
                Some(storage) => storage.rows_from(layer, from, COMMAND_BYTES).map(Some),
                None => Ok(None),
            },
            |input| core.handle(Time::ZERO, input),
        );
        started.map_err(|error| match error {
            StartupError::Identity(error) => StartError::Identity {
                problem: error.to_string(),
            },
            error => unreadable(error.to_string()),
        })?;
        if let Some((budget, storage)) = budget_after_restore.zip(storage.as_mut()) {
            let stored = core.topic_pressure(Time::ZERO).unwrap_or_default();
            let bytes = topic_budget::raised(&mut **storage, budget, stored.memory_bytes)
                .map_err(unreadable)?;
            core.handle(Time::ZERO, Input::LimitTopicMemory { bytes });
        }
        Ok(Restored {
            core,
            stores,
            services,
            tests_ports: !settings.skips_port_tests,
            operator,
            storage,
            identity,
        })
    }
}

fn unreadable(problem: String) -> StartError {
    StartError::Storage { problem }
}

/// Adds the member's identity to the startup, unless identities are off.
fn load_identity(
    startup: &mut Startup,
    settings: &identity::Settings,
    name: &str,
    storage: Option<&mut Box<dyn Storage>>,
) -> Result<Option<(AdmissionState, Tls)>, StartError> {
    let mode = settings.mode;
    let failed = |problem| StartError::Identity { problem };
    if mode == Mode::Off {
        return Ok(None);
    }
    if startup.operator_keys.is_empty() {
        return Err(failed(
            "identities require at least one operator key".to_owned(),
        ));
    }
    let trusted = startup.operator_keys.iter().copied().map(OperatorPublicKey);
    let records = || {
        let rows = storage.map_or(Ok(Vec::new()), |storage| storage.rows(operator::NUMBER));
        let rows = rows.map_err(unreadable)?;
        let records = rows.iter().filter_map(|(_, row)| Record::decode(row).ok());
        Ok(records.collect())
    };
    let identity = settings.load(name, &trusted.collect::<Vec<_>>(), records)?;
    let tls = Tls::new(identity.seed()).map_err(|error| failed(error.to_string()))?;
    let admission = AdmissionState::new(identity.credential().clone(), mode);
    startup.identity = Some((identity, mode));
    Ok(Some((admission, tls)))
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
