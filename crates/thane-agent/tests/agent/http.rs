//! The HTTP equivalents of the RPC commands, called as a user would.

mod catalog;
mod errors;
mod external;
#[cfg(target_os = "linux")]
mod file_limit;
mod freshness;
mod locks;
mod overload;
mod partial;
mod registrations;
mod servers;
mod streams;
mod topic_stream;
mod visibility;

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;

use serde_json::{Value, json};
use tempfile::tempdir;
use thane_test_support::{ensure, wait_for, wait_until};

use crate::support::http::{Response, own_address};
use crate::support::{Agent, DEADLINE};

impl Agent {
    fn ask(&self, method: &str, path: &str, body: &str) -> Response {
        self.ask_with(method, &format!("/v1/thane/{path}"), "", body)
    }

    fn get(&self, path: &str) -> Value {
        self.ask("GET", path, "").json()
    }

    /// Sends a request whose successful response has no body.
    fn change(&self, method: &str, path: &str, body: &str) {
        let answer = self.ask(method, path, body);
        assert_eq!(
            (answer.status, answer.body.as_str()),
            (204, ""),
            "{method} {path}"
        );
    }

    fn stream(&self, path: &str, headers: &str) -> EventStream {
        self.stream_of("GET", path, headers)
    }

    fn stream_of(&self, method: &str, path: &str, headers: &str) -> EventStream {
        let headers = format!("Accept: text/event-stream\r\n{headers}");
        let stream = self.send(method, &format!("/v1/thane/{path}"), &headers, "");
        let mut stream = EventStream {
            lines: BufReader::new(stream),
            id: String::new(),
        };
        let status = stream.line().unwrap();
        assert!(status.contains(" 200 "), "{path}: {status}");
        while !stream.line().unwrap().is_empty() {}
        stream
    }
}

/// Reads events as a browser does.
struct EventStream {
    lines: BufReader<TcpStream>,
    /// The ID of the last event.
    id: String,
}

impl EventStream {
    fn line(&mut self) -> Option<String> {
        let mut line = String::new();
        let bytes = self.lines.read_line(&mut line).unwrap();
        (bytes > 0).then(|| line.trim_end_matches(['\r', '\n']).to_owned())
    }

    /// Returns the next event that has data, or `None` at the end of the stream.
    fn next(&mut self) -> Option<Value> {
        let mut data = None;
        loop {
            let line = self.line()?;
            match line.split_once(": ").or(line.split_once(':')) {
                Some(("data", text)) => data = Some(serde_json::from_str(text).unwrap()),
                Some(("id", id)) => id.clone_into(&mut self.id),
                _ if line.is_empty() && data.is_some() => return data,
                _ => {}
            }
        }
    }

    fn next_until(&mut self, wanted: impl Fn(&Value) -> bool) -> Value {
        loop {
            let event = self.next().expect("the stream ended before the event");
            if wanted(&event) {
                return event;
            }
        }
    }
}

#[test]
fn members_are_shown_and_changed() {
    let alpha = Agent::with_http(1, &["-node=alpha", "-tag=role=web"]);
    let beta = Agent::start(&["-node=beta"]);
    let joined = alpha.ask(
        "POST",
        "join",
        &json!({"addresses": [beta.address("Bind addr")]}).to_string(),
    );
    assert_eq!(joined.json(), json!({"asked": 1, "contacted": 1}));
    let members = alpha.get("members?status=alive");
    let names: Vec<_> = members["members"]
        .as_array()
        .unwrap()
        .iter()
        .map(|member| &member["name"])
        .collect();
    assert_eq!(names, ["alpha", "beta"]);
    assert_eq!(
        alpha.get("members?tag=role=web&name=al.*")["members"][0]["tags"],
        json!({"role": "web"})
    );
    assert_eq!(alpha.get("members?tag=role=db"), json!({"members": null}));

    let change = json!({"set": {"role": "db"}, "deleted": ["old"]});
    assert_eq!(alpha.ask("PUT", "tags", &change.to_string()).json(), change);
    assert_eq!(alpha.get("tags"), json!({"role": "db"}));
    assert_eq!(alpha.get("explain/beta")["member"]["status"], "alive");
    assert_eq!(alpha.get("info")["agent"]["name"], "alpha");
    assert_eq!(alpha.get("doctor")["agent"], "alpha");
    assert_eq!(alpha.get("rtt/alpha")["to"], "alpha");

    let gone = alpha.ask("DELETE", "members/nobody?prune", "").json();
    assert_eq!(
        gone,
        json!({"member": "nobody", "prune": true, "known": false})
    );
    assert_eq!(alpha.ask("POST", "leave", "").json(), json!({"left": true}));
    let (status, output) = alpha.wait();
    assert!(status.success(), "{output}");
}

