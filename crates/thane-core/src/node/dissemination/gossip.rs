//! Gossip rounds and the contents of their packets.

use std::sync::Arc;
use std::time::Duration;

use thane_wire::packet::Checksum;

use crate::api::member::State;
use crate::api::notice::{Level, Subsystem};
use crate::context::Context;

use crate::context::queues::{bytes_of, parts};
use crate::gossip::broadcast_queue::Message;
use crate::layer::registry::Layers;
use crate::node::detector::FailureDetector;
use crate::node::dissemination::Dissemination;
use crate::timers::Timer;
use crate::util::member_id::MemberId;
use crate::util::time::Time;

/// The gossip schedule. No timer is set while there is nothing to send, so an idle node does not
/// wake five times a second. Rounds keep their phase across idle periods.
#[derive(Debug, Default)]
pub(in crate::node) struct GossipClock {
    /// When the next round is due, which may be in the past while gossip is idle. `None` if gossip
    /// is disabled.
    next: Option<Time>,
    /// Whether a timer is set for the next round.
    awake: bool,
}

impl GossipClock {
    pub(in crate::node) fn start(&mut self, first: Time) {
        self.next = Some(first);
    }

    /// The number of rounds skipped before `now` because there was nothing to send.
    fn slept(&self, now: Time, interval: Duration) -> u32 {
        match self.next {
            Some(next) if !self.awake && next < now => {
                let rounds = now.since(next).as_nanos().div_ceil(interval.as_nanos());
                u32::try_from(rounds).unwrap_or(u32::MAX)
            }
            _ => 0,
        }
    }
}

/// Returns whether both slices point to the same messages in the same order.
fn are_same(some: &[Arc<Message>], others: &[Arc<Message>]) -> bool {
    some.len() == others.len()
        && some
            .iter()
            .zip(others)
            .all(|(one, other)| Arc::ptr_eq(one, other))
}

impl Dissemination {
    pub(in crate::node) fn gossip_sleeps(&self) -> bool {
        self.clock.next.is_some() && !self.clock.awake
    }

    /// Returns whether gossip rounds are needed. Rounds are always needed while there is a suspect,
    /// because a late round reveals that this node was paused and must extend its suspicions.
    pub(in crate::node) fn gossip_is_wanted(cx: &Context, layers: &Layers) -> bool {
        cx.table.known() > 1 && !Self::is_silent(cx, layers) || cx.table.suspect() > 0
    }

    fn is_silent(cx: &Context, layers: &Layers) -> bool {
        cx.nothing_to_gossip() && cx.mark_queue.is_empty() && layers.are_silent()
    }

    /// The number of skipped rounds that have not been counted yet.
    pub(in crate::node) fn gossip_rounds_slept(&self, cx: &Context) -> u64 {
        self.clock.slept(cx.now, cx.config.gossip_interval).into()
    }

    /// Runs at the end of every input, and schedules the next round if there is something to send.
    pub(in crate::node) fn wake_gossip(&mut self, cx: &mut Context, layers: &mut Layers) {
        if !self.gossip_sleeps() || !Self::gossip_is_wanted(cx, layers) {
            return;
        }
        let interval = cx.config.gossip_interval;
        let slept = self.clock.slept(cx.now, interval);
        cx.counters.gossip_rounds += u64::from(slept);
        if let Some(next) = &mut self.clock.next {
            *next += interval * slept;
            cx.timers.set(*next, Timer::GossipTick);
            self.clock.awake = true;
        }
    }

    pub(in crate::node) fn gossip_tick(&mut self, cx: &mut Context, layers: &mut Layers) {
        self.clock = GossipClock {
            next: Some(cx.now + cx.config.gossip_interval),
            awake: false,
        };
        if !cx.gossip_must_wait() {
            Self::gossip_round(cx, layers);
        }
    }

