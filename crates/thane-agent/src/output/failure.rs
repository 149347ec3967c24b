//! How a command fails.

use std::io;

use crate::exit::Exit;

/// Why a command failed.
#[derive(Debug)]
pub(crate) enum Failure {
    /// The reason goes to standard error, or to standard output if Serf has the command. The hint, if there is one,
    /// goes to standard error.
    Told {
        /// The reason.
        message: String,
        /// The remedy.
        hint: Option<String>,
        exit: Exit,
    },
    /// The arguments are invalid: prints the message, an empty line and the help.
    Usage(&'static str),
    /// The arguments request nothing: prints only the help.
    NothingToDo,
    /// Standard output has the whole result; why that is a failure, or what to do, goes to standard error, also beside JSON.
    Aside(String),
    /// Standard output went away, as when `| head` has seen enough.
    OutputClosed,
}

impl Failure {
    /// A failure with a message.
    pub(crate) fn told(message: impl Into<String>) -> Self {
        Self::Told { message: message.into(), hint: None, exit: Exit::Failure }
    }

    /// Replaces the message of a failure that has one.
    pub(crate) fn map_message(self, change: impl FnOnce(String) -> String) -> Self {
        match self {
            Self::Told { message, hint, exit } => Self::Told { message: change(message), hint, exit },
            other => other,
        }
    }

    /// A failure with a message and a remedy.
    pub(crate) fn mendable(message: impl Into<String>, hint: impl Into<String>) -> Self {
        Self::Told { message: message.into(), hint: Some(hint.into()), exit: Exit::Failure }
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::BrokenPipe => Self::OutputClosed,
            _ => {
                Self::Aside(format!("Cannot write to standard output: {error}. What is there is not whole."))
            }
        }
    }
}
