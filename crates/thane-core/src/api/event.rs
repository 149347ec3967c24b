//! Events for the application, with their causes.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use thane_wire::packet::PacketError;

use crate::api::member::{Member, State};
use crate::api::query::QueryEvent;
use crate::util::time::Time;

/// Something that happened in the cluster. Events are emitted in the order in which this node
/// observed them.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub enum Event {
    /// A member joined or came back. A node's very first event is its own join.
    Joined(Change),
    /// A member left, either voluntarily or through a force-leave.
    Left(Change),
    /// A member failed.
    Failed(Change),
    /// A member's tags or versions changed. This event also reports a change of this node's own
    /// address. Another member's new address is reported with [`Event::Joined`].
    Updated(Change),
    /// A member was removed from the list.
    Reaped(Change),
    /// A member is suspected of having failed. Serf has no such event.
    Suspected(Change),
    /// A suspect refuted its suspicion. Serf has no such event.
    Refuted(Change),
    /// A member's host does not respond to its observers. The member is still alive, and may only
    /// be cut off for a moment. Serf has no such event.
    Unreachable(Change),
    /// An unreachable member responds again. If it fails or leaves instead, only that event
    /// follows. Serf has no such event.
    Reachable(Change),
    /// A user event.
    User(UserEvent),
    /// A query for the application, which can respond with [`crate::Node::respond`].
    Query(QueryEvent),
}

/// A change to a member, and its cause.
#[derive(Debug, Clone, PartialEq)]
pub struct Change {
    /// The member after the change.
    pub member: Member,
    /// The reason for the change.
    pub cause: Cause,
}

/// A user event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UserEvent {
    /// Lamport time on the event clock.
    pub ltime: u64,
    /// The event's name.
    pub name: Arc<str>,
    /// The payload, which may be empty.
    pub payload: Bytes,
    /// Whether receivers may coalesce this event with others of the same name.
    pub coalesce: bool,
}

/// How an update reached this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Path {
    /// In a packet from this address, which is not necessarily the author's.
    Packet(SocketAddr),
    /// In a full state exchange with this address.
    PushPull(SocketAddr),
    /// Originated on this node.
    Local,
}

/// The evidence for why a member is in its current state.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Cause {
    /// This node started.
    Started,
    /// An alive message.
    Announced {
        /// The announced incarnation.
        incarnation: u32,
        /// How the message arrived.
        via: Path,
    },
    /// This node refuted a claim about itself.
    Refuted {
        /// The author of the claim, or `None` for a forged announcement in this node's name.
        by: Option<Arc<str>>,
        /// The incarnation that the claim referred to. This node's incarnation is now higher.
        incarnation: u32,
        /// How the claim arrived.
        via: Path,
    },
    /// A probe by this node failed.
    ProbeFailed(ProbeFailure),
    /// Another member accused this member.
    Accused {
        /// The accuser.
        by: Arc<str>,
        /// The incarnation that was accused.
        incarnation: u32,
        /// How the accusation arrived.
        via: Path,
    },
    /// The member did not refute its suspicion in time.
    SuspicionExpired {
        /// The accusers, earliest first.
        accusers: Vec<Arc<str>>,
        /// When the member became suspect.
        since: Time,
        /// The final suspicion timeout.
        timeout: Duration,
    },
    /// The member refused connections from this node, and other members confirm it. Its process has
    /// died, but its host is up.
    Refused {
        /// The number of refused connections, with no acknowledged ping in between.
        refusals: u32,
        /// When the first connection was refused.
        since: Time,
        /// The earliest accusers. This node also accuses the member, even if it is not listed.
        accusers: Vec<Arc<str>>,
    },
    /// Several members have independently found that the member responds to few pings.
    Unsteady {
        /// The members that reported it.
        by: Vec<Arc<str>>,
    },
    /// The member was unsteady and now responds reliably again.
    Steady {
        /// How long it was reported as failed.
        after: Duration,
    },
    /// The member is silent at one of its addresses but responds at another.
    Rerouted {
        /// The address at which it did not respond.
        silent: SocketAddr,
        /// The address used from now on.
        to: SocketAddr,
    },
    /// Another member declared this member dead.
    DeclaredDead {
        /// The author of the death notice.
        by: Arc<str>,
        /// The incarnation that was declared dead.
        incarnation: u32,
        /// How the notice arrived.
        via: Path,
    },
    /// The member announced that it is leaving.
    SaidGoodbye {
        /// How the leave message arrived.
        via: Path,
    },
    /// A leave intent, either from the member itself or from a force-leave.
    LeaveIntent {
        /// Lamport time of the intent.
        ltime: u64,
        /// How the intent arrived.
        via: Path,
    },
    /// A join intent: the member is back, or is refuting a leave intent.
    JoinIntent {
        /// Lamport time of the intent.
        ltime: u64,
        /// How the intent arrived.
        via: Path,
    },
    /// A force-leave with prune.
    Pruned,
    /// The member had failed or left, and its retention period expired.
    TimedOut {
        /// How long the member had been gone.
        after: Duration,
    },
    /// The cause is unknown because events were missed ([`crate::Coalescer::catch_up`]).
    Missed,
    /// The operator has revoked the member's [identity](crate::identity), or closed its join token
    /// without listing the member.
    Revoked,
    /// Like [`Cause::DeclaredDead`], but the author has proof that the member's process is gone.
    Crashed {
        /// The author of the death notice.
        by: Arc<str>,
        /// The incarnation that was declared dead.
        incarnation: u32,
        /// How the notice arrived.
        via: Path,
    },
    /// Neither the member nor its kernel responds to its observers.
    Silent {
        /// The observer that reached this conclusion. If that is this node, its witnesses follow.
        observers: Vec<Arc<str>>,
        /// How the mark arrived.
        via: Path,
    },
    /// The member did not refute its unreachable mark, but no member suspects it.
    MarkExpired,
    /// The member announced that it was shutting down without a leave, as it does for a restart.
    Stopping,
    /// The member failed before this node could see it. No event has this cause.
    FailedEarlier {
        /// The peer that reported it, or `None` if it comes from this node's previous run.
        source: Option<Arc<str>>,
        /// The time from the failure until this node learned of it.
        before: Duration,
        /// The cause, as described by a member that saw the failure.
        reason: Arc<str>,
    },
}

