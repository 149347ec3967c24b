//! Data directories that released binaries wrote. `vectors/releases/make.sh` shows their contents.

use std::io;
use std::process::{Command, Output};

use serde_json::{Value, json};
use tempfile::{TempDir, tempdir};
use thane_test_support::{TempDirExt as _, ensure, wait_for};

use crate::loopback::fresh_host;
use crate::support::Agent;

#[test]
fn the_data_of_0_1_0_without_locks_is_intact() {
    check(1);
}

#[test]
fn the_data_of_0_1_0_without_backups_is_intact() {
    check(2);
}

#[test]
fn the_data_of_0_1_0_is_intact() {
    check(3);
}

#[test]
fn the_data_of_0_1_1_is_intact() {
    check(4);
}

#[test]
fn the_data_of_0_1_2_is_intact() {
    check(5);
}

#[test]
fn the_data_of_a_prerelease_of_0_1_3_is_intact() {
    check(6);
}

#[test]
fn the_data_of_0_1_3_is_intact() {
    check(7);
}

#[test]
fn a_voter_that_met_another_cluster_under_0_1_2_is_recovered_only_by_force() {
    let directory = unpack("refused");
    let refused = thane(&directory, "voters recover -node=a data");
    let message = String::from_utf8_lossy(&refused.stderr);
    assert!(
        !refused.status.success() && message.contains("two holders"),
        "{refused:?}"
    );

    let forced = thane(&directory, "voters recover -node=a -force data");
    assert!(forced.status.success(), "{forced:?}");
}

fn check(release: u8) {
    let directory = unpack(&release.to_string());
    Upgraded::start(&directory).check_contents(release);

    // The first start may have converted the files.
    let agent = Upgraded::start(&directory);
    agent.check_contents(release);
    agent.expect("POST /v1/thane/kv/counter?by=1", &json!({"counter": 8}));
    agent.expect(
        "POST /v1/thane/topics/ordered/messages",
        &json!({"number": 3}),
    );

    if release >= 4 {
        let extended = thane(&directory, "init -group=web init");
        assert!(extended.status.success(), "{extended:?}");
    }
}

fn unpack(name: &str) -> TempDir {
    let directory = tempdir().unwrap();
    let archive = format!("tests/agent/vectors/releases/{name}.tar.gz");
    let mut tar = Command::new("tar");
    tar.args(["-xzf", &archive, "-C"]).arg(directory.path());
    assert!(tar.status().unwrap().success(), "cannot unpack {archive}");
    directory
}

fn thane(directory: &TempDir, line: &str) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_thane"));
    command.args(line.split(' ')).current_dir(directory);
    command.output().unwrap()
}

/// Like equality, except that objects may have additional fields.
fn includes(found: &Value, expected: &Value) -> bool {
    match (found, expected) {
        (Value::Object(_), Value::Object(fields)) => fields
            .iter()
            .all(|(name, value)| includes(&found[name], value)),
        (Value::Array(found), Value::Array(expected)) => {
            let mut pairs = found.iter().zip(expected);
            found.len() == expected.len()
                && pairs.all(|(found, expected)| includes(found, expected))
        }
        _ => found == expected,
    }
}

/// The current agent, running on an unpacked archive.
struct Upgraded<'a> {
    agent: Agent,
    directory: &'a TempDir,
}

impl<'a> Upgraded<'a> {
    fn start(directory: &'a TempDir) -> Self {
        let address = format!("{}:8500", fresh_host());
        let http = format!("-http-addr={address}");
        let mut command = Agent::command(&["-config-dir=config", "-data-dir=data", &http]);
        command.current_dir(directory);
        let agent = Agent::run(command);
        agent.wait_for("Log data will now stream in");

        Self { agent, directory }
    }

