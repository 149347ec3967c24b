//! Extra state exchanges while many members join.
//!
//! When many members start together, gossip does not deliver every announcement to every member. A
//! new member knows only a few peers, derives a low transmit limit from that, and often reaches
//! members that already have the update. Of a thousand members that start together, about one in a
//! hundred misses a member. It would have to wait for a scheduled state exchange, whose interval at
//! that size is three minutes. (Serf members gossip everything they learn in their first exchange.
//! Rapid's authors measured 45 s for a thousand of them to converge.)
//!
//! A node therefore exchanges state early when it expects more updates, either because an exchange
//! brought new members or because gossip announced many of them. It stops after an exchange that
//! brings no new members.
//!
//! Peers that support digests (see `digests`) are preferred. Those exchanges are cheap, so they
//! happen sooner, in small clusters too, and right after a join. With other peers, a node's first
//! exchange does not trigger an extra exchange: the first already brings the current member list,
//! and a single new member should put no extra load on the cluster.
//!
//! In a crowd of members with identities (see `context/identities/crowd.rs`), these exchanges
//! replace gossip about new members. They then continue until the crowd ends, one at a time, and
//! slow down if they take long.

use std::net::SocketAddr;
use std::time::Duration;

use crate::api::member::State;
use crate::context::Context;
use crate::context::slow_lines::is_slow;
use crate::membership::capabilities::Capabilities;
use crate::node::Node;
use crate::node::anti_entropy::AntiEntropy;
use crate::timers::Timer;
use crate::util::member_id::MemberId;
use crate::util::time::Time;

/// Maximum cluster size at which scheduled full exchanges are frequent enough.
const SMALL: usize = 16;
/// An extra exchange is triggered once the new members that gossip has announced since the last
/// exchange make up this fraction (1/n) of all known members.
const CROWD_SHARE: usize = 16;
/// Maximum number of extra exchanges per scheduled exchange.
const EXTRA_MAX: u32 = 8;
/// The regular interval divided by this number is the base gap between extra exchanges: one second
/// on a LAN. The actual gap is one to two times the base gap.
const PART: u32 = 30;
/// Minimum time between extra exchanges, per member. An exchange lists every member, so this caps
/// traffic at 200 KB/s.
const EACH: Duration = Duration::from_micros(500);
/// The factor by which the wait is shortened for exchanges that begin with a digest.
const QUICK: u32 = 10;
/// The same factor in a crowd, where each exchange needs a TLS handshake.
const QUICK_IN_CROWD: u32 = 5;
/// In a crowd, the pause after an exchange is this multiple of its duration, up to this many base
/// gaps.
const BACKOFF: u32 = 3;

/// Members that have joined since the last state exchange.
#[derive(Debug, Default)]
pub(in crate::node) struct Newcomers {
    /// The number announced by gossip.
    heard: usize,
    /// The number learned from the exchange that is being merged.
    brought: usize,
    /// Whether an extra exchange is scheduled.
    due: bool,
    /// The number of extra exchanges since the last scheduled exchange, up to [`EXTRA_MAX`].
    used: u32,
    /// The target of the last extra exchange that began with a digest.
    asked: Option<SocketAddr>,
    /// The earliest time for the next exchange in a crowd.
    paused_until: Time,
}

impl Node {
    /// Records a member that the detector did not know before.
    pub(in crate::node) fn newcomer(&mut self, in_exchange: bool) {
        if self.detector.catching_up {
            return;
        }
        self.cx.note_newcomer(in_exchange);
        self.anti_entropy.exchange_soon_in_crowd(&mut self.cx);
        if in_exchange {
            self.anti_entropy.newcomers.brought += 1;
            return;
        }
        self.anti_entropy.newcomers.heard += 1;
        if self.anti_entropy.newcomers.heard * CROWD_SHARE >= self.cx.table.known() {
            self.exchange_soon();
        }
    }

    /// Runs after merging a peer's state. The peer already knows the members that gossip announced,
    /// or soon will.
    pub(in crate::node) fn newcomers_merged(&mut self, was_catching_up: bool) {
        self.anti_entropy.newcomers.heard = 0;
        if was_catching_up && self.cx.table.known() > SMALL {
            self.cx.presume_crowd();
            self.anti_entropy.exchange_soon_in_crowd(&mut self.cx);
        }
        let has_brought = std::mem::take(&mut self.anti_entropy.newcomers.brought) > 0;
        if has_brought || was_catching_up && self.next_comparison_peer().is_some() {
            self.exchange_soon();
        }
    }

