//! The wire format of the store: messages in packets, in state exchanges, and in anti-entropy
//! sessions.

use std::sync::Arc;

use thane_wire::DecodeError;
use thane_wire::msgpack::Kind;
use thane_wire::wire::{self, Flat, Form, Last, Most, Reader, Unbounded, Wire, Writer, wire};

use super::hash_tree::{self, HashRange};
use super::limits::{KEY_BYTES_MAX, TURN_BYTES_MAX};
use super::lineage::Lineage;
use super::packed_counter::Subtotal;
use super::slices::{RangeHash, Slice, Writers};
use super::version_vector::{self, Gapless};
use super::write::{Dot, Write};
use crate::layers::replication::{self, Behind, MessagePart, Wait};
use crate::migrate::v0_1_1::{Branches, Period, Stamp};
use crate::util::interval_set::IntervalSet;
use crate::util::packed_table::{FANOUT, PackedRows};

/// Hashes of ranges are truncated on the wire. The root digest is not.
pub(crate) const SHORT_HASH_MASK: u64 = (1 << 48) - 1;
const SHORT_BYTES: usize = 6;
/// A message smaller than this accepts one more part of any size.
const SMALL_MESSAGE_BYTES: usize = 16 << 10;

/// Digests of a replica: of its contents, and of its version vector.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Digests {
    pub(crate) contents: u64,
    pub(crate) seen: u64,
}

/// Identifies a change in gossip: the dot of its write, or of the first write that it deletes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ChangeId {
    pub(crate) dot: Dot,
    pub(crate) deletes: bool,
}

/// A change of one key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Change {
    pub(crate) key: Arc<str>,
    /// `None` for a deletion.
    pub(crate) write: Option<Write>,
    /// The writes that it replaces or deletes.
    pub(crate) replaces: Vec<Dot>,
    /// A short [fingerprint](super::identity) of each replaced write, or 0. The list may be
    /// empty. The dot alone is ambiguous if its writer was rolled back and reused it.
    pub(crate) fingerprints: Vec<u32>,
}

