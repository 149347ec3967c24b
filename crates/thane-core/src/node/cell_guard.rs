//! Keeps cells apart. None of this runs on a member without a cell.
//!
//! * An announcement with the tag of another cell is never admitted.
//! * A join begins with a *survey*: a state exchange that fetches the peer's list without revealing
//!   anything to the peer. Serf merges whatever it receives, so rejecting its reply to a normal
//!   exchange would be too late.
//! * A list with a live member of another cell is rejected as a whole, since its untagged members
//!   belong to that cell too. If the list includes this member, the list comes from this member's
//!   former cell, and this member sends that cell a leave message.
//! * After startup, gossip from unknown addresses is quarantined.

use std::net::SocketAddr;

use thane_wire::DecodeError;
use thane_wire::exchange::Turn;
use thane_wire::gossip::{Alive, Dead, Message, ip_bytes};
use thane_wire::packet::Checksum;
use thane_wire::stream::{self, PushPull, Role};

use super::anti_entropy::encode_record;
use super::serf::Serf;
use super::{Node, Replay};
use crate::api::delegate::{Candidate, Veto};
use crate::api::event::{Cause, Path};
use crate::api::member::{State, Status};
use crate::api::notice::{Level, Subsystem};
use crate::api::output::{OpId, StreamId};
use crate::context::Context;
use crate::context::fleet::LayerRequest;
use crate::context::packets::Receiver;
use crate::context::streams::Purpose;
use crate::membership::capabilities::Capabilities;
use crate::membership::cell::{self, CellId};
use crate::node::detector::FailureDetector;

/// Maximum number of members to survey from the list of a peer that has no cell.
const REFERRALS_MAX: usize = 8;

impl Node {
    /// Returns whether a seed or a join led to another cell in this node's fleet. If so, the node
    /// locates its own cell automatically.
    pub fn has_met_other_cell(&self) -> bool {
        self.cx.fleet.has_met_other_cell
    }

    /// Acts as if a seed had led to another cell, for simulations that start with a running fleet.
    #[doc(hidden)]
    pub fn assume_other_cell_met(&mut self) {
        self.cx.fleet.has_met_other_cell = true;
    }

    /// Returns whether this node has found or created its cell, and has copied the cell directory
    /// if there is one.
    pub fn is_placed(&self) -> bool {
        self.cx.fleet.is_placed
    }

    /// Handles the reply to a survey. Members of another cell of the fleet are introduced to the
    /// layers.
    pub(super) fn surveyed(
        &mut self,
        peer: SocketAddr,
        remote: &PushPull,
        joins: bool,
    ) -> Result<(), Veto> {
        let (Some(veto), Some(own)) = (veto_for(&self.cx, remote), self.cx.config.cell.clone())
        else {
            return Ok(());
        };
        let is_of_fleet = |it: &Candidate<'_>| {
            own.other_in(it.meta)
                .is_some_and(|theirs| theirs.fleet == own.id().fleet)
        };
        let mut listed: Vec<_> = others_in(&self.cx, remote).collect();
        let has_layer =
            |versions| Capabilities::announced(versions).has(Capabilities::layer(cell::LAYER));
        if let [member] = &listed[..]
            && remote
                .nodes()
                .flatten()
                .all(|record| has_layer(record.versions))
        {
            moved_away(
                &mut self.cx,
                &mut self.detector,
                member,
                Path::PushPull(member.addr),
            );
            if is_of_fleet(member) {
                self.cx.fleet.has_met_other_cell = true;
                self.layers.call(&mut self.cx, cell::LAYER, |it, cx| {
                    it.other_cell_met(cx, peer);
                });
            }
        } else if joins {
            // A list from a Serf member does not show which of the listed members run Thane.
            listed.retain(is_of_fleet);
            self.cx.rng.shuffle(&mut listed);
            for member in listed.iter().take(REFERRALS_MAX) {
                self.cx.dial(
                    member.addr,
                    Receiver::Anyone,
                    Purpose::Survey {
                        joins: false,
                        op: None,
                    },
                );
            }
        }
        Err(veto)
    }

    pub(super) fn run_layer_requests(&mut self) {
        for request in std::mem::take(&mut self.cx.fleet.layer_requests) {
            match request {
                LayerRequest::Exchange => self.push_pull_with_random_peer(),
                LayerRequest::JoinStranger(addr) => {
                    if let Ok(op) = self.start_join(&[addr], Replay::Ignore) {
                        self.cx.fleet.joins.insert(op, Vec::new());
                    }
                }
                LayerRequest::Join(peers, history) => {
                    if let Ok(op) = self.start_join_by_name(&peers, history) {
                        self.cx.fleet.joins.insert(op, peers);
                    }
                }
            }
        }
    }
}

