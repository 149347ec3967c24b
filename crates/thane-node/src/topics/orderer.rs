//! Totally ordered publishing: the queue in which messages and commands wait for the voters.

pub mod batching;
mod group;
pub(super) mod held;
mod leader_route;
pub mod proposer;
mod questions;
mod renewals;
mod restarts;
mod routing;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, LazyLock, Mutex, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use thane_core::topics::limits::{BATCH_MESSAGES_MAX, MESSAGE_BYTES_MAX, TOPICS_MAX};
use thane_core::{CommandError, Error, ErrorCode, ErrorKind};
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use self::held::HeldWrites;
use self::proposer::{Proposal, RETRY_DELAY, TIMEOUT};
use self::routing::route_all;
use super::authority::{Card, KEYS, Reply, Request, service};
use super::{Published, Topic, unexpected, voters};
use crate::calls::{BULK_LINES, CallError};
use crate::driver::events::Marks;
use crate::node::Node;
use crate::sync::lock;

/// Maximum number of calls queued for the authority. Additional callers wait for space.
const WAITING_MAX: usize = 4096;
/// Maximum total size of the messages in one request. A single message may exceed it.
const BATCH_BYTES_MAX: usize = MESSAGE_BYTES_MAX / 2;
/// A larger request uses a separate connection, so that renewals and reads do not wait behind it.
const SMALL_REQUEST_BYTES_MAX: usize = 32 << 10;
/// The lowest expected share of a busy link to the voters, in bytes per second.
const BANDWIDTH_MIN: u32 = 40_000;
/// How often a member polls for the messages that it is waiting for, if nothing wakes it.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

static KEYS_NAME: LazyLock<Arc<str>> = LazyLock::new(|| KEYS.into());

/// The node's state for totally ordered publishing.
#[derive(Debug, Default)]
pub(crate) struct Orderer {
    queue: Mutex<Option<mpsc::Sender<Waiting>>>,
    renewals: OnceLock<mpsc::Sender<Proposal<renewals::Reply>>>,
    held_writes: HeldWrites,
    /// See [`Node::drop_abandoned_writes`].
    drops_abandoned: AtomicBool,
    dropped: AtomicU64,
    /// Topics that were totally ordered when they were last used. The next use detects whether that
    /// has changed.
    ordered: Mutex<BTreeSet<Arc<str>>>,
    /// The voters that the operator has named.
    expected: Mutex<Vec<String>>,
    /// Why this voter is rejecting requests until an operator intervenes.
    held: Mutex<Option<String>>,
}

impl Orderer {
    pub(super) fn orders(&self, topic: &str) -> bool {
        lock(&self.ordered).contains(topic)
    }

    pub(super) fn note(&self, topic: &Arc<str>, is_ordered: bool) {
        let mut ordered = lock(&self.ordered);
        if is_ordered {
            // Only deleted topics can fill the set. The others are noted again when they are next
            // used.
            if ordered.len() >= TOPICS_MAX {
                ordered.clear();
            }
            ordered.insert(Arc::clone(topic));
        } else {
            ordered.remove(topic);
        }
    }
}

type Outcome = Result<Published, CommandError>;

/// When a call may be dropped before it has been sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Patience {
    /// After a deadline, or when its caller has gone.
    Deadline,
    /// Only when its caller has gone, because the caller chose to queue it behind other calls.
    Pipelined,
    /// Never, because it frees a lock.
    Release,
}

/// The messages of one call.
#[derive(Debug)]
struct Waiting {
    topic: Arc<str>,
    key: Option<Bytes>,
    /// The messages, until they move into a proposal.
    payloads: Vec<Bytes>,
    since: Instant,
    /// How long the call may wait for another call, so that both share a batch and a disk sync.
    slack: Duration,
    patience: Patience,
    reply: oneshot::Sender<Outcome>,
}

impl Waiting {
    fn end(self, outcome: Outcome) {
        // The caller may have given up.
        _ = self.reply.send(outcome);
    }

    async fn publish_unordered(self, node: &Node) {
        let outcome = node
            .topic(&self.topic)
            .publish_unordered(self.payloads.clone())
            .await;
        self.end(outcome);
    }
}

