//! The queue of each topic's publishers. They wait in order while the topic is busy, and concurrent
//! publishes share a command and a signature.
//!
//! A task on the node's runtime empties the queue, so a publish crosses to the node's thread once,
//! however many commands and attempts it takes. A lone publisher never waits for company.

use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use thane_core::CommandError;
use thane_core::topics::limits::MESSAGE_BYTES_MAX;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use super::{Notifications, Published, RETRY, Shared, Topic};
use crate::sync::lock;
use crate::task::boxed;

/// A batch takes no further publishes once it has this size.
const BATCH_BYTES: usize = 256 << 10;
/// Maximum time that a publish waits while its topic accepts nothing.
const STALL_MAX: Duration = Duration::from_secs(10);

/// The IDs of the messages, and the number of the disk write that covers them. `None` if nothing
/// was published because the topic is totally ordered.
type Sent = Result<Option<(Published, u64)>, CommandError>;

type ByTopic = HashMap<Arc<str>, VecDeque<Waiting>>;

/// The waiting publishes. A topic has an entry exactly while it has a [`Drainer`].
#[derive(Debug, Default)]
pub(super) struct Queues(Mutex<ByTopic>);

#[derive(Debug)]
struct Waiting {
    payloads: Arc<Vec<Bytes>>,
    since: Instant,
    reply: oneshot::Sender<Sent>,
}

impl Topic {
    pub(super) async fn send_combined(&self, payloads: Arc<Vec<Bytes>>) -> Sent {
        // An invalid publish must not fail the others.
        if payloads
            .iter()
            .any(|payload| payload.len() > MESSAGE_BYTES_MAX)
        {
            return Box::pin(self.send_and_commit(payloads.to_vec())).await;
        }
        let (reply, result) = oneshot::channel();
        let since = Instant::now();
        let is_idle = {
            let mut queues = self.queues();
            let is_idle = !queues.contains_key(&self.name);
            let queue = queues.entry(Arc::clone(&self.name)).or_default();
            queue.push_back(Waiting {
                payloads,
                since,
                reply,
            });
            is_idle
        };
        if is_idle {
            let drainer = Drainer {
                topic: self.clone(),
                is_done: false,
            };
            self.node.runtime().spawn(boxed(drainer.run()));
        }
        result.await.unwrap_or(Err(CommandError::Stopped))
    }

    async fn send_and_commit(&self, payloads: Vec<Bytes>) -> Sent {
        self.node.feature::<Notifications>().pacer.expedite();
        let Some(published) = self.send(self.publish_command(payloads)).await? else {
            return Ok(None);
        };
        Ok(Some((published, self.node.request_commit().await?)))
    }

    fn queues(&self) -> MutexGuard<'_, ByTopic> {
        lock(&self.node.feature::<Shared>().queues.0)
    }
}

/// The task that empties one topic's queue.
struct Drainer {
    topic: Topic,
    is_done: bool,
}

impl Drainer {
    async fn run(mut self) {
        let mut room = self.topic.node.feature::<Notifications>().room.clone();
        let mut progress = Instant::now();
        let mut batch = Vec::new();
        self.topic.node.wait_for_first_join().await;
        while self.fill(&mut batch) {
            let mut payloads = Vec::new();
            for waiting in &batch {
                payloads.extend_from_slice(&waiting.payloads);
            }
            room.mark_unchanged();
            let mut sent = self.topic.send_and_commit(payloads).await;
            let is_busy = matches!(sent, Err(CommandError::NotYet { .. }));
            if !is_busy {
                progress = Instant::now();
            }

            let ended = batch.extract_if(.., |waiting| {
                !is_busy || waiting.since.max(progress).elapsed() >= STALL_MAX
            });
            for Waiting {
                payloads, reply, ..
            } in ended
            {
                let count = payloads.len() as u64;
                // The caller can reuse its buffer only once nothing else refers to it.
                drop(payloads);
                _ = reply.send(sent.clone());
                if let Ok(Some((published, _))) = &mut sent {
                    published.first += count;
                }
            }
            if !batch.is_empty() {
                _ = timeout(RETRY, room.changed()).await;
            }
        }
    }

    /// Drops canceled publishes, and adds the next ones from the queue. If none remain, returns
    /// false, and the topic becomes idle.
    fn fill(&mut self, batch: &mut Vec<Waiting>) -> bool {
        batch.retain(|waiting| !waiting.reply.is_closed());
        let mut bytes: usize = batch.iter().map(Waiting::bytes).sum();
        let mut queues = self.topic.queues();
        while bytes < BATCH_BYTES
            && let Some(waiting) = queues
                .get_mut(&self.topic.name)
                .and_then(VecDeque::pop_front)
        {
            if !waiting.reply.is_closed() {
                bytes += waiting.bytes();
                batch.push(waiting);
            }
        }
        if batch.is_empty() {
            queues.remove(&self.topic.name);
            self.is_done = true;
        }
        !self.is_done
    }
}

/// Releases the waiting publishers if the node's runtime shuts down.
impl Drop for Drainer {
    fn drop(&mut self) {
        if !self.is_done {
            self.topic.queues().remove(&self.topic.name);
        }
    }
}

impl Waiting {
    fn bytes(&self) -> usize {
        size_of_val(&self.payloads[..]) + self.payloads.iter().map(Bytes::len).sum::<usize>()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Node;
    use crate::topics::{Delivery, StartAt};

    #[tokio::test]
    async fn each_concurrent_publish_gets_the_numbers_of_its_own_messages() {
        let node = Node::builder()
            .bind("127.0.0.1:0")
            .topics(true)
            .start()
            .await
            .unwrap();
        node.create_topic("t", [("order", "causal")]).await.unwrap();
        let topic = node.topic("t");
        let payload = |call: usize| {
            Bytes::from(if call == 7 {
                vec![0; MESSAGE_BYTES_MAX + 1]
            } else {
                vec![call as u8]
            })
        };
        let calls = (0..50).map(|call| {
            let topic = topic.clone();
            tokio::spawn(async move { topic.publish_all([payload(call), payload(call)]).await })
        });
        let mut messages = topic.subscribe(StartAt::Oldest);
        let mut next = 1;
        for (call, task) in calls.collect::<Vec<_>>().into_iter().enumerate() {
            let result = task.await.unwrap();
            assert_eq!(
                result.ok().map(|published| published.first),
                (call != 7).then_some(next),
                "call {call}"
            );
            for _ in 0..2 * usize::from(call != 7) {
                let Delivery::Message {
                    number, payload, ..
                } = messages.next().await.unwrap()
                else {
                    panic!("a gap")
                };
                assert_eq!((number, payload[0]), (next, call as u8));
                next += 1;
            }
        }
        assert!(lock(&node.feature::<Shared>().queues.0).is_empty());
    }
}
