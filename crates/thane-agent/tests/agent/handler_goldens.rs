//! Replays recordings of Serf's event handlers with Thane's agent. See `vectors/README.md`.

use std::collections::BTreeMap;
use std::fs;
use std::process::Command;
use std::sync::Mutex;
use std::thread;
use std::time::Duration;

use serde::Deserialize;
use tempfile::{TempDir, tempdir};
use thane_test_support::{TempDirExt as _, poll, wait_for};
use thane_wire::rpc::{Query, Request};

use crate::support::rpc::{Client, hex, unhex};
use crate::support::{Agent, DEADLINE};

#[derive(Deserialize)]
struct Recorded {
    behaviour: Vec<Behaviour>,
    environments: Vec<Environment>,
}

#[derive(Deserialize)]
struct Behaviour {
    name: String,
    versions: Vec<String>,
    handlers: Vec<String>,
    actions: Vec<Action>,
    files: BTreeMap<String, String>,
    log: Vec<String>,
}

#[derive(Deserialize)]
struct Action {
    argv: Vec<String>,
    exit_code: i32,
    stdout: String,
}

#[derive(Clone, Deserialize)]
struct Environment {
    name: String,
    versions: Vec<String>,
    environ: Vec<String>,
    stdin: String,
}

fn recorded() -> Recorded {
    serde_json::from_str(include_str!("vectors/handlers.json")).unwrap()
}

/// The number of cases that run concurrently.
const AT_ONCE: usize = 4;

/// An intentional difference from Serf.
enum Differs {
    /// Handlers run concurrently, and each sees its events in order.
    Lanes,
    /// The agent does not wait for a background job.
    JobGoesOn,
    /// A query gets its response while another handler's script is running.
    NotHeldUp,
    /// The response comes from the handler that finishes first, not from the first one in the
    /// configuration.
    FirstDone,
    /// Truncated output is reported.
    TruncationTold,
    /// An RPC client receives a query while its handler is running. A separate test covers this.
    StreamFirst,
}

fn differs(name: &str) -> Option<Differs> {
    Some(match name {
        "sequential" => Differs::Lanes,
        "background_child_holds_pipe" => Differs::JobGoesOn,
        "blocks_query_events" => Differs::NotHeldUp,
        "query_two_handlers" => Differs::FirstDone,
        "output_truncated" | "query_output_truncated" => Differs::TruncationTold,
        "rpc_and_handler_both_answer" => Differs::StreamFirst,
        _ => return None,
    })
}

#[test]
fn handlers_match_the_serf_recordings() {
    let recorded = recorded().behaviour;
    let next = Mutex::new(recorded.iter());
    thread::scope(|scope| {
        for _worker in 0..AT_ONCE {
            scope.spawn(|| {
                loop {
                    let case = next.lock().unwrap().next();
                    let Some(case) = case else { return };
                    Replay::of(case).check(case);
                }
            });
        }
    });
    let count = |cases: &mut dyn Iterator<Item = &Behaviour>| -> usize {
        cases.map(|case| case.versions.len()).sum()
    };
    let cases = count(&mut recorded.iter());
    let listed = count(&mut recorded.iter().filter(|case| differs(&case.name).is_some()));
    eprintln!(
        "compat: agent event handlers | cases={cases} same={} listed={listed}",
        cases - listed
    );
}

/// The result of replaying a case.
struct Replay {
    stdouts: Vec<String>,
    files: BTreeMap<String, String>,
    log: Vec<String>,
}

