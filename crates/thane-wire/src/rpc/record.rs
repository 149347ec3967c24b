//! Records, which an agent pushes to a client after `stream`, `monitor` and `query`.

use std::fmt;

use super::fields::lossy;
use super::response::{Member, ResponseHeader, read_members, write_members};
use crate::DecodeError;
use crate::msgpack::{Kind, Reader, Writer, fields};
use crate::wire::Wire;

/// A record. Its keys determine its kind.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Record {
    /// A membership event, such as a join, leave or failure.
    Members(MemberEvent),
    /// A user event arrived.
    User(UserEvent),
    /// A query arrived. The client can reply with `respond`.
    Query(QueryEvent),
    /// A log line, without its newline.
    Log(String),
    /// A reply to a query that this connection started.
    Result(QueryRecord),
}

/// The name of a membership event.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum EventName {
    /// `member-join`.
    MemberJoin,
    /// `member-leave`.
    MemberLeave,
    /// `member-failed`.
    MemberFailed,
    /// `member-update`: tags or address changed.
    MemberUpdate,
    /// `member-reap`: removed from the member list.
    MemberReap,
    /// `member-suspect`: suspected of having failed. Thane-only, and sent only to streams that
    /// request it by name.
    MemberSuspect,
    /// `member-unreachable`: its observers get no response, but it has not failed. Sent only on
    /// request, like `member-suspect`.
    MemberUnreachable,
    /// `member-reachable`: no longer unreachable. Sent only on request, like `member-suspect`.
    MemberReachable,
    /// A name that this version does not know.
    Other(String),
}

impl EventName {
    const KNOWN: [Self; 8] = [
        Self::MemberJoin,
        Self::MemberLeave,
        Self::MemberFailed,
        Self::MemberUpdate,
        Self::MemberReap,
        Self::MemberSuspect,
        Self::MemberUnreachable,
        Self::MemberReachable,
    ];

    /// Looks up an event by name.
    pub fn from_name(name: &str) -> Self {
        Self::KNOWN
            .into_iter()
            .find(|known| known.name() == name)
            .unwrap_or_else(|| Self::Other(name.to_owned()))
    }

    /// The event's name.
    pub fn name(&self) -> &str {
        match self {
            Self::MemberJoin => "member-join",
            Self::MemberLeave => "member-leave",
            Self::MemberFailed => "member-failed",
            Self::MemberUpdate => "member-update",
            Self::MemberReap => "member-reap",
            Self::MemberSuspect => "member-suspect",
            Self::MemberUnreachable => "member-unreachable",
            Self::MemberReachable => "member-reachable",
            Self::Other(name) => name,
        }
    }
}

impl fmt::Display for EventName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// A membership event, with the affected members.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberEvent {
    /// The kind of event.
    pub event: EventName,
    /// One or more members, in their current state.
    pub members: Vec<Member>,
    /// The accuser, if the event has one. Encoded as the Thane-only key `By`, which is omitted for
    /// `None`.
    pub by: Option<String>,
}

/// A user event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UserEvent {
    /// Its time on the event clock.
    pub ltime: u64,
    /// Its name.
    pub name: String,
    /// Its payload.
    pub payload: Option<Vec<u8>>,
    /// Whether receivers may keep only the newest event with this name.
    pub coalesce: bool,
}

/// An incoming query.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueryEvent {
    /// The query's ID on this connection, for use with `respond`.
    pub id: u64,
    /// Its time on the query clock.
    pub ltime: u64,
    /// Its name.
    pub name: String,
    /// Its payload.
    pub payload: Option<Vec<u8>>,
}

/// An update on a query that this connection started.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueryRecord {
    /// The kind of reply.
    pub kind: QueryRecordKind,
    /// The sender, or empty in the final record. Go agents sometimes send earlier records with an
    /// empty name, which should be ignored.
    pub from: String,
    /// The response payload.
    pub payload: Option<Vec<u8>>,
}

/// The kind of a query record.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum QueryRecordKind {
    /// `ack`: a member received the query.
    Ack,
    /// `response`: a member responded.
    Response,
    /// `done`: the deadline has passed, and nothing more follows.
    Done,
    /// A kind that this version does not know.
    Other(String),
}

impl QueryRecordKind {
    /// Looks up a kind by name.
    pub fn from_name(name: &str) -> Self {
        let known = [Self::Ack, Self::Response, Self::Done]
            .into_iter()
            .find(|known| known.name() == name);
        known.unwrap_or_else(|| Self::Other(name.to_owned()))
    }

