//! Which [side](crate::membership::side) of a partition a replica is on.

use std::collections::BTreeSet;
use std::sync::Arc;

use thane_wire::stream::CALLS_LAYER;

use crate::layer::{Layer, LayerContext};
pub(crate) use crate::membership::side::{Quorum, lost_together};

impl Quorum {
    pub(crate) fn find(cx: &mut LayerContext<'_>) -> Self {
        Self::assuming(cx, |_| false)
    }

    /// Like [`Quorum::find`], but also counts the live members that are `is_lost` as failed.
    pub(crate) fn assuming(cx: &mut LayerContext<'_>, is_lost: impl Fn(&str) -> bool) -> Self {
        Self::among(&voters(cx), cx, is_lost)
    }

    pub(super) fn among(
        voters: &[String],
        cx: &LayerContext<'_>,
        is_lost: impl Fn(&str) -> bool,
    ) -> Self {
        let is_lost = |name: &str| is_lost(name) || cx.cx.is_outdated(name);
        let is_alive = |name: &str| cx.is_live(name) && !is_lost(name);
        Self::count(voters, is_alive, |name| cx.is_failed(name) || is_lost(name))
    }
}

/// Returns the voters that the cluster has announced, if any.
pub(crate) fn voters(cx: &mut LayerContext<'_>) -> Vec<String> {
    cx.call(CALLS_LAYER, Layer::voters).unwrap_or_default()
}

/// Whether this node would not be cut off by the loss of `failed` peers, even if these live members
/// failed too.
pub(crate) fn has_majority(
    cx: &mut LayerContext<'_>,
    failed: usize,
    silent: &BTreeSet<Arc<str>>,
) -> bool {
    let quorum = Quorum::assuming(cx, |name| silent.contains(name));
    has_majority_with(quorum, cx, failed, silent)
}

pub(super) fn has_majority_with(
    quorum: Quorum,
    cx: &LayerContext<'_>,
    failed: usize,
    silent: &BTreeSet<Arc<str>>,
) -> bool {
    match quorum {
        Quorum::Alive => true,
        Quorum::Failed => false,
        Quorum::Nowhere => {
            let silent_peers = cx
                .peers()
                .filter(|peer| silent.contains(&peer.name))
                .take(silent.len());
            let lost = failed + silent_peers.count();
            cx.peers()
                .filter(|peer| !silent.contains(&peer.name))
                .take(lost)
                .count()
                == lost
        }
    }
}

/// Whether this node has restarted on the losing side of what may be a partition. New members do not
/// make up for the missing ones, because they have none of their data. Nor do voters with new disks make
/// up for a missing voter.
pub(crate) fn misses_former_members(cx: &LayerContext<'_>, voters: &[String]) -> bool {
    let former = &cx.cx.search.former;
    // By then, a node that had kept running would have forgotten them too.
    if former.is_empty() || cx.now().since_start() >= cx.config().reconnect_timeout {
        return false;
    }
    let misses_voter = misses_former_voter(cx, voters);
    let is_lost = |name: &str| {
        let is_emptied = misses_voter && cx.cx.search.emptied.contains(name);
        is_emptied || is_missed(cx, name)
    };
    match Quorum::among(voters, cx, is_lost) {
        Quorum::Alive => false,
        Quorum::Failed => true,
        Quorum::Nowhere => 2 * missing_former_members(cx).count() > former.len(),
    }
}

/// Whether one of these voters was a member in the previous run, and has not been found.
pub(super) fn misses_former_voter(cx: &LayerContext<'_>, voters: &[String]) -> bool {
    voters.iter().any(|name| is_missed(cx, name))
}

fn is_missed(cx: &LayerContext<'_>, name: &str) -> bool {
    cx.cx.search.former.contains(name) && is_missing(cx, name)
}

/// Returns the members of the previous run that this node has not found.
pub(crate) fn missing_former_members<'a>(
    cx: &'a LayerContext<'_>,
) -> impl Iterator<Item = &'a Arc<str>> {
    let former = cx.cx.search.former.iter();
    former.filter(|name| is_missing(cx, name))
}

/// A peer on this side may have introduced a member that is on the other.
fn is_missing(cx: &LayerContext<'_>, name: &str) -> bool {
    !cx.cx.is_listed(name) || cx.is_failed(name) || cx.cx.partition_check.unreached.contains(name)
}
