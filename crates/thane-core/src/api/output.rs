//! Outputs: the core's requests to its driver, and messages to the application.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use thane_wire::secure::Refusal;
use thane_wire::{ErrorCode, ErrorKind, Keyring};
use thiserror::Error;

use crate::api::delegate::Veto;
use crate::api::event::Event;
use crate::api::notice::Notice;
use crate::api::query::{KeyReport, QueryId, QueryReply};

/// Identifies an inbound or outbound stream. A node never reuses an ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StreamId(pub u64);

/// Identifies an asynchronous command, whose completion is reported as [`Output::Done`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct OpId(pub u64);

/// A task for the driver. Call [`crate::Node::poll_output`] until it returns `None`, and handle the
/// tasks in order.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub enum Output {
    /// Send one UDP packet.
    Send {
        /// The destination.
        to: SocketAddr,
        /// The whole payload.
        packet: Vec<u8>,
    },
    /// Open a TCP stream, then call [`crate::Node::handle_stream_connected`] or
    /// [`crate::Node::handle_stream_failed`].
    Dial {
        /// The ID that the core assigned to the stream.
        stream: StreamId,
        /// The destination.
        to: SocketAddr,
        /// The connection timeout. The core also enforces it, by emitting [`Output::Close`].
        timeout: Duration,
    },
    /// Write to a stream, after any earlier writes.
    Write {
        /// The stream to write to.
        stream: StreamId,
        /// The record to write.
        bytes: Bytes,
    },
    /// Flush pending writes, close the stream and forget its ID. The core needs no further reports
    /// about it.
    Close {
        /// The stream to close.
        stream: StreamId,
    },
    /// Deliver an event to the application.
    Event(Event),
    /// A command has completed.
    Done {
        /// The command's ID.
        op: OpId,
        /// The command's result.
        outcome: Outcome,
    },
    /// A reply to a query that this node sent.
    Reply {
        /// The query's ID.
        query: QueryId,
        /// The reply.
        reply: QueryReply,
    },
    /// Write the keyring to its file, then call [`crate::Node::handle_keyring_persisted`]. Emitted
    /// only if [`crate::Config::persist_keyring`] is set.
    PersistKeyring {
        /// The token to pass back with the result.
        token: u64,
        /// The keys, with the primary key first.
        keyring: Keyring,
    },
    /// Resolve the seed names again, then call [`crate::Node::handle_seeds_looked_up`]. Emitted
    /// only after [`crate::Node::seeds_changed`].
    LookUpSeeds,
    /// Write a layer's record to durable storage, then call [`crate::Node::handle_kept`]. Each
    /// layer's records are ordered.
    Keep {
        /// The layer's number.
        layer: u8,
        /// The record's number, to pass back with the result.
        record: u64,
        /// The record's contents.
        bytes: Bytes,
    },
    /// A message from a layer to the application.
    Told {
        /// The layer's number.
        layer: u8,
        /// The message, in the layer's own encoding.
        what: Bytes,
    },
    /// Log and count something that an operator may want to know.
    Notice(Notice),
    /// Shut the node down, because it has lost the vote on its name.
    Stop(StopReason),
    /// Open a TCP stream, run TLS as the client, write `hello`, and read the peer's hello. Then
    /// report [`IdentityInput::Connected`](crate::identity::IdentityInput::Connected),
    /// [`IdentityInput::NotTls`](crate::identity::IdentityInput::NotTls) or a failed stream.
    DialSecure {
        /// The ID that the core assigned to the stream.
        stream: StreamId,
        /// The destination.
        to: SocketAddr,
        /// The timeout for all of these steps. The core also enforces it, by emitting
        /// [`Output::Close`].
        timeout: Duration,
        /// This node's hello, including its length.
        hello: Bytes,
    },
    /// Keep the datagram keys of the handshake that was just reported, even after its stream
    /// closes. The keys of all other handshakes are not needed.
    KeepKeys {
        /// The stream, whose ID now also identifies the keys.
        stream: StreamId,
    },
    /// Forget datagram keys.
    DropKeys {
        /// The keys.
        keys: StreamId,
    },
    /// Encrypt one UDP packet with datagram keys, and send it.
    SendSecure {
        /// The destination.
        to: SocketAddr,
        /// The keys.
        keys: StreamId,
        /// The plaintext.
        packet: Vec<u8>,
    },
}