    /// Sends a request such as `GET /v1/kv/first` with the token in this file, and returns the body.
    fn ask(&self, token_file: &str, request: &str) -> String {
        let (method, path) = request.split_once(' ').unwrap();
        let token = self.directory.read(token_file);
        let header = format!("X-Consul-Token: {}\r\n", token.trim());
        let stream = self.agent.send(method, path, &header, "");
        let response = io::read_to_string(stream).unwrap();
        response.split_once("\r\n\r\n").unwrap().1.to_owned()
    }

    #[track_caller]
    fn expect(&self, request: &str, expected: &Value) {
        wait_for(&format!("`{request}` to return {expected}"), || {
            let body = self.ask("token", request);
            let found = serde_json::from_str(&body).unwrap_or_default();
            ensure!(includes(&found, expected), "{body}");
            Ok(())
        });
    }

    /// A response of the release that wrote the directory.
    fn recorded(&self, name: &str) -> Value {
        serde_json::from_str(&self.directory.read(&format!("{name}.json"))).unwrap()
    }

    fn check_contents(&self, release: u8) {
        self.expect("GET /v1/thane/ready", &json!({"ready": true}));
        self.expect("GET /v1/thane/member-keys", &self.recorded("keys"));
        let topics = json!([
            {"name": "gossiped", "settings": {"order": "causal", "token": "ed25519", "keep": "500"}},
            {"name": "ordered", "settings": {"order": "total"}},
        ]);
        self.expect("GET /v1/thane/topics", &topics);
        for topic in ["gossiped", "ordered"] {
            let request = format!("GET /v1/thane/topics/{topic}/messages?from=oldest");
            self.expect(&request, &json!({"messages": self.recorded(topic)}));
        }
        let store = json!([
            {"key": "counter", "counter": 7},
            {"key": "expiring", "value": "later"},
            {"key": "map", "map": {"color": "blue"}},
            {"key": "reset", "counter": 1},
            {"key": "set", "set": ["kept"]},
            {"key": "value", "value": "new"},
        ]);
        self.expect("GET /v1/thane/kv", &store);
        assert!(
            self.ask("token", "GET /v1/thane/kv/expiring")
                .contains(r#""ends":"21"#)
        );

        if release >= 2 {
            self.expect("GET /v1/kv/?recurse", &self.recorded("consistent"));
            let sessions = json!([{"name": "holder", "locks": [{"key": "locks/held"}]}]);
            self.expect("GET /v1/thane/sessions", &sessions);
            let shared = json!([{"key": "cells/paris"}, {"key": "region", "value": "europe"}]);
            self.expect("GET /v1/thane/shared", &shared);

            let web = json!([{
                "Service": {"Port": 80, "Tags": ["blue"]},
                "Checks": [{"CheckID": "serfHealth"}, {"Notes": "repairs"}, {"Type": "ttl"}],
            }]);
            self.expect("GET /v1/health/service/web", &web);
            let db = json!([{"Node": "external", "Address": "192.0.2.1", "ServicePort": 5432}]);
            self.expect("GET /v1/catalog/service/db", &db);
            self.expect("GET /v1/catalog/service/deleted", &json!([]));
        }
        if release >= 3 {
            let queries = json!([{"Name": "nearest", "Service": {"Service": "db"}}]);
            self.expect("GET /v1/query", &queries);
            self.expect("GET /v1/thane/identities", &self.recorded("identities"));
            for (token, key, expected) in [
                ("reader-token", "first", "one"),
                ("reader-token", "second", "Permission denied"),
                ("revoked-token", "first", "ACL not found"),
            ] {
                let body = self.ask(token, &format!("GET /v1/kv/{key}?raw"));
                assert!(body.starts_with(expected), "{key} with {token}: {body}");
            }
        }
        if release >= 5 {
            wait_for("the changed capacity", || {
                let metrics = self.ask("token", "GET /metrics");
                ensure!(
                    metrics.contains("thane_consistent_max_bytes 104857600"),
                    "{metrics}"
                );
                Ok(())
            });
        }
        if release >= 6 {
            let history = self.ask("token", "GET /v1/thane/history?since=876000h&about=b");
            assert!(history.contains("left gracefully"), "{history}");
        }
    }
}
