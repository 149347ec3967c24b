//! Running a script.

use std::collections::VecDeque;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::process::ExitStatusExt;
use std::pin::Pin;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use thane::task::boxed;
use thane::topics::SequencedBy;
use thane::{Member, Tags};
use thane_api::documents::store::shown;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::unix::pipe;
use tokio::process::{Child, Command};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tracing::{debug, error, warn};

use super::children;
use super::group::Group;
use super::handler::Handler;
use crate::events::event::{AgentEvent, respond};
use crate::events::topics::TopicMessage;
use crate::faults;

/// Maximum number of output bytes kept. The last bytes are the ones kept. (Serf: `invoke.go`,
/// maxBufSize.)
const OUTPUT_BYTES_MAX: usize = 8 * 1024;

/// Maximum number of bytes kept from the first line, for `thane doctor`.
const FIRST_LINE_BYTES_MAX: usize = 200;

/// A script that runs longer than this is logged as slow, once. (Serf: `invoke.go`,
/// slowScriptWarning.)
const SLOW: Duration = Duration::from_secs(1);

/// The time between SIGTERM and SIGKILL for a script that has timed out.
const TERMINATE_GRACE: Duration = Duration::from_secs(5);
/// How often to check, during that grace period, whether any process of the group is left.
const GROUP_CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Maximum time to wait for a killed script's output to close. A process that keeps it open has
/// left the script's group, and we do not wait for it.
const KILL_GRACE: Duration = Duration::from_secs(1);

/// Maximum time to wait for the output to close after a script exits, before the next script runs.
/// Output written before the exit is available immediately.
const OUTPUT_GRACE: Duration = Duration::from_millis(200);
/// Maximum number of background jobs whose output is read concurrently. Beyond this, a script that
/// leaves a job behind blocks its lane until the job ends, as in Serf.
const BACKGROUND_OUTPUTS_MAX: usize = 256;
static BACKGROUND_OUTPUTS: Semaphore = Semaphore::const_new(BACKGROUND_OUTPUTS_MAX);

/// The result of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Run {
    Succeeded,
    /// The script exited with an error, or could not be started.
    Failed {
        /// Whether it got one of the signals with which a terminal or a host stops its processes.
        by_signal: bool,
    },
    /// The script exceeded its time limit and was killed.
    OutOfTime,
}

/// How a script receives a payload or a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Payload {
    /// Terminated by a newline unless it is empty, as in Serf, so that a shell's `read` accepts it.
    WithNewline,
    Exact,
}

/// Runs a script for an event, and logs the result. If it exceeds `limit`, the script and every
/// process that shares its output are killed, and its output is discarded.
///
/// Differs from Serf, which waits for every background child that has not redirected its output. We
/// wait only for the script itself. Later output from such a child is read and discarded.
pub(super) async fn run(
    handler: &Handler,
    event: &AgentEvent,
    own_name: &str,
    own_tags: &Tags,
    limit: Option<Duration>,
) -> Run {
    let script = &handler.name;
    let mut command = Command::new("/bin/sh");
    command
        .arg("-c")
        .arg(&*handler.script)
        .envs(environment(event, own_name, own_tags));
    let input = standard_input(event, handler.payload);
    let run = run_command(command, &input, limit);
    tokio::pin!(run);
    let ended = match timeout(SLOW, &mut run).await {
        Ok(ended) => ended,
        Err(_still_running) => {
            warn!(target: "agent", "Script '{script}' slow, execution exceeding {}s", SLOW.as_secs());
            run.await
        }
    };
    match ended {
        Ok(Some(ended)) => {
            conclude(script, event, &ended).await;
            if ended.status.success() {
                Run::Succeeded
            } else {
                Run::Failed {
                    by_signal: was_told_to_stop(ended.status),
                }
            }
        }
        Ok(None) => Run::OutOfTime,
        Err(reason) => {
            error!(target: "agent", "Error invoking script '{script}': {reason}");
            faults::script_failed(script, reason.to_string(), String::new());
            Run::Failed { by_signal: false }
        }
    }
}

