//! Late events: those that were sent on the small side of a partition, and reach the rest of the cluster
//! after it has healed.
//!
//! By then, they may be too old for gossip and ordinary state exchanges. A member that is cut off therefore
//! keeps the events of its side in a [`Backlog`]. After its return, it offers them in
//! [visits](super::visits) to its successors on the ring and to some random members. Each of those takes
//! what its [ledger](crate::snapshot::ledger) lacks, and then offers the events in the same way.
//!
//! Holding an event that every member has is harmless, so a member does that whenever it is in doubt.
//! While it is cut off, and at a stop, it also [saves](crate::context::saved_events) the events that the
//! rest of the cluster may be missing.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use thane_wire::gossip::digest;
use thane_wire::serf::UserEvent;
use thane_wire::wire;

use super::backlog::{Backlog, Custody};
use super::buffer::{Arrival, EventBuffer, Source};
use super::summary::Numbered;
use super::visits::{Visits, choose_peers};
use crate::context::Context;
use crate::context::receipts::CUT_OFF_EVENTS_MAX;
use crate::snapshot::ledger::{Origin, Serial, Span};
use crate::util::digest::mix;
use crate::util::time::{Time, nanoseconds};

/// Maximum time between the start of a partition and its detection. Events of this period may not have
/// reached the other side.
const DETECTION_MAX: Duration = Duration::from_mins(5);
/// How long late events are kept for members that return later or are restarting. It exceeds
/// [`DETECTION_MAX`], so that a member never takes up the same events again.
const KEPT_FOR: Duration = Duration::from_mins(10);
/// The number of random members that are visited besides the successors. They make late events spread
/// exponentially.
const RANDOM_PEERS: usize = 2;

/// How much of the cluster this node can reach.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
enum Reach {
    Nobody,
    /// At most half of the members.
    Minority,
    #[default]
    Majority,
}

#[derive(Debug, Default)]
pub(super) struct Late {
    /// The serial of this node's last event.
    last_sent: Option<Serial>,
    /// This node's latest events, with the times when they were sent.
    sent: VecDeque<(Numbered, Time)>,
    pub(super) backlog: Backlog,
    keep_until: Time,
    reach: Reach,
    /// Whether any other member may still need this node's events.
    pub(super) has_others: bool,
    /// The number of lost members when this node was last in the majority.
    lost_before: Option<usize>,
    pub(super) visits: Visits,
    /// The number of held events that the last visited peer has asked for, if any.
    pub(super) missing_at_peer: Option<usize>,
    /// The successors that have been offered the backlog.
    offered_to: Vec<Arc<str>>,
    /// Whether the backlog has grown since the current exchange began.
    pub(super) has_grown: bool,
    /// Whether a peer that knows nothing of late events has responded since the backlog last grew.
    pub(super) has_met_older_peer: bool,
}

impl Late {
    fn origin(&self) -> Option<Origin> {
        self.last_sent.map(|serial| serial.origin)
    }

    /// Returns the serial for this node's next event.
    pub(super) fn next_serial(&mut self, cx: &Context, ltime: u64) -> Serial {
        let first = || {
            let run =
                mix(digest(cx.config.name.as_bytes()) ^ nanoseconds(cx.now.since_start())) as u32;
            let origin = Origin {
                since: ltime,
                run: cx.sealing.freshen(run),
            };
            Serial { origin, number: 1 }
        };
        let next = |last: Serial| Serial {
            number: last.number + 1,
            ..last
        };
        *self
            .last_sent
            .insert(self.last_sent.map_or_else(first, next))
    }

    /// Starts a new origin if this node has forgotten some of its own events, as it does when its machine
    /// is rolled back.
    pub(super) fn check_numbering(&mut self, known: Serial) {
        self.last_sent
            .take_if(|last| last.origin == known.origin && last.number < known.number);
    }

    /// The serial of an event that this node has sent.
    pub(super) fn serial_of(&self, event: &UserEvent<'_>) -> Option<Serial> {
        let mut sent = self.sent.iter().map(|(sent, _)| sent);
        let found = sent.rfind(|sent| sent.ltime == event.ltime);
        found.map(|sent| sent.serial)
    }

    /// Replaces an event that this node has sent again with a new time, after a rollback.
    pub(super) fn note_sent_again(&mut self, event: Numbered, now: Time) {
        self.sent.retain(|(sent, _)| sent.serial != event.serial);
        self.note_sent(event, now);
        self.last_sent = None;
    }

