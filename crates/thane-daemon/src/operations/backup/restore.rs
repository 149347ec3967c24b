//! Restoring a backup. Nothing changes until the file has been verified and the cluster is known to
//! accept every section.

use std::collections::BTreeSet;
use std::time::Duration;

use thane::access::{Access, Level, Need, Record, Snapshot};
use thane::consistent::{ConsistentKv, KeysBackup, Part, Position, REVISION_MARGIN};
use thane::identity::Admitted;
use thane::kv::Kv;
use thane::services::{external, prepared};
use thane::topics::cluster_log::LogId;
use thane::{Error, ErrorCode, ErrorKind, Node};
use thane_api::backup::{self, Backup, TopicHistory};
use thane_api::documents::deletions::{Deletions, SharedKeys};
use thane_term::local_time::unix_ms;
use thane_wire::rpc::{RestoreBackup, RestoreReport, RestoreStatus, Shared};
use tokio::sync::{OwnedSemaphorePermit, watch};
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tracing::{error, info};

use super::operator::{self, OpenOperatorRecords, OpenRoster};
use super::shared::SharedSection;
use super::store::Section;
use super::{
    OpenCatalog, OpenConsistentKeys, OpenNode, OpenTopics, Reserve, has_voters, in_background,
    store, topics,
};
use crate::operations::identity::Roster;
use crate::operations::store::InspectStore;
use crate::operations::{Caller, Consistency, migration};

const SECTIONS: [&str; 7] = [
    "consistent",
    "store",
    "shared",
    "topics",
    "catalog",
    "queries",
    "operator",
];
/// Maximum size of a file. Compression adds a little to data that it cannot shrink.
const FILE_BYTES_MAX: u64 = backup::BYTES_MAX + backup::BYTES_MAX / 16;

/// A backup file that a client is sending.
#[derive(Debug)]
pub(crate) struct Upload {
    file: Vec<u8>,
    _slot: OwnedSemaphorePermit,
}

impl Upload {
    pub(crate) fn size(&self) -> u64 {
        self.file.len() as u64
    }

    pub(crate) fn append(&mut self, data: &[u8]) -> Result<(), Error> {
        if self.size() + data.len() as u64 > FILE_BYTES_MAX {
            return Err(Error::invalid(format!(
                "the file exceeds the maximum of {} MiB",
                FILE_BYTES_MAX >> 20
            )));
        }
        self.file.extend_from_slice(data);
        Ok(())
    }
}

/// A restore in progress. It continues even if this handle is dropped, so a client that disconnects
/// cannot leave it half done.
#[derive(Debug)]
pub(crate) struct Restore {
    activity: watch::Receiver<String>,
    task: JoinHandle<Result<RestoreReport, Error>>,
}

impl Restore {
    /// Waits for the result.
    pub(crate) async fn finished(&mut self) -> Result<RestoreReport, Error> {
        (&mut self.task)
            .await
            .map_err(|error| Error::in_doubt(format!("the restore was interrupted: {error}")))?
    }

    /// Waits for the result, but reports the current activity once `wait` has passed.
    pub(crate) async fn status(&mut self, wait: Duration) -> Result<RestoreStatus, Error> {
        let report = timeout(wait, self.finished()).await.ok().transpose()?;
        Ok(RestoreStatus {
            activity: self.activity.borrow().clone(),
            report,
        })
    }
}

/// Which cluster a backup comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Source {
    /// The voters recognize the backup's position as part of their own log.
    ThisCluster,
    /// Another cluster, this one before a rebuild, or one without voters.
    Unrecognized,
    /// The voters did not respond, or the restore does not need to ask them.
    Unknown,
}

