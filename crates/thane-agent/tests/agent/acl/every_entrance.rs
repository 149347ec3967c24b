//! Walks every RPC command and every HTTP route, so that a new one cannot be left open by mistake.
//!
//! A token without any rule must be refused, except by the entries listed here. The policy `admin`
//! must never be refused, which fails for a command or route that has no declaration.

use serde_json::{Value, json};
use thane_test_support::wait_until;
use thane_wire::msgpack::Writer;
use thane_wire::rpc::{AskCells, Command, Request, ThaneRequest};

use super::{AclAgent, Operator, ROOT};

/// The name of the node, and of a key, a service, a topic, an event, a lock and a session. No
/// response to the empty token may contain it.
const SECRET: &str = "canary";

/// Commands that concern only the connection, that probes use, or that every client of a key space
/// needs.
const OPEN_COMMANDS: &[&str] = &["handshake", "auth", "stop", "kv-spaces", "ready"];
/// Commands that return a list, which is filtered.
const FILTERED_COMMANDS: &[&str] = &[
    "members",
    "members-filtered",
    "stream",
    "list-topics",
    "kv-read",
    "kv-watch",
    "shared-read",
    "shared-watch",
    "consistent-read",
    "consistent-watch",
    "select-keys",
    "kv-find",
    "list-services",
    "list-tagged",
    "list-checks",
    "wait-for-services",
    "list-sessions",
];

const OPEN_ROUTES: &[&str] = &[
    "GET /",
    "GET /v1/status/leader",
    "GET /v1/status/peers",
    "GET /v1/catalog/datacenters",
    "GET /v1/thane/ready",
];
/// The paths of features that Thane does not have. They return an empty list.
const CONSTANT_ROUTES: &[&str] = &["/v1/config/", "/v1/connect/intentions"];
/// The paths of `GET` routes that return a list, which is filtered.
const FILTERED_ROUTES: &[&str] = &[
    "/v1/agent/checks",
    "/v1/agent/members",
    "/v1/agent/services",
    "/v1/catalog/connect/",
    "/v1/catalog/gateway-services/",
    "/v1/catalog/node-services/",
    "/v1/catalog/node/",
    "/v1/catalog/nodes",
    "/v1/catalog/service/",
    "/v1/catalog/services",
    "/v1/coordinate/datacenters",
    "/v1/coordinate/nodes",
    "/v1/event/list",
    "/v1/health/checks/",
    "/v1/health/connect/",
    "/v1/health/ingress/",
    "/v1/health/node/",
    "/v1/health/service/",
    "/v1/health/state/",
    "/v1/query",
    "/v1/query/",
    "/v1/sd/prometheus",
    "/v1/session/info/",
    "/v1/session/list",
    "/v1/session/node/",
    "/v1/thane/cells/members",
    "/v1/thane/consistent",
    "/v1/thane/events",
    "/v1/thane/kv",
    "/v1/thane/locks",
    "/v1/thane/members",
    "/v1/thane/sessions",
    "/v1/thane/sessions/",
    "/v1/thane/shared",
    "/v1/thane/topics",
];

struct Fixture<'a> {
    agent: AclAgent<'a>,
    empty: String,
    admin: String,
    session: String,
}