    /// The kind's name.
    pub fn name(&self) -> &str {
        match self {
            Self::Ack => "ack",
            Self::Response => "response",
            Self::Done => "done",
            Self::Other(name) => name,
        }
    }
}

impl Record {
    /// Appends the header and the record. `seq` is the sequence number of the originating request.
    pub fn encode(&self, seq: u64, out: &mut Vec<u8>) {
        ResponseHeader {
            seq,
            error: String::new(),
        }
        .encode(out);
        let mut w = Writer::rpc(out);
        match self {
            Self::Members(record) => {
                w.map(2 + usize::from(record.by.is_some()));
                if let Some(by) = &record.by {
                    w.str("By").str(by);
                }
                w.str("Event").str(record.event.name()).str("Members");
                write_members(&mut w, &record.members);
            }
            Self::User(record) => {
                w.map(5)
                    .str("Coalesce")
                    .bool(record.coalesce)
                    .str("Event")
                    .str("user");
                w.str("LTime")
                    .uint(record.ltime)
                    .str("Name")
                    .str(&record.name);
                w.str("Payload").opt_bytes(record.payload.as_deref());
            }
            Self::Query(record) => {
                w.map(5).str("Event").str("query").str("ID").uint(record.id);
                w.str("LTime")
                    .uint(record.ltime)
                    .str("Name")
                    .str(&record.name);
                w.str("Payload").opt_bytes(record.payload.as_deref());
            }
            Self::Log(line) => _ = w.map(1).str("Log").str(line),
            Self::Result(record) => {
                w.map(3)
                    .str("From")
                    .str(&record.from)
                    .str("Payload")
                    .opt_bytes(record.payload.as_deref());
                w.str("Type").str(record.kind.name());
            }
        }
    }

    /// Decodes the record that follows a header, which is one msgpack value. Unknown keys are
    /// skipped.
    ///
    /// # Errors
    /// If the bytes are malformed or are not a record.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        let kind = reader.kind()?;
        if kind != Kind::Map {
            return Err(DecodeError::WrongType {
                field: "record",
                found: kind.name(),
                wanted: "a map",
            });
        }
        Keys::read(&mut reader)?.into_record()
    }
}

/// The union of all records' keys.
#[derive(Default)]
struct Keys {
    event: Option<String>,
    members: Vec<Member>,
    by: Option<String>,
    id: u64,
    ltime: u64,
    name: String,
    payload: Option<Vec<u8>>,
    coalesce: bool,
    log: Option<String>,
    kind: Option<String>,
    from: String,
}

impl Keys {
    fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let mut keys = Self::default();
        fields!(reader, "record", |r, key| {
            "Event" => keys.event = Some(lossy(r, key)?),
            "Members" => keys.members = read_members(r, key)?,
            "By" => keys.by = Some(lossy(r, key)?),
            "ID" => keys.id = r.u64(key)?,
            "LTime" => keys.ltime = r.u64(key)?,
            "Name" => keys.name = lossy(r, key)?,
            "Payload" => keys.payload = Wire::read(r, key)?,
            "Coalesce" => keys.coalesce = r.bool(key)?,
            "Log" => keys.log = Some(lossy(r, key)?),
            "Type" => keys.kind = Some(lossy(r, key)?),
            "From" => keys.from = lossy(r, key)?,
        })?;
        Ok(keys)
    }

    fn into_record(self) -> Result<Record, DecodeError> {
        let Self {
            id,
            ltime,
            name,
            payload,
            coalesce,
            members,
            by,
            from,
            ..
        } = self;
        Ok(match (self.event.as_deref(), self.log, self.kind) {
            (Some("user"), _, _) => Record::User(UserEvent {
                ltime,
                name,
                payload,
                coalesce,
            }),
            (Some("query"), _, _) => Record::Query(QueryEvent {
                id,
                ltime,
                name,
                payload,
            }),
            (Some(event), _, _) => Record::Members(MemberEvent {
                event: EventName::from_name(event),
                members,
                by,
            }),
            (None, Some(line), _) => Record::Log(line),
            (None, None, Some(kind)) => Record::Result(QueryRecord {
                kind: QueryRecordKind::from_name(&kind),
                from,
                payload,
            }),
            (None, None, None) => {
                return Err(DecodeError::Malformed(
                    "a record without Event, Log or Type",
                ));
            }
        })
    }
}
