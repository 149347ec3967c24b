//! The Serf snapshot: a log that lets a restarted node find its cluster again, and skip the events
//! and queries that it has already seen.
//!
//! This module only produces the text. The node emits a [`Record`] for each change. A
//! [`SnapshotLog`] turns records into lines in Serf's format, indicates when the file should be
//! compacted, and produces the compacted text. The caller writes the file:
//!
//! ```
//! use thane_core::snapshot::{Marks, Record, SnapshotLog};
//!
//! let found = SnapshotLog::replay(b"alive: web-2 10.0.0.2:7946\nevent-clock: 7\nalive: web", false);
//! assert_eq!(found.whole_bytes, 42, "what follows was cut off: remove it before appending");
//! let mut log = found.log;
//! assert_eq!(log.restored("web-1").alive[0].addr, "10.0.0.2:7946".parse().unwrap());
//!
//! log.record(Record::Marks(Marks { event: 8, ..Marks::default() }));
//! assert_eq!(log.to_append(), b"event-clock: 8\n");
//! ```
//!
//! Thane adds comments that Serf ignores:
//!
//! * `# failed: NAME ADDRESS`: a failed member that may come back.
//! * `# lost: NAME ADDRESS`: a failed member that was reaped.
//! * `# incarnation: N`: the node's own incarnation.
//! * `# seen: TIME DIGEST`: a delivered user event.
//! * `# declined: TIME`: events up to this time count as history.
//! * `# declined: TIME DIGEST...`: the whole history of one such time, so any other event with that
//!   time is new. Ignored once the declined time rises.
//! * `# seen: v1 ...`: an entry of the event ledger, which replaces any earlier one with the same key.
//!
//! Source: Serf `snapshot.go`.

pub(crate) mod ledger;
mod recognise;
mod seen;
mod skipped;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use thane_wire::CollectExt;
pub use thane_wire::snapshot::SkippedLine;
use thane_wire::snapshot::{self, Line, LineError, address_text};

use self::ledger::Ledger;
pub use self::ledger::LedgerEntry;
pub use self::recognise::is_snapshot;
pub(crate) use self::seen::SEEN_MAX;
use self::seen::Seen;
pub use self::seen::SeenEvent;
use self::skipped::Skipped;
use crate::api::event::{Cause, Change, Event};
use crate::api::member::Status;
use crate::gossip::lamport::LAMPORT_JUMP_MAX;

/// Minimum file size for compaction, in bytes. (Serf: `snapshot.go`,
/// `snapshotCompactionThreshold`.)
const COMPACTION_BYTES_MIN: u64 = 128 * 1024;
/// Maximum file size per member before compaction, in bytes. (Serf: `snapshot.go`, twice
/// `snapshotBytesPerNode`.)
const BYTES_PER_MEMBER_MAX: u64 = 2 * 128;
/// Maximum size of the lines waiting to be appended, in bytes. Beyond it they are dropped, and the
/// file is compacted instead.
const WAITING_BYTES_MAX: usize = 256 * 1024;
/// Maximum incarnation accepted from a file, so that a corrupt file cannot exhaust the
/// incarnations.
const INCARNATION_MAX: u32 = 1 << 31;

/// Maximum number of failed and reaped members that are still retried. When it is reached, a node
/// evicts the member that it lost first.
pub(crate) const LOST_MAX: usize = 1024;

/// A node's Lamport clocks and incarnation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Marks {
    /// The latest time of the member clock.
    pub member: u64,
    /// The latest time of a user event that was delivered or skipped.
    pub event: u64,
    /// User events up to this time count as history, unless [`Restored::seen`] shows one to be new.
    /// Later events that were delivered are there too.
    pub declined: u64,
    /// The latest time of a query that was delivered or skipped.
    pub query: u64,
    /// The node's own incarnation.
    pub incarnation: u32,
}

