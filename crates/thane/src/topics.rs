//! Topics: pub/sub for all members, with an order, a history and signatures.
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! use thane::topics::{Delivery, StartAt};
//!
//! let node = thane::Node::builder().name("web").bind("127.0.0.1:0").topics(true).start().await?;
//! node.create_topic("deploys", [("order", "causal")]).await?;
//! let topic = node.topic("deploys");
//! let mut messages = topic.subscribe(StartAt::Oldest);
//! topic.publish("v2 is out").await?;
//! let Delivery::Message { sender, number, payload, .. } = messages.next().await? else { panic!("nothing is missing") };
//! assert_eq!((&*sender.member, number, &payload[..]), ("web", 1, &b"v2 is out"[..]));
//! # Ok(())
//! # }
//! ```
//!
//! All members with [`Builder::topics`](crate::Builder::topics) take part. Others, such as Serf's, do not notice.

pub mod authority;
mod history;
pub(crate) mod orderer;
mod voters;

use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
#[deprecated(note = "renamed to Delivery")]
pub use thane_core::topics::Delivery as Item;
#[deprecated(note = "renamed to GapReason")]
pub use thane_core::topics::GapReason as Why;
#[deprecated(note = "renamed to SequencedBy")]
pub use thane_core::topics::SequencedBy as Placed;
#[deprecated(note = "renamed to StartAt")]
pub use thane_core::topics::command::StartAt as From;
pub use thane_core::topics::command::{Cursor, Moved, OVERLAP, StartAt, Summary};
use thane_core::topics::command::{TopicAnswer, TopicCommand};
pub use thane_core::topics::keys::{MemberKey, PublicKey, Trust};
pub use thane_core::topics::settings::{Authority, Keep, Order, Settings, Shard, Start, Token, Words};
pub use thane_core::topics::{
    Delivery, GapReason, PortableCursor, Sender, SequencedBy, VersionVector, limits, stop,
};
use thane_core::{Answer, CommandError, Input};
use tokio::sync::watch;
use tokio::time::sleep;

use crate::Error;
use crate::driver::Told;
use crate::node::{Inner, Node};

/// Items and bytes that a subscription reads at one time.
const AT_ONCE: (u32, u32) = (1024, 1 << 20);
/// The pause between two tries to publish while gossip is behind.
const RETRY: Duration = Duration::from_millis(20);
/// The pause before members are asked again for their verdicts on a new key.
const VERDICT_PAUSE: Duration = Duration::from_millis(10);

/// The error of [`Topic::try_publish`] for a topic with a total order.
fn is_ordered(node: &Node) -> CommandError {
    node.layer_error(Error::conflict("the authority orders messages to this topic, which takes a moment"))
}

/// The ids of published messages: the first one has this number, and the others follow.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Published {
    /// The publisher: this member, in this process.
    pub sender: Sender,
    /// The sequence number of the first message, from 1 on.
    pub first: u64,
    /// The group of the authority, if the topic has a total order. Then `first` is the place in that order. Many messages may be split into
    /// several batches, with messages of others between them.
    pub group: Option<u32>,
}

impl Node {
    /// Creates a topic on all members. [`Settings`] has all settings and their defaults. If the topic exists with the same settings, nothing
    /// happens.
    ///
    /// # Errors
    /// [`CommandError::Layer`] with what is wrong, [`CommandError::NoLayer`] on a node without topics, [`CommandError::Stopped`].
    pub async fn create_topic<K, V>(
        &self,
        name: &str,
        settings: impl IntoIterator<Item = (K, V)>,
    ) -> Result<(), CommandError>
    where
        K: Into<String>,
        V: Into<String>,
    {
        let settings = settings.into_iter().map(|(name, value)| (name.into(), value.into())).collect();
        self.ask_topics(TopicCommand::Create { name: name.to_owned(), settings }).await.map(drop)
    }