/// The live members on a peer's list, excluding this node.
fn others_in<'a>(cx: &Context, remote: &'a PushPull) -> impl Iterator<Item = Candidate<'a>> {
    listed_in(cx, remote)
        .filter(|it| matches!(it.state, State::Alive | State::Suspect) && !is_local_node(cx, it))
}

fn listed_in<'a>(cx: &Context, remote: &'a PushPull) -> impl Iterator<Item = Candidate<'a>> {
    remote
        .nodes()
        .flatten()
        .filter_map(|record| Candidate::recorded(&record, cx.config.bind_port))
}

fn is_local_node(cx: &Context, member: &Candidate<'_>) -> bool {
    member.name == cx.config.name && member.addr == cx.own_addr()
}

/// Returns a veto if the list contains a live member of another cell.
pub(super) fn veto_for(cx: &Context, remote: &PushPull) -> Option<Veto> {
    let own = cx.config.cell.as_ref()?;
    let (name, theirs) =
        others_in(cx, remote).find_map(|it| Some((it.name, own.other_in(it.meta)?)))?;
    let own_name = &cx.config.name;
    let ours = own.id();
    Some(Veto::new(format!(
        "{name} is in {theirs} and {own_name} is in {ours}; cells never merge"
    )))
}

/// Checks whether a list may be merged. A routine exchange within the cell is merged without
/// the members of other cells, because Serf members list any node that has joined them.
pub(super) fn admit_list(cx: &mut Context, remote: &PushPull, join: bool) -> Result<(), Veto> {
    let Some(veto) = veto_for(cx, remote) else {
        return Ok(());
    };
    let is_shared = |it: Candidate<'_>| {
        let entry = cx.table.find(it.name).map(|id| &cx.table[id]);
        entry.is_some_and(|entry| {
            entry.is_live() && entry.addr() == it.addr && entry.meta == it.meta
        })
    };
    if !join && others_in(cx, remote).any(is_shared) {
        return Ok(());
    }
    cx.counters.cell_merges_refused += 1;
    cx.quarantine();
    Err(veto)
}

/// Responds to a survey or to a list from another cell. Returns false for an ordinary exchange.
pub(super) fn respond(cx: &mut Context, id: StreamId, peer: SocketAddr, remote: &PushPull) -> bool {
    if cx.config.cell.is_none() {
        return false;
    }
    let mut reply = Vec::new();
    if remote.header.nodes == 0 && remote.user_state.is_empty() {
        // A member with a cell vouches for its whole list.
        reply = own_record(cx, cx.table[cx.own].incarnation, State::Alive);
    } else if let Err(veto) = admit_list(cx, remote, remote.header.join) {
        match listed_in(cx, remote).find(|it| is_local_node(cx, it)) {
            _ if remote.header.join => stream::encode_error(veto.reason(), &mut reply),
            Some(former) => reply = own_record(cx, former.incarnation, State::Left),
            // An error reply would show up in the peer's log.
            None => PushPull::encode(false, 0, &[], &[], &mut reply),
        }
        cx.notice(
            Level::Warn,
            Subsystem::Memberlist,
            "other_cell",
            None,
            || format!("refused the members of {peer}: {veto}"),
        );
    } else {
        return false;
    }
    cx.write(id, Role::Acceptor, &reply);
    cx.close(id);
    true
}

/// Encodes a state exchange that contains only this member.
fn own_record(cx: &Context, incarnation: u32, state: State) -> Vec<u8> {
    let mut record = Vec::new();
    let mut message = Vec::new();
    let own = &cx.table[cx.own];
    encode_record(
        own.identity(),
        cx.proof_of(&own.name),
        incarnation,
        state,
        &mut record,
    );
    PushPull::encode(false, 1, &record, &[], &mut message);
    message
}

/// Checks that a contact joined by the cells layer still has a cell. It may have moved to a
/// cluster without cells.
pub(super) fn check_contact(cx: &Context, remote: &PushPull, op: Option<OpId>) -> Result<(), Veto> {
    let is_contact = op.is_some_and(|op| cx.fleet.joins.contains_key(&op));
    if is_contact && others_in(cx, remote).any(|it| CellId::announced(it.meta).is_none()) {
        return Err(Veto::new("it no longer belongs to a cell"));
    }
    Ok(())
}

