//! The handlers' unfinished work, as the result of a sequence of records. These types are the file
//! format.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::saved_event::SavedEvent;
use crate::handlers::handler::HandlerId;

/// Maximum number of attempts remembered. Each lane has one in progress, and the others are left
/// over from interruptions, so the oldest is long obsolete.
pub(super) const ATTEMPTS_MAX: usize = 1024;
/// Maximum number of arrivals remembered: the 512 events that peers can send again, for each of
/// eight handlers.
pub(super) const ARRIVALS_MAX: usize = 4096;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Record {
    /// An event waits for a handler, under this number.
    Queued(u64, Waiting),
    /// The event with this number no longer waits.
    Dequeued(u64),
    Arrived(Arrival),
    /// A handler's position in its topic, or `None` if the handler was removed.
    Moved(HandlerId, Option<Position>),
    Started(Attempt),
    Exited(HandlerId, Subject),
    /// The node has shut down, so its snapshot has every event that has arrived.
    Stopped,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Waiting {
    pub(super) handler: HandlerId,
    pub(super) event: SavedEvent,
}

/// A user event that was queued for a handler.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Arrival {
    pub(super) handler: HandlerId,
    pub(super) ltime: u64,
    /// The digest of the event's name and payload.
    pub(super) content: u64,
}

impl Arrival {
    pub(super) fn of(handler: HandlerId, event: &SavedEvent) -> Option<Self> {
        let (ltime, content) = event.identity()?;
        Some(Self {
            handler,
            ltime,
            content,
        })
    }
}

/// How far a handler has come in its topic.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::handlers) struct Position {
    /// When the handler was added, in Unix milliseconds.
    pub(in crate::handlers) since: u64,
    /// The cursor after the last handled message, or `None` until the topic exists.
    pub(in crate::handlers) cursor: Option<String>,
    /// Whether messages from before `since` may follow the cursor, because the agent was still
    /// fetching the topic's history.
    pub(in crate::handlers) precedes_history: bool,
}

/// The input of a run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Subject {
    /// The number of a queued event.
    Event(u64),
    /// The ID of a message.
    Message(String),
    Key(Arc<str>),
}

/// A run that has started and has not exited.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Attempt {
    pub(super) handler: HandlerId,
    pub(super) subject: Subject,
    /// Distinguishes the writes to one key, and messages whose ID a re-created topic has reused.
    pub(super) version: u64,
    pub(super) starts: u8,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Ledger {
    pub(super) queue: BTreeMap<u64, Waiting>,
    pub(super) positions: BTreeMap<HandlerId, Position>,
    /// Oldest first.
    pub(super) attempts: VecDeque<Attempt>,
    /// The latest arrivals since the last clean stop, oldest first.
    pub(super) arrivals: VecDeque<Arrival>,
}

impl Ledger {
    pub(super) fn apply(&mut self, record: Record) {
        match record {
            Record::Queued(number, waiting) => _ = self.queue.insert(number, waiting),
            Record::Dequeued(number) => {
                self.queue.remove(&number);
                self.attempts
                    .retain(|attempt| attempt.subject != Subject::Event(number));
            }
            Record::Arrived(arrival) => push_bounded(&mut self.arrivals, arrival, ARRIVALS_MAX),
            Record::Moved(handler, Some(position)) => _ = self.positions.insert(handler, position),
            Record::Moved(handler, None) => _ = self.positions.remove(&handler),
            Record::Started(attempt) => {
                self.forget_attempt(attempt.handler, &attempt.subject);
                push_bounded(&mut self.attempts, attempt, ATTEMPTS_MAX);
            }
            Record::Exited(handler, subject) => self.forget_attempt(handler, &subject),
            Record::Stopped => self.arrivals.clear(),
        }
    }

    fn forget_attempt(&mut self, handler: HandlerId, subject: &Subject) {
        self.attempts
            .retain(|attempt| (attempt.handler, &attempt.subject) != (handler, subject));
    }

    /// Returns how often a handler has been started for this input without exiting.
    pub(super) fn starts(&self, handler: HandlerId, subject: &Subject, version: u64) -> u8 {
        self.attempts
            .iter()
            .find(|it| (it.handler, &it.subject, it.version) == (handler, subject, version))
            .map_or(0, |attempt| attempt.starts)
    }

    /// Forgets everything about the handlers that no longer exist.
    pub(super) fn retain(&mut self, exists: impl Fn(HandlerId) -> bool) {
        self.queue.retain(|_, waiting| exists(waiting.handler));
        self.positions.retain(|handler, _| exists(*handler));
        self.arrivals.retain(|arrival| exists(arrival.handler));
        self.attempts.retain(|attempt| match attempt.subject {
            Subject::Event(number) => self.queue.contains_key(&number),
            Subject::Message(_) | Subject::Key(_) => exists(attempt.handler),
        });
    }

    /// Returns the shortest sequence of records that results in this ledger.
    pub(super) fn records(&self) -> Vec<Record> {
        let queue = self.queue.iter();
        let positions = self.positions.iter();
        queue
            .map(|(number, waiting)| Record::Queued(*number, waiting.clone()))
            .chain(positions.map(|(handler, at)| Record::Moved(*handler, Some(at.clone()))))
            .chain(self.attempts.iter().cloned().map(Record::Started))
            .chain(self.arrivals.iter().copied().map(Record::Arrived))
            .collect()
    }
}

fn push_bounded<T>(queue: &mut VecDeque<T>, item: T, limit: usize) {
    if queue.len() == limit {
        queue.pop_front();
    }
    queue.push_back(item);
}
