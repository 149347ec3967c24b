//! RPC requests between cells: `ask-cells` forwards a client's request, and [`serve`] executes
//! requests from other cells.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use thane::access::Attempt;
use thane::cells::{Answers, CallError, Serving};
use thane::{Error, ErrorKind, MemberFilter};
use thane_http::admission::Admission;
use thane_wire::limits::RPC_BODY_BYTES_MAX;
use thane_wire::rpc::{
    self, AskCells, CellAnswer, CellAnswers, Command, Forwarding, Request, RequestDecoder,
    Response, ResponseBody, encode_typed_error,
};
use tokio::time::timeout;

use super::dispatch::{Dispatcher, class_of};
use super::pipeline::topic_of;
use super::queries;
use crate::events::event::rpc_member;
use crate::operations::agent::ReadStats;
use crate::operations::cells::{FALLBACK_SEQ, ForwardedRequest, InCells, MemberLists};
use crate::operations::events::SendEvent;
use crate::operations::{Backend, Caller};

/// The timeout for a forwarded command. It is longer than any of them takes, except a query with an
/// explicit timeout.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(120);
const QUERY_MAX: Duration = Duration::from_secs(3600);
/// Maximum time that a poll waits before telling the client that nothing has arrived yet.
const POLL_MAX: Duration = Duration::from_secs(5);
const POLL_BYTES: usize = 1 << 20;
/// Maximum size of all responses to a query. They reach the client in one poll, along with other
/// cells' responses.
const QUERY_BYTES_MAX: usize = RPC_BODY_BYTES_MAX - 2 * POLL_BYTES;

/// A command in progress in other cells. Events and member lists use the library's own services, so
/// contacts that embed the library can handle them too.
#[derive(Debug)]
pub(super) enum FanOut {
    Event(Answers<()>),
    Members(MemberLists),
    Command(Answers<Bytes>),
}

impl FanOut {
    pub(super) async fn begin(
        caller: &mut Caller,
        AskCells {
            cells,
            command,
            body,
        }: AskCells,
    ) -> Result<Self, Error> {
        let request = Request::decode(&Command::from_name(&command), &body).map_err(|error| {
            Error::invalid(format!("cannot decode the body of '{command}': {error}"))
        })?;
        Ok(match request {
            Request::Event {
                name,
                payload,
                coalesce,
            } => {
                let request = SendEvent {
                    name: &name,
                    payload: payload.unwrap_or_default(),
                    coalesce,
                };
                Self::Event(caller.call(InCells { cells, request }).await?)
            }
            Request::Members => Self::Members(
                caller
                    .call(InCells {
                        cells,
                        request: MemberFilter::default(),
                    })
                    .await?,
            ),
            Request::MembersFiltered { tags, status, name } => {
                let request = MemberFilter {
                    name,
                    status,
                    tags: tags.unwrap_or_default(),
                };
                Self::Members(caller.call(InCells { cells, request }).await?)
            }
            request => {
                let is_for_locks = forwarding(&request)? == Forwarding::NeedsLocks;
                let lasts = if let Request::Query(query) = &request {
                    query.timeout_ns.unsigned_abs()
                } else {
                    0
                };
                let timeout = FORWARD_TIMEOUT + Duration::from_nanos(lasts).min(QUERY_MAX);
                let request = ForwardedRequest {
                    request,
                    timeout,
                    is_for_locks,
                };
                Self::Command(caller.call(InCells { cells, request }).await?)
            }
        })
    }

    /// Waits briefly for the next response, and returns all that have arrived.
    pub(super) async fn poll(&mut self) -> CellAnswers {
        let mut answers = Vec::new();
        let mut bytes = 0;
        let mut wait = POLL_MAX;
        while bytes < POLL_BYTES
            && let Ok(answer) = timeout(wait, self.next()).await
        {
            let Some(answer) = answer else {
                return CellAnswers {
                    answers,
                    is_done: true,
                };
            };
            bytes += answer.response.len();
            wait = Duration::ZERO;
            answers.push(answer);
        }
        CellAnswers {
            answers,
            is_done: false,
        }
    }

