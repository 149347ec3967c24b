//! Keeps a restore in one cluster from taking effect in another.
//!
//! Restored data wins over older data, which is right if the restore has rebuilt a cluster. But a
//! member that is left over from a drill would roll back the cluster that it joins. The difference
//! is that a rebuilt cluster has live voters. Both sides reach the same verdict, so the side that
//! accepts an exchange refuses it before either has merged anything.

use thane_wire::gossip::NodeStateKind;
use thane_wire::stream::PushPull;

use crate::api::delegate::Veto;
use crate::layer::{Layer, RaftLog};
use crate::node::Node;

/// Where a member's data comes from.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Provenance {
    /// The ID of the last Raft log that the member knew, or 0.
    log: u64,
    /// The rank of the latest restore, or 0.
    restore: u32,
    has_live_voter: bool,
    has_user_data: bool,
}

thane_wire::wire::wire! {
    struct Provenance { log, restore, has_live_voter, has_user_data }
}

impl Provenance {
    pub(super) const fn is_known(self) -> bool {
        self.log != 0 || self.restore != 0
    }

    const fn endangers(self, other: Self) -> bool {
        let is_foreign = other.log != 0 && !RaftLog::have_same_origin(self.log, other.log);
        // A cluster may also be rebuilt without voters.
        let is_leftover = !self.has_live_voter && (self.log != 0 || other.has_live_voter);
        // Voters that have lost their disks have nothing to protect, and need the survivors.
        self.restore > other.restore && is_foreign && is_leftover && other.has_user_data
    }
}

impl Node {
    pub(super) fn provenance(&self) -> Provenance {
        let layers = || self.layers.iter();
        Provenance {
            log: self.layers.raft_log().map_or(0, |log| log.id),
            restore: layers().find_map(Layer::latest_restore).unwrap_or(0),
            has_live_voter: !self.active_voters().is_empty(),
            has_user_data: layers().any(Layer::has_user_data),
        }
    }

    pub(super) fn admit_provenance(
        &mut self,
        theirs: Provenance,
        remote: &PushPull,
    ) -> Result<(), Veto> {
        let ours = self.provenance();
        let name = if ours.endangers(theirs) {
            self.cx.config.name.as_str()
        } else if theirs.endangers(ours) {
            let mut records = remote.nodes().flatten();
            let live = records.find(|record| record.state == NodeStateKind::Alive);
            live.map_or("the peer", |record| record.name)
        } else {
            return Ok(());
        };
        self.cx.counters.merges_refused += 1;
        Err(Veto::new(format!(
            "{name} has data from a restore in another cluster, which could replace topics and keys \
             on the other side. If that restore was a drill or is obsolete, move the data directory \
             of {name} aside. If it rebuilt your cluster, start the voters, and let {name} join \
             them first"
        )))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_later_restore_without_its_voters_is_a_danger() {
        let cluster = |log, restore| Provenance {
            log,
            restore,
            has_live_voter: true,
            has_user_data: true,
        };
        let alone = |log, restore| Provenance {
            has_live_voter: false,
            ..cluster(log, restore)
        };
        let wiped = Provenance {
            has_user_data: false,
            ..cluster(1, 0)
        };
        let recovered = cluster(2 | 1 << 48, 0);
        for (case, restored, other, expected) in [
            ("a drill", alone(2, 9), cluster(1, 0), true),
            ("a drill without voters", alone(0, 9), cluster(1, 0), true),
            ("a fast clock", alone(2, 9), cluster(1, 8), true),
            ("a member that restarts", alone(2, 9), alone(1, 0), true),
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