/// A member known from a previous run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Peer {
    /// The member's name. Empty in files from old releases.
    pub name: Arc<str>,
    /// The member's last known address.
    pub addr: SocketAddr,
}

/// The state that a restarted node reads from its snapshot. See [`crate::Node::restore`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Restored {
    /// Clocks and incarnation.
    pub marks: Marks,
    /// Members that were alive, which may include the node itself.
    pub alive: Vec<Peer>,
    /// Members that had failed but were not yet reaped.
    pub failed: Vec<Peer>,
    /// Members that had failed and were reaped, but are still being retried.
    pub lost: Vec<Peer>,
    /// Delivered user events later than [`Marks::declined`], and the [skipped
    /// events](crate::Node::skipped_events) up to it. Any other event with the time of a skipped one is
    /// new.
    pub seen: Vec<SeenEvent>,
}

/// A change to be recorded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Record {
    /// A member is alive, at this address.
    Alive(Peer),
    /// A member failed.
    Failed(Peer),
    /// A failed member was reaped.
    Lost(Peer),
    /// A member left, or was removed for another reason.
    Gone(Arc<str>),
    /// A user event was delivered.
    Seen(SeenEvent),
    /// The clocks have advanced.
    Marks(Marks),
    /// The node is leaving. Only clocks are recorded from here on.
    Leave,
    /// The complete state, after records were lost. Members that are not listed are gone.
    Everything(Restored),
}

impl Record {
    /// Returns the record for an event, if it needs one.
    pub fn of(event: &Event) -> Option<Self> {
        // The address at which this node reaches the member, which is what it needs after a
        // restart.
        let peer = |member: &crate::Member| Peer {
            name: Arc::clone(&member.name),
            addr: member.reached_at(),
        };
        match event {
            // Differs from Serf: there, a new address is recorded only when the member rejoins.
            Event::Joined(change) | Event::Updated(change) => {
                Some(Self::Alive(peer(&change.member)))
            }
            Event::Failed(change) => Some(Self::Failed(peer(&change.member))),
            Event::Reaped(Change {
                member,
                cause: Cause::TimedOut { .. },
            }) if member.status == Status::Failed => Some(Self::Lost(peer(member))),
            Event::Left(change) | Event::Reaped(change) => {
                Some(Self::Gone(Arc::clone(&change.member.name)))
            }
            Event::User(event) => Some(Self::Seen(SeenEvent::of(
                event.ltime,
                &event.name,
                &event.payload,
            ))),
            Event::Suspected(_)
            | Event::Refuted(_)
            | Event::Unreachable(_)
            | Event::Reachable(_)
            | Event::Query(_) => None,
        }
    }
}

/// The result of parsing a snapshot file.
#[derive(Debug)]
pub struct Found {
    /// The log, ready to continue from the end of the file.
    pub log: SnapshotLog,
    /// The length of the file up to its last newline, in bytes. An incomplete line may follow.
    pub whole_bytes: usize,
    /// The first malformed lines.
    pub skipped: Vec<SkippedLine>,
    /// The number of malformed lines.
    pub skipped_count: usize,
    /// Whether the node had left but should rejoin anyway.
    pub ignored_leave: bool,
    /// Implausibly large clocks or incarnations that were ignored.
    pub absurd: Vec<String>,
}

/// The in-memory state of a Serf snapshot.
#[derive(Debug, Default)]
pub struct SnapshotLog {
    rejoin_after_leave: bool,
    /// Addresses by name. Addresses read from a file are kept verbatim.
    alive: BTreeMap<String, String>,
    failed: BTreeMap<String, String>,
    /// At most [`LOST_MAX`].
    lost: BTreeMap<String, String>,
    seen: Seen,
    skipped: Skipped,
    ledger: Ledger,
    /// The version of the ledger in the file, including the pending lines.
    ledger_written: u64,
    marks: Marks,
    /// The marks in the file, including the pending lines.
    written: Marks,
    left: bool,
    /// Lines that are not in the file yet.
    waiting: Vec<u8>,
    /// Whether pending lines were dropped, so that the file must be compacted.
    must_compact: bool,
    file_bytes: u64,
    unwritable: u64,
}

