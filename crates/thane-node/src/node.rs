//! The application's handle to a running node.
//!
//! A handle holds no protocol state. Each call is one message to the driver task and one response.
//! No call takes a lock that gossip needs.

mod admission;
#[cfg(feature = "layers")]
mod features;

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use thane_core::{
    Answer, CommandError, Comparison, Config, Coordinate, Counters, DroppedPacket, Evidence, Input,
    LastAnswer, LifeState, Measurements, Member, Network, Node as Core, Outcome, Prune, Replay,
    State, Stats, Tags, Time, vivaldi,
};
use thane_wire::CollectExt;
use tokio::runtime::Handle;
use tokio::sync::{Mutex, oneshot};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use crate::addr::{self, JoinTarget};
use crate::addresses::PeerAddresses;
pub(crate) use crate::driver::Inner;
use crate::driver::events::Events;
use crate::driver::query::{Query, QueryReplies};
use crate::driver::{Command, IoCounters, Response, Search, SeedSource, Stopped};
use crate::error::{ForceLeaveError, JoinError, LeaveError, QueryError, SetTagsError};

/// A handle to a running cluster member. Clones are cheap. When the last clone is dropped, the node
/// stops without leaving.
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
/// assert_eq!(web.member("db").await.expect("db has joined").tags()["role"], "db");
/// db.leave().await?;
/// db.shutdown().await;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Node {
    pub(crate) inner: Arc<Inner>,
}

/// Maximum time that a user event or query waits until the cluster can absorb it.
const TURN_MAX: Duration = Duration::from_secs(10);

/// How often a node that is waiting to join checks its progress.
const SEARCH_CHECK: Duration = Duration::from_millis(20);

/// The result of a join that reached at least one member.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct JoinReport {
    /// The number of addresses with which state was exchanged. A name with several addresses counts
    /// once for each.
    pub contacted: usize,
    /// The addresses that failed, as they were given, each with its error message.
    pub failed: Vec<(String, String)>,
}

/// Whether receivers may merge a user event with other pending events of the same name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Coalesce {
    /// Only the latest event with this name matters.
    Yes,
    /// Every event matters.
    No,
}

impl Node {
    /// The node's name, which identifies it in the cluster.
    pub fn name(&self) -> &str {
        &self.inner.name
    }

    /// The address that the node listens on for both UDP and TCP. The IP may be a wildcard; the
    /// port is the actual port.
    pub fn local_addr(&self) -> SocketAddr {
        self.inner.addresses.borrow().local
    }

    /// The address that the node advertises. It can change while the node runs; see
    /// [`Builder::advertise`](crate::Builder::advertise).
    pub fn advertise_addr(&self) -> SocketAddr {
        self.inner.addresses.borrow().advertised
    }

    /// Waits until the node advertises an address other than `known`, and returns it. Returns
    /// `None` once the node has stopped.
    #[doc(hidden)]
    pub async fn advertise_addr_changed(&self, known: SocketAddr) -> Option<SocketAddr> {
        let mut addresses = self.inner.addresses.clone();
        addresses
            .wait_for(|now| now.advertised != known)
            .await
            .ok()
            .map(|now| now.advertised)
    }

    /// An address that the node listens on or advertises, but that this machine no longer has.
    pub fn lost_address(&self) -> Option<IpAddr> {
        self.inner.addresses.borrow().lost
    }

    /// The node's networks, with its address on each at startup; see [`crate::Builder::network`].
    pub fn networks(&self) -> &[Network] {
        &self.inner.networks
    }

    /// The current time on the node's clock, which starts with the node. [`Member::state_since`]
    /// and the times in [`Evidence`] and [`crate::Cause`] use this clock.
    pub fn now(&self) -> Time {
        Time::from_start(self.inner.start.elapsed())
    }

    /// How long the latest write to the node's storage took, or has taken so far. It is zero after
    /// an idle minute.
    pub fn disk_write_time(&self) -> Duration {
        self.inner.disk_timer.latest()
    }

