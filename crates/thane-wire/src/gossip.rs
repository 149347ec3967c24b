//! memberlist's messages: one struct per message, borrowing from the packet.
//!
//! Source: memberlist `net.go`; field names on the wire are Go's.

use std::net::IpAddr;

pub use crate::extensions::{
    ACCEPT_OBSERVER_SEQ, CRASH_SUFFIX, Finding, Heartbeat, LayerMessage, OBSERVE_SEQ, Report,
    ShortAck, ShortPing, digest, fingerprint, short_name,
};
use crate::msgpack::{Reader, Writer, fields};
use crate::{DecodeError, limits};

/// The type byte that starts each message.
pub mod kind {
    #![allow(missing_docs, reason = "each constant is named after its message")]
    pub const PING: u8 = 0;
    pub const INDIRECT_PING: u8 = 1;
    pub const ACK: u8 = 2;
    pub const SUSPECT: u8 = 3;
    pub const ALIVE: u8 = 4;
    pub const DEAD: u8 = 5;
    pub const PUSH_PULL: u8 = 6;
    pub const COMPOUND: u8 = 7;
    pub const USER: u8 = 8;
    pub const COMPRESS: u8 = 9;
    pub const ENCRYPT: u8 = 10;
    pub const NACK: u8 = 11;
    pub const HAS_CRC: u8 = 12;
    pub const ERROR: u8 = 13;
    /// This and the following four types are sent only to Thane members that have announced
    /// support. Serf would log them as unknown.
    pub const LAYER: u8 = 128;
    pub const SHORT_PING: u8 = 129;
    pub const SHORT_ACK: u8 = 130;
    pub const HEARTBEAT: u8 = 131;
    pub const REPORT: u8 = 132;
    pub const HAS_LABEL: u8 = 244;
}

