//! The follower's side of a feed: choosing a source, accepting its batches, and reporting progress.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use super::messages::{Follow, Item};
use super::search::Search;
use super::{Feeds, FlowId, IDLE_MAX, Offerer, TICK, log_of};
use crate::api::output::StreamId;
use crate::layer::LayerContext;
use crate::layers::link::Violation;
use crate::layers::topics::Topics;
use crate::layers::topics::batch::MessageBatch;
use crate::layers::topics::endorsements::Endorsement;
use crate::layers::topics::keys::Signed;
use crate::layers::topics::limits::NUMBER_MAX;
use crate::layers::topics::log::{Log, cost};
use crate::layers::topics::messages::DO_NOT_FORWARD;
use crate::layers::topics::settings::Token;
use crate::util::time::Time;

/// How long a member waits for an announced message before it tries another source. This doubles
/// with each move, because no source helps a member whose own line is slow.
const PATIENCE: Duration = Duration::from_millis(500);
/// The patience grows to 16 s, which is longer than the largest delay of a line.
const DOUBLINGS_MAX: u32 = 5;
/// Maximum time that a member waits at a source that sends nothing at all. It outlasts a few of TCP's
/// retransmissions.
const STARVATION_MAX: Duration = Duration::from_secs(2);
/// How long a member waits before it returns to a publisher that has other followers. If only the
/// publisher is ahead, its line is the bottleneck, and another follower would make that worse.
const PUBLISHER_PATIENCE: Duration = Duration::from_secs(10);
/// A member that has kept its source for this long starts over with the shortest patience. It is about
/// twice the longest patience, so a member that keeps moving never does.
const SETTLED_AFTER: Duration = Duration::from_secs(30);
/// Progress of this many bytes is reported without waiting for the next tick, so that the follower's
/// credit does not run out on a fast line.
const REPORT_BYTES: u64 = 128 << 10;
/// An older batch may have been read from a disk, which the checksum of its record does not cover.
const UNHASHED_AGE_MAX_MS: u64 = 10_000;

/// A member that has announced messages.
#[derive(Debug, Clone)]
pub(crate) struct Candidate {
    pub(crate) name: Arc<str>,
    pub(crate) numbers: Range<u64>,
    pub(crate) offerer: Offerer,
}

/// Where a member gets a flow from.
#[derive(Debug, Default)]
pub(super) struct Upstream {
    source: Option<Source>,
    /// The next source, if one is needed.
    pub(super) candidate: Option<Candidate>,
    /// Missing messages, and when they were announced.
    awaited: Option<(Range<u64>, Time)>,
    /// The end of the newest announced message, and when it was first announced.
    pub(super) announced: u64,
    pub(super) announced_at: Time,
    /// The age of the last batch when it arrived, in milliseconds.
    pub(super) delay: Option<u64>,
    moves: u32,
    /// Whether the member left its last source because it was behind, although batches arrived.
    is_late: bool,
    /// The number of consecutive sources whose batches could not be accepted.
    rejections: u32,
    retry_at: Time,
    pub(super) search: Search,
}

#[derive(Debug, Clone, Copy)]
struct Source {
    stream: StreamId,
    ticket: u64,
    since: Time,
    /// A canceled source finishes what it has begun, so that the next one repeats nothing.
    canceled_at: Option<Time>,
    reported: [u64; 2],
    reported_at: Time,
    unreported_bytes: u64,
}

impl Upstream {
    pub(super) fn stream(&self) -> Option<StreamId> {
        Some(self.source?.stream)
    }

    pub(super) fn note_announced(&mut self, end: u64, now: Time) {
        if end > self.announced {
            self.announced = end.min(NUMBER_MAX);
            self.announced_at = now;
        }
    }

    /// Shows the source that this member is running, even if it has made no progress.
    pub(super) fn repeat_report(&mut self) {
        if let Some(source) = &mut self.source {
            source.reported = [0; 2];
        }
    }

    fn patience(&self) -> Duration {
        PATIENCE * (1 << self.moves.min(DOUBLINGS_MAX))
    }

    /// How long an announced message has been missing.
    pub(super) fn waited(&self, now: Time) -> Duration {
        self.awaited
            .as_ref()
            .map_or(Duration::ZERO, |(_, since)| now.since(*since))
    }
}

