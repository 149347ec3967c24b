//! A client of an agent's RPC: one connection, one request at a time, and the records of any number of streams.
//!
//! It blocks, because everyone who uses it waits for the answer anyway: the commands, the demonstration, the tests.

mod cells;
mod dial;

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, Read as _, Write as _};
use std::net::TcpStream;
use std::time::{Duration, Instant};

pub(crate) use thane::MemberFilter;
use thane::{ErrorCode, ErrorKind};
use thane_wire::DecodeError;
pub(crate) use thane_wire::coordinate::Coordinate;
pub(crate) use thane_wire::rpc::RpcCommand;
pub(crate) use thane_wire::rpc::{
    CellEntry, ChangeOrder, ChangeSession, CheckEntry, ConsistentEdit, ConsistentKey, CreateTopic,
    DeleteTopic, DeregisterService, Diagnose, DistrustMemberKey, EditAction, EventName, EvidenceRecord,
    Explain, Explanation, KeyEdit, KeyEntry, KeyReply, KeyUpdate, KeyUpdates, KeyValue, KeysStatus,
    ListCells, ListChecks, ListServices, ListSessions, ListTopics, LockEntry, LockTaken, MaintainService,
    Member, MemberKey, MemberKeys, Message, OrderStatus, OrderVoter, PageAddress, Publish, Published, Query,
    QueryRecord, QueryRecordKind, ReadConsistentKeys, ReadKeys, ReadTopic, Record, RegisterServices,
    RenewMemberKey, Request, ResponseBody, ServiceEntry, SessionEntry, Shared, Stats, TakeLock, Topic,
    TrustMemberKey, WaitForServices, WatchKeys, WriteConsistentKeys, WriteKeys,
};
use thane_wire::rpc::{Command, Incoming, Patience, Response, ResponseDecoder, encode_typed_handshake};
pub(crate) use thane_wire::rpc::{
    ExportKeys, ExportPage, ExportedKey, ImportConsistentKeys, ImportedKey, RestoreBackup, RestoreReport,
    SaveBackup, UploadBackup,
};
use thiserror::Error;

pub(crate) use self::cells::Remote;
use crate::hostport;

/// How long a connection may take to come about, as in Serf's client.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// The time for the agent to accept a request, as in Serf's client.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);

/// How long the agent may take to answer what it can answer at once.
///
/// Differs from Serf, whose client waits for ever: an agent that hangs would hang every script that asks it.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

/// The factor for requests where the agent first waits for disks, voters or slow members. The agent gives up before
/// that.
const LONG_ANSWER: u32 = 6;

/// Records that are kept while the answer to another request is awaited. An agent keeps no more for a stream either.
const PENDING_RECORDS_MAX: usize = 1024;

/// Why there is no connection.
#[derive(Debug, Error)]
pub(crate) enum ConnectError {
    /// The connection has failed, in the words of Go's dialer.
    #[error("{0}")]
    Dial(String),
    /// The agent has refused the connection: another version of the RPC, or a wrong token.
    #[error("{0}")]
    Refused(thane::Error),
    /// The connection has ended before the answer.
    #[error("{0}")]
    Lost(RpcError),
}

