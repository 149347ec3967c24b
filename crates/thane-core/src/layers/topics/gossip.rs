//! The gossip of batches: accepting them, forwarding them in rounds, and handling offers and
//! requests.

use std::ops::Range;
use std::sync::Arc;

use thane_wire::{DecodeError, wire};

use super::batch::{BatchId, MessageBatch, ShortId, proofs};
use super::feeds::{Candidate, FlowId, Head, Offerer};
use super::keys::Signed;
use super::limits::{OURS_BYTES_MAX, OURS_MAX, UNRESOLVED_MAX, UNRESOLVED_TIME};
use super::log::Insertion;
use super::messages::{DO_NOT_FORWARD, MessageRange, Packet, Part};
use super::settings::Token;
use super::undelivered::Rejection;
use super::{PACKET_OVERHEAD, Topics, anti_entropy, send_parts};
use crate::api::measure::Measure;
use crate::api::notice::Level;
use crate::layer::LayerContext;
use crate::layers::replication::{Encoded, PeerState, REQUEST_TIMEOUT, ROUND_PACKETS_MAX, Rumor};
use crate::layers::stop::Turn;
use crate::util::encoded;
use crate::util::time::Time;

/// A small batch that was requested but has not arrived is requested from another member after this
/// fraction (1/n) of the gossip interval. The wait is short, so that other members are still
/// offering the batch.
const SHORT_TIMEOUT_DIVISOR: u32 = 4;
/// A topic with this many batches in the gossip queue can add another, even if the queue is full.
const QUIET_BATCHES_MAX: usize = 3;

/// A batch in the gossip queue.
#[derive(Debug)]
pub(super) struct Rumored {
    batch: Arc<MessageBatch>,
}

impl Topics {
    // ---- batches ----

    /// Verifies a batch against its topic's token. The result is unknown if the topic or the
    /// publisher's key has not arrived.
    pub(super) fn proof(&self, cx: &LayerContext<'_>, batch: &MessageBatch) -> Signed {
        match self.token_of(&batch.id) {
            Some(Token::Ed25519) if cx.requires_identities() => {
                self.is_signed_by_endorsed(cx, &batch.id.sender.member, |key| {
                    batch.is_signed_by(key)
                })
            }
            Some(token) => batch.is_proven(token, cx.keyring(), &self.members),
            None => Signed::Unknown,
        }
    }

    /// Whether a batch is in its topic's log, or is held as an early batch.
    pub(super) fn has_batch(&self, id: &BatchId, numbers: &Range<u64>) -> bool {
        self.has_early(id)
            || self
                .by_id
                .get(&id.topic)
                .is_some_and(|topic| topic.log.has(&id.sender, numbers))
    }

    /// Accepts batches, each with its hop count. Returns the result of verifying each, which is
    /// unknown for duplicates.
    pub(super) fn accept_all(
        &mut self,
        cx: &mut LayerContext<'_>,
        batches: &[Arc<MessageBatch>],
        by: Option<&str>,
        hops: &[u32],
    ) -> Vec<Signed> {
        // Duplicates are not verified again.
        let proofs = proofs(batches, |batch| {
            if self.has_batch(&batch.id, &batch.numbers()) {
                Signed::Unknown
            } else {
                self.proof(cx, batch)
            }
        });
        for ((batch, hops), proof) in batches.iter().zip(hops).zip(&proofs) {
            self.accept(cx, batch, by, *hops, *proof);
        }
        proofs
    }

