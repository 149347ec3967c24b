//! The contents of `state.bin`: a header, and then one record for each section, key, topic and
//! message.
//!
//! The framing matches Consul's snapshots, with a type byte before each msgpack value, because
//! recent versions of `consul snapshot inspect` parse it.

use std::io::{self, BufRead, Read as _};

use bytes::Bytes;
use thane::CollectExt;
use thane::cells::DIRECTORY_PREFIX;
use thane::consistent::{KeysBackup, Pair, Position};
use thane::kv::Value;
use thane::services::{external, prepared};
use thane::topics::Words;
use thane_wire::DecodeError;
use thane_wire::rpc::KeyValue;
use thane_wire::wire::{self, Form, Last, Reader, Wire as _, Writer, wire};

use super::{Backup, Message, StoreKey, TopicHistory};
use crate::documents::store;

/// The start of the msgpack map `{"LastIndex": N}`, without the eight bytes of `N`.
const HEADER: &[u8; 12] = b"\x81\xa9LastIndex\xcf";
/// A record type that Consul does not use, and msgpack's marker for bytes with a 32-bit length.
const FRAME: [u8; 2] = [0xf0, 0xc6];

#[derive(Debug)]
pub(super) enum Record {
    /// Starts the section of consistent keys.
    Consistent(Position),
    ConsistentKey(Pair),
    /// Starts the section of the store.
    Store,
    StoreKey(StoreKey),
    /// Starts the section of topics.
    Topics,
    /// Starts a topic.
    Topic {
        name: String,
        settings: Words,
    },
    Message(Message),
    /// Starts the section of external services.
    Catalog,
    CatalogEntry(StoreKey),
    /// Starts the section of prepared queries.
    Queries,
    Query(StoreKey),
    /// Starts the section of operator records.
    Operator,
    Signed(thane::access::Record),
    StoreHistory(Bytes),
    CatalogHistory(Bytes),
    QueriesHistory(Bytes),
    Member(thane::identity::Admitted),
    /// Starts the section of shared keys.
    Shared,
    SharedKey(StoreKey),
    SharedHistory(Bytes),
}

wire! {
    enum Record {
        1 Consistent(position),
        2 ConsistentKey(pair),
        3 Store,
        4 StoreKey(key),
        5 Topics,
        6 Topic { name, settings },
        7 Message(message),
        8 Catalog,
        9 CatalogEntry(key),
        10 Queries,
        11 Query(key),
        12 Operator,
        13 Signed(record),
        14 StoreHistory(history),
        15 CatalogHistory(history),
        16 QueriesHistory(history),
        17 Member(member),
        18 Shared,
        19 SharedKey(key),
        20 SharedHistory(history)
    }
    struct StoreKey { key, value: Typed, expires, writes: Last }
    struct Message { publisher, number, time, payload }
}

/// A value of the store, encoded as in the RPC.
struct Typed;

impl Form<Value> for Typed {
    fn write(value: &Value, w: &mut Writer<'_>) {
        store::value(value).write(w);
    }

    fn read(r: &mut Reader<'_>, field: &'static str) -> Result<Value, DecodeError> {
        Ok(match KeyValue::read(r, field)? {
            KeyValue::Value(bytes) => Value::Register(bytes.into()),
            KeyValue::Counter(sum) => Value::Counter(sum),
            KeyValue::Set(elements) => Value::Set(elements.into_iter().collect_set()),
            KeyValue::Map(fields) => Value::Map(
                fields
                    .into_iter()
                    .map(|(name, bytes)| (name, bytes.into()))
                    .collect_map(),
            ),
        })
    }
}

pub(super) fn header(revision: u64) -> Vec<u8> {
    [&HEADER[..], &revision.to_be_bytes()].concat()
}

/// Returns the records of a backup, in file order.
pub(super) fn of(backup: Backup) -> Vec<Record> {
    let mut records = Vec::new();
    if let Some(KeysBackup { position, pairs }) = backup.consistent {
        records.push(Record::Consistent(position));
        records.extend(pairs.into_iter().map(Record::ConsistentKey));
    }
    if let Some(keys) = backup.store {
        records.push(Record::Store);
        records.extend(backup.histories.store.map(Record::StoreHistory));
        records.extend(keys.into_iter().map(Record::StoreKey));
    }
    if let Some(keys) = backup.shared {
        records.push(Record::Shared);
        records.extend(backup.histories.shared.map(Record::SharedHistory));
        records.extend(keys.into_iter().map(Record::SharedKey));
    }
    if let Some(topics) = backup.topics {
        records.push(Record::Topics);
        for TopicHistory {
            name,
            settings,
            messages,
        } in topics
        {
            records.push(Record::Topic { name, settings });
            records.extend(messages.into_iter().map(Record::Message));
        }
    }
    if let Some(keys) = backup.catalog {
        records.push(Record::Catalog);
        records.extend(backup.histories.catalog.map(Record::CatalogHistory));
        records.extend(keys.into_iter().map(Record::CatalogEntry));
    }
    if let Some(keys) = backup.queries {
        records.push(Record::Queries);
        records.extend(backup.histories.queries.map(Record::QueriesHistory));
        records.extend(keys.into_iter().map(Record::Query));
    }
    if let Some(signed) = backup.operator {
        records.push(Record::Operator);
        records.extend(signed.into_iter().map(Record::Signed));
        records.extend(backup.members.into_iter().map(Record::Member));
    }
    records
}

