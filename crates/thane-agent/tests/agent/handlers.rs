//! Event handlers as scripts see them.

use std::fs;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::path::PathBuf;
use std::process::Command;

use serde_json::json;
use tempfile::{TempDir, tempdir};
use thane_test_support::{TempDirExt as _, ensure, wait_for};
use thane_wire::rpc::{Query, Request};

use crate::support::http::fetch;
use crate::support::{Agent, DEADLINE};

/// A file that scripts write to. It is removed on drop.
pub(crate) struct Scratch(TempDir);

impl Scratch {
    pub(crate) fn new() -> Self {
        Self(tempdir().unwrap())
    }

    pub(crate) fn path(&self) -> String {
        self.0.file("file")
    }

    pub(crate) fn wait_for(&self, text: &str) -> String {
        wait_for(&format!("{text:?}"), || {
            let found = self.0.read("file");
            ensure!(found.contains(text), "{found}");
            Ok(found)
        })
    }
}

pub(crate) fn event(name: &str, payload: &str) -> Request {
    Request::Event {
        name: name.to_owned(),
        payload: Some(payload.as_bytes().to_vec()),
        coalesce: false,
    }
}

#[test]
fn a_script_sees_its_event_in_environment_and_input() {
    let file = Scratch::new();
    let script = format!(
        "user=echo \
         \"$SERF_EVENT|$SERF_SELF_NAME|$SERF_SELF_ROLE|$SERF_TAG_MY_TAG|$SERF_USER_EVENT|$SERF_USER_LTIME|$OUTER\" \
         >> {0}; cat >> {0}; echo end >> {0}",
        file.path()
    );
    let agent = Agent::start(&[
        "-node=alpha",
        "-tag=role=web",
        "-tag=my-tag=v 1",
        &format!("-event-handler={script}"),
    ]);
    let answer = agent.client().ask(2, &event("na me=x", "payload"), 1);
    assert_eq!(answer, [json!({"Error": "", "Seq": 2})]);
    let found = file.wait_for("end");
    assert_eq!(
        found,
        "user|alpha|web|v 1|na me=x|1|inherited\npayload\nend\n"
    );
}

#[test]
fn an_immediate_handler_runs_once_for_each_event_that_coalescing_would_merge() {
    let file = Scratch::new();
    let merged = Scratch::new();
    let agent = Agent::start(&[
        "-node=alpha",
        &format!(
            "-event-handler=immediate,member-update,user=cut -f4 >> {}",
            file.path()
        ),
        &format!(
            "-event-handler=member-join,member-update=cut -f4 >> {}",
            merged.path()
        ),
    ]);
    let mut client = agent.client();
    for (seq, version) in [(2, "1"), (3, "2")] {
        let tags = Some([("v".to_owned(), version.to_owned())].into());
        client.ask(seq, &Request::Tags { tags, delete: None }, 1);
    }
    merged.wait_for("v=2");
    client.ask(4, &event("marker", "end"), 1);
    assert_eq!(file.wait_for("end"), "v=1\nv=2\nend\n");
}

#[test]
fn members_are_passed_as_lines_and_a_failing_script_is_logged() {
    let file = Scratch::new();
    let script = format!("-event-handler=member-join=cat >> {}; exit 7", file.path());
    let agent = Agent::start(&["-node=alpha", "-tag=role=web", "-tag=dc=east", &script]);
    assert_eq!(
        file.wait_for("alpha"),
        "alpha\t127.0.0.1\tweb\tdc=east,role=web\n"
    );
    let output =
        agent.wait_for("[ERR] agent: Error invoking script 'member-join#1': exit status 7");
    assert!(!output.contains("cat >>"), "{output}");
}

#[test]
fn a_slow_script_delays_neither_other_scripts_nor_streams() {
    let slow = Scratch::new();
    let fast = Scratch::new();
    let agent = Agent::start(&[
        &format!(
            "-event-handler=user=echo begun >> {}; exec sleep 60",
            slow.path()
        ),
        &format!(
            "-event-handler=user=echo $SERF_USER_EVENT >> {}",
            fast.path()
        ),
    ]);
    let mut client = agent.client();
    assert_eq!(
        client.ask(
            2,
            &Request::Stream {
                filter: "user".to_owned(),
                immediate: false
            },
            1
        ),
        [json!({"Error": "", "Seq": 2})]
    );
    client.ask(3, &event("one", ""), 3);
    slow.wait_for("begun");
    let mut names = Vec::new();
    let answers = client.ask(4, &event("two", ""), 3);
    names.extend(answers.iter().filter_map(|value| value["Name"].as_str()));
    assert_eq!(names, ["two"]);
    assert_eq!(fast.wait_for("two"), "one\ntwo\n");
    agent.wait_for("slow, execution exceeding 1s");
}

