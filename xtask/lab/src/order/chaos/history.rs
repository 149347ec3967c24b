//! The record of a run. All times count from the start of its workload, on one clock.

use crate::herd::name;
use std::{
    fmt,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

#[derive(Debug, Clone, Default)]
pub(super) struct History {
    /// The agents that have clients.
    pub(super) agents: Vec<usize>,
    /// The operations on the register, in the order in which they were called.
    pub(super) operations: Vec<Operation>,
    /// The local reads of a key that changes constantly and is never deleted.
    pub(super) polls: Vec<Observation>,
    /// The responses to blocking queries for a second key that is never deleted.
    pub(super) watches: Vec<Observation>,
    /// The writes to the second key.
    pub(super) announcements: Vec<Announcement>,
    /// The output of the jobs, in the order in which they wrote it.
    pub(super) ticks: Vec<Tick>,
    pub(super) periods: Vec<Period>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Entrance {
    Consul,
    Rpc,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Consistency {
    /// The API's default, which must be linearizable.
    Default,
    /// A read from the agent's replica.
    Stale,
}

/// The origin of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Source {
    pub(super) agent: usize,
    pub(super) entrance: Entrance,
}

/// An operation on the register, a key that all clients read and write. No value is written twice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Operation {
    pub(super) source: Source,
    pub(super) called: Duration,
    /// `None` after an error or a timeout. Such a write may take effect at any later time, or
    /// never.
    pub(super) returned: Option<Duration>,
    pub(super) action: Action,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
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
pub(super) struct Observation {
    pub(super) source: Source,
    pub(super) consistency: Consistency,
    pub(super) called: Duration,
    pub(super) returned: Duration,
    pub(super) version: Option<u64>,
}

/// A version of the watched key. The key is not written again until the watchers have had time to
/// receive it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Announcement {
    pub(super) version: u64,
    /// The time from which the write is committed and no fault is active.
    pub(super) since: Duration,
}

/// A line that a job prints repeatedly for as long as it runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Tick {
    pub(super) at: Duration,
    pub(super) agent: usize,
    /// The job's process ID.
    pub(super) job: u32,
    pub(super) fencing_token: u64,
}

/// A time span in which no fault is injected or repaired.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Period {
    pub(super) label: String,
    pub(super) began: Duration,
    pub(super) ended: Duration,
    /// The agents that are running and can reach a quorum.
    pub(super) served: Vec<usize>,
}

/// A history that many clients append to.
#[derive(Debug, Clone)]
pub(super) struct Recorder {
    started: Instant,
    history: Arc<Mutex<History>>,
}

impl Recorder {
    pub(super) fn new(agents: Vec<usize>) -> Self {
        Self {
            started: Instant::now(),
            history: Arc::new(Mutex::new(History {
                agents,
                ..History::default()
            })),
        }
    }

    pub(super) fn now(&self) -> Duration {
        self.started.elapsed()
    }

    pub(super) fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records the start of an operation, so that the history is complete at every moment. Returns
    /// its index.
    pub(super) fn call(&self, source: Source, action: Action) -> usize {
        let mut history = self.history();
        history.operations.push(Operation {
            source,
            called: self.now(),
            returned: None,
            action,
        });
        history.operations.len() - 1
    }

    pub(super) fn complete(&self, index: usize, action: Action) {
        let operation = &mut self.history().operations[index];
        operation.returned = Some(self.now());
        operation.action = action;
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
        lines.sort_by_key(|(time, ..)| *time);
        lines
            .iter()
            .try_for_each(|(time, kind, record)| writeln!(f, "{time:.3?} {kind} {record:?}"))
    }
}
