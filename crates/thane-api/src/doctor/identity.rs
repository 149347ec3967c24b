//! Checks of member identities: why this agent is refused, and what `identity = "required"` refuses
//! or would refuse.

use std::collections::BTreeMap;

use thane::identity::Mode;

use super::counters::Counter;
use super::diagnosis::{Diagnosis, Identity};
use super::finding::{Finding, Severity, some_of};
use super::view::View;

const NEW_TOKEN: &str = "\
    If it was revoked or its token was closed, restart the agent with a new file from \
    'thane init', or with a token from 'thane identity token' in join_token_file. If the machine \
    was compromised, delete its data directory first. If an operator key is not trusted, give all \
    agents the same operator_public_keys. If they have them, this agent's data directory is from \
    another cluster: stop the agent, and move the directory aside.";

/// A section that lists members, and the finding for it.
struct Listing {
    names: fn(&Diagnosis) -> Vec<&str>,
    kind: &'static str,
    /// The finding's severity if `identity` is `optional`, and if it is `required`.
    severity: [Severity; 2],
    what: &'static str,
    remedy: &'static str,
}

const LISTINGS: [Listing; 9] = [
    Listing {
        names: |it| {
            it.identity_hosts_revoked
                .keys()
                .map(String::as_str)
                .collect()
        },
        kind: "identity-revoked-running",
        severity: [Severity::Note, Severity::Note],
        what: "these hosts are revoked, and keep trying to connect",
        remedy: "They are refused. Stop their agents.",
    },
    Listing {
        names: |it| it.identity_missing.iter().map(String::as_str).collect(),
        kind: "identity-missing",
        severity: [Severity::Warning, Severity::Error],
        what: "these members have no identity, so identity = \"required\" shuts them out",
        remedy: "Give each a join token, and restart it with identity = \"optional\". Upgrade it \
                 first if it runs Serf. If it is permanently gone, run 'thane \
                 force-leave -prune'.",
    },
    Listing {
        names: |it| it.identity_refused.keys().map(String::as_str).collect(),
        kind: "identity-invalid",
        severity: [Severity::Warning, Severity::Error],
        what: "these members have an invalid identity, so identity = \"required\" shuts them out",
        remedy: "Run 'thane doctor' on each of them for the reason.",
    },
    Listing {
        names: |it| it.identity_unsigned.iter().map(String::as_str).collect(),
        kind: "identity-unsigned",
        severity: [Severity::Note, Severity::Note],
        what: "the signatures of these members have not arrived yet",
        remedy: "They arrive with the next state exchange, unless the member is down.",
    },
    Listing {
        names: |it| it.identity_needs_voter.iter().map(String::as_str).collect(),
        kind: "identity-role-voter",
        severity: [Severity::Warning, Severity::Error],
        what: "these voters do not have the role voter, so they cannot vote with identity = \
               \"required\"",
        remedy: "Restart each with a join token that has -role=voter, or remove it with 'thane \
                 voters remove'.",
    },
    Listing {
        names: |it| {
            it.identity_revoked_voters
                .iter()
                .map(String::as_str)
                .collect()
        },
        kind: "identity-voter-revoked",
        severity: [Severity::Warning, Severity::Warning],
        what: "these members are revoked, but still count toward the quorum of the voters",
        remedy: "Run 'thane voters remove' for each of them on another voter. That needs a quorum; \
                 without one, see 'thane voters recover'.",
    },
    Listing {
        names: |it| it.identity_needs_locks.iter().map(String::as_str).collect(),
        kind: "identity-role-locks",
        severity: [Severity::Warning, Severity::Error],
        what: "these members use consistent keys or locks, which their role does not allow with \
               identity = \"required\"",
        remedy: "Restart each with a join token that has -role=locks, or stop using -http-kv=order \
                 and locks there.",
    },
    Listing {
        names: |it| it.identity_store_only.iter().map(String::as_str).collect(),
        kind: "identity-role-store",
        severity: [Severity::Note, Severity::Note],
        what: "these agents have the role member, so their /v1/kv serves the store instead of the \
               consistent keys",
        remedy: "Point the clients that need consistent keys at agents with the role locks.",
    },
    Listing {
        names: |it| it.identity_gateways.iter().map(String::as_str).collect(),
        kind: "identity-role-gateway",
        severity: [Severity::Note, Severity::Note],
        what: "these gateways have the role member, so they cannot relay requests for consistent \
               keys with identity = \"required\"",
        remedy: "If locks are used across cells, restart each with a join token that has -role=locks.",
    },
];

/// The counters of traffic that only a faulty or hostile sender causes, and what was dropped.
const ATTACKS: [(Counter, &str); 3] = [
    (
        |count| count.impersonations,
        "messages in which a member claimed to be another",
    ),
    (
        |count| count.packets_forged,
        "packets that failed authentication",
    ),
    (
        |count| count.plain_streams_refused,
        "connections from hosts without an identity",
    ),
];

pub(super) fn is_required(view: &View) -> bool {
    view.diagnosis.identity.mode == Some(Mode::Required)
}

