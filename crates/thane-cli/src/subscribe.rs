//! `thane subscribe`: prints the messages of a topic.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use thane::files::Claim;
use thane::topics::PortableCursor;
use thane_api::client::{Client, ConnectError, RpcError};
use thane_api::documents::topics::MessageDocument;
use thane_term::exit::Exit;
use thane_term::goflags::{FlagSet, GoDuration, Parsed};
use thane_term::output::{CommandResult, Failure, Output, complain};
use thane_wire::rpc::{Message, ReadPayloads, ReadTopic, TopicPart};

use super::connection::{OrFailed as _, connect, failed, try_connect, with_connection};
use super::encoding::{FORMAT, Format, as_json_line};
use super::interrupt::when_interrupted;
use super::signed_change::warn;

thane_term::flags! {
    FROM: str = "from",
    CURSOR_FILE: str = "cursor-file",
    RECONNECT: bool = "reconnect",
    PORTABLE: bool = "portable",
    COUNT: i64 = "count",
    UNTIL_NOW: bool = "until-now",
    TIMEOUT: GoDuration = "timeout",
}

/// How long one request waits for a message.
const WAIT: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_millis(500);

pub fn flags() -> FlagSet {
    with_connection(FlagSet::new(
        "subscribe [flags] TOPIC",
        "Print a topic's messages as they arrive",
        "Prints a topic's messages as they arrive, one per line, until it is interrupted. Missed \
         messages are reported on standard error.",
    ))
    .mixed()
    .flag_or(
        FROM,
        "now",
        "Where to start: now, oldest, or a cursor from the output of -format=json.",
    )
    .flag(
        CURSOR_FILE,
        "Save the position after each printed message in this file, and resume from it on the \
         next run.",
    )
    .flag(
        RECONNECT,
        "Wait for the agent and the topic if they are unavailable, and resume after the last \
         message.",
    )
    .flag_or(
        PORTABLE,
        true,
        "With -format=json: print cursors that are exact on every agent. Otherwise they are \
         shorter, but can skip messages on another agent.",
    )
    .flag(COUNT, "Exit after this many messages; 0 means no limit.")
    .flag(
        UNTIL_NOW,
        "Exit after printing the existing messages. Without a total order, these are the messages \
         that the agent has received so far.",
    )
    .flag(
        TIMEOUT,
        "Fail if no message arrives for this long. By default, wait indefinitely.",
    )
    .flag_or(
        FORMAT,
        "text",
        "Output format: text, or json (one document per line).",
    )
    .example("thane subscribe deploys")
    .example("thane subscribe deploys -from=oldest -count=1 -timeout=10s")
    .example("thane subscribe deploys -reconnect -cursor-file=deploys.cursor >> deploys.log")
}

