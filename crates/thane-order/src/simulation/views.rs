//! The members' views of the consistent keys, which run the code of a real node, and the checkers
//! that watch them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use thane::Freshness;
use thane::calls::CallError;
use thane::consistent::{ConsistentStore, Lane, Link, Part, Scope, View};
use thane::sync::lock;
use thane::topics::authority::service;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::hosts::{Bug, World};
use super::keys::{LOCK, REGISTER};

/// Members that never vote.
pub(super) const NON_VOTERS: [&str; 2] = ["x", "y"];
/// The member whose replica is partial.
const PARTIAL: &str = NON_VOTERS[1];
/// A current replica has every write that was acknowledged this long ago.
const CURRENT_WITHIN: Duration = Duration::from_secs(5);
const SAMPLE_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Debug, Default)]
pub(super) struct Views(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    running: BTreeMap<String, (View, JoinSet<()>)>,
    /// The highest revision that each member has served, in any of its runs.
    served: BTreeMap<String, u64>,
    /// The value that each member's watcher received last.
    watched: BTreeMap<String, Option<Bytes>>,
    acknowledged: Vec<(Instant, u64)>,
    wrong: BTreeSet<String>,
}

struct SimLink {
    world: Arc<World>,
    name: String,
}

impl Link for SimLink {
    async fn voters(&self) -> Option<Vec<String>> {
        Some(self.world.voters())
    }

    async fn call(&self, _lane: Lane, voter: String, request: Bytes) -> Result<Bytes, CallError> {
        self.world
            .ask_or_hang(&self.name, &voter, service(0), request)
            .await
    }

    async fn reconnect(&self, _voters: Vec<String>) {}
}

impl Views {
    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.0)
    }

    pub(super) fn start(&self, world: &Arc<World>, name: &str) {
        let view = if name == PARTIAL {
            View::partial(name, Instant::now())
        } else {
            View::new(name)
        };
        view.keep(&[REGISTER, LOCK].map(|key| Part::Key(key.into())));
        let mut tasks = JoinSet::new();
        tasks.spawn(view.clone().run(SimLink {
            world: Arc::clone(world),
            name: name.to_owned(),
        }));
        tasks.spawn(watch(Arc::clone(world), name.to_owned(), view.clone()));
        self.state().running.insert(name.to_owned(), (view, tasks));
    }

    pub(super) fn stop(&self, name: &str) {
        self.state().running.remove(name);
    }

    pub(super) fn get(&self, name: &str) -> Option<View> {
        self.state().running.get(name).map(|(view, _)| view.clone())
    }

    pub(super) fn acknowledge(&self, revision: u64) {
        let mut state = self.state();
        let highest = state
            .acknowledged
            .last()
            .map_or(revision, |(_, before)| revision.max(*before));
        state.acknowledged.push((Instant::now(), highest));
    }

    /// Checks what a local read at this member would return now.
    fn sample(&self, name: &str, view: &View, bug: Bug) {
        let freshness = match view.freshness() {
            Freshness::Loading if bug == Bug::ServesWhileLoading => Freshness::Stale {
                age: Duration::ZERO,
            },
            Freshness::Stale { .. } if bug == Bug::IsNeverStale => Freshness::Current,
            freshness => freshness,
        };
        if !freshness.is_loaded() {
            return;
        }
        let revision = view.replica().revision();
        let mut state = self.state();
        if state
            .served
            .insert(name.to_owned(), revision)
            .is_some_and(|before| revision < before)
        {
            state
                .wrong
                .insert(format!("reads at {name} went back in time"));
        }
        if name == PARTIAL
            && state
                .running
                .values()
                .any(|(other, _)| differs(view, other))
        {
            let problem = "a partial replica differs from a full one at the same position";
            state.wrong.insert(problem.to_owned());
        }
        let old = state
            .acknowledged
            .partition_point(|(at, _)| at.elapsed() > CURRENT_WITHIN);
        let is_behind = state.acknowledged[..old]
            .last()
            .is_some_and(|(_, acknowledged)| revision < *acknowledged);
        if freshness == Freshness::Current && is_behind {
            state.wrong.insert(format!(
                "{name} claims to be current, but is missing old writes"
            ));
        }
    }

    /// Returns the violations of safety so far.
    pub(super) fn wrong(&self) -> Vec<String> {
        self.state().wrong.iter().cloned().collect()
    }

    /// Returns the members that are not up to date. Soon after the faults stop, the list must be
    /// empty.
    pub(super) fn lagging(&self) -> Vec<String> {
        let state = self.state();
        let acknowledged = state
            .acknowledged
            .last()
            .map_or(0, |(_, revision)| *revision);
        state
            .running
            .iter()
            .filter_map(|(name, (view, _))| {
                if view.freshness() != Freshness::Current
                    || view.replica().revision() < acknowledged
                {
                    return Some(format!("{name} has not caught up: {}", view.problem()));
                }
                (state.watched.get(name) != Some(&register(view)))
                    .then(|| format!("the watcher at {name} missed a change"))
            })
            .collect()
    }
}

fn register(view: &View) -> Option<Bytes> {
    let pair = |store: &ConsistentStore| store.cached_pairs().get(REGISTER).cloned();
    view.replica().read(pair).map(|pair| pair.value)
}

/// Whether two replicas at the same position disagree about what the partial one holds.
fn differs(partial: &View, full: &View) -> bool {
    let read = |store: &ConsistentStore| {
        let keys = [REGISTER, LOCK];
        let state = |key| (store.get(key).cloned(), store.is_delayed(key));
        let is_covered = keys.iter().all(|key| store.covers_key(key));
        is_covered.then(|| (store.position(), keys.map(state), store.bytes()))
    };
    let both = partial.replica().read(read).zip(full.replica().read(read));
    both.is_some_and(|(partial, full)| partial.0 == full.0 && partial != full)
}

/// Watches the register with one subscription for the whole run of the member, and samples its
/// view.
async fn watch(world: Arc<World>, name: String, view: View) {
    let mut changes = view.replica().changes(Scope::Key(REGISTER.to_owned()));
    if name == PARTIAL {
        // Its clients read a key only once it has loaded.
        view.covered(&[Part::Key(REGISTER.into())]).await;
    }
    let first = register(&view);
    world.views.state().watched.insert(name.clone(), first);
    loop {
        if tokio::time::timeout(SAMPLE_INTERVAL, changes.next())
            .await
            .is_ok()
        {
            world
                .views
                .state()
                .watched
                .insert(name.clone(), register(&view));
        }
        world.views.sample(&name, &view, world.bug);
    }
}
