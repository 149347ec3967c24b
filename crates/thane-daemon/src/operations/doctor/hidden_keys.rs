//! Finds the keys that exist only in the key space that the agent does not serve, for `doctor` and
//! the log.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use thane::blocking::spawn_blocking;
use thane::consistent::{ConsistentKv, Part, Usage};
use thane::kv::{Entry, Value};
use thane_api::doctor::diagnosis::HiddenKeys;
use thane_api::doctor::hidden_keys::{COUNT_MAX, FILE, describe};
use thane_api::key_space::{KeySpace, is_internal};
use tokio::time::{sleep, timeout};
use tracing::warn;

use crate::operations::Agent;

/// The interval between two counts for the log. It starts short, and doubles up to the maximum.
const INTERVAL_MIN: Duration = Duration::from_millis(250);
const INTERVAL_MAX: Duration = Duration::from_secs(60);
/// Maximum time that `doctor` waits for the voters to say which keys they have.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

/// The key space to compare with the other one. An agent that has always served the store by
/// default has none.
fn served(agent: &Agent) -> Option<KeySpace> {
    let space = agent.served_space().unwrap_or(KeySpace::Store);
    let is_chosen = space == KeySpace::Consistent || agent.key_space.is_some();
    (is_chosen || agent.has_switched_space.load(Ordering::Relaxed)).then_some(space)
}

fn is_plain(entry: &Entry) -> bool {
    matches!(entry.value, Value::Register(_)) && entry.ends.is_none() && !is_internal(&entry.key)
}

/// Counts the keys that `thane kv move` would move. Without a full replica, it asks the voters about
/// the first keys of the store.
pub(super) async fn count(agent: &Agent) -> Option<HiddenKeys> {
    if let Some(consistent) = agent.node.consistent_kv_if_there() {
        return count_with(agent, consistent).await;
    }
    served(agent).filter(|space| *space == KeySpace::Consistent)?;
    let store = agent.node.kv();
    let plain = store.list("").filter(is_plain).take(COUNT_MAX);
    let parts: Vec<_> = plain.map(|entry| Part::Key(entry.key)).collect();
    parts.first()?;
    let opening = agent.node.consistent_parts(&parts, Usage::Internal);
    count_with(agent, timeout(LOOKUP_TIMEOUT, opening).await.ok()?.ok()?).await
}

/// Returns `None` until the store has loaded.
async fn count_with(agent: &Agent, consistent: ConsistentKv) -> Option<HiddenKeys> {
    let served = served(agent)?;
    let store = Some(agent.node.kv()).filter(|store| store.freshness().is_loaded())?;
    let counting = spawn_blocking(move || match served {
        KeySpace::Consistent => store
            .list("")
            .filter(|it| is_plain(it) && is_missing(&consistent, &it.key))
            .take(COUNT_MAX)
            .count(),
        KeySpace::Store => {
            let pairs = consistent.list_stale("").into_iter();
            pairs
                .filter(|it| it.holder.is_none() && store.get(&it.key).is_none())
                .take(COUNT_MAX)
                .count()
        }
    });
    let count = counting.await.ok()? as u64;
    let has_switched = agent.has_switched_space.load(Ordering::Relaxed);
    Some(HiddenKeys {
        served: served.name().to_owned(),
        count,
        has_switched,
    })
}

fn is_missing(consistent: &ConsistentKv, key: &str) -> bool {
    consistent.read(|store| store.covers_key(key) && store.get(key).is_none())
}

/// Detects a change of key space since the last run, and logs a warning whenever keys become
/// hidden.
pub(crate) async fn warn_of_hidden_keys(agent: Arc<Agent>, data_dir: Option<PathBuf>) {
    let node = &agent.node;
    let space = agent.served_space().unwrap_or(KeySpace::Store);
    let file = data_dir.map(|directory| directory.join(FILE));
    let previous = file
        .as_ref()
        .and_then(|file| KeySpace::named(std::fs::read_to_string(file).ok()?.trim()));
    agent
        .has_switched_space
        .store(previous == Some(space.other()), Ordering::Relaxed);
    if previous.is_none() {
        remember(file.as_deref(), space).await;
    }
    let mut interval = INTERVAL_MIN;
    let mut has_warned = false;
    while served(&agent).is_some() {
        let needs_replica =
            agent.has_switched_space.load(Ordering::Relaxed) && !node.wants_partial_replica();
        if needs_replica && matches!(node.authority().await, Ok(Some(_))) {
            // An agent that may not have a replica stays without one, and its clients get the
            // reason.
            _ = node.consistent_kv().await;
        }
        // Only `doctor` is worth a request to the voters.
        if let Some(consistent) = node.consistent_kv_if_there()
            && let Some(hidden) = count_with(&agent, consistent).await
        {
            if let Some((problem, remedy)) =
                describe(&hidden).filter(|_| hidden.count > 0 && !has_warned)
            {
                warn!(target: "agent", "{problem}. {remedy}");
            }
            has_warned = hidden.count > 0;
            if hidden.count == 0 && agent.has_switched_space.swap(false, Ordering::Relaxed) {
                remember(file.as_deref(), space).await;
            }
        }
        sleep(interval).await;
        interval = INTERVAL_MAX.min(interval * 2);
    }
}

async fn remember(file: Option<&Path>, space: KeySpace) {
    let Some(file) = file.map(Path::to_owned) else {
        return;
    };
    let writing = spawn_blocking(move || {
        thane::files::replace(&file, format!("{}\n", space.name()).as_bytes())
    });
    if let Ok(Err(error)) = writing.await {
        warn!(target: "agent", "cannot write the file {FILE} in the data directory: {error}");
    }
}
