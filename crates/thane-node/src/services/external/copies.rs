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
use thane_core::services::limits::RECORD_BYTES_MAX;
use thane_core::{Capabilities, Member, Status, Time, calls, services};
use thane_wire::CollectExt;
use thane_wire::gossip::digest;

use super::records::Copies;
use crate::services::catalog::Node;
use crate::services::{Index, NodeRecord, Record, RecordId, Service};

/// How long each member waits for the previous candidate to adopt a node.
pub(super) const TURN: Duration = Duration::from_secs(1);

/// Changes to this member's copies of one node. `None` removes a copy.
pub(super) type Changes = Vec<(RecordId, Option<Bytes>)>;

/// The members with services, by release.
#[derive(Debug, Default)]
pub(super) struct Peers {
    /// Members without a system store. Failed members are included, so that they find the copies as
    /// soon as they restart.
    pub(super) earlier: BTreeMap<Arc<str>, Status>,
    /// The live members that can be holders.
    pub(super) candidates: BTreeSet<Arc<str>>,
    /// The number of candidates whose turn comes before this member's.
    pub(super) rank: usize,
}

impl Peers {
    pub(super) fn new(own: &str, members: impl Iterator<Item = (Member, Capabilities)>) -> Self {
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
pub(super) struct Holder {
    /// The time at which each node lost its holder.
    vacant: BTreeMap<Arc<str>, Time>,
    /// Whether this member is waiting for its turn to pick up a node.
    pub(super) is_waiting: bool,
}

impl Holder {
    /// Returns the changes that bring this member's copies up to date, grouped by node.
    pub(super) fn review(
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
pub(super) fn copies_of(index: &Index, node: &Node) -> BTreeMap<String, Bytes> {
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

pub(super) fn difference(
    node: &str,
    held: Option<&Copies>,
    wanted: BTreeMap<String, Bytes>,
) -> Changes {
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
