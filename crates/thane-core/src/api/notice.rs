//! Notices for operators: every drop, rejection and change that is not an event.

use std::fmt;

/// The severity of a notice. The names match Serf's log levels.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Level {
    /// Ordinary traffic.
    Debug,
    /// Worth an operator's attention, now or in an investigation.
    Info,
    /// Something unexpected happened.
    Warn,
    /// Something failed.
    Error,
}

/// The part of the protocol that produced a notice, shown as the component in its log line.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Subsystem {
    /// Membership and failure detection.
    Memberlist,
    /// Intents, events, queries.
    Serf,
}

impl fmt::Display for Subsystem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Memberlist => "memberlist",
            Self::Serf => "serf",
        })
    }
}

/// One log line. The core rate-limits each `kind`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Notice {
    /// The severity.
    pub level: Level,
    /// The subsystem that produced the notice.
    pub layer: Subsystem,
    /// A fixed identifier for this kind of notice, for filters and counters: `packet_dropped`,
    /// `probe_failed`, ...
    pub kind: &'static str,
    /// The member concerned, if any.
    pub member: Option<std::sync::Arc<str>>,
    /// The human-readable message.
    pub text: String,
    /// The number of notices of this kind that were suppressed since the last one.
    pub suppressed: u64,
}
