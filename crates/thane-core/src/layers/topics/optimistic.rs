//! Optimistic dissemination for topics with `start=optimistic`. Messages spread while the authority
//! is still ordering them, and members hold them back. Once they have sequence numbers, only a
//! header has to spread, so even a large message is delivered as soon as it is ordered.
//!
//! This is purely an optimization. A member that is missing an early message fetches the whole
//! batch.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::authority::{Origin, Reply};
use super::batch::{BatchHeader, BatchId, Content, MessageBatch, Proof, Sender};
use super::gossip::rumor;
use super::messages::{DO_NOT_FORWARD, MessageRange};
use super::settings::{Start, Token};
use super::{Topic, Topics};
use crate::layer::LayerContext;
use crate::util::time::Time;

/// Combined with the topic ID to mark the IDs of early batches.
const EARLY_TOPIC_MASK: u64 = 0x6f70_7469_6d69_7374;
/// Maximum count, total size and age of held batches. The oldest are evicted first.
const HELD_MAX: usize = 4096;
const HELD_BYTES_MAX: usize = 64 << 20;
const HELD_TIME: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub(super) struct EarlyBatches {
    /// The sequence number of this member's last early message.
    last: u64,
    batches: BTreeMap<BatchId, Arc<MessageBatch>>,
    /// The batches' IDs, in order of arrival.
    since: Vec<(Time, BatchId)>,
    bytes: usize,
}

impl EarlyBatches {
    fn hold(&mut self, batch: &Arc<MessageBatch>, now: Time) {
        self.bytes += batch.whole.len();
        self.batches.insert(batch.id.clone(), Arc::clone(batch));
        self.since.push((now, batch.id.clone()));
        let mut gone = 0;
        for (since, id) in &self.since {
            let is_full = self.batches.len() > HELD_MAX || self.bytes > HELD_BYTES_MAX;
            if !is_full && now.since(*since) <= HELD_TIME {
                break;
            }
            self.bytes -= self.batches.remove(id).map_or(0, |batch| batch.whole.len());
            gone += 1;
        }
        self.since.drain(..gone);
    }
}

impl Topics {
    /// Returns the topic of an early batch, or `None` for any other batch.
    pub(super) fn optimistic_topic(&self, id: &BatchId) -> Option<&Topic> {
        self.by_id
            .get(&(id.topic ^ EARLY_TOPIC_MASK))
            .filter(|topic| topic.settings.start == Start::Optimistic)
    }

    pub(super) fn has_early(&self, id: &BatchId) -> bool {
        self.early.batches.contains_key(id)
    }

    /// Spreads messages early. Returns the first message's number, or 0 if the topic is not
    /// optimistic.
    pub(super) fn send_early(
        &mut self,
        cx: &mut LayerContext<'_>,
        topic: u64,
        payloads: Vec<Bytes>,
    ) -> Reply {
        let sender = self.sender(cx);
        let id = BatchId {
            topic: topic ^ EARLY_TOPIC_MASK,
            sender,
            first: self.early.last + 1,
        };
        let Some(token) = self.optimistic_topic(&id).map(|it| it.settings.token) else {
            return Reply::Ahead(0);
        };
        let time = self.clock(cx.now());
        let proof = Proof {
            token,
            keyring: cx.keyring(),
            own_key: self.own_key.as_ref(),
        };
        let content = Content {
            payloads,
            ..Content::default()
        };
        // Without a key, the messages are sent with the ordered batch instead.
        let Some(batch) = MessageBatch::write(id, time, content, proof) else {
            return Reply::Ahead(0);
        };
        self.early.last = batch.numbers().end - 1;
        let first = batch.id.first;
        self.claim_key(cx);
        self.accept_early(cx, &Arc::new(batch), None, 0);
        Reply::Ahead(first)
    }

    /// Holds back a verified early batch, and forwards it.
    pub(super) fn accept_early(
        &mut self,
        cx: &mut LayerContext<'_>,
        batch: &Arc<MessageBatch>,
        by: Option<&str>,
        hops: u32,
    ) {
        if self.has_early(&batch.id) {
            cx.counters().topic_posts_again += 1;
            return self.rumors.duplicate_received(&batch.id, by);
        }
        let Some(rule) = self
            .optimistic_topic(&batch.id)
            .map(|topic| topic.rule(batch.whole.len()))
        else {
            return;
        };
        self.early.hold(batch, cx.now());
        if hops != DO_NOT_FORWARD {
            self.rumors.begin(cx, rumor(batch), rule, by, hops);
        }
    }

    /// Returns the batches with these numbers, including early batches.
    pub(super) fn wanted(
        &self,
        MessageRange {
            topic,
            sender,
            numbers,
        }: &MessageRange,
    ) -> Vec<Arc<MessageBatch>> {
        if let Some(it) = self.by_id.get(topic) {
            return it.log.batches_of(*sender, numbers);
        }
        let first = BatchId {
            topic: *topic,
            sender: Sender {
                member: "".into(),
                life: 0,
            },
            first: 0,
        };
        let is_wanted = |batch: &&Arc<MessageBatch>| {
            let theirs = batch.numbers();
            batch.id.sender.short() == *sender
                && theirs.start < numbers.end
                && numbers.start < theirs.end
        };
        let of_topic = self
            .early
            .batches
            .range(first..)
            .take_while(|(id, _)| id.topic == *topic);
        of_topic
            .map(|(_, batch)| batch)
            .filter(is_wanted)
            .cloned()
            .collect()
    }

    /// Combines a header with its early messages, if all of them have arrived.
    pub(super) fn complete(&self, header: BatchHeader) -> Option<MessageBatch> {
        let mut payloads = Vec::new();
        for Origin {
            sender,
            count,
            ahead,
        } in &header.origins
        {
            let id = BatchId {
                topic: header.id.topic ^ EARLY_TOPIC_MASK,
                sender: sender.clone(),
                first: *ahead,
            };
            let batch = self
                .early
                .batches
                .get(&id)
                .filter(|batch| batch.payloads.len() == *count as usize)?;
            payloads.extend_from_slice(&batch.payloads);
        }
        Some(header.with(payloads))
    }

    /// The token that a batch needs, if its topic is known.
    pub(super) fn token_of(&self, id: &BatchId) -> Option<Token> {
        let topic = self
            .by_id
            .get(&id.topic)
            .or_else(|| self.optimistic_topic(id));
        topic.map(|it| it.settings.token)
    }
}

#[cfg(test)]
mod tests {
    use thane_wire::Keyring;

    use super::*;

    #[test]
    fn an_expired_batch_does_not_take_newer_ones_with_it() {
        let mut early = EarlyBatches::default();
        for (first, seconds) in [(1, 0), (2, 20), (3, 40)] {
            let id = BatchId {
                topic: 7,
                sender: Sender {
                    member: "a".into(),
                    life: 1,
                },
                first,
            };
            let content = Content {
                payloads: vec!["message".into()],
                ..Content::default()
            };
            let proof = Proof {
                token: Token::None,
                keyring: &Keyring::default(),
                own_key: None,
            };
            let batch = Arc::new(MessageBatch::write(id, 0, content, proof).unwrap());
            early.hold(&batch, Time::from_start(Duration::from_secs(seconds)));
        }
        assert_eq!(
            early.batches.keys().map(|id| id.first).collect::<Vec<_>>(),
            [2, 3]
        );
    }
}