    /// Deletes a topic and its messages, on all members.
    ///
    /// # Errors
    /// As [`Node::create_topic`].
    pub async fn delete_topic(&self, name: &str) -> Result<(), CommandError> {
        self.ask_topics(TopicCommand::Delete { name: name.to_owned() }).await.map(drop)
    }

    /// All topics, sorted by name.
    ///
    /// # Errors
    /// As [`Node::create_topic`].
    pub async fn topics(&self) -> Result<Vec<Summary>, CommandError> {
        match self.ask_topics(TopicCommand::List).await? {
            TopicAnswer::Topics(topics) => Ok(topics),
            other => Err(unexpected(&other)),
        }
    }

    /// The signing keys of members, and whether this one trusts them. Members announce their keys if there is a topic with `token=ed25519`.
    ///
    /// # Errors
    /// As [`Node::create_topic`].
    pub async fn member_keys(&self) -> Result<Vec<MemberKey>, CommandError> {
        match self.ask_topics(TopicCommand::Keys).await? {
            TopicAnswer::Keys(keys) => Ok(keys),
            other => Err(unexpected(&other)),
        }
    }

    /// Accepts messages with this key's signature from now on. Without a key, it is the newest one that is not trusted yet. Returns the key.
    ///
    /// # Errors
    /// As [`Node::create_topic`].
    pub async fn trust_member_key(
        &self,
        member: &str,
        key: Option<PublicKey>,
    ) -> Result<PublicKey, CommandError> {
        self.ask_for_key(TopicCommand::Trust { member: member.to_owned(), key }).await
    }

    /// Drops messages with this key's signature from now on.
    ///
    /// # Errors
    /// As [`Node::create_topic`].
    pub async fn distrust_member_key(&self, member: &str, key: PublicKey) -> Result<(), CommandError> {
        self.ask_topics(TopicCommand::Distrust { member: member.to_owned(), key }).await.map(drop)
    }

    /// Makes a new signing key for this member. The present one signs it, so others trust it. Returns the new key.
    ///
    /// # Errors
    /// As [`Node::create_topic`].
    pub async fn renew_member_key(&self) -> Result<PublicKey, CommandError> {
        let mut seed = [0; 32];
        getrandom::fill(&mut seed)
            .map_err(|error| CommandError::Layer(format!("there is no new key: {error}")))?;
        self.ask_for_key(TopicCommand::Key { seed, made: now(), renews: true }).await
    }

    /// Members that do not trust this member's key. They drop what it publishes to topics with `token=ed25519`, until somebody has them
    /// [trust it](Node::trust_member_key).
    ///
    /// The first call after a start waits up to a second for their answers.
    ///
    /// # Errors
    /// As [`Node::create_topic`].
    pub async fn key_doubters(&self) -> Result<Vec<String>, CommandError> {
        let (members, _are_all) = self.ask_doubters(None).await?;
        Ok(members)
    }

    async fn ask_doubters(&self, topic: Option<&str>) -> Result<(Vec<String>, bool), CommandError> {
        loop {
            match self.ask_topics(TopicCommand::Doubters { topic: topic.map(str::to_owned) }).await? {
                TopicAnswer::Doubters { awaits_more: true, .. } => sleep(VERDICT_PAUSE).await,
                TopicAnswer::Doubters { members, are_all, .. } => return Ok((members, are_all)),
                other => return Err(unexpected(&other)),
            }
        }
    }

    async fn ask_for_key(&self, command: TopicCommand) -> Result<PublicKey, CommandError> {
        match self.ask_topics(command).await? {
            TopicAnswer::Key(key) => Ok(key),
            other => Err(unexpected(&other)),
        }
    }

    /// A handle of the topic with this name. It is not checked whether there is one.
    pub fn topic(&self, name: &str) -> Topic {
        Topic { node: self.clone(), name: name.into() }
    }

    async fn ask_topics(&self, command: TopicCommand) -> Result<TopicAnswer, CommandError> {
        match self.tell(Input::Topics(command)).await.ok_or(CommandError::Stopped)? {
            Told::Answer(Answer::Topics(answer)) => answer,
            other => Err(other.unexpected()),
        }
    }
}

