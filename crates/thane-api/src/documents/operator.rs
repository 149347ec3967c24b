//! Policies, tokens and the result of a change in JSON.

use std::collections::BTreeMap;
use std::time::SystemTime;

use aws_lc_rs::digest::{SHA256, digest};
use jiff::Timestamp;
use schemars::JsonSchema;
use serde::Serialize;
use thane::SortExt;
use thane::access::{BUILT_IN_POLICIES, Record, Rule, Rules, Scope, Snapshot, Token};
use thane_wire::rpc::OperatorSubmission;

/// Returns the SHA-256 of these records in hexadecimal. Their order does not matter.
pub fn digest_of(records: &[&Record]) -> String {
    let mut encoded: Vec<_> = records
        .iter()
        .map(|record| &record.as_bytes()[..])
        .collect();
    encoded.sort_unstable();
    let sum = digest(&SHA256, &encoded.concat());
    sum.as_ref()
        .try_into()
        .map_or_default(|sum| thane::identity::format_key(&sum))
}

/// All policies and tokens, each sorted by name.
#[derive(Debug, Serialize, JsonSchema)]
pub struct AclDocument<'a> {
    pub policies: Vec<PolicyEntry<'a>>,
    pub tokens: Vec<TokenEntry<'a>>,
}

#[derive(Debug, Serialize, JsonSchema)]
#[schemars(inline)]
pub struct PolicyEntry<'a> {
    pub name: &'a str,
    pub built_in: bool,
    pub rules: Vec<RuleEntry<'a>>,
}

#[derive(Debug, Serialize, JsonSchema)]
#[schemars(inline)]
pub struct RuleEntry<'a> {
    /// `key`, `service`, `operator` and so on.
    kind: &'static str,
    /// Empty for a kind without names.
    name: &'a str,
    /// Whether the rule covers every name that starts with `name`.
    prefix: bool,
    #[schemars(extend("enum" = ["read", "write", "deny"]))]
    policy: &'static str,
}

#[derive(Debug, Serialize, JsonSchema)]
#[schemars(inline)]
pub struct TokenEntry<'a> {
    pub name: &'a str,
    pub accessor_id: String,
    #[schemars(extend("enum" = ["valid", "expired", "revoked"]))]
    pub status: &'static str,
    pub policies: &'a [String],
    #[schemars(extend("format" = "date-time"))]
    pub expires: Option<String>,
}

impl<'a> AclDocument<'a> {
    pub fn of(snapshot: &'a Snapshot, now: SystemTime) -> Self {
        let revoked = snapshot.revoked().map(|(id, name)| TokenEntry {
            name,
            accessor_id: id.accessor_id(),
            status: "revoked",
            policies: &[],
            expires: None,
        });
        let mut tokens: Vec<_> = snapshot
            .tokens()
            .map(|token| TokenEntry::of(token, now))
            .chain(revoked)
            .collect();
        tokens.sort_indirect_by(|left, right| {
            (left.name, &left.accessor_id).cmp(&(right.name, &right.accessor_id))
        });
        Self {
            policies: snapshot
                .policies()
                .map(|(name, rules)| PolicyEntry::of(name, rules))
                .collect(),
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
        Self {
            name,
            built_in: BUILT_IN_POLICIES.contains(&name),
            rules: rules.iter().map(entry).collect(),
        }
    }
}

impl<'a> TokenEntry<'a> {
    fn of(token: &'a Token, now: SystemTime) -> Self {
        let expires = token
            .expires
            .map(|time| Timestamp::try_from(time).unwrap_or(Timestamp::MAX));
        Self {
            name: &token.name,
            accessor_id: token.id.accessor_id(),
            status: if token.is_expired(now) {
                "expired"
            } else {
                "valid"
            },
            policies: &token.policies,
            expires: expires.map(|time| format!("{time:.0}")),
        }
    }
}

#[derive(Debug, Serialize, JsonSchema)]
pub struct SubmissionDocument {
    /// The number of records that this agent did not have yet.
    new: u64,
    /// The number of records that a later one has replaced.
    outdated: u64,
    /// Whether the records are on this agent's disk.
    durable: bool,
    /// Members that receive the records when they return.
    failed_members: Vec<String>,
    /// The reason for each cell that did not accept the records.
    missed_cells: BTreeMap<String, String>,
}

impl SubmissionDocument {
    pub fn of(submission: OperatorSubmission) -> Self {
        let OperatorSubmission {
            new,
            outdated,
            is_durable,
            failed_members,
            missed_cells,
        } = submission;
        Self {
            new,
            outdated,
            durable: is_durable,
            failed_members,
            missed_cells,
        }
    }
}
