//! The state machine of SWIM: alive, suspect and dead members, and refutations.
//!
//! Source: memberlist `state.go` (aliveNode, suspectNode, deadNode, refute). The order of the
//! guards is part of the protocol, and tests compare it with recorded transitions.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use thane_wire::gossip::{self, Alive, Dead, Report, Suspect, ip_bytes, ip_from_bytes};
use thane_wire::packet::Checksum;

use crate::api::delegate::{Candidate, Veto};
use crate::api::event::{Cause, Event, Path};
use crate::api::member::{State, Status};
use crate::api::notice::{Level, Subsystem};
use crate::api::output::OpId;
use crate::context::Context;
use crate::context::packets::Receiver;
use crate::gossip::broadcast_queue::Message;
use crate::membership::capabilities::Capabilities;
use crate::membership::entry::Entry;
use crate::membership::identity::{Announced, Identity};
use crate::membership::networks;
use crate::membership::suspicion::{Suspicion, SuspicionTerms};
use crate::node::detector::FailureDetector;
use crate::node::detector::check::REFUSING_MAX;
use crate::node::detector::claims::Holder;
use crate::timers::Timer;
use crate::trust::announcement::Proof;
use crate::util::encoded;
use crate::util::member_id::{MEMBERS_MAX, MemberId};

/// Maximum number of members notified of an accusation per probe interval (see `remind`).
pub(in crate::node) const REMINDED_MAX: usize = 1024;

/// Maximum number of suspects that receive their accusation again per probe interval.
const SUSPECTS_REMINDED_MAX: usize = 8;
/// Number of probe intervals after which every member repeats an accusation, and not only the
/// accusers.
const LINGERING_INTERVALS: u32 = 3;

/// Fraction of a dead member's retention time after which its name is free. It is less than 1
/// because members learn of a death at different times.
const NAME_RELEASE_SHARE: f64 = 0.9;

