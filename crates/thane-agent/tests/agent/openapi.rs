//! `/openapi.json`, compared with the routes, parameters and responses of a running agent.

mod client;
mod validator;

use std::collections::BTreeSet;
use std::time::SystemTime;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;
use thane::access::{NewToken, OperatorKey, Snapshot};
use thane::identity::{Grant, Role};
use thane_test_support::wait_until;

use self::client::{Client, Response, STREAM, operations, query_parameters};
use self::validator::resolve;
use crate::support::Agent;
use crate::voters::Folders;

const KEY: &str = "cg8StVXbQJ0gPvMd9o7yrg==";
const OTHER_KEY: &str = "HvY8ubRZMgafUOWvrOadwA==";

/// Replaces each parameter of a path with a value that is valid for all of them.
fn example(path: &str) -> String {
    path.split('/')
        .map(|segment| {
            if segment.starts_with('{') {
                "1"
            } else {
                segment
            }
        })
        .collect::<Vec<_>>()
        .join("/")
}

#[test]
fn all_references_resolve_and_all_components_are_used() {
    fn collect<'a>(document: &Value, value: &'a Value, references: &mut BTreeSet<&'a str>) {
        resolve(document, value);
        references.extend(value["$ref"].as_str());
        let fields = value
            .as_object()
            .into_iter()
            .flat_map(|object| object.values());
        for child in value.as_array().into_iter().flatten().chain(fields) {
            collect(document, child, references);
        }
    }
    let document = Client::new(&Agent::with_http(200, &["-node=a"])).document;
    let mut references = BTreeSet::new();
    collect(&document, &document, &mut references);
    for kind in ["parameters", "responses", "schemas"] {
        for name in document["components"][kind].as_object().unwrap().keys() {
            assert!(
                references.contains(format!("#/components/{kind}/{name}").as_str()),
                "{name} is not used"
            );
        }
    }
    let mut ids = BTreeSet::new();
    for (method, path, operation) in operations(&document) {
        assert!(
            ids.insert(operation["operationId"].to_string()),
            "{method} {path} reuses an operation ID"
        );
    }
}

/// Generators such as `openapi-python-client` drop bodies of other types.
#[test]
fn every_body_has_a_type_that_generators_know() {
    let document = Client::new(&Agent::with_http(206, &["-node=a"])).document;
    let is_known =
        |name: &String| ["application/json", "application/octet-stream"].contains(&name.as_str());
    for (method, path, operation) in operations(&document) {
        let types = |body: &Value| {
            body["content"]
                .as_object()
                .into_iter()
                .flat_map(|it| it.keys().cloned())
                .collect::<Vec<_>>()
        };
        assert!(
            types(&operation["requestBody"]).iter().all(is_known),
            "{method} {path}"
        );
        let responses = types(&operation["responses"]["200"]);
        let is_readable = responses
            .iter()
            .any(|name| is_known(name) || name.starts_with("text/"));
        assert!(responses.is_empty() || is_readable, "{method} {path}");
    }
}

/// Generators such as `openapi-python-client` name an inline object after its schema and its
/// property.
#[test]
fn no_inline_object_takes_the_name_of_a_schema() {
    let document = Client::new(&Agent::with_http(205, &["-node=a"])).document;
    let schemas = document["components"]["schemas"].as_object().unwrap();
    for (name, schema) in schemas {
        for (property, inner) in schema["properties"].as_object().into_iter().flatten() {
            let collides =
                inner["type"] == "object" && schemas.contains_key(&format!("{name}{property}"));
            assert!(!collides, "{name}.{property}");
        }
    }
}

