//! Anti-entropy: members compare digests, and repair what gossip missed.
//!
//! After a change, each member compares with random peers until three of them have reported
//! matching digests, at the cost of one small packet each way. If the digests differ, the two
//! members open a stream. They work out which topics differ, then which messages, and then each
//! sends what the other is missing. The core's push/pull exchanges start the same comparison.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use thane_wire::CollectExt;

use super::batch::MessageBatch;
use super::endorsements::Endorsement;
use super::feeds::FlowId;
use super::keys::{Claim, ClaimResult, Signed, Trust};
use super::limits::{TURN_BYTES_MAX, TURN_CLAIMS_MAX, TURN_ENDORSEMENTS_MAX};
use super::log::{KnownMessages, Slice, Stamps};
use super::messages::{DO_NOT_FORWARD, Digests, Lists, MessageRange, Part, SyncMessage};
use super::{Topic, Topics, send_parts};
use crate::api::notice::Level;
use crate::api::output::StreamId;
use crate::layer::LayerContext;

/// Maximum number of publishers that are sent a request for missing messages in one pass.
const QUERIED_PUBLISHERS_MAX: usize = 16;

/// Fetches batches that do not fit in a packet.
pub(super) fn fetch(
    cx: &mut LayerContext<'_>,
    from: &str,
    wanted: MessageRange,
) -> Option<StreamId> {
    let turn = SyncMessage {
        wanted: vec![wanted],
        ..SyncMessage::default()
    };
    // If too many streams are open, another offer will come soon.
    cx.open(from, &turn.encode()).ok()
}

impl SyncMessage {
    fn lists(&mut self) -> &mut Lists {
        self.trailer.lists.get_or_insert_default()
    }

    /// Adds a topic's list of publishers, unless the lists already fill the message.
    fn add_known(&mut self, cx: &mut LayerContext<'_>, id: u64, topic: &Topic) {
        let listed: usize = self.known.iter().map(|(_, known)| known.len()).sum();
        if listed * KnownMessages::BYTES >= TURN_BYTES_MAX {
            return;
        }
        let slice = topic.log.choose_slice(|| cx.random());
        let known = topic.log.known(slice);
        self.lists().topics.push((slice, topic.log.stamps(&known)));
        self.known.push((id, known));
    }

    fn add_known_claims(&mut self, digests: Vec<u64>, is_second: bool) {
        self.known_claims = Some(digests);
        self.lists().is_second_claims = is_second;
    }
}

impl Topics {
    pub(super) fn restart_comparisons(&mut self, cx: &mut LayerContext<'_>) {
        self.schedule.restart(cx);
    }

    /// Compares with a random member, if a comparison is due.
    pub(super) fn compare(&mut self, cx: &mut LayerContext<'_>) {
        if cx.is_line_occupied() {
            // The peer would send the messages that are already on their way.
            self.schedule.skip();
        } else if self.schedule.is_due(cx.now()) {
            self.sweep(cx);
            self.request_from_publishers(cx);
            for peer in self.schedule.choose_peers(cx) {
                self.custody.digests_sent(cx.now());
                self.send_digests(cx, &peer);
            }
        }
        self.schedule.schedule(cx);
    }

    /// Asks a member to compare its digests with this member's.
    pub(super) fn send_digests(&self, cx: &mut LayerContext<'_>, to: &str) {
        send_parts(cx, to, &[Part::Compare(self.digests(cx))]);
    }

    /// Requests missing messages from their publishers, which are the most likely to have them.
    fn request_from_publishers(&mut self, cx: &mut LayerContext<'_>) {
        let gaps = self
            .shared()
            .flat_map(|(id, topic)| topic.log.gaps().map(move |gap| (*id, gap)));
        for (id, (sender, numbers)) in gaps.take(QUERIED_PUBLISHERS_MAX) {
            let flow = FlowId {
                topic: id,
                sender: sender.clone(),
            };
            // A publisher on a slow line supplies one member, which the comparisons then find.
            if self.feeds.is_being_fed(&flow, cx.now()) || cx.has_slow_line(&sender.member) {
                continue;
            }
            send_parts(
                cx,
                &sender.member,
                &[Part::Ask(MessageRange::new(id, sender, numbers))],
            );
        }
    }

