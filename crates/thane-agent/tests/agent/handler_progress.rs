//! What handlers receive across restarts, crashes and reloads of an agent with a data directory.

use std::fs;

use serde_json::json;
use tempfile::{TempDir, tempdir};
use thane_test_support::{TempDirExt as _, ensure, wait_for};
use thane_wire::rpc::{Query, Request};

use crate::support::commands::{thane, try_command, wait_for_output};
use crate::support::{Agent, agent, loopback};
use crate::topics::{publish_lines, wait_for_topic};

/// The directory and the port that an agent keeps across its restarts.
struct Host {
    directory: TempDir,
    port: u16,
}

impl Host {
    fn new() -> Self {
        Self {
            directory: tempdir().unwrap(),
            port: loopback::short_port(),
        }
    }

    fn configure(&self, handlers: &[&str]) {
        let config = json!({"event_handlers": handlers, "data_dir": self.directory.file("data")});
        self.directory.write("config.json", &config.to_string());
    }

    fn start(&self, seed: Option<&Agent>) -> Agent {
        let agent = self.spawn(seed);
        agent.wait_for("==> Log data will now stream in as it occurs:");
        agent
    }

    fn spawn(&self, seed: Option<&Agent>) -> Agent {
        let bind = format!("-bind=127.0.0.1:{}", self.port);
        let config = format!("-config-file={}", self.directory.file("config.json"));
        let join = seed.map(|seed| format!("-join={}", seed.address("Bind addr")));
        let mut flags = vec!["-node=host", &bind, &config];
        flags.extend(join.as_deref());
        Agent::spawn(&flags)
    }

    /// Returns a handler that appends its input to the file `log`, and then runs `rest`.
    fn handler(&self, filter: &str, log: &str, rest: &str) -> String {
        let directory = self.directory.path().display();
        format!("{filter}=cd {directory}; input=$(cat); echo \"$input\" >> {log}; {rest}")
    }

    /// Returns a handler that runs until the test calls [`Self::open`], or its agent has exited.
    fn gated(&self, filter: &str, log: &str) -> String {
        let wait = "until [ -e open ]; do kill -0 $PPID || exit; sleep 0.05; done";
        self.handler(filter, log, wait)
    }

    fn open(&self) {
        self.directory.write("open", "");
    }

    /// Waits until a log ends with the last of these lines, and checks all of them.
    fn expect(&self, log: &str, lines: &str) {
        let lines: Vec<_> = lines.split_whitespace().collect();
        let found = wait_for(&format!("{lines:?} in {log}"), || {
            let found = self.directory.read(log);
            let is_long_enough = found.lines().count() >= lines.len();
            ensure!(is_long_enough, "{found}");
            Ok(found)
        });
        assert_eq!(found.lines().collect::<Vec<_>>(), lines, "{log}");
    }

    /// Waits until the saved progress mentions this text.
    fn wait_until_saved(&self, text: &str) {
        wait_for(&format!("{text:?} on disk"), || {
            let found = self.directory.read("data/handlers.log");
            ensure!(found.contains(text), "{found}");
            Ok(())
        });
    }
}

fn run(agent: &Agent, words: &[&str]) {
    let (is_ok, printed) = thane(agent, words);
    assert!(is_ok, "{words:?}: {printed}");
}

fn send(agent: &Agent, name: &str, payload: &str) {
    run(agent, &["event", "-coalesce=false", name, payload]);
}

fn terminate(agent: Agent) {
    agent.signal("TERM");
    agent.wait();
}

fn numbers(range: std::ops::Range<u32>) -> String {
    let lines: Vec<_> = range.map(|number| number.to_string()).collect();
    lines.join("\n")
}

#[test]
fn waiting_events_survive_a_restart_and_queries_do_not() {
    let host = Host::new();
    host.configure(&[&host.gated("user,query", "log")]);
    let agent = host.start(None);
    send(&agent, "e", "1");
    host.expect("log", "1");
    let query = Query {
        name: "q".to_owned(),
        payload: Some(b"query".to_vec()),
        timeout_ns: 60_000_000_000,
        ..Query::default()
    };
    agent.client().ask(2, &Request::Query(query), 1);
    agent.wait_for("Received event: query: q");
    send(&agent, "e", "2");
    run(&agent, &["event", "coalesced", "3"]);
    terminate(agent);

    host.open();
    let agent = host.start(None);
    agent.wait_for("running it once more");
    host.expect("log", "1 1 2 3");
    terminate(agent);
    let agent = host.start(None);
    send(&agent, "e", "4");
    host.expect("log", "1 1 2 3 4");
}

