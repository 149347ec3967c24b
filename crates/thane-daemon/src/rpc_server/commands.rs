//! The state of a connection, and the translation of Serf's commands into operations.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use thane::access::{Client, Interface, Origin, Principal};
use thane::steps::measure;
use thane::task::boxed;
use thane::topics::{IfOvertaken, Ticket};
use thane::{Error, ErrorCode, MemberFilter};
use thane_http::admission::{Class, Intake};
use thane_wire::rpc::{
    self, Command, Diagnose, ForceNextLeave, KeyReply, Request, Response, ResponseBody,
    ResponseHeader, RpcCommand as _, ThaneRequest, VERSION, encode_typed_error, error_text,
    mark_filtered, mark_stale,
};
use tokio::task::JoinSet;
use tracing::{error, info, warn};

use super::Shared;
use super::dispatch::{Dispatcher, class_of};
use super::monitor::MonitorSink;
use super::outbox::{Outbox, Source};
use super::pipeline::{Pipeline, topic_of};
use super::queries::{self, QUERIES_MAX};
use super::seats::Seat;
use super::streams::EventStream;
use crate::events::filter::EventFilter;
use crate::events::hub::{Hub, Timing};
use crate::logging::{LogLevel, LogSink};
use crate::operations::agent::{ChangeTags, Join, Leave, ReadStats, ReadStatsAfterJoin};
use crate::operations::events::{OpenEvents, OpenLog, SendEvent};
use crate::operations::keyring::KeyRequest;
use crate::operations::members::{
    FindMembers, ForceLeave, ListAllMembers, ListMembers, ReadCoordinate,
};
use crate::operations::queries::{PendingQueries, Respond};
use crate::operations::{Caller, Operation};

/// Maximum number of event streams per client.
const STREAMS_MAX: usize = 64;

/// The state of a connection.
#[allow(
    clippy::struct_excessive_bools,
    reason = "each flag records an independent request of the client"
)]
pub(super) struct Session {
    shared: Arc<Shared>,
    dispatcher: Dispatcher,
    pipeline: Pipeline,
    outbox: Arc<Outbox>,
    /// The name of the client's socket, which the response to the handshake reports.
    client_name: String,
    pub(super) seat: Seat,
    has_shaken_hands: bool,
    /// Whether the client requested error kinds in its handshake.
    has_typed_errors: bool,
    wants_own_address: bool,
    /// Keyed by the sequence number of the request that started the stream.
    streams: BTreeMap<u64, Arc<EventStream>>,
    /// The hub that feeds the streams. It is set when the first stream starts.
    hub: Option<Arc<Hub>>,
    monitor: Option<Arc<MonitorSink>>,
    /// Incoming queries that the client may respond to.
    pending: Arc<PendingQueries>,
    /// The queries that this client started. They are canceled when the connection closes.
    queries: JoinSet<()>,
    /// Tasks that close the connection when the principal of a stream or the monitor changes. Each
    /// is keyed by the sequence number of its stream or monitor.
    watchdogs: BTreeMap<u64, JoinSet<()>>,
    /// Whether the previous request was a diagnosis, which `thane doctor` follows with a request
    /// for the members.
    is_diagnosing: bool,
    /// Whether the client has sent [`ForceNextLeave`].
    forces_leave: bool,
    /// Whether this client has requested a join, which `thane join` follows with requests for the
    /// statistics.
    has_joined: bool,
    sources: u64,
}

/// What to do with the connection after a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Next {
    Continue,
    Close,
}

impl Session {
    pub(super) fn new(
        shared: Arc<Shared>,
        outbox: Arc<Outbox>,
        client_name: String,
        seat: Seat,
    ) -> Self {
        Self {
            dispatcher: Dispatcher::new(Caller::connected(&shared.backend, origin(&outbox))),
            pipeline: Pipeline::new(shared.backend.drain().clone()),
            shared,
            outbox,
            client_name,
            seat,
            has_shaken_hands: false,
            has_typed_errors: false,
            wants_own_address: false,
            streams: BTreeMap::new(),
            hub: None,
            monitor: None,
            pending: Arc::default(),
            queries: JoinSet::new(),
            watchdogs: BTreeMap::new(),
            is_diagnosing: false,
            forces_leave: false,
            has_joined: false,
            sources: 0,
        }
    }

