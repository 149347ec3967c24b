//! Carries packets and connection data between machines, subject to the faults that the test has
//! set.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use super::derive;
use super::sockets::Listener;
use crate::sync::lock;

const DELAY_MIN: Duration = Duration::from_millis(1);

/// How traffic reacts to faults.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Protocol {
    /// Traffic may be lost.
    Udp,
    /// Traffic waits until the link works in both directions, and keeps its order.
    Tcp,
}

/// Completes a delivery, given the destination's listener.
type Arrive = Box<dyn FnOnce(Option<&Listener>) + Send>;

/// The order of deliveries. Traffic that is due at the same time is sorted by link, not by which
/// sender's task ran first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Slot {
    due: Instant,
    to: SocketAddr,
    from: SocketAddr,
    number: u64,
}

pub(super) struct Links {
    seed: u64,
    start: Instant,
    state: Mutex<State>,
    /// Wakes the task that delivers.
    changed: Notify,
}

#[derive(Default)]
struct State {
    listeners: BTreeMap<SocketAddr, Listener>,
    /// Blocked links, as source and destination.
    cuts: BTreeSet<(SocketAddr, SocketAddr)>,
    loss: f64,
    delay: Duration,
    sent: u64,
    in_flight: BTreeMap<Slot, (Protocol, Arrive)>,
    /// TCP traffic that waits for a cut to heal.
    stalled: BTreeMap<Slot, (Protocol, Arrive)>,
    /// When each link's latest TCP traffic is due. Later traffic must not overtake it when the
    /// delay falls.
    last_due: BTreeMap<(SocketAddr, SocketAddr), Instant>,
    is_stopped: bool,
}

impl Links {
    /// Spawns the task that delivers, which runs until [`Links::stop`].
    pub(super) fn start(seed: u64) -> Arc<Self> {
        let links = Self {
            seed,
            start: Instant::now(),
            state: Mutex::default(),
            changed: Notify::new(),
        };
        let links = Arc::new(links);
        tokio::spawn(Arc::clone(&links).deliver());
        links
    }

    pub(super) fn stop(&self) {
        self.state().is_stopped = true;
        self.changed.notify_one();
    }

    pub(super) fn cut(&self, from: SocketAddr, to: SocketAddr) {
        if from != to {
            self.state().cuts.insert((from, to));
        }
    }

    pub(super) fn heal(&self) {
        let state = &mut *self.state();
        state.cuts.clear();
        state.in_flight.append(&mut state.stalled);
        self.changed.notify_one();
    }

    pub(super) fn set_loss(&self, fraction: f64) {
        self.state().loss = fraction;
    }

    pub(super) fn set_delay(&self, delay: Duration) {
        self.state().delay = delay;
    }

    /// Registers a listener. Returns false if the address is in use.
    pub(super) fn listen(&self, addr: SocketAddr, listener: Listener) -> bool {
        let mut state = self.state();
        let is_free = !state.listeners.get(&addr).is_some_and(Listener::is_open);
        if is_free {
            state.listeners.insert(addr, listener);
        }
        is_free
    }

    /// Waits until no node listens on this address.
    pub(super) async fn closed(&self, addr: SocketAddr) {
        let listener = self.state().listeners.get(&addr).cloned();
        if let Some(listener) = listener {
            listener.closed().await;
        }
    }

    pub(super) fn send(
        &self,
        protocol: Protocol,
        from: SocketAddr,
        to: SocketAddr,
        arrive: Arrive,
    ) {
        let mut state = self.state();
        let mut due = Instant::now() + state.delay.max(DELAY_MIN);
        match protocol {
            Protocol::Udp if self.is_lost(state.loss, from, to) => return,
            Protocol::Udp => {}
            Protocol::Tcp => {
                due = state
                    .last_due
                    .get(&(from, to))
                    .map_or(due, |last| due.max(*last));
                state.last_due.insert((from, to), due);
            }
        }
        state.sent += 1;
        let slot = Slot {
            due,
            to,
            from,
            number: state.sent,
        };
        state.in_flight.insert(slot, (protocol, arrive));
        self.changed.notify_one();
    }

    fn is_lost(&self, loss: f64, from: SocketAddr, to: SocketAddr) -> bool {
        let draw = || {
            derive(
                self.seed,
                format_args!("loss {from} {to} {:?}", self.start.elapsed()),
            )
        };
        loss > 0.0 && f64::from(u32::from_be_bytes(draw())) <= loss * f64::from(u32::MAX)
    }

    async fn deliver(self: Arc<Self>) {
        while !self.state().is_stopped {
            // The lock is released first, because an arrival may send.
            while let Some((arrive, listener)) = self.next_arrival() {
                arrive(listener.as_ref());
            }
            let due = self
                .state()
                .in_flight
                .first_key_value()
                .map(|(slot, _)| slot.due);
            match due {
                Some(due) => _ = timeout_at(due, self.changed.notified()).await,
                None => self.changed.notified().await,
            }
        }
    }

    fn next_arrival(&self) -> Option<(Arrive, Option<Listener>)> {
        let mut state = self.state();
        loop {
            let entry = state
                .in_flight
                .first_entry()
                .filter(|entry| entry.key().due <= Instant::now())?;
            let (slot, (protocol, arrive)) = entry.remove_entry();
            let is_cut = |from, to| state.cuts.contains(&(from, to));
            match protocol {
                Protocol::Udp if is_cut(slot.from, slot.to) => {}
                Protocol::Tcp if is_cut(slot.from, slot.to) || is_cut(slot.to, slot.from) => {
                    state.stalled.insert(slot, (protocol, arrive));
                }
                _ => return Some((arrive, state.listeners.get(&slot.to).cloned())),
            }
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }
}