/// The reason a node must stop.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum StopReason {
    /// The cluster voted that this node's name belongs to a different node.
    #[error("minority in name conflict resolution, quitting [{matching} / {responses}]")]
    NameConflict {
        /// The number of members that voted for this node's address.
        matching: usize,
        /// The number of members that voted.
        responses: usize,
    },
}

/// The result of a completed command.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub enum Outcome {
    /// The result of [`crate::Node::join`].
    Join {
        /// The number of addresses with which state was exchanged.
        contacted: usize,
        /// The addresses that failed, each with the reason.
        failed: Vec<JoinFailure>,
    },
    /// The result of [`crate::Node::leave`], which always succeeds. A broadcast that timed out is
    /// logged as a warning.
    Leave,
    /// The result of [`crate::Node::force_leave`].
    ForceLeave(Result<(), BroadcastTimeout>),
    /// The result of [`crate::Node::set_tags`].
    SetTags(Result<(), BroadcastTimeout>),
    /// The result of [`crate::Node::keys`].
    Keys(KeyReport),
}

/// A message was not transmitted enough times within the broadcast timeout. It still takes effect
/// on this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("the message was not gossiped to enough members within {0:?}")]
pub struct BroadcastTimeout(pub Duration);

/// An address with which [`crate::Node::join`] could not exchange state.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("Failed to join {addr}: {error}")]
pub struct JoinFailure {
    /// The address that was tried.
    pub addr: SocketAddr,
    /// The reason for the failure.
    pub error: ExchangeError,
}

/// The reason a state exchange or other stream failed.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum ExchangeError {
    /// The operating system could not connect.
    #[error("dial tcp {addr}: {error}")]
    Dial {
        /// The destination.
        addr: SocketAddr,
        /// The operating system's error message.
        error: String,
    },
    /// The stream made no progress for too long.
    #[error("no response within {0:?}")]
    TimedOut(Duration),
    /// The connection broke.
    #[error("the connection broke: {0}")]
    Broken(String),
    /// The peer rejected the exchange with this message.
    #[error("remote error: {0}")]
    Remote(String),
    /// The peer sent something unusable.
    #[error("{0}")]
    Stream(#[from] thane_wire::stream::StreamError),
    /// The peer responded with an unexpected kind of message.
    #[error("the peer responded with an unexpected message")]
    Unexpected,
    /// A member responds at the address, but not under the expected name. No state was exchanged,
    /// since that member may belong to a different cluster.
    #[error("the node at this address is not {name}")]
    Stranger {
        /// The expected name.
        name: Arc<str>,
    },
    /// The two clusters have incompatible protocol versions.
    #[error("member {name} uses protocol versions that are incompatible with the cluster")]
    Versions {
        /// The incompatible member.
        name: Arc<str>,
    },
    /// This node's delegate rejected the peer's members ([`crate::Delegate::admit_merge`]). A
    /// rejection by the peer's delegate is reported as [`ExchangeError::Remote`].
    #[error("{0}")]
    Vetoed(#[from] Veto),
    /// The peer is a seed that must resolve its own seeds before the two clusters can be compared.
    #[error("it is still resolving its own seeds")]
    Resolving,
    /// The node is leaving or stopping.
    #[error("this node is leaving")]
    Leaving,
    /// The peer refused this node's identity.
    #[error("it refused this node's identity: {0}")]
    Refused(Refusal),
    /// This node refused the peer's identity.
    #[error("its identity is not valid: {0}")]
    Untrusted(Refusal),
}

/// Matches `Display`, because a `main` that returns this error prints it with `Debug`.
impl fmt::Debug for CommandError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

/// The reason a command failed. The command had no effect, unless the error is [in
/// doubt](ErrorKind::InDoubt).
#[derive(Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum CommandError {
    /// The node cannot join after a leave.
    #[error("Serf can't Join after Leave or Shutdown")]
    JoinAfterLeave,
    /// A leave is already in progress.
    #[error("Leave already in progress")]
    LeaveInProgress,
    /// The node has stopped.
    #[error("the node has shut down")]
    Stopped,
    /// The event's name and payload exceed the configured limit.
    #[error("user event exceeds configured limit of {limit} bytes before encoding")]
    UserEventTooLarge {
        /// The limit in bytes.
        limit: usize,
    },
    /// The encoded event exceeds the configured limit.
    #[error("encoded user event exceeds configured limit of {limit} bytes after encoding")]
    EncodedUserEventTooLarge {
        /// The limit in bytes.
        limit: usize,
    },
    /// The message is too large to ever fit in a packet.
    #[error(
        "the encoded message has {size} bytes, but a packet holds only {room}; shorten it or raise \
         udp_buffer_size"
    )]
    NeverFits {
        /// The encoded size in bytes.
        size: usize,
        /// The available space in bytes.
        room: usize,
    },
    /// The configured protocol version does not support queries.
    #[error("Feature not supported")]
    NotSupported,
    /// The encoded query exceeds the configured limit.
    #[error("query exceeds limit of {limit} bytes")]
    QueryTooLarge {
        /// The limit in bytes.
        limit: usize,
    },
    /// This node has too many queries in progress.
    #[error("{limit} queries are already in progress; wait for some of them to finish")]
    TooManyQueries {
        /// The limit.
        limit: usize,
    },
    /// User events or queries are being sent faster than the cluster can absorb them: either too
    /// many are queued on this node, or the cluster as a whole has sent too many in a short time.
    /// Members would forget the earliest messages before those messages had reached every member.
    #[error(
        "{what} are being sent faster than the cluster can absorb them, so this one was not sent; \
         try again, and send them more slowly"
    )]
    NotYet {
        /// `user events` or `queries`.
        what: &'static str,
        /// How long to wait before retrying.
        retry_after: Duration,
    },
    /// An application's layer rejected the command with this message.
    #[error("{0}")]
    Layer(String),
    /// A built-in layer rejected the command.
    #[error(transparent)]
    Typed(thane_wire::Error),
    /// The command is for a layer that this node does not run.
    #[error("{}", missing_layer(*number))]
    NoLayer {
        /// The requested layer number.
        number: u8,
    },
    /// The encoded tags exceed 512 bytes.
    #[error("Encoded length of tags exceeds limit of 512 bytes")]
    TagsTooLarge,
    /// This node reaches no other member, and holds as many user events for them as it can.
    #[error(
        "this member is cut off and already holds {limit} user events for the others, so this one \
         was not sent; restore the connection, or force-leave the members that are permanently gone"
    )]
    CutOff {
        /// The limit.
        limit: usize,
    },
}