/// Whether a state exchange that begins with a digest comes from another cell.
pub(super) fn is_from_other_cell(cx: &Context, turn: &Turn) -> bool {
    cx.config.cell.as_ref().is_some_and(|own| {
        turn.sections
            .iter()
            .any(|(layer, theirs)| *layer == cell::LAYER && **theirs != own.fingerprint())
    })
}

/// Rejects an announcement from a member of another cell. Returns whether it was rejected.
pub(super) fn refuses_announcement(
    cx: &mut Context,
    detector: &mut FailureDetector,
    alive: &Alive<'_>,
    via: Path,
) -> bool {
    let Some(own) = &cx.config.cell else {
        return false;
    };
    let Some(theirs) = own.other_in(alive.meta.unwrap_or_default()) else {
        return false;
    };
    let Some(member) = Candidate::announced(alive, cx.config.bind_port) else {
        return false;
    };
    if is_local_node(cx, &member) {
        // This node made the announcement in a previous run, when it was in another cell. It
        // refutes the announcement as usual.
        return false;
    }
    if !moved_away(cx, detector, &member, via) {
        cx.counters.cell_merges_refused += 1;
        cx.notice(
            Level::Warn,
            Subsystem::Memberlist,
            "other_cell",
            None,
            || {
                format!(
                    "refused to admit {} at {}: it is in {theirs}",
                    member.name, member.addr
                )
            },
        );
    }
    true
}

/// Marks a member as left if it has moved to another cell without leaving. Returns false if it
/// is not in this cell.
fn moved_away(
    cx: &mut Context,
    detector: &mut FailureDetector,
    member: &Candidate<'_>,
    via: Path,
) -> bool {
    let Some(id) = cx.table.find(member.name).filter(|id| *id != cx.own) else {
        return false;
    };
    let entry = &cx.table[id];
    if entry.addr() != member.addr {
        return false;
    }
    let is_first_hand = matches!(via, Path::Packet(from) | Path::PushPull(from) if from == entry.addr() || from == entry.reached_at());
    if !is_first_hand && member.incarnation <= entry.incarnation {
        return true;
    }
    if entry.is_live() {
        let leave = Dead {
            incarnation: entry.incarnation,
            node: member.name,
            from: member.name,
        };
        detector.dead(cx, &leave, Cause::SaidGoodbye { via }, via);
    } else if entry.status == Some(Status::Failed) {
        cx.member_left(id, Cause::SaidGoodbye { via });
    }
    if !is_first_hand && cx.table[id].status.is_some() {
        // Members without a cell still list the moved member as alive, so each exchange with
        // them would make the moved member refute its leave.
        Serf::erase_unless_live(cx, id);
    }
    true
}

/// Returns whether a packet is quarantined. If an unknown peer probes this member, this member
/// sends it the cell tag.
pub(super) fn is_quarantined(
    cx: &mut Context,
    from: SocketAddr,
    messages: &[Result<Message<'_>, DecodeError>],
) -> bool {
    let own = cx
        .config
        .cell
        .as_ref()
        .filter(|_| cx.now < cx.fleet.quarantine_until);
    let Some(own) = own else { return false };
    let is_of_cell = |message: &Message<'_>| {
        matches!(message, Message::Alive(alive) if alive.node != cx.config.name
                && CellId::announced(alive.meta.unwrap_or_default()) == Some(own.id()))
    };
    let is_ack = |message: &Message<'_>| matches!(message, Message::Ack(_) | Message::ShortAck(_));
    if messages.iter().flatten().all(is_ack)
        || messages.iter().flatten().any(is_of_cell)
        || cx.table.iter().any(|(_, entry)| entry.reached_at() == from)
    {
        return false;
    }
    cx.counters.cell_packets_quarantined += 1;
    cx.fleet.last_stranger = Some(from);
    if messages
        .iter()
        .flatten()
        .any(|message| matches!(message, Message::ShortPing(_)))
    {
        let entry = &cx.table[cx.own];
        let (addr, addr_len) = ip_bytes(entry.ip);
        let mut message = Vec::new();
        // Incarnation 0 keeps any member from admitting this node, but a former cell still
        // reads the tags.
        let alive = Alive {
            incarnation: 0,
            node: &entry.name,
            addr: &addr[..addr_len],
            port: entry.port,
            meta: Some(&entry.meta),
            versions: &entry.versions,
        };
        alive.encode(&mut message);
        cx.send(from, Receiver::Sender, Checksum::Omit, &[message]);
    }
    true
}
