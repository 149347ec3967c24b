//! The parts of a diagnosis that describe the operator records.

use thane::{CollectExt, Node};
use thane_api::doctor::diagnosis::Diagnosis;
use thane_api::expiry;

use super::replicas::usage;
use super::survey::Survey;

/// Maximum number of missing policies reported, and of untrusted records.
const NAMES_MAX: usize = 20;

/// Returns the counters of rejected records, if the node replicates any.
pub(super) fn counters(node: &Node) -> impl Iterator<Item = (&'static str, u64)> + use<> {
    node.access()
        .map(|access| access.status())
        .into_iter()
        .flat_map(|status| {
            [
                ("operator_rejected_untrusted", status.rejected_untrusted),
                ("operator_rejected_forged", status.rejected_forged),
                ("operator_rejected_full", status.rejected_full),
            ]
        })
}

/// Returns the operator keys that the node trusts, separated by spaces.
pub(super) fn trusted_keys(node: &Node) -> String {
    let keys = node
        .access()
        .map_or_default(|access| access.snapshot().keys().to_vec());
    keys.iter()
        .map(ToString::to_string)
        .collect::<Vec<_>>()
        .join(" ")
}

pub(super) fn add(node: &Node, survey: &Survey, diagnosis: &mut Diagnosis) {
    let Some(access) = node.access() else { return };
    let status = access.status();
    let snapshot = access.snapshot();
    let now = access.now();
    let replica = &mut diagnosis.replica_operator;
    (replica.records, replica.records_max) =
        usage(status.grants.records, status.grants_max().records);
    (replica.bytes, replica.bytes_max) = usage(status.grants.bytes, status.grants_max().bytes);
    replica.bans = Some(status.bans.records);
    replica.untrusted = Some(status.untrusted);
    replica.disk = Some(
        if status.is_disk_failing {
            "failing"
        } else {
            "ok"
        }
        .to_owned(),
    );
    diagnosis.operator_keys.clone_from(&survey.operator_keys);
    diagnosis
        .operator_keys
        .insert(node.name().to_owned(), trusted_keys(node));
    diagnosis.records_untrusted = snapshot.untrusted().take(NAMES_MAX).collect_set();
    let due = expiry::due_tokens(&snapshot, now).take(NAMES_MAX);
    diagnosis.tokens_expiring = due
        .map(|(token, end)| (token.name.clone(), expiry::describe(end, now)))
        .collect_map();

    let named = snapshot
        .tokens()
        .filter(|token| !token.is_expired(now))
        .flat_map(|token| &token.policies);
    let missing = named
        .filter(|policy| snapshot.policy(policy).is_none())
        .collect_set();
    diagnosis.policies_missing = missing.into_iter().take(NAMES_MAX).cloned().collect_set();
}
