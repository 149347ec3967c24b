//! Topics and their messages.

mod signing_keys;
pub(crate) mod streaming;

use std::time::Duration;

use bytes::Bytes;
use futures_util::TryFutureExt as _;
use thane::access::{Kind, Need};
use thane::topics::{Delivery, Moved, PortableCursor, SequencedBy, StartAt, Summary, authority};
use thane::{Error, ErrorCode};
use thane_http::admission::Class;
use thane_wire::rpc::{
    CreateTopic, DeleteTopic, ListTopics, Message, Publish, Published, ReadTopic, Topic, TopicPart,
};
use tokio::time::timeout;

use super::{Agent, Context, Operation, Pipelined, Started, View, doubtful_if_stopped};
use crate::topic_frames::gap_reason;

/// Maximum number of messages in one response.
const MESSAGES_MAX: usize = 1024;
/// Approximate maximum size of the cursors in one response. Each message has one, which grows with
/// the publishers.
const CURSORS_BYTES_MAX: usize = 1 << 20;
/// Marks a message that has no position in its topic's total order.
const UNORDERED: &str = "unordered";
/// Maximum time that one request waits for a message.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(60);

impl Operation for CreateTopic {
    type Output = ();
    const VIEW: View = View::Topics;

    fn needs(&self, _agent: &Agent) -> Vec<Need<'_>> {
        vec![Need::write(Kind::Topic, &self.name)]
    }

    async fn run(self, cx: Context<'_>) -> Result<(), Error> {
        Ok(cx.node().create_topic(&self.name, self.settings).await?)
    }
}

impl Operation for DeleteTopic {
    type Output = ();
    const VIEW: View = View::Topics;

    fn needs(&self, _agent: &Agent) -> Vec<Need<'_>> {
        vec![Need::write(Kind::Topic, &self.name)]
    }

    async fn run(self, cx: Context<'_>) -> Result<(), Error> {
        Ok(cx.node().delete_topic(&self.name).await?)
    }
}

impl Operation for ListTopics {
    type Output = Vec<Topic>;
    const VIEW: View = View::Topics;

    fn needs(&self, _agent: &Agent) -> Vec<Need<'_>> {
        vec![Need::list(Kind::Topic, "")]
    }

    async fn run(self, cx: Context<'_>) -> Result<Vec<Topic>, Error> {
        let topics = cx.node().topics().await?;
        let topic = |Summary {
                         name,
                         by,
                         settings,
                         messages,
                         bytes,
                         waiting,
                         differs,
                     }| Topic {
            name,
            by,
            settings,
            messages,
            bytes,
            waiting,
            differs,
        };
        Ok(topics
            .into_iter()
            .filter(|summary| cx.principal.sees(Kind::Topic, &summary.name))
            .map(topic)
            .collect())
    }
}

impl Operation for Publish {
    type Output = Published;
    const VIEW: View = View::Topics;
    const CLASS: Class = Class::Topic;

    fn needs(&self, _agent: &Agent) -> Vec<Need<'_>> {
        vec![Need::write(Kind::Topic, &self.topic)]
    }

    async fn run(self, cx: Context<'_>) -> Result<Published, Error> {
        self.start(cx).await?.outcome.await
    }
}

impl Pipelined for Publish {
    fn topic(&self) -> Option<&str> {
        Some(&self.topic)
    }

    fn bytes(&self) -> usize {
        self.key.len()
            + self
                .messages
                .iter()
                .map(|message| size_of::<Bytes>() + message.len())
                .sum::<usize>()
    }

    async fn start(self, cx: Context<'_>) -> Result<Started<Published>, Error> {
        let topic = cx.topic(&self.topic);
        let key = (!self.key.is_empty()).then(|| Bytes::from(self.key));
        let messages: Vec<_> = self.messages.into_iter().map(Bytes::from).collect();
        if let Some(queued) = topic.enqueue(key.clone(), &messages) {
            return Ok(Started::queued(
                queued.map_ok(receipt).map_err(doubtful_if_stopped),
            ));
        }
        Ok(Started::deferred(async move {
            let (sent, distrust) =
                tokio::join!(topic.publish_with_key(key, messages), topic.distrusted_by());
            let published = sent.map_err(doubtful_if_stopped)?;
            // Ordered messages are signed by the authority that orders them, so trust in the
            // sender's key is irrelevant.
            let (doubted_by, is_doubted_by_all) = distrust
                .ok()
                .filter(|_| published.group.is_none())
                .unwrap_or_default();
            Ok(Published {
                doubted_by,
                is_doubted_by_all,
                ..receipt(published)
            })
        }))
    }
}

