//! Receipts: proof that this node's user events have reached another member.
//!
//! Gossip repairs the loss of single copies. If the sender's own line overflows or blocks UDP, however,
//! all copies of an event are lost together, and no other member can supply it. The sender therefore also
//! hands each event to a [confirmer](super::confirmers), in a packet with a ping. The ack is the receipt.
//! Events without one are sent again.
//!
//! The application must wait while a *window* of events has no receipt. As in TCP, the window grows
//! with prompt receipts and shrinks with late or missing ones, so the sender settles at the rate that
//! its line carries.
//!
//! Silence is not congestion. If no member sends a receipt at all, this node is cut off. The application
//! then no longer waits, and up to [`CUT_OFF_EVENTS_MAX`] events stay here until a member responds.
//!
//! A member that has announced a [slow line](super::slow_lines) cannot afford gossip as well. It sends
//! only the confirmer's copy, at the rate of that line, and the confirmer spreads it.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use thane_wire::limits::COMPOUND_PARTS_MAX;

use super::Context;
use super::confirmers::Choice;
use super::queues::{bytes_of, parts};
use super::send_rate::RUSH_GAP;
use crate::gossip::broadcast_queue::{Message, PART_BYTES};
use crate::timers::Timer;
use crate::util::member_id::MemberId;
use crate::util::time::Time;

/// An event starts a new series after this much silence. The copies of the previous event have passed
/// even a line of 64 kbit/s by then.
const SERIES_GAP: Duration = Duration::from_secs(1);
/// The first window, in events. It sustains the highest rate if receipts take up to two rushes.
const WINDOW_AT_START: usize = 64;
/// Minimum window: one packet of full-size events.
const WINDOW_MIN: usize = 2;
/// Minimum window that losses alone can cause. Some lines lose packets at any rate, and a queue
/// shows in late receipts too.
const WINDOW_AFTER_LOSS_MIN: usize = 8;
/// Maximum window. It matches the largest burst, so it suits long round trips too.
const WINDOW_MAX: usize = 256;
/// A receipt is late if it takes this much longer than the fastest one, which indicates a queue.
const QUEUEING_MAX: Duration = Duration::from_millis(100);
/// How long to wait for a receipt, beyond two usual round trips.
const TIMEOUT: Duration = Duration::from_millis(300);
/// Maximum number of bare pings that follow the last packet. The ack of one reveals a loss much
/// sooner than the timeout.
const FOLLOW_UPS_MAX: usize = 3;
/// The timeout doubles at most this often, which is enough for the longest supported queue.
const DOUBLINGS_MAX: u32 = 4;

/// This node counts as cut off after this many timeouts in a row during which no packet has arrived. They
/// take about 2 s.
const SILENT_TIMEOUTS: u32 = 3;
/// The same if other packets do arrive, as on a side with several members. These take 4.5 s, so a receipt
/// that is merely stuck in the longest supported queue arrives first.
const UNANSWERED_TIMEOUTS: u32 = 4;
/// One timeout is enough if no packet at all has arrived for this many probe intervals.
const SILENT_PROBES: u32 = 2;
/// Maximum number of overdue packets whose acks are still recognized: a full window of large events.
const OVERDUE_MAX: usize = WINDOW_MAX / 2;
/// Maximum number of events that a member accepts while it is cut off.
pub(crate) const CUT_OFF_EVENTS_MAX: usize = 512;

/// The events of this node that have no receipt yet.
#[derive(Debug)]
pub(crate) struct Receipts {
    /// Until when another event continues the series.
    series_until: Time,
    unsent: VecDeque<Arc<Message>>,
    /// The packets that the confirmer has not acknowledged, oldest first.
    in_flight: VecDeque<Packet>,
    window: Window,
    pub(super) choice: Choice,
    /// The fastest receipt from this confirmer.
    fastest: Option<Duration>,
    /// The number of timeouts since the last receipt.
    timeouts: u32,
    silence: Silence,
    /// Whether events were left unsent at the last opportunity.
    is_behind: bool,
    /// How many of the events were accepted before the line turned slow.
    backlog: usize,
    is_scheduled: bool,
}

