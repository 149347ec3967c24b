//! Calls to other cells.
//!
//! Connections are hedged: several contacts are greeted, and the first to report that it is ready gets the request. The
//! reply is what counts, because a hung process still accepts connections. A request is retried only if it is known not
//! to have been executed.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use thane_wire::wire;

use super::messages::{CallError, Intent, Message, Notification, Request};
use super::roster::Roster;
use super::{BODY_BYTES_MAX, CELLS_MAX, Cells, STREAMS_MAX, directory, set_timer, timer};
use crate::api::output::StreamId;
use crate::layer::LayerContext;
use crate::util::time::Time;

/// Number of contacts greeted concurrently.
const HEDGE: usize = 3;
/// Maximum number of calls that are hedged from the start. Beyond it, each call starts with one contact, so that there
/// are enough streams for all cells.
const HEDGED_CALLS_MAX: usize = 32;
/// Time that a contact has to become ready, in probe timeouts.
const GREETING_TIMEOUTS: u32 = 4;
/// Maximum number of concurrent calls through gateways. A gateway needs two streams for each.
const RELAYED_MAX: usize = STREAMS_MAX / 5;
const CALLS_MAX: usize = 4 * CELLS_MAX;
/// Delay before retrying after all contacts of a cell have failed.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(600);

/// The recipient of a call's response.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Caller {
    Application(u64),
    /// A member of the local cell that uses this node as its gateway.
    Member(StreamId),
}

#[derive(Debug, Default)]
pub(super) struct Outbound {
    calls: BTreeMap<Caller, Call>,
    streams: BTreeMap<StreamId, Caller>,
    /// The contact that last responded for each cell. It is tried first, so that a client reads its own writes.
    sticky: BTreeMap<String, SocketAddr>,
}

#[derive(Debug)]
struct Call {
    request: Request,
    retry_until: Time,
    /// `None` between two rounds over the contacts.
    round: Option<Round>,
    /// When to greet more contacts.
    next_wave: Time,
    /// The reason the last contact gave for rejecting the call.
    refusal: Option<String>,
}

#[derive(Debug)]
struct Round {
    hello: Vec<u8>,
    is_relayed: bool,
    /// The contacts not yet tried, with the next at the end.
    untried: Vec<SocketAddr>,
    /// The size of the next wave.
    width: usize,
    /// The pending attempts. Only one remains after the request is sent.
    attempts: Vec<Attempt>,
    sent: Option<Time>,
}

#[derive(Debug, Clone, Copy)]
struct Attempt {
    stream: StreamId,
    addr: SocketAddr,
    deadline: Time,
}

impl Outbound {
    pub(super) fn owns(&self, stream: StreamId) -> bool {
        self.streams.contains_key(&stream)
    }

    pub(super) fn streams(&self) -> usize {
        self.streams.len()
    }

    pub(super) fn cancel(&mut self, cx: &mut LayerContext<'_>, caller: Caller) {
        if let Some(mut round) = self.calls.remove(&caller).and_then(|call| call.round) {
            self.hang_up(cx, &mut round, |_| true);
            advance_soon(cx);
        }
    }

    fn hang_up(&mut self, cx: &mut LayerContext<'_>, round: &mut Round, which: impl Fn(&Attempt) -> bool) {
        for attempt in round.attempts.extract_if(.., |attempt| which(attempt)) {
            self.streams.remove(&attempt.stream);
            cx.close(attempt.stream);
        }
    }
}

/// Schedules a pass over the calls. Using a timer lets a burst of inputs share one pass.
fn advance_soon(cx: &mut LayerContext<'_>) {
    set_timer(cx, timer::CALLS, Duration::ZERO);
}

impl Call {
    /// Returns the call's next deadline. A wave that is waiting for a free stream has none.
    fn due(&self, now: Time) -> Option<Time> {
        let Some(round) = &self.round else { return Some(self.next_wave) };
        let wave = (!round.untried.is_empty() && self.next_wave > now).then_some(self.next_wave);
        round.attempts.iter().map(|it| it.deadline).chain(wave).min().filter(|_| round.sent.is_none())
    }
}

impl Cells {
    pub(super) fn call(&mut self, cx: &mut LayerContext<'_>, caller: Caller, request: Request) {
        cx.counters().cell_calls += 1;
        self.outbound.cancel(cx, caller);
        let refusal = if request.body.len() > BODY_BYTES_MAX {
            format!("the request has {} bytes, but the limit is {BODY_BYTES_MAX}", request.body.len())
        } else if self.outbound.calls.len() >= CALLS_MAX {
            format!("{CALLS_MAX} calls to other cells are already in progress; try again later")
        } else if directory(cx).get(&request.cell, cx.now()).is_none() {
            "there is no such cell".to_owned()
        } else {
            let retry_until = cx.now() + request.retry_for.min(RETRY_MAX);
            let call = Call { request, retry_until, round: None, next_wave: cx.now(), refusal: None };
            self.outbound.calls.insert(caller, call);
            return advance_soon(cx);
        };
        self.end_call(cx, caller, Err(CallError::Unreached(refusal)), Duration::ZERO);
    }

