//! HTTP requests to an agent.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use serde_json::Value;
use socket2::{Domain, Socket, Type};

use super::{Agent, DEADLINE};

/// An address that no other test process uses.
pub(crate) fn own_address(last: u8) -> String {
    format!("{}:8500", super::loopback::own_host(last))
}

/// Sends a request, given as `METHOD PATH`. Each of the `headers` ends with CRLF.
pub(crate) fn send(address: &str, request: &str, headers: &str, body: &[u8]) -> TcpStream {
    let target: SocketAddr = address.parse().unwrap();
    let socket = Socket::new(Domain::for_address(target), Type::STREAM, None).unwrap();
    // With such a small buffer, the agent quickly notices a client that does not read.
    socket.set_recv_buffer_size(8 << 10).unwrap();
    socket.connect(&target.into()).unwrap();
    let mut stream = TcpStream::from(socket);
    stream.set_read_timeout(Some(DEADLINE)).unwrap();
    stream
        .write_all(&encode(address, request, headers, body))
        .unwrap();
    stream
}

fn encode(host: &str, request: &str, headers: &str, body: &[u8]) -> Vec<u8> {
    let length = body.len();
    let head =
        format!("{request} HTTP/1.0\r\nHost: {host}\r\nContent-Length: {length}\r\n{headers}\r\n");
    [head.as_bytes(), body].concat()
}

pub(crate) fn connect(address: &str, timeout: Duration) -> Option<TcpStream> {
    let stream = TcpStream::connect(address).ok()?;
    stream.set_read_timeout(Some(timeout)).ok()?;
    Some(stream)
}

/// Returns the status and body of the response, or `None` if the server does not respond.
pub(crate) fn exchange(
    mut stream: impl Read + Write,
    host: &str,
    request: &str,
    headers: &str,
    body: &[u8],
) -> Option<(u16, Vec<u8>)> {
    stream
        .write_all(&encode(host, request, headers, body))
        .ok()?;
    let mut response = Vec::new();
    stream.read_to_end(&mut response).ok()?;
    let status = str::from_utf8(response.get(9..12)?).ok()?.parse().ok()?;
    let end = response.windows(4).position(|bytes| bytes == b"\r\n\r\n")?;
    Some((status, response.split_off(end + 4)))
}

/// Like [`exchange`], but gets text. An empty host defaults to the address.
pub(crate) fn get(address: &str, host: &str, path: &str) -> Option<(u16, String)> {
    let stream = connect(address, Duration::from_secs(10))?;
    let host = if host.is_empty() { address } else { host };
    let (status, body) = exchange(stream, host, &format!("GET {path}"), "", b"")?;
    Some((status, String::from_utf8(body).ok()?))
}

/// Returns the whole response as text, which is empty if the server resets the connection.
pub(crate) fn fetch(address: &str, request: &str, body: &str) -> String {
    let mut response = Vec::new();
    _ = send(address, request, "", body.as_bytes()).read_to_end(&mut response);
    String::from_utf8_lossy(&response).into_owned()
}

impl Agent {
    /// Starts an agent that serves HTTP on [`own_address`].
    pub(crate) fn with_http(last: u8, flags: &[&str]) -> Self {
        let http = format!("-http-addr={}", own_address(last));
        Self::start(&[&[http.as_str()], flags].concat())
    }

    pub(crate) fn http_address(&self) -> String {
        self.address("HTTP addr")
    }

    pub(crate) fn send(
        &self,
        method: &str,
        path: &str,
        headers: &str,
        body: impl AsRef<[u8]>,
    ) -> TcpStream {
        send(
            &self.http_address(),
            &format!("{method} {path}"),
            headers,
            body.as_ref(),
        )
    }

    pub(crate) fn ask_with(&self, method: &str, path: &str, headers: &str, body: &str) -> Response {
        let mut stream = BufReader::new(self.send(method, path, headers, body));
        let mut response = Response::read(&mut stream);
        stream.read_to_string(&mut response.body).unwrap();
        response
    }
}

#[derive(Debug)]
pub(crate) struct Response {
    pub(crate) status: u16,
    /// In lowercase.
    pub(crate) head: String,
    pub(crate) body: String,
}

impl Response {
    /// Reads a response. The body of an event stream is left in the reader.
    pub(crate) fn read(stream: &mut impl BufRead) -> Self {
        let lines = stream
            .by_ref()
            .lines()
            .map(Result::unwrap)
            .take_while(|line| !line.is_empty());
        let head = lines.collect::<Vec<_>>().join("\r\n").to_lowercase();
        let mut body = Vec::new();
        if let Some(length) = head
            .lines()
            .find_map(|line| line.strip_prefix("content-length: "))
        {
            stream
                .take(length.parse().unwrap())
                .read_to_end(&mut body)
                .unwrap();
        } else if !head.contains("text/event-stream") {
            stream.read_to_end(&mut body).unwrap();
        }
        let status = head
            .split(' ')
            .nth(1)
            .unwrap_or_else(|| panic!("no status in {head:?}"))
            .parse()
            .unwrap();
        Self {
            status,
            head,
            body: String::from_utf8_lossy(&body).into_owned(),
        }
    }

    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.head
            .lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
    }

    pub(crate) fn is_filtered(&self) -> bool {
        self.header("x-consul-results-filtered-by-acls") == Some("true")
    }

    pub(crate) fn json(&self) -> Value {
        assert_eq!(self.status, 200, "{self:?}");
        serde_json::from_str(&self.body).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }
}
