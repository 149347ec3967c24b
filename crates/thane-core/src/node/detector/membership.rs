//! The state machine of SWIM: alive and dead members. It continues in `suspects` and `refutation`.
//!
//! Source: memberlist `state.go` (aliveNode, deadNode). The order of the
//! guards is part of the protocol, and tests compare it with recorded transitions.

use std::net::{IpAddr, SocketAddr};

use thane_wire::gossip::{self, Alive, Dead, ip_bytes, ip_from_bytes};

use crate::api::delegate::{Candidate, Veto};
use crate::api::event::{Cause, Event, Path};
use crate::api::member::{State, Status};
use crate::api::notice::{Level, Subsystem};
use crate::api::output::OpId;
use crate::context::Context;
use crate::gossip::broadcast_queue::Message;
use crate::membership::capabilities::Capabilities;
use crate::membership::entry::Entry;
use crate::membership::identity::Announced;
use crate::membership::networks;
use crate::node::detector::FailureDetector;
use crate::node::detector::check::REFUSING_MAX;
use crate::node::detector::claims::Holder;
use crate::trust::announcement::Proof;
use crate::util::encoded;
use crate::util::member_id::{MEMBERS_MAX, MemberId};

/// Fraction of a dead member's retention time after which its name is free. It is less than 1
/// because members learn of a death at different times.
const NAME_RELEASE_SHARE: f64 = 0.9;

/// What is known about the author of an announcement.
#[derive(Debug, Clone, Copy, Default)]
pub(in crate::node) struct Provenance {
    /// Its signatures, if they were verified.
    pub(in crate::node) proof: Option<Proof>,
    /// Whether the announcement replaces the member's entry regardless of incarnation, because no
    /// valid identity has signed the entry.
    pub(in crate::node) overrides: bool,
}

/// The result of handling an announcement.
#[derive(Debug, Clone, Copy, Default)]
pub(in crate::node) struct Announcement {
    /// Whether the member was completely unknown.
    pub(in crate::node) is_first: bool,
    /// Whether the detector did not know the member or had forgotten it.
    pub(in crate::node) is_new: bool,
}

impl FailureDetector {
    // ---- alive ----

    /// Handles an announcement that a member is alive.
    pub(in crate::node) fn alive(
        &mut self,
        cx: &mut Context,
        alive: &Alive<'_>,
        provenance: Provenance,
        via: Path,
    ) -> Announcement {
        let known = cx.table.find(alive.node);
        let mut announcement = Announcement::default();
        let Some(ip) = self.admissible(cx, alive, known) else {
            return announcement;
        };
        if known == Some(cx.own) {
            self.alive_about_self(cx, alive, ip, via);
            return announcement;
        }
        let id = if let Some(id) = known {
            id
        } else {
            let port = cx.port_of(alive.port);
            announcement.is_first = true;
            let heard = Announced {
                name: alive.node,
                ip,
                port,
                meta: alive.meta.unwrap_or_default(),
                versions: alive.versions.first_chunk().copied().unwrap_or_default(),
                abilities: Capabilities::announced(alive.versions),
            };
            cx.table.add(&heard, cx.now, &mut cx.rng)
        };
        if provenance.overrides
            && known.is_some()
            && alive.incarnation > 0
            && !Self::matches_entry(cx, id, alive, ip)
        {
            if Self::has_moved(cx, id, ip, alive.port) && !self.is_vacant(cx, id) {
                self.expel(cx, id, Cause::SaidGoodbye { via });
            }
            cx.table[id].incarnation = 0;
        }
        if Self::has_moved(cx, id, ip, alive.port) && !self.is_vacant(cx, id) {
            self.conflict(cx, id, ip, alive);
            return announcement;
        }
        // Differs from Serf: there, an older announcement from a different address revives a member
        // that left, and any stale gossip revives a member that the detector has forgotten.
        if alive.incarnation <= cx.table[id].incarnation {
            Self::learn_capabilities(cx, id, alive);
            if provenance.proof.is_some() && Self::matches_entry(cx, id, alive, ip) {
                cx.set_proof(id, provenance.proof);
            }
            self.remind(cx, id, ip, alive.port);
            return announcement;
        }
        announcement.is_new = known.is_none() || cx.table[id].state == State::Forgotten;
        if cx.table[id].state == State::Forgotten {
            // Serf's layer still lists the member as failed or left, but it is new to the detector.
            cx.table.enter_ring(id, &mut cx.rng);
        }
        self.accept_alive(cx, id, (alive, provenance.proof), ip, via);
        announcement
    }

