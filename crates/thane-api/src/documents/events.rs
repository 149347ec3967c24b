//! Events and log lines in the form that `thane monitor` prints.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use schemars::JsonSchema;
use serde::Serialize;
use thane_wire::rpc::{EventName, MemberEvent, Record};

use crate::documents::members::MemberEntry;

/// A record in its JSON form; the field `record` distinguishes the kinds.
#[derive(Serialize)]
#[serde(tag = "record", rename_all = "lowercase")]
pub enum EventDocument<'a> {
    Log {
        line: &'a str,
    },
    Event(EventEntry<'a>),
    /// The number of events and lines dropped because the client was too slow. Only HTTP reports
    /// this.
    Missed {
        missed: u64,
    },
}

/// An event. Keys that do not apply to its kind are omitted.
#[derive(Default, Serialize, JsonSchema)]
pub struct EventEntry<'a> {
    /// `user`, `query`, or a member event such as `member-join`.
    event: &'a str,
    /// Present for member events.
    #[serde(skip_serializing_if = "Option::is_none")]
    members: Option<Vec<MemberEntry<'a>>>,
    /// Present for queries. Use it to respond.
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<u64>,
    /// The Lamport time of a user event or query.
    #[serde(skip_serializing_if = "Option::is_none")]
    ltime: Option<u64>,
    /// The name of a user event or query.
    #[serde(skip_serializing_if = "Option::is_none")]
    name: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    payload: Option<Payload>,
    /// Present for user events.
    #[serde(skip_serializing_if = "Option::is_none")]
    coalesce: Option<bool>,
}

/// A payload of arbitrary bytes.
#[derive(Serialize, JsonSchema)]
pub struct Payload {
    /// The payload as text. Invalid UTF-8 is replaced with U+FFFD.
    text: String,
    /// The exact bytes.
    #[schemars(extend("contentEncoding" = "base64"))]
    base64: String,
}

impl Payload {
    pub fn of(bytes: Option<&[u8]>) -> Self {
        let bytes = bytes.unwrap_or_default();
        Self {
            text: String::from_utf8_lossy(bytes).into_owned(),
            base64: STANDARD.encode(bytes),
        }
    }
}

impl<'a> EventDocument<'a> {
    pub fn of(record: &'a Record) -> Self {
        Self::Event(match record {
            Record::Log(line) => return Self::Log { line },
            Record::Members(MemberEvent { event, members, .. }) => {
                let is_unreachable = *event == EventName::MemberUnreachable;
                let members = members
                    .iter()
                    .map(|member| MemberEntry::of(member, is_unreachable))
                    .collect();
                EventEntry {
                    event: event.name(),
                    members: Some(members),
                    ..EventEntry::default()
                }
            }
            Record::User(event) => EventEntry {
                event: "user",
                ltime: Some(event.ltime),
                name: Some(&event.name),
                payload: Some(Payload::of(event.payload.as_deref())),
                coalesce: Some(event.coalesce),
                ..EventEntry::default()
            },
            Record::Query(event) => EventEntry {
                event: "query",
                id: Some(event.id),
                ltime: Some(event.ltime),
                name: Some(&event.name),
                payload: Some(Payload::of(event.payload.as_deref())),
                ..EventEntry::default()
            },
            _ => EventEntry {
                event: "unknown",
                ..EventEntry::default()
            },
        })
    }
}

/// The result of sending a user event.
#[derive(Debug, Serialize, JsonSchema)]
pub struct SentEvent<'a> {
    pub event: &'a str,
    pub coalesce: bool,
}
