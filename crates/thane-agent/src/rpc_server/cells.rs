//! `list-cells` and `ask-cells`, and the execution of commands for other cells.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use thane::cells::{Answers, BODY_BYTES_MAX, CELLS_MAX, CallError, FleetError, Listing, Serving, service};
use thane::{Coalesce, Member, MemberFilter};
use thane_wire::rpc::{
    self, AskCells, CellAnswer, CellAnswers, CellEntry, Command, Handler, ListCells, Request, RequestDecoder,
    Response, ResponseBody, ThaneRequest,
};
use tokio::time::timeout;

use super::queries;
use super::responder::{Backend, Responder};
use crate::events::event::rpc_member;
use crate::operations::Agent;

/// The commands that a contact executes for other cells, besides events and lists of members. None of them ends or
/// moves a member, or has state in its connection.
const REMOTE: [&str; 21] = [
    "change-session",
    "consistent-read",
    "consistent-write",
    "create-topic",
    "delete-topic",
    "diagnose",
    "explain",
    "kv-read",
    "kv-status",
    "kv-write",
    "list-checks",
    "list-services",
    "list-sessions",
    "list-topics",
    "order-status",
    "publish",
    "query",
    "shared-read",
    "shared-status",
    "stats",
    "take-lock",
];
/// Longer than any of these commands takes, but for a query with a timeout of its own.
const PATIENCE: Duration = Duration::from_secs(120);
const QUERY_MAX: Duration = Duration::from_secs(3600);
const PING_MAX: Duration = Duration::from_secs(3);
/// After this time a client is answered that nothing has arrived yet.
const POLL_MAX: Duration = Duration::from_secs(5);
const POLL_BYTES: usize = 1 << 20;

impl Agent {
    /// The cells that a command means. No names mean all.
    pub(crate) async fn cells_named(&self, names: Vec<String>) -> Result<Vec<String>, String> {
        let cells = self.node.cells();
        if (1..=CELLS_MAX).contains(&names.len()) && names.iter().all(|name| cells.get(name).is_some()) {
            return Ok(names);
        }
        let mut all = cells.all().await.map_err(|error| match error {
            FleetError::NoCell => "this agent has no cell: start it with -cell".to_owned(),
            other => other.to_string(),
        })?;
        if let Some(unknown) = names.iter().find(|name| all.binary_search(name).is_err()) {
            return Err(format!("no cell is named {unknown:?}"));
        }
        all.retain(|name| names.is_empty() || names.contains(name));
        Ok(all)
    }
}

fn entry(listing: &Listing) -> CellEntry {
    CellEntry {
        name: listing.name.clone(),
        status: if listing.is_silent() { "silent" } else { "alive" }.to_owned(),
        live: listing.summary.live,
        failed: listing.summary.failed,
        age_ms: listing.age.as_millis() as u64,
        round_trip_ns: 0,
        contacts: listing.summary.contacts.iter().map(|it| it.name.to_string()).collect(),
    }
}

impl Handler<ListCells> for Responder {
    async fn answer(&mut self, ListCells { pings }: ListCells) -> Result<Vec<CellEntry>, String> {
        let (cells, names) = (self.agent.node.cells(), self.agent.cells_named(Vec::new()).await?);
        let mut entries: BTreeMap<_, _> =
            cells.list().iter().map(|it| (it.name.clone(), entry(it))).collect();
        let own = cells.own().map(|own| own.name.clone()).unwrap_or_default();
        let mut pongs = cells.ping(names.into_iter().filter(|name| pings && *name != own), PING_MAX);
        while let Some((name, pong)) = pongs.next().await {
            match (entries.get_mut(&name), pong) {
                (Some(it), Ok((round_trip, pong))) => {
                    (it.status, it.live, it.failed) = ("alive".to_owned(), pong.live, pong.failed);
                    (it.age_ms, it.round_trip_ns) = (0, round_trip.as_nanos() as u64);
                }
                (Some(it), Err(_)) if it.status == "alive" => "unreachable".clone_into(&mut it.status),
                _ => {}
            }
        }
        let stats = self.agent.node.stats().await;
        let it = entries.entry(own.clone()).or_default();
        (it.name, it.status, it.age_ms) = (own, "own".to_owned(), 0);
        (it.live, it.failed) = (stats.live as u64, stats.failed as u64);
        Ok(entries.into_values().collect())
    }
}

/// A command that is under way in other cells. Events and lists of members are the library's own services, so
/// contacts that embed it answer them too.
#[derive(Debug)]
pub(super) enum Asking {
    Event(Answers<()>),
    Members(Answers<Vec<Member>>),
    Command(Answers<Bytes>),
}

