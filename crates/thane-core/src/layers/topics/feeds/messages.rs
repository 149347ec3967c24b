//! The wire format of feeds.
//!
//! A follower opens a [link](crate::layers::link) to its source. Each topic is one call on that
//! link, whose bodies are *records*: a list of [`Item`]s, and their CRC-32.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use thane_wire::wire::{self, Last, Most, Reader, wire};

use crate::layers::link::{Frames, Violation};
use crate::layers::topics::batch::{BatchId, Sender};
use crate::layers::topics::endorsements::Endorsement;
use crate::layers::topics::limits::{NUMBER_MAX, TURN_ENDORSEMENTS_MAX};
use crate::util::interval_set::IntervalSet;

/// One publisher's messages in one topic.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct FlowId {
    pub(crate) topic: u64,
    pub(crate) sender: Sender,
}

impl BatchId {
    pub(crate) fn flow(&self) -> FlowId {
        FlowId {
            topic: self.topic,
            sender: self.sender.clone(),
        }
    }
}

/// An announcement that a member can be the source of a flow.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Head {
    pub(crate) flow: FlowId,
    /// Some of the messages that the member has. It may be empty.
    pub(crate) numbers: Range<u64>,
    /// The first message that the member has not received.
    pub(crate) complete: u64,
    pub(crate) offerer: Offerer,
}

impl Head {
    fn is_valid(&self) -> bool {
        self.numbers.start > 0 && self.numbers.end.max(self.complete) <= NUMBER_MAX
    }
}

/// The part that a member plays in a flow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Offerer {
    /// It has the messages, and may not receive any more.
    Holder,
    /// It follows the flow.
    Relay,
    Publisher,
    /// A publisher that no member follows yet.
    LonePublisher,
    /// It has evicted the messages.
    Evictor,
}

/// A message on a connection. It begins with a small number, whereas a message of a comparison
/// begins with an array.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Envelope {
    /// The first message. Both directions count from the sequence number in `frames`.
    Hello {
        by: Arc<str>,
        frames: Frames,
    },
    More(Frames),
}

/// A request for all messages of a flow that the follower is missing, now and later.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Follow {
    pub(super) ticket: u64,
    pub(super) known: IntervalSet,
    /// Whether the follower has fallen behind at another source.
    pub(super) is_late: bool,
    /// The digest of the last known batch, by which a publisher notices its own rollback.
    pub(super) last_digest: Bytes,
}

/// A part of a record. Items of an unknown kind are skipped.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Item {
    Follow(Sender, Follow),
    /// The first message that subscribers cannot read yet: at the follower, and at the slowest
    /// member behind it that the publisher should wait for.
    Progress {
        sender: Sender,
        own: u64,
        slowest: u64,
    },
    Cancel(Sender),
    /// A batch, with its age in milliseconds.
    Batch {
        whole: Bytes,
        age: u64,
    },
    /// All endorsements that the source has for the publishers in this record.
    Endorsements(Vec<Endorsement>),
    /// These messages are beyond the retention.
    Trimmed(Sender, IntervalSet),
    /// The source sends no more for this request. Unless `evicted_until` is 0, the reason is that
    /// it has evicted the next messages.
    Ended {
        sender: Sender,
        ticket: u64,
        evicted_until: u64,
    },
    /// The publisher is waiting. Its fastest follower takes `rate` bytes a second.
    Paced {
        sender: Sender,
        rate: u64,
    },
}

wire! {
    struct FlowId { topic, sender }
    struct Head { flow, numbers, complete, offerer } => is_valid
    enum Offerer { 0 Holder, 1 Relay, 2 Publisher, 3 LonePublisher, 4 Evictor }
    enum Envelope { 1 Hello { by, frames }, 2 More(frames) }
    struct Follow { ticket, known, is_late, last_digest }
    enum Item {
        1 Follow(sender, request),
        2 Progress { sender, own, slowest },
        3 Cancel(sender),
        4 Batch { whole, age: Last },
        5 Endorsements(endorsements: Most<TURN_ENDORSEMENTS_MAX>),
        6 Trimmed(sender, numbers),
        7 Ended { sender, ticket, evicted_until },
        8 Paced { sender, rate }
    }
}

/// Turns encoded items into a record.
pub(super) fn finish_record(mut items: Vec<u8>) -> Bytes {
    items.extend(crc32fast::hash(&items).to_be_bytes());
    items.into()
}

pub(super) fn read_record(record: &Bytes) -> Result<Vec<Item>, Violation> {
    let (items, _) = record
        .split_last_chunk()
        .filter(|(items, checksum)| crc32fast::hash(items).to_be_bytes() == **checksum)
        .ok_or(Violation("a record has the wrong checksum"))?;
    wire::read_parts(&mut Reader::of(&record.slice_ref(items)))
        .or(Err(Violation("a record is malformed")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_keep_their_bytes_and_damage_is_noticed() {
        let sender = || Sender {
            member: "a".into(),
            life: 7,
        };
        let known = IntervalSet::from_iter([1..3, 4..5]);
        let request = Follow {
            ticket: 9,
            known: known.clone(),
            is_late: true,
            last_digest: "d".into(),
        };
        let cases: [(Item, &[u8]); 7] = [
            (
                Item::Follow(sender(), request),
                b"\x97\x01\xa1a\x07\x09\x94\x01\x03\x04\x05\xc3\xc4\x01d",
            ),
            (
                Item::Progress {
                    sender: sender(),
                    own: 5,
                    slowest: 4,
                },
                b"\x95\x02\xa1a\x07\x05\x04",
            ),
            (Item::Cancel(sender()), b"\x93\x03\xa1a\x07"),
            (
                Item::Batch {
                    whole: "b".into(),
                    age: 6,
                },
                b"\x93\x04\xc4\x01b\x06",
            ),
            (
                Item::Trimmed(sender(), known),
                b"\x94\x06\xa1a\x07\x94\x01\x03\x04\x05",
            ),
            (
                Item::Ended {
                    sender: sender(),
                    ticket: 9,
                    evicted_until: 0,
                },
                b"\x95\x07\xa1a\x07\x09\x00",
            ),
            (
                Item::Paced {
                    sender: sender(),
                    rate: 3,
                },
                b"\x94\x08\xa1a\x07\x03",
            ),
        ];
        for (item, bytes) in cases {
            assert_eq!(
                crate::util::encoded(|out| wire::write_part(&item, out)),
                bytes
            );
            let record = finish_record(bytes.to_vec());
            assert_eq!(read_record(&record), Ok(vec![item]));
            for at in 0..record.len() {
                let mut damaged = record.to_vec();
                damaged[at] ^= 1;
                assert!(read_record(&damaged.into()).is_err());
            }
        }
    }

    proptest::proptest! {
        #[test]
        fn any_items_behind_a_valid_checksum_are_read_or_rejected(
            kind in 0..16_u8,
            values in proptest::collection::vec(proptest::prop_oneof![0..4_u8, 0x90..0xa4_u8, 0xc0..0xe0_u8], 0..15),
        ) {
            let item = [&[0x91 + values.len() as u8, kind][..], &values].concat();
            let size = item.len();
            assert!(read_record(&finish_record(item)).map_or(0, |items| items.len()) <= size);
        }
    }
}
