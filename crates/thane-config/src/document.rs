//! Parses JSON, TOML and HCL documents into trees of values with source positions.
//!
//! ```
//! use thane_config::document::{self, Format, Value};
//!
//! let tree = document::parse("port = 80 # HTTP", Format::Hcl)?;
//! let Value::Map(entries) = tree.value else { panic!() };
//! assert_eq!((&*entries[0].name, &entries[0].tree.value), ("port", &Value::Integer(80)));
//! # Ok::<(), document::SyntaxError>(())
//! ```

pub mod folder;
mod hcl;
pub mod hint;
pub mod json;
mod toml;
mod tree;

use std::path::Path;

use thiserror::Error;

pub use self::tree::{Entry, Tree, Value, position};
pub use crate::suggest::nearest;

/// Maximum nesting depth. No supported document needs more than eight levels.
const DEPTH_MAX: usize = 32;

/// The syntax of a document.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Format {
    /// JSON.
    Json,
    /// TOML 1.0.
    Toml,
    /// HCL 1. An HCL file may also contain JSON.
    Hcl,
}

impl Format {
    /// Determines the format from a file's extension, ignoring case.
    pub fn of(file: &Path) -> Option<Self> {
        // `Path::extension` would return `None` for a file named `.json`.
        let name = file.file_name()?.as_encoded_bytes();
        let has_ending = |ending: &str| {
            name.len()
                .checked_sub(ending.len())
                .is_some_and(|at| name[at..].eq_ignore_ascii_case(ending.as_bytes()))
        };
        let endings = [
            (".json", Self::Json),
            (".toml", Self::Toml),
            (".hcl", Self::Hcl),
        ];
        endings
            .into_iter()
            .find_map(|(ending, format)| has_ending(ending).then_some(format))
    }
}

/// A syntax error in a document.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("{message}")]
pub struct SyntaxError {
    /// The error message. For JSON, it matches Go's.
    pub message: String,
    /// How to fix the error, if known.
    pub remedy: Option<&'static str>,
    /// The byte offset of the error, or `None` if it applies to the whole document.
    pub at: Option<usize>,
}

impl SyntaxError {
    fn new(message: impl Into<String>, at: usize) -> Self {
        Self {
            message: message.into(),
            remedy: None,
            at: Some(at),
        }
    }

    /// Formats the error with its position in the file named `shown`. Quotes the line unless it may
    /// contain a secret.
    pub fn in_file(&self, shown: &str, text: &str) -> String {
        let remedy = self.remedy.map_or_default(|remedy| format!(": {remedy}"));
        match self.at {
            None => format!("Error decoding '{shown}': {}", self.message),
            Some(at) => format!(
                "Error decoding '{shown}': {}; at {}{remedy}{}",
                self.message,
                place(shown, text, at),
                hint::shown_line(text, at).unwrap_or_default()
            ),
        }
    }
}

/// Parses a document.
///
/// # Errors
/// Returns the first syntax error.
pub fn parse(text: &str, format: Format) -> Result<Tree, SyntaxError> {
    match format {
        Format::Json => json_document(text),
        Format::Toml => toml::document(text),
        // HCL's own library also detects JSON by its opening brace.
        Format::Hcl if text.trim_start().starts_with('{') => json_document(text),
        Format::Hcl => hcl::document(text),
    }
}

/// Differs from Serf, which parses the first value and ignores the rest, even if that includes an
/// `encrypt_key`.
fn json_document(text: &str) -> Result<Tree, SyntaxError> {
    let whole = |message: &str| SyntaxError {
        message: message.to_owned(),
        remedy: None,
        at: None,
    };
    json::only_value(text.as_bytes()).map_err(|fault| match fault {
        json::Fault::End { is_blank: true } => {
            whole("EOF; the file is empty, but must contain at least {}")
        }
        json::Fault::End { is_blank: false } => whole(
            "unexpected EOF; the file ends in the middle of a value: check for a missing bracket",
        ),
        json::Fault::Syntax { message, at } => SyntaxError {
            remedy: hint::remedy(text, at, &message),
            message,
            at: Some(at),
        },
    })
}

/// Formats a position as `FILE:LINE:COLUMN`, which editors can jump to.
pub fn place(shown: &str, text: &str, at: usize) -> String {
    let (line, column) = position(text.as_bytes(), at);
    format!("{shown}:{line}:{column}")
}
