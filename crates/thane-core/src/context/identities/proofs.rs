//! Signing this node's announcements, and verifying and keeping the signatures of other members.

use thane_wire::gossip::{Alive, ip_bytes};
use thane_wire::secure::Refusal;

use super::Identities;
use crate::context::Context;
use crate::membership::capabilities::Capabilities;
use crate::trust::announcement::Proof;
use crate::trust::credential::AdmissionGrant;
use crate::trust::grant::Role;
use crate::util::member_id::MemberId;

impl Identities {
    /// Returns whether the token has signed this name and key. A signature that is already known is
    /// not verified again.
    pub(crate) fn is_admitted(&self, name: &str, admission: &AdmissionGrant) -> bool {
        self.proofs
            .get(name)
            .is_some_and(|known| known.admission == *admission)
            || self
                .keys
                .of(name)
                .iter()
                .any(|pair| pair.peer.admission == *admission)
            || admission.is_signed_for(name)
    }

    /// Returns an announcement's proof if both of its signatures are valid. The token may still be
    /// unknown or closed.
    pub(crate) fn verify(&self, alive: &Alive<'_>) -> Option<Proof> {
        let proof = Proof::attached_to(alive)?;
        (self.is_admitted(alive.node, &proof.admission) && proof.signs(alive)).then_some(proof)
    }

    /// Checks the credential with which a member signed its announcement. Returns `None` if the
    /// announcement is unsigned.
    pub(crate) fn announced_role(&self, name: &str) -> Option<Result<Role, Refusal>> {
        Some(self.directory.role(name, &self.proofs.get(name)?.admission))
    }
}

impl Context {
    pub(crate) fn proof_of(&self, name: &str) -> Option<&Proof> {
        self.identities.as_ref()?.proofs.get(name)
    }

    /// The role of a member whose announcement is signed with a valid credential.
    pub(crate) fn role_of(&self, name: &str) -> Option<Role> {
        self.identities.as_ref()?.announced_role(name)?.ok()
    }

    /// Returns whether a member's entry lacks the signature of the key with which that member
    /// authenticates. Digests do not reveal a missing signature, because they must match the
    /// digests that 0.1.4 computes.
    pub(crate) fn is_proof_outdated(&self, id: MemberId) -> bool {
        let (Some(identities), entry) = (&self.identities, &self.table[id]) else {
            return false;
        };
        let mut pairs = identities.keys.of(&entry.name).iter();
        let newest = pairs
            .rfind(|pair| pair.peer.addr == entry.addr())
            .map(|pair| pair.peer.admission);
        self.proof_of(&entry.name)
            .is_none_or(|proof| newest.is_some_and(|newest| newest != proof.admission))
    }

    /// Returns the version bytes with which to forward a member's announcement.
    pub(crate) fn announced_versions(&self, id: MemberId) -> Vec<u8> {
        let versions = self.table[id].identity().version_bytes();
        self.proof_of(&self.table[id].name)
            .map_or_else(|| versions.to_vec(), |proof| proof.behind(&versions))
    }

    /// Signs this node's entry. Call it after every change to the entry or its incarnation.
    pub(crate) fn sign_announcement(&mut self) {
        let Some(identities) = &mut self.identities else {
            return;
        };
        let entry = &self.table[self.own];
        let (ip, len) = ip_bytes(entry.ip);
        let alive = Alive {
            incarnation: entry.incarnation,
            node: &entry.name,
            addr: &ip[..len],
            port: entry.port,
            meta: Some(&entry.meta),
            versions: &entry.identity().version_bytes(),
        };
        identities
            .proofs
            .insert(entry.name.clone(), Proof::sign(&identities.own, &alive));
    }

    /// Stores the proof of the announcement that a member's entry now holds, or removes the proof
    /// of an earlier announcement.
    pub(crate) fn set_proof(&mut self, id: MemberId, proof: Option<Proof>) {
        let Some(identities) = &mut self.identities else {
            return;
        };
        let entry = &self.table[id];
        let before = match proof {
            Some(proof) => identities.proofs.insert(entry.name.clone(), proof),
            None => identities.proofs.remove(&entry.name),
        };
        identities.revision +=
            u64::from(before.map(|it| it.admission) != proof.map(|it| it.admission));
        identities.hints.remove(&entry.reached_at());
        // Serf members drop all capabilities when they forward a record, so an empty set proves
        // nothing. A member has turned its identity off only if it still announces other
        // capabilities.
        if entry.abilities != Capabilities::NONE && !entry.abilities.has(Capabilities::IDENTITY) {
            let name = entry.name.clone();
            self.drop_keys_of(&name);
        }
    }
}
