//! Serf's messages. They travel as memberlist user messages (gossip, direct packets) and as
//! push/pull user state.

mod decode;
mod encode;

pub(crate) use encode::write_list;

use std::net::SocketAddr;

use crate::DecodeError;
use crate::msgpack::Reader;

/// The type byte that starts each message.
pub mod kind {
    #![allow(missing_docs, reason = "each constant is named after its message")]
    pub const LEAVE: u8 = 0;
    pub const JOIN: u8 = 1;
    pub const PUSH_PULL: u8 = 2;
    pub const USER_EVENT: u8 = 3;
    pub const QUERY: u8 = 4;
    pub const QUERY_RESPONSE: u8 = 5;
    pub const CONFLICT_RESPONSE: u8 = 6;
    pub const KEY_REQUEST: u8 = 7;
    pub const KEY_RESPONSE: u8 = 8;
    pub const RELAY: u8 = 9;
}

/// Query flag: the originator wants an ack.
pub const QUERY_FLAG_ACK: u32 = 1;
/// Query flag: do not rebroadcast the query.
pub const QUERY_FLAG_NO_BROADCAST: u32 = 2;
/// Query response flag: this is an ack.
pub const RESPONSE_FLAG_ACK: u32 = 1;

/// A decoded Serf message.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub enum SerfMessage<'a> {
    /// Type 0.
    Leave(Leave<'a>),
    /// Type 1.
    Join(Join<'a>),
    /// Type 2. Legal only as push/pull user state.
    PushPull(PushPullState<'a>),
    /// Type 3.
    UserEvent(UserEvent<'a>),
    /// Type 4.
    Query(Query<'a>),
    /// Type 5.
    QueryResponse(QueryResponse<'a>),
    /// Type 6. Legal only as a query response's payload. `None`: the responder does not know the
    /// name.
    ConflictResponse(Option<MemberRecord<'a>>),
    /// Type 7. Legal only as a query's payload.
    KeyRequest(KeyRequest<'a>),
    /// Type 8. Legal only as a query response's payload.
    KeyResponse(KeyResponse<'a>),
    /// Type 9.
    Relay(Relay<'a>),
}

impl<'a> SerfMessage<'a> {
    /// Decodes a message, type byte first. Trailing bytes are ignored.
    ///
    /// Decoding is as tolerant as in current Serf: keys may be in any order, unknown keys are
    /// skipped, missing keys are zero, structs may be arrays, and bytes may be arrays of numbers
    /// from 0 to 127. It is stricter in two ways: strings must be UTF-8 (in a push/pull, only the
    /// offending entry is dropped), and lists are limited by [`LIST_ENTRIES_MAX`] and
    /// [`EVENTS_MAX`].
    ///
    /// # Errors
    /// When the type is unknown or the body malformed.
    pub fn decode(bytes: &'a [u8]) -> Result<Self, DecodeError> {
        let (&kind, body) = bytes.split_first().ok_or(DecodeError::Truncated)?;
        let reader = &mut Reader::new(body);
        Ok(match kind {
            kind::LEAVE => Self::Leave(Leave::read(reader)?),
            kind::JOIN => Self::Join(Join::read(reader)?),
            kind::PUSH_PULL => Self::PushPull(PushPullState::read(reader)?),
            kind::USER_EVENT => Self::UserEvent(UserEvent::read(reader)?),
            kind::QUERY => Self::Query(Query::read(reader)?),
            kind::QUERY_RESPONSE => Self::QueryResponse(QueryResponse::read(reader)?),
            kind::CONFLICT_RESPONSE if reader.nil()? => Self::ConflictResponse(None),
            kind::CONFLICT_RESPONSE => Self::ConflictResponse(Some(MemberRecord::read(reader)?)),
            kind::KEY_REQUEST => Self::KeyRequest(KeyRequest::read(reader)?),
            kind::KEY_RESPONSE => Self::KeyResponse(KeyResponse::read(reader)?),
            kind::RELAY => Self::Relay(Relay::read(reader)?),
            other => return Err(DecodeError::UnknownType(other)),
        })
    }

    /// Appends the message, type byte first.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.push(self.kind());
        match self {
            Self::Leave(message) => message.write(out),
            Self::Join(message) => message.write(out),
            Self::PushPull(message) => message.write(out),
            Self::UserEvent(message) => message.write(out),
            Self::Query(message) => message.write(out),
            Self::QueryResponse(message) => message.write(out),
            Self::ConflictResponse(None) => out.push(0xc0),
            Self::ConflictResponse(Some(member)) => member.write(out),
            Self::KeyRequest(message) => message.write(out),
            Self::KeyResponse(message) => message.write(out),
            Self::Relay(message) => message.write(out),
        }
    }

    /// The message's first byte, see [`kind`].
    pub fn kind(&self) -> u8 {
        match self {
            Self::Leave(_) => kind::LEAVE,
            Self::Join(_) => kind::JOIN,
            Self::PushPull(_) => kind::PUSH_PULL,
            Self::UserEvent(_) => kind::USER_EVENT,
            Self::Query(_) => kind::QUERY,
            Self::QueryResponse(_) => kind::QUERY_RESPONSE,
            Self::ConflictResponse(_) => kind::CONFLICT_RESPONSE,
            Self::KeyRequest(_) => kind::KEY_REQUEST,
            Self::KeyResponse(_) => kind::KEY_RESPONSE,
            Self::Relay(_) => kind::RELAY,
        }
    }
}

/// Maximum number of entries in a list or map within one message. Same as the limit on node records
/// in a push/pull.
pub const LIST_ENTRIES_MAX: usize = crate::limits::PUSH_PULL_NODES_MAX;

/// Maximum number of event slots in one push/pull, and of user events across all slots. A Go node
/// sends 512 slots by default.
pub const EVENTS_MAX: usize = 1 << 16;

/// Reads a list of at most `limit` elements; `None` is nil.
pub(crate) fn list<'a, T>(
    reader: &mut Reader<'a>,
    what: &'static str,
    limit: usize,
    element: impl FnMut(&mut Reader<'a>) -> Result<T, DecodeError>,
) -> Result<Option<Vec<T>>, DecodeError> {
    let Some(count) = reader.array(what)? else {
        return Ok(None);
    };
    check_count(what, count, limit)?;
    reader.elements(count, element).map(Some)
}

/// Rejects a count over its limit. An element may take one byte on the wire but tens of bytes in
/// memory.
pub(crate) fn check_count(
    what: &'static str,
    count: usize,
    limit: usize,
) -> Result<(), DecodeError> {
    if count > limit {
        return Err(DecodeError::too_large(what, count, limit));
    }
    Ok(())
}

/// Leave intent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Leave<'a> {
    /// Time of the intent on the member clock.
    pub ltime: u64,
    /// The member that leaves.
    pub node: &'a str,
    /// Whether the member is to be erased (force-leave with prune).
    pub prune: bool,
}

/// Join intent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Join<'a> {
    /// Time of the intent on the member clock.
    pub ltime: u64,
    /// The member that has joined.
    pub node: &'a str,
}

/// Serf's half of a push/pull.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct PushPullState<'a> {
    /// Sender's member clock.
    pub ltime: u64,
    /// Status time of every member the sender knows.
    pub status_ltimes: Vec<(&'a str, u64)>,
    /// The members that the sender knows have left. `None` is encoded as nil.
    pub left_members: Option<Vec<&'a str>>,
    /// Sender's event clock.
    pub event_ltime: u64,
    /// Recent user events. `None` entries are empty slots in a Go node's ring buffer, and the outer
    /// `None` is a nil list.
    pub events: Option<Vec<Option<UserEvents<'a>>>>,
    /// Sender's query clock.
    pub query_ltime: u64,
}

/// The user events with one Lamport time.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct UserEvents<'a> {
    /// The Lamport time.
    pub ltime: u64,
    /// The name and payload of each event. `None` is encoded as nil.
    pub events: Vec<(&'a str, Option<&'a [u8]>)>,
}

/// User event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UserEvent<'a> {
    /// Time on the event clock.
    pub ltime: u64,
    /// Name.
    pub name: &'a str,
    /// The payload. `None` is encoded as nil.
    pub payload: Option<&'a [u8]>,
    /// Whether receivers may coalesce the event. Encoded as `CC`.
    pub coalesce: bool,
}

/// Query.
#[derive(Debug, Clone, PartialEq)]
pub struct Query<'a> {
    /// Time on the query clock.
    pub ltime: u64,
    /// A random ID.
    pub id: u32,
    /// Originator's advertised address, raw.
    pub addr: &'a [u8],
    /// Originator's advertised port.
    pub port: u16,
    /// Originator's name.
    pub source_node: &'a str,
    /// Encoded filters (see [`crate::filter`]); all must pass. `None` is nil on the wire.
    pub filters: Option<Vec<&'a [u8]>>,
    /// See [`QUERY_FLAG_ACK`].
    pub flags: u32,
    /// The number of extra copies of each response that are relayed through other members.
    pub relay_factor: u8,
    /// The time from delivery to the response deadline, in nanoseconds.
    pub timeout_ns: i64,
    /// The name. Names that start with `_serf_` are internal.
    pub name: &'a str,
    /// The payload. `None` is encoded as nil.
    pub payload: Option<&'a [u8]>,
}

/// A response to a query, or an ack.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QueryResponse<'a> {
    /// Copied from the query.
    pub ltime: u64,
    /// Copied from the query.
    pub id: u32,
    /// Responder's name.
    pub from: &'a str,
    /// See [`RESPONSE_FLAG_ACK`].
    pub flags: u32,
    /// The response payload. `None` is encoded as nil.
    pub payload: Option<&'a [u8]>,
}

/// The record of a member in a conflict response.
#[derive(Debug, Clone, PartialEq)]
pub struct MemberRecord<'a> {
    /// Name.
    pub name: &'a str,
    /// Address, raw.
    pub addr: &'a [u8],
    /// Port.
    pub port: u16,
    /// Tags. `None` is nil on the wire.
    pub tags: Option<Vec<(&'a str, &'a str)>>,
    /// None 0, alive 1, leaving 2, left 3, failed 4.
    pub status: i64,
    /// memberlist's and Serf's minimum, maximum and current protocol, in the order of memberlist's
    /// version bytes.
    pub versions: [u8; 6],
}

/// The request in a key query.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeyRequest<'a> {
    /// The raw key, or empty when listing keys.
    pub key: &'a [u8],
}

/// The response to a key query.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct KeyResponse<'a> {
    /// Whether the operation succeeded.
    pub result: bool,
    /// An error or other message.
    pub message: &'a str,
    /// Installed keys in base64, the primary first. `None` is nil on the wire.
    pub keys: Option<Vec<&'a str>>,
    /// The primary key in base64, or empty.
    pub primary_key: &'a str,
}

/// A request to forward a message to another node.
#[derive(Debug, Clone, PartialEq)]
pub struct Relay<'a> {
    /// The destination, or `None` if it is not a 4-byte or 16-byte address with a 16-bit port.
    pub dest: Option<SocketAddr>,
    /// Name of the final receiver.
    pub dest_name: &'a str,
    /// The message to forward, starting with its own type byte.
    pub inner: &'a [u8],
}