    /// Joins a cluster through these addresses. User events from before the join are not delivered.
    ///
    /// Each address has the form `[name/]host[:port]`, and the port defaults to this node's port. A
    /// host name expands to all its addresses (at most 64). A name that starts with an underscore
    /// (`_serf._tcp.example.com`), or that is written `dnssrv+NAME`, expands to the hosts and ports
    /// of its SRV records, in priority order. Names are resolved on every call; see
    /// [`Builder::dns_servers`](crate::Builder::dns_servers). All addresses are tried, and the join
    /// succeeds if at least one responds. An empty list also succeeds.
    ///
    /// The argument can also be a single address, and need not be a string: see [`PeerAddresses`].
    ///
    /// Once the names are resolved, the join continues even if the future is dropped.
    ///
    /// # Errors
    /// [`JoinError::NoneContacted`] with the error for each address, [`JoinError::AfterLeave`] or
    /// [`JoinError::Stopped`]. A service that may start before its peers should not exit on
    /// `NoneContacted`; use [`Builder::seeds`](crate::Builder::seeds), which keeps retrying.
    pub async fn join<I, Kind>(&self, addrs: I) -> Result<JoinReport, JoinError>
    where
        I: PeerAddresses<Kind>,
    {
        self.join_with(addrs, Replay::Ignore).await
    }

    /// Like [`Node::join`], but can replay the user events that the peers still remember.
    ///
    /// # Errors
    /// See [`Node::join`].
    pub async fn join_with<I, Kind>(
        &self,
        addrs: I,
        replay: Replay,
    ) -> Result<JoinReport, JoinError>
    where
        I: PeerAddresses<Kind>,
    {
        self.join_given(addrs.into_texts(), replay).await
    }

    async fn join_given(
        &self,
        given: Vec<String>,
        replay: Replay,
    ) -> Result<JoinReport, JoinError> {
        // Resolve on the node's runtime, because the caller may have a different runtime or none.
        let resolver = self.inner.resolver.clone();
        let port = self.local_addr().port();
        let resolved = async move { addr::resolve_join(&resolver, &given, port).await };
        let (targets, mut failed) = self
            .inner
            .runtime
            .spawn(resolved)
            .await
            .map_err(|_ended| JoinError::Stopped)?;
        let mut addrs: Vec<_> = targets.iter().map(|target| target.addr).collect();
        let mut withheld = 0;
        if !failed.is_empty() {
            let resolved = addrs.clone();
            // The cluster may be behind the names that did not resolve, so the core must see this
            // attempt fail.
            if self.read(move |core| core.is_only_seed(&resolved)).await == Some(true) {
                withheld = std::mem::take(&mut addrs).len();
            }
        }
        let joined = self.carry_out(Input::Join { addrs, replay }, |outcome| match outcome {
            Outcome::Join { contacted, failed } => Ok((contacted, failed)),
            other => Err(other),
        });
        let (contacted, not_contacted) = joined.await.map_err(|refused| match refused {
            CommandError::JoinAfterLeave => JoinError::AfterLeave,
            _ => JoinError::Stopped,
        })?;
        // As in Serf, the node's own address counts as contacted.
        let contacted = contacted + withheld;
        failed.extend(JoinTarget::blame(&targets, &not_contacted));
        if contacted == 0 && !failed.is_empty() {
            return Err(JoinError::NoneContacted(failed));
        }
        Ok(JoinReport { contacted, failed })
    }

    /// Waits until the node has joined the cluster through its [seeds](crate::Builder::seeds): a
    /// member has responded and the two have exchanged state, including topic definitions. Messages
    /// and keys may still be in transit. Returns immediately if the node has no seeds, or is its
    /// own only seed.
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
    /// [`JoinError::NoneContacted`], with the error for each seed, if no member responds within
    /// `timeout`. The node keeps trying, so the first member of a cluster can ignore this error.
    /// Also [`JoinError::AfterLeave`] or [`JoinError::Stopped`].
    pub async fn joined(&self, timeout: Duration) -> Result<(), JoinError> {
        let begun = Instant::now();
        loop {
            let search = self
                .ask(|reply| Command::Search { reply })
                .await
                .ok_or(JoinError::Stopped)?;
            let left = timeout.saturating_sub(begun.elapsed());
            let is_late = left.is_zero();
            match search {
                Search::Over => return Ok(()),
                Search::Exchanging if is_late => return Ok(()),
                Search::Left => return Err(JoinError::AfterLeave),
                Search::Alone { seeds, failed, .. } if is_late => {
                    return Err(JoinError::NoneContacted(with_the_silent(
                        seeds, failed, timeout,
                    )));
                }
                Search::Exchanging | Search::Alone { .. } => {}
            }
            self.pause_until(Instant::now() + left.min(SEARCH_CHECK))
                .await
                .ok_or(JoinError::Stopped)?;
        }
    }