    /// Accepts one batch: checks it, inserts it into the log, and forwards it.
    pub(super) fn accept(
        &mut self,
        cx: &mut LayerContext<'_>,
        batch: &Arc<MessageBatch>,
        by: Option<&str>,
        hops: u32,
        proof: Signed,
    ) {
        let now = cx.now();
        let id = &batch.id;
        let announced = self.rumors.arrived(id);
        let topic = self.by_id.get_mut(&id.topic);
        if topic
            .as_ref()
            .is_some_and(|topic| topic.log.has(&id.sender, &batch.numbers()))
        {
            cx.counters().topic_posts_again += 1;
            self.rumors.duplicate_received(id, by);
            self.compare_duplicate(cx, batch, by);
            return;
        }
        if self.has_early(id) || proof == Signed::Yes && self.optimistic_topic(id).is_some() {
            return self.accept_early(cx, batch, by, announced.unwrap_or(hops));
        }
        let topic = self.by_id.get_mut(&id.topic).filter(|it| !it.is_archived);
        let is_known = topic.is_some();
        let Some(topic) = topic.filter(|_| proof != Signed::Unknown) else {
            if let Some(by) = by {
                self.hold_unresolved(now, batch, by, hops);
            }
            if is_known {
                self.report_rejection(cx, batch, Rejection::UnknownKey);
            }
            if is_known && cx.requires_identities() {
                cx.counters().topic_posts_doubted += 1;
                // If a gossiped batch is genuine, anti-entropy fetches it again along with its
                // endorsement.
                if by.is_some() {
                    self.restart_comparisons(cx);
                }
            }
            return;
        };
        if proof == Signed::Doubted {
            cx.counters().topic_posts_doubted += 1;
            self.send_key_verdict(cx, &id.sender.member);
            return self.report_rejection(cx, batch, Rejection::UntrustedKey);
        }
        // Only this member's own batches have made no hop, and the application expects them to be
        // accepted.
        if hops > 0 && !topic.log.has_room_for(&id.sender) {
            return self.report_rejection(cx, batch, Rejection::TooManyPublishers);
        }
        if proof == Signed::No {
            let name = Arc::clone(&topic.name);
            let token = topic.settings.token;
            cx.counters().topic_posts_refused += 1;
            cx.notice(Level::Warn, "topic_token", || {
                let member = &id.sender.member;
                let by = by.unwrap_or("somebody");
                format!(
                    "dropped a message to topic {name:?} from {member}, forwarded by {by}: its \
                         token ({token}) does not match"
                )
            });
            return;
        }
        if let Some(wanted) = self.detect_rollback(cx, id.topic, &id.sender, batch.numbers().end)
            && let Some(by) = by
        {
            send_parts(cx, by, &[Part::Ask(wanted)]);
        }
        let Some(topic) = self.by_id.get_mut(&id.topic) else {
            return;
        };
        topic.last_arrival = now;
        self.persistence.topic_changed(id.topic);
        let is_new = batch.age == 0 && self.feeds.source_of(&id.flow()).is_some();
        topic
            .log
            .is_loading_history(by.is_none() && hops == DO_NOT_FORWARD && !is_new);
        self.budget.add(batch);
        let taken = topic.log.insert(batch, now);
        let expires_in = topic.log.expires_in(now);
        let unblocked = topic.log.take_waited();
        if !unblocked.is_empty() {
            self.feeds.topic_changed(id.topic);
        }
        for waited in unblocked {
            cx.measure(Measure::TopicWait, waited.as_secs_f64());
        }
        self.schedule_trim(cx, expires_in);
        match taken {
            Insertion::Duplicate => {
                cx.counters().topic_posts_again += 1;
                self.rumors.duplicate_received(id, by);
                return;
            }
            Insertion::TooEarly => return self.restart_comparisons(cx),
            Insertion::Delivered => self.notify_subscribers(id.topic),
            Insertion::Blocked(missing) => {
                if let Some(by) = by.filter(|_| !self.feeds.is_being_fed(&id.flow(), now)) {
                    self.request_missing(cx, id, missing, by);
                }
            }
        }
        cx.counters().topic_posts_taken += 1;
        let messages = batch.payloads.len() as u64;
        if id.sender.life == self.life && *id.sender.member == *cx.config().name {
            self.custody.count_own(messages);
        } else {
            self.custody.count_taken(messages);
        }
        self.spread(cx, batch, by, announced.unwrap_or(hops));
        self.restart_comparisons(cx);
    }

    /// Briefly holds a batch whose topic or publisher key may still be in flight.
    pub(super) fn hold_unresolved(
        &mut self,
        now: Time,
        batch: &Arc<MessageBatch>,
        by: &str,
        hops: u32,
    ) {
        self.unresolved
            .push_back((now, Arc::clone(batch), by.to_owned(), hops));
        if self.unresolved.len() > UNRESOLVED_MAX {
            self.unresolved.pop_front();
        }
    }

    /// Notifies subscribers of new messages, either immediately or once they are on disk.
    pub(super) fn notify_subscribers(&mut self, id: u64) {
        self.persistence.topic_changed(id);
        if !self.persistence.is_awaited() {
            self.to_notify.insert(id);
        }
    }

    /// Fetches a missing dependency from the member that sent the batch. If this request or its
    /// response is lost too, anti-entropy repairs it.
    fn request_missing(
        &mut self,
        cx: &mut LayerContext<'_>,
        id: &BatchId,
        missing: ShortId,
        by: &str,
    ) {
        let last = missing.number;
        let known = match self.by_id.get(&id.topic) {
            Some(topic) if missing.sender == id.sender.short() => {
                topic.log.delivered_until(&id.sender)
            }
            _ => last,
        };
        let numbers = known.min(last)..last + 1;
        send_parts(
            cx,
            by,
            &[Part::Ask(MessageRange {
                topic: id.topic,
                sender: missing.sender,
                numbers,
            })],
        );
    }

