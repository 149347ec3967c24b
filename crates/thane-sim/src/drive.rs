//! Drives a node in virtual time. The driver strictly follows the core's contract: after every
//! input it drains all outputs, and then waits for more input or for the node's deadline.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use thane_core::{Output, StreamFailure, StreamId, Time, kv, operator, services, topics};

use crate::disk::WriteError;
use crate::network::Fate;
use crate::streams::{ConnId, open_stream};
use crate::world::{Carried, Ending, Engine, Happening, HostId, ProcessId};

/// Maximum lateness of a wake-up, as with a real timer.
const TIMER_SLACK: Duration = Duration::from_millis(1);
/// Capacity of the socket buffer of a process that is not reading. Roughly the Linux default.
const SOCKET_BUFFER_PACKETS: usize = 256;
/// Maximum number of wake-ups at the same instant. A node that requests more would hang a real
/// driver.
const SPINS_MAX: u32 = 1000;
/// Maximum number of hosts for which reordering is counted, since that takes one counter per pair
/// of hosts.
const REORDER_WATCH_HOSTS_MAX: usize = 256;

/// An input from the world to a process.
#[derive(Debug)]
pub(crate) enum Input {
    Packet {
        from: SocketAddr,
        bytes: Bytes,
    },
    Accept {
        conn: ConnId,
        from: SocketAddr,
    },
    Connected {
        stream: StreamId,
    },
    Data {
        stream: Option<StreamId>,
        conn: ConnId,
        bytes: Bytes,
    },
    Ended {
        stream: Option<StreamId>,
        conn: ConnId,
    },
    Failed {
        stream: Option<StreamId>,
        conn: ConnId,
        failure: StreamFailure,
    },
    KeyringWritten {
        token: u64,
        result: Result<(), WriteError>,
    },
    RowsPersisted {
        layer: u8,
        record: u64,
        result: Result<(), WriteError>,
    },
}