impl Topic {
    /// Like [`Topic::publish_with_key`], but the messages take their place in the total order
    /// before this returns: they precede the messages of later calls, although the outcome has not
    /// been awaited yet. Many calls can thus share a round trip to the voters.
    ///
    /// Returns `None`, and publishes nothing, if the topic is not yet known to be totally ordered,
    /// if the messages do not fit in one batch, or if the queue is full. Await the earlier calls in
    /// order, and then publish as usual.
    pub fn enqueue(
        &self,
        key: Option<Bytes>,
        payloads: &[Bytes],
    ) -> Option<impl Future<Output = Outcome> + Send + use<>> {
        if !self.node.feature::<Orderer>().orders(&self.name) {
            return None;
        }
        let outcome = self.node.try_queue(
            Arc::clone(&self.name),
            key.clone(),
            payloads.to_vec(),
            Patience::Pipelined,
        )?;
        let topic = self.clone();
        let payloads = payloads.to_vec();
        Some(async move {
            let Ok(outcome) = outcome.await else {
                // The topic was replaced by one without a total order.
                topic.node.feature::<Orderer>().note(&topic.name, false);
                return Box::pin(topic.publish_with_key(key, payloads)).await;
            };
            if outcome
                .as_ref()
                .is_ok_and(|published| published.group.is_none())
            {
                Box::pin(topic.node.commit_topics("the message was published")).await?;
            }
            outcome
        })
    }

    /// Asks the authority to sequence these messages. Returns `None` if the topic was replaced by
    /// one without a total order.
    pub(super) async fn order(&self, key: Option<Bytes>, payloads: Vec<Bytes>) -> Option<Outcome> {
        if let Some(size) = payloads
            .iter()
            .map(Bytes::len)
            .find(|size| *size > MESSAGE_BYTES_MAX)
        {
            let message =
                format!("a message has {size} bytes, and the maximum is {MESSAGE_BYTES_MAX}");
            return Some(Err(self.node.layer_error(Error::invalid(message))));
        }
        let mut first = None;
        let mut rest = payloads.into_iter().peekable();
        while rest.peek().is_some() {
            let mut together = Vec::new();
            let mut size: usize = 0;
            while let Some(payload) = rest.next_if(|next: &Bytes| {
                together.is_empty()
                    || together.len() < BATCH_MESSAGES_MAX && size + next.len() <= BATCH_BYTES_MAX
            }) {
                size += payload.len();
                together.push(payload);
            }
            let (reply, outcome) = oneshot::channel();
            let topic = Arc::clone(&self.name);
            let key = key.clone();
            let since = Instant::now();
            let waiting = Waiting {
                topic,
                key,
                payloads: together,
                since,
                slack: Duration::ZERO,
                patience: Patience::Deadline,
                reply,
            };
            let queue = self.node.order_queue();
            let is_sent = match queue.try_send(waiting) {
                Ok(()) => true,
                Err(mpsc::error::TrySendError::Full(waiting)) => {
                    matches!(
                        self.node.within(TIMEOUT, queue.send(waiting)).await,
                        Some(Ok(()))
                    )
                }
                Err(mpsc::error::TrySendError::Closed(_)) => false,
            };
            if !is_sent {
                let error = self.node.not_queued(&queue, "messages");
                return Some(Err(self.failed_after(first.as_ref(), error)));
            }
            match outcome.await {
                Ok(Ok(published)) => first = Some(first.unwrap_or(published)),
                Ok(Err(error)) => return Some(Err(self.failed_after(first.as_ref(), error))),
                Err(_not_ordered_any_more) => {
                    self.node.feature::<Orderer>().note(&self.name, false);
                    return None;
                }
            }
        }
        first.map(Ok)
    }

    /// The error for a call whose batch failed. If an earlier batch was published, a retry would
    /// duplicate it.
    fn failed_after(&self, published: Option<&Published>, error: CommandError) -> CommandError {
        if published.is_some() && self.node.inner.has_typed_errors {
            CommandError::Typed(Error::from(error).with_kind(ErrorKind::InDoubt))
        } else {
            error
        }
    }
}

async fn revision(outcome: oneshot::Receiver<Outcome>) -> Result<u64, CommandError> {
    outcome
        .await
        .map_err(|_dropped| CommandError::Stopped)?
        .map(|published| published.first)
}

