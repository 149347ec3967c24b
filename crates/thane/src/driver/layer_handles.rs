//! The library's side of each built-in layer, so that the driver does not need to know any of them.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use thane_core::kv::command::OnDisk;
use tokio::sync::watch;

use crate::node::Inner;

/// Receives the notifications of one built-in layer. Its methods run on the driver's task, so they must not block.
pub(crate) trait LayerHandle: Send + Sync + 'static {
    /// Handles a notification in the layer's own encoding.
    fn notify(&self, notification: &Bytes, node: &Weak<Inner>);

    /// Releases all callers that are waiting for the layer, because the node has stopped.
    fn close(&self) {}
}

/// The handles of the built-in layers, by layer number.
#[derive(Default)]
pub(super) struct LayerHandles(BTreeMap<u8, Arc<dyn LayerHandle>>);

impl LayerHandles {
    /// Routes a layer's notifications to `handle`, and returns the handle for use by callers.
    pub(super) fn register<H: LayerHandle>(&mut self, layer: u8, handle: H) -> Arc<H> {
        let handle = Arc::new(handle);
        self.0.insert(layer, handle.clone());
        handle
    }

    /// Registers a replicated layer that reports how much of its state is on disk.
    pub(super) fn replica<V: Send + Sync + 'static>(
        &mut self,
        layer: u8,
        view: V,
        close: fn(&V),
    ) -> watch::Receiver<OnDisk> {
        let (persisted, receiver) = watch::channel(OnDisk::default());
        self.register(layer, Replica { view, close, persisted });
        receiver
    }

    pub(super) fn get(&self, layer: u8) -> Option<&dyn LayerHandle> {
        self.0.get(&layer).map(Arc::as_ref)
    }

    pub(super) fn close(&self) {
        for handle in self.0.values() {
            handle.close();
        }
    }
}

struct Replica<V> {
    view: V,
    close: fn(&V),
    persisted: watch::Sender<OnDisk>,
}

impl<V: Send + Sync + 'static> LayerHandle for Replica<V> {
    fn notify(&self, notification: &Bytes, _node: &Weak<Inner>) {
        self.persisted.send_replace(OnDisk::decode(notification).unwrap_or_default());
    }

    fn close(&self) {
        (self.close)(&self.view);
    }
}
