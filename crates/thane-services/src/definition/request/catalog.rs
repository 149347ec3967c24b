//! The bodies of `catalog/register` and `catalog/deregister`.

use std::collections::BTreeMap;

use serde_json::{Map, Value as Json};
use thane::services::external::{self, Part, Registration};
use thane::services::{Check, Service};
use thane::signed_nanoseconds;

use super::{RequestError, read};
use crate::definition::check::health;
use crate::definition::decoder::{Decoder, Field, field, ignored, stores, underscored};
use crate::definition::duration;
use crate::definition::service::{self, only_default};
use crate::document::{Tree, Value};

/// A request to register or deregister something in the catalog. Both kinds have the same keys.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct CatalogChange {
    /// The datacenter, or empty for the agent's own.
    pub datacenter: String,
    /// The node, service and checks to register. A deregistration uses only the name of the node.
    pub registration: Registration,
    service_id: String,
    check_id: String,
}

impl CatalogChange {
    /// Returns the part to deregister. As in Consul, a service takes precedence over a check.
    pub fn part(&self) -> Part {
        match (&self.service_id, &self.check_id) {
            (id, _) if !id.is_empty() => Part::Service(id.clone()),
            (_, id) if !id.is_empty() => Part::Check(id.clone()),
            _ => Part::Node,
        }
    }

    /// Rejects a deregistration that names a service or check with the keys of a registration,
    /// since it would remove the whole node.
    ///
    /// # Errors
    /// If it has `ID`, `Service` or a check, but neither `ServiceID` nor `CheckID`.
    pub fn ensure_deregistrable(&self) -> Result<(), RequestError> {
        let Registration {
            node,
            service,
            checks,
            ..
        } = &self.registration;
        let keys = [
            ("ID", !node.id.is_empty()),
            ("Service", service.is_some()),
            ("Check", !checks.is_empty()),
        ];
        match keys.into_iter().find(|(_, is_set)| *is_set) {
            Some((key, _)) if self.part() == Part::Node => Err(RequestError::Invalid(format!(
                "{key}: a deregistration has no such key; use ServiceID or CheckID, or only Node \
                 to remove the whole node"
            ))),
            _ => Ok(()),
        }
    }

    /// Checks the requirements that apply only to a registration.
    ///
    /// # Errors
    /// If the address is missing, or the node's ID is not a UUID.
    pub fn ensure_registrable(&self) -> Result<(), RequestError> {
        let Registration {
            node, keeps_node, ..
        } = &self.registration;
        if !node.id.is_empty() && !is_uuid(&node.id) {
            return Err(RequestError::Refused(
                "Bad node ID: it must be a UUID, or empty".to_owned(),
            ));
        }
        ensure_address(&node.address, *keeps_node)
    }
}

/// A [`CatalogChange`] with only its most common fields.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct External {
    /// The datacenter, or empty for the agent's own.
    pub datacenter: String,
    /// The name of the machine.
    pub node: String,
    /// Its address, which only a registration needs.
    pub address: String,
    /// Its metadata.
    pub meta: BTreeMap<String, String>,
    /// A service on it.
    pub service: Option<Service>,
    /// The checks of the node and of its services.
    pub checks: Vec<ExternalCheck>,
    /// The service to deregister, if not empty.
    pub service_id: String,
    /// The check to deregister, if not empty.
    pub check_id: String,
    /// Whether to leave the address and the metadata of an existing node unchanged.
    pub skip_node_update: bool,
}

/// A check that no agent runs. The client that registers it reports its state.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ExternalCheck {
    /// The ID of its service, or empty for a check of the whole machine.
    pub service_id: String,
    /// The check.
    pub check: Check,
}

impl External {
    /// Checks that this can be registered. A deregistration needs only the name of the machine.
    ///
    /// # Errors
    /// If the address is missing.
    pub fn ensure_address(&self) -> Result<(), RequestError> {
        ensure_address(&self.address, self.skip_node_update)
    }
}

/// Reads the body of `catalog/register` or `catalog/deregister`. Also call
/// [`CatalogChange::ensure_registrable`] or [`CatalogChange::ensure_deregistrable`].
///
/// # Errors
/// The first problem in the body.
pub fn catalog_change(body: &[u8]) -> Result<CatalogChange, RequestError> {
    read(body, |from, tree| {
        let mut change = CatalogChange::default();
        from.fields(&[CHANGE], tree, &mut change);
        if change.registration.node.name.is_empty() {
            from.forbidden(
                tree.at,
                "Node is missing: set it to the name of the machine",
            );
        }
        Some(change)
    })
}

