//! `/v1/health/…`: instances with their checks, and checks alone.

use std::borrow::Cow;

use axum::Router;
use axum::extract::State;
use axum::routing::get;
use thane::access::{Kind, Need, Principal};
use thane::services::{Health, Index, Instance, Service, Subject, catalog};

use super::filter::{Filter, fields};
use super::fingerprint::Fingerprint;
use super::reads::{self, Found, Read};
use super::records::{CheckEntry, HealthEntry};
use super::selection::{Near, Selection};
use crate::error::Reply;
use crate::params::{Name, ensure_given};
use crate::{Api, ApiError, Params};

pub(crate) fn routes() -> Router<Api> {
    Router::new()
        .route("/v1/health/service/", get(service))
        .route("/v1/health/service/{*name}", get(service))
        .route("/v1/health/checks/", get(checks))
        .route("/v1/health/checks/{*name}", get(checks))
        .route("/v1/health/state/", get(state))
        .route("/v1/health/state/{*name}", get(state))
        .route("/v1/health/node/", get(node))
        .route("/v1/health/node/{*name}", get(node))
        // Thane has no proxies or gateways.
        .route("/v1/health/connect/{*name}", get(reads::nothing))
        .route("/v1/health/ingress/{*name}", get(reads::nothing))
}

/// Hashes the fields of an instance that `health/service` returns.
pub(crate) fn digest(instance: &Instance) -> u64 {
    let Instance {
        node,
        digest,
        health_digest,
        ..
    } = instance;
    let of_node = Fingerprint::new()
        .text(&node.name)
        .number(node.digest)
        .number(node.health_digest);
    of_node.number(*digest).number(*health_digest).finish()
}

/// The parameters that select instances: `tag`, `node-meta`, `passing` and `filter`.
#[derive(Debug)]
pub(super) struct Criteria<'a> {
    selection: Selection,
    only_passing: bool,
    filter: Option<Filter>,
    datacenter: &'a str,
}

impl<'a> Criteria<'a> {
    pub(super) fn read(
        api: &'a Api,
        params: &Params,
        principal: &Principal,
    ) -> Result<Self, ApiError> {
        Ok(Self {
            selection: Selection::read(params, principal),
            only_passing: params.flag("passing")?.unwrap_or(false),
            filter: reads::filter(params, &fields::INSTANCE)?,
            datacenter: &api.settings().datacenter,
        })
    }

    pub(super) fn instances<'i>(
        &self,
        index: &'i Index,
        service: &str,
    ) -> Result<Vec<Cow<'i, Instance>>, ApiError> {
        let found = index.list(index.service(service), |instance| {
            let entry = || HealthEntry::new(index, instance, self.datacenter);
            self.selection.has(instance)
                && (!self.only_passing || instance.health() == Health::Passing)
                && reads::fits(self.filter.as_ref(), entry).unwrap_or(false)
        });
        found.map_err(ApiError::internal)
    }
}

async fn service(State(api): State<Api>, Name(name): Name, mut read: Read) -> Reply {
    ensure_given(&name, "service name")?;
    if read.is_strict {
        read.principal.require(Need::read(Kind::Service, &name))?;
    }
    let criteria = Criteria::read(&api, &read.params, &read.principal)?;
    let near = Near::read(&api, &mut read).await;
    let find = |index: &Index| {
        let mut found = criteria.instances(index, &name)?;
        near.sort(&mut found, |it| &it.node);
        let entries = found
            .iter()
            .map(|it| (digest(it), HealthEntry::new(index, it, criteria.datacenter)));
        Found::list(entries, None)
    };
    read.respond(&api, &[Subject::service(&name)], find).await
}

/// Pairs each check with a hash of its contents. The output is excluded, because it may contain a
/// timestamp.
fn with_digests<'a>(
    entries: impl Iterator<Item = CheckEntry<'a>>,
    checks: &'a [thane::services::Check],
    (index, node): (&'a Index, &'a catalog::Node),
    service: Option<&'a Service>,
) -> impl Iterator<Item = (u64, CheckEntry<'a>)> {
    let of_service = service.into_iter().flat_map(|service| {
        [&service.id, &service.name]
            .into_iter()
            .chain(&service.tags)
    });
    let about = of_service.fold(Fingerprint::new().text(&node.name), |hash, text| {
        hash.text(text)
    });
    checks
        .iter()
        .map(move |check| {
            let texts = [
                &*check.id,
                &check.name,
                &check.notes,
                &check.kind,
                check.health.as_str(),
            ];
            texts
                .into_iter()
                .chain(index.check_definition(node, &check.id))
                .fold(about, Fingerprint::text)
                .finish()
        })
        .zip(entries)
}

