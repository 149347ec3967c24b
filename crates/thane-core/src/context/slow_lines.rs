//! Members on slow lines, and the members that send them updates.
//!
//! Gossip costs each member about a dozen packets per update, which a modest stream of writes turns
//! into more than a slow line carries. A member whose own traffic fills its line therefore announces
//! [`Capabilities::SLOW_LINE`]. The layers then leave it out of their gossip, and its *sponsor*, the
//! next fast member on the [ring](super::ring), sends it each update once.
//!
//! The core's own gossip reaches a slow member as usual, but only up to a rate. Each member receives
//! about as much gossip as it sends, so each sender can enforce that rate from its own count.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::Context;
use super::line::DELAY_MAX;
use super::queues::{are_for_users, bytes_of, parts};
use super::ring::position;
use super::streams::Stream;
use crate::gossip::broadcast_queue::Message;
use crate::membership::capabilities::Capabilities;
use crate::membership::entry::Entry;
use crate::util::member_id::MemberId;
use crate::util::time::Time;

/// The rate of the layers' packets that one member may send to a slow member, and that a slow member
/// may send in all, together with a series of its user events. It is a third of 64 kbit/s, which leaves
/// room for probes and streams.
const BYTES_PER_SECOND: u32 = 2700;
/// The rate at which a slow member sends while its line has a queue, so that the queue drains.
const DRAINING_BYTES_PER_SECOND: u32 = 700;
/// The rate of the core's gossip on a slow line. It allows for about one update in two seconds. Without
/// a limit, accusations and their refutations would fill the line, and so cause more accusations.
const GOSSIP_BYTES_PER_SECOND: u32 = 1500;
/// The rate of user events that only slow members can pass on. It is below the rate of a line that is
/// draining, so that no member in the chain has to drop any.
const CHAIN_BYTES_PER_SECOND: u32 = 600;
/// How far ahead of their rate the packets may be.
const BURST: Duration = Duration::from_millis(1500);
/// The round trip that the failure detector allows a slow member. Some routers queue this long.
pub(super) const ROUND_TRIP_MAX: Duration = Duration::from_secs(3);
/// The approximate size of a packet's headers and encryption.
const PACKET_OVERHEAD: usize = 75;
/// How long the [`Wards`] of a layer are reused. Computing them visits every member.
const WARDS_AGE_MAX: Duration = Duration::from_millis(500);

#[derive(Debug, Default)]
pub(crate) struct SlowLines {
    /// Whether any member has ever announced a slow line. Until then, none of this costs anything.
    is_in_use: bool,
    /// When the packets to each slow member, or from this node, will be back within their rate.
    busy_until: BTreeMap<MemberId, Time>,
    /// The same for the gossip that this node has sent while slow members could receive it.
    gossip_busy_until: Time,
    wards: BTreeMap<u8, (Arc<Wards>, Time)>,
}

/// The slow members that this node looks after in one layer.
#[derive(Debug, Default)]
pub(crate) struct Wards {
    /// The members whose sponsor this node is.
    pub(crate) sponsored: Vec<Arc<str>>,
    /// The members whose sponsor it would be next. It checks on them, in case that one has failed.
    pub(crate) backed: Vec<Arc<str>>,
    /// Whether another live member has a fast line.
    pub(crate) has_fast_peer: bool,
}

impl Wards {
    pub(crate) fn all(&self) -> impl Iterator<Item = &Arc<str>> {
        self.sponsored.iter().chain(&self.backed)
    }
}

pub(crate) fn is_slow(entry: &Entry) -> bool {
    entry.abilities.has(Capabilities::SLOW_LINE)
}

/// The time that a packet with this many bytes of messages takes at a rate.
fn time_for(bytes: usize, bytes_per_second: u32) -> Duration {
    Duration::from_secs((bytes + PACKET_OVERHEAD) as u64) / bytes_per_second
}

impl Context {
    pub(crate) fn has_slow_line(&self, id: MemberId) -> bool {
        is_slow(&self.table[id])
    }

    pub(crate) fn is_own_line_slow(&self) -> bool {
        self.config.abilities.has(Capabilities::SLOW_LINE)
    }

