//! The messages and comparisons that tell the store's [`Judge`](crate::layers::replication::Judge) how fresh
//! this replica is.

use super::contents::Contents;
use super::messages::{Message, Part};
use super::replica::Replica;
use super::shared::Scope;
use super::timer;
use crate::layer::LayerContext;
use crate::layers::replication::{Behind, Judged, PeerState};

impl Replica {
    pub(super) fn judged(&self) -> Judged {
        Judged {
            name: self.scope.terms().name,
            stale_notice: "kv_stale",
            current_notice: "kv_current",
            timer: timer::FRESHNESS,
            spans_cells: matches!(self.scope, Scope::Fleet),
        }
    }

    /// Adds this replica's timeline to `message`, and its state unless the replica is current.
    pub(super) fn report_state(&self, message: &mut Message) {
        self.report_timeline(message);
        if let Some(Behind { has_own_data }) = self.judge.report() {
            message.push(&Part::Behind { has_own_data });
        }
    }

    /// Returns the state that the sender of a message reports.
    pub(super) fn peer_state(&mut self, sender: &str, parts: &[Part]) -> PeerState {
        let report = parts.iter().find_map(|part| match *part {
            Part::Behind { has_own_data } => Some(Behind { has_own_data }),
            _ => None,
        });
        self.judge.peer_state(sender, report)
    }

    /// Reviews the freshness if a comparison has completed.
    pub(super) fn review_comparisons(&mut self, cx: &mut LayerContext<'_>) {
        self.judge.review_comparisons(cx, self.judged());
    }

    /// Asks a few more peers to compare, unless a comparison is already in progress.
    pub(super) fn freshness_round(&mut self, cx: &mut LayerContext<'_>, contents: &Contents) {
        if self.judge.begin_round() && !self.is_comparing() {
            for peer in self.judge.choose_peers(cx) {
                self.send_digests(cx, contents, &peer);
            }
        }
        self.judge.review(cx, self.judged());
    }
}
