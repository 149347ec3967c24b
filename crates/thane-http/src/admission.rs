//! Bounds the bytes of the requests in flight, for all of an agent's servers.
//!
//! A request reserves its size before the server reads more than [`FREE_BYTES`] of it, and keeps
//! that reservation until its response. Until then, the rest stays in the client's socket. Each
//! [`Lane`] has its own space, so a lost quorum or a blocked topic delays nothing else. While others
//! are waiting, a client that sends slowly has to continue in a separate share of its lane.

pub(crate) mod body;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::path::Path;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use thane::notice_limit::NoticeLimit;
use thane::sync::lock;
use thane::topics::HeldWrite;
use thane::{Error, Node};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};
use tokio::time::{Instant, sleep_until, timeout};

/// A request of this size never waits. That covers renewals, heartbeats and diagnosis.
pub const FREE_BYTES: usize = 4096;
/// The space in each lane, which is also the size of the largest request.
const LANE_BYTES: usize = 8 << 20;
/// The additional space for slow clients.
const SLOW_BYTES: usize = 16 << 20;
/// The first reservation of a request whose size is not known.
const UNKNOWN_BYTES: usize = (1 << 20) + (128 << 10);
/// A write over HTTP takes about 40 kB for its connection, whatever its size. With this much of the
/// memory limit for each, they use a quarter of it.
const MEMORY_PER_WRITE: u64 = 160 << 10;
/// Once this many lanes are in use, further topics share one.
const LANES_MAX: usize = 10;
/// Maximum time that a request waits. It leaves a client time to get the refusal.
const WAIT_MAX: Duration = Duration::from_secs(15);
/// A client is slow if it pauses for this long, or needs more than the second time for its request.
const PAUSE_MAX: Duration = Duration::from_millis(50);
const UPLOAD_MAX: Duration = Duration::from_millis(250);
/// A client is reported for this long after one of its requests has waited for [`LONG_WAIT`].
const REPORTED_FOR: Duration = Duration::from_secs(600);
const LONG_WAIT: Duration = Duration::from_secs(1);
/// Maximum number of such clients.
const CLIENTS_MAX: usize = 64;

/// What a request may have to wait for after it has been read.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Lane {
    /// The voters.
    Voters,
    /// The store's disk.
    Store,
    /// The receivers of a topic.
    Topic(String),
    /// Nothing that bulk writes use.
    Other,
}

/// The space for requests. Clones share it.
#[derive(Debug, Clone)]
pub struct Admission {
    node: Node,
    state: Arc<Mutex<State>>,
    /// The places for concurrent writes to the voters, and to the store and topics.
    places: Arc<[Semaphore; 2]>,
}

#[derive(Debug, Default)]
struct State {
    lanes: BTreeMap<Lane, Arc<Space>>,
    refused: u64,
    /// For each client, the number of its requests that were held back, and when the last one was.
    clients: BTreeMap<String, (u64, Instant)>,
    notices: NoticeLimit,
}

#[derive(Debug)]
struct Space {
    fast: Share,
    slow: Share,
    /// For the bytes that have already arrived from clients that wait for `slow`.
    parked: Share,
}

#[derive(Debug)]
struct Share {
    size: usize,
    free: Arc<Semaphore>,
    /// Each waiting request holds a clone.
    waiters: Arc<()>,
}

impl Share {
    fn new(size: usize) -> Self {
        Self {
            size,
            free: Arc::new(Semaphore::new(size)),
            waiters: Arc::default(),
        }
    }

