//! Layers: replicated state machines and other protocols that ride on membership.
//!
//! A layer knows members and messages, never packets, sockets or clocks. The node calls it for each of its messages, timers and member changes, and passes a
//! [`LayerContext`] with all that the layer may ask of the node. [`limits`] bounds what a layer costs.
//!
//! * [Gossip](LayerContext::spread) reaches every member that has the same layer, as user events do. The other members never see a byte of it.
//! * [Anti-entropy](Layer::exchange) brings the rest: members exchange state all the time, and a layer takes part in that.
//! * A layer is as deterministic as the node itself, because time and randomness come from the context. So it can be simulated, recorded and replayed.
//!
//! The example `layer` in this crate is a whole one: members vote on a colour.
//!
//! ```
//! use std::net::SocketAddr;
//!
//! use thane_core::layer::{LayerContext, Heard, Layer};
//!
//! /// Counts how often somebody waved.
//! #[derive(Debug, Default)]
//! struct Waves(u32);
//!
//! impl Layer for Waves {
//!     fn number(&self) -> u8 {
//!         40
//!     }
//!
//!     fn hear(&mut self, cx: &mut LayerContext<'_>, _from: SocketAddr, message: &[u8]) -> Heard {
//!         self.0 += 1;
//!         cx.tell(message);
//!         Heard::ForUsAlone
//!     }
//! }
//! ```

mod context;
mod fleet;
pub mod limits;
mod own;
pub(crate) mod registry;
pub mod rows;

use std::any::Any;
use std::fmt;
use std::net::SocketAddr;
use std::ops::RangeInclusive;

use bytes::Bytes;

pub use self::context::{LayerContext, Refused};
use crate::event::Event;
use crate::member::Member;
use crate::output::StreamId;

/// The former name of [`LayerContext`].
#[deprecated(note = "renamed to `LayerContext`")]
pub type Door<'a> = LayerContext<'a>;

/// The numbers of applications' layers. Lower ones are Thane's own.
pub const APPLICATIONS: RangeInclusive<u8> = 32..=63;

/// The result of handling a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Heard {
    /// News: the node gossips it on to all members.
    News,
    /// A duplicate. The node does not pass it on.
    Again,
    /// For this member alone. The node does not pass it on.
    ForUsAlone,
    /// Malformed: counted, logged now and then, and not passed on.
    Malformed,
}

/// An event of a stream between the layers of two members.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Talk<'a> {
    /// A message of the other member. The first one of a stream that it opened comes in the same way.
    Said(&'a Bytes),
    /// The stream is closed: by the other side, by an error, or after a time without messages.
    Over,
    /// The other member cannot be reached, and has not received the first message.
    Unreached,
}

/// A state machine that rides on membership. Only [`Layer::number`] is required.
///
/// Every method runs within one input of the node, so none may block or take long.
pub trait Layer: Any + fmt::Debug + Send + Sync {
    /// Identifies the layer's messages: one of [`APPLICATIONS`], the same on all members, for ever.
    fn number(&self) -> u8;

    /// A message has arrived. `from` is the member that sent this copy, not necessarily its author, so gossip must name its author itself.
    /// Duplicates arrive too: their number shows how far a message has spread.
    fn hear(&mut self, _cx: &mut LayerContext<'_>, _from: SocketAddr, _message: &[u8]) -> Heard {
        Heard::Malformed
    }

    /// Whether the node should call [`Layer::say`]. While this is true, the node gossips in every interval.
    fn has_something_to_say(&self) -> bool {
        false
    }

    /// A packet goes to this member, which has the same layer, and has `room` bytes left: the layer may add a message.
    fn say(&mut self, _cx: &mut LayerContext<'_>, _to: &Member, _room: usize) -> Option<Vec<u8>> {
        None
    }

    /// Anti-entropy with a member that has the same layer. The member that begins is called with `None`, and returns a digest of its state.
    /// From then on each side is called with the other one's message, until one returns `None`.
    fn exchange(&mut self, _cx: &mut LayerContext<'_>, _heard: Option<&[u8]>) -> Option<Vec<u8>> {
        None
    }

    /// A [timer](LayerContext::set_timer) has fired.
    fn timer(&mut self, _cx: &mut LayerContext<'_>, _timer: u64) {}

    /// Handles a command of the application: [`crate::Node::command_layer`].
    ///
    /// # Errors
    /// With a sentence for users that says what to do.
    fn command(&mut self, _cx: &mut LayerContext<'_>, _command: &[u8]) -> Result<Bytes, String> {
        Err("this layer takes no commands".into())
    }

    /// A record is on the disk, or could not be written: see [`LayerContext::keep`]. If it is, messages that depend on it may be sent.
    fn kept(&mut self, _cx: &mut LayerContext<'_>, _record: u64, _result: Result<(), String>) {}

    /// A member joined, changed, left, failed or was forgotten.
    fn member_changed(&mut self, _cx: &mut LayerContext<'_>, _event: &Event) {}

    /// An event of a stream between this member and another one: see [`LayerContext::open`].
    fn talk(&mut self, _cx: &mut LayerContext<'_>, _stream: StreamId, _what: Talk<'_>) {}

    /// A join has led to a member of another cell of the fleet.
    #[doc(hidden)]
    fn other_cell_met(&mut self, _cx: &mut LayerContext<'_>, _addr: SocketAddr) {}

    /// The first search for the cluster has begun, advanced or ended.
    #[doc(hidden)]
    fn search_changed(&mut self, _cx: &mut LayerContext<'_>) {}
}