/// Like [`catalog_change`], but returns only the most common fields.
///
/// # Errors
/// The first problem in the body.
pub fn external(body: &[u8]) -> Result<External, RequestError> {
    let CatalogChange {
        datacenter,
        registration,
        service_id,
        check_id,
    } = catalog_change(body)?;
    let Registration {
        node,
        keeps_node,
        service,
        checks,
        ..
    } = registration;
    let convert = |external::ExternalCheck {
                       service_id, check, ..
                   }| ExternalCheck { service_id, check };
    Ok(External {
        datacenter,
        node: node.name,
        address: node.address,
        meta: node.meta,
        service,
        checks: checks.into_iter().map(convert).collect(),
        service_id,
        check_id,
        skip_node_update: keeps_node,
    })
}

fn ensure_address(address: &str, keeps_node: bool) -> Result<(), RequestError> {
    if address.is_empty() && !keeps_node {
        let reason = "Address is missing: give the node's address, or set SkipNodeUpdate if it is \
                      registered";
        return Err(RequestError::Refused(reason.to_owned()));
    }
    Ok(())
}

fn is_uuid(id: &str) -> bool {
    id.split('-').map(str::len).eq([8, 4, 4, 4, 12])
        && id
            .bytes()
            .all(|byte| byte == b'-' || byte.is_ascii_hexdigit())
}

const CHANGE: &[Field<CatalogChange>] = &[
    field("datacenter", "Datacenter", stores!(text => datacenter)),
    field("id", "ID", stores!(id => registration.node.id)),
    field("node", "Node", stores!(id => registration.node.name)),
    field(
        "address",
        "Address",
        stores!(address => registration.node.address),
    ),
    field(
        "tagged_addresses",
        "TaggedAddresses",
        stores!(map(tagged_address) => registration.node.tagged_addresses),
    ),
    field(
        "node_meta",
        "NodeMeta",
        stores!(map(text) => registration.node.meta),
    ),
    field(
        "locality",
        "Locality",
        stores!(map(text) => registration.node.locality),
    ),
    field("service", "Service", |change, tree, from| {
        change.registration.service = Some(service::read_entry(from, tree));
    }),
    field("check", "Check", |change, tree, from| {
        from.one(tree, |from, tree| {
            change.registration.checks.push(read_check(from, tree));
        });
    }),
    field("checks", "Checks", |change, tree, from| {
        from.several(tree, |from, tree| {
            change.registration.checks.push(read_check(from, tree));
        });
    }),
    underscored(field("service_id", "ServiceID", stores!(id => service_id))),
    field("check_id", "CheckID", stores!(id => check_id)),
    field(
        "skip_node_update",
        "SkipNodeUpdate",
        stores!(bool => registration.keeps_node),
    ),
    ignored("peer_name", "PeerName"),
    ignored("write_request", "WriteRequest"),
    ignored("token", "Token"),
    field("namespace", "Namespace", only_default),
    field("partition", "Partition", only_default),
];

/// The keys of a check. Clients often send back what they have read, which repeats fields of the
/// node and the service.
const CHECK: &[Field<external::ExternalCheck>] = &[
    field("check_id", "CheckID", stores!(id => check.id)),
    field("name", "Name", stores!(id => check.name)),
    field("notes", "Notes", stores!(text => check.notes)),
    field("output", "Output", stores!(text => check.output)),
    field("status", "Status", |read, tree, from| {
        health(tree, from, &mut read.check.health);
    }),
    field("type", "Type", |read, tree, from| {
        // An empty type must not replace the type derived from the definition.
        if tree.value != Value::Text(String::new()) {
            from.text(tree, &mut read.check.kind);
        }
    }),
    underscored(field("service_id", "ServiceID", stores!(id => service_id))),
    field("definition", "Definition", |read, tree, from| {
        let definition = read_definition(from, tree);
        if read.check.kind.is_empty() {
            let kind = KINDS.iter().find(|(key, _)| definition.contains_key(*key));
            read.check.kind = kind.map_or_default(|(_, kind)| (*kind).to_owned());
        }
        if !definition.is_empty() {
            read.definition = Json::Object(definition).to_string();
        }
    }),
    ignored("node", "Node"),
    ignored("service_name", "ServiceName"),
    ignored("service_tags", "ServiceTags"),
    ignored("interval", "Interval"),
    ignored("timeout", "Timeout"),
    ignored("exposed_port", "ExposedPort"),
    ignored("peer_name", "PeerName"),
    ignored("create_index", "CreateIndex"),
    ignored("modify_index", "ModifyIndex"),
    field("namespace", "Namespace", only_default),
    field("partition", "Partition", only_default),
];

