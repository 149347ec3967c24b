//! `thane sim list` and `thane sim keys`, which list the built-in scenarios and the available
//! settings.

use thane_sim::lab::{FAULT_KINDS, GALLERY, KEYS};
use thane_term::goflags::{FlagSet, Parsed};
use thane_term::output::{CommandResult, Output};

use super::asked::no_arguments;

pub(super) fn list_flags() -> FlagSet {
    FlagSet::new(
        "sim list",
        "List the built-in scenarios",
        "Lists the built-in scenarios and their settings.",
    )
    .example("thane sim list")
    .example("thane sim -scenario partition -nodes 30")
}

pub(super) fn list(parsed: &Parsed, output: &mut Output) -> CommandResult {
    no_arguments(parsed)?;
    let none = |_: usize, _: &str| None;
    let rows: Vec<_> = GALLERY
        .iter()
        .map(|named| [named.name.to_owned(), named.about.to_owned()])
        .collect();
    output.table(&rows, 1, none)?;
    Ok(())
}

pub(super) fn keys_flags() -> FlagSet {
    FlagSet::new(
        "sim keys",
        "List all simulation settings",
        "Lists all simulation settings. Set them in a file or with -set KEY=VALUE. With the prefix \
         'other.', a setting applies\n\
         to the members selected by other_share. Member settings have the same names as in the \
         library.",
    )
    .example("thane sim -set gossip_interval=100ms -set other_share=50% -set other.detector=serf")
}

pub(super) fn keys(parsed: &Parsed, output: &mut Output) -> CommandResult {
    no_arguments(parsed)?;
    let mut rows = vec![
        [
            "scenario".to_owned(),
            "Start from this built-in scenario.".to_owned(),
        ],
        [
            "fault".to_owned(),
            "A fault to inject. Can be specified multiple times.".to_owned(),
        ],
    ];
    let mut group = "";
    for key in KEYS {
        if key.group != group {
            group = key.group;
            rows.push([format!("[{group}]"), String::new()]);
        }
        rows.push([key.name.to_owned(), key.help.to_owned()]);
    }
    rows.push(["[fault]".to_owned(), String::new()]);
    rows.extend(
        FAULT_KINDS
            .iter()
            .map(|(example, help)| [(*example).to_owned(), (*help).to_owned()]),
    );
    output.plain_table(&rows, 1)?;
    Ok(())
}
