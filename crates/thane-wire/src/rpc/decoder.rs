//! Incremental decoders that turn the bytes from a socket into complete requests, responses and
//! records.

use std::collections::VecDeque;

use super::typed_errors::{self, Class};
use super::{Command, Record, Request, RequestHeader, Response, ResponseBody, ResponseHeader};
use crate::limits::RPC_BODY_BYTES_MAX;
use crate::msgpack::Skipper;
use crate::{DecodeError, Error};

/// Maximum capacity that an empty buffer retains.
const IDLE_BUFFER_BYTES: usize = 64 << 10;

/// Splits a byte stream into msgpack values.
///
/// The work is linear in the input, however it is split. Memory use is proportional to the bytes
/// that have arrived but not been consumed, so take all values after each [`push`](Self::push).
#[derive(Debug, Default)]
pub struct ValueDecoder {
    buffer: Vec<u8>,
    /// Where the next value begins.
    start: usize,
    /// The progress in scanning the next value.
    skipper: Skipper,
    failure: Option<DecodeError>,
}

impl ValueDecoder {
    /// Creates a decoder for a new stream.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds received bytes.
    pub fn push(&mut self, bytes: &[u8]) {
        if self.start == self.buffer.len() {
            self.buffer.clear();
            self.buffer.shrink_to(IDLE_BUFFER_BYTES);
            self.start = 0;
        } else if self.start > self.buffer.len() / 2 {
            // This moves fewer bytes than were consumed since the last move.
            self.buffer.drain(..self.start);
            self.start = 0;
        }
        self.buffer.extend_from_slice(bytes);
    }

    /// Takes the next value, or `None` until more bytes arrive.
    ///
    /// # Errors
    /// If the bytes are not a valid value, or the value is larger than [`RPC_BODY_BYTES_MAX`]. The
    /// error is permanent: every later call returns it again.
    pub fn next_value(&mut self) -> Result<Option<&[u8]>, DecodeError> {
        if let Some(failure) = &self.failure {
            return Err(failure.clone());
        }
        let arrived = self.buffer.len() - self.start;
        let (size, whole) = match self.skipper.advance(&self.buffer[self.start..]) {
            Ok(size) => (size, true),
            Err(DecodeError::Truncated) => (arrived, false),
            Err(failure) => return Err(self.failure.insert(failure).clone()),
        };
        if size > RPC_BODY_BYTES_MAX {
            let failure = DecodeError::too_large("an RPC value", size, RPC_BODY_BYTES_MAX);
            return Err(self.failure.insert(failure).clone());
        }
        if !whole {
            return Ok(None);
        }
        let value = self.start..self.start + size;
        self.start = value.end;
        self.skipper = Skipper::new();
        Ok(Some(&self.buffer[value]))
    }
}

/// Decodes the requests on one connection, on the agent's side.
#[derive(Debug, Default)]
pub struct RequestDecoder {
    values: ValueDecoder,
    header: RequestHeader,
    body_due: bool,
    options: typed_errors::Options,
}

impl RequestDecoder {
    /// Creates a decoder for a new connection.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds received bytes.
    pub fn push(&mut self, bytes: &[u8]) {
        self.values.push(bytes);
    }

    /// Takes the next request with its sequence number, or `None` until more bytes arrive. An
    /// unknown command is returned as [`Request::Unknown`].
    ///
    /// # Errors
    /// If the bytes are not a request. An agent then closes the connection without responding.
    pub fn next_request(&mut self) -> Result<Option<(u64, Request)>, DecodeError> {
        if !self.body_due {
            let Some(header) = self.values.next_value()? else {
                return Ok(None);
            };
            self.header.read_over(header)?;
            if !self.header.command.has_body() {
                return Ok(Some((
                    self.header.seq,
                    Request::decode(&self.header.command, &[])?,
                )));
            }
            self.body_due = true;
        }
        let Some(body) = self.values.next_value()? else {
            return Ok(None);
        };
        self.body_due = false;
        if self.header.command == Command::Handshake {
            self.options = typed_errors::Options::of(body);
        }
        Ok(Some((
            self.header.seq,
            Request::decode(&self.header.command, body)?,
        )))
    }

    /// Whether the latest handshake asked for errors in the form of
    /// [`encode_typed_error`](super::encode_typed_error).
    pub fn wants_typed_errors(&self) -> bool {
        self.options.typed_errors
    }

    /// Whether the latest handshake asked for [the client's address](super::add_client_address).
    pub fn wants_client_address(&self) -> bool {
        self.options.client_address
    }

