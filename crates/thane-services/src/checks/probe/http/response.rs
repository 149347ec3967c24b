//! A lenient reader for HTTP/1 responses.
//!
//! Health endpoints are often shell scripts that print their response with `echo`. General-purpose
//! parsers reject their mistakes to prevent response smuggling, which cannot affect a check: it
//! never reuses a connection or forwards a response.

use std::io;

use http::{Method, StatusCode};
use percent_encoding::{CONTROLS, percent_encode};
use tokio::io::{AsyncBufRead, AsyncBufReadExt as _, AsyncReadExt as _};

use crate::checks::output::OUTPUT_BYTES_MAX;

/// Maximum number of bytes read from one response, which in practice limits its headers. Go has the
/// same limit.
const RESPONSE_BYTES_MAX: u64 = 10 << 20;
/// Maximum number of bytes kept of one line. The rest is discarded.
const LINE_BYTES_MAX: u64 = 64 << 10;
/// Maximum number of characters of a malformed status line that an error quotes.
const QUOTED_CHARS_MAX: usize = 80;

/// The parts of a response that a check uses.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Response {
    pub(super) status: u16,
    pub(super) reason: String,
    pub(super) location: Option<String>,
    /// The beginning of the body.
    pub(super) body: Vec<u8>,
}

impl Response {
    /// An empty `reason` is replaced by the standard one.
    pub(super) fn new(status: u16, reason: &str) -> Self {
        let standard = StatusCode::from_u16(status)
            .ok()
            .and_then(|status| status.canonical_reason());
        let reason = standard
            .filter(|_| reason.is_empty())
            .unwrap_or(reason)
            .to_owned();
        Self {
            status,
            reason,
            location: None,
            body: Vec::new(),
        }
    }

    /// Sets the location from the first header that has one. Servers send paths in any encoding, so
    /// bytes outside ASCII are escaped.
    pub(super) fn set_location(&mut self, value: &[u8]) {
        if !value.is_empty() {
            self.location
                .get_or_insert_with(|| percent_encode(value, CONTROLS).to_string());
        }
    }
}

/// How the end of a body is marked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Framing {
    Length(u64),
    Chunked,
    UntilClosed,
}

/// Stores the response in `received` as soon as its head is complete, so that the caller has it
/// even if the body fails or never ends.
pub(super) async fn read(
    reader: impl AsyncBufRead + Unpin,
    method: &Method,
    received: &mut Option<Response>,
) -> io::Result<()> {
    let mut reader = reader.take(RESPONSE_BYTES_MAX);
    let (response, framing) = loop {
        match read_head(&mut reader).await {
            // Informational responses precede the real one.
            Ok((
                Response {
                    status: 100 | 102..=199,
                    ..
                },
                _,
            )) => {}
            Ok(head) => break head,
            Err(_) if reader.limit() == 0 => {
                return Err(io::Error::other(format!(
                    "response headers exceed {RESPONSE_BYTES_MAX} bytes"
                )));
            }
            Err(error) => return Err(error),
        }
    };
    let Response { status, body, .. } = received.insert(response);
    match framing {
        _ if method == Method::HEAD || matches!(status, 101 | 204 | 304) => Ok(()),
        Framing::Length(length) => read_body(&mut reader, length, body).await,
        Framing::UntilClosed => read_body(&mut reader, u64::MAX, body).await,
        Framing::Chunked => read_chunks(&mut reader, body).await,
    }
}

async fn read_head(reader: &mut (impl AsyncBufRead + Unpin)) -> io::Result<(Response, Framing)> {
    let line = read_line(reader).await?;
    let line = String::from_utf8_lossy(&line);
    let mut response = parse_status_line(&line).ok_or_else(|| {
        let quoted: String = line.chars().take(QUOTED_CHARS_MAX).collect();
        io::Error::other(format!("malformed HTTP response {quoted:?}"))
    })?;
    let mut framing = Framing::UntilClosed;
    loop {
        let line = read_line(reader).await?;
        if line.is_empty() {
            return Ok((response, framing));
        }
        let Some(colon) = line.iter().position(|byte| *byte == b':') else {
            continue;
        };
        let name = line[..colon].trim_ascii_end();
        let value = line[colon + 1..].trim_ascii();
        match &name.to_ascii_lowercase()[..] {
            b"location" => response.set_location(value),
            b"transfer-encoding" if value.eq_ignore_ascii_case(b"chunked") => {
                framing = Framing::Chunked;
            }
            b"content-length" if framing != Framing::Chunked => {
                framing = String::from_utf8_lossy(value)
                    .parse()
                    .map_or(framing, Framing::Length);
            }
            _ => {}
        }
    }
}

fn parse_status_line(line: &str) -> Option<Response> {
    let (_version, rest) = line.strip_prefix("HTTP/")?.split_once(' ')?;
    let rest = rest.trim();
    let (status, reason) = rest.split_once(' ').unwrap_or((rest, ""));
    Some(Response::new(
        status.parse::<StatusCode>().ok()?.as_u16(),
        reason,
    ))
}

