//! `thane tags`.

use thane::Tags;
use thane_api::documents::agent::TagsChange;
use thane_term::goflags::{FlagSet, Parsed};
use thane_term::output::{Failure, Output};

use super::connection::{connect, failed, with_connection};
use super::encoding::{Format, as_json, with_format};
use super::progress::Progress;

pub fn flags() -> FlagSet {
    with_format(with_connection(FlagSet::new(
        "tags [flags]",
        "Change an agent's tags",
        "Changes the tags of a running agent, and broadcasts them to the cluster. If a tag is both \
         set and deleted, it is set.",
    )))
    .list("set", "Tag to set, as key=value.")
    .list("delete", "Key of a tag to delete.")
    .example("thane tags -set role=web -set version=7 -delete old")
}

pub fn run(parsed: &Parsed, output: &mut Output) -> Result<(), Failure> {
    if parsed.list("set").is_empty() && parsed.list("delete").is_empty() {
        return Err(Failure::NothingToDo);
    }
    let format = Format::of(parsed)?;
    // Serf connects before it checks the tags. A script may depend on which error comes first.
    let mut client = connect(parsed)?;
    let set = tag_map(parsed, "set")?;
    let deleted = parsed.list("delete");
    let progress = Progress::start("waiting for the broadcast");
    client
        .tags(&set, deleted)
        .map_err(|error| failed("setting tags", &error))?;
    drop(progress);
    let text = match format {
        Format::Text => "Successfully updated agent tags".to_owned(),
        Format::Json => as_json(&TagsChange {
            set,
            deleted: deleted.to_vec(),
        })?,
    };
    Ok(output.line(&text)?)
}

/// Parses a flag's values as tags.
pub(super) fn tag_map(parsed: &Parsed, flag: &str) -> Result<Tags, Failure> {
    parsed
        .tags(flag)
        .map_err(|invalid| Failure::with_hint(invalid, format!("Write -{flag} KEY=VALUE.")))
}
