//! A client for the agent's RPC. It uses one connection, with one request at a time and any number
//! of streams.
//!
//! The client is blocking, because all its users (the commands, the demos and the tests) wait for
//! the response anyway.

mod cells;
mod dial;
pub mod host_token;

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, Read as _, Write as _};
use std::mem::MaybeUninit;
use std::time::{Duration, Instant};

use socket2::Socket;
use thane::access::OperatorKey;
use thane::{ErrorCode, ErrorKind, MemberFilter};
use thane_term::hostport;
use thane_wire::DecodeError;
use thane_wire::coordinate::Coordinate;
use thane_wire::rpc::{
    Command, Incoming, KeyReply, LoginOffer, Member, MemberList, Query, Record, Request, Response,
    ResponseBody, ResponseDecoder, RpcCommand, Stats, TimeoutClass, encode_handshake_for_address,
};
use thiserror::Error;

pub use self::cells::Remote;

/// Maximum time to establish a connection, as in Serf's client.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum time for the agent to accept a request, as in Serf's client.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum time to wait for a response that the agent can give immediately.
///
/// Differs from Serf, whose client waits forever, so that a hung agent hangs every script that
/// queries it.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

/// The timeout multiplier for requests that make the agent wait for disks, voters or slow members.
/// The agent's own timeouts are shorter.
const LONG_ANSWER: u32 = 6;

/// Maximum number of records buffered while waiting for a response. The agent has the same limit
/// for each stream.
const PENDING_RECORDS_MAX: usize = 1024;

/// An error while connecting.
#[derive(Debug, Error)]
pub enum ConnectError {
    /// Dialing failed. The message matches Go's dialer.
    #[error("{0}")]
    Dial(anyhow::Error),
    /// The agent rejected the connection because of the RPC version or the token.
    #[error("{0}")]
    Refused(thane::Error),
    /// The connection was lost before the agent responded.
    #[error("{0}")]
    Lost(RpcError),
}

