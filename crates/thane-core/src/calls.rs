//! Remote procedure calls between members: a request to a service of another member's application, and its response.
//!
//! A layer of the core's own ([`Calls`]). Bodies are opaque bytes. Calls share streams that stay open while they are
//! in use. So they need no port of their own, and are encrypted like all other traffic.
//!
//! The application sends [commands](Command), and receives requests and responses as [`Told`].

mod callers;
mod reconnect;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::Bytes;
use thane_wire::DecodeError;
use thane_wire::wire::{self, Byte, Last, wire};

use self::reconnect::Attempts;
pub use self::reconnect::Reconnect;
use crate::command::{self, execute_encoded};
use crate::config;
use crate::layer::{Layer, LayerContext, Refused, Talk};
use crate::output::StreamId;

/// The layer's number.
pub const NUMBER: u8 = thane_wire::stream::CALLS_LAYER;

/// Largest body of a request or a response.
pub const BODY_BYTES_MAX: usize = crate::layer::limits::SECTION_BYTES_MAX - 1024;
/// Most calls of this member that wait for a response.
pub const WAITING_MAX: usize = 1024;
/// Interval of keep-alive checks. A line that was not used since the last one is closed.
const LOOK: Duration = Duration::from_secs(3);
/// A keep-alive ping is a call to a service that does not exist: every member answers that at once.
const PING_SERVICE: u8 = 0;
const PING_ID: u64 = u64::MAX;
/// Most streams that others may leave open here. Beyond that, each closes after its response.
const KEPT_OPEN_MAX: usize = 64;
/// Thane's own services. A caller that can sign must prove its identity. There is no service 0.
const OWN_SERVICES: RangeInclusive<u8> = 1..=31;

/// A command of the application.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command {
    /// Ask a member.
    Call {
        /// The member's name.
        member: String,
        /// Calls on one line are sent in order over one stream, and do not delay other lines.
        line: u8,
        /// Which of its services.
        service: u8,
        /// Unique for each call; the caller chooses it.
        id: u64,
        /// The question.
        body: Bytes,
    },
    /// Answer a member.
    Answer {
        /// The stream of the request.
        stream: u64,
        /// The id of the request.
        id: u64,
        /// Whether there is an answer.
        status: Status,
        /// The answer.
        body: Bytes,
    },
}

/// How a call has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Status {
    /// With an answer.
    Answered,
    /// The other member takes no more at the moment.
    Busy,
    /// The other member has no such service.
    NoService,
    /// The connection broke. The request may have arrived.
    Broken,
    /// The other member cannot be reached, and has not received the request.
    Unreached,
}

/// A message to the application.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Told {
    /// A request of another member.
    Called {
        /// Where the answer goes.
        stream: u64,
        /// Names the call there.
        id: u64,
        /// Which service is asked.
        service: u8,
        /// The name that the caller gives.
        by: String,
        /// The question.
        body: Bytes,
    },
    /// A call of this member is over.
    Ended {
        /// Which one.
        id: u64,
        /// How.
        status: Status,
        /// The answer.
        body: Bytes,
    },
}

/// The calls of one member.
#[derive(Debug, Default)]
pub struct Calls {
    /// The conversations that this member has begun, by the other one and the line.
    lines: BTreeMap<(String, u8), StreamId>,
    /// Calls that wait for an answer, by their conversation.
    waiting: BTreeMap<StreamId, BTreeSet<u64>>,
    /// The conversations that others have begun, and who has shown there that it is the one who calls.
    heard: BTreeMap<StreamId, Option<String>>,
    /// Lines without a call since the last check.
    quiet: BTreeSet<StreamId>,
    /// Lines on which calls wait, and the ping of the last look has no answer yet.
    silent: BTreeSet<StreamId>,
    looks: bool,
    reconnects: Attempts,
}

/// A message between members.
#[derive(Debug, PartialEq, Eq)]
enum Said {
    /// Earlier versions read no further than the body.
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
    enum Command { 0 Call { member, line: Byte, service: Byte, id, body }, 1 Answer { stream, id, status, body } }
    enum Status { 0 Answered, 1 Busy, 2 NoService, 3 Broken, 4 Unreached }
    enum Told { 0 Called { stream, id, service: Byte, by, body }, 1 Ended { id, status, body } }
    enum Said { 0 Call { id, service: Byte, by, body, proof: Last }, 1 Answer { id, status, body } }
}

impl Command {
    /// Encodes it for [`crate::Node::command_layer`]. The answer has no bytes.
    pub fn encode(&self) -> Bytes {
        wire::encode(self).into()
    }
}