    pub(super) fn note_sent(&mut self, event: Numbered, now: Time) {
        if self.sent.len() == CUT_OFF_EVENTS_MAX {
            self.sent.pop_front();
        }
        self.sent.push_back((event, now));
    }

    /// Holds a new event if this node is cut off.
    pub(super) fn note_new(&mut self, cx: &mut Context, serial: Serial, event: &UserEvent<'_>) {
        let is_own = Some(serial.origin) == self.origin();
        let custody = match self.reach {
            // An idle node takes much longer to suspect its peers than to notice their silence.
            Reach::Majority if is_own && self.has_others && cx.receives_nothing() => {
                return self.save(cx, &Numbered::new(serial, event));
            }
            Reach::Majority => return,
            Reach::Nobody if is_own => Custody::OnlyHere,
            Reach::Nobody | Reach::Minority => Custody::ThisSide,
        };
        let event = Numbered::new(serial, event);
        if self.has_others {
            self.save(cx, &event);
        }
        self.hold(event, custody);
    }

    fn save(&self, cx: &mut Context, event: &Numbered) {
        let saved = &mut cx.saved_events;
        // Waiting until half of them have been evicted keeps the cost per event constant.
        if saved.events.len() > 2 * self.backlog.len().max(CUT_OFF_EVENTS_MAX) {
            saved.retain(|serial| self.backlog.contains(serial));
        }
        saved.insert(event.serial, event.ltime, || wire::encode(event).into());
    }

    /// Saves the events that would be lost if this node and its side stopped.
    pub(super) fn save_unshared(&self, cx: &mut Context) {
        // Receipts can arrive in any order, so any recent event may be one without.
        let own = match cx.receipts.unconfirmed() {
            0 => Vec::new(),
            _ => self.own_events(cx.now, u64::MAX),
        };
        for event in self.backlog.unshared().chain(&own) {
            self.save(cx, event);
        }
    }

    /// Holds the events that the previous run has saved, and starts to offer them.
    pub(super) fn resume_saved(&mut self, cx: &mut Context) {
        let saved = cx.saved_events.events.values();
        let events = saved.filter_map(|event| wire::decode(event).ok()).collect();
        self.pass_on(cx, events);
    }

    fn hold(&mut self, event: Numbered, custody: Custody) -> bool {
        let is_new = self.backlog.insert(event, custody, self.origin());
        self.has_grown |= is_new && custody == Custody::OnlyHere;
        is_new
    }

    /// Holds events that other members are probably missing, and starts to offer them.
    pub(super) fn pass_on(&mut self, cx: &mut Context, events: Vec<Numbered>) {
        let mut is_any_new = false;
        for event in events {
            is_any_new |= self.hold(event, Custody::OnlyHere);
        }
        if is_any_new {
            self.offer(cx);
        }
    }

    /// Passes on the events of a peer's offer that an earlier exchange has brought. Unlike gossip, that
    /// has not forwarded them.
    pub(super) fn pass_on_known(&mut self, cx: &mut Context, buffer: &EventBuffer, offer: &[Span]) {
        if offer.is_empty() {
            return;
        }
        let now = cx.now;
        let events = buffer.numbered(|_, it| it.source == Source::Exchange && is_young(it, now));
        let is_offered = |it: &Numbered| offer.iter().any(|span| span.contains(it.serial));
        self.pass_on(cx, events.filter(is_offered).collect());
    }

    /// Passes on this node's own events, because the cluster's clock has turned out to be far ahead. That
    /// is the only sign of a short outage, or of one in which this node's side was the larger.
    pub(super) fn pass_on_own(&mut self, cx: &mut Context, first_recent: u64) {
        let events = self.own_events(cx.now, first_recent);
        // A receipt does not prove that a member which is this far ahead has accepted the event.
        for event in &events {
            self.backlog.remove(event.serial);
        }
        self.pass_on(cx, events);
    }

    fn own_events(&self, now: Time, first_recent: u64) -> Vec<Numbered> {
        let may_be_unknown = |(event, sent): &&(Numbered, Time)| {
            event.ltime >= first_recent || now.since(*sent) < DETECTION_MAX
        };
        let events = self.sent.iter().filter(may_be_unknown);
        events.map(|(event, _)| event.clone()).collect()
    }

    /// The number of this node's own events that no other member has.
    pub(super) fn own_only_here(&self) -> usize {
        let serials = self.backlog.only_here();
        serials
            .filter(|it| Some(it.origin) == self.origin())
            .count()
    }

    pub(super) fn is_own_only_here(&self, serial: Serial) -> bool {
        Some(serial.origin) == self.origin()
            && self.backlog.custody(serial) == Some(Custody::OnlyHere)
    }