fn of_node<'a>(
    index: &'a Index,
    node: &'a catalog::Node,
) -> impl Iterator<Item = (u64, CheckEntry<'a>)> {
    with_digests(
        CheckEntry::of_node(index, node),
        &node.checks,
        (index, node),
        None,
    )
}

fn of_service<'a>(
    index: &'a Index,
    instance: &'a Instance,
) -> impl Iterator<Item = (u64, CheckEntry<'a>)> {
    let Instance { node, service, .. } = instance;
    with_digests(
        CheckEntry::of_service(index, instance),
        &service.checks,
        (index, node),
        Some(service),
    )
}

async fn checks(State(api): State<Api>, Name(name): Name, mut read: Read) -> Reply {
    ensure_given(&name, "service name")?;
    let selection = Selection::read(&read.params, &read.principal);
    let filter = reads::filter(&read.params, &fields::CHECK)?;
    let near = Near::read(&api, &mut read).await;
    let find = |index: &Index| {
        let mut found: Vec<_> = index
            .service(&name)
            .filter(|instance| selection.has_with_any_tags(instance))
            .collect();
        near.sort(&mut found, |it| &it.node);
        Found::list(
            found
                .into_iter()
                .flat_map(|instance| of_service(index, instance)),
            filter.as_ref(),
        )
    };
    read.respond(&api, &[Subject::service(&name)], find).await
}

async fn node(State(api): State<Api>, Name(name): Name, read: Read) -> Reply {
    ensure_given(&name, "node name")?;
    let filter = reads::filter(&read.params, &fields::CHECK)?;
    let find = |index: &Index| {
        let node = index
            .node(&name)
            .filter(|node| read.principal.sees(Kind::Node, &node.name));
        let of_services = node
            .into_iter()
            .flat_map(|it| index.on_node(it))
            .filter(|instance| read.principal.sees_instance(instance))
            .flat_map(|instance| of_service(index, instance));
        Found::list(
            node.into_iter()
                .flat_map(|node| of_node(index, node))
                .chain(of_services),
            filter.as_ref(),
        )
    };
    read.respond(&api, &[Subject::Node(name.as_str().into())], find)
        .await
}

async fn state(State(api): State<Api>, Name(state): Name, mut read: Read) -> Reply {
    ensure_given(&state, "check state")?;
    let health = Health::parse(&state);
    let selection = Selection::read(&read.params, &read.principal);
    let filter = reads::filter(&read.params, &fields::CHECK)?;
    let near = Near::read(&api, &mut read).await;
    let find = |index: &Index| {
        index.ensure_complete().map_err(ApiError::internal)?;
        let is_wanted = |health_of: Health| state == "any" || health == Some(health_of);
        let mut nodes: Vec<_> = index
            .nodes()
            .filter(|node| selection.has_node(node))
            .collect();
        near.sort(&mut nodes, |it| it);
        let checks = nodes.into_iter().flat_map(|node| {
            let own = node
                .checks
                .iter()
                .map(|it| it.health)
                .zip(of_node(index, node));
            let instances = index
                .on_node(node)
                .filter(|instance| read.principal.sees_instance(instance));
            let of_services = instances.flat_map(|instance| {
                instance
                    .service
                    .checks
                    .iter()
                    .map(|it| it.health)
                    .zip(of_service(index, instance))
            });
            own.chain(of_services)
        });
        let found = Found::list(
            checks
                .filter(|(health, _)| is_wanted(*health))
                .map(|(_, it)| it),
            filter.as_ref(),
        )?;
        let listed = index.instances().filter(|it| {
            it.service
                .checks
                .iter()
                .any(|check| is_wanted(check.health))
                && selection.has_with_any_tags(it)
        });
        Ok(found.tracking(listed))
    };
    // Checks have the tags of their services.
    read.respond(
        &api,
        &[Subject::Checks, Subject::Names, Subject::Nodes],
        find,
    )
    .await
}
