//! Topics and their messages.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::extract::{Path, State};
use axum::response::sse::Event;
use serde::{Deserialize, Serialize};
use thane::{Error, ErrorCode};
use thane_wire::rpc::{CreateTopic, DeleteTopic, ListTopics, Publish, ReadTopic, Topic, TopicPart};

use super::Context;
use super::request::Request;
use super::response::{Reply, document, done};
use super::stream::{Source, event_with_id, failure};
use crate::api::Caller;
use crate::api::topics::{MessageDocument, PublishedDocument, TopicEntry};

/// The settings of a topic that `thane topics create` takes as flags.
const SETTINGS: [&str; 9] =
    ["order", "token", "authority", "start", "shard", "stop", "keep", "keep-bytes", "keep-age"];

/// Maximum number of messages that a stream reads at a time. The rest stay in the topic.
const AT_ONCE: u64 = 256;

/// How long a stream waits for a message before it polls again.
const WAIT: Duration = Duration::from_secs(30);

pub(super) async fn list(mut caller: Caller, request: Request) -> Reply {
    request.allow(&[])?;
    let topics = caller.call(ListTopics).await?;
    document(&topics.iter().map(TopicEntry::of).collect::<Vec<_>>())
}

pub(super) async fn show(mut caller: Caller, Path(name): Path<String>, request: Request) -> Reply {
    request.allow(&[])?;
    document(&TopicEntry::of(&find(&mut caller, &name).await?))
}

async fn find(caller: &mut Caller, name: &str) -> Result<Topic, Error> {
    let topics = caller.call(ListTopics).await?;
    let found = topics.into_iter().find(|topic| topic.name == name);
    found.ok_or_else(|| Error::coded(ErrorCode::UnknownTopic, format!("There is no topic '{name}'.")))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Settings {
    settings: BTreeMap<String, String>,
}

/// Creates a topic. Settings are given as parameters named after the flags, or as JSON with the names that a topic
/// reports.
pub(super) async fn create(mut caller: Caller, Path(name): Path<String>, request: Request) -> Reply {
    request.allow(&SETTINGS)?;
    let mut settings = settings(&request)?;
    if !request.body().is_empty() {
        settings.extend(request.json::<Settings>(r#"{"settings": {"order": "causal"}}"#)?.settings);
    }
    caller.call(CreateTopic { name: name.clone(), settings }).await?;
    document(&TopicEntry::of(&find(&mut caller, &name).await?))
}

fn settings(request: &Request) -> Result<BTreeMap<String, String>, Error> {
    let mut settings = BTreeMap::new();
    for name in SETTINGS.into_iter().filter(|name| *name != "keep-age") {
        settings.extend(request.optional(name).map(|value| (name.to_owned(), value.to_owned())));
    }
    if let Some(age) = request.duration("keep-age")? {
        settings.insert("keep-seconds".to_owned(), age.as_secs().to_string());
    }
    Ok(settings)
}

pub(super) async fn remove(mut caller: Caller, Path(name): Path<String>, request: Request) -> Reply {
    request.allow(&[])?;
    caller.call(DeleteTopic { name }).await?;
    done()
}

/// Publishes messages. If the request has topic settings, the topic is created first, unless it already exists with
/// those settings.
pub(super) async fn publish(mut caller: Caller, Path(topic): Path<String>, request: Request) -> Reply {
    request.allow(&[&["key"], &SETTINGS[..]].concat())?;
    let messages = request.payloads()?;
    let settings = settings(&request)?;
    if !settings.is_empty() {
        let create = CreateTopic { name: topic.clone(), settings };
        caller.call(create).await?;
    }
    let count = messages.len();
    let publish = Publish { topic: topic.clone(), messages, key: request.text("key").into() };
    let published = caller.call(publish).await?;
    document(&PublishedDocument::of(&topic, &published, count, &published.doubted_by))
}

/// A batch of a topic's messages.
#[derive(Serialize)]
struct PartDocument<'a> {
    messages: Vec<MessageDocument<'a>>,
    /// The position from which to continue reading.
    cursor: &'a str,
    /// Why reading did not resume exactly at the given cursor.
    #[serde(skip_serializing_if = "str::is_empty")]
    note: &'a str,
}

/// Reads the available messages from a cursor, or streams messages as they arrive. By default, a read starts at the
/// oldest message and a stream at the next one.
pub(super) async fn read(
    State(context): State<Context>,
    mut caller: Caller,
    Path(topic): Path<String>,
    request: Request,
) -> Reply {
    let is_portable = request.flag("portable")?;
    let part = |from: &str| ReadTopic {
        topic: topic.clone(),
        from: from.to_owned(),
        portable: is_portable,
        ..ReadTopic::default()
    };
    if request.wants_stream() {
        request.allow(&["from", "portable"])?;
        // A reconnecting browser sends the ID of the last event that it received.
        let from = request.header("last-event-id").filter(|id| !id.is_empty()).or(request.optional("from"));
        let read = ReadTopic { count: AT_ONCE, ..part(from.unwrap_or("now")) };
        // Read once before the stream starts, so that errors get a proper status.
        let first = caller.call(read.clone()).await?;
        return context.stream(Messages { caller, read, first: Some(first), has_failed: false });
    }
    request.allow(&["from", "count", "wait", "portable"])?;
    let read = ReadTopic {
        count: request.number("count")?.unwrap_or_default(),
        wait_ns: u64::try_from(request.duration("wait")?.unwrap_or_default().as_nanos())
            .map_err(|_too_long| Error::invalid("The 'wait' duration is too long."))?,
        ..part(request.optional("from").unwrap_or("oldest"))
    };
    let TopicPart { messages, cursor, note } = caller.call(read).await?;
    let messages = messages.iter().map(|message| MessageDocument::of(&topic, message)).collect();
    document(&PartDocument { messages, cursor: &cursor, note: &note })
}

/// A stream of a topic's messages for a client. They stay in the topic until the client is ready for them.
struct Messages {
    caller: Caller,
    /// The request for the next batch.
    read: ReadTopic,
    first: Option<TopicPart>,
    has_failed: bool,
}

impl Messages {
    fn events(&mut self, part: &TopicPart) -> Vec<Event> {
        let mut events = Vec::new();
        if !part.note.is_empty() {
            events.push(Event::default().comment(part.note.replace(['\r', '\n'], " ")));
        }
        for message in &part.messages {
            events.push(event_with_id(&message.cursor, &MessageDocument::of(&self.read.topic, message)));
        }
        // An event without data is not dispatched to the client, but it updates the position for resuming.
        if part.messages.is_empty() && self.read.from != part.cursor {
            events.push(Event::default().id(&part.cursor));
        }
        self.read.from.clone_from(&part.cursor);
        events
    }
}

impl Source for Messages {
    async fn next(&mut self) -> Option<Vec<Event>> {
        if self.has_failed {
            return None;
        }
        let part = if let Some(first) = self.first.take() {
            Ok(first)
        } else {
            self.read.wait_ns = WAIT.as_nanos() as u64;
            self.caller.call(self.read.clone()).await
        };
        Some(match part {
            Ok(part) => self.events(&part),
            Err(reason) => {
                self.has_failed = true;
                vec![failure(&reason)]
            }
        })
    }
}
