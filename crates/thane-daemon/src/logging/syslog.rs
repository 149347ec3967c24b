//! Sends the agent's log to syslog in Serf's format (RFC 3164, over a local socket).
//!
//! Each line is sent immediately on a non-blocking socket. Lines that the socket does not accept go
//! into a bounded queue, which a task retries until it is empty. A slow, restarting or missing
//! syslog daemon therefore costs only that queue and some lost lines, which are counted and
//! reported once it is back. (Serf: `syslog.go`, and hashicorp/go-syslog, which blocks.)

use std::collections::VecDeque;
use std::io::{self, ErrorKind, Write};
use std::os::unix::net::{UnixDatagram, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::anyhow;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use socket2::{Domain, SockAddr, Socket, Type};
use thane::sync::lock;
use thane::task::boxed;
use thane_term::local_time;
use tokio::runtime::Handle;
use tokio::time::sleep;

use super::LogLevel;

/// The sockets on which syslog may listen. The first that accepts a connection is used. (Go:
/// `log/syslog`, `syslog_unix.go`.)
const PATHS: [&str; 3] = ["/dev/log", "/var/run/syslog", "/var/run/log"];

/// The program name in each message. We use Serf's, so that existing filters keep working.
const TAG: &str = "serf";

/// Maximum number of messages waiting for the socket. Beyond this, the oldest are dropped and
/// counted.
const QUEUE_MAX: usize = 256;

/// The delay between attempts to drain the queue.
const RETRY: Duration = Duration::from_millis(100);

/// The delay between attempts while nothing is listening.
const RETRY_ALONE: Duration = Duration::from_secs(2);

/// The facilities that Serf accepts, with their numbers. (RFC 3164, section 4.1.1.)
const FACILITIES: [(&str, u8); 20] = [
    ("KERN", 0),
    ("USER", 1),
    ("MAIL", 2),
    ("DAEMON", 3),
    ("AUTH", 4),
    ("SYSLOG", 5),
    ("LPR", 6),
    ("NEWS", 7),
    ("UUCP", 8),
    ("CRON", 9),
    ("AUTHPRIV", 10),
    ("FTP", 11),
    ("LOCAL0", 16),
    ("LOCAL1", 17),
    ("LOCAL2", 18),
    ("LOCAL3", 19),
    ("LOCAL4", 20),
    ("LOCAL5", 21),
    ("LOCAL6", 22),
    ("LOCAL7", 23),
];

/// Maps a level to a syslog severity as Serf does, which shifts the levels below warnings by one
/// step.
fn severity(level: LogLevel) -> u8 {
    match level {
        LogLevel::Trace => 7,
        LogLevel::Debug => 6,
        LogLevel::Info => 5,
        LogLevel::Warn => 4,
        LogLevel::Err => 3,
    }
}

/// A connection to syslog. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct SyslogSink {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    facility: u8,
    paths: Vec<PathBuf>,
    time_zone: TimeZone,
    runtime: Option<Handle>,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    link: Option<Link>,
    queue: VecDeque<Vec<u8>>,
    dropped: u64,
    flushing: bool,
}

#[derive(Debug)]
enum Link {
    Datagram(UnixDatagram),
    Stream(UnixStream),
}

impl SyslogSink {
    /// Opens syslog. Within a tokio runtime, a task drains the queue. Otherwise it is drained only
    /// when the next line is written.
    ///
    /// Differs from Serf, which exits if there is no syslog daemon, as in most containers. Here a
    /// daemon that starts later receives the queued lines.
    ///
    /// # Errors
    /// If the facility is unknown.
    pub(crate) fn open(facility: &str) -> anyhow::Result<Self> {
        Self::open_at(facility, PATHS.iter().map(PathBuf::from).collect())
    }

    /// Returns the number of a facility.
    ///
    /// # Errors
    /// A message for the user, if there is no such facility.
    pub(crate) fn facility(name: &str) -> anyhow::Result<u8> {
        let found = FACILITIES
            .iter()
            .find(|(known, _number)| known.eq_ignore_ascii_case(name));
        found.map(|(_name, number)| *number).ok_or_else(|| {
            let names: Vec<_> = FACILITIES.iter().map(|(name, _number)| *name).collect();
            anyhow!(
                "Syslog setup failed: invalid syslog facility: {name}; syslog_facility must be one \
                 of {}",
                names.join(", ")
            )
        })
    }

