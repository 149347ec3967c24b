//! The handle of a running node, for applications.
//!
//! A handle has no state of the protocol. Each call is one message to the driver's task and one answer. No call takes
//! a lock that gossip needs.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use thane_core::{
    Answer, CommandError, Comparison, Config, Coordinate, Counters, DroppedPacket, Evidence, Input,
    LastAnswer, LifeState, Measurements, Member, Network, Node as Core, Outcome, Prune, Replay, Stats, Tags,
    Time, vivaldi,
};
use tokio::runtime::Handle;
use tokio::sync::{Mutex, mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use crate::addr::{self, JoinTarget};
use crate::addresses::PeerAddresses;
use crate::builder::Builder;
use crate::calls::Desk;
use crate::cells::{Cell, Switchboard};
use crate::consistent::Replicas;
use crate::driver::{Command, IoCounters, Search, Told};
use crate::error::{ForceLeaveError, JoinError, LeaveError, SetTagsError};
use crate::events::{Events, Hub};
use crate::kv::Store;
use crate::resolve::Resolver;
use crate::services::Directory;
use crate::topics::orderer::Orderer;

/// A running member of a cluster. This is a handle: cloning it is cheap, and when the last clone is dropped the node
/// stops, without leaving.
///
/// Several nodes may run in one process; they share nothing.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let web = thane::Node::builder().name("web").bind("127.0.0.1:0").start().await?;
/// let db = thane::Node::builder().name("db").bind("127.0.0.1:0").tag("role", "db").start().await?;
/// let report = web.join([db.local_addr().to_string()]).await?;
/// assert_eq!(report.contacted, 1);
/// assert_eq!(web.member("db").await.expect("we have just met").tags()["role"], "db");
/// db.leave().await?;
/// db.shutdown().await;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Node {
    pub(crate) inner: Arc<Inner>,
}

/// The state that all handles of one node share. It is dropped with the last handle. That closes the driver's
/// channels, and ends the driver.
pub(crate) struct Inner {
    pub(crate) name: String,
    pub(crate) local_addr: SocketAddr,
    pub(crate) advertise_addr: SocketAddr,
    pub(crate) networks: Vec<Network>,
    pub(crate) start: Instant,
    /// Where the driver runs.
    pub(crate) runtime: Handle,
    /// The age of the key ring at the start, according to its file.
    pub(crate) keyring_age: Duration,
    /// How the node looked when it started: the answer about itself if it fails before it can give a better one.
    pub(crate) first_self: Member,
    /// See [`Node::revision`].
    pub(crate) revision: Arc<AtomicU64>,
    pub(crate) commands: mpsc::Sender<Command>,
    pub(crate) stop: watch::Sender<bool>,
    pub(crate) stopped: watch::Receiver<Option<Stopped>>,
    /// The core at its end: what it knew can still be read.
    pub(crate) last: Arc<OnceLock<Last>>,
    pub(crate) hub: Arc<Hub>,
    pub(crate) resolver: Resolver,
    pub(crate) turns: Turns,
    /// Changes when there is something new to read in topics.
    pub(crate) topic_news: watch::Receiver<()>,
    pub(crate) store: Store,
    pub(crate) cell: Option<Cell>,
    /// The store that all cells share.
    pub(crate) shared: Store,
    pub(crate) system: Store,
    pub(crate) switchboard: Arc<Switchboard>,
    pub(crate) directory: Directory,
    /// Calls between members: who waits, and who answers.
    pub(crate) calls: Arc<Desk>,
    /// The client of the authority.
    pub(crate) orderer: Orderer,
    /// The consistent keys.
    pub(crate) replicas: Replicas,
    /// See [`Builder::typed_errors`].
    pub(crate) has_typed_errors: bool,
}

impl fmt::Debug for Inner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Inner").field("name", &self.name).finish_non_exhaustive()
    }
}

