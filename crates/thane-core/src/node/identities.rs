//! Member identities: turning them on, authenticated packets, and acting on the operator's records.
//!
//! | Part | Purpose |
//! | --- | --- |
//! | `handshake` | checking hellos, and streams that use the wrong transport |
//! | `announcements` | which announcements count |
//! | `spot_check` | routine state exchanges that avoid a handshake |
//! | `upkeep` | background handshakes, and the renewal of keys |
//! | `report` | getters |

mod announcements;
pub(super) mod handshake;
pub(crate) mod report;
mod spot_check;
mod upkeep;

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use thane_wire::Error;
use thane_wire::secure::DATAGRAM_OVERHEAD;

pub(super) use self::announcements::HELD_MAX;
use self::announcements::HeldAnnouncement;
pub(super) use self::handshake::KEYS_MAX;
use self::spot_check::SpotChecks;
use super::Node;
use crate::api::event::Cause;
use crate::api::identity::{Mode, PacketFault};
use crate::api::member::Status;
use crate::api::notice::{Level, Subsystem};
use crate::api::output::{ExchangeError, StreamId};
use crate::context::Context;
use crate::context::identities::crowd::Crowd;
use crate::context::identities::refusals::is_ban;
use crate::context::identities::{Identities, Peer, Sender};
use crate::layer::registry::Layers;
use crate::membership::capabilities::Capabilities;
use crate::trust::credential::Identity;
use crate::trust::record::{self, Record};
use crate::trust::signature::PublicKey;
use crate::util::time::Time;

/// The node's own state for identities. Shared state is in [`Identities`].
#[derive(Debug, Default)]
pub(super) struct Gatekeeper {
    /// The revision of the directory against which all peers and members were last checked.
    reviewed: u64,
    /// Announcements whose join token is not known yet, by name.
    held: BTreeMap<Arc<str>, HeldAnnouncement>,
    /// The members that are next in line for a background handshake.
    to_greet: VecDeque<Arc<str>>,
    is_greeting: bool,
    /// When another member last joined, not counting those that this node learned of in its own
    /// join.
    last_newcomer: Option<Time>,
    /// When this node was last in a crowd that other members were joining.
    last_crowd: Option<Time>,
    /// When a state exchange last asked for missing signatures.
    last_repair: Option<Time>,
    /// When a packet with an unknown key was last traced to its member.
    last_trace: Option<Time>,
    spot_checks: SpotChecks,
}

impl Gatekeeper {
    pub(super) fn held(&self) -> usize {
        self.held.len()
    }
}

impl Node {
    /// Turns identities on.
    pub(crate) fn start_identities(&mut self, identity: Identity, mode: Mode) -> Result<(), Error> {
        let name = identity.credential().name();
        let own = &self.cx.config.name;
        if name != own {
            return Err(Error::invalid(format!(
                "the identity belongs to {name:?}, but this member is {own:?}"
            )));
        }
        if mode == Mode::Off
            || !self
                .cx
                .config
                .abilities
                .has(Capabilities::layer(record::LAYER))
        {
            return Err(Error::invalid(
                "identities need operator keys, and the mode optional or required",
            ));
        }
        if self.cx.identities.is_some() || self.cx.table.len() > 1 || !self.cx.streams.is_empty() {
            return Err(Error::conflict(
                "identities can be turned on only once, before the node meets other members",
            ));
        }
        let token = identity.credential().record.clone();
        self.cx.identities = Some(Box::new(Identities::new(
            identity,
            mode == Mode::Required,
            self.cx.config.compression,
        )?));
        self.cx.config.abilities = self.cx.config.abilities | Capabilities::IDENTITY;
        merge_records(&mut self.cx, &mut self.layers, &[]);
        // After a change of the operator key, peers supply the record that was signed again.
        if self
            .cx
            .identities
            .as_mut()
            .is_some_and(|identities| identities.directory.offer(&token).is_ok())
        {
            share_token(&mut self.cx, &mut self.layers, &token.id);
        }
        self.announce_again();
        upkeep::schedule_upkeep(&mut self.cx);
        Ok(())
    }

