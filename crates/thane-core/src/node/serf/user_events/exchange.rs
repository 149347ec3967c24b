//! The user events in a state exchange: the recent ones, their serials, and late events.

use std::ops::RangeBounds;

use thane_wire::serf::{UserEvent as UserEventMessage, UserEvents as Slot};

use super::buffer::{Remembered, Source};
use super::summary::{EVENTS_MAX, LISTED_MAX, Label, Labels, Numbered, Summary};
use super::{Taken, UserEvents, seen};
use crate::api::notice::{Level, Subsystem};
use crate::api::output::StreamId;
use crate::context::Context;
use crate::snapshot::ledger::{Serial, Span};

/// Maximum bytes of late events in one exchange. A member that has just returned may not know yet that its
/// line is slow, and these take 2 s at 64 kbit/s.
const BATCH_BYTES: usize = 16 << 10;
/// Maximum number of this node's undelivered events that ordinary exchanges carry. At the default size,
/// they take as long as one batch.
const EXCHANGED_BACKLOG_MAX: usize = 32;

impl UserEvents {
    /// The events of these times that a state exchange carries.
    ///
    /// A large backlog of this node's own events is left to visits and gossip. Several members reconnect
    /// at once after an outage, and a copy for each would overflow a slow line.
    pub(crate) fn exchanged(
        &self,
        times: &impl RangeBounds<u64>,
    ) -> impl Iterator<Item = (u64, Vec<&Remembered>)> {
        let is_large = self.late.own_only_here() > EXCHANGED_BACKLOG_MAX;
        let is_left_out = move |it: &Serial| is_large && self.late.is_own_only_here(*it);
        let slots = self.buffer.slots().filter(|(it, _)| times.contains(it));
        slots.filter_map(move |(ltime, events)| {
            let is_carried = |event: &&Remembered| !event.serials.iter().any(is_left_out);
            let events: Vec<_> = events.iter().filter(is_carried).collect();
            (!events.is_empty()).then_some((ltime, events))
        })
    }

    /// Adds the serials of the [`Self::exchanged`] events to Serf's encoded state, which has those events.
    pub(crate) fn add_labels(&self, times: &impl RangeBounds<u64>, state: &mut Vec<u8>) {
        let slots = self.exchanged(times);
        let events = slots.flat_map(|(_, events)| events).zip(0..);
        let labels = events.flat_map(|(event, position)| {
            event.serials.iter().map(move |&serial| Label {
                position,
                serial,
                coalesce: event.coalesce,
            })
        });
        let labels = labels.collect();
        Labels { labels }.add_to(state);
    }

    /// Returns the summary of the ledger, unless that is empty.
    pub(crate) fn summary(&self) -> Option<Summary> {
        let (heads, horizon) = self.ledger.heads(LISTED_MAX);
        (!self.ledger.is_empty()).then(|| Summary {
            heads,
            horizon,
            ..Summary::default()
        })
    }

    /// Returns the summary for the request on this stream, if the stream is a visit.
    pub(crate) fn visit_request(&self, cx: &Context, stream: Option<StreamId>) -> Option<Summary> {
        let wanted = self.late.visits.wanted_on(stream)?;
        Some(Summary {
            offered: self.late.backlog.spans(),
            wanted: self.wanted(cx, &[]),
            events: self.batch(wanted),
            ..self.summary().unwrap_or_default()
        })
    }

    /// Returns the summary for the response to a visit whose request has been merged.
    pub(crate) fn visit_response(&self, cx: &Context, request: &Summary) -> Summary {
        Summary {
            wanted: self.wanted(cx, &request.offered),
            events: self.batch(&request.wanted),
            ..self.summary().unwrap_or_default()
        }
    }

    /// Handles the merged response on a stream that may be a visit. A peer that sends no summary knows
    /// nothing of late events.
    pub(crate) fn visit_answered(
        &mut self,
        cx: &mut Context,
        stream: Option<StreamId>,
        state: &[u8],
    ) {
        if self.late.visits.wanted_on(stream).is_none() {
            return;
        }
        let Some(Summary { wanted, events, .. }) = Summary::read_from(state) else {
            self.late.has_met_older_peer = true;
            return self.late.visits.finish();
        };
        let held = wanted.iter().flat_map(|it| self.late.backlog.events_in(it));
        let missing = held.count();
        self.late.missing_at_peer = Some(missing).filter(|missing| *missing > 0);
        let has_all = !self.late.has_grown && missing == 0;
        if has_all {
            self.late.note_shared(cx);
            self.confirmed_before = self.clock.time();
        }
        if has_all && (events.is_empty() || self.wanted(cx, &[]).is_empty()) {
            self.late.visits.finish();
        } else {
            let has_progressed = self.late.has_grown || !events.is_empty();
            self.late.visits.repeat(wanted, has_progressed);
        }
    }

    /// The events to ask a peer for: the missing ones that it has offered, and those of the open gaps.
    fn wanted(&self, cx: &Context, offered: &[Span]) -> Vec<Span> {
        let offered = offered.iter().flat_map(|span| self.ledger.gaps_in(span));
        // Most gaps of a slow member are from a flood that its line cannot carry.
        let open = self.ledger.open_gaps().filter(|_| !cx.is_own_line_slow());
        offered.chain(open).take(LISTED_MAX).collect()
    }

