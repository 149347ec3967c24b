//! The handover of topics.
//!
//! A stopping member starts one comparison after another with its receiver. Each makes the receiver
//! fetch what it is missing, and its lists of known messages show how far it has come. Digests would
//! not do, because they never match while other members publish.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Topics;
use super::batch::Sender;
use super::log::Slice;
use super::messages::SyncMessage;
use crate::api::output::StreamId;
use crate::layer::LayerContext;
use crate::layers::replication::{Custodian, Custody, Durability};

/// What the receiver has not confirmed yet.
#[derive(Debug, Default)]
pub(super) struct Owed {
    /// For each topic and publisher, the end of the messages that this member had at the start.
    messages: BTreeMap<u64, BTreeMap<Sender, u64>>,
    /// For each topic, the fewest missing batches that a list has shown.
    fewest_missing: BTreeMap<u64, usize>,
    /// The comparison in progress.
    stream: Option<StreamId>,
    /// Whether that comparison began with all definitions. Drafts are withheld at first.
    has_definitions: bool,
}

impl Topics {
    /// The number of this member's messages that no list of a peer has shown.
    pub(super) fn own_unlisted(&self) -> u64 {
        self.shared().map(|(_, topic)| topic.log.unshared()).sum()
    }

    /// Counts a peer's lists as a receipt if they have lowered that number from `before`.
    pub(super) fn take_receipt(&mut self, cx: &LayerContext<'_>, peer: &str, before: u64) {
        if before > 0 && cx.is_live(peer) {
            let missing = self.own_unlisted();
            if missing < before {
                self.custody.confirm_own(peer, missing);
            }
        }
    }

    /// Makes the receiver list its messages of every topic that is still owed.
    fn open_offer(&self, cx: &mut LayerContext<'_>, peer: &str, owed: &mut Owed) {
        let [definitions, keys, messages] = self.digests(cx);
        let keys = if owed.messages.is_empty() {
            keys
        } else {
            !keys
        };
        let mut turn = self.overview(cx, [!definitions, keys, messages], false);
        owed.has_definitions = turn.topics.is_some();
        if let Some(topics) = &mut turn.topics {
            // A peer responds about a topic that is absent or differs. Digest 0 means an unused topic.
            topics.retain(|(_, digest)| *digest != 0);
            for (id, digest) in topics {
                if owed.messages.is_empty() || owed.messages.contains_key(id) {
                    *digest = digest.wrapping_add(1);
                }
            }
        }
        if self.shared().next().is_none() {
            // The peer may have nothing to respond with on a stream.
            self.send_digests(cx, peer);
        }
        self.sign_turn(cx, peer, &mut turn);
        // If too many streams are open, the next step tries again.
        owed.stream = cx.open(peer, &turn.encode()).ok();
    }

    /// Takes the messages that the receiver's lists show off the debt.
    pub(super) fn review_offer(&mut self, stream: Option<StreamId>, received: &SyncMessage) {
        let owed = self.owed.as_mut();
        let owed = owed.filter(|it| stream.is_some() && it.stream == stream);
        let Some((owed, offer)) = owed.zip(self.custody.offer.as_mut()) else {
            return;
        };
        let lists = received.trailer.lists.as_ref();
        for (index, (id, theirs)) in received.known.iter().enumerate() {
            let Some((ends, topic)) = owed.messages.get_mut(id).zip(self.by_id.get(id)) else {
                continue;
            };
            let described = lists.and_then(|lists| lists.topics.get(index));
            let slice = described.map_or(Slice::WHOLE, |(slice, _)| *slice);
            let publishers = ends.len();
            let missing = topic.log.settle_debt(ends, theirs, slice);
            let fewest = owed.fewest_missing.entry(*id).or_insert(usize::MAX);
            offer.steps += u64::from(missing < *fewest || ends.len() < publishers);
            offer.is_needed |= missing > 0;
            *fewest = missing.min(*fewest);
        }
        owed.messages.retain(|id, ends| {
            !ends.is_empty() && self.by_id.get(id).is_some_and(|topic| !topic.is_archived)
        });
        // The receiver has merged the definitions before it responded.
        offer.is_delivered |= owed.messages.is_empty() && owed.has_definitions;
    }

    /// Handles a peer's response that it has the same digests.
    pub(super) fn digests_confirmed(&mut self, peer: &str) {
        self.custody.digests_confirmed(peer);
        let has_no_topics = self.shared().next().is_none();
        if let Some(offer) = self.custody.offer_to(peer) {
            offer.is_delivered |= has_no_topics;
        }
    }
}

impl Custodian for Topics {
    fn custody(&mut self) -> &mut Custody {
        &mut self.custody
    }

    fn size(&self) -> u64 {
        let messages = self.shared().map(|(_, topic)| topic.log.held().0);
        let has_definitions = self.registry.all().next().is_some();
        messages.sum::<u64>().max(u64::from(has_definitions))
    }

    fn pursue_offer(&mut self, cx: &mut LayerContext<'_>) {
        let offer = self.custody.offer.as_ref().filter(|it| !it.is_delivered);
        let Some(peer) = offer.map(|offer| Arc::clone(&offer.peer)) else {
            return;
        };
        let mut owed = self.owed.take().unwrap_or_else(|| {
            let all = self.shared().map(|(id, topic)| (*id, topic.log.debt()));
            Owed {
                messages: all.filter(|(_, ends)| !ends.is_empty()).collect(),
                ..Owed::default()
            }
        });
        if !owed
            .stream
            .is_some_and(|it| cx.cx.streams.contains_key(&it))
        {
            self.open_offer(cx, &peer, &mut owed);
        }
        self.owed = Some(owed);
    }

    fn withdraw_offer(&mut self, cx: &mut LayerContext<'_>) {
        if let Some(stream) = self.owed.take().and_then(|owed| owed.stream) {
            cx.close(stream);
        }
    }

    fn seek_receipt(&mut self, cx: &mut LayerContext<'_>) {
        self.schedule.extend(cx);
    }

    fn raise_barrier(&mut self, cx: &mut LayerContext<'_>) -> u64 {
        let barrier = self.persistence.journal.raise_barrier();
        self.persist(cx);
        barrier
    }

    fn durability(&self, barrier: u64) -> Durability {
        self.persistence.journal.durability(barrier)
    }
}
