//! Code shared by the layers with replicated state: topics, the key-value store and the service catalog.
//!
//! Updates spread by gossip ([`Rumors`]), anti-entropy repairs what gossip missed ([`AntiEntropySchedule`]), and
//! changes are written to disk ([`Journal`]). Each layer decides what to compare and how to merge it.

mod commits;
mod freshness;
mod journal;
mod rumors;
mod schedule;

pub(crate) use self::commits::Commits;
pub use self::commits::OnDisk;
pub use self::freshness::expect_join;
pub(crate) use self::freshness::{
    Behind, Judge, Judged, PeerState, Published, Quorum, Verdict, handle_expect_join,
};
pub(crate) use self::journal::{Journal, Notices, RECORD_BYTES_MAX, VERSION_ROW};
pub(crate) use self::rumors::{Encoded, HOT_MAX, PATIENCE, ROUND_PACKETS_MAX, Rumor, Rumors};
pub(crate) use self::schedule::AntiEntropySchedule;

/// The timers that each of these layers has.
pub(crate) mod timer {
    pub(crate) const ROUND: u64 = 0;
    pub(crate) const COMPARE: u64 = 1;
    pub(crate) const DISK: u64 = 2;
    /// The first number available for layer-specific timers.
    pub(crate) const OWN: u64 = 3;
}
