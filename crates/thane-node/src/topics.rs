//! Topics: cluster-wide pub/sub with ordering, history and signatures.
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! use thane::topics::{Delivery, Order, Settings, StartAt};
//!
//! let node = thane::Node::builder().name("web").bind("127.0.0.1:0").topics(true).start().await?;
//! node.create_topic("deploys", Settings::new(Order::Causal)).await?;
//! let topic = node.topic("deploys");
//! let mut messages = topic.subscribe(StartAt::Oldest);
//! topic.publish("v2 is out").await?;
//! let Delivery::Message { sender, number, payload, .. } = messages.next().await? else { panic!("nothing is missing") };
//! assert_eq!((&*sender.member, number, &payload[..]), ("web", 1, &b"v2 is out"[..]));
//! # Ok(())
//! # }
//! ```
//!
//! All members that enable [`Builder::topics`](crate::Builder::topics) take part. Other members,
//! such as Serf agents, are not affected.
//!
//! A new node does not know the cluster's topics yet. Until it does, a call that lists topics or
//! names an unknown topic waits, and then fails as unavailable: see [`Node::topics_loaded`].

#[doc(hidden)]
pub mod authority;
#[doc(hidden)]
pub mod batches;
pub mod cluster_log;
mod combining;
mod history;
mod notifications;
pub(crate) mod orderer;
mod pressure;
mod subscription;
mod voter_check;
mod voters;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
#[doc(hidden)]
pub use thane_core::topics::command::ORIGINAL_NAME;
pub use thane_core::topics::command::{Cursor, Moved, OVERLAP, StartAt, Summary};
use thane_core::topics::command::{TopicAnswer, TopicCommand};
pub use thane_core::topics::keys::{MemberKey, PublicKey, Trust};
pub use thane_core::topics::settings::{
    Authority, Keep, Order, Settings, Shard, Start, Token, Words,
};
pub use thane_core::topics::{
    Delivery, GapReason, Lag, PortableCursor, Pressure, Sender, SequencedBy, VersionVector, limits,
    stop,
};
use thane_core::topics::{NUMBER, View};
use thane_core::{Answer, CommandError, Input};
use thane_wire::CollectExt;
use tokio::time::sleep;

use self::notifications::{Notifications, Notifier};
use self::orderer::Orderer;
#[doc(hidden)]
pub use self::orderer::{batching, line::IfOvertaken, proposer, queue::Ticket};
pub use self::subscription::Messages;
use crate::driver::{Registry, Response};
use crate::kv::{WriteError, wait_for_disk};
use crate::loading::{self, LOADING_WAIT_MAX};
use crate::node::Node;
use crate::{Error, Freshness};

/// The delay between attempts to publish to a busy topic, unless the layer reports room earlier.
const RETRY: Duration = Duration::from_millis(20);
/// The delay between polls for other members' verdicts on a new key.
const VERDICT_PAUSE: Duration = Duration::from_millis(10);
/// Maximum time that creating a topic waits for the cluster's topics. It outlasts the first attempt
/// to reach the seeds, so that a node can be provisioned while its seeds are down.
const CREATE_WAIT_MAX: Duration = Duration::from_secs(16);
/// The start of the error for a publish whose disk write fails.
const PUBLISHED: &str = "the message was published";

/// The state that a node's publishers share.
#[derive(Default)]
struct Shared {
    queues: combining::Queues,
    /// See [`Node::track_highest_revision`].
    highest_revision: OnceLock<Box<dyn Fn() -> u64 + Send + Sync>>,
}

pub(crate) fn register(registry: &mut Registry, view: View, has_storage: bool) {
    registry.state(view);
    registry.state(Shared::default());
    registry.state(Orderer::default());
    let notifier = Notifier::default();
    registry.state(notifier.subscribe(has_storage, Arc::clone(&registry.pacer)));
    registry.layer(NUMBER, Arc::new(notifier));
}

/// The error of [`Topic::try_publish`] for a topic with a total order.
fn is_ordered() -> CommandError {
    CommandError::Typed(Error::conflict(
        "this topic is totally ordered, so publishing must wait for the voters",
    ))
}

/// The IDs of published messages, which are numbered consecutively from `first`.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Published {
    /// The publisher: the current run of this member.
    pub sender: Sender,
    /// The sequence number of the first message. Numbering starts at 1.
    pub first: u64,
    /// The authority's group, if the topic is totally ordered. `first` is then the position in that
    /// order. A large set of messages may be split into several batches, interleaved with other
    /// publishers' messages.
    pub group: Option<u32>,
}