pub fn run(parsed: &Parsed, output: &mut Output) -> CommandResult {
    let [topic] = parsed.args() else {
        return Err(Failure::Usage("Expected one topic name."));
    };
    let format = Format::of(parsed)?;
    let count = u64::try_from(parsed[COUNT]).ok().filter(|count| *count > 0);
    let timeout = parsed[TIMEOUT].to_std().filter(|time| !time.is_zero());
    let file = parsed.non_empty(CURSOR_FILE).map(Path::new);
    // Two commands that shared a cursor would each miss what the other printed.
    let _claim = file.map(claim).transpose()?;
    let saved_cursor = file.map(saved_cursor).transpose()?.flatten();
    let mut is_saved = saved_cursor.is_some();
    let mut from = saved_cursor.unwrap_or_else(|| parsed[FROM].to_owned());
    let reconnects = parsed[RECONNECT];
    if reconnects && parsed[UNTIL_NOW] {
        return Err(Failure::Usage(
            "-reconnect and -until-now cannot be used together.",
        ));
    }
    let mut client = if reconnects {
        None
    } else {
        Some(connect(parsed)?)
    };
    let mut is_waiting = false;
    when_interrupted(Exit::Success, None);
    let mut shown = 0;
    let mut reader = Reader::new(format);
    let mut last = Instant::now();
    let shows_portable = format == Format::Json && parsed[PORTABLE];
    let is_portable = shows_portable || file.is_some() || reconnects;
    let ends = parsed[UNTIL_NOW];
    let end = client
        .as_mut()
        .filter(|_| ends)
        .map(|client| latest(client, topic))
        .transpose()?;
    loop {
        let left = match timeout {
            // "now" must become a cursor before the connection can break.
            _ if ends || reconnects && from == "now" => Duration::ZERO,
            Some(timeout) => timeout.saturating_sub(last.elapsed()).min(WAIT),
            None => WAIT,
        };
        let read = ReadTopic {
            topic: topic.clone(),
            from: from.clone(),
            count: count.map_or(0, |count| count - shown),
            wait_ns: left.as_nanos() as u64,
            catches_up: false,
            portable: Some(is_portable),
        };
        let response = reader.read(parsed, &mut client, &read);
        let mut part = match response {
            Ok(part) => part,
            Err(error)
                if reconnects
                    && may_pass(&error)
                    && timeout.is_none_or(|timeout| last.elapsed() < timeout) =>
            {
                if output.is_closed() {
                    return Err(Failure::OutputClosed);
                }
                if !std::mem::replace(&mut is_waiting, true) {
                    warn(&format!("cannot read the topic: {error}; trying again"));
                }
                client = None;
                std::thread::sleep(RETRY_PAUSE);
                continue;
            }
            Err(error) => {
                let mut failure = failed("reading the topic", &error);
                if let Failure::Message { hint, .. } = &mut failure
                    && !reconnects
                    && !ends
                    && may_pass(&error)
                    && !matches!(&error, RpcError::Agent(error) if error.kind() == thane::ErrorKind::NotFound)
                {
                    *hint = Some(
                        "Add -reconnect to wait for the agent, and resume after the last message."
                            .to_owned(),
                    );
                }
                return Err(failure);
            }
        };
        is_waiting = false;
        if !part.note.is_empty() {
            complain(&format!("Note: {}.\n", part.note));
        }
        let mut lines: Vec<u8> = Vec::new();
        for message in &mut part.messages {
            if format == Format::Json && !shows_portable {
                message.cursor = without_vector(&message.cursor);
            }
            show(topic, message, format, &mut lines)?;
            shown += u64::from(message.payload.is_some());
        }
        // Write all lines in one call. On a busy topic, a write per line would dominate the cost.
        if lines.pop().is_some() {
            output.line_with_bytes("", &lines)?;
        }
        // Only printed messages count as read. The first cursor is stored even if no messages
        // arrived.
        if let Some(file) = file.filter(|_| !part.messages.is_empty() || !is_saved) {
            keep(file, &part.cursor)?;
            is_saved = true;
        }
        from = part.cursor;
        // If others keep publishing, we may never get an empty response.
        let is_at_end = end
            .as_ref()
            .is_some_and(|end| part.messages.is_empty() || is_reached(end, &from));
        if count == Some(shown) || is_at_end {
            return Ok(());
        }
        if part.messages.is_empty() && output.is_closed() {
            return Err(Failure::OutputClosed);
        }
        if !part.messages.is_empty() {
            last = Instant::now();
        } else if timeout.is_some_and(|timeout| last.elapsed() >= timeout) {
            return Err(Failure::Aside(format!(
                "No message arrived on '{topic}' for {}.",
                parsed[TIMEOUT]
            )));
        }
    }
}

/// Chooses the command for each read. On a fast topic, a cursor and a sender for every message
/// would cost more than publishing it, and the subscriber would fall behind.
struct Reader {
    wants_only_payloads: bool,
    is_behind: bool,
}

impl Reader {
    /// Minimum number of messages in a response that suggests that more are waiting.
    const BEHIND_MIN: usize = 64;

    fn new(format: Format) -> Self {
        Self {
            wants_only_payloads: format == Format::Text,
            is_behind: false,
        }
    }

    fn read(
        &mut self,
        parsed: &Parsed,
        client: &mut Option<Client>,
        read: &ReadTopic,
    ) -> Result<TopicPart, RpcError> {
        let client = match client {
            Some(client) => client,
            None => client.insert(reconnect(parsed)?),
        };
        let mut part = TopicPart::default();
        if std::mem::take(&mut self.is_behind) && self.wants_only_payloads {
            part = read_payloads(client, read)?;
        }
        if part.messages.is_empty() {
            part = client.call(read)?;
        }
        self.is_behind = part.messages.len() >= Self::BEHIND_MIN;
        Ok(part)
    }
}

fn read_payloads(client: &mut Client, read: &ReadTopic) -> Result<TopicPart, RpcError> {
    let mut request = ReadPayloads::default();
    request.topic.clone_from(&read.topic);
    request.from.clone_from(&read.from);
    request.count = read.count;
    let response = client.call(&request)?;
    let messages = response.payloads.into_iter().map(|payload| Message {
        payload: Some(payload),
        ..Message::default()
    });
    Ok(TopicPart {
        messages: messages.collect(),
        cursor: response.cursor,
        note: String::new(),
    })
}

fn reconnect(parsed: &Parsed) -> Result<Client, RpcError> {
    try_connect(parsed).map_err(|error| match error {
        ConnectError::Dial(reason) => RpcError::Io(reason.to_string()),
        ConnectError::Refused(error) => RpcError::Agent(error),
        ConnectError::Lost(error) => error,
    })
}

