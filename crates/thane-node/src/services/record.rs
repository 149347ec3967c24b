//! Services, checks and nodes, as members announce them.
//!
//! A record is a list of parts. Releases skip parts that they do not know, and new fields can be
//! appended to a part.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use thane_wire::DecodeError;
use thane_wire::wire::{self, Form, Plain, Reader, Unbounded, Writer, wire};

/// A health status. Worse statuses compare as greater.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub enum Health {
    /// Healthy.
    Passing,
    /// Working, but in need of attention.
    Warning,
    /// Failing, or not checked yet.
    #[default]
    Critical,
}

impl Health {
    /// Its name: `passing`, `warning` or `critical`.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Passing => "passing",
            Self::Warning => "warning",
            Self::Critical => "critical",
        }
    }

    /// The health with this name.
    pub fn parse(name: &str) -> Option<Self> {
        [Self::Passing, Self::Warning, Self::Critical]
            .into_iter()
            .find(|health| health.as_str() == name)
    }

    /// The worst of these checks; passing if there are none.
    pub fn worst<'a>(checks: impl IntoIterator<Item = &'a Check>) -> Self {
        checks
            .into_iter()
            .map(|check| check.health)
            .max()
            .unwrap_or(Self::Passing)
    }
}

impl fmt::Display for Health {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// An instance of a service.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Service {
    /// The ID of the instance, unique on its node.
    pub id: String,
    /// The name that clients look up. It is shared by all instances of the service.
    pub name: String,
    /// The kind of service, which is usually empty.
    pub kind: String,
    /// Its tags, in the order in which they were given.
    pub tags: Vec<String>,
    /// Its metadata.
    pub meta: BTreeMap<String, String>,
    /// An IP address or a host name. If empty, the node's address is used.
    pub address: String,
    /// The port, or 0 for none.
    pub port: i64,
    /// Additional addresses by name, such as `wan`.
    pub tagged_addresses: BTreeMap<String, ServiceAddress>,
    /// The path of the Unix socket that the service listens on, or an empty string.
    pub socket_path: String,
    /// Where the instance runs.
    pub locality: Locality,
    /// Its share of the load, for DNS.
    pub weights: Weights,
    /// Whether other members may change its tags.
    pub enable_tag_override: bool,
    /// The service's checks, excluding node checks.
    pub checks: Vec<Check>,
}

impl Service {
    /// The name and the ID under which an agent announces its own HTTP API.
    pub const AGENT_API: &str = "consul";
    /// The metadata key that distinguishes such an instance from a user's service with the same
    /// name.
    pub(super) const SCHEME_KEY: &str = "thane_api_scheme";

    /// Whether this is an agent's own HTTP API, rather than a service that was registered with it.
    pub fn is_agent_api(&self) -> bool {
        self.id == Self::AGENT_API && self.meta.contains_key(Self::SCHEME_KEY)
    }
}

/// Where an instance runs, in the terms of its cloud provider. Either value may be empty.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Locality {
    /// The region, such as `eu-west-1`.
    pub region: String,
    /// The zone within the region, such as `eu-west-1a`.
    pub zone: String,
}

impl Locality {
    /// Whether it has neither a region nor a zone.
    pub const fn is_empty(&self) -> bool {
        self.region.is_empty() && self.zone.is_empty()
    }
}

/// An address and port of a service.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ServiceAddress {
    /// An IP address or a host name.
    pub address: String,
    /// The port.
    pub port: i64,
}

/// The weight of an instance in SRV records, by its health.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Weights {
    /// The weight while the instance is passing.
    pub passing: i64,
    /// The weight while the instance has a warning.
    pub warning: i64,
}

impl Default for Weights {
    fn default() -> Self {
        Self {
            passing: 1,
            warning: 1,
        }
    }
}

/// A health check and its last result.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Check {
    /// The ID of the check, unique on its node.
    pub id: String,
    /// A human-readable name.
    pub name: String,
    /// Human-readable notes.
    pub notes: String,
    /// The type of check: `http`, `tcp`, `ttl` and so on.
    pub kind: String,
    /// The current status.
    pub health: Health,
    /// Human-readable output of the check. It is announced when the status changes.
    pub output: String,
}

/// A member's description of a node: either itself, or a machine without an agent.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NodeRecord {
    /// The address of a machine without an agent, since such a machine is not in the member list.
    pub address: String,
    /// The metadata of a machine without an agent. A member's metadata is its tags.
    pub meta: BTreeMap<String, String>,
    /// The checks that apply to all services on the node.
    pub checks: Vec<Check>,
}