    /// The first of the events that a peer wants, as many as one exchange may carry.
    fn batch(&self, wanted: &[Span]) -> Vec<Numbered> {
        if wanted.is_empty() {
            return Vec::new();
        }
        let backlog = &self.late.backlog;
        let held = wanted.iter().flat_map(|span| backlog.events_in(span));
        let first_recent = self.buffer.first_recent(self.clock.time());
        let recent = self.buffer.numbered(|ltime, _| ltime >= first_recent);
        let is_wanted = |event: &Numbered| {
            !backlog.contains(event.serial) && wanted.iter().any(|it| it.contains(event.serial))
        };
        let mut room = BATCH_BYTES;
        let mut batch: Vec<Numbered> = Vec::new();
        for event in held.cloned().chain(recent.filter(is_wanted)) {
            if batch.len() == EVENTS_MAX || room == 0 {
                break;
            }
            // Spans may overlap.
            if batch.iter().all(|it| it.serial != event.serial) {
                room = room.saturating_sub(event.bytes());
                batch.push(event);
            }
        }
        batch
    }

    /// Handles the events of a state exchange, and delivers the new ones. `state` is Serf's encoded
    /// state, with these slots and this clock. With `is_history`, a join skips the events so far.
    pub(crate) fn receive(
        &mut self,
        cx: &mut Context,
        slots: &[Option<Slot<'_>>],
        (state, clock): (&[u8], u64),
        is_history: bool,
    ) {
        let summary = Summary::read_from(state);
        if is_history || !self.is_member && cx.detector_has_peers() {
            self.begin_at(clock, summary.as_ref());
        }
        let mut late = self.receive_slots(cx, slots, &Labels::read_from(state).labels);
        let summary = summary.unwrap_or_default();
        let offered = summary.offered.iter().map(|span| Serial {
            origin: span.origin,
            number: span.numbers.end - 1,
        });
        for serial in summary.heads.into_iter().chain(offered) {
            self.late.check_numbering(serial);
            self.ledger.learn_of(serial);
        }
        for event in summary.events {
            self.take(
                cx,
                &event.message(),
                Some(event.serial),
                Source::Exchange,
                false,
            );
            if summary.offered.iter().any(|it| it.contains(event.serial)) {
                late.push(event);
            }
        }
        self.late.pass_on(cx, late);
        self.late.pass_on_known(cx, &self.buffer, &summary.offered);
        self.follow_clock(cx);
        self.repair.note_clock(cx, &self.buffer, self.clock.time());
    }

    /// Notes that the events which a peer knows of predate this node, and so cannot be missed.
    fn begin_at(&mut self, clock: u64, summary: Option<&Summary>) {
        self.is_member = true;
        self.buffer.count_gaps_from(clock);
        let last = clock.saturating_sub(1);
        let horizon = summary.map_or(last, |it| it.horizon.min(last));
        self.ledger.raise_horizon(horizon);
        for head in summary.iter().flat_map(|it| &it.heads) {
            self.ledger.skip_up_to(*head);
        }
    }

    /// Returns the events that were new although they are not recent.
    fn receive_slots(
        &mut self,
        cx: &mut Context,
        slots: &[Option<Slot<'_>>],
        mut labels: &[Label],
    ) -> Vec<Numbered> {
        let mut late = Vec::new();
        let mut listed = 0;
        let mut position = 0;
        for slot in slots.iter().flatten() {
            let ltime = slot.ltime;
            let events = slot.events.iter().map(|&(name, payload)| UserEventMessage {
                ltime,
                name,
                payload,
                coalesce: false,
            });
            if self.buffer.awaits_list(ltime, self.clock.time()) {
                let unknown = events.clone().filter(|event| !self.buffer.holds(event));
                listed += unknown.count();
                self.list_history(events.clone().map(|event| seen(&event)).collect());
            }
            for event in events {
                let count = labels.iter().take_while(|it| it.position == position);
                let (own, rest) = labels.split_at(count.count());
                labels = rest;
                position += 1;
                if own.is_empty() {
                    self.take(cx, &event, None, Source::Exchange, false);
                }
                for &Label {
                    serial, coalesce, ..
                } in own
                {
                    let event = UserEventMessage { coalesce, ..event };
                    if self.take(cx, &event, Some(serial), Source::Exchange, false) == Taken::Late {
                        late.push(Numbered::new(serial, &event));
                    }
                }
            }
        }
        if listed > 0 && self.buffer.has_received_history() {
            note_late_history(cx, listed);
        }
        late
    }
}

/// Reports skipped events for whose times the first peer knew none. They are almost always history, but
/// nothing proves it.
fn note_late_history(cx: &mut Context, count: usize) {
    let text = || {
        format!(
            "skipped user events ({count}) whose Lamport times precede this node's join; they are \
             old, unless their sender had been cut off since before the join"
        )
    };
    cx.notice(
        Level::Info,
        Subsystem::Serf,
        "user_events_skipped",
        None,
        text,
    );
}
