//! The handlers' progress, which an agent with a data directory keeps across restarts.
//!
//! An event is saved when it arrives, and removed when its handler has exited. A message stays in
//! its topic, and its handler's cursor moves past it after the exit. Key handlers have
//! [their own record](crate::events::kv) of what they have processed.
//!
//! For all three, the start of a run is on disk before the script starts. A run that is interrupted
//! is repeated, but only once, because the script itself may be what stops the agent.

mod file;
mod ledger;
mod saved_event;
mod store;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use thane::blocking::spawn_blocking;
use thane::sync::lock;
use thane::task::boxed;
use thane::{CollectExt, UserEvent};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tracing::warn;

pub(super) use self::ledger::Position;
use self::ledger::{Arrival, Attempt, Ledger, Record, Subject, Waiting};
use self::saved_event::{SavedEvent, content_digest};
use self::store::Store;
use super::handler::HandlerId;
use crate::events::event::AgentEvent;
use crate::events::topics::TopicMessage;

/// Maximum number of times that a handler is started for one input: one run and one repetition.
const STARTS_MAX: u8 = 2;
/// Maximum time between a signal's arrival at a script and at the agent, if both get it from a
/// terminal or a service manager.
const SIGNAL_SPREAD: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct Progress {
    store: Arc<Store>,
    own_name: String,
    memory: Mutex<Memory>,
    is_stopping: watch::Sender<bool>,
    _writer: JoinSet<()>,
}

/// The state that ends with the process.
#[derive(Debug, Default)]
struct Memory {
    last_number: u64,
    /// The saved events that the coalescer still holds, by name.
    held: BTreeMap<Arc<str>, Vec<Held>>,
    /// The events that arrived before a crash. The snapshot may have missed the last ones, in which
    /// case peers deliver them again, and a handler that crashes the host would run forever.
    before_crash: BTreeSet<Arrival>,
    /// Whether saved work is left for the next start.
    is_halted: bool,
}

#[derive(Debug)]
struct Held {
    number: u64,
    arrival: Arrival,
}

/// A run that survives a restart until it has [finished](Progress::finish).
#[derive(Debug)]
pub(super) struct Ticket {
    handler: HandlerId,
    subject: Subject,
    version: u64,
    /// A topic handler's position after this run.
    next: Option<Position>,
}

/// What to do with a run whose turn has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Turn {
    Run,
    /// Run the script again, because its first run was interrupted.
    Repeat,
    /// Report the run instead of starting it, for this reason.
    GiveUp(&'static str),
    /// Leave the run for the next start of the agent.
    Defer,
}

impl Ticket {
    pub(super) fn of_message(handler: HandlerId, message: &TopicMessage, next: Position) -> Self {
        Self {
            handler,
            subject: Subject::Message(message.id()),
            version: message.time,
            next: Some(next),
        }
    }

    fn of_event(handler: HandlerId, number: u64) -> Self {
        Self {
            handler,
            subject: Subject::Event(number),
            version: 0,
            next: None,
        }
    }

    pub(super) fn handler(&self) -> HandlerId {
        self.handler
    }
}

impl Progress {
    /// Loads the progress of these handlers, and discards that of all others. Returns `None` if the
    /// file is unusable.
    pub(super) async fn open(
        data_dir: &Path,
        own_name: &str,
        handlers: &BTreeSet<HandlerId>,
    ) -> Option<Self> {
        let path = data_dir.join(file::NAME);
        let source = path.clone();
        let contents = match spawn_blocking(move || file::read(&source)).await.ok()? {
            Ok(contents) => contents,
            Err(error) => {
                warn!(
                    target: "agent",
                    kind = "handlers_error",
                    "cannot read {}: {error}; the handlers' progress is not saved until the agent \
                     restarts with a readable file, or without it",
                    path.display()
                );
                return None;
            }
        };
        let exists = contents.is_some();
        let file::Contents {
            mut ledger,
            damaged,
        } = contents.unwrap_or_default();
        if damaged > 0 {
            warn!(target: "agent", "Skipped {damaged} damaged lines in {}; handlers may miss or repeat as many events", path.display());
        }
        discard_others(&mut ledger, handlers);
        let memory = Memory {
            last_number: ledger.queue.keys().next_back().copied().unwrap_or(0),
            before_crash: ledger.arrivals.iter().copied().collect_set(),
            ..Memory::default()
        };
        let store = Arc::new(Store::new(path, ledger));
        if exists {
            store.compact();
        }
        let mut writer = JoinSet::new();
        writer.spawn(boxed(Arc::clone(&store).keep_writing()));
        Some(Self {
            store,
            own_name: own_name.to_owned(),
            memory: Mutex::new(memory),
            is_stopping: watch::Sender::new(false),
            _writer: writer,
        })
    }

