//! The connection from a follower to a source, which carries all feeds between the two.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use thane_wire::stream::is_topic_feed;
use thane_wire::wire;

use super::messages::{Envelope, Item, finish_record, read_record};
use super::pace::Meter;
use super::serve::Room;
use super::{Feeds, FlowId};
use crate::api::output::StreamId;
use crate::layer::{LayerContext, Talk};
use crate::layers::link::{Frame, Frames, Link, Sent, Violation};
use crate::layers::topics::Topics;
use crate::layers::topics::batch::Sender;
use crate::layers::topics::limits::TOPICS_MAX;
use crate::util::time::Time;

/// Maximum number of connections in each direction, which leaves streams for comparisons.
const CONNECTIONS_MAX: usize = 96;
/// While unfinished records have this many bytes, a source begins only small ones. Two of the
/// largest messages then keep a line busy, and a quiet topic still gets its turn.
const SENDING_BYTES_MAX: usize = 2 << 20;
/// Maximum size of the unfinished records from a peer, and of the items that wait for it. A
/// peer that respects [`SENDING_BYTES_MAX`] stays well below it.
const BUFFERED_BYTES_MAX: usize = 8 << 20;
/// A member on a slow line closes the connection of a former follower that is still owed more than this.
/// Finishing less is cheaper than a new handshake.
const ABANDONED_BYTES_MAX: usize = 4096;
/// Maximum number of bytes sent during one input. Probes and Raft run before the rest.
const BURST_BYTES_MAX: usize = 2 << 20;
/// The pause before the rest. A timer without a delay would fire within the same input.
const BURST_PAUSE: Duration = Duration::from_millis(1);
/// A follower pings a connection on which it has sent nothing for this long. Ten pings must then go
/// unanswered before the connection counts as silent.
const PING_INTERVAL: Duration = Duration::from_secs(3);
/// Time without any message after which either end closes a connection. On a line that loses packets,
/// TCP can pause for 20 s.
const SILENCE_MAX: Duration = Duration::from_secs(30);
/// Time after which a follower looks for other ways to get messages from a source that has not
/// responded at all, and for which it then does not dial that source.
const DIAL_TIMEOUT: Duration = Duration::from_secs(4);
/// The same in round trips, if that is longer. With TLS, the first response takes five.
const DIAL_ROUND_TRIPS: u32 = 8;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Side {
    /// A follower that has had no response yet.
    Dialing,
    Follower,
    Source,
}

#[derive(Debug)]
pub(super) struct Connection {
    pub(super) peer: Arc<str>,
    side: Side,
    /// Whether the peer had announced a slow line when this member dialed it.
    was_slow: bool,
    link: Link,
    pub(super) lanes: BTreeMap<u64, Lane>,
    /// The topics that may have another record to send.
    pub(super) ready: BTreeSet<u64>,
    /// The size of the records that the link is sending.
    sending_bytes: usize,
    /// The size of all lanes' `outbox` and `partial`.
    buffered_bytes: usize,
}

/// One topic's share of a connection.
#[derive(Debug, Default)]
pub(super) struct Lane {
    /// Encoded items that begin the next record.
    outbox: Vec<u8>,
    /// The size of the record that the link is sending, and of its remainder.
    record_bytes: usize,
    unsent_bytes: usize,
    /// The part of the next record that has arrived.
    partial: Vec<u8>,
    /// When a part of a batch last arrived.
    pub(super) fed_at: Time,
    /// The publishers that may have batches to send.
    pub(super) ready: BTreeSet<Sender>,
    pub(super) meter: Meter,
}

impl Connection {
    fn new(peer: Arc<str>, side: Side, link: Link) -> Self {
        Self {
            peer,
            side,
            was_slow: false,
            link,
            lanes: BTreeMap::new(),
            ready: BTreeSet::new(),
            sending_bytes: 0,
            buffered_bytes: 0,
        }
    }

    /// When the last message arrived, or the connection was opened.
    pub(super) const fn heard_at(&self) -> Time {
        self.link.heard_at()
    }

