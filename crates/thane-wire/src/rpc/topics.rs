//! Thane-only RPC commands for topics.

use std::collections::BTreeMap;

use crate::wire::wire;

/// Defines a topic on all members.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct CreateTopic {
    /// The topic's name.
    pub name: String,
    /// The topic's settings. Omitted settings have their defaults.
    pub settings: BTreeMap<String, String>,
}

/// Deletes a topic on all members.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DeleteTopic {
    /// The topic's name.
    pub name: String,
}

/// Lists all topics.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ListTopics;

/// Publishes messages, in order.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Publish {
    /// The name of the topic.
    pub topic: String,
    /// The messages.
    pub messages: Vec<Vec<u8>>,
    /// The shard key, which may be empty. In a topic with `shard=key`, messages with the same key
    /// are totally ordered.
    pub key: Vec<u8>,
}

/// Reads part of a topic's history.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ReadTopic {
    /// The name of the topic.
    pub topic: String,
    /// `now`, `oldest`, or a cursor from an earlier response.
    pub from: String,
    /// Maximum number of messages to return. 0 lets the agent decide.
    pub count: u64,
    /// How long to wait for the first message if there is none, in nanoseconds.
    pub wait_ns: u64,
    /// For a totally ordered topic, whether the agent first catches up with everything published
    /// before the request.
    pub catches_up: bool,
    /// Whether cursors include a version vector, so that another agent can resume at exactly the
    /// same position. They do unless this is false, which makes them shorter.
    pub portable: Option<bool>,
}

/// A topic.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Topic {
    /// The topic's name.
    pub name: String,
    /// The member that defined it.
    pub by: String,
    /// Its settings by name.
    pub settings: BTreeMap<String, String>,
    /// The number of messages that the agent retains.
    pub messages: u64,
    /// Their size in memory, in bytes.
    pub bytes: u64,
    /// The number of messages that have arrived but are waiting for earlier ones.
    pub waiting: u64,
    /// How long other members' copies of the topic have differed from the agent's copy even though
    /// no new messages arrived, in seconds.
    pub differs: u64,
}

/// The result of publishing.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Published {
    /// The publisher.
    pub member: String,
    /// Identifies the publisher's run.
    pub life: u64,
    /// The sequence number of the first message. The rest are numbered consecutively.
    pub first: u64,
    /// The authority that assigned these numbers, or empty if the publisher did.
    pub ordered_by: String,
    /// The members that drop the messages because they do not trust the publisher's key.
    pub doubted_by: Vec<String>,
    /// Whether `doubted_by` includes every other member.
    pub is_doubted_by_all: bool,
}

/// A topic message, or a gap in its place.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Message {
    /// The publisher. Empty for a gap that spans several publishers.
    pub member: String,
    /// Identifies the publisher's run.
    pub life: u64,
    /// The sequence number within this run of the publisher.
    pub number: u64,
    /// When it was written, in milliseconds since 1970.
    pub time: u64,
    /// The payload, or `None` for a gap.
    pub payload: Option<Vec<u8>>,
    /// The number of missing messages in a gap, or 0 for a message.
    pub missing: u64,
    /// The reason for a gap: `trimmed` or `lost`. `unordered` marks a message that has no position
    /// in its topic's total order.
    pub why: String,
    /// The authority that assigned the numbers, or empty if the publisher did.
    pub ordered_by: String,
    /// The cursor from which to resume after this message.
    pub cursor: String,
}

/// A part of a topic's history.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TopicPart {
    /// The messages, in the topic's order.
    pub messages: Vec<Message>,
    /// The cursor from which to resume.
    pub cursor: String,
    /// A note for the user. Usually empty.
    pub note: String,
}

/// Reads only the payloads after a cursor, which is far cheaper than [`ReadTopic`]. It never waits,
/// and stops before a gap or a note, which [`ReadTopic`] then reports.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct ReadPayloads {
    /// The topic's name.
    pub topic: String,
    /// A cursor.
    pub from: String,
    /// Maximum number of payloads, or 0 for the agent's limit.
    pub count: u64,
}

/// The result of [`ReadPayloads`].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Payloads {
    /// The payloads, in the topic's order.
    pub payloads: Vec<Vec<u8>>,
    /// The cursor from which to resume.
    pub cursor: String,
}

wire! {
    map ReadPayloads { count: "Count", from: "From", topic: "Topic" }
    map Payloads { cursor: "Cursor", payloads: "Payloads" }
    map CreateTopic { name: "Name", settings: "Settings" }
    map DeleteTopic { name: "Name" }
    map Publish { key: "Key" if set, messages: "Messages", topic: "Topic" }
    map ReadTopic {
        catches_up: "CatchUp" if set, count: "Count", from: "From", portable: "Portable" if set, topic: "Topic", wait_ns: "Wait",
    }
    map Topic {
        by: "By", bytes: "Bytes", differs: "Differs", messages: "Messages", name: "Name", settings: "Settings", waiting: "Waiting",
    }
    map Published {
        doubted_by: "DoubtedBy" if set, is_doubted_by_all: "DoubtedByAll" if set, first: "First", life: "Life", member: "Member",
        ordered_by: "OrderedBy",
    }
    map Message {
        cursor: "Cursor", life: "Life", member: "Member", missing: "Missing", number: "Number", ordered_by: "OrderedBy",
        payload: "Payload", time: "Time", why: "Why",
    }
    map TopicPart { cursor: "Cursor", messages: "Messages", note: "Note" if set }
}
