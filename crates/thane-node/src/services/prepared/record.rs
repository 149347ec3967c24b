//! The value of the key `query/ID` in the system store: a version, and a map to which later
//! releases can add fields.

use std::time::Duration;

use bytes::Bytes;
use thane_core::nanoseconds;
use thane_wire::wire::{self, wire};

use super::{Definition, Failover, QUERY_BYTES_MAX, ServiceQuery, Template};
use crate::Error;

/// The version of the value. It changes only if the preceding release must not execute the query.
const VERSION: u32 = 1;

/// A definition with its timestamps, in milliseconds since 1970.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Stored {
    pub(super) created: u64,
    pub(super) modified: u64,
    pub(super) definition: Definition,
}

struct Versioned {
    version: u32,
    fields: Fields,
}

#[derive(Default)]
struct Fields {
    created: u64,
    modified: u64,
    name: String,
    service: ServiceQuery,
    session: Option<crate::consistent::SessionId>,
    template: Option<Template>,
    token_hash: Option<[u8; 32]>,
    ttl_nanos: Option<u64>,
}

wire! {
    struct Versioned { version, fields } => is_known
    map Fields {
        created: "Created", modified: "Modified", name: "Name", service: "Service", session: "Session" if set,
        ttl_nanos: "TTL" if set, template: "Template" if set, token_hash: "TokenHash" if set
    }
    map Template { regexp: "Regexp" if set, remove_empty_tags: "RemoveEmptyTags" if set }
    map ServiceQuery {
        connect: "Connect" if set, failover: "Failover" if set, ignored_checks: "IgnoreCheckIDs" if set, near: "Near" if set,
        node_meta: "NodeMeta" if set, only_passing: "OnlyPassing" if set, name: "Service", service_meta: "ServiceMeta" if set,
        tags: "Tags" if set
    }
    map Failover { cells: "Datacenters" if set, nearest: "NearestN" if set, targets: "Targets" if set }
}

impl Versioned {
    fn is_known(&self) -> bool {
        self.version == VERSION
    }
}

impl Definition {
    /// Encodes the definition. Equal definitions have equal encodings.
    ///
    /// # Errors
    /// If the definition is invalid or too large.
    pub fn encode(self) -> Result<Bytes, Error> {
        self.validate()?;
        Stored {
            created: 0,
            modified: 0,
            definition: self,
        }
        .encode()
    }

    /// Decodes the result of [`Definition::encode`]. Returns `None` if the bytes are malformed.
    pub fn decode(encoded: &Bytes) -> Option<Self> {
        Stored::decode(encoded).map(|stored| stored.definition)
    }
}

impl Stored {
    pub(super) fn encode(self) -> Result<Bytes, Error> {
        let Self {
            created,
            modified,
            definition,
        } = self;
        let Definition {
            name,
            session,
            token_hash,
            template,
            service,
            dns_ttl,
        } = definition;
        let ttl_nanos = dns_ttl.map(nanoseconds);
        let fields = Fields {
            created,
            modified,
            name,
            service,
            session,
            template,
            token_hash,
            ttl_nanos,
        };
        let value = Bytes::from(wire::encode(&Versioned {
            version: VERSION,
            fields,
        }));
        // The decoder limits the length of lists, and a query that no member can read must not be
        // acknowledged.
        if value.len() > QUERY_BYTES_MAX || Self::decode(&value).is_none() {
            return Err(Error::invalid(format!(
                "Invalid prepared query: It is too large, at {} bytes; the maximum is \
                 {QUERY_BYTES_MAX}",
                value.len()
            )));
        }
        Ok(value)
    }

    /// Returns `None` for a value that is damaged, too large, or of a later version.
    pub(super) fn decode(value: &Bytes) -> Option<Self> {
        if value.len() > QUERY_BYTES_MAX {
            return None;
        }
        let Versioned { fields, .. } = wire::decode(value).ok()?;
        let Fields {
            created,
            modified,
            name,
            service,
            session,
            template,
            token_hash,
            ttl_nanos,
        } = fields;
        let dns_ttl = ttl_nanos.map(Duration::from_nanos);
        Some(Self {
            created,
            modified,
            definition: Definition {
                name,
                session,
                token_hash,
                template,
                service,
                dns_ttl,
            },
        })
    }
}
