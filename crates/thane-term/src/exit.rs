//! Exit codes.

use std::process::ExitCode;

/// The exit codes of the binary, which match Serf's. Scripts rely on them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Exit {
    /// 0: the command succeeded, or help was requested.
    Success = 0,
    /// 1: any failure, such as bad usage, no connection, an error from the agent, or a terminated
    /// agent.
    Failure = 1,
    /// 2: the agent received SIGQUIT, as with Go's runtime.
    Quit = 2,
    /// 127: the command is missing or unknown.
    NoSuchCommand = 127,
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit as u8)
    }
}
