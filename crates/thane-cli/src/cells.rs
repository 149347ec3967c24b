//! `thane cells`: the cells of the fleet.

use std::time::Duration;

use thane_api::documents::cells::Fleet;
use thane_term::format::{counted, span};
use thane_term::goflags::{FlagSet, Parsed};
use thane_term::output::{CommandResult, Failure, Output};
use thane_term::terminal::Style;
use thane_wire::rpc::{CellEntry, ListCells, RemoveCell};

use super::Command;
use super::connection::{call, call_on, connect_to_diagnose, with_connection};
use super::encoding::{Format, with_format};
use super::progress::Progress;

thane_term::flags! {
    CACHED: bool = "cached",
}

const STATUS: usize = 1;

pub const COMMANDS: &[Command] = &[Command::new(remove_flags, remove)];

pub fn flags() -> FlagSet {
    with_format(with_connection(FlagSet::new(
        "cells [flags]",
        "List the cells of the fleet, or remove one",
        "Lists the cells of the fleet, with their live and failed members, last contact and \
         round-trip time. Every cell is queried. A cell that does not respond is shown as \
         unreachable, and after an hour as silent. Its member counts are then the last that it \
         reported, accurate to about an eighth.",
    )))
    .flag(
        CACHED,
        "Show what this agent already knows, without querying the cells.",
    )
    .example("thane cells")
}

pub fn run(parsed: &Parsed, output: &mut Output) -> CommandResult {
    let format = Format::of(parsed)?;
    let progress = Progress::start("querying the cells");
    let cells = call_on(
        connect_to_diagnose(parsed)?,
        "listing the cells",
        &ListCells {
            pings: !parsed[CACHED],
        },
    )?;
    drop(progress);
    let fleet = Fleet::of(&cells);
    if format == Format::Json {
        return output.json(&fleet);
    }
    let head = ["cell", "status", "live", "failed", "heard", "round trip"].map(str::to_owned);
    let sum = [
        counted(cells.len(), "cell", "cells"),
        String::new(),
        fleet.live.to_string(),
        fleet.failed.to_string(),
        String::new(),
        String::new(),
    ];
    let rows: Vec<_> = [head]
        .into_iter()
        .chain(cells.iter().map(row))
        .chain([sum])
        .collect();
    let style = |column, text: &str| {
        (column == STATUS && matches!(text, "silent" | "unreachable")).then_some(Style::Bad)
    };
    Ok(output.table(&rows, 0, style)?)
}

fn remove_flags() -> FlagSet {
    with_connection(FlagSet::new(
        "cells remove [flags] NAME",
        "Remove a cell that is permanently gone",
        "Removes a cell from the directory of the whole fleet, so that commands to all cells and \
         key changes no longer wait for it. A cell that still responds is not removed. A cell \
         whose members have all left removes itself.",
    ))
    .mixed()
    .example("thane cells remove us-2")
}

fn remove(parsed: &Parsed, output: &mut Output) -> CommandResult {
    let [name] = parsed.args() else {
        return Err(Failure::Usage("Specify exactly one cell."));
    };
    let progress = Progress::start("checking that the cell is gone");
    call(
        parsed,
        "removing the cell",
        &RemoveCell { name: name.clone() },
    )?;
    drop(progress);
    Ok(output.line(&format!("Removed cell '{name}'."))?)
}

fn row(cell: &CellEntry) -> [String; 6] {
    let heard = match cell.age_ms / 1000 {
        0 => "now".to_owned(),
        seconds => format!("{} ago", span(Duration::from_secs(seconds))),
    };
    let round_trip = match cell.round_trip_ns {
        0 => "-".to_owned(),
        ns => format!("{:.1} ms", ns as f64 / 1e6),
    };
    [
        cell.name.clone(),
        cell.status.clone(),
        cell.live.to_string(),
        cell.failed.to_string(),
        heard,
        round_trip,
    ]
}
