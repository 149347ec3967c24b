//! Catching up: fetching the user events that [repair](super::repair) has left behind.
//!
//! A member that stalls for a second during a burst misses more events than count as recent. It
//! fetches them one range at a time, from the events that other members [retain](super::buffer).

use std::ops::Range;

use super::buffer::EventBuffer;
use crate::api::member::State;
use crate::context::Context;
use crate::context::packets::Receiver;
use crate::context::slow_lines::is_slow;
use crate::context::streams::{Purpose, Stream};
use crate::membership::capabilities::Capabilities;
use crate::membership::entry::Entry;
use crate::util::member_id::MemberId;

/// Maximum number of members queried for one range. Members that share a host stall together, and
/// this covers every peer in the clusters that allow the highest rate.
const ASKED_MAX: usize = 8;
/// How long to wait for a response, in gossip intervals. A busy member needs a few, and one that has
/// stalled too must not use up the time for which events are retained.
const RESPONSE_ROUNDS: u32 = 5;
/// One request covers this fraction (1/n) of the recent range. Catching up is then twice as fast as
/// the highest rate of events, and a response still fits in the queues of subscribers.
const RANGE_SHARE: u64 = 2;
/// A request also covers this fraction (1/n) of the recent range before a gap. Several events can
/// share a time, so those times may be incomplete too.
const MARGIN_SHARE: u64 = 8;

/// The progress through the Lamport times that have no event.
#[derive(Debug, Default)]
pub(super) struct CatchUp {
    /// The times being fetched. Earlier gaps have been filled or given up.
    times: Range<u64>,
    /// The members that have been queried for them.
    asked: Vec<MemberId>,
}

impl CatchUp {
    /// Works on the first gap within `passed`. Returns whether another step must follow.
    pub(super) fn step(
        &mut self,
        cx: &mut Context,
        buffer: &EventBuffer,
        passed: Range<u64>,
    ) -> bool {
        // Late events are accepted only during a burst, and a slow line cannot carry one.
        if !cx.expects_late_copies() || cx.is_own_line_slow() {
            return false;
        }
        let start = self.times.start.max(passed.start);
        let Some(gap) = buffer.first_gap(start..passed.end) else {
            self.begin(passed.end..passed.end);
            return false;
        };
        if !self.times.contains(&gap) {
            let end =
                gap.saturating_add((cx.config.event_buffer_size as u64).div_ceil(RANGE_SHARE));
            self.begin(gap..end.min(passed.end));
        }
        if cx.is_line_delayed() || self.awaits_response(cx) {
            return true;
        }
        match self.choose_peer(cx) {
            Some(id) => self.ask(cx, id),
            // Not every Lamport time has an event, so a gap that persists may not be a loss.
            None => self.begin(self.times.end..self.times.end),
        }
        true
    }

    fn begin(&mut self, times: Range<u64>) {
        self.times = times;
        self.asked.clear();
    }

    fn awaits_response(&self, cx: &Context) -> bool {
        let patience = cx.config.gossip_interval * RESPONSE_ROUNDS;
        let is_request = |stream: &&Stream| match &stream.purpose {
            Purpose::Compare { events, .. } => events.end == self.times.end,
            _ => false,
        };
        let mut requests = cx.streams.values().filter(is_request);
        requests.any(|stream| cx.now.since(stream.begun) < patience)
    }

    /// Chooses a member that may have the events, unless enough members have been queried.
    fn choose_peer(&self, cx: &mut Context) -> Option<MemberId> {
        if self.asked.len() == ASKED_MAX {
            return None;
        }
        let own = cx.own;
        let is_candidate = |id, entry: &Entry| {
            let is_new = id != own && !self.asked.contains(&id);
            is_new && may_retain_events(entry)
        };
        let chosen = cx.table.choose(&mut cx.rng, 1, is_candidate);
        chosen.first().copied()
    }

    fn ask(&mut self, cx: &mut Context, id: MemberId) {
        let margin = cx.config.event_buffer_size as u64 / MARGIN_SHARE;
        let purpose = Purpose::Compare {
            target: cx.table[id].name.clone(),
            events: self.times.start.saturating_sub(margin)..self.times.end,
        };
        self.asked.push(id);
        cx.counters.missing_events_asked_for += 1;
        cx.dial(cx.table[id].reached_at(), Receiver::Member(id), purpose);
    }
}

fn may_retain_events(entry: &Entry) -> bool {
    let required = Capabilities::DIGESTS | Capabilities::RETAINS_EVENTS;
    entry.state == State::Alive && entry.abilities.has(required) && !is_slow(entry)
}
