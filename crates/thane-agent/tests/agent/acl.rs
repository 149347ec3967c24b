//! Access control between real agents and their clients.

mod audit;
mod cells;
mod commands;
mod consul;
mod every_entrance;
mod host;
mod key_spaces;
mod prepared_queries;
mod revocation;
mod surprises;

use std::fs;
use std::io::BufReader;
use std::net::TcpStream;
use std::path::PathBuf;

use serde_json::{Value, json};
use thane_test_support::wait_until;
use thane_wire::rpc::Request;

use crate::support::Agent;
use crate::support::commands::command;
use crate::support::http::{Response, send};
use crate::support::operator::Operator;
use crate::support::rpc::Client;

const ROOT: &str = "the-root-token";

impl Operator {
    /// Starts an agent that enforces ACLs, on the loopback address that ends in `host`. `settings`
    /// override the defaults.
    fn start(&self, name: &str, host: u8, settings: &Value) -> AclAgent<'_> {
        let host = crate::loopback::own_host(host);
        let config = self.configure(name, &host, settings);
        let agent = Agent::start(&[&format!("-config-file={}", config.display())]);
        AclAgent {
            operator: self,
            name: name.to_owned(),
            host,
            agent,
        }
    }

    /// Like [`Self::start`], for the only voter of a cluster.
    fn start_voter(&self, name: &str, host: u8) -> AclAgent<'_> {
        let agent = self.start(
            name,
            host,
            &json!({ "order_voters": [name], "http_kv": "order" }),
        );
        wait_until("a leader", || agent.http(ROOT, "GET kv/none").status == 404);
        agent
    }

    fn configure(&self, name: &str, host: &str, settings: &Value) -> PathBuf {
        let mut config = json!({
            "node_name": name,
            "acl": true,
            "rpc_auth": ROOT,
            "operator_public_keys": [self.public_key],
            "data_dir": self.directory.path().join(name),
            "http_addr": format!("{host}:8500"),
            "dns_addr": format!("{host}:8600"),
        });
        let keys = config.as_object_mut().unwrap();
        keys.extend(settings.as_object().unwrap().clone());
        keys.retain(|_, value| !value.is_null());
        let path = self.directory.path().join(format!("{name}.json"));
        fs::write(&path, config.to_string()).unwrap();
        path
    }
}

/// A running agent, and the ways in which clients reach it.
struct AclAgent<'a> {
    operator: &'a Operator,
    name: String,
    host: String,
    agent: Agent,
}

impl AclAgent<'_> {
    /// Runs a command with a token. Returns its standard output if it succeeds, and both outputs
    /// otherwise.
    fn run(&self, token: &str, line: &str) -> Result<String, String> {
        let words: Vec<_> = line.split(' ').collect();
        let output = command(&self.agent, &words)
            .current_dir(&self.operator.directory)
            .env("SERF_RPC_AUTH", token)
            .output()
            .unwrap();
        let [stdout, stderr] =
            [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
        if output.status.success() {
            Ok(stdout)
        } else {
            Err(stdout + &stderr)
        }
    }

    fn as_root(&self, line: &str) -> String {
        self.run(ROOT, line)
            .unwrap_or_else(|error| panic!("{line}: {error}"))
    }

    fn set_policy(&self, name: &str, rules: &str) {
        fs::write(self.operator.directory.path().join("policy.hcl"), rules).unwrap();
        self.as_root(&format!(
            "acl policy set -operator-key=key {name} policy.hcl"
        ));
    }

    /// Creates a token with an existing policy, and returns its secret.
    fn token_with(&self, name: &str, flags: &str) -> String {
        self.as_root(&format!(
            "acl token create -operator-key=key {flags} {name}"
        ))
        .trim()
        .to_owned()
    }

    /// Creates a policy and a token with the same name, and returns the secret.
    fn token(&self, name: &str, rules: &str) -> String {
        self.set_policy(name, rules);
        self.token_with(name, &format!("-policy={name}"))
    }

    fn revoke(&self, name: &str) {
        self.as_root(&format!("acl token revoke -operator-key=key {name}"));
    }

    /// Replaces the overriding settings, and reloads the agent.
    fn reload(&self, token: &str, settings: &Value) {
        self.operator.configure(&self.name, &self.host, settings);
        assert_eq!(self.http(token, "PUT agent/reload").status, 200);
    }

    /// Sends `METHOD PATH [BODY]`. A relative path is below `/v1/`, and `STREAM` is a `GET` for an
    /// event stream.
    fn send(&self, token: &str, request: &str) -> BufReader<TcpStream> {
        let (method, rest) = request.split_once(' ').unwrap();
        let (path, body) = rest.split_once(' ').unwrap_or((rest, ""));
        let base = if path.starts_with('/') { "" } else { "/v1/" };
        let (method, accept) = if method == "STREAM" {
            ("GET", "text/event-stream")
        } else {
            (method, "*/*")
        };
        let headers = format!("Accept: {accept}\r\nX-Consul-Token: {token}\r\n");
        let request = format!("{method} {base}{path}");
        BufReader::new(send(
            &format!("{}:8500", self.host),
            &request,
            &headers,
            body.as_bytes(),
        ))
    }

    fn http(&self, token: &str, request: &str) -> Response {
        Response::read(&mut self.send(token, request))
    }

    /// Checks lines of the form `REQUEST -> STATUS [TEXT]`. The body must contain the text, or be
    /// equal to it after `=`.
    fn check(&self, token: &str, transcript: &str) {
        for line in transcript
            .lines()
            .map(str::trim)
            .filter(|line| !line.is_empty())
        {
            let (request, expected) = line.split_once(" -> ").unwrap();
            let (status, text) = expected.split_once(' ').unwrap_or((expected, ""));
            let response = self.http(token, request);
            let has_text = text
                .strip_prefix('=')
                .map_or(response.body.contains(text), |all| {
                    response.body.trim() == all
                });
            assert!(
                response.status.to_string() == status && has_text,
                "{line}\n{response:?}"
            );
        }
    }

    fn rpc(&self, token: &str) -> Client {
        let mut client = self.agent.client();
        assert_eq!(
            client.ask(
                2,
                &Request::Auth {
                    key: token.to_owned()
                },
                1
            )[0]["Error"],
            ""
        );
        client
    }

    /// Whether DNS has an address for this name.
    fn resolves(&self, name: &str) -> bool {
        crate::listeners::resolves(&format!("{}:8600", self.host), name)
    }
}

