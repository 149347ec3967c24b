//! Totally ordered publishing: asks the authority to sequence this member's messages.
//!
//! All pending messages go in one request, and the next request is sent only after the response. A retry after a lost
//! response or a leader change therefore never overtakes an earlier request.
//!
//! Request numbers make requests idempotent. A virtual machine that is rolled back to a memory snapshot would reuse
//! them, and its messages would be mistaken for duplicates. Each number is therefore a random step above the previous
//! one. After a rollback, the authority has already seen a higher number, and this member continues as a new publisher.

mod way;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use thane_core::topics::limits::{BATCH_MESSAGES_MAX, MESSAGE_BYTES_MAX, TOPICS_MAX};
use thane_core::topics::settings::{Authority, Shard, Start};
use thane_core::{CommandError, Error, ErrorCode, ErrorKind};
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use self::way::{Failed, Way};
use super::authority::{Answer, Card, Item, KEYS, KEYS_TOPIC, Past, Question, Reply, Request, Route, name};
use super::{Published, Sender, Topic, voters};
use crate::node::{Inner, Node};

/// Maximum number of calls queued for the authority. Additional callers wait for space.
const WAITING_MAX: usize = 4096;
/// Maximum total size of the messages in one request. A single message may exceed it.
const QUESTION_BYTES: usize = MESSAGE_BYTES_MAX / 2;
/// How long a call waits for its response.
const PATIENCE: Duration = Duration::from_secs(10);
/// How long a call waits without a quorum. An election takes less time, so messages are sent unordered only during a
/// real outage.
const PATIENCE_WITHOUT_QUORUM: Duration = Duration::from_secs(3);
/// How often a member checks whether it trusts the authority's key.
const DOUBT: Duration = Duration::from_secs(1);
/// The timeout for a call to one voter.
const CALL_PATIENCE: Duration = Duration::from_secs(2);
/// The timeout for changing the voters. A new voter must first receive the whole log.
const CHANGE_PATIENCE: Duration = Duration::from_secs(70);
/// With at least this many concurrent publishers, waiting briefly for more saves requests.
const MANY: usize = 4;
const GATHER: Duration = Duration::from_millis(1);
/// How long the route for the consistent keys is cached. Looking it up takes a round trip to the node's thread.
const COMMAND_ROUTE_KEPT: Duration = Duration::from_millis(100);
/// Maximum number of consecutive redirects to a different leader.
const HINTS_MAX: u32 = 3;
/// The delay before a retry.
const PAUSE: Duration = Duration::from_millis(25);
/// How often a member polls for the messages that it is waiting for, if nothing wakes it.
const LOOK: Duration = Duration::from_millis(100);

const NO_LEADER: &str = "the voters have no leader at the moment";
const BUSY: &str = "busy: the voters have too many messages to order";

/// The node's state for totally ordered publishing.
#[derive(Debug, Default)]
pub(crate) struct Orderer {
    queue: Mutex<Option<mpsc::Sender<Waiting>>>,
    /// Topics that were totally ordered when they were last used. The next use detects whether that has changed.
    ordered: Mutex<BTreeSet<Arc<str>>>,
    /// The voters that the operator has named.
    expected: Mutex<Vec<String>>,
    /// Why this voter is rejecting requests until an operator intervenes.
    held: Mutex<Option<String>>,
}

fn lock<T>(it: &Mutex<T>) -> MutexGuard<'_, T> {
    it.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Orderer {
    pub(super) fn orders(&self, topic: &str) -> bool {
        lock(&self.ordered).contains(topic)
    }

    pub(super) fn note(&self, topic: &Arc<str>, is_ordered: bool) {
        let mut ordered = lock(&self.ordered);
        if is_ordered {
            // Only deleted topics can fill the set. The others are noted again when they are next used.
            if ordered.len() >= TOPICS_MAX {
                ordered.clear();
            }
            ordered.insert(Arc::clone(topic));
        } else {
            ordered.remove(topic);
        }
    }
}

/// This member as a publisher, the voters, and the route of each topic.
type Routes = (Sender, Option<Card>, Vec<Route>);

type Outcome = Result<Published, CommandError>;

/// The messages of one call, before their topic's route is known.
#[derive(Debug)]
struct Waiting {
    topic: Arc<str>,
    key: Option<Bytes>,
    payloads: Vec<Bytes>,
    since: Instant,
    reply: oneshot::Sender<Outcome>,
}

