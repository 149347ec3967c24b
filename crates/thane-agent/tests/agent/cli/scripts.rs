//! The scripting contract of Thane's own commands: standard output carries only data, and data may
//! look like flags.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::process::Stdio;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use crate::support::fake_agent::{Reply, agent, ask};
use crate::support::{Answer, program, thane};
use tempfile::tempdir;
use thane_wire::ErrorCode;
use thane_wire::rpc::{
    KeySpaces, Message, Published, ReadKeySpaces, Request, ResponseBody, ThaneRequest, TopicPart,
    WriteKeys, Written,
};

/// The writes that an agent received, as `TOPIC or KEY: PAYLOAD or VALUE`.
type Log = Arc<Mutex<Vec<String>>>;

/// A mock agent that accepts every publish and put. `reply` is called with the first item of each
/// request, and may reject the request or close the connection.
fn taking(reply: impl Fn(&str) -> Option<Reply> + Send + Sync + 'static) -> (String, Log) {
    let log = Log::default();
    let reply = Arc::new(reply);
    let taken = Arc::clone(&log);
    let address = agent("", move |seq, request| {
        let (given, body) = match request {
            Request::Thane(ThaneRequest::Publish(publish)) => {
                let given = publish
                    .messages
                    .iter()
                    .map(|message| (publish.topic.clone(), message.clone()))
                    .collect();
                (given, ResponseBody::Published(Published::default()))
            }
            Request::Thane(ThaneRequest::WriteKeys(WriteKeys { edits })) => {
                let given: Vec<(String, Vec<u8>)> = edits
                    .iter()
                    .map(|edit| (edit.key.clone(), edit.value.clone()))
                    .collect();
                (given, ResponseBody::KeysWritten(Written::default()))
            }
            Request::Thane(ThaneRequest::ReadKeySpaces(_)) => {
                let spaces = KeySpaces {
                    default: "store".to_owned(),
                    consul: String::new(),
                };
                return Reply::to::<ReadKeySpaces>(seq, &spaces);
            }
            _ => return Reply::new(seq, "Unsupported command", None),
        };
        let given: Vec<String> = given
            .iter()
            .map(|(to, what)| format!("{to}: {}", String::from_utf8_lossy(what)))
            .collect();
        if let Some(other) = reply(&given[0]) {
            return other;
        }
        taken.lock().unwrap().extend(given);
        Reply::new(seq, "", Some(body))
    });
    (address, log)
}

fn nothing_else(_given: &str) -> Option<Reply> {
    None
}

fn taken(log: &Log) -> Vec<String> {
    std::mem::take(&mut *log.lock().unwrap())
}

