//! The JSON forms of sessions and locks.

use serde::Serialize;
use thane::consistent::{Holder, Waiter};
use thane_wire::rpc::{LockEntry, SessionEntry};

use crate::api::events::Payload;
use crate::api::store::timestamp;

/// A session with its locks.
#[derive(Serialize)]
pub(crate) struct SessionDocument<'a> {
    id: &'a str,
    name: &'a str,
    member: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    lease_seconds: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    since: Option<String>,
    locks: Vec<HeldKey<'a>>,
}

#[derive(Serialize)]
struct HeldKey<'a> {
    key: &'a str,
    fence: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    since: Option<String>,
}

impl<'a> SessionDocument<'a> {
    pub(crate) fn of(SessionEntry { id, name, member, lease_ms, time, locks }: &'a SessionEntry) -> Self {
        let lock =
            |lock: &'a LockEntry| HeldKey { key: &lock.key, fence: lock.fence, since: timestamp(lock.time) };
        Self {
            id,
            name,
            member,
            lease_seconds: (*lease_ms > 0).then(|| *lease_ms as f64 / 1000.0),
            since: timestamp(*time),
            locks: locks.iter().map(lock).collect(),
        }
    }
}

/// A session that was just opened.
#[derive(Serialize)]
pub(crate) struct OpenedSession<'a> {
    pub(crate) id: String,
    pub(crate) name: &'a str,
    pub(crate) lease_seconds: f64,
}

/// A lock that is held.
#[derive(Serialize)]
pub(crate) struct LockDocument {
    name: String,
    session: String,
    fence: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    since: Option<String>,
    /// The value that the holder stored with the lock, usually a description of itself.
    value: Payload,
    /// The sessions that wait for the lock, in order.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    waiters: Vec<String>,
}

impl LockDocument {
    pub(super) fn of(name: &str, holder: Holder, value: &[u8], waiters: &[Waiter]) -> Self {
        Self {
            name: name.to_owned(),
            session: holder.session.to_string(),
            fence: holder.fence,
            since: timestamp(holder.since),
            value: Payload::of(Some(value)),
            waiters: waiters.iter().map(|waiter| waiter.session.to_string()).collect(),
        }
    }
}

/// A lock that was just acquired.
#[derive(Serialize)]
pub(crate) struct AcquiredLock<'a> {
    pub(crate) name: &'a str,
    pub(crate) session: &'a str,
    pub(crate) fence: u64,
}
