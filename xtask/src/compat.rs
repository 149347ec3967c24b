//! `cargo xtask compat`: how much of what was recorded of Serf is replayed, and which topics of its behaviour have a test.
//!
//! Two sources are read. Tests that replay a recording print a line (see [`recordings`]). The files of `xtask/compat`
//! name for each topic of Serf's behaviour the tests that prove it, or the words of `COMPATIBILITY.md` that say what
//! differs (see [`topics`]).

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
    let (list, topics_only) = (arguments.flag("--list"), arguments.flag("--topics"));
    let format = arguments.value("--format", "text".to_owned())?;
    arguments.finish()?;
    if !["text", "json"].contains(&format.as_str()) {
        bail!("--format is `text` or `json`, not `{format}`");
    }
    let binaries = binaries::build()?;
    let (areas, mut complaints) = topics::check(is_test_of(&binaries))?;
    let mut sets = Vec::new();
    // A list is asked for to read it, not to wait for the tests.
    if !list && !topics_only {
        let (found, wrong) = recordings::replay(&binaries)?;
        sets = found;
        complaints.extend(wrong);
    }
    let report = Report { sets, areas, complaints };
    match (format.as_str(), list) {
        ("json", _) => println!("{:#}", report.json()),
        (_, true) => print!("{}", report.list()),
        (_, false) => print!("{}", report.tables(!topics_only)),
    }
    Ok(Outcome::held_if(report.complaints.is_empty()))
}

/// Checks the topics against the tests that were built. Each complaint says where the problem is.
pub(crate) fn check_topics(binaries: &[TestBinary]) -> Result<Vec<String>> {
    Ok(topics::check(is_test_of(binaries))?.1)
}

/// Like [`check_topics`], but looks for the tests in the source, so that nothing has to be compiled.
pub(crate) fn check_topics_in_source() -> Result<Vec<String>> {
    Ok(topics::check(names::is_in_source)?.1)
}

fn is_test_of(binaries: &[TestBinary]) -> impl Fn(&str) -> bool {
    let names = binaries.iter().flat_map(|binary| binary.tests.iter().map(|test| binary.full_name(test)));
    let names: BTreeSet<_> = names.collect();
    move |name| names.contains(name)
}
