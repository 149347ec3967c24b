//! Remote procedure calls between members: a request to a service in another member's application,
//! and its response.
//!
//! Calls are a built-in layer ([`Calls`]), and bodies are opaque bytes. Calls share streams that
//! stay open while in use, so they need no separate port and are encrypted like all other traffic.
//!
//! The application sends [commands](Command), and receives requests and responses as
//! [`Notification`].

mod callers;
mod inbound;
mod patience;
mod reconnect;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::Bytes;
use thane_wire::wire::{self, Byte, Last, wire};
use thane_wire::{CollectExt, DecodeError};

use self::inbound::Inbound;
pub use self::patience::Patience;
use self::reconnect::Attempts;
use crate::api::notice::Level;
use crate::api::output::StreamId;
use crate::layer::{Layer, LayerContext, Refused, Talk};
use crate::layers::command::{self, execute_encoded};
use crate::membership::capabilities::OUTDATED_REMEDY;
use crate::trust::grant::Role;
use crate::util::time::Time;
use crate::{Error, config};

/// The layer's number.
pub const NUMBER: u8 = thane_wire::stream::CALLS_LAYER;

/// Maximum size of a request or response body.
pub const BODY_BYTES_MAX: usize = crate::layer::limits::SECTION_BYTES_MAX - 1024;
/// Maximum number of outstanding calls on one line to another member. A member that does not
/// respond thus blocks no calls to other members.
pub const WAITING_MAX: usize = 1024;
/// Interval between keep-alive checks. A line that has been idle since the last check is closed.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(3);
/// A keep-alive ping is an empty call to this service, which every member rejects immediately.
const PING_SERVICE: u8 = 0;
const PING_ID: u64 = u64::MAX;
/// The services that voters offer to members, one for each Raft group.
const VOTER_SERVICES: RangeInclusive<u8> = 1..=8;
/// How long a line to one of them stays open without calls. It spans the renewals of a lease of up
/// to a minute, each of which would otherwise cost the leader a handshake.
const VOTER_LINE_TTL: Duration = Duration::from_secs(35);
/// Such a line needs no ping while responses are this recent. Members poll more often.
const RESPONSE_FRESH: Duration = Duration::from_secs(2);
/// The built-in services, which require a caller that can sign to prove its identity.
const OWN_SERVICES: RangeInclusive<u8> = 1..=31;

/// A command from the application.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command {
    /// Sends a request to a member.
    Call {
        /// The member's name.
        member: String,
        /// The line, a logical channel to the member. Calls on the same line are sent in order over
        /// one stream, and do not delay other lines.
        line: u8,
        /// The service to call.
        service: u8,
        /// An ID chosen by the caller, unique for each call.
        id: u64,
        /// The request body.
        body: Bytes,
    },
    /// Sends the response to a request.
    Answer {
        /// The stream on which the request arrived.
        stream: u64,
        /// The request's ID.
        id: u64,
        /// The status to report to the caller.
        status: Status,
        /// The response body.
        body: Bytes,
    },
    /// Rejoins one of these members. Each attempt picks a different member.
    Reconnect {
        /// The names of the members.
        members: Vec<String>,
    },
}

/// The final status of a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Status {
    /// The member responded.
    Answered,
    /// The member is not accepting more calls at the moment.
    Busy,
    /// The member does not provide the service.
    NoService,
    /// The connection broke. The request may have arrived.
    Broken,
    /// The member is unreachable, and did not receive the request.
    Unreached,
}

/// A message to the application.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Notification {
    /// A request from another member.
    Called {
        /// The stream on which to respond.
        stream: u64,
        /// Identifies the call within that stream.
        id: u64,
        /// The requested service.
        service: u8,
        /// The name that the caller claims. If identities are required, it is authenticated.
        by: String,
        /// The request body.
        body: Bytes,
    },
    /// An outgoing call has finished.
    Ended {
        /// The call's ID.
        id: u64,
        /// The call's final status.
        status: Status,
        /// The response body.
        body: Bytes,
    },
}

/// The calls layer of one member.
#[derive(Debug, Default)]
pub struct Calls {
    /// Outgoing streams, by member name and line.
    lines: BTreeMap<(String, u8), StreamId>,
    /// Outstanding calls, by stream.
    waiting: BTreeMap<StreamId, BTreeSet<u64>>,
    inbound: Inbound,
    /// The lines to [`VOTER_SERVICES`].
    to_voters: BTreeMap<StreamId, VoterLine>,
    /// Lines without a call since the last check.
    quiet: BTreeSet<StreamId>,
    /// Lines whose last keep-alive ping has had no response, and when it was sent.
    silent: BTreeMap<StreamId, Time>,
    looks: bool,
    reconnects: Attempts,
}

