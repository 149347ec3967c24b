//! The signals that the agent handles.

use std::fmt;
use std::io;

use tokio::signal::unix::{Signal, SignalKind, signal};

/// A received signal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Caught {
    /// SIGINT: leave the cluster, then exit.
    Interrupt,
    /// SIGTERM: exit.
    Terminated,
    /// SIGHUP: reload the configuration.
    Hangup,
    /// SIGQUIT: print the state and exit immediately.
    Quit,
}

/// Uses Go's names for the signals.
impl fmt::Display for Caught {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Interrupt => "interrupt",
            Self::Terminated => "terminated",
            Self::Hangup => "hangup",
            Self::Quit => "quit",
        })
    }
}

/// Ignores SIGUSR2, as Go's runtime does; by default it would terminate the process. Rust's runtime
/// already ignores SIGPIPE.
///
/// # Errors
/// If the signal handler cannot be installed.
pub(super) fn ignore_usr2() -> io::Result<()> {
    // The handler stays registered after its stream is dropped.
    signal(SignalKind::user_defined2()).map(drop)
}

/// The signals that are deferred while the agent starts, and handled once it runs. Signals that are
/// not deferred terminate the process.
#[derive(Debug)]
pub(super) enum Held {
    /// Only SIGHUP, so that a start that hangs can still be interrupted.
    Reload(Signal),
    /// All signals that the agent handles, for an agent that must clean up before it exits.
    All(Signals),
}

impl Held {
    pub(super) fn reload() -> io::Result<Self> {
        signal(SignalKind::hangup()).map(Self::Reload)
    }

    pub(super) fn all() -> io::Result<Self> {
        Self::reload()?.release().map(Self::All)
    }

    /// Starts catching the remaining signals. Signals that were deferred during startup are
    /// received first.
    pub(super) fn release(self) -> io::Result<Signals> {
        match self {
            Self::Reload(hangup) => Ok(Signals::Real {
                interrupt: signal(SignalKind::interrupt())?,
                terminate: signal(SignalKind::terminate())?,
                hangup,
                quit: signal(SignalKind::quit())?,
            }),
            Self::All(signals) => Ok(signals),
        }
    }
}

/// Receives the agent's signals.
#[derive(Debug)]
pub(super) enum Signals {
    Real {
        interrupt: Signal,
        terminate: Signal,
        hangup: Signal,
        quit: Signal,
    },
    #[cfg(feature = "testing")]
    Simulated(tokio::sync::mpsc::UnboundedReceiver<Caught>),
}

impl Signals {
    /// Waits for the next signal. Cancel-safe.
    pub(super) async fn next(&mut self) -> Caught {
        match self {
            Self::Real {
                interrupt,
                terminate,
                hangup,
                quit,
            } => tokio::select! {
                _ = interrupt.recv() => Caught::Interrupt,
                _ = terminate.recv() => Caught::Terminated,
                _ = hangup.recv() => Caught::Hangup,
                _ = quit.recv() => Caught::Quit,
            },
            #[cfg(feature = "testing")]
            Self::Simulated(signals) => match signals.recv().await {
                Some(caught) => caught,
                None => std::future::pending().await,
            },
        }
    }
}
