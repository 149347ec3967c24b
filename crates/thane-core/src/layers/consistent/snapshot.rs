//! Snapshots of the whole store, which voters write to disk and new replicas start from.

use std::sync::Arc;

use bytes::Bytes;
use thane_wire::DecodeError;
use thane_wire::wire::{Last, Reader, Unbounded, Wire, Writer, wire};

use super::epochs::Epoch;
use super::limits::CAPACITY_MAX;
use super::{ConsistentStore, LockDelay, Pair, Pairs, Session, SessionId};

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

/// The fields before the pairs. Derived fields are recomputed on decoding.
#[derive(Debug)]
struct Head {
    revision: u64,
    epochs: Vec<(Epoch, u64)>,
    sessions: Vec<(SessionId, Session)>,
    delays: Vec<(Arc<str>, LockDelay)>,
}

/// The fields after the pairs.
struct Tail {
    capacity: u64,
    /// Keeps a voter of 0.1.4 from serving a replica of 0.1.1, which would diverge.
    has_outgrown_fixed_limits: bool,
}

wire! {
    struct Head { revision, epochs: Unbounded, sessions: Unbounded, delays: Unbounded }
    struct Tail { capacity: Last, has_outgrown_fixed_limits: Last }
}

impl ConsistentStore {
    /// Encodes the whole store.
    pub fn encode(&self) -> Bytes {
        let head = Head {
            revision: self.revision,
            epochs: self.epochs.to_list(),
            sessions: self.sessions.clone().into_iter().collect(),
            delays: self.delays.clone().into_iter().collect(),
        };
        let tail = Tail {
            capacity: self.capacity,
            has_outgrown_fixed_limits: self.is_resized(),
        };

        let mut out = Vec::with_capacity(self.bytes() + 1024);
        let w = &mut Writer::rpc(&mut out);
        head.write(w.uint(VERSION));
        w.array(self.len());
        self.pairs().iter().for_each(|pair| pair.write(w));
        tail.write(w);
        out.into()
    }

    /// Decodes a store.
    ///
    /// # Errors
    /// Fails if the snapshot is corrupt or was written by a later release.
    pub fn decode(mut bytes: &[u8]) -> Result<Self, SnapshotError> {
        let mut decoder = SnapshotDecoder::default();
        decoder.read(&mut bytes)?;
        decoder.rest = bytes.to_vec();
        decoder.finish()
    }

    /// Exchanges all pairs, for a snapshot that stores them separately.
    #[doc(hidden)]
    pub fn replace_pairs(&mut self, pairs: Pairs) -> Pairs {
        let lock = |pair: &Pair| Some((pair.holder?.session, Arc::clone(&pair.key)));
        self.locks = pairs.iter().filter_map(lock).collect();
        std::mem::replace(&mut self.pairs, pairs)
    }
}

/// Decodes a snapshot as its parts arrive, so that no step grows with the number of keys.
#[derive(Debug, Default)]
pub struct SnapshotDecoder {
    store: Box<ConsistentStore>,
    /// The number of pairs that are still missing, once the head has been read.
    missing: Option<usize>,
    /// The start of an incomplete value.
    rest: Vec<u8>,
}

impl SnapshotDecoder {
    /// Adds the next bytes.
    pub fn push(&mut self, part: &[u8]) {
        self.rest.extend_from_slice(part);
        // An error that further bytes do not resolve recurs at the end.
        _ = self.read_rest();
    }

    /// Returns the store.
    ///
    /// # Errors
    /// See [`ConsistentStore::decode`].
    pub fn finish(mut self) -> Result<ConsistentStore, SnapshotError> {
        self.read_rest()?;
        let tail = Tail::read(&mut Reader::new(&self.rest), "capacity")?;
        self.store.capacity = tail.capacity.min(CAPACITY_MAX as u64);
        Ok(*self.store)
    }

    fn read_rest(&mut self) -> Result<(), SnapshotError> {
        let mut buffer = std::mem::take(&mut self.rest);
        let mut unread = &buffer[..];
        let result = self.read(&mut unread);
        buffer.drain(..buffer.len() - unread.len());
        self.rest = buffer;
        result
    }

    /// Reads up to the last pair, and removes each complete value from `bytes`.
    fn read(&mut self, bytes: &mut &[u8]) -> Result<(), SnapshotError> {
        let store = &mut *self.store;
        if self.missing.is_none() {
            let r = &mut Reader::new(bytes);
            let version = r.u8("version")?;
            if version != VERSION {
                return Err(SnapshotError::Version(version));
            }
            let head = Head::read(r, "head")?;
            self.missing = Some(r.array("pairs")?.unwrap_or_default());
            store.revision = head.revision;
            store.epochs = head.epochs.into();
            store.sessions = head.sessions.into_iter().collect();
            store.delays = head.delays.into_iter().collect();
            *bytes = r.rest();
        }
        while let Some(missing @ 1..) = self.missing {
            let r = &mut Reader::new(bytes);
            let pair = Pair::read(r, "pair")?;
            if pair
                .holder
                .is_some_and(|holder| !store.sessions.contains_key(&holder.session))
            {
                return Err(DecodeError::Malformed(
                    "a lock is held by a session that does not exist",
                )
                .into());
            }
            store.replace(&Arc::clone(&pair.key), Some(pair));
            self.missing = Some(missing - 1);
            *bytes = r.rest();
        }
        Ok(())
    }
}
