//! How a comparison supplies the batches that a peer is missing.
//!
//! Several members may compare with the same peer concurrently. They therefore send only a few
//! small batches themselves, and otherwise invite the peer to follow them.

use std::collections::{BTreeMap, BTreeSet};
use std::iter;
use std::sync::Arc;

use super::Topics;
use super::batch::{MessageBatch, Sender};
use super::feeds::{FlowId, Head, Offerer};
use super::limits::TURN_BYTES_MAX;
use super::messages::SyncMessage;
use super::settings::Token;
use crate::layer::LayerContext;

/// Maximum size of the batches of one flow that are sent without a feed.
const INLINE_BYTES_MAX: usize = 2048;
/// Maximum number of invitations in one message. They must fit next to the largest batch.
const HEADS_MAX: usize = 128;

impl Topics {
    /// Adds this member's name to a message for `peer`, which is empty if it is not known yet.
    pub(super) fn sign_turn(&self, cx: &LayerContext<'_>, peer: &str, turn: &mut SyncMessage) {
        turn.trailer.lists.get_or_insert_default();
        turn.trailer.feeds.by = cx.own_name().to_string();
        turn.trailer.feeds.can_follow = !peer.is_empty() && self.feeds.can_dial(cx, peer);
    }

    pub(super) fn age_of(&self, cx: &LayerContext<'_>, batch: &MessageBatch) -> Option<u64> {
        self.by_id.get(&batch.id.topic)?.log.age_of(batch, cx.now())
    }

    /// Adds the batches that a peer is missing to the response.
    pub(super) fn supply(
        &mut self,
        cx: &mut LayerContext<'_>,
        received: &SyncMessage,
        mut batches: Vec<Arc<MessageBatch>>,
        answer: &mut SyncMessage,
    ) {
        let peer = &received.trailer.feeds;
        if peer.by.is_empty() {
            self.hide_expected(cx, answer);
        }
        if peer.can_follow && cx.is_live(&peer.by) {
            let mut heads = self.invitations(&batches);
            // A feed has only delivered batches, and the peer may have what the others wait for.
            batches.retain(|batch| {
                !heads.contains_key(&batch.id.flow())
                    || self.age_of(cx, batch).is_none() && !self.feeds.is_live(&batch.id.flow())
            });
            self.add_evicted(received, &mut heads);
            answer.trailer.feeds.heads = heads.into_values().take(HEADS_MAX).collect();
        }

        let mut room = TURN_BYTES_MAX;
        let mut publishers = Vec::new();
        for batch in batches {
            let token = self
                .by_id
                .get(&batch.id.topic)
                .map_or(Token::None, |topic| topic.settings.token);
            let batch = batch.with_current_token(token, cx.keyring());
            if !answer.batches.is_empty() && batch.whole.len() > room {
                answer.has_more = true;
                break;
            }
            room = room.saturating_sub(batch.whole.len());
            answer.batches.push(batch.whole.clone());
            answer
                .trailer
                .feeds
                .ages
                .push(self.age_of(cx, &batch).unwrap_or(batch.age));
            publishers.push(batch.id.sender.member.clone());
        }
        publishers.extend(answer.claims.iter().map(|(_, claim)| claim.member.clone()));
        answer.trailer.endorsements = self.endorsements_for(cx, &publishers);
    }

    /// Keeps a peer without feeds from sending the messages that a feed is bringing.
    fn hide_expected(&self, cx: &LayerContext<'_>, answer: &mut SyncMessage) {
        let expected = |topic, sender: &Sender| {
            self.feeds.expected_until(
                &FlowId {
                    topic,
                    sender: sender.clone(),
                },
                cx.now(),
            )
        };
        for (topic, publishers) in &mut answer.known {
            for known in publishers {
                if let Some(end) =
                    expected(*topic, &known.sender).filter(|end| *end > known.numbers.end())
                {
                    known.numbers.add(known.numbers.end()..end);
                }
            }
        }
        answer.wanted.retain(|wanted| {
            let topic = self.by_id.get(&wanted.topic);
            let mut senders = topic
                .iter()
                .flat_map(|it| it.log.senders_named(wanted.sender));
            senders.all(|sender| expected(wanted.topic, sender).is_none())
        });
    }

    /// Returns the first of these batches for each flow that is too large to be sent directly.
    fn invitations(&self, batches: &[Arc<MessageBatch>]) -> BTreeMap<FlowId, Head> {
        let mut flows = BTreeMap::new();
        for batch in batches {
            let (_, bytes) = flows.entry(batch.id.flow()).or_insert((batch.numbers(), 0));
            *bytes += batch.whole.len();
        }
        // A topic's other flows take the same way if they can, because the retention would mistake
        // whatever arrives first for the oldest messages.
        let large = flows
            .iter()
            .filter(|(_, (_, bytes))| *bytes > INLINE_BYTES_MAX);
        let topics: BTreeSet<_> = large.map(|(flow, _)| flow.topic).collect();
        let have_room = flows.len() <= HEADS_MAX;
        flows.retain(|flow, (_, bytes)| {
            *bytes > INLINE_BYTES_MAX || have_room && topics.contains(&flow.topic)
        });
        let heads = flows.into_iter().filter_map(|(flow, (numbers, _))| {
            let head = Head::of(flow.clone(), &self.by_id.get(&flow.topic)?.log);
            head.numbers
                .contains(&numbers.start)
                .then_some((flow, Head { numbers, ..head }))
        });
        heads.collect()
    }

    /// Tells the peer to look elsewhere for the evicted messages that it wants.
    fn add_evicted(&self, received: &SyncMessage, heads: &mut BTreeMap<FlowId, Head>) {
        for wanted in &received.wanted {
            let topic = self
                .by_id
                .get(&wanted.topic)
                .filter(|topic| topic.log.has_evicted());
            let Some(log) = topic.map(|topic| &topic.log) else {
                continue;
            };
            for sender in log.senders_named(wanted.sender) {
                let flow = FlowId {
                    topic: wanted.topic,
                    sender: sender.clone(),
                };
                let head = Head::of(flow.clone(), log);
                let numbers =
                    wanted.numbers.start.max(1)..wanted.numbers.end.min(head.numbers.start);
                if !numbers.is_empty() {
                    heads.insert(
                        flow,
                        Head {
                            numbers,
                            offerer: Offerer::Evictor,
                            ..head
                        },
                    );
                }
            }
        }
    }

    /// Accepts what a peer has supplied. Returns whether fewer messages are missing now.
    pub(super) fn accept_supplied(
        &mut self,
        cx: &mut LayerContext<'_>,
        received: &SyncMessage,
    ) -> bool {
        let peer = &received.trailer.feeds;
        let ages = peer.ages.iter().copied().chain(iter::repeat(0));
        let batches = received.batches.iter().zip(ages);
        let batches: Vec<_> = batches
            .filter_map(|(whole, age)| MessageBatch::received(whole, age).ok())
            .collect();
        let taken = cx.counters().topic_posts_taken;
        let has_advanced = self.accept_fetched(cx, &batches, Some(&received.trailer.endorsements));
        cx.counters().topic_posts_caught_up += cx.counters().topic_posts_taken - taken;

        if !peer.heads.is_empty() && !cx.refuses_sender(&peer.by) {
            self.schedule.extend(cx);
            for head in &peer.heads {
                self.receive_head(cx, &peer.by, head.clone());
            }
        }
        has_advanced
    }
}
