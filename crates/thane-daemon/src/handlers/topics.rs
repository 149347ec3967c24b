//! Feeds topic messages to their handlers.
//!
//! Each handler has a task that reads its topic from the handler's own position. Only a few
//! messages are queued in its lane, and the rest stay in the topic. A burst therefore loses nothing
//! that the topic retains.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use thane::task::boxed;
use thane::topics::{Cursor, Delivery, Messages, Moved, PortableCursor, StartAt, Topic};
use thane::{CommandError, Node};
use tokio::sync::{OnceCell, OwnedSemaphorePermit, Semaphore, watch};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use super::handler::HandlerId;
use super::lane::Lane;
use super::progress::{Position, Progress, Ticket};
use crate::events::event::AgentEvent;
use crate::events::topics::TopicMessage;
use crate::operations::topics::why_moved;

/// Maximum number of messages per handler that are queued in its lane.
const WAITING_MAX: usize = 64;
/// How often to check whether a missing topic has been created, or its history has arrived.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The end of a topic at a reload, as the first reader that needs it finds it.
type Boundary = Arc<OnceCell<Cursor>>;

/// The readers of all topic handlers. Dropping this stops them.
#[derive(Debug, Default)]
pub(super) struct Readers {
    tasks: JoinSet<()>,
    by_handler: BTreeMap<HandlerId, Control>,
}

#[derive(Debug)]
struct Control {
    topic: String,
    route: watch::Sender<Route>,
    task: AbortHandle,
}

/// Where a reader sends its messages.
#[derive(Debug, Clone)]
struct Route {
    lane: Arc<Lane>,
    /// Set once a reload has replaced the handler: the position at which its successor starts.
    end: Option<Boundary>,
}

impl Readers {
    /// Reads for the topic handlers of these lanes from now on. A handler that was there before
    /// keeps its position.
    ///
    /// A handler that is removed gets no more messages. But if a new handler takes its place on the
    /// topic, it first finishes the messages that precede the new handler's, so that each message
    /// reaches one of the two.
    pub(super) fn follow(
        &mut self,
        lanes: &[Arc<Lane>],
        node: &Node,
        progress: Option<&Arc<Progress>>,
    ) {
        let mut former = std::mem::take(&mut self.by_handler);
        let mut boundaries: BTreeMap<&str, Boundary> = BTreeMap::new();
        for lane in lanes {
            for handler in lane.handlers() {
                let Some(topic) = handler.filter.topic() else {
                    continue;
                };
                let route = Route {
                    lane: Arc::clone(lane),
                    end: None,
                };
                let control = if let Some(control) = former.remove(&handler.id) {
                    control.route.send_replace(route);
                    control
                } else {
                    let (route, routes) = watch::channel(route);
                    let start = Arc::clone(boundaries.entry(topic).or_default());
                    let reader = Reader::new(handler.id, topic, routes, node, progress);
                    Control {
                        topic: topic.to_owned(),
                        route,
                        task: self.tasks.spawn(boxed(reader.run(start))),
                    }
                };
                self.by_handler.insert(handler.id, control);
            }
        }
        for (handler, Control { topic, route, task }) in former {
            match boundaries.get(&*topic) {
                Some(end) => route.send_modify(|route| route.end = Some(Arc::clone(end))),
                None => task.abort(),
            }
            if let Some(progress) = progress {
                progress.reset_position(handler, None);
            }
        }
        while self.tasks.try_join_next().is_some() {}
    }
}

struct Reader {
    handler: HandlerId,
    name: Arc<str>,
    topic: Topic,
    node: Node,
    progress: Option<Arc<Progress>>,
    route: watch::Receiver<Route>,
    places: Arc<Semaphore>,
    /// When the handler was added, in Unix milliseconds.
    since: u64,
    /// The cursor after the last item that was read.
    cursor: Option<PortableCursor>,
    /// Where to start as long as there is no cursor.
    start: StartAt,
    history: History,
    has_logged_wait: bool,
}

