//! Publisher rollback. A virtual machine that is restored from a memory snapshot reuses sequence
//! numbers that other members have already seen, so they would drop its new messages as duplicates.
//!
//! A member detects its rollback when a peer has a message from it that it does not remember
//! sending. The member then switches to a new publisher identity, and republishes what it has sent
//! since the rollback. A member that receives two batches with the same number sends the first back
//! to the publisher.

use std::sync::Arc;

use bytes::Bytes;

use super::batch::{MessageBatch, Sender};
use super::feeds::FlowId;
use super::keys::Signed;
use super::messages::{DO_NOT_FORWARD, MessageRange, Part, SyncMessage};
use super::{PACKET_OVERHEAD, Topics, send_parts};
use crate::api::notice::Level;
use crate::layer::LayerContext;

/// How many of its most recent messages a publisher compares with other members' copies.
const COMPARED_MESSAGES: u64 = 1024;

impl Topics {
    fn is_own_publisher(&self, cx: &LayerContext<'_>, sender: &Sender) -> bool {
        self.life != 0 && sender.life == self.life && sender.member == cx.own_name()
    }

    /// Starts a new sequence, as after a restart.
    pub(super) fn renew_publisher(&mut self) {
        self.life = 0;
        self.by_id
            .values_mut()
            .for_each(|topic| (topic.next, topic.last) = (1, Bytes::new()));
    }

    /// Detects a rollback, given that a peer has this member's messages up to `end`. Returns the
    /// range to fetch and compare.
    pub(super) fn detect_rollback(
        &mut self,
        cx: &mut LayerContext<'_>,
        id: u64,
        sender: &Sender,
        end: u64,
    ) -> Option<MessageRange> {
        let next = self.by_id.get(&id).filter(|topic| topic.next < end)?.next;
        self.recover_from_rollback(cx, id, sender, next)
    }

    /// Like [`Topics::detect_rollback`], but also if this member has since used the numbers again.
    /// `digest` is that of the peer's batch that ends at `end`, if the peer retains it.
    pub(super) fn detect_fork(
        &mut self,
        cx: &mut LayerContext<'_>,
        flow: &FlowId,
        end: u64,
        digest: &Bytes,
    ) -> Option<MessageRange> {
        let FlowId { topic, sender } = flow;
        let log = &self
            .by_id
            .get(topic)
            .filter(|_| self.is_own_publisher(cx, sender))?
            .log;
        let is_comparable =
            !digest.is_empty() && log.retained(sender).contains(&end.saturating_sub(1));
        if is_comparable && log.digest_before(sender, end) != digest {
            return self.recover_from_rollback(cx, *topic, sender, end);
        }
        self.detect_rollback(cx, *topic, sender, end)
    }

    /// Returns the messages before `next` that have to be compared.
    fn recover_from_rollback(
        &mut self,
        cx: &mut LayerContext<'_>,
        id: u64,
        sender: &Sender,
        next: u64,
    ) -> Option<MessageRange> {
        if !self.is_own_publisher(cx, sender) {
            return None;
        }
        cx.notice(Level::Warn, "topic_reverted", || {
            "other members have messages from this member that it does not remember: it was rolled \
             back, for example to a virtual machine snapshot; continuing with new message \
             numbers"
                .to_owned()
        });
        self.renew_publisher();
        self.begin_generation(cx);
        let numbers = next.saturating_sub(COMPARED_MESSAGES).max(1)..next;
        (!numbers.is_empty()).then(|| MessageRange::new(id, sender, numbers))
    }

    /// Compares a duplicate with the stored batch, to detect a publisher that has used a number
    /// twice.
    pub(super) fn compare_duplicate(
        &mut self,
        cx: &mut LayerContext<'_>,
        batch: &Arc<MessageBatch>,
        by: Option<&str>,
    ) {
        let sender = &batch.id.sender;
        let topic = self
            .by_id
            .get(&batch.id.topic)
            .filter(|_| sender.group().is_none());
        let others = topic.map_or_default(|topic| topic.log.conflicts_with(batch));
        // An identical duplicate does not need its signature checked.
        if others.is_empty() || self.proof(cx, batch) != Signed::Yes {
            return;
        }
        if sender.member != cx.own_name() {
            // Only the publisher itself sends a batch that no other member has accepted.
            if by == Some(&*sender.member) {
                for first in &others {
                    send_batch(cx, &sender.member, first);
                }
            }
            return;
        }
        if let Some(topic) = self.by_id.get_mut(&batch.id.topic) {
            topic.log.replace(&others, batch, cx.now());
        }
        self.persistence.topic_changed(batch.id.topic);
        if self.is_own_publisher(cx, sender) {
            self.renew_publisher();
            self.begin_generation(cx);
        }
        let own = self.sender(cx);
        for MessageBatch { time, payloads, .. } in others
            .iter()
            .map(|it| &**it)
            .filter(|it| !it.payloads.is_empty())
        {
            // The batch was within the limits before, so this cannot fail.
            _ = self.send(
                cx,
                &own,
                batch.id.topic,
                *time,
                Vec::new(),
                payloads.clone(),
            );
        }
    }
}

/// Sends a batch to one member.
fn send_batch(cx: &mut LayerContext<'_>, to: &str, batch: &Arc<MessageBatch>) {
    if batch.whole.len() + PACKET_OVERHEAD <= cx.room() {
        send_parts(
            cx,
            to,
            &[Part::Batch {
                hops: DO_NOT_FORWARD,
                whole: batch.whole.clone(),
                age: 0,
            }],
        );
    } else {
        // If too many streams are open, another duplicate will come soon.
        _ = cx.open(
            to,
            &SyncMessage {
                batches: vec![batch.whole.clone()],
                ..SyncMessage::default()
            }
            .encode(),
        );
    }
}
