//! Connects a node to its [`View`], which starts on first use.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, RwLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use thane_core::consistent::Part;
use thane_core::{CommandError, Error, ErrorKind, Freshness, Status};
use thane_wire::CollectExt;
use tokio::sync::watch;
use tokio::time::Instant;

use super::{ConsistentError, ConsistentKv, Lane, Link, Replica, View};
use crate::calls::{CallError, Patience, out_of_band_line};
use crate::driver::Registry;
use crate::driver::events::Marks;
use crate::node::{Inner, Node};
use crate::sync::{read_lock, write_lock};
use crate::task::boxed;
use crate::topics::authority::last_write::LastWrites;
use crate::topics::authority::service;

/// Longer than any of the view's timeouts, because the view cancels its own calls.
const CALL_TIMEOUT: Duration = Duration::from_secs(600);
/// A partial replica takes at most this share (1/n) of the memory limit. A response that lists its keys
/// takes up to twice as much again.
const MEMORY_SHARE: u64 = 4;

/// The consistent keys of one node.
#[derive(Debug)]
pub(super) struct Replicas {
    started: Instant,
    view: OnceLock<View>,
    has_view: watch::Sender<bool>,
    /// Whether clients load only what they use. Otherwise their first use loads all keys.
    is_partial: AtomicBool,
    /// The last leader that the local voter knew.
    voters_leader: RwLock<Option<String>>,
    displaced: watch::Sender<Option<super::ConsistentStore>>,
}

pub(crate) fn register(registry: &mut Registry) {
    registry.state(LastWrites::default());
    registry.state(Replicas {
        started: Instant::now(),
        view: OnceLock::new(),
        has_view: watch::Sender::default(),
        is_partial: AtomicBool::new(false),
        voters_leader: RwLock::default(),
        displaced: watch::Sender::default(),
    });
}

impl Replicas {
    pub(super) fn view(&self) -> Option<&View> {
        self.view.get()
    }

    /// The view, unless nothing uses it.
    fn active_view(&self) -> Option<&View> {
        self.view()
            .filter(|view| view.reported_freshness().is_some())
    }

    pub(super) fn is_partial(&self) -> bool {
        self.is_partial.load(Ordering::Relaxed)
    }
}

impl Node {
    /// Starts replicating the consistent keys, so that the first request does not have to wait for
    /// them to load.
    pub fn load_consistent_keys(&self) {
        self.view().load_all();
    }

    /// Makes this node's replica partial: it holds these prefixes, and whatever its
    /// [handles](Node::consistent_parts) use. The empty prefix loads a full replica instead. Call this
    /// before anything uses the keys.
    #[doc(hidden)]
    pub fn keep_consistent_prefixes(&self, prefixes: &[String]) {
        if prefixes.iter().any(String::is_empty) {
            return self.load_consistent_keys();
        }
        let replicas = self.feature::<Replicas>();
        replicas.is_partial.store(true, Ordering::Relaxed);
        let parts = prefixes.iter().map(|it| Part::Prefix(it.as_str().into()));
        if !prefixes.is_empty() {
            self.view().keep(&parts.collect::<Vec<_>>());
        }
    }

    /// Whether this node is [set](Node::keep_consistent_prefixes) to have a partial replica. The
    /// replica is full anyway on a voter.
    #[doc(hidden)]
    pub fn wants_partial_replica(&self) -> bool {
        self.feature::<Replicas>().is_partial()
    }

    /// The parts that this node's replica has loaded, or `None` if it is full.
    #[doc(hidden)]
    pub fn loaded_consistent_parts(&self) -> Option<Vec<Part>> {
        let view = self.feature::<Replicas>().view();
        view.map_or(Some(Vec::new()), |view| view.follower().parts())
    }

    /// The memory that this node's voter uses to remember the parts of other members, and its limit.
    #[doc(hidden)]
    pub fn subscribed_bytes(&self) -> Option<(usize, usize)> {
        let local = self.feature::<Replicas>().view()?.follower().local()?;
        Some(local.subscribed_bytes())
    }