/// The sections to restore, each with the handle to write it through.
#[derive(Default)]
struct Plan {
    consistent: Option<(ConsistentKv, KeysBackup)>,
    above: u64,
    /// The node and the backup's time, if the cluster may have been rebuilt since the backup.
    rebuild: Option<(Node, u64)>,
    /// The logs whose members may join a rebuilt cluster.
    logs: Vec<LogId>,
    warning: Option<String>,
    /// The system store, if the restore rolls back data that may have been copied from Consul.
    migrated: Option<Kv>,
    store: Option<Section>,
    shared: Option<SharedSection>,
    catalog: Option<Section>,
    queries: Option<Section>,
    operator: Option<(Access, Vec<Record>)>,
    /// All saved operator records, including those of keys that are no longer trusted.
    saved_records: Vec<Record>,
    roster: Roster,
    members: Vec<Admitted>,
    topics: Option<(Node, Vec<TopicHistory>)>,
}

/// What a finished restore has to say, in addition to its report.
#[derive(Debug, Default)]
struct Outcome {
    /// The saved policies that have been deleted or replaced since. Only the operator key can bring
    /// them back.
    differing: Vec<String>,
    notes: String,
}

impl Outcome {
    fn ensure_complete(&self) -> Result<(), Error> {
        if self.differing.is_empty() {
            return Ok(());
        }
        let message = format!(
            "the backup was restored, except for these policies, which have been deleted or \
             replaced since: {}. To grant their saved rules again, run 'thane backup restore \
             -only=operator' with the operator key. {}",
            self.differing.join(", "),
            self.notes.replace('\n', " ")
        );
        Err(Error::coded(ErrorCode::PoliciesDiffer, message.trim_end()))
    }
}

impl Caller {
    pub(crate) async fn begin_upload(&mut self) -> Result<Upload, Error> {
        // Mark these checks as routine, because the audit log records the restore that follows the
        // upload.
        let needs: Vec<_> = Need::backup(Level::Write)
            .into_iter()
            .map(Need::routine)
            .collect();
        let slot = self
            .authorize_steps(&needs)?
            .call(Reserve::Transfer)
            .await?;
        Ok(Upload {
            file: Vec::new(),
            _slot: slot,
        })
    }

    /// Starts to restore an uploaded file. If this fails, nothing has changed.
    pub(crate) async fn restore_backup(
        &mut self,
        upload: Upload,
        options: RestoreBackup,
    ) -> Result<Restore, Error> {
        self.authorize_steps(&Need::backup(Level::Write))?
            .begin_restore(upload, options)
            .await
    }

    async fn begin_restore(
        &mut self,
        upload: Upload,
        options: RestoreBackup,
    ) -> Result<Restore, Error> {
        let slot = self.call(Reserve::Restore).await?;
        let mut backup = in_background(move || Backup::read(&upload.file[..])).await??;
        let position = backup.consistent.as_ref().map(|keys| keys.position);
        let created = backup.manifest.created_ms();
        let mut logs: Vec<_> = backup
            .manifest
            .logs
            .iter()
            .flat_map(|id| id.parse())
            .collect();
        if logs.is_empty() {
            logs.push(LogId::UNKNOWN);
        }
        select(&mut backup, &options.only)?;
        store::limit_lifetimes(&mut backup);
        if options.only.is_empty() {
            ensure_same_cell(&self.call(OpenNode).await?, &backup)?;
        }
        let origin = format!(
            "the backup that {:?} took at {:?}",
            backup.manifest.member, backup.manifest.created
        );
        let mut plan = Plan {
            above: options.above,
            logs,
            shared: self.plan_shared(&mut backup, &options.only).await?,
            ..self.plan(backup).await?
        };
        let source = Box::pin(self.source_of(position, &plan)).await?;
        if options.only.is_empty() && source != Source::ThisCluster {
            plan.ensure_same_cluster()?;
        }
        if source == Source::Unrecognized {
            let revision = position.unwrap_or_default().revision;
            let age = unix_ms().saturating_sub(created);
            plan.above = plan.above.max(rebuilt_revision(revision, age));
            plan.rebuild = Some((self.call(OpenNode).await?, created));
        } else if source == Source::Unknown && plan.topics.is_some() {
            plan.warning = Some(topics::rebuild_warning("the voters did not respond"));
        }

        let (show, activity) = watch::channel(String::new());
        let task = tokio::spawn(async move {
            info!(target: "agent", "restoring {origin}");
            let result = Box::pin(plan.execute(&|text| _ = show.send_replace(text))).await;
            match &result {
                Ok(_) => info!(target: "agent", "restored {origin}"),
                Err(reason) => error!(target: "agent", "failed to restore {origin}: {reason}"),
            }
            drop(slot);
            result
        });
        Ok(Restore { activity, task })
    }