    /// Returns whether a member's entry holds this announcement, apart from capabilities that were
    /// lost on the way.
    fn matches_entry(cx: &Context, id: MemberId, alive: &Alive<'_>, ip: IpAddr) -> bool {
        let entry = &cx.table[id];
        alive.incarnation == entry.incarnation
            && !Self::has_moved(cx, id, ip, alive.port)
            && entry.meta == alive.meta.unwrap_or_default()
            && alive.versions.get(..6) == Some(&entry.versions[..])
            && [Capabilities::NONE, Capabilities::announced(alive.versions)]
                .contains(&entry.abilities)
    }

    /// Learns a member's capabilities from an otherwise known announcement, because Serf members do
    /// not always forward them.
    fn learn_capabilities(cx: &mut Context, id: MemberId, alive: &Alive<'_>) {
        let entry = &cx.table[id];
        let abilities = Capabilities::announced(alive.versions);
        if alive.incarnation != entry.incarnation || abilities == Capabilities::NONE {
            return;
        }
        if entry.abilities == Capabilities::NONE && alive.versions[..6] == entry.versions {
            let identity = entry.identity().clone();
            let name = &*identity.name;
            let ip = identity.ip;
            let port = identity.port;
            let meta = &*identity.meta;
            let versions: [u8; 6] = identity.versions;
            cx.table.identify(
                id,
                &Announced {
                    name,
                    ip,
                    port,
                    meta,
                    versions,
                    abilities,
                },
            );
            cx.enter_gossip_ring(id);
        }
    }

    /// Checks that an announcement has a name, a usable address and compatible versions. Returns
    /// the address.
    fn admissible(
        &mut self,
        cx: &mut Context,
        alive: &Alive<'_>,
        known: Option<MemberId>,
    ) -> Option<IpAddr> {
        if self.sent_leave && known == Some(cx.own) {
            return None;
        }
        let ip = ip_from_bytes(alive.addr);
        // Differs from Serf: stricter about addresses, names, versions and the incarnation of
        // unknown members.
        let refusal = if alive.node.is_empty() {
            "it has no name"
        } else if ip.is_none() {
            "its address is not 4 or 16 bytes long"
        } else if known.is_none() && alive.incarnation == 0 {
            "incarnation 0 is not valid"
        } else if matches!(alive.versions.len(), 1..6) {
            // Some members could not parse the announcement if it were forwarded.
            "its protocol versions are incomplete"
        } else if alive.versions.len() >= 6 && !cx.versions_fit(alive.versions)
            || alive.versions.is_empty() && Self::needs_versions(cx, known)
        {
            "its protocol versions are incompatible with this node's"
        } else if known.is_none() && cx.table.len() >= MEMBERS_MAX {
            "the membership table is full"
        } else if let Some(veto) = Self::vetoed(cx, alive, known) {
            Self::refuse_member(cx, alive.node, veto.reason());
            return None;
        } else {
            return ip;
        };
        Self::refuse_member(cx, alive.node, refusal);
        None
    }

    fn refuse_member(cx: &mut Context, name: &str, refusal: &str) {
        cx.counters.members_refused += 1;
        let known = cx.table.intern(name);
        cx.notice(
            Level::Warn,
            Subsystem::Memberlist,
            "member_refused",
            Some(known),
            || format!("refused to admit {name}: {refusal}"),
        );
    }

