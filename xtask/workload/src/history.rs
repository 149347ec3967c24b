//! The record of a run. All times count from the start of its workload, on one clock.

use crate::name;
use std::{
    collections::BTreeSet,
    fmt,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use tokio::time::Instant;

#[derive(Debug, Clone, Default)]
pub struct History {
    /// The agents that have clients.
    pub agents: Vec<usize>,
    /// The operations on the register, in the order in which they were called.
    pub operations: Vec<Operation>,
    /// The local reads of a key that changes constantly and is never deleted.
    pub polls: Vec<Observation>,
    /// The responses to blocking queries for a second key that is never deleted.
    pub watches: Vec<Observation>,
    /// The writes to the second key.
    pub announcements: Vec<Announcement>,
    /// The output of the jobs, in the order in which they wrote it.
    pub ticks: Vec<Tick>,
    /// The writes whose clients may give up on them.
    pub writes: Vec<Write>,
    /// The effects of those writes, as far as they are known.
    pub landings: BTreeSet<Landing>,
    /// The locks of the Consul clients that reuse their sessions.
    pub tenures: Vec<Tenure>,
    /// The locks that clients hold for the duration of a fault.
    pub holds: Vec<Hold>,
    /// The successful renewals of a session without a lock, next to those clients.
    pub renewals: Vec<Renewal>,
    pub periods: Vec<Period>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Entrance {
    Consul,
    Rpc,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Consistency {
    /// The API's default, which must be linearizable.
    Default,
    /// A read from the agent's replica.
    Stale,
}

/// The origin of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Source {
    pub agent: usize,
    pub entrance: Entrance,
}

/// An operation on the register, a key that all clients read and write. No value is written twice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Operation {
    pub source: Source,
    pub called: Duration,
    /// `None` after an error or a timeout. Such a write may take effect at any later time, or
    /// never.
    pub returned: Option<Duration>,
    pub action: Action,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    Read(Option<u64>),
    Put(u64),
    /// A compare-and-set that succeeded, if it returned.
    Swap {
        expected: Option<u64>,
        new: u64,
    },
    /// A compare-and-set that was rejected.
    Rejected,
    /// Deletes the key if it has this value, which the client has read before.
    Delete {
        expected: u64,
    },
}

/// A successful read, with the version of the key, or `None` if the agent reported the key as
/// missing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Observation {
    pub source: Source,
    pub consistency: Consistency,
    pub called: Duration,
    pub returned: Duration,
    pub version: Option<u64>,
}

/// A version of the watched key. The key is not written again until the watchers have had time to
/// receive it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Announcement {
    pub version: u64,
    /// The time from which the write is committed and no fault is active.
    pub since: Duration,
}

/// A line that a job prints repeatedly for as long as it runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Tick {
    pub at: Duration,
    pub agent: usize,
    /// The job's process ID, or its number if it is a task.
    pub job: u32,
    pub fencing_token: u64,
}

/// A client's knowledge of a request that it may have given up on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Delivery {
    /// The agent's process, unless the agent has restarted during the request.
    pub process: Option<u32>,
    pub called: Duration,
    /// A time by which the agent had certainly received the request. Without one, the request has
    /// no place in the agent's order.
    pub received: Option<Duration>,
    pub has_succeeded: bool,
}

impl Delivery {
    /// Whether this process has given the request a place in its order.
    pub fn is_ordered_by(&self, process: Option<u32>) -> bool {
        self.received.is_some() && self.process.is_some() && self.process == process
    }

    /// Whether the agent has received the request, but has not confirmed it.
    pub fn is_in_doubt(&self) -> bool {
        self.received.is_some() && !self.has_succeeded
    }
}

/// A write whose client may give up on it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Write {
    pub source: Source,
    pub bytes: usize,
    pub delivery: Delivery,
}

/// The effect of a [`Write`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Landing {
    /// The write's position in the history.
    pub write: usize,
    pub version: u64,
}

/// A time span in which a live session had acquired a lock, and had not begun to release it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Tenure {
    pub lock: String,
    pub session: String,
    pub agent: usize,
    pub began: Duration,
    pub ended: Duration,
}

/// A kind of client that holds a lock and renews its lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Holder {
    /// A client that sends the requests of the HTTP API itself.
    Http,
    /// `thane lock`.
    Command,
    Python,
    Go,
}

/// A client that holds its own lock until it learns of a loss.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Hold {
    pub holder: Holder,
    pub agent: usize,
    pub lease: Duration,
    pub started: Duration,
    pub acquired: Option<Duration>,
    /// When the client sent the last renewal that confirmed its lock. Only [`Holder::Http`] reveals
    /// this.
    pub confirmed: Option<Duration>,
    pub deletion: Option<Deletion>,
    /// When the client stopped working by itself.
    pub stopped: Option<Duration>,
    /// When the test stopped observing the client.
    pub dismissed: Option<Duration>,
}

