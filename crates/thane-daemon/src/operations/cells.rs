//! The cells of the fleet, and requests that fan out to them.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use thane::access::{Attempt, ClientService, Kind, Level, Need, Principal};
use thane::cells::{Answers, CELLS_MAX, CallError, Listing, Serving};
use thane::{CollectExt, Error, ErrorCode, Member, MemberFilter, Node};
use thane_wire::rpc::{CellEntry, ListCells, RemoveCell, Request};

use super::events::SendEvent;
use super::{Agent, Backend, Caller, Context, Operation, View, members};

/// Maximum time that a cell may take to respond to a ping. Opening a link with a round trip of 3 s
/// takes most of it. The ping of an unreachable cell fails sooner.
pub(super) const PING_MAX: Duration = Duration::from_secs(12);

impl Operation for ListCells {
    type Output = Vec<CellEntry>;
    const VIEW: View = View::Cells;
    const IS_FOR_HOST: bool = true;
    const PERMISSION: Option<(Kind, Level)> = Some((Kind::Operator, Level::Read));

    async fn run(self, cx: Context<'_>) -> Result<Self::Output, Error> {
        let cells = cx.node().cells();
        let names = cells.all().await?;
        let mut entries = cells
            .list()
            .iter()
            .map(|cell| (cell.name.clone(), entry(cell)))
            .collect_map();
        let own = cells.own().map_or_default(|own| own.name.clone());
        let mut pongs = cells.ping(
            names.into_iter().filter(|name| self.pings && *name != own),
            PING_MAX,
        );
        while let Some((name, pong)) = pongs.next().await {
            match (entries.get_mut(&name), pong) {
                (Some(cell), Ok((round_trip, pong))) => {
                    cell.status = String::from("alive");
                    cell.live = pong.live;
                    cell.failed = pong.failed;
                    cell.age_ms = 0;
                    cell.round_trip_ns = round_trip.as_nanos() as u64;
                }
                (Some(cell), Err(_)) if cell.status == "alive" => {
                    "unreachable".clone_into(&mut cell.status);
                }
                _ => {}
            }
        }
        let stats = cx.node().stats().await;
        let cell = entries.entry(own.clone()).or_default();
        cell.name = own;
        cell.status = String::from("own");
        cell.age_ms = 0;
        cell.live = stats.live as u64;
        cell.failed = stats.failed as u64;
        Ok(entries.into_values().collect())
    }
}

impl Operation for RemoveCell {
    type Output = ();
    const VIEW: View = View::Cells;
    const PERMISSION: Option<(Kind, Level)> = Some((Kind::Operator, Level::Write));

    async fn run(self, cx: Context<'_>) -> Result<Self::Output, Error> {
        cx.node().cells().remove(&self.name).await
    }
}

fn entry(listing: &Listing) -> CellEntry {
    CellEntry {
        name: listing.name.clone(),
        status: if listing.is_silent() {
            "silent"
        } else {
            "alive"
        }
        .to_owned(),
        live: listing.summary.live,
        failed: listing.summary.failed,
        age_ms: listing.age.as_millis() as u64,
        round_trip_ns: 0,
        contacts: listing
            .summary
            .contacts
            .iter()
            .map(|contact| contact.name.to_string())
            .collect(),
    }
}

/// A request that is sent to several cells. Its output yields each cell's result as it arrives.
#[derive(Debug)]
pub(crate) struct InCells<R> {
    /// The cells' names. An empty list means all cells.
    pub(crate) cells: Vec<String>,
    pub(crate) request: R,
}

impl Operation for InCells<SendEvent<'_>> {
    type Output = Answers<()>;
    const VIEW: View = View::Cells;

    fn needs(&self, agent: &Agent) -> Vec<Need<'_>> {
        self.request.needs(agent)
    }

    async fn run(self, cx: Context<'_>) -> Result<Self::Output, Error> {
        let mode = self.request.mode();
        let SendEvent { name, payload, .. } = self.request;
        Ok(cx
            .node()
            .cells()
            .user_event(resolve(cx.node(), self.cells).await?, name, payload, mode))
    }
}