    /// Replaces the seeds that [`Builder::seeds`](crate::Builder::seeds) set at startup. An empty
    /// list disables discovery. Discovery starts immediately if the node knows no other live
    /// member.
    ///
    /// If the future is dropped, the change still takes effect. A node that has stopped ignores it.
    pub async fn set_seeds<I, Kind>(&self, names: I)
    where
        I: PeerAddresses<Kind>,
    {
        let names = names.into_texts();
        // There is nothing to do if the node has stopped.
        _ = self
            .ask(|reply| Command::SetSeeds {
                names,
                source: None,
                reply,
            })
            .await;
    }

    /// Like [`Node::set_seeds`], but each lookup also calls `source` for more addresses, for
    /// example from a cloud's API. The members of a cluster take turns, so the total rate of calls
    /// does not grow with the cluster. A node that is alone calls it with a backoff. `source` runs
    /// on the node's runtime, and must end within a bounded time.
    pub async fn set_seeds_with<I, Kind, F>(
        &self,
        names: I,
        source: impl Fn() -> F + Send + Sync + 'static,
    ) where
        I: PeerAddresses<Kind>,
        F: Future<Output = Vec<String>> + Send + 'static,
    {
        let names = names.into_texts();
        let source = Some(SeedSource(Arc::new(move || Box::pin(source()))));
        _ = self
            .ask(|reply| Command::SetSeeds {
                names,
                source,
                reply,
            })
            .await;
    }

    /// The seeds that respond but belong to another cluster, each with the evidence. If this node
    /// has not tried its seeds recently and `timeout` is not zero, it tries them first, and waits
    /// that long for the result.
    pub async fn foreign_seeds(&self, timeout: Duration) -> Vec<(SocketAddr, String)> {
        let deadline = Instant::now() + timeout;
        if !timeout.is_zero() {
            self.submit(Input::VisitSeeds).await;
        }
        while Instant::now() < deadline && self.read(Core::is_visiting_seeds).await == Some(true) {
            self.pause_until(deadline.min(Instant::now() + SEARCH_CHECK))
                .await;
        }
        self.read(Core::foreign_seeds).await.unwrap_or_default()
    }

    /// The last address that sent an HTTP request to the gossip port.
    #[doc(hidden)]
    pub async fn last_http_client(&self) -> Option<IpAddr> {
        self.read(Core::last_http_client).await.flatten()
    }

    /// Leaves the cluster gracefully: announces the leave and waits until it has propagated. The
    /// node keeps running afterward to respond to probes and queries, so stop it with
    /// [`Node::shutdown`]. It cannot join again.
    ///
    /// Does nothing if the node has already left. If the future is dropped, the leave continues.
    ///
    /// # Errors
    /// [`LeaveError::InProgress`] while another leave is in progress, or [`LeaveError::Stopped`].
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

    /// Announces that a failed member has left permanently. [`Prune::Erase`] also removes it from
    /// the member list immediately.
    ///
    /// If the future is dropped, the force-leave still takes effect.
    ///
    /// # Errors
    /// If the request is rejected, or could not be broadcast in time.
    pub async fn force_leave(&self, name: &str, prune: Prune) -> Result<(), ForceLeaveError> {
        self.ensure_admitted()?;
        let spread = self.carry_out(
            Input::ForceLeave {
                name: name.to_owned(),
                prune,
            },
            |outcome| match outcome {
                Outcome::ForceLeave(spread) => Ok(spread),
                other => Err(other),
            },
        );
        Ok(spread.await??)
    }

