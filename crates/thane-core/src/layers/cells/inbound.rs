//! Incoming streams from other cells, and from members that use this node as their gateway.
//!
//! Each stream carries a [`Link`].

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use thane_wire::wire;

use super::link::{
    Frame, Link, Opening, SILENCE_MAX, Sent, Violation, encode_frames, first_sequence,
};
use super::messages::{CallError, Intent, Message, Notification, PING, Pong, Request, Transfer};
use super::outbound::{Caller, Delivery};
use super::quota::{CALLS_MAX, Quota};
use super::{BODY_BYTES_MAX, Cells, RESPONSE_BYTES_MAX, STREAMS_MAX, directory};
use crate::api::notice::Level;
use crate::api::output::StreamId;
use crate::layer::LayerContext;
use crate::membership::capabilities::OUTDATED_REMEDY;
use crate::trust::grant::Role;
use crate::util::time::Time;

/// Maximum number of streams on which calls are served. The rest of the node's inbound streams are
/// left for the local cell.
const CLIENTS_MAX: usize = 384;
/// Time that a new link has to deliver its first request before it counts as idle.
const FIRST_CALL_MAX: Duration = Duration::from_secs(5);
/// Maximum total size of the partially received requests.
const UPLOADS_BYTES_MAX: usize = 64 << 20;
/// Maximum size of an encoded [`Opening`].
const OPENING_BYTES_MAX: usize = BODY_BYTES_MAX + 1024;
/// Maximum number of characters of an error that are sent to the caller.
const ERROR_CHARS_MAX: usize = 16_384;
const BUSY: &str = "is serving too many calls from other cells";

#[derive(Debug, Default)]
pub(super) struct Inbound {
    clients: BTreeMap<StreamId, Client>,
    /// The calls whose response has not been sent in full, by the ID that the application sees.
    calls: BTreeMap<u64, Served>,
    last_id: u64,
    quota: Quota,
    uploads_bytes: usize,
}

/// The calling end of a stream.
#[derive(Debug)]
struct Client {
    may_relay: bool,
    link: Link,
    /// The ID of each call, by its number on this stream.
    calls: BTreeMap<u64, u64>,
    /// The partially received requests. `None` marks a request for which there was no room.
    uploads: BTreeMap<u64, Option<Vec<u8>>>,
    /// The time from which a link without calls may be closed to make room.
    idle_from: Time,
}

#[derive(Debug)]
struct Served {
    stream: StreamId,
    number: u64,
    service: u8,
    stage: Stage,
    /// The size of the response so far.
    size: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    Executing,
    Relayed,
    /// The whole response is queued on the link.
    Answered,
}

impl Inbound {
    pub(super) fn streams(&self) -> usize {
        self.clients.len()
    }

    pub(super) fn calls(&self) -> usize {
        self.calls.len()
    }

    fn link(&mut self, stream: StreamId) -> Option<&mut Link> {
        Some(&mut self.clients.get_mut(&stream)?.link)
    }

    /// A call that awaits its answer, and the link that it arrived on.
    fn unanswered(&mut self, id: u64) -> Option<(&mut Served, &mut Link)> {
        let served = self
            .calls
            .get_mut(&id)
            .filter(|served| served.stage != Stage::Answered)?;
        let link = &mut self.clients.get_mut(&served.stream)?.link;
        Some((served, link))
    }

    fn remove_call(&mut self, id: u64) -> Option<Served> {
        let served = self.calls.remove(&id)?;
        self.quota.release(served.service);
        if let Some(client) = self.clients.get_mut(&served.stream) {
            client.calls.remove(&served.number);
            client.link.discard(served.number);
        }
        Some(served)
    }

