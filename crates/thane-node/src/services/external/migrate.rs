//! Converts the external services that Thane 0.1.0 stored as a member's own records.

use std::sync::Arc;

use bytes::Bytes;
use thane_core::services::command::OwnRecord;
use thane_wire::gossip::digest;

use super::item::{self, Stamped};
use super::{ExternalServices, plan};
use crate::kv::{Action, WriteError};
use crate::services::RecordId;

impl ExternalServices {
    /// Imports the external services that Thane 0.1.0 persisted as this member's own records, and
    /// moves them into the system store. Call this before the member serves clients. If it fails, the
    /// records are unchanged and the call can be retried.
    ///
    /// # Errors
    /// If the system store is full, or the disk fails.
    pub async fn import(&self) -> Result<(), WriteError> {
        let system = self.node().system();
        let receipt_key = item::receipt_key(self.node().name());
        let mut edits = self.edits_for_import();
        if !edits.is_empty() {
            // The two writes below are not atomic. After a crash between them, the receipt prevents
            // a second import, which would undo any deregistrations since the first import.
            let hashes = edits.iter().map(|edit| digest(edit.key.as_bytes()));
            let receipt = Bytes::copy_from_slice(&hashes.fold(0, u64::wrapping_add).to_be_bytes());
            if system
                .get(&receipt_key)
                .is_some_and(|entry| entry.value.bytes() == Some(&receipt))
            {
                edits.clear();
            }
            edits.push(item::edit(receipt_key.clone(), Action::Put(receipt)));
            system.persisted(self.write_to_memory(edits).await?).await?;
            tracing::info!(target: "thane::serf", "the external services of this member now belong to the cluster");
        }
        self.remove_own_records().await?;
        if system.get(&receipt_key).is_some() {
            system.delete(&receipt_key).await?;
        }
        Ok(())
    }

    fn edits_for_import(&self) -> Vec<crate::kv::Edit> {
        let catalog = self.services.catalog();
        catalog.refresh();
        let index = catalog.read();
        let own = index
            .nodes()
            .filter(|node| *node.owner == *self.node().name() && !node.is_member());
        own.flat_map(|node| plan::items_of(&index, node, Stamped::IMPORTED))
            .map(Stamped::put)
            .collect()
    }

    /// Removes this member's records of other nodes. They include the copies that releases up to
    /// 0.1.4 announced for members of 0.1.0.
    async fn remove_own_records(&self) -> Result<(), WriteError> {
        let is_external =
            |id: &Arc<str>| RecordId::decode(id).is_some_and(|it| !it.node.is_empty());
        let names = self.services.directory().view.own_names("");
        let removals: Vec<_> = (names.into_iter().filter(is_external))
            .map(|id| OwnRecord {
                id,
                record: None,
                private: Bytes::new(),
            })
            .collect();
        if removals.is_empty() {
            return Ok(());
        }
        let number = self.services.write_to_memory(removals).await?;
        self.services.persisted(number).await
    }
}
