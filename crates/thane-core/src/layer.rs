//! Layers: replicated state machines and other protocols that run on top of membership.
//!
//! A layer deals with members and messages, never with packets, sockets or clocks. The node calls
//! it for each of its messages and timers and for each membership change, passing a
//! [`LayerContext`] through which the layer can use the node. [`limits`] bounds the resources that
//! a layer can use.
//!
//! * [Gossip](LayerContext::spread) reaches every member that runs the same layer, much like user
//!   events. Other members never receive any of it.
//! * [Anti-entropy](Layer::exchange) delivers whatever gossip missed. Members exchange state
//!   continually, and a layer can take part in those exchanges.
//! * A layer is as deterministic as the node itself, because time and randomness come from the
//!   context. It can therefore be simulated, recorded and replayed.
//!
//! The `layer` example in this crate is a complete layer in which members vote on a color.
//!
//! ```
//! use std::net::SocketAddr;
//!
//! use thane_core::layer::{LayerContext, Heard, Layer};
//!
//! /// Counts the waves received from other members.
//! #[derive(Debug, Default)]
//! struct Waves(u32);
//!
//! impl Layer for Waves {
//!     fn number(&self) -> u8 {
//!         40
//!     }
//!
//!     fn on_message(&mut self, cx: &mut LayerContext<'_>, _from: SocketAddr, message: &[u8]) -> Heard {
//!         self.0 += 1;
//!         cx.tell(message);
//!         Heard::ForUsAlone
//!     }
//! }
//! ```

mod context;
#[cfg(feature = "layers")]
mod fleet;
#[cfg(feature = "layers")]
mod identities;
pub mod limits;
#[cfg(feature = "layers")]
mod own;
pub(crate) mod registry;
pub mod rows;
#[cfg(feature = "layers")]
mod slow_lines;

use std::any::Any;
use std::fmt;
use std::net::SocketAddr;
use std::ops::RangeInclusive;

use bytes::Bytes;

pub use self::context::{LayerContext, Refused};
use crate::api::event::Event;
use crate::api::member::Member;
use crate::api::output::StreamId;
use crate::cluster_log::{ClusterLog, VoterList};
use crate::trust::record::Record;

/// The layer numbers available to applications. Lower numbers are reserved for Thane.
pub const APPLICATIONS: RangeInclusive<u8> = 32..=63;

/// The result of handling a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Heard {
    /// A new message, which the node gossips to all members.
    News,
    /// A duplicate, which the node does not forward.
    Again,
    /// A message for this member only, which the node does not forward.
    ForUsAlone,
    /// A malformed message, which the node counts and logs with a rate limit, but does not forward.
    Malformed,
}

/// An event on a stream between the layers of two members.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Talk<'a> {
    /// A message from the peer, including the first message on a stream that the peer opened.
    Said(&'a Bytes),
    /// The stream was closed by the peer, by an error or by an idle timeout.
    Over,
    /// The peer is unreachable, and did not receive the first message.
    Unreached,
}

/// A state machine that runs on top of membership. Only [`Layer::number`] is required.
///
/// Every method runs while the node is handling an input, so it must not block or take long.
pub trait Layer: Any + fmt::Debug + Send + Sync {
    /// Returns the number that identifies the layer's messages. It must be in [`APPLICATIONS`], be
    /// the same on all members, and never change.
    fn number(&self) -> u8;

    /// Handles an incoming message. `from` is the member that sent this copy, which is not
    /// necessarily the author, so a gossiped message must name its own author. Duplicates are
    /// passed in too, since their number shows how far a message has spread.
    fn on_message(
        &mut self,
        _cx: &mut LayerContext<'_>,
        _from: SocketAddr,
        _message: &[u8],
    ) -> Heard {
        Heard::Malformed
    }

    /// Whether the node should call [`Layer::piggyback`]. While this is true, the node gossips in
    /// every interval.
    fn wants_piggyback(&self) -> bool {
        false
    }

    /// Lets the layer add a message to an outgoing packet that has `room` bytes left. The recipient
    /// runs the same layer.
    fn piggyback(
        &mut self,
        _cx: &mut LayerContext<'_>,
        _to: &Member,
        _room: usize,
    ) -> Option<Vec<u8>> {
        None
    }

    /// Runs anti-entropy with a member that has the same layer. The initiating side is called with
    /// `None`, and returns a digest of its state. After that, each side is called with the other
    /// side's message until one returns `None`.
    fn exchange(&mut self, _cx: &mut LayerContext<'_>, _heard: Option<&[u8]>) -> Option<Vec<u8>> {
        None
    }

