//! Observers: every member is watched by the next three members on a ring, through an idle
//! connection and a heartbeat.
//!
//! A process that dies closes its connections, and a host that dies stops its heartbeats. Either is
//! only a hint, which starts a [verification](super::verification). This module maintains the ring,
//! the connections and the heartbeats.
//!
//! The connection begins as an ordinary TCP ping with a reserved sequence number. A Serf member
//! that has taken over the address therefore acknowledges it, closes it, and
//! logs nothing.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use thane_wire::gossip::{Ack, Heartbeat, fingerprint};
use thane_wire::packet::Checksum;
use thane_wire::stream::Role;

use crate::api::output::StreamId;
use crate::context::packets::Receiver;
use crate::context::ring::{SUCCESSORS, nearest, position};
use crate::context::streams::Purpose;
use crate::context::{Context, LifeState};
use crate::node::Node;
use crate::node::detector::FailureDetector;
use crate::node::detector::verification::Ending;
use crate::timers::{Timer, TimerKey};
use crate::util::encoded;
use crate::util::member_id::MemberId;
use crate::util::time::Time;

/// Number of observers of each member.
pub(in crate::node) const OBSERVERS: usize = SUCCESSORS;
/// Maximum number of observers that a member accepts. There are more than three while members
/// disagree on the ring.
pub(in crate::node) const OBSERVERS_MAX: usize = 8;
/// Number of probe intervals by which a heartbeat may be late before an observer connects again.
/// The subject has probably lost the connection without closing it, or UDP is blocked.
const RECONNECT_AFTER: u32 = 4;

/// Number of probe intervals after the last mark in which more members of the same partition may
/// still be found.
const PARTITION_INTERVALS: u32 = 30;

/// Both roles of this node: it observes its subjects, and sends heartbeats to its own observers.
#[derive(Debug, Default)]
pub(in crate::node) struct Observation {
    /// The members before and after this node on the ring, nearest first.
    before: Vec<MemberId>,
    after: Vec<MemberId>,
    /// The version of the member table from which they were computed.
    table_version: u64,
    subjects: BTreeMap<MemberId, Subject>,
    /// Until this time, a partition may be in progress, because some member was marked recently.
    partition_until: Time,
    /// This node's observers with their connections, in the order of their next heartbeats.
    pub(super) observers: VecDeque<(MemberId, StreamId)>,
}

/// A member that this node observes.
#[derive(Debug)]
struct Subject {
    addr: SocketAddr,
    /// The latest connection, which may still be opening or already be closed.
    stream: StreamId,
    /// When it was dialed.
    dialed: Time,
    /// The round-trip time, measured on that connection.
    rtt: Duration,
    /// How late its recent heartbeats were. This rises immediately, and falls with each punctual one.
    lateness: Duration,
    expected: Option<ExpectedHeartbeat>,
    /// Whether the end of the last accepted connection suggests that the process is gone. `None` if
    /// none was accepted.
    has_exited: Option<bool>,
    /// Whether the subject has announced its shutdown, so that the end of the connection is no sign
    /// of a crash.
    is_stopping: bool,
}

/// The next heartbeat of a subject.
#[derive(Debug)]
struct ExpectedHeartbeat {
    timer: TimerKey,
    period: Duration,
    last: Time,
}

impl Subject {
    fn note_heartbeat(&mut self, now: Time) {
        let Some(expected) = &self.expected else {
            return;
        };
        let lateness = now.since(expected.last + expected.period);
        // After a longer gap, a heartbeat was probably lost, which says nothing about delay.
        if lateness < expected.period / 2 {
            self.lateness = lateness.max(self.lateness * 3 / 4);
        }
    }
}

/// Returns the members that observe a subject according to this node's ring, which may include this
/// node.
pub(super) fn observers_of(cx: &Context, subject: MemberId) -> Vec<MemberId> {
    if !cx.observes() || !cx.is_observer(subject) {
        return Vec::new();
    }
    let start = position(&cx.table[subject].name);
    let peers = cx
        .table
        .ring()
        .iter()
        .copied()
        .filter(|id| *id != subject && cx.is_observer(*id));
    let candidates = peers.chain([cx.own]);
    nearest(
        candidates
            .map(|id| (position(&cx.table[id].name).wrapping_sub(start), id))
            .collect(),
    )
}

