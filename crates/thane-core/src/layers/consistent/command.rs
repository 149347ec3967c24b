//! Commands and their outcomes.

use std::sync::Arc;

use bytes::Bytes;
use thane_wire::DecodeError;
use thane_wire::wire::{self, Form, Most, Reader, Unbounded, Wire, Writer, wire};

use super::limits::{LARGE_STEPS_MAX, STEPS_MAX};
use super::pair::{Copied, Pair};
use super::session::{Session, SessionId};

/// The first byte of an encoded [`Command::Transact`], before and after it is
/// [admitted](Command::admit).
pub(super) const TRANSACT: u8 = 7;
const ADMITTED: u8 = 8;
/// The first byte of [`Command::Renew`].
const RENEW: u8 = 3;
/// The first bytes of [`Command::End`] and [`Command::Expire`].
const ENDINGS: [u8; 2] = [4, 5];

/// A command of the replicated state machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command {
    /// Starts a new leader's epoch. No command from an earlier leader follows.
    Lead {
        /// A random number that identifies the epoch.
        epoch: u64,
    },
    /// Opens a session.
    Open {
        /// A random ID.
        id: SessionId,
        /// The session's settings.
        session: Session,
    },
    /// Renews a session's lease.
    Renew(SessionId),
    /// Ends a session.
    End(SessionId),
    /// Ends a session whose lease has expired, unless it was renewed in the meantime.
    Expire {
        /// The session.
        session: SessionId,
        /// The revision of the last renewal that the leader saw.
        renewed: u64,
    },
    /// Ends a lock delay.
    EndDelay {
        /// The lock's key.
        key: Arc<str>,
        /// The revision at which the delay started.
        since: u64,
    },
    /// Applies all of these steps, or none if any is rejected.
    Transact(Vec<Step>),
}

/// A step of a transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// Sets a value. If the key is locked, it keeps its holder.
    Put {
        /// The key.
        key: Arc<str>,
        /// The value.
        value: Bytes,
        /// See [`Pair::flags`].
        flags: u64,
        /// For compare-and-set, the [`Pair::modified`] that the key must have. 0 means that the key
        /// must not exist.
        expects: Option<u64>,
    },
    /// Acquires a lock, or writes to a lock that the session already holds.
    Acquire {
        /// The key.
        key: Arc<str>,
        /// The value.
        value: Bytes,
        /// See [`Pair::flags`].
        flags: u64,
        /// The session.
        session: SessionId,
    },
    /// Releases a lock without deleting the key.
    Release {
        /// The key.
        key: Arc<str>,
        /// The value.
        value: Bytes,
        /// See [`Pair::flags`].
        flags: u64,
        /// The session.
        session: SessionId,
    },
    /// Deletes a key, if it exists.
    Delete {
        /// The key.
        key: Arc<str>,
        /// For compare-and-set, the [`Pair::modified`] that the key must have if it still exists.
        expects: Option<u64>,
    },
    /// Deletes all keys with this prefix.
    DeleteTree(Arc<str>),
    /// Reads a key. Rejected if the key does not exist.
    Get(Arc<str>),
    /// Reads all keys with this prefix.
    GetTree(Arc<str>),
    /// Rejects the transaction unless a condition holds.
    Check {
        /// The key.
        key: Arc<str>,
        /// The condition.
        is: Check,
    },
}

/// A condition on a key in a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Check {
    /// The key does not exist.
    Missing,
    /// The key has this [`Pair::modified`].
    Modified(u64),
    /// This session holds the key.
    HeldBy(SessionId),
}

/// The result of a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// The command succeeded. A transaction returns the pairs that it read, plus the pairs that it
    /// wrote without their values.
    Done(Vec<Pair>),
    /// The command was rejected and had no effect.
    Refused(Vec<Refusal>),
}

/// A rejected step and the reason.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusal {
    /// The index of the step in its transaction.
    pub step: usize,
    /// A description of the failure.
    pub why: Why,
}

