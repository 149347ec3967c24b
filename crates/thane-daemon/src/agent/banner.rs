//! The banner that the agent prints at startup.

use crate::logging::Console;

/// A label and its value.
pub(super) struct Row {
    label: &'static str,
    value: String,
}

impl Row {
    pub(super) fn new(label: &'static str, value: impl Into<String>) -> Self {
        Self {
            label,
            value: value.into(),
        }
    }

    /// Creates a row with a quoted value.
    pub(super) fn quoted(label: &'static str, value: impl std::fmt::Display) -> Self {
        Self {
            label,
            value: format!("'{value}'"),
        }
    }
}

/// The width of Serf's longest label, used to align the colons.
const LABEL_WIDTH: usize = "Message Compression Enabled".len();

/// The one label that Serf does not align.
const NOT_ALIGNED: &str = "Advertise addr";

pub(super) fn show(console: &Console, rows: &[Row]) {
    for row in rows {
        let width = if row.label == NOT_ALIGNED {
            0
        } else {
            LABEL_WIDTH
        };
        console.info(&format!("{:>width$}: {}", row.label, row.value));
    }
}
