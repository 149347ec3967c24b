//! Starts the driver task, and supervises it.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, OnceLock};

use thane_core::identity::Mode;
use thane_core::{Input, Time};
use tokio::runtime::Handle;
use tokio::sync::{Mutex, Notify, mpsc, watch};
use tokio::task::JoinSet;

use super::events::{Events, Hub};
use super::outputs::Failures;
use super::{
    Driver, Files, Found, Inner, IoCounters, Last, Owner, Pause, Registry, Stopped, Transport,
};
use crate::advertise;
use crate::disk_writer::{DiskWriter, Keep};
use crate::error::StartError;
use crate::keyring_file::KeyringWriter;
use crate::notice_limit::NoticeLimit;
use crate::recorded_node::RecordedNode;
use crate::secure::{Secure, Tls};
use crate::snapshot::{self, SnapshotWriter};
use crate::streams::{Dialer, Streams};

/// Maximum size of a UDP payload.
const PACKET_BYTES_MAX: usize = 65_535;
/// Maximum number of commands queued for the driver. Additional callers wait.
pub(super) const COMMANDS_MAX: usize = 64;

/// What the first handle of a node consists of.
pub(crate) type Shares = (Arc<Inner>, Arc<Owner>);

/// Sets up a driver on sockets that are already open. Returns the state for its handles, a
/// subscription to all its events, and the future that runs it. `storage` receives the records of
/// Thane's own layers.
pub(crate) fn prepare(
    mut core: RecordedNode,
    Transport {
        sockets,
        address_watch,
        names,
    }: Transport,
    tls: Option<Tls>,
    files: Files,
    storage: Option<Keep>,
    Registry {
        start,
        host,
        admission,
        #[cfg(feature = "layers")]
        pacer,
        features,
        layers,
    }: Registry,
) -> Result<(Shares, Events, impl Future<Output = ()> + Send), StartError> {
    let flush_max = core.config().tcp_timeout;
    let writer = DiskWriter::start(&host, files.records, None)?;
    let snapshot = restore_snapshot(&mut core, files.snapshot)?;
    #[cfg(feature = "layers")]
    let storage = DiskWriter::start(&host, storage, Some(Arc::clone(&pacer)))?;
    #[cfg(not(feature = "layers"))]
    let storage = DiskWriter::start(&host, storage, None)?;
    warn_of_openness(&core);
    let (commands_in, commands) = mpsc::channel(COMMANDS_MAX);
    let (stop_in, stop) = watch::channel(None);
    let owner = Arc::new(Owner(stop_in.clone()));
    let (stopped_in, stopped) = watch::channel(None);
    let hub = Arc::new(Hub::default());
    let events = hub.subscribe();
    let last = Arc::new(OnceLock::new());
    let inner = Arc::new(Inner {
        name: core.config().name.clone(),
        cell: core.config().cell.clone(),
        addresses: address_watch.subscribe(),
        networks: core.config().networks.clone(),
        start,
        runtime: Handle::current(),
        host: host.clone(),
        keyring_age: files.keyring_age,
        first_self: core.local(),
        revision: core.revision(),
        commands: commands_in.clone(),
        stop: stop_in,
        owner: Arc::downgrade(&owner),
        voter_closed: Mutex::default(),
        stopped,
        last: Arc::clone(&last),
        hub: Arc::clone(&hub),
        resolver: names.resolver.clone(),
        user_event_turn: Mutex::default(),
        query_turn: Mutex::default(),
        rejects_user_events: false.into(),
        admission: Arc::clone(&admission),
        is_disk_behind: Arc::clone(&storage.is_behind),
        disk_timer: Arc::clone(&storage.timer),
        features,
    });
    core.handle(
        Time::ZERO,
        Input::SeedsChanged {
            count: names.count(),
        },
    );
    let dialer = Dialer::new(host, sockets.addr.ip());
    let driver = Box::new(Driver {
        core,
        start,
        sockets,
        address_watch,
        packet: Vec::with_capacity(PACKET_BYTES_MAX),
        streams: Streams::new(dialer, flush_max),
        admission,
        secure: tls.map(|tls| Box::new(Secure::new(tls, flush_max))),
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
        #[cfg(feature = "layers")]
        pacer,
        layers,
        handles: Arc::downgrade(&inner),
        names,
        lookups: JoinSet::new(),
        found: Found::default(),
        failures: Failures::default(),
        sends_held: false,
        io: IoCounters::default(),
        published: 0,
        published_before_turn: 0,
        surplus: VecDeque::new(),
        measurements: None,
        receive_pause: Pause::NONE,
        accept_pause: Pause::NONE,
        accept_notices: NoticeLimit::default(),
        must_stop: None,
    });
    Ok((
        (inner, owner),
        events,
        supervise(
            driver,
            Ending {
                hub,
                last,
                stopped: stopped_in,
            },
        ),
    ))
}

/// Passes the previous run's snapshot to the core, and starts the snapshot writer.
fn restore_snapshot(
    core: &mut RecordedNode,
    opened: Option<snapshot::Opened>,
) -> Result<Option<SnapshotWriter>, StartError> {
    let Some(opened) = opened else {
        return Ok(None);
    };
    let restored = opened.restored(&core.config().name);
    core.handle(Time::ZERO, Input::Restore(restored));
    if let Some(text) = opened.ledger_text() {
        let input = Input::RestoreEventLedger { text };
        core.handle(Time::ZERO, input);
    }
    Ok(Some(opened.start()?))
}

/// Warns about a public address without encryption, as Serf does. (memberlist: `memberlist.go`,
/// `setAlive`.)
fn warn_of_openness(core: &RecordedNode) {
    let config = core.config();
    let is_open = config.keyring.is_empty() && core.identity_mode() != Mode::Required;
    if is_open && advertise::is_public(config.advertise.ip()) {
        tracing::warn!(target: "thane::memberlist", kind = "public_unencrypted", "{} is a public address and encryption is off: anyone who can reach it can join this \
             cluster; give all nodes a gossip key", config.advertise);
    }
}

/// Runs the driver in a separate task, so that a panic (a bug in Thane) stops only this node.
///
/// The driver is boxed because a future reserves space for several copies of its arguments, and
/// spawning copies the future across the stack several times. Those stack pages would stay resident
/// for the life of the thread.
pub(super) async fn supervise(driver: Box<Driver>, ending: Ending) {
    let running = crate::task::pausable(Box::pin(driver.run()));
    let stopped = match tokio::spawn(running).await {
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
    text.or_else(|| panic.downcast_ref::<&str>().copied())
        .unwrap_or("panic without a message")
}

/// Cleans up after the node has stopped, even if only because the runtime was dropped.
pub(super) struct Ending {
    hub: Arc<Hub>,
    last: Arc<OnceLock<Last>>,
    stopped: watch::Sender<Option<Stopped>>,
}

impl Ending {
    fn end(&self) {
        self.hub.end(&mut || {
            self.last
                .get()
                .map_or_default(|last| last.core.members().collect())
        });
    }
}

impl Drop for Ending {
    fn drop(&mut self) {
        self.end();
    }
}
