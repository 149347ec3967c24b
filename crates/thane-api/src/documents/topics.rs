//! Topics, their messages, and the keys that members sign them with.

use std::collections::BTreeMap;

use jiff::Timestamp;
use schemars::JsonSchema;
use serde::Serialize;
use thane_wire::rpc::{MemberKey, Message, Published, Topic};

use crate::documents::events::Payload;

/// A topic.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Topic")]
pub struct TopicEntry<'a> {
    name: &'a str,
    /// The member that created the topic.
    by: &'a str,
    settings: &'a BTreeMap<String, String>,
    /// The number of messages that this agent retains.
    messages: u64,
    /// The size of the retained messages in memory, in bytes.
    bytes: u64,
    /// The number of messages that are held back until earlier messages arrive.
    waiting: u64,
    /// How long this copy has been out of sync without making progress, in seconds.
    differs: u64,
}

impl<'a> TopicEntry<'a> {
    pub fn of(topic: &'a Topic) -> Self {
        let Topic {
            name,
            by,
            settings,
            messages,
            bytes,
            waiting,
            differs,
        } = topic;
        Self {
            name,
            by,
            settings,
            messages: *messages,
            bytes: *bytes,
            waiting: *waiting,
            differs: *differs,
        }
    }
}

/// The result of publishing messages.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Published")]
pub struct PublishedDocument<'a> {
    topic: &'a str,
    /// The publisher.
    member: &'a str,
    /// Identifies the publisher's current run.
    life: u64,
    /// The sequence number of the first message.
    number: u64,
    /// The authority that assigned the sequence number, in a totally ordered topic.
    #[serde(skip_serializing_if = "str::is_empty")]
    ordered_by: &'a str,
    /// The number of messages published.
    count: usize,
    /// Members that drop the messages because they do not trust the signing key.
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    doubted_by: &'a [String],
}

impl<'a> PublishedDocument<'a> {
    pub fn of(
        topic: &'a str,
        first: &'a Published,
        count: usize,
        doubted_by: &'a [String],
    ) -> Self {
        let Published {
            member,
            life,
            first: number,
            ordered_by,
            ..
        } = first;
        Self {
            topic,
            member,
            life: *life,
            number: *number,
            ordered_by,
            count,
            doubted_by,
        }
    }
}

/// A message, or a gap where messages are missing. A gap has `missing` instead of `payload`.
#[derive(Default, Serialize, JsonSchema)]
#[schemars(rename = "Message")]
pub struct MessageDocument<'a> {
    topic: &'a str,
    /// Identifies the message across the cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<String>,
    /// The publisher. Empty if a gap spans several publishers.
    member: &'a str,
    /// The sequence number.
    #[serde(skip_serializing_if = "Option::is_none")]
    number: Option<u64>,
    /// The authority that assigned the sequence number, in a totally ordered topic.
    #[serde(skip_serializing_if = "Option::is_none")]
    ordered_by: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("format" = "date-time"))]
    time: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    payload: Option<Payload>,
    /// The number of missing messages.
    #[serde(skip_serializing_if = "Option::is_none")]
    missing: Option<u64>,
    /// `trimmed` or `lost` for a gap; `unordered` for a message outside the total order.
    #[serde(skip_serializing_if = "Option::is_none")]
    why: Option<&'a str>,
    /// Pass this as `from` to continue after this entry.
    cursor: &'a str,
}

impl<'a> MessageDocument<'a> {
    pub fn of(topic: &'a str, message: &'a Message) -> Self {
        let common = Self {
            topic,
            member: &message.member,
            cursor: &message.cursor,
            ..Self::default()
        };
        let Some(payload) = &message.payload else {
            return Self {
                missing: Some(message.missing),
                why: Some(&message.why),
                ..common
            };
        };
        Self {
            id: Some(match message.ordered_by.as_str() {
                "" => format!("{}/{}/{}", message.member, message.life, message.number),
                authority => format!("{authority}/{}", message.number),
            }),
            ordered_by: Some(message.ordered_by.as_str()).filter(|it| !it.is_empty()),
            why: Some(message.why.as_str()).filter(|it| !it.is_empty()),
            number: Some(message.number),
            time: moment(message.time),
            payload: Some(Payload::of(Some(payload))),
            ..common
        }
    }
}

/// A key that a member signs messages with.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "MemberKey")]
pub struct MemberKeyEntry<'a> {
    member: &'a str,
    /// The public key.
    #[schemars(extend("contentEncoding" = "base64"))]
    key: &'a str,
    /// When the key was generated, if known.
    #[schemars(extend("format" = "date-time"))]
    made: Option<String>,
    /// `doubted`: rejected until an operator trusts the key.
    #[schemars(extend("enum" = ["trusted", "doubted", "distrusted"]))]
    trust: &'a str,
}

impl<'a> MemberKeyEntry<'a> {
    pub fn of(key: &'a MemberKey) -> Self {
        Self {
            member: &key.member,
            key: &key.key,
            made: key_made_at(key),
            trust: &key.trust,
        }
    }
}

/// Returns the key's creation time, if it is known.
pub fn key_made_at(key: &MemberKey) -> Option<String> {
    Some(key.made).filter(|made| *made > 0).and_then(moment)
}

fn moment(milliseconds: u64) -> Option<String> {
    Some(
        Timestamp::from_millisecond(i64::try_from(milliseconds).ok()?)
            .ok()?
            .to_string(),
    )
}
