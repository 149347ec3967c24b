//! Changes to tokens and policies apply to requests that are already waiting.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;

use serde_json::json;
use thane_test_support::wait_until;
use thane_wire::rpc::Request;

use super::{AclAgent, Operator, ROOT, Response};

/// Starts a query that would block for longer than the test waits.
fn block(agent: &AclAgent<'_>, token: &str, path: &str) -> BufReader<TcpStream> {
    let first = agent.http(token, &format!("GET {path}"));
    let query = agent.send(
        token,
        &format!(
            "GET {path}&index={}&wait=10m",
            first.header("x-consul-index").unwrap()
        ),
    );
    // The agent handles requests in order, so the query is waiting once a later request has its
    // response.
    agent.http(token, "GET status/leader");
    query
}

#[test]
fn a_revocation_at_another_agent_ends_streams_and_blocking_queries() {
    let operator = Operator::new();
    let a = operator.start("a", 220, &json!({}));
    let b = operator.start(
        "b",
        221,
        &json!({ "start_join": [a.agent.address("Bind addr")] }),
    );
    let token = a.token_with("app", "-policy=admin");
    b.as_root("topics create deploys");
    wait_until("the token", || {
        b.http(&token, "GET agent/self").status == 200
    });

    let queries = [
        "kv/color?raw",
        "health/service/web?passing",
        "event/list?name=x",
    ]
    .map(|path| block(&b, &token, path));
    let streams = ["events", "kv", "topics/deploys/messages", "ui/events"].map(|path| {
        let mut stream = b.send(&token, &format!("STREAM thane/{path}"));
        assert_eq!(Response::read(&mut stream).status, 200);
        stream
    });
    let long_poll = b.send(
        &token,
        "GET thane/topics/deploys/messages?from=now&wait=60s",
    );
    let requests = [
        Request::Stream {
            filter: "*".to_owned(),
            immediate: true,
        },
        Request::Monitor {
            log_level: "err".to_owned(),
        },
    ];
    let connections = requests.map(|request| {
        let mut client = b.rpc(&token);
        assert_eq!(client.ask(3, &request, 1)[0]["Error"], "");
        client
    });
    let mut idle = b.rpc(&token);

    a.revoke("app");
    for mut query in queries.into_iter().chain([long_poll]) {
        let response = Response::read(&mut query);
        assert_eq!(
            (response.status, response.body.trim()),
            (403, "ACL not found")
        );
    }
    for mut stream in streams {
        stream.read_to_end(&mut Vec::new()).unwrap();
    }
    for mut connection in connections {
        connection.until_closed();
    }
    assert_eq!(idle.ask(3, &Request::Stats, 2)[0]["Error"], "ACL not found");
}

