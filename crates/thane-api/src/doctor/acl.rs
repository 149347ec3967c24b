//! Checks for gaps in a cluster's ACLs.

use super::finding::{Finding, Severity, some_of};
use super::view::View;

/// Reports an anonymous policy, settings that name a missing policy, and members that do not
/// enforce ACLs.
pub(super) fn checks(view: &View) -> Vec<Finding> {
    let mut findings = Vec::new();
    if let Some(policy) = &view.diagnosis.acl.acl_anonymous_policy {
        let what = format!("requests without a token get the policy '{policy}'");
        let remedy = "Give every client a token. When the audit log shows no more anonymous \
                      requests, remove acl_anonymous_policy and reload the agent.";
        let severity = Severity::Warning;
        findings.push(Finding::new(
            severity,
            "acl-anonymous-policy",
            view.name(),
            what,
            remedy,
        ));
    }
    for (setting, policy) in &view.diagnosis.acl_missing_policies {
        let what = format!(
            "{setting} names the policy '{policy}', which does not exist and grants nothing"
        );
        let remedy = "Create the policy with 'thane acl policy set', or correct the setting and \
                      reload the agent.";
        findings.push(Finding::error(
            "acl-policy-missing",
            view.name(),
            what,
            remedy,
        ));
    }
    let open = view.diagnosis.members_without_acl.iter().flatten();
    let (own, others): (Vec<_>, Vec<_>) = open
        .map(String::as_str)
        .partition(|name| *name == view.name());
    if !own.is_empty() {
        let what = "this agent does not enforce ACLs, although other members do, so its clients \
                    can bypass the rules";
        let remedy = "Set acl = true, and restart the agent.";
        findings.push(Finding::error(
            "acl-not-everywhere",
            view.name(),
            what,
            remedy,
        ));
    }
    if !others.is_empty() {
        let what = format!(
            "these members do not enforce ACLs, so their clients can bypass the rules: {}",
            some_of(&others)
        );
        let remedy = "Set acl = true on those agents and restart them. \
                  If one is gone permanently, remove it with 'thane \
                      force-leave -prune'.";
        findings.push(Finding::error(
            "acl-not-everywhere",
            "cluster",
            what,
            remedy,
        ));
    }
    findings
}
