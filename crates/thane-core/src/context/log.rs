//! This node's [log](crate::cluster_log), and the stamps that name it on outgoing data.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use thane_wire::gossip::{LayerMessage, digest, kind};
use thane_wire::stream::LOG_LAYER;
use thane_wire::wire;

use super::Context;
use super::packets::Receiver;
use super::tunnels::is_probe;
use crate::api::output::StreamId;
use crate::cluster_log::meeting::{Meeting, NewerWrites};
use crate::cluster_log::rules::Succession;
use crate::cluster_log::{ClusterLog, LogHistory, LogId, LogRefusal, VoterCheck};
use crate::membership::capabilities::Capabilities;
use crate::util::encoded;
use crate::util::time::Time;

/// The space that a stamp takes in a packet, with the framing of a compound message.
pub(crate) const STAMP_BYTES: usize = 16;

#[derive(Debug, Default)]
pub(crate) struct LogState {
    /// `None` until a leader has confirmed a log, or this node has met a member of one.
    pub(crate) own: Option<ClusterLog>,
    /// The history of `own`. The stamp does not cover it, because Thane 0.1.3 does not have it.
    pub(crate) history: LogHistory,
    /// The framed [`LogMessage::Stamp`] of `own`.
    stamp: Vec<u8>,
    /// Whether the layers have yet to learn of a change that they store, or that concerns the driver.
    pub(crate) has_changed: bool,
    /// Whether this node has just arrived in a cluster that lists its name at another address. It
    /// may be a copy of that member, so it exchanges no data until the name is its own.
    pub(crate) withholds_data: bool,
    /// The conversations that connect once the name is this node's.
    pub(super) deferred: Vec<StreamId>,
    pub(crate) expected_voters: Vec<String>,
    /// Whether this member's voter has a Raft log. `None` until a voter has started.
    pub(crate) voter_has_log: Option<bool>,
    /// The move that waits for the voter's response.
    pub(crate) pending_move: Option<PendingMove>,
    /// Why the voter has last kept its log.
    pub(crate) newer_writes: Option<NewerWrites>,
    /// See [`LogView::awaited`](crate::cluster_log::LogView::awaited).
    pub(crate) awaited: Option<LogId>,
    /// The addresses of the application's last join, or of the last join through the seeds.
    pub(crate) invited: BTreeSet<SocketAddr>,
    /// The peers with other logs, each with the time of the last attempt to resolve that.
    pub(crate) refusals: BTreeMap<SocketAddr, (Time, LogRefusal)>,
    pub(crate) next_meeting: Time,
    /// The refusals that depend on the voters' responses, each with the peer's address.
    pub(crate) unconfirmed: BTreeMap<LogId, (SocketAddr, Meeting)>,
    /// The checks of these refusals that the driver has not received yet.
    pub(crate) new_checks: Vec<VoterCheck>,
}

#[derive(Debug)]
pub(crate) struct PendingMove {
    pub(crate) meeting: Meeting,
    pub(crate) why: Succession,
    /// The peer's address.
    pub(crate) addr: SocketAddr,
}

/// A member's name, address and log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Introduction {
    pub(crate) name: String,
    pub(crate) addr: String,
    pub(crate) log: ClusterLog,
}

#[derive(Debug, PartialEq, Eq)]
#[expect(
    clippy::large_enum_variant,
    reason = "a message exists only while it is encoded or handled"
)]
pub(crate) enum LogMessage {
    /// Hashes of the sender's log ID, and of everything that it knows about the log.
    Stamp { id: u32, details: u32 },
    /// Precedes the data on a stream, and announces changes.
    Full(Introduction, LogHistory),
}

wire! {
    struct Introduction { name, addr, log }
    enum LogMessage { 0 Stamp { id, details }, 1 Full(introduction, history: wire::Last) }
}

impl LogMessage {
    pub(crate) fn stamp(log: &ClusterLog) -> Self {
        Self::Stamp {
            id: digest(&wire::encode(&log.id)) as u32,
            details: digest(&wire::encode(log)) as u32 >> 16,
        }
    }