    /// The voter that this node's partial replica follows, if it has reached that limit.
    #[doc(hidden)]
    pub fn voter_without_room(&self) -> Option<String> {
        let follower = self.feature::<Replicas>().view()?.follower();
        follower.full_source().map(str::to_owned)
    }

    /// Whether this node's replica is partial, and stays so when clients use it.
    pub(super) fn has_partial_replica(&self) -> bool {
        let replicas = self.feature::<Replicas>();
        replicas.is_partial() && !replicas.view().is_some_and(View::is_full)
    }

    /// Like [`Node::load_consistent_keys`], for a voter that applies its log to this replica.
    #[doc(hidden)]
    pub fn mirror_consistent_keys(&self, replica: &Replica) {
        self.view().mirror(replica);
    }

    /// Passes `keep` this member's replica whenever a snapshot replaces it that lacks some of its writes,
    /// as after a recovery or a rebuild. This never returns.
    pub async fn keep_displaced_keys<F: Future>(&self, keep: impl Fn(super::ConsistentStore) -> F) {
        let displaced = &self.feature::<Replicas>().displaced;
        let mut changes = displaced.subscribe();
        while changes.wait_for(Option::is_some).await.is_ok() {
            if let Some(keys) = displaced.send_replace(None) {
                keep(keys).await;
            }
        }
    }

    /// The live members whose release is too old to exchange data with.
    #[doc(hidden)]
    pub async fn outdated_members(&self) -> BTreeSet<String> {
        // Voters keep asking, which must not wake an idle node.
        if !(self.inner.admission.has_outdated_members).load(Ordering::Relaxed) {
            return BTreeSet::new();
        }
        let members = self.read(|core| core.outdated_members().map(str::to_owned).collect_set());
        members.await.unwrap_or_default()
    }

    /// Looks up the status of many members in one step. A member that is not listed has `None`.
    #[doc(hidden)]
    pub async fn statuses(&self, members: BTreeSet<String>) -> Vec<(String, Option<Status>)> {
        let statuses = self.read(move |core| {
            let with_status = |name: String| {
                let status = core.member(&name).map(|member| member.status);
                (name, status)
            };
            members.into_iter().map(with_status).collect()
        });
        statuses.await.unwrap_or_default()
    }

    /// Returns how current this node's replica of the consistent keys is, or `None` if nothing uses
    /// them on this node.
    pub fn consistent_freshness(&self) -> Option<Freshness> {
        self.feature::<Replicas>().view()?.reported_freshness()
    }

    /// Returns the name of the leading voter, or `None` if no leader is known to have a quorum or
    /// this node has no replica.
    pub fn consistent_leader(&self) -> Option<String> {
        self.feature::<Replicas>().view.get()?.leader()
    }

    /// Records the leader that the local voter follows.
    #[doc(hidden)]
    pub fn report_leader(&self, name: &str) {
        *write_lock(&self.feature::<Replicas>().voters_leader) = Some(name.to_owned());
    }

    /// Like [`Node::consistent_leader`], but also works on a voter before the keys are first used.
    #[doc(hidden)]
    pub fn last_known_leader(&self) -> Option<String> {
        let replicas = self.feature::<Replicas>();
        replicas
            .active_view()
            .map_or_else(|| read_lock(&replicas.voters_leader).clone(), View::leader)
    }

    /// Returns the sessions that this node's replica has seen end since the last call.
    #[doc(hidden)]
    pub fn take_ended_sessions(&self) -> Vec<super::EndedSession> {
        let view = self.feature::<Replicas>().view.get();
        view.map_or_default(|view| view.replica().take_ended_sessions())
    }

    /// See [`View::source`].
    pub(crate) fn replica_source(&self) -> Option<String> {
        self.feature::<Replicas>().view()?.source()
    }