/// A decoded message from a packet.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub enum Message<'a> {
    /// Type 0.
    Ping(Ping<'a>),
    /// Type 1.
    IndirectPing(IndirectPing<'a>),
    /// Type 2.
    Ack(Ack<'a>),
    /// Type 3.
    Suspect(Suspect<'a>),
    /// Type 4.
    Alive(Alive<'a>),
    /// Type 5.
    Dead(Dead<'a>),
    /// Type 8: the bytes after the type byte, for the layer above.
    User(&'a [u8]),
    /// Type 11.
    Nack(Nack),
    /// Type 128.
    Layer(LayerMessage<'a>),
    /// Type 129.
    ShortPing(ShortPing),
    /// Type 130.
    ShortAck(ShortAck<'a>),
    /// Type 131.
    Heartbeat(Heartbeat),
    /// Type 132.
    Report(Report<'a>),
    /// Type 5 followed by [`CRASH_SUFFIX`]: a death notice whose author has proof.
    Crashed(Dead<'a>),
}

impl<'a> Message<'a> {
    /// Decodes a complete message, type byte first. Trailing bytes are ignored, as in memberlist.
    ///
    /// # Errors
    /// If the type is not valid in a packet, or the body is malformed.
    pub fn decode(bytes: &'a [u8]) -> Result<Self, DecodeError> {
        let (&kind, body) = bytes
            .split_first()
            .ok_or(DecodeError::Malformed("an empty message has no type"))?;
        Ok(match kind {
            kind::PING => Self::Ping(Ping::decode(body)?),
            kind::INDIRECT_PING => Self::IndirectPing(IndirectPing::decode(body)?),
            kind::ACK => Self::Ack(Ack::decode(body)?),
            kind::SUSPECT => Self::Suspect(Suspect::decode(body)?),
            kind::ALIVE => Self::Alive(Alive::decode(body)?),
            kind::DEAD if body.ends_with(&[CRASH_SUFFIX]) => Self::Crashed(Dead::decode(body)?),
            kind::DEAD => Self::Dead(Dead::decode(body)?),
            kind::USER => Self::User(body),
            kind::NACK => Self::Nack(Nack::decode(body)?),
            kind::LAYER => Self::Layer(LayerMessage::decode(body)?),
            kind::SHORT_PING => Self::ShortPing(ShortPing::decode(body)?),
            kind::SHORT_ACK => Self::ShortAck(ShortAck::decode(body)?),
            kind::HEARTBEAT => Self::Heartbeat(Heartbeat::decode(body)?),
            kind::REPORT => Self::Report(Report::decode(body)?),
            other => return Err(DecodeError::UnknownType(other)),
        })
    }

    /// The name of the member that an alive, suspect or dead message is about.
    pub fn about(&self) -> Option<&'a str> {
        match self {
            Self::Alive(alive) => Some(alive.node),
            Self::Suspect(suspect) => Some(suspect.node),
            Self::Dead(dead) | Self::Crashed(dead) => Some(dead.node),
            _ => None,
        }
    }

    /// Appends the whole message, type byte first.
    pub fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Ping(ping) => ping.encode(out),
            Self::IndirectPing(ping) => ping.encode(out),
            Self::Ack(ack) => ack.encode(out),
            Self::Suspect(suspect) => suspect.encode(out),
            Self::Alive(alive) => alive.encode(out),
            Self::Dead(dead) => dead.encode(out),
            Self::User(payload) => encode_user(payload, out),
            Self::Nack(nack) => nack.encode(out),
            Self::Layer(message) => message.encode(out),
            Self::ShortPing(ping) => ping.encode(out),
            Self::ShortAck(ack) => ack.encode(out),
            Self::Heartbeat(heartbeat) => heartbeat.encode(out),
            Self::Report(report) => report.encode(out),
            Self::Crashed(dead) => {
                dead.encode(out);
                out.push(CRASH_SUFFIX);
            }
        }
    }
}

/// A direct probe. The response is an [`Ack`] with the same sequence number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Ping<'a> {
    /// Chosen by the sender.
    pub seq: u32,
    /// The target's name; empty for any node.
    pub node: &'a str,
    /// Sender's advertised address: 4 or 16 bytes, empty from very old senders.
    pub source_addr: &'a [u8],
    /// The sender's advertised port; 0 if absent.
    pub source_port: u16,
    /// The sender's name; empty if absent.
    pub source_node: &'a str,
}

/// A request to probe a target on the sender's behalf.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct IndirectPing<'a> {
    /// The requester's sequence number.
    pub seq: u32,
    /// Address of the target, 4 or 16 bytes.
    pub target: &'a [u8],
    /// Port of the target.
    pub port: u16,
    /// Name of the target.
    pub node: &'a str,
    /// Whether the requester wants a [`Nack`] if the target does not respond.
    pub nack: bool,
    /// The requester's advertised address. May be empty.
    pub source_addr: &'a [u8],
    /// The requester's advertised port. May be 0.
    pub source_port: u16,
    /// The requester's name. May be empty.
    pub source_node: &'a str,
}

/// The response to a direct or relayed ping.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Ack<'a> {
    /// Copied from the ping.
    pub seq: u32,
    /// The payload of the layer above (Serf: the coordinate). `None` is encoded as nil.
    pub payload: Option<&'a [u8]>,
}

/// A relay's report that the target has not responded yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Nack {
    /// The requester's sequence number.
    pub seq: u32,
}

/// An accusation that a member may have failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Suspect<'a> {
    /// The incarnation that is accused.
    pub incarnation: u32,
    /// The name of the suspect.
    pub node: &'a str,
    /// The name of the accuser.
    pub from: &'a str,
}

/// Declares a member dead. If `node` equals `from`, announces that the member is leaving.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Dead<'a> {
    /// The incarnation that is declared dead.
    pub incarnation: u32,
    /// The dead member.
    pub node: &'a str,
    /// The accuser, or the member itself if it is leaving.
    pub from: &'a str,
}

/// Announces that a member is alive, with its address and metadata.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Alive<'a> {
    /// The incarnation.
    pub incarnation: u32,
    /// Name of the member.
    pub node: &'a str,
    /// The advertised address, exactly as its owner encoded it. The receiver must reject any length
    /// other than 4 or 16 bytes.
    pub addr: &'a [u8],
    /// Advertised port.
    pub port: u16,
    /// The metadata. `None` is encoded as nil.
    pub meta: Option<&'a [u8]>,
    /// The minimum, maximum and current protocol versions of memberlist and of the delegate.
    /// Usually six bytes, and preserved as received.
    pub versions: &'a [u8],
}

/// State of a member in a push/pull record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum NodeStateKind {
    /// Encoded as 0.
    Alive,
    /// Encoded as 1.
    Suspect,
    /// Encoded as 2.
    Dead,
    /// Encoded as 3.
    Left,
    /// An unknown value. The record must be ignored.
    Unknown(i64),
}

/// One record of a push/pull.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NodeState<'a> {
    /// Name of the member. (The field is `Name` here and `Node` in [`Alive`].)
    pub name: &'a str,
    /// See [`Alive::addr`].
    pub addr: &'a [u8],
    /// See [`Alive::port`].
    pub port: u16,
    /// See [`Alive::meta`].
    pub meta: Option<&'a [u8]>,
    /// The incarnation.
    pub incarnation: u32,
    /// The member's state according to the sender.
    pub state: NodeStateKind,
    /// See [`Alive::versions`].
    pub versions: &'a [u8],
}

