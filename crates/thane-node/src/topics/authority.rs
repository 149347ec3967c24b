//! The protocol between members and the authority, the sequencer of topics with `order=total`.
//!
//! The `thane-order` crate implements the authority. Any member can send it requests with
//! [`Node::call_service`](crate::Node::call_service).

pub(crate) mod last_write;
mod outcomes;
mod sessions;
mod trailers;
pub(crate) mod wanted;

use bytes::Bytes;
use thane_core::CommandError;
use thane_core::consistent::Position;
pub use thane_core::topics::authority::{
    Batch, Caller, Card, GROUPS_MAX, KEYS, KEYS_TOPIC, NAME, Origin, Past, Progress, Reply,
    Request, Route, VOTERS_MAX, name,
};
use thane_core::topics::command::{TopicAnswer, TopicCommand};
use thane_core::topics::limits::BATCH_MESSAGES_MAX;
use thane_wire::wire::{self, Form, Reader, Unbounded, Wire, Writer, wire};
use thane_wire::{DecodeError, Error, ErrorKind, serf_errors};

#[doc(hidden)]
pub use self::last_write::WriteMark;
pub(crate) use self::outcomes::Outcomes;
#[doc(hidden)]
pub use self::sessions::{Holdings, SessionReport, Standing};
#[doc(hidden)]
pub use self::trailers::{Assurance, Hints, relay, relayed};
#[doc(hidden)]
pub use self::wanted::{Amendment, Wanted};
use super::{Sender, unexpected};
use crate::calls;
use crate::node::Node;

/// The [problem](VoterStatus::problem) of a voter whose disk has turned out to be an older copy.
#[doc(hidden)]
pub const REVERTED_DISK: &str =
    "its disk was restored from an older copy, so it is waiting for the other voters to re-add it";

/// How a voter's [problem](VoterStatus::problem) begins if members remember a log that no voter
/// has.
#[doc(hidden)]
pub const LOST_LOG: &str = "the voters have lost their disks, and with them the cluster's Raft log";

/// The service number of the first group. The other groups are numbered consecutively.
pub const SERVICE: u8 = calls::AUTHORITY_SERVICE;

/// The service number of a group.
pub const fn service(group: u32) -> u8 {
    SERVICE + group as u8
}

/// The service number with which the voters of the first group call each other.
pub const RAFT_SERVICE: u8 = calls::RAFT_SERVICE;

/// A batch of messages published to one topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Item {
    /// The topic, as in [`Route::Ordered`].
    pub topic: u64,
    /// The sequence number of the first message, if the messages were gossiped before they were
    /// ordered; otherwise 0.
    pub ahead: u64,
    /// The messages.
    pub payloads: Vec<Bytes>,
}

/// A request to the authority.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Question {
    /// Sequence messages.
    Publish {
        /// The publisher.
        sender: Sender,
        /// The request number, which makes the request idempotent: a retry gets the original
        /// response.
        number: u64,
        /// Whether this is a retry.
        is_again: bool,
        /// The messages.
        items: Vec<Item>,
    },
    /// Get the next sequence number of each of these topics, accounting for everything published
    /// before the request.
    Ends(Vec<u64>),
    /// Get the state of the group, as this voter sees it.
    Status,
    /// Like [`Question::Publish`], but with commands for the [consistent keys](crate::consistent).
    Decide {
        /// The member.
        sender: Sender,
        /// As in [`Question::Publish`].
        number: u64,
        /// Whether this is a retry.
        is_again: bool,
        /// The commands, as messages to [`KEYS_TOPIC`].
        items: Vec<Item>,
    },
    /// Get the commands for the consistent keys after this position. Any voter can respond. It
    /// holds the request until there are commands.
    Follow {
        /// The position of the requesting replica.
        position: Position,
        /// Maximum time that the voter waits for commands, in milliseconds.
        wait_ms: u64,
    },
    /// Get the next part of a [snapshot](Answer::Snapshot).
    Snapshot {
        /// The revision of the snapshot.
        revision: u64,
        /// The number of bytes received so far.
        offset: u64,
    },
    /// Change the voters.
    Change(Change),
}

/// A committed command for the consistent keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Decided {
    /// The command's revision.
    pub revision: u64,
    /// When it was ordered, in milliseconds since 1970.
    pub time: u64,
    /// The encoded [`Command`](crate::consistent::Command).
    pub command: Bytes,
}

