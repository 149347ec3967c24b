//! Envoy's endpoint discovery over REST: each cluster of type `EDS` gets the instances of the
//! service that has the same name.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use thane::access::Principal;
use thane::services::{Health, Index, Instance};

use crate::ApiError;
use crate::Params;
use crate::consul::fingerprint::Fingerprint;
use crate::consul::{blocking, reads};
use crate::error::Reply;
use crate::params::{ApiRequest, Content};

const ASSIGNMENT: &str = "type.googleapis.com/envoy.config.endpoint.v3.ClusterLoadAssignment";
/// Maximum number of clusters in one request.
const CLUSTERS_MAX: usize = 4096;
/// The member tags that give a member's location.
const REGION: &str = "region";
const ZONE: &str = "zone";

/// The relevant fields of a `DiscoveryRequest`. Protocol Buffers allow both spellings of the names.
#[derive(Debug, Deserialize)]
struct Request {
    #[serde(alias = "resourceNames", default)]
    resource_names: Vec<String>,
    #[serde(alias = "typeUrl", default)]
    type_url: String,
}

#[derive(Debug, Serialize)]
struct Answer {
    version_info: String,
    resources: Vec<Assignment>,
    type_url: &'static str,
}

#[derive(Debug, Serialize)]
struct Assignment {
    #[serde(rename = "@type")]
    kind: &'static str,
    cluster_name: String,
    endpoints: Vec<LocalityEndpoints>,
}

#[derive(Debug, Serialize)]
struct LocalityEndpoints {
    locality: Locality,
    lb_endpoints: Vec<LbEndpoint>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize)]
struct Locality {
    #[serde(skip_serializing_if = "String::is_empty")]
    region: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    zone: String,
}

#[derive(Debug, Serialize)]
struct LbEndpoint {
    endpoint: Endpoint,
    health_status: &'static str,
    load_balancing_weight: u32,
}

#[derive(Debug, Serialize)]
struct Endpoint {
    address: Address,
}

#[derive(Debug, Serialize)]
struct Address {
    socket_address: SocketAddress,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
struct SocketAddress {
    address: IpAddr,
    port_value: u16,
}

pub(super) async fn endpoints(
    ApiRequest { api, principal, .. }: ApiRequest,
    Content(body): Content,
) -> Reply {
    let request: Request = serde_json::from_slice(&body).map_err(|error| {
        ApiError::bad_request(format!(
            "The body is not a valid JSON DiscoveryRequest: {error}"
        ))
    })?;
    if !matches!(request.type_url.as_str(), "" | ASSIGNMENT) {
        return Err(ApiError::bad_request(format!(
            "The only supported resource type is {ASSIGNMENT}"
        )));
    }
    if request.resource_names.len() > CLUSTERS_MAX {
        return Err(ApiError::bad_request(format!(
            "A request can name at most {CLUSTERS_MAX} clusters"
        )));
    }
    let services = api.node().services();
    services.loaded().await.map_err(ApiError::internal)?;
    let index = services
        .catalog()
        .read_loaded()
        .map_err(ApiError::internal)?;
    let mut seen = BTreeSet::new();
    let names = request
        .resource_names
        .into_iter()
        .filter(|name| seen.insert(name.clone()));
    let resources = names
        .map(|name| assignment(&index, &principal, name))
        .collect::<Result<Vec<_>, _>>()?;
    drop(index);
    // Envoy applies a response only if its version has changed.
    let contents = serde_json::to_vec(&resources).map_err(ApiError::internal)?;
    let version_info = format!("{:016x}", Fingerprint::new().bytes(&contents).finish());
    let response = blocking::json(&Answer {
        version_info,
        resources,
        type_url: ASSIGNMENT,
    })?;
    reads::with_age(
        &api,
        &Params::parse(""),
        response,
        services.catalog().freshness(),
    )
}

/// Lists the instances that may receive traffic. An unknown service gets an empty list, because
/// Envoy would keep waiting for a cluster that is missing from the response.
///
/// Critical instances are omitted rather than marked as unhealthy. If they were the majority, Envoy
/// would enter its panic mode and send traffic to them.
fn assignment(
    index: &Index,
    principal: &Principal,
    cluster_name: String,
) -> Result<Assignment, ApiError> {
    let visible = index
        .service(&cluster_name)
        .filter(|instance| principal.sees_instance(instance));
    let usable = index.select(visible, |instance| {
        instance.health() != Health::Critical && address(instance).is_some()
    });
    let mut usable = usable.map_err(ApiError::internal)?;
    // Envoy keeps only one entry per address, so put the healthiest instance first.
    usable.sort_by_key(|instance| instance.health());
    let mut addresses = BTreeSet::new();
    let mut localities: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for instance in &usable {
        if let Some(address) = address(instance).filter(|address| addresses.insert(*address)) {
            localities
                .entry(locality(instance))
                .or_default()
                .push(endpoint(instance, address));
        }
    }
    let endpoints = localities.into_iter();
    let endpoints = endpoints.map(|(locality, lb_endpoints)| LocalityEndpoints {
        locality,
        lb_endpoints,
    });
    Ok(Assignment {
        kind: ASSIGNMENT,
        cluster_name,
        endpoints: endpoints.collect(),
    })
}

/// Returns `None` if the instance has a hostname instead of an IP address, or has no port. In
/// either case, Envoy would reject the whole response.
fn address(instance: &Instance) -> Option<SocketAddress> {
    let port_value = u16::try_from(instance.service.port)
        .ok()
        .filter(|port| *port > 0)?;
    Some(SocketAddress {
        address: instance.address().parse().ok()?,
        port_value,
    })
}

/// Returns the service's locality, falling back to the locality of its member.
fn locality(instance: &Instance) -> Locality {
    let tag = |name| instance.node.meta.get(name).map_or("", String::as_str);
    let own = &instance.service.locality;
    let (region, zone) = if own.is_empty() {
        (tag(REGION), tag(ZONE))
    } else {
        (&*own.region, &*own.zone)
    };
    Locality {
        region: region.to_owned(),
        zone: zone.to_owned(),
    }
}

fn endpoint(instance: &Instance, socket_address: SocketAddress) -> LbEndpoint {
    let weights = instance.service.weights;
    let (health_status, weight) = if instance.health() == Health::Passing {
        ("HEALTHY", weights.passing)
    } else {
        ("DEGRADED", weights.warning)
    };
    LbEndpoint {
        endpoint: Endpoint {
            address: Address { socket_address },
        },
        health_status,
        // Envoy rejects a weight of 0.
        load_balancing_weight: u32::try_from(weight.max(1)).unwrap_or(u32::MAX),
    }
}
