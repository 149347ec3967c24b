//! The sizes and counts in `limits.md`, in a cluster from `thane init`.
//!
//! Each test does what the manual allows, and then asks for one more. The numbers are written out,
//! so that a change of a constant cannot lower a limit unnoticed.

use std::fmt::Display;
use std::fs;
use std::ops::Range;
use std::thread;

use serde_json::{Value, json};
use thane_test_support::{ensure, loopback::Block};
use thane_wire::rpc::{Query, Request};

use crate::support::commands::command;
use crate::support::operator::{Operator, borrowed};
use crate::support::rpc::Client;
use crate::support::{Agent, wait_for};

const KIB: usize = 1 << 10;
const MIB: usize = 1 << 20;

/// The response to a request, or the reason for its refusal.
type Outcome = Result<String, String>;

/// A voter, and a member through which all requests go.
struct Cluster {
    voter: Agent,
    member: Agent,
    token: String,
    operator: Operator,
    _addresses: Block,
}

impl Cluster {
    fn start() -> Self {
        let operator = Operator::new();
        let addresses = Block::take();
        let seed = addresses.address(1);
        let init = operator.offline(&format!("init -voters=a -seeds={seed} @prod"));
        assert!(init.status.success(), "{init:?}");
        let environment = fs::read_to_string(operator.path("prod/env")).unwrap();
        let (_, rest) = environment.split_once("THANE_TOKEN=").unwrap();
        let token = rest.lines().next().unwrap().trim().trim_matches('\'');

        let [voter, member] = [("a", 1), ("member", 2)].map(|(name, host)| {
            let ip = addresses.address(host);
            let flags = operator.words(&format!(
                "-config-file=@prod/{name}.toml -node={name} -data-dir=@{name} -cell=dc \
                 -bind={ip}:7946 -http-addr={ip}:8500 -dns-addr={ip}:8600"
            ));
            Agent::start(&borrowed(&flags))
        });
        let cluster = Self {
            voter,
            member,
            token: token.to_owned(),
            operator,
            _addresses: addresses,
        };
        for space in ["consistent", "kv", "shared"] {
            wait_for(&format!("a write to {space}"), || {
                cluster.put(&format!("/v1/thane/{space}/ready"), "")
            });
        }
        cluster
    }

    fn ask(&self, agent: &Agent, method: &str, path: &str, body: &str) -> Outcome {
        let header = format!("X-Consul-Token: {}\r\n", self.token);
        let response = agent.ask_with(method, path, &header, body);
        ensure!(response.status < 300, "{}", response.body);
        Ok(response.body)
    }

    fn put(&self, path: &str, body: impl Display) -> Outcome {
        self.ask(&self.member, "PUT", path, &body.to_string())
    }

    fn post(&self, path: &str, body: impl Display) -> Outcome {
        self.ask(&self.member, "POST", path, &body.to_string())
    }

    /// Waits until the voter's response has `count` copies of a string.
    fn wait_at_voter(&self, path: &str, wanted: &str, count: usize) {
        wait_for(&format!("{path} at the voter"), || {
            let body = self.ask(&self.voter, "GET", path, "")?;
            let found = body.matches(wanted).count();
            ensure!(found == count, "{found} instead of {count} matches");
            Ok(())
        });
    }

    /// Runs a command as the operator. `@` stands for the directory of the files.
    fn run(&self, line: &str) -> Outcome {
        let output = command(&self.member, &[])
            .args(self.operator.words(line))
            .env("THANE_TOKEN", &self.token)
            .env(
                "THANE_OPERATOR_KEY",
                self.operator.path("prod/operator.key"),
            )
            .output()
            .unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        ensure!(output.status.success(), "{text}");
        Ok(text)
    }

    fn client(&self) -> Client {
        let mut client = self.member.client();
        let key = self.token.clone();
        assert_eq!(client.ask(2, &Request::Auth { key }, 1)[0]["Error"], "");
        client
    }
}

/// Checks that `max` is accepted, and that one more is refused with this reason.
#[track_caller]
fn assert_maximum(max: usize, reason: &str, attempt: impl Fn(usize) -> Outcome) {
    assert_boundary(max..max + 1, reason, attempt);
}

/// Like [`assert_maximum`], for a limit that also counts the encoding. The start of the range is
/// accepted, and its end is refused.
#[track_caller]
fn assert_boundary(sizes: Range<usize>, reason: &str, attempt: impl Fn(usize) -> Outcome) {
    if let Err(error) = attempt(sizes.start) {
        panic!("{} was refused: {error}", sizes.start);
    }
    assert_refused(attempt(sizes.end), reason);
}