/// Header of a push/pull.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct PushPullHeader {
    /// Number of node records that follow.
    pub nodes: usize,
    /// Size of the user state after the records, in bytes.
    pub user_state_len: usize,
    /// Whether this exchange is part of a join.
    pub join: bool,
}

impl<'a> Ping<'a> {
    /// Reads the body after the type byte.
    ///
    /// # Errors
    /// If the bytes are not a valid map for this message.
    pub fn decode(body: &'a [u8]) -> Result<Self, DecodeError> {
        let mut ping = Self::default();
        fields!(Reader::new(body), "ping", |r, key| {
            "SeqNo" => ping.seq = r.u32(key)?,
            "Node" => ping.node = r.str(key)?,
            "SourceAddr" => ping.source_addr = r.bytes(key)?.unwrap_or_default(),
            "SourcePort" => ping.source_port = r.u16(key)?,
            "SourceNode" => ping.source_node = r.str(key)?,
        })?;
        Ok(ping)
    }

    /// Appends the whole message, type byte first.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.push(kind::PING);
        let source = Source {
            addr: self.source_addr,
            node: self.source_node,
            port: self.source_port,
        };
        let mut w = Writer::gossip(out);
        w.map(2 + source.count())
            .str("Node")
            .str(self.node)
            .str("SeqNo")
            .uint(self.seq);
        source.write(&mut w);
    }
}

/// The three fields that identify a ping's source. Each is omitted if empty.
struct Source<'a> {
    addr: &'a [u8],
    node: &'a str,
    port: u16,
}

impl Source<'_> {
    fn count(&self) -> usize {
        usize::from(!self.addr.is_empty())
            + usize::from(!self.node.is_empty())
            + usize::from(self.port != 0)
    }

    fn write(&self, w: &mut Writer<'_>) {
        if !self.addr.is_empty() {
            w.str("SourceAddr").bytes(self.addr);
        }
        if !self.node.is_empty() {
            w.str("SourceNode").str(self.node);
        }
        if self.port != 0 {
            w.str("SourcePort").uint(self.port);
        }
    }
}

/// Maps empty bytes to nil, which is how Go encodes a slice that was never set.
fn nil_if_empty(bytes: &[u8]) -> Option<&[u8]> {
    Some(bytes).filter(|bytes| !bytes.is_empty())
}

impl<'a> IndirectPing<'a> {
    /// Reads the body after the type byte.
    ///
    /// # Errors
    /// If the bytes are not a valid map for this message.
    pub fn decode(body: &'a [u8]) -> Result<Self, DecodeError> {
        let mut ping = Self::default();
        fields!(Reader::new(body), "indirect ping", |r, key| {
            "SeqNo" => ping.seq = r.u32(key)?,
            "Target" => ping.target = r.bytes(key)?.unwrap_or_default(),
            "Port" => ping.port = r.u16(key)?,
            "Node" => ping.node = r.str(key)?,
            "Nack" => ping.nack = r.bool(key)?,
            "SourceAddr" => ping.source_addr = r.bytes(key)?.unwrap_or_default(),
            "SourcePort" => ping.source_port = r.u16(key)?,
            "SourceNode" => ping.source_node = r.str(key)?,
        })?;
        Ok(ping)
    }

    /// Appends the whole message, type byte first.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.push(kind::INDIRECT_PING);
        let source = Source {
            addr: self.source_addr,
            node: self.source_node,
            port: self.source_port,
        };
        let mut w = Writer::gossip(out);
        w.map(5 + source.count())
            .str("Nack")
            .bool(self.nack)
            .str("Node")
            .str(self.node);
        w.str("Port").uint(self.port).str("SeqNo").uint(self.seq);
        source.write(&mut w);
        w.str("Target").opt_bytes(nil_if_empty(self.target));
    }
}

impl<'a> Ack<'a> {
    /// Reads the body after the type byte.
    ///
    /// # Errors
    /// If the bytes are not a valid map for this message.
    pub fn decode(body: &'a [u8]) -> Result<Self, DecodeError> {
        let mut ack = Self::default();
        fields!(Reader::new(body), "ack", |r, key| {
            "SeqNo" => ack.seq = r.u32(key)?,
            "Payload" => ack.payload = r.bytes(key)?,
        })?;
        Ok(ack)
    }

