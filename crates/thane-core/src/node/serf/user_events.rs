//! User events: sending them, delivering each once, and fetching missed events.
//!
//! Source: Serf `serf.go` (`UserEvent`, handleUserEvent).

mod buffer;
mod catch_up;
mod repair;
mod sends;
mod volleys;

use bytes::Bytes;
use thane_wire::serf::{SerfMessage, UserEvent as UserEventMessage, UserEvents as Slot};

pub(crate) use self::buffer::{EVENT_BUFFER_BYTES_MAX, EventBuffer};
use self::buffer::{Source, Verdict};
use self::repair::Repair;
pub(crate) use self::sends::sender;
use self::sends::{Extra, ID_BYTES, SendId, Sends};
use self::volleys::Volleys;
use crate::api::event::{Event, UserEvent};
use crate::api::notice::{Level, Subsystem};
use crate::api::output::{CommandError, Output};
use crate::config::USER_EVENT_BYTES_MAX;
use crate::context::Context;
use crate::context::queues::Queue;
use crate::gossip::broadcast_queue::PART_BYTES;
use crate::gossip::lamport::{LamportClock, LamportJump};
use crate::layer::Heard;
use crate::membership::entry::Entry;
use crate::snapshot::SeenEvent;
use crate::util::digest::mix;

/// An event may share other events' Lamport time only if it is in the newest fraction (1/n) of the
/// remembered range.
const REMEMBERED_SHARE: u64 = 8;

/// The user events that this member knows.
#[derive(Debug)]
pub(crate) struct UserEvents {
    clock: LamportClock,
    buffer: EventBuffer,
    volleys: Volleys,
    sends: Sends,
    repair: Repair,
}

impl UserEvents {
    /// `size` is the number of Lamport times to remember.
    pub(crate) fn new(size: u64) -> Self {
        Self {
            clock: LamportClock::new(),
            buffer: EventBuffer::new(size),
            volleys: Volleys::default(),
            sends: Sends::default(),
            repair: Repair::default(),
        }
    }

    /// The time for the next event.
    pub(crate) fn time(&self) -> u64 {
        self.clock.time()
    }

    pub(crate) fn buffer(&self) -> &EventBuffer {
        &self.buffer
    }

    pub(crate) fn clock(&mut self) -> &mut LamportClock {
        &mut self.clock
    }

    /// Treats events before this time on a peer's clock as history.
    pub(crate) fn ignore_before(&mut self, time: u64) {
        self.buffer.ignore_before(time);
    }

    /// Accepts a peer's digests as the history of the skipped times that have none yet.
    pub(crate) fn list_history(&mut self, events: Vec<SeenEvent>) {
        self.buffer.list_history(events, self.clock.time());
    }

    /// Notes that a peer has sent all of its recent events.
    pub(crate) fn note_history_known(&mut self) {
        self.buffer.note_history_known();
    }

    /// Resumes from the state of a previous run.
    pub(crate) fn restore(&mut self, newest: u64, declined: u64, seen: Vec<SeenEvent>) {
        self.buffer.restore(newest, declined, seen);
    }

    /// Sends an event to all members, and to the local application. Returns its Lamport time.
    pub(crate) fn send(
        &mut self,
        cx: &mut Context,
        name: &str,
        payload: &[u8],
        coalesce: bool,
    ) -> Result<u64, CommandError> {
        let limit = cx.config.user_event_size_limit.min(USER_EVENT_BYTES_MAX);
        if name.len() + payload.len() > limit {
            return Err(CommandError::UserEventTooLarge { limit });
        }
        let ltime = if coalesce {
            self.coalescing_time(cx, name)
        } else {
            self.clock.time()
        };
        let event = UserEventMessage {
            ltime,
            name,
            payload: (!payload.is_empty()).then_some(payload),
            coalesce,
        };
        let mut message = Vec::new();
        SerfMessage::UserEvent(event).encode(&mut message);
        if message.len() > limit {
            return Err(CommandError::EncodedUserEventTooLarge { limit });
        }
        // Differs from Serf: there, such a message stays in the queue forever.
        let room = cx.packet_room().saturating_sub(PART_BYTES + 1);
        if message.len() > room {
            return Err(CommandError::NeverFits {
                size: message.len(),
                room,
            });
        }
        cx.may_send(Queue::Events)?;
        self.take(cx, &event, Source::Gossip, false);
        self.volleys.sent(ltime);
        if message.len() + ID_BYTES <= room
            && let Some(number) = number_for(cx, ltime)
        {
            let id = SendId {
                sender: sender(&cx.own_name()),
                number,
            };
            Extra {
                id: Some(id),
                clock: None,
            }
            .write(&mut message);
            self.sends.sent(id, &event, cx.now);
        }
        cx.queue_ours(Queue::Events, &message);
        Ok(ltime)
    }

