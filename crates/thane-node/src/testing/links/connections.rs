//! Listening, connecting and streams: the part of a machine's kernel that speaks TCP.
//!
//! A connection between two machines without a [`Line`](crate::testing::Line) is *ideal*: it opens
//! after one delay, and its writes neither block nor fail.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use thane_wire::secure::TLS_FIRST_BYTE;
use tokio::time::Instant;

use super::packet::{Control, Message, Packet, Payload};
use super::{Event, State};
use crate::testing::tcp::{
    ACK_DELAY, AckTiming, Allowance, Receiver, SEGMENT_BYTES, Segment, Sender,
};

/// Maximum number of connections that wait to be accepted. Additional ones are refused.
const BACKLOG: usize = 1024;
/// Maximum number of bytes that wait for the congestion window. A node sets the same limit on its
/// real sockets.
const UNSENT_BYTES_MAX: usize = 64 << 10;
/// Maximum number of bytes that a program leaves unread. Linux grows its buffers to about this size.
const UNREAD_BYTES_MAX: u64 = 4 << 20;
/// Maximum size of the data that travels as one event. Linux hands as much to a network card.
const BURST_BYTES_MAX: u64 = 64 << 10;
/// The time after which a lost message without data is first sent again. It doubles each time.
const CONTROL_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of times that such a message is sent again, as for a SYN on Linux.
const CONTROL_RETRIES_MAX: u32 = 6;

/// One end of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::testing) struct EndId {
    connection: u64,
    is_dialer: bool,
}