/// Applications know the built-in layers by the settings that enable them, not by their numbers on
/// the wire.
fn missing_layer(number: u8) -> String {
    let (feature, method) = match number {
        16 => ("topics", "topics"),
        17 => ("calls", "calls"),
        18 => ("the store", "kv"),
        19 | 22 => ("services", "services"),
        20 | 21 => ("a cell", "cell"),
        _ => return format!("this node does not run layer {number}"),
    };
    format!("this node runs without {feature}; start it with Builder::{method}")
}

impl CommandError {
    /// The class of the failure. [`CommandError::Layer`] is unclassified, and therefore
    /// [`ErrorKind::Internal`].
    pub fn kind(&self) -> ErrorKind {
        thane_wire::Error::from(self.clone()).kind()
    }
}

impl From<CommandError> for thane_wire::Error {
    fn from(error: CommandError) -> Self {
        let message = error.to_string();
        match error {
            CommandError::Typed(error) => error,
            CommandError::JoinAfterLeave => Self::coded(ErrorCode::JoinAfterLeave, message),
            CommandError::LeaveInProgress => Self::conflict(message),
            CommandError::Stopped => Self::coded(ErrorCode::Stopped, message),
            CommandError::UserEventTooLarge { .. }
            | CommandError::EncodedUserEventTooLarge { .. } => {
                Self::coded(ErrorCode::EventTooLarge, message)
            }
            CommandError::QueryTooLarge { .. } => Self::coded(ErrorCode::QueryTooLarge, message),
            CommandError::TagsTooLarge => Self::coded(ErrorCode::TagsTooLarge, message),
            CommandError::NeverFits { .. } => Self::invalid(message),
            CommandError::NotSupported | CommandError::NoLayer { .. } => Self::disabled(message),
            CommandError::TooManyQueries { .. }
            | CommandError::NotYet { .. }
            | CommandError::CutOff { .. } => Self::overloaded(message),
            CommandError::Layer(_) => Self::internal(message),
        }
    }
}
