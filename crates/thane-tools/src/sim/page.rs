//! `-html`, which writes a report to a file.

use std::fs::File;
use std::io::Write as _;

use thane_term::goflags::{FlagSet, Parsed};
use thane_term::output::{CommandResult, Failure};

thane_term::flags! {
    HTML: str = "html",
}

/// Adds `-html` to a command.
pub(super) fn with_page(flags: FlagSet) -> FlagSet {
    flags.flag(
        HTML,
        "Write an HTML report with charts to this file. The report works offline.",
    )
}

/// The report file, if one was requested.
pub(super) struct Page(Option<(String, File)>);

impl Page {
    /// Opens the file. Call this before simulating, so that no run is wasted if the report cannot
    /// be written.
    pub(super) fn of(parsed: &Parsed) -> Result<Self, Failure> {
        let path: &str = &parsed[HTML];
        if path.is_empty() {
            return Ok(Self(None));
        }
        let file = File::create(path).map_err(|error| {
            Failure::with_hint(
                format!("Cannot write the report '{path}': {error}"),
                "-html must name a file in an existing directory.",
            )
        })?;
        Ok(Self(Some((path.to_owned(), file))))
    }

    /// Writes the report, if one was requested.
    pub(super) fn write(&self, page: impl FnOnce() -> String) -> CommandResult {
        let Some((path, file)) = &self.0 else {
            return Ok(());
        };
        let mut file = file;
        file.write_all(page().as_bytes()).map_err(|error| {
            Failure::with_hint(
                format!("Cannot write the report '{path}': {error}"),
                "Check whether the disk is full.",
            )
        })
    }
}
