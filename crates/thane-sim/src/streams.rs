//! Simulated TCP streams. Connections can be refused or break midway, and data arrives in order, in
//! arbitrary chunks.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use thane_core::{StreamFailure, StreamId, Time};

use crate::drive::Input;
use crate::world::{Carried, Crash, Ending, Engine, Happening, HostId, ProcessId};

/// The initial retransmission delay for a segment. It doubles with each attempt, up to
/// [`RETRY_MAX`].
const RETRY: Duration = Duration::from_millis(200);
/// Maximum retransmission delay on a link that is cut.
const RETRY_MAX: Duration = Duration::from_secs(10);
/// The initial delay before a connection request is retried. It doubles with each attempt, as in
/// Linux.
const SYN_RETRY: Duration = Duration::from_secs(1);
/// Maximum number of connections that the kernel queues for a process that is not accepting.
const BACKLOG: usize = 1025;
/// Retransmissions after which the kernel abandons a connection that both processes have closed.
const ORPHAN_TRIES: u32 = 8;

/// On a path with limited bandwidth, each stream has one piece of this size in the queue, so that
/// streams share the line as TCP makes them.
const PIECE_BYTES: usize = 4096;

/// The ID of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ConnId(pub(crate) u64);

/// One end of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Side {
    Dialer,
    Acceptor,
}

impl Side {
    pub(crate) fn other(self) -> Self {
        match self {
            Self::Dialer => Self::Acceptor,
            Self::Acceptor => Self::Dialer,
        }
    }

    fn index(self) -> usize {
        self as usize
    }
}

#[derive(Debug)]
struct End {
    process: ProcessId,
    /// The node's ID for the stream. An acceptor has none until it has accepted.
    stream: Option<StreamId>,
    /// Whether the node still uses it.
    open: bool,
}

/// A segment in flight.
#[derive(Debug)]
enum Segment {
    /// The acceptor's kernel has accepted the connection.
    Accepted,
    Bytes(Bytes),
    /// The rest of a segment that was split.
    Rest(Bytes),
    /// The end of the stream.
    End,
    /// The other end is gone, or does not know the connection.
    Reset,
}

/// One direction of a connection.
#[derive(Debug, Default)]
struct Pipe {
    /// Each segment, with the time at which it would arrive on an empty line.
    waiting: VecDeque<(Segment, Time)>,
    /// Whether delivery of the first segment is scheduled.
    moving: bool,
    /// Delivery attempts for the first segment so far.
    tries: u32,
    reported_at: Time,
}

#[derive(Debug)]
pub(crate) struct Connection {
    /// Indexed by [`Side`]; there is no acceptor until the connection request has arrived.
    ends: [Option<End>; 2],
    /// Indexed by the sending side.
    pipes: [Pipe; 2],
    hosts: [HostId; 2],
    dial_deadline: Time,
    /// Whether a firewall has forgotten the connection, and drops its segments.
    pub(crate) is_expired: bool,
}

impl Connection {
    pub(crate) fn host(&self, side: Side) -> HostId {
        self.hosts[side.index()]
    }
}

/// The node's ID for its end of a connection, if the node still uses that end.
pub(crate) fn open_stream(
    streams: &BTreeMap<StreamId, (ConnId, Side)>,
    stream: Option<StreamId>,
    conn: ConnId,
) -> Option<StreamId> {
    match stream {
        Some(stream) => streams.contains_key(&stream).then_some(stream),
        None => streams
            .iter()
            .find(|(_, (known, _))| *known == conn)
            .map(|(stream, _)| *stream),
    }
}

fn reset_by_peer() -> StreamFailure {
    StreamFailure::Other("connection reset by peer".into())
}