#[derive(Debug, Clone, Copy)]
struct VoterLine {
    called: Time,
    /// When the line was opened, or last had a response.
    heard: Time,
    /// The oldest unanswered call that shows the line's delay, and when it was sent.
    timed: Option<(u64, Time)>,
}

/// A message between members.
#[derive(Debug, PartialEq, Eq)]
enum Message {
    Call {
        id: u64,
        service: u8,
        by: String,
        body: Bytes,
        proof: Bytes,
    },
    Answer {
        id: u64,
        status: Status,
        body: Bytes,
    },
}

wire! {
    enum Command { 0 Call { member, line: Byte, service: Byte, id, body }, 1 Answer { stream, id, status, body },
        2 Reconnect { members } }
    enum Status { 0 Answered, 1 Busy, 2 NoService, 3 Broken, 4 Unreached }
    enum Notification { 0 Called { stream, id, service: Byte, by, body }, 1 Ended { id, status, body } }
    enum Message { 0 Call { id, service: Byte, by, body, proof: Last }, 1 Answer { id, status, body } }
}

impl Command {
    /// Encodes the command for [`crate::Node::command_layer`], which returns an empty result.
    pub fn encode(&self) -> Bytes {
        wire::encode(self).into()
    }
}

impl Message {
    fn is_valid(&self) -> bool {
        !matches!(self, Self::Call { by, .. } if by.len() > config::NAME_BYTES_MAX)
    }
}

impl Notification {
    /// Decodes the contents of [`crate::Output::Told`].
    ///
    /// # Errors
    /// Fails if the bytes did not come from the calls layer.
    pub fn decode(encoded: &Bytes) -> Result<Self, DecodeError> {
        wire::decode(encoded)
    }

    /// Like [`Notification::decode`], but also returns the role of the caller in
    /// [`Notification::Called`]. There is a role only if [identities](crate::identity) are
    /// required.
    ///
    /// # Errors
    /// Fails if the bytes did not come from the calls layer.
    pub fn decode_with_role(encoded: &Bytes) -> Result<(Self, Option<Role>), DecodeError> {
        Role::after(encoded)
    }
}

impl Calls {
    fn call(
        &mut self,
        cx: &mut LayerContext<'_>,
        (member, line): (String, u8),
        (id, service): (u64, u8),
        body: &Bytes,
    ) -> Result<(), Refused> {
        let by = cx.own_name();
        let said = |proof| {
            wire::encode(&Message::Call {
                id,
                service,
                by: by.to_string(),
                body: body.clone(),
                proof,
            })
        };
        self.schedule_keep_alive(cx);
        let key = (member, line);
        if let Some(stream) = self.lines.get(&key) {
            if self
                .waiting
                .get(stream)
                .is_some_and(|calls| calls.len() >= WAITING_MAX)
            {
                return Err(Refused::TooMany {
                    what: "calls",
                    limit: WAITING_MAX,
                });
            }
            match cx.answer(*stream, &said(Bytes::new())) {
                Ok(()) => {
                    self.quiet.remove(stream);
                    if let Some(line) = self.to_voters.get_mut(stream) {
                        line.called = cx.now();
                        // The other lines carry polls, which voters hold, and large requests.
                        if key.1 == service {
                            line.timed.get_or_insert((id, cx.now()));
                        }
                    }
                    self.waiting.entry(*stream).or_default().insert(id);
                    return Ok(());
                }
                // The line is not open yet, or has closed.
                Err(Refused::Over) => {}
                Err(refused) => return Err(refused),
            }
        }
        // The proof is valid for the rest of the conversation.
        let proof = if OWN_SERVICES.contains(&service) {
            callers::prove_to(cx, &key.0)
        } else {
            Bytes::new()
        };
        let stream = cx.open(&key.0, &said(proof))?;
        self.lines.insert(key, stream);
        if VOTER_SERVICES.contains(&service) {
            let line = VoterLine {
                called: cx.now(),
                heard: cx.now(),
                timed: None,
            };
            self.to_voters.insert(stream, line);
        }
        self.waiting.entry(stream).or_default().insert(id);
        Ok(())
    }

