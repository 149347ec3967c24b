//! Commands, and their outcomes.

use std::sync::Arc;

use bytes::Bytes;
use thane_wire::DecodeError;
use thane_wire::wire::{self, Form as _, Most, Reader, wire};

use super::limits::{LARGE_STEPS_MAX, STEPS_MAX};
use super::pair::{Copied, Pair};
use super::session::{Session, SessionId};

/// The first byte of an encoded [`Command::Transact`], before and after it is [admitted](Command::admit).
const TRANSACT: u8 = 7;
const ADMITTED: u8 = 8;

/// A command of the replicated state machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command {
    /// A leader begins. No command of an earlier leader follows.
    Lead {
        /// A random number that identifies its epoch.
        epoch: u64,
    },
    /// Begin a session.
    Open {
        /// A random id.
        id: SessionId,
        /// The settings.
        session: Session,
    },
    /// Renew the lease of a session.
    Renew(SessionId),
    /// End a session.
    End(SessionId),
    /// End a session whose lease has run out, unless it was renewed meanwhile.
    Expire {
        /// The session.
        session: SessionId,
        /// The revision of its last renewal that the leader has seen.
        renewed: u64,
    },
    /// End the delay of a lock.
    EndDelay {
        /// The lock.
        key: Arc<str>,
        /// The revision at which the delay has begun.
        since: u64,
    },
    /// Do all of these steps, or none if one is refused.
    Transact(Vec<Step>),
}

/// A step of a transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// Sets a value. A lock stays with its holder.
    Put {
        /// The key.
        key: Arc<str>,
        /// The value.
        value: Bytes,
        /// See [`Pair::flags`].
        flags: u64,
        /// Compare-and-set: refused unless the key has this [`Pair::modified`]; 0: unless there is no such key.
        expects: Option<u64>,
    },
    /// Takes a lock, or writes to one that the session holds.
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
    /// Gives up a lock. The key stays.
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
    /// Deletes a key, if there is one.
    Delete {
        /// The key.
        key: Arc<str>,
        /// Refused unless the key has this [`Pair::modified`], or is gone.
        expects: Option<u64>,
    },
    /// Deletes all keys with this prefix.
    DeleteTree(Arc<str>),
    /// Reads a key. Refused if there is none.
    Get(Arc<str>),
    /// Reads all keys with this prefix.
    GetTree(Arc<str>),
    /// Refuses the transaction unless this is true.
    Check {
        /// The key.
        key: Arc<str>,
        /// The condition.
        is: Check,
    },
}

/// A condition of a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Check {
    /// There is no such key.
    Missing,
    /// It has this [`Pair::modified`].
    Modified(u64),
    /// This session holds it.
    HeldBy(SessionId),
}

/// The result of a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// It was done. A transaction returns the pairs that it has read, and those that it has written without their values.
    Done(Vec<Pair>),
    /// Nothing has changed.
    Refused(Vec<Refusal>),
}

/// Why a step was refused.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusal {
    /// The place of the step in its transaction.
    pub step: usize,
    /// The reason.
    pub why: Why,
}

/// A reason for a refusal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Why {
    /// The session has ended, or there never was one.
    #[error("there is no session {0}; it may have ended")]
    NoSession(SessionId),
    /// Another session holds the lock.
    #[error("another session holds the lock")]
    Held,
    /// The last holder was lost, and nobody can take the lock yet.
    #[error("the last holder was lost, and the lock delay is not over")]
    Delayed,
    /// The session does not hold the lock.
    #[error("the session does not hold the lock")]
    NotHeld,
    /// The key has changed.
    #[error("the key has changed")]
    Changed,
    /// There is no such key.
    #[error("there is no such key")]
    Missing,
    /// It is there already.
    #[error("it is there already")]
    Exists,
    /// There is no room.
    #[error("there is no room: consistent keys take 64 MiB, and 16,384 sessions, at most")]
    Full,
    /// It exceeds a limit, or a later version has sent it.
    #[error("it exceeds a limit, or is a command of a later version")]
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
}

impl Command {
    /// Encodes it.
    pub fn encode(&self) -> Bytes {
        wire::encode(self).into()
    }

    /// Decodes a command.
    ///
    /// # Errors
    /// If the bytes are not a command that this version knows, or a large transaction that has not been [admitted](Command::admit).
    pub fn decode(bytes: &Bytes) -> Result<Self, DecodeError> {
        if !Self::is_admitted(bytes) {
            return wire::decode(bytes);
        }
        let steps = bytes.slice(1..);
        <Most<LARGE_STEPS_MAX>>::read(&mut Reader::of(&steps), "steps").map(Self::Transact)
    }

    /// Returns whether an encoded command is a transaction with more than [`STEPS_MAX`] steps that has not been admitted yet.
    pub fn needs_admission(encoded: &[u8]) -> bool {
        let Some((&TRANSACT, steps)) = encoded.split_first() else { return false };
        matches!(Reader::new(steps).array("steps"), Ok(Some(count)) if count > STEPS_MAX)
    }

    /// Marks an encoded large transaction as safe to apply, and leaves other commands unchanged.
    ///
    /// Earlier releases refuse a large transaction, and all replicas must agree on its outcome. So this release refuses it too, unless it
    /// has this mark. Only a leader adds the mark, and it keeps marked commands away from replicas of earlier releases.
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