/// A membership change in the Raft group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// Add a voter.
    Add(String),
    /// Remove a voter.
    Remove(String),
    /// Transfer leadership to this voter.
    Lead(String),
    /// Set the capacity of the consistent keys, in bytes.
    Resize(u64),
}

/// A response from the authority.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    /// The response to [`Question::Publish`].
    Published {
        /// When the messages were ordered, in milliseconds since 1970. This never decreases between
        /// responses.
        time: u64,
        /// The sequence number of each item's first message.
        firsts: Vec<u64>,
    },
    /// The response to [`Question::Ends`], in request order.
    Ends(Vec<u64>),
    /// The response to [`Question::Status`].
    Status(Box<VoterStatus>),
    /// Success, with no data.
    Done,
    /// This voter is not the leader. Contains the leader, if there currently is one.
    Led(Option<String>),
    /// There is no quorum.
    NoQuorum {
        /// The number of voters that this voter can reach, including itself.
        reached: u32,
        /// The total number of voters.
        voters: u32,
    },
    /// Backpressure: nothing was accepted.
    Busy,
    /// The retry came too late to tell whether the original request was accepted.
    Forgotten,
    /// The request is invalid. Contains the reason.
    Refused(String),
    /// The response to [`Question::Follow`]: the next commands, or an empty list if the wait timed
    /// out.
    Commands(Vec<Decided>),
    /// One part of a snapshot of the consistent keys. This is the response to
    /// [`Question::Snapshot`], and to [`Question::Follow`] if the voter no longer has all the
    /// commands.
    Snapshot {
        /// The revision of the snapshot.
        revision: u64,
        /// The offset of this part. It is 0 if the voter no longer has the requested snapshot and
        /// is starting a new one.
        offset: u64,
        /// The size of the whole snapshot.
        size: u64,
        /// The contents of this part.
        part: Bytes,
    },
}

/// The status of one of the authority's groups, as one voter sees it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct VoterStatus {
    /// The leader, if there is one.
    pub leader: Option<String>,
    /// The Raft term.
    pub term: u64,
    /// Voters and learners, sorted by name.
    pub voters: Vec<Voter>,
    /// The number of committed entries.
    pub decided: u64,
    /// The median and maximum duration of a disk write in the last minute, in microseconds.
    pub sync: (u64, u64),
    /// The size of the log file and the free space on its disk, in bytes.
    pub disk: (u64, u64),
    /// Why this voter is currently not participating.
    pub problem: Option<String>,
}

/// The status of a voter, as another voter sees it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Voter {
    /// The member's name.
    pub name: String,
    /// Whether it has a vote. Learners do not.
    pub has_vote: bool,
    /// Whether it has responded recently.
    pub is_reached: bool,
    /// The number of log entries that it is behind by, if known.
    pub behind: Option<u64>,
}

wire! {
    enum Question {
        1 Publish { sender, number, is_again, items: Unbounded },
        2 Ends(topics: Unbounded),
        3 Status,
        7 Decide { sender, number, is_again, items: Unbounded },
        8 Follow { position, wait_ms },
        9 Snapshot { revision, offset },
        else Change
    }
    struct Decided { revision, time, command }
    // Tag 10 marks a relayed question.
    enum Change { 4 Add(member), 5 Remove(member), 6 Lead(member), 11 Resize(bytes) }
    struct Item { topic, ahead, payloads: Unbounded } => is_possible
    enum Answer {
        1 Published { time, firsts: Unbounded },
        2 Ends(ends: Unbounded),
        3 Status(status),
        7 Done,
        8 Led(leader: Text),
        9 NoQuorum { reached, voters },
        10 Busy,
        11 Forgotten,
        12 Refused(problem),
        13 Commands(commands: Unbounded),
        14 Snapshot { revision, offset, size, part }
    }
    struct VoterStatus { leader: Text, term, decided, sync, disk, problem: Text, voters }
    struct Voter { name, has_vote, is_reached, behind }
}

/// Encodes an optional string, with the empty string for `None`.
struct Text;

impl Form<Option<String>> for Text {
    fn write(text: &Option<String>, w: &mut Writer<'_>) {
        w.str(text.as_deref().unwrap_or_default());
    }

