//! The application's commands to the topics layer, and their results.

use std::fmt;
use std::str::FromStr;

use bytes::Bytes;
use thane_wire::DecodeError;
use thane_wire::wire::{self, Last, Unbounded, wire};

use super::authority::{Reply, Request};
use super::batch::Sender;
use super::keys::{KeySeed, MemberKey, PublicKey};
use super::log::{Delivery, GapReason, SequencedBy, WITHOUT_HISTORY};
use super::settings::Words;
use super::version_vector::PortableCursor;
pub use crate::layers::replication::OnDisk;

/// The setting that holds an archived topic's original name.
#[doc(hidden)]
pub const ORIGINAL_NAME: &str = "was";

/// A command from the application to the topics layer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TopicCommand {
    /// Creates a topic on all members. Does nothing if it already exists with the same settings.
    Create {
        /// The topic's name.
        name: String,
        /// The topic's settings. Omitted settings take their defaults.
        settings: Words,
    },
    /// Deletes a topic and its messages on all members.
    Delete {
        /// The topic's name.
        name: String,
    },
    /// Lists all topics.
    List,
    /// Publishes messages, in this order.
    Publish {
        /// The topic's name.
        topic: String,
        /// The current time, in milliseconds since the Unix epoch.
        time: u64,
        /// The messages.
        payloads: Vec<Bytes>,
    },
    /// Lists the members' signing keys.
    Keys,
    /// Trusts a member's key.
    Trust {
        /// The member's name.
        member: String,
        /// The key, or `None` for the newest untrusted key.
        key: Option<PublicKey>,
    },
    /// Stops trusting a member's key.
    Distrust {
        /// The member's name.
        member: String,
        /// The key.
        key: PublicKey,
    },
    /// Sets the clock. This must be the first command.
    Begin {
        /// The wall-clock time of the driver's time zero, in milliseconds since the Unix epoch.
        epoch: u64,
    },
    /// Restores rows from storage, in key order. Must follow [`TopicCommand::Begin`].
    Restore {
        /// Keys and values.
        rows: Vec<(Bytes, Bytes)>,
    },
    /// Enables persistence. The application must handle [`crate::Output::Keep`] from now on.
    Keep,
    /// Sets this member's key pair. The previous key signs the new key.
    Key {
        /// 32 random bytes.
        seed: KeySeed,
        /// The current time, in milliseconds since the Unix epoch.
        made: u64,
        /// Whether to replace an existing key.
        renews: bool,
    },
    /// Reads messages, and gaps between them.
    Read {
        /// The topic's name.
        topic: String,
        /// Where to start reading.
        from: StartAt,
        /// Maximum number of items.
        count: u32,
        /// Maximum number of bytes. The first message may exceed this limit.
        bytes: u32,
    },
    /// Publishes to a totally ordered topic without ordering, while the authority is unavailable.
    PublishUnordered {
        /// The topic's name.
        topic: String,
        /// The current time, in milliseconds since the Unix epoch.
        time: u64,
        /// The messages.
        payloads: Vec<Bytes>,
    },
    /// A request from the authority or one of its clients.
    Authority(Request),
    /// Translates any member's cursor into a local cursor.
    Locate {
        /// The topic's name.
        topic: String,
        /// The cursor.
        cursor: Cursor,
    },
    /// Lists the members that do not trust this member's key.
    Doubters {
        /// If set, members are listed only if this topic is signed.
        topic: Option<String>,
    },
    /// Resumes reading from any member's cursor, skipping what was already read there.
    Resume {
        /// The topic's name.
        topic: String,
        /// Where the last read ended.
        from: PortableCursor,
        /// Maximum number of items. With 0, the command only translates the cursor.
        count: u32,
        /// Maximum number of bytes. The first message may exceed this limit.
        bytes: u32,
    },
    /// Asks to be [notified](on_disk) when the effects of all earlier commands are durable.
    Commit,
    /// Prepares for the restore of another cluster's backup.
    Rebuild {
        /// When the backup was taken, in milliseconds since the Unix epoch.
        backup_time: u64,
        /// The topics that the restore will create if they are missing.
        names: Vec<String>,
    },
}

/// The prefix of a notification about the disk. A notification about new messages is the topic's
/// name, which has no spaces.
pub(super) const ON_DISK: &[u8] = b" ";
/// The notification that a topic was created, changed or deleted, or that the voters have changed.
#[doc(hidden)]
pub const REDEFINED: &[u8] = b"";
/// The notification that a publisher that got [`TopicAnswer::Busy`] should try again.
#[doc(hidden)]
pub const HAS_ROOM: &[u8] = b"\t";

/// Decodes an [`crate::Output::Told`] from the layer. Returns `None` if it announces new messages
/// instead.
pub fn on_disk(encoded: &[u8]) -> Option<OnDisk> {
    OnDisk::decode(encoded.strip_prefix(ON_DISK)?).ok()
}

