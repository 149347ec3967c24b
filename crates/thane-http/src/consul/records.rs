//! Nodes, services and checks in Consul's JSON format.

use std::collections::BTreeMap;
use std::net::IpAddr;

use aws_lc_rs::digest::{SHA256, digest};
use serde::Serialize;
use serde_json::{Map, Value};
use thane::CollectExt;
use thane::access::{Kind, Level, Principal};
use thane::services::external::ExternalNode;
use thane::services::prepared::Match;
use thane::services::{
    Check, Index, Instance, Locality, Service, ServiceAddress, Weights, catalog,
};

use super::blocking::index;

/// Returns a node's ID: a UUID derived from its name, so that all members report the same ID.
pub(crate) fn node_id(name: &str) -> String {
    let hash = digest(&SHA256, name.as_bytes());
    let mut id: [u8; 16] = std::array::from_fn(|at| hash.as_ref()[at]);
    // Version 8 of RFC 9562: a custom UUID.
    (id[6], id[8]) = (id[6] & 0x0f | 0x80, id[8] & 0x3f | 0x80);
    let hex = format!("{:032x}", u128::from_be_bytes(id));
    [
        &hex[..8],
        &hex[8..12],
        &hex[12..16],
        &hex[16..20],
        &hex[20..],
    ]
    .join("-")
}

/// A node, as `catalog/nodes` lists it.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct NodeEntry<'a> {
    #[serde(rename = "ID")]
    id: String,
    node: &'a str,
    address: &'a str,
    datacenter: &'a str,
    tagged_addresses: Option<BTreeMap<&'a str, &'a str>>,
    meta: Option<&'a BTreeMap<String, String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    locality: Option<&'a BTreeMap<String, String>>,
    create_index: u64,
    modify_index: u64,
}

impl<'a> NodeEntry<'a> {
    pub(crate) fn new(catalog: &'a Index, node: &'a catalog::Node, datacenter: &'a str) -> Self {
        Self::with_details(node, catalog.external_node(node), datacenter)
    }

    fn with_details(
        node: &'a catalog::Node,
        external: Option<&'a ExternalNode>,
        datacenter: &'a str,
    ) -> Self {
        Self {
            id: match external {
                Some(external) => external.id.clone(),
                None if node.is_member() => node_id(&node.name),
                None => String::new(),
            },
            node: &node.name,
            address: &node.address,
            datacenter,
            tagged_addresses: node_addresses(node, external),
            locality: external
                .map(|external| &external.locality)
                .filter(|locality| !locality.is_empty()),
            meta: Some(&node.meta).filter(|meta| node.is_member() || !meta.is_empty()),
            create_index: index(node.created, 0),
            modify_index: index(node.changed, 0),
        }
    }
}

/// The addresses of a node by name.
pub(crate) fn tagged_addresses_of<'a>(
    catalog: &'a Index,
    node: &'a catalog::Node,
) -> Option<BTreeMap<&'a str, &'a str>> {
    node_addresses(node, catalog.external_node(node))
}

fn node_addresses<'a>(
    node: &'a catalog::Node,
    external: Option<&'a ExternalNode>,
) -> Option<BTreeMap<&'a str, &'a str>> {
    if let Some(external) = external.filter(|external| !external.tagged_addresses.is_empty()) {
        return Some(
            external
                .tagged_addresses
                .iter()
                .map(|(name, address)| (&**name, &**address))
                .collect_map(),
        );
    }
    let names = match node.address.parse() {
        _ if !node.is_member() => return None,
        Ok(IpAddr::V6(_)) => ["lan", "lan_ipv6", "wan", "wan_ipv6"],
        _ => ["lan", "lan_ipv4", "wan", "wan_ipv4"],
    };
    Some(
        names
            .into_iter()
            .map(|name| (name, node.address.as_str()))
            .collect_map(),
    )
}

/// An address with its port.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct AddressEntry<'a> {
    address: &'a str,
    port: i64,
}

type Addresses<'a> = BTreeMap<&'a str, AddressEntry<'a>>;

/// Returns the tagged addresses, including the LAN and WAN entries derived from the service's main
/// address.
fn tagged_addresses(service: &Service) -> Addresses<'_> {
    let names = match service.address.parse() {
        Ok(IpAddr::V4(_)) => &["lan_ipv4", "wan_ipv4"][..],
        Ok(IpAddr::V6(_)) => &["lan_ipv6", "wan_ipv6"],
        Err(_) => &[],
    };
    let own = names.iter().map(|name| {
        (
            *name,
            AddressEntry {
                address: &service.address,
                port: service.port,
            },
        )
    });
    let given = service.tagged_addresses.iter();
    let given = given.map(|(name, ServiceAddress { address, port })| {
        (
            name.as_str(),
            AddressEntry {
                address,
                port: *port,
            },
        )
    });
    own.chain(given).collect_map()
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct WeightsEntry {
    passing: i64,
    warning: i64,
}

