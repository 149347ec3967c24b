//! The JSON forms of sessions and locks.

use std::time::Duration;

use schemars::JsonSchema;
use serde::Serialize;
use thane::consistent::{Holder, Waiter};
use thane_wire::rpc::{LockEntry, SessionEntry};

use crate::documents::events::Payload;
use crate::documents::store::timestamp;

/// Maximum time that one request waits for a lock.
pub const WAIT_MAX: Duration = Duration::from_secs(30);
/// The default lease of a session.
pub const LEASE_DEFAULT: Duration = Duration::from_secs(15);
/// Minimum lease. A shorter one would expire during an ordinary leader election.
pub const LEASE_MIN: Duration = Duration::from_secs(2);

/// A session with its locks.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "LockSession")]
pub struct SessionDocument<'a> {
    id: &'a str,
    name: &'a str,
    member: &'a str,
    /// Absent if the session has no lease.
    #[serde(skip_serializing_if = "Option::is_none")]
    lease_seconds: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("format" = "date-time"))]
    since: Option<String>,
    locks: Vec<HeldKey<'a>>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(inline)]
struct HeldKey<'a> {
    key: &'a str,
    /// The fencing token.
    fence: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("format" = "date-time"))]
    since: Option<String>,
}

impl<'a> SessionDocument<'a> {
    pub fn of(
        SessionEntry {
            id,
            name,
            member,
            lease_ms,
            time,
            locks,
        }: &'a SessionEntry,
    ) -> Self {
        let lock = |lock: &'a LockEntry| HeldKey {
            key: &lock.key,
            fence: lock.fence,
            since: timestamp(lock.time),
        };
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
#[derive(Serialize, JsonSchema)]
pub struct OpenedSession<'a> {
    pub id: String,
    pub name: &'a str,
    pub lease_seconds: f64,
}

/// A lock that is held.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Lock")]
pub struct LockDocument {
    name: String,
    session: String,
    /// The fencing token, which is higher for each later holder.
    fence: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("format" = "date-time"))]
    since: Option<String>,
    /// The value that the holder stored with the lock, usually a description of itself.
    value: Payload,
    /// The sessions that wait for the lock, in order.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    waiters: Vec<String>,
}

impl LockDocument {
    pub fn of(name: &str, holder: Holder, value: &[u8], waiters: &[Waiter]) -> Self {
        Self {
            name: name.to_owned(),
            session: holder.session.to_string(),
            fence: holder.fence,
            since: timestamp(holder.since),
            value: Payload::of(Some(value)),
            waiters: waiters
                .iter()
                .map(|waiter| waiter.session.to_string())
                .collect(),
        }
    }
}

/// A lock that was just acquired.
#[derive(Serialize, JsonSchema)]
pub struct AcquiredLock<'a> {
    pub name: &'a str,
    pub session: &'a str,
    /// The fencing token, which is higher for each later holder.
    pub fence: u64,
}
