//! The service catalog on simulated nodes: its setup, and read and write access for tests.

use std::sync::MutexGuard;

use thane_core::layer::Layer;
use thane_core::services::command::{OwnRecord, ServicesAnswer, ServicesCommand};
use thane_core::services::{NUMBER, Services};
use thane_core::{Config, Node, Time};

use crate::kv::milliseconds;
use crate::shared_layer::SharedLayer;
use crate::world::{Engine, HostId, Observer, ProcessId, World};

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
    /// Creates the service catalog for a new process, unless `layers` already contains one.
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
    }

    /// Sends the initial commands to a new process's service catalog.
    ///
    /// # Panics
    /// If the layer cannot read the rows that an earlier process persisted.
    pub(crate) fn begin_services(&mut self, process: ProcessId, node: &mut Node, shown: Time) {
        if !self.hosts[process.host].config.services {
            return;
        }
        let epoch = self
            .wall_clock(process.host)
            .saturating_sub(milliseconds(shown));
        let it = &mut self.hosts[process.host];
        let mut commands = vec![ServicesCommand::Begin { epoch }];
        if let Some(disk) = &it.disk {
            commands.extend([
                ServicesCommand::Restore {
                    rows: disk.rows.all(NUMBER),
                },
                ServicesCommand::Keep,
            ]);
        }
        for command in commands {
            if let Err(refused) = node.command_services(shown, command) {
                panic!("{}: {refused}", it.config.name);
            }
        }
    }
}