    pub(super) fn view(&self) -> &View {
        self.feature::<Replicas>().view.get_or_init(|| {
            let view = View::partial(self.name(), self.feature::<Replicas>().started);
            view.follower().displaced = self.feature::<Replicas>().displaced.clone();
            view.follower().last_write = self.last_write(0);
            view.follower()
                .limit_memory(crate::memory::share(MEMORY_SHARE));
            let replica = view.clone();
            self.track_highest_revision(move || replica.highest_revision());
            let link = NodeLink(Arc::downgrade(&self.inner), self.inner.hub.marks());
            self.inner.runtime.spawn(boxed(view.clone().run(link)));
            self.inner
                .runtime
                .spawn(boxed(self.clone().adapt_to_profile(view.clone())));
            self.feature::<Replicas>().has_view.send_replace(true);
            view
        })
    }

    async fn adapt_to_profile(self, view: View) {
        if self.read(|core| core.config().is_wide_area()).await == Some(true) {
            view.follower().spare_line();
        }
    }

    /// Whether this node has a full replica that is loaded.
    pub(super) fn has_replica(&self) -> bool {
        let replicas = self.feature::<Replicas>();
        let is_complete = |view: &View| view.is_full() && view.covers(&[]);
        replicas.view().is_some_and(is_complete)
    }

    /// Waits until this node has a full replica that is loaded, without starting one. Returns `None`
    /// if the node stops first.
    pub(crate) async fn full_replica(&self) -> Option<ConsistentKv> {
        let loaded = async {
            let mut has_view = self.feature::<Replicas>().has_view.subscribe();
            _ = has_view.wait_for(|has_view| *has_view).await;
            self.view().full().await;
        };
        tokio::select! {
            biased;
            _ = self.stopped() => None,
            () = loaded => self.consistent_kv_if_there(),
        }
    }

    /// Converts an error from the view. A read changes nothing, so it is never in doubt.
    pub(super) fn view_error(&self, problem: Error) -> ConsistentError {
        if self.view().is_stopped() {
            return CommandError::Stopped.into();
        }
        let is_voter_too_old = problem.kind() == ErrorKind::Disabled;
        CommandError::Typed(if is_voter_too_old {
            let message =
                "the voters run a version of thane without locks and consistent keys; upgrade them";
            problem.with_message(message)
        } else {
            problem.with_kind(ErrorKind::Unavailable)
        })
        .into()
    }
}

const fn line_of(lane: Lane) -> u8 {
    match lane {
        Lane::Poll => out_of_band_line(service(0)),
        Lane::Confirm | Lane::Trial => service(0),
    }
}

/// A weak reference, so that the view does not keep a dropped node running.
struct NodeLink(Weak<Inner>, watch::Receiver<Marks>);

impl Link for NodeLink {
    async fn voters(&self) -> Option<Vec<String>> {
        match Node::upgrade(&self.0)?.authority().await {
            Err(CommandError::Stopped) => None,
            card => Some(card.ok().flatten().map_or_default(|card| card.voters)),
        }
    }

    async fn call(&self, lane: Lane, voter: String, request: Bytes) -> Result<Bytes, CallError> {
        let node = Node::upgrade(&self.0)
            .ok_or_else(|| CallError::NotSent(CommandError::Stopped.to_string()))?;
        node.call_on(line_of(lane), &voter, service(0), request, CALL_TIMEOUT)
            .await
    }

    async fn patience(&self, lane: Lane, voter: &str) -> Patience {
        match Node::upgrade(&self.0) {
            Some(node) => node.patience(voter, line_of(lane)).await,
            None => Patience::default(),
        }
    }

    async fn reconnect(&self, voters: Vec<String>) {
        if let Some(node) = Node::upgrade(&self.0) {
            node.reconnect(voters).await;
        }
    }

    fn marks(&self) -> watch::Receiver<Marks> {
        self.1.clone()
    }
}