    async fn next(&mut self) -> Option<CellAnswer> {
        Some(match self {
            Self::Event(answers) => cell_answer(answers.next().await?, |()| response(None)),
            Self::Members(lists) => cell_answer(lists.next().await?, |all| {
                response(Some(ResponseBody::Members(
                    all.iter().map(rpc_member).collect(),
                )))
            }),
            Self::Command(answers) => cell_answer(answers.next().await?, Vec::from),
        })
    }
}

fn cell_answer<T>(
    (cell, answer): (String, Result<T, CallError>),
    encode: fn(T) -> Vec<u8>,
) -> CellAnswer {
    match answer {
        Ok(answer) => CellAnswer {
            cell,
            response: encode(answer),
            ..CellAnswer::default()
        },
        Err(error) => failed(cell, error),
    }
}

/// `CellAnswer` has no field for the kind of its error, so the kind travels in `response`.
fn failed(cell: String, error: CallError) -> CellAnswer {
    let error = Error::from(error);
    let is_uncertain = error.kind() == ErrorKind::InDoubt;
    CellAnswer {
        cell,
        error: error.to_string(),
        is_uncertain,
        response: refusal(&error),
    }
}

fn refusal(error: &Error) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode_typed_error(0, error, &mut bytes);
    bytes
}

fn response(body: Option<ResponseBody>) -> Vec<u8> {
    let mut bytes = Vec::new();
    Response {
        seq: 0,
        error: String::new(),
        body,
    }
    .encode(&mut bytes);
    bytes
}

/// Returns the rule for a request that may be forwarded, and rejects any other.
fn forwarding(request: &Request) -> Result<Forwarding, Error> {
    match request.forwarding() {
        Forwarding::Never => Err(Error::invalid(format!(
            "'{}' cannot be forwarded to another cell; send it to an agent in that cell",
            request.command()
        ))),
        rule => Ok(rule),
    }
}

/// Executes the requests of other cells, until the result is dropped.
pub(super) fn serve(backend: &Arc<Backend>) -> Serving {
    let admission = backend.admission().clone();
    backend.serve_cells(move |caller, request| {
        let admission = admission.clone();
        async move { execute(caller, &admission, &request).await.map(Bytes::from) }
    })
}

/// Executes a forwarded request. An `Err` goes to the calling agent, whereas the command's own
/// error is encoded as a response for that agent's client.
async fn execute(
    mut caller: Caller,
    admission: &Admission,
    request: &[u8],
) -> Result<Vec<u8>, Error> {
    let mut decoder = RequestDecoder::new();
    decoder.push(request);
    let request = decoder.next_request().ok().flatten();
    let (seq, request) = request.ok_or_else(|| Error::invalid("cannot decode the command"))?;
    if seq == FALLBACK_SEQ && caller.is_under_acl() {
        return Err(Error::unavailable(Attempt::FALLBACK_REFUSED));
    }
    forwarding(&request)?;
    let topic = topic_of(&request).unwrap_or_default();
    caller.set_ticket(admission.ticket(class_of(&request.command()), topic));
    let response = match request {
        Request::Thane(request) => request.serve(0, &mut Dispatcher::new(caller)).await,
        Request::Query(query) => whole_query(&mut caller, query).await,
        // Clients expect a body even when `stats` fails, so its error response cannot be only a
        // header.
        _stats => Ok(response(Some(ResponseBody::Stats(
            caller.call(ReadStats).await?,
        )))),
    };
    Ok(response.unwrap_or_else(|error| refusal(&error)))
}

async fn whole_query(caller: &mut Caller, query: rpc::Query) -> Result<Vec<u8>, Error> {
    let mut bytes = response(None);
    if let Some(mut replies) = caller.call(query).await? {
        while let Some(reply) = replies.next().await {
            bytes.extend(
                queries::to_record(reply).map_or_default(|record| queries::encoded(record, 0)),
            );
            if bytes.len() > QUERY_BYTES_MAX {
                return Err(Error::invalid(format!(
                    "the query was sent, but its responses exceed {} MiB; query fewer members",
                    QUERY_BYTES_MAX >> 20
                )));
            }
        }
    }
    Ok([bytes, queries::done(0)].concat())
}
