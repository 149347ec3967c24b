//! Digest-based state exchange between two Thane members, over one stream.
//!
//! The first message holds a digest of the sender's whole state. If the other member has the same
//! state, its response ends the exchange. Otherwise it responds with a digest of each member, and
//! both sides then send the records that the other is missing or has in a different version. Any
//! message may end with layer sections, through which the layers run their own exchanges.

use std::ops::Range;

use bytes::Bytes;

use crate::DecodeError;
use crate::gossip::short_name;
use crate::limits::STREAM_VALUE_BYTES_MAX;
use crate::msgpack::Skipper;
use crate::serf::check_count;
use crate::stream::PushPull;

/// Maximum number of sections in one message: one per layer.
const SECTIONS_MAX: usize = 64;
/// The section that names the receiver. No layer has this number.
const RECEIVER: u8 = 0;

/// One message of an exchange.
#[derive(Debug, Clone, PartialEq)]
pub struct Turn {
    /// The core's part.
    pub body: Body,
    /// The layers' parts, each with the layer's number.
    pub sections: Vec<(u8, Bytes)>,
}

/// The core's part of a message.
#[derive(Debug, Clone, PartialEq)]
pub enum Body {
    /// The core has finished, but the layers continue.
    Nothing,
    /// Opens the exchange with the sender's digest.
    Ask(Digest),
    /// The states match. Only the clocks in the digest are meaningful.
    Same(Digest),
    /// The states differ, so the responder lists a digest of each member.
    List {
        /// The digest of the responder's state.
        digest: Digest,
        /// The digest of each member, in no particular order.
        members: Vec<MemberDigest>,
    },
    /// Sends the records that the receiver needs, and requests the records that the sender needs.
    Differ {
        /// The records that the receiver is missing or has in a different version.
        state: PushPull,
        /// The [`MemberDigest::name`] of each member whose record the sender is missing or has in a
        /// different version.
        wanted: Vec<u32>,
        /// The range of Lamport times for which the sender also wants user events.
        events: Range<u64>,
    },
    /// The requested records.
    State(PushPull),
    /// The sender needs a full exchange.
    Whole,
}

/// A digest of a member's whole state.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Digest {
    /// A digest of the members and their states.
    pub members: u64,
    /// The next Lamport times of intents, user events and queries.
    pub clocks: [u64; 3],
    /// The range of Lamport times within which user events are compared.
    pub event_times: Range<u64>,
    /// A digest of the remembered user events in that range.
    pub events: u64,
}

/// The digest of one member's record, in 8 bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct MemberDigest {
    /// The [`crate::gossip::short_name`] of the member's name.
    pub name: u32,
    /// A digest of the member's whole record.
    pub state: u32,
}

mod kind {
    pub(super) const NOTHING: u8 = 0;
    pub(super) const ASK: u8 = 1;
    pub(super) const SAME: u8 = 2;
    pub(super) const LIST: u8 = 3;
    pub(super) const DIFFER: u8 = 4;
    pub(super) const STATE: u8 = 5;
    pub(super) const WHOLE: u8 = 6;
}

impl Turn {
    /// Builds a section that names the receiver. It accompanies the first message that has layer
    /// sections, because the address may now belong to a member of a different cluster.
    pub fn receiver(name: &str) -> (u8, Bytes) {
        (
            RECEIVER,
            Bytes::copy_from_slice(&short_name(name).to_le_bytes()),
        )
    }

    /// Whether the message is for the member with this name. True if it names no receiver.
    pub fn is_for(&self, name: &str) -> bool {
        let mut receivers = self
            .sections
            .iter()
            .filter(|(number, _)| *number == RECEIVER);
        receivers.all(|(_, receiver)| **receiver == short_name(name).to_le_bytes())
    }

