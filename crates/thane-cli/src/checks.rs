//! `thane checks`: lists health checks, and why they fail.

use serde::Serialize;
use thane::SortExt;
use thane_term::goflags::{FlagSet, Parsed};
use thane_term::output::{CommandResult, Failure, Output};
use thane_term::terminal::Style;
use thane_wire::rpc::{CheckEntry, ListChecks};

use super::connection::{call_on, connect_as_host, with_connection};
use super::encoding::{Format, with_format};

thane_term::flags! {
    NODE: str = "node",
    FAILING: bool = "failing",
}

/// The index of the output column, which may be long.
const OUTPUT: usize = 4;

pub fn flags() -> FlagSet {
    with_format(with_connection(FlagSet::new(
        "checks [flags] [SERVICE]",
        "List health checks and their failures",
        "Lists the health checks of all members, with their output. Failing checks come first. For \
         checks on other\n\
         agents, the output dates from the last change of status.",
    )))
    .mixed()
    .flag(NODE, "Show only the checks of this node.")
    .flag(FAILING, "Show only checks that are not passing.")
    .example("thane checks -failing")
    .example("thane checks web")
}

pub fn run(parsed: &Parsed, output: &mut Output) -> CommandResult {
    let service = match parsed.args() {
        [] => "",
        [service] => service,
        _ => return Err(Failure::Usage("Specify at most one service name.")),
    };
    let format = Format::of(parsed)?;
    let request = ListChecks {
        service: service.to_owned(),
        node: parsed[NODE].to_owned(),
    };
    let mut checks = call_on(connect_as_host(parsed)?, "listing checks", &request)?;
    if checks.is_empty() && !(service.is_empty() && request.node.is_empty()) {
        let message = "There is no such service or node.";
        return Err(Failure::with_hint(
            message,
            "List them with 'thane services' and 'thane members'.",
        ));
    }
    if parsed[FAILING] {
        checks.retain(|check| check.health != "passing");
    }
    checks.sort_indirect_by_key(|check| rank(&check.health));
    if format == Format::Json {
        let entries: Vec<_> = checks.iter().map(Entry::of).collect();
        return output.json(&entries);
    }
    print(&checks, output)
}

pub(super) fn print(checks: &[CheckEntry], output: &mut Output) -> CommandResult {
    let rows: Vec<_> = checks.iter().map(row).collect();
    Ok(output.table(&rows, OUTPUT, |column, cell| {
        if column == 0 {
            Style::of_health(cell)
        } else {
            None
        }
    })?)
}

/// Sorts the worst status first.
fn rank(health: &str) -> u8 {
    match health {
        "critical" => 0,
        "warning" => 1,
        _ => 2,
    }
}

fn row(check: &CheckEntry) -> [String; 5] {
    let service = if check.service.is_empty() {
        "(the node)"
    } else {
        &check.service
    };
    // Scripts often print several lines, which read better with spaces than with escapes.
    let output = check
        .output
        .split_whitespace()
        .collect::<Vec<_>>()
        .join(" ");
    let output = if output.is_empty() {
        check.notes.clone()
    } else {
        output
    };
    [
        check.health.clone(),
        check.node.clone(),
        service.to_owned(),
        check.id.clone(),
        output,
    ]
}

/// A check in JSON output.
#[derive(Serialize)]
pub(super) struct Entry<'a> {
    health: &'a str,
    node: &'a str,
    /// `null` for a node check.
    service: Option<&'a str>,
    service_id: Option<&'a str>,
    id: &'a str,
    name: &'a str,
    kind: &'a str,
    notes: &'a str,
    output: &'a str,
}

impl<'a> Entry<'a> {
    pub(super) fn of(check: &'a CheckEntry) -> Self {
        let CheckEntry {
            id,
            name,
            notes,
            kind,
            node,
            service,
            service_id,
            health,
            output,
        } = check;
        let given = |text: &'a str| Some(text).filter(|text| !text.is_empty());
        let service = given(service);
        let service_id = given(service_id);
        Self {
            health,
            node,
            service,
            service_id,
            id,
            name,
            kind,
            notes,
            output,
        }
    }
}
