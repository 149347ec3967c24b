//! Requests: written by a client, read by an agent.

use std::collections::BTreeMap;

use super::Command;
use super::fields::read_i32;
use super::thane::ThaneRequest;
use crate::DecodeError;
use crate::msgpack::{Reader, Writer, fields};
use crate::wire::Wire;

/// The header of a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RequestHeader {
    /// The command.
    pub command: Command,
    /// Chosen by the client, and echoed in every response and record for the request. It can be any
    /// value, and may repeat.
    pub seq: u64,
}

/// The state before a connection's first request: a command without a name, which no agent
/// supports.
impl Default for RequestHeader {
    fn default() -> Self {
        Self {
            command: Command::Unknown(String::new()),
            seq: 0,
        }
    }
}

impl RequestHeader {
    /// Decodes the next header over the previous one: a missing field keeps its value, and a nil
    /// header resets both fields. No client relies on this deliberately, but it is how Serf treats
    /// a client that sends an unexpected body. (Serf: `ipc.go`, handleClient.)
    ///
    /// # Errors
    /// If the bytes are not a header. An agent then closes the connection without responding.
    pub fn read_over(&mut self, bytes: &[u8]) -> Result<(), DecodeError> {
        let mut reader = Reader::new(bytes);
        if reader.nil()? {
            *self = Self::default();
            return Ok(());
        }
        fields!(reader, "request header", |r, key| {
            "Command" => self.command = Command::from_name(r.str(key)?),
            "Seq" => self.seq = r.u64(key)?,
        })
    }

    /// Appends the header.
    pub fn encode(&self, out: &mut Vec<u8>) {
        Writer::rpc(out)
            .map(2)
            .str("Command")
            .str(self.command.name())
            .str("Seq")
            .uint(self.seq);
    }
}

/// A request: the command with its body.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Request {
    /// Agree on the version.
    Handshake {
        /// See [`super::VERSION`].
        version: i32,
    },
    /// Authenticate the client.
    Auth {
        /// The agent's `rpc_auth`.
        key: String,
    },
    /// Send a user event.
    Event {
        /// Its name.
        name: String,
        /// Its payload; nil and empty mean the same.
        payload: Option<Vec<u8>>,
        /// Whether receivers may keep only the newest event with this name.
        coalesce: bool,
    },
    /// Make a failed member leave.
    ForceLeave {
        /// The member's name.
        node: String,
        /// Whether to remove it from the member list immediately.
        prune: bool,
    },
    /// Join a cluster.
    Join {
        /// The addresses of existing members, in any form that the agent accepts.
        existing: Option<Vec<String>>,
        /// Whether to replay user events from before the join.
        replay: bool,
    },
    /// List all members.
    Members,
    /// List the members that match regular expressions.
    MembersFiltered {
        /// An expression for each tag.
        tags: Option<BTreeMap<String, String>>,
        /// Expression for the status; empty matches all.
        status: String,
        /// Expression for the name; empty matches all.
        name: String,
    },
    /// Stream future events.
    Stream {
        /// Comma-separated event filters. Empty means `*`.
        filter: String,
        /// Whether to send each event immediately, without coalescing. This key is Thane-only, and
        /// Serf agents ignore it.
        immediate: bool,
    },
    /// Stream the recent log lines, followed by new ones.
    Monitor {
        /// The minimum log level, case-insensitive.
        log_level: String,
    },
    /// End a stream or monitor.
    Stop {
        /// The sequence number of the request that started it.
        stop: u64,
    },
    /// Leave the cluster and stop the agent.
    Leave,
    /// Install a key on all members.
    InstallKey {
        /// The key, in base64.
        key: String,
    },
    /// Make an installed key the primary key on all members.
    UseKey {
        /// The key, in base64.
        key: String,
    },
    /// Remove a key from all members.
    RemoveKey {
        /// The key, in base64.
        key: String,
    },
    /// List the keys of all members.
    ListKeys,
    /// Change the agent's tags.
    Tags {
        /// Tags to set.
        tags: Option<BTreeMap<String, String>>,
        /// Tags to delete, unless they are in `tags` as well.
        delete: Option<Vec<String>>,
    },
    /// Start a query.
    Query(Query),
    /// Respond to a query.
    Respond {
        /// The query's ID, from the record that delivered it.
        id: u64,
        /// The response payload.
        payload: Option<Vec<u8>>,
    },
    /// Get the agent's statistics.
    Stats,
    /// Get a member's network coordinate.
    GetCoordinate {
        /// The member's name.
        node: String,
    },
    /// A Thane-only command.
    Thane(ThaneRequest),
    /// A command that this version does not know. Whether it has a body is unknown too.
    Unknown {
        /// Its name.
        command: String,
    },
}

