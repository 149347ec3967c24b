//! The encryption keys of all members.

use std::collections::BTreeMap;

use serde::Serialize;
use thane_wire::rpc::KeyReply;

/// The members' responses about their keys.
#[derive(Serialize)]
pub struct KeyringReport<'a> {
    /// `null` unless the request was to list keys.
    keys: Option<&'a BTreeMap<String, u64>>,
    messages: &'a BTreeMap<String, String>,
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
