//! Commands from the application to the service catalog, and their results.
//!
//! Reads need no command: see [`super::View`].

use std::sync::Arc;

use bytes::Bytes;
use thane_wire::wire::{self, Unbounded, wire};

pub use crate::layers::replication::OnDisk;

/// A command from the application to the catalog.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ServicesCommand {
    /// The first command: the wall-clock time of [`Time::ZERO`](crate::Time::ZERO), in milliseconds
    /// since 1970.
    Begin {
        /// Milliseconds since 1970.
        epoch: u64,
    },
    /// Restore rows that a previous run persisted, ordered by key. This follows
    /// [`ServicesCommand::Begin`].
    Restore {
        /// One batch of rows.
        rows: Vec<(Bytes, Bytes)>,
    },
    /// Persist changes from now on, with [`crate::Output::Keep`].
    Keep,
    /// Write or remove records of this member atomically: if one is rejected, none is written.
    Write {
        /// The records.
        records: Vec<OwnRecord>,
    },
    /// Request the [`Status`].
    Status,
    /// Report that the [test of the service ports](super::Doubts) has found them open.
    PortsOpen,
    /// Report that it has not.
    PortsClosed,
}

/// A record of this member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OwnRecord {
    /// The name of the record, unique for its owner.
    pub id: Arc<str>,
    /// The replicated contents. `None` removes the record.
    pub record: Option<Bytes>,
    /// Private data that is stored with the record and is not replicated.
    pub private: Bytes,
}

/// The result of a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ServicesAnswer {
    /// The command succeeded.
    Done,
    /// The result of [`ServicesCommand::Write`].
    Written {
        /// The records are durable once [`OnDisk::number`] reaches this value. It is 0 if there is
        /// no disk.
        number: u64,
    },
    /// The result of [`ServicesCommand::Status`].
    Status(Status),
}

/// The state of the catalog on one member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Status {
    /// Members with records.
    pub owners: u64,
    /// Records of all members.
    pub records: u64,
    /// Updates that are being gossiped.
    pub spreading: u64,
    /// Whether the disk accepts writes. True without a disk.
    pub is_kept: bool,
}

wire! {
    enum ServicesCommand {
        1 Begin { epoch },
        2 Restore { rows: Unbounded },
        3 Keep,
        4 Write { records: Unbounded },
        5 Status,
        16 PortsOpen,
        17 PortsClosed
    }
    struct OwnRecord { id, record, private }
    enum ServicesAnswer { 1 Done, 2 Written { number }, 3 Status(status) }
    struct Status { owners, records, spreading, is_kept }
}

impl ServicesCommand {
    /// Encodes the value for [`crate::Node::command_layer`].
    pub fn encode(&self) -> Bytes {
        wire::encode(self).into()
    }
}
