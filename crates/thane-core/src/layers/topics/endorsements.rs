//! Ties signing keys to [member identities](crate::identity), which replaces trust on first use.
//!
//! A member signs its topic key with its identity, and a voter does the same for the keys of the
//! authority. If identities are required, a message counts only if its key has such an endorsement.
//! The endorsing member must still be valid, or the operator must have listed it as a former
//! publisher when its token was closed.
//!
//! On the wire, endorsements are appended after the claims and messages that need them, so earlier
//! releases ignore them.

use std::collections::BTreeSet;
use std::sync::Arc;

use thane_wire::CollectExt;
use thane_wire::wire::{self, Writer, wire};

use super::Topics;
use super::authority::is_authority;
use super::keys::{Claim, MemberKey, PublicKey, Signed, Trust};
use super::limits::TURN_ENDORSEMENTS_MAX;
use super::messages::Packet;
use crate::layer::LayerContext;
use crate::trust::credential::{AdmissionGrant, Identity};
use crate::trust::directory::Directory;
use crate::trust::grant::{Admitted, Role};
use crate::trust::signature::{Label, Signature, is_signed};

/// A member's statement that a key may sign messages in a publisher's name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Endorsement {
    pub(super) publisher: Arc<str>,
    pub(super) key: PublicKey,
    /// When the key was created, in milliseconds since the Unix epoch.
    pub(super) made: u64,
    by: Arc<str>,
    admission: AdmissionGrant,
    signature: Signature,
}

wire! {
    struct Endorsement[8] { publisher, key, made, by, admission, signature }
}

impl Endorsement {
    fn new(identity: &Identity, publisher: &Arc<str>, key: PublicKey, made: u64) -> Self {
        let credential = identity.credential();
        let signature = identity.sign(Label::TopicKey, &statement(publisher, &key, made));
        let by = credential.name().into();
        Self {
            publisher: publisher.clone(),
            key,
            made,
            by,
            admission: credential.admission,
            signature,
        }
    }

    fn is_signed(&self) -> bool {
        let statement = statement(&self.publisher, &self.key, self.made);
        self.admission.is_signed_for(&self.by)
            && is_signed(
                &self.admission.key,
                Label::TopicKey,
                &statement,
                &self.signature,
            )
    }

    /// Returns whether the signer may currently speak for the publisher.
    pub(super) fn is_valid(&self, cx: &LayerContext<'_>) -> bool {
        may_endorse(cx, &self.by, &self.admission, &self.publisher)
    }
}

fn may_endorse(
    cx: &LayerContext<'_>,
    by: &str,
    admission: &AdmissionGrant,
    publisher: &str,
) -> bool {
    if is_authority(publisher) {
        cx.role_by(by, admission) == Some(Role::Voter)
    } else {
        by == publisher && cx.accepts_messages_of(by, admission)
    }
}

fn statement(publisher: &str, key: &PublicKey, made: u64) -> Vec<u8> {
    let mut out = Vec::new();
    Writer::rpc(&mut out).str(publisher).bytes(key).uint(made);
    out
}

impl Topics {
    pub(super) fn is_endorsed(
        &self,
        cx: &LayerContext<'_>,
        publisher: &str,
        key: &PublicKey,
    ) -> bool {
        self.members
            .endorsements(publisher)
            .iter()
            .any(|it| it.key == *key && it.is_valid(cx))
    }

    /// Returns the identities that the retained messages of signed topics depend on.
    pub(crate) fn publisher_identities(&self, directory: &Directory) -> Vec<Admitted> {
        let members = self
            .signed_publishers()
            .into_iter()
            .filter(|member| !is_authority(member));
        let endorsements = members.flat_map(|member| self.members.endorsements(member));
        let valid = endorsements.filter(|it| directory.accepts_messages_of(&it.by, &it.admission));
        valid
            .map(|Endorsement { by, admission, .. }| Admitted {
                name: by.to_string(),
                key: admission.key,
                token: admission.token,
            })
            .collect_set()
            .into_iter()
            .collect()
    }

    /// Checks a signature against the publisher's endorsed keys. An endorsement may still be on its
    /// way, so the result is never a definite no.
    pub(super) fn is_signed_by_endorsed(
        &self,
        cx: &LayerContext<'_>,
        publisher: &str,
        is_signed_by: impl Fn(&PublicKey) -> bool,
    ) -> Signed {
        let mut valid = self
            .members
            .endorsements(publisher)
            .iter()
            .filter(|it| it.is_valid(cx));
        match valid.find(|it| is_signed_by(&it.key)) {
            Some(it) if self.members.trust_in(publisher, &it.key) == Some(Trust::Distrusted) => {
                Signed::Doubted
            }
            Some(_) => Signed::Yes,
            None => Signed::Unknown,
        }
    }