    // ---- events ----

    /// Returns the events that wait for their handlers, oldest first.
    pub(super) fn waiting(&self) -> Vec<(AgentEvent, Ticket)> {
        self.store.read(|ledger| {
            let queue = ledger.queue.iter();
            queue
                .map(|(number, it)| (it.event.restore(), Ticket::of_event(it.handler, *number)))
                .collect()
        })
    }

    /// Whether a handler got this event before a crash, and must not get it as a new one.
    pub(super) fn has_received(&self, handler: HandlerId, event: &UserEvent) -> bool {
        let memory = lock(&self.memory);
        !memory.before_crash.is_empty()
            && Arrival::of(handler, &SavedEvent::of_user(event))
                .is_some_and(|arrival| memory.before_crash.contains(&arrival))
    }

    /// Notes that this agent is about to send an event. It is new even if it reuses a Lamport time
    /// that the snapshot lost in a crash.
    pub(super) fn will_send(&self, name: &str, payload: &[u8]) {
        let content = content_digest(name, payload);
        lock(&self.memory)
            .before_crash
            .retain(|arrival| arrival.content != content);
    }

    /// Saves an event that the coalescer is about to hold. As there, only the newest events of each
    /// name remain.
    pub(super) fn hold(&self, handler: HandlerId, event: &UserEvent) {
        let saved = SavedEvent::of_user(event);
        let Some(arrival) = Arrival::of(handler, &saved) else {
            return;
        };
        let mut memory = lock(&self.memory);
        let mut held = memory.held.remove(&event.name).unwrap_or_default();
        if held.iter().all(|it| it.arrival.ltime <= event.ltime) {
            let number = self.save(&mut memory, handler, saved);
            for older in held.extract_if(.., |it| it.arrival.ltime < event.ltime) {
                self.store.record(Record::Dequeued(older.number));
            }
            held.push(Held { number, arrival });
        }
        memory.held.insert(Arc::clone(&event.name), held);
    }

    /// Discards the held copies of an event that no handler has [queued](Self::queue), now that
    /// the coalescer has delivered it.
    pub(super) fn release(&self, event: &UserEvent) {
        let mut memory = lock(&self.memory);
        let Some(held) = memory.held.get_mut(&event.name) else {
            return;
        };
        let identity = (event.ltime, content_digest(&event.name, &event.payload));
        for unused in held.extract_if(.., |it| (it.arrival.ltime, it.arrival.content) == identity) {
            self.store.record(Record::Dequeued(unused.number));
        }
        if held.is_empty() {
            memory.held.remove(&event.name);
        }
    }

    /// Saves an event or a key change that is being queued for a handler. Returns `None` if it must
    /// not run after a restart.
    pub(super) fn queue(&self, handler: HandlerId, event: &AgentEvent) -> Option<Ticket> {
        if let AgentEvent::Key(change) = event {
            return Some(Ticket {
                handler,
                subject: Subject::Key(Arc::clone(&change.key)),
                version: change.version,
                next: None,
            });
        }
        let saved = SavedEvent::of(event, &self.own_name)?;
        let mut memory = lock(&self.memory);
        if let AgentEvent::User(event) = event
            && let Some(held) = memory.held.get_mut(&event.name)
            && let Some(arrival) = Arrival::of(handler, &saved)
            && let Some(index) = held.iter().position(|it| it.arrival == arrival)
        {
            return Some(Ticket::of_event(handler, held.remove(index).number));
        }
        let number = self.save(&mut memory, handler, saved);
        Some(Ticket::of_event(handler, number))
    }

    fn save(&self, memory: &mut Memory, handler: HandlerId, event: SavedEvent) -> u64 {
        memory.last_number = memory.last_number.wrapping_add(1);
        let arrival = Arrival::of(handler, &event);
        let waiting = Waiting { handler, event };
        self.store
            .record(Record::Queued(memory.last_number, waiting));
        // In this order, a torn write can repeat the event but not lose it.
        if let Some(arrival) = arrival {
            self.store.record(Record::Arrived(arrival));
        }
        memory.last_number
    }

    // ---- topics ----