/// Callers that wait until the members can take more messages, in the order of their calls.
#[derive(Debug, Default)]
pub(crate) struct Turns {
    pub(crate) user_events: Mutex<()>,
    pub(crate) queries: Mutex<()>,
    pub(crate) topics: Mutex<()>,
    pub(crate) external_services: Mutex<()>,
}

/// How long a user event or a query may wait until the members can take it.
const TURN_MAX: Duration = Duration::from_secs(10);

/// How often a node that waits for its cluster looks whether it is there.
const SEARCH_CHECK: Duration = Duration::from_millis(20);

/// The last state of a stopped node.
pub(crate) struct Last {
    pub(crate) core: Box<Core>,
    pub(crate) io: IoCounters,
}

/// How and why a node stopped.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Stopped {
    /// [`Node::shutdown`] was called.
    Requested,
    /// The last handle was dropped.
    Dropped,
    /// The cluster voted that the node's name belongs to another node: the outcome of the vote.
    NameConflict(String),
    /// The node has failed, by a bug in Thane or because the tokio runtime has ended: the reason. Other members will
    /// detect its failure.
    Failed(String),
}

/// A sentence's end: `the node has stopped: ...`.
impl fmt::Display for Stopped {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Requested => f.write_str("its shutdown was asked for"),
            Self::Dropped => f.write_str("its last handle was dropped"),
            Self::NameConflict(vote) => write!(f, "its name belongs to another node: {vote}"),
            Self::Failed(why) => f.write_str(why),
        }
    }
}

/// The result of a join that has reached at least one member.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct JoinReport {
    /// The number of addresses with which state was exchanged. A name with several addresses counts once for each.
    pub contacted: usize,
    /// The other addresses, as they were given, with a sentence about each error.
    pub failed: Vec<(String, String)>,
}

/// Whether receivers may merge a user event with others of its name that they have not handled yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Coalesce {
    /// Only the latest one of this name matters.
    Yes,
    /// Each one matters.
    No,
}

impl Node {
    /// Settings for a new node; [`Builder::start`] starts it.
    pub fn builder() -> Builder {
        Builder::default()
    }

    pub(crate) fn new(inner: Inner) -> Self {
        Self { inner: Arc::new(inner) }
    }

    /// The node's name, its identity in the cluster.
    pub fn name(&self) -> &str {
        &self.inner.name
    }

    /// The address it listens on, UDP and TCP alike. The IP may be a wildcard; the port is the real one.
    pub fn local_addr(&self) -> SocketAddr {
        self.inner.local_addr
    }

    /// The address that the node announces.
    pub fn advertise_addr(&self) -> SocketAddr {
        self.inner.advertise_addr
    }

    /// The networks that it is on, with its address on each; see [`crate::Builder::network`].
    pub fn networks(&self) -> &[Network] {
        &self.inner.networks
    }

    /// Now, on the clock of [`Member::state_since`] and of the times in [`Evidence`] and [`crate::Cause`]. It starts with
    /// the node.
    pub fn now(&self) -> Time {
        Time::from_start(self.inner.start.elapsed())
    }

    /// Joins the cluster of these addresses. User events from before the join are not delivered.
    ///
    /// Each address is `[name/]host[:port]`; the port defaults to this node's own. A host name stands for all its
    /// addresses (at most 64). A name whose first label begins with an underscore (`_serf._tcp.example.com`), or that
    /// is written `dnssrv+NAME`, is a service: it stands for the hosts and ports of its SRV records, best priority
    /// first. Names are resolved at each call, see [`Builder::dns_servers`]. One address that answers is enough, but
    /// all are tried. An empty list succeeds.
    ///
    /// The argument can be a single address, and other types than text: see [`PeerAddresses`].
    ///
    /// If the future is dropped, the join goes on once the names are resolved.
    ///
    /// # Errors
    /// [`JoinError::NoneContacted`] with every reason, [`JoinError::AfterLeave`], [`JoinError::Stopped`]. A service
    /// that may start before the others should not end at the first: [`Builder::seeds`] keeps trying.
    pub async fn join<I, Kind>(&self, addrs: I) -> Result<JoinReport, JoinError>
    where
        I: PeerAddresses<Kind>,
    {
        self.join_with(addrs, Replay::Ignore).await
    }