    /// Returns the Lamport time for an event that can be coalesced. It shares the time of
    /// concurrent events with the same name, as long as all members still accept that time.
    fn coalescing_time(&self, cx: &Context, name: &str) -> u64 {
        let clock = self.clock.time();
        let oldest = clock.saturating_sub(cx.config.event_buffer_size as u64 / REMEMBERED_SHARE);
        let theirs = self
            .volleys
            .to_join(name, cx.now, cx.config.gossip_interval);
        theirs
            .filter(|ltime| *ltime >= oldest && *ltime > self.buffer.declined())
            .unwrap_or(clock)
    }

    /// Handles an event from gossip. `message` is the encoded event, with its type byte.
    pub(crate) fn receive_message(
        &mut self,
        cx: &mut Context,
        event: &UserEventMessage<'_>,
        message: &[u8],
    ) -> Heard {
        let extra = Extra::read(message);
        let Some(id) = extra.id else {
            return self.take(cx, event, Source::Gossip, false);
        };
        if let Some(clock) = extra.clock {
            self.returned(cx, event, id, clock);
            return Heard::Again;
        }
        let is_new = !self.sends.is_known(id);
        let heard = self.take(cx, event, Source::Gossip, self.sends.is_delivered(id));
        if heard == Heard::News {
            self.sends.heard(id, event, true);
        } else if heard == Heard::Again && is_new {
            let clock = self.clock.time();
            let is_too_old = event.ltime > self.buffer.declined()
                && event.ltime < self.buffer.first_recent(clock)
                && !cx.expects_late_copies();
            if is_too_old || self.sends.has_duplicate(id, event) {
                let mut message = Vec::new();
                SerfMessage::UserEvent(*event).encode(&mut message);
                Extra {
                    id: Some(id),
                    clock: Some(clock),
                }
                .write(&mut message);
                send_back(cx, id.sender, &message);
            }
            self.sends.heard(id, event, false);
        }
        heard
    }

    /// Handles an event that another member returned to this node as too old or a duplicate. If
    /// this node's clock was rolled back, the event is sent again with a new time.
    fn returned(&mut self, cx: &mut Context, event: &UserEventMessage<'_>, id: SendId, clock: u64) {
        if !self.sends.returned(id, event, cx.now) {
            return;
        }
        let before = self.clock.time();
        if self.clock.witness(clock.saturating_sub(1)) == Err(LamportJump) {
            cx.refuse_jump(clock);
            return;
        }
        let remembered = cx.config.event_buffer_size as u64;
        // During a flood, late copies are rejected as too old even though the event was delivered.
        if clock > event.ltime.saturating_add(remembered)
            && clock <= before.saturating_add(remembered)
        {
            return;
        }
        let ltime = self.clock.time();
        let event = UserEventMessage { ltime, ..*event };
        let mut message = Vec::new();
        SerfMessage::UserEvent(event).encode(&mut message);
        Extra {
            id: Some(id),
            clock: None,
        }
        .write(&mut message);
        self.take(cx, &event, Source::Gossip, true);
        self.volleys.sent(ltime);
        cx.counters.user_events_sent_again += 1;
        cx.notice(
            Level::Warn,
            Subsystem::Serf,
            "user_event_sent_again",
            None,
            || {
                format!(
                    "other members mistook the user event {:?} for an old event because this \
                     node's event clock was behind; sent it again with a new Lamport time",
                    event.name
                )
            },
        );
        cx.queue_ours(Queue::Events, &message);
    }

