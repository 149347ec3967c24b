//! A gate between a process and the network, which models the fault used in the Lifeguard paper.
//!
//! While a host is blocked, its process runs and its timers fire, but its messages are held
//! "immediately before sending or after receiving any protocol message" (Dadgar, Phillips, Currey,
//! DSN 2018, section 5). Outgoing packets and stream writes queue at the gate in order. The core is
//! notified that its packets are not being sent ([`Node::handle_sends_held`]), as it would be by
//! any driver with a full socket. Incoming packets wait in the socket buffer, which can overflow.
//! Connection events (opened, refused or lost) are not messages, and are not held.
//!
//! When the block ends, the queued output is sent and the core resumes. memberlist reads packets in
//! one task, and each stream in a separate task. Data from streams is therefore handled
//! immediately, while packets are handled one at a time, each taking the time set by
//! [`World::set_catch_up`]. The first packet takes no time, because the process had already read
//! it. A new block interrupts this catch-up. As in the paper, a member that is blocked repeatedly
//! with only short breaks falls behind, and acts on stale information until a state exchange
//! updates it.
//!
//! Stream deadlines keep running during a block, as in memberlist. If an exchange is abandoned
//! while a write is still held at the gate, that write is never sent. An incoming request is
//! buffered by the kernel, so the reader's deadline does not run while it waits. The requester may
//! have given up by the time the reply is sent, but the state in its request is merged anyway.
//!
//! [`Node::handle_sends_held`]: thane_core::Node::handle_sends_held

use std::collections::VecDeque;
use std::mem;
use std::time::Duration;

use bytes::Bytes;
use thane_core::{Output, StreamId, Time};

use crate::drive::Input;
use crate::streams::ConnId;
use crate::world::{Engine, Happening, Host, HostId, Observer, ProcessId, World};

/// The size of the socket's receive buffer, as measured by [`buffered`]. memberlist requests a
/// larger buffer, but this is the maximum that Linux grants by default.
const SOCKET_BUFFER_BYTES: usize = 2 * 212_992;

/// Messages held back in both directions.
#[derive(Debug, Default)]
pub(crate) struct Gate {
    /// When the gate opens, or `None` if it is open and the backlog is being processed.
    closed_until: Option<Time>,
    /// Outgoing messages, with the time at which the node sent them.
    out: VecDeque<(Time, Output)>,
    /// Packets that have come in.
    packets: VecDeque<Input>,
    /// The space that the packets occupy in the socket buffer.
    buffered: usize,
    /// Input that has arrived on streams.
    streams: VecDeque<Input>,
    /// Whether processing of the next packet is scheduled.
    catching_up: bool,
}

impl Gate {
    /// Whether any input from this connection is being held.
    fn keeps_of(&self, conn: ConnId) -> bool {
        self.streams.iter().any(|input| matches!(input, Input::Accept { conn: of, .. } | Input::Data { conn: of, .. } if *of == conn))
    }

    /// Drops the held writes to a stream that the node is closing, except for writes made at this
    /// instant. Returns whether any writes to the stream remain.
    fn give_up(&mut self, now: Time, closed: StreamId) -> bool {
        let is_of =
            |output: &Output| matches!(output, Output::Write { stream, .. } if *stream == closed);
        self.out
            .retain(|(since, output)| *since == now || !is_of(output));
        self.out.iter().any(|(_, output)| is_of(output))
    }
}

/// The space that a packet occupies in a socket buffer. Linux charges for the whole allocation: the
/// payload, headers and kernel metadata, in blocks whose size is a power of two.
fn buffered(packet: &Bytes) -> usize {
    const HEADERS: usize = 60;
    const NOTES_INSIDE: usize = 320;
    const NOTES_OUTSIDE: usize = 256;
    (packet.len() + HEADERS + NOTES_INSIDE).next_power_of_two() + NOTES_OUTSIDE
}

impl Host {
    /// Whether the socket buffer is full, so that an arriving packet is dropped.
    pub(crate) fn gate_overflows(&self) -> bool {
        self.gate
            .as_ref()
            .is_some_and(|gate| gate.buffered >= SOCKET_BUFFER_BYTES)
    }

    /// Holds the input at the gate, or returns it if it can be handled now.
    pub(crate) fn admit(&mut self, input: Input) -> Option<Input> {
        let Some(gate) = &mut self.gate else {
            return Some(input);
        };
        let waits = match &input {
            Input::Packet { bytes, .. } => {
                gate.buffered += buffered(bytes);
                gate.packets.push_back(input);
                return None;
            }
            Input::Accept { .. } | Input::Data { .. } => gate.closed_until.is_some(),
            Input::Ended { conn, .. } | Input::Failed { conn, .. } => gate.keeps_of(*conn),
            // These come from the process's own kernel or disk, and not from the network.
            Input::Connected { .. }
            | Input::KeyringWritten { .. }
            | Input::RowsPersisted { .. } => false,
        };
        if waits {
            gate.streams.push_back(input);
            return None;
        }
        Some(input)
    }