    /// Handles a [timer](LayerContext::set_timer) that has fired.
    fn timer(&mut self, _cx: &mut LayerContext<'_>, _timer: u64) {}

    /// Handles an application command sent with [`crate::Node::command_layer`].
    ///
    /// # Errors
    /// Returns a user-facing message that explains what to do.
    fn command(&mut self, _cx: &mut LayerContext<'_>, _command: &[u8]) -> Result<Bytes, String> {
        Err("this layer does not accept commands".into())
    }

    /// Handles the result of [`LayerContext::keep`]. If the record was persisted, messages that
    /// depend on it can now be sent.
    fn on_persisted(
        &mut self,
        _cx: &mut LayerContext<'_>,
        _record: u64,
        _result: Result<(), String>,
    ) {
    }

    /// Handles a member that joined, changed, left, failed or was reaped.
    fn member_changed(&mut self, _cx: &mut LayerContext<'_>, _event: &Event) {}

    /// Handles an event on a stream to or from another member. See [`LayerContext::open`].
    fn on_stream(&mut self, _cx: &mut LayerContext<'_>, _stream: StreamId, _what: Talk<'_>) {}

    /// Called when a join has led to a member of another cell in the fleet.
    #[doc(hidden)]
    fn other_cell_met(&mut self, _cx: &mut LayerContext<'_>, _addr: SocketAddr) {}

    /// Called when the initial search for the cluster starts, makes progress or finishes, when a
    /// partition check has a result, and when the inherited failures change.
    #[doc(hidden)]
    fn search_changed(&mut self, _cx: &mut LayerContext<'_>) {}

    /// Called before the driver drops the node.
    #[doc(hidden)]
    fn stopping(&mut self, _cx: &mut LayerContext<'_>) {}

    /// Returns the names of the cluster's voters. Called only on the layer that carries calls to
    /// them.
    #[doc(hidden)]
    fn voters(&mut self, _cx: &mut LayerContext<'_>) -> Vec<String> {
        Vec::new()
    }

    /// Called when this node's [log](crate::cluster_log) has changed.
    #[doc(hidden)]
    fn log_changed(&mut self, _cx: &mut LayerContext<'_>) {}

    /// Called when the user events that belong on disk have changed.
    #[doc(hidden)]
    fn saved_events_changed(&mut self, _cx: &mut LayerContext<'_>) {}

    /// Returns the cluster's Raft log, if this layer knows it.
    #[doc(hidden)]
    fn raft_log(&self) -> Option<RaftLog> {
        None
    }

    /// Returns the list of a log's voters, if this layer has it.
    #[doc(hidden)]
    fn voter_list(&self, _log: &ClusterLog) -> Option<VoterList> {
        None
    }

    /// Returns the rank of the latest restore of another cluster's backup, if this layer tracks it.
    #[doc(hidden)]
    fn latest_restore(&self) -> Option<u32> {
        None
    }

    /// Returns whether applications have stored anything in this layer.
    #[doc(hidden)]
    fn has_user_data(&self) -> bool {
        false
    }

    /// Called when the node has switched from optional to required identities.
    #[doc(hidden)]
    fn identities_required(&mut self, _cx: &mut LayerContext<'_>) {}

    /// Handles operator records from a credential or a state exchange. Called only on the layer
    /// that stores such records.
    #[doc(hidden)]
    fn merge_operator_records(&mut self, _cx: &mut LayerContext<'_>, _records: &[Record]) {}
}

/// What tells one cluster's Raft log from another's.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RaftLog {
    /// Zero until the log has an identity. See [`RaftLog::id_of`].
    pub(crate) id: u64,
    pub(crate) voters: Vec<String>,
}

impl RaftLog {
    const ORIGIN_BITS: u32 = 48;

    /// The identity of a log that has this first signing key, and has been recovered this often.
    /// Each recovery raises it.
    pub fn id_of(seed: &[u8; 32], recoveries: u64) -> u64 {
        let hash = u64::from_be_bytes(thane_wire::crypto::sha256(seed));
        hash >> (u64::BITS - Self::ORIGIN_BITS) | recoveries << Self::ORIGIN_BITS
    }

    pub(crate) fn has_voter(&self, name: &str) -> bool {
        self.voters.iter().any(|voter| voter == name)
    }

    /// Whether both logs come from the same original, with or without recoveries.
    pub(crate) const fn have_same_origin(id: u64, other_id: u64) -> bool {
        (id ^ other_id).trailing_zeros() >= Self::ORIGIN_BITS
    }
}

thane_wire::wire::wire! {
    struct RaftLog { id, voters: thane_wire::wire::Most<VOTERS_MAX> }
}

/// Maximum number of voters in a cluster.
#[doc(hidden)]
pub const VOTERS_MAX: usize = 9;
