//! Reading message bodies. The keys of each struct are in Go's declaration order, which is the
//! order of the values when a struct arrives as an array.

use std::net::SocketAddr;

use super::{
    EVENTS_MAX, Join, KeyRequest, KeyResponse, LIST_ENTRIES_MAX, Leave, MemberRecord,
    PushPullState, Query, QueryResponse, Relay, UserEvent, UserEvents, check_count, list,
};
use crate::DecodeError;
use crate::gossip::ip_from_bytes;
use crate::msgpack::{Reader, fields};

impl<'a> Leave<'a> {
    pub(super) fn read(reader: &mut Reader<'a>) -> Result<Self, DecodeError> {
        let mut message = Self {
            ltime: 0,
            node: "",
            prune: false,
        };
        fields!(reader, "leave", |r, key| {
            "LTime" => message.ltime = r.u64(key)?,
            "Node" => message.node = r.str(key)?,
            "Prune" => message.prune = r.bool(key)?,
        })?;
        Ok(message)
    }
}

impl<'a> Join<'a> {
    pub(super) fn read(reader: &mut Reader<'a>) -> Result<Self, DecodeError> {
        let mut message = Self { ltime: 0, node: "" };
        fields!(reader, "join", |r, key| {
            "LTime" => message.ltime = r.u64(key)?,
            "Node" => message.node = r.str(key)?,
        })?;
        Ok(message)
    }
}

impl<'a> PushPullState<'a> {
    pub(super) fn read(reader: &mut Reader<'a>) -> Result<Self, DecodeError> {
        let mut state = Self::default();
        fields!(reader, "push/pull state", |r, key| {
            "LTime" => state.ltime = r.u64(key)?,
            "StatusLTimes" => state.status_ltimes = read_status_ltimes(r)?,
            "LeftMembers" => state.left_members = read_left_members(r)?,
            "EventLTime" => state.event_ltime = r.u64(key)?,
            "Events" => state.events = read_event_slots(r)?,
            "QueryLTime" => state.query_ltime = r.u64(key)?,
        })?;
        Ok(state)
    }
}

/// A name that is not UTF-8 drops only its own entry, not the whole exchange.
fn read_status_ltimes<'a>(reader: &mut Reader<'a>) -> Result<Vec<(&'a str, u64)>, DecodeError> {
    let count = reader.map("StatusLTimes")?.unwrap_or(0);
    check_count("StatusLTimes", count, LIST_ENTRIES_MAX)?;
    let mut times = Vec::with_capacity(count);
    for _entry in 0..count {
        let name = std::str::from_utf8(reader.text("StatusLTimes")?);
        let ltime = reader.u64("StatusLTimes")?;
        if let Ok(name) = name {
            times.push((name, ltime));
        }
    }
    Ok(times)
}

fn read_left_members<'a>(reader: &mut Reader<'a>) -> Result<Option<Vec<&'a str>>, DecodeError> {
    let names = list(reader, "LeftMembers", LIST_ENTRIES_MAX, |r| {
        r.text("LeftMembers")
    })?;
    Ok(names.map(|names| {
        names
            .into_iter()
            .filter_map(|name| std::str::from_utf8(name).ok())
            .collect()
    }))
}

fn read_event_slots<'a>(
    reader: &mut Reader<'a>,
) -> Result<Option<Vec<Option<UserEvents<'a>>>>, DecodeError> {
    // Limit the total number of slots and events: each takes one byte on the wire, but about 40 in
    // memory.
    let mut events_left = EVENTS_MAX;
    list(reader, "Events", EVENTS_MAX, |r| {
        if r.nil()? {
            return Ok(None);
        }
        let mut slot = UserEvents::default();
        fields!(r, "user events", |r, key| {
            "LTime" => slot.ltime = r.u64(key)?,
            "Events" => slot.events = read_events(r, &mut events_left)?,
        })?;
        Ok(Some(slot))
    })
}

type NameAndPayload<'a> = (&'a str, Option<&'a [u8]>);

fn read_events<'a>(
    reader: &mut Reader<'a>,
    events_left: &mut usize,
) -> Result<Vec<NameAndPayload<'a>>, DecodeError> {
    let count = reader.array("Events")?.unwrap_or(0);
    check_count("Events", count, *events_left)?;
    *events_left -= count;
    let mut events = Vec::with_capacity(count);
    for _event in 0..count {
        let mut name = &[][..];
        let mut payload = None;
        fields!(reader, "user event", |r, key| {
            "Name" => name = r.text(key)?,
            "Payload" => payload = r.bytes(key)?,
        })?;
        if let Ok(name) = std::str::from_utf8(name) {
            events.push((name, payload));
        }
    }
    Ok(events)
}

impl<'a> UserEvent<'a> {
    pub(super) fn read(reader: &mut Reader<'a>) -> Result<Self, DecodeError> {
        let mut message = Self {
            ltime: 0,
            name: "",
            payload: None,
            coalesce: false,
        };
        fields!(reader, "user event", |r, key| {
            "LTime" => message.ltime = r.u64(key)?,
            "Name" => message.name = r.str(key)?,
            "Payload" => message.payload = r.bytes(key)?,
            "CC" => message.coalesce = r.bool(key)?,
        })?;
        Ok(message)
    }
}

