//! DNS-based service discovery, with Consul's naming scheme.
//!
//! | name | records |
//! | --- | --- |
//! | `web.service.consul`, `v1.web.service.consul` | A, AAAA, SRV of the healthy instances; `v1` filters by tag |
//! | `_web._tcp.service.consul`, `_web._v1.service.consul` | the same (RFC 2782); `_tcp` is any tag |
//! | `web.query.consul`, `_web._tcp.query.consul` | A, AAAA, SRV of the instances that a prepared query returns; needs [`Server::start_on`] |
//! | `a.node.consul` | A, AAAA, TXT of a node |
//! | `0a000001.addr.consul` | the address in the name |
//! | `1.0.0.10.in-addr.arpa` | PTR |
//! | `consul` | SOA, NS |
//!
//! A name that exists only as a parent of other names, such as `service.consul`, gets an empty
//! response. NXDOMAIN would deny the names below it too (RFC 8020).
//!
//! [`answer`] is a pure function from an encoded query to an encoded response. [`Server`] serves it
//! over UDP and TCP, and forwards queries for other domains to recursors.
//!
//! | module | its one job |
//! | --- | --- |
//! | `zone` | the settings, checked |
//! | `query` | bytes to a question |
//! | `names` | what a name asks for |
//! | `lookup` | its records, from the catalog |
//! | `reply` | records to bytes, as many as fit |
//! | `server`, `recursors` | sockets |

mod lookup;
mod names;
mod query;
mod recursors;
mod reply;
mod server;
mod zone;

use thane::access::Principal;
use thane::services::Index;

use self::query::Query;
pub use self::query::Transport;
pub use self::server::{
    RequestCount, RequestCounts, Server, StartError, answer_cells, answer_cells_in,
    answer_cells_with,
};
pub use self::zone::{ResponseLimits, Settings, SettingsError, Zone};

/// An owned domain name.
type Name = domain::base::Name<Vec<u8>>;

/// Returns the encoded response to an encoded DNS query, or `None` if the input should be ignored.
///
/// Records are rotated by `turn`, since many clients use only the first. Queries for other
/// domains are refused.
pub fn answer(
    question: &[u8],
    index: &Index,
    zone: &Zone,
    transport: Transport,
    turn: usize,
) -> Option<Vec<u8>> {
    match Query::parse(question, transport) {
        Ok(query) => Some(
            lookup::reply(&query, index, zone, &Principal::internal(), turn).encode(&query, zone),
        ),
        Err(refusal) => refusal,
    }
}

#[cfg(test)]
mod tests;
