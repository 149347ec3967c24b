//! Outcomes in a recording: events with their causes. A later release can show them without
//! replaying the decisions that led to them.
//!
//! Each outcome is a number followed by its fields. Later releases may add fields and numbers, but
//! never change the meaning of existing ones.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;

use super::values::{Malformed, Reader, Taken, Value, fields, malformed, variants};
use crate::api::event::{Cause, Change, Event, Path, ProbeFailure, Relay, TcpProbe};
use crate::api::member::{Member, State, Status, Versions};
use crate::api::notice::{Level, Notice};
use crate::api::output::{BroadcastTimeout, Outcome, Output};
use crate::util::time::Time;

/// An outcome that an operator may look for in a recording.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub enum Happening {
    /// A membership change. Recordings omit the member's tags, versions and status time.
    Member {
        /// The kind of change.
        what: MemberChange,
        /// The member, and the cause.
        change: Change,
    },
    /// A member was marked unreachable, or its mark was lifted.
    Reachability {
        /// Whether the mark was lifted.
        is_reachable: bool,
        /// The member, and the cause.
        change: Change,
    },
    /// A user event was delivered.
    UserEvent {
        /// The event's name.
        name: Arc<str>,
        /// The event's Lamport time.
        ltime: u64,
        /// The size of the event's payload.
        payload_bytes: usize,
    },
    /// A query was delivered.
    Query {
        /// The query's name.
        name: Arc<str>,
        /// The member that sent the query.
        source: Arc<str>,
    },
    /// A log line. Notices at [`Level::Debug`] are not recorded.
    Notice {
        /// The severity.
        level: Level,
        /// The kind of notice.
        kind: Arc<str>,
        /// The member concerned, if any.
        member: Option<Arc<str>>,
        /// The human-readable message.
        text: String,
    },
    /// A description of a completed command.
    Done(String),
    /// The reason the node asked to be stopped.
    Stop(String),
    /// A received statement about a member. Only format 1 recordings yield this, because they have
    /// no outcomes and the node's conclusion is unknown.
    Heard {
        /// How the statement arrived.
        via: Path,
        /// The member.
        member: Arc<str>,
        /// The member's address, if the statement includes it.
        addr: Option<SocketAddr>,
        /// The claimed state.
        state: State,
        /// The incarnation that the statement refers to.
        incarnation: u32,
        /// The accuser, or the author of the death notice.
        by: Option<Arc<str>>,
    },
}

/// The kind of a membership change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MemberChange {
    /// [`Event::Joined`]
    Joined,
    /// [`Event::Left`]
    Left,
    /// [`Event::Failed`]
    Failed,
    /// [`Event::Updated`]
    Updated,
    /// [`Event::Reaped`]
    Reaped,
    /// [`Event::Suspected`]
    Suspected,
    /// [`Event::Refuted`]
    Refuted,
}

impl Happening {
    /// Extracts the outcome from an output. Returns `None` for network traffic and similar outputs.
    pub fn of(output: &Output) -> Option<Self> {
        let member = |what, change: &Change| {
            Some(Self::Member {
                what,
                change: change.clone(),
            })
        };
        match output {
            Output::Event(event) => match event {
                Event::Joined(change) => member(MemberChange::Joined, change),
                Event::Left(change) => member(MemberChange::Left, change),
                Event::Failed(change) => member(MemberChange::Failed, change),
                Event::Updated(change) => member(MemberChange::Updated, change),
                Event::Reaped(change) => member(MemberChange::Reaped, change),
                Event::Suspected(change) => member(MemberChange::Suspected, change),
                Event::Refuted(change) => member(MemberChange::Refuted, change),
                Event::Unreachable(change) | Event::Reachable(change) => Some(Self::Reachability {
                    is_reachable: matches!(event, Event::Reachable(_)),
                    change: change.clone(),
                }),
                Event::User(event) => Some(Self::UserEvent {
                    name: event.name.clone(),
                    ltime: event.ltime,
                    payload_bytes: event.payload.len(),
                }),
                Event::Query(query) => Some(Self::Query {
                    name: query.name.clone(),
                    source: query.source.clone(),
                }),
            },
            Output::Notice(Notice {
                level,
                kind,
                member,
                text,
                ..
            }) => Some(Self::Notice {
                level: *level,
                kind: (*kind).into(),
                member: member.clone(),
                text: text.clone(),
            }),
            Output::Done { outcome, .. } => Some(Self::Done(in_words(outcome))),
            Output::Stop(reason) => Some(Self::Stop(reason.to_string())),
            _ => None,
        }
    }

    /// The recorded part of an output.
    pub(super) fn to_record(output: &Output) -> Option<Self> {
        let is_ordinary = matches!(output, Output::Notice(notice) if notice.level == Level::Debug);
        if is_ordinary { None } else { Self::of(output) }
    }
}

