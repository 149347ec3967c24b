//! Layers: application-defined state machines that run on top of membership.
//!
//! Register a layer with [`Builder::layer`](crate::Builder::layer), and send it commands with
//! [`Node::command_layer`](crate::Node::command_layer). Its messages to the application arrive as
//! [`Event::Told`](crate::Event::Told), and its records go to
//! [`Builder::keep_records`](crate::Builder::keep_records).
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! use thane::layer::{Bytes, LayerContext, Layer};
//! use thane::{Event, Node};
//!
//! /// Echoes every command.
//! #[derive(Debug)]
//! struct Echo;
//!
//! impl Layer for Echo {
//!     fn number(&self) -> u8 {
//!         40
//!     }
//!
//!     fn command(&mut self, cx: &mut LayerContext<'_>, command: &[u8]) -> Result<Bytes, String> {
//!         cx.tell(command);
//!         Ok(Bytes::copy_from_slice(command))
//!     }
//! }
//!
//! let (node, mut events) = Node::builder().name("web").bind("127.0.0.1:0").layer(Echo).start_with_events().await?;
//! assert_eq!(node.command_layer(40, "hello").await?, "hello");
//! while let Some(event) = events.next().await {
//!     if let Event::Told(told) = event {
//!         assert_eq!((told.layer, &*told.what), (40, &b"hello"[..]));
//!         break;
//!     }
//! }
//! # Ok(())
//! # }
//! ```

pub use bytes::Bytes;
pub use thane_core::layer::*;
/// The member events that layers receive ([`Layer::member_changed`]), and the ID of a layer's
/// stream.
pub use thane_core::{Event, StreamId};

/// A message from a layer to the application.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Notification {
    /// The number of the layer.
    pub layer: u8,
    /// The message, in the layer's own encoding.
    pub what: Bytes,
}

/// A record that a layer wants to persist.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Record {
    /// The number of the layer.
    pub layer: u8,
    /// The record, in the layer's own encoding.
    pub bytes: Bytes,
}
