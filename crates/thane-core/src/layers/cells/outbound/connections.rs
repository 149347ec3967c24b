//! The connections on which calls travel: opening, sharing and closing them, and what that means
//! for their calls.

use std::collections::BTreeSet;
use std::time::Duration;

use super::session::{Session, Step};
use super::{Call, Caller, Contact, Delivery, Due, HEDGE, Obstacle, Outbound, Placed, Round};
use crate::api::notice::Level;
use crate::api::output::StreamId;
use crate::context::fleet::StreamFault;
use crate::layer::LayerContext;
use crate::layers::cells::link::{
    Frame, Link, Opening, RoundTrip, SILENCE_MAX, Violation, encode_frames, first_sequence,
};
use crate::layers::cells::messages::{CallError, Intent, Message, Request};
use crate::layers::cells::{Cells, STREAMS_MAX};
use crate::membership::cell::is_name;
use crate::trust::grant::Role;
use crate::util::time::Time;

/// Time that a contact has to accept a connection, and again to reply to the greeting. It is three
/// round trips, but at least this many probe timeouts. If the round trip is unknown, it is long
/// enough for a round trip of 3 s.
const GREETING_TIMEOUTS: u32 = 4;
const GREETING_UNKNOWN: Duration = Duration::from_secs(4);
const GREETING_MAX: Duration = Duration::from_secs(30);
/// No connection is opened once this many streams are in use. The remaining streams are left for
/// anti-entropy.
const CONNECTIONS_MAX: usize = STREAMS_MAX - 32;
/// Maximum number of connections to gateways. A gateway needs streams for its other members too.
const RELAYED_MAX: usize = STREAMS_MAX / 5;

#[derive(Debug)]
pub(super) struct Connection {
    contact: Contact,
    /// The calls that will use this connection as soon as it shows a sign of life.
    waiters: BTreeSet<Caller>,
    state: State,
}

#[derive(Debug)]
enum State {
    /// `extension` is the additional time that the contact gets if it has accepted the connection
    /// by the deadline.
    Greeting {
        since: Time,
        offer: u64,
        extension: Option<Duration>,
    },
    Linked(Box<Session>),
}

/// Why a connection ends.
#[derive(Debug)]
enum Ending {
    Failed(Obstacle),
    /// No call that is still open has been executed.
    Orderly,
}

impl Outbound {
    pub(in crate::layers::cells) fn owns(&self, stream: StreamId) -> bool {
        self.connections.contains_key(&stream)
    }

    pub(in crate::layers::cells) fn streams(&self) -> usize {
        self.connections.len()
    }

    pub(in crate::layers::cells) fn links(&self) -> usize {
        self.connections
            .keys()
            .filter(|stream| self.is_linked(**stream))
            .count()
    }

    /// Returns the next message for an outgoing link.
    pub(in crate::layers::cells) fn poll(
        &mut self,
        now: Time,
        stream: StreamId,
    ) -> Option<Vec<u8>> {
        self.session_mut(stream)?
            .link
            .poll(now, &mut Vec::new())
            .map(encode_frames)
    }

    fn session(&self, stream: StreamId) -> Option<&Session> {
        match &self.connections.get(&stream)?.state {
            State::Linked(session) => Some(session),
            State::Greeting { .. } => None,
        }
    }

    fn session_mut(&mut self, stream: StreamId) -> Option<&mut Session> {
        match &mut self.connections.get_mut(&stream)?.state {
            State::Linked(session) => Some(session),
            State::Greeting { .. } => None,
        }
    }

    pub(super) fn is_linked(&self, stream: StreamId) -> bool {
        self.session(stream).is_some()
    }

    pub(super) fn is_stalled(&self, stream: StreamId) -> bool {
        self.session(stream).is_some_and(Session::is_stalled)
    }

    /// Whether a call can be sent without first checking that the link is alive. A request that
    /// vanishes in a dead link ends as uncertain, so a call that would otherwise be retried is
    /// always worth the additional round trip.
    pub(super) fn is_usable(&self, now: Time, stream: StreamId, call: &Call) -> bool {
        self.session(stream).is_some_and(|session| {
            call.may_repeat() || call.request.retry_for.is_zero() && session.is_fresh(now)
        })
    }

