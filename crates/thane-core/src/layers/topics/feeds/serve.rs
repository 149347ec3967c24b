//! The source's side of a feed.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use thane_wire::wire;

use super::messages::{Follow, Item};
use super::{Feeds, FlowId, log_of};
use crate::api::output::StreamId;
use crate::layer::LayerContext;
use crate::layers::topics::batch::MessageBatch;
use crate::layers::topics::log::{Next, cost};
use crate::layers::topics::settings::Token;
use crate::layers::topics::{Topics, anti_entropy};
use crate::util::interval_set::IntervalSet;
use crate::util::time::Time;

/// Maximum number of members that follow one flow at one source. Three levels of such a tree reach over
/// 4,000 members.
pub(super) const FOLLOWERS_MAX: usize = 16;
/// A follower's credit: how much it may have received without delivering and persisting it. This covers
/// a commit of 30 ms at a gigabit per second.
const CREDIT_BYTES: u64 = 4 << 20;
const CREDIT_BATCHES: usize = 2048;
/// Fewer unconfirmed bytes than this may only be waiting for the follower's next report.
const BACKLOG_BYTES_MIN: u64 = 4096;
/// A slow source replaces a follower that has been silent for this long. That allows for a follower's
/// ping every 3 s, behind a queue of 3 s.
pub(super) const RELAY_SILENCE_MAX: Duration = Duration::from_secs(7);

#[derive(Debug)]
pub(super) struct Follower {
    ticket: u64,
    /// The messages that it had, or that were sent to it.
    sent: IntervalSet,
    /// The end and the cost of each batch that it has not confirmed.
    unconfirmed: VecDeque<(u64, u64)>,
    unconfirmed_bytes: u64,
    /// See [`Item::Progress`].
    pub(super) own: u64,
    pub(super) slowest: u64,
    /// Whether it began far behind, and has not caught up since.
    pub(super) is_late: bool,
    is_behind: bool,
    has_endorsements: bool,
}

/// The space in a record.
#[derive(Debug, Clone, Copy)]
pub(super) struct Room {
    /// Maximum size of a record with several batches, and of one with a single batch.
    several: usize,
    single: usize,
}

impl Room {
    pub(super) const SMALL: Self = Self {
        several: 4096,
        single: 4096,
    };

    pub(super) fn of(bytes: usize) -> Self {
        Self {
            several: bytes,
            single: usize::MAX,
        }
    }
}

impl Follower {
    fn has_credit(&self) -> bool {
        self.unconfirmed_bytes < CREDIT_BYTES && self.unconfirmed.len() < CREDIT_BATCHES
    }

    pub(super) fn has_backlog(&self) -> bool {
        self.unconfirmed_bytes >= BACKLOG_BYTES_MIN
    }

    fn spend_credit(&mut self, batch: &MessageBatch) {
        self.sent.add(batch.numbers());
        self.unconfirmed
            .push_back((batch.numbers().end, cost(batch)));
        self.unconfirmed_bytes += cost(batch);
    }

    /// Returns whether the follower has advanced.
    fn confirm(&mut self, own: u64) -> bool {
        while let Some(&(end, bytes)) = self.unconfirmed.front()
            && end <= own
        {
            self.unconfirmed.pop_front();
            self.unconfirmed_bytes -= bytes;
        }
        mem::replace(&mut self.own, own) < own
    }
}

impl Feeds {
    /// Lets the followers get the messages before `end`.
    pub(super) fn wake_followers(&mut self, id: &FlowId, end: u64, now: Time) {
        for (stream, follower) in self
            .flows
            .get_mut(id)
            .into_iter()
            .flat_map(|flow| &mut flow.followers)
        {
            if let Some(connection) = self.connections.get_mut(stream) {
                let lane = connection.lanes.entry(id.topic).or_default();
                let was_behind = mem::replace(&mut follower.is_behind, follower.own < end);
                lane.meter
                    .count_flows_behind(now, i32::from(follower.is_behind) - i32::from(was_behind));
                lane.ready.insert(id.sender.clone());
                connection.ready.insert(id.topic);
                self.unsent.insert(*stream);
            }
        }
    }