/// A query to start.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Query {
    /// The names of the target members. If there are none, all members are targeted.
    pub filter_nodes: Option<Vec<String>>,
    /// An expression for each tag. A member's tag value must contain a match.
    pub filter_tags: Option<BTreeMap<String, String>>,
    /// Whether each member that receives the query acknowledges it.
    pub request_ack: bool,
    /// The number of other members through which each response is also relayed.
    pub relay_factor: u8,
    /// The timeout for responses, in nanoseconds. 0 lets the agent decide.
    pub timeout_ns: i64,
    /// Its name.
    pub name: String,
    /// Its payload.
    pub payload: Option<Vec<u8>>,
    /// Whether the query ends as soon as all targeted members have responded, instead of at the
    /// deadline. This key is Thane-only, and Serf agents ignore it.
    pub end_when_answered: bool,
}

impl Request {
    /// The command.
    pub fn command(&self) -> Command {
        match self {
            Self::Handshake { .. } => Command::Handshake,
            Self::Auth { .. } => Command::Auth,
            Self::Event { .. } => Command::Event,
            Self::ForceLeave { .. } => Command::ForceLeave,
            Self::Join { .. } => Command::Join,
            Self::Members => Command::Members,
            Self::MembersFiltered { .. } => Command::MembersFiltered,
            Self::Stream { .. } => Command::Stream,
            Self::Monitor { .. } => Command::Monitor,
            Self::Stop { .. } => Command::Stop,
            Self::Leave => Command::Leave,
            Self::InstallKey { .. } => Command::InstallKey,
            Self::UseKey { .. } => Command::UseKey,
            Self::RemoveKey { .. } => Command::RemoveKey,
            Self::ListKeys => Command::ListKeys,
            Self::Tags { .. } => Command::Tags,
            Self::Query(_) => Command::Query,
            Self::Respond { .. } => Command::Respond,
            Self::Stats => Command::Stats,
            Self::GetCoordinate { .. } => Command::GetCoordinate,
            Self::Unknown { command } => Command::Unknown(command.clone()),
            Self::Thane(request) => Command::from_name(request.name()),
        }
    }