/// The messages of one call, with their route.
#[derive(Debug)]
struct Routed {
    item: Item,
    authority: Authority,
    from: Waiting,
}

impl Waiting {
    fn end(self, outcome: Outcome) {
        // The caller may have given up.
        _ = self.reply.send(outcome);
    }
}

impl Topic {
    /// Asks the authority to sequence these messages. Returns `None` if the topic was replaced by one without a total
    /// order.
    pub(super) async fn order(&self, key: Option<Bytes>, payloads: Vec<Bytes>) -> Option<Outcome> {
        if let Some(size) = payloads.iter().map(Bytes::len).find(|size| *size > MESSAGE_BYTES_MAX) {
            let message = format!("a message has {size} bytes, and the maximum is {MESSAGE_BYTES_MAX}");
            return Some(Err(self.node.layer_error(Error::invalid(message))));
        }
        let mut first: Option<Published> = None;
        let mut rest = payloads.into_iter().peekable();
        while rest.peek().is_some() {
            let (mut together, mut size): (Vec<Bytes>, usize) = (Vec::new(), 0);
            while let Some(payload) = rest.next_if(|next: &Bytes| {
                together.is_empty()
                    || together.len() < BATCH_MESSAGES_MAX && size + next.len() <= QUESTION_BYTES
            }) {
                size += payload.len();
                together.push(payload);
            }
            let (reply, outcome) = oneshot::channel();
            let topic: Arc<str> = Arc::clone(&self.name);
            let waiting: Waiting =
                Waiting { topic, key: key.clone(), payloads: together, since: Instant::now(), reply };
            let queue: mpsc::Sender<Waiting> = self.node.order_queue();
            let is_sent: bool = match queue.try_send(waiting) {
                Ok(()) => true,
                Err(mpsc::error::TrySendError::Full(waiting)) => {
                    matches!(self.node.within(PATIENCE, queue.send(waiting)).await, Some(Ok(())))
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
                    self.node.inner.orderer.note(&self.name, false);
                    return None;
                }
            }
        }
        first.map(Ok)
    }

    /// The error for a call whose batch failed. If an earlier batch was published, a retry would duplicate it.
    fn failed_after(&self, published: Option<&Published>, error: CommandError) -> CommandError {
        if published.is_some() && self.node.inner.has_typed_errors {
            CommandError::Typed(Error::from(error).with_kind(ErrorKind::InDoubt))
        } else {
            error
        }
    }

    /// Waits until this member has every message that was published before the call, which makes the next read
    /// linearizable.
    ///
    /// Returns immediately for a topic without a total order, which has no such point.
    ///
    /// # Errors
    /// [`CommandError::Layer`] if the authority is unavailable, the topic does not exist, or this member does not receive
    /// the messages within 10 s.
    pub async fn catch_up(&self) -> Result<(), CommandError> {
        let (_, card, mut routes) = self.node.routes(vec![self.name.to_string()]).await?;
        let (topic, shard): (u64, Shard) = match routes.pop() {
            Some(Route::Ordered { topic, shard, .. }) => (topic, shard),
            Some(Route::None(why)) => return Err(self.node.unknown_topic(why)),
            _ => return Ok(()),
        };
        let Some(card) = card else { return Err(self.node.no_authority().await) };
        let until: Instant = Instant::now() + PATIENCE;
        let groups: Vec<u32> = match shard {
            Shard::Topic => vec![group_of_topic(topic, card.groups)],
            Shard::Sender | Shard::Key => (0..card.groups).collect(),
        };
        for group in groups {
            let mut way = Way::new(group);
            let end: u64 = loop {
                let why: String =
                    match way.ask(&self.node, &card, &Question::Ends(vec![topic]), CALL_PATIENCE).await {
                        Ok(Answer::Ends(ends)) => break ends.first().copied().unwrap_or(1),
                        Ok(Answer::NoQuorum { reached, voters }) => no_quorum(reached, voters),
                        Ok(_) => NO_LEADER.to_owned(),
                        Err(Failed::Refused(error)) => return Err(self.node.layer_error(error)),
                        Err(Failed::Silent { problem, .. }) => problem,
                    };
                if Instant::now() > until {
                    return Err(self.node.unavailable(why));
                }
                self.node.pause(PAUSE).await;
            };
            let mut news = self.node.inner.topics.news.clone();
            loop {
                news.borrow_and_update();
                let progress: Request = Request::Progress(vec![(group, topic)]);
                let Reply::Progress(progress) = self.node.tell_from_authority(progress).await? else { break };
                if progress.first().is_none_or(|first| first.told >= end) {
                    break;
                }
                // The missing messages never arrive if the topic has been deleted, even if its name is used again.
                let route = self.node.routes(vec![self.name.to_string()]).await?.2.pop();
                if !matches!(route, Some(Route::Ordered { topic: current, .. }) if current == topic) {
                    return Err(self.node.unknown_topic(format!("topic {:?} was deleted", self.name)));
                }
                if Instant::now() > until {
                    let disk = self.node.inner.topics.persisted.as_ref().map(|it| it.borrow().reason.clone());
                    let name = &self.name;
                    return Err(self.node.unavailable(match disk.filter(|reason| !reason.is_empty()) {
                        Some(reason) => {
                            format!("this member cannot save the latest messages of topic {name:?}: {reason}")
                        }
                        None => {
                            format!("this member has not yet received the latest messages of topic {name:?}")
                        }
                    }));
                }
                _ = self.node.within(LOOK, news.changed()).await;
            }
        }
        Ok(())
    }
}

