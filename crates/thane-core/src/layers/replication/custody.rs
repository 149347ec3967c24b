//! Custody: which changes of a replica may exist on no other member.
//!
//! A replica counts its changes. A comparison that shows a peer to have all of them up to some count
//! is a *receipt*. A member is responsible for its own changes, and for those that it took from
//! others once their source may be gone. It is relieved by any receipt whose giver is still there.
//!
//! The counts are upper bounds: gossip has usually delivered a change long before its receipt.

use std::sync::Arc;
use std::time::Duration;

use crate::layer::LayerContext;
use crate::util::time::Time;

/// The number of the layer that hands replicas over.
pub(crate) const HANDOVER_LAYER: u8 = 25;
/// That layer's only timer, which makes it update its rows.
pub(crate) const SAVE_TIMER: u64 = 0;

/// Maximum number of receipts. A round of comparisons brings this many, and with several, the
/// departure of one peer costs no further comparison.
const RECEIPTS_MAX: usize = 3;
/// How long the response to a request for a comparison may take, on the slowest supported line.
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(3);

/// A position in a replica's history of changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Mark {
    /// All changes so far.
    changes: u64,
    /// Those that this member's application has made.
    own: u64,
    /// The size of this member's writes, if the layer measures it.
    bytes: u64,
}

impl Mark {
    pub(crate) fn includes(self, other: Self) -> bool {
        self.changes >= other.changes
    }

    fn merged(self, other: Self) -> Self {
        Self {
            changes: self.changes.max(other.changes),
            own: self.own.max(other.own),
            bytes: self.bytes.max(other.bytes),
        }
    }
}

/// The progress of the transfer to one peer, while this member is stopping.
#[derive(Debug)]
pub(crate) struct Offer {
    pub(crate) peer: Arc<str>,
    /// The replica's position when the transfer began.
    pub(crate) mark: Mark,
    /// Increases whenever the transfer comes closer to its end.
    pub(crate) steps: u64,
    /// Whether the peer has turned out to be missing something.
    pub(crate) is_needed: bool,
    /// Whether the peer has everything, at least in memory.
    pub(crate) is_delivered: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Custody {
    now: Mark,
    /// The number of changes at the last departure of a peer, which may have been their source.
    orphaned: u64,
    /// The latest receipt of each peer, oldest first.
    receipts: Vec<(Arc<str>, Mark)>,
    /// The receipts that the departures of their peers have voided, oldest first.
    voided: Vec<(Arc<str>, Mark)>,
    /// Unlike a receipt, this stays when a peer departs, because it measures speed.
    confirmed_bytes: u64,
    /// The position at the oldest request for a comparison whose response may still arrive.
    asked: Option<(Mark, Time)>,
    /// The number of changes when this member began to stop. No peer leaves later ones to it.
    stopped_at: Option<u64>,
    pub(crate) offer: Option<Offer>,
}

impl Custody {
    pub(crate) fn mark(&self) -> Mark {
        self.now
    }

    /// Counts changes that the application has made.
    pub(crate) fn count_own(&mut self, changes: u64) {
        self.now.changes = self.now.changes.saturating_add(changes);
        self.now.own = self.now.own.saturating_add(changes);
    }

    /// Counts changes that came from elsewhere.
    pub(crate) fn count_taken(&mut self, changes: u64) {
        self.now.changes = self.now.changes.saturating_add(changes);
    }

    pub(crate) fn count_bytes(&mut self, bytes: u64) {
        self.now.bytes += bytes;
    }

    /// The number of changes that this member is responsible for, and that no receipt covers.
    pub(crate) fn unshared(&self) -> u64 {
        self.unshared_given(|_| false)
    }

    /// Like [`Self::unshared`], but accepts the void receipts of the peers that `still_hold` their data.
    pub(crate) fn unshared_given(&self, still_hold: impl Fn(&str) -> bool) -> u64 {
        let voided = self.voided.iter().filter(|(peer, _)| still_hold(peer));
        let marks = self.receipts.iter().chain(voided).map(|(_, mark)| *mark);
        let covered = marks.fold(Mark::default(), Mark::merged);
        let orphans = self.orphaned.saturating_sub(covered.changes);
        orphans.max(self.now.own - covered.own)
    }

    /// The size of this member's writes that no peer has confirmed.
    pub(crate) fn unconfirmed_bytes(&self) -> u64 {
        self.now.bytes - self.confirmed_bytes
    }

    /// The peers whose receipts this member relies on.
    pub(crate) fn holders(&self) -> impl Iterator<Item = &Arc<str>> {
        self.receipts.iter().map(|(peer, _)| peer)
    }

    /// Records that a peer has everything up to `mark`. A stopping member needs a completed offer
    /// instead, because a comparison does not show whether its peer is stopping too.
    pub(crate) fn confirm(&mut self, peer: &str, mark: Mark) {
        if !self.is_stopping() {
            self.add_receipt(peer, mark);
        }
    }

    /// Records that a peer has this member's own changes, except for the last `missing`.
    pub(crate) fn confirm_own(&mut self, peer: &str, missing: u64) {
        let mark = Mark {
            own: self.now.own.saturating_sub(missing),
            ..Mark::default()
        };
        self.confirm(peer, mark);
    }

    fn add_receipt(&mut self, peer: &str, mark: Mark) {
        self.confirmed_bytes = self.confirmed_bytes.max(mark.bytes);
        let earlier = self.receipts.iter().position(|(it, _)| **it == *peer);
        let receipt = match earlier.map(|at| self.receipts.remove(at)) {
            Some((peer, earlier)) => (peer, earlier.merged(mark)),
            None => (peer.into(), mark),
        };
        self.receipts.push(receipt);
        if self.receipts.len() > RECEIPTS_MAX {
            self.receipts.remove(0);
        }
    }

