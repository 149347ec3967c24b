//! Totally ordered publishing: the queue in which messages and commands wait for the voters.

pub mod batching;
mod exchange;
mod group;
mod leader_route;
pub(crate) mod line;
pub mod proposer;
mod questions;
pub(crate) mod queue;
mod releases;
mod renewals;
mod restarts;
mod routing;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, LazyLock, Mutex, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use thane_core::consistent::{self, SessionId};
use thane_core::topics::limits::{BATCH_MESSAGES_MAX, MESSAGE_BYTES_MAX, TOPICS_MAX};
use thane_core::{CommandError, Error, ErrorCode, ErrorKind};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use self::line::Turn;
use self::proposer::Proposal;
use self::queue::{Queue, Ticket};
use self::releases::{Release, Releases};
use super::authority::{Card, KEYS};
use super::{Published, Topic, voters};
use crate::driver::events::Marks;
use crate::node::Node;
use crate::sync::lock;

/// Maximum number of calls queued for the authority. Additional callers wait for space.
const WAITING_MAX: usize = 4096;
/// Maximum total size of the messages in one request. A single message may exceed it.
const BATCH_BYTES_MAX: usize = MESSAGE_BYTES_MAX / 2;
/// How often a member polls for the messages that it is waiting for, if nothing wakes it.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum time that a call waits for its turn in the line, and then behind the writes that have
/// left it. It leaves a client time to get the refusal.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(15);
/// How often a queue that does not move is searched for obsolete calls.
const SWEEP_INTERVAL: Duration = Duration::from_millis(200);

static KEYS_NAME: LazyLock<Arc<str>> = LazyLock::new(|| KEYS.into());

/// The node's state for totally ordered publishing.
#[derive(Debug, Default)]
pub(crate) struct Orderer {
    queue: Queue,
    renewals: OnceLock<mpsc::Sender<Proposal<renewals::Reply>>>,
    releases: Releases,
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
    /// Keeps the sessions of a release alive until the call ends.
    _release: Option<Arc<Release>>,
    reply: oneshot::Sender<Outcome>,
    /// Receives the outcome of the first command before the reply, if the leader sends it.
    command_outcome: Option<oneshot::Sender<consistent::Outcome>>,
}

impl Waiting {
    fn new(
        topic: &Arc<str>,
        payloads: Vec<Bytes>,
        patience: Patience,
    ) -> (Self, oneshot::Receiver<Outcome>) {
        let (reply, outcome) = oneshot::channel();
        let waiting = Self {
            topic: Arc::clone(topic),
            key: None,
            payloads,
            since: Instant::now(),
            slack: Duration::ZERO,
            patience,
            _release: None,
            reply,
            command_outcome: None,
        };
        (waiting, outcome)
    }

    fn is_late(&self, now: Instant) -> bool {
        now - self.since > QUEUE_TIMEOUT
    }

    /// Whether the call must not be sent any more.
    fn is_obsolete(&self, node: &Node, is_late: bool) -> bool {
        let drops_abandoned = &node.feature::<Orderer>().drops_abandoned;
        let is_abandoned = self.reply.is_closed() && drops_abandoned.load(Ordering::Relaxed);
        match self.patience {
            Patience::Deadline => is_abandoned || is_late,
            Patience::Pipelined => is_abandoned,
            Patience::Release => false,
        }
    }

    /// Ends a call that is [obsolete](Self::is_obsolete).
    fn refuse(self, node: &Node) {
        node.count_dropped_write();
        self.end(Err(CommandError::Typed(Error::overloaded(format!(
            "this member is overloaded: the write waited {QUEUE_TIMEOUT:?} for earlier writes to \
             reach the voters; it was not sent, so it is safe to retry"
        )))));
    }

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
        let running = self.node.admit_write().ok()?;
        let ticket = self.ticket();
        if !fits_one_batch(payloads) || ticket.is_crowded() {
            return None;
        }
        let (mut waiting, outcome) =
            Waiting::new(&self.name, payloads.to_vec(), Patience::Pipelined);
        waiting.key.clone_from(&key);
        ticket.submit(waiting, Turn::Last).ok()?;
        let topic = self.clone();
        let payloads = payloads.to_vec();
        Some(async move {
            let _running = running;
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
            return Some(Err(CommandError::Typed(Error::invalid(message))));
        }
        let ticket = self.ticket();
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
            let turn = rest.peek().map_or(Turn::Last, |_| Turn::More);
            let submitted = ticket.wait_for_room("messages").await.and_then(|()| {
                let (mut waiting, outcome) = Waiting::new(&self.name, together, Patience::Deadline);
                waiting.key.clone_from(&key);
                ticket.submit(waiting, turn).map(|()| outcome)
            });
            let outcome = match submitted {
                Ok(outcome) => outcome,
                Err(error) => return Some(Err(Self::failed_after(first.as_ref(), error))),
            };
            ticket.insist();
            match outcome.await {
                Ok(Ok(published)) => first = Some(first.unwrap_or(published)),
                Ok(Err(error)) => return Some(Err(Self::failed_after(first.as_ref(), error))),
                Err(_not_ordered_any_more) => {
                    self.node.feature::<Orderer>().note(&self.name, false);
                    return None;
                }
            }
        }
        first.map(Ok)
    }

    /// Returns a handle whose next publish takes the place of this ticket, if the topic is totally
    /// ordered.
    #[doc(hidden)]
    #[must_use]
    pub fn with_ticket(self, ticket: Option<Ticket>) -> Self {
        Self { ticket, ..self }
    }

    fn ticket(&self) -> Ticket {
        self.ticket.clone().unwrap_or_else(|| self.node.ticket())
    }

    /// The error for a call whose batch failed. If an earlier batch was published, a retry would
    /// duplicate it.
    fn failed_after(published: Option<&Published>, error: CommandError) -> CommandError {
        if published.is_some() {
            CommandError::Typed(Error::from(error).with_kind(ErrorKind::InDoubt))
        } else {
            error
        }
    }
}