    fn upload(&mut self, stream: StreamId, number: u64, chunk: &[u8]) -> Result<(), Violation> {
        let Some(client) = self.clients.get_mut(&stream) else {
            return Ok(());
        };
        if client.uploads.len() > CALLS_MAX {
            return Err(Violation("too many requests are incomplete"));
        }
        let upload = client.uploads.entry(number).or_insert(Some(Vec::new()));
        let Some(bytes) = upload else { return Ok(()) };
        if bytes.len() + chunk.len() > OPENING_BYTES_MAX {
            return Err(Violation("a request is too large"));
        }
        if self.uploads_bytes + chunk.len() > UPLOADS_BYTES_MAX {
            self.uploads_bytes -= bytes.len();
            *upload = None;
        } else {
            self.uploads_bytes += chunk.len();
            bytes.extend_from_slice(chunk);
        }
        Ok(())
    }

    /// Removes the earlier chunks of a request. Returns `None` if they were dropped.
    fn take_upload(&mut self, stream: StreamId, number: u64) -> Option<Vec<u8>> {
        let bytes = self
            .clients
            .get_mut(&stream)?
            .uploads
            .remove(&number)
            .unwrap_or(Some(Vec::new()))?;
        self.uploads_bytes -= bytes.len();
        Some(bytes)
    }
}

fn close_with(cx: &mut LayerContext<'_>, stream: StreamId, last: &Message) {
    // The other side may have hung up.
    _ = cx.answer(stream, &wire::encode(last));
    cx.close(stream);
}

fn report_refusal(cx: &mut LayerContext<'_>, what: &str, reason: &str) {
    cx.counters().cell_streams_refused += 1;
    cx.notice(Level::Info, "cell_stream_refused", || {
        format!("refused {what}: {reason}")
    });
}

fn shortened(error: CallError) -> CallError {
    let shorten = |text: String| text.chars().take(ERROR_CHARS_MAX).collect();
    match error {
        CallError::Unreached(text) => CallError::Unreached(shorten(text)),
        CallError::Failed(text) => CallError::Failed(shorten(text)),
        CallError::Uncertain => error,
    }
}

impl Cells {
    // ---- streams ----

    pub(super) fn serve(
        &mut self,
        cx: &mut LayerContext<'_>,
        stream: StreamId,
        message: Option<Message>,
    ) {
        match (self.inbound.clients.get(&stream), message) {
            (
                None,
                Some(Message::Hello {
                    fleet,
                    cell,
                    intent,
                }),
            ) => {
                let is_outdated = matches!(intent, Intent::Call { link: 0, .. });
                let refusal = is_outdated.then(|| {
                    format!(
                        "{} does not work with Thane 0.1.0; {OUTDATED_REMEDY}",
                        cx.own_name()
                    )
                });
                let refusal = refusal
                    .or_else(|| self.refusal(cx, &fleet, &intent))
                    .or_else(|| {
                        let is_full =
                            matches!(intent, Intent::Call { .. }) && !self.admit_client(cx);
                        is_full.then(|| format!("{} {BUSY}", cx.own_name()))
                    });
                let Some(reason) = refusal else {
                    return self.welcome(cx, stream, &cell, &intent);
                };
                report_refusal(cx, &format!("a stream from cell {cell:.64}"), &reason);
                close_with(cx, stream, &Message::Refused(reason));
            }
            (Some(_), Some(Message::Frames { sequence, frames })) => {
                if let Err(violation) = self.client_sent(cx, stream, sequence, frames) {
                    violation.report(cx);
                    self.drop_client(cx, stream);
                }
            }
            _ => self.drop_client(cx, stream),
        }
    }

    /// Returns the reason for not serving this intent. On a link, it is checked again for every
    /// call.
    fn refusal(&self, cx: &LayerContext<'_>, fleet: &str, intent: &Intent) -> Option<String> {
        let reason = match intent {
            _ if fleet != self.own.fleet => "is in another fleet",
            _ if !cx.is_alive() => "is leaving",
            Intent::Call { cell, .. } if *cell != self.own.name => {
                "is in another cell; check that each contact of the called cell has its own \
                 address in -advertise"
            }
            // A contact that has just restarted would deliver an event only to itself.
            Intent::Call { members, .. } if 2 * cx.listed() as u64 <= *members => {
                "has not found its cell yet"
            }
            Intent::Call { .. } if !self.readiness.is_cell_whole() => "has not found its cell yet",
            _ => return None,
        };
        Some(format!("{} {reason}", cx.own_name()))
    }

