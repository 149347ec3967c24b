//! Writes and their dots.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use thane_wire::DecodeError;
use thane_wire::wire::{Reader, Wire, Writer, wire};

use super::limits::{NAME_BYTES_MAX, VALUE_BYTES_MAX};
use super::lineage::Lineage;
use crate::migrate::v0_1_1::{Period, Stamp};
use crate::util::digest::mix;
use crate::util::interval_set::NUMBER_MAX;

/// Identifies a write: its writer, and a sequence number.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Dot {
    /// The process that wrote it: the day on which it started, and 48 random bits.
    pub writer: u64,
    /// The sequence number among this writer's writes, starting at 1.
    pub number: u64,
}

impl fmt::Debug for Dot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}.{}", self.writer, self.number)
    }
}

impl Dot {
    pub(crate) fn digest(self) -> u64 {
        mix(mix(self.writer) ^ self.number)
    }

    fn is_valid(self) -> bool {
        (1..NUMBER_MAX).contains(&self.number)
    }
}

/// The type of a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// A register: one value.
    Register,
    /// A counter: a sum to which members add.
    Counter,
    /// A set of strings.
    Set,
    /// A map of fields.
    Map,
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Register => "value",
            Self::Counter => "counter",
            Self::Set => "set",
            Self::Map => "map",
        })
    }
}

/// Maximum accepted timestamp, in microseconds since 1970: thousands of years from now.
pub(crate) const TIME_MAX: u64 = 1 << 57;

const REGISTER: u8 = 0;
const COUNTER: u8 = 1;
const ELEMENT: u8 = 2;
const FIELD: u8 = 3;

/// The encoded value of a write: its kind, the length of a field's name, and the rest.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Payload(Arc<[u8]>);

impl fmt::Debug for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("What")
            .field(&Bytes::copy_from_slice(&self.0))
            .finish()
    }
}

impl Payload {
    fn of(kind: u8, parts: &[&[u8]]) -> Self {
        let mut bytes = vec![kind];
        for part in parts {
            bytes.extend_from_slice(part);
        }
        Self(bytes.into())
    }

    /// The inverse of [`Self::bytes`].
    pub(super) fn from_encoded(bytes: &[u8]) -> Self {
        Self(bytes.into())
    }

    pub(crate) fn register(value: &[u8]) -> Self {
        Self::of(REGISTER, &[value])
    }

    pub(crate) fn counter(sum: i64) -> Self {
        Self::of(COUNTER, &[&sum.to_be_bytes()])
    }

    pub(crate) fn element(text: &str) -> Self {
        Self::of(ELEMENT, &[text.as_bytes()])
    }

    pub(crate) fn field(name: &str, value: &[u8]) -> Self {
        Self::of(
            FIELD,
            &[&(name.len() as u16).to_be_bytes(), name.as_bytes(), value],
        )
    }

    /// `None` for a kind from a later release.
    pub(crate) fn kind(&self) -> Option<Kind> {
        match self.0.first() {
            Some(&REGISTER) => Some(Kind::Register),
            Some(&COUNTER) => Some(Kind::Counter),
            Some(&ELEMENT) => Some(Kind::Set),
            Some(&FIELD) => Some(Kind::Map),
            _ => None,
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    fn name_ends(&self) -> usize {
        match *self.0 {
            [FIELD, high, low, ..] => 3 + usize::from(u16::from_be_bytes([high, low])),
            _ => 1,
        }
    }

    /// The slot within the key that the write targets. Writes to one slot replace each other,
    /// except in counters, where each writer keeps a separate subtotal.
    pub(crate) fn slot(&self) -> &[u8] {
        match self.0.first() {
            Some(&ELEMENT) => &self.0,
            _ => &self.0[..self.name_ends().min(self.0.len())],
        }
    }

    /// The element of a set, or the name of a field.
    pub(crate) fn name(&self) -> &str {
        let name = match self.0.first() {
            Some(&ELEMENT) => &self.0[1..],
            Some(&FIELD) => self.0.get(3..self.name_ends()).unwrap_or_default(),
            _ => &[],
        };
        str::from_utf8(name).unwrap_or_default()
    }

    /// The value of a register or a field.
    pub(crate) fn value(&self) -> Bytes {
        Bytes::from_owner(Arc::clone(&self.0)).slice(self.name_ends().min(self.0.len())..)
    }

    pub(crate) fn count(&self) -> i64 {
        self.0
            .get(1..9)
            .and_then(|sum| Some(i64::from_be_bytes(sum.try_into().ok()?)))
            .unwrap_or_default()
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.0
    }
}

impl Wire for Payload {
    fn write(&self, w: &mut Writer<'_>) {
        w.bytes(&self.0);
    }

    fn read(r: &mut Reader<'_>, field: &'static str) -> Result<Self, DecodeError> {
        const FIELD_BYTES_MAX: usize = 3 + NAME_BYTES_MAX + VALUE_BYTES_MAX;
        let bytes = r.bytes(field)?.unwrap_or_default();
        if bytes.len() > FIELD_BYTES_MAX {
            let found = bytes.len() as u64;
            let limit = FIELD_BYTES_MAX as u64;
            return Err(DecodeError::TooLarge {
                what: "a store value",
                found,
                limit,
            });
        }
        let is_text = |name: Option<&[u8]>| name.is_some_and(|bytes| str::from_utf8(bytes).is_ok());
        let payload = Self(bytes.into());
        let is_well_formed = match bytes.first() {
            None => false,
            Some(&COUNTER) => bytes.len() == 9,
            Some(&ELEMENT) => is_text(Some(&bytes[1..])),
            Some(&FIELD) => bytes.len() >= 3 && is_text(bytes.get(3..payload.name_ends())),
            Some(_) => true,
        };
        if is_well_formed {
            Ok(payload)
        } else {
            Err(DecodeError::Malformed("a store value is invalid"))
        }
    }
}

/// A live write: nothing has replaced it yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Write {
    pub(crate) dot: Dot,
    /// The timestamp, in microseconds since 1970. It orders concurrent writes, and identifies a
    /// counter's [part](super::counters).
    pub(crate) time: u64,
    /// When the lease expires, in milliseconds since 1970; 0 if it never does.
    pub(crate) until: u64,
    pub(crate) payload: Payload,
    /// This field and the next two are encoded separately, because 0.1.4 rejects additional
    /// fields.
    pub(crate) lineage: Lineage,
    pub(crate) stamp: Stamp,
    pub(crate) period: Period,
}

wire! {
    struct Dot { writer, number } => is_valid
}

impl Wire for Write {
    fn write(&self, w: &mut Writer<'_>) {
        self.dot.write(w.array(5));
        self.payload.write(w.uint(self.time).uint(self.until));
    }

