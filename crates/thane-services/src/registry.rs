//! The registry of this member's services and checks.

mod aliases;
mod counters;
mod crashes;
mod draft;
mod entry;
pub(crate) mod expiry;
mod external;
mod failures;
mod heirs;
mod maintenance;
mod needs;
mod outputs;
mod ownership;
mod reload;
mod stored;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, SystemTime};

use thane::kv::WriteError;
use thane::services::{Check, Health, Record, RecordId, Service, Write};
use thane::sync::lock;
use thane::task::boxed;
use thane::{CollectExt, SortExt};
use thiserror::Error;
use tokio::sync::{Notify, OwnedMutexGuard, watch};
use tokio::task::AbortHandle;
use tokio::time::timeout;

use self::aliases::Aliases;
pub use self::counters::Counters;
use self::counters::Tally;
use self::draft::{Changes, Draft, Timers, validate_addresses};
pub(crate) use self::entry::Defined;
use self::entry::Entry;
pub use self::external::{External, ExternalCheck, ExternalPart};
pub use self::failures::FailureMark;
use self::failures::Failures;
use self::outputs::Outputs;
pub use self::ownership::{Attachment, Claim, Owner};
use crate::checks::{CheckTls, Schedule, driver, shortened};
use crate::definition::{CheckDefinition, Probe, ServiceDefinition};

/// Maximum time for a change to reach the node's memory. This takes microseconds unless the process
/// is starved of CPU.
const MEMORY_MAX: Duration = Duration::from_millis(500);

/// The origin of a registration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Source {
    /// A client, over HTTP or RPC. The registration stays until it is deregistered.
    Program,
    /// A definition file. The registration is removed when the file no longer contains it.
    File,
}

/// How to treat the checks from an earlier registration of the service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExistingChecks {
    /// Existing checks are kept, unless the new registration has a check with the same ID.
    Keep,
    /// Existing checks are removed.
    Replace,
}

/// The reason that a registration or status update failed. Nothing was changed, unless the error
/// says otherwise.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum RegistryError {
    /// There is no such service on this member.
    #[error(
        "Unknown service ID {0:?}. Ensure that the service ID is passed, not the service name."
    )]
    UnknownService(String),
    /// There is no such check on this member.
    #[error("Unknown check ID {0:?}. Ensure that the check ID is passed, not the check name.")]
    UnknownCheck(String),
    /// Clients can only report the status of TTL checks.
    #[error(
        "the check {0:?} has no TTL: this agent determines its status, so clients cannot set it"
    )]
    NotReported(String),
    /// A client tried to register a script check. Allowing that would let any API client run
    /// arbitrary commands.
    #[error(
        "the check {0:?} runs a command: define it in a file in the configuration directory of \
         this agent"
    )]
    ScriptFromProgram(String),
    /// Other members may not change the tags of this service.
    #[error(
        "the service {0:?} does not allow tag changes through the catalog: register it with \
         EnableTagOverride"
    )]
    TagsAreFixed(String),
    /// The definition is invalid.
    #[error("{0}")]
    Invalid(String),
    /// A previous run persisted data that this release cannot read.
    #[error(
        "cannot read the persisted state of the service {service:?}: {reason}; run the Thane \
         version that wrote it"
    )]
    Unreadable {
        /// The ID of the service, or empty for the node's checks.
        service: String,
        /// A description of the problem.
        reason: String,
    },
    /// With [`WriteError::NotKept`], the change is applied and replicated, but would not survive a
    /// restart yet. The registry retries until it is persisted. With any other error, nothing was
    /// changed.
    #[error(transparent)]
    NotWritten(#[from] WriteError),
}