impl Observation {
    fn update_ring(&mut self, cx: &Context) {
        if std::mem::replace(&mut self.table_version, cx.table.version()) == cx.table.version() {
            return;
        }
        let own = position(&cx.table[cx.own].name);
        let members = cx.table.ring().iter().filter(|id| cx.is_observer(**id));
        let ahead: Vec<_> = members
            .map(|id| (position(&cx.table[*id].name).wrapping_sub(own), *id))
            .collect();
        self.before = nearest(
            ahead
                .iter()
                .map(|(distance, id)| (distance.wrapping_neg(), *id))
                .collect(),
        );
        self.after = nearest(ahead);
    }

    /// Returns the other two observers of a subject.
    pub(super) fn other_observers(&self, cx: &Context, subject: MemberId) -> Vec<MemberId> {
        let between = self
            .before
            .iter()
            .position(|id| *id == subject)
            .unwrap_or(0);
        let mut others = Vec::new();
        for &id in self.before[..between].iter().rev().chain(&self.after) {
            if id != subject && cx.is_observer(id) && !others.contains(&id) {
                others.push(id);
            }
        }
        others.truncate(OBSERVERS - 1);
        others
    }

    /// Returns how long a subject may take to respond: four round trips, but at least `minimum`.
    pub(super) fn response_time(&self, cx: &Context, id: MemberId, minimum: Duration) -> Duration {
        let rtt = self
            .subjects
            .get(&id)
            .map_or(Duration::ZERO, |subject| subject.rtt);
        (rtt * 4).min(cx.config.probe_timeout).max(minimum)
    }

    /// Returns how long to wait for a subject that is silent. Rounds are longer on a line with a queue,
    /// to which they would otherwise add.
    pub(super) fn silence_time(&self, cx: &Context, id: MemberId, minimum: Duration) -> Duration {
        self.response_time(cx, id, self.patience(cx, id, minimum))
    }

    /// Returns how long the subject's heartbeats and both lines suggest waiting, but at least
    /// `minimum`.
    fn patience(&self, cx: &Context, id: MemberId, minimum: Duration) -> Duration {
        let lateness = self.subjects.get(&id).map(|subject| subject.lateness);
        let for_lateness = (lateness.unwrap_or_default() * 2).min(cx.config.probe_timeout);
        // Several rounds overlap, so each needs only part of the round trip.
        for_lateness.max(cx.allowed_delay(id) / 2).max(minimum)
    }

    /// Returns whether a member's refusals may count toward a verdict by this node.
    ///
    /// A firewall can refuse new connections, but a crash also closes the idle ones. If a member
    /// has observers, only they can tell the difference.
    pub(super) fn trusts_refusals(&self, cx: &Context, id: MemberId) -> bool {
        if cx.is_stopping(id) {
            return false;
        }
        if let Some(has_exited) = self
            .subjects
            .get(&id)
            .and_then(|subject| subject.has_exited)
        {
            return has_exited;
        }
        // Failures in a partition change the ring, so the new subjects may be behind the same
        // firewall.
        let is_calm = cx.marks.is_empty() && cx.now >= self.partition_until;
        let observers = observers_of(cx, id);
        observers.is_empty() || observers.contains(&cx.own) && is_calm
    }

    /// Closes all connections with a member, in both roles.
    pub(super) fn forget(&mut self, cx: &mut Context, id: MemberId) {
        self.stop_observing(cx, id);
        self.remove_observer(cx, id);
    }

    fn stop_observing(&mut self, cx: &mut Context, id: MemberId) {
        let Some(subject) = self.subjects.remove(&id) else {
            return;
        };
        cx.drop_stream(subject.stream);
        if let Some(expected) = subject.expected {
            cx.timers.cancel(expected.timer);
        }
    }

    fn remove_observer(&mut self, cx: &mut Context, id: MemberId) {
        let at = self
            .observers
            .iter()
            .position(|(observer, _)| *observer == id);
        if let Some((_, stream)) = at.and_then(|at| self.observers.remove(at)) {
            cx.drop_stream(stream);
        }
    }

