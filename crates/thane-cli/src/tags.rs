//! `thane tags`.

use thane::Tags;
use thane_api::documents::agent::TagsChange;
use thane_term::goflags::{Flag, FlagSet, Parsed};
use thane_term::output::{CommandResult, Failure, Output};

use super::connection::{OrFailed as _, connect, with_connection};
use super::encoding::{Format, with_format};
use super::progress::Progress;

thane_term::flags! {
    SET: [String] = "set",
    DELETE: [String] = "delete",
}

pub fn flags() -> FlagSet {
    with_format(with_connection(FlagSet::new(
        "tags [flags]",
        "Change an agent's tags",
        "Changes the tags of a running agent, and broadcasts them to the cluster. If a tag is both \
         set and deleted, it is set.",
    )))
    .flag(SET, "Tag to set, as key=value.")
    .flag(DELETE, "Key of a tag to delete.")
    .example("thane tags -set role=web -set version=7 -delete old")
}

pub fn run(parsed: &Parsed, output: &mut Output) -> CommandResult {
    if parsed[SET].is_empty() && parsed[DELETE].is_empty() {
        return Err(Failure::NothingToDo);
    }
    let format = Format::of(parsed)?;
    // Serf connects before it checks the tags. A script may depend on which error comes first.
    let mut client = connect(parsed)?;
    let set = tag_map(parsed, SET)?;
    let deleted = &parsed[DELETE];
    let progress = Progress::start("waiting for the broadcast");
    client.tags(&set, deleted).or_failed("setting tags")?;
    drop(progress);
    format.print(
        output,
        "Successfully updated agent tags",
        &TagsChange {
            set,
            deleted: deleted.to_vec(),
        },
    )
}

/// Parses a flag's values as tags.
pub(super) fn tag_map(parsed: &Parsed, flag: Flag<[String]>) -> Result<Tags, Failure> {
    parsed
        .tags(flag)
        .map_err(|invalid| Failure::with_hint(invalid, format!("Write -{flag} KEY=VALUE.")))
}
