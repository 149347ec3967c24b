//! Decodes and validates service definitions.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use thane::services::{Locality, Service, ServiceAddress, Weights};

use super::check::{self, Owner};
use super::decoder::{Decoder, Field, Source, field, ignored, shown, stores, underscored};
use super::{CheckDefinition, ServiceDefinition};
use crate::document::{Tree, Value};

/// Maximum number of pairs in a service's metadata.
const META_MAX: usize = 64;
/// Maximum length of a metadata key, in bytes.
const META_NAME_BYTES_MAX: usize = 128;
/// Maximum length of a metadata value, in bytes.
const META_VALUE_BYTES_MAX: usize = 512;
/// Maximum weight. SRV records store it in 16 bits.
const WEIGHT_MAX: i64 = 65_535;
/// The valid ports. Some clients send -1 to mean no port.
const PORTS: std::ops::RangeInclusive<i64> = -1..=65_535;

/// A partly decoded service.
#[derive(Debug, Default)]
struct Draft {
    service: Service,
    /// The checks under the `check` key, which come first.
    check: Vec<CheckDefinition>,
    checks: Vec<CheckDefinition>,
}

/// The keys of a service.
const FIELDS: &[Field<Draft>] = &[
    field("id", "ID", stores!(id => service.id)),
    field("name", "Name", stores!(id => service.name)),
    field("port", "Port", stores!(whole => service.port)),
    field("address", "Address", stores!(address => service.address)),
    field("tags", "Tags", stores!(texts => service.tags)),
    field("meta", "Meta", stores!(map(text) => service.meta)),
    underscored(field(
        "tagged_addresses",
        "TaggedAddresses",
        |draft, tree, from| {
            let mut addresses = BTreeMap::new();
            from.map(tree, &mut addresses, |from, tree, address| {
                from.fields(&[ADDRESS], tree, address);
            });
            if addresses.keys().any(|name| name.contains(char::is_control)) {
                from.fault(tree.at, "a name cannot contain control characters");
            }
            draft.service.tagged_addresses.extend(addresses);
        },
    )),
    field(
        "socket_path",
        "SocketPath",
        stores!(id => service.socket_path),
    ),
    field("locality", "Locality", |draft, tree, from| {
        from.fields(&[LOCALITY], tree, &mut draft.service.locality);
    }),
    field("weights", "Weights", |draft, tree, from| {
        from.fields(&[WEIGHTS], tree, &mut draft.service.weights);
    }),
    underscored(field(
        "enable_tag_override",
        "EnableTagOverride",
        stores!(bool => service.enable_tag_override),
    )),
    field("kind", "Kind", stores!(text => service.kind)),
    field("check", "Check", |draft, tree, from| {
        from.one(tree, |from, tree| {
            // Clients send an empty value to mean none.
            if !is_empty(tree) {
                draft.check.extend(check::read(from, tree, Owner::Service));
            }
        });
    }),
    field("checks", "Checks", |draft, tree, from| {
        from.several(tree, |from, tree| {
            draft.checks.extend(check::read(from, tree, Owner::Service));
        });
    }),
    field("connect", "Connect", |_, tree, from| no_mesh(tree, from)),
    field("proxy", "Proxy", |_, tree, from| no_mesh(tree, from)),
    ignored("token", "Token"),
    field("namespace", "Namespace", only_default),
    field("partition", "Partition", only_default),
];

/// Additional keys that the catalog returns for a service. A client may send them back.
const IN_CATALOG: &[Field<Draft>] = &[
    field("service", "Service", stores!(id => service.name)),
    ignored(
        "locally_registered_as_sidecar",
        "LocallyRegisteredAsSidecar",
    ),
    ignored("content_hash", "ContentHash"),
    ignored("datacenter", "Datacenter"),
    ignored("peer_name", "PeerName"),
    ignored("create_index", "CreateIndex"),
    ignored("modify_index", "ModifyIndex"),
];

const ADDRESS: &[Field<ServiceAddress>] = &[
    field("address", "Address", stores!(tagged_address => address)),
    field("port", "Port", stores!(whole => port)),
];

const WEIGHTS: &[Field<Weights>] = &[
    field("passing", "Passing", stores!(whole => passing)),
    field("warning", "Warning", stores!(whole => warning)),
];

const LOCALITY: &[Field<Locality>] = &[
    field("region", "Region", stores!(id => region)),
    field("zone", "Zone", stores!(id => zone)),
];

/// Whether a value is the zero value of its type in Go, or a map of such values.
fn is_empty(tree: &Tree) -> bool {
    match &tree.value {
        Value::Null | Value::Bool(false) | Value::Integer(0) => true,
        Value::Float(number) => *number == 0.0,
        Value::Text(text) => text.is_empty(),
        Value::List(elements) => elements.is_empty(),
        Value::Map(entries) => entries.iter().all(|entry| is_empty(&entry.tree)),
        _ => false,
    }
}

fn no_mesh(tree: &Tree, from: &mut Decoder) {
    from.note(
        tree.at,
        "connect and proxy are ignored: Thane has no service mesh",
    );
}