    pub(super) fn client(&self) -> SocketAddr {
        self.outbox.client
    }

    /// Whether the command must be rejected because the handshake has not happened yet.
    pub(super) fn turns_away(&self, command: &Command) -> bool {
        !self.has_shaken_hands && *command != Command::Handshake
    }

    pub(super) fn use_options(&mut self, decoder: &rpc::RequestDecoder) {
        // A second handshake is an error, and changes nothing.
        if !self.has_shaken_hands {
            self.has_typed_errors = decoder.wants_typed_errors();
            self.wants_own_address = decoder.wants_client_address();
        }
    }

    /// Responds to a request that precedes the handshake. The connection is closed afterwards.
    pub(super) fn refuse_without_handshake(&self, seq: u64, command: &Command) {
        self.refuse_and_close(
            seq,
            &Error::invalid(error_text::HANDSHAKE_REQUIRED),
            command,
        );
    }

    fn refuse_and_close(&self, seq: u64, error: &Error, command: &Command) {
        error!(target: "agent.ipc", "Failed to evaluate request: {error} (command '{command}')");
        self.refuse(seq, error, None);
    }

    /// Whether the client should read some responses before we handle more of its requests.
    pub(super) fn is_filling(&self) -> bool {
        self.outbox.is_filling()
    }

    /// Waits until all responses have been written, which applies backpressure to the client.
    pub(super) fn responses_written(&self) -> impl Future<Output = ()> + use<> {
        let outbox = Arc::clone(&self.outbox);
        async move { outbox.responses_written().await }
    }

    /// Stops the connection's streams and monitor.
    pub(super) fn end(&mut self) {
        for stream in self.streams.values() {
            stream.stop();
        }
        self.forget_stopped_streams();
        if let Some(monitor) = self.monitor.take() {
            monitor.stop();
        }
    }

    /// Starts the admission of a large request. Restores have limits of their own.
    pub(super) fn begin_intake(&mut self, command: &Command) -> Option<Box<Intake>> {
        let class = Some(class_of(command)).filter(|class| *class != Class::Restore)?;
        // The topic follows the messages, but most connections publish to only one.
        let topic = self.pipeline.topic();
        let topic = topic.map_or_else(|| self.client().to_string(), str::to_owned);
        let client = self
            .dispatcher
            .caller
            .principal()
            .map_or_else(|_| self.client().ip().to_string(), |it| it.describe());
        let admission = self.shared.backend.admission();
        let mut intake = Box::new(admission.begin(class, &topic, client, None));
        intake.ticket();
        Some(intake)
    }

    /// Returns the place of a complete request among the writes to the voters, if it is such a write.
    pub(super) fn ticket(&self, request: &Request, intake: Option<&mut Intake>) -> Option<Ticket> {
        let admission = self.shared.backend.admission();
        let topic = topic_of(request).unwrap_or_default();
        let class = admission.resolve(class_of(&request.command()), topic);
        match intake.and_then(Intake::ticket) {
            Some(ticket) if class.is_ordered() => Some(ticket.clone()),
            // The intake has guessed the wrong topic.
            Some(ticket) => {
                ticket.give_up();
                None
            }
            None => admission.ticket(class, topic),
        }
    }

    /// Waits for the oldest write, on behalf of a request that is [held back](Self::is_held_back).
    /// That request keeps its place, unless the write may wait for something other than the voters.
    pub(super) async fn finish_writes_before(&mut self, ticket: Option<&Ticket>) {
        let aside = ticket.filter(|_| !self.pipeline.is_ordered());
        if let Some(ticket) = aside {
            ticket.step_aside(IfOvertaken::Send);
        }
        self.finish_writes().await;
        if let Some(ticket) = aside {
            ticket.return_to_place();
        }
    }

    /// Responds to a request that was not admitted.
    pub(super) async fn refuse_in_order(&mut self, seq: u64, request: &Request, error: &Error) {
        while self.has_writes() {
            self.finish_writes().await;
        }
        self.refuse(seq, error, empty_body(&request.command()));
    }

    /// Whether any write is waiting for its response.
    pub(super) fn has_writes(&self) -> bool {
        !self.pipeline.is_empty()
    }

