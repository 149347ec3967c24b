//! What a user who can read the agent's data directory may do without a token.

use std::fs;

use serde_json::json;
use thane_test_support::wait_until;

use super::Operator;

const GOSSIP_KEY: &str = "5K9OtfP7efFrNKe5WCQvXvnaXJ5cWP0SvXiwe0kkjM4=";

#[test]
fn the_host_can_diagnose_but_sees_no_keys_messages_or_secrets() {
    let operator = Operator::new();
    let settings = json!({ "voters": ["a"], "kv": "consistent", "encrypt_key": GOSSIP_KEY });
    let agent = operator.start("a", 245, &settings);
    wait_until("a leader", || {
        agent.run(super::ROOT, "kv put secret sesame").is_ok()
    });
    agent.as_root("services register -name=web -check-ttl=1h");
    agent.as_root("topics create news");

    for (line, shown) in [
        ("checks", "service:web"),
        ("services", "0 of 1 passing"),
        ("services show web", "critical"),
        ("voters status", "leader"),
        ("reachability", "Successfully"),
        ("topics keys", "trusted"),
        ("kv status", "complete"),
        ("kv -store status", "complete"),
    ] {
        let output = agent
            .run("", line)
            .unwrap_or_else(|error| panic!("{line}: {error}"));
        assert!(output.contains(shown), "{line}: {output}");
        assert!(
            !output.contains(&GOSSIP_KEY[..5]) && !output.contains("Cannot list"),
            "{line}: {output}"
        );
    }

    // The agent must refuse these too, and not only the command line.
    let file = fs::read_to_string(operator.directory.path().join("a/host-token")).unwrap();
    let secret = file.split([':', ' ']).nth(1).unwrap();
    let install = format!("keys -install {GOSSIP_KEY}");
    for line in [
        "kv get secret",
        "kv -store list",
        "subscribe -until-now news",
        "query -timeout=100ms uptime",
        "monitor",
        "acl list",
        "backup save all.tgz",
        "lock job true",
        "leave",
        &install,
    ] {
        assert!(agent.run("", line).is_err(), "{line}");
        let refusal = agent.run(secret, line).unwrap_err();
        assert!(refusal.contains("Permission denied"), "{line}: {refusal}");
    }
}

#[test]
fn the_previous_host_token_stays_valid_if_no_new_one_can_be_written() {
    let operator = Operator::new();
    let settings =
        json!({ "rpc_addr": format!("unix://{}/rpc", operator.directory.path().display()) });
    let config = operator.configure("a", &crate::loopback::own_host(246), &settings);
    let start = || {
        let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_thane"));
        command.args([
            "agent",
            "-bind=127.0.0.1:0",
            &format!("-config-file={}", config.display()),
        ]);
        let agent = crate::support::Agent::run(command);
        agent.wait_for("Log data will now stream in");
        agent
    };
    start().kill();
    // The new file is written under this name first.
    fs::create_dir(operator.directory.path().join("a/host-token.thane.tmp")).unwrap();

    let agent = start();
    assert!(crate::support::commands::try_command(&agent, &["members"]).0);
}