/// A named pipe that the test holds open, so that a script that reads from it blocks until the test
/// ends.
pub(crate) struct Hang {
    pub(crate) path: PathBuf,
    pub(crate) held: fs::File,
    _directory: TempDir,
}

impl Hang {
    pub(crate) fn new() -> Self {
        let directory = tempdir().unwrap();
        let path = directory.path().join("fifo");
        assert!(
            Command::new("mkfifo")
                .arg(&path)
                .status()
                .unwrap()
                .success()
        );
        // Open for both reading and writing, so that neither side blocks.
        let held = fs::OpenOptions::new()
            .read(true)
            .write(true)
            .open(&path)
            .unwrap();
        Self {
            path,
            held,
            _directory: directory,
        }
    }

    pub(crate) fn script(&self) -> String {
        format!("exec cat {}", self.path.display())
    }
}

/// Fetches the agent's `/metrics`.
fn metrics(address: &str) -> String {
    fetch(address, "GET /metrics", "")
}

/// Returns the value of the sample with this prefix, or 0 if there is none.
fn sample(text: &str, start: &str) -> f64 {
    let line = text.lines().find(|line| line.starts_with(start));
    line.map_or(0.0, |line| {
        line.rsplit_once(' ').unwrap().1.parse().unwrap()
    })
}

/// Returns a port that was free a moment ago, on an address that only this test uses.
fn free_address(ip: &str) -> String {
    std::net::TcpListener::bind((ip, 0))
        .unwrap()
        .local_addr()
        .unwrap()
        .to_string()
}

/// A hung handler costs only a queue of 4,096 events and one log line per minute. Other handlers
/// and client streams still get every event, and queries still get responses.
#[test]
fn sf_369_a_handler_that_hangs_blocks_nothing_else() {
    const EVENTS: usize = 4_150;
    let hang = Hang::new();
    let file = Scratch::new();
    let metrics_addr = free_address("127.0.0.41");
    let agent = Agent::start(&[
        &format!("-metrics-addr={metrics_addr}"),
        &format!("-event-handler=user={}", hang.script()),
        &format!(
            "-event-handler=user:last=echo $SERF_USER_EVENT >> {}",
            file.path()
        ),
        "-event-handler=query=echo alive",
    ]);
    let mut stream = agent.client();
    let mut sender = agent.client();
    stream.ask(
        2,
        &Request::Stream {
            filter: "user".to_owned(),
            immediate: false,
        },
        1,
    );
    for number in 0..EVENTS {
        let name = if number + 1 == EVENTS {
            "last".to_owned()
        } else {
            format!("e{number}")
        };
        sender.ask(3, &event(&name, ""), 1);
        let record = stream.take_until(|value| value["Event"] == "user");
        assert_eq!(
            record["Name"],
            name.as_str(),
            "the stream has every event, in order"
        );
    }
    assert_eq!(file.wait_for("last"), "last\n");
    let query = Query {
        name: "q".to_owned(),
        timeout_ns: 10_000_000_000,
        ..Query::default()
    };
    sender.ask(4, &Request::Query(query), 1);
    let response = sender.take_until(|value| value["Type"] == "response");
    assert_eq!(response["Payload"]["$bin"], "616c6976650a");
    let text = metrics(&metrics_addr);
    let script = "user#1";
    // One event is being handled, and 4,096 are queued.
    let dropped = sample(
        &text,
        &format!("thane_handler_events_dropped_total{{script=\"{script}\"}}"),
    );
    assert!(
        (dropped - (EVENTS - 4_097) as f64).abs() < f64::EPSILON,
        "{dropped} dropped"
    );
    agent.wait_for("slow, execution exceeding 1s");
    agent.wait_for("is too slow: 4096");
    let printed = agent.output();
    let lines = printed.lines().filter(|line| line.contains(script));
    // On a slow machine, the agent also logs once a minute that the script is still running.
    let lines: Vec<&str> = lines
        .filter(|line| !line.contains("has been running for"))
        .collect();
    let about = |words: &str| lines.iter().filter(|line| line.contains(words)).count();
    assert_eq!(about("slow, execution exceeding 1s"), 1, "{lines:#?}");
    assert_eq!(
        about(
            "is too slow: 4096 events are queued and 1 were dropped so far; set \
             event_handler_timeout"
        ),
        1,
        "{lines:#?}"
    );
    assert_eq!(lines.len(), 2, "{lines:#?}");
}