fn unavailable(message: impl Into<String>) -> CommandError {
    CommandError::Typed(Error::unavailable(message))
}

/// The error for a topic without a route.
fn unknown_topic(message: String) -> CommandError {
    CommandError::Typed(Error::coded(ErrorCode::UnknownTopic, message))
}

/// Whether these messages can travel in one batch with others.
pub(crate) fn fits_one_batch(payloads: &[Bytes]) -> bool {
    (1..=BATCH_MESSAGES_MAX).contains(&payloads.len())
        && payloads.iter().map(Bytes::len).sum::<usize>() <= BATCH_BYTES_MAX
}

/// A write to the consistent keys.
#[derive(Debug)]
pub(crate) struct KeysWrite {
    /// Consecutive encoded commands.
    pub(crate) commands: Vec<Bytes>,
    pub(crate) only_reads: bool,
    /// Whether to ask the leader for the outcome of the first command.
    pub(crate) wants_outcome: bool,
    /// How long the write may wait for another, so that both share a batch and a disk sync.
    pub(crate) slack: Duration,
    pub(crate) patience: Patience,
    /// The sessions whose locks the write may free.
    pub(crate) released: Vec<SessionId>,
}

/// The first command of a [`KeysWrite`], once the voters have committed it.
#[derive(Debug)]
pub(crate) struct Committed {
    pub(crate) revision: u64,
    pub(crate) outcome: Option<consistent::Outcome>,
}

impl Node {
    /// Queues a write in the place of a ticket. The future's error states whether the write may have been
    /// committed.
    pub(crate) fn decide(
        &self,
        ticket: &Ticket,
        write: KeysWrite,
    ) -> Result<impl Future<Output = Result<Committed, CommandError>> + use<>, CommandError> {
        self.ensure_admitted()?;
        let running = if write.patience == Patience::Release || write.only_reads {
            self.stop_gate().writes.begin()
        } else {
            self.admit_write()?
        };
        let size = write.commands.iter().map(Bytes::len).sum::<usize>();
        if size > MESSAGE_BYTES_MAX {
            return Err(CommandError::Typed(Error::invalid(format!(
                "the transaction has {size} bytes, and the maximum is {MESSAGE_BYTES_MAX}; split it"
            ))));
        }

        let (waiting, outcome) = Waiting::new(&KEYS_NAME, write.commands, write.patience);
        let is_release = write.patience == Patience::Release;
        let (command_outcome, reported) = write.wants_outcome.then(oneshot::channel).unzip();
        let waiting = Waiting {
            command_outcome,
            slack: write.slack,
            _release: is_release.then(|| self.keep_alive(write.released)),
            ..waiting
        };
        ticket.submit(waiting, Turn::Last)?;
        Ok(async move {
            let _running = running;
            let published = outcome.await.map_err(|_dropped| CommandError::Stopped)?;
            Ok(Committed {
                revision: published?.first,
                outcome: reported.and_then(|mut outcome| outcome.try_recv().ok()),
            })
        })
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

    fn count_dropped_write(&self) {
        let dropped = &self.feature::<Orderer>().dropped;
        dropped.fetch_add(1, Ordering::Relaxed);
    }

    /// Whether this topic was totally ordered when this member last published to it.
    #[doc(hidden)]
    pub fn orders_topic(&self, name: &str) -> bool {
        self.feature::<Orderer>().orders(name)
    }

    fn marks(&self) -> Marks {
        self.inner.hub.marks().borrow().clone()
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

    /// Whether this node neither expects any voters nor has found any.
    #[doc(hidden)]
    pub async fn has_no_voters(&self) -> bool {
        let expects_none = lock(&self.feature::<Orderer>().expected).is_empty();
        expects_none && matches!(self.authority().await, Ok(None))
    }

    async fn no_authority(&self) -> CommandError {
        unavailable(match self.missing_authority().await {
            Some(why) => format!("total order is not available yet: {why}"),
            None => "total order is not available yet; start three agents with -voters and a \
                     -data-dir, or embed voters with Builder::consensus"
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
}
