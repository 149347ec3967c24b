//! The parts of the benchmark, one per file.

pub(super) mod crowd;
pub(super) mod event;
pub(super) mod idle;
pub(super) mod join;
pub(super) mod kills;
mod kv;
mod members;
mod query;
pub(super) mod rate;
pub(super) mod start;
mod topics;

use super::figures::{Figures, Kind};
use crate::herd::Herd;
use anyhow::{Context as _, Result};
use std::{
    thread,
    time::{Duration, Instant},
};

/// A part of the benchmark, which can be selected by name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Part {
    Start,
    Join,
    Idle,
    Event,
    Rate,
    Query,
    Kills,
    Members,
    Topics,
    Kv,
}

impl Part {
    pub(super) const ALL: [Self; 10] = [
        Self::Start,
        Self::Join,
        Self::Idle,
        Self::Event,
        Self::Rate,
        Self::Query,
        Self::Kills,
        Self::Members,
        Self::Topics,
        Self::Kv,
    ];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Start => "start",
            Self::Join => "join",
            Self::Idle => "idle",
            Self::Event => "event",
            Self::Rate => "rate",
            Self::Query => "query",
            Self::Kills => "kills",
            Self::Members => "members",
            Self::Topics => "topics",
            Self::Kv => "kv",
        }
    }

    pub(super) fn named(name: &str) -> Result<Self> {
        Self::ALL
            .into_iter()
            .find(|part| part.name() == name)
            .with_context(|| {
                let names = Self::ALL.map(Self::name).join("`, `");
                format!(
                    "unknown benchmark `{name}`; the choices are `{names}`, `detection` and `peers`"
                )
            })
    }

    /// A short description of this part, for the page.
    pub(super) fn story(self) -> &'static str {
        match self {
            Self::Start => "Time from the start of a process until its RPC responds.",
            Self::Join => {
                "Time until membership is complete, when agents start simultaneously and join \
                 through one running agent."
            }
            Self::Idle => {
                "Traffic, CPU time and memory of an idle node, measured until every member has run \
                 one state exchange."
            }
            Self::Event => {
                "Time from sending a user event at one member until the other members report it \
                 over RPC."
            }
            Self::Rate => {
                "The highest rate at which one member can send user events without any member \
                 missing one."
            }
            Self::Query => "Time until every member has acknowledged a query.",
            Self::Kills => {
                "Time from killing a process until the other members report the failure over RPC."
            }
            Self::Members => {
                "Responses per second when one client repeatedly requests the member list over RPC."
            }
            Self::Topics => {
                "Time until every member delivers a topic message over RPC. Serf has no topics."
            }
            Self::Kv => {
                "Time from writing a key until the watches on all members report it. Serf has no \
                 store."
            }
        }
    }

    /// Measures this part in a converged cluster.
    pub(super) fn measure(self, cluster: &Cluster, figures: &mut Figures) -> Result<()> {
        match self {
            // `Join` is measured while the cluster forms. The other parts use separate clusters, or
            // none.
            Self::Join | Self::Start | Self::Idle | Self::Rate | Self::Kills => Ok(()),
            Self::Event => event::measure(cluster, figures),
            Self::Query => query::measure(cluster, figures),
            Self::Members => members::measure(cluster, figures),
            Self::Topics => topics::measure(cluster, figures),
            Self::Kv => kv::measure(cluster, figures),
        }
    }
}

/// A converged cluster.
#[derive(Debug)]
pub(super) struct Cluster {
    pub(super) kind: Kind,
    pub(super) herd: Herd,
    /// When it converged.
    pub(super) joined: Instant,
}

impl Cluster {
    /// Waits until the cluster has been converged for `span`, so that gossip about the joins has
    /// died down.
    pub(super) fn settle(&self, span: Duration) {
        thread::sleep((self.joined + span).saturating_duration_since(Instant::now()));
    }
}
