//! The agent's log, which turns `tracing` events into Serf's log lines.
//!
//! Every line, whatever its level, goes into a ring of the last [`RING_LINES`] lines. It also goes
//! to monitoring clients and to standard output if it passes their respective levels. Until the
//! agent is up, lines for standard output are held back so that they follow the banner;
//! [`Log::open_gate`] releases them.
//!
//! A line has the form `2006/01/02 15:04:05 [LEVEL] component: text`, in local time. The component
//! is the target of the `tracing` event (`agent`, `agent.ipc`), without the library's prefix
//! (`thane::serf` becomes `serf`).

mod console;
mod layer;
mod syslog;

use std::collections::VecDeque;
use std::fmt;
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

pub(crate) use console::Console;
use jiff::Timestamp;
use jiff::tz::TimeZone;
pub(crate) use syslog::SyslogSink;
use thane::sync::lock;
use thane_term::format::{for_terminal, one_line};
use thane_term::local_time;

/// The number of lines kept for new monitoring clients, which is also the maximum held back at
/// startup. (Serf: `agent.go`, 512.)
pub(crate) const RING_LINES: usize = 512;

/// Maximum length of a line in bytes. Longer lines are truncated with `...`. Only script output and
/// large payloads come close.
const LINE_BYTES_MAX: usize = 16 * 1024;

/// The severity of a line, in ascending order. (Serf: `log_levels.go`.)
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum LogLevel {
    /// Thane logs nothing at this level. It exists for compatibility with Serf.
    Trace,
    /// Routine activity.
    Debug,
    /// Useful in a later investigation.
    Info,
    /// Something is wrong.
    Warn,
    /// Something failed.
    Err,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("Invalid log level: {name}. Valid log levels are: [TRACE DEBUG INFO WARN ERR]")]
pub(crate) struct UnknownLevel {
    /// In uppercase, as Serf's messages show it.
    pub(crate) name: String,
}

impl LogLevel {
    const ALL: [Self; 5] = [Self::Trace, Self::Debug, Self::Info, Self::Warn, Self::Err];

    /// Parses a level, ignoring case.
    pub(crate) fn parse(text: &str) -> Result<Self, UnknownLevel> {
        let upper = text.to_uppercase();
        Self::ALL
            .into_iter()
            .find(|level| level.word() == upper)
            .ok_or(UnknownLevel { name: upper })
    }

    fn word(self) -> &'static str {
        match self {
            Self::Trace => "TRACE",
            Self::Debug => "DEBUG",
            Self::Info => "INFO",
            Self::Warn => "WARN",
            Self::Err => "ERR",
        }
    }
}

impl fmt::Display for LogLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.word())
    }
}

impl From<tracing::Level> for LogLevel {
    fn from(level: tracing::Level) -> Self {
        match level {
            tracing::Level::ERROR => Self::Err,
            tracing::Level::WARN => Self::Warn,
            tracing::Level::INFO => Self::Info,
            tracing::Level::DEBUG => Self::Debug,
            tracing::Level::TRACE => Self::Trace,
        }
    }
}

/// Receives the lines for one monitoring client. It is called with the log locked, so it must not
/// log.
pub(crate) trait LogSink: Send + Sync {
    /// Whether the client has gone, in which case the sink is removed.
    fn is_gone(&self) -> bool;

    /// Queues a line, or drops it if the client is behind.
    fn take(&self, line: &Arc<str>) -> Taken;
}

/// The result of delivering a line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Taken {
    /// The line is in the client's queue.
    Queued,
    /// The line was dropped, and perhaps others too.
    Dropped,
    /// The line was dropped, and it is time to log this message about it.
    DroppedAndDue(String),
    /// The client is gone.
    Gone,
}

/// The log of one agent. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Log {
    shared: Arc<Shared>,
}

struct Shared {
    level: AtomicU8,
    console: Console,
    time_zone: TimeZone,
    syslog: OnceLock<SyslogSink>,
    state: Mutex<State>,
}

struct State {
    ring: VecDeque<Line>,
    gate: Gate,
    monitors: Vec<(LogLevel, Arc<dyn LogSink>)>,
}

/// Whether lines for standard output are being held back. Held lines are kept in the ring.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Gate {
    Closed { pushed_out: u64 },
    Open,
}

#[derive(Clone)]
struct Line {
    time: Timestamp,
    level: LogLevel,
    text: Arc<str>,
}

impl Line {
    /// Returns the component and the message.
    fn parts(&self) -> Option<(&str, &str)> {
        self.text.split_once("] ")?.1.split_once(": ")
    }
}

impl fmt::Debug for Log {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Log")
            .field("level", &self.level())
            .finish_non_exhaustive()
    }
}

impl Log {
    /// Creates a log that writes lines at `level` and above to `console` once its gate is open.
    pub(crate) fn new(level: LogLevel, console: Console) -> Self {
        let state = State {
            ring: VecDeque::new(),
            gate: Gate::Closed { pushed_out: 0 },
            monitors: Vec::new(),
        };
        let shared = Shared {
            level: AtomicU8::new(level as u8),
            console,
            time_zone: local_time::zone(),
            syslog: OnceLock::new(),
            state: Mutex::new(state),
        };
        Self {
            shared: Arc::new(shared),
        }
    }

