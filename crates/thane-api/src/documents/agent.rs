//! Results of commands that concern the agent itself.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use thane_wire::rpc::Reloaded;

/// The result of a join.
#[derive(Debug, Serialize)]
pub struct Joined {
    /// The number of addresses given.
    pub asked: usize,
    /// The number of nodes that responded. One host name may resolve to several.
    pub contacted: i64,
}

/// The result of a leave.
#[derive(Debug, Serialize)]
pub struct Left {
    /// Whether the agent left the cluster before it stopped. A failed leave is reported as an error
    /// instead.
    pub left: bool,
}

/// The result of a reload.
#[derive(Debug, Serialize)]
pub struct ReloadDocument<'a> {
    restart_required: &'a [String],
    errors: &'a [String],
    warnings: &'a [String],
}

impl<'a> ReloadDocument<'a> {
    pub fn of(
        Reloaded {
            errors,
            warnings,
            restart_required,
        }: &'a Reloaded,
    ) -> Self {
        Self {
            restart_required,
            errors,
            warnings,
        }
    }
}

/// The result of a tag change.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct TagsChange {
    pub set: BTreeMap<String, String>,
    pub deleted: Vec<String>,
}