impl Replay {
    fn of(case: &Behaviour) -> Self {
        let folder = tempdir().unwrap();
        let mut command = Agent::command(&["-node=alpha", "-log-level=debug"]);
        command.args(
            case.handlers
                .iter()
                .map(|handler| format!("-event-handler={handler}")),
        );
        if case.name == "query_output_truncated" {
            fs::write(
                folder.path().join("limit.json"),
                r#"{"query_response_size_limit": 9000}"#,
            )
            .unwrap();
            command.arg("-config-file=limit.json");
        }
        command.current_dir(folder.path());
        let agent = Agent::run(command);
        // In the recordings, the first command was sent after the handlers had received the initial
        // join.
        agent.wait_for("Received event: member-join");
        let rpc = agent.address("RPC addr");
        let stdouts: Vec<String> = case
            .actions
            .iter()
            .map(|action| act(action, &rpc, &case.name))
            .collect();
        let wanted = case
            .log
            .iter()
            .filter(|line| !is_by_luck(line, case))
            .count();
        let told = |printed: &str| {
            let mut log = told(printed);
            log.retain(|line| !is_by_luck(line, case));
            log
        };
        let differs = differs(&case.name);
        let enough = |log: &[String]| match differs {
            Some(Differs::StreamFirst) => true,
            // The response is not late here, so that log line is missing.
            Some(Differs::NotHeldUp | Differs::JobGoesOn) => log.len() + 1 >= wanted,
            Some(Differs::TruncationTold) => log.len() > wanted,
            _ => log.len() >= wanted,
        };
        agent.wait_until(
            &format!("the log of {}: {:#?}", case.name, case.log),
            |printed| enough(&told(printed)),
        );
        let length =
            |files: &BTreeMap<String, String>| files.values().map(String::len).sum::<usize>();
        // Incomplete files are reported as a difference.
        let (Ok(files) | Err(files)) = poll(DEADLINE, || {
            let names = case.files.keys();
            let files = names
                .map(|name| (name.clone(), folder.read(name)))
                .collect();
            if length(&files) >= length(&case.files) {
                Ok(files)
            } else {
                Err(files)
            }
        });
        // The lines of a multi-line message arrive one by one, so read the log again at the end.
        agent.signal("TERM");
        let (_status, printed) = agent.wait();
        Self {
            stdouts,
            files,
            log: told(&printed),
        }
    }

    fn check(&self, case: &Behaviour) {
        let name = &case.name;
        let same_outputs = || {
            for (found, action) in self.stdouts.iter().zip(&case.actions) {
                assert_eq!(lines(found), lines(&action.stdout), "{name}");
            }
        };
        let same_files = || {
            for (file, content) in &case.files {
                assert_eq!(lines(&self.files[file]), lines(content), "{file} of {name}");
            }
        };
        let mut log = self.log.clone();
        let expected = case.log.iter().filter(|line| !is_by_luck(line, case));
        let mut expected: Vec<String> = expected.map(|line| steady(&named(line, case))).collect();
        match differs(name) {
            None => {
                same_outputs();
                same_files();
            }
            Some(Differs::JobGoesOn) => {
                same_outputs();
                expected.retain(|line| !line.contains("slow, execution exceeding"));
            }
            Some(Differs::Lanes) => {
                // Strip the timestamp.
                let letters: String = self.files["log"]
                    .lines()
                    .filter_map(|line| line.chars().next())
                    .collect();
                assert_eq!(
                    letters.replace('C', ""),
                    "ABAB",
                    "each lane keeps its order"
                );
                assert_eq!(letters.matches('C').count(), 2, "{letters}");
            }
            Some(Differs::NotHeldUp) => {
                let answered = |stdout: &&String| stdout.contains("Response from 'alpha': hi\n");
                assert_eq!(
                    self.stdouts.iter().filter(answered).count(),
                    2,
                    "{:?}",
                    self.stdouts
                );
                let late = |line: &String| line.contains("response is past the deadline");
                expected.retain(|line| !late(line));
            }
            Some(Differs::FirstDone) => {
                let answers = [
                    "Response from 'alpha': first\n",
                    "Response from 'alpha': second\n",
                ];
                let answered = answers
                    .iter()
                    .filter(|answer| self.stdouts[0].contains(**answer))
                    .count();
                assert_eq!(answered, 1, "{:?}", self.stdouts);
                assert!(self.stdouts[0].contains("Total Responses: 1\n"));
            }
            Some(Differs::TruncationTold) => {
                same_outputs();
                let warning = "[WARN] agent: Script 'seq 1 3000' generated 13893 bytes of output, \
                               truncated to 8192";
                expected.push(named(warning, case));
            }
            Some(Differs::StreamFirst) => return,
        }
        log.sort();
        expected.sort();
        assert_eq!(log, expected, "the log of {name}");
    }
}

