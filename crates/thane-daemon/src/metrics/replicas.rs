//! Metrics of this agent's replicas: their freshness, their size, and the sessions and locks in
//! them.

use std::time::Duration;

use thane::Freshness;
use thane::consistent::limits::SESSIONS_MAX;

use super::text::Text;
use crate::replicas::{ConsistentUsage, Replicas, StoreReplica};

const STATES: [Freshness; 3] = [
    Freshness::Loading,
    Freshness::Current,
    Freshness::Stale {
        age: Duration::ZERO,
    },
];

/// Writes the metrics. A replica that is loading has no size metrics, because they would look like
/// data loss.
pub(super) fn write(text: &mut Text, replicas: &Replicas) {
    let states = replicas.freshness().flat_map(|(view, freshness)| {
        STATES.map(|state| {
            (
                [("view", view), ("state", state.name())],
                u8::from(state.name() == freshness.name()),
            )
        })
    });
    let help = "1 for the state that this agent's replica of the view is in (loading, current or \
                stale), otherwise 0.";
    text.family("thane_view_freshness", "gauge", help, states);
    let ages = replicas
        .freshness()
        .map(|(view, freshness)| ([("view", view)], freshness.age().as_secs_f64()));
    let help = "Time since a stale replica was last known to be current, or 0 if it is not stale.";
    text.family("thane_view_stale_age_seconds", "gauge", help, ages);
    if let Some(usage) = &replicas.consistent_usage {
        write_consistent(text, usage);
    }
    for (name, help, value) in STORE_GAUGES {
        let loaded = replicas
            .stores
            .iter()
            .filter(|store| store.freshness.is_loaded());
        text.family(
            name,
            "gauge",
            help,
            loaded.map(|store| ([("view", store.view())], value(store))),
        );
    }
}

fn write_consistent(text: &mut Text, usage: &ConsistentUsage) {
    let ConsistentUsage {
        revision,
        keys,
        bytes,
        bytes_max,
        sessions,
        locks,
        waiters,
        delays,
        is_partial,
    } = *usage;
    let help = "Revision of the last command that this agent's replica of the consistent keys has \
                applied.";
    text.gauge("thane_consistent_revision", help, revision);
    for (name, help, value) in [
        (
            "thane_consistent_keys",
            "Consistent keys, including the keys of locks.",
            keys,
        ),
        (
            "thane_consistent_bytes",
            "Size of all consistent keys and values, including a fixed overhead per key.",
            bytes,
        ),
        (
            "thane_consistent_max_bytes",
            "Size at which writes to consistent keys are rejected.",
            bytes_max,
        ),
        (
            "thane_consistent_sessions",
            "Open sessions in the cluster.",
            sessions,
        ),
        (
            "thane_consistent_max_sessions",
            "Number of open sessions at which new sessions are rejected.",
            SESSIONS_MAX,
        ),
    ] {
        text.gauge(name, help, value);
    }
    if is_partial {
        return;
    }
    for (name, help, value) in [
        (
            "thane_locks_held",
            "Locks that are held in the cluster, including keys acquired through Consul's API.",
            locks,
        ),
        (
            "thane_lock_waiters",
            "Sessions queued for a lock. Consul clients poll instead, and are not counted.",
            waiters,
        ),
        (
            "thane_locks_delayed",
            "Free locks that cannot be acquired until their lock delay expires.",
            delays,
        ),
    ] {
        text.gauge(name, help, value);
    }
}

type StoreGauge = (&'static str, &'static str, fn(&StoreReplica) -> u64);

const STORE_GAUGES: [StoreGauge; 6] = [
    (
        "thane_kv_keys",
        "Keys in this agent's replica of the store.",
        |store| store.status.keys,
    ),
    (
        "thane_kv_max_keys",
        "Number of keys at which the store rejects new keys.",
        StoreReplica::keys_max,
    ),
    (
        "thane_kv_bytes",
        "Size of this agent's replica of the store.",
        |store| store.status.bytes,
    ),
    (
        "thane_kv_max_bytes",
        "Size at which the store rejects writes.",
        StoreReplica::bytes_max,
    ),
    (
        "thane_kv_conflicts",
        "Values in the store that conflict with a concurrent write to the same key.",
        |store| store.status.conflicts,
    ),
    (
        "thane_kv_diverged_seconds",
        "Time for which the store has differed from other replicas without new writes.",
        |store| store.status.differs,
    ),
];