fn unexpected_reply(reply: &Reply) -> CommandError {
    CommandError::Layer(format!(
        "unexpected response from the topics layer: {reply:?}; this is a bug in thane, please report it"
    ))
}

/// The group that orders an unsharded topic.
fn group_of_topic(topic: u64, groups: u32) -> u32 {
    if topic == KEYS_TOPIC { 0 } else { group_of(&topic.to_be_bytes(), groups) }
}

/// Hashes a name to a group.
fn group_of(name: &[u8], groups: u32) -> u32 {
    (thane_wire::gossip::digest(name) % u64::from(groups.max(1))) as u32
}

impl Node {
    /// Submits a command for the consistent keys to the voters. Returns its revision.
    ///
    /// # Errors
    /// If the command was not committed, or its outcome is unknown. The message states which.
    pub(crate) async fn decide(&self, command: Bytes) -> Result<u64, CommandError> {
        self.ensure_admitted()?;
        if command.len() > MESSAGE_BYTES_MAX {
            let size = command.len();
            return Err(self.layer_error(Error::invalid(format!(
                "the transaction has {size} bytes, and the maximum is {MESSAGE_BYTES_MAX}; split it"
            ))));
        }
        let (reply, outcome) = oneshot::channel();
        let (topic, payloads, since) = (KEYS.into(), vec![command], Instant::now());
        let waiting = Waiting { topic, key: None, payloads, since, reply };
        let queue = self.order_queue();
        if !matches!(self.within(PATIENCE, queue.send(waiting)).await, Some(Ok(()))) {
            return Err(self.not_queued(&queue, "commands"));
        }
        outcome.await.map_err(|_dropped| CommandError::Stopped)?.map(|published| published.first)
    }