    /// Also sends lines at the agent's level and above to syslog. Only the first call has any
    /// effect.
    pub(crate) fn also_to(&self, syslog: SyslogSink) {
        // Later calls are ignored.
        _ = self.shared.syslog.set(syslog);
    }

    /// Installs this as the process's global log.
    ///
    /// # Errors
    /// If one is already installed.
    pub(crate) fn install(&self) -> Result<(), tracing::subscriber::SetGlobalDefaultError> {
        tracing::subscriber::set_global_default(layer::LogSubscriber(self.clone()))
    }

    /// Returns the minimum level for standard output.
    pub(crate) fn level(&self) -> LogLevel {
        let code = self.shared.level.load(Ordering::Relaxed);
        LogLevel::ALL
            .into_iter()
            .find(|level| *level as u8 == code)
            .unwrap_or(LogLevel::Info)
    }

    /// Sets the minimum level for standard output.
    pub(crate) fn set_level(&self, level: LogLevel) {
        self.shared.level.store(level as u8, Ordering::Relaxed);
    }

    /// Prints the lines that were held back. Later lines are printed immediately.
    pub(crate) fn open_gate(&self) {
        let mut state = lock(&self.shared.state);
        let Gate::Closed { pushed_out } = state.gate else {
            return;
        };
        state.gate = Gate::Open;
        if pushed_out > 0 {
            self.shared.console.info(&format!(
                "({pushed_out} earlier lines are no longer buffered)"
            ));
        }
        let level = self.level();
        for line in state.ring.iter().filter(|line| line.level >= level) {
            self.shared.console.log_line(line);
        }
    }

    /// Logs a line with the current time.
    pub(crate) fn write(&self, level: LogLevel, component: &str, text: &str) {
        let now = Timestamp::now().to_zoned_datetime(self.shared.time_zone.clone());
        let line = Line {
            time: now.timestamp(),
            level,
            text: format_line(&now, level, component, text).into(),
        };
        let due = self.publish(&line);
        // Log the notices after the lock is released. Any notices that they trigger in turn are
        // discarded.
        for notice in due {
            let line = Line {
                time: now.timestamp(),
                level: LogLevel::Warn,
                text: format_line(&now, LogLevel::Warn, "agent.ipc", &notice).into(),
            };
            self.publish(&line);
        }
    }

    /// Delivers a line to all receivers. Returns notices about clients that are behind.
    fn publish(&self, line: &Line) -> Vec<String> {
        let mut state = lock(&self.shared.state);
        if state.ring.len() == RING_LINES {
            state.ring.pop_front();
            if let Gate::Closed { pushed_out } = &mut state.gate {
                *pushed_out += 1;
            }
        }
        state.ring.push_back(line.clone());
        if line.level >= self.level() {
            if state.gate == Gate::Open {
                self.shared.console.log_line(line);
            }
            if let Some(syslog) = self.shared.syslog.get() {
                syslog.write(line.level, &line.text);
            }
        }
        let mut due = Vec::new();
        state.monitors.retain(|(level, sink)| {
            if line.level < *level {
                return true;
            }
            match sink.take(&line.text) {
                Taken::Queued | Taken::Dropped => true,
                Taken::DroppedAndDue(notice) => {
                    due.push(notice);
                    true
                }
                Taken::Gone => false,
            }
        });
        due
    }

    /// Sends `sink` the buffered lines at `level` and above, and then each new line until the sink
    /// is closed.
    pub(crate) fn monitor(&self, level: LogLevel, sink: Arc<dyn LogSink>) {
        let mut state = lock(&self.shared.state);
        // Remove closed sinks here too: publishing only does so for a line at their level, which
        // may never come.
        state.monitors.retain(|(_level, sink)| !sink.is_gone());
        for line in state.ring.iter().filter(|line| line.level >= level) {
            sink.take(&line.text);
        }
        state.monitors.push((level, sink));
    }
}

/// Names, tags and errors come from other members, so escape anything that could forge a log entry,
/// move the cursor or hide text.
fn format_line(now: &jiff::ZonedDateTime, level: LogLevel, component: &str, text: &str) -> String {
    let time = now.strftime("%Y/%m/%d %H:%M:%S");
    let text = text.trim_end_matches('\n');
    // Serf's agent logs join errors and handler output on multiple lines, so we keep that format.
    let text = if component == "agent" {
        text.into()
    } else {
        one_line(text)
    };
    let mut line = format!("{time} [{level}] {component}: {}", for_terminal(&text));
    if line.len() > LINE_BYTES_MAX {
        let whole = (0..=LINE_BYTES_MAX)
            .rev()
            .find(|end| line.is_char_boundary(*end));
        line.truncate(whole.unwrap_or(0));
        line.push_str("...");
    }
    line
}

#[cfg(test)]
mod tests;