    /// As [`Node::join`], with the choice of hearing the user events that the peers still remember.
    ///
    /// # Errors
    /// As [`Node::join`].
    pub async fn join_with<I, Kind>(&self, addrs: I, replay: Replay) -> Result<JoinReport, JoinError>
    where
        I: PeerAddresses<Kind>,
    {
        self.join_given(addrs.into_texts(), replay).await
    }

    async fn join_given(&self, given: Vec<String>, replay: Replay) -> Result<JoinReport, JoinError> {
        // On the node's own runtime: the caller may have another one, or none.
        let (resolver, port) = (self.inner.resolver.clone(), self.inner.local_addr.port());
        let resolved = async move { addr::resolve_join(&resolver, &given, port).await };
        let (targets, mut failed) =
            self.inner.runtime.spawn(resolved).await.map_err(|_ended| JoinError::Stopped)?;
        let addrs = targets.iter().map(|target| target.addr).collect();
        let joined = self.carry_out(Input::Join { addrs, replay }, |outcome| match outcome {
            Outcome::Join { contacted, failed } => Ok((contacted, failed)),
            other => Err(other),
        });
        let (contacted, not_contacted) = joined.await.map_err(|refused| match refused {
            CommandError::JoinAfterLeave => JoinError::AfterLeave,
            _ => JoinError::Stopped,
        })?;
        failed.extend(JoinTarget::blame(&targets, &not_contacted));
        if contacted == 0 && !failed.is_empty() {
            return Err(JoinError::NoneContacted(failed));
        }
        Ok(JoinReport { contacted, failed })
    }

    /// Waits until the node is in the cluster that its [seeds](Builder::seeds) lead to: one of its members has answered, and they have
    /// exchanged their state, the definitions of topics included. Messages and keys may still be on their way. Returns at once if
    /// the node has no seeds, or is the only seed itself.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// use std::time::Duration;
    /// use thane::Node;
    ///
    /// let db = Node::builder().name("db").bind("127.0.0.1:0").start().await?;
    /// let web = Node::builder().name("web").bind("127.0.0.1:0").seeds(db.local_addr()).start().await?;
    /// web.joined(Duration::from_secs(10)).await?;
    /// assert_eq!(web.members().await.len(), 2);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`JoinError::NoneContacted`] if nobody has answered by the end of `patience`, with each seed and the reason. The node goes on looking, so the
    /// first member of a cluster may pass over this. [`JoinError::AfterLeave`], [`JoinError::Stopped`].
    pub async fn joined(&self, patience: Duration) -> Result<(), JoinError> {
        let begun = Instant::now();
        loop {
            let search = self.ask(|reply| Command::Search { reply }).await.ok_or(JoinError::Stopped)?;
            let left = patience.saturating_sub(begun.elapsed());
            let is_late = left.is_zero();
            match search {
                Search::Over => return Ok(()),
                Search::Exchanging if is_late => return Ok(()),
                Search::Left => return Err(JoinError::AfterLeave),
                Search::Alone { seeds, failed } if is_late => {
                    return Err(JoinError::NoneContacted(with_the_silent(seeds, failed, patience)));
                }
                Search::Exchanging | Search::Alone { .. } => {}
            }
            self.pause_until(Instant::now() + left.min(SEARCH_CHECK)).await.ok_or(JoinError::Stopped)?;
        }
    }

    /// Replaces the names for discovery that [`Builder::seeds`] sets at the start. Without names, there is no
    /// discovery. It begins at once if the node knows no other live member.
    ///
    /// If the future is dropped, the change still takes effect. A node that has stopped ignores it.
    pub async fn set_seeds<I, Kind>(&self, names: I)
    where
        I: PeerAddresses<Kind>,
    {
        let names = names.into_texts();
        // `None`: it has stopped.
        _ = self.ask(|reply| Command::SetSeeds { names, reply }).await;
    }