/// The time in milliseconds since 1970.
pub(crate) fn now() -> u64 {
    let since_1970 = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    u64::try_from(since_1970.as_millis()).unwrap_or(u64::MAX)
}

/// An error for an answer that does not fit the command. It is a bug of ours, which must not take the application with it.
fn unexpected(answer: &TopicAnswer) -> CommandError {
    CommandError::Layer(format!("topics answered {answer:?}: a bug in thane, please report it"))
}

/// A handle of a topic. Cloning it is cheap.
#[derive(Debug, Clone)]
pub struct Topic {
    node: Node,
    name: Arc<str>,
}

impl Topic {
    /// The topic's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Publishes a message. Waits for up to 10 s while gossip is behind.
    ///
    /// If the future is dropped, the message may or may not be published.
    ///
    /// # Errors
    /// [`CommandError::NotYet`] if gossip stays behind, [`CommandError::Layer`] with what is wrong: there is no such topic, or the message is
    /// too long. Nothing is published then.
    pub async fn publish(&self, payload: impl Into<Bytes>) -> Result<Published, CommandError> {
        self.publish_all([payload.into()]).await
    }

    /// Publishes several messages, in this order. They travel as a batch, which costs far less than one after the other.
    ///
    /// # Errors
    /// As [`Topic::publish`].
    pub async fn publish_all(
        &self,
        payloads: impl IntoIterator<Item = Bytes>,
    ) -> Result<Published, CommandError> {
        self.publish_with_key(None, payloads).await
    }

    /// As [`Topic::publish_all`]. In a topic with `shard=key`, messages of one key have one order.
    ///
    /// # Errors
    /// As [`Topic::publish`].
    pub async fn publish_with_key(
        &self,
        key: Option<Bytes>,
        payloads: impl IntoIterator<Item = Bytes>,
    ) -> Result<Published, CommandError> {
        let payloads: Vec<Bytes> = payloads.into_iter().collect();
        if self.node.inner.orderer.orders(&self.name)
            && let Some(outcome) = self.order(key.clone(), payloads.clone()).await
        {
            return outcome;
        }
        let send = || async { Some(self.send(self.publish_command(payloads.clone())).await) };
        let sent = self.node.in_turn(&self.node.inner.turns.topics, send).await;
        if let Some(published) = sent.unwrap_or(Err(CommandError::Stopped))? {
            return Ok(published);
        }
        self.node.inner.orderer.note(&self.name, true);
        self.order(key, payloads).await.unwrap_or_else(|| {
            Err(self.node.layer_error(Error::unavailable(format!(
                "topic {:?} was just replaced; try again",
                self.name
            ))))
        })
    }

    /// As [`Topic::publish_all`], but without waiting. It does not work for a topic with a total order.
    ///
    /// # Errors
    /// As [`Topic::publish`].
    pub async fn try_publish(&self, payloads: Vec<Bytes>) -> Result<Published, CommandError> {
        self.send(self.publish_command(payloads)).await?.ok_or_else(|| is_ordered(&self.node))
    }

    fn publish_command(&self, payloads: Vec<Bytes>) -> TopicCommand {
        TopicCommand::Publish { topic: self.name.to_string(), time: now(), payloads }
    }

    pub(crate) async fn publish_unordered(&self, payloads: Vec<Bytes>) -> Result<Published, CommandError> {
        let topic = self.name.to_string();
        self.send(TopicCommand::PublishUnordered { topic, time: now(), payloads })
            .await?
            .ok_or_else(|| is_ordered(&self.node))
    }

