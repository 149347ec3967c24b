//! A key, as applications see it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use thane_wire::CollectExt;

use super::key_table::Key;
use super::write::{Dot, Kind, Write};
use crate::util::digest::mix;

/// A key with its value.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Entry {
    /// The key.
    pub key: Arc<str>,
    /// The value. If there are concurrent values, this is the newest: the last writer wins.
    pub value: Value,
    /// The other concurrent values, newest first. They remain until the key is written again. For a
    /// map, they contain only the conflicting fields.
    pub others: Vec<Value>,
    /// Identifies this state of the key, for compare-and-set.
    pub version: u64,
    /// The time of the last write, in milliseconds since 1970 by the writer's clock.
    pub time: u64,
    /// When the value's lease expires, in milliseconds since 1970 by this member's clock. Elements
    /// and fields may expire individually; this is the latest of their expiry times.
    pub ends: Option<u64>,
}

/// The value of a key.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Value {
    /// A register: any bytes.
    Register(Bytes),
    /// A counter: the sum of what all members have added.
    Counter(i64),
    /// A set of strings.
    Set(BTreeSet<String>),
    /// A map of fields.
    Map(BTreeMap<String, Bytes>),
}

impl Value {
    /// The type of the value.
    pub fn kind(&self) -> Kind {
        match self {
            Self::Register(_) => Kind::Register,
            Self::Counter(_) => Kind::Counter,
            Self::Set(_) => Kind::Set,
            Self::Map(_) => Kind::Map,
        }
    }

    /// The bytes of a register.
    pub fn bytes(&self) -> Option<&Bytes> {
        match self {
            Self::Register(bytes) => Some(bytes),
            _ => None,
        }
    }
}

impl Key<'_> {
    /// The version of the key's state, for compare-and-set.
    pub(super) fn version(self) -> u64 {
        mix(self.digest())
    }
}

/// Like [`Key::version`], but for a key with these dots.
pub(super) fn version_of(dots: impl Iterator<Item = Dot>) -> u64 {
    mix(dots.map(Dot::digest).fold(0, u64::wrapping_add))
}

impl Entry {
    /// The value, followed by the values that were written concurrently.
    #[doc(hidden)]
    pub fn all_values(&self) -> impl Iterator<Item = &Value> {
        std::iter::once(&self.value).chain(&self.others)
    }

    /// Builds an entry. `total` returns the value of its counter, and `ends` the time at which a
    /// write's lease expires.
    pub(crate) fn new(
        key: &str,
        writes: &[Write],
        total: impl Fn() -> i64,
        ends: impl Fn(&Write) -> Option<u64>,
    ) -> Self {
        let newest = writes.iter().max_by_key(|write| write.age());
        let kind = newest
            .and_then(|write| write.payload.kind())
            .unwrap_or(Kind::Register);
        let (value, mut others) = read(kind, writes, &total);
        for other in [Kind::Register, Kind::Counter, Kind::Set, Kind::Map] {
            if other != kind
                && writes
                    .iter()
                    .any(|write| write.payload.kind() == Some(other))
            {
                let (first, more) = read(other, writes, &total);
                others.push(first);
                others.extend(more);
            }
        }
        Self {
            key: key.into(),
            value,
            others,
            version: version_of(writes.iter().map(|write| write.dot)),
            time: writes
                .iter()
                .map(Write::written_at)
                .max()
                .unwrap_or_default()
                / 1000,
            ends: writes
                .iter()
                .map(ends)
                .reduce(|one, other| Some(one?.max(other?)))
                .flatten(),
        }
    }
}

/// Merges the writes of one kind into a value. Also returns the concurrent values that lost.
fn read(kind: Kind, writes: &[Write], total: impl Fn() -> i64) -> (Value, Vec<Value>) {
    let mut same: Vec<_> = writes
        .iter()
        .filter(|write| write.payload.kind() == Some(kind))
        .collect();
    match kind {
        Kind::Counter => (Value::Counter(total()), Vec::new()),
        Kind::Set => (
            Value::Set(
                same.iter()
                    .map(|write| write.payload.name().to_owned())
                    .collect_set(),
            ),
            Vec::new(),
        ),
        Kind::Register => {
            same.sort_by_key(|write| std::cmp::Reverse(write.age()));
            let mut values = same
                .iter()
                .map(|write| Value::Register(write.payload.value()));
            (
                values.next().unwrap_or(Value::Register(Bytes::new())),
                values.collect(),
            )
        }
        Kind::Map => {
            // Ordered by age within each field: the last writer wins.
            let (mut map, mut others): (BTreeMap<String, Bytes>, Vec<BTreeMap<String, Bytes>>) =
                Default::default();
            for slot in same.chunk_by(|a, b| a.payload.slot() == b.payload.slot()) {
                for (rank, write) in slot.iter().rev().enumerate() {
                    let name = write.payload.name().to_owned();
                    let value = write.payload.value();
                    if rank == 0 {
                        map.insert(name, value);
                        continue;
                    }
                    if others.len() < rank {
                        others.push(BTreeMap::new());
                    }
                    others[rank - 1].insert(name, value);
                }
            }
            (
                Value::Map(map),
                others.into_iter().map(Value::Map).collect(),
            )
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::layers::kv::contents::Contents;
    use crate::layers::kv::write::Payload;

    fn entry(writes: &[Payload]) -> Entry {
        let mut contents = Contents::default();
        for (payload, number) in writes.iter().zip(1..) {
            let dot = Dot { writer: 1, number };
            contents.add("key", Write::new(dot, number * 1000, 0, payload.clone()));
        }
        contents.entry("key").unwrap()
    }

    #[test]
    fn the_newest_value_wins_and_the_others_are_listed_as_siblings() {
        let register = |text: &'static str| Value::Register(Bytes::from_static(text.as_bytes()));
        let found = entry(&[
            Payload::register(b"old"),
            Payload::register(b"new"),
            Payload::register(b"newest"),
        ]);
        assert_eq!(
            (found.value, found.others, found.time),
            (
                register("newest"),
                vec![register("new"), register("old")],
                3
            )
        );
        let found = entry(&[
            Payload::register(b"text"),
            Payload::counter(3),
            Payload::counter(-5),
        ]);
        assert_eq!(
            (found.value, found.others),
            (Value::Counter(-2), vec![register("text")])
        );
    }

    #[test]
    fn sets_and_maps_are_put_together() {
        let found = entry(&[
            Payload::element("b"),
            Payload::element("a"),
            Payload::element("b"),
        ]);
        assert_eq!(
            (found.value, found.others),
            (Value::Set(["a".to_owned(), "b".to_owned()].into()), vec![])
        );
        let found = entry(&[
            Payload::field("x", b"1"),
            Payload::field("y", b"2"),
            Payload::field("x", b"3"),
        ]);
        let map = |fields: &[(&str, &'static str)]| {
            Value::Map(
                fields
                    .iter()
                    .map(|(name, value)| ((*name).to_owned(), Bytes::from_static(value.as_bytes())))
                    .collect(),
            )
        };
        assert_eq!(
            (found.value, found.others),
            (map(&[("x", "3"), ("y", "2")]), vec![map(&[("x", "1")])])
        );
    }
}
