//! Publishes the lines of standard input. A feed may run for months, so it survives restarts of the
//! agent.

use std::io::{self, BufRead as _, BufReader};
use std::thread::sleep;
use std::time::{Duration, Instant};

use thane::topics::limits::{BATCH_MESSAGES_MAX, MESSAGE_BYTES_MAX};
use thane::{ErrorCode, ErrorKind};
use thane_api::client::{Client, RpcError};
use thane_term::goflags::Parsed;
use thane_term::output::{CommandResult, Failure, complain};
use thane_wire::rpc::{Publish, Published};

use super::{Doubt, KEY};
use crate::connection::{connect, failed};

/// Maximum number of bytes per read. The lines from one read are published together.
const READ_BYTES: usize = 256 << 10;

/// How long to retry while the agent is down or is rejecting messages. This is long enough for a
/// restart.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);

/// The delay between attempts.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// Feeds standard input into a topic.
pub(super) struct Feed<'a> {
    parsed: &'a Parsed,
    topic: &'a str,
    /// `None` after the connection has failed.
    client: Option<Client>,
    /// The number of lines that the agent has confirmed.
    confirmed: usize,
    first: Option<Published>,
    /// The members that were last reported as dropping the lines.
    doubt: Doubt,
}

/// A failed attempt.
struct PublishFailure {
    failure: Failure,
    /// Whether the lines may have been published.
    is_in_doubt: bool,
    /// Whether it is worth trying again.
    may_pass: bool,
}

impl PublishFailure {
    /// Classifies a failed request. `has_reconnected` means that the agent may have restarted since
    /// the last success.
    fn of(error: &RpcError, has_reconnected: bool) -> Self {
        let is_stopping = error.code() == Some(ErrorCode::Stopped);
        let may_pass = match error {
            // A newly started agent learns its topics only after it has joined.
            _ if error.code() == Some(ErrorCode::UnknownTopic) => has_reconnected,
            RpcError::Agent(error) => is_stopping || error.kind() == ErrorKind::Overloaded,
            _ => true,
        };
        // A stopping agent may have published the lines.
        Self {
            failure: failed("publishing", error),
            is_in_doubt: error.is_in_doubt() || is_stopping,
            may_pass,
        }
    }
}

impl<'a> Feed<'a> {
    pub(super) fn new(parsed: &'a Parsed, topic: &'a str, client: Client) -> Self {
        Self {
            parsed,
            topic,
            client: Some(client),
            confirmed: 0,
            first: None,
            doubt: Doubt::default(),
        }
    }

    /// Publishes each line until the input ends. Lines that are already available are batched, but
    /// no line waits for more input. Returns the result of publishing the first line, the number of
    /// lines, and the members that drop them.
    pub(super) fn run(mut self) -> Result<(Option<Published>, usize, Doubt), Failure> {
        let mut input = BufReader::with_capacity(READ_BYTES, io::stdin().lock());
        let mut line = Vec::new();
        loop {
            let there = match input.fill_buf() {
                Ok(there) => there,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => {
                    return Err(self.broken_off(&format!("Error reading standard input: {error}")));
                }
            };
            let read = there.len();
            let is_over = there.is_empty();
            let mut messages = Vec::new();
            for piece in there.split_inclusive(|byte| *byte == b'\n') {
                line.extend_from_slice(piece);
                if line.ends_with(b"\n") {
                    messages.push(message(
                        std::mem::take(&mut line),
                        self.confirmed + messages.len() == 0,
                    ));
                }
            }
            if is_over && !line.is_empty() {
                messages.push(message(
                    std::mem::take(&mut line),
                    self.confirmed + messages.len() == 0,
                ));
            }
            input.consume(read);
            // The first line may span many reads. If so, send it alone, since a batch could exceed
            // the agent's size limit.
            let long = messages
                .first()
                .is_some_and(|first| first.len() > READ_BYTES);
            let (first, others) = messages.split_at(usize::from(long));
            for together in first.chunks(1).chain(others.chunks(BATCH_MESSAGES_MAX)) {
                if together[0].len() > MESSAGE_BYTES_MAX {
                    return Err(self.too_long());
                }
                self.publish(together)?;
            }
            if line.len() > MESSAGE_BYTES_MAX + 2 {
                return Err(self.too_long());
            }
            if is_over {
                return Ok((self.first, self.confirmed, self.doubt));
            }
        }
    }

    /// Publishes a batch of lines, retrying while the agent is down. The lines may be published
    /// twice if the agent stopped before it responded.
    fn publish(&mut self, messages: &[Vec<u8>]) -> CommandResult {
        let mut trouble_since = None;
        let mut is_in_doubt = false;
        loop {
            let failed = match self.attempt(messages, trouble_since.is_some()) {
                Ok(published) => {
                    if trouble_since.is_some() {
                        let lines = lines(self.confirmed + 1, messages.len());
                        let twice = if is_in_doubt { ", possibly twice" } else { "" };
                        complain(&format!("Resumed. Published: {lines}{twice}.\n"));
                    }
                    self.confirmed += messages.len();
                    let doubt = Doubt::of(&published);
                    if doubt.by != self.doubt.by {
                        doubt.complain();
                    }
                    self.doubt = doubt;
                    self.first.get_or_insert(published);
                    return Ok(());
                }
                Err(failed) => failed,
            };
            is_in_doubt |= failed.is_in_doubt;
            let is_new = trouble_since.is_none();
            let since = *trouble_since.get_or_insert_with(Instant::now);
            if !failed.may_pass || since.elapsed() >= RETRY_TIMEOUT {
                let account = account(self.confirmed, if is_in_doubt { messages.len() } else { 0 });
                return Err(failed
                    .failure
                    .map_message(|message| format!("{account} {message}")));
            }
            if is_new {
                let reason = match &failed.failure {
                    Failure::Message { message, .. } => message.as_str(),
                    _ => "The agent is unavailable",
                };
                complain(&format!(
                    "{reason}. Holding line {} and later lines for up to {} seconds, until the \
                     agent accepts them.\n",
                    self.confirmed + 1,
                    RETRY_TIMEOUT.as_secs()
                ));
            }
            sleep(RETRY_INTERVAL);
        }
    }