#[track_caller]
fn assert_refused(outcome: Outcome, reason: &str) {
    let error = outcome.expect_err("the limit was not enforced");
    assert!(error.contains(reason), "{error}");
}

/// Creates `count` things with concurrent clients, whose writes share the syncs.
fn fill(count: usize, create: impl Fn(usize) -> Outcome + Sync) {
    const CLIENTS: usize = 32;

    thread::scope(|scope| {
        for client in 0..CLIENTS {
            let create = &create;
            let numbers = (client..count).step_by(CLIENTS);
            scope.spawn(move || numbers.for_each(|number| drop(create(number).unwrap())));
        }
    });
}

fn text(bytes: usize) -> String {
    "x".repeat(bytes)
}

/// Extends a JSON document to this size with spaces.
fn padded(document: &Value, bytes: usize) -> String {
    let document = document.to_string();
    let padding = " ".repeat(bytes - document.len());
    document + &padding
}

fn list(count: usize, element: impl Fn(usize) -> Value) -> Value {
    (0..count).map(element).collect()
}

#[test]
fn tags_events_and_queries() {
    let cluster = Cluster::start();
    assert_boundary(480..512, "512 bytes", |bytes| {
        cluster.run(&format!("tags -set=t={}", text(bytes)))
    });
    assert_boundary(480..512, "512 bytes", |bytes| {
        cluster.post("/v1/thane/events/e", text(bytes))
    });
    assert_boundary(880..1024, "1024 bytes", |bytes| {
        cluster.run(&format!("query q {}", text(bytes)))
    });
    cluster.wait_at_voter("/v1/thane/members", &text(480), 1);
}

#[test]
fn topics() {
    let cluster = Cluster::start();
    let create = |name: &str| cluster.put(&format!("/v1/thane/topics/{name}"), "");
    assert_maximum(128, "128 bytes", |bytes| create(&text(bytes)));
    for order in ["sender", "total"] {
        create(&format!("{order}?order={order}")).unwrap();
        let messages = format!("/v1/thane/topics/{order}/messages");
        assert_maximum(MIB, "1048576", |bytes| cluster.post(&messages, text(bytes)));
        cluster.wait_at_voter(&format!("{messages}?from=oldest"), &text(MIB), 1);
    }

    // Three topics exist, and the voters use one.
    fill(1020, |number| create(&format!("filler-{number}")));
    assert_refused(create("extra"), "1024 topics");
    cluster.run("topics delete filler-0").unwrap();
    create("extra").unwrap();
    cluster.wait_at_voter("/v1/thane/topics", "filler-", 1019);
}

#[test]
fn the_store_and_the_shared_keys() {
    let cluster = Cluster::start();
    assert_maximum(512, "512 bytes", |bytes| {
        cluster.put(&format!("/v1/thane/kv/{}", text(bytes)), "1")
    });
    for (space, max) in [("kv", MIB), ("shared", 64 * KIB)] {
        let key = format!("/v1/thane/{space}/large");
        assert_maximum(max, &max.to_string(), |bytes| {
            cluster.put(&key, text(bytes))
        });
        cluster.wait_at_voter(&format!("{key}?raw"), "x", max);
    }

    for (part, action) in [("element", "insert"), ("field", "put-field")] {
        assert_maximum(KIB, "1024", |bytes| {
            cluster.put(&format!("/v1/thane/kv/{part}?{part}={}", text(bytes)), "")
        });
        let key = format!("{part}s");
        let add = |numbers: Range<usize>| {
            let edit = |number| json!({"key": key, "action": action, "name": format!("#{number}")});
            cluster.post("/v1/thane/kv", numbers.map(edit).collect::<Value>())
        };
        add(0..4096).unwrap();
        assert_refused(add(4096..4097), "4096");
        cluster.wait_at_voter(&format!("/v1/thane/kv/{key}"), "#", 4096);
    }
}