    /// Sends a user event to every member, including this one. Returns its Lamport time.
    ///
    /// Members forget events quickly when many arrive. This method therefore waits while the
    /// cluster is sending more than members can absorb, and concurrent callers take turns. Once
    /// sent, an event reaches every live member.
    ///
    /// A node that has just started waits up to 10 s for its first attempt to reach its
    /// [seeds](crate::Builder::seeds). If that fails, it is the only member that it knows of. To
    /// require a cluster, await [`Node::joined`] first.
    ///
    /// If the future is dropped, the event may or may not be sent.
    ///
    /// # Errors
    /// If the event is too large, it could not be sent within 10 s ([`CommandError::NotYet`]), or
    /// the node has stopped. Nothing is sent in these cases.
    pub async fn user_event(
        &self,
        name: &str,
        payload: impl Into<Bytes>,
        coalesce: Coalesce,
    ) -> Result<u64, CommandError> {
        self.ensure_admitted()?;
        let payload: Bytes = payload.into();
        let coalesce = coalesce == Coalesce::Yes;
        let send = async || {
            let event = Input::UserEvent {
                name: name.to_owned(),
                payload: payload.clone(),
                coalesce,
            };
            Some(match self.submit(event).await? {
                Response::Answer(Answer::UserEvent(sent)) => sent,
                other => Err(other.unexpected()),
            })
        };
        self.in_turn(&self.inner.user_event_turn, send)
            .await
            .unwrap_or(Err(CommandError::Stopped))
    }

    /// Sends a query to some or all members, including this node. It reaches the others through
    /// gossip, in about a second. Drop the replies once you have enough. A node that has just
    /// started waits for its seeds, as in [`Node::user_event`].
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// use thane::{Event, Node, Query, Reply};
    ///
    /// let (node, mut events) = Node::builder().name("web").bind("127.0.0.1:0").start_with_events().await?;
    /// let mut replies = node.query(Query::new("load").acks()).await?;
    ///
    /// // Each member responds to the queries that it recognizes.
    /// while let Some(event) = events.next().await {
    ///     if let Event::Query(query) = event {
    ///         query.respond("0.42").await?;
    ///         break;
    ///     }
    /// }
    ///
    /// assert!(matches!(replies.next().await, Some(Reply::Ack { .. })));
    /// let Some(Reply::Response { from, payload }) = replies.next().await else { panic!("expected a response") };
    /// assert_eq!((&*from, &*payload), ("web", b"0.42".as_slice()));
    /// assert_eq!(replies.next().await, None, "all members have responded");
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// If the query is too large (over 1024 bytes encoded), or this node already has 1024 queries
    /// in progress. Also if queries are being sent faster than members can absorb them and this one
    /// could not be sent within 10 s ([`thane_core::CommandError::NotYet`]). Nothing is sent in
    /// these cases.
    pub async fn query(&self, query: Query) -> Result<QueryReplies, QueryError> {
        self.ensure_admitted()?;
        let send = async || {
            let Query {
                name,
                payload,
                params,
            } = query.clone();
            Some(
                match self
                    .submit(Input::Query {
                        name,
                        payload,
                        params,
                    })
                    .await?
                {
                    Response::Replies(replies) => Ok(replies),
                    Response::Answer(Answer::Query(Err(refused))) => Err(refused),
                    other => Err(other.unexpected()),
                },
            )
        };
        Ok(self
            .in_turn(&self.inner.query_turn, send)
            .await
            .ok_or(QueryError::Stopped)??)
    }

    /// Sends a command to a layer and returns its response. See
    /// [`Builder::layer`](crate::Builder::layer).
    ///
    /// If the future is dropped, the layer may or may not have received the command.
    ///
    /// # Errors
    /// [`CommandError::Layer`] with the layer's error message, [`CommandError::NoLayer`] or
    /// [`CommandError::Stopped`].
    pub async fn command_layer(
        &self,
        layer: u8,
        command: impl Into<Bytes>,
    ) -> Result<Bytes, CommandError> {
        let input = Input::Layer {
            layer,
            command: command.into(),
        };
        match self.submit(input).await.ok_or(CommandError::Stopped)? {
            Response::Answer(Answer::Layer(answer)) => answer,
            other => Err(other.unexpected()),
        }
    }