#[test]
fn events_come_as_the_monitor_shows_them() {
    let alpha = Agent::with_http(2, &["-node=alpha"]);
    let mut events = alpha.stream("events?filter=user:deploy,query:load&log-level=info", "");
    events.next_until(|event| event["record"] == "log");
    assert_eq!(alpha.ask("POST", "events/other", "").status, 200);
    let sent = alpha
        .ask("POST", "events/deploy?coalesce=false", "v42")
        .json();
    assert_eq!(sent, json!({"event": "deploy", "coalesce": false}));
    let mut event = events.next_until(|event| event["record"] == "event");
    event["ltime"] = Value::Null;
    let payload = json!({"text": "v42", "base64": "djQy"});
    let wanted = json!({"record": "event", "event": "user", "ltime": null, "name": "deploy", "payload": payload,
                        "coalesce": false});
    assert_eq!(event, wanted);

    // A client that listens to the stream can respond to queries too.
    let mut answers = alpha.stream_of("POST", "queries/load", "");
    let query = events.next_until(|event| event["event"] == "query");
    alpha.change("POST", &format!("responses/{}", query["id"]), "0.7");
    answers.next_until(|answer| answer["record"] == "ack" && answer["from"] == "alpha");
    let response = answers.next_until(|answer| answer["record"] == "response");
    assert_eq!(
        (&response["from"], &response["payload"]["text"]),
        (&json!("alpha"), &json!("0.7"))
    );
    assert_eq!(answers.next(), Some(json!({"record": "done"})));
    assert_eq!(answers.next(), None);
}

#[test]
fn a_query_returns_the_responses_of_all_members() {
    let alpha = Agent::with_http(3, &["-node=alpha", "-event-handler=query:color=echo blue"]);
    let answers = alpha
        .ask("POST", "queries/color?first=1&timeout=30s", "")
        .json();
    assert_eq!(answers["Responses"], json!({"alpha": "blue\n"}));
}

#[test]
fn a_reader_that_connects_again_gets_each_message_once() {
    let alpha = Agent::with_http(4, &["-node=alpha"]);
    let topic = alpha
        .ask("PUT", "topics/deploys?order=causal&keep=5000", "")
        .json();
    assert_eq!(
        (&topic["settings"]["order"], &topic["settings"]["keep"]),
        (&json!("causal"), &json!("5000"))
    );
    assert_eq!(alpha.get("topics")[0], alpha.get("topics/deploys"));
    let publish = |text: &str| alpha.ask("POST", "topics/deploys/messages", text).json();
    let text = |message: &Value| message["payload"]["text"].as_str().unwrap().to_owned();

    // The stream reports its position before the first message arrives.
    let mut stream = alpha.stream("topics/deploys/messages", "");
    while stream.id.is_empty() {
        let line = stream.line().unwrap();
        stream.id = line.strip_prefix("id: ").unwrap_or_default().to_owned();
    }
    let mut id = stream.id;
    let mut read = Vec::new();
    for round in 0..10 {
        for number in 0..10 {
            assert_eq!(publish(&format!("{round}{number}"))["member"], "alpha");
        }
        // Each connection breaks at a different point.
        let mut stream = alpha.stream(
            "topics/deploys/messages",
            &format!("Last-Event-ID: {id}\r\n"),
        );
        for _ in 0..=round {
            read.push(text(&stream.next().unwrap()));
        }
        id = stream.id;
    }
    let mut rest = alpha.stream(&format!("topics/deploys/messages?from={id}"), "");
    while read.len() < 100 {
        read.push(text(&rest.next().unwrap()));
    }
    assert_eq!(
        read,
        (0..100)
            .map(|number| format!("{number:02}"))
            .collect::<Vec<_>>()
    );

    let part = alpha.get("topics/deploys/messages?count=2");
    assert_eq!(
        part["messages"]
            .as_array()
            .unwrap()
            .iter()
            .map(text)
            .collect::<Vec<_>>(),
        ["00", "01"]
    );
    let next = format!(
        "topics/deploys/messages?count=1&wait=5s&from={}",
        part["cursor"].as_str().unwrap()
    );
    assert_eq!(text(&alpha.get(&next)["messages"][0]), "02");
    alpha.change("DELETE", "topics/deploys", "");
    assert_eq!(
        rest.next().unwrap()["error"]
            .as_str()
            .map(|message| message.contains("no topic")),
        Some(true)
    );
    assert_eq!(rest.next(), None);
}