impl Record {
    pub(super) fn framed(&self) -> Vec<u8> {
        let body = wire::encode(self);
        [&FRAME[..], &(body.len() as u32).to_be_bytes(), &body].concat()
    }

    pub(super) fn add_to(self, backup: &mut Backup) -> io::Result<()> {
        match self {
            Self::Consistent(position) => {
                backup.consistent = Some(KeysBackup {
                    position,
                    pairs: Vec::new(),
                });
            }
            Self::ConsistentKey(pair) => started(backup.consistent.as_mut())?.pairs.push(pair),
            Self::Store => backup.store = Some(Vec::new()),
            Self::StoreKey(key) => started(backup.store.as_mut())?.push(key),
            Self::Shared => backup.shared = Some(Vec::new()),
            // An entry of the directory would point this fleet at the cells of the saved one.
            Self::SharedKey(key) => {
                let is_allowed = !key.key.starts_with(DIRECTORY_PREFIX);
                started(backup.shared.as_mut().filter(|_| is_allowed))?.push(key);
            }
            Self::SharedHistory(history) => backup.histories.shared = Some(history),
            Self::Topics => backup.topics = Some(Vec::new()),
            Self::Topic { name, settings } => {
                started(backup.topics.as_mut())?.push(TopicHistory {
                    name,
                    settings,
                    messages: Vec::new(),
                });
            }
            Self::Message(message) => {
                started(started(backup.topics.as_mut())?.last_mut())?
                    .messages
                    .push(message);
            }
            Self::Catalog => backup.catalog = Some(Vec::new()),
            // Any other key would overwrite the system records of another feature.
            Self::CatalogEntry(key) => {
                started(
                    backup
                        .catalog
                        .as_mut()
                        .filter(|_| key.key.starts_with(external::PREFIX)),
                )?
                .push(key);
            }
            Self::Operator => backup.operator = Some(Vec::new()),
            Self::Signed(record) => started(backup.operator.as_mut())?.push(record),
            Self::Member(member) => backup.members.push(member),
            Self::StoreHistory(history) => backup.histories.store = Some(history),
            Self::CatalogHistory(history) => backup.histories.catalog = Some(history),
            Self::QueriesHistory(history) => backup.histories.queries = Some(history),
            Self::Queries => backup.queries = Some(Vec::new()),
            Self::Query(key) => {
                started(
                    backup
                        .queries
                        .as_mut()
                        .filter(|_| key.key.starts_with(prepared::PREFIX)),
                )?
                .push(key);
            }
        }
        Ok(())
    }
}

/// Returns the section or topic that a record belongs to. Fails if no earlier record has started
/// it.
pub(super) fn started<T>(section: Option<T>) -> io::Result<T> {
    section.ok_or_else(|| io::Error::other("a record is outside its section"))
}

/// Reads all records of the state.
pub(super) fn read(
    state: &mut dyn BufRead,
    mut take: impl FnMut(Record) -> io::Result<()>,
) -> io::Result<()> {
    let mut header = [0; HEADER.len() + 8];
    state.read_exact(&mut header)?;
    if !header.starts_with(HEADER) {
        return Err(io::Error::other("invalid header"));
    }
    while !state.fill_buf()?.is_empty() {
        let mut frame = [0; 2];
        let mut length = [0; 4];
        state.read_exact(&mut frame)?;
        state.read_exact(&mut length)?;
        if frame != FRAME {
            return Err(io::Error::other("invalid record"));
        }
        // Grow the buffer as bytes arrive, rather than trusting the declared length.
        let length = u64::from(u32::from_be_bytes(length));
        let mut body = Vec::new();
        if state.take(length).read_to_end(&mut body)? as u64 != length {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        body.shrink_to_fit();
        take(wire::decode(&Bytes::from(body)).map_err(io::Error::other)?)?;
    }
    Ok(())
}
