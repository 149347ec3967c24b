//! Reclaiming this node's name when other members know it at a different address that may no longer
//! be in use.
//!
//! A re-created container, or a machine with a new DHCP lease, comes back with the same name at a
//! new address. The other members still have the old address, and treat the newcomer as a second
//! machine with that name. The newcomer therefore pings the old address by name, over UDP, over TCP
//! and through relays. If a member responds, two machines share the name and a vote decides (see
//! `conflict`). Otherwise, the newcomer sends a leave message for its previous run and announces
//! itself in the same packet. A leave message frees the name everywhere, including on Serf members.
//!
//! Differs from Serf: there, the newcomer loses the vote to a machine that no longer exists, or is
//! ignored until that machine is forgotten.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use thane_wire::gossip::{Dead, NodeState, NodeStateKind, Ping, ip_bytes, ip_from_bytes};
use thane_wire::packet::Checksum;
use thane_wire::stream::PushPull;

use crate::api::event::{Cause, Path};
use crate::api::member::State;
use crate::api::notice::{Level, Subsystem};
use crate::api::output::StreamId;
use crate::context::Context;
use crate::context::packets::Receiver;
use crate::context::streams::Purpose;
use crate::gossip::broadcast_queue::Message;
use crate::membership::identity::Announced;
use crate::node::detector::FailureDetector;
use crate::timers::{Timer, TimerKey};
use crate::util::encoded;
use crate::util::member_id::MemberId;
use crate::util::time::Time;

/// Minimum silence before the old address is considered unused, unless its host refuses
/// connections.
const HOLDER_SILENCE_MIN: Duration = Duration::from_secs(2);
/// Maximum number of members notified directly that the name has moved. The rest learn of it by
/// gossip.
const NOTIFIED_MAX: usize = 16;
/// Maximum number of times a name is taken from the same address without a vote.
const TAKEOVERS_MAX: u32 = 2;
/// Minimum time between repeated announcements for members that missed the first.
const REANNOUNCE_INTERVAL_MIN: Duration = Duration::from_secs(1);

/// The state of names that are moving to a different address.
#[derive(Debug, Default)]
pub(in crate::node) struct Claims {
    holder_check: Option<HolderCheck>,
    takeover: Option<Takeover>,
    leave: Option<PendingLeave>,
    /// Whether this node is holding back its announcement, because the first member it met listed a
    /// different node under this node's name.
    is_unannounced: bool,
    /// Whether the cluster is voting on this node's name.
    is_voting: bool,
    /// The address and incarnation of another node that claims this node's name. Set when a vote
    /// needs to start.
    rival: Option<(SocketAddr, u32)>,
}

/// The holder of this node's name, according to other members.
#[derive(Debug, Clone)]
pub(in crate::node) struct Holder {
    addr: SocketAddr,
    incarnation: u32,
    meta: Option<Bytes>,
}

impl Holder {
    pub(in crate::node) fn new(addr: SocketAddr, incarnation: u32, meta: Option<&[u8]>) -> Self {
        Self {
            addr,
            incarnation,
            meta: meta.map(Bytes::copy_from_slice),
        }
    }

    /// Appends the holder's record for a state exchange.
    fn encode(&self, name: &str, state: NodeStateKind, versions: &[u8], out: &mut Vec<u8>) {
        let (ip, len) = ip_bytes(self.addr.ip());
        NodeState {
            name,
            addr: &ip[..len],
            port: self.addr.port(),
            meta: self.meta.as_deref(),
            incarnation: self.incarnation,
            state,
            versions,
        }
        .encode(out);
    }
}

/// A check of whether the holder is still running at its address.
#[derive(Debug)]
struct HolderCheck {
    holder: Holder,
    seq: u32,
    begun: Time,
    timer: TimerKey,
    stream: StreamId,
    has_used_relays: bool,
    port: HolderPort,
    /// Whether the holder is this node itself, at an earlier address.
    is_local_node: bool,
}

/// What a connection to the holder's port has shown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum HolderPort {
    Unknown,
    Open,
    /// The process is gone.
    Refused,
}

/// The former holder of this node's name.
#[derive(Debug)]
struct Takeover {
    from: Holder,
    /// When the move was last announced to the cluster.
    notified: Time,
    /// The number of times the name was taken from this address.
    times: u32,
}

