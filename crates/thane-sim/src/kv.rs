//! The key-value store on simulated nodes: its setup, and read and write access for tests.

use std::sync::MutexGuard;

use thane_core::kv::command::{Action, Edit, KvAnswer, KvCommand};
use thane_core::kv::{Kv, Memory, NUMBER, View};
use thane_core::layer::Layer;
use thane_core::{Config, Time};

use crate::shared_layer::SharedLayer;
use crate::world::{Engine, HostId, Observer, World};

/// The wall-clock time at which the world starts, in milliseconds since 1970.
const WORLD_BEGAN: u64 = 1 << 40;

pub(crate) fn milliseconds(time: Time) -> u64 {
    thane_core::milliseconds(time.since_start())
}

/// An edit without a condition or a lease.
pub(crate) fn edit(key: &str, action: Action) -> Edit {
    Edit {
        key: key.to_owned(),
        action,
        expects: None,
        lasts: None,
    }
}

impl<O: Observer> World<O> {
    /// The store of the host's current or last process.
    pub fn store(&self, host: HostId) -> Option<&View> {
        self.hosts[host].store.as_ref()
    }

    /// Writes to the store on this host. Returns `None` if no process is running there.
    pub fn write_store(
        &mut self,
        host: HostId,
        edits: Vec<Edit>,
    ) -> Option<Result<KvAnswer, String>> {
        let write = KvCommand::Write {
            now: self.wall_clock(host),
            edits,
        };
        let answer = self.command(host, |node, now| node.command_kv(now, write))?;
        Some(answer.map_err(|refused| refused.to_string()))
    }

    /// Sets the offset of a host's wall clock, in milliseconds; a negative offset sets the clock
    /// back. This clock timestamps writes to the store.
    pub fn set_wall_clock(&mut self, host: HostId, ahead: i64) {
        self.hosts[host].wall_ahead = ahead;
    }

    /// Plants a bug: every process on this host uses the same writer ID.
    pub fn reuse_store_writer(&mut self, host: HostId, writer: u64) {
        self.hosts[host].store_writer = Some(writer);
    }

    /// Copies the in-memory state of the store on this host.
    ///
    /// # Panics
    /// If the host has no store.
    pub fn store_memory(&self, host: HostId) -> Memory {
        self.shared_store(host).memory()
    }

    /// Rolls the store on this host back to an earlier in-memory state, as when a virtual machine
    /// is restored from a snapshot. The rest of the process is unaffected.
    ///
    /// # Panics
    /// If the host has no store.
    pub fn set_store_back(&mut self, host: HostId, memory: Memory) {
        self.shared_store(host).set_back(memory);
    }

    /// Plants a bug: the store on this host never detects that it was rolled back.
    ///
    /// # Panics
    /// If the host has no store.
    pub fn blind_store(&mut self, host: HostId) {
        self.shared_store(host).blind();
    }

    /// Plants a bug in the store of the process that is running on this host.
    ///
    /// # Panics
    /// If the host has no store.
    pub fn plant_store_bug(&mut self, host: HostId, bug: thane_core::kv::PlantedBug) {
        self.shared_store(host).plant(bug);
    }

    fn shared_store(&self, host: HostId) -> MutexGuard<'_, Kv> {
        let store = self.hosts[host].kv.as_ref();
        store
            .unwrap_or_else(|| panic!("{host:?} has no store"))
            .lock()
    }
}

impl<O: ?Sized> World<O> {
    /// The host's wall-clock time, in milliseconds since 1970.
    pub(crate) fn wall_clock(&self, host: HostId) -> u64 {
        (WORLD_BEGAN + milliseconds(self.now)).saturating_add_signed(self.hosts[host].wall_ahead)
    }
}

impl Engine<'_> {
    /// Creates the store for a new process, unless `layers` already contains one.
    pub(crate) fn make_store(
        &mut self,
        host: HostId,
        config: &Config,
        layers: &mut Vec<Box<dyn Layer>>,
    ) {
        if config.cell.is_some() {
            let mut store = Kv::shared();
            if let Some(memory) = &self.shared_at_start {
                store.start_from(memory);
            }
            self.hosts[host].shared = Some(store.view());
            layers.push(Box::new(store));
        }
        if config.kv && layers.iter().all(|layer| layer.number() != NUMBER) {
            let it = &mut self.hosts[host];
            let store = it.store_writer.map_or_else(Kv::default, Kv::writing_as);
            it.store = Some(store.view());
            let shared = SharedLayer::new(store);
            it.kv = Some(shared.clone());
            layers.push(Box::new(shared));
        }
    }
}
