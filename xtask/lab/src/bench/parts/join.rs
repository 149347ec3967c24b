//! Many agents start simultaneously, and join through one that is already running.

use super::{Cluster, Part};
use crate::{
    bench::figures::{Figures, Kind, What},
    herd::{Extra, Herd},
    init,
};
use anyhow::{Context as _, Result};
use std::{path::Path, time::Duration};

pub(in crate::bench) const ALL_KNOW: What = What {
    part: Part::Join,
    name: "all know all after",
    unit: "s",
    more_is_better: false,
};
/// Maximum time to converge.
const PATIENCE: Duration = Duration::from_secs(180);

/// Starts a cluster, and measures its convergence from the agents' default logs.
pub(in crate::bench) fn cluster(
    kind: Kind,
    programs: &[&Path],
    figures: &mut Figures,
) -> Result<Cluster> {
    cluster_with(kind, programs, None, figures)
}

/// Like [`cluster`], with additional flags for each agent.
pub(in crate::bench) fn cluster_with(
    kind: Kind,
    programs: &[&Path],
    extra: Option<Extra>,
    figures: &mut Figures,
) -> Result<Cluster> {
    let mut herd = match kind {
        Kind::Init => init::start_herd(programs, kind.place(), extra)?,
        _ => Herd::start_with(programs, kind.place(), None, extra)?,
    };
    let joined = herd.wait_for_all(PATIENCE)?;
    let took = joined.duration_since(herd.started(1));
    figures.add(ALL_KNOW, programs.len(), kind, took.as_secs_f64());
    Ok(Cluster { kind, herd, joined })
}

/// Starts a cluster for another part.
pub(in crate::bench) fn unmeasured(kind: Kind, programs: &[&Path]) -> Result<Cluster> {
    cluster(kind, programs, &mut Figures::default())
        .with_context(|| format!("in the {} cluster", kind.name()))
}