impl Hold {
    pub fn new(holder: Holder, agent: usize, lease: Duration, started: Duration) -> Self {
        Self {
            holder,
            agent,
            lease,
            started,
            acquired: None,
            confirmed: None,
            deletion: None,
            stopped: None,
            dismissed: None,
        }
    }

    /// The last time at which the client is known to have worked, once its hold is over.
    pub fn worked_until(&self) -> Option<Duration> {
        self.stopped.or(self.dismissed)
    }
}

/// An operator's successful request to take a lock away.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Deletion {
    pub removed: Removed,
    pub called: Duration,
    pub returned: Duration,
}

/// The object that an operator deletes to take a lock away.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Removed {
    Key,
    Session,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Renewal {
    pub agent: usize,
    pub returned: Duration,
}

/// A time span in which no fault is injected or repaired.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Period {
    pub label: String,
    pub began: Duration,
    pub ended: Duration,
    /// The agents that are running and can reach a quorum.
    pub served: Vec<usize>,
    /// The agents whose jobs must get their turn.
    pub served_jobs: Vec<usize>,
}

/// A history that many clients append to.
#[derive(Debug, Clone)]
pub struct Recorder {
    started: Instant,
    history: Arc<Mutex<History>>,
}

impl Recorder {
    pub fn new(agents: Vec<usize>) -> Self {
        Self {
            started: Instant::now(),
            history: Arc::new(Mutex::new(History {
                agents,
                ..History::default()
            })),
        }
    }

    pub fn now(&self) -> Duration {
        self.started.elapsed()
    }

    pub fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records the start of an operation, so that the history is complete at every moment. Returns
    /// its index.
    pub fn call(&self, source: Source, action: Action) -> usize {
        let mut history = self.history();
        history.operations.push(Operation {
            source,
            called: self.now(),
            returned: None,
            action,
        });
        history.operations.len() - 1
    }

    pub fn complete(&self, index: usize, action: Action) {
        let operation = &mut self.history().operations[index];
        operation.returned = Some(self.now());
        operation.action = action;
    }

    /// Records that a holder has stopped working, unless the test has stopped it.
    pub fn stop_hold(&self, index: usize) {
        let hold = &mut self.history().holds[index];
        if hold.dismissed.is_none() {
            hold.stopped = Some(self.now());
        }
    }
}

impl fmt::Display for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Http => "an HTTP client",
            Self::Command => "`thane lock`",
            Self::Python => "the Python client",
            Self::Go => "the Go client",
        })
    }
}

impl fmt::Display for Removed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Key => "key",
            Self::Session => "session",
        })
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let entrance = match self.entrance {
            Entrance::Consul => "Consul API",
            Entrance::Rpc => "RPC",
        };
        write!(f, "{} ({entrance})", name(self.agent))
    }
}

/// One line for each record, in chronological order.
impl fmt::Display for History {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut lines: Vec<(Duration, &str, &dyn fmt::Debug)> = Vec::new();
        lines.extend(
            self.operations
                .iter()
                .map(|operation| (operation.called, "register", operation as _)),
        );
        lines.extend(
            self.polls
                .iter()
                .map(|poll| (poll.called, "poll", poll as _)),
        );
        lines.extend(
            self.watches
                .iter()
                .map(|watch| (watch.returned, "watch", watch as _)),
        );
        lines.extend(
            self.announcements
                .iter()
                .map(|announcement| (announcement.since, "announce", announcement as _)),
        );
        lines.extend(self.ticks.iter().map(|tick| (tick.at, "job", tick as _)));
        lines.extend(
            self.periods
                .iter()
                .map(|period| (period.began, "period", period as _)),
        );
        for write in &self.writes {
            lines.push((write.delivery.called, "write", write));
        }
        // The time of a landing is unknown, so it follows its write.
        for landing in &self.landings {
            let called = self.writes[landing.write].delivery.called;
            lines.push((called, "landing", landing));
        }
        for tenure in &self.tenures {
            lines.push((tenure.began, "tenure", tenure));
        }
        for hold in &self.holds {
            lines.push((hold.acquired.unwrap_or_default(), "hold", hold));
        }
        for renewal in &self.renewals {
            lines.push((renewal.returned, "renewal", renewal));
        }
        lines.sort_by_key(|(time, ..)| *time);
        lines
            .iter()
            .try_for_each(|(time, kind, record)| writeln!(f, "{time:.3?} {kind} {record:?}"))
    }
}