    async fn source_of(
        &mut self,
        position: Option<Position>,
        plan: &Plan,
    ) -> Result<Source, Error> {
        let position = position.filter(|position| position.epoch != 0);
        let kv = match (&plan.consistent, &plan.topics) {
            (None, None) => return Ok(Source::Unknown),
            (Some((kv, _)), _) => kv.clone(),
            (None, Some((node, _))) => {
                if position.is_none() || !has_voters(node).await? {
                    return Ok(Source::Unrecognized);
                }
                // Topics can be restored without a quorum.
                let open = OpenConsistentKeys(Vec::new(), Consistency::Linearizable);
                let Ok(kv) = self.call(open).await else {
                    return Ok(Source::Unknown);
                };
                kv
            }
        };
        if position.is_some_and(|position| kv.read(|store| store.includes(position))) {
            Ok(Source::ThisCluster)
        } else {
            Ok(Source::Unrecognized)
        }
    }

    /// Takes the shared keys out of the backup. `only` are the sections that the operator has named.
    async fn plan_shared(
        &mut self,
        backup: &mut Backup,
        only: &[String],
    ) -> Result<Option<SharedSection>, Error> {
        let Some(keys) = backup.shared.take() else {
            return Ok(None);
        };
        let history = backup.histories.shared.take();
        history
            .iter()
            .try_for_each(thane::kv::backup::check_history)?;
        let kv = match self
            .call_if_enabled(Shared(InspectStore(Kv::clone)))
            .await?
        {
            Some(kv) => kv,
            None if keys.is_empty() => return Ok(None),
            None => return Err(unsupported("shared keys", "this agent has no cell")),
        };
        let rolls_back = !only.is_empty() || self.call(OpenNode).await?.cells().list().len() <= 1;
        if !keys.is_empty() {
            self.agent().node.ensure_accepts_replicated_writes()?;
        }
        let kv = if rolls_back { connected(kv)? } else { kv };
        Ok(Some(SharedSection {
            section: Section { kv, keys, history },
            rolls_back,
        }))
    }

