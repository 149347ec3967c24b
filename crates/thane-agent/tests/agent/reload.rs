//! SIGHUP while the agent is idle, under load, and still joining, and other signals during startup.

use std::fs;
use std::net::TcpListener;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tempfile::{TempDir, tempdir};
use thane_test_support::{ensure, wait_for};
use thane_wire::rpc::Request;

use crate::support::Agent;
use crate::support::commands::try_command;
use crate::support::rpc::Client;

/// A directory with a configuration file that can be replaced.
struct Config {
    directory: TempDir,
}

impl Config {
    fn new(text: &str) -> Self {
        let directory = tempdir().unwrap();
        let config = Self { directory };
        config.replace(text);
        config
    }

    fn path(&self, name: &str) -> String {
        self.directory.path().join(name).display().to_string()
    }

    /// Replaces the file atomically, so that the agent never reads a partial file.
    fn replace(&self, text: &str) {
        fs::write(self.path("new"), text).unwrap();
        fs::rename(self.path("new"), self.path("c.json")).unwrap();
    }

    fn flag(&self) -> String {
        format!("-config-file={}", self.path("c.json"))
    }
}

fn ok(seq: u64) -> Value {
    json!({"Error": "", "Seq": seq})
}

fn send_event(client: &mut Client, seq: u64, name: &str) {
    let event = Request::Event {
        name: name.to_owned(),
        payload: Vec::new().into(),
        coalesce: false,
    };
    assert_eq!(client.ask(seq, &event, 1), [ok(seq)]);
}

fn reloads(output: &str) -> usize {
    output.matches("agent: configuration reloaded").count()
}

/// Waits until this round's configuration is in effect, as shown by its tag.
fn wait_for_round(client: &mut Client, seq: &mut u64, round: u64) {
    wait_for(&format!("round {round}"), || {
        let stats = client.ask(*seq, &Request::Stats, 2);
        *seq += 1;
        ensure!(
            stats[1]["tags"] == json!({"round": round.to_string()}),
            "{}",
            stats[1]
        );
        Ok(())
    });
}

/// Each event goes only to the handlers that were configured when it occurred, and the last
/// configuration stays in effect.
#[test]
fn reloads_under_load_lose_no_event_and_the_last_configuration_wins() {
    const ROUNDS: u64 = 20;
    const EVENTS_A_ROUND: u64 = 5;
    let config = Config::new("{}");
    let text = |round: u64| {
        let ran = config.path("ran");
        let slow = config.path("slow");
        format!(
            r#"{{"tags": {{"round": "{round}"}}, "log_level": "debug",
                "event_handlers": ["user:load=echo {round} >> {ran}", "user:slow=echo {round} >> {slow}; exec sleep 1000"]}}"#
        )
    };
    config.replace(&text(0));
    let agent = Agent::start(&[
        "-node=alpha",
        &config.flag(),
        "-event-handler=user:end=true",
    ]);
    let mut client = agent.client();
    // A script that never exits must not block the reload.
    send_event(&mut client, 2, "slow");
    agent.wait_for("Received event: user-event: slow");
    let mut seq = 3;
    for round in 1..=ROUNDS {
        config.replace(&text(round));
        agent.signal("HUP");
        for _ in 0..EVENTS_A_ROUND {
            send_event(&mut client, seq, "load");
            seq += 1;
        }
        // Pending signals are merged, and every other round does not wait at all. So wait for the
        // new configuration to take effect, rather than counting reloads.
        if round % 2 == 0 {
            wait_for_round(&mut client, &mut seq, round);
        }
    }
    let wanted = ROUNDS * EVENTS_A_ROUND;
    let ran = || fs::read_to_string(config.path("ran")).unwrap_or_default();
    wait_for(&format!("{wanted} scripts"), || {
        let count = ran().lines().count();
        ensure!(count >= wanted as usize, "{count} ran:\n{}", agent.output());
        Ok(())
    });
    assert_eq!(
        ran().lines().count() as u64,
        wanted,
        "no event was handled twice"
    );
    let rounds: Vec<u64> = ran().lines().map(|line| line.parse().unwrap()).collect();
    assert!(rounds.iter().all(|round| *round <= ROUNDS));
    wait_for_round(&mut client, &mut seq, ROUNDS);
    // The handlers from the last reload are the active ones.
    send_event(&mut client, seq, "load");
    agent.wait_until("the last event", |_output| {
        ran().lines().count() as u64 > wanted
    });
    assert_eq!(ran().lines().last(), Some(ROUNDS.to_string().as_str()));
    // Kill the slow script, so that it does not outlive the test.
    let scripts = std::process::Command::new("pgrep")
        .arg("-P")
        .arg(agent.id().to_string())
        .output();
    for script in String::from_utf8(scripts.unwrap().stdout).unwrap().lines() {
        // The script may have exited already.
        _ = std::process::Command::new("kill").arg(script).status();
    }
}

