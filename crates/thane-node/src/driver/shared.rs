//! The state that the driver shares with the node's handles.

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use thane_core::{Cell, Member, Network, Node as Core};
use tokio::runtime::Handle;
use tokio::sync::{Mutex, mpsc, watch};
use tokio::time::Instant;

use super::events::Hub;
use super::registry::Features;
use super::{AdmissionState, Command, IoCounters};
use crate::address_watch::Addresses;
use crate::host::Host;
use crate::resolve::Resolver;
use crate::task::Task;

/// The state shared by all handles of one node.
#[cfg_attr(
    not(feature = "layers"),
    expect(dead_code, reason = "only the handles of the layers read some fields")
)]
pub(crate) struct Inner {
    pub(crate) name: String,
    pub(crate) cell: Option<Cell>,
    pub(crate) addresses: watch::Receiver<Addresses>,
    pub(crate) networks: Vec<Network>,
    pub(crate) start: Instant,
    /// The runtime on which the driver runs.
    pub(crate) runtime: Handle,
    pub(crate) host: Host,
    /// The age of the keyring file at startup, or zero if there is no file.
    pub(crate) keyring_age: Duration,
    /// The node's own member entry at startup, used as a fallback if the node fails.
    pub(crate) first_self: Member,
    /// See [`Node::revision`](crate::Node::revision).
    pub(crate) revision: Arc<AtomicU64>,
    pub(crate) commands: mpsc::Sender<Command>,
    /// Set to the reason once the driver must stop.
    pub(crate) stop: watch::Sender<Option<Stopped>>,
    pub(crate) owner: Weak<Owner>,
    /// Completes once the node's voter has closed its files.
    pub(crate) voter_closed: Mutex<Option<Task>>,
    pub(crate) stopped: watch::Receiver<Option<Stopped>>,
    /// The final state of the core, which remains readable after the node stops.
    pub(crate) last: Arc<OnceLock<Last>>,
    pub(crate) hub: Arc<Hub>,
    pub(crate) resolver: Resolver,
    /// FIFO queues of callers that are waiting until the cluster can absorb more user events or
    /// queries.
    pub(crate) user_event_turn: Mutex<()>,
    pub(crate) query_turn: Mutex<()>,
    /// Whether new user events are rejected, because the node is about to stop.
    pub(crate) rejects_user_events: AtomicBool,
    pub(crate) admission: Arc<AdmissionState>,
    /// Whether the latest disk write of any built-in layer has failed.
    pub(crate) is_disk_behind: Arc<AtomicBool>,
    pub(crate) disk_timer: Arc<crate::disk_writer::WriteTimer>,
    pub(crate) features: Features,
}

impl Inner {
    pub(crate) fn request_stop(&self) {
        request_stop(&self.stop, Stopped::Requested);
    }
}

/// Shared by the handles that keep a node running. It stops the node when it is dropped.
pub(crate) struct Owner(pub(super) watch::Sender<Option<Stopped>>);

impl Drop for Owner {
    fn drop(&mut self) {
        request_stop(&self.0, Stopped::Dropped);
    }
}

fn request_stop(stop: &watch::Sender<Option<Stopped>>, reason: Stopped) {
    stop.send_modify(|first| _ = first.get_or_insert(reason));
}

/// The last state of a stopped node.
pub(crate) struct Last {
    pub(crate) core: Box<Core>,
    pub(crate) io: IoCounters,
}

/// How and why a node stopped.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Stopped {
    /// [`Node::shutdown`](crate::Node::shutdown) was called.
    Requested,
    /// The last handle was dropped.
    Dropped,
    /// The cluster voted that the node's name belongs to another node. Contains the result of the
    /// vote.
    NameConflict(String),
    /// The node failed, because of a bug in Thane or because the tokio runtime shut down. Contains
    /// the reason. Other members will detect the failure.
    Failed(String),
}

/// Completes the sentence `the node has stopped: ...`.
impl fmt::Display for Stopped {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Requested => f.write_str("shutdown was requested"),
            Self::Dropped => f.write_str("its last handle was dropped"),
            Self::NameConflict(vote) => write!(f, "its name belongs to another node: {vote}"),
            Self::Failed(why) => f.write_str(why),
        }
    }
}