#[test]
fn a_slow_reader_misses_no_message_and_is_notified_of_missed_events() {
    let alpha = Agent::with_http(5, &["-node=alpha"]);
    let batch = |first: usize| {
        let payload = |number: usize| json!({"text": format!("{number} {}", "x".repeat(1000))});
        json!((first..first + 500).map(payload).collect::<Vec<_>>()).to_string()
    };
    let json = "Content-Type: application/json\r\n";
    let mut messages = None;
    let mut events = alpha.stream("events?filter=user&immediate", "");
    // Send more than the socket buffers can hold.
    for first in (0..1500).step_by(500) {
        let path = "/v1/thane/topics/load/messages?order=sender&token=none";
        let published = alpha.ask_with("POST", path, json, &batch(first)).json();
        assert_eq!(published["count"], 500);
        messages.get_or_insert_with(|| alpha.stream("topics/load/messages?from=oldest", ""));
    }
    let mut messages = messages.unwrap();
    for number in 0..1500 {
        let message = messages.next().unwrap();
        let text = message["payload"]["text"]
            .as_str()
            .unwrap_or_else(|| panic!("{message}"));
        assert_eq!(text.split(' ').next(), Some(number.to_string().as_str()));
    }

    let notice = "Dropping events for an HTTP client that is not reading them";
    while !alpha.output().contains(notice) {
        let payload = "x".repeat(400);
        assert_eq!(
            alpha
                .ask("POST", "events/load?coalesce=false", &payload)
                .status,
            200
        );
    }
    let missed = events.next_until(|event| event["record"] == "missed");
    assert!(missed["missed"].as_u64().unwrap() > 0, "{missed}");
}