    /// Appends the whole message, type byte first.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.push(kind::ACK);
        Writer::gossip(out)
            .map(2)
            .str("Payload")
            .opt_bytes(self.payload)
            .str("SeqNo")
            .uint(self.seq);
    }
}

impl Nack {
    /// Reads the body after the type byte.
    ///
    /// # Errors
    /// If the bytes are not a valid map for this message.
    pub fn decode(body: &[u8]) -> Result<Self, DecodeError> {
        Ok(Self {
            seq: Reader::new(body).only("nack", "SeqNo", Reader::u32)?,
        })
    }

    /// Appends the whole message, type byte first.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.push(kind::NACK);
        Writer::gossip(out).map(1).str("SeqNo").uint(self.seq);
    }
}

impl<'a> Suspect<'a> {
    /// Reads the body after the type byte.
    ///
    /// # Errors
    /// If the bytes are not a valid map for this message.
    pub fn decode(body: &'a [u8]) -> Result<Self, DecodeError> {
        let (incarnation, node, from) = decode_accusation("suspect", body)?;
        Ok(Self {
            incarnation,
            node,
            from,
        })
    }

    /// Appends the whole message, type byte first.
    pub fn encode(&self, out: &mut Vec<u8>) {
        encode_accusation(kind::SUSPECT, self.incarnation, self.node, self.from, out);
    }
}

impl<'a> Dead<'a> {
    /// Reads the body after the type byte.
    ///
    /// # Errors
    /// If the bytes are not a valid map for this message.
    pub fn decode(body: &'a [u8]) -> Result<Self, DecodeError> {
        let (incarnation, node, from) = decode_accusation("dead", body)?;
        Ok(Self {
            incarnation,
            node,
            from,
        })
    }

    /// Appends the whole message, type byte first.
    pub fn encode(&self, out: &mut Vec<u8>) {
        encode_accusation(kind::DEAD, self.incarnation, self.node, self.from, out);
    }
}

/// Suspect and dead messages have the same body: incarnation, accused member and accuser.
pub(crate) fn decode_accusation<'a>(
    what: &'static str,
    body: &'a [u8],
) -> Result<(u32, &'a str, &'a str), DecodeError> {
    let mut incarnation = 0;
    let mut node = "";
    let mut from = "";
    fields!(Reader::new(body), what, |r, key| {
        "Incarnation" => incarnation = r.u32(key)?,
        "Node" => node = r.str(key)?,
        "From" => from = r.str(key)?,
    })?;
    Ok((incarnation, node, from))
}

pub(crate) fn encode_accusation(
    kind: u8,
    incarnation: u32,
    node: &str,
    from: &str,
    out: &mut Vec<u8>,
) {
    out.push(kind);
    let mut w = Writer::gossip(out);
    w.map(3)
        .str("From")
        .str(from)
        .str("Incarnation")
        .uint(incarnation)
        .str("Node")
        .str(node);
}

impl<'a> Alive<'a> {
    /// Reads the body after the type byte.
    ///
    /// # Errors
    /// If the bytes are not a valid map for this message.
    pub fn decode(body: &'a [u8]) -> Result<Self, DecodeError> {
        let mut alive = Self::default();
        fields!(Reader::new(body), "alive", |r, key| {
            "Incarnation" => alive.incarnation = r.u32(key)?,
            "Node" => alive.node = r.str(key)?,
            "Addr" => alive.addr = r.bytes(key)?.unwrap_or_default(),
            "Port" => alive.port = r.u16(key)?,
            "Meta" => alive.meta = r.bytes(key)?,
            "Vsn" => alive.versions = r.bytes(key)?.unwrap_or_default(),
        })?;
        Ok(alive)
    }

    /// Appends the whole message, type byte first.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.push(kind::ALIVE);
        let mut w = Writer::gossip(out);
        w.map(6).str("Addr").opt_bytes(nil_if_empty(self.addr));
        w.str("Incarnation")
            .uint(self.incarnation)
            .str("Meta")
            .opt_bytes(self.meta);
        w.str("Node").str(self.node).str("Port").uint(self.port);
        w.str("Vsn").opt_bytes(nil_if_empty(self.versions));
    }
}

impl NodeStateKind {
    fn from_wire(number: i64) -> Self {
        match number {
            0 => Self::Alive,
            1 => Self::Suspect,
            2 => Self::Dead,
            3 => Self::Left,
            other => Self::Unknown(other),
        }
    }

    fn to_wire(self) -> i64 {
        match self {
            Self::Alive => 0,
            Self::Suspect => 1,
            Self::Dead => 2,
            Self::Left => 3,
            Self::Unknown(number) => number,
        }
    }
}

