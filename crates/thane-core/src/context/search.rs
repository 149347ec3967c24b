//! The initial search for the cluster after startup.
//!
//! A replica without peers has to know whether peers are still expected, were unreachable, or do
//! not exist.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use super::Context;
use crate::util::time::Time;

/// Maximum duration of a first attempt. Each seed that drops packets uses up a connection timeout.
pub(crate) const SEARCH_MAX: Duration = Duration::from_secs(15);

#[derive(Debug, Default)]
pub(crate) struct Search {
    /// The search through seeds, or through a join that the application has announced.
    pub(crate) seeds: Attempt,
    /// Whether this node is one of its own seeds.
    pub(crate) is_seed: bool,
    /// The search through the members of the previous run.
    pub(crate) rejoin: Attempt,
    /// The members of the previous run, until most of them are found.
    pub(crate) former: BTreeSet<Arc<str>>,
    /// The layers whose replicas are stale until then.
    pub(crate) missing_former: BTreeSet<u8>,
    /// The members of the previous run that have come back without their data.
    #[cfg_attr(
        not(feature = "layers"),
        expect(dead_code, reason = "only layers have replicas")
    )]
    pub(crate) emptied: BTreeSet<Arc<str>>,
    /// The layers whose replicas have caught up, in this run or with the same data directory.
    #[cfg_attr(
        not(feature = "layers"),
        expect(dead_code, reason = "only layers have replicas")
    )]
    pub(crate) caught_up: BTreeSet<u8>,
    /// The last pause of more than [`ABSENCE_MIN`](crate::api::freshness::ABSENCE_MIN).
    pub(crate) absence: Option<Absence>,
    /// The progress that the layers were last notified of.
    pub(crate) reported: Progress,
}

/// A period in which this node did not run, and after which it has to catch up again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Absence {
    pub(crate) from: Time,
    pub(crate) until: Time,
}

/// The first attempt to find the cluster by one method.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Attempt {
    #[default]
    NotConfigured,
    Pending {
        deadline: Time,
    },
    Failed,
    Succeeded,
}

impl Attempt {
    pub(crate) fn begin(&mut self, deadline: Time) {
        if *self == Self::NotConfigured {
            *self = Self::Pending { deadline };
        }
    }

    pub(crate) fn succeed(&mut self) {
        if *self != Self::NotConfigured {
            *self = Self::Succeeded;
        }
    }

    pub(crate) fn fail(&mut self) {
        if self.deadline().is_some() {
            *self = Self::Failed;
        }
    }

    fn deadline(self) -> Option<Time> {
        if let Self::Pending { deadline } = self {
            Some(deadline)
        } else {
            None
        }
    }
}

/// The state of the search, as layers see it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Progress {
    /// Set while an attempt is pending. After this time, the attempt counts as failed.
    pub(crate) deadline: Option<Time>,
    /// Whether an attempt has failed.
    pub(crate) has_failed: bool,
    /// Set if a seed was in another cell, until this member has been placed in the fleet. Also set
    /// while other cells may still contact this one.
    pub(crate) placing: Option<Placing>,
    pub(crate) expects_voters: bool,
    pub(crate) has_former_members: bool,
    pub(crate) absence: Option<Absence>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Placing {
    /// Looking up, joining or waiting for the other members of the local cell.
    FindingCell,
    /// Waiting for the shared keys.
    FindingFleet,
}

impl Context {
    /// Whether a seed may still lead to other members, or this node is alone because none has
    /// responded.
    pub(crate) fn misses_seeds(&self) -> bool {
        match self.search.seeds {
            Attempt::Pending { deadline } if self.now < deadline => true,
            Attempt::Pending { .. } | Attempt::Failed => {
                self.has_seeds && !self.detector_has_peers()
            }
            Attempt::NotConfigured | Attempt::Succeeded => false,
        }
    }

    /// Like [`Context::misses_seeds`], but also counts the seeds that the application joins by itself.
    pub(crate) fn misses_any_seeds(&self) -> bool {
        self.misses_seeds() || self.search.seeds == Attempt::Failed && !self.detector_has_peers()
    }

    pub(crate) fn search_progress(&self) -> Progress {
        let Search { seeds, rejoin, .. } = &self.search;
        let fleet = &self.fleet;
        let placing = if fleet.has_looked_up_cell && !fleet.is_joining() {
            Placing::FindingFleet
        } else {
            Placing::FindingCell
        };
        let listening =
            (self.config.cell.is_some() && !fleet.has_listened).then_some(Placing::FindingFleet);
        let placing = (fleet.has_met_other_cell && !fleet.is_placed)
            .then_some(placing)
            .or(listening);
        Progress {
            deadline: seeds.deadline().max(rejoin.deadline()),
            // A seed in another cell rejects the join, but it was reached.
            has_failed: [seeds, rejoin].contains(&&Attempt::Failed) && !fleet.has_met_other_cell,
            placing: if fleet.expects_members {
                Some(Placing::FindingCell)
            } else {
                placing
            },
            expects_voters: !self.log.expected_voters.is_empty(),
            has_former_members: !self.search.former.is_empty(),
            absence: self.search.absence,
        }
    }
}
