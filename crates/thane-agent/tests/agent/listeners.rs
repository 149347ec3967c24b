//! HTTP and DNS on several addresses, and HTTP on a trusted network.

use std::fs;
use std::net::UdpSocket;

use serde_json::json;

use crate::loopback::Block;
use crate::support::commands::try_command;
use crate::support::http::fetch;
use crate::support::{Agent, DEADLINE};
use crate::voters::Folders;

/// Whether a DNS server has an A record for this name.
pub(crate) fn resolves(server: &str, name: &str) -> bool {
    let labels = name
        .split('.')
        .flat_map(|label| [label.len() as u8].into_iter().chain(label.bytes()));
    let query: Vec<u8> = [0, 7, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0]
        .into_iter()
        .chain(labels)
        .chain([0, 0, 1, 0, 1])
        .collect();
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    socket.set_read_timeout(Some(DEADLINE)).unwrap();
    socket.send_to(&query, server).unwrap();
    let mut response = [0; 512];
    socket.recv(&mut response).unwrap();
    // This byte is the low half of the number of answers.
    response[7] > 0
}

#[test]
fn every_address_is_served() {
    let folders = Folders::new();
    let block = Block::take();
    let [a, b] = [1, 2].map(|host| block.address(host));
    let certificates = concat!(env!("CARGO_MANIFEST_DIR"), "/../thane-http/tests/tls");
    let config = json!({
        "node_name": "a",
        "http_addr": [format!("{a}:8500"), format!("{b}:8500"), format!("https://{a}:8501")],
        "http_cert_file": format!("{certificates}/certificate.pem"),
        "http_key_file": format!("{certificates}/key.pem"),
    });
    fs::write(folders.of("a.json"), config.to_string()).unwrap();
    let _agent = Agent::start(&[
        &format!("-config-dir={}", folders.of("")),
        &format!("-dns-addr={a}:8600,{b}:8600"),
    ]);
    for host in [a, b] {
        assert!(fetch(&format!("{host}:8500"), "GET /v1/agent/self", "").contains(" 200 OK"));
        assert!(resolves(&format!("{host}:8600"), "a.node.consul"));
    }
    assert!(!fetch(&format!("{a}:8501"), "GET /v1/agent/self", "").contains("HTTP/"));
}

#[cfg(target_os = "linux")]
#[test]
fn http_beyond_loopback_needs_a_token_or_a_trusted_network() {
    use crate::own_network::{entered, run};

    if !entered(
        module_path!(),
        "http_beyond_loopback_needs_a_token_or_a_trusted_network",
    ) {
        return;
    }
    run("ip address add 10.9.0.1/24 dev lo");
    let addresses = "-http-addr=127.0.0.1:8500,10.9.0.0/24:8500";
    let (status, output) = Agent::spawn(&[addresses]).wait();
    assert!(
        !status.success() && output.contains("-http-trusted-network"),
        "{output}"
    );

    let agent = Agent::start(&[addresses, "-http-trusted-network"]);
    assert!(fetch("10.9.0.1:8500", "GET /v1/agent/self", "").contains(" 200 OK"));
    agent.wait_for("HTTP listens on 10.9.0.1:8500 without a token");
    let (is_healthy, findings) = try_command(&agent, &["doctor", "-format=json"]);
    assert!(
        !is_healthy && findings.matches("\"http-open\"").count() == 1,
        "{findings}"
    );
}
