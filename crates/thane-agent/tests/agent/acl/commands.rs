//! The `thane` command and the web UI with scoped tokens.

use std::io::Read as _;

use serde_json::json;
use thane_test_support::wait_until;
use thane_wire::rpc::{Diagnose, Request};

use super::{AclAgent, Operator, ROOT, Response};

fn check(agent: &AclAgent<'_>, token: &str, allowed: &[&str], refused: &[&str]) {
    for line in allowed {
        agent
            .run(token, line)
            .unwrap_or_else(|error| panic!("{line}: {error}"));
    }
    for line in refused {
        let result = agent.run(token, line);
        assert!(
            result
                .as_ref()
                .is_err_and(|error| error.contains("Permission denied")),
            "{line}: {result:?}"
        );
    }
}

#[test]
fn each_command_needs_only_its_own_rule() {
    let operator = Operator::new();
    let agent = operator.start_voter("a", 217);
    let table: [(&str, &[&str], &[&str]); 9] = [
        (
            r#"key_prefix "app/" { policy = "write" }"#,
            &[
                "kv put app/a 1",
                "kv get app/a",
                "kv list",
                "kv export app/",
                "kv delete app/a",
                "kv put .consul-flags/app/a 1",
            ],
            &[
                "kv put b 1",
                "kv get b",
                "kv export",
                "kv put .consul-flags/b 1",
                "kv status",
                "backup save keys.tgz",
            ],
        ),
        (
            r#"key "locks/job" { policy = "write" } session "a" { policy = "write" }"#,
            &["lock job true"],
            &["lock other true"],
        ),
        (
            r#"topic "deploys" { policy = "write" }"#,
            &[
                "topics create deploys",
                "publish deploys v1",
                "subscribe -from=oldest -count=1 deploys",
                "topics delete deploys",
            ],
            &["topics create other", "publish other v1", "subscribe other"],
        ),
        (
            r#"event "deploy" { policy = "write" } member_query "uptime" { policy = "write" } query_prefix "" { policy = "write" }"#,
            &["event deploy", "query -timeout=100ms uptime"],
            &["event reboot", "query reboot"],
        ),
        (
            r#"service "web" { policy = "write" }"#,
            &["services register -name=web", "services deregister web"],
            &["services register -name=db"],
        ),
        (
            r#"node "a" { policy = "write" }"#,
            &["tags -set role=web", "members"],
            &["info", "force-leave b"],
        ),
        (
            r#"agent "a" { policy = "read" }"#,
            &["info", "kv status"],
            &["leave", "join 127.0.0.1:1", "keys -list", "doctor"],
        ),
        (
            r#"operator = "read""#,
            &["voters status", "explain a", "ui -print"],
            &["force-leave b", "voters remove a", "acl list"],
        ),
        (
            r#"acl = "read""#,
            &["acl list"],
            &["acl token revoke -operator-key=key token-0"],
        ),
    ];
    for (number, (rules, allowed, refused)) in table.into_iter().enumerate() {
        check(
            &agent,
            &agent.token(&format!("token-{number}"), rules),
            allowed,
            refused,
        );
    }

    let kinds = ["key", "session", "topic", "service", "node", "query"];
    let rules = kinds
        .map(|kind| format!("{kind}_prefix \"\" {{ policy = \"read\" }}\n"))
        .concat();
    let backup = agent.token(
        "backup",
        &format!("{rules} acl = \"read\"\n operator = \"read\""),
    );
    check(
        &agent,
        &backup,
        &["backup save all.tgz"],
        &["backup restore all.tgz"],
    );
    agent.check(&backup, "GET snapshot -> 200\n PUT snapshot -> 403");
}

#[test]
fn pages_of_keys_and_streams_skip_what_a_token_may_not_read() {
    let operator = Operator::new();
    let agent = operator.start("a", 218, &json!({}));
    let token = agent.token(
        "app",
        r#"key_prefix "z/" { policy = "read" } event "deploy" { policy = "read" }"#,
    );
    // More hidden keys than fit into a page come before the visible one.
    for batch in 0..5 {
        let edits: Vec<_> = (0..250)
            .map(|key| json!({ "key": format!("a/{batch}/{key}"), "action": "put", "value": "" }))
            .collect();
        agent.check(ROOT, &format!("POST thane/kv {} -> 204", json!(edits)));
    }
    agent.as_root("kv put z/visible 1");
    let listed = agent.run(&token, "kv list").unwrap();
    assert!(
        listed.contains("z/visible") && !listed.contains("a/"),
        "{listed}"
    );

    let mut stream = agent.rpc(&token);
    stream.ask(
        3,
        &Request::Stream {
            filter: "*".to_owned(),
            immediate: true,
        },
        1,
    );
    for line in [
        "tags -set role=web",
        "event reboot",
        "query -timeout=100ms deploy",
        "event deploy",
    ] {
        agent.as_root(line);
    }
    let record = &stream.take(2)[1];
    assert_eq!(
        (&record["Event"], &record["Name"]),
        (&json!("user"), &json!("deploy"))
    );
}

#[test]
fn a_dashboard_sees_the_cluster_but_no_keys() {
    let operator = Operator::new();
    let gossip_key = "5K9OtfP7efFrNKe5WCQvXvnaXJ5cWP0SvXiwe0kkjM4=";
    let agent = operator.start("a", 219, &json!({ "encrypt_key": gossip_key }));
    let token = agent.token("viewer", r#"operator = "read""#);
    agent.as_root("kv put passwords/db 1");
    let page = |token: &str| {
        let mut stream = agent.send(token, "GET thane/ui/events?wait=0");
        let mut events = String::new();
        assert_eq!(Response::read(&mut stream).status, 200);
        stream.read_to_string(&mut events).unwrap();
        events + &agent.http(token, "GET thane/ui/keys").body
    };
    wait_until("the key in the history", || {
        page(ROOT).contains("passwords/db")
    });
    assert!(
        page(&token).contains(r#""name":"a""#) && !page(&token).contains("passwords"),
        "{}",
        page(&token)
    );
    agent.check(
        &token,
        "GET thane/ui/key/passwords/db -> 403\n GET thane/keyring -> 403",
    );
    agent.check("", "GET /ui/ -> 200\n GET thane/ui/events -> 403");

    let diagnose =
        |token: &str| agent.rpc(token).ask(3, &Request::from(Diagnose), 2)[1].to_string();
    assert!(diagnose(ROOT).contains(gossip_key) && !diagnose(&token).contains(&gossip_key[..5]));
    assert!(
        agent
            .run(&token, "doctor")
            .unwrap_or_else(|findings| findings)
            .contains("a sees 1 member,")
    );
    assert_eq!(agent.run(&token, "members").unwrap().trim(), "");
}
