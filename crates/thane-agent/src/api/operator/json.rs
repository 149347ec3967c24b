//! Policies, tokens and the result of a change in JSON.

use std::collections::BTreeMap;
use std::time::SystemTime;

use jiff::Timestamp;
use serde::Serialize;
use thane::access::{BUILT_IN_POLICIES, Rule, Rules, Scope, Snapshot, Token};
use thane_wire::rpc::OperatorSubmission;

/// All policies and tokens, each sorted by name.
#[derive(Debug, Serialize)]
pub(crate) struct AclDocument<'a> {
    pub(crate) policies: Vec<PolicyEntry<'a>>,
    pub(crate) tokens: Vec<TokenEntry<'a>>,
}

#[derive(Debug, Serialize)]
pub(crate) struct PolicyEntry<'a> {
    pub(crate) name: &'a str,
    pub(crate) built_in: bool,
    pub(crate) rules: Vec<RuleEntry<'a>>,
}

#[derive(Debug, Serialize)]
pub(crate) struct RuleEntry<'a> {
    kind: &'static str,
    name: &'a str,
    prefix: bool,
    policy: &'static str,
}

#[derive(Debug, Serialize)]
pub(crate) struct TokenEntry<'a> {
    pub(crate) name: &'a str,
    pub(crate) accessor_id: String,
    /// `valid`, `expired` or `revoked`.
    pub(crate) status: &'static str,
    pub(crate) policies: &'a [String],
    pub(crate) expires: Option<String>,
}

impl<'a> AclDocument<'a> {
    pub(crate) fn of(snapshot: &'a Snapshot, now: SystemTime) -> Self {
        let revoked = snapshot.revoked().map(|(id, name)| TokenEntry {
            name,
            accessor_id: id.accessor_id(),
            status: "revoked",
            policies: &[],
            expires: None,
        });
        let mut tokens: Vec<_> =
            snapshot.tokens().map(|token| TokenEntry::of(token, now)).chain(revoked).collect();
        tokens.sort_unstable_by(|left, right| {
            (left.name, &left.accessor_id).cmp(&(right.name, &right.accessor_id))
        });
        Self {
            policies: snapshot.policies().map(|(name, rules)| PolicyEntry::of(name, rules)).collect(),
            tokens,
        }
    }
}

impl<'a> PolicyEntry<'a> {
    fn of(name: &'a str, rules: &'a Rules) -> Self {
        let entry = |rule: &'a Rule| RuleEntry {
            kind: rule.kind.word(),
            name: &rule.name,
            prefix: rule.scope == Scope::Prefix,
            policy: rule.grant.word(),
        };
        Self { name, built_in: BUILT_IN_POLICIES.contains(&name), rules: rules.iter().map(entry).collect() }
    }
}

impl<'a> TokenEntry<'a> {
    fn of(token: &'a Token, now: SystemTime) -> Self {
        let expires = token.expires.map(|time| Timestamp::try_from(time).unwrap_or(Timestamp::MAX));
        Self {
            name: &token.name,
            accessor_id: token.id.accessor_id(),
            status: if token.is_expired(now) { "expired" } else { "valid" },
            policies: &token.policies,
            expires: expires.map(|time| format!("{time:.0}")),
        }
    }
}

#[derive(Debug, Serialize)]
pub(crate) struct SubmissionDocument {
    new: u64,
    outdated: u64,
    durable: bool,
    failed_members: Vec<String>,
    missed_cells: BTreeMap<String, String>,
}

impl SubmissionDocument {
    pub(crate) fn of(submission: OperatorSubmission) -> Self {
        let OperatorSubmission { new, outdated, is_durable, failed_members, missed_cells } = submission;
        Self { new, outdated, durable: is_durable, failed_members, missed_cells }
    }
}
