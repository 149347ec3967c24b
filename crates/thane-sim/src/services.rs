//! The service catalog on simulated nodes: its setup, and read and write access for tests.

use std::sync::MutexGuard;

use thane_core::Config;
use thane_core::kv::{Kv, SYSTEM_NUMBER, View};
use thane_core::layer::Layer;
use thane_core::services::command::{OwnRecord, ServicesAnswer, ServicesCommand};
use thane_core::services::{NUMBER, Services};

use crate::shared_layer::SharedLayer;
use crate::world::{Engine, HostId, Observer, World};

impl<O: Observer> World<O> {
    /// The service catalog of the host's current or last process.
    ///
    /// # Panics
    /// If the host has no service catalog.
    pub fn services(&self, host: HostId) -> MutexGuard<'_, Services> {
        let services = self.hosts[host].services.as_ref();
        services
            .unwrap_or_else(|| panic!("{host:?} has no services"))
            .lock()
    }

    /// The system store of the host's current or last process.
    pub fn system_store(&self, host: HostId) -> Option<&View> {
        self.hosts[host].system.as_ref()
    }

    /// Changes this host's service records. Returns `None` if no process is running there.
    pub fn write_services(
        &mut self,
        host: HostId,
        records: Vec<OwnRecord>,
    ) -> Option<Result<ServicesAnswer, String>> {
        let write = ServicesCommand::Write { records };
        let answer = self.command(host, |node, now| node.command_services(now, write))?;
        Some(answer.map_err(|refused| refused.to_string()))
    }

    /// Enables or disables services for the processes that start on this host from now on.
    pub fn set_services(&mut self, host: HostId, has_services: bool) {
        self.hosts[host].config.services = has_services;
    }
}

impl Engine<'_> {
    /// Creates the service catalog and the system store for a new process, unless `layers` already
    /// contains them.
    pub(crate) fn make_services(
        &mut self,
        host: HostId,
        config: &Config,
        layers: &mut Vec<Box<dyn Layer>>,
    ) {
        if config.services && layers.iter().all(|layer| layer.number() != NUMBER) {
            let services = SharedLayer::new(Services::default());
            self.hosts[host].services = Some(services.clone());
            layers.push(Box::new(services));
        }
        if config.services && layers.iter().all(|layer| layer.number() != SYSTEM_NUMBER) {
            let store = Kv::system();
            self.hosts[host].system = Some(store.view());
            layers.push(Box::new(store));
        }
    }
}
