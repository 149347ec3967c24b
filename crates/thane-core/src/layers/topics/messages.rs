//! The wire format between members: gossip packets and anti-entropy messages.
//!
//! Later releases may append fields. Parts of an unknown kind are skipped.

use std::ops::Range;

use bytes::Bytes;
use thane_wire::DecodeError;
use thane_wire::wire::{self, Last, Maybe, Most, Nested, Plain, Reader, Wire, Writer, wire};

use super::batch::{BatchHeader, BatchId, Sender};
use super::endorsements::Endorsement;
use super::feeds::{FLOWS_MAX, FlowId, Head};
use super::keys::{Claim, PublicKey};
use super::limits::{
    CLAIMS_MAX, MEMBERS_MAX, SENDERS_MAX, TOPICS_MAX, TURN_CLAIMS_MAX, TURN_ENDORSEMENTS_MAX,
};
use super::log::{KnownMessages, Slice, Stamps};
use super::registry::Definition;
use crate::layers::replication::Wait;

/// The hop count that marks a batch that the receiver must not forward.
pub(crate) const DO_NOT_FORWARD: u32 = 255;

/// Digests of all definitions, all key claims, and all messages.
pub(crate) type Digests = [u64; 3];

/// A packet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Packet {
    /// A topic was created or deleted. The node spreads it to all members.
    Definition(Definition),
    /// A member's public key. The node spreads it to all members.
    Claim(Claim, Option<Box<Endorsement>>),
    /// Several parts for one member.
    Bundle {
        /// The sending member, to which requests can be sent.
        by: String,
        parts: Vec<Part>,
    },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Part {
    /// A batch, with its hop count and its age in milliseconds.
    Batch {
        hops: u32,
        whole: Bytes,
        age: u64,
    },
    /// An offer of a batch, with its message count and size in bytes.
    Offer {
        hops: u32,
        id: BatchId,
        count: u32,
        size: u32,
    },
    /// The header of a batch whose messages were sent early.
    Release {
        hops: u32,
        header: BatchHeader,
    },
    /// A request for messages.
    Ask(MessageRange),
    /// A request to compare digests.
    Compare(Digests),
    /// The digests are the same.
    Same,
    /// A verdict on the receiver's key, or a request for a verdict on the sender's key.
    Key {
        verdict: KeyVerdict,
        key: PublicKey,
    },
    /// Precedes [`Part::Same`] if the sender's definitions are not current.
    Behind {
        wait: Wait,
    },
    Head(Head),
    /// A request for the [`Head`] of a flow.
    Seek(FlowId),
}

/// A message about a member's signing key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum KeyVerdict {
    /// Asks whether the receiver trusts the sender's key.
    Requested,
    /// The sender does not trust the receiver's key.
    Doubted,
    /// The sender trusts the receiver's key.
    Trusted,
}

/// A range of one publisher's messages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct MessageRange {
    pub(crate) topic: u64,
    /// [`Sender::short`].
    pub(crate) sender: u32,
    pub(crate) numbers: Range<u64>,
}

impl MessageRange {
    pub(crate) fn new(topic: u64, sender: &Sender, numbers: Range<u64>) -> Self {
        Self {
            topic,
            sender: sender.short(),
            numbers,
        }
    }
}

/// Reads the header of an array with at least `min` fields, and returns their number.
pub(super) fn expect_fields(
    r: &mut Reader<'_>,
    name: &'static str,
    min: usize,
    problem: &'static str,
) -> Result<usize, DecodeError> {
    r.array(name)?
        .filter(|fields| *fields >= min)
        .ok_or(DecodeError::Malformed(problem))
}

mod kind {
    pub(super) const DEFINITION: u8 = 1;
    pub(super) const BUNDLE: u8 = 2;
    pub(super) const CLAIM: u8 = 3;
}

wire! {
    enum Part {
        1 Batch { hops, whole, age: Last },
        2 Offer { hops, id, count, size },
        3 Ask(range),
        4 Compare(digests),
        5 Same,
        6 Release { hops, header },
        7 Key { verdict, key },
        8 Behind { wait: Last },
        9 Head(head),
        10 Seek(flow)
    }
    enum KeyVerdict { 0 Requested, 1 Doubted, 2 Trusted }
    struct MessageRange { topic, sender, numbers }
    struct KnownMessages[4] { sender, retained_from, numbers }
    struct SyncMessage[9..] {
        digests: Maybe<Nested<3>>,
        definitions: Most<TOPICS_MAX>,
        topics: Maybe<Most<TOPICS_MAX, Nested<2>>>,
        known: Most<TOPICS_MAX, Nested<2>>,
        wanted: Most<LIST_MAX, Nested<4>>,
        batches: Most<LIST_MAX>,
        has_more,
        known_claims: Maybe<Most<{ MEMBERS_MAX * CLAIMS_MAX }>>,
        claims: Most<TURN_CLAIMS_MAX, Nested<2>>,
        trailer: Last
    } => is_bounded
    struct Trailer { endorsements: Most<TURN_ENDORSEMENTS_MAX>, lists: Last<Maybe<Plain>>, feeds: Last }
    struct FeedTrailer { by, can_follow, ages: Most<LIST_MAX>, heads: Most<FLOWS_MAX> }
    struct Lists[3..] { is_second_known, is_second_claims, topics: Most<TOPICS_MAX, Nested<4>> }
    struct Slice { index, count } => is_valid
    struct Stamps { era, ages }
}