/// Replaces the script in one of Serf's log lines with its handler's name.
fn named(line: &str, case: &Behaviour) -> String {
    let mut line = line.to_owned();
    for (handler, position) in case.handlers.iter().zip(1..) {
        let (filter, script) = handler.split_once('=').unwrap_or(("", handler));
        let filter = if filter.is_empty() { "*" } else { filter };
        let name = format!("cript '{filter}#{position}'");
        line = line.replace(&format!("cript '{script}'"), &name);
    }
    line
}

/// Whether this line reports a slow script only because of machine load. A script is reliably slow
/// only if it sleeps for more than the one-second threshold, and was also slow in the recording.
fn is_by_luck(line: &str, case: &Behaviour) -> bool {
    let is_certain = || {
        case.log.iter().any(|it| {
            [it.clone(), named(it, case)].iter().any(|it| it == line) && !it.contains("sleep 1")
        })
    };
    line.contains("slow, execution exceeding") && !is_certain()
}

/// Runs a command against the agent, and returns its output.
fn act(action: &Action, rpc: &str, name: &str) -> String {
    let (command, rest) = action.argv.split_first().unwrap();
    // Unless the response is meant to be late, allow extra time for a busy machine.
    let patient = |argument: &String| match argument.as_str() {
        "-timeout=300ms" | "-timeout=1s" if name != "late_response" => "-timeout=3s".to_owned(),
        _ => argument.clone(),
    };
    let output = Command::new(env!("CARGO_BIN_EXE_thane"))
        .env_remove("SERF_RPC_AUTH")
        .arg(command)
        .arg(format!("-rpc-addr={rpc}"))
        .args(rest.iter().map(patient))
        .output()
        .unwrap();
    assert_eq!(
        output.status.code(),
        Some(action.exit_code),
        "{:?} of {name}",
        action.argv
    );
    String::from_utf8(output.stdout).unwrap()
}

/// Acks and responses arrive in any order.
fn lines(text: &str) -> Vec<&str> {
    let mut lines: Vec<&str> = text.lines().collect();
    lines.sort_unstable();
    lines
}

/// Returns the log lines about events and scripts, including their continuation lines.
fn told(printed: &str) -> Vec<String> {
    let mut told: Vec<String> = Vec::new();
    let log = printed
        .split_once("as it occurs:\n\n")
        .map_or("", |(_start, log)| log);
    for line in log.lines() {
        // `    2026/11/21 19:45:38 [INFO] agent: text`
        let is_first = line.starts_with("    2") && line.get(24..25) == Some("[");
        match (is_first, told.last_mut()) {
            (true, _) => told.push(line[24..].to_owned()),
            (false, Some(last)) if !line.is_empty() && !line.starts_with("==> ") => {
                last.push('\n');
                last.push_str(line);
            }
            _ => {}
        }
    }
    let about = [
        "Script '",
        "Event '",
        "Error invoking",
        "Failed to respond",
        "Received event",
        "Requesting ",
    ];
    told.retain(|line| {
        let text = line
            .split_once("] agent: ")
            .map_or("", |(_level, text)| text);
        about.iter().any(|start| text.starts_with(start))
    });
    told.iter().map(|line| steady(line)).collect()
}

/// Each shell words its "command not found" error differently.
fn steady(line: &str) -> String {
    match line.split_once("script output: /bin/sh: ") {
        Some((start, end)) if end.ends_with("not found") => {
            format!("{start}script output: not found")
        }
        _ => line.to_owned(),
    }
}

