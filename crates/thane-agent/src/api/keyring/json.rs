//! The encryption keys of all members.

use std::collections::BTreeMap;

use serde::Serialize;
use thane_wire::rpc::KeyReply;

/// What the members say about their keys.
#[derive(Serialize)]
pub(crate) struct KeyringReport<'a> {
    /// `null` unless they were asked for.
    keys: Option<&'a BTreeMap<String, u64>>,
    messages: &'a BTreeMap<String, String>,
    nodes: u64,
    responses: u64,
    errors: u64,
    /// Members that have failed, and were not asked to change anything.
    not_asked: &'a [String],
    /// `null` if all went well.
    error: Option<&'a str>,
}

impl<'a> KeyringReport<'a> {
    pub(crate) fn of(report: &'a KeyReply, not_asked: &'a [String], error: Option<&'a str>) -> Self {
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
