//! `/v1/health/…`: instances with their checks, and checks alone.

use std::borrow::Cow;
use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::routing::get;
use thane::access::{Kind, Need, Principal};
use thane::services::{Check, Health, Index, Instance, Service, Subject, catalog};

use super::filter::{Filter, fields};
use super::fingerprint::Fingerprint;
use super::parts::{Outputs, Part};
use super::reads::{self, Elements, Found, Read};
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

    fn entry<'i>(&'i self, index: &'i Index, instance: &'i Instance) -> HealthEntry<'i> {
        HealthEntry::new(index, instance, self.datacenter, &self.selection.principal)
    }

    pub(super) fn instances<'i>(
        &self,
        index: &'i Index,
        service: &str,
    ) -> Result<Vec<Cow<'i, Instance>>, ApiError> {
        let found = index.list(index.service(service), |instance| {
            let entry = || self.entry(index, instance);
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
            .map(|it| (digest(it), criteria.entry(index, it)));
        Found::list(entries, None)
    };
    read.respond(&api, &[Subject::service(&name)], find).await
}

/// Pairs each check with a hash of its contents. The output is excluded, because it may contain a
/// timestamp.
fn with_digests<'a>(
    entries: impl Iterator<Item = CheckEntry<'a>>,
    checks: &'a [Check],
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
    reader: &'a Principal,
) -> impl Iterator<Item = (u64, CheckEntry<'a>)> {
    with_digests(
        CheckEntry::of_node(index, node, reader),
        &node.checks,
        (index, node),
        None,
    )
}

fn of_service<'a>(
    index: &'a Index,
    instance: &'a Instance,
    reader: &'a Principal,
) -> impl Iterator<Item = (u64, CheckEntry<'a>)> {
    let Instance { node, service, .. } = instance;
    with_digests(
        CheckEntry::of_service(index, instance, reader),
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
                .flat_map(|instance| of_service(index, instance, &read.principal)),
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
            .flat_map(|instance| of_service(index, instance, &read.principal));
        Found::list(
            node.into_iter()
                .flat_map(|node| of_node(index, node, &read.principal))
                .chain(of_services),
            filter.as_ref(),
        )
    };
    read.respond(&api, &[Subject::Node(name.as_str().into())], find)
        .await
}

async fn state(State(api): State<Api>, Name(state): Name, mut read: Read) -> Reply {
    ensure_given(&state, "check state")?;
    let selection = Selection::read(&read.params, &read.principal);
    let filter = reads::filter(&read.params, &fields::CHECK)?;
    let near = Near::read(&api, &mut read).await;
    let query = StateQuery {
        state: &state,
        selection,
        filter,
        principal: &read.principal,
    };
    let outputs = if query.filter.is_some() {
        Outputs::Filtered
    } else {
        Outputs::Shown
    };
    let find = |index: &Index| {
        index.ensure_complete().map_err(ApiError::internal)?;
        let build = |node: &str| query.checks_of(index, node);
        api.node_checks()
            .with(&read, index, outputs, build, |parts| {
                let mut nodes: Vec<_> = parts.by_name.iter().collect();
                near.sort_by_name(&mut nodes, |(name, _)| name);
                let elements: Vec<_> = nodes.into_iter().map(|(_, checks)| &checks.0).collect();
                Ok(Elements::concat(&elements).into())
            })
    };
    // Checks have the tags of their services.
    read.respond(
        &api,
        &[Subject::Checks, Subject::Names, Subject::Nodes],
        find,
    )
    .await
}

/// What one node contributes to `health/state`.
#[derive(Debug)]
pub(super) struct NodeChecks(Elements);

impl Part for NodeChecks {
    fn all_names(index: &Index) -> Vec<Arc<str>> {
        index.nodes().map(|node| Arc::clone(&node.name)).collect()
    }

    fn name_in(subject: &Subject) -> Option<&Arc<str>> {
        match subject {
            Subject::Node(name) => Some(name),
            _ => None,
        }
    }

    fn bytes(&self) -> usize {
        self.0.bytes()
    }
}

struct StateQuery<'a> {
    state: &'a str,
    selection: Selection,
    filter: Option<Filter>,
    principal: &'a Principal,
}

impl StateQuery<'_> {
    fn checks_of(&self, index: &Index, name: &str) -> Result<Option<NodeChecks>, ApiError> {
        let health = Health::parse(self.state);
        let is_wanted = |check: &Check| self.state == "any" || health == Some(check.health);
        let filter = self.filter.as_ref();

        let mut found = Elements::default();
        for node in index
            .nodes_named(name)
            .filter(|node| self.selection.has_node(node))
        {
            let own = node.checks.iter().zip(of_node(index, node, self.principal));
            found.extend(
                own.filter(|(check, _)| is_wanted(check)).map(|(_, it)| it),
                filter,
            )?;

            let instances = index
                .on_node(node)
                .filter(|instance| self.principal.sees_instance(instance))
                .filter(|instance| instance.service.checks.iter().any(is_wanted));
            for instance in instances {
                let checks =
                    instance
                        .service
                        .checks
                        .iter()
                        .zip(of_service(index, instance, self.principal));
                found.extend(
                    checks
                        .filter(|(check, _)| is_wanted(check))
                        .map(|(_, it)| it),
                    filter,
                )?;
                found.hash = found
                    .hash
                    .wrapping_add(reads::tracking([instance].into_iter()));
            }
        }
        // An instance counts for the hash even if the filter rejects its checks.
        Ok((found.bytes() > 0 || found.hash != 0).then_some(NodeChecks(found)))
    }
}
