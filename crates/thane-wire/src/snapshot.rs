//! The lines of a Serf snapshot file, and the state that replaying them produces.
//!
//! A snapshot is a text log. A node appends a line when a member joins or leaves and when a clock
//! advances. At the next start, it reads the file back to rejoin the members that it knew and to
//! ignore old events. This module handles only the format, not file I/O. (Serf: `snapshot.go`,
//! processLine and replay.)
//!
//! ```
//! use thane_wire::snapshot::{Line, replay};
//!
//! let mut file = Vec::new();
//! Line::Alive { name: "web-1", addr: "10.0.0.1:7946" }.encode(&mut file)?;
//! Line::EventClock(7).encode(&mut file)?;
//! assert_eq!(file, b"alive: web-1 10.0.0.1:7946\nevent-clock: 7\n");
//!
//! let state = replay(&file, false);
//! assert_eq!(state.alive["web-1"], "10.0.0.1:7946");
//! assert_eq!(state.event_clock, 7);
//! # Ok::<(), thane_wire::snapshot::LineError>(())
//! ```

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;

use thiserror::Error;

/// Maximum number of skipped lines that a replay reports in detail. The rest are only counted.
pub const SKIPPED_KEPT_MAX: usize = 16;

/// One line, without its newline.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Line<'a> {
    /// `alive: NAME ADDRESS`: a member joined.
    Alive {
        /// The member's name, which may contain spaces.
        name: &'a str,
        /// The member's address as a string; see [`address_text`]. Not validated when parsed.
        addr: &'a str,
    },
    /// `not-alive: NAME`: a member left or failed.
    NotAlive {
        /// Its name.
        name: &'a str,
    },
    /// `clock: N`: the newest time seen on the member clock.
    Clock(u64),
    /// `event-clock: N`: the newest time of a user event.
    EventClock(u64),
    /// `query-clock: N`: the newest time of a query.
    QueryClock(u64),
    /// `leave`: the node left the cluster gracefully.
    Leave,
    /// `coordinate: ...`, which Serf 0.7 and 0.8 wrote. All readers skip it.
    Coordinate(&'a str),
    /// `#...`. All readers skip it.
    Comment(&'a str),
}

/// Why a line could not be read or written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum LineError {
    /// The line is not of any known type.
    #[error("unrecognized snapshot line")]
    Unknown,
    /// An `alive` line without a space between name and address.
    #[error("the alive line has no address")]
    NoAddress,
    /// A clock that is not a 64-bit decimal number.
    #[error("the clock is not a number from 0 to 18446744073709551615")]
    Clock,
    /// The line is not valid UTF-8, which every name must be.
    #[error("the line is not UTF-8")]
    NotUtf8,
    /// A name, address or comment that contains a line break.
    #[error("a name with a line break cannot be stored in a snapshot; rename the member")]
    LineBreak,
    /// An address with a space, which would be read back as part of the name.
    #[error("an address with a space cannot be stored in a snapshot")]
    AddressSpace,
}

impl<'a> Line<'a> {
    /// Parses a line without its newline.
    ///
    /// # Errors
    /// If Serf would skip the line with a warning, or if it is not UTF-8.
    pub fn parse(line: &'a [u8]) -> Result<Self, LineError> {
        let line = std::str::from_utf8(line).map_err(|_not_utf8| LineError::NotUtf8)?;
        if let Some(rest) = line.strip_prefix("alive: ") {
            let (name, addr) = rest.rsplit_once(' ').ok_or(LineError::NoAddress)?;
            Ok(Self::Alive { name, addr })
        } else if let Some(name) = line.strip_prefix("not-alive: ") {
            Ok(Self::NotAlive { name })
        } else if let Some(rest) = line.strip_prefix("clock: ") {
            Ok(Self::Clock(parse_clock(rest)?))
        } else if let Some(rest) = line.strip_prefix("event-clock: ") {
            Ok(Self::EventClock(parse_clock(rest)?))
        } else if let Some(rest) = line.strip_prefix("query-clock: ") {
            Ok(Self::QueryClock(parse_clock(rest)?))
        } else if let Some(rest) = line.strip_prefix("coordinate: ") {
            Ok(Self::Coordinate(rest))
        } else if line == "leave" {
            Ok(Self::Leave)
        } else if let Some(rest) = line.strip_prefix('#') {
            Ok(Self::Comment(rest))
        } else {
            Err(LineError::Unknown)
        }
    }

    /// Appends the line and its newline.
    ///
    /// # Errors
    /// [`LineError::LineBreak`] or [`LineError::AddressSpace`] if the line would not parse back to
    /// the same value. `out` is then unchanged.
    pub fn encode(&self, out: &mut Vec<u8>) -> Result<(), LineError> {
        let (text, addr) = match *self {
            Self::Alive { name, addr } => (name, addr),
            Self::NotAlive { name } => (name, ""),
            Self::Coordinate(text) | Self::Comment(text) => (text, ""),
            Self::Clock(_) | Self::EventClock(_) | Self::QueryClock(_) | Self::Leave => ("", ""),
        };
        if text.contains('\n') || addr.contains('\n') {
            return Err(LineError::LineBreak);
        }
        if addr.contains(' ') {
            return Err(LineError::AddressSpace);
        }
        out.extend_from_slice(self.to_string().as_bytes());
        out.push(b'\n');
        Ok(())
    }
}

