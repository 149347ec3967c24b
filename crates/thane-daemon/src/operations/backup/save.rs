//! Taking a backup.

use thane::access::{Access, Level, Need};
use thane::consistent::Part;
use thane::kv::Kv;
use thane::kv::backup::history;
use thane::services::{external, prepared};
use thane::{Error, Freshness};
use thane_api::backup::{Backup, BackupFile, Manifest};
use thane_wire::rpc::{BackupPart, Shared};
use tokio::sync::OwnedSemaphorePermit;

use super::operator::{self, OpenOperatorRecords, OpenRoster};
use super::{
    OpenCatalog, OpenConsistentKeys, OpenNode, OpenTopics, Reserve, catalog, has_voters,
    in_background, shared, store, topics,
};
use crate::operations::export::ReadAtOneMoment;
use crate::operations::store::InspectStore;
use crate::operations::{Caller, Consistency};

/// The size of one part of a download.
const PART_BYTES: usize = 1 << 20;

/// A backup that has been taken, and is being sent to a client.
#[derive(Debug)]
pub(crate) struct Download {
    /// The revision of the consistent keys, or 0 if the backup has none.
    pub(crate) revision: u64,
    file: Box<BackupFile>,
    _slot: OwnedSemaphorePermit,
}

impl Caller {
    /// Takes a backup of everything that the cluster replicates. Fails if any part cannot be read,
    /// rather than omitting that part.
    pub(crate) async fn save_backup(
        &mut self,
        consistency: Consistency,
    ) -> Result<Download, Error> {
        self.authorize_steps(&Need::backup(Level::Read))?
            .take_backup(consistency)
            .await
    }

    async fn take_backup(&mut self, consistency: Consistency) -> Result<Download, Error> {
        let slot = self.call(Reserve::Transfer).await?;
        let own = self.call(OpenNode).await?;
        if consistency == Consistency::Linearizable {
            own.ensure_admitted()?;
        }
        let log = own.cluster_log().await;
        let logs = log
            .iter()
            .flat_map(|log| [&log.id].into_iter().chain(&log.replaces));
        let manifest = Manifest {
            logs: logs.map(ToString::to_string).collect(),
            stale: consistency == Consistency::Local,
            ..Manifest::now(&own)
        };
        let mut backup = Backup {
            manifest,
            ..Backup::default()
        };

        let node = self.call_if_enabled(OpenTopics).await?;
        let kv = self.call_if_enabled(InspectStore(Kv::clone)).await?;
        let system = self.call_if_enabled(OpenCatalog).await?;
        let access = self.call_if_enabled(OpenOperatorRecords).await?;
        let freshness = kv
            .iter()
            .chain(&system)
            .map(Kv::freshness)
            .chain(access.as_ref().map(Access::freshness));
        let is_stale = freshness
            .into_iter()
            .any(|freshness| matches!(freshness, Freshness::Stale { .. }));
        if consistency == Consistency::Linearizable && is_stale {
            let is_partial = own.wants_partial_replica() && own.loaded_consistent_parts().is_some();
            let advice = if is_partial {
                "use a voter, because this agent holds only the consistent keys that it uses \
                 (keep_prefixes)"
            } else {
                "use another agent, remove members that are gone permanently with 'thane \
                 force-leave', or save what it has with -stale"
            };
            return Err(Error::unavailable(format!(
                "this agent is cut off from other members, so its data may be incomplete; {advice}"
            )));
        }
        if consistency == Consistency::Linearizable && system.is_none() {
            self.agent().safeguards.ensure_replicates()?;
            catalog::ensure_nothing_is_omitted(&own).await?;
        }
        if let Some(kv) = &kv {
            store::wait_for_restore(kv).await?;
        }
        if let Some(node) = &node
            && has_voters(node).await?
        {
            let kv = self
                .call_if_enabled(OpenConsistentKeys(Part::everything(), consistency))
                .await?;
            backup.consistent = in_background(|| kv.map(|kv| kv.backup())).await?;
        }
        if let Some(kv) = &kv {
            backup.histories.store = Some(history(kv, "").await?);
            let entries = self.call(ReadAtOneMoment(vec![String::new()])).await?;
            backup.store = Some(store::saved(kv, entries).await?);
        }
        if let Some(kv) = self
            .call_if_enabled(Shared(InspectStore(Kv::clone)))
            .await?
        {
            backup.histories.shared = Some(history(&kv, "").await?);
            backup.shared = Some(shared::saved(&kv).await?);
        }
        if let Some(node) = &node {
            backup.topics = Some(topics::saved(node, consistency).await?);
        }
        if let Some(system) = &system {
            backup.histories.catalog = Some(history(system, external::PREFIX).await?);
            backup.histories.queries = Some(history(system, prepared::PREFIX).await?);
            let mut entries = ReadAtOneMoment(vec![external::PREFIX.to_owned()])
                .read(system)
                .await?;
            entries.values_mut().for_each(external::resolve_conflict);
            backup.catalog = Some(store::saved(system, entries).await?);
            let entries = ReadAtOneMoment(vec![prepared::PREFIX.to_owned()])
                .read(system)
                .await?;
            backup.queries = Some(store::saved(system, entries).await?);
        }
        backup.operator = access.as_ref().map(operator::saved);
        backup.members = self.call(OpenRoster).await?.lasting();
        if backup.store.is_none()
            && backup.shared.is_none()
            && backup.topics.is_none()
            && backup.catalog.is_none()
            && access.is_none()
        {
            self.agent().safeguards.ensure_replicates()?;
            return Err(Error::disabled(
                "this agent has no data to back up: it runs with disable_kv and disable_topics",
            ));
        }

        let revision = backup.revision();
        let file = in_background(|| backup.into_file().map(Box::new)).await??;
        Ok(Download {
            revision,
            file,
            _slot: slot,
        })
    }
}

impl Download {
    /// Returns the next part, and the rest of the download unless that part is the last.
    pub(crate) async fn next_part(mut self) -> Result<(BackupPart, Option<Self>), Error> {
        in_background(|| {
            let data = self
                .file
                .next_part(PART_BYTES)
                .map_err(|error| Error::internal(error.to_string()))?;
            let is_last = data.len() < PART_BYTES;
            Ok((
                BackupPart {
                    data,
                    percent: self.file.percent(),
                    is_last,
                },
                (!is_last).then_some(self),
            ))
        })
        .await?
    }
}