impl SnapshotLog {
    /// Parses a file. A `leave` in it discards everything before it, unless `rejoin_after_leave`.
    pub fn replay(file: &[u8], rejoin_after_leave: bool) -> Found {
        let replayed = snapshot::replay(file, rejoin_after_leave);
        let mut log = Self {
            rejoin_after_leave,
            alive: replayed.alive,
            file_bytes: replayed.whole_bytes as u64,
            ..Self::default()
        };
        let ignored_leave = log.read_remarks(&file[..replayed.whole_bytes]);
        let mut absurd = Vec::new();
        let clocks = [
            ("clock", replayed.clock, &mut log.marks.member),
            ("event-clock", replayed.event_clock, &mut log.marks.event),
            ("query-clock", replayed.query_clock, &mut log.marks.query),
        ];
        for (what, value, mark) in clocks {
            if value > LAMPORT_JUMP_MAX {
                absurd.push(format!("{what}: {value}"));
            } else {
                *mark = value;
            }
        }
        if log.marks.incarnation > INCARNATION_MAX {
            absurd.push(format!("# incarnation: {}", log.marks.incarnation));
            log.marks.incarnation = 0;
        }
        _ = log.seen.take_unwritten();
        _ = log.seen.take_given_up();
        _ = log.skipped.take_unwritten();
        log.written = log.marks;
        log.ledger_written = log.ledger.version();
        let (event, declined) = log.dealt_with();
        log.marks.event = event;
        log.decline(declined);
        log.seen.forget_up_to(log.marks.declined);
        Found {
            log,
            whole_bytes: replayed.whole_bytes,
            skipped: replayed.skipped,
            skipped_count: replayed.skipped_count,
            ignored_leave,
            absurd,
        }
    }

    /// Reads Thane's comments and the lines that override them. Returns whether a leave was
    /// ignored.
    fn read_remarks(&mut self, file: &[u8]) -> bool {
        let mut ignored_leave = false;
        // After a leave, all events that the run received count as history, and are not delivered
        // again.
        let mut is_over = false;
        for line in snapshot::lines(file) {
            match Line::parse(line) {
                Ok(Line::Comment(text)) if is_over && text.starts_with(" seen: ") => {}
                Ok(Line::Comment(text)) => self.read_remark(text),
                Ok(Line::Alive { name, .. } | Line::NotAlive { name }) => {
                    is_over = false;
                    self.failed.remove(name);
                    self.lost.remove(name);
                }
                Ok(Line::EventClock(ltime)) if ltime <= LAMPORT_JUMP_MAX => {
                    self.marks.event = ltime;
                    // The events seen up to this line no longer count. Later lines may be Thane's
                    // again.
                    let (_, declined) = self.dealt_with();
                    self.decline(declined);
                }
                Ok(Line::Leave) if self.rejoin_after_leave => ignored_leave = true,
                Ok(Line::Leave) => {
                    is_over = true;
                    self.failed.clear();
                    self.lost.clear();
                    self.seen.clear();
                    self.skipped = Skipped::default();
                    self.ledger = Ledger::default();
                    self.marks.declined = 0;
                }
                _ => {}
            }
        }
        ignored_leave
    }