#[test]
fn keys_are_written_read_and_watched() {
    let alpha = Agent::with_http(6, &["-node=alpha"]);
    alpha.change("PUT", "kv/config/color", "blue");
    let color = alpha.get("kv/config/color");
    assert_eq!(
        (&color["key"], &color["value"]),
        (&json!("config/color"), &json!("blue"))
    );
    let raw = alpha.ask("GET", "kv/config/color?raw", "");
    assert_eq!((raw.status, raw.body.as_str()), (200, "blue"));
    assert!(raw.head.contains("content-type: text/plain"), "{raw:?}");

    let mut changes = alpha.stream("kv?prefix=config/", "");
    assert_eq!(changes.next().unwrap(), color);
    assert_eq!(changes.next(), Some(json!({"complete": true})));
    let mut one = alpha.stream("kv/config/color?only-changes", "");
    let version = color["version"].as_str().unwrap();
    let refused = alpha.ask("PUT", &format!("kv/config/color?cas={version}"), "red");
    assert!(refused.body.contains("could both succeed"), "{refused:?}");
    alpha.change(
        "PUT",
        &format!("kv/config/color?local_cas={version}"),
        "red",
    );
    assert_eq!(changes.next().unwrap()["value"], "red");
    assert_eq!(one.next().unwrap()["value"], "red");
    let refused = alpha.ask(
        "PUT",
        &format!("kv/config/color?local_cas={version}"),
        "green",
    );
    assert_eq!(refused.status, 409, "{refused:?}");
    assert_eq!(
        alpha
            .ask("PUT", "kv/config/color?local_cas=", "green")
            .error(),
        (400, "invalid", "")
    );

    assert_eq!(
        alpha.ask("POST", "kv/deploys?by=3", "").json(),
        json!({"key": "deploys", "counter": 3})
    );
    alpha.change("PUT", "kv/hosts?element=web-1", "");
    alpha.change("PUT", "kv/hosts?element=web-2", "");
    alpha.change("DELETE", "kv/hosts?element=web-1", "");
    assert_eq!(alpha.get("kv/hosts")["set"], json!(["web-2"]));
    alpha.change("PUT", "kv/user?field=name", "Ada");
    assert_eq!(alpha.get("kv/user")["map"], json!({"name": "Ada"}));
    assert_eq!(alpha.ask("GET", "kv/user?field=name", "").body, "Ada");

    // The response to a read is a valid body for a write.
    let (json, user) = (
        "Content-Type: application/json\r\n",
        json!({"map": {"name": "Ada"}}).to_string(),
    );
    let copied = alpha.ask_with("PUT", "/v1/thane/kv/config/user?ttl=1h", json, &user);
    assert_eq!(copied.status, 204, "{copied:?}");
    let user = changes.next_until(|change| change["key"] == "config/user");
    assert!(
        user["map"]["name"] == "Ada" && user["ends"].is_string(),
        "{user}"
    );
    let edits = json!([{"key": "config/a", "action": "put", "value": "1"}, {"key": "config/color", "action": "delete"}]);
    alpha.change("POST", "kv", &edits.to_string());
    changes.next_until(|change| *change == json!({"key": "config/color", "gone": true}));
    assert_eq!(
        one.next(),
        Some(json!({"key": "config/color", "gone": true}))
    );

    let keys = alpha.get("kv?prefix=config/");
    let keys: Vec<_> = keys
        .as_array()
        .unwrap()
        .iter()
        .map(|entry| &entry["key"])
        .collect();
    assert_eq!(keys, ["config/a", "config/user"]);
    assert_eq!(alpha.get("kv?prefix=nothing"), json!([]));
    assert_eq!(alpha.get("kv-status")["keys"], 5);
}

/// A list is sent in pages, and must be complete.
#[test]
fn a_long_list_of_keys_is_complete() {
    let alpha = Agent::with_http(7, &["-node=alpha"]);
    let edits = |from: usize| {
        let edit = |number| json!({"key": format!("{number:05}"), "action": "put", "value": "x"});
        json!((from..from + 500).map(edit).collect::<Vec<_>>()).to_string()
    };
    for from in (0..3000).step_by(500) {
        alpha.change("POST", "kv", &edits(from));
    }
    let keys = alpha.get("kv");
    let keys = keys
        .as_array()
        .unwrap()
        .iter()
        .map(|entry| entry["key"].as_str().unwrap().to_owned());
    assert!(keys.eq((0..3000).map(|number| format!("{number:05}"))));
}

#[test]
fn keys_of_the_cluster_and_of_members_are_managed() {
    let first = "T9jncgl9mbLus+baTTa7q7nPSUrXwbDi2dhbtqir37s=";
    let second = "mP5l5NpJ6SKQB0bP7DRfk6aJeT6x604J3ToJKJYH1Fs=";
    let alpha = Agent::with_http(8, &["-node=alpha", &format!("-encrypt={first}")]);
    for method in ["POST", "PUT"] {
        assert_eq!(
            alpha.ask(method, "keyring", second).json()["error"],
            Value::Null
        );
    }
    assert_eq!(alpha.get("keyring")["keys"], json!({first: 1, second: 1}));
    let removed = alpha.ask("DELETE", "keyring", second);
    assert!(
        removed.status == 409 && removed.body.contains("alpha: "),
        "{removed:?}"
    );
    assert_eq!(alpha.ask("DELETE", "keyring", first).json()["nodes"], 1);
    assert_eq!(alpha.get("keyring")["keys"], json!({second: 1}));

    assert_eq!(
        alpha.ask("PUT", "topics/signed?token=ed25519", "").status,
        200
    );
    let renewed = alpha.ask("POST", "member-keys", "").json();
    assert_eq!(renewed[0]["member"], "alpha");
    let newest = renewed.as_array().unwrap().last().unwrap()["key"]
        .as_str()
        .unwrap()
        .to_owned();
    assert!(alpha.get("member-keys").to_string().contains(&newest));
    assert_eq!(
        alpha.ask("PUT", "member-keys/alpha", &newest).json()[0]["member"],
        "alpha"
    );
}

