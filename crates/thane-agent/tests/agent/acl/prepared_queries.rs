//! Prepared queries under ACLs.

use serde_json::{Value, json};
use thane_test_support::wait_until;

use super::{Operator, ROOT};

#[test]
fn query_rules_guard_definitions_and_service_rules_filter_results() {
    let operator = Operator::new();
    let agent = operator.start("a", 229, &json!({}));
    agent.as_root("services register -name=web");
    let author = agent.token(
        "author",
        r#"query_prefix "app-" { policy = "write" } query "geo-" { policy = "write" }"#,
    );
    let reader = agent.token_with("reader", "-policy=discovery");
    let create = |token: &str, name: &str, stored_token: &str| {
        let body = json!({ "Name": name, "Token": stored_token, "Service": { "Service": "web" } });
        let response = agent.http(token, &format!("POST query {body}"));
        assert_eq!(response.status, 200, "{response:?}");
        serde_json::from_str::<Value>(&response.body).unwrap()["ID"]
            .as_str()
            .unwrap()
            .to_owned()
    };
    let own = create(&author, "app-web", "");
    let other = create(ROOT, "ops-web", &reader);

    agent.check(
        &author,
        &format!(
            r#"
            POST query {{"Name":"db","Service":{{"Service":"web"}}}} -> 403 lacks query write on "db"
            POST query {{"Service":{{"Service":"web"}}}} -> 403 lacks query write
            POST query {{"Name":"geo-","Template":{{"Type":"name_prefix_match"}},"Service":{{"Service":"web"}}}} -> 403 everything below
            PUT query/{own} {{"Name":"db","Service":{{"Service":"web"}}}} -> 403 lacks query write on "db"
            PUT query/{other} {{"Name":"app-2","Service":{{"Service":"web"}}}} -> 403 lacks query write on "ops-web"
            PUT query/{own} {{"Name":"app-web","Service":{{"Service":"web"}}}} -> 200
            DELETE query/{other} -> 403
            GET query/{other} -> 403
            GET query/ops-web/explain -> 403
            GET query/app-web/explain -> 200
            GET query/app-web/execute -> 200 "Nodes":[]
            GET query/ops-web/execute -> 200 "Node":"a"
            "#
        ),
    );
    let list = agent.http(&author, "GET query");
    assert!(
        list.is_filtered() && list.body.contains(&own) && !list.body.contains(&other),
        "{list:?}"
    );
    agent.check(&reader, r#"GET query/app-web/execute -> 200 "Node":"a""#);
    assert!(agent.resolves("app-web.query.consul"));

    agent.set_policy("nothing", "");
    agent.reload(ROOT, &json!({ "acl_dns_policy": "nothing" }));
    assert!(!agent.resolves("app-web.query.consul") && agent.resolves("ops-web.query.consul"));
    agent.revoke("reader");
    agent.check(
        &author,
        &format!(
            "GET query/ops-web/execute -> 403 prepared query \"ops-web\"\n DELETE query/{own} \
                  -> 200"
        ),
    );
    assert!(!agent.resolves("ops-web.query.consul"));
}

#[test]
fn failover_from_an_open_cell_finds_only_what_dns_may_read() {
    let operator = Operator::new();
    let prod = operator.start(
        "prod-1",
        230,
        &json!({ "cell": "prod", "acl_dns_policy": "public" }),
    );
    let seeds = [prod.agent.address("Bind addr")];
    let dev = operator.start(
        "dev-1",
        209,
        &json!({ "cell": "dev", "retry_join": seeds, "acl": false, "rpc_auth": null }),
    );
    prod.set_policy(
        "public",
        r#"service "web" { policy = "read" } node_prefix "" { policy = "read" }"#,
    );
    for name in ["web", "vault"] {
        prod.as_root(&format!("services register -name={name}"));
        let body = json!({ "Name": name, "Service": { "Service": name, "Failover": { "Datacenters": ["prod"] } } });
        dev.check("", &format!("POST query {body} -> 200"));
    }
    wait_until("the failover", || {
        dev.http("", "GET query/web/execute")
            .body
            .contains("prod-1")
    });
    dev.check("", r#"GET query/vault/execute -> 200 "Nodes":[]"#);
}