impl Node {
    /// Submits consecutive commands for the consistent keys to the voters, after waiting up to
    /// `slack` for other commands to send with them. Returns the revision of the first.
    ///
    /// # Errors
    /// If the command was not committed, or its outcome is unknown. The message states which.
    pub(crate) async fn decide(
        &self,
        payloads: Vec<Bytes>,
        slack: Duration,
        patience: Patience,
    ) -> Result<u64, CommandError> {
        self.ensure_admitted()?;
        let size = payloads.iter().map(Bytes::len).sum::<usize>();
        if size > MESSAGE_BYTES_MAX {
            return Err(self.layer_error(Error::invalid(format!(
                "the transaction has {size} bytes, and the maximum is {MESSAGE_BYTES_MAX}; split it"
            ))));
        }
        let (reply, outcome) = oneshot::channel();
        let topic = Arc::clone(&KEYS_NAME);
        let since = Instant::now();
        let waiting = Waiting {
            topic,
            key: None,
            payloads,
            since,
            slack,
            patience,
            reply,
        };
        let queue = self.order_queue();
        let held = &self.feature::<Orderer>().held_writes;
        if patience == Patience::Release && (!held.is_empty() || queue.capacity() == 0) {
            let earlier = held.earlier();
            // The task outlives a caller that gives up.
            self.inner.runtime.spawn(async move {
                earlier.await;
                _ = queue.send(waiting).await;
            });
        } else if !matches!(
            self.within(TIMEOUT, queue.send(waiting)).await,
            Some(Ok(()))
        ) {
            return Err(self.not_queued(&queue, "commands"));
        }
        revision(outcome).await
    }

    /// Like [`Node::decide`], but queues the command before it returns. Returns `None` if that is
    /// not possible.
    pub(crate) fn try_decide(
        &self,
        commands: Vec<Bytes>,
        patience: Patience,
    ) -> Option<impl Future<Output = Result<u64, CommandError>> + use<>> {
        if patience == Patience::Release && !self.feature::<Orderer>().held_writes.is_empty() {
            return None;
        }
        self.try_queue(Arc::clone(&KEYS_NAME), None, commands, patience)
            .map(revision)
    }

    /// Queues one batch without waiting. The caller reports why that failed by taking the ordinary
    /// path.
    fn try_queue(
        &self,
        topic: Arc<str>,
        key: Option<Bytes>,
        payloads: Vec<Bytes>,
        patience: Patience,
    ) -> Option<oneshot::Receiver<Outcome>> {
        let fits = (1..=BATCH_MESSAGES_MAX).contains(&payloads.len())
            && payloads.iter().map(Bytes::len).sum::<usize>() <= BATCH_BYTES_MAX;
        self.ensure_admitted().ok().filter(|()| fits)?;
        let (reply, outcome) = oneshot::channel();
        let waiting = Waiting {
            topic,
            key,
            payloads,
            since: Instant::now(),
            slack: Duration::ZERO,
            patience,
            reply,
        };
        self.order_queue().try_send(waiting).ok()?;
        Some(outcome)
    }

    /// The error for a call that could not be queued, because the queue is full or the node has
    /// stopped.
    fn not_queued(&self, queue: &mpsc::Sender<Waiting>, what: &'static str) -> CommandError {
        if queue.is_closed() || self.inner.stopped.borrow().is_some() {
            CommandError::Stopped
        } else {
            CommandError::NotYet {
                what,
                retry_after: RETRY_DELAY,
            }
        }
    }

    /// Makes this node drop an unsent write whose future was dropped. A server does that when its
    /// client has gone, while an application may just have no interest in the outcome.
    #[doc(hidden)]
    pub fn drop_abandoned_writes(&self) {
        self.feature::<Orderer>()
            .drops_abandoned
            .store(true, Ordering::Relaxed);
    }

    /// The number of writes that were dropped before they were sent to the voters.
    #[doc(hidden)]
    pub fn dropped_writes(&self) -> u64 {
        self.feature::<Orderer>().dropped.load(Ordering::Relaxed)
    }

    /// Whether this topic was totally ordered when this member last published to it.
    #[doc(hidden)]
    pub fn orders_topic(&self, name: &str) -> bool {
        self.feature::<Orderer>().orders(name)
    }

    fn marks(&self) -> Marks {
        self.inner.hub.marks().borrow().clone()
    }

