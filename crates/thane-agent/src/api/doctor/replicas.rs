//! The sections of a diagnosis that describe the agent's replicas.

use std::collections::BTreeMap;

use thane::consistent::limits::{BYTES_MAX, SESSIONS_MAX};
use thane::kv::limits::{SYSTEM_BYTES_MAX, SYSTEM_KEYS_MAX};
use thane_wire::rpc::Stats;

use super::survey::{self, Survey};
use crate::api::Agent;
use crate::backup::RESTORE_MARKER;
use crate::replicas::{CONSISTENT, Replicas};

/// The diagnosis includes the limits, because `thane doctor` and the agent may run different releases.
pub(super) async fn sections(agent: &Agent, survey: Survey) -> Stats {
    let replicas = Replicas::read(&agent.node).await;
    let mut sections = Stats::new();
    let mut add = |view: &str, key: &str, value: &dyn ToString| {
        sections.entry(format!("replica_{view}")).or_default().insert(key.to_owned(), value.to_string());
    };
    for (view, freshness) in replicas.freshness() {
        add(view, "freshness", &freshness.name());
        add(view, "age_ms", &freshness.age().as_millis());
    }
    for store in &replicas.stores {
        add(store.view(), "keys", &store.status.keys);
        add(store.view(), "keys_max", &store.keys_max());
        add(store.view(), "bytes", &store.status.bytes);
        add(store.view(), "bytes_max", &store.bytes_max());
    }
    if agent.node.kv().get(RESTORE_MARKER).is_some() {
        add("store", "restore", &"incomplete");
    }
    // External services are the only part of the catalog with a cluster-wide limit.
    if let Ok(system) = agent.node.system().status().await {
        add("catalog", "keys", &system.keys);
        add("catalog", "keys_max", &SYSTEM_KEYS_MAX);
        add("catalog", "bytes", &system.bytes);
        add("catalog", "bytes_max", &SYSTEM_BYTES_MAX);
    }
    let queries =
        agent.registry().ok().and_then(|_| agent.node.services().prepared_queries().snapshot().ok());
    for query in queries.into_iter().flat_map(|(queries, _)| queries).filter(|query| query.is_shadowed) {
        add("shadowed_queries", &query.id, &query.definition.name);
    }
    if let Some(usage) = replicas.consistent_usage.or(survey.consistent) {
        add(CONSISTENT, "bytes", &usage.bytes);
        add(CONSISTENT, "bytes_max", &BYTES_MAX);
        add(CONSISTENT, "sessions", &usage.sessions);
        add(CONSISTENT, "sessions_max", &SESSIONS_MAX);
    }
    let mut http_kv = survey.http_kv;
    http_kv.extend(survey::http_kv(agent).map(|setting| (agent.node.name().to_owned(), setting)));
    sections.insert("http_kv".to_owned(), http_kv);
    sections
        .insert("survey".to_owned(), BTreeMap::from([("skipped".to_owned(), survey.skipped.to_string())]));
    sections
}