/// The contents of a record.
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(clippy::large_enum_variant, reason = "most records are services")]
pub enum Record {
    /// A node.
    Node(NodeRecord),
    /// A service.
    Service(Service),
    /// A check output that is too long for the record of its service or node.
    Output(String),
}

/// The name of a record, unique for its owner.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct RecordId {
    /// The name of a machine without an agent, or empty for the owner itself.
    pub node: String,
    /// The ID of the service, or empty for the node's record.
    pub service: String,
    /// The ID of the check whose output this record holds, or empty for the main record.
    pub check: String,
}

/// Separates the parts of a record's name, which cannot contain control characters.
const SEPARATOR: char = '\0';

impl RecordId {
    /// The record of a service of this member.
    pub fn service(id: &str) -> Self {
        Self {
            service: id.to_owned(),
            ..Self::default()
        }
    }

    pub(crate) fn encode(&self) -> Arc<str> {
        format!(
            "{}{SEPARATOR}{}{SEPARATOR}{}",
            self.node, self.service, self.check
        )
        .into()
    }

    pub(super) fn decode(id: &str) -> Option<Self> {
        let mut parts = id.split(SEPARATOR).map(str::to_owned);
        let read = Self {
            node: parts.next()?,
            service: parts.next()?,
            check: parts.next()?,
        };
        parts.next().is_none().then_some(read)
    }
}

/// A part of a record. Each check is a separate part.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Part {
    Service(Service),
    Node(NodeRecord),
    Check(Check),
    Output(String),
    /// The socket path and the locality of the service.
    Placement(BTreeMap<String, ServiceAddress>),
}

wire! {
    enum Health { 1 Passing, 2 Warning, 3 Critical }
    struct ServiceAddress[2] { address, port }
    struct Weights[2] { passing, warning }
    struct Check { id, name, notes, kind, health, output }
    struct Service {
        id, name, kind, tags: Unbounded, meta, address, port, tagged_addresses, weights, enable_tag_override, checks: Elsewhere,
        socket_path: Elsewhere, locality: Elsewhere
    }
    struct NodeRecord { address, meta, checks: Elsewhere }
    enum Part { 1 Service(service), 2 Node(node), 3 Check(check), 4 Output(text), 5 Placement(entries) }
}

/// A field that is encoded in separate parts instead of inline.
struct Elsewhere;

impl<T: Default> Form<T> for Elsewhere {
    fn values(_value: &T) -> usize {
        0
    }