#[test]
fn the_document_has_exactly_the_routes_and_methods_that_are_served() {
    let agent = Agent::with_http(201, &["-node=a", "-http-kv=order"]);
    let document = Client::new(&agent).document;
    let undescribed = document["x-undescribed-paths"].as_array().unwrap();
    assert!(
        undescribed.contains(&"/ui/{name}".into()),
        "the agent's own routes were not examined"
    );
    for path in undescribed
        .iter()
        .filter_map(Value::as_str)
        .filter(|path| !path.starts_with("/ui"))
    {
        // Consul features that Thane does not have reject every method, even this one.
        let status = Response::of(&agent, "OPTIONS", &example(path), "", "").status;
        assert!(
            matches!(status, 401 | 501),
            "{path} is served, but /openapi.json does not describe it"
        );
    }
    for (path, methods) in document["paths"].as_object().unwrap() {
        let options = Response::of(&agent, "OPTIONS", &example(path), "", "");
        if options.status == 501 && methods["get"]["tags"][0] == "unsupported" {
            continue;
        }
        if options.status == 401 && path == "/v1/acl/token/self" {
            continue;
        }
        assert_eq!(options.status, 200, "{path} is described, but not served");
        let served: BTreeSet<_> = options.headers["allow"]
            .split(',')
            .map(str::to_lowercase)
            .collect();
        let described = methods
            .as_object()
            .unwrap()
            .keys()
            .cloned()
            .chain(["options".to_owned()]);
        assert_eq!(described.collect::<BTreeSet<_>>(), served, "{path}");
    }
}

/// Thane's routes reject an unknown parameter before they do anything, and list the ones that they
/// accept.
#[test]
fn the_document_has_exactly_the_query_parameters_that_are_accepted() {
    let agent = Agent::with_http(202, &["-node=a"]);
    let document = Client::new(&agent).document;
    let is_strict =
        |path: &str| path.starts_with("/v1/thane/") && !path.starts_with("/v1/thane/ui/");
    for (method, path, operation) in operations(&document).filter(|(_, path, _)| is_strict(path)) {
        let mut accepted = BTreeSet::from(["pretty".to_owned()]);
        for headers in [String::new(), format!("Accept: {STREAM}\r\n")] {
            let response = Response::of(
                &agent,
                &method,
                &format!("{}?not-a-parameter", example(path)),
                &headers,
                KEY,
            );
            let status = response.status;
            let error = response.text();
            assert!(
                status == 400 && error.contains("not-a-parameter"),
                "{method} {path}: {status} {error}"
            );
            let names = error
                .split_once(": this route accepts ")
                .map_or("", |(_, names)| names);
            accepted.extend(
                names
                    .trim_end_matches(['.', '\n'])
                    .split_terminator(", ")
                    .map(str::to_owned),
            );
        }
        let described = query_parameters(&document, operation)
            .into_iter()
            .map(str::to_owned);
        assert_eq!(
            described.collect::<BTreeSet<_>>(),
            accepted,
            "{method} {path}"
        );
    }
}