    /// If the cluster does not have a section's feature, the section is skipped if it is empty, and
    /// is an error otherwise.
    async fn plan(&mut self, backup: Backup) -> Result<Plan, Error> {
        let histories = &backup.histories;
        let histories = [&histories.store, &histories.catalog, &histories.queries];
        histories
            .into_iter()
            .flatten()
            .try_for_each(thane::kv::backup::check_history)?;
        let mut plan = Plan::default();
        if let Some(keys) = backup.store {
            match self.call_if_enabled(InspectStore(Kv::clone)).await? {
                Some(kv) => {
                    plan.store = Some(Section {
                        kv: connected(kv)?,
                        keys,
                        history: backup.histories.store,
                    });
                }
                None if keys.is_empty() => {}
                None => {
                    self.agent().safeguards.ensure_replicates()?;
                    return Err(unsupported(
                        "keys of the store",
                        "this agent runs with disable_kv",
                    ));
                }
            }
        }
        if let Some(keys) = backup.catalog {
            match self.call_if_enabled(OpenCatalog).await? {
                Some(system) => {
                    plan.catalog = Some(Section {
                        kv: connected(system)?,
                        keys,
                        history: backup.histories.catalog,
                    });
                }
                None if keys.is_empty() => {}
                None => {
                    return Err(unsupported(
                        "external services",
                        "this agent runs without services",
                    ));
                }
            }
        }
        if let Some(keys) = backup.queries {
            match self.call_if_enabled(OpenCatalog).await? {
                Some(system) => {
                    plan.queries = Some(Section {
                        kv: connected(system)?,
                        keys,
                        history: backup.histories.queries,
                    });
                }
                None if keys.is_empty() => {}
                None => {
                    return Err(unsupported(
                        "prepared queries",
                        "this agent runs without services",
                    ));
                }
            }
        }
        if let Some(records) = backup.operator {
            match self.call_if_enabled(OpenOperatorRecords).await? {
                Some(access) => {
                    let node = self.call(OpenNode).await?;
                    plan.saved_records.clone_from(&records);
                    let records = operator::restorable(&access, records)?;
                    node.ensure_admitted()?;
                    Box::pin(self.ensure_members_stay(&node, &access.snapshot(), &records)).await?;
                    plan.operator = Some((access, records));
                    plan.roster = self.call(OpenRoster).await?;
                    plan.members = backup.members;
                }
                None if records.is_empty() => {}
                None => {
                    return Err(unsupported(
                        "policies or tokens",
                        "this agent has no operator_public_keys",
                    ));
                }
            }
        }
        let node = self.call_if_enabled(OpenTopics).await?;
        let has_voters = if let Some(node) = &node {
            has_voters(node).await?
        } else {
            false
        };
        if let Some(keys) = backup.consistent {
            if has_voters {
                plan.consistent = Some((
                    self.call(OpenConsistentKeys(
                        Part::everything(),
                        Consistency::Linearizable,
                    ))
                    .await?,
                    keys,
                ));
            } else if !keys.pairs.is_empty() {
                return Err(unsupported(
                    "consistent keys",
                    "this agent knows of no voters (-voters)",
                ));
            }
        }
        if plan.consistent.is_some()
            || plan.store.is_some()
            || plan.catalog.is_some()
            || plan.queries.is_some()
        {
            plan.migrated = self.call_if_enabled(OpenCatalog).await?;
        }
        match (backup.topics, node) {
            (Some(saved), Some(node)) => {
                topics::check(&node, &saved).await?;
                plan.topics = Some((node, saved));
            }
            (Some(saved), None) if !saved.is_empty() => {
                self.agent().safeguards.ensure_replicates()?;
                return Err(unsupported("topics", "this agent runs with disable_topics"));
            }
            _ => {}
        }
        let changes = |it: &Section| !it.keys.is_empty() || it.kv.list("").next().is_some();
        if plan.store.as_ref().is_some_and(changes) {
            self.agent().node.ensure_accepts_replicated_writes()?;
        }
        Ok(plan)
    }
}

/// The revision above which a rebuilt cluster continues. It grows with the backup's age, so that a
/// second rebuild from one backup does not repeat the fencing tokens of the first.
fn rebuilt_revision(saved: u64, age_ms: u64) -> u64 {
    // Revisions follow the clock at twice this rate, so the clock has taken over at the maximum age.
    const REVISIONS_PER_MS: u64 = 50;
    const AGE_MS_MAX: u64 = REVISION_MARGIN / REVISIONS_PER_MS;
    saved.saturating_add(REVISION_MARGIN + age_ms.min(AGE_MS_MAX) * REVISIONS_PER_MS)
}

/// Rejects the backup of another cell, which is more often a mix-up of files or addresses than a
/// migration.
fn ensure_same_cell(node: &Node, backup: &Backup) -> Result<(), Error> {
    match (&backup.manifest.cell, node.cells().own()) {
        (Some(saved), Some(own)) if *saved != own.name => Err(Error::conflict(format!(
            "the backup is of cell {saved}, and would replace the data of cell {}; to confirm, \
             name the sections to replace with -only",
            own.name
        ))),
        _ => Ok(()),
    }
}

