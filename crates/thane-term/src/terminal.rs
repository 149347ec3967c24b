//! Terminal capabilities: size and color.

use std::io::{self, IsTerminal as _};

/// Whether output is colored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Colours {
    /// No color.
    None,
    /// ANSI escape sequences.
    Ansi,
}

/// A semantic style, so that the same state has the same color everywhere.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Style {
    /// Alive, or healthy.
    Good,
    /// Suspect, or a warning.
    Doubtful,
    /// Failed, or an error.
    Bad,
    /// Leaving, or left gracefully.
    Gone,
    /// The current action.
    Mark,
    /// A heading.
    Bold,
    /// Secondary information.
    Dim,
}

impl Colours {
    /// Enables color if standard output is a terminal that supports it, and `NO_COLOR` is unset or
    /// empty.
    pub fn of_stdout() -> Self {
        let wants_none = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
        if wants_none || is_dumb() || !io::stdout().is_terminal() {
            Self::None
        } else {
            Self::Ansi
        }
    }

    /// Applies a style to `text`.
    pub fn paint(self, style: Style, text: &str) -> String {
        let code = match style {
            Style::Good => "32",
            Style::Doubtful => "1;33",
            Style::Bad => "1;31",
            Style::Gone => "36",
            Style::Mark => "1;34",
            Style::Bold => "1",
            Style::Dim => "2",
        };
        match self {
            Self::None => text.to_owned(),
            Self::Ansi => format!("\x1b[{code}m{text}\x1b[0m"),
        }
    }
}

impl Style {
    /// Returns the style for the name of a member's status or state, if it has one.
    pub fn of_status(status: &str) -> Option<Self> {
        match status {
            "alive" => Some(Self::Good),
            "suspect" => Some(Self::Doubtful),
            "failed" | "dead" => Some(Self::Bad),
            "leaving" | "left" => Some(Self::Gone),
            _ => None,
        }
    }

    /// Returns the style for the name of a service's or check's health.
    pub fn of_health(health: &str) -> Option<Self> {
        match health {
            "passing" => Some(Self::Good),
            "warning" => Some(Self::Doubtful),
            "critical" => Some(Self::Bad),
            _ => None,
        }
    }
}

/// Whether the terminal, if any, does not support escape sequences.
pub fn is_dumb() -> bool {
    std::env::var_os("TERM").is_none_or(|term| term == "dumb")
}

/// Returns the number of columns, if standard output is a terminal of known width.
pub fn stdout_columns() -> Option<usize> {
    let stdout = io::stdout();
    if !stdout.is_terminal() {
        return None;
    }
    columns_of(&stdout).or_else(columns_variable)
}

/// Returns the number of columns, if standard error is a terminal of known width.
pub fn stderr_columns() -> Option<usize> {
    let stderr = io::stderr();
    if !stderr.is_terminal() {
        return None;
    }
    columns_of(&stderr).or_else(columns_variable)
}

/// Returns the number of rows, if standard output is a terminal of known height.
pub fn stdout_rows() -> Option<usize> {
    rows_of(&io::stdout())
}

/// Returns the width from the `COLUMNS` variable.
pub fn columns_variable() -> Option<usize> {
    std::env::var("COLUMNS")
        .ok()?
        .parse()
        .ok()
        .filter(|columns| *columns > 0)
}

#[cfg(unix)]
fn columns_of(stream: &impl std::os::fd::AsFd) -> Option<usize> {
    // A terminal of unknown size reports 0.
    let size = rustix::termios::tcgetwinsize(stream).ok()?;
    Some(usize::from(size.ws_col)).filter(|columns| *columns > 0)
}

#[cfg(unix)]
fn rows_of(stdout: &io::Stdout) -> Option<usize> {
    let size = rustix::termios::tcgetwinsize(stdout).ok()?;
    Some(usize::from(size.ws_row)).filter(|rows| *rows > 0)
}

#[cfg(not(unix))]
fn columns_of(_stream: &impl io::IsTerminal) -> Option<usize> {
    None
}

#[cfg(not(unix))]
fn rows_of(_stdout: &io::Stdout) -> Option<usize> {
    None
}
