//! The state of the voters and the replicas, as the metrics, `doctor` and the web UI report it.

use std::net::UdpSocket;

use serde_json::{Value, json};
use thane_test_support::{ensure, wait_for};

use crate::support::Agent;
use crate::support::commands::{output_of, try_command};
use crate::voters::Folders;

impl Agent {
    fn scrape(&self) -> String {
        self.ask_with("GET", "/metrics", "", "").body
    }

    fn wait_for_samples(&self, samples: &[&str]) -> String {
        eventually(
            || self.scrape(),
            |text| {
                samples
                    .iter()
                    .all(|sample| text.lines().any(|line| line == *sample))
            },
        )
    }

    fn wait_for_finding(&self, kind: &str) -> String {
        let find = |report: &Value| {
            report["findings"]
                .as_array()?
                .iter()
                .find(|finding| finding["kind"] == kind)
                .cloned()
        };
        let report = eventually(|| self.get("doctor"), |report| find(report).is_some());
        find(&report).unwrap()["what"].as_str().unwrap().to_owned()
    }
}

fn eventually<T: std::fmt::Display>(read: impl Fn() -> T, is_done: impl Fn(&T) -> bool) -> T {
    wait_for("the expected value", || {
        let value = read();
        ensure!(is_done(&value), "{value}");
        Ok(value)
    })
}

#[test]
fn a_lost_quorum_shows_in_the_metrics_in_doctor_and_in_the_web_ui() {
    let folders = Folders::new();
    let start = |last, name: &str, flags: &[&str]| {
        let own = [
            format!("-node={name}"),
            format!("-data-dir={}", folders.of(name)),
        ];
        Agent::with_http(
            last,
            &[&[&*own[0], &*own[1], "-voters=a,b"], flags].concat(),
        )
    };
    let a = start(171, "a", &["-http-kv=order"]);
    a.wait_for_samples(&["thane_raft_voters 0"]);
    let join = format!("-retry-join={}", a.address("Bind addr"));
    let mut b = start(172, "b", &[&join, "-http-kv=order"]);
    let client = start(173, "client", &[&join]);
    eventually(
        || try_command(&a, &["voters", "transfer", "a"]).0,
        |is_done| *is_done,
    );
    a.until_ok("GET", "consistent");
    let session = a.ask("POST", "sessions?name=nightly&lease=10m", "").json()["id"]
        .as_str()
        .unwrap()
        .to_owned();
    a.ask("PUT", &format!("locks/backup?session={session}"), "")
        .json();
    a.wait_for_samples(&[
        "thane_raft_is_leader{group=\"0\"} 1",
        "thane_raft_failure_tolerance{group=\"0\"} 0",
        "thane_raft_replication_lag_entries{group=\"0\",voter=\"b\"} 0",
        "thane_view_freshness{view=\"consistent\",state=\"current\"} 1",
        "thane_consistent_sessions 1",
        "thane_locks_held 1",
    ]);
    b.wait_for_samples(&[
        "thane_raft_has_leader{group=\"0\"} 1",
        "thane_raft_is_leader{group=\"0\"} 0",
    ]);

    for agent in [&a, &client] {
        let what = agent.wait_for_finding("http-kv-differs");
        assert!(
            what.ends_with("'consistent' on a, b, but 'store' on client"),
            "{what}"
        );
    }
    let metrics = client.wait_for_samples(&["thane_raft_is_voter 0", "thane_raft_voters_alive 2"]);
    assert!(
        !metrics.contains("view=\"consistent\""),
        "neither a scrape nor doctor may start a replica:\n{metrics}"
    );

    let view = eventually(
        || client.get("ui/consistent"),
        |view| view["contents"]["usage"]["locks"] == 1,
    );
    let lock = &view["contents"]["locks"][0];
    assert_eq!(
        [&lock["key"], &lock["holder"]["member"]],
        [&json!("locks/backup"), &json!("a")]
    );

    b.kill();
    a.wait_for_samples(&[
        "thane_raft_is_leader{group=\"0\"} 0",
        "thane_raft_has_leader{group=\"0\"} 0",
    ]);
    for agent in [&a, &client] {
        agent.wait_for_samples(&[
            "thane_view_freshness{view=\"consistent\",state=\"stale\"} 1",
            "thane_locks_held 1",
        ]);
        assert!(
            agent
                .wait_for_finding("consistent-stale")
                .contains("has been stale for")
        );
        let view = agent.get("ui/consistent");
        assert!(
            view["freshness"] == "stale" && view["age_ms"].as_u64() > Some(0),
            "{view}"
        );
        assert_eq!(view["contents"]["locks"][0]["key"], "locks/backup");
    }

    let template = folders.of("template");
    std::fs::write(&template, "{{ keys('locks/') | length }}").unwrap();
    let rendered = output_of(
        &a,
        &[
            "template",
            "-consistent",
            "-once",
            &format!("{template}:{template}.out"),
        ],
    );
    assert!(
        rendered.status.success() && format!("{rendered:?}").contains("the keys may be stale"),
        "{rendered:?}"
    );

    let newcomer = start(174, "newcomer", &[&join]);
    newcomer.wait_for_samples(&["thane_raft_voters 2"]);
    assert_eq!(
        newcomer.get("ui/consistent"),
        json!({"freshness": "loading", "age_ms": 0})
    );
    let metrics = newcomer
        .wait_for_samples(&["thane_view_freshness{view=\"consistent\",state=\"loading\"} 1"]);
    assert!(
        !metrics.contains("thane_locks_held"),
        "a replica that is loading has no size metrics:\n{metrics}"
    );
}