impl Engine<'_> {
    pub(crate) fn happen(&mut self, what: Happening) {
        match what {
            Happening::Wake { process, deadline } => self.wake(process, deadline),
            Happening::Packet {
                to,
                from,
                bytes,
                number,
            } => self.packet_arrives(to, from, bytes, number),
            Happening::Resume { process, until } => self.resume(process, until),
            Happening::Syn { conn, attempt } => self.syn_arrives(conn, attempt),
            Happening::DialDeadline { conn } => self.dial_deadline(conn),
            Happening::Reset { conn } => self.reset(conn),
            Happening::AddressGone { host } => {
                let it = &mut self.hosts[host];
                it.machine_down |= it.node.is_none();
            }
            Happening::Pipe { conn, from } => self.pipe_moves(conn, from),
            Happening::Unblock { process, until } => self.unblock(process, until),
            Happening::CatchUp { process } => self.catch_up(process),
            Happening::Persisted {
                process,
                record,
                contents,
            } => {
                self.record_persisted(process, record, contents);
            }
            Happening::Lie { peer } => self.lie(peer),
            Happening::LieOnStream {
                peer,
                stream,
                bytes,
                closes,
            } => {
                self.lie_on_stream(peer, stream, bytes, closes);
            }
            Happening::Flush { process, due } => self.flush(process, due),
            Happening::TopicNews { process } => self.topic_news(process),
            Happening::RowsPersisted {
                process,
                layer,
                record,
                bytes,
            } => {
                self.rows_persisted(process, layer, record, &bytes);
            }
            Happening::KeyringWritten {
                process,
                token,
                result,
            } => {
                if self.is_current(process) {
                    self.give(process.host, Input::KeyringWritten { token, result });
                }
            }
            Happening::DiskRepaired { host, number } => self.disk_repaired(host, number),
            Happening::Work { process } => self.work_done(process),
            Happening::SlowEnds { host, number } => self.slow_ends(host, number),
            Happening::Flap { fault } => self.flap(fault),
            Happening::FaultEnds { fault } => {
                self.end_fault(fault);
            }
        }
    }

    fn wake(&mut self, process: ProcessId, deadline: Time) {
        if !self.is_current(process) {
            return;
        }
        let it = &mut self.hosts[process.host];
        if it.wake != Some(deadline) {
            return;
        }
        it.wake = None;
        if it.paused_until.is_some() {
            return;
        }
        if it.is_slow() {
            self.begin_work(process.host);
        } else {
            self.due_timers(process.host);
        }
    }

    /// Fires the node's timers if they are due. The deadline may have moved since the wake-up was
    /// scheduled.
    pub(crate) fn due_timers(&mut self, host: HostId) {
        let it = &mut self.hosts[host];
        let now = it.clock.shows(self.now);
        let Some(node) = it.node.as_mut() else { return };
        if node.poll_timeout() <= now {
            node.handle_timeout(now);
            self.tally.inputs += 1;
            self.drain(host);
        } else {
            self.schedule_wake(host);
        }
    }

    fn packet_arrives(&mut self, to: HostId, from: HostId, bytes: Bytes, number: u64) {
        let from_addr = self.addr(from);
        let watch = self.hosts.len() <= REORDER_WATCH_HOSTS_MAX;
        let it = &mut self.hosts[to];
        if it.node.is_none() {
            self.tally.packets_unheard += 1;
            return;
        }
        if it.deferred.len() >= SOCKET_BUFFER_PACKETS || it.gate_overflows() {
            self.tally.packets_unheard += 1;
            return;
        }
        if watch {
            if it.heard.len() <= from.index() {
                it.heard.resize(from.index() + 1, 0);
            }
            let greatest = &mut it.heard[from.index()];
            self.tally.packets_reordered += u64::from(number < *greatest);
            *greatest = number.max(*greatest);
        }
        self.tally.packets_delivered += 1;
        self.give(
            to,
            Input::Packet {
                from: from_addr,
                bytes,
            },
        );
    }

    fn resume(&mut self, process: ProcessId, until: Time) {
        if !self.is_current(process) {
            return;
        }
        let host = process.host;
        let it = &mut self.hosts[host];
        if it.paused_until != Some(until) {
            return;
        }
        it.paused_until = None;
        if it.is_slow() {
            self.begin_work(host);
            return;
        }
        let waiting = std::mem::take(&mut it.deferred);
        // A real event loop may check either its timers or its sockets first, so both orders must
        // work.
        let timers_first = self.rng.chance(0.5);
        if timers_first {
            self.timers_late(process);
        }
        for input in waiting {
            // A process may stop itself while it catches up.
            if self.is_current(process) {
                self.give(host, input);
            }
        }
        if !timers_first {
            self.timers_late(process);
        }
    }

    /// Handles the deadline that passed during a pause.
    fn timers_late(&mut self, process: ProcessId) {
        if !self.is_current(process) {
            return;
        }
        let it = &mut self.hosts[process.host];
        let now = it.clock.shows(self.now);
        if let Some(node) = it.node.as_mut() {
            node.handle_timeout(now);
            self.tally.inputs += 1;
            self.drain(process.host);
        }
    }

    /// Delivers an input to the process on a host, or queues it if the process cannot handle it
    /// yet.
    pub(crate) fn give(&mut self, host: HostId, input: Input) {
        let it = &mut self.hosts[host];
        if it.paused_until.is_some() {
            it.deferred.push_back(input);
            return;
        }
        if it.is_slow() {
            self.queue_for_slow(host, input);
            return;
        }
        let Some(input) = it.admit(input) else { return };
        self.take(host, input);
    }

    /// Delivers an input to the process on a host immediately.
    pub(crate) fn take(&mut self, host: HostId, input: Input) {
        if let Some(input) = self.secure_input(host, input) {
            self.feed(host, input);
        }
    }

    /// Passes an input that is not part of a handshake to the node.
    pub(crate) fn feed(&mut self, host: HostId, input: Input) {
        let it = &mut self.hosts[host];
        let now = it.clock.shows(self.now);
        let Some(node) = it.node.as_mut() else { return };
        self.tally.inputs += 1;
        match input {
            Input::Packet { from, mut bytes } => {
                let process = ProcessId {
                    host,
                    life: it.life,
                };
                let heard = it
                    .saboteur
                    .as_mut()
                    .is_none_or(|saboteur| saboteur.hears(self.now, process, from, &mut bytes));
                match it.secure.as_mut() {
                    _ if !heard => {}
                    Some(driver) => driver.receive(node, now, from, bytes),
                    None => node.handle_packet(now, from, bytes),
                }
            }
            Input::Accept { conn, from } => {
                let accepted = node.handle_stream_accepted(now, from);
                self.accepted(host, conn, accepted);
            }
            Input::Connected { stream } => {
                if it.streams.contains_key(&stream) {
                    node.handle_stream_connected(now, stream);
                }
            }
            // A stream accepted during a pause gets its ID only when the pause ends. Until then,
            // the connection ID identifies it.
            Input::Data {
                stream,
                conn,
                bytes,
            } => {
                if let Some(stream) = open_stream(&it.streams, stream, conn) {
                    node.handle_stream_data(now, stream, &bytes);
                }
            }
            Input::Ended { stream, conn } => {
                if let Some(stream) = open_stream(&it.streams, stream, conn) {
                    node.handle_stream_ended(now, stream);
                }
            }
            Input::KeyringWritten { token, result } => {
                node.handle_keyring_persisted(now, token, result.map_err(String::from));
            }
            Input::RowsPersisted {
                layer,
                record,
                result,
            } => {
                node.handle_kept(now, layer, record, result.map_err(String::from));
            }
            Input::Failed {
                stream,
                conn,
                failure,
            } => {
                if let Some(stream) = open_stream(&it.streams, stream, conn) {
                    it.streams.remove(&stream);
                    node.handle_stream_failed(now, stream, failure);
                }
            }
        }
        self.drain(host);
    }

    /// Drains and executes all outputs of a node, then schedules its next wake-up.
    pub(crate) fn drain(&mut self, host: HostId) {
        let Some(mut node) = self.hosts[host].node.take() else {
            return;
        };
        let process = self.hosts[host].process(host);
        let mut saboteur = self.hosts[host].saboteur.take();
        if let Some(saboteur) = saboteur.as_mut() {
            if !node.keyring().is_empty() {
                node.handle_entropy(self.entropy.entropy());
            }
            saboteur.meddles(self.now, process, &mut node);
        }
        let mut ending = None;
        let mut held = false;
        while let Some(output) = node.poll_output() {
            match saboteur.as_mut() {
                None => self.act_on(process, output, &mut ending),
                Some(saboteur) => {
                    for output in saboteur.puts_out(self.now, process, output) {
                        self.act_on(process, output, &mut ending);
                    }
                }
            }
            if !held && self.hosts[host].holds_outputs() {
                held = true;
                node.handle_sends_held(self.hosts[host].clock.shows(self.now));
            }
        }
        if !node.keyring().is_empty() {
            // Machines are never cloned here, so it is safe to draw the entropy for the next input
            // in advance.
            node.handle_entropy(self.entropy.entropy());
        }
        self.hosts[host].saboteur = saboteur;
        self.observer.settled(self.now, process, &node);
        self.catch_up_on_disk(process, &node);
        self.hosts[host].node = Some(node);
        match ending {
            Some(ending) => self.end(host, ending),
            None => self.schedule_wake(host),
        }
    }

    /// Executes one output of a node.
    fn act_on(&mut self, process: ProcessId, output: Output, ending: &mut Option<Ending>) {
        let host = process.host;
        self.trace.output(self.now, host.0, &output);
        self.observer.output(self.now, process, &output);
        self.note_on_disk(process, &output);
        let Some(output) = self.secure_output(host, output) else {
            return;
        };
        match output {
            Output::Send { .. }
            | Output::Dial { .. }
            | Output::Write { .. }
            | Output::Close { .. } => {
                if let Some(output) = self.hosts[host].hold(self.now, output) {
                    self.put_on_the_wire(process, output);
                }
            }
            Output::Done { op, .. } if self.hosts[host].last_leave == Some(op) => {
                *ending = Some(Ending::Left);
            }
            Output::Stop(_) => *ending = Some(Ending::Stopped),
            Output::Keep {
                layer: layer @ (topics::NUMBER | kv::NUMBER | kv::SHARED_NUMBER | services::NUMBER),
                record,
                bytes,
            } => {
                self.keep_rows(process, layer, record, bytes);
            }
            Output::Keep {
                layer: operator::NUMBER,
                record,
                bytes,
            } if self.hosts[host].disk.is_some() => {
                self.keep_rows(process, operator::NUMBER, record, bytes);
            }
            Output::Told {
                layer: topics::NUMBER,
                ..
            } if self.hosts[host].reader.is_some() => {
                self.schedule(self.now, Happening::TopicNews { process });
            }
            Output::Told { .. } | Output::Keep { .. } => self.serve_layer(process, output),
            // The remaining outputs are for the application and the operator, which the observer
            // represents.
            _ => {}
        }
    }

    /// Executes a network output of a node.
    pub(crate) fn put_on_the_wire(&mut self, process: ProcessId, output: Output) {
        let host = process.host;
        match output {
            Output::Send { to, packet } => self.send(host, to, packet),
            Output::Dial {
                stream,
                to,
                timeout,
            } => self.dial(process, stream, to, timeout),
            Output::Write { stream, bytes } => self.write(host, stream, bytes),
            Output::Close { stream } => self.close(host, stream),
            // Other outputs do not involve the network.
            _ => {}
        }
    }

    pub(crate) fn send(&mut self, host: HostId, to: SocketAddr, packet: Vec<u8>) {
        let Some(target) = self.addrs.find(to) else {
            self.tally.packets_unheard += 1;
            return;
        };
        self.observer
            .carries(host, target, Carried::Packet(packet.len()));
        self.overhear(&packet);
        match self
            .network
            .packet_fate(&mut self.rng, self.now, host, target, packet.len())
        {
            Fate::Cut => self.tally.packets_cut += 1,
            Fate::Lost { burst } => {
                self.tally.packets_lost += 1;
                self.tally.packets_lost_in_bursts += u64::from(burst);
            }
            Fate::Oversized => self.tally.packets_oversized += 1,
            Fate::Overflow => self.tally.packets_overflowed += 1,
            Fate::Arrives { after, again, .. } => {
                let bytes = Bytes::from(packet);
                let number = self.schedule.next_number();
                self.tally.packets_duplicated += u64::from(again.is_some());
                for delay in again.into_iter().chain([after]) {
                    self.schedule_in(
                        delay,
                        Happening::Packet {
                            to: target,
                            from: host,
                            bytes: bytes.clone(),
                            number,
                        },
                    );
                }
            }
        }
    }

    /// Ensures that a wake-up is scheduled for the node's deadline. If an earlier wake-up is
    /// already scheduled, it is kept, and it rechecks the deadline when it fires. That way, the
    /// queue never fills up with obsolete wake-ups.
    fn schedule_wake(&mut self, host: HostId) {
        let now = self.now;
        let it = &mut self.hosts[host];
        let Some(node) = it.node.as_ref() else { return };
        let deadline = it.clock.when(node.poll_timeout());
        if deadline == Time::NEVER || it.paused_until.is_some() {
            return;
        }
        if deadline > now {
            it.spins = 0;
        } else {
            it.spins += 1;
            assert!(
                it.spins <= SPINS_MAX,
                "{} spins: its deadline {deadline} stays in the past at {now}",
                it.config.name
            );
        }
        if it.wake.is_some_and(|scheduled| scheduled <= deadline) {
            return;
        }
        it.wake = Some(deadline);
        let process = it.process(host);
        let slack = self.rng.up_to(TIMER_SLACK);
        self.schedule(
            deadline.max(now) + slack,
            Happening::Wake { process, deadline },
        );
    }
}