fn read_check(from: &mut Decoder, tree: &Tree) -> external::ExternalCheck {
    let mut read = external::ExternalCheck::default();
    from.fields(&[CHECK], tree, &mut read);
    if read.check.id.is_empty() {
        read.check.id.clone_from(&read.check.name);
    }
    if read.check.id.is_empty() {
        from.fault(
            tree.at,
            "the check has neither CheckID nor Name: set one of them",
        );
    }
    read
}

/// The type of a key of a check's definition.
#[derive(Debug, Clone, Copy)]
enum Type {
    Text,
    Texts,
    Flag,
    Headers,
    /// A duration that Consul returns as a string, such as `1m30s`.
    Duration,
    /// A duration that Consul returns as a number.
    Nanoseconds,
}

const DEFINITION: &[(&str, Type)] = &[
    ("AliasNode", Type::Text),
    ("AliasService", Type::Text),
    ("Body", Type::Text),
    ("DeregisterCriticalServiceAfter", Type::Duration),
    ("DisableRedirects", Type::Flag),
    ("DockerContainerID", Type::Text),
    ("GRPC", Type::Text),
    ("GRPCUseTLS", Type::Flag),
    ("H2PING", Type::Text),
    ("H2PingUseTLS", Type::Flag),
    ("HTTP", Type::Text),
    ("Header", Type::Headers),
    ("Interval", Type::Duration),
    ("Method", Type::Text),
    ("OSService", Type::Text),
    ("ScriptArgs", Type::Texts),
    ("Shell", Type::Text),
    ("TCP", Type::Text),
    ("TCPUseTLS", Type::Flag),
    ("TLSServerName", Type::Text),
    ("TLSSkipVerify", Type::Flag),
    ("TTL", Type::Nanoseconds),
    ("Timeout", Type::Duration),
    ("UDP", Type::Text),
];

/// Maps each definition key to the check type that it implies.
const KINDS: &[(&str, &str)] = &[
    ("GRPC", "grpc"),
    ("HTTP", "http"),
    ("TTL", "ttl"),
    ("TCP", "tcp"),
    ("UDP", "udp"),
    ("AliasNode", "alias"),
    ("AliasService", "alias"),
    ("DockerContainerID", "docker"),
    ("ScriptArgs", "script"),
    ("H2PING", "h2ping"),
    ("OSService", "os_service"),
];

/// Returns a definition in the form in which Consul returns it: without empty values and unknown
/// keys.
fn read_definition(from: &mut Decoder, tree: &Tree) -> Map<String, Json> {
    let Value::Map(entries) = &tree.value else {
        from.fault(tree.at, "expected an object");
        return Map::new();
    };
    let mut definition = Map::new();
    for entry in entries
        .iter()
        .filter(|entry| entry.tree.value != Value::Null)
    {
        let name = entry.name.replace('_', "");
        let Some((key, kind)) = DEFINITION
            .iter()
            .find(|(key, _)| key.eq_ignore_ascii_case(&name))
        else {
            continue;
        };
        if let Some(value) = from.within(key, |from| read_value(from, &entry.tree, *kind)) {
            definition.insert((*key).to_owned(), value);
        }
    }
    definition
}

fn read_value(from: &mut Decoder, tree: &Tree, kind: Type) -> Option<Json> {
    fn unless_empty<T: Default + PartialEq>(read: impl FnOnce(&mut T)) -> Option<T> {
        let mut value = T::default();
        read(&mut value);
        (value != T::default()).then_some(value)
    }
    match kind {
        Type::Text => unless_empty(|text| from.text(tree, text)).map(Json::from),
        Type::Texts => unless_empty(|texts| from.texts(tree, texts)).map(Json::from),
        Type::Flag => unless_empty(|flag| from.bool(tree, flag)).map(Json::from),
        Type::Headers => {
            unless_empty(|headers| from.map(tree, headers, Decoder::texts)).map(Json::from_iter)
        }
        Type::Duration | Type::Nanoseconds => {
            let time = unless_empty(|time| from.duration(tree, time))??;
            let nanos = signed_nanoseconds(time);
            Some(if matches!(kind, Type::Duration) {
                duration::format(nanos).into()
            } else {
                nanos.into()
            })
        }
    }
}
