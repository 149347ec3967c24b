//! Cells and their shared store in the agent's RPC. Only Thane's agent knows them.

use super::kv::{KeysStatus, ReadKeys, WatchKeys, WriteKeys};
use crate::DecodeError;
use crate::wire::{Reader, Wire, Writer, wire};

/// Lists the cells of the fleet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ListCells {
    /// Ask each cell for its present size, and measure the round trip.
    pub pings: bool,
}

/// A cell of the fleet.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct CellEntry {
    /// Its name.
    pub name: String,
    /// `own`, `alive`, `unreachable` (it did not answer the ping), or `silent` (not heard of for an hour).
    pub status: String,
    /// Its live members.
    pub live: u64,
    /// Its failed members.
    pub failed: u64,
    /// Milliseconds since it was last heard of.
    pub age_ms: u64,
    /// The round trip in nanoseconds; 0 if it was not measured.
    pub round_trip_ns: u64,
    /// The names of its contacts.
    pub contacts: Vec<String>,
}

/// Has cells execute a command. Without a command, it waits for further answers to the connection's last one.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct AskCells {
    /// The cells. None: all.
    pub cells: Vec<String>,
    /// The name of the command.
    pub command: String,
    /// Its body in msgpack; empty if it has none.
    pub body: Vec<u8>,
}

/// The answers that have arrived since the last request.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct CellAnswers {
    /// One for each cell, in the order of their arrival.
    pub answers: Vec<CellAnswer>,
    /// No more follow.
    pub is_done: bool,
}

/// The answer of one cell.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct CellAnswer {
    /// The cell.
    pub cell: String,
    /// Why there is no response.
    pub error: String,
    /// The command may have been executed despite the error.
    pub is_uncertain: bool,
    /// All that an agent of the cell would send for the command with sequence number 0: header, body and records.
    pub response: Vec<u8>,
}

/// A command of the store, for the one that all cells share.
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
    map CellEntry {
        age_ms: "Age", contacts: "Contacts", failed: "Failed", live: "Live", name: "Name",
        round_trip_ns: "RoundTrip", status: "Status",
    }
    map AskCells { body: "Body", cells: "Cells", command: "Command" }
    map CellAnswers { answers: "Answers", is_done: "Done" }
    map CellAnswer { cell: "Cell", error: "Error", response: "Response", is_uncertain: "Uncertain" }
}