    pub(super) fn bundle(
        &mut self,
        cx: &mut LayerContext<'_>,
        by: &str,
        parts: Vec<Part>,
    ) -> Result<(), DecodeError> {
        let mut batches = Vec::new();
        let mut all_hops = Vec::new();
        let mut heads = Vec::new();
        let mut state = PeerState::Current;
        for part in parts {
            match part {
                Part::Batch { hops, whole, age } => {
                    batches.push(MessageBatch::received(&whole, age)?);
                    all_hops.push(next_hop(hops));
                }
                Part::Offer {
                    hops,
                    id,
                    count,
                    size,
                } => {
                    self.handle_offer(cx, by, hops, id, count, size as usize);
                }
                Part::Release { hops, header } => {
                    let id = header.id.clone();
                    let count = header.count();
                    let size = header.size;
                    match self.complete(header) {
                        Some(batch) => {
                            batches.push(Arc::new(batch));
                            all_hops.push(next_hop(hops));
                        }
                        None => self.handle_offer(cx, by, hops, id, count, size as usize),
                    }
                }
                Part::Ask(wanted) => self.handle_request(cx, by, &wanted),
                Part::Compare(theirs) => self.handle_compare(cx, by, theirs),
                Part::Head(head) => _ = self.receive_head(cx, by, head),
                Part::Seek(flow) => {
                    let topic = self.by_id.get(&flow.topic);
                    heads.extend(topic.map(|topic| Part::Head(Head::of(flow, &topic.log))));
                }
                Part::Behind { wait } => {
                    state = PeerState::Behind;
                    self.judge.note_wait(by, wait);
                }
                Part::Same => {
                    self.discovery.digests_matched(by);
                    self.digests_confirmed(by);
                    self.digests_matched(cx);
                    self.caught_up_with(cx, by, state);
                }
                Part::Key { verdict, key } => self.receive_key_verdict(cx, by, verdict, &key),
            }
        }
        self.accept_all(cx, &batches, Some(by), &all_hops);
        send_parts(cx, by, &heads);
        Ok(())
    }

    /// Fetches a batch that a member offers, unless this node already has it or has requested it.
    fn handle_offer(
        &mut self,
        cx: &mut LayerContext<'_>,
        by: &str,
        hops: u32,
        id: BatchId,
        count: u32,
        size: usize,
    ) {
        let numbers = id.first..id.first.saturating_add(count.max(1).into());
        if self.token_of(&id).is_none() {
            return;
        }
        if self.has_batch(&id, &numbers) {
            self.rumors.duplicate_received(&id, Some(by));
            return;
        }
        let is_short = size + PACKET_OVERHEAD <= cx.room();
        if self.is_left_to_feed(cx, by, &id.flow(), &numbers, size)
            || self.fetches.values().any(|it| *it == id)
        {
            return;
        }
        let timeout = if is_short {
            cx.config().gossip_interval / SHORT_TIMEOUT_DIVISOR
        } else {
            REQUEST_TIMEOUT
        };
        let wanted = MessageRange::new(id.topic, &id.sender, numbers);
        if !self
            .rumors
            .request(id.clone(), next_hop(hops), cx.now(), timeout)
        {
            return;
        }
        if is_short {
            send_parts(cx, by, &[Part::Ask(wanted)]);
        } else if cx.slow_streams().next().is_some() || cx.is_path_occupied(by) {
            // More transfers would only share the line.
            self.schedule.extend(cx);
        } else if let Some(stream) = anti_entropy::fetch(cx, by, wanted) {
            self.fetches.insert(stream, id);
        }
    }

    /// Returns whether a feed will bring an offered batch, and starts one for a large batch.
    fn is_left_to_feed(
        &mut self,
        cx: &mut LayerContext<'_>,
        by: &str,
        flow: &FlowId,
        numbers: &Range<u64>,
        size: usize,
    ) -> bool {
        let is_large = size + PACKET_OVERHEAD > cx.room();
        if !is_large && !self.feeds.replace_rumors(flow) {
            return false;
        }
        let offerer = if *flow.sender.member == *by {
            Offerer::Publisher
        } else {
            Offerer::Holder
        };
        let candidate = Candidate {
            name: by.into(),
            numbers: numbers.clone(),
            offerer,
        };
        if cx.cx.table.find(by).is_some() && self.consider_source(cx, flow, candidate).is_some() {
            return true;
        }
        self.cancel_search(flow, numbers.start);
        self.feeds.is_being_fed(flow, cx.now())
    }

