//! The state and the notification handlers that features register, so that the driver and the node
//! know none of them.

use std::any::{Any, TypeId};
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use thane_core::kv::command::OnDisk;
use tokio::sync::watch;
use tokio::time::Instant;

use super::{Admission, Inner};
use crate::host::Host;
use crate::write_pacer::WritePacer;

/// Receives the notifications of one built-in layer. Its methods run on the driver's task, so they
/// must not block.
pub(crate) trait LayerHandle: Send + Sync + 'static {
    /// Handles a notification in the layer's own encoding.
    fn notify(&self, notification: &Bytes, node: &Weak<Inner>);

    /// Releases all callers that are waiting for the layer, because the node has stopped.
    fn close(&self) {}
}

/// The state of a node's features, with one value for each type.
pub(crate) type Features = BTreeMap<TypeId, Arc<dyn Any + Send + Sync>>;

/// Collects the features of a node that is about to start.
pub(crate) struct Registry {
    /// Zero on the node's clock.
    pub(crate) start: Instant,
    pub(crate) host: Host,
    pub(crate) admission: Arc<Admission>,
    pub(crate) pacer: Arc<WritePacer>,
    pub(super) features: Features,
    /// The handles of the built-in layers, by layer number.
    pub(super) layers: BTreeMap<u8, Arc<dyn LayerHandle>>,
}

impl Registry {
    pub(crate) fn new(host: Host, admission: Admission) -> Self {
        let admission = Arc::new(admission);
        let pacer = Arc::default();
        Self {
            start: Instant::now(),
            host,
            admission,
            pacer,
            features: Features::new(),
            layers: BTreeMap::new(),
        }
    }

    /// Adds a feature's state, which lives as long as the node's handles. `Node::feature` returns
    /// it.
    pub(crate) fn state<T: Any + Send + Sync>(&mut self, state: T) -> Arc<T> {
        let state = Arc::new(state);
        self.features.insert(TypeId::of::<T>(), state.clone());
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