    /// Checks that the caller may use this service on this stream.
    fn check(
        &self,
        cx: &mut LayerContext<'_>,
        stream: StreamId,
        service: u8,
        (by, proof): (&str, &[u8]),
    ) -> Result<(), Error> {
        if cx.cx.is_outdated(by) {
            return Err(Error::denied(format!(
                "{by} runs a release before 0.1.4, which {} does not work with; {OUTDATED_REMEDY}",
                cx.own_name()
            )));
        }
        if cx.refuses_sender(by) {
            return Err(Error::denied(format!(
                "{} received a call that falsely claims to be from {by}",
                cx.own_name()
            )));
        }
        if !OWN_SERVICES.contains(&service) || self.inbound.caller(stream) == Some(by) {
            return Ok(());
        }
        callers::check_caller(cx, stream, by, proof)
    }

    /// Returns whether there is room for a call that has passed the [check](Self::check).
    fn admit(
        &mut self,
        cx: &mut LayerContext<'_>,
        stream: StreamId,
        service: u8,
        by: &str,
    ) -> bool {
        let is_proven = OWN_SERVICES.contains(&service);
        let kept_max = kept_max(cx);
        let is_voter = || is_proven && callers::voters(cx).iter().any(|voter| voter == by);
        let is_admitted = self.inbound.admit(stream, kept_max, is_voter);
        if is_proven {
            self.inbound.set_caller(stream, by);
        }
        // Twice the number in use leaves room for streams that have not made their first call yet.
        let wanted = (2 * self.inbound.extra()).min(cx.cx.extra_callers);
        cx.cx.extra_streams = cx.cx.extra_streams.max(wanted);
        is_admitted
    }

    fn close_over_limit(&mut self, cx: &mut LayerContext<'_>, stream: StreamId) {
        let limit = kept_max(cx);
        cx.close(stream);
        self.inbound.remove(stream);
        cx.counters().streams_refused += 1;
        cx.notice(Level::Warn, "callers_over_limit", || {
            format!(
                "closed a member's connection, because {limit} are already open for calls; raise \
                 this agent's open file limit (ulimit -Hn, LimitNOFILE)"
            )
        });
    }

    /// Whether a line needs a ping: to find out if it has stalled, or to keep it from timing out.
    fn needs_ping(&self, cx: &LayerContext<'_>, stream: StreamId) -> bool {
        let is_waiting = self.waiting.get(&stream).is_some_and(|ids| !ids.is_empty());
        let Some(line) = self.to_voters.get(&stream) else {
            return is_waiting;
        };
        let silence = cx.now().since(line.heard);
        if is_waiting {
            silence >= RESPONSE_FRESH
        } else {
            silence >= cx.config().tcp_timeout / 2
        }
    }

    fn schedule_keep_alive(&mut self, cx: &mut LayerContext<'_>) {
        if !self.looks {
            self.looks = cx.set_timer(0, KEEP_ALIVE_INTERVAL).is_ok();
        }
    }

    fn over(&mut self, cx: &mut LayerContext<'_>, stream: StreamId, status: Status) {
        self.inbound.remove(stream);
        self.to_voters.remove(&stream);
        self.silent.remove(&stream);
        self.lines.retain(|_, open| *open != stream);
        for id in self.waiting.remove(&stream).unwrap_or_default() {
            cx.tell_owned(wire::encode(&Notification::Ended {
                id,
                status,
                body: Bytes::new(),
            }));
        }
    }
}

fn kept_max(cx: &LayerContext<'_>) -> usize {
    inbound::KEPT_MAX + cx.cx.extra_callers
}

/// The member at the other end of an outgoing stream.
fn callee(lines: &BTreeMap<(String, u8), StreamId>, stream: StreamId) -> Option<&str> {
    lines
        .iter()
        .find_map(|((name, _), open)| (*open == stream).then_some(name.as_str()))
}

/// Encodes a keep-alive call, which every member immediately rejects as an unknown service.
fn ping(by: &str) -> Vec<u8> {
    let [body, proof] = [Bytes::new(), Bytes::new()];
    wire::encode(&Message::Call {
        id: PING_ID,
        service: PING_SERVICE,
        by: by.to_owned(),
        body,
        proof,
    })
}

impl command::Command for Command {
    type Layer = Calls;
    type Answer = ();

