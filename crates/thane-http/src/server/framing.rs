//! Percent-encodes the characters that Go's server accepts in a request target and hyper rejects.
//!
//! `curl 'localhost:8500/v1/agent/services?filter=Service=="web"'` sends its quotes unescaped.
//! hyper has no option to accept them, so we encode them before hyper reads them. To find each
//! target on a persistent connection without altering any body, we track the framing of the
//! requests. hyper still decides what is valid: after any unexpected input, bytes pass through
//! unchanged.

/// Maximum number of bytes to keep from a header line or a chunk size line.
const LINE_BYTES_MAX: usize = 64;
const CRLF_BYTES: u64 = 2;

/// The position in the stream of requests on one connection.
#[derive(Debug, Default)]
pub(super) struct Framing {
    state: State,
    line: Line,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum State {
    #[default]
    BetweenRequests,
    Method,
    Target,
    Version,
    /// Reading headers. Holds the body framing that the headers have declared so far.
    Headers(BodyLength),
    Body {
        left: u64,
    },
    ChunkSize,
    Chunk {
        left: u64,
    },
    Trailers,
    /// The framing could not be parsed, so all further input passes through unchanged.
    Lost,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum BodyLength {
    Known(u64),
    Chunked,
}

/// The start of the current line, which may arrive in several reads.
#[derive(Debug)]
struct Line {
    bytes: [u8; LINE_BYTES_MAX],
    length: usize,
}

impl Default for Line {
    fn default() -> Self {
        Self {
            bytes: [0; LINE_BYTES_MAX],
            length: 0,
        }
    }
}

impl Line {
    fn extend(&mut self, part: &[u8]) {
        let copied = part.len().min(LINE_BYTES_MAX - self.length);
        self.bytes[self.length..][..copied].copy_from_slice(&part[..copied]);
        self.length += copied;
    }

    fn take(&mut self) -> &[u8] {
        &self.bytes[..std::mem::take(&mut self.length)]
    }
}

impl Framing {
    /// Returns whether every request so far has arrived completely.
    pub(super) fn is_between_requests(&self) -> bool {
        self.state == State::BetweenRequests
    }

    /// Consumes the next bytes from the client. Returns their replacement, or `None` if they need
    /// no change.
    pub(super) fn escape(&mut self, input: &[u8]) -> Option<Vec<u8>> {
        let mut escaped = Vec::new();
        let mut copied = 0;
        let mut at = 0;
        while let Some(&byte) = input.get(at) {
            if self.state == State::Target && needs_escape(byte) {
                escaped.extend_from_slice(&input[copied..at]);
                escaped.extend_from_slice(format!("%{byte:02X}").as_bytes());
                at += 1;
                copied = at;
            } else {
                at += self.advance(&input[at..]);
            }
        }
        (copied > 0).then(|| [&escaped, &input[copied..]].concat())
    }

    /// Consumes input up to the next change of state or the next byte to escape, and returns its
    /// length.
    fn advance(&mut self, input: &[u8]) -> usize {
        let find = |wanted: u8| memchr::memchr(wanted, input);
        let unfinished = (input.len(), self.state);
        let (consumed, next) = match self.state {
            State::BetweenRequests if matches!(input[0], b'\r' | b'\n') => (1, self.state),
            State::BetweenRequests => (1, State::Method),
            State::Method => find(b' ').map_or(unfinished, |end| (end + 1, State::Target)),
            State::Target => match input
                .iter()
                .position(|byte| *byte == b' ' || needs_escape(*byte))
            {
                Some(end) if input[end] == b' ' => (end + 1, State::Version),
                Some(end) => (end, State::Target),
                None => unfinished,
            },
            State::Version => find(b'\n').map_or(unfinished, |end| {
                (end + 1, State::Headers(BodyLength::Known(0)))
            }),
            State::Headers(_) | State::ChunkSize | State::Trailers => {
                let end = find(b'\n');
                self.line.extend(&input[..end.unwrap_or(input.len())]);
                end.map_or(unfinished, |end| {
                    (end + 1, self.state.after_line(self.line.take()))
                })
            }
            State::Body { left } => match left.checked_sub(input.len() as u64) {
                Some(left @ 1..) => (input.len(), State::Body { left }),
                _ => (left as usize, State::BetweenRequests),
            },
            State::Chunk { left } => match left.checked_sub(input.len() as u64) {
                Some(left @ 1..) => (input.len(), State::Chunk { left }),
                _ => (left as usize, State::ChunkSize),
            },
            State::Lost => unfinished,
        };
        self.state = next;
        consumed
    }
}

impl State {
    fn after_line(self, line: &[u8]) -> Self {
        let is_empty = matches!(line, b"" | b"\r");
        match self {
            Self::Headers(BodyLength::Known(0)) | Self::Trailers if is_empty => {
                Self::BetweenRequests
            }
            Self::Headers(BodyLength::Known(left)) if is_empty => Self::Body { left },
            Self::Headers(BodyLength::Chunked) if is_empty => Self::ChunkSize,
            // hyper closes the connection unless the last transfer encoding is `chunked`. If it is
            // `chunked`, hyper ignores any `Content-Length`.
            Self::Headers(_) if value_of(line, b"transfer-encoding:").is_some() => {
                Self::Headers(BodyLength::Chunked)
            }
            Self::Headers(BodyLength::Known(_)) => match value_of(line, b"content-length:") {
                Some(value) => number(value, 10)
                    .filter(|_| line.len() < LINE_BYTES_MAX)
                    .map_or(Self::Lost, |length| {
                        Self::Headers(BodyLength::Known(length))
                    }),
                None => self,
            },
            Self::ChunkSize => {
                let size = line
                    .split(|byte| *byte == b';')
                    .next()
                    .filter(|size| size.len() < LINE_BYTES_MAX);
                match size.and_then(|size| number(size, 16)) {
                    Some(0) => Self::Trailers,
                    Some(size) => Self::Chunk {
                        left: size.saturating_add(CRLF_BYTES),
                    },
                    None => Self::Lost,
                }
            }
            _ => self,
        }
    }
}

/// Go does not treat `#` as the start of a fragment, and does not require UTF-8.
fn needs_escape(byte: u8) -> bool {
    matches!(byte, b'"' | b'#' | b'<' | b'>' | b'`' | 0x80..)
}

fn value_of<'a>(header: &'a [u8], name: &[u8]) -> Option<&'a [u8]> {
    let (start, value) = header.split_at_checked(name.len())?;
    start.eq_ignore_ascii_case(name).then_some(value)
}