/// Rejects a stale store, because the restore could not delete the keys that only other members
/// have.
fn connected(kv: Kv) -> Result<Kv, Error> {
    if matches!(kv.freshness(), thane::Freshness::Stale { .. }) {
        return Err(Error::unavailable(
            "this agent is cut off from other members, so the restore would be incomplete; \
             start the other agents, use another agent, or remove members that are gone \
             permanently with 'thane force-leave'",
        ));
    }
    Ok(kv)
}

pub(super) fn unsupported(contents: &str, reason: &str) -> Error {
    Error::conflict(format!(
        "the backup contains {contents}, but {reason}; fix that, or restore the other sections \
         with -only"
    ))
}

/// Drops the sections that were not requested.
fn select(backup: &mut Backup, only: &[String]) -> Result<(), Error> {
    let present = [
        backup.consistent.is_some(),
        backup.store.is_some(),
        backup.shared.is_some(),
        backup.topics.is_some(),
        backup.catalog.is_some(),
        backup.queries.is_some(),
        backup.operator.is_some(),
    ];
    for name in only {
        match SECTIONS.iter().position(|section| section == name) {
            Some(at) if present[at] => {}
            Some(_) => {
                return Err(Error::invalid(format!(
                    "the backup has no section {name:?}"
                )));
            }
            None => {
                return Err(Error::invalid(format!(
                    "unknown section {name:?}; use {}",
                    SECTIONS.join(", ")
                )));
            }
        }
    }
    let [
        consistent,
        store,
        shared,
        topics,
        catalog,
        queries,
        operator,
    ] = SECTIONS.map(|section| only.is_empty() || only.iter().any(|name| name == section));
    backup.consistent.take_if(|_| !consistent);
    backup.store.take_if(|_| !store);
    backup.shared.take_if(|_| !shared);
    backup.topics.take_if(|_| !topics);
    backup.catalog.take_if(|_| !catalog);
    backup.queries.take_if(|_| !queries);
    backup.operator.take_if(|_| !operator);
    Ok(())
}

impl Plan {
    /// Rejects a backup that would delete every key of the cluster. A rebuilt cluster has a new ID, so
    /// this is the sign of a mix-up.
    fn ensure_same_cluster(&self) -> Result<(), Error> {
        let mut present = Vec::new();
        let mut saved = BTreeSet::new();
        if let Some((kv, keys)) = &self.consistent {
            present.extend(kv.backup().pairs.into_iter().map(|pair| pair.key));
            saved.extend(keys.pairs.iter().map(|pair| &*pair.key));
        }
        if let Some(Section { kv, keys, .. }) = &self.store {
            let lasting = kv
                .list("")
                .filter(|entry| entry.ends.is_none() && &*entry.key != backup::RESTORE_MARKER);
            present.extend(lasting.map(|entry| entry.key));
            saved.extend(keys.iter().map(|key| &*key.key));
        }
        if let Some(shared) = self.shared.as_ref().filter(|shared| shared.rolls_back) {
            let lasting = shared.present().filter(|entry| entry.ends.is_none());
            present.extend(lasting.map(|entry| entry.key));
            saved.extend(shared.section.keys.iter().map(|key| &*key.key));
        }
        match present.first() {
            Some(example) if !present.iter().any(|key| saved.contains(&**key)) => {
                Err(Error::conflict(format!(
                    "the backup may be of another cluster: it would delete every key of this one \
                     ({} in all, such as {example:?}); to confirm, name the sections to replace \
                     with -only",
                    present.len()
                )))
            }
            _ => Ok(()),
        }
    }

