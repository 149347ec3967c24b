//! Delivers topic messages to handler scripts.
//!
//! Each topic that a handler names has a task that reads its new messages. Only a few messages are
//! queued for scripts, and the rest stay in the topic. A burst therefore loses nothing that the
//! topic retains.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use thane::task::boxed;
use thane::topics::{Delivery, Sender, SequencedBy, StartAt};
use thane::{CommandError, Node};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::sleep;
use tracing::{info, warn};

use super::event::AgentEvent;
use super::hub::{Hub, News, Timing};

/// Maximum number of messages per topic that are queued for scripts.
const WAITING_MAX: usize = 64;
/// How often to check whether a missing topic has been created.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A message to be delivered to scripts.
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
    /// Released when all scripts have finished with the message.
    _place: Arc<OwnedSemaphorePermit>,
}

impl PartialEq for TopicMessage {
    fn eq(&self, other: &Self) -> bool {
        (&self.topic, &self.sender, self.number) == (&other.topic, &other.sender, other.number)
    }
}

/// The topics that are read for handlers. Dropping this stops their tasks.
#[derive(Debug, Default)]
pub(crate) struct Followed {
    tasks: JoinSet<()>,
    by_topic: BTreeMap<String, AbortHandle>,
}

impl Followed {
    /// Reads these topics from now on, and no others. Existing subscriptions continue.
    pub(crate) fn follow(&mut self, topics: &BTreeSet<String>, node: &Node, hub: &Arc<Hub>) {
        self.by_topic.retain(|topic, task| {
            let goes_on = topics.contains(topic);
            if !goes_on {
                task.abort();
            }
            goes_on
        });
        for topic in topics {
            if !self.by_topic.contains_key(topic) {
                let task =
                    self.tasks
                        .spawn(boxed(follow(topic.clone(), node.clone(), Arc::clone(hub))));
                self.by_topic.insert(topic.clone(), task);
            }
        }
        while self.tasks.try_join_next().is_some() {}
    }
}

/// Passes each message to the hub until the node stops.
async fn follow(topic: String, node: Node, hub: Arc<Hub>) {
    let places = Arc::new(Semaphore::new(WAITING_MAX));
    let name: Arc<str> = topic.as_str().into();
    let mut from = StartAt::Now;
    let mut is_logged = false;
    loop {
        let mut messages = node.topic(&topic).subscribe(from);
        let refused = loop {
            let Ok(place) = Arc::clone(&places).acquire_owned().await else {
                return;
            };
            match messages.next().await {
                Ok(item) => {
                    is_logged = false;
                    publish(&name, item, place, &hub);
                }
                Err(refused) => break refused,
            }
        };
        match refused {
            CommandError::Stopped => return,
            CommandError::NoLayer { .. } => {
                warn!(target: "agent", "The handler of topic '{topic}' will never run: disable_topics is set");
                return;
            }
            _ => {}
        }
        if !std::mem::replace(&mut is_logged, true) {
            info!(target: "agent", "A handler is waiting for topic '{topic}': {refused}");
        }
        sleep(POLL_INTERVAL).await;
        // If the topic is created in the meantime, deliver its first messages, except those from
        // before the agent joined.
        from = StartAt::Fresh;
    }
}

fn publish(topic: &Arc<str>, item: Delivery, place: OwnedSemaphorePermit, hub: &Hub) {
    match item {
        Delivery::Message {
            sender,
            number,
            time,
            payload,
            placed,
        } => {
            let message = TopicMessage {
                topic: Arc::clone(topic),
                sender,
                number,
                time,
                placed,
                payload,
                _place: Arc::new(place),
            };
            hub.publish(&News::new(AgentEvent::Message(message)), Timing::Coalesced);
        }
        Delivery::Gap { count, .. } => {
            warn!(target: "agent", "Handlers missed {count} messages of topic '{topic}': no member retains them \
                 anymore");
        }
    }
}
