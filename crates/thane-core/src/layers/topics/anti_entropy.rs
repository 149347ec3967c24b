//! Anti-entropy: members compare digests, and repair what gossip missed.
//!
//! After a change, each member compares with random peers until three of them have reported matching digests, at the
//! cost of one small packet each way. If the digests differ, the two members open a stream. They work out which topics
//! differ, then which messages, and then each sends what the other is missing. The core's push/pull exchanges start the
//! same comparison.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::batch::{MessageBatch, Sender};
use super::keys::{Claim, Claimed, Signed, Trust};
use super::limits::{TURN_BYTES_MAX, TURN_CLAIMS_MAX, TURN_ENDORSEMENTS_MAX};
use super::log::KnownMessages;
use super::messages::{DO_NOT_FORWARD, Digests, MessageRange, Part, SyncMessage};
use super::settings::Token;
use super::{Topic, Topics, say};
use crate::api::notice::{self, Level};
use crate::layer::LayerContext;
use crate::util::time::Time;

/// Maximum number of publishers that are sent a request for missing messages in one pass.
const ASKED_SENDERS_MAX: usize = 16;

/// Fetches batches that do not fit in a packet.
pub(super) fn fetch(cx: &mut LayerContext<'_>, from: &str, wanted: MessageRange) {
    let turn = SyncMessage { wanted: vec![wanted], ..SyncMessage::default() };
    // If too many streams are open, another offer will come soon.
    _ = cx.open(from, &turn.encode());
}

impl Topics {
    pub(super) fn has_news(&mut self, cx: &mut LayerContext<'_>) {
        self.schedule.restart(cx);
    }

    /// Compares with a random member, if a comparison is due.
    pub(super) fn compare(&mut self, cx: &mut LayerContext<'_>) {
        if self.schedule.is_due(cx.now()) {
            self.ask_senders(cx);
            match cx.choose(1).first() {
                Some(other) => say(cx, other, &[Part::Compare(self.digests())]),
                None => self.schedule.stop(),
            }
        }
        self.schedule.schedule(cx);
    }

    /// Requests missing messages from their publishers, which are the most likely to have them.
    fn ask_senders(&mut self, cx: &mut LayerContext<'_>) {
        let missing = |(id, topic): (&u64, &Topic)| {
            let wanted = |(sender, numbers): (&Sender, Range<u64>)| {
                (Arc::clone(&sender.member), MessageRange { topic: *id, sender: sender.short(), numbers })
            };
            topic.log.gaps().map(wanted).collect::<Vec<(Arc<str>, MessageRange)>>()
        };
        let missing: Vec<_> = self.shared().flat_map(missing).take(ASKED_SENDERS_MAX).collect();
        for (member, wanted) in missing {
            say(cx, &member, &[Part::Ask(wanted)]);
        }
    }

    pub(super) fn digests(&self) -> Digests {
        let topics = self.shared().map(|(id, topic)| crate::util::digest::mix(id ^ topic.log.digest()));
        [self.registry.digest(), self.members.digest(), topics.fold(0, u64::wrapping_add)]
    }

    pub(super) fn asked_to_compare(&mut self, cx: &mut LayerContext<'_>, by: &str, theirs: Digests) {
        // The member may have been unreachable when its key arrived.
        if self.members.trust(by).is_some_and(|trust| trust != Trust::Trusted) {
            self.send_key_verdict(cx, &by.into());
        }
        if theirs == self.digests() {
            say(cx, by, &[Part::Same]);
            self.is_same(cx);
        } else {
            let turn = self.overview(theirs, false);
            // If too many streams are open, the member will retry.
            _ = cx.open(by, &turn.encode());
        }
    }

    /// Handles a member that has the same digests.
    pub(super) fn is_same(&mut self, cx: &mut LayerContext<'_>) {
        self.schedule.matched();
        self.release_drafts(cx);
        self.by_id.values_mut().for_each(|topic| topic.differs = None);
        let ids: Vec<_> = self.shared().map(|(id, _)| *id).collect();
        for id in ids {
            self.compared(cx, id);
        }
    }

    /// Handles a comparison that brought no more messages for this topic.
    fn compared(&mut self, cx: &mut LayerContext<'_>, id: u64) {
        let now = cx.now();
        let Some(topic) = self.by_id.get_mut(&id) else { return };
        if topic.log.compared(now) {
            let name = Arc::clone(&topic.name);
            self.has_delivered(id);
            cx.counters().topic_gaps += 1;
            cx.notice(Level::Warn, notice::Subsystem::Serf, "topic_messages_lost", || {
                format!("messages to topic {name:?} are lost: none of the members contacted has them")
            });
        }
        if self.by_id.get(&id).is_some_and(|topic| topic.log.is_incomplete()) {
            self.schedule.extend(cx);
        }
    }

