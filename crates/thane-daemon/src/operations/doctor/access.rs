//! The sections of a diagnosis that describe access control.

use thane::CollectExt;
use thane::access::Enforcement;
use thane_api::doctor::diagnosis::Diagnosis;
use thane_api::doctor::{KEY_CHARS, WireForm};

use super::acl_coverage::Coverage;
use crate::operations::{Agent, members};

/// Adds the members without ACLs if any member enforces them, and the policies in the settings if
/// this agent does.
pub(super) async fn add(agent: &Agent, diagnosis: &mut Diagnosis) {
    let coverage = Coverage::read(&agent.node).await;
    if coverage.has(Enforcement::Enforced) {
        // An open agent that is rebooting will serve the data when it returns.
        let departed = agent.node.acl_enforcement_of_departed().await;
        let absent = members::absent(&agent.node).await;
        let absent = absent
            .iter()
            .map(|member| &*member.name)
            .filter(|name| departed.get(*name) == Some(&Enforcement::Open));
        diagnosis.members_without_acl = Some(
            coverage
                .members(Enforcement::Open)
                .chain(absent)
                .map(str::to_owned)
                .collect_set(),
        );
    }
    let Some(access) = agent
        .node
        .access()
        .filter(|_| agent.authorizer.is_enforcing())
    else {
        return;
    };
    let settings = agent.authorizer.settings();
    let snapshot = access.snapshot();
    diagnosis
        .acl
        .acl_anonymous_policy
        .clone_from(&settings.anonymous_policy);
    diagnosis.acl.acl_dns_policy = Some(settings.dns_policy().to_owned());
    diagnosis.acl_missing_policies = diagnosis.acl.clone().into_wire();
    diagnosis
        .acl_missing_policies
        .retain(|_, name| snapshot.policy(name).is_none());
}

/// Shortens the gossip keys in a diagnosis to the characters that `doctor` shows. A numeric suffix
/// keeps the shortened keys distinct.
pub(super) fn redact_gossip_keys(diagnosis: &mut Diagnosis) {
    let keys = diagnosis
        .keys
        .keys()
        .chain(diagnosis.primary_keys.keys())
        .cloned()
        .collect_set();
    for (key, number) in keys.iter().zip(1..) {
        for section in [&mut diagnosis.keys, &mut diagnosis.primary_keys] {
            if let Some(holders) = section.remove(key) {
                section.insert(format!("{key:.KEY_CHARS$}#{number}"), holders);
            }
        }
    }
}

/// Removes the output of failed handlers, which can repeat a secret from their commands.
pub(super) fn redact_handler_output(diagnosis: &mut Diagnosis) {
    for failure in &mut diagnosis.handler_failed {
        failure.output.clear();
    }
}