/// Maximum unsigned incarnation that this node refutes if identities are required. Its name may
/// have been used without an identity before, so some unsigned claims are genuine. The limit keeps
/// a false claim from using up the billions of incarnations that this node needs for later
/// refutations.
const UNSIGNED_INCARNATION_MAX: u32 = 1 << 24;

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
            let identity: Arc<Identity> = entry.identity().clone();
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

    /// Responds to a stale announcement from a member that this node considers suspect, dead or
    /// left. Either the announcement is a late copy from the member's previous run, or the member
    /// has restarted and is unaware of its state. The member is notified directly at its announced
    /// address, so that it can refute. Otherwise this node would list a restarted member as failed
    /// until the next state exchange with it.
    fn remind(&mut self, cx: &mut Context, id: MemberId, ip: IpAddr, port: u16) {
        if cx.table[id].state == State::Alive || !self.may_remind(cx, id) {
            return;
        }
        let announced = SocketAddr::new(ip.to_canonical(), cx.port_of(port));
        let entry = &cx.table[id];
        let to = if announced == entry.addr() {
            entry.reached_at()
        } else {
            announced
        };
        if entry.state == State::Forgotten && entry.status == Some(Status::Failed) {
            // State exchanges no longer list the member, and it may be unreachable from here. If it
            // is alive, other members forward the accusation to it.
            let name = entry.name.clone();
            let from = cx.own_name();
            let suspect = Suspect {
                incarnation: entry.incarnation,
                node: &name,
                from: &from,
            };
            Self::gossip_suspect(cx, id, &suspect);
        }
        Self::send_accusation(cx, id, to);
    }

    /// Notifies a member that this node considers it suspect, dead or left.
    pub(in crate::node) fn send_accusation(cx: &mut Context, id: MemberId, to: SocketAddr) {
        let entry = &cx.table[id];
        let from = &cx.table[cx.own].name;
        let incarnation = entry.incarnation;
        let node = &*entry.name;
        let mut message = Vec::new();
        if entry.state == State::Suspect {
            Suspect {
                incarnation,
                node,
                from,
            }
            .encode(&mut message);
        } else {
            Dead {
                incarnation,
                node,
                from,
            }
            .encode(&mut message);
        }
        cx.send_to_member(id, to, &[message]);
    }

    /// Repeats accusations directly to the accused.
    ///
    /// Gossip sends an accusation only a few times, and an outage can swallow all of them, or the
    /// refutation. The suspicion then lingers for up to half a minute. A confirmation shortens its
    /// timeout as measured from its start, so the suspect's next brief stall would make it expire
    /// immediately.
    pub(super) fn remind_suspects(cx: &mut Context) {
        if cx.table.suspect() == 0 || cx.held.is_some() {
            return;
        }
        let own = cx.own_name();
        let lingering = cx.config.probe_interval * LINGERING_INTERVALS;
        let suspects = cx
            .table
            .choose(&mut cx.rng, SUSPECTS_REMINDED_MAX, |_, entry| {
                entry.suspicion().is_some_and(|it| {
                    it.accusers().contains(&own) || cx.now.since(it.since()) >= lingering
                })
            });
        for id in suspects {
            Self::send_accusation(cx, id, cx.table[id].reached_at());
        }
    }

    /// Rate-limits work that peers can trigger at will: once per member per interval, for a bounded
    /// number of members.
    fn may_remind(&mut self, cx: &mut Context, id: MemberId) -> bool {
        let now = cx.now;
        let interval = cx.config.probe_interval.max(Duration::from_secs(1));
        self.reminded.retain(|_, at| now.since(*at) < interval);
        if self.reminded.contains_key(&id) || self.reminded.len() >= REMINDED_MAX {
            return false;
        }
        self.reminded.insert(id, now);
        true
    }

    // ---- suspect ----

    /// Handles an accusation. `cause` is either a failed local probe or another member's message.
    pub(in crate::node) fn suspect(
        &mut self,
        cx: &mut Context,
        suspect: &Suspect<'_>,
        cause: Cause,
        via: Path,
    ) {
        if suspect.incarnation == 0 {
            // No member has incarnation 0. This can only be a complaint (see `steady`), and
            // complaints in a state exchange do not count.
            return;
        }
        let Some(id) = cx.table.find(suspect.node) else {
            return;
        };
        let entry = &cx.table[id];
        if entry.state == State::Forgotten || suspect.incarnation < entry.incarnation {
            return self.correct_outdated_accusation(cx, id, suspect.from, via);
        }
        if self.is_unannounced_incarnation(cx, id, suspect.incarnation) {
            return Self::ignore_accusation(cx, suspect.node, suspect.incarnation);
        }
        if id != cx.own && self.withholds_suspicion(cx, Some(&cause)) {
            return;
        }
        if entry.suspicion().is_some() {
            self.confirm(cx, id, suspect, &cause);
            return;
        }
        // The accuser knows a later incarnation than this node.
        if entry.state == State::Dead && suspect.incarnation == entry.incarnation {
            Self::send_death_notice(cx, id, suspect.from, via);
        }
        if cx.table[id].state != State::Alive {
            return;
        }
        if id == cx.own {
            if !self.is_unannounced() {
                self.refute(
                    cx,
                    suspect.incarnation,
                    "a suspicion",
                    Some(suspect.from),
                    via,
                );
            }
            return;
        }
        cx.counters.suspect_accepted += 1;
        Self::gossip_suspect(cx, id, suspect);
        cx.table[id].incarnation = suspect.incarnation;
        cx.table.set_state(id, State::Suspect, cx.now);
        // A node that does not probe still receives accusations. Differs from Serf: there, such a
        // suspicion expires immediately.
        let interval = if cx.config.probe_interval.is_zero() {
            Duration::from_secs(1)
        } else {
            cx.config.probe_interval
        };
        let terms = SuspicionTerms::new(
            cx.config.suspicion_mult,
            cx.config.suspicion_max_timeout_mult,
            interval,
            cx.table.known(),
        );
        let terms = if cx.config.detector.lha_suspicion {
            terms
        } else {
            terms.fixed()
        };
        let serial = self.next_suspicion;
        self.next_suspicion += 1;
        let timer = cx.timers.set(
            cx.now + terms.longest(),
            Timer::SuspicionEnd { member: id, serial },
        );
        let accuser = cx.table.intern(suspect.from);
        cx.table[id].set_suspicion(Suspicion::new(serial, accuser, terms, cx.now, timer));
        cx.record(id, &cause);
        cx.emit(id, Event::Suspected, cause);
        self.maybe_check_accused(cx, id, suspect.from, via);
        self.watch_accused(cx, id);
    }

    /// Returns whether this node would refute a statement about itself with this incarnation.
    pub(in crate::node) fn may_refute(&self, incarnation: u32) -> bool {
        incarnation
            <= self
                .own_incarnation
                .max(self.signed_incarnation)
                .max(UNSIGNED_INCARNATION_MAX)
    }

    /// Returns whether identities are required, and the member is not known to have reached this
    /// incarnation.
    pub(super) fn is_unannounced_incarnation(
        &self,
        cx: &Context,
        id: MemberId,
        incarnation: u32,
    ) -> bool {
        let is_known = if id == cx.own {
            self.may_refute(incarnation)
        } else {
            incarnation <= cx.table[id].incarnation
        };
        !is_known && cx.requires_identities()
    }

    fn ignore_accusation(cx: &mut Context, name: &str, incarnation: u32) {
        cx.count_identity(|counters| &mut counters.accusations_ignored);
        // Gossip often delivers an accusation ahead of the announcement that it refers to.
        cx.notice(Level::Debug, Subsystem::Memberlist, "accusation_ignored", None, || {
            format!("ignored an accusation of {name}: it has not announced incarnation {incarnation}")
        });
    }

    /// Handles a further accusation of a suspect. A new accuser shortens the timeout and is
    /// gossiped.
    fn confirm(&mut self, cx: &mut Context, id: MemberId, suspect: &Suspect<'_>, cause: &Cause) {
        let accuser = cx.table.intern(suspect.from);
        let Some(suspicion) = cx.table[id].suspicion_mut() else {
            return;
        };
        if !suspicion.confirm(&accuser) {
            self.judge_refusals(cx, id);
            return;
        }
        Self::reschedule_suspicion(cx, id);
        cx.record(id, cause);
        Self::gossip_suspect(cx, id, suspect);
        self.judge_refusals(cx, id);
    }

    /// Moves the timer of a suspicion whose end has changed.
    fn reschedule_suspicion(cx: &mut Context, id: MemberId) {
        let Some(suspicion) = cx.table[id].suspicion() else {
            return;
        };
        let ends = suspicion.ends();
        let timer = suspicion.timer;
        let serial = suspicion.serial;
        cx.timers.cancel(timer);
        let timer = cx
            .timers
            .set(ends.max(cx.now), Timer::SuspicionEnd { member: id, serial });
        if let Some(suspicion) = cx.table[id].suspicion_mut() {
            suspicion.timer = timer;
        }
    }

    fn gossip_suspect(cx: &mut Context, id: MemberId, suspect: &Suspect<'_>) {
        let message = encoded(|out| suspect.encode(out));
        let message = cx.shared(Some(&cx.table[id].name), &message);
        cx.queue_statement(message, None, None);
    }

    fn clear_suspicion(cx: &mut Context, id: MemberId) {
        if let Some(suspicion) = cx.table[id].take_suspicion() {
            cx.timers.cancel(suspicion.timer);
        }
    }

    /// A suspect did not refute in time. (memberlist: `state.go`, the timer of suspectNode.)
    pub(in crate::node) fn suspicion_ended(&mut self, cx: &mut Context, id: MemberId, serial: u64) {
        // The entry may have been removed or reused since. The timer must only end the suspicion
        // that set it.
        let Some(suspicion) = cx.table.get(id).and_then(|entry| entry.suspicion()) else {
            return;
        };
        // A suspicion cannot expire while packets cannot be sent. When sending resumes, it is
        // extended by the lost time and its timer is reset.
        if suspicion.serial != serial || cx.are_suspicions_paused() {
            return;
        }
        // This node may wake long after the suspicion expired, so measure the grace period from
        // now.
        let late = cx.now.since(suspicion.ends());
        if self.accusers_are_unsteady(cx, id) {
            Self::extend_suspicion(cx, id, late + Self::suspect_grace_period(cx));
            return;
        }
        let Some(suspicion) = cx.table.get(id).and_then(|entry| entry.suspicion()) else {
            return;
        };
        cx.counters.suspicions_expired += 1;
        if suspicion.confirmations() < suspicion.expected_confirmations() {
            cx.counters.suspicions_expired_unconfirmed += 1;
        }
        let cause = Cause::SuspicionExpired {
            accusers: suspicion.accusers().to_vec(),
            since: suspicion.since(),
            timeout: suspicion.total(),
        };
        let name = cx.table[id].name.clone();
        let incarnation = cx.table[id].incarnation;
        let confirmations = suspicion.confirmations();
        cx.notice(Level::Info, Subsystem::Memberlist, "suspicion_expired", Some(name.clone()), || {
            format!(
                "declaring {name} failed: it did not refute the suspicion in time ({confirmations} \
                 confirmations)"
            )
        });
        let own_name = cx.own_name();
        self.dead(
            cx,
            &Dead {
                incarnation,
                node: &name,
                from: &own_name,
            },
            cause,
            Path::Local,
        );
    }

    /// Extends every suspicion, after a pause of this node.
    pub(in crate::node) fn extend_suspicions(cx: &mut Context, span: Duration) {
        let suspects: Vec<MemberId> = cx
            .table
            .ring()
            .iter()
            .copied()
            .filter(|id| cx.table[*id].state == State::Suspect)
            .collect();
        for id in suspects {
            let Some(suspicion) = cx.table[id].suspicion() else {
                continue;
            };
            Self::extend_suspicion(cx, id, span.min(cx.now.since(suspicion.since())));
        }
    }

    fn extend_suspicion(cx: &mut Context, id: MemberId, span: Duration) {
        let Some(suspicion) = cx.table[id].suspicion_mut() else {
            return;
        };
        suspicion.extend(span);
        Self::reschedule_suspicion(cx, id);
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

    /// Ends all checks and observation of a member that is no longer live.
    fn stop_tracking(&mut self, cx: &mut Context, id: MemberId) {
        let name = cx.table[id].name.clone();
        self.end_check_of(cx, &name);
        self.end_verification(cx, id);
        self.observation.forget(cx, id);
        cx.unmark(id);
    }

    // ---- this node ----

    /// Announces this node with the next incarnation, at startup and whenever its tags change.
    pub(in crate::node) fn announce_self(
        &mut self,
        cx: &mut Context,
        cause: Cause,
        op: Option<OpId>,
    ) {
        self.own_incarnation = self.own_incarnation.saturating_add(1);
        let own = cx.own;
        let entry = &cx.table[own];
        let before = entry.state;
        let name = entry.name.clone();
        let ip = entry.ip;
        let port = entry.port;
        let changed = entry.meta != self.own_meta;
        let versions = cx.config.version_bytes();
        let abilities = cx.config.abilities;
        let meta = &self.own_meta;
        cx.table.identify(
            own,
            &Announced {
                name: &name,
                ip,
                port,
                meta,
                versions,
                abilities,
            },
        );
        cx.table[own].incarnation = self.own_incarnation;
        cx.sign_announcement();
        let versions = cx.announced_versions(own);
        Self::broadcast_alive(cx, own, &versions, op);
        cx.spread_at_once();
        if before == State::Alive {
            if changed {
                cx.member_updated(own, cause);
            }
        } else {
            cx.table.set_state(own, State::Alive, cx.now);
            cx.member_joined(own, cause);
        }
    }

    /// Announces the local node again, with the next incarnation.
    pub(in crate::node) fn announce_update(&mut self, cx: &mut Context, op: Option<OpId>) {
        let incarnation = self.own_incarnation.saturating_add(1);
        self.announce_self(
            cx,
            Cause::Announced {
                incarnation,
                via: Path::Local,
            },
            op,
        );
    }

    /// Refutes a false claim about this node by announcing a higher incarnation.
    fn refute(&mut self, cx: &mut Context, accused: u32, what: &str, by: Option<&str>, via: Path) {
        let what = by.map_or_else(|| what.to_owned(), |by| format!("{what} by {by}"));
        cx.counters.refutations += 1;
        let before = self.own_incarnation;
        self.own_incarnation = before.max(accused).saturating_add(1);
        if self.own_incarnation == before || accused == u32::MAX {
            // Incarnations are exhausted, so this node can no longer refute.
            cx.notice(
                Level::Error,
                Subsystem::Memberlist,
                "incarnation_exhausted",
                None,
                || {
                    format!(
                        "cannot refute {what}: incarnation {accused} is the maximum; restart under \
                     another name"
                    )
                },
            );
        }
        cx.table[cx.own].incarnation = self.own_incarnation;
        cx.awareness.apply(1);
        let from = match via {
            Path::Packet(addr) | Path::PushPull(addr) => addr.to_string(),
            Path::Local => "ourselves".into(),
        };
        let incarnation = self.own_incarnation;
        cx.notice(Level::Warn, Subsystem::Memberlist, "refuted", None, || {
            format!("refuting {what} (received from {from}) with incarnation {incarnation}")
        });
        let by = by.map(|by| cx.table.intern(by));
        cx.record(
            cx.own,
            &Cause::Refuted {
                by: by.clone(),
                incarnation: accused,
                via,
            },
        );
        cx.sign_announcement();
        let versions = cx.announced_versions(cx.own);
        Self::broadcast_alive(cx, cx.own, &versions, None);
        cx.spread_at_once();
        if let Path::Packet(from) = via
            && by.is_some_and(|by| Self::is_considered_dead(cx, &by))
        {
            // The accuser is considered dead here, so it does not receive this node's gossip.
            let message = encode_alive(&cx.table[cx.own], &versions);
            cx.send(from, Receiver::Sender, Checksum::Omit, &[message]);
        }
    }

    /// Refutes an unreachable mark. The sender always gets the announcement directly, since it may
    /// have missed an earlier refutation.
    pub(super) fn refute_mark(&mut self, cx: &mut Context, from: SocketAddr, mark: &Report<'_>) {
        if self.sent_leave || self.is_unannounced() {
            return;
        }
        if mark.incarnation >= self.own_incarnation {
            self.refute(
                cx,
                mark.incarnation,
                "an unreachable mark",
                Some(mark.from),
                Path::Packet(from),
            );
        }
        let message = encode_alive(&cx.table[cx.own], &cx.announced_versions(cx.own));
        cx.send(from, Receiver::Sender, Checksum::Omit, &[message]);
    }

    /// Repeats this node's announcement to a member that accuses an earlier incarnation.
    ///
    /// A member can miss every copy of an announcement while it is cut off or, after a restart,
    /// lacks its keys. It would then declare this node failed, and learn better only from a state
    /// exchange.
    fn correct_outdated_accusation(
        &self,
        cx: &mut Context,
        accused: MemberId,
        accuser: &str,
        via: Path,
    ) {
        let is_running = !self.sent_leave && !self.is_unannounced();
        if let Path::Packet(from) = via
            && accused == cx.own
            && is_running
            && (cx.sender().is_some() || cx.observes() && Self::is_address_of(cx, accuser, from))
        {
            let message = encode_alive(&cx.table[cx.own], &cx.announced_versions(cx.own));
            cx.send(from, Receiver::Sender, Checksum::Omit, &[message]);
        }
    }

    fn is_considered_dead(cx: &Context, name: &str) -> bool {
        cx.table
            .find(name)
            .is_some_and(|id| cx.table[id].state == State::Dead)
    }
}

/// Encodes a live member's announcement from its entry.
fn encode_alive(entry: &Entry, versions: &[u8]) -> Vec<u8> {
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
