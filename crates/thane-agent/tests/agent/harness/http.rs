//! HTTP requests to an agent.

use std::io::{BufRead, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};

use serde_json::Value;
use socket2::{Domain, Socket, Type};

use super::{Agent, DEADLINE};

/// An address that no other test process uses.
pub(crate) fn own_address(last: u8) -> String {
    format!("{}:8500", crate::loopback::own_host(last))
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
    let length = body.len();
    let head = format!(
        "{request} HTTP/1.0\r\nHost: {address}\r\nContent-Length: {length}\r\n{headers}\r\n"
    );
    stream.write_all(&[head.as_bytes(), body].concat()).unwrap();
    stream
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
