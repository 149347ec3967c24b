//! User events that arrive before a new node knows which of them predate its first join.
//!
//! A node listens before it joins, and resolving the seeds can take seconds. If it has restarted without
//! a snapshot, a former peer may start a state exchange first, with events that the previous run has
//! handled. The first exchange therefore ends the history, whichever side starts it.
//!
//! Gossip is different. It carries only the events of the last moments, and shows that the cluster
//! already counts on this node. Its events wait briefly for a join in progress, and are otherwise
//! delivered.
//!
//! Differs from Serf: it skips earlier events only in the exchanges that it starts.

use std::time::Duration;

use bytes::Bytes;

use crate::api::event::Path;
use crate::context::Context;
use crate::context::search::Attempt;
use crate::node::Node;
use crate::timers::Timer;
use crate::util::time::Time;

/// How long events wait for the response to a join. Gossip that has merely overtaken the response is
/// less than a round trip ahead. After that, the join must be stuck at a seed that is down.
const HOLD_MAX: Duration = Duration::from_secs(1);
/// Maximum number of events that wait. Other members would not accept more than this as recent.
const HELD_MAX: usize = 512;
/// Maximum size of the events that wait, in bytes. It fits that many events of the default size.
const HELD_BYTES_MAX: usize = 256 << 10;

/// The state of a node that has not found a cluster yet.
#[derive(Debug, Default)]
pub(in crate::node) struct FirstJoin {
    /// Whether the application has announced a join without replay.
    is_without_replay: bool,
    /// The encoded events that wait, with their sources.
    held: Vec<(Bytes, Path)>,
    /// When events stop waiting. Set by the first one.
    held_until: Option<Time>,
}

impl FirstJoin {
    /// Whether the next state exchange with another member would end the history.
    pub(in crate::node) fn skips_history(&self, cx: &Context) -> bool {
        // The only seed starts the cluster, and so does the first member of a cell.
        let has_started_cluster = cx.search.seeds == Attempt::Succeeded || cx.fleet.is_placed;
        self.is_without_replay && !cx.has_cluster && !has_started_cluster
    }

    /// Notes that the application wants the earlier events after all.
    pub(in crate::node) fn allow_replay(&mut self) {
        self.is_without_replay = false;
    }

    /// Whether events may still wait for a join.
    pub(in crate::node) fn may_hold(&self, now: Time) -> bool {
        self.held_until.is_none_or(|until| now < until)
    }

    /// Keeps an event until the end of the history is known. Dropping it is not safe: this node
    /// [confirms](crate::context::receipts) it regardless, and the sender may have sent no other copy.
    pub(in crate::node) fn hold(&mut self, cx: &mut Context, message: &[u8], via: Path) {
        if self.held.iter().any(|(held, _)| held == message) {
            cx.counters.user_events_duplicate += 1;
            return;
        }
        self.held.push((Bytes::copy_from_slice(message), via));

        let bytes: usize = self.held.iter().map(|(held, _)| held.len()).sum();
        if self.held.len() >= HELD_MAX || bytes >= HELD_BYTES_MAX {
            self.held_until = Some(cx.now);
        } else if self.held_until.is_none() {
            let until = cx.now + HOLD_MAX;
            self.held_until = Some(until);
            cx.timers.set(until, Timer::HeldEvents);
        }
    }
}

impl Node {
    /// See [`Input::SkipEarlierEvents`](crate::Input::SkipEarlierEvents).
    pub(crate) fn skip_earlier_events(&mut self, now: Time) {
        self.input(now, |node| node.serf.first_join.is_without_replay = true);
    }

    /// Returns whether the first attempt to join is in progress or [announced], and has not reached
    /// another member yet.
    ///
    /// [announced]: crate::Input::ExpectJoin
    #[doc(hidden)]
    pub fn awaits_first_join(&self) -> bool {
        let Attempt::Pending { deadline } = self.cx.search.seeds else {
            return false;
        };
        self.cx.now < deadline && !self.has_met_somebody()
    }

    /// Runs at the end of every input, and handles the events that no longer need to wait.
    pub(in crate::node) fn release_held_events(&mut self) {
        if self.serf.first_join.held.is_empty() || self.awaits_history() {
            return;
        }
        for (message, via) in std::mem::take(&mut self.serf.first_join.held) {
            self.serf_message(&message, via);
        }
    }
}