    /// Waits for the oldest write, and responds to it and to the next writes that have finished
    /// too. Cancel-safe.
    pub(super) async fn finish_writes(&mut self) {
        let mut finished = self.pipeline.next().await;
        while let Some((seq, response)) = finished {
            match response {
                Ok(response) => self.outbox.respond([response.into()]),
                Err(error) => self.refuse(seq, &error, None),
            }
            finished = self.pipeline.try_next();
        }
    }

    /// Whether this request has to wait for a write that was sent before it.
    pub(super) fn is_held_back(&self, request: &Request) -> bool {
        self.has_writes() && !self.pipeline.admits(request)
    }

    /// Responds to a request that is not [held back](Self::is_held_back), or starts it if it is a
    /// write.
    pub(super) async fn handle(
        &mut self,
        seq: u64,
        request: Request,
        intake: Option<Box<Intake>>,
        ticket: Option<Ticket>,
    ) -> Next {
        let command = request.command();
        if let Some(metrics) = self.shared.backend.metrics() {
            metrics.ipc_command();
        }
        if self.turns_away(&command) {
            self.refuse_without_handshake(seq, &command);
            return Next::Close;
        }
        // Serf's protocol rejects even unknown commands this way, and sends no body with the error.
        // A write that follows others is checked as it starts, so that its error does not overtake
        // their responses.
        if !matches!(command, Command::Handshake | Command::Auth)
            && !self.has_writes()
            && !command.is_public()
            && let Err(error) = self.dispatcher.caller.principal()
        {
            if error.code() == Some(ErrorCode::AuthRequired) {
                warn!(target: "agent.ipc", "Client sending commands before auth");
            }
            let body =
                empty_body(&command).filter(|_| error.code() != Some(ErrorCode::AuthRequired));
            self.refuse(seq, &error, body);
            return Next::Continue;
        }
        if matches!(request, Request::Unknown { .. }) {
            let error = Error::coded(
                ErrorCode::UnsupportedCommand,
                error_text::UNSUPPORTED_COMMAND,
            );
            self.refuse_and_close(seq, &error, &command);
            return Next::Close;
        }
        self.dispatcher.caller.set_ticket(ticket);
        let responded = match request {
            Request::Thane(ThaneRequest::Publish(write)) => {
                self.pipeline
                    .start(&mut self.dispatcher.caller, seq, write, intake)
                    .await;
                Ok(())
            }
            Request::Thane(ThaneRequest::WriteConsistentKeys(write)) => {
                self.pipeline
                    .start(&mut self.dispatcher.caller, seq, write, intake)
                    .await;
                Ok(())
            }
            // Boxed, because this future is moved for every request, and theirs take several
            // kilobytes.
            Request::Thane(request) => {
                measure(
                    command.name(),
                    Box::pin(self.thane_command(seq, request)).as_mut(),
                )
                .await
            }
            request => Box::pin(self.serf_command(seq, request)).await,
        };
        self.dispatcher.caller.set_ticket(None);
        self.forces_leave |= responded.is_ok() && command.name() == ForceNextLeave::NAME;
        self.is_diagnosing = responded.is_ok() && command.name() == Diagnose::NAME;
        if let Err(error) = responded {
            self.refuse(seq, &error, empty_body(&command));
        }
        Next::Continue
    }

    /// Executes one of Thane's commands, and responds unless it fails.
    async fn thane_command(&mut self, seq: u64, request: ThaneRequest) -> Result<(), Error> {
        let _in_flight = is_short_write(&request)
            .then(|| self.shared.backend.drain().admit())
            .transpose()?;
        let dispatcher = if Command::Thane(request.name()).is_public() {
            &mut Dispatcher::new(Caller::new(&self.shared.backend, Principal::internal()))
        } else {
            &mut self.dispatcher
        };
        dispatcher.caller.take_hidden();
        let mut response = request.serve(seq, dispatcher).await?;
        if let Some(age) = dispatcher
            .caller
            .stale_age()
            .filter(|_| self.has_typed_errors)
        {
            mark_stale(&mut response, age);
        }
        if self.has_typed_errors && dispatcher.caller.take_hidden() {
            mark_filtered(&mut response);
        }
        self.outbox.respond([response.into()]);
        Ok(())
    }