    /// Returns whether there is room for another client, closing an idle link if necessary.
    fn admit_client(&mut self, cx: &mut LayerContext<'_>) -> bool {
        if self.inbound.streams() >= CLIENTS_MAX {
            return self.dismiss_idle_client(cx);
        }
        self.streams() < STREAMS_MAX || self.close_idle_link(cx) || self.dismiss_idle_client(cx)
    }

    /// Closes the incoming link that has been idle longest. Returns false if there is none.
    pub(super) fn dismiss_idle_client(&mut self, cx: &mut LayerContext<'_>) -> bool {
        let idle = self.inbound.clients.iter_mut().filter(|(_, client)| {
            client.calls.is_empty() && client.uploads.is_empty() && client.idle_from <= cx.now()
        });
        let links = idle.map(|(stream, client)| (client.idle_from, *stream, &mut client.link));
        let Some((_, stream, link)) = links.min_by_key(|(idle_from, ..)| *idle_from) else {
            return false;
        };
        link.send(Frame::Shutdown);
        while let Some(message) = link.poll(cx.now(), &mut Vec::new()).map(encode_frames) {
            _ = cx.answer(stream, &message);
        }
        self.drop_client(cx, stream);
        true
    }

    fn welcome(
        &mut self,
        cx: &mut LayerContext<'_>,
        stream: StreamId,
        from: &str,
        intent: &Intent,
    ) {
        match intent {
            Intent::LookUp => {
                let summary = directory(cx)
                    .get(from, cx.now())
                    .map(|it| it.summary.to_string());
                close_with(cx, stream, &Message::Summary(summary.unwrap_or_default()));
            }
            Intent::Compare(theirs, opener) => {
                self.answer_comparison(cx, (stream, from), *theirs, *opener);
            }
            Intent::Call { link, .. } => self.add_client(cx, stream, from, *link),
        }
    }

    fn add_client(&mut self, cx: &mut LayerContext<'_>, stream: StreamId, from: &str, offer: u64) {
        cx.set_idle_timeout(stream, SILENCE_MAX);
        let first = first_sequence(cx);
        let client = Client {
            may_relay: self.own.is_gateway && from == self.own.name,
            link: Link::new(cx.now(), offer, first),
            calls: BTreeMap::new(),
            uploads: BTreeMap::new(),
            idle_from: cx.now() + FIRST_CALL_MAX,
        };
        self.inbound.clients.insert(stream, client);
        _ = cx.answer(stream, &wire::encode(&Message::Linked { first }));
    }

    fn client_sent(
        &mut self,
        cx: &mut LayerContext<'_>,
        stream: StreamId,
        sequence: u64,
        frames: Vec<Frame>,
    ) -> Result<(), Violation> {
        let Some(link) = self.inbound.link(stream) else {
            return Ok(());
        };
        self.unsent.insert(stream);
        for frame in link.receive(cx.now(), sequence, frames)? {
            // Relaying an earlier frame's call may have closed this link to make room.
            let Some(client) = self.inbound.clients.get_mut(&stream) else {
                break;
            };
            match frame {
                Frame::Data { call, .. } | Frame::End { call, .. }
                    if client.calls.contains_key(&call) =>
                {
                    return Err(Violation("a call number is used twice"));
                }
                Frame::Data { call, bytes } => self.inbound.upload(stream, call, &bytes)?,
                Frame::End {
                    call,
                    outcome: Ok(last),
                } => {
                    client.idle_from = cx.now();
                    self.request_arrived(cx, stream, call, &last)?;
                }
                Frame::Cancel { call } => match client.calls.get(&call) {
                    Some(&id) => self.abandon(cx, id),
                    None => drop(self.inbound.take_upload(stream, call)),
                },
                _ => {
                    return Err(Violation(
                        "the caller sent a frame that only a contact may send",
                    ));
                }
            }
        }
        Ok(())
    }

