//! Results of commands that concern the agent itself.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thane_wire::rpc::Reloaded;

/// The result of a join.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "JoinResult")]
pub struct Joined {
    /// The number of addresses in the request.
    pub asked: usize,
    /// The number of members that responded. A host name may resolve to several.
    pub contacted: i64,
}

/// The result of a leave.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Left {
    /// Whether the agent left the cluster before it stopped. A failed leave is reported as an error
    /// instead.
    pub left: bool,
}

/// The result of a reload.
#[derive(Debug, Serialize, JsonSchema)]
pub struct ReloadDocument<'a> {
    /// The changed keys that take effect only after a restart.
    restart_required: &'a [String],
    /// Why individual settings were rejected. The rest were applied.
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
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct TagsChange {
    /// The tags to add or change.
    pub set: BTreeMap<String, String>,
    /// The names of the tags to remove.
    pub deleted: Vec<String>,
}
