//! The definition of a prepared query, and the rules by which it selects instances.

use std::collections::BTreeMap;
use std::time::Duration;

use super::NAME_BYTES_MAX;
use super::template::Expander;
use crate::Error;
use crate::consistent::SessionId;
use crate::services::{Check, Health, Instance};

/// Maximum TTL of a DNS record. (RFC 2181, section 8.)
const DNS_TTL_MAX: Duration = Duration::from_secs(i32::MAX as u64);

/// A prepared query, as a client defines it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Definition {
    /// The name by which clients execute the query, or for a template the prefix of such names.
    /// Only a template or a query with a session may have an empty name.
    pub name: String,
    /// The query is deleted when this session ends.
    pub session: Option<SessionId>,
    /// The SHA-256 hash of the token that the query was created with. The token itself is never
    /// stored.
    pub token_hash: Option<[u8; 32]>,
    /// Makes the query a template, which matches every name that starts with the query's name.
    pub template: Option<Template>,
    /// The instances to return.
    pub service: ServiceQuery,
    /// The TTL of DNS responses. Defaults to the DNS server's setting.
    pub dns_ttl: Option<Duration>,
}

/// The settings of a template. Every string in its [`ServiceQuery`], except the keys of maps, may
/// contain `${name.full}`, `${name.prefix}`, `${name.suffix}` and `${match(N)}`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Template {
    /// A [regular expression](crate::Pattern) that is applied to the full name. `${match(N)}` is
    /// its Nth group, or empty.
    pub regexp: String,
    /// Whether to drop tags that expand to an empty string. Otherwise such a tag matches no
    /// instance.
    pub remove_empty_tags: bool,
}

/// A selection of instances, their order, and where to look if there are none.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct ServiceQuery {
    /// The name of the service.
    pub name: String,
    /// The tags that an instance must have, or with the prefix `!` must not have. Case is ignored.
    pub tags: Vec<String>,
    /// Whether to omit instances with a warning. Critical instances are always omitted.
    pub only_passing: bool,
    /// The IDs of checks whose state does not matter.
    pub ignored_checks: Vec<String>,
    /// The metadata that the instance's node must have.
    pub node_meta: BTreeMap<String, String>,
    /// The metadata that the instance must have.
    pub service_meta: BTreeMap<String, String>,
    /// Sorts instances by round-trip time from a node: `_agent` for the member that executes the
    /// query, `_ip` for the node with the client's address, or a name. If empty, instances are
    /// shuffled.
    pub near: String,
    /// Whether to return only instances in a service mesh. Thane has no mesh, so such a query
    /// matches nothing.
    pub connect: bool,
    /// The cells to try if the local cell has no matching instance.
    pub failover: Failover,
}

/// The cells that a query tries, in the order of these fields. Cells that are not in the directory
/// are skipped.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Failover {
    /// The number of cells to try in the order of their measured round-trip time.
    pub nearest: u32,
    /// Cells to try by name.
    pub cells: Vec<String>,
    /// Like `cells`, for Consul's newer `Targets` field. It cannot be combined with the other two.
    pub targets: Vec<String>,
}

impl Definition {
    /// A query with this name, for the healthy instances of a service.
    pub fn new(name: &str, service: &str) -> Self {
        let service = ServiceQuery {
            name: service.to_owned(),
            ..ServiceQuery::default()
        };
        Self {
            name: name.to_owned(),
            service,
            ..Self::default()
        }
    }

    /// The name that no other query may have, in lowercase.
    pub(super) fn claimed_name(&self) -> Option<String> {
        (self.template.is_some() || !self.name.is_empty()).then(|| self.name.to_ascii_lowercase())
    }

    /// The messages are Consul's, where it has the same rule. (Consul:
    /// `prepared_query_endpoint.go`, parseQuery.)
    pub(super) fn validate(&self) -> Result<(), Error> {
        let invalid =
            |reason: &str| Err(Error::invalid(format!("Invalid prepared query: {reason}")));
        let Failover {
            nearest,
            cells,
            targets,
        } = &self.service.failover;
        if self.claimed_name().is_none() && self.session.is_none() {
            return invalid("Must be bound to a session, or have a name");
        }
        if self.name.len() > NAME_BYTES_MAX {
            return invalid(&format!(
                "The name has {} bytes, but the maximum is {NAME_BYTES_MAX}",
                self.name.len()
            ));
        }
        if self.service.name.is_empty() {
            return invalid("Must provide a Service name to query");
        }
        if !targets.is_empty() && (*nearest > 0 || !cells.is_empty()) {
            return invalid("Targets cannot be populated with NearestN or Datacenters");
        }
        if self.dns_ttl.is_some_and(|ttl| ttl > DNS_TTL_MAX) {
            return invalid(&format!(
                "The DNS TTL exceeds the maximum of {} seconds",
                DNS_TTL_MAX.as_secs()
            ));
        }
        if let Some(template) = &self.template {
            Expander::new(template)?.expand(self, &self.name)?;
        }
        Ok(())
    }
}

impl ServiceQuery {
    /// Returns whether an instance of the service is healthy enough, and has the tags and the
    /// metadata.
    pub(super) fn matches(&self, Instance { node, service, .. }: &Instance) -> bool {
        let worst = if self.only_passing {
            Health::Passing
        } else {
            Health::Warning
        };
        let is_acceptable =
            |check: &Check| check.health <= worst || self.ignored_checks.contains(&check.id);
        let has_tag = |wanted: &str| {
            service
                .tags
                .iter()
                .any(|tag| tag.to_lowercase() == wanted.to_lowercase())
        };
        let fits_tag = |tag: &String| {
            tag.strip_prefix('!')
                .map_or_else(|| has_tag(tag), |tag| !has_tag(tag))
        };
        !self.connect
            && node.checks.iter().chain(&service.checks).all(is_acceptable)
            && self.tags.iter().all(fits_tag)
            && self
                .node_meta
                .iter()
                .all(|(key, value)| node.meta.get(key) == Some(value))
            && self
                .service_meta
                .iter()
                .all(|(key, value)| service.meta.get(key) == Some(value))
    }
}
