//! The keys and values that the catalog keeps in the system store.
//!
//! | key | value |
//! | --- | --- |
//! | `catalog/NODE/node`, `catalog/NODE/service/ID`, `catalog/NODE/check/ID` | an external node, service or check, or the tombstone of a check |
//! | `removed/MEMBER/NODE/...` | a deregistration of something that a failed member announces |
//! | `imported/MEMBER` | a receipt, while a member moves its external services into the store |

use std::collections::BTreeSet;
use std::fmt::Write as _;

use bytes::Bytes;
use thane_wire::gossip::digest;
use thane_wire::wire::{self, Last, wire};

use super::{ExternalCheck, ExternalNode, PREFIX, Part};
use crate::kv::{Action, Edit, Entry};
use crate::services::record::{Service, WithPlacement};

pub(crate) const REMOVALS: &str = "removed/";
/// The version of the values. Fields can be appended without raising it.
const VERSION: u32 = 1;
/// Maximum size of a name in a key, chosen so that three names fit. A longer name is abbreviated in
/// the key, and stored in full in the value.
const SEGMENT_BYTES_MAX: usize = 140;

/// The value of one key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Item {
    Node(ExternalNode),
    /// A service without its checks.
    Service {
        node: String,
        service: Service,
    },
    Check {
        node: String,
        check: ExternalCheck,
    },
    Removal(Removal),
    /// Replaces a deregistered check while a node or service still refers to it. Rewriting the
    /// parent record instead could undo a concurrent deregistration of the parent.
    Tombstone {
        node: String,
        check: String,
    },
}

/// Hides a part of a node for as long as the member that announces it is failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Removal {
    pub(crate) owner: String,
    pub(crate) node: String,
    pub(crate) part: Part,
}

/// An item with the time at which a client last set it, in milliseconds since 1970.
///
/// The stamp decides between concurrent values. The store's own timestamps cannot be used for this,
/// because some writes only rewrite an item unchanged.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Stamped {
    pub(crate) stamp: u64,
    pub(crate) item: Item,
    /// For a node or service, the IDs of the checks that it had when it was written.
    pub(crate) checks: Vec<String>,
}

wire! {
    struct ExternalNode { name, id, address, tagged_addresses, meta, locality }
    struct ExternalCheck { service_id, check, definition }
    enum Part { 1 Node, 2 Service(id), 3 Check(id) }
    struct Removal { owner, node, part }
    enum Item {
        1 Node(node), 2 Service { node, service: WithPlacement }, 3 Check { node, check }, 4 Removal(removal), 5 Tombstone { node, check }
    }
    struct Stamped { stamp, item, checks: Last }
    struct Versioned { version, stamped } => is_known
}

struct Versioned {
    version: u32,
    stamped: Stamped,
}

impl Versioned {
    fn is_known(&self) -> bool {
        self.version == VERSION
    }
}

impl Item {
    pub(crate) fn key(&self) -> String {
        match self {
            Self::Node(node) => key(&node.name, &Part::Node),
            Self::Service { node, service } => key(node, &Part::Service(service.id.clone())),
            Self::Check { node, check } => key(node, &Part::Check(check.check.id.clone())),
            Self::Removal(Removal { owner, node, part }) => removal_key(owner, node, part),
            Self::Tombstone { node, check } => key(node, &Part::Check(check.clone())),
        }
    }

    /// For the items that have checks: the node, and the ID of the service, which is empty for the
    /// node itself.
    pub(crate) fn as_parent(&self) -> Option<(&str, &str)> {
        match self {
            Self::Node(node) => Some((&node.name, "")),
            Self::Service { node, service } => Some((node, &service.id)),
            Self::Check { .. } | Self::Removal(_) | Self::Tombstone { .. } => None,
        }
    }

    /// For a check or its tombstone: the node, and the ID of the check.
    pub(crate) fn as_check(&self) -> Option<(&str, &str)> {
        match self {
            Self::Check { node, check } => Some((node, &check.check.id)),
            Self::Tombstone { node, check } => Some((node, check)),
            Self::Node(_) | Self::Service { .. } | Self::Removal(_) => None,
        }
    }
}

