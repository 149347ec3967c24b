//! Thane-only RPC commands for operator records: the signed policies, tokens and revocations.

use std::collections::BTreeMap;

use crate::wire::wire;

/// Reads one page of the agent's operator records. A change between two pages can repeat records,
/// but cannot skip a record that already existed: if a checkpoint has removed records, the listing
/// starts over.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ListOperatorRecords {
    /// 0, or the `next` of the previous page.
    pub from: u64,
}

/// A page of operator records.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct OperatorRecordPage {
    /// The public keys that the agent trusts, in base64.
    pub keys: Vec<String>,
    /// The encoded records, including those whose key is no longer trusted.
    pub records: Vec<Vec<u8>>,
    /// Where the next page starts. Absent on the last page.
    pub next: Option<u64>,
    /// Whether the agent is cut off from the other members, so that recent changes may be missing.
    pub is_stale: bool,
}

/// Stores signed records, and spreads them to all members of all cells.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SubmitOperatorRecords {
    /// The encoded records.
    pub records: Vec<Vec<u8>>,
}

/// The result of [`SubmitOperatorRecords`].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct OperatorSubmission {
    /// The number of records that the agent did not have yet.
    pub new: u64,
    /// The number of records that had no effect, because the agent has a later version or a
    /// revocation.
    pub outdated: u64,
    /// Whether the records are on the agent's disk. False if the agent has no data directory.
    pub is_durable: bool,
    /// The failed members of the agent's cell, which receive the records when they return.
    pub failed_members: Vec<String>,
    /// The cells that did not accept the records, each with the reason.
    pub missed_cells: BTreeMap<String, String>,
}

/// Asks up to which time the agent has all operator records, which limits the horizon of a
/// checkpoint.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ReadOperatorCoverage;

/// The result of [`ReadOperatorCoverage`].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct OperatorCoverage {
    /// Milliseconds since 1970, or 0 if the agent cannot tell.
    pub until_ms: u64,
    /// The reasons why that time is not the present.
    pub gaps: Vec<String>,
}

/// Reads the time by which the agent expires tokens, in milliseconds since 1970.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ReadTokenClock;

wire! {
    map OperatorCoverage { gaps: "Gaps", until_ms: "Until" }
    map ListOperatorRecords { from: "From" }
    map OperatorRecordPage { keys: "Keys", next: "Next" if set, records: "Records", is_stale: "Stale" }
    map SubmitOperatorRecords { records: "Records" }
    map OperatorSubmission {
        is_durable: "Durable", failed_members: "FailedMembers", missed_cells: "MissedCells", new: "New",
        outdated: "Outdated",
    }
}