    /// Moves at most one connection, so that a mass join does not make every member dial
    /// constantly.
    fn move_connection(&mut self, cx: &mut Context) {
        let former = self.subjects.keys().find(|id| !self.before.contains(id));
        if let Some(&id) = former {
            self.stop_observing(cx, id);
        }
        let is_dialing = |it: &Subject| cx.streams.get(&it.stream).is_some_and(|it| !it.connected);
        if cx.is_line_delayed() && self.subjects.values().any(is_dialing) {
            return;
        }
        let is_unconnected = |id: &MemberId| {
            self.subjects
                .get(id)
                .is_none_or(|it| !cx.streams.contains_key(&it.stream))
        };
        // The oldest attempt goes first, so that a member that always refuses cannot block the
        // other two.
        let unconnected = self.before.iter().copied().filter(is_unconnected);
        let Some(id) = unconnected.min_by_key(|id| self.subjects.get(id).map(|it| it.dialed))
        else {
            return;
        };
        if self.subjects.len() >= OBSERVERS && !self.subjects.contains_key(&id) {
            return;
        }
        let addr = cx.table[id].reached_at();
        let stream = cx.dial(
            addr,
            Receiver::Member(id),
            Purpose::Observe {
                target: cx.table[id].name.clone(),
            },
        );
        let first = Subject {
            addr,
            stream,
            dialed: cx.now,
            rtt: Duration::ZERO,
            lateness: Duration::ZERO,
            expected: None,
            has_exited: None,
            is_stopping: false,
        };
        let subject = self.subjects.entry(id).or_insert(first);
        subject.stream = stream;
        subject.dialed = cx.now;
    }

    /// Sends the next heartbeat.
    pub(in crate::node) fn send_next_heartbeat(&mut self, cx: &mut Context) {
        self.observers
            .retain(|(_, stream)| cx.streams.contains_key(stream));
        if !self.observers.is_empty() {
            self.observers.rotate_left(1);
            self.send_heartbeat(cx);
        }
    }

    /// Sends a heartbeat to the last observer in the queue. New observers join behind it, so its
    /// next heartbeat can only come earlier than announced.
    fn send_heartbeat(&self, cx: &mut Context) {
        let Some(&(id, _)) = self.observers.back() else {
            return;
        };
        let sender = fingerprint(cx.table[cx.own].name.as_bytes());
        let next = cx.config.probe_interval / 2 * self.observers.len() as u32;
        let next_ms = u16::try_from(next.as_millis()).unwrap_or(u16::MAX);
        let message = encoded(|out| Heartbeat { sender, next_ms }.encode(out));
        cx.send(
            cx.table[id].reached_at(),
            Receiver::Member(id),
            Checksum::Omit,
            &[message],
        );
    }

    /// Returns the member with this name, if it may become an observer of this node.
    pub(in crate::node) fn admissible(&self, cx: &Context, name: &str) -> Option<MemberId> {
        let has_room = cx.observes() && self.observers.len() < OBSERVERS_MAX;
        cx.table
            .find(name)
            .filter(|id| has_room && cx.is_observer(*id))
    }

    /// Keeps the connection of a new observer, in place of any earlier one.
    pub(in crate::node) fn admit(&mut self, cx: &mut Context, id: MemberId, stream: StreamId) {
        self.remove_observer(cx, id);
        cx.keep_idle(stream);
        self.observers.push_back((id, stream));
        self.send_heartbeat(cx);
    }

    /// Keeps a connection that its subject has accepted.
    pub(in crate::node) fn connected(&mut self, cx: &mut Context, stream: StreamId) {
        cx.keep_idle(stream);
        if let Some(subject) = self
            .subjects
            .values_mut()
            .find(|subject| subject.stream == stream)
        {
            // The handshake and the ping take a round trip each.
            subject.rtt = cx.now.since(subject.dialed) / 2;
            subject.has_exited = Some(false);
            subject.is_stopping = false;
        }
    }

    pub(super) fn is_stopping(&self, id: MemberId) -> bool {
        self.subjects
            .get(&id)
            .is_some_and(|subject| subject.is_stopping)
    }
}

