//! The shell that the replicated layers share: topics, the key-value store, the service catalog and
//! operator records.
//!
//! Updates spread by gossip ([`Rumors`]), anti-entropy repairs what gossip missed ([`Comparisons`],
//! [`Message`]), a [`Judge`] decides how fresh a replica is, and changes are written to disk
//! ([`Journal`]). A [`Custody`] tracks which of them a peer has confirmed. Each layer decides what to compare and how to merge it.

mod comparisons;
mod custody;
mod freshness;
mod journal;
mod majority;
mod message;
mod outbox;
mod rumors;
mod schedule;

pub(crate) use self::comparisons::{Comparisons, Incoming, respond};
pub(crate) use self::custody::{Custodian, Custody, Durability, HANDOVER_LAYER, Mark, SAVE_TIMER};
pub(crate) use self::freshness::{Behind, Judge, Judged, PeerState, Published, Verdict, Wait};
pub use self::journal::OnDisk;
pub(crate) use self::journal::{Journal, Notices, RECORD_BYTES_MAX, VERSION_ROW};
pub(crate) use self::majority::{
    Quorum, has_majority, misses_former_members, missing_former_members, voters,
};
pub(crate) use self::message::{Message, MessagePart};
pub(crate) use self::rumors::{
    Encoded, HOT_MAX, REQUEST_TIMEOUT, ROUND_PACKETS_MAX, Rumor, Rumors,
};
pub(crate) use self::schedule::AntiEntropySchedule;

/// The timers that each of these layers has.
pub(crate) mod timer {
    pub(crate) const ROUND: u64 = 0;
    pub(crate) const COMPARE: u64 = 1;
    pub(crate) const DISK: u64 = 2;
    /// The first number available for layer-specific timers.
    pub(crate) const OWN: u64 = 3;
}
