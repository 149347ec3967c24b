//! Subscriptions: reading a topic from a position onward.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use futures_core::Stream;
use thane_core::Error;
use thane_core::topics::command::{Cursor, Moved, StartAt, TopicAnswer, TopicCommand};
use thane_core::topics::{Delivery, PortableCursor, VersionVector};
use thane_core::{CommandError, ErrorKind};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::task::coop::unconstrained;

use super::notifications::Notifications;
use super::{Topic, unexpected};
use crate::in_flight::InFlight;
use crate::node::{Inner, Node};

/// Maximum number of items and bytes that a subscription reads in one batch.
const AT_ONCE: (u32, u32) = (1024, 1 << 20);
/// Maximum time that the first read after an unread burst waits for the rest of that burst to reach
/// the disk.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(100);

fn is_unknown_topic(error: &CommandError) -> bool {
    error.kind() == ErrorKind::NotFound
}

impl Topic {
    /// Subscribes, starting at `from`. A slow subscriber can still read messages for as long as the
    /// topic retains them. After that, it gets a [gap](Delivery::Gap). [`StartAt::Now`] means the
    /// time of this call, however late the first message is read.
    pub fn subscribe(&self, from: StartAt) -> Messages {
        Messages {
            start: (from == StartAt::Now).then(|| self.find_end()),
            ..self.reader(from)
        }
    }

    /// Asks for the current end of the topic. The request is queued before this returns, so it
    /// precedes the caller's next publish.
    fn find_end(&self) -> JoinHandle<Result<StartAt, CommandError>> {
        let node = self.node.clone();
        let read = TopicCommand::Read {
            topic: self.name.to_string(),
            from: StartAt::Now,
            count: 1,
            bytes: AT_ONCE.1,
        };
        let mut end = Box::pin(unconstrained(async move {
            match node.ask_topics(read).await {
                Ok(TopicAnswer::Read { next, .. }) => Ok(StartAt::Cursor(next)),
                Ok(other) => Err(unexpected(&other)),
                // If the topic is created in time, all of its messages are new.
                Err(error) if is_unknown_topic(&error) => Ok(StartAt::Oldest),
                Err(error) => Err(error),
            }
        }));
        let runtime = self.node.runtime();
        let _entered = runtime.enter();
        match end.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(end) => runtime.spawn(std::future::ready(end)),
            Poll::Pending => runtime.spawn(end),
        }
    }

    /// Like [`Topic::subscribe`], for a caller that reads immediately. [`StartAt::Now`] then also skips
    /// the messages that have arrived, but are still waiting for the disk.
    #[doc(hidden)]
    pub fn reader(&self, from: StartAt) -> Messages {
        Messages {
            start: None,
            node: Arc::downgrade(&self.node.inner),
            news: self.node.feature::<Notifications>().news(&self.name),
            topic: Arc::clone(&self.name),
            from,
            read: VecDeque::new(),
            cursor: Cursor::default(),
            seen: None,
            in_flight: InFlight::default(),
            has_failed: false,
        }
    }

    /// Resumes a subscription that was started on any member, and delivers exactly the messages
    /// that were not read on that member. If some messages may be redelivered, also returns the
    /// reason.
    ///
    /// # Errors
    /// See [`Messages::next`].
    pub async fn resume(
        &self,
        from: PortableCursor,
    ) -> Result<(Messages, Option<Moved>), CommandError> {
        let mut messages = self.subscribe(StartAt::Cursor(from.cursor));
        let moved = messages.read_unread(from).await?;
        Ok((messages, moved))
    }
}

/// A subscription. It does not keep the node running.
#[derive(Debug)]
pub struct Messages {
    node: Weak<Inner>,
    pub(super) news: watch::Receiver<()>,
    topic: Arc<str>,
    from: StartAt,
    /// The task that finds out what [`StartAt::Now`] stands for.
    start: Option<JoinHandle<Result<StartAt, CommandError>>>,
    /// Items that were read ahead, each with the cursor that follows it.
    pub(super) read: VecDeque<(Delivery, Cursor)>,
    /// The cursor after the last item that was returned.
    cursor: Cursor,
    /// The version vector at that cursor, once it has been requested.
    seen: Option<VersionVector>,
    /// The stream's wait for items, which returns the subscription that has read them ahead.
    in_flight: InFlight<Result<Self, CommandError>>,
    /// Whether the stream has yielded an error.
    has_failed: bool,
}