    /// Appends the header and the body.
    pub fn encode(&self, seq: u64, out: &mut Vec<u8>) {
        RequestHeader {
            command: self.command(),
            seq,
        }
        .encode(out);
        let mut w = Writer::rpc(out);
        match self {
            Self::Members | Self::Leave | Self::ListKeys | Self::Stats | Self::Unknown { .. } => {}
            Self::Handshake { version } => _ = w.map(1).str("Version").int(i64::from(*version)),
            Self::Auth { key } => _ = w.map(1).str("AuthKey").str(key),
            Self::Event {
                name,
                payload,
                coalesce,
            } => {
                w.map(3)
                    .str("Coalesce")
                    .bool(*coalesce)
                    .str("Name")
                    .str(name);
                w.str("Payload").opt_bytes(payload.as_deref());
            }
            Self::ForceLeave { node, prune } => {
                _ = w.map(2).str("Node").str(node).str("Prune").bool(*prune);
            }
            Self::Join { existing, replay } => {
                existing.write(w.map(2).str("Existing"));
                w.str("Replay").bool(*replay);
            }
            Self::MembersFiltered { tags, status, name } => {
                tags.write(
                    w.map(3)
                        .str("Name")
                        .str(name)
                        .str("Status")
                        .str(status)
                        .str("Tags"),
                );
            }
            // Match Serf's encoding unless the Thane-only option is set.
            Self::Stream {
                filter,
                immediate: false,
            } => _ = w.map(1).str("Type").str(filter),
            Self::Stream {
                filter,
                immediate: true,
            } => {
                w.map(2).str("Immediate").bool(true).str("Type").str(filter);
            }
            Self::Monitor { log_level } => _ = w.map(1).str("LogLevel").str(log_level),
            Self::Stop { stop } => _ = w.map(1).str("Stop").uint(*stop),
            Self::InstallKey { key } | Self::UseKey { key } | Self::RemoveKey { key } => {
                w.map(1).str("Key").str(key);
            }
            Self::Tags { tags, delete } => {
                delete.write(w.map(2).str("DeleteTags"));
                tags.write(w.str("Tags"));
            }
            Self::Query(query) => query.write(&mut w),
            Self::Respond { id, payload } => {
                w.map(2)
                    .str("ID")
                    .uint(*id)
                    .str("Payload")
                    .opt_bytes(payload.as_deref());
            }
            Self::GetCoordinate { node } => _ = w.map(1).str("Node").str(node),
            Self::Thane(request) => request.write(&mut w),
        }
    }

    /// Decodes a request from its command and body. The body is one msgpack value, and is ignored
    /// for a command that has none ([`Command::has_body`]).
    ///
    /// Keys may appear in any order. Unknown keys are skipped, and missing keys have their zero
    /// value. A body may also be nil, or an array of its values.
    ///
    /// # Errors
    /// If the body is malformed. An agent then closes the connection without responding.
    pub fn decode(command: &Command, body: &[u8]) -> Result<Self, DecodeError> {
        let mut r = Reader::new(body);
        let r = &mut r;
        Ok(match command {
            Command::Members => Self::Members,
            Command::Leave => Self::Leave,
            Command::ListKeys => Self::ListKeys,
            Command::Stats => Self::Stats,
            Command::Handshake => Self::Handshake {
                version: r.only("handshake", "Version", read_i32)?,
            },
            Command::Auth => Self::Auth {
                key: read_text(r, "AuthKey")?,
            },
            Command::Event => read_event(r)?,
            Command::ForceLeave => read_force_leave(r)?,
            Command::Join => read_join(r)?,
            Command::MembersFiltered => read_members_filtered(r)?,
            Command::Stream => read_stream(r)?,
            Command::Monitor => Self::Monitor {
                log_level: read_text(r, "LogLevel")?,
            },
            Command::Stop => Self::Stop {
                stop: r.only("stop", "Stop", Reader::u64)?,
            },
            Command::InstallKey => Self::InstallKey {
                key: read_text(r, "Key")?,
            },
            Command::UseKey => Self::UseKey {
                key: read_text(r, "Key")?,
            },
            Command::RemoveKey => Self::RemoveKey {
                key: read_text(r, "Key")?,
            },
            Command::Tags => read_tags(r)?,
            Command::Query => Self::Query(Query::read(r)?),
            Command::Respond => read_respond(r)?,
            Command::GetCoordinate => Self::GetCoordinate {
                node: read_text(r, "Node")?,
            },
            thane => match ThaneRequest::decode(thane.name(), body)? {
                Some(request) => Self::Thane(request),
                None => Self::Unknown {
                    command: thane.name().to_owned(),
                },
            },
        })
    }
}

/// Reads a body with a single string field.
fn read_text(reader: &mut Reader<'_>, field: &'static str) -> Result<String, DecodeError> {
    reader.only("body", field, String::read)
}

fn read_stream(reader: &mut Reader<'_>) -> Result<Request, DecodeError> {
    let mut filter = String::new();
    let mut immediate = false;
    fields!(reader, "stream", |r, key| {
        "Type" => filter = Wire::read(r, key)?,
        "Immediate" => immediate = r.bool(key)?,
    })?;
    Ok(Request::Stream { filter, immediate })
}

