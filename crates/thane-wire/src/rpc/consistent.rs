//! Thane-only RPC commands for consistent keys, sessions and locks.

use std::collections::BTreeMap;

use super::named::named;
use crate::wire::wire;

/// Reads consistent keys.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ReadConsistentKeys {
    /// The key prefix.
    pub prefix: String,
    /// Whether to match only this exact key.
    pub is_whole: bool,
    /// Start after this key. Empty starts at the first key.
    pub after: String,
    /// Whether to read the agent's replica immediately, instead of first catching up with all
    /// committed writes.
    pub is_stale: bool,
}

/// Like [`WatchKeys`](super::WatchKeys), for consistent keys.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct WatchConsistentKeys {
    /// The key prefix.
    pub prefix: String,
    /// The watch number from the first response, or 0 to start a watch. A watch ends with its
    /// connection.
    pub watch: u64,
    /// How long to wait for an update if there is none, in nanoseconds.
    pub wait_ns: u64,
    /// Whether to keep waiting while the agent is cut off from the leader, instead of failing.
    pub is_stale: bool,
}

/// Requests the statistics of the agent's replica, by name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ConsistentKeysStatus;

/// Changes consistent keys in one transaction.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct WriteConsistentKeys {
    /// The edits, in order.
    pub edits: Vec<ConsistentEdit>,
}

/// A change to one consistent key.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ConsistentEdit {
    /// The key.
    pub key: String,
    /// `put`, `delete` or `delete-tree`, or `acquire` or `release` to use the key as a lock in a
    /// session. `check` requires a version, and `check-lock` that the session holds the named lock.
    pub action: String,
    /// The value, unless the key is deleted.
    pub value: Vec<u8>,
    /// The session, for `acquire` and `release`.
    pub session: String,
    /// If set, the key must have this version. 0 means that the key must not exist.
    pub expects: Option<u64>,
}

/// A consistent key.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ConsistentKey {
    /// The key.
    pub key: String,
    /// The value.
    pub value: Vec<u8>,
    /// The revision of the last change.
    pub version: u64,
    /// The session that holds the key as a lock, or empty if none does.
    pub session: String,
    /// The holder's fencing token.
    pub fence: u64,
}

/// Creates, renews or ends a session, which can hold locks.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ChangeSession {
    /// The name of a [`SessionChange`].
    pub change: String,
    /// The ID of the session. Not used for `open`.
    pub id: String,
    /// A human-readable name.
    pub name: String,
    /// The session expires unless it is renewed within this many milliseconds.
    pub lease_ms: u64,
}

named! {
    /// What [`ChangeSession`] does.
    enum SessionChange {
        /// Creates a session.
        Open = "open",
        /// Renews its lease.
        Renew = "renew",
        /// Ends it.
        End = "end",
    }
}

impl ChangeSession {
    /// Creates a request without a name or a lease.
    pub fn new(change: SessionChange, id: &str) -> Self {
        Self {
            change: change.into(),
            id: id.to_owned(),
            ..Self::default()
        }
    }
}

/// Renews a session, and returns the locks that it holds.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct RenewSession {
    /// The ID of the session.
    pub id: String,
}

impl RenewSession {
    /// Creates the request for this session.
    pub fn new(id: &str) -> Self {
        Self { id: id.to_owned() }
    }
}

/// The locks of a session at its renewal, according to the leader.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct RenewedSession {
    /// The revision at which the session held them.
    pub revision: u64,
    /// The key of each lock that the caller may read, with its fencing token.
    pub locks: BTreeMap<String, u64>,
}

/// Acquires a lock in a session.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TakeLock {
    /// The name of the lock.
    pub name: String,
    /// The session.
    pub session: String,
    /// A value that others can read.
    pub value: Vec<u8>,
    /// Maximum time to wait for the lock, in nanoseconds.
    pub wait_ns: u64,
}

/// The result of an attempt to acquire a lock.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LockTaken {
    /// The fencing token, or 0 if the wait timed out.
    pub fence: u64,
    /// The current holder's value, if another session holds the lock.
    pub holder: Vec<u8>,
}

/// Lists all sessions with their locks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ListSessions;

/// A session.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SessionEntry {
    /// The session's ID.
    pub id: String,
    /// The session's name.
    pub name: String,
    /// The member that the session belongs to.
    pub member: String,
    /// The session expires unless it is renewed within this many milliseconds. 0 means that it
    /// needs no renewal.
    pub lease_ms: u64,
    /// When the session was created, in milliseconds since 1970.
    pub time: u64,
    /// The locks that it holds.
    pub locks: Vec<LockEntry>,
}

/// A lock with a holder.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LockEntry {
    /// The key.
    pub key: String,
    /// The fencing token.
    pub fence: u64,
    /// When the lock was acquired, in milliseconds since 1970.
    pub time: u64,
}

wire! {
    map ReadConsistentKeys { after: "After", prefix: "Prefix", is_stale: "Stale", is_whole: "Whole" }
    map WatchConsistentKeys { prefix: "Prefix", is_stale: "Stale", wait_ns: "Wait", watch: "Watch" }
    map WriteConsistentKeys { edits: "Edits" }
    map ConsistentEdit { action: "Action", expects: "Expects" if set, key: "Key", session: "Session" if set, value: "Value" }
    map ConsistentKey { fence: "Fence", key: "Key", session: "Session", value: "Value", version: "Version" }
    map ChangeSession { change: "Change", id: "ID", lease_ms: "Lease", name: "Name" }
    map RenewSession { id: "ID" }
    map RenewedSession { locks: "Locks", revision: "Revision" }
    map TakeLock { name: "Name", session: "Session", value: "Value", wait_ns: "Wait" }
    map LockTaken { fence: "Fence", holder: "Holder" }
    map SessionEntry { id: "ID", lease_ms: "Lease", locks: "Locks", member: "Member", name: "Name", time: "Time" }
    map LockEntry { fence: "Fence", key: "Key", time: "Time" }
}
