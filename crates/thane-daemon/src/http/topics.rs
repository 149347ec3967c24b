//! Topics and their messages.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::extract::{Path, State};
use axum::response::sse::Event;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thane::{Error, ErrorCode};
use thane_api::documents::topics::{MessageDocument, PublishedDocument, TopicEntry};
use thane_http::admission::Class;
use thane_http::openapi::schema::{
    boolean, duration, integer, list, map, named, object, one_of, string,
};
use thane_wire::rpc::{CreateTopic, DeleteTopic, ListTopics, Publish, ReadTopic, Topic, TopicPart};
use tokio::time::{Instant, sleep};

use super::Context;
use super::openapi::optional_feature;
use super::request::Request;
use super::response::{Reply, document, done, with_stale_age};
use super::routes::{Route, Routes};
use super::stream::{Source, event_with_id, failure};
use crate::operations::Caller;
use crate::operations::topics::WAIT_MAX;

/// The settings of a topic that `thane topics create` takes as flags, and that need no conversion.
const SETTINGS: [&str; 8] = [
    "order",
    "token",
    "authority",
    "start",
    "shard",
    "stop",
    "keep",
    "keep-bytes",
];

/// Maximum number of messages that a stream reads at a time. The rest stay in the topic.
const BATCH_MAX: u64 = 256;

/// How long a stream waits for a message before it polls again.
const WAIT: Duration = Duration::from_secs(30);

/// How often a request that waits for a topic checks whether it exists.
const CREATION_CHECK_INTERVAL: Duration = Duration::from_millis(100);

pub(super) fn routes(api: &mut Routes) {
    api.group("thane-topics", "Publish and subscribe.", optional_feature);
    api.get("/topics", "List topics", list_topics)
        .rpc("list-topics")
        .returns(list(named("Topic")));
    api.get("/topics/{name}", "Get a topic", show)
        .returns(named("Topic"))
        .errors("not-found");
    api.put("/topics/{name}", "Create a topic", create)
        .rpc("create-topic")
        .details("Succeeds if the topic already exists with the same settings.")
        .with(takes_settings)
        .takes(object().field(
            "settings",
            map(string()),
            "Settings, with the same names as in a topic's `settings`. They override the query \
             parameters.",
        ))
        .returns(named("Topic"))
        .errors("conflict too-large overloaded");
    api.delete("/topics/{name}", "Delete a topic and its messages", remove)
        .rpc("delete-topic")
        .no_content()
        .errors("not-found");
    api.get(
        "/topics/{name}/messages",
        "Read or subscribe to messages",
        read,
    )
    .rpc("read-topic")
    .query(
        "from",
        string(),
        "`oldest`, `now` or a cursor. Defaults to `oldest`, or to `now` for a stream.",
    )
    .query(
        "portable",
        boolean(),
        "Defaults to true. With false, cursors are shorter, but exact only on this agent.",
    )
    .plain_query(
        "count",
        integer(),
        "Maximum number of messages. Not allowed for a stream.",
    )
    .query(
        "wait",
        duration(),
        "How long to wait for the topic to be created, and without a stream also for a message.",
    )
    .header(
        "Last-Event-ID",
        "The cursor at which to resume a stream. Takes precedence over `from`.",
    )
    .can_stream()
    .returns(named("MessageBatch"))
    .streams(named("Message").or(object().field(
        "error",
        string(),
        "The reason why the stream ended.",
    )))
    .errors("not-found");
    api.post(
        "/topics/{name}/messages",
        "Publish one or more messages",
        publish,
    )
    .class(Class::Topic)
    .rpc("publish")
    .details("If the request has topic settings, the topic is created first.")
    .query(
        "key",
        string(),
        "With `shard=key`, the key that selects the Raft group.",
    )
    .with(takes_settings)
    .takes_payload()
    .takes(named("PayloadInput").or(list(named("PayloadInput"))))
    .returns(named("Published"))
    .errors("not-found conflict overloaded in-doubt");
    super::topic_stream::route(api);
}