/// Why a request failed.
#[derive(Debug, Error)]
pub(crate) enum RpcError {
    /// The agent has answered with an error.
    #[error("{0}")]
    Agent(thane::Error),
    /// The agent closed the connection; these are the words of Serf's client.
    #[error("client closed")]
    Closed,
    /// The agent keeps the connection open, and does not answer.
    #[error("the agent does not answer: waited {} seconds", .0.as_secs())]
    Silent(Duration),
    /// The connection broke.
    #[error("{0}")]
    Io(String),
    /// The answer is malformed.
    #[error("cannot understand the agent's answer: {0}")]
    Malformed(#[from] DecodeError),
    /// The answer belongs to another request.
    #[error("the agent answered something else than was asked")]
    Unexpected,
}

/// A command about the keys of all members. Keys are in base64.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum KeyAction<'a> {
    /// Count who has which.
    List,
    /// Add one, unused so far.
    Install(&'a str),
    /// Make one that all have the one to seal with.
    Use(&'a str),
    /// Forget one that is not used.
    Remove(&'a str),
}

/// A connection to an agent, past handshake and authentication.
#[derive(Debug)]
pub(crate) struct Client {
    stream: TcpStream,
    decoder: ResponseDecoder,
    /// The number of the last request.
    seq: u64,
    /// Records that arrived while an answer was awaited, the oldest first.
    pending: VecDeque<Record>,
    /// How long an answer may take that the agent can give at once: [`ANSWER_TIMEOUT`], less in tests.
    answer_timeout: Duration,
    /// The cell that executes the commands, if it is not the agent itself.
    cell: Option<String>,
}

impl Client {
    /// Connects to the agent at `address` (`host:port`). An empty `token` sends none.
    ///
    /// # Errors
    /// If the connection fails, the other side is no agent, or it requires another token.
    pub(crate) fn connect(address: &str, token: &str) -> Result<Self, ConnectError> {
        Self::connect_within(address, token, ANSWER_TIMEOUT)
    }

    /// Connects to an agent that has `answer_timeout` for each answer that it can give at once.
    fn connect_within(address: &str, token: &str, answer_timeout: Duration) -> Result<Self, ConnectError> {
        let stream = dial::dial(address, CONNECT_TIMEOUT).map_err(ConnectError::Dial)?;
        let prepared = stream.set_write_timeout(Some(WRITE_TIMEOUT)).and_then(|()| stream.set_nodelay(true));
        prepared.map_err(|error| ConnectError::Lost(RpcError::io(&error)))?;
        let (decoder, pending) = (ResponseDecoder::new(), VecDeque::new());
        let mut client = Self { stream, decoder, seq: 0, pending, answer_timeout, cell: None };
        client.greet(token).map_err(|error| match error {
            RpcError::Agent(error) => ConnectError::Refused(error),
            other => ConnectError::Lost(other),
        })?;
        Ok(client)
    }

    /// Whether the agent has not hung up. Between two requests nothing else can come but records.
    pub(crate) fn is_open(&self) -> bool {
        let looks = self.stream.set_nonblocking(true).and_then(|()| self.stream.peek(&mut [0]));
        let is_open = match looks {
            Ok(bytes) => bytes > 0,
            Err(error) => error.kind() == io::ErrorKind::WouldBlock,
        };
        is_open && self.stream.set_nonblocking(false).is_ok()
    }

    fn greet(&mut self, token: &str) -> Result<(), RpcError> {
        self.seq += 1;
        let mut bytes = Vec::new();
        encode_typed_handshake(self.seq, &mut bytes);
        let response = self.exchange(Command::Handshake, &bytes, Patience::Short)?;
        self.body_of(response)?;
        if !token.is_empty() {
            self.ask(&Request::Auth { key: token.to_owned() }, Patience::Short)?;
        }
        Ok(())
    }

    /// Sends a user event to the cluster.
    pub(crate) fn event(
        &mut self,
        name: &str,
        payload: Option<&[u8]>,
        coalesce: bool,
    ) -> Result<(), RpcError> {
        let payload = payload.map(<[u8]>::to_vec);
        self.ask(&Request::Event { name: name.to_owned(), payload, coalesce }, Patience::Short).map(drop)
    }

    /// Makes a failed member one that left; with `prune` it is forgotten.
    pub(crate) fn force_leave(&mut self, node: &str, prune: bool) -> Result<(), RpcError> {
        self.ask(&Request::ForceLeave { node: node.to_owned(), prune }, Patience::Endless).map(drop)
    }

    /// Joins through these addresses. Returns the number of those that have answered.
    pub(crate) fn join(&mut self, addresses: &[String], replay: bool) -> Result<i32, RpcError> {
        let request = Request::Join { existing: Some(addresses.to_vec()), replay };
        match self.ask(&request, Patience::Endless)? {
            Some(ResponseBody::Join { contacted }) => Ok(contacted),
            _ => Err(RpcError::Unexpected),
        }
    }

    /// All members, unordered.
    pub(crate) fn members(&mut self) -> Result<Vec<Member>, RpcError> {
        self.ask_for_members(&Request::Members)
    }

    /// The members that match.
    pub(crate) fn members_filtered(&mut self, filter: &MemberFilter) -> Result<Vec<Member>, RpcError> {
        let MemberFilter { tags, status, name } = filter.clone();
        self.ask_for_members(&Request::MembersFiltered { tags: Some(tags), status, name })
    }

    fn ask_for_members(&mut self, request: &Request) -> Result<Vec<Member>, RpcError> {
        match self.ask(request, Patience::Short)? {
            Some(ResponseBody::Members(members)) => Ok(members),
            _ => Err(RpcError::Unexpected),
        }
    }

    /// Makes the agent leave the cluster and stop.
    pub(crate) fn leave(&mut self) -> Result<(), RpcError> {
        self.ask(&Request::Leave, Patience::Endless).map(drop)
    }

    /// Sets and deletes tags of the agent.
    pub(crate) fn tags(&mut self, set: &BTreeMap<String, String>, delete: &[String]) -> Result<(), RpcError> {
        let request = Request::Tags { tags: Some(set.clone()), delete: Some(delete.to_vec()) };
        self.ask(&request, Patience::Endless).map(drop)
    }

    /// The agent's counters and settings.
    pub(crate) fn stats(&mut self) -> Result<Stats, RpcError> {
        match self.ask(&Request::Stats, Patience::Short)? {
            Some(ResponseBody::Stats(stats)) => Ok(stats),
            _ => Err(RpcError::Unexpected),
        }
    }

    /// Whether the agent is Thane's. An agent that does not say so is not.
    pub(crate) fn is_thane(&mut self) -> bool {
        let stats = self.stats().unwrap_or_default();
        let version = stats.get("runtime").and_then(|runtime| runtime.get("version"));
        version.is_some_and(|version| version.starts_with("thane-"))
    }

    /// Starts a query; its acknowledgements and answers come out of [`Client::next_record`], up to a last record.
    pub(crate) fn query(&mut self, query: &Query) -> Result<(), RpcError> {
        self.ask(&Request::Query(query.clone()), Patience::Short).map(drop)
    }

    /// Sends a command about keys. Returns the members' report, with the agent's error if there is one.
    pub(crate) fn keys(
        &mut self,
        action: KeyAction<'_>,
    ) -> Result<(KeyReply, Option<thane::Error>), RpcError> {
        let request = match action {
            KeyAction::List => Request::ListKeys,
            KeyAction::Install(key) => Request::InstallKey { key: key.to_owned() },
            KeyAction::Use(key) => Request::UseKey { key: key.to_owned() },
            KeyAction::Remove(key) => Request::RemoveKey { key: key.to_owned() },
        };
        let response = self.exchange_request(&request, Patience::Endless)?;
        let error = self.decoder.error_of(&response);
        match (response.body, error) {
            (Some(ResponseBody::Keys(report)), error) => Ok((report, error)),
            // The query was not sent.
            (_, Some(error)) => Err(RpcError::Agent(error)),
            (_, None) => Err(RpcError::Unexpected),
        }
    }

    /// Where the agent believes a member to be; `None` if it does not know.
    pub(crate) fn coordinate(&mut self, node: &str) -> Result<Option<Coordinate>, RpcError> {
        match self.ask(&Request::GetCoordinate { node: node.to_owned() }, Patience::Short)? {
            Some(ResponseBody::Coordinate(coordinate)) => Ok(coordinate),
            _ => Err(RpcError::Unexpected),
        }
    }

    /// Gives a command that only Thane's agent knows.
    pub(crate) fn call<C: RpcCommand>(&mut self, request: &C) -> Result<C::Answer, RpcError> {
        self.seq += 1;
        // By this name, the body is left for `decode_answer`.
        let mut bytes = Vec::new();
        request.encode(self.seq, &mut bytes);
        let response = self.exchange(Command::Thane(C::NAME), &bytes, C::PATIENCE)?;
        match self.body_of(response)? {
            Some(ResponseBody::Thane(body)) => Ok(C::decode_answer(&body)?),
            Some(_) => Err(RpcError::Unexpected),
            // The answer is `()`, which has no bytes.
            None => Ok(C::decode_answer(&[])?),
        }
    }

    /// Starts a stream of the events that `filter` names (`*` for all); they come out of [`Client::next_record`].
    pub(crate) fn stream(&mut self, filter: &str) -> Result<(), RpcError> {
        self.ask(&Request::Stream { filter: filter.to_owned(), immediate: false }, Patience::Short).map(drop)
    }

    /// Starts a stream as [`Client::stream`], but of each event as soon as the agent knows it. Serf's agent does not know of that.
    pub(crate) fn stream_at_once(&mut self, filter: &str) -> Result<(), RpcError> {
        self.ask(&Request::Stream { filter: filter.to_owned(), immediate: true }, Patience::Short).map(drop)
    }

    /// Starts a stream of the agent's log lines, the last ones first.
    pub(crate) fn monitor(&mut self, log_level: &str) -> Result<(), RpcError> {
        self.ask(&Request::Monitor { log_level: log_level.to_owned() }, Patience::Short).map(drop)
    }

    /// Waits for the next record of any stream, until `deadline` if there is one; `None` when that has passed.
    ///
    /// # Errors
    ///
    /// The connection is over; what was received before comes out first.
    pub(crate) fn next_record(&mut self, deadline: Option<Instant>) -> Result<Option<Record>, RpcError> {
        loop {
            if let Some(record) = self.pending.pop_front() {
                return Ok(Some(record));
            }
            match self.decoder.next_incoming()? {
                Some(Incoming::Record { record, .. }) => return Ok(Some(record)),
                // A late answer to a request that was given up.
                Some(_) => {}
                None => {
                    if self.receive(deadline)? == Received::Nothing {
                        return Ok(None);
                    }
                }
            }
        }
    }

    /// Sends a request and waits for its answer, which is to be no error.
    fn ask(&mut self, request: &Request, patience: Patience) -> Result<Option<ResponseBody>, RpcError> {
        let response = self.exchange_request(request, patience)?;
        self.body_of(response)
    }

    /// The body of the response that has just arrived, unless that is an error.
    fn body_of(&self, response: Response) -> Result<Option<ResponseBody>, RpcError> {
        self.decoder.error_of(&response).map_or(Ok(response.body), |error| Err(RpcError::Agent(error)))
    }

    /// Sends one of Serf's requests and waits for its answer.
    fn exchange_request(&mut self, request: &Request, patience: Patience) -> Result<Response, RpcError> {
        self.seq += 1;
        let mut bytes = Vec::new();
        request.encode(self.seq, &mut bytes);
        self.exchange(request.command(), &bytes, patience)
    }

    fn exchange(
        &mut self,
        command: Command,
        request: &[u8],
        patience: Patience,
    ) -> Result<Response, RpcError> {
        if self.cell.is_some() {
            return self.exchange_with_cell(&command, request);
        }
        self.decoder.expect(self.seq, command);
        // An agent that refuses a client sends the reason and closes. That reason matters more than the failed write.
        let sent = self.stream.write_all(request);
        match self.answer(patience) {
            Err(RpcError::Closed) => sent.map_err(|error| RpcError::io(&error)).and(Err(RpcError::Closed)),
            answer => answer,
        }
    }

    /// Waits for the answer to the last request; records that come before it are kept.
    fn answer(&mut self, patience: Patience) -> Result<Response, RpcError> {
        let patience = match patience {
            Patience::Short => Some(self.answer_timeout),
            Patience::Long => Some(self.answer_timeout * LONG_ANSWER),
            Patience::Endless => None,
        };
        let deadline = patience.map(|patience| Instant::now() + patience);
        loop {
            match self.decoder.next_incoming()? {
                Some(Incoming::Response(response)) if response.seq == self.seq => return Ok(response),
                Some(Incoming::Record { record, .. }) => {
                    // The newest are dropped, as an agent does with a client that does not read.
                    if self.pending.len() < PENDING_RECORDS_MAX {
                        self.pending.push_back(record);
                    }
                }
                Some(_) => {}
                None => {
                    if self.receive(deadline)? == Received::Nothing {
                        return Err(RpcError::Silent(patience.unwrap_or_default()));
                    }
                }
            }
        }
    }

    /// Takes what has arrived, or waits for it until the deadline.
    fn receive(&mut self, deadline: Option<Instant>) -> Result<Received, RpcError> {
        let timeout = match deadline {
            None => None,
            Some(deadline) => match deadline.saturating_duration_since(Instant::now()) {
                // A timeout of zero would mean none.
                Duration::ZERO => return Ok(Received::Nothing),
                left => Some(left),
            },
        };
        self.stream.set_read_timeout(timeout).map_err(|error| RpcError::io(&error))?;
        let mut buffer = [0; 16 << 10];
        match self.stream.read(&mut buffer) {
            Ok(0) => Err(RpcError::Closed),
            Ok(count) => {
                self.decoder.push(&buffer[..count]);
                Ok(Received::Bytes)
            }
            Err(error) => match error.kind() {
                // Unix reports a timeout with the first, Windows with the second.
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
    pub(crate) fn code(&self) -> Option<ErrorCode> {
        if let Self::Agent(error) = self { error.code() } else { None }
    }

    /// Whether the agent may have carried out the request: it says so, or its response did not arrive.
    pub(crate) fn is_in_doubt(&self) -> bool {
        if let Self::Agent(error) = self { error.kind() == ErrorKind::InDoubt } else { true }
    }

    fn io(error: &io::Error) -> Self {
        Self::Io(hostport::error_text(error))
    }
}

#[cfg(test)]
mod tests;
