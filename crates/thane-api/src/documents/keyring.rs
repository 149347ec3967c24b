//! The encryption keys of all members.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::Serialize;
use thane_wire::rpc::KeyReply;

/// The members' responses about their keys.
#[derive(Serialize, JsonSchema)]
pub struct KeyringReport<'a> {
    /// The number of members that have each key. Set only when listing.
    keys: Option<&'a BTreeMap<String, u64>>,
    /// Messages from individual members, by name, and warnings about those that missed a change.
    messages: &'a BTreeMap<String, String>,
    /// The number of members that were queried.
    nodes: u64,
    responses: u64,
    errors: u64,
    /// Failed members, which did not receive the change.
    not_asked: &'a [String],
    /// `null` on success.
    error: Option<&'a str>,
}

impl<'a> KeyringReport<'a> {
    pub fn of(report: &'a KeyReply, not_asked: &'a [String], error: Option<&'a str>) -> Self {
        Self {
            keys: report.keys.as_ref(),
            messages: &report.messages,
            nodes: report.nodes,
            responses: report.responses,
            errors: report.errors,
            not_asked,
            error,
        }
    }
}