pub(super) fn is_refused(view: &View) -> bool {
    view.diagnosis.identity.invalid.is_some() || view.diagnosis.identity.refused_by.is_some()
}

/// A revoked voter has its own finding. The usual remedy for an unreachable voter, a restart,
/// cannot help it.
pub(super) fn omit_revoked_voters(view: &View, about_voters: &mut Vec<Finding>) {
    let revoked = &view.diagnosis.identity_revoked_voters;
    about_voters
        .retain(|finding| finding.kind != "order-voter" || !revoked.contains(&finding.subject));
}

/// If other members refuse this agent's identity, healthy voters look lost to it. The usual remedy,
/// `thane voters recover`, would then cause a split brain.
pub(super) fn withhold_remedies_if_refused(view: &View, about_voters: &mut [Finding]) {
    if is_refused(view) {
        for finding in about_voters {
            "This agent's identity is refused, which may be the only cause. Before you change any \
             voter, run 'thane doctor' on another member."
                .clone_into(&mut finding.remedy);
        }
    }
}

/// The findings about the cluster, as one agent sees it.
pub(super) fn of_cluster(view: &View) -> Vec<Finding> {
    let listed = LISTINGS
        .iter()
        .filter(|listing| !(listing.names)(&view.diagnosis).is_empty());
    let mut findings: Vec<_> = listed
        .map(|listing| {
            let what = format!(
                "{}: {}",
                listing.what,
                some_of(&(listing.names)(&view.diagnosis))
            );
            Finding::new(
                listing.severity[usize::from(is_required(view))],
                listing.kind,
                "cluster",
                what,
                listing.remedy,
            )
        })
        .collect();
    findings.extend(of_refused_hosts(view));
    let mut optional: Vec<_> = view
        .diagnosis
        .identity_optional
        .iter()
        .map(String::as_str)
        .collect();
    if view.diagnosis.identity.mode == Some(Mode::Optional) {
        optional.insert(0, view.name());
    }
    if !optional.is_empty() {
        let what = format!(
            "these members still accept members without an identity, so identities protect nothing \
             yet: {}",
            some_of(&optional)
        );
        let remedy = "When no other finding about identities remains, set identity = \"required\" \
                      on each agent, and reload it.";
        findings.push(Finding::warning(
            "identity-optional",
            "cluster",
            what,
            remedy,
        ));
    }
    findings
}

/// One finding for each reason for which hosts are being refused.
fn of_refused_hosts(view: &View) -> impl Iterator<Item = Finding> {
    let mut by_reason = BTreeMap::<_, Vec<_>>::new();
    for (host, reason) in &view.diagnosis.identity_hosts_refused {
        by_reason.entry(reason).or_default().push(host.as_str());
    }
    by_reason.into_iter().map(|(reason, hosts)| {
        let what = format!(
            "these hosts are being refused: {}; {reason}",
            some_of(&hosts)
        );
        let remedy = "If they should be members, correct their settings or give them a token from \
                      'thane identity token', and restart them. For an autoscaling group, also \
                      update its template. If they belong to another cluster, remove this \
                      cluster's addresses from their seeds instead.";
        Finding::warning("identity-hosts-refused", "cluster", what, remedy)
    })
}

/// The findings about one agent.
pub(super) fn of_agent(view: &View) -> Vec<Finding> {
    let Identity {
        invalid,
        refused_by,
        refused_for,
        ..
    } = &view.diagnosis.identity;
    let refused = match (
        invalid,
        refused_by,
        refused_for.as_deref().unwrap_or_default(),
    ) {
        (None, None, _) => None,
        (None, Some(by), reason) => {
            Some(format!("the member at {by} refuses this agent: {reason}"))
        }
        (Some(reason), ..) => Some(format!("this agent's identity is not valid: {reason}")),
    };
    let refused =
        refused.map(|what| Finding::error("identity-refused", view.name(), what, NEW_TOKEN));
    let dropped = ATTACKS
        .iter()
        .filter(|(counter, _)| counter(&view.recent) > 0)
        .map(|(counter, what)| {
            let what = format!(
                "{what} in the last {}: {}",
                thane_term::format::span(view.window()),
                counter(&view.recent)
            );
            let remedy = "They had no effect. The agent's log has the senders' addresses.";
            Finding::note("identity-traffic-refused", view.name(), what, remedy)
        });
    refused.into_iter().chain(dropped).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_revoked_voter_is_not_reported_as_merely_unreachable() {
        let diagnosis = Diagnosis {
            identity_revoked_voters: ["v2".to_owned()].into(),
            ..Diagnosis::default()
        };
        let view = View::new("", diagnosis, Vec::new());
        let unreachable = |name| Finding::warning("order-voter", name, "", "");
        let mut findings = vec![unreachable("v2"), unreachable("v3")];
        omit_revoked_voters(&view, &mut findings);
        assert_eq!(
            findings
                .iter()
                .map(|finding| &finding.subject)
                .collect::<Vec<_>>(),
            ["v3"]
        );
    }
}