impl Said {
    fn is_possible(&self) -> bool {
        !matches!(self, Self::Call { by, .. } if by.len() > config::NAME_BYTES_MAX)
    }
}

impl Told {
    /// Decodes the contents of [`crate::Output::Told`].
    ///
    /// # Errors
    /// If they are not from calls.
    pub fn decode(told: &Bytes) -> Result<Self, DecodeError> {
        wire::decode(told)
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
        let said =
            |proof| wire::encode(&Said::Call { id, service, by: by.to_string(), body: body.clone(), proof });
        self.look_later(cx);
        if self.waiting.values().map(BTreeSet::len).sum::<usize>() >= WAITING_MAX {
            return Err(Refused::TooMany { what: "calls", limit: WAITING_MAX });
        }
        let key = (member, line);
        if let Some(stream) = self.lines.get(&key) {
            match cx.answer(*stream, &said(Bytes::new())) {
                Ok(()) => {
                    self.quiet.remove(stream);
                    self.waiting.entry(*stream).or_default().insert(id);
                    return Ok(());
                }
                // The line is not open yet, or closed again.
                Err(Refused::Over) => {}
                Err(refused) => return Err(refused),
            }
        }
        // The proof is valid for the rest of the conversation.
        let proof =
            if OWN_SERVICES.contains(&service) { callers::prove_to(cx, &key.0) } else { Bytes::new() };
        let stream: StreamId = cx.open(&key.0, &said(proof))?;
        self.lines.insert(key, stream);
        self.waiting.entry(stream).or_default().insert(id);
        Ok(())
    }

    /// Whether this member may call that service in this conversation.
    fn check(
        &mut self,
        cx: &mut LayerContext<'_>,
        stream: StreamId,
        service: u8,
        (by, proof): (&str, &[u8]),
    ) -> Result<(), String> {
        let caller = self.heard.entry(stream).or_default();
        if !OWN_SERVICES.contains(&service) || caller.as_deref() == Some(by) {
            return Ok(());
        }
        callers::check_caller(cx, stream, by, proof)?;
        *caller = Some(by.to_owned());
        Ok(())
    }

    fn look_later(&mut self, cx: &mut LayerContext<'_>) {
        if !self.looks {
            self.looks = cx.set_timer(0, LOOK).is_ok();
        }
    }

    fn over(&mut self, cx: &mut LayerContext<'_>, stream: StreamId, status: Status) {
        self.heard.remove(&stream);
        self.lines.retain(|_, it: &mut StreamId| *it != stream);
        for id in self.waiting.remove(&stream).unwrap_or_default() {
            cx.tell(&wire::encode(&Told::Ended { id, status, body: Bytes::new() }));
        }
    }
}

/// A call that every member answers at once: that it has no such service.
fn ping(by: &str) -> Vec<u8> {
    let [body, proof] = [Bytes::new(), Bytes::new()];
    wire::encode(&Said::Call { id: PING_ID, service: PING_SERVICE, by: by.to_owned(), body, proof })
}

impl command::Command for Command {
    type Layer = Calls;
    type Answer = ();