impl<'a> Fixture<'a> {
    fn start(operator: &'a Operator, host: u8) -> Self {
        let agent = operator.start(
            SECRET,
            host,
            &json!({ "cell": "eu", "voters": [SECRET], "http_kv": "order" }),
        );
        wait_until("a leader", || {
            agent.http(ROOT, "PUT kv/canary x").status == 200
        });
        for line in [
            "kv put canary x",
            "kv -shared put canary x",
            "topics create canary",
            "event canary",
        ] {
            agent.as_root(line);
        }
        agent.as_root("services register -name=canary -check-ttl=1h");
        agent.check(
            ROOT,
            r#"POST query {"Name":"canary","Service":{"Service":"web"}} -> 200"#,
        );
        let session: Value = serde_json::from_str(
            &agent
                .http(ROOT, "POST thane/sessions?name=canary&lease=1h")
                .body,
        )
        .unwrap();
        let session = session["id"].as_str().unwrap().to_owned();
        agent.check(
            ROOT,
            &format!("PUT thane/locks/canary?session={session} -> 200"),
        );
        let empty = agent.token("empty", r#"key "unrelated" { policy = "read" }"#);
        let admin = agent.token_with("everything", "-policy=admin");
        wait_until("readiness", || {
            agent.http("", "GET thane/ready").status == 200
        });
        Self {
            agent,
            empty,
            admin,
            session,
        }
    }

    /// A request that gets past validation. Missing fields have their defaults.
    fn command(&self, command: &Command) -> Request {
        let edits = json!({ "Edits": [{ "Key": SECRET, "Action": "put" }] });
        let body = match command.name() {
            "kv-write" | "shared-write" | "consistent-write" => edits,
            "consistent-import" => json!({ "Keys": [{ "Key": SECRET }] }),
            "replace-keys" => {
                json!({ "Space": "store", "Local": true, "Keys": [{ "Key": SECRET }] })
            }
            "change-session" => json!({ "Change": "renew", "ID": self.session }),
            "renew-session" => json!({ "ID": self.session }),
            "register-services" => {
                json!({ "File": "a.json", "Text": r#"{"service": {"name": "a"}}"# })
            }
            "hold-service" => json!({ "Definition": r#"{"Name": "a"}"# }),
            "kv-find" => json!({ "Space": "consistent" }),
            "monitor" => json!({ "LogLevel": "err" }),
            "ask-cells" => {
                return Request::Thane(ThaneRequest::AskCells(AskCells {
                    command: "event".to_owned(),
                    body: vec![0x80],
                    cells: Vec::new(),
                }));
            }
            _ => json!({}),
        };
        let mut bytes = Vec::new();
        write_msgpack(&mut Writer::rpc(&mut bytes), &body);
        Request::decode(command, &bytes).unwrap_or_else(|error| panic!("{command}: {error}"))
    }

    /// A request to a route that gets past validation.
    fn request(&self, method: &str, template: &str) -> String {
        let is_about = |part: &str| template.contains(part);
        let name = match () {
            () if is_about("session") && !is_about("/node/") => &self.session,
            () if is_about("/responses/") => "1",
            () if is_about("/health/state/") => "any",
            () if is_about("/agent/check/") => "service:canary",
            () if is_about("/join/") => "127.0.0.1:1",
            () => SECRET,
        };
        let path = match template.split_once('{') {
            Some((before, rest)) => format!("{before}{name}{}", rest.split_once('}').unwrap().1),
            None => template.to_owned(),
        };
        let rest = match (method, template) {
            ("GET", _) => String::new(),
            (_, "/v1/txn") => r#" [{"KV": {"Verb": "delete", "Key": "a"}}]"#.to_owned(),
            (_, "/v1/thane/kv" | "/v1/thane/shared" | "/v1/thane/consistent") => {
                r#" [{"key": "a", "action": "delete"}]"#.to_owned()
            }
            (_, "/v1/thane/replace-keys") => {
                r#" {"space": "store", "local": true, "keys": [{"key": "a", "delete": true, "cas": "0"}]}"#
                    .to_owned()
            }
            (_, "/v1/thane/operator/records") => r#" {"records": []}"#.to_owned(),
            _ if is_about("/v1/query") => {
                r#" {"Name": "a", "Service": {"Service": "a"}}"#.to_owned()
            }
            (_, "/v1/thane/cells") => "?cell=gone".to_owned(),
            (_, "/v1/thane/join") => r#" {"addresses": ["127.0.0.1:1"]}"#.to_owned(),
            (_, "/v1/thane/tags") => r#" {"set": {}}"#.to_owned(),
            (_, "/v3/discovery:endpoints") => " {}".to_owned(),
            _ if is_about("/v1/catalog/") => {
                r#" {"Node": "outside", "Address": "10.0.0.1"}"#.to_owned()
            }
            ("DELETE", _) if is_about("/registrations/") => "?owner=1".to_owned(),
            (_, "/v1/agent/service/register" | "/v1/thane/registrations") => {
                r#" {"Name": "a"}"#.to_owned()
            }
            (_, "/v1/agent/check/register") => r#" {"Name": "a", "TTL": "1h"}"#.to_owned(),
            _ if is_about("/check/update/") => r#" {"Status": "passing"}"#.to_owned(),
            _ if is_about("/maintenance") => "?enable=false".to_owned(),
            _ if is_about("/thane/locks/") => format!("?session={}", self.session),
            _ if is_about("/thane/queries/") => "?timeout=10ms".to_owned(),
            _ if is_about("/keyring") || is_about("/member-keys/") => " AAAA".to_owned(),
            _ => String::new(),
        };
        format!("{method} {path}{rest}")
    }
}

fn write_msgpack(writer: &mut Writer<'_>, value: &Value) {
    match value {
        Value::Object(fields) => {
            writer.map(fields.len());
            for (name, field) in fields {
                writer.str(name);
                write_msgpack(writer, field);
            }
        }
        Value::Array(elements) => {
            writer.array(elements.len());
            for element in elements {
                write_msgpack(writer, element);
            }
        }
        Value::Bool(flag) => _ = writer.bool(*flag),
        text => _ = writer.str(text.as_str().unwrap()),
    }
}

#[test]
fn every_command_is_declared_and_reveals_nothing_to_an_empty_token() {
    let operator = Operator::new();
    let fixture = Fixture::start(&operator, 213);
    let mut commands: Vec<_> = Command::known()
        .filter(|command| !OPEN_COMMANDS.contains(&command.name()))
        .collect();
    commands.sort_by_key(|command| *command == Command::Leave);
    let mut problems = Vec::new();
    for command in &commands {
        let mut client = fixture.agent.rpc(&fixture.empty);
        let error = client.ask(3, &fixture.command(command), 1)[0]["Error"].to_string();
        if !FILTERED_COMMANDS.contains(&command.name()) {
            // A restore continues an upload, which is refused.
            let refusal = if command.name() == "backup-restore" {
                "no backup was uploaded"
            } else {
                "Permission denied"
            };
            problems.extend(
                (!error.contains(refusal)).then(|| format!("{command} is not refused: {error}")),
            );
        } else if error != r#""""# {
            problems.push(format!("{command} fails: {error}"));
        } else if *command != Command::Stream {
            let body = client.take(1)[0].to_string();
            problems.extend(
                body.contains(SECRET)
                    .then(|| format!("{command} reveals {body}")),
            );
        }
    }
    for command in &commands {
        let error = fixture
            .agent
            .rpc(&fixture.admin)
            .ask(3, &fixture.command(command), 1)[0]["Error"]
            .to_string();
        problems.extend(
            error
                .contains("Permission denied")
                .then(|| format!("{command} is not declared: {error}")),
        );
    }
    assert!(problems.is_empty(), "{problems:#?}");
}

#[test]
fn every_route_is_declared_and_reveals_nothing_to_an_empty_token() {
    let operator = Operator::new();
    let fixture = Fixture::start(&operator, 214);
    let agent = &fixture.agent;
    let document: Value =
        serde_json::from_str(&agent.http(ROOT, "GET /openapi.json").body).unwrap();
    let paths = document["paths"].as_object().unwrap();
    let mut routes: Vec<_> = paths
        .iter()
        .flat_map(|(path, methods)| {
            methods
                .as_object()
                .unwrap()
                .keys()
                .map(move |method| (method.to_uppercase(), path))
        })
        .collect();
    routes.sort_by_key(|(_, path)| path.ends_with("/leave"));
    assert!(routes.len() > 100, "{routes:?}");

    let mut problems = Vec::new();
    for (method, path) in &routes {
        let request = fixture.request(method, path);
        let stem = path.split('{').next().unwrap();
        let is_open = OPEN_ROUTES.contains(&&*format!("{method} {path}"));
        let is_filtered =
            method == "GET" && FILTERED_ROUTES.contains(&stem) && !path.ends_with("/explain")
                || stem == "/v3/discovery:endpoints";
        for token in [&fixture.empty, "", "unknown"] {
            let response = agent.http(token, &request);
            let is_refused = matches!(response.status, 403 | 409)
                && [
                    "Permission denied",
                    "ACL not found",
                    "Authentication required",
                ]
                .iter()
                .any(|text| response.body.contains(text));
            let is_right = match token {
                _ if is_open => response.status == 200,
                "unknown" => is_refused,
                _ if stem == "/v1/acl/token/self" => is_refused == token.is_empty(),
                _ if stem == "/v1/thane/key-spaces" => is_refused == token.is_empty(),
                _ if CONSTANT_ROUTES.contains(&stem) => is_refused || response.body == "[]",
                _ if method == "GET" && *path == "/v1/thane/topics/{name}" => {
                    is_refused || response.status == 404
                }
                _ if is_filtered && !is_refused => {
                    matches!(response.status, 200 | 404) && !response.body.contains(SECRET)
                }
                _ => is_refused && (!is_filtered || token.is_empty()),
            };
            problems.extend((!is_right).then(|| {
                format!(
                    "{request} with {token:?}: {} {}",
                    response.status, response.body
                )
            }));
        }
    }
    // Routes outside the API may only serve the web UI's files, or say that a feature is missing.
    for path in document["x-undescribed-paths"]
        .as_array()
        .unwrap()
        .iter()
        .filter_map(Value::as_str)
    {
        for method in ["GET", "PUT", "POST", "DELETE"]
            .into_iter()
            .filter(|_| !path.starts_with("/ui"))
        {
            let response = agent.http(&fixture.empty, &fixture.request(method, path));
            let is_right = matches!(response.status, 403 | 501) || response.body == "[]";
            problems.extend((!is_right).then(|| format!("{method} {path}: {response:?}")));
        }
    }
    // Only one request can make the agent leave, so the other route for it is refused above and
    // allowed by the same rule.
    routes.pop();
    for (method, path) in &routes {
        let response = agent.http(&fixture.admin, &fixture.request(method, path));
        problems.extend(
            response
                .body
                .contains("Permission denied")
                .then(|| format!("{method} {path} is not declared")),
        );
    }
    assert!(problems.is_empty(), "{problems:#?}");
}
