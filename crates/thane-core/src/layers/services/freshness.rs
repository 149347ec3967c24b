//! The messages and comparisons that tell the catalog's [`Judge`](crate::layers::replication::Judge) how
//! fresh this replica is.

use super::contents::Contents;
use super::messages::{Message, Part};
use super::replica::Replica;
use super::timer;
use crate::layer::LayerContext;
use crate::layers::replication::{Behind, Judged, PeerState};

pub(super) const CATALOG: Judged = Judged {
    name: "the service catalog",
    stale_notice: "services_stale",
    current_notice: "services_current",
    timer: timer::FRESHNESS,
    spans_cells: false,
};

impl Replica {
    /// Adds this replica's state to `message`, unless the replica is current.
    pub(super) fn report_state(&self, message: &mut Message) {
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

    /// Asks a few more peers to compare, unless a comparison is already in progress.
    pub(super) fn freshness_round(&mut self, cx: &mut LayerContext<'_>, contents: &Contents) {
        if self.judge.begin_round() && !self.anti_entropy.is_comparing() {
            for peer in self.judge.choose_peers(cx) {
                self.send_comparison(cx, contents, &peer, &Part::Compare(contents.digest()));
            }
        }
        self.judge.review(cx, CATALOG);
    }
}