impl<'a> NodeState<'a> {
    /// Decodes one record, which has no type byte. Trailing bytes are ignored.
    ///
    /// # Errors
    /// If the bytes are not a valid map for this message.
    pub fn decode(record: &'a [u8]) -> Result<Self, DecodeError> {
        Self::read(&mut Reader::new(record))
    }

    /// Reads one record and advances past it.
    pub(crate) fn read(reader: &mut Reader<'a>) -> Result<Self, DecodeError> {
        let mut node = Self {
            name: "",
            addr: &[],
            port: 0,
            meta: None,
            incarnation: 0,
            state: NodeStateKind::Alive,
            versions: &[],
        };
        fields!(reader, "node state", |r, key| {
            "Name" => node.name = r.str(key)?,
            "Addr" => node.addr = r.bytes(key)?.unwrap_or_default(),
            "Port" => node.port = r.u16(key)?,
            "Meta" => node.meta = r.bytes(key)?,
            "Incarnation" => node.incarnation = r.u32(key)?,
            "State" => node.state = NodeStateKind::from_wire(r.i64(key)?),
            "Vsn" => node.versions = r.bytes(key)?.unwrap_or_default(),
        })?;
        Ok(node)
    }

    /// Appends one record (it has no type byte).
    pub fn encode(&self, out: &mut Vec<u8>) {
        let mut w = Writer::gossip(out);
        w.map(7).str("Addr").opt_bytes(nil_if_empty(self.addr));
        w.str("Incarnation")
            .uint(self.incarnation)
            .str("Meta")
            .opt_bytes(self.meta);
        w.str("Name").str(self.name).str("Port").uint(self.port);
        w.str("State")
            .int(self.state.to_wire())
            .str("Vsn")
            .opt_bytes(nil_if_empty(self.versions));
    }
}

impl PushPullHeader {
    /// Reads the map after the type byte.
    ///
    /// # Errors
    /// If the bytes are not a valid header, or a count is negative or over its limit
    /// ([`limits::PUSH_PULL_NODES_MAX`], [`limits::STREAM_FRAME_BYTES_MAX`]).
    pub fn decode(body: &[u8]) -> Result<Self, DecodeError> {
        let mut header = Self::default();
        fields!(Reader::new(body), "push/pull header", |r, key| {
            "Nodes" => header.nodes = count(r, key, limits::PUSH_PULL_NODES_MAX)?,
            "UserStateLen" => header.user_state_len = count(r, key, limits::STREAM_FRAME_BYTES_MAX)?,
            "Join" => header.join = r.bool(key)?,
        })?;
        Ok(header)
    }

    /// Appends the map. The caller writes the type byte first.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let mut w = Writer::gossip(out);
        w.map(3)
            .str("Join")
            .bool(self.join)
            .str("Nodes")
            .uint(self.nodes as u64);
        w.str("UserStateLen").uint(self.user_state_len as u64);
    }
}

/// Reads a Go `int` that holds a count, and checks it against `limit`.
pub(crate) fn count(
    reader: &mut Reader<'_>,
    field: &'static str,
    limit: usize,
) -> Result<usize, DecodeError> {
    let found =
        u64::try_from(reader.i64(field)?).map_err(|_negative| DecodeError::OutOfRange { field })?;
    if found > limit as u64 {
        return Err(DecodeError::TooLarge {
            what: field,
            found,
            limit: limit as u64,
        });
    }
    Ok(found as usize)
}

/// Appends a user message for a packet: the type byte, followed by the raw payload.
pub fn encode_user(payload: &[u8], out: &mut Vec<u8>) {
    out.push(kind::USER);
    out.extend_from_slice(payload);
}

/// Parses an address from 4 or 16 raw bytes, or returns `None` for any other length. An IPv4-mapped
/// address stays [`IpAddr::V6`], so that [`ip_bytes`] returns the same bytes.
pub fn ip_from_bytes(bytes: &[u8]) -> Option<IpAddr> {
    match bytes.len() {
        4 => <[u8; 4]>::try_from(bytes).ok().map(IpAddr::from),
        16 => <[u8; 16]>::try_from(bytes).ok().map(IpAddr::from),
        _ => None,
    }
}

/// Returns the raw bytes of an address, and how many of them are used (4 or 16).
pub fn ip_bytes(ip: IpAddr) -> ([u8; 16], usize) {
    match ip {
        IpAddr::V4(v4) => {
            let mut all = [0; 16];
            all[..4].copy_from_slice(&v4.octets());
            (all, 4)
        }
        IpAddr::V6(v6) => (v6.octets(), 16),
    }
}