impl Packet {
    pub(crate) fn definition(it: &Definition) -> Vec<u8> {
        [vec![kind::DEFINITION], wire::encode(it)].concat()
    }

    pub(crate) fn claim(it: &Claim) -> Vec<u8> {
        [vec![kind::CLAIM], wire::encode(it)].concat()
    }

    /// Encodes a bundle's header, to which the parts are appended.
    pub(crate) fn bundle(by: &str) -> Vec<u8> {
        let mut out = vec![kind::BUNDLE];
        Writer::rpc(&mut out).str(by);
        out
    }

    pub(crate) fn read(message: &Bytes) -> Result<Self, DecodeError> {
        let r = &mut Reader::of(message);
        // The kind is a small number, which takes one byte.
        r.skip()?;
        match message[0] {
            kind::DEFINITION => Definition::read(r, "definition").map(Self::Definition),
            kind::CLAIM => Ok(Self::Claim(
                Claim::read(r, "claim")?,
                <Last as wire::Form<_>>::read(r, "endorsement")?,
            )),
            kind::BUNDLE => {
                let by = r.str("by")?.to_owned();
                Ok(Self::Bundle {
                    by,
                    parts: wire::read_parts(r)?,
                })
            }
            _ => Err(DecodeError::Malformed("unknown topic packet type")),
        }
    }
}

/// An anti-entropy message. Two members alternate until one has nothing to add.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct SyncMessage {
    /// The sender's digests, which begin a comparison.
    pub(crate) digests: Option<Digests>,
    /// Definitions that the receiver is missing.
    pub(crate) definitions: Vec<Definition>,
    /// The digest of each topic's messages.
    pub(crate) topics: Option<Vec<(u64, u64)>>,
    /// The known sequence numbers of topics whose digests differ.
    pub(crate) known: Vec<(u64, Vec<KnownMessages>)>,
    pub(crate) wanted: Vec<MessageRange>,
    pub(crate) batches: Vec<Bytes>,
    /// Whether there are more batches than fit in this message.
    pub(crate) has_more: bool,
    /// The digests of all key claims.
    pub(crate) known_claims: Option<Vec<u64>>,
    /// Claims that the receiver is missing, each preceded by whether the sender trusts it.
    pub(crate) claims: Vec<(bool, Claim)>,
    pub(crate) trailer: Trailer,
}

/// The fields of a [`SyncMessage`] that follow its array, because the array's header is fixed.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Trailer {
    /// Endorsements for the batches and claims.
    pub(crate) endorsements: Vec<Endorsement>,
    /// `None` if the message has no lists, or comes from a release that does not forget.
    pub(crate) lists: Option<Lists>,
    /// It can be encoded only after `lists`.
    pub(crate) feeds: FeedTrailer,
}

/// What members that have feeds add to a [`SyncMessage`].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct FeedTrailer {
    /// The sender's name.
    pub(crate) by: String,
    /// Whether the sender accepts `heads` instead of batches.
    pub(crate) can_follow: bool,
    /// The age of each batch, in milliseconds.
    pub(crate) ages: Vec<u64>,
    /// Messages that the receiver is missing, and should get through a feed.
    pub(crate) heads: Vec<Head>,
}

/// Describes the lists [`SyncMessage::known`] and [`SyncMessage::known_claims`].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Lists {
    /// Whether each list responds to the receiver's. Two lists may differ permanently, so a further
    /// round could repeat without end.
    pub(crate) is_second_known: bool,
    pub(crate) is_second_claims: bool,
    /// One element for each topic in [`SyncMessage::known`].
    pub(crate) topics: Vec<(Slice, Stamps)>,
}

/// Maximum length of lists that have one element per message.
const LIST_MAX: usize = 1 << 16;

impl SyncMessage {
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    fn is_bounded(&self) -> bool {
        self.known
            .iter()
            .all(|(_topic, senders)| senders.len() <= SENDERS_MAX)
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        wire::encode(self)
    }