    /// Restores the consistent keys first, so that nothing has changed if the voters reject them.
    async fn execute(mut self, show: &(dyn Fn(String) + Sync)) -> Result<RestoreReport, Error> {
        let mut report = RestoreReport::default();
        if let Some((kv, keys)) = self.consistent.take() {
            let progress = |percent| show(format!("Restoring consistent keys: {percent}%"));
            report.revision = Some(kv.restore(&keys, self.above, progress).await?);
            report.consistent_keys = Some(keys.pairs.len() as u64);
            in_background(|| drop(keys)).await?;
        }
        let outcome = self
            .execute_gradual_sections(&mut report, show)
            .await
            .map_err(|error| {
                Error::new(
                    ErrorKind::InDoubt,
                    format!("the restore is incomplete: {error}; run it again to finish it"),
                )
            })?;
        outcome.ensure_complete()?;
        if !outcome.notes.is_empty() {
            show(outcome.notes);
        }
        Ok(report)
    }

    /// Restores the sections that cannot be replaced atomically.
    async fn execute_gradual_sections(
        self,
        report: &mut RestoreReport,
        show: &(dyn Fn(String) + Sync),
    ) -> Result<Outcome, Error> {
        let mut outcome = Outcome::default();
        let mut deletions = Deletions::default();
        let mut warning = self.warning;
        if let Some((node, backup_time)) = &self.rebuild {
            let saved = self.topics.as_ref().map_or(&[][..], |(_, saved)| saved);
            warning = topics::begin_rebuild(node, saved, *backup_time).await?;
            if let Some(own) = node.cluster_log().await {
                let mut logs = self.logs.clone();
                logs.retain(|id| id.origin != own.id.origin);
                warning = warning.or(node
                    .succeed_logs(&logs)
                    .await
                    .err()
                    .map(|error| error.to_string()));
            }
        }
        if let Some(system) = &self.migrated {
            migration::record_restore(system).await?;
        }
        if let Some(section) = &self.store {
            store::mark_incomplete(&section.kv).await?;
            let progress = |percent| show(format!("Restoring the store: {percent}%"));
            let tally = store::restore(section, "", progress).await?;
            report.store_keys = Some(tally.restored);
            deletions.keys = tally.deleted;
            deletions.expired = tally.expired;
            deletions.lacks_history = section.history.is_none() && !section.keys.is_empty();
        }
        if let Some(shared) = &self.shared {
            let progress = |percent| show(format!("Restoring shared keys: {percent}%"));
            let (tally, kept) = shared.restore(progress).await?;
            deletions.shared = Some(SharedKeys {
                restored: tally.restored,
                kept,
            });
            deletions.shared_keys = tally.deleted;
            deletions.expired += tally.expired;
        }
        if let Some(section) = &self.catalog {
            let progress = |percent| show(format!("Restoring external services: {percent}%"));
            let tally = store::restore(section, external::PREFIX, progress).await?;
            report.catalog_entries = Some(tally.restored);
            deletions.external_records = tally.deleted;
        }
        if let Some(section) = &self.queries {
            let progress = |percent| show(format!("Restoring prepared queries: {percent}%"));
            let tally = store::restore(section, prepared::PREFIX, progress).await?;
            report.prepared_queries = Some(tally.restored);
            deletions.prepared_queries = tally.deleted;
        }
        if let Some((access, records)) = &self.operator {
            show("Restoring policies and tokens".to_owned());
            report.operator_records = Some(
                access
                    .submit(records)
                    .await?
                    .ensure_accepted()?
                    .tally
                    .new
                    .into(),
            );
            let known = access.snapshot();
            self.roster.import(self.members, &known);
            let policies = known.differing_policies(&self.saved_records);
            outcome
                .differing
                .extend(policies.into_iter().map(Snapshot::name_in));
        }
        if let Some((node, saved)) = &self.topics {
            topics::restore(node, saved, report, show).await?;
        }
        if let Some(section) = self.store {
            store::mark_complete(&section.kv).await?;
            in_background(|| drop(section)).await?;
        }
        let notes: Vec<_> = deletions.summary().into_iter().chain(warning).collect();
        outcome.notes = notes.join("\n");
        for line in outcome.notes.lines() {
            info!(target: "agent", "{line}");
        }
        Ok(outcome)
    }
}