#[test]
fn consistent_keys_and_transactions() {
    let cluster = Cluster::start();
    for keys in ["/v1/thane/consistent", "/v1/kv"] {
        assert_maximum(8 * KIB, "8192", |bytes| {
            cluster.put(&format!("{keys}/{}", text(bytes)), "1")
        });
        let longest = format!("{keys}/{}", text(8 * KIB));
        assert_maximum(512 * KIB, "524288", |bytes| {
            cluster.put(&longest, text(bytes))
        });
        cluster.wait_at_voter(&format!("{longest}?raw"), "x", 512 * KIB);
    }

    assert_maximum(64, "64", |count| {
        let edit = |number| json!({"key": format!("own/{number}"), "action": "put", "value": ""});
        cluster.post("/v1/thane/consistent", list(count, edit))
    });
    let set = |number| json!({"KV": {"Verb": "set", "Key": format!("consul/{number}")}});
    assert_maximum(128, "128", |count| cluster.put("/v1/txn", list(count, set)));
    assert_maximum(512 * KIB, "524288", |bytes| {
        cluster.put("/v1/txn", padded(&list(1, set), bytes))
    });
    // A refused transaction has written nothing.
    cluster.wait_at_voter("/v1/kv/?keys", "own/", 64);
    cluster.wait_at_voter("/v1/kv/?keys", "consul/", 128);
}

#[test]
fn a_session() {
    const DAY: usize = 24 * 3600;

    let cluster = Cluster::start();
    assert_maximum(2 * DAY, "48h", |seconds| {
        cluster.post(&format!("/v1/thane/sessions?name=s&lease={seconds}s"), "")
    });
    let create = |session: Value| cluster.put("/v1/session/create", session);
    assert_maximum(2 * DAY, "48h", |seconds| {
        create(json!({"LockDelay": format!("{seconds}s")}))
    });
    let with_ttl = |seconds| create(json!({"TTL": format!("{seconds}s")}));
    assert_maximum(DAY, "24h", with_ttl);
    with_ttl(10).unwrap();
    assert_refused(with_ttl(9), "10s");
    assert_maximum(512, "512 bytes", |bytes| {
        create(json!({"Name": text(bytes)}))
    });

    let check = |number| json!({"CheckID": format!("c{number}"), "TTL": "1h", "Status": "passing"});
    let service = json!({"Name": "web", "Checks": list(65, check)});
    cluster.put("/v1/agent/service/register", service).unwrap();
    assert_maximum(64, "maximum is 64", |count| {
        create(json!({"Checks": list(count, |number| json!(format!("c{number}")))}))
    });
}

#[test]
fn the_number_of_sessions() {
    let cluster = Cluster::start();
    let open = || cluster.put("/v1/session/create", "");
    let first: Value = serde_json::from_str(&open().unwrap()).unwrap();
    fill(16_383, |_| open());
    assert_refused(open(), "16384 sessions");

    let id = first["ID"].as_str().unwrap();
    cluster
        .put(&format!("/v1/session/destroy/{id}"), "")
        .unwrap();
    open().unwrap();
}

