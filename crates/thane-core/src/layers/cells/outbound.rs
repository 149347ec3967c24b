//! Calls to other cells: the choice of a contact, and retries.
//!
//! A call goes through a round over the cell's contacts, and uses the first
//! [connection](connections) that proves to be alive. Only a reply is proof, because a hung process
//! still accepts connections. Several contacts are tried concurrently. A request is sent again only
//! if it is known not to have been executed, or if it is repeatable.

mod agenda;
mod connections;
mod session;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use thane_wire::wire;

use self::agenda::Agenda;
use self::connections::Connection;
use super::messages::{CallError, Notification, PING, Request, Transfer};
use super::quota::Quota;
use super::{BODY_BYTES_MAX, CELLS_MAX, Cells, RESPONSE_BYTES_MAX, directory, set_timer, timer};
use crate::api::output::StreamId;
use crate::context::fleet::StreamFault;
use crate::layer::LayerContext;
use crate::membership::cell::is_gateway;
use crate::membership::entry::Entry;
use crate::trust::grant::Role;
use crate::util::time::Time;

/// Number of contacts tried concurrently.
const HEDGE: usize = 3;
/// Maximum number of calls that try several contacts from the start (hedging). Beyond this limit,
/// each call starts with one contact, so that there are enough streams for all cells.
const HEDGED_CALLS_MAX: usize = 32;
/// Maximum number of gateways tried in one round.
const GATEWAYS_MAX: usize = 8;
/// Maximum number of times that a repeatable request is sent again although it may have been
/// executed.
const REPEATS_MAX: u8 = 2;
/// Maximum number of times per round that a call returns to a contact whose connection became
/// unusable.
const REDIALS_MAX: u8 = 4;
/// Delay before retrying after all contacts of a cell have failed.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(600);

/// The recipient of a call's response.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Caller {
    Application(u64),
    /// A call that this gateway serves for a member of the local cell.
    Member(u64),
}

/// How a request is sent, and how its response is passed on.
#[derive(Debug, Default)]
pub(super) struct Delivery {
    pub(super) is_repeatable: bool,
    pub(super) is_in_parts: bool,
    /// The role of the member for which this gateway makes the call.
    pub(super) role: Option<Role>,
    /// Whether the request is about consistent keys or locks. Any member can list itself as a
    /// contact or a gateway, so only its role shows that it may see such a request.
    pub(super) needs_locks_role: bool,
}

impl Delivery {
    pub(super) fn in_parts(is_repeatable: bool) -> Self {
        Self {
            is_repeatable,
            is_in_parts: true,
            ..Self::default()
        }
    }
}

/// A measurement of the round trip to a cell.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Distance {
    /// The smoothed round-trip time, including the hop to the local gateway if there is one.
    pub round_trip: Duration,
    /// When it was last updated.
    pub measured_at: Time,
}