    /// Leaves the cluster gracefully: announces it, and waits until that has spread. The node still runs afterwards,
    /// to answer probes and queries; end it with [`Node::shutdown`]. It cannot join again.
    ///
    /// Does nothing if the node has left already. If the future is dropped, the leave goes on.
    ///
    /// # Errors
    /// [`LeaveError::InProgress`] while another leave is under way, [`LeaveError::Stopped`].
    pub async fn leave(&self) -> Result<(), LeaveError> {
        let left = self.carry_out(Input::Leave, |outcome| match outcome {
            Outcome::Leave => Ok(()),
            other => Err(other),
        });
        left.await.map_err(|refused| match refused {
            CommandError::LeaveInProgress => LeaveError::InProgress,
            _ => LeaveError::Stopped,
        })
    }

    /// Announces that a failed member has left for good. [`Prune::Erase`] also removes it from the list at once.
    ///
    /// If the future is dropped, the force-leave still takes effect.
    ///
    /// # Errors
    /// If it is refused, or could not be spread in time.
    pub async fn force_leave(&self, name: &str, prune: Prune) -> Result<(), ForceLeaveError> {
        let spread =
            self.carry_out(Input::ForceLeave { name: name.to_owned(), prune }, |outcome| match outcome {
                Outcome::ForceLeave(spread) => Ok(spread),
                other => Err(other),
            });
        Ok(spread.await??)
    }

    /// Sends a user event to every member, this one included. Returns its Lamport time.
    ///
    /// Members forget events quickly when many arrive. So this waits while this node and others send more than
    /// members can take, and callers take turns. An event that was sent reaches every live member.
    ///
    /// If the future is dropped, the event may or may not be sent.
    ///
    /// # Errors
    /// If it is too large, it could not be sent for 10 s ([`CommandError::NotYet`]), or the node has stopped. Nothing
    /// is sent then.
    pub async fn user_event(
        &self,
        name: &str,
        payload: impl Into<Bytes>,
        coalesce: Coalesce,
    ) -> Result<u64, CommandError> {
        let (payload, coalesce): (Bytes, bool) = (payload.into(), coalesce == Coalesce::Yes);
        let send = async || {
            let event = Input::UserEvent { name: name.to_owned(), payload: payload.clone(), coalesce };
            Some(match self.tell(event).await? {
                Told::Answer(Answer::UserEvent(sent)) => sent,
                other => Err(other.unexpected()),
            })
        };
        self.in_turn(&self.inner.turns.user_events, send).await.unwrap_or(Err(CommandError::Stopped))
    }

    /// Replaces and announces the node's tags.
    ///
    /// If the future is dropped, the change still takes effect.
    ///
    /// # Errors
    /// If they are too large (512 bytes encoded), or could not be spread in time.
    pub async fn set_tags(&self, tags: Tags) -> Result<(), SetTagsError> {
        let spread = self.carry_out(Input::SetTags(tags), |outcome| match outcome {
            Outcome::SetTags(spread) => Ok(spread),
            other => Err(other),
        });
        Ok(spread.await??)
    }

    /// The node's own tags.
    ///
    /// This and the other questions below are answered from what the node knew last once it has stopped. Dropping their
    /// futures has no effect.
    pub async fn tags(&self) -> Tags {
        self.read(|core| core.config().tags.clone()).await.unwrap_or_else(|| self.inner.first_self.tags())
    }

    /// All known members in any status, ordered by name. This node is among them.
    pub async fn members(&self) -> Vec<Member> {
        self.read(|core| core.members().collect()).await.unwrap_or_default()
    }

    /// A counter of everything that this node receives or does. While it stays the same, so do [`Node::members`] and
    /// their statuses, so a frequent reader can cache them. Reading it does not involve the node's task.
    pub fn revision(&self) -> u64 {
        self.inner.revision.load(Ordering::Acquire)
    }