/// Yields the results of [`Messages::next`], and ends after the first error or when the node stops.
impl Stream for Messages {
    type Item = Result<Delivery, Error>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if self.has_failed {
            return Poll::Ready(None);
        }
        let result = ready!(self.poll_read(cx));
        self.has_failed = result.is_err();
        Poll::Ready(match result {
            Ok(()) => self.take_read().map(Ok),
            Err(CommandError::Stopped) => None,
            Err(error) => Some(Err(error.into())),
        })
    }
}

impl Messages {
    /// Waits for the next message or gap.
    ///
    /// Cancel-safe: dropping the future consumes no message.
    ///
    /// # Errors
    /// [`CommandError::Stopped`] if the node has stopped, or [`CommandError::Typed`] if the topic
    /// does not exist or was deleted.
    pub async fn next(&mut self) -> Result<Delivery, CommandError> {
        loop {
            if let Some(item) = self.take_read() {
                return Ok(item);
            }
            self.wait_for_items().await?;
        }
    }

    fn take_read(&mut self) -> Option<Delivery> {
        let (item, cursor) = self.read.pop_front()?;
        self.has_read(&item, cursor);
        Some(item)
    }

    /// Waits until there are items that were read ahead.
    async fn wait_for_items(&mut self) -> Result<(), CommandError> {
        loop {
            // Mark the notification as seen before reading, so that a message that arrives in
            // between is not missed.
            self.news.borrow_and_update();
            if self.read_on().await? {
                return Ok(());
            }
            let news = self.news.changed().await;
            news.map_err(|_stopped| CommandError::Stopped)?;
        }
    }

    /// Like [`Messages::wait_for_items`], for the stream.
    fn poll_read(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), CommandError>> {
        if !self.read.is_empty() {
            return Poll::Ready(Ok(()));
        }
        ready!(self.poll_start(cx))?;
        if self.in_flight.is_idle() {
            let mut copy = Self {
                node: self.node.clone(),
                news: self.news.clone(),
                topic: Arc::clone(&self.topic),
                start: None,
                read: VecDeque::new(),
                seen: self.seen.clone(),
                in_flight: InFlight::default(),
                ..*self
            };
            self.in_flight
                .begin(async move { copy.wait_for_items().await.map(|()| copy) });
        }
        *self = ready!(self.in_flight.poll(cx))?;
        Poll::Ready(Ok(()))
    }

    /// Finds out where the subscription starts.
    fn poll_start(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), CommandError>> {
        if let Some(start) = &mut self.start {
            let found = ready!(Pin::new(start).poll(cx));
            self.start = None;
            self.from = found.map_err(|_runtime_ended| CommandError::Stopped)??;
        }
        Poll::Ready(Ok(()))
    }

    /// Waits for messages or gaps, and returns up to `most` of those available, each with the
    /// cursor that follows it. Cancel-safe.
    ///
    /// # Errors
    /// See [`Messages::next`].
    pub async fn next_some(
        &mut self,
        most: usize,
    ) -> Result<Vec<(Delivery, Cursor)>, CommandError> {
        let first = self.next().await?;
        let mut items = vec![(first, self.cursor)];
        let more = self.read.len().min(most.saturating_sub(1));
        for (item, cursor) in self.read.drain(..more).collect::<Vec<_>>() {
            self.has_read(&item, cursor);
            items.push((item, cursor));
        }
        Ok(items)
    }

    fn has_read(&mut self, item: &Delivery, cursor: Cursor) {
        let mut place = PortableCursor {
            cursor,
            read: self.seen.take(),
        };
        place.advance(item, cursor);
        PortableCursor {
            cursor: self.cursor,
            read: self.seen,
        } = place;
    }

    /// The cursor after the last item returned, or the starting position if there was none. To
    /// handle each message exactly once, store the cursor in the same transaction as the messages'
    /// effects, and resume from it with [`StartAt::Cursor`].
    ///
    /// # Errors
    /// Only if nothing has been read yet; see [`Messages::next`].
    pub async fn cursor(&mut self) -> Result<Cursor, CommandError> {
        if self.cursor == Cursor::default() {
            self.read_on().await?;
        }
        Ok(self.cursor)
    }