/// A leave message received in the current input. An announcement in the same input takes over the
/// name.
#[derive(Debug, Clone, Copy)]
struct PendingLeave {
    member: MemberId,
    incarnation: u32,
    input: u64,
}

impl FailureDetector {
    // ---- this node's name ----

    /// Handles a report that this node's name is held at a different address. Returns whether that
    /// address is being checked.
    pub(in crate::node) fn name_is_held(&mut self, cx: &mut Context, holder: Holder) -> bool {
        if !cx.config.name_conflict_resolution || self.sent_leave {
            return false;
        }
        if self.claims.is_voting {
            return true;
        }
        if let Some(holder_check) = &mut self.claims.holder_check {
            if holder_check.holder.addr == holder.addr {
                holder_check.holder.incarnation =
                    holder_check.holder.incarnation.max(holder.incarnation);
            }
            return true;
        }
        match &self.claims.takeover {
            // The holder has a newer incarnation, so it may be alive and merely unreachable from
            // here. The name must not move back and forth in that case.
            Some(takeover)
                if takeover.from.addr == holder.addr
                    && holder.incarnation > takeover.from.incarnation =>
            {
                if takeover.times < TAKEOVERS_MAX {
                    self.check_holder(cx, holder);
                } else {
                    self.claims.rival = Some((holder.addr, holder.incarnation));
                }
            }
            Some(takeover) if takeover.from.addr == holder.addr => {
                if cx.now.since(takeover.notified) >= REANNOUNCE_INTERVAL_MIN {
                    self.announce_takeover(cx);
                }
            }
            _ => self.check_holder(cx, holder),
        }
        true
    }

    /// Returns whether this node has yet to announce itself, so that updates about its name refer
    /// to the former holder.
    pub(in crate::node) fn is_unannounced(&self) -> bool {
        self.claims.is_unannounced
    }

    /// Sends the deferred announcement after this node has won the vote on its name.
    pub(in crate::node) fn send_deferred_announcement(&mut self, cx: &mut Context) {
        cx.stop_withholding();
        if std::mem::take(&mut self.claims.is_unannounced) {
            self.announce_self(cx, Cause::Started, None);
        }
    }

    /// Returns whether this node has taken over its name from another address.
    pub(in crate::node) fn has_taken_name(&self) -> bool {
        self.claims.takeover.is_some()
    }

    pub(in crate::node) fn set_voting(&mut self, is_voting: bool) {
        self.claims.is_voting = is_voting;
    }

    pub(in crate::node) fn is_voting(&self) -> bool {
        self.claims.is_voting
    }

    pub(in crate::node) fn take_rival(&mut self) -> Option<(SocketAddr, u32)> {
        self.claims.rival.take()
    }

    /// Returns whether ownership of this node's name is still undecided.
    pub(in crate::node) fn name_is_disputed(&self) -> bool {
        self.claims.holder_check.is_some() || self.claims.is_voting
    }

    /// Returns the holder if a peer's record lists this node's name at a different address.
    pub(in crate::node) fn holder_in(cx: &Context, record: &NodeState<'_>) -> Option<Holder> {
        let ip = ip_from_bytes(record.addr)?.to_canonical();
        let addr = SocketAddr::new(ip, cx.port_of(record.port));
        let is_elsewhere =
            *record.name == *cx.table[cx.own].name && addr != cx.table[cx.own].addr();
        is_elsewhere.then(|| Holder::new(addr, record.incarnation, record.meta))
    }

    fn check_holder(&mut self, cx: &mut Context, holder: Holder) {
        let name = cx.own_name();
        let addr = holder.addr;
        cx.notice(Level::Info, Subsystem::Serf, "name_held", Some(name.clone()), || {
            format!("other members know {name} at {addr}; checking whether it is still running there")
        });
        if !cx.has_cluster {
            // Until the holder of the name is settled, this node does not announce itself.
            self.claims.is_unannounced = true;
            cx.statements.withdraw(&name);
        }
        let seq = cx.next_seq();
        let timer = cx
            .timers
            .set(cx.now + cx.config.probe_timeout / 2, Timer::ClaimStep);
        let stream = cx.dial(
            addr,
            Receiver::Member(cx.own),
            Purpose::Check { seq, target: name },
        );
        self.claims.holder_check = Some(HolderCheck {
            holder,
            seq,
            begun: cx.now,
            timer,
            stream,
            has_used_relays: false,
            port: HolderPort::Unknown,
            is_local_node: false,
        });
        self.ping_holder(cx);
    }

