//! The agent's standard output, in the three styles that Serf's agent uses, or as JSON.

use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, Sender, SyncSender, channel, sync_channel};
use std::thread;
use std::time::Duration;

use jiff::Timestamp;

use super::{Line, LogLevel};

/// Maximum number of lines waiting to be written. Any more are dropped and counted.
const QUEUE_LINES_MAX: usize = 1024;

/// The writer's stack size in bytes. It can be small, since the thread does little more than call
/// `write`.
const STACK_BYTES: usize = 64 * 1024;

/// Writes lines to standard output from a dedicated thread.
///
/// A paused terminal or an unread pipe blocks writes. The agent must keep responding to probes, so
/// only this thread blocks. Lines that overflow the queue in the meantime are dropped and counted.
///
/// Differs from Serf, which dies of SIGPIPE without leaving the cluster if the reader of standard
/// output goes away. We keep running without output.
#[derive(Clone, Debug)]
pub(crate) struct Console {
    /// Bounded by [`Lines::queued`]. A bounded channel would initialize all its slots up front,
    /// although the queue is almost always empty.
    queue: Sender<Job>,
    lines: Arc<Lines>,
}

/// The state that the senders share with the writer.
#[derive(Debug, Default)]
struct Lines {
    /// Lines in the queue, at most [`QUEUE_LINES_MAX`].
    queued: AtomicUsize,
    /// Lines dropped since the writer last reported a loss.
    dropped: AtomicU64,
    is_json: AtomicBool,
    /// Whether each line starts with its priority, which journald reads and removes.
    is_for_journal: bool,
}

impl Lines {
    fn is_json(&self) -> bool {
        self.is_json.load(Ordering::Relaxed)
    }
}

fn json(time: Timestamp, level: LogLevel, component: &str, message: &str) -> String {
    let level = if level == LogLevel::Err {
        "error".to_owned()
    } else {
        level.word().to_lowercase()
    };
    let time = format!("{time:.3}");
    serde_json::json!({"time": time, "level": level, "component": component, "message": message})
        .to_string()
}

enum Job {
    Line {
        prefix: &'static str,
        level: LogLevel,
        text: Arc<str>,
    },
    Flush {
        done: SyncSender<()>,
    },
}

impl Console {
    /// Creates a console that writes to standard output.
    ///
    /// # Errors
    /// If the thread cannot be started.
    pub(crate) fn stdout() -> io::Result<Self> {
        Self::start_for(io::stdout(), thane_term::systemd::is_stdout_journal())
    }

    /// Creates a console that discards its lines, and needs no thread.
    #[cfg(feature = "testing")]
    pub(crate) fn discarding() -> Self {
        Self {
            queue: channel().0,
            lines: Arc::default(),
        }
    }

    /// Creates a console that writes to `out`.
    #[cfg(test)]
    pub(super) fn start(out: impl Write + Send + 'static) -> io::Result<Self> {
        Self::start_for(out, false)
    }

    fn start_for(mut out: impl Write + Send + 'static, is_for_journal: bool) -> io::Result<Self> {
        let (queue, jobs) = channel();
        let lines = Arc::new(Lines {
            is_for_journal,
            ..Lines::default()
        });
        let counts = Arc::clone(&lines);
        thread::Builder::new()
            .name("stdout".to_owned())
            .stack_size(STACK_BYTES)
            .spawn(move || run(&jobs, &counts, &mut out))?;
        Ok(Self { queue, lines })
    }

    /// Prints a status line, prefixed with `==> `.
    pub(crate) fn output(&self, text: &str) {
        self.report(LogLevel::Info, text);
    }

    /// Like [`Self::output`], with a level for JSON and the journal.
    pub(crate) fn report(&self, level: LogLevel, text: &str) {
        self.print("==> ", level, text);
    }

    /// Prints all later lines as JSON.
    pub(crate) fn use_json(&self) {
        self.lines.is_json.store(true, Ordering::Relaxed);
    }

    /// Prints an indented line of information.
    pub(crate) fn info(&self, text: &str) {
        self.print("    ", LogLevel::Info, text);
    }

    /// Prints an empty line.
    pub(crate) fn blank(&self) {
        self.print("", LogLevel::Info, "");
    }

    /// Prints an indented log line.
    pub(super) fn log_line(&self, line: &Line) {
        if !self.lines.is_json() {
            return self.send("    ", line.level, Arc::clone(&line.text));
        }
        let (component, message) = line.parts().unwrap_or(("agent", &line.text));
        self.send(
            "",
            line.level,
            json(line.time, line.level, component, message).into(),
        );
    }

    fn print(&self, prefix: &'static str, level: LogLevel, text: &str) {
        if !self.lines.is_json() {
            self.send(prefix, level, text.into());
        } else if !text.is_empty() {
            self.send(
                "",
                level,
                json(Timestamp::now(), level, "agent", text.trim()).into(),
            );
        }
    }