    pub(crate) fn framed(&self) -> Vec<u8> {
        let message = &wire::encode(self);
        encoded(|out| {
            LayerMessage {
                layer: LOG_LAYER,
                message,
            }
            .encode(out);
        })
    }
}

impl LogState {
    pub(crate) fn set(&mut self, log: Option<ClusterLog>) {
        if self.own.as_ref().map(|it| it.id) != log.as_ref().map(|it| it.id) {
            self.history = LogHistory::default();
            self.unconfirmed.clear();
            self.pending_move = None;
            self.newer_writes = None;
            self.awaited = None;
        }
        self.stamp = log
            .as_ref()
            .map_or_default(|log| LogMessage::stamp(log).framed());
        self.own = log;
        self.has_changed = true;
    }

    pub(crate) fn is_own_stamp(&self, message: &[u8]) -> bool {
        self.stamp.get(2..) == Some(message)
    }

    /// Whether packets need more than encoding.
    pub(crate) fn affects_packets(&self) -> bool {
        self.own.is_some() || self.withholds_data
    }
}

impl Context {
    pub(crate) fn stop_withholding(&mut self) {
        self.log.withholds_data = false;
        for id in std::mem::take(&mut self.log.deferred) {
            self.connect(id);
        }
    }

    pub(crate) fn introduction(&self) -> Option<Introduction> {
        Some(Introduction {
            log: self.log.own.clone()?,
            name: self.config.name.clone(),
            addr: self.own_addr().to_string(),
        })
    }

    pub(crate) fn full_log_message(&self) -> Option<LogMessage> {
        Some(LogMessage::Full(
            self.introduction()?,
            self.log.history.without_covers(),
        ))
    }

    pub(crate) fn checks_logs(&self, to: SocketAddr, receiver: Receiver<'_>) -> bool {
        let id = match receiver {
            Receiver::Member(id) => Some(id),
            Receiver::Named(name) => self.table.find(name),
            Receiver::Sender | Receiver::Anyone => None,
        };
        let entry = id
            .map(|id| &self.table[id])
            .filter(|entry| entry.reached_at() == to);
        entry.is_some_and(|entry| entry.abilities.has(Capabilities::CHECKS_LOGS))
    }

    /// Paces the state exchanges with members of other logs.
    pub(crate) fn may_meet(&mut self, addr: SocketAddr) -> bool {
        if self.now < self.log.next_meeting
            || self.has_just_refused(addr)
            || self.life != super::LifeState::Alive
        {
            return false;
        }
        self.log.next_meeting = self.now + self.config.probe_interval / 4;
        true
    }

    pub(crate) fn has_just_refused(&self, addr: SocketAddr) -> bool {
        self.log
            .refusals
            .get(&addr)
            .is_some_and(|(at, _)| self.now.since(*at) < self.config.reconnect_interval / 3)
    }

    /// Returns the stamp for a packet. Probes and heartbeats carry no data, and need none.
    pub(super) fn stamp_for(
        &self,
        to: SocketAddr,
        receiver: Receiver<'_>,
        messages: &[&[u8]],
    ) -> Option<Vec<u8>> {
        let has_data = messages
            .iter()
            .any(|it| !is_probe(it) && it.first() != Some(&kind::HEARTBEAT));
        (has_data && self.log.own.is_some() && self.checks_logs(to, receiver))
            .then(|| self.log.stamp.clone())
    }

    /// Whether the layers may have the current input. With identities, a copy of a member shows by
    /// its address, even if its release does not hold back. Names repeat across cells.
    pub(crate) fn accepts_data(&self) -> bool {
        let is_copy = self.config.cell.is_none()
            && self.sender().is_some_and(|peer| {
                let entry = self.table.find(&peer.name).map(|id| &self.table[id]);
                entry.is_some_and(|entry| entry.is_live() && entry.addr() != peer.addr)
            });
        !is_copy && !self.log.withholds_data
    }
}
