//! The sections of a diagnosis that describe access control.

use std::collections::{BTreeMap, BTreeSet};

use thane::access::Enforcement;
use thane_wire::rpc::Stats;

use super::acl_coverage::Coverage;
use super::survey::Survey;
use crate::api::Agent;
use crate::doctor::KEY_CHARS;

/// Returns the section `members_without_acl` if any member enforces ACLs, and also `acl` and `acl_missing_policies` if
/// this agent does.
pub(super) async fn sections(agent: &Agent, survey: &Survey) -> Stats {
    let (mut sections, coverage) = (own_policies(agent), Coverage::read(&agent.node, survey).await);
    if coverage.has(Enforcement::Enforced) {
        let open = coverage.members(Enforcement::Open).map(|name| (name.to_owned(), String::new()));
        sections.insert("members_without_acl".to_owned(), open.collect());
    }
    sections
}

fn own_policies(agent: &Agent) -> Stats {
    let Some(access) = agent.node.access().filter(|_| agent.authorizer.is_enforcing()) else {
        return Stats::new();
    };
    let (settings, snapshot) = (agent.authorizer.settings(), access.snapshot());
    let policies = [
        ("acl_anonymous_policy", settings.anonymous_policy.as_deref()),
        ("acl_dns_policy", Some(settings.dns_policy())),
    ];
    let policies: BTreeMap<_, _> = policies
        .into_iter()
        .filter_map(|(setting, name)| Some((setting.to_owned(), name?.to_owned())))
        .collect();
    let mut missing = policies.clone();
    missing.retain(|_, name| snapshot.policy(name).is_none());
    Stats::from([("acl".to_owned(), policies), ("acl_missing_policies".to_owned(), missing)])
}

/// Shortens the gossip keys in a diagnosis to the characters that `doctor` shows. A numeric suffix keeps the shortened
/// keys distinct.
pub(super) fn redact_gossip_keys(diagnosis: &mut Stats) {
    const SECTIONS: [&str; 2] = ["keys", "primary_keys"];
    let keys = SECTIONS.iter().filter_map(|name| diagnosis.get(*name)).flat_map(BTreeMap::keys);
    let keys: BTreeSet<String> = keys.cloned().collect();
    for (key, number) in keys.iter().zip(1..) {
        let redacted = format!("{key:.KEY_CHARS$}#{number}");
        for name in SECTIONS {
            if let Some(section) = diagnosis.get_mut(name)
                && let Some(holders) = section.remove(key)
            {
                section.insert(redacted.clone(), holders);
            }
        }
    }
}
