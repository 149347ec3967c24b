//! Everyday commands must not reveal or grant more than they were asked to.

use serde_json::json;
use thane_test_support::wait_until;

use super::{Operator, ROOT};

#[test]
fn a_policy_that_restricts_a_token_is_deleted_only_deliberately() {
    let operator = Operator::new();
    let agent = operator.start("a", 188, &json!({}));
    agent.set_policy("broad", r#"key_prefix "" { policy = "write" }"#);
    agent.set_policy(
        "limits",
        r#"key_prefix "vault/" { policy = "read" } service "db" { policy = "deny" }"#,
    );
    agent.set_policy(
        "extra",
        r#"event "deploy" { policy = "write" } key "vault/a" { policy = "read" }"#,
    );
    let token = agent.token_with("app", "-policy=broad,limits,extra");
    agent.as_root("acl policy delete -operator-key=key extra");

    let key = format!(
        "-operator-key={}",
        operator.directory.path().join("key").display()
    );
    let words = [
        "acl",
        "policy",
        "delete",
        &key,
        &format!("-rpc-auth={ROOT}"),
        "limits",
    ];
    let reason = r#"'app' would no longer be limited by key_prefix "vault/" { policy = "read" }."#;
    crate::support::commands::refused(&agent.agent, &words, reason);
    let empty = operator.directory.path().join("empty.hcl");
    std::fs::write(&empty, "# No rules.\n").unwrap();
    let emptying = [
        &words[..2],
        &["set"],
        &words[3..],
        &[empty.to_str().unwrap()],
    ]
    .concat();
    crate::support::commands::refused(&agent.agent, &emptying, reason);
    agent.check(&token, "PUT kv/vault/a 1 -> 403");
    agent.as_root("acl policy delete -operator-key=key -force limits");
    agent
        .run(&format!("\t{token}\n"), "kv put vault/a 1")
        .unwrap();
}

#[test]
fn a_reader_sees_no_secret_of_a_handler_or_a_check() {
    let operator = Operator::new();
    let handlers = ["user:deploy=echo hunter2; false hunter2"];
    let agent = operator.start("a", 202, &json!({ "event_handlers": handlers }));
    let reader = agent.token_with("reader", "-policy=dashboard");
    let url = "http://hunter2@127.0.0.1:1/health?key=hunter2";
    agent.as_root(&format!(
        "services register -name=web -check-http={url} -check-interval=1s"
    ));
    let definition = json!({ "HTTP": url, "Header": { "Authorization": ["hunter2"] } });
    let check = json!({ "Name": "up", "Definition": definition });
    let external = json!({ "Node": "db", "Address": "192.0.2.1", "Check": check });
    agent.check(ROOT, &format!("PUT catalog/register {external} -> 200"));
    agent.as_root("event deploy");
    agent
        .agent
        .wait_for("Error invoking script 'user:deploy#1'");
    let checks = |token| agent.http(token, "GET health/state/any").body;
    wait_until("a failed check", || checks(&reader).contains("refused"));

    let command = |token, line| agent.run(token, line).unwrap_or_else(|text| text);
    let views = |token| {
        [
            command(token, "info"),
            command(token, "doctor"),
            checks(token),
        ]
    };
    for view in views(ROOT) {
        assert!(view.contains("hunter2"), "{view}");
    }
    let others = [
        agent
            .http(&reader, "GET agent/metrics?format=prometheus")
            .body,
        command(&reader, "history -all"),
        command(&reader, "monitor -log-level=debug"),
        agent.agent.output(),
    ];
    for view in views(&reader).into_iter().chain(others) {
        assert!(!view.contains("hunter2"), "{view}");
    }
}

#[test]
fn a_template_keeps_its_file_if_the_token_hides_a_whole_result() {
    let operator = Operator::new();
    let agent = operator.start("a", 203, &json!({}));
    agent.as_root("services register -name=web -port=80");
    agent.as_root("kv put secret/a 1");
    let rules = r#"service "web" { policy = "read" } node "b" { policy = "read" }
        key_prefix "secret/b" { policy = "read" }"#;
    let narrow = agent.token("narrow", rules);
    let [template, target] = ["t.j2", "t.conf"].map(|name| operator.directory.path().join(name));
    let line = format!("template -once {}:{}", template.display(), target.display());
    for call in [
        "service('web')",
        "services()",
        "keys('secret/')",
        "members()",
    ] {
        std::fs::write(&template, format!("{{{{ {call} | length }}}}")).unwrap();
        agent.as_root(&line);
        let refusal = agent.run(&narrow, &line).unwrap_err();
        assert!(refusal.contains("Permission denied"), "{call}: {refusal}");
        assert_eq!(std::fs::read_to_string(&target).unwrap().trim(), "1");
    }
}

#[test]
fn a_query_names_only_the_members_that_the_token_may_read() {
    let operator = Operator::new();
    let agent = operator.start(
        "canary",
        189,
        &json!({ "event_handlers": ["query:uptime=echo long"] }),
    );
    let rules = r#"member_query "uptime" { policy = "write" }"#;
    let blind = agent.token("blind", rules);
    let reader = agent.token(
        "reader",
        &format!(r#"{rules} node "canary" {{ policy = "read" }}"#),
    );
    for (token, is_named) in [(&blind, false), (&reader, true)] {
        let over_rpc = agent.run(token, "query -timeout=20s uptime").unwrap();
        let over_http = agent
            .http(token, "POST thane/queries/uptime?timeout=20s")
            .body;
        for output in [over_rpc, over_http] {
            assert!(
                output.contains("long") && output.contains("canary") == is_named,
                "{output}"
            );
        }
    }
}

#[test]
fn the_history_says_when_a_token_hides_a_cause() {
    let operator = Operator::new();
    let a = operator.start("a", 169, &json!({ "profile": "local" }));
    let token = a.token("nodes", r#"node_prefix "" { policy = "read" }"#);
    let mut b = crate::support::agent("b", Some(&a.agent), &[]);
    wait_until("the join", || a.as_root("history").contains("b joined"));
    b.kill();
    wait_until("the failure", || a.as_root("history").contains("b failed"));

    let history = a.run(&token, "history b").unwrap();
    assert!(
        history.contains("the cause requires a token with operator read")
            && !history.contains("seen by"),
        "{history}"
    );
}

#[test]
fn the_history_shows_only_what_a_token_may_read() {
    let operator = Operator::new();
    let a = operator.start("a", 164, &json!({}));
    let token = a.token(
        "web",
        r#"service "web" { policy = "read" } node "a" { policy = "read" }"#,
    );
    a.as_root("services register -name=payroll");
    a.as_root("services register -name=web");
    wait_until("both registrations", || {
        a.as_root("history").contains("web")
    });

    let history = a.run(&token, "history -all").unwrap();
    assert!(
        history.contains("web") && history.contains("may not read") && !history.contains("payroll"),
        "{history}"
    );
    assert!(
        a.run(&token, "history payroll")
            .unwrap_err()
            .contains("Permission denied")
    );
}