    /// Whether any output is being held.
    pub(crate) fn holds_outputs(&self) -> bool {
        self.gate.as_ref().is_some_and(|gate| !gate.out.is_empty())
    }

    /// Holds the output at the gate, or returns it if it can be sent now.
    pub(crate) fn hold(&mut self, now: Time, output: Output) -> Option<Output> {
        let Some(gate) = self
            .gate
            .as_mut()
            .filter(|gate| gate.closed_until.is_some())
        else {
            return Some(output);
        };
        let waits = match &output {
            Output::Close { stream } => gate.give_up(now, *stream),
            Output::Dial { .. } => false,
            _ => true,
        };
        if waits {
            gate.out.push_back((now, output));
            return None;
        }
        Some(output)
    }
}

impl<O: Observer> World<O> {
    /// Blocks the process's network I/O in both directions for `span`, while its timers keep
    /// running (see the module documentation). Blocking a blocked process can extend the block.
    /// Does nothing if no process is running.
    pub fn block(&mut self, host: HostId, span: Duration) {
        let until = self.now + span;
        let it = &mut self.hosts[host];
        if it.node.is_none() {
            return;
        }
        let gate = it.gate.get_or_insert_default();
        if gate.closed_until.is_some_and(|already| already >= until) {
            return;
        }
        gate.closed_until = Some(until);
        let process = it.process(host);
        self.tally.blocks += 1;
        self.schedule(until, Happening::Unblock { process, until });
    }

    /// Sets how long a process on this host takes to handle each held input after a block. The
    /// default is zero.
    pub fn set_catch_up(&mut self, host: HostId, each: Duration) {
        self.hosts[host].catch_up_each = each;
    }

    /// Whether the process on a host is blocked.
    pub fn is_blocked(&self, host: HostId) -> bool {
        self.hosts[host]
            .gate
            .as_ref()
            .is_some_and(|gate| gate.closed_until.is_some())
    }
}

impl Engine<'_> {
    pub(crate) fn unblock(&mut self, process: ProcessId, until: Time) {
        if !self.is_current(process) {
            return;
        }
        let it = &mut self.hosts[process.host];
        let paused_until = it.paused_until;
        let Some(gate) = it
            .gate
            .as_mut()
            .filter(|gate| gate.closed_until == Some(until))
        else {
            return;
        };
        if let Some(until) = paused_until {
            // A paused process does not notice the end of a block until it resumes.
            gate.closed_until = Some(until);
            self.schedule(until, Happening::Unblock { process, until });
            return;
        }
        gate.closed_until = None;
        let catching_up = gate.catching_up;
        let out = mem::take(&mut gate.out);
        let streams = mem::take(&mut gate.streams);
        for (_, output) in out {
            self.put_on_the_wire(process, output);
        }
        for input in streams {
            if self.is_current(process) {
                self.take(process.host, input);
            }
        }
        if !self.is_current(process) {
            return;
        }
        let it = &mut self.hosts[process.host];
        if let Some(node) = it.node.as_mut() {
            node.handle_sends_resumed(it.clock.shows(self.now));
            self.tally.inputs += 1;
            self.drain(process.host);
        }
        if !catching_up {
            self.catch_up(process);
        }
    }

    /// Handles the next held input, and removes the gate once none are left.
    pub(crate) fn catch_up(&mut self, process: ProcessId) {
        loop {
            if !self.is_current(process) {
                return;
            }
            let it = &mut self.hosts[process.host];
            let Some(gate) = &mut it.gate else { return };
            gate.catching_up = false;
            if let Some(until) = it.paused_until {
                gate.catching_up = true;
                self.schedule(until, Happening::CatchUp { process });
                return;
            }
            if gate.closed_until.is_some() {
                return;
            }
            let Some(input) = gate.packets.pop_front() else {
                it.gate = None;
                return;
            };
            if let Input::Packet { bytes, .. } = &input {
                gate.buffered -= buffered(bytes);
            }
            let each = it.catch_up_each;
            self.take(process.host, input);
            if !each.is_zero() {
                break;
            }
        }
        let it = &mut self.hosts[process.host];
        let each = it.catch_up_each;
        if let Some(gate) = &mut it.gate
            && !mem::replace(&mut gate.catching_up, true)
        {
            self.schedule_in(each, Happening::CatchUp { process });
        }
    }
}