    /// Records that this replica has sent its digests to a peer.
    pub(crate) fn digests_sent(&mut self, now: Time) {
        let is_awaited = |(_, at): &(Mark, Time)| now.since(*at) < RESPONSE_TIME_MAX;
        self.asked = self.asked.filter(is_awaited).or(Some((self.now, now)));
    }

    /// Handles a peer's response that it has the same digests. The response does not say which.
    pub(crate) fn digests_confirmed(&mut self, peer: &str) {
        if let Some((mark, _)) = self.asked.take() {
            self.confirm(peer, mark);
        }
    }

    /// Handles a peer that has left or is stopping.
    pub(crate) fn peer_departs(&mut self, peer: &str) {
        self.retain_holders(|it| it != peer);
        self.orphaned = self.stopped_at.unwrap_or(self.now.changes);
    }

    pub(crate) fn retain_holders(&mut self, remains: impl Fn(&str) -> bool) {
        let void = self.receipts.extract_if(.., |(peer, _)| !remains(peer));
        self.voided.extend(void);
        let excess = self.voided.len().saturating_sub(RECEIPTS_MAX);
        self.voided.drain(..excess);
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.stopped_at.is_some()
    }

    pub(crate) fn set_stopping(&mut self, is_stopping: bool) {
        self.stopped_at = is_stopping.then_some(self.now.changes);
    }

    pub(crate) fn begin_offer(&mut self, peer: Arc<str>) {
        self.offer = Some(Offer {
            peer,
            mark: self.now,
            steps: 0,
            is_needed: false,
            is_delivered: false,
        });
    }

    /// Returns the offer if it is for this peer.
    pub(crate) fn offer_to(&mut self, peer: &str) -> Option<&mut Offer> {
        self.offer.as_mut().filter(|offer| *offer.peer == *peer)
    }

    /// Turns the offer into a receipt, because its peer has stored everything.
    pub(crate) fn complete_offer(&mut self) {
        if let Some(Offer { peer, mark, .. }) = self.offer.take() {
            self.add_receipt(&peer, mark);
        }
    }
}

/// Whether the changes before a barrier are on the disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Durability {
    /// They are, or the member has no disk.
    Stored,
    /// This many items still wait for the disk.
    Writing(u64),
    /// The replica cannot keep them.
    Failing,
}

/// A layer whose replica a stopping member hands over.
pub(crate) trait Custodian {
    fn custody(&mut self) -> &mut Custody;

    /// The number of items in the replica. It is 0 only if there is nothing to pass on, not even a
    /// deletion.
    fn size(&self) -> u64;

    /// Starts or continues the transfer to the peer of [`Custody::offer`], and reports its progress
    /// there. It uses only the layer's anti-entropy, which every release understands.
    fn pursue_offer(&mut self, cx: &mut LayerContext<'_>);

    /// Ends the conversations of [`Custodian::pursue_offer`].
    fn withdraw_offer(&mut self, cx: &mut LayerContext<'_>);

    /// Schedules a comparison, which may bring a receipt.
    fn seek_receipt(&mut self, cx: &mut LayerContext<'_>);

    /// Starts to write all changes so far, and returns a barrier for [`Custodian::durability`].
    fn raise_barrier(&mut self, cx: &mut LayerContext<'_>) -> u64;

    fn durability(&self, barrier: u64) -> Durability;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn own_changes_are_unshared_until_a_receipt_covers_them() {
        let mut custody = Custody::default();
        custody.count_own(3);
        let mark = custody.mark();
        custody.count_own(2);
        custody.count_taken(100);
        assert_eq!(custody.unshared(), 5);
        custody.confirm("a", mark);
        assert_eq!(custody.unshared(), 2);
        custody.confirm_own("b", 1);
        assert_eq!(custody.unshared(), 1);
    }

    #[test]
    fn a_departure_voids_a_receipt_and_leaves_its_changes_to_this_member() {
        let mut custody = Custody::default();
        custody.count_taken(4);
        custody.confirm("stays", custody.mark());
        custody.count_taken(6);
        custody.confirm("goes", custody.mark());
        assert_eq!(custody.unshared(), 0);
        custody.peer_departs("goes");
        custody.count_taken(100);
        assert_eq!(custody.unshared(), 6);
        assert_eq!(custody.unshared_given(|peer| peer == "goes"), 0);
    }

    #[test]
    fn a_late_response_confirms_no_change_that_followed_its_request() {
        let mut custody = Custody::default();
        custody.digests_sent(Time::ZERO);
        custody.count_own(1);
        custody.digests_sent(Time::ZERO + Duration::from_secs(1));
        custody.digests_confirmed("a");
        assert_eq!(custody.unshared(), 1);
        custody.digests_sent(Time::ZERO + Duration::from_secs(2));
        custody.digests_confirmed("a");
        assert_eq!(custody.unshared(), 0);
    }

    #[test]
    fn only_a_completed_offer_relieves_a_stopping_member() {
        let mut custody = Custody::default();
        custody.count_own(1);
        custody.set_stopping(true);
        custody.confirm("a", custody.mark());
        custody.begin_offer("a".into());
        assert_eq!(custody.unshared(), 1);
        custody.complete_offer();
        assert_eq!(custody.unshared(), 0);
    }
}
