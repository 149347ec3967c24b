//! Application hooks that decide which members are admitted and how long departed members are
//! remembered.
//!
//! Source: Serf `merge_delegate.go` (`MergeDelegate`), `config.go` (`ReconnectTimeoutOverrider`);
//! memberlist `merge_delegate.go`, `alive_delegate.go`, `conflict_delegate.go`.

use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use thane_wire::gossip::{Alive, NodeState, ip_from_bytes};
use thane_wire::tags::{self, Tags};
use thiserror::Error;

use crate::api::member::{Member, State, Versions};

/// Hooks that let the application influence the node, set with [`crate::Config::delegate`]. Each
/// method's default implementation leaves the node's behavior unchanged.
///
/// The node calls the delegate while handling an input and cannot acknowledge probes in the
/// meantime, so every method must return quickly. A panic in the delegate stops the node. The
/// delegate manages its own state; a `Mutex` is enough, because the node is the only caller. A node
/// is only as deterministic as its delegate, so in a simulation the delegate should not read a
/// clock or use randomness.
///
/// ```
/// use std::sync::Arc;
/// use thane_core::{Candidate, Config, Delegate, Veto};
///
/// /// Keeps out members of other datacenters, regardless of which side starts the join.
/// #[derive(Debug)]
/// struct OneDataCentre(String);
///
/// impl Delegate for OneDataCentre {
///     fn admit_member(&self, member: &Candidate<'_>) -> Result<(), Veto> {
///         if member.tags().get("dc") == Some(&self.0) {
///             return Ok(());
///         }
///         Err(Veto::new(format!("{} is not of {}", member.name, self.0)))
///     }
/// }
///
/// let mut config = Config::lan("a", "127.0.0.1:7946".parse().unwrap());
/// config.delegate = Some(Arc::new(OneDataCentre("north".into())));
/// ```
pub trait Delegate: fmt::Debug + Send + Sync {
    /// Decides whether to admit a member that was just announced by gossip or in a state exchange.
    /// A veto makes the node ignore the announcement.
    ///
    /// This is called for every announcement, so it often sees the same member. It is not called
    /// for announcements of this node, although the default [`Delegate::admit_merge`] does pass it
    /// the peer's record of this node. A member that is vetoed after it was admitted eventually
    /// fails, because its refutations are ignored. (memberlist: `AliveDelegate.NotifyAlive`.)
    ///
    /// # Errors
    /// Returns a veto to reject the member.
    fn admit_member(&self, member: &Candidate<'_>) -> Result<(), Veto> {
        let _ = member;
        Ok(())
    }

    /// Decides whether to merge with the other side of a join. `members` holds every member that
    /// the peer knows, in any state, and may include a previous run of this node.
    ///
    /// This is called when this node joins a peer, when a peer joins this node, and when this node
    /// reconnects to a failed member. A veto aborts the exchange: no records are merged, and the
    /// peer receives the reason. The default passes each member to [`Delegate::admit_member`].
    /// (memberlist: `MergeDelegate.NotifyMerge`. Serf: `MergeDelegate`, which combines this method
    /// and [`Delegate::admit_member`].)
    ///
    /// # Errors
    /// Returns a veto to reject the merge.
    fn admit_merge(&self, members: &[Candidate<'_>]) -> Result<(), Veto> {
        members
            .iter()
            .try_for_each(|member| self.admit_member(member))
    }

    /// Reports a rejected claim to the name of `holder` from a different address. This is called
    /// for every such announcement, so expect repeated calls. If the name is this node's own, a
    /// cluster vote follows. (memberlist: `ConflictDelegate.NotifyConflict`.)
    fn name_conflict(&self, holder: &Member, claimant: &Candidate<'_>) {
        let _ = (holder, claimant);
    }

    /// Returns how long a member stays listed after it has failed or left (see [`Member::status`]).
    /// A failed member is retried periodically while it is listed.
    ///
    /// `default` is [`crate::Config::reconnect_timeout`] or [`crate::Config::tombstone_timeout`].
    /// This is called for each such member once per [`crate::Config::reap_interval`]. (Serf:
    /// `ReconnectTimeoutOverrider.ReconnectTimeout`.)
    fn forget_after(&self, member: &Member, default: Duration) -> Duration {
        let _ = member;
        default
    }
}

/// A rejection, with a reason that the peer can read.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("{reason}")]
pub struct Veto {
    reason: String,
}

impl Veto {
    /// Creates a veto with the given reason.
    pub fn new(reason: impl Into<String>) -> Self {
        Self {
            reason: reason.into(),
        }
    }

    /// Returns the reason.
    pub fn reason(&self) -> &str {
        &self.reason
    }
}

/// A member as a peer describes it, before this node has accepted the description.
#[derive(Debug, Clone, Copy, PartialEq)]
#[non_exhaustive]
pub struct Candidate<'a> {
    /// The member's name.
    pub name: &'a str,
    /// The announced address. An IPv4 address always appears as IPv4, even if it was announced in
    /// mapped form.
    pub addr: SocketAddr,
    /// The encoded tags. See [`Candidate::tags`].
    pub meta: &'a [u8],
    /// The member's state according to the sender. Always [`State::Alive`] in an announcement.
    pub state: State,
    /// The member's incarnation.
    pub incarnation: u32,
    /// The protocol versions, or all zeros if the sender does not know them.
    pub versions: Versions,
}

impl<'a> Candidate<'a> {
    /// Decodes the member's tags.
    pub fn tags(&self) -> Tags {
        tags::decode(self.meta)
    }

    /// Converts an announcement, replacing port 0 with `bind_port`. Returns `None` if the address
    /// is unusable.
    pub(crate) fn announced(alive: &Alive<'a>, bind_port: u16) -> Option<Self> {
        Some(Self {
            name: alive.node,
            addr: addr(alive.addr, alive.port, bind_port)?,
            meta: alive.meta.unwrap_or_default(),
            state: State::Alive,
            incarnation: alive.incarnation,
            versions: versions(alive.versions),
        })
    }

    /// Converts a record from a peer's table. Returns `None` for records that a merge would also
    /// skip.
    pub(crate) fn recorded(record: &NodeState<'a>, bind_port: u16) -> Option<Self> {
        let state = State::of(record.state)?;
        Some(Self {
            name: record.name,
            addr: addr(record.addr, record.port, bind_port)?,
            meta: record.meta.unwrap_or_default(),
            state,
            incarnation: record.incarnation,
            versions: versions(record.versions),
        })
    }
}

pub(crate) fn addr(ip: &[u8], port: u16, bind_port: u16) -> Option<SocketAddr> {
    let port = if port == 0 { bind_port } else { port };
    ip_from_bytes(ip).map(|ip| SocketAddr::new(ip.to_canonical(), port))
}

fn versions(bytes: &[u8]) -> Versions {
    bytes
        .first_chunk()
        .map_or_default(|six| Versions::from_bytes(*six))
}