impl Asking {
    async fn begin(agent: &Agent, AskCells { cells, command, body }: AskCells) -> Result<Self, String> {
        let request = Request::decode(&Command::from_name(&command), &body);
        let request = request.map_err(|error| format!("the body of '{command}' cannot be read: {error}"))?;
        let (names, cells) = (agent.cells_named(cells).await?, agent.node.cells());
        Ok(match request {
            Request::Event { name, payload, coalesce } => {
                let coalesce = if coalesce { Coalesce::Yes } else { Coalesce::No };
                Self::Event(cells.user_event(names, &name, payload.unwrap_or_default(), coalesce))
            }
            Request::Members => Self::Members(cells.members(names, &MemberFilter::default())),
            Request::MembersFiltered { tags, status, name } => {
                let filter = MemberFilter { name, status, tags: tags.unwrap_or_default() };
                drop(filter.compile()?);
                Self::Members(cells.members(names, &filter))
            }
            request => {
                check_remote(&request)?;
                let lasts =
                    if let Request::Query(query) = &request { query.timeout_ns.unsigned_abs() } else { 0 };
                let mut bytes = Vec::new();
                request.encode(0, &mut bytes);
                Self::Command(cells.ask(
                    names,
                    service::RPC,
                    bytes,
                    PATIENCE + Duration::from_nanos(lasts).min(QUERY_MAX),
                ))
            }
        })
    }

    async fn next(&mut self) -> Option<CellAnswer> {
        match self {
            Self::Event(answers) => next_of(answers, |()| response(None)).await,
            Self::Members(answers) => {
                next_of(answers, |all| {
                    response(Some(ResponseBody::Members(all.iter().map(rpc_member).collect())))
                })
                .await
            }
            Self::Command(answers) => next_of(answers, Vec::from).await,
        }
    }
}

async fn next_of<T: 'static>(answers: &mut Answers<T>, encode: fn(T) -> Vec<u8>) -> Option<CellAnswer> {
    let (cell, answer) = answers.next().await?;
    Some(match answer {
        Ok(answer) => CellAnswer { cell, response: encode(answer), ..CellAnswer::default() },
        Err(error) => CellAnswer {
            cell,
            error: error.to_string(),
            is_uncertain: error == CallError::Uncertain,
            response: Vec::new(),
        },
    })
}

fn response(body: Option<ResponseBody>) -> Vec<u8> {
    let mut bytes = Vec::new();
    Response { seq: 0, error: String::new(), body }.encode(&mut bytes);
    bytes
}

fn check_remote(request: &Request) -> Result<(), String> {
    match request.command() {
        command if REMOTE.contains(&command.name()) => Ok(()),
        command => Err(format!("'{command}' stays in the own cell; give it to an agent there")),
    }
}

impl Handler<AskCells> for Responder {
    async fn answer(&mut self, ask: AskCells) -> Result<CellAnswers, String> {
        let mut asking = match self.asking.take() {
            _ if !ask.command.is_empty() => Box::pin(Asking::begin(&self.agent, ask)).await?,
            asking => asking.ok_or("this connection waits for no cell; name a Command")?,
        };
        let (mut answers, mut bytes, mut wait) = (Vec::new(), 0, POLL_MAX);
        while bytes < POLL_BYTES
            && let Ok(answer) = timeout(wait, asking.next()).await
        {
            let Some(answer) = answer else { return Ok(CellAnswers { answers, is_done: true }) };
            (bytes, wait) = (bytes + answer.response.len(), Duration::ZERO);
            answers.push(answer);
        }
        self.asking = Some(asking);
        Ok(CellAnswers { answers, is_done: false })
    }
}

/// Executes the commands of other cells, until the result is dropped.
pub(super) fn serve(backend: &Arc<Backend>) -> Serving {
    let executing = Arc::clone(backend);
    backend.agent.node.cells().serve(service::RPC, move |request| execute(Arc::clone(&executing), request))
}

async fn execute(backend: Arc<Backend>, request: Bytes) -> Result<Bytes, String> {
    let mut decoder = RequestDecoder::new();
    decoder.push(&request);
    let (_, request) = decoder.next_request().ok().flatten().ok_or("the command cannot be read")?;
    check_remote(&request)?;
    Ok(Bytes::from(match ThaneRequest::try_from(request) {
        Ok(request) => request.answer_by(0, &mut Responder::new(backend)).await,
        Err(Request::Query(query)) => whole_query(&backend.agent, query).await?,
        Err(_stats) => response(Some(ResponseBody::Stats(backend.agent.stats().await))),
    }))
}

async fn whole_query(agent: &Agent, query: rpc::Query) -> Result<Vec<u8>, String> {
    let mut bytes = response(None);
    if let Some(mut replies) = queries::start(agent, query).await? {
        while let Some(reply) = replies.next().await {
            bytes.extend(
                queries::to_record(reply).map(|record| queries::encoded(record, 0)).unwrap_or_default(),
            );
            if bytes.len() > BODY_BYTES_MAX {
                return Err(
                    "the query was sent, but its answers have more than 1 MiB; ask fewer members".to_owned()
                );
            }
        }
    }
    Ok([bytes, queries::done(0)].concat())
}
