//! User events: sending them, delivering each once, and fetching missed events.
//!
//! Source: Serf `serf.go` (`UserEvent`, handleUserEvent).

mod backlog;
mod buffer;
mod catch_up;
mod commands;
mod exchange;
mod late;
mod missed;
mod repair;
mod sends;
mod summary;
mod visits;
mod volleys;

use bytes::Bytes;
use thane_wire::serf::{SerfMessage, UserEvent as UserEventMessage};

pub(crate) use self::buffer::{EVENT_BUFFER_BYTES_MAX, EventBuffer};
use self::buffer::{Source, Verdict};
use self::late::Late;
use self::missed::Missed;
use self::repair::Repair;
pub(crate) use self::sends::sender;
use self::sends::{Extra, ID_BYTES, SERIAL_BYTES, SendId, Sends};
use self::summary::Numbered;
pub(crate) use self::summary::Summary;
pub(crate) use self::visits::VISIT_TIMES;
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
use crate::snapshot::ledger::{Ledger, Serial};
use crate::util::digest::mix;

/// An event may share other events' Lamport time only if it is in the newest fraction (1/n) of the
/// remembered range.
const REMEMBERED_SHARE: u64 = 8;

/// The clock has jumped if it advances by more than this fraction (1/n) of the remembered range at once.
/// Gossip reorders events by less.
const JUMP_SHARE: u64 = 8;

/// What has become of an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Taken {
    New,
    /// It is new, but too old for gossip and ordinary state exchanges to spread it.
    Late,
    /// Another member has sent the same event, so only its serial is new.
    Twin,
    /// It is known, unwanted or too old.
    Dropped,
    Malformed,
}

