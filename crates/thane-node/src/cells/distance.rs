//! The links to other cells, and the round-trip times that they measure.

use std::time::Duration;

use thane_wire::SortExt;

use super::{Cells, Links};

/// Maximum age of a measurement that [`Cells::nearest`] uses without pinging the cell.
const MEASUREMENT_AGE_MAX: Duration = Duration::from_secs(60);

impl Cells {
    /// Reads the current state of this node's links to other cells.
    pub async fn links(&self) -> Links {
        self.node.read(Links::of).await.unwrap_or_default()
    }

    /// Returns the smoothed round-trip time to another cell, without contacting it. Every call
    /// updates it. It is `None` before the first call, and after a call has found the cell
    /// unreachable.
    pub async fn round_trip(&self, cell: &str) -> Option<Duration> {
        self.links()
            .await
            .distances
            .get(cell)
            .map(|distance| distance.round_trip)
    }

    /// Lists the other cells by ascending round-trip time. Cells that were not measured within the
    /// last minute are pinged first, and left out if they do not respond within `timeout`.
    pub async fn nearest(&self, timeout: Duration) -> Vec<(String, Duration)> {
        let distances = self.links().await.distances;
        let now = self.node.now();
        let is_recent = |cell: &String| {
            distances
                .get(cell)
                .is_some_and(|distance| now.since(distance.measured_at) <= MEASUREMENT_AGE_MAX)
        };
        let others = self
            .list()
            .into_iter()
            .map(|cell| cell.name)
            .filter(|name| !self.is_own(name));
        let (mut reachable, unknown): (Vec<_>, Vec<_>) = others.partition(is_recent);
        let mut pongs = self.ping(unknown, timeout);
        while let Some((cell, pong)) = pongs.next().await {
            reachable.extend(pong.is_ok().then_some(cell));
        }
        let distances = self.links().await.distances;
        let mut nearest: Vec<_> = reachable
            .into_iter()
            .filter_map(|cell| {
                distances
                    .get(&cell)
                    .map(|distance| (cell, distance.round_trip))
            })
            .collect();
        nearest.sort_indirect_by(|a, b| (a.1, &a.0).cmp(&(b.1, &b.0)));
        nearest
    }
}