    /// Appends the message.
    pub fn encode(&self, out: &mut Vec<u8>) {
        match &self.body {
            Body::Nothing => out.push(kind::NOTHING),
            Body::Whole => out.push(kind::WHOLE),
            Body::Ask(digest) => {
                out.push(kind::ASK);
                digest.encode(out);
            }
            Body::Same(digest) => {
                out.push(kind::SAME);
                digest.encode(out);
            }
            Body::List { digest, members } => {
                out.push(kind::LIST);
                digest.encode(out);
                put_length(members.len(), out);
                for member in members {
                    out.extend(member.name.to_le_bytes());
                    out.extend(member.state.to_le_bytes());
                }
            }
            Body::Differ {
                state,
                wanted,
                events,
            } => {
                out.push(kind::DIFFER);
                put_state(state, out);
                put_length(wanted.len(), out);
                out.extend(wanted.iter().flat_map(|name| name.to_le_bytes()));
                out.extend(
                    [events.start, events.end]
                        .iter()
                        .flat_map(|time| time.to_le_bytes()),
                );
            }
            Body::State(state) => {
                out.push(kind::STATE);
                put_state(state, out);
            }
        }
        for (layer, section) in &self.sections {
            out.push(*layer);
            put_length(section.len(), out);
            out.extend_from_slice(section);
        }
    }

    /// Decodes a complete message.
    ///
    /// # Errors
    /// If the message is malformed.
    pub fn decode(message: &Bytes) -> Result<Self, DecodeError> {
        let mut rest = Rest(message.clone());
        let body = match rest.take(1)?[0] {
            kind::NOTHING => Body::Nothing,
            kind::WHOLE => Body::Whole,
            kind::ASK => Body::Ask(rest.digest()?),
            kind::SAME => Body::Same(rest.digest()?),
            kind::LIST => {
                let digest = rest.digest()?;
                let list = rest.list(8)?;
                let (pairs, _) = list.as_chunks::<8>();
                let member = |[a, b, c, d, e, f, g, h]: &[u8; 8]| MemberDigest {
                    name: u32::from_le_bytes([*a, *b, *c, *d]),
                    state: u32::from_le_bytes([*e, *f, *g, *h]),
                };
                Body::List {
                    digest,
                    members: pairs.iter().map(member).collect(),
                }
            }
            kind::DIFFER => {
                let state = rest.state()?;
                let list = rest.list(4)?;
                let wanted = list
                    .as_chunks::<4>()
                    .0
                    .iter()
                    .map(|name| u32::from_le_bytes(*name))
                    .collect();
                Body::Differ {
                    state,
                    wanted,
                    events: rest.number()?..rest.number()?,
                }
            }
            kind::STATE => Body::State(rest.state()?),
            _ => {
                return Err(DecodeError::Malformed(
                    "unknown kind of continuation in a state exchange",
                ));
            }
        };
        let mut sections = Vec::new();
        while !rest.0.is_empty() {
            if sections.len() == SECTIONS_MAX {
                return Err(DecodeError::Malformed(
                    "too many layers in a state exchange",
                ));
            }
            let layer = rest.take(1)?[0];
            sections.push((layer, rest.list(1)?));
        }
        Ok(Self { body, sections })
    }
}

impl Digest {
    fn encode(&self, out: &mut Vec<u8>) {
        let Self {
            members,
            clocks: [intents, user_events, queries],
            event_times,
            events,
        } = self;
        let Range { start, end } = event_times;
        for number in [members, intents, user_events, queries, start, end, events] {
            out.extend(number.to_le_bytes());
        }
    }
}

fn put_length(length: usize, out: &mut Vec<u8>) {
    out.extend(
        u32::try_from(length)
            .expect("a message is shorter than 4 GiB")
            .to_le_bytes(),
    );
}

fn put_state(state: &PushPull, out: &mut Vec<u8>) {
    let records = state.records();
    put_length(state.header.nodes, out);
    put_length(records.len(), out);
    out.extend_from_slice(records);
    put_length(state.user_state.len(), out);
    out.extend_from_slice(&state.user_state);
}

/// The bytes that have not been read yet.
struct Rest(Bytes);

impl Rest {
    fn take(&mut self, count: usize) -> Result<Bytes, DecodeError> {
        if self.0.len() < count {
            return Err(DecodeError::Truncated);
        }
        Ok(self.0.split_to(count))
    }