    pub(super) fn position(&self, handler: HandlerId) -> Option<Position> {
        self.store
            .read(|ledger| ledger.positions.get(&handler).cloned())
    }

    /// Sets the position of a handler that was added, or forgets that of a removed one.
    pub(super) fn reset_position(&self, handler: HandlerId, position: Option<Position>) {
        self.store.record(Record::Moved(handler, position));
    }

    /// Moves a handler past something that needs no run. None of its messages may be queued.
    pub(super) fn skip_to(&self, handler: HandlerId, position: Position) {
        // Deferred messages are no longer queued, but they are still ahead.
        if !lock(&self.memory).is_halted {
            self.advance(handler, position);
        }
    }

    fn advance(&self, handler: HandlerId, next: Position) {
        // A handler that a reload has removed still finishes its queue, even if it was added again.
        let current = self.position(handler);
        if current.is_some_and(|current| current.since == next.since && current != next) {
            self.store.record(Record::Moved(handler, Some(next)));
        }
    }

    // ---- runs ----

    /// Decides whether a run starts, and waits until its start is durable.
    pub(super) async fn begin(&self, ticket: &Ticket) -> Turn {
        if lock(&self.memory).is_halted {
            return Turn::Defer;
        }
        let starts = self
            .store
            .read(|ledger| ledger.starts(ticket.handler, &ticket.subject, ticket.version));
        if starts >= STARTS_MAX {
            return Turn::GiveUp("was interrupted twice");
        }
        self.store.record(Record::Started(Attempt {
            handler: ticket.handler,
            subject: ticket.subject.clone(),
            version: ticket.version,
            starts: starts + 1,
        }));
        match (starts, self.store.sync().await) {
            // The handler may be the one that frees disk space.
            (0, _) => Turn::Run,
            (_, true) => Turn::Repeat,
            (_, false) => Turn::GiveUp("was interrupted, and the disk cannot record a repetition"),
        }
    }

    /// Records that a script has exited.
    pub(super) fn finish(&self, ticket: Ticket) {
        match ticket.subject {
            Subject::Event(number) => self.store.record(Record::Dequeued(number)),
            Subject::Message(_) | Subject::Key(_) => {
                if let Some(next) = ticket.next {
                    self.advance(ticket.handler, next);
                }
                self.store
                    .record(Record::Exited(ticket.handler, ticket.subject));
            }
        }
    }

    /// Records that a run was given up.
    pub(super) fn give_up(&self, ticket: Ticket) {
        // The record of handled keys is saved later, so a crash can bring this change back. Its
        // attempts stay until the key's next change replaces them.
        if !matches!(ticket.subject, Subject::Key(_)) {
            self.finish(ticket);
        }
    }

    // ---- stopping ----

    pub(super) fn expect_stop(&self) {
        self.is_stopping.send_replace(true);
    }

    /// Returns whether a script that has failed was interrupted by the agent's stop, which can also
    /// signal the script or refuse its requests. Later runs are then deferred, to keep their order.
    pub(super) async fn was_interrupted(&self, by_signal: bool) -> bool {
        let mut is_stopping = self.is_stopping.subscribe();
        if by_signal {
            _ = timeout(SIGNAL_SPREAD, is_stopping.wait_for(|it| *it)).await;
        }
        let is_stopping = *is_stopping.borrow();
        lock(&self.memory).is_halted |= is_stopping;
        is_stopping
    }

    /// Leaves the runs that have not started for the next start, if the disk has them.
    pub(super) fn halt(&self) {
        lock(&self.memory).is_halted |= !self.store.has_failed();
    }

    /// Writes the last records. Call this once the node has shut down.
    pub(super) async fn close(&self) {
        if self.store.read(|ledger| !ledger.arrivals.is_empty()) {
            self.store.record(Record::Stopped);
        }
        self.store.sync().await;
    }
}

fn discard_others(ledger: &mut Ledger, handlers: &BTreeSet<HandlerId>) {
    let (events, positions) = (ledger.queue.len(), ledger.positions.len());
    ledger.retain(|handler| handlers.contains(&handler));
    let events = events - ledger.queue.len();
    if events > 0 {
        warn!(target: "agent", "Discarded {events} events that waited for handlers whose filter or command is no longer configured");
    }
    let positions = positions - ledger.positions.len();
    if positions > 0 {
        warn!(target: "agent", "Discarded the positions of {positions} topic handlers whose filter or command is no longer configured");
    }
}
