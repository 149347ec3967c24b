//! `thane info`.

use std::collections::BTreeMap;

use thane_term::goflags::{FlagSet, Parsed};
use thane_term::output::{CommandResult, Output};

use super::connection::{OrFailed as _, connect_as_host, with_connection};
use super::encoding::{Format, as_json, with_format};
use super::fan_out::with_cells;

pub fn flags() -> FlagSet {
    with_format(with_cells(with_connection(FlagSet::new(
        "info [flags]",
        "Show an agent's counters and settings",
        "Shows an agent's settings and statistics: its name, tags, event handlers, member counts, \
         clocks and queues.",
    ))))
}

pub fn run(parsed: &Parsed, output: &mut Output) -> CommandResult {
    let stats = connect_as_host(parsed)?
        .stats()
        .or_failed("querying agent")?;
    let text = match Format::of(parsed)? {
        Format::Text => as_text(&stats),
        Format::Json => as_json(&stats)?,
    };
    output.line(&text)?;
    Ok(())
}

/// Formats the sections and their keys in sorted order.
fn as_text(stats: &BTreeMap<String, BTreeMap<String, String>>) -> String {
    let mut lines = Vec::new();
    for (section, values) in stats {
        lines.push(format!("{section}:"));
        lines.extend(
            values
                .iter()
                .map(|(key, value)| format!("\t{key} = {value}")),
        );
    }
    lines.join("\n").trim().to_owned()
}