    pub(super) fn stop_waiting(&mut self, stream: StreamId, caller: Caller) {
        if let Some(connection) = self.connections.get_mut(&stream) {
            connection.waiters.remove(&caller);
        }
    }

    /// Keeps new calls away from a connection.
    fn unshare(&mut self, stream: StreamId, contact: &Contact) {
        if self.shared.get(contact) == Some(&stream) {
            self.shared.remove(contact);
        }
    }
}

impl Cells {
    // ---- opening ----

    /// Greets a contact. Returns `None` if no stream is free.
    pub(super) fn connect(
        &mut self,
        cx: &mut LayerContext<'_>,
        contact: Contact,
        members: u64,
    ) -> Option<StreamId> {
        let has_room = if contact.cell == self.own.name {
            self.outbound.streams() < RELAYED_MAX || self.close_idle_link(cx)
        } else {
            self.streams() < CONNECTIONS_MAX
                || self.close_idle_link(cx)
                || self.dismiss_idle_client(cx)
        };
        if !has_room {
            return None;
        }
        let offer = first_sequence(cx);
        let hello = self.hello(Intent::Call {
            cell: contact.cell.clone(),
            members,
            link: offer,
        });
        let stream = cx.open_lasting(contact.addr, &hello, SILENCE_MAX);
        let outbound = &mut self.outbound;
        // A handshake takes two more round trips, and so does a preceding attempt without TLS.
        let trips = if cx.own_identity().is_some() { 7 } else { 3 };
        let timeout = outbound
            .round_trip(&contact.cell)
            .map_or(GREETING_UNKNOWN, |round_trip| round_trip * trips);
        let timeout = timeout
            .max(cx.config().probe_timeout * GREETING_TIMEOUTS)
            .min(GREETING_MAX);
        outbound
            .agenda
            .set(Due::Connection(stream), cx.now() + timeout);
        outbound.shared.insert(contact.clone(), stream);
        let state = State::Greeting {
            since: cx.now(),
            offer,
            extension: Some(timeout),
        };
        outbound.connections.insert(
            stream,
            Connection {
                contact,
                waiters: BTreeSet::new(),
                state,
            },
        );
        Some(stream)
    }

    pub(super) fn await_connection(
        &mut self,
        cx: &LayerContext<'_>,
        caller: Caller,
        call: &mut Call,
        stream: StreamId,
    ) {
        let Some(connection) = self.outbound.connections.get_mut(&stream) else {
            return;
        };
        if connection.waiters.insert(caller) {
            call.round.awaited.push(stream);
        }
        if let State::Linked(session) = &mut connection.state {
            session.ping(cx.now());
            self.review_link(cx, stream);
        }
    }

    /// Handles a message on an outgoing connection, or its end.
    pub(in crate::layers::cells) fn contact_replied(
        &mut self,
        cx: &mut LayerContext<'_>,
        stream: StreamId,
        reply: Option<Message>,
    ) {
        let Some(Connection { contact, state, .. }) = self.outbound.connections.get_mut(&stream)
        else {
            return;
        };
        let contact = contact.clone();
        let now = cx.now();
        let obstacle = match (&mut *state, reply) {
            (&mut State::Greeting { since, offer, .. }, Some(Message::Linked { first })) => {
                // Connecting takes one round trip, and the greeting another.
                let round_trip = now.since(since) / 2;
                let link = Link::new(cx.now(), first, offer);
                let timeout_min = cx.config().probe_timeout;
                *state = State::Linked(
                    Session::new(now, link, RoundTrip::guess(round_trip), timeout_min).into(),
                );
                cx.counters().cell_links_opened += 1;
                self.outbound.measured(now, &contact.cell, round_trip);
                return self.link_is_alive(cx, stream, contact);
            }
            (State::Greeting { .. }, Some(Message::Refused(reason))) => Obstacle::Refusal(reason),
            (State::Linked(_), Some(Message::Frames { sequence, frames })) => {
                let Err(violation) = self.contact_sent(cx, stream, &contact, sequence, frames)
                else {
                    return self.link_is_alive(cx, stream, contact);
                };
                violation.report(cx);
                Obstacle::Fault(StreamFault::Broken, contact.addr)
            }
            _ => Obstacle::Fault(cx.fault_of(stream), contact.addr),
        };
        self.disconnect(cx, stream, &Ending::Failed(obstacle));
    }

