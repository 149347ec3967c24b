//! The cells of a fleet.

use serde::Serialize;
use thane_wire::rpc::CellEntry;

/// All cells, with total member counts.
#[derive(Serialize)]
pub struct Fleet<'a> {
    cells: Vec<Cell<'a>>,
    pub live: u64,
    pub failed: u64,
}

#[derive(Serialize)]
struct Cell<'a> {
    name: &'a str,
    status: &'a str,
    live: u64,
    failed: u64,
    heard_seconds_ago: u64,
    rtt_ms: Option<f64>,
    contacts: &'a [String],
}

impl<'a> Fleet<'a> {
    pub fn of(cells: &'a [CellEntry]) -> Self {
        let cell = |it: &'a CellEntry| Cell {
            name: &it.name,
            status: &it.status,
            live: it.live,
            failed: it.failed,
            heard_seconds_ago: it.age_ms / 1000,
            rtt_ms: (it.round_trip_ns > 0).then(|| it.round_trip_ns as f64 / 1e6),
            contacts: &it.contacts,
        };
        let sum =
            |count: fn(&CellEntry) -> u64| cells.iter().map(count).fold(0, u64::saturating_add);
        Self {
            cells: cells.iter().map(cell).collect(),
            live: sum(|it| it.live),
            failed: sum(|it| it.failed),
        }
    }
}
