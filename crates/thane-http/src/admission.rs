//! Bounds the bytes of the requests in flight, for all of an agent's servers.
//!
//! A request reserves its size before the server reads more than [`FREE_BYTES`] of it, and keeps
//! that reservation until its response. Until then, the rest stays in the client's socket. Each
//! [`Class`] of writes has its own lane, so a lost quorum or a blocked topic delays nothing else.
//! While others are waiting, a client that sends slowly has to continue in a separate share of its
//! lane.
//!
//! A write to the voters also has a [ticket](thane::topics::Ticket), so that a small write cannot
//! overtake a large one that is held back. `reception.rs` has the rules for both.

pub(crate) mod body;
mod class;
mod intake;
mod reception;
#[cfg(test)]
mod simulation;
mod space;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use thane::notice_limit::NoticeLimit;
use thane::sync::lock;
use thane::topics::Ticket;
use thane::{Error, Node};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::Instant;

pub use self::class::Class;
use self::class::Lane;
pub use self::intake::Intake;
use self::intake::LaneState;

/// A request of this size is always read immediately. That covers renewals, releases, heartbeats
/// and diagnosis.
pub const FREE_BYTES: usize = 4096;
/// A write over HTTP takes about 40 kB for its connection, whatever its size. With this much of the
/// memory limit for each, they use a quarter of it.
const MEMORY_PER_WRITE: u64 = 160 << 10;
/// Once this many lanes are in use, further topics share one.
const LANES_MAX: usize = 10;
/// A client is reported for this long after one of its requests was held back.
const REPORTED_FOR: Duration = Duration::from_secs(600);
/// Maximum number of such clients.
const CLIENTS_MAX: usize = 64;

/// The space for requests. Clones share it.
#[derive(Debug, Clone)]
pub struct Admission {
    node: Node,
    state: Arc<Mutex<State>>,
    /// The slots for concurrent writes to the store and topics, and to the voters.
    slots: Arc<[Semaphore; 2]>,
}

#[derive(Debug, Default)]
struct State {
    lanes: BTreeMap<Lane, Arc<Mutex<LaneState>>>,
    refused: u64,
    /// For each client, the number of its requests that were held back, and when the last one was.
    clients: BTreeMap<String, (u64, Instant)>,
    notices: NoticeLimit,
}

/// The load on an [`Admission`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Load {
    /// The bytes that requests have reserved.
    pub bytes: usize,
    /// The number of requests that wait for space.
    pub waiting: usize,
    /// The number of requests that were refused, since the start.
    pub refused: u64,
    /// The clients whose requests were recently refused or delayed, with the number of those.
    pub clients: BTreeMap<String, u64>,
}

impl Admission {
    /// Creates the space for the requests to a node.
    pub fn new(node: Node) -> Self {
        Self::with_memory(
            node,
            thane::memory::limit(Path::new("/")).unwrap_or(u64::MAX),
        )
    }

    fn with_memory(node: Node, limit: u64) -> Self {
        let slots = (limit / MEMORY_PER_WRITE).min(1 << 20) as usize;
        Self {
            node,
            state: Arc::default(),
            slots: Arc::new([slots; 2].map(Semaphore::new)),
        }
    }

    /// Takes a slot for a [bulk](Class::is_bulk) write. Waiting for one would use the memory that
    /// the slots protect.
    pub(crate) fn take_slot(&self, class: Class) -> Option<SemaphorePermit<'_>> {
        let slots = &self.slots[usize::from(class == Class::Voters)];
        slots.try_acquire().ok()
    }

    pub(crate) fn refuse(&self) -> Error {
        lock(&self.state).refused += 1;
        Error::overloaded(
            "this agent is overloaded: clients send more than it can pass on; the request was not \
             started, so it is safe to retry",
        )
    }

    /// Returns the class under which a request is admitted. A publish to a totally ordered topic is
    /// a write to the voters.
    pub fn resolve(&self, class: Class, topic: &str) -> Class {
        match class {
            Class::Topic if self.node.orders_topic(topic) => Class::Voters,
            class => class,
        }
    }

    /// Takes a place among the writes to the voters for a complete request, if it needs one.
    pub fn ticket(&self, class: Class, topic: &str) -> Option<Ticket> {
        let is_ordered = self.resolve(class, topic).is_ordered();
        is_ordered.then(|| self.node.ticket())
    }

    /// Starts a request of this size, if that is known. `topic` matters only for [`Class::Topic`],
    /// and `client` must not contain a secret.
    pub fn begin(&self, class: Class, topic: &str, client: String, size: Option<usize>) -> Intake {
        let class = self.resolve(class, topic);
        Intake::new(self.clone(), class, topic, client, size)
    }

    /// Returns the current load.
    pub fn load(&self) -> Load {
        let state = lock(&self.state);
        let lanes = || state.lanes.values().map(|lane| lock(lane));
        let recent = state
            .clients
            .iter()
            .filter(|(_, (_, at))| at.elapsed() < REPORTED_FOR);
        Load {
            bytes: lanes().map(|lane| lane.space.reserved_bytes()).sum(),
            waiting: lanes().map(|lane| lane.space.waiting()).sum(),
            refused: state.refused,
            clients: recent
                .map(|(client, (count, _))| (client.clone(), *count))
                .collect(),
        }
    }

    /// Records that a request from this client was refused or delayed.
    pub(crate) fn report(&self, client: &str) {
        let mut state = lock(&self.state);
        let now = Instant::now();
        state.clients.retain(|_, (_, at)| now - *at < REPORTED_FOR);
        let count = state.clients.remove(client).map_or(0, |(count, _)| count);
        if state.clients.len() < CLIENTS_MAX {
            state.clients.insert(client.to_owned(), (count + 1, now));
        }
        if state.notices.is_due(now.into_std()) {
            tracing::warn!(target: "thane::http", kind = "overloaded", "delaying or refusing writes from {client}, because clients send more than this agent can pass on");
        }
    }

    fn lane_state(&self, lane: &Lane) -> Arc<Mutex<LaneState>> {
        let lanes = &mut lock(&self.state).lanes;
        lanes.retain(|other, state| other == lane || Arc::strong_count(state) > 1);
        let lane = match lane {
            Lane::Topic(_) if lanes.len() >= LANES_MAX && !lanes.contains_key(lane) => {
                Lane::Topic(String::new())
            }
            lane => lane.clone(),
        };
        Arc::clone(lanes.entry(lane).or_default())
    }
}