    /// The member of this name.
    pub async fn member(&self, name: &str) -> Option<Member> {
        let name = name.to_owned();
        self.read(move |core| core.member(&name)).await.flatten()
    }

    /// This node itself.
    pub async fn local_member(&self) -> Member {
        self.read(Core::local).await.unwrap_or_else(|| self.inner.first_self.clone())
    }

    /// A reading of its numbers.
    pub async fn stats(&self) -> Stats {
        self.read(Core::stats).await.unwrap_or_default()
    }

    /// Its counters.
    pub async fn counters(&self) -> Counters {
        self.read(Core::counters).await.unwrap_or_default()
    }

    /// Counters of its sockets: what was lost on the way between the operating system and the protocol.
    pub async fn io_counters(&self) -> IoCounters {
        match self.ask(|reply| Command::ReadIo { reply }).await {
            Some(counters) => counters,
            None => self.inner.last.get().map(|last| last.io).unwrap_or_default(),
        }
    }

    /// Measurements since the last call: durations and sizes of single operations, for metrics that need more than a
    /// sum. The first call starts them. Empty once the node has stopped.
    ///
    /// They are for one reader, since a call removes them. If the future is dropped, they may be lost.
    pub async fn take_measurements(&self) -> Measurements {
        self.ask(|reply| Command::TakeMeasurements { reply }).await.unwrap_or_default()
    }

    /// Why a member is in the state it is in: the last changes of its life as this node saw them, the oldest first. At
    /// most eight are kept.
    pub async fn evidence(&self, name: &str) -> Vec<Evidence> {
        let name = name.to_owned();
        self.read(move |core| core.evidence(&name)).await.unwrap_or_default()
    }

    /// A member's last answer to a probe of this node. `None` if there was none.
    pub async fn last_answer(&self, name: &str) -> Option<LastAnswer> {
        let name = name.to_owned();
        self.read(move |core| core.last_answer(&name)).await.flatten()
    }

    /// The last answer of each member that has answered a probe of this node.
    pub async fn last_answers(&self) -> BTreeMap<Arc<str>, LastAnswer> {
        let all = self.read(|core| {
            let of = |member: Member| Some((Arc::clone(&member.name), core.last_answer(&member.name)?));
            core.members().filter_map(of).collect()
        });
        all.await.unwrap_or_default()
    }

    /// The last comparison of the member list with that of another member: it comes with each periodic exchange of state. `None` before the
    /// first one, and where all others run Serf.
    pub async fn last_comparison(&self) -> Option<Comparison> {
        self.read(Core::last_comparison).await.flatten()
    }

    /// The time at which a suspect will be declared dead, if it does not refute and no further member accuses it, on
    /// the clock of [`Node::now`]. `None` for members that are not suspect.
    pub async fn suspicion_ends(&self, name: &str) -> Option<Time> {
        let name = name.to_owned();
        self.read(move |core| core.suspicion_ends(&name)).await.flatten()
    }

    /// The last packet that could not be used: who sends with another key or label, or something else than gossip.
    pub async fn last_dropped_packet(&self) -> Option<DroppedPacket> {
        self.read(|core| core.last_dropped_packet().cloned()).await.flatten()
    }

    /// The present settings, with the present tags and keys. `None` if the node has failed without returning them.
    pub async fn config(&self) -> Option<Config> {
        self.read(|core| core.config().clone()).await
    }

    /// Where the node lies in the network's space, in which distance is round trip time. `None` when coordinates are turned
    /// off ([`crate::Config::coordinates`]).
    pub async fn coordinate(&self) -> Option<Coordinate> {
        self.read(Core::coordinate).await.flatten()
    }

    /// The coordinate in a member's last ack to this node. `None` for a member that is unknown or was not probed yet.
    pub async fn cached_coordinate(&self, name: &str) -> Option<Coordinate> {
        let name = name.to_owned();
        self.read(move |core| core.cached_coordinate(&name)).await.flatten()
    }