#[derive(Debug, Default)]
pub(super) struct Outbound {
    calls: BTreeMap<Caller, Call>,
    quota: Quota,
    connections: BTreeMap<StreamId, Connection>,
    /// The connection that new calls use for each contact.
    shared: BTreeMap<Contact, StreamId>,
    /// The calls that wait for a free stream.
    starved: BTreeSet<Caller>,
    agenda: Agenda<Due>,
    /// When the layer's timer fires.
    alarm: Option<Time>,
    /// The contact that last responded for each cell. It is tried first, so that a client reads its
    /// own writes.
    sticky: BTreeMap<String, SocketAddr>,
    /// The entry for the local cell is the distance to its gateways.
    distances: BTreeMap<String, Distance>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Contact {
    cell: String,
    addr: SocketAddr,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Due {
    Call(Caller),
    Connection(StreamId),
}

#[derive(Debug)]
struct Call {
    request: Request,
    delivery: Delivery,
    retry_until: Time,
    repeats: u8,
    round: Round,
    /// The connection that carries the request, once the request has been sent.
    sent: Option<Placed>,
    /// The size of the response so far, and its contents unless they are passed on in parts.
    received: usize,
    collected: Vec<u8>,
    /// The most informative reason why a contact did not accept the call.
    obstacle: Option<Obstacle>,
}

#[derive(Debug, Clone, Copy)]
struct Placed {
    stream: StreamId,
    /// The call's number on a link.
    number: u64,
    at: Time,
}

#[derive(Debug, Default)]
struct Round {
    /// False between two rounds.
    is_running: bool,
    /// The cell whose members are contacted, and its approximate size. For a call through gateways,
    /// this is the local cell.
    cell: String,
    members: u64,
    /// The contacts not yet tried, with the next at the end.
    untried: Vec<SocketAddr>,
    /// The connections on which the call awaits a sign of life.
    awaited: Vec<StreamId>,
    /// When to try more contacts, and how many.
    next_wave: Time,
    width: usize,
    redials: u8,
}

/// Ordered from the least to the most informative.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Obstacle {
    Fault(StreamFault, SocketAddr),
    LowRole(SocketAddr),
    Refusal(String),
}

impl Obstacle {
    /// States the problem and, after a semicolon, the fix.
    fn describe(self) -> String {
        let (fault, addr) = match self {
            Self::Fault(fault, addr) => (fault, addr),
            Self::LowRole(addr) => {
                return format!(
                    "no gateway or contact with the role locks responds, and {addr} has the role \
                     member; consistent keys, sessions and locks in another cell require the role \
                     locks along the whole path"
                );
            }
            Self::Refusal(reason) => return reason,
        };
        let detail = match fault {
            StreamFault::Silent => {
                "timed out; check that the host is up, and that firewalls allow TCP to that port"
            }
            StreamFault::Broken => {
                "is unreachable or closed the connection; check the network and that agent's log"
            }
            StreamFault::PortClosed => {
                "refused the connection; check that an agent is running there, and that the port \
                 is open"
            }
            StreamFault::WrongKey => {
                "uses a different gossip key; install each cell's primary key in the keyring of \
                 the other cell"
            }
            StreamFault::IdentityRefused => {
                "and this agent do not accept each other's identity; see the reason in either \
                 agent's log"
            }
        };
        format!("none of its contacts responds: {addr} {detail}")
    }

    /// Explains why a cell was not reached. Unless a contact has shown that it is running, the cell
    /// may be gone.
    fn explain(obstacle: Option<Self>, cell: &str) -> String {
        let is_running = matches!(
            obstacle,
            Some(
                Self::Refusal(_)
                    | Self::LowRole(_)
                    | Self::Fault(StreamFault::WrongKey | StreamFault::IdentityRefused, _)
            )
        );
        let reason = obstacle.map_or_else(
            || "none of its contacts responds".to_owned(),
            Self::describe,
        );
        if is_running {
            return reason;
        }
        format!(
            "{reason}; check the line to that cell, or if the cell is permanently gone, run 'thane \
             cells remove {cell}'"
        )
    }
}

impl Call {
    fn may_repeat(&self) -> bool {
        self.delivery.is_repeatable && self.repeats < REPEATS_MAX && self.received == 0
    }

    /// Returns whether the peer of an established connection may see the request. If not, notes the
    /// reason.
    fn trusts(&mut self, cx: &LayerContext<'_>, stream: StreamId, addr: SocketAddr) -> bool {
        let is_trusted = !self.delivery.needs_locks_role
            || !cx.requires_identities()
            || cx.role_on(stream) >= Some(Role::Locks);
        if !is_trusted {
            self.note(Obstacle::LowRole(addr));
        }
        is_trusted
    }

    fn note(&mut self, obstacle: Obstacle) {
        if matches!(obstacle, Obstacle::Refusal(_)) || self.obstacle.as_ref() < Some(&obstacle) {
            self.obstacle = Some(obstacle);
        }
    }
}

impl Round {
    /// Makes a contact the next to be tried, on a new connection.
    fn redial(&mut self, now: Time, addr: SocketAddr) {
        if self.redials < REDIALS_MAX && !self.untried.contains(&addr) {
            self.redials += 1;
            self.untried.push(addr);
        }
        self.next_wave = now;
    }
}

/// Inserts into a table that has an entry per cell, evicting another entry if the table is full.
fn remember<V>(table: &mut BTreeMap<String, V>, cell: &str, value: V) {
    if table.len() >= CELLS_MAX && !table.contains_key(cell) {
        table.pop_first();
    }
    table.insert(cell.to_owned(), value);
}

impl Outbound {
    pub(super) fn calls(&self) -> usize {
        self.calls.len()
    }