    pub(super) fn advance_calls(&mut self, cx: &mut LayerContext<'_>) {
        let now = cx.now();
        let mut calls = std::mem::take(&mut self.outbound.calls);
        for round in calls.values_mut().filter_map(|call| call.round.as_mut()).filter(|it| it.sent.is_none())
        {
            self.outbound.hang_up(cx, round, |attempt| attempt.deadline <= now);
        }
        let width = if calls.len() <= HEDGED_CALLS_MAX { HEDGE } else { 1 };
        let mut gateways = None;
        calls.retain(|caller, call| {
            if call.round.is_none() && now >= call.next_wave {
                let gateways =
                    gateways.get_or_insert_with(|| cx.is_behind_gateways().then(|| Roster::of(cx)));
                call.round = Some(self.begin_round(cx, &call.request.cell, gateways.as_ref(), width));
            }
            self.advance_call(cx, *caller, call)
        });
        if !calls.is_empty() {
            // Incoming streams may close at any time and free up capacity.
            let next = calls.values().filter_map(|call| call.due(now)).fold(now + RETRY_PAUSE, Time::min);
            set_timer(cx, timer::CALLS, next.since(now));
        }
        self.outbound.calls = calls;
    }

    fn begin_round(
        &self,
        cx: &mut LayerContext<'_>,
        cell: &str,
        gateways: Option<&Roster>,
        width: usize,
    ) -> Round {
        let (greeted, summary) = match gateways {
            Some(gateways) => (self.own.name.as_str(), gateways.summary()),
            None => (cell, directory(cx).get(cell, cx.now()).map(|it| it.summary).unwrap_or_default()),
        };
        let mut untried: Vec<_> = summary.contacts.iter().map(|contact| contact.addr).collect();
        cx.shuffle(&mut untried);
        let sticky = self.outbound.sticky.get(cell);
        untried.sort_by_key(|addr| Some(addr) == sticky);
        Round {
            hello: self.hello(Intent::Call { cell: greeted.to_owned(), members: summary.live }),
            is_relayed: gateways.is_some(),
            width: if untried.last() == sticky { 1 } else { width },
            untried,
            attempts: Vec::new(),
            sent: None,
        }
    }

    /// Greets the contacts that are due. Returns false if the call has ended.
    fn advance_call(&mut self, cx: &mut LayerContext<'_>, caller: Caller, call: &mut Call) -> bool {
        let Some(round) = call.round.as_mut().filter(|round| round.sent.is_none()) else { return true };
        let (now, timeout) = (cx.now(), cx.config().probe_timeout);
        if round.attempts.is_empty() && round.untried.is_empty() {
            (call.round, call.next_wave) = (None, now + RETRY_PAUSE);
            if call.next_wave > call.retry_until {
                let reason =
                    call.refusal.take().unwrap_or_else(|| "none of its contacts responds".to_owned());
                self.end_call(cx, caller, Err(CallError::Unreached(reason)), Duration::ZERO);
                return false;
            }
        } else if round.attempts.is_empty() || now >= call.next_wave {
            let room =
                if round.is_relayed { RELAYED_MAX } else { STREAMS_MAX }.saturating_sub(self.streams());
            for addr in round.untried.split_off(round.untried.len().saturating_sub(round.width.min(room))) {
                let stream = cx.open_to(addr, &round.hello);
                self.outbound.streams.insert(stream, caller);
                round.attempts.push(Attempt { stream, addr, deadline: now + timeout * GREETING_TIMEOUTS });
                (round.width, call.next_wave) = (HEDGE, now + timeout);
            }
        }
        true
    }

    pub(super) fn contact_replied(
        &mut self,
        cx: &mut LayerContext<'_>,
        stream: StreamId,
        reply: Option<Message>,
    ) {
        let Some(&caller) = self.outbound.streams.get(&stream) else { return };
        let Some(mut call) = self.outbound.calls.remove(&caller) else { return };
        let Some(round) = &mut call.round else { return };
        advance_soon(cx);
        match (round.sent, reply) {
            (None, Some(Message::Ready)) => {
                let slower = round.attempts.iter().filter(|it| it.stream != stream);
                round.untried.extend(slower.map(|it| it.addr));
                self.outbound.hang_up(cx, round, |it| it.stream != stream);
                round.sent = Some(cx.now());
                let request = Request { retry_for: call.retry_until.since(cx.now()), ..call.request.clone() };
                // This cannot fail: the stream has just delivered a message, and the size was already checked.
                _ = cx.answer(stream, &wire::encode(&Message::Request(request)));
            }
            (Some(_), Some(Message::Pending)) => {}
            (None, Some(Message::Refused(reason)))
            | (Some(_), Some(Message::Answer(Err(CallError::Unreached(reason))))) => {
                (round.sent, call.refusal) = (None, Some(reason));
                self.outbound.hang_up(cx, round, |it| it.stream == stream);
            }
            (None, _) => self.outbound.hang_up(cx, round, |it| it.stream == stream),
            (Some(sent), reply) => {
                let answer = if let Some(Message::Answer(answer)) = reply {
                    answer
                } else {
                    Err(CallError::Uncertain)
                };
                let sticky = &mut self.outbound.sticky;
                sticky.extend(round.attempts.first().map(|it| (call.request.cell.clone(), it.addr)));
                if sticky.len() > CELLS_MAX {
                    sticky.pop_first();
                }
                self.outbound.hang_up(cx, round, |_| true);
                return self.end_call(cx, caller, answer, cx.now().since(sent));
            }
        }
        self.outbound.calls.insert(caller, call);
    }

    fn end_call(
        &mut self,
        cx: &mut LayerContext<'_>,
        caller: Caller,
        answer: Result<Bytes, CallError>,
        took: Duration,
    ) {
        cx.counters().cell_calls_unanswered +=
            u64::from(matches!(answer, Err(CallError::Unreached(_) | CallError::Uncertain)));
        match caller {
            Caller::Application(id) => cx.tell(&wire::encode(&Notification::Ended { id, answer, took })),
            Caller::Member(stream) => self.inbound.answer(cx, stream, answer),
        }
    }
}
