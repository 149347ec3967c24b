//! The Thane-only command `history`. Times are milliseconds since 1970 on the recording agent's
//! clock.

use crate::wire::wire;

/// Requests an agent's history.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ReadHistory {
    /// How far to look back, in milliseconds.
    pub since_ms: u64,
    /// The name of a member or a service, or empty for everything.
    pub about: String,
    /// The member whose journal to read, or empty for the agent's own.
    pub member: String,
    /// Whether to include minor entries, and to list related entries separately.
    pub all: bool,
}

/// The response to [`ReadHistory`].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct History {
    /// The agent that recorded it.
    pub agent: String,
    /// The time of the response.
    pub now: u64,
    /// The journal knows nothing before this time.
    pub begins: u64,
    /// Whether the journal would survive a restart.
    pub is_persistent: bool,
    /// Whether the caller's token hides some entries.
    pub is_filtered: bool,
    /// The entries, oldest first.
    pub entries: Vec<HistoryEntry>,
}

/// An event, a period, or a group of related ones.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct HistoryEntry {
    /// When it began.
    pub at: u64,
    /// When it last changed.
    pub until: u64,
    /// Whether the period has not ended.
    pub is_ongoing: bool,
    /// The kind, such as `failed` or `check-critical`.
    pub kind: String,
    /// `info`, `warning` or `error`.
    pub level: String,
    /// The number of occurrences.
    pub count: u64,
    /// The members that it is about.
    pub members: Vec<String>,
    /// The services that it is about.
    pub services: Vec<String>,
    /// What happened.
    pub text: String,
    /// Why it happened, or empty.
    pub cause: String,
}

wire! {
    map ReadHistory { about: "About", all: "All", member: "Member", since_ms: "Since" }
    map History {
        agent: "Agent", begins: "Begins", entries: "Entries", is_filtered: "Filtered", now: "Now", is_persistent: "Persistent"
    }
    map HistoryEntry {
        at: "At", cause: "Cause", count: "Count", kind: "Kind", level: "Level", members: "Members", is_ongoing: "Ongoing",
        services: "Services", text: "Text", until: "Until"
    }
}