    pub(super) fn digests(&self, cx: &LayerContext<'_>) -> Digests {
        let topics = self
            .shared()
            .map(|(id, topic)| crate::util::digest::mix(id ^ topic.log.digest()));
        let keys = self.members.digest(self.keys_in_use(cx));
        [
            self.registry.digest(),
            keys,
            topics.fold(0, u64::wrapping_add),
        ]
    }

    pub(super) fn handle_compare(&mut self, cx: &mut LayerContext<'_>, by: &str, theirs: Digests) {
        // The member may have been unreachable when its key arrived.
        if self
            .members
            .trust(by)
            .is_some_and(|trust| trust != Trust::Trusted)
        {
            self.send_key_verdict(cx, &by.into());
        }
        if theirs == self.digests(cx) {
            send_parts(cx, by, self.confirmation());
            self.custody.confirm(by, self.custody.mark());
            self.digests_matched(cx);
        } else if cx.is_line_occupied() {
            self.schedule.extend(cx);
        } else if !cx.is_still_talking_to(by) {
            let mut turn = self.overview(cx, theirs, false);
            self.sign_turn(cx, by, &mut turn);
            // If too many streams are open, the member will retry.
            _ = cx.open(by, &turn.encode());
        }
    }

    /// Handles a member that has the same digests.
    pub(super) fn digests_matched(&mut self, cx: &mut LayerContext<'_>) {
        self.schedule.matched();
        self.release_drafts(cx);
        self.by_id
            .values_mut()
            .for_each(|topic| topic.differs = None);
        let ids: Vec<_> = self.shared().map(|(id, _)| *id).collect();
        for id in ids {
            if self
                .by_id
                .get_mut(&id)
                .is_some_and(|topic| topic.log.confirm_all())
            {
                self.persistence.topic_changed(id);
            }
            if let Some(topic) = self.by_id.get_mut(&id) {
                topic.log.history_is_complete();
            }
            self.compared(cx, id);
        }
    }

    /// Handles a comparison that brought no more messages for this topic.
    fn compared(&mut self, cx: &mut LayerContext<'_>, id: u64) {
        let now = cx.now();
        let Some(topic) = self.by_id.get_mut(&id) else {
            return;
        };
        if topic.log.compared(now) {
            let name = Arc::clone(&topic.name);
            self.notify_subscribers(id);
            cx.counters().topic_gaps += 1;
            cx.notice(Level::Warn, "topic_messages_lost", || {
                format!(
                    "messages to topic {name:?} are lost: none of the members contacted has them"
                )
            });
        }
        if self
            .by_id
            .get(&id)
            .is_some_and(|topic| topic.log.is_incomplete())
        {
            self.schedule.extend(cx);
        }
    }

    /// Starts a comparison with a member that has these digests.
    pub(super) fn overview(
        &self,
        cx: &LayerContext<'_>,
        [definitions, keys, messages]: Digests,
        comes_first: bool,
    ) -> SyncMessage {
        if self.registry.has_drafts() && !comes_first {
            // Drafts must not shadow the cluster's topics, so the peer sends its definitions first.
            // If it has drafts too, `has_more` tells it not to wait.
            return SyncMessage {
                digests: Some(self.digests(cx)),
                has_more: true,
                ..SyncMessage::default()
            };
        }
        let [our_definitions, our_keys, our_messages] = self.digests(cx);
        let differ = definitions != our_definitions;
        let all = || {
            self.shared()
                .map(|(id, topic)| (*id, topic.log.digest()))
                .collect()
        };
        let mut overview = SyncMessage {
            definitions: if differ {
                self.registry.all().cloned().collect()
            } else {
                Vec::new()
            },
            topics: (differ || messages != our_messages).then(all),
            ..SyncMessage::default()
        };
        if keys != our_keys {
            overview.add_known_claims(self.members.digests(), false);
        }
        overview
    }