    fn drop_client(&mut self, cx: &mut LayerContext<'_>, stream: StreamId) {
        cx.close(stream);
        let Some(client) = self.inbound.clients.remove(&stream) else {
            return;
        };
        self.inbound.uploads_bytes -= client
            .uploads
            .values()
            .flatten()
            .map(Vec::len)
            .sum::<usize>();
        for id in client.calls.into_values() {
            self.abandon(cx, id);
        }
    }

    // ---- requests ----

    fn request_arrived(
        &mut self,
        cx: &mut LayerContext<'_>,
        stream: StreamId,
        number: u64,
        last: &[u8],
    ) -> Result<(), Violation> {
        let Some(mut bytes) = self.inbound.take_upload(stream, number) else {
            self.refuse_call(cx, stream, number, format!("{} {BUSY}", cx.own_name()));
            return Ok(());
        };
        bytes.extend_from_slice(last);
        let opening: Opening = wire::decode(&bytes.into())
            .map_err(|_malformed| Violation("a request cannot be decoded"))?;
        let intent = Intent::Call {
            cell: self.own.name.clone(),
            members: opening.members,
            link: 0,
        };
        match self.refusal(cx, &self.own.fleet, &intent) {
            Some(reason) => self.refuse_call(cx, stream, number, reason),
            None => self.accept_call(cx, stream, number, opening),
        }
        Ok(())
    }

    fn refuse_call(
        &mut self,
        cx: &mut LayerContext<'_>,
        stream: StreamId,
        number: u64,
        reason: String,
    ) {
        report_refusal(cx, "a call from another cell", &reason);
        let outcome = Err(CallError::Unreached(reason));
        if let Some(link) = self.inbound.link(stream) {
            link.send(Frame::End {
                call: number,
                outcome,
            });
        }
    }

    fn accept_call(
        &mut self,
        cx: &mut LayerContext<'_>,
        stream: StreamId,
        number: u64,
        opening: Opening,
    ) {
        let Opening {
            request,
            is_repeatable,
            credit,
            role: forwarded,
            needs_locks_role,
            ..
        } = opening;
        let role = cx
            .role_on(stream)
            .map(|role| role.min(forwarded.unwrap_or(role)));
        let Inbound {
            clients,
            calls,
            last_id,
            quota,
            ..
        } = &mut self.inbound;
        let Some(client) = clients.get_mut(&stream) else {
            return;
        };
        let stage = if request.cell == self.own.name {
            Stage::Executing
        } else {
            Stage::Relayed
        };
        if stage == Stage::Relayed && !client.may_relay {
            return self.refuse_call(
                cx,
                stream,
                number,
                format!("{} is not a gateway", cx.own_name()),
            );
        }
        if !quota.acquire(request.service) {
            return self.refuse_call(cx, stream, number, format!("{} {BUSY}", cx.own_name()));
        }
        *last_id += 1;
        let id = *last_id;
        let service = request.service;
        client.calls.insert(number, id);
        client.link.begin(number, credit);
        calls.insert(
            id,
            Served {
                stream,
                number,
                service,
                stage,
                size: 0,
            },
        );
        if stage == Stage::Relayed {
            let delivery = Delivery {
                role,
                needs_locks_role,
                ..Delivery::in_parts(is_repeatable)
            };
            self.call(cx, Caller::Member(id), request, delivery);
        } else {
            self.execute(cx, id, request, role);
        }
    }

    fn execute(
        &mut self,
        cx: &mut LayerContext<'_>,
        id: u64,
        Request { service, body, .. }: Request,
        role: Option<Role>,
    ) {
        cx.counters().cell_calls_served += 1;
        if service == PING {
            let pong = Pong {
                live: cx.live() as u64,
                failed: cx.failed() as u64,
            };
            return self.answer(id, Ok(wire::encode(&pong).into()));
        }
        cx.tell_with_role(
            &Notification::Called {
                stream: id,
                service,
                body,
            },
            role,
        );
    }