fn read_event(reader: &mut Reader<'_>) -> Result<Request, DecodeError> {
    let mut name = String::new();
    let mut payload = None;
    let mut coalesce = false;
    fields!(reader, "event", |r, key| {
        "Name" => name = Wire::read(r, key)?,
        "Payload" => payload = Wire::read(r, key)?,
        "Coalesce" => coalesce = r.bool(key)?,
    })?;
    Ok(Request::Event {
        name,
        payload,
        coalesce,
    })
}

fn read_force_leave(reader: &mut Reader<'_>) -> Result<Request, DecodeError> {
    let mut node = String::new();
    let mut prune = false;
    fields!(reader, "force-leave", |r, key| {
        "Node" => node = Wire::read(r, key)?,
        "Prune" => prune = r.bool(key)?,
    })?;
    Ok(Request::ForceLeave { node, prune })
}

fn read_join(reader: &mut Reader<'_>) -> Result<Request, DecodeError> {
    let mut existing = None;
    let mut replay = false;
    fields!(reader, "join", |r, key| {
        "Existing" => existing = Wire::read(r, key)?,
        "Replay" => replay = r.bool(key)?,
    })?;
    Ok(Request::Join { existing, replay })
}

fn read_members_filtered(reader: &mut Reader<'_>) -> Result<Request, DecodeError> {
    let mut tags = None;
    let mut status = String::new();
    let mut name = String::new();
    fields!(reader, "members-filtered", |r, key| {
        "Tags" => tags = Wire::read(r, key)?,
        "Status" => status = Wire::read(r, key)?,
        "Name" => name = Wire::read(r, key)?,
    })?;
    Ok(Request::MembersFiltered { tags, status, name })
}

fn read_tags(reader: &mut Reader<'_>) -> Result<Request, DecodeError> {
    let mut tags = None;
    let mut delete = None;
    fields!(reader, "tags", |r, key| {
        "Tags" => tags = Wire::read(r, key)?,
        "DeleteTags" => delete = Wire::read(r, key)?,
    })?;
    Ok(Request::Tags { tags, delete })
}

fn read_respond(reader: &mut Reader<'_>) -> Result<Request, DecodeError> {
    let mut id = 0;
    let mut payload = None;
    fields!(reader, "respond", |r, key| {
        "ID" => id = r.u64(key)?,
        "Payload" => payload = Wire::read(r, key)?,
    })?;
    Ok(Request::Respond { id, payload })
}

impl Query {
    fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        // Thane's own field comes last, since a body may also be an array of its values, in Serf's
        // order.
        let mut query = Self::default();
        fields!(reader, "query", |r, key| {
            "FilterNodes" => query.filter_nodes = Wire::read(r, key)?,
            "FilterTags" => query.filter_tags = Wire::read(r, key)?,
            "RequestAck" => query.request_ack = r.bool(key)?,
            "RelayFactor" => query.relay_factor = r.u8(key)?,
            "Timeout" => query.timeout_ns = r.i64(key)?,
            "Name" => query.name = Wire::read(r, key)?,
            "Payload" => query.payload = Wire::read(r, key)?,
            "EndWhenAnswered" => query.end_when_answered = r.bool(key)?,
        })?;
        Ok(query)
    }

    fn write(&self, w: &mut Writer<'_>) {
        // Match Serf's encoding unless the Thane-only option is set.
        w.map(7 + usize::from(self.end_when_answered));
        if self.end_when_answered {
            w.str("EndWhenAnswered").bool(true);
        }
        self.filter_nodes.write(w.str("FilterNodes"));
        self.filter_tags.write(w.str("FilterTags"));
        w.str("Name")
            .str(&self.name)
            .str("Payload")
            .opt_bytes(self.payload.as_deref());
        w.str("RelayFactor")
            .uint(self.relay_factor)
            .str("RequestAck")
            .bool(self.request_ack);
        w.str("Timeout").int(self.timeout_ns);
    }
}