    /// The estimated round trip between two members, of which this node may be one. `None` until both have a coordinate.
    ///
    /// Each member measures one round trip a probe interval, so an estimate takes some dozens of these to become good.
    pub async fn rtt(&self, a: &str, b: &str) -> Option<Duration> {
        let (a, b) = (a.to_owned(), b.to_owned());
        let both = self.read(move |core| Some((core.cached_coordinate(&a)?, core.cached_coordinate(&b)?)));
        let (a, b) = both.await.flatten()?;
        vivaldi::distance(&a, &b)
    }

    /// The coordinates of all members that have one, this node included.
    pub async fn coordinates(&self) -> BTreeMap<Arc<str>, Coordinate> {
        let all = self.read(|core| {
            let of = |member: Member| Some((Arc::clone(&member.name), core.cached_coordinate(&member.name)?));
            core.members().filter_map(of).collect()
        });
        all.await.unwrap_or_default()
    }

    /// The estimated round trips from a member to all others, and none to itself; see [`Node::rtt`]. Members without a coordinate are
    /// missing.
    pub async fn round_trips(&self, from: &str) -> BTreeMap<Arc<str>, Duration> {
        let from = from.to_owned();
        let all = self.read(move |core| {
            let Some(origin) = core.cached_coordinate(&from) else { return BTreeMap::new() };
            let to = |member: Member| {
                let distance = vivaldi::distance(&origin, &core.cached_coordinate(&member.name)?)?;
                Some((
                    Arc::clone(&member.name),
                    if *member.name == *from { Duration::ZERO } else { distance },
                ))
            };
            core.members().filter_map(to).collect()
        });
        all.await.unwrap_or_default()
    }

    /// Whether the node is alive, leaving or has left.
    pub async fn life_state(&self) -> LifeState {
        self.read(Core::life_state).await.unwrap_or(LifeState::Alive)
    }

    /// Subscribes to what happens from now on. For what happened before, [`Builder::start_with_events`] subscribes
    /// before the first event, and [`Node::members`], called after this, gives the present.
    pub fn events(&self) -> Events {
        self.inner.hub.subscribe()
    }

    /// Stops the node at once, without leaving: the others will see it fail, unless [`Node::leave`] came before. When it
    /// returns all its tasks have ended and its ports are free. Calling it again does nothing.
    ///
    /// If the future is dropped the node stops all the same.
    pub async fn shutdown(&self) {
        self.inner.stop.send_replace(true);
        self.stopped().await;
    }

    /// Waits until the node has stopped, and returns the reason. Cancel-safe.
    pub async fn stopped(&self) -> Stopped {
        self.watch_stopped().await
    }

    /// As [`Node::stopped`], without keeping the node alive.
    pub(crate) fn watch_stopped(&self) -> impl Future<Output = Stopped> + use<> {
        let mut stopped = self.inner.stopped.clone();
        async move {
            match stopped.wait_for(Option::is_some).await.map(|stopped| stopped.clone()) {
                Ok(Some(stopped)) => stopped,
                Ok(None) | Err(_) => {
                    Stopped::Failed("the tokio runtime that ran the node has ended".to_owned())
                }
            }
        }
    }

    /// The age of the key ring at the node's start; zero without a file.
    pub(crate) fn first_keyring_age(&self) -> Duration {
        self.inner.keyring_age
    }

    /// Passes an input to the core, and waits for the result. `None` if the node has stopped.
    pub(crate) async fn tell(&self, input: Input) -> Option<Told> {
        self.ask(|reply| Command::Tell { input, reply }).await
    }

    /// Has the core do something that takes time, and waits for its end. `read` takes the kind of outcome that belongs to it, and gives
    /// back any other.
    pub(crate) async fn carry_out<T>(
        &self,
        command: Input,
        read: impl FnOnce(Outcome) -> Result<T, Outcome>,
    ) -> Result<T, CommandError> {
        match self.tell(command).await.ok_or(CommandError::Stopped)? {
            Told::Done(outcome) => read(outcome).map_err(|other| Told::Done(other).unexpected()),
            Told::Answer(Answer::Op(Err(refused))) => Err(refused),
            other => Err(other.unexpected()),
        }
    }