/// Why a request failed.
#[derive(Debug, Error)]
pub enum RpcError {
    /// The agent responded with an error.
    #[error("{0}")]
    Agent(thane::Error),
    /// The agent closed the connection. The message matches Serf's client.
    #[error("client closed")]
    Closed,
    /// The agent keeps the connection open but does not respond.
    #[error("the agent did not respond within {} seconds", .0.as_secs())]
    Silent(Duration),
    /// The connection broke.
    #[error("{0}")]
    Io(String),
    /// The response is malformed.
    #[error("cannot decode the agent's response: {0}")]
    Malformed(#[from] DecodeError),
    /// The response does not match the request.
    #[error("the agent's response does not match the request")]
    Unexpected,
}

/// A command about the keys of all members. Keys are in base64.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyAction<'a> {
    /// Count the members that have each key.
    List,
    /// Add a key without using it yet.
    Install(&'a str),
    /// Make an installed key the primary key.
    Use(&'a str),
    /// Remove a key that is not in use.
    Remove(&'a str),
}

/// A connection to an agent that has completed the handshake and authentication.
#[derive(Debug)]
pub struct Client {
    stream: Socket,
    decoder: ResponseDecoder,
    /// The sequence number of the last request.
    seq: u64,
    /// Records that arrived while we were waiting for a response, oldest first.
    pending: VecDeque<Record>,
    /// The timeout for responses that the agent can give immediately: [`ANSWER_TIMEOUT`], or less
    /// in tests.
    answer_timeout: Duration,
    /// The cell that executes the commands, or `None` for the agent itself.
    cell: Option<String>,
    login_offer: LoginOffer,
    /// The address of the agent whose host token to present when a request is denied.
    host_fallback: Option<String>,
    is_proxied: bool,
}

impl Client {
    /// Connects to the agent at `address` (`host:port` or `unix:///path`). An empty `token` skips
    /// authentication.
    ///
    /// # Errors
    /// If the connection fails, the peer is not an agent, or the agent rejects the token.
    pub fn connect(address: &str, token: &str) -> Result<Self, ConnectError> {
        Self::connect_within(address, token, ANSWER_TIMEOUT)
    }

    /// Like `connect`, but with a custom response timeout.
    fn connect_within(
        address: &str,
        token: &str,
        answer_timeout: Duration,
    ) -> Result<Self, ConnectError> {
        let stream = dial::dial(address, CONNECT_TIMEOUT).map_err(ConnectError::Dial)?;
        let prepared = stream.set_write_timeout(Some(WRITE_TIMEOUT));
        prepared.map_err(|error| ConnectError::Lost(RpcError::io(&error)))?;
        let mut client = Self {
            stream,
            decoder: ResponseDecoder::new(),
            seq: 0,
            pending: VecDeque::new(),
            answer_timeout,
            cell: None,
            login_offer: LoginOffer::default(),
            host_fallback: None,
            is_proxied: false,
        };
        client.greet(token).map_err(|error| match error {
            RpcError::Agent(error) => ConnectError::Refused(error),
            other => ConnectError::Lost(other),
        })?;
        Ok(client)
    }

    /// Whether the connection is still open. Between requests, the only data that can arrive is
    /// records.
    pub fn is_open(&self) -> bool {
        let looks = self
            .stream
            .set_nonblocking(true)
            .and_then(|()| self.stream.peek(&mut [MaybeUninit::uninit()]));
        let is_open = match looks {
            Ok(bytes) => bytes > 0,
            Err(error) => error.kind() == io::ErrorKind::WouldBlock,
        };
        is_open && self.stream.set_nonblocking(false).is_ok()
    }

    /// Whether the agent sees this connection come from another socket than ours.
    pub const fn is_proxied(&self) -> bool {
        self.is_proxied
    }

    fn greet(&mut self, token: &str) -> Result<(), RpcError> {
        let response = self.exchange(
            Command::Handshake,
            encode_handshake_for_address,
            TimeoutClass::Short,
        )?;
        self.body_of(response)?;
        self.login_offer = self.decoder.login_offer().clone();
        let own = dial::own_address(&self.stream);
        self.is_proxied = self
            .decoder
            .client_address()
            .is_some_and(|seen| seen != own);
        if token.is_empty() {
            Ok(())
        } else {
            self.authenticate(token.to_owned())
        }
    }

    fn authenticate(&mut self, key: String) -> Result<(), RpcError> {
        self.ask(&Request::Auth { key }, TimeoutClass::Short)
            .map(drop)
    }

    /// Authenticates as an administrator with the operator key. Returns whether the agent has
    /// accepted that.
    pub fn log_in_with(&mut self, key: &OperatorKey) -> bool {
        let challenge = &self.login_offer.challenge;
        !challenge.is_empty() && self.authenticate(key.login(challenge)).is_ok()
    }

    /// Sends a user event to the cluster.
    pub fn event(
        &mut self,
        name: &str,
        payload: Option<&[u8]>,
        coalesce: bool,
    ) -> Result<(), RpcError> {
        let payload = payload.map(<[u8]>::to_vec);
        self.ask(
            &Request::Event {
                name: name.to_owned(),
                payload,
                coalesce,
            },
            TimeoutClass::Short,
        )
        .map(drop)
    }

    /// Marks a failed member as left. With `prune`, the member is also removed from the list.
    pub fn force_leave(&mut self, node: &str, prune: bool) -> Result<(), RpcError> {
        self.ask(
            &Request::ForceLeave {
                node: node.to_owned(),
                prune,
            },
            TimeoutClass::Endless,
        )
        .map(drop)
    }

    /// Joins through these addresses, and returns how many of them responded.
    pub fn join(&mut self, addresses: &[String], replay: bool) -> Result<i32, RpcError> {
        let request = Request::Join {
            existing: Some(addresses.to_vec()),
            replay,
        };
        match self.ask(&request, TimeoutClass::Endless)? {
            Some(ResponseBody::Join { contacted }) => Ok(contacted),
            _ => Err(RpcError::Unexpected),
        }
    }

    /// Lists all members, in no particular order.
    pub fn members(&mut self) -> Result<Vec<Member>, RpcError> {
        self.ask_for_members(&Request::Members)
    }

    /// Lists the members that match a filter.
    pub fn members_filtered(&mut self, filter: &MemberFilter) -> Result<Vec<Member>, RpcError> {
        let MemberFilter { tags, status, name } = filter.clone();
        self.ask_for_members(&Request::MembersFiltered {
            tags: Some(tags),
            status,
            name,
        })
    }

    /// Like [`Client::members_filtered`], but also reports which of the members are unreachable.
    pub fn member_list(&mut self, filter: &MemberFilter) -> Result<MemberList, RpcError> {
        let MemberFilter { tags, status, name } = filter.clone();
        let request = Request::MembersFiltered {
            tags: Some(tags),
            status,
            name,
        };
        // `Command::Thane` makes the decoder leave the body undecoded.
        let encode = |seq, bytes: &mut Vec<u8>| request.encode(seq, bytes);
        let response = self.exchange(
            Command::Thane("members-filtered"),
            encode,
            TimeoutClass::Short,
        )?;
        match self.body_of(response)? {
            Some(ResponseBody::Thane(body)) => Ok(MemberList::decode(&body)?),
            _ => Err(RpcError::Unexpected),
        }
    }

    fn ask_for_members(&mut self, request: &Request) -> Result<Vec<Member>, RpcError> {
        match self.ask(request, TimeoutClass::Short)? {
            Some(ResponseBody::Members(members)) => Ok(members),
            _ => Err(RpcError::Unexpected),
        }
    }

    /// Makes the agent leave the cluster and stop.
    pub fn leave(&mut self) -> Result<(), RpcError> {
        self.ask(&Request::Leave, TimeoutClass::Endless).map(drop)
    }

    /// Sets and deletes tags of the agent.
    pub fn tags(
        &mut self,
        set: &BTreeMap<String, String>,
        delete: &[String],
    ) -> Result<(), RpcError> {
        let request = Request::Tags {
            tags: Some(set.clone()),
            delete: Some(delete.to_vec()),
        };
        self.ask(&request, TimeoutClass::Endless).map(drop)
    }

    /// Reads the agent's counters and settings.
    pub fn stats(&mut self) -> Result<Stats, RpcError> {
        match self.ask(&Request::Stats, TimeoutClass::Short)? {
            Some(ResponseBody::Stats(stats)) => Ok(stats),
            _ => Err(RpcError::Unexpected),
        }
    }

    /// Whether the agent identifies itself as a Thane agent.
    pub fn is_thane(&mut self) -> bool {
        let stats = self.stats().unwrap_or_default();
        let version = stats
            .get("runtime")
            .and_then(|runtime| runtime.get("version"));
        version.is_some_and(|version| version.starts_with("thane-"))
    }

    /// Starts a query. [`Client::next_record`] yields its acknowledgments and responses, followed
    /// by a final record.
    pub fn query(&mut self, query: &Query) -> Result<(), RpcError> {
        self.ask(&Request::Query(query.clone()), TimeoutClass::Short)
            .map(drop)
    }

    /// Sends a command about keys. Returns the members' report, with the agent's error if there is
    /// one.
    pub fn keys(
        &mut self,
        action: KeyAction<'_>,
    ) -> Result<(KeyReply, Option<thane::Error>), RpcError> {
        let request = match action {
            KeyAction::List => Request::ListKeys,
            KeyAction::Install(key) => Request::InstallKey {
                key: key.to_owned(),
            },
            KeyAction::Use(key) => Request::UseKey {
                key: key.to_owned(),
            },
            KeyAction::Remove(key) => Request::RemoveKey {
                key: key.to_owned(),
            },
        };
        let response = self.exchange_request(&request, TimeoutClass::Endless)?;
        let error = self.decoder.error_of(&response);
        match (response.body, error) {
            (Some(ResponseBody::Keys(report)), error) => Ok((report, error)),
            // The query was not sent.
            (_, Some(error)) => Err(RpcError::Agent(error)),
            (_, None) => Err(RpcError::Unexpected),
        }
    }

    /// Reads a member's network coordinate, or `None` if the agent does not know it.
    pub fn coordinate(&mut self, node: &str) -> Result<Option<Coordinate>, RpcError> {
        match self.ask(
            &Request::GetCoordinate {
                node: node.to_owned(),
            },
            TimeoutClass::Short,
        )? {
            Some(ResponseBody::Coordinate(coordinate)) => Ok(coordinate),
            _ => Err(RpcError::Unexpected),
        }
    }

    /// Sends a command that only Thane agents support.
    pub fn call<C: RpcCommand>(&mut self, request: &C) -> Result<C::Answer, RpcError> {
        // `Command::Thane` makes the decoder leave the body for `decode_answer`.
        let encode = |seq, bytes: &mut Vec<u8>| request.encode(seq, bytes);
        let response = self.exchange(Command::Thane(C::NAME), encode, C::PATIENCE)?;
        match self.body_of(response)? {
            Some(ResponseBody::Thane(body)) => Ok(C::decode_answer(&body)?),
            Some(_) => Err(RpcError::Unexpected),
            // The response is `()`, which has no body.
            None => Ok(C::decode_answer(&[])?),
        }
    }

    /// If the last response came from a stale replica, returns how long it has been stale.
    pub fn stale_age(&self) -> Option<Duration> {
        self.decoder.stale_age()
    }

    /// Whether the token has hidden a part of the last response.
    pub const fn is_filtered(&self) -> bool {
        self.decoder.is_filtered()
    }

    /// Starts a stream of the events that match `filter` (`*` for all). [`Client::next_record`]
    /// yields them.
    pub fn stream(&mut self, filter: &str) -> Result<(), RpcError> {
        self.ask(
            &Request::Stream {
                filter: filter.to_owned(),
                immediate: false,
            },
            TimeoutClass::Short,
        )
        .map(drop)
    }

    /// Like [`Client::stream`], but delivers each event as soon as the agent learns of it. Serf's
    /// agent does not support this.
    pub fn stream_at_once(&mut self, filter: &str) -> Result<(), RpcError> {
        self.ask(
            &Request::Stream {
                filter: filter.to_owned(),
                immediate: true,
            },
            TimeoutClass::Short,
        )
        .map(drop)
    }

    /// Starts a stream of the agent's log lines, beginning with its recent history.
    pub fn monitor(&mut self, log_level: &str) -> Result<(), RpcError> {
        self.ask(
            &Request::Monitor {
                log_level: log_level.to_owned(),
            },
            TimeoutClass::Short,
        )
        .map(drop)
    }

    /// Waits for the next record from any stream. Returns `None` if `deadline` passes first.
    ///
    /// # Errors
    ///
    /// If the connection has ended. Records received before that are returned first.
    pub fn next_record(&mut self, deadline: Option<Instant>) -> Result<Option<Record>, RpcError> {
        loop {
            if let Some(record) = self.pending.pop_front() {
                return Ok(Some(record));
            }
            match self.decoder.next_incoming()? {
                Some(Incoming::Record { record, .. }) => return Ok(Some(record)),
                // A late response to an abandoned request.
                Some(_) => {}
                None => {
                    if self.receive(deadline)? == Received::Nothing {
                        return Ok(None);
                    }
                }
            }
        }
    }

    /// Sends a request and returns the body of its response, or the agent's error.
    fn ask(
        &mut self,
        request: &Request,
        timeout: TimeoutClass,
    ) -> Result<Option<ResponseBody>, RpcError> {
        let response = self.exchange_request(request, timeout)?;
        self.body_of(response)
    }

    /// Returns the body of the response that just arrived, or its error.
    fn body_of(&self, response: Response) -> Result<Option<ResponseBody>, RpcError> {
        self.decoder
            .error_of(&response)
            .map_or(Ok(response.body), |error| Err(RpcError::Agent(error)))
    }

    /// Sends a Serf request and waits for its response.
    fn exchange_request(
        &mut self,
        request: &Request,
        timeout: TimeoutClass,
    ) -> Result<Response, RpcError> {
        self.exchange(
            request.command(),
            |seq, bytes| request.encode(seq, bytes),
            timeout,
        )
    }

    /// Sends what `encode` writes for the next sequence number, and waits for the response.
    fn exchange(
        &mut self,
        command: Command,
        encode: impl Fn(u64, &mut Vec<u8>),
        timeout: TimeoutClass,
    ) -> Result<Response, RpcError> {
        if self.host_fallback.is_none() {
            return self.exchange_once(command, encode, timeout);
        }
        let response = self.exchange_once(command.clone(), &encode, timeout)?;
        let error = self.decoder.error_of(&response);
        let is_denied = error.is_some_and(|error| error.kind() == ErrorKind::Denied);
        let Some(address) = self.host_fallback.take_if(|_| is_denied) else {
            return Ok(response);
        };
        self.log_in_as_host(&address);
        self.exchange_once(command, encode, timeout)
    }

    fn exchange_once(
        &mut self,
        command: Command,
        encode: impl FnOnce(u64, &mut Vec<u8>),
        timeout: TimeoutClass,
    ) -> Result<Response, RpcError> {
        self.seq += 1;
        let mut request = Vec::new();
        encode(self.seq, &mut request);
        if self.cell.is_some() {
            return self.exchange_with_cell(&command, &request);
        }
        self.decoder.expect(self.seq, command);
        // An agent that rejects a client sends the reason and closes the connection. Prefer that
        // reason to the write error.
        let sent = self.stream.write_all(&request);
        match self.answer(timeout) {
            Err(RpcError::Closed) => sent
                .map_err(|error| RpcError::io(&error))
                .and(Err(RpcError::Closed)),
            answer => answer,
        }
    }

    /// Waits for the response to the last request, buffering any records that arrive first.
    fn answer(&mut self, timeout: TimeoutClass) -> Result<Response, RpcError> {
        let timeout = match timeout {
            TimeoutClass::Short => Some(self.answer_timeout),
            TimeoutClass::Long => Some(self.answer_timeout * LONG_ANSWER),
            TimeoutClass::Endless => None,
        };
        let deadline = timeout.map(|timeout| Instant::now() + timeout);
        loop {
            match self.decoder.next_incoming()? {
                Some(Incoming::Response(response)) if response.seq == self.seq => {
                    return Ok(response);
                }
                Some(Incoming::Record { record, .. }) => {
                    // When full, drop the newest records, as the agent does for a client that does
                    // not read.
                    if self.pending.len() < PENDING_RECORDS_MAX {
                        self.pending.push_back(record);
                    }
                }
                Some(_) => {}
                None => {
                    if self.receive(deadline)? == Received::Nothing {
                        return Err(RpcError::Silent(timeout.unwrap_or_default()));
                    }
                }
            }
        }
    }

    /// Reads the available bytes, waiting until the deadline if there are none.
    fn receive(&mut self, deadline: Option<Instant>) -> Result<Received, RpcError> {
        let timeout = match deadline {
            None => None,
            Some(deadline) => match deadline.saturating_duration_since(Instant::now()) {
                // A zero timeout is not valid for a socket.
                Duration::ZERO => return Ok(Received::Nothing),
                left => Some(left),
            },
        };
        self.stream
            .set_read_timeout(timeout)
            .map_err(|error| RpcError::io(&error))?;
        let mut buffer = [0; 16 << 10];
        match self.stream.read(&mut buffer) {
            Ok(0) => Err(RpcError::Closed),
            Ok(count) => {
                self.decoder.push(&buffer[..count]);
                Ok(Received::Bytes)
            }
            Err(error) => match error.kind() {
                // Unix reports a timeout as `WouldBlock`, and Windows as `TimedOut`.
                io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut if timeout.is_some() => {
                    Ok(Received::Nothing)
                }
                io::ErrorKind::Interrupted => Ok(Received::Bytes),
                io::ErrorKind::ConnectionReset => Err(RpcError::Closed),
                _ => Err(RpcError::io(&error)),
            },
        }
    }
}

/// The result of waiting for bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Received {
    Bytes,
    Nothing,
}

impl RpcError {
    /// The specific cause, if the agent has named one.
    pub fn code(&self) -> Option<ErrorCode> {
        if let Self::Agent(error) = self {
            error.code()
        } else {
            None
        }
    }

    /// Whether the agent may have executed the request: either it reported that, or its response
    /// never arrived.
    pub fn is_in_doubt(&self) -> bool {
        if let Self::Agent(error) = self {
            error.kind() == ErrorKind::InDoubt
        } else {
            true
        }
    }

    fn io(error: &io::Error) -> Self {
        Self::Io(hostport::error_text(error))
    }
}

#[cfg(test)]
mod tests;