/// Refers to a write by the hash of its key, and its dot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct WriteRef {
    pub(crate) hash: u64,
    pub(crate) dot: Dot,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Part {
    // ---- in packets ----
    /// A change, and the number of hops that it has traveled.
    Change { hops: u32, change: Change },
    /// The sender has this change. If it is too large for a packet, `hash` is the hash of its key.
    Notice {
        hops: u32,
        id: ChangeId,
        hash: Option<u64>,
    },
    /// Requests a change.
    Ask(ChangeId),
    /// The digests of the sender, to be compared.
    Compare(Digests),
    /// The digests are equal.
    Same,
    /// The digests differ, and these are the sender's.
    Differ(Digests),
    /// Fingerprints of the sender's own writes, by number. The receiver reports any that differ
    /// from its records. In a session, the receiver returns all fingerprints that it knows for this
    /// writer.
    Fingerprints {
        writer: u64,
        fingerprints: Vec<(u64, u64)>,
    },
    /// Fingerprints of a writer's writes, as the sender knows them.
    Known {
        writer: u64,
        fingerprints: Vec<(u64, u64)>,
    },
    /// The sender is loading or stale. `has_own_data` is false if all of its data was copied from
    /// other members.
    Behind { has_own_data: bool, wait: Wait },
    /// The sender's [horizons](crate::migrate::v0_1_1). Only Thane 0.1.1 reads `now`.
    Timeline { now: Stamp, branches: Branches },
    /// The stamps and periods of the writes in the preceding part. Decoding moves them into those
    /// writes.
    Stamps(Vec<(Stamp, Period)>),
    /// Like [`Part::Stamps`], but with the lineage of each write.
    Lineages(Vec<Lineage>),
    // ---- in sessions ----
    /// Hashes of the parts of the version vector. The reply has the parts that differ.
    VersionVectorHashes(Vec<u64>),
    /// Parts of the version vector.
    VersionVector(Vec<(u64, IntervalSet)>),
    /// A page of a writer's [overflow](super::overflow). An empty page is the last.
    Overflow { writer: u64, numbers: IntervalSet },
    /// Requests the page of the overflow that begins at this dot. In a reply, the request must be
    /// repeated.
    OverflowFrom(Dot),
    /// The hashes of the child ranges of a range.
    Hashes { span: HashRange, sums: Vec<u64> },
    /// All writes in a range.
    Dots {
        span: HashRange,
        refs: Vec<WriteRef>,
    },
    /// Requests all keys between two hashes.
    Copy { from: u64, until: u64 },
    /// The number of keys remaining between two hashes.
    Left { from: u64, until: u64, keys: u64 },
    /// The number of keys that the sender has, in the first message of a session. A peer with many
    /// more offers a bulk copy.
    KeyCount(u64),
    /// Offers or continues a bulk copy: about `keys` keys remain whose names sort after this one.
    Bulk { after: Arc<str>, keys: u64 },
    /// The range did not fit, and must be compared again.
    Later(HashRange),
    /// Requests writes.
    Want(Vec<WriteRef>),
    /// Offers writes.
    Offer(Vec<WriteRef>),
    /// These writes were deleted: the sender has seen them, and no longer has them.
    Dead(Vec<WriteRef>),
    /// Writes of one key. If some are leases, `left` has the remaining time of each in
    /// milliseconds, or 0. Clocks differ between members, but time passes at the same rate.
    Writes {
        key: Arc<str>,
        writes: Vec<Write>,
        left: Vec<u64>,
    },
    // ---- in sessions, for large tables ----
    /// Every message of a session has this part, because 0.1.4 sends the following ones only in return.
    Slices,
    /// Hashes of the gapless entries of the version vector.
    EntryHashes(Vec<RangeHash>),
    /// Requests the gapless entries of these writers, or their hashes if the sender has some. In a
    /// reply, the request must be repeated.
    WantEntries { writers: Writers, has_some: bool },
    /// Gapless entries of the version vector.
    PackedEntries(PackedRows<Gapless>),
    /// Like [`Part::Hashes`], but divides the smallest range of keys by writer.
    SliceHashes {
        span: HashRange,
        hashes: Vec<RangeHash>,
    },
    /// All writes in a slice.
    SliceDots { slice: Slice, refs: Vec<WriteRef> },
    /// Like [`Part::Later`], but for a slice.
    LaterSlice(Slice),
    /// Like [`Part::Writes`], but for a packed counter.
    PackedWrites {
        key: Arc<str>,
        subtotals: PackedRows<Subtotal>,
    },
}

// The numbers 22 and 24 are retired, and must not be reused.
wire! {
    struct Digests { contents, seen }
    struct ChangeId { dot, deletes }
    struct WriteRef { hash, dot }
    enum Part {
        1 Change { hops, change },
        2 Notice { hops, id, hash: Last },
        3 Ask(change),
        4 Compare(digests),
        5 Same,
        6 VersionVectorHashes(sums: ShortHashes<{ version_vector::PARTS }>),
        7 VersionVector(writers: Flat<2>),
        8 Hashes { span, sums: ShortHashes<{ hash_tree::PARTS }> },
        9 Dots { span, refs: Flat<3> },
        10 Copy { from, until },
        11 Left { from, until, keys },
        12 Later(span),
        13 Want(refs: Flat<3>),
        14 Offer(refs: Flat<3>),
        15 Dead(refs: Flat<3>),
        16 Writes { key: Key, writes: Unbounded, left: Last<Unbounded> },
        17 Differ(digests),
        18 Fingerprints { writer, fingerprints: Flat<2> },
        19 Known { writer, fingerprints: Flat<2> },
        20 Behind { has_own_data, wait: Last },
        21 Timeline { now, branches: Flat<2> },
        23 Stamps(stamps: Flat<2>),
        25 KeyCount(keys),
        26 Bulk { after, keys },
        27 Overflow { writer, numbers },
        28 OverflowFrom(dot),
        29 Lineages(lineages: Unbounded),
        30 Slices,
        31 EntryHashes(hashes: Most<FANOUT>),
        32 WantEntries { writers, has_some },
        33 PackedEntries(entries),
        34 SliceHashes { span, hashes: Most<FANOUT> },
        35 SliceDots { slice, refs: Flat<3> },
        36 LaterSlice(slice),
        37 PackedWrites { key: Key, subtotals }
    }
}