impl Feeds {
    pub(crate) fn source_of(&self, id: &FlowId) -> Option<&str> {
        let stream = self.flows.get(id)?.upstream.stream()?;
        Some(&self.connections.get(&stream)?.peer)
    }

    /// Whether a source is sending this flow's messages as they are published.
    pub(crate) fn is_caught_up(&self, id: &FlowId) -> bool {
        self.flows
            .get(id)
            .is_some_and(|flow| flow.upstream.source.is_some() && flow.upstream.delay == Some(0))
    }

    /// The time since the source last sent a part of a batch in this topic.
    fn starved_for(&self, id: &FlowId, now: Time) -> Option<Duration> {
        let source = self.flows.get(id)?.upstream.source?;
        let lane = self.connections.get(&source.stream)?.lanes.get(&id.topic);
        Some(now.since(lane.map_or(source.since, |lane| lane.fed_at.max(source.since))))
    }

    /// Whether a source is busy sending, so that fetching the flow elsewhere would repeat batches.
    pub(crate) fn is_being_fed(&self, id: &FlowId, now: Time) -> bool {
        self.starved_for(id, now)
            .is_some_and(|time| time < PATIENCE)
    }

    /// The end of the messages that a busy source is about to send.
    pub(crate) fn expected_until(&self, id: &FlowId, now: Time) -> Option<u64> {
        let flow = self.flows.get(id).filter(|_| self.is_being_fed(id, now))?;
        Some(flow.upstream.announced)
    }

    pub(super) fn is_idle(&self, id: &FlowId, now: Time) -> bool {
        self.flows.get(id).is_none_or(|flow| {
            let upstream = &flow.upstream;
            // One batch can take much longer than that on a slow line.
            let is_receiving = upstream.awaited.is_some()
                && self
                    .starved_for(id, now)
                    .is_some_and(|time| time < 4 * IDLE_MAX);
            now.since(flow.active_at) >= IDLE_MAX && !is_receiving && !upstream.search.is_running()
        })
    }

    /// Whether a candidate has a slow line, and its messages will arrive through another member.
    fn is_left_to_relay(&self, cx: &LayerContext<'_>, id: &FlowId, candidate: &Candidate) -> bool {
        let has_relay = match candidate.offerer {
            Offerer::LonePublisher => false,
            Offerer::Publisher => self.is_live(id),
            _ => self
                .starved_for(id, cx.now())
                .is_some_and(|time| time < IDLE_MAX),
        };
        has_relay && cx.has_slow_line(&candidate.name)
    }

    /// Stops following without waiting for the source.
    pub(super) fn leave_source(&mut self, id: &FlowId) {
        if let Some(source) = self
            .flows
            .get_mut(id)
            .and_then(|flow| flow.upstream.source.take())
        {
            self.send(source.stream, id.topic, &Item::Cancel(id.sender.clone()));
        }
    }

    /// Follows the candidate if there is no source, and cancels a source that is too slow.
    pub(super) fn choose_source(
        &mut self,
        cx: &mut LayerContext<'_>,
        id: &FlowId,
        log: &Log,
    ) -> Option<()> {
        let now = cx.now();
        let starved_for = self.starved_for(id, now).unwrap_or_default();
        let upstream = &mut self.flows.get_mut(id)?.upstream;
        upstream
            .awaited
            .take_if(|(numbers, _)| log.has(&id.sender, numbers));
        if upstream.announced > log.end_of(&id.sender) {
            upstream
                .awaited
                .get_or_insert((upstream.announced - 1..upstream.announced, now));
        }
        let Some(source) = upstream.source else {
            return self.follow_candidate(cx, id, log);
        };
        let connection = self.connections.get(&source.stream)?;
        let patience = upstream.patience();
        if let Some(canceled_at) = source.canceled_at {
            if now.since(canceled_at.max(connection.heard_at())) >= (patience / 4).min(IDLE_MAX) {
                upstream.source = None;
                self.follow_candidate(cx, id, log);
            }
            return None;
        }
        if upstream.awaited.is_none() && now.since(source.since) >= SETTLED_AFTER {
            upstream.moves = 0;
        }

        upstream
            .candidate
            .take_if(|it| log.has(&id.sender, &it.numbers));
        let candidate = upstream.candidate.as_ref()?;
        let waited = upstream.waited(now).min(now.since(source.since));
        // A member that is waiting for its own disk gets no batches either.
        let is_starved =
            waited.min(starved_for) >= (patience / 2).min(STARVATION_MAX) && log.is_readable();
        let should_move = match candidate.offerer {
            _ if candidate.name == connection.peer => {
                is_starved && starved_for >= patience.max(STARVATION_MAX)
            }
            Offerer::LonePublisher => is_starved || waited >= PATIENCE,
            Offerer::Publisher => {
                waited >= PUBLISHER_PATIENCE
                    || is_starved && now.since(connection.heard_at()) >= STARVATION_MAX
            }
            _ => is_starved || waited >= patience,
        };
        if should_move {
            upstream.moves += 1;
            upstream.is_late = !is_starved;
            upstream.source.as_mut()?.canceled_at = Some(now);
            cx.counters().topic_source_changes += 1;
            self.send(source.stream, id.topic, &Item::Cancel(id.sender.clone()));
        }
        Some(())
    }

