//! Results of commands that concern the agent itself.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// A cluster was joined.
#[derive(Debug, Serialize)]
pub(crate) struct Joined {
    /// Addresses that were named.
    pub(crate) asked: usize,
    /// Nodes that answered; a host name may stand for several.
    pub(crate) contacted: i64,
}

/// The agent has left.
#[derive(Debug, Serialize)]
pub(crate) struct Left {
    /// Whether the agent has left the cluster before it stopped. A leave that failed is an error instead.
    pub(crate) left: bool,
}

/// Changed tags.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct TagsChange {
    pub(crate) set: BTreeMap<String, String>,
    pub(crate) deleted: Vec<String>,
}