/// Formats the line without its newline and without validating names. To write a file, use
/// [`Line::encode`], which validates them.
impl fmt::Display for Line<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Alive { name, addr } => write!(f, "alive: {name} {addr}"),
            Self::NotAlive { name } => write!(f, "not-alive: {name}"),
            Self::Clock(time) => write!(f, "clock: {time}"),
            Self::EventClock(time) => write!(f, "event-clock: {time}"),
            Self::QueryClock(time) => write!(f, "query-clock: {time}"),
            Self::Leave => f.write_str("leave"),
            Self::Coordinate(rest) => write!(f, "coordinate: {rest}"),
            Self::Comment(rest) => write!(f, "#{rest}"),
        }
    }
}

/// Accepts only digits. Rust would accept a leading `+`, but Serf does not.
fn parse_clock(text: &str) -> Result<u64, LineError> {
    if text.starts_with('+') {
        return Err(LineError::Clock);
    }
    text.parse().map_err(|_not_a_number| LineError::Clock)
}

/// Formats an address for an `alive` line. An IPv4-mapped address is written as IPv4, and the scope
/// is omitted.
///
/// ```
/// use thane_wire::snapshot::address_text;
/// assert_eq!(address_text("[::ffff:10.1.2.3]:1".parse()?), "10.1.2.3:1");
/// assert_eq!(address_text("[2001:db8::1]:7946".parse()?), "[2001:db8::1]:7946");
/// # Ok::<(), std::net::AddrParseError>(())
/// ```
pub fn address_text(addr: SocketAddr) -> String {
    SocketAddr::new(addr.ip().to_canonical(), addr.port()).to_string()
}

/// The contents of a snapshot file.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Replay {
    /// The unvalidated address string of each member that was alive, by name.
    pub alive: BTreeMap<String, String>,
    /// The latest time on the member clock, from which the clock resumes. A damaged file can
    /// contain any 64-bit value, including the maximum, so validate it before incrementing.
    pub clock: u64,
    /// The latest time of a user event. Like `clock`, it must be validated before incrementing.
    pub event_clock: u64,
    /// The latest time of a query. Like `clock`, it must be validated before incrementing.
    pub query_clock: u64,
    /// The length of the file up to its last newline, in bytes. Anything after that is a truncated
    /// line. Remove it before appending, or it will corrupt the next line.
    pub whole_bytes: usize,
    /// The first [`SKIPPED_KEPT_MAX`] lines that could not be read.
    pub skipped: Vec<SkippedLine>,
    /// The number of unreadable lines.
    pub skipped_count: usize,
}

/// A line that a replay could not read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SkippedLine {
    /// The line number, starting at 1.
    pub number: usize,
    /// The error.
    pub error: LineError,
}

/// The length in bytes of a file up to its last newline.
fn whole_bytes(file: &[u8]) -> usize {
    file.iter()
        .rposition(|byte| *byte == b'\n')
        .map_or(0, |newline| newline + 1)
}

/// The complete lines of a file, without their line endings. Also strips what Windows editors add:
/// a byte-order mark, and a carriage return at the end of every line. If the first line has no
/// carriage return, any later ones are kept as part of their lines, as in Serf.
pub fn lines(file: &[u8]) -> impl Iterator<Item = &[u8]> {
    let whole = &file[..whole_bytes(file)];
    let whole = whole.strip_prefix(b"\xef\xbb\xbf").unwrap_or(whole);
    let first = whole
        .split(|byte| *byte == b'\n')
        .next()
        .unwrap_or_default();
    let end: &[u8] = if first.ends_with(b"\r") {
        b"\r\n"
    } else {
        b"\n"
    };
    whole
        .split_inclusive(|byte| *byte == b'\n')
        .map(move |line| {
            line.strip_suffix(end)
                .or_else(|| line.strip_suffix(b"\n"))
                .unwrap_or(line)
        })
}

/// Replays a file from the start. Skips unreadable lines, and a last line without a newline.
///
/// A `leave` line discards everything before it, unless `rejoin_after_leave` is set. (Serf:
/// snapshot.go, replay.)
pub fn replay(file: &[u8], rejoin_after_leave: bool) -> Replay {
    let mut state = Replay {
        whole_bytes: whole_bytes(file),
        ..Replay::default()
    };
    for (index, line) in lines(file).enumerate() {
        match Line::parse(line) {
            Ok(line) => state.apply(line, rejoin_after_leave),
            Err(error) => state.skip(SkippedLine {
                number: index + 1,
                error,
            }),
        }
    }
    state
}

