//! Responses: written by an agent, read by a client.

use std::collections::{BTreeMap, BTreeSet};

use super::Command;
use super::explain::{Diagnose, Explain, Explanation};
use super::fields::{LIST_ENTRIES_MAX, lossy, lossy_map, read_i32};
use super::kv::{KeyEntry, KeyUpdates, KeysStatus, ReadKeys, WatchKeys, WriteKeys, Written};
use super::member_keys::{MemberKey, MemberKeys};
use super::named::named;
use super::order::{OrderStatus, OrderVoter};
use super::thane::RpcCommand;
use super::topics::{ListTopics, Publish, Published, ReadTopic, Topic, TopicPart};
use crate::DecodeError;
use crate::coordinate::Coordinate;
use crate::msgpack::{Reader, Writer, fields};
use crate::serf::list;
use crate::tags::Tags;
use crate::wire::Wire;

/// The header of a response, and of each record of a stream.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ResponseHeader {
    /// Sequence number of the request.
    pub seq: u64,
    /// Why the request failed; empty for success.
    pub error: String,
}

impl ResponseHeader {
    /// Reads a header.
    ///
    /// # Errors
    /// If the bytes are not a response header.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut header = Self::default();
        fields!(Reader::new(bytes), "response header", |r, key| {
            "Seq" => header.seq = r.u64(key)?,
            "Error" => header.error = lossy(r, key)?,
        })?;
        Ok(header)
    }

    /// Appends the header.
    pub fn encode(&self, out: &mut Vec<u8>) {
        Writer::rpc(out)
            .map(2)
            .str("Error")
            .str(&self.error)
            .str("Seq")
            .uint(self.seq);
    }
}

/// A response.
#[derive(Debug, Clone, PartialEq)]
pub struct Response {
    /// Sequence number of the request.
    pub seq: u64,
    /// Why the request failed; empty for success.
    pub error: String,
    /// Present if and only if [`Command::has_response_body`] is true.
    pub body: Option<ResponseBody>,
}

impl Response {
    /// A response without a body.
    pub fn new(seq: u64, error: impl Into<String>) -> Self {
        Self {
            seq,
            error: error.into(),
            body: None,
        }
    }

    /// Appends the header and the body.
    pub fn encode(&self, out: &mut Vec<u8>) {
        ResponseHeader {
            seq: self.seq,
            error: self.error.clone(),
        }
        .encode(out);
        if let Some(body) = &self.body {
            body.encode(out);
        }
    }
}

/// Counters and settings by section, all as strings.
pub type Stats = BTreeMap<String, BTreeMap<String, String>>;

/// The body of a response.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub enum ResponseBody {
    /// The response to `join`.
    Join {
        /// The number of addresses that responded.
        contacted: i32,
    },
    /// The response to `members` and `members-filtered`.
    Members(Vec<Member>),
    /// The response to the four key commands.
    Keys(KeyReply),
    /// The response to `stats`.
    Stats(Stats),
    /// The response to `get-coordinate`, or `None` for a member without a coordinate.
    Coordinate(Option<Coordinate>),
    /// The response to `explain`.
    Explanation(Box<Explanation>),
    /// The response to `diagnose`: sections of strings, as in [`Self::Stats`].
    Diagnosis(Stats),
    /// The response to `list-topics`.
    Topics(Vec<Topic>),
    /// The response to `publish`.
    Published(Published),
    /// The response to `kv-read`.
    KeyEntries(Vec<KeyEntry>),
    /// The response to `kv-write`.
    KeysWritten(Written),
    /// The response to `kv-watch`.
    KeyUpdates(KeyUpdates),
    /// The response to `kv-status`: statistics by name.
    KeysStatus(BTreeMap<String, String>),
    /// The response to `read-topic`.
    TopicPart(TopicPart),
    /// The response to `member-keys` (all keys), and to the commands that change a member's keys
    /// (that member's keys).
    MemberKeys(Vec<MemberKey>),
    /// The voters, with their state.
    OrderVoters(Vec<OrderVoter>),
    /// The response to a [`Command::Thane`]. Decode it with [`RpcCommand::decode_answer`].
    Thane(Vec<u8>),
}

/// A member.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Member {
    /// The member's name.
    pub name: String,
    /// The member's address, 4 or 16 bytes. `None` is encoded as nil.
    pub addr: Option<Vec<u8>>,
    /// Its port.
    pub port: u16,
    /// Its tags.
    pub tags: Tags,
    /// `alive`, `leaving`, `left`, `failed` or `none`.
    pub status: String,
    /// memberlist's and Serf's minimum, maximum and current protocol, in the order of memberlist's
    /// version bytes.
    pub versions: [u8; 6],
}

/// The response to `members` and `members-filtered`. Unlike [`ResponseBody::Members`], it includes
/// the Thane-only key `Unreachable`, which only unreachable members have.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct MemberList {
    /// The members.
    pub members: Vec<Member>,
    /// The names of the members that are marked as unreachable.
    pub unreachable: BTreeSet<String>,
}

