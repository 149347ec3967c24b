//! Reads of `/v1/catalog/…`: services and nodes, regardless of their health.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::routing::get;
use serde::Serialize;
use thane::access::Kind;
use thane::services::{Index, Instance, Subject, catalog};

use super::blocking;
use super::filter::fields;
use super::fingerprint::Fingerprint;
use super::parts::{Outputs, Part, Parts};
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
        let build = |service: &str| {
            let mut listed = Vec::new();
            for instance in index.service(service) {
                let entry = || CatalogEntry::new(index, instance, &api.settings().datacenter);
                if selection.has_with_any_tags(instance) && reads::fits(filter.as_ref(), entry)? {
                    listed.push(instance);
                }
            }
            Ok((!listed.is_empty()).then(|| Names::of(&listed)))
        };
        api.service_names()
            .with(&read, index, Outputs::Unused, build, Names::assemble)
    };
    read.respond(&api, &[Subject::Names, Subject::Nodes], find)
        .await
}

/// What one service contributes to `catalog/services`.
#[derive(Debug)]
pub(super) struct Names {
    /// Each spelling of its name, with the sorted tags of the instances that use it.
    tags: Vec<(String, Vec<String>)>,
    tracking: u64,
}

impl Names {
    fn of(instances: &[&Instance]) -> Self {
        let mut tags: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
        for Instance { service, .. } in instances {
            tags.entry(&service.name).or_default().extend(&service.tags);
        }
        let owned = tags
            .into_iter()
            .map(|(name, tags)| (name.clone(), tags.into_iter().cloned().collect()));
        Self {
            tags: owned.collect(),
            tracking: reads::tracking(instances.iter().copied()),
        }
    }

    fn assemble(parts: &Parts<Self>) -> Result<Found, ApiError> {
        let spellings = parts.by_name.values().flat_map(|part| &part.tags);
        let names: BTreeMap<_, _> = spellings.map(|(name, tags)| (name, tags)).collect();
        let mut hash = Fingerprint::new();
        for (name, tags) in &names {
            hash = hash.text(name).number(tags.len() as u64);
            hash = tags.iter().fold(hash, |hash, tag| hash.text(tag));
        }
        let tracking = parts.by_name.values().map(|part| part.tracking);
        Found::one(&names, tracking.fold(hash.finish(), u64::wrapping_add))
    }
}

impl Part for Names {
    fn all_names(index: &Index) -> Vec<Arc<str>> {
        index.services().map(|(name, _)| Arc::clone(name)).collect()
    }

    fn name_in(subject: &Subject) -> Option<&Arc<str>> {
        match subject {
            Subject::Service(name) => Some(name),
            _ => None,
        }
    }

    fn bytes(&self) -> usize {
        let texts = self
            .tags
            .iter()
            .flat_map(|(name, tags)| tags.iter().chain([name]));
        texts.map(String::len).sum()
    }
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