    /// Executes one of Serf's commands, and responds unless it fails.
    async fn serf_command(&mut self, seq: u64, request: Request) -> Result<(), Error> {
        let body = match request {
            Request::Stream { filter, immediate } => {
                return self
                    .stream(
                        seq,
                        &filter,
                        if immediate {
                            Timing::Immediate
                        } else {
                            Timing::Coalesced
                        },
                    )
                    .await;
            }
            Request::Monitor { log_level } => return self.monitor(seq, &log_level).await,
            Request::Handshake { version } => return self.handshake(seq, version),
            Request::Query(query) => return self.query(seq, query).await,
            Request::Leave => return self.leave(seq).await,
            Request::Members => return self.members(seq).await,
            Request::InstallKey { key } => return self.keys(seq, KeyRequest::Install(&key)).await,
            Request::UseKey { key } => return self.keys(seq, KeyRequest::Use(&key)).await,
            Request::RemoveKey { key } => return self.keys(seq, KeyRequest::Remove(&key)).await,
            Request::ListKeys => return self.keys(seq, KeyRequest::List).await,
            Request::Join { existing, replay } => {
                let contacted = self
                    .call(Join {
                        addresses: &existing.unwrap_or_default(),
                        replay,
                    })
                    .await?;
                self.has_joined = true;
                Some(ResponseBody::Join {
                    contacted: i32::try_from(contacted).unwrap_or(i32::MAX),
                })
            }
            // Differs from Serf, which closes the connection without a response if an expression is
            // invalid.
            Request::MembersFiltered { tags, status, name } => {
                let found = self
                    .call(FindMembers(MemberFilter {
                        name,
                        status,
                        tags: tags.unwrap_or_default(),
                    }))
                    .await;
                let found = found.inspect_err(
                    |error| error!(target: "agent.ipc", "Failed to evaluate request: {error}"),
                );
                let mut body = Vec::new();
                found?.encode(&mut body);
                Some(ResponseBody::Thane(body))
            }
            Request::GetCoordinate { node } => Some(ResponseBody::Coordinate(
                self.call(ReadCoordinate(&node)).await?,
            )),
            Request::Stats if self.has_joined && self.has_typed_errors => {
                Some(ResponseBody::Stats(self.call(ReadStatsAfterJoin).await?))
            }
            Request::Stats => Some(ResponseBody::Stats(self.call(ReadStats).await?)),
            request => self.command_without_body(request).await.map(|()| None)?,
        };
        self.respond(seq, body);
        Ok(())
    }

    async fn command_without_body(&mut self, request: Request) -> Result<(), Error> {
        match request {
            Request::Auth { key } => self
                .dispatcher
                .caller
                .authenticate(&key, &origin(&self.outbox)),
            Request::Stop { stop } => {
                self.stop(stop);
                Ok(())
            }
            Request::Event {
                name,
                payload,
                coalesce,
            } => {
                self.call(SendEvent {
                    name: &name,
                    payload: payload.unwrap_or_default(),
                    coalesce,
                })
                .await
            }
            Request::ForceLeave { node, prune } => {
                self.call(ForceLeave { name: &node, prune }).await
            }
            Request::Tags { tags, delete } => {
                self.call(ChangeTags {
                    set: tags.unwrap_or_default(),
                    delete: &delete.unwrap_or_default(),
                })
                .await
            }
            Request::Respond { id, payload } => {
                let respond = Respond {
                    pending: &self.pending,
                    id,
                    payload: payload.unwrap_or_default(),
                };
                self.dispatcher.caller.call(respond).await
            }
            other => unreachable!("invariant: {} is handled elsewhere", other.command()),
        }
    }

    async fn call<O: Operation>(&mut self, operation: O) -> Result<O::Output, Error> {
        self.dispatcher.caller.call(operation).await
    }

    fn handshake(&mut self, seq: u64, version: i32) -> Result<(), Error> {
        if version != VERSION {
            return Err(Error::invalid(error_text::UNSUPPORTED_VERSION));
        }
        if self.has_shaken_hands {
            return Err(Error::conflict(error_text::DUPLICATE_HANDSHAKE));
        }
        self.has_shaken_hands = true;
        if !self.has_typed_errors {
            self.respond(seq, None);
            return Ok(());
        }
        let mut bytes = Vec::new();
        match self.dispatcher.caller.offer_login() {
            Some(offer) => offer.encode(seq, &mut bytes),
            None => ResponseHeader {
                seq,
                error: String::new(),
            }
            .encode(&mut bytes),
        }
        if self.wants_own_address {
            rpc::add_client_address(&mut bytes, &self.client_name);
        }
        self.outbox.respond([bytes.into()]);
        Ok(())
    }

