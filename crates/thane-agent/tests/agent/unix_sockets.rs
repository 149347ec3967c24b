//! The RPC and the HTTP API on Unix sockets.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixStream;
use std::path::Path;

use crate::support::Agent;
use crate::support::commands::try_command;
use crate::support::http::exchange;
use crate::voters::Folders;

fn get(socket: &str, path: &str, headers: &str) -> (u16, Vec<u8>) {
    let stream = UnixStream::connect(socket).unwrap();
    exchange(stream, "localhost", &format!("GET {path}"), headers, b"").unwrap()
}

#[test]
fn both_apis_are_served_with_their_token() {
    let folders = Folders::new();
    let rpc = folders.of("rpc");
    let http = folders.of("http");
    let config = folders.of("a.json");
    fs::write(&config, r#"{"node_name": "a", "rpc_auth": "sesame"}"#).unwrap();
    let flags = [
        format!("-rpc-addr=unix://{rpc}"),
        format!("-http-addr=unix://{http}"),
        format!("-config-file={config}"),
    ];
    let flags = flags.each_ref().map(String::as_str);

    // The second start replaces the sockets that the first has left behind.
    Agent::start(&flags).kill();
    let agent = Agent::start(&flags);
    for socket in [&rpc, &http] {
        assert_eq!(
            fs::metadata(socket).unwrap().permissions().mode() & 0o777,
            0o660
        );
    }
    assert!(try_command(&agent, &["kv", "put", "-rpc-auth=sesame", "color", "blue"]).0);
    assert!(!try_command(&agent, &["members"]).0);
    assert!(
        get(&http, "/v1/kv/color?raw", "X-Consul-Token: sesame\r\n")
            .1
            .ends_with(b"blue")
    );
    assert_eq!(get(&http, "/v1/kv/color?raw", "").0, 403);

    for taken in [&rpc, &config] {
        let (status, output) = Agent::spawn(&[&format!("-rpc-addr=unix://{taken}")]).wait();
        assert!(
            !status.success() && output.contains("address already in use"),
            "{output}"
        );
        assert!(Path::new(taken).exists());
    }
    assert!(try_command(&agent, &["leave", "-rpc-auth=sesame"]).0);
    agent.wait();
    assert!(!Path::new(&rpc).exists() && !Path::new(&http).exists());
}