    fn ping_holder(&mut self, cx: &mut Context) {
        let Some(HolderCheck { holder, seq, .. }) = &self.claims.holder_check else {
            return;
        };
        let to = holder.addr;
        let ping = cx.encode_ping(*seq, &cx.table[cx.own].name);
        cx.send(to, Receiver::Member(cx.own), Checksum::Omit, &[ping]);
    }

    /// Sends indirect pings, in case other members can reach the holder.
    fn ping_holder_indirectly(&mut self, cx: &mut Context) {
        let Some(HolderCheck { holder, seq, .. }) = &self.claims.holder_check else {
            return;
        };
        let addr = holder.addr;
        let seq = *seq;
        let own = cx.own;
        let message = cx.encode_indirect_ping(seq, &cx.own_name(), addr, false);
        let relays = cx
            .table
            .choose(&mut cx.rng, cx.config.indirect_checks, |id, entry| {
                id != own && entry.state == State::Alive && entry.addr() != addr
            });
        for relay in relays {
            cx.send_to_member(relay, cx.table[relay].reached_at(), &[&message]);
        }
    }

    /// Advances a holder check, or announces its result.
    pub(in crate::node) fn claim_step(&mut self, cx: &mut Context) {
        let timeout = cx.config.probe_timeout;
        let Some(holder_check) = &mut self.claims.holder_check else {
            if self.claims.takeover.is_some() && !self.sent_leave {
                self.announce_takeover(cx);
            }
            return;
        };
        // While packets cannot be sent, silence proves nothing.
        if cx.held.is_some() {
            holder_check.begun = cx.now;
            holder_check.timer = cx.timers.set(cx.now + timeout, Timer::ClaimStep);
        } else if !holder_check.has_used_relays {
            holder_check.has_used_relays = true;
            let silent = holder_check.begun + (timeout * 2).max(HOLDER_SILENCE_MIN);
            let end = cx.now + timeout;
            holder_check.timer = cx.timers.set(
                if holder_check.port == HolderPort::Refused {
                    end
                } else {
                    end.max(silent)
                },
                Timer::ClaimStep,
            );
            // With TLS, the check's own stream counts as connected only once the holder responds.
            if cx.identities.is_some()
                && cx.log.own.is_some()
                && holder_check.port == HolderPort::Unknown
            {
                cx.test_port_at(cx.own, holder_check.holder.addr);
            }
            if !holder_check.is_local_node {
                self.ping_holder(cx);
                self.ping_holder_indirectly(cx);
            }
        } else if cx.log.own.is_some()
            && cx
                .streams
                .get(&holder_check.stream)
                .is_some_and(|it| it.connected || holder_check.port == HolderPort::Open)
        {
            // A process is listening there, so the holder may only be stalled. The stream's timeout
            // bounds the wait.
            holder_check.timer = cx.timers.set(cx.now + timeout, Timer::ClaimStep);
            self.ping_holder(cx);
        } else if let Some(holder_check) = self.end_holder_check(cx) {
            self.take_name(cx, holder_check.holder);
        }
    }

    pub(in crate::node) fn holder_is_listening(&mut self) {
        if let Some(holder_check) = &mut self.claims.holder_check {
            holder_check.port = HolderPort::Open;
        }
    }

    fn end_holder_check(&mut self, cx: &mut Context) -> Option<HolderCheck> {
        let holder_check = self.claims.holder_check.take()?;
        cx.timers.cancel(holder_check.timer);
        cx.give_up_dialing(holder_check.stream);
        Some(holder_check)
    }

    /// Restarts the holder check after this node was paused, since silence during a pause proves
    /// nothing.
    pub(in crate::node) fn restart_holder_check(&mut self, cx: &mut Context) {
        if let Some(holder_check) = self.end_holder_check(cx) {
            self.check_holder(cx, holder_check.holder);
        }
    }