#[test]
fn a_reload_changes_how_an_interrupt_is_handled() {
    let config = Config::new("{}");
    let agent = Agent::start(&[&config.flag()]);
    config.replace(r#"{"skip_leave_on_interrupt": true}"#);
    agent.signal("HUP");
    agent.wait_until("the reload", |output| reloads(output) == 1);
    agent.signal("INT");
    let (status, output) = agent.wait();
    assert_eq!(status.code(), Some(1), "{output}");
    assert!(!output.contains("requesting graceful leave"), "{output}");
}

#[test]
fn settings_that_need_a_restart_are_kept_and_named() {
    let config = Config::new(r#"{"rpc_auth": "old", "start_join": [], "retry_join": []}"#);
    let agent = Agent::start(&[&config.flag()]);
    config.replace(
        r#"{"rpc_auth": "new", "bind": "127.0.0.9", "advertise_networks": ["lan"], "leave_on_terminate": true,
            "retry_join": ["127.0.0.1:1"]}"#,
    );
    agent.signal("HUP");
    let output = agent
        .wait_for("[INFO] agent: configuration reloaded; restart the agent to apply changes to ");
    let line = output
        .lines()
        .find(|line| line.contains("configuration reloaded"))
        .unwrap();
    for key in ["advertise_networks", "retry_join"] {
        assert!(line.contains(key), "{key} is not named: {line}");
    }
    assert!(!line.contains("leave_on_terminate"), "{line}");
    let mut client = agent.client();
    for (seq, key, expected) in [(2, "old", "Invalid authentication token"), (3, "new", "")] {
        let answer = client.ask(
            seq,
            &Request::Auth {
                key: key.to_owned(),
            },
            1,
        );
        assert_eq!(answer, [json!({"Error": expected, "Seq": seq})]);
    }
    assert!(
        !agent.output().contains("joining: [127.0.0.1:1]"),
        "a reload does not join again"
    );
}

/// These signals would kill Serf's agent. The seed here accepts the connection and never responds.
#[test]
fn signals_are_handled_normally_during_the_first_join() {
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let join = format!("-join={}", silent.local_addr().unwrap());
    let config = Config::new("{}");
    let start = || {
        let agent = Agent::spawn(&["-profile=wan", &join, &config.flag()]);
        let (connection, _from) = silent.accept().unwrap();
        (agent, connection)
    };
    let (agent, _connection) = start();
    // In the meantime the agent serves clients, as Serf's does, and lists only itself.
    let members = agent.client().ask(2, &Request::Members, 2);
    assert_eq!(members[1]["Members"].as_array().unwrap().len(), 1);
    config.replace(r#"{"leave_on_terminate": true}"#);
    agent.signal("HUP");
    agent.wait_for("==> Caught signal: hangup\n==> Reloading configuration...\n");
    agent.signal("TERM");
    let (status, output) = agent.wait();
    assert_eq!(status.code(), Some(0), "{output}");
    assert!(
        output.contains("[INFO] agent: configuration reloaded"),
        "{output}"
    );
    assert!(
        output.contains("requesting graceful leave from Serf"),
        "{output}"
    );
    assert!(!output.contains("Join completed"), "{output}");

    let (agent, _connection) = start();
    agent.signal("INT");
    let (status, output) = agent.wait();
    assert_eq!(status.code(), Some(0), "{output}");

    config.replace("{}");
    let (agent, _connection) = start();
    agent.signal("TERM");
    let (status, output) = agent.wait();
    assert_eq!(status.code(), Some(1), "{output}");
}

/// Reading from a pipe without a writer blocks, like reading from a hung disk.
#[test]
fn a_file_that_cannot_be_read_to_its_end_holds_up_no_agent() {
    let config = Config::new("{}");
    let agent = Agent::start(&["-node=alpha", &config.flag()]);
    let made = std::process::Command::new("mkfifo")
        .arg(config.path("new"))
        .status()
        .unwrap();
    assert!(made.success());
    fs::rename(config.path("new"), config.path("c.json")).unwrap();
    agent.signal("HUP");
    agent.wait_for("Reloading configuration...");
    let begun = Instant::now();
    send_event(&mut agent.client(), 2, "alive");
    assert!(
        begun.elapsed() < Duration::from_secs(8),
        "{:?}",
        begun.elapsed()
    );
    agent.wait_for("Failed to reload configs");
}

#[test]
fn a_reload_keeps_the_tags_that_clients_have_changed() {
    let config = Config::new(r#"{"tags": {"role": "web", "serving": "yes", "v": "1"}}"#);
    let agent = Agent::start(&["-node=alpha", &config.flag()]);
    assert!(try_command(&agent, &["tags", "-set=drained=yes", "-delete=serving"]).0);
    let reload = |version: &str| {
        config.replace(&json!({"tags": {"serving": "yes", "v": version}}).to_string());
        let (succeeded, _) = try_command(&agent, &["reload"]);
        let stats = agent.client().ask(2, &Request::Stats, 2);
        (succeeded, stats[1]["tags"].clone())
    };
    let unchanged = json!({"drained": "yes", "role": "web", "v": "1"});
    assert_eq!(reload(&"too long ".repeat(100)), (false, unchanged));
    assert_eq!(reload("2"), (true, json!({"drained": "yes", "v": "2"})));
}
