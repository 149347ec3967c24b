//! The sections of a diagnosis that describe the agent's replicas.

use thane::consistent::Part;
use thane::consistent::limits::SESSIONS_MAX;
use thane::kv::limits::{SYSTEM_BYTES_MAX, SYSTEM_KEYS_MAX};
use thane::{Freshness, Node};
use thane_api::backup::RESTORE_MARKER;
use thane_api::doctor::diagnosis::{Diagnosis, Replica};
use thane_term::format::plural;

use super::survey::{self, Survey};
use crate::events::kv::Store;
use crate::operations::Agent;
use crate::replicas::Replicas;

pub(super) async fn add(agent: &Agent, survey: &Survey, diagnosis: &mut Diagnosis) {
    let replicas = Replicas::read(&agent.node).await;
    for (replica, freshness) in [
        (&mut diagnosis.replica_consistent, replicas.consistent),
        (&mut diagnosis.replica_catalog, replicas.catalog),
        (&mut diagnosis.replica_operator, replicas.operator),
        (&mut diagnosis.replica_cells, replicas.cells),
    ] {
        *replica = freshness.map_or_default(with_freshness);
    }
    for store in &replicas.stores {
        let mut replica = with_freshness(store.freshness);
        (replica.keys, replica.keys_max) = usage(store.status.keys, store.keys_max());
        (replica.bytes, replica.bytes_max) = usage(store.status.bytes, store.bytes_max());
        match store.store {
            Store::Own => diagnosis.replica_store = replica,
            Store::Shared => diagnosis.replica_shared = replica,
        }
    }
    diagnosis.replica_store.restore = agent
        .node
        .kv()
        .get(RESTORE_MARKER)
        .map(|_| "incomplete".to_owned());
    // External services are the only part of the catalog with a cluster-wide limit.
    if let Ok(system) = agent.node.system().status().await {
        let replica = &mut diagnosis.replica_catalog;
        (replica.keys, replica.keys_max) = usage(system.keys, SYSTEM_KEYS_MAX);
        (replica.bytes, replica.bytes_max) = usage(system.bytes, SYSTEM_BYTES_MAX);
    }
    let queries = agent
        .registry()
        .ok()
        .and_then(|_| agent.node.services().prepared_queries().snapshot().ok());
    for query in queries
        .into_iter()
        .flat_map(|(queries, _)| queries)
        .filter(|query| query.is_shadowed)
    {
        diagnosis
            .replica_shadowed_queries
            .insert(query.id.clone(), query.definition.name.clone());
    }
    if let Some(used) = replicas.consistent_usage.or(survey.consistent) {
        let replica = &mut diagnosis.replica_consistent;
        replica.keys = Some(used.keys as u64);
        (replica.bytes, replica.bytes_max) = usage(used.bytes, used.bytes_max);
        (replica.sessions, replica.sessions_max) = usage(used.sessions, SESSIONS_MAX);
    }
    let replica = &mut diagnosis.replica_consistent;
    replica.partial = describe_held(&agent.node).await;
    replica.voter_without_room = agent.node.voter_without_room();
    if let Some((used, max)) = agent.node.subscribed_bytes() {
        (replica.watched_bytes, replica.watched_bytes_max) = usage(used, max);
    }
    diagnosis.hidden_keys = super::hidden_keys::count(agent)
        .await
        .filter(|hidden| hidden.count > 0);
    diagnosis.http_kv = survey::http_kv_settings(agent, survey);
    diagnosis.survey.skipped = survey.skipped as u64;
    diagnosis.survey.unset = survey.unset as u64;
}

/// Describes which consistent keys a non-voter holds. It names none, because the caller may not be
/// allowed to read them.
async fn describe_held(node: &Node) -> Option<String> {
    let card = node.authority().await.ok()??;
    if card.voters.iter().any(|voter| voter == node.name()) {
        return None;
    }
    let parts = node.loaded_consistent_parts();
    let text = match (&parts, node.wants_partial_replica()) {
        (Some(parts), true) if !parts.is_empty() => return Some(describe_parts(node, parts)),
        (Some(_), true) => "none, because nothing on it uses them",
        (Some(_), false) => "none yet, and loads all of them on first use",
        (None, _) if node.consistent_kv_if_there().is_none() => {
            "no complete copy yet, because it is still loading all of them"
        }
        (None, true) => {
            "all until it restarts, because it was a voter, has followed a voter of an earlier \
             release, or has a session with very many locks"
        }
        (None, false) => "all",
    };
    Some(text.to_owned())
}

fn describe_parts(node: &Node, parts: &[Part]) -> String {
    let bytes = node.peek_consistent_keys(|store| store.cached_pairs().bytes());
    let kibibytes = bytes.unwrap_or(0).div_ceil(1 << 10);
    if parts.contains(&Part::Prefix("".into())) {
        return format!("all, for as long as a client uses them all ({kibibytes} KiB)");
    }
    let count = |is_meant: fn(&Part) -> bool| parts.iter().filter(|part| is_meant(part)).count();
    let keys = plural(count(|it| matches!(it, Part::Key(_))) as u64, "single key");
    let sessions = plural(count(|it| matches!(it, Part::Session(_))) as u64, "session");
    let prefixes = match count(|it| matches!(it, Part::Prefix(_))) {
        1 => "1 prefix".to_owned(),
        count => format!("{count} prefixes"),
    };
    format!("{keys}, {prefixes} and {sessions} ({kibibytes} KiB)")
}

fn with_freshness(freshness: Freshness) -> Replica {
    let age_ms = Some(freshness.age().as_millis() as u64);
    Replica {
        freshness: Some(freshness.name().to_owned()),
        age_ms,
        ..Replica::default()
    }
}

/// Converts an amount in use and its limit.
pub(super) fn usage(used: impl TryInto<u64>, max: impl TryInto<u64>) -> (Option<u64>, Option<u64>) {
    (used.try_into().ok(), max.try_into().ok())
}