    /// Responds to an anti-entropy message. Returning `None` ends the conversation.
    pub(super) fn handle_sync(
        &mut self,
        cx: &mut LayerContext<'_>,
        stream: Option<StreamId>,
        received: &Bytes,
    ) -> Option<SyncMessage> {
        let Ok(received) = SyncMessage::decode(received) else {
            cx.drop_message("topic_turn", || {
                "dropped a malformed topics message from a member".to_owned()
            });
            return None;
        };
        if cx.cx.is_outdated(&received.trailer.feeds.by) {
            return None;
        }
        if received
            .digests
            .is_some_and(|theirs| theirs == self.digests(cx))
        {
            self.digests_matched(cx);
            self.caught_up_on_stream(cx);
            return None;
        }
        let mut answer = received.digests.map_or_default(|theirs| {
            self.overview(cx, theirs, received.has_more && received.batches.is_empty())
        });
        for definition in &received.definitions {
            // An empty topic has digest 0.
            let id = definition.id();
            let is_used = received
                .topics
                .iter()
                .flatten()
                .any(|(topic, digest)| *topic == id && *digest != 0);
            if self.receive_definition(cx, definition, is_used) {
                _ = cx.spread(&super::Packet::definition(definition));
            }
        }
        // If the definitions differ, topic digests arrive together with all definitions.
        let has_drafts = self.registry.has_drafts() && received.topics.is_some();
        // Any other list of definitions is partial. Responding to it with the rest would
        // repeat without end.
        let is_complete = received.topics.is_some();
        if has_drafts || is_complete && !received.definitions.is_empty() {
            answer.definitions = self.registry.newer_than(&received.definitions);
        }
        if received.topics.is_some() {
            self.release_drafts(cx);
        }
        for endorsement in &received.trailer.endorsements {
            self.merge_endorsement(cx, endorsement);
        }
        self.compare_keys(cx, &received, &mut answer);
        let life = self.life;
        let has_advanced = self.accept_supplied(cx, &received);
        // Peers list topics or keys only together with, or after, any definitions that differ.
        if received.topics.is_some() || received.known_claims.is_some() {
            self.caught_up_on_stream(cx);
        }
        if let Some(theirs) = &received.topics {
            self.list_differing_topics(cx, theirs, &mut answer);
        }
        let mut batches = Vec::new();
        let unlisted = self.own_unlisted();
        for index in 0..received.known.len() {
            batches.extend(self.compare_topic(cx, &received, index, &mut answer));
        }
        self.take_receipt(cx, &received.trailer.feeds.by, unlisted);
        self.review_offer(stream, &received);
        for wanted in &received.wanted {
            batches.extend(self.wanted(wanted));
        }
        self.supply(cx, &received, batches, &mut answer);
        // Start another comparison as long as each comparison brings new messages.
        if received.has_more && has_advanced {
            answer.digests = Some(self.digests(cx));
        }
        if answer.is_empty() {
            return None;
        }
        self.sign_turn(cx, &received.trailer.feeds.by, &mut answer);
        // Without a feed, the peer would send the batches that a slow stream is already bringing.
        let invites_batches = !answer.wanted.is_empty() || !answer.known.is_empty();
        if invites_batches
            && !answer.trailer.feeds.can_follow
            && self.life == life
            && stream.is_some_and(|own| cx.slow_streams().any(|other| other != own))
        {
            self.schedule.extend(cx);
            answer.wanted.clear();
            if answer.batches.is_empty() {
                return None;
            }
        }
        // After a rollback, this member needs batches whose numbers it knows. No feed sends those.
        answer.trailer.feeds.can_follow &= self.life == life;
        Some(answer)
    }

