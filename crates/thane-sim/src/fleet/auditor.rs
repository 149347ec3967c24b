//! The guarantees of cells. Safety is checked after each step, and liveness is checked on request.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use thane_core::cells::{self, CELL_TAG};
use thane_core::{Event, Member, Node, Output, Time};
use thane_wire::tags;

use super::cell_name;
use crate::network::HEADER_BYTES;
use crate::world::{Carried, Ending, HostId, Observer, ProcessId};

/// The header size of a TCP segment. The next constant covers the segments that open and close a
/// connection.
const SEGMENT_BYTES: usize = 52;
const HANDSHAKE_BYTES: u64 = 7 * SEGMENT_BYTES as u64;

/// A guarantee that cells provide.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Promise {
    /// No member lists a member of another cell, or holds another cell's store.
    StaysApart,
    /// An event reaches every live member exactly once, unless the sender reports the member's cell
    /// as missed.
    DeliversOnce,
    /// A failure in one cell affects other cells only through the summary that the cell publishes.
    /// No packet leaves a cell, and no contact responds on behalf of a cell that it has not yet
    /// found.
    ContainsTrouble,
    /// Separated cells, and separated parts of a cell, find each other again. A loaded directory
    /// lists exactly the cells that exist, with their true ages.
    FindsOthers,
    /// Shared keys converge within ten seconds of a change.
    SharesKeys,
    /// Work for other cells never delays probes in the local cell.
    ProbesOnTime,
}

/// A violation of a guarantee.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// The guarantee that was violated.
    pub promise: Promise,
    /// The time of the violation.
    pub at: Time,
    /// The evidence.
    pub what: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{:?} was violated at {}: {}",
            self.promise, self.at, self.what
        )
    }
}

/// The observer of a fleet.
#[derive(Debug, Default)]
pub struct Auditor {
    hosts: Vec<HostRecord>,
    cells: Vec<CellRecord>,
    /// When each host received each event.
    deliveries: BTreeMap<Arc<str>, Vec<Option<Time>>>,
    now: Time,
    violation: Option<Violation>,
    /// Outputs for the application.
    pub(super) inbox: VecDeque<(HostId, Output)>,
    pub(super) bytes: u64,
}

#[derive(Debug, Default)]
struct HostRecord {
    cell: usize,
    former_cell: Option<usize>,
    started: Time,
    /// Maximum gap between the member's packets when it is probing on time.
    silence_max: Duration,
    last_packet: Option<Time>,
}

#[derive(Debug)]
struct CellRecord {
    tag: String,
    hosts: Vec<HostId>,
    is_troubled: bool,
}

impl Auditor {
    pub(super) fn add_host(&mut self, cell: usize) {
        if cell == self.cells.len() {
            self.cells.push(CellRecord {
                tag: format!("/{}", cell_name(cell)),
                hosts: Vec::new(),
                is_troubled: false,
            });
        }
        self.cells[cell]
            .hosts
            .push(HostId::numbered(self.hosts.len()));
        self.hosts.push(HostRecord {
            cell,
            ..HostRecord::default()
        });
    }

    pub(super) fn move_host(&mut self, host: HostId, to: usize) {
        let record = &mut self.hosts[host.index()];
        self.cells[record.cell].hosts.retain(|it| *it != host);
        self.cells[to].hosts.push(host);
        record.former_cell = Some(std::mem::replace(&mut record.cell, to));
    }

    /// Allows the members of this cell to suspect each other from now on.
    pub(super) fn trouble(&mut self, cell: usize) {
        self.cells[cell].is_troubled = true;
    }

    pub(super) fn cell_of(&self, host: HostId) -> usize {
        self.hosts[host.index()].cell
    }

    pub(super) fn hosts_of(&self, cell: usize) -> &[HostId] {
        &self.cells[cell].hosts
    }

    pub(super) fn verdict(&self) -> Result<(), Violation> {
        self.violation.clone().map_or(Ok(()), Err)
    }

    /// Whether a process that was running when an event was sent has yet to deliver it.
    pub(super) fn is_owed(&self, host: HostId, event: &str, sent: Time) -> bool {
        self.hosts[host.index()].started < sent
            && self
                .deliveries
                .get(event)
                .is_none_or(|times| times[host.index()].is_none())
    }

