//! Topic messages as handlers receive them.

use std::sync::Arc;

use thane::topics::{Sender, SequencedBy};
use tokio::sync::OwnedSemaphorePermit;

/// A message to be delivered to a script.
#[derive(Debug, Clone)]
pub(crate) struct TopicMessage {
    pub(crate) topic: Arc<str>,
    pub(crate) sender: Sender,
    pub(crate) number: u64,
    /// Unix time in milliseconds.
    pub(crate) time: u64,
    /// The kind of sequence number that the message has.
    pub(crate) placed: SequencedBy,
    pub(crate) payload: bytes::Bytes,
    /// Released when the script has finished with the message.
    pub(crate) _place: Arc<OwnedSemaphorePermit>,
}

impl TopicMessage {
    pub(crate) fn id(&self) -> String {
        self.placed.id(&self.sender, self.number)
    }
}

impl PartialEq for TopicMessage {
    fn eq(&self, other: &Self) -> bool {
        (&self.topic, &self.sender, self.number) == (&other.topic, &other.sender, other.number)
    }
}