    fn read(r: &mut Reader<'_>, field: &'static str) -> Result<Option<String>, DecodeError> {
        Ok(Some(r.str(field)?.to_owned()).filter(|text| !text.is_empty()))
    }
}

impl Item {
    fn is_possible(&self) -> bool {
        (1..=BATCH_MESSAGES_MAX).contains(&self.payloads.len())
    }
}

impl Question {
    /// The publisher in an encoded [`Question::Publish`] or [`Question::Decide`]; `None` for other
    /// questions.
    pub fn author(question: &[u8]) -> Option<&str> {
        const WITH_SENDER: [u8; 2] = [1, 7];
        let r = &mut Reader::new(question);
        r.u8("question")
            .is_ok_and(|tag| WITH_SENDER.contains(&tag))
            .then(|| r.str("sender").ok())
            .flatten()
    }

    /// Encodes the question.
    pub fn encode(&self) -> Bytes {
        wire::encode(self).into()
    }

    /// Decodes a question.
    ///
    /// # Errors
    /// If the bytes are not a question.
    pub fn decode(whole: &Bytes) -> Result<Self, DecodeError> {
        wire::decode(whole)
    }
}

impl Answer {
    /// The response of a voter that cannot tell whether a write will be committed. It is not an
    /// encoded answer, and every release treats a response that it cannot decode like a timeout.
    #[doc(hidden)]
    pub const UNKNOWN: Bytes = Bytes::new();

    /// Encodes the answer.
    pub fn encode(&self) -> Bytes {
        wire::encode(self).into()
    }

    /// Decodes an answer.
    ///
    /// # Errors
    /// If the bytes are not an answer.
    pub fn decode(answer: &[u8]) -> Result<Self, DecodeError> {
        Self::read(&mut Reader::new(answer), "answer")
    }

    /// Encodes an [`Answer::Refused`] followed by its error kind.
    pub fn encode_refusal(error: &Error) -> Bytes {
        let mut bytes = wire::encode(&Self::Refused(error.to_string()));
        Writer::rpc(&mut bytes).str(error.kind().name());
        bytes.into()
    }

    /// Like [`Answer::decode`], but a refusal becomes the inner error.
    pub(super) fn decode_or_refusal(answer: &[u8]) -> Result<Result<Self, Error>, DecodeError> {
        let r = &mut Reader::new(answer);
        Ok(match Self::read(r, "answer")? {
            Self::Refused(message) => {
                Err(match r.str("kind").ok().and_then(ErrorKind::from_name) {
                    Some(kind) => Error::new(kind, message),
                    None => serf_errors::voter_refusal(&message),
                })
            }
            answer => Ok(answer),
        })
    }
}

