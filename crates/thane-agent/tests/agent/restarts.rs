//! Restarts of voters and of whole clusters: handing over, readiness, and finding the seeds again.

use std::io::{self, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};

use thane_test_support::wait_until;

use crate::loopback::fresh_host;
use crate::support::commands::{thane, wait_for_output};
use crate::support::http::fetch;
use crate::support::{Agent, agent};
use crate::voters::Folders;

#[test]
fn a_leader_hands_over_before_it_stops_and_is_ready_once_it_has_caught_up() {
    let folders = Folders::new();
    let start = |name: &str, seed: Option<&Agent>| {
        agent(
            name,
            seed,
            &["-voters=a,b,c", &format!("-data-dir={}", folders.of(name))],
        )
    };
    let a = start("a", None);
    assert!(
        !thane(&a, &["ready"]).0,
        "the other voters have not started"
    );
    let [b, c] = ["b", "c"].map(|name| start(name, Some(&a)));
    for voter in [&a, &b, &c] {
        assert!(thane(voter, &["ready", "-wait=20s"]).0);
    }
    assert!(thane(&b, &["kv", "-consistent", "put", "k", "before"]).0);
    assert!(thane(&a, &["voters", "transfer", "a"]).0);
    a.signal("TERM");
    let (_, log) = a.wait();
    let (_, stopping) = log.split_once("Caught signal").unwrap();
    assert!(
        stopping.contains("handed the leadership over to"),
        "{stopping}"
    );
    assert!(thane(&b, &["kv", "-consistent", "put", "k", "v"]).0);
    assert!(
        thane(&b, &["ready", "-wait=20s"]).0,
        "the remaining voters keep serving"
    );

    let a = start("a", Some(&b));
    assert!(thane(&a, &["ready", "-wait=20s"]).0);
    drop((b, c));
    wait_for_output(&a, &["ready"], "The agent is not ready.");
}

#[test]
fn a_stopping_agent_finishes_an_http_write_refuses_new_ones_and_serves_reads() {
    let agent = Agent::with_http(198, &[]);
    let address = agent.http_address();
    let mut upload = TcpStream::connect(&address).unwrap();
    let head = "PUT /v1/kv/color HTTP/1.1\r\nHost: localhost\r\nContent-Length: 4\r\nExpect: \
                100-continue\r\n\r\n";
    upload.write_all(head.as_bytes()).unwrap();
    // The interim response shows that the agent has admitted the write.
    upload.read_exact(&mut [0]).unwrap();
    agent.signal("TERM");
    wait_until("a new write to be refused", || {
        fetch(&address, "PUT /v1/kv/size", "1").contains("this member is stopping")
    });
    let read = fetch(&address, "GET /v1/thane/members", "");
    assert!(read.contains("200 OK"), "{read}");
    upload.write_all(b"blue").unwrap();
    let response = io::read_to_string(upload).unwrap();
    assert!(response.contains("200 OK"), "{response}");
}

#[test]
fn readiness_needs_no_token() {
    let folders = Folders::new();
    std::fs::write(folders.of("c.json"), r#"{"rpc_auth": "0123456789abcdef"}"#).unwrap();
    let config = format!("-config-file={}", folders.of("c.json"));
    let get = |served: &Agent, path| {
        let mut response = String::new();
        served
            .send("GET", path, "", "")
            .read_to_string(&mut response)
            .unwrap();
        response.split(' ').nth(1).unwrap().to_owned()
    };
    let served = Agent::with_http(196, &[&config]);
    assert_eq!(
        thane(&served, &["ready", "-wait=20s"]),
        (true, "The agent is ready.\n".to_owned())
    );
    assert!(!thane(&served, &["info"]).0);
    assert_eq!(
        ["/v1/thane/ready", "/v1/thane/info", "/v1/status/leader"].map(|path| get(&served, path)),
        ["200", "403", "403"]
    );
    let alone = Agent::with_http(197, &[&config, "-retry-join=127.0.0.1:1"]);
    assert_eq!(get(&alone, "/v1/thane/ready"), "503");
}

#[test]
fn a_new_agent_finds_a_late_seed_long_before_the_retry_interval() {
    let address = TcpListener::bind((fresh_host(), 0))
        .unwrap()
        .local_addr()
        .unwrap();
    let b = Agent::start(&[
        "-node=b",
        &format!("-retry-join={address}"),
        "-retry-interval=1h",
    ]);
    b.wait_for("Join failed");
    let _a = Agent::start(&["-node=a", &format!("-bind={address}")]);
    b.wait_for("Join completed");
}