#[test]
fn expiry_and_a_narrower_policy_apply_to_waiting_requests() {
    let operator = Operator::new();
    let agent = operator.start("a", 222, &json!({}));
    agent.check(ROOT, "PUT kv/public 1 -> 200\n PUT kv/private 1 -> 200");
    let token = agent.token("app", r#"key_prefix "" { policy = "read" }"#);
    let [mut one, mut all] = ["kv/private?raw", "kv/?keys"].map(|path| block(&agent, &token, path));

    // A change to another token must not disturb this one.
    let mut stream = agent.send(&token, "STREAM thane/kv?only-changes");
    Response::read(&mut stream);
    agent.token_with("other", "-policy=app");
    agent.as_root("kv put marker 1");
    assert!(
        stream
            .by_ref()
            .lines()
            .any(|line| line.unwrap().contains("marker"))
    );
    assert_eq!(
        Response::read(&mut all).body,
        r#"["marker","private","public"]"#
    );
    let mut all = block(&agent, &token, "kv/?keys");

    agent.set_policy("app", r#"key "public" { policy = "read" }"#);
    assert_eq!(Response::read(&mut one).status, 403);
    assert_eq!(Response::read(&mut all).body, r#"["public"]"#);
    stream.read_to_end(&mut Vec::new()).unwrap();

    let expired = agent.run(
        ROOT,
        "acl token create -operator-key=key -policy=app -ttl=1ns late",
    );
    assert!(expired.unwrap_err().contains("has already expired"));

    let index = agent
        .http(ROOT, "GET kv/public")
        .header("x-consul-index")
        .unwrap()
        .to_owned();
    let brief = agent.token_with("brief", "-policy=app -ttl=2s");
    agent.check(
        &brief,
        &format!("GET kv/public?index={index}&wait=10m -> 403 =ACL not found"),
    );
}

#[test]
fn a_reload_replaces_the_root_token_but_never_removes_it() {
    let operator = Operator::new();
    let agent = operator.start("a", 223, &json!({ "acl": false }));
    let mut idle = agent.rpc(ROOT);
    let mut stream = agent.rpc(ROOT);
    stream.ask(
        3,
        &Request::Stream {
            filter: "*".to_owned(),
            immediate: true,
        },
        1,
    );

    agent.as_root("topics create deploys");
    let long_poll = agent.send(ROOT, "GET thane/topics/deploys/messages?from=now&wait=60s");
    let query = block(&agent, ROOT, "kv/color?raw");

    agent.reload(ROOT, &json!({ "acl": false, "rpc_auth": "the-next-token" }));
    for mut waiting in [long_poll, query] {
        assert_eq!(Response::read(&mut waiting).status, 403);
    }
    agent.check(ROOT, "GET agent/self -> 403");
    agent.check(
        "the-next-token",
        "GET agent/self -> 200\n GET acl/token/self -> 401",
    );
    stream.until_closed();
    assert_eq!(
        idle.ask(3, &Request::Stats, 2)[0]["Error"],
        "Invalid authentication token"
    );

    agent.reload("the-next-token", &json!({ "acl": false, "rpc_auth": null }));
    agent.check("", "GET agent/self -> 403");
    agent.agent.wait_for("the old token stays in use");
}

#[test]
fn a_removed_operator_key_never_widens_a_token() {
    let operator = Operator::new();
    let agent = operator.start("a", 208, &json!({}));
    let keygen = |file: &str| {
        agent
            .as_root(&format!("operator keygen {file}"))
            .trim()
            .to_owned()
    };
    let old = keygen("old.key");
    let new = keygen("new.key");
    let trust = |keys: &[&str]| agent.reload(ROOT, &json!({ "operator_public_keys": keys }));
    let set_limits = |key: &str, rules: &str| {
        std::fs::write(operator.directory.path().join("limits.hcl"), rules).unwrap();
        agent.as_root(&format!(
            "acl policy set -operator-key={key} limits limits.hcl"
        ));
    };
    trust(&[&old, &new]);
    set_limits("new.key", "");
    let token = agent.as_root("acl token create -operator-key=new.key -policy=admin,limits app");
    agent.as_root("backup save before");
    set_limits("old.key", r#"key "secret" { policy = "deny" }"#);

    trust(&[&new]);
    agent
        .agent
        .wait_for(r#"no longer trusted, including policy "limits""#);
    let diagnosis = agent.run(ROOT, "doctor").unwrap_or_else(|output| output);
    assert!(diagnosis.contains(r#""limits""#), "{diagnosis}");
    // The backup delivers the older version, as an agent that was down would.
    let restore = agent.run(ROOT, "backup restore -only=operator before");
    assert!(restore.unwrap_err().contains("replaced since: limits"));
    agent.check(token.trim(), "GET kv/secret -> 403\n GET kv/public -> 403");

    trust(&[&old, &new]);
    agent.as_root("operator resign -operator-key=new.key");
    trust(&[&new]);
    agent.check(token.trim(), "GET kv/secret -> 403\n GET kv/public -> 404");
}

#[test]
fn refusals_name_only_rules_that_exist() {
    let operator = Operator::new();
    let agent = operator.start("a", 207, &json!({}));
    let token = agent.token("app", "operator = \"deny\"\noperator = \"write\"");
    assert_eq!(
        agent.as_root("acl policy show app").trim(),
        r#"operator = "deny""#
    );
    agent.check(&token, "GET snapshot -> 403 lacks operator read");
}

#[test]
fn a_persistent_connection_gets_the_current_rules_of_each_request() {
    let operator = Operator::new();
    let agent = operator.start("a", 239, &json!({}));
    agent.check(ROOT, "PUT kv/public 1 -> 200\n PUT kv/private 1 -> 200");
    let token = agent.token("app", r#"key "public" { policy = "read" }"#);
    let mut connection = BufReader::new(TcpStream::connect((agent.host.as_str(), 8500)).unwrap());
    let mut get = |token: &str, path: &str| {
        write!(
            connection.get_mut(),
            "GET /v1/kv/{path} HTTP/1.1\r\nHost: a\r\nX-Consul-Token: {token}\r\n\r\n"
        )
        .unwrap();
        let response = Response::read(&mut connection);
        (response.status, response.is_filtered())
    };

    assert_eq!(
        [get(&token, "?keys"), get(&token, "public")],
        [(200, true), (200, false)]
    );
    let statuses =
        [ROOT, &token, ROOT, "", "the-root-toke", ROOT].map(|token| get(token, "private").0);
    assert_eq!(statuses, [200, 403, 200, 403, 403, 200]);

    agent.reload(ROOT, &json!({ "rpc_auth": "the-next-token" }));
    assert_eq!(get(ROOT, "private").0, 403);
    agent.reload("the-next-token", &json!({}));

    assert_eq!(get(&token, "private").0, 403);
    agent.set_policy("app", r#"key_prefix "" { policy = "read" }"#);
    assert_eq!(get(&token, "private").0, 200);
    agent.revoke("app");
    assert_eq!(get(&token, "private").0, 403);

    let brief = agent.token_with("brief", "-policy=app -ttl=3s");
    assert_eq!(get(&brief, "private").0, 200);
    wait_until("the token to expire", || get(&brief, "private").0 == 403);
}