#[derive(Debug)]
struct Packet {
    seq: u32,
    sent: Time,
    events: Vec<Arc<Message>>,
}

/// The timeouts since the last receipt that congestion does not explain.
#[derive(Debug, Default)]
struct Silence {
    /// Those during which no packet has arrived.
    total: u32,
    /// Those without a sign of a slow line.
    unanswered: u32,
    /// The sequence numbers of the packets that have timed out.
    overdue: Vec<u32>,
}

/// Maximum number of events without a receipt.
#[derive(Debug)]
struct Window {
    size: usize,
    /// The number of events confirmed since the size last changed.
    confirmed: usize,
    shrunk_at: Time,
}

impl Window {
    /// Grows by one packet of full-size events for each window that is confirmed promptly.
    fn grow(&mut self, events: usize) {
        self.confirmed += events;
        if self.confirmed >= self.size {
            self.confirmed = 0;
            self.size = WINDOW_MAX.min(self.size + WINDOW_MIN);
        }
    }

    /// Halves the size down to `floor`, unless the packet that was `sent` predates the last such
    /// reaction.
    fn shrink(&mut self, floor: usize, sent: Time, now: Time) {
        if sent > self.shrunk_at && self.size > floor {
            self.shrunk_at = now;
            self.confirmed = 0;
            self.size = floor.max(self.size / 2);
        }
    }
}

impl Default for Receipts {
    fn default() -> Self {
        Self {
            series_until: Time::ZERO,
            unsent: VecDeque::new(),
            in_flight: VecDeque::new(),
            window: Window {
                size: WINDOW_AT_START,
                confirmed: 0,
                shrunk_at: Time::ZERO,
            },
            choice: Choice::default(),
            fastest: None,
            timeouts: 0,
            silence: Silence::default(),
            is_behind: false,
            backlog: 0,
            is_scheduled: false,
        }
    }
}

impl Receipts {
    /// Whether the application must wait before it sends another event.
    pub(super) fn is_window_full(&self) -> bool {
        self.unconfirmed() >= self.window.size
    }

    /// Whether the confirmer's copies are waiting for the line. They then go before any gossip.
    pub(super) fn is_behind(&self) -> bool {
        self.is_behind
    }

    /// The number of events without a receipt.
    pub(crate) fn unconfirmed(&self) -> usize {
        self.unsent.len() + self.events_in_flight()
    }

    /// The size of the events without a receipt, in bytes.
    pub(super) fn unconfirmed_bytes(&self) -> u64 {
        let in_flight = self.in_flight.iter().flat_map(|it| &it.events);
        let events = self.unsent.iter().chain(in_flight);
        events.map(|event| event.len() as u64).sum()
    }

    /// Stops sending the waiting events that reach the other members in another way. The predicate gets
    /// Serf's message, with its type byte.
    pub(crate) fn withdraw(&mut self, is_withdrawn: impl Fn(&[u8]) -> bool) {
        self.unsent.retain(|event| !is_withdrawn(&event[1..]));
    }

    /// Whether the last packet has gone unacknowledged for so long that a bare ping should follow it.
    fn needs_follow_up(&self, now: Time, gap: Duration) -> bool {
        let (Some(last), Some(fastest)) = (self.in_flight.back(), self.fastest) else {
            return false;
        };
        let newest_first = self.in_flight.iter().rev();
        let follow_ups = newest_first.take_while(|it| it.events.is_empty()).count();
        follow_ups < FOLLOW_UPS_MAX && now.since(last.sent) >= 2 * fastest + gap
    }

    fn events_in_flight(&self) -> usize {
        self.in_flight.iter().map(|it| it.events.len()).sum()
    }

