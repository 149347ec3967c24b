//! Incoming streams from other cells, and from members that use this node as their gateway.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use thane_wire::wire;

use super::messages::{CallError, Intent, Message, Notification, PING, Pong, Request};
use super::outbound::Caller;
use super::{BODY_BYTES_MAX, Cells, STREAMS_MAX, directory, set_timer, timer};
use crate::api::notice::{Level, Subsystem};
use crate::api::output::StreamId;
use crate::layer::LayerContext;

/// Maximum number of calls served concurrently. It is half of the node's inbound streams, leaving capacity for TCP
/// probes.
const SERVED_MAX: usize = 256;
/// Maximum keep-alive interval. It stays within the default stream timeout, even if this cell uses a longer timeout.
const KEEP_ALIVE_MAX: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub(super) struct Inbound {
    calls: BTreeMap<StreamId, Stage>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    Greeted { may_relay: bool },
    Executing,
    Relayed,
}

impl Inbound {
    pub(super) fn streams(&self) -> usize {
        self.calls.len()
    }

    pub(super) fn answer(
        &mut self,
        cx: &mut LayerContext<'_>,
        stream: StreamId,
        answer: Result<Bytes, CallError>,
    ) {
        let answer = answer.and_then(|body| match body.len() {
            ..=BODY_BYTES_MAX => Ok(body),
            size => Err(CallError::Failed(format!(
                "the response has {size} bytes, but the limit between cells is 1 MiB; request less data"
            ))),
        });
        if self.calls.remove(&stream).is_some() {
            close_with(cx, stream, &Message::Answer(answer));
        }
    }
}

fn close_with(cx: &mut LayerContext<'_>, stream: StreamId, last: &Message) {
    // The other side may have hung up.
    _ = cx.answer(stream, &wire::encode(last));
    cx.close(stream);
}

fn keep_alive_later(cx: &mut LayerContext<'_>) {
    set_timer(cx, timer::KEEP_ALIVE, (cx.config().tcp_timeout / 3).min(KEEP_ALIVE_MAX));
}

impl Cells {
    pub(super) fn serve(&mut self, cx: &mut LayerContext<'_>, stream: StreamId, message: Option<Message>) {
        match (self.inbound.calls.get(&stream).copied(), message) {
            (None, Some(Message::Hello { fleet, cell, intent })) => match self.refusal(cx, &fleet, &intent) {
                None => self.welcome(cx, stream, &cell, &intent),
                Some(reason) => {
                    cx.counters().cell_streams_refused += 1;
                    cx.notice(Level::Info, Subsystem::Serf, "cell_stream_refused", || {
                        format!("refused a stream from cell {cell:.64}: {reason}")
                    });
                    close_with(cx, stream, &Message::Refused(reason));
                }
            },
            (Some(Stage::Greeted { .. }), Some(Message::Request(request)))
                if request.cell == self.own.name =>
            {
                self.execute(cx, stream, request);
            }
            (Some(Stage::Greeted { may_relay: true }), Some(Message::Request(request))) => {
                self.inbound.calls.insert(stream, Stage::Relayed);
                self.call(cx, Caller::Member(stream), request);
            }
            _ => self.abandon(cx, stream),
        }
    }

    fn refusal(&self, cx: &LayerContext<'_>, fleet: &str, intent: &Intent) -> Option<String> {
        let reason = match intent {
            _ if fleet != self.own.fleet => "is in another fleet",
            _ if !cx.is_alive() => "is leaving",
            Intent::Call { cell, .. } if *cell != self.own.name => "is in another cell",
            // A contact that has just restarted would deliver an event only to itself.
            Intent::Call { members, .. } if 2 * cx.listed() as u64 <= *members => {
                "has not found its cell yet"
            }
            Intent::Call { .. } if self.inbound.streams() >= SERVED_MAX || self.streams() >= STREAMS_MAX => {
                "is serving too many calls from other cells"
            }
            _ => return None,
        };
        Some(format!("{} {reason}", cx.own_name()))
    }

    fn welcome(&mut self, cx: &mut LayerContext<'_>, stream: StreamId, from: &str, intent: &Intent) {
        match intent {
            Intent::LookUp => {
                let summary = directory(cx).get(from, cx.now()).map(|it| it.summary.to_string());
                close_with(cx, stream, &Message::Summary(summary.unwrap_or_default()));
            }
            Intent::Compare(theirs) => self.answer_comparison(cx, stream, *theirs),
            Intent::Call { .. } => {
                if self.inbound.calls.is_empty() {
                    keep_alive_later(cx);
                }
                let may_relay = self.own.is_gateway && from == self.own.name;
                self.inbound.calls.insert(stream, Stage::Greeted { may_relay });
                _ = cx.answer(stream, &wire::encode(&Message::Ready));
            }
        }
    }

    fn execute(
        &mut self,
        cx: &mut LayerContext<'_>,
        stream: StreamId,
        Request { service, body, .. }: Request,
    ) {
        cx.counters().cell_calls_served += 1;
        if service == PING {
            let pong = Pong { live: cx.live() as u64, failed: cx.failed() as u64 };
            return self.inbound.answer(cx, stream, Ok(wire::encode(&pong).into()));
        }
        self.inbound.calls.insert(stream, Stage::Executing);
        cx.tell(&wire::encode(&Notification::Called { stream: stream.0, service, body }));
    }

    fn abandon(&mut self, cx: &mut LayerContext<'_>, stream: StreamId) {
        cx.close(stream);
        match self.inbound.calls.remove(&stream) {
            Some(Stage::Executing) => cx.tell(&wire::encode(&Notification::Abandoned { stream: stream.0 })),
            Some(Stage::Relayed) => self.outbound.cancel(cx, Caller::Member(stream)),
            Some(Stage::Greeted { .. }) | None => {}
        }
    }

    pub(super) fn keep_alive(&mut self, cx: &mut LayerContext<'_>) {
        for (stream, stage) in self.inbound.calls.clone() {
            if !cx.is_open(stream) {
                self.abandon(cx, stream);
            } else if !matches!(stage, Stage::Greeted { .. }) {
                _ = cx.answer(stream, &wire::encode(&Message::Pending));
            }
        }
        if !self.inbound.calls.is_empty() {
            keep_alive_later(cx);
        }
    }
}
