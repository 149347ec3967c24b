//! A raw RPC client.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::TcpStream;
use std::time::Instant;

use serde_json::{Map, Value, json};
use thane_wire::msgpack::{Kind, Reader};
use thane_wire::rpc::{Request, ValueDecoder};

use super::DEADLINE;

/// A client that understands msgpack, but nothing else of the protocol.
pub(crate) struct Client {
    socket: TcpStream,
    decoder: ValueDecoder,
    closed: bool,
}

impl Client {
    pub(crate) fn connect(address: &str) -> Self {
        let socket = TcpStream::connect(address).unwrap();
        socket.set_nodelay(true).unwrap();
        socket.set_read_timeout(Some(DEADLINE)).unwrap();
        Self {
            socket,
            decoder: ValueDecoder::new(),
            closed: false,
        }
    }

    /// Sends raw bytes. The agent may have closed the connection.
    pub(crate) fn send(&mut self, bytes: &[u8]) {
        _ = self.socket.write_all(bytes);
    }

    /// Sends a request, and reads this many values.
    pub(crate) fn ask(&mut self, seq: u64, request: &Request, values: usize) -> Vec<Value> {
        let mut bytes = Vec::new();
        request.encode(seq, &mut bytes);
        self.send(&bytes);
        self.take(values)
    }

    /// Reads this many values.
    pub(crate) fn take(&mut self, values: usize) -> Vec<Value> {
        let mut taken = Vec::new();
        while taken.len() < values {
            match self.next() {
                Some(value) => taken.push(value),
                None => panic!("the agent closed the connection after {taken:?}"),
            }
        }
        taken
    }

    /// Reads values until one satisfies the condition, and returns that value.
    pub(crate) fn take_until(&mut self, wanted: impl Fn(&Value) -> bool) -> Value {
        let deadline = Instant::now() + DEADLINE;
        loop {
            assert!(
                Instant::now() < deadline,
                "the expected value never arrived"
            );
            let value = self.next().expect("the agent closed the connection");
            if wanted(&value) {
                return value;
            }
        }
    }

    /// The next value, or `None` if the connection was closed.
    pub(crate) fn first(&mut self) -> Option<Value> {
        self.next()
    }

    /// Waits until the agent closes the connection, and returns the values received until then.
    pub(crate) fn until_closed(&mut self) -> Vec<Value> {
        std::iter::from_fn(|| self.next()).collect()
    }

    /// Returns the next value, or `None` once the connection is closed.
    fn next(&mut self) -> Option<Value> {
        let mut chunk = vec![0; 16 << 10];
        loop {
            if let Some(value) = self.decoder.next_value().unwrap() {
                return Some(to_json(&mut Reader::new(value)));
            }
            if self.closed {
                return None;
            }
            match self.socket.read(&mut chunk) {
                Ok(0) => self.closed = true,
                Ok(bytes) => self.decoder.push(&chunk[..bytes]),
                // Suspending the machine interrupts a call that has a timeout.
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                // If the agent closes the connection with unread data, the kernel sends a reset.
                Err(error) if error.kind() == ErrorKind::ConnectionReset => self.closed = true,
                Err(error) => panic!("nothing came: {error}"),
            }
        }
    }
}

/// Converts any msgpack value to JSON, keeping binary data distinct from strings.
fn to_json(reader: &mut Reader<'_>) -> Value {
    match reader.kind().unwrap() {
        Kind::Nil => {
            assert!(reader.nil().unwrap());
            Value::Null
        }
        Kind::Bool => reader.bool("value").unwrap().into(),
        Kind::Integer => {
            // A number that does not fit the signed type fits the unsigned one.
            let mut again = Reader::new(reader.rest());
            match again.i64("value") {
                Ok(number) => {
                    reader.skip().unwrap();
                    number.into()
                }
                Err(_too_large) => reader.u64("value").unwrap().into(),
            }
        }
        Kind::Float => reader.f64("value").unwrap().into(),
        Kind::Text => reader.str("value").unwrap().into(),
        Kind::Binary => json!({"$bin": hex(reader.bytes("value").unwrap().unwrap())}),
        Kind::Array => {
            let count = reader.array("value").unwrap().unwrap();
            (0..count).map(|_element| to_json(reader)).collect()
        }
        Kind::Map => {
            let count = reader.map("value").unwrap().unwrap();
            let entries: Map<String, Value> = (0..count)
                .map(|_entry| (reader.str("key").unwrap().to_owned(), to_json(reader)))
                .collect();
            Value::Object(entries)
        }
        Kind::Extension => panic!("this protocol has no extension types"),
    }
}

pub(crate) fn hex(bytes: &[u8]) -> String {
    let digits = bytes.iter().flat_map(|byte| [byte >> 4, byte & 15]);
    digits
        .map(|digit| char::from_digit(digit.into(), 16).unwrap())
        .collect()
}

pub(crate) fn unhex(text: &str) -> Vec<u8> {
    let digits = |at: usize| u8::from_str_radix(&text[at..at + 2], 16).unwrap();
    (0..text.len()).step_by(2).map(digits).collect()
}
