//! The audit log, and the log lines about refused requests.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use serde_json::{Value, json};
use thane_test_support::wait_until;

use super::{Operator, ROOT};

/// Waits for the line about the key `last`, and returns all lines in short form.
fn lines(path: &Path) -> Vec<String> {
    wait_until("the last line", || {
        fs::read_to_string(path).is_ok_and(|text| text.contains("\"last\"") && text.ends_with('\n'))
    });
    let line = |line: &str| {
        let entry: Value = serde_json::from_str(line).unwrap();
        assert!(
            entry["time"]
                .as_str()
                .unwrap()
                .parse::<jiff::Timestamp>()
                .is_ok(),
            "{entry}"
        );
        assert!(
            entry["client"].as_str().unwrap().starts_with("127."),
            "{entry}"
        );
        let fields = ["token", "interface", "action", "resource", "allowed"]
            .map(|name| entry[name].to_string());
        fields.join(" ").replace('"', "")
    };
    fs::read_to_string(path)
        .unwrap()
        .lines()
        .map(line)
        .collect()
}

#[test]
fn refusals_changes_and_anonymous_requests_are_audited_without_values_or_secrets() {
    let operator = Operator::new();
    let path = operator.directory.path().join("audit.log");
    let settings = json!({ "audit_log": path, "acl_anonymous_policy": "discovery" });
    let agent = operator.start("a", 227, &settings);
    let token = agent.token(
        "app",
        r#"key_prefix "app/" { policy = "write" } service "web" { policy = "write" }"#,
    );
    agent.as_root("services register -name=web -check-ttl=1h");
    assert_eq!(
        fs::metadata(&path).unwrap().permissions().mode() & 0o777,
        0o600
    );

    // As logrotate does.
    fs::rename(&path, path.with_extension("1")).unwrap();
    agent.reload(ROOT, &settings);
    agent.check(
        &token,
        "PUT kv/app/a swordfish -> 200\n GET kv/app/a -> 200\n PUT agent/check/pass/service:web -> \
         200",
    );
    assert!(agent.resolves("web.service.consul"));
    agent.run(&token, "kv get db/x").unwrap_err();
    agent.check("", "GET health/service/web -> 200");
    agent.check(
        "last-years-token",
        "GET kv/app/a?token=last-years-token -> 403",
    );
    agent.as_root("kv put last swordfish");
    assert_eq!(
        lines(&path),
        [
            "app http key write app/a true",
            "app rpc key read db/x false",
            "anonymous http service list /v1/health/service/web true",
            "unknown http authenticate  false",
            "root rpc key write last true",
        ]
    );
    agent.check(
        ROOT,
        r#"GET /metrics -> 200 thane_access_refusals_total{reason="denied"} 1"#,
    );
}

#[test]
fn an_agent_without_acls_audits_requests_and_logs_wrong_tokens_once() {
    let operator = Operator::new();
    let path = operator.directory.path().join("audit.log");
    let agent = operator.start("a", 228, &json!({ "acl": false, "audit_log": path }));
    agent.check("last-years-token", &"GET kv/a -> 403\n".repeat(3));
    agent.run("last-years-token", "members").unwrap_err();
    agent.check(ROOT, "GET kv/a -> 404\n PUT kv/last 1 -> 200");
    assert_eq!(lines(&path).len(), 5);

    let log = agent.agent.wait_for("(rpc): Invalid authentication token");
    assert_eq!(
        log.lines()
            .filter(|line| line.contains("refused a request from 127.") && line.contains("(http)"))
            .count(),
        1
    );
    assert!(!log.contains("last-years-token"), "{log}");
}