impl MemberList {
    /// Adds a member.
    pub fn push(&mut self, member: Member, is_unreachable: bool) {
        if is_unreachable {
            self.unreachable.insert(member.name.clone());
        }
        self.members.push(member);
    }

    /// Reads the body of a response.
    ///
    /// # Errors
    /// If the body is malformed.
    pub fn decode(body: &[u8]) -> Result<Self, DecodeError> {
        Reader::new(body).only("members", "Members", Self::read)
    }

    fn read(reader: &mut Reader<'_>, field: &'static str) -> Result<Self, DecodeError> {
        let mut read = Self::default();
        for (member, is_unreachable) in
            list(reader, field, LIST_ENTRIES_MAX, Member::read)?.unwrap_or_default()
        {
            read.push(member, is_unreachable);
        }
        Ok(read)
    }

    /// Appends the body of a response.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let mut w = Writer::rpc(out);
        w.map(1).str("Members").array(self.members.len());
        for member in &self.members {
            if self.unreachable.contains(&member.name) {
                member.write_fields(w.map(Member::FIELDS + 1));
                w.str("Unreachable").bool(true);
            } else {
                member.write_fields(w.map(Member::FIELDS));
            }
        }
    }
}

/// The members' combined responses to a key command.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct KeyReply {
    /// The number of members that have each key, indexed by the key in base64. `None` (encoded as
    /// nil) except for `list-keys`.
    pub keys: Option<BTreeMap<String, u64>>,
    /// Errors and other messages, by member name.
    pub messages: BTreeMap<String, String>,
    /// The number of members.
    pub nodes: u64,
    /// The number of members that responded.
    pub responses: u64,
    /// The number of members that reported an error.
    pub errors: u64,
}

impl ResponseBody {
    /// Reads the body of a response to this command: one msgpack value.
    ///
    /// # Errors
    /// If the body is malformed, or the command has no response body.
    pub fn decode(command: &Command, body: &[u8]) -> Result<Self, DecodeError> {
        let mut r = Reader::new(body);
        let r = &mut r;
        Ok(match command {
            Command::Join => Self::Join {
                contacted: r.only("join", "Num", read_i32)?,
            },
            Command::Members | Command::MembersFiltered => {
                Self::Members(r.only("members", "Members", read_members)?)
            }
            Command::InstallKey | Command::UseKey | Command::RemoveKey | Command::ListKeys => {
                Self::Keys(KeyReply::read(r)?)
            }
            Command::Stats => Self::Stats(lossy_map(r, "stats", read_texts)?.unwrap_or_default()),
            Command::GetCoordinate => Self::Coordinate(read_coordinate(r)?),
            Command::Explain => Self::Explanation(Box::new(Explain::decode_answer(body)?)),
            Command::Diagnose => Self::Diagnosis(Diagnose::decode_answer(body)?),
            Command::ListTopics => Self::Topics(ListTopics::decode_answer(body)?),
            Command::Publish => Self::Published(Publish::decode_answer(body)?),
            Command::ReadTopic => Self::TopicPart(ReadTopic::decode_answer(body)?),
            Command::MemberKeys
            | Command::TrustMemberKey
            | Command::DistrustMemberKey
            | Command::RenewMemberKey => Self::MemberKeys(MemberKeys::decode_answer(body)?),
            Command::OrderStatus => Self::OrderVoters(OrderStatus::decode_answer(body)?),
            Command::ReadKeys => Self::KeyEntries(ReadKeys::decode_answer(body)?),
            Command::WriteKeys => Self::KeysWritten(WriteKeys::decode_answer(body)?),
            Command::WatchKeys => Self::KeyUpdates(WatchKeys::decode_answer(body)?),
            Command::KeysStatus => Self::KeysStatus(KeysStatus::decode_answer(body)?),
            Command::Thane(_) => Self::Thane(body.to_vec()),
            _ => {
                return Err(DecodeError::Malformed(
                    "a response to this command has no body",
                ));
            }
        })
    }

    /// Appends the body.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let mut w = Writer::rpc(out);
        match self {
            Self::Join { contacted } => _ = w.map(1).str("Num").int(i64::from(*contacted)),
            Self::Members(members) => {
                w.map(1).str("Members");
                write_members(&mut w, members);
            }
            Self::Keys(reply) => reply.write(&mut w),
            Self::Stats(stats) => stats.write(&mut w),
            Self::Coordinate(coordinate) => {
                w.map(2).str("Coord");
                coordinate
                    .as_ref()
                    .unwrap_or(&Coordinate::default())
                    .write(&mut w);
                w.str("Ok").bool(coordinate.is_some());
            }
            Self::Explanation(explanation) => Explain::encode_answer(explanation, out),
            Self::Diagnosis(diagnosis) => Diagnose::encode_answer(diagnosis, out),
            Self::Topics(topics) => ListTopics::encode_answer(topics, out),
            Self::Published(published) => Publish::encode_answer(published, out),
            Self::TopicPart(part) => ReadTopic::encode_answer(part, out),
            Self::MemberKeys(keys) => MemberKeys::encode_answer(keys, out),
            Self::OrderVoters(voters) => OrderStatus::encode_answer(voters, out),
            Self::KeyEntries(entries) => ReadKeys::encode_answer(entries, out),
            Self::KeysWritten(written) => WriteKeys::encode_answer(written, out),
            Self::KeyUpdates(updates) => WatchKeys::encode_answer(updates, out),
            Self::KeysStatus(status) => KeysStatus::encode_answer(status, out),
            Self::Thane(body) => out.extend_from_slice(body),
        }
    }
}