    fn read_remark(&mut self, text: &str) {
        if let Some(entry) = text
            .strip_prefix(ledger::PREFIX)
            .and_then(LedgerEntry::parse)
        {
            return self.ledger.apply(entry);
        }
        let Some((what, rest)) = text.split_once(": ") else {
            return;
        };
        let believed = |ltime: &u64| *ltime <= LAMPORT_JUMP_MAX;
        match what {
            " failed" | " lost" => {
                let Some((name, addr)) = rest.rsplit_once(' ') else {
                    return;
                };
                self.failed.remove(name);
                if what == " lost" {
                    self.insert_lost(name, addr);
                } else {
                    self.lost.remove(name);
                    self.failed.insert(name.to_owned(), addr.to_owned());
                }
            }
            " incarnation" => {
                self.marks.incarnation = rest.parse().unwrap_or(self.marks.incarnation);
            }
            " seen" => {
                if let Some(event) = SeenEvent::parse(rest).filter(|event| believed(&event.ltime)) {
                    self.saw(event);
                }
            }
            " declined" => {
                if let Some(ltime) = rest.parse().ok().filter(believed) {
                    self.decline(ltime);
                } else if let Some(events) = Skipped::parse(rest) {
                    self.record_skipped(&events);
                }
            }
            _ => {}
        }
    }

    fn saw(&mut self, event: SeenEvent) {
        if self.skipped.has_time(event.ltime) {
            self.skipped.extend([event]);
        } else if let Some(given_up) = self.seen.insert(event) {
            self.decline(given_up);
        }
    }

    /// Raises the declined time. The cause may be a join that has skipped another cluster's events at
    /// earlier times too, so the recorded ones no longer count as complete.
    fn decline(&mut self, ltime: u64) {
        if ltime > self.marks.declined {
            self.marks.declined = ltime;
            self.skipped = Skipped::default();
        }
    }

    /// Returns the newest time at which an event was delivered or skipped, and the time up to which
    /// all events were. If the clock is past every recorded event, either another implementation
    /// wrote it (Serf records no events) or the node had left. In that case, no event up to the
    /// clock is delivered again.
    fn dealt_with(&self) -> (u64, u64) {
        let delivered = self.marks.declined.max(self.seen.newest().unwrap_or(0));
        let declined = if self.marks.event > delivered {
            self.marks.event
        } else {
            self.marks.declined
        };
        (self.marks.event.max(delivered), declined)
    }

    /// Returns the state to restore into the named node. Members whose address cannot be parsed are
    /// omitted.
    pub fn restored(&self, own_name: &str) -> Restored {
        let peers = |of: &BTreeMap<String, String>| -> Vec<Peer> {
            let others = of.iter().filter(|(name, _)| *name != own_name);
            others
                .filter_map(|(name, addr)| {
                    Some(Peer {
                        name: name.as_str().into(),
                        addr: addr.parse().ok()?,
                    })
                })
                .collect()
        };
        let (event, declined) = self.dealt_with();
        let delivered = self.seen.iter().filter(|event| event.ltime > declined);
        Restored {
            marks: Marks {
                event,
                declined,
                ..self.marks
            },
            alive: peers(&self.alive),
            failed: peers(&self.failed),
            lost: peers(&self.lost),
            seen: self.skipped.iter().chain(delivered).collect(),
        }
    }

    /// Like [`SnapshotLog::restored`], but lists the node itself too, so that it can tell whether
    /// its address has changed.
    pub fn restored_with_self(&self, own_name: &str) -> Restored {
        let mut restored = self.restored(own_name);
        let former = self.alive.get(own_name).and_then(|addr| addr.parse().ok());
        restored.alive.extend(former.map(|addr| Peer {
            name: own_name.into(),
            addr,
        }));
        restored
    }

    /// Adds a record to be written.
    pub fn record(&mut self, record: Record) {
        match record {
            Record::Marks(marks) => self.mark(marks),
            Record::Leave => self.leave(),
            Record::Everything(state) => self.replace(&state),
            // Events are delivered until shutdown. Differs from Serf: it does not record them.
            Record::Seen(event) if self.left && self.rejoin_after_leave => self.saw(event),
            // Changes to other members no longer matter during a leave. (Serf: snapshot.go, Leave.)
            _ if self.left => {}
            Record::Alive(peer) => self.alive(&peer),
            Record::Failed(peer) => self.failed(&peer),
            Record::Lost(peer) => self.lost(&peer),
            Record::Seen(event) => {
                self.begin_ledger();
                self.saw(event);
            }
            Record::Gone(name) => self.gone(&name),
        }
    }

