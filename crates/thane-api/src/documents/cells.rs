//! The cells of a fleet.

use schemars::JsonSchema;
use serde::Serialize;
use thane_wire::rpc::CellEntry;

/// All cells, with total member counts.
#[derive(Serialize, JsonSchema)]
pub struct Fleet<'a> {
    cells: Vec<Cell<'a>>,
    /// The number of live members in all cells.
    pub live: u64,
    /// The number of failed members in all cells.
    pub failed: u64,
}

#[derive(Serialize, JsonSchema)]
struct Cell<'a> {
    name: &'a str,
    /// `silent`: no update for an hour.
    #[schemars(extend("enum" = ["own", "alive", "unreachable", "silent"]))]
    status: &'a str,
    live: u64,
    failed: u64,
    /// The age of the last update from the cell.
    heard_seconds_ago: u64,
    rtt_ms: Option<f64>,
    /// The members that handle requests from other cells.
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