    /// The header of a request whose body has not arrived yet. An agent that will reject the
    /// request need not wait for the body.
    pub fn pending_header(&self) -> Option<&RequestHeader> {
        self.body_due.then_some(&self.header)
    }
}

/// A message from an agent.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub enum Incoming {
    /// The response to a request.
    Response(Response),
    /// A record of a stream, a monitor or a query.
    Record {
        /// The sequence number of the request that started the stream, monitor or query.
        seq: u64,
        /// The record.
        record: Record,
    },
}

/// Decodes the responses and records on one connection, on the client's side.
///
/// The meaning of a header depends on the request, so register each request with
/// [`expect`](Self::expect) before its response arrives.
#[derive(Debug, Default)]
pub struct ResponseDecoder {
    values: ValueDecoder,
    /// The requests that are awaiting a response, oldest first.
    expected: VecDeque<(u64, Command)>,
    /// A header that was read, and what follows it.
    header: Option<(ResponseHeader, Follows)>,
    /// The classification in the latest header.
    class: Class,
}

#[derive(Debug)]
enum Follows {
    Body(Command),
    Record,
}

impl ResponseDecoder {
    /// Creates a decoder for a new connection.
    pub fn new() -> Self {
        Self::default()
    }

    /// Registers a request that was sent.
    pub fn expect(&mut self, seq: u64, command: Command) {
        self.expected.push_back((seq, command));
    }

    /// Adds received bytes.
    pub fn push(&mut self, bytes: &[u8]) {
        self.values.push(bytes);
    }

    /// Takes the next response or record, or `None` until more bytes arrive.
    ///
    /// # Errors
    /// If the bytes are neither. The connection is then unusable.
    pub fn next_incoming(&mut self) -> Result<Option<Incoming>, DecodeError> {
        if self.header.is_none() {
            let Some(bytes) = self.values.next_value()? else {
                return Ok(None);
            };
            let header = ResponseHeader::decode(bytes)?;
            self.class = Class::of(bytes);
            match self.what_follows(&header) {
                Some(follows) => self.header = Some((header, follows)),
                None => {
                    return Ok(Some(Incoming::Response(Response::new(
                        header.seq,
                        header.error,
                    ))));
                }
            }
        }
        let Some(value) = self.values.next_value()? else {
            return Ok(None);
        };
        // The header was stored above, now or in an earlier call.
        let Some((header, follows)) = self.header.take() else {
            return Ok(None);
        };
        Ok(Some(match follows {
            Follows::Record => Incoming::Record {
                seq: header.seq,
                record: Record::decode(value)?,
            },
            Follows::Body(command) => Incoming::Response(Response {
                seq: header.seq,
                error: header.error,
                body: Some(ResponseBody::decode(&command, value)?),
            }),
        }))
    }

    /// The error of the response that [`next_incoming`](Self::next_incoming) has just returned, or
    /// `None` for a success.
    ///
    /// If the agent sent no kind, the error is [classified by its message](crate::serf_errors).
    pub fn error_of(&self, response: &Response) -> Option<Error> {
        (!response.error.is_empty()).then(|| self.class.error(&response.error))
    }

    /// How long the replica has been stale from which the response that has just been returned was
    /// read.
    pub fn stale_age(&self) -> Option<std::time::Duration> {
        self.class.stale_age
    }

    /// Whether the token has hidden a part of the last response.
    pub const fn is_filtered(&self) -> bool {
        self.class.is_filtered
    }

    /// The offer in the response that has just been returned. It is empty unless that was a
    /// handshake's.
    pub fn login_offer(&self) -> &super::LoginOffer {
        &self.class.login
    }

    /// The address from which the agent sees this client connect, if the response that has just been
    /// returned was a handshake's, and reports it.
    pub fn client_address(&self) -> Option<&str> {
        self.class.client_address.as_deref()
    }

    /// The expected value after a header: the body of a response, a record, or nothing.
    fn what_follows(&mut self, header: &ResponseHeader) -> Option<Follows> {
        let asked = self.expected.iter().position(|(seq, _)| *seq == header.seq);
        if let Some((_, command)) = asked.and_then(|index| self.expected.remove(index)) {
            return command
                .has_response_body(&header.error)
                .then_some(Follows::Body(command));
        }
        // Only records arrive unsolicited, and their headers never have an error. Go agents reject
        // a request before `auth` twice, the second time for its body.
        header.error.is_empty().then_some(Follows::Record)
    }
}
