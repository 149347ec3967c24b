//! An HTTP client that writes consistent keys and never retries.

use anyhow::{Result, ensure};
use std::{
    io::{Read as _, Write as _},
    net::TcpStream,
    thread,
    time::{Duration, Instant},
};

const INTERVAL: Duration = Duration::from_millis(20);
const TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(super) struct Writes {
    pub(super) acknowledged: usize,
    pub(super) failures: Vec<String>,
    pub(super) slowest: Duration,
}

/// Writes new keys under `load/` until `is_done` returns true.
pub(super) fn write_until(ip: &str, token: &str, is_done: impl Fn() -> bool) -> Writes {
    let mut writes = Writes::default();
    while !is_done() {
        let started = Instant::now();
        match request(
            (ip, 8500),
            &format!("PUT /v1/kv/load/{}", writes.acknowledged),
            token,
        ) {
            Ok(_) => writes.acknowledged += 1,
            Err(error) => writes.failures.push(error.to_string()),
        }
        writes.slowest = writes.slowest.max(started.elapsed());
        thread::sleep(INTERVAL);
    }
    writes
}

/// Sends a request without a body, and returns the whole response if its status is 200.
pub(super) fn request(address: (&str, u16), method_and_path: &str, token: &str) -> Result<String> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    let headers =
        format!("Host: thane\r\nX-Consul-Token: {token}\r\nContent-Length: 0\r\nConnection: close");
    stream.write_all(format!("{method_and_path} HTTP/1.1\r\n{headers}\r\n\r\n").as_bytes())?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    ensure!(response.starts_with("HTTP/1.1 200"), "{response}");
    Ok(response)
}
