//! Background work for external services: the import after an upgrade, copies for earlier releases,
//! and obsolete removals.

use std::time::Duration;

use bytes::Bytes;
use thane_core::services::command::OwnRecord;
use thane_core::{CommandError, Status};
use thane_wire::gossip::digest;

use super::copies::{self, Changes, Holder, Peers, TURN};
use super::item::{self, Stamped};
use super::{ExternalServices, plan};
use crate::kv::{Action, WriteError};

/// Minimum time between two passes, so that a burst of changes needs few of them.
const PAUSE: Duration = Duration::from_millis(50);
/// Maximum time between two passes while there are external services. A member may restart with a
/// different release without causing an event.
const INTERVAL: Duration = Duration::from_secs(10);

impl ExternalServices {
    /// Imports the external services that an earlier release persisted as this member's own
    /// records, and moves them into the system store. Call this before the member serves clients.
    /// If it fails, the records are unchanged and the call can be retried.
    ///
    /// # Errors
    /// If the system store is full, or the disk fails.
    pub async fn import(&self) -> Result<(), WriteError> {
        let catalog = self.services.catalog();
        let system = self.node().system();
        let own = self.node().name();
        catalog.refresh();
        let mut edits = Vec::new();
        let mut replacements = Vec::new();
        {
            let index = catalog.read();
            for node in index
                .nodes()
                .filter(|node| *node.owner == *own && !node.is_member())
            {
                edits.extend(plan::items_of(&index, node, Stamped::IMPORTED).map(Stamped::put));
                replacements.extend(copies::difference(
                    &node.name,
                    None,
                    copies::copies_of(&index, node),
                ));
            }
        }
        let receipt_key = item::receipt_key(own);
        if !replacements.is_empty() {
            // The two writes below are not atomic. After a crash between them, the receipt prevents
            // a second import, which would undo any deregistrations since the first import.
            let hashes = replacements
                .iter()
                .filter_map(|(_, copy)| copy.as_deref().map(digest));
            let receipt = Bytes::copy_from_slice(&hashes.fold(0, u64::wrapping_add).to_be_bytes());
            if system
                .get(&receipt_key)
                .is_some_and(|entry| entry.value.bytes() == Some(&receipt))
            {
                edits.clear();
            }
            edits.push(item::edit(receipt_key.clone(), Action::Put(receipt)));
            system.persisted(self.write_to_memory(edits).await?).await?;
            self.services
                .persisted(self.write_copies(replacements).await?)
                .await?;
            tracing::info!(target: "thane::serf", "the external services of this member now belong to the cluster");
        }
        if system.get(&receipt_key).is_some() {
            system.delete(&receipt_key).await?;
        }
        Ok(())
    }

    /// Does this member's share of the background work, until the node stops. It sleeps while the
    /// cluster has no external services.
    ///
    /// If this is not running, members on earlier releases may not see external services, and this
    /// member's services stay deregistered if it fails a second time.
    pub async fn run_upkeep(self) {
        let catalog = self.services.catalog();
        let mut holder = Holder::default();
        let mut last_error = None;
        let work = async {
            loop {
                if catalog.read().external().is_empty() {
                    catalog.upkeep_needed().await;
                }
                let is_loaded = self.loaded().await.is_ok();
                let error = if is_loaded {
                    self.pass(&mut holder).await.err()
                } else {
                    None
                };
                if let Some(error) = error.as_ref().filter(|_| error != last_error) {
                    tracing::warn!(target: "thane::serf", kind = "external_upkeep", "earlier releases may see outdated external services: {error}");
                }
                last_error = error;
                tokio::time::sleep(PAUSE).await;
                let wait = if holder.is_waiting || !is_loaded {
                    TURN
                } else {
                    INTERVAL
                };
                _ = tokio::time::timeout(wait, catalog.upkeep_needed()).await;
            }
        };
        tokio::select! {
            biased;
            _ = self.node().stopped() => {}
            () = work => {}
        }
    }

    async fn pass(&self, holder: &mut Holder) -> Result<(), WriteError> {
        let node = self.node();
        let own = self.node().name();
        let peers = node
            .read(|core| Peers::new(&core.config().name, core.member_capabilities()))
            .await;
        let peers = peers.ok_or(CommandError::Stopped)?;

        let changes = holder.review(&self.services.catalog().read(), own, &peers, node.now());
        let mut result = Ok(());
        for changes in changes {
            // A node that is too large must not hold up the others.
            result = result.and(self.write_copies(changes).await.map(drop));
        }

        // Members on earlier releases cannot clean up their own removals.
        let revived = peers
            .earlier
            .iter()
            .filter(|(_, status)| peers.rank == 0 && **status == Status::Alive);
        let owners: Vec<_> = revived.map(|(name, _)| &**name).chain([own]).collect();
        let settled = self.change(|plan| {
            for owner in owners {
                plan.settle_removals(owner);
            }
            if peers.rank == 0 && !peers.earlier.is_empty() {
                plan.hand_back();
            }
            Ok::<_, WriteError>(())
        });
        result.and(settled.await)
    }

    /// Returns the write number to wait on for the copies to be durable.
    async fn write_copies(&self, changes: Changes) -> Result<u64, WriteError> {
        let view = &self.services.directory().view;
        let own = |id, record| OwnRecord {
            id,
            record,
            private: Bytes::new(),
        };
        let mut records = Vec::new();
        for (id, copy) in changes {
            let id = id.encode();
            // A copy includes its outputs, whereas the original may have had separate records for
            // them.
            let outputs = view.own_names(&id).into_iter().filter(|name| *name != id);
            records.extend(outputs.map(|output| own(output, None)));
            records.push(own(id, copy));
        }
        self.services.write_to_memory(records).await
    }
}