    /// Replaces and announces the node's tags.
    ///
    /// If the future is dropped, the change still takes effect.
    ///
    /// # Errors
    /// If the tags are too large (over 512 bytes encoded), or could not be broadcast in time.
    pub async fn set_tags(&self, tags: Tags) -> Result<(), SetTagsError> {
        let spread = self.carry_out(Input::SetTags(tags), |outcome| match outcome {
            Outcome::SetTags(spread) => Ok(spread),
            other => Err(other),
        });
        Ok(spread.await??)
    }

    /// The node's own tags.
    ///
    /// Once the node has stopped, this method and the accessors below return its last known state.
    /// Dropping their futures has no effect.
    pub async fn tags(&self) -> Tags {
        self.read(|core| core.config().tags.clone())
            .await
            .unwrap_or_else(|| self.inner.first_self.tags())
    }

    /// All known members in any status, including this node, ordered by name.
    pub async fn members(&self) -> Vec<Member> {
        self.read(|core| core.members().collect())
            .await
            .unwrap_or_default()
    }

    /// A counter that increases whenever this node receives or does anything. As long as the
    /// counter is unchanged, [`Node::members`] and their statuses are unchanged too, so a frequent
    /// reader can cache them. Reading it does not involve the driver task.
    pub fn revision(&self) -> u64 {
        self.inner.revision.load(Ordering::Acquire)
    }

    /// The member with this name.
    pub async fn member(&self, name: &str) -> Option<Member> {
        self.read_member(name, Core::member).await
    }

    /// Whether this member is marked as [unreachable](crate::Event::Unreachable).
    pub async fn is_unreachable(&self, name: &str) -> bool {
        self.read_member(name, Core::is_unreachable).await
    }

    /// The names of the members that are marked as [unreachable](crate::Event::Unreachable), in
    /// order.
    pub async fn unreachable_members(&self) -> Vec<Arc<str>> {
        self.read(Core::unreachable_members)
            .await
            .unwrap_or_default()
    }

    /// The names of the members that observe this node, and so notice first if it crashes.
    pub async fn observers(&self) -> Vec<Arc<str>> {
        self.read(Core::observers).await.unwrap_or_default()
    }

    /// This node's own entry in the member list.
    pub async fn local_member(&self) -> Member {
        self.read(Core::local)
            .await
            .unwrap_or_else(|| self.inner.first_self.clone())
    }

    /// The node's current statistics.
    pub async fn stats(&self) -> Stats {
        self.read(Core::stats).await.unwrap_or_default()
    }

    /// Whether this node knows live members, but none has reached it at its [advertised
    /// address](Self::advertise_addr) yet. If this lasts for more than a few seconds after a join,
    /// the node is probably behind NAT or a firewall.
    #[doc(hidden)]
    pub async fn is_unreached(&self) -> bool {
        self.read(Core::is_unreached).await.unwrap_or_default()
    }

    /// What this node has found out about its line to the other members.
    pub async fn line_report(&self) -> crate::LineReport {
        self.read(Core::line_report).await.unwrap_or_default()
    }

    /// The address from which a member joined this node, if the member advertises a different
    /// address and has never responded there. Such a member is usually behind NAT.
    #[doc(hidden)]
    pub async fn joined_from_elsewhere(&self, name: &str) -> Option<IpAddr> {
        self.read_member(name, Core::joined_from_elsewhere).await
    }

    /// The node's protocol counters.
    pub async fn counters(&self) -> Counters {
        self.read(Core::counters).await.unwrap_or_default()
    }

    /// The node's I/O counters, which track what was lost between the operating system and the
    /// protocol.
    pub async fn io_counters(&self) -> IoCounters {
        match self.ask(|reply| Command::ReadIo { reply }).await {
            Some(counters) => counters,
            None => self
                .inner
                .last
                .get()
                .map(|last| last.io)
                .unwrap_or_default(),
        }
    }