/// The user events that this member knows.
#[derive(Debug)]
pub(crate) struct UserEvents {
    clock: LamportClock,
    buffer: EventBuffer,
    volleys: Volleys,
    sends: Sends,
    repair: Repair,
    ledger: Ledger,
    late: Late,
    missed: Missed,
    /// Whether this node has been in a cluster, and so can miss events.
    is_member: bool,
    /// The clock's time at the last check for a jump.
    followed: u64,
    /// The clock's time when a peer last had the whole backlog.
    confirmed_before: u64,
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
            ledger: Ledger::default(),
            late: Late::default(),
            missed: Missed::default(),
            is_member: false,
            followed: 1,
            confirmed_before: 0,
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
        // This holds until the previous run's ledger is restored too, if it had one.
        self.ledger.raise_horizon(newest.max(declined));
    }

    /// Notes that the previous run was in a cluster, so all later events are meant for this node.
    pub(crate) fn resume_membership(&mut self) {
        self.is_member = true;
        self.buffer.count_gaps_from(self.clock.time());
    }

    /// The number of this node's events that no other member is known to have.
    fn own_unshared(&self, cx: &Context) -> usize {
        self.late.own_only_here().max(cx.receipts.unconfirmed())
    }

    /// Sends an event to all members, and to the local application. Returns its Lamport time.
    fn send(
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
        let has_room = message.len() + ID_BYTES + SERIAL_BYTES <= room;
        // No member would forward a copy of a known event, and its serial would be missed everywhere.
        let is_numbered = has_room && cx.uses_receipts() && !self.buffer.holds(&event);
        let serial = is_numbered.then(|| self.late.next_serial(cx, ltime));
        self.take(cx, &event, serial, Source::Gossip, false);
        self.followed = self.clock.time();
        self.volleys.sent(ltime);
        let number = number_for(cx, ltime).filter(|_| message.len() + ID_BYTES <= room);
        let id = number.map(|number| SendId {
            sender: sender(&cx.own_name()),
            number,
        });
        if let Some(id) = id {
            self.sends.sent(id, &event, cx.now);
        }
        if let Some(serial) = serial {
            self.late.note_sent(Numbered::new(serial, &event), cx.now);
        }
        Extra {
            id,
            clock: None,
            serial,
        }
        .write(&mut message);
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
        let oldest = oldest.max(self.ledger.newest_of(name));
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
        let Extra { id, clock, serial } = Extra::read(message);
        if let (Some(id), Some(clock)) = (id, clock) {
            self.returned(cx, event, id, clock);
            self.follow_clock(cx);
            return Heard::Again;
        }
        let is_delivered = id.is_some_and(|id| self.sends.is_delivered(id));
        let taken = self.take(cx, event, serial, Source::Gossip, is_delivered);
        self.follow_clock(cx);
        let heard = match taken {
            Taken::New | Taken::Late | Taken::Twin => Heard::News,
            Taken::Dropped => Heard::Again,
            Taken::Malformed => return Heard::Malformed,
        };
        let Some(id) = id else {
            return heard;
        };
        if matches!(taken, Taken::New | Taken::Late) {
            self.sends.heard(id, event, true);
        } else if !self.sends.is_known(id) {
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
                    serial: None,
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
        let serial = self.late.serial_of(event);
        let before = self.clock.time();
        if self.clock.witness(clock.saturating_sub(1)) == Err(LamportJump) {
            cx.refuse_jump(clock);
            return;
        }
        let remembered = cx.config.event_buffer_size as u64;
        // A late event keeps its time.
        if serial.is_some_and(|serial| self.late.backlog.contains(serial)) {
            return;
        }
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
            serial,
        }
        .write(&mut message);
        self.take(cx, &event, serial, Source::Gossip, true);
        if let Some(serial) = serial {
            let event = Numbered::new(serial, &event);
            self.late.note_sent_again(event, cx.now);
        }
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

    /// Processes an event. `is_delivered` means that the application has already received it under
    /// a different time.
    fn take(
        &mut self,
        cx: &mut Context,
        event: &UserEventMessage<'_>,
        serial: Option<Serial>,
        source: Source,
        is_delivered: bool,
    ) -> Taken {
        let ltime = event.ltime;
        let before = self.clock.time();
        if self.clock.witness(ltime) == Err(LamportJump) {
            cx.refuse_jump(ltime);
            return Taken::Malformed;
        }
        let clock = self.clock.time();
        cx.clock_ran(Queue::Events, clock - before);

        let is_missing = serial.is_some_and(|serial| self.ledger.is_missing(serial));
        let is_known = is_missing
            && (self.missed.matches_unlabeled(event)
                || self.buffer.knows(event)
                || self.ledger.may_predate(ltime));
        // An old event in gossip may come from a clock that was rolled back, and is returned instead.
        let is_owed = is_missing && !is_known && source == Source::Exchange;
        let may_be_late = is_owed || cx.expects_late_copies();
        let verdict = self.buffer.admit(event, source, clock, cx.now, may_be_late);
        if let Some(serial) = serial {
            if self.buffer.label(event, serial) || is_known || is_owed {
                self.ledger.received(serial);
            } else {
                self.ledger.learn_of(serial);
            }
        }
        match verdict {
            Verdict::News if is_delivered => {
                cx.counters.user_events_duplicate += 1;
                Taken::New
            }
            Verdict::News => {
                self.deliver(cx, event, serial, source);
                let is_old = ltime < self.buffer.first_recent(clock);
                if is_old && !cx.expects_late_copies() {
                    Taken::Late
                } else {
                    Taken::New
                }
            }
            Verdict::Unwanted | Verdict::TooOld if is_owed && self.missed.admits_late(ltime) => {
                self.buffer.note_delivered(seen(event));
                self.deliver(cx, event, serial, source);
                Taken::Late
            }
            Verdict::Duplicate => {
                cx.counters.user_events_duplicate += 1;
                if is_missing {
                    Taken::Twin
                } else {
                    Taken::Dropped
                }
            }
            Verdict::Unwanted => {
                cx.counters.user_events_unwanted += 1;
                Taken::Dropped
            }
            Verdict::TooOld => {
                // The ledger shows whether an event with a serial is lost.
                let is_harmless = cx.expects_late_copies() || serial.is_some();
                note_too_old(cx, event, clock, is_harmless);
                Taken::Dropped
            }
        }
    }

    /// Hands a new event to the application, unless a newer one has replaced it.
    fn deliver(
        &mut self,
        cx: &mut Context,
        event: &UserEventMessage<'_>,
        serial: Option<Serial>,
        source: Source,
    ) {
        let UserEventMessage {
            ltime,
            name,
            coalesce,
            ..
        } = *event;
        cx.counters.user_event_times_given_up = self.buffer.evicted_times();
        self.repair.note_event(cx, ltime);
        match serial {
            Some(serial) => self.late.note_new(cx, serial, event),
            None if source == Source::Exchange => self.missed.note_unlabeled(seen(event)),
            None => {}
        }
        if self.buffer.has_counted(ltime) && ltime < self.buffer.first_recent(self.clock.time()) {
            self.missed.note_late();
        }
        if coalesce && serial.is_some() && ltime < self.ledger.newest_of(name) {
            // Events that gossip has merely reordered are left to the application's coalescer.
            let is_reordered = source == Source::Gossip
                && self
                    .volleys
                    .is_running(name, cx.now, cx.config.gossip_interval);
            if !is_reordered {
                cx.counters.user_events_unwanted += 1;
                return;
            }
        }
        if coalesce && source == Source::Gossip {
            self.volleys.heard(name, ltime, cx.now);
        }
        self.ledger.handled(name, ltime, coalesce);
        cx.counters.user_events_delivered += 1;
        cx.outputs.push_back(Output::Event(Event::User(UserEvent {
            ltime,
            name: name.into(),
            payload: Bytes::copy_from_slice(event.payload.unwrap_or_default()),
            coalesce,
        })));
    }

    /// Checks whether the clock has jumped. This node's latest events may then be too old for the others.
    fn follow_clock(&mut self, cx: &mut Context) {
        let clock = self.clock.time();
        let before = std::mem::replace(&mut self.followed, clock);
        if clock - before > cx.config.event_buffer_size as u64 / JUMP_SHARE {
            self.late.pass_on_own(cx, self.buffer.first_recent(before));
            self.withdraw_gossip(cx, self.buffer.first_recent(clock));
        }
    }

    /// Leaves this node's events before a Lamport time to the backlog, if they still await a receipt.
    fn withdraw_gossip(&self, cx: &mut Context, before: u64) {
        cx.receipts.withdraw(|message| {
            let is_old =
                |decoded| matches!(decoded, SerfMessage::UserEvent(it) if it.ltime < before);
            let serial = Extra::read(message).serial;
            serial.is_some_and(|serial| self.late.backlog.contains(serial))
                && SerfMessage::decode(message).is_ok_and(is_old)
        });
    }

    /// Looks for missing events.
    pub(crate) fn search_missing(&mut self, cx: &mut Context, may_compare: bool) {
        let clock = self.clock.time();
        self.repair.search(cx, &self.buffer, clock, may_compare);
    }

    /// Runs with every probe. Offers late events, and asks for missing ones.
    pub(crate) fn probe_tick(&mut self, cx: &mut Context) {
        self.late.tick(cx);
        // A peer is passing these events on, so gossip would only use the line a second time.
        if !self.late.backlog.is_empty() && (cx.is_own_line_slow() || cx.is_line_delayed()) {
            self.withdraw_gossip(cx, self.confirmed_before);
        }
        let empty_times = self.buffer.missed_times();
        let is_request_due = self.is_member && self.missed.watch(cx, &mut self.ledger, empty_times);
        if is_request_due && !cx.is_own_line_slow() {
            for id in visits::choose_peers(cx, 1) {
                self.late.visits.add(cx, id);
            }
        }
    }

    /// Continues the exchanges of late events.
    pub(crate) fn visit_peers(&mut self, cx: &mut Context) {
        self.late.step(cx);
    }

    /// Frees the events that were retained during a burst, even if no event follows it, and reports
    /// the events that can no longer be fetched.
    pub(crate) fn tick(&mut self, cx: &mut Context) {
        self.buffer.forget_old(self.buffer.newest() + 1, cx.now);
        let empty_times = self.buffer.missed_times();
        self.missed.report(cx, &mut self.ledger, empty_times);
    }
}

fn seen(event: &UserEventMessage<'_>) -> SeenEvent {
    SeenEvent::of(event.ltime, event.name, event.payload.unwrap_or_default())
}

fn note_too_old(cx: &mut Context, event: &UserEventMessage<'_>, clock: u64, is_harmless: bool) {
    let UserEventMessage { ltime, name, .. } = *event;
    cx.counters.user_events_too_old += 1;
    let size = cx.config.event_buffer_size;
    let level = if is_harmless {
        Level::Debug
    } else {
        Level::Warn
    };
    cx.notice(level, Subsystem::Serf, "user_event_too_old", None, || {
        format!(
            "dropped user event {name:?} with Lamport time {ltime}: more than {size} behind this \
             node's clock ({clock})"
        )
    });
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