#[test]
fn voters_are_shown_and_changed() {
    let data = tempdir().unwrap();
    let alpha = Agent::with_http(
        9,
        &[
            "-node=alpha",
            "-voters=alpha",
            &format!("-data-dir={}", data.path().display()),
        ],
    );
    let order = wait_for("a working voter", || {
        let answer = alpha.ask("GET", "order", "");
        ensure!(
            answer.status == 200 && answer.json()["works"] == true,
            "{answer:?}"
        );
        Ok(answer.json())
    });
    assert_eq!(
        (&order["voters"][0]["member"], &order["voters"][0]["state"]),
        (&json!("alpha"), &json!("leads"))
    );
    assert_eq!(order["voters"][0]["role"], "leader");
    alpha.change("PUT", "order/leader/alpha", "");
    let refused = alpha.ask("PUT", "order/voters/nobody", "");
    assert!(
        refused.status >= 400 && !refused.body.is_empty(),
        "{refused:?}"
    );
    drop(alpha);
}

#[test]
fn mistakes_are_answered_with_a_sentence() {
    let alpha = Agent::with_http(10, &["-node=alpha"]);
    assert_eq!(alpha.ask("PUT", "topics/t", "").status, 200);
    for (method, path, body, status, sentence) in [
        (
            "GET",
            "explain/alpah",
            "",
            404,
            "no member is named \"alpah\"; did you mean \"alpha\"?",
        ),
        ("GET", "members?nam=a", "", 400, "did you mean 'name'?"),
        (
            "GET",
            "members?name=we**b",
            "",
            400,
            "Failed to compile regex",
        ),
        ("GET", "members?tag=role", "", 400, "expected tag=KEY=VALUE"),
        (
            "GET",
            "rtt/nobody",
            "",
            404,
            "There is no coordinate for 'nobody'",
        ),
        (
            "GET",
            "events?filter=bogus",
            "",
            400,
            "Invalid filter 'bogus'",
        ),
        (
            "GET",
            "events?log-level=loud",
            "",
            400,
            "Invalid log level 'loud'",
        ),
        (
            "POST",
            "events/deploy",
            &"x".repeat(2000),
            400,
            "exceeds configured limit",
        ),
        ("POST", "queries/_serf_x", "", 400, "'_serf_' prefix"),
        ("POST", "responses/7", "", 404, "No pending queries"),
        (
            "POST",
            "topics/nowhere/messages",
            "lost",
            404,
            "there is no topic \"nowhere\"",
        ),
        (
            "GET",
            "topics/nowhere/messages",
            "",
            404,
            "there is no topic \"nowhere\"",
        ),
        (
            "GET",
            "topics/nowhere",
            "",
            404,
            "There is no topic 'nowhere'",
        ),
        (
            "GET",
            "topics/t/messages?from=there",
            "",
            400,
            "is no cursor",
        ),
        ("PUT", "topics/x?order=bogus", "", 400, "bogus"),
        ("GET", "kv/none", "", 404, "There is no key 'none'"),
        ("PUT", "kv/a?ttl=5", "", 400, "Invalid duration '5'"),
        (
            "PUT",
            "kv/a?field=b&element=c",
            "",
            400,
            "'element' (for a set), not both",
        ),
        (
            "POST",
            "kv",
            "[{\"key\": \"a\"}]",
            400,
            "unknown action \"\" for the store",
        ),
        ("POST", "join", "{}", 400, "missing field `addresses`"),
        (
            "POST",
            "join",
            "{\"addresses\": [\"127.0.0.1:1\"]}",
            502,
            "Failed to join",
        ),
        ("PUT", "keyring", "", 400, "The body must be a key"),
        ("GET", "order", "", 501, "this cluster has no voters"),
        ("POST", "members", "", 405, "method POST not allowed"),
    ] {
        let answer = alpha.ask(method, path, body);
        assert_eq!(answer.status, status, "{method} {path}: {answer:?}");
        assert!(
            answer.body.contains(sentence) && answer.body.lines().count() == 1,
            "{path}: {answer:?}"
        );
        assert!(
            answer.head.contains("content-type: text/plain"),
            "{path}: {answer:?}"
        );
    }
    let json = "Content-Type: application/json\r\n";
    let refused = alpha.ask_with("POST", "/v1/thane/topics/t/messages", json, "{\"v\":1}");
    assert!(
        refused.status == 400 && refused.body.contains("say Content-Type: text/plain"),
        "{refused:?}"
    );
    assert!(
        alpha
            .ask("POST", "members", "")
            .head
            .contains("allow: options,get\r\n")
    );
}