/// Validates a namespace or partition. Only the default exists.
pub(super) fn only_default<T>(_: &mut T, tree: &Tree, from: &mut Decoder) {
    let mut name = String::new();
    from.text(tree, &mut name);
    if !name.is_empty() && name != "default" {
        from.fault(tree.at, "only \"default\" is supported: omit this key");
    }
}

/// Decodes a service to register with an agent.
pub(super) fn read(from: &mut Decoder, tree: &Tree) -> Option<ServiceDefinition> {
    let before = from.faults.len();
    let mut draft = Draft::default();
    from.fields(&[FIELDS], tree, &mut draft);
    if from.faults.len() > before {
        return None;
    }
    let Draft {
        mut service,
        mut check,
        checks,
    } = draft;
    complete(from, tree.at, &mut service);
    // In a request, Consul accepts a socket path together with an address or port.
    let has_address = service.port != 0 || !service.address.is_empty();
    if from.source != Source::Request && has_address && !service.socket_path.is_empty() {
        from.fault(
            tree.at,
            "the service has both a socket_path and an address or port: remove one of them",
        );
    }
    add_families(&mut service);
    check.extend(checks);
    (from.faults.len() == before).then_some(ServiceDefinition {
        service,
        checks: check,
    })
}

/// Decodes a service in the catalog's format.
pub(super) fn read_entry(from: &mut Decoder, tree: &Tree) -> Service {
    let mut draft = Draft::default();
    from.fields(&[FIELDS, IN_CATALOG], tree, &mut draft);
    if !(draft.check.is_empty() && draft.checks.is_empty()) {
        from.fault(
            tree.at,
            "checks cannot be nested here: put Check or Checks next to Service, with a ServiceID",
        );
    }
    if draft.service.weights.passing <= 0 {
        // The Go client sends zeros when the caller sets no weights.
        draft.service.weights = Weights::default();
    }
    complete(from, tree.at, &mut draft.service);
    draft.service
}

/// Fills in derived defaults, and reports invalid values.
fn complete(from: &mut Decoder, at: usize, service: &mut Service) {
    if service.name.is_empty() {
        from.fault(at, "the service has no name: add one");
    }
    if service.id.is_empty() {
        service.id.clone_from(&service.name);
    }
    if !PORTS.contains(&service.port) {
        from.fault(
            at,
            format!("invalid port {}: use a number up to 65535", service.port),
        );
    }
    // Consul accepts port -1, so that port must not keep an agent from starting.
    if let (-1, Source::File(_)) = (service.port, from.source) {
        from.note(
            at,
            "clients cannot connect to port -1: omit the port if the service has none",
        );
    }
    let is_dns_name = |name: &str| name.chars().all(|c| c.is_ascii_alphanumeric() || c == '-');
    if let (false, Source::File(_)) = (is_dns_name(&service.name), from.source) {
        let name = shown(&service.name);
        from.note(
            at,
            format!("the name {name} cannot be looked up in DNS: use letters, digits and dashes"),
        );
    }
    let address = service.address.trim_matches(['[', ']']).parse();
    if [
        IpAddr::from(Ipv4Addr::UNSPECIFIED),
        Ipv6Addr::UNSPECIFIED.into(),
    ]
    .map(Ok)
    .contains(&address)
    {
        let address = &service.address;
        from.fault(
            at,
            format!("the address {address} is not reachable: omit it to use the agent's address"),
        );
    }
    let Weights { passing, warning } = service.weights;
    if !(1..=WEIGHT_MAX).contains(&passing) || !(0..=WEIGHT_MAX).contains(&warning) {
        from.fault(
            at,
            format!(
                "weights must be at most {WEIGHT_MAX}, and at least 1 for passing and 0 for warning"
            ),
        );
    }
    if service.meta.len() > META_MAX {
        from.fault(at, format!("meta has more than {META_MAX} pairs"));
    }
    for (name, value) in &service.meta {
        let is_name = name
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_'));
        if name.is_empty() || name.len() > META_NAME_BYTES_MAX || !is_name {
            let wanted =
                format!("up to {META_NAME_BYTES_MAX} letters, digits, dashes and underscores");
            from.fault(
                at,
                format!("invalid meta key {:?}: use {wanted}", shown(name)),
            );
        }
        if value.len() > META_VALUE_BYTES_MAX {
            let name = shown(name);
            from.fault(
                at,
                format!("the value of {name} in meta exceeds {META_VALUE_BYTES_MAX} bytes"),
            );
        }
    }
}

/// Adds the address under the tagged address names for its IP family, as Consul's agent does.
fn add_families(service: &mut Service) {
    let names = match service.address.parse() {
        Ok(IpAddr::V4(_)) => ["lan_ipv4", "wan_ipv4"],
        Ok(IpAddr::V6(_)) => ["lan_ipv6", "wan_ipv6"],
        Err(_host_name) => return,
    };
    for name in names {
        let own = ServiceAddress {
            address: service.address.clone(),
            port: service.port,
        };
        service
            .tagged_addresses
            .entry(name.to_owned())
            .or_insert(own);
    }
}
