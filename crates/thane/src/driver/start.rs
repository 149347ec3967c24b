//! Starts the driver task, and supervises it.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use thane_core::cells;
use thane_core::identity::Mode;
use thane_core::kv::View;
use thane_core::{Input, Time};
use thane_core::{calls, kv, services, topics};
use tokio::runtime::Handle;
use tokio::sync::{Notify, mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::layer_handles::LayerHandles;
use crate::access;
use crate::address_watch::AddressWatch;
use crate::advertise;
use crate::calls::PendingCalls;
use crate::cells::Switchboard;
use crate::consistent::Replicas;
use crate::error::StartError;
use crate::events::{Events, Hub};
use crate::identity::Excluded;
use crate::keyring_file::KeyringWriter;
use crate::kv::Store;
use crate::layer::{DiskWriter, Keep, Record};
use crate::node::{Inner, Last, Node, Stopped, Turns};
use crate::recorded_node::RecordedNode;
use crate::secure::Secure;
use crate::services::{Catalog, Directory};
use crate::snapshot::{self, SnapshotWriter};
use crate::sockets::Sockets;
use crate::storage::{self, Begun, Storage};
use crate::streams::Streams;
use crate::topics::notifications::Notifier;
use crate::topics::orderer::Orderer;

use super::outputs::Failures;
use super::{Driver, Files, Found, IoCounters, Names, Pause};

/// Maximum size of a UDP payload.
const PACKET_BYTES_MAX: usize = 65_535;
/// Maximum number of commands queued for the driver. Additional callers wait.
pub(super) const COMMANDS_MAX: usize = 64;
/// Minimum interval between two writes of topic records.
const STORAGE_GAP: Duration = Duration::from_millis(10);

/// Starts a node on sockets that are already open.
pub(crate) fn start(
    begun: Begun,
    sockets: Sockets,
    address_watch: AddressWatch,
    files: Files,
    names: Names,
) -> Result<(Node, Events), StartError> {
    let start = Instant::now();
    let Begun { mut core, view, shared, system, services, operator, keep, storage, identity } = begun;
    let flush_max = core.config().tcp_timeout;
    let writer = DiskWriter::start(keep)?;
    let snapshot = restore_snapshot(&mut core, files.snapshot)?;
    let mut layers = LayerHandles::default();
    let topics = layers.register(topics::NUMBER, Notifier::default()).subscribe(storage.is_some());
    let storage = DiskWriter::start(storage.map(|storage| write_behind(storage, topics.is_awaited.clone())))?;
    warn_of_openness(&core);
    let (commands_in, commands) = mpsc::channel(COMMANDS_MAX);
    let (stop_in, stop) = watch::channel(false);
    let (stopped_in, stopped) = watch::channel(None);
    let hub = Arc::new(Hub::default());
    let events = hub.subscribe();
    let last = Arc::new(OnceLock::new());
    let mut store = |number, view: &View| Store {
        view: view.clone(),
        kept: layers.replica(number, view.clone(), View::close),
        is_behind: Arc::clone(&storage.is_behind),
    };
    let excluded = Arc::<Excluded>::default();
    let catalog = Catalog::new(services.clone(), system.clone(), start, Arc::clone(&excluded));
    let node = Node::new(Inner {
        name: core.config().name.clone(),
        addresses: address_watch.subscribe(),
        networks: core.config().networks.clone(),
        start,
        runtime: Handle::current(),
        keyring_age: files.keyring_age,
        first_self: core.local(),
        revision: core.revision(),
        commands: commands_in.clone(),
        stop: stop_in,
        stopped,
        last: Arc::clone(&last),
        hub: Arc::clone(&hub),
        resolver: names.resolver.clone(),
        turns: Turns::default(),
        cell: core.config().cell.clone(),
        store: store(kv::NUMBER, &view),
        shared: store(kv::SHARED_NUMBER, &shared),
        system: store(kv::SYSTEM_NUMBER, &system),
        directory: Directory {
            view: services.clone(),
            catalog: catalog.clone(),
            kept: layers.replica(services::NUMBER, services, services::View::close),
        },
        operator: operator
            .map(|view| layers.register(thane_core::operator::NUMBER, access::Replica::new(view))),
        identity: identity.as_ref().map(|(own, _)| Arc::clone(own)),
        excluded: Arc::clone(&excluded),
        prepared_queries: crate::services::prepared::Shared::default(),
        topics,
        calls: layers.register(calls::NUMBER, PendingCalls::default()),
        switchboard: layers.register(cells::NUMBER, Switchboard::default()),
        orderer: Orderer::default(),
        replicas: Replicas::default(),
        has_typed_errors: core.has_typed_errors(),
    });
    core.handle(Time::ZERO, Input::SeedsChanged { count: names.seeds.len() });
    let driver = Box::new(Driver {
        core,
        start,
        sockets,
        address_watch,
        packet: Vec::with_capacity(PACKET_BYTES_MAX),
        streams: Streams::new(flush_max),
        identity: node.inner.identity.clone(),
        excluded,
        secure: identity.map(|(_, tls)| Box::new(Secure::new(tls, flush_max))),
        commands,
        commands_in,
        stop,
        hub: Arc::clone(&hub),
        pending: BTreeMap::new(),
        askers: BTreeMap::new(),
        abandoned: Arc::new(Notify::new()),
        keyring: files.keyring.map(KeyringWriter::start),
        snapshot,
        writer,
        storage,
        layers,
        handles: Arc::downgrade(&node.inner),
        names,
        lookups: JoinSet::new(),
        found: Found::default(),
        failures: Failures::default(),
        sends_held: false,
        io: IoCounters::default(),
        told: 0,
        told_before_turn: 0,
        measurements: None,
        receive_pause: Pause::default(),
        accept_pause: Pause::default(),
        must_stop: None,
    });
    start_upkeep(&node, driver.core.config().services.then_some(catalog));
    tokio::spawn(supervise(driver, Ending { hub, last, stopped: stopped_in }));
    Ok((node, events))
}

/// Starts the background work of the node's handles.
fn start_upkeep(node: &Node, catalog: Option<Catalog>) {
    if let Some(catalog) = catalog {
        // A node without seeds counts as loaded from the start, so put the restored records in the catalog now.
        catalog.refresh();
        tokio::spawn(catalog.follow());
    }
    if let Some(access) = node.access() {
        access.serve_fleet();
    }
}

/// Passes the previous run's snapshot to the core, and starts the snapshot writer.
fn restore_snapshot(
    core: &mut RecordedNode,
    opened: Option<snapshot::Opened>,
) -> Result<Option<SnapshotWriter>, StartError> {
    let Some(opened) = opened else { return Ok(None) };
    let restored = opened.restored(&core.config().name);
    core.handle(Time::ZERO, Input::Restore(restored));
    Ok(Some(opened.start()?))
}

/// Writes the records of Thane's own layers to the storage.
fn write_behind(mut storage: Box<dyn Storage>, is_awaited: Arc<AtomicBool>) -> Keep {
    let mut last = None;
    Box::new(move |records: &[Record]| {
        // Batch topic records into the next write, so that a busy topic does not monopolize the disk. Writes that a
        // caller is waiting for are not delayed, which includes all those of the store and the services.
        let is_awaited = is_awaited.swap(false, Ordering::Relaxed);
        if !is_awaited && records.iter().all(|record| record.layer == topics::NUMBER) {
            let since = last.map(|last: std::time::Instant| last.elapsed());
            std::thread::sleep(since.map_or(Duration::ZERO, |since| STORAGE_GAP.saturating_sub(since)));
        }
        let result = storage::write(&mut *storage, records);
        last = Some(std::time::Instant::now());
        result
    })
}

/// Warns about a public address without encryption, as Serf does. (memberlist: `memberlist.go`, `setAlive`.)
fn warn_of_openness(core: &RecordedNode) {
    let config = core.config();
    let is_open = config.keyring.is_empty() && core.identity_mode() != Mode::Required;
    if is_open && advertise::is_public(config.advertise.ip()) {
        tracing::warn!(target: "thane::memberlist", kind = "public_unencrypted", "{} is a public address and \
             encryption is off: anyone who can reach it can join this cluster; give all nodes a gossip key", config.advertise);
    }
}

/// Runs the driver in a separate task, so that a panic (a bug in Thane) stops only this node.
///
/// The driver is boxed because a future reserves space for several copies of its arguments, and spawning copies the
/// future across the stack several times. Those stack pages would stay resident for the life of the thread.
pub(super) async fn supervise(driver: Box<Driver>, ending: Ending) {
    let stopped = match tokio::spawn(driver.run()).await {
        Ok((stopped, last)) => {
            // Only this task sets the value.
            _ = ending.last.set(last);
            stopped
        }
        Err(error) => {
            let text = match error.try_into_panic() {
                Ok(panic) => format!("a bug in thane, please report it: {}", panic_text(&*panic)),
                Err(error) => error.to_string(),
            };
            tracing::error!(target: "thane::driver", kind = "node_failed", "the node has stopped: {text}");
            Stopped::Failed(text)
        }
    };
    ending.end();
    ending.stopped.send_replace(Some(stopped));
}

fn panic_text(panic: &(dyn std::any::Any + Send)) -> &str {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("panic without a message")
}

/// Cleans up after the node has stopped, even if only because the runtime was dropped.
pub(super) struct Ending {
    hub: Arc<Hub>,
    last: Arc<OnceLock<Last>>,
    stopped: watch::Sender<Option<Stopped>>,
}

impl Ending {
    fn end(&self) {
        self.hub.end(&mut || self.last.get().map(|last| last.core.members().collect()).unwrap_or_default());
    }
}

impl Drop for Ending {
    fn drop(&mut self) {
        self.end();
    }
}
