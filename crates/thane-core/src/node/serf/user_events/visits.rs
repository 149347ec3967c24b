//! The state exchanges in which a member offers late events, and asks for those that it is missing.
//!
//! A member visits one peer at a time. A slow line therefore carries each event once: by the time of the
//! second visit, that peer has received the events from the first.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use crate::api::member::State;
use crate::api::output::StreamId;
use crate::context::Context;
use crate::context::packets::Receiver;
use crate::context::slow_lines::is_slow;
use crate::context::streams::Purpose;
use crate::membership::capabilities::Capabilities;
use crate::membership::entry::Entry;
use crate::snapshot::ledger::Span;
use crate::timers::Timer;
use crate::util::member_id::MemberId;

/// The Lamport times that a visit compares. No event has them, which marks the exchange as a visit.
pub(crate) const VISIT_TIMES: Range<u64> = u64::MAX - 1..u64::MAX - 1;
/// Maximum number of peers that wait for a visit: the successors, and a few random members.
const WAITING_MAX: usize = 8;
/// Maximum number of consecutive exchanges with one peer that fail or bring no progress.
const ATTEMPTS_MAX: u32 = 5;
/// How long to wait for a connection, and after a failure, in gossip intervals. A peer that is still
/// out of reach must not hold up the others for a whole TCP timeout.
const PATIENCE_ROUNDS: u32 = 5;

#[derive(Debug)]
struct Visit {
    peer: Arc<str>,
    /// The exchange in progress.
    stream: Option<StreamId>,
    /// The events that the peer has asked for in its last response.
    wanted: Vec<Span>,
    attempts: u32,
}

#[derive(Debug, Default)]
pub(super) struct Visits {
    /// The first visit is the current one.
    waiting: VecDeque<Visit>,
    is_scheduled: bool,
}

impl Visits {
    pub(super) fn is_idle(&self) -> bool {
        self.waiting.is_empty()
    }

    pub(super) fn add(&mut self, cx: &mut Context, id: MemberId) {
        let peer = &cx.table[id].name;
        let is_waiting = self.waiting.iter().any(|it| it.peer == *peer);
        if is_waiting || self.waiting.len() == WAITING_MAX || !may_visit(cx) {
            return;
        }
        self.waiting.push_back(Visit {
            peer: Arc::clone(peer),
            stream: None,
            wanted: Vec::new(),
            attempts: 0,
        });
        self.schedule(cx, 0);
    }

    /// Returns what the peer has asked for, if this stream is a visit.
    pub(super) fn wanted_on(&self, stream: Option<StreamId>) -> Option<&[Span]> {
        let visit = self.waiting.front()?;
        (visit.stream == Some(stream?)).then_some(&visit.wanted)
    }

    /// Ends the current visit.
    pub(super) fn finish(&mut self) {
        self.waiting.pop_front();
    }

    /// Continues the current visit with another exchange.
    pub(super) fn repeat(&mut self, wanted: Vec<Span>, has_progressed: bool) {
        let Some(visit) = self.waiting.front_mut() else {
            return;
        };
        visit.stream = None;
        if has_progressed || visit.wanted != wanted {
            visit.attempts = 0;
        }
        visit.wanted = wanted;
    }

    /// Starts the next exchange, unless one is in progress. Returns whether it has started one.
    pub(super) fn step(&mut self, cx: &mut Context) -> bool {
        self.is_scheduled = false;
        while let Some(visit) = self.waiting.front_mut() {
            let id = cx.table.find(&visit.peer);
            let is_worthwhile = |id: &MemberId| cx.table[*id].is_live();
            let Some(id) = id.filter(is_worthwhile) else {
                self.finish();
                continue;
            };
            if let Some(stream) = visit.stream {
                let patience = cx.config.gossip_interval * PATIENCE_ROUNDS + cx.allowed_delay(id);
                let stream = cx.streams.get(&stream);
                if stream.is_some_and(|it| it.connected || cx.now.since(it.begun) < patience) {
                    self.schedule(cx, 0);
                } else {
                    visit.stream = None;
                    self.waiting.rotate_left(1);
                    self.schedule(cx, PATIENCE_ROUNDS);
                }
                return false;
            }
            if visit.attempts == ATTEMPTS_MAX {
                self.finish();
                continue;
            }
            let may_start = !cx.defers_state_exchange();
            if may_start {
                let purpose = Purpose::Compare {
                    target: Arc::clone(&visit.peer),
                    events: VISIT_TIMES,
                };
                let to = cx.table[id].reached_at();
                visit.attempts += 1;
                visit.stream = Some(cx.dial(to, Receiver::Member(id), purpose));
            }
            self.schedule(cx, 0);
            return may_start;
        }
        false
    }

    /// Schedules [`Self::step`] half a gossip interval after this many whole ones.
    fn schedule(&mut self, cx: &mut Context, rounds: u32) {
        if !std::mem::replace(&mut self.is_scheduled, true) {
            let interval = cx.config.gossip_interval;
            let next = cx.now + interval * rounds + interval / 2;
            cx.timers.set(next, Timer::LateEvents);
        }
    }
}

fn may_visit(cx: &Context) -> bool {
    cx.config.abilities.has(Capabilities::DIGESTS) && !cx.config.gossip_interval.is_zero()
}

/// Chooses up to `count` random members that can be visited, with fast lines if possible.
pub(super) fn choose_peers(cx: &mut Context, count: usize) -> Vec<MemberId> {
    if !may_visit(cx) {
        return Vec::new();
    }
    let own = cx.own;
    let is_peer = |id, entry: &Entry| {
        id != own && entry.state == State::Alive && entry.abilities.has(Capabilities::DIGESTS)
    };
    let is_fast_peer = |id, entry: &Entry| is_peer(id, entry) && !is_slow(entry);
    let fast = cx.table.choose(&mut cx.rng, count, is_fast_peer);
    if fast.is_empty() {
        cx.table.choose(&mut cx.rng, count, is_peer)
    } else {
        fast
    }
}
