//! `cargo xtask compat`: reports how many recorded Serf cases are replayed, and which topics of
//! Serf's behavior have tests.
//!
//! The report has two sources. Each test that replays a recording prints a summary line (see
//! [`recordings`]). The files in `xtask/compat` map each topic to the tests that cover it, or to
//! the passage of `COMPATIBILITY.md` that documents a difference (see [`topics`]).

mod names;
mod recordings;
mod report;
mod scan;
mod topics;

use crate::{
    Outcome,
    arguments::Arguments,
    binaries::{self, TestBinary},
};
use anyhow::{Result, bail};
use report::Report;
use std::collections::BTreeSet;

pub(crate) fn run(mut arguments: Arguments) -> Result<Outcome> {
    let list = arguments.flag("--list");
    let topics_only = arguments.flag("--topics");
    let format = arguments.value("--format", "text".to_owned())?;
    arguments.finish()?;
    if !["text", "json"].contains(&format.as_str()) {
        bail!("--format must be `text` or `json`, not `{format}`");
    }
    let binaries = binaries::build(&[])?;
    let (areas, mut complaints) = topics::check(is_test_of(&binaries))?;
    let mut sets = Vec::new();
    // Listing should not have to wait for the tests.
    if !list && !topics_only {
        let (found, wrong) = recordings::replay(&binaries)?;
        sets = found;
        complaints.extend(wrong);
    }
    let report = Report {
        sets,
        areas,
        complaints,
    };
    match (format.as_str(), list) {
        ("json", _) => println!("{:#}", report.json()),
        (_, true) => print!("{}", report.list()),
        (_, false) => print!("{}", report.tables(!topics_only)),
    }
    Ok(Outcome::held_if(report.complaints.is_empty()))
}

/// Checks the topics against the built tests. Each complaint includes its location.
pub(crate) fn check_topics(binaries: &[TestBinary]) -> Result<Vec<String>> {
    Ok(topics::check(is_test_of(binaries))?.1)
}

/// Like [`check_topics`], but looks for the tests in the source, so that nothing has to be
/// compiled.
pub(crate) fn check_topics_in_source() -> Result<Vec<String>> {
    Ok(topics::check(names::is_in_source)?.1)
}

fn is_test_of(binaries: &[TestBinary]) -> impl Fn(&str) -> bool {
    let names = binaries
        .iter()
        .flat_map(|binary| binary.tests.iter().map(|test| binary.full_name(test)));
    let names: BTreeSet<_> = names.collect();
    move |name| names.contains(name)
}