    /// Returns the records that these frames complete, each with its topic.
    fn receive(&mut self, now: Time, message: Frames) -> Result<Vec<(u64, Bytes)>, Violation> {
        if self.side == Side::Dialing {
            self.side = Side::Follower;
        }
        let mut records = Vec::new();
        for frame in self.link.receive(now, message.sequence, message.frames)? {
            match frame {
                Frame::Data { call, bytes } => {
                    let lane = self.lanes.entry(call).or_default();
                    lane.partial.extend_from_slice(&bytes);
                    lane.fed_at = now;
                    self.buffered_bytes += bytes.len();
                }
                Frame::End {
                    call,
                    outcome: Ok(mut record),
                } => {
                    let mut partial = mem::take(&mut self.lanes.entry(call).or_default().partial);
                    self.buffered_bytes -= partial.len();
                    if !partial.is_empty() {
                        partial.extend_from_slice(&record);
                        record = partial.into();
                    }
                    records.push((call, record));
                }
                _ => {}
            }
        }
        if self.buffered_bytes > BUFFERED_BYTES_MAX || self.lanes.len() > 2 * TOPICS_MAX {
            return Err(Violation("it has too many topics or unfinished records"));
        }
        Ok(records)
    }

    /// Returns the next message, as far as the link's window allows.
    fn poll(&mut self, now: Time) -> Option<Frames> {
        let mut progress = Vec::new();
        let frames = self.link.poll(now, &mut progress)?;
        for sent in progress {
            let (Sent::Chunk { call, .. } | Sent::End { call }) = sent;
            let lane = self.lanes.entry(call).or_default();
            if let Sent::Chunk { bytes, .. } = sent {
                lane.unsent_bytes -= bytes;
                lane.meter.sent(now, bytes);
            } else {
                lane.meter.sent(now, lane.unsent_bytes);
                self.sending_bytes -= lane.record_bytes;
            }
        }
        Some(frames)
    }
}

impl Feeds {
    /// Queues an item ahead of the topic's next batches.
    pub(super) fn send(&mut self, stream: StreamId, topic: u64, item: &Item) {
        let Some(connection) = self.connections.get_mut(&stream) else {
            return;
        };
        let outbox = &mut connection.lanes.entry(topic).or_default().outbox;
        let before = outbox.len();
        wire::write_part(item, outbox);
        connection.buffered_bytes += outbox.len() - before;
        connection.ready.insert(topic);
        self.unsent.insert(stream);
    }

    pub(super) fn lane(&mut self, stream: StreamId, topic: u64) -> Option<&mut Lane> {
        Some(
            self.connections
                .get_mut(&stream)?
                .lanes
                .entry(topic)
                .or_default(),
        )
    }

    fn dialed(&self) -> impl Iterator<Item = (&StreamId, &Connection)> {
        self.connections
            .iter()
            .filter(|(_, it)| it.side != Side::Source)
    }

    /// The connections that followers have opened.
    pub(super) fn accepted(&self) -> impl Iterator<Item = &Connection> {
        let connections = self.connections.values();
        connections.filter(|it| it.side == Side::Source)
    }

    /// Whether this member has a connection to a source, or may open one.
    pub(crate) fn can_dial(&self, cx: &LayerContext<'_>, source: &str) -> bool {
        let has_failed = self
            .undialable
            .get(source)
            .is_some_and(|until| cx.now() < *until);
        let has_room = self.dialed().count() < CONNECTIONS_MAX
            || self.dialed().any(|(_, it)| *it.peer == *source);
        has_room && !has_failed && cx.is_live(source)
    }

    /// Returns the connection to a source, and opens one if there is none. Requests wait for the
    /// first response and then arrive together, so the source can send their batches in order.
    pub(super) fn dial(
        &mut self,
        cx: &mut LayerContext<'_>,
        source: &Arc<str>,
    ) -> Option<StreamId> {
        if let Some((&stream, _)) = self.dialed().find(|(_, it)| it.peer == *source) {
            return Some(stream);
        }
        let mut link = Link::for_bulk(cx.now(), cx.random().into());
        link.send(Frame::Ping);
        let frames = link.poll(cx.now(), &mut Vec::new())?;
        let hello = wire::encode(&Envelope::Hello {
            by: cx.own_name(),
            frames,
        });
        let stream = cx.open(source, &hello).ok()?;
        cx.set_idle_timeout(stream, SILENCE_MAX);
        let mut connection = Connection::new(Arc::clone(source), Side::Dialing, link);
        connection.was_slow = cx.has_slow_line(source);
        self.connections.insert(stream, connection);
        Some(stream)
    }