fn read_texts(
    reader: &mut Reader<'_>,
    field: &'static str,
) -> Result<BTreeMap<String, String>, DecodeError> {
    Ok(lossy_map(reader, field, lossy)?.unwrap_or_default())
}

fn read_coordinate(reader: &mut Reader<'_>) -> Result<Option<Coordinate>, DecodeError> {
    let mut coordinate = Coordinate::default();
    let mut ok = false;
    fields!(reader, "get-coordinate", |r, key| {
        "Coord" => coordinate = Coordinate::read(r)?,
        "Ok" => ok = r.bool(key)?,
    })?;
    Ok(ok.then_some(coordinate))
}

pub(super) fn read_members(
    reader: &mut Reader<'_>,
    field: &'static str,
) -> Result<Vec<Member>, DecodeError> {
    Ok(list(reader, field, LIST_ENTRIES_MAX, |r| Ok(Member::read(r)?.0))?.unwrap_or_default())
}

pub(super) fn write_members(w: &mut Writer<'_>, members: &[Member]) {
    w.array(members.len());
    for member in members {
        member.write_fields(w.map(Member::FIELDS));
    }
}

impl Member {
    /// The number of keys that Serf writes.
    const FIELDS: usize = 11;

    /// Reads a member, and whether it is unreachable.
    fn read(reader: &mut Reader<'_>) -> Result<(Self, bool), DecodeError> {
        let mut member = Self::default();
        let mut is_unreachable = false;
        fields!(reader, "member", |r, key| {
            "Name" => member.name = lossy(r, key)?,
            "Addr" => member.addr = Wire::read(r, key)?,
            "Port" => member.port = r.u16(key)?,
            "Tags" => member.tags = read_texts(r, key)?,
            "Status" => member.status = lossy(r, key)?,
            "Unreachable" => is_unreachable = r.bool(key)?,
            // The names are in the order of the six version bytes.
            "ProtocolMin" => member.versions[0] = r.u8("protocol version")?,
            "ProtocolMax" => member.versions[1] = r.u8("protocol version")?,
            "ProtocolCur" => member.versions[2] = r.u8("protocol version")?,
            "DelegateMin" => member.versions[3] = r.u8("protocol version")?,
            "DelegateMax" => member.versions[4] = r.u8("protocol version")?,
            "DelegateCur" => member.versions[5] = r.u8("protocol version")?,
        })?;
        Ok((member, is_unreachable))
    }

    fn write_fields(&self, w: &mut Writer<'_>) {
        let [
            protocol_min,
            protocol_max,
            protocol_cur,
            delegate_min,
            delegate_max,
            delegate_cur,
        ] = self.versions;
        w.str("Addr")
            .opt_bytes(self.addr.as_deref())
            .str("DelegateCur")
            .uint(delegate_cur);
        w.str("DelegateMax")
            .uint(delegate_max)
            .str("DelegateMin")
            .uint(delegate_min);
        w.str("Name")
            .str(&self.name)
            .str("Port")
            .uint(self.port)
            .str("ProtocolCur")
            .uint(protocol_cur);
        w.str("ProtocolMax")
            .uint(protocol_max)
            .str("ProtocolMin")
            .uint(protocol_min);
        self.tags
            .write(w.str("Status").str(&self.status).str("Tags"));
    }
}

impl KeyReply {
    fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let mut reply = Self::default();
        fields!(reader, "key response", |r, key| {
            "Messages" => reply.messages = read_texts(r, key)?,
            "Keys" => reply.keys = lossy_map(r, key, Reader::u64)?,
            "NumNodes" => reply.nodes = r.u64(key)?,
            "NumErr" => reply.errors = r.u64(key)?,
            "NumResp" => reply.responses = r.u64(key)?,
        })?;
        Ok(reply)
    }

    fn write(&self, w: &mut Writer<'_>) {
        self.keys.write(w.map(5).str("Keys"));
        self.messages.write(w.str("Messages"));
        self.errors.write(w.str("NumErr"));
        self.nodes.write(w.str("NumNodes"));
        self.responses.write(w.str("NumResp"));
    }
}

named! {
    /// The status of a [`Member`].
    enum MemberStatus {
        /// In the cluster, whether or not it is suspected.
        Alive = "alive",
        /// Has announced that it is leaving.
        Leaving = "leaving",
        /// Has left.
        Left = "left",
        /// Has failed.
        Failed = "failed",
    }
}