impl Cause {
    /// Returns whether this cause proves that the member's process is gone, as opposed to inferring
    /// it from silence.
    pub fn is_proof(&self) -> bool {
        matches!(self, Self::Refused { .. } | Self::Crashed { .. })
    }
}

/// The attempts made during a failed probe.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProbeFailure {
    /// When the ping was sent.
    pub sent: Time,
    /// The relays chosen for indirect pings; at most [`crate::Config::indirect_checks`].
    pub relays: Vec<Relay>,
    /// The number of relays that reported that they got no ack either.
    pub nacks: u32,
    /// The result of the TCP ping.
    pub tcp: TcpProbe,
    /// The health score of this node at the time; 0 is healthy.
    pub health: u32,
}

/// A member that relays an indirect ping.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Relay {
    /// The relay's name.
    pub name: Arc<str>,
    /// Whether a nack was requested. If not, a missing nack means nothing: some Serf members cannot
    /// send nacks, and after a refused connection there is no time to wait for one.
    pub asked_to_nack: bool,
    /// Whether the relay sent a nack from the address at which it was contacted.
    pub nacked: bool,
}

/// The result of a TCP ping.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TcpProbe {
    /// Not tried.
    NotTried,
    /// The connection was refused: the host is up, but the process is not running.
    Refused,
    /// The connection failed or the ping got no response.
    NoAnswer,
}

/// A member's most recent response to a probe by this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LastAnswer {
    /// When the response arrived.
    pub at: Time,
    /// The round-trip time in whole microseconds, if the response arrived directly.
    pub rtt: Option<Duration>,
    /// How the response arrived.
    pub way: AnswerWay,
}

/// The result of a state exchange that this node started with a digest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Comparison {
    /// When the exchange took place.
    pub at: Time,
    /// The address of the other member.
    pub with: SocketAddr,
    /// The number of members on which the two sides disagreed before the exchange reconciled them.
    pub differing: usize,
}

/// How the response to a probe arrived.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AnswerWay {
    /// As the ack to a direct ping.
    Direct,
    /// After relays were contacted or a second ping was sent. The response was either relayed or a
    /// late direct ack.
    Relayed,
    /// Over TCP while a UDP ping was still in flight, which proves nothing about UDP.
    Tcp,
    /// Only over TCP: UDP is not getting through.
    TcpOnly,
}

/// One change of a member's state, as this node saw it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Evidence {
    /// When the change happened.
    pub at: Time,
    /// The member's state in the failure detector after the change.
    pub state: State,
    /// The incarnation that the change referred to.
    pub incarnation: u32,
    /// The reason for the change.
    pub cause: Cause,
    /// The health score of this node at the time.
    pub health: u32,
    /// The last round-trip time measured before the change, in whole microseconds, or `None` if the
    /// member had not acknowledged a direct ping from this node.
    pub rtt: Option<Duration>,
}

/// A packet, or part of a packet, that was dropped as unusable.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DroppedPacket {
    /// When the packet arrived.
    pub at: Time,
    /// The source address.
    pub from: SocketAddr,
    /// The error.
    pub error: PacketError,
}