    fn write(_value: &T, _w: &mut Writer<'_>) {}

    fn read(_r: &mut Reader<'_>, _field: &'static str) -> Result<T, DecodeError> {
        Ok(T::default())
    }
}

/// The fields that [`Part::Placement`] holds, by their names in it. Each is stored as an address.
fn placement_fields(service: &mut Service) -> [(&'static str, &mut String); 3] {
    [
        ("\0socket_path", &mut service.socket_path),
        ("\0region", &mut service.locality.region),
        ("\0zone", &mut service.locality.zone),
    ]
}

/// Moves the socket path and the locality out of a service.
fn take_placement(service: &mut Service) -> BTreeMap<String, ServiceAddress> {
    let fields = placement_fields(service).into_iter();
    let entries = fields.filter(|(_, value)| !value.is_empty());
    let entries = entries.map(|(name, value)| {
        let address = std::mem::take(value);
        (name.to_owned(), ServiceAddress { address, port: 0 })
    });
    entries.collect()
}

/// Moves the socket path and the locality from these entries into a service.
fn apply_placement(service: &mut Service, entries: &mut BTreeMap<String, ServiceAddress>) {
    for (name, value) in placement_fields(service) {
        *value = entries.remove(name).unwrap_or_default().address;
    }
}

/// The encoding of a service outside a [`Record`], which has its placement among the tagged addresses.
pub(super) struct WithPlacement;

impl Form<Service> for WithPlacement {
    fn values(service: &Service) -> usize {
        Plain::values(service)
    }

    fn write(service: &Service, w: &mut Writer<'_>) {
        let mut service = service.clone();
        let placement = take_placement(&mut service);
        service.tagged_addresses.extend(placement);
        Plain::write(&service, w);
    }

    fn read(r: &mut Reader<'_>, field: &'static str) -> Result<Service, DecodeError> {
        let mut service: Service = Plain::read(r, field)?;
        let mut addresses = std::mem::take(&mut service.tagged_addresses);
        apply_placement(&mut service, &mut addresses);
        service.tagged_addresses = addresses;
        Ok(service)
    }
}

/// An empty part of kind 32, which precedes a copy of an external node or service. Releases up to
/// 0.1.4 announce and store such copies for members of 0.1.0.
const COPY_MARK: [u8; 2] = [0x91, 32];

impl Record {
    /// The size of the record, which [`limits::RECORD_BYTES_MAX`](super::limits::RECORD_BYTES_MAX)
    /// limits.
    pub fn encoded_len(&self) -> usize {
        self.encode().len()
    }

    pub(super) fn is_copy(bytes: &[u8]) -> bool {
        bytes.starts_with(&COPY_MARK)
    }

    pub(super) fn encode(&self) -> Bytes {
        let mut bytes = Vec::new();
        let mut placement = BTreeMap::new();
        let (first, checks) = match self {
            Self::Service(service) => {
                let mut first = service.clone();
                placement = take_placement(&mut first);
                (Part::Service(first), &service.checks[..])
            }
            Self::Node(node) => (Part::Node(node.clone()), &node.checks[..]),
            Self::Output(text) => (Part::Output(text.clone()), &[][..]),
        };
        wire::write_part(&first, &mut bytes);
        if !placement.is_empty() {
            wire::write_part(&Part::Placement(placement), &mut bytes);
        }
        for check in checks {
            wire::write_part(&Part::Check(check.clone()), &mut bytes);
        }
        bytes.into()
    }

    pub(super) fn decode(bytes: &Bytes) -> Result<Self, DecodeError> {
        let mut record = None;
        for part in wire::read_parts(&mut Reader::of(bytes))? {
            match (part, &mut record) {
                (Part::Service(service), None) => record = Some(Self::Service(service)),
                (Part::Node(node), None) => record = Some(Self::Node(node)),
                (Part::Output(text), None) => record = Some(Self::Output(text)),
                (Part::Check(check), Some(Self::Service(service))) => service.checks.push(check),
                (Part::Placement(mut entries), Some(Self::Service(service))) => {
                    apply_placement(service, &mut entries);
                }
                (Part::Check(check), Some(Self::Node(node))) => node.checks.push(check),
                _ => {
                    return Err(DecodeError::Malformed(
                        "the record contains an invalid combination of parts",
                    ));
                }
            }
        }
        record.ok_or(DecodeError::Malformed(
            "the record contains no part that this version supports",
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_are_read_as_they_are_written() {
        let check = Check {
            id: "service:web".to_owned(),
            health: Health::Warning,
            ..Check::default()
        };
        let service = Service {
            id: "web-1".to_owned(),
            name: "web".to_owned(),
            tags: vec!["v1".to_owned()],
            port: -1,
            checks: vec![check.clone(), Check::default()],
            ..Service::default()
        };
        let node = NodeRecord {
            address: "10.0.0.1".to_owned(),
            checks: vec![check],
            ..NodeRecord::default()
        };
        for record in [
            Record::Service(service),
            Record::Node(node),
            Record::Output("why".to_owned()),
        ] {
            let bytes = record.encode();
            let copy = Bytes::from([&COPY_MARK[..], &bytes].concat());
            assert!(Record::is_copy(&copy) && !Record::is_copy(&bytes));
            assert_eq!(Record::decode(&copy).as_ref(), Ok(&record));
            assert_eq!(Record::decode(&bytes), Ok(record));
        }
        assert!(Record::decode(&Bytes::new()).is_err());
    }

    #[test]
    fn the_placement_is_a_separate_part() {
        let plain = Service {
            id: "db".to_owned(),
            name: "db".to_owned(),
            ..Service::default()
        };
        let mut placed = plain.clone();
        placed.socket_path = "/s".to_owned();
        placed.locality.region = "eu".to_owned();
        let part = b"\x92\x05\x82\xa7\0region\x92\xa2eu\0\xac\0socket_path\x92\xa2/s\0";
        let bytes = Bytes::from([&Record::Service(plain).encode()[..], part].concat());
        assert_eq!(Record::Service(placed.clone()).encode(), bytes);
        assert_eq!(Record::decode(&bytes), Ok(Record::Service(placed)));
    }

    #[test]
    fn names_of_records_are_read_as_they_are_written() {
        let id = RecordId {
            node: "ext".to_owned(),
            service: "a/b".to_owned(),
            check: String::new(),
        };
        assert_eq!(RecordId::decode(&id.encode()), Some(id));
        assert_eq!(RecordId::decode("web"), None);
    }
}