/// The part of the topic that may hold messages from before the handler was added. The node skips
/// those, but a restart makes it forget which they are, and only their time remains as evidence.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum History {
    Passed,
    /// The agent may still be fetching them.
    Loading,
    EndsAt(Cursor),
}

/// Why a reader stops reading.
enum Break {
    /// The handler was replaced, and has all of its messages.
    Replaced,
    Refused(CommandError),
}

impl From<CommandError> for Break {
    fn from(error: CommandError) -> Self {
        Self::Refused(error)
    }
}

impl Reader {
    fn new(
        handler: HandlerId,
        topic: &str,
        route: watch::Receiver<Route>,
        node: &Node,
        progress: Option<&Arc<Progress>>,
    ) -> Self {
        let mut reader = Self {
            handler,
            name: topic.into(),
            topic: node.topic(topic),
            node: node.clone(),
            progress: progress.cloned(),
            route,
            places: Arc::new(Semaphore::new(WAITING_MAX)),
            since: node.host().unix_ms(),
            cursor: None,
            start: StartAt::Now,
            history: History::Passed,
            has_logged_wait: false,
        };
        let Some(progress) = progress else {
            return reader;
        };
        if let Some(saved) = progress.position(handler) {
            reader.since = saved.since;
            reader.cursor = saved.cursor.and_then(|cursor| cursor.parse().ok());
            reader.start = StartAt::Oldest;
            if saved.precedes_history || reader.cursor.is_none() {
                reader.history = History::Loading;
            }
        } else {
            progress.reset_position(handler, Some(reader.position()));
        }
        reader
    }

    fn position(&self) -> Position {
        // A cursor has no version vector as long as it skips history.
        let is_complete = self.cursor.as_ref().is_some_and(|it| it.read.is_some());
        Position {
            since: self.since,
            cursor: self.cursor.as_ref().map(ToString::to_string),
            precedes_history: !is_complete || self.history != History::Passed,
        }
    }

    /// Reads until the node stops or the handler is replaced. A new handler starts at `boundary`.
    async fn run(mut self, boundary: Boundary) {
        let name = Arc::clone(&self.name);
        loop {
            let Err(reason) = self.read(&boundary).await;
            let refused = match reason {
                Break::Replaced | Break::Refused(CommandError::Stopped) => return,
                Break::Refused(CommandError::NoLayer { .. }) => {
                    warn!(target: "agent", "The handler of topic '{name}' will never run: disable_topics is set");
                    return;
                }
                Break::Refused(_) if self.route.borrow().end.is_some() => return,
                Break::Refused(refused) => refused,
            };
            if !std::mem::replace(&mut self.has_logged_wait, true) {
                info!(target: "agent", "A handler is waiting for topic '{name}': {refused}");
            }
            sleep(POLL_INTERVAL).await;
            // If the topic is created in the meantime, deliver its first messages, except those
            // from before the agent joined.
            if self.start == StartAt::Now {
                self.start = StartAt::Fresh;
            }
        }
    }

    async fn read(&mut self, boundary: &Boundary) -> Result<Infallible, Break> {
        let mut messages = self.subscribe(boundary).await?;
        self.has_logged_wait = false;
        self.cursor = Some(messages.portable_cursor().await?);
        self.skip();
        loop {
            let item = self.next(&mut messages).await?;
            let place = Arc::clone(&self.places).acquire_owned().await;
            let place = place.expect("invariant: the semaphore is never closed");
            let after = messages.portable_cursor().await?;
            if self
                .end()
                .await?
                .is_some_and(|end| !is_within(after.cursor, end))
            {
                return Err(Break::Replaced);
            }
            if matches!(self.history, History::EndsAt(end) if !is_within(after.cursor, end)) {
                self.history = History::Passed;
            }
            self.cursor = Some(after);
            self.deliver(item, place);
        }
    }