    /// Makes one attempt to publish. `is_again` means that the previous attempt failed.
    fn attempt(
        &mut self,
        messages: &[Vec<u8>],
        is_again: bool,
    ) -> Result<Published, PublishFailure> {
        // Reconnect first if necessary, since a request on a closed connection would leave the
        // outcome in doubt.
        let open = self.client.take().filter(Client::is_open);
        let is_new = open.is_none();
        let away = |failure| PublishFailure {
            failure,
            is_in_doubt: false,
            may_pass: true,
        };
        let client = open.map_or_else(|| connect(self.parsed).map_err(away), Ok)?;
        let client = self.client.insert(client);
        let key = self.parsed[KEY].into();
        let publish = Publish {
            topic: self.topic.to_owned(),
            messages: messages.to_vec(),
            key,
        };
        let error = match client.call(&publish) {
            Ok(published) => return Ok(published),
            Err(error) => error,
        };
        if !matches!(error, RpcError::Agent(_)) {
            self.client = None;
        }
        Err(PublishFailure::of(&error, is_again || is_new))
    }

    /// Builds the failure for a line that is too long for a message.
    fn too_long(&self) -> Failure {
        let line = self.confirmed + 1;
        self.broken_off(&format!(
            "Line {line} exceeds the maximum message size of {MESSAGE_BYTES_MAX} bytes"
        ))
    }

    /// Builds the failure for a problem with the input.
    fn broken_off(&self, reason: &str) -> Failure {
        Failure::new(format!("{} {reason}", account(self.confirmed, 0)))
    }
}

/// Summarizes how many lines were confirmed, and which of the following lines are in doubt or
/// unsent.
fn account(confirmed: usize, in_doubt: usize) -> String {
    let unsent = match in_doubt {
        0 => format!("Not sent: line {} and later lines.", confirmed + 1),
        _ => format!(
            "Possibly published: {}. Not sent: later lines.",
            lines(confirmed + 1, in_doubt)
        ),
    };
    format!("Published: {confirmed} lines. {unsent}")
}

/// Formats a range as `line 3` or `lines 3 to 5`.
fn lines(first: usize, count: usize) -> String {
    match count {
        1 => format!("line {first}"),
        _ => format!("lines {first} to {}", first + count - 1),
    }
}

/// Strips a Unix or Windows line ending, and a byte order mark on the first line.
fn message(mut line: Vec<u8>, is_first: bool) -> Vec<u8> {
    if line.ends_with(b"\n") {
        line.pop();
        if line.ends_with(b"\r") {
            line.pop();
        }
    }
    match line.strip_prefix(b"\xef\xbb\xbf") {
        Some(rest) if is_first => rest.to_vec(),
        _ => line,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_lose_their_ends_and_nothing_else() {
        for (line, is_first, expected) in [
            (&b"v1\n"[..], true, &b"v1"[..]),
            (b"v1\r\n", false, b"v1"),
            (b"v1\r", false, b"v1\r"),
            (b" v1 \n", false, b" v1 "),
            (b"\n", false, b""),
            (b"\xef\xbb\xbfv1\n", true, b"v1"),
            (b"\xef\xbb\xbfv1\n", false, b"\xef\xbb\xbfv1"),
        ] {
            assert_eq!(message(line.to_vec(), is_first), expected);
        }
    }

    #[test]
    fn the_kind_decides_whether_lines_are_retried_and_whether_they_are_in_doubt() {
        use thane::Error;

        let agent = RpcError::Agent;
        let no_topic = || agent(Error::coded(ErrorCode::UnknownTopic, "x"));
        for (error, has_reconnected, expected) in [
            (RpcError::Closed, false, (true, true)),
            (
                agent(Error::coded(ErrorCode::Stopped, "x")),
                false,
                (true, true),
            ),
            (agent(Error::overloaded("x")), false, (true, false)),
            (agent(Error::in_doubt("x")), false, (false, true)),
            (agent(Error::unavailable("x")), false, (false, false)),
            (
                agent(Error::invalid("the node has shut down")),
                true,
                (false, false),
            ),
            (no_topic(), false, (false, false)),
            (no_topic(), true, (true, false)),
        ] {
            let failed = PublishFailure::of(&error, has_reconnected);
            assert_eq!((failed.may_pass, failed.is_in_doubt), expected, "{error:?}");
        }
    }

    #[test]
    fn each_line_is_accounted_for() {
        for (confirmed, in_doubt, expected) in [
            (
                0,
                0,
                "Published: 0 lines. Not sent: line 1 and later lines.",
            ),
            (
                20,
                1,
                "Published: 20 lines. Possibly published: line 21. Not sent: later lines.",
            ),
            (
                20,
                3,
                "Published: 20 lines. Possibly published: lines 21 to 23. Not sent: later lines.",
            ),
        ] {
            assert_eq!(account(confirmed, in_doubt), expected);
        }
    }
}