    fn send(&self, prefix: &'static str, level: LogLevel, text: Arc<str>) {
        let one_more = |queued: usize| (queued < QUEUE_LINES_MAX).then_some(queued + 1);
        let fits = self
            .lines
            .queued
            .try_update(Ordering::Relaxed, Ordering::Relaxed, one_more)
            .is_ok();
        if !fits
            || self
                .queue
                .send(Job::Line {
                    prefix,
                    level,
                    text,
                })
                .is_err()
        {
            self.lines.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Waits up to `limit` for all queued lines to be written.
    pub(crate) fn flush(&self, limit: Duration) {
        let (done, is_done) = sync_channel(1);
        if self.queue.send(Job::Flush { done }).is_ok() {
            // There is nothing more to do if this times out.
            _ = is_done.recv_timeout(limit);
        }
    }
}

fn run(jobs: &Receiver<Job>, lines: &Lines, out: &mut impl Write) {
    let mut buffer = Vec::new();
    let mut has_reader = true;
    while let Ok(job) = jobs.recv() {
        match job {
            Job::Line {
                prefix,
                level,
                text,
            } => {
                lines.queued.fetch_sub(1, Ordering::Relaxed);
                buffer.clear();
                // Only the first line of a multi-line message gets the prefix, as in Serf.
                for part in [prefix, &text, "\n"] {
                    buffer.extend_from_slice(part.as_bytes());
                }
                if lines.is_for_journal {
                    buffer = with_priority(&buffer, level);
                }
                let lost = lines.dropped.swap(0, Ordering::Relaxed);
                if lost > 0 {
                    let notice = format!("{lost} lines dropped: standard output cannot keep up");
                    let notice = if lines.is_json() {
                        json(Timestamp::now(), LogLevel::Warn, "agent", &notice) + "\n"
                    } else {
                        format!("    ({notice})\n")
                    };
                    buffer.extend_from_slice(notice.as_bytes());
                }
                has_reader =
                    has_reader && out.write_all(&buffer).and_then(|()| out.flush()).is_ok();
                buffer.shrink_to(BUFFER_RETAINED_BYTES_MAX);
            }
            // The caller may have given up waiting.
            Job::Flush { done } => _ = done.send(()),
        }
    }
}

/// Starts each line with the level's syslog priority, as `sd-daemon(3)` describes.
fn with_priority(lines: &[u8], level: LogLevel) -> Vec<u8> {
    let priority: &[u8] = match level {
        LogLevel::Err => b"<3>",
        LogLevel::Warn => b"<4>",
        LogLevel::Info => b"<6>",
        LogLevel::Debug | LogLevel::Trace => b"<7>",
    };
    let lines = lines.split_inclusive(|byte| *byte == b'\n');
    lines
        .flat_map(|line| [priority, line])
        .collect::<Vec<_>>()
        .concat()
}

/// Maximum buffer capacity kept between lines. Longer lines are still written.
const BUFFER_RETAINED_BYTES_MAX: usize = 4096;

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::*;

    /// A writer that blocks until the test releases it, and then writes to a shared buffer.
    struct Paused {
        go: Option<Receiver<()>>,
        written: Arc<Mutex<Vec<u8>>>,
    }

    impl Write for Paused {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            if let Some(go) = self.go.take() {
                go.recv().unwrap();
            }
            self.written.lock().unwrap().extend_from_slice(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn the_three_styles_match_serf() {
        let written = Arc::new(Mutex::new(Vec::new()));
        let console = Console::start(Paused {
            go: None,
            written: Arc::clone(&written),
        })
        .unwrap();
        console.output("Starting");
        console.info("first\nsecond");
        console.blank();
        console.flush(Duration::from_secs(10));
        assert_eq!(
            String::from_utf8_lossy(&written.lock().unwrap()),
            "==> Starting\n    first\nsecond\n\n"
        );
    }

    #[test]
    fn the_journal_gets_a_priority_on_every_line() {
        let written = Arc::new(Mutex::new(Vec::new()));
        let out = Paused {
            go: None,
            written: Arc::clone(&written),
        };
        let console = Console::start_for(out, true).unwrap();
        console.output("Starting");
        console.report(LogLevel::Err, "first\n<7>second");
        console.flush(Duration::from_secs(10));
        assert_eq!(
            String::from_utf8_lossy(&written.lock().unwrap()),
            "<6>==> Starting\n<3>==> first\n<3><7>second\n"
        );
    }

    #[test]
    fn a_blocked_reader_costs_lines_but_never_blocks_the_agent() {
        let (permit, go) = channel();
        let written = Arc::new(Mutex::new(Vec::new()));
        let console = Console::start(Paused {
            go: Some(go),
            written: Arc::clone(&written),
        })
        .unwrap();
        for number in 0..3 * QUEUE_LINES_MAX {
            console.info(&number.to_string());
        }
        permit.send(()).unwrap();
        console.flush(Duration::from_secs(10));
        let text = String::from_utf8(written.lock().unwrap().clone()).unwrap();
        let lines = text.lines().count();
        assert!(
            (QUEUE_LINES_MAX..2 * QUEUE_LINES_MAX).contains(&lines),
            "{lines} lines"
        );
        assert!(text.starts_with("    0\n"), "the oldest lines are kept");
        assert!(
            text.contains("lines dropped: standard output cannot keep up"),
            "{}",
            &text[..200]
        );
        console.info("later");
        console.flush(Duration::from_secs(10));
        assert!(
            written.lock().unwrap().ends_with(b"    later\n"),
            "a drained queue accepts lines again"
        );
    }
}
