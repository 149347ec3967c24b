//! Keeps apart clusters that each have a Raft log, if one of the two members has no
//! [log ID](crate::cluster_log): its stored data predates log IDs, or it has no topics.
//!
//! A full state exchange names the sender's log in its [trailer](super::trailer). A log counts only
//! while one of its voters is alive, so a member whose voters were replaced while it was away still
//! gets in.

use thane_wire::gossip::{NodeState, NodeStateKind, ip_from_bytes};
use thane_wire::stream::PushPull;
use thane_wire::wire::Last;

use super::leftovers::DataOrigin;
use super::trailer::{self, Trailer};
use crate::api::delegate::Veto;
use crate::cluster_log::LogHistory;
use crate::cluster_log::meeting::NewerWrites;
use crate::context::Context;
use crate::context::log::Introduction;
use crate::layer::RaftLog;
use crate::layer::registry::Layers;
use crate::membership::entry::Entry;

use crate::node::anti_entropy::AntiEntropy;

/// What a full state exchange says about the sender's cluster.
#[derive(Default)]
pub(super) struct LogTrailer {
    pub(super) data_origin: DataOrigin,
    pub(super) log: Option<RaftLog>,
    /// The sender and its voters, if it has a log ID.
    pub(super) sender: Option<(Introduction, Vec<String>)>,
    /// The history of the sender's log. Thane 0.1.3 sends none, and stores no refusals.
    pub(super) history: Option<LogHistory>,
    /// Why the sender's voter has last kept its log.
    pub(super) newer_writes: Option<NewerWrites>,
}

thane_wire::wire::wire! {
    struct LogTrailer { data_origin, log, sender: Last, history: Last, newer_writes: Last }
}

impl LogTrailer {
    pub(super) fn of(remote: &PushPull) -> Self {
        trailer::read(remote, Trailer::RaftLog).unwrap_or_default()
    }
}

/// Peers recognize the refusal by these words, because an error on a stream has no code.
pub(super) const TWO_CLUSTERS: &str = "these are two clusters";

impl AntiEntropy {
    /// Encodes this cluster's log and latest restore, if it has either.
    pub(super) fn raft_log_trailer(&self, cx: &Context, layers: &Layers) -> Vec<u8> {
        let data_origin = self.data_origin(cx, layers);
        let log = self.raft_log(cx, layers);
        let sender = cx
            .introduction()
            .map(|own| (own, self.known_voters(cx, layers)));
        if sender.is_none() && log.is_none() && !data_origin.is_known() {
            return Vec::new();
        }
        trailer::encode(
            Trailer::RaftLog,
            &LogTrailer {
                data_origin,
                log,
                history: sender.is_some().then(|| cx.log.history.clone()),
                newer_writes: cx.log.newer_writes,
                sender,
            },
        )
    }

    /// Refuses a peer whose cluster has another log. Otherwise remembers the peer's log, because
    /// the topics that define it arrive only later.
    pub(super) fn admit_raft_log(
        &mut self,
        cx: &mut Context,
        layers: &Layers,
        remote: &PushPull,
    ) -> Result<(), Veto> {
        let trailer = LogTrailer::of(remote);
        self.admit_data_origin(cx, layers, trailer.data_origin, remote)?;
        let Some(theirs) = trailer.log else {
            return Ok(());
        };
        let Some(ours) = self
            .raft_log(cx, layers)
            .filter(|ours| are_rivals(cx, ours, &theirs, remote))
        else {
            self.heard_log = Some(theirs);
            return Ok(());
        };
        cx.counters.merges_refused += 1;
        Err(Veto::new(format!(
            "{TWO_CLUSTERS}, each with its own voters ({}; {}), so merging them would give \
             locks two holders. To combine them, copy the keys of one to the other, stop its \
             agents, and start them with empty data directories and the other's -voters",
            ours.voters.join(", "),
            theirs.voters.join(", "),
        )))
    }

    pub(super) fn raft_log(&self, cx: &Context, layers: &Layers) -> Option<RaftLog> {
        let mut logs = layers.raft_log().into_iter().chain(self.heard_log.clone());
        logs.find(|log| log.id != 0 && has_live_voter(cx, log))
    }
}

/// Counts a refusal that a peer has sent, which tells `thane doctor` that the peer is alive.
pub(in crate::node) fn note_remote_error(cx: &mut Context, text: &str) {
    cx.counters.merges_refused += u64::from(text.starts_with(TWO_CLUSTERS));
}

fn are_rivals(cx: &Context, ours: &RaftLog, theirs: &RaftLog, remote: &PushPull) -> bool {
    if ours.id == theirs.id {
        return false;
    }
    // A log gets a new identity if its voters start over or are recovered, and members learn of
    // that at different times.
    let mut has_namesake = false;
    let mut their_live_voters = 0;
    let is_live = |record: &NodeState<'_>| {
        matches!(record.state, NodeStateKind::Alive | NodeStateKind::Suspect)
    };
    for record in remote.nodes().flatten().filter(is_live) {
        their_live_voters += usize::from(theirs.has_voter(record.name));
        if ours.has_voter(record.name)
            && let Some(entry) = live_entry(cx, record.name)
        {
            let ip = ip_from_bytes(record.addr).map(|ip| ip.to_canonical());
            if Some(entry.addr().ip()) == ip && entry.port == cx.port_of(record.port) {
                return false;
            }
            has_namesake = true;
        }
    }
    if !RaftLog::have_same_origin(ours.id, theirs.id) {
        return true;
    }

    // One log was recovered from the other. That was a drill only if the original still has a
    // quorum, and the copy has another name or a namesake. Otherwise, those who missed the
    // recovery must get in.
    let has_quorum = if ours.id < theirs.id {
        has_quorum(cx, ours)
    } else {
        2 * their_live_voters > theirs.voters.len()
    };
    has_quorum && (has_namesake || !ours.voters.iter().any(|name| theirs.has_voter(name)))
}

/// Returns this cluster's voters if one of them is alive, even if their log has no identity
/// yet.
pub(in crate::node) fn active_voters(cx: &Context, layers: &Layers) -> Vec<String> {
    layers
        .raft_log()
        .filter(|log| has_live_voter(cx, log))
        .map_or_default(|log| log.voters)
}

pub(super) fn has_quorum(cx: &Context, log: &RaftLog) -> bool {
    let live = log.voters.iter().filter_map(|name| live_entry(cx, name));
    2 * live.count() > log.voters.len()
}

fn has_live_voter(cx: &Context, log: &RaftLog) -> bool {
    log.voters.iter().any(|name| live_entry(cx, name).is_some())
}

pub(super) fn live_entry<'a>(cx: &'a Context, name: &str) -> Option<&'a Entry> {
    cx.table
        .find(name)
        .map(|id| &cx.table[id])
        .filter(|entry| entry.is_live())
}
