//! Whether this member knows the cluster's topics.
//!
//! Only the definitions are judged. Messages may still be in transit, and subscribers receive them
//! as they arrive.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::command::TopicCommand;
use super::messages::Part;
use super::{Topics, timer};
use crate::api::freshness::Freshness;
use crate::layer::LayerContext;
use crate::layers::replication::{Judge, Judged, PeerState, Published, Wait};
use crate::util::time::Time;

const JUDGED: Judged = Judged {
    name: "the list of topics",
    stale_notice: "topics_stale",
    current_notice: "topics_current",
    timer: timer::FRESHNESS,
    spans_cells: false,
};

/// The freshness of a member's topic definitions, which any thread can read. Clones are cheap.
#[derive(Debug, Clone, Default)]
pub struct View {
    freshness: Published,
    is_overfull: Arc<AtomicBool>,
}

impl View {
    /// Returns whether the definitions are loading, current or stale. `now` is on the node's clock.
    pub fn freshness(&self, now: Time) -> Freshness {
        self.freshness.at(now)
    }

    /// Whether the memory budget has been [full](super::Pressure::is_full) for long, or is far
    /// exceeded.
    #[doc(hidden)]
    pub fn is_overfull(&self) -> bool {
        self.is_overfull.load(Ordering::Relaxed)
    }

    pub(super) fn set_overfull(&self, is_overfull: bool) {
        self.is_overfull.store(is_overfull, Ordering::Relaxed);
    }
}

impl Topics {
    /// Whether the result of a command could be misleading while the definitions are loading. Known
    /// topics stay usable, so that a newcomer does not interrupt a member that has been running
    /// alone.
    pub(crate) fn needs_all_definitions(&self, command: &TopicCommand) -> bool {
        use TopicCommand::{Create, Delete, Keys, List, Locate, Publish, Read, Resume};
        match command {
            List | Keys => true,
            Create { name: topic, .. }
            | Delete { name: topic }
            | Publish { topic, .. }
            | Locate { topic, .. }
            | Read { topic, .. }
            | Resume { topic, .. } => self.definition(topic).is_none(),
            _ => false,
        }
    }

    /// Updates the judge, and publishes its verdict.
    pub(super) fn with_judge(&mut self, update: impl FnOnce(&mut Judge, Judged)) {
        self.judge.voters = self.card().map(|card| card.voters);
        update(&mut self.judge, JUDGED);
        self.view.freshness.set(self.judge.verdict());
    }

    /// Asks a few more peers to compare, because the exchange after a join may have gone to a dead
    /// member.
    pub(super) fn freshness_round(&mut self, cx: &mut LayerContext<'_>) {
        for peer in self.judge.begin_round(cx, false) {
            self.send_digests(cx, &peer);
        }
        self.with_judge(|judge, judged| judge.review(cx, judged));
    }

    /// Records that this member has all the definitions that `peer` had.
    pub(super) fn caught_up_with(
        &mut self,
        cx: &mut LayerContext<'_>,
        peer: &str,
        state: PeerState,
    ) {
        self.with_judge(|judge, judged| {
            judge.compared(peer, state);
            judge.review_comparisons(cx, judged);
        });
    }

    /// Like [`Topics::caught_up_with`], but for a stream, which carries neither the peer's name nor
    /// its state. Two newcomers are equally empty, so a comparison without definitions only brings
    /// the next round forward.
    pub(super) fn caught_up_on_stream(&mut self, cx: &mut LayerContext<'_>) {
        let state = if self.registry.all().next().is_some() {
            PeerState::Current
        } else {
            PeerState::Behind
        };
        self.caught_up_with(cx, "", state);
    }

    /// The response to a member that has the same digests.
    pub(super) fn confirmation(&self) -> &'static [Part] {
        match self.judge.report().map(|behind| behind.wait) {
            Some(Wait::None) => &[Part::Behind { wait: Wait::None }, Part::Same],
            Some(Wait::CutOff) => &[Part::Behind { wait: Wait::CutOff }, Part::Same],
            Some(Wait::Empty) => &[Part::Behind { wait: Wait::Empty }, Part::Same],
            None => &[Part::Same],
        }
    }
}