    /// Accepts batches from a stream. `endorsements` are all that the peer has for them, if it sent
    /// any list. Returns whether fewer messages are missing now.
    pub(super) fn accept_fetched(
        &mut self,
        cx: &mut LayerContext<'_>,
        batches: &[Arc<MessageBatch>],
        endorsements: Option<&[Endorsement]>,
    ) -> bool {
        let taken = cx.counters().topic_posts_taken;
        let proofs = self.accept_all(cx, batches, None, &vec![DO_NOT_FORWARD; batches.len()]);
        let caught_up = cx.counters().topic_posts_taken - taken;
        // If the list of endorsements is full, the peer may have more.
        let is_conclusive = cx.requires_identities()
            && endorsements.is_some_and(|all| all.len() < TURN_ENDORSEMENTS_MAX);
        let unverified = batches
            .iter()
            .zip(proofs)
            .filter(|(_, proof)| *proof == Signed::Unknown);
        let has_skipped =
            is_conclusive && self.skip_unendorsed(cx, unverified.map(|(batch, _)| &**batch));
        caught_up > 0 || has_skipped
    }

    /// Merges key claims, and responds with the claims that the peer is missing.
    fn compare_keys(
        &mut self,
        cx: &mut LayerContext<'_>,
        received: &SyncMessage,
        answer: &mut SyncMessage,
    ) {
        // A new member trusts the keys that its peer trusts.
        let own = cx.own_name();
        let is_new = |(is_trusted, claim): &(bool, Claim)| {
            let own_key = self.own_key.as_ref().filter(|_| claim.member == own);
            *is_trusted && self.members.is_new(&claim.member, own_key)
        };
        let new: Vec<_> = received.claims.iter().map(is_new).collect();
        let mut restart_comparisons = false;
        for ((_, claim), is_new) in received.claims.iter().zip(new) {
            let outcome = self.merge_claim(cx, claim, is_new);
            restart_comparisons |= matches!(outcome, ClaimResult::Accepted | ClaimResult::Doubted);
        }
        let Some(theirs) = &received.known_claims else {
            return;
        };
        let lists = received.trailer.lists.as_ref();
        let theirs = theirs.iter().copied().collect_set();
        answer.claims = self.claims_for(cx, &theirs);
        let ours = self.members.digests().into_iter().collect_set();
        // Do not request claims again that were rejected here, or that the peer keeps to itself.
        let may_continue = received.claims.is_empty() || restart_comparisons;
        let may_request = restart_comparisons
            || may_continue && !lists.is_some_and(|lists| lists.is_second_claims);
        if may_continue && answer.claims.len() == TURN_CLAIMS_MAX
            || may_request && !theirs.is_subset(&ours)
        {
            answer.add_known_claims(ours.into_iter().collect(), true);
        }
    }

    /// Chooses the claims to send to a peer that has those with the digests `theirs`.
    fn claims_for(&self, cx: &LayerContext<'_>, theirs: &BTreeSet<u64>) -> Vec<(bool, Claim)> {
        let missing = |of: &dyn Fn(&str) -> bool, most| {
            self.members
                .others(theirs, of)
                .take(most)
                .collect::<Vec<_>>()
        };
        let is_in_use = self.keys_in_use(cx);
        let mut claims = missing(&is_in_use, TURN_CLAIMS_MAX);
        let room = self
            .forgetting
            .inherited_keys_max()
            .saturating_sub(theirs.len() + claims.len());
        claims.extend(missing(&|member| !is_in_use(member), room));
        claims
    }

    /// Lists the publishers of the topics whose digests differ or that the peer does not have, and
    /// records when each topic started to differ.
    fn list_differing_topics(
        &mut self,
        cx: &mut LayerContext<'_>,
        theirs: &[(u64, u64)],
        answer: &mut SyncMessage,
    ) {
        let theirs = theirs.iter().copied().collect_map();
        let now = cx.now();
        for (id, topic) in self
            .by_id
            .iter_mut()
            .filter(|(_, topic)| !topic.is_archived)
        {
            let differs = theirs.get(id).map(|digest| topic.log.digest() != *digest);
            if let Some(differs) = differs {
                topic.differs = differs.then(|| topic.differs.unwrap_or(now));
            }
            if differs != Some(false) {
                answer.add_known(cx, *id, topic);
            }
        }
    }

