//! How a command fails.

use std::fmt::Display;
use std::io;

use crate::exit::Exit;

/// Why a command failed.
#[derive(Debug)]
pub enum Failure {
    /// The message goes to standard error, or to standard output for a command that Serf also has.
    /// The hint, if any, goes to standard error.
    Message {
        /// The error message.
        message: String,
        /// A suggested fix.
        hint: Option<String>,
        exit: Exit,
    },
    /// The arguments are invalid: prints the message, an empty line and the help.
    Usage(&'static str),
    /// The arguments request nothing: prints only the help.
    NothingToDo,
    /// Standard output already has the full result. This explanation or advice goes to standard
    /// error, even in JSON mode.
    Aside(String),
    /// Standard output was closed, as when `| head` has read enough.
    OutputClosed,
}

impl Failure {
    /// Creates a failure with a message.
    pub fn new(message: impl Display) -> Self {
        Self::Message {
            message: message.to_string(),
            hint: None,
            exit: Exit::Failure,
        }
    }

    /// Replaces the message of a failure that has one.
    pub fn map_message(self, change: impl FnOnce(String) -> String) -> Self {
        match self {
            Self::Message {
                message,
                hint,
                exit,
            } => Self::Message {
                message: change(message),
                hint,
                exit,
            },
            other => other,
        }
    }

    /// Creates a failure with a message and a suggested fix.
    pub fn with_hint(message: impl Display, hint: impl Into<String>) -> Self {
        Self::Message {
            message: message.to_string(),
            hint: Some(hint.into()),
            exit: Exit::Failure,
        }
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::BrokenPipe => Self::OutputClosed,
            _ => Self::Aside(format!(
                "Cannot write to standard output: {error}. The output is incomplete."
            )),
        }
    }
}