/// Reads a line that ends in LF or CRLF, and returns it without that ending.
async fn read_line(reader: &mut (impl AsyncBufRead + Unpin)) -> io::Result<Vec<u8>> {
    let mut line = Vec::new();
    while !line.ends_with(b"\n") {
        line.truncate(LINE_BYTES_MAX as usize);
        if reader
            .take(LINE_BYTES_MAX)
            .read_until(b'\n', &mut line)
            .await?
            == 0
        {
            return Err(io::Error::other(if line.is_empty() {
                "EOF"
            } else {
                "unexpected EOF"
            }));
        }
    }
    line.pop();
    line.pop_if(|byte| *byte == b'\r');
    line.truncate(LINE_BYTES_MAX as usize);
    Ok(line)
}

/// Appends up to `length` bytes, subject to the output's size limit.
async fn read_body(
    reader: &mut (impl AsyncBufRead + Unpin),
    length: u64,
    body: &mut Vec<u8>,
) -> io::Result<()> {
    let mut wanted = reader.take(length.min((OUTPUT_BYTES_MAX - body.len()) as u64));
    while wanted.read_buf(body).await? > 0 {}
    Ok(())
}

async fn read_chunks(
    reader: &mut (impl AsyncBufRead + Unpin),
    body: &mut Vec<u8>,
) -> io::Result<()> {
    while body.len() < OUTPUT_BYTES_MAX {
        let line = read_line(reader).await?;
        let line = String::from_utf8_lossy(&line);
        match line.split(';').next().unwrap_or_default().trim() {
            // The line break after the previous chunk.
            "" => {}
            size => match u64::from_str_radix(size, 16) {
                Ok(0) | Err(_) => break,
                Ok(size) => read_body(reader, size, body).await?,
            },
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Returns the response as one line, or the error.
    fn parse(bytes: &[u8]) -> String {
        let mut received = None;
        let runtime = tokio::runtime::Builder::new_current_thread()
            .build()
            .unwrap();
        let result = runtime.block_on(read(bytes, &Method::GET, &mut received));
        match received {
            Some(Response {
                status,
                reason,
                body,
                ..
            }) => {
                assert!(body.len() <= OUTPUT_BYTES_MAX);
                format!("{status} {reason}: {}", String::from_utf8_lossy(&body))
            }
            None => result.unwrap_err().to_string(),
        }
    }

    #[test]
    fn sloppy_responses_are_read() {
        for response in [
            "HTTP/1.0 200 OK\n\nfine",
            "HTTP/1.1 200\r\n\r\nfine",
            "HTTP/1.1  200 OK\r\n\r\nfine",
            "HTTP/1.1 200 OK\r\nContent-Length : 4\r\n\r\nfine and more",
            "HTTP/1.1 200 OK\r\nContent-Length: 40\r\n\r\nfine",
            "HTTP/1.1 200 OK\r\nContent-Length: four\r\n\r\nfine",
            "HTTP/1.1 200 OK\r\nX-Folded: a\r\n b\r\nContent Type: ä\r\nno colon\r\n\r\nfine",
            "HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 103 Early Hints\r\nLink: x\r\n\r\nHTTP/1.1 200 \
             OK\r\n\r\nfine",
            "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\nContent-Length: 1\r\n\r\n1;x\r\nf\r\n\
             3\r\nine\r\n0\r\n\r\n",
            &format!(
                "HTTP/1.1 200 OK\r\n{}\r\nfine",
                "X-Many: 1\r\n".repeat(1000)
            ),
            &format!(
                "HTTP/1.1 200 OK\r\nX-Long: {}\r\n\r\nfine",
                "x".repeat(200_000)
            ),
        ] {
            assert_eq!(parse(response.as_bytes()), "200 OK: fine", "{response:?}");
        }
    }

    #[test]
    fn an_incomplete_head_is_an_error() {
        for (response, error) in [
            ("", "EOF"),
            ("HTTP/1.1 200 OK\r\nContent-", "unexpected EOF"),
            (
                "HTTP/1.1 2000 OK\r\n\r\n",
                "malformed HTTP response \"HTTP/1.1 2000 OK\"",
            ),
            (
                "SSH-2.0 200 OK\r\n\r\n",
                "malformed HTTP response \"SSH-2.0 200 OK\"",
            ),
            (
                &format!("HTTP/1.1 200 OK\r\nX: {}", "x".repeat(10 << 20)),
                "response headers exceed 10485760 bytes",
            ),
        ] {
            assert_eq!(parse(response.as_bytes()), error);
        }
    }

    proptest! {
        #[test]
        fn the_body_never_changes_the_status(body in "([0-9a-f]{0,17}(;|\r\n|\n|ä)){0,20}") {
            let response = format!("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n{body}");
            prop_assert!(parse(response.as_bytes()).starts_with("200 OK: "));
        }
    }
}