fn takes_settings(route: &mut Route) {
    route
        .query(
            "order",
            one_of("none sender causal total"),
            "The delivery order. Defaults to `sender`.",
        )
        .query(
            "token",
            one_of("none hash hmac ed25519"),
            "How members verify messages. Defaults to `hash`.",
        )
        .query(
            "authority",
            one_of("required preferred"),
            "With `order=total`, whether publishing requires a quorum.",
        )
        .query(
            "start",
            one_of("committed optimistic"),
            "With `order=total`, whether gossip waits for the commit.",
        )
        .query(
            "shard",
            one_of("topic sender key"),
            "With several Raft groups, the scope within which messages are totally ordered.",
        )
        .query(
            "stop",
            string(),
            "The rule for when members stop forwarding a message. Defaults to `auto`.",
        )
        .query(
            "keep",
            integer(),
            "Maximum number of messages to retain. Defaults to 10,000.",
        )
        .query(
            "keep-bytes",
            integer(),
            "Maximum number of bytes to retain. Defaults to 16 MiB.",
        )
        .query(
            "keep-age",
            duration(),
            "How long to retain messages. Defaults to 24h.",
        );
}

async fn list_topics(mut caller: Caller) -> Reply {
    let topics = caller.call(ListTopics).await?;
    Ok(with_stale_age(
        document(&topics.iter().map(TopicEntry::of).collect::<Vec<_>>()),
        caller.stale_age(),
    ))
}

async fn show(mut caller: Caller, Path(name): Path<String>) -> Reply {
    let reply = find(&mut caller, &name)
        .await
        .map_err(Into::into)
        .and_then(|topic| document(&TopicEntry::of(&topic)));
    Ok(with_stale_age(reply, caller.stale_age()))
}

