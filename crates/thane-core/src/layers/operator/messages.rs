//! The messages between replicas.

use std::sync::Arc;

use thane_wire::DecodeError;
use thane_wire::wire::{Byte, Form as _, Last, Most, Plain, Reader, Wire, Writer, wire};

use super::contents::BUCKETS;
use super::limits::{PAGE_RECORDS_MAX, RECORDS_MAX};
use crate::layers::replication::Wait;
use crate::trust::record::{Fingerprint, Record};

const OFFERED_MAX: usize = RECORDS_MAX as usize;

/// A message in a packet or a state exchange.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Message {
    /// A new record, which is gossiped.
    Record(Record),
    /// Asks for the receiver's [`Message::Summary`].
    Compare(Summary),
    /// The response to [`Message::Compare`], or the announcement of a change that is too large for
    /// gossip.
    Summary(Summary),
}

/// The state of the sender's replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Summary {
    pub(super) member: Arc<str>,
    pub(super) digest: Fingerprint,
    /// Present while the replica is not current: whether it may have records that no other replica
    /// has.
    pub(super) behind: Option<bool>,
    /// Replaces `digest`. Only 0.1.4 sends it, after it has met a member of 0.1.1.
    pub(super) current: Option<Fingerprint>,
    pub(super) wait: Wait,
}

/// The last two fields are omitted as far as they are unset.
impl Wire for Summary {
    fn write(&self, w: &mut Writer<'_>) {
        self.member.write(w);
        self.digest.write(w);
        self.behind.write(w);
        if self.current.is_some() || self.wait != Wait::None {
            self.current.write(w);
        }
        Last::<Plain>::write(&self.wait, w);
    }

    fn read(r: &mut Reader<'_>, _field: &'static str) -> Result<Self, DecodeError> {
        Ok(Self {
            member: Wire::read(r, "member")?,
            digest: Wire::read(r, "digest")?,
            behind: Wire::read(r, "behind")?,
            current: Last::<Plain>::read(r, "current")?,
            wait: Last::<Plain>::read(r, "wait")?,
        })
    }
}

/// Says that the sender applies both kinds of checkpoints. Otherwise 0.1.4 would send it the records
/// that these have forgotten.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Forgets;

impl Wire for Forgets {
    fn write(&self, w: &mut Writer<'_>) {
        w.bool(true).bool(true);
    }

    fn read(r: &mut Reader<'_>, field: &'static str) -> Result<Self, DecodeError> {
        let _kinds: [bool; 2] = [
            Last::<Plain>::read(r, field)?,
            Last::<Plain>::read(r, field)?,
        ];
        Ok(Self)
    }
}

/// A request in a [`Session`](super::Session). The responder keeps no state between requests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Request {
    Digest {
        digest: Fingerprint,
        forgets: Forgets,
    },
    /// The sums of the buckets from `first` to the last.
    Sums {
        first: u8,
        sums: Vec<Fingerprint>,
        forgets: Forgets,
    },
    /// Delivers records, and asks for others.
    Trade {
        records: Vec<Record>,
        wanted: Vec<Fingerprint>,
    },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Response {
    Digest {
        is_same: bool,
        is_current: bool,
        forgets: Forgets,
    },
    /// All of the responder's fingerprints in the buckets that differ, up to and including the
    /// bucket `last`.
    Offer {
        last: u8,
        buckets: Vec<u8>,
        fingerprints: Vec<Fingerprint>,
    },
    /// The responder has handled the first `handled` requested records. `records` contains them,
    /// except for any that were replaced since the offer. `rejected` counts the delivered records
    /// that the responder did not accept.
    Traded {
        handled: u32,
        records: Vec<Record>,
        rejected: u32,
    },
}

wire! {
    enum Message { 1 Record(record), 2 Compare(summary), 3 Summary(summary) }
    enum Request {
        1 Digest { digest, forgets },
        2 Sums { first: Byte, sums: Most<BUCKETS>, forgets },
        3 Trade { records: Most<PAGE_RECORDS_MAX>, wanted: Most<PAGE_RECORDS_MAX> }
    }
    enum Response {
        1 Digest { is_same, is_current, forgets },
        2 Offer { last: Byte, buckets, fingerprints: Most<OFFERED_MAX> },
        3 Traded { handled, records: Most<PAGE_RECORDS_MAX>, rejected }
    }
}
