//! A progress line on the terminal, for commands that take longer than a second.

use std::io::{self, IsTerminal as _, Write};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use thane::sync::lock;
use thane_term::terminal::is_dumb;

/// The delay before the line first appears, and the interval between updates.
const INTERVAL: Duration = Duration::from_secs(1);

/// Moves to the start of the line and erases it.
const ERASE: &[u8] = b"\r\x1b[K";

/// A progress line on standard error, which is erased on drop. It is shown only on a terminal that
/// can erase lines.
pub struct Progress {
    shared: Option<Arc<Shared>>,
}

struct Shared {
    line: Mutex<Line>,
    over: Condvar,
}

struct Line {
    out: Box<dyn Write + Send>,
    /// The current status text.
    text: String,
    is_shown: bool,
    is_over: bool,
}

impl Progress {
    /// Shows `text` once a second has passed.
    pub fn start(text: &str) -> Self {
        if !io::stderr().is_terminal() || is_dumb() {
            return Self { shared: None };
        }
        Self::on(Box::new(io::stderr()), text, INTERVAL)
    }

    fn on(out: Box<dyn Write + Send>, text: &str, interval: Duration) -> Self {
        let line = Line {
            out,
            text: text.to_owned(),
            is_shown: false,
            is_over: false,
        };
        let shared = Arc::new(Shared {
            line: Mutex::new(line),
            over: Condvar::new(),
        });
        let telling = Arc::clone(&shared);
        thread::spawn(move || show_updates(&telling, interval));
        Self {
            shared: Some(shared),
        }
    }

    /// Sets the status text, which appears with the next update.
    pub fn note(&self, text: &str) {
        if let Some(shared) = &self.shared {
            text.clone_into(&mut lock(&shared.line).text);
        }
    }

    /// Erases the line before the command prints, since standard output may be the same terminal.
    pub fn clear(&self) {
        if let Some(shared) = &self.shared {
            lock(&shared.line).erase();
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if let Some(shared) = &self.shared {
            let mut line = lock(&shared.line);
            line.erase();
            line.is_over = true;
            drop(line);
            shared.over.notify_all();
        }
    }
}

fn show_updates(shared: &Shared, interval: Duration) {
    let start = Instant::now();
    let mut line = lock(&shared.line);
    loop {
        let waited = shared
            .over
            .wait_timeout_while(line, interval, |line| !line.is_over);
        (line, _) = waited.unwrap_or_else(PoisonError::into_inner);
        if line.is_over {
            return;
        }
        line.erase();
        let text = format!("{} ({} s)", line.text, start.elapsed().as_secs());
        // Losing the terminal is not a reason to fail.
        _ = line
            .out
            .write_all(text.as_bytes())
            .and_then(|()| line.out.flush());
        line.is_shown = true;
    }
}

impl Line {
    fn erase(&mut self) {
        if self.is_shown {
            _ = self.out.write_all(ERASE).and_then(|()| self.out.flush());
            self.is_shown = false;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Clone, Default)]
    struct Screen(Arc<Mutex<Vec<u8>>>);

    impl Screen {
        fn text(&self) -> String {
            String::from_utf8(self.0.lock().unwrap().clone()).unwrap()
        }

        fn wait_for(&self, part: &str) {
            let deadline = Instant::now() + Duration::from_secs(60);
            while !self.text().contains(part) {
                assert!(
                    Instant::now() < deadline,
                    "{part:?} never appeared: {:?}",
                    self.text()
                );
                thread::yield_now();
            }
        }
    }

    impl Write for Screen {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().unwrap().extend(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn the_line_is_updated_and_finally_erased() {
        let screen = Screen::default();
        let progress = Progress::on(
            Box::new(screen.clone()),
            "waiting",
            Duration::from_millis(1),
        );
        screen.wait_for("waiting (0 s)");
        progress.note("2 answers");
        screen.wait_for("\r\x1b[K2 answers (0 s)");
        drop(progress);
        assert!(screen.text().ends_with("\r\x1b[K"), "{:?}", screen.text());
    }

    #[test]
    fn a_fast_command_shows_no_progress() {
        let screen = Screen::default();
        drop(Progress::on(
            Box::new(screen.clone()),
            "waiting",
            Duration::from_secs(3600),
        ));
        assert_eq!(screen.text(), "");
    }
}
