//! The findings of `thane doctor` about the queried agent: handler scripts, files, keys, and
//! restarts.

use std::fs;

use tempfile::tempdir;
use thane_test_support::{ensure, wait_for};

use crate::support::commands::thane;
use crate::support::{Agent, agent};

/// Polls until the report contains all of these strings, and returns it.
fn report(agent: &Agent, wanted: &[&str]) -> String {
    wait_for(&format!("{wanted:?}"), || {
        let report = thane(agent, &["doctor"]).1;
        // Ignore line wrapping, which depends on the terminal.
        let words = report.split_whitespace().collect::<Vec<_>>().join(" ");
        ensure!(
            wanted.iter().all(|wanted| words.contains(wanted)),
            "{report}"
        );
        Ok(words)
    })
}

#[test]
fn failing_scripts_and_unwritable_files_are_reported() {
    let folder = tempdir().unwrap();
    let snapshot = folder.path().join("snapshot");
    let ring = folder.path().join("keys.json");
    fs::write(&ring, r#"["cg8StVXbQJ0gPvMd9o7yrg=="]"#).unwrap();
    let flags = [
        format!("-snapshot={}", snapshot.display()),
        format!("-keyring-file={}", ring.display()),
        "-event-handler=user:deploy=echo; echo no such host; exit 3".to_owned(),
        "-event-handler=user:other=true".to_owned(),
    ];
    let agent = agent("alone", None, &flags.each_ref().map(String::as_str));
    assert!(!thane(&agent, &["doctor"]).1.contains("written"));
    // Simulate a volume that disappears.
    folder.close().unwrap();
    assert!(thane(&agent, &["event", "deploy"]).0 && thane(&agent, &["event", "other"]).0);
    thane(
        &agent,
        &[
            "keys",
            "-install=T9jncgl9mbLus+baTTa7q7nPSUrXwbDi2dhbtqir37s=",
        ],
    );
    let handler = "handler 'user:deploy#1': failed once, most recently";
    let report = report(
        &agent,
        &[
            handler,
            "exit status 3; output: no such host",
            "Failed to write keyring file",
            "the snapshot",
            "cannot be written",
        ],
    );
    assert!(!report.contains("handler 'true'"), "{report}");
}

/// The agent missed a key rotation, or was given another cluster's key.
#[test]
fn a_wrong_key_is_not_blamed_on_the_network() {
    let first = agent("first", None, &["-encrypt=cg8StVXbQJ0gPvMd9o7yrg=="]);
    let join = format!("-retry-join={}", first.address("Bind addr"));
    let other = "-encrypt=T9jncgl9mbLus+baTTa7q7nPSUrXwbDi2dhbtqir37s=";
    let second = agent("second", None, &[other, &join, "-retry-interval=1s"]);
    let report = report(&second, &["use a different gossip key"]);
    assert!(
        !report.contains("firewall") && !report.contains("blocked"),
        "{report}"
    );
}

#[test]
fn a_restart_is_not_blamed_on_host_load() {
    let first = agent("first", None, &["-profile=local"]);
    let mut second = agent("second", Some(&first), &["-profile=local"]);
    let bind = format!("-bind={}", second.address("Bind addr"));
    second.kill();
    first.wait_for("EventMemberFailed: second");
    let second = agent("second", Some(&first), &["-profile=local", &bind]);
    let report = report(&second, &["marked its previous run as gone"]);
    assert!(!report.contains("this host's load"), "{report}");
}

#[test]
fn an_agent_with_an_unreachable_address_is_told_by_join_and_by_doctor() {
    use crate::support::agent;
    use crate::support::commands::{try_command, wait_for_output};

    // These sockets accept traffic and never respond, like a router that forwards nothing.
    let tcp = std::net::TcpListener::bind("127.0.24.3:0").unwrap();
    let advertised = tcp.local_addr().unwrap();
    let _udp = std::net::UdpSocket::bind(advertised).unwrap();
    let hub = agent("hub", None, &[]);
    let ordinary = agent("ordinary", None, &[]);
    let laptop = agent("laptop", None, &[&format!("-advertise={advertised}")]);

    let (is_joined, text) = try_command(&laptop, &["join", &hub.address("Bind addr")]);
    assert!(
        is_joined
            && text.contains(&format!("advertised address {advertised}"))
            && text.contains("-advertise"),
        "{text}"
    );
    wait_for_output(&laptop, &["doctor", "-format=json"], "not-reached");
    let (is_joined, text) = try_command(&ordinary, &["join", &hub.address("Bind addr")]);
    assert!(is_joined && !text.contains("Warning"), "{text}");
}