    /// Like [`open`](Self::open), but with custom socket paths.
    fn open_at(facility: &str, paths: Vec<PathBuf>) -> anyhow::Result<Self> {
        let facility = Self::facility(facility)?;
        let state = State {
            link: connect(&paths),
            queue: VecDeque::new(),
            dropped: 0,
            flushing: false,
        };
        let shared = Shared {
            facility,
            paths,
            time_zone: local_time::zone(),
            runtime: Handle::try_current().ok(),
            state: Mutex::new(state),
        };
        Ok(Self {
            shared: Arc::new(shared),
        })
    }

    /// Returns a warning if no syslog daemon is listening.
    pub(crate) fn warning(&self) -> Option<String> {
        let shared = &self.shared;
        let first = shared
            .paths
            .first()
            .map_or_default(|path| path.display().to_string());
        lock(&shared.state).link.is_none().then(|| {
            format!(
                "Warning: no syslog daemon is listening at {first}; logging only to standard \
                 output until one is. This is common in containers: remove -syslog \
                 (enable_syslog), or mount the host's {first}"
            )
        })
    }

    /// Sends a log line without blocking. The time and `[LEVEL]` are omitted, because syslog has
    /// its own. Must not be called for lines about this sink.
    pub(crate) fn write(&self, level: LogLevel, line: &str) {
        let shared = &self.shared;
        let message = shared.message(severity(level), text_of(line));
        let mut state = lock(&shared.state);
        if state.queue.len() >= QUEUE_MAX {
            // Keep the first message, since it may be partly written.
            state.queue.remove(1);
            state.dropped += 1;
        }
        state.queue.push_back(message);
        if shared.flush(&mut state) || state.flushing {
            return;
        }
        if let Some(runtime) = &shared.runtime {
            state.flushing = true;
            runtime.spawn(boxed(flush_until_empty(Arc::clone(shared))));
        }
    }
}

async fn flush_until_empty(shared: Arc<Shared>) {
    loop {
        let is_alone = lock(&shared.state).link.is_none();
        sleep(if is_alone { RETRY_ALONE } else { RETRY }).await;
        let mut state = lock(&shared.state);
        if shared.flush(&mut state) {
            state.flushing = false;
            return;
        }
    }
}

impl Shared {
    fn message(&self, severity: u8, text: &str) -> Vec<u8> {
        let priority = self.facility * 8 + severity;
        let time = Timestamp::now()
            .to_zoned_datetime(self.time_zone.clone())
            .strftime("%b %e %H:%M:%S")
            .to_string();
        let pid = std::process::id();
        format!(
            "<{priority}>{time} {TAG}[{pid}]: {}\n",
            text.trim_end_matches('\n')
        )
        .into_bytes()
    }

