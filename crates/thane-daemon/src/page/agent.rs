//! A running agent as the source for the web UI.

use std::sync::Arc;
use std::time::Duration;

use thane::access::{self, Need, Principal};
use thane::consistent::{ConsistentStore, Part};
use thane::kv::{Kv, KvEvent};
use thane::services::InstanceEvent;
use thane::sync::lock;
use thane::{Error, Event, Events, Node};
use thane_api::places::Measured;
use thane_http::BoxFuture;
use thane_wire::rpc::{
    Explain, Explanation, History, ListIdentities, ListTopics, MemberIdentity, ReadHistory,
    ReadKeySpaces,
};
use tokio::sync::broadcast::Receiver;
use tokio::sync::broadcast::error::RecvError;
use tokio::time::sleep;

use super::changes::{ChangeLog, Kind, What};
use super::consistent::Contents;
use super::members::{Follower, member_change, millis};
use super::services::{self, OwnInstances, ServiceEntry};
use super::summary::{Compared, Summary};
use super::{About, ConsistentValue, ConsistentView, KeyList, Snapshot, Source, StoredKey};
use crate::operations::consistent::InspectConsistentKeys;
use crate::operations::doctor::AskForKeys;
use crate::operations::explain::Clock;
use crate::operations::store::InspectStore;
use crate::operations::{Backend, Caller, Operation};
use crate::replicas::catalog_freshness;

/// At most one key change is logged per interval. The others show only in the store's statistics.
const KEY_INTERVAL: Duration = Duration::from_secs(1);
/// While the page is open, the members are queried for their keys again after this long.
const KEYS_MAX_AGE: Duration = Duration::from_secs(300);
/// Maximum number of characters shown of an event's payload.
const PAYLOAD_MAX: usize = 200;

/// An agent's view of the cluster.
///
/// Every viewer has read access to `operator`. A viewer's requests for keys go through the API
/// layer with that viewer's principal. The snapshot and the log of changes are computed once for
/// all viewers, so they observe the node directly.
#[derive(Debug)]
pub(crate) struct AgentSource {
    backend: Arc<Backend>,
    node: Node,
    log: Arc<ChangeLog>,
}

impl AgentSource {
    /// Creates the source, and a future that records the agent's changes until it stops.
    pub(crate) fn new(
        backend: &Arc<Backend>,
        node: &Node,
    ) -> (Self, impl Future<Output = ()> + use<>) {
        let clock = Clock::now(node.now());
        let log = Arc::new(ChangeLog::new(millis(clock.unix_now_ns)));
        let recorder = Recorder {
            events: node.events(),
            instances: node.services().catalog().events(),
            follower: Follower::default(),
            backend: Arc::clone(backend),
            node: node.clone(),
            log: Arc::clone(&log),
        };
        let keys = record_keys(node.clone(), Arc::clone(&log));
        let follows = async {
            tokio::join!(recorder.run(), keys);
        };
        (
            Self {
                backend: Arc::clone(backend),
                node: node.clone(),
                log,
            },
            follows,
        )
    }

    async fn call<O: Operation>(
        &self,
        viewer: Principal,
        operation: O,
    ) -> Result<O::Output, Error> {
        Caller::new(&self.backend, viewer).call(operation).await
    }
}

impl Source for AgentSource {
    fn log(&self) -> &ChangeLog {
        &self.log
    }