impl From<RegistryError> for thane::Error {
    fn from(error: RegistryError) -> Self {
        let message = error.to_string();
        match error {
            RegistryError::UnknownService(_) | RegistryError::UnknownCheck(_) => {
                Self::not_found(message)
            }
            RegistryError::NotReported(_) | RegistryError::Invalid(_) => Self::invalid(message),
            RegistryError::ScriptFromProgram(_) | RegistryError::TagsAreFixed(_) => {
                Self::denied(message)
            }
            RegistryError::Unreadable { .. } => Self::internal(message),
            RegistryError::NotWritten(error) => error.into(),
        }
    }
}

/// A check of this member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OwnCheck {
    /// The check with its current output.
    pub check: Check,
    /// The service that it belongs to, or `None` for a node check.
    pub service: Option<Arc<Service>>,
}

/// This member's services and checks. Clones are cheap. The checks run until the last clone is
/// dropped or the node stops.
#[derive(Debug, Clone)]
pub struct Registry(Arc<Running>);

#[derive(Debug)]
struct Running {
    shared: Arc<Shared>,
    driver: AbortHandle,
    external: AbortHandle,
}

impl Drop for Running {
    fn drop(&mut self) {
        self.driver.abort();
        self.external.abort();
    }
}

/// The state shared by the handles and the check driver.
#[derive(Debug)]
pub(crate) struct Shared {
    node: thane::Node,
    /// Held while a change is drafted and applied, so that records are written in the order of the
    /// changes.
    changing: Arc<tokio::sync::Mutex<()>>,
    state: Mutex<State>,
    /// Changes only while a change is drafted, so that heartbeats and exits have one order.
    heirs: Mutex<heirs::Heirs<Arc<ServiceDefinition>>>,
    /// Wakes the driver when the schedule has changed.
    pub(crate) rescheduled: Notify,
    /// Whether a client has registered anything.
    has_programs: watch::Sender<bool>,
    /// The number of changes that have been applied.
    applied: watch::Sender<u64>,
}

/// Everything that is registered. Only an applied [`Draft`] changes `entries` and `checks`.
#[derive(Debug, Default)]
pub(crate) struct State {
    /// The node itself and its services.
    entries: BTreeMap<RecordId, Arc<Entry>>,
    /// The service of each check of this node; an empty ID is the node itself.
    checks: BTreeMap<String, String>,
    aliases: Aliases,
    /// The registrations whose processes have an open connection.
    attached: Vec<(Owner, Arc<ServiceDefinition>)>,
    /// Entries whose last write or latest output has not reached the disk.
    pub(crate) behind: BTreeSet<RecordId>,
    /// Entries with a TTL check whose new expiry has not been written.
    pub(crate) renewed: BTreeSet<RecordId>,
    pub(crate) schedule: Schedule,
    failures: Failures,
    pub(crate) probes_not_run: Tally,
    outputs_cut: Tally,
}

/// The record of the node itself.
fn own_node() -> RecordId {
    RecordId::default()
}

/// Whether a record of this member belongs to the registry. External nodes and the agent's own API
/// do not.
fn is_registered(write: &Write) -> bool {
    write.id.node.is_empty()
        && !matches!(&write.record, Some(Record::Service(service)) if service.is_agent_api())
}

impl Registry {
    /// Starts a node's registry and restores the registrations of the previous run. Each check
    /// resumes with its last status, and runs within a second. A TTL continues to run while the
    /// process is down, but gets a grace of up to 5 s after less than 30 s.
    ///
    /// Call [`Registry::load`] afterward, even if there are no definition files,
    /// to remove services whose files are gone.
    ///
    /// # Errors
    /// If this release cannot read the persisted registrations.
    pub async fn start(node: &thane::Node) -> Result<Self, RegistryError> {
        Self::start_with(node, CheckTls::default()).await
    }