impl Part {
    /// Turns packed writes into ordinary ones. Decoding leaves that for later, because it
    /// multiplies their size.
    pub(super) fn unpacked(self) -> Self {
        let Self::PackedWrites { key, subtotals } = self else {
            return self;
        };
        Self::Writes {
            key,
            writes: subtotals.iter().map(Write::from).collect(),
            left: Vec::new(),
        }
    }

    fn writes_mut(&mut self) -> &mut [Write] {
        match self {
            Self::Change { change, .. } => change.write.as_mut_slice(),
            Self::Writes { writes, .. } => writes,
            _ => &mut [],
        }
    }
}

impl From<Behind> for Part {
    fn from(Behind { has_own_data, wait }: Behind) -> Self {
        Self::Behind { has_own_data, wait }
    }
}

impl MessagePart for Part {
    const MALFORMED: (&'static str, &'static str) =
        ("kv_turn", "dropped a malformed store message from a member");

    fn as_behind(&self) -> Option<Behind> {
        if let Self::Behind { has_own_data, wait } = *self {
            Some(Behind { has_own_data, wait })
        } else {
            None
        }
    }

    /// Appends the part, followed by the stamps and lineages of its writes.
    fn encode(&self, bytes: &mut Vec<u8>) {
        wire::write_part(self, bytes);
        let writes = match self {
            Self::Change { change, .. } => change.write.as_slice(),
            Self::Writes { writes, .. } => writes,
            _ => &[],
        };
        if writes.iter().any(|write| write.stamp != Stamp::NONE) {
            let stamps = writes
                .iter()
                .map(|write| (write.stamp, write.period))
                .collect();
            wire::write_part(&Self::Stamps(stamps), bytes);
        }
        if writes.iter().any(|write| !write.lineage.is_empty()) {
            let lineages = writes.iter().map(|write| write.lineage.clone()).collect();
            wire::write_part(&Self::Lineages(lineages), bytes);
        }
    }

    /// Moves each list of stamps or lineages into the writes that precede it.
    fn read_all(r: &mut Reader<'_>) -> Result<Vec<Self>, DecodeError> {
        let mut parts: Vec<Self> = wire::read_parts(r)?;
        parts.dedup_by(|part, previous| {
            let writes = previous.writes_mut().iter_mut();
            match part {
                Self::Stamps(stamps) => {
                    // Only the stamps of stored writes count. A pending one names no branch.
                    for (write, stamp) in writes
                        .zip(stamps)
                        .filter(|(_, (stamp, _))| stamp.branch != 0)
                    {
                        (write.stamp, write.period) = *stamp;
                    }
                }
                Self::Lineages(lineages) => {
                    for (write, lineage) in writes.zip(lineages) {
                        write.lineage = std::mem::take(lineage);
                    }
                }
                _ => return false,
            }
            true
        });
        Ok(parts)
    }
}

impl Change {
    /// The writes that it replaces or deletes, with short fingerprints, or 0 if unknown.
    pub(crate) fn replaced(&self) -> impl Iterator<Item = (Dot, u32)> {
        self.replaces.iter().copied().zip(
            self.fingerprints
                .iter()
                .copied()
                .chain(std::iter::repeat(0)),
        )
    }

    pub(crate) fn id(&self) -> Option<ChangeId> {
        match &self.write {
            Some(write) => Some(ChangeId {
                dot: write.dot,
                deletes: false,
            }),
            None => Some(ChangeId {
                dot: *self.replaces.first()?,
                deletes: true,
            }),
        }
    }
}

/// A change is the last field of its part. It ends in pairs, and an unpaired trailing field holds
/// the fingerprints.
impl Wire for Change {
    fn values(&self) -> usize {
        2 + 2 * self.replaces.len() + usize::from(!self.fingerprints.is_empty())
    }

