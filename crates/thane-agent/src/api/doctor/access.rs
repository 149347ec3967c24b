//! The sections of a diagnosis that describe access control.

use std::collections::{BTreeMap, BTreeSet};

use thane_wire::rpc::Stats;

use crate::api::Agent;
use crate::doctor::KEY_CHARS;

/// Returns the sections `acl`, `acl_missing_policies` and `members_without_acl`, if this agent enforces ACLs.
pub(super) fn sections(agent: &Agent, members_without_acl: &[String]) -> Stats {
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
    let members = members_without_acl.iter().map(|name| (name.clone(), String::new())).collect();
    Stats::from([
        ("acl".to_owned(), policies),
        ("acl_missing_policies".to_owned(), missing),
        ("members_without_acl".to_owned(), members),
    ])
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