    /// Sends the calls that waited for a sign of life on this link.
    fn link_is_alive(&mut self, cx: &mut LayerContext<'_>, stream: StreamId, contact: Contact) {
        if !self.outbound.is_linked(stream) {
            return;
        }
        let outbound = &mut self.outbound;
        if outbound
            .shared
            .get(&contact)
            .is_none_or(|shared| !outbound.is_linked(*shared))
        {
            outbound.shared.insert(contact, stream);
        }
        for caller in self.take_waiters(stream) {
            self.place_waiter(cx, caller, stream);
        }
        self.review_link(cx, stream);
    }

    fn take_waiters(&mut self, stream: StreamId) -> BTreeSet<Caller> {
        let connection = self.outbound.connections.get_mut(&stream);
        let waiters =
            connection.map_or_default(|connection| std::mem::take(&mut connection.waiters));
        for caller in &waiters {
            if let Some(call) = self.outbound.calls.get_mut(caller) {
                call.round.awaited.retain(|awaited| *awaited != stream);
            }
        }
        waiters
    }

    fn update_call(
        &mut self,
        cx: &mut LayerContext<'_>,
        caller: Caller,
        change: impl FnOnce(&mut Call, Time),
    ) {
        if let Some(mut call) = self.outbound.calls.remove(&caller) {
            change(&mut call, cx.now());
            self.advance(cx, caller, call);
        }
    }

    // ---- calls ----

    fn place_waiter(&mut self, cx: &mut LayerContext<'_>, caller: Caller, stream: StreamId) {
        let Some(addr) = self
            .outbound
            .connections
            .get(&stream)
            .map(|it| it.contact.addr)
        else {
            return;
        };
        let Some(mut call) = self.outbound.calls.remove(&caller) else {
            return;
        };
        if call.trusts(cx, stream, addr) {
            self.place(cx, caller, &mut call, stream);
            self.outbound.calls.insert(caller, call);
        } else {
            self.advance(cx, caller, call);
        }
    }

    /// Sends a call's request, and gives up the other connections that the call was waiting for.
    pub(super) fn place(
        &mut self,
        cx: &mut LayerContext<'_>,
        caller: Caller,
        call: &mut Call,
        stream: StreamId,
    ) {
        let Some(Connection {
            contact,
            state: State::Linked(session),
            ..
        }) = self.outbound.connections.get_mut(&stream)
        else {
            return;
        };
        let now = cx.now();
        let addr = contact.addr;
        let request = Request {
            retry_for: call.retry_until.since(now),
            ..call.request.clone()
        };
        let Delivery {
            is_repeatable,
            role,
            needs_locks_role,
            ..
        } = call.delivery;
        let needs_locks_role = needs_locks_role && cx.own_identity().is_some();
        // The flag can only follow a role. The highest role has no effect, because the receiver
        // uses the lower one.
        let role = role.or(needs_locks_role.then_some(Role::Voter));
        let number = session.open(
            caller,
            Opening {
                request,
                members: call.round.members,
                is_repeatable,
                credit: 0,
                role,
                needs_locks_role,
            },
        );
        call.sent = Some(Placed {
            stream,
            number,
            at: now,
        });
        self.outbound.agenda.remove(Due::Call(caller));
        self.outbound.starved.remove(&caller);
        self.review_link(cx, stream);
        for slower in std::mem::take(&mut call.round.awaited) {
            let Some(other) = self.outbound.connections.get_mut(&slower) else {
                continue;
            };
            other.waiters.remove(&caller);
            if other.contact.addr != addr && !call.round.untried.contains(&other.contact.addr) {
                call.round.untried.push(other.contact.addr);
            }
            if other.waiters.is_empty() && matches!(other.state, State::Greeting { .. }) {
                self.disconnect(cx, slower, &Ending::Orderly);
            }
        }
    }

    /// Takes a call off its connection, and tells the contact.
    pub(super) fn withdraw(&mut self, cx: &mut LayerContext<'_>, call: &mut Call) {
        let Some(Placed { stream, number, .. }) = call.sent.take() else {
            return;
        };
        if let Some(session) = self.outbound.session_mut(stream) {
            session.release(cx.now(), number);
            session.link.send(Frame::Cancel { call: number });
            self.review_link(cx, stream);
        } else {
            self.disconnect(cx, stream, &Ending::Orderly);
        }
    }

