//! Carries packets between machines, subject to the lines and faults that the test has set.
//!
//! A packet waits in the queue of its sender's line, crosses the network, and waits in the queue of
//! its receiver's line. [`connections`] builds streams on top of that.

mod connections;
mod packet;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::ops::{Deref, DerefMut};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, timeout_at};

pub(super) use self::connections::EndId;
use self::connections::{Connections, Timer};
use self::packet::{Packet, Payload};
use super::line::{Line, Queue};
use super::{Usage, derive};
use crate::sync::lock;

const DELAY_MIN: Duration = Duration::from_millis(1);

/// A datagram and its sender.
pub(super) type Datagram = (SocketAddr, Bytes);

pub(super) struct Links {
    state: Mutex<State>,
    /// Wakes the task that delivers.
    changed: Notify,
}

pub(super) struct State {
    seed: u64,
    start: Instant,
    inboxes: BTreeMap<SocketAddr, mpsc::Sender<Datagram>>,
    attachments: BTreeMap<IpAddr, Attachment>,
    connections: Connections,
    /// Blocked links, as source and destination.
    cuts: BTreeSet<(IpAddr, IpAddr)>,
    /// The fraction of all datagrams that is lost.
    pub(super) loss: f64,
    pub(super) delay: Duration,
    scheduled: u64,
    events: BTreeMap<Slot, Event>,
    /// TCP traffic that waits for a cut to heal.
    stalled: BTreeMap<Slot, Event>,
    /// When the task that delivers wakes by itself.
    wakes_at: Option<Instant>,
    is_stopped: bool,
}

/// A machine's attachment to the network.
#[derive(Debug, Default)]
struct Attachment {
    line: Option<Line>,
    upload: Queue,
    download: Queue,
    usage: Usage,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Direction {
    Upload,
    Download,
}

/// The order of events. Those that are due at the same time are sorted by link, not by which
/// sender's task ran first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Slot {
    due: Instant,
    to: IpAddr,
    from: IpAddr,
    number: u64,
}

#[derive(Debug)]
enum Event {
    /// A packet has crossed the network, and reaches its receiver's line.
    Crossed(Packet),
    Arrived(Packet),
    Timer(EndId, Timer),
}

impl Links {
    /// Spawns the task that delivers, which runs until [`Links::stop`].
    pub(super) fn start(seed: u64) -> Arc<Self> {
        let state = State {
            seed,
            start: Instant::now(),
            inboxes: BTreeMap::new(),
            attachments: BTreeMap::new(),
            connections: Connections::default(),
            cuts: BTreeSet::new(),
            loss: 0.0,
            delay: DELAY_MIN,
            scheduled: 0,
            events: BTreeMap::new(),
            stalled: BTreeMap::new(),
            wakes_at: None,
            is_stopped: false,
        };
        let links = Arc::new(Self {
            state: Mutex::new(state),
            changed: Notify::new(),
        });
        tokio::spawn(Arc::clone(&links).deliver());
        links
    }

    pub(super) fn stop(&self) {
        self.state().is_stopped = true;
        self.changed.notify_one();
    }

    pub(super) fn state(&self) -> Locked<'_> {
        Locked {
            state: lock(&self.state),
            changed: &self.changed,
        }
    }

    /// Waits until no node receives datagrams at this address.
    pub(super) async fn closed(&self, addr: SocketAddr) {
        let inbox = self.state().inboxes.get(&addr).cloned();
        if let Some(inbox) = inbox {
            inbox.closed().await;
        }
    }

    async fn deliver(self: Arc<Self>) {
        loop {
            let next = {
                let mut state = self.state();
                if state.is_stopped {
                    return;
                }
                state.run_due_events();
                state.wakes_at = state.next_due();
                state.wakes_at
            };
            match next {
                Some(due) => _ = timeout_at(due, self.changed.notified()).await,
                None => self.changed.notified().await,
            }
        }
    }
}

/// The locked state. Releasing it wakes the task that delivers, if that has earlier work now.
pub(super) struct Locked<'a> {
    state: MutexGuard<'a, State>,
    changed: &'a Notify,
}

impl Deref for Locked<'_> {
    type Target = State;

    fn deref(&self) -> &State {
        &self.state
    }
}

impl DerefMut for Locked<'_> {
    fn deref_mut(&mut self) -> &mut State {
        &mut self.state
    }
}

impl Drop for Locked<'_> {
    fn drop(&mut self) {
        let Some(due) = self.next_due() else { return };
        if self.wakes_at.is_none_or(|wakes_at| due < wakes_at) {
            self.wakes_at = Some(due);
            self.changed.notify_one();
        }
    }
}

impl State {
    pub(super) fn cut(&mut self, from: IpAddr, to: IpAddr) {
        if from != to {
            self.cuts.insert((from, to));
        }
    }

    pub(super) fn heal(&mut self) {
        self.cuts.clear();
        self.events.append(&mut self.stalled);
    }

    pub(super) fn set_line(&mut self, machine: IpAddr, line: Line) {
        self.attachment(machine).line = Some(line);
    }

    pub(super) fn usage(&mut self, machine: IpAddr) -> Usage {
        self.attachment(machine).usage
    }

    /// Delivers the datagrams for this address to an inbox. Returns false if the address is in use.
    pub(super) fn bind(&mut self, addr: SocketAddr, inbox: mpsc::Sender<Datagram>) -> bool {
        let is_free = self.inboxes.get(&addr).is_none_or(mpsc::Sender::is_closed);
        if is_free {
            self.inboxes.insert(addr, inbox);
        }
        is_free
    }

