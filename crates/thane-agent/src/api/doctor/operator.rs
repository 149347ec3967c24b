//! The parts of a diagnosis that describe the operator records.

use std::collections::BTreeSet;
use std::time::SystemTime;

use thane::Node;
use thane_wire::rpc::Stats;

/// Maximum number of missing policies reported, and of untrusted records.
const NAMES_MAX: usize = 20;

/// Returns the counters of rejected records, if the node replicates any.
pub(super) fn counters(node: &Node) -> impl Iterator<Item = (&'static str, u64)> + use<> {
    node.access().map(|access| access.status()).into_iter().flat_map(|status| {
        [
            ("operator_rejected_untrusted", status.rejected_untrusted),
            ("operator_rejected_forged", status.rejected_forged),
            ("operator_rejected_full", status.rejected_full),
        ]
    })
}

pub(super) fn add_sections(node: &Node, sections: &mut Stats) {
    let Some(access) = node.access() else { return };
    let (status, snapshot, now) = (access.status(), access.snapshot(), SystemTime::now());
    let replica = [
        ("records", status.grants.records.to_string()),
        ("records_max", status.grants_max().records.to_string()),
        ("bytes", status.grants.bytes.to_string()),
        ("bytes_max", status.grants_max().bytes.to_string()),
        ("bans", status.bans.records.to_string()),
        ("untrusted", status.untrusted.to_string()),
        ("disk", if status.is_disk_failing { "failing" } else { "ok" }.to_owned()),
    ];
    let section = sections.entry("replica_operator".to_owned()).or_default();
    section.extend(replica.map(|(key, value)| (key.to_owned(), value)));

    let untrusted = snapshot.untrusted().take(NAMES_MAX).map(|record| (record, String::new()));
    sections.insert("records_untrusted".to_owned(), untrusted.collect());

    let named = snapshot.tokens().filter(|token| !token.is_expired(now)).flat_map(|token| &token.policies);
    let missing: BTreeSet<_> = named.filter(|policy| snapshot.policy(policy).is_none()).collect();
    let missing = missing.into_iter().take(NAMES_MAX).map(|policy| (policy.clone(), String::new()));
    sections.insert("policies_missing".to_owned(), missing.collect());
}