    /// Starts a comparison with a member that has these digests.
    fn overview(&self, [definitions, keys, messages]: Digests, comes_first: bool) -> SyncMessage {
        if self.registry.has_drafts() && !comes_first {
            // Drafts must not shadow the cluster's topics, so the peer sends its definitions first. If it has drafts
            // too, `has_more` tells it not to wait.
            return SyncMessage { digests: Some(self.digests()), has_more: true, ..SyncMessage::default() };
        }
        let [our_definitions, our_keys, our_messages] = self.digests();
        let differ = definitions != our_definitions;
        let all = || self.shared().map(|(id, topic)| (*id, topic.log.digest())).collect();
        SyncMessage {
            definitions: if differ { self.registry.all().cloned().collect() } else { Vec::new() },
            topics: (differ || messages != our_messages).then(all),
            known_claims: (keys != our_keys).then(|| self.members.digests()),
            ..SyncMessage::default()
        }
    }

    /// Responds to an anti-entropy message. Returning `None` ends the conversation.
    pub(super) fn turn(&mut self, cx: &mut LayerContext<'_>, said: &Bytes) -> Option<SyncMessage> {
        let Ok(said) = SyncMessage::decode(said) else {
            cx.drop_message("topic_turn", || "dropped a malformed topics message from a member".to_owned());
            return None;
        };
        if said.digests.is_some_and(|theirs| theirs == self.digests()) {
            self.is_same(cx);
            return None;
        }
        let mut answer = said
            .digests
            .map(|theirs| self.overview(theirs, said.has_more && said.batches.is_empty()))
            .unwrap_or_default();
        for definition in &said.definitions {
            // An empty topic has digest 0.
            let id = definition.id();
            let is_used = said.topics.iter().flatten().any(|(topic, digest)| *topic == id && *digest != 0);
            if self.define(cx, definition, is_used) {
                _ = cx.spread(&super::Packet::definition(definition));
            }
        }
        // If the definitions differ, topic digests arrive together with all definitions.
        let has_drafts = self.registry.has_drafts() && said.topics.is_some();
        if has_drafts || !said.definitions.is_empty() {
            answer.definitions = self.registry.later_than(&said.definitions);
        }
        if said.topics.is_some() {
            self.release_drafts(cx);
        }
        for endorsement in &said.endorsements {
            self.take_endorsement(cx, endorsement);
        }
        self.compare_keys(cx, &said, &mut answer);
        let has_advanced = self.accept_fetched(cx, &said);
        if let Some(theirs) = &said.topics {
            self.note_differences(cx.now(), theirs);
            answer.known = self.known_of_others(theirs);
        }
        let mut batches = Vec::new();
        for (id, theirs) in &said.known {
            for known in theirs {
                answer.wanted.extend(self.detect_rollback(cx, *id, &known.sender, known.numbers.end()));
            }
            batches.extend(self.compare_topic(cx, *id, theirs, &mut answer.wanted));
            if let Some(topic) = self.by_id.get(id).filter(|topic| topic.log.has_trimmed(theirs)) {
                answer.known.push((*id, topic.log.known()));
            }
        }
        for wanted in &said.wanted {
            batches.extend(self.wanted(wanted));
        }
        let (mut room, mut publishers) = (TURN_BYTES_MAX, Vec::new());
        for batch in batches {
            let token = self.by_id.get(&batch.id.topic).map_or(Token::None, |topic| topic.settings.token);
            let batch = batch.vouched(token, cx.keyring());
            if !answer.batches.is_empty() && batch.whole.len() > room {
                answer.has_more = true;
                break;
            }
            room = room.saturating_sub(batch.whole.len());
            answer.batches.push(batch.whole.clone());
            publishers.push(batch.id.sender.member.clone());
        }
        publishers.extend(answer.claims.iter().map(|(_, claim)| claim.member.clone()));
        answer.endorsements = self.endorsements_for(cx, &publishers);
        // Start another comparison as long as each comparison brings new messages.
        if said.has_more && has_advanced {
            answer.digests = Some(self.digests());
        }
        (!answer.is_empty()).then_some(answer)
    }

