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
        *replica = freshness.map(with_freshness).unwrap_or_default();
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
    diagnosis.replica_consistent.partial = describe_partial(&agent.node);
    diagnosis.hidden_keys = super::hidden_keys::count(agent)
        .await
        .filter(|hidden| hidden.count > 0);
    diagnosis.http_kv = survey::http_kv_settings(agent, survey);
    diagnosis.survey.skipped = survey.skipped as u64;
    diagnosis.survey.unset = survey.unset as u64;
}

/// Describes what the replica holds, if the agent is set to have a partial one.
fn describe_partial(node: &Node) -> Option<String> {
    if !node.wants_partial_replica() {
        return None;
    }
    let Some(parts) = node.loaded_consistent_parts() else {
        return Some("all, because it is a voter or a voter could not send parts".to_owned());
    };
    if parts.is_empty() {
        return Some("none, because nothing on it uses them".to_owned());
    }
    let count = |is_meant: fn(&Part) -> bool, noun| {
        plural(
            parts.iter().filter(|part| is_meant(part)).count() as u64,
            noun,
        )
    };
    let keys = count(|part| matches!(part, Part::Key(_)), "single key");
    let prefixes = count(|part| matches!(part, Part::Prefix(_)), "tree");
    let sessions = count(|part| matches!(part, Part::Session(_)), "session");
    let bytes = node.peek_consistent_keys(|store| store.cached_pairs().bytes());
    let kibibytes = bytes.unwrap_or(0).div_ceil(1 << 10);
    Some(format!(
        "{keys}, {prefixes} and {sessions} ({kibibytes} KiB)"
    ))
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