    fn note_sent(&mut self, seq: u32, events: Vec<Arc<Message>>, sent: Time) {
        self.in_flight.push_back(Packet { seq, sent, events });
    }

    /// Handles an ack. Returns whether it is a receipt.
    pub(crate) fn acked(&mut self, seq: u32, now: Time) -> bool {
        let Some(position) = self.in_flight.iter().position(|it| it.seq == seq) else {
            let is_overdue = self.silence.overdue.contains(&seq);
            if is_overdue {
                (self.silence.total, self.silence.unanswered) = (0, 0);
            }
            return is_overdue;
        };
        // This packet has overtaken the earlier ones, so they are probably lost.
        self.send_again(position, now);
        let Some(packet) = self.in_flight.pop_front() else {
            return false;
        };
        let round_trip = now.since(packet.sent);
        let fastest = self.fastest.map_or(round_trip, |it| it.min(round_trip));
        self.fastest = Some(fastest);
        self.reset_timeouts();
        self.backlog = self.backlog.saturating_sub(packet.events.len());
        if round_trip > fastest + QUEUEING_MAX {
            self.window.shrink(WINDOW_MIN, packet.sent, now);
        } else {
            self.window.grow(packet.events.len());
        }
        true
    }

    /// Treats the oldest `count` packets as lost.
    fn send_again(&mut self, count: usize, now: Time) {
        for packet in self.in_flight.drain(..count).rev() {
            self.window.shrink(WINDOW_AFTER_LOSS_MIN, packet.sent, now);
            for event in packet.events.into_iter().rev() {
                self.unsent.push_front(event);
            }
        }
    }

    /// Keeps all events until a member is live again.
    fn suspend(&mut self, now: Time) {
        self.send_again(self.in_flight.len(), now);
        self.reset_timeouts();
        self.fastest = None;
    }

    fn reset_timeouts(&mut self) {
        self.timeouts = 0;
        self.silence = Silence::default();
    }

    /// Starts over with another confirmer if the oldest packet is overdue. `is_slow` means that a line on
    /// the way may be congested.
    fn check_timeout(&mut self, now: Time, round_trip: Duration, last_packet: Time, is_slow: bool) {
        let round_trip = round_trip.max(self.fastest.unwrap_or_default());
        let timeout = 2 * round_trip + TIMEOUT * 2_u32.pow(self.timeouts);
        let oldest = self.in_flight.front().map(|packet| packet.sent);
        if let Some(sent) = oldest.filter(|sent| now.since(*sent) >= timeout) {
            let count =
                |count: u32, applies: bool| if applies { count.saturating_add(1) } else { 0 };
            let silence = &mut self.silence;
            silence.total = count(silence.total, last_packet <= sent);
            silence.unanswered = count(silence.unanswered, !is_slow);
            silence
                .overdue
                .extend(self.in_flight.iter().map(|it| it.seq));
            let excess = silence.overdue.len().saturating_sub(OVERDUE_MAX);
            silence.overdue.drain(..excess);

            self.send_again(self.in_flight.len(), now);
            self.timeouts = DOUBLINGS_MAX.min(self.timeouts + 1);
            self.choice.move_on(now);
            self.fastest = None;
        }
    }

    /// Takes the oldest unsent events that fit in `room` bytes, but at least one. Returns them, and
    /// whether they fit.
    fn take_packet(&mut self, room: usize) -> (Vec<Arc<Message>>, bool) {
        let mut events = Vec::new();
        let mut used = 0;
        while let Some(event) = self.unsent.front() {
            let size = PART_BYTES + event.len();
            // The ping is a part too.
            let is_full = used + size > room || events.len() + 1 == COMPOUND_PARTS_MAX;
            if is_full && !events.is_empty() {
                break;
            }
            used += size;
            events.extend(self.unsent.pop_front());
        }
        (events, used <= room)
    }
}

impl Context {
    pub(crate) fn uses_receipts(&self) -> bool {
        !self.config.gossip_interval.is_zero() && self.uses_ring()
    }