    pub(super) fn distances(&self) -> &BTreeMap<String, Distance> {
        &self.distances
    }

    fn measured(&mut self, now: Time, cell: &str, round_trip: Duration) {
        remember(
            &mut self.distances,
            cell,
            Distance {
                round_trip,
                measured_at: now,
            },
        );
    }

    fn round_trip(&self, cell: &str) -> Option<Duration> {
        self.distances.get(cell).map(|distance| distance.round_trip)
    }
}

impl Cells {
    pub(super) fn call(
        &mut self,
        cx: &mut LayerContext<'_>,
        caller: Caller,
        request: Request,
        mut delivery: Delivery,
    ) {
        cx.counters().cell_calls += 1;
        self.cancel(cx, caller);
        let refusal = if request.body.len() > BODY_BYTES_MAX {
            format!(
                "the request has {} bytes, but the limit is {BODY_BYTES_MAX}",
                request.body.len()
            )
        } else if directory(cx).get(&request.cell, cx.now()).is_none() {
            "there is no such cell".to_owned()
        } else if !self.outbound.quota.acquire(request.service) {
            format!(
                "{} calls to other cells are already in progress; try again later",
                self.outbound.calls()
            )
        } else {
            delivery.is_repeatable |= request.service == PING;
            let call = Call {
                retry_until: cx.now() + request.retry_for.min(RETRY_MAX),
                request,
                delivery,
                repeats: 0,
                round: Round::default(),
                sent: None,
                received: 0,
                collected: Vec::new(),
                obstacle: None,
            };
            return self.advance(cx, caller, call);
        };
        self.report(
            cx,
            caller,
            Err(CallError::Unreached(refusal)),
            Duration::ZERO,
        );
    }

    /// Drops a call without reporting a result. A connection that is being opened for the call is
    /// kept, since on a slow path the next call may otherwise time out in the same way.
    pub(super) fn cancel(&mut self, cx: &mut LayerContext<'_>, caller: Caller) {
        if let Some(mut call) = self.outbound.calls.remove(&caller) {
            self.withdraw(cx, &mut call);
            self.forget(caller, &call);
        }
    }

    fn forget(&mut self, caller: Caller, call: &Call) {
        let outbound = &mut self.outbound;
        outbound.quota.release(call.request.service);
        outbound.agenda.remove(Due::Call(caller));
        outbound.starved.remove(&caller);
        for stream in &call.round.awaited {
            outbound.stop_waiting(*stream, caller);
        }
    }

    /// Handles the layer's timer.
    pub(super) fn calls_due(&mut self, cx: &mut LayerContext<'_>) {
        self.outbound.alarm = None;
        while let Some(due) = self.outbound.agenda.pop(cx.now()) {
            match due {
                Due::Call(caller) => self.resume(cx, caller),
                Due::Connection(stream) => self.connection_due(cx, stream),
            }
        }
    }

    /// Passes free streams to the calls that wait for them, and sets the layer's timer.
    pub(super) fn settle_calls(&mut self, cx: &mut LayerContext<'_>) {
        while let Some(caller) = self.outbound.starved.pop_first() {
            self.resume(cx, caller);
            if self.outbound.starved.contains(&caller) {
                break;
            }
        }
        let Outbound { agenda, alarm, .. } = &mut self.outbound;
        if let Some(next) = agenda
            .next()
            .filter(|next| alarm.is_none_or(|alarm| *next < alarm))
        {
            *alarm = Some(next);
            set_timer(cx, timer::CALLS, next.since(cx.now()));
        }
    }