    fn follow_candidate(
        &mut self,
        cx: &mut LayerContext<'_>,
        id: &FlowId,
        log: &Log,
    ) -> Option<()> {
        let now = cx.now();
        let upstream = &mut self.flows.get_mut(id)?.upstream;
        if now < upstream.retry_at || upstream.search.is_running() {
            return None;
        }
        let candidate = upstream.candidate.take()?;
        upstream.awaited = Some((candidate.numbers, now));
        let known = log.known_of(&id.sender).clone();
        self.ticket += 1;
        let request = Follow {
            ticket: self.ticket,
            last_digest: log.digest_before(&id.sender, known.end()),
            known,
            is_late: upstream.is_late,
        };
        if !self.can_dial(cx, &candidate.name) {
            return None;
        }
        let stream = self.dial(cx, &candidate.name)?;
        self.send(stream, id.topic, &Item::Follow(id.sender.clone(), request));
        self.flows.get_mut(id)?.upstream.source = Some(Source {
            stream,
            ticket: self.ticket,
            since: now,
            canceled_at: None,
            reported: [0; 2],
            reported_at: now,
            unreported_bytes: 0,
        });
        Some(())
    }

    /// Tells the source how far this member and its own followers are.
    pub(super) fn report_progress(
        &mut self,
        cx: &LayerContext<'_>,
        id: &FlowId,
        log: &Log,
    ) -> Option<()> {
        let now = cx.now();
        let flow = self.flows.get(id)?;
        let source = flow.upstream.source?;
        let is_due = flow.pace.is_limiting(now)
            || source.unreported_bytes >= REPORT_BYTES
            || now.since(source.reported_at) >= TICK;
        let own = is_due.then(|| log.readable_until(&id.sender))?;
        let slowest = self
            .slowest(cx, id)
            .map_or(own, |slowest| slowest.number.min(own));
        let source = self
            .flows
            .get_mut(id)?
            .upstream
            .source
            .as_mut()
            .filter(|it| it.reported != [own, slowest])?;
        source.reported = [own, slowest];
        source.reported_at = now;
        if log.is_readable() {
            source.unreported_bytes = 0;
        }
        let stream = source.stream;
        self.send(
            stream,
            id.topic,
            &Item::Progress {
                sender: id.sender.clone(),
                own,
                slowest,
            },
        );
        Some(())
    }
}

impl Topics {
    /// Considers a member as the source of a flow. Returns `None` if it cannot be one.
    pub(in crate::layers::topics) fn consider_source(
        &mut self,
        cx: &mut LayerContext<'_>,
        id: &FlowId,
        candidate: Candidate,
    ) -> Option<()> {
        let now = cx.now();
        let log =
            log_of(&self.by_id, id.topic).filter(|_| self.feeds.can_dial(cx, &candidate.name))?;
        let is_source = self.feeds.source_of(id) == Some(&candidate.name);
        if !is_source && self.feeds.is_left_to_relay(cx, id, &candidate) {
            return Some(());
        }
        let upstream = &mut self.feeds.activate(id, now)?.upstream;
        let numbers = &candidate.numbers;
        upstream.note_announced(numbers.end, now);
        upstream
            .awaited
            .take_if(|(awaited, _)| log.has(&id.sender, awaited));
        match &mut upstream.awaited {
            Some((awaited, _)) if awaited.end <= numbers.end => {}
            // The source may have skipped these messages, or never have had them.
            Some((awaited, _)) if numbers.end <= log.end_of(&id.sender) => {
                awaited.clone_from(numbers);
            }
            Some(_) => {}
            None => upstream.awaited = Some((numbers.clone(), now)),
        }
        let is_better = if upstream.search.is_running() {
            upstream.search.found(numbers.start)
        } else {
            upstream.candidate.is_none() || !is_source && candidate.offerer != Offerer::Publisher
        };
        if is_better {
            upstream.candidate = Some(candidate);
        }
        self.feeds.choose_source(cx, id, log);
        Some(())
    }

