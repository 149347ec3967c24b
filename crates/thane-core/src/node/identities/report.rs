//! Getters for the state of identities.

use std::sync::Arc;

use thane_wire::CollectExt;
use thane_wire::secure::Refusal;

use crate::api::identity::{IdentityCounters, Mode};
use crate::api::member::Status;
use crate::context::identities::refusals::{Exclusion, RefusedPeer};
use crate::context::identities::{Identities, LastRefusal};
use crate::membership::capabilities::Capabilities;
use crate::membership::entry::Entry;
use crate::node::Node;
use crate::trust::credential::{AdmissionGrant, Credential};
#[cfg(feature = "layers")]
use crate::trust::directory::Directory;
use crate::trust::grant::{Grant, Role};
use crate::trust::signature::PublicKey;

/// Everything that a node knows about identities.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct IdentityReport {
    /// The node's mode.
    pub mode: Mode,
    /// The node's own credential.
    pub own: Credential,
    /// The reason that credential is invalid, according to the node's own records.
    pub own_refusal: Option<Refusal>,
    /// The most recent refusal of the node by a peer, unless a peer has admitted the node since
    /// then.
    pub last_refusal: Option<LastRefusal>,
    /// The hosts that the node has refused in the last two minutes, and has not admitted since.
    pub refused_peers: Vec<RefusedPeer>,
    /// Every listed member in any status, including this node, ordered by name.
    pub members: Vec<MemberIdentity>,
    /// The revoked member keys.
    pub revoked: Vec<Revocation>,
    /// The join tokens that have been used or closed.
    pub tokens: Vec<TokenInfo>,
}

/// The identity of one member.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemberIdentity {
    /// The member's name.
    pub name: Arc<str>,
    /// Its status.
    pub status: Status,
    /// What its announcement proves.
    pub standing: Standing,
}

/// What a member's latest announcement proves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Standing {
    /// It is signed with a valid credential.
    Valid {
        /// The member key.
        key: PublicKey,
        /// The ID of the join token.
        token: PublicKey,
        /// The member's role.
        role: Role,
    },
    /// It is signed, but the credential is not accepted.
    Refused {
        /// The member key.
        key: PublicKey,
        /// The ID of the join token.
        token: PublicKey,
        /// Why it is not accepted.
        reason: Refusal,
    },
    /// The member announces an identity, but its signature has not arrived. The node fetches it in
    /// the background.
    Unsigned,
    /// The member has no identity.
    Missing,
}

/// A member key that the operator has revoked.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Revocation {
    /// The key.
    pub key: PublicKey,
    /// The name that the member had.
    pub name: String,
}

/// A join token.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TokenInfo {
    /// The token's ID.
    pub id: PublicKey,
    /// Its names and role, or `None` if only the record that closes it is known.
    pub grant: Option<Grant>,
    /// Whether it admits no more members.
    pub is_closed: bool,
}

impl Node {
    /// Returns how this node uses identities.
    pub fn identity_mode(&self) -> Mode {
        self.cx.identity_mode()
    }

    /// Returns the role of a member, in any status, whose announcement is signed with a valid
    /// credential.
    pub fn role_of(&self, name: &str) -> Option<Role> {
        self.cx.role_of(name)
    }

    /// Returns every member for which [`Node::role_of`] has a result, ordered by name.
    pub fn roles(&self) -> impl Iterator<Item = (Arc<str>, Role)> + '_ {
        let names = self
            .cx
            .identities
            .iter()
            .flat_map(|identities| identities.proofs.keys());
        names.filter_map(|name| Some((name.clone(), self.cx.role_of(name)?)))
    }

    /// Returns a number that changes whenever the mode or a member's role may have changed.
    pub fn identity_revision(&self) -> u64 {
        self.cx
            .identities
            .as_ref()
            .map_or(0, |identities| identities.revision)
    }

    /// Returns the reason if the cluster has shut this node out, so that its changes would reach no
    /// member.
    pub fn exclusion(&self) -> Option<Exclusion> {
        self.cx
            .identities
            .as_ref()?
            .refusals
            .exclusion(self.cx.now, self.cx.table.live().saturating_sub(1))
    }

    #[cfg(feature = "layers")]
    pub(crate) fn directory(&self) -> Option<&Directory> {
        self.cx
            .identities
            .as_ref()
            .map(|identities| &identities.directory)
    }

    /// Returns the counts of handshakes and refusals.
    pub fn identity_counters(&self) -> IdentityCounters {
        self.cx
            .identities
            .as_ref()
            .map_or_default(|identities| identities.counters)
    }

    /// Returns the identities of all members, or `None` if identities are off.
    pub fn identity_report(&self) -> Option<IdentityReport> {
        let identities = self.cx.identities.as_ref()?;
        let directory = &identities.directory;
        let own = identities.own.credential();
        let listed = self.cx.table.iter().filter_map(|(_, entry)| {
            Some(MemberIdentity {
                name: entry.name.clone(),
                status: entry.status?,
                standing: standing(identities, entry),
            })
        });
        let mut members: Vec<_> = listed.collect();
        members.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        let revoked = directory.revoked().iter().map(|(key, record)| Revocation {
            key: *key,
            name: String::from_utf8_lossy(record.body()).into_owned(),
        });
        let ids = directory
            .tokens()
            .map(|token| &token.id)
            .chain(directory.closed())
            .collect_set();
        let tokens = ids.into_iter().map(|id| TokenInfo {
            id: *id,
            grant: directory.token(id).map(|token| token.grant.clone()),
            is_closed: directory.is_closed(id),
        });
        Some(IdentityReport {
            mode: self.identity_mode(),
            own: own.clone(),
            own_refusal: identities.own_refusal(),
            refused_peers: identities.refusals.recent_peers(self.cx.now),
            last_refusal: identities.last_refusal,
            members,
            revoked: revoked.collect(),
            tokens: tokens.collect(),
        })
    }
}

fn standing(identities: &Identities, entry: &Entry) -> Standing {
    let Some(proof) = identities.proofs.get(&entry.name) else {
        return if entry.abilities.has(Capabilities::IDENTITY) {
            Standing::Unsigned
        } else {
            Standing::Missing
        };
    };
    let AdmissionGrant { key, token, .. } = proof.admission;
    match identities.directory.role(&entry.name, &proof.admission) {
        Ok(role) => Standing::Valid { key, token, role },
        Err(reason) => Standing::Refused { key, token, reason },
    }
}
