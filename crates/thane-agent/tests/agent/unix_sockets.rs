//! The RPC and the HTTP API on Unix sockets.

use std::fs;
use std::io::{Read as _, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixStream;
use std::path::Path;

use crate::harness::Agent;
use crate::voters::{Folders, try_command};

fn get(socket: &str, path: &str, headers: &str) -> String {
    let mut stream = UnixStream::connect(socket).unwrap();
    write!(
        stream,
        "GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n{headers}\r\n"
    )
    .unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response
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
    assert!(get(&http, "/v1/kv/color?raw", "X-Consul-Token: sesame\r\n").ends_with("blue"));
    assert!(get(&http, "/v1/kv/color?raw", "").starts_with("HTTP/1.1 403"));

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
