//! Reads of `/v1/catalog/…`: services and nodes, regardless of their health.

use std::collections::BTreeMap;

use axum::Router;
use axum::extract::State;
use axum::routing::get;
use serde::Serialize;
use thane::access::Kind;
use thane::services::{Index, Instance, Subject, catalog};

use super::blocking;
use super::filter::fields;
use super::fingerprint::Fingerprint;
use super::reads::{self, Found, Read};
use super::records::{CatalogEntry, NodeEntry, ServiceEntry};
use super::selection::{Near, Selection};
use crate::error::Reply;
use crate::params::{Name, ensure_given};
use crate::{Api, ApiError};

pub(crate) fn routes() -> Router<Api> {
    let node = |form: Form| {
        get(
            async move |State(api): State<Api>, Name(name): Name, read: Read| {
                node(api, name, read, form).await
            },
        )
    };
    Router::new()
        .route("/v1/catalog/datacenters", get(datacenters))
        .route("/v1/catalog/services", get(services))
        .route("/v1/catalog/service/", get(service))
        .route("/v1/catalog/service/{*name}", get(service))
        .route("/v1/catalog/nodes", get(nodes))
        .route("/v1/catalog/node/", node(Form::ById))
        .route("/v1/catalog/node/{*name}", node(Form::ById))
        .route("/v1/catalog/node-services/", node(Form::List))
        .route("/v1/catalog/node-services/{*name}", node(Form::List))
        // Thane has no proxies or gateways.
        .route("/v1/catalog/connect/{*name}", get(reads::nothing))
        .route("/v1/catalog/gateway-services/{*name}", get(reads::nothing))
}

async fn datacenters(State(api): State<Api>) -> Reply {
    blocking::json(&api.datacenters().await?)
}

/// Hashes the fields of a node that `catalog/nodes` returns.
fn digest_of_node(node: &catalog::Node) -> Fingerprint {
    Fingerprint::new().text(&node.name).number(node.digest)
}

/// Hashes the fields of an instance that `catalog/service` returns.
fn digest(instance: &Instance) -> u64 {
    digest_of_node(&instance.node)
        .number(instance.digest)
        .finish()
}

async fn services(State(api): State<Api>, read: Read) -> Reply {
    let selection = Selection::read(&read.params, &read.principal);
    let filter = reads::filter(&read.params, &fields::CATALOG_SERVICE)?;
    let find = |index: &Index| {
        // Load balancers remove the services that are missing from this list.
        index.ensure_complete().map_err(ApiError::internal)?;
        let mut names: BTreeMap<_, Vec<_>> = BTreeMap::new();
        let mut listed = Vec::new();
        for instance in index.services().flat_map(|(_, instances)| instances) {
            let entry = || CatalogEntry::new(index, instance, &api.settings().datacenter);
            if selection.has_with_any_tags(instance) && reads::fits(filter.as_ref(), entry)? {
                listed.push(instance);
                let tags = names.entry(&instance.service.name).or_default();
                tags.extend(instance.service.tags.iter().map(String::as_str));
            }
        }
        let mut hash = Fingerprint::new();
        for (name, tags) in &mut names {
            tags.sort_unstable();
            tags.dedup();
            hash = tags
                .iter()
                .fold(hash.text(name).number(tags.len() as u64), |hash, tag| {
                    hash.text(tag)
                });
        }
        Ok(Found::one(&names, hash.finish())?.tracking(listed.into_iter()))
    };
    read.respond(&api, &[Subject::Names, Subject::Nodes], find)
        .await
}

async fn service(State(api): State<Api>, Name(name): Name, mut read: Read) -> Reply {
    ensure_given(&name, "service name")?;
    let selection = Selection::read(&read.params, &read.principal);
    let filter = reads::filter(&read.params, &fields::CATALOG_SERVICE)?;
    let near = Near::read(&api, &mut read).await;
    let find = |index: &Index| {
        let mut found: Vec<_> = index
            .service(&name)
            .filter(|instance| selection.has(instance))
            .collect();
        near.sort(&mut found, |it| &it.node);
        let datacenter = &api.settings().datacenter;
        let entry = |instance| {
            (
                digest(instance),
                CatalogEntry::new(index, instance, datacenter),
            )
        };
        Found::list(found.into_iter().map(entry), filter.as_ref())
    };
    read.respond(&api, &[Subject::service(&name)], find).await
}

async fn nodes(State(api): State<Api>, mut read: Read) -> Reply {
    let selection = Selection::read(&read.params, &read.principal);
    let filter = reads::filter(&read.params, &fields::NODE)?;
    let near = Near::read(&api, &mut read).await;
    let find = |index: &Index| {
        let mut found: Vec<_> = index
            .nodes()
            .filter(|node| selection.has_node(node))
            .collect();
        near.sort(&mut found, |it| it);
        let datacenter = &api.settings().datacenter;
        let entry = |node| {
            (
                digest_of_node(node).finish(),
                NodeEntry::new(index, node, datacenter),
            )
        };
        Found::list(found.into_iter().map(|node| entry(node)), filter.as_ref())
    };
    read.respond(&api, &[Subject::Nodes], find).await
}

/// A node with its services, as a map or as a list. Both are `null` for an unknown node.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct NodeWithServices<'a, Services> {
    node: Option<NodeEntry<'a>>,
    services: Option<Services>,
}

/// The two forms in which Consul returns the services of a node.
#[derive(Debug, Clone, Copy)]
enum Form {
    /// `catalog/node`
    ById,
    /// `catalog/node-services`
    List,
}

async fn node(api: Api, name: String, read: Read, form: Form) -> Reply {
    ensure_given(&name, "node name")?;
    let filter = reads::filter(&read.params, &fields::SERVICE)?;
    let find = |index: &Index| {
        let Some(node) = index
            .node(&name)
            .filter(|node| read.principal.sees(Kind::Node, &node.name))
        else {
            index.ensure_complete().map_err(ApiError::internal)?;
            let nothing = NodeWithServices::<()> {
                node: None,
                services: None,
            };
            return Found::one(&matches!(form, Form::List).then_some(nothing), 0);
        };
        let mut hash = digest_of_node(node);
        let mut services = BTreeMap::new();
        // Clients expect only the services that were registered on a node. In Consul, the built-in
        // `consul` service appears only on servers.
        for instance in index
            .on_node(node)
            .filter(|instance| !instance.service.is_agent_api())
        {
            let entry = ServiceEntry::listed(instance);
            if read.principal.sees_instance(instance) && reads::fits(filter.as_ref(), || &entry)? {
                hash = hash.number(instance.digest);
                services.insert(&*instance.service.id, entry);
            }
        }
        let node = Some(NodeEntry::new(index, node, &api.settings().datacenter));
        match form {
            Form::ById => Found::one(
                &NodeWithServices {
                    node,
                    services: Some(services),
                },
                hash.finish(),
            ),
            Form::List => {
                let services = Some(services.into_values().collect::<Vec<_>>());
                Found::one(&NodeWithServices { node, services }, hash.finish())
            }
        }
    };
    read.respond(&api, &[Subject::Node(name.as_str().into())], find)
        .await
}