    /// Returns whether an announcement must include versions. A known member's stored versions can
    /// be used instead, unless there is a delegate, which judges the announcement itself.
    fn needs_versions(cx: &Context, known: Option<MemberId>) -> bool {
        known.is_none() || cx.config.delegate.is_some() && known != Some(cx.own)
    }

    /// Lets the delegate veto a member. (memberlist: `NotifyAlive`.) Differs from Serf: this node
    /// itself is exempt.
    fn vetoed(cx: &Context, alive: &Alive<'_>, known: Option<MemberId>) -> Option<Veto> {
        let delegate = cx
            .config
            .delegate
            .as_ref()
            .filter(|_| known != Some(cx.own))?;
        let candidate = Candidate::announced(alive, cx.config.bind_port)?;
        delegate.admit_member(&candidate).err()
    }

    pub(in crate::node) fn has_moved(cx: &Context, id: MemberId, ip: IpAddr, port: u16) -> bool {
        let entry = &cx.table[id];
        // Differs from Serf: the two forms of one IPv4 address are the same address.
        entry.ip.to_canonical() != ip.to_canonical() || entry.port != cx.port_of(port)
    }

    /// Whether a known name may be taken over from another address.
    fn is_vacant(&self, cx: &Context, id: MemberId) -> bool {
        let entry = &cx.table[id];
        let dead_for = cx.now.since(entry.state_since());
        let reclaim = cx.config.dead_node_reclaim_time;
        // Other members may already have forgotten the dead member, so the newcomer would not learn
        // that this node still lists the dead member.
        let is_free = !reclaim.is_zero() && dead_for > reclaim
            || dead_for
                > cx.config
                    .gossip_to_the_dead_time
                    .mul_f64(NAME_RELEASE_SHARE)
            || self.pending_leave(cx, id).is_some();
        matches!(entry.state, State::Left | State::Forgotten)
            || entry.state == State::Dead && is_free
    }