/// The member lists of several cells. The contacts return all members, so this agent filters them.
#[derive(Debug)]
pub(crate) struct MemberLists {
    answers: Answers<Vec<Member>>,
    principal: Principal,
}

impl MemberLists {
    /// Like [`Answers::next`].
    pub(crate) async fn next(&mut self) -> Option<(String, Result<Vec<Member>, CallError>)> {
        let (cell, mut members) = self.answers.next().await?;
        if let Ok(members) = &mut members {
            members.retain(|member| self.principal.sees(Kind::Node, &member.name));
        }
        Some((cell, members))
    }
}

impl Operation for InCells<MemberFilter> {
    type Output = MemberLists;
    const VIEW: View = View::Cells;

    fn needs(&self, _agent: &Agent) -> Vec<Need<'_>> {
        vec![Need::list(Kind::Node, "")]
    }

    async fn run(self, cx: Context<'_>) -> Result<Self::Output, Error> {
        // One error here is clearer than the same error from every cell.
        drop(members::compile(&self.request)?);
        let answers = cx
            .node()
            .cells()
            .members(resolve(cx.node(), self.cells).await?, &self.request);
        Ok(MemberLists {
            answers,
            principal: cx.principal.clone(),
        })
    }
}

/// The sequence number that marks a forwarded request as an [`Attempt::Fallback`]. Other forwarded
/// requests have 0.
pub(crate) const FALLBACK_SEQ: u64 = 1;

/// An RPC request for a contact of another cell to execute.
#[derive(Debug)]
pub(crate) struct ForwardedRequest {
    pub(crate) request: Request,
    pub(crate) timeout: Duration,
    /// Whether the request is about consistent keys, sessions or locks.
    pub(crate) is_for_locks: bool,
}

impl Operation for InCells<ForwardedRequest> {
    type Output = Answers<Bytes>;
    const VIEW: View = View::Cells;

    fn needs(&self, _agent: &Agent) -> Vec<Need<'_>> {
        // The contact in each cell checks the request.
        Vec::new()
    }

    async fn run(self, cx: Context<'_>) -> Result<Self::Output, Error> {
        let ForwardedRequest {
            request,
            timeout,
            is_for_locks,
        } = self.request;
        let encode = move |attempt| {
            let mut bytes = Vec::new();
            request.encode(
                if attempt == Attempt::Fallback {
                    FALLBACK_SEQ
                } else {
                    0
                },
                &mut bytes,
            );
            bytes.into()
        };
        let cells = resolve(cx.node(), self.cells).await?;
        Ok(cx.node().cells().ask_as(
            cx.principal,
            cells,
            ClientService::RPC.for_locks(is_for_locks),
            encode,
            timeout,
        ))
    }
}

impl Backend {
    /// Receives the [`ForwardedRequest`]s of other cells, until the result is dropped.
    pub(crate) fn serve_cells<F>(
        self: &Arc<Self>,
        execute: impl Fn(Caller, Bytes) -> F + Send + Sync + 'static,
    ) -> Serving
    where
        F: Future<Output = Result<Bytes, Error>> + Send + 'static,
    {
        let backend = Arc::clone(self);
        self.agent.node.cells().serve_clients(
            self.authorizer(),
            ClientService::RPC,
            move |principal, request| {
                let executed =
                    principal.map(|principal| execute(Caller::new(&backend, principal), request));
                async {
                    let response = executed.map_err(|error| error.to_string())?.await;
                    response
                        .map(|body| vec![body])
                        .map_err(|error| error.to_string())
                }
            },
        )
    }
}

/// Checks that the named cells exist, and expands an empty list to all cells.
async fn resolve(node: &Node, names: Vec<String>) -> Result<Vec<String>, Error> {
    let cells = node.cells();
    if (1..=CELLS_MAX).contains(&names.len()) && names.iter().all(|name| cells.get(name).is_some())
    {
        return Ok(names);
    }
    let mut all = cells.all().await?;
    if let Some(unknown) = names.iter().find(|name| all.binary_search(name).is_err()) {
        return Err(Error::coded(
            ErrorCode::UnknownCell,
            format!("no cell is named {unknown:?}"),
        ));
    }
    all.retain(|name| names.is_empty() || names.contains(name));
    Ok(all)
}
