//! This member's decoded view of the catalog's keys in the system store.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use thane_wire::CollectExt;

use super::item::{self, Item, REMOVALS, Removal, Stamped};
use super::{ExternalCheck, ExternalNode, PREFIX, Part};
use crate::kv::Update;
use crate::services::record::Service;

/// Updates arrive one key at a time, so a service may be here without its node, or a check without
/// its service.
#[derive(Debug, Clone, Default)]
pub(crate) struct Records {
    items: BTreeMap<Arc<str>, Stamped>,
    /// The node, the service ID and the ID of each check.
    checks: BTreeSet<(String, String, String)>,
    /// The node, the check ID and the service ID for each check that a node or service names.
    named: BTreeSet<(String, String, String)>,
    /// The ID and the name of each node that has an ID.
    ids: BTreeSet<(String, String)>,
    /// After the watch has overflowed, the keys that it has not resent yet.
    unconfirmed: BTreeSet<Arc<str>>,
}

impl Records {
    pub(crate) fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    pub(crate) fn get(&self, node: &str, part: &Part) -> Option<&Stamped> {
        self.items.get(item::key(node, part).as_str())
    }

    /// The item that has the same key.
    pub(crate) fn at_key_of(&self, item: &Item) -> Option<&Stamped> {
        self.items.get(item.key().as_str())
    }

    pub(crate) fn node(&self, name: &str) -> Option<&ExternalNode> {
        let Item::Node(node) = &self.get(name, &Part::Node)?.item else {
            return None;
        };
        Some(node)
    }

    pub(crate) fn service(&self, node: &str, id: &str) -> Option<&Service> {
        let Item::Service { service, .. } = &self.get(node, &Part::Service(id.to_owned()))?.item
        else {
            return None;
        };
        Some(service)
    }

    pub(crate) fn check(&self, node: &str, id: &str) -> Option<&ExternalCheck> {
        let Item::Check { check, .. } = &self.get(node, &Part::Check(id.to_owned()))?.item else {
            return None;
        };
        Some(check)
    }