/// Whether waiting may help. An agent that has lost its data does not know the topic until it has
/// rejoined.
fn may_pass(error: &RpcError) -> bool {
    use thane::ErrorKind::{NotFound, Overloaded, Unavailable, Unreachable};
    match error {
        RpcError::Agent(error) => matches!(
            error.kind(),
            NotFound | Overloaded | Unavailable | Unreachable
        ),
        RpcError::Closed | RpcError::Silent(_) | RpcError::Io(_) => true,
        RpcError::Malformed(_) | RpcError::Unexpected => false,
    }
}

/// Returns the cursor just past the last message that the cluster currently has.
fn latest(client: &mut Client, topic: &str) -> Result<String, Failure> {
    let read = ReadTopic {
        topic: topic.to_owned(),
        from: "now".to_owned(),
        catches_up: true,
        portable: Some(false),
        ..ReadTopic::default()
    };
    client
        .call(&read)
        .map(|part| part.cursor)
        .or_failed("reading the topic")
}

/// Whether everything before `end` has been read, as far as the two cursors can be compared.
fn is_reached(end: &str, read: &str) -> bool {
    let place = |cursor: &str| {
        let cursor = cursor.parse::<PortableCursor>().ok()?.cursor;
        // The highest bit is not part of the position.
        Some((cursor.log, cursor.position << 1))
    };
    place(end)
        .zip(place(read))
        .is_some_and(|(end, read)| end.0 == read.0 && end.1 <= read.1)
}

/// Locks the cursor file, waiting briefly in case another command is just exiting.
fn claim(file: &Path) -> Result<Claim, Failure> {
    Claim::take(file).map_err(|_taken| {
        Failure::with_hint(
            format!(
                "The cursor file '{}' is in use by another command.",
                file.display()
            ),
            "Give each command a separate -cursor-file. Commands that shared a file would each \
             miss the messages that the other printed.",
        )
    })
}

/// Reads the cursor from a file, or returns `None` if there is none yet.
fn saved_cursor(file: &Path) -> Result<Option<String>, Failure> {
    let unreadable = |reason: &dyn std::fmt::Display| {
        let file = file.display();
        Failure::new(format!("Cannot read the cursor in '{file}': {reason}"))
    };
    let bytes = match fs::read(file) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        bytes => bytes.map_err(|error| unreadable(&error))?,
    };
    let text = thane_wire::text::decode(&bytes).map_err(|error| unreadable(&error))?;
    let cursor = text.trim().to_owned();
    // The file with the version vector is optional. If its position differs from the cursor's, the
    // cursor was edited, or a crash has come between the two writes.
    let portable = fs::read_to_string(vector_file(file)).map(|text| text.trim().to_owned());
    let portable = portable
        .ok()
        .filter(|candidate| has_vector(candidate) && without_vector(candidate) == cursor);
    Ok(Some(portable.unwrap_or(cursor)).filter(|text| !text.is_empty()))
}

/// Stores the cursor. The version vector goes into a separate file, where the clients expect it.
fn keep(file: &Path, cursor: &str) -> CommandResult {
    let replace = |file: &Path, cursor: &str| {
        thane::files::replace(file, format!("{cursor}\n").as_bytes()).map_err(|error| {
            Failure::new(format!(
                "Cannot save the cursor in '{}': {error}",
                file.display()
            ))
        })
    };
    if has_vector(cursor) {
        // The cursor is valid without the vector.
        _ = replace(&vector_file(file), cursor);
    }
    replace(file, &without_vector(cursor))
}

fn vector_file(file: &Path) -> PathBuf {
    let mut name = file.as_os_str().to_owned();
    name.push(".read");
    name.into()
}

fn has_vector(cursor: &str) -> bool {
    cursor
        .parse::<PortableCursor>()
        .is_ok_and(|it| it.read.is_some())
}

/// Converts a cursor to the form that all releases can read.
fn without_vector(cursor: &str) -> String {
    cursor
        .parse::<PortableCursor>()
        .map_or_else(|_| cursor.to_owned(), |it| it.cursor.to_string())
}

/// Appends a message as a line. Gaps go to standard error, or into the JSON.
fn show(topic: &str, message: &Message, format: Format, lines: &mut Vec<u8>) -> CommandResult {
    match (&message.payload, format) {
        (_, Format::Json) => {
            lines.extend_from_slice(as_json_line(&MessageDocument::of(topic, message))?.as_bytes());
        }
        (Some(payload), Format::Text) => lines.extend_from_slice(payload),
        (None, Format::Text) => {
            complain(&missing(message));
            return Ok(());
        }
    }
    lines.push(b'\n');
    Ok(())
}

/// Describes a gap.
fn missing(message: &Message) -> String {
    let (count, of) = match message.member.as_str() {
        "" => (message.missing, String::new()),
        member => (message.missing, format!(" of {member}")),
    };
    let why = match message.why.as_str() {
        "trimmed" => "they exceeded the topic's retention or the agent's topic_memory",
        _ => "no member has them anymore, or their publisher's identity is no longer valid",
    };
    format!("Missing: {count} messages{of}; {why}.\n")
}
