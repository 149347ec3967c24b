//! The cells of the fleet, their members, and events to them.

use std::collections::BTreeMap;

use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::IntoResponse as _;
use serde::Serialize;
use thane::cells::Answers;
use thane::{Coalesce, MemberFilter};
use thane_wire::rpc::ListCells;

use super::Context;
use super::answer::{Answer, document, refused};
use super::request::Asked;
use crate::documents::{Fleet, Members};
use crate::events::event::rpc_member;

/// The answers of some cells, and why the others have none.
#[derive(Serialize)]
struct Partial<T> {
    #[serde(flatten)]
    answered: T,
    missed: BTreeMap<String, String>,
}

impl<T: Serialize> Partial<T> {
    fn respond(&self) -> Answer {
        let status = if self.missed.is_empty() { StatusCode::OK } else { StatusCode::BAD_GATEWAY };
        Ok((status, document(self)?).into_response())
    }
}

async fn gather<T: 'static>(mut answers: Answers<T>) -> Partial<BTreeMap<String, T>> {
    let mut all = Partial { answered: BTreeMap::new(), missed: BTreeMap::new() };
    while let Some((cell, answer)) = answers.next().await {
        match answer {
            Ok(answer) => drop(all.answered.insert(cell, answer)),
            Err(error) => drop(all.missed.insert(cell, error.to_string())),
        }
    }
    all
}

pub(super) async fn list(State(context): State<Context>, asked: Asked) -> Answer {
    asked.allow(&["cached"])?;
    let cells = context.backend.answer(ListCells { pings: !asked.flag("cached")? }).await;
    document(&Fleet::of(&cells.map_err(refused)?))
}

pub(super) async fn members(State(context): State<Context>, asked: Asked) -> Answer {
    asked.allow(&["cell", "name", "status", "tag"])?;
    let filter = MemberFilter {
        name: asked.text("name").into(),
        status: asked.text("status").into(),
        tags: asked.tags()?,
    };
    drop(filter.compile().map_err(refused)?);
    let agent = &context.backend.agent;
    let cells = agent.cells_named(asked.all("cell")).await.map_err(refused)?;
    let Partial { answered, missed } = gather(agent.node.cells().members(cells, &filter)).await;
    let by_cell =
        answered.into_iter().map(|(cell, all)| (cell, all.iter().map(rpc_member).collect())).collect();
    Partial { answered: Members::of_cells(&by_cell), missed }.respond()
}

pub(super) async fn send_event(
    State(context): State<Context>,
    Path(name): Path<String>,
    asked: Asked,
) -> Answer {
    asked.allow(&["cell", "coalesce"])?;
    let is_off = asked.optional("coalesce").is_some() && !asked.flag("coalesce")?;
    let (agent, coalesce) = (&context.backend.agent, if is_off { Coalesce::No } else { Coalesce::Yes });
    let cells = agent.cells_named(asked.all("cell")).await.map_err(refused)?;
    let Partial { answered, missed } =
        gather(agent.node.cells().user_event(cells, &name, asked.payload()?, coalesce)).await;
    let cells: Vec<_> = answered.into_keys().collect();
    Partial { answered: serde_json::json!({ "event": name, "cells": cells }), missed }.respond()
}
