//! Topics, their messages, and the keys that members sign them with.

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde::Serialize;
use thane_wire::rpc::{MemberKey, Message, Published, Topic};

use crate::documents::events::Payload;

/// A topic.
#[derive(Serialize)]
pub struct TopicEntry<'a> {
    name: &'a str,
    by: &'a str,
    settings: &'a BTreeMap<String, String>,
    messages: u64,
    bytes: u64,
    waiting: u64,
    /// How many seconds the topic has differed from other members' copies without making progress.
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
#[derive(Serialize)]
pub struct PublishedDocument<'a> {
    topic: &'a str,
    member: &'a str,
    life: u64,
    /// The sequence number of the first message.
    number: u64,
    /// The authority, if it assigned the sequence numbers.
    #[serde(skip_serializing_if = "str::is_empty")]
    ordered_by: &'a str,
    count: usize,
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

/// A message of a topic, or a gap in its place.
#[derive(Default, Serialize)]
pub struct MessageDocument<'a> {
    topic: &'a str,
    /// The message ID. A gap has none.
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<String>,
    member: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    number: Option<u64>,
    /// The authority, if it assigned the sequence number.
    #[serde(skip_serializing_if = "Option::is_none")]
    ordered_by: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    time: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    payload: Option<Payload>,
    /// For a gap, the number of missing messages.
    #[serde(skip_serializing_if = "Option::is_none")]
    missing: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    why: Option<&'a str>,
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
#[derive(Serialize)]
pub struct MemberKeyEntry<'a> {
    member: &'a str,
    key: &'a str,
    /// `null` for a key that is known only because an operator entered it.
    made: Option<String>,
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