    /// Renews a call's credit, now that this many bytes of its response have been passed on.
    pub(in crate::layers::cells) fn consumed(&mut self, caller: Caller, bytes: usize) {
        if let Some(Placed { stream, number, .. }) =
            self.outbound.calls.get(&caller).and_then(|call| call.sent)
            && let Some(session) = self.outbound.session_mut(stream)
        {
            session.consume(number, bytes);
            self.unsent.insert(stream);
        }
    }

    fn contact_sent(
        &mut self,
        cx: &mut LayerContext<'_>,
        stream: StreamId,
        contact: &Contact,
        sequence: u64,
        frames: Vec<Frame>,
    ) -> Result<(), Violation> {
        let now = cx.now();
        let Some(session) = self.outbound.session_mut(stream) else {
            return Ok(());
        };
        let frames = session.link.receive(now, sequence, frames)?;
        session.end_stall();
        for frame in frames {
            let Some(session) = self.outbound.session_mut(stream) else {
                break;
            };
            match frame {
                Frame::Data { call, bytes } => {
                    if let Some(caller) = session.receive(call, bytes.len())? {
                        self.part_arrived(cx, caller, bytes);
                    }
                }
                Frame::End { call, outcome } => {
                    if let Some(caller) =
                        session.receive(call, outcome.as_ref().map_or(0, bytes::Bytes::len))?
                    {
                        session.release(now, call);
                        self.answer_arrived(cx, caller, contact.addr, outcome);
                    }
                }
                Frame::Pong => {
                    session.pong(now);
                    let round_trip = session.round_trip.smoothed();
                    self.outbound.measured(now, &contact.cell, round_trip);
                }
                Frame::Distance { cell, round_trip } if is_name(&cell) => {
                    let round_trip = round_trip.min(GREETING_MAX) + session.round_trip.smoothed();
                    self.outbound.measured(now, &cell, round_trip);
                }
                Frame::Shutdown => self.disconnect(cx, stream, &Ending::Orderly),
                _ => return Err(Violation("the contact sent an invalid frame")),
            }
        }
        Ok(())
    }

    // ---- deadlines ----

    /// Sends a ping if one is due, and schedules the link's next step.
    fn review_link(&mut self, cx: &LayerContext<'_>, stream: StreamId) {
        let Some(session) = self.outbound.session_mut(stream) else {
            return;
        };
        if matches!(session.next_step(), (at, Step::Ping) if at <= cx.now()) {
            session.ping(cx.now());
        }
        let (at, _) = session.next_step();
        self.outbound.agenda.set(Due::Connection(stream), at);
        self.unsent.insert(stream);
    }

    pub(super) fn connection_due(&mut self, cx: &mut LayerContext<'_>, stream: StreamId) {
        let Some(Connection { contact, state, .. }) = self.outbound.connections.get_mut(&stream)
        else {
            return;
        };
        let contact = contact.clone();
        let now = cx.now();
        let silence = Ending::Failed(Obstacle::Fault(StreamFault::Silent, contact.addr));
        match state {
            State::Greeting { extension, .. } => {
                if let Some(extension) = extension.take().filter(|_| cx.is_connected(stream)) {
                    return self
                        .outbound
                        .agenda
                        .set(Due::Connection(stream), now + extension);
                }
                // The path may have become slower, so the next attempt must not rely on the old
                // measurement.
                self.outbound.distances.remove(&contact.cell);
                self.disconnect(cx, stream, &silence);
            }
            State::Linked(session) => match session.next_step() {
                (at, step) if at > now || step == Step::Ping => self.review_link(cx, stream),
                (_, Step::Stall) => self.link_stalled(cx, stream, &contact),
                (_, Step::Die) => self.disconnect(cx, stream, &silence),
                _ => self.disconnect(cx, stream, &Ending::Orderly),
            },
        }
    }

