//! Queries that were delivered to a client and are waiting for its response.

use std::collections::BTreeMap;
use std::sync::Mutex;

use thane::sync::lock;
use thane::{IncomingQuery, Time};

/// Maximum number of pending queries per client. Beyond this, the oldest is dropped; Serf has no
/// limit.
const PENDING_MAX: usize = 1024;

/// Pending queries by the ID in their record. IDs count up from 1 on each connection.
#[derive(Debug, Default)]
pub(crate) struct PendingQueries {
    pending: Mutex<Pending>,
}

#[derive(Debug, Default)]
struct Pending {
    last_id: u64,
    queries: BTreeMap<u64, IncomingQuery>,
}

impl PendingQueries {
    /// Adds a query and returns its ID.
    pub(crate) fn add(&self, query: IncomingQuery) -> u64 {
        let mut pending = lock(&self.pending);
        pending.last_id += 1;
        let id = pending.last_id;
        if pending.queries.len() >= PENDING_MAX {
            pending.queries.pop_first();
        }
        pending.queries.insert(id, query);
        id
    }

    /// Drops expired queries, then looks up the query with this ID.
    pub(super) fn find(&self, id: u64, now: Time) -> Option<IncomingQuery> {
        let mut pending = lock(&self.pending);
        pending.queries.retain(|_id, query| query.deadline > now);
        pending.queries.get(&id).cloned()
    }
}
