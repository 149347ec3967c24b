//! `members` over RPC: how many times per second one client can fetch the whole list.

use super::{Cluster, Part};
use crate::bench::{
    figures::{Figures, What},
    rpc::Link,
};
use anyhow::Result;
use std::time::Duration;

pub(super) const CALLS: What = What {
    part: Part::Members,
    name: "lists of members by RPC",
    unit: "1/s",
    more_is_better: true,
};
/// How long the client sends requests.
pub(super) const SPAN: Duration = Duration::from_secs(2);
const SETTLE: Duration = Duration::from_secs(3);

pub(super) fn measure(cluster: &Cluster, figures: &mut Figures) -> Result<()> {
    cluster.settle(SETTLE);
    // In a mixed cluster, query one agent of each kind.
    let asked: &[usize] = if cluster.kind == super::Kind::Mixed {
        &[0, 1]
    } else {
        &[1]
    };
    for agent in asked {
        let a_second = Link::to(&cluster.herd, *agent)?.members_a_second(SPAN)?;
        figures.add(CALLS, cluster.herd.len(), cluster.kind, a_second);
    }
    Ok(())
}