    fn accept_alive(
        &mut self,
        cx: &mut Context,
        id: MemberId,
        (alive, proof): (&Alive<'_>, Option<Proof>),
        ip: IpAddr,
        via: Path,
    ) {
        cx.counters.alive_accepted += 1;
        Self::clear_suspicion(cx, id);
        self.end_check_of(cx, alive.node);
        self.end_verification(cx, id);
        let port = cx.port_of(alive.port);
        let meta = alive.meta.unwrap_or_default();
        let before = cx.table[id].state;
        let leave = self
            .pending_leave(cx, id)
            .filter(|_| Self::has_moved(cx, id, ip, alive.port));
        let entry = &cx.table[id];
        // Differs from Serf: there, only new metadata counts as an update, so the application keeps
        // seeing the old versions until the tags change.
        let updated = entry.meta != meta
            || alive.versions.len() >= 6 && entry.versions != alive.versions[..6];
        let versions = alive
            .versions
            .first_chunk()
            .copied()
            .unwrap_or(entry.versions);
        let abilities = Capabilities::announced(alive.versions);
        cx.table.identify(
            id,
            &Announced {
                name: alive.node,
                ip,
                port,
                meta,
                versions,
                abilities,
            },
        );
        cx.table[id].incarnation = alive.incarnation;
        Self::find_route(cx, id);
        cx.set_proof(id, proof);
        let skips_gossip = cx.table[id].status.is_none() && cx.is_in_crowd();
        if !self.catching_up && !skips_gossip {
            // Bytes after a signature are not signed, and could make the announcement too long to
            // gossip.
            let signed = proof.map(|proof| proof.behind(alive.versions));
            Self::broadcast_alive(cx, id, signed.as_deref().unwrap_or(alive.versions), None);
            if let Some(incarnation) = leave {
                Self::attach_leave(cx, id, incarnation);
            }
            cx.spread_at_once();
        }
        if before != State::Alive {
            cx.table.set_state(id, State::Alive, cx.now);
        }
        if before == State::Suspect || cx.table[id].status == Some(Status::Failed) {
            cx.spread_at_once();
            self.note_sign_of_life(cx, alive.node);
        }
        let cause = Cause::Announced {
            incarnation: alive.incarnation,
            via,
        };
        if Self::lift_refuted_mark(cx, id) {
            if before == State::Alive {
                cx.record(id, &cause);
            }
            cx.emit(id, Event::Reachable, cause.clone());
        }
        cx.enter_gossip_ring(id);
        cx.note_reached(id);
        match before {
            State::Dead | State::Forgotten if self.stays_failed_on_return(cx, id) => {
                cx.record(id, &cause);
            }
            State::Dead | State::Left | State::Forgotten => cx.member_joined(id, cause),
            State::Suspect => {
                cx.record(id, &cause);
                cx.emit(id, Event::Refuted, cause.clone());
                if updated {
                    cx.member_updated(id, cause);
                }
            }
            State::Alive if updated => cx.member_updated(id, cause),
            State::Alive => {}
        }
    }

    /// Chooses the network over which a member is reached.
    fn find_route(cx: &mut Context, id: MemberId) {
        if cx.config.networks.is_empty() || id == cx.own {
            return;
        }
        let entry = &mut cx.table[id];
        let found = networks::route(&cx.config.networks, &entry.meta)
            .filter(|(_name, addr)| !entry.avoids(*addr));
        if entry.reach_at(found.map(|(_name, addr)| addr)) {
            let name = entry.name.clone();
            let to = entry.reached_at();
            let way = found.map_or("its advertised address".to_owned(), |(network, _)| {
                format!("on network {network}")
            });
            cx.notice(
                Level::Info,
                Subsystem::Memberlist,
                "member_route",
                Some(name.clone()),
                || format!("reaching {name} at {to}, {way}"),
            );
        }
    }

    /// Queues a live member's announcement. The address, metadata and version bytes are forwarded
    /// exactly as received.
    pub(in crate::node) fn broadcast_alive(
        cx: &mut Context,
        id: MemberId,
        versions: &[u8],
        op: Option<OpId>,
    ) {
        let entry = &cx.table[id];
        let encode = || encode_alive(entry, versions);
        let name = Some(&entry.name);
        let is_usual = *entry.identity().version_bytes() == *versions;
        let make = || Message::new(name, &encode());
        let ready = if is_usual {
            entry.identity().alive_message(entry.incarnation, make)
        } else {
            None
        };
        let message = ready.cloned().unwrap_or_else(|| cx.shared(name, &encode()));
        cx.queue_statement(message, None, op);
    }

    /// Handles an announcement of this node's name: a node with the same name, an echo of its own
    /// announcement, or a forgery.
    fn alive_about_self(&mut self, cx: &mut Context, alive: &Alive<'_>, ip: IpAddr, via: Path) {
        if Self::has_moved(cx, cx.own, ip, alive.port) {
            self.conflict(cx, cx.own, ip, alive);
            return;
        }
        let own = &cx.table[cx.own];
        if alive.incarnation < own.incarnation {
            return;
        }
        // Serf members may drop capabilities when they forward an announcement. If the capabilities
        // are present but differ, the announcement predates an upgrade of this node.
        let abilities = Capabilities::announced(alive.versions);
        let same_capabilities = abilities == Capabilities::NONE || abilities == own.abilities;
        let same_versions = alive.versions.get(..6) == Some(&own.versions[..]) && same_capabilities;
        let proofs = Proof::attached_to(alive).zip(cx.proof_of(&own.name));
        let same_key = proofs.is_none_or(|(theirs, ours)| theirs.admission == ours.admission);
        let same = own.meta == alive.meta.unwrap_or_default() && same_versions && same_key;
        if alive.incarnation == own.incarnation && same {
            return;
        }
        self.refute(
            cx,
            alive.incarnation,
            "an announcement that this node did not make",
            None,
            via,
        );
    }

    /// Handles a claim to a name that is in use at a different address. (memberlist:
    /// `NotifyConflict`.)
    fn conflict(&mut self, cx: &mut Context, id: MemberId, ip: IpAddr, alive: &Alive<'_>) {
        cx.counters.name_conflicts += 1;
        let theirs = SocketAddr::new(ip.to_canonical(), cx.port_of(alive.port));
        if let Some(delegate) = &cx.config.delegate
            && let Some(claimant) = Candidate::announced(alive, cx.config.bind_port)
        {
            delegate.name_conflict(&cx.table[id].view(), &claimant);
        }
        if id == cx.own {
            self.name_is_held(cx, Holder::new(theirs, alive.incarnation, alive.meta));
            return;
        }
        let name = cx.table[id].name.clone();
        let ours = cx.table[id].addr();
        cx.notice(
            Level::Warn,
            Subsystem::Serf,
            "name_conflict",
            Some(name.clone()),
            || format!("{name} is claimed by {theirs} and held by {ours}; names must be unique"),
        );
        if self.may_remind(cx, id) {
            self.maybe_check_name_holder(cx, id);
        }
    }

    // ---- dead ----

    /// Handles a death notice or a leave message. In a leave message, the member names itself as
    /// the accuser.
    pub(in crate::node) fn dead(
        &mut self,
        cx: &mut Context,
        dead: &Dead<'_>,
        cause: Cause,
        via: Path,
    ) {
        let Some(id) = cx.table.find(dead.node) else {
            return;
        };
        let entry = &cx.table[id];
        if entry.state == State::Forgotten || dead.incarnation < entry.incarnation {
            return self.correct_outdated_accusation(cx, id, dead.from, via);
        }
        let dead = &if !self.is_unannounced_incarnation(cx, id, dead.incarnation) {
            *dead
        } else if dead.node == dead.from && id != cx.own {
            // A member that moves frees its name with an incarnation that it never announced.
            Dead {
                incarnation: entry.incarnation,
                ..*dead
            }
        } else {
            return Self::ignore_accusation(cx, dead.node, dead.incarnation);
        };
        if dead.node == dead.from && id != cx.own {
            self.note_leave(cx, id, dead.incarnation);
        }
        let entry = &cx.table[id];
        if matches!(entry.state, State::Dead | State::Left)
            || self.is_from_unsteady_member(cx, dead) && id != cx.own
        {
            return;
        }
        if id == cx.own {
            if !self.sent_leave && !self.is_unannounced() {
                self.refute(cx, dead.incarnation, "a death notice", Some(dead.from), via);
            }
            return;
        }
        Self::clear_suspicion(cx, id);
        if cx.config.detector.silent_witnesses && !cause.is_proof() && dead.node != dead.from {
            cx.check_for_partition(id);
        }
        let is_crash = cause.is_proof() && cx.observes();
        Self::gossip_dead(
            cx,
            id,
            &if is_crash {
                gossip::Message::Crashed(*dead)
            } else {
                gossip::Message::Dead(*dead)
            },
            None,
        );
        self.mark_departed(cx, id, dead, cause);
        if is_crash {
            self.recent_crashes.truncate(REFUSING_MAX);
            self.recent_crashes.push_front(cx.now);
            cx.spread_urgently();
        } else {
            cx.spread_at_once();
        }
    }

    /// Announces this node's leave, in the same steps as for any member. The command waits for the
    /// broadcast.
    pub(in crate::node) fn send_leave(&mut self, cx: &mut Context, op: OpId) {
        self.sent_leave = true;
        let name = cx.own_name();
        let incarnation = cx.table[cx.own].incarnation;
        let dead = Dead {
            incarnation,
            node: &name,
            from: &name,
        };
        Self::gossip_dead(cx, cx.own, &gossip::Message::Dead(dead), Some(op));
        cx.spread_at_once();
        self.mark_departed(cx, cx.own, &dead, Cause::SaidGoodbye { via: Path::Local });
    }

    /// Queues a leave message or a death notice. If the member has a leave intent, the intent is
    /// sent with it, so that each receiver knows in time that the departure was intentional.
    ///
    /// Differs from Serf: it gossips the two separately. In a small cluster, the intent may reach
    /// its transmit limit before every member has it, and a member that receives only the leave
    /// message reports a failure.
    fn gossip_dead(cx: &mut Context, id: MemberId, dead: &gossip::Message<'_>, op: Option<OpId>) {
        let message = encoded(|out| dead.encode(out));
        let escort = if cx.table[id].status == Some(Status::Leaving) {
            cx.leave_intent_held(id)
        } else {
            None
        };
        let message = cx.shared(Some(&cx.table[id].name), &message);
        cx.queue_statement(message, escort, op);
    }

    fn mark_departed(&mut self, cx: &mut Context, id: MemberId, dead: &Dead<'_>, cause: Cause) {
        cx.counters.dead_accepted += 1;
        let state = if dead.node == dead.from {
            State::Left
        } else {
            State::Dead
        };
        cx.table[id].incarnation = dead.incarnation;
        cx.table.set_state(id, state, cx.now);
        self.stop_tracking(cx, id);
        cx.member_gone(id, cause);
        self.end_probe_of(cx, dead.node);
    }

    /// Lists a member as left without telling other members, which reach the same verdict by
    /// themselves.
    pub(in crate::node) fn expel(&mut self, cx: &mut Context, id: MemberId, cause: Cause) {
        let name = cx.table[id].name.clone();
        Self::clear_suspicion(cx, id);
        cx.statements.withdraw(&name);
        if cx.table[id].state != State::Forgotten {
            cx.table.set_state(id, State::Left, cx.now);
        }
        if cx.table[id]
            .status
            .is_some_and(|status| status != Status::Left)
        {
            cx.member_left(id, cause);
        }
        self.stop_tracking(cx, id);
        self.end_probe_of(cx, &name);
        cx.gone.push(name);
    }

    /// Lists a member of another log as failed. Gossip could carry that to its own cluster.
    pub(in crate::node) fn disown(&mut self, cx: &mut Context, id: MemberId) {
        let by = cx.own_name();
        let incarnation = cx.table[id].incarnation;
        let dead = Dead {
            incarnation,
            node: &cx.table[id].name.clone(),
            from: &by,
        };
        Self::clear_suspicion(cx, id);
        cx.statements.withdraw(dead.node);
        self.mark_departed(
            cx,
            id,
            &dead,
            Cause::DeclaredDead {
                by: by.clone(),
                incarnation,
                via: Path::Local,
            },
        );
    }

    /// Ends all checks and observation of a member that is no longer live.
    fn stop_tracking(&mut self, cx: &mut Context, id: MemberId) {
        let name = cx.table[id].name.clone();
        self.end_check_of(cx, &name);
        self.end_verification(cx, id);
        self.observation.forget(cx, id);
        cx.unmark(id);
        cx.partition_check.unreached.remove(&name);
    }
}

/// Encodes a live member's announcement from its entry.
pub(super) fn encode_alive(entry: &Entry, versions: &[u8]) -> Vec<u8> {
    let (addr, addr_len) = ip_bytes(entry.ip);
    let alive = Alive {
        incarnation: entry.incarnation,
        node: &entry.name,
        addr: &addr[..addr_len],
        port: entry.port,
        meta: (!entry.meta.is_empty()).then_some(&entry.meta[..]),
        versions,
    };
    let mut message = Vec::with_capacity(96 + entry.meta.len());
    alive.encode(&mut message);
    message
}