    /// The error for a call that could not be queued, because the queue is full or the node has stopped.
    fn not_queued(&self, queue: &mpsc::Sender<Waiting>, what: &'static str) -> CommandError {
        if queue.is_closed() || self.inner.stopped.borrow().is_some() {
            CommandError::Stopped
        } else {
            CommandError::NotYet { what, retry_after: PAUSE }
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

    async fn routes(&self, topics: Vec<String>) -> Result<Routes, CommandError> {
        match self.tell_from_authority(Request::Routes(topics)).await? {
            Reply::Routes { sender, card, routes } => Ok((sender, card, routes)),
            other => Err(unexpected_reply(&other)),
        }
    }

    /// The authority, if there is one.
    ///
    /// # Errors
    /// See [`Node::create_topic`].
    pub async fn authority(&self) -> Result<Option<Card>, CommandError> {
        Ok(self.routes(Vec::new()).await?.1)
    }

    /// Sends one request to the leader of a group.
    ///
    /// # Errors
    /// [`CommandError::Layer`] with a description of the problem.
    pub async fn ask_authority(&self, group: u32, question: &Question) -> Result<Answer, CommandError> {
        let Some(card) = self.authority().await? else { return Err(self.no_authority().await) };
        let mut way = Way::new(group);
        if matches!(question, Question::Change(_)) {
            // Find the leader first, so that only a live leader gets the long timeout.
            self.ask_leader(&mut way, &card, &Question::Ends(Vec::new()), CALL_PATIENCE).await?;
            return self.ask_leader(&mut way, &card, question, CHANGE_PATIENCE).await;
        }
        self.ask_leader(&mut way, &card, question, CALL_PATIENCE).await
    }

    async fn ask_leader(
        &self,
        way: &mut Way,
        card: &Card,
        question: &Question,
        patience: Duration,
    ) -> Result<Answer, CommandError> {
        let is_change = matches!(question, Question::Change(_));
        let until = Instant::now() + PATIENCE;
        let (mut is_in_doubt, mut failures) = (false, 0);
        let error = loop {
            match way.ask(self, card, question, patience).await {
                Ok(Answer::Led(_) | Answer::Busy) if Instant::now() < until => self.pause(PAUSE).await,
                Ok(Answer::Led(_)) => break Error::unavailable(NO_LEADER),
                Ok(Answer::NoQuorum { reached, voters }) => {
                    break Error::unavailable(no_quorum(reached, voters));
                }
                Ok(answer) => return Ok(answer),
                Err(Failed::Refused(error)) => break error,
                Err(Failed::Silent { problem, may_have_arrived }) => {
                    is_in_doubt |= is_change && may_have_arrived;
                    failures += 1;
                    if failures >= card.voters.len() {
                        break Error::unavailable(problem);
                    }
                }
            }
        };
        Err(self.layer_error(doubtful_if(is_in_doubt, error)))
    }

    /// Declares which members should be voters, so that errors can name the missing ones.
    pub fn expect_voters<Name: Into<String>>(&self, names: impl IntoIterator<Item = Name>) {
        *lock(&self.inner.orderer.expected) = names.into_iter().map(Into::into).collect();
    }

    /// Explains why there is no authority even though [`Node::expect_voters`] named its voters. Returns `None` if there
    /// is an authority, or none is expected.
    pub async fn missing_authority(&self) -> Option<String> {
        let expected = lock(&self.inner.orderer.expected).clone();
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
        let members: Vec<_> = members.iter().map(|member| (&*member.name, member.reached_at())).collect();
        Some(voters::what_is_missing(&expected, &members))
    }

    async fn no_authority(&self) -> CommandError {
        self.unavailable(match self.missing_authority().await {
            Some(why) => format!("total order is not available yet: {why}"),
            None => {
                "total order is not available yet; start three members with -order-voters and a -data-dir"
                    .to_owned()
            }
        })
    }

    /// Makes this voter reject all requests with this reason. Pass `None` to accept them again.
    pub fn hold_authority(&self, why: Option<String>) {
        *lock(&self.inner.orderer.held) = why;
    }

    /// The reason passed to [`Node::hold_authority`].
    pub fn held_authority(&self) -> Option<String> {
        lock(&self.inner.orderer.held).clone()
    }

    /// Lists the live members that use topics but cannot prove their identity. Their requests are accepted anyway.
    ///
    /// # Errors
    /// See [`Node::create_topic`].
    pub async fn unproven_members(&self) -> Result<Vec<String>, CommandError> {
        match self.tell_from_authority(Request::Unproven).await? {
            Reply::Members(names) => Ok(names),
            other => Err(unexpected_reply(&other)),
        }
    }

    /// Gossips messages before they are ordered. Returns the sequence number of the first, or 0 if the topic does not
    /// use this.
    async fn send_ahead(&self, topic: u64, payloads: &[Bytes]) -> u64 {
        match self.tell_from_authority(Request::Ahead { topic, payloads: payloads.to_vec() }).await {
            Ok(Reply::Ahead(first)) => first,
            _ => 0,
        }
    }

    /// The queue to the task that serves publishers. The task runs on the caller's runtime if possible, because waking
    /// another thread would dominate the cost.
    fn order_queue(&self) -> mpsc::Sender<Waiting> {
        let mut kept = lock(&self.inner.orderer.queue);
        if let Some(queue) = kept.as_ref().filter(|it: &&mpsc::Sender<Waiting>| !it.is_closed()) {
            return queue.clone();
        }
        let (queue, waiting) = mpsc::channel(WAITING_MAX);
        let own = &self.inner.runtime;
        // An application's current-thread runtime only runs tasks while the application is inside `block_on`.
        let is_driven = |handle: &Handle| {
            handle.id() == own.id() || handle.runtime_flavor() != RuntimeFlavor::CurrentThread
        };
        let runtime = Handle::try_current().ok().filter(is_driven).unwrap_or_else(|| own.clone());
        runtime.spawn(route_all(Arc::downgrade(&self.inner), waiting));
        kept.insert(queue).clone()
    }
}

/// Looks up the route of each topic, and forwards messages to their groups.
async fn route_all(node: Weak<Inner>, mut waiting: mpsc::Receiver<Waiting>) {
    let mut groups: BTreeMap<u32, mpsc::Sender<(Sender, Card, Routed)>> = BTreeMap::new();
    let mut all: Vec<Waiting> = Vec::new();
    // A new member may not know the authority yet.
    let mut is_without: Option<Instant> = None;
    let mut command_route: Option<(Instant, Routes)> = None;
    while !all.is_empty() || waiting.recv_many(&mut all, WAITING_MAX).await > 0 {
        if all.len() >= MANY {
            // Publishers tend to arrive in bursts, so wait briefly for more.
            let Some(inner) = node.upgrade() else { return };
            Node { inner }.pause(GATHER).await;
            while let Ok(more) = waiting.try_recv() {
                all.push(more);
            }
        }
        let Some(inner) = node.upgrade() else { return };
        let handle: Node = Node { inner };
        let mut names: Vec<String> = all.iter().map(|it: &Waiting| it.topic.to_string()).collect();
        names.sort_unstable();
        names.dedup();
        let is_only_commands = names == [KEYS];
        let found = match &command_route {
            Some((at, found)) if is_only_commands && at.elapsed() < COMMAND_ROUTE_KEPT => Ok(found.clone()),
            _ => handle.routes(names.clone()).await.inspect(|found| {
                if is_only_commands && found.1.is_some() {
                    command_route = Some((Instant::now(), found.clone()));
                }
            }),
        };
        let (sender, card, routes) = match found {
            Ok(found) => found,
            Err(error) => {
                all.drain(..).for_each(|waiting: Waiting| waiting.end(Err(error.clone())));
                continue;
            }
        };
        let routes: BTreeMap<String, Route> = names.into_iter().zip(routes).collect();
        is_without = if card.is_some() { None } else { is_without.or_else(|| Some(Instant::now())) };
        let is_without_for = is_without.map_or(Duration::ZERO, |since| since.elapsed());
        // Voters that have just started need a moment to find each other.
        let mut later: Vec<Waiting> = Vec::new();
        for from in all.drain(..) {
            match (routes.get(&*from.topic), &card) {
                (Some(Route::Ordered { topic, shard, authority, start }), Some(card)) => {
                    let group: u32 = match (shard, &from.key) {
                        (Shard::Key, Some(key)) => group_of(key, card.groups),
                        (Shard::Sender, _) => group_of(sender.member.as_bytes(), card.groups),
                        _ => group_of_topic(*topic, card.groups),
                    };
                    let ahead: u64 = match start {
                        Start::Committed => 0,
                        Start::Optimistic => handle.send_ahead(*topic, &from.payloads).await,
                    };
                    let item: Item = Item { topic: *topic, ahead, payloads: from.payloads.clone() };
                    let routed: Routed = Routed { item, authority: *authority, from };
                    let queue = groups.entry(group).or_insert_with(|| {
                        let (queue, waiting) = mpsc::channel(WAITING_MAX);
                        tokio::spawn(order_all(Weak::clone(&node), group, waiting));
                        queue
                    });
                    // The task exits only when the node stops.
                    _ = queue.send((sender.clone(), card.clone(), routed)).await;
                }
                (Some(Route::Ordered { authority: Authority::Preferred, .. }), None)
                    if is_without_for >= PATIENCE_WITHOUT_QUORUM =>
                {
                    publish_unordered(&handle, from).await;
                }
                (Some(Route::Ordered { authority, .. }), None)
                    if *authority == Authority::Preferred
                        || from.since.elapsed() < PATIENCE_WITHOUT_QUORUM =>
                {
                    later.push(from);
                }
                (Some(Route::Ordered { .. }), None) => from.end(Err(handle.no_authority().await)),
                (Some(Route::None(why)), _) => from.end(Err(handle.unknown_topic(why.clone()))),
                // The topic was replaced. Dropping the reply tells the caller.
                (Some(Route::Direct) | None, _) => drop(from),
            }
        }
        if !later.is_empty() {
            handle.pause(PAUSE).await;
            while let Ok(more) = waiting.try_recv() {
                later.push(more);
            }
            all = later;
        }
    }
}

async fn publish_unordered(node: &Node, from: Waiting) {
    let outcome: Outcome = node.topic(&from.topic).publish_unordered(from.payloads.clone()).await;
    from.end(outcome);
}

/// Marks an error as in doubt if an earlier attempt at the same request may have been executed.
fn doubtful_if(is_in_doubt: bool, error: Error) -> Error {
    if is_in_doubt { error.with_kind(ErrorKind::InDoubt) } else { error }
}

fn no_quorum(reached: u32, voters: u32) -> String {
    format!("no quorum: {reached} of {voters} voters reachable")
}

/// This member's publishing state for one group.
#[derive(Debug, Default)]
struct Standing {
    /// The number of the last request.
    number: u64,
    /// The publisher of the last request. The authority knows a publisher once it has sequenced one of its messages.
    known_as: Option<Sender>,
    /// When an outage started, and when it was last observed.
    outage: Option<[Instant; 2]>,
    /// When this member last checked whether it distrusts the group's key, and the result.
    doubt: Option<(Instant, bool)>,
    /// The topics whose sequence numbers were checked for reuse in the last [`DOUBT`], and when.
    checked: BTreeMap<u64, Instant>,
}

impl Standing {
    /// Advances the request number by a random step, so that a rolled-back process does not repeat a number.
    fn next_number(&mut self) {
        let mut chance = [0; 8];
        // If this fails, the clock is the only source of randomness.
        _ = getrandom::fill(&mut chance);
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos().to_le_bytes();
        let step = thane_wire::gossip::digest(&[&chance[..], &now[..]].concat()) >> 32;
        self.number = self.number.wrapping_add(1 + step);
    }

    /// Whether to check that these messages get unused numbers. A busy topic is checked only periodically, because
    /// reuse starts after an outage.
    fn is_reuse_check_due(&mut self, all: &[Routed]) -> bool {
        let now = Instant::now();
        self.checked.retain(|_, at| now - *at < DOUBT);
        let before = self.checked.len();
        for topic in all.iter().map(|it| it.item.topic).filter(|topic| *topic != KEYS_TOPIC) {
            self.checked.entry(topic).or_insert(now);
        }
        self.checked.len() > before
    }

    /// Records that the outage continues, and returns its duration.
    fn is_out(&mut self) -> Duration {
        let now = Instant::now();
        let since = match self.outage {
            // An outage that was last observed long ago may have ended in between.
            Some([since, last]) if now - last < PATIENCE_WITHOUT_QUORUM => since,
            _ => now,
        };
        self.outage = Some([since, now]);
        now - since
    }

    /// Whether this member drops messages signed by the group. Reinstalled voters have a new key, which an operator has
    /// to confirm.
    async fn is_doubted(&mut self, node: &Node, group: u32) -> bool {
        match self.doubt {
            Some((at, is_doubted)) if at.elapsed() < DOUBT => is_doubted,
            _ => {
                let past = node.tell_from_authority(Request::Past(group)).await;
                let is_doubted = matches!(past, Ok(Reply::Past(Past { is_doubted: true, .. })));
                self.doubt = Some((Instant::now(), is_doubted));
                is_doubted
            }
        }
    }
}

/// Sends requests to one group, one at a time.
async fn order_all(node: Weak<Inner>, group: u32, mut waiting: mpsc::Receiver<(Sender, Card, Routed)>) {
    let mut way = Way::new(group);
    let mut standing = Standing::default();
    let mut next = None;
    loop {
        let Some((sender, card, first)) = (match next.take() {
            Some(next) => Some(next),
            None => waiting.recv().await,
        }) else {
            return;
        };
        let size = |routed: &Routed| routed.item.payloads.iter().map(Bytes::len).sum::<usize>();
        let is_command = |routed: &Routed| routed.item.topic == KEYS_TOPIC;
        let (mut bytes, mut messages) = (size(&first), first.item.payloads.len());
        let mut all = vec![first];
        while let Ok((sender, card, routed)) = waiting.try_recv() {
            bytes += size(&routed);
            messages += routed.item.payloads.len();
            // Voters on earlier versions reject commands, so do not batch ordinary messages with them.
            let differs = is_command(&routed) != is_command(&all[0]);
            if bytes > QUESTION_BYTES || messages > BATCH_MESSAGES_MAX || differs {
                next = Some((sender, card, routed));
                break;
            }
            all.push(routed);
        }
        let Some(inner) = node.upgrade() else { return };
        order(&Node { inner }, &mut way, &mut standing, (sender, card), all).await;
    }
}

/// Gets messages sequenced, and responds to their publishers.
async fn order(
    node: &Node,
    way: &mut Way,
    standing: &mut Standing,
    (mut sender, mut card): (Sender, Card),
    mut all: Vec<Routed>,
) {
    let since = all.iter().map(|it| it.from.since).min().unwrap_or_else(Instant::now);
    let (mut may_be_there, mut failures, mut hints) = (false, 0, 0);
    let known_ends = if standing.is_reuse_check_due(&all) || standing.is_doubted(node, way.group).await {
        node.ends(way.group, &all).await
    } else {
        BTreeMap::new()
    };
    standing.next_number();
    while !all.is_empty() {
        // A publisher's first request has no messages, so nothing is lost if its request number was used before.
        let is_known = standing.known_as.as_ref() == Some(&sender);
        let items = if is_known { all.iter().map(|it| it.item.clone()).collect() } else { Vec::new() };
        let (sender_now, number, is_again) = (sender.clone(), standing.number, may_be_there);
        let question = if items.iter().any(|item| item.topic == KEYS_TOPIC) {
            Question::Decide { sender: sender_now, number, is_again, items }
        } else {
            Question::Publish { sender: sender_now, number, is_again, items }
        };
        let (why, is_out_of_reach) = match way.ask(node, &card, &question, CALL_PATIENCE).await {
            Ok(Answer::Published { .. }) if !is_known => {
                standing.known_as = Some(sender.clone());
                standing.next_number();
                continue;
            }
            Ok(Answer::Published { firsts, .. }) if firsts.len() == all.len() => {
                standing.outage = None;
                let count = all.len();
                let numbered = reject_reused(node, &known_ends, all.into_iter().zip(firsts));
                if numbered.len() < count {
                    standing.checked.clear();
                }
                return end_published(node, standing, way.group, &sender, numbered.into_iter()).await;
            }
            Err(Failed::Refused(error)) if error.kind() == ErrorKind::Disabled => {
                let why = "the voters run a version of thane without locks and consistent keys; upgrade them";
                return end_all(node, all, doubtful_if(may_be_there, error.with_message(why)));
            }
            Err(Failed::Refused(error)) => return end_all(node, all, doubtful_if(may_be_there, error)),
            Ok(Answer::Forgotten) if may_be_there => {
                let why = "nobody knows any more whether the messages were published; check the topic before you send them again";
                return end_all(node, all, Error::in_doubt(why));
            }
            Ok(Answer::Forgotten) => {
                // The authority has seen later requests from this publisher, which this member sent before its memory
                // was rolled back.
                match node.renew_sender(&sender).await {
                    Ok(renewed) => sender = renewed,
                    Err(error) => return end_all(node, all, error.into()),
                }
                standing.next_number();
                (Error::unavailable("this member has switched to a new publisher identity"), false)
            }
            Ok(Answer::NoQuorum { reached, voters }) => {
                (Error::unavailable(no_quorum(reached, voters)), true)
            }
            Ok(Answer::Led(Some(_))) if hints < HINTS_MAX => {
                hints += 1;
                continue;
            }
            Ok(Answer::Busy) => (Error::overloaded(BUSY), false),
            Ok(_) => (Error::unavailable(NO_LEADER), false),
            Err(Failed::Silent { problem, may_have_arrived }) => {
                may_be_there |= may_have_arrived && is_known;
                failures += 1;
                (
                    Error::unavailable(format!("no voter can be reached; last error: {problem}")),
                    failures >= card.voters.len(),
                )
            }
        };
        let is_certain = is_out_of_reach && !may_be_there;
        let is_outage = is_out_of_reach && standing.is_out() >= PATIENCE_WITHOUT_QUORUM;
        if !may_be_there && (is_outage || since.elapsed() > PATIENCE) {
            // The authority has not accepted these messages and never will, so they can be sent unordered.
            let (preferred, required) =
                all.into_iter().partition::<Vec<_>, _>(|routed| routed.authority == Authority::Preferred);
            all = required;
            for routed in preferred {
                publish_unordered(node, routed.from).await;
            }
        }
        // These messages wait until it is certain that this is an outage rather than an election.
        let waits = |routed: &Routed| is_certain && routed.authority == Authority::Preferred;
        let patience = |routed: &Routed| {
            if is_out_of_reach && !waits(routed) { PATIENCE_WITHOUT_QUORUM } else { PATIENCE }
        };
        let (late, rest) =
            all.into_iter().partition::<Vec<_>, _>(|routed| since.elapsed() > patience(routed));
        let doubt = || Error::in_doubt(format!("{why}; the messages may be published all the same"));
        end_all(node, late, if may_be_there { doubt() } else { why });
        all = rest;
        if all.is_empty() {
            return;
        }
        if failures >= card.voters.len() {
            node.reconnect(card.voters.clone()).await;
        }
        node.pause(PAUSE).await;
        hints = 0;
        // The voters may have changed.
        if let Ok(Some(now)) = node.authority().await {
            card = now;
        }
    }
}

/// Fails the publishers whose messages were assigned numbers that this member already has, and returns the rest. This
/// happens if a voter was recovered without the last messages, or if reinstalled voters used a new log before meeting
/// any member that remembers the old one.
fn reject_reused(
    node: &Node,
    known_ends: &BTreeMap<u64, u64>,
    all: impl Iterator<Item = (Routed, u64)>,
) -> Vec<(Routed, u64)> {
    let (reused, others): (Vec<_>, _) =
        all.partition(|(routed, first)| known_ends.get(&routed.item.topic).is_some_and(|end| first < end));
    for (routed, first) in reused {
        let why = format!(
            "the voters assigned number {first}, which an earlier message already has: their log has lost messages that this member has, so subscribers will not receive this one; publish it again, and if all voters lost their disks, run 'thane order recover -above' first"
        );
        end_all(node, vec![routed], Error::in_doubt(why));
    }
    others
}

/// Responds to publishers with the sequence numbers of their messages.
async fn end_published(
    node: &Node,
    standing: &mut Standing,
    group: u32,
    sender: &Sender,
    all: impl Iterator<Item = (Routed, u64)>,
) {
    let is_doubted = standing.is_doubted(node, group).await;
    let until = Instant::now() + PATIENCE_WITHOUT_QUORUM;
    for (Routed { item, from, .. }, first) in all {
        let end = first + item.payloads.len() as u64;
        if is_doubted && item.topic != KEYS_TOPIC && !node.has_told((group, item.topic), end, until).await {
            from.end(Err(node.layer_error(Error::in_doubt(format!(
                "the voters ordered the message, but this member does not trust their new key and rejects their \
                 messages; if the voters were re-created, run 'thane topics trust \"{}\"' on each member",
                name(group)
            )))));
        } else {
            from.end(Ok(Published { sender: sender.clone(), first, group: Some(group) }));
        }
    }
}

fn end_all(node: &Node, all: Vec<Routed>, error: Error) {
    let error = node.layer_error(error);
    for routed in all {
        routed.from.end(Err(error.clone()));
    }
}

impl Node {
    /// Switches to a new publisher identity.
    async fn renew_sender(&self, before: &Sender) -> Result<Sender, CommandError> {
        let mut life = [0; 4];
        getrandom::fill(&mut life)
            .map_err(|error| CommandError::Layer(format!("cannot generate a random number: {error}")))?;
        // 0 means that there is no publisher yet.
        let life = u32::from_le_bytes(life).max(1);
        self.tell_from_authority(Request::Renew { before: before.life, life }).await?;
        Ok(self.routes(Vec::new()).await?.0)
    }

    /// For each topic of these messages, returns the sequence number that follows the last message that this member
    /// has.
    async fn ends(&self, group: u32, all: &[Routed]) -> BTreeMap<u64, u64> {
        let topics: Vec<u64> = all.iter().map(|it| it.item.topic).collect();
        let request = Request::Progress(topics.iter().map(|topic| (group, *topic)).collect());
        match self.tell_from_authority(request).await {
            Ok(Reply::Progress(progress)) => {
                topics.into_iter().zip(progress.iter().map(|it| it.told)).collect()
            }
            _ => BTreeMap::new(),
        }
    }

    /// Waits until this member has all of the group's messages before this number. Returns false on timeout.
    async fn has_told(&self, (group, topic): (u32, u64), end: u64, until: Instant) -> bool {
        loop {
            match self.tell_from_authority(Request::Progress(vec![(group, topic)])).await {
                Ok(Reply::Progress(progress)) if progress.first().is_some_and(|first| first.told < end) => {}
                _ => return true,
            }
            if Instant::now() > until {
                return false;
            }
            self.pause(LOOK).await;
        }
    }
}
