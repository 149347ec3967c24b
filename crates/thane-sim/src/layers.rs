//! Layers on simulated nodes: their creation for each process, and the records that persist across
//! restarts.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use thane_core::Output;
use thane_core::layer::Layer;

use crate::world::{Engine, Happening, HostId, Observer, ProcessId, World};

/// How long a record takes to reach the disk.
const WRITING: Duration = Duration::from_millis(2);

/// A record that a layer has persisted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Kept {
    /// The layer's number.
    pub layer: u8,
    /// The payload.
    pub bytes: Bytes,
}

type Make = Box<dyn Fn(&[Kept]) -> Vec<Box<dyn Layer>> + Send + Sync>;

/// The layers of one host.
pub(crate) struct HostLayers {
    make: Make,
    persisted: Vec<Kept>,
    notifications: Vec<Bytes>,
}

impl fmt::Debug for HostLayers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HostLayers")
            .field("persisted", &self.persisted)
            .field("notifications", &self.notifications)
            .finish_non_exhaustive()
    }
}

impl<O: Observer> World<O> {
    /// Sets the layers for processes that start on this host from now on. `make` is called for each
    /// process, with the records that earlier processes persisted.
    pub fn set_layers(
        &mut self,
        host: HostId,
        make: impl Fn(&[Kept]) -> Vec<Box<dyn Layer>> + Send + Sync + 'static,
    ) {
        let layers = HostLayers {
            make: Box::new(make),
            persisted: Vec::new(),
            notifications: Vec::new(),
        };
        self.hosts[host].layers = Some(Box::new(layers));
    }

    /// The messages that this host's layers have delivered to the application since the last call.
    pub fn take_told(&mut self, host: HostId) -> Vec<Bytes> {
        let layers = self.hosts[host].layers.as_mut();
        layers.map_or_default(|layers| std::mem::take(&mut layers.notifications))
    }
}

impl Engine<'_> {
    pub(crate) fn make_layers(&self, host: HostId) -> Vec<Box<dyn Layer>> {
        let layers = self.hosts[host].layers.as_ref();
        layers.map_or_default(|layers| (layers.make)(&layers.persisted))
    }

    /// Handles a layer's request to its application.
    pub(crate) fn serve_layer(&mut self, process: ProcessId, output: Output) {
        let Some(layers) = self.hosts[process.host].layers.as_mut() else {
            return;
        };
        match output {
            Output::Told { what, .. } => layers.notifications.push(what),
            Output::Keep {
                layer,
                record,
                bytes,
            } => {
                let contents = Kept { layer, bytes };
                self.schedule_in(
                    WRITING,
                    Happening::Persisted {
                        process,
                        record,
                        contents,
                    },
                );
            }
            _ => {}
        }
    }

    /// Completes the write of a record. The record is lost if its process has exited.
    pub(crate) fn record_persisted(&mut self, process: ProcessId, record: u64, persisted: Kept) {
        if !self.is_current(process) {
            return;
        }
        let it = &mut self.hosts[process.host];
        let layer = persisted.layer;
        if let Some(layers) = it.layers.as_mut() {
            layers.persisted.push(persisted);
        }
        let now = it.clock.shows(self.now);
        if let Some(node) = it.node.as_mut() {
            node.handle_kept(now, layer, record, Ok(()));
        }
        self.drain(process.host);
    }
}
