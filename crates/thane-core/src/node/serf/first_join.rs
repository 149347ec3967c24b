//! User events that arrive before a new node knows which of them predate its first join.
//!
//! A node listens before it joins, and resolving the seeds can take seconds. If it has restarted without
//! a snapshot, its former peers may get in first, with events that its previous run has handled. The
//! first state exchange therefore ends the history, whichever side starts it, and gossiped events wait
//! for that exchange.
//!
//! Differs from Serf: it skips earlier events only in the exchanges of its own join.

use bytes::Bytes;

use crate::api::event::Path;
use crate::context::Context;
use crate::context::search::{Attempt, SEARCH_MAX};
use crate::node::Node;
use crate::util::time::Time;

/// Maximum size of the events that wait, in bytes. It is 512 full-size events, which is all that other
/// members would still accept.
const HELD_BYTES_MAX: usize = 256 << 10;
/// Maximum number of events that wait, for the same reason.
const HELD_MAX: usize = 512;

/// The state of a node that has not found a cluster yet.
#[derive(Debug, Default)]
pub(in crate::node) struct FirstJoin {
    /// Set if the application has announced a join without replay. Gossiped events wait for that join
    /// until this time, so that a seed that never resolves cannot hold them back forever.
    expected_by: Option<Time>,
    /// The encoded events that wait, with their sources.
    held: Vec<(Bytes, Path)>,
}

impl FirstJoin {
    /// Whether the next state exchange with another member would end the history.
    pub(in crate::node) fn skips_history(&self, cx: &Context) -> bool {
        // The only seed starts the cluster, and so does the first member of a cell.
        let has_started_cluster = cx.search.seeds == Attempt::Succeeded || cx.fleet.is_placed;
        self.expected_by.is_some() && !cx.has_cluster && !has_started_cluster
    }

    /// Whether gossiped events must wait, even though no join may be in progress.
    pub(in crate::node) fn is_imminent(&self, cx: &Context) -> bool {
        self.skips_history(cx) && self.expected_by.is_some_and(|deadline| cx.now < deadline)
    }

    /// Notes that the application wants the earlier events after all.
    pub(in crate::node) fn allow_replay(&mut self) {
        self.expected_by = None;
    }

    /// Keeps an event until the end of the history is known. Dropping it is not safe: this node
    /// [confirms](crate::context::receipts) it regardless, and the sender may have sent no other copy.
    pub(in crate::node) fn hold(&mut self, cx: &mut Context, message: &[u8], via: Path) {
        if self.held.iter().any(|(held, _)| held == message) {
            cx.counters.user_events_duplicate += 1;
            return;
        }
        let bytes: usize = self.held.iter().map(|(held, _)| held.len()).sum();
        if self.held.len() == HELD_MAX || bytes + message.len() > HELD_BYTES_MAX {
            cx.counters.user_events_unwanted += 1;
            return;
        }
        self.held.push((Bytes::copy_from_slice(message), via));
    }
}

impl Node {
    /// See [`ExtendedInput::SkipEarlierEvents`](crate::ExtendedInput::SkipEarlierEvents).
    pub(crate) fn skip_earlier_events(&mut self, now: Time) {
        self.input(now, |node| {
            node.serf.first_join.expected_by = Some(node.cx.now + SEARCH_MAX);
        });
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
