//! The handlers of all commands.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use thane_wire::rpc::{self, Command, Request, Response, ResponseBody, ThaneRequest, VERSION, error_text};
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tracing::{error, info, warn};

use super::Shared;
use super::monitor::MonitorSink;
use super::outbox::{Outbox, Source};
use super::pending::PendingQueries;
use super::queries::{self, QUERIES_MAX};
use super::responder::Responder;
use super::streams::EventStream;
use crate::events::event::respond;
use crate::events::filter::EventFilter;
use crate::events::hub::Timing;
use crate::logging::{LogLevel, LogSink};
use crate::operations::Agent;
use crate::operations::keys::KeyRequest;

/// Event streams of one client.
const STREAMS_MAX: usize = 64;

/// The state of a connection.
pub(super) struct Session {
    shared: Arc<Shared>,
    /// The agent that all connections share.
    agent: Arc<Agent>,
    outbox: Arc<Outbox>,
    has_shaken_hands: bool,
    is_authenticated: bool,
    /// By the sequence number that began it.
    streams: BTreeMap<u64, Arc<EventStream>>,
    monitor: Option<Arc<MonitorSink>>,
    /// The queries of others that it may answer.
    pending: Arc<PendingQueries>,
    responder: Responder,
    /// The connection's own queries. They end with it.
    queries: JoinSet<()>,
    sources: u64,
}

/// How the connection goes on after a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Next {
    Continue,
    Close,
}

impl Session {
    pub(super) fn new(shared: Arc<Shared>, outbox: Arc<Outbox>) -> Self {
        Self {
            agent: Arc::clone(&shared.backend.agent),
            responder: Responder::new(Arc::clone(&shared.backend)),
            shared,
            outbox,
            has_shaken_hands: false,
            is_authenticated: false,
            streams: BTreeMap::new(),
            monitor: None,
            pending: Arc::default(),
            queries: JoinSet::new(),
            sources: 0,
        }
    }

    /// The client's address.
    pub(super) fn client(&self) -> SocketAddr {
        self.outbox.client
    }

    /// Whether the command is not even looked at.
    pub(super) fn turns_away(&self, command: &Command) -> bool {
        !self.has_shaken_hands && *command != Command::Handshake
    }

    /// Answers a request that ends the connection.
    pub(super) fn refuse_and_close(&self, refusal: &Response, command: &Command) {
        error!(target: "agent.ipc", "Failed to evaluate request: {} (command '{command}')", refusal.error);
        self.respond(refusal);
    }

    /// Whether the client should take some of its answers before it asks for more.
    pub(super) fn is_filling(&self) -> bool {
        self.outbox.is_filling()
    }

    /// Waits until the client can have its answers, so that it cannot ask for more than it takes.
    pub(super) async fn responses_written(&self) {
        self.outbox.responses_written().await;
    }

    /// The connection has ended.
    pub(super) fn end(&mut self) {
        for stream in self.streams.values() {
            stream.stop();
        }
        self.agent.hub.forget_gone();
        if let Some(monitor) = self.monitor.take() {
            monitor.stop();
        }
    }

    /// Answers a request.
    pub(super) async fn handle(&mut self, seq: u64, request: Request) -> Next {
        let command = request.command();
        if let Some(metrics) = &self.agent.metrics {
            metrics.ipc_command();
        }
        if self.turns_away(&command) {
            self.refuse_and_close(&Response::new(seq, error_text::HANDSHAKE_REQUIRED), &command);
            return Next::Close;
        }
        let needs_auth = self.shared.auth.is_required() && !self.is_authenticated;
        if needs_auth && !matches!(command, Command::Handshake | Command::Auth) {
            warn!(target: "agent.ipc", "Client sending commands before auth");
            self.respond(&Response::new(seq, error_text::AUTH_REQUIRED));
            return Next::Continue;
        }
        match request {
            Request::Unknown { .. } => {
                self.refuse_and_close(&Response::new(seq, error_text::UNSUPPORTED_COMMAND), &command);
                return Next::Close;
            }
            // These begin after their answer.
            Request::Stream { filter, immediate } => {
                self.stream(seq, &filter, if immediate { Timing::AtOnce } else { Timing::Coalesced });
            }
            Request::Monitor { log_level } => self.monitor(seq, &log_level),
            Request::Query(query) => self.query(seq, query).await,
            Request::Leave => self.leave(seq).await,
            // The most frequent request, with one answer for all.
            Request::Members => {
                let listed = self.shared.backend.members.now(&self.agent.node).await;
                self.outbox.respond([encoded(&Response::new(seq, "")), listed.body()]);
            }
            request => match ThaneRequest::try_from(request) {
                Ok(request) => {
                    let response = request.answer_by(seq, &mut self.responder).await;
                    self.outbox.respond([response.into()]);
                }
                Err(request) => {
                    let response = self.answer(seq, request).await;
                    self.respond(&response);
                }
            },
        }
        Next::Continue
    }