    /// Records the result of [`Node::skipped_events`](crate::Node::skipped_events), after the marks
    /// of the same moment. Without it, a restarted node has to learn the history from a peer again, and
    /// may mistake a new event for part of it.
    pub fn record_skipped(&mut self, events: &[SeenEvent]) {
        let declined = self.marks.declined;
        let events = events.iter().filter(|event| event.ltime <= declined);
        if !self.left || self.rejoin_after_leave {
            self.skipped.extend(events.copied());
        }
    }

    /// Records the result of [`Node::event_ledger_since`](crate::Node::event_ledger_since). Without it, a
    /// restarted node drops the late events of members that were cut off while it restarted.
    pub fn record_ledger(&mut self, entries: Vec<LedgerEntry>) {
        if !self.left || self.rejoin_after_leave {
            for entry in entries {
                self.ledger.apply(entry);
            }
        }
    }

    /// Returns the text for [`RestoreEventLedger`](crate::Input::RestoreEventLedger), if there is
    /// a ledger.
    pub fn ledger_text(&self) -> Option<String> {
        (!self.ledger.is_empty()).then(|| self.ledger.to_text())
    }

    /// Ledger entries are recorded later than their events. A file with events but no ledger would look
    /// like one from Serf, where all earlier events count as history.
    fn begin_ledger(&mut self) {
        if self.ledger.is_empty() {
            let newest = self.seen.newest().unwrap_or(0);
            self.ledger.set_horizon(newest.max(self.marks.declined));
        }
    }

    fn mark(&mut self, marks: Marks) {
        self.decline(marks.declined);
        self.marks = Marks {
            member: self.marks.member.max(marks.member),
            event: self.marks.event.max(marks.event),
            declined: self.marks.declined,
            query: self.marks.query.max(marks.query),
            incarnation: self.marks.incarnation.max(marks.incarnation),
        };
    }

    fn alive(&mut self, peer: &Peer) {
        let addr = address_text(peer.addr);
        let has_failed = self.failed.remove(&*peer.name).is_some();
        self.lost.remove(&*peer.name);
        if !has_failed && self.alive.get(&*peer.name) == Some(&addr) {
            return;
        }
        if self.write(Line::Alive {
            name: &peer.name,
            addr: &addr,
        }) {
            self.alive.insert(peer.name.to_string(), addr);
        }
    }

    fn failed(&mut self, peer: &Peer) {
        self.gone(&peer.name);
        let addr = address_text(peer.addr);
        let remark = failed_remark(&peer.name, &addr);
        if self.write(Line::Comment(&remark)) {
            self.failed.insert(peer.name.to_string(), addr);
        }
    }

    fn lost(&mut self, peer: &Peer) {
        if self.alive.contains_key(&*peer.name) {
            self.gone(&peer.name);
        }
        let addr = address_text(peer.addr);
        if self.write(Line::Comment(&lost_remark(&peer.name, &addr))) {
            self.failed.remove(&*peer.name);
            self.insert_lost(&peer.name, &addr);
        }
    }

    /// Adds a lost member. An evicted member stays in the file until the next compaction.
    fn insert_lost(&mut self, name: &str, addr: &str) {
        if self.lost.len() >= LOST_MAX && !self.lost.contains_key(name) {
            self.lost.pop_first();
        }
        self.lost.insert(name.to_owned(), addr.to_owned());
    }

    fn gone(&mut self, name: &str) {
        let was_alive = self.alive.remove(name).is_some();
        let had_failed = self.failed.remove(name).is_some();
        let was_lost = self.lost.remove(name).is_some();
        if was_alive || had_failed || was_lost {
            self.write(Line::NotAlive { name });
        }
    }

