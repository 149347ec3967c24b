//! The node's methods for user events that also depend on the members it is looking for.

use std::time::Duration;

use crate::api::event::Cause;
use crate::api::output::CommandError;
use crate::context::receipts::CUT_OFF_EVENTS_MAX;
use crate::node::Node;
use crate::snapshot::LedgerEntry;
use crate::snapshot::ledger::Ledger;
use crate::util::member_id::MemberId;

impl Node {
    pub(in crate::node) fn send_user_event(
        &mut self,
        name: &str,
        payload: &[u8],
        coalesce: bool,
    ) -> Result<u64, CommandError> {
        self.review_event_reach();
        let is_full = self.cx.reaches_nobody()
            && self.serf.user_events.own_unshared(&self.cx) >= CUT_OFF_EVENTS_MAX;
        // The outage may be over in a moment, as long as no member has been declared failed.
        if is_full && self.cx.detector_has_peers() {
            return Err(self.cx.put_off_event());
        }
        if is_full && self.may_be_cut_off() {
            return Err(CommandError::CutOff {
                limit: CUT_OFF_EVENTS_MAX,
            });
        }
        self.serf
            .user_events
            .send(&mut self.cx, name, payload, coalesce)
    }

    /// Whether a member that this node cannot reach may still be running.
    fn may_be_cut_off(&self) -> bool {
        let has_crashed = |id: &MemberId| {
            let cause = self.cx.table[*id].evidence().pop().map(|it| it.cause);
            matches!(cause, Some(Cause::Refused { .. } | Cause::Crashed { .. }))
        };
        self.seeks_unlisted_members() || !self.cx.table.failed().iter().all(has_crashed)
    }

    fn seeks_unlisted_members(&self) -> bool {
        self.rejoin.is_searching() || self.serf.lost.iter(&self.cx).next().is_some()
    }

    /// Whether any other member may still need this node's events.
    fn has_others(&self) -> bool {
        // Without a snapshot, only the saved events show that this node has had a cluster.
        let has_saved_events = !self.cx.saved_events.events.is_empty();
        self.cx.detector_has_peers()
            || !self.cx.table.failed().is_empty()
            || self.seeks_unlisted_members()
            || has_saved_events && self.cx.misses_any_seeds()
    }

    /// Takes up the events that the previous run could not hand over.
    pub(in crate::node) fn resume_saved_events(&mut self) {
        if std::mem::take(&mut self.cx.saved_events.is_restored) {
            self.serf.user_events.late.resume_saved(&mut self.cx);
        }
    }

    /// Saves the events that no other member is known to have, for the next run.
    pub(in crate::node) fn save_unshared_events(&mut self) {
        if self.has_others() {
            self.serf.user_events.late.save_unshared(&mut self.cx);
        }
    }

    /// The number of user events that other members could miss if this node stopped now: those that it is
    /// still sending, and those that it holds because it is or was cut off, whoever has sent them. It is
    /// zero if every other member has left.
    pub fn user_events_being_sent(&self) -> usize {
        if !self.has_others() {
            return 0;
        }
        let events = &self.serf.user_events;
        let held = events.late.backlog.only_here().count();
        let of_others = held - events.late.own_only_here();
        of_others
            + events
                .own_unshared(&self.cx)
                .max(self.cx.events_being_sent())
    }

    /// Whether the user event with this Lamport time must be saved for the end of an outage, and is not on
    /// disk yet.
    pub fn is_saving_user_event(&self, ltime: u64) -> bool {
        let mut unconfirmed = self.cx.saved_events.unconfirmed.values();
        unconfirmed.any(|event| event.ltime == ltime)
    }

    /// Whether an attempt to save that event has failed. The node keeps trying.
    pub fn fails_to_save_user_event(&self, ltime: u64) -> bool {
        let mut unconfirmed = self.cx.saved_events.unconfirmed.values();
        unconfirmed.any(|event| event.ltime == ltime && event.has_failed)
    }

    /// The number of remembered user events, from any sender, that arrived within the last `period`.
    pub fn user_events_within(&self, period: Duration) -> usize {
        let buffer = &self.serf.user_events.buffer;
        let events = buffer.numbered(|_, arrival| self.cx.now.since(arrival.at) < period);
        events.count()
    }

    /// The number of held events that a peer has yet to receive, while this node is sending them. It
    /// shows progress, because [`Node::user_events_being_sent`] falls only once the peer has them all.
    pub fn user_events_left_to_send(&self) -> Option<usize> {
        self.serf.user_events.late.missing_at_peer
    }

    /// Returns the changes to this node's record of the user events that it has received, and the version
    /// to pass next time. The first version is 0. Pass the changes to
    /// [`SnapshotLog::record_ledger`](crate::snapshot::SnapshotLog::record_ledger).
    pub fn event_ledger_since(&self, version: u64) -> (Vec<LedgerEntry>, u64) {
        let ledger = &self.serf.user_events.ledger;
        (ledger.since(version), ledger.version())
    }

    /// See [`Input::RestoreEventLedger`](crate::Input::RestoreEventLedger).
    pub(crate) fn restore_event_ledger(&mut self, text: &str) {
        let ledger = Ledger::from_text(text);
        if !ledger.is_empty() {
            self.serf.user_events.ledger = ledger;
        }
    }

    /// Follows whether this node is cut off.
    pub(in crate::node) fn review_event_reach(&mut self) {
        let (lost, _) = self.serf.lost.held();
        let has_others = self.has_others();
        let events = &mut self.serf.user_events;
        events.late.has_others = has_others;
        events.late.review_reach(&mut self.cx, &events.buffer, lost);
        self.cx.resume_receipts();
    }
}