/// Whether SIGHUP, SIGINT, SIGKILL or SIGTERM ended a script. If the signal ended a shell's child,
/// the shell exits with 128 plus its number.
fn was_told_to_stop(status: ExitStatus) -> bool {
    let signal = status.signal().or(status.code().map(|code| code - 128));
    matches!(signal, Some(1 | 2 | 9 | 15))
}

/// Logs how a script exited and, if it ran for a query, sends the response.
async fn conclude(script: &str, event: &AgentEvent, ended: &Ended) {
    let output = &ended.output;
    if output.total_bytes > OUTPUT_BYTES_MAX as u64 {
        let total = output.total_bytes;
        warn!(target: "agent", "Script '{script}' generated {total} bytes of output, truncated to {OUTPUT_BYTES_MAX}");
    }
    debug!(target: "agent", "Event '{}' script output: {}", event.kind(), output.text());
    if !ended.status.success() {
        let status = describe_status(ended.status);
        error!(target: "agent", "Error invoking script '{script}': {status}");
        faults::script_failed(script, status, output.first_line());
        return;
    }
    faults::script_succeeded(script);
    if let AgentEvent::Query(query) = event
        && output.total_bytes > 0
        && let Err(reason) = respond(query, output.bytes()).await
    {
        let query = event.describe();
        warn!(target: "agent", "Failed to respond to query '{query}': {reason}");
    }
}

#[derive(Debug)]
struct Ended {
    status: ExitStatus,
    output: Tail,
}

/// Runs a command to completion. Returns `None` if it timed out and was killed.
async fn run_command(
    mut command: Command,
    input: &[u8],
    limit: Option<Duration>,
) -> io::Result<Option<Ended>> {
    // One pipe for both streams, so that their order is preserved.
    let (output, output_end) = io::pipe()?;
    let mut output = Output::new(output)?;
    command
        .stdin(Stdio::piped())
        .stdout(output_end.try_clone()?)
        .stderr(output_end);
    if limit.is_some() {
        // Only a script with a limit gets a separate group. Others stay in the agent's group, as in
        // Serf, and receive its terminal's signals.
        command.process_group(0);
    }
    let (mut child, _ours) = children::spawn(&mut command)?;
    let mut group = Group::new(child.id().filter(|_id| limit.is_some()));
    let start = Instant::now();
    // The command holds copies of the pipe's write end, which would prevent end-of-file.
    drop(command);
    let outcome = {
        let finished = finish(&mut child, input, &mut output);
        tokio::pin!(finished);
        match limit {
            None => Some(finished.await),
            Some(limit) => match timeout(limit, &mut finished).await {
                Ok(ended) => Some(ended),
                Err(_out_of_time) => {
                    end_group(&group, finished).await;
                    None
                }
            },
        }
    };
    let Some(outcome) = outcome else {
        group.is_over();
        return Ok(None);
    };
    let (status, place) = outcome.inspect_err(|_| group.is_over())?;
    let tail = std::mem::take(&mut output.tail);
    match place {
        None => group.is_over(),
        Some(place) => {
            _ = tokio::spawn(boxed(outlast(
                output,
                group,
                limit.map(|limit| start + limit),
                place,
            )));
        }
    }
    Ok(Some(Ended {
        status,
        output: tail,
    }))
}