impl FailureDetector {
    /// Runs with every probe, so that the ring and every second heartbeat cost no additional
    /// wake-up.
    pub(in crate::node) fn observation_tick(&mut self, cx: &mut Context) {
        if !cx.observes() {
            return;
        }
        self.observation.send_next_heartbeat(cx);
        if cx.detector_has_peers() {
            cx.timers
                .set(cx.now + cx.config.probe_interval / 2, Timer::Heartbeat);
        }
        if !cx.marks.is_empty() {
            self.observation.partition_until =
                cx.now + cx.config.probe_interval * PARTITION_INTERVALS;
        }
        self.review_marks(cx);
        Self::remind_suspects(cx);

        let subjects = self.observation.subjects.iter();
        let moved = subjects
            .filter(|(id, it)| !cx.is_observer(**id) || cx.table[**id].reached_at() != it.addr);
        for id in moved.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.observation.stop_observing(cx, id);
        }
        if cx.life == LifeState::Alive && !cx.is_in_crowd() {
            self.observation.update_ring(cx);
            self.observation.move_connection(cx);
        }
    }

    pub(in crate::node) fn heartbeat_arrived(&mut self, cx: &mut Context, heartbeat: Heartbeat) {
        let is_sender = |id: &MemberId| {
            let name = &cx.table[*id].name;
            fingerprint(name.as_bytes()) == heartbeat.sender && !cx.is_from_another(name)
        };
        let Some(id) = self.observation.subjects.keys().copied().find(is_sender) else {
            return;
        };
        let period =
            Duration::from_millis(heartbeat.next_ms.into()).max(cx.config.probe_interval / 2);
        if let Some(subject) = self.observation.subjects.get_mut(&id) {
            subject.note_heartbeat(cx.now);
        }
        let grace = self.observation.patience(cx, id, Self::grace(cx));
        let timer = cx
            .timers
            .set(cx.now + period + grace, Timer::HeartbeatLate { member: id });
        let expected = ExpectedHeartbeat {
            timer,
            period,
            last: cx.now,
        };
        let previous = self
            .observation
            .subjects
            .get_mut(&id)
            .and_then(|it| it.expected.replace(expected));
        if let Some(previous) = previous {
            cx.timers.cancel(previous.timer);
        }
        Self::remind_of_mark(cx, id);
    }

    pub(in crate::node) fn heartbeat_is_late(&mut self, cx: &mut Context, id: MemberId) {
        let subject = self.observation.subjects.get_mut(&id);
        let Some(expected) = subject.and_then(|subject| subject.expected.as_mut()) else {
            return;
        };
        cx.counters.heartbeats_missed += 1;
        let is_marked = cx.marks.contains_key(&id);
        if !is_marked
            && cx.now.since(expected.last + expected.period)
                > cx.config.probe_interval * RECONNECT_AFTER
        {
            return self.observation.stop_observing(cx, id);
        }
        expected.timer = cx.timers.set(
            cx.now + expected.period,
            Timer::HeartbeatLate { member: id },
        );
        if !is_marked {
            self.verify(cx, id, None);
        }
    }

    /// Handles the end of an idle connection that this node did not close itself.
    pub(in crate::node) fn idle_stream_ended(
        &mut self,
        cx: &mut Context,
        stream: StreamId,
        ending: Ending,
    ) {
        let subject = self
            .observation
            .subjects
            .iter_mut()
            .find(|(_, subject)| subject.stream == stream);
        let Some((&id, subject)) = subject else {
            return;
        };
        // A firewall can forge a reset. And a member behind a firewall closes the connection once
        // it has declared this node failed, but by then it is marked.
        if cx.marks.contains_key(&id) {
            return;
        }
        subject.is_stopping |= ending == Ending::Announced;
        let ending = if subject.is_stopping {
            Ending::Announced
        } else {
            ending
        };
        subject.has_exited = Some(ending == Ending::Closed);
        self.verify(cx, id, (ending != Ending::Broken).then_some(ending));
    }
}

impl Node {
    /// Reports that the driver is about to drop this node without a leave. The node notifies its
    /// observers, which would otherwise declare it failed within milliseconds, even during a quick
    /// restart. The layers write any changes that they have held back.
    pub fn handle_stopping(&mut self, now: Time) {
        self.input(now, |node| {
            node.save_unshared_events();
            node.layers.tell_stopping(&mut node.cx);
            // Any data is a notice. Unlike a packet, it cannot be lost or arrive after the close.
            let notice = encoded(|out| {
                Ack {
                    seq: 0,
                    payload: None,
                }
                .encode(out);
            });
            for (_, stream) in &node.detector.observation.observers {
                if node.cx.streams.contains_key(stream) {
                    node.cx.write(*stream, Role::Acceptor, &notice);
                }
            }
        });
    }

    /// Returns the members that currently observe this node.
    pub fn observers(&self) -> Vec<Arc<str>> {
        let observers = self.detector.observation.observers.iter();
        let connected = observers.filter(|(_, stream)| self.cx.streams.contains_key(stream));
        connected
            .map(|(id, _)| self.cx.table[*id].name.clone())
            .collect()
    }
}
