//! Inputs as values, so that they can be recorded, sent, generated at random and replayed.
//!
//! [`Node::handle`] is the only entry point that a driver needs: there is one [`Input`] for each
//! method of [`Node`] that affects its decisions. A driver that uses nothing else can be recorded
//! completely, and a replay makes the same decisions. ([`Node::take_measurements`] has no input,
//! since measurements affect no decisions.)

#[cfg(feature = "layers")]
mod built_in;
mod dispatch;

use std::net::SocketAddr;

use bytes::Bytes;
use thane_wire::tags::Tags;

#[cfg(doc)]
use crate::Node;
use crate::api::identity::{Mode, PacketFault};
use crate::api::output::{CommandError, OpId, StreamId};
use crate::api::query::{KeyCommand, QueryId, QueryParams, QueryToken, RespondError};
use crate::cluster_log::LogCommand;
use crate::gossip::nonces::Entropy;
#[cfg(feature = "layers")]
use crate::layers::{
    calls,
    kv::command::{KvAnswer, KvCommand},
    services::command::{ServicesAnswer, ServicesCommand},
    topics::command::{TopicAnswer, TopicCommand},
};
use crate::node::{Prune, Replay, StreamFailure};
use crate::snapshot::Restored;
use crate::trust::credential::Identity;
use crate::trust::signature::PublicKey;

/// An external event or an application command. Each variant corresponds to the method it links to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Input {
    /// [`Node::handle_timeout`].
    Timeout,
    /// [`Node::handle_entropy`].
    Entropy(Entropy),
    /// [`Node::handle_packet`].
    Packet {
        /// The source address.
        from: SocketAddr,
        /// The whole payload.
        packet: Bytes,
    },
    /// [`Node::handle_send_failed`].
    SendFailed {
        /// The packet's destination.
        to: SocketAddr,
        /// The operating system's error message.
        error: String,
    },
    /// [`Node::handle_sends_held`].
    SendsHeld,
    /// [`Node::handle_sends_resumed`].
    SendsResumed,
    /// [`Node::handle_stopping`].
    Stopping,
    /// [`Node::visit_seeds`].
    VisitSeeds,
    /// [`Node::handle_address_changed`].
    AddressChanged {
        /// The address to advertise from now on.
        addr: SocketAddr,
    },
    /// [`Node::handle_stream_accepted`].
    StreamAccepted {
        /// The peer's address.
        from: SocketAddr,
    },
    /// [`Node::handle_stream_connected`].
    StreamConnected {
        /// The stream that connected.
        stream: StreamId,
    },
    /// [`Node::handle_stream_data`].
    StreamData {
        /// The stream that received data.
        stream: StreamId,
        /// The received bytes.
        bytes: Bytes,
    },
    /// [`Node::handle_stream_ended`].
    StreamEnded {
        /// The stream that ended.
        stream: StreamId,
    },
    /// [`Node::handle_stream_failed`].
    StreamFailed {
        /// The stream that failed.
        stream: StreamId,
        /// The reason for the failure.
        failure: StreamFailure,
    },
    /// [`Node::handle_keyring_persisted`].
    KeyringPersisted {
        /// The token of the request.
        token: u64,
        /// The result.
        result: Result<(), String>,
    },
    /// [`Node::handle_seeds_looked_up`].
    SeedsLookedUp {
        /// The addresses that the names resolve to.
        addrs: Vec<SocketAddr>,
    },
    /// [`Node::seeds_changed`].
    SeedsChanged {
        /// The number of seed names.
        count: usize,
    },
    /// [`Node::handle_kept`].
    Kept {
        /// The layer's number.
        layer: u8,
        /// The record's number.
        record: u64,
        /// The result.
        result: Result<(), String>,
    },
    /// [`Node::restore`].
    Restore(Restored),
    /// [`Node::join`].
    Join {
        /// The addresses to exchange state with.
        addrs: Vec<SocketAddr>,
        /// Whether to deliver user events from before the join.
        replay: Replay,
    },
    /// [`Node::leave`].
    Leave,
    /// [`Node::force_leave`].
    ForceLeave {
        /// The member's name.
        name: String,
        /// Whether to remove the member from the list immediately.
        prune: Prune,
    },
    /// [`Node::user_event`].
    UserEvent {
        /// The event's name.
        name: String,
        /// The event's payload.
        payload: Bytes,
        /// Whether receivers may coalesce the event with others of the same name.
        coalesce: bool,
    },
    /// [`Node::set_tags`].
    SetTags(Tags),
    /// [`Node::query`].
    Query {
        /// The query's name.
        name: String,
        /// The query's payload.
        payload: Bytes,
        /// The recipients and options.
        params: QueryParams,
    },
    /// [`Node::cancel_query`].
    CancelQuery(QueryId),
    /// [`Node::respond`].
    Respond {
        /// The query to respond to.
        query: QueryToken,
        /// The response.
        payload: Bytes,
    },
    /// [`Node::keys`].
    Keys {
        /// The keyring operation.
        command: KeyCommand,
        /// See [`QueryParams::relay_factor`].
        relay_factor: u8,
    },
    /// [`Node::command_layer`].
    Layer {
        /// The layer's number.
        layer: u8,
        /// The encoded command.
        command: Bytes,
    },
    /// [`Node::command_topics`].
    #[cfg(feature = "layers")]
    Topics(TopicCommand),
    /// [`Node::command_kv`].
    #[cfg(feature = "layers")]
    Kv(KvCommand),
    /// [`Node::command_services`].
    #[cfg(feature = "layers")]
    Services(ServicesCommand),
    /// [`Node::command_calls`].
    #[cfg(feature = "layers")]
    Call(calls::Command),
    /// [`Node::handle_identity`].
    Identity(IdentityInput),
    /// The application is about to join a cluster. The replicated layers are loading until that
    /// join has ended, as if the node had seeds.
    ExpectJoin {
        /// Maximum time to wait for the join, in milliseconds.
        timeout_ms: u64,
    },
    /// A long write is still moving, so the stream should not time out yet. A driver reports this
    /// up to five times a second.
    StreamProgress {
        /// The stream.
        stream: StreamId,
    },
    /// Limits the memory of the messages that all topics retain together. There is no limit by
    /// default.
    LimitTopicMemory {
        /// The limit.
        bytes: u64,
    },
    /// Changes what the node knows about its [log](crate::cluster_log).
    Log(LogCommand),
    /// Lets other members keep this many connections open for their calls, in addition to the 256
    /// that every node allows. A voter needs up to two for each member. If the number is lowered,
    /// the excess connections are closed after their next response.
    AllowCallers {
        /// The number of additional connections.
        connections: u32,
    },
    /// The node's first join will skip earlier user events. They are then skipped even if another
    /// member starts the first state exchange. A join with [`Replay::Old`](crate::Replay::Old) cancels this.
    SkipEarlierEvents,
    /// Restores which user events the previous run has received. It follows [`Input::Restore`].
    RestoreEventLedger {
        /// The result of [`SnapshotLog::ledger_text`](crate::snapshot::SnapshotLog::ledger_text).
        text: String,
    },
}