    /// Whether this node has been in a cluster, and no member of it is live or confirms its events.
    pub(crate) fn reaches_nobody(&self) -> bool {
        let silence = &self.receipts.silence;
        let is_silent = silence.total >= SILENT_TIMEOUTS
            || silence.unanswered >= UNANSWERED_TIMEOUTS
            || self.receipts.timeouts > 0 && self.receives_nothing();
        self.uses_receipts() && (is_silent || self.has_lost_all_peers())
    }

    fn has_lost_all_peers(&self) -> bool {
        self.has_cluster && !self.detector_has_peers()
    }

    /// Whether no packet has arrived for so long that this node is probably cut off.
    pub(crate) fn receives_nothing(&self) -> bool {
        let silence = self.config.probe_interval * SILENT_PROBES;
        !silence.is_zero() && self.now.since(self.last_packet) >= silence
    }

    /// Continues to send the events that have waited for a live member.
    pub(crate) fn resume_receipts(&mut self) {
        if self.receipts.unconfirmed() > 0 && self.detector_has_peers() {
            self.schedule_receipts();
        }
    }

    /// Whether the next event of this node is left to the confirmer, instead of being gossiped.
    pub(super) fn leaves_event_to_confirmer(&mut self) -> bool {
        if self.reaches_nobody() {
            return true;
        }
        if self.is_own_line_slow() {
            return self.confirmer().is_some();
        }
        // Gossip would use up the rate at which a slow confirmer receives the series.
        self.receipts.is_behind && self.confirmer().is_some_and(|id| self.has_slow_line(id))
    }

    /// Stops gossiping this node's events, because its line has turned slow. Those that the line may
    /// have dropped have a receipt or await one.
    pub(crate) fn leave_backlog_to_confirmer(&mut self) {
        if self.leaves_event_to_confirmer() {
            self.receipts.backlog = self.receipts.unconfirmed();
            self.events.remove_ours();
            self.ring.forget_user_messages();
        }
    }

    /// Sends an event of this node to the confirmer until a receipt arrives.
    pub(super) fn send_to_confirmer(&mut self, event: Arc<Message>) {
        // Only a member whose peers have all crashed or left accepts more.
        if self.receipts.unsent.len() >= CUT_OFF_EVENTS_MAX {
            self.receipts.unsent.pop_front();
        }
        self.receipts.unsent.push_back(event);
        self.schedule_receipts();
    }

    /// Requires a receipt for an event that this node also gossips.
    pub(super) fn require_receipt(&mut self, event: Arc<Message>) {
        let is_in_series = self.now < self.receipts.series_until || self.receipts.is_scheduled;
        self.receipts.series_until = self.now + SERIES_GAP;
        // Tunnels queue whatever they are given, so nothing else limits the start of a series.
        if !is_in_series && self.doubts_udp() {
            self.receipts.window.size = WINDOW_MIN;
        }
        if self.confirmer().is_some() || self.uses_receipts() && self.suspects_outage() {
            self.send_to_confirmer(event);
        }
    }

    /// Whether the lack of a confirmer is due to an outage, as opposed to what the members support.
    fn suspects_outage(&self) -> bool {
        self.detector_has_peers() && self.receives_nothing()
    }