    fn execute(self, calls: &mut Calls, cx: &mut LayerContext<'_>) -> Result<(), Error> {
        match self {
            Self::Reconnect { members } => calls.reconnects.start(cx, &members),
            Self::Call {
                member,
                line,
                service,
                id,
                body,
            } => {
                calls
                    .call(cx, (member, line), (id, service), &body)
                    .map_err(|refused| match refused {
                        Refused::NotThere { name } => Error::unavailable(format!(
                            "{name} is not a live member, or does not accept calls"
                        )),
                        refused => Error::unavailable(refused.to_string()),
                    })?;
            }
            Self::Answer {
                stream,
                id,
                status,
                body,
            } => {
                let stream = StreamId(stream);
                // A caller that has closed the stream retries its request.
                _ = cx.answer(stream, &wire::encode(&Message::Answer { id, status, body }));
                if calls.inbound.is_over_limit(stream, kept_max(cx)) {
                    calls.close_over_limit(cx, stream);
                }
            }
        }
        Ok(())
    }
}

impl Layer for Calls {
    fn number(&self) -> u8 {
        NUMBER
    }

    fn voters(&mut self, cx: &mut LayerContext<'_>) -> Vec<String> {
        callers::voters(cx)
    }

    fn command(&mut self, cx: &mut LayerContext<'_>, command: &[u8]) -> Result<Bytes, String> {
        execute_encoded::<Command>(self, cx, command).map_err(|error| error.to_string())
    }

    fn timer(&mut self, cx: &mut LayerContext<'_>, _timer: u64) {
        self.looks = false;
        self.reconnects.retain_rejections(|name| cx.is_live(name));
        let is_in_use = |stream: &StreamId| {
            let is_recent = |line: &VoterLine| cx.now().since(line.called) < VOTER_LINE_TTL;
            self.waiting.get(stream).is_some_and(|ids| !ids.is_empty())
                || self.to_voters.get(stream).is_some_and(is_recent)
        };
        let unused: Vec<_> = self
            .quiet
            .iter()
            .filter(|stream| !is_in_use(stream))
            .copied()
            .collect();
        for stream in unused {
            cx.close(stream);
            self.over(cx, stream, Status::Broken);
        }
        // After a partition heals, TCP backoff may stall the stream for as long as the partition
        // lasted. Later calls therefore use a new stream, and the old stream times out.
        self.lines.retain(|(member, _), stream| {
            let Some(pinged) = self.silent.get(stream) else {
                return true;
            };
            let patience = Patience::on(cx.cx, cx.now(), member, Some(*stream));
            let waited = cx.now().since(*pinged);
            !patience.remaining(waited, KEEP_ALIVE_INTERVAL).is_zero()
        });
        // If the peer is alive and merely slow, its response to the ping keeps the stream open.
        let ping = ping(&cx.own_name());
        for stream in self.lines.values().copied() {
            let is_due = !self.silent.contains_key(&stream) && self.needs_ping(cx, stream);
            if is_due && cx.answer(stream, &ping).is_ok() {
                self.silent.insert(stream, cx.now());
            }
        }
        self.quiet = self.lines.values().copied().collect_set();
        if !self.quiet.is_empty() {
            self.schedule_keep_alive(cx);
        }
    }