/// A command or an event that concerns [member identities](crate::identity).
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum IdentityInput {
    /// Turns identities on, and returns [`Answer::Identity`]. Send it after restoring the
    /// [operator records](crate::operator), and before [`Input::Restore`] and all traffic.
    Start {
        /// This member's identity. A recording includes its private key.
        identity: Identity,
        /// [`Mode::Optional`] or [`Mode::Required`].
        mode: Mode,
    },
    /// Switches between [`Mode::Optional`] and [`Mode::Required`], and returns
    /// [`Answer::Identity`].
    SetMode(Mode),
    /// A peer has completed a TLS handshake and sent its hello. Returns [`Answer::Stream`], like
    /// [`Input::StreamAccepted`]. The node responds by writing its own hello or a refusal to that
    /// stream.
    Accepted {
        /// The peer's address.
        from: SocketAddr,
        /// The key that TLS has proven.
        key: PublicKey,
        /// The hello, without its length.
        hello: Bytes,
    },
    /// The peer of an [`Output::DialSecure`](crate::Output::DialSecure) has sent its hello.
    Connected {
        /// The stream.
        stream: StreamId,
        /// The key that TLS has proven.
        key: PublicKey,
        /// The hello, without its length.
        hello: Bytes,
    },
    /// The peer of an [`Output::DialSecure`](crate::Output::DialSecure) accepted the connection,
    /// but sent something other than TLS or nothing at all. As with a failed stream, no
    /// [`Output::Close`](crate::Output::Close) follows.
    NotTls {
        /// The stream.
        stream: StreamId,
    },
    /// An inbound handshake broke off before the hello.
    HandshakeFailed {
        /// The peer's address.
        from: SocketAddr,
        /// A description of the problem.
        error: String,
    },
    /// A datagram has passed authentication, and is not a replay.
    Packet {
        /// The source address.
        from: SocketAddr,
        /// The keys that decrypted it.
        keys: StreamId,
        /// The plaintext.
        packet: Bytes,
    },
    /// A datagram could not be used.
    BadPacket {
        /// The source address.
        from: SocketAddr,
        /// The reason.
        fault: PacketFault,
    },
}

/// The return value of the method behind an [`Input`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    /// The method returns nothing.
    Nothing,
    /// The result of [`Input::StreamAccepted`].
    Stream(Option<StreamId>),
    /// The result of starting a command that completes asynchronously.
    Op(Result<OpId, CommandError>),
    /// The result of [`Input::UserEvent`]: the event's Lamport time.
    UserEvent(Result<u64, CommandError>),
    /// The result of [`Input::Query`].
    Query(Result<QueryId, CommandError>),
    /// The result of [`Input::Respond`].
    Respond(Result<(), RespondError>),
    /// The result of [`Input::Layer`].
    Layer(Result<Bytes, CommandError>),
    /// The result of [`Input::Topics`].
    #[cfg(feature = "layers")]
    Topics(Result<TopicAnswer, CommandError>),
    /// The result of [`Input::Kv`].
    #[cfg(feature = "layers")]
    Kv(Result<KvAnswer, CommandError>),
    /// The result of [`Input::Services`].
    #[cfg(feature = "layers")]
    Services(Result<ServicesAnswer, CommandError>),
    /// The result of [`Input::Call`].
    #[cfg(feature = "layers")]
    Call(Result<(), CommandError>),
    /// The result of [`IdentityInput::Start`] and [`IdentityInput::SetMode`].
    Identity(Result<(), thane_wire::Error>),
}

impl Input {
    /// Returns the layer number and encoded bytes of a layer command, as used by recordings and
    /// [`Node::command_layer`].
    pub fn layer_command(&self) -> Option<(u8, Bytes)> {
        match self {
            Self::Layer { layer, command } => Some((*layer, command.clone())),
            #[cfg(feature = "layers")]
            _ => self.built_in_command(),
            #[cfg(not(feature = "layers"))]
            _ => None,
        }
    }
}
