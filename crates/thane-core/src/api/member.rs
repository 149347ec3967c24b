//! A member as the application sees it.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use thane_wire::gossip::NodeStateKind;
use thane_wire::tags::{self, Tags};

use crate::util::time::Time;

/// A member's status in Serf's view. (Serf: `serf.go`, `MemberStatus`.)
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Status {
    /// In the cluster, whether or not it is suspected.
    Alive,
    /// Has announced that it is leaving.
    Leaving,
    /// Has left.
    Left,
    /// Has failed.
    Failed,
}

impl Status {
    /// Whether the member is still running: it is alive, or has not finished leaving.
    pub const fn is_live(self) -> bool {
        matches!(self, Self::Alive | Self::Leaving)
    }
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Alive => "alive",
            Self::Leaving => "leaving",
            Self::Left => "left",
            Self::Failed => "failed",
        })
    }
}

/// A member's state in the failure detector. (memberlist: `state.go`.)
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum State {
    /// The member responds to probes, as far as this node knows.
    Alive,
    /// Accused of having failed. The member can refute until the suspicion times out.
    Suspect,
    /// Declared dead.
    Dead,
    /// Announced its own departure.
    Left,
    /// No longer remembered by the detector; Serf's layer still lists it as failed or left.
    Forgotten,
}

impl State {
    /// The state that a record of a state exchange reports, unless this version does not know it.
    pub(crate) fn of(kind: NodeStateKind) -> Option<Self> {
        match kind {
            NodeStateKind::Alive => Some(Self::Alive),
            NodeStateKind::Suspect => Some(Self::Suspect),
            NodeStateKind::Dead => Some(Self::Dead),
            NodeStateKind::Left => Some(Self::Left),
            _ => None,
        }
    }
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Alive => "alive",
            Self::Suspect => "suspect",
            Self::Dead => "dead",
            Self::Left => "left",
            Self::Forgotten => "forgotten",
        })
    }
}

/// The protocol versions that a member announces.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct Versions {
    /// Lowest memberlist protocol version understood.
    pub protocol_min: u8,
    /// Highest memberlist protocol version understood.
    pub protocol_max: u8,
    /// The memberlist protocol version in use.
    pub protocol_current: u8,
    /// Lowest Serf protocol version understood.
    pub delegate_min: u8,
    /// Highest Serf protocol version understood.
    pub delegate_max: u8,
    /// The Serf protocol version in use.
    pub delegate_current: u8,
}

impl Versions {
    /// Encodes the versions as the six bytes of an announcement.
    pub fn to_bytes(self) -> [u8; 6] {
        [
            self.protocol_min,
            self.protocol_max,
            self.protocol_current,
            self.delegate_min,
            self.delegate_max,
            self.delegate_current,
        ]
    }

    /// Decodes the six version bytes of an announcement.
    pub fn from_bytes(b: [u8; 6]) -> Self {
        Self {
            protocol_min: b[0],
            protocol_max: b[1],
            protocol_current: b[2],
            delegate_min: b[3],
            delegate_max: b[4],
            delegate_current: b[5],
        }
    }
}

/// A point-in-time view of a member. Cheap to clone, because the name and metadata are shared.
#[derive(Debug, Clone, PartialEq)]
pub struct Member {
    /// The member's name, which is unique in the cluster.
    pub name: Arc<str>,
    /// The announced address. An IPv4 address always appears as IPv4, even if it was announced in
    /// mapped form.
    pub addr: SocketAddr,
    /// The encoded tags. See [`Member::tags`].
    pub meta: Bytes,
    /// The member's status in Serf's view.
    pub status: Status,
    /// The member's state in the failure detector.
    pub state: State,
    /// When the detector's state last changed.
    pub state_since: Time,
    /// The member's incarnation. Only the member itself increments it, in order to refute.
    pub incarnation: u32,
    /// Lamport time of the last intent applied to the member.
    pub status_ltime: u64,
    /// Protocol versions.
    pub versions: Versions,
    /// The member's address on a network shared with this node ([`crate::Config::networks`]), if it
    /// differs from the announced address.
    pub route: Option<Arc<SocketAddr>>,
}

impl Member {
    /// Returns the address this node uses to reach the member.
    pub fn reached_at(&self) -> SocketAddr {
        self.route.as_deref().copied().unwrap_or(self.addr)
    }

    /// Decodes the member's tags.
    pub fn tags(&self) -> Tags {
        tags::decode(&self.meta)
    }

    /// A random ID that changes whenever the member's node is started. Compare it to find out
    /// whether the member has lost what it kept in memory.
    ///
    /// Only embedded nodes announce one, and only if their tags leave 9 of the 512 bytes. Agents do
    /// not, because each of their restarts would run the other members' handlers for updates.
    pub fn run(&self) -> Option<u64> {
        tags::run(&self.meta)
    }
}
