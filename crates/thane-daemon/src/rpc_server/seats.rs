//! The room for RPC clients, and who may use the last of it.
//!
//! Jobs that wait for a lock or keep a service registered stay connected for hours, and run on the
//! agent's own host. So that they cannot shut out the operator, the last seats are only for short
//! commands.

use std::time::Duration;

use thane::Error;
use thane_wire::rpc::{
    ChangeSession, Command, HoldService, ReadConsistentKeys, ReadPayloads, RenewSession,
    RpcCommand as _, SelectKeys, Shared, TakeLock, WaitForServices, WatchConsistentKeys, WatchKeys,
};

use crate::connection_limiter::ConnectionLimiter;

/// The number of additional clients on this machine, so that remote clients cannot lock out its
/// applications.
const LOCAL_RESERVE: usize = 16;
/// The number of further clients on this machine, for short commands.
const OPERATOR_RESERVE: usize = 16;
/// The number of connections that have not sent a request. A real client sends its handshake at
/// once, so more than this would only let a port scanner hold the agent's files.
const SILENT_MAX: usize = 256;
/// How long a client may keep one of those seats. `thane doctor` can take 40 s.
pub(super) const SHORT_STAY_MAX: Duration = Duration::from_secs(60);

/// The commands that wait, or that start something for which the client stays connected.
const LASTING: [&str; 8] = [
    HoldService::NAME,
    ReadPayloads::NAME,
    SelectKeys::NAME,
    TakeLock::NAME,
    WaitForServices::NAME,
    WatchConsistentKeys::NAME,
    WatchKeys::NAME,
    Shared::<WatchKeys>::NAME,
];
/// The commands that a lock's holder repeats. They are served, so that it keeps its lock.
const REPEATED: [&str; 3] = [
    ChangeSession::NAME,
    ReadConsistentKeys::NAME,
    RenewSession::NAME,
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Seat {
    Ordinary,
    /// One of the operator's reserve.
    Short,
}

impl Seat {
    /// Returns the error for a command that this seat is not for.
    pub(super) fn refusal(self, command: &Command) -> Option<Error> {
        let is_refused = self == Self::Short && is_lasting(command);
        is_refused.then(|| {
            Error::overloaded(
                "this agent has too many RPC clients, and keeps the remaining connections for short \
                 commands; run 'thane doctor' to see what the clients are waiting for",
            )
        })
    }

    /// Whether the client must give up this seat after a command.
    pub(super) fn ends_after(self, command: &Command) -> bool {
        self == Self::Short && (is_lasting(command) || REPEATED.contains(&command.name()))
    }
}

fn is_lasting(command: &Command) -> bool {
    matches!(
        command,
        Command::Stream | Command::Monitor | Command::ReadTopic
    ) || LASTING.contains(&command.name())
}

#[derive(Debug)]
pub(super) struct Seats {
    anyone: ConnectionLimiter,
    this_host: ConnectionLimiter,
    operators: ConnectionLimiter,
}

impl Seats {
    pub(super) fn new(clients_max: usize) -> Self {
        Self {
            anyone: ConnectionLimiter::new(clients_max),
            this_host: ConnectionLimiter::new(LOCAL_RESERVE),
            operators: ConnectionLimiter::new(OPERATOR_RESERVE),
        }
    }

    /// Makes room for a client, if necessary by closing a connection that has sent no request.
    pub(super) fn find(&mut self, is_local: bool) -> Option<(&mut ConnectionLimiter, Seat)> {
        self.anyone.limit_silent(SILENT_MAX);
        if self.anyone.make_room() {
            Some((&mut self.anyone, Seat::Ordinary))
        } else if !is_local {
            None
        } else if self.this_host.make_room() {
            Some((&mut self.this_host, Seat::Ordinary))
        } else if self.operators.make_room() {
            Some((&mut self.operators, Seat::Short))
        } else {
            None
        }
    }
}
