//! How far away other cells are.

use std::time::Duration;

use super::Cells;

impl Cells {
    /// Lists the other cells by ascending round-trip time. Cells that do not respond within `patience` are left out.
    pub async fn nearest(&self, patience: Duration) -> Vec<(String, Duration)> {
        let others = self.list().into_iter().map(|cell| cell.name).filter(|name| !self.is_own(name));
        let (mut pongs, mut nearest) = (self.ping(others, patience), Vec::new());
        while let Some((cell, pong)) = pongs.next().await {
            nearest.extend(pong.ok().map(|(round_trip, _)| (cell, round_trip)));
        }
        nearest.sort_by(|a, b| (a.1, &a.0).cmp(&(b.1, &b.0)));
        nearest
    }
}
