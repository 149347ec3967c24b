//! The agent under a low limit on open files.

use std::net::TcpStream;
use std::process::Command;

use thane_wire::rpc::Request;

use super::own_address;
use crate::support::Agent;

#[test]
fn the_agent_raises_its_file_limit_and_keeps_a_reserve() {
    let address = own_address(97);
    let mut command = Command::new("sh");
    let script = "ulimit -Sn 64; ulimit -Hn 200; exec \"$0\" \"$@\"";
    command.args([
        "-c",
        script,
        env!("CARGO_BIN_EXE_thane"),
        "agent",
        &format!("-http-addr={address}"),
    ]);
    command.args([
        "-node=alpha",
        "-profile=local",
        "-bind=127.0.0.1:0",
        "-rpc-addr=127.0.0.1:0",
    ]);
    let agent = Agent::run(command);
    agent.wait_for("the open file limit of 200 allows only 100 HTTP connections");
    agent.wait_for("Log data will now stream in");

    let clients: Vec<_> = (0..250)
        .map(|_| TcpStream::connect(agent.http_address()).unwrap())
        .collect();
    agent.wait_for("that address has reached its connection limit");
    assert_eq!(
        agent.client().ask(9, &Request::Members, 2).len(),
        2,
        "the RPC still works"
    );
    drop(clients);
    assert!(
        !agent.output().contains("Too many open files"),
        "{}",
        agent.output()
    );
}
