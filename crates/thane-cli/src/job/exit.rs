//! How `thane lock` and `thane services run` exit once their job has ended.

use std::os::unix::process::ExitStatusExt as _;
use std::process::{self, ExitStatus};
use std::sync::mpsc::Receiver;
use std::time::{Duration, Instant};
use std::{io, iter};

use rustix::process::Signal;
use signal_hook::low_level::emulate_default_handler;
use thane_term::format::for_terminal;
use thane_term::output::complain;
use thane_term::systemd;

use super::signals::Received;

/// The exit statuses that shells use for a command that cannot be run, or does not exist.
const NOT_RUN: i32 = 126;
const NOT_FOUND: i32 = 127;
/// Shells add this to the number of the signal that has ended a command.
const SIGNAL_BASE: i32 = 128;
/// The signals that stop a unit cleanly, if its main process dies of them. SIGQUIT would dump core.
const CLEAN_STOPS: [Signal; 2] = [Signal::TERM, Signal::INT];
/// How much later than the command this process may learn of a signal that was sent to both. The
/// sender needs only microseconds, but can lose the CPU in between.
const SIGNAL_SPREAD: Duration = Duration::from_millis(100);

/// The way in which this process is to end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ending {
    Code(i32),
    /// The job has ended because this signal told us to stop.
    Stopped(Signal),
}

impl Ending {
    /// `stop` is the signal with which this process was told to stop, if it was.
    pub(crate) fn of(status: ExitStatus, stop: Option<Signal>) -> Self {
        let code = code_of(status);
        stop.filter(|signal| code == SIGNAL_BASE + signal.as_raw())
            .map_or(Self::Code(code), Self::Stopped)
    }

    pub(crate) fn exit(self) -> ! {
        match self {
            // systemd counts the status 143 as a failure, but not a death by SIGTERM.
            Self::Stopped(signal) if CLEAN_STOPS.contains(&signal) && systemd::is_parent() => {
                die_of(signal)
            }
            Self::Stopped(signal) => process::exit(SIGNAL_BASE + signal.as_raw()),
            Self::Code(code) => process::exit(code),
        }
    }
}

fn code_of(status: ExitStatus) -> i32 {
    status
        .code()
        .unwrap_or_else(|| SIGNAL_BASE + status.signal().unwrap_or_default())
}

/// Returns a request to stop that was sent to all processes of a unit or a group, but has ended the
/// command before this process has handled it.
pub(crate) fn late_stop<E>(
    status: ExitStatus,
    events: &Receiver<E>,
    signal_in: impl Fn(E) -> Option<Received>,
) -> Option<Signal> {
    let looks_stopped = CLEAN_STOPS
        .iter()
        .any(|signal| code_of(status) == SIGNAL_BASE + signal.as_raw());
    // Any other end must be reported without delay.
    let deadline = Instant::now()
        + if looks_stopped {
            SIGNAL_SPREAD
        } else {
            Duration::ZERO
        };
    let next = || {
        events
            .recv_timeout(deadline.saturating_duration_since(Instant::now()))
            .ok()
    };
    iter::from_fn(next).find_map(|event| signal_in(event)?.as_stop())
}

/// Reports a command that cannot be started.
pub(crate) fn not_started(program: &str, error: &io::Error) -> Ending {
    complain(&format!(
        "Cannot run '{}': {error}.\n",
        for_terminal(program)
    ));
    if error.kind() == io::ErrorKind::NotFound {
        Ending::Code(NOT_FOUND)
    } else {
        Ending::Code(NOT_RUN)
    }
}

/// Terminates the process with the signal's default action, so that a calling shell script is
/// interrupted too.
pub(crate) fn die_of(signal: Signal) -> ! {
    // Process 1 is immune to the default action.
    if process::id() != 1 {
        _ = emulate_default_handler(signal.as_raw());
    }
    process::exit(SIGNAL_BASE + signal.as_raw());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_is_stopped_only_if_it_ends_of_the_signal_that_this_process_received() {
        let killed = |signal: Signal| ExitStatus::from_raw(signal.as_raw());
        let exited = |code: i32| ExitStatus::from_raw(code << 8);
        let term = Some(Signal::TERM);
        for (status, stop, expected) in [
            (killed(Signal::TERM), term, Ending::Stopped(Signal::TERM)),
            // A JVM or a shell handles the signal, and then exits like this.
            (exited(143), term, Ending::Stopped(Signal::TERM)),
            (exited(0), term, Ending::Code(0)),
            (exited(1), term, Ending::Code(1)),
            (killed(Signal::KILL), term, Ending::Code(137)),
            (killed(Signal::TERM), None, Ending::Code(143)),
        ] {
            assert_eq!(
                Ending::of(status, stop),
                expected,
                "{status} after {stop:?}"
            );
        }
    }
}
