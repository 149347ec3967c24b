//! Registers the handles of the built-in layers.

use std::any::Any;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use thane_core::kv::command::OnDisk;
use tokio::sync::watch;

use super::registry::LayerHandle;
use super::{Inner, Registry};

impl Registry {
    /// Adds a feature's state, which lives as long as the node's handles. `Node::feature` returns
    /// it.
    pub(crate) fn state<T: Any + Send + Sync>(&mut self, state: T) -> Arc<T> {
        let state = Arc::new(state);
        self.features.insert(Arc::clone(&state));
        state
    }

    /// Routes a layer's notifications to `handle`. The driver drops the handle when it stops.
    pub(crate) fn layer(&mut self, layer: u8, handle: Arc<impl LayerHandle>) {
        self.layers.insert(layer, handle);
    }

    /// Adds a feature's state that also handles the notifications of its layer.
    pub(crate) fn layer_state(&mut self, layer: u8, state: impl LayerHandle) {
        let handle = self.state(state);
        self.layer(layer, handle);
    }

    /// Registers a replicated layer that reports how much of its state is on disk.
    pub(crate) fn replica<V: Send + Sync + 'static>(
        &mut self,
        layer: u8,
        view: V,
        close: fn(&V),
    ) -> watch::Receiver<OnDisk> {
        let (persisted, receiver) = watch::channel(OnDisk::default());
        self.layer(
            layer,
            Arc::new(Replica {
                view,
                close,
                persisted,
            }),
        );
        receiver
    }
}

struct Replica<V> {
    view: V,
    close: fn(&V),
    persisted: watch::Sender<OnDisk>,
}

impl<V: Send + Sync + 'static> LayerHandle for Replica<V> {
    fn notify(&self, notification: &Bytes, _node: &Weak<Inner>) {
        self.persisted
            .send_replace(OnDisk::decode(notification).unwrap_or_default());
    }

    fn close(&self) {
        (self.close)(&self.view);
    }
}
