//! Slow start for gossip: the layers' updates, user events and queries.
//!
//! A node that spreads a burst of updates would fill its own slow line before any test could show that.
//! Until its line has proven fast, it therefore sends only a *window* of bytes ahead of the last ping that
//! was acknowledged. Each prompt ack doubles the window, as in TCP.

use std::time::Duration;

use super::Context;
use crate::util::time::Time;

/// The first window. It takes half a second at 64 kbit/s.
const BYTES_AT_START: u64 = 4000;
/// From this size on, the window no longer applies, so a fast line pays for it only once.
const BYTES_UNLIMITED: u64 = 256_000;
/// This rate needs no acks. It keeps light traffic free of pings, and gossip alive if pings are lost.
const FREE_BYTES_PER_SECOND: f64 = 2000.0;
/// An ack is prompt if it takes at most this much longer than usual.
const PROMPT: Duration = Duration::from_millis(100);
/// A ping without an ack is repeated after this long, beyond the usual round trip.
const PING_TIMEOUT: Duration = Duration::from_millis(300);
/// The window applies to user events and queries for this long after the application has sent one. That
/// outlasts its last copy. A member that only relays sends about as much as its line delivers.
const ORIGIN_FOR: Duration = Duration::from_secs(10);
/// Maximum bytes of a slow member's own events that wait for its line. Even at the rate of a line that
/// is draining, they pass within the 5 s that a stopping agent allows.
const SLOW_BACKLOG_BYTES: u64 = 3000;

#[derive(Debug)]
pub(crate) struct SendWindow {
    size: u64,
    /// The count of sent bytes that have left the line's queue, and when that was last updated.
    passed: (u64, Time),
    /// The count of sent bytes when a probe was last acknowledged, and that time.
    at_last_probe: (u64, Time),
    ping: Option<Ping>,
    /// Until when the window applies to user events and queries.
    origin_until: Time,
}

#[derive(Debug)]
struct Ping {
    seq: u32,
    sent: Time,
    /// The count of bytes that were sent before it.
    follows: u64,
}

impl Default for SendWindow {
    fn default() -> Self {
        Self {
            size: BYTES_AT_START,
            passed: (0, Time::ZERO),
            at_last_probe: (0, Time::ZERO),
            ping: None,
            origin_until: Time::ZERO,
        }
    }
}

impl Context {
    /// Returns how many bytes of gossip may be sent now, or `None` if there is no limit. Sends a ping once
    /// half of the window is in use.
    pub(crate) fn gossip_allowance(&mut self) -> Option<u64> {
        // A slow member has a fixed rate instead.
        if self.send_window.size >= BYTES_UNLIMITED || !self.observes() || self.is_own_line_slow() {
            return None;
        }
        // No ack could open the window, and gossip passes through TCP, which has its own.
        if self.receives_no_udp() {
            return None;
        }
        let sent = self.counters.packet_bytes_sent;
        let window = &mut self.send_window;
        let (passed, updated) = window.passed;
        let free = (self.now.since(updated).as_secs_f64() * FREE_BYTES_PER_SECOND) as u64;
        window.passed = (sent.min(passed.saturating_add(free)), self.now);
        let in_flight = sent - window.passed.0;
        let size = window.size;
        if 2 * in_flight >= size {
            self.ping_for_window()?;
        }
        Some(size.saturating_sub(in_flight))
    }

    /// Notes that the application has sent a user event or a query.
    pub(super) fn note_own_message(&mut self) {
        self.send_window.origin_until = self.now + ORIGIN_FOR;
    }

    /// Whether user events and queries must stay in their queues until the window opens.
    pub(crate) fn holds_user_messages(&mut self) -> bool {
        if self.now >= self.send_window.origin_until {
            return false;
        }
        let allowance = self.gossip_allowance();
        allowance.is_some_and(|bytes| bytes == 0 || self.receipts.is_behind())
    }

    /// Whether this node has as many events queued as its line is known to carry in a few seconds.
    /// Further events would be lost if the node stopped.
    pub(super) fn is_event_backlog_full(&mut self) -> bool {
        if self.is_own_line_slow() {
            let backlog = self.events.our_bytes() + self.receipts.unconfirmed_bytes();
            return backlog >= SLOW_BACKLOG_BYTES;
        }
        let window = self.send_window.size;
        if window >= BYTES_UNLIMITED {
            return false;
        }
        let backlog = self
            .events
            .our_bytes()
            .max(self.receipts.unconfirmed_bytes());
        backlog >= window && self.gossip_allowance().is_some()
    }

    /// Returns `None` if no member can be pinged, as in a cluster of Serf agents.
    fn ping_for_window(&mut self) -> Option<()> {
        let timeout = self.usual_round_trip() + PING_TIMEOUT;
        let awaited = self.send_window.ping.as_ref();
        if awaited.is_some_and(|ping| self.now.since(ping.sent) < timeout) {
            return Some(());
        }
        // One member may be busy, or have a slow line itself.
        let members = self.choose_for_test(2, |_| true);
        members.first()?;
        let ping = Ping {
            seq: self.next_seq(),
            sent: self.now,
            follows: self.counters.packet_bytes_sent,
        };
        for id in members {
            self.send_test_ping(ping.seq, id);
        }
        self.send_window.ping = Some(ping);
        Some(())
    }

    /// Lets a probe's ack confirm earlier traffic too. Otherwise a burst that has long passed, such as
    /// the gossip after a join, would hold up the next event.
    pub(super) fn confirm_window_by_probe(&mut self, round_trip: Duration) {
        let window = &mut self.send_window;
        let (sent_before, counted) = window.at_last_probe;
        let probe_followed_them = self.now.since(counted) >= round_trip;
        if probe_followed_them {
            window.passed.0 = window.passed.0.max(sent_before);
        }
        window.at_last_probe = (self.counters.packet_bytes_sent, self.now);
    }

    /// Handles an ack. Returns whether it opens the window.
    pub(crate) fn window_ping_acked(&mut self, seq: u32) -> bool {
        let prompt = self.usual_round_trip() + PROMPT;
        let window = &mut self.send_window;
        let Some(ping) = window.ping.take_if(|ping| ping.seq == seq) else {
            return false;
        };
        window.passed.0 = window.passed.0.max(ping.follows);
        if self.now.since(ping.sent) <= prompt {
            window.size *= 2;
        }
        true
    }
}