    /// Like [`Registry::start`], but with certificates for checks.
    ///
    /// # Errors
    /// The same as for [`Registry::start`].
    pub async fn start_with(node: &thane::Node, tls: CheckTls) -> Result<Self, RegistryError> {
        let shared = Arc::new(Shared {
            node: node.clone(),
            changing: Arc::default(),
            state: Mutex::default(),
            heirs: Mutex::default(),
            rescheduled: Notify::new(),
            has_programs: watch::Sender::new(false),
            applied: watch::Sender::new(0),
        });
        let mut restored = BTreeMap::new();
        let own = node.services().own();
        let was_briefly_down = own.iter().any(stored::is_recent);
        for write in own.into_iter().filter(is_registered) {
            let id = write.id.clone();
            if let Some(mut entry) = Entry::restore(write)? {
                let has_grace = was_briefly_down && entry.grant_grace(SystemTime::now());
                // Earlier releases did not save expiries.
                if entry.start_ttls(SystemTime::now()) || has_grace {
                    shared.state().renewed.insert(id.clone());
                }
                // An earlier release may have accepted an invalid address. Refusing to start would
                // take down every other service too.
                if let Some(Err(invalid)) =
                    entry.service().map(|service| validate_addresses(service))
                {
                    tracing::warn!(target: "thane::services", "restored a registration that is no longer valid: {invalid}");
                }
                restored.insert(id, Some(entry));
            }
        }
        let order = shared.changing.lock().await;
        shared.apply(restored, Timers::default());
        drop(order);
        shared.expire_overdue().await;
        let external = external::start(node.services().external()).await;
        let driver = tokio::spawn(boxed(driver::run(Arc::clone(&shared), tls))).abort_handle();
        Ok(Self(Arc::new(Running {
            shared,
            driver,
            external,
        })))
    }

    /// All services of this member with their checks, ordered by ID.
    pub fn services(&self) -> Vec<Arc<Service>> {
        self.0
            .shared
            .state()
            .own_entries()
            .filter_map(|(_, entry)| entry.service().cloned())
            .collect()
    }

    /// The service with this ID.
    pub fn service(&self, id: &str) -> Option<Arc<Service>> {
        self.0
            .shared
            .state()
            .entries
            .get(&RecordId::service(id))?
            .service()
            .cloned()
    }

    /// Returns this member's checks, ordered by ID. They have their latest output, which other
    /// members receive with the next status change.
    pub fn checks(&self) -> Vec<OwnCheck> {
        let state = self.0.shared.state();
        let mut checks: Vec<_> = state
            .own_entries()
            .flat_map(|(_, entry)| {
                let service = entry.service().cloned();
                let checks = entry.checks().iter().cloned();
                checks
                    .map(move |check| OwnCheck {
                        check,
                        service: service.clone(),
                    })
                    .collect::<Vec<_>>()
            })
            .collect();
        drop(state);
        checks.sort_indirect_by(|a, b| a.check.id.cmp(&b.check.id));
        checks
    }

    /// The registry's counters.
    pub fn counters(&self) -> Counters {
        let state = self.0.shared.state();
        Counters {
            probes_not_run: state.probes_not_run.total(),
            outputs_cut: state.outputs_cut.total(),
        }
    }

