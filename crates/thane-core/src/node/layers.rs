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
        self.input(now, |node| node.layers.call(&mut node.cx, number, ask))
            .unwrap_or(Err(CommandError::NoLayer { number }))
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