    /// Merges an endorsement from another member. Returns whether it is new.
    pub(super) fn merge_endorsement(
        &mut self,
        cx: &mut LayerContext<'_>,
        endorsement: &Endorsement,
    ) -> bool {
        if cx.own_identity().is_none()
            || self.is_endorsed(cx, &endorsement.publisher, &endorsement.key)
        {
            return false;
        }
        // Other members may not have learned yet that the signer is revoked, so an invalid
        // endorsement does not indicate an attack.
        if !endorsement.is_valid(cx) {
            return false;
        }
        if !endorsement.is_signed() {
            cx.drop_message("topic_endorsement", || {
                format!(
                    "dropped a key for {:?}: its endorsement is forged",
                    endorsement.publisher
                )
            });
            return false;
        }
        let is_new = self.store_endorsement(cx, endorsement.clone());
        if is_new {
            self.retry_unresolved(cx);
        }
        is_new
    }

    fn store_endorsement(&mut self, cx: &LayerContext<'_>, endorsement: Endorsement) -> bool {
        let publisher = endorsement.publisher.clone();
        let is_stored = self
            .members
            .endorse(endorsement, |known| known.is_valid(cx));
        if is_stored {
            self.persistence.member_changed(&publisher);
            self.unendorsed.forget(&publisher);
        }
        is_stored
    }

    /// Endorses the keys that this member holds, unless they have a valid endorsement. An
    /// endorsement by another voter becomes invalid if that voter is revoked.
    pub(super) fn endorse_own_keys(&mut self, cx: &LayerContext<'_>) {
        let Some(identity) = cx.own_identity() else {
            return;
        };
        let own = self
            .own_key
            .iter()
            .filter(|own| self.members.knows(&own.claim.member));
        let mut missing = Vec::new();
        for Claim {
            member,
            key,
            made,
            before,
            ..
        } in own.chain(self.authority.values()).map(|own| &own.claim)
        {
            // Messages that were signed before the last rotation may still be in a topic.
            let earlier = before.map(|(key, _signature)| (key, made.saturating_sub(1)));
            for (key, made) in [(*key, *made)].into_iter().chain(earlier) {
                let credential = identity.credential();
                if !self.is_endorsed(cx, member, &key)
                    && may_endorse(cx, credential.name(), &credential.admission, member)
                {
                    missing.push(Endorsement::new(identity, member, key, made));
                }
            }
        }
        for endorsement in missing {
            self.store_endorsement(cx, endorsement);
        }
    }

    /// Gossips the endorsements of this member's keys once. Peers that already know a key would
    /// otherwise get the endorsement only after they have missed a message.
    pub(super) fn spread_endorsements(&mut self, cx: &mut LayerContext<'_>) {
        if cx.own_identity().is_none() || cx.live() < 2 {
            return;
        }
        let claims = self
            .own_key
            .iter()
            .chain(self.authority.values())
            .map(|own| &own.claim);
        let is_due = |claim: &&Claim| {
            !self.spread_keys.contains(&claim.key) && self.members.knows(&claim.member)
        };
        for claim in claims.filter(is_due).cloned().collect::<Vec<_>>() {
            self.spread_keys.insert(claim.key);
            // If the endorsement does not fit in a packet, it travels with the first message that
            // is fetched.
            _ = cx.spread(&self.claim_packet(cx, &claim));
        }
    }

    /// Lists all keys. If identities are required, a key without an endorsement is not trusted,
    /// however it arrived.
    pub(super) fn list_keys(&mut self, cx: &LayerContext<'_>) -> Vec<MemberKey> {
        self.endorse_own_keys(cx);
        let mut keys = self.members.all();
        for key in keys
            .iter_mut()
            .filter(|key| key.trust != Trust::Distrusted && cx.requires_identities())
        {
            key.trust = if self.is_endorsed(cx, &key.member, &key.key) {
                Trust::Trusted
            } else {
                Trust::Doubted
            };
        }
        keys
    }

    /// Encodes the packet that announces a key, followed by its endorsement.
    pub(super) fn claim_packet(&mut self, cx: &LayerContext<'_>, claim: &Claim) -> Vec<u8> {
        self.endorse_own_keys(cx);
        let endorsement = self
            .members
            .endorsements(&claim.member)
            .iter()
            .find(|it| it.key == claim.key);
        [
            Packet::claim(claim),
            endorsement.map_or_default(wire::encode),
        ]
        .concat()
    }

    /// Returns the endorsements with which a peer can verify these publishers, as many as fit in
    /// one message.
    pub(super) fn endorsements_for(
        &mut self,
        cx: &LayerContext<'_>,
        publishers: &[Arc<str>],
    ) -> Vec<Endorsement> {
        if cx.own_identity().is_none() {
            return Vec::new();
        }
        self.endorse_own_keys(cx);
        let mut seen = BTreeSet::new();
        let distinct = publishers
            .iter()
            .filter(|publisher| seen.insert(*publisher));
        let all = distinct.flat_map(|publisher| self.members.endorsements(publisher));
        all.filter(|it| it.is_valid(cx))
            .take(TURN_ENDORSEMENTS_MAX)
            .cloned()
            .collect()
    }
}