    /// Compares the topic at this index of the peer's lists. Returns the batches that the peer is
    /// missing, and adds everything else to `answer`.
    fn compare_topic(
        &mut self,
        cx: &mut LayerContext<'_>,
        received: &SyncMessage,
        index: usize,
        answer: &mut SyncMessage,
    ) -> Vec<Arc<MessageBatch>> {
        let (id, theirs) = &received.known[index];
        let lists = received.trailer.lists.as_ref();
        let Some((slice, stamps)) = lists.and_then(|lists| lists.topics.get(index)) else {
            return Vec::new();
        };
        let slice = *slice;
        for known in theirs {
            answer
                .wanted
                .extend(self.detect_rollback(cx, *id, &known.sender, known.numbers.end()));
        }
        let is_ahead = self.merge_known(cx, *id, theirs, (slice, stamps), &mut answer.wanted);
        let Some(topic) = self.by_id.get(id).filter(|it| !it.is_archived) else {
            return Vec::new();
        };
        let may_respond = !lists.is_some_and(|lists| lists.is_second_known);
        if may_respond && (is_ahead || topic.log.has_trimmed(theirs, slice)) {
            answer.add_known(cx, *id, topic);
            answer.lists().is_second_known = true;
        }
        topic.log.missing_from(theirs, slice)
    }

    /// Merges a peer's list of a topic's publishers, and adds the missing ranges to `wanted`.
    /// Returns whether the peer's era or stamps are behind.
    fn merge_known(
        &mut self,
        cx: &mut LayerContext<'_>,
        id: u64,
        theirs: &[KnownMessages],
        (slice, stamps): (Slice, &Stamps),
        wanted: &mut Vec<MessageRange>,
    ) -> bool {
        let now = cx.now();
        let Some(topic) = self.by_id.get_mut(&id).filter(|it| !it.is_archived) else {
            return false;
        };
        let end = topic.log.end();
        let era = topic.log.era();
        let merged = topic.log.merge_stamps(theirs, stamps, now);
        if merged.was_away {
            cx.counters().topic_restarts += 1;
            cx.notice(Level::Warn, "topic_started_over", || {
                format!(
                    "starting over from other members' copies of topic {:?}: this member was \
                         away for so long that they have forgotten publishers it may have missed; \
                         subscribers see a gap",
                    topic.name
                )
            });
        }
        let mut missing = topic.log.compare(&merged.current, now);
        // The newest messages of a busy topic are always in flight.
        missing.retain(|(sender, numbers)| {
            let flow = FlowId {
                topic: id,
                sender: sender.clone(),
            };
            topic.log.is_gap(sender, numbers)
                || !self.feeds.is_caught_up(&flow)
                || !self.feeds.is_being_fed(&flow, now)
        });
        let has_advanced = topic.log.end() > end;
        let is_new_era = topic.log.era() > era;
        let brought_nothing = topic.log.is_conclusive(slice)
            && !missing
                .iter()
                .any(|(sender, numbers)| topic.log.closes_gap(sender, numbers));
        if brought_nothing && missing.is_empty() {
            topic.log.history_is_complete();
        }
        let expires_in = topic.log.expires_in(now);
        wanted.extend(
            missing
                .into_iter()
                .map(|(sender, numbers)| MessageRange::new(id, &sender, numbers)),
        );
        self.persistence.topic_changed(id);
        if has_advanced {
            self.notify_subscribers(id);
        }
        if is_new_era {
            self.schedule_trim(cx, expires_in);
            self.restart_comparisons(cx);
        }
        if brought_nothing {
            self.compared(cx, id);
        }
        merged.is_ahead
    }
}