    /// Lists the members. This is the most frequent request, so all clients share one encoded body.
    async fn members(&mut self, seq: u64) -> Result<(), Error> {
        self.dispatcher.caller.take_hidden();
        let listed = if self.is_diagnosing {
            self.call(ListAllMembers).await?
        } else {
            self.call(ListMembers).await?
        };
        let mut header = Vec::from(encoded(&Response::new(seq, "")));
        if self.has_typed_errors && self.dispatcher.caller.take_hidden() {
            mark_filtered(&mut header);
        }
        self.outbox.respond([header.into(), listed.body()]);
        Ok(())
    }

    async fn keys(&mut self, seq: u64, request: KeyRequest<'_>) -> Result<(), Error> {
        let outcome = self.call(request).await?;
        let body = Some(ResponseBody::Keys(outcome.reply));
        match outcome.error {
            Some(error) => self.refuse(seq, &error, body),
            None => self.respond(seq, body),
        }
        Ok(())
    }

    /// Starts a query, whose replies follow as records.
    async fn query(&mut self, seq: u64, query: rpc::Query) -> Result<(), Error> {
        while self.queries.try_join_next().is_some() {}
        if self.queries.len() >= QUERIES_MAX {
            return Err(Error::overloaded(format!(
                "This connection has {QUERIES_MAX} queries in progress; wait for some of them to \
                 finish"
            )));
        }
        let principal = self.dispatcher.caller.principal()?;
        let replies = self.call(query).await?;
        self.respond(seq, None);
        let source = self.next_source();
        let forward = queries::forward(replies, seq, source, Arc::clone(&self.outbox));
        let watchdog = watchdog(principal, Arc::clone(&self.outbox));
        self.queries.spawn(boxed(async move {
            tokio::select! {
                () = forward => {}
                () = watchdog => {}
            }
        }));
        Ok(())
    }

    async fn stream(&mut self, seq: u64, filter: &str, timing: Timing) -> Result<(), Error> {
        let filters = EventFilter::parse_list(filter)
            .map_err(|_part| Error::invalid(error_text::INVALID_FILTER))?;
        if filters.iter().any(|filter| filter.topic().is_some()) {
            return Err(Error::invalid(
                "Topic messages are not events; read them with 'read-topic'",
            ));
        }
        if filters.iter().any(|filter| filter.keys().is_some()) {
            return Err(Error::invalid(
                "Key changes are not events; watch them with 'kv-watch'",
            ));
        }
        if self.streams.contains_key(&seq) {
            return Err(Error::conflict(error_text::STREAM_EXISTS));
        }
        if self.streams.len() >= STREAMS_MAX {
            return Err(Error::overloaded(format!(
                "This connection has reached the limit of {STREAMS_MAX} streams; stop one or open \
                 another connection"
            )));
        }
        let principal = self.dispatcher.caller.principal()?;
        let hub = self.call(OpenEvents).await?;
        self.watch(seq, principal.clone());
        self.respond(seq, None);
        let outbox = Arc::clone(&self.outbox);
        let pending = Arc::clone(&self.pending);
        let stream = Arc::new(EventStream::new(
            filters,
            principal,
            seq,
            self.next_source(),
            outbox,
            pending,
        ));
        self.streams.insert(seq, Arc::clone(&stream));
        self.hub.insert(hub).subscribe(timing, stream);
        Ok(())
    }

    async fn monitor(&mut self, seq: u64, log_level: &str) -> Result<(), Error> {
        let level = LogLevel::parse(log_level).map_err(|unknown| {
            Error::coded(
                ErrorCode::InvalidLogLevel,
                format!("Unknown log level: {}", unknown.name),
            )
        })?;
        if self.monitor.is_some() {
            return Err(Error::conflict(error_text::MONITOR_EXISTS));
        }
        let principal = self.dispatcher.caller.principal()?;
        let log = self.call(OpenLog(level)).await?;
        self.watch(seq, principal);
        self.respond(seq, None);
        let sink = Arc::new(MonitorSink::new(
            Arc::clone(&self.outbox),
            seq,
            self.next_source(),
        ));
        self.monitor = Some(Arc::clone(&sink));
        log.monitor(level, sink as Arc<dyn LogSink>);
        Ok(())
    }

