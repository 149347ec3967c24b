//! `thane kv export`: writes one line of JSON for each key.

use thane::cells::DIRECTORY_PREFIX;
use thane_api::documents::store::KeyDocument;
use thane_term::goflags::{FlagSet, Parsed};
use thane_term::output::{CommandResult, Failure, Output, complain};
use thane_wire::rpc::{ExportKeys, ExportPage, ExportedKey, KeyEntry};

use super::space::Keys;
use super::{SHARED, STALE, the_prefix, with_space, with_stale};
use crate::connection::{OrFailed as _, cell, with_connection};
use crate::encoding::as_json_line;
use crate::fan_out::with_cell;

pub(super) fn flags() -> FlagSet {
    with_stale(with_cell(with_space(with_connection(FlagSet::new(
        "kv export [flags] [PREFIX]",
        "Export keys as JSON lines",
        "Writes all keys, or those with a prefix, as one JSON document per line for 'thane kv \
         import'. The keys are read\n\
         at a single moment, and keep their Consul flags. Of conflicting values, only the newest \
         is written.\n\
         \n\
         An export covers one key space. To save all of a cluster's data, use 'thane backup save'.",
    )))))
    .mixed()
    .example("thane kv export > store.jsonl")
}

pub(super) fn run(parsed: &Parsed, output: &mut Output) -> CommandResult {
    let prefix = the_prefix(parsed)?;
    let mut keys = Keys::connect(parsed, "reading keys")?;
    let space = if parsed[SHARED] {
        "shared"
    } else {
        keys.space.name()
    };
    let mut request = ExportKeys {
        space: space.to_owned(),
        prefix: prefix.to_owned(),
        after: String::new(),
        is_stale: parsed[STALE],
    };
    let client = &mut keys.client;
    let mut page = client.call(&request).or_failed("reading keys")?;
    // Another cell keeps no state between requests, so its pages may come from different moments.
    let first_revision = page.revision;
    let mut is_atomic = true;
    loop {
        write(
            parsed,
            page.keys
                .iter()
                .map(|ExportedKey { entry, flags }| (entry, *flags)),
            output,
        )?;
        let Some(last) = page.keys.last().filter(|_| !page.is_last) else {
            break;
        };
        request.after.clone_from(&last.entry.key);
        page = client.call(&request).or_failed("reading keys")?;
        is_atomic &=
            cell(parsed).is_none() || space == "consistent" && page.revision == first_revision;
    }
    if !is_atomic {
        complain(
            "Warning: this export was read in pages while clients could write, so it is not atomic. \
             For an atomic export, connect to an agent of that cell.\n",
        );
    }
    if page.is_stale {
        complain(
            "Warning: the agent is cut off from other members, so this export may be missing \
             recent changes.\n",
        );
    }
    if let Some(note) = omission(space, &page) {
        complain(note);
    } else if page.keys.is_empty() && request.after.is_empty() {
        keys.print_hint(prefix, false);
    }
    Ok(())
}

/// The warning for exporting a different key space from the one that Consul clients use.
fn omission(space: &str, page: &ExportPage) -> Option<&'static str> {
    match (space, page.consul_space.as_str()) {
        ("store", "consistent") => Some(
            "Warning: this export omits the keys behind /v1/kv, which are consistent keys. Export \
             them with 'thane kv -consistent export', or save everything with 'thane backup save \
             FILE'.\n",
        ),
        ("consistent", "store") => Some(
            "Warning: this export omits the keys behind /v1/kv, which are in the store. Export \
             them with 'thane kv -store export', or save everything with 'thane backup save \
             FILE'.\n",
        ),
        _ => None,
    }
}

fn write<'a>(
    parsed: &Parsed,
    keys: impl Iterator<Item = (&'a KeyEntry, u64)>,
    output: &mut Output,
) -> CommandResult {
    // Skip the directory entries that each cell writes about itself, because an import would reject
    // them.
    let keys =
        keys.filter(|(entry, _)| !(parsed[SHARED] && entry.key.starts_with(DIRECTORY_PREFIX)));
    let lines =
        keys.map(|(entry, flags)| as_json_line(&KeyDocument::exported(entry).with_flags(flags)));
    let lines: Vec<String> = lines.collect::<Result<_, Failure>>()?;
    if lines.is_empty() {
        Ok(())
    } else {
        Ok(output.line(&lines.join("\n"))?)
    }
}
