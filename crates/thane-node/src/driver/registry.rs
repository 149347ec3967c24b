//! The state and the notification handlers that features register, so that the driver and the node
//! know none of them.

use std::any::{Any, TypeId};
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use tokio::time::Instant;

use super::{AdmissionState, Inner};
use crate::host::Host;
use crate::stop_gate::StopGate;

/// Receives the notifications of one built-in layer. Its methods run on the driver's task, so they
/// must not block.
pub(crate) trait LayerHandle: Send + Sync + 'static {
    /// Handles a notification in the layer's own encoding.
    fn notify(&self, notification: &Bytes, node: &Weak<Inner>);

    /// Releases all callers that are waiting for the layer, because the node has stopped.
    fn close(&self) {}
}

/// The state of a node's features, with one value for each type.
#[derive(Default)]
pub(crate) struct Features(Vec<(TypeId, Feature)>);

type Feature = Arc<dyn Any + Send + Sync>;

impl Features {
    pub(super) fn insert<T: Any + Send + Sync>(&mut self, state: Arc<T>) {
        self.0.retain(|(id, _)| *id != TypeId::of::<T>());
        self.0.push((TypeId::of::<T>(), state));
    }

    /// Each request makes a dozen lookups, and among so few types, a scan is several times faster than
    /// a map.
    pub(crate) fn get<T: Any>(&self) -> Option<&Feature> {
        let found = self.0.iter().find(|(id, _)| *id == TypeId::of::<T>());
        found.map(|(_, state)| state)
    }
}

impl Inner {
    pub(crate) fn stop_gate(&self) -> &StopGate {
        let gate = self.features.get::<StopGate>();
        let gate = gate.and_then(|gate| gate.downcast_ref());
        gate.unwrap_or_else(|| unreachable!("every registry starts with a gate"))
    }
}

/// Collects the features of a node that is about to start.
pub(crate) struct Registry {
    /// Zero on the node's clock.
    pub(crate) start: Instant,
    pub(crate) host: Host,
    pub(crate) admission: Arc<AdmissionState>,
    #[cfg(feature = "layers")]
    pub(crate) pacer: Arc<crate::write_pacer::WritePacer>,
    pub(super) features: Features,
    /// The handles of the built-in layers, by layer number.
    pub(super) layers: BTreeMap<u8, Arc<dyn LayerHandle>>,
}

impl Registry {
    pub(crate) fn new(host: Host, admission: AdmissionState) -> Self {
        let admission = Arc::new(admission);
        let mut features = Features::default();
        features.insert(Arc::new(StopGate::default()));
        Self {
            start: Instant::now(),
            host,
            admission,
            #[cfg(feature = "layers")]
            pacer: Arc::default(),
            features,
            layers: BTreeMap::new(),
        }
    }
}
