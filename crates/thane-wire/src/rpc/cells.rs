//! Thane-only RPC commands for cells and their shared store.

use super::kv::{KeysStatus, ReadKeys, WatchKeys, WriteKeys};
use crate::DecodeError;
use crate::wire::{Reader, Wire, Writer, wire};

/// Lists the cells of the fleet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ListCells {
    /// Whether to fetch each cell's current size and measure its round-trip time.
    pub pings: bool,
}

/// Removes a cell that is permanently gone from the directory.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RemoveCell {
    /// The cell's name.
    pub name: String,
}

/// A cell of the fleet.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct CellEntry {
    /// The cell's name.
    pub name: String,
    /// `own`, `alive`, `unreachable` (did not respond to the ping) or `silent` (no update for an
    /// hour).
    pub status: String,
    /// The number of live members.
    pub live: u64,
    /// The number of failed members.
    pub failed: u64,
    /// The time since the last update from the cell, in milliseconds.
    pub age_ms: u64,
    /// The round-trip time in nanoseconds, or 0 if it was not measured.
    pub round_trip_ns: u64,
    /// The names of its contacts.
    pub contacts: Vec<String>,
}

/// Executes a command in cells. With an empty command, waits for more responses to the connection's
/// previous command.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct AskCells {
    /// The cells. Empty means all cells.
    pub cells: Vec<String>,
    /// The name of the command.
    pub command: String,
    /// The command's body in msgpack, or empty if it has none.
    pub body: Vec<u8>,
}

/// The responses that have arrived since the last request.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct CellAnswers {
    /// One response per cell, in arrival order.
    pub answers: Vec<CellAnswer>,
    /// Whether these are the last responses.
    pub is_done: bool,
}

/// The response from one cell.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct CellAnswer {
    /// The cell.
    pub cell: String,
    /// Why there is no response.
    pub error: String,
    /// Whether the command may have been executed despite the error.
    pub is_uncertain: bool,
    /// Everything that an agent in the cell would send for the command with sequence number 0:
    /// header, body and records.
    pub response: Vec<u8>,
}

/// A store command, applied to the store that all cells share.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Shared<C>(pub C);

pub(super) type ReadSharedKeys = Shared<ReadKeys>;
pub(super) type WriteSharedKeys = Shared<WriteKeys>;
pub(super) type WatchSharedKeys = Shared<WatchKeys>;
pub(super) type SharedKeysStatus = Shared<KeysStatus>;

impl<C: Wire> Wire for Shared<C> {
    fn write(&self, w: &mut Writer<'_>) {
        self.0.write(w);
    }

    fn read(r: &mut Reader<'_>, field: &'static str) -> Result<Self, DecodeError> {
        C::read(r, field).map(Self)
    }
}

wire! {
    map ListCells { pings: "Ping" }
    map RemoveCell { name: "Name" }
    map CellEntry {
        age_ms: "Age", contacts: "Contacts", failed: "Failed", live: "Live", name: "Name",
        round_trip_ns: "RoundTrip", status: "Status",
    }
    map AskCells { body: "Body", cells: "Cells", command: "Command" }
    map CellAnswers { answers: "Answers", is_done: "Done" }
    map CellAnswer { cell: "Cell", error: "Error", response: "Response", is_uncertain: "Uncertain" }
}