    /// Switches between the modes optional and required.
    pub(crate) fn set_identity_mode(&mut self, mode: Mode) -> Result<(), Error> {
        let Some(identities) = self.cx.identities.as_mut().filter(|_| mode != Mode::Off) else {
            return Err(Error::invalid(
                "turning identities on or off needs a restart",
            ));
        };
        let is_required = mode == Mode::Required;
        if std::mem::replace(&mut identities.is_required, is_required) == is_required {
            return Ok(());
        }
        identities.revision += 1;
        identities.hints.clear();
        identities.crowd = Crowd::default();
        if is_required {
            // Until now, any accusation could raise an incarnation.
            for (name, proof) in &identities.proofs {
                if let Some(id) = self.cx.table.find(name).filter(|id| *id != self.cx.own) {
                    self.cx.table[id].incarnation = proof.incarnation;
                }
            }
            let plain = self
                .cx
                .streams
                .keys()
                .copied()
                .filter(|id| !self.cx.is_secure(*id));
            self.close_streams(plain.collect(), "this node now requires identities");
            // Serf members may have dropped the signature on its way to some members.
            self.announce_again();
            self.gatekeeper.greet_all(&mut self.cx);
            self.layers.tell_identities_required(&mut self.cx);
        }
        self.cx.notice(
            Level::Info,
            Subsystem::Memberlist,
            "identity_mode",
            None,
            || format!("identities are now {mode}"),
        );
        Ok(())
    }

    /// Closes streams that are no longer allowed. That is not a network failure, so it does not
    /// count as one.
    fn close_streams(&mut self, streams: Vec<StreamId>, reason: &str) {
        let failed = self.cx.counters.streams_failed;
        for id in streams {
            self.abort_stream(id, ExchangeError::Broken(reason.to_owned()));
        }
        self.cx.counters.streams_failed = failed;
    }

    pub(super) fn announce_again(&mut self) {
        if !self.detector.sent_leave && !self.detector.is_unannounced() {
            self.detector.announce_update(&mut self.cx, None);
        }
    }

    /// Handles a datagram that the driver has decrypted.
    pub(crate) fn secure_packet_arrived(
        &mut self,
        from: SocketAddr,
        keys: StreamId,
        packet: Bytes,
    ) {
        let Some(identities) = &mut self.cx.identities else {
            return;
        };
        let Some(pair) = identities.keys.get_mut(keys) else {
            return self.bad_packet_arrived(from, PacketFault::UnknownKey);
        };
        pair.seen_at = Some(from);
        // A member drops its keys for a peer that it no longer admits.
        identities.refusals.unresolved = None;
        identities.sender = Some(Sender {
            peer: pair.peer.clone(),
            keys: Some(keys),
        });
        self.cx.counters.packets_received += 1;
        self.cx.counters.packet_bytes_received += (packet.len() + DATAGRAM_OVERHEAD) as u64;
        let opened = identities.uncompressed.open_packet(packet);
        self.cx.confirm_keys(keys);
        self.packet_opened(from, opened);
    }

    /// Handles a datagram that the driver could not decrypt.
    pub(crate) fn bad_packet_arrived(&mut self, from: SocketAddr, fault: PacketFault) {
        let Some(Identities { counters, .. }) = self.cx.identities.as_deref_mut() else {
            return;
        };
        // Networks duplicate packets, and members restart, so only a forgery deserves a warning.
        let (counter, level, kind, problem) = match fault {
            PacketFault::UnknownKey => (
                &mut counters.packets_unknown_key,
                Level::Debug,
                "packet_unknown_key",
                "its key is unknown",
            ),
            PacketFault::Replayed => (
                &mut counters.packets_replayed,
                Level::Debug,
                "packet_replayed",
                "it has arrived before",
            ),
            PacketFault::Forged => (
                &mut counters.packets_forged,
                Level::Warn,
                "packet_forged",
                "it failed authentication",
            ),
        };
        *counter += 1;
        self.cx
            .notice(level, Subsystem::Memberlist, kind, None, || {
                format!("dropped a packet from {from}: {problem}")
            });
        if fault == PacketFault::UnknownKey {
            self.gatekeeper.replace_unknown_keys(&mut self.cx, from);
        }
    }

