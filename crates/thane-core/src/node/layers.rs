//! Commands to the layers that ride on this node, and the results of their records.

use bytes::Bytes;

use super::Node;
use crate::layer::{Layer, LayerContext};
use crate::output::CommandError;
use crate::time::Time;

impl Node {
    /// Gives a layer a command of the application, and returns its answer.
    ///
    /// # Errors
    /// If there is no such layer, or it refuses the command.
    pub fn command_layer(&mut self, now: Time, layer: u8, command: &[u8]) -> Result<Bytes, CommandError> {
        self.ask_layer(now, layer, |it, cx| it.command(cx, command).map_err(CommandError::Layer))
    }

    /// Makes Thane's own layers report [`CommandError::Typed`], which has a kind, instead of [`CommandError::Layer`].
    ///
    /// This is opt-in because applications match on `Layer`. It changes no decision, so recordings do not contain it.
    pub fn use_typed_errors(&mut self) {
        self.layers.has_typed_errors = true;
    }

    /// Whether [`Node::use_typed_errors`] was called.
    pub fn has_typed_errors(&self) -> bool {
        self.layers.has_typed_errors
    }

    /// Calls a layer for the application.
    pub(crate) fn ask_layer<R>(
        &mut self,
        now: Time,
        number: u8,
        ask: impl FnOnce(&mut dyn Layer, &mut LayerContext<'_>) -> Result<R, CommandError>,
    ) -> Result<R, CommandError> {
        self.advance(now);
        let answer = self.layers.call(&mut self.cx, number, ask);
        self.settle();
        match answer {
            Some(Err(CommandError::Typed(error))) if !self.has_typed_errors() => {
                Err(CommandError::Layer(error.to_string()))
            }
            Some(answer) => answer,
            None => Err(CommandError::NoLayer { number }),
        }
    }

    /// The record of [`Output::Keep`](crate::Output::Keep) was written, or could not be.
    pub fn handle_kept(&mut self, now: Time, layer: u8, record: u64, result: Result<(), String>) {
        self.advance(now);
        self.layers.record_kept(&mut self.cx, layer, record, result);
        self.settle();
    }
}