impl Node {
    /// Returns whether this member's topic definitions are loading, current or stale, by the [same
    /// rules as the store](crate::kv::Kv::freshness). Messages may still be in transit in every
    /// state.
    pub fn topics_freshness(&self) -> Freshness {
        let now = self.now();
        self.inner
            .admission
            .freshness(now, |now| self.feature::<View>().freshness(now))
    }

    /// Waits up to 7 s for the topic definitions to finish loading. Calls that depend on them wait
    /// automatically, and [`Node::create_topic`] waits up to 16 s.
    ///
    /// # Errors
    /// [`ErrorKind::Unavailable`](crate::ErrorKind::Unavailable) if they are still loading, or the
    /// node has stopped.
    pub async fn topics_loaded(&self) -> Result<(), Error> {
        self.wait_for_topics(LOADING_WAIT_MAX).await
    }

    async fn wait_for_topics(&self, limit: Duration) -> Result<(), Error> {
        let is_over = || self.topics_freshness().is_loaded() || self.ensure_running().is_err();
        let still_loading = || {
            Error::unavailable(format!(
                "{} is still loading the cluster's topics; try again",
                self.name()
            ))
        };
        let ensure_over = || is_over().then_some(()).ok_or_else(still_loading);
        loading::wait(limit, ensure_over, |until| self.pause_until(until)).await?;
        Ok(self.ensure_running()?)
    }

    /// Delays a command that could miss a topic because the definitions are loading.
    async fn hold_while_loading(&self, command: &mut TopicCommand) -> Result<(), CommandError> {
        let is_create = matches!(command, TopicCommand::Create { .. });
        let copy = command.clone();
        if self.read(move |core| core.needs_all_topics(&copy)).await != Some(true) {
            return Ok(());
        }
        if let TopicCommand::Read {
            from: from @ StartAt::Now,
            ..
        } = command
        {
            // The subscriber also wants the messages that are published while it waits.
            *from = StartAt::Fresh;
        }
        let loaded = self
            .wait_for_topics(if is_create {
                CREATE_WAIT_MAX
            } else {
                LOADING_WAIT_MAX
            })
            .await;
        self.ensure_running()?;
        loaded.map_err(CommandError::Typed)
    }

    /// Creates a topic on all members. Pass [`Settings`], or their names and values as in a
    /// configuration file. Does nothing if the topic already exists with the same settings. With storage, this and all other
    /// changes return once they are durable.
    ///
    /// # Errors
    /// [`CommandError::Typed`] with a description of the problem, [`CommandError::NoLayer`] on a
    /// node without topics, or [`CommandError::Stopped`].
    pub async fn create_topic<K, V>(
        &self,
        name: &str,
        settings: impl IntoIterator<Item = (K, V)>,
    ) -> Result<(), CommandError>
    where
        K: Into<String>,
        V: Into<String>,
    {
        let _running = self.admit_write()?;
        let settings = settings
            .into_iter()
            .map(|(name, value)| (name.into(), value.into()))
            .collect_map();
        if settings.get("order").is_none_or(|order| order != "total") {
            self.ensure_accepts_replicated_writes()?;
        }
        self.change_topics(TopicCommand::Create {
            name: name.to_owned(),
            settings,
        })
        .await
        .map(drop)
    }

    /// Prepares for the restore of another cluster's backup, which was taken at this Unix time in
    /// milliseconds. Topics that are created afterward supersede those of absent members.
    /// Returns the existing topics that do not.
    ///
    /// # Errors
    /// See [`Node::create_topic`].
    #[doc(hidden)]
    pub async fn begin_rebuild(
        &self,
        backup_time: u64,
        names: Vec<String>,
    ) -> Result<Vec<String>, CommandError> {
        let command = TopicCommand::Rebuild { backup_time, names };
        let answer = self.ask_topics(command).await?;
        self.commit_topics("the restore was announced").await?;
        match answer {
            TopicAnswer::Unprotected(names) => Ok(names),
            other => Err(unexpected(&other)),
        }
    }

    /// Deletes a topic and its messages, on all members.
    ///
    /// # Errors
    /// See [`Node::create_topic`].
    pub async fn delete_topic(&self, name: &str) -> Result<(), CommandError> {
        let _running = self.admit_write()?;
        self.ensure_may_change(name).await?;
        self.change_topics(TopicCommand::Delete {
            name: name.to_owned(),
        })
        .await
        .map(drop)
    }

