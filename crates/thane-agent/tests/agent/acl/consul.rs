//! Consul's API with a scoped token. The expected responses are those of Consul 1.7, except where a
//! comment says otherwise.

use serde_json::{Value, json};

use super::{AclAgent, Operator, ROOT};

const SCOPED: &str = r#"
    key_prefix "app/" { policy = "write" }
    key_prefix "app/secret/" { policy = "deny" }
    service "web" { policy = "write" }
    node_prefix "" { policy = "read" }
    session_prefix "" { policy = "write" }
    event "deploy" { policy = "write" }
"#;

fn check_keys(agent: &AclAgent<'_>, scoped: &str) {
    agent.check(
        ROOT,
        "PUT kv/app/a?flags=7 1 -> 200\n PUT kv/app/secret/x 1 -> 200\n PUT kv/other/b 1 -> 200",
    );
    agent.check(
        scoped,
        r#"
        GET kv/app/a -> 200 "Flags":7
        GET kv/other/b -> 403 =Permission denied: token "scoped" lacks key read on "other/b"
        GET kv/other/none -> 403
        GET kv/app/secret/x -> 403
        GET kv/app/secret%2Fx?raw -> 403
        GET kv/?keys -> 200 =["app/a"]
        GET kv/?keys&separator=/ -> 200 =["app/"]
        GET kv/other/?recurse -> 404
        GET kv/other/?keys -> 404
        GET kv//app/a -> 301
        PUT kv/other/b 2 -> 403
        DELETE kv/other/b -> 403
        DELETE kv/app/?recurse -> 403
        DELETE kv/.c?recurse -> 403
        DELETE kv/app/z/?recurse -> 200 =true
        "#,
    );
    agent.check(
        "",
        "GET kv/?keys -> 200 =[]\n GET kv/?recurse -> 404\n GET kv/app/a -> 403",
    );
}

/// Sends one request with different tokens in turn. From the second round on, the responses can
/// come from a cache.
fn check_no_response_is_shared(agent: &AclAgent<'_>, scoped: &str, request: &str, hidden: &str) {
    for _ in 0..3 {
        let [all, some, none] = [ROOT, scoped, ""].map(|token| agent.http(token, request));
        assert!(all.body.contains(hidden) && !all.is_filtered(), "{all:?}");
        assert!(
            some.status == 200 && !some.body.contains(hidden) && some.is_filtered(),
            "{some:?}"
        );
        assert!(
            none.body.len() <= "null".len() && !none.is_filtered(),
            "{none:?}"
        );
    }
}

