//! All services of the cluster by name, as this member knows them.
//!
//! Reads are local. Each change gets a monotonically increasing timestamp, and wakes the watchers
//! of its subject.

mod feed;
mod index;
mod service_ports;
mod slots;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, RwLockReadGuard};
use std::time::Duration;

use thane_core::services::View;
use tokio::sync::{Notify, broadcast, watch};
use tokio::time::{Instant, sleep_until};

use self::feed::Feed;
use self::index::Applied;
pub use self::index::{Index, Instance, InstanceEvent, MEMBER_CHECK, Node};
use self::slots::Slots;
use crate::driver::{AdmissionState, Registry};
use crate::host::Host;
use crate::sync::lock;
use crate::{Error, Freshness, Time, loading};

/// Maximum number of events by which a subscriber can fall behind.
const EVENTS_MAX: usize = 1024;

/// A part of the catalog that can be watched for changes. Service names are lowercase.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject {
    /// Any change to the catalog.
    Any,
    /// All services, without their checks: their names, tags and metadata.
    Names,
    /// All nodes, without their services and checks.
    Nodes,
    /// The state of any check.
    Checks,
    /// One node with its services and checks.
    Node(Arc<str>),
    /// The instances of a service, with their checks and nodes.
    Service(Arc<str>),
}

impl Subject {
    /// Returns the subject for the instances of a service. The name is case-insensitive.
    pub fn service(name: &str) -> Self {
        Self::Service(name.to_lowercase().into())
    }
}

/// The catalog of services. Clones are cheap.
#[derive(Debug, Clone, Default)]
pub struct Catalog(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    view: View,
    system: Feed,
    admission: Arc<AdmissionState>,
    host: Host,
    upkeep_needed: Notify,
    /// Time zero of the node's clock. `None` for a catalog without a node.
    start: Option<Instant>,
    index: Slots<Index>,
    /// The value of [`View::loads`] that the index has caught up with.
    loads_applied: AtomicU64,
    /// The time of the last change of each watched subject.
    waited_for: Mutex<BTreeMap<Subject, watch::Sender<u64>>>,
    is_compared: watch::Sender<bool>,
    /// The latest request for a test of service ports.
    port_test: watch::Sender<Option<Time>>,
    /// Created on the first subscription.
    events: OnceLock<broadcast::Sender<InstanceEvent>>,
}

impl Catalog {
    pub(super) fn new(view: View, system: thane_core::kv::View, registry: &Registry) -> Self {
        let index = Slots::new(Index::new(registry.host.unix_ms()));
        Self(Arc::new(Shared {
            view,
            system: Feed::new(system),
            admission: Arc::clone(&registry.admission),
            host: registry.host.clone(),
            start: Some(registry.start),
            index,
            ..Shared::default()
        }))
    }

    /// Returns whether the catalog is loading, current or stale, by the same rules as
    /// [`Kv::freshness`](crate::kv::Kv::freshness). This takes no lock.
    pub fn freshness(&self) -> Freshness {
        let Shared {
            view,
            system,
            admission,
            start,
            loads_applied,
            ..
        } = &*self.0;
        let now = Time::from_start(start.map_or(Duration::ZERO, |start| start.elapsed()));
        let freshness = admission.freshness(now, |now| view.freshness(now));
        // The index follows the node's replica with a short delay.
        let is_applied = loads_applied.load(Ordering::Acquire) == view.loads();
        if is_applied && system.is_loaded() {
            freshness
        } else {
            Freshness::Loading
        }
    }

    /// Like [`Services::loaded`](super::Services::loaded), but does not wait.
    ///
    /// # Errors
    /// [`ErrorKind::Unavailable`](crate::ErrorKind::Unavailable) while the catalog is loading.
    pub fn ensure_loaded(&self) -> Result<(), Error> {
        if self.freshness().is_loaded() {
            return Ok(());
        }
        Err(Error::unavailable(
            "the service catalog is still loading on this agent, so it may be incomplete; retry \
             shortly, or use another agent",
        ))
    }

    /// Like [`Services::loaded`](super::Services::loaded), but waits for at most `limit`. Requires
    /// a tokio runtime.
    ///
    /// # Errors
    /// [`ErrorKind::Unavailable`](crate::ErrorKind::Unavailable) if the catalog is still loading.
    pub async fn loaded_within(&self, limit: Duration) -> Result<(), Error> {
        let pause_until = |until| async move {
            sleep_until(until).await;
            Some(())
        };
        loading::wait(limit, || self.ensure_loaded(), pause_until).await
    }

