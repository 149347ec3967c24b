//! Keeps a restore in one cluster from taking effect in another, if either has no log ID.
//!
//! Restored data wins over older data, which is right if the restore has rebuilt a cluster. But a
//! member that is left over from a drill would roll back the cluster that it joins. The difference
//! is that a rebuilt cluster has a quorum. Both sides reach the same verdict, so the side that
//! accepts an exchange refuses it before either has merged anything.

use thane_wire::gossip::NodeStateKind;
use thane_wire::stream::PushPull;

use super::raft_log::LogTrailer;
use crate::api::delegate::Veto;
use crate::context::Context;
use crate::layer::registry::Layers;
use crate::layer::{Layer, RaftLog};

use crate::node::anti_entropy::{AntiEntropy, raft_log};

/// Where a member's data comes from.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct DataOrigin {
    /// The ID of the last Raft log that the member knew, or 0.
    log: u64,
    /// The rank of the latest restore, or 0.
    pub(super) restore: u32,
    pub(super) has_quorum: bool,
    has_user_data: bool,
    /// Whether a working cluster has refused this restore. The member then also stays away from
    /// empty members, which would carry its data into that cluster.
    was_refused: bool,
}

thane_wire::wire::wire! {
    struct DataOrigin { log, restore, has_quorum, has_user_data, was_refused }
}

impl DataOrigin {
    pub(super) const fn is_known(self) -> bool {
        self.log != 0 || self.restore != 0
    }

    const fn endangers(self, other: Self) -> bool {
        let is_related = other.log != 0 && RaftLog::have_same_origin(self.log, other.log);
        let is_leftover = self.restore > other.restore && !self.has_quorum && !is_related;
        // Voters that have lost their disks have nothing to protect, and need the survivors.
        let is_established = other.log != 0 && other.has_user_data;
        let may_be_rebuilt_without_voters = self.log == 0 && !other.has_quorum;
        is_leftover && (self.was_refused || is_established && !may_be_rebuilt_without_voters)
    }
}

impl AntiEntropy {
    pub(super) fn data_origin(&self, cx: &Context, layers: &Layers) -> DataOrigin {
        let log = layers.raft_log();
        let restore = layers.iter().find_map(Layer::latest_restore);
        DataOrigin {
            log: log.as_ref().map_or(0, |log| log.id),
            restore: restore.unwrap_or(0),
            has_quorum: log.is_some_and(|log| raft_log::has_quorum(cx, &log)),
            has_user_data: layers.iter().any(Layer::has_user_data),
            was_refused: self.was_refused,
        }
    }

    /// Returns whether this node must ignore everything but full exchanges. If it has the name and
    /// address of a member, the cluster that has refused it still sends it gossip. The refusal ends
    /// once most voters of the restored cluster are alive.
    pub(in crate::node) fn is_refused_leftover(
        &mut self,
        cx: &mut Context,
        layers: &Layers,
    ) -> bool {
        if self.was_refused && self.data_origin(cx, layers).has_quorum {
            self.was_refused = false;
        }
        self.was_refused
    }

    /// Returns whether a refused peer needs this node's state to find out why.
    pub(in crate::node) fn needs_own_verdict(
        &self,
        cx: &Context,
        layers: &Layers,
        remote: &PushPull,
    ) -> bool {
        let theirs = LogTrailer::of(remote);
        let has_other_log = theirs
            .sender
            .zip(cx.log.own.as_ref())
            .is_some_and(|((peer, _), own)| peer.log.id != own.id);
        has_other_log || theirs.data_origin.endangers(self.data_origin(cx, layers))
    }

    pub(super) fn admit_data_origin(
        &mut self,
        cx: &mut Context,
        layers: &Layers,
        theirs: DataOrigin,
        remote: &PushPull,
    ) -> Result<(), Veto> {
        let ours = self.data_origin(cx, layers);
        let name = if ours.endangers(theirs) {
            self.was_refused |= theirs.has_quorum;
            cx.config.name.as_str()
        } else if theirs.endangers(ours) {
            let mut records = remote.nodes().flatten();
            let live = records.find(|record| record.state == NodeStateKind::Alive);
            live.map_or("the peer", |record| record.name)
        } else {
            if theirs.has_quorum {
                self.was_refused = false;
            }
            return Ok(());
        };
        cx.counters.merges_refused += 1;
        Err(Veto::new(format!(
            "{name} has data from a restore in another cluster, which could replace topics and keys \
             on the other side. If that restore was a drill, or its clock was ahead, \
             move the data directory of {name} aside, and on a drill's host also the \
             configuration. If {name} has the current data, start its voters. If they have lost \
             their data, stop the other side, start the voters empty, and restart {name} before \
             older members"
        )))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_later_restore_without_its_voters_is_a_danger() {
        let cluster = |log, restore| DataOrigin {
            log,
            restore,
            has_quorum: true,
            has_user_data: true,
            was_refused: false,
        };
        let alone = |log, restore| DataOrigin {
            has_quorum: false,
            ..cluster(log, restore)
        };
        let wiped = DataOrigin {
            has_user_data: false,
            ..cluster(1, 0)
        };
        let refused = DataOrigin {
            was_refused: true,
            ..alone(2, 9)
        };
        let recovered = cluster(2 | 1 << 48, 0);
        for (case, restored, other, expected) in [
            ("a drill", alone(2, 9), cluster(1, 0), true),
            ("a drill without voters", alone(0, 9), cluster(1, 0), true),
            ("a fast clock", alone(2, 9), cluster(1, 8), true),
            ("a member that restarts", alone(2, 9), alone(1, 0), true),
            ("a newcomer after a refusal", refused, alone(0, 0), true),
            (
                "its own cluster after a refusal",
                refused,
                alone(2, 9),
                false,
            ),
            ("a rebuild", cluster(2, 9), alone(1, 0), false),
            ("a rebuild without voters", alone(0, 9), alone(1, 0), false),
            ("a paused member", cluster(2, 9), cluster(1, 0), false),
            ("an earlier rebuild", alone(2, 8), cluster(1, 9), false),
            ("new voters", alone(2, 9), cluster(1, 9), false),
            ("wiped voters", alone(2, 9), wiped, false),
            ("a recovered voter", alone(2, 9), recovered, false),
            ("a newcomer", alone(2, 9), alone(0, 0), false),
        ] {
            assert_eq!(restored.endangers(other), expected, "{case}");
            assert!(!other.endangers(restored), "{case}");
        }
    }
}