    fn number(&mut self) -> Result<u64, DecodeError> {
        let bytes = self.take(8)?;
        Ok(u64::from_le_bytes(
            *bytes.first_chunk().ok_or(DecodeError::Truncated)?,
        ))
    }

    fn length(&mut self) -> Result<usize, DecodeError> {
        let bytes = self.take(4)?;
        Ok(u32::from_le_bytes(*bytes.first_chunk().ok_or(DecodeError::Truncated)?) as usize)
    }

    /// Reads a length-prefixed list of `size`-byte elements. Fails if they are not all present, so
    /// a false length causes no allocation.
    fn list(&mut self, size: usize) -> Result<Bytes, DecodeError> {
        let count = self.length()?;
        self.take(count.checked_mul(size).ok_or(DecodeError::Truncated)?)
    }

    fn digest(&mut self) -> Result<Digest, DecodeError> {
        let members = self.number()?;
        let clocks = [self.number()?, self.number()?, self.number()?];
        Ok(Digest {
            members,
            clocks,
            event_times: self.number()?..self.number()?,
            events: self.number()?,
        })
    }

    /// Reads a partial state. Each record has the same size limit as on any other stream.
    fn state(&mut self) -> Result<PushPull, DecodeError> {
        let count = self.length()?;
        let records = self.list(1)?;
        let mut at = 0;
        let mut found = 0;
        while at < records.len() {
            let length = Skipper::new().advance(&records[at..])?;
            check_count("record in a state exchange", length, STREAM_VALUE_BYTES_MAX)?;
            at += length;
            found += 1;
        }
        if found != count {
            return Err(DecodeError::Malformed(
                "the number of records in a state exchange does not match its header",
            ));
        }
        Ok(PushPull::new(false, count, records, self.list(1)?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gossip::{NodeState, NodeStateKind};

    fn turns() -> Vec<Turn> {
        let digest = Digest {
            members: 1,
            clocks: [2, 3, u64::MAX],
            event_times: 5..7,
            events: 6,
        };
        let mut records = Vec::new();
        for name in ["a", "b"] {
            let addr = &[127, 0, 0, 1][..];
            let state = NodeStateKind::Alive;
            let versions = &[1, 5, 2, 2, 5, 4, 3][..];
            NodeState {
                name,
                addr,
                port: 7946,
                meta: None,
                incarnation: 1,
                state,
                versions,
            }
            .encode(&mut records);
        }
        let state = PushPull::new(false, 2, records.into(), Bytes::from_static(b"clocks"));
        let members = vec![
            MemberDigest { name: 1, state: 2 },
            MemberDigest {
                name: u32::MAX,
                state: 0,
            },
        ];
        let bodies = [
            Body::Nothing,
            Body::Whole,
            Body::Ask(digest.clone()),
            Body::Same(digest.clone()),
            Body::List { digest, members },
            Body::Differ {
                state: state.clone(),
                wanted: vec![7, 8],
                events: 3..9,
            },
            Body::State(state),
        ];
        let with_sections = |(at, body): (usize, Body)| {
            let section = |number: usize| (number as u8 + 32, Bytes::from(vec![9; number]));
            Turn {
                body,
                sections: (0..at).map(section).collect(),
            }
        };
        bodies.into_iter().enumerate().map(with_sections).collect()
    }

    #[test]
    fn turns_are_read_as_they_are_written() {
        for turn in turns() {
            let mut bytes = Vec::new();
            turn.encode(&mut bytes);
            assert_eq!(Turn::decode(&bytes.clone().into()), Ok(turn.clone()));
            for cut in 0..bytes.len() {
                let read = Turn::decode(&Bytes::copy_from_slice(&bytes[..cut]));
                assert_ne!(read.as_ref(), Ok(&turn), "{cut} bytes of {}", bytes.len());
            }
        }
    }

    #[test]
    fn a_declared_length_allocates_no_memory() {
        for kind in 0..8 {
            let mut bytes = vec![kind];
            bytes.extend([255; 60]);
            assert!(Turn::decode(&bytes.into()).is_err() || kind == 0 || kind == 6);
        }
    }
}
