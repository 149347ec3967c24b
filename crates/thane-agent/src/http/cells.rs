//! The cells of the fleet, their members, and events to them.

use std::collections::BTreeMap;
use std::pin::pin;

use axum::extract::Path;
use axum::http::StatusCode;
use axum::response::IntoResponse as _;
use futures_util::stream::{Stream, StreamExt as _, unfold};
use serde::Serialize;
use thane::Error;
use thane::cells::CallError;
use thane_wire::rpc::{ListCells, RemoveCell};

use super::request::Request;
use super::response::{Reply, document};
use crate::api::Caller;
use crate::api::cells::{Fleet, InCells};
use crate::api::events::SendEvent;
use crate::api::members::Members;
use crate::events::event::rpc_member;

/// The results of the cells that responded, and the errors of the others.
#[derive(Serialize)]
struct Partial<T> {
    #[serde(flatten)]
    answered: T,
    missed: BTreeMap<String, String>,
}

impl<T: Serialize> Partial<T> {
    fn respond(&self) -> Reply {
        let status = if self.missed.is_empty() { StatusCode::OK } else { StatusCode::BAD_GATEWAY };
        Ok((status, document(self)?).into_response())
    }
}

async fn gather<T>(
    answers: impl Stream<Item = (String, Result<T, CallError>)>,
) -> Partial<BTreeMap<String, T>> {
    let mut answers = pin!(answers);
    let mut all = Partial { answered: BTreeMap::new(), missed: BTreeMap::new() };
    while let Some((cell, answer)) = answers.next().await {
        match answer {
            Ok(answer) => drop(all.answered.insert(cell, answer)),
            Err(error) => drop(all.missed.insert(cell, error.to_string())),
        }
    }
    all
}

pub(super) async fn list(mut caller: Caller, request: Request) -> Reply {
    request.allow(&["cached"])?;
    let cells = caller.call(ListCells { pings: !request.flag("cached")? }).await;
    document(&Fleet::of(&cells?))
}

pub(super) async fn remove(mut caller: Caller, request: Request) -> Reply {
    request.allow(&["cell"])?;
    let [name] = <[String; 1]>::try_from(request.all("cell"))
        .map_err(|_not_one| Error::invalid("specify exactly one cell, as in ?cell=us"))?;
    caller.call(RemoveCell { name }).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

pub(super) async fn members(mut caller: Caller, request: Request) -> Reply {
    request.allow(&["cell", "name", "status", "tag"])?;
    let members = InCells { cells: request.all("cell"), request: request.member_filter()? };
    let lists = unfold(caller.call(members).await?, |mut lists| async { Some((lists.next().await?, lists)) });
    let Partial { answered, missed } = gather(lists).await;
    let by_cell =
        answered.into_iter().map(|(cell, all)| (cell, all.iter().map(rpc_member).collect())).collect();
    Partial { answered: Members::of_cells(&by_cell), missed }.respond()
}

pub(super) async fn send_event(mut caller: Caller, Path(name): Path<String>, request: Request) -> Reply {
    request.allow(&["cell", "coalesce"])?;
    let coalesce = request.optional("coalesce").is_none() || request.flag("coalesce")?;
    let event = SendEvent { name: &name, payload: request.payload()?, coalesce };
    let sent = caller.call(InCells { cells: request.all("cell"), request: event }).await?;
    let Partial { answered, missed } =
        gather(unfold(sent, |mut sent| async { Some((sent.next().await?, sent)) })).await;
    let cells: Vec<_> = answered.into_keys().collect();
    Partial { answered: serde_json::json!({ "event": name, "cells": cells }), missed }.respond()
}