/// The reason a cursor is not exact on this member. Unless a variant notes otherwise, every unread
/// message is delivered, and some messages are delivered again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Moved {
    /// The cursor comes from another member, so it is resolved by time. Messages within [`OVERLAP`]
    /// before it are delivered again, and older messages that the other member did not have yet are
    /// skipped.
    OtherMember,
    /// The cursor belongs to a different topic, or the topic was deleted and re-created. The whole
    /// history is delivered.
    OtherTopic,
    /// This member was restored from a backup. Everything it has received since the backup is
    /// delivered.
    Restored,
}

/// Where a subscription starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum StartAt {
    /// At the next new message.
    #[default]
    Now,
    /// At the oldest message in the history.
    Oldest,
    /// At the oldest message that arrived while this member was running, skipping history fetched
    /// from other members.
    Fresh,
    /// After the messages that this cursor has read.
    Cursor(Cursor),
}

/// A position in one member's log of a topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Cursor {
    /// Identifies the topic and the generation of the log that issued the cursor.
    pub log: u32,
    /// The position in that log. The high bits identify the topic for other members.
    pub position: u64,
    /// When the newest message before the cursor was written, in milliseconds since the Unix epoch.
    /// Other members resume from this time, unless the cursor has a [version
    /// vector](super::PortableCursor).
    pub time: u64,
}

/// How far a cursor is moved back when it is used on another member, in milliseconds.
pub const OVERLAP: u64 = 10_000;

/// The state of a topic on one member.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Summary {
    /// The topic's name.
    pub name: String,
    /// The member that created the topic.
    pub by: String,
    /// All of the topic's settings.
    pub settings: Words,
    /// The number of messages in the history.
    pub messages: u64,
    /// The memory used by those messages, in bytes.
    pub bytes: u64,
    /// The number of batches waiting for a dependency.
    pub waiting: u64,
    /// How long the topic has differed from other members without receiving anything new, in
    /// seconds.
    pub differs: u64,
}

impl Summary {
    /// Whether the voters order the topic's messages.
    pub fn is_totally_ordered(&self) -> bool {
        self.settings.get("order").is_some_and(|it| it == "total")
    }
}

/// The result of a [`TopicCommand`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TopicAnswer {
    /// The command succeeded and has no result.
    Done,
    /// The result of [`TopicCommand::List`].
    Topics(Vec<Summary>),
    /// The result of [`TopicCommand::Keys`].
    Keys(Vec<MemberKey>),
    /// The result of [`TopicCommand::Trust`] and [`TopicCommand::Key`]: the key in use.
    Key(PublicKey),
    /// The result of a successful [`TopicCommand::Publish`].
    Published {
        /// The publisher, which is this member's current process.
        sender: Sender,
        /// The sequence number of the first message. The rest are numbered consecutively.
        first: u64,
    },
    /// Backpressure on [`TopicCommand::Publish`]: nothing was published, because gossip is falling
    /// behind.
    Busy,
    /// The result of [`TopicCommand::Read`].
    Read {
        /// Messages and gaps.
        items: Vec<Delivery>,
        /// The cursor for the next read.
        next: Cursor,
    },
    /// [`TopicCommand::Publish`] published nothing, because the authority sequences this topic.
    Ordered,
    /// The result of [`TopicCommand::Authority`].
    Authority(Reply),
    /// The result of [`TopicCommand::Locate`].
    Located {
        /// The equivalent local cursor.
        cursor: Cursor,
        /// The reason the position is not exact, or `None` if it is exact.
        moved: Option<Moved>,
    },
    /// The result of [`TopicCommand::Doubters`].
    Doubters {
        /// The members' names.
        members: Vec<String>,
        /// Whether the list includes every other member that runs topics.
        are_all: bool,
        /// Whether some members have yet to give their verdict on a new key. If so, retry in a
        /// moment.
        awaits_more: bool,
    },
    /// The result of [`TopicCommand::Resume`].
    Resumed {
        /// The equivalent local cursor, with a version vector once the history is complete.
        start: PortableCursor,
        /// The reason some messages may be delivered again, or `None` if none will be.
        moved: Option<Moved>,
        /// The unread items, each with the cursor that follows it.
        items: Vec<(Delivery, Cursor)>,
        /// The cursor for the next read.
        next: Cursor,
    },
    /// The result of [`TopicCommand::Commit`]: the [`OnDisk::number`] to wait for, which is 0
    /// without a disk.
    Committing(u64),
    /// The result of [`TopicCommand::Rebuild`]: the topics that are already in use, and therefore do
    /// not supersede those of absent members.
    Unprotected(Vec<String>),
}