    fn write(&self, w: &mut Writer<'_>) {
        let Self {
            key,
            write,
            replaces,
            fingerprints,
        } = self;
        write.write(w.str(key));
        for dot in replaces {
            dot.write(w);
        }
        if !fingerprints.is_empty() {
            w.bytes(
                &fingerprints
                    .iter()
                    .flat_map(|fingerprint| fingerprint.to_le_bytes())
                    .collect::<Vec<u8>>(),
            );
        }
    }

    fn read(r: &mut Reader<'_>, _field: &'static str) -> Result<Self, DecodeError> {
        let key = Key::read(r, "key")?;
        let write = Wire::read(r, "write")?;
        let mut replaces = Vec::new();
        let mut fingerprints = Vec::new();
        while !r.is_empty() {
            if r.kind()? == Kind::Integer {
                replaces.push(Dot::read(r, "replaces")?);
                continue;
            }
            match r.bytes("prints")?.unwrap_or_default().as_chunks() {
                (all, []) if all.len() == replaces.len() && r.is_empty() => {
                    fingerprints = all.iter().copied().map(u32::from_le_bytes).collect();
                }
                _ => {
                    return Err(DecodeError::Malformed(
                        "there must be a fingerprint for each replaced write",
                    ));
                }
            }
        }
        Ok(Self {
            key,
            write,
            replaces,
            fingerprints,
        })
    }
}

/// A [valid](is_key) key.
struct Key;

impl Form<Arc<str>> for Key {
    fn write(key: &Arc<str>, w: &mut Writer<'_>) {
        w.str(key);
    }

    fn read(r: &mut Reader<'_>, field: &'static str) -> Result<Arc<str>, DecodeError> {
        let key = r.str(field)?;
        if is_key(key) {
            Ok(key.into())
        } else {
            Err(DecodeError::Malformed("invalid key"))
        }
    }
}

/// `N` [truncated](SHORT_HASH_MASK) hashes.
struct ShortHashes<const N: usize>;

impl<const N: usize> Form<Vec<u64>> for ShortHashes<N> {
    fn write(sums: &Vec<u64>, w: &mut Writer<'_>) {
        let bytes = sums
            .iter()
            .flat_map(|sum| sum.to_le_bytes().into_iter().take(SHORT_BYTES));
        w.bytes(&bytes.collect::<Vec<u8>>());
    }

    fn read(r: &mut Reader<'_>, field: &'static str) -> Result<Vec<u64>, DecodeError> {
        let (sums, rest) = r
            .bytes(field)?
            .unwrap_or_default()
            .as_chunks::<SHORT_BYTES>();
        if sums.len() != N || !rest.is_empty() {
            return Err(DecodeError::Malformed("there must be a hash for each part"));
        }
        let number = |sum: &[u8; SHORT_BYTES]| {
            sum.iter()
                .rev()
                .fold(0, |sum, byte| sum << 8 | u64::from(*byte))
        };
        Ok(sums.iter().map(number).collect())
    }
}

pub(crate) type Message = replication::Message<Part>;

impl Message {
    /// Whether the message has reached the size limit for one turn.
    pub(crate) fn is_full(&self) -> bool {
        self.len() >= TURN_BYTES_MAX
    }

    /// Appends a part if it fits.
    pub(crate) fn try_push(&mut self, part: &Part) -> bool {
        let before = self.len();
        self.push(part);
        let fits = before < SMALL_MESSAGE_BYTES || self.len() <= TURN_BYTES_MAX;
        if !fits {
            self.truncate(before);
        }
        fits
    }
}