    /// The round trip that the failure detector must allow this member. It is zero unless either end
    /// has announced a slow line, or this node's own line is delayed.
    pub(crate) fn allowed_delay(&self, id: MemberId) -> Duration {
        if self.is_path_slow(id) {
            ROUND_TRIP_MAX
        } else {
            ROUND_TRIP_MAX.min(2 * self.line_delay())
        }
    }

    /// Handles a live member's announcement.
    pub(crate) fn note_line_of(&mut self, id: MemberId) {
        self.slow_lines.is_in_use |= self.has_slow_line(id);
    }

    /// Counts a packet against the rate of whichever line is slow. Returns false if it
    /// must be dropped.
    pub(crate) fn fits_slow_line(&mut self, to: MemberId, bytes: usize) -> bool {
        self.fits_rate(to, bytes, BYTES_PER_SECOND)
    }

    /// Counts a packet of user events for a confirmer, against the rate of whichever line is slow.
    pub(super) fn count_own_events(&mut self, confirmer: MemberId, bytes: usize) {
        let rate = if self.has_slow_line(confirmer) {
            CHAIN_BYTES_PER_SECOND
        } else {
            BYTES_PER_SECOND
        };
        self.fits_rate(confirmer, bytes, rate);
    }

    fn fits_rate(&mut self, to: MemberId, bytes: usize, bytes_per_second: u32) -> bool {
        let now = self.now;
        let (line, rate) = match (self.is_own_line_slow(), self.is_line_delayed()) {
            (true, true) => (self.own, DRAINING_BYTES_PER_SECOND),
            (true, false) => (self.own, bytes_per_second),
            (false, _) => (to, bytes_per_second),
        };
        let busy_until = self.slow_lines.busy_until.entry(line).or_insert(now);
        let fits = busy_until.since(now) < BURST;
        if fits {
            *busy_until = now.max(*busy_until) + time_for(bytes, rate);
        }
        fits
    }

    /// Whether a state exchange that can wait should do so, because another one is using a line that is
    /// slow. Each carries all members, so they would mostly repeat each other.
    pub(crate) fn defers_state_exchange(&self) -> bool {
        let is_limited = self.is_own_line_slow() || self.is_line_delayed() || self.starts_slowly();
        is_limited && self.is_exchanging_state()
    }

    pub(crate) fn is_exchanging_state(&self) -> bool {
        self.state_exchanges().next().is_some()
    }

    /// Whether a comparison that a peer has just begun should be turned away for the same reason.
    pub(crate) fn turns_away_comparison(&self) -> bool {
        self.is_own_line_slow() && self.state_exchanges().nth(1).is_some()
    }

    /// The state exchanges that are using this node's line, whichever side has begun them.
    fn state_exchanges(&self) -> impl Iterator<Item = &Stream> {
        self.streams.values().filter(|stream| {
            // An old exchange that has not connected is probably with a host that is down.
            let may_progress = stream.connected || self.now.since(stream.begun) < DELAY_MAX;
            let is_comparison = stream.talk.is_some_and(|talk| talk.layer == 0);
            may_progress && (stream.purpose.exchanges_state() || is_comparison)
        })
    }

    /// Whether the line to this member is slow at either end.
    pub(crate) fn is_path_slow(&self, to: MemberId) -> bool {
        self.is_own_line_slow() || self.has_slow_line(to)
    }

    /// Whether this node's line is slow, and has used up the rate of [`Context::fits_slow_line`].
    pub(crate) fn is_own_rate_used_up(&self) -> bool {
        self.is_own_line_slow() && self.is_rate_used_up(self.own)
    }

    /// Whether the line to this member is slow at either end, and has used up its rate.
    pub(super) fn is_rate_used_up_to(&self, to: MemberId) -> bool {
        if self.is_own_line_slow() {
            return self.is_rate_used_up(self.own);
        }
        self.has_slow_line(to) && self.is_rate_used_up(to)
    }

    fn is_rate_used_up(&self, line: MemberId) -> bool {
        let busy_until = self.slow_lines.busy_until.get(&line);
        busy_until.is_some_and(|until| until.since(self.now) >= BURST)
    }