fn query(name: &str, payload: &[u8], timeout: Duration) -> Request {
    let payload = (!payload.is_empty()).then(|| payload.to_vec());
    let timeout_ns = timeout.as_nanos() as i64;
    Request::Query(Query {
        name: name.to_owned(),
        payload,
        timeout_ns,
        ..Query::default()
    })
}

/// In Serf, a client's stream receives a query only after the handlers have finished. In Thane, the
/// client gets it first.
#[test]
fn the_first_response_wins_between_a_client_and_a_handler() {
    let agent = Agent::start(&[
        "-node=alpha",
        "-log-level=debug",
        "-event-handler=query=sleep 3; echo handler",
    ]);
    let mut client = agent.client();
    client.ask(
        2,
        &Request::Stream {
            filter: "query".to_owned(),
            immediate: false,
        },
        1,
    );
    let mut asker = agent.client();
    asker.ask(2, &query("q", b"", Duration::from_secs(30)), 1);
    let event = client.take_until(|value| value["Event"] == "query");
    let id = event["ID"].as_u64().unwrap();
    let answer = client.ask(
        3,
        &Request::Respond {
            id,
            payload: Some(b"client".to_vec()),
        },
        1,
    );
    assert_eq!(answer, [serde_json::json!({"Error": "", "Seq": 3})]);
    let response = asker.take_until(|value| value["Type"] == "response");
    assert_eq!(response["Payload"]["$bin"], hex(b"client"));
    agent.wait_for(
        "[WARN] agent: Failed to respond to query 'query: q': failed to respond to key query: \
         response already sent",
    );
}

/// Dumps everything that the agent itself passes to a script, excluding the inherited environment.
const DUMP: &str = "{ env | grep -E '^(SERF_|OUTER=)' | sort; echo ---; od -An -v -tx1 | tr -d ' \\n'; echo; echo \
     ===; } >> dump";

#[test]
fn script_input_matches_the_serf_recordings() {
    let folder = tempdir().unwrap();
    let mut command = Agent::command(&[
        "-node=alpha",
        "-tag=role=web",
        "-tag=my-tag.x=v 1",
        "-tag=Dc=east=1",
        "-tag=a-b=1",
        "-tag=a_b=2",
    ]);
    command
        .arg(format!("-event-handler={}", DUMP.replacen('{', "*={", 1)))
        .current_dir(folder.path());
    let alpha = Agent::run(command);
    let mut client = alpha.client();
    let mut story = Story {
        folder: &folder,
        seen: 0,
    };
    let recorded = recorded().environments;
    let mut same = 0;
    let mut expect = |names: &[&str]| {
        for name in names {
            let case = recorded.iter().find(|case| case.name == *name).unwrap();
            story.next(case);
            same += case.versions.len();
        }
    };
    expect(&["member-join_self"]);
    let beta = Agent::start(&[
        "-node=be ta",
        "-tag=role=d\tb",
        "-tag=note=line1\nline2\tx",
        "-tag=comma=a,b=c",
    ]);
    let gamma = Agent::start(&["-node=gamma"]);
    // These two join each other first, so that alpha learns of both at the same time.
    let join = || Request::Join {
        existing: Some(vec![beta.address("Bind addr")]),
        replay: false,
    };
    assert_eq!(
        gamma.client().ask(2, &join(), 2)[1],
        serde_json::json!({"Num": 1})
    );
    beta.wait_for("EventMemberJoin: gamma");
    assert_eq!(client.ask(2, &join(), 2)[1], serde_json::json!({"Num": 1}));
    expect(&["member-join_two"]);
    let tags = Some([("x".to_owned(), "1".to_owned())].into());
    gamma
        .client()
        .ask(2, &Request::Tags { tags, delete: None }, 1);
    expect(&["member-update"]);
    tell_events(&mut client, &mut expect);
    for (seq, payload, name) in [(20, &b"15m"[..], "query"), (21, b"", "query_nopayload")] {
        client.ask(seq, &query("load", payload, Duration::from_millis(200)), 1);
        expect(&[name]);
        client.take_until(|value| value["Type"] == "done");
    }
    drop(beta);
    expect(&["member-failed"]);
    client.ask(
        30,
        &Request::ForceLeave {
            node: "be ta".to_owned(),
            prune: false,
        },
        1,
    );
    expect(&["member-leave_forced"]);
    client.ask(
        31,
        &Request::ForceLeave {
            node: "be ta".to_owned(),
            prune: true,
        },
        1,
    );
    expect(&["member-reap"]);
    gamma.signal("INT");
    expect(&["member-leave"]);
    alpha.signal("INT");
    // Serf's agent exits before the script has read its input, if the script runs at all. Thane's
    // agent waits for the script.
    let own_leave = recorded
        .iter()
        .find(|case| case.name == "member-leave_self")
        .unwrap();
    assert_eq!(own_leave.stdin, "");
    let stdin = hex(b"alpha\t127.0.0.1\tweb\tDc=east=1,a-b=1,a_b=2,my-tag.x=v 1,role=web\n");
    story.next(&Environment {
        stdin,
        ..own_leave.clone()
    });
    let cases: usize = recorded.iter().map(|case| case.versions.len()).sum();
    let listed = own_leave.versions.len();
    assert_eq!(same + listed, cases, "no case is left out");
    eprintln!(
        "compat: agent event handlers, what scripts see | cases={cases} same={same} listed={listed}"
    );
}

