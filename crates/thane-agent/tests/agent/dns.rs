//! Discovery of members through DNS names (SF-305).

use tempfile::tempdir;

use crate::dns_server::{DnsServer, Record};
use crate::support::Agent;

fn port(agent: &Agent) -> u16 {
    agent
        .address("Bind addr")
        .rsplit_once(':')
        .unwrap()
        .1
        .parse()
        .unwrap()
}

#[test]
fn sf_305_retry_join_resolves_its_names_again_and_heals_through_them() {
    let dns = DnsServer::start("127.0.0.1");
    dns.set("here.test", [Record::address("127.0.0.1")]);
    let server = format!("-dns-server={}", dns.addr());
    let c = Agent::start(&[
        "-node=c",
        &server,
        "-retry-join=_serf._tcp.test",
        "-retry-interval=1s",
    ]);
    c.wait_for("Join failed: ");
    let reason = format!(
        "Failed to resolve _serf._tcp.test: lookup _serf._tcp.test on {}: no such host; check the \
         spelling",
        dns.addr()
    );
    c.wait_for(&reason);

    let a = Agent::start(&["-node=a"]);
    dns.set("_serf._tcp.test", [Record::service("here.test", port(&a))]);
    c.wait_for("Join completed. Synced with 1 initial agents");
    c.wait_for("EventMemberJoin: a 127.0.0.1");

    // The cluster restarts at a different address while this agent is alone.
    drop(a);
    let b = Agent::start(&["-node=b"]);
    dns.set("_serf._tcp.test", [Record::service("here.test", port(&b))]);
    c.wait_for("serf: Joined other members through the seeds");
    c.wait_for("EventMemberJoin: b 127.0.0.1");
}

#[test]
fn sf_305_join_takes_services_and_several_servers_from_a_file() {
    let useless = DnsServer::start("127.0.0.1");
    let dns = DnsServer::start("127.0.0.1");
    useless.behave(crate::dns_server::Manner::Refusing);
    let a = Agent::start(&["-node=a"]);
    dns.set("here.test", [Record::address("127.0.0.1")]);
    dns.set("a.service.test", [Record::service("here.test", port(&a))]);
    let directory = tempdir().unwrap();
    let file = directory.path().join("servers.json");
    let servers = serde_json::json!({"dns_servers": [useless.addr(), dns.addr()]});
    std::fs::write(&file, servers.to_string()).unwrap();
    let flag = format!("-config-file={}", file.display());
    let c = Agent::start(&["-node=c", &flag, "-join=dnssrv+a.service.test"]);
    c.wait_for("Join completed. Synced with 1 initial agents");
    c.wait_for("EventMemberJoin: a 127.0.0.1");
    assert!(!useless.take_asked().is_empty());
}

#[test]
fn an_invalid_dns_server_is_rejected_with_a_fix() {
    let (status, printed) = Agent::spawn(&["-dns-server=dns.example"]).wait();
    assert_eq!(status.code(), Some(1));
    let expected = "==> Failed to start the Serf agent: Error creating Serf: Invalid DNS server \
                    'dns.example': it must be an IP address with an optional port (default 53), \
                    such as 127.0.0.1:8600; write -dns-server=ADDR:PORT";
    assert!(printed.contains(expected), "{printed}");
}
