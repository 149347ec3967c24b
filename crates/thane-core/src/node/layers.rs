//! Commands to this node's layers, and the results of persisting their records.

use std::time::Duration;

use super::Node;
use crate::api::output::CommandError;
use crate::layer::{Layer, LayerContext};
use crate::util::time::Time;

impl Node {
    /// Keeps the replicated layers loading until a join has ended, or `timeout` has passed.
    pub(crate) fn expect_join(&mut self, now: Time, timeout: Duration) {
        self.input(now, |node| {
            node.cx.search.seeds.begin(node.cx.now + timeout);
        });
    }

    /// Makes the built-in layers report [`CommandError::Typed`], which has a kind, instead of
    /// [`CommandError::Layer`].
    ///
    /// This is opt-in because applications match on `Layer`. It affects no decisions, so recordings
    /// do not include it.
    pub fn use_typed_errors(&mut self) {
        self.layers.has_typed_errors = true;
    }

    /// Whether [`Node::use_typed_errors`] was called.
    pub fn has_typed_errors(&self) -> bool {
        self.layers.has_typed_errors
    }

    /// Returns the layer of this type, if it runs here.
    #[cfg(feature = "layers")]
    pub(crate) fn layer<L: Layer>(&self) -> Option<&L> {
        self.layers.find()
    }

    /// Calls a layer on behalf of the application.
    pub(crate) fn ask_layer<R>(
        &mut self,
        now: Time,
        number: u8,
        ask: impl FnOnce(&mut dyn Layer, &mut LayerContext<'_>) -> Result<R, CommandError>,
    ) -> Result<R, CommandError> {
        match self.input(now, |node| node.layers.call(&mut node.cx, number, ask)) {
            Some(Err(CommandError::Typed(error))) if !self.has_typed_errors() => {
                Err(CommandError::Layer(error.to_string()))
            }
            Some(answer) => answer,
            None => Err(CommandError::NoLayer { number }),
        }
    }

    /// Reports the result of writing the record for [`Output::Keep`](crate::Output::Keep).
    pub fn handle_kept(&mut self, now: Time, layer: u8, record: u64, result: Result<(), String>) {
        self.advance(now);
        if self.layers.finish_record(layer, record) {
            self.layers.call(&mut self.cx, layer, |layer, cx| {
                layer.on_persisted(cx, record, result);
            });
        }
        self.settle();
    }
}