    pub(super) fn source_ended(&mut self, cx: &mut LayerContext<'_>, id: &FlowId) -> Option<()> {
        let upstream = &mut self.feeds.flows.get_mut(id)?.upstream;
        upstream.source = None;
        // If the announcements have ended, only a comparison finds another source.
        if upstream.awaited.is_some() {
            self.restart_comparisons(cx);
        }
        self.feeds
            .choose_source(cx, id, log_of(&self.by_id, id.topic)?)
    }

    pub(super) fn receive_from_source(
        &mut self,
        cx: &mut LayerContext<'_>,
        stream: StreamId,
        topic: u64,
        items: Vec<Item>,
    ) -> Result<(), Violation> {
        let mut batches = Vec::new();
        let mut endorsements = None;
        for item in items {
            match item {
                Item::Batch { whole, age } => {
                    let batch = MessageBatch::received(&whole, age)
                        .ok()
                        .filter(|batch| batch.id.topic == topic);
                    batches.push(batch.ok_or(Violation("a batch is malformed"))?);
                }
                Item::Endorsements(all) => endorsements = Some(all),
                Item::Trimmed(sender, numbers) => {
                    self.skip_missing(cx, &FlowId { topic, sender }, &numbers);
                }
                Item::Paced { sender, rate } => {
                    self.feeds
                        .announce_pace(cx.now(), &FlowId { topic, sender }, rate);
                }
                Item::Ended {
                    sender,
                    ticket,
                    evicted_until,
                } => {
                    let id = FlowId { topic, sender };
                    let source = self
                        .feeds
                        .flows
                        .get(&id)
                        .and_then(|flow| flow.upstream.source);
                    if source
                        .is_some_and(|source| source.stream == stream && source.ticket == ticket)
                    {
                        self.begin_search(cx, &id, evicted_until);
                        self.source_ended(cx, &id);
                    }
                }
                _ => {}
            }
        }
        if let Some(lane) = self
            .feeds
            .lane(stream, topic)
            .filter(|_| !batches.is_empty())
        {
            lane.fed_at = cx.now();
            self.accept_fed(cx, &batches, endorsements.as_deref());
        }
        Ok(())
    }

    fn accept_fed(
        &mut self,
        cx: &mut LayerContext<'_>,
        batches: &[Arc<MessageBatch>],
        endorsements: Option<&[Endorsement]>,
    ) {
        let is_intact = |batch: &Arc<MessageBatch>| {
            batch.age <= UNHASHED_AGE_MAX_MS && self.token_of(&batch.id) == Some(Token::Hash)
        };
        if batches.iter().all(is_intact) {
            // The record's checksum has shown all that a hash would, at a fraction of the cost.
            for batch in batches {
                self.accept(cx, batch, None, DO_NOT_FORWARD, Signed::Yes);
            }
        } else {
            for endorsement in endorsements.unwrap_or_default() {
                self.merge_endorsement(cx, endorsement);
            }
            self.accept_fetched(cx, batches, endorsements);
        }
        for batch in batches {
            self.note_fed(cx, batch);
        }
    }

    fn note_fed(&mut self, cx: &mut LayerContext<'_>, batch: &MessageBatch) -> Option<()> {
        let id = batch.id.flow();
        let is_accepted = self.has_batch(&batch.id, &batch.numbers());
        let upstream = &mut self.feeds.activate(&id, cx.now())?.upstream;
        upstream.source.as_mut()?.unreported_bytes += cost(batch);
        if is_accepted {
            upstream.delay = Some(batch.age);
            upstream.rejections = 0;
        } else {
            // Its key or its causes are missing. The source would not send the batch again.
            upstream.retry_at = cx.now() + TICK * (1 << upstream.rejections.min(DOUBLINGS_MAX));
            upstream.rejections += 1;
            self.feeds.leave_source(&id);
            self.schedule.extend(cx);
        }
        Some(())
    }
}