    /// Takes the measurements collected since the last call: durations and sizes of individual
    /// operations, for metrics that need more than a sum. Collection starts with the first call.
    /// Empty once the node has stopped.
    ///
    /// Each call removes the measurements that it returns, so there should be only one reader. If
    /// the future is dropped, they may be lost.
    pub async fn take_measurements(&self) -> Measurements {
        self.ask(|reply| Command::TakeMeasurements { reply })
            .await
            .unwrap_or_default()
    }

    /// Explains a member's current state with its most recent state changes, as this node observed
    /// them, oldest first. At most eight are kept.
    pub async fn evidence(&self, name: &str) -> Vec<Evidence> {
        self.read_member(name, Core::evidence).await
    }

    /// Returns the listed members that failed before this node could see it, each with the time
    /// since its failure. Only a node with the `failures` layer has any.
    pub async fn inherited_failures(&self) -> BTreeMap<Arc<str>, Duration> {
        self.read(Core::inherited_failures)
            .await
            .unwrap_or_default()
    }

    /// A member's last response to a probe from this node, if any.
    pub async fn last_answer(&self, name: &str) -> Option<LastAnswer> {
        self.read_member(name, Core::last_answer).await
    }

    /// The last response from each member that has responded to a probe from this node.
    #[doc(hidden)]
    pub async fn last_answers(&self) -> BTreeMap<Arc<str>, LastAnswer> {
        let all = self.read(|core| {
            core.members()
                .filter_map(|member| {
                    Some((Arc::clone(&member.name), core.last_answer(&member.name)?))
                })
                .collect_map()
        });
        all.await.unwrap_or_default()
    }

    /// The live members that respond to this node's probes only through other members, or late.
    #[doc(hidden)]
    pub async fn indirectly_reached(&self) -> Vec<Member> {
        let members = self.read(|core| {
            core.members()
                .filter(|it| it.state == State::Alive && core.is_reached_only_indirectly(&it.name))
                .collect()
        });
        members.await.unwrap_or_default()
    }

    /// The last comparison of this node's member list with another member's, which is part of each
    /// periodic state exchange. `None` before the first comparison, or if all other members run
    /// Serf.
    #[doc(hidden)]
    pub async fn last_comparison(&self) -> Option<Comparison> {
        self.read(Core::last_comparison).await.flatten()
    }

    /// The time, on the clock of [`Node::now`], at which a suspect will be declared dead if it does
    /// not refute and no other member accuses it. `None` if the member is not a suspect.
    pub async fn suspicion_ends(&self, name: &str) -> Option<Time> {
        self.read_member(name, Core::suspicion_ends).await
    }

    /// The last packet that was dropped as unusable. Helps to find a peer that uses a different key
    /// or label, or sends something other than gossip.
    #[doc(hidden)]
    pub async fn last_dropped_packet(&self) -> Option<DroppedPacket> {
        self.read(|core| core.last_dropped_packet().cloned())
            .await
            .flatten()
    }

    /// The current configuration, including the current tags and keys. `None` if the node failed
    /// without preserving it.
    pub async fn config(&self) -> Option<Config> {
        self.read(|core| core.config().clone()).await
    }

    /// The node's network coordinate. The distance between two coordinates estimates their
    /// round-trip time. `None` if coordinates are disabled ([`crate::Config::coordinates`]).
    pub async fn coordinate(&self) -> Option<Coordinate> {
        self.read(Core::coordinate).await.flatten()
    }

    /// The coordinate from a member's last ack to this node. `None` if the member is unknown or has
    /// not been probed yet.
    pub async fn cached_coordinate(&self, name: &str) -> Option<Coordinate> {
        self.read_member(name, Core::cached_coordinate).await
    }

    /// The estimated round-trip time between two members, either of which may be this node. `None`
    /// until both have a coordinate.
    ///
    /// Each member measures one round trip per probe interval, so an estimate takes a few dozen
    /// intervals to converge.
    pub async fn rtt(&self, a: &str, b: &str) -> Option<Duration> {
        let a = a.to_owned();
        let b = b.to_owned();
        let both =
            self.read(move |core| Some((core.cached_coordinate(&a)?, core.cached_coordinate(&b)?)));
        let (a, b) = both.await.flatten()?;
        vivaldi::distance(&a, &b)
    }