#[test]
fn streams_end_with_the_agent() {
    let alpha = Agent::with_http(11, &["-node=alpha"]);
    assert_eq!(alpha.ask("PUT", "topics/t", "").status, 200);
    let paths = ["events?log-level=info", "topics/t/messages", "kv"];
    let streams = paths.map(|path| {
        let mut stream = TcpStream::connect(alpha.http_address()).unwrap();
        stream.set_read_timeout(Some(DEADLINE)).unwrap();
        let host = &alpha.http_address();
        let request = format!(
            "GET /v1/thane/{path} HTTP/1.1\r\nHost: {host}\r\nAccept: text/event-stream\r\n\r\n"
        );
        stream.write_all(request.as_bytes()).unwrap();
        let mut first = [0; 15];
        stream.read_exact(&mut first).unwrap();
        assert_eq!(&first, b"HTTP/1.1 200 OK");
        stream
    });
    alpha.signal("TERM");
    for (mut stream, path) in streams.into_iter().zip(paths) {
        let mut rest = Vec::new();
        stream.read_to_end(&mut rest).unwrap();
        assert!(
            rest.ends_with(b"\r\n0\r\n\r\n"),
            "{path}: {}",
            String::from_utf8_lossy(&rest)
        );
    }
}

#[test]
fn metrics_are_on_the_same_server() {
    let alpha = Agent::with_http(12, &["-node=alpha"]);
    let answer = alpha.ask_with("GET", "/metrics", "", "");
    assert_eq!(answer.status, 200);
    assert!(
        answer
            .head
            .contains("content-type: text/plain; version=0.0.4"),
        "{answer:?}"
    );
    assert!(
        answer
            .body
            .contains("# TYPE thane_packets_sent_total counter\n"),
        "{answer:?}"
    );
    // Tools written for Consul look for metrics at this path.
    let answer = alpha.ask_with("GET", "/v1/agent/metrics?format=prometheus", "", "");
    assert!(
        answer.status == 307 && answer.head.contains("location: /metrics\r\n"),
        "{answer:?}"
    );
    let summary = alpha.ask_with("GET", "/v1/agent/metrics", "", "").json();
    assert!(
        summary["Counters"].is_array() && summary["Timestamp"].is_string(),
        "{summary}"
    );
}

#[test]
fn a_consul_client_learns_the_dns_address() {
    let ip = own_address(13).replace(":8500", "");
    let alpha = Agent::with_http(13, &["-node=alpha", &format!("-dns-addr={ip}:0")]);
    let known = alpha.ask_with("GET", "/v1/agent/self", "", "").json();
    let port = &known["DebugConfig"]["DNSPort"];
    assert_ne!(*port, 0, "{known}");
    let addresses = json!([format!("tcp://{ip}:{port}"), format!("udp://{ip}:{port}")]);
    assert_eq!(known["DebugConfig"]["DNSAddrs"], addresses);
}

#[test]
fn a_member_that_hangs_does_not_hold_up_the_live_page() {
    let key = "-encrypt=T9jncgl9mbLus+baTTa7q7nPSUrXwbDi2dhbtqir37s=";
    let alpha = Agent::with_http(14, &["-node=alpha", key]);
    let beta = Agent::start(&["-node=beta", key]);
    alpha
        .ask(
            "POST",
            "join",
            &json!({"addresses": [beta.address("Bind addr")]}).to_string(),
        )
        .json();
    beta.signal("STOP");
    let tells_of_keys = || {
        let page = alpha.ask("GET", "ui/events?wait=0", "").body;
        assert!(page.starts_with("event: all\n"), "{page}");
        page.contains("keys-silent")
    };
    // The page loads before the members have reported their keys.
    assert!(!tells_of_keys());
    wait_until(
        "the page to show that every member reported its keys",
        tells_of_keys,
    );
}
