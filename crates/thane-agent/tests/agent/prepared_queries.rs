//! Prepared queries and other requests of Consul clients that involve two cells.

use std::net::UdpSocket;

use serde_json::{Value, json};

use crate::support::http::fetch;

use crate::support::commands::wait_for_output;
use crate::support::{Agent, DEADLINE, agent};
use crate::voters::Folders;

const NOERROR: u8 = 0;
const SERVFAIL: u8 = 2;
const NXDOMAIN: u8 = 3;

fn start(name: &str, seed: Option<&Agent>, flags: &[&str]) -> Agent {
    let host = crate::loopback::fresh_host();
    let [http, dns] = [
        format!("-http-addr={host}:8500"),
        format!("-dns-addr={host}:8600"),
    ];
    agent(name, seed, &[flags, &[&http, &dns]].concat())
}

impl Agent {
    /// Sends a request, and returns the body of a response with this status.
    fn expect(&self, status: u16, request: &str, body: &Value) -> String {
        let response = fetch(
            &self.http_address(),
            request,
            &if body.is_null() {
                String::new()
            } else {
                body.to_string()
            },
        );
        assert!(
            response[9..].starts_with(&status.to_string()),
            "{request}: {response}"
        );
        response.split_once("\r\n\r\n").unwrap().1.to_owned()
    }

    fn get_json(&self, path: &str) -> Value {
        serde_json::from_str(&self.expect(200, &format!("GET {path}"), &Value::Null)).unwrap()
    }

    /// Returns the response code and the whole response.
    fn resolve(&self, name: &str, record_type: u8) -> (u8, Vec<u8>) {
        let labels = name
            .split('.')
            .flat_map(|label| [label.len() as u8].into_iter().chain(label.bytes()));
        let question = [
            b"\0\x07\0\0\0\x01\0\0\0\0\0\0".to_vec(),
            labels.collect(),
            vec![0, 0, record_type, 0, 1],
        ]
        .concat();
        let socket = UdpSocket::bind("127.0.24.2:0").unwrap();
        socket.set_read_timeout(Some(DEADLINE)).unwrap();
        socket.send_to(&question, self.address("DNS addr")).unwrap();
        let mut response = vec![0; 512];
        let length = socket.recv(&mut response).unwrap();
        (response[3] & 15, response[..length].to_vec())
    }
}

fn contains(response: &[u8], part: &[u8]) -> bool {
    response.windows(part.len()).any(|window| window == part)
}

fn two_cells(flags_of_us: &[&str]) -> (Agent, Agent) {
    let eu = start("a", None, &["-cell=eu"]);
    let us = start("b", Some(&eu), &[&["-cell=us"], flags_of_us].concat());
    for site in [&eu, &us] {
        wait_for_output(site, &["cells"], "2 cells");
    }
    (eu, us)
}

fn register(site: &Agent, datacenter: &str, address: &str) {
    let service = json!({"Service": "web", "Port": 80, "Tags": ["v1"]});
    let body =
        json!({"Datacenter": datacenter, "Node": "hosted", "Address": address, "Service": service});
    site.expect(200, "PUT /v1/catalog/register", &body);
}

#[test]
fn a_query_fails_over_and_does_not_report_an_unreachable_cell_as_empty() {
    let (eu, mut us) = two_cells(&[]);
    register(&eu, "eu", "192.0.2.1");
    register(&eu, "us", "192.0.2.2");
    for query in [
        json!({"Name": "web", "Service": {"Service": "web", "Failover": {"Datacenters": ["mars", "us"]}}, "DNS": {"TTL": "7s"}}),
        json!({"Name": "web-", "Template": {"Type": "name_prefix_match"},
               "Service": {"Service": "web", "Tags": ["${name.suffix}"], "Failover": {"NearestN": 1}}}),
        json!({"Name": "target", "Service": {"Service": "web", "Failover": {"Targets": [{"Datacenter": "us"}]}}}),
    ] {
        eu.expect(200, "POST /v1/query", &query);
    }
    assert!(
        contains(
            &eu.resolve("web.query.consul", 1).1,
            &[0, 0, 0, 7, 0, 4, 192, 0, 2, 1]
        ),
        "the TTL and the local address"
    );
    assert!(contains(
        &us.resolve("web.query.eu.consul", 1).1,
        &[192, 0, 2, 1]
    ));
    assert_eq!(us.get_json("/v1/query?dc=eu").as_array().unwrap().len(), 3);
    assert_eq!(
        us.resolve("web.query.consul", 1).0,
        NXDOMAIN,
        "each cell has its own queries"
    );

    us.expect(
        200,
        "PUT /v1/catalog/deregister",
        &json!({"Datacenter": "eu", "Node": "hosted"}),
    );
    for name in ["web", "web-v1", "target"] {
        let result = eu.get_json(&format!("/v1/query/{name}/execute"));
        let found = [
            &result["Datacenter"],
            &result["Failovers"],
            &result["Nodes"][0]["Node"]["Address"],
        ];
        assert_eq!(
            found,
            [&json!("us"), &json!(1), &json!("192.0.2.2")],
            "{name}"
        );
    }
    let (code, response) = eu.resolve("_web._tcp.query.consul", 33);
    assert!(
        code == NOERROR
            && contains(&response, b"\x02us\x06consul")
            && contains(&response, &[192, 0, 2, 2]),
        "{response:?}"
    );
    assert_eq!(eu.get_json("/v1/query/web-v2/execute")["Nodes"], json!([]));
    assert_eq!(eu.resolve("web-v2.query.consul", 1).0, NXDOMAIN);

    let wan = |site: &Agent| {
        let members = site.get_json("/v1/agent/members?wan=1");
        members
            .as_array()
            .unwrap()
            .iter()
            .map(|member| json!([member["Name"], member["Status"]]))
            .collect::<Value>()
    };
    assert_eq!(wan(&eu), json!([["a.eu", 1], ["b.us", 1]]));
    us.kill();
    assert_eq!(eu.resolve("web-v2.query.consul", 1).0, SERVFAIL);
    assert!(
        eu.expect(500, "GET /v1/query/web/execute", &Value::Null)
            .contains("the cell us could not be checked")
    );
    assert_eq!(wan(&eu), json!([["a.eu", 1], ["b.us", 4]]));
}