impl Engine<'_> {
    pub(crate) fn dial(
        &mut self,
        process: ProcessId,
        stream: StreamId,
        to: SocketAddr,
        timeout: Duration,
    ) {
        let conn = ConnId(self.next_conn);
        self.next_conn += 1;
        let deadline = self.now + timeout;
        self.hosts[process.host]
            .streams
            .insert(stream, (conn, Side::Dialer));
        // If there is no machine at this address, the connection times out.
        let target = self.addrs.find(to);
        let end = End {
            process,
            stream: Some(stream),
            open: true,
        };
        self.conns.insert(
            conn,
            Connection {
                ends: [Some(end), None],
                pipes: [Pipe::default(), Pipe::default()],
                hosts: [process.host, target.unwrap_or(process.host)],
                dial_deadline: deadline,
                is_expired: false,
            },
        );
        self.schedule(deadline, Happening::DialDeadline { conn });
        if let Some(target) = target {
            let delay = self.network.delay(&mut self.rng, process.host, target);
            self.schedule_in(delay, Happening::Syn { conn, attempt: 0 });
        }
    }

    pub(crate) fn write(&mut self, host: HostId, stream: StreamId, bytes: Bytes) {
        if let Some(&(conn, side)) = self.hosts[host].streams.get(&stream) {
            self.write_to(conn, side, bytes);
        }
    }

    pub(crate) fn write_to(&mut self, conn: ConnId, side: Side, bytes: Bytes) {
        if let Some(it) = self.conns.get(&conn) {
            self.observer.carries(
                it.host(side),
                it.host(side.other()),
                Carried::Piece(bytes.len()),
            );
        }
        self.push(conn, side, Segment::Bytes(bytes));
    }

    pub(crate) fn close(&mut self, host: HostId, stream: StreamId) {
        if let Some((conn, side)) = self.hosts[host].streams.remove(&stream) {
            self.hang_up(conn, side);
        }
    }

    pub(crate) fn hang_up(&mut self, conn: ConnId, side: Side) {
        if let Some(end) = self.end_of(conn, side) {
            end.open = false;
        }
        self.push(conn, side, Segment::End);
        self.forget_if_over(conn);
    }

    /// Handles a node's response to an incoming connection: a stream ID, or `None` if it has too
    /// many streams.
    pub(crate) fn accepted(&mut self, host: HostId, conn: ConnId, stream: Option<StreamId>) {
        if let Some(stream) = stream {
            self.hosts[host]
                .streams
                .insert(stream, (conn, Side::Acceptor));
        }
        // Without an end, the connection broke before the process accepted it. The failure is
        // already in the process's queue.
        let Some(end) = self.end_of(conn, Side::Acceptor) else {
            return;
        };
        end.stream = stream;
        if stream.is_none() {
            end.open = false;
            self.push(conn, Side::Acceptor, Segment::End);
        }
    }

    fn end_of(&mut self, conn: ConnId, side: Side) -> Option<&mut End> {
        self.conns.get_mut(&conn)?.ends[side.index()].as_mut()
    }

    pub(crate) fn syn_arrives(&mut self, conn: ConnId, attempt: u32) {
        let Some(it) = self.conns.get(&conn) else {
            return;
        };
        let [dialer, target] = it.hosts;
        let deadline = it.dial_deadline;
        let lost = self
            .network
            .loses(&mut self.rng, self.now, dialer, target)
            .is_some();
        let is_cut = !self.network.connects(dialer, target);
        if is_cut
            && [dialer, target]
                .iter()
                .any(|host| self.hosts[*host].kernel.rejects)
        {
            return self.refuse(conn);
        }
        if lost || is_cut {
            let next = self.now + SYN_RETRY * 2_u32.pow(attempt.min(10));
            if next < deadline {
                self.schedule(
                    next,
                    Happening::Syn {
                        conn,
                        attempt: attempt + 1,
                    },
                );
            }
            return;
        }
        let host = &self.hosts[target];
        let Some(process) = self.process(target) else {
            if host.kernel.is_proxied {
                self.accept_without_process(conn, deadline);
            } else if !host.machine_down && self.now < host.listens_until {
                self.accept_without_process(conn, host.listens_until);
            } else if !host.machine_down {
                self.refuse(conn);
            }
            return;
        };
        let waiting = host
            .deferred
            .iter()
            .filter(|input| matches!(input, Input::Accept { .. }));
        if host.deferred.len() >= BACKLOG && waiting.count() >= BACKLOG {
            return;
        }
        self.tally.streams_opened += 1;
        // The dialer connects from an ephemeral port, not from its gossip port.
        let mut from = self.addr(dialer);
        from.set_port(32_768 + (conn.0 % 28_000) as u16);
        if let Some(it) = self.conns.get_mut(&conn) {
            it.ends[Side::Acceptor.index()] = Some(End {
                process,
                stream: None,
                open: true,
            });
        }
        self.push(conn, Side::Acceptor, Segment::Accepted);
        self.give(target, Input::Accept { conn, from });
    }

    fn refuse(&mut self, conn: ConnId) {
        self.tally.streams_refused += 1;
        self.abort(
            conn,
            Side::Dialer,
            StreamFailure::Refused("connect: connection refused".into()),
        );
    }

    /// Completes a handshake that no process will accept, and resets the connection at `until`.
    fn accept_without_process(&mut self, conn: ConnId, until: Time) {
        self.deliver(conn, Side::Acceptor, Segment::Accepted);
        self.schedule(until, Happening::Reset { conn });
    }

    pub(crate) fn reset(&mut self, conn: ConnId) {
        self.abort(conn, Side::Dialer, reset_by_peer());
    }

    pub(crate) fn dial_deadline(&mut self, conn: ConnId) {
        let Some(it) = self.conns.get(&conn) else {
            return;
        };
        if it.ends[Side::Acceptor.index()].is_some() {
            return;
        }
        self.tally.streams_timed_out += 1;
        self.abort(
            conn,
            Side::Dialer,
            StreamFailure::TimedOut("i/o timeout".into()),
        );
    }

    /// Delivers all or part of the first segment in one direction, or schedules a retry.
    pub(crate) fn pipe_moves(&mut self, conn: ConnId, from: Side) {
        let Some(it) = self.conns.get_mut(&conn) else {
            return;
        };
        let [dialer, acceptor] = it.hosts;
        let orphan = it.ends.iter().flatten().all(|end| !end.open);
        let pipe = &mut it.pipes[from.index()];
        pipe.moving = false;
        if !self.network.connects(dialer, acceptor) {
            pipe.tries += 1;
            let tries = pipe.tries;
            if orphan && tries > ORPHAN_TRIES {
                self.conns.remove(&conn);
            } else {
                pipe.moving = true;
                let wait = (RETRY * 2_u32.pow(tries.min(10))).min(RETRY_MAX);
                self.schedule_in(wait, Happening::Pipe { conn, from });
            }
            return;
        }
        pipe.tries = 0;
        let Some((segment, _)) = pipe.waiting.pop_front() else {
            return;
        };
        if let Segment::Bytes(bytes) = &segment
            && self.rng.chance(self.network.quality.stream_breaks)
        {
            self.break_in_the_middle(conn, from, bytes);
            return;
        }
        self.deliver(conn, from, segment);
        self.keep_moving(conn, from, Duration::from_millis(1));
        self.report_progress(conn, from);
        self.forget_if_over(conn);
    }

    fn deliver(&mut self, conn: ConnId, from: Side, segment: Segment) {
        let to = from.other();
        let Some(it) = self.conns.get_mut(&conn) else {
            return;
        };
        let host = it.hosts[to.index()];
        let is_expired = it.is_expired;
        // On a limited path, the rest of a split segment would pass through the line twice.
        let may_split = !self.network.limits_bandwidth(it.host(from), host);
        let Some(end) = it.ends[to.index()].as_ref() else {
            return;
        };
        let process = end.process;
        let stream = end.stream;
        let open = end.open;
        if is_expired || self.hosts[host].machine_down {
            return;
        }
        if !open || self.process(host) != Some(process) {
            // The kernel responds to data for a closed end with a reset.
            if matches!(segment, Segment::Bytes(_) | Segment::Rest(_)) {
                self.push(conn, to, Segment::Reset);
            }
            return;
        }
        match segment {
            Segment::Accepted => {
                if let Some(stream) = stream {
                    self.give(host, Input::Connected { stream });
                }
            }
            Segment::Bytes(mut bytes) | Segment::Rest(mut bytes) => {
                if may_split
                    && bytes.len() > 1
                    && self.rng.chance(self.network.quality.stream_splits)
                {
                    let first = bytes.split_to(self.rng.between(1, bytes.len() - 1));
                    self.tally.streams_split += 1;
                    let rest = std::mem::replace(&mut bytes, first);
                    if let Some(it) = self.conns.get_mut(&conn) {
                        it.pipes[from.index()]
                            .waiting
                            .push_front((Segment::Rest(rest), self.now));
                    }
                }
                self.give(
                    host,
                    Input::Data {
                        stream,
                        conn,
                        bytes,
                    },
                );
            }
            Segment::End => self.give(host, Input::Ended { stream, conn }),
            Segment::Reset => {
                self.tally.streams_broken += 1;
                self.abort(conn, to, reset_by_peer());
            }
        }
    }

    /// Injects a fault: a possibly empty prefix of these bytes arrives, and then the stream fails
    /// at both ends.
    fn break_in_the_middle(&mut self, conn: ConnId, from: Side, bytes: &Bytes) {
        let arrive = self.rng.below(bytes.len().max(1));
        if arrive > 0 {
            self.tally.streams_cut_short += 1;
            self.deliver(conn, from, Segment::Rest(bytes.slice(..arrive)));
        }
        if !self.conns.contains_key(&conn) {
            return;
        }
        self.tally.streams_broken += 1;
        self.fail(conn, Side::Dialer, reset_by_peer());
        self.abort(conn, Side::Acceptor, reset_by_peer());
    }

    /// Reports to one end that the connection failed or broke.
    fn fail(&mut self, conn: ConnId, side: Side, failure: StreamFailure) {
        let Some(end) = self.end_of(conn, side) else {
            return;
        };
        if !std::mem::replace(&mut end.open, false) {
            return;
        }
        let process = end.process;
        let stream = end.stream;
        if self.process(process.host) == Some(process) {
            self.give(
                process.host,
                Input::Failed {
                    stream,
                    conn,
                    failure,
                },
            );
        }
    }

    /// Like [`Self::fail`], but also forgets the connection.
    fn abort(&mut self, conn: ConnId, side: Side, failure: StreamFailure) {
        self.fail(conn, side, failure);
        self.conns.remove(&conn);
    }

    /// Ends all connections of a process. If the machine is still up, its kernel closes them, or
    /// resets those that the process had not accepted yet. If the machine is down, they go silent.
    pub(crate) fn drop_streams(&mut self, host: HostId, ending: Ending) {
        let it = &mut self.hosts[host];
        let close_delay = it.kernel.close_delay;
        it.streams.clear();
        it.listens_until = self.now + close_delay + it.kernel.listener_delay;
        let machine_down = ending == Ending::Crashed(Crash::Machine);
        let mine: Vec<_> = self
            .conns
            .iter()
            .flat_map(|(conn, connection)| {
                [Side::Dialer, Side::Acceptor]
                    .map(|side| (*conn, side, connection.ends[side.index()].as_ref()))
            })
            .filter(|(_, _, end)| end.is_some_and(|end| end.process.host == host && end.open))
            .map(|(conn, side, _)| (conn, side))
            .collect();
        for (conn, side) in mine {
            let Some(it) = self.conns.get_mut(&conn) else {
                continue;
            };
            let Some(end) = it.ends[side.index()].as_mut() else {
                continue;
            };
            end.open = false;
            let last = if end.stream.is_some() {
                Segment::End
            } else {
                Segment::Reset
            };
            if machine_down {
                it.pipes[side.index()].waiting.clear();
            } else {
                self.push_after(conn, side, last, close_delay);
            }
            self.forget_if_over(conn);
        }
    }

    fn push(&mut self, conn: ConnId, from: Side, segment: Segment) {
        self.push_after(conn, from, segment, Duration::ZERO);
    }

    fn push_after(&mut self, conn: ConnId, from: Side, segment: Segment, wait: Duration) {
        let Some(it) = self.conns.get_mut(&conn) else {
            return;
        };
        // If the dialer closes early, there is no other end yet.
        if it.ends[Side::Acceptor.index()].is_none() {
            return it.pipes[from.index()]
                .waiting
                .push_back((segment, self.now));
        }
        let delay = wait
            + self.network.stream_delay(
                &mut self.rng,
                self.now,
                it.host(from),
                it.host(from.other()),
            );
        it.pipes[from.index()]
            .waiting
            .push_back((segment, self.now + delay));
        self.keep_moving(conn, from, delay);
    }

    /// Schedules the next delivery, after `delay` unless the path's bandwidth is limited.
    fn keep_moving(&mut self, conn: ConnId, from: Side, mut delay: Duration) {
        let Some(it) = self.conns.get_mut(&conn) else {
            return;
        };
        let [here, there] = [from, from.other()].map(|side| it.host(side));
        let pipe = &mut it.pipes[from.index()];
        let Some((segment, due)) = pipe.waiting.front_mut().filter(|_| !pipe.moving) else {
            return;
        };
        pipe.moving = true;
        if let Segment::Bytes(bytes) | Segment::Rest(bytes) = segment
            && self.network.limits_bandwidth(here, there)
        {
            let rest = bytes.split_off(bytes.len().min(PIECE_BYTES));
            delay = due.since(self.now).max(self.network.piece_delay(
                self.now,
                here,
                there,
                bytes.len(),
            ));
            if !rest.is_empty() {
                pipe.waiting.insert(1, (Segment::Rest(rest), self.now));
            }
        }
        self.schedule_in(delay, Happening::Pipe { conn, from });
    }

    /// Tells a node that its long write is moving, as the driver does.
    fn report_progress(&mut self, conn: ConnId, from: Side) -> Option<()> {
        let it = self.conns.get_mut(&conn)?;
        let end = it.ends[from.index()].as_ref().filter(|end| end.open)?;
        let pipe = &mut it.pipes[from.index()];
        let is_long = matches!(pipe.waiting.front(), Some((Segment::Rest(rest), _)) if rest.len() == PIECE_BYTES);
        if is_long && self.now.since(pipe.reported_at) >= Duration::from_secs(1) {
            pipe.reported_at = self.now;
            let host = end.process.host;
            let progress = thane_core::Input::StreamProgress {
                stream: end.stream?,
            };
            self.apply(host, |node, now| node.handle(now, progress));
        }
        Some(())
    }

    /// Forgets a connection that neither end uses and on which nothing is in flight.
    fn forget_if_over(&mut self, conn: ConnId) {
        let Some(it) = self.conns.get(&conn) else {
            return;
        };
        let is_closed = it.ends.iter().flatten().all(|end| !end.open);
        let nothing = it.ends[Side::Acceptor.index()].is_none()
            || it.pipes.iter().all(|pipe| pipe.waiting.is_empty());
        if is_closed && nothing {
            self.conns.remove(&conn);
        }
    }
}