    fn resume(&mut self, cx: &mut LayerContext<'_>, caller: Caller) {
        if let Some(call) = self.outbound.calls.remove(&caller) {
            self.advance(cx, caller, call);
        }
    }

    /// Takes a call as far as it can go now. Unless it ends, the call is put back into the table.
    fn advance(&mut self, cx: &mut LayerContext<'_>, caller: Caller, mut call: Call) {
        let now = cx.now();
        self.outbound.starved.remove(&caller);
        if !call.round.is_running && now >= call.round.next_wave {
            call.round = self.begin_round(cx, &call.request.cell);
        }
        let is_hopeful = call
            .round
            .awaited
            .iter()
            .any(|stream| !self.outbound.is_stalled(*stream));
        if call.sent.is_none()
            && call.round.is_running
            && (!is_hopeful || now >= call.round.next_wave)
        {
            if !call.round.untried.is_empty() {
                self.launch_wave(cx, caller, &mut call);
            } else if !is_hopeful {
                if now + RETRY_PAUSE > call.retry_until {
                    let reason = Obstacle::explain(call.obstacle.take(), &call.request.cell);
                    self.outbound.distances.remove(&call.request.cell);
                    return self.end_call(cx, caller, call, Err(CallError::Unreached(reason)));
                }
                for stream in &call.round.awaited {
                    self.outbound.stop_waiting(*stream, caller);
                }
                call.round = Round {
                    next_wave: now + RETRY_PAUSE,
                    ..Round::default()
                };
            }
        }
        let Round {
            is_running,
            untried,
            next_wave,
            ..
        } = &call.round;
        if call.sent.is_none() && (!is_running || !untried.is_empty()) {
            self.outbound.agenda.set(Due::Call(caller), *next_wave);
        }
        self.outbound.calls.insert(caller, call);
    }

    fn begin_round(&self, cx: &mut LayerContext<'_>, target: &str) -> Round {
        let (cell, members, mut untried): (_, _, Vec<_>) = if cx.is_behind_gateways() {
            // Behind NAT, a gateway's advertised address may work only from outside the site.
            let gateways = cx.peers().filter(|entry| is_gateway(&entry.meta));
            (
                self.own.name.clone(),
                cx.live() as u64,
                gateways.map(Entry::reached_at).collect(),
            )
        } else {
            let summary = directory(cx)
                .get(target, cx.now())
                .map(|listing| listing.summary);
            let summary = summary.unwrap_or_default();
            (
                target.to_owned(),
                summary.live,
                summary
                    .contacts
                    .iter()
                    .map(|contact| contact.addr)
                    .collect(),
            )
        };
        cx.shuffle(&mut untried);
        let sticky = self.outbound.sticky.get(target);
        let rank = |addr: &SocketAddr| {
            let shared = self.outbound.shared.get(&Contact {
                cell: cell.clone(),
                addr: *addr,
            });
            let is_linked = shared.is_some_and(|stream| self.outbound.is_linked(*stream));
            (Some(addr) == sticky, is_linked, shared.is_some())
        };
        untried.sort_by_cached_key(rank);
        if cell != target {
            untried.drain(..untried.len().saturating_sub(GATEWAYS_MAX));
        }
        let is_known = untried
            .last()
            .map(rank)
            .is_some_and(|(is_sticky, is_linked, _)| is_sticky || is_linked);
        let width = if is_known || self.outbound.calls() >= HEDGED_CALLS_MAX {
            1
        } else {
            HEDGE
        };
        Round {
            is_running: true,
            cell,
            members,
            untried,
            width,
            ..Round::default()
        }
    }

