//! Turns the signals that `thane lock` receives into events.

use std::sync::mpsc::Sender;
use std::{fs, io, process, thread};

use rustix::process::Signal;
use signal_hook::iterator::SignalsInfo;
use signal_hook::iterator::exfiltrator::WithOrigin;
use signal_hook::low_level::emulate_default_handler;
use signal_hook::low_level::siginfo::Cause;

use super::Event;

/// The signals that people and supervisors send to a job.
const FORWARDED: [Signal; 7] = [
    Signal::TERM,
    Signal::INT,
    Signal::QUIT,
    Signal::HUP,
    Signal::USR1,
    Signal::USR2,
    Signal::ALARM,
];

#[derive(Debug, Clone, Copy)]
pub(super) struct Received {
    pub(super) signal: Signal,
    /// Whether the signal came from a key such as Ctrl-C, in which case the terminal sent it to the
    /// job as well.
    pub(super) is_from_terminal: bool,
}

pub(super) fn listen(events: Sender<Event>) -> io::Result<()> {
    // A signal that is ignored, as under `nohup`, must stay ignored for the job. If we installed a
    // handler, the job would start with the signal's default action.
    let ignored = ignored_signals();
    let forwarded = FORWARDED
        .map(Signal::as_raw)
        .into_iter()
        .filter(|number| ignored >> (number - 1) & 1 == 0);
    let mut signals = SignalsInfo::<WithOrigin>::new(forwarded.chain([Signal::CHILD.as_raw()]))?;
    thread::Builder::new().spawn(move || {
        for origin in &mut signals {
            let event = match FORWARDED
                .into_iter()
                .find(|signal| signal.as_raw() == origin.signal)
            {
                Some(signal) => {
                    let is_key = matches!(signal, Signal::INT | Signal::QUIT);
                    Event::Signal(Received {
                        signal,
                        is_from_terminal: is_key && origin.cause == Cause::Kernel,
                    })
                }
                None => Event::ChildExited,
            };
            if events.send(event).is_err() {
                return;
            }
        }
    })?;
    Ok(())
}

/// Terminates the process with the signal's default action, so that a calling shell script is
/// interrupted too.
pub(super) fn die_of(signal: Signal) -> ! {
    // Process 1 is immune to the default action.
    if process::id() != 1 {
        _ = emulate_default_handler(signal.as_raw());
    }
    process::exit(128 + signal.as_raw());
}

/// A mask with bit N - 1 set if signal N is ignored. It is empty without `/proc`.
fn ignored_signals() -> u64 {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok())
        .unwrap_or_default()
}
