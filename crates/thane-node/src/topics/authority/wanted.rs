//! The request of a partial replica.

use std::sync::Arc;

use thane_core::consistent::Part;
use thane_wire::wire::{self, Most, Unbounded, Wire as _, Writer, wire};

/// Maximum number of parts of one replica. They must all fit into its first poll of a voter.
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
    /// The voter serves these in order, until the response is full. With an [`Amendment`], the parts
    /// that it remembers and that have changed come first.
    pub(crate) asks: Vec<Ask>,
    /// The revisions whose outcomes writers are waiting for, each with the number of its pairs that
    /// have arrived.
    pub(crate) outcomes: Vec<(u64, u64)>,
}

/// The changes to the set of parts that a voter remembers for a replica. Every part that a poll names is
/// added to that set.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Amendment {
    /// Whether the poll names all parts.
    pub(crate) is_whole: bool,
    /// The [digests](digest_of) of all parts in the resulting set, combined with XOR.
    pub(crate) digest: u64,
    /// The number of each part in [`Wanted::asks`].
    pub(crate) numbers: Vec<u64>,
    /// The parts of the kind [`Part::Changes`], which a voter of 0.1.4 could not read among the asks.
    pub(crate) notices: Vec<(u64, Arc<str>)>,
    pub(crate) removed: Vec<u64>,
}

/// The contribution of one part to [`Amendment::digest`].
pub(crate) fn digest_of(number: u64, part: &Part) -> u64 {
    let mut bytes = wire::encode(&number);
    part.write(&mut Writer::rpc(&mut bytes));
    // That digest hardly mixes its last byte, so the digests of similar keys could cancel out.
    let digest = thane_wire::gossip::digest(&bytes);
    thane_wire::gossip::digest(&digest.to_le_bytes().repeat(2))
}

impl Amendment {
    /// The parts that a poll names, with their numbers.
    pub(crate) fn additions(&self, wanted: &Wanted) -> impl Iterator<Item = (u64, Part)> {
        let asked = self.numbers.iter().copied().zip(wanted.parts().cloned());
        let notices = self.notices.iter().cloned();
        asked.chain(notices.map(|(number, prefix)| (number, Part::Changes(prefix))))
    }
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
    struct Amendment {
        is_whole,
        digest,
        numbers: Most<{ 2 * PARTS_MAX }>,
        notices: Most<{ 2 * PARTS_MAX }>,
        removed: Unbounded
    }
    struct Ask { part, segments: Most<SEGMENTS_MAX>, digests: Most<GROUPS> }
    struct Segment { until, since }
}

impl Wanted {
    /// The parts.
    pub fn parts(&self) -> impl Iterator<Item = &Part> {
        self.asks.iter().map(|ask| &ask.part)
    }
}