/// Calls every operation. A new route needs a line in one of the scripts below.
#[test]
fn requests_and_responses_match_their_schemas() {
    let folders = Folders::new();
    let data = format!("-data-dir={}", folders.of("a"));
    let encrypt = format!("-encrypt={KEY}");
    let operator = OperatorKey::generate().unwrap();
    let trusted = format!("-operator-public-keys={}", operator.public_key());
    let token = operator
        .join_token(&Grant::new("a", Role::Voter).unwrap(), SystemTime::now())
        .unwrap();
    std::fs::write(folders.of("token"), token.to_secret_text()).unwrap();
    let token = format!("-join-token-file={}", folders.of("token"));
    let flags = [
        "-node=a",
        "-cell=eu",
        "-voters=a",
        "-http-kv=order",
        "-identity=optional",
    ];
    let agent = Agent::with_http(
        203,
        &[&flags[..], &[&data, &encrypt, &trusted, &token]].concat(),
    );
    let peer = Agent::start(&["-node=b", "-cell=eu", "-tag=role=db", &encrypt]);
    let mut client = Client::new(&agent);
    wait_until("the voter to lead and be ready", || {
        let order = Response::of(&agent, "GET", "/v1/thane/order", "", "");
        order.text().contains(r#""works":true"#)
            && Response::of(&agent, "GET", "/v1/thane/ready", "", "").status == 200
    });
    client.call(&agent, "200 GET /v1/thane/ready");
    client.call(&agent, "200 GET /v1/thane/key-spaces");

    members_and_events(&mut client, &agent, &peer.address("Bind addr"));
    topics(&mut client, &agent);
    stores(&mut client, &agent);
    consistent_keys_and_locks(&mut client, &agent);
    consul_services(&mut client, &agent);
    consul_locks(&mut client, &agent);
    cluster(&mut client, &agent);
    operator_records(&mut client, &agent, &operator);
    backups(&mut client, &agent);
    client.call(&agent, "200 POST /v1/thane/leave");
    without_optional_features(&mut client, &Agent::with_http(204, &["-node=c"]));
    // This response requires ACLs, whose tests check it.
    assert_eq!(
        client.not_covered(),
        ["GET /v1/acl/token/self application/json"],
        "no script calls these operations"
    );
}

fn members_and_events(client: &mut Client, agent: &Agent, peer: &str) {
    let mut events = client.stream(agent, "200 GET /v1/thane/events?immediate&log-level=info");
    events.until("line");
    client.call(
        agent,
        &format!(r#"200 POST /v1/thane/join {{"addresses": ["{peer}"], "replay": false}}"#),
    );
    client.call(agent, &format!("200 PUT /v1/agent/join/{peer}"));
    events.until("members");
    client.run(
        agent,
        r#"200 GET /v1/thane/members
           200 GET /v1/thane/members?tag=role=none
           400 GET /v1/thane/members?name=(
           200 DELETE /v1/thane/members/gone?prune
           200 GET /v1/thane/explain/b
           404 GET /v1/thane/explain/nobody
           200 GET /v1/thane/history?since=1h&all
           404 GET /v1/thane/history?member=nobody
           200 GET /v1/thane/coordinates/a
           200 GET /v1/thane/rtt/a?to=a
           404 GET /v1/thane/rtt/nobody
           200 GET /v1/thane/info
           200 PUT /v1/thane/tags {"set": {"zone": "z1"}, "deleted": ["old"]}
           200 GET /v1/thane/tags
           200 POST /v1/thane/events/deploy?coalesce=false {"text": "v42"}
           200 POST /v1/thane/queries/load?timeout=200ms
           400 POST /v1/thane/responses/first 0.7
           404 POST /v1/thane/responses/999999 0.7"#,
    );
    events.until("coalesce");
    let mut queries = client.stream(agent, "200 GET /v1/thane/events?filter=query:uptime");
    let mut replies = client.stream(
        agent,
        "200 POST /v1/thane/queries/uptime?node=a&timeout=60s",
    );
    let id = queries.until("id")["id"].clone();
    client.call(agent, &format!("204 POST /v1/thane/responses/{id} 7 days"));
    replies.until("payload");
}

fn topics(client: &mut Client, agent: &Agent) {
    client.run(
        agent,
        r#"200 PUT /v1/thane/topics/signed?token=ed25519&keep-age=1h
           200 PUT /v1/thane/topics/ordered {"settings": {"order": "total"}}
           200 POST /v1/thane/topics/signed/messages [{"text": "a"}, {"base64": "/w=="}]
           200 POST /v1/thane/topics/ordered/messages first
           200 GET /v1/thane/topics
           200 GET /v1/thane/topics/signed
           404 GET /v1/thane/topics/none
           200 GET /v1/thane/topics/signed/messages?count=5&portable
           200 GET /v1/thane/topics/ordered/messages?wait=30s
           404 GET /v1/thane/topics/none/messages
           400 GET /v1/thane/topics/signed/stream?key=a
           404 GET /v1/thane/topics/none/stream?from=now
           200 POST /v1/thane/member-keys
           200 GET /v1/thane/member-keys"#,
    );
    client
        .stream(
            agent,
            "200 GET /v1/thane/topics/signed/messages?from=oldest",
        )
        .until("payload");
    client.call(agent, "204 DELETE /v1/thane/topics/signed");
    let key = r#"{"key": "2k5sVwMahyEY+3/zn6In5Zl514GhU2Y6VIJZtO76Cs4="}"#;
    for method in ["PUT", "DELETE"] {
        client.call(
            agent,
            &format!("200 {method} /v1/thane/member-keys/b {key}"),
        );
    }
}

fn stores(client: &mut Client, agent: &Agent) {
    let script = r#"204 PUT STORE/color?ttl=1h blue
                    400 PUT STORE/color?cas=0 red
                    409 PUT STORE/color?local_cas=0 red
                    204 PUT STORE/binary {"base64": "/w=="}
                    204 PUT STORE/map {"map": {"a": "1", "b": {"base64": "/w=="}}}
                    204 PUT STORE/map?field=c {"text": "3"}
                    204 PUT STORE/set?element=a
                    200 POST STORE/counter?by=2
                    204 POST STORE [{"key": "dir/a", "action": "put", "value": "1", "local_cas": "0", "ttl": "1h"}]
                    200 GET STORE
                    200 GET STORE/color
                    200 GET STORE/color?raw
                    404 GET STORE/none
                    200 GET STORE-status"#;
    for store in ["/v1/thane/kv", "/v1/thane/shared"] {
        client.run(agent, &script.replace("STORE", store));
        client
            .stream(agent, &format!("200 GET {store}?prefix="))
            .until("complete");
        let mut changes = client.stream(agent, &format!("200 GET {store}/set"));
        changes.until("complete");
        client.call(agent, &format!("204 DELETE {store}/set"));
        changes.until("gone");
    }
}

fn consistent_keys_and_locks(client: &mut Client, agent: &Agent) {
    let session = client.call(agent, "200 POST /v1/thane/sessions?name=backup&lease=1h");
    let script = r#"200 PUT /v1/thane/consistent/limit?cas=0 100
                    409 PUT /v1/thane/consistent/limit?cas=0 200
                    200 PUT /v1/thane/consistent/binary {"base64": "/w=="}
                    200 POST /v1/thane/consistent [{"key": "leader", "action": "acquire", "session": "SESSION"}]
                    200 GET /v1/thane/consistent?stale
                    200 GET /v1/thane/consistent/leader
                    200 GET /v1/thane/consistent-status
                    200 GET /v1/thane/consistent/limit?raw
                    204 DELETE /v1/thane/consistent/limit
                    404 GET /v1/thane/consistent/limit
                    200 PUT /v1/thane/locks/job?session=SESSION&wait=1s host-1
                    200 GET /v1/thane/locks
                    200 GET /v1/thane/locks/job
                    200 GET /v1/thane/sessions
                    200 GET /v1/thane/sessions/SESSION
                    204 PUT /v1/thane/sessions/SESSION
                    204 DELETE /v1/thane/locks/job?session=SESSION
                    409 DELETE /v1/thane/locks/job?session=SESSION
                    204 DELETE /v1/thane/sessions/SESSION
                    404 PUT /v1/thane/sessions/SESSION
                    204 PUT /v1/thane/order/adopted/00000000002a-0-0
                    409 PUT /v1/thane/order/voters/a
                    404 DELETE /v1/thane/order/voters/nobody"#;
    client.run(
        agent,
        &script.replace("SESSION", session["id"].as_str().unwrap()),
    );

    let watches = [
        "locks",
        "locks/held",
        "consistent?prefix=locks/",
        "consistent/locks%2Fheld",
    ];
    let mut holder = client.stream(agent, "200 PUT /v1/thane/locks/held?lease=1m");
    holder.until("fence");
    let mut watches =
        watches.map(|path| client.stream(agent, &format!("200 GET /v1/thane/{path}")));
    client.call(agent, "204 DELETE /v1/thane/consistent/locks%2Fheld");
    holder.until("lost");
    for watch in &mut watches {
        watch.until("fence");
        watch.until("gone");
    }
}

fn consul_services(client: &mut Client, agent: &Agent) {
    let job = r#"200 PUT /v1/thane/registrations?owner=1 {"Name": "job", "Check": {"TTL": "1h"}}"#;
    client.stream(agent, job).until("id");
    client.run(
        agent,
        r#"200 PUT /v1/agent/service/register {"Name": "web", "Port": 80, "Address": "127.0.0.1", "Tags": ["v1"], "Check": {"TTL": "1h"}}
           200 PUT /v1/agent/check/register {"ID": "disk", "Name": "disk", "TTL": "1h", "Status": "passing"}
           200 PUT /v1/thane/registrations?owner=1 {"Name": "job", "Check": {"TTL": "1h"}}
           204 DELETE /v1/thane/registrations/job?owner=1
           503 GET /v1/agent/health/service/id/web
           200 PUT /v1/agent/check/fail/service:web
           200 PUT /v1/agent/check/warn/service:web?note=slow
           429 GET /v1/agent/health/service/name/web?format=text
           200 PUT /v1/agent/check/update/service:web {"Status": "passing", "Output": "ok"}
           200 PUT /v1/agent/check/pass/service:web
           404 PUT /v1/agent/check/pass/none
           200 GET /v1/agent/health/service/id/web
           200 GET /v1/agent/health/service/name/web
           404 GET /v1/agent/health/service/id/none
           200 GET /v1/agent/services
           200 GET /v1/agent/service/web
           404 GET /v1/agent/service/none
           200 GET /v1/agent/checks
           200 PUT /v1/catalog/register {"Node": "db", "Address": "127.0.0.1", "Service": {"Service": "sql", "Port": 5432}}
           200 GET /v1/health/service/web?passing
           200 GET /v1/health/checks/web
           200 GET /v1/health/node/a
           200 GET /v1/health/state/any
           200 GET /v1/catalog/services
           200 GET /v1/catalog/service/web
           200 GET /v1/catalog/service/sql
           200 GET /v1/catalog/nodes?near=_agent
           400 GET /v1/catalog/nodes?filter=(
           500 GET /v1/catalog/nodes?dc=mars
           200 GET /v1/catalog/node/a
           200 GET /v1/catalog/node/none
           200 GET /v1/catalog/node-services/db
           200 GET /v1/catalog/node-services/none
           200 GET /v1/catalog/datacenters
           200 GET /v1/sd/prometheus?service=web
           200 POST /v3/discovery:endpoints {"resource_names": ["web"]}
           200 PUT /v1/catalog/deregister {"Node": "db"}
           200 PUT /v1/agent/service/maintenance/web?enable=true&reason=upgrade
           200 GET /v1/thane/doctor
           200 PUT /v1/agent/maintenance?enable=false
           200 PUT /v1/agent/check/deregister/disk
           200 PUT /v1/agent/service/deregister/web
           200 GET /v1/health/connect/web
           200 GET /v1/health/ingress/web
           200 GET /v1/catalog/connect/web
           200 GET /v1/catalog/gateway-services/web
           200 GET /v1/connect/intentions
           200 GET /v1/config/service-defaults"#,
    );
    let query = r#"{"Name": "nearest", "Service": {"Service": "consul", "Near": "_agent", "Failover": {"NearestN": 2}}}"#;
    let created = client.call(agent, &format!("200 POST /v1/query {query}"));
    let script = format!(
        "200 GET /v1/query
         200 GET /v1/query/ID
         200 PUT /v1/query/ID {query}
         200 GET /v1/query/nearest/explain
         200 GET /v1/query/nearest/execute?limit=1
         200 DELETE /v1/query/ID
         404 GET /v1/query/nearest/execute"
    );
    client.run(
        agent,
        &script.replace("ID", created["ID"].as_str().unwrap()),
    );
}

fn consul_locks(client: &mut Client, agent: &Agent) {
    let create = r#"200 PUT /v1/session/create {"Name": "backup", "TTL": "1h", "LockDelay": "1s", "Behavior": "delete"}"#;
    let session = client.call(agent, create);
    let script = r#"200 PUT /v1/kv/lock?acquire=SESSION&flags=7 owner
                    200 GET /v1/kv/lock?consistent
                    200 GET /v1/kv/lock?raw
                    200 GET /v1/kv/?keys&separator=/
                    404 GET /v1/kv/none
                    200 GET /v1/thane/order
                    200 PUT /v1/txn [{"KV": {"Verb": "set", "Key": "a", "Value": "YQ=="}}]
                    200 PUT /v1/txn [{"KV": {"Verb": "get", "Key": "lock"}}]
                    409 PUT /v1/txn [{"KV": {"Verb": "check-index", "Key": "a", "Index": 999999}}]
                    200 DELETE /v1/kv/a?cas=1
                    200 GET /v1/session/info/SESSION
                    200 GET /v1/session/list
                    200 GET /v1/session/node/a
                    200 PUT /v1/session/renew/SESSION
                    200 PUT /v1/kv/lock?release=SESSION
                    200 PUT /v1/session/destroy/SESSION
                    404 PUT /v1/session/renew/SESSION"#;
    client.run(
        agent,
        &script.replace("SESSION", session["ID"].as_str().unwrap()),
    );
}

fn cluster(client: &mut Client, agent: &Agent) {
    let script = r#"200 GET /
                    200 GET /openapi.json
                    200 GET /metrics
                    200 GET /v1/agent/self
                    200 GET /v1/agent/version
                    200 GET /v1/agent/members
                    200 GET /v1/agent/metrics
                    307 GET /v1/agent/metrics?format=prometheus
                    500 PUT /v1/agent/force-leave/nobody
                    200 GET /v1/status/leader
                    200 GET /v1/status/peers
                    200 GET /v1/operator/raft/configuration
                    200 GET /v1/operator/autopilot/health
                    200 GET /v1/coordinate/datacenters
                    200 GET /v1/coordinate/nodes
                    200 GET /v1/coordinate/node/a
                    200 PUT /v1/event/fire/deploy?node=a v43
                    200 GET /v1/event/list?name=deploy
                    200 GET /v1/thane/cells
                    409 DELETE /v1/thane/cells?cell=eu
                    404 DELETE /v1/thane/cells?cell=mars
                    200 GET /v1/thane/cells/members?cell=eu
                    404 GET /v1/thane/cells/members?cell=mars
                    200 POST /v1/thane/cells/events/deploy?cell=eu v44
                    204 PUT /v1/thane/order/leader/a
                    200 GET /v1/thane/keyring
                    200 POST /v1/thane/keyring {"key": "NEW_KEY"}
                    200 PUT /v1/thane/keyring OLD_KEY
                    200 DELETE /v1/thane/keyring NEW_KEY
                    200 GET /v1/thane/ui/explain/b
           200 GET /v1/thane/ui/history?about=b
                    200 PUT /v1/thane/consistent/shown 1
                    204 POST /v1/thane/replace-keys {"space": "consistent", "keys": [{"key": "new", "value": "1", "flags": "7", "cas": "0"}]}
                    409 POST /v1/thane/replace-keys {"space": "consistent", "keys": [{"key": "new", "value": "2", "cas": "0"}]}
                    200 GET /v1/thane/ui/service/web
                    200 GET /v1/thane/ui/consistent
                    200 GET /v1/thane/ui/consistent/shown
                    404 GET /v1/thane/ui/consistent/none
                    200 GET /v1/thane/ui/keys
                    200 GET /v1/thane/ui/key/color
                    404 GET /v1/thane/ui/key/none"#;
    client.run(
        agent,
        &script.replace("OLD_KEY", KEY).replace("NEW_KEY", OTHER_KEY),
    );
    client
        .stream(agent, "200 GET /v1/thane/ui/events?wait=0")
        .until("members");
}

fn operator_records(client: &mut Client, agent: &Agent, operator: &OperatorKey) {
    let known = Snapshot::new(vec![operator.public_key()], Vec::new());
    let token = NewToken::generate("app", ["admin"]);
    let record = operator
        .create_token(&known, &token.unwrap(), SystemTime::now())
        .unwrap();
    let script = r#"200 POST /v1/thane/operator/records {"records": ["RECORD"]}
                    400 POST /v1/thane/operator/records {"records": ["AAAA"]}
                    200 GET /v1/thane/operator/records?from=0
                    200 GET /v1/thane/identities
                    200 GET /v1/thane/identities?member=a&token_id=00
                    200 GET /v1/thane/identities/records?from=0
                    200 GET /v1/thane/acl"#;
    client.run(
        agent,
        &script.replace("RECORD", &STANDARD.encode(record.as_bytes())),
    );
}

fn backups(client: &mut Client, agent: &Agent) {
    let script = "200 GET /v1/thane/backup?stale
                  200 GET /v1/snapshot
                  400 PUT /v1/thane/backup not a backup
                  200 PUT /v1/thane/backup?only=consistent,store,topics&above=1 @FILE
                  200 PUT /v1/snapshot @FILE";
    let file = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../thane-api/tests/vectors/backup/format-1.backup"
    );
    client.run(agent, &script.replace("FILE", file));
}

/// `agent` has no cell and no voters, and serves `/v1/kv` from the eventually consistent store.
fn without_optional_features(client: &mut Client, agent: &Agent) {
    client.run(
        agent,
        r#"200 PUT /v1/kv/a?flags=7 1
           200 GET /v1/kv/?recurse
           501 PUT /v1/kv/a?cas=0 2
           200 DELETE /v1/kv/a
           501 PUT /v1/session/create
           501 PUT /v1/txn [{"KV": {"Verb": "get", "Key": "a"}}]
           401 GET /v1/acl/token/self
           501 GET /v1/thane/acl
           501 GET /v1/thane/identities
           501 GET /v1/thane/cells
           501 GET /v1/thane/shared
           501 PUT /v1/thane/order/voters/c
           501 DELETE /v1/thane/order/voters/c
           200 POST /v1/thane/reload
           200 PUT /v1/agent/reload
           200 PUT /v1/agent/leave"#,
    );
}