#[test]
fn a_crash_loses_no_event_that_waited_for_its_handler_or_for_coalescing() {
    let host = Host::new();
    host.configure(&[&host.gated("user", "log")]);
    let mut agent = host.start(None);
    send(&agent, "e", "1");
    host.expect("log", "1");
    send(&agent, "e", "2");
    run(&agent, &["event", "coalesced", "3"]);
    host.wait_until_saved("coalesced");
    agent.kill();

    host.open();
    let _agent = host.start(None);
    host.expect("log", "1 1 2 3");
}

#[test]
fn a_topic_handler_continues_after_a_crash_with_what_it_has_missed() {
    let seed = agent("seed", None, &[]);
    run(&seed, &["topics", "create", "t", "-stop=anti-entropy"]);
    run(&seed, &["publish", "t", "history"]);
    let host = Host::new();
    host.configure(&[&host.gated("topic:t", "log")]);
    let mut agent = host.start(Some(&seed));
    wait_for_topic(&agent, "t");
    run(&agent, &["subscribe", "t", "-from=oldest", "-count=1"]);
    // More than a lane queues.
    assert!(publish_lines(&agent, "t", numbers(0..80).as_bytes()));
    host.expect("log", "0");
    agent.kill();
    run(&seed, &["publish", "t", "meanwhile"]);

    host.open();
    let _agent = host.start(Some(&seed));
    host.expect("log", &format!("0 {} meanwhile", numbers(0..80)));
}

/// The crash leaves a position that precedes the history, which the agent has fetched since.
#[test]
fn a_crash_does_not_bring_a_new_handler_the_history_of_its_topic() {
    let seed = agent("seed", None, &[]);
    run(&seed, &["topics", "create", "t", "-stop=anti-entropy"]);
    run(&seed, &["publish", "t", "history"]);
    let host = Host::new();
    host.configure(&[&host.handler("topic:t", "log", "")]);
    let mut agent = host.start(Some(&seed));
    wait_for_topic(&agent, "t");
    run(&agent, &["subscribe", "t", "-from=oldest", "-count=1"]);
    agent.kill();

    let agent = host.start(Some(&seed));
    run(&agent, &["publish", "t", "new"]);
    host.expect("log", "new");
}

#[test]
fn a_handler_gets_the_messages_of_a_topic_that_was_created_while_its_agent_was_down() {
    let seed = agent("seed", None, &[]);
    let host = Host::new();
    host.configure(&[&host.handler("topic:t", "log", "")]);
    terminate(host.start(Some(&seed)));
    run(&seed, &["topics", "create", "t"]);
    run(&seed, &["publish", "t", "first"]);
    let _agent = host.start(Some(&seed));
    host.expect("log", "first");
}

#[test]
fn a_run_that_kills_its_agent_is_repeated_once_and_then_reported() {
    for (filter, command) in [
        ("user", &["event", "-coalesce=false", "e"][..]),
        ("topic:t", &["publish", "t"]),
        ("store:k", &["kv", "-store", "put", "k"]),
    ] {
        let seed = agent("seed", None, &[]);
        run(&seed, &["topics", "create", "t"]);
        let host = Host::new();
        let reboot = "[ $input != reboot ] || kill -9 $PPID";
        host.configure(&[&host.handler(filter, "log", reboot)]);
        let mut agent = host.start(Some(&seed));
        wait_for_topic(&agent, "t");
        // This waits for the store to load. A new handler does not run for the keys that it loads.
        run(&agent, &["kv", "-store", "put", "other", "x"]);
        let trigger = |input| run(&seed, &[command, &[input]].concat());
        trigger("first");
        host.expect("log", "first");
        // A clean restart, after which every kind of handler has its record on disk.
        terminate(agent);
        agent = host.start(Some(&seed));
        trigger("reboot");
        agent.exit_status();
        host.spawn(Some(&seed)).exit_status();

        let agent = host.start(Some(&seed));
        agent.wait_for("was interrupted twice");
        wait_for_output(&agent, &["doctor", "-format=json"], "was interrupted twice");
        trigger("next");
        host.expect("log", "first reboot reboot next");
    }
}