    /// Handles the events of a state exchange, and delivers the new ones.
    pub(crate) fn receive(&mut self, cx: &mut Context, slots: &[Option<Slot<'_>>]) {
        let mut listed = 0;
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
                self.take(cx, &event, Source::Exchange, false);
            }
        }
        if listed > 0 && self.buffer.has_received_history() {
            note_late_history(cx, listed);
        }
    }

    /// Processes an event. `is_delivered` means that the application has already received it under
    /// a different time.
    fn take(
        &mut self,
        cx: &mut Context,
        event: &UserEventMessage<'_>,
        source: Source,
        is_delivered: bool,
    ) -> Heard {
        let UserEventMessage {
            ltime,
            name,
            payload,
            coalesce,
        } = *event;
        let payload = payload.unwrap_or_default();
        let before = self.clock.time();
        if self.clock.witness(ltime) == Err(LamportJump) {
            cx.refuse_jump(ltime);
            return Heard::Malformed;
        }
        let clock = self.clock.time();
        cx.clock_ran(Queue::Events, clock - before);
        match self
            .buffer
            .admit(event, source, clock, cx.now, cx.expects_late_copies())
        {
            Verdict::News if is_delivered => {
                cx.counters.user_events_duplicate += 1;
                Heard::News
            }
            Verdict::News => {
                cx.counters.user_events_delivered += 1;
                cx.counters.user_event_times_given_up = self.buffer.evicted_times();
                if coalesce {
                    self.volleys.heard(name, ltime, cx.now);
                }
                let payload = Bytes::copy_from_slice(payload);
                cx.outputs.push_back(Output::Event(Event::User(UserEvent {
                    ltime,
                    name: name.into(),
                    payload,
                    coalesce,
                })));
                self.repair.note_event(cx, ltime);
                Heard::News
            }
            Verdict::Duplicate => {
                cx.counters.user_events_duplicate += 1;
                Heard::Again
            }
            Verdict::Unwanted => {
                cx.counters.user_events_unwanted += 1;
                Heard::Again
            }
            Verdict::TooOld => {
                cx.counters.user_events_too_old += 1;
                let size = cx.config.event_buffer_size;
                let level = if cx.expects_late_copies() {
                    Level::Debug
                } else {
                    Level::Warn
                };
                cx.notice(level, Subsystem::Serf, "user_event_too_old", None, || {
                    format!(
                        "dropped user event {name:?} with Lamport time {ltime}: more than {size} \
                         behind this node's clock ({clock})"
                    )
                });
                Heard::Again
            }
        }
    }

    /// Looks for missing events.
    pub(crate) fn search_missing(&mut self, cx: &mut Context, may_compare: bool) {
        let clock = self.clock.time();
        self.repair.search(cx, &self.buffer, clock, may_compare);
    }

    /// Checks for missing events after a state exchange, which may have advanced the clock.
    pub(crate) fn exchanged(&mut self, cx: &mut Context) {
        self.repair.note_clock(cx, &self.buffer, self.clock.time());
    }

    /// Frees the events that were retained during a burst, even if no event follows it, and reports
    /// the events that can no longer be fetched.
    pub(crate) fn tick(&mut self, cx: &mut Context) {
        self.buffer.forget_old(self.buffer.newest() + 1, cx.now);
        let total = self.buffer.missed_times();
        let missed = total - std::mem::replace(&mut cx.counters.user_events_missed, total);
        if missed == 0 {
            return;
        }
        let text = || {
            format!(
                "missed user events (about {missed}) that other members no longer remember; this \
                 node or their sender was down, stalled, cut off or on a line too slow for them"
            )
        };
        cx.notice(
            Level::Warn,
            Subsystem::Serf,
            "user_events_missed",
            None,
            text,
        );
    }
}

fn seen(event: &UserEventMessage<'_>) -> SeenEvent {
    SeenEvent::of(event.ltime, event.name, event.payload.unwrap_or_default())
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

/// Returns a random event number that differs between clones of a machine, or `None` in a
/// simulation without entropy.
fn number_for(cx: &Context, ltime: u64) -> Option<u32> {
    cx.sealing.fresh().map(|fresh| fresh ^ mix(ltime) as u32)
}

/// Sends an event back to its sender. `to` is the hash of the sender's name.
fn send_back(cx: &mut Context, to: u32, message: &[u8]) {
    let is_sender =
        |id, entry: &Entry| id != cx.own && entry.is_live() && sender(&entry.name) == to;
    let found = cx.table.iter().find(|(id, entry)| is_sender(*id, entry));
    if let Some((to, name)) = found.map(|(_, entry)| (entry.reached_at(), entry.name.clone())) {
        cx.send_serf_directly(to, &name, message);
    }
}
