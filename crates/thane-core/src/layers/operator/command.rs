//! Commands from the application to the operator records, their results, and the layer's
//! notifications.
//!
//! Reads need no command: see [`super::View`].

use bytes::Bytes;
use thane_wire::wire::{self, Most, Unbounded, wire};
use thane_wire::{DecodeError, Error};

use super::Operator;
use super::contents::Source;
use super::limits::{KEYS_MAX, PAGE_RECORDS_MAX};
use crate::layer::LayerContext;
use crate::layers::command::Command;
pub use crate::layers::replication::OnDisk;
use crate::trust::record::Record;
use crate::trust::signature::PublicKey;

/// A command from the application to the layer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OperatorCommand {
    /// Replaces the trusted keys. This is also the first command.
    Trust {
        /// The operators' public keys.
        keys: Vec<PublicKey>,
    },
    /// Restores rows that a previous run persisted, ordered by key.
    Restore {
        /// Some of the rows.
        rows: Vec<(Bytes, Bytes)>,
    },
    /// Persists changes from now on, with [`crate::Output::Keep`].
    Keep,
    /// Merges records and spreads the new ones. Each record is accepted or rejected independently.
    Merge {
        /// One [page](Record::pages) of records.
        records: Vec<Record>,
    },
    /// Responds to a request of a [`Session`](super::Session) in another cell.
    Serve {
        /// The request.
        request: Bytes,
    },
    /// Reports that the work for a [`Notification::Reconcile`] is over, whatever its result.
    Reconciled,
}

/// The result of a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OperatorAnswer {
    /// Done.
    Done,
    /// The result of [`OperatorCommand::Merge`].
    Merged {
        /// What happened to the records.
        tally: Tally,
        /// The records are durable once [`OnDisk::number`] reaches this value. `None` if there is
        /// no disk.
        number: Option<u64>,
    },
    /// The response to [`OperatorCommand::Serve`].
    Response(Bytes),
}

/// The number of merged records, by result.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Tally {
    /// Stored.
    pub new: u32,
    /// Ignored, because a later version, a revocation or a checkpoint has replaced them.
    pub outdated: u32,
    /// Rejected, because the key is not trusted.
    pub untrusted: u32,
    /// Rejected, because the signature is wrong.
    pub forged: u32,
    /// Rejected, because a limit was reached.
    pub full: u32,
}

impl Tally {
    /// The number of records that were rejected for any reason.
    pub fn rejected(&self) -> u32 {
        self.untrusted + self.forged + self.full
    }
}

impl std::ops::AddAssign for Tally {
    fn add_assign(&mut self, other: Self) {
        self.new += other.new;
        self.outdated += other.outdated;
        self.untrusted += other.untrusted;
        self.forged += other.forged;
        self.full += other.full;
    }
}

/// A message from the layer to the application.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Notification {
    /// The records, the trusted keys or the freshness have changed.
    Changed,
    /// A write to the disk has ended.
    Disk(OnDisk),
    /// It is this member's turn to run a [`Session`](super::Session) with another cell, and then to
    /// send [`OperatorCommand::Reconciled`].
    Reconcile {
        /// A random number that selects the cell.
        lot: u32,
    },
}

wire! {
    enum OperatorCommand {
        1 Trust { keys: Most<KEYS_MAX> },
        2 Restore { rows: Unbounded },
        3 Keep,
        4 Merge { records: Most<PAGE_RECORDS_MAX> },
        5 Serve { request },
        6 Reconciled
    }
    enum OperatorAnswer { 1 Done, 2 Merged { tally, number }, 3 Response(response) }
    struct Tally { new, outdated, untrusted, forged, full }
    enum Notification { 1 Changed, 2 Disk(progress), 3 Reconcile { lot } }
}

impl OperatorCommand {
    /// Encodes it for [`crate::Input::Layer`].
    pub fn encode(&self) -> Bytes {
        wire::encode(self).into()
    }
}

impl Notification {
    /// Decodes an [`crate::Output::Told`] from the layer.
    ///
    /// # Errors
    /// If the message is malformed.
    pub fn decode(encoded: &Bytes) -> Result<Self, DecodeError> {
        wire::decode(encoded)
    }

    pub(super) fn send(&self, cx: &mut LayerContext<'_>) {
        cx.tell(&wire::encode(self));
    }
}

impl Command for OperatorCommand {
    type Layer = Operator;
    type Answer = OperatorAnswer;

    fn execute(
        self,
        layer: &mut Operator,
        cx: &mut LayerContext<'_>,
    ) -> Result<OperatorAnswer, Error> {
        layer.with(cx, |replica, cx| {
            match self {
                Self::Trust { keys } => replica.trust(cx, keys),
                Self::Restore { rows } => {
                    let restored =
                        replica
                            .persistence
                            .restore(cx, &mut replica.view.write(), &rows);
                    restored.map_err(|error| Error::invalid(error.message()))?;
                }
                Self::Keep => replica.persistence.journal.turn_on(),
                Self::Merge { records } => {
                    let tally = replica.submit(cx, &records, Source::Application);
                    return Ok(OperatorAnswer::Merged {
                        tally,
                        number: replica.persistence.number(),
                    });
                }
                Self::Serve { request } => {
                    let response = replica.respond(cx, &request);
                    return response
                        .map(|response| OperatorAnswer::Response(response.into()))
                        .map_err(|error| {
                            Error::invalid(format!("invalid request for operator records: {error}"))
                        });
                }
                Self::Reconciled => replica.reconciled(),
            }
            Ok(OperatorAnswer::Done)
        })
    }
}