/// Waits until a script has exited and its output is closed. If a background child keeps the output
/// open, the script's exit is enough, and the status comes with a permit to keep reading in the
/// background.
async fn finish(
    child: &mut Child,
    input: &[u8],
    output: &mut Output,
) -> io::Result<(ExitStatus, Option<SemaphorePermit<'static>>)> {
    let stdin = child.stdin.take();
    let feed = async {
        let Some(mut stdin) = stdin else { return };
        // A script need not read its input, so a broken pipe is not a failure.
        if let Err(reason) = stdin.write_all(input).await {
            debug!(target: "agent", "Error writing payload: {reason}");
        }
    };
    let pipes = async { tokio::join!(feed, output.collect()).1 };
    tokio::pin!(pipes);
    let status = tokio::select! {
        closed = &mut pipes => {
            closed?;
            return Ok((child.wait().await?, None));
        }
        status = child.wait() => status?,
    };
    match timeout(OUTPUT_GRACE, &mut pipes).await {
        Ok(closed) => closed.map(|()| (status, None)),
        Err(_still_open) => tokio::select! {
            closed = &mut pipes => closed.map(|()| (status, None)),
            // The semaphore is never closed.
            Ok(place) = BACKGROUND_OUTPUTS.acquire() => Ok((status, Some(place))),
        },
    }
}

/// Stops a script that has timed out, along with its descendants.
async fn end_group<T>(group: &Group, mut finished: Pin<&mut impl Future<Output = T>>) {
    group.terminate().await;
    let grace_ends = Instant::now() + TERMINATE_GRACE;
    let is_finished = timeout_at(grace_ends, &mut finished).await.is_ok();
    // Processes in the group may still be running even though they have closed the output.
    while group.is_alive().await {
        if Instant::now() >= grace_ends {
            group.kill().await;
            break;
        }
        sleep(GROUP_CHECK_INTERVAL).await;
    }
    if !is_finished {
        // Stop reading after this, whether or not the output has closed.
        _ = timeout(KILL_GRACE, &mut finished).await;
    }
}

/// Keeps draining a background job's output, so that the job neither blocks nor gets a broken pipe.
/// The script's time limit still applies.
async fn outlast(
    mut output: Output,
    mut group: Group,
    ends: Option<Instant>,
    _place: SemaphorePermit<'static>,
) {
    let closed = async {
        if let Err(reason) = output.collect().await {
            debug!(target: "agent", "Error reading the output of a background job: {reason}");
        }
    };
    tokio::pin!(closed);
    match ends {
        None => closed.await,
        Some(ends) => {
            if timeout_at(ends, &mut closed).await.is_err() {
                end_group(&group, closed).await;
            }
        }
    }
    group.is_over();
}

/// The output of a script.
#[derive(Debug)]
struct Output {
    pipe: pipe::Receiver,
    tail: Tail,
}

impl Output {
    fn new(pipe: io::PipeReader) -> io::Result<Self> {
        Ok(Self {
            pipe: pipe::Receiver::from_owned_fd(OwnedFd::from(pipe))?,
            tail: Tail::default(),
        })
    }

    /// Reads until all write ends are closed. Cancel-safe.
    async fn collect(&mut self) -> io::Result<()> {
        let mut chunk = [0; 1024];
        loop {
            match self.pipe.read(&mut chunk).await? {
                0 => return Ok(()),
                bytes => self.tail.push(&chunk[..bytes]),
            }
        }
    }
}

/// The last bytes of an output, and its first line.
#[derive(Debug, Default)]
struct Tail {
    first: Vec<u8>,
    last_bytes: VecDeque<u8>,
    total_bytes: u64,
}

impl Tail {
    fn push(&mut self, bytes: &[u8]) {
        self.total_bytes += bytes.len() as u64;
        self.first
            .extend(bytes.iter().take(FIRST_LINE_BYTES_MAX - self.first.len()));
        self.last_bytes.extend(bytes);
        let surplus = self.last_bytes.len().saturating_sub(OUTPUT_BYTES_MAX);
        self.last_bytes.drain(..surplus);
    }

    fn bytes(&self) -> Vec<u8> {
        let (front, back) = self.last_bytes.as_slices();
        [front, back].concat()
    }

    fn text(&self) -> String {
        String::from_utf8_lossy(&self.bytes()).into_owned()
    }

    /// Returns the first nonblank line, if it is near the start of the output.
    fn first_line(&self) -> String {
        let first = String::from_utf8_lossy(&self.first);
        first
            .lines()
            .map(str::trim)
            .find(|line| !line.is_empty())
            .unwrap_or_default()
            .to_owned()
    }
}