    /// Sends the waiting events to the confirmer, as far as the window allows.
    pub(crate) fn request_receipts(&mut self) {
        self.receipts.is_scheduled = false;
        if self.has_lost_all_peers() {
            return self.receipts.suspend(self.now);
        }
        let round_trip = self.usual_round_trip().max(self.line_delay());
        let confirmer = self.confirmer();
        let is_slow = self.is_line_delayed() || confirmer.is_some_and(|id| self.is_path_slow(id));
        self.receipts
            .check_timeout(self.now, round_trip, self.last_packet, is_slow);
        let Some(confirmer) = self.confirmer() else {
            if self.suspects_outage() && self.receipts.unconfirmed() > 0 {
                self.receipts.timeouts = self.receipts.timeouts.max(1);
                return self.schedule_receipts();
            }
            return self.gossip_unconfirmed();
        };
        while self.may_request_receipt(confirmer) {
            self.request_receipt(confirmer);
        }
        self.receipts.is_behind = !self.receipts.unsent.is_empty();
        if self.receipts.needs_follow_up(self.now, self.receipts_gap()) {
            let seq = self.next_seq();
            let ping = self.encode_receipt_request(seq, confirmer);
            self.send_receipt_request(confirmer, ping);
            self.receipts.note_sent(seq, Vec::new(), self.now);
        }
        if self.receipts.unconfirmed() > 0 {
            self.schedule_receipts();
        } else {
            // Only bare pings can remain.
            self.receipts.in_flight.clear();
            self.receipts.reset_timeouts();
        }
    }

    /// Falls back on gossip, because no member can confirm the events.
    fn gossip_unconfirmed(&mut self) {
        let receipts = &mut self.receipts;
        receipts.is_behind = false;
        receipts.backlog = 0;
        receipts.reset_timeouts();
        let in_flight = receipts.in_flight.drain(..).flat_map(|it| it.events);
        for event in in_flight.chain(receipts.unsent.drain(..)) {
            self.events.queue_ours(event);
        }
    }

    fn may_request_receipt(&mut self, confirmer: MemberId) -> bool {
        let receipts = &self.receipts;
        let has_room = receipts.events_in_flight() < receipts.window.size;
        let is_possible = has_room && !receipts.unsent.is_empty() && self.held.is_none();
        // The backlog would take too long at the fixed rate, and one packet at a time fills no line.
        let is_exempt = receipts.backlog > 0 && receipts.in_flight.is_empty();
        let must_wait = self.is_rate_used_up_to(confirmer) && !is_exempt;
        is_possible && !must_wait && self.gossip_allowance() != Some(0)
    }

    fn encode_receipt_request(&self, seq: u32, confirmer: MemberId) -> Vec<u8> {
        if self.has_short_pings(confirmer) {
            self.encode_short_ping(seq, confirmer)
        } else {
            self.encode_ping(seq, &self.table[confirmer].name)
        }
    }

    /// Sends the ping by the same way as the events. Any other ping avoids tunnels.
    fn send_receipt_request(&mut self, confirmer: MemberId, ping: Vec<u8>) {
        if self.needs_tunnel(confirmer) {
            self.send_tunneled(confirmer, &[ping]);
        } else {
            self.send_to_member(confirmer, self.table[confirmer].reached_at(), &[ping]);
        }
    }

    fn request_receipt(&mut self, confirmer: MemberId) {
        let seq = self.next_seq();
        let ping = self.encode_receipt_request(seq, confirmer);
        let room = self.packet_room().saturating_sub(PART_BYTES + ping.len());
        let (events, has_room_for_ping) = self.receipts.take_packet(room);
        if self.is_path_slow(confirmer) {
            self.count_own_events(confirmer, ping.len() + bytes_of(&events));
        }
        self.measure_sent(&events);
        let to = self.table[confirmer].reached_at();
        if has_room_for_ping && !self.needs_tunnel(confirmer) {
            // The ping comes first, so that its ack does not carry these events back.
            self.send_to_member(confirmer, to, &[vec![&ping[..]], parts(&events)].concat());
        } else {
            self.send_to_member(confirmer, to, &parts(&events));
            self.send_receipt_request(confirmer, ping);
        }
        self.receipts.note_sent(seq, events, self.now);
    }

    fn schedule_receipts(&mut self) {
        if !std::mem::replace(&mut self.receipts.is_scheduled, true) {
            let next = self.now + self.receipts_gap();
            self.timers.set(next, Timer::Receipts);
        }
    }

    fn receipts_gap(&self) -> Duration {
        self.config.gossip_interval.mul_f64(RUSH_GAP)
    }
}