    /// The coordinates of all members that have one, this node included.
    pub async fn coordinates(&self) -> BTreeMap<Arc<str>, Coordinate> {
        let all = self.read(|core| {
            core.members()
                .filter_map(|member| {
                    Some((
                        Arc::clone(&member.name),
                        core.cached_coordinate(&member.name)?,
                    ))
                })
                .collect_map()
        });
        all.await.unwrap_or_default()
    }

    /// The estimated round-trip time from a member to every member, with zero for itself; see
    /// [`Node::rtt`]. Members without a coordinate are omitted.
    pub async fn round_trips(&self, from: &str) -> BTreeMap<Arc<str>, Duration> {
        let from = from.to_owned();
        let all = self.read(move |core| {
            let Some(origin) = core.cached_coordinate(&from) else {
                return BTreeMap::new();
            };
            core.members()
                .filter_map(|member| {
                    let distance =
                        vivaldi::distance(&origin, &core.cached_coordinate(&member.name)?)?;
                    Some((
                        Arc::clone(&member.name),
                        if *member.name == *from {
                            Duration::ZERO
                        } else {
                            distance
                        },
                    ))
                })
                .collect_map()
        });
        all.await.unwrap_or_default()
    }

    /// Whether the node is alive, leaving or has left.
    pub async fn life_state(&self) -> LifeState {
        self.read(Core::life_state)
            .await
            .unwrap_or(LifeState::Alive)
    }

    /// Subscribes to future events. To get the current state as well, call [`Node::members`] after
    /// subscribing. To receive every event from the start, use
    /// [`Builder::start_with_events`](crate::Builder::start_with_events).
    pub fn events(&self) -> Events {
        self.inner.hub.subscribe()
    }

    /// Stops the node immediately, without leaving. Other members will see it fail unless
    /// [`Node::leave`] was called first. When this returns, all of the node's tasks have exited and
    /// its ports are free. Calling it again does nothing.
    ///
    /// If the future is dropped, the node still stops.
    pub async fn shutdown(&self) {
        self.inner.stop.send_replace(true);
        self.stopped().await;
    }

    /// Waits until the node has stopped, and returns the reason. Cancel-safe.
    pub async fn stopped(&self) -> Stopped {
        self.watch_stopped().await
    }

    /// Like [`Node::stopped`], but does not keep the node running.
    pub(crate) fn watch_stopped(&self) -> impl Future<Output = Stopped> + use<> {
        let mut stopped = self.inner.stopped.clone();
        async move {
            match stopped
                .wait_for(Option::is_some)
                .await
                .map(|stopped| stopped.clone())
            {
                Ok(Some(stopped)) => stopped,
                Ok(None) | Err(_) => {
                    Stopped::Failed("the tokio runtime that ran the node has shut down".to_owned())
                }
            }
        }
    }

    /// Returns a handle, unless the last one has been dropped.
    pub(crate) fn upgrade(node: &Weak<Inner>) -> Option<Self> {
        node.upgrade().map(|inner| Self { inner })
    }

    /// Passes an input to the core, and waits for the result. `None` if the node has stopped.
    pub(crate) async fn submit(&self, input: Input) -> Option<Response> {
        self.ask(|reply| Command::Submit { input, reply }).await
    }

    /// Runs a long-running command in the core and waits for it to complete. `read` extracts the
    /// expected kind of outcome, and returns any other as an error.
    pub(crate) async fn carry_out<T>(
        &self,
        command: Input,
        read: impl FnOnce(Outcome) -> Result<T, Outcome>,
    ) -> Result<T, CommandError> {
        match self.submit(command).await.ok_or(CommandError::Stopped)? {
            Response::Done(outcome) => {
                read(outcome).map_err(|other| Response::Done(other).unexpected())
            }
            Response::Answer(Answer::Op(Err(refused))) => Err(refused),
            other => Err(other.unexpected()),
        }
    }