    /// `None`: nothing was published, since the authority has to order the messages first.
    async fn send(&self, publish: TopicCommand) -> Result<Option<Published>, CommandError> {
        match self.node.ask_topics(publish).await? {
            TopicAnswer::Published { sender, first } => Ok(Some(Published { sender, first, group: None })),
            TopicAnswer::Ordered => Ok(None),
            TopicAnswer::Busy => Err(CommandError::NotYet { what: "messages", retry_after: RETRY }),
            other => Err(unexpected(&other)),
        }
    }

    /// Members that drop what this one publishes here, and whether these are all others. See [`Node::key_doubters`].
    ///
    /// # Errors
    /// As [`Node::create_topic`].
    pub async fn doubters(&self) -> Result<(Vec<String>, bool), CommandError> {
        self.node.ask_doubters(Some(&self.name)).await
    }

    /// Translates a cursor of any member into one of this member, and says why it is not exactly the same place. [`StartAt::Cursor`] does the
    /// same without saying so.
    ///
    /// # Errors
    /// As [`Node::create_topic`].
    pub async fn locate(&self, cursor: Cursor) -> Result<(Cursor, Option<Moved>), CommandError> {
        match self.node.ask_topics(TopicCommand::Locate { topic: self.name.to_string(), cursor }).await? {
            TopicAnswer::Located { cursor, moved } => Ok((cursor, moved)),
            other => Err(unexpected(&other)),
        }
    }

    /// Subscribes from there on. Messages wait for a slow subscriber as long as the topic keeps them. After that it gets a
    /// [gap](Delivery::Gap).
    pub fn subscribe(&self, from: StartAt) -> Messages {
        Messages {
            node: Arc::downgrade(&self.node.inner),
            news: self.node.inner.topic_news.clone(),
            topic: Arc::clone(&self.name),
            from,
            read: VecDeque::new(),
            cursor: Cursor::default(),
            seen: None,
        }
    }

    /// Resumes a subscription of any member, with exactly the messages that were not read there. Also says why some may come again, if they
    /// may.
    ///
    /// # Errors
    /// As [`Messages::next`].
    pub async fn resume(&self, from: PortableCursor) -> Result<(Messages, Option<Moved>), CommandError> {
        let mut messages = self.subscribe(StartAt::Cursor(from.cursor));
        let moved = messages.read_unread(from).await?;
        Ok((messages, moved))
    }
}

/// A subscription. It does not keep the node alive.
#[derive(Debug)]
pub struct Messages {
    node: Weak<Inner>,
    news: watch::Receiver<()>,
    topic: Arc<str>,
    from: StartAt,
    /// Items that were read ahead, each with the cursor behind it.
    read: VecDeque<(Delivery, Cursor)>,
    /// The cursor behind the last item that was returned.
    cursor: Cursor,
    /// The version vector there, once somebody has asked for it.
    seen: Option<VersionVector>,
}

impl Messages {
    /// Waits for the next message or gap.
    ///
    /// Cancel-safe: a future that is dropped has consumed nothing.
    ///
    /// # Errors
    /// [`CommandError::Stopped`] if the node has stopped, [`CommandError::Layer`] if there is no such topic, or none any more.
    pub async fn next(&mut self) -> Result<Delivery, CommandError> {
        loop {
            if let Some((item, cursor)) = self.read.pop_front() {
                self.has_read(&item, cursor);
                return Ok(item);
            }
            // Before reading, so that no message comes unnoticed in between.
            self.news.borrow_and_update();
            if !self.read_on().await? {
                self.news.changed().await.map_err(|_stopped| CommandError::Stopped)?;
            }
        }
    }

    /// Waits for messages or gaps, and returns up to `most` that are there, each with the cursor behind it. Cancel-safe.
    ///
    /// # Errors
    /// As [`Messages::next`].
    pub async fn next_some(&mut self, most: usize) -> Result<Vec<(Delivery, Cursor)>, CommandError> {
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
        let mut place = PortableCursor { cursor, read: self.seen.take() };
        place.advance(item, cursor);
        PortableCursor { cursor: self.cursor, read: self.seen } = place;
    }