/// The reason a command or step was rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Why {
    /// The session has ended or never existed.
    #[error("there is no session {0}; it may have ended")]
    NoSession(SessionId),
    /// Another session holds the lock.
    #[error("another session holds the lock")]
    Held,
    /// The last holder was lost, and the lock delay has not expired.
    #[error("the previous holder's session was lost, and the lock delay has not expired")]
    Delayed,
    /// The session does not hold the lock.
    #[error("the session does not hold the lock")]
    NotHeld,
    /// The key has changed.
    #[error("the key has changed")]
    Changed,
    /// The key does not exist.
    #[error("there is no such key")]
    Missing,
    /// The key or session already exists.
    #[error("it already exists")]
    Exists,
    /// The store is at capacity.
    #[error(
        "the consistent key space is full, or has 16,384 sessions; if it is full, delete keys or \
         run 'thane voters resize', and otherwise end unused sessions"
    )]
    Full,
    /// The command exceeds a limit, or comes from a later release.
    #[error(
        "the command exceeds a limit, or requires a newer version; keys above 1 KiB may need \
         'thane voters resize'"
    )]
    Invalid,
}

wire! {
    enum Command {
        1 Lead { epoch },
        2 Open { id, session },
        3 Renew(session),
        4 End(session),
        5 Expire { session, renewed },
        6 EndDelay { key, since },
        7 Transact(steps: Most<STEPS_MAX>)
    }
    enum Step {
        1 Put { key, value: Copied, flags, expects },
        2 Acquire { key, value: Copied, flags, session },
        3 Release { key, value: Copied, flags, session },
        4 Delete { key, expects },
        5 DeleteTree(prefix),
        6 Get(key),
        7 GetTree(prefix),
        8 Check { key, is }
    }
    enum Check { 0 Missing, 1 Modified(revision), 2 HeldBy(session) }
    enum Outcome { 0 Done(pairs: Unbounded), 1 Refused(refusals: Most<LARGE_STEPS_MAX>) }
    struct Refusal { step: Index, why }
    enum Why { 0 NoSession(id), 1 Held, 2 Delayed, 3 NotHeld, 4 Changed, 5 Missing, 6 Exists, 7 Full, 8 Invalid }
}

/// Encodes the index of a step.
struct Index;

impl Form<usize> for Index {
    fn write(index: &usize, w: &mut Writer<'_>) {
        (*index as u64).write(w);
    }

    fn read(r: &mut Reader<'_>, field: &'static str) -> Result<usize, DecodeError> {
        u32::read(r, field).map(|index| index as usize)
    }
}

impl Command {
    /// Encodes the command.
    pub fn encode(&self) -> Bytes {
        wire::encode(self).into()
    }

    /// Decodes a command.
    ///
    /// # Errors
    /// If the bytes are not a command that this version knows, or a large transaction that has not
    /// been [admitted](Command::admit).
    pub fn decode(bytes: &Bytes) -> Result<Self, DecodeError> {
        if !Self::is_admitted(bytes) && Self::skipping_in(bytes).is_none() {
            return wire::decode(bytes);
        }
        let steps = bytes.slice(1..);
        <Most<LARGE_STEPS_MAX>>::read(&mut Reader::of(&steps), "steps").map(Self::Transact)
    }

    /// Returns the session of an encoded [`Command::Renew`].
    #[doc(hidden)]
    pub fn renewal_in(encoded: &Bytes) -> Option<SessionId> {
        wire::decode(&encoded.slice_ref(encoded.strip_prefix(&[RENEW])?)).ok()
    }

    /// Decodes only a [`Command::End`] or a [`Command::Expire`].
    #[doc(hidden)]
    pub fn ending_in(encoded: &Bytes) -> Option<Self> {
        ENDINGS
            .contains(encoded.first()?)
            .then(|| Self::decode(encoded).ok())?
    }

    /// Returns whether an encoded command is a transaction with more than [`STEPS_MAX`] steps that
    /// has not been admitted yet.
    pub fn needs_admission(encoded: &[u8]) -> bool {
        let Some((&TRANSACT, steps)) = encoded.split_first() else {
            return false;
        };
        matches!(Reader::new(steps).array("steps"), Ok(Some(count)) if count > STEPS_MAX)
    }

    /// Marks an encoded large transaction as safe to apply, and leaves other commands unchanged.
    ///
    /// Stored logs have large transactions that were rejected, and a replay must reach the same
    /// outcome. They are therefore rejected unless they have this mark, which every leader adds.
    pub fn admit(encoded: &mut Bytes) {
        if Self::needs_admission(encoded) {
            *encoded = [&[ADMITTED], &encoded[1..]].concat().into();
        }
    }

    /// Returns whether an encoded command has the mark of [`Command::admit`].
    pub fn is_admitted(encoded: &[u8]) -> bool {
        encoded.first() == Some(&ADMITTED)
    }
}