impl From<Weights> for WeightsEntry {
    fn from(Weights { passing, warning }: Weights) -> Self {
        Self { passing, warning }
    }
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct LocalityEntry<'a> {
    region: &'a str,
    zone: &'a str,
}

/// An object without fields.
#[derive(Debug, Serialize)]
struct Nothing {}

/// The proxy fields of a service that has no proxy.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct Proxy {
    mesh_gateway: Nothing,
    expose: Nothing,
}

const NO_PROXY: Proxy = Proxy {
    mesh_gateway: Nothing {},
    expose: Nothing {},
};

/// A service in the format of `agent/services` and `health/service`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct ServiceEntry<'a> {
    #[serde(skip_serializing_if = "str::is_empty")]
    kind: &'a str,
    #[serde(rename = "ID")]
    id: &'a str,
    service: &'a str,
    tags: &'a [String],
    meta: Option<&'a BTreeMap<String, String>>,
    port: i64,
    address: &'a str,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    tagged_addresses: Addresses<'a>,
    #[serde(skip_serializing_if = "str::is_empty")]
    socket_path: &'a str,
    weights: WeightsEntry,
    enable_tag_override: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    locality: Option<LocalityEntry<'a>>,
    #[serde(flatten, skip_serializing_if = "Option::is_none")]
    listed: Option<Listed>,
}

/// The fields that only the catalog returns for a service.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct Listed {
    proxy: Proxy,
    connect: Nothing,
    create_index: u64,
    modify_index: u64,
}

impl<'a> ServiceEntry<'a> {
    /// A service of this member, as it was registered.
    pub(crate) fn own(service: &'a Service) -> Self {
        Self {
            kind: &service.kind,
            id: &service.id,
            service: &service.name,
            tags: &service.tags,
            meta: Some(&service.meta),
            port: service.port,
            address: &service.address,
            tagged_addresses: tagged_addresses(service),
            socket_path: &service.socket_path,
            locality: Some(&service.locality)
                .filter(|locality| !locality.is_empty())
                .map(|Locality { region, zone }| LocalityEntry { region, zone }),
            weights: service.weights.into(),
            enable_tag_override: service.enable_tag_override,
            listed: None,
        }
    }

    pub(crate) fn listed(instance: &'a Instance) -> Self {
        let create_index = index(instance.created, 0);
        let modify_index = index(instance.changed, 0);
        let mut own = Self::own(&instance.service);
        let is_given = |name: &str| instance.service.tagged_addresses.contains_key(name);
        // Add derived tagged addresses only for services of members. For an external service,
        // Terraform would report them as an unexpected change.
        own.tagged_addresses
            .retain(|name, _| instance.node.is_member() || is_given(name));
        Self {
            meta: own
                .meta
                .filter(|meta| instance.node.is_member() || !meta.is_empty()),
            listed: Some(Listed {
                proxy: NO_PROXY,
                connect: Nothing {},
                create_index,
                modify_index,
            }),
            ..own
        }
    }
}

/// A check. Node checks have no service.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct CheckEntry<'a> {
    node: &'a str,
    #[serde(rename = "CheckID")]
    id: &'a str,
    name: &'a str,
    status: &'a str,
    notes: &'a str,
    output: &'a str,
    #[serde(rename = "ServiceID")]
    service_id: &'a str,
    service_name: &'a str,
    service_tags: &'a [String],
    #[serde(rename = "Type")]
    kind: &'a str,
    definition: Map<String, Value>,
    create_index: u64,
    modify_index: u64,
}

impl<'a> CheckEntry<'a> {
    /// Builds the entry for a node check, or for a check of this service. `changed` is in
    /// milliseconds since 1970.
    pub(crate) fn new(
        check: &'a Check,
        node: &'a str,
        service: Option<&'a Service>,
        created: u64,
        changed: u64,
    ) -> Self {
        Self {
            node,
            id: &check.id,
            name: &check.name,
            status: check.health.as_str(),
            notes: &check.notes,
            output: &check.output,
            service_id: service.map_or("", |it| &it.id),
            service_name: service.map_or("", |it| &it.name),
            service_tags: service.map_or(&[], |it| &it.tags),
            kind: &check.kind,
            definition: Map::new(),
            create_index: index(created, 0),
            modify_index: index(changed, 0),
        }
    }

    pub(crate) fn of_node(
        catalog: &'a Index,
        node: &'a catalog::Node,
        reader: &'a Principal,
    ) -> impl Iterator<Item = Self> {
        let entry = |check| Self::new(check, &node.name, None, node.created, node.changed);
        node.checks
            .iter()
            .map(entry)
            .map(|entry| entry.with_definition(catalog, node, reader))
    }

    pub(crate) fn of_service(
        catalog: &'a Index,
        instance: &'a Instance,
        reader: &'a Principal,
    ) -> impl Iterator<Item = Self> {
        let Instance {
            node,
            service,
            created,
            changed,
            ..
        } = instance;
        let entry = |check| Self::new(check, &node.name, Some(&**service), *created, *changed);
        service
            .checks
            .iter()
            .map(entry)
            .map(|entry| entry.with_definition(catalog, node, reader))
    }