async fn find(caller: &mut Caller, name: &str) -> Result<Topic, Error> {
    let topics = caller.call(ListTopics).await?;
    let found = topics.into_iter().find(|topic| topic.name == name);
    found.ok_or_else(|| {
        Error::coded(
            ErrorCode::UnknownTopic,
            format!("There is no topic '{name}'."),
        )
    })
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Settings {
    settings: BTreeMap<String, String>,
}

/// Creates a topic. Settings are given as parameters named after the flags, or as JSON with the
/// names that a topic reports.
async fn create(mut caller: Caller, Path(name): Path<String>, request: Request) -> Reply {
    let mut settings = settings(&request)?;
    if !request.body().is_empty() {
        settings.extend(
            request
                .json::<Settings>(r#"{"settings": {"order": "causal"}}"#)?
                .settings,
        );
    }
    caller
        .call(CreateTopic {
            name: name.clone(),
            settings,
        })
        .await?;
    document(&TopicEntry::of(&find(&mut caller, &name).await?))
}

fn settings(request: &Request) -> Result<BTreeMap<String, String>, Error> {
    let mut settings = BTreeMap::new();
    for name in SETTINGS {
        settings.extend(
            request
                .optional(name)
                .map(|value| (name.to_owned(), value.to_owned())),
        );
    }
    if let Some(age) = request.duration("keep-age")? {
        settings.insert("keep-seconds".to_owned(), age.as_secs().to_string());
    }
    Ok(settings)
}

async fn remove(mut caller: Caller, Path(name): Path<String>) -> Reply {
    caller.call(DeleteTopic { name }).await?;
    done()
}

/// Publishes messages. If the request has topic settings, the topic is created first, unless it
/// already exists with those settings.
async fn publish(mut caller: Caller, Path(topic): Path<String>, request: Request) -> Reply {
    let messages = request.payloads()?;
    let settings = settings(&request)?;
    if !settings.is_empty() {
        let create = CreateTopic {
            name: topic.clone(),
            settings,
        };
        caller.call(create).await?;
    }
    let count = messages.len();
    let publish = Publish {
        topic: topic.clone(),
        messages,
        key: request.text("key").into(),
    };
    let published = caller.call(publish).await?;
    document(&PublishedDocument::of(
        &topic,
        &published,
        count,
        &published.doubted_by,
    ))
}

/// A batch of a topic's messages.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "MessageBatch")]
pub(super) struct PartDocument<'a> {
    messages: Vec<MessageDocument<'a>>,
    /// Pass this as `from` to continue after this batch.
    cursor: &'a str,
    /// Explains why reading did not resume exactly at the given cursor.
    #[serde(skip_serializing_if = "str::is_empty")]
    note: &'a str,
}

/// Reads the available messages from a cursor, or streams messages as they arrive. By default, a
/// read starts at the oldest message and a stream at the next one.
async fn read(
    State(context): State<Context>,
    mut caller: Caller,
    Path(topic): Path<String>,
    request: Request,
) -> Reply {
    let is_portable = request.optional("portable").is_none() || request.flag("portable")?;
    let part = |from: &str| ReadTopic {
        topic: topic.clone(),
        from: from.to_owned(),
        portable: Some(is_portable),
        ..ReadTopic::default()
    };
    let wait = request.duration("wait")?.unwrap_or_default();
    let wait_ns = u64::try_from(wait.as_nanos())
        .map_err(|_too_long| Error::invalid("The 'wait' duration is too long."))?;
    if request.wants_stream() {
        // A reconnecting browser sends the ID of the last event that it received.
        let from = request
            .header("last-event-id")
            .filter(|id| !id.is_empty())
            .or(request.optional("from"));
        let read = ReadTopic {
            count: BATCH_MAX,
            ..part(from.unwrap_or("now"))
        };
        // Read once before the stream starts, so that errors get a proper status.
        let first = match caller.call(read.clone()).await {
            Err(error) if is_missing(&error) && !wait.is_zero() => First::Awaited,
            first => First::Read(first?),
        };
        let created_by = Instant::now() + wait;
        return context.stream(Messages {
            caller,
            read,
            first: Some(first),
            created_by,
            has_failed: false,
        });
    }
    let mut read = ReadTopic {
        count: request.number("count")?.unwrap_or_default(),
        wait_ns,
        ..part(request.optional("from").unwrap_or("oldest"))
    };
    let TopicPart {
        messages,
        cursor,
        note,
    } = read_once_created(&mut caller, &mut read, Instant::now() + wait.min(WAIT_MAX)).await?;
    let messages = messages
        .iter()
        .map(|message| MessageDocument::of(&topic, message))
        .collect();
    document(&PartDocument {
        messages,
        cursor: &cursor,
        note: &note,
    })
}

fn is_missing(error: &Error) -> bool {
    error.code() == Some(ErrorCode::UnknownTopic)
}

/// Reads a topic. If it does not exist, waits for it until the deadline.
async fn read_once_created(
    caller: &mut Caller,
    read: &mut ReadTopic,
    deadline: Instant,
) -> Result<TopicPart, Error> {
    loop {
        match caller.call(read.clone()).await {
            Err(error) if is_missing(&error) && Instant::now() < deadline => from_creation(read),
            result => return result,
        }
        sleep(CREATION_CHECK_INTERVAL).await;
        read.wait_ns = read
            .wait_ns
            .saturating_sub(CREATION_CHECK_INTERVAL.as_nanos() as u64);
    }
}

/// Every message of a topic that does not exist yet is published after `now`.
fn from_creation(read: &mut ReadTopic) {
    if read.from == "now" {
        "oldest".clone_into(&mut read.from);
    }
}

/// The result of the read that precedes a stream.
enum First {
    Read(TopicPart),
    /// The topic does not exist yet.
    Awaited,
}

/// A stream of a topic's messages for a client. They stay in the topic until the client is ready
/// for them.
struct Messages {
    caller: Caller,
    /// The request for the next batch.
    read: ReadTopic,
    first: Option<First>,
    /// Until when the stream waits for a missing topic.
    created_by: Instant,
    has_failed: bool,
}

impl Messages {
    fn events(&mut self, part: &TopicPart) -> Vec<Event> {
        let mut events = Vec::new();
        if !part.note.is_empty() {
            events.push(Event::default().comment(part.note.replace(['\r', '\n'], " ")));
        }
        for message in &part.messages {
            events.push(event_with_id(
                &message.cursor,
                &MessageDocument::of(&self.read.topic, message),
            ));
        }
        // An event without data is not dispatched to the client, but it updates the position for
        // resuming.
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
        let part = match self.first.take() {
            Some(First::Read(first)) => Ok(first),
            Some(First::Awaited) => {
                // A client that reconnects in the meantime must not miss the first messages either.
                from_creation(&mut self.read);
                return Some(vec![Event::default().id(&self.read.from)]);
            }
            None => {
                self.read.wait_ns = WAIT.as_nanos() as u64;
                read_once_created(&mut self.caller, &mut self.read, self.created_by).await
            }
        };
        Some(match part {
            Ok(part) => {
                // The topic exists, so its deletion ends the stream.
                self.created_by = Instant::now();
                self.events(&part)
            }
            Err(reason) => {
                self.has_failed = true;
                vec![failure(&reason)]
            }
        })
    }
}