    /// Handles an ack from a node with the same name at the other address. Returns whether the ack
    /// belongs to a holder check.
    pub(in crate::node) fn holder_acked(&mut self, cx: &mut Context, seq: u32) -> bool {
        if self
            .claims
            .holder_check
            .as_ref()
            .is_none_or(|holder_check| holder_check.seq != seq)
        {
            return false;
        }
        if cx.is_from_another(&cx.own_name()) {
            // A relay could invent the ack, and this node would then lose the vote to its own
            // previous address.
            return true;
        }
        if let Some(HolderCheck { holder, .. }) = self.end_holder_check(cx) {
            let name = cx.own_name();
            let ours = cx.table[cx.own].addr();
            let theirs = holder.addr;
            cx.notice(
                Level::Error,
                Subsystem::Serf,
                "name_conflict",
                Some(name.clone()),
                || {
                    format!(
                        "{name} is claimed by {theirs} and held by {ours}; names must be unique"
                    )
                },
            );
            self.claims.rival = Some((holder.addr, holder.incarnation));
        }
        true
    }

    /// Handles a connection refused by the holder's host. Relays get a short time to show that the
    /// holder is still alive.
    pub(in crate::node) fn holder_refused(&mut self, cx: &mut Context, seq: u32) -> bool {
        let Some(holder_check) = self
            .claims
            .holder_check
            .as_mut()
            .filter(|holder_check| holder_check.seq == seq)
        else {
            return false;
        };
        holder_check.port = HolderPort::Refused;
        if holder_check.has_used_relays {
            cx.timers.cancel(holder_check.timer);
            holder_check.timer = cx
                .timers
                .set(cx.now + cx.config.probe_timeout, Timer::ClaimStep);
        }
        true
    }

    /// Returns whether a ping belongs to this node's own holder check.
    pub(in crate::node) fn is_own_holder_check(
        &mut self,
        cx: &mut Context,
        ping: &Ping<'_>,
    ) -> bool {
        let own = &cx.table[cx.own];
        let ip = ip_from_bytes(ping.source_addr);
        let port = ping.source_port;
        let is_own = *ping.source_node == *own.name
            && ip.is_none_or(|ip| SocketAddr::new(ip.to_canonical(), port) == own.addr());
        let is_own = is_own && self.holder_refused(cx, ping.seq);
        if is_own && let Some(holder_check) = &mut self.claims.holder_check {
            holder_check.is_local_node = true;
        }
        is_own
    }

    // ---- taking over the name ----

    /// Takes over the name from an unresponsive holder. A few members are notified directly, with
    /// one exchange each, and the rest by gossip.
    pub(in crate::node) fn take_name(&mut self, cx: &mut Context, mut holder: Holder) {
        let name = cx.own_name();
        let from = holder.addr;
        let to = cx.table[cx.own].addr();
        cx.counters.names_taken_over += 1;
        cx.stop_withholding();
        cx.notice(
            Level::Info,
            Subsystem::Serf,
            "name_moved",
            Some(name.clone()),
            || format!("{name} no longer responds at {from}; its address is now {to}"),
        );
        // The leave message needs one incarnation (see `encode_name_transfer`), and this node's
        // announcement needs the next.
        holder.incarnation = holder.incarnation.saturating_add(1);
        self.own_incarnation = self
            .own_incarnation
            .max(holder.incarnation)
            .saturating_add(1);
        cx.table[cx.own].incarnation = self.own_incarnation;
        cx.sign_announcement();
        let times = self
            .claims
            .takeover
            .as_ref()
            .filter(|takeover| takeover.from.addr == from)
            .map_or(0, |it| it.times);
        self.claims.takeover = Some(Takeover {
            from: holder,
            notified: cx.now,
            times: times + 1,
        });
        let own = cx.own;
        let notified = cx.table.choose(&mut cx.rng, NOTIFIED_MAX, |id, entry| {
            id != own && entry.state == State::Alive
        });
        for id in notified {
            let to = cx.table[id].reached_at();
            cx.dial(to, Receiver::Member(id), Purpose::HandOver);
        }
        cx.timers
            .set(cx.now + cx.config.probe_timeout / 4, Timer::ClaimStep);
    }

    /// Moves this node's name from `former` to the address that is now in the settings.
    pub(in crate::node) fn announce_move(&mut self, cx: &mut Context, former: Holder) {
        let name = cx.own_name();
        let addr = cx.config.advertise;
        let ip = addr.ip().to_canonical();
        let port = addr.port();
        let meta = &self.own_meta;
        let versions = cx.config.version_bytes();
        let abilities = cx.config.abilities;
        cx.table.identify(
            cx.own,
            &Announced {
                name: &name,
                ip,
                port,
                meta,
                versions,
                abilities,
            },
        );
        self.take_name(cx, former);
        cx.member_updated(
            cx.own,
            Cause::Announced {
                incarnation: self.own_incarnation,
                via: Path::Local,
            },
        );
    }