    async fn subscribe(&mut self, boundary: &Boundary) -> Result<Messages, CommandError> {
        let Some(cursor) = self.cursor.clone() else {
            let from = match self.start {
                StartAt::Now => StartAt::Cursor(self.locate(boundary).await?),
                other => other,
            };
            return Ok(self.topic.reader(from));
        };
        let (messages, moved) = self.topic.resume(cursor).await?;
        if let Some(moved) = moved {
            warn!(target: "agent", "The handler of topic '{}' cannot resume exactly: {}", self.name, why_moved(moved));
        }
        if moved == Some(Moved::OtherTopic) {
            self.history = History::Passed;
        }
        Ok(messages)
    }

    async fn locate(&self, boundary: &Boundary) -> Result<Cursor, CommandError> {
        let mut messages = self.topic.reader(StartAt::Now);
        boundary
            .get_or_try_init(|| messages.cursor())
            .await
            .copied()
    }

    /// Returns the position at which the handler's successor starts, if it has one.
    async fn end(&self) -> Result<Option<Cursor>, CommandError> {
        let end = self.route.borrow().end.clone();
        match end {
            Some(end) => self.locate(&end).await.map(Some),
            None => Ok(None),
        }
    }

    async fn next(&mut self, messages: &mut Messages) -> Result<Delivery, Break> {
        loop {
            if self.history == History::Loading {
                let now = self.topic.reader(StartAt::Now).portable_cursor().await?;
                if now.read.is_some() {
                    self.history = History::EndsAt(now.cursor);
                }
            }
            self.route.mark_unchanged();
            if let Some(end) = self.end().await? {
                if is_within(end, messages.cursor().await?) {
                    return Err(Break::Replaced);
                }
                // The rest may be history, which the subscription skips without returning.
                match timeout(POLL_INTERVAL, messages.next()).await {
                    Ok(item) => return Ok(item?),
                    Err(_nothing_came) => {
                        let at = messages.portable_cursor().await?;
                        let (mut rest, _moved) = self.topic.resume(at).await?;
                        if is_within(end, rest.cursor().await?) {
                            return Err(Break::Replaced);
                        }
                        continue;
                    }
                }
            }
            tokio::select! {
                item = messages.next() => return Ok(item?),
                Ok(()) = self.route.changed() => {}
                () = sleep(POLL_INTERVAL), if self.history == History::Loading => {}
            }
        }
    }

    fn deliver(&self, item: Delivery, place: OwnedSemaphorePermit) {
        let message = match item {
            Delivery::Message {
                sender,
                number,
                time,
                payload,
                placed,
            } => TopicMessage {
                topic: Arc::clone(&self.name),
                sender,
                number,
                time,
                placed,
                payload,
                _place: Arc::new(place),
            },
            Delivery::Gap { count, .. } => {
                warn!(target: "agent", "Handlers missed {count} messages of topic '{}': no member retains them \
                     anymore", self.name);
                drop(place);
                return self.skip();
            }
        };
        if !self.predates_handler(&message) {
            let is_saved = self.progress.is_some();
            let ticket =
                is_saved.then(|| Ticket::of_message(self.handler, &message, self.position()));
            let route = self.route.borrow();
            route
                .lane
                .push(self.handler, AgentEvent::Message(message), ticket);
        }
    }

    fn predates_handler(&self, message: &TopicMessage) -> bool {
        // Times prove nothing if this host's clock has been set back.
        self.history != History::Passed
            && message.time < self.since
            && self.since <= self.node.host().unix_ms()
    }

    /// Saves the cursor, unless earlier messages are still waiting for their runs.
    fn skip(&self) {
        if let Some(progress) = &self.progress
            && self.places.available_permits() == WAITING_MAX
        {
            progress.skip_to(self.handler, self.position());
        }
    }
}

/// Whether `cursor` is at or before `end`. Both must come from this process.
fn is_within(cursor: Cursor, end: Cursor) -> bool {
    // The highest bit is not part of the position.
    cursor.log == end.log && cursor.position << 1 <= end.position << 1
}
