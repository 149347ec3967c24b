//! Keys with their values and holders.

use std::sync::Arc;

use bytes::Bytes;
use thane_wire::DecodeError;
use thane_wire::wire::{Form, Reader, Writer, wire};

use super::limits::PAIR_COST;
use super::session::SessionId;

/// A key and its value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pair {
    /// The key.
    pub key: Arc<str>,
    /// The value.
    pub value: Bytes,
    /// An application-defined number, used by Consul clients.
    pub flags: u64,
    /// The revision at which the key was created.
    pub created: u64,
    /// The revision of the last change.
    pub modified: u64,
    /// The number of times the key has been acquired as a lock.
    pub lock_index: u64,
    /// The session that holds the key as a lock.
    pub holder: Option<Holder>,
}

/// The holder of a lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Holder {
    /// The session.
    pub session: SessionId,
    /// The fencing token: the revision at which the session acquired the lock. A later holder
    /// always has a higher token.
    pub fence: u64,
    /// When the lock was acquired, in milliseconds since the Unix epoch.
    pub since: u64,
}

impl Pair {
    /// The size that counts toward the [capacity](super::ConsistentStore::bytes_max).
    pub(super) fn bytes(&self) -> usize {
        self.key.len() + self.value.len() + PAIR_COST
    }
}

wire! {
    struct Pair[7] { key, value: Copied, flags, created, modified, lock_index, holder }
    struct Holder[3] { session, fence, since }
}

/// Decodes bytes into a separate allocation. Otherwise a small value would keep its whole message
/// in memory.
pub(super) struct Copied;

impl Form<Bytes> for Copied {
    fn write(bytes: &Bytes, w: &mut Writer<'_>) {
        w.bytes(bytes);
    }

    fn read(r: &mut Reader<'_>, field: &'static str) -> Result<Bytes, DecodeError> {
        Ok(Bytes::copy_from_slice(r.bytes(field)?.unwrap_or_default()))
    }
}
