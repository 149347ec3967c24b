//! Checks of member identities: why this agent is refused, and what `identity = "required"` refuses or would refuse.

use std::collections::BTreeMap;

use super::finding::{Finding, Severity, some_of};
use super::view::View;

const NEW_TOKEN: &str = "If it was revoked or its token was closed, create a token with 'thane identity token', and restart the agent \
    with it in join_token_file. If the machine was compromised, delete its data directory first. \
    If an operator key is not trusted, give all agents the same operator_public_keys.";

/// A section that lists members, and the finding for it.
struct Listing {
    section: &'static str,
    kind: &'static str,
    /// The finding's severity if `identity` is `optional`, and if it is `required`.
    severity: [Severity; 2],
    what: &'static str,
    remedy: &'static str,
}

const LISTINGS: [Listing; 9] = [
    Listing {
        section: "identity_hosts_revoked",
        kind: "identity-revoked-running",
        severity: [Severity::Note, Severity::Note],
        what: "these hosts are revoked, and keep trying to connect",
        remedy: "They are refused. Stop their agents.",
    },
    Listing {
        section: "identity_missing",
        kind: "identity-missing",
        severity: [Severity::Warning, Severity::Error],
        what: "these members have no identity, so identity = \"required\" shuts them out",
        remedy: "Give each a join token, and restart it with identity = \"optional\". Upgrade it first if it runs Serf or an older release.",
    },
    Listing {
        section: "identity_refused",
        kind: "identity-invalid",
        severity: [Severity::Warning, Severity::Error],
        what: "these members have an invalid identity, so identity = \"required\" shuts them out",
        remedy: "Run 'thane doctor' on each of them for the reason.",
    },
    Listing {
        section: "identity_unsigned",
        kind: "identity-unsigned",
        severity: [Severity::Note, Severity::Note],
        what: "the signatures of these members have not arrived yet",
        remedy: "They arrive with the next state exchange, unless the member is down.",
    },
    Listing {
        section: "identity_needs_voter",
        kind: "identity-role-voter",
        severity: [Severity::Warning, Severity::Error],
        what: "these voters do not have the role voter, so they cannot vote with identity = \"required\"",
        remedy: "Restart each with a join token that has -role=voter, or remove it with 'thane order remove'.",
    },
    Listing {
        section: "identity_revoked_voters",
        kind: "identity-voter-revoked",
        severity: [Severity::Warning, Severity::Warning],
        what: "these members are revoked, but still count toward the quorum of the voters",
        remedy: "Run 'thane order remove' for each of them on another voter. That needs a quorum; without one, see 'thane \
            order recover'.",
    },
    Listing {
        section: "identity_needs_locks",
        kind: "identity-role-locks",
        severity: [Severity::Warning, Severity::Error],
        what: "these members use consistent keys or locks, which their role does not allow with identity = \"required\"",
        remedy: "Restart each with a join token that has -role=locks, or stop using -http-kv=order and locks there.",
    },
    Listing {
        section: "identity_store_only",
        kind: "identity-role-store",
        severity: [Severity::Note, Severity::Note],
        what: "these agents have the role member, so their /v1/kv serves the store instead of the consistent keys",
        remedy: "Point the clients that need consistent keys at agents with the role locks.",
    },
    Listing {
        section: "identity_gateways",
        kind: "identity-role-gateway",
        severity: [Severity::Note, Severity::Note],
        what: "these gateways have the role member, so they cannot relay requests for consistent keys with identity = \"required\"",
        remedy: "If locks are used across cells, restart each with a join token that has -role=locks.",
    },
];

/// The counters of traffic that only a faulty or hostile sender causes, and what was dropped.
const ATTACKS: [(&str, &str); 3] = [
    ("impersonations", "messages in which a member claimed to be another"),
    ("packets_forged", "packets that failed authentication"),
    ("plain_streams_refused", "connections from hosts without an identity"),
];

pub(super) fn is_required(view: &View) -> bool {
    view.text("identity", "mode") == "required"
}

pub(super) fn is_refused(view: &View) -> bool {
    ["invalid", "refused_by"].iter().any(|key| !view.text("identity", key).is_empty())
}