#[test]
fn a_script_that_gets_the_same_signal_as_its_agent_is_repeated() {
    let host = Host::new();
    let shut_down = "[ -e open ] || kill -TERM $PPID $$";
    host.configure(&[&host.handler("user", "log", shut_down)]);
    let agent = host.start(None);
    // The agent may stop before it responds.
    thane(&agent, &["event", "-coalesce=false", "e", "1"]);
    agent.wait();
    host.open();
    let _agent = host.start(None);
    host.expect("log", "1 1");
}

#[test]
fn a_run_that_fails_is_not_repeated() {
    let host = Host::new();
    host.configure(&[&host.handler("user", "log", "[ $input != 1 ]")]);
    let agent = host.start(None);
    send(&agent, "e", "1");
    agent.wait_for("exit status 1");
    terminate(agent);
    let agent = host.start(None);
    send(&agent, "e", "2");
    host.expect("log", "1 2");
}

#[test]
fn progress_follows_the_filter_and_the_command() {
    for (filter, command) in [
        ("user", &["event", "-coalesce=false", "e"][..]),
        ("topic:t", &["publish", "t"]),
    ] {
        let host = Host::new();
        let slow = host.gated(filter, "slow");
        let [fast, new] = ["fast", "new"].map(|log| host.handler(filter, log, ""));
        host.configure(&[&slow, &fast]);
        let agent = host.start(None);
        run(&agent, &["topics", "create", "t"]);
        let trigger = |agent: &Agent, input| run(agent, &[command, &[input]].concat());
        trigger(&agent, "1");
        trigger(&agent, "2");
        host.expect("fast", "1 2");
        host.expect("slow", "1");
        host.configure(&[&fast, &slow]);
        run(&agent, &["reload"]);
        trigger(&agent, "3");
        terminate(agent);

        host.open();
        host.configure(&[&new, &slow, &fast]);
        let agent = host.start(None);
        host.expect("slow", "1 1 2 3");
        trigger(&agent, "4");
        host.expect("new", "4");
        host.expect("fast", "1 2 3 4");
    }
}

#[test]
fn a_replaced_topic_handler_finishes_its_backlog_before_its_successor_starts() {
    let host = Host::new();
    host.configure(&[&host.gated("topic:t", "old")]);
    let agent = host.start(None);
    run(&agent, &["topics", "create", "t"]);
    assert!(publish_lines(&agent, "t", numbers(0..80).as_bytes()));
    host.expect("old", "0");
    host.configure(&[&host.handler("topic:t", "new", "")]);
    run(&agent, &["reload"]);
    run(&agent, &["publish", "t", "after"]);
    host.open();
    host.expect("new", "after");
    host.expect("old", &numbers(0..80));
}

#[test]
fn without_handlers_nothing_is_saved() {
    let host = Host::new();
    host.configure(&["query=true"]);
    let agent = host.start(None);
    send(&agent, "e", "1");
    run(&agent, &["query", "-timeout=100ms", "q"]);
    terminate(agent);
    let names = fs::read_dir(host.directory.file("data")).unwrap();
    let names: Vec<_> = names.map(|entry| entry.unwrap().file_name()).collect();
    let is_of_handlers = |name: &std::ffi::OsString| name.to_string_lossy().starts_with("handlers");
    assert!(!names.iter().any(is_of_handlers), "{names:?}");
}

#[test]
fn the_cursor_that_subscribe_prints_is_exact_on_another_agent() {
    let here = agent("here", None, &[]);
    run(&here, &["topics", "create", "t"]);
    let there = agent("there", Some(&here), &[]);
    wait_for_topic(&there, "t");
    assert!(publish_lines(&here, "t", b"1\n2\n"));
    let first = ["subscribe", "t", "-from=oldest", "-count=1", "-format=json"];
    let first: serde_json::Value = serde_json::from_str(&thane(&here, &first).1).unwrap();
    let from = format!("-from={}", first["cursor"].as_str().unwrap());
    assert_eq!(
        try_command(&there, &["subscribe", "t", &from, "-count=1"]),
        (true, "2\n".to_owned())
    );
}