    pub(super) fn deliveries(&self, event: &str) -> impl Iterator<Item = Time> {
        self.deliveries
            .get(event)
            .into_iter()
            .flatten()
            .flatten()
            .copied()
    }

    fn broken(&mut self, promise: Promise, what: String) {
        self.violation.get_or_insert(Violation {
            promise,
            at: self.now,
            what,
        });
    }

    /// Members without a cell tag are identified by name: `n` followed by the host's index.
    fn belongs(&self, member: &Member, cell: usize) -> bool {
        match tags::raw_value(&member.meta, CELL_TAG) {
            Some(tag) => tag == self.cells[cell].tag.as_bytes(),
            None => member.name[1..]
                .parse()
                .is_ok_and(|host: usize| self.hosts[host].cell == cell),
        }
    }

    fn event(&mut self, process: ProcessId, event: &Event) {
        let cell = self.cell_of(process.host);
        match event {
            Event::Joined(it) | Event::Updated(it)
                if it.cause != thane_core::Cause::Started && !self.belongs(&it.member, cell) =>
            {
                self.broken(
                    Promise::StaysApart,
                    format!("{process} of {} lists {}", cell_name(cell), it.member.name),
                );
            }
            Event::Suspected(it) if !self.cells[cell].is_troubled => {
                self.broken(
                    Promise::ProbesOnTime,
                    format!("{process} suspects {} without a fault", it.member.name),
                );
            }
            Event::User(event) => {
                let times = self
                    .deliveries
                    .entry(event.name.clone())
                    .or_insert_with(|| vec![None; self.hosts.len()]);
                let earlier = times[process.host.index()].replace(self.now);
                if earlier.is_some_and(|at| at > self.hosts[process.host.index()].started) {
                    self.broken(
                        Promise::DeliversOnce,
                        format!("{process} received {} twice", event.name),
                    );
                }
            }
            _ => {}
        }
    }
}

impl Observer for Auditor {
    fn started(&mut self, at: Time, process: ProcessId, node: &Node) {
        let record = &mut self.hosts[process.host.index()];
        record.started = at;
        record.last_packet = None;
        record.silence_max = node.config().probe_interval + node.config().probe_timeout;
    }

    fn stopped(&mut self, _at: Time, process: ProcessId, _ending: Ending) {
        self.trouble(self.cell_of(process.host));
    }

    fn output(&mut self, at: Time, process: ProcessId, output: &Output) {
        self.now = at;
        match output {
            Output::Event(event) => self.event(process, event),
            Output::LookUpSeeds
            | Output::Told {
                layer: cells::NUMBER,
                ..
            } => {
                self.inbox.push_back((process.host, output.clone()));
            }
            Output::Dial { .. } => self.bytes += HANDSHAKE_BYTES,
            Output::Send { .. } => {
                let record = &mut self.hosts[process.host.index()];
                let silence = at.since(record.last_packet.replace(at).unwrap_or(at));
                // A restarted member refutes claims about its previous run, and then probes more
                // slowly.
                if silence > record.silence_max
                    && process.life == 1
                    && !self.cells[record.cell].is_troubled
                {
                    self.broken(
                        Promise::ProbesOnTime,
                        format!("{process} sent no packet for {silence:?}"),
                    );
                }
            }
            _ => {}
        }
    }

    fn carries(&mut self, from: HostId, to: HostId, what: Carried) {
        let bytes = match what {
            Carried::Packet(bytes) => bytes + HEADER_BYTES,
            Carried::Piece(bytes) => bytes + SEGMENT_BYTES,
        };
        self.bytes += bytes as u64;
        let [sender, receiver] = [from, to].map(|host| &self.hosts[host.index()]);
        let may_talk = sender.cell == receiver.cell
            || sender.former_cell == Some(receiver.cell)
            || receiver.former_cell == Some(sender.cell);
        if matches!(what, Carried::Packet(_)) && !may_talk {
            let [from, to] = [sender.cell, receiver.cell].map(cell_name);
            self.broken(
                Promise::ContainsTrouble,
                format!("a packet was sent from {from} to {to}"),
            );
        }
    }

    fn halted(&self) -> bool {
        self.violation.is_some()
    }
}