#[test]
fn errors_are_not_printed_as_data() {
    let nowhere = BTreeMap::from([("SERF_RPC_ADDR".to_owned(), "127.0.0.1:1".to_owned())]);
    for line in [
        "kv get k",
        "kv put k v",
        "kv list",
        "kv export",
        "kv watch",
        "kv count n",
        "kv status",
        "kv",
        "kv get",
        "kv get -bogus k",
        "kv bogus",
        "publish t m",
        "publish",
        "subscribe t",
        "topics",
        "topics show t",
        "topics keys",
        "voters",
        "voters add m",
        "explain m",
        "doctor",
        "sim nowhere.toml",
        "man bogus",
        "completion bogus",
    ] {
        let words: Vec<&str> = line.split(' ').collect();
        let answer = thane(&words, &nowhere);
        assert_eq!(
            (answer.exit_code, answer.stdout.as_str()),
            (Some(1), ""),
            "{line}: {answer:?}"
        );
        assert!(!answer.stderr.is_empty(), "{line}");
    }
    // With `-format=json`, errors go to standard output. Serf's commands also print errors there,
    // as Serf does.
    let json = thane(&["kv", "get", "-format=json", "k"], &nowhere);
    assert!(
        json.stdout.starts_with(r#"{"error":"Error connecting"#) && json.stderr.is_empty(),
        "{json:?}"
    );
    let serfs = thane(&["event", "deploy"], &nowhere);
    assert!(serfs.stdout.starts_with("Error connecting"), "{serfs:?}");
}

#[test]
fn what_follows_a_topic_or_a_key_is_data() {
    let (address, log) = taking(nothing_else);
    for value in [
        "-100",
        "-x",
        "--",
        "-",
        "-h",
        "-help",
        "--help",
        "-v",
        "--version",
        "-rpc-addr=x",
        "--key=x",
    ] {
        // Standard input is empty here, so the value read from it is empty too.
        let [published, put] = if value == "-" {
            ["", "k: "]
        } else {
            ["t: ", "k: "]
        };
        let expected = |prefix: &str| match (prefix, value) {
            ("", _) => Vec::new(),
            (prefix, "-") => vec![prefix.to_owned()],
            (prefix, value) => vec![format!("{prefix}{value}")],
        };
        for (line, expected) in [
            (&["publish", "t", value][..], expected(published)),
            (&["publish", "--", "t", value], expected(published)),
            (&["publish", "t", "--", value], expected(published)),
            (&["kv", "put", "k", value], expected(put)),
            (&["kv", "put", "--", "k", value], expected(put)),
            (&["kv", "put", "k", "--", value], expected(put)),
        ] {
            let answer = ask(&address, line);
            let is_ambiguous = !line.contains(&"--")
                && !matches!(value, "-100" | "-x" | "-")
                && (value != "--key=x" || line[0] == "publish");
            if is_ambiguous {
                assert_eq!(answer.exit_code, Some(1), "{line:?}: {answer:?}");
                assert!(answer.stderr.contains("put -- before it"), "{answer:?}");
                assert!(taken(&log).is_empty(), "{line:?}");
                continue;
            }
            assert_eq!(
                (answer.exit_code, answer.stdout.as_str()),
                (Some(0), ""),
                "{line:?}: {answer:?}"
            );
            assert_eq!(taken(&log), expected, "{line:?}");
        }
    }
}

#[test]
fn flags_are_accepted_where_the_usage_shows_them() {
    let (address, log) = taking(nothing_else);
    let addressed = format!("-rpc-addr={address}");
    for line in [
        &["kv", &addressed, "put", "k", "-1"][..],
        &["kv", "-rpc-addr", &address, "-ttl=5s", "put", "k", "-1"],
        &["kv", "put", &addressed, "k", "-1"],
        &["kv", "put", "k", "-1", &addressed],
        &["publish", &addressed, "k", "-1"],
        &["publish", "k", "-1", "-rpc-addr", &address, "-key=x"],
    ] {
        let answer = thane(line, &BTreeMap::new());
        assert_eq!(
            (answer.exit_code, answer.stderr.as_str()),
            (Some(0), ""),
            "{line:?}: {answer:?}"
        );
        assert_eq!(taken(&log), ["k: -1"], "{line:?}");
    }
    // Several words after the key are an error, rather than a value followed by a misspelled flag.
    let answer = ask(&address, &["kv", "put", "k", "-tll=5s", "v"]);
    assert!(
        answer.exit_code == Some(1) && answer.stderr.starts_with("Expected one key"),
        "{answer:?}"
    );
    for line in [
        &["kv", "put", "-h"][..],
        &["kv", "-h", "put"],
        &["kv", "put", "k", "v", "--help"],
    ] {
        let help = ask(&address, line);
        assert!(
            help.exit_code == Some(0) && help.stderr.starts_with("Usage: thane kv put"),
            "{help:?}"
        );
    }
    let version = ask(&address, &["kv", "list", "--version"]);
    assert_eq!(
        (version.exit_code, version.stdout),
        (Some(0), ask(&address, &["version"]).stdout)
    );
    assert_eq!(taken(&log), [""; 0]);
}

/// Publishes lines that arrive one at a time.
fn feed(address: &str, lines: &[u8]) -> Answer {
    let mut command = program();
    command
        .args(["publish", "t", "-"])
        .env("SERF_RPC_ADDR", address);
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    // The command may exit before it has read all input.
    _ = child.stdin.take().unwrap().write_all(lines);
    let output = child.wait_with_output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    Answer {
        exit_code: output.status.code(),
        stdout: text(output.stdout),
        stderr: text(output.stderr),
    }
}

#[test]
fn lines_wait_for_an_agent_that_is_restarted() {
    let tries = AtomicUsize::new(0);
    let (address, log) = taking(move |_first| match tries.fetch_add(1, Ordering::Relaxed) {
        // The agent stops before it responds, and after the restart it does not know its topics
        // yet.
        0 => Some(Reply {
            hangs_up: true,
            ..Reply::default()
        }),
        1 => Some(Reply::coded(2, ErrorCode::UnknownTopic, "no topic")),
        2 => Some(Reply::coded(3, ErrorCode::Stopped, "shut down")),
        _ => None,
    });
    let answer = feed(&address, b"a\nb\nc");
    assert_eq!(
        (answer.exit_code, answer.stdout.as_str()),
        (Some(0), ""),
        "{answer:?}"
    );
    assert_eq!(taken(&log), ["t: a", "t: b", "t: c"]);
    assert!(
        answer.stderr.contains("Holding line 1 and later lines"),
        "{answer:?}"
    );
    // The last line has no line break, so it may be sent in a later batch.
    let (_, goes_on) = answer
        .stderr
        .split_once("Resumed. Published: lines 1 to ")
        .expect("the command reports that it resumed");
    assert!(
        ["2, possibly twice.\n", "3, possibly twice.\n"].contains(&goes_on),
        "{answer:?}"
    );
}

#[test]
fn lines_that_were_not_sent_are_named() {
    // Enough lines that they do not fit into one request.
    let lines = (1..=5000)
        .map(|number| number.to_string())
        .collect::<Vec<_>>()
        .join("\n")
        + "\n";
    let (address, log) =
        taking(|first| (first != "t: 1").then(|| Reply::new(3, "the topic is closed", None)));
    let answer = feed(&address, lines.as_bytes());
    let count = taken(&log).len();
    assert!(
        count > 0 && answer.exit_code == Some(1) && answer.stdout.is_empty(),
        "{answer:?}"
    );
    let account = format!(
        "Published: {count} lines. Not sent: line {} and later lines. ",
        count + 1
    );
    assert_eq!(
        answer.stderr,
        format!("{account}Error publishing: the topic is closed\n")
    );
}

#[test]
fn a_cursor_file_resumes_from_the_vector_that_is_stored_next_to_it() {
    let folder = tempdir().unwrap();
    let file = folder.path().join("c");
    let vector = folder.path().join("c.read");
    std::fs::write(&file, "v1.7.3.9\n").unwrap();
    std::fs::write(&vector, "v2.7.3.9_o0_1f.4\n").unwrap();
    let log = Log::default();
    let asked = Arc::clone(&log);
    let address = agent("", move |seq, request| {
        let Request::Thane(ThaneRequest::ReadTopic(read)) = request else {
            return Reply::new(seq, "Unsupported command", None);
        };
        asked.lock().unwrap().push(read.from.clone());
        let cursor = "v1.8.1.10".to_owned();
        let message = Message {
            payload: Some(b"m".to_vec()),
            cursor: cursor.clone(),
            ..Message::default()
        };
        let part = TopicPart {
            messages: vec![message],
            cursor,
            ..TopicPart::default()
        };
        Reply::new(seq, "", Some(ResponseBody::TopicPart(part)))
    });
    let flag = format!("-cursor-file={}", file.display());
    for _ in 0..2 {
        let answer = ask(&address, &["subscribe", "t", "-count=1", &flag]);
        assert_eq!(
            (answer.exit_code, answer.stdout.as_str()),
            (Some(0), "m\n"),
            "{answer:?}"
        );
    }
    // The vector belongs to the previous position, so the second command does not use it.
    assert_eq!(taken(&log), ["v2.7.3.9_o0_1f.4", "v1.8.1.10"]);
    assert_eq!(std::fs::read_to_string(&file).unwrap(), "v1.8.1.10\n");
}