    /// A random live member that supports digests, if this node may use them.
    pub(in crate::node) fn next_comparison_peer(&mut self) -> Option<MemberId> {
        if !self.may_compare() {
            return None;
        }
        let own = self.cx.own;
        let chosen = self.cx.table.choose(&mut self.cx.rng, 1, |id, entry| {
            let compares = entry.abilities.has(Capabilities::DIGESTS) && !is_slow(entry);
            id != own && entry.state == State::Alive && compares
        });
        chosen.first().copied()
    }

    pub(in crate::node) fn exchange_soon(&mut self) {
        let Newcomers { due, used, .. } = self.anti_entropy.newcomers;
        if due || used == EXTRA_MAX || self.cx.config.push_pull_interval.is_zero() {
            return;
        }
        let quick = if self.next_comparison_peer().is_some() {
            QUICK
        } else {
            1
        };
        if quick == 1 && self.cx.table.known() <= SMALL {
            return;
        }
        self.anti_entropy.newcomers.used += 1;
        let gap = base_gap(&self.cx) / quick;
        self.anti_entropy.schedule_extra(&mut self.cx, gap);
    }

    pub(in crate::node) fn extra_push_pull(&mut self) {
        if self.cx.defers_state_exchange() {
            let later = self.cx.now + self.cx.config.probe_interval;
            self.cx.timers.set(later, Timer::ExtraPushPull);
            return;
        }
        self.anti_entropy.newcomers.due = false;
        self.anti_entropy.newcomers.heard = 0;
        let is_paused =
            self.cx.is_in_crowd() && self.cx.now < self.anti_entropy.newcomers.paused_until;
        if !is_paused && !self.cx.push_pull_must_wait() {
            self.cx.note_extra_exchange();
            // Assume the longest pause until the exchange is over.
            self.anti_entropy
                .pause_after_exchange(&mut self.cx, Duration::MAX);
            self.cx.counters.extra_push_pulls += 1;
            match self.next_comparison_peer() {
                Some(id) => {
                    self.anti_entropy.newcomers.asked = Some(self.cx.table[id].reached_at());
                    self.exchange_state_with(id);
                }
                None => self.push_pull_with_random_peer(),
            }
        }
        self.anti_entropy.exchange_soon_in_crowd(&mut self.cx);
    }

    /// Retries a failed extra exchange with a different member. A new member does not yet know
    /// which members are dead, and it needs the state of the layers, such as topic definitions.
    pub(in crate::node) fn retry_with_another_peer(&mut self, silent: SocketAddr) {
        if self
            .anti_entropy
            .newcomers
            .asked
            .take_if(|asked| *asked == silent)
            .is_some()
        {
            self.exchange_soon();
        }
    }
}

impl AntiEntropy {
    /// These exchanges do not count against [`EXTRA_MAX`], since only new members prolong a crowd.
    fn exchange_soon_in_crowd(&mut self, cx: &mut Context) {
        if cx.is_in_crowd() && !self.newcomers.due {
            self.schedule_extra(cx, base_gap(cx) / QUICK_IN_CROWD);
        }
    }

    fn schedule_extra(&mut self, cx: &mut Context, gap: Duration) {
        self.newcomers.due = true;
        // Add jitter, so that nodes do not all exchange at the same moment.
        let wait = gap.mul_f64(1.0 + cx.rng.unit());
        cx.timers.set(cx.now + wait, Timer::ExtraPushPull);
    }

    /// Delays the next exchange in a crowd. A slow exchange indicates busy machines or a busy
    /// network.
    pub(in crate::node) fn pause_after_exchange(&mut self, cx: &mut Context, took: Duration) {
        self.newcomers.paused_until = cx.now + took.min(base_gap(cx)) * BACKOFF;
    }

    /// Resets the budget of extra exchanges when a scheduled exchange is due.
    pub(in crate::node) fn allow_extra_push_pulls(&mut self) {
        self.newcomers.used = 0;
    }
}

fn base_gap(cx: &Context) -> Duration {
    let members = u32::try_from(cx.table.known()).unwrap_or(u32::MAX);
    (cx.config.push_pull_interval / PART).max(EACH * members)
}