impl Replay {
    fn apply(&mut self, line: Line<'_>, rejoin_after_leave: bool) {
        match line {
            Line::Alive { name, addr } => {
                self.alive.insert(name.to_owned(), addr.to_owned());
            }
            Line::NotAlive { name } => {
                self.alive.remove(name);
            }
            // As in Serf, the last line wins even if an earlier value was higher.
            Line::Clock(time) => self.clock = time,
            Line::EventClock(time) => self.event_clock = time,
            Line::QueryClock(time) => self.query_clock = time,
            Line::Leave if rejoin_after_leave => {}
            Line::Leave => {
                self.alive.clear();
                self.clock = 0;
                self.event_clock = 0;
                self.query_clock = 0;
            }
            Line::Coordinate(_) | Line::Comment(_) => {}
        }
    }

    fn skip(&mut self, line: SkippedLine) {
        self.skipped_count += 1;
        if self.skipped.len() < SKIPPED_KEPT_MAX {
            self.skipped.push(line);
        }
    }

    /// Appends the lines of a compacted file: the live members, and then all three clocks, even if
    /// they are 0. Returns the number of members that were omitted because their name or address
    /// cannot be written.
    pub fn encode_compacted(&self, out: &mut Vec<u8>) -> usize {
        let mut left_out = 0;
        for (name, addr) in &self.alive {
            if (Line::Alive { name, addr }).encode(out).is_err() {
                left_out += 1;
            }
        }
        for line in [
            Line::Clock(self.clock),
            Line::EventClock(self.event_clock),
            Line::QueryClock(self.query_clock),
        ] {
            // Clock lines contain no strings, so they need no validation.
            out.extend_from_slice(line.to_string().as_bytes());
            out.push(b'\n');
        }
        left_out
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_that_would_not_be_read_back_are_refused() {
        let mut out = Vec::new();
        let refused = |line: Line<'_>, out: &mut Vec<u8>| line.encode(out).unwrap_err();
        assert_eq!(
            refused(
                Line::Alive {
                    name: "a\nleave",
                    addr: "1.2.3.4:5"
                },
                &mut out
            ),
            LineError::LineBreak
        );
        assert_eq!(
            refused(Line::NotAlive { name: "\n" }, &mut out),
            LineError::LineBreak
        );
        assert_eq!(
            refused(Line::Comment("a\nleave"), &mut out),
            LineError::LineBreak
        );
        assert_eq!(
            refused(
                Line::Alive {
                    name: "a",
                    addr: "1.2.3.4:5\n"
                },
                &mut out
            ),
            LineError::LineBreak
        );
        assert_eq!(
            refused(
                Line::Alive {
                    name: "a",
                    addr: "1.2.3.4:5 "
                },
                &mut out
            ),
            LineError::AddressSpace
        );
        assert!(out.is_empty());
    }

    #[test]
    fn every_line_is_read_back() {
        for line in [
            Line::Alive {
                name: "with two spaces",
                addr: "[2001:db8::1]:7946",
            },
            Line::Alive { name: "", addr: "" },
            Line::NotAlive { name: "x y" },
            Line::Clock(0),
            Line::EventClock(u64::MAX),
            Line::QueryClock(1),
            Line::Leave,
            Line::Coordinate("{}"),
            Line::Comment(" remark"),
        ] {
            let mut out = Vec::new();
            line.encode(&mut out).unwrap();
            assert_eq!(out.pop(), Some(b'\n'));
            assert_eq!(Line::parse(&out), Ok(line));
        }
    }

    #[test]
    fn clocks_are_plain_digits() {
        for text in [
            "clock: +1",
            "clock: -1",
            "clock: ",
            "clock:  1",
            "clock: 1 ",
            "clock: 0x1",
            "clock: 18446744073709551616",
        ] {
            assert_eq!(
                Line::parse(text.as_bytes()),
                Err(LineError::Clock),
                "{text}"
            );
        }
    }

    #[test]
    fn a_byte_order_mark_and_carriage_returns_are_ignored() {
        let text = "alive: a 1.2.3.4:5\nalive: b 1.2.3.4:6\nclock: 7\nnot-alive: b\n";
        let plain = replay(text.as_bytes(), false);
        assert_eq!(
            (plain.alive.len(), plain.clock, plain.whole_bytes),
            (1, 7, text.len())
        );
        let edited = format!("\u{feff}{}", text.replace('\n', "\r\n"));
        let found = replay(edited.as_bytes(), false);
        assert_eq!(
            found,
            Replay {
                whole_bytes: edited.len(),
                ..plain
            }
        );
    }

    #[test]
    fn skipped_lines_are_counted_but_not_hoarded() {
        let state = replay("what is this\n".repeat(1000).as_bytes(), false);
        assert_eq!(state.skipped_count, 1000);
        assert_eq!(state.skipped.len(), SKIPPED_KEPT_MAX);
        assert_eq!(
            state.skipped[15],
            SkippedLine {
                number: 16,
                error: LineError::Unknown
            }
        );
    }
}