    /// Tries other connections for the calls that can still be rerouted. That includes a new
    /// connection to the same contact, because a firewall may have dropped this one. The stalled
    /// link stays a candidate, since it may only have lost a packet.
    fn link_stalled(&mut self, cx: &mut LayerContext<'_>, stream: StreamId, contact: &Contact) {
        let Some(session) = self.outbound.session_mut(stream) else {
            return;
        };
        session.stall(cx.now());
        let unconfirmed: Vec<_> = session.unconfirmed().collect();
        self.outbound.unshare(stream, contact);
        self.review_link(cx, stream);
        for caller in unconfirmed {
            let Some(mut call) = self.outbound.calls.remove(&caller) else {
                continue;
            };
            if call.may_repeat() {
                cx.counters().cell_calls_repeated += 1;
                call.repeats += 1;
                self.withdraw(cx, &mut call);
                self.await_connection(cx, caller, &mut call, stream);
            }
            self.outbound.calls.insert(caller, call);
        }
        let waiters = self
            .outbound
            .connections
            .get(&stream)
            .map(|connection| connection.waiters.clone());
        for caller in waiters.unwrap_or_default() {
            self.update_call(cx, caller, |call, now| {
                call.note(Obstacle::Fault(StreamFault::Silent, contact.addr));
                call.round.redial(now, contact.addr);
                call.round.width = HEDGE;
            });
        }
    }

    // ---- closing ----

    /// Closes the outgoing link that has been idle longest. Returns false if there is none.
    pub(in crate::layers::cells) fn close_idle_link(&mut self, cx: &mut LayerContext<'_>) -> bool {
        let idle = self
            .outbound
            .connections
            .iter()
            .filter_map(|(stream, connection)| match &connection.state {
                State::Linked(session) if connection.waiters.is_empty() => {
                    Some((session.idle_since()?, *stream))
                }
                _ => None,
            });
        let Some((_, stream)) = idle.min() else {
            return false;
        };
        self.disconnect(cx, stream, &Ending::Orderly);
        true
    }

    fn disconnect(&mut self, cx: &mut LayerContext<'_>, stream: StreamId, ending: &Ending) {
        let waiters = self.take_waiters(stream);
        let Some(Connection { contact, state, .. }) = self.outbound.connections.remove(&stream)
        else {
            return;
        };
        cx.close(stream);
        self.outbound.agenda.remove(Due::Connection(stream));
        self.outbound.unshare(stream, &contact);
        // The waiters of a stalled link have already redialed.
        let is_worth_redial = matches!(&state, State::Linked(session) if !session.is_stalled());
        let mut unsent = Vec::new();
        let mut sent = Vec::new();
        match state {
            State::Greeting { .. } => {}
            State::Linked(session) => {
                for (number, caller) in session.calls() {
                    let is_unsent =
                        session.link.is_sending(number) || matches!(ending, Ending::Orderly);
                    if is_unsent { &mut unsent } else { &mut sent }.push(caller);
                }
                if matches!(ending, Ending::Failed(_)) {
                    report_broken(cx, &contact, unsent.len() + sent.len());
                }
            }
        }
        let note = |call: &mut Call| {
            if let Ending::Failed(obstacle) = ending {
                call.note(obstacle.clone());
            }
        };
        for caller in waiters {
            self.update_call(cx, caller, |call, now| {
                note(call);
                if is_worth_redial {
                    call.round.redial(now, contact.addr);
                }
            });
        }
        let lost = unsent.into_iter().map(|caller| (caller, false));
        for (caller, may_have_run) in lost.chain(sent.into_iter().map(|caller| (caller, true))) {
            let Some(mut call) = self.outbound.calls.remove(&caller) else {
                continue;
            };
            note(&mut call);
            if !may_have_run && call.received == 0 {
                call.round.redial(cx.now(), contact.addr);
            } else if call.may_repeat() {
                cx.counters().cell_calls_repeated += 1;
                // A blocking query may have outlived the contacts that its round began with.
                call.repeats += 1;
                call.round = Round::default();
            } else {
                self.end_call(cx, caller, call, Err(CallError::Uncertain));
                continue;
            }
            call.sent = None;
            self.advance(cx, caller, call);
        }
    }
}

fn report_broken(cx: &mut LayerContext<'_>, Contact { cell, addr }: &Contact, calls: usize) {
    cx.counters().cell_links_broken += 1;
    let level = if calls == 0 {
        Level::Debug
    } else {
        Level::Info
    };
    cx.notice(level, "cell_link_broken", || {
        format!("lost the link to {addr} in cell {cell} with {calls} calls in progress")
    });
}
