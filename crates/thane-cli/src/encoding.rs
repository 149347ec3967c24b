//! `-format`, which selects how commands print results and errors.

use serde::Serialize;
use thane_term::format::{go_quote, json_line};
use thane_term::goflags::{FlagSet, Parsed};
pub use thane_term::output::as_json;
use thane_term::output::{CommandResult, Failure, Output};

thane_term::flags! {
    pub FORMAT: str = "format",
}

/// The value of `-format`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Format {
    Text,
    Json,
}

/// Adds `-format` to a command.
pub fn with_format(flags: FlagSet) -> FlagSet {
    flags.flag_or(FORMAT, "text", "Output format: text or json.")
}

impl Format {
    /// Returns the format selected by the flags.
    ///
    /// # Errors
    /// Serf's message, if the format is unknown.
    pub fn of(parsed: &Parsed) -> Result<Self, Failure> {
        match &parsed[FORMAT] {
            "text" => Ok(Self::Text),
            "json" => Ok(Self::Json),
            other => Err(Failure::with_hint(
                format!("Encoding error: Invalid output format {}", go_quote(other)),
                "-format must be text or json.",
            )),
        }
    }

    /// Prints a command's result as a line of text or as a JSON document.
    pub fn print(
        self,
        output: &mut Output,
        text: &str,
        document: &impl Serialize,
    ) -> CommandResult {
        match self {
            Self::Text => Ok(output.line(text)?),
            Self::Json => output.json(document),
        }
    }

    /// Whether to print errors as JSON, which requires that the command has `-format` and that it
    /// is set to `json`.
    pub(super) fn wants_json(parsed: &Parsed) -> bool {
        &parsed[FORMAT] == "json"
    }
}

/// Encodes `value` as a single line of JSON.
pub(super) fn as_json_line(value: &impl Serialize) -> Result<String, Failure> {
    json_line(value).map_err(|error| Failure::new(format!("Encoding error: {error}")))
}

/// The JSON form of a failure.
#[derive(Serialize)]
struct ErrorDocument<'a> {
    error: &'a str,
    /// A suggested fix, or `null` if there is none that fits in a sentence.
    hint: Option<&'a str>,
}

/// Formats a failure as one line of JSON, with the same wording as the text format.
pub(super) fn error_line(message: &str, hint: Option<&str>) -> String {
    let document = ErrorDocument {
        error: message.trim(),
        hint,
    };
    json_line(&document).expect("invariant: two strings can be written as JSON")
}