    fn announce_takeover(&mut self, cx: &mut Context) {
        let Some(takeover) = &mut self.claims.takeover else {
            return;
        };
        takeover.notified = cx.now;
        self.claims.is_unannounced = false;
        let incarnation = takeover.from.incarnation.saturating_sub(1);
        let own = cx.own;
        let versions = cx.announced_versions(cx.own);
        Self::broadcast_alive(cx, own, &versions, None);
        Self::attach_leave(cx, own, incarnation);
        cx.spread_at_once();
    }

    /// Encodes a list that moves this node's name regardless of the receiver's state. It has three
    /// records: alive at the old address (a dead member cannot leave), left, and alive at the new
    /// address.
    pub(in crate::node) fn encode_name_transfer(&self, cx: &Context) -> Vec<u8> {
        let own = &cx.table[cx.own];
        let unsigned = own.identity().version_bytes();
        let mut records = Vec::new();
        let mut count = 1;
        if let Some(Takeover { from, .. }) = &self.claims.takeover {
            for state in [NodeStateKind::Alive, NodeStateKind::Left] {
                from.encode(&own.name, state, &unsigned, &mut records);
                count += 1;
            }
        }
        let meta = (!own.meta.is_empty()).then_some(&own.meta[..]);
        let current = Holder::new(own.addr(), own.incarnation, meta);
        current.encode(
            &own.name,
            NodeStateKind::Alive,
            &cx.announced_versions(cx.own),
            &mut records,
        );
        encoded(|out| PushPull::encode(false, count, &records, &[], out))
    }

    /// Whether a peer still lists this node at its former address.
    pub(in crate::node) fn lists_former_address(&self, cx: &Context, remote: &PushPull) -> bool {
        self.claims.takeover.as_ref().is_some_and(|takeover| {
            let held = remote
                .nodes()
                .flatten()
                .find_map(|record| Self::holder_in(cx, &record));
            held.is_some_and(|held| held.addr == takeover.from.addr)
        })
    }

    // ---- other members' names ----

    /// Returns the number of leading records that only Serf members need. A list that moves a name
    /// starts with the old address, and this node must not conclude that the member has moved back
    /// there.
    pub(in crate::node) fn serf_only_records(cx: &Context, remote: &PushPull) -> usize {
        if remote.header.nodes != 3 {
            return 0;
        }
        let records: Vec<_> = remote.nodes().flatten().collect();
        let [first, second, last] = &records[..] else {
            return 0;
        };
        let is_transfer = first.name == second.name
            && second.name == last.name
            && [first.state, second.state, last.state]
                == [
                    NodeStateKind::Alive,
                    NodeStateKind::Left,
                    NodeStateKind::Alive,
                ];
        if !is_transfer {
            return 0;
        }
        let known = cx.table.find(last.name).map(|id| cx.table[id].addr());
        let ip = ip_from_bytes(last.addr).map(|ip| ip.to_canonical());
        let is_announced =
            known.is_some_and(|at| Some(at.ip()) == ip && at.port() == cx.port_of(last.port));
        // A receiver that already knows the new address would apply the leave message to that
        // address.
        if is_announced { 2 } else { 1 }
    }

    /// Records a member's leave message, whatever its state on this node.
    pub(in crate::node) fn note_leave(
        &mut self,
        cx: &mut Context,
        member: MemberId,
        incarnation: u32,
    ) {
        self.claims.leave = Some(PendingLeave {
            member,
            incarnation,
            input: cx.inputs,
        });
    }

    /// Returns the incarnation of the member's leave message, if one arrived in the current input.
    pub(in crate::node) fn pending_leave(&self, cx: &Context, id: MemberId) -> Option<u32> {
        let leave = self
            .claims
            .leave
            .filter(|leave| leave.member == id && leave.input == cx.inputs);
        leave.map(|leave| leave.incarnation)
    }

    /// Attaches the leave message that frees a name to the queued announcement for that name.
    pub(in crate::node) fn attach_leave(cx: &mut Context, id: MemberId, incarnation: u32) {
        let name = cx.table[id].name.clone();
        let message = encoded(|out| {
            Dead {
                incarnation,
                node: &name,
                from: &name,
            }
            .encode(out);
        });
        cx.statements.escort(&name, Message::new(None, &message));
    }
}
