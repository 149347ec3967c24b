//! Sessions that may have ended against their holders' will, for the agent's history.

use std::sync::Arc;

use bytes::Bytes;
use thane_core::consistent::{Command, ConsistentStore, Session, SessionId};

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

/// Returns the session that a command is about to end, and whether its lease has run out.
pub(super) fn ended_by(command: &Bytes, store: &ConsistentStore) -> Option<(SessionId, bool)> {
    match Command::ending_in(command)? {
        Command::Expire { session, renewed } => {
            (store.session(session)?.renewed == renewed).then_some((session, true))
        }
        Command::End(session) => Some((session, false)),
        _ => None,
    }
}

impl EndedSession {
    /// Describes a session that is about to end, unless its holder has clearly ended it.
    pub(super) fn of(store: &ConsistentStore, id: SessionId, has_expired: bool) -> Option<Self> {
        let session = store.session(id)?;
        (has_expired || !session.checks.is_empty()).then(|| Self {
            session: session.clone(),
            lock: store
                .locks_of(id)
                .find(|key| store.get(key).and_then(Entry::of).is_none())
                .cloned(),
            has_expired,
        })
    }
}