    pub(super) fn send_datagram(&mut self, from: SocketAddr, to: SocketAddr, data: &[u8]) {
        let elapsed = self.start.elapsed();
        if self.is_lost(self.loss, format_args!("loss {from} {to} {elapsed:?}")) {
            return;
        }
        let payload = Payload::Datagram(Bytes::copy_from_slice(data));
        self.transmit(Packet { from, to, payload });
    }

    fn transmit(&mut self, packet: Packet) {
        let network_delay = if packet.is_local() && self.line(packet.from.ip()).is_some() {
            DELAY_MIN
        } else {
            self.delay.max(DELAY_MIN)
        };
        match self.pass_line(&packet, Direction::Upload) {
            Some(time) => self.schedule_packet(time + network_delay, packet, Event::Crossed),
            None => self.handle_drop(packet),
        }
    }

    /// Returns the time that a packet needs on one of its two lines, or `None` if it is dropped.
    fn pass_line(&mut self, packet: &Packet, direction: Direction) -> Option<Duration> {
        if packet.is_local() {
            return Some(Duration::ZERO);
        }
        let machine = match direction {
            Direction::Upload => packet.from.ip(),
            Direction::Download => packet.to.ip(),
        };
        let line = self.line(machine);
        // The byte count differs for each packet on this line, so each has its own draw.
        let position = self.usage(machine).bytes();
        let loss = line.map_or(0.0, |line| line.loss);
        let is_lost = self.is_lost(loss, format_args!("line {machine} {position}"));
        let jitter = line.map(|line| line.jitter).filter(|it| !it.is_zero());
        let jitter = jitter.map(|jitter_max| {
            let drawn = u64::from_be_bytes(derive(
                self.seed,
                format_args!("jitter {machine} {position}"),
            ));
            Duration::from_millis(drawn % (crate::milliseconds(jitter_max) + 1))
        });

        let attachment = self.attachment(machine);
        let usage = &mut attachment.usage;
        let (queue, counter, rate) = match direction {
            Direction::Upload => (
                &mut attachment.upload,
                &mut usage.bytes_sent,
                line.map(|line| line.upload),
            ),
            Direction::Download => (
                &mut attachment.download,
                &mut usage.bytes_received,
                line.map(|line| line.download),
            ),
        };
        let mut time = Duration::ZERO;
        if let Some((line, rate)) = line.zip(rate) {
            let Some(wait) = queue.admit(Instant::now(), packet.bytes(), rate, line.queue) else {
                usage.packets_dropped += 1;
                return None;
            };
            time = wait + line.delay;
            if let Some(jitter) = jitter {
                time = queue.keep_order(Instant::now(), time + jitter);
            }
        }
        *counter += packet.bytes();
        (!is_lost).then_some(time)
    }

    fn is_lost(&self, loss: f64, draw: std::fmt::Arguments<'_>) -> bool {
        if loss == 0.0 {
            return false;
        }
        let drawn = u32::from_be_bytes(derive(self.seed, draw));
        f64::from(drawn) <= loss * f64::from(u32::MAX)
    }

    fn next_due(&self) -> Option<Instant> {
        self.events.first_key_value().map(|(slot, _)| slot.due)
    }

    fn run_due_events(&mut self) {
        let now = Instant::now();
        while let Some(entry) = self.events.first_entry().filter(|it| it.key().due <= now) {
            match entry.remove_entry() {
                (slot, Event::Crossed(packet)) => self.handle_crossing(slot, packet),
                (_, Event::Arrived(packet)) => self.handle_arrival(packet),
                (_, Event::Timer(end, timer)) => self.handle_timer(end, timer),
            }
        }
    }

    fn handle_crossing(&mut self, slot: Slot, packet: Packet) {
        let is_cut = self.cuts.contains(&(slot.from, slot.to));
        let is_reverse_cut = self.cuts.contains(&(slot.to, slot.from));
        match packet.payload {
            Payload::Datagram(_) if is_cut => return,
            Payload::Tcp(..) if is_cut || is_reverse_cut => {
                self.stalled.insert(slot, Event::Crossed(packet));
                return;
            }
            _ => {}
        }
        match self.pass_line(&packet, Direction::Download) {
            Some(Duration::ZERO) => self.handle_arrival(packet),
            Some(time) => self.schedule_packet(time, packet, Event::Arrived),
            None => self.handle_drop(packet),
        }
    }

    fn handle_arrival(&mut self, packet: Packet) {
        match packet.payload {
            Payload::Datagram(data) => {
                // As on a real machine, a datagram is lost if the socket is closed or full.
                if let Some(inbox) = self.inboxes.get(&packet.to) {
                    _ = inbox.try_send((packet.from, data));
                }
            }
            Payload::Tcp(end, message) => self.handle_message(end, message, packet.to, packet.from),
        }
    }

    fn handle_drop(&mut self, packet: Packet) {
        if let Payload::Tcp(end, message) = packet.payload {
            self.handle_lost_message(end.peer(), message);
        }
    }

    fn schedule_packet(&mut self, after: Duration, packet: Packet, event: fn(Packet) -> Event) {
        self.schedule(after, packet.from.ip(), packet.to.ip(), event(packet));
    }

    fn schedule(&mut self, after: Duration, from: IpAddr, to: IpAddr, event: Event) {
        self.scheduled += 1;
        let slot = Slot {
            due: Instant::now() + after,
            to,
            from,
            number: self.scheduled,
        };
        self.events.insert(slot, event);
    }

    fn line(&self, machine: IpAddr) -> Option<Line> {
        self.attachments.get(&machine)?.line
    }

    fn attachment(&mut self, machine: IpAddr) -> &mut Attachment {
        self.attachments.entry(machine).or_default()
    }
}