    /// Sends the batches that a member has requested. A batch that does not fit in a packet is
    /// offered instead.
    fn handle_request(&mut self, cx: &mut LayerContext<'_>, by: &str, wanted: &MessageRange) {
        let room = cx.room();
        for batch in self.wanted(wanted).into_iter().take(ROUND_PACKETS_MAX) {
            let token = self.token_of(&batch.id).unwrap_or(Token::None);
            let batch = batch.with_current_token(token, cx.keyring());
            let hops = self
                .rumors
                .get(&batch.id)
                .map_or(DO_NOT_FORWARD, |(_, hops)| hops);
            let age = self.age_of(cx, &batch).unwrap_or_default();
            let part = part_of(&batch, hops, age, room);
            cx.counters().topic_posts_sent += u64::from(matches!(part, Part::Batch { .. }));
            send_parts(cx, by, &[part]);
            if cx.is_send_window_full() {
                break;
            }
        }
    }

    /// Retries batches whose topic or key was unknown.
    pub(super) fn retry_unresolved(&mut self, cx: &mut LayerContext<'_>) {
        let now = cx.now();
        for (since, batch, by, hops) in std::mem::take(&mut self.unresolved) {
            if self.proof(cx, &batch) != Signed::Unknown {
                self.accept_all(cx, &[batch], Some(&by), &[hops]);
            } else if now.since(since) < UNRESOLVED_TIME {
                self.unresolved.push_back((since, batch, by, hops));
            }
        }
    }

    // ---- rounds ----

    /// Returns whether a flow has to wait, because it helps to fill the gossip queue with this
    /// member's own batches.
    pub(super) fn is_congested(&self, flow: &FlowId) -> bool {
        let (batches, bytes) = self.rumors.ours();
        if batches < OURS_MAX && bytes < OURS_BYTES_MAX || self.feeds.replace_rumors(flow) {
            return false;
        }
        let first = BatchId {
            topic: flow.topic,
            sender: flow.sender.clone(),
            first: 0,
        };
        self.rumors
            .ids_from(first)
            .nth(QUIET_BATCHES_MAX)
            .is_some_and(|id| id.flow() == *flow)
    }

    /// Runs a gossip round, which sends new batches to a few members.
    pub(super) fn round(&mut self, cx: &mut LayerContext<'_>) {
        let room = cx.room();
        // Voters already have the batches that the authority has sequenced.
        let voters = self.card().map_or_default(|card| card.voters);
        let header = Packet::bundle(&cx.own_name());
        let copies = self.rumors.fair_round(
            cx,
            header,
            |id| id.topic,
            |Rumor { body, .. }, turn, hops| {
                let batch = &body.batch;
                let part = header_part(batch, hops, room).unwrap_or_else(|| match turn {
                    Turn::Offer(_) => offer(batch, hops),
                    _ => part_of(batch, hops, batch.age, room),
                });
                let bytes = encoded(|out| wire::write_part(&part, out));
                let known_by = if batch.id.sender.group().is_some() {
                    &voters[..]
                } else {
                    &[]
                };
                Encoded {
                    bytes,
                    is_whole: matches!(part, Part::Batch { .. }),
                    known_by,
                }
            },
        );
        cx.counters().topic_posts_sent += copies;
    }
}

pub(super) fn rumor(batch: &Arc<MessageBatch>) -> Rumor<BatchId, Rumored> {
    Rumor {
        id: batch.id.clone(),
        body: Rumored {
            batch: Arc::clone(batch),
        },
        size: batch.whole.len(),
    }
}

fn next_hop(hops: u32) -> u32 {
    hops.saturating_add(1).min(DO_NOT_FORWARD)
}

/// Returns a batch as a packet part, or an offer if it does not fit.
fn part_of(batch: &MessageBatch, hops: u32, age: u64, room: usize) -> Part {
    if batch.whole.len() + PACKET_OVERHEAD <= room {
        Part::Batch {
            hops,
            whole: batch.whole.clone(),
            age,
        }
    } else {
        offer(batch, hops)
    }
}

/// Returns just the header of a batch whose messages were already sent ahead of their ordering, if
/// it fits in a packet.
fn header_part(batch: &MessageBatch, hops: u32, room: usize) -> Option<Part> {
    let header = Part::Release {
        hops,
        header: batch.header()?,
    };
    let bytes = encoded(|out| wire::write_part(&header, out));
    (bytes.len() + PACKET_OVERHEAD <= room).then_some(header)
}

fn offer(batch: &MessageBatch, hops: u32) -> Part {
    Part::Offer {
        hops,
        id: batch.id.clone(),
        count: batch.payloads.len() as u32,
        size: batch.whole.len() as u32,
    }
}
