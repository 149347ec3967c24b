//! Offers: sessions that this member opens so that a peer gets all of its writes.
//!
//! A stopping member offers its replica to its receiver. A member that writes a lot offers it too,
//! in order to measure how far [ahead](super::pace) it is.

use std::time::Duration;

use super::Kv;
use super::contents::Contents;
use super::replica::Replica;
use crate::layer::LayerContext;
use crate::layers::replication::{Custodian, Custody, Durability};
use crate::util::time::Time;

/// How long a receiver gets to merge this member's version vector. It takes a few round trips, but
/// while other members write, the digests may never show it.
const VECTOR_TIMEOUT: Duration = Duration::from_secs(1);

/// The store's state in a handover.
#[derive(Debug, Default)]
pub(super) struct Handover {
    pub(super) custody: Custody,
    /// Whether this member has deleted a write since its digests last matched a peer's.
    pub(super) has_deleted: bool,
    /// When the receiver had all writes.
    sent_at: Option<Time>,
}

impl Handover {
    /// Handles a completed offer.
    pub(super) fn delivered(&mut self, peer: &str, now: Time) {
        if let Some(offer) = self.custody.offer_to(peer) {
            // A receiver that has never seen a deleted write would accept it from a third member. Only
            // the version vector prevents that, which the receiver merges in a session of its own.
            offer.is_delivered = !self.has_deleted;
            self.sent_at = Some(now);
        }
    }

    /// Handles a peer with the same digests.
    pub(super) fn matched(&mut self, peer: &str) {
        let has_sent = self.sent_at.is_some();
        match self.custody.offer_to(peer) {
            Some(offer) => offer.is_delivered |= has_sent,
            None => self.has_deleted &= self.custody.is_stopping(),
        }
    }
}

impl Replica {
    pub(super) fn custody(&mut self) -> &mut Custody {
        &mut self.anti_entropy.handover.custody
    }

    /// Whether an offer needs this member's whole line. Other peers can get the writes from its
    /// receiver.
    pub(super) fn is_handing_over(&self, cx: &LayerContext<'_>) -> bool {
        let is_stopping = self.anti_entropy.handover.custody.is_stopping();
        self.offers().next().is_some() && (is_stopping || cx.is_own_line_limited())
    }

    fn pursue_offer(&mut self, cx: &mut LayerContext<'_>, contents: &Contents) {
        let is_sending = self.offers().next().is_some();
        let Handover {
            custody, sent_at, ..
        } = &mut self.anti_entropy.handover;
        let Some(offer) = custody.offer.as_mut().filter(|it| !it.is_delivered) else {
            return;
        };
        let peer = offer.peer.clone();
        match *sent_at {
            Some(at) if cx.now().since(at) >= VECTOR_TIMEOUT => offer.is_delivered = true,
            Some(_) => self.send_digests(cx, contents, &peer),
            None if is_sending => {}
            None => self.open_offer(cx, contents, &peer),
        }
    }
}

impl Custodian for Kv {
    fn custody(&mut self) -> &mut Custody {
        self.replica.custody()
    }

    fn size(&self) -> u64 {
        let has_history = self.replica.seen.writers() > 0;
        (self.view.len() as u64).max(u64::from(has_history))
    }

    fn pursue_offer(&mut self, cx: &mut LayerContext<'_>) {
        self.replica.pursue_offer(cx, &self.view.read());
    }

    fn withdraw_offer(&mut self, cx: &mut LayerContext<'_>) {
        self.replica.anti_entropy.handover.sent_at = None;
        self.replica.close_offers(cx);
    }

    fn seek_receipt(&mut self, cx: &mut LayerContext<'_>) {
        self.replica.comparisons.schedule.extend(cx);
    }

    fn raise_barrier(&mut self, cx: &mut LayerContext<'_>) -> u64 {
        self.react(cx, |replica, _, _| {
            replica.persistence.journal.raise_barrier()
        })
    }

    fn durability(&self, barrier: u64) -> Durability {
        if self.replica.has_rejected_writes {
            Durability::Failing
        } else {
            self.replica.persistence.journal.durability(barrier)
        }
    }
}