    /// Watches this member's services and checks. The value changes once the methods above return
    /// the new state.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.0.shared.applied.subscribe()
    }

    /// Watches for failures of this member's checks. The value changes whenever a check turns
    /// critical, or is removed while it is not critical.
    pub fn failures(&self) -> watch::Receiver<FailureMark> {
        self.0.shared.state().failures.subscribe()
    }

    /// Whether a check is critical or missing, or has been at any moment after `mark`, however
    /// briefly.
    pub fn has_failed_since(&self, id: &str, mark: FailureMark) -> bool {
        self.0.shared.state().failures.has_failed_since(id, mark)
    }

    /// Waits until a client has registered something. Without a disk, such registrations are lost
    /// when the process exits, so the agent uses this to log a warning.
    pub async fn registered_by_program(&self) {
        // The sender lives as long as this handle.
        _ = self
            .0
            .shared
            .has_programs
            .subscribe()
            .wait_for(|has| *has)
            .await;
    }

    /// Registers a service with its checks, or replaces the one with the same ID. Unchanged checks
    /// keep their status. If nothing has changed, nothing is written.
    ///
    /// # Errors
    /// If the definition is invalid, a client tries to register a script check, or the service
    /// cannot be written.
    pub async fn register_service(
        &self,
        definition: ServiceDefinition,
        existing: ExistingChecks,
        source: Source,
    ) -> Result<(), RegistryError> {
        self.change(|draft| draft.register_service(definition, existing, source))
            .await
    }

    /// Registers services and checks atomically: if one is rejected, none is registered.
    ///
    /// # Errors
    /// The same as for [`Registry::register_service`] and [`Registry::register_check`].
    pub async fn register_all(
        &self,
        services: Vec<ServiceDefinition>,
        checks: Vec<CheckDefinition>,
        source: Source,
    ) -> Result<(), RegistryError> {
        self.change(|draft| {
            for service in services {
                draft.register_service(service, ExistingChecks::Replace, source)?;
            }
            checks
                .into_iter()
                .try_for_each(|check| draft.register_check(check, source))
        })
        .await
    }

    /// Removes a service and its checks.
    ///
    /// # Errors
    /// If the service does not exist, or the change cannot be written.
    pub async fn deregister_service(&self, id: &str) -> Result<(), RegistryError> {
        self.change(|draft| draft.remove_service(id)).await
    }

    /// Registers a check for the node or for an existing service.
    ///
    /// # Errors
    /// If the service does not exist, a client tries to register a script check, or the check
    /// cannot be written.
    pub async fn register_check(
        &self,
        definition: CheckDefinition,
        source: Source,
    ) -> Result<(), RegistryError> {
        self.change(|draft| draft.register_check(definition, source))
            .await
    }

    /// Removes a check. It need not exist.
    ///
    /// # Errors
    /// If the change cannot be written.
    pub async fn deregister_check(&self, id: &str) -> Result<(), RegistryError> {
        self.change(|draft| {
            draft.remove_check(id);
            Ok(())
        })
        .await
    }

    /// Sets the status of a TTL check, as reported by a client.
    ///
    /// # Errors
    /// If the check does not exist or has no TTL, or a change of status cannot be written.
    pub async fn report(
        &self,
        id: &str,
        health: Health,
        output: String,
    ) -> Result<(), RegistryError> {
        let output = shortened(output);
        let now = self.0.shared.now();
        // Reset the TTL first, so that the check does not expire while this change is queued.
        self.0.shared.state().schedule.reported(id, health, now);
        self.0
            .shared
            .node
            .ensure_admitted()
            .map_err(WriteError::from)?;
        let mut renewed = None;
        // A client that waited for a hung disk would miss its next heartbeat.
        self.0
            .shared
            .change_soon(|draft| {
                let definition = draft
                    .definition(id)
                    .ok_or_else(|| RegistryError::UnknownCheck(id.to_owned()))?;
                if !matches!(definition.probe, Probe::Ttl(_)) {
                    return Err(RegistryError::NotReported(id.to_owned()));
                }
                draft.set_result(id, health, output);
                renewed = draft.renew(id, SystemTime::now());
                Ok(())
            })
            .await?;
        if let Some(record) = renewed {
            // The driver saves the expiries of many checks together, so that a heartbeat does not
            // wait for the disk.
            self.0.shared.state().renewed.insert(record);
            self.0.shared.rescheduled.notify_one();
        }
        Ok(())
    }

    /// Overrides the tags of a service. The override lasts until the service is registered with
    /// tags that differ from its previous registration.
    ///
    /// # Errors
    /// If the service does not exist, or was registered without `enable_tag_override`.
    pub async fn override_tags(&self, id: &str, tags: Vec<String>) -> Result<(), RegistryError> {
        self.change(|draft| draft.override_tags(id, tags)).await
    }

    /// Applies a client's change. Definition files bypass this, so that an agent that is shut out
    /// can still start and reload.
    async fn change(
        &self,
        change: impl FnOnce(&mut Draft<'_>) -> Result<(), RegistryError>,
    ) -> Result<(), RegistryError> {
        self.0
            .shared
            .node
            .ensure_admitted()
            .map_err(WriteError::from)?;
        self.0.shared.change(Disk::Awaited, change).await
    }
}