    /// Records that a peer has the whole backlog.
    pub(super) fn note_shared(&mut self, cx: &mut Context) {
        let backlog = &mut self.backlog;
        backlog.change_custody(Custody::OnlyHere, Custody::ThisSide);
        if self.reach == Reach::Majority {
            backlog.change_custody(Custody::ThisSide, Custody::Shared);
            cx.saved_events.clear();
        }
    }

    /// Follows how much of the cluster this node can reach. `lost` is the number of failed members that
    /// have been reaped.
    pub(super) fn review_reach(&mut self, cx: &mut Context, buffer: &EventBuffer, lost: usize) {
        // A partition can outlast the time for which failed members are listed.
        let lost_since = lost.saturating_sub(*self.lost_before.get_or_insert(lost));
        let members = cx.table.live() + cx.table.failed().len() + lost_since;
        let doubted = cx.table.suspect().max(cx.marks.len());
        let reach = if cx.reaches_nobody() {
            Reach::Nobody
        } else if 2 * cx.table.live().saturating_sub(doubted) <= members {
            Reach::Minority
        } else {
            Reach::Majority
        };
        let before = std::mem::replace(&mut self.reach, reach);
        if reach == Reach::Majority {
            self.lost_before = Some(lost);
        } else {
            self.keep_until = cx.now + KEPT_FOR;
        }
        if before == Reach::Majority && reach < before {
            let own = self.own_events(cx.now, u64::MAX);
            let others = buffer.numbered(|_, arrival| is_young(arrival, cx.now));
            for event in own.into_iter().chain(others) {
                self.hold(event, Custody::Shared);
            }
        }
        if reach == Reach::Nobody && reach < before {
            self.backlog
                .change_custody(Custody::ThisSide, Custody::OnlyHere);
        }
        if reach < before && self.has_others {
            self.save_unshared(cx);
        }
        if reach > before {
            self.offer(cx);
        }
    }

    /// Offers the backlog to the members that have not been offered all of it.
    fn offer(&mut self, cx: &mut Context) {
        if self.backlog.is_empty() || self.reach == Reach::Nobody {
            return;
        }
        self.keep_until = cx.now + KEPT_FOR;
        self.has_met_older_peer = false;
        self.offered_to.clear();
        let peers = choose_peers(cx, RANDOM_PEERS);
        // Only Serf agents remain, and they get what gossip can bring.
        if peers.is_empty() && cx.table.live() > 1 && cx.table.suspect() == 0 {
            self.note_shared(cx);
        }
        for id in peers {
            self.visits.add(cx, id);
        }
        self.offer_to_successors(cx);
    }

    /// Members return one by one, and each becomes the successor of another.
    fn offer_to_successors(&mut self, cx: &mut Context) {
        let mut offered_to = Vec::new();
        for id in cx.successors().to_vec() {
            let name = Arc::clone(&cx.table[id].name);
            if !self.offered_to.contains(&name) {
                self.visits.add(cx, id);
            }
            offered_to.push(name);
        }
        self.offered_to = offered_to;
    }

    /// Runs with every probe. Repeats offers that have failed, and frees the backlog in the end.
    pub(super) fn tick(&mut self, cx: &mut Context) {
        // The silence was no outage, and the events that were saved during it have arrived.
        let has_delivered_all = cx.receipts.unconfirmed() == 0 && !cx.receives_nothing();
        if self.backlog.is_empty() && has_delivered_all && !cx.saved_events.is_restored {
            cx.saved_events.clear();
        }
        if self.backlog.is_empty() || self.reach == Reach::Nobody {
            return;
        }
        if self.visits.is_idle() && self.backlog.only_here().next().is_some() {
            self.offer(cx);
        } else if cx.now >= self.keep_until {
            self.backlog = Backlog::default();
            cx.saved_events.clear();
        } else {
            self.offer_to_successors(cx);
        }
    }

    /// Starts the next exchange of a visit, if one is due.
    pub(super) fn step(&mut self, cx: &mut Context) {
        self.missing_at_peer
            .take_if(|_| self.reach == Reach::Nobody);
        if self.visits.step(cx) {
            self.has_grown = false;
        }
        // Waiting for a newer member would keep this node from stopping during an upgrade.
        if self.visits.is_idle() && self.has_met_older_peer && self.reach > Reach::Nobody {
            self.note_shared(cx);
        }
    }
}

fn is_young(arrival: Arrival, now: Time) -> bool {
    now.since(arrival.at) < DETECTION_MAX
}
