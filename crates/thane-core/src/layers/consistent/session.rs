//! Sessions: leases that hold locks.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use thane_wire::wire::{Most, wire};

use super::limits::{
    CHECKS_MAX, DELAYS_MAX, LEASE_MS_MAX, LOCK_DELAY_MS_MIN, NAME_BYTES_MAX, SESSIONS_MAX,
};
use super::{Applied, ConsistentStore, Pair, Why};

/// A random session ID, formatted as a UUID.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct SessionId {
    bytes: [u8; 16],
}

/// A lease that keeps locks as long as it is renewed.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Session {
    /// A human-readable name.
    pub name: String,
    /// The member that the session belongs to.
    pub member: String,
    /// The session expires if it is not renewed for this many milliseconds. With 0, it needs no
    /// renewal.
    pub lease_ms: u64,
    /// The lock delay in milliseconds: if the session ends while it holds locks, they cannot be
    /// acquired for this long.
    pub lock_delay_ms: u64,
    /// What happens to the session's locks when it ends.
    pub on_end: OnEnd,
    /// Health checks on the session's member. The session is ended when any of them is critical.
    pub checks: Vec<String>,
    /// The revision at which the session was opened. The store sets this field and the fields
    /// below.
    pub created: u64,
    /// The revision of the last renewal that went through the Raft log, or else of the opening. Most
    /// renewals bypass the log, so this does not show whether a session is being renewed.
    pub renewed: u64,
    /// When the session was opened, in milliseconds since the Unix epoch.
    pub since: u64,
}

/// What happens to a session's locks when it ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum OnEnd {
    /// The keys stay, without a holder.
    #[default]
    Release,
    /// The keys are deleted.
    Delete,
}

/// The delay on a lock whose holder was lost. The holder may not know yet that its session has
/// ended, so no other session can acquire the lock for a while.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LockDelay {
    /// The revision at which the holder's session ended.
    pub since: u64,
    /// How long the delay lasts, in milliseconds.
    pub lasts_ms: u64,
}

wire! {
    struct SessionId { bytes }
    struct Session[9] { name, member, lease_ms, lock_delay_ms, on_end, checks: Most<CHECKS_MAX>, created, renewed, since }
    enum OnEnd { 0 Release, 1 Delete }
    struct LockDelay { since, lasts_ms }
}

impl SessionId {
    /// Creates an ID from bytes, which should be random.
    pub const fn from_bytes(bytes: [u8; 16]) -> Self {
        Self { bytes }
    }

    #[doc(hidden)]
    pub const fn to_bytes(self) -> [u8; 16] {
        self.bytes
    }
}

impl fmt::Display for SessionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, byte) in self.bytes.iter().enumerate() {
            let dash = if [4, 6, 8, 10].contains(&at) { "-" } else { "" };
            write!(f, "{dash}{byte:02x}")?;
        }
        Ok(())
    }
}

impl fmt::Debug for SessionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The error for a session ID that is not a valid UUID.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid session ID: expected a UUID such as 0b7d19a4-5c2e-4f43-9a6f-2f8f3c1f4f0d")]
pub struct NoSessionId;

impl FromStr for SessionId {
    type Err = NoSessionId;

    fn from_str(text: &str) -> Result<Self, NoSessionId> {
        if text.len() != 36 {
            return Err(NoSessionId);
        }
        let push = |number: u128, (at, byte)| match at {
            8 | 13 | 18 | 23 => (byte == b'-').then_some(number),
            _ => Some(number << 4 | u128::from(char::from(byte).to_digit(16)?)),
        };
        let number = text
            .bytes()
            .enumerate()
            .try_fold(0, push)
            .ok_or(NoSessionId)?;
        Ok(Self {
            bytes: number.to_be_bytes(),
        })
    }
}

impl Session {
    fn is_valid(&self) -> bool {
        let names = [&self.name, &self.member].into_iter().chain(&self.checks);
        self.lease_ms <= LEASE_MS_MAX
            && self.lock_delay_ms <= LEASE_MS_MAX
            && self.checks.len() <= CHECKS_MAX
            && names
                .into_iter()
                .all(|name| name.len() <= NAME_BYTES_MAX && !name.chars().any(char::is_control))
    }
}

impl ConsistentStore {
    /// The locks that a session holds.
    pub fn locks_of(&self, id: SessionId) -> impl Iterator<Item = &Arc<str>> {
        self.assert_session(id);
        let begin: (SessionId, Arc<str>) = (id, "".into());
        self.locks
            .range(begin..)
            .take_while(move |(holder, _)| *holder == id)
            .map(|(_, key)| key)
    }

    pub(super) fn open(&mut self, id: SessionId, session: &Session, time: u64) -> Applied {
        if !session.is_valid() {
            return Applied::refused(Why::Invalid);
        }
        if self.sessions.contains_key(&id) {
            return Applied::refused(Why::Exists);
        }
        if self.sessions.len() >= SESSIONS_MAX {
            return Applied::refused(Why::Full);
        }
        let revision = self.revision;
        let begun = Session {
            created: revision,
            renewed: revision,
            since: time,
            ..session.clone()
        };
        self.sessions.insert(id, begun);
        Applied {
            has_new_sessions: true,
            ..Applied::done()
        }
    }

    /// Ends a session and releases its locks.
    pub(super) fn end(&mut self, id: SessionId) -> Applied {
        let Some(session) = self.sessions.remove(&id) else {
            return Applied::refused(Why::NoSession(id));
        };
        let changed: Vec<_> = self.locks_of(id).cloned().collect();
        for key in &changed {
            let released = self
                .pairs
                .get(key)
                .filter(|_| session.on_end == OnEnd::Release)
                .cloned();
            let revision = self.revision;
            self.replace(
                key,
                released.map(|pair| Pair {
                    holder: None,
                    modified: revision,
                    ..pair
                }),
            );
            if session.lock_delay_ms >= LOCK_DELAY_MS_MIN && self.delays.len() < DELAYS_MAX {
                let delay = LockDelay {
                    since: revision,
                    lasts_ms: session.lock_delay_ms,
                };
                self.delays.insert(Arc::clone(key), delay);
            }
        }
        Applied {
            changed,
            has_new_sessions: true,
            ..Applied::done()
        }
    }
}