    fn abandon(&mut self, cx: &mut LayerContext<'_>, id: u64) {
        if let Some(served) = self.inbound.remove_call(id) {
            self.stop_work(cx, id, served.stage);
        }
    }

    fn stop_work(&mut self, cx: &mut LayerContext<'_>, id: u64, stage: Stage) {
        match stage {
            Stage::Executing => cx.tell(&wire::encode(&Notification::Abandoned { stream: id })),
            Stage::Relayed => self.cancel(cx, Caller::Member(id)),
            Stage::Answered => {}
        }
    }

    // ---- responses ----

    /// Queues a part of a response.
    pub(super) fn answer_part(&mut self, cx: &mut LayerContext<'_>, id: u64, part: Bytes) {
        let Some((served, link)) = self.inbound.unanswered(id) else {
            return;
        };
        let stage = served.stage;
        let bytes = part.len();
        served.size += bytes;
        match check_size(served.size) {
            Err(too_large) => {
                self.answer(id, Err(too_large));
                self.stop_work(cx, id, stage);
            }
            Ok(()) if bytes > 0 => {
                link.write(served.number, part);
                self.unsent.insert(served.stream);
            }
            Ok(()) => {
                self.part_sent(
                    cx,
                    id,
                    Sent::Chunk {
                        call: 0,
                        bytes,
                        is_drained: true,
                    },
                );
            }
        }
    }

    /// Ends a call with the last part of its response, or with an error.
    pub(super) fn answer(&mut self, id: u64, answer: Result<Bytes, CallError>) {
        let Some((served, link)) = self.inbound.unanswered(id) else {
            return;
        };
        served.stage = Stage::Answered;
        let stream = served.stream;
        let answer = answer
            .map_err(shortened)
            .and_then(|last| check_size(served.size + last.len()).map(|()| last));
        link.finish(served.number, answer);
        self.unsent.insert(stream);
    }

    /// Reports this gateway's round-trip time to the member on whose behalf it called a cell.
    pub(super) fn report_distance(&mut self, id: u64, cell: &str, round_trip: Duration) {
        let stream = self.inbound.calls.get(&id).map(|served| served.stream);
        if let Some(link) = stream.and_then(|stream| self.inbound.link(stream)) {
            link.send(Frame::Distance {
                cell: cell.to_owned(),
                round_trip,
            });
        }
    }

    /// Returns the next message for an incoming link.
    pub(super) fn poll_inbound(
        &mut self,
        cx: &mut LayerContext<'_>,
        stream: StreamId,
    ) -> Option<Vec<u8>> {
        let mut progress = Vec::new();
        let message = self
            .inbound
            .link(stream)?
            .poll(cx.now(), &mut progress)
            .map(encode_frames)?;
        for sent in progress {
            let (Sent::Chunk { call, .. } | Sent::End { call }) = sent;
            if let Some(&id) = self
                .inbound
                .clients
                .get(&stream)
                .and_then(|client| client.calls.get(&call))
            {
                self.part_sent(cx, id, sent);
            }
        }
        Some(message)
    }

    /// Asks the source of a response for more, now that a part of the response has been sent.
    fn part_sent(&mut self, cx: &mut LayerContext<'_>, id: u64, sent: Sent) {
        match (sent, self.inbound.calls.get(&id).map(|served| served.stage)) {
            (Sent::End { .. }, _) => drop(self.inbound.remove_call(id)),
            (Sent::Chunk { bytes, .. }, Some(Stage::Relayed)) => {
                self.consumed(Caller::Member(id), bytes);
            }
            (
                Sent::Chunk {
                    is_drained: true, ..
                },
                Some(Stage::Executing),
            ) => {
                cx.tell(&wire::encode(&Transfer::Drained { stream: id }));
            }
            _ => {}
        }
    }
}

fn check_size(size: usize) -> Result<(), CallError> {
    if size <= RESPONSE_BYTES_MAX {
        Ok(())
    } else {
        Err(CallError::too_large())
    }
}