    /// Answers one of Serf's commands.
    async fn answer(&mut self, seq: u64, request: Request) -> Response {
        match request {
            Request::Handshake { version } => Response::new(seq, self.handshake(version)),
            Request::Auth { key } => Response::new(seq, self.authenticate(&key)),
            Request::Stop { stop } => {
                self.stop(stop);
                Response::new(seq, "")
            }
            Request::Event { name, payload, coalesce } => {
                without_body(seq, self.agent.user_event(&name, payload.unwrap_or_default(), coalesce).await)
            }
            Request::ForceLeave { node, prune } => {
                without_body(seq, self.agent.force_leave(&node, prune).await)
            }
            Request::Join { existing, replay } => {
                let joined = self.agent.join(&existing.unwrap_or_default(), replay).await;
                let contacted = i32::try_from(*joined.as_ref().unwrap_or(&0)).unwrap_or(i32::MAX);
                with_body(seq, joined.map(drop), ResponseBody::Join { contacted })
            }
            Request::MembersFiltered { tags, status, name } => {
                self.members_filtered(seq, &tags.unwrap_or_default(), &status, &name).await
            }
            Request::Tags { tags, delete } => {
                let (set, delete) = (tags.unwrap_or_default(), delete.unwrap_or_default());
                without_body(seq, self.agent.change_tags(set, &delete).await)
            }
            Request::GetCoordinate { node } => {
                let coordinate = self.agent.node.cached_coordinate(&node).await;
                with_body(seq, Ok(()), ResponseBody::Coordinate(coordinate))
            }
            Request::Stats => with_body(seq, Ok(()), ResponseBody::Stats(self.agent.stats().await)),
            Request::InstallKey { key } => self.keys(seq, KeyRequest::Install(&key)).await,
            Request::UseKey { key } => self.keys(seq, KeyRequest::Use(&key)).await,
            Request::RemoveKey { key } => self.keys(seq, KeyRequest::Remove(&key)).await,
            Request::ListKeys => self.keys(seq, KeyRequest::List).await,
            Request::Respond { id, payload } => {
                without_body(seq, self.answer_query(id, payload.unwrap_or_default()).await)
            }
            other => unreachable!("invariant: {} is answered elsewhere", other.command()),
        }
    }

    async fn keys(&self, seq: u64, request: KeyRequest<'_>) -> Response {
        let (report, result) = self.agent.keys(request).await;
        with_body(seq, result, ResponseBody::Keys(report))
    }

    /// Answers a query that was delivered to this connection.
    async fn answer_query(&self, id: u64, payload: Vec<u8>) -> Result<(), String> {
        let query = self.pending.find(id, self.agent.node.now()).ok_or(error_text::INVALID_QUERY_ID)?;
        respond(&query, payload).await
    }

    /// Starts a query, whose replies come as records.
    async fn query(&mut self, seq: u64, request: rpc::Query) {
        while self.queries.try_join_next().is_some() {}
        let replies = if self.queries.len() >= QUERIES_MAX {
            Err(format!("This connection has {QUERIES_MAX} queries under way; wait until some of them end"))
        } else {
            queries::start(&self.agent, request).await
        };
        match replies {
            Err(refusal) => self.respond(&Response::new(seq, refusal)),
            Ok(replies) => {
                self.respond(&Response::new(seq, ""));
                let source = self.next_source();
                self.queries.spawn(queries::forward(replies, seq, source, Arc::clone(&self.outbox)));
            }
        }
    }

