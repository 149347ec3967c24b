//! Copies of external services for members of earlier releases, which have no system store.
//!
//! Those members understand only records that another member announces. As long as the cluster has
//! any such member, each external node therefore has one *holder*, which announces copies of it.
//! Older members forward their changes to the holder, as they would to any owner.
//!
//! Every member sees all copies, so no election is needed. A holder keeps its nodes. If a node has
//! two holders, the holder with the lowest name wins. If a node has no holder, members take turns
//! to adopt it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use thane_core::kv::SYSTEM_NUMBER;
use thane_core::services::command::OwnRecord;
use thane_core::services::limits::RECORD_BYTES_MAX;
use thane_core::{Capabilities, Member, Status, Time, calls, services};
use thane_wire::CollectExt;
use thane_wire::gossip::digest;

use crate::kv::{Action, WriteError};
use crate::services::catalog::Node;
use crate::services::external::item::{self, Stamped};
use crate::services::external::records::Copies;
use crate::services::external::{ExternalServices, plan};
use crate::services::{Index, NodeRecord, Record, RecordId, Service};

/// How long each member waits for the previous candidate to adopt a node.
pub(crate) const TURN: Duration = Duration::from_secs(1);

/// Changes to this member's copies of one node. `None` removes a copy.
pub(crate) type Changes = Vec<(RecordId, Option<Bytes>)>;

/// The members with services, by release.
#[derive(Debug, Default)]
pub(crate) struct Peers {
    /// Members without a system store. Failed members are included, so that they find the copies as
    /// soon as they restart.
    pub(crate) earlier: BTreeMap<Arc<str>, Status>,
    /// The live members that can be holders.
    pub(crate) candidates: BTreeSet<Arc<str>>,
    /// The number of candidates whose turn comes before this member's.
    pub(crate) rank: usize,
}

impl Peers {
    pub(crate) fn new(own: &str, members: impl Iterator<Item = (Member, Capabilities)>) -> Self {
        let mut earlier = BTreeMap::new();
        let mut order = Vec::new();
        for (member, capabilities) in members {
            let has = |layer| capabilities.has(Capabilities::layer(layer));
            if has(services::NUMBER) && !has(SYSTEM_NUMBER) {
                earlier.insert(member.name, member.status);
            } else if has(SYSTEM_NUMBER) && member.status.is_live() {
                // A holder that does not support calls cannot receive forwarded changes, so it
                // ranks last.
                order.push((!has(calls::NUMBER), member.name));
            }
        }
        order.sort_unstable();
        let rank = order.iter().take_while(|(_, name)| **name != *own).count();
        Self {
            earlier,
            candidates: order.into_iter().map(|(_, name)| name).collect_set(),
            rank,
        }
    }
}

/// Decides which copies one member announces.
#[derive(Debug, Default)]
pub(crate) struct Holder {
    /// The time at which each node lost its holder.
    vacant: BTreeMap<Arc<str>, Time>,
    /// Whether this member is waiting for its turn to pick up a node.
    pub(crate) is_waiting: bool,
}

impl Holder {
    /// Returns the changes that bring this member's copies up to date, grouped by node.
    pub(crate) fn review(
        &mut self,
        index: &Index,
        own: &str,
        peers: &Peers,
        now: Time,
    ) -> Vec<Changes> {
        let all_copies = index.external().copies();
        let delay = TURN.saturating_mul(u32::try_from(peers.rank).unwrap_or(u32::MAX));
        let was_vacant = std::mem::take(&mut self.vacant);
        self.is_waiting = false;

        let mut wanted = BTreeMap::new();
        let needed =
            (!peers.earlier.is_empty()).then(|| index.nodes().filter(|node| node.is_external()));
        for node in needed.into_iter().flatten() {
            let holders = all_copies.get(&*node.name).into_iter().flatten();
            let live_holder = holders
                .clone()
                .find(|(member, _)| peers.candidates.contains(*member));
            let is_ours = if let Some((holder, _)) = live_holder {
                **holder == *own
            } else {
                let since = was_vacant.get(&node.name).copied().unwrap_or(now);
                self.vacant.insert(Arc::clone(&node.name), since);
                self.is_waiting |= now.since(since) < delay;
                now.since(since) >= delay
            };
            if is_ours {
                let abandoned = holders
                    .filter(|(member, _)| index.has_failed(member))
                    .map(|(_, copies)| copies);
                wanted.insert(
                    &*node.name,
                    without(copies_of(index, node), &abandoned.collect::<Vec<_>>()),
                );
            }
        }

        let held = |node: &str| all_copies.get(node).and_then(|holders| holders.get(own));
        for node in all_copies.keys().filter(|node| held(node).is_some()) {
            wanted.entry(node).or_default();
        }
        let changes = wanted
            .into_iter()
            .map(|(node, wanted)| difference(node, held(node), wanted));
        changes.filter(|changes| !changes.is_empty()).collect()
    }
}

/// The encoded copies of a node and its services, by service ID.
fn copies_of(index: &Index, node: &Node) -> BTreeMap<String, Bytes> {
    let about = NodeRecord {
        address: node.address.clone(),
        meta: node.meta.clone(),
        checks: node.checks.clone(),
    };
    let services = index
        .on_node(node)
        .map(|instance| Service::clone(&instance.service));
    let services = services.map(|service| (service.id.clone(), Record::Service(service)));
    let records = services.chain([(String::new(), Record::Node(about))]);
    records
        .map(|(id, record)| (id, encode(record)))
        .collect_map()
}

fn encode(mut record: Record) -> Bytes {
    let whole = record.encode_as_copy();
    if whole.len() <= RECORD_BYTES_MAX {
        return whole;
    }
    record
        .checks_mut()
        .iter_mut()
        .for_each(|check| check.output.clear());
    record.encode_as_copy()
}

/// Omits the copies that a failed holder has already announced. Earlier releases keep that holder's
/// copies, and would list both sets of copies.
fn without(mut copies: BTreeMap<String, Bytes>, abandoned: &[&Copies]) -> BTreeMap<String, Bytes> {
    let is_known = |id: &str, copy: &[u8]| {
        abandoned
            .iter()
            .any(|known| known.get(id) == Some(&digest(copy)))
    };
    copies.retain(|id, copy| id.is_empty() || !is_known(id, copy));
    if copies.iter().all(|(id, copy)| is_known(id, copy)) {
        copies.clear();
    }
    copies
}

fn difference(node: &str, held: Option<&Copies>, wanted: BTreeMap<String, Bytes>) -> Changes {
    let record_id = |service| RecordId {
        node: node.to_owned(),
        service,
        check: String::new(),
    };
    let obsolete = held
        .into_iter()
        .flat_map(Copies::keys)
        .filter(|id| !wanted.contains_key(*id));
    let mut changes: Changes = obsolete.map(|id| (record_id(id.clone()), None)).collect();
    let outdated = wanted
        .into_iter()
        .filter(|(id, copy)| held.and_then(|held| held.get(id)) != Some(&digest(copy)));
    changes.extend(outdated.map(|(id, copy)| (record_id(id), Some(copy))));
    changes
}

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
                replacements.extend(difference(&node.name, None, copies_of(&index, node)));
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

    /// Returns the write number to wait on for the copies to be durable.
    pub(crate) async fn write_copies(&self, changes: Changes) -> Result<u64, WriteError> {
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