    /// Calls one of these voters. The call times out early if that voter becomes unreachable while
    /// another is not. This is as safe as any other timeout, since the caller must assume that the
    /// request has arrived.
    async fn call_voter(
        &self,
        voter: &str,
        voters: &[String],
        group: u32,
        request: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, CallError> {
        let is_bulk = request.len() > SMALL_REQUEST_BYTES_MAX;
        let line = service(group) + if is_bulk { BULK_LINES } else { 0 };
        // A retry would only add to the bytes that are still on their way.
        let timeout = timeout + Duration::from_secs(request.len() as u64) / BANDWIDTH_MIN;
        let mut marks = self.inner.hub.marks();
        let is_last_resort = marks.borrow().contains(voter);
        let marked = marks.wait_for(|marks| {
            marks.contains(voter) && voters.iter().any(|other| !marks.contains(other.as_str()))
        });
        tokio::select! {
            biased;
            response = self.call_on(line, voter, service(group), request, timeout) => response,
            true = async { marked.await.is_ok() }, if !is_last_resort => Err(CallError::NoAnswer(voter.to_owned())),
        }
    }

    fn unavailable(&self, message: impl Into<String>) -> CommandError {
        self.layer_error(Error::unavailable(message))
    }

    /// The error for a topic without a route.
    fn unknown_topic(&self, message: String) -> CommandError {
        self.layer_error(Error::coded(ErrorCode::UnknownTopic, message))
    }

    pub(crate) async fn pause(&self, time: Duration) {
        _ = self.within(time, std::future::pending::<()>()).await;
    }

    /// The authority, if there is one.
    ///
    /// # Errors
    /// See [`Node::create_topic`].
    #[doc(hidden)]
    pub async fn authority(&self) -> Result<Option<Card>, CommandError> {
        Ok(self.routes(Vec::new()).await?.1)
    }

    /// Declares which members should be voters, so that errors can name the missing ones.
    #[doc(hidden)]
    pub fn expect_voters<Name: Into<String>>(&self, names: impl IntoIterator<Item = Name>) {
        *lock(&self.feature::<Orderer>().expected) = names.into_iter().map(Into::into).collect();
    }

    /// Explains why there is no authority even though [`Node::expect_voters`] named its voters.
    /// Returns `None` if there is an authority, or none is expected.
    #[doc(hidden)]
    pub async fn missing_authority(&self) -> Option<String> {
        let expected = lock(&self.feature::<Orderer>().expected).clone();
        if expected.is_empty() || !matches!(self.authority().await, Ok(None)) {
            return None;
        }
        if let Some(identities) = self.identities()
            && let Ok(report) = identities.report().await
            && let Some(problem) = voters::lacking_role(&expected, &report)
        {
            return Some(problem);
        }
        let members = self.members().await;
        let members: Vec<_> = members
            .iter()
            .map(|member| (&*member.name, member.reached_at()))
            .collect();
        Some(voters::what_is_missing(&expected, &members))
    }

    async fn no_authority(&self) -> CommandError {
        self.unavailable(match self.missing_authority().await {
            Some(why) => format!("total order is not available yet: {why}"),
            None => "total order is not available yet; start three agents with -voters and a \
                     -data-dir, or embed voters with Order::voters"
                .to_owned(),
        })
    }

    /// Makes this voter reject all requests with this reason. Pass `None` to accept them again.
    #[doc(hidden)]
    pub fn hold_authority(&self, why: Option<String>) {
        *lock(&self.feature::<Orderer>().held) = why;
    }

    /// The reason passed to [`Node::hold_authority`].
    #[doc(hidden)]
    pub fn held_authority(&self) -> Option<String> {
        lock(&self.feature::<Orderer>().held).clone()
    }

    /// Lists the live members that use topics but cannot prove their identity. Their requests are
    /// accepted anyway.
    ///
    /// # Errors
    /// See [`Node::create_topic`].
    #[doc(hidden)]
    pub async fn unproven_members(&self) -> Result<Vec<String>, CommandError> {
        match self.tell_from_authority(Request::Unproven).await? {
            Reply::Members(names) => Ok(names),
            other => Err(unexpected(&other)),
        }
    }

    /// The queue to the task that serves publishers. The task runs on the caller's runtime if
    /// possible, because waking another thread would dominate the cost.
    fn order_queue(&self) -> mpsc::Sender<Waiting> {
        let mut current = lock(&self.feature::<Orderer>().queue);
        if let Some(queue) = current.as_ref().filter(|it| !it.is_closed()) {
            return queue.clone();
        }
        let (queue, waiting) = mpsc::channel(WAITING_MAX);
        let own = &self.inner.runtime;
        // An application's current-thread runtime only runs tasks while the application is inside
        // `block_on`.
        let is_driven = |handle: &Handle| {
            handle.id() == own.id() || handle.runtime_flavor() != RuntimeFlavor::CurrentThread
        };
        let runtime = Handle::try_current()
            .ok()
            .filter(is_driven)
            .unwrap_or_else(|| own.clone());
        runtime.spawn(route_all(Arc::downgrade(&self.inner), waiting));
        current.insert(queue).clone()
    }
}
