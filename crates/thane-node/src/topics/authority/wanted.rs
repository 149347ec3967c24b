//! The request of a partial replica.

use std::sync::Arc;

use thane_core::consistent::Part;
use thane_wire::wire::{Most, wire};

/// Maximum number of parts in a request. A voter looks at each of them for every poll.
pub(crate) const PARTS_MAX: usize = 4096;
/// Maximum number of outcomes in a request, which is as many writes as a client may pipeline.
pub(crate) const OUTCOMES_MAX: usize = 1024;
/// Maximum number of segments of one prefix. A load has two, and each burst of writes adds one.
pub(crate) const SEGMENTS_MAX: usize = 8;
/// The number of groups into which all sessions are divided. A change costs a whole group, which has
/// about 256 sessions when the cluster is at its limit.
pub(crate) const GROUPS: usize = 64;

/// What a partial replica asks of a voter. It travels as a hint on a poll, so a voter of an earlier
/// release responds as to a full replica.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Wanted {
    /// Tells apart the replicas of one member. A poll ends the wait of the same replica's last poll.
    pub reader: u64,
    /// The voter waits until it has this revision, which is known to be committed.
    pub revision: u64,
    /// The approximate maximum size of the response.
    pub(crate) bytes_max: u64,
    /// The digest of the lock delays that the replica has.
    pub(crate) delays: u64,
    /// The voter serves these in order, until the response is full.
    pub(crate) asks: Vec<Ask>,
    /// The revisions whose outcomes writers are waiting for, each with the number of its pairs that
    /// have arrived.
    pub(crate) outcomes: Vec<(u64, u64)>,
}

/// One part, and what the replica has of it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Ask {
    pub(crate) part: Part,
    /// For keys. Empty if they are all at the position of the poll.
    pub(crate) segments: Vec<Segment>,
    /// For sessions: the digest of each group.
    pub(crate) digests: Vec<u64>,
}

/// Consecutive keys that a replica has at one revision. They start after the previous segment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Segment {
    /// The last key, or `None` in the last segment.
    pub(crate) until: Option<Arc<str>>,
    /// The revision, or `None` if the replica does not have the keys.
    pub(crate) since: Option<u64>,
}

impl Segment {
    /// The only segment of a part.
    pub(crate) fn whole(since: Option<u64>) -> Vec<Self> {
        vec![Self { until: None, since }]
    }
}

wire! {
    struct Wanted[6..] { reader, revision, bytes_max, delays, asks: Most<{ 2 * PARTS_MAX }>, outcomes: Most<OUTCOMES_MAX> }
    struct Ask { part, segments: Most<SEGMENTS_MAX>, digests: Most<GROUPS> }
    struct Segment { until, since }
}

impl Wanted {
    /// The parts.
    pub fn parts(&self) -> impl Iterator<Item = &Part> {
        self.asks.iter().map(|ask| &ask.part)
    }
}