    /// Whether an event on a stream concerns a feed, rather than a comparison.
    pub(crate) fn owns(&self, stream: StreamId, event: &Talk<'_>) -> bool {
        self.connections.contains_key(&stream)
            || matches!(event, Talk::Said(first) if is_topic_feed(first))
    }

    fn accept(&mut self, cx: &mut LayerContext<'_>, stream: StreamId, by: Arc<str>, sequence: u64) {
        let accepted = self.accepted().count();
        if accepted < CONNECTIONS_MAX && cx.is_live(&by) && !cx.refuses_sender(&by) {
            cx.set_idle_timeout(stream, SILENCE_MAX);
            self.invitation_accepted(cx, &by);
            self.connections.insert(
                stream,
                Connection::new(by, Side::Source, Link::for_bulk(cx.now(), sequence)),
            );
        }
    }
}

impl Topics {
    pub(in crate::layers::topics) fn on_feed_stream(
        &mut self,
        cx: &mut LayerContext<'_>,
        stream: StreamId,
        event: &Talk<'_>,
    ) {
        let Talk::Said(message) = event else {
            return self.disconnect(cx, stream);
        };
        if let Err(Violation(reason)) = self.receive_envelope(cx, stream, message) {
            cx.drop_message("topic_feed", || {
                format!("closed a connection for topics: {reason}")
            });
            self.disconnect(cx, stream);
        }
    }

    fn receive_envelope(
        &mut self,
        cx: &mut LayerContext<'_>,
        stream: StreamId,
        message: &Bytes,
    ) -> Result<(), Violation> {
        let frames = match wire::decode(message) {
            Ok(Envelope::More(frames)) => frames,
            Ok(Envelope::Hello { by, frames }) if !self.feeds.connections.contains_key(&stream) => {
                self.feeds.accept(cx, stream, by, frames.sequence);
                frames
            }
            _ => return Err(Violation("a message is malformed")),
        };
        let Some(connection) = self.feeds.connections.get_mut(&stream) else {
            cx.close(stream);
            return Ok(());
        };
        let records = connection.receive(cx.now(), frames)?;
        let side = connection.side;
        let peer = Arc::clone(&connection.peer);
        self.feeds.unsent.insert(stream);
        for (topic, record) in records {
            let items = read_record(&record)?;
            if side == Side::Source {
                self.receive_from_follower(cx, stream, &peer, topic, items);
            } else {
                self.receive_from_source(cx, stream, topic, items)?;
            }
        }
        Ok(())
    }

    /// Closes a connection, and ends its feeds.
    fn disconnect(&mut self, cx: &mut LayerContext<'_>, stream: StreamId) {
        cx.close(stream);
        let flows = self.feeds.flows.iter();
        let affected = flows.filter(|(_, flow)| {
            flow.followers.contains_key(&stream) || flow.upstream.stream() == Some(stream)
        });
        let affected: Vec<FlowId> = affected.map(|(id, _)| id.clone()).collect();
        for id in &affected {
            self.feeds.remove_follower(cx, id, stream);
        }
        let Some(connection) = self.feeds.connections.remove(&stream) else {
            return;
        };
        if connection.side == Side::Dialing {
            self.feeds
                .undialable
                .insert(connection.peer, cx.now() + DIAL_TIMEOUT);
        }
        if connection.side != Side::Source {
            for id in &affected {
                self.source_ended(cx, id);
            }
        }
    }