wire! {
    enum TopicCommand {
        1 Create { name, settings },
        2 Delete { name },
        3 List,
        4 Publish { topic, time, payloads: Unbounded },
        5 Read { topic, count, bytes, from },
        6 Keys,
        7 Trust { member, key },
        8 Begin { epoch },
        9 Restore { rows: Unbounded },
        10 Keep,
        11 Key { seed, made, renews },
        12 Distrust { member, key },
        13 PublishUnordered { topic, time, payloads: Unbounded },
        14 Authority(request),
        15 Locate { topic, cursor },
        16 Doubters { topic: Last },
        17 Resume { topic, count, bytes, from },
        18 Commit,
        66 Rebuild { backup_time, names }
    }
    enum StartAt { 0 Now, 1 Oldest, 2 Fresh, 3 Cursor(cursor) }
    struct Cursor { log, position, time }
    enum TopicAnswer {
        1 Done,
        2 Topics(topics),
        3 Published { sender, first },
        4 Busy,
        5 Read { next, items: Unbounded },
        6 Keys(keys),
        7 Key(key),
        8 Ordered,
        9 Authority(reply),
        10 Located { cursor, moved },
        11 Doubters { members, are_all, awaits_more },
        12 Resumed { start, moved, next, items: Unbounded },
        13 Committing(number),
        14 Unprotected(names)
    }
    struct Summary { name, by, settings, messages, bytes, waiting, differs }
    enum Moved { 0 OtherMember, 1 OtherTopic, 2 Restored }
    enum Delivery { 0 Message { sender, number, time, payload, placed }, 1 Gap { sender, count, why } }
    enum SequencedBy { 0 BySender, 1 ByAuthority { group }, 2 Nowhere }
    enum GapReason { 0 Trimmed, 1 Lost }
}

impl TopicCommand {
    /// Encodes the command for [`crate::Node::command_layer`].
    pub fn encode(&self) -> Bytes {
        wire::encode(self).into()
    }

    /// Decodes a command.
    ///
    /// # Errors
    /// Fails if the bytes are not a valid command.
    pub fn decode(command: &Bytes) -> Result<Self, DecodeError> {
        wire::decode(command)
    }
}

impl TopicAnswer {
    /// Decodes the result of [`crate::Node::command_layer`].
    ///
    /// # Errors
    /// Fails if the bytes are not a result from the topics layer.
    pub fn decode(answer: &Bytes) -> Result<Self, DecodeError> {
        wire::decode(answer)
    }
}

/// The format used in files: a version, three numbers, and a suffix if the cursor skips history.
impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            log,
            position,
            time,
        } = self;
        let new = if position & WITHOUT_HISTORY == 0 {
            ""
        } else {
            NEW
        };
        write!(
            f,
            "{VERSION}{log}.{}.{time}{new}",
            position & !WITHOUT_HISTORY
        )
    }
}

impl FromStr for Cursor {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let wrong =
            || format!("{text:?} is no cursor: take one that subscribing has shown, as v1.7.3.9");
        let rest = text.strip_prefix(VERSION).ok_or_else(wrong)?;
        let (numbers, history) = rest
            .strip_suffix(NEW)
            .map_or((rest, 0), |numbers| (numbers, WITHOUT_HISTORY));
        let numbers: Option<Vec<u64>> = numbers
            .split('.')
            .map(|number| number.parse().ok())
            .collect();
        let Some([log, position, time]) = numbers.as_deref() else {
            return Err(wrong());
        };
        let log = u32::try_from(*log).map_err(|_too_large| wrong())?;
        Ok(Self {
            log,
            position: position | history,
            time: *time,
        })
    }
}

/// The prefix of a cursor. [`PortableCursor`] uses a different prefix.
const VERSION: &str = "v1.";
/// The suffix of a cursor that skips history.
const NEW: &str = ".new";

#[cfg(test)]
mod tests {
    use super::*;
    use crate::layers::topics::keys::Trust;

    #[test]
    fn cursors_are_read_as_they_are_shown() {
        for cursor in [
            Cursor {
                log: 7,
                position: 3,
                time: 9,
            },
            Cursor {
                log: u32::MAX,
                position: 3 | WITHOUT_HISTORY,
                time: 0,
            },
        ] {
            assert_eq!(cursor.to_string().parse(), Ok(cursor));
        }
        // This format exists in users' files.
        assert_eq!(
            "v1.7.3.9".parse(),
            Ok(Cursor {
                log: 7,
                position: 3,
                time: 9
            })
        );
        assert_eq!(
            "v1.7.3.9.new".parse(),
            Ok(Cursor {
                log: 7,
                position: 3 | WITHOUT_HISTORY,
                time: 9
            })
        );
        for wrong in [
            "",
            "v1.",
            "7.3.9",
            "v1.7.3",
            "v1.7.3.9.",
            "v1.7.3.9.old",
            "v1.-1.3.9",
            "v2.7.3.9",
            "v1.4294967296.1.1",
        ] {
            assert!(wrong.parse::<Cursor>().is_err(), "{wrong}");
        }
    }