    fn with_definition(
        mut self,
        catalog: &Index,
        node: &catalog::Node,
        reader: &Principal,
    ) -> Self {
        if let Some(definition) = catalog.check_definition(node, self.id) {
            self.definition = serde_json::from_str(definition).unwrap_or_default();
            if !reader.may(Kind::Node, &node.name, Level::Write) {
                remove_secrets(&mut self.definition);
            }
        }
        self
    }
}

/// Removes the parts of an external check's definition that can have credentials.
fn remove_secrets(definition: &mut Map<String, Value>) {
    definition.retain(|key, _| !["Body", "Header", "ScriptArgs"].contains(&key.as_str()));
    if let Some(Value::String(url)) = definition.get_mut("HTTP") {
        *url = thane_services::without_secrets(url);
    }
}

/// An instance in the format of `health/service`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct HealthEntry<'a> {
    node: NodeEntry<'a>,
    service: ServiceEntry<'a>,
    checks: Vec<CheckEntry<'a>>,
}

impl<'a> HealthEntry<'a> {
    pub(crate) fn new(
        catalog: &'a Index,
        instance: &'a Instance,
        datacenter: &'a str,
        reader: &'a Principal,
    ) -> Self {
        Self {
            node: NodeEntry::new(catalog, &instance.node, datacenter),
            service: ServiceEntry::listed(instance),
            checks: CheckEntry::of_node(catalog, &instance.node, reader)
                .chain(CheckEntry::of_service(catalog, instance, reader))
                .collect(),
        }
    }

    /// Builds the entry for a result of a prepared query, which may come from the catalog of
    /// another cell.
    pub(crate) fn of_match(
        Match {
            instance, external, ..
        }: &'a Match,
        datacenter: &'a str,
    ) -> Self {
        let Instance {
            node,
            service,
            created,
            changed,
            ..
        } = instance;
        let of_node = |check| CheckEntry::new(check, &node.name, None, node.created, node.changed);
        let of_service =
            |check| CheckEntry::new(check, &node.name, Some(&**service), *created, *changed);
        Self {
            node: NodeEntry::with_details(node, external.as_ref(), datacenter),
            service: ServiceEntry::listed(instance),
            checks: node
                .checks
                .iter()
                .map(of_node)
                .chain(service.checks.iter().map(of_service))
                .collect(),
        }
    }
}

/// An instance in the format of `catalog/service`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct CatalogEntry<'a> {
    #[serde(rename = "ID")]
    id: String,
    node: &'a str,
    address: &'a str,
    datacenter: &'a str,
    tagged_addresses: Option<BTreeMap<&'a str, &'a str>>,
    node_meta: Option<&'a BTreeMap<String, String>>,
    service_kind: &'a str,
    #[serde(rename = "ServiceID")]
    service_id: &'a str,
    service_name: &'a str,
    service_tags: &'a [String],
    service_address: &'a str,
    service_tagged_addresses: Addresses<'a>,
    service_weights: WeightsEntry,
    service_meta: Option<&'a BTreeMap<String, String>>,
    service_port: i64,
    #[serde(skip_serializing_if = "str::is_empty")]
    service_socket_path: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    service_locality: Option<LocalityEntry<'a>>,
    service_enable_tag_override: bool,
    service_proxy: Proxy,
    service_connect: Nothing,
    create_index: u64,
    modify_index: u64,
}

impl<'a> CatalogEntry<'a> {
    pub(crate) fn new(catalog: &'a Index, instance: &'a Instance, datacenter: &'a str) -> Self {
        let NodeEntry {
            id,
            node,
            address,
            tagged_addresses,
            meta,
            ..
        } = NodeEntry::new(catalog, &instance.node, datacenter);
        let service = ServiceEntry::listed(instance);
        Self {
            id,
            node,
            address,
            datacenter,
            tagged_addresses,
            node_meta: meta,
            service_kind: service.kind,
            service_id: service.id,
            service_name: service.service,
            service_tags: service.tags,
            service_address: service.address,
            service_tagged_addresses: service.tagged_addresses,
            service_weights: service.weights,
            service_meta: service.meta,
            service_port: service.port,
            service_socket_path: service.socket_path,
            service_locality: service.locality,
            service_enable_tag_override: service.enable_tag_override,
            service_proxy: NO_PROXY,
            service_connect: Nothing {},
            create_index: index(instance.created, 0),
            modify_index: index(instance.changed, 0),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_members_derive_the_same_id_from_a_name() {
        assert_eq!(
            node_id("db-1"),
            "68150cfc-45bd-82a7-a166-bb670b0a71ae",
            "the hash must be stable across versions"
        );
        assert_ne!(node_id("db-1"), node_id("db-2"));
    }
}