    fn leave(&mut self) {
        if std::mem::replace(&mut self.left, true) {
            return;
        }
        if !self.rejoin_after_leave {
            self.alive.clear();
            self.failed.clear();
            self.lost.clear();
            self.seen.clear();
            self.skipped = Skipped::default();
            self.ledger = Ledger::default();
            self.ledger_written = 0;
        }
        self.write(Line::Leave);
        // Reading a leave discards the clocks before it, so write them again after it. Differs from
        // Serf, where a node that leaves and returns may accept old user events again.
        self.written = Marks {
            incarnation: self.written.incarnation,
            ..Marks::default()
        };
    }

    /// Records the differences between `state` and the known state.
    fn replace(&mut self, state: &Restored) {
        self.mark(state.marks);
        if self.left {
            return;
        }
        self.record_skipped(&state.seen);
        let declined = state.marks.declined;
        for event in state.seen.iter().filter(|event| event.ltime > declined) {
            self.saw(*event);
        }
        let listed = state.alive.iter().chain(&state.failed).chain(&state.lost);
        let listed = listed.map(|peer| &*peer.name).collect_set();
        let known = self
            .alive
            .keys()
            .chain(self.failed.keys())
            .chain(self.lost.keys());
        let gone: Vec<_> = known
            .filter(|name| !listed.contains(name.as_str()))
            .cloned()
            .collect();
        for name in gone {
            self.gone(&name);
        }
        for peer in &state.alive {
            self.alive(peer);
        }
        for peer in &state.failed {
            if !self.failed.contains_key(&*peer.name) {
                self.failed(peer);
            }
        }
        for peer in &state.lost {
            if !self.lost.contains_key(&*peer.name) {
                self.lost(peer);
            }
        }
    }

    /// Queues a line. Returns false, and counts the failure, if it cannot be encoded.
    fn write(&mut self, line: Line<'_>) -> bool {
        let written = line.encode(&mut self.waiting);
        self.unwritable += u64::from(written.is_err());
        if self.waiting.len() > WAITING_BYTES_MAX {
            self.waiting = Vec::new();
            self.must_compact = true;
        }
        written.is_ok()
    }

    /// Returns the lines that are not yet in the file. After appending them, call
    /// [`SnapshotLog::appended`]. If the append fails, the next call returns them again, along with
    /// any later lines.
    pub fn to_append(&mut self) -> &[u8] {
        let new = self.marks;
        let old = self.written;
        // These come first, so that a truncated file never lists a delivered event as missing.
        let written = std::mem::replace(&mut self.ledger_written, self.ledger.version());
        for entry in self.ledger.since(written) {
            self.write(Line::Comment(&ledger_remark(&entry)));
        }
        // This line precedes the clock, so that a file truncated between the two does not look as
        // if Serf wrote it. It is written even with no event to record, since the file may contain
        // events that have since been evicted.
        if new.declined > old.declined && (self.seen.take_given_up() || !self.seen.is_empty()) {
            self.write(Line::Comment(&declined_remark(new.declined)));
        }
        for event in self.seen.take_unwritten() {
            self.write(Line::Comment(&event.remark()));
        }
        let clocks = [
            (new.member > old.member, Line::Clock(new.member)),
            (new.event > old.event, Line::EventClock(new.event)),
            (new.query > old.query, Line::QueryClock(new.query)),
        ];
        for (_, line) in clocks.into_iter().filter(|(moved, _)| *moved) {
            self.write(line);
        }
        // These follow the clock, which can raise the declined time.
        for remark in self.skipped.take_unwritten() {
            self.write(Line::Comment(&remark));
        }
        if new.incarnation > old.incarnation {
            self.write(Line::Comment(&incarnation_remark(new.incarnation)));
        }
        self.written = new;
        &self.waiting
    }

    /// Reports that all pending lines were appended.
    pub fn appended(&mut self) {
        self.file_bytes += self.waiting.len() as u64;
        self.waiting = Vec::new();
    }

