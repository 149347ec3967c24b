//! Layers on a running node: state machines of an application's own that ride on membership.
//!
//! [`Builder::layer`](crate::Builder::layer) takes one, [`Node::command_layer`] asks it for something, and what it tells comes as
//! [`Event::Told`](crate::Event::Told). Its records are for [`Builder::keep_records`](crate::Builder::keep_records).
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! use thane::layer::{Bytes, LayerContext, Layer};
//! use thane::{Event, Node};
//!
//! /// Says everything back.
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

mod keeper;

pub use bytes::Bytes;
pub use thane_core::layer::*;
/// What layers hear of members ([`Layer::member_changed`]), and what they call a conversation.
pub use thane_core::{Event, StreamId};

use thane_core::{Answer, CommandError, Input};

use crate::driver;
use crate::node::Node;
use crate::storage::Storage;

pub(crate) use self::keeper::{Keep, Keeper, Kept};

/// A message of a layer to the application.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Told {
    /// The number of the layer.
    pub layer: u8,
    /// In its own form.
    pub what: Bytes,
}

/// A record that a layer wants to persist.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Record {
    /// The number of the layer.
    pub layer: u8,
    /// In its own form.
    pub bytes: Bytes,
}

/// The layers of one node, and who keeps their records.
#[derive(Default)]
pub(crate) struct Layers {
    pub(crate) all: Vec<Box<dyn Layer>>,
    pub(crate) keep: Option<Keep>,
    /// Where Thane's own layers have their records kept.
    pub(crate) storage: Option<Box<dyn Storage>>,
    /// See [`Builder::typed_errors`](crate::Builder::typed_errors).
    pub(crate) has_typed_errors: bool,
    /// See [`Builder::expect_join`](crate::Builder::expect_join).
    pub(crate) join_patience: Option<std::time::Duration>,
}

impl Node {
    /// Gives a layer a command, and gives back what it answers. See [`Builder::layer`](crate::Builder::layer).
    ///
    /// If the future is dropped the layer may or may not have got the command.
    ///
    /// # Errors
    /// [`CommandError::Layer`] in the words of the layer, [`CommandError::NoLayer`], [`CommandError::Stopped`].
    pub async fn command_layer(&self, layer: u8, command: impl Into<Bytes>) -> Result<Bytes, CommandError> {
        let input: Input = Input::Layer { layer, command: command.into() };
        match self.tell(input).await.ok_or(CommandError::Stopped)? {
            driver::Told::Answer(Answer::Layer(answer)) => answer,
            other => Err(other.unexpected()),
        }
    }
}