impl Node {
    /// Passes a request from the authority to this member's topics layer.
    ///
    /// # Errors
    /// See [`Node::create_topic`].
    #[doc(hidden)]
    pub async fn tell_from_authority(&self, request: Request) -> Result<Reply, CommandError> {
        match self.ask_topics(TopicCommand::Authority(request)).await? {
            TopicAnswer::Authority(reply) => Ok(reply),
            other => Err(unexpected(&other)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Members that run other versions depend on these bytes.
    #[test]
    fn the_bytes_stay_as_they_are() {
        let mut drawn = 0_u64;
        let mut number = || {
            drawn += 1;
            let number = thane_wire::gossip::digest(&drawn.to_be_bytes());
            number >> (number % 64)
        };
        let mut sums = [0_u64; 2];
        let mut add = |at: usize, bytes: &[u8]| {
            sums[at] = sums[at].rotate_left(5) ^ thane_wire::gossip::digest(bytes);
        };
        for _ in 0..4_000 {
            let it: [u64; 8] = std::array::from_fn(|_| number());
            let text = "name-".repeat(1 + it[0] as usize % 9);
            let item = Item {
                topic: it[1],
                ahead: it[2],
                payloads: vec![text.clone().into(), Bytes::new()],
            };
            let sender = Sender {
                member: text.as_str().into(),
                life: it[3] as u32,
            };
            let question = match it[0] % 6 {
                0 => Question::Ends(vec![it[1], it[2], it[3]]),
                1 => Question::Status,
                2 => Question::Change(Change::Add(text.clone())),
                3 => Question::Change(Change::Remove(text.clone())),
                4 => Question::Change(Change::Lead(text.clone())),
                _ => Question::Publish {
                    sender,
                    number: it[4],
                    is_again: it[5].is_multiple_of(2),
                    items: vec![item; it[6] as usize % 3],
                },
            };
            add(0, &question.encode());
            assert_eq!(Question::decode(&question.encode()), Ok(question));
            let name = it[7].is_multiple_of(2).then(|| text.clone());
            let voter = Voter {
                name: text.clone(),
                has_vote: it[1].is_multiple_of(2),
                is_reached: it[2].is_multiple_of(2),
                behind: it[4].is_multiple_of(2).then_some(it[3]),
            };
            let answer = match it[1] % 9 {
                0 => Answer::Ends(vec![it[1], it[2], it[3]]),
                1 => Answer::Done,
                2 => Answer::Led(name),
                3 => Answer::NoQuorum {
                    reached: it[2] as u32,
                    voters: it[3] as u32,
                },
                4 => Answer::Busy,
                5 => Answer::Forgotten,
                6 => Answer::Refused(text),
                7 => Answer::Published {
                    time: it[2],
                    firsts: vec![it[3]; it[4] as usize % 4],
                },
                _ => Answer::Status(Box::new(VoterStatus {
                    leader: name.clone(),
                    term: it[0],
                    voters: vec![voter; it[5] as usize % 3],
                    decided: it[2],
                    sync: (it[3], it[4]),
                    disk: (it[5], it[6]),
                    problem: name,
                })),
            };
            add(1, &answer.encode());
            assert_eq!(Answer::decode(&answer.encode()), Ok(answer));
        }
        assert_eq!(sums, [0x89c6_65ed_f8d8_de52, 0x9cce_4715_4005_c273]);
    }

    #[test]
    fn questions_and_answers_are_read_as_they_are_written() {
        let item: Item = Item {
            topic: 1,
            ahead: 2,
            payloads: vec!["a".into(), Bytes::new()],
        };
        let sender: Sender = Sender {
            member: "ada".into(),
            life: 7,
        };
        for question in [
            Question::Publish {
                sender,
                number: 3,
                is_again: true,
                items: vec![item],
            },
            Question::Ends(vec![1, 2]),
            Question::Status,
            Question::Change(Change::Add("ada".into())),
            Question::Change(Change::Remove("ada".into())),
            Question::Change(Change::Lead("ada".into())),
        ] {
            let bytes: Bytes = question.encode();
            let is_published = matches!(question, Question::Publish { .. });
            assert_eq!(Question::author(&bytes), is_published.then_some("ada"));
            assert_eq!(Question::decode(&bytes), Ok(question));
            for cut in 0..bytes.len() {
                assert!(Question::decode(&bytes.slice(..cut)).is_err());
            }
        }
        let voter: Voter = Voter {
            name: "ada".into(),
            has_vote: true,
            is_reached: true,
            behind: Some(3),
        };
        let status: VoterStatus = VoterStatus {
            leader: Some("ada".into()),
            voters: vec![voter, Voter::default()],
            sync: (1, 2),
            disk: (3, 4),
            problem: Some("the disk is full".into()),
            ..VoterStatus::default()
        };
        for answer in [
            Answer::Published {
                time: 1,
                firsts: vec![2, 3],
            },
            Answer::Ends(vec![1]),
            Answer::Status(Box::new(status)),
            Answer::Done,
            Answer::Led(None),
            Answer::Led(Some("ada".into())),
            Answer::NoQuorum {
                reached: 1,
                voters: 3,
            },
            Answer::Busy,
            Answer::Forgotten,
            Answer::Refused("no".into()),
        ] {
            assert_eq!(Answer::decode(&answer.encode()), Ok(answer));
        }
    }

    #[test]
    fn a_refusal_carries_its_kind() {
        let error = Error::in_doubt("d is no voter");
        let typed = Answer::encode_refusal(&error);
        assert_eq!(Answer::decode_or_refusal(&typed), Ok(Err(error)));
        let plain = Answer::Refused("d is no voter".to_owned());
        assert_eq!(
            Answer::decode_or_refusal(&plain.encode()),
            Ok(Err(Error::unavailable("d is no voter")))
        );
        assert_eq!(Answer::decode(&typed), Ok(plain));
    }
}
