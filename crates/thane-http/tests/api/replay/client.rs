//! An HTTP client that sends exactly the given request.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::Names;

/// A raw request.
#[derive(Debug, Clone, Default)]
pub(crate) struct Request {
    pub method: String,
    pub target: String,
    pub headers: Vec<(String, String)>,
    pub body: Option<Vec<u8>>,
}

impl Request {
    pub(crate) fn new(method: &str, target: &str) -> Self {
        Self {
            method: method.to_owned(),
            target: target.to_owned(),
            ..Self::default()
        }
    }

    pub(crate) fn get(target: &str) -> Self {
        Self::new("GET", target)
    }

    pub(crate) fn put(target: &str, body: &str) -> Self {
        Self {
            body: Some(body.as_bytes().to_vec()),
            ..Self::new("PUT", target)
        }
    }

    pub(crate) fn with(mut self, name: &str, value: &str) -> Self {
        self.headers.push((name.to_owned(), value.to_owned()));
        self
    }

    /// Reads the request from a recorded step.
    pub(crate) fn read(step: &Value, names: &Names) -> Self {
        let headers = step["headers"].as_object().into_iter().flatten();
        let body = match &step["body"] {
            Value::Null => step["body_bytes"]
                .as_u64()
                .map(|bytes| vec![b'x'; bytes as usize]),
            Value::String(text) => Some(names.fill(text).into()),
            json => Some(names.fill(&json.to_string()).into()),
        };
        Self {
            method: step["method"].as_str().unwrap().to_owned(),
            target: names.fill(step["target"].as_str().unwrap()),
            headers: headers
                .map(|(name, value)| (name.clone(), value.as_str().unwrap().to_owned()))
                .collect(),
            body,
        }
    }

    fn bytes(&self, to: SocketAddr) -> Vec<u8> {
        let mut head = vec![
            format!("{} {} HTTP/1.1", self.method, self.target),
            "Connection: close".to_owned(),
        ];
        if !self.headers.iter().any(|(name, _)| name == "Host") {
            head.push(format!("Host: {to}"));
        }
        head.extend(
            self.headers
                .iter()
                .map(|(name, value)| format!("{name}: {value}")),
        );
        head.extend(
            self.body
                .as_ref()
                .map(|body| format!("Content-Length: {}", body.len())),
        );
        let head = head.join("\r\n");
        [
            head.as_bytes(),
            b"\r\n\r\n",
            self.body.as_deref().unwrap_or_default(),
        ]
        .concat()
    }
}

/// A parsed response.
#[derive(Debug, Clone, Default)]
pub(crate) struct Answer {
    pub status: u16,
    /// The headers, with lowercase names.
    pub headers: BTreeMap<String, String>,
    pub body: Vec<u8>,
}

impl Answer {
    pub(crate) fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    pub(crate) fn json(&self) -> Value {
        serde_json::from_slice(&self.body)
            .unwrap_or_else(|error| panic!("{error}: {}", self.text()))
    }

    /// Parses a response that was terminated by the end of its connection.
    pub(crate) fn read(bytes: &[u8]) -> Self {
        let end = bytes
            .windows(4)
            .position(|window| window == b"\r\n\r\n")
            .expect("a response has headers");
        let head = String::from_utf8_lossy(&bytes[..end]).into_owned();
        let (first, headers) = head.split_once("\r\n").unwrap_or((&head, ""));
        let headers = headers
            .split("\r\n")
            .filter_map(|line| line.split_once(": "));
        Self {
            status: first
                .split(' ')
                .nth(1)
                .and_then(|code| code.parse().ok())
                .expect("a response has a status"),
            headers: headers
                .map(|(name, value)| (name.to_lowercase(), value.to_owned()))
                .collect(),
            body: bytes[end + 4..].to_vec(),
        }
    }
}

/// Sends a request on a new connection.
pub(crate) async fn ask(to: SocketAddr, request: &Request) -> Answer {
    Answer::read(&send(to, &request.bytes(to)).await)
}

/// Sends these bytes, and returns everything received until the connection closes.
pub(crate) async fn send(to: SocketAddr, bytes: &[u8]) -> Vec<u8> {
    let mut stream = TcpStream::connect(to).await.unwrap();
    // The server may respond and close the connection before it has read everything.
    _ = stream.write_all(bytes).await;
    let mut answer = Vec::new();
    _ = stream.read_to_end(&mut answer).await;
    answer
}
