//! Rushes: handling more user events and queries than regular gossip rounds can carry.
//!
//! Members remember the last [`crate::Config::event_buffer_size`] Lamport times (512 everywhere, as
//! in Serf) and reject anything older. A message must therefore reach every member before the clock
//! advances that far. Four mechanisms ensure this:
//!
//! - **Rushes.** While more than [`CALM_MAX`] messages are queued, packets are sent ten times per
//!   gossip interval: this node's own messages first, then the oldest. Each packet goes to many
//!   members, and its messages then leave the queue. Serf sends the newest first, so the oldest
//!   would wait until no member accepts them. Only two large events fit in a packet, so a rush that
//!   cannot empty the queues is followed by the next one sooner.
//! - **Rate limiting.** In the time a message takes to reach every member, the cluster's user
//!   events may together advance the clock by half of the remembered range. A member that tries to
//!   send more must wait, as must a member with too many unsent messages.
//! - **Receipts.** A member that sends many events also waits for proof that they pass its own
//!   line. See `context/receipts.rs`.
//! - **Repair.** A member that takes part in a rush fetches the events that it has missed. See
//!   `node/serf/user_events/repair.rs`.
//!
//! Differs from Serf: it accepts any number of events from the application, and loses most of them.

use thane_wire::limits::COMPOUND_PARTS_MAX;

use crate::context::Context;
use crate::context::queues::{CALM_MAX, Queue};
use crate::context::send_rate::RUSH_GAP;
use crate::gossip::broadcast_queue::Whose;
use crate::node::dissemination::Dissemination;
use crate::timers::Timer;
use crate::util::formulas::retransmit_limit;
use crate::util::time::Time;

/// Maximum number of distinct packets per rush and queue.
const PACKETS_MAX: usize = 8;
/// Maximum number of packets sent per rush and queue, across all receivers.
const SENDS_MAX: usize = 64;
/// Maximum number of members to which this node sends its own messages directly. In larger
/// clusters, those members forward them.
const OWN_RECEIVERS_MAX: usize = 32;
/// The same while this node is behind, so that every packet of a rush fits in [`SENDS_MAX`].
const OWN_RECEIVERS_BEHIND: usize = SENDS_MAX / PACKETS_MAX;
/// Time between rushes while this node is behind, as a fraction of the gossip interval. Rushes then
/// carry a quarter more full-size events than the rate limit admits. Larger rushes would overflow the
/// socket's send buffer instead.
const GAP_BEHIND: f64 = RUSH_GAP / 2.0;

/// The rush schedule.
#[derive(Debug, Default)]
pub(super) struct Rush {
    last: Option<Time>,
    /// Whether a timer is set for the next rush.
    is_set: bool,
    /// Whether the last rush used up its packets, and left messages in a queue.
    is_behind: bool,
}

/// What one part of a rush has done.
#[derive(Debug, Clone, Copy)]
struct Sent {
    /// The number of packets, across all receivers.
    packets: usize,
    /// Whether the limits of a rush ended it, as opposed to an empty queue or a slow line.
    is_exhausted: bool,
}

impl Dissemination {
    /// Runs at the end of every input, and schedules a rush if too many messages are queued.
    pub(in crate::node) fn wake_rush(&mut self, cx: &mut Context) {
        let interval = cx.config.gossip_interval;
        if cx.events.len() > CALM_MAX || cx.queries.len() > CALM_MAX {
            cx.send_rate.crowded = Some(cx.now);
        }
        // Keep rushing until the queues are empty, so that the clock does not leave the remaining
        // messages behind.
        let is_needed = cx
            .send_rate
            .crowded
            .is_some_and(|needed| cx.now.since(needed) <= interval)
            && !(cx.events.is_empty() && cx.queries.is_empty());
        let is_possible = !interval.is_zero() && cx.held.is_none() && cx.detector_has_peers();
        if !is_needed || !is_possible || self.rush.is_set {
            return;
        }
        let gap = if self.rush.is_behind {
            GAP_BEHIND
        } else {
            RUSH_GAP
        };
        let next = self
            .rush
            .last
            .map_or(cx.now, |last| last + interval.mul_f64(gap));
        cx.timers.set(next.max(cx.now), Timer::Rush);
        self.rush.is_set = true;
    }

    pub(in crate::node) fn rush_tick(&mut self, cx: &mut Context) {
        self.rush.is_set = false;
        self.rush.last = Some(cx.now);
        if cx.gossip_must_wait() {
            return;
        }
        cx.counters.rushes += 1;
        let limit = retransmit_limit(cx.config.retransmit_mult, cx.table.with_status()) as usize;
        // Serf members do not fetch what they have missed, so they keep their direct copies.
        let own_receivers = if self.rush.is_behind && !cx.ring.has_outsiders {
            OWN_RECEIVERS_BEHIND.max(limit)
        } else {
            OWN_RECEIVERS_MAX.max(limit)
        };
        self.rush.is_behind = false;
        for queue in [Queue::Queries, Queue::Events] {
            let ours = Self::send_oldest(cx, queue, Whose::Ours, own_receivers, SENDS_MAX);
            let sends_left = SENDS_MAX - ours.packets;
            let others = Self::send_oldest(cx, queue, Whose::Anybodys, limit, sends_left);
            self.rush.is_behind |= others.is_exhausted && !cx.queue_of(queue).is_empty();
        }
    }

    /// Sends the oldest messages to `members` members and removes them from the queue. The first
    /// packet may exceed `sends_max`, which caps the count in the result.
    fn send_oldest(
        cx: &mut Context,
        queue: Queue,
        whose: Whose,
        members: usize,
        sends_max: usize,
    ) -> Sent {
        let own = cx.own;
        let mut sends = 0;
        let mut distinct = 0;
        let room = cx.packet_room();
        let is_exhausted = loop {
            if distinct == PACKETS_MAX {
                break true;
            }
            // A packet beyond the rate is dropped, and no other member has this node's own messages yet.
            // The application then waits for the line.
            if cx.queue_of(queue).ours() > 0 && cx.is_own_rate_used_up() {
                break false;
            }
            if cx.holds_user_messages() {
                break false;
            }
            let mut to = cx.successors().to_vec();
            let random = if cx.ring.has_outsiders {
                members
            } else {
                members.saturating_sub(to.len())
            };
            to.extend(cx.table.choose(&mut cx.rng, random, |id, entry| {
                id != own && entry.is_live() && !to.contains(&id)
            }));
            if to.is_empty() {
                break false;
            }
            if sends + to.len() > sends_max.max(to.len()) {
                break true;
            }
            let messages = cx
                .queue_of(queue)
                .take_oldest(whose, room, COMPOUND_PARTS_MAX);
            if messages.is_empty() {
                break false;
            }
            distinct += 1;
            sends += to.len();
            cx.send_copies(&messages, &to, to.first().copied());
        };
        Sent {
            packets: sends.min(sends_max),
            is_exhausted,
        }
    }
}