    fn execute(self, calls: &mut Calls, cx: &mut LayerContext<'_>) -> Result<(), crate::Error> {
        match self {
            Self::Call { member, line, service, id, body } => {
                calls
                    .call(cx, (member, line), (id, service), &body)
                    .map_err(|refused| crate::Error::unavailable(refused.to_string()))?;
            }
            Self::Answer { stream, id, status, body } => {
                let stream = StreamId(stream);
                // A caller that has closed the stream repeats its request.
                _ = cx.answer(stream, &wire::encode(&Said::Answer { id, status, body }));
                if calls.heard.range(..stream).count() >= KEPT_OPEN_MAX {
                    cx.close(stream);
                    calls.heard.remove(&stream);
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

    fn command(&mut self, cx: &mut LayerContext<'_>, command: &[u8]) -> Result<Bytes, String> {
        if let Some(reconnect) = Reconnect::decode(command) {
            self.reconnects.start(cx, &reconnect);
            return Ok(Bytes::new());
        }
        execute_encoded::<Command>(self, cx, command)
    }

    fn timer(&mut self, cx: &mut LayerContext<'_>, _timer: u64) {
        self.looks = false;
        let is_in_use = |stream: &StreamId| self.waiting.get(stream).is_some_and(|ids| !ids.is_empty());
        let unused: Vec<StreamId> =
            self.quiet.iter().filter(|it: &&StreamId| !is_in_use(it)).copied().collect();
        for stream in unused {
            cx.close(stream);
            self.over(cx, stream, Status::Broken);
        }
        // After a partition, TCP may take as long again to go on. So later calls begin another conversation, and this one ends with its deadline.
        let silent = std::mem::take(&mut self.silent);
        self.lines.retain(|_, it| !silent.contains(it));
        // Where the other side is there, and only takes its time, the answer keeps the conversation open.
        let ping = ping(&cx.own_name());
        for stream in self.lines.values().copied() {
            let is_waiting = self.waiting.get(&stream).is_some_and(|ids| !ids.is_empty());
            if is_waiting && cx.answer(stream, &ping).is_ok() {
                self.silent.insert(stream);
            }
        }
        self.quiet = self.lines.values().copied().collect();
        if !self.quiet.is_empty() {
            self.look_later(cx);
        }
    }

    fn talk(&mut self, cx: &mut LayerContext<'_>, stream: StreamId, what: Talk<'_>) {
        let said = match what {
            Talk::Said(said) => said,
            Talk::Over => return self.over(cx, stream, Status::Broken),
            Talk::Unreached => return self.over(cx, stream, Status::Unreached),
        };
        match wire::decode(said).ok().filter(Said::is_possible) {
            Some(Said::Call { id, service, by, body, proof }) => {
                if let Err(why) = self.check(cx, stream, service, (&by, &proof)) {
                    let refused = Said::Answer { id, status: Status::NoService, body: why.clone().into() };
                    _ = cx.answer(stream, &wire::encode(&refused));
                    // Only the first call of a conversation has a proof, so the caller has to begin another one. It may
                    // have called before this member knew it.
                    cx.close(stream);
                    self.heard.remove(&stream);
                    return cx.drop_message("call_not_proven", || format!("refused a call: {why}"));
                }
                cx.tell(&wire::encode(&Told::Called { stream: stream.0, id, service, by, body }));
            }
            Some(Said::Answer { id, status, body }) => {
                self.silent.remove(&stream);
                if self.waiting.get_mut(&stream).is_some_and(|ids: &mut BTreeSet<u64>| ids.remove(&id)) {
                    cx.tell(&wire::encode(&Told::Ended { id, status, body }));
                }
            }
            None => {
                cx.drop_message("call", || {
                    "dropped what a member said in a call: it is malformed".to_owned()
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
    use crate::drawn::{Drawn, hash_of};

    const STATUSES: [Status; 5] =
        [Status::Answered, Status::Busy, Status::NoService, Status::Broken, Status::Unreached];

    #[test]
    fn the_bytes_stay_as_they_are() {
        let draw = |it: &mut Drawn| {
            let (member, body, line, service) = (it.text(), it.bytes(), it.number() as u8, it.number() as u8);
            let (stream, id, status) = (it.number(), it.number(), it.one_of(&STATUSES));
            if it.flag() {
                Command::Call { member, line, service, id, body }
            } else {
                Command::Answer { stream, id, status, body }
            }
        };
        let commands = hash_of(draw, Command::encode, wire::decode);
        let draw = |it: &mut Drawn| {
            let (by, body, service) = (it.text(), it.bytes(), it.number() as u8);
            let (stream, id, status) = (it.number(), it.number(), it.one_of(&STATUSES));
            if it.flag() {
                Told::Called { stream, id, service, by, body }
            } else {
                Told::Ended { id, status, body }
            }
        };
        let told = hash_of(draw, |it| wire::encode(it).into(), Told::decode);
        assert_eq!([commands, told], [0xdfe6_1886_ee3d_d1be, 0xeddf_5df0_1d53_37a6]);
    }

    #[test]
    fn members_read_what_others_say() {
        let body = Bytes::from_static(b"body");
        let call =
            |by: &str, proof| Said::Call { id: 1, service: 2, by: by.to_owned(), body: body.clone(), proof };
        let answer = Said::Answer { id: 1, status: Status::Answered, body: body.clone() };
        for said in [call("ada", Bytes::new()), answer] {
            let bytes = Bytes::from(wire::encode(&said));
            assert!((0..bytes.len()).all(|cut| wire::decode::<Said>(&bytes.slice(..cut)).is_err()));
            assert_eq!(wire::decode(&bytes), Ok(said));
        }
        let proven = call("ada", Bytes::from_static(b"proof"));
        assert_eq!(wire::decode(&wire::encode(&proven).into()), Ok(proven));
        assert!(!call(&"a".repeat(256), Bytes::new()).is_possible());
    }
}