    /// All items of a node, including the node itself.
    pub(crate) fn on_node(&self, node: &str) -> impl Iterator<Item = &Stamped> + use<'_> {
        self.under(item::node_prefix(node))
    }

    pub(crate) fn services(&self, node: &str) -> impl Iterator<Item = &Service> + use<'_> {
        self.on_node(node)
            .filter_map(|stamped| match &stamped.item {
                Item::Service { service, .. } => Some(service),
                _ => None,
            })
    }

    /// The checks of a service, ordered by ID. With an empty `service`, the checks of the node
    /// itself.
    pub(crate) fn checks<'a>(
        &'a self,
        node: &'a str,
        service: &'a str,
    ) -> impl Iterator<Item = &'a ExternalCheck> {
        self.checks
            .range((node.to_owned(), service.to_owned(), String::new())..)
            .take_while(move |(at_node, of_service, _)| at_node == node && of_service == service)
            .filter_map(|(node, _, id)| self.check(node, id))
    }

    /// The IDs of the checks that a service or node refers to, but that have neither a record nor a
    /// tombstone.
    pub(crate) fn missing_checks<'a>(
        &'a self,
        node: &'a str,
        service: &str,
    ) -> impl Iterator<Item = &'a String> + use<'a> {
        let named = self
            .get(node, &item::parent(service))
            .into_iter()
            .flat_map(|parent| &parent.checks);
        named.filter(move |id| self.get(node, &Part::Check((*id).clone())).is_none())
    }

    /// The IDs of the services that refer to a check. An empty ID stands for the node.
    pub(crate) fn parents_naming<'a>(
        &'a self,
        node: &'a str,
        check: &'a str,
    ) -> impl Iterator<Item = &'a str> {
        self.named
            .range((node.to_owned(), check.to_owned(), String::new())..)
            .take_while(move |(at_node, id, _)| at_node == node && id == check)
            .map(|(_, _, service)| service.as_str())
    }

    /// The names of the nodes with this ID. There are several only after concurrent registrations.
    pub(crate) fn names_with_id<'a>(&'a self, id: &'a str) -> impl Iterator<Item = &'a str> {
        let from_id = self.ids.range((id.to_owned(), String::new())..);
        from_id
            .take_while(move |(found, _)| found == id)
            .map(|(_, name)| name.as_str())
    }

    pub(crate) fn has_removal(&self, owner: &str, node: &str, part: &Part) -> bool {
        self.items
            .contains_key(item::removal_key(owner, node, part).as_str())
    }

    /// The number of removals, counted up to `limit`.
    pub(crate) fn count_removals(&self, limit: usize) -> usize {
        self.under(REMOVALS.to_owned()).take(limit).count()
    }

    /// The removals that concern a member, with their stamps.
    pub(crate) fn removals_of(
        &self,
        owner: &str,
    ) -> impl Iterator<Item = (u64, &Removal)> + use<'_> {
        self.under(item::removals_prefix(owner))
            .filter_map(|stamped| match &stamped.item {
                Item::Removal(removal) => Some((stamped.stamp, removal)),
                _ => None,
            })
    }

    fn under(&self, prefix: String) -> impl Iterator<Item = &Stamped> {
        let from_prefix = self
            .items
            .range::<str, _>((Bound::Included(prefix.as_str()), Bound::Unbounded));
        from_prefix
            .take_while(move |(key, _)| key.starts_with(&prefix))
            .map(|(_, stamped)| stamped)
    }

    /// Applies an update of the system store. Returns the former and the new form of each item that
    /// has changed.
    pub(crate) fn apply(&mut self, update: Update) -> Vec<Item> {
        match update {
            Update::Is(entry)
                if entry.key.starts_with(PREFIX) || entry.key.starts_with(REMOVALS) =>
            {
                let stamped = Stamped::of(&entry);
                if stamped.is_none() {
                    tracing::warn!(target: "thane::serf", kind = "external_record_unreadable", "ignored the catalog record {:?}, which this release cannot read", entry.key);
                }
                self.set(entry.key, stamped)
            }
            Update::Is(_of_another_feature) => Vec::new(),
            Update::Gone(key) => self.set(key, None),
            Update::Again => {
                self.unconfirmed = self.items.keys().cloned().collect_set();
                Vec::new()
            }
            Update::Complete => std::mem::take(&mut self.unconfirmed)
                .into_iter()
                .flat_map(|key| self.set(key, None))
                .collect(),
        }
    }

    fn set(&mut self, key: Arc<str>, stamped: Option<Stamped>) -> Vec<Item> {
        self.unconfirmed.remove(&key);
        let before = match stamped.clone() {
            Some(stamped) => self.items.insert(key, stamped),
            None => self.items.remove(&key),
        };
        if let (Some(before), Some(after)) = (&before, &stamped)
            && (&before.item, &before.checks) == (&after.item, &after.checks)
        {
            return Vec::new();
        }
        for entry in before.iter().flat_map(named_entries) {
            self.named.remove(&entry);
        }
        self.named.extend(stamped.iter().flat_map(named_entries));
        let before = before.map(|before| before.item);
        let after = stamped.map(|after| after.item);
        match &before {
            Some(Item::Node(node)) => _ = self.ids.remove(&id_entry(node)),
            Some(Item::Check { node, check }) => _ = self.checks.remove(&check_entry(node, check)),
            _ => {}
        }
        match &after {
            Some(Item::Node(node)) if !node.id.is_empty() => _ = self.ids.insert(id_entry(node)),
            Some(Item::Check { node, check }) => _ = self.checks.insert(check_entry(node, check)),
            _ => {}
        }
        before.into_iter().chain(after).collect()
    }
}

fn id_entry(node: &ExternalNode) -> (String, String) {
    (node.id.clone(), node.name.clone())
}

fn named_entries(parent: &Stamped) -> impl Iterator<Item = (String, String, String)> + '_ {
    let (node, service) = parent.item.as_parent().unwrap_or_default();
    parent
        .checks
        .iter()
        .map(move |check| (node.to_owned(), check.clone(), service.to_owned()))
}

fn check_entry(node: &str, external: &ExternalCheck) -> (String, String, String) {
    (
        node.to_owned(),
        external.service_id.clone(),
        external.check.id.clone(),
    )
}