/// Returns the variables that a script gets in addition to the agent's own. A later variable
/// overrides an earlier one with the same name.
fn environment(event: &AgentEvent, own_name: &str, own_tags: &Tags) -> Vec<(String, String)> {
    let role = own_tags.get("role").cloned().unwrap_or_default();
    let mut variables = vec![
        ("SERF_EVENT".to_owned(), event.kind().to_owned()),
        ("SERF_SELF_NAME".to_owned(), own_name.to_owned()),
        ("SERF_SELF_ROLE".to_owned(), role),
    ];
    variables.extend(
        own_tags
            .iter()
            .map(|(key, value)| (tag_variable(key), value.clone())),
    );
    let (kind, name, ltime) = match event {
        AgentEvent::Members { .. } => return variables,
        AgentEvent::User(user) => (
            "SERF_USER_EVENT",
            &user.name,
            ("SERF_USER_LTIME", user.ltime),
        ),
        AgentEvent::Query(query) => (
            "SERF_QUERY_NAME",
            &query.name,
            ("SERF_QUERY_LTIME", query.ltime),
        ),
        AgentEvent::Key(change) => {
            let action = if change.value.is_some() {
                "put"
            } else {
                "delete"
            };
            variables.extend([
                ("SERF_KV_KEY".to_owned(), change.key.to_string()),
                ("SERF_KV_ACTION".to_owned(), action.to_owned()),
            ]);
            return variables;
        }
        AgentEvent::Message(message) => {
            let TopicMessage {
                topic,
                sender,
                number,
                time,
                placed,
                ..
            } = message;
            variables.extend([
                ("SERF_TOPIC".to_owned(), topic.to_string()),
                ("SERF_TOPIC_ID".to_owned(), message.id()),
                ("SERF_TOPIC_SENDER".to_owned(), sender.member.to_string()),
                ("SERF_TOPIC_NUMBER".to_owned(), number.to_string()),
                ("SERF_TOPIC_TIME".to_owned(), time.to_string()),
            ]);
            if let SequencedBy::ByAuthority { .. } = placed {
                variables.push(("SERF_TOPIC_ORDER".to_owned(), number.to_string()));
            }
            return variables;
        }
    };
    variables.push((kind.to_owned(), name.to_string()));
    variables.push((ltime.0.to_owned(), ltime.1.to_string()));
    variables
}

/// Returns `SERF_TAG_` followed by the tag's key in uppercase, with `_` for each character that is
/// invalid in a shell variable.
fn tag_variable(key: &str) -> String {
    let name = key.to_uppercase();
    let name = name.chars().map(|c| {
        if c.is_ascii_uppercase() || c.is_ascii_digit() {
            c
        } else {
            '_'
        }
    });
    format!("SERF_TAG_{}", name.collect::<String>())
}

/// Builds a script's standard input: one line per member, or the event's payload or value.
fn standard_input(event: &AgentEvent, payload: Payload) -> Vec<u8> {
    let input = match payload {
        Payload::WithNewline => with_newline,
        Payload::Exact => <[u8]>::to_vec,
    };
    match event {
        AgentEvent::Members { members, .. } => members
            .iter()
            .map(member_line)
            .collect::<String>()
            .into_bytes(),
        AgentEvent::User(user) => input(&user.payload),
        AgentEvent::Query(query) => input(&query.payload),
        AgentEvent::Message(message) => input(&message.payload),
        AgentEvent::Key(change) => input(&change.value.as_ref().map_or_default(shown)),
    }
}

fn with_newline(payload: &[u8]) -> Vec<u8> {
    let mut input = payload.to_vec();
    if input.last().is_some_and(|last| *last != b'\n') {
        input.push(b'\n');
    }
    input
}