    /// Sends queued messages to a few random members. Recently dead members are eligible too, so
    /// that they can refute. (memberlist: `state.go`, gossip.)
    pub(in crate::node) fn gossip_round(cx: &mut Context, layers: &mut Layers) {
        cx.counters.gossip_rounds += 1;
        Self::gossip_once(cx, layers);
    }

    fn gossip_once(cx: &mut Context, layers: &mut Layers) {
        if Self::is_silent(cx, layers) {
            return;
        }
        let own = cx.own;
        let now = cx.now;
        let window = cx.config.gossip_to_the_dead_time;
        let mut receivers = cx.choose_near(cx.config.gossip_nodes, |id, entry| {
            id != own
                && match entry.state {
                    State::Alive | State::Suspect => true,
                    State::Dead => now.since(entry.state_since()) <= window,
                    State::Left | State::Forgotten => false,
                }
        });
        layers.add_listeners(cx, &mut receivers);
        Self::gossip_to(cx, layers, &receivers);
    }

    /// Sends queued messages to each of these members, reusing the encoded packet while the
    /// messages stay the same.
    ///
    /// A dead member receives only its own death notice, so that it can refute. Differs from Serf:
    /// there, it receives everything, so two clusters merge if a member of another cluster has
    /// taken over the address.
    pub(in crate::node) fn gossip_to(
        cx: &mut Context,
        layers: &mut Layers,
        receivers: &[MemberId],
    ) {
        let mut last: Option<(Vec<Arc<Message>>, Checksum, Vec<u8>)> = None;
        for &id in receivers {
            if cx.table[id].state == State::Dead {
                let to = cx.table[id].reached_at();
                FailureDetector::send_accusation(cx, id, to);
                continue;
            }
            if cx.withholds_gossip_from(Some(id)) {
                continue;
            }
            let mut messages = Vec::new();
            let room = cx.packet_room();
            let layers_first = layers.speak_to(cx, id);
            if layers_first == Some(true) {
                layers.take_gossip(cx, id, room, &mut messages);
            }
            let left = room - bytes_of(&messages);
            cx.take_gossip(left, &mut messages);
            cx.take_marks(id, room - bytes_of(&messages), &mut messages);
            if layers_first == Some(false) {
                layers.take_gossip(cx, id, room - bytes_of(&messages), &mut messages);
            }
            if messages.is_empty() {
                continue;
            }
            cx.count_gossip(bytes_of(&messages));
            let to = cx.table[id].reached_at();
            if cx.needs_tunnel(id) || cx.identities.is_some() || cx.log.affects_packets() {
                cx.send_to_member(id, to, &parts(&messages));
                continue;
            }
            let checksum = cx.checksum_for(id);
            let packet: Vec<u8> = match last.take() {
                Some((others, same, packet))
                    if same == checksum && are_same(&others, &messages) =>
                {
                    packet
                }
                _ => cx.seal(checksum, &parts(&messages)),
            };
            cx.send_sealed(to, packet.clone());
            last = Some((messages, checksum, packet));
        }
    }

    /// Checks the depth of Serf's queues. (Serf: `serf.go`, checkQueueDepth.)
    pub(in crate::node) fn queue_tick(cx: &mut Context) {
        cx.timers
            .set(cx.now + cx.config.queue_check_interval, Timer::QueueTick);
        let max = cx.queue_depth_max();
        let queues = [
            ("intent", &mut cx.intents),
            ("query", &mut cx.queries),
            ("event", &mut cx.events),
        ];
        let depths = queues.map(|(name, queue)| (name, queue.len(), queue.prune(max)));
        for (name, depth, dropped) in depths {
            cx.counters.broadcasts_pruned += dropped as u64;
            if depth >= cx.config.queue_depth_warning {
                cx.notice(Level::Warn, Subsystem::Serf, "queue_depth", None, || {
                    format!(
                        "the {name} queue holds {depth} messages; dropped {dropped} that exceeded \
                         the limit"
                    )
                });
            }
        }
    }
}