#[test]
fn requests_and_health_checks_are_counted() {
    let dns = format!("{}:8600", crate::loopback::own_host(175));
    let agent = Agent::with_http(175, &["-node=a", &format!("-dns-addr={dns}")]);
    let check = r#"{"Name": "heartbeat", "TTL": "10m"}"#;
    assert_eq!(
        agent
            .ask_with("PUT", "/v1/agent/check/register", "", check)
            .status,
        200
    );
    assert_eq!(agent.ask_with("GET", "/v1/kv/missing", "", "").status, 404);
    assert_eq!(
        agent
            .ask_with(
                "PUT",
                "/v1/kv/a",
                "Origin: http://elsewhere.example\r\n",
                "1"
            )
            .status,
        403
    );
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    let query = b"\0\x01\0\0\0\x01\0\0\0\0\0\0\x04none\x07service\x06consul\0\0\x01\0\x01";
    socket.send_to(query, &dns).unwrap();
    let metrics = agent.wait_for_samples(&[
        "thane_health_checks{state=\"critical\"} 1",
        "thane_health_checks{state=\"passing\"} 0",
        "thane_http_requests_total{route=\"/v1/kv\",method=\"GET\",code=\"404\"} 1",
        "thane_http_requests_total{route=\"/v1/kv\",method=\"PUT\",code=\"403\"} 1",
        "thane_http_request_seconds_count{route=\"/v1/kv\"} 2",
        "thane_dns_requests_total{transport=\"udp\",code=\"nxdomain\"} 1",
        "thane_view_freshness{view=\"store\",state=\"current\"} 1",
    ]);
    assert!(
        !metrics.contains("thane_raft_"),
        "a cluster without voters has no Raft metrics:\n{metrics}"
    );
}

#[test]
fn metrics_count_unhealthy_services_and_name_them_only_on_request() {
    for shows_names in [false, true] {
        let agent = Agent::with_http(
            176 + u8::from(shows_names),
            &["-node=a", &format!("-metrics-service-names={shows_names}")],
        );
        for (id, name, status) in [
            (1, "db", "critical"),
            (2, "web", "critical"),
            (3, "web", "warning"),
        ] {
            let service = format!(
                r#"{{"ID": "{id}", "Name": "{name}", "Check": {{"TTL": "10m", "Status": "{status}"}}}}"#
            );
            assert_eq!(
                agent
                    .ask_with("PUT", "/v1/agent/service/register", "", &service)
                    .status,
                200
            );
        }
        let metrics = agent.wait_for_samples(&["thane_services_unhealthy 1"]);
        assert_eq!(metrics.contains(r#"{name="db"} 1"#), shows_names);
    }
}