    /// The cursor behind the last item, or at the beginning. Store it in one transaction with the effect of the messages, and go on there
    /// with [`StartAt::Cursor`]: then each message is handled once.
    ///
    /// # Errors
    /// As [`Messages::next`], if nothing was read yet.
    pub async fn cursor(&mut self) -> Result<Cursor, CommandError> {
        if self.cursor == Cursor::default() {
            self.read_on().await?;
        }
        Ok(self.cursor)
    }

    /// As [`Messages::cursor`], with a version vector: [`Topic::resume`] finds the place exactly at every member.
    ///
    /// # Errors
    /// As [`Messages::next`].
    pub async fn portable_cursor(&mut self) -> Result<PortableCursor, CommandError> {
        let cursor = self.cursor().await?;
        if self.seen.is_none() {
            self.seen = self.ask_to_resume(cursor.into(), (0, 0)).await?.start.read;
        }
        Ok(PortableCursor { cursor, read: self.seen.clone() })
    }

    /// Reads ahead. False if there is nothing new.
    async fn read_on(&mut self) -> Result<bool, CommandError> {
        if !self.read.is_empty() {
            return Ok(true);
        }
        if let (StartAt::Cursor(cursor), Some(seen)) = (self.from, &self.seen) {
            self.read_unread(PortableCursor { cursor, read: Some(seen.clone()) }).await?;
            return Ok(!self.read.is_empty());
        }
        let node = Node { inner: self.node.upgrade().ok_or(CommandError::Stopped)? };
        let (count, bytes) = AT_ONCE;
        let read = TopicCommand::Read { topic: self.topic.to_string(), from: self.from, count, bytes };
        let (items, next) = match node.ask_topics(read).await? {
            TopicAnswer::Read { items, next } => (items, next),
            other => return Err(unexpected(&other)),
        };
        if self.cursor == Cursor::default() {
            self.cursor = Cursor { position: next.position - items.len() as u64, ..next };
        }
        self.from = StartAt::Cursor(next);
        let mut time = self.cursor.time.min(next.time);
        let behind = (0..items.len() as u64).rev();
        for (item, behind) in items.into_iter().zip(behind) {
            if let Delivery::Message { time: written, .. } = &item {
                // The clock of the publisher may be ahead.
                time = time.max((*written).min(next.time));
            }
            self.read.push_back((item, Cursor { position: next.position - behind, time, ..next }));
        }
        Ok(!self.read.is_empty())
    }
    /// Reads ahead, without what the version vector has. Says why some of it may come again.
    async fn read_unread(&mut self, mut from: PortableCursor) -> Result<Option<Moved>, CommandError> {
        let mut first = None;
        loop {
            let Resumed { start, moved, items, next } = self.ask_to_resume(from, AT_ONCE).await?;
            let moved = *first.get_or_insert(moved);
            let has_more = next != start.cursor;
            self.cursor = if items.is_empty() { next } else { start.cursor };
            self.from = StartAt::Cursor(next);
            self.seen.clone_from(&start.read);
            if !items.is_empty() || !has_more {
                self.read = items.into();
                return Ok(moved);
            }
            // All of it was read at another member.
            from = PortableCursor { cursor: next, read: start.read };
        }
    }

    async fn ask_to_resume(
        &self,
        from: PortableCursor,
        (count, bytes): (u32, u32),
    ) -> Result<Resumed, CommandError> {
        let node = Node { inner: self.node.upgrade().ok_or(CommandError::Stopped)? };
        match node
            .ask_topics(TopicCommand::Resume { topic: self.topic.to_string(), from, count, bytes })
            .await?
        {
            TopicAnswer::Resumed { start, moved, items, next } => Ok(Resumed { start, moved, items, next }),
            other => Err(unexpected(&other)),
        }
    }
}

/// The fields of [`TopicAnswer::Resumed`].
struct Resumed {
    start: PortableCursor,
    moved: Option<Moved>,
    items: Vec<(Delivery, Cursor)>,
    next: Cursor,
}