    /// The voters keep a totally ordered topic, whether or not this node accepts other writes.
    async fn ensure_may_change(&self, topic: &str) -> Result<(), CommandError> {
        let Err(refusal) = self.ensure_accepts_replicated_writes() else {
            return Ok(());
        };
        let is_ordered = |it: &Summary| it.name == topic && it.is_totally_ordered();
        let topics = Box::pin(self.topics()).await?;
        topics.iter().any(is_ordered).ok_or(refusal)
    }

    /// All topics, sorted by name.
    ///
    /// # Errors
    /// See [`Node::create_topic`].
    pub async fn topics(&self) -> Result<Vec<Summary>, CommandError> {
        match self.ask_topics(TopicCommand::List).await? {
            TopicAnswer::Topics(topics) => Ok(topics),
            other => Err(unexpected(&other)),
        }
    }

    /// Lists the members' signing keys, and whether this member trusts them. Members announce their
    /// keys if any topic has `token=ed25519`.
    ///
    /// # Errors
    /// See [`Node::create_topic`].
    pub async fn member_keys(&self) -> Result<Vec<MemberKey>, CommandError> {
        match self.ask_topics(TopicCommand::Keys).await? {
            TopicAnswer::Keys(keys) => Ok(keys),
            other => Err(unexpected(&other)),
        }
    }

    /// Accepts messages signed with this key from now on. If `key` is `None`, trusts the member's
    /// newest untrusted key. Returns the key.
    ///
    /// # Errors
    /// See [`Node::create_topic`].
    pub async fn trust_member_key(
        &self,
        member: &str,
        key: Option<PublicKey>,
    ) -> Result<PublicKey, CommandError> {
        self.ask_for_key(TopicCommand::Trust {
            member: member.to_owned(),
            key,
        })
        .await
    }

    /// Drops messages signed with this key from now on.
    ///
    /// # Errors
    /// See [`Node::create_topic`].
    pub async fn distrust_member_key(
        &self,
        member: &str,
        key: PublicKey,
    ) -> Result<(), CommandError> {
        self.change_topics(TopicCommand::Distrust {
            member: member.to_owned(),
            key,
        })
        .await
        .map(drop)
    }

    /// Generates and returns a new signing key for this member. The current key signs the new key,
    /// so other members trust the new key too.
    ///
    /// # Errors
    /// See [`Node::create_topic`].
    pub async fn renew_member_key(&self) -> Result<PublicKey, CommandError> {
        self.ensure_admitted()?;
        let seed = self
            .host()
            .random()
            .map_err(|error| CommandError::Layer(error.to_string()))?;
        self.ask_for_key(TopicCommand::Key {
            seed,
            made: self.host().unix_ms(),
            renews: true,
        })
        .await
    }

    /// Lists the members that do not trust this member's key. They drop its messages to topics with
    /// `token=ed25519` until they are told to [trust it](Node::trust_member_key).
    ///
    /// The first call after startup waits up to a second for their responses.
    ///
    /// # Errors
    /// See [`Node::create_topic`].
    pub async fn key_distrusted_by(&self) -> Result<Vec<String>, CommandError> {
        let (members, _are_all) = self.ask_distrusting(None).await?;
        Ok(members)
    }

    async fn ask_distrusting(
        &self,
        topic: Option<&str>,
    ) -> Result<(Vec<String>, bool), CommandError> {
        loop {
            match self
                .ask_topics(TopicCommand::Doubters {
                    topic: topic.map(str::to_owned),
                })
                .await?
            {
                TopicAnswer::Doubters {
                    awaits_more: true, ..
                } => sleep(VERDICT_PAUSE).await,
                TopicAnswer::Doubters {
                    members, are_all, ..
                } => return Ok((members, are_all)),
                other => return Err(unexpected(&other)),
            }
        }
    }

    async fn ask_for_key(&self, command: TopicCommand) -> Result<PublicKey, CommandError> {
        match self.change_topics(command).await? {
            TopicAnswer::Key(key) => Ok(key),
            other => Err(unexpected(&other)),
        }
    }

    /// Returns a handle to the topic with this name, without checking that it exists.
    pub fn topic(&self, name: &str) -> Topic {
        Topic {
            node: self.clone(),
            name: name.into(),
            ticket: None,
        }
    }

    /// Sets the source of the highest revision of the consistent keys that this member has seen,
    /// which every request to the voters reports.
    pub(crate) fn track_highest_revision(&self, source: impl Fn() -> u64 + Send + Sync + 'static) {
        self.feature::<Shared>()
            .highest_revision
            .get_or_init(|| Box::new(source));
    }