    fn watch(&mut self, seq: u64, principal: Principal) {
        self.watchdogs
            .entry(seq)
            .or_default()
            .spawn(boxed(watchdog(principal, Arc::clone(&self.outbox))));
    }

    /// Stops the stream or monitor with this sequence number, if there is one.
    fn stop(&mut self, seq: u64) {
        self.watchdogs.remove(&seq);
        if let Some(stream) = self.streams.remove(&seq) {
            stream.stop();
            self.forget_stopped_streams();
        }
        if let Some(monitor) = self.monitor.take_if(|monitor| monitor.seq() == seq) {
            monitor.stop();
        }
    }

    fn forget_stopped_streams(&self) {
        if let Some(hub) = &self.hub {
            hub.forget_gone();
        }
    }

    /// Leaves, responds, and stops the agent once the response is written.
    async fn leave(&mut self, seq: u64) -> Result<(), Error> {
        info!(target: "agent.ipc", "Graceful leave triggered");
        let force = self.forces_leave;
        let left = self.call(Leave { force }).await;
        let _shutdown =
            left.inspect_err(|error| error!(target: "agent.ipc", "leave failed: {error}"))?;
        self.respond(seq, None);
        self.outbox.wake_writer();
        self.outbox.responses_written().await;
        Ok(())
    }

    fn next_source(&mut self) -> Source {
        self.sources += 1;
        Source(self.sources)
    }

    fn respond(&self, seq: u64, body: Option<ResponseBody>) {
        self.outbox.respond([encoded(&Response {
            seq,
            error: String::new(),
            body,
        })]);
    }

    fn refuse(&self, seq: u64, error: &Error, body: Option<ResponseBody>) {
        let mut bytes = Vec::new();
        if self.has_typed_errors {
            encode_typed_error(seq, error, &mut bytes);
        } else {
            ResponseHeader {
                seq,
                error: error.to_string(),
            }
            .encode(&mut bytes);
        }
        if let Some(body) = body {
            body.encode(&mut bytes);
        }
        self.outbox.respond([bytes.into()]);
    }
}

/// Whether a stopping agent waits for this request, as it does for the writes in the pipeline.
/// Changes to sessions are safe to repeat, and are served until the end so that leases do not run
/// out.
fn is_short_write(request: &ThaneRequest) -> bool {
    matches!(
        request,
        ThaneRequest::WriteKeys(_)
            | ThaneRequest::WriteSharedKeys(_)
            | ThaneRequest::CreateTopic(_)
            | ThaneRequest::DeleteTopic(_)
            | ThaneRequest::RegisterServices(_)
            | ThaneRequest::DeregisterService(_)
            | ThaneRequest::MaintainService(_)
    )
}

fn origin(outbox: &Outbox) -> Origin {
    Origin {
        interface: Interface::Rpc,
        client: Client::Address(outbox.client.ip()),
    }
}

/// Closes the connection when a principal changes, because Serf's protocol has no way to end a
/// single stream.
async fn watchdog(principal: Principal, outbox: Arc<Outbox>) {
    principal.changed().await;
    info!(target: "agent.ipc", "Closing the connection of client {}: its token or its rules have changed", outbox.client);
    outbox.end();
}

fn encoded(response: &Response) -> Bytes {
    let mut bytes = Vec::new();
    response.encode(&mut bytes);
    bytes.into()
}

/// Returns the body that follows an error. Serf's clients read a body whether or not the command
/// failed.
fn empty_body(command: &Command) -> Option<ResponseBody> {
    Some(match command {
        Command::Join => ResponseBody::Join { contacted: 0 },
        Command::Members | Command::MembersFiltered => ResponseBody::Members(Vec::new()),
        Command::InstallKey | Command::UseKey | Command::RemoveKey | Command::ListKeys => {
            ResponseBody::Keys(KeyReply::default())
        }
        Command::Stats => ResponseBody::Stats(rpc::Stats::new()),
        Command::GetCoordinate => ResponseBody::Coordinate(None),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_has_a_body_exactly_when_clients_expect_one() {
        for command in Command::known() {
            assert_eq!(
                empty_body(&command).is_some(),
                command.has_response_body("failed"),
                "{command}"
            );
        }
    }
}