    /// Accepts the batches in an anti-entropy message. Returns whether this member now lacks fewer messages.
    fn accept_fetched(&mut self, cx: &mut LayerContext<'_>, said: &SyncMessage) -> bool {
        let taken = cx.counters().topic_posts_taken;
        // Copy the bytes, since a slice would keep the whole message in memory.
        let batches = said.batches.iter().map(|whole| MessageBatch::read(&Bytes::copy_from_slice(whole)));
        let batches: Vec<_> = batches.filter_map(Result::ok).map(Arc::new).collect();
        let proofs = self.accept_all(cx, &batches, None, &vec![DO_NOT_FORWARD; batches.len()]);
        let caught_up = cx.counters().topic_posts_taken - taken;
        cx.counters().topic_posts_caught_up += caught_up;
        // If the list of endorsements is full, the peer may have more.
        let is_conclusive = cx.requires_identities() && said.endorsements.len() < TURN_ENDORSEMENTS_MAX;
        let unverified = batches.iter().zip(proofs).filter(|(_, proof)| *proof == Signed::Unknown);
        let has_skipped = is_conclusive && self.skip_unendorsed(cx, unverified.map(|(batch, _)| &**batch));
        caught_up > 0 || has_skipped
    }

    /// Merges key claims, and responds with the claims that the peer is missing.
    fn compare_keys(&mut self, cx: &mut LayerContext<'_>, said: &SyncMessage, answer: &mut SyncMessage) {
        // A new member trusts the keys that its peer trusts.
        let own = cx.own_name();
        let is_new = |(is_believed, claim): &(bool, Claim)| {
            let own_key = self.own_key.as_ref().filter(|_| claim.member == own);
            *is_believed && self.members.is_new(&claim.member, own_key)
        };
        let new: Vec<_> = said.claims.iter().map(is_new).collect();
        let mut has_news = false;
        for ((_, claim), is_new) in said.claims.iter().zip(new) {
            let claimed = self.take_claim(cx, claim, is_new);
            has_news |= matches!(claimed, Claimed::Believed | Claimed::Doubted);
        }
        let Some(theirs) = &said.known_claims else { return };
        answer.claims = self.members.others(theirs, TURN_CLAIMS_MAX);
        let ours: BTreeSet<_> = self.members.digests().into_iter().collect();
        let has_more = answer.claims.len() == TURN_CLAIMS_MAX;
        // Do not request rejected claims again.
        if (said.claims.is_empty() || has_news)
            && (has_more || theirs.iter().any(|claim| !ours.contains(claim)))
        {
            answer.known_claims = Some(ours.into_iter().collect());
        }
    }

    /// Records when each topic started to differ from other members.
    fn note_differences(&mut self, now: Time, theirs: &[(u64, u64)]) {
        for (id, digest) in theirs {
            if let Some(topic) = self.by_id.get_mut(id) {
                let differs = topic.log.digest() != *digest;
                topic.differs = differs.then(|| topic.differs.unwrap_or(now));
            }
        }
    }

    /// Returns the known sequence numbers for topics whose digests differ or that the peer does not have.
    fn known_of_others(&self, theirs: &[(u64, u64)]) -> Vec<(u64, Vec<KnownMessages>)> {
        /// Typical encoded size of one publisher's entry.
        const SENDER_BYTES: usize = 48;
        let theirs: BTreeMap<_, _> = theirs.iter().copied().collect();
        let mut room = TURN_BYTES_MAX;
        let mut all = Vec::new();
        for (id, topic) in self.shared() {
            if theirs.get(id) == Some(&topic.log.digest()) || room == 0 {
                continue;
            }
            let known = topic.log.known();
            room = room.saturating_sub(known.len() * SENDER_BYTES);
            all.push((*id, known));
        }
        all
    }

    /// Compares one topic. Returns the batches that the peer is missing, and adds the ranges missing locally to
    /// `wanted`.
    fn compare_topic(
        &mut self,
        cx: &mut LayerContext<'_>,
        id: u64,
        theirs: &[KnownMessages],
        wanted: &mut Vec<MessageRange>,
    ) -> Vec<Arc<MessageBatch>> {
        let now = cx.now();
        let Some(topic) = self.by_id.get_mut(&id).filter(|it| !it.is_archived) else { return Vec::new() };
        let before = topic.log.end();
        let missing = topic.log.compare(theirs, now);
        let has_told = topic.log.end() > before;
        let lacking = topic.log.lacking(theirs);
        let fills_a_gap = missing.iter().any(|(sender, numbers)| topic.log.is_gap(sender, numbers));
        wanted.extend(missing.into_iter().map(|(sender, numbers)| MessageRange {
            topic: id,
            sender: sender.short(),
            numbers,
        }));
        self.persistence.topic_changed(id);
        if has_told {
            self.has_delivered(id);
        }
        if !fills_a_gap {
            self.compared(cx, id);
        }
        lacking
    }
}