    fn highest_revision(&self) -> u64 {
        self.feature::<Shared>()
            .highest_revision
            .get()
            .map_or(0, |source| source())
    }

    /// Runs a command that changes persisted state, and waits for the disk.
    async fn change_topics(&self, command: TopicCommand) -> Result<TopicAnswer, CommandError> {
        self.feature::<Notifications>().pacer.expedite();
        let answer = self.ask_topics(command).await?;
        self.commit_topics("the change was applied").await?;
        Ok(answer)
    }

    /// Waits until all earlier commands are durable, if the node has storage. Concurrent callers
    /// share an fsync. `done` describes what has happened even if the disk fails.
    async fn commit_topics(&self, done: &str) -> Result<(), CommandError> {
        let number = self.request_commit().await?;
        self.wait_for_commit(number, done).await
    }

    /// Returns the number of the disk write that covers all earlier commands.
    async fn request_commit(&self) -> Result<u64, CommandError> {
        let notifications = self.feature::<Notifications>();
        if notifications.persisted.is_none() {
            return Ok(0);
        }
        // An earlier write may have used up the first request.
        notifications.pacer.expedite();
        match self.ask_topics(TopicCommand::Commit).await? {
            TopicAnswer::Committing(number) => Ok(number),
            other => Err(unexpected(&other)),
        }
    }

    async fn wait_for_commit(&self, number: u64, done: &str) -> Result<(), CommandError> {
        let Some(persisted) = &self.feature::<Notifications>().persisted else {
            return Ok(());
        };
        wait_for_disk(persisted.clone(), number)
            .await
            .map_err(|error| match error {
                WriteError::NotKept { reason } => CommandError::Typed(Error::in_doubt(format!(
                    "{done}, but not saved to this member's disk: {reason}"
                ))),
                _ => CommandError::Stopped,
            })
    }

    async fn ask_topics(&self, mut command: TopicCommand) -> Result<TopicAnswer, CommandError> {
        if !self.topics_freshness().is_loaded() {
            // Boxed, so that the future of every publish stays small.
            Box::pin(self.hold_while_loading(&mut command)).await?;
        }
        match self
            .submit(Input::Topics(command))
            .await
            .ok_or(CommandError::Stopped)?
        {
            Response::Answer(Answer::Topics(answer)) => answer,
            other => Err(other.unexpected()),
        }
    }
}

/// The error for a response that does not match its command. This is a bug in Thane, but must not
/// crash the application.
fn unexpected(answer: &impl std::fmt::Debug) -> CommandError {
    CommandError::Layer(format!(
        "unexpected response from the topics layer: {answer:?}; this is a bug in thane, please \
         report it"
    ))
}

/// A handle to a topic. Clones are cheap.
#[derive(Debug, Clone)]
pub struct Topic {
    node: Node,
    name: Arc<str>,
    /// See [`Topic::with_ticket`].
    ticket: Option<Ticket>,
}

impl Topic {
    /// The topic's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Publishes a message. While the topic is backlogged, waits behind its earlier publishers. If
    /// the node has [storage](crate::Builder::storage), also waits until the message is durable.
    ///
    /// If the future is dropped, the message may or may not be published.
    ///
    /// # Errors
    /// [`CommandError::NotYet`] if the topic accepts nothing for 10 s, or [`CommandError::Typed`]
    /// if the topic does not exist or the message is too long. Nothing is published in these cases.
    /// If the disk fails, the message is published, but the result is a [`CommandError::Typed`],
    /// because the message would not survive a crash.
    pub async fn publish(&self, payload: impl Into<Bytes>) -> Result<Published, CommandError> {
        self.publish_all([payload.into()]).await
    }

    /// Publishes several messages in order. They are sent as a batch, which is far cheaper than
    /// publishing them one by one.
    ///
    /// # Errors
    /// See [`Topic::publish`].
    pub async fn publish_all(
        &self,
        payloads: impl IntoIterator<Item = Bytes>,
    ) -> Result<Published, CommandError> {
        self.publish_with_key(None, payloads).await
    }

    /// Like [`Topic::publish_all`], but with a key. In a topic with `shard=key`, messages with the
    /// same key are totally ordered.
    ///
    /// # Errors
    /// See [`Topic::publish`].
    pub async fn publish_with_key(
        &self,
        key: Option<Bytes>,
        payloads: impl IntoIterator<Item = Bytes>,
    ) -> Result<Published, CommandError> {
        self.route(key, payloads.into_iter().collect()).await
    }