#[test]
fn a_session_in_another_cell_needs_a_node_and_takes_its_queries_with_it() {
    let folders = Folders::new();
    let (eu, us) = two_cells(&[
        "-voters=b",
        "-http-kv=order",
        &format!("-data-dir={}", folders.of("b")),
    ]);
    for body in [Value::Null, json!({"TTL": "10s"}), json!({"Node": "a"})] {
        assert!(
            eu.expect(500, "PUT /v1/session/create?dc=us", &body)
                .contains("Missing node registration"),
            "{body}"
        );
    }
    wait_for_output(&us, &["lock", "ready", "echo", "held"], "held");
    let session: Value = serde_json::from_str(&eu.expect(
        200,
        "PUT /v1/session/create?dc=us",
        &json!({"Node": "b"}),
    ))
    .unwrap();
    let query = json!({"Session": session["ID"], "Service": {"Service": "web"}});
    us.expect(200, "POST /v1/query", &query);

    let listed = fetch(&us.http_address(), "GET /v1/query", "").to_lowercase();
    let index = listed
        .lines()
        .find_map(|line| line.strip_prefix("x-consul-index: "))
        .unwrap();
    std::thread::scope(|threads| {
        let blocked = threads.spawn(|| us.get_json(&format!("/v1/query?index={index}")));
        us.expect(
            200,
            &format!(
                "PUT /v1/session/destroy/{}",
                session["ID"].as_str().unwrap()
            ),
            &Value::Null,
        );
        assert_eq!(blocked.join().unwrap(), json!([]));
    });
    assert!(
        us.expect(500, "POST /v1/query", &query)
            .contains("invalid session")
    );
}

#[test]
fn an_agent_without_a_cell_ignores_dc_only_where_consul_does() {
    let site = start("a", None, &[]);
    for path in [
        "agent/services",
        "agent/members",
        "catalog/datacenters",
        "coordinate/datacenters",
        "event/list",
    ] {
        site.get_json(&format!("/v1/{path}?dc=mars"));
    }
    for path in [
        "catalog/nodes",
        "status/leader",
        "coordinate/nodes",
        "kv/a",
        "query",
        "snapshot",
    ] {
        assert_eq!(
            site.expect(500, &format!("GET /v1/{path}?dc=mars"), &Value::Null),
            "No path to datacenter"
        );
    }
    site.expect(
        500,
        "PUT /v1/catalog/register",
        &json!({"Datacenter": "mars", "Node": "x", "Address": "192.0.2.1"}),
    );
    assert_eq!(site.get_json("/v1/catalog/nodes?dc=dc1")[0]["Node"], "a");
}

#[test]
fn watching_the_sessions_of_queries_does_not_prevent_shutdown() {
    let folders = Folders::new();
    let data_dir = format!("-data-dir={}", folders.of("a"));
    let agent = Agent::start(&[
        "-node=a",
        "-voters=a",
        "-http-addr=127.0.0.1:0",
        "-http-kv=order",
        &data_dir,
    ]);
    agent.wait_for("agent: Received event: member-join");
    agent.signal("TERM");
    let (status, output) = agent.wait();
    assert_eq!(status.code(), Some(1), "{output}");
}
