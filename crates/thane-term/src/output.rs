//! Command output.
//!
//! Standard output gets a command's data and, for commands that Serf also has, its error message.
//! [`complain`] writes to standard error.

mod failure;
mod table;

use std::borrow::Cow;
use std::io::{self, IsTerminal as _, Write as _};

use serde::Serialize;

use crate::format::{for_terminal, json, table};
use crate::terminal::{self, Colours, Style};

pub use failure::Failure;
use table::fitted;

/// The result of a command, or of one of its steps.
pub type CommandResult = Result<(), Failure>;

/// Standard output. On a terminal, text that other members control (names, tags, payloads, log
/// lines) is escaped, so that it cannot inject control sequences. A pipe or a file gets the exact
/// bytes.
#[derive(Debug)]
pub struct Output {
    stdout: io::Stdout,
    is_terminal: bool,
    colours: Colours,
    /// If set, the output goes here instead.
    captured: Option<Vec<u8>>,
}

impl Output {
    /// Returns this process's standard output.
    pub fn stdout() -> Self {
        let stdout = io::stdout();
        let is_terminal = stdout.is_terminal();
        Self {
            stdout,
            is_terminal,
            colours: Colours::of_stdout(),
            captured: None,
        }
    }

    /// Runs `run`, and returns its result along with what it would have printed to a pipe.
    pub fn capture<R>(run: impl FnOnce(&mut Self) -> R) -> (R, Vec<u8>) {
        let mut output = Self {
            stdout: io::stdout(),
            is_terminal: false,
            colours: Colours::None,
            captured: Some(Vec::new()),
        };
        (run(&mut output), output.captured.unwrap_or_default())
    }

    fn put(&mut self, parts: &[&[u8]]) -> io::Result<()> {
        if let Some(captured) = &mut self.captured {
            return captured.write_all(&parts.concat());
        }
        let mut stdout = self.stdout.lock();
        parts.iter().try_for_each(|part| stdout.write_all(part))?;
        stdout.flush()
    }

    /// Whether the reader has gone, as when `| head` has read enough. A write would detect this
    /// too, but the next one may be a long way off.
    #[cfg(unix)]
    pub fn is_closed(&self) -> bool {
        use rustix::event::{PollFd, PollFlags, Timespec, poll};
        let mut stdout = [PollFd::new(&self.stdout, PollFlags::empty())];
        poll(
            &mut stdout,
            Some(&Timespec {
                tv_sec: 0,
                tv_nsec: 0,
            }),
        )
        .is_ok()
            && stdout[0].revents().contains(PollFlags::ERR)
    }

    /// Always false: on this platform, only a write detects that the reader has gone.
    #[cfg(not(unix))]
    pub fn is_closed(&self) -> bool {
        false
    }

    /// Writes `text` and a newline, and flushes so that a reader on a pipe sees it immediately.
    ///
    /// # Errors
    ///
    /// If standard output is closed or full.
    pub fn line(&mut self, text: &str) -> io::Result<()> {
        let text = if self.is_terminal {
            for_terminal(text)
        } else {
            Cow::Borrowed(text)
        };
        self.write(text.as_bytes())
    }

    /// Prints `value` as a JSON document.
    pub fn json(&mut self, value: &impl Serialize) -> CommandResult {
        Ok(self.line(&as_json(value)?)?)
    }

    /// Like [`Output::table`], but without colors.
    pub fn plain_table<const COLUMNS: usize>(
        &mut self,
        rows: &[[String; COLUMNS]],
        elastic: usize,
    ) -> io::Result<()> {
        self.table(rows, elastic, |_column, _cell| None)
    }

    /// Writes `rows` as a table in Serf's format. On a terminal, the cells of the `elastic` column
    /// are wrapped to fit its width, and each cell is colored by calling `style` with its column
    /// and text.
    ///
    /// # Errors
    ///
    /// If standard output is closed or full.
    pub fn table<const COLUMNS: usize>(
        &mut self,
        rows: &[[String; COLUMNS]],
        elastic: usize,
        style: impl Fn(usize, &str) -> Option<Style>,
    ) -> io::Result<()> {
        let Some(width) = terminal::stdout_columns().filter(|_| self.captured.is_none()) else {
            return self.line(table(rows).trim());
        };
        let colours = self.colours;
        let paint = |column: usize, cell: &str| match style(column, cell) {
            Some(style) => colours.paint(style, cell),
            None => cell.to_owned(),
        };
        self.write(fitted(rows, elastic, width, paint).as_bytes())
    }

    /// Writes lines, coloring the start of each on a terminal. `style` returns the number of bytes
    /// to color, and the style.
    ///
    /// # Errors
    /// If standard output is closed or full.
    pub fn styled_lines(
        &mut self,
        text: &str,
        style: impl Fn(&str) -> Option<(usize, Style)>,
    ) -> io::Result<()> {
        if self.colours == Colours::None {
            return self.line(text);
        }
        let lines: Vec<_> = text
            .split('\n')
            .map(|line| {
                let line = for_terminal(line);
                match style(&line) {
                    Some((bytes, style)) => {
                        format!(
                            "{}{}",
                            self.colours.paint(style, &line[..bytes]),
                            &line[bytes..]
                        )
                    }
                    None => line.into_owned(),
                }
            })
            .collect();
        self.write(lines.join("\n").as_bytes())
    }

    fn write(&mut self, text: &[u8]) -> io::Result<()> {
        self.put(&[text, b"\n"])
    }

    /// Writes raw bytes. On a terminal, they are escaped as text.
    ///
    /// # Errors
    ///
    /// If standard output is closed or full.
    pub fn bytes(&mut self, bytes: &[u8]) -> io::Result<()> {
        if self.is_terminal {
            self.put(&[for_terminal(&String::from_utf8_lossy(bytes)).as_bytes()])
        } else {
            self.put(&[bytes])
        }
    }

    /// Like [`Output::line`], but appends `bytes`, which need not be UTF-8.
    ///
    /// # Errors
    ///
    /// If standard output is closed or full.
    pub fn line_with_bytes(&mut self, text: &str, bytes: &[u8]) -> io::Result<()> {
        if self.is_terminal {
            return self.line(&format!("{text}{}", String::from_utf8_lossy(bytes)));
        }
        self.put(&[text.as_bytes(), bytes, b"\n"])
    }
}

/// Writes to standard error, ignoring failures since there is nowhere to report them. On a
/// terminal, the text is escaped as [`Output`] does.
pub fn complain(text: &str) {
    let mut stderr = io::stderr();
    let text = if stderr.is_terminal() {
        for_terminal(text)
    } else {
        Cow::Borrowed(text)
    };
    let _nowhere_to_tell = stderr.write_all(text.as_bytes());
}

/// Encodes `value` as JSON.
pub fn as_json(value: &impl Serialize) -> Result<String, Failure> {
    json(value).map_err(|error| Failure::new(format!("Encoding error: {error}")))
}

/// Prints a note on standard error if that is a terminal. Use it after a success, when a person may
/// need to do more but a script would only log the same line on every run.
pub fn advise(note: &str) {
    if io::stderr().is_terminal() {
        complain(&format!("Note: {note}\n"));
    }
}

/// What the banner and error messages call the agent. Scripts match on Serf's wording, so it
/// changes only if all output goes to a terminal.
pub fn agent_title() -> &'static str {
    if io::stdout().is_terminal() && io::stderr().is_terminal() {
        "Thane agent"
    } else {
        "Serf agent"
    }
}