    /// Tries the next contacts.
    fn launch_wave(&mut self, cx: &mut LayerContext<'_>, caller: Caller, call: &mut Call) {
        let round_trip = self
            .outbound
            .round_trip(&call.round.cell)
            .unwrap_or_default();
        call.round.next_wave = cx.now() + cx.config().probe_timeout.max(round_trip * 3);
        for _ in 0..call.round.width {
            let Some(&addr) = call.round.untried.last() else {
                break;
            };
            let contact = Contact {
                cell: call.round.cell.clone(),
                addr,
            };
            let shared = self.outbound.shared.get(&contact).copied();
            let Some(stream) = shared.or_else(|| self.connect(cx, contact, call.round.members))
            else {
                if call.round.awaited.is_empty() {
                    self.outbound.starved.insert(caller);
                }
                return;
            };
            call.round.untried.pop();
            // An untrusted contact is ruled out when its link shows a sign of life.
            if self.outbound.is_usable(cx.now(), stream, call) && call.trusts(cx, stream, addr) {
                return self.place(cx, caller, call, stream);
            }
            self.await_connection(cx, caller, call, stream);
        }
        call.round.width = HEDGE;
    }

    /// Passes on a part of a response.
    fn part_arrived(&mut self, cx: &mut LayerContext<'_>, caller: Caller, bytes: Bytes) {
        let Some(call) = self.outbound.calls.get_mut(&caller) else {
            return;
        };
        let size = bytes.len();
        call.received += size;
        if call.received > RESPONSE_BYTES_MAX {
            self.cancel(cx, caller);
            return self.report(cx, caller, Err(CallError::too_large()), Duration::ZERO);
        }
        match caller {
            Caller::Member(id) => return self.answer_part(cx, id, bytes),
            Caller::Application(id) if call.delivery.is_in_parts => {
                cx.tell(&wire::encode(&Transfer::Part { id, bytes }));
            }
            Caller::Application(_) => call.collected.extend_from_slice(&bytes),
        }
        self.consumed(caller, size);
    }

    /// Handles a contact's final response to a call. The call has already been removed from its
    /// connection.
    fn answer_arrived(
        &mut self,
        cx: &mut LayerContext<'_>,
        caller: Caller,
        addr: SocketAddr,
        answer: Result<Bytes, CallError>,
    ) {
        let Some(mut call) = self.outbound.calls.remove(&caller) else {
            return;
        };
        let answer = match answer {
            Err(CallError::Unreached(reason)) if call.received == 0 => {
                call.sent = None;
                call.note(Obstacle::Refusal(reason));
                return self.advance(cx, caller, call);
            }
            Err(CallError::Unreached(_)) => Err(CallError::Uncertain),
            Ok(last) if !call.collected.is_empty() => {
                call.collected.extend_from_slice(&last);
                Ok(std::mem::take(&mut call.collected).into())
            }
            answer => answer,
        };
        let cell = &call.request.cell;
        let now = cx.now();
        remember(&mut self.outbound.sticky, cell, addr);
        // An older gateway does not report its distance, so the duration of a ping is used instead.
        if let Some(Placed { at, .. }) = call
            .sent
            .filter(|_| call.request.service == PING && answer.is_ok())
            && self
                .outbound
                .distances
                .get(cell)
                .is_none_or(|distance| distance.measured_at < at)
        {
            self.outbound.measured(now, cell, now.since(at));
        }
        if let (Caller::Member(id), Some(round_trip)) = (caller, self.outbound.round_trip(cell)) {
            self.report_distance(id, cell, round_trip);
        }
        self.end_call(cx, caller, call, answer);
    }

    #[expect(
        clippy::needless_pass_by_value,
        reason = "the call must have been taken out of the table"
    )]
    fn end_call(
        &mut self,
        cx: &mut LayerContext<'_>,
        caller: Caller,
        call: Call,
        answer: Result<Bytes, CallError>,
    ) {
        self.forget(caller, &call);
        let took = call.sent.map_or_default(|placed| cx.now().since(placed.at));
        self.report(cx, caller, answer, took);
    }

    fn report(
        &mut self,
        cx: &mut LayerContext<'_>,
        caller: Caller,
        answer: Result<Bytes, CallError>,
        took: Duration,
    ) {
        cx.counters().cell_calls_unanswered += u64::from(matches!(
            answer,
            Err(CallError::Unreached(_) | CallError::Uncertain)
        ));
        match caller {
            Caller::Application(id) => {
                cx.tell(&wire::encode(&Notification::Ended { id, answer, took }));
            }
            Caller::Member(id) => self.answer(id, answer),
        }
    }
}
