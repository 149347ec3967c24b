//! Sends concurrent publishes to one topic as one batch, so that they share a command and a
//! signature.
//!
//! A publish that finds no other in progress is sent immediately, so a lone publisher never waits
//! for company.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use thane_core::CommandError;
use thane_core::topics::limits::MESSAGE_BYTES_MAX;
use tokio::sync::oneshot;

use super::{Published, Shared, Topic};
use crate::sync::lock;

/// A batch takes no further publishes once it has this size.
const BATCH_BYTES: usize = 256 << 10;

/// `None` if nothing was published because the topic is totally ordered.
type Sent = Result<Option<Published>, CommandError>;

/// For each topic with a publish in progress, the publishes that wait for it.
#[derive(Debug, Default)]
pub(super) struct Queues(Mutex<HashMap<Arc<str>, VecDeque<Waiting>>>);

#[derive(Debug)]
struct Waiting {
    payloads: Vec<Bytes>,
    reply: oneshot::Sender<Sent>,
}

/// Hands the queue to a task when a publish ends or is canceled.
struct InProgress<'a>(&'a Topic);

impl Drop for InProgress<'_> {
    fn drop(&mut self) {
        let batch = self.0.next_batch();
        if !batch.is_empty() {
            self.0.node.runtime().spawn(self.0.clone().drain(batch));
        }
    }
}

impl Topic {
    pub(super) async fn send_combined(&self, payloads: Vec<Bytes>) -> Sent {
        // An invalid publish must not fail the others.
        if payloads
            .iter()
            .any(|payload| payload.len() > MESSAGE_BYTES_MAX)
        {
            return self.send_in_turn(payloads).await;
        }
        let queued =
            match lock(&self.node.feature::<Shared>().queues.0).entry(Arc::clone(&self.name)) {
                Entry::Occupied(mut queue) => {
                    let (reply, result) = oneshot::channel();
                    queue.get_mut().push_back(Waiting { payloads, reply });
                    Ok(result)
                }
                Entry::Vacant(idle) => {
                    idle.insert(VecDeque::new());
                    Err(payloads)
                }
            };
        match queued {
            Ok(result) => result.await.unwrap_or(Err(CommandError::Stopped)),
            Err(payloads) => {
                let _in_progress = InProgress(self);
                self.send_in_turn(payloads).await
            }
        }
    }

    async fn send_in_turn(&self, payloads: Vec<Bytes>) -> Sent {
        let send = || async { Some(self.send(self.publish_command(payloads.clone())).await) };
        let sent = self
            .node
            .in_turn(&self.node.feature::<Shared>().turn, send)
            .await;
        sent.unwrap_or(Err(CommandError::Stopped))
    }

    /// Takes the next publishes from the queue. If there are none, the topic becomes idle.
    fn next_batch(&self) -> Vec<Waiting> {
        let mut queues = lock(&self.node.feature::<Shared>().queues.0);
        let mut batch = Vec::new();
        let mut bytes = 0;
        while bytes < BATCH_BYTES
            && let Some(waiting) = queues.get_mut(&self.name).and_then(VecDeque::pop_front)
        {
            if !waiting.reply.is_closed() {
                bytes += waiting
                    .payloads
                    .iter()
                    .map(|payload| size_of::<Bytes>() + payload.len())
                    .sum::<usize>();
                batch.push(waiting);
            }
        }
        if batch.is_empty() {
            queues.remove(&self.name);
        }
        batch
    }

    async fn drain(self, mut batch: Vec<Waiting>) {
        while !batch.is_empty() {
            let payloads = batch
                .iter()
                .flat_map(|waiting| waiting.payloads.iter().cloned());
            let mut sent = self.send_in_turn(payloads.collect()).await;
            if matches!(sent, Err(CommandError::NotYet { .. })) {
                // The rest would otherwise wait for the backlog once for each batch.
                let mut queues = lock(&self.node.feature::<Shared>().queues.0);
                batch.extend(
                    queues
                        .get_mut(&self.name)
                        .map(std::mem::take)
                        .unwrap_or_default(),
                );
            }
            for Waiting { payloads, reply } in batch {
                _ = reply.send(sent.clone());
                if let Ok(Some(published)) = &mut sent {
                    published.first += payloads.len() as u64;
                }
            }
            batch = self.next_batch();
        }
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