    /// Sends a command and waits for its response. Returns `None` if the node has stopped.
    pub(crate) async fn ask<T>(
        &self,
        command: impl FnOnce(oneshot::Sender<T>) -> Command,
    ) -> Option<T> {
        let (reply, answer) = oneshot::channel();
        self.inner.host.assign_task();
        self.inner.commands.send(command(reply)).await.ok()?;
        answer.await.ok()
    }

    /// Until the first join, this node knows no peers and its Lamport clocks are behind, so the
    /// others would drop its messages as old. Returns `None` if the node has stopped.
    pub(crate) async fn wait_for_first_join(&self) -> Option<()> {
        while self.inner.start.elapsed() < TURN_MAX
            && let Search::Alone {
                is_retrying: false, ..
            } = self.ask(|reply| Command::Search { reply }).await?
        {
            self.pause_until(Instant::now() + SEARCH_CHECK).await?;
        }
        Some(())
    }

    /// Retries `send` until the cluster can absorb the message. Returns `None` if the node has
    /// stopped.
    pub(crate) async fn in_turn<T, F>(
        &self,
        turns: &Mutex<()>,
        send: impl Fn() -> F,
    ) -> Option<Result<T, CommandError>>
    where
        F: Future<Output = Option<Result<T, CommandError>>>,
    {
        let deadline = Instant::now() + TURN_MAX;
        self.wait_for_first_join().await?;
        let _turn = match turns.try_lock() {
            Ok(turn) => Some(turn),
            Err(_taken) => tokio::select! {
                biased;
                turn = turns.lock() => Some(turn),
                // A caller whose turn did not come in time still gets one attempt.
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

    /// The runtime that runs this node. Its tasks exchange messages with the node without waking
    /// another thread, and delay gossip if they block.
    #[doc(hidden)]
    pub fn runtime(&self) -> &Handle {
        &self.inner.runtime
    }

    /// The machine that this node runs on.
    #[doc(hidden)]
    pub fn host(&self) -> &crate::Host {
        self.inner.host.assign_task();
        &self.inner.host
    }

    /// Sleeps on the node's runtime, because the caller may have none. Returns `None` if that
    /// runtime has shut down.
    pub(crate) async fn pause_until(&self, moment: Instant) -> Option<()> {
        if Handle::try_current().is_ok_and(|handle| handle.id() == self.inner.runtime.id()) {
            sleep_until(moment).await;
            return Some(());
        }
        // Dropping the set aborts the task.
        let mut timer = JoinSet::new();
        timer.spawn_on(
            async move { sleep_until(moment).await },
            &self.inner.runtime,
        );
        timer.join_next().await?.ok()
    }

    /// Sends the driver a command constructed by a test.
    #[cfg(test)]
    pub(crate) async fn inject(&self, command: Command) {
        self.inner
            .commands
            .send(command)
            .await
            .unwrap_or_else(|_stopped| panic!("the node has stopped"));
    }

    /// Like [`Node::read`], but for a fact about one member. Returns the default value if there is
    /// no core to read.
    pub(crate) async fn read_member<T: Default + Send + 'static>(
        &self,
        name: &str,
        read: fn(&Core, &str) -> T,
    ) -> T {
        let name = name.to_owned();
        self.read(move |core| read(core, &name))
            .await
            .unwrap_or_default()
    }

    /// Reads from the core, or from its final state if the node has stopped. Returns `None` if
    /// neither is available.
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

/// Adds a timeout error for each seed that has neither responded nor failed.
fn with_the_silent(
    seeds: Vec<String>,
    mut failed: Vec<(String, String)>,
    timeout: Duration,
) -> Vec<(String, String)> {
    for seed in seeds {
        if failed.iter().all(|(given, _)| *given != seed) {
            let why = format!("Failed to join {seed}: no response within {timeout:?}");
            failed.push((seed, why));
        }
    }
    failed
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Node")
            .field("name", &self.inner.name)
            .field("local_addr", &self.local_addr())
            .field("advertise_addr", &self.advertise_addr())
            .finish_non_exhaustive()
    }
}