    /// Whether there are pending lines.
    pub fn is_dirty(&self) -> bool {
        !self.waiting.is_empty()
            || self.seen.has_unwritten()
            || self.skipped.has_unwritten()
            || self.ledger.version() != self.ledger_written
            || self.marks != self.written
            || self.must_compact
    }

    /// Whether pending lines were dropped, so that only [`SnapshotLog::compacted`] is complete.
    pub fn must_compact(&self) -> bool {
        self.must_compact
    }

    /// Whether the node has left.
    pub fn has_left(&self) -> bool {
        self.left
    }

    /// Whether the file has grown enough to be replaced by [`SnapshotLog::compacted`].
    pub fn wants_compaction(&self) -> bool {
        let members = self.alive.len() + self.failed.len() + self.lost.len();
        let allowed = COMPACTION_BYTES_MIN.max(BYTES_PER_MEMBER_MAX * members as u64);
        self.file_bytes > allowed + 2 * self.ledger.bytes()
    }

    /// Returns the compacted text of the current file and all pending lines. After replacing the
    /// file, call [`SnapshotLog::replaced`].
    pub fn compacted(&self) -> Vec<u8> {
        let mut text = Vec::new();
        let lines =
            |line: Line<'_>, text: &mut Vec<u8>| -> Result<(), LineError> { line.encode(text) };
        for (name, addr) in &self.alive {
            // These names were written before, so they have no line breaks.
            _ = lines(Line::Alive { name, addr }, &mut text);
        }
        for (name, addr) in &self.failed {
            _ = lines(Line::Comment(&failed_remark(name, addr)), &mut text);
        }
        for (name, addr) in &self.lost {
            _ = lines(Line::Comment(&lost_remark(name, addr)), &mut text);
        }
        if self.left {
            _ = lines(Line::Leave, &mut text);
        }
        let Marks {
            member,
            event,
            query,
            incarnation,
            declined,
        } = self.marks;
        for entry in self.ledger.since(0) {
            _ = lines(Line::Comment(&ledger_remark(&entry)), &mut text);
        }
        if !self.seen.is_empty() {
            _ = lines(Line::Comment(&declined_remark(declined)), &mut text);
        }
        for event in self.seen.iter() {
            _ = lines(Line::Comment(&event.remark()), &mut text);
        }
        for line in [
            Line::Clock(member),
            Line::EventClock(event),
            Line::QueryClock(query),
        ] {
            _ = lines(line, &mut text);
        }
        for remark in self.skipped.remarks() {
            _ = lines(Line::Comment(&remark), &mut text);
        }
        if incarnation > 0 {
            _ = lines(Line::Comment(&incarnation_remark(incarnation)), &mut text);
        }
        text
    }

    /// Reports that the file now contains [`SnapshotLog::compacted`], which is `bytes` long.
    /// Nothing may be recorded between the two calls.
    pub fn replaced(&mut self, bytes: u64) {
        self.file_bytes = bytes;
        self.waiting = Vec::new();
        _ = self.seen.take_unwritten();
        _ = self.skipped.take_unwritten();
        self.must_compact = false;
        _ = self.seen.take_given_up();
        self.written = self.marks;
        self.ledger_written = self.ledger.version();
    }

    /// The number of records that could not be written because of a line break in a member's name.
    pub fn unwritable(&self) -> u64 {
        self.unwritable
    }
}

fn ledger_remark(entry: &LedgerEntry) -> String {
    format!("{}{entry}", ledger::PREFIX)
}

fn lost_remark(name: &str, addr: &str) -> String {
    format!(" lost: {name} {addr}")
}

fn failed_remark(name: &str, addr: &str) -> String {
    format!(" failed: {name} {addr}")
}

fn declined_remark(ltime: u64) -> String {
    format!(" declined: {ltime}")
}

fn incarnation_remark(incarnation: u32) -> String {
    format!(" incarnation: {incarnation}")
}