impl Stamped {
    /// The stamp of a node that was created only because a service or check needed a node. Any
    /// other value wins.
    pub(crate) const PROVISIONAL: u64 = 0;
    /// The stamp of an item adopted from a failed member of an earlier release, and of the removal
    /// that hides the original. That member may have a newer value.
    pub(crate) const ADOPTED: u64 = 1;
    /// The stamp of an item that a member has imported from its earlier release. Any registration
    /// is newer.
    pub(crate) const IMPORTED: u64 = 2;

    /// Creates an item that refers to no checks.
    pub(crate) fn new(stamp: u64, item: Item) -> Self {
        Self {
            stamp,
            item,
            checks: Vec::new(),
        }
    }

    /// Returns the winner among an entry's readable values. The result refers to the checks of all
    /// those values.
    pub(crate) fn of(entry: &Entry) -> Option<Self> {
        let values = entry.others.iter().rev().chain([&entry.value]);
        let readable = values.filter_map(|value| Self::decode(value.bytes()?));
        let mut checks = BTreeSet::new();
        let winner = readable
            .filter(|stamped| *stamped.item.key() == *entry.key)
            .inspect(|stamped| checks.extend(stamped.checks.iter().cloned()))
            .max_by_key(|stamped| stamped.stamp)?;
        Some(Self {
            checks: checks.into_iter().collect(),
            ..winner
        })
    }

    pub(crate) fn decode(value: &Bytes) -> Option<Self> {
        wire::decode(value)
            .ok()
            .map(|Versioned { stamped, .. }| stamped)
    }

    pub(crate) fn put(self) -> Edit {
        edit(self.item.key(), Action::Put(self.encode()))
    }

    pub(crate) fn encode(self) -> Bytes {
        wire::encode(&Versioned {
            version: VERSION,
            stamped: self,
        })
        .into()
    }
}

pub(crate) fn edit(key: String, action: Action) -> Edit {
    Edit {
        key,
        action,
        expects: None,
        lasts: None,
    }
}

pub(crate) fn key(node: &str, part: &Part) -> String {
    node_prefix(node) + &suffix(part)
}

pub(crate) fn node_prefix(node: &str) -> String {
    format!("{PREFIX}{}/", segment(node))
}

pub(crate) fn removal_key(owner: &str, node: &str, part: &Part) -> String {
    format!(
        "{}{}/{}",
        removals_prefix(owner),
        segment(node),
        suffix(part)
    )
}

pub(crate) fn removals_prefix(owner: &str) -> String {
    format!("{REMOVALS}{}/", segment(owner))
}

pub(crate) fn receipt_key(member: &str) -> String {
    format!("imported/{}", segment(member))
}

/// The service with this ID, or the node if the ID is empty.
pub(crate) fn parent(service: &str) -> Part {
    if service.is_empty() {
        Part::Node
    } else {
        Part::Service(service.to_owned())
    }
}

fn suffix(part: &Part) -> String {
    match part {
        Part::Node => "node".to_owned(),
        Part::Service(id) => format!("service/{}", segment(id)),
        Part::Check(id) => format!("check/{}", segment(id)),
    }
}

/// Encodes a name as one segment of a key.
fn segment(name: &str) -> String {
    let mut segment = String::new();
    // Writing to a string cannot fail.
    for character in name.chars() {
        if segment.len() >= SEGMENT_BYTES_MAX {
            _ = write!(segment, "%~{:016x}", digest(name.as_bytes()));
            break;
        } else if character.is_control() || matches!(character, '%' | '/') {
            _ = write!(segment, "%{:02X}", u32::from(character));
        } else {
            segment.push(character);
        }
    }
    segment
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_external_service_keeps_its_placement_as_0_1_4_stored_it() {
        use crate::services::ServiceAddress;
        let item = |service| Item::Service {
            node: "x".to_owned(),
            service,
        };
        let mut placed = Service {
            socket_path: "/s".to_owned(),
            ..Service::default()
        };
        placed.locality.zone = "z".to_owned();
        let entries = [("\0socket_path", "/s"), ("\0zone", "z")].map(|(name, value)| {
            let address = value.to_owned();
            (name.to_owned(), ServiceAddress { address, port: 0 })
        });
        let stored = wire::encode(&item(Service {
            tagged_addresses: entries.into(),
            ..Service::default()
        }));
        assert_eq!(wire::encode(&item(placed.clone())), stored);
        assert_eq!(wire::decode(&stored.into()), Ok(item(placed)));
    }
}