impl<'a> Query<'a> {
    pub(super) fn read(reader: &mut Reader<'a>) -> Result<Self, DecodeError> {
        let mut message = Self {
            ltime: 0,
            id: 0,
            addr: &[],
            port: 0,
            source_node: "",
            filters: None,
            flags: 0,
            relay_factor: 0,
            timeout_ns: 0,
            name: "",
            payload: None,
        };
        fields!(reader, "query", |r, key| {
            "LTime" => message.ltime = r.u64(key)?,
            "ID" => message.id = r.u32(key)?,
            "Addr" => message.addr = r.bytes(key)?.unwrap_or_default(),
            "Port" => message.port = r.u16(key)?,
            "SourceNode" => message.source_node = r.str(key)?,
            "Filters" => message.filters = list(r, key, LIST_ENTRIES_MAX, read_filter)?,
            "Flags" => message.flags = r.u32(key)?,
            "RelayFactor" => message.relay_factor = r.u8(key)?,
            "Timeout" => message.timeout_ns = read_duration_ns(r)?,
            "Name" => message.name = r.str(key)?,
            "Payload" => message.payload = r.bytes(key)?,
        })?;
        Ok(message)
    }
}

fn read_filter<'a>(reader: &mut Reader<'a>) -> Result<&'a [u8], DecodeError> {
    Ok(reader.bytes("Filters")?.unwrap_or_default())
}

/// Go accepts an unsigned number over 2^63 as a duration and lets it wrap, which yields a negative,
/// already expired timeout.
fn read_duration_ns(reader: &mut Reader<'_>) -> Result<i64, DecodeError> {
    let unread = *reader;
    match reader.i64("Timeout") {
        Err(DecodeError::OutOfRange { .. }) => {
            *reader = unread;
            Ok(reader.u64("Timeout")? as i64)
        }
        other => other,
    }
}

impl<'a> QueryResponse<'a> {
    pub(super) fn read(reader: &mut Reader<'a>) -> Result<Self, DecodeError> {
        let mut message = Self {
            ltime: 0,
            id: 0,
            from: "",
            flags: 0,
            payload: None,
        };
        fields!(reader, "query response", |r, key| {
            "LTime" => message.ltime = r.u64(key)?,
            "ID" => message.id = r.u32(key)?,
            "From" => message.from = r.str(key)?,
            "Flags" => message.flags = r.u32(key)?,
            "Payload" => message.payload = r.bytes(key)?,
        })?;
        Ok(message)
    }
}

impl<'a> MemberRecord<'a> {
    pub(super) fn read(reader: &mut Reader<'a>) -> Result<Self, DecodeError> {
        let mut member = Self {
            name: "",
            addr: &[],
            port: 0,
            tags: None,
            status: 0,
            versions: [0; 6],
        };
        fields!(reader, "member", |r, key| {
            "Name" => member.name = r.str(key)?,
            "Addr" => member.addr = r.bytes(key)?.unwrap_or_default(),
            "Port" => member.port = r.u16(key)?,
            "Tags" => member.tags = read_tags(r)?,
            "Status" => member.status = r.i64(key)?,
            "ProtocolMin" => member.versions[0] = r.u8("protocol version")?,
            "ProtocolMax" => member.versions[1] = r.u8("protocol version")?,
            "ProtocolCur" => member.versions[2] = r.u8("protocol version")?,
            "DelegateMin" => member.versions[3] = r.u8("protocol version")?,
            "DelegateMax" => member.versions[4] = r.u8("protocol version")?,
            "DelegateCur" => member.versions[5] = r.u8("protocol version")?,
        })?;
        Ok(member)
    }
}

fn read_tags<'a>(reader: &mut Reader<'a>) -> Result<Option<Vec<(&'a str, &'a str)>>, DecodeError> {
    let Some(count) = reader.map("Tags")? else {
        return Ok(None);
    };
    check_count("Tags", count, LIST_ENTRIES_MAX)?;
    let entries = (0..count).map(|_entry| Ok((reader.str("Tags")?, reader.str("Tags")?)));
    entries.collect::<Result<Vec<_>, _>>().map(Some)
}

impl<'a> KeyRequest<'a> {
    pub(super) fn read(reader: &mut Reader<'a>) -> Result<Self, DecodeError> {
        Ok(Self {
            key: reader
                .only("key request", "Key", Reader::bytes)?
                .unwrap_or_default(),
        })
    }
}

impl<'a> KeyResponse<'a> {
    pub(super) fn read(reader: &mut Reader<'a>) -> Result<Self, DecodeError> {
        let mut message = Self::default();
        fields!(reader, "key response", |r, key| {
            "Result" => message.result = r.bool(key)?,
            "Message" => message.message = r.str(key)?,
            "Keys" => message.keys = list(r, key, LIST_ENTRIES_MAX, |r| r.str(key))?,
            "PrimaryKey" => message.primary_key = r.str(key)?,
        })?;
        Ok(message)
    }
}

impl<'a> Relay<'a> {
    /// Reads the header. Everything after it is the inner message.
    pub(super) fn read(reader: &mut Reader<'a>) -> Result<Self, DecodeError> {
        let mut dest = None;
        let mut dest_name = "";
        fields!(reader, "relay header", |r, key| {
            "DestAddr" => dest = read_dest(r)?,
            "DestName" => dest_name = r.str(key)?,
        })?;
        Ok(Self {
            dest,
            dest_name,
            inner: reader.rest(),
        })
    }
}

/// An unusable address is not an error: the message is well-formed, so the receiver decides what to
/// do.
fn read_dest(reader: &mut Reader<'_>) -> Result<Option<SocketAddr>, DecodeError> {
    let mut ip = None;
    let mut port = 0;
    fields!(reader, "DestAddr", |r, key| {
        "IP" => ip = r.bytes_cow(key)?,
        "Port" => port = r.i64(key)?,
        "Zone" => _ = r.text(key)?,
    })?;
    // Go stores IPv4 addresses in either length, but an IPv4 socket can send only to the 4-byte
    // form.
    let ip = ip_from_bytes(&ip.unwrap_or_default()).map(|ip| ip.to_canonical());
    Ok(ip.zip(u16::try_from(port).ok()).map(SocketAddr::from))
}