    fn snapshot(&self) -> BoxFuture<'_, Snapshot> {
        let node = &self.node;
        Box::pin(async move {
            let members = node.members().await;
            let measured = Measured {
                coordinates: node.coordinates().await,
                answers: node.last_answers().await,
            };
            let clock = Clock::now(node.now());
            let spaces = self
                .call(Principal::internal(), ReadKeySpaces)
                .await
                .unwrap_or_default();
            let about = About {
                name: node.name().to_owned(),
                cell: node.cells().own().map(|own| own.name.clone()),
                version: env!("CARGO_PKG_VERSION"),
                consul_space: spaces.consul,
                key_space: spaces.default,
                since: millis(clock.unix_ns(thane::Time::ZERO)),
                played: None,
                until: None,
            };
            Snapshot {
                about,
                clock,
                members,
                unreachable: node.unreachable_members().await,
                inherited: node.inherited_failures().await,
                measured,
            }
        })
    }

    fn services(&self) -> Vec<ServiceEntry> {
        services::all(
            &self.node.services().catalog().read(),
            &lock(self.backend.journal()),
        )
    }

    fn summary(&self) -> BoxFuture<'_, Summary> {
        Box::pin(async move {
            let examination = self.backend.examine(AskForKeys::Later(KEYS_MAX_AGE)).await;
            let node = &self.node;
            let clock = Clock::now(node.now());
            let members = node.members().await;
            let compared = node.last_comparison().await.and_then(|last| {
                let with = members
                    .iter()
                    .find(|member| member.reached_at() == last.with)?;
                let with = with.name.to_string();
                let at = millis(clock.unix_ns(last.at));
                Some(Compared {
                    with,
                    at,
                    same: last.differing == 0,
                })
            });
            Summary {
                findings: examination.report().entries(),
                topics: self.call(Principal::internal(), ListTopics).await.ok(),
                store: node
                    .kv()
                    .status()
                    .await
                    .ok()
                    .map(|status| (status, node.kv().freshness())),
                catalog: catalog_freshness(node).await,
                consistent_keys: examination.consistent_keys,
                voters: examination.voters,
                compared,
                until: None,
            }
        })
    }

    fn explain(&self, name: String) -> BoxFuture<'_, Result<Explanation, Error>> {
        Box::pin(self.call(Principal::internal(), Explain { node: name }))
    }

    fn history(
        &self,
        viewer: Principal,
        request: ReadHistory,
    ) -> BoxFuture<'_, Result<History, Error>> {
        Box::pin(self.call(viewer, request))
    }

    fn identity(&self, name: String) -> BoxFuture<'_, Option<MemberIdentity>> {
        let list = self.call(
            Principal::internal(),
            ListIdentities {
                member: name,
                ..ListIdentities::default()
            },
        );
        Box::pin(async { list.await.ok()?.members.pop() })
    }

    fn keys(&self, viewer: Principal, prefix: String) -> BoxFuture<'_, Result<KeyList, Error>> {
        Box::pin(self.call(
            viewer.clone(),
            InspectStore(move |store: &Kv| KeyList::of(store, &viewer, &prefix)),
        ))
    }

    fn key(
        &self,
        viewer: Principal,
        key: String,
    ) -> BoxFuture<'_, Result<Option<StoredKey>, Error>> {
        Box::pin(async move {
            viewer.require(Need::read(access::Kind::Key, &key))?;
            self.call(
                viewer.clone(),
                InspectStore(|store: &Kv| StoredKey::find(store, &viewer, &key)),
            )
            .await
        })
    }

    fn consistent(
        &self,
        viewer: Principal,
        prefix: String,
    ) -> BoxFuture<'_, Result<ConsistentView, Error>> {
        let inspect = InspectConsistentKeys(
            Part::everything(),
            move |store: &ConsistentStore, viewer: &Principal| Contents::of(store, viewer, &prefix),
        );
        Box::pin(async move { Ok(self.call(viewer, inspect).await?.into()) })
    }

    fn consistent_key(
        &self,
        viewer: Principal,
        key: String,
    ) -> BoxFuture<'_, Result<Option<ConsistentValue>, Error>> {
        Box::pin(async move {
            viewer.require(Need::read(access::Kind::Key, &key))?;
            let parts = vec![Part::Key(key.as_str().into())];
            let inspect =
                InspectConsistentKeys(parts, |store: &ConsistentStore, viewer: &Principal| {
                    store
                        .get(&key)
                        .map(|pair| ConsistentValue::of(pair, viewer))
                });
            let found = self.call(viewer, inspect).await?.contents;
            found.ok_or_else(|| {
                Error::unavailable("This agent has not caught up with the voters yet.")
            })
        })
    }

    fn own_instances(&self, viewer: &Principal, service: &str) -> OwnInstances {
        OwnInstances::of(
            &self.node.services().catalog().read(),
            self.node.name(),
            viewer,
            service,
        )
    }
}

/// Records events in the change log.
struct Recorder {
    events: Events,
    instances: Receiver<InstanceEvent>,
    follower: Follower,
    backend: Arc<Backend>,
    node: Node,
    log: Arc<ChangeLog>,
}

impl Recorder {
    async fn run(mut self) {
        let members = self.node.members().await;
        self.follower
            .catch_up(&members, &self.node.unreachable_members().await);
        loop {
            tokio::select! {
                event = self.events.next() => match event {
                    Some(event) => self.take(event),
                    None => return,
                },
                event = self.instances.recv() => match event {
                    Ok(event) => {
                        services::take(&event, &self.log, self.now(), |name| self.follower.is_moving(name));
                    }
                    Err(RecvError::Lagged(_)) => self.log.begin_anew(self.now()),
                    Err(RecvError::Closed) => return,
                },
            }
        }
    }

    fn now(&self) -> u64 {
        millis(Clock::now(self.node.now()).unix_now_ns)
    }

    fn take(&mut self, event: Event) {
        let node = &self.node;
        match event {
            Event::User(event) => {
                let Some(event) =
                    thane_http::event_for(node.name(), node.services().catalog(), event)
                else {
                    return;
                };
                let payload = String::from_utf8_lossy(&event.payload)
                    .chars()
                    .take(PAYLOAD_MAX)
                    .collect();
                self.log.add(
                    self.now(),
                    Kind::Event,
                    What::Event {
                        name: event.name.to_string(),
                        payload,
                    },
                );
            }
            Event::Missed(missed) => {
                self.follower.catch_up(&missed.members, &missed.unreachable);
                self.log.begin_anew(self.now());
            }
            event => {
                let Some((what, change)) = member_change(&event) else {
                    return;
                };
                let spot = |name: &str| lock(&self.backend.places).spot(name);
                self.follower
                    .take(what, change, &self.log, &Clock::now(node.now()), spot);
            }
        }
    }
}

/// Records key changes in the log, at most one per interval.
async fn record_keys(node: Node, log: Arc<ChangeLog>) {
    loop {
        // Use a new watch each time, so that changes do not queue up while we sleep.
        let Ok(mut watch) = node.kv().watch_for_display() else {
            return;
        };
        let (key, action) = match watch.next().await {
            None => return,
            Some(KvEvent::Put(entry)) => (entry.key, "put"),
            Some(KvEvent::Deleted(key)) => (key, "delete"),
            Some(KvEvent::Synced | KvEvent::Reset) => continue,
        };
        drop(watch);
        log.add(
            millis(Clock::now(node.now()).unix_now_ns),
            Kind::Key,
            What::Key { key, action },
        );
        sleep(KEY_INTERVAL).await;
    }
}