    fn try_take(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.free)
            .try_acquire_many_owned(bytes as u32)
            .ok()
    }

    fn waiting(&self) -> usize {
        Arc::strong_count(&self.waiters) - 1
    }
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
        let places = (limit / MEMORY_PER_WRITE).min(1 << 20) as usize;
        Self {
            node,
            state: Arc::default(),
            places: Arc::new([places; 2].map(Semaphore::new)),
        }
    }

    /// Takes a place for a write. Waiting for one would use the memory that the places protect.
    pub(crate) fn take_place(&self, lane: &Lane) -> Result<SemaphorePermit<'_>, Error> {
        self.places[usize::from(*lane == Lane::Voters)]
            .try_acquire()
            .map_err(|_full| self.refuse())
    }

    fn refuse(&self) -> Error {
        lock(&self.state).refused += 1;
        Error::overloaded(
            "this agent is overloaded: clients send more than it can pass on; the request was not \
             started, so it is safe to retry",
        )
    }

    /// Starts a request of this size, if that is known. `client` must not contain a secret.
    pub fn begin(&self, lane: Lane, client: String, size: Option<usize>) -> Intake {
        Intake {
            admission: self.clone(),
            lane: match lane {
                Lane::Topic(name) if self.node.orders_topic(&name) => Lane::Voters,
                lane => lane,
            },
            client,
            size: size.unwrap_or(UNKNOWN_BYTES).min(LANE_BYTES),
            wait_max: WAIT_MAX,
            space: None,
            reservation: None,
            fast_since: None,
            held: None,
        }
    }

    /// Returns the current load.
    pub fn load(&self) -> Load {
        let state = lock(&self.state);
        let shares = || {
            state
                .lanes
                .values()
                .flat_map(|it| [&it.fast, &it.slow, &it.parked])
        };
        let recent = state
            .clients
            .iter()
            .filter(|(_, (_, at))| at.elapsed() < REPORTED_FOR);
        Load {
            bytes: shares()
                .map(|it| it.size - it.free.available_permits())
                .sum(),
            waiting: shares().map(Share::waiting).sum(),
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

    fn space(&self, lane: &Lane) -> Arc<Space> {
        let lanes = &mut lock(&self.state).lanes;
        lanes.retain(|other, space| other == lane || Arc::strong_count(space) > 1);
        let lane = match lane {
            Lane::Topic(_) if lanes.len() >= LANES_MAX && !lanes.contains_key(lane) => {
                Lane::Topic(String::new())
            }
            lane => lane.clone(),
        };
        let new = || {
            Arc::new(Space {
                fast: Share::new(LANE_BYTES),
                slow: Share::new(SLOW_BYTES),
                parked: Share::new(SLOW_BYTES),
            })
        };
        Arc::clone(lanes.entry(lane).or_insert_with(new))
    }
}

/// The admission of one request. Drop it when the response is ready.
#[derive(Debug)]
pub struct Intake {
    admission: Admission,
    lane: Lane,
    client: String,
    size: usize,
    wait_max: Duration,
    space: Option<Arc<Space>>,
    reservation: Option<OwnedSemaphorePermit>,
    /// When the request got its reservation, unless it has moved to the share of slow clients.
    fast_since: Option<Instant>,
    held: Option<HeldWrite>,
}

impl Intake {
    /// Changes how long the request may wait.
    pub fn wait_up_to(&mut self, wait_max: Duration) {
        self.wait_max = wait_max;
    }

    /// Runs `read` once there is space for more than the `received` bytes. Not cancel-safe.
    ///
    /// # Errors
    /// If the request is refused. The server must not execute it.
    pub async fn read<T>(
        &mut self,
        received: usize,
        read: impl Future<Output = T>,
    ) -> Result<T, Error> {
        if received <= FREE_BYTES {
            return Ok(read.await);
        }
        if let Some(result) = Box::pin(self.admit(received, read)).await {
            return Ok(result);
        }
        self.reservation = None;
        self.held = None;
        Err(self.admission.refuse())
    }

    /// Frees the part of the reservation that the complete request does not need.
    pub fn complete(&mut self, size: usize) {
        if let Some(reservation) = &mut self.reservation {
            drop(reservation.split(reservation.num_permits().saturating_sub(size)));
        }
    }

    async fn admit<T>(&mut self, received: usize, read: impl Future<Output = T>) -> Option<T> {
        let space = Arc::clone(
            self.space
                .get_or_insert_with(|| self.admission.space(&self.lane)),
        );
        if self.reservation.is_none() {
            self.reservation = space.fast.try_take(self.size);
            if self.reservation.is_none() {
                self.held = (self.lane == Lane::Voters).then(|| self.admission.node.hold_write());
                self.reservation = Some(self.wait_for(&space.fast).await?);
            }
            self.fast_since = Some(Instant::now());
        }
        if received > self.size && self.size < LANE_BYTES {
            self.size = LANE_BYTES;
            self.move_aside(&space, received).await?;
        }

        let mut read = pin!(read);
        let mut has_paused = false;
        while let Some(since) = self.fast_since {
            let is_slow = has_paused || since.elapsed() > UPLOAD_MAX;
            if is_slow && received < self.size && (space.fast.waiting() > 0 || self.held.is_some())
            {
                self.move_aside(&space, received).await?;
            } else if let Ok(result) = timeout(PAUSE_MAX, &mut read).await {
                return Some(result);
            }
            has_paused = true;
        }
        self.unless_awaited(read).await
    }

    /// Moves the reservation to the share of slow clients.
    async fn move_aside(&mut self, space: &Space, received: usize) -> Option<()> {
        self.fast_since = None;
        self.reservation = space.slow.try_take(self.size);
        if self.reservation.is_none() {
            let _parked = space.parked.try_take(received)?;
            self.reservation = Some(self.unless_awaited(self.wait_for(&space.slow)).await??);
        }
        Some(())
    }

    async fn wait_for(&self, share: &Share) -> Option<OwnedSemaphorePermit> {
        let _counted = Arc::clone(&share.waiters);
        let began = Instant::now();
        let deadline = async {
            sleep_until(began + LONG_WAIT).await;
            self.admission.report(&self.client);
            sleep_until(began + self.wait_max).await;
        };
        tokio::select! {
            biased;
            reservation = Arc::clone(&share.free).acquire_many_owned(self.size as u32) => reservation.ok(),
            () = deadline => None,
        }
    }

    /// Gives up if the release of a lock has to wait for this slow client.
    async fn unless_awaited<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let Some(held) = &self.held else {
            return Some(work.await);
        };
        tokio::select! {
            biased;
            result = work => Some(result),
            () = held.awaited() => None,
        }
    }
}

impl Drop for Intake {
    fn drop(&mut self) {
        // On a slow link, the queue to the voters gets long before the lane is full.
        if self.lane == Lane::Voters
            && self
                .fast_since
                .is_some_and(|since| since.elapsed() > WAIT_MAX / 3)
        {
            self.admission.report(&self.client);
        }
    }
}