/// Whether a change waits for the disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Disk {
    Awaited,
    Later,
}

impl Shared {
    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    /// The time on the node's monotonic clock.
    pub(crate) fn now(&self) -> thane::Time {
        self.node.now()
    }

    /// Waits until the node has stopped.
    pub(crate) async fn stopped(&self) {
        _ = self.node.stopped().await;
    }

    /// Like [`Shared::change`], but an unresponsive disk does not block the caller. The entries are
    /// written again later.
    pub(crate) async fn change_soon(
        self: &Arc<Self>,
        change: impl FnOnce(&mut Draft<'_>) -> Result<(), RegistryError>,
    ) -> Result<(), RegistryError> {
        self.change(Disk::Later, change).await
    }

    /// Makes a change atomically: writes the records whose contents differ, applies the change, and
    /// waits for the disk if told to.
    async fn change(
        self: &Arc<Self>,
        disk: Disk,
        change: impl FnOnce(&mut Draft<'_>) -> Result<(), RegistryError>,
    ) -> Result<(), RegistryError> {
        let order = Arc::clone(&self.changing).lock_owned().await;
        let changes = {
            let state = self.state();
            let mut draft = Draft::new(&state);
            change(&mut draft)?;
            draft.finish()?
        };
        if changes.writes.is_empty() {
            self.apply(changes.entries, changes.timers);
            self.state().behind.extend(changes.unsaved);
            return Ok(());
        }
        // A client that disconnects drops this future, but anything already written must still be
        // applied.
        let shared = Arc::clone(self);
        let writing = tokio::spawn(async move { shared.write(changes, disk, order).await });
        writing
            .await
            .unwrap_or(Err(WriteError::Refused(thane::CommandError::Stopped).into()))
    }

    async fn write(
        &self,
        changes: Changes,
        disk: Disk,
        order: OwnedMutexGuard<()>,
    ) -> Result<(), RegistryError> {
        let Changes {
            entries,
            writes,
            unsaved: _,
            timers,
        } = changes;
        let written = writes.iter().map(|write| write.id.clone()).collect_set();
        let mut writing = std::pin::pin!(self.announce(writes));
        // The records reach the node's memory immediately. Only the disk can be slow, and the next
        // change need not wait for it.
        let result = timeout(MEMORY_MAX, &mut writing).await;
        if let Ok(Err(error)) = &result
            && !matches!(error, WriteError::NotKept { .. })
        {
            return Err(error.clone().into());
        }
        self.apply(entries, timers);
        self.state().behind.extend(written.iter().cloned());
        drop(order);
        let result = match (result, disk) {
            (Ok(result), _) => result,
            (Err(_slow), Disk::Awaited) => writing.await,
            (Err(_slow), Disk::Later) => return Ok(()),
        };
        let mut state = self.state();
        match &result {
            Ok(()) => {
                for id in &written {
                    state.behind.remove(id);
                }
            }
            Err(_) => state.behind.extend(written),
        }
        drop(state);
        self.rescheduled.notify_one();
        Ok(result?)
    }

    /// Writes records to the node. If they exceed one of its limits, the outputs of their checks
    /// are shortened until they fit.
    async fn announce(&self, writes: Vec<Write>) -> Result<(), WriteError> {
        let services = self.node.services();
        let mut outputs = Outputs::Full;
        loop {
            let result = services
                .write(
                    writes
                        .iter()
                        .map(|write| outputs.apply(write.clone()))
                        .collect(),
                )
                .await;
            if let Err(WriteError::Refused(_)) = result {
                let Some(shorter) = outputs.shorter() else {
                    return result;
                };
                outputs = shorter;
                continue;
            }
            if outputs != Outputs::Full
                && let Some(suppressed) = self.state().outputs_cut.record(self.now())
            {
                tracing::warn!(target: "thane::services", suppressed, "check outputs exceed a limit of the catalog: other members receive shortened \
                     outputs");
            }
            return result;
        }
    }

    /// Rewrites the entries that are out of date on disk.
    pub(crate) async fn catch_up(self: &Arc<Self>) -> Result<(), RegistryError> {
        self.change_soon(|draft| {
            draft.write_behind();
            Ok(())
        })
        .await
    }

    /// Saves the expiries that reports have renewed. They are private, so nothing is sent to other
    /// members.
    pub(crate) async fn save_expiries(self: &Arc<Self>) {
        let renewed = std::mem::take(&mut self.state().renewed);
        let saving = self.change_soon(|draft| {
            draft.rewrite(renewed);
            Ok(())
        });
        // Entries that fail to reach the disk are marked as behind. `catch_up` retries them, and
        // logs the failure.
        _ = saving.await;
    }

    fn apply(&self, changed: BTreeMap<RecordId, Option<Entry>>, timers: Timers) {
        let now = self.now();
        let has_programs = changed.values().flatten().any(Entry::is_client_registered);
        let wakes_driver = !timers.renewed.is_empty();

        let mut state = self.state();
        for check in &timers.restarted {
            state.schedule.remove(check);
        }
        state.apply(changed, now);
        for check in &timers.passed {
            state.schedule.reported(check, Health::Passing, now);
        }
        state.renewed.extend(timers.renewed);
        drop(state);

        if wakes_driver {
            self.rescheduled.notify_one();
        }
        self.applied.send_modify(|count| *count += 1);
        self.has_programs
            .send_if_modified(|had| has_programs && !std::mem::replace(had, true));
    }
}

impl State {
    /// Saves one entry again if the next process may have to know how long the agent was down.
    pub(crate) fn record_uptime(&mut self) {
        let entry = self.own_entries().find(|(_, entry)| entry.may_need_grace());
        self.renewed.extend(entry.map(|(id, _)| id.clone()));
    }

    /// The node itself and its services.
    fn own_entries(&self) -> impl Iterator<Item = (&RecordId, &Arc<Entry>)> {
        self.entries.iter().take_while(|(id, _)| id.node.is_empty())
    }

    /// Applies a draft's changes, in time proportional to their number.
    fn apply(&mut self, changed: BTreeMap<RecordId, Option<Entry>>, now: thane::Time) {
        // A check may move from one service to another, so remove all the old checks first.
        let mut former = BTreeSet::new();
        for id in changed.keys().filter(|id| id.node.is_empty()) {
            let Some(entry) = self.entries.get(id) else {
                continue;
            };
            self.aliases.remove(entry);
            for check in entry.checks() {
                self.checks.remove(&check.id);
                former.insert(check.id.clone());
            }
        }
        for (id, entry) in changed {
            let Some(entry) = entry else {
                self.entries.remove(&id);
                self.behind.remove(&id);
                continue;
            };
            for check in entry.checks().iter().filter(|_| id.node.is_empty()) {
                self.checks.insert(check.id.clone(), id.service.clone());
                self.failures.record(&check.id, check.health);
                let Some(defined) = entry.defined.get(&check.id) else {
                    continue;
                };
                former.remove(&check.id);
                self.schedule.set(defined, check.health, now);
            }
            self.aliases.add(&entry);
            self.entries.insert(id, Arc::new(entry));
        }
        for check in former {
            self.schedule.remove(&check);
            if !self.checks.contains_key(&check) {
                self.failures.record(&check, Health::Critical);
            }
        }
    }
}

#[cfg(test)]
mod tests;
