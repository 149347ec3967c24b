//! `catalog/register` and `catalog/deregister`.
//!
//! Any agent can directly change external services and the records of failed members. Only a live
//! member itself can change its records, so new tags for one of its services are forwarded to it.

use std::time::Duration;

use axum::Router;
use axum::extract::State;
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::routing::put;
use bytes::Bytes;
use thane::Node;
use thane::access::{Kind, Need, Principal};
use thane::calls::{CATALOG_SERVICE, Call};
use thane::services::external::{Part, Registration};
use thane::services::{Index, Service, Subject};
use thane_services::definition::request::{self, CatalogChange};
use thane_services::{Registry, RegistryError};

use super::blocking;
use crate::error::Reply;
use crate::params::Content;
use crate::{Api, ApiError};

/// Maximum time for a forwarded request.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum time to wait for a forwarded change to arrive in the local catalog.
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) fn routes() -> Router<Api> {
    let route = |action: Action| {
        put(
            async move |State(api): State<Api>,
                        principal: Principal,
                        head: Parts,
                        Content(body): Content| {
                handle(&api, &principal, action, &head, body).await
            },
        )
    };
    Router::new()
        .route("/v1/catalog/register", route(Action::Register))
        .route("/v1/catalog/deregister", route(Action::Deregister))
}

/// The kind of a request, and its first byte if it is forwarded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Action {
    Register = 1,
    Deregister,
}

async fn handle(
    api: &Api,
    principal: &Principal,
    action: Action,
    head: &Parts,
    body: Bytes,
) -> Reply {
    let change = request::catalog_change(&body)?;
    if !change.datacenter.is_empty() && change.datacenter != api.settings().datacenter {
        let cells = api.node().cells();
        if cells.own().is_none_or(|own| own.name == change.datacenter)
            || !cells
                .all()
                .await
                .map_err(ApiError::internal)?
                .contains(&change.datacenter)
        {
            return Err(ApiError::internal("No path to datacenter"));
        }
        return Box::pin(api.forward(principal, &change.datacenter, head, body.into())).await;
    }
    if action == Action::Register {
        change.ensure_registrable()?;
    }
    let node = api.node();
    let name = change.registration.node.name.as_str();
    let services = node.services();
    services.loaded().await.map_err(ApiError::internal)?;
    if principal.is_checked() {
        principal.require_all(&needs(&services.catalog().read(), action, &change))?;
    }
    let (is_member, has_failed) = {
        let index = services.catalog().read();
        let member = index.nodes_named(name).find(|node| node.is_member());
        (
            member.is_some(),
            member.is_some_and(|it| index.has_failed(&it.owner)),
        )
    };
    if action == Action::Deregister || !is_member || name == node.name() {
        apply(node, api.registry(), action, change).await?;
        return blocking::json(&true);
    }
    if has_failed {
        return Err(ApiError::internal(format!(
            "{name} is a member that has failed; deregister the node before you use its name for \
             an external one"
        )));
    }
    forward(node, name, &body).await?;
    let mut changes = services.catalog().watch(Subject::Node(name.into()));
    let arrived = async {
        while !has_arrived(&services.catalog().read(), &change.registration)
            && changes.changed().await.is_ok()
        {}
    };
    // The change has been applied even if this times out. A later change may already have replaced
    // it.
    _ = tokio::time::timeout(ARRIVAL_TIMEOUT, arrived).await;
    blocking::json(&true)
}

/// A change needs `node` write. A registration also needs `service` write on every service that it
/// adds or replaces, or whose checks it changes.
fn needs(index: &Index, action: Action, change: &CatalogChange) -> Vec<Need<'static>> {
    let Registration {
        node,
        service,
        checks,
        ..
    } = &change.registration;
    // The catalog ignores case but ACL rules do not, so check both the requested and the registered
    // spelling.
    let (registered, _) = index.as_registered(&node.name, &Part::Node);
    let mut needs = vec![
        Need::write(Kind::Node, node.name.clone()),
        Need::write(Kind::Node, registered.clone()),
    ];
    if action == Action::Register {
        let is_changed = |existing: &&Service| {
            let has_check = |id: &str| {
                existing
                    .checks
                    .iter()
                    .any(|check| check.id.eq_ignore_ascii_case(id))
            };
            service
                .iter()
                .any(|service| service.id.eq_ignore_ascii_case(&existing.id))
                || checks.iter().any(|wanted| {
                    let check = &wanted.check;
                    wanted.service_id.eq_ignore_ascii_case(&existing.id)
                        || has_check(if check.id.is_empty() {
                            &check.name
                        } else {
                            &check.id
                        })
                })
        };
        let existing = index
            .nodes_named(&registered)
            .flat_map(|node| index.on_node(node));
        let changed = existing
            .map(|instance| &*instance.service)
            .filter(is_changed);
        needs.extend(
            service
                .iter()
                .chain(changed)
                .map(|service| Need::write(Kind::Service, service.name.clone())),
        );
    }
    needs.dedup();
    needs
}

