//! `thane agent -dev`, in a private network so that its fixed ports are free.

use std::fs;
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use crate::listeners::resolves;
use crate::own_network::entered;
use crate::support::commands::try_command;
use crate::support::http::fetch;
use crate::support::{Agent, DEADLINE};
use crate::voters::Folders;

#[test]
fn everything_works_from_the_first_connection_and_nothing_is_left_behind() {
    if !entered(
        module_path!(),
        "everything_works_from_the_first_connection_and_nothing_is_left_behind",
    ) {
        return;
    }
    let mut command = Command::new(env!("CARGO_BIN_EXE_thane"));
    command.args(["agent", "-dev", "-node=a"]);
    let agent = Agent::run(command);
    let deadline = Instant::now() + DEADLINE;
    while TcpStream::connect("127.0.0.1:8500").is_err() {
        assert!(Instant::now() < deadline, "{}", agent.output());
        std::thread::sleep(Duration::from_millis(1));
    }
    let session = fetch("127.0.0.1:8500", "PUT /v1/session/create", "");
    let id = session
        .split('"')
        .nth(3)
        .unwrap_or_else(|| panic!("{session}"));
    assert!(
        fetch(
            "127.0.0.1:8500",
            &format!("PUT /v1/kv/job?acquire={id}"),
            ""
        )
        .trim_end()
        .ends_with("true")
    );
    assert!(fetch("127.0.0.1:8500", "GET /ui/", "").contains(" 200 OK"));
    assert!(resolves("127.0.0.1:8600", "a.node.consul"));
    assert_eq!(agent.address("Bind addr"), "127.0.0.1:7946");
    assert_eq!(
        try_command(&agent, &["reload"]),
        (true, "Reloaded the configuration.\n".to_owned())
    );

    let data_dir = agent.address("Data dir");
    assert!(Path::new(&data_dir).is_dir());
    agent.signal("TERM");
    let (status, output) = agent.wait();
    assert!(
        status.success() && !Path::new(&data_dir).exists(),
        "{output}"
    );
}

#[test]
fn signals_during_the_start_leave_nothing_behind() {
    if !entered(
        module_path!(),
        "signals_during_the_start_leave_nothing_behind",
    ) {
        return;
    }
    let folders = Folders::new();
    let temporary = folders.of("tmp");
    fs::create_dir_all(&temporary).unwrap();
    let is_empty = || fs::read_dir(&temporary).unwrap().next().is_none();
    for signal in ["HUP", "INT"] {
        let mut command = Command::new(env!("CARGO_BIN_EXE_thane"));
        command
            .args(["agent", "-dev", "-node=a"])
            .env("TMPDIR", &temporary);
        let agent = Agent::run(command);
        let deadline = Instant::now() + DEADLINE;
        while is_empty() {
            assert!(Instant::now() < deadline, "{}", agent.output());
            std::thread::sleep(Duration::from_millis(1));
        }
        agent.signal(signal);
        if signal == "HUP" {
            agent.wait_for("configuration reloaded");
            agent.signal("TERM");
        }
        let (status, output) = agent.wait();
        assert!(status.success() && is_empty(), "{signal}: {output}");
    }
}

#[test]
fn only_a_public_command_works_without_the_root_token() {
    if !entered(
        module_path!(),
        "only_a_public_command_works_without_the_root_token",
    ) {
        return;
    }
    let folders = Folders::new();
    let directory = folders.of("config");
    fs::create_dir_all(&directory).unwrap();
    fs::write(format!("{directory}/agent.toml"), "rpc_auth = \"secret\"").unwrap();
    let agent = Agent::start(&[
        "-http-addr=127.0.0.1:8500",
        &format!("-config-dir={directory}"),
    ]);
    assert!(try_command(&agent, &["ready", "-wait=30s"]).0);
    assert!(!try_command(&agent, &["voters", "status"]).0);
    let address = agent.address("HTTP addr");
    assert!(fetch(&address, "GET /v1/thane/ready", "").contains(" 200 OK"));
    assert!(fetch(&address, "GET /v1/thane/info", "").contains(" 403 "));
}