    /// Like [`Messages::cursor`], but includes a version vector, with which [`Topic::resume`] finds
    /// the exact position on any member.
    ///
    /// # Errors
    /// See [`Messages::next`].
    pub async fn portable_cursor(&mut self) -> Result<PortableCursor, CommandError> {
        let cursor = self.cursor().await?;
        if self.seen.is_none() {
            self.in_flight.cancel();
            self.seen = self.ask_to_resume(cursor.into(), (0, 0)).await?.start.read;
        }
        Ok(PortableCursor {
            cursor,
            read: self.seen.clone(),
        })
    }

    /// Reads ahead. Returns false if there is nothing new.
    pub(super) async fn read_on(&mut self) -> Result<bool, CommandError> {
        if !self.read.is_empty() {
            return Ok(true);
        }
        self.in_flight.cancel();
        poll_fn(|cx| self.poll_start(cx)).await?;
        if let (StartAt::Cursor(cursor), Some(seen)) = (self.from, &self.seen) {
            self.read_unread(PortableCursor {
                cursor,
                read: Some(seen.clone()),
            })
            .await?;
            return Ok(!self.read.is_empty());
        }
        let (count, bytes) = AT_ONCE;
        let read = TopicCommand::Read {
            topic: self.topic.to_string(),
            from: self.from,
            count,
            bytes,
        };
        let (items, next) = match self.ask(read).await? {
            TopicAnswer::Read { items, next } => (items, next),
            other => return Err(unexpected(&other)),
        };
        if self.cursor == Cursor::default() {
            self.cursor = Cursor {
                position: next.position - items.len() as u64,
                ..next
            };
        }
        self.from = StartAt::Cursor(next);
        let mut time = self.cursor.time.min(next.time);
        let behind = (0..items.len() as u64).rev();
        for (item, behind) in items.into_iter().zip(behind) {
            if let Delivery::Message { time: written, .. } = &item {
                // The publisher's clock may be ahead.
                time = time.max((*written).min(next.time));
            }
            self.read.push_back((
                item,
                Cursor {
                    position: next.position - behind,
                    time,
                    ..next
                },
            ));
        }
        Ok(!self.read.is_empty())
    }

    /// Reads ahead, skipping the messages that the version vector covers. If some may be
    /// redelivered, returns the reason.
    async fn read_unread(
        &mut self,
        mut from: PortableCursor,
    ) -> Result<Option<Moved>, CommandError> {
        let mut first = None;
        loop {
            let Resumed {
                start,
                moved,
                items,
                next,
            } = self.ask_to_resume(from, AT_ONCE).await?;
            let moved = *first.get_or_insert(moved);
            let has_more = next != start.cursor;
            self.cursor = if items.is_empty() { next } else { start.cursor };
            self.from = StartAt::Cursor(next);
            self.seen.clone_from(&start.read);
            if !items.is_empty() || !has_more {
                self.read = items.into();
                return Ok(moved);
            }
            // This whole batch was already read on another member.
            from = PortableCursor {
                cursor: next,
                read: start.read,
            };
        }
    }

    pub(super) async fn ask_to_resume(
        &self,
        from: PortableCursor,
        (count, bytes): (u32, u32),
    ) -> Result<Resumed, CommandError> {
        match self
            .ask(TopicCommand::Resume {
                topic: self.topic.to_string(),
                from,
                count,
                bytes,
            })
            .await?
        {
            TopicAnswer::Resumed {
                start,
                moved,
                items,
                next,
            } => Ok(Resumed {
                start,
                moved,
                items,
                next,
            }),
            other => Err(unexpected(&other)),
        }
    }

    async fn ask(&self, read: TopicCommand) -> Result<TopicAnswer, CommandError> {
        let node = Node::upgrade(&self.node).ok_or(CommandError::Stopped)?;
        if node.feature::<Notifications>().pacer.note_read() {
            // Messages that wait for the disk are not readable yet. If the disk is slow or failing,
            // the read continues without them.
            node.within(
                FLUSH_TIMEOUT,
                Box::pin(node.commit_topics("nothing was changed")),
            )
            .await;
        }
        node.ask_topics(read).await
    }
}

/// The fields of [`TopicAnswer::Resumed`].
pub(super) struct Resumed {
    pub(super) start: PortableCursor,
    pub(super) moved: Option<Moved>,
    pub(super) items: Vec<(Delivery, Cursor)>,
    pub(super) next: Cursor,
}