fn number(digits: &[u8], radix: u32) -> Option<u64> {
    u64::from_str_radix(str::from_utf8(digits.trim_ascii()).ok()?, radix).ok()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// A body that looks like a request whose target needs escaping.
    const DECOY: &str = "\r\n\r\nGET /\"a\" HTTP/1.1\r\n\r\n";

    fn escape(framing: &mut Framing, input: &[u8], read_bytes: usize) -> Vec<u8> {
        input
            .chunks(read_bytes)
            .flat_map(|read| framing.escape(read).unwrap_or_else(|| read.to_vec()))
            .collect()
    }

    #[test]
    fn only_targets_change_however_the_bytes_are_split() {
        let length = DECOY.len();
        let padding = "x".repeat(2 * LINE_BYTES_MAX);
        let chunks = format!("{length:x};a={padding}\r\n{DECOY}\r\n{length:X}\r\n{DECOY}\r\n0\r\n");
        let after_target = [
            " HTTP/1.1\r\nIf-None-Match: \"<a>\"\r\n\r\n".to_owned(),
            format!(
                " HTTP/1.1\r\nX-Long: {padding}\r\ncontent-LENGTH:  {length} \r\n\r\n{DECOY}\r\n"
            ),
            format!(
                " HTTP/1.1\r\nTransfer-Encoding: chunked\r\nContent-Length: 1\r\n\r\n{chunks}\r\n"
            ),
            format!(
                " HTTP/1.1\r\nContent-Length: 1\r\nTransfer-Encoding: chunked\r\n\r\n{chunks}A: \
                 \"b\"\r\n\r\n"
            ),
            " HTTP/1.0\nX-Content-Length: 9\n\n".to_owned(),
        ];
        let requests = |target: &str| {
            after_target
                .each_ref()
                .map(|rest| format!("PUT {target}{rest}"))
                .concat()
        };
        let input = requests("/<ä>?a=\"b\"#`");
        let expected = requests("/%3C%C3%A4%3E?a=%22b%22%23%60");
        for read_bytes in 1..=input.len() {
            let mut framing = Framing::default();
            let output = escape(&mut framing, input.as_bytes(), read_bytes);
            assert_eq!(
                String::from_utf8_lossy(&output),
                expected,
                "{read_bytes} bytes per read"
            );
            assert!(framing.is_between_requests());
        }
    }

    #[test]
    fn nothing_changes_after_a_length_that_is_not_understood() {
        let zeros = "0".repeat(LINE_BYTES_MAX);
        for headers in [
            "Content-Length: 25, 25\r\n\r\n".to_owned(),
            format!("Content-Length: {zeros}25\r\n\r\n"),
            format!("Transfer-Encoding: chunked\r\n\r\n{zeros}19\r\n"),
        ] {
            let input = format!("PUT / HTTP/1.1\r\n{headers}{DECOY}");
            assert_eq!(
                Framing::default().escape(input.as_bytes()),
                None,
                "{headers}"
            );
        }
    }

    proptest! {
        #[test]
        fn any_input_gives_the_same_output_in_any_pieces(
            input in "(GET /| |\"|\r\n|\n|Content-Length:|Transfer-Encoding:|[0-9f]{1,17}|.){1,60}",
            read_bytes in 1..40_usize,
        ) {
            let whole = escape(&mut Framing::default(), input.as_bytes(), input.len());
            prop_assert_eq!(escape(&mut Framing::default(), input.as_bytes(), read_bytes), whole);
        }
    }
}