fn tell_events(client: &mut Client, expect: &mut impl FnMut(&[&str])) {
    let events: [(&str, &str, &[u8], bool); 6] = [
        ("user_coalesced", "deploy", b"v1", true),
        ("user_newline", "deploy", b"v1\n", false),
        ("user_nopayload", "restart", b"", false),
        ("user_emptypayload", "restart", b"", false),
        ("user_special", "na me=x", b"a\tb\nc", false),
        ("user_binary", "bin", b"\0\xff\n\0", false),
    ];
    for (seq, (case, name, payload, coalesce)) in (10..).zip(events) {
        // One event has no payload, and another has an empty payload.
        let payload = (case != "user_nopayload").then(|| payload.to_vec());
        client.ask(
            seq,
            &Request::Event {
                name: name.to_owned(),
                payload,
                coalesce,
            },
            1,
        );
        expect(&[case]);
    }
}

/// The output of the scripts, in order.
struct Story<'a> {
    folder: &'a TempDir,
    seen: usize,
}

impl Story<'_> {
    fn next(&mut self, case: &Environment) {
        let dump = wait_for(&format!("the script of {}", case.name), || {
            let all = self.folder.read("dump");
            let mut dumps = all
                .split_inclusive("===\n")
                .filter(|dump| dump.ends_with("===\n"));
            dumps.nth(self.seen).map(str::to_owned).ok_or(all.clone())
        });
        self.seen += 1;
        let (environ, stdin) = dump.trim_end_matches("===\n").split_once("---\n").unwrap();
        // Two tags map to the same variable, and either may win.
        let variables = |variables: &mut dyn Iterator<Item = String>| -> Vec<String> {
            let mut variables: Vec<String> = variables
                .map(|variable| variable.replace("SERF_TAG_A_B=2", "SERF_TAG_A_B=1"))
                .collect();
            variables.sort();
            variables
        };
        let found = variables(&mut environ.lines().map(str::to_owned));
        assert_eq!(
            found,
            variables(&mut case.environ.iter().cloned()),
            "{}",
            case.name
        );
        let sorted = |bytes: Vec<u8>| -> Vec<Vec<u8>> {
            // Tags come in any order. A tag may contain a comma, but it is then split the same way
            // on both sides.
            let mut parts: Vec<Vec<u8>> = bytes
                .split(|byte| matches!(byte, b',' | b'\t' | b'\n'))
                .map(<[u8]>::to_vec)
                .collect();
            parts.sort();
            parts
        };
        assert_eq!(
            sorted(unhex(stdin.trim_end())),
            sorted(unhex(&case.stdin)),
            "{}",
            case.name
        );
    }
}
