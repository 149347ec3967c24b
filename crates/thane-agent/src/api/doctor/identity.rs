//! The sections of a diagnosis that describe member identities.

use std::collections::BTreeMap;

use thane::Status;
use thane::cells::GATEWAY_TAG;
use thane::identity::{IdentityReport, Mode, Role, Standing};
use thane_wire::rpc::Stats;

use super::refused::RefusedHost;
use super::survey::{self, Survey};
use crate::api::Agent;

/// Returns the sections that start with `identity`, if this agent has one.
pub(super) async fn sections(agent: &Agent, survey: &Survey) -> Stats {
    let node = &agent.node;
    let Some(identities) = node.identities() else { return Stats::new() };
    let Ok(report) = identities.report().await else { return Stats::new() };
    let mut sections = Stats::new();
    let mut add = |section: &str, key: &str, value: String| {
        sections.entry(section.to_owned()).or_default().insert(key.to_owned(), value);
    };
    add("identity", "mode", report.mode.to_string());
    if let Some(reason) = report.own_refusal {
        add("identity", "invalid", reason.to_string());
    }
    if let Some(refusal) = &report.last_refusal {
        add("identity", "refused_by", refusal.by.to_string());
        add("identity", "refused_for", refusal.reason.to_string());
    }
    let others =
        report.members.iter().filter(|member| member.status != Status::Left && *member.name != *node.name());
    for member in others {
        match &member.standing {
            Standing::Valid { .. } => {}
            Standing::Refused { reason, .. } => add("identity_refused", &member.name, reason.to_string()),
            Standing::Missing => add("identity_missing", &member.name, String::new()),
            _ => add("identity_unsigned", &member.name, String::new()),
        }
    }
    for name in &survey.identity_optional {
        add("identity_optional", name, String::new());
    }
    let roles = roles(&report);
    // A host that has been given a new token may have joined through another agent.
    let has_joined = |name: &str| {
        let is_alive = report.members.iter().any(|it| *it.name == *name && it.status == Status::Alive);
        is_alive && roles.contains_key(name)
    };
    for host in RefusedHost::all_in(&report).iter().chain(&survey.refused_hosts) {
        if !has_joined(&host.name) {
            let section = if host.is_revoked { "identity_hosts_revoked" } else { "identity_hosts_refused" };
            add(section, &format!("{:?} at {}", host.name, host.ip), host.reason.clone());
        }
    }
    let is_below = |name: &str, needed| roles.get(name).is_some_and(|role| *role < needed);
    let voters = node.authority().await.ok().flatten().map(|card| card.voters).unwrap_or_default();
    for voter in voters.iter().filter(|voter| is_below(voter, Role::Voter)) {
        add("identity_needs_voter", voter, String::new());
    }
    for voter in
        voters.iter().filter(|voter| is_revoked(&report, voter) && !roles.contains_key(voter.as_str()))
    {
        add("identity_revoked_voters", voter, String::new());
    }
    for user in users_of_locks(agent, survey).iter().filter(|user| is_below(user, Role::Locks)) {
        add("identity_needs_locks", user, String::new());
    }
    let settings = http_kv_settings(agent, survey);
    if settings.values().any(|setting| setting == "order") {
        for (name, _) in
            settings.iter().filter(|(name, setting)| *setting == "store" && is_below(name, Role::Locks))
        {
            add("identity_store_only", name, String::new());
        }
    }
    if !voters.is_empty() {
        let members = node.members().await;
        let gateways = members.iter().filter(|member| member.tags().contains_key(GATEWAY_TAG));
        for gateway in gateways.filter(|gateway| is_below(&gateway.name, Role::Locks)) {
            add("identity_gateways", &gateway.name, String::new());
        }
    }
    sections
}

fn roles(report: &IdentityReport) -> BTreeMap<&str, Role> {
    let valid = report.members.iter().filter_map(|member| match member.standing {
        Standing::Valid { role, .. } => Some((&*member.name, role)),
        _ => None,
    });
    valid.collect()
}

fn is_revoked(report: &IdentityReport, name: &str) -> bool {
    report.revoked.iter().any(|revoked| revoked.name == name)
}

/// The members that serve the consistent keys over HTTP, or have a session.
fn users_of_locks(agent: &Agent, survey: &Survey) -> Vec<String> {
    let settings = http_kv_settings(agent, survey).into_iter();
    let mut users: Vec<_> =
        settings.filter(|(_, setting)| setting == "order").map(|(name, _)| name).collect();
    if let Some(kv) = agent.node.consistent_kv_if_there() {
        kv.read(|store| users.extend(store.sessions().map(|(_, session)| session.member.clone())));
    }
    users
}

/// The `-http-kv` setting of this agent and of each surveyed member.
fn http_kv_settings(agent: &Agent, survey: &Survey) -> BTreeMap<String, String> {
    let own = survey::http_kv(agent).map(|setting| (agent.node.name().to_owned(), setting));
    survey.http_kv.clone().into_iter().chain(own).collect()
}

/// Whether the agent has an identity, but still accepts members without one.
pub(super) fn is_optional(agent: &Agent) -> bool {
    agent.node.identities().is_some_and(|identities| identities.mode() == Mode::Optional)
}