    /// Sends a command and waits for its answer; `None` if the node has stopped.
    pub(crate) async fn ask<T>(&self, command: impl FnOnce(oneshot::Sender<T>) -> Command) -> Option<T> {
        let (reply, answer) = oneshot::channel();
        self.inner.commands.send(command(reply)).await.ok()?;
        answer.await.ok()
    }

    /// Tries to send something until the members can take it; `None` if the node has stopped.
    pub(crate) async fn in_turn<T, F>(
        &self,
        turns: &Mutex<()>,
        send: impl Fn() -> F,
    ) -> Option<Result<T, CommandError>>
    where
        F: Future<Output = Option<Result<T, CommandError>>>,
    {
        let deadline = Instant::now() + TURN_MAX;
        let _turn = match turns.try_lock() {
            Ok(turn) => Some(turn),
            Err(_taken) => tokio::select! {
                turn = turns.lock() => Some(turn),
                // A caller that had no turn in time gets one attempt.
                _ = self.pause_until(deadline) => None,
            },
        };
        loop {
            match send().await {
                Some(Err(CommandError::NotYet { retry_after, .. }))
                    if Instant::now() + retry_after < deadline =>
                {
                    self.pause_until(Instant::now() + retry_after).await?;
                }
                answer => return answer,
            }
        }
    }

    /// Waits for this on the node's own runtime, but not longer than that.
    pub(crate) async fn within<T>(&self, patience: Duration, what: impl Future<Output = T>) -> Option<T> {
        tokio::pin!(what);
        tokio::select! {
            // The timer is a task, which a future that is ready does not need.
            biased;
            done = &mut what => Some(done),
            _ = self.pause_until(Instant::now() + patience) => None,
        }
    }

    /// Waits on the node's own runtime, since the caller may have none; `None` if that has ended.
    pub(crate) async fn pause_until(&self, moment: Instant) -> Option<()> {
        if Handle::try_current().is_ok_and(|it| it.id() == self.inner.runtime.id()) {
            sleep_until(moment).await;
            return Some(());
        }
        // The task ends with the set.
        let mut timer = JoinSet::new();
        timer.spawn_on(async move { sleep_until(moment).await }, &self.inner.runtime);
        timer.join_next().await?.ok()
    }

    /// Hands the driver a command of a test's own.
    #[cfg(test)]
    pub(crate) async fn inject(&self, command: Command) {
        self.inner.commands.send(command).await.unwrap_or_else(|_stopped| panic!("the node has stopped"));
    }

    /// Reads something from the core, or from what is left of it; `None` if nothing is.
    pub(crate) async fn read<T, F>(&self, read: F) -> Option<T>
    where
        T: Send + 'static,
        F: FnOnce(&Core) -> T + Clone + Send + 'static,
    {
        let remote = read.clone();
        let answer = self
            .ask(|reply| {
                // If the caller has given up, the result is dropped.
                Command::Read(Box::new(move |core| drop(reply.send(remote(core)))))
            })
            .await;
        if answer.is_some() {
            return answer;
        }
        self.stopped().await;
        self.inner.last.get().map(|last| read(&last.core))
    }
}

/// The seeds that have failed, and those without any answer.
fn with_the_silent(
    seeds: Vec<String>,
    mut failed: Vec<(String, String)>,
    patience: Duration,
) -> Vec<(String, String)> {
    for seed in seeds {
        if failed.iter().all(|(given, _)| *given != seed) {
            let why = format!("Failed to join {seed}: no answer within {patience:?}");
            failed.push((seed, why));
        }
    }
    failed
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Node")
            .field("name", &self.inner.name)
            .field("local_addr", &self.inner.local_addr)
            .field("advertise_addr", &self.inner.advertise_addr)
            .finish_non_exhaustive()
    }
}
