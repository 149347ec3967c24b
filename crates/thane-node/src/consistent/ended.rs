//! Sessions that may have ended against their holders' will, for the agent's history.

use std::sync::Arc;

use bytes::Bytes;
use thane_core::consistent::{Command, ConsistentStore, Session};

use super::queue::Entry;

/// Maximum number of ended sessions that a replica keeps until they are taken.
pub(super) const ENDED_MAX: usize = 256;

/// A session that has expired, or that had health checks when it ended.
#[doc(hidden)]
#[derive(Debug, Clone)]
pub struct EndedSession {
    pub session: Session,
    /// One of the keys that it held, other than a place in a lock's queue.
    pub lock: Option<Arc<str>>,
    pub has_expired: bool,
}

impl EndedSession {
    /// Returns the session that a command is about to end.
    pub(super) fn by(command: &Bytes, store: &ConsistentStore) -> Option<Self> {
        let (id, renewed) = match Command::ending_in(command)? {
            Command::Expire { session, renewed } => (session, Some(renewed)),
            Command::End(session) => (session, None),
            _ => return None,
        };
        let session = store.session(id)?;
        renewed
            .map_or(!session.checks.is_empty(), |renewed| {
                renewed == session.renewed
            })
            .then(|| Self {
                session: session.clone(),
                lock: store
                    .locks_of(id)
                    .find(|key| store.get(key).and_then(Entry::of).is_none())
                    .cloned(),
                has_expired: renewed.is_some(),
            })
    }
}