    #[test]
    #[expect(clippy::too_many_lines, reason = "a table of samples")]
    fn commands_and_answers_are_read_as_they_are_written() {
        let settings: Words = [("order".to_owned(), "causal".to_owned())].into();
        let cursor = Cursor {
            log: 7,
            position: 3,
            time: 9,
        };
        let portable = "v2.7.3.9_u5_5f3a9c0d1e2b.18.20.21_1.4.5"
            .parse::<PortableCursor>()
            .unwrap();
        let read = |from: StartAt| TopicCommand::Read {
            topic: "t".into(),
            from,
            count: 3,
            bytes: u32::MAX,
        };
        for command in [
            TopicCommand::Create {
                name: "t".into(),
                settings: settings.clone(),
            },
            TopicCommand::Delete { name: "t".into() },
            TopicCommand::List,
            TopicCommand::Keys,
            TopicCommand::Trust {
                member: "ada".into(),
                key: None,
            },
            TopicCommand::Trust {
                member: "ada".into(),
                key: Some([7; 32]),
            },
            TopicCommand::Distrust {
                member: "ada".into(),
                key: [7; 32],
            },
            TopicCommand::Begin { epoch: u64::MAX },
            TopicCommand::Restore {
                rows: vec![("a".into(), "b".into()), ("c".into(), Bytes::new())],
            },
            TopicCommand::Keep,
            TopicCommand::Commit,
            TopicCommand::Key {
                seed: [7; 32],
                made: 3,
                renews: true,
            },
            TopicCommand::Publish {
                topic: "t".into(),
                time: u64::MAX,
                payloads: vec!["a".into(), Bytes::new()],
            },
            TopicCommand::PublishUnordered {
                topic: "t".into(),
                time: 1,
                payloads: vec!["a".into()],
            },
            TopicCommand::Authority(Request::Routes(vec!["t".into()])),
            read(StartAt::Now),
            read(StartAt::Oldest),
            read(StartAt::Fresh),
            read(StartAt::Cursor(cursor)),
            TopicCommand::Locate {
                topic: "t".into(),
                cursor,
            },
            TopicCommand::Doubters { topic: None },
            TopicCommand::Doubters {
                topic: Some("t".into()),
            },
            TopicCommand::Resume {
                topic: "t".into(),
                from: portable.clone(),
                count: 3,
                bytes: 4,
            },
        ] {
            assert_eq!(TopicCommand::decode(&command.encode()), Ok(command));
        }
        let sender = Sender {
            member: "ada".into(),
            life: 7,
        };
        let summary = Summary {
            name: "t".into(),
            by: "ada".into(),
            settings,
            messages: 1,
            bytes: 2,
            waiting: 3,
            differs: 4,
        };
        let items = vec![
            Delivery::Message {
                sender: sender.clone(),
                number: 1,
                time: 2,
                payload: "a".into(),
                placed: SequencedBy::BySender,
            },
            Delivery::Message {
                sender: sender.clone(),
                number: 1 << 40,
                time: 2,
                payload: "a".into(),
                placed: SequencedBy::ByAuthority { group: 3 },
            },
            Delivery::Gap {
                sender: None,
                count: 4,
                why: GapReason::Trimmed,
            },
            Delivery::Gap {
                sender: Some(sender.clone()),
                count: 4,
                why: GapReason::Lost,
            },
        ];
        for answer in [
            TopicAnswer::Done,
            TopicAnswer::Busy,
            TopicAnswer::Committing(7),
            TopicAnswer::Topics(vec![summary]),
            TopicAnswer::Keys(vec![MemberKey {
                member: "ada".into(),
                key: [7; 32],
                made: 3,
                trust: Trust::Doubted,
            }]),
            TopicAnswer::Key([7; 32]),
            TopicAnswer::Published { sender, first: 8 },
            TopicAnswer::Ordered,
            TopicAnswer::Authority(Reply::Crowded),
            TopicAnswer::Resumed {
                start: portable,
                moved: Some(Moved::OtherMember),
                items: items.iter().map(|item| (item.clone(), cursor)).collect(),
                next: cursor,
            },
            TopicAnswer::Read {
                items,
                next: cursor,
            },
            TopicAnswer::Located {
                cursor,
                moved: None,
            },
            TopicAnswer::Doubters {
                members: vec!["ben".into()],
                are_all: true,
                awaits_more: false,
            },
            TopicAnswer::Located {
                cursor,
                moved: Some(Moved::Restored),
            },
        ] {
            assert_eq!(wire::decode(&wire::encode(&answer).into()), Ok(answer));
        }
    }
}