impl EndId {
    pub(super) const fn peer(self) -> Self {
        Self {
            is_dialer: !self.is_dialer,
            ..self
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Connections {
    backlogs: BTreeMap<SocketAddr, Backlog>,
    /// Both ends of a connection stay until both are closed.
    ends: BTreeMap<EndId, End>,
    dialed: u64,
}

#[derive(Debug, Default)]
struct Backlog {
    pending: VecDeque<EndId>,
    acceptor: Option<Waker>,
}

#[derive(Debug)]
struct End {
    local: SocketAddr,
    remote: SocketAddr,
    phase: Phase,
    /// Whether its program has closed it. Its unsent data is still delivered.
    is_closed: bool,
    sender: Sender,
    receiver: Receiver,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Connecting { since: Instant },
    Open,
    Reset,
}

#[derive(Debug)]
pub(super) enum Timer {
    /// The delay of an acknowledgment is over.
    AckDelay,
    /// An acknowledgment was lost.
    AckAgain,
    /// The sender notices that this segment was lost.
    Loss(Segment),
    ControlAgain(Control, u32),
}

impl End {
    fn new(local: SocketAddr, remote: SocketAddr) -> Self {
        Self {
            local,
            remote,
            phase: Phase::Connecting {
                since: Instant::now(),
            },
            is_closed: false,
            sender: Sender::default(),
            receiver: Receiver::default(),
            reader: None,
            writer: None,
        }
    }

    fn wake(&mut self) {
        wake(&mut self.reader);
        wake(&mut self.writer);
    }

    fn is_local(&self) -> bool {
        self.local.ip() == self.remote.ip()
    }
}

fn wake(waker: &mut Option<Waker>) {
    if let Some(waker) = waker.take() {
        waker.wake();
    }
}

/// The system calls.
impl State {
    /// Returns false if the address is in use.
    pub(in crate::testing) fn listen(&mut self, addr: SocketAddr) -> bool {
        let backlogs = &mut self.connections.backlogs;
        let is_free = !backlogs.contains_key(&addr);
        backlogs.entry(addr).or_default();
        is_free
    }

    pub(in crate::testing) fn stop_listening(&mut self, addr: SocketAddr) {
        let backlog = self.connections.backlogs.remove(&addr);
        for end in backlog.unwrap_or_default().pending {
            self.close(end);
        }
    }

    /// Returns the accepted end, and the dialer's address.
    pub(in crate::testing) fn poll_accept(
        &mut self,
        addr: SocketAddr,
        context: &Context<'_>,
    ) -> Poll<(EndId, SocketAddr)> {
        let backlog = self.connections.backlogs.entry(addr).or_default();
        let Some(id) = backlog.pending.pop_front() else {
            backlog.acceptor = Some(context.waker().clone());
            return Poll::Pending;
        };
        Poll::Ready((id, self.end(id).remote))
    }

    pub(in crate::testing) fn dial(&mut self, from: SocketAddr, to: SocketAddr) -> EndId {
        self.connections.dialed += 1;
        let id = EndId {
            connection: self.connections.dialed,
            is_dialer: true,
        };
        self.connections.ends.insert(id, End::new(from, to));
        self.connections.ends.insert(id.peer(), End::new(to, from));
        self.count_connection(id);
        self.send(id, Message::Control(Control::Dial, 0));
        id
    }

    pub(in crate::testing) fn poll_connected(
        &mut self,
        id: EndId,
        context: &Context<'_>,
    ) -> Poll<io::Result<()>> {
        let end = self.end(id);
        match end.phase {
            Phase::Connecting { .. } => {
                end.writer = Some(context.waker().clone());
                Poll::Pending
            }
            Phase::Open => Poll::Ready(Ok(())),
            Phase::Reset => Poll::Ready(Err(io::ErrorKind::ConnectionRefused.into())),
        }
    }

    /// Returns the next unread bytes, which are empty at the end of the stream.
    pub(in crate::testing) fn poll_peek(
        &mut self,
        id: EndId,
        context: &Context<'_>,
    ) -> Poll<io::Result<Bytes>> {
        let end = self.end(id);
        if let Some(unread) = end.receiver.unread() {
            Poll::Ready(Ok(unread.clone()))
        } else if end.receiver.has_ended() {
            Poll::Ready(Ok(Bytes::new()))
        } else if end.phase == Phase::Reset {
            Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()))
        } else {
            end.reader = Some(context.waker().clone());
            Poll::Pending
        }
    }

    /// Passes up to this many unread bytes to `put`.
    pub(in crate::testing) fn read(
        &mut self,
        id: EndId,
        mut bytes_max: usize,
        mut put: impl FnMut(&[u8]),
    ) {
        let receiver = &mut self.end(id).receiver;
        while bytes_max > 0
            && let Some(bytes) = receiver.take(bytes_max)
        {
            bytes_max -= bytes.len();
            put(&bytes);
        }
        self.pump(id.peer());
    }

    /// Waits until a write would not block.
    pub(in crate::testing) fn poll_writable(
        &mut self,
        id: EndId,
        context: &Context<'_>,
    ) -> Poll<()> {
        if self.room(id) > 0 || self.is_reset(id) {
            return Poll::Ready(());
        }
        self.end(id).writer = Some(context.waker().clone());
        Poll::Pending
    }

    /// Writes as much as fits, and returns the number of bytes.
    pub(in crate::testing) fn write(&mut self, id: EndId, parts: &[&[u8]]) -> io::Result<usize> {
        let room = self.room(id);
        let end = self.end(id);
        if end.phase == Phase::Reset || end.sender.is_shut_down() {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        if room == 0 {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let mut written = 0;
        for part in parts {
            let fitting = &part[..part.len().min(room - written)];
            end.sender.write(fitting);
            written += fitting.len();
        }
        self.pump(id);
        Ok(written)
    }

    pub(in crate::testing) fn shut_down(&mut self, id: EndId) {
        self.end(id).sender.shut_down();
        self.pump(id);
    }

    pub(in crate::testing) fn close(&mut self, id: EndId) {
        let is_ideal = self.is_ideal(id);
        let end = self.end(id);
        end.is_closed = true;
        let discards_data = end.receiver.unread().is_some() && !is_ideal;
        match end.phase {
            Phase::Open if discards_data => self.reset(id),
            Phase::Open => self.shut_down(id),
            Phase::Connecting { .. } => self.abandon_dial(id),
            Phase::Reset => {}
        }
        if self.end(id.peer()).is_closed {
            self.connections.ends.remove(&id);
            self.connections.ends.remove(&id.peer());
        }
    }

    pub(in crate::testing) fn is_reset(&mut self, id: EndId) -> bool {
        self.end(id).phase == Phase::Reset
    }

    pub(in crate::testing) fn written(&mut self, id: EndId) -> u64 {
        self.end(id).sender.written()
    }

    /// The bytes that have arrived at the other end, and those that its program has read. Returns
    /// `None` once both ends are closed.
    pub(in crate::testing) fn progress(&self, id: EndId) -> Option<(u64, u64)> {
        let receiver = &self.connections.ends.get(&id.peer())?.receiver;
        Some((receiver.arrived_bytes(), receiver.read_bytes()))
    }
}

/// The reactions to packets and timers.
impl State {
    pub(super) fn handle_message(
        &mut self,
        id: EndId,
        message: Message,
        local: SocketAddr,
        remote: SocketAddr,
    ) {
        let now = Instant::now();
        let Some(end) = self.connections.ends.get_mut(&id) else {
            if matches!(message, Message::Data { .. }) {
                self.send_between(id, local, remote, Message::Control(Control::Noted, 0));
            }
            return;
        };
        match message {
            Message::Control(Control::Dial, _) => self.handle_dial(id),
            Message::Control(Control::Accepted, _) => self.handle_acceptance(id),
            Message::Control(Control::Reset, _) => {
                end.phase = Phase::Reset;
                end.wake();
            }
            Message::Control(Control::Noted, _) => {}
            Message::Ack { ack, .. } => end.sender.handle_ack(now, ack),
            Message::Data { segment, sent, ack } => {
                end.sender.handle_ack(now, ack);
                self.handle_segment(id, segment, sent);
            }
        }
        self.pump(id);
    }

    fn handle_dial(&mut self, id: EndId) {
        let local = self.end(id).local;
        let backlog = self.connections.backlogs.get_mut(&local);
        let backlog = backlog.filter(|backlog| backlog.pending.len() < BACKLOG);
        let verdict = if let Some(backlog) = backlog {
            backlog.pending.push_back(id);
            wake(&mut backlog.acceptor);
            self.end(id).phase = Phase::Open;
            self.count_connection(id);
            Control::Accepted
        } else {
            let end = self.end(id);
            end.phase = Phase::Reset;
            end.is_closed = true;
            Control::Reset
        };
        let reply = Message::Control(verdict, 0);
        if self.is_ideal(id) {
            let remote = self.end(id).remote;
            self.handle_message(id.peer(), reply, remote, local);
        } else {
            self.send(id, reply);
        }
    }

    fn handle_acceptance(&mut self, id: EndId) {
        let end = self.end(id);
        if let Phase::Connecting { since } = end.phase {
            end.phase = Phase::Open;
            end.sender.measure(since.elapsed());
            end.wake();
            self.end(id.peer()).sender.measure(since.elapsed());
            self.send(id, Message::Control(Control::Noted, 0));
        }
    }

    fn handle_segment(&mut self, id: EndId, segment: Segment, sent: Instant) {
        let is_ideal = self.is_ideal(id);
        let end = self.end(id);
        let is_unwanted = end.is_closed && !segment.data.is_empty() && !is_ideal;
        if is_unwanted || end.phase == Phase::Reset {
            return self.reset(id);
        }

        let begins_tls = segment.offset == 0 && segment.data.first() == Some(&TLS_FIRST_BYTE);
        let counts = begins_tls && !id.is_dialer && !end.is_local();
        let machines = [end.local.ip(), end.remote.ip()];
        let timing = end.receiver.handle_segment(Instant::now(), segment, sent);
        wake(&mut end.reader);
        match timing {
            AckTiming::Now => self.acknowledge(id),
            AckTiming::Delayed => self.start_timer(id, ACK_DELAY, Timer::AckDelay),
        }
        for machine in machines.into_iter().filter(|_| counts) {
            self.attachment(machine).usage.handshakes += 1;
        }
    }

    /// Arranges for a message from this end to be sent again.
    pub(super) fn handle_lost_message(&mut self, id: EndId, message: Message) {
        let Some(End { sender, .. }) = self.connections.ends.get(&id) else {
            return;
        };
        let (after, timer) = match message {
            Message::Control(Control::Noted, _) | Message::Control(_, CONTROL_RETRIES_MAX..) => {
                return;
            }
            Message::Control(control, losses) => (
                CONTROL_TIMEOUT * (1 << losses),
                Timer::ControlAgain(control, losses + 1),
            ),
            Message::Ack { .. } => (sender.timeout(0), Timer::AckAgain),
            Message::Data { segment, .. } => {
                (sender.time_to_notice(&segment), Timer::Loss(segment))
            }
        };
        self.start_timer(id, after, timer);
    }

    pub(super) fn handle_timer(&mut self, id: EndId, timer: Timer) {
        let Some(end) = self.connections.ends.get_mut(&id) else {
            return;
        };
        match timer {
            Timer::ControlAgain(control, losses) => {
                self.send(id, Message::Control(control, losses));
            }
            Timer::AckDelay => {
                if end.receiver.handle_ack_timeout(Instant::now()) {
                    self.acknowledge(id);
                }
            }
            Timer::AckAgain => self.acknowledge(id),
            Timer::Loss(segment) => {
                end.sender.handle_loss(segment);
                self.pump(id);
            }
        }
    }

    /// Sends whatever this end may send.
    fn pump(&mut self, id: EndId) {
        let now = Instant::now();
        let allowance = self.allowance(id);
        loop {
            let end = self.end(id);
            if end.phase != Phase::Open {
                return;
            }
            let Some(segment) = end.sender.poll_segment(now, allowance) else {
                return;
            };
            let ack = end.receiver.ack_in_response(now);
            wake(&mut end.writer);
            let sent = now;
            self.send(id, Message::Data { segment, sent, ack });
        }
    }

    fn allowance(&mut self, id: EndId) -> Allowance {
        if self.is_ideal(id) {
            return Allowance {
                segment_bytes: u64::MAX,
                until: u64::MAX,
                obeys_window: false,
            };
        }
        let (from, to) = self.machines(id);
        let is_local = from == to;
        let upload = self.line(from).map(|line| line.upload);
        let download = self.line(to).map(|line| line.download);
        let slowest = upload.into_iter().chain(download).min();
        // Time has a resolution of one millisecond, so finer segments would only cost CPU time.
        let burst = match slowest {
            Some(rate) if !is_local => rate.bytes_per_millisecond().min(BURST_BYTES_MAX),
            _ => BURST_BYTES_MAX,
        };
        Allowance {
            segment_bytes: (burst / SEGMENT_BYTES).max(1) * SEGMENT_BYTES,
            until: self.end(id.peer()).receiver.read_bytes() + UNREAD_BYTES_MAX,
            obeys_window: !is_local,
        }
    }

    fn acknowledge(&mut self, id: EndId) {
        let (ack, packets) = self.end(id).receiver.ack();
        self.send(id, Message::Ack { ack, packets });
    }

    fn reset(&mut self, id: EndId) {
        self.end(id).phase = Phase::Reset;
        self.send(id, Message::Control(Control::Reset, 0));
    }

    /// Ends a connection whose dialer has given up.
    fn abandon_dial(&mut self, id: EndId) {
        let acceptor = self.end(id.peer());
        if acceptor.phase == Phase::Open {
            self.reset(id);
        } else {
            acceptor.is_closed = true;
        }
    }

    fn send(&mut self, id: EndId, message: Message) {
        let End { local, remote, .. } = *self.end(id);
        self.send_between(id, local, remote, message);
    }

    fn send_between(&mut self, id: EndId, from: SocketAddr, to: SocketAddr, message: Message) {
        let payload = Payload::Tcp(id.peer(), message);
        self.transmit(Packet { from, to, payload });
    }

    fn start_timer(&mut self, id: EndId, after: Duration, timer: Timer) {
        let (machine, _) = self.machines(id);
        self.schedule(after, machine, machine, Event::Timer(id, timer));
    }

    fn count_connection(&mut self, id: EndId) {
        let (machine, peer) = self.machines(id);
        self.attachment(machine).usage.connections += u64::from(machine != peer);
    }

    /// The number of bytes that a write may add.
    fn room(&mut self, id: EndId) -> usize {
        if self.is_ideal(id) {
            return usize::MAX;
        }
        UNSENT_BYTES_MAX.saturating_sub(self.end(id).sender.unsent_bytes())
    }

    fn is_ideal(&mut self, id: EndId) -> bool {
        let (machine, peer) = self.machines(id);
        self.line(machine).is_none() && self.line(peer).is_none()
    }

    /// The machine of this end, and that of the other end.
    fn machines(&mut self, id: EndId) -> (IpAddr, IpAddr) {
        let end = self.end(id);
        (end.local.ip(), end.remote.ip())
    }

    fn end(&mut self, id: EndId) -> &mut End {
        self.connections
            .ends
            .get_mut(&id)
            .expect("invariant: a connection stays until both ends are closed")
    }
}