/// Whether a string is a valid key.
pub(crate) fn is_key(key: &str) -> bool {
    (1..=KEY_BYTES_MAX).contains(&key.len()) && !key.chars().any(char::is_control)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::layers::kv::write::Payload;

    #[test]
    fn messages_are_read_as_they_are_written() {
        let dot = Dot {
            writer: u64::MAX,
            number: 7,
        };
        let write = Write::new(dot, 1, 0, Payload::register(b"blue"));
        let id = ChangeId { dot, deletes: true };
        let refs = vec![WriteRef { hash: 9, dot }];
        let span = HashRange::ALL.part(7);
        let numbers = [1..4, 6..9].into_iter().collect();
        let change = |write, replaces: &[Dot], fingerprints: &[u32]| Part::Change {
            hops: 3,
            change: Change {
                key: "key".into(),
                write,
                replaces: replaces.to_vec(),
                fingerprints: fingerprints.to_vec(),
            },
        };
        let parts = vec![
            change(Some(write.clone()), &[], &[]),
            Part::Behind {
                has_own_data: true,
                wait: Wait::None,
            },
            change(None, &[dot, dot], &[]),
            change(None, &[dot, dot], &[0, u32::MAX]),
            Part::Notice {
                hops: 1,
                id,
                hash: None,
            },
            Part::Notice {
                hops: 1,
                id,
                hash: Some(5),
            },
            Part::Ask(id),
            Part::Compare(Digests {
                contents: 1,
                seen: u64::MAX,
            }),
            Part::Same,
            Part::Differ(Digests {
                contents: 3,
                seen: 4,
            }),
            Part::Fingerprints {
                writer: 5,
                fingerprints: vec![(1, u64::MAX), (2, 0)],
            },
            Part::Known {
                writer: 5,
                fingerprints: vec![],
            },
            Part::VersionVectorHashes(vec![SHORT_HASH_MASK; version_vector::PARTS]),
            Part::VersionVector(vec![(3, numbers)]),
            Part::Hashes {
                span,
                sums: (0..hash_tree::PARTS as u64).collect(),
            },
            Part::Dots {
                span,
                refs: refs.clone(),
            },
            Part::Copy {
                from: 0,
                until: u64::MAX,
            },
            Part::Left {
                from: 1,
                until: 2,
                keys: 3,
            },
            Part::Later(span),
            Part::Want(refs.clone()),
            Part::Offer(refs.clone()),
            Part::Dead(refs),
            Part::Writes {
                key: "key".into(),
                writes: vec![write.clone()],
                left: vec![],
            },
            Part::Writes {
                key: "key".into(),
                writes: vec![write],
                left: vec![5000],
            },
        ];
        let mut message = Message::by("ada");
        for part in &parts {
            message.push(part);
        }
        let mut bytes = message.into_bytes();
        // A part from a later release.
        Writer::rpc(&mut bytes).array(2).uint(200_u8).str("news");
        assert_eq!(Message::read(&bytes), Ok(("ada", parts)));
        for cut in 0..bytes.len() {
            // Whole parts may be missing, but a truncated part must not decode.
            let _may_be_shorter = Message::read(&bytes[..cut]);
        }
    }

    #[test]
    fn a_message_takes_one_long_part_or_many_short_ones() {
        let part = |bytes: usize| Part::Writes {
            key: "key".into(),
            writes: vec![Write::new(
                Dot {
                    writer: 1,
                    number: 1,
                },
                0,
                0,
                Payload::register(&vec![0; bytes]),
            )],
            left: vec![],
        };
        let mut message = Message::by("ada");
        assert!(
            message.try_push(&part(1 << 20)) && message.is_full() && !message.try_push(&part(1))
        );
        let mut message = Message::by("ada");
        assert!(
            (0..4).all(|_| message.try_push(&part(100_000))) && !message.try_push(&part(200_000))
        );
        assert!(message.into_bytes().len() < TURN_BYTES_MAX);
    }

    #[test]
    fn keys_must_be_printable_strings() {
        for (key, is_well_formed) in [
            ("config/color", true),
            ("é ü", true),
            ("", false),
            ("a\nb", false),
            ("a\0", false),
        ] {
            assert_eq!(is_key(key), is_well_formed, "{key:?}");
        }
        assert!(is_key(&"k".repeat(KEY_BYTES_MAX)) && !is_key(&"k".repeat(KEY_BYTES_MAX + 1)));
    }
}
