//! The program's output.
//!
//! Standard output gets a command's data, and from the commands that Serf has also the reason of a failure.
//! [`complain`] writes to standard error.

mod failure;
mod table;

use std::borrow::Cow;
use std::io::{self, IsTerminal as _, Write as _};

use crate::format::{for_terminal, table};
use crate::terminal::{self, Colours, Style};

pub(crate) use failure::Failure;
use table::fitted;

/// Standard output. Text that members of the cluster chose (names, tags, payloads, log lines) is escaped on a
/// terminal, so that it cannot reprogram it. A pipe or a file gets it byte for byte.
#[derive(Debug)]
pub(crate) struct Output {
    stdout: io::Stdout,
    is_terminal: bool,
    colours: Colours,
    /// If set, the output goes here instead.
    captured: Option<Vec<u8>>,
}

impl Output {
    /// The standard output of this process.
    pub(crate) fn stdout() -> Self {
        let stdout = io::stdout();
        let is_terminal = stdout.is_terminal();
        Self { stdout, is_terminal, colours: Colours::of_stdout(), captured: None }
    }

    /// Returns what a command would print into a pipe.
    pub(crate) fn capture<R>(run: impl FnOnce(&mut Self) -> R) -> (R, Vec<u8>) {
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

    /// Whether nobody reads any more, as when `| head` has seen enough. A write would notice it, but the next one may be
    /// far away.
    #[cfg(unix)]
    pub(crate) fn is_closed(&self) -> bool {
        use rustix::event::{PollFd, PollFlags, Timespec, poll};
        let mut stdout = [PollFd::new(&self.stdout, PollFlags::empty())];
        poll(&mut stdout, Some(&Timespec { tv_sec: 0, tv_nsec: 0 })).is_ok()
            && stdout[0].revents().contains(PollFlags::ERR)
    }

    /// Whether nobody reads any more: here, only a write notices it.
    #[cfg(not(unix))]
    pub(crate) fn is_closed(&self) -> bool {
        false
    }

    /// Writes `text` and a newline, and flushes: who watches a command through a pipe sees it at once.
    ///
    /// # Errors
    ///
    /// Standard output is closed or full.
    pub(crate) fn line(&mut self, text: &str) -> io::Result<()> {
        let text = if self.is_terminal { for_terminal(text) } else { Cow::Borrowed(text) };
        self.write(text.as_bytes())
    }

    /// Writes `rows` in columns, whose text is that of Serf's tables. On a terminal they fit its width, for which the cells of the
    /// column `elastic` are broken, and cells have the colours of `style`; it is asked with a column and a cell.
    ///
    /// # Errors
    ///
    /// Standard output is closed or full.
    pub(crate) fn table<const COLUMNS: usize>(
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

    /// Writes lines, of which on a terminal the first part has a colour. `style` returns the colour and the number of
    /// bytes.
    ///
    /// # Errors
    /// If standard output is closed or full.
    pub(crate) fn styled_lines(
        &mut self,
        text: &str,
        style: impl Fn(&str) -> Option<(usize, Style)>,
    ) -> io::Result<()> {
        if self.colours == Colours::None {
            return self.line(text);
        }
        let styled = |line: &str| {
            let line = for_terminal(line);
            match style(&line) {
                Some((bytes, style)) => {
                    format!("{}{}", self.colours.paint(style, &line[..bytes]), &line[bytes..])
                }
                None => line.into_owned(),
            }
        };
        let lines: Vec<String> = text.split('\n').map(styled).collect();
        self.write(lines.join("\n").as_bytes())
    }

    fn write(&mut self, text: &[u8]) -> io::Result<()> {
        self.put(&[text, b"\n"])
    }

    /// Writes exactly these bytes; a terminal gets them as text.
    ///
    /// # Errors
    ///
    /// Standard output is closed or full.
    pub(crate) fn bytes(&mut self, bytes: &[u8]) -> io::Result<()> {
        if self.is_terminal {
            self.put(&[for_terminal(&String::from_utf8_lossy(bytes)).as_bytes()])
        } else {
            self.put(&[bytes])
        }
    }

    /// Writes `text` and then `bytes`, which need be no text, as [`Output::line`] does.
    ///
    /// # Errors
    ///
    /// Standard output is closed or full.
    pub(crate) fn line_with_bytes(&mut self, text: &str, bytes: &[u8]) -> io::Result<()> {
        if self.is_terminal {
            return self.line(&format!("{text}{}", String::from_utf8_lossy(bytes)));
        }
        self.put(&[text.as_bytes(), bytes, b"\n"])
    }
}

/// Writes to standard error; there is nowhere to report that it is closed. On a terminal it is shown as [`Output`] shows things.
pub(crate) fn complain(text: &str) {
    let mut stderr = io::stderr();
    let text = if stderr.is_terminal() { for_terminal(text) } else { Cow::Borrowed(text) };
    let _nowhere_to_tell = stderr.write_all(text.as_bytes());
}