    /// Closes the connections that are unused or silent, and keeps the others alive.
    pub(super) fn check_connections(&mut self, cx: &mut LayerContext<'_>) {
        let now = cx.now();
        let feeds = &mut self.feeds;
        let used: BTreeSet<_> = feeds
            .flows
            .values()
            .filter_map(|flow| flow.upstream.stream())
            .collect();
        let followers = feeds.flows.values().flat_map(|flow| flow.followers.keys());
        let is_spared = cx.is_spared();
        let followed: BTreeSet<_> = followers.filter(|_| is_spared).copied().collect();
        let mut obsolete = Vec::new();
        for (&stream, connection) in &mut feeds.connections {
            let silence = now.since(connection.heard_at());
            let is_obsolete = match connection.side {
                // The handshakes of all followers have probably filled its line. It will invite one again.
                Side::Dialing if !connection.was_slow && cx.has_slow_line(&connection.peer) => true,
                Side::Dialing => {
                    let dialing = cx.round_trip_to(&connection.peer) * DIAL_ROUND_TRIPS;
                    silence >= dialing.clamp(DIAL_TIMEOUT, SILENCE_MAX)
                }
                Side::Follower => silence >= SILENCE_MAX || !used.contains(&stream),
                Side::Source => {
                    // The rest of its records would keep the relay waiting.
                    let is_wasted = is_spared && connection.sending_bytes > ABANDONED_BYTES_MAX;
                    silence >= SILENCE_MAX || is_wasted && !followed.contains(&stream)
                }
            };
            if is_obsolete {
                obsolete.push(stream);
            } else if connection.side == Side::Follower
                && now.since(connection.link.sent_at()) >= PING_INTERVAL
            {
                connection.link.send(Frame::Ping);
                feeds.unsent.insert(stream);
            }
        }
        for stream in obsolete {
            self.disconnect(cx, stream);
        }
    }

    /// Sends one message at a time from each connection, until their windows are full.
    pub(super) fn flush_connections(&mut self, cx: &mut LayerContext<'_>) {
        let mut budget = BURST_BYTES_MAX;
        while let Some(stream) = self.feeds.unsent.pop_next() {
            self.begin_records(cx, stream);
            let connection = self.feeds.connections.get_mut(&stream);
            let Some(frames) = connection
                .filter(|it| it.side != Side::Dialing)
                .and_then(|it| it.poll(cx.now()))
            else {
                continue;
            };
            let weight: u64 = frames.frames.iter().map(Frame::weight).sum();
            let size = weight as usize + wire::SHORT_MESSAGE_BYTES;
            // The node reports a broken stream separately.
            _ = cx.answer_in_place(stream, &Envelope::More(frames), size);
            self.feeds.unsent.insert(stream);
            budget = budget.saturating_sub(size);
            if budget == 0 {
                return self.feeds.wake_within(cx, BURST_PAUSE);
            }
        }
    }

    /// Hands the link a record for each topic that is ready and has none. Nothing is encoded while
    /// the window is full, so the batches that arrive meanwhile share a record.
    fn begin_records(&mut self, cx: &mut LayerContext<'_>, stream: StreamId) -> Option<()> {
        let connection = self
            .feeds
            .connections
            .get(&stream)
            .filter(|it| it.side != Side::Dialing && it.link.is_open())?;
        let mut topics = connection.ready.iter().copied().collect::<Vec<_>>();
        topics.retain(|topic| !connection.link.is_sending(*topic));
        topics.sort_by_key(|topic| connection.lanes.get(topic).map(|lane| lane.meter.moved_at));
        for topic in topics {
            let connection = self.feeds.connections.get_mut(&stream)?;
            let is_crowded = connection.sending_bytes >= SENDING_BYTES_MAX;
            let chunk_bytes = connection.link.chunk_bytes();
            let mut record = mem::take(&mut connection.lanes.get_mut(&topic)?.outbox);
            connection.buffered_bytes -= record.len();
            let room = if is_crowded {
                Room::SMALL
            } else {
                Room::of(chunk_bytes)
            };
            self.add_batches(cx, stream, topic, room, &mut record);

            let connection = self.feeds.connections.get_mut(&stream)?;
            let lane = connection.lanes.get_mut(&topic)?;
            if lane.ready.is_empty() && lane.outbox.is_empty() {
                connection.ready.remove(&topic);
            }
            if !record.is_empty() {
                let record = finish_record(record);
                lane.record_bytes = record.len();
                lane.unsent_bytes = record.len();
                connection.sending_bytes += record.len();
                connection.link.begin(topic, u64::MAX);
                connection.link.finish(topic, Ok(record));
            }
        }
        Some(())
    }
}