    /// Sends as many queued messages as the socket accepts, and returns whether the queue is empty.
    /// Reconnects at most once per call.
    fn flush(&self, state: &mut State) -> bool {
        let mut reconnected = false;
        while let Some(message) = state.queue.front() {
            let sent = match &mut state.link {
                Some(link) => link.send(message),
                None => Err(ErrorKind::NotConnected.into()),
            };
            match sent {
                Ok(bytes) if bytes < message.len() => {
                    let rest = message[bytes..].to_vec();
                    state.queue[0] = rest;
                }
                Ok(_all) => {
                    state.queue.pop_front();
                    if state.dropped > 0 && state.queue.is_empty() {
                        let lost = std::mem::take(&mut state.dropped);
                        let text = format!("agent: {lost} lines could not be sent to syslog");
                        state
                            .queue
                            .push_back(self.message(severity(LogLevel::Warn), &text));
                    }
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => return false,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                // The message is too large for the system (EMSGSIZE), so retrying would not help.
                Err(error) if error.raw_os_error() == Some(MESSAGE_TOO_LONG) => {
                    state.queue.pop_front();
                    state.dropped += 1;
                }
                Err(_broken) if reconnected => return false,
                Err(_broken) => {
                    reconnected = true;
                    state.link = connect(&self.paths);
                }
            }
        }
        true
    }
}

/// `EMSGSIZE`, which has no `ErrorKind`.
const MESSAGE_TOO_LONG: i32 = if cfg!(target_os = "linux") { 90 } else { 40 };

/// Returns the text that follows the level in a log line.
fn text_of(line: &str) -> &str {
    line.split_once("] ")
        .map_or(line, |(_time_and_level, text)| text)
}

/// Connects to the first path that listens, preferring datagram sockets to stream sockets.
fn connect(paths: &[PathBuf]) -> Option<Link> {
    let datagram =
        |path: &PathBuf| connect_as(Type::DGRAM, path).map(|socket| Link::Datagram(socket.into()));
    let stream =
        |path: &PathBuf| connect_as(Type::STREAM, path).map(|socket| Link::Stream(socket.into()));
    paths
        .iter()
        .find_map(|path| datagram(path).ok())
        .or_else(|| paths.iter().find_map(|path| stream(path).ok()))
}

fn connect_as(kind: Type, path: &Path) -> io::Result<Socket> {
    let socket = Socket::new(Domain::UNIX, kind, None)?;
    socket.set_nonblocking(true)?;
    socket.connect(&SockAddr::unix(path)?)?;
    Ok(socket)
}

impl Link {
    fn send(&mut self, message: &[u8]) -> io::Result<usize> {
        match self {
            Self::Datagram(socket) => socket.send(message),
            Self::Stream(socket) => match socket.write(message) {
                Ok(0) => Err(ErrorKind::WriteZero.into()),
                other => other,
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader};
    use std::os::unix::net::UnixListener;

    use serde_json::Value;
    use tempfile::{TempDir, tempdir};
    use thane_test_support::wait_until_async;

    use super::*;

    const RECORDED: [&str; 2] = [
        include_str!("../../tests/vectors/syslog/syslog-0.9.4.json"),
        include_str!("../../tests/vectors/syslog/syslog-0.10.1.json"),
    ];

    /// A temporary directory for sockets, removed on drop.
    struct Place(TempDir);

    impl Place {
        fn new() -> Self {
            Self(tempdir().unwrap())
        }

        fn socket(&self) -> PathBuf {
            self.0.path().join("log")
        }

        fn listen(&self) -> UnixDatagram {
            let listener = UnixDatagram::bind(self.socket()).unwrap();
            listener
                .set_read_timeout(Some(Duration::from_secs(30)))
                .unwrap();
            listener
        }

        fn open(&self, facility: &str) -> anyhow::Result<SyslogSink> {
            SyslogSink::open_at(facility, vec![self.0.path().join("nothing"), self.socket()])
        }
    }

    fn receive(listener: &UnixDatagram) -> String {
        let mut buffer = [0; 4096];
        let length = loop {
            match listener.recv(&mut buffer) {
                // Suspending the machine interrupts a call that has a timeout.
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                outcome => break outcome.unwrap(),
            }
        };
        String::from_utf8(buffer[..length].to_vec()).unwrap()
    }

    /// Splits a message into `<PRI>`, the time, and the rest without the PID.
    fn parts(message: &str) -> (String, String, String) {
        let (priority, rest) = message.split_once('>').unwrap();
        let (time, rest) = rest.split_at(15);
        let (tag, rest) = rest.split_once('[').unwrap();
        let (pid, text) = rest.split_once(']').unwrap();
        assert!(pid.chars().all(|digit| digit.is_ascii_digit()), "{message}");
        (priority.to_owned(), time.to_owned(), format!("{tag}{text}"))
    }

    #[test]
    fn messages_match_serf() {
        let place = Place::new();
        let listener = place.listen();
        let mut cases = 0;
        for json in RECORDED {
            let document: Value = serde_json::from_str(json).unwrap();
            for (facility, group) in [
                ("local0", "debug_local0"),
                ("LOCAL4", "info_local4"),
                ("Local0", "warn_local0"),
            ] {
                let sink = place.open(facility).unwrap();
                for message in document[group].as_array().unwrap() {
                    cases += 1;
                    let (priority, time, rest) = parts(message.as_str().unwrap());
                    let level = match priority.trim_start_matches('<').parse::<u8>().unwrap() & 7 {
                        6 => LogLevel::Debug,
                        5 => LogLevel::Info,
                        4 => LogLevel::Warn,
                        _ => LogLevel::Err,
                    };
                    let text = rest.strip_prefix(" serf: ").unwrap().trim_end();
                    sink.write(level, &format!("2026/11/21 19:49:36 [{level}] {text}"));
                    let ours = parts(&receive(&listener));
                    assert_eq!((&ours.0, &ours.2), (&priority, &rest));
                    let shape = |time: &str| {
                        time.chars()
                            .map(|c| if c.is_ascii_digit() { '0' } else { c })
                            .skip(3)
                            .collect::<String>()
                    };
                    assert_eq!(shape(&ours.1).replace("  0", " 00"), shape(&time));
                }
            }
        }
        eprintln!("compat: messages to the system's log | cases={cases} same={cases} listed=0");
    }

    #[test]
    fn setup_fails_in_serfs_words() {
        let place = Place::new();
        let document: Value = serde_json::from_str(RECORDED[1]).unwrap();
        let refusal = place.open("NOPE").unwrap_err().to_string();
        let recorded = document["bad_facility_stdout"].as_str().unwrap().trim_end();
        assert!(
            format!("==> {refusal}").starts_with(recorded) && refusal.ends_with("LOCAL7"),
            "{refusal}"
        );
    }

    #[tokio::test]
    async fn without_syslog_lines_are_queued_and_the_operator_is_warned() {
        let place = Place::new();
        let sink = place.open("USER").unwrap();
        let warning = sink.warning().unwrap();
        assert!(
            warning.contains("no syslog daemon is listening at /")
                && warning.contains("enable_syslog"),
            "{warning}"
        );
        sink.write(LogLevel::Info, "said to nobody");
        let listener = place.listen();
        assert_eq!(place.open("USER").unwrap().warning(), None);
        wait_until_async("an empty queue", async || {
            lock(&sink.shared.state).queue.is_empty()
        })
        .await;
        assert!(receive(&listener).ends_with(": said to nobody\n"));
    }

    #[test]
    fn a_stream_socket_is_used_if_there_is_no_datagram_socket() {
        let place = Place::new();
        let listener = UnixListener::bind(place.socket()).unwrap();
        let sink = place.open("daemon").unwrap();
        sink.write(LogLevel::Err, "2026/11/21 19:49:36 [ERR] agent: [odd] text");
        sink.write(LogLevel::Trace, "no level");
        let mut lines = BufReader::new(listener.accept().unwrap().0).lines();
        let first = parts(&lines.next().unwrap().unwrap());
        assert_eq!(
            (first.0.as_str(), first.2.as_str()),
            ("<27", " serf: agent: [odd] text")
        );
        let second = parts(&lines.next().unwrap().unwrap());
        assert_eq!(
            (second.0.as_str(), second.2.as_str()),
            ("<31", " serf: no level")
        );
    }

    #[tokio::test]
    async fn a_log_that_does_not_read_costs_a_bounded_queue_and_gets_the_newest_lines() {
        let place = Place::new();
        let listener = place.listen();
        let sink = place.open("USER").unwrap();
        for number in 0..2_000 {
            sink.write(LogLevel::Info, &format!("line {number}"));
        }
        assert_eq!(lock(&sink.shared.state).queue.len(), QUEUE_MAX);
        let reading = tokio::task::spawn_blocking(move || {
            let mut lines = Vec::new();
            while !lines
                .last()
                .is_some_and(|line: &String| line.contains("lines could not be sent"))
            {
                lines.push(receive(&listener));
            }
            lines
        });
        let lines = reading.await.unwrap();
        let before_last = &lines[lines.len() - 2];
        assert!(before_last.ends_with(": line 1999\n"), "{before_last}");
        let lost = 2_000 - (lines.len() - 1);
        let last = lines.last().unwrap();
        assert!(
            last.ends_with(&format!(
                "serf[{}]: agent: {lost} lines could not be sent to syslog\n",
                std::process::id()
            )),
            "{last}"
        );
    }

    #[tokio::test]
    async fn a_restarted_daemon_receives_the_queued_lines() {
        let place = Place::new();
        let sink = {
            let _first = place.listen();
            place.open("USER").unwrap()
        };
        std::fs::remove_file(place.socket()).unwrap();
        sink.write(LogLevel::Info, "said while nobody listened");
        assert_eq!(lock(&sink.shared.state).queue.len(), 1);
        let listener = place.listen();
        let said = tokio::task::spawn_blocking(move || receive(&listener))
            .await
            .unwrap();
        assert!(said.ends_with(": said while nobody listened\n"));
    }
}
