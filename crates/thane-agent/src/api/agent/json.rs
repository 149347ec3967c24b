//! Results of commands that concern the agent itself.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use thane_wire::rpc::Reloaded;

/// The result of a join.
#[derive(Debug, Serialize)]
pub(crate) struct Joined {
    /// The number of addresses given.
    pub(crate) asked: usize,
    /// The number of nodes that responded. One host name may resolve to several.
    pub(crate) contacted: i64,
}

/// The result of a leave.
#[derive(Debug, Serialize)]
pub(crate) struct Left {
    /// Whether the agent left the cluster before it stopped. A failed leave is reported as an error instead.
    pub(crate) left: bool,
}

/// The result of a reload.
#[derive(Debug, Serialize)]
pub(crate) struct ReloadDocument<'a> {
    restart_required: &'a [String],
    errors: &'a [String],
    warnings: &'a [String],
}

impl<'a> ReloadDocument<'a> {
    pub(crate) fn of(Reloaded { errors, warnings, restart_required }: &'a Reloaded) -> Self {
        Self { restart_required, errors, warnings }
    }
}

/// The result of a tag change.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct TagsChange {
    pub(crate) set: BTreeMap<String, String>,
    pub(crate) deleted: Vec<String>,
}
