//! Addresses in the forms that users write, and machines that expose little information about
//! themselves.

use std::process::Command;

use thane_test_support::skip;

use crate::support::Agent;
use crate::voters::Folders;

#[test]
fn a_data_directory_remembers_the_members() {
    let folders = Folders::new();
    let data = format!("-data-dir={}", folders.of("seed"));
    let snapshot = format!("{}/members.snapshot", folders.of("seed"));
    let mut seed = Agent::start(&["-node=seed", &data]);
    let other = Agent::start(&[
        "-node=other",
        &format!("-join={}", seed.address("Bind addr")),
    ]);
    seed.wait_for("EventMemberJoin: other");
    seed.signal("TERM");
    seed.wait();

    // The seed listens on a new port, so the other member cannot find it.
    seed = Agent::start(&["-node=seed", &data]);
    seed.wait_for("Re-joined to previously known node: other");
    seed.kill();
    drop(other);
    seed = Agent::start(&["-node=seed", &data]);
    seed.wait_for("is stale");
    seed.kill();

    Agent::start(&["-node=copy", &data]).wait_for("knew under another name");

    std::fs::write(&snapshot, b"\x7fELF\0\0\x01\n").unwrap();
    Agent::start(&["-node=seed", &data]).wait_for("does not remember its cluster across restarts");
}

#[test]
fn only_agents_with_the_same_label_join() {
    let seed = Agent::start(&["-node=seed", "-label=prod"]);
    let join = format!("-retry-join={}", seed.address("Bind addr"));
    Agent::start(&["-node=stranger", "-label=staging", &join]).wait_for("Join failed");
    Agent::start(&["-node=friend", "-label=prod", &join]).wait_for("Join completed");
    assert!(!seed.output().contains("EventMemberJoin: stranger"));
}

#[test]
fn ambiguous_numeric_addresses_are_rejected() {
    let agent = Agent::start(&["-node=alpha", "-retry-join=127.1"]);
    agent.wait_for("lookup 127.1: no such host; an IPv4 address has four numbers");
    let rpc = format!("-rpc-addr={}", agent.address("RPC addr"));
    for (arguments, part) in [
        (
            vec!["join", &rpc, "127.070.0.1"],
            "did you mean 127.70.0.1?",
        ),
        (
            vec!["join", &rpc, "2130706433:7946"],
            "lookup 2130706433: no such host",
        ),
        (
            vec!["members", "-rpc-addr=127.070.0.1:7373"],
            "did you mean 127.70.0.1?",
        ),
        (
            vec![
                "agent",
                "-bind=127.0.0.1:0",
                "-rpc-addr=127.0.0.1:0",
                "-join=127.070.0.1",
            ],
            "did you mean 127.70.0.1?",
        ),
        (
            vec!["agent", "-bind=0x7f.1"],
            "Invalid bind address: lookup 0x7f.1: no such host",
        ),
        (
            vec!["agent", "-bind=127.0.0.1:0", "-advertise=127.070.0.1"],
            "Invalid advertise address: lookup 127.070.0.1",
        ),
        (
            vec![
                "agent",
                "-bind=127.0.0.1:0",
                "-rpc-addr=127.0.0.1:0",
                "-advertise-network=a=127.070.0.1",
            ],
            "did you mean 127.70.0.1?",
        ),
        (
            vec![
                "agent",
                "-bind=127.0.0.1:0",
                "-rpc-addr=127.0.0.1:0",
                "-advertise-network=a=010.0.0.0/8",
            ],
            "010.0.0.0/8 is not a valid network",
        ),
        (
            vec!["agent", "-bind=127.0.0.1:0", "-rpc-addr=127.1:7373"],
            "lookup 127.1: no such host",
        ),
        (
            vec!["agent", "-bind=127.0.0.1:0", "-metrics-addr=127.1:9373"],
            "lookup 127.1: no such host",
        ),
        (
            vec![
                "agent",
                "-bind=127.0.0.1:0",
                "-rpc-addr=127.0.0.1:0",
                "-dns-server=127.1",
            ],
            "Invalid DNS server '127.1'",
        ),
    ] {
        let output = Command::new(env!("CARGO_BIN_EXE_thane"))
            .args(&arguments)
            .output()
            .unwrap();
        let printed = [output.stdout, output.stderr]
            .map(|text| String::from_utf8_lossy(&text).into_owned())
            .concat();
        assert_eq!(output.status.code(), Some(1), "{arguments:?}: {printed}");
        assert!(printed.contains(part), "{arguments:?}: {printed}");
    }
}

/// `/proc` is missing, as in a chroot or gVisor. The interface's only address has a label, which
/// Serf's agent also handles.
#[test]
#[cfg(target_os = "linux")]
fn an_agent_starts_without_proc_on_an_address_with_a_label() {
    let Some(host) = crate::own_host::OwnHost::possible() else {
        skip("this machine cannot create network namespaces with interfaces");
        return;
    };
    let script =
        "ip address add 10.9.8.7/24 dev v0 label v0:1 && mount -t tmpfs none /proc && exec \"$@\"";
    let agent = [
        "-c",
        script,
        "sh",
        env!("CARGO_BIN_EXE_thane"),
        "agent",
        "-iface=v0",
        "-discover=x",
    ]
    .map(String::from);
    let agent = Agent::run(host.start("", "sh", &agent));
    let printed = agent.wait_for("Log data will now stream in");
    for part in ["Node name: 'serfhost'", "Bind addr: '10.9.8.7:7946'"] {
        assert!(printed.contains(part), "{printed}");
    }
}