    fn on_stream(&mut self, cx: &mut LayerContext<'_>, stream: StreamId, what: Talk<'_>) {
        let said = match what {
            Talk::Said(said) => said,
            Talk::Over => return self.over(cx, stream, Status::Broken),
            Talk::Unreached => return self.over(cx, stream, Status::Unreached),
        };
        match wire::decode(said).ok().filter(Message::is_valid) {
            // The built-in services need the topics layer, which holds the keys that authenticate
            // their callers.
            Some(Message::Call { id, service, .. })
                if OWN_SERVICES.contains(&service) && !cx.config().topics =>
            {
                let refused = Message::Answer {
                    id,
                    status: Status::NoService,
                    body: Bytes::new(),
                };
                _ = cx.answer(stream, &wire::encode(&refused));
            }
            Some(Message::Call {
                id,
                service,
                by,
                body,
                proof,
            }) => {
                if let Err(why) = self.check(cx, stream, service, (&by, &proof)) {
                    let refused = Message::Answer {
                        id,
                        status: Status::NoService,
                        body: why.to_string().into(),
                    };
                    _ = cx.answer(stream, &wire::encode(&refused));
                    // Only the first call on a stream carries a proof, so the caller must open a
                    // new stream. Its first call may have arrived before this member had learned of
                    // the caller.
                    cx.close(stream);
                    self.inbound.remove(stream);
                    if cx.cx.is_outdated(&by) {
                        // The log has already named the member, which keeps calling.
                        cx.counters().messages_dropped += 1;
                        return;
                    }
                    return cx.drop_message("call_not_proven", || format!("refused a call: {why}"));
                }
                if !self.admit(cx, stream, service, &by) {
                    let busy = Message::Answer {
                        id,
                        status: Status::Busy,
                        body: Bytes::new(),
                    };
                    _ = cx.answer(stream, &wire::encode(&busy));
                    return self.close_over_limit(cx, stream);
                }
                let called = Notification::Called {
                    stream: stream.0,
                    id,
                    service,
                    by,
                    body,
                };
                cx.tell_with_role(&called, cx.role_on(stream));
            }
            Some(Message::Answer { id, status, body }) => {
                self.silent.remove(&stream);
                if let Some(line) = self.to_voters.get_mut(&stream) {
                    line.heard = cx.now();
                    if let Some((_, sent)) = line.timed.take_if(|(timed, _)| *timed == id) {
                        cx.cx.note_response_time(cx.now().since(sent));
                    }
                }
                if status == Status::Answered {
                    self.reconnects
                        .retain_rejections(|name| callee(&self.lines, stream) != Some(name));
                } else if status == Status::NoService
                    && !body.is_empty()
                    && let Some(name) = callee(&self.lines, stream)
                {
                    self.reconnects.rejected_by(name);
                }
                if self
                    .waiting
                    .get_mut(&stream)
                    .is_some_and(|ids| ids.remove(&id))
                {
                    cx.tell_owned(wire::encode(&Notification::Ended { id, status, body }));
                }
            }
            None => {
                cx.drop_message("call", || {
                    "dropped a malformed call message from a member".to_owned()
                });
                cx.close(stream);
                self.over(cx, stream, Status::Broken);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::util::drawn::{Drawn, hash_of};

    const STATUSES: [Status; 5] = [
        Status::Answered,
        Status::Busy,
        Status::NoService,
        Status::Broken,
        Status::Unreached,
    ];

    #[test]
    fn the_bytes_stay_as_they_are() {
        let draw = |drawn: &mut Drawn| {
            let member = drawn.text();
            let body = drawn.bytes();
            let line = drawn.number() as u8;
            let service = drawn.number() as u8;
            let stream = drawn.number();
            let id = drawn.number();
            let status = drawn.one_of(&STATUSES);
            if drawn.flag() {
                Command::Call {
                    member,
                    line,
                    service,
                    id,
                    body,
                }
            } else {
                Command::Answer {
                    stream,
                    id,
                    status,
                    body,
                }
            }
        };
        let commands = hash_of(draw, Command::encode, wire::decode);
        let draw = |drawn: &mut Drawn| {
            let by = drawn.text();
            let body = drawn.bytes();
            let service = drawn.number() as u8;
            let stream = drawn.number();
            let id = drawn.number();
            let status = drawn.one_of(&STATUSES);
            if drawn.flag() {
                Notification::Called {
                    stream,
                    id,
                    service,
                    by,
                    body,
                }
            } else {
                Notification::Ended { id, status, body }
            }
        };
        let encoded = hash_of(
            draw,
            |notification| wire::encode(notification).into(),
            Notification::decode,
        );
        assert_eq!(
            [commands, encoded],
            [0xdfe6_1886_ee3d_d1be, 0xeddf_5df0_1d53_37a6]
        );
    }

    #[test]
    fn messages_between_members_round_trip() {
        let body = Bytes::from_static(b"body");
        let call = |by: &str, proof| Message::Call {
            id: 1,
            service: 2,
            by: by.to_owned(),
            body: body.clone(),
            proof,
        };
        let answer = Message::Answer {
            id: 1,
            status: Status::Answered,
            body: body.clone(),
        };
        for said in [call("ada", Bytes::new()), answer] {
            let bytes = Bytes::from(wire::encode(&said));
            assert!(
                (0..bytes.len()).all(|cut| wire::decode::<Message>(&bytes.slice(..cut)).is_err())
            );
            assert_eq!(wire::decode(&bytes), Ok(said));
        }
        let proven = call("ada", Bytes::from_static(b"proof"));
        assert_eq!(wire::decode(&wire::encode(&proven).into()), Ok(proven));
        assert!(!call(&"a".repeat(256), Bytes::new()).is_valid());
    }
}