    fn read(r: &mut Reader<'_>, _field: &'static str) -> Result<Self, DecodeError> {
        if r.array("Write")? != Some(5) {
            return Err(DecodeError::Malformed(
                "Write has the wrong number of fields",
            ));
        }
        let dot = Dot::read(r, "dot")?;
        let time = r.u64("time")?;
        let until = r.u64("until")?;
        if time > TIME_MAX {
            return Err(DecodeError::Malformed("Write has invalid values"));
        }
        Ok(Self::new(dot, time, until, Payload::read(r, "what")?))
    }
}

impl Write {
    pub(crate) fn new(dot: Dot, time: u64, until: u64, payload: Payload) -> Self {
        Self {
            dot,
            time,
            until,
            payload,
            lineage: Lineage::default(),
            stamp: Stamp::NONE,
            period: Period::default(),
        }
    }

    /// When the write was made, in microseconds since 1970.
    pub(crate) fn written_at(&self) -> u64 {
        self.time.max(self.lineage.continued_at)
    }

    /// Whether this is one writer's subtotal of a counter.
    pub(crate) fn is_subtotal(&self) -> bool {
        self.payload.kind() == Some(Kind::Counter)
    }

    /// Orders concurrent writes: the last writer wins, on all replicas.
    pub(crate) fn age(&self) -> (u64, Dot) {
        (self.time, self.dot)
    }
}

#[cfg(test)]
mod tests {
    use thane_wire::wire;

    use super::*;

    fn read(payload: &Payload) -> Result<Write, DecodeError> {
        let write = Write::new(
            Dot {
                writer: 7,
                number: 1,
            },
            2,
            3,
            payload.clone(),
        );
        let read = wire::decode(&wire::encode(&write).into())?;
        assert_eq!(read, write);
        Ok(read)
    }

    #[test]
    fn each_value_encodes_its_kind_and_slot() {
        for (payload, kind, slot, name, value) in [
            (
                Payload::register(b"blue"),
                Kind::Register,
                &b"\0"[..],
                "",
                &b"blue"[..],
            ),
            (Payload::register(b""), Kind::Register, b"\0", "", b""),
            (Payload::element("a"), Kind::Set, b"\x02a", "a", b"a"),
            (
                Payload::field("size", b"9"),
                Kind::Map,
                b"\x03\0\x04size",
                "size",
                b"9",
            ),
            (Payload::field("", b""), Kind::Map, b"\x03\0\0", "", b""),
        ] {
            read(&payload).unwrap();
            assert_eq!(
                (payload.kind(), payload.slot(), payload.name()),
                (Some(kind), slot, name)
            );
            assert_eq!(payload.value(), value);
        }
        assert_eq!(read(&Payload::counter(-5)).unwrap().payload.count(), -5);
    }

    #[test]
    fn invalid_values_are_malformed() {
        for bytes in [
            &b""[..],
            b"\x01",
            b"\x01too long a sum",
            b"\x02\xff",
            b"\x03",
            b"\x03\0\x09name",
            b"\x03\0\x01\xff",
        ] {
            assert!(read(&Payload(bytes.into())).is_err(), "{bytes:?}");
        }
        // A kind from a later release.
        assert_eq!(
            read(&Payload(b"\x09new"[..].into()))
                .unwrap()
                .payload
                .kind(),
            None
        );
    }
}