    /// Returns the follower's ticket.
    pub(super) fn remove_follower(
        &mut self,
        cx: &LayerContext<'_>,
        id: &FlowId,
        stream: StreamId,
    ) -> Option<u64> {
        let was_awaited = self
            .awaited_followers(cx, id)
            .iter()
            .any(|it| it.stream == stream);
        let flow = self.flows.get_mut(id)?;
        let follower = flow.followers.remove(&stream)?;
        if was_awaited {
            flow.pace.expect_followers(follower.slowest, cx.now());
        }
        self.lane(stream, id.topic)?
            .meter
            .count_flows_behind(cx.now(), -i32::from(follower.is_behind));
        Some(follower.ticket)
    }

    /// Sends all followers but one elsewhere if this member's line is slow. The line then carries each
    /// batch once, and the remaining follower relays it.
    pub(super) fn keep_one_follower_if_slow(&mut self, cx: &mut LayerContext<'_>, id: &FlowId) {
        let Some(flow) = self.flows.get(id) else {
            return;
        };
        if flow.followers.len() < 2 {
            return;
        }
        if !cx.is_spared() {
            if self.are_all_held_up(id, cx.now()) {
                cx.suspect_own_line();
            }
            return;
        }
        let fitness = |stream: &StreamId| {
            let connection = self.connections.get(stream)?;
            let is_responsive = cx.now().since(connection.heard_at()) < RELAY_SILENCE_MAX;
            let is_fast = !cx.has_slow_line(&connection.peer);
            // A newcomer is no further than the relay that it has followed, so it does not displace it.
            let seniority = Reverse(*stream);
            Some((
                is_responsive,
                is_fast,
                flow.followers[stream].own,
                seniority,
            ))
        };
        let mut followers: Vec<_> = flow.followers.keys().copied().collect();
        followers.sort_by_key(fitness);
        followers.pop();
        for stream in followers {
            self.end_feed(cx, id.clone(), stream, 0);
        }
    }

    fn end_feed(
        &mut self,
        cx: &LayerContext<'_>,
        id: FlowId,
        stream: StreamId,
        evicted_until: u64,
    ) {
        if let Some(ticket) = self.remove_follower(cx, &id, stream) {
            self.send(
                stream,
                id.topic,
                &Item::Ended {
                    sender: id.sender,
                    ticket,
                    evicted_until,
                },
            );
        }
    }
}

impl Topics {
    pub(super) fn receive_from_follower(
        &mut self,
        cx: &mut LayerContext<'_>,
        stream: StreamId,
        peer: &str,
        topic: u64,
        items: Vec<Item>,
    ) {
        for item in items {
            match item {
                Item::Follow(sender, request) => {
                    let ticket = request.ticket;
                    let id = FlowId { topic, sender };
                    if self.add_follower(cx, &id, stream, peer, request).is_none() {
                        self.feeds.send(
                            stream,
                            topic,
                            &Item::Ended {
                                sender: id.sender,
                                ticket,
                                evicted_until: 0,
                            },
                        );
                    }
                }
                Item::Progress {
                    sender,
                    own,
                    slowest,
                } => {
                    self.confirm_progress(cx, FlowId { topic, sender }, stream, own, slowest);
                }
                Item::Cancel(sender) => {
                    self.feeds.end_feed(cx, FlowId { topic, sender }, stream, 0);
                }
                _ => {}
            }
        }
    }

    /// Returns `None` if the request is refused.
    fn add_follower(
        &mut self,
        cx: &mut LayerContext<'_>,
        id: &FlowId,
        stream: StreamId,
        peer: &str,
        request: Follow,
    ) -> Option<()> {
        if let Some(wanted) = self.detect_fork(cx, id, request.known.end(), &request.last_digest) {
            anti_entropy::fetch(cx, peer, wanted);
            return None;
        }
        // Two members that follow each other would both starve.
        if self.feeds.source_of(id) == Some(peer) {
            self.feeds.leave_source(id);
        }
        self.feeds.remove_follower(cx, id, stream);

        let log = log_of(&self.by_id, id.topic)?;
        let first = request.known.first_missing();
        let backlog = log.backlog(&id.sender, first, cx.now());
        let flow = self
            .feeds
            .activate(id, cx.now())
            .filter(|flow| flow.followers.len() < FOLLOWERS_MAX)?;
        let follower = Follower {
            ticket: request.ticket,
            sent: request.known,
            unconfirmed: VecDeque::new(),
            unconfirmed_bytes: 0,
            own: first,
            slowest: first,
            is_late: request.is_late || backlog.bytes > log.keep().bytes,
            is_behind: false,
            has_endorsements: false,
        };
        flow.followers.insert(stream, follower);
        self.feeds.keep_one_follower_if_slow(cx, id);
        Some(())
    }

