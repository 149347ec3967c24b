//! The state of member identities that all parts of the node share. It exists only while identities
//! are on.
//!
//! | Part | Purpose |
//! | --- | --- |
//! | `transport` | choosing TLS or Serf's protocol for each stream and packet |
//! | `keys` | the datagram keys that the driver holds, by member |
//! | `crowd` | avoiding handshakes while many members join |
//! | `proofs` | the signatures of the announcements in the member table |
//! | `refusals` | whether this node is shut out, and which hosts it has refused |

pub(crate) mod crowd;
pub(crate) mod keys;
mod proofs;
pub(crate) mod refusals;
pub(crate) mod transport;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use thane_wire::Error;
use thane_wire::packet::{Codec, CodecConfig};
use thane_wire::secure::Refusal;

use self::crowd::Crowd;
use self::keys::DatagramKeys;
use self::refusals::Refusals;
use self::transport::{StreamState, Transport, Waiting};
use super::Context;
use crate::api::identity::{IdentityCounters, Mode};
use crate::api::notice::{Level, Subsystem};
use crate::api::output::StreamId;
use crate::trust::announcement::Proof;
use crate::trust::credential::{AdmissionGrant, Identity};
use crate::trust::directory::Directory;
use crate::trust::grant::Role;
use crate::util::time::Time;

/// A member that has authenticated in a handshake. It need not be in the member table.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Peer {
    pub(crate) name: Arc<str>,
    pub(crate) admission: AdmissionGrant,
    pub(crate) role: Role,
    /// The address that the peer advertises, which distinguishes two machines with the same name.
    pub(crate) addr: SocketAddr,
}

/// The origin of the packet or stream data that is being handled.
#[derive(Debug, Clone)]
pub(crate) struct Sender {
    pub(crate) peer: Arc<Peer>,
    /// The keys that decrypted the packet. The peer is therefore known to have them.
    pub(crate) keys: Option<StreamId>,
}

/// A peer's refusal of this node's credential.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct LastRefusal {
    /// The peer's address.
    pub by: SocketAddr,
    /// When it refused.
    pub at: Time,
    /// The reason that it gave. The peer has not authenticated, so the reason is only for display.
    pub reason: Refusal,
}

#[derive(Debug)]
pub(crate) struct Identities {
    pub(crate) is_required: bool,
    /// True until the first upkeep, a minute after the start.
    pub(crate) is_starting: bool,
    /// When this node's last outbound handshake ended, and how long it took.
    last_handshake: (Time, Duration),
    pub(crate) crowd: Crowd,
    pub(crate) own: Identity,
    pub(crate) directory: Directory,
    /// The generation of the operator records with which the directory was last updated.
    #[cfg_attr(
        not(feature = "layers"),
        expect(dead_code, reason = "the operator layer reads it")
    )]
    pub(crate) records_generation: Option<u64>,
    /// Frames the messages inside TLS, without the label and the gossip key.
    pub(crate) codec: Codec,
    /// Like `codec`, but for datagrams and member records, which consist mostly of signatures and
    /// do not compress.
    pub(crate) uncompressed: Codec,
    pub(crate) counters: IdentityCounters,
    pub(crate) last_refusal: Option<LastRefusal>,
    pub(crate) refusals: Refusals,
    /// Increases whenever the mode or a member's role may have changed.
    pub(crate) revision: u64,
    pub(crate) sender: Option<Sender>,
    /// The verified signature of each member's announcement, including this node's. Whether its
    /// credential is still valid depends on the directory.
    pub(crate) proofs: BTreeMap<Arc<str>, Proof>,
    pub(crate) keys: DatagramKeys,
    /// Packets that wait for a handshake, by receiver.
    pub(crate) waiting: BTreeMap<(Arc<str>, SocketAddr), Waiting>,
    /// An entry outlives [`Context::take_stream`], because a reply may still be written.
    pub(crate) streams: BTreeMap<StreamId, StreamState>,
    /// The node's ID for each stream that the driver knows by another ID, because it was dialed
    /// again.
    pub(crate) redialed: BTreeMap<StreamId, StreamId>,
    /// The transport that each address turned out to need. It overrides what the member at that
    /// address announces.
    pub(crate) hints: BTreeMap<SocketAddr, Transport>,
}

impl Identities {
    pub(crate) fn new(own: Identity, is_required: bool, compression: bool) -> Result<Self, Error> {
        let codec = |compression| {
            Codec::new(CodecConfig {
                compression,
                ..CodecConfig::default()
            })
            .map_err(|error| Error::internal(error.to_string()))
        };
        Ok(Self {
            is_required,
            is_starting: true,
            last_handshake: (Time::ZERO, Duration::ZERO),
            crowd: Crowd::default(),
            own,
            directory: Directory::default(),
            records_generation: None,
            codec: codec(compression)?,
            uncompressed: codec(false)?,
            counters: IdentityCounters::default(),
            last_refusal: None,
            refusals: Refusals::default(),
            revision: 1,
            sender: None,
            proofs: BTreeMap::new(),
            keys: DatagramKeys::default(),
            waiting: BTreeMap::new(),
            streams: BTreeMap::new(),
            redialed: BTreeMap::new(),
            hints: BTreeMap::new(),
        })
    }

    /// Returns the reason that this node's credential is invalid, according to its own records.
    pub(crate) fn own_refusal(&self) -> Option<Refusal> {
        let own = self.own.credential();
        match self.directory.role(own.name(), &own.admission) {
            // The node has offered its own token's record, so the token can be unknown only if it
            // was retired, or its operator key is not trusted.
            Err(Refusal::UnknownToken) if self.directory.is_retired(&own.record) => {
                Some(Refusal::TokenClosed)
            }
            Err(Refusal::UnknownToken) => Some(Refusal::UntrustedOperator),
            verdict => verdict.err(),
        }
    }
}

impl Context {
    pub(crate) fn identity_mode(&self) -> Mode {
        match &self.identities {
            None => Mode::Off,
            Some(identities) if identities.is_required => Mode::Required,
            Some(_) => Mode::Optional,
        }
    }

    pub(crate) fn requires_identities(&self) -> bool {
        self.identity_mode() == Mode::Required
    }

    /// The member that sent the packet or stream data being handled, if it has authenticated.
    pub(crate) fn sender(&self) -> Option<&Peer> {
        Some(&self.identities.as_ref()?.sender.as_ref()?.peer)
    }

    /// Returns whether identities are required, and the input being handled does not come from this
    /// member.
    pub(crate) fn is_from_another(&self, name: &str) -> bool {
        self.requires_identities() && self.sender().is_some_and(|sender| *sender.name != *name)
    }

    /// Returns whether a message must be dropped because it names another member as its sender. If
    /// so, reports the drop.
    pub(crate) fn is_impersonation(&mut self, claimed: &str, what: &str) -> bool {
        let Some(sender) = self.sender().filter(|_| self.is_from_another(claimed)) else {
            return false;
        };
        let sender = sender.name.clone();
        self.count_identity(|counters| &mut counters.impersonations);
        self.notice(
            Level::Warn,
            Subsystem::Memberlist,
            "impersonation",
            Some(sender.clone()),
            || format!("dropped {what} from {sender} that claims to be from {claimed:?}"),
        );
        true
    }

    pub(crate) fn count_identity(
        &mut self,
        counter: impl FnOnce(&mut IdentityCounters) -> &mut u64,
    ) {
        if let Some(identities) = &mut self.identities {
            *counter(&mut identities.counters) += 1;
        }
    }
}