    /// Returns the contents, even if they are incomplete. Use [`Catalog::read_loaded`] if a missing
    /// service would be misleading.
    ///
    /// Do not hold the result across an `await`. Holding it for long delays neither the node nor
    /// other readers, but it makes the next change copy the index.
    pub fn read(&self) -> RwLockReadGuard<'_, Index> {
        self.0.index.read()
    }

    /// Like [`Catalog::read`], but never returns a partial copy.
    ///
    /// # Errors
    /// [`ErrorKind::Unavailable`](crate::ErrorKind::Unavailable) while the catalog is loading.
    pub fn read_loaded(&self) -> Result<RwLockReadGuard<'_, Index>, Error> {
        // Loading may both finish and restart while we wait for the lock.
        self.ensure_loaded()?;
        let index = self.read();
        self.ensure_loaded()?;
        Ok(index)
    }

    /// A receiver that is notified when the subject changes. Its value is the time of the last
    /// change.
    pub fn watch(&self, subject: Subject) -> watch::Receiver<u64> {
        // Take the lock first, so that a change that the read misses is still sent to this
        // receiver.
        let mut waited_for = self.waited_for();
        let changed = self.read().changed(&subject);
        if !waited_for.contains_key(&subject) && waited_for.len().is_power_of_two() {
            // A client that watches many names in turn must not exhaust memory while nothing
            // changes.
            waited_for.retain(|_, sender| sender.receiver_count() > 0);
        }
        let sender = waited_for
            .entry(subject)
            .or_insert_with(|| watch::Sender::new(changed));
        sender.subscribe()
    }

    /// Subscribes to future instance events. A subscriber that falls behind misses the oldest
    /// events, and receives the number that it missed.
    pub fn events(&self) -> broadcast::Receiver<InstanceEvent> {
        self.0
            .events
            .get_or_init(|| broadcast::Sender::new(EVENTS_MAX))
            .subscribe()
    }

    fn waited_for(&self) -> MutexGuard<'_, BTreeMap<Subject, watch::Sender<u64>>> {
        lock(&self.0.waited_for)
    }

    /// Applies the node's changes to the index.
    pub(crate) fn refresh(&self) {
        let mut writer = self.0.index.writer();
        let is_compared = self.0.view.is_compared();
        let loads = self.0.view.loads();
        let (changes, doubts) = self.0.view.take_changes_and_doubts();
        let port_test = doubts.port_test;
        let (updates, system_loads) = self.0.system.take();
        let has_changes = !(changes.is_empty() && updates.is_empty());
        let records_of = |owner: &str| self.0.view.of(owner);
        let applied = has_changes.then(|| {
            writer.change(|index| {
                index.doubts = doubts;
                index.apply_all(changes, updates, records_of, self.0.host.unix_ms())
            })
        });
        self.0.loads_applied.store(loads, Ordering::Release);
        self.0.system.applied(system_loads);
        self.0
            .port_test
            .send_if_modified(|last| std::mem::replace(last, port_test) != port_test);
        let Some(Applied {
            subjects,
            events,
            needs_upkeep,
        }) = applied
        else {
            return;
        };
        if needs_upkeep {
            self.0.upkeep_needed.notify_one();
        }
        if let Some(subscribers) = self.0.events.get() {
            for event in events {
                // All subscribers may have gone.
                _ = subscribers.send(event);
            }
        }
        let mut waited_for = self.waited_for();
        for (subject, at) in subjects {
            if let Some(sender) = waited_for.get(&subject) {
                sender.send_replace(at);
            }
        }
        waited_for.retain(|_, sender| sender.receiver_count() > 0);
        if is_compared {
            self.0
                .is_compared
                .send_if_modified(|known| !std::mem::replace(known, true));
        }
    }

    /// Waits for at most `limit` until this member has completed a comparison with a peer. Prefer
    /// [`Services::loaded`](super::Services::loaded), which also considers whether that peer's
    /// catalog was complete, and whether there are any peers.
    pub async fn compared(&self, limit: Duration) {
        let mut is_compared = self.0.is_compared.subscribe();
        // A timeout may simply mean that there are no other members.
        _ = tokio::time::timeout(limit, is_compared.wait_for(|it| *it)).await;
    }

    /// Waits for a change that affects the background work for external services.
    pub(super) async fn upkeep_needed(&self) {
        self.0.upkeep_needed.notified().await;
    }

    /// Follows the node until it stops.
    pub(crate) async fn follow(self) {
        loop {
            self.refresh();
            tokio::select! {
                biased;
                changed = std::future::poll_fn(|context| self.0.view.poll_changed(context)) => if changed.is_none() {
                    return;
                },
                () = self.0.system.changed() => {}
            }
        }
    }
}