    fn confirm_progress(
        &mut self,
        cx: &LayerContext<'_>,
        id: FlowId,
        stream: StreamId,
        own: u64,
        slowest: u64,
    ) -> Option<()> {
        let log = &mut self.by_id.get_mut(&id.topic)?.log;
        let follower = self.feeds.flows.get_mut(&id)?.followers.get_mut(&stream)?;
        let has_advanced = follower.confirm(own);
        follower.slowest = slowest;
        follower.is_late &= own < log.end_of(&id.sender);
        // A follower also moves past messages that it has declared lost.
        log.confirm_until(&id.sender, own.min(follower.sent.first_missing()));
        if has_advanced {
            self.feeds.lane(stream, id.topic)?.meter.moved_at = cx.now();
        }
        self.feeds.changed.insert(id);
        Some(())
    }

    /// Appends the next batches of a topic to a record. They are in the order of the local log, so
    /// that causes precede their effects.
    pub(super) fn add_batches(
        &mut self,
        cx: &mut LayerContext<'_>,
        stream: StreamId,
        topic: u64,
        room: Room,
        record: &mut Vec<u8>,
    ) -> Option<()> {
        let now = cx.now();
        let lane = self
            .feeds
            .connections
            .get_mut(&stream)?
            .lanes
            .get_mut(&topic)?;
        let ready = mem::take(&mut lane.ready);
        let log = log_of(&self.by_id, topic)?;
        let token = self.by_id.get(&topic)?.settings.token;
        // Each flow is ordered by a lower bound on the index of its next batch.
        let mut queue: BinaryHeap<_> = ready
            .into_iter()
            .map(|sender| Reverse((0, FlowId { topic, sender })))
            .collect();
        let mut publishers = Vec::new();
        let mut needs_endorsements = false;
        let mut evicted = Vec::new();

        while let Some(Reverse((bound, id))) = queue.pop() {
            let follower = self
                .feeds
                .flows
                .get_mut(&id)
                .and_then(|flow| flow.followers.get_mut(&stream));
            let Some(follower) = follower.filter(|follower| follower.has_credit()) else {
                continue;
            };
            match log.next_for(&id.sender, &follower.sent, now) {
                None => {}
                Some(Next::Evicted { until }) => evicted.push((id, until)),
                Some(Next::Trimmed(numbers)) => {
                    follower.sent.add(numbers.clone());
                    wire::write_part(
                        &Item::Trimmed(id.sender.clone(), IntervalSet::from_iter([numbers])),
                        record,
                    );
                    queue.push(Reverse((bound, id)));
                }
                Some(Next::Batch { index, .. }) if index > bound && !queue.is_empty() => {
                    queue.push(Reverse((index, id)));
                }
                Some(Next::Batch { batch, age, .. }) => {
                    let limit = if publishers.is_empty() {
                        room.single
                    } else {
                        room.several
                    };
                    if record.len() + batch.whole.len() > limit {
                        queue.push(Reverse((bound, id)));
                        break;
                    }
                    let batch = Arc::clone(batch).with_current_token(token, cx.keyring());
                    // The checksum follows, and must not make the vector grow.
                    record.reserve(batch.whole.len() + wire::SHORT_MESSAGE_BYTES);
                    wire::write_part(
                        &Item::Batch {
                            whole: batch.whole.clone(),
                            age,
                        },
                        record,
                    );
                    follower.spend_credit(&batch);
                    needs_endorsements |=
                        !mem::replace(&mut follower.has_endorsements, true) || age > 0;
                    publishers.push(Arc::clone(&id.sender.member));
                    queue.push(Reverse((bound, id)));
                }
            }
        }
        lane.ready
            .extend(queue.into_iter().map(|Reverse((_, id))| id.sender));

        cx.counters().topic_posts_sent += publishers.len() as u64;
        if needs_endorsements && token == Token::Ed25519 {
            wire::write_part(
                &Item::Endorsements(self.endorsements_for(cx, &publishers)),
                record,
            );
        }
        for (id, until) in evicted {
            self.feeds.end_feed(cx, id, stream, until);
        }
        Some(())
    }
}