/// Applies the part of a change that does not have to be forwarded to another member.
async fn apply(
    node: &Node,
    registry: &Registry,
    action: Action,
    change: CatalogChange,
) -> Result<(), ApiError> {
    let services = node.services();
    let name = change.registration.node.name.clone();
    if action == Action::Register {
        if name != node.name() {
            return Ok(services
                .external()
                .register(change.registration)
                .await
                .map_err(RegistryError::from)?);
        }
        let service = change
            .registration
            .service
            .ok_or_else(|| managed_by_agent(&name))?;
        return Ok(registry.override_tags(&service.id, service.tags).await?);
    }
    change.ensure_deregistrable()?;
    let (name, part) = services
        .catalog()
        .read()
        .as_registered(&name, &change.part());
    // Consul accepts this, but the member's agent soon registers everything again.
    let is_only_on_live_member = {
        let index = services.catalog().read();
        let mut holders = index
            .nodes_named(&name)
            .filter(|node| index.has_part(node, &part))
            .peekable();
        holders.peek().is_some() && holders.all(|node| node.is_member() && !index.has_failed(&name))
    };
    if is_only_on_live_member {
        return Err(managed_by_agent(&name));
    }
    Ok(registry.deregister_external(&name, part).await?)
}

fn managed_by_agent(name: &str) -> ApiError {
    let reason = format!(
        "{name} is a live member, and only its agent can change its services; use /v1/agent/ there"
    );
    ApiError::new(StatusCode::FORBIDDEN, reason)
}

/// Whether the catalog shows the tags that were forwarded to a member.
fn has_arrived(index: &Index, wanted: &Registration) -> bool {
    index.node(&wanted.node.name).is_some_and(|node| {
        wanted.service.iter().all(|service| {
            let found = index.instance(node, &service.id);
            found.is_none_or(|found| found.service.tags == service.tags)
        })
    })
}

async fn forward(node: &Node, member: &str, body: &[u8]) -> Result<(), ApiError> {
    let request = Bytes::from([&[Action::Register as u8], body].concat());
    let response = node
        .call_service(member, CATALOG_SERVICE, request, FORWARD_TIMEOUT)
        .await;
    let response = response.map_err(|error| {
        ApiError::internal(format!(
            "only the agent of {member} can change this, and that failed: {error}"
        ))
    })?;
    let (status, text) = response.split_at_checked(2).unwrap_or_default();
    let status = <[u8; 2]>::try_from(status).map_or_default(u16::from_be_bytes);
    match StatusCode::from_u16(status) {
        Ok(StatusCode::OK) => Ok(()),
        Ok(status) => Err(ApiError::new(status, String::from_utf8_lossy(text))),
        Err(_) => Err(ApiError::internal(format!(
            "cannot read the response of {member}; it may run another release"
        ))),
    }
}

/// Applies the catalog changes that other members forward to this one, until the node stops. An
/// agent runs this task even if it does not serve HTTP: other members may change the tags of its
/// services.
pub async fn answer_members(node: Node, registry: Registry) {
    let mut calls = node.answer_calls(CATALOG_SERVICE);
    while let Some(call) = calls.next().await {
        let result = answer(&node, &registry, &call).await;
        let (status, text) = match &result {
            Ok(()) => (StatusCode::OK, ""),
            Err(refused) => (refused.status, &*refused.text),
        };
        call.answer([&status.as_u16().to_be_bytes(), text.as_bytes()].concat());
    }
}

async fn answer(node: &Node, registry: &Registry, call: &Call) -> Result<(), ApiError> {
    match call.body.split_first() {
        Some((first, body)) if *first == Action::Register as u8 => {
            let change = request::catalog_change(body)?;
            apply(node, registry, Action::Register, change).await
        }
        _ => Err(ApiError::not_implemented(
            "only registrations are forwarded to members",
        )),
    }
}