    pub(crate) fn decode(message: &Bytes) -> Result<Self, DecodeError> {
        wire::decode(message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::layers::topics::Sender;
    use crate::layers::topics::keys::OwnKey;
    use crate::layers::topics::limits::NUMBER_MAX;

    fn definition() -> Definition {
        let settings = [("order".to_owned(), "none".to_owned())].into();
        Definition {
            name: "deploys".into(),
            version: 1,
            by: "a".into(),
            is_deleted: false,
            settings,
        }
    }

    fn claim() -> Claim {
        let [first, second] = [7, 8].map(|byte| [byte; 32]);
        let before = OwnKey::new(first, &"ada".into(), 1, None).unwrap();
        OwnKey::new(second, &"ada".into(), 2, Some(&before))
            .unwrap()
            .claim
    }

    #[test]
    fn packets_are_read_as_they_are_written() {
        let sender = Sender {
            member: "ada".into(),
            life: 7,
        };
        let wanted = MessageRange {
            topic: 1,
            sender: 2,
            numbers: 3..4,
        };
        let parts = vec![
            Part::Batch {
                hops: 2,
                whole: Bytes::from_static(b"batch"),
                age: 0,
            },
            Part::Offer {
                hops: 1,
                id: BatchId {
                    topic: u64::MAX,
                    sender,
                    first: 9,
                },
                count: 1,
                size: 70_000,
            },
            Part::Ask(wanted),
            Part::Compare([1, 2, u64::MAX]),
            Part::Same,
            Part::Key {
                verdict: KeyVerdict::Doubted,
                key: [7; 32],
            },
        ];
        let mut bytes = Packet::bundle("ben");
        for part in &parts {
            wire::write_part(part, &mut bytes);
        }
        // A kind from a later release.
        Writer::rpc(&mut bytes).array(2).uint(200_u32).str("news");
        let bundle = Packet::Bundle {
            by: "ben".into(),
            parts,
        };
        assert_eq!(Packet::read(&bytes.into()), Ok(bundle));
        assert_eq!(
            Packet::read(&Packet::definition(&definition()).into()),
            Ok(Packet::Definition(definition()))
        );
        assert_eq!(
            Packet::read(&Packet::claim(&claim()).into()),
            Ok(Packet::Claim(claim(), None))
        );
    }

    #[test]
    fn an_inverted_range_is_malformed() {
        let mut bytes = Packet::bundle("ben");
        wire::write_part(
            &Part::Ask(MessageRange {
                topic: 1,
                sender: 2,
                numbers: 4..4,
            }),
            &mut bytes,
        );
        assert!(Packet::read(&bytes.clone().into()).is_ok());
        if let Some(end) = bytes.last_mut() {
            *end = 3;
        }
        assert!(Packet::read(&bytes.into()).is_err());
    }

    #[test]
    fn numbers_that_no_message_can_have_are_malformed() {
        for (end, is_good) in [
            (NUMBER_MAX, true),
            (NUMBER_MAX + 1, false),
            (u64::MAX, false),
        ] {
            let numbers = std::iter::once(1..end).collect();
            let known = KnownMessages {
                sender: Sender {
                    member: "ada".into(),
                    life: 7,
                },
                numbers,
                retained_from: end,
            };
            let turn = SyncMessage {
                known: vec![(1, vec![known])],
                ..SyncMessage::default()
            };
            assert_eq!(
                SyncMessage::decode(&turn.encode().into()).is_ok(),
                is_good,
                "{end}"
            );
        }
    }

    #[test]
    fn turns_are_read_as_they_are_written() {
        let numbers = [1..4, 6..9].into_iter().collect();
        let known = KnownMessages {
            sender: Sender {
                member: "ada".into(),
                life: 7,
            },
            numbers,
            retained_from: 2,
        };
        let turn = SyncMessage {
            digests: Some([1, 2, 3]),
            definitions: vec![definition()],
            topics: Some(vec![(1, 2)]),
            known: vec![(1, vec![known])],
            wanted: vec![MessageRange {
                topic: 1,
                sender: 2,
                numbers: 3..4,
            }],
            batches: vec![Bytes::from_static(b"batch")],
            has_more: true,
            known_claims: Some(vec![1, u64::MAX]),
            claims: vec![(true, claim())],
            trailer: Trailer::default(),
        };
        let stamps = Stamps {
            era: 300,
            ages: Bytes::from_static(&[2]),
        };
        let topics = vec![(Slice { index: 1, count: 3 }, stamps)];
        let lists = Some(Lists {
            is_second_known: true,
            is_second_claims: false,
            topics,
        });
        let stamped = SyncMessage {
            trailer: Trailer {
                endorsements: Vec::new(),
                lists,
                feeds: FeedTrailer::default(),
            },
            ..turn.clone()
        };
        // The first code that stamped lists wrote these bytes.
        let trailer = b"\x90\x93\xc3\xc2\x91\x94\x01\x03\xcd\x01\x2c\xc4\x01\x02";
        assert_eq!(stamped.encode(), [&turn.encode()[..], trailer].concat());
        assert_eq!(SyncMessage::decode(&stamped.encode().into()), Ok(stamped));
        for turn in [turn, SyncMessage::default()] {
            let bytes = turn.encode().into();
            assert_eq!(SyncMessage::decode(&bytes), Ok(turn));
            for cut in 0..bytes.len() {
                assert!(SyncMessage::decode(&bytes.slice(..cut)).is_err());
            }
        }
    }
}