fn receipt(
    thane::topics::Published {
        sender,
        first,
        group,
        ..
    }: thane::topics::Published,
) -> Published {
    Published {
        member: sender.member.to_string(),
        life: sender.life.into(),
        first,
        ordered_by: group.map_or_default(authority::name),
        ..Published::default()
    }
}

/// Reads messages from the given position. If there are none, waits for the next message until the
/// client's timeout.
impl Operation for ReadTopic {
    type Output = TopicPart;
    const VIEW: View = View::Topics;
    const WAITS: bool = true;

    fn needs(&self, _agent: &Agent) -> Vec<Need<'_>> {
        vec![Need::read(Kind::Topic, &self.topic)]
    }

    async fn run(self, cx: Context<'_>) -> Result<TopicPart, Error> {
        let topic = cx.node().topic(&self.topic);
        let from = parse_from(&self.from)?;
        let mut note = "";
        let most = match usize::try_from(self.count) {
            Ok(count @ 1..MESSAGES_MAX) => count,
            _ => MESSAGES_MAX,
        };
        if self.catches_up {
            topic.catch_up().await?;
        }
        // A client that sent a cursor with a version vector can also parse such cursors.
        let has_vector = from.as_ref().is_err_and(|cursor| cursor.read.is_some());
        let is_portable = self.portable != Some(false) || has_vector;
        let mut messages = match from {
            Ok(from) => topic.reader(from),
            Err(cursor) => {
                let (messages, moved) = topic.resume(cursor).await?;
                note = moved.map_or_default(why_moved);
                messages
            }
        };
        let start = if is_portable {
            messages.portable_cursor().await
        } else {
            messages.cursor().await.map(Into::into)
        };
        let mut cursor = start?;
        let most = most.min(CURSORS_BYTES_MAX.div_ceil(cursor.to_string().len()));
        let wait = Duration::from_nanos(self.wait_ns).min(WAIT_MAX);
        let items = match timeout(wait, messages.next_some(most)).await {
            Ok(items) => items?,
            Err(_nothing_came) => Vec::new(),
        };
        let mut answer = Vec::new();
        for (item, behind) in items {
            let had_vector = cursor.read.is_some();
            cursor.advance(&item, behind);
            if had_vector && cursor.read.is_none() {
                note = why_moved(Moved::OtherTopic);
            }
            answer.push(message(item, cursor.to_string()));
        }
        Ok(TopicPart {
            messages: answer,
            cursor: cursor.to_string(),
            note: note.to_owned(),
        })
    }
}

/// Parses `now`, `oldest` or a cursor.
fn parse_from(from: &str) -> Result<Result<StartAt, PortableCursor>, Error> {
    match from {
        "" | "now" => Ok(Ok(StartAt::Now)),
        "oldest" => Ok(Ok(StartAt::Oldest)),
        cursor => cursor
            .parse::<PortableCursor>()
            .map(Err)
            .map_err(|reason| Error::coded(ErrorCode::InvalidCursor, reason)),
    }
}

/// Explains to the client why reading could not resume exactly at its cursor.
pub(crate) fn why_moved(moved: Moved) -> &'static str {
    match moved {
        Moved::OtherTopic => {
            "the cursor belongs to another topic, or the topic was deleted and re-created; all \
             retained messages are delivered"
        }
        Moved::Restored => {
            "the agent has lost data since it issued the cursor; everything that it received since \
             then is delivered, possibly with duplicates"
        }
        _ => {
            "the cursor was issued by another agent, or by this agent before it lost its data; \
             messages from the 10 s before the cursor are delivered again, and older messages that \
             the other agent had not yet received are skipped"
        }
    }
}

fn message(item: Delivery, cursor: String) -> Message {
    match item {
        Delivery::Message {
            sender,
            number,
            time,
            payload,
            placed,
        } => Message {
            member: sender.member.to_string(),
            life: sender.life.into(),
            number,
            time,
            payload: Some(payload.to_vec()),
            why: if placed == SequencedBy::Nowhere {
                UNORDERED.to_owned()
            } else {
                String::new()
            },
            ordered_by: match placed {
                SequencedBy::ByAuthority { group } => authority::name(group),
                SequencedBy::BySender | SequencedBy::Nowhere => String::new(),
            },
            cursor,
            ..Message::default()
        },
        Delivery::Gap { sender, count, why } => Message {
            member: sender
                .as_ref()
                .map_or_default(|sender| sender.member.to_string()),
            life: sender.map_or(0, |sender| sender.life.into()),
            missing: count,
            why: gap_reason(why).to_owned(),
            cursor,
            ..Message::default()
        },
    }
}
