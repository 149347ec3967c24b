//! Counters of what this process has dropped because a receiver was too slow or a limit was
//! reached, for `thane doctor`.
//! They are global because a process has only one agent, and the code paths that drop share no
//! other state.

use std::sync::atomic::{AtomicU64, Ordering};

pub(crate) use thane::notice_limit::{NOTICE_INTERVAL, NoticeLimit};

/// Events that did not fit into a handler's lane.
pub(crate) static HANDLER_EVENTS: Loss = Loss(AtomicU64::new(0));

/// Stream and monitor records that an RPC client did not read in time.
pub(crate) static RPC_RECORDS: Loss = Loss(AtomicU64::new(0));

/// Lines of the audit log that did not fit into its queue, or could not be written.
pub(crate) static AUDIT_LINES: Loss = Loss(AtomicU64::new(0));

/// HTTP connections beyond the limit for all clients, or for one address.
pub(crate) static HTTP_CLIENTS: Loss = Loss(AtomicU64::new(0));

/// RPC connections beyond the limit.
pub(crate) static RPC_CLIENTS: Loss = Loss(AtomicU64::new(0));

/// A monotonic counter.
#[derive(Debug)]
pub(crate) struct Loss(AtomicU64);

impl Loss {
    /// Counts a loss.
    pub(crate) fn count(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }

    /// The number of losses.
    pub(crate) fn total(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}
