//! A target list for `http_sd_configs`. It has the labels of `consul_sd_configs`, so existing
//! relabeling rules keep working.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use serde::Serialize;
use thane::CollectExt;
use thane::services::{Index, Instance};

use crate::ApiError;
use crate::consul::health::Criteria;
use crate::consul::records::tagged_addresses_of;
use crate::consul::{blocking, reads};
use crate::error::Reply;
use crate::params::ApiRequest;

#[derive(Debug, Serialize)]
struct Target {
    targets: [String; 1],
    labels: BTreeMap<String, String>,
}

/// The parameters `service` (repeatable), `tag`, `node-meta`, `passing` and `filter` select the
/// instances.
pub(super) async fn targets(
    ApiRequest {
        api,
        principal,
        params,
        ..
    }: ApiRequest,
) -> Reply {
    let criteria = Criteria::read(&api, &params, &principal)?;
    let services = api.node().services();
    services.loaded().await.map_err(ApiError::internal)?;
    let index = services
        .catalog()
        .read_loaded()
        .map_err(ApiError::internal)?;
    let is_named = params.has("service");
    let names: Vec<&str> = if is_named {
        let mut seen = BTreeSet::new();
        params
            .all("service")
            .filter(|name| seen.insert(name.to_lowercase()))
            .collect()
    } else {
        index.ensure_complete().map_err(ApiError::internal)?;
        index.services().map(|(name, _)| &**name).collect()
    };

    let mut targets = Vec::new();
    for name in names {
        let instances = criteria.instances(&index, name)?;
        let listed = instances
            .iter()
            .filter(|instance| is_named || !instance.service.is_agent_api());
        targets.extend(listed.map(|instance| target(&index, instance, &api.settings().datacenter)));
    }
    drop(index);
    let freshness = services.catalog().freshness();
    reads::with_age(&api, &params, blocking::json(&targets)?, freshness)
}

fn target(index: &Index, instance: &Instance, datacenter: &str) -> Target {
    let Instance { node, service, .. } = instance;
    let address = instance.address();
    let target = match address.parse() {
        Ok(IpAddr::V6(address)) => format!("[{address}]:{}", service.port),
        _ => format!("{address}:{}", service.port),
    };
    // Surround each tag with commas, so that a pattern such as `.*,v1,.*` matches it.
    let tags = format!(",{},", service.tags.join(","));
    let port = service.port.to_string();
    let plain = [
        ("address", node.address.as_str()),
        ("dc", datacenter),
        ("health", health(instance)),
        ("node", &node.name),
        ("service", &service.name),
        ("service_address", &service.address),
        ("service_id", &service.id),
        ("service_port", &port),
        ("tags", &tags),
    ];
    let mut labels = plain
        .into_iter()
        .map(|(name, value)| (format!("__meta_consul_{name}"), value.to_owned()))
        .collect_map();
    let mut add = |kind: &str, name: &str, value: &str| {
        labels.insert(
            format!("__meta_consul_{kind}_{}", label(name)),
            value.to_owned(),
        );
    };
    node.meta
        .iter()
        .for_each(|(name, value)| add("metadata", name, value));
    service
        .meta
        .iter()
        .for_each(|(name, value)| add("service_metadata", name, value));
    for (name, address) in tagged_addresses_of(index, node).unwrap_or_default() {
        add("tagged_address", name, address);
    }
    Target {
        targets: [target],
        labels,
    }
}

/// Aggregates checks as Consul clients do, with maintenance as a separate status.
fn health(instance: &Instance) -> &'static str {
    let mut checks = instance.node.checks.iter().chain(&instance.service.checks);
    let is_maintenance =
        |id: &str| id == "_node_maintenance" || id.starts_with("_service_maintenance:");
    if checks.any(|check| is_maintenance(&check.id)) {
        "maintenance"
    } else {
        instance.health().as_str()
    }
}

/// Converts a name to a valid label name.
fn label(name: &str) -> String {
    name.chars()
        .map(|character| {
            if character.is_ascii_alphanumeric() {
                character
            } else {
                '_'
            }
        })
        .collect()
}