variants! {
    Happening, "unknown event type" {
        1 Member { what, change },
        2 UserEvent { name, ltime, payload_bytes },
        3 Query { name, source },
        4 Notice { level, kind, member, text },
        5 Done(text),
        6 Stop(text),
        7 Reachability { is_reachable, change },
        else Self::Heard { .. } => skip,
    }
}

/// Only the reader creates [`Happening::Heard`], so it is never written.
fn skip(_: &Happening, _: &mut Vec<u8>) {}

/// Describes a command's result.
fn in_words(outcome: &Outcome) -> String {
    let late = |result: &Result<(), BroadcastTimeout>| {
        result
            .as_ref()
            .err()
            .map_or_default(|error| format!(": {error}"))
    };
    match outcome {
        Outcome::Join { contacted, failed } => {
            let failed: Vec<_> = failed.iter().map(ToString::to_string).collect();
            let more = if failed.is_empty() {
                String::new()
            } else {
                format!("; {}", failed.join("; "))
            };
            format!("join: {contacted} contacted{more}")
        }
        Outcome::Leave => "leave".to_owned(),
        Outcome::ForceLeave(result) => format!("force-leave{}", late(result)),
        Outcome::SetTags(result) => format!("tags{}", late(result)),
        Outcome::Keys(report) => format!(
            "keys: {} of {} members answered, {} of them with an error",
            report.responses, report.nodes, report.errors
        ),
    }
}

impl Value for Member {
    fn put(&self, out: &mut Vec<u8>) {
        self.name.put(out);
        self.addr.put(out);
        self.status.put(out);
        self.state.put(out);
        self.state_since.put(out);
        self.incarnation.put(out);
        self.route.as_deref().copied().put(out);
    }

    fn get(from: &mut Reader<'_>) -> Taken<Self> {
        Ok(Self {
            name: Value::get(from)?,
            addr: Value::get(from)?,
            status: Value::get(from)?,
            state: Value::get(from)?,
            state_since: Value::get(from)?,
            incarnation: Value::get(from)?,
            route: Option::<SocketAddr>::get(from)?.map(Arc::new),
            meta: Bytes::new(),
            status_ltime: 0,
            versions: Versions::default(),
        })
    }
}

impl Value for Time {
    fn put(&self, out: &mut Vec<u8>) {
        self.since_start().put(out);
    }

    fn get(from: &mut Reader<'_>) -> Taken<Self> {
        Value::get(from).map(Self::from_start)
    }
}

/// Encodes fieldless enums. A variant's number must never change.
macro_rules! numbered {
    ($($name:ident { $($variant:ident = $number:literal),* })*) => {$(
        impl Value for $name {
            fn put(&self, out: &mut Vec<u8>) {
                out.push(match self { $(Self::$variant => $number),* });
            }

            fn get(from: &mut Reader<'_>) -> Taken<Self> {
                match from.byte()? {
                    $($number => Ok(Self::$variant),)*
                    number => Err(Malformed(format!("unknown {} {number}", stringify!($name)))),
                }
            }
        }
    )*};
}
numbered! {
    MemberChange { Joined = 1, Left = 2, Failed = 3, Updated = 4, Reaped = 5, Suspected = 6, Refuted = 7 }
    Status { Alive = 1, Leaving = 2, Left = 3, Failed = 4 }
    State { Alive = 1, Suspect = 2, Dead = 3, Left = 4, Forgotten = 5 }
    Level { Debug = 1, Info = 2, Warn = 3, Error = 4 }
    TcpProbe { NotTried = 1, Refused = 2, NoAnswer = 3 }
}

fields! {
    Change { member, cause }
    ProbeFailure { sent, relays, nacks, tcp, health }
    Relay { name, asked_to_nack, nacked }
}

variants! {
    Path, "unknown delivery path" { 1 Local, 2 Packet(from), 3 PushPull(with) }
    Cause, "unknown cause of a member change" {
        1 Started,
        2 Announced { incarnation, via },
        3 Refuted { by, incarnation, via },
        4 ProbeFailed(failure),
        5 Accused { by, incarnation, via },
        6 SuspicionExpired { accusers, since, timeout },
        7 Refused { refusals, since, accusers },
        8 Unsteady { by },
        9 Steady { after },
        10 Rerouted { silent, to },
        11 DeclaredDead { by, incarnation, via },
        12 SaidGoodbye { via },
        13 LeaveIntent { ltime, via },
        14 JoinIntent { ltime, via },
        15 Pruned,
        16 TimedOut { after },
        17 Missed,
        18 Revoked,
        19 Crashed { by, incarnation, via },
        20 Silent { observers, via },
        21 MarkExpired,
        22 Stopping,
        23 FailedEarlier { source, before, reason },
    }
}
