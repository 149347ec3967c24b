//! The sections of a diagnosis that describe member identities.

use std::collections::BTreeMap;

use thane::cells::GATEWAY_TAG;
use thane::identity::{IdentityReport, Mode, Role, Standing, format_key};
use thane::{CollectExt, Status};
use thane_api::doctor::diagnosis::{Diagnosis, Identity, Numbers};

use super::refused::RefusedHost;
use super::survey::{Survey, http_kv_settings};
use crate::operations::Agent;
use crate::replicas::voter_names;

/// Adds the sections that start with `identity`, if this agent has one.
pub(super) async fn add(agent: &Agent, survey: &Survey, diagnosis: &mut Diagnosis) {
    let node = &agent.node;
    let Some(identities) = node.identities() else {
        return;
    };
    let Ok(report) = identities.report().await else {
        return;
    };
    diagnosis.identity = Identity {
        mode: Some(report.mode),
        invalid: report.own_refusal.map(|reason| reason.to_string()),
        refused_by: report
            .last_refusal
            .as_ref()
            .map(|refusal| refusal.by.to_string()),
        refused_for: report
            .last_refusal
            .as_ref()
            .map(|refusal| refusal.reason.to_string()),
    };
    // A member that has left may be rebooting, and could not return without an identity.
    let others = report.members.iter().filter(|member| {
        let blocks_switch = report.mode == Mode::Optional && member.standing == Standing::Missing;
        (member.status != Status::Left || blocks_switch) && *member.name != *node.name()
    });
    for member in others {
        let name = member.name.to_string();
        match &member.standing {
            Standing::Valid { .. } => {}
            Standing::Refused { reason, .. } => {
                _ = diagnosis.identity_refused.insert(name, reason.to_string());
            }
            Standing::Missing => _ = diagnosis.identity_missing.insert(name),
            _ => _ = diagnosis.identity_unsigned.insert(name),
        }
    }
    diagnosis.identity_optional = survey.identity_optional.iter().cloned().collect_set();
    diagnosis.identity_departed = growing_groups(agent, &report);
    let roles = roles(&report);
    // A host that has been given a new token may have joined through another agent.
    let has_joined = |name: &str| {
        let is_alive = report
            .members
            .iter()
            .any(|it| *it.name == *name && it.status == Status::Alive);
        is_alive && roles.contains_key(name)
    };
    for host in RefusedHost::all_in(&report)
        .iter()
        .chain(&survey.refused_hosts)
    {
        if !has_joined(&host.name) {
            let section = if host.is_revoked {
                &mut diagnosis.identity_hosts_revoked
            } else {
                &mut diagnosis.identity_hosts_refused
            };
            section.insert(
                format!("{:?} at {}", host.name, host.ip),
                host.reason.clone(),
            );
        }
    }
    let is_below = |name: &str, needed| roles.get(name).is_some_and(|role| *role < needed);
    let voters = voter_names(node).await;
    diagnosis.identity_needs_voter = voters
        .iter()
        .filter(|it| is_below(it, Role::Voter))
        .cloned()
        .collect_set();
    let revoked = voters
        .iter()
        .filter(|it| is_revoked(agent, &report, it) && !roles.contains_key(it.as_str()));
    diagnosis.identity_revoked_voters = revoked.cloned().collect_set();
    let lacks_locks = |name: &String| is_below(name, Role::Locks);
    diagnosis.identity_needs_locks = users_of_locks(agent, survey)
        .into_iter()
        .filter(lacks_locks)
        .collect_set();
    let settings = http_kv_settings(agent, survey);
    if settings.values().any(|setting| setting == "order") {
        let with_store = settings
            .into_iter()
            .filter(|(_, setting)| setting == "store")
            .map(|(name, _)| name);
        diagnosis.identity_store_only = with_store.filter(lacks_locks).collect_set();
    }
    if !voters.is_empty() {
        let members = node.members().await;
        let gateways = members
            .iter()
            .filter(|member| member.tags().contains_key(GATEWAY_TAG));
        diagnosis.identity_gateways = gateways
            .map(|it| it.name.to_string())
            .filter(lacks_locks)
            .collect_set();
    }
}

/// Counts the absent members of each join token that has far more of them than live members.
fn growing_groups(agent: &Agent, report: &IdentityReport) -> Numbers {
    const ABSENT_MIN: u64 = 32;
    let alive = report
        .members
        .iter()
        .filter(|member| member.status == Status::Alive);
    let alive = alive.map(|member| &*member.name).collect_set();
    let mut counts = BTreeMap::<_, [u64; 2]>::new();
    for member in agent.roster.lasting() {
        counts.entry(member.token).or_default()[usize::from(alive.contains(&*member.name))] += 1;
    }
    let growing = counts
        .into_iter()
        .filter(|(_, [absent, live])| *absent >= ABSENT_MIN.max(2 * live));
    growing
        .map(|(token, [absent, _])| (format_key(&token), absent))
        .collect_map()
}

fn roles(report: &IdentityReport) -> BTreeMap<&str, Role> {
    let valid = report
        .members
        .iter()
        .filter_map(|member| match member.standing {
            Standing::Valid { role, .. } => Some((&*member.name, role)),
            _ => None,
        });
    valid.collect_map()
}

/// Whether a key with this name was revoked, and no absent member has the name with a new key.
fn is_revoked(agent: &Agent, report: &IdentityReport, name: &str) -> bool {
    let revoked = report.revoked.iter().filter(|it| it.name == name);
    let keys = revoked.map(|it| it.key).collect_set();
    !keys.is_empty()
        && agent
            .roster
            .unlisted(report)
            .iter()
            .all(|member| member.name != name || keys.contains(&member.key))
}

/// The members that serve the consistent keys over HTTP, or have a session.
fn users_of_locks(agent: &Agent, survey: &Survey) -> Vec<String> {
    let settings = http_kv_settings(agent, survey).into_iter();
    let mut users: Vec<_> = settings
        .filter(|(_, setting)| setting == "order")
        .map(|(name, _)| name)
        .collect();
    if let Some(kv) = agent.node.consistent_kv_if_there() {
        kv.read(|store| users.extend(store.sessions().map(|(_, session)| session.member.clone())));
    }
    users
}

/// Whether the agent has an identity, but still accepts members without one.
pub(super) fn is_optional(agent: &Agent) -> bool {
    agent
        .node
        .identities()
        .is_some_and(|identities| identities.mode() == Mode::Optional)
}
