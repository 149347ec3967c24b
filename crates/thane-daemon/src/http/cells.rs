//! The cells of the fleet, their members, and events to them.

use std::collections::BTreeMap;
use std::pin::pin;

use axum::extract::Path;
use axum::http::StatusCode;
use axum::response::IntoResponse as _;
use futures_util::stream::{Stream, StreamExt as _, unfold};
use serde::Serialize;
use thane::cells::CallError;
use thane::{CollectExt, Error};
use thane_api::documents::cells::Fleet;
use thane_api::documents::members::Members;
use thane_http::openapi::Document;
use thane_http::openapi::schema::{Schema, boolean, list, map, named, object, string};
use thane_wire::rpc::{ListCells, RemoveCell};

use super::events::user_event;
use super::members::member_filters;
use super::openapi::{TEXT, optional_feature};
use super::request::Request;
use super::response::{Reply, document};
use super::routes::{Route, Routes};
use crate::events::event::rpc_member;
use crate::operations::Caller;
use crate::operations::cells::InCells;
use crate::operations::events::SendEvent;

pub(super) fn routes(api: &mut Routes) {
    api.group(
        "thane-cells",
        "Requests that span the cells of a fleet. Requires `-cell`.",
        optional_feature,
    );
    api.get("/cells", "List cells", list_cells)
        .rpc("list-cells")
        .query(
            "cached",
            boolean(),
            "Report what the agent already knows instead of pinging each cell.",
        )
        .returns(named("Fleet"));
    api.delete("/cells", "Remove a cell that is permanently gone", remove)
        .rpc("remove-cell")
        .details("A cell that still responds is not removed.")
        .required_query("cell", string(), "The name of the cell.")
        .no_content()
        .errors("not-found conflict");
    api.get("/cells/members", "List members across cells", members)
        .rpc("ask-cells")
        .with(|route| across_cells(route, "CellMembers"))
        .with(member_filters);
    api.post(
        "/cells/events/{*name}",
        "Send a user event to cells",
        send_event,
    )
    .rpc("ask-cells")
    .with(|route| across_cells(route, "CellEvent"))
    .with(user_event);
    api.schemas(schemas);
}

/// Describes an operation that is sent to several cells, and returns a partial result if some of
/// them fail.
fn across_cells(route: &mut Route, result: &str) {
    route
        .query(
            "cell",
            list(string()),
            "The cells to include. Defaults to all.",
        )
        .returns(named(result))
        .status(
            502,
            "Some cells did not respond. The body has the results of the others.",
        )
        .returns(named(result))
        .returns_as(TEXT, string())
        .errors("not-found");
}

fn partial_result() -> Schema {
    object().field(
        "missed",
        map(string()),
        "The error for each cell that did not respond.",
    )
}

/// The results of the cells that responded, and the errors of the others.
#[derive(Serialize)]
struct Partial<T> {
    #[serde(flatten)]
    answered: T,
    missed: BTreeMap<String, String>,
}

impl<T: Serialize> Partial<T> {
    fn respond(&self) -> Reply {
        let status = if self.missed.is_empty() {
            StatusCode::OK
        } else {
            StatusCode::BAD_GATEWAY
        };
        Ok((status, document(self)?).into_response())
    }
}

async fn gather<T>(
    answers: impl Stream<Item = (String, Result<T, CallError>)>,
) -> Partial<BTreeMap<String, T>> {
    let mut answers = pin!(answers);
    let mut all = Partial {
        answered: BTreeMap::new(),
        missed: BTreeMap::new(),
    };
    while let Some((cell, answer)) = answers.next().await {
        match answer {
            Ok(answer) => drop(all.answered.insert(cell, answer)),
            Err(error) => drop(all.missed.insert(cell, error.to_string())),
        }
    }
    all
}

async fn list_cells(mut caller: Caller, request: Request) -> Reply {
    let cells = caller
        .call(ListCells {
            pings: !request.flag("cached")?,
        })
        .await;
    document(&Fleet::of(&cells?))
}

async fn remove(mut caller: Caller, request: Request) -> Reply {
    let [name] = <[String; 1]>::try_from(request.all("cell"))
        .map_err(|_not_one| Error::invalid("specify exactly one cell, as in ?cell=us"))?;
    caller.call(RemoveCell { name }).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

async fn members(mut caller: Caller, request: Request) -> Reply {
    let members = InCells {
        cells: request.all("cell"),
        request: request.member_filter()?,
    };
    let lists = unfold(caller.call(members).await?, |mut lists| async {
        Some((lists.next().await?, lists))
    });
    let Partial { answered, missed } = gather(lists).await;
    let by_cell = answered
        .into_iter()
        .map(|(cell, all)| (cell, all.iter().map(rpc_member).collect()))
        .collect_map();
    Partial {
        answered: Members::of_cells(&by_cell),
        missed,
    }
    .respond()
}

async fn send_event(mut caller: Caller, Path(name): Path<String>, request: Request) -> Reply {
    let coalesce = request.optional("coalesce").is_none() || request.flag("coalesce")?;
    let event = SendEvent {
        name: &name,
        payload: request.payload()?,
        coalesce,
    };
    let sent = caller
        .call(InCells {
            cells: request.all("cell"),
            request: event,
        })
        .await?;
    let Partial { answered, missed } = gather(unfold(sent, |mut sent| async {
        Some((sent.next().await?, sent))
    }))
    .await;
    let cells: Vec<_> = answered.into_keys().collect();
    Partial {
        answered: serde_json::json!({ "event": name, "cells": cells }),
        missed,
    }
    .respond()
}

fn schemas(api: &mut Document) {
    api.schema(
        "CellMembers",
        partial_result().field("members", list(named("Member")), ""),
    );
    api.schema(
        "CellEvent",
        partial_result().field("event", string(), "").field(
            "cells",
            list(string()),
            "The cells that accepted the event.",
        ),
    );
}