#[test]
fn policies_and_tokens() {
    let cluster = Cluster::start();
    let set_policy = |name: &str, key: &str| {
        let rule = format!(r#"key "{key}" {{ policy = "read" }}"#);
        fs::write(cluster.operator.path("rules"), rule).unwrap();
        cluster.run(&format!("acl policy set {name} @rules"))
    };
    assert_boundary(255 * KIB..256 * KIB, "262144", |bytes| {
        set_policy("large", &text(bytes))
    });
    for number in 0..65 {
        set_policy(&format!("p{number}"), "key").unwrap();
    }
    assert_maximum(64, "maximum is 64", |count| {
        let flags: Vec<_> = (0..count).map(|it| format!("-policy=p{it}")).collect();
        cluster.run(&format!("acl token create {} t{count}", flags.join(" ")))
    });
}

#[test]
fn services_and_checks() {
    let cluster = Cluster::start();
    let register = |service: Value| cluster.put("/v1/agent/service/register", service);
    assert_maximum(255, "255", |bytes| {
        register(json!({"Name": "far", "Address": text(bytes)}))
    });
    assert_boundary(63 * KIB..64 * KIB, "65536", |bytes| {
        register(json!({"Name": "large", "Tags": [text(bytes)]}))
    });
    cluster.wait_at_voter("/v1/catalog/service/large", &text(63 * KIB), 1);
    assert_boundary(700..1000, "262144", |count| {
        register(json!({"Name": "checked", "Checks": list(count, |_| json!({"TTL": "1h"}))}))
    });
    cluster.wait_at_voter("/v1/health/checks/checked", "CheckID", 700);

    register(json!({"Name": "verbose", "Check": {"TTL": "1h"}})).unwrap();
    let update = json!({"Status": "passing", "Output": "#".repeat(5 * KIB)});
    cluster
        .put("/v1/agent/check/update/service:verbose", update)
        .unwrap();
    let checks = cluster.ask(&cluster.member, "GET", "/v1/agent/checks", "");
    assert_eq!(checks.unwrap().matches('#').count(), 4 * KIB);

    assert_boundary(255 * KIB..256 * KIB, "262144", |bytes| {
        let service = json!({"Service": "external", "Tags": [text(bytes)]});
        let node = json!({"Node": "n", "Address": "192.0.2.1", "Service": service});
        cluster.put("/v1/catalog/register", node)
    });
    cluster.wait_at_voter("/v1/catalog/service/external", &text(255 * KIB), 1);
}

#[test]
fn prepared_queries() {
    let cluster = Cluster::start();
    let create = |name: &str, tag: &str| {
        let query = json!({"Name": name, "Service": {"Service": "web", "Tags": [tag]}});
        cluster.post("/v1/query", query)
    };
    assert_maximum(255, "255", |bytes| create(&text(bytes), "tag"));
    assert_boundary(7 * KIB..8 * KIB, "8192", |bytes| {
        create(&format!("large-{bytes}"), &text(bytes))
    });
    fill(4094, |number| create(&format!("filler-{number}"), "tag"));
    assert_refused(create("extra", "tag"), "4096");
}

#[test]
fn http_requests() {
    let cluster = Cluster::start();
    assert_maximum(8 * MIB, "8388608", |bytes| {
        cluster.put("/v1/thane/tags", padded(&json!({}), bytes))
    });
    assert_maximum(MIB, "1048576", |bytes| {
        let service = padded(&json!({"Name": "web"}), bytes);
        cluster.put("/v1/agent/service/register", service)
    });
    let token = &cluster.token;
    let headers = format!(
        "X-Consul-Token: {token}\r\nX-Padding: {}\r\n",
        text(31 * KIB)
    );
    let response = cluster
        .member
        .ask_with("GET", "/v1/thane/members", &headers, "");
    assert_eq!(response.status, 200);
}

#[test]
fn streams_and_queries_of_an_rpc_client() {
    let cluster = Cluster::start();
    let stream = Request::Stream {
        filter: "user".to_owned(),
        immediate: false,
    };
    let query = Request::Query(Query {
        name: "unanswered".to_owned(),
        timeout_ns: 600_000_000_000,
        ..Query::default()
    });
    for (max, request) in [(64, stream), (256, query)] {
        let mut client = cluster.client();
        let mut error = |number: u64| client.ask(3 + number, &request, 1)[0]["Error"].to_string();
        for number in 0..max {
            assert_eq!(error(number), r#""""#);
        }
        let refusal = error(max);
        assert!(refusal.contains(&max.to_string()), "{refusal}");
    }
}

#[test]
fn settings() {
    let operator = Operator::new();
    assert!(operator.offline("init -voters=a @prod").status.success());
    let validate = |arguments: &str| {
        let output = operator.offline(&format!("validate @prod/a.toml {arguments}"));
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        ensure!(output.status.success(), "{text}");
        Ok(text)
    };
    let with = |settings: Value| {
        fs::write(operator.path("local.json"), settings.to_string()).unwrap();
        validate("@local.json")
    };
    assert_maximum(9, "10 voters", |count| {
        with(json!({"voters": list(count, |number| json!(format!("v{number}")))}))
    });
    // The keys add to the one in the file from `init`.
    assert_maximum(15, "16", |count| {
        let key = |number| json!(operator.keygen(&format!("key-{count}-{number}")));
        with(json!({"operator_public_keys": list(count, key)}))
    });
    assert_maximum(8, "1 to 8", |count| with(json!({"order_groups": count})));
    assert_maximum(8, "maximum is 8", |count| {
        with(json!({"recursors": list(count, |number| json!(format!("192.0.2.{}", number + 1)))}))
    });

    fs::create_dir(operator.path("more")).unwrap();
    assert_maximum(1024, "1024", |count| {
        for number in 0..count {
            fs::write(operator.path(&format!("more/{number}.json")), "{}").unwrap();
        }
        validate("@more")
    });
    assert_maximum(MIB, "large", |bytes| {
        fs::write(operator.path("large.json"), padded(&json!({}), bytes)).unwrap();
        validate("@large.json")
    });
}