    /// Publishes directly or through the voters, as the topic requires.
    async fn route(
        &self,
        key: Option<Bytes>,
        payloads: Vec<Bytes>,
    ) -> Result<Published, CommandError> {
        let _running = self.node.admit_write()?;
        if payloads.is_empty() {
            return Err(CommandError::Typed(Error::invalid(
                "there is no message to publish",
            )));
        }
        if self.node.feature::<Orderer>().orders(&self.name)
            && let Some(outcome) = self.order(key.clone(), payloads.clone()).await
        {
            return self.commit_unless_ordered(outcome?).await;
        }
        self.node.ensure_may_change(&self.name).await?;
        if let Some(ticket) = &self.ticket {
            // A topic without a total order can be busy for long, and must not delay the voters.
            ticket.give_up();
        }
        let payloads = Arc::new(payloads);
        if let Some((published, commit)) = self.send_combined(Arc::clone(&payloads)).await? {
            self.node.wait_for_commit(commit, PUBLISHED).await?;
            return Ok(published);
        }
        self.node.feature::<Orderer>().note(&self.name, true);
        match self.order(key, Arc::unwrap_or_clone(payloads)).await {
            Some(outcome) => self.commit_unless_ordered(outcome?).await,
            None => Err(CommandError::Typed(Error::unavailable(format!(
                "topic {:?} was just replaced; try again",
                self.name
            )))),
        }
    }

    /// The voters have already persisted the messages that they ordered.
    async fn commit_unless_ordered(&self, published: Published) -> Result<Published, CommandError> {
        if published.group.is_none() {
            self.node.commit_topics(PUBLISHED).await?;
        }
        Ok(published)
    }

    /// Like [`Topic::publish_all`], but waits neither for gossip nor for the disk. Fails for a
    /// totally ordered topic.
    ///
    /// # Errors
    /// See [`Topic::publish`].
    pub async fn try_publish(&self, payloads: Vec<Bytes>) -> Result<Published, CommandError> {
        let _running = self.node.admit_write()?;
        self.node.ensure_may_change(&self.name).await?;
        self.send(self.publish_command(payloads))
            .await?
            .ok_or_else(is_ordered)
    }

    fn publish_command(&self, payloads: Vec<Bytes>) -> TopicCommand {
        TopicCommand::Publish {
            topic: self.name.to_string(),
            time: self.node.host().unix_ms(),
            payloads,
        }
    }

    async fn publish_unordered(&self, payloads: Vec<Bytes>) -> Result<Published, CommandError> {
        let topic = self.name.to_string();
        self.send(TopicCommand::PublishUnordered {
            topic,
            time: self.node.host().unix_ms(),
            payloads,
        })
        .await?
        .ok_or_else(is_ordered)
    }

    /// Returns `None` if nothing was published because the authority has to order the messages
    /// first.
    async fn send(&self, publish: TopicCommand) -> Result<Option<Published>, CommandError> {
        self.node.stop_gate().ensure_open()?;
        match self.node.ask_topics(publish).await? {
            TopicAnswer::Published { sender, first } => Ok(Some(Published {
                sender,
                first,
                group: None,
            })),
            TopicAnswer::Ordered => Ok(None),
            TopicAnswer::Busy => Err(CommandError::NotYet {
                what: "messages",
                retry_after: RETRY,
            }),
            other => Err(unexpected(&other)),
        }
    }

    /// Lists the members that drop this member's messages to this topic, and whether that is every
    /// other member. See [`Node::key_distrusted_by`].
    ///
    /// # Errors
    /// See [`Node::create_topic`].
    pub async fn distrusted_by(&self) -> Result<(Vec<String>, bool), CommandError> {
        self.node.ask_distrusting(Some(&self.name)).await
    }

    /// Translates a cursor from any member into a cursor on this member. If the position is not
    /// exactly the same, also returns the reason. [`StartAt::Cursor`] does the same translation
    /// silently.
    ///
    /// # Errors
    /// See [`Node::create_topic`].
    pub async fn locate(&self, cursor: Cursor) -> Result<(Cursor, Option<Moved>), CommandError> {
        match self
            .node
            .ask_topics(TopicCommand::Locate {
                topic: self.name.to_string(),
                cursor,
            })
            .await?
        {
            TopicAnswer::Located { cursor, moved } => Ok((cursor, moved)),
            other => Err(unexpected(&other)),
        }
    }
}
