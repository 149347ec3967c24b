//! Decides which announcements reach the failure detector.
//!
//! If identities are required, only a member itself can set its address, tags and incarnation. Any
//! other member can still accuse that member or replay one of its earlier announcements, and the
//! member then refutes as usual.

use std::time::Duration;

use thane_wire::gossip::{Alive, Message, ip_from_bytes};
use thane_wire::secure::Refusal;

use crate::api::event::Path;
use crate::api::member::State;
use crate::api::notice::{Level, Subsystem};
use crate::context::Context;
use crate::node::Node;
use crate::node::detector::FailureDetector;
use crate::node::detector::membership::Provenance;
use crate::node::identities::Gatekeeper;
use crate::trust::announcement::Proof;
use crate::trust::signature::PublicKey;
use crate::util::time::Time;

/// Maximum number of announcements that wait for the record of their join token.
pub(in crate::node) const HELD_MAX: usize = 1024;
/// How long an announcement waits. After that, a state exchange delivers it together with the
/// record.
const HELD_TIME: Duration = Duration::from_secs(30);
/// Maximum size of an announcement that waits for its token's record. Genuine announcements are
/// smaller.
const HELD_BYTES_MAX: usize = 1400;

/// An announcement that gossip delivered ahead of its join token's record.
#[derive(Debug)]
pub(super) struct HeldAnnouncement {
    message: Vec<u8>,
    token: PublicKey,
    via: Path,
    since: Time,
}

impl Node {
    /// Checks the record of a member that a peer considers suspect, dead or left. Returns false if
    /// it must be dropped.
    pub(in crate::node) fn verify_departed_record(
        &mut self,
        record: &Alive<'_>,
        via: Path,
    ) -> bool {
        let Some(identities) = &self.cx.identities else {
            return true;
        };
        let Some(id) = self.cx.table.find(record.node) else {
            return true;
        };
        if id == self.cx.own {
            return acts_on_own_name(&mut self.cx, &mut self.detector, record);
        }
        let proof = Proof::attached_to(record);
        if proof.is_some_and(|proof| {
            identities
                .directory
                .ban(record.node, &proof.admission)
                .is_some()
        }) {
            // The name may have a new holder by now.
            return false;
        }
        let entry = &self.cx.table[id];
        let is_ahead = entry.state == State::Alive && record.incarnation > entry.incarnation;
        if identities.is_required && is_ahead && proof.is_some() && !is_elsewhere(&self.cx, record)
        {
            // The accusation counts only after the announcement that it refers to.
            self.announced(record, via);
        }
        true
    }

    /// Handles the announcements whose token has arrived, and drops those that have waited too
    /// long.
    pub(super) fn release_held_announcements(&mut self) {
        for (name, held) in std::mem::take(&mut self.gatekeeper.held) {
            let is_known = self
                .cx
                .identities
                .as_ref()
                .is_some_and(|it| it.directory.token(&held.token).is_some());
            if self.cx.now.since(held.since) > HELD_TIME {
                refuse_announcement(&mut self.cx, &name, &Refusal::UnknownToken.to_string());
            } else if !is_known {
                self.gatekeeper.held.insert(name, held);
            } else if let Ok(Message::Alive(alive)) = Message::decode(&held.message) {
                self.announced(&alive, held.via);
            }
        }
    }
}

impl Gatekeeper {
    /// Checks an announcement's signatures. Returns `None` if it must be dropped.
    pub(in crate::node) fn verify_announcement(
        &mut self,
        cx: &mut Context,
        detector: &mut FailureDetector,
        alive: &Alive<'_>,
        via: Path,
    ) -> Option<Provenance> {
        let Some(identities) = &cx.identities else {
            return Some(Provenance::default());
        };
        let known = cx.table.find(alive.node);
        if known == Some(cx.own) {
            return acts_on_own_name(cx, detector, alive).then(Provenance::default);
        }
        let is_required = identities.is_required;
        let known_role = known.and_then(|_| identities.announced_role(alive.node));
        // Gossip delivers most announcements several times, and a repeat changes nothing.
        let is_repeat = known.is_some_and(|id| alive.incarnation <= cx.table[id].incarnation);
        if is_repeat && matches!(known_role, Some(Ok(_))) && !is_elsewhere(cx, alive) {
            return Some(Provenance::default());
        }
        let Some(proof) = identities.verify(alive) else {
            if is_required {
                refuse_announcement(cx, alive.node, "it is not signed by that member");
            }
            return (!is_required).then(Provenance::default);
        };
        match identities.directory.role(alive.node, &proof.admission) {
            Ok(_) => {
                let overrides = match known_role {
                    Some(Ok(_)) => false,
                    Some(Err(Refusal::Revoked | Refusal::TokenClosed)) => true,
                    _ => is_required,
                };
                return Some(Provenance {
                    proof: Some(proof),
                    overrides,
                });
            }
            Err(reason @ (Refusal::Revoked | Refusal::TokenClosed)) => {
                refuse_announcement(cx, alive.node, &reason.to_string());
            }
            Err(_) if !is_required => {
                return Some(Provenance {
                    proof: Some(proof),
                    overrides: false,
                });
            }
            Err(Refusal::UnknownToken) => {
                self.hold_announcement(cx, alive, proof.admission.token, via);
            }
            Err(reason) => refuse_announcement(cx, alive.node, &reason.to_string()),
        }
        None
    }

    fn hold_announcement(
        &mut self,
        cx: &mut Context,
        alive: &Alive<'_>,
        token: PublicKey,
        via: Path,
    ) {
        let mut message = Vec::new();
        let held = &mut self.held;
        alive.encode(&mut message);
        if message.len() > HELD_BYTES_MAX
            || held.len() >= HELD_MAX && !held.contains_key(alive.node)
        {
            return refuse_announcement(cx, alive.node, &Refusal::UnknownToken.to_string());
        }
        held.insert(
            alive.node.into(),
            HeldAnnouncement {
                message,
                token,
                via,
                since: cx.now,
            },
        );
    }
}

/// Returns whether this node acts on a statement about its own name, by refuting it or by
/// looking for its holder.
fn acts_on_own_name(cx: &mut Context, detector: &mut FailureDetector, alive: &Alive<'_>) -> bool {
    let Some(identities) = cx.identities.as_ref().filter(|it| it.is_required) else {
        return true;
    };
    let is_elsewhere = is_elsewhere(cx, alive);
    if detector.may_refute(alive.incarnation) && !(is_elsewhere && detector.has_taken_name()) {
        return true;
    }
    let is_valid = |proof: Proof| {
        identities
            .directory
            .role(alive.node, &proof.admission)
            .is_ok()
    };
    if identities.verify(alive).is_some_and(is_valid) {
        detector.signed_incarnation = detector.signed_incarnation.max(alive.incarnation);
        return true;
    }
    refuse_announcement(
        cx,
        alive.node,
        "it is not signed with a valid identity for this node's name",
    );
    false
}

/// Returns whether an announcement gives a known member another address.
fn is_elsewhere(cx: &Context, alive: &Alive<'_>) -> bool {
    let known = cx.table.find(alive.node).zip(ip_from_bytes(alive.addr));
    known.is_some_and(|(id, ip)| FailureDetector::has_moved(cx, id, ip, alive.port))
}

fn refuse_announcement(cx: &mut Context, name: &str, reason: &str) {
    cx.count_identity(|counters| &mut counters.announcements_refused);
    cx.notice(
        Level::Warn,
        Subsystem::Memberlist,
        "announcement_refused",
        None,
        || format!("dropped an announcement of {name:?}: {reason}"),
    );
}
