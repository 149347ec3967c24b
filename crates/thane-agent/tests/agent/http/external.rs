//! External services and the `consul` service, with real agents.

use super::*;
use crate::support::commands::{try_command, wait_for_output};
use crate::voters::Folders;

impl Agent {
    fn catalog(&self, method: &str, path: &str, body: &str) -> Value {
        self.ask_with(method, &format!("/v1/catalog/{path}"), "", body)
            .json()
    }

    fn register_external(&self, service: &str) {
        let body = json!({"Node": "hosted", "Address": "192.0.2.7", "Service": {"Service": service, "Port": 5432}});
        self.catalog("PUT", "register", &body.to_string());
    }

    fn external_services(&self) -> String {
        let listed = self.catalog("GET", "node-services/hosted", "");
        let services = listed["Services"].as_array().into_iter().flatten();
        services
            .filter_map(|service| service["ID"].as_str())
            .collect::<Vec<_>>()
            .join(" ")
    }
}

#[test]
fn a_backup_has_external_services_and_prepared_queries_and_the_store_does_not() {
    let folders = Folders::new();
    let a = Agent::with_http(232, &["-node=a"]);
    let file = folders.of("backup");
    a.register_external("db");
    assert_eq!(try_command(&a, &["kv", "export"]), (true, String::new()));
    assert_eq!(a.ask_with("DELETE", "/v1/kv/?recurse", "", "").status, 200);
    a.ask_with(
        "POST",
        "/v1/query",
        "",
        r#"{"Name": "primary", "Service": {"Service": "db"}}"#,
    )
    .json();
    let (saved, summary) = try_command(&a, &["backup", "save", &file]);
    assert!(saved && summary.contains("2 external records"), "{summary}");

    let b = Agent::with_http(233, &["-node=b"]);
    b.register_external("later");
    let (restored, report) = try_command(&b, &["backup", "restore", "-only=catalog", &file]);
    assert!(
        restored && report.contains("Restored 2 external records"),
        "{report}"
    );
    wait_for_output(&b, &["services"], "db");
    assert_eq!(b.external_services(), "db");
    assert_eq!(
        b.ask_with("GET", "/v1/query/primary/execute", "", "")
            .status,
        404
    );
    let (restored, report) = try_command(&b, &["backup", "restore", "-only=queries", &file]);
    assert!(
        restored && report.contains("Restored 1 prepared query"),
        "{report}"
    );
    assert_eq!(
        b.ask_with("GET", "/v1/query/primary/execute", "", "")
            .json()["Nodes"][0]["Node"]["Node"],
        "hosted"
    );

    let (restored, refusal) = try_command(
        &crate::support::agent("c", None, &[]),
        &["backup", "restore", &file],
    );
    assert!(
        !restored && refusal.contains("runs without services"),
        "{refusal}"
    );
}

#[test]
fn the_http_api_is_a_service_for_consul_clients_only() {
    let a = Agent::with_http(234, &["-node=a"]);
    wait_for_output(&a, &["services", "show", "consul"], &a.http_address());
    assert_eq!(a.catalog("GET", "services", ""), json!({"consul": []}));
    assert_eq!(
        a.catalog("GET", "node-services/a", "")["Services"],
        json!([])
    );
    assert_eq!(
        a.ask_with("GET", "/v1/agent/services", "", "").json(),
        json!({})
    );
    assert_eq!(
        a.ask_with("GET", "/v1/sd/prometheus", "", "").json(),
        json!([])
    );
    assert!(
        !try_command(&a, &["services", "-format=json"])
            .1
            .contains("consul")
    );
}