#[test]
fn acl_names_the_settings_that_it_requires() {
    let (status, output) = Agent::spawn(&["-acl"]).wait();
    assert!(
        !status.success() && output.contains("set operator_public_keys and data_dir"),
        "{output}"
    );
}

#[test]
fn a_new_agent_asks_clients_to_retry_until_it_has_the_tokens() {
    let operator = Operator::new();
    let a = operator.start("a", 210, &json!({}));
    let token = a.token_with("app", "-policy=discovery");
    // A seed that accepts the connection and never responds keeps the first attempt to join
    // pending.
    let seed = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let b = operator.start(
        "b",
        211,
        &json!({ "retry_join": [seed.local_addr().unwrap().to_string()] }),
    );
    b.check(&token, "GET agent/members -> 503 try again");
    b.as_root(&format!("join {}", a.agent.address("Bind addr")));
    wait_until("the token", || {
        b.http(&token, "GET agent/members").status == 200
    });
    wait_until("a refusal", || {
        b.http("unknown", "GET agent/members").status == 403
    });
}

#[test]
fn dns_and_anonymous_clients_follow_their_policies_and_doctor_reports_the_gaps() {
    let operator = Operator::new();
    let a = operator.start("a", 212, &json!({}));
    a.as_root("services register -name=web -port=80");
    a.as_root("services register -name=db -port=5432");
    let names = ["web.service.consul", "db.service.consul", "a.node.consul"];
    assert_eq!(names.map(|name| a.resolves(name)), [true; 3]);
    a.check(
        "",
        "GET catalog/services -> 200 ={}\n GET thane/members -> 403",
    );
    assert!(
        a.run("", "acl list")
            .unwrap_err()
            .contains("Authentication required")
    );

    a.reload(
        ROOT,
        &json!({ "acl_dns_policy": "web", "acl_anonymous_policy": "discovery" }),
    );
    assert_eq!(names.map(|name| a.resolves(name)), [false; 3]);
    a.check(
        "",
        "GET catalog/services -> 200 db\n GET kv/a -> 403\n GET acl/token/self -> 403 ACL \
                 not found",
    );
    a.check("mistyped", "GET catalog/services -> 403 =ACL not found");
    assert!(a.run("", "services").unwrap().contains("web"));

    let open = crate::support::agent("open", Some(&a.agent), &[]);
    open.wait_for("[ERR] agent: this agent does not enforce ACLs, although a does");
    let (is_healthy, findings) = crate::support::commands::try_command(&open, &["doctor"]);
    assert!(
        !is_healthy && findings.contains("open: this agent does not enforce ACLs"),
        "{findings}"
    );
    wait_until("all findings", || {
        let findings = a.http(ROOT, "GET thane/doctor").body;
        [
            "acl-anonymous-policy",
            "acl-policy-missing",
            "bypass the rules: open",
        ]
        .iter()
        .all(|text| findings.contains(text))
    });
    open.signal("INT");
    wait_until("the open agent to leave", || {
        a.run(ROOT, "members -name=open").unwrap().contains("left")
    });
    assert!(
        a.http(ROOT, "GET thane/doctor")
            .body
            .contains("bypass the rules: open"),
        "it may be rebooting"
    );

    a.set_policy(
        "web",
        r#"service "web" { policy = "read" } node_prefix "" { policy = "read" }"#,
    );
    assert_eq!(names.map(|name| a.resolves(name)), [true, false, true]);
}