/// Formats the name, address, role and tags, separated by tabs. Embedded tabs and newlines become
/// `\t` and `\n`. Nothing else is escaped, not even a backslash. (Serf: `invoke.go`, eventClean.)
fn member_line(member: &Member) -> String {
    let clean = |text: &str| text.replace('\t', "\\t").replace('\n', "\\n");
    let tags = member.tags();
    let role = tags.get("role").map_or_default(String::as_str);
    let all = tags
        .iter()
        .map(|(key, value)| format!("{key}={value}"))
        .collect::<Vec<_>>()
        .join(",");
    format!(
        "{}\t{}\t{}\t{}\n",
        clean(&member.name),
        member.addr.ip(),
        clean(role),
        clean(&all)
    )
}

/// Describes an exit status as Go does.
fn describe_status(status: ExitStatus) -> String {
    let Some(signal) = status.signal() else {
        return format!("exit status {}", status.code().unwrap_or_default());
    };
    let name = match signal {
        1 => "hangup",
        2 => "interrupt",
        3 => "quit",
        4 => "illegal instruction",
        6 => "aborted",
        8 => "floating point exception",
        9 => "killed",
        11 => "segmentation fault",
        13 => "broken pipe",
        14 => "alarm clock",
        15 => "terminated",
        other => return format!("signal: signal {other}"),
    };
    let core = if status.core_dumped() {
        " (core dumped)"
    } else {
        ""
    };
    format!("signal: {name}{core}")
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, Read as _, Write as _};

    use bytes::Bytes;
    use thane::UserEvent;
    use thane_wire::rpc::EventName;

    use super::*;
    use crate::events::event::tests::member;

    fn user(payload: &'static [u8]) -> AgentEvent {
        let payload = Bytes::from_static(payload);
        AgentEvent::User(UserEvent {
            ltime: 7,
            name: "deploy".into(),
            payload,
            coalesce: true,
        })
    }

    async fn shell(script: &str, input: &[u8]) -> Ended {
        let mut command = Command::new("/bin/sh");
        command.arg("-c").arg(script);
        run_command(command, input, None).await.unwrap().unwrap()
    }

    #[test]
    fn members_come_as_lines_with_tabs_escaped() {
        let members = vec![
            member(
                "be ta",
                "127.0.0.1",
                &[
                    ("role", "d\tb"),
                    ("note", "line1\nline2\tx"),
                    ("comma", "a,b=c\\"),
                ],
            ),
            member("gamma", "127.0.0.1", &[]),
        ];
        let event = AgentEvent::Members {
            event: EventName::MemberJoin,
            members,
            by: None,
        };
        let lines = String::from_utf8(standard_input(&event, Payload::WithNewline)).unwrap();
        assert_eq!(
            lines,
            "be ta\t127.0.0.1\td\\tb\tcomma=a,b=c\\,note=line1\\nline2\\tx,role=d\\tb\n\
             gamma\t127.0.0.1\t\t\n"
        );
    }

    #[test]
    fn payloads_get_one_newline_and_nothing_else() {
        for (payload, input) in [
            (&b"v1"[..], &b"v1\n"[..]),
            (b"v1\n", b"v1\n"),
            (b"", b""),
            (b"a\tb\nc", b"a\tb\nc\n"),
            (b"\0\xff", b"\0\xff\n"),
        ] {
            assert_eq!(standard_input(&user(payload), Payload::WithNewline), input);
            assert_eq!(standard_input(&user(payload), Payload::Exact), payload);
        }
    }

    #[test]
    fn the_environment_names_event_self_and_tags() {
        let own = [
            ("my-tag.x", "v 1"),
            ("role", "web"),
            ("Dc", "east=1"),
            ("1st", "y"),
        ];
        let own = own
            .iter()
            .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
            .collect();
        let variables = environment(&user(b"x"), "alpha", &own);
        for expected in [
            ("SERF_EVENT", "user"),
            ("SERF_SELF_NAME", "alpha"),
            ("SERF_SELF_ROLE", "web"),
            ("SERF_TAG_MY_TAG_X", "v 1"),
            ("SERF_TAG_ROLE", "web"),
            ("SERF_TAG_DC", "east=1"),
            ("SERF_TAG_1ST", "y"),
            ("SERF_USER_EVENT", "deploy"),
            ("SERF_USER_LTIME", "7"),
        ] {
            assert!(
                variables
                    .iter()
                    .any(|(name, value)| (name.as_str(), value.as_str()) == expected),
                "{expected:?} is missing in {variables:?}"
            );
        }
        let joined = AgentEvent::Members {
            event: EventName::MemberJoin,
            members: Vec::new(),
            by: None,
        };
        let variables = environment(&joined, "alpha", &Tags::new());
        assert!(
            variables
                .iter()
                .all(|(name, _)| !name.starts_with("SERF_USER")),
            "{variables:?}"
        );
    }

    #[tokio::test]
    async fn both_outputs_are_kept_in_order_and_input_reaches_the_script() {
        let ended = shell("cat; echo out; echo err >&2; echo again; exit 7", b"in\n").await;
        assert_eq!(ended.output.first_line(), "in");
        assert_eq!(ended.output.text(), "in\nout\nerr\nagain\n");
        assert_eq!(describe_status(ended.status), "exit status 7");
    }

    #[tokio::test]
    async fn only_the_last_bytes_of_a_long_output_are_kept() {
        let ended = shell("seq 1 3000", b"").await;
        assert_eq!(ended.output.last_bytes.len(), OUTPUT_BYTES_MAX);
        assert_eq!(ended.output.total_bytes, 13_893);
        assert!(
            ended.output.text().starts_with("2\n1363\n")
                && ended.output.text().ends_with("\n3000\n")
        );
    }

    /// The background job outlives the script, and writing output neither blocks nor kills it.
    #[tokio::test]
    async fn a_background_job_keeps_running_without_blocking_the_lane() {
        for limit in [None, Some(Duration::from_secs(600))] {
            let go = Fifo::new();
            let done = Fifo::new();
            // More output than the pipe can hold.
            let job = format!(
                "read go <{}; seq 1 30000; echo $? >{}",
                go.path.display(),
                done.path.display()
            );
            let mut command = Command::new("/bin/sh");
            command.arg("-c").arg(format!("({job}) & echo started"));
            let ended = timeout(Duration::from_secs(30), run_command(command, b"", limit)).await;
            let ended = ended
                .expect("the background job is still running")
                .unwrap()
                .unwrap();
            assert_eq!(
                (ended.output.text().as_str(), ended.status.code()),
                ("started\n", Some(0))
            );
            let said = done.read_to_end();
            let path = go.path.clone();
            tokio::task::spawn_blocking(move || std::fs::write(path, "go\n").unwrap())
                .await
                .unwrap();
            assert_eq!(
                timeout(Duration::from_secs(30), said)
                    .await
                    .unwrap()
                    .unwrap(),
                "0\n"
            );
        }
    }

    #[tokio::test]
    async fn a_background_job_has_the_time_limit_of_its_script() {
        let fifo = Fifo::new();
        let held = fifo.read_to_end();
        let script = format!(
            "(exec 3>{}; echo up >&3; sleep 600) & exit 0",
            fifo.path.display()
        );
        assert!(limited(&script, LIMIT).await.is_some());
        assert_eq!(
            timeout(Duration::from_secs(30), held)
                .await
                .unwrap()
                .unwrap(),
            "up\n"
        );
    }

    #[tokio::test]
    async fn unread_input_is_not_a_failure() {
        let ended = shell("exec <&-; exit 0", &vec![b'x'; 1 << 20]).await;
        assert!(ended.status.success());
    }

    /// A named pipe that is removed on drop.
    struct Fifo {
        path: std::path::PathBuf,
        _directory: tempfile::TempDir,
    }

    impl Fifo {
        fn new() -> Self {
            let directory = tempfile::tempdir().unwrap();
            let path = directory.path().join("fifo");
            let made = std::process::Command::new("mkfifo").arg(&path).status();
            assert!(made.unwrap().success());
            Self {
                path,
                _directory: directory,
            }
        }

        /// Reads from the pipe until all write ends are closed.
        fn read_to_end(&self) -> tokio::task::JoinHandle<String> {
            let path = self.path.clone();
            tokio::task::spawn_blocking(move || std::fs::read_to_string(path).unwrap())
        }
    }

    /// Long enough for a script to start on a busy machine.
    const LIMIT: Duration = Duration::from_secs(6);

    async fn limited(script: &str, limit: Duration) -> Option<Ended> {
        let mut command = Command::new("/bin/sh");
        command.arg("-c").arg(script);
        timeout(
            Duration::from_secs(30),
            run_command(command, b"", Some(limit)),
        )
        .await
        .unwrap()
        .unwrap()
    }

    #[tokio::test]
    async fn a_script_that_times_out_is_killed_with_its_descendants() {
        let fifo = Fifo::new();
        let held = fifo.read_to_end();
        // A child in the background, and one that the shell waits for.
        let script = format!(
            "exec 3>{}; echo up >&3; sleep 600 & sleep 600",
            fifo.path.display()
        );
        assert!(limited(&script, LIMIT).await.is_none());
        assert_eq!(
            timeout(Duration::from_secs(30), held)
                .await
                .unwrap()
                .unwrap(),
            "up\n"
        );
    }

    #[tokio::test]
    async fn a_script_that_does_not_want_to_end_is_killed() {
        let fifo = Fifo::new();
        let held = fifo.read_to_end();
        let script = format!(
            "trap '' TERM; exec 3>{}; echo up >&3; sleep 600",
            fifo.path.display()
        );
        assert!(limited(&script, LIMIT).await.is_none());
        assert_eq!(
            timeout(Duration::from_secs(30), held)
                .await
                .unwrap()
                .unwrap(),
            "up\n"
        );
    }

    #[tokio::test]
    async fn a_timeout_does_not_affect_a_script_that_exits_in_time() {
        let ended = limited("echo out; exit 3", Duration::from_secs(60))
            .await
            .unwrap();
        assert_eq!(
            (ended.output.text().as_str(), ended.status.code()),
            ("out\n", Some(3))
        );
    }

    #[tokio::test]
    async fn an_abandoned_script_is_stopped_only_if_it_had_a_timeout() {
        for limit in [Some(Duration::from_secs(600)), None] {
            let fifo = Fifo::new();
            let path = fifo.path.clone();
            let first_line = tokio::task::spawn_blocking(move || {
                let mut lines = io::BufReader::new(std::fs::File::open(path).unwrap());
                let mut said = String::new();
                lines.read_line(&mut said).unwrap();
                (lines, said)
            });
            let go = Fifo::new();
            // Open for both reading and writing, so that neither side blocks.
            let mut opened = std::fs::OpenOptions::new()
                .read(true)
                .write(true)
                .open(&go.path)
                .unwrap();
            let mut command = Command::new("/bin/sh");
            let script = format!(
                "exec 3>{}; echo up >&3; read go <{}; echo on >&3",
                fifo.path.display(),
                go.path.display()
            );
            command.arg("-c").arg(script);
            let running = tokio::spawn(async move { run_command(command, b"", limit).await });
            let (mut lines, mut said) = timeout(Duration::from_secs(30), first_line)
                .await
                .unwrap()
                .unwrap();
            running.abort();
            assert!(running.await.unwrap_err().is_cancelled());
            opened.write_all(b"go\n").unwrap();
            let rest = tokio::task::spawn_blocking(move || {
                lines.read_to_string(&mut said).map(|_bytes| said)
            });
            let said = timeout(Duration::from_secs(30), rest)
                .await
                .unwrap()
                .unwrap()
                .unwrap();
            assert_eq!(said, if limit.is_some() { "up\n" } else { "up\non\n" });
        }
    }

    #[tokio::test]
    async fn a_signal_is_named() {
        let ended = shell("kill -9 $$", b"").await;
        assert_eq!(describe_status(ended.status), "signal: killed");
    }
}