    /// Runs at the end of every input.
    pub(super) fn settle_identities(&mut self) {
        if let Some(identities) = &mut self.cx.identities {
            identities.sender = None;
            self.review_identities();
        }
    }

    /// Applies a change of the directory to all streams, keys and members.
    fn review_identities(&mut self) {
        let Some(identities) = &mut self.cx.identities else {
            return;
        };
        let revision = identities.directory.revision();
        if std::mem::replace(&mut self.gatekeeper.reviewed, revision) == revision {
            return;
        }
        identities.revision += 1;
        identities.refusals.own_ban = identities.own_refusal().filter(|reason| is_ban(*reason));
        let Identities {
            directory,
            streams,
            keys,
            proofs,
            ..
        } = &**identities;
        // A peer whose role has changed gets the new role with its next handshake.
        let is_outdated =
            |peer: &Peer| directory.role(&peer.name, &peer.admission) != Ok(peer.role);
        let streams = streams
            .iter()
            .filter(|(_, state)| state.peer.as_deref().is_some_and(is_outdated));
        let streams: Vec<_> = streams.map(|(id, _)| *id).collect();
        let keys: Vec<_> = keys
            .iter()
            .filter(|pair| is_outdated(&pair.peer))
            .map(|pair| pair.id)
            .collect();
        let banned = proofs
            .iter()
            .filter_map(|(name, it)| Some((name.clone(), directory.ban(name, &it.admission)?)));
        let banned: Vec<_> = banned.collect();
        self.close_streams(streams, "the operator has changed or revoked its identity");
        for id in keys {
            self.cx.drop_keys(id);
        }
        for (name, reason) in banned {
            let Some(id) = self.cx.table.find(&name) else {
                continue;
            };
            if id == self.cx.own {
                self.cx.notice(
                    Level::Error,
                    Subsystem::Memberlist,
                    "identity_revoked",
                    None,
                    || format!("other members no longer admit this node: {reason}"),
                );
            } else if self.cx.table[id]
                .status
                .is_some_and(|status| status != Status::Left)
            {
                self.cx
                    .count_identity(|counters| &mut counters.members_expelled);
                let member = Some(name.clone());
                self.cx.notice(
                    Level::Warn,
                    Subsystem::Memberlist,
                    "member_expelled",
                    member,
                    || format!("removing {name} from the cluster: {reason}"),
                );
                self.detector.expel(&mut self.cx, id, Cause::Revoked);
            }
        }
        self.release_held_announcements();
    }
}

/// Returns whether a packet without datagram keys must be dropped, and reports it if so.
pub(super) fn refuses_plain_packet(cx: &mut Context, from: SocketAddr) -> bool {
    if !cx.requires_identities() {
        return false;
    }
    cx.count_identity(|counters| &mut counters.plain_packets_refused);
    cx.notice(
        Level::Warn,
        Subsystem::Memberlist,
        "plain_packet_refused",
        None,
        || {
            format!(
                "dropped a packet from {from}: identities are required, and it is not \
                     authenticated"
            )
        },
    );
    true
}

/// Passes records to the layer that verifies, stores and spreads them. The layer then updates
/// the directory.
fn merge_records(cx: &mut Context, layers: &mut Layers, records: &[Record]) {
    layers.call(cx, record::LAYER, |layer, cx| {
        layer.merge_operator_records(cx, records);
    });
}

/// Spreads the record of a token that a credential has introduced.
fn share_token(cx: &mut Context, layers: &mut Layers, id: &PublicKey) {
    let token = cx
        .identities
        .as_ref()
        .and_then(|identities| identities.directory.token(id));
    let record = token.map(|token| token.record.clone());
    merge_records(cx, layers, record.as_slice());
}