    /// Sends a packet of gossip to members, as far as slow lines allow. `first` is this node's first
    /// successor on the ring. It gets the packet even if the rate of gossip is used up, so that a chain
    /// of such copies reaches every member.
    pub(crate) fn send_copies(
        &mut self,
        packet: &[Arc<Message>],
        receivers: &[MemberId],
        first: Option<MemberId>,
    ) {
        let bytes = bytes_of(packet);
        // Applications can send more than any slow line carries. The rate of statements about members is
        // low, and failure detection depends on them.
        let is_for_users = are_for_users(packet);
        for &id in receivers {
            let is_allowed = if Some(id) != first {
                !self.withholds_gossip_from(Some(id))
            } else if is_for_users && self.is_path_slow(id) {
                self.fits_rate(id, bytes, GOSSIP_BYTES_PER_SECOND)
            } else {
                true
            };
            if is_allowed {
                self.send_to_member(id, self.table[id].reached_at(), &parts(packet));
                self.measure_sent(packet);
                self.count_gossip(bytes);
            }
        }
    }

    fn has_gossip_to_spare(&self) -> bool {
        self.slow_lines.gossip_busy_until.since(self.now) < BURST
    }

    /// Whether gossip for this member, or for an unknown one, could overload its line or this node's.
    pub(crate) fn withholds_gossip_from(&self, to: Option<MemberId>) -> bool {
        let is_slow = to.map_or(self.slow_lines.is_in_use, |id| self.has_slow_line(id));
        self.must_save_gossip() || is_slow && !self.has_gossip_to_spare()
    }

    /// Whether more gossip would overload this node's own line.
    pub(crate) fn must_save_gossip(&self) -> bool {
        !self.has_gossip_to_spare() && (self.is_own_line_slow() || self.is_line_delayed())
    }

    /// Counts gossip that this node sends to any member.
    pub(crate) fn count_gossip(&mut self, bytes: usize) {
        if self.has_gossip_to_spare() {
            let busy_until = &mut self.slow_lines.gossip_busy_until;
            *busy_until = self.now.max(*busy_until) + time_for(bytes, GOSSIP_BYTES_PER_SECOND);
        }
    }

    /// Forgets the lines that are within their rate.
    pub(crate) fn forget_idle_lines(&mut self) {
        let now = self.now;
        self.slow_lines.busy_until.retain(|_, until| *until > now);
    }

    /// Returns this node's wards among the members of a layer, or `None` if no line is slow.
    pub(crate) fn wards(&mut self, layer: u8) -> Option<Arc<Wards>> {
        if !self.slow_lines.is_in_use && !self.is_own_line_slow() {
            return None;
        }
        let cached = self.slow_lines.wards.get(&layer);
        if let Some((wards, _)) = cached.filter(|(_, at)| self.now.since(*at) < WARDS_AGE_MAX) {
            return Some(Arc::clone(wards));
        }
        let wards = Arc::new(self.find_wards(layer));
        self.slow_lines
            .wards
            .insert(layer, (Arc::clone(&wards), self.now));
        Some(wards)
    }

    fn find_wards(&self, layer: u8) -> Wards {
        let own = position(&self.config.name);
        let distance = |entry: &Entry| own.wrapping_sub(position(&entry.name));
        let mut wards = Wards::default();
        let mut slow = Vec::new();
        // The distances back to the two sponsors that precede this node.
        let mut sponsors = [u64::MAX; 2];
        for (id, entry) in self.table.iter() {
            let is_peer = entry.is_live() && entry.abilities.shares_layer(layer);
            if id == self.own || !is_peer || self.marks.contains_key(&id) {
                continue;
            }
            if is_slow(entry) {
                slow.push(entry);
                continue;
            }
            wards.has_fast_peer = true;
            sponsors[1] = sponsors[1].min(distance(entry));
            sponsors.sort_unstable();
        }
        if self.is_own_line_slow() {
            return wards;
        }
        for entry in slow {
            if distance(entry) < sponsors[0] {
                wards.sponsored.push(entry.name.clone());
            } else if distance(entry) < sponsors[1] {
                wards.backed.push(entry.name.clone());
            }
        }
        wards
    }
}