#[test]
fn a_scoped_token_sees_and_changes_only_its_own_keys_and_services() {
    let operator = Operator::new();
    let agent = operator.start("a", 215, &json!({}));
    let scoped = agent.token("scoped", SCOPED);
    check_keys(&agent, &scoped);
    agent.as_root("services register -name=web -check-ttl=1h");
    agent.as_root("services register -name=db -check-ttl=1h");
    agent.as_root("event reboot");
    agent.check(
        &scoped,
        r#"
        GET catalog/services -> 200 ={"web":[]}
        GET catalog/nodes -> 200 "Node":"a"
        GET health/service/db -> 200 =[]
        GET health/service/web -> 200 "Service":"web"
        GET agent/service/db -> 403
        GET agent/health/service/name/db -> 403
        GET agent/self -> 403
        GET /metrics -> 403
        PUT agent/service/register {"Name": "db", "ID": "db2"} -> 403
        PUT agent/service/register {"Name": "web", "ID": "db"} -> 403 service write on "db"
        PUT agent/service/register {"Name": "web", "Check": {"CheckID": "service:db", "TTL": "1m"}} -> 403 service write on "db"
        PUT agent/check/register {"Name": "service:db", "ServiceID": "web", "TTL": "1m"} -> 403 service write on "db"
        PUT agent/service/register {"Name": "web", "ID": "web2"} -> 200
        PUT agent/service/deregister/web2 -> 200
        PUT agent/service/deregister/db -> 403
        PUT agent/check/pass/service:db -> 403
        PUT agent/check/pass/service:web -> 200
        PUT agent/check/pass/gone -> 404
        PUT agent/check/register {"Name": "n", "TTL": "1m"} -> 403 node write on "a"
        PUT agent/check/register {"Name": "_node_maintenance", "ServiceID": "web", "TTL": "1m"} -> 403 node write on "a"
        PUT agent/check/register {"Name": "_service_maintenance:db", "ServiceID": "web", "TTL": "1m"} -> 403 service write on "db"
        PUT agent/maintenance?enable=true -> 403
        PUT catalog/register {"Node": "ext", "Address": "10.0.0.1", "Service": {"Service": "web"}} -> 403
        PUT event/fire/deploy?node=a -> 200
        PUT event/fire/reboot -> 403
        GET acl/token/self -> 200 "Description":"scoped"
        GET acl/tokens -> 501 thane acl
        "#,
    );
    for request in [
        "GET catalog/services",
        "GET catalog/node/a",
        "GET health/state/any",
        "GET agent/checks",
        "GET sd/prometheus",
    ] {
        check_no_response_is_shared(&agent, &scoped, request, r#""db""#);
    }
    check_no_response_is_shared(&agent, &scoped, "GET event/list", "reboot");
    // The store caches the responses to blocking queries.
    check_no_response_is_shared(
        &agent,
        &scoped,
        "GET kv/?recurse&index=1&wait=1ms",
        "other/b",
    );

    let events = agent.token("events", r#"event_prefix "" { policy = "write" }"#);
    agent.check(
        &events,
        "PUT event/fire/consul-event-for-some -> 403\n POST thane/events/consul-event-for-some -> \
         403",
    );

    let external = agent.token(
        "external",
        r#"node "ext" { policy = "write" } service "web" { policy = "write" }"#,
    );
    agent.check(
        ROOT,
        r#"PUT catalog/register {"Node": "ext", "Address": "10.0.0.1", "Service": {"Service": "db"}} -> 200"#,
    );
    agent.check(
        &external,
        r#"
        PUT catalog/register {"Node": "ext", "Address": "10.0.0.1", "Service": {"Service": "web"}} -> 200
        PUT catalog/register {"Node": "ext", "Address": "10.0.0.1", "Service": {"Service": "web", "ID": "db"}} -> 403
        PUT catalog/register {"Node": "ext", "Address": "10.0.0.1", "Check": {"Name": "c", "ServiceID": "db"}} -> 403
        GET health/service/web -> 200 "Node":"ext"
        GET health/node/a -> 200 =[]
        PUT catalog/deregister {"Node": "ext"} -> 200
        "#,
    );
}

#[test]
fn transactions_and_sessions_need_every_key_that_they_touch() {
    let operator = Operator::new();
    let agent = operator.start_voter("a", 216);
    let scoped = agent.token("scoped", SCOPED);
    check_keys(&agent, &scoped);
    check_no_response_is_shared(&agent, &scoped, "GET kv/?recurse", "other/b");
    // Differs from Consul 1.7, which leaves a forbidden `get` out of the results.
    agent.check(
        &scoped,
        r#"
        PUT txn [{"KV": {"Verb": "set", "Key": "app/t"}}, {"KV": {"Verb": "set", "Key": "other/t"}}] -> 409 "Errors":[{"OpIndex":1,
        GET kv/app/t -> 404
        PUT txn [{"KV": {"Verb": "get", "Key": "other/b"}}] -> 409 Permission denied
        PUT txn [{"KV": {"Verb": "check-index", "Key": "other/b", "Index": 1}}] -> 409 Permission denied
        PUT txn [{"KV": {"Verb": "delete-tree", "Key": "app/"}}] -> 409 Permission denied
        PUT txn [{"KV": {"Verb": "get-tree", "Key": "other/"}}] -> 200 "Results":[],
        PUT txn [{"KV": {"Verb": "delete", "Key": "app/t"}}, {"KV": {"Verb": "get-tree", "Key": "other/"}}] -> 200 "Results":[],
        "#,
    );

    let created: Value =
        serde_json::from_str(&agent.http(ROOT, "PUT session/create").body).unwrap();
    let id = created["ID"].as_str().unwrap();
    agent.check(
        ROOT,
        &format!("PUT kv/other/lock?acquire={id} -> 200 =true"),
    );
    // Differs from Consul, where an acquisition needs no session rule.
    let borrower = agent.token(
        "borrower",
        r#"key_prefix "" { policy = "write" } session_prefix "" { policy = "read" }"#,
    );
    agent.check(
        &borrower,
        &format!(
            r#"
            PUT kv/web/x?acquire={id} -> 403 lacks session write
            PUT txn [{{"KV": {{"Verb": "lock", "Key": "web/x", "Session": "{id}"}}}}] -> 409 lacks session write
            GET kv/web/x -> 404
            "#
        ),
    );
    // Differs from Consul, where any session rule is enough to break a lock.
    agent.check(
        &scoped,
        &format!(
            r#"
            PUT session/renew/{id} -> 200
            PUT session/destroy/{id} -> 403 key write on "other/lock"
            DELETE thane/sessions/{id} -> 403 key write on "other/lock"
            GET thane/sessions/{id} -> 200 "locks":[]
            "#
        ),
    );
    agent.check(
        ROOT,
        &format!("PUT kv/other/lock?release={id} -> 200 =true"),
    );
    agent.check(
        &scoped,
        &format!("PUT kv/app/lock?acquire={id} -> 200 =true\n PUT session/destroy/{id} -> 200"),
    );
}