/// A revoked voter has its own finding. The usual remedy for an unreachable voter, a restart, cannot help it.
pub(super) fn omit_revoked_voters(view: &View, about_voters: &mut Vec<Finding>) {
    let revoked = view.section("identity_revoked_voters");
    about_voters.retain(|finding| finding.kind != "order-voter" || !revoked.contains_key(&finding.subject));
}

/// If other members refuse this agent's identity, healthy voters look lost to it. The usual remedy,
/// `thane order recover`, would then cause a split brain.
pub(super) fn withhold_remedies_if_refused(view: &View, about_voters: &mut [Finding]) {
    if is_refused(view) {
        for finding in about_voters {
            "This agent's identity is refused, which may be the only cause. Before you change any voter, run 'thane doctor' on \
             another member."
                .clone_into(&mut finding.remedy);
        }
    }
}

/// The findings about the cluster, as one agent sees it.
pub(super) fn of_cluster(view: &View) -> Vec<Finding> {
    let names = |section| view.section(section).keys().map(String::as_str).collect::<Vec<_>>();
    let listed = LISTINGS.iter().filter(|listing| !view.section(listing.section).is_empty());
    let finding = |listing: &Listing| {
        let what = format!("{}: {}", listing.what, some_of(&names(listing.section)));
        Finding::new(
            listing.severity[usize::from(is_required(view))],
            listing.kind,
            "cluster",
            what,
            listing.remedy,
        )
    };
    let mut findings: Vec<_> = listed.map(finding).collect();
    findings.extend(of_refused_hosts(view));
    let mut optional = names("identity_optional");
    if view.text("identity", "mode") == "optional" {
        optional.insert(0, view.name());
    }
    if !optional.is_empty() {
        let what = format!(
            "these members still accept members without an identity, so identities protect nothing yet: {}",
            some_of(&optional)
        );
        let remedy = "When no other finding about identities remains, set identity = \"required\" on each agent, and reload it.";
        findings.push(Finding::new(Severity::Warning, "identity-optional", "cluster", what, remedy));
    }
    findings
}

/// One finding for each reason for which hosts are being refused.
fn of_refused_hosts(view: &View) -> impl Iterator<Item = Finding> {
    let mut by_reason = BTreeMap::<_, Vec<_>>::new();
    for (host, reason) in view.section("identity_hosts_refused") {
        by_reason.entry(reason).or_default().push(host.as_str());
    }
    by_reason.into_iter().map(|(reason, hosts)| {
        let what = format!("these hosts are being refused: {}; {reason}", some_of(&hosts));
        let remedy = "If they should be members, correct their settings or give them a token from 'thane identity token', \
                      and restart them. For an autoscaling group, also update its template.";
        Finding::new(Severity::Warning, "identity-hosts-refused", "cluster", what, remedy)
    })
}

/// The findings about one agent.
pub(super) fn of_agent(view: &View) -> Vec<Finding> {
    let text = |key| view.text("identity", key);
    let refused = match (text("invalid"), text("refused_by")) {
        ("", "") => None,
        ("", by) => Some(format!("the member at {by} refuses this agent: {}", text("refused_for"))),
        (reason, _) => Some(format!("this agent's identity is not valid: {reason}")),
    };
    let refused =
        refused.map(|what| Finding::new(Severity::Error, "identity-refused", view.name(), what, NEW_TOKEN));
    let dropped =
        ATTACKS.iter().filter(|(counter, _)| view.number("recent", counter) > 0).map(|(counter, what)| {
            let what = format!(
                "{what} in the last {}: {}",
                crate::format::span(view.window()),
                view.number("recent", counter)
            );
            let remedy = "They had no effect. The agent's log has the senders' addresses.";
            Finding::new(Severity::Note, "identity-traffic-refused", view.name(), what, remedy)
        });
    refused.into_iter().chain(dropped).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_revoked_voter_is_not_reported_as_merely_unreachable() {
        let revoked = [("v2".to_owned(), String::new())].into();
        let view = View::new("", [("identity_revoked_voters".to_owned(), revoked)].into(), Vec::new());
        let unreachable = |name| Finding::new(Severity::Warning, "order-voter", name, "", "");
        let mut findings = vec![unreachable("v2"), unreachable("v3")];
        omit_revoked_voters(&view, &mut findings);
        assert_eq!(findings.iter().map(|finding| &finding.subject).collect::<Vec<_>>(), ["v3"]);
    }
}
