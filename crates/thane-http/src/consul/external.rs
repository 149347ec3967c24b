//! `catalog/register` and `catalog/deregister`: services on machines without an agent, and new tags for services of other members.
//!
//! Only the owner of a record can change it. So a request that concerns one goes on to its owner, whichever agent it came to.

use std::time::Duration;

use axum::Router;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use axum::routing::put;
use bytes::Bytes;
use thane::calls::Call;
use thane::services::{Health, MEMBER_CHECK, NodeRecord};
use thane_services::definition::request;
use thane_services::{External, ExternalCheck, ExternalPart, Registry};

use super::blocking;
use crate::params::Content;
use crate::{Api, ApiError};

/// The number of these calls, the same on all members.
const SERVICE: u8 = 8;
/// How long the owner may take.
const PATIENCE: Duration = Duration::from_secs(10);

pub(crate) fn routes() -> Router<Api> {
    let route = |action: Action| {
        put(async move |State(api): State<Api>, Content(body): Content| apply(&api, action, body).await)
    };
    Router::new()
        .route("/v1/catalog/register", route(Action::Register))
        .route("/v1/catalog/deregister", route(Action::Deregister))
}

/// What a request wants.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Action {
    Register = 1,
    Deregister = 2,
}

async fn apply(api: &Api, action: Action, body: Bytes) -> Result<Response, ApiError> {
    let asked = request::external(&body)?;
    if !asked.datacenter.is_empty() && asked.datacenter != api.settings().datacenter {
        return Err(ApiError::internal("No path to datacenter"));
    }
    if action == Action::Register {
        asked.ensure_address()?;
    }
    let owners = owners(api.node(), &asked.node);
    let own = api.node().name();
    if owners.is_empty() || owners.iter().any(|it| it == own) {
        apply_here(api.registry(), own, action, asked).await?;
    }
    for owner in owners.iter().filter(|it| *it != own) {
        ask_owner(api.node(), owner, action, &body).await?;
    }
    blocking::json(&true)
}

/// The members that announce a node and are there to change it.
fn owners(node: &thane::Node, name: &str) -> Vec<String> {
    let services = node.services();
    let index = services.catalog().read();
    let owners = index.nodes().filter(|it| &*it.name == name).map(|it| &it.owner);
    let is_alive = |owner: &str| {
        let checks = index.node(owner).map(|it| &it.checks[..]).unwrap_or_default();
        checks.iter().any(|it| it.id == MEMBER_CHECK && it.health == Health::Passing)
    };
    owners.filter(|owner| ***owner == *name || is_alive(owner)).map(ToString::to_string).collect()
}

async fn ask_owner(node: &thane::Node, owner: &str, action: Action, body: &[u8]) -> Result<(), ApiError> {
    let question = [&[action as u8], body].concat();
    let answer = node.call(owner, SERVICE, question, PATIENCE).await;
    let answer = answer.map_err(|error| {
        ApiError::internal(format!("only the agent of {owner} can change this, and that failed: {error}"))
    })?;
    let (status, text) = answer.split_at_checked(2).unwrap_or_default();
    let status = <[u8; 2]>::try_from(status).map(u16::from_be_bytes).unwrap_or_default();
    match StatusCode::from_u16(status) {
        Ok(StatusCode::OK) => Ok(()),
        Ok(status) => Err(ApiError::new(status, String::from_utf8_lossy(text))),
        Err(_) => Err(ApiError::internal(format!("the answer of {owner} cannot be read: it may be newer"))),
    }
}

/// Applies what other members pass on to this one, until the node stops. An agent runs it even if it serves no HTTP: its services may be
/// registered so that others can change their tags.
pub async fn answer_members(node: thane::Node, registry: Registry) {
    let mut calls = node.answer_calls(SERVICE);
    while let Some(call) = calls.next().await {
        let done = answer(&node, &registry, &call).await;
        let (status, text) = match &done {
            Ok(()) => (StatusCode::OK, ""),
            Err(refused) => (refused.status, &*refused.text),
        };
        let answer = [&status.as_u16().to_be_bytes(), text.as_bytes()].concat();
        call.answer(answer);
    }
}

async fn answer(node: &thane::Node, registry: &Registry, call: &Call) -> Result<(), ApiError> {
    let (action, body) = call.body.split_first().unwrap_or((&0, &[]));
    let action = [Action::Register, Action::Deregister].into_iter().find(|it| *it as u8 == *action);
    let unknown = || ApiError::new(StatusCode::NOT_IMPLEMENTED, "the agent of this node is too old for that");
    apply_here(registry, node.name(), action.ok_or_else(unknown)?, request::external(body)?).await
}

async fn apply_here(
    registry: &Registry,
    own: &str,
    action: Action,
    asked: request::External,
) -> Result<(), ApiError> {
    let request::External { node, address, meta, service, checks, service_id, check_id, .. } = asked;
    if node == own {
        return match service.filter(|_| action == Action::Register) {
            Some(service) => {
                let id = if service.id.is_empty() { &service.name } else { &service.id };
                Ok(registry.override_tags(id, service.tags).await?)
            }
            None => Err(ApiError::new(
                StatusCode::FORBIDDEN,
                format!("{node} has an agent: only that can change its services. Ask it under /v1/agent/"),
            )),
        };
    }
    if action == Action::Deregister {
        let part = match (service_id, check_id) {
            (id, _) if !id.is_empty() => ExternalPart::Service(id),
            (_, id) if !id.is_empty() => ExternalPart::Check(id),
            _ => ExternalPart::Node,
        };
        return Ok(registry.deregister_external(&node, part).await?);
    }
    let about = (!asked.skip_node_update).then_some(NodeRecord { address, meta, checks: Vec::new() });
    let checks = checks.into_iter().map(|it| ExternalCheck { service: it.service_id, check: it.check });
    let external = External { node, about, service, checks: checks.collect() };
    Ok(registry.register_external(external).await?)
}