    fn handshake(&mut self, version: i32) -> &'static str {
        if version != VERSION {
            return error_text::UNSUPPORTED_VERSION;
        }
        if self.has_shaken_hands {
            return error_text::DUPLICATE_HANDSHAKE;
        }
        self.has_shaken_hands = true;
        ""
    }

    /// A wrong key after the right one takes nothing away.
    fn authenticate(&mut self, key: &str) -> &'static str {
        if self.shared.auth.accepts(key) {
            self.is_authenticated = true;
            ""
        } else {
            error_text::INVALID_AUTH_TOKEN
        }
    }

    /// A bad expression is answered, and the connection goes on. Differs from Serf, which closes it without a word.
    async fn members_filtered(
        &self,
        seq: u64,
        tags: &BTreeMap<String, String>,
        status: &str,
        name: &str,
    ) -> Response {
        match self.shared.backend.members_filtered(tags, status, name).await {
            Ok(members) => with_body(seq, Ok(()), ResponseBody::Members(members)),
            Err(reason) => {
                error!(target: "agent.ipc", "Failed to evaluate request: {reason}");
                with_body(seq, Err(reason), ResponseBody::Members(Vec::new()))
            }
        }
    }

    fn stream(&mut self, seq: u64, filter: &str, timing: Timing) {
        let refusal = match EventFilter::parse_list(filter) {
            Err(_bad_part) => error_text::INVALID_FILTER.to_owned(),
            Ok(filters) if filters.iter().any(|filter| filter.topic().is_some()) => {
                "Messages of topics are no events; read them with 'read-topic'".to_owned()
            }
            Ok(filters) if filters.iter().any(|filter| filter.keys().is_some()) => {
                "Changes of keys are no events; watch them with 'kv-watch'".to_owned()
            }
            Ok(_) if self.streams.contains_key(&seq) => error_text::STREAM_EXISTS.to_owned(),
            Ok(_) if self.streams.len() >= STREAMS_MAX => {
                format!(
                    "This connection has {STREAMS_MAX} streams already; stop one or open another connection"
                )
            }
            Ok(filters) => {
                self.respond(&Response::new(seq, ""));
                let (outbox, pending) = (Arc::clone(&self.outbox), Arc::clone(&self.pending));
                let stream = Arc::new(EventStream::new(filters, seq, self.next_source(), outbox, pending));
                self.streams.insert(seq, Arc::clone(&stream));
                self.agent.hub.subscribe(timing, stream);
                return;
            }
        };
        self.respond(&Response::new(seq, refusal));
    }

    fn monitor(&mut self, seq: u64, log_level: &str) {
        let level = match LogLevel::parse(log_level) {
            Err(unknown) => {
                self.respond(&Response::new(seq, format!("Unknown log level: {unknown}")));
                return;
            }
            Ok(level) => level,
        };
        if self.monitor.is_some() {
            self.respond(&Response::new(seq, error_text::MONITOR_EXISTS));
            return;
        }
        self.respond(&Response::new(seq, ""));
        let sink = Arc::new(MonitorSink::new(Arc::clone(&self.outbox), seq, self.next_source()));
        self.monitor = Some(Arc::clone(&sink));
        self.agent.log.monitor(level, sink as Arc<dyn LogSink>);
    }

    /// Ends the stream and the monitor of a sequence number, whichever there are.
    fn stop(&mut self, seq: u64) {
        if let Some(stream) = self.streams.remove(&seq) {
            stream.stop();
            self.agent.hub.forget_gone();
        }
        if let Some(monitor) = self.monitor.take_if(|monitor| monitor.seq() == seq) {
            monitor.stop();
        }
    }

    /// Leaves, answers, and ends the agent once the answer is written. All of it happens even if the client goes away.
    async fn leave(&mut self, seq: u64) {
        info!(target: "agent.ipc", "Graceful leave triggered");
        let agent = Arc::clone(&self.agent);
        let (left, has_left) = oneshot::channel();
        let (answered, is_answered) = oneshot::channel::<()>();
        tokio::spawn(async move {
            let result = agent.leave().await;
            let ends = result.is_ok();
            // If the client is gone, the result is dropped.
            _ = left.send(result);
            if ends {
                _ = is_answered.await;
                agent.request_shutdown();
            }
        });
        let result = has_left.await.unwrap_or_else(|_stopped| Err("the agent is stopping".to_owned()));
        if let Err(reason) = &result {
            error!(target: "agent.ipc", "leave failed: {reason}");
        }
        self.respond(&without_body(seq, result));
        self.outbox.wake_writer();
        self.outbox.responses_written().await;
        drop(answered);
    }

    fn next_source(&mut self) -> Source {
        self.sources += 1;
        Source(self.sources)
    }

    fn respond(&self, response: &Response) {
        self.outbox.respond([encoded(response)]);
    }
}

fn encoded(response: &Response) -> Bytes {
    let mut bytes = Vec::new();
    response.encode(&mut bytes);
    bytes.into()
}

fn without_body(seq: u64, result: Result<(), String>) -> Response {
    Response::new(seq, result.err().unwrap_or_default())
}

/// Clients read the body whether there is an error or not.
fn with_body(seq: u64, result: Result<(), String>, body: ResponseBody) -> Response {
    Response { seq, error: result.err().unwrap_or_default(), body: Some(body) }
}