#[test]
fn a_handler_with_a_time_limit_is_ended_and_the_next_event_gets_its_turn() {
    let hang = Hang::new();
    let file = Scratch::new();
    let metrics_addr = free_address("127.0.0.42");
    let script = format!(
        "echo $SERF_USER_EVENT >> {}; {}",
        file.path(),
        hang.script()
    );
    let agent = Agent::start(&[
        "-event-handler-timeout=6s",
        &format!("-metrics-addr={metrics_addr}"),
        &format!("-event-handler=user={script}"),
    ]);
    let mut client = agent.client();
    client.ask(2, &event("one", ""), 1);
    client.ask(3, &event("two", ""), 1);
    assert_eq!(file.wait_for("two"), "one\ntwo\n");
    agent.wait_for("was killed after 6s, 1 times so far");
    wait_for("two kills", || {
        let found = metrics(&metrics_addr);
        ensure!(
            sample(&found, "thane_handler_kills_total{") >= 2.0,
            "{found}"
        );
        Ok(())
    });
    assert_eq!(
        agent.output().matches("was killed after").count(),
        1,
        "at most one log line per minute"
    );
}

/// A worker that a script started is killed with the script, even if it has closed its output and
/// ignores SIGTERM.
#[test]
fn nothing_that_a_script_started_outlives_its_time_limit() {
    let alive = Hang::new();
    let worker = format!(
        "trap \"\" TERM; exec 3>{} >/dev/null 2>&1; echo up >&3; while :; do sleep 1; done",
        alive.path.display()
    );
    let script = format!("sh -c '{worker}' & wait");
    let agent = Agent::start(&[
        "-event-handler-timeout=6s",
        &format!("-event-handler=user={script}"),
    ]);
    let mut lines = BufReader::new(fs::File::open(&alive.path).unwrap());
    agent.client().ask(2, &event("e", ""), 1);
    let (tell, told) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        for line in 0..2 {
            let mut printed = String::new();
            let length = lines.read_line(&mut printed).unwrap();
            if tell.send((length, printed)).is_err() || length == 0 {
                return line;
            }
        }
        2
    });
    assert_eq!(
        told.recv_timeout(DEADLINE).expect("the worker came up").1,
        "up\n"
    );
    // The pipe reaches end-of-file once no process has it open for writing.
    drop(alive);
    assert_eq!(
        told.recv_timeout(DEADLINE).expect("the worker is gone").0,
        0
    );
}

/// Without a timeout, a script outlives its agent, as in Serf, since the script may be restarting
/// the agent. With a timeout it is stopped, because nothing would enforce the timeout afterward.
#[test]
fn a_script_outlives_its_agent_unless_it_has_a_time_limit() {
    for limit in [None, Some("-event-handler-timeout=1h")] {
        let alive = Hang::new();
        let go = Hang::new();
        // The script holds the first pipe open for as long as it runs.
        let script = format!(
            "exec 3>{}; echo up >&3; read go <{}; echo on >&3",
            alive.path.display(),
            go.path.display()
        );
        let mut flags = vec![format!("-event-handler=user={script}")];
        flags.extend(limit.map(str::to_owned));
        let agent = Agent::start(&flags.iter().map(String::as_str).collect::<Vec<_>>());
        let mut lines = BufReader::new(fs::File::open(&alive.path).unwrap());
        agent.client().ask(2, &event("e", ""), 1);
        let mut printed = String::new();
        lines.read_line(&mut printed).unwrap();
        agent.signal("TERM");
        let (status, output) = agent.wait();
        assert_eq!(status.code(), Some(1), "{output}");
        (&go.held).write_all(b"go\n").unwrap();
        let expected = if limit.is_some() { "" } else { "on\n" };
        let mut rest = String::new();
        // From now on only the script has it open for writing.
        drop(alive);
        lines.read_to_string(&mut rest).unwrap();
        assert_eq!(rest, expected, "with {limit:?}");
    }
}

#[test]
fn filters_choose_and_an_event_that_passes_two_runs_twice() {
    let file = Scratch::new();
    let agent = Agent::start(&[
        &format!(
            "-event-handler=user,user:deploy=echo hit $SERF_USER_EVENT >> {}",
            file.path()
        ),
        &format!("-event-handler=query=echo never >> {}", file.path()),
    ]);
    let mut client = agent.client();
    client.ask(2, &event("deploy", ""), 1);
    client.ask(3, &event("other", ""), 1);
    assert_eq!(
        file.wait_for("other"),
        "hit deploy\nhit deploy\nhit other\n"
    );
}

#[test]
fn the_agents_own_leave_still_reaches_the_handlers() {
    let file = Scratch::new();
    let agent = Agent::start(&[
        "-node=alpha",
        &format!("-event-handler=member-leave=cat >> {}", file.path()),
    ]);
    agent.signal("INT");
    let (status, output) = agent.wait();
    assert_eq!(status.code(), Some(0), "{output}");
    assert_eq!(file.wait_for("alpha"), "alpha\t127.0.0.1\t\t\n");
}
