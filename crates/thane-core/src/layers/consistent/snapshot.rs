//! Snapshots of the whole store, which voters write to disk and new replicas start from.

use std::sync::Arc;

use bytes::Bytes;
use thane_wire::DecodeError;
use thane_wire::wire::{Last, Reader, Unbounded, Wire, Writer, wire};

use super::epochs::Epoch;
use super::limits::CAPACITY_MAX;
use super::{ConsistentStore, LockDelay, Pair, Session, SessionId};

/// The version of the encoding.
pub const VERSION: u8 = 1;

/// The reason a snapshot cannot be read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SnapshotError {
    /// The snapshot was written by a later release.
    #[error(
        "written by a later version of thane (format version {0}; this version reads {VERSION})"
    )]
    Version(u8),
    /// The snapshot is corrupt.
    #[error(transparent)]
    Malformed(#[from] DecodeError),
}

/// The encoded fields. Derived fields are recomputed on decoding.
struct Contents {
    revision: u64,
    epochs: Vec<(Epoch, u64)>,
    pairs: Vec<Pair>,
    sessions: Vec<(SessionId, Session)>,
    delays: Vec<(Arc<str>, LockDelay)>,
    capacity: u64,
    has_outgrown_fixed_limits: bool,
}

wire! {
    struct Contents {
        revision,
        epochs: Unbounded,
        sessions: Unbounded,
        delays: Unbounded,
        pairs: Unbounded,
        capacity: Last,
        has_outgrown_fixed_limits: Last
    }
}

impl ConsistentStore {
    /// Encodes the whole store.
    pub fn encode(&self) -> Bytes {
        let Self {
            revision,
            epochs,
            pairs,
            sessions,
            delays,
            locks: _,
            bytes,
            capacity,
            has_outgrown_fixed_limits,
        } = self;
        let contents = Contents {
            revision: *revision,
            epochs: epochs.to_list(),
            pairs: pairs.iter().cloned().collect(),
            sessions: sessions
                .iter()
                .map(|(id, session)| (*id, session.clone()))
                .collect(),
            delays: delays
                .iter()
                .map(|(key, delay)| (key.clone(), *delay))
                .collect(),
            capacity: *capacity,
            has_outgrown_fixed_limits: *has_outgrown_fixed_limits,
        };
        let mut out = Vec::with_capacity(bytes + 1024);
        let mut w = Writer::rpc(&mut out);
        contents.write(w.uint(VERSION));
        out.into()
    }

    /// Decodes a store.
    ///
    /// # Errors
    /// Fails if the snapshot is corrupt or was written by a later release.
    pub fn decode(bytes: &[u8]) -> Result<Self, SnapshotError> {
        let r = &mut Reader::new(bytes);
        let version = r.u8("version")?;
        if version != VERSION {
            return Err(SnapshotError::Version(version));
        }
        let Contents {
            revision,
            epochs,
            pairs,
            sessions,
            delays,
            capacity,
            has_outgrown_fixed_limits,
        } = Contents::read(r, "contents")?;
        let mut store = Self {
            revision,
            epochs: epochs.into(),
            sessions: sessions.into_iter().collect(),
            delays: delays.into_iter().collect(),
            capacity: capacity.min(CAPACITY_MAX as u64),
            has_outgrown_fixed_limits,
            ..Self::default()
        };
        for pair in pairs {
            if pair
                .holder
                .is_some_and(|holder| !store.sessions.contains_key(&holder.session))
            {
                return Err(DecodeError::Malformed(
                    "a lock is held by a session that does not exist",
                )
                .into());
            }
            let key = pair.key.clone();
            store.replace(&key, Some(pair));
        }
        Ok(store)
    }
}
