//! Turns the signals that this process receives into events.

use std::sync::mpsc::Sender;
use std::{fs, io, process, thread};

use rustix::process::Signal;
use signal_hook::iterator::exfiltrator::WithOrigin;
use signal_hook::iterator::{Handle, SignalsInfo};
use signal_hook::low_level::emulate_default_handler;
use signal_hook::low_level::siginfo::{Cause, Origin};
use thane_term::output::Failure;

/// The signals that people and supervisors send to a job.
const USUAL: [Signal; 7] = [
    Signal::TERM,
    Signal::INT,
    Signal::QUIT,
    Signal::HUP,
    Signal::USR1,
    Signal::USR2,
    Signal::ALARM,
];
/// The signals that cannot be caught, or that are about this process itself.
const OWN: [Signal; 9] = [
    Signal::KILL,
    Signal::STOP,
    Signal::CHILD,
    Signal::ILL,
    Signal::FPE,
    Signal::SEGV,
    Signal::BUS,
    Signal::TRAP,
    Signal::SYS,
];
const STOPS: [Signal; 3] = [Signal::TERM, Signal::INT, Signal::QUIT];
/// The signals that a terminal sends to all processes in its foreground.
const FROM_TERMINALS: [Signal; 3] = [Signal::INT, Signal::QUIT, Signal::WINCH];
/// The signals with which a terminal suspends a job. Some servers use them as commands.
const SUSPENSIONS: [Signal; 3] = [Signal::TSTP, Signal::TTIN, Signal::TTOU];
/// The highest signal number, and the width of the mask of ignored signals.
const NUMBER_MAX: i32 = 64;

/// Which signals go to the job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Forwarded {
    Usual,
    All,
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Notification {
    Signal(Received),
    ChildExited,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Received {
    pub(crate) signal: Signal,
    /// Whether the signal came from a key such as Ctrl-C, in which case the terminal sent it to the
    /// job as well.
    pub(crate) is_from_terminal: bool,
    /// Whether the job has started with this signal ignored.
    was_ignored: bool,
}

impl Received {
    /// Returns the signal if it is a request to stop.
    pub(crate) fn as_stop(self) -> Option<Signal> {
        Some(self.signal).filter(|signal| STOPS.contains(signal) && !self.was_ignored)
    }
}

/// The signals that were ignored when this process started, as under `nohup`. They must stay ignored
/// for the job, but a handler here would make the job start with their default action.
pub(crate) struct Ignored {
    signals: Vec<Signal>,
    listener: Handle,
}

impl Ignored {
    /// Receives these signals too, because a server may handle them anyway. Call this once the job has
    /// started.
    pub(crate) fn listen(self) {
        for signal in self.signals {
            // If this fails, the signal stays ignored.
            _ = self.listener.add_signal(signal.as_raw());
        }
    }
}

pub(crate) fn listen<E: From<Notification> + Send + 'static>(
    forwarded: Forwarded,
    events: Sender<E>,
) -> Result<Ignored, Failure> {
    let failed = |error: io::Error| Failure::new(format!("Cannot handle signals: {error}."));
    let wanted = match forwarded {
        Forwarded::Usual => USUAL.to_vec(),
        Forwarded::All => (1..=NUMBER_MAX)
            .filter_map(from_number)
            .filter(|signal| !OWN.contains(signal))
            .collect(),
    };
    let mask = ignored_signals();
    let is_ignored = move |signal: &Signal| mask >> (signal.as_raw() - 1) & 1 == 1;
    let (ignored, handled): (Vec<_>, Vec<_>) = wanted.into_iter().partition(is_ignored);

    let mut signals = SignalsInfo::<WithOrigin>::new([Signal::CHILD.as_raw()]).map_err(failed)?;
    for signal in handled {
        let added = signals.add_signal(signal.as_raw());
        // An emulator may reserve some of the real-time signals.
        if USUAL.contains(&signal) {
            added.map_err(failed)?;
        }
    }
    let listener = signals.handle();
    let forward = move || {
        let mut notifications = signals
            .forever()
            .filter_map(|origin| interpret(&origin, is_ignored));
        // The receiver is gone only if the process is exiting.
        _ = notifications.try_for_each(|notification| events.send(notification.into()));
    };
    thread::Builder::new().spawn(forward).map_err(failed)?;
    Ok(Ignored {
        signals: ignored,
        listener,
    })
}

/// Returns `None` for a signal that is not meant for the job.
fn interpret(origin: &Origin, is_ignored: impl Fn(&Signal) -> bool) -> Option<Notification> {
    let signal = from_number(origin.signal)?;
    if signal == Signal::CHILD {
        return Some(Notification::ChildExited);
    }
    // A failed write of ours raises SIGPIPE or SIGXFSZ.
    if origin
        .process
        .is_some_and(|sender| sender.pid as u32 == process::id())
    {
        return None;
    }
    let was_ignored = is_ignored(&signal);
    let is_from_kernel = origin.cause == Cause::Kernel;
    if is_from_kernel && SUSPENSIONS.contains(&signal) {
        // The job has the signal too. The shell takes the terminal back only once we have stopped.
        if !was_ignored {
            _ = emulate_default_handler(origin.signal);
        }
        return None;
    }
    Some(Notification::Signal(Received {
        signal,
        is_from_terminal: is_from_kernel && FROM_TERMINALS.contains(&signal),
        was_ignored,
    }))
}

#[cfg(target_os = "linux")]
fn from_number(number: i32) -> Option<Signal> {
    rustix_libc_wrappers::process::SignalExt::from_raw(number)
}

#[cfg(not(target_os = "linux"))]
fn from_number(number: i32) -> Option<Signal> {
    Signal::from_named_raw(number)
}

/// A mask with bit N - 1 set if signal N is ignored. It is empty without `/proc`.
fn ignored_signals() -> u64 {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok())
        .unwrap_or_default()
}
